//! Offloads expensive commands, such as the union of large sets, to a thread pool. Only commands on
//! the same keys wait for them.
//!
//! A handler estimates its cost before it changes anything, and returns early if the cost is high.
//! Its transaction then becomes long ([`super`]), and is suspended while the pool runs
//! the same handler on a scratch store with the command's entries. A top-level command is a
//! transaction of its own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{TryRecvError, channel};
use std::sync::{Arc, OnceLock};

use tsubame_base::protocol::Reply;
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_storage::keyspace::{Key, Keyspace};
use tsubame_storage::stats::WorkerStats;

use super::Writes;
use super::fiber::ResumePolicy;
use super::job_queue::JobQueue;
use super::thread_pool::{GrowingPool, Reservation};
use crate::dispatch::blocking;
use crate::dispatch::call::{Call, apply_client_settings, run_in_context};
use crate::dispatch::executor::Executor;
use crate::dispatch::tiering;
use crate::server::Server;
use crate::server::command::{CommandResult, Cx, Flags, Run, Stop};
use crate::session::Message;

/// The size of the pool, per worker. More threads would only take CPU time from the workers.
const THREADS_PER_WORKER: usize = 2;

/// Runs a command of a transaction, and releases its latches if the transaction is long.
#[inline]
pub(in crate::dispatch) fn call_nested(call: &mut Call<'_>) -> Result<(), Stop> {
    let result = call_or_offload(call);
    call.executor.transaction.record_writes(call.command.is_write(), Writes::Done);
    result.and_then(|()| call.executor.end_command())
}

/// Runs a command of a transaction. Offloads it if it is expensive, and repeats it after its cold
/// values have been read.
#[inline]
pub(in crate::dispatch) fn call_or_offload(call: &mut Call<'_>) -> Result<(), Stop> {
    let mut reads = tiering::NestedReads::start(call.executor);
    if call.command.spec.is_irreversible {
        debug_assert!(!call.executor.can_restart(), "an irreversible command needs the barrier");
        call.executor.keyspace(0).commit_changes();
    }
    loop {
        call.allow_offload(call.executor.can_become_long());
        match call.run() {
            Err(Stop::Offload) => match call.executor.lock_keys(call.command.is_write()) {
                Err(_) if call.executor.transaction.must_not_restart() => {
                    call.executor.transaction.pin();
                }
                locked => break locked.and_then(|()| run(call))?,
            },
            Err(Stop::LoadValues) => reads.fetch(call)?,
            result => break result?,
        }
    }
    reads.finish(call);
    Ok(())
}

/// Runs an expensive command on the pool, and records its statistics. The shards of its keys are
/// latched before and afterwards.
#[cold]
pub(in crate::dispatch) fn run(call: &mut Call<'_>) -> Result<(), Stop> {
    let reply_start = call.out.len();
    let (result, ticks) = execute(call)?;
    call.finish(result, call.executor.ticks().wrapping_sub(ticks), reply_start)
}

/// Like [`run`], but returns the result of the handler and its duration instead of recording them.
#[cold]
pub(in crate::dispatch) fn execute(call: &mut Call<'_>) -> Result<(CommandResult, u64), Stop> {
    let Call { ref mut executor, ref mut client, ref mut out, command, args, origin, .. } = *call;
    let (Run::OnShard(handler) | Run::Extending(handler)) = command.spec.run else {
        unreachable!("only OnShard and Extending commands are offloaded")
    };
    executor.lock_keys(command.is_write())?;
    let mut names: Vec<Box<[u8]>> = command.key_names(*args).map(|key| key.bytes.into()).collect();
    names.extend(client.cold_reads.iter().flat_map(|reads| &reads.linked_keys).cloned());
    let shards = executor.shards_of(names.iter().map(|name| Key::new(name).id()));
    let entries = executor.keyspace(0).detach_entries(names);
    executor.release_latches().expect("all keys are locked");

    let (server, worker, now_ms) =
        (&Arc::clone(&executor.server), executor.worker_id, executor.now_ms);
    // Keyspace hits and misses were already counted during the cost estimate.
    let (stats, mut effects) = (WorkerStats::default(), std::mem::take(&mut executor.effects));
    let (result, blocked, entries, ticks) = run_on_pool(executor, || {
        let start = server.clock.raw();
        let store = server.engine.store.new_scratch();
        let mut held = store.shards.held_without_barrier();
        let mut ks = Keyspace::new(&store, &mut held, &mut effects, &stats, client.db, now_ms);
        apply_client_settings(&mut ks, server, client, origin);
        let names = ks.move_into_scratch(entries);
        let (reply, spec, can_offload) = (Reply::new(out, client.resp), command.spec, false);
        let can_block = !origin.is_nested() && command.flags.intersects(Flags::BLOCKING);
        let mut cx =
            Cx { ks, reply, client, server, spec, worker, can_block, can_offload, blocked: None };
        let result = run_in_context(&mut cx, handler, command, args, origin);
        let entries = cx.ks.take_from_scratch(names);
        (result, cx.blocked, entries, server.clock.raw().wrapping_sub(start))
    });
    executor.effects = effects;
    executor.stats.dirty.add(stats.dirty.get());
    executor.transaction.idle_ticks = executor.transaction.idle_ticks.saturating_sub(ticks);

    executor.relatch(&shards, false);
    // A write can delete expired members, which only the scratch store has recorded.
    if stats.expired_fields.get() > 0 {
        executor.stats.expired_fields.add(stats.expired_fields.get());
        command
            .key_names(*args)
            .for_each(|key| server.engine.store.record_expired(key.hash, now_ms));
    }
    let mut ks = executor.keyspace(0);
    ks.writer_id = client.id;
    ks.reattach_entries(entries);
    executor.transaction.record_writes(command.is_write(), Writes::Done);
    if let Some(request) = blocked {
        blocking::block_client(call, request, call.executor.ticks().wrapping_sub(ticks));
    }
    Ok((result, ticks))
}

