//! CLUSTER subcommands that change slot ownership.

use std::time::{Duration, Instant};

use tsubame_base::protocol::{Args, OwnedArgs, parse_i64};
use tsubame_cluster::NodeId;
use tsubame_cluster::state::{AdminError, SetSlot};
use tsubame_storage::keyspace::Keyspace;

use super::{cluster, has_keys, keys_in_slot, range_arg, slot_arg};
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, ManualCx, PendingReply,
    Run, WaitReason,
};
use crate::migration::ask_node;
use crate::server::Server;
use crate::server::replication::ReplicaGoal;

/// How long CLUSTER SETSLOT waits for replicas if no TIMEOUT is given.
const DEFAULT_TIMEOUT_MS: u64 = 2000;

pub(super) static CLUSTER_ADDSLOTS: CommandSpec = CommandSpec {
    name: "addslots",
    summary: "Assigns unassigned slots to this node.",
    since: "3.0.0",
    complexity: "O(N) where N is the total number of hash slot arguments",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::integer("slot").multiple()],
    is_irreversible: true,
    run: Run::Exclusive(add_slots),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_ADDSLOTSRANGE: CommandSpec = CommandSpec {
    name: "addslotsrange",
    summary: "Assigns unassigned slot ranges to this node.",
    since: "7.0.0",
    complexity: "O(N) where N is the total number of the slots between the start slot and end slot arguments.",
    group: Group::Cluster,
    arity: Arity::AtLeast(4),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::block("range", &[Arg::integer("start-slot"), Arg::integer("end-slot")]).multiple()],
    is_irreversible: true,
    run: Run::Exclusive(add_slots_range),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_DELSLOTS: CommandSpec = CommandSpec {
    name: "delslots",
    summary: "Marks slots as unassigned in this node's view.",
    since: "3.0.0",
    complexity: "O(N) where N is the total number of hash slot arguments",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::integer("slot").multiple()],
    run: Run::Local(del_slots),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_DELSLOTSRANGE: CommandSpec = CommandSpec {
    name: "delslotsrange",
    summary: "Marks slot ranges as unassigned in this node's view.",
    since: "7.0.0",
    complexity: "O(N) where N is the total number of the slots between the start slot and end slot arguments.",
    group: Group::Cluster,
    arity: Arity::AtLeast(4),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::block("range", &[Arg::integer("start-slot"), Arg::integer("end-slot")]).multiple()],
    run: Run::Local(del_slots_range),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_FLUSHSLOTS: CommandSpec = CommandSpec {
    name: "flushslots",
    summary: "Unassigns all slots of this node.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    is_irreversible: true,
    run: Run::Exclusive(flush_slots),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_SETSLOT: CommandSpec = CommandSpec {
    name: "setslot",
    summary: "Changes the owner or the migration state of a slot.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::AtLeast(4),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    args: &[
        Arg::integer("slot"),
        Arg::one_of(
            "subcommand",
            &[
                Arg::string("importing").token("IMPORTING").display("node-id"),
                Arg::string("migrating").token("MIGRATING").display("node-id"),
                Arg::string("node").token("NODE").display("node-id"),
                Arg::pure_token("stable", "STABLE"),
            ],
        ),
        Arg::integer("timeout").token("TIMEOUT").optional().since("8.0.0"),
    ],
    history: &[("8.0.0", "New option `TIMEOUT`.")],
    is_irreversible: true,
    run: Run::Manual(set_slot),
    ..CommandSpec::DEFAULT
};

fn add_slots(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    change_slots(cx, &parse_slots(args)?, None, true)
}

fn del_slots(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    change_slots(cx, &parse_slots(args)?, None, false)
}

fn add_slots_range(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (slots, parse_error) = parse_ranges(args, "addslotsrange")?;
    change_slots(cx, &slots, parse_error, true)
}

fn del_slots_range(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (slots, parse_error) = parse_ranges(args, "delslotsrange")?;
    change_slots(cx, &slots, parse_error, false)
}

