//! Modifies values of each type during an incremental snapshot, including in transactions that roll
//! back, and between steps of defragmentation.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tsubame_base::sys::defrag::{Cursor, Defrag};

use super::*;
use crate::hash::{Hash, HashLimits, Ttl};
use crate::list::{End, List, NodeLimit};
use crate::listpack::Value;
use crate::node_tiering::test_store::loader;
use crate::set::{Set, SetLimits};
use crate::stream::{
    Group, PendingEntry, RefPolicy, Stream, StreamNodeLimits, TrimOptions, TrimStrategy,
};
use crate::zset;
use crate::zset::Zset;

/// A sink that collects the parts it receives.
#[derive(Default)]
struct RecordingSink(Mutex<Vec<String>>);

impl SnapshotSink for RecordingSink {
    fn write_part(&self, part: SnapshotPart<'_>) {
        let formatted = match part {
            SnapshotPart::ListNode(NodeRef::Packed(entries)) => {
                return self.0.lock().extend(entries.iter().map(text));
            }
            SnapshotPart::ListNode(NodeRef::Plain(entry)) => text(Value::Str(entry)),
            SnapshotPart::StreamNode(first, node) => format!("{first} {}", node.escape_ascii()),
            // Covered by a test in `rdb::parts`.
            SnapshotPart::Stream(_) => return,
            other => format!("{other:?}"),
        };
        self.0.lock().push(formatted);
    }

    fn on_rename(&self, _: &[u8]) {}

    fn take_ownership(&self, _: Box<dyn IncrementalSnapshot + Send>, _: usize) {}
}

fn text(value: Value<'_>) -> String {
    value.to_vec().escape_ascii().to_string()
}

/// Takes snapshots of `value` while `change` modifies it. `parts` returns the expected contents,
/// and `commit` ends an open transaction. The value is defragmented after some of the changes, and
/// must stay equal to a copy that is not.
fn check_snapshot<T: IncrementalSnapshot + Clone + std::fmt::Debug>(
    value: &T,
    commit: fn(&mut T),
    defragment: fn(&mut T, &mut Defrag, &mut Cursor) -> bool,
    is_ordered: bool,
    parts: impl Fn(&T) -> Vec<String>,
    change: impl Fn(&mut T, &mut StdRng),
) {
    for _ in 0..60 {
        let seed = rand::random();
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut control, mut cursor) = (value.clone(), Cursor::default());
        let (mut value, copied) = (value.clone(), Arc::new(RecordingSink::default()));
        let mut defrag = Defrag::new(true);
        let mut expected = parts(&value);
        value.start_snapshot(copied.clone());
        // A snapshot defers the conversion of a list, which affects what can be rolled back.
        control.start_snapshot(Arc::new(RecordingSink::default()));
        let mut changes_left: u32 = rng.random_range(0..300);
        loop {
            if changes_left > 0 && rng.random_range(0..4) > 0 {
                changes_left -= 1;
                change(&mut control, &mut rng.clone());
                change(&mut value, &mut rng);
                if rng.random() {
                    defrag.start_step(rng.random_range(0..40));
                    defragment(&mut value, &mut defrag, &mut cursor);
                }
            } else if value.snapshot_step(rng.random_range(1..20)) {
                break;
            } else if changes_left == 0 {
                commit(&mut value);
                commit(&mut control);
            }
        }
        value.end_snapshot();
        assert!(value.snapshot_sink().is_none());
        assert!(parts(&value) == parts(&control), "seed {seed}: the value has changed");
        let mut copied = std::mem::take(&mut *copied.0.lock());
        if !is_ordered {
            expected.sort();
            copied.sort();
        }
        assert!(copied == expected, "seed {seed}: {copied:?} instead of {expected:?}");
    }
}

const NAMES: u32 = 600;

fn name(rng: &mut StdRng) -> Vec<u8> {
    rng.random_range(0..NAMES).to_string().into_bytes()
}

/// Occasionally begins, commits or rolls back a transaction.
macro_rules! random_transaction_step {
    ($value:ident, $rng:ident) => {
        match $rng.random_range(0..40) {
            0 => _ = $value.start_recording(),
            1 => $value.commit(),
            2 => $value.rollback(),
            _ => {}
        }
    };
}

