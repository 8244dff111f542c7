//! Selects the node of a shard that serves a read.

use std::sync::Arc;

/// Selects the nodes that may serve read-only commands, in a cluster or with Sentinel.
///
/// Replication is asynchronous, so a read from a replica may miss an acknowledged write. Write
/// commands always go to the primary.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::ReadFrom;
/// client.get("k").read_from(ReadFrom::Zone("eu-1a".into())).await?;
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum ReadFrom {
    /// Reads from the primary only.
    #[default]
    Primary,
    /// Reads from the replicas in round-robin order, or from the primary if no replica is
    /// available.
    Replica,
    /// Reads from all nodes of the shard in round-robin order.
    Any,
    /// Prefers nodes in this availability zone.
    ///
    /// The order of preference is: replicas in the zone (round-robin), the primary if it is in the
    /// zone, other replicas, the primary. A node reports its zone (Valkey's `availability-zone`
    /// setting) when the client connects to it.
    Zone(Arc<str>),
}

/// A node that could serve a read.
#[derive(Debug, Clone)]
pub(crate) struct ReadCandidate {
    pub(crate) is_primary: bool,
    pub(crate) is_usable: bool,
    pub(crate) zone: Option<Arc<str>>,
}

/// Returns the index of the node that serves read number `sequence`. `nodes` contains the primary
/// and its replicas.
pub(crate) fn select_reader(
    from: &ReadFrom,
    nodes: &[ReadCandidate],
    sequence: usize,
) -> Option<usize> {
    let round_robin = |filter: &dyn Fn(&ReadCandidate) -> bool| {
        let eligible =
            || (0..nodes.len()).filter(|index| nodes[*index].is_usable && filter(&nodes[*index]));
        let count = eligible().count();
        if count == 0 { None } else { eligible().nth(sequence % count) }
    };
    let primary = || nodes.iter().position(|node| node.is_primary);
    match from {
        ReadFrom::Primary => primary(),
        ReadFrom::Replica => round_robin(&|node| !node.is_primary).or_else(primary),
        ReadFrom::Any => round_robin(&|_| true).or_else(primary),
        ReadFrom::Zone(zone) => {
            // A node with an unknown zone counts as local, so that the client connects to it and
            // learns the zone.
            let is_in_zone =
                |node: &ReadCandidate| node.zone.as_ref().is_none_or(|node_zone| node_zone == zone);
            round_robin(&|node| !node.is_primary && is_in_zone(node))
                .or_else(|| round_robin(&|node| node.is_primary && is_in_zone(node)))
                .or_else(|| round_robin(&|node| !node.is_primary))
                .or_else(primary)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(from: ReadFrom, nodes: &[(&str, bool)], expected: &[usize]) {
        let nodes: Vec<ReadCandidate> = nodes
            .iter()
            .enumerate()
            .map(|(index, (zone, usable))| ReadCandidate {
                is_primary: index == 0,
                is_usable: *usable,
                zone: (!zone.is_empty()).then(|| (*zone).into()),
            })
            .collect();
        let selected: Vec<_> =
            (0..4).map(|sequence| select_reader(&from, &nodes, sequence).unwrap()).collect();
        assert_eq!(selected, expected, "{from:?} {nodes:?}");
    }

    #[test]
    fn reads_rotate_over_eligible_nodes() {
        let all = [("a", true), ("b", true), ("c", true)];
        check(ReadFrom::Primary, &all, &[0, 0, 0, 0]);
        check(ReadFrom::Replica, &all, &[1, 2, 1, 2]);
        check(ReadFrom::Any, &all, &[0, 1, 2, 0]);
        let one_down = [("a", true), ("b", false), ("c", true)];
        check(ReadFrom::Replica, &one_down, &[2, 2, 2, 2]);
        let all_down = [("a", false), ("b", false)];
        check(ReadFrom::Replica, &all_down, &[0, 0, 0, 0]);
        check(ReadFrom::Any, &all_down, &[0, 0, 0, 0]);
    }

    #[test]
    fn local_zone_is_preferred() {
        let zone = || ReadFrom::Zone("b".into());
        check(zone(), &[("a", true), ("b", true), ("c", true)], &[1, 1, 1, 1]);
        check(zone(), &[("b", true), ("a", true), ("c", true)], &[0, 0, 0, 0]);
        check(zone(), &[("a", true), ("a", true), ("c", true)], &[1, 2, 1, 2]);
        check(zone(), &[("a", true), ("", true), ("c", true)], &[1, 1, 1, 1]);
        check(zone(), &[("a", true), ("b", false), ("c", false)], &[0, 0, 0, 0]);
    }
}
