//! Tests for the rules that perform no I/O, and for the state files.

use std::collections::BTreeSet;

use tsubame_cluster::{NodeId, SlotSet};

use crate::file;
use crate::metadata::{Candidate, Change, Member, Metadata, Mode, Update};
use crate::term::{Link, Term};

fn id(name: char) -> NodeId {
    NodeId::parse(&[name as u8; NodeId::LEN]).unwrap()
}

fn member(name: char) -> Member {
    Member { node: id(name), incarnation: 1 }
}

fn members(names: &str) -> BTreeSet<Member> {
    names.chars().map(member).collect()
}

fn elect(names: &str) -> Update {
    let primary = Candidate { member: member(names.chars().next().unwrap()), run: 1 };
    Update::Elect { primary, members: members(names) }
}

fn update(metadata: &mut Metadata, shard: char, update: Update) -> bool {
    metadata.apply(metadata.shards[&id(shard)].change(id(shard), update))
}

/// Shard `s` has slot 0 and the nodes `a`, `b` and `c`. Shard `t` has slot 1, `x` and `y`.
fn cluster() -> Metadata {
    let mut metadata = Metadata::new(7, 2, true);
    let shards = [('s', 'a', 0), ('t', 'x', 1)].map(|(shard, node, slot)| {
        (id(shard), Candidate { member: member(node), run: 1 }, SlotSet::from_iter([slot]))
    });
    assert!(metadata.apply(Change::Enable {
        mode_version: 1,
        lease_ms: 1000,
        epoch: 0,
        shards: shards.into()
    }));
    assert!(update(&mut metadata, 's', Update::SetMembers(members("abc"))));
    assert!(update(&mut metadata, 't', Update::SetMembers(members("xy"))));
    metadata
}

/// Registers the import of slot 0, and returns the change that completes it.
fn prepare_move(metadata: &mut Metadata, name: char, source: char, target: char) -> Change {
    assert!(update(metadata, target, Update::PrepareImport(id(name))));
    let (source_term, slots) = (metadata.shards[&id(source)].term, SlotSet::from_iter([0]).into());
    Change::MoveSlots { name: id(name), source: id(source), source_term, slots }
}

fn owns_slot(metadata: &Metadata) -> [bool; 2] {
    ['s', 't'].map(|shard| metadata.shards[&id(shard)].slots.contains(0))
}

/// Returns a term of `a` whose log had 100 bytes at time 0.
fn term(metadata: &Metadata) -> Term {
    let mut term = Term::new(&metadata.shards[&id('s')], 2, 0);
    term.start(100);
    term
}

fn ack(term: &mut Term, names: &str, offset: u64) -> u64 {
    names.chars().for_each(|name| term.record_ack(member(name), offset, 0));
    term.commit(Some(1000));
    term.committed()
}

#[test]
fn removed_member_is_electable_only_while_nothing_can_commit() {
    let metadata = &mut cluster();
    let delayed = metadata.shards[&id('s')].change(id('s'), elect("b"));
    assert!(update(metadata, 's', Update::SetMembers(members("ab"))));
    assert!(!metadata.apply(delayed));
    assert!(update(metadata, 's', Update::SetMembers(members("a"))));
    assert!(!update(metadata, 's', elect("c")));
    assert!(update(&mut metadata.clone(), 's', elect("b")));
    let mode_version = metadata.mode_version;
    assert!(metadata.apply(Change::Configure { mode_version, mode: Mode::Strong, copies_min: 1 }));
    assert!(!update(metadata, 's', elect("b")));
}

#[test]
fn failover_or_cancellation_prevents_a_move() {
    for (shard, event) in
        [('s', elect("bc")), ('t', elect("y")), ('t', Update::CancelImport(id('m')))]
    {
        let metadata = &mut cluster();
        let change = prepare_move(metadata, 'm', 's', 't');
        assert!(update(metadata, shard, event));
        metadata.apply(change);
        assert_eq!(owns_slot(metadata), [true, false]);
        assert!(metadata.shards[&id('t')].imports.is_empty());
    }
}

#[test]
fn repeated_move_has_no_effect_after_the_slot_has_returned() {
    let metadata = &mut cluster();
    let first = prepare_move(metadata, 'm', 's', 't');
    assert!(metadata.apply(first.clone()));
    assert_eq!(owns_slot(metadata), [false, true]);
    let back = prepare_move(metadata, 'n', 't', 's');
    assert!(metadata.apply(back));
    prepare_move(metadata, 'o', 's', 't');
    assert!(!metadata.apply(first));
    assert_eq!(owns_slot(metadata), [true, false]);
}

#[test]
fn reads_need_a_commit_and_a_lease_from_every_member() {
    let term = &mut term(&cluster());
    term.record_promise(member('b'), 50, 1000);
    term.record_promise(member('c'), 20, 1000);
    assert_eq!((ack(term, "bc", 99), term.lease_until_ms(60)), (0, 0));
    assert_eq!((ack(term, "bc", 100), term.lease_until_ms(60)), (100, 920));
}

#[test]
fn commits_wait_for_joining_and_leaving_replicas_until_the_outcome_is_known() {
    let metadata = &mut cluster();
    let term = &mut term(metadata);
    assert_eq!(ack(term, "bcd", 200), 200);
    term.record_promise(member('d'), 0, 1000);
    let link = |it: &Member| if *it == member('c') { Link::Gone } else { Link::Online };
    assert_eq!(term.review_members((0, 2000), 200, link), Some(members("abd")));
    assert_eq!(ack(term, "bc", 300), 200);
    assert_eq!(ack(term, "bd", 400), 300);
    assert!(update(metadata, 's', Update::SetMembers(members("abd"))));
    term.update(&metadata.shards[&id('s')], 2);
    assert_eq!(ack(term, "", 0), 400);
}

#[test]
fn damaged_file_is_rejected() {
    let path = std::env::temp_dir().join(format!("tsubame-consensus-{}", std::process::id()));
    file::write(&path, &cluster()).unwrap();
    assert_eq!(file::read(&path).unwrap(), Some(cluster()));
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace("1000", "1001")).unwrap();
    assert!(file::read::<Metadata>(&path).is_err());
    std::fs::remove_file(&path).unwrap();
    assert_eq!(file::read::<Metadata>(&path).unwrap(), None);
}