#[test]
fn hash_snapshot_is_point_in_time() {
    let limits = HashLimits { listpack_entries: 0, listpack_value: 0 };
    let mut hash = Hash::new();
    for n in (0..NAMES).step_by(2) {
        hash.set(n.to_string().as_bytes(), b"old", Ttl::At(5000 + u64::from(n)), &limits, 0);
    }
    let parts = |hash: &Hash| {
        let fields = hash.iter_all().map(|(name, value, expires_at_ms)| {
            let (name, value) = (name.to_vec(), value.to_vec());
            format!("{:?}", SnapshotPart::Field { name: &name, value: &value, expires_at_ms })
        });
        fields.collect()
    };
    check_snapshot(&hash, Hash::commit, Hash::defragment, false, parts, |hash, rng| {
        random_transaction_step!(hash, rng);
        match rng.random_range(0..10) {
            0..5 => _ = hash.set(&name(rng), b"new", Ttl::Clear, &limits, 0),
            5..8 => _ = hash.remove(&name(rng), 0),
            8 => _ = hash.set_expiry(&name(rng), Some(9000), 0),
            _ => _ = hash.remove_expired(5000 + rng.random_range(0..20), 50),
        }
    });
}

#[test]
fn set_snapshot_is_point_in_time() {
    let limits = SetLimits { intset_entries: 0, listpack_entries: 0, listpack_value: 0 };
    let mut set = Set::new();
    (0..NAMES).step_by(2).for_each(|n| _ = set.add(n.to_string().as_bytes(), &limits));
    (0..NAMES).step_by(6).for_each(|n| set.put(n.to_string().as_bytes(), Some(19), &limits));
    let parts = |set: &Set| {
        set.entries()
            .map(|(it, at)| format!("{:?}", SnapshotPart::member(&it.to_vec(), at)))
            .collect()
    };
    check_snapshot(&set, Set::commit, Set::defragment, false, parts, |set, rng| {
        random_transaction_step!(set, rng);
        match rng.random_range(0..5) {
            0 => _ = set.add(&name(rng), &limits),
            1 => set.put(&name(rng), Some(rng.random_range(1..100)), &limits),
            2 => set.remove_expired(rng.random_range(1..20), 10, |_| {}),
            _ => _ = set.remove(&name(rng)),
        }
    });
}

#[test]
fn sorted_set_snapshot_is_point_in_time() {
    let limits = zset::Limits { entries: 0, value_bytes: 0 };
    let mut zset = Zset::new();
    for n in (0..NAMES).step_by(2) {
        zset.insert(f64::from(n % 50), n.to_string().as_bytes(), limits);
    }
    let parts = |zset: &Zset| {
        let members = zset.iter(0..zset.len());
        members
            .map(|(m, score)| format!("{:?}", SnapshotPart::ScoredMember(&m.to_vec(), score)))
            .collect()
    };
    check_snapshot(&zset, Zset::commit, Zset::defragment, false, parts, |zset, rng| {
        random_transaction_step!(zset, rng);
        match rng.random_range(0..10) {
            0..6 => _ = zset.insert(f64::from(rng.random_range(0..50)), &name(rng), limits),
            6..9 => _ = zset.remove(&name(rng)),
            _ => {
                let start = rng.random_range(0..=zset.len());
                zset.remove_ranks(start..start + 5);
            }
        }
    });
}

#[test]
fn list_snapshot_is_point_in_time() {
    for (size, depth) in [(8, 0), (-1, 0), (1, 0), (8, 2), (-1, 1)] {
        let limit = NodeLimit::new(size).with_compress_depth(depth);
        let mut list = List::new();
        for n in 0..NAMES {
            let long = "x".repeat(if n % 50 == 0 { 5000 } else { n as usize % 30 });
            list.push(End::Tail, [format!("{}{long}", n % 200).as_bytes()], limit);
        }
        let parts = |list: &List| list.iter_copied().map(|it| text(Value::Str(&it))).collect();
        let end = |rng: &mut StdRng| if rng.random() { End::Head } else { End::Tail };
        check_snapshot(&list, List::commit, List::defragment, true, parts, |list, rng| {
            random_transaction_step!(list, rng);
            let at = rng.random_range(0..=list.len());
            let long = vec![b'y'; 5000];
            let value = if rng.random_range(0..10) == 0 { long } else { name(rng) };
            match rng.random_range(0..20) {
                0..4 => list.push(end(rng), [&value[..], b"more"], limit),
                4..9 => _ = list.pop(end(rng), limit),
                9 => _ = list.rotate(end(rng), end(rng), limit),
                10..13 => _ = list.set(at as i64, &value, limit),
                13..16 => _ = list.insert(&name(rng), &value, rng.random(), limit, &mut loader()),
                16 => _ = list.remove(&name(rng), 2, end(rng), limit, &mut loader()),
                17 => list.remove_range(at, rng.random_range(0..200), limit),
                18 => list.trim(rng.random_range(0..40), list.len(), limit),
                _ => list.push(end(rng), [&value[..]; 30], limit),
            }
        });
    }
}

