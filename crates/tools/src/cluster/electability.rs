//! Explains why a replica does not replace a primary that has failed.

use super::plan::has_slots;
use crate::common::Info;
use crate::common::topology::Member;

/// Returns `true` if enough primaries are running to elect a replica without consensus.
pub(super) fn has_majority(members: &[Member]) -> bool {
    let voters = members.iter().filter(|it| has_slots(it));
    voters.clone().filter(|it| it.is_up()).count() > voters.count() / 2
}

/// Returns the reason as a clause, or `None` if the replica can be elected. `state` is its
/// `CLUSTER INFO`.
pub(super) fn find_obstacle(
    members: &[Member],
    replica: &Member,
    state: &Info,
) -> Option<&'static str> {
    let blocker = replica.info.text("replica_failover_blocker");
    Some(match (blocker, state.text("cluster_shard_state")) {
        _ if !replica.allows_failover => "it has cluster-replica-no-failover",
        ("incomplete", _) => "its data is incomplete (see replica_promotion_blocker in its INFO)",
        ("never_synchronized", _) => "it has not synchronized since it started, and has no data",
        ("data_age", _) => {
            "it has restarted, or has been disconnected for longer than \
             cluster-replica-validity-factor allows, so it may lack writes"
        }
        ("unheard_standby", _) => "an unreachable standby replica may have taken over its shard",
        (_, "out-of-sync") => "it is not in the in-sync set, so it may lack acknowledged writes",
        (_, "unconfirmed") => "it has restarted, and no other node has confirmed its data",
        _ if super::consistency::is_async(state) && !has_majority(members) => {
            "a majority of the primaries must vote for it, and too few are running"
        }
        _ => return None,
    })
}