/// Like [`run_on_pool`], for a transaction that has locked all its keys and still holds latches.
/// The shards of all its keys are latched afterwards.
pub(in crate::dispatch) fn run_unlatched<R: Send>(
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
pub(in crate::dispatch) fn run_on_pool<R: Send>(
    executor: &mut Executor,
    work: impl FnOnce() -> R + Send,
) -> R {
    let (server, worker_id) = (Arc::clone(&executor.server), executor.worker_id);
    let Some(reservation) = reserve(server.worker_count()) else { return work() };
    let (sender, results) = channel();
    // Memory that the job leaves allocated is charged to the transaction when this function
    // returns.
    let allocated = &TemporaryMemory::<kind::Commands>::default();
    reservation.threads.in_place_scope(|scope| {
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
    /// For search queries, which may wait for the keys of a transaction.
    Search,
    /// For search commands that wait for other nodes, whose parts run on their `Search` pools.
    Coordinator,
}

/// The threads of a pool that mostly waits for the network.
const WAITING_THREADS: usize = 16;

/// Runs `work` on the pool without waiting for it. Runs it on the calling thread if the pool cannot
/// be created.
pub fn spawn_on_pool(
    server: &Arc<Server>,
    kind: Pool,
    work: impl FnOnce(&Server) + Send + 'static,
) {
    spawn_unless_claimed(server, kind, Arc::default(), work);
}

/// Like [`spawn_on_pool`]. Sets `is_claimed` when the work starts, and drops the work if it was set.
pub fn spawn_unless_claimed(
    server: &Arc<Server>,
    kind: Pool,
    is_claimed: Arc<AtomicBool>,
    work: impl FnOnce(&Server) + Send + 'static,
) {
    static POOLS: [JobQueue; 4] = [const { JobQueue::new() }; 4];
    let (server, workers) = (Arc::clone(server), server.worker_count());
    let is_obsolete = is_claimed.clone();
    let job = move || {
        if is_claimed.swap(true, Ordering::Relaxed) {
            return;
        }
        let allocated = TemporaryMemory::<kind::Commands>::default();
        let _scratch = server.memory.accounting.scratch_thread(&allocated);
        work(&server);
    };
    let (name, threads_max) = match kind {
        Pool::Offload => {
            let Some(reservation) = reserve(workers) else { return job() };
            return reservation.threads.spawn(move || {
                let _reservation = reservation;
                job();
            });
        }
        Pool::Archive => ("archive-query", WAITING_THREADS),
        Pool::Coordinator => ("cluster-query", WAITING_THREADS + workers),
        Pool::Search => ("search-query", THREADS_PER_WORKER * workers + 2),
    };
    POOLS[kind as usize].spawn(name, threads_max, Box::new(job), is_obsolete);
}

/// Reserves a place for a job in the offload pool. Returns `None` if its threads fail to start.
fn reserve(worker_count: usize) -> Option<Reservation<'static>> {
    static POOL: OnceLock<GrowingPool> = OnceLock::new();
    let pool = POOL.get_or_init(|| GrowingPool::new("offload", THREADS_PER_WORKER * worker_count));
    let log = |error: &_| {
        tracing::warn!("Failed to start the threads for expensive commands: {error}");
    };
    pool.reserve().inspect_err(log).ok()
}
