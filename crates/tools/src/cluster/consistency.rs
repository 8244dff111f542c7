//! `tsubame cluster consistency` and `voters`, and the steps that strong consistency adds to the
//! other subcommands.

use std::time::{Duration, Instant};

use serde_json::json;
use tsubame_base::CompactSort;

use super::plan::{Plan, has_slots, refuse};
use super::{shared_config, site};
use crate::common::topology::{Cluster, Member};
use crate::common::{Info, Node, Report, Result, Session, wait_for};

pub(super) const COMMAND: &str = "CLUSTER CONSISTENCY";
pub(super) const VOTERS_MIN: usize = 3;

/// Within this time, a heartbeat to a node that has stopped fails.
const NOTICE_TIME: Duration = Duration::from_secs(3);

/// A reachable node and its `CLUSTER INFO`.
pub(super) type NodeState<'a> = (&'a Member, Info);

/// Changes the settings that are given, and shows the state.
pub(super) async fn configure(
    session: &Session,
    address: &str,
    mode: Option<&str>,
    copies: Option<u8>,
) -> Result<()> {
    let cluster = Cluster::load(&session.connector, address).await?;
    if let Some(copies) = copies {
        check_copies(&cluster, copies.into(), has_slots)?;
        change(session, address, &["copies", &copies.to_string()]).await?;
    }
    if let Some(mode) = mode {
        change(session, address, &[mode]).await?;
        match mode {
            _ if session.report.is_dry_run => {}
            "strong" => {
                wait_until_strong(session, &cluster).await?;
                wait_until_in_sync(session, &cluster).await?;
            }
            _ => wait_until_async(session, &cluster).await?,
        }
    }
    show(&session.report, &cluster, &read_states(&cluster).await?);
    Ok(())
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
    show(&session.report, &cluster, &read_states(&cluster).await?);
    Ok(())
}

