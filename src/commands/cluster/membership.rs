//! CLUSTER subcommands that manage nodes: MEET, FORGET, RESET, REPLICATE, FAILOVER and the config
//! epoch commands.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_cluster::NodeId;
use tsubame_cluster::role::Role;
use tsubame_cluster::settings::BUS_PORT_OFFSET;
use tsubame_cluster::state::{AdminError, FailoverMode};

use super::{cluster_or_group, has_keys};
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run, int_arg,
};
use crate::dispatch::forget_indexes;
use crate::node::cluster::apply_cluster_role;
use crate::replication::request_role;
use crate::server::RejectReason;
use crate::session::ClientFlags;

pub(super) static CLUSTER_MEET: CommandSpec = CommandSpec {
    name: "meet",
    summary: "Starts a handshake that adds another node to the cluster.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::AtLeast(4),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[
        Arg::string("ip"),
        Arg::integer("port"),
        Arg::integer("cluster-bus-port").optional().since("4.0.0"),
    ],
    history: &[("4.0.0", "The cluster bus port can be specified.")],
    run: Run::Local(meet),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_FORGET: CommandSpec = CommandSpec {
    name: "forget",
    summary: "Removes a node from this node's view of the cluster.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::string("node-id")],
    run: Run::Local(forget),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_RESET: CommandSpec = CommandSpec {
    name: "reset",
    summary: "Clears the cluster state of this node.",
    since: "3.0.0",
    complexity: "O(N) where N is the number of known nodes. The command may execute a FLUSHALL as a side effect.",
    group: Group::Cluster,
    arity: Arity::AtLeast(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE),
    args: &[Arg::one_of(
        "reset-type",
        &[Arg::pure_token("hard", "HARD"), Arg::pure_token("soft", "SOFT")],
    )
    .optional()],
    is_irreversible: true,
    run: Run::Exclusive(reset),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_REPLICATE: CommandSpec = CommandSpec {
    name: "replicate",
    summary: "Makes this node a replica of a primary, or stops replicating.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::one_of(
        "args",
        &[
            Arg::string("node-id"),
            Arg::block("no-one", &[Arg::pure_token("no", "NO"), Arg::pure_token("one", "ONE")])
                .since("9.0.0"),
        ],
    )],
    history: &[("9.0.0", "`NO ONE` detaches a replica from its primary.")],
    is_irreversible: true,
    run: Run::Exclusive(replicate),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_FAILOVER: CommandSpec = CommandSpec {
    name: "failover",
    summary: "Promotes this replica in a manual failover.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::AtLeast(2),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::one_of(
        "options",
        &[Arg::pure_token("force", "FORCE"), Arg::pure_token("takeover", "TAKEOVER")],
    )
    .optional()],
    is_irreversible: true,
    run: Run::Exclusive(failover),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_SET_CONFIG_EPOCH: CommandSpec = CommandSpec {
    name: "set-config-epoch",
    summary: "Assigns the initial config epoch of a new node.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::integer("config-epoch")],
    run: Run::Local(set_config_epoch),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_BUMPEPOCH: CommandSpec = CommandSpec {
    name: "bumpepoch",
    summary: "Gives this node the highest config epoch in the cluster.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    tips: &["nondeterministic_output"],
    run: Run::Local(bump_epoch),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_SAVECONFIG: CommandSpec = CommandSpec {
    name: "saveconfig",
    summary: "Writes the cluster configuration to disk.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    run: Run::Local(save_config),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_COUNT_FAILURE_REPORTS: CommandSpec = CommandSpec {
    name: "count-failure-reports",
    summary: "Counts the failure reports for a node.",
    since: "3.0.0",
    complexity: "O(N) where N is the number of failure reports",
    group: Group::Cluster,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::STALE),
    args: &[Arg::string("node-id")],
    tips: &["nondeterministic_output"],
    history: &[(
        "9.0.0",
        "Reports about a node that is already flagged as failed are not counted.",
    )],
    run: Run::Local(count_failure_reports),
    ..CommandSpec::DEFAULT
};

fn meet(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let cluster = cluster_or_group(cx.server)?;
    if args.len() > 5 {
        return Err(CommandError::subcommand_syntax(args));
    }
    let text = |index: usize| String::from_utf8_lossy(args.at(index)).into_owned();
    let number = |index: usize, kind: &str| {
        let invalid =
            || CommandError::text(format!("Invalid {kind} port specified: {}", text(index)));
        parse_i64(args.at(index)).ok_or_else(invalid)
    };
    let in_range = |port: i64| u16::try_from(port).ok().filter(|port| *port > 0);
    let base_port = number(3, "base")?;
    let port = in_range(base_port).ok_or(CommandError::err("Port number is out of range"))?;
    let bus_port = match args.get(4) {
        Some(_) => number(4, "bus")?,
        None => base_port + i64::from(BUS_PORT_OFFSET),
    };
    let bus_port =
        in_range(bus_port).ok_or(CommandError::err("Cluster bus port number is out of range"))?;
    let ip: IpAddr = text(2).parse().map_err(|_| {
        CommandError::text(format!("Invalid node address specified: {}:{}", text(2), text(3)))
    })?;
    tracing::info!("Cluster meet {ip}:{port} (user request from '{}').", cx.client.info.addr);
    cluster.with(|cluster, now| cluster.meet(now, ip, port, bus_port));
    cx.reply.ok();
    Ok(())
}

fn forget(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if let Some((consensus, node)) = cx.server.consensus().zip(NodeId::parse(args.at(2))) {
        consensus.check_removable(&node)?;
    }
    cluster_or_group(cx.server)?.with(|cluster, now| cluster.forget(now, args.at(2)))?;
    cx.reply.ok();
    Ok(())
}

fn reset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let cluster = cluster_or_group(cx.server)?;
    let hard = match args.get(2) {
        None => false,
        Some(_) if args.len() > 3 => return Err(CommandError::subcommand_syntax(args)),
        Some(_) if args.is(2, "hard") => true,
        Some(_) if args.is(2, "soft") => false,
        Some(_) => return Err(CommandError::Syntax),
    };
    if cx.client.flags.intersects(ClientFlags::REPLAY) {
        return discard_replica_data(cx);
    }
    if let Some(consensus) = cx.server.consensus() {
        consensus.check_removable(cluster.map().my_id())?;
    }
    prepare_to_leave_shard(cx)?;
    let (has_keys, had_peers) = (has_keys(cx), cluster.map().has_other_nodes());
    let was_replica = cluster.with(|cluster, now| {
        let was_replica = cluster.myself().is_replica();
        cluster.reset(now, hard, has_keys).map(|()| was_replica)
    })?;
    if cx.server.replication.role().term().is_some() {
        request_role(cx.server, &mut cx.ks.effects.log, Role::Primary(None));
    }
    if had_peers {
        disconnect_subscribers(cx);
    }
    if let Some(Err(error)) = cx.server.consensus().map(|consensus| consensus.leave_cluster()) {
        tracing::warn!("CLUSTER RESET: {error}");
    }
    apply_cluster_role(cx.server, &mut cx.ks.effects.log);
    if cx.server.is_cluster() {
        forget_indexes(cx.server, &mut cx.ks);
    }
    if was_replica {
        return discard_replica_data(cx);
    }
    cx.reply.ok();
    Ok(())
}

