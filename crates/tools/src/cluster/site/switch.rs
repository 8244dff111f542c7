//! `tsubame cluster switch-site`, and the steps that it shares with `recover --site`.

use tsubame_cluster::state::SiteRole;

use crate::cluster::placement::replicas_of;
use crate::cluster::plan::{self, Failover, Plan, has_slots, refuse, select};
use crate::cluster::{apply, consistency};
use crate::common::topology::{Cluster, Member, View};
use crate::common::{Report, Result, Session, wait_for};

/// The role that a running node is to save.
#[derive(Debug)]
pub(in crate::cluster) struct SiteChange {
    pub(in crate::cluster) node: usize,
    pub(in crate::cluster) role: SiteRole,
    /// Otherwise the node has the right setting, but a restart may undo it.
    pub(in crate::cluster) is_new: bool,
}

/// Plans the steps after which `zones` have all primaries, and all other nodes are the standby.
pub(in crate::cluster) fn plan(members: &mut [Member], zones: &[String]) -> Result<Plan> {
    let mut plan = Plan { site_changes: plan_roles(members, zones)?, ..Plan::default() };
    for primary in select(members, has_slots) {
        let address = &members[primary].address;
        if !members[primary].is_up() {
            return refuse(format!(
                "the primary {address} is unreachable. If its site is lost, run `tsubame cluster \
                 recover` with --site"
            ));
        } else if zones.contains(&members[primary].zone) {
            continue;
        }
        let is_ready =
            |at: &usize| zones.contains(&members[*at].zone) && members[*at].is_replicating();
        let crowding = |at: &usize| {
            members.iter().filter(|it| has_slots(it) && it.zone == members[*at].zone).count()
        };
        let Some(replica) = replicas_of(members, primary).filter(is_ready).min_by_key(crowding)
        else {
            return refuse(format!("no node in {} is replicating {address}", zones.join(", ")));
        };
        plan.failovers.push(plan::promote(members, primary, Some(replica), None)?);
    }
    Ok(plan)
}

/// Puts the running nodes in `zones` into the active site, and the others into the standby site.
pub(in crate::cluster) fn plan_roles(
    members: &mut [Member],
    zones: &[String],
) -> Result<Vec<SiteChange>> {
    if let Some(zone) =
        zones.iter().find(|zone| !members.iter().any(|it| it.is_up() && it.zone == **zone))
    {
        return refuse(format!("no running node has the availability-zone {zone}"));
    }
    let mut changes = Vec::new();
    for (node, member) in members.iter_mut().enumerate().filter(|(_, it)| it.is_up()) {
        if !member.info.text("group_name").is_empty() {
            return refuse("a replication group cannot have a standby site".to_owned());
        } else if member.zone.is_empty() || !member.is_tsubame() {
            let address = &member.address;
            return refuse(format!("{address} must be a Tsubame node with an availability-zone"));
        }
        let is_active = zones.contains(&member.zone);
        let role = if is_active { SiteRole::Active } else { SiteRole::Standby };
        let is_new = std::mem::replace(&mut member.allows_failover, is_active) != is_active;
        changes.push(SiteChange { node, role, is_new });
    }
    Ok(changes)
}

/// Warns of what the planned state lacks.
pub(in crate::cluster) fn warn(report: &Report, members: &[Member]) {
    for Member { address, .. } in members.iter().filter(|it| !it.is_up()) {
        report.warn(format!("{address} is unreachable. Run the command again when it is back"));
    }
    for primary in select(members, has_slots) {
        if !replicas_of(members, primary)
            .any(|at| members[at].is_up() && members[at].allows_failover)
        {
            let address = &members[primary].address;
            report.warn(format!("{address} has no replica in its site, so it cannot fail over"));
        }
    }
}

/// Saves `role` on the nodes that are to have it, and waits until all nodes know of that. A node
/// that learned of the flag and of a promotion together would take itself for the standby.
pub(in crate::cluster) async fn save_roles(
    session: &Session,
    cluster: &Cluster,
    changes: &[SiteChange],
    role: SiteRole,
) -> Result<()> {
    let changes = changes.iter().filter(|change| change.role == role);
    let members = Vec::from_iter(changes.map(|change| &cluster.members[change.node]));
    for member in &members {
        member.node()?.run("CLUSTER SITE", &[role.name()]).await?;
    }
    for (other, node) in cluster.reachable().filter(|_| !members.is_empty()) {
        let goal = format!("{} to learn which site is {}", other.address, role.name());
        wait_for(&goal, session.timeout, async || {
            let view = View::read(node).await?;
            let mut known = members.iter().filter_map(|member| view.get(member.id));
            Ok(known.all(|it| role.agrees_with(!it.allows_failover)))
        })
        .await?;
    }
    Ok(())
}

