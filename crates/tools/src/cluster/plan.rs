//! Computes the changes that a subcommand makes. This module performs no I/O.
//!
//! Each function changes `members` to the intended state, and returns the steps that lead to it.
//! Nodes are identified by their index in `members`.

use tsubame_cluster::{SLOTS, SlotSet};

use super::balance;
use super::placement::{assign_replicas, choose_primaries, replicas_of};
use super::site::switch::SiteChange;
use crate::common::topology::{Member, check_can_migrate, unassigned_slots};
use crate::common::{Error, Result};

pub(super) const EQUAL_WEIGHTS: &[f64] = &[1.0; SLOTS as usize];

/// The steps of a subcommand. Nodes that join or leave are marked in their [`Member`].
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Replicas that become primaries without slots, and lose their copy of the data.
    pub(super) detached: Vec<usize>,
    /// A primary with slots, and the nodes that receive its ACL users and functions.
    pub(super) copies: Option<(usize, Vec<usize>)>,
    pub(super) failovers: Vec<Failover>,
    /// Pairs of a node and the primary that it starts to replicate.
    pub(super) replicas: Vec<(usize, usize)>,
    /// Slots that have no owner, by their new owner.
    pub(super) assignments: Vec<(usize, SlotSet)>,
    pub(super) moves: Vec<Move>,
    /// Empty unless the plan switches sites.
    pub(super) site_changes: Vec<SiteChange>,
    /// Slots may move to a node that has too little memory for them.
    pub(super) allows_eviction: bool,
    /// Keys may go to a node that lacks their eviction rules or change feeds.
    pub(super) is_forced: bool,
}

impl Plan {
    /// Returns `false` for a new replica, which gets the functions from its primary. With strong
    /// consistency, that primary may be unable to list them until it has the replica.
    pub(super) fn needs_functions(&self, target: usize) -> bool {
        self.replicas.iter().all(|(replica, _)| *replica != target)
    }
}

#[derive(Debug)]
pub(super) struct Failover {
    pub(super) primary: usize,
    pub(super) replica: usize,
    /// The argument of `CLUSTER FAILOVER`.
    pub(super) option: Option<&'static str>,
}

#[derive(Debug)]
pub(super) struct Move {
    pub(super) source: usize,
    pub(super) target: usize,
    pub(super) slots: SlotSet,
}

pub(super) fn refuse<T>(problem: String) -> Result<T> {
    Err(Error::Other(problem))
}

pub(super) fn select(members: &[Member], is_wanted: impl Fn(&Member) -> bool) -> Vec<usize> {
    (0..members.len()).filter(|at| is_wanted(&members[*at])).collect()
}

pub(super) fn has_slots(member: &Member) -> bool {
    !member.slots.is_empty()
}

/// Returns the nodes of `listed` that have no role in the cluster, apart from `primaries`.
fn spare_nodes(members: &[Member], listed: &[usize], primaries: &[usize]) -> Vec<usize> {
    let is_spare = |at: &usize| members[*at].primary.is_none() && !primaries.contains(at);
    listed.iter().copied().filter(is_spare).collect()
}

/// Plans the copying of ACL users and functions to those of `nodes` that have no role yet.
pub(super) fn copies(members: &[Member], nodes: &[usize]) -> Option<(usize, Vec<usize>)> {
    let source = members.iter().position(|member| has_slots(member) && member.is_up())?;
    let is_new = |at: &usize| members[*at].primary.is_none() && !has_slots(&members[*at]);
    Some((source, nodes.iter().copied().filter(is_new).collect()))
}

