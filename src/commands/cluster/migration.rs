//! Commands for atomic slot migration: CLUSTER MIGRATESLOTS, GETSLOTMIGRATIONS,
//! CANCELSLOTMIGRATIONS and SYNCSLOTS.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_base::protocol::{Args, escape_arg, parse_i64};
use tsubame_cluster::state::Cluster;
use tsubame_cluster::{ClusterHandle, NodeId, SlotSet};

use super::{cluster, slot_arg};
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};
use crate::migration::slots::start_slot_export;
use crate::server::Server;
use crate::server::member_auth;
use crate::server::slot_migrations::{
    DUPLICATE_IMPORT, MigrationState, RedisImport, SlotMigration, SlotRanges,
};
use crate::session::ClientFlags;

pub(super) static CLUSTER_CANCELSLOTMIGRATIONS: CommandSpec = CommandSpec {
    name: "cancelslotmigrations",
    summary: "Cancels the outgoing slot migrations of this node.",
    since: "9.0.0",
    complexity: "O(N), where N is the number of slot migration operations being cancelled.",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING).union(Flags::ALL_DBS),
    run: Run::Local(cancel_slot_migrations),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_GETSLOTMIGRATIONS: CommandSpec = CommandSpec {
    name: "getslotmigrations",
    summary: "Lists active and recent slot migrations.",
    since: "9.0.0",
    complexity: "O(N), where N is the number of active slot import and export jobs.",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    run: Run::Local(get_slot_migrations),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_MIGRATESLOTS: CommandSpec = CommandSpec {
    name: "migrateslots",
    summary: "Atomically migrates slots and their keys to other nodes.",
    since: "9.0.0",
    complexity: "O(N) where N is the total number of the slots between all start slot and end slot arguments.",
    group: Group::Cluster,
    arity: Arity::AtLeast(4),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING).union(Flags::ALL_DBS),
    args: &[Arg::block(
        "migration-group",
        &[
            Arg::pure_token("slotsrange-token", "SLOTSRANGE"),
            Arg::block("range", &[Arg::integer("start-slot"), Arg::integer("end-slot")]).multiple(),
            Arg::pure_token("node-token", "NODE"),
            Arg::string("node-id"),
            Arg::pure_token("noevict", "NOEVICT").optional(),
        ],
    )
    .multiple()],
    run: Run::Local(migrate_slots),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_SYNCSLOTS: CommandSpec = CommandSpec {
    name: "syncslots",
    summary: "Internal command that nodes exchange during a slot migration.",
    since: "9.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING),
    is_system: true,
    run: Run::Local(sync_slots),
    ..CommandSpec::DEFAULT
};

fn cancel_slot_migrations(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    if !cx.server.slot_migrations.cancel_exports() {
        return Err(CommandError::err("No migrations ongoing"));
    }
    cx.reply.ok();
    Ok(())
}

fn get_slot_migrations(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    let migrations = cx.server.slot_migrations.list(cx.server.slot_migration_log_len_max());
    let (reply, log_end) = (&mut cx.reply, cx.server.engine.oplog.end());
    reply.array(migrations.len());
    for migration in migrations {
        let progress = migration.progress();
        let fields = [
            ("name", migration.name.as_str()),
            ("operation", if migration.is_import { "IMPORT" } else { "EXPORT" }),
            ("slot_ranges", &format_ranges(&migration.ranges)),
            ("target_node", migration.target.as_str()),
            ("source_node", migration.source.as_str()),
        ];
        // A replica does not report the source and the target.
        let fields = if migration.is_on_primary { &fields[..3] } else { &fields };
        reply.map(fields.len() + 7);
        for (name, text) in fields {
            reply.bulk_str(name);
            reply.bulk_str(text);
        }
        for (name, seconds) in [
            ("create_time", migration.started_s),
            ("last_update_time", progress.last_update_s),
            ("last_ack_time", progress.last_ack_s),
        ] {
            reply.bulk_str(name);
            reply.int(seconds as i64);
        }
        reply.bulk_str("state");
        reply.bulk_str(progress.state.name());
        reply.bulk_str("message");
        reply.bulk_str(&progress.message);
        // There is no fork, so there is no copy-on-write memory.
        reply.bulk_str("cow_size");
        reply.int(0);
        reply.bulk_str("remaining_repl_size");
        reply.int(progress.remaining_bytes(log_end) as i64);
    }
    Ok(())
}

pub(super) fn format_ranges(ranges: &SlotRanges) -> String {
    ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(" ")
}

/// Checks that this node is a primary without importing or migrating slots.
pub(super) fn check_role(cluster: &Cluster) -> CommandResult {
    let message = match () {
        () if cluster.myself().is_replica() => "Slot migration can only be used on primary nodes.",
        () if !cluster.importing().is_empty() => "Slots are being manually imported",
        () if !cluster.migrating().is_empty() => "Slots are being manually migrated",
        () => return Ok(()),
    };
    Err(CommandError::err(message))
}

/// Parses slot ranges starting at `index` and advances it past them. Returns the ranges and the
/// node that owns all of them.
fn parse_ranges(
    cluster: &Cluster,
    args: &Args<'_>,
    index: &mut usize,
) -> Result<(SlotRanges, NodeId), CommandError> {
    let (mut ranges, mut owner) = (SlotRanges::new(), None);
    while args.get(*index).and_then(parse_i64).is_some() {
        let first = slot_arg(args, *index)?;
        if *index + 1 >= args.len() {
            return Err(CommandError::err("No end slot for final slot range"));
        }
        let last = slot_arg(args, *index + 1)?;
        if first > last {
            return Err(CommandError::text(format!(
                "Start slot number {first} is greater than end slot number {last}."
            )));
        }
        for slot in first..=last {
            let slot_owner = cluster
                .owner(slot)
                .ok_or_else(|| CommandError::text(format!("Slot {slot} has no node served.")))?;
            if *owner.get_or_insert(slot_owner) != slot_owner {
                return Err(CommandError::err("Requested slots span multiple shards"));
            }
        }
        if let Some((other, end)) = ranges.iter().find(|(a, b)| last >= *a && first <= *b) {
            return Err(CommandError::text(format!(
                "Slot range {first}-{last} overlaps with previous range {other}-{end}."
            )));
        }
        ranges.push((first, last));
        *index += 2;
    }
    match owner {
        Some(owner) => Ok((ranges, cluster.node(owner).id)),
        None => Err(CommandError::err("No slot ranges specified")),
    }
}

fn migrate_slots(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    start_exports(cx, &args.from(2), None)?;
    cx.reply.ok();
    Ok(())
}

/// Starts an export for each group of arguments. `first_name` is the name of the first one, if the
/// target has chosen it.
fn start_exports(cx: &Cx<'_>, args: &Args<'_>, mut first_name: Option<NodeId>) -> CommandResult {
    let migrations = &cx.server.slot_migrations;
    cluster(cx.server)?.with(|cluster, _| {
        check_role(cluster)?;
        cluster.check_can_export()?;
        let (mut requested, mut index) = (Vec::<SlotMigration>::new(), 0);
        while index < args.len() {
            // `valkey-cli --cluster-use-atomic-slot-migration` (9.1) includes the trailing NUL.
            if !args.is(index, "slotsrange") && !args.is(index, "slotsrange\0") {
                return Err(CommandError::Syntax);
            }
            index += 1;
            let (ranges, owner) = parse_ranges(cluster, args, &mut index)?;
            let me = cluster.myself().id;
            if owner != me {
                return Err(CommandError::err("Slots are not served by this node."));
            }
            let mut slots = ranges.iter().flat_map(|(first, last)| *first..=*last);
            let is_taken = |slot| cluster.grants_completed(std::iter::once(slot));
            if let Some(slot) = slots.find(|slot| migrations.is_exporting(*slot, is_taken)) {
                return Err(CommandError::text(format!("I am already migrating slot {slot}.")));
            }
            let overlaps = |(a, b): &(u16, u16)| {
                requested.iter().flat_map(|other| &other.ranges).any(|(c, d)| b >= c && a <= d)
            };
            if ranges.iter().any(overlaps) {
                return Err(CommandError::err("Slot ranges in migrations overlap"));
            }
            if index + 1 >= args.len() || !args.is(index, "node") {
                return Err(CommandError::Syntax);
            }
            let name = args.at(index + 1);
            if name.len() != NodeId::LEN {
                let name = escape_arg(name);
                return Err(CommandError::text(format!("Invalid node name: {name}")));
            }
            let known = NodeId::parse(name).filter(|id| cluster.find(id).is_some());
            let target = known.ok_or_else(|| {
                CommandError::text(format!("Unknown node name: {}", escape_arg(name)))
            })?;
            if target == me {
                return Err(CommandError::err("Target node can not be this node."));
            }
            index += 2;
            let forbids_eviction = index < args.len() && args.is(index, "noevict");
            index += usize::from(forbids_eviction);
            let is_requested = first_name.is_some();
            let name = first_name.take().unwrap_or_else(|| NodeId::random(&mut rand::rng()));
            let job = SlotMigration::new(name, false, ranges, (me, target));
            requested.push(SlotMigration { forbids_eviction, is_requested, ..job });
        }
        // Registered under the cluster lock, so that a concurrent command sees these jobs.
        requested.into_iter().for_each(|one| start_slot_export(cx.server, one));
        Ok(())
    })
}

/// Fails unless the client is a member or may run `CLUSTER MIGRATESLOTS`. The permission for
/// `SYNCSLOTS` alone must not allow a client to send keys to another node.
fn check_may_export(cx: &Cx<'_>) -> CommandResult {
    let is_allowed = cx.client.user.as_ref().is_some_and(|account| {
        cx.server.may_run(&account.user(), cx.client.db, &["CLUSTER", "MIGRATESLOTS"])
    });
    let message = "This user has no permissions to run the 'cluster|migrateslots' command";
    let is_allowed = is_allowed || member_auth::is_member(cx.server, cx.client);
    if is_allowed { Ok(()) } else { Err(CommandError::NoPerm(message.into())) }
}

/// Handles `EXPORT name SLOTSRANGE ... NODE id`, which a target sends for `CLUSTER MIGRATION`.
fn export_on_request(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    check_may_export(cx)?;
    let name = args.get(3).and_then(NodeId::parse).ok_or(CommandError::Syntax)?;
    let migrations = cx.server.slot_migrations.list(cx.server.slot_migration_log_len_max());
    // The target repeats a request after a connection error.
    if migrations.iter().all(|migration| migration.name != name) {
        start_exports(cx, &args.from(4), Some(name))?;
    }
    cx.reply.bulk_str(name.as_str());
    Ok(())
}

/// Tracks an import of our primary, as reported in the replication stream by Valkey or Redis. A
/// primary also tracks the imports that it replays from its own AOF, so that it can end those that
/// a restart interrupted.
fn apply_logged_import(cx: &mut Cx<'_>, args: &Args<'_>) -> Option<()> {
    let server = cx.server;
    let cluster = server.cluster().filter(|_| server.tracks_imports())?;
    let value_after = |token: &str| {
        let at = (3..args.len()).find(|index| args.is(*index, token))?;
        args.get(at + 1).map(|value| (at + 1, value))
    };
    if args.is(2, "conf") {
        let RedisImport { name, source, state: stage, ranges } =
            RedisImport::parse(value_after("asm-task")?.1)?;
        if stage != MigrationState::OnPrimary {
            end_import(server, cluster, &name, stage, b"");
        } else {
            start_import(server, cluster, name, source, ranges);
        }
    } else if args.is(2, "establish") {
        let (source, (first, _)) =
            (NodeId::parse(value_after("source")?.1)?, value_after("slotsrange")?);
        let slot = |index: usize| args.get(index).and_then(|_| slot_arg(args, index).ok());
        let ranges = (first..).step_by(2).map_while(|at| Some((slot(at)?, slot(at + 1)?)));
        start_import(
            server,
            cluster,
            NodeId::parse(value_after("name")?.1)?,
            source,
            ranges.collect(),
        );
    } else if args.is(2, "request-failover") {
        let (name, imports) =
            (NodeId::parse(value_after("name")?.1)?, server.slot_migrations.active_imports());
        imports.iter().find(|it| it.name == name)?.is_claimed.store(true, Ordering::Relaxed);
    } else if args.is(2, "finish") {
        let (name, state) = (NodeId::parse(value_after("name")?.1)?, value_after("state")?.1);
        let message = value_after("message").map_or(&b""[..], |it| it.1);
        end_import(server, cluster, &name, MigrationState::from_finish_name(state), message);
    }
    Some(())
}

fn start_import(
    server: &Server,
    cluster: &ClusterHandle,
    name: NodeId,
    source: NodeId,
    ranges: SlotRanges,
) {
    let migrations = &server.slot_migrations;
    let open = migrations.active_imports();
    // A snapshot may announce an import before the stream does. Redis also repeats its records.
    if open.iter().any(|open| open.name == name) {
        return;
    }
    let map = cluster.map();
    // A rewritten AOF has the job's name in the source field. In that case, use the current owner
    // of the slots as the source.
    let owner = ranges.first().and_then(|(first, _)| map.owner(*first)).filter(|_| source == name);
    let new = SlotMigration::on_primary(name, ranges, (*owner.unwrap_or(&source), *map.my_id()));
    let slots: SlotSet = new.slots().collect();
    // A primary never has two imports of the same slot, so it has lost track of the older one.
    for stale in open.iter().filter(|open| open.slots().any(|slot| slots.contains(slot))) {
        migrations.finish_primary_import(
            &stale.name,
            MigrationState::Failed,
            b"Superseded by a later import",
        );
    }
    // The primary has already deleted any old keys of these slots.
    new.slots().for_each(|slot| _ = cluster.take_pending_deletion(slot));
    cluster.save_pending_deletions();
    server.register_slot_migration(Arc::new(new));
}

fn end_import(
    server: &Server,
    cluster: &ClusterHandle,
    name: &NodeId,
    stage: MigrationState,
    message: &[u8],
) {
    let Some(ended) = server.slot_migrations.finish_primary_import(name, stage, message) else {
        return;
    };
    cluster.with_deferred_save(|cluster, _| cluster.close_imported_slots(ended.slots()));
    if stage != MigrationState::Success && server.replication.is_replica() {
        // Redis deletes the partial import only afterwards. If this replica is promoted in between,
        // it must delete the keys itself.
        let map = cluster.map();
        cluster.add_pending_deletions(
            &ended.slots().filter(|slot| !map.is_owned_by_my_shard(*slot)).collect(),
        );
        cluster.save_pending_deletions();
    } else if stage == MigrationState::Success && !server.status.is_replaying() {
        let offset = server.engine.oplog.end();
        cluster.with_deferred_save(|cluster, _| {
            cluster.record_primary_handoff(&ended.source, ended.slots(), offset)
        });
    }
    server.hide_importing_slots();
}

/// CLUSTER SYNCSLOTS. Handles ESTABLISH, the first command from the source node. The connection
/// then leaves the event loop, and the migration code handles the remaining commands. Also handles
/// EXPORT, with which a target asks this node to be the source.
fn sync_slots(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.client.flags.intersects(ClientFlags::REPLAY) {
        // Only the start, the claim and the end of an import matter here. Other records are ignored.
        _ = apply_logged_import(cx, args);
        return Ok(());
    }
    let cluster = cluster(cx.server)?;
    if args.is(2, "export") {
        return export_on_request(cx, args);
    }
    if !args.is(2, "establish") {
        let token = String::from_utf8_lossy(args.at(2)).to_uppercase();
        let is_known = [
            "SNAPSHOT-EOF",
            "REQUEST-PAUSE",
            "PAUSED",
            "REQUEST-FAILOVER",
            "FAILOVER-GRANTED",
            "ACK",
        ];
        return Err(match is_known.contains(&token.as_str()) {
            true => CommandError::text(format!(
                "CLUSTER SYNCSLOTS {token} should only be used by slot migration clients"
            )),
            false => CommandError::Syntax,
        });
    }
    let migrations = &cx.server.slot_migrations;
    let job = cluster.with(|cluster, now| {
        check_role(cluster)?;
        let (mut source, mut name, mut slot_ranges) = (None, None, None);
        let (mut index, mut forbids_eviction, mut is_requested) = (3, false, false);
        while index < args.len() {
            if args.is(index, "slotsrange") && slot_ranges.is_none() {
                index += 1;
                slot_ranges = Some(parse_ranges(cluster, args, &mut index)?);
                continue;
            }
            if args.is(index, "noevict") {
                (index, forbids_eviction) = (index + 1, true);
                continue;
            }
            if let Some(feed) = args.get(index + 1).filter(|_| args.is(index, "feed")) {
                check_has_feed(cx.server, feed)?;
                index += 2;
                continue;
            }
            if args.is(index, "requested") {
                (index, is_requested) = (index + 1, true);
                continue;
            }
            let id = args.get(index + 1).and_then(NodeId::parse).ok_or(CommandError::Syntax)?;
            let field = match () {
                () if args.is(index, "source") => &mut source,
                () if args.is(index, "name") => &mut name,
                () => return Err(CommandError::Syntax),
            };
            if field.replace(id).is_some() {
                return Err(CommandError::Syntax);
            }
            index += 2;
        }
        let (Some(source), Some(name), Some((ranges, owner))) = (source, name, slot_ranges) else {
            return Err(CommandError::Syntax);
        };
        let me = cluster.myself().id;
        let mut slots = ranges.iter().flat_map(|(first, last)| *first..=*last);
        let message = match () {
            () if cluster.find(&source).is_none() => "Target node does not know the source node",
            () if source == me => "Source node is target node itself",
            () if slots.any(|slot| migrations.is_migrating(slot, true)) => DUPLICATE_IMPORT,
            () if owner != source || !cluster.is_view_current(now) => {
                "Target node does not agree about current slot ownership"
            }
            () if !cluster.may_take_epoch() => "Target node has not heard from a standby replica",
            () => {
                let job = SlotMigration::new(name, true, ranges, (source, me));
                return Ok(SlotMigration { forbids_eviction, is_requested, ..job });
            }
        };
        Err(CommandError::err(message))
    })?;
    member_auth::start_import(cx.server, cx.client);
    cx.client.slot_import = Some(Arc::new(job));
    cx.client.set_flag(ClientFlags::REPLICA | ClientFlags::SLOT_IMPORT, true);
    Ok(())
}

/// Fails unless this node has a change feed of the source. The imported keys would drop out of it.
fn check_has_feed(server: &Server, selection: &[u8]) -> CommandResult {
    match server.config.change_feed.all().iter().any(|it| it.selection().as_bytes() == selection) {
        true => Ok(()),
        false => Err(CommandError::text(format!(
            "Target node lacks the setting change-feed \"{}\"",
            String::from_utf8_lossy(selection)
        ))),
    }
}
