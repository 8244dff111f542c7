//! Plans the stages of a resize, without I/O. Like the functions of [`plan`], each stage changes
//! `members` to the intended state. A stage that is already complete has no steps.

use std::cmp::Reverse;

use tsubame_base::CompactSort;
use tsubame_cluster::SlotSet;

use crate::cluster::balance;
use crate::cluster::placement::{assign_replicas, choose_primaries, replicas_of};
use crate::cluster::plan::{self, EQUAL_WEIGHTS, Move, Plan, has_slots, refuse, select};
use crate::common::Result;
use crate::common::topology::{Member, unassigned_slots};

pub(super) type Stage = fn(&mut [Member], &Target) -> Result<Plan>;

/// A node that is not listed keeps its data until the last stage.
pub(super) const STAGES: [Stage; 4] = [create, fail_over, move_slots, replace_replicas];

/// The cluster that the caller asked for.
pub(super) struct Target {
    /// The indexes of the listed nodes.
    pub(super) nodes: Vec<usize>,
    /// The number of replicas per primary.
    pub(super) replicas: usize,
}

impl Target {
    fn shards(&self) -> usize {
        self.nodes.len() / (self.replicas + 1)
    }

    fn lists(&self, node: usize) -> bool {
        self.nodes.contains(&node)
    }

    fn listed_replicas(&self, members: &[Member], primary: usize) -> Vec<usize> {
        replicas_of(members, primary).filter(|at| self.lists(*at)).collect()
    }

    /// Returns the primaries of the shards that remain: those with the most listed nodes.
    fn kept_shards(&self, members: &[Member]) -> Vec<usize> {
        let listed = |at| usize::from(self.lists(at)) + self.listed_replicas(members, at).len();
        let mut owners = select(members, has_slots);
        owners.retain(|at| listed(*at) > 0);
        // A shard that an interrupted run has begun to empty has the fewest slots.
        owners.compact_sort_by_key(|&at| {
            Reverse((listed(at), self.lists(at), members[at].slots.len()))
        });
        owners.truncate(self.shards());
        owners
    }

    /// Returns the listed nodes in shards without slots, other than the shards of `primaries`.
    /// Replicas come first, so that they leave their primary before it becomes a replica itself.
    fn idle_nodes(&self, members: &[Member], primaries: &[usize]) -> Vec<usize> {
        let used = select(members, has_slots).into_iter().chain(primaries.iter().copied());
        let used: Vec<_> = used.map(|at| members[at].id).collect();
        let mut idle = self.nodes.clone();
        idle.retain(|at| !used.contains(&members[*at].shard()));
        idle.compact_sort_by_key(|at| members[*at].primary.is_none());
        idle
    }

    /// Returns the listed replicas that the shards of `primaries` have too many. A shard keeps the
    /// replicas that are synchronized.
    fn surplus_replicas(&self, members: &[Member], primaries: &[usize]) -> Vec<usize> {
        let surplus = |primary: &usize| {
            let mut replicas = self.listed_replicas(members, *primary);
            replicas.compact_sort_by_key(|at| !members[*at].is_replicating());
            replicas.into_iter().skip(self.replicas)
        };
        primaries.iter().flat_map(surplus).collect()
    }

    /// Gives each of `primaries` its share of the listed nodes that no shard needs.
    fn assign_replicas(&self, members: &mut [Member], primaries: &[usize]) -> Vec<(usize, usize)> {
        let mut spare = self.idle_nodes(members, primaries);
        spare.extend(self.surplus_replicas(members, primaries));
        // The placement ignores leaving nodes.
        members.iter_mut().enumerate().for_each(|(at, it)| it.is_leaving = !self.lists(at));
        let pairs = assign_replicas(members, &spare, primaries);
        members.iter_mut().for_each(|member| member.is_leaving = false);
        pairs
    }
}

pub(super) fn has_steps(members: &[Member], plan: &Plan) -> bool {
    let Plan { detached, failovers, replicas, assignments, moves, .. } = plan;
    detached.len() + failovers.len() + replicas.len() + assignments.len() + moves.len() > 0
        || members.iter().any(|member| member.is_leaving)
}

/// Creates the cluster, unless all slots have an owner.
fn create(members: &mut [Member], target: &Target) -> Result<Plan> {
    match unassigned_slots(members).is_empty() {
        true => Ok(Plan::default()),
        false => plan::create(members, &target.nodes, target.shards()),
    }
}

/// Gives each remaining shard a listed primary.
fn fail_over(members: &mut [Member], target: &Target) -> Result<Plan> {
    let mut plan = Plan::default();
    for primary in target.kept_shards(members).into_iter().filter(|at| !target.lists(*at)) {
        let replicas = target.listed_replicas(members, primary).into_iter();
        let best = replicas
            .max_by_key(|at| (members[*at].allows_failover, members[*at].replication_offset()));
        plan.failovers.push(plan::promote(members, primary, best, None)?);
    }
    Ok(plan)
}