/// Plans a cluster of `shards` shards. If all slots have an owner, only adds replicas.
pub(super) fn create(members: &mut [Member], listed: &[usize], shards: usize) -> Result<Plan> {
    let unassigned = unassigned_slots(members);
    if unassigned.is_empty() {
        return add_nodes(members, listed, 0, false);
    }
    let primaries = choose_primaries(members, listed, shards);
    if primaries.len() != shards || shards > usize::from(SLOTS) {
        return refuse(format!("the nodes cannot form {shards} shard(s) with their current roles"));
    }
    let mut plan = Plan::default();
    let boundary = |shard: usize| (shard * usize::from(SLOTS) + shards / 2) / shards;
    for (shard, &primary) in primaries.iter().enumerate() {
        let range: SlotSet = (boundary(shard) as u16..boundary(shard + 1) as u16).collect();
        let missing = range.difference(&members[primary].slots);
        if !missing.difference(&unassigned).is_empty() {
            let count = unassigned.len();
            return refuse(format!("the nodes are in a cluster with {count} unassigned slot(s)"));
        }
        members[primary].slots.insert_all(&missing);
        plan.assignments.extend((!missing.is_empty()).then_some((primary, missing)));
    }
    plan.replicas = assign_replicas(members, &spare_nodes(members, listed, &primaries), &primaries);
    Ok(plan)
}

/// Plans `shards` new shards from the nodes `new`. The remaining nodes become replicas.
pub(super) fn add_nodes(
    members: &mut [Member],
    new: &[usize],
    shards: usize,
    rebalances: bool,
) -> Result<Plan> {
    let new_primaries = choose_primaries(members, new, shards);
    if new_primaries.len() < shards {
        return refuse(format!("too few new nodes for --shards {shards}"));
    }
    let mut primaries = new_primaries;
    for owner in select(members, has_slots) {
        primaries.extend((!primaries.contains(&owner)).then_some(owner));
    }
    let mut plan = Plan { copies: copies(members, new), ..Plan::default() };
    if plan.copies.is_none() {
        return refuse("no reachable node has slots; use `tsubame cluster create`".to_owned());
    }
    let working: Vec<usize> = primaries.iter().copied().filter(|at| members[*at].is_up()).collect();
    plan.replicas = assign_replicas(members, &spare_nodes(members, new, &primaries), &working);
    if rebalances && shards > 0 {
        check_can_migrate(members)?;
        plan.moves = redistribute(members, &primaries, &SlotSet::new(), EQUAL_WEIGHTS, 0.0);
    }
    Ok(plan)
}

/// Plans the moves that give all reachable primaries the same total weight.
pub(super) fn rebalance(members: &mut [Member], weights: &[f64], tolerance: f64) -> Plan {
    let primaries = select(members, |member| member.primary.is_none() && member.is_up());
    let copies = copies(members, &primaries);
    let moves = redistribute(members, &primaries, &SlotSet::new(), weights, tolerance);
    Plan { copies, moves, ..Plan::default() }
}

/// Plans the removal of nodes, or with `whole_shards` of their shards. With `discards_slots`, slots
/// whose nodes have all failed are assigned to other shards, without their keys.
pub(super) fn remove_nodes(
    members: &mut [Member],
    removed: Vec<usize>,
    whole_shards: bool,
    discards_slots: bool,
) -> Result<Plan> {
    // The primary is removed last, so its name identifies the shard until the removal is complete.
    if let Some(replica) = removed.iter().map(|at| &members[*at]).find(|it| it.primary.is_some())
        && whole_shards
    {
        return refuse(format!("{} is a replica; with --shard, name its primary", replica.address));
    }
    let shards: Vec<_> = removed.iter().map(|at| members[*at].shard()).collect();
    for (at, member) in members.iter_mut().enumerate() {
        member.is_leaving =
            removed.contains(&at) || whole_shards && shards.contains(&member.shard());
        if member.is_leaving && !member.is_up() && !member.is_failed {
            let (address, cause) = (&member.address, member.node().err());
            let cause = cause.map_or_else(String::new, |error| format!(" ({error})"));
            return refuse(format!(
                "{address} is unreachable{cause}, but is not marked as failed yet"
            ));
        }
    }
    let mut plan = Plan::default();
    for primary in select(members, has_slots) {
        plan.failovers.extend(protect_slots(members, primary, discards_slots)?);
    }
    let owners = select(members, |member| has_slots(member) && !member.is_leaving);
    if owners.is_empty() {
        return refuse("cannot remove the last shard".to_owned());
    }
    let leaving: Vec<_> = members.iter().filter(|it| it.is_leaving).map(|it| it.id).collect();
    let orphans = select(members, |member| {
        !member.is_leaving
            && member.is_up()
            && member.primary.is_some_and(|it| leaving.contains(&it))
    });
    plan.replicas = assign_replicas(members, &orphans, &owners);
    if discards_slots {
        plan.assignments = assign_lost_slots(members, &owners);
    }
    let mut homeless = SlotSet::new();
    members.iter().filter(|it| it.is_leaving).for_each(|it| homeless.insert_all(&it.slots));
    if !homeless.is_empty() {
        check_can_migrate(members)?;
        plan.moves = redistribute(members, &owners, &homeless, EQUAL_WEIGHTS, 0.0);
    }
    Ok(plan)
}

