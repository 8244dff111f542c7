//! Validates a topology that a node reported.

use super::snapshot::{Candidate, Kind, Snapshot};
use crate::slot::SLOT_COUNT;

/// How a valid topology differs from the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// The topology is unchanged.
    Same,
    /// Slot coverage does not shrink, and at most half of the slots move. One node's report is
    /// sufficient.
    Benign,
    /// Any other change. A second node must confirm it.
    Destructive,
}

#[derive(Debug)]
pub(crate) enum Verdict {
    Accept(Box<Snapshot>, Change),
    Reject(&'static str),
}

/// Validates `candidate` and classifies the change. Without a current snapshot, any self-consistent
/// topology is accepted.
pub(crate) fn validate(candidate: &Candidate, current: Option<&Snapshot>, version: u64) -> Verdict {
    if candidate.ranges.is_empty() {
        return Verdict::Reject("no slots are assigned");
    }
    let mut ranges: Vec<_> = candidate.ranges.iter().map(|r| (r.first, r.last)).collect();
    ranges.sort_unstable();
    if ranges.iter().any(|(first, last)| first > last || usize::from(*last) >= SLOT_COUNT) {
        return Verdict::Reject("a slot range is out of bounds");
    }
    if ranges.windows(2).any(|pair| pair[1].0 <= pair[0].1) {
        return Verdict::Reject("slot ranges overlap");
    }
    let snapshot = Box::new(Snapshot::new(version, candidate));
    let Some(current) = current else { return Verdict::Accept(snapshot, Change::Benign) };
    if current.same_as(&snapshot) {
        return Verdict::Accept(snapshot, Change::Same);
    }
    if candidate.kind == Kind::Cluster && current.kind() == Kind::Cluster {
        let is_known = |id: &str| current.nodes().iter().any(|node| *node.id == *id);
        let any_ids = current.nodes().iter().any(|node| !node.id.is_empty());
        if any_ids && !snapshot.nodes().iter().any(|node| !node.id.is_empty() && is_known(&node.id))
        {
            return Verdict::Reject("no known node ID: the topology belongs to another cluster");
        }
    }
    let reduced = snapshot.slots_covered() < current.slots_covered();
    let moved = snapshot.slots_changed(current) > SLOT_COUNT / 2;
    let change = if reduced || moved || candidate.kind != current.kind() {
        Change::Destructive
    } else {
        Change::Benign
    };
    Verdict::Accept(snapshot, change)
}

#[cfg(test)]
mod tests {
    use super::super::snapshot::{CandidateNode, SlotRange};
    use super::*;
    use crate::addr::NodeAddr;

    /// Builds a candidate from `(first, last, owner)` ranges. `owner` is both the node ID and the
    /// host.
    fn candidate(ranges: &[(u16, u16, &str)]) -> Candidate {
        let node = |id: &str| CandidateNode { id: id.into(), addr: NodeAddr::new(id, 1) };
        let ranges = ranges
            .iter()
            .map(|(first, last, id)| SlotRange {
                first: *first,
                last: *last,
                nodes: vec![node(id)],
            })
            .collect();
        Candidate { kind: Kind::Cluster, ranges }
    }

    fn check(ranges: &[(u16, u16, &str)], expected: Result<Change, &str>) {
        let thirds = [(0, 5460, "a"), (5461, 10922, "b"), (10923, 16383, "c")];
        let current = Snapshot::new(1, &candidate(&thirds));
        let actual = match validate(&candidate(ranges), Some(&current), 2) {
            Verdict::Accept(_, change) => Ok(change),
            Verdict::Reject(reason) => Err(reason),
        };
        assert_eq!(actual, expected, "{ranges:?}");
    }

    /// Invariant I7: empty, overlapping and foreign topologies are rejected. Reduced coverage and
    /// large changes require confirmation.
    #[test]
    fn invalid_topologies_are_rejected_and_changes_are_classified() {
        check(&[(0, 5460, "a"), (5461, 10922, "b"), (10923, 16383, "c")], Ok(Change::Same));
        check(&[(0, 5459, "a"), (5460, 10922, "b"), (10923, 16383, "c")], Ok(Change::Benign));
        check(&[(0, 5460, "a"), (5461, 10922, "b"), (10923, 16383, "new")], Ok(Change::Benign));
        check(&[(0, 16383, "a")], Ok(Change::Destructive));
        check(&[(0, 5460, "a"), (5461, 10922, "b")], Ok(Change::Destructive));
        check(&[], Err("no slots are assigned"));
        check(&[(0, 100, "a"), (100, 200, "b")], Err("slot ranges overlap"));
        check(&[(0, 16383, "x")], Err("no known node ID: the topology belongs to another cluster"));
        check(&[(200, 100, "a")], Err("a slot range is out of bounds"));
    }
}
