//! Compares a node with its listpack form.

use super::*;
use crate::listpack::Listpack;

const FIRST: StreamId = StreamId { ms: 5, seq: 9 };

/// Checks that the node reads the same in both directions, predicts its listpack length, and
/// round-trips through the listpack, apart from the text of deleted entries.
fn check(node: &Node) {
    let to_owned = |entry: Entry<'_>| {
        (entry.id, entry.fields().map(|(n, v)| (n.to_vec(), v.to_vec())).collect::<Vec<_>>())
    };
    let entries: Vec<_> = node.entries(FIRST).map(to_owned).collect();
    assert_eq!(entries.len(), node.live_count());
    assert!(
        NodeRef::Borrowed(node)
            .entries_until(FIRST, StreamId::MAX)
            .map(to_owned)
            .eq(entries.iter().rev().cloned())
    );
    let pack = node.to_listpack();
    assert_eq!(pack.len(), node.listpack_bytes());
    let decoded = Node::from_listpack(FIRST, &pack).expect("the listpack is well-formed");
    assert!(decoded.entries(FIRST).map(to_owned).eq(entries));
    assert_eq!(decoded.0.as_slice(), node.erased().0.as_slice());
}

fn mixed_node() -> Node {
    let mut node = Node::new(&[(b"a", b"x")]);
    node.push(FIRST, FIRST, &[(b"a", b"x")]);
    node.push(FIRST, StreamId::new(305, 0), &[(b"b", b"y"), (b"c", b"7")]);
    node.delete(&[node.find(FIRST, FIRST).expect("the entry was added")]);
    node
}

fn uniform_node(count: u64) -> Node {
    let fields: [Field<'_>; 2] = [(b"left", b"21"), (b"right", b"60")];
    let mut node = Node::new(&fields);
    (0..count).for_each(|ms| node.push(FIRST, StreamId::new(FIRST.ms + ms, FIRST.seq), &fields));
    node
}

#[test]
fn listpack_has_the_rdb_layout() {
    let items = "1 1 1 \0 0  3 0 0 \0 4  0 300 -9 2 b y c 7 8";
    assert_eq!(
        mixed_node().to_listpack(),
        Listpack::from_iter(items.split_whitespace()).as_bytes()
    );
}

#[test]
fn listpack_depends_only_on_the_sizes_of_deleted_values() {
    let listpack = |digit: &str| {
        let values = [1, 2, 3, 4, 6, 9, 18, 40, 400, 5000].map(|len| digit.repeat(len));
        let fields = values.each_ref().map(|value| (&b"name"[..], value.as_bytes()));
        let mut node = Node::new(&fields);
        node.push(FIRST, FIRST, &fields);
        node.push(FIRST, StreamId::new(305, 0), &[(&b"name"[..], &b"kept"[..]); 10]);
        node.delete(&[node.find(FIRST, FIRST).expect("the entry was added")]);
        let loaded = Node::from_listpack(FIRST, &node.to_listpack()).expect("it is valid");
        assert_eq!(loaded.listpack_bytes(), node.listpack_bytes());
        let entry = loaded.entries(FIRST).next().expect("one is live");
        assert!(entry.fields().all(|(name, value)| name == b"name"[..] && value == b"kept"[..]));
        node.to_listpack()
    };
    assert_eq!(listpack("5"), listpack("7"));
}

#[test]
fn short_entry_has_four_bytes_of_overhead() {
    assert_eq!(uniform_node(100).end() - uniform_node(0).end(), 100 * (4 + 2 + 2));
    assert!(uniform_node(1).end() <= uniform_node(1).listpack_bytes());
}

#[test]
fn ids_and_lengths_of_every_width_round_trip() {
    let numbers = (0..64).flat_map(|shift| [u64::MAX >> shift, 1 << shift]);
    let lengths = (0..140).chain(4085..4100).chain(16_350..16_390);
    for (number, len) in numbers.cycle().zip(lengths) {
        let id = StreamId::new(number.saturating_add(FIRST.ms + 1), number.wrapping_add(FIRST.seq));
        let value = vec![b'v'; len];
        let many: Vec<Field<'_>> = vec![(b"n", b"1"); 1 + len % 200];
        for fields in [&[(&b"left"[..], &*value), (b"right", b"")][..], &many] {
            let mut node = uniform_node(1);
            node.push(FIRST, id, fields);
            check(&node);
            assert_eq!(node.last_id(FIRST), id);
            node.pop();
            assert_eq!(node.0.as_slice(), uniform_node(1).0.as_slice());
        }
    }
}

/// A count of 128 or more takes an extra byte in the listpack.
#[test]
fn listpack_length_tracks_deletions() {
    let mut node = uniform_node(130);
    let offsets: Vec<_> = node.offsets(FIRST).map(|(at, _)| at).collect();
    for at in &offsets {
        node.delete(&[*at]);
        check(&node);
    }
    node.restore(&offsets);
    assert_eq!(node.0.as_slice(), uniform_node(130).0.as_slice());
}

#[test]
fn corrupt_listpack_is_rejected_or_yields_a_valid_node() {
    let pack = mixed_node().to_listpack();
    for at in 0..pack.len() {
        for byte in 0..=u8::MAX {
            let mut damaged = pack.clone();
            damaged[at] = byte;
            Node::from_listpack(FIRST, &damaged).inspect(check);
        }
    }
}
