//! Builds collections with the server's default encoding limits.

use tsubame_types::hash::{Hash, HashLimits, Ttl};
use tsubame_types::list::{End, List, NodeLimit};
use tsubame_types::set::{Set, SetLimits};
use tsubame_types::stream::{Stream, StreamNodeLimits};
use tsubame_types::zset::Zset;
use tsubame_types::{Limits, zset};

/// A size at which every type has its compact encoding, and one at which none has.
pub(crate) const SIZES: [usize; 2] = [64, 10_000];

pub(crate) fn limits() -> Limits {
    Limits {
        list: NodeLimit::new(-2),
        set: SetLimits::default(),
        zset: zset::Limits { entries: 128, value_bytes: 64 },
        hash: HashLimits::default(),
        bitmap_bytes: 1 << 18,
    }
}

/// Returns `count` distinct elements of 16 bytes, in no particular order.
pub(crate) fn elements(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|n| format!("element:{:08}", n * 7919 % count).into_bytes()).collect()
}

pub(crate) fn list(elements: &[Vec<u8>]) -> List {
    let (mut list, limit) = (List::new(), limits().list);
    for element in elements {
        list.push(End::Tail, [&element[..]], limit);
    }
    list
}

pub(crate) fn hash(elements: &[Vec<u8>]) -> Hash {
    let (mut hash, limits) = (Hash::new(), limits().hash);
    for element in elements {
        hash.set(element, b"value", Ttl::Clear, &limits, 0);
    }
    hash
}

pub(crate) fn set(elements: &[Vec<u8>]) -> Set {
    let (mut set, limits) = (Set::new(), limits().set);
    for element in elements {
        set.add(element, &limits);
    }
    set
}

pub(crate) fn sorted_set(elements: &[Vec<u8>]) -> Zset {
    let (mut set, limits) = (Zset::new(), limits().zset);
    for (n, element) in elements.iter().enumerate() {
        set.insert((n * 31 % elements.len()) as f64, element, limits);
    }
    set
}

pub(crate) fn stream(elements: &[Vec<u8>]) -> Stream {
    let mut stream = Stream::default();
    let limits = StreamNodeLimits { bytes: 4096, entries: 100 };
    for (now_ms, element) in (1..).zip(elements) {
        let id = stream.entries.next_id(now_ms).expect("stream IDs are not exhausted");
        stream.entries.push(id, &[(b"name", element)], limits);
    }
    stream
}
