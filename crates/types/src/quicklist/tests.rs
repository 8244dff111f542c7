use super::*;

#[test]
fn node_is_two_words() {
    assert_eq!(size_of::<Node>(), 16);
}

#[test]
fn limits_are_entries_or_size_levels() {
    let check = |setting, bounds| assert_eq!(NodeLimit::new(setting).bounds(), bounds);
    check(0, (usize::MAX, 1));
    check(128, (usize::MAX, 128));
    check(-1, (4096, usize::MAX));
    check(-2, (8192, usize::MAX));
    check(-5, (65536, usize::MAX));
    check(-6, (65536, usize::MAX));
    assert!(NodeLimit::new(128).is_exceeded(8193, 1), "the safety limit");
    assert!(!NodeLimit::new(-5).is_exceeded(65536, 1));
}

/// Returns the entry count of each node, with 0 for a plain node.
fn node_counts(list: &Quicklist) -> Vec<usize> {
    list.check_invariants();
    let count = |node: NodeRef<'_>| match node {
        NodeRef::Packed(entries) => entries.len(),
        NodeRef::Plain(_) => 0,
    };
    list.nodes.iter().map(|node| node.read(count)).collect()
}

fn quicklist_with(limit: i64, entries: usize) -> Quicklist {
    let mut list = Quicklist::new(NodeLimit::new(limit));
    (0..entries).for_each(|i| list.push_back(i.to_string().as_bytes()));
    list
}

#[test]
fn push_fills_a_node_before_starting_the_next() {
    let mut list = quicklist_with(3, 7);
    assert_eq!(node_counts(&list), [3, 3, 1]);
    list.push_front(b"x");
    assert_eq!(node_counts(&list), [1, 3, 3, 1]);
}

#[test]
fn insert_into_a_full_node_splits_and_merges() {
    let mut list = quicklist_with(4, 12);
    list.insert(1, 1, b"x", true);
    assert_eq!(node_counts(&list), [4, 2, 3, 4]);
    list.insert(1, 1, b"y", true);
    assert_eq!(node_counts(&list), [4, 3, 3, 4]);
    list.insert(0, 0, b"z", true);
    assert_eq!(node_counts(&list), [1, 4, 3, 3, 4]);
}

#[test]
fn insert_at_the_edge_of_a_full_node_uses_the_neighbor() {
    let mut list = quicklist_with(3, 7);
    list.insert(1, 2, b"x", true);
    assert_eq!(node_counts(&list), [3, 3, 2]);
    list.insert(0, 2, b"y", true);
    assert_eq!(node_counts(&list), [3, 1, 3, 2]);
}

#[test]
fn large_entry_gets_a_plain_node() {
    let large = vec![b'x'; 5000];
    let mut list = quicklist_with(-1, 4);
    list.insert(0, 1, &large, false);
    assert_eq!(node_counts(&list), [1, 0, 3]);
    list.push_back(&large);
    list.push_back(b"tail");
    assert_eq!(node_counts(&list), [1, 0, 3, 0, 1]);
    list.replace(1, b"small");
    assert_eq!(node_counts(&list), [1, 4, 0, 1]);
    list.replace(2, &large);
    assert_eq!(node_counts(&list), [2, 0, 2, 0, 1]);
}

#[test]
fn nodes_beyond_the_depth_are_compressed() {
    let mut list = Quicklist::new(NodeLimit::new(1).with_compress_depth(2));
    let layout = |list: &Quicklist| -> String {
        list.nodes.iter().map(|node| if node.is_compressed() { 'c' } else { '-' }).collect()
    };
    let (packed, plain) = (&[b'x'; 100][..], &[b'y'; 9000][..]);
    [packed, packed, packed, plain, b"short", packed, packed]
        .iter()
        .for_each(|v| list.push_back(v));
    assert_eq!(layout(&list), "--cc---");
    list.push_front(packed);
    assert_eq!(layout(&list), "--ccc---");
    list.remove_range(0, 3);
    assert_eq!(layout(&list), "-----");
}