/// Distributes the slots that have no owner among `owners`. Returns the slots that each one gains.
pub(super) fn assign_lost_slots(members: &mut [Member], owners: &[usize]) -> Vec<(usize, SlotSet)> {
    let lost = unassigned_slots(members);
    if lost.is_empty() {
        return Vec::new();
    }
    let before: Vec<SlotSet> = owners.iter().map(|at| members[*at].slots.clone()).collect();
    redistribute(members, owners, &lost, EQUAL_WEIGHTS, 0.0);
    let gained = |(at, old): (&usize, &SlotSet)| (*at, members[*at].slots.difference(old));
    owners.iter().zip(&before).map(gained).filter(|(_, slots)| !slots.is_empty()).collect()
}

/// Makes sure that a removal does not lose the last copy of the slots of `primary`. Returns the
/// failover that this needs, if any.
fn protect_slots(
    members: &mut [Member],
    primary: usize,
    discards_slots: bool,
) -> Result<Option<Failover>> {
    let (is_up, is_leaving) = (members[primary].is_up(), members[primary].is_leaving);
    let address = members[primary].address.clone();
    let live = || replicas_of(members, primary).filter(|at| members[*at].is_up());
    if is_up {
        let is_affected = |at: &usize| is_leaving || members[*at].is_leaving;
        let is_ahead = |at: &usize| may_be_ahead(&members[*at], &members[primary]);
        if let Some(replica) = live().filter(is_affected).find(is_ahead) {
            return refuse(format!(
                "{} is not replicating and may have data that its primary {address} lacks. Promote \
                 it with `tsubame cluster failover --force`, or stop it to give up that data",
                members[replica].address
            ));
        }
        let has_successor = is_leaving && live().any(|at| !members[at].is_leaving);
        return has_successor.then(|| promote(members, primary, None, None)).transpose();
    }
    // A replica that only this tool cannot reach has the data too.
    let is_alive = |at: &usize| members[*at].is_up() || !members[*at].is_failed;
    if replicas_of(members, primary).filter(is_alive).any(|at| is_leaving || members[at].is_leaving)
    {
        return refuse(format!(
            "{address} is down, and a replica has its data. Promote that replica first, with \
             `tsubame cluster failover --force`"
        ));
    }
    if is_leaving && !discards_slots {
        return refuse(format!(
            "{address} is down and has no reachable replica. Restart a node of its shard, or \
             use --discard-slots to give up its keys"
        ));
    }
    if is_leaving {
        members[primary].slots = SlotSet::new();
    }
    Ok(None)
}

/// Returns `true` if `replica` may have writes that its primary lost in a restart.
pub(super) fn may_be_ahead(replica: &Member, primary: &Member) -> bool {
    let has_more = replica.info.key_count() > primary.info.key_count()
        || replica.replication_offset() > primary.replication_offset();
    !replica.is_replicating() && replica.info.key_count() > 0 && (primary.is_failed || has_more)
}