/// Activates the new site, and waits until it has every write. The failovers are then short.
pub(in crate::cluster) async fn begin(
    session: &Session,
    cluster: &Cluster,
    plan: &Plan,
) -> Result<()> {
    save_roles(session, cluster, &plan.site_changes, SiteRole::Active).await?;
    for &Failover { primary, replica, .. } in &plan.failovers {
        let (primary, replica) = (cluster.members[primary].node()?, &cluster.members[replica]);
        apply::wait_until_awaited(session, primary, replica).await?;
        if primary.cluster_info().await?.text("cluster_consistency") == "strong" {
            consistency::wait_until_member(session, primary, replica).await?;
        }
    }
    Ok(())
}

/// Makes the other site the standby, and waits until it can be stopped without an effect on votes.
pub(in crate::cluster) async fn finish(
    session: &Session,
    cluster: &Cluster,
    plan: &Plan,
) -> Result<()> {
    save_roles(session, cluster, &plan.site_changes, SiteRole::Standby).await?;
    let active = Vec::from_iter(cluster.reachable().filter(|(it, _)| it.allows_failover));
    // A node without a primary is no replica of the standby site, so it may keep its vote.
    let is_standby = |it: &&Member| it.is_up() && !it.allows_failover && it.primary.is_some();
    wait_for("the voters to move to the active site", session.timeout, async || {
        let Some(info) = consistency::voting_info(cluster).await? else { return Ok(true) };
        let votes = |it: &Member| info.text("cluster_voters").contains(it.id.as_str());
        let has_moved = !cluster.members.iter().filter(is_standby).any(votes);
        Ok(has_moved && info.text("cluster_voters").split(',').count() >= consistency::VOTERS_MIN
            || active.len() < consistency::VOTERS_MIN && active.iter().all(|it| votes(it.0))
            || cluster.reachable().count() < consistency::VOTERS_MIN)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::site::{standby_zones, status};
    use crate::common::Info;
    use crate::common::topology::test_member;

    /// Creates three shards from nodes in these zones. The zones from `x` on are the standby.
    fn cluster(zones: &str) -> Vec<Member> {
        let node = |(number, zone): (usize, char)| {
            let mut member = test_member(number, "h", &zone.to_string());
            member.allows_failover = zone < 'x';
            member.info = Info::parse("role:any\ntsubame_version:1\nmaster_link_status:up");
            member
        };
        let mut members = Vec::from_iter(zones.chars().enumerate().map(node));
        plan::create(&mut members, &Vec::from_iter(0..zones.len()), 3).expect("a plan");
        members
    }

    fn switch(members: &mut [Member], zones: &str) -> Result<Plan> {
        plan(members, &Vec::from_iter(zones.chars().map(String::from)))
    }

    #[test]
    fn each_shard_gets_a_standby_replica_and_a_local_one() {
        for zones in ["xxxaaaaaa", "axaaxaaxa", "abcxyzabc"] {
            let members = cluster(zones);
            assert!(members.iter().all(|it| it.allows_failover || !has_slots(it)), "{zones}");
            assert_eq!(status::missing_shards(&members).count(), 0, "{zones}");
            for primary in select(&members, has_slots) {
                assert_eq!(replicas_of(&members, primary).count(), 2, "{zones}");
            }
        }
    }

    #[test]
    fn switch_spreads_the_primaries_and_then_has_no_steps() {
        let mut members = cluster("abcxxxyyy");
        assert_eq!(switch(&mut members, "xy").expect("a plan").failovers.len(), 3);
        assert_eq!(standby_zones(&members), ["a", "b", "c"].into());
        assert!(
            ["x", "y"]
                .iter()
                .all(|zone| members.iter().any(|it| has_slots(it) && it.zone == *zone))
        );
        let again = switch(&mut members, "xy").expect("a plan");
        assert!(again.failovers.is_empty() && again.site_changes.iter().all(|it| !it.is_new));
    }

    #[test]
    fn switch_needs_every_primary_and_a_replica_of_each() {
        let refusal =
            |members: &mut [Member], zones| switch(members, zones).unwrap_err().to_string();
        assert!(refusal(&mut cluster("aaaxx"), "x").contains("no node in x is replicating"));
        assert!(refusal(&mut cluster("aaaxxx"), "y").contains("no running node has"));
        let mut members = cluster("aaaxxx");
        members[0].info = Info::default();
        assert!(refusal(&mut members, "x").contains("--site"));
    }
}
