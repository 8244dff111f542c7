//! Chooses roles so that the failure of one host or zone affects as few nodes of a shard as
//! possible. Nodes are identified by their index in a slice of members.

use super::site::is_standby;
use crate::common::topology::Member;

/// Sharing a host is worse than any number of shared zones.
const HOST_COST: u32 = 1000;

/// Returns the cost of two nodes that can fail together.
fn cost(a: &Member, b: &Member) -> u32 {
    u32::from(a.ip == b.ip) * HOST_COST + u32::from(!a.zone.is_empty() && a.zone == b.zone)
}

pub(super) fn replicas_of(members: &[Member], primary: usize) -> impl Iterator<Item = usize> {
    let id = members[primary].id;
    (0..members.len()).filter(move |at| members[*at].primary == Some(id))
}

/// Chooses `count` primaries among `candidates`, spread over hosts and zones, in the order of
/// `candidates`. Nodes that already have slots or replicas are always chosen, and those of a
/// standby site last.
pub(super) fn choose_primaries(
    members: &[Member],
    candidates: &[usize],
    count: usize,
) -> Vec<usize> {
    let is_in_use =
        |at: &usize| !members[*at].slots.is_empty() || replicas_of(members, *at).next().is_some();
    let eligible = candidates.iter().copied().filter(|at| members[*at].primary.is_none());
    let (mut chosen, mut rest): (Vec<usize>, Vec<usize>) = eligible.partition(is_in_use);
    while chosen.len() < count {
        let is_primary = |at: &usize| chosen.contains(at) || !members[*at].slots.is_empty();
        let crowding = |position: &usize| -> u32 {
            let primaries = (0..members.len()).filter(is_primary);
            primaries.map(|primary| cost(&members[primary], &members[rest[*position]])).sum()
        };
        let rank = |at: &usize| (is_standby(members, &members[rest[*at]]), crowding(at));
        let Some(best) = (0..rest.len()).min_by_key(rank) else { break };
        chosen.push(rest.remove(best));
    }
    candidates.iter().copied().filter(|at| chosen.contains(at)).collect()
}

/// Makes each of `spare` a replica of one of `primaries`, which must not be empty. Shards with the
/// fewest working replicas in the same site come first. Returns pairs of a replica and its primary.
pub(super) fn assign_replicas(
    members: &mut [Member],
    spare: &[usize],
    primaries: &[usize],
) -> Vec<(usize, usize)> {
    spare.iter().for_each(|replica| members[*replica].primary = None);
    let standby = Vec::from_iter(members.iter().map(|it| is_standby(members, it)));
    let mut pairs = Vec::new();
    for &replica in spare {
        let rank = |primary: &usize| {
            let working = replicas_of(members, *primary).filter(|at| is_working(&members[*at]));
            let working = working.filter(|at| standby[*at] == standby[replica]);
            (working.count(), cost_in_shard(members, replica, *primary))
        };
        let primary = primaries.iter().copied().min_by_key(rank).expect("there is a primary");
        members[replica].primary = Some(members[primary].id);
        pairs.push((replica, primary));
    }
    // The last replicas had little choice, so exchange primaries while that lowers the cost.
    let mut has_improved = true;
    while std::mem::take(&mut has_improved) {
        let all = (0..spare.len()).flat_map(|a| (0..a).map(move |b| (a, b)));
        for (a, b) in all.filter(|(a, b)| standby[spare[*a]] == standby[spare[*b]]) {
            let exchange = |members: &mut [Member], pairs: &mut [(usize, usize)]| {
                (pairs[a].1, pairs[b].1) = (pairs[b].1, pairs[a].1);
                for (replica, primary) in [pairs[a], pairs[b]] {
                    members[replica].primary = Some(members[primary].id);
                }
            };
            let total = |members: &[Member], pairs: &[(usize, usize)]| -> u32 {
                [pairs[a], pairs[b]].iter().map(|it| cost_in_shard(members, it.0, it.1)).sum()
            };
            let before = total(members, &pairs);
            exchange(members, &mut pairs);
            if total(members, &pairs) < before {
                has_improved = true;
            } else {
                exchange(members, &mut pairs);
            }
        }
    }
    pairs
}

fn is_working(member: &Member) -> bool {
    member.is_up() && !member.is_leaving
}

/// Returns the cost of `replica` beside the other nodes in the shard of `primary`.
fn cost_in_shard(members: &[Member], replica: usize, primary: usize) -> u32 {
    let others = replicas_of(members, primary).filter(|at| *at != replica);
    let others = others.map(|at| &members[at]).filter(|other| is_working(other));
    // The primary counts twice, because a replica at its location protects nothing.
    2 * cost(&members[replica], &members[primary])
        + others.map(|other| cost(&members[replica], other)).sum::<u32>()
}

/// Describes each replica that shares its primary's host or zone, unless all nodes outside a
/// standby site do.
pub(super) fn shared_locations(members: &[Member]) -> impl Iterator<Item = String> {
    let remaining = || members.iter().filter(|member| !member.is_leaving);
    remaining().filter_map(move |replica| {
        let primary = remaining().find(|member| Some(member.id) == replica.primary)?;
        let is_shared = |location: fn(&Member) -> &str| {
            !location(replica).is_empty()
                && location(replica) == location(primary)
                && remaining().any(|it| {
                    it.is_up() && location(it) != location(replica) && !is_standby(members, it)
                })
        };
        let host = is_shared(|member| &member.ip).then_some("host");
        // The nodes of a lost site share its zone by design.
        let shares_zone = replica.is_up() && is_shared(|member| &member.zone);
        let location = host.or(shares_zone.then_some("zone"))?;
        Some(format!(
            "{} shares the {location} of its primary {}",
            replica.address, primary.address
        ))
    })
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;

    use super::*;
    use crate::common::topology::test_member;

    #[test]
    fn shards_span_hosts_and_zones_in_any_order_of_the_nodes() {
        // The numbers of hosts, zones, shards and replicas per shard.
        for (hosts, zones, shards, replicas) in
            [(3, 1, 3, 1), (6, 3, 3, 1), (9, 3, 3, 2), (2, 2, 4, 1)]
        {
            for seed in 0..100 {
                let count = shards * (1 + replicas);
                let node =
                    |n| test_member(n, &format!("h{}", n % hosts), &format!("{}", n % zones));
                let mut members: Vec<Member> = (0..count).map(node).collect();
                let mut order: Vec<usize> = (0..count).collect();
                order.shuffle(&mut StdRng::seed_from_u64(seed));
                let primaries = choose_primaries(&members, &order, shards);
                order.retain(|at| !primaries.contains(at));
                assign_replicas(&mut members, &order, &primaries);
                let shared: Vec<String> = shared_locations(&members).collect();
                assert!(shared.is_empty(), "{hosts} hosts, seed {seed}: {shared:?}");
                assert!(primaries.iter().all(|at| replicas_of(&members, *at).count() == replicas));
            }
        }
    }

    #[test]
    fn nodes_on_one_host_keep_their_order() {
        let mut members: Vec<Member> = (0..6).map(|n| test_member(n, "h", "")).collect();
        let primaries = choose_primaries(&members, &[0, 1, 2, 3, 4, 5], 3);
        assert_eq!(assign_replicas(&mut members, &[3, 4, 5], &primaries), [(3, 0), (4, 1), (5, 2)]);
    }
}