/// Makes the clients that expect messages from other nodes subscribe elsewhere. In a cluster, the
/// subscribers of shard channels are notified that their slots have moved.
fn disconnect_subscribers(cx: &Cx<'_>) {
    let has = |count: &AtomicU32| count.load(Ordering::Relaxed) > 0;
    for client in cx.server.clients.list() {
        if has(&client.channels)
            || has(&client.patterns)
            || has(&client.shard_channels) && cx.server.is_group()
        {
            cx.server.kill_client(&client);
        }
    }
}

/// With strong consistency, makes sure that this node cannot be elected in the shard that it leaves.
fn prepare_to_leave_shard(cx: &Cx<'_>) -> CommandResult {
    check_no_import(cx)?;
    match cx.server.strong() {
        Some(consensus) if !cluster_or_group(cx.server)?.map().is_primary() => {
            Ok(consensus.renew_incarnation()?)
        }
        _ => Ok(()),
    }
}

/// With strong consistency, an import can complete without a further step by this node.
fn check_no_import(cx: &Cx<'_>) -> CommandResult {
    match cx.server.slot_migrations.is_any_running(true) {
        true => cx.server.check_not_strong("Leaving a shard during a slot import"),
        false => Ok(()),
    }
}

/// Deletes the keys of a replica that leaves its cluster shard, and replies `OK`.
///
/// Only the deletion is propagated. Valkey propagates the `CLUSTER` command itself, so a replayed
/// command also has only this effect. It must not remove the node from the cluster that it is in
/// now.
fn discard_replica_data(cx: &mut Cx<'_>) -> CommandResult {
    cx.ks.flush_all(false);
    cx.ks.propagate_as(|command| command.arg("FLUSHALL"));
    cx.reply.ok();
    Ok(())
}