/// Adds the missing shards, and gives the remaining shards equal shares of all slots.
fn move_slots(members: &mut [Member], target: &Target) -> Result<Plan> {
    let mut primaries = target.kept_shards(members);
    if !primaries.iter().all(|at| target.lists(*at)) {
        return refuse("a primary has changed; run the command again".to_owned());
    }
    let mut plan = Plan { copies: plan::copies(members, &target.nodes), ..Plan::default() };
    let missing = target.shards() - primaries.len();
    let mut candidates = target.idle_nodes(members, &primaries);
    let chosen = choose_primaries(members, &candidates, missing);
    primaries.extend(chosen.into_iter().take(missing));
    // With fewer replicas per shard than before, only a replica may be left for a new shard.
    candidates = target.idle_nodes(members, &primaries);
    candidates.extend(target.surplus_replicas(members, &primaries));
    for replica in candidates.into_iter().take(target.shards() - primaries.len()) {
        members[replica].primary = None;
        plan.detached.push(replica);
        primaries.push(replica);
        // A replica that is detached loses its functions too.
        plan.copies.iter_mut().for_each(|(_, targets)| targets.push(replica));
    }
    if primaries.len() < target.shards() {
        return refuse(format!(
            "too few nodes are free for {} shards; change the number of replicas separately",
            target.shards()
        ));
    }
    plan.replicas = target.assign_replicas(members, &primaries);
    plan.moves = equalize(members, &primaries);
    Ok(plan)
}

/// Returns the moves that divide all slots equally among `primaries`.
fn equalize(members: &mut [Member], primaries: &[usize]) -> Vec<Move> {
    let mut homeless = SlotSet::new();
    let others = (0..members.len()).filter(|at| !primaries.contains(at));
    others.for_each(|at| homeless.insert_all(&members[at].slots));
    let mut shares: Vec<SlotSet> = primaries.iter().map(|at| members[*at].slots.clone()).collect();
    // The first pass only places the homeless slots, which may be too few for the new shards.
    for slots in [&homeless, &SlotSet::new()] {
        balance::distribute(&mut shares, slots, EQUAL_WEIGHTS, 0.0);
    }
    plan::assign_shares(members, primaries, shares, &homeless)
}

/// Makes replicas of the listed nodes of emptied shards, and removes the nodes that are not listed.
/// The plan removes a node only after the new replicas have synchronized.
fn replace_replicas(members: &mut [Member], target: &Target) -> Result<Plan> {
    let primaries = select(members, has_slots);
    if primaries.len() != target.shards() || !primaries.iter().all(|at| target.lists(*at)) {
        return refuse("a primary has changed; run the command again".to_owned());
    }
    let replicas = target.assign_replicas(members, &primaries);
    let unlisted = (0..members.len()).filter(|at| !target.lists(*at)).collect();
    Ok(Plan { replicas, ..plan::remove_nodes(members, unlisted, false, false)? })
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;

    use super::*;
    use crate::common::topology::test_member;

    /// Returns `count` nodes. The first ones form a cluster, with random roles.
    fn cluster(count: usize, shards: usize, replicas: usize, seed: u64) -> Vec<Member> {
        let mut members: Vec<Member> = (0..count).map(|n| test_member(n, "h", "")).collect();
        let mut order: Vec<usize> = (0..shards * (replicas + 1)).collect();
        order.shuffle(&mut StdRng::seed_from_u64(seed));
        plan::create(&mut members, &order, shards).expect("a plan");
        members
    }

    #[test]
    fn any_layout_reaches_the_target_and_then_has_no_steps() {
        let sizes = [(1, 0), (1, 2), (2, 1), (3, 0), (3, 1), (3, 2), (4, 1), (6, 0)];
        let changes = sizes.iter().flat_map(|old| sizes.iter().map(move |new| (*old, *new)));
        for (seed, (old, (shards, replicas))) in (0..).zip(changes) {
            let (case, count) =
                (format!("{old:?} to ({shards}, {replicas})"), shards * (replicas + 1));
            let mut members = cluster(count.max(old.0 * (old.1 + 1)), old.0, old.1, seed);
            let target = Target { nodes: (0..count).collect(), replicas };
            for stage in STAGES {
                let plan = stage(&mut members, &target).expect(&case);
                assert!(plan.assignments.is_empty() && unassigned_slots(&members).is_empty());
            }
            assert!(members[count..].iter().all(|it| it.is_leaving && !has_slots(it)), "{case}");
            members.truncate(count);
            let primaries = select(&members, has_slots);
            assert_eq!(primaries.len(), shards, "{case}");
            assert!(primaries.iter().all(|at| replicas_of(&members, *at).count() == replicas));
            for stage in STAGES {
                let plan = stage(&mut members, &target).expect(&case);
                assert!(!has_steps(&members, &plan), "{case}: {plan:?}");
            }
        }
    }
}