/// Adds or deletes `slots`. `parse_error` is an error in the arguments after those slots, and is
/// returned only if the slots themselves are valid.
fn change_slots(
    cx: &mut Cx<'_>,
    slots: &[u16],
    parse_error: Option<CommandError>,
    add: bool,
) -> CommandResult {
    cluster(cx.server)?.with(|cluster, _| {
        let all = slots.iter().copied();
        match parse_error {
            Some(parse_error) => {
                if add {
                    cluster.check_add_slots(all)?;
                } else {
                    cluster.check_del_slots(all)?;
                }
                Err(parse_error)
            }
            None if add => {
                cluster.add_slots(all.clone())?;
                cx.server.slot_migrations.assigned_slots.lock().insert_all(&all.collect());
                Ok(())
            }
            None => Ok(cluster.del_slots(all)?),
        }
    })?;
    if add {
        slots.iter().for_each(|slot| delete_stale_keys(cx.server, &mut cx.ks, *slot));
    }
    slots.iter().for_each(|slot| cx.server.workers.slot_stats.reset_slot(*slot));
    cx.reply.ok();
    Ok(())
}

fn parse_slots(args: &Args<'_>) -> Result<Vec<u16>, CommandError> {
    (2..args.len()).map(|index| slot_arg(args, index)).collect()
}

/// Returns the slots of all ranges before the first invalid one, and the error for that range. This
/// keeps the error precedence of Valkey, which validates each range before it parses the next.
fn parse_ranges(
    args: &Args<'_>,
    name: &str,
) -> Result<(Vec<u16>, Option<CommandError>), CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity(format!("cluster|{name}")));
    }
    let mut slots = Vec::new();
    for index in (2..args.len()).step_by(2) {
        match range_arg(args, index) {
            Ok(range) => slots.extend(range),
            Err(parse_error) => return Ok((slots, Some(parse_error))),
        }
    }
    Ok((slots, None))
}

fn flush_slots(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let cluster = cluster(cx.server)?;
    let has_keys = has_keys(cx);
    cluster.with(|cluster, _| cluster.flush_slots(has_keys))?;
    cx.reply.ok();
    Ok(())
}

