//! Offloads expensive commands, such as the union of large sets, to a thread pool. Only commands on
//! the same keys wait for them.
//!
//! A handler estimates its cost before it changes anything, and returns early if the cost is high.
//! Its transaction then becomes long ([`super::transaction`]), and is suspended while the pool runs
//! the same handler on a scratch store with the command's entries. A top-level command is a
//! transaction of its own.

use std::sync::mpsc::{TryRecvError, channel};
use std::sync::{Arc, OnceLock};

use rayon_core::{ThreadPool, ThreadPoolBuilder};
use tsubame_base::protocol::{Args, Reply};
use tsubame_base::sys::TemporaryMemory;
use tsubame_storage::keyspace::{Key, Keyspace};
use tsubame_storage::stats::WorkerStats;

use super::call::{self, Origin};
use super::command_locks::StopReason;
use super::executor::Executor;
use super::fiber::ResumePolicy;
use super::transaction::LockConflict;
use super::{blocking, cold_values, tracking};
use crate::server::command::{Command, CommandResult, Cx, Flags, Run};
use crate::server::{Client, Server};
use crate::session::{ClientFlags, Message};

/// The size of the pool, per worker. More threads would only take CPU time from the workers.
const THREADS_PER_WORKER: usize = 2;

/// Runs a command of a script or an `EXEC`, and offloads it if it is expensive.
#[inline]
pub(super) fn call_nested(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> Result<(), LockConflict> {
    let result = call_or_offload(executor, client, command, args, out, origin);
    executor.transaction.attempt.has_written |= command.is_write();
    result.and_then(|()| executor.end_command())
}

/// Repeats the call after its cold values have been read, or if it cannot be offloaded after all.
#[inline]
pub(super) fn call_or_offload(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> Result<(), LockConflict> {
    let (mut was_cold, tier) = (false, executor.server.engine.store.tier);
    let node_bytes_before = tier.map(|tier| tier.stats.read_node_bytes.get());
    if command.spec.is_irreversible {
        debug_assert!(!executor.can_restart(), "an irreversible command needs the barrier");
        executor.keyspace(0).commit_changes();
    }
    loop {
        executor.transaction.attempt.can_offload = executor.can_become_long();
        match call::call(executor, client, command, args, out, origin) {
            Ok(()) => break,
            Err(StopReason::Expensive) => match run(executor, client, command, args, out, origin) {
                Ok(()) => break,
                Err(_) if executor.transaction.attempt.is_non_restartable => {
                    executor.transaction.attempt.must_stay_short = true;
                }
                Err(conflict) => return Err(conflict),
            },
            Err(StopReason::Cold) => {
                cold_values::fetch_nested(executor, client, command, args)?;
                was_cold = true;
            }
            Err(_) => {
                return Err(executor.transaction.attempt.conflict.take().expect("a lock conflict"));
            }
        }
    }
    if let Some((tier, before)) = tier.zip(node_bytes_before) {
        if executor.effects.cold_values.failure.is_some() {
            return Err(LockConflict::FailedRead);
        }
        let read_bytes = tier.stats.read_node_bytes.get() - before;
        if read_bytes > 0 {
            cold_values::finish_node_reads(executor, client, (command, args), read_bytes);
        }
    }
    if was_cold {
        cold_values::finish_nested(executor, client, command, args);
    }
    Ok(())
}

/// Runs an expensive command on the pool, and records its statistics. The shards of its keys are
/// latched before and afterwards. On a conflict, the command has not run.
#[cold]
pub(super) fn run(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> Result<(), LockConflict> {
    let reply_start = out.len();
    let (result, ticks) = execute(executor, client, (command, args), out, origin)?;
    let start = executor.ticks().wrapping_sub(ticks);
    call::finish(executor, client, (command, args), out, result, origin, (start, reply_start));
    Ok(())
}

/// Like [`run`], but returns the result of the handler and its duration instead of recording them.
#[cold]
pub(super) fn execute(
    executor: &mut Executor,
    client: &mut Client,
    (command, args): (&'static Command, &Args<'_>),
    out: &mut Vec<u8>,
    origin: Origin,
) -> Result<(CommandResult, u64), LockConflict> {
    let (Run::OnShard(handler) | Run::Extending(handler)) = command.spec.run else {
        unreachable!("only OnShard and Extending commands are offloaded")
    };
    executor.transaction.attempt.will_write |= command.is_write();
    executor.lock_keys()?;
    let keys = command.keys(args).unwrap_or_default();
    let mut names: Vec<Box<[u8]>> = keys.iter().map(|key| args.at(key.index).into()).collect();
    names.extend(client.cold_reads.iter().flat_map(|reads| &reads.linked_keys).cloned());
    let ids: Vec<_> = names.iter().map(|name| Key::new(name).id()).collect();
    let entries = executor.keyspace(0).detach_entries(names);
    executor.release_latches().expect("all keys are locked");

    let (server, worker_id) = (Arc::clone(&executor.server), executor.worker_id);
    let (now_ms, is_nested) = (executor.now_ms, matches!(origin, Origin::Exec | Origin::Script));
    // Keyspace hits and misses were already counted during the cost estimate.
    let (stats, mut effects) = (WorkerStats::default(), std::mem::take(&mut executor.effects));
    let (result, blocked, entries, ticks) = run_on_pool(executor, || {
        let start = server.clock.raw();
        let store = server.engine.store.new_scratch();
        let mut held = store.shards.held_without_barrier();
        let mut ks = Keyspace::new(&store, &mut held, &mut effects, &stats, client.db, now_ms);
        (ks.expiry_policy, ks.writer_id) = (server.expired_key_policy(client, now_ms), client.id);
        ks.no_touch = client.flags.intersects(ClientFlags::NO_TOUCH);
        ks.is_script = origin == Origin::Script;
        let names = ks.move_into_scratch(entries);
        let reply = Reply::new(out, client.resp);
        let mut cx = Cx::for_offload(ks, reply, client, &server, command.spec, worker_id);
        cx.can_block = !is_nested && command.flags.intersects(Flags::BLOCKING);
        let result = cx.run(handler, args);
        if command.flags.intersects(Flags::READONLY) {
            tracking::track_reads(&mut cx, command, args);
        }
        if cx.ks.effects.log.needs_end_command() {
            call::propagate(&mut cx.ks, args, is_nested);
        }
        let entries = cx.ks.take_from_scratch(names);
        (result, cx.blocked, entries, server.clock.raw().wrapping_sub(start))
    });
    executor.effects = effects;
    executor.stats.dirty.add(stats.dirty.get());
    executor.transaction.idle_ticks = executor.transaction.idle_ticks.saturating_sub(ticks);

    executor.relatch(&executor.shards_of(&ids), false);
    let mut ks = executor.keyspace(0);
    ks.writer_id = client.id;
    ks.reattach_entries(entries);
    executor.transaction.attempt.has_written |= command.is_write();
    if let Some(request) = blocked {
        let start = executor.ticks().wrapping_sub(ticks);
        blocking::block_client(executor, client, command, args, request, (origin, start));
    }
    Ok((result, ticks))
}

/// Like [`run_on_pool`], for a transaction that has locked all its keys and still holds latches.
/// The shards of all its keys are latched afterwards.
pub(super) fn run_unlatched<R: Send>(
    executor: &mut Executor,
    work: impl FnOnce() -> R + Send,
) -> R {
    executor.release_latches().expect("all keys are locked");
    let result = run_on_pool(executor, work);
    executor.relatch_owned_keys();
    result
}

/// Runs `work` on the pool, and suspends the transaction until it has finished. Runs it on the
/// worker if the pool cannot be created.
pub(super) fn run_on_pool<R: Send>(executor: &mut Executor, work: impl FnOnce() -> R + Send) -> R {
    let (server, worker_id) = (Arc::clone(&executor.server), executor.worker_id);
    let Some(pool) = pool(Pool::Offload, server.worker_count()) else { return work() };
    let (sender, results) = channel();
    // Memory that the job leaves allocated is charged to the transaction when this function
    // returns.
    let allocated = &TemporaryMemory::default();
    pool.in_place_scope(|scope| {
        scope.spawn(move |_| {
            let scratch = server.memory.accounting.scratch_thread(allocated);
            let result = work();
            drop(scratch);
            sender.send(result).expect("the transaction waits for the result");
            server.post(worker_id, Message::Retry);
        });
        loop {
            match results.try_recv() {
                Err(TryRecvError::Empty) => executor.suspend(ResumePolicy::OnWake),
                received => return received.expect("the job sends its result"),
            }
        }
    })
}

/// A set of threads.
#[derive(Debug, Clone, Copy)]
pub enum Pool {
    /// For expensive commands.
    Offload,
    /// For queries that wait for the archive, so that they delay no expensive command.
    Archive,
}

const ARCHIVE_THREADS: usize = 16;

/// Runs `work` on the pool without waiting for it. Runs it on the calling thread if the pool cannot
/// be created.
pub fn spawn_on_pool(
    server: &Arc<Server>,
    kind: Pool,
    work: impl FnOnce(&Server) + Send + 'static,
) {
    let Some(pool) = pool(kind, server.worker_count()) else { return work(server) };
    let server = Arc::clone(server);
    pool.spawn(move || {
        let allocated = TemporaryMemory::default();
        let _scratch = server.memory.accounting.scratch_thread(&allocated);
        work(&server);
    });
}

/// Returns the pool, which is created on first use. A failure is retried on the next call.
fn pool(kind: Pool, worker_count: usize) -> Option<&'static ThreadPool> {
    static POOLS: [OnceLock<ThreadPool>; 2] = [const { OnceLock::new() }; 2];
    let slot = &POOLS[kind as usize];
    slot.get().or_else(|| {
        let (name, threads) = match kind {
            Pool::Offload => ("offload", THREADS_PER_WORKER * worker_count),
            Pool::Archive => ("archive-query", ARCHIVE_THREADS),
        };
        let builder = ThreadPoolBuilder::new().num_threads(threads);
        let built = builder.thread_name(move |_| name.to_owned()).build().inspect_err(|error| {
            tracing::warn!("Failed to start the threads for expensive commands: {error}");
        });
        built.ok().map(|pool| slot.get_or_init(|| pool))
    })
}
