//! `tsubame cluster resize`: makes a cluster consist of exactly the listed nodes.
//!
//! The caller names only the nodes, not their roles. An orchestrator needs this: a StatefulSet
//! deletes its last pods, whichever shards they are in.

mod stages;

use self::stages::{STAGES, Stage, Target};
use super::args::Overrides;
use super::{consistency, migrate, perform, plan, summarize, zones};
use crate::common::topology::{self, Cluster, Member, unassigned_slots};
use crate::common::{Error, Node, Result, Session};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The number of replicas per primary.
    #[arg(long, value_name = "N", default_value_t = 1)]
    replicas: usize,
    /// Acts like --only-rejoin unless the cluster has a node at an address that is not listed.
    #[arg(long)]
    only_shrink: bool,
    /// Only lets listed nodes that are empty join again, without a role. Ignores nodes that are down.
    #[arg(long, conflicts_with = "only_shrink")]
    only_rejoin: bool,
    #[command(flatten)]
    overrides: Overrides,
    /// All nodes of the resulting cluster. Other members are removed.
    #[arg(value_name = "HOST:PORT", required = true)]
    nodes: Vec<String>,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<()> {
    let (report, count, shard_size) =
        (&session.report, args.nodes.len(), args.replicas.saturating_add(1));
    if count % shard_size != 0 {
        return Err(Error::Other(format!("{count} node(s) cannot form shards of {shard_size}")));
    }
    if args.only_shrink && !has_unlisted_member(session, &args.nodes).await? {
        report.say("No node needs to be removed.");
    } else if !args.only_rejoin {
        return resize(session, args).await;
    }
    // The caller's next step may be the repair of the nodes that fail here.
    if let Err(error) = rejoin_removed_nodes(session, &args.nodes).await {
        report.say(&format!("Could not look for removed nodes: {error}"));
    }
    Ok(())
}

async fn resize(session: &Session, args: &Args) -> Result<()> {
    let report = &session.report;
    let (mut cluster, mut target) = load(session, args).await?;
    let mut is_changed = false;
    for (index, stage) in STAGES.iter().enumerate() {
        let health = check_health(&cluster, &target).await;
        let mut plan = match stage(&mut cluster.members, &target) {
            Ok(plan) => plan,
            Err(refusal) => return health.and(Err(refusal)),
        };
        if !stages::has_steps(&cluster.members, &plan) {
            continue;
        }
        // A node may be restarting. That is an error only if there is something to change.
        health?;
        if !is_changed {
            check_later_stages(&cluster, &target, &STAGES[index + 1..]).await?;
        }
        args.overrides.apply(&mut plan);
        perform(session, &cluster, &plan).await?;
        is_changed = true;
        if report.is_dry_run {
            cluster.members.iter_mut().for_each(|member| member.is_joining = false);
        } else {
            (cluster, target) = load(session, args).await?;
        }
    }
    // The caller may delete the other nodes after a success, so none of them may be a member.
    if !report.is_dry_run && cluster.members.len() != target.nodes.len() {
        return Err(Error::Other("the cluster has changed; run the command again".to_owned()));
    }
    if !args.only_shrink {
        let health = check_health(&cluster, &target).await;
        // After a dry run, the nodes that the stages remove are still members.
        cluster.members.retain(|member| !member.is_leaving);
        let plan = zones::plan_repair(report, &mut cluster, args.overrides).await?;
        if !plan.failovers.is_empty() {
            health?;
            perform(session, &cluster, &plan).await?;
            is_changed = true;
        }
    }
    if !is_changed {
        report.say("Nothing to change.");
    }
    summarize(report, &cluster);
    Ok(())
}

/// Reads the cluster. Waits for all listed nodes to accept connections.
async fn load(session: &Session, args: &Args) -> Result<(Cluster, Target)> {
    let nodes = topology::connect_all(session, &args.nodes).await?;
    let mut cluster = migrate::load_stable(session, &topology::find_seed(&nodes).await?).await?;
    let nodes = cluster.add_candidates(nodes).await?;
    Ok((cluster, Target { nodes, replicas: args.replicas }))
}