/// CLUSTER SETSLOT. Runs under the barrier, so that no key is added between counting the keys and
/// assigning the slot.
fn set_slot(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.is_replay && !cx.server.is_cluster() {
        // A standalone server can replay the log of a cluster node.
        return Ok(());
    }
    let cluster = cluster(cx.server)?;
    if !cx.is_replay && cluster.with(|cluster, _| cluster.myself().is_replica()) {
        return Err(AdminError::SetSlotOnReplica.into());
    }
    let slot = slot_arg(args, 2)?;
    let (action, options_start) = match args.get(4) {
        Some(id) if args.is(3, "migrating") => (SetSlot::Migrating(id), 5),
        Some(id) if args.is(3, "importing") => (SetSlot::Importing(id), 5),
        Some(id) if args.is(3, "node") => (SetSlot::Node(id), 5),
        _ if args.is(3, "stable") => (SetSlot::Stable, 4),
        _ => {
            return Err(CommandError::err(
                "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
            ));
        }
    };
    let timeout_ms = timeout_ms_arg(args, options_start)?;
    let server = cx.server;
    if cx.is_replay {
        if server.replication.is_replica() && !server.status.is_replaying() {
            let offset = server.engine.oplog.end();
            cluster.with_deferred_save(|cluster, _| {
                cluster.apply_replicated_set_slot(slot, action, offset)
            });
        }
        return Ok(());
    }
    // Redis accepts a node as its own peer. Here, that migrates nothing, and imports from the owner.
    let (myself, owner) =
        (cluster.with(|it, _| it.myself().id), cluster.map().owner(slot).copied());
    match (action, owner.filter(|_| server.config.identity().is_redis())) {
        (SetSlot::Migrating(id), Some(owner)) if owner == myself && id == myself.as_bytes() => {
            cx.reply.ok();
            return Ok(());
        }
        (SetSlot::Importing(id), Some(owner)) if owner != myself && id == myself.as_bytes() => {
            let mut from_owner = OwnedArgs::copy(&args.first(4));
            from_owner.push(owner.as_bytes());
            args.from(5).iter().for_each(|option| from_owner.push(option));
            return set_slot(cx, &from_owner.view());
        }
        _ => {}
    }
    if matches!(action, SetSlot::Migrating(_) | SetSlot::Importing(_)) {
        server.check_no_cluster_feed("Moving a slot key by key")?;
    }
    // With an atomic migration in progress, it would be unclear which mechanism moved a slot.
    let migrations = &server.slot_migrations;
    match () {
        () if migrations.is_any_running(true) => {
            return Err(CommandError::err("Slot import in progress."));
        }
        () if migrations.is_any_running(false) => {
            return Err(CommandError::err("Slot export in progress."));
        }
        () => {}
    }
    let is_replicated = replicate_first(cx, args, (slot, action), timeout_ms)?;
    let is_top_level = cx.pending_reply.is_some();
    // Wait for offloaded commands: they would reattach entries to a slot that we no longer own.
    cx.with_barrier(|ks| {
        let (keys, before) = (keys_in_slot(ks, slot), cluster.map());
        let result = cluster.with(|cluster, _| {
            let result = cluster.set_slot(slot, action, keys);
            let myself = cluster.myself().id;
            if result.is_ok()
                && matches!(action, SetSlot::Node(id) if id == myself.as_str().as_bytes())
                && !(before.is_open(slot) || before.is_owned_by_my_shard(slot))
            {
                migrations.assigned_slots.lock().insert(slot);
            }
            result
        });
        delete_stale_keys(server, ks, slot);
        let map = cluster.map();
        if result.is_ok() && (map.is_open(slot) || map.is_owned_by_my_shard(slot)) {
            ks.propagate_empty_slot(slot);
            if is_top_level {
                ks.effects.log.end_transaction();
            }
        }
        if result.is_ok() && !is_replicated {
            // Propagate the command, so that a promoted replica can continue the migration.
            ks.propagate_as(|cmd| cmd.args(args.iter()));
        }
        result
    })??;
    cx.reply.ok();
    Ok(())
}