#[test]
fn stream_snapshot_is_point_in_time() {
    let limits = StreamNodeLimits { bytes: 0, entries: 5 };
    let push = |stream: &mut Stream| {
        let id = stream.entries.next_id(1).expect("IDs are not exhausted");
        stream.entries.push(id, &[(b"name", b"value")], limits);
    };
    let mut stream = Stream::default();
    (0..NAMES).for_each(|_| push(&mut stream));
    let parts = |stream: &Stream| {
        let nodes = stream.entries.nodes();
        nodes.map(|(id, node)| format!("{id} {}", node.to_listpack().escape_ascii())).collect()
    };
    check_snapshot(&stream, Stream::commit, Stream::defragment, true, parts, |stream, rng| {
        random_transaction_step!(stream, rng);
        match rng.random_range(0..10) {
            0..5 => push(stream),
            5..8 => {
                let ids: Vec<StreamId> = stream.entries.iter().map(|entry| entry.id).collect();
                if let Some(id) = ids.get(rng.random_range(0..NAMES as usize)) {
                    stream.entries.remove(*id);
                }
            }
            _ => {
                let strategy =
                    TrimStrategy::MaxLen(stream.entries.metadata().len.saturating_sub(7));
                let trim = TrimOptions { strategy, is_approximate: rng.random(), limit: 0 };
                stream.trim(&trim, RefPolicy::KeepRef);
            }
        }
    });
}

#[test]
fn stream_snapshot_excludes_a_new_node_with_a_reused_id() {
    let limits = StreamNodeLimits { bytes: 0, entries: 1 };
    let mut stream = Stream::default();
    let ids = [10, 20].map(|ms| StreamId::new(ms, 0));
    ids.iter().for_each(|id| stream.entries.push(*id, &[(b"name", b"old")], limits));
    let sink = Arc::new(RecordingSink::default());
    stream.start_snapshot(sink.clone());
    ids.iter().for_each(|id| assert!(stream.entries.remove(*id)));
    stream.entries.set_metadata(Default::default());
    stream.entries.push(StreamId::new(15, 0), &[(b"name", b"new")], limits);
    while !stream.snapshot_step(64) {}
    let nodes = sink.0.lock();
    assert!(nodes.len() == 2 && nodes.iter().all(|node| node.contains("old")), "{nodes:?}");
}

#[test]
fn rollback_restores_a_consumer_group_during_a_snapshot() {
    let mut stream = Stream::default();
    for _ in 0..20 {
        let id = stream.entries.next_id(1).expect("IDs are not exhausted");
        stream.entries.push(id, &[(b"name", b"value")], StreamNodeLimits { bytes: 0, entries: 5 });
    }
    stream.groups.add(b"group", Group::new(StreamId::ZERO, None));
    stream.start_snapshot(Arc::new(RecordingSink::default()));
    // The first write adds the group to the snapshot.
    let group = stream.groups.get_mut(b"group").expect("the group exists");
    let consumer = group.create_consumer(b"consumer", 1).expect("the consumer is new");
    let before = stream.debug_dump();

    assert!(stream.start_recording());
    let group = stream.groups.get_mut(b"group").expect("the group exists");
    group.last_id = StreamId::new(1, 0);
    group.set_pending(
        group.last_id,
        PendingEntry { delivered_at_ms: 2, delivery_count: 1, consumer },
    );
    stream.rollback();
    assert_eq!(stream.debug_dump(), before);
}
