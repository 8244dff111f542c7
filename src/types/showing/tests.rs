//! Values of each type are changed while they are shown, also by scripts whose changes are taken back.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::types::hash::{Hash, HashLimits, Ttl};
use crate::types::list::{End, List, NodeLimit};
use crate::types::listpack::Value;
use crate::types::set::{Set, SetLimits};
use crate::types::stream::{Delivery, Group, Kept, NodeLimits, Stream, Trim};
use crate::types::zset::{self, Zset};

/// What was shown, part by part.
#[derive(Default)]
struct Seen(Mutex<Vec<String>>);

impl Viewer for Seen {
    fn see(&self, part: Part<'_>) {
        let shown = match part {
            Part::ListNode(NodeRef::Packed(entries)) => {
                return self.0.lock().extend(entries.iter().map(text));
            }
            Part::ListNode(NodeRef::Plain(entry)) => text(Value::Str(entry)),
            Part::StreamNode(first, node) => format!("{first} {}", node.escape_ascii()),
            // A test of `rdb::parts` is about it.
            Part::Stream(_) => return,
            other => format!("{other:?}"),
        };
        self.0.lock().push(shown);
    }

    fn follow(&self, _: &[u8]) {}

    fn inherit(&self, _: Box<dyn Show + Send>, _: usize) {}
}

fn text(value: Value<'_>) -> String {
    value.to_vec().escape_ascii().to_string()
}

/// Shows a value while `change` changes it; `parts` are all that it has. `keep` ends a script.
fn check<T: Show + Clone + std::fmt::Debug>(
    value: &T,
    keep: fn(&mut T),
    is_ordered: bool,
    parts: impl Fn(&T) -> Vec<String>,
    change: impl Fn(&mut T, &mut StdRng),
) {
    for _ in 0..200 {
        let seed = rand::random();
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut value, seen) = (value.clone(), Arc::new(Seen::default()));
        let mut expected = parts(&value);
        value.show_to(seen.clone());
        let mut changes_left: u32 = rng.random_range(0..300);
        loop {
            if changes_left > 0 && rng.random_range(0..4) > 0 {
                changes_left -= 1;
                change(&mut value, &mut rng);
            } else if value.show_on(rng.random_range(1..20)) {
                break;
            } else if changes_left == 0 {
                keep(&mut value);
            }
        }
        value.end_showing();
        assert!(value.viewer().is_none());
        let mut seen = std::mem::take(&mut *seen.0.lock());
        if !is_ordered {
            expected.sort();
            seen.sort();
        }
        assert!(seen == expected, "seed {seed}: {seen:?} instead of {expected:?}");
    }
}

const NAMES: u32 = 600;

fn name(rng: &mut StdRng) -> Vec<u8> {
    rng.random_range(0..NAMES).to_string().into_bytes()
}

/// Has a script begin, end or be undone now and then.
macro_rules! script {
    ($value:ident, $rng:ident) => {
        match $rng.random_range(0..40) {
            0 => _ = $value.record(),
            1 => $value.keep(),
            2 => $value.undo(),
            _ => {}
        }
    };
}

#[test]
fn a_hash_is_shown_as_it_was() {
    let limits = HashLimits { listpack_entries: 0, listpack_value: 0 };
    let mut hash = Hash::new();
    for n in (0..NAMES).step_by(2) {
        hash.set(n.to_string().as_bytes(), b"old", Ttl::At(5000 + u64::from(n)), &limits, 0);
    }
    let parts = |hash: &Hash| {
        let fields = hash.iter_all().map(|(name, value, deadline)| {
            let (name, value) = (name.to_vec(), value.to_vec());
            format!("{:?}", Part::Field { name: &name, value: &value, deadline })
        });
        fields.collect()
    };
    check(&hash, Hash::keep, false, parts, |hash, rng| {
        script!(hash, rng);
        match rng.random_range(0..10) {
            0..5 => _ = hash.set(&name(rng), b"new", Ttl::Clear, &limits, 0),
            5..8 => _ = hash.remove(&name(rng), 0),
            8 => _ = hash.set_deadline(&name(rng), Some(9000), 0),
            _ => _ = hash.sweep_expired(5000 + rng.random_range(0..20), 50, 0, drop),
        }
    });
}

#[test]
fn a_set_is_shown_as_it_was() {
    let limits = SetLimits { intset_entries: 0, listpack_entries: 0, listpack_value: 0 };
    let mut set = Set::new();
    (0..NAMES).step_by(2).for_each(|n| _ = set.add(n.to_string().as_bytes(), &limits));
    let parts = |set: &Set| {
        set.iter().map(|member| format!("{:?}", Part::Member(&member.to_vec()))).collect()
    };
    check(&set, Set::keep, false, parts, |set, rng| {
        script!(set, rng);
        match rng.random_range(0..2) {
            0 => _ = set.add(&name(rng), &limits),
            _ => _ = set.remove(&name(rng)),
        }
    });
}

