//! Performs a [`Plan`]. The order of the steps keeps every intermediate state safe, and lets a
//! later run recognize the steps that are complete.

use std::time::{Duration, Instant};

use tsubame_base::CompactSort;
use tsubame_client::Value;
use tsubame_cluster::SlotSet;

use super::plan::{Failover, Plan};
use super::{BUS_PROTECTION, consistency, migrate, shared_config, site, users};
use crate::common::topology::{Cluster, Member, View};
use crate::common::{Error, Node, POLL_INTERVAL, Result, Session, unless_refused, wait_for};

/// With this setting, a shard that gives away its last slot joins the shard of the new owner. A
/// repeated `remove-node --shard` would then no longer find it.
const REPLICA_MIGRATION: &str = "cluster-allow-replica-migration";
/// A node is removed once it has redirected no request for this time, or at the latest after the
/// maximum.
const DRAIN_QUIET_TIME: Duration = Duration::from_millis(500);
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);

pub(super) async fn run(session: &Session, cluster: &Cluster, plan: &Plan) -> Result<()> {
    let members = &cluster.members;
    join(session, cluster, plan).await?;
    consistency::move_voters(session, cluster).await?;
    for &replica in &plan.detached {
        check_is_redundant(cluster, &members[replica]).await?;
        members[replica].node()?.run("CLUSTER REPLICATE", &["NO", "ONE"]).await?;
    }
    let mut function_copies = Vec::new();
    if let Some((source, targets)) = plan.copies.as_ref().filter(|it| !it.1.is_empty()) {
        for &target in targets {
            // A copy would overwrite newer shared values on all nodes.
            let shared =
                shared_config::wait_until_applied(session, cluster, &members[target]).await?;
            let needs_functions = plan.needs_functions(target);
            let target = members[target].node()?;
            if shared.number("cluster_shared_users") == 0 {
                users::copy(session, &users::of_cluster(cluster).await?, target).await?;
            }
            if needs_functions && shared.number("cluster_shared_functions") == 0 {
                function_copies.push((members[*source].node()?, target));
            }
        }
    }
    if !plan.site_changes.is_empty() {
        site::switch::begin(session, cluster, plan).await?;
    }
    for (at, failover) in plan.failovers.iter().enumerate() {
        if let Some(previous) = plan.failovers[..at].last() {
            wait_until_known_as_owner(session, cluster, &members[previous.replica]).await?;
        }
        fail_over(session, members, failover).await?;
    }
    for &(replica, primary) in &plan.replicas {
        if !members[replica].is_joining {
            restore_replica_migration(cluster, &members[replica]).await?;
        }
        let (node, id) = (members[replica].node()?, members[primary].id);
        retry(session, node, "CLUSTER REPLICATE", &[id.as_str()]).await?;
    }
    forget_failed(session, cluster).await?;
    for (owner, slots) in &plan.assignments {
        assign(session, members[*owner].node()?, slots).await?;
    }
    if plan.failovers.iter().all(|failover| failover.option.is_none()) {
        wait_for_replicas(session, cluster).await?;
        consistency::wait_until_in_sync(session, cluster).await?;
    }
    // With strong consistency, the source may not answer before it has its replicas.
    for (source, target) in function_copies {
        copy_functions(source, target, "REPLACE").await?;
    }
    move_slots(session, cluster, plan).await?;
    remove_live(session, cluster).await?;
    wait_until_serving(session, cluster).await?;
    if plan.failovers.iter().all(|failover| failover.option.is_none()) {
        wait_until_writes_are_replicated(session, cluster).await?;
    }
    if !plan.site_changes.is_empty() {
        site::switch::finish(session, cluster, plan).await?;
    }
    Ok(())
}

/// Waits until each primary that waits for replicas has its running replicas in sync.
async fn wait_until_writes_are_replicated(session: &Session, cluster: &Cluster) -> Result<()> {
    let has_majority = cluster.members.iter().all(|it| it.is_up() || it.slots.is_empty());
    for (replica, _) in cluster.reachable().filter(|(it, _)| has_majority && it.allows_failover) {
        let Some(primary) = cluster.reachable_primary_of(replica) else { continue };
        wait_until_awaited(session, primary, replica).await?;
    }
    Ok(())
}

/// Waits until the replica is in the in-sync list of `primary`, if that node has one.
pub(super) async fn wait_until_awaited(
    session: &Session,
    primary: &Node,
    replica: &Member,
) -> Result<()> {
    wait_for(&format!("{} to be in sync", replica.address), session.timeout, async || {
        let info = primary.info("replication").await?;
        Ok(info.text("wait_for_replicas") != "yes"
            || info.text("in_sync_replicas").contains(replica.id.as_str()))
    })
    .await
}

