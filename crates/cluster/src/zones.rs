//! Finds an availability zone whose loss would leave no majority, and a placement that avoids it.
//!
//! Elections need a majority of the primaries with slots or, with consensus, of the voters. An
//! empty name is an unknown zone, which is neither reported nor chosen. The metrics and
//! `tsubame cluster` share these rules.

use std::collections::BTreeMap;

/// The zones of a primary with slots and of the replicas that can replace it.
#[derive(Debug, Clone)]
pub struct ShardZones {
    pub primary: String,
    pub replicas: Vec<String>,
}

/// Returns `true` if `zone` is known, and is not `other`.
pub fn is_other_zone(zone: &str, other: &str) -> bool {
    !zone.is_empty() && zone != other
}

/// Takes the zone of each vote. Returns a zone with at least half of them, and its number of votes.
pub fn find_majority<'a>(votes: &[&'a str]) -> Option<(&'a str, usize)> {
    count(votes).into_iter().find(|(_, count)| *count > votes_max(votes.len()))
}

/// Returns `true` if `voters` nodes can be chosen so that every zone has less than half of them.
/// `nodes` has the zone of each candidate.
pub fn can_spread_voters(voters: usize, nodes: &[&str]) -> bool {
    count(nodes).values().map(|count| votes_max(voters).min(*count)).sum::<usize>() >= voters
}

/// Returns the fewest failovers after which every zone has less than half of the primaries, each as
/// an index into `shards` and one into its `replicas`. Within a zone, the first replica is chosen.
/// Returns `None` if no such placement exists.
pub fn plan_failovers(shards: &[ShardZones]) -> Option<Vec<(usize, usize)>> {
    let mut placement: Vec<&str> = shards.iter().map(|shard| shard.primary.as_str()).collect();
    // This is a minimum-cost flow, by successive shortest paths.
    while let Some((crowded, _)) = find_majority(&placement) {
        let (chains, counts) = (cheapest_chains(shards, &placement, crowded), count(&placement));
        let has_room = |zone: &&str| counts.get(zone).unwrap_or(&0) < &votes_max(shards.len());
        let mut zone = chains.keys().copied().filter(has_room).min_by_key(|it| chains[it].cost)?;
        while let Some(shard) = chains[zone].last_shard {
            zone = std::mem::replace(&mut placement[shard], zone);
        }
    }
    let moved = shards.iter().enumerate().filter(|(at, shard)| shard.primary != placement[*at]);
    moved
        .map(|(at, shard)| Some((at, shard.replicas.iter().position(|it| it == placement[at])?)))
        .collect()
}

/// Failovers that take one primary from a zone and add one to another, possibly via further zones.
struct Chain {
    /// The change in the total number of failovers. A chain can undo those of an earlier one.
    cost: i32,
    /// The shard whose primary enters the last zone, or `None` for the empty chain.
    last_shard: Option<usize>,
}

/// Returns the cheapest chain from `start` to each zone that has one (Bellman-Ford).
fn cheapest_chains<'a>(
    shards: &'a [ShardZones],
    placement: &[&'a str],
    start: &'a str,
) -> BTreeMap<&'a str, Chain> {
    let mut chains = BTreeMap::from([(start, Chain { cost: 0, last_shard: None })]);
    let mut has_improved = true;
    while std::mem::take(&mut has_improved) {
        for (at, (shard, from)) in shards.iter().zip(placement).enumerate() {
            let Some(&Chain { cost, .. }) = chains.get(from) else { continue };
            for to in shard.replicas.iter().chain([&shard.primary]).map(String::as_str) {
                let cost =
                    cost + i32::from(to != shard.primary) - i32::from(*from != shard.primary);
                if !to.is_empty() && chains.get(to).is_none_or(|known| cost < known.cost) {
                    chains.insert(to, Chain { cost, last_shard: Some(at) });
                    has_improved = true;
                }
            }
        }
    }
    chains
}

/// Returns the most votes out of `total` whose loss leaves a majority.
fn votes_max(total: usize) -> usize {
    total.saturating_sub(1) / 2
}

fn count<'a>(zones: &[&'a str]) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for zone in zones.iter().filter(|zone| !zone.is_empty()) {
        *counts.entry(*zone).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Each word is a shard, with a letter for the zone of each node. `-` is an unknown zone.
    fn parse(layout: &str) -> Vec<ShardZones> {
        let shard = |word: &str| {
            let mut zones = word.chars().map(|zone| zone.to_string().replace('-', ""));
            ShardZones { primary: zones.next().expect("a primary"), replicas: zones.collect() }
        };
        layout.split_whitespace().map(shard).collect()
    }

    fn fewest_failovers(shards: &[ShardZones], chosen: &[&str]) -> Option<usize> {
        let Some((shard, rest)) = shards.split_first() else {
            return find_majority(chosen).is_none().then_some(0);
        };
        let with = |zone: &str| fewest_failovers(rest, &[chosen, &[zone]].concat());
        let replicas = shard.replicas.iter().filter(|zone| !zone.is_empty());
        replicas.filter_map(|zone| Some(with(zone)? + 1)).chain(with(&shard.primary)).min()
    }

    #[test]
    fn zone_must_have_less_than_half_of_the_primaries() {
        for (layout, failovers) in [
            ("ab bc ca", Some(0)),
            ("ba bc ca", Some(1)),
            ("ab ab bc", Some(2)),
            ("ab ac ab bc ba ca", Some(1)),
            ("aa aa aa", None),
            ("ab ba ab", None),
            ("ab bc ca ab", None),
            ("-- -- --", Some(0)),
            ("a- a- bc", None),
            ("ab a- --", Some(1)),
        ] {
            assert_eq!(plan_failovers(&parse(layout)).map(|it| it.len()), failovers, "{layout}");
        }
    }

    #[test]
    fn voters_need_enough_nodes_in_three_known_zones() {
        assert!(can_spread_voters(3, &["a", "a", "b", "c"]));
        assert!(!can_spread_voters(3, &["a", "a", "b", "b", ""]));
        assert!(!can_spread_voters(5, &["a", "a", "a", "b", "c"]));
    }

    proptest! {
        #[test]
        fn plan_agrees_with_an_exhaustive_search(layout in "((a|[ab]|[a-d-])[a-d-]{0,2} ){1,8}") {
            let shards = parse(&layout);
            let plan = plan_failovers(&shards);
            prop_assert_eq!(plan.as_ref().map(Vec::len), fewest_failovers(&shards, &[]));
            let mut zones: Vec<&str> = shards.iter().map(|it| it.primary.as_str()).collect();
            for &(shard, replica) in plan.iter().flatten() {
                zones[shard] = &shards[shard].replicas[replica];
            }
            prop_assert_eq!(find_majority(&zones).is_none(), plan.is_some());
        }
    }
}
