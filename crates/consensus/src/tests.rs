//! Tests for the rules that perform no I/O, and for the state files.

use std::collections::BTreeSet;

use tsubame_cluster::{NodeId, SlotSet};

use crate::clock::ShardClock;
use crate::message::Origin;
use crate::metadata::{Candidate, Change, Member, Metadata, Mode, Update};
use crate::raft::Observation;
use crate::term::{Link, Term};
use crate::{env, file};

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
fn standby_is_a_member_only_while_the_shard_lacks_copies() {
    let metadata = &mut cluster();
    let term = &mut term(metadata);
    let mut review = |link_of_b, expected: Option<&str>| {
        ack(term, "bc", 200);
        "bc".chars().for_each(|name| term.record_promise(member(name), 0, 1000));
        let link = |it: &Member| if *it == member('b') { link_of_b } else { Link::Standby };
        assert_eq!(term.review_members((0, 2000), 200, link), expected.map(members));
        if let Some(names) = expected {
            assert!(update(metadata, 's', Update::SetMembers(members(names))));
            term.update(&metadata.shards[&id('s')], 2);
        }
    };
    review(Link::Online, Some("ab"));
    review(Link::Online, None);
    review(Link::Gone, Some("ac"));
    review(Link::Online, Some("ab"));
    assert_eq!(ack(term, "b", 300), 300);
}

#[test]
fn primary_with_eligible_replicas_needs_a_lease_from_the_voters() {
    let metadata = &mut cluster();
    let term = &mut term(metadata);
    assert_eq!(ack(term, "bc", 100), 100);
    assert!(update(metadata, 's', Update::SetMembers(members("a"))));
    term.update(&metadata.shards[&id('s')], 2);
    assert_eq!(term.lease_until_ms(5000), 0);
    term.record_voter_lease(5000, 15_000);
    assert_eq!(term.lease_until_ms(5000), 6800);
    // The second successor may be elected before the first has waited.
    for names in ["bc", "c"] {
        assert!(update(metadata, 's', elect(names)));
        assert!(metadata.shards[&id('s')].follows_voter_lease);
    }
}

/// Simulates two minutes of writes with a node timeout of 2 s. Returns the percentage of the time in
/// which commits waited for a replica, and the members at the end.
fn run_with_pauses(copies_min: usize, is_paused: impl Fn(char, u64) -> bool) -> (u64, usize) {
    let mut metadata = Metadata { copies_min, ..cluster() };
    let mut term = Term::new(&metadata.shards[&id('s')], copies_min, 0);
    term.start(0);
    let mut stalled_ms = 0;
    for now_ms in (50..=120_000).step_by(50) {
        for name in ['b', 'c'].into_iter().filter(|name| !is_paused(*name, now_ms)) {
            term.record_ack(member(name), now_ms, now_ms);
            term.record_promise(member(name), now_ms, 1000);
        }
        if let Some(members) = term.review_members((now_ms, 2000), now_ms, |_| Link::Online) {
            assert!(update(&mut metadata, 's', Update::SetMembers(members)));
            term.update(&metadata.shards[&id('s')], copies_min);
        }
        term.commit(Some(now_ms));
        stalled_ms += if term.committed() < now_ms { 50 } else { 0 };
    }
    (stalled_ms / 1200, term.record().members.len())
}

#[test]
fn manual_failover_ends_the_probation_of_its_replica() {
    let mut metadata = Metadata { copies_min: 2, ..cluster() };
    let mut term = Term::new(&metadata.shards[&id('s')], 2, 0);
    term.start(0);
    for now_ms in (50..=62_000).step_by(50) {
        let is_paused = |name| name == 'c' && now_ms < 60_000 && now_ms % 5000 >= 1000;
        for name in ['b', 'c'].into_iter().filter(|name| !is_paused(*name)) {
            term.record_ack(member(name), now_ms, now_ms);
            term.record_promise(member(name), now_ms, 1000);
        }
        if now_ms == 61_500 {
            assert_eq!(term.record().members.len(), 2, "the replica is on probation");
            term.end_probation(&id('c'));
        }
        if let Some(members) = term.review_members((now_ms, 2000), now_ms, |_| Link::Online) {
            assert!(update(&mut metadata, 's', Update::SetMembers(members)));
            term.update(&metadata.shards[&id('s')], 2);
        }
        term.commit(Some(now_ms));
    }
    assert_eq!(term.record().members.len(), 3);
}

#[test]
fn replica_that_pauses_repeatedly_stays_out_until_it_has_recovered() {
    for (pause_ms, period_ms) in [(800, 1000), (1600, 2000), (4000, 5000), (3000, 9000)] {
        let pauses = |now_ms: u64| now_ms % period_ms < pause_ms;
        let (percent, _) = run_with_pauses(2, |name, now_ms| name == 'c' && pauses(now_ms));
        assert!(percent <= 6, "{pause_ms} of {period_ms} ms: {percent}%");
        let recovers = |name, now_ms| name == 'c' && now_ms < 100_000 && pauses(now_ms);
        assert_eq!(run_with_pauses(2, recovers).1, 3);
    }
}

