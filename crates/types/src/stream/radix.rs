//! Computes the `radix-tree-nodes` value of `XINFO`: the size of a radix tree over the IDs of a
//! stream's nodes.
//!
//! Such a tree compares IDs byte by byte. It has one node for each key, one for each fork, and one
//! for each compressed run of bytes between them.

use super::id::StreamId;

const KEY_BYTES: u32 = 16;

/// Returns the number of radix tree nodes. `ids` must be in ascending order.
pub(super) fn node_count(ids: impl Iterator<Item = StreamId>) -> usize {
    // Counts the node at `depth` below a fork, plus the compressed run that leads to it, if any.
    let nodes_at =
        |depth: u32, fork: Option<u32>| 1 + usize::from(fork.map_or(0, |fork| fork + 1) < depth);
    let mut nodes = 0;
    // The depths of the forks on the path to the last key.
    let mut forks: Vec<u32> = Vec::new();
    let mut last: Option<u128> = None;
    for id in ids {
        let key = u128::from(id.ms) << 64 | u128::from(id.seq);
        if let Some(last) = last {
            let common = (last ^ key).leading_zeros() / 8;
            let mut depth = KEY_BYTES;
            while let Some(fork) = forks.pop_if(|fork| *fork > common) {
                nodes += nodes_at(depth, Some(fork));
                depth = fork;
            }
            nodes += nodes_at(depth, Some(common));
            if forks.last() != Some(&common) {
                forks.push(common);
            }
        }
        last = Some(key);
    }
    if last.is_none() {
        return 1;
    }
    let mut depth = KEY_BYTES;
    while let Some(fork) = forks.pop() {
        nodes += nodes_at(depth, Some(fork));
        depth = fork;
    }
    nodes + nodes_at(depth, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values were observed in Valkey 9.1, with one entry per node.
    #[test]
    fn node_count_matches_valkey() {
        let ids =
            |seqs: &[(u64, u64)]| node_count(seqs.iter().map(|&(ms, seq)| StreamId::new(ms, seq)));
        assert_eq!(ids(&[]), 1);
        assert_eq!(ids(&[(1, 1)]), 2);
        assert_eq!(ids(&[(31, 2), (2_797_545_229_450, 1)]), 6);
    }
}