/// Plans the replacement of `primary`, unless it is already a replica.
pub(super) fn failover(
    members: &mut [Member],
    primary: usize,
    replica: Option<usize>,
    option: Option<&'static str>,
) -> Result<Plan> {
    let member = &members[primary];
    if let Some(other) = replica.map(|at| &members[at]).filter(|it| it.shard() != member.shard()) {
        return refuse(format!("{} is not in the shard of {}", other.address, member.address));
    }
    if !has_slots(member) && replica.is_none_or(|at| has_slots(&members[at])) {
        return Ok(Plan::default());
    }
    if !member.is_up() && option.is_none() {
        return refuse(format!("{} is unreachable; use --force to replace it", member.address));
    }
    Ok(Plan { failovers: vec![promote(members, primary, replica, option)?], ..Plan::default() })
}

pub(super) fn promote(
    members: &mut [Member],
    primary: usize,
    wanted: Option<usize>,
    option: Option<&'static str>,
) -> Result<Failover> {
    let is_eligible = |at: &usize| {
        members[*at].is_up() && !members[*at].is_leaving && wanted.is_none_or(|it| it == *at)
    };
    let candidates = replicas_of(members, primary).filter(is_eligible);
    let merit = |it: &Member| (it.may_succeed(), it.allows_failover, it.replication_offset());
    let Some(replica) = candidates.max_by_key(|at| merit(&members[*at])) else {
        let name = wanted.map_or_else(String::new, |at| format!(" {}", members[at].address));
        return refuse(format!("{} has no reachable replica{name}", members[primary].address));
    };
    let (old, new) = (&members[primary], &members[replica]);
    // A primary that is removed has no other place for its data.
    if !new.allows_failover && wanted.is_none() && !old.is_leaving {
        return refuse(format!(
            "the replicas of {} have cluster-replica-no-failover. Name one with --to",
            old.address
        ));
    }
    if option.is_some() && old.is_up() && !new.is_replicating() && !may_be_ahead(new, old) {
        return refuse(format!(
            "{} is not replicating, and {} is up and has the newer data",
            new.address, old.address
        ));
    }
    let (old, new) = (members[primary].id, members[replica].id);
    members.iter_mut().filter(|it| it.shard() == old).for_each(|it| it.primary = Some(new));
    members[replica].primary = None;
    members[replica].slots = std::mem::take(&mut members[primary].slots);
    Ok(Failover { primary, replica, option })
}

/// Distributes the slots of `primaries` and `homeless` among `primaries`.
fn redistribute(
    members: &mut [Member],
    primaries: &[usize],
    homeless: &SlotSet,
    weights: &[f64],
    tolerance: f64,
) -> Vec<Move> {
    let mut shares: Vec<SlotSet> = primaries.iter().map(|at| members[*at].slots.clone()).collect();
    balance::distribute(&mut shares, homeless, weights, tolerance);
    assign_shares(members, primaries, shares, homeless)
}

