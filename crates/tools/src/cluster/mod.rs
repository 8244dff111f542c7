//! `tsubame cluster`: creates, inspects and resizes a cluster.
//!
//! A subcommand reads the current state ([`topology`]), computes the remaining changes ([`plan`])
//! and performs them ([`apply`]). The tool keeps no state of its own, so an interrupted command
//! continues when it is run again. See `docs/internals/cluster-tool.md`.

mod apply;
mod args;
mod balance;
mod capacity;
mod consistency;
mod describe;
mod electability;
mod migrate;
mod placement;
mod plan;
mod problems;
mod protection;
mod rebalance;
mod recover;
mod resize;
mod shared_config;
mod site;
mod status;
mod users;
mod weights;
mod zones;

use std::io;
use std::time::Duration;

pub(super) use self::apply::restore_functions;
use self::args::Action;
pub(super) use self::args::Args;
use self::plan::Plan;
use super::common::topology::{self, Cluster};
use super::common::{Connector, Error, Interrupt, Report, Result, Session, block_on};

/// The field of `CLUSTER INFO` that a Tsubame node with a password has.
const BUS_PROTECTION: &str = "cluster_bus_protection";

pub(super) fn run(args: Args) -> io::Result<()> {
    let Args { common, action } = args;
    let session = Session::new(&common)?;
    let interrupt = Interrupt::register()?;
    let result = block_on(interrupt.or(run_action(&session, action)))?;
    session.report.finish(result.as_ref().err());
    Ok(result?)
}

async fn run_action(session: &Session, action: Action) -> Result<()> {
    let (cluster, plan) = match action {
        Action::Status { cluster } => return status::run(session, &cluster).await,
        Action::Recover { cluster, site, yes } => {
            return recover::run(session, &cluster, &site, yes).await;
        }
        Action::SwitchSite { cluster, zones, overrides } => {
            let mut cluster = migrate::load_stable(session, &cluster).await?;
            let mut plan = site::switch::plan(&mut cluster.members, &zones)?;
            site::switch::warn(&session.report, &cluster.members);
            overrides.apply(&mut plan);
            (cluster, plan)
        }
        Action::Create { replicas, force, nodes } => {
            return create_with(session, &nodes, replicas, force).await;
        }
        Action::Consistency { cluster, mode, copies } => {
            return consistency::configure(session, &cluster, mode.as_deref(), copies).await;
        }
        Action::Voters { cluster, nodes } => {
            return consistency::set_voters(session, &cluster, &nodes).await;
        }
        Action::Resize(args) => return resize::run(session, &args).await,
        Action::AddNode { cluster, nodes, shards, no_rebalance, overrides } => {
            let mut cluster = migrate::load_stable(session, &cluster).await?;
            let new = cluster.add_candidates(topology::connect_all(session, &nodes).await?).await?;
            let is_standby = |at: &usize| site::is_standby(&cluster.members, &cluster.members[*at]);
            let adds_shard = cluster.group_name().is_empty() && !new.iter().all(is_standby);
            let shards = shards.unwrap_or(adds_shard.into());
            let mut plan = plan::add_nodes(&mut cluster.members, &new, shards, !no_rebalance)?;
            overrides.apply(&mut plan);
            (cluster, plan)
        }
        Action::RemoveNode { cluster, nodes, shard, discard_slots, overrides } => {
            let mut cluster = migrate::load_stable(session, &cluster).await?;
            let removed = cluster.find_departing(session, &nodes).await?;
            let mut plan = plan::remove_nodes(&mut cluster.members, removed, shard, discard_slots)?;
            overrides.apply(&mut plan);
            (cluster, plan)
        }
        Action::Rebalance(args) => return rebalance::run(session, &args).await,
        Action::Failover { cluster, primary, to, force, takeover } => {
            let mut cluster = Cluster::load(&session.connector, &cluster).await?;
            let primary = cluster.find(&primary)?;
            let replica = to.map(|name| cluster.find(&name)).transpose()?;
            if cluster.members[primary].primary.is_some() {
                let address = &cluster.members[primary].address;
                session.report.warn(format!("{address} is already a replica"));
            }
            let option = takeover.then_some("TAKEOVER").or(force.then_some("FORCE"));
            let mut plan = plan::failover(&mut cluster.members, primary, replica, option)?;
            // An explicit failover may be the only way to keep the shard available.
            (plan.allows_eviction, plan.is_forced) = (true, option.is_some());
            (cluster, plan)
        }
    };
    execute(session, &cluster, &plan).await
}