#[test]
fn a_sorted_set_is_shown_as_it_was() {
    let limits = zset::Limits { entries: 0, value_bytes: 0 };
    let mut zset = Zset::new();
    for n in (0..NAMES).step_by(2) {
        zset.insert(f64::from(n % 50), n.to_string().as_bytes(), limits);
    }
    let parts = |zset: &Zset| {
        let members = zset.iter(0..zset.len());
        members.map(|(m, score)| format!("{:?}", Part::Scored(&m.to_vec(), score))).collect()
    };
    check(&zset, Zset::keep, false, parts, |zset, rng| {
        script!(zset, rng);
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
fn a_list_is_shown_as_it_was() {
    for limit in [NodeLimit::new(8), NodeLimit::new(-1), NodeLimit::new(1)] {
        let mut list = List::new();
        for n in 0..NAMES {
            let long = "x".repeat(if n % 50 == 0 { 5000 } else { n as usize % 30 });
            list.push(End::Tail, [format!("{}{long}", n % 200).as_bytes()], limit);
        }
        let parts = |list: &List| list.iter().map(text).collect();
        let end = |rng: &mut StdRng| if rng.random() { End::Head } else { End::Tail };
        check(&list, List::keep, true, parts, |list, rng| {
            script!(list, rng);
            let at = rng.random_range(0..=list.len());
            let long = vec![b'y'; 5000];
            let value = if rng.random_range(0..10) == 0 { long } else { name(rng) };
            match rng.random_range(0..20) {
                0..4 => list.push(end(rng), [&value[..], b"more"], limit),
                4..9 => _ = list.pop(end(rng), limit),
                9 => _ = list.rotate(end(rng), end(rng), limit),
                10..13 => _ = list.set(at as i64, &value, limit),
                13..16 => _ = list.insert(&name(rng), &value, rng.random(), limit),
                16 => _ = list.remove(&name(rng), 2, end(rng), limit),
                17 => list.remove_range(at, rng.random_range(0..200), limit),
                18 => list.trim(rng.random_range(0..40), list.len(), limit),
                _ => list.push(end(rng), [&value[..]; 30], limit),
            }
        });
    }
}

#[test]
fn a_stream_is_shown_as_it_was() {
    let limits = NodeLimits { bytes: 0, entries: 5 };
    let push = |stream: &mut Stream| {
        let id = stream.entries.next_id(1).expect("there are more");
        stream.entries.push(id, &[(b"name", b"value")], limits);
    };
    let mut stream = Stream::default();
    (0..NAMES).for_each(|_| push(&mut stream));
    let parts = |stream: &Stream| {
        let nodes = stream.entries.nodes();
        nodes.map(|(id, node)| format!("{id} {}", node.to_listpack().escape_ascii())).collect()
    };
    check(&stream, Stream::keep, true, parts, |stream, rng| {
        script!(stream, rng);
        match rng.random_range(0..10) {
            0..5 => push(stream),
            5..8 => {
                let ids: Vec<StreamId> = stream.entries.iter().map(|entry| entry.id).collect();
                if let Some(id) = ids.get(rng.random_range(0..NAMES as usize)) {
                    stream.entries.remove(*id);
                }
            }
            _ => {
                let kept = Kept::Latest(stream.entries.summary().len.saturating_sub(7));
                let trim = Trim { kept, whole_nodes: rng.random(), limit: 0 };
                stream.entries.trim(&trim, None);
            }
        }
    });
}

#[test]
fn rollback_restores_a_consumer_group_during_a_snapshot() {
    let mut stream = Stream::default();
    for _ in 0..20 {
        let id = stream.entries.next_id(1).expect("IDs are not exhausted");
        stream.entries.push(id, &[(b"name", b"value")], NodeLimits { bytes: 0, entries: 5 });
    }
    stream.groups.add(b"group", Group::new(StreamId::ZERO, None));
    stream.show_to(Arc::new(Seen::default()));
    // The first write adds the group to the snapshot.
    let group = stream.groups.get_mut(b"group").expect("the group exists");
    let consumer = group.join(b"consumer", 1).expect("the consumer is new");
    let before = stream.shown();

    assert!(stream.record());
    let group = stream.groups.get_mut(b"group").expect("the group exists");
    group.last_id = StreamId::new(1, 0);
    group.deliver(group.last_id, Delivery { at_ms: 2, count: 1, consumer });
    stream.undo();
    assert_eq!(stream.shown(), before);
}
