//! `tsubame cluster consistency` and `voters`, and the steps that strong consistency adds to the
//! other subcommands.

use serde_json::json;

use super::plan::{Plan, has_slots, refuse};
use crate::tools::common::topology::{Cluster, Member};
use crate::tools::common::{Info, Report, Result, Session, wait_for};

const COMMAND: &str = "CLUSTER CONSISTENCY";
const VOTERS_MIN: usize = 3;

/// Changes the settings that are given, and shows the state.
pub(super) async fn configure(
    session: &Session,
    address: &str,
    mode: Option<&str>,
    copies: Option<u8>,
) -> Result<()> {
    let cluster = Cluster::load(&session.connector, address).await?;
    if let Some(copies) = copies {
        check_copies(&cluster, copies.into())?;
        change(session, address, &["copies", &copies.to_string()]).await?;
    }
    if let Some(mode) = mode {
        change(session, address, &[mode]).await?;
        match mode {
            _ if session.report.is_dry_run => {}
            "strong" => wait_until_in_sync(session, &cluster).await?,
            _ => wait_until_async(session, &cluster).await?,
        }
    }
    show(&session.report, &cluster).await
}

/// Replaces the voters unless `names` is empty, and shows the state.
pub(super) async fn set_voters(session: &Session, address: &str, names: &[String]) -> Result<()> {
    let cluster = Cluster::load(&session.connector, address).await?;
    if !names.is_empty() {
        let mut args = vec!["voters"];
        for name in names {
            args.push(cluster.members[cluster.find(name)?].id.as_str());
        }
        change(session, address, &args).await?;
    }
    show(&session.report, &cluster).await
}

/// Shows the mode, the voters and the in-sync sets.
pub(super) async fn show(report: &Report, cluster: &Cluster) -> Result<()> {
    let Some(info) = strong_info(cluster).await? else {
        report.set("consistency", json!({ "mode": "async" }));
        report.say("Consistency: async");
        return Ok(());
    };
    let (mode, copies) = (info.text("cluster_consistency"), info.number("cluster_copies_min"));
    let voters = addresses(cluster, info.text("cluster_voters"));
    report.say(&format!("Consistency: {mode} (minimum copies: {copies})"));
    report.say(&format!("Voters: {}", voters.join(", ")));
    let mut shards = Vec::new();
    for (member, node) in cluster.reachable().filter(|(member, _)| has_slots(member)) {
        let in_sync = addresses(cluster, node.cluster_info().await?.text("cluster_shard_members"));
        report.say(&format!("In-sync set of {}: {}", member.address, in_sync.join(", ")));
        shards.push(json!({ "primary": member.address, "in_sync": in_sync }));
    }
    let state = json!({ "mode": mode, "copies_min": copies, "voters": voters, "shards": shards });
    report.set("consistency", state);
    Ok(())
}

pub(super) async fn find_problems(cluster: &Cluster) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    let Some(info) = strong_info(cluster).await? else { return Ok(problems) };
    let mut has_leader = false;
    for (member, node) in cluster.reachable() {
        let own = node.cluster_info().await?;
        has_leader |= own.number("cluster_metadata_leader") == 1;
        let problem = match own.text("cluster_shard_state") {
            "too-few-copies" if has_slots(member) => "has too few in-sync copies to accept writes",
            "down" => {
                "has restarted, and its shard has no primary. If no in-sync node has kept its \
                 data, see CLUSTER CONSISTENCY ACCEPT-LOSS"
            }
            "out-of-sync" => "is not in the in-sync set",
            _ => continue,
        };
        problems.push(format!("{} {problem}", member.address));
    }
    if !has_leader {
        problems.push("the voters have no leader, so failover is not possible".to_owned());
    }
    for id in info.text("cluster_voters").split_terminator(',') {
        if !cluster.reachable().any(|(member, _)| member.id.as_str() == id) {
            problems.push(format!("the voter {id} is unavailable"));
        }
    }
    Ok(problems)
}

/// Refuses a plan that a strongly consistent cluster cannot complete.
pub(super) async fn check(cluster: &Cluster, plan: &Plan) -> Result<()> {
    let Some(info) = strong_info(cluster).await? else { return Ok(()) };
    let is_foreign = |it: &&Member| it.is_up() && it.info.text("tsubame_version").is_empty();
    if let Some(Member { address, .. }) = cluster.members.iter().find(is_foreign) {
        return refuse(format!(
            "{address} is not a Tsubame server, which strong consistency needs"
        ));
    }
    if plan.failovers.iter().any(|failover| failover.option == Some("TAKEOVER")) {
        return refuse("--takeover is not possible with strong consistency".to_owned());
    }
    if info.text("cluster_consistency") == "strong" && !plan.assignments.is_empty() {
        return refuse("slots cannot be assigned or discarded with strong consistency".to_owned());
    }
    if cluster.members.iter().filter(|member| !member.is_leaving).count() < VOTERS_MIN {
        return refuse(format!("strong consistency needs at least {VOTERS_MIN} nodes"));
    }
    check_copies(cluster, info.number("cluster_copies_min") as usize)
}