fn replicate(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let cluster = cluster_or_group(cx.server)?;
    if args.len() > 3 {
        let no_one = args.len() == 4 && args.is(2, "no") && args.is(3, "one");
        if !no_one {
            return Err(CommandError::subcommand_syntax(args));
        }
        if cx.client.flags.intersects(ClientFlags::REPLAY) {
            return discard_replica_data(cx);
        }
        // A replication group has one shard.
        super::cluster(cx.server)?;
        prepare_to_leave_shard(cx)?;
        if cluster.with(|cluster, _| cluster.replicate_no_one()) {
            apply_cluster_role(cx.server, &mut cx.ks.effects.log);
            return discard_replica_data(cx);
        }
        cx.reply.ok();
        return Ok(());
    }
    check_no_import(cx)?;
    let has_keys = has_keys(cx);
    cluster.with(|cluster, _| cluster.replicate(args.at(2), has_keys))?;
    apply_cluster_role(cx.server, &mut cx.ks.effects.log);
    cx.reply.ok();
    Ok(())
}

fn failover(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    // A primary that is shutting down names its successor in the replication stream, which all
    // replicas receive. The other replicas ignore the command, and so does a server that replays it
    // from a file.
    let is_replicated = cx.client.flags.intersects(ClientFlags::REPLAY);
    let names_replica = args.len() == 5 && args.is(3, "replicaid") && is_replicated;
    let is_loading = || cx.server.status.is_rejecting(RejectReason::Loading);
    let is_named = || {
        let cluster = cx.server.cluster();
        cluster.is_some_and(|cluster| cluster.map().my_id().as_str().as_bytes() == args.at(4))
    };
    if names_replica && (is_loading() || !is_named()) {
        cx.reply.ok();
        return Ok(());
    }
    let cluster = cluster_or_group(cx.server)?;
    let mut mode =
        if names_replica { FailoverMode::PrimaryShutdown } else { FailoverMode::Coordinated };
    // TAKEOVER has precedence over FORCE.
    for index in 2..if names_replica { 2 } else { args.len() } {
        mode = match () {
            () if args.is(index, "takeover") => FailoverMode::Takeover,
            () if !args.is(index, "force") => return Err(CommandError::Syntax),
            () if mode == FailoverMode::Coordinated => FailoverMode::Force,
            () => mode,
        };
    }
    cx.server.check_promotable()?;
    // A coordinated failover waits for this replica to catch up.
    if let Some(consensus) = cx.server.strong().filter(|_| mode == FailoverMode::Force) {
        consensus.check_electable()?;
    }
    cluster.with(|cluster, now| cluster.start_manual_failover(now, mode))?;
    // With TAKEOVER, the node becomes a primary immediately.
    apply_cluster_role(cx.server, &mut cx.ks.effects.log);
    cx.reply.ok();
    Ok(())
}

fn set_config_epoch(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let cluster = super::cluster(cx.server)?;
    let epoch = int_arg(args, 2)?;
    cluster.with(|cluster, _| cluster.set_config_epoch(epoch))?;
    cx.reply.ok();
    Ok(())
}

fn bump_epoch(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let (epoch, bumped) =
        super::cluster(cx.server)?.with(|cluster, _| cluster.bump_epoch_command());
    let status = if bumped { "BUMPED" } else { "STILL" };
    cx.reply.simple(&format!("{status} {epoch}"));
    Ok(())
}

fn save_config(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    // Blocking on fsync is the purpose of this command.
    super::cluster(cx.server)?.save(true).map_err(|error| {
        CommandError::text(format!("error saving the cluster node config: {error}"))
    })?;
    cx.reply.ok();
    Ok(())
}

fn count_failure_reports(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let count = super::cluster(cx.server)?.with(|cluster, now| {
        let key = cluster.lookup_node(args.at(2))?;
        Ok::<_, AdminError>(cluster.count_failure_reports(now, key))
    })?;
    cx.reply.len_int(count);
    Ok(())
}