/// Gives a primary slots that have no owner.
pub(super) async fn assign(session: &Session, node: &Node, slots: &SlotSet) -> Result<()> {
    let ranges = range_args(slots);
    let mut args: Vec<&str> = ranges.iter().map(String::as_str).collect();
    if node.cluster_info().await?.text("cluster_consistency") != "strong" {
        return retry(session, node, "CLUSTER ADDSLOTSRANGE", &args).await;
    }
    args.insert(0, "ADDSLOTSRANGE");
    retry(session, node, consistency::COMMAND, &args).await
}

/// Returns the first and the last slot of each range.
pub(super) fn range_args(slots: &SlotSet) -> Vec<String> {
    let bounds = slots.ranges().into_iter().flat_map(|(first, last)| [first, last]);
    bounds.map(|slot| slot.to_string()).collect()
}

/// Repeats a command that the node refuses until it has learned of an earlier step.
pub(super) async fn retry(
    session: &Session,
    node: &Node,
    command: &str,
    args: &[&str],
) -> Result<()> {
    let started = Instant::now();
    loop {
        let Err(error) = node.run(command, args).await else { return Ok(()) };
        let is_permanent = error.reply().is_none_or(|reply| {
            reply.starts_with("NOPERM") || reply.to_lowercase().contains("unknown subcommand")
        });
        if is_permanent || started.elapsed() > session.timeout {
            return Err(error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Introduces the new nodes, and waits until all nodes know each other.
async fn join(session: &Session, cluster: &Cluster, plan: &Plan) -> Result<()> {
    if cluster.members.iter().any(|member| member.is_leaving) || !plan.failovers.is_empty() {
        return Ok(());
    }
    if plan.copies.is_none() {
        // In a new cluster, distinct epochs avoid waiting for the resolution of collisions. The
        // command fails on a node that has an epoch or knows another node.
        for (epoch, (_, node)) in (1u64..).zip(cluster.reachable()) {
            _ = node.run("CLUSTER SET-CONFIG-EPOCH", &[&epoch.to_string()]).await;
        }
    }
    for (member, node) in cluster.reachable().filter(|(member, _)| member.is_joining) {
        // Gossip would take several seconds to introduce the node to all others.
        let is_earlier = |other: &Member| !other.is_joining || other.id < member.id;
        let needs_proof = checks_passwords(node).await?;
        for (earlier, other) in cluster.reachable().filter(|(other, _)| is_earlier(other)) {
            meet(other, member).await?;
            // The new node would refuse the MEET of a node that cannot prove the password.
            if needs_proof && !checks_passwords(other).await? {
                meet(node, earlier).await?;
            }
        }
    }
    let goal = "the nodes to know each other (check that their bus ports are reachable, and that \
                the password, cluster-bus-secret and tls-cluster are the same on all of them; a \
                node that was removed while it was down must be started with an empty directory)";
    wait_for(goal, session.timeout, async || {
        for (_, node) in cluster.reachable() {
            let view = View::read(node).await?;
            if cluster.reachable().any(|(member, _)| view.get(member.id).is_none()) {
                return Ok(false);
            }
        }
        Ok(true)
    })
    .await
}

async fn meet(node: &Node, other: &Member) -> Result<()> {
    let peer = other.node()?.peer;
    let [ip, port] = [peer.ip().to_string(), peer.port().to_string()];
    node.run("CLUSTER MEET", &[&ip, &port, &other.bus_port.to_string()]).await
}

async fn checks_passwords(node: &Node) -> Result<bool> {
    Ok(!matches!(node.cluster_info().await?.text(BUS_PROTECTION), "" | "none" | "secret"))
}

/// Removes the leaving nodes that are down. Their slots have an owner until then.
pub(super) async fn forget_failed(session: &Session, cluster: &Cluster) -> Result<()> {
    let members = cluster.members.iter();
    let mut failed: Vec<_> = members.filter(|it| it.is_leaving && !it.is_up()).collect();
    failed.compact_sort_by_key(|member| member.primary.is_none());
    for member in failed {
        forget(session, cluster, member).await?;
    }
    Ok(())
}

/// Migrates the slots, and waits until all nodes know their owners.
async fn move_slots(session: &Session, cluster: &Cluster, plan: &Plan) -> Result<()> {
    let members = &cluster.members;
    let sources = plan.moves.iter().map(|it| &members[it.source]);
    let is_emptied =
        |member: &&Member| sources.clone().any(|it| it.slots.is_empty() && it.id == member.shard());
    let emptied = members.iter().filter(|member| member.is_up()).filter(is_emptied);
    for member in emptied.clone() {
        let disabled = member.node()?.run("CONFIG SET", &[REPLICA_MIGRATION, "no"]).await;
        if unless_refused(disabled)?.is_none() {
            session.report.warn(format!(
                "{} refuses CONFIG SET, so it may become a replica after its last slot has moved",
                member.address
            ));
        }
    }
    if !plan.moves.is_empty() {
        // A new node refuses requests at first, so clients must not be redirected to it yet.
        wait_until_serving(session, cluster).await?;
    }
    migrate::run(session, cluster, plan).await?;
    wait_for("the nodes to agree on the owners of the slots", session.timeout, async || {
        Ok(cluster.find_disagreeing().await?.is_none())
    })
    .await?;
    for member in emptied.filter(|member| !member.is_leaving) {
        restore_replica_migration(cluster, member).await?;
    }
    Ok(())
}

/// Enables [`REPLICA_MIGRATION`] on `member` if all primaries with slots have it. An interrupted
/// run may have disabled it, so the node's own former value is unknown.
async fn restore_replica_migration(cluster: &Cluster, member: &Member) -> Result<()> {
    let node = member.node()?;
    if unless_refused(node.config(REPLICA_MIGRATION).await)?.is_none_or(|it| it != "no") {
        return Ok(());
    }
    for (_, owner) in cluster.reachable().filter(|(other, _)| !other.slots.is_empty()) {
        if unless_refused(owner.config(REPLICA_MIGRATION).await)?.is_some_and(|it| it != "yes") {
            return Ok(());
        }
    }
    node.run("CONFIG SET", &[REPLICA_MIGRATION, "yes"]).await
}

/// Removes the leaving nodes that are up.
async fn remove_live(session: &Session, cluster: &Cluster) -> Result<()> {
    if live_leaving(cluster).next().is_some() {
        drain(live_leaving(cluster)).await?;
    }
    // Replicas go first. They would otherwise copy their primary after its reset.
    for is_replica in [true, false] {
        for member in live_leaving(cluster).filter(|it| it.primary.is_some() == is_replica) {
            reset(session, cluster, member).await?;
        }
    }
    Ok(())
}

fn live_leaving(cluster: &Cluster) -> impl Iterator<Item = &Member> + Clone {
    cluster.members.iter().filter(|member| member.is_leaving && member.is_up())
}

/// Loads the function libraries of `source` on `target`, which must be a primary. `policy` is that
/// of `FUNCTION RESTORE`.
pub(super) async fn copy_functions(source: &Node, target: &Node, policy: &str) -> Result<()> {
    if policy != "FLUSH" && source.call::<Vec<Value>>("FUNCTION LIST", &[]).await?.is_empty() {
        return Ok(());
    }
    let payload: Vec<u8> = source.call("FUNCTION DUMP", &[]).await?;
    restore_functions(target, &payload, policy).await
}

/// Loads a reply of `FUNCTION DUMP` on `target`.
pub(crate) async fn restore_functions(target: &Node, payload: &[u8], policy: &str) -> Result<()> {
    let request = target.client.cmd("FUNCTION RESTORE").arg(payload).arg(policy);
    request.as_().await.map_err(|error| target.error("FUNCTION RESTORE", error))
}

async fn fail_over(session: &Session, members: &[Member], failover: &Failover) -> Result<()> {
    let (primary, replica) = (&members[failover.primary], &members[failover.replica]);
    let node = replica.node()?;
    if failover.option.is_none() {
        let goal = format!("{} to synchronize", replica.address);
        wait_for(&goal, session.timeout, async || is_synchronized(node).await).await?;
    }
    node.run("CLUSTER FAILOVER", failover.option.as_slice()).await?;
    let goal = format!("{} to replace {} (see their logs)", replica.address, primary.address);
    wait_for(&goal, session.timeout, async || {
        let is_demoted = match primary.node.as_ref().ok().filter(|_| failover.option.is_none()) {
            // A primary can close all connections when it is demoted.
            Some(old) => View::read(old).await.is_ok_and(|it| it.members[0].primary.is_some()),
            None => true,
        };
        Ok(is_demoted && !View::read(node).await?.members[0].slots.is_empty())
    })
    .await
}

/// A replica that has missed an election would ask for votes in an old epoch, and would not count
/// the vote of the new primary.
async fn wait_until_known_as_owner(
    session: &Session,
    cluster: &Cluster,
    owner: &Member,
) -> Result<()> {
    for (member, node) in cluster.reachable() {
        let goal = format!("{} to learn that {} is a primary", member.address, owner.address);
        wait_for(&goal, session.timeout, async || {
            // A node that has yet to join does not know the owner.
            Ok(View::read(node).await?.get(owner.id).is_none_or(|it| !it.slots.is_empty()))
        })
        .await?;
    }
    Ok(())
}

async fn is_synchronized(node: &Node) -> Result<bool> {
    Ok(node.info("replication").await?.text("master_link_status") == "up")
}

/// Waits until each replica of a reachable primary has completed its synchronization.
async fn wait_for_replicas(session: &Session, cluster: &Cluster) -> Result<()> {
    for (member, node) in cluster.reachable() {
        if cluster.reachable_primary_of(member).is_some() {
            let goal = format!(
                "the replica {} to synchronize (with a password and other servers than Tsubame, \
                 check that primaryauth is set on all nodes)",
                member.address
            );
            wait_for(&goal, session.timeout, async || is_synchronized(node).await).await?;
        }
    }
    Ok(())
}

/// Waits until every node serves requests and knows the role of every other node.
async fn wait_until_serving(session: &Session, cluster: &Cluster) -> Result<()> {
    // While a shard is down, the cluster may not serve requests at all.
    let owners = cluster.reachable().map(|(member, _)| member.slots.len());
    let is_complete = owners.sum::<u16>() == tsubame_cluster::SLOTS;
    for (member, node) in cluster.reachable().filter(|_| is_complete) {
        wait_for(&format!("{} to serve requests", member.address), session.timeout, async || {
            let view = View::read(node).await?;
            let knows_role = |other: &Member| {
                cluster.is_orphan(other)
                    || view.get(other.id).is_some_and(|it| it.primary == other.primary)
            };
            Ok(cluster.reachable().all(|(other, _)| knows_role(other))
                && node.is_cluster_ok().await?)
        })
        .await?;
    }
    Ok(())
}

/// Waits until the nodes have redirected their clients. After a reset they can only send errors.
async fn drain(nodes: impl Iterator<Item = &Member> + Clone) -> Result<()> {
    let (started, mut previous) = (Instant::now(), None);
    loop {
        let mut redirects = 0;
        for member in nodes.clone() {
            redirects += member.node()?.info("errorstats").await?.part("errorstat_MOVED", "count");
        }
        if previous.replace(redirects) == Some(redirects) || started.elapsed() > DRAIN_TIME_MAX {
            return Ok(());
        }
        tokio::time::sleep(DRAIN_QUIET_TIME).await;
    }
}

/// Removes `member` from the view of every remaining node.
async fn forget(session: &Session, cluster: &Cluster, member: &Member) -> Result<()> {
    // All nodes are asked first, so that none forgets the member if another one is down.
    let mut knowing = Vec::new();
    for (_, node) in cluster.reachable() {
        knowing.extend(View::read(node).await?.get(member.id).map(|_| node));
    }
    for node in knowing {
        retry(session, node, "CLUSTER FORGET", &[member.id.as_str()]).await?;
    }
    Ok(())
}

/// Fails if `member` may have the only copy of some data, because its primary has failed or
/// restarted since the plan was made.
async fn check_is_redundant(cluster: &Cluster, member: &Member) -> Result<()> {
    let view = View::read(member.node()?).await?;
    let primary = view.members[0].primary.and_then(|id| view.get(id));
    let Some(primary) = primary.filter(|primary| !primary.slots.is_empty()) else { return Ok(()) };
    let known = cluster.members.iter().find(|it| it.id == primary.id && !primary.is_failed);
    if let Some(Member { node: Ok(node), info, .. }) = known
        && node.info("server").await.is_ok_and(|now| now.text("run_id") == info.text("run_id"))
    {
        return Ok(());
    }
    Err(Error::Other(format!("the primary of {} has failed or restarted", member.address)))
}

/// Removes a live node, and makes it an empty node that belongs to no cluster.
async fn reset(session: &Session, cluster: &Cluster, member: &Member) -> Result<()> {
    let node = member.node()?;
    // A failover may have promoted the node since the plan was made.
    let view = View::read(node).await?;
    let own = &view.members[0];
    if own.id != member.id || !own.slots.is_empty() {
        let problem = format!("{} has changed its role; run the command again", member.address);
        return Err(Error::Other(problem));
    }
    restore_replica_migration(cluster, member).await?;
    check_is_redundant(cluster, member).await?;
    forget(session, cluster, member).await?;
    check_is_redundant(cluster, member).await?;
    // A member that has never joined its group keeps its own data.
    if !cluster.group_name().is_empty()
        && own.primary.is_none()
        && node.info("keyspace").await?.key_count() > 0
    {
        let warning = "has data of its own, which it keeps. It can now be stopped";
        session.report.say(&format!("{} {warning}.", member.address));
        return Ok(());
    }
    // A primary refuses this until it has deleted the keys of its former slots.
    retry(session, node, "CLUSTER RESET", &["HARD"]).await
}
