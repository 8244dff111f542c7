//! Reports and repairs a zone whose loss would leave no majority for elections.

use std::collections::BTreeSet;

use tsubame_base::CompactSort;
use tsubame_cluster::zones::{self, ShardZones};

use super::args::Overrides;
use super::placement::replicas_of;
use super::plan::{self, Plan, has_slots, select};
use super::{capacity, consistency, site};
use crate::common::topology::{Cluster, Member};
use crate::common::{Info, Report, Result};

/// A zone with at least half of the votes.
pub(super) struct Majority {
    /// A sentence without its final period.
    pub(super) cause: String,
    /// The running nodes allow a placement without such a zone.
    pub(super) is_avoidable: bool,
}

/// `strong` is the newest `CLUSTER INFO` if voters elect the primaries. Returns `None` if all nodes
/// outside a standby site are in one zone, and while a node with a vote is down.
pub(super) fn find_majority(members: &[Member], strong: Option<&Info>) -> Option<Majority> {
    let voting = select(members, |member| match strong {
        Some(info) => info.text("cluster_voters").contains(member.id.as_str()),
        None => has_slots(member),
    });
    let remaining = members.iter().filter(|it| !it.is_leaving && !it.zone.is_empty());
    let remaining = remaining.filter(|it| !site::is_standby(members, it));
    let nodes: Vec<&str> = remaining.map(|it| it.zone.as_str()).collect();
    if BTreeSet::from_iter(&nodes).len() < 2 || voting.iter().any(|at| !members[*at].is_up()) {
        return None;
    }
    let votes: Vec<&str> = voting.iter().map(|at| members[*at].zone.as_str()).collect();
    let ((zone, count), total) = (zones::find_majority(&votes)?, votes.len());
    let (role, is_avoidable) = match strong {
        Some(_) => ("voters", zones::can_spread_voters(total, &nodes)),
        None => ("primaries", choose_failovers(members, |_, _| true).is_some()),
    };
    let cause = format!(
        "the zone {zone} has {count} of the {total} {role}, so no failover would follow its loss"
    );
    Some(Majority { cause, is_avoidable })
}

/// Warns of a majority that no change of roles can avoid. It is not a problem of `status`.
pub(super) fn warn_if_unavoidable(report: &Report, members: &[Member], strong: Option<&Info>) {
    if let Some(Majority { cause, is_avoidable: false }) = find_majority(members, strong) {
        report.warn(format!("{cause}. Avoiding that needs more running nodes in other zones"));
    }
}

/// Plans the fewest failovers after which every zone has less than half of the primaries. The plan
/// is empty if that is impossible, or if primaries do not vote.
pub(super) async fn plan_repair(
    report: &Report,
    cluster: &mut Cluster,
    overrides: Overrides,
) -> Result<Plan> {
    let mut plan = Plan::default();
    overrides.apply(&mut plan);
    let allows_eviction = plan.allows_eviction;
    if find_majority(&cluster.members, None).is_none()
        || consistency::strong_info(cluster).await?.is_some()
    {
        return Ok(plan);
    }
    let members = &mut cluster.members;
    warn_if_unavoidable(report, members, None);
    let fits = |primary: &Member, replica: &Member| {
        allows_eviction || capacity::check_promotion(primary, replica).is_ok()
    };
    // The second choice waits for a replica. The capacity check refuses the third, with the reason.
    let failovers = choose_failovers(members, |old, new| fits(old, new) && new.is_replicating())
        .or_else(|| choose_failovers(members, fits))
        .or_else(|| choose_failovers(members, |_, _| true));
    for (primary, replica) in failovers.unwrap_or_default() {
        plan.failovers.push(plan::promote(members, primary, Some(replica), None)?);
    }
    Ok(plan)
}

/// Returns pairs of a primary and its successor, each of which `is_allowed` accepts.
fn choose_failovers(
    members: &[Member],
    is_allowed: impl Fn(&Member, &Member) -> bool,
) -> Option<Vec<(usize, usize)>> {
    let (primaries, zone) = (select(members, has_slots), |at: &usize| members[*at].zone.clone());
    let (mut shards, mut successors) = (Vec::new(), Vec::new());
    for primary in &primaries {
        let mut replicas: Vec<usize> = replicas_of(members, *primary).collect();
        replicas.retain(|at| {
            let it = &members[*at];
            it.is_up() && !it.is_leaving && it.may_succeed() && is_allowed(&members[*primary], it)
        });
        replicas.compact_sort_by_key(|at| !members[*at].is_replicating());
        let zones = replicas.iter().map(zone).collect();
        shards.push(ShardZones { primary: zone(primary), replicas: zones });
        successors.push(replicas);
    }
    let failovers = zones::plan_failovers(&shards)?.into_iter();
    Some(failovers.map(|(shard, replica)| (primaries[shard], successors[shard][replica])).collect())
}
