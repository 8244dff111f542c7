//! A node beside its listpack.

use super::*;
use crate::types::listpack::Listpack;

const FIRST: StreamId = StreamId { ms: 5, seq: 9 };

/// The node reads alike from both ends, knows how long its listpack is, and comes back from it as it was.
fn check(node: &Node) {
    let held = |entry: Entry<'_>| {
        (entry.id, entry.fields().map(|(n, v)| (n.to_vec(), v.to_vec())).collect::<Vec<_>>())
    };
    let entries: Vec<_> = node.entries(FIRST).map(held).collect();
    assert_eq!(entries.len(), node.live());
    assert!(node.entries_back(FIRST).map(held).eq(entries.into_iter().rev()));
    let pack = node.to_listpack();
    assert_eq!(pack.len(), node.listpack_bytes());
    let back = Node::from_listpack(FIRST, &pack).expect("it is well-formed");
    assert_eq!(back.0.as_slice(), node.0.as_slice());
}

fn mixed() -> Node {
    let mut node = Node::new(&[(b"a", b"x")]);
    node.push(FIRST, FIRST, &[(b"a", b"x")]);
    node.push(FIRST, StreamId::new(305, 0), &[(b"b", b"y"), (b"c", b"7")]);
    node.delete(&[node.find(FIRST, FIRST).expect("it was added")]);
    node
}

fn readings(count: u64) -> Node {
    let fields: [Field<'_>; 2] = [(b"left", b"21"), (b"right", b"60")];
    let mut node = Node::new(&fields);
    (0..count).for_each(|ms| node.push(FIRST, StreamId::new(FIRST.ms + ms, FIRST.seq), &fields));
    node
}

#[test]
fn its_listpack_has_the_layout_of_rdb() {
    let pack: Listpack = "1 1 1 a 0  3 0 0 x 4  0 300 -9 2 b y c 7 8".split_whitespace().collect();
    assert_eq!(mixed().to_listpack(), pack.as_bytes());
}

#[test]
fn a_short_entry_takes_four_bytes_beside_its_values() {
    assert_eq!(readings(100).end() - readings(0).end(), 100 * (4 + 2 + 2));
    assert!(readings(1).end() <= readings(1).listpack_bytes());
}

#[test]
fn ids_and_lengths_of_every_width_are_kept() {
    let numbers = (0..64).flat_map(|shift| [u64::MAX >> shift, 1 << shift]);
    let lengths = (0..140).chain(4085..4100).chain(16_350..16_390);
    for (number, len) in numbers.cycle().zip(lengths) {
        let id = StreamId::new(number.saturating_add(FIRST.ms + 1), number.wrapping_add(FIRST.seq));
        let value = vec![b'v'; len];
        let many: Vec<Field<'_>> = vec![(b"n", b"1"); 1 + len % 200];
        for fields in [&[(&b"left"[..], &*value), (b"right", b"")][..], &many] {
            let mut node = readings(1);
            node.push(FIRST, id, fields);
            check(&node);
            assert_eq!(node.last_id(FIRST), id);
            node.pop();
            assert_eq!(node.0.as_slice(), readings(1).0.as_slice());
        }
    }
}

/// From 128 on a count takes a byte more there.
#[test]
fn the_length_of_the_listpack_follows_deletions() {
    let mut node = readings(130);
    let places: Vec<_> = node.places(FIRST).map(|(at, _)| at).collect();
    for at in &places {
        node.delete(&[*at]);
        check(&node);
    }
    node.restore(&places);
    assert_eq!(node.0.as_slice(), readings(130).0.as_slice());
}

#[test]
fn a_damaged_listpack_is_refused_or_makes_a_sound_node() {
    let pack = mixed().to_listpack();
    for at in 0..pack.len() {
        for byte in 0..=u8::MAX {
            let mut damaged = pack.clone();
            damaged[at] = byte;
            Node::from_listpack(FIRST, &damaged).inspect(check);
        }
    }
}
