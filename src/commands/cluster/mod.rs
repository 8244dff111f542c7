//! Cluster commands: CLUSTER and its subcommands, CLUSTERSCAN, TRIMSLOTS, ASKING, READONLY and
//! READWRITE.

mod consistency;
mod keys;
mod membership;
mod migration;
mod migration_task;
mod scan;
mod session;
mod share;
mod site;
mod slot_memory;
mod slots;
mod slots_cache;
mod topology;
mod trim;

pub use slots_cache::SlotsReplyCache;

use std::ops::RangeInclusive;

use crate::commands::{Arity, CommandError, CommandSpec, Cx, Group, Run};
use crate::node::bus_auth;
use crate::server::Server;
use crate::server::slot_migrations::SlotRanges;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_cluster::state::AdminError;
use tsubame_cluster::{ClusterHandle, SLOTS, SlotSet, describe};
use tsubame_storage::keyspace::Keyspace;

/// Returns the text of CLUSTER INFO.
pub(in crate::commands) fn info_text(server: &Server, cluster: &ClusterHandle) -> String {
    let text =
        cluster.with(|cluster, _| describe::info(cluster) + &bus_auth::info(server, cluster));
    text + &consensus_info_text(server)
}

/// Returns the fields of CLUSTER INFO that Redis and Valkey do not have.
pub(in crate::commands) fn consensus_info_text(server: &Server) -> String {
    let report = server.consensus().and_then(|consensus| consensus.report());
    let differences = crate::node::shared_config::LocalConfig::of(server).differences(server);
    let overridden = Vec::from_iter(differences).join(",");
    report.map_or(String::new(), |it| format!("{it}cluster_overridden_settings:{overridden}\r\n"))
}

static CLUSTER: CommandSpec = CommandSpec {
    name: "cluster",
    summary: "Groups the subcommands that inspect and manage the cluster.",
    since: "3.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Cluster,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &slots::CLUSTER_ADDSLOTS,
        &slots::CLUSTER_ADDSLOTSRANGE,
        &membership::CLUSTER_BUMPEPOCH,
        &migration::CLUSTER_CANCELSLOTMIGRATIONS,
        &consistency::CLUSTER_CONSISTENCY,
        &membership::CLUSTER_COUNT_FAILURE_REPORTS,
        &keys::CLUSTER_COUNTKEYSINSLOT,
        &slots::CLUSTER_DELSLOTS,
        &slots::CLUSTER_DELSLOTSRANGE,
        &membership::CLUSTER_FAILOVER,
        &keys::CLUSTER_FLUSHSLOT,
        &slots::CLUSTER_FLUSHSLOTS,
        &membership::CLUSTER_FORGET,
        &keys::CLUSTER_GETKEYSINSLOT,
        &migration::CLUSTER_GETSLOTMIGRATIONS,
        &topology::CLUSTER_HELP,
        &topology::CLUSTER_INFO,
        &keys::CLUSTER_KEYSLOT,
        &topology::CLUSTER_LINKS,
        &membership::CLUSTER_MEET,
        &topology::CLUSTER_MEMBERS,
        &migration::CLUSTER_MIGRATESLOTS,
        &migration_task::CLUSTER_MIGRATION,
        &topology::CLUSTER_MYID,
        &topology::CLUSTER_MYSHARDID,
        &topology::CLUSTER_NODES,
        &topology::CLUSTER_REPLICAS,
        &membership::CLUSTER_REPLICATE,
        &membership::CLUSTER_RESET,
        &membership::CLUSTER_SAVECONFIG,
        &membership::CLUSTER_SET_CONFIG_EPOCH,
        &slots::CLUSTER_SETSLOT,
        &topology::CLUSTER_SHARDS,
        &share::CLUSTER_SHARE,
        &site::CLUSTER_SITE,
        &topology::CLUSTER_SLAVES,
        &slot_memory::CLUSTER_SLOT_MEMORY,
        &keys::CLUSTER_SLOT_STATS,
        &topology::CLUSTER_SLOTS,
        &migration::CLUSTER_SYNCSLOTS,
        &share::CLUSTER_UNSHARE,
    ],
    run: Run::Container,
    ..CommandSpec::DEFAULT
};

static CONTAINERS: &[&CommandSpec] = &[&CLUSTER];

pub(super) static COMMANDS: &[&[&CommandSpec]] =
    &[CONTAINERS, scan::COMMANDS, session::COMMANDS, trim::COMMANDS];

impl From<AdminError> for CommandError {
    fn from(error: AdminError) -> Self {
        CommandError::Raw(error.to_string())
    }
}

/// Fails on a member of a replication group too, because clients detect a cluster by any success.
fn cluster(server: &Server) -> Result<&ClusterHandle, CommandError> {
    server.sharding().ok_or(CommandError::err("This instance has cluster support disabled"))
}

/// For the commands that the tools need to manage a replication group.
fn cluster_or_group(server: &Server) -> Result<&ClusterHandle, CommandError> {
    server.cluster().map(|it| &**it).map_or_else(|| cluster(server), Ok)
}

/// Returns `true` if any database has a visible key. The caller holds the barrier.
fn has_keys(cx: &Cx<'_>) -> bool {
    (0..cx.ks.store.shards.count()).any(|shard| {
        let mut dbs = cx.ks.shard(shard).dbs().iter();
        dbs.any(|(number, db)| db.len() > cx.ks.hidden_len(shard, number))
    })
}

/// Counts the keys of a slot in one database. The caller holds the latch of the slot's shard.
fn slot_len(ks: &Keyspace<'_>, db: u16, slot: u16) -> usize {
    let shard = ks.shard(ks.store.shards.of_slot(slot));
    shard.db(db).slot_len(slot)
}

/// Counts the keys of a slot in all databases. The caller holds the latch of the slot's shard.
fn keys_in_slot(ks: &Keyspace<'_>, slot: u16) -> usize {
    ks.shard(ks.store.shards.of_slot(slot)).dbs().values().map(|db| db.slot_len(slot)).sum()
}

fn slot_arg(args: &Args<'_>, index: usize) -> Result<u16, CommandError> {
    let slot = parse_i64(args.at(index)).and_then(|slot| u16::try_from(slot).ok());
    let invalid = CommandError::err("Invalid or out of range slot");
    slot.filter(|slot| *slot < SLOTS).ok_or(invalid)
}

/// Parses the first and the last slot of a range.
fn range_arg(args: &Args<'_>, index: usize) -> Result<RangeInclusive<u16>, CommandError> {
    let (first, last) = (slot_arg(args, index)?, slot_arg(args, index + 1)?);
    if first > last {
        return Err(CommandError::text(format!(
            "start slot number {first} is greater than end slot number {last}"
        )));
    }
    Ok(first..=last)
}

/// Parses an even number of arguments as ranges that do not overlap. Also returns their slots.
fn disjoint_ranges(args: &Args<'_>) -> Result<(SlotRanges, SlotSet), CommandError> {
    let (mut ranges, mut slots) = (SlotRanges::new(), SlotSet::new());
    for index in (0..args.len()).step_by(2) {
        let range = range_arg(args, index)?;
        if let Some(slot) = range.clone().find(|slot| !slots.insert(*slot)) {
            return Err(CommandError::text(format!("Slot {slot} specified multiple times")));
        }
        ranges.push(range.into_inner());
    }
    Ok((ranges, slots))
}
