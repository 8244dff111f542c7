//! Refuses a plan that gives keys to a node without their eviction rules or change feeds.

use std::collections::BTreeSet;

use super::plan::{Plan, refuse};
use crate::common::Result;
use crate::common::protection::find_missing;
use crate::common::topology::Member;

/// Checks each node that would join, become a replica, receive slots or be promoted. `shared` names
/// the settings that the cluster shares.
pub(super) async fn check(members: &[Member], plan: &Plan, shared: &[&str]) -> Result<()> {
    if plan.is_forced {
        return Ok(());
    }
    let new = plan.copies.iter().flat_map(|(from, all)| all.iter().map(|to| (*from, *to)));
    let mut pairs = BTreeSet::from_iter(new);
    pairs.extend(plan.replicas.iter().map(|(replica, primary)| (*primary, *replica)));
    pairs.extend(plan.failovers.iter().map(|it| (it.primary, it.replica)));
    pairs.extend(plan.moves.iter().map(|it| (it.source, it.target)));
    for (from, to) in pairs {
        // `failover --force` also skips the handover, which can lose writes.
        let alternative = match plan.failovers.iter().any(|it| it.replica == to) {
            true => "promote it with the command CLUSTER FAILOVER",
            false => "use --force",
        };
        let (from, to) = (&members[from], &members[to]);
        let (Ok(source), Ok(target)) = (&from.node, &to.node) else { continue };
        let shared = if to.is_tsubame() { shared } else { &[] };
        if let Some(problem) =
            find_missing((source, &from.info), (target, &to.info), shared, alternative).await?
        {
            return refuse(problem);
        }
    }
    Ok(())
}