#[test]
fn pausing_replica_is_kept_if_it_is_needed_or_no_worse_than_the_others() {
    let pauses = |now_ms: u64| (100..900).contains(&(now_ms % 1000));
    assert_eq!(run_with_pauses(3, |name, now_ms| name == 'c' && pauses(now_ms)).1, 3);
    assert_eq!(run_with_pauses(2, |_, now_ms| pauses(now_ms)).1, 3);
    // It returns from its probation when the other replica fails.
    let is_paused = |name, now_ms| if name == 'c' { pauses(now_ms) } else { now_ms > 60_000 };
    assert_eq!(run_with_pauses(2, is_paused).1, 2);
    // A single pause has no probation.
    let once = |name, now_ms| name == 'c' && (110_000..119_800).contains(&now_ms);
    assert_eq!(run_with_pauses(2, once).1, 3);
}

#[test]
fn shard_clock_survives_delayed_answers_and_steps_of_the_system_clock() {
    let mut clock = ShardClock::new(5000, 1_000_000, 0);
    clock.measure(1_000_300, 1_000_000, 2);
    assert_eq!((clock.estimate_ms(), clock.applied_ms()), (300, 0));
    clock.measure(940_000, 1_000_000, 0);
    // This node was suspended for 10 s before it read the answer.
    clock.measure(940_000, 1_010_000, 10_001);
    assert_eq!(clock.applied_ms(), -60_000);
    clock.start_term();
    // The system clock is corrected, and from then on it is the shard's clock.
    clock.tick(960_000, 20_000, true);
    assert_eq!(clock.applied_ms(), 0);
    clock.tick(990_000, 20_000, true);
    assert_eq!(clock.applied_ms(), 0);
    clock.tick(995_000, 20_000, false);
    assert_eq!(clock.applied_ms(), -5000);
}

#[test]
fn after_a_restart_of_all_nodes_the_median_clock_continues() {
    for (peers, expected) in
        [(&[0, 100][..], -3_600_000), (&[0], -3_600_000), (&[0, 9_000_000, 3_600_000], 0)]
    {
        let mut clock = ShardClock::new(0, 3_600_000, 0);
        for (name, reading_ms) in ['a', 'b', 'c'].into_iter().zip(peers) {
            clock.compare(id(name), *reading_ms, 3_600_000, 1);
        }
        clock.start_term();
        assert!(clock.applied_ms().abs_diff(expected) <= 100, "{peers:?}: {clock:?}");
    }
}

#[test]
fn election_timeout_follows_the_disks_and_the_node_timeout() {
    for (election_ms, settled_ms, save_ms, elections, expected) in [
        (300, 0, 200, 2, None),
        (300, 0, 1200, 1, Some(3600)),
        (300, 0, 5, 3, Some(600)),
        (3600, 60_000, 1200, 0, None),
        (3600, 1000, 5, 0, None),
        (3600, 60_000, 5, 0, Some(300)),
        (150, 100, 5, 0, Some(300)),
        (16_000, 0, 60_000, 9, None),
    ] {
        let seen = Observation { election_ms, settled_ms, save_ms, elections };
        assert_eq!(seen.better_timeout(300), expected, "{seen:?}");
    }
}

#[test]
fn data_is_replaced_only_by_a_later_state_of_the_same_history() {
    let origin = |has_data, id: &str, offset| Origin {
        has_data,
        source: (!id.is_empty()).then(|| (id.to_owned(), offset)),
    };
    assert!(origin(true, "a", 9).includes(&origin(true, "a", 9)));
    assert!(origin(false, "", 0).includes(&origin(false, "b", 5)));
    for other in [origin(true, "a", 10), origin(true, "b", 1), origin(true, "", 0)] {
        assert!(!origin(true, "a", 9).includes(&other), "{other:?}");
    }
}

#[test]
fn damaged_file_is_rejected() {
    env::reset(0, 1);
    let path = std::path::Path::new("file");
    assert_eq!(file::read::<Metadata>(path).unwrap(), None);
    file::write(path, &cluster()).unwrap();
    assert_eq!(file::read(path).unwrap(), Some(cluster()));
    env::replace_file(path, &env::read_to_string(path).unwrap().replace("1000", "1001")).unwrap();
    assert!(file::read::<Metadata>(path).is_err());
}

#[test]
fn metadata_and_changes_reject_unknown_fields() {
    let lease = Change::SetLease { old_ms: 1, lease_ms: 2 };
    for change in [Change::Create(cluster().into()), lease] {
        let json = serde_json::to_string(&change).unwrap();
        assert_eq!(serde_json::from_str::<Change>(&json).unwrap(), change);
        let json = json.replace(r#""lease_ms""#, r#""new":1,"lease_ms""#);
        assert!(serde_json::from_str::<Change>(&json).is_err());
    }
}