/// Propagates the command and waits for the replicas before it is applied, so that a replica can
/// continue the migration if this node fails. Also sends the search definitions to the target.
/// Returns `false` if there is nothing to wait for or the client cannot block.
fn replicate_first(
    cx: &mut ManualCx<'_>,
    args: &Args<'_>,
    (slot, action): (u16, SetSlot<'_>),
    timeout_ms: Option<u64>,
) -> Result<bool, CommandError> {
    let (server, worker) = (cx.server, cx.worker);
    let receiver = receiver_of_definitions(server, action);
    // With another owner, the target can get the definitions in a later exchange.
    let is_only_copy = receiver.is_some() && cluster(server)?.map().owner_ids().len() == 1;
    let Some(pending_reply) = &cx.pending_reply else {
        let text = "The target needs the search definitions first. Send this command outside MULTI";
        return if is_only_copy { Err(CommandError::err(text)) } else { Ok(false) };
    };
    if let Some(pending) = &pending_reply {
        // Keep the outcome. The command runs again if it has to wait for the barrier, and would
        // never finish on a busy server if it waited for the replicas each time.
        return pending.outcome().ok_or(WaitReason::Completion)?.result.clone().map(|()| true);
    }
    let (cluster, replicas) = (cluster(server)?, server.replication.count_acked(0, false));
    let map = cluster.map();
    // `redis-cli` also tells the other primaries of the new owner.
    let is_bystander = matches!(action, SetSlot::Node(id) if id != map.my_id().as_bytes())
        && !map.is_owned_by_my_shard(slot)
        && !map.is_open(slot);
    if is_bystander || replicas == 0 && receiver.is_none() {
        return Ok(false);
    }
    // With `TIMEOUT`, the client asks for all replicas.
    let accepts_receipts = timeout_ms.is_none() && cluster.read(|it| it.waits_for_replicas());
    let timeout_ms = timeout_ms.unwrap_or(match accepts_receipts {
        true => server.config.node_timeout_ms().max(DEFAULT_TIMEOUT_MS),
        false => DEFAULT_TIMEOUT_MS,
    });
    cx.with_barrier(|ks| {
        let keys = keys_in_slot(ks, slot);
        cluster.with(|cluster, _| cluster.check_set_slot(slot, action, keys))?;
        ks.effects.log.push(ks.db, args.iter());
        ks.effects.log.end_transaction();
        Ok::<(), CommandError>(())
    })??;
    let pending_reply = cx.pending_reply.as_deref_mut().expect("checked above");
    PendingReply::start_or_poll(pending_reply, worker, |completion| {
        let target = ReplicaGoal { offset: server.engine.oplog.end(), replicas, accepts_receipts };
        let (time_limit, started) = (Duration::from_millis(timeout_ms), Instant::now());
        let Some(address) = receiver else {
            server.replication.wait_for_replicas(target, time_limit, completion);
            return Ok(());
        };
        let command = server.search.catalog().merge_command(cluster.map().my_id());
        ask_node(server, address, (command, time_limit / 2), move |server, answer| {
            if let Err(cause) = answer {
                let text = format!("Failed to send the search definitions to the target: {cause}");
                if is_only_copy {
                    return completion.complete(server, Err(CommandError::text(text)));
                }
                tracing::warn!("CLUSTER SETSLOT: {text}");
            }
            match (replicas, time_limit.saturating_sub(started.elapsed())) {
                (0, _) => completion.complete(server, Ok(())),
                (_, rest) => server.replication.wait_for_replicas(target, rest, completion),
            }
        });
        Ok(())
    })?;
    Ok(true)
}

/// Returns the address of the target if it needs the search definitions before a slot moves: that is its
/// first slot, or the last one of this node. Otherwise they exchange them as owners.
fn receiver_of_definitions(server: &Server, action: SetSlot<'_>) -> Option<(String, u16)> {
    let (SetSlot::Migrating(id), true) = (action, server.search.catalog().has_entries()) else {
        return None;
    };
    let cluster = server.sharding()?;
    let (id, map) = (NodeId::parse(id).filter(|id| cluster.is_tsubame(id))?, cluster.map());
    let is_needed = !map.owner_ids().contains(&id) || map.owned_slots().len() == 1;
    map.address_of(&id, server.config.tls_replication.get()).filter(|_| is_needed)
}

/// Deletes keys that are still pending deletion from when this node lost the slot, so that they do
/// not reappear if it regains the slot.
fn delete_stale_keys(server: &Server, ks: &mut Keyspace<'_>, slot: u16) {
    if server.cluster().is_some_and(|cluster| cluster.take_pending_deletion(slot)) {
        ks.drop_slot(slot);
    }
}

/// Parses the TIMEOUT option, which limits the wait for replicas.
fn timeout_ms_arg(args: &Args<'_>, options_start: usize) -> Result<Option<u64>, CommandError> {
    let mut timeout_ms = None;
    for index in (options_start..args.len()).filter(|index| args.is(*index, "timeout")) {
        let value = args.get(index + 1).ok_or(CommandError::err("Missing timeout value"))?;
        match parse_i64(value) {
            None => {
                return Err(CommandError::err("timeout is not an integer or out of range"));
            }
            Some(..0) => return Err(CommandError::err("timeout is negative")),
            // No timeout.
            Some(0) => timeout_ms = Some(u64::MAX),
            Some(millis) => timeout_ms = Some(millis as u64),
        }
    }
    Ok(timeout_ms)
}