/// Refuses a layout that `later` stages cannot reach, before the first change is made.
async fn check_later_stages(cluster: &Cluster, target: &Target, later: &[Stage]) -> Result<()> {
    consistency::check_size(cluster, target.nodes.len(), target.replicas).await?;
    let mut planned = Cluster { members: cluster.members.clone() };
    // The last stage depends on the state of replication after the others. Its result has the size
    // that was checked above.
    for stage in &later[..later.len().saturating_sub(1)] {
        let plan = stage(&mut planned.members, target)?;
        consistency::check(&planned, &plan).await?;
    }
    Ok(())
}

/// Checks that the data of every shard is available from its primary. A replica can then give up
/// its copy. A cluster that is still being created has no data.
async fn check_health(cluster: &Cluster, target: &Target) -> Result<()> {
    if !unassigned_slots(&cluster.members).is_empty() {
        return Ok(());
    }
    topology::check_can_migrate(&cluster.members)?;
    for member in target.nodes.iter().map(|at| &cluster.members[*at]) {
        member.node()?;
    }
    for primary in cluster.members.iter().filter(|member| plan::has_slots(member)) {
        // A primary that has lost data refuses requests until its replicas respond. Removing such a
        // replica would make it serve the incomplete data.
        if !primary.node()?.is_cluster_ok().await? {
            let address = &primary.address;
            return Err(Error::Other(format!("{address} does not serve requests (CLUSTERDOWN)")));
        }
        let is_ahead =
            |it: &&Member| it.primary == Some(primary.id) && plan::may_be_ahead(it, primary);
        if let Some(replica) = cluster.members.iter().find(is_ahead) {
            return Err(Error::Other(format!(
                "{} is not replicating and may have data that its primary {} lacks",
                replica.address, primary.address
            )));
        }
    }
    Ok(())
}

/// Returns `true` if the cluster has a member at another address.
async fn has_unlisted_member(session: &Session, addresses: &[String]) -> Result<bool> {
    let (_, members, _) = find_members(session, addresses).await?;
    Ok(!members.iter().all(|member| addresses.iter().any(|name| member.has_name(name))))
}

/// Returns a member, all members that it knows, and the listed nodes that are up. Unlike [`load`],
/// this accepts listed nodes that are down or do not exist yet.
async fn find_members(
    session: &Session,
    addresses: &[String],
) -> Result<(Node, Vec<Member>, Vec<Node>)> {
    let connections = addresses.iter().map(|address| session.connector.connect(address));
    let (mut nodes, mut cause) = (Vec::new(), "no listed node is in a cluster".to_owned());
    for connection in futures_util::future::join_all(connections).await {
        match connection {
            Ok(node) => nodes.push(node),
            Err(error) => cause = error.to_string(),
        }
    }
    let seed = topology::find_seed(&nodes).await?;
    if let Some(seed) = nodes.iter().find(|node| node.address == seed) {
        let members = topology::View::read(seed).await?.members;
        if members.iter().any(plan::has_slots) {
            return Ok((seed.clone(), members, nodes));
        }
    }
    Err(Error::Other(format!("cannot determine the members of the cluster: {cause}")))
}

/// Introduces the empty nodes that belong to no cluster. An orchestrator that has been interrupted
/// before it deleted the removed nodes waits for them to be ready, which they are only as members.
async fn rejoin_removed_nodes(session: &Session, addresses: &[String]) -> Result<()> {
    let (seed, _, nodes) = find_members(session, addresses).await?;
    for node in nodes.iter().filter(|_| !session.report.is_dry_run) {
        // A node that is restarting joins by itself.
        let Ok(view) = topology::View::read(node).await else { continue };
        if let [own] = &view.members[..]
            && own.slots.is_empty()
            && node.info("keyspace").await?.key_count() == 0
        {
            let (ip, port) = (node.peer.ip().to_string(), node.peer.port().to_string());
            seed.run("CLUSTER MEET", &[&ip, &port, &own.bus_port.to_string()]).await?;
            session.report.say(&format!("{} joins the cluster again.", node.address));
        }
    }
    Ok(())
}