/// Creates a cluster without printing the steps. `nodes` are `HOST:PORT` addresses.
pub(super) async fn create(
    connector: Connector,
    nodes: &[String],
    replicas: usize,
    timeout: Duration,
) -> Result<()> {
    let session = Session { connector, report: Report::silent(), timeout };
    create_with(&session, nodes, replicas, false).await
}

async fn create_with(
    session: &Session,
    nodes: &[String],
    replicas: usize,
    is_forced: bool,
) -> Result<()> {
    let shards = nodes.len() / replicas.saturating_add(1);
    if shards == 0 {
        return Err(Error::Other(format!("too few nodes for --replicas {replicas}")));
    }
    let nodes = topology::connect_all(session, nodes).await?;
    let seed = topology::find_seed(&nodes).await?;
    let mut cluster = migrate::load_stable(session, &seed).await?;
    let listed = cluster.add_candidates(nodes).await?;
    let plan = Plan { is_forced, ..plan::create(&mut cluster.members, &listed, shards)? };
    if shards < 3
        && replicas > 0
        && !plan.assignments.is_empty()
        && consistency::strong_info(&cluster).await?.is_none()
    {
        session.report.warn("automatic failover needs at least three shards".to_owned());
    }
    execute(session, &cluster, &plan).await
}

async fn execute(session: &Session, cluster: &Cluster, plan: &Plan) -> Result<()> {
    perform(session, cluster, plan).await?;
    summarize(&session.report, cluster);
    Ok(())
}

/// Prints the steps of a plan, and performs them unless this is a dry run.
async fn perform(session: &Session, cluster: &Cluster, plan: &Plan) -> Result<()> {
    let report = &session.report;
    let has_shards = plan.detached.len() + plan.assignments.len() + plan.moves.len() > 0;
    if has_shards && !cluster.group_name().is_empty() {
        return plan::refuse("a replication group has one shard, and forms by itself".to_owned());
    }
    consistency::check(cluster, plan).await?;
    let info = consistency::voting_info(cluster).await?;
    let shared = info.as_ref().map(shared_config::names).unwrap_or_default();
    // Shared users reach a node that has the bus secret, and outlast its restarts.
    let shares_users = info.as_ref().is_some_and(|it| it.number("cluster_shared_users") == 1);
    if !shares_users && cluster.group_name().is_empty() {
        users::check_passwords(cluster, plan).await?;
    }
    describe::describe(report, &cluster.members, plan, &shared);
    placement::shared_locations(&cluster.members).for_each(|warning| report.warn(warning));
    capacity::check(&cluster.members, plan, session.timeout).await?;
    protection::check(&cluster.members, plan, &shared).await?;
    if plan.copies.as_ref().is_some_and(|(_, targets)| !targets.is_empty()) {
        // A conflict between ACL users must be found before the first change.
        users::of_cluster(cluster).await?;
    }
    if report.is_dry_run { Ok(()) } else { apply::run(session, cluster, plan).await }
}

fn summarize(report: &Report, cluster: &Cluster) {
    if report.is_dry_run {
        return report.say("This was a dry run. Nothing has changed.");
    }
    let members = cluster.members.iter().filter(|member| !member.is_leaving);
    let shards = members.clone().filter(|member| !member.slots.is_empty()).count();
    report.say(&format!("The cluster has {shards} shard(s) and {} node(s).", members.count()));
}
