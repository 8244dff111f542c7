//! CLUSTER MIGRATION of Redis 8.4, another interface to the migrations of `CLUSTER MIGRATESLOTS`.
//! The target receives the command, and a migration is called a *task*.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tsubame_base::CompactSort;
use tsubame_base::protocol::{Args, Reply};
use tsubame_cluster::NodeId;

use super::migration::{check_role, format_ranges};
use super::{cluster, disjoint_ranges};
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Flags, Group, ManualCx, Run,
};
use crate::migration::slots::request_export;
use crate::server::Server;
use crate::server::slot_migrations::{MigrationState, SlotMigration};

const SELECTOR: &[Arg] = &[Arg::string("task-id").token("ID"), Arg::pure_token("all", "ALL")];

pub(super) static CLUSTER_MIGRATION: CommandSpec = CommandSpec {
    name: "migration",
    summary: "Imports slots from another node, or shows or cancels slot migrations.",
    since: "8.4.0",
    complexity: "O(N) where N is the number of slots or migrations.",
    group: Group::Cluster,
    arity: Arity::AtLeast(4),
    flags: Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING).union(Flags::ALL_DBS),
    args: &[Arg::one_of(
        "subcommand",
        &[
            Arg::block("import", &[Arg::integer("start-slot"), Arg::integer("end-slot")])
                .token("IMPORT")
                .multiple(),
            Arg::one_of("cancel", SELECTOR).token("CANCEL"),
            Arg::one_of("status", SELECTOR).token("STATUS"),
        ],
    )],
    run: Run::Manual(migration),
    ..CommandSpec::DEFAULT
};

const UNKNOWN_ARGUMENT: CommandError = CommandError::err("unknown argument");

fn migration(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let server = cx.server;
    cluster(server)?;
    if args.is(2, "import") {
        let request = register_request(server, args)?;
        cx.reply.bulk_str(request.name.as_str());
        request_export(server, request);
    } else if args.is(2, "status") {
        let tasks = select_tasks(server, args)?;
        cx.reply.array(tasks.len());
        tasks.iter().for_each(|task| write_task(&mut cx.reply, server, task));
    } else if args.is(2, "cancel") {
        let tasks = select_tasks(server, args)?;
        cx.reply.len_int(tasks.into_iter().filter(|task| cancel(server, task)).count());
    } else {
        return Err(UNKNOWN_ARGUMENT);
    }
    Ok(())
}

fn wrong_arity() -> CommandError {
    CommandError::WrongArity("cluster|migration".to_owned())
}

fn register_request(server: &Server, args: &Args<'_>) -> Result<Arc<SlotMigration>, CommandError> {
    if args.len().is_multiple_of(2) {
        return Err(wrong_arity());
    }
    let (ranges, slots) = disjoint_ranges(&args.from(3))?;
    // The cluster lock keeps a concurrent command from requesting the same slots.
    cluster(server)?.with(|cluster, _| {
        check_role(cluster)?;
        let (me, mut source) = (cluster.myself().id, None);
        for slot in ranges.iter().flat_map(|(first, last)| *first..=*last) {
            let no_owner = || CommandError::text(format!("slot has no owner: {slot}"));
            let owner = cluster.node(cluster.owner(slot).ok_or_else(no_owner)?).id;
            if *source.get_or_insert(owner) != owner {
                return Err(CommandError::err("slots belong to different source nodes"));
            }
        }
        let is_own = CommandError::err("this node is already the owner of the slot range");
        let source = source.filter(|source| *source != me).ok_or(is_own)?;
        let overlaps = |task: &Arc<SlotMigration>| {
            task.is_import
                && !task.progress().state.is_finished()
                && task.slots().any(|slot| slots.contains(slot))
        };
        if all_tasks(server).iter().any(overlaps) {
            let text =
                format!("overlapping import exists for slot range: {}", format_ranges(&ranges));
            return Err(CommandError::text(text));
        }
        let name = NodeId::random(&mut rand::rng());
        let request = Arc::new(SlotMigration::new(name, true, ranges, (source, me)));
        server.slot_migrations.add_request(request.clone(), server.slot_migration_log_len_max());
        Ok(request)
    })
}

/// Returns the requests that have not become imports and the migrations, newest first.
fn all_tasks(server: &Server) -> Vec<Arc<SlotMigration>> {
    let mut requests = server.slot_migrations.requests();
    let migrations = server.slot_migrations.list(server.slot_migration_log_len_max());
    requests.retain(|request| {
        request.progress().state != MigrationState::Success
            && migrations.iter().all(|migration| migration.name != request.name)
    });
    let mut tasks = [migrations, requests].concat();
    tasks.compact_sort_by_key(|task| Reverse(task.started_s));
    tasks
}

/// Applies the arguments `ALL` or `ID task-id`.
fn select_tasks(server: &Server, args: &Args<'_>) -> Result<Vec<Arc<SlotMigration>>, CommandError> {
    let mut tasks = all_tasks(server);
    match args.len() {
        4 if args.is(3, "all") => {}
        5 if args.is(3, "id") => tasks.retain(|task| task.name.as_str().as_bytes() == args.at(4)),
        _ if args.is(3, "all") || args.is(3, "id") => return Err(wrong_arity()),
        _ => return Err(UNKNOWN_ARGUMENT),
    }
    Ok(tasks)
}

/// Returns `true` if the task was running. An import that is already claiming its slots completes.
fn cancel(server: &Server, task: &SlotMigration) -> bool {
    if !task.is_import {
        return task.cancel_export();
    }
    if task.is_on_primary || task.progress().state.is_finished() {
        return false;
    }
    // In this order, an import that begins meanwhile either sees the request or is found.
    if let Some(request) = server.slot_migrations.find_request(&task.name) {
        request.end_request(MigrationState::Cancelled, "");
    }
    if let Some(import) = server.slot_migrations.find_import(&task.name) {
        import.is_cancelled.store(true, Relaxed);
    }
    true
}

fn write_task(reply: &mut Reply<'_>, server: &Server, task: &SlotMigration) {
    let progress = task.progress();
    let was_cancelled = || {
        let request = server.slot_migrations.find_request(&task.name);
        task.is_cancelled.load(Relaxed)
            || request.is_some_and(|it| it.progress().state == MigrationState::Cancelled)
    };
    let state = match progress.state {
        MigrationState::Success => "completed",
        MigrationState::Cancelled => "canceled",
        MigrationState::Failed if was_cancelled() => "canceled",
        state => state.name(),
    };
    reply.map(12);
    for (name, text) in [
        ("id", task.name.as_str()),
        ("slots", &format_ranges(&task.ranges)),
        ("source", task.source.as_str()),
        ("dest", task.target.as_str()),
        ("operation", if task.is_import { "import" } else { "migrate" }),
        ("state", state),
        ("last_error", &progress.message),
    ] {
        reply.bulk_str(name);
        reply.bulk_str(text);
    }
    let [start_ms, update_ms] = [task.started_s, progress.last_update_s].map(|it| it as i64 * 1000);
    for (name, number) in [
        ("retries", 0),
        ("create_time", start_ms),
        ("start_time", start_ms),
        ("end_time", if progress.state.is_finished() { update_ms } else { -1 }),
        ("write_pause_ms", 0),
    ] {
        reply.bulk_str(name);
        reply.int(number);
    }
}