/// Returns the moves that give each of `primaries` its share. `homeless` are the slots that the
/// shares take from other nodes.
pub(super) fn assign_shares(
    members: &mut [Member],
    primaries: &[usize],
    shares: Vec<SlotSet>,
    homeless: &SlotSet,
) -> Vec<Move> {
    let mut moves = Vec::new();
    for (source, member) in members.iter().enumerate() {
        for (&target, share) in primaries.iter().zip(&shares).filter(|(at, _)| **at != source) {
            let slots = member.slots.difference(&member.slots.difference(share));
            moves.extend((!slots.is_empty()).then_some(Move { source, target, slots }));
        }
    }
    members.iter_mut().for_each(|member| member.slots = member.slots.difference(homeless));
    primaries.iter().zip(shares).for_each(|(at, share)| members[*at].slots = share);
    moves
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::Info;
    use crate::common::topology::test_member;

    /// Returns the primaries 0 to 2, and their replicas 3 to 5. The nodes in `failed` are down.
    fn cluster(failed: &[usize]) -> Vec<Member> {
        let mut members: Vec<Member> = (0..6).map(|n| test_member(n, "h", "")).collect();
        create(&mut members, &[0, 1, 2, 3, 4, 5], 3).expect("a plan");
        for &at in failed {
            (members[at].info, members[at].is_failed) = (Info::default(), true);
        }
        members
    }

    #[test]
    fn interrupted_creation_assigns_only_the_missing_slots() {
        let mut members = cluster(&[]);
        let missing = std::mem::take(&mut members[1].slots);
        let plan = create(&mut members, &[0, 1, 2, 3, 4, 5], 3).expect("a plan");
        assert!(plan.assignments == [(1, missing)] && plan.replicas.is_empty());
    }

    #[test]
    fn removed_primary_fails_over_if_a_replica_remains() {
        let plan = remove_nodes(&mut cluster(&[]), vec![0], false, false).expect("a plan");
        assert!(matches!(plan.failovers[..], [Failover { primary: 0, replica: 3, option: None }]));
        assert!(plan.moves.is_empty() && plan.replicas.is_empty());
    }

    #[test]
    fn replica_with_no_failover_is_promoted_only_if_it_is_named_or_the_last_copy() {
        let standby = || {
            let mut members = cluster(&[]);
            members[3].allows_failover = false;
            members
        };
        let promoted = |plan: Result<Plan>| plan.ok().map(|plan| plan.failovers[0].replica);
        assert_eq!(promoted(failover(&mut standby(), 0, None, None)), None);
        assert_eq!(promoted(failover(&mut standby(), 0, Some(3), None)), Some(3));
        assert_eq!(promoted(remove_nodes(&mut standby(), vec![0], false, false)), Some(3));
        let mut members = standby();
        members[3].info = Info::parse("role:slave\nmaster_repl_offset:9");
        members[4].primary = Some(members[0].id);
        assert_eq!(promoted(failover(&mut members, 0, None, None)), Some(4));
    }

    #[test]
    fn removed_shard_moves_only_its_own_slots() {
        let mut members = cluster(&[]);
        let plan = remove_nodes(&mut members, vec![0], true, false).expect("a plan");
        assert!(plan.failovers.is_empty() && plan.moves.iter().all(|it| it.source == 0));
        assert_eq!([0, 1, 2].map(|at| members[at].slots.len()), [0, 8192, 8192]);
    }

    #[test]
    fn replica_with_the_only_copy_is_kept_and_an_empty_one_is_not_promoted() {
        let with_keys = |node: usize| {
            let mut members = cluster(&[]);
            members[node].info = Info::parse("role:any\ndb0:keys=9");
            members
        };
        assert!(remove_nodes(&mut with_keys(3), vec![3], false, false).is_err());
        assert!(remove_nodes(&mut with_keys(0), vec![3], false, false).is_ok());
        assert!(failover(&mut with_keys(0), 0, None, Some("FORCE")).is_err());
        assert!(failover(&mut with_keys(3), 0, None, Some("FORCE")).is_ok());
        let mut members = cluster(&[0, 3]);
        members[3].is_failed = false;
        assert!(remove_nodes(&mut members, vec![0], false, true).is_err());
    }

    #[test]
    fn removal_never_drops_the_last_copy_of_a_slot() {
        for (failed, removed, discards_slots, cause) in [
            (&[0][..], &[0][..], true, "a replica has its data"),
            (&[0], &[3], true, "a replica has its data"),
            (&[0, 3], &[0, 3], false, "--discard-slots"),
            (&[], &[0, 1, 2, 3, 4, 5], true, "the last shard"),
        ] {
            let plan = remove_nodes(&mut cluster(failed), removed.to_vec(), false, discards_slots);
            let error = plan.expect_err("a refusal").to_string();
            assert!(error.contains(cause), "{failed:?} {removed:?}: {error}");
        }
    }
}