/// Shows the mode, the voters and the in-sync sets.
pub(super) fn show(report: &Report, cluster: &Cluster, states: &[NodeState<'_>]) {
    let Some(info) = newest_if_voting(states) else {
        report.set("consistency", json!({ "mode": "async" }));
        report.say("Consistency: async");
        return;
    };
    let (mode, copies) = (info.text("cluster_consistency"), info.number("cluster_copies_min"));
    let voters = addresses(cluster, info.text("cluster_voters"));
    let minimum = if is_async(info) || copies == 0 {
        String::new()
    } else {
        format!(" (minimum copies: {copies})")
    };
    report.say(&format!("Consistency: {mode}{minimum}"));
    report.say(&format!("Voters: {}", voters.join(", ")));
    shared_config::show(report, info);
    let mut shards = Vec::new();
    // A node that has restarted without all of its data stays in the record until it is replaced.
    let is_outdated = |address: &String| {
        states.iter().any(|(member, own)| {
            member.address == *address
                && matches!(own.text("cluster_shard_state"), "out-of-sync" | "down")
        })
    };
    for (member, own) in states.iter().filter(|(member, _)| has_slots(member) && !is_async(info)) {
        let mut in_sync = addresses(cluster, own.text("cluster_shard_members"));
        in_sync.retain(|address| !is_outdated(address));
        let list = if in_sync.is_empty() { "none".to_owned() } else { in_sync.join(", ") };
        report.say(&format!("In-sync set of {}: {list}", member.address));
        shards.push(json!({ "primary": member.address, "in_sync": in_sync }));
    }
    let state = json!({ "mode": mode, "copies_min": copies, "voters": voters, "shards": shards });
    report.set("consistency", state);
}

/// Refuses a plan that strong consistency or the shared configuration does not allow.
pub(super) async fn check(cluster: &Cluster, plan: &Plan) -> Result<()> {
    let Some(info) = voting_info(cluster).await? else { return Ok(()) };
    let remaining = cluster.members.iter().filter(|member| !member.is_leaving).count();
    if is_async(&info) {
        return if remaining < cluster.members.len() {
            check_node_count(remaining)
        } else {
            Ok(())
        };
    }
    let is_foreign = |it: &&Member| it.is_up() && !it.is_tsubame();
    if let Some(Member { address, .. }) = cluster.members.iter().find(is_foreign) {
        return refuse(format!(
            "{address} is not a Tsubame server, which strong consistency needs"
        ));
    }
    if plan.failovers.iter().any(|failover| failover.option == Some("TAKEOVER")) {
        return refuse("--takeover is not possible with strong consistency".to_owned());
    }
    let changes_shards = remaining < cluster.members.len()
        || plan.detached.len() + plan.assignments.len() + plan.moves.len() > 0;
    let copies_min = info.number("cluster_copies_min") as usize;
    if changes_shards {
        check_node_count(remaining)?;
        return check_copies(cluster, copies_min, has_slots);
    }
    // With too few copies, the current primary still serves reads, but a new one would not.
    check_copies(cluster, copies_min, |primary| {
        let mut unforced = plan.failovers.iter().filter(|failover| failover.option.is_none());
        unforced.any(|failover| cluster.members[failover.replica].id == primary.id)
    })
}

/// Refuses to resize a cluster with voters to too few nodes or replicas per primary.
pub(super) async fn check_size(cluster: &Cluster, nodes: usize, replicas: usize) -> Result<()> {
    let Some(info) = voting_info(cluster).await? else { return Ok(()) };
    let copies_min = info.number("cluster_copies_min") as usize;
    if !is_async(&info) && replicas + 1 < copies_min {
        return refuse(format!(
            "each shard needs {copies_min} nodes to accept writes; raise --replicas"
        ));
    }
    check_node_count(nodes)
}

/// Replaces the voters that are leaving. Prefers the zones and hosts with the fewest voters.
pub(super) async fn move_voters(session: &Session, cluster: &Cluster) -> Result<()> {
    if !cluster.members.iter().any(|member| member.is_leaving) {
        return Ok(());
    }
    let states = read_states(cluster).await?;
    let Some(info) = newest(&states) else { return Ok(()) };
    let ids: Vec<_> = info.text("cluster_voters").split_terminator(',').collect();
    let is_voter = |member: &&Member| ids.contains(&member.id.as_str());
    if !cluster.members.iter().filter(is_voter).any(|member| member.is_leaving) {
        return Ok(());
    }
    let staying = cluster.reachable().map(|(member, _)| member).filter(|it| it.is_tsubame());
    let (mut voters, mut others): (Vec<_>, Vec<_>) = staying.partition(is_voter);
    // If nothing depends on the voters, the nodes choose new ones when they next need them.
    let running = cluster.members.iter().filter(is_voter).filter(|it| it.is_up()).count();
    if newest_if_voting(&states).is_none()
        && (voters.len() + others.len() < VOTERS_MIN || running <= ids.len() / 2)
    {
        return Ok(());
    }
    let candidates =
        voters.iter().chain(&others).filter(|it| !site::is_standby(&cluster.members, it));
    let count = if ids.len() >= 5 && candidates.count() >= 5 { 5 } else { VOTERS_MIN };
    while voters.len() < count {
        others.compact_sort_by_key(|other| {
            let in_zone = voters.iter().filter(|voter| voter.zone == other.zone).count();
            let on_host = voters.iter().filter(|voter| voter.ip == other.ip).count();
            (site::is_standby(&cluster.members, other), in_zone, on_host)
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
    for (replica, _) in cluster.reachable() {
        let Some(primary) = cluster.reachable_primary_of(replica) else { continue };
        wait_until_member(session, primary, replica).await?;
    }
    Ok(())
}

/// Waits until the replica is in the in-sync set, or is a standby that the shard does not need.
pub(super) async fn wait_until_member(
    session: &Session,
    primary: &Node,
    replica: &Member,
) -> Result<()> {
    let goal = format!("{} to join the in-sync set", replica.address);
    wait_for(&goal, session.timeout, async || {
        let info = primary.cluster_info().await?;
        Ok(match replica.node()?.cluster_info().await?.text("cluster_shard_state") {
            "in-sync" => info.text("cluster_shard_members").contains(replica.id.as_str()),
            "standby" => {
                !replica.allows_failover
                    && info.number("cluster_shard_copies") >= info.number("cluster_copies_min")
            }
            _ => false,
        })
    })
    .await
}

async fn wait_until_strong(session: &Session, cluster: &Cluster) -> Result<()> {
    wait_for("the nodes to switch to the strong mode", session.timeout, async || {
        let states = read_states(cluster).await?;
        Ok(states.iter().all(|(_, info)| info.text("cluster_consistency") == "strong"))
    })
    .await
}

async fn wait_until_async(session: &Session, cluster: &Cluster) -> Result<()> {
    for (member, node) in cluster.reachable() {
        let goal = format!("{} to switch to the asynchronous mode", member.address);
        wait_for(&goal, session.timeout, async || {
            let info = node.cluster_info().await?;
            Ok(is_async(&info) || info.text("cluster_consistency") == "async-group")
        })
        .await?;
    }
    Ok(())
}

pub(super) fn is_async(info: &Info) -> bool {
    matches!(info.text("cluster_consistency"), "" | "async")
}

pub(super) async fn read_states(cluster: &Cluster) -> Result<Vec<NodeState<'_>>> {
    let mut states = Vec::new();
    for (member, node) in cluster.reachable() {
        states.push((member, node.cluster_info().await?));
    }
    Ok(states)
}

/// Like [`read_states`], but gives the nodes time to notice that another one has just stopped.
pub(super) async fn read_settled_states(cluster: &Cluster) -> Result<Vec<NodeState<'_>>> {
    let started = Instant::now();
    loop {
        let states = read_states(cluster).await?;
        if started.elapsed() > NOTICE_TIME || find_hidden(cluster, &states).is_none() {
            return Ok(states);
        }
        tokio::time::sleep(NOTICE_TIME / 20).await;
    }
}

/// Returns a member that other nodes reach, but this tool does not.
pub(super) fn find_hidden<'a>(
    cluster: &'a Cluster,
    states: &[NodeState<'_>],
) -> Option<&'a Member> {
    let is_leader =
        |id| states.iter().any(|(_, it)| it.text("cluster_metadata_other_leader") == id);
    cluster.members.iter().find(|it| {
        !it.is_up() && (fault_of(states, it.id.as_str()).is_some() || is_leader(it.id.as_str()))
    })
}

/// Returns the `CLUSTER INFO` with the newest metadata, if the cluster depends on its voters.
pub(super) fn newest_if_voting<'a>(states: &'a [NodeState<'_>]) -> Option<&'a Info> {
    newest(states).filter(|info| !is_async(info) || !shared_config::names(info).is_empty())
}

/// Like [`newest_if_voting`], but returns `None` in the asynchronous mode.
pub(super) fn newest_if_strong<'a>(states: &'a [NodeState<'_>]) -> Option<&'a Info> {
    newest(states).filter(|info| !is_async(info))
}

fn newest<'a>(states: &'a [NodeState<'_>]) -> Option<&'a Info> {
    states.iter().map(|(_, info)| info).max_by_key(|info| info.number("cluster_metadata_revision"))
}

/// Returns `true` if a node leads a majority of the voters.
pub(super) fn has_leader(states: &[NodeState<'_>]) -> bool {
    let is_hidden = |id: &str| !id.is_empty() && states.iter().all(|(it, _)| it.id.as_str() != id);
    states.iter().any(|(_, info)| {
        info.number("cluster_metadata_leader") == 1
            || is_hidden(info.text("cluster_metadata_other_leader"))
    })
}

/// Returns the fault that a node reports about itself, such as `none`. Returns `None` unless this
/// tool or another node reaches it, so that it is known to be running.
pub(super) fn fault_of<'a>(states: &'a [NodeState<'_>], id: &str) -> Option<&'a str> {
    let own = states.iter().find(|(member, _)| member.id.as_str() == id);
    let mut reports =
        states.iter().flat_map(|(_, info)| info.text("cluster_shard_peers").split(','));
    own.map(|(_, info)| info.text("cluster_node_fault"))
        .or_else(|| reports.find_map(|it| it.strip_prefix(id)?.strip_prefix('=')))
}

/// Returns `true` if a majority of the voters is known to be running.
pub(super) fn has_running_majority(states: &[NodeState<'_>]) -> bool {
    let voters = newest(states).map_or("", |it| it.text("cluster_voters")).split_terminator(',');
    voters.clone().filter(|id| fault_of(states, id).is_some()).count() > voters.count() / 2
}

/// Asks all reachable nodes, and returns the result of [`newest_if_voting`].
pub(super) async fn voting_info(cluster: &Cluster) -> Result<Option<Info>> {
    Ok(newest_if_voting(&read_states(cluster).await?).cloned())
}

/// Like [`voting_info`], but returns `None` in the asynchronous mode.
pub(super) async fn strong_info(cluster: &Cluster) -> Result<Option<Info>> {
    Ok(voting_info(cluster).await?.filter(|info| !is_async(info)))
}

fn check_node_count(nodes: usize) -> Result<()> {
    if nodes < VOTERS_MIN {
        return refuse(format!("the cluster needs at least {VOTERS_MIN} nodes as voters"));
    }
    Ok(())
}

/// Checks the number of nodes in the shard of each primary that `is_affected` selects.
fn check_copies(
    cluster: &Cluster,
    copies_min: usize,
    is_affected: impl Fn(&Member) -> bool,
) -> Result<()> {
    let members = cluster.members.iter().filter(|member| !member.is_leaving);
    for primary in members.clone().filter(|member| is_affected(member)) {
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
pub(super) fn addresses(cluster: &Cluster, ids: &str) -> Vec<String> {
    let address = |id: &str| {
        cluster.find(id).map_or_else(|_| id.to_owned(), |at| cluster.members[at].address.clone())
    };
    ids.split_terminator(',').map(address).collect()
}
