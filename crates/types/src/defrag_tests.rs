//! Forced defragmentation must visit every allocation in bounded steps, and must not change a
//! value. `snapshot/tests.rs` interleaves it with writes, rollbacks and snapshots.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tsubame_base::sys::defrag::{Cursor, Defrag};

use crate::hash::{Hash, HashLimits, Ttl};
use crate::list::{End, List, NodeLimit};
use crate::set::{Set, SetLimits};
use crate::stream::{Group, PendingEntry, Stream, StreamId, StreamNodeLimits};
use crate::zset::{self, Zset};

const STEP: usize = 16;
/// A step may exceed its budget by a bucket, a leaf or a run of a B-tree.
const STEP_HITS_MAX: u64 = 80;
const LEN: usize = 5000;

type Step<T> = fn(&mut T, &mut Defrag, &mut Cursor) -> bool;

/// Defragments a whole value, and returns the number of allocations that were moved.
fn defragment<T>(value: &mut T, step: Step<T>, dump: impl Fn(&T) -> String) -> usize {
    let before = dump(value);
    let (mut defrag, mut cursor) = (Defrag::new(true), Cursor::default());
    loop {
        let hits = defrag.hits();
        defrag.start_step(STEP);
        let is_complete = step(value, &mut defrag, &mut cursor);
        assert!(defrag.hits() - hits <= STEP_HITS_MAX, "{} moves", defrag.hits() - hits);
        if is_complete {
            assert!(dump(value) == before, "the value has changed");
            return defrag.hits() as usize;
        }
    }
}

fn names(len: usize) -> impl Iterator<Item = Vec<u8>> {
    (0..len).map(|n| format!("name{n}").into_bytes())
}

#[test]
fn every_element_of_a_collection_is_moved() {
    for (len, moves) in [(3, 1..=1), (LEN, LEN + 3..=LEN + LEN / 20)] {
        let (mut hash, mut set, mut zset) = (Hash::new(), Set::new(), Zset::new());
        for (index, name) in names(len).enumerate() {
            hash.set(&name, b"value", Ttl::Clear, &HashLimits::default(), 0);
            set.add(&name, &SetLimits::default());
            zset.insert((index % 7) as f64, &name, zset::Limits { entries: 128, value_bytes: 64 });
        }
        let counts = [
            defragment(&mut hash, Hash::defragment, |hash| format!("{hash:?}")),
            defragment(&mut set, Set::defragment, |set| format!("{set:?}")),
            defragment(&mut zset, Zset::defragment, |zset| format!("{zset:?}")),
        ];
        assert!(counts.iter().all(|count| moves.contains(count)), "{len}: {counts:?}");
        assert!(names(len).all(|name| zset.remove(&name).is_some()));
    }
    let mut ints = Set::new();
    ints.add(b"7", &SetLimits::default());
    assert_eq!(defragment(&mut ints, Set::defragment, |set| format!("{set:?}")), 1);
}

#[test]
fn every_node_of_an_expiry_index_is_moved() {
    // In tests, a leaf of the index has at most seven keys.
    for (len, moves) in [(3, 1..=1), (LEN, LEN + LEN / 7..=LEN + LEN / 2)] {
        let mut set = Set::new();
        names(len).zip(1..).for_each(|(name, at)| set.put(&name, Some(at), &SetLimits::default()));
        let count = defragment(&mut set, Set::defragment, |set| format!("{set:?}"));
        assert!(moves.contains(&count), "{len}: {count}");
        set.remove_expired(u64::MAX, usize::MAX, |_| {});
        assert!(set.is_empty());
    }
}

#[test]
fn every_node_of_a_list_is_moved() {
    // A quicklist also has a box and a deque.
    for (len, moves) in [(3, 1), (LEN, LEN / 20 + 2)] {
        let mut list = List::new();
        // Pushing at the head leaves a gap before each listpack.
        names(len).for_each(|name| list.push(End::Head, [&name[..]], NodeLimit::new(20)));
        assert_eq!(defragment(&mut list, List::defragment, |list| format!("{list:?}")), moves);
    }
}

/// Adds an entry, which is pending for a consumer and has an idempotent ID.
fn add_entry(stream: &mut Stream, n: u64) {
    let id = stream.entries.next_id(1).expect("IDs are not exhausted");
    stream.entries.push(id, &[(b"name", b"value")], StreamNodeLimits { bytes: 0, entries: 5 });
    stream.producers_mut().record_iid(&[n as u8 % 3], &n.to_le_bytes(), id, 1);
    let (group, consumer) = ([n as u8 % 2], [n as u8 % 5]);
    stream.groups.add(&group, Group::new(StreamId::ZERO, None));
    let group = stream.groups.get_mut(&group).expect("the group was added");
    group.create_consumer(&consumer, 1);
    let consumer = group.find_consumer(&consumer).expect("the consumer was created");
    group.set_pending(id, PendingEntry { delivered_at_ms: n, delivery_count: 1, consumer });
    group.by_time();
}

#[test]
fn every_part_of_a_stream_is_moved() {
    let mut stream = Stream::default();
    (0..LEN as u64).for_each(|n| add_entry(&mut stream, n));
    // The nodes, every fifth key of the three trees of pending entries, and 100 IIDs per producer.
    let moves = LEN / 5 + 3 * LEN / 5 + 300;
    assert!(defragment(&mut stream, Stream::defragment, Stream::debug_dump) > moves);
}

#[test]
fn defragmentation_of_a_growing_stream_ends() {
    let (mut stream, mut cursor) = (Stream::default(), Cursor::default());
    let (mut defrag, limits) = (Defrag::new(true), StreamNodeLimits { bytes: 0, entries: 1 });
    let has_ended = (0..100).any(|_| {
        for _ in 0..200 {
            let id = stream.entries.next_id(1).expect("IDs are not exhausted");
            stream.entries.push(id, &[(b"name", b"value")], limits);
        }
        defrag.start_step(64);
        stream.defragment(&mut defrag, &mut cursor)
    });
    assert!(has_ended);
}

#[test]
fn consumer_groups_are_unchanged_between_writes_and_rollbacks() {
    let change = |stream: &mut Stream, choice: u8, n: u64| match choice {
        0 => _ = stream.start_recording(),
        1 => stream.commit(),
        2 => stream.rollback(),
        3 if n.is_multiple_of(10) => _ = stream.groups.remove(&[0]),
        4 => {
            if let Some(group) = stream.groups.get_mut(&[n as u8 % 2])
                && let Some(consumer) = group.find_consumer(&[n as u8 % 5])
            {
                group.delete_consumer(consumer);
            }
        }
        5..12 => _ = stream.groups.remove_pending(StreamId::new(1, n)),
        _ => add_entry(stream, n),
    };
    for _ in 0..20 {
        let seed = rand::random();
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut stream, mut control) = (Stream::default(), Stream::default());
        let (mut defrag, mut cursor) = (Defrag::new(true), Cursor::default());
        for _ in 0..1000 {
            let (choice, n) = (rng.random_range(0..60), rng.random_range(0..600));
            change(&mut stream, choice, n);
            change(&mut control, choice, n);
            defrag.start_step(rng.random_range(0..STEP));
            stream.defragment(&mut defrag, &mut cursor);
        }
        assert!(stream.debug_dump() == control.debug_dump(), "seed {seed}");
    }
}