/// Replaces the voters that are leaving. Prefers the zones and hosts with the fewest voters.
pub(super) async fn move_voters(session: &Session, cluster: &Cluster) -> Result<()> {
    if !cluster.members.iter().any(|member| member.is_leaving) {
        return Ok(());
    }
    let Some(info) = strong_info(cluster).await? else { return Ok(()) };
    let ids: Vec<_> = info.text("cluster_voters").split_terminator(',').collect();
    let is_voter = |member: &&Member| ids.contains(&member.id.as_str());
    if !cluster.members.iter().filter(is_voter).any(|member| member.is_leaving) {
        return Ok(());
    }
    let (mut voters, mut others): (Vec<_>, Vec<_>) =
        cluster.reachable().map(|(member, _)| member).partition(is_voter);
    let count = if ids.len() >= 5 && voters.len() + others.len() >= 5 { 5 } else { VOTERS_MIN };
    while voters.len() < count {
        others.sort_by_key(|other| {
            let in_zone = voters.iter().filter(|voter| voter.zone == other.zone).count();
            (in_zone, voters.iter().filter(|voter| voter.ip == other.ip).count())
        });
        if others.is_empty() {
            return refuse(format!("{VOTERS_MIN} running nodes must remain as voters"));
        }
        voters.push(others.remove(0));
    }
    let mut args = vec!["voters"];
    args.extend(voters[..count].iter().map(|voter| voter.id.as_str()));
    change(session, &voters[0].address, &args).await
}

/// In a strongly consistent cluster, waits until each replica of a reachable primary is in sync.
pub(super) async fn wait_until_in_sync(session: &Session, cluster: &Cluster) -> Result<()> {
    if strong_info(cluster).await?.is_none() {
        return Ok(());
    }
    for (replica, node) in cluster.reachable() {
        let primary = cluster.reachable().find(|(it, _)| Some(it.id) == replica.primary);
        let Some((_, primary)) = primary else { continue };
        let goal = format!("{} to join the in-sync set", replica.address);
        wait_for(&goal, session.timeout, async || {
            let info = primary.cluster_info().await?;
            Ok(info.text("cluster_shard_members").contains(replica.id.as_str())
                && node.cluster_info().await?.text("cluster_shard_state") == "in-sync")
        })
        .await?;
    }
    Ok(())
}

async fn wait_until_async(session: &Session, cluster: &Cluster) -> Result<()> {
    for (member, node) in cluster.reachable() {
        let goal = format!("{} to switch to the asynchronous mode", member.address);
        wait_for(&goal, session.timeout, async || Ok(is_async(&node.cluster_info().await?)))
            .await?;
    }
    Ok(())
}

fn is_async(info: &Info) -> bool {
    matches!(info.text("cluster_consistency"), "" | "async")
}

/// Returns the `CLUSTER INFO` with the newest metadata, or `None` in the asynchronous mode.
pub(super) async fn strong_info(cluster: &Cluster) -> Result<Option<Info>> {
    let mut infos = Vec::new();
    for (_, node) in cluster.reachable() {
        infos.push(node.cluster_info().await?);
    }
    let newest = infos.into_iter().max_by_key(|info| info.number("cluster_metadata_revision"));
    Ok(newest.filter(|info| !is_async(info)))
}

fn check_copies(cluster: &Cluster, copies_min: usize) -> Result<()> {
    let members = cluster.members.iter().filter(|member| !member.is_leaving);
    for primary in members.clone().filter(|member| has_slots(member)) {
        if members.clone().filter(|member| member.shard() == primary.id).count() < copies_min {
            return refuse(format!(
                "the shard of {} needs {copies_min} nodes to accept writes; add replicas",
                primary.address
            ));
        }
    }
    Ok(())
}

async fn change(session: &Session, address: &str, args: &[&str]) -> Result<()> {
    if session.report.is_dry_run {
        session.report.say(&format!("Dry run: not sending {COMMAND} {}", args.join(" ")));
        return Ok(());
    }
    session.connector.connect(address).await?.run(COMMAND, args).await
}

/// Converts a comma-separated list of node IDs. An unknown node is shown by its ID.
fn addresses(cluster: &Cluster, ids: &str) -> Vec<String> {
    let address = |id: &str| {
        cluster.find(id).map_or_else(|_| id.to_owned(), |at| cluster.members[at].address.clone())
    };
    ids.split_terminator(',').map(address).collect()
}
