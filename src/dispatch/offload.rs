//! Offloads expensive commands, such as the union of large sets, to their own threads. Only
//! commands on the same keys wait for them.
//!
//! A handler estimates its cost before it changes anything, and returns early if the cost is high.
//! The dispatcher then detaches the entries of the command's keys and releases their latches. A new
//! thread runs the same handler on a scratch store that holds those entries. Finally the worker
//! latches the shards again, reattaches the entries, commits the changes and replies to the client.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use tsubame_base::protocol::{Args, OwnedArgs, Reply, RespVersion, SharedPart};
use tsubame_base::shard::WakeSet;
use tsubame_base::shared_bytes::{LONG_BYTES, SharedBytes};
use tsubame_base::sys::TemporaryMemory;
use tsubame_storage::keyspace::{DetachedEntries, Effects, ExpiryPolicy, Key, KeyHint, Keyspace};
use tsubame_storage::stats::WorkerStats;

use super::call::{self, Origin, hold_reply_until_durable, propagate};
use super::detach::TransactionState;
use super::executor::{Busy, Executor};
use super::task::Task;
use super::{hot_keys, monitor, offload_nested, reservations, routing, tracking};
use crate::commands::{
    Command, CommandError, Completion, Cx, Flags, Outcome, PendingReply, Run, RunFn,
};
use crate::server::Server;
use crate::session::{Client, ClientFlags, ClientInfo, Message};

/// Maximum number of concurrently offloaded commands per worker. More threads would only take CPU
/// time from the workers.
const THREADS_PER_WORKER: usize = 2;

/// An offloaded command and everything that it needs on its thread.
struct OffloadJob {
    command: &'static Command,
    args: OwnedArgs,
    info: Arc<ClientInfo>,
    db: u16,
    resp: RespVersion,
    worker_id: usize,
    now_ms: u64,
    expiry_policy: ExpiryPolicy,
    no_touch: bool,
    is_logged: bool,
    entries: DetachedEntries,
    completion: Completion,
}

/// The outcome of an offloaded command, to be committed by the worker.
struct OffloadResult {
    db: u16,
    /// The ID of the client that made the changes.
    writer_id: u64,
    entries: DetachedEntries,
    effects: Effects,
    /// The number of changes, for the `dirty` counter.
    dirty: u64,
    output: Outcome,
    completion: Completion,
}

/// Offloads a command. The current keys must be loaded and their shards latched.
///
/// Returns [`Busy`] to park the client, both if the command has started and if it must be retried
/// later. Returns `Ok` if it ran as a transaction instead and has written its reply.
pub(super) fn start(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Busy> {
    let (lock_table, now_ms) = (&executor.server.store.lock_table, executor.now_ms);
    let has_starving_waiter = lock_table.starvation_guard.has_starving_waiter(now_ms);
    // A starving operation that needs the barrier, or needs all entries attached, has priority.
    // Running the command on the worker instead would not help: a series of expensive commands
    // could starve the barrier.
    let is_full =
        lock_table.offloaded_commands() >= THREADS_PER_WORKER * executor.server.worker_count();
    if has_starving_waiter && !lock_table.has_migrating()
        || executor.server.barrier_starvation.has_starving_waiter(now_ms)
        || is_full
        || reservations::is_reserved_by_other(executor, client)
    {
        return Err(Busy);
    }
    let keys = command.keys(args).unwrap_or_default();
    let key_names = keys.iter().map(|key| args.at(key.index).into()).collect();
    // With client-side caching, the reply must arrive before its invalidation. Retry the command as
    // a transaction, which defers push messages for its connection.
    let may_be_cached = command.flags.intersects(Flags::READONLY) && tracking::may_cache(client);
    if may_be_cached && !executor.is_transaction {
        executor.server.post(executor.worker_id, Message::Retry);
        return Err(Busy);
    }
    // The starving operation is also waiting for `MIGRATE`, whose target may be slow, so this
    // command does not wait for it.
    let thread = if has_starving_waiter || may_be_cached { None } else { spawn_thread(executor) };
    let Some(sender) = thread else {
        // Run it like a command inside a transaction, which is never parked.
        executor.transaction = TransactionState::default();
        executor.detach(|| Some(key_names));
        let (part, origin) = ((command, handler_of(command)), Origin::Exec);
        offload_nested::call_expensive(executor, client, part, args, out, origin);
        monitor::feed(executor, client, command, args);
        return Ok(());
    };
    let (pending_reply, completion) = PendingReply::new(executor.worker_id);
    let job = OffloadJob {
        command,
        args: OwnedArgs::copy(args),
        info: client.info.clone(),
        db: client.db,
        resp: client.resp,
        worker_id: executor.worker_id,
        now_ms: executor.now_ms,
        expiry_policy: executor.server.expired_key_policy(client, executor.now_ms),
        no_touch: client.flags.intersects(ClientFlags::NO_TOUCH),
        is_logged: executor.effects.log.is_enabled,
        entries: executor.keyspace(client.db).detach_entries(key_names),
        completion,
    };
    client.pending_reply = Some(pending_reply);
    sender.send(job).expect("the offload thread waits for its job");
    Err(Busy)
}

fn handler_of(command: &Command) -> RunFn {
    let (Run::OnShard(handler) | Run::Extending(handler)) = command.spec.run else {
        unreachable!("only OnShard and Extending commands estimate their cost")
    };
    handler
}

/// Spawns a thread that runs one job. Returns `None` if the thread cannot be created.
fn spawn_thread(executor: &Executor) -> Option<Sender<OffloadJob>> {
    let server = Arc::clone(&executor.server);
    let (sender, jobs) = channel::<OffloadJob>();
    let thread = std::thread::Builder::new().name("offload".into());
    let spawned = thread.spawn(move || {
        if let Ok(job) = jobs.recv() {
            let (allocated, worker_id) = (TemporaryMemory::default(), job.worker_id);
            let scratch = server.accounting.scratch_thread(&allocated);
            let result = job.run(&server);
            drop(scratch);
            server.post(worker_id, Message::Task(result.into_commit_task(allocated)));
        }
    });
    if let Err(error) = &spawned {
        tracing::warn!(
            "Failed to spawn a thread for an expensive command, other clients may be delayed: \
             {error}"
        );
    }
    spawned.is_ok().then_some(sender)
}

impl OffloadJob {
    fn run(self, server: &Arc<Server>) -> OffloadResult {
        let Self { command, args, info, db, resp, worker_id, now_ms, is_logged, .. } = self;
        let (handler, args) = (handler_of(command), args.view());
        let start = server.clock.raw();
        let store = server.store.new_scratch();
        let (mut held, mut effects) = (store.shards.held_without_barrier(), Effects::default());
        let stats = WorkerStats::default();
        effects.log.is_enabled = is_logged;
        let writer_id = info.id;
        let mut client = Client::proxy(info, None, db, resp);
        // The reply goes to the real client, so its output buffer limits apply.
        client.flags.set(ClientFlags::PROXY, false);
        let mut ks = Keyspace::new(&store, &mut held, &mut effects, &stats, db, now_ms);
        (ks.expiry_policy, ks.no_touch, ks.writer_id) =
            (self.expiry_policy, self.no_touch, writer_id);
        let key_names = ks.move_into_scratch(self.entries);
        let mut reply = Vec::new();
        let writer = Reply::new(&mut reply, resp);
        let mut cx = Cx::for_offload(ks, writer, &mut client, server, command.spec, worker_id);
        let result = handler(&mut cx, &args);
        if cx.ks.effects.log.needs_end_command() {
            propagate(&mut cx.ks, &args, false);
        }
        let entries = cx.ks.take_from_scratch(key_names);
        let ticks = server.clock.raw().wrapping_sub(start);
        let output = Outcome { result, reply: vec![SharedBytes::temporary(reply)], ticks };
        let (dirty, completion) = (stats.dirty.get(), self.completion);
        OffloadResult { db, writer_id, entries, effects, dirty, output, completion }
    }
}

impl OffloadResult {
    /// Returns the task that commits the result on a worker. `allocated` is the memory that the
    /// thread has left allocated; it counts towards `maxmemory` once the entries are reattached.
    fn into_commit_task(self, allocated: TemporaryMemory) -> Task {
        let mut allocated = Some(allocated);
        let mut this = Some(self);
        Task::new(move |executor| {
            let Some(Self { entries, .. }) = &this else { return Ok(()) };
            executor.keys.clear();
            executor.keys.extend(entries.names().iter().map(|name| KeyHint::new(&Key::new(name))));
            let set = routing::shards_of_current_keys(executor);
            let committed = executor.with_shards(&set, |executor| {
                let this = this.take().expect("the result is committed only once");
                this.reattach(executor)
            });
            executor.keys.clear();
            let (completion, output) = committed?;
            drop(allocated.take());
            executor.server.wake(WakeSet::ALL);
            completion.complete_with(&executor.server, output);
            Ok(())
        })
    }

    /// Reattaches the entries and merges the command's effects into the executor's. The shards must
    /// be latched.
    fn reattach(self, executor: &mut Executor) -> (Completion, Outcome) {
        let Self { db, writer_id, entries, mut effects, dirty, output, completion } = self;
        executor.stats.dirty.add(dirty);
        executor.effects.log.adopt(std::mem::take(&mut effects.log));
        executor.effects.events.append(&mut effects.events);
        executor.effects.garbage.append(&mut effects.garbage);
        executor.effects.latency_samples.append(&mut effects.latency_samples);
        let mut ks = executor.keyspace(db);
        ks.writer_id = writer_id;
        ks.reattach_entries(entries);
        (completion, output)
    }
}

/// Appends a reply to `out`. A large reply is shared instead of copied.
fn write_shared_reply(
    mut parts: Vec<SharedBytes>,
    out: &mut Vec<u8>,
    shared: &mut Vec<SharedPart>,
) {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    if len < LONG_BYTES {
        parts.iter().for_each(|part| out.extend_from_slice(part));
        return;
    }
    // A shared part must be followed by a byte in `out`, so copy the last byte.
    let at = out.len();
    if let Some(last) = parts.last_mut() {
        let end = last.len() - 1;
        out.push(last[end]);
        *last = last.slice(0..end);
    }
    shared.extend(parts.into_iter().map(|bytes| SharedPart { at, bytes }));
}

/// Writes the reply of an offloaded command and records its statistics, as if it had run on the
/// worker. Returns [`Busy`] if it has not finished.
pub(super) fn finish(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Busy> {
    let output = client.pending_reply.as_ref().and_then(PendingReply::outcome).cloned();
    let Some(Outcome { result, reply, ticks }) = output else { return Err(Busy) };
    client.pending_reply = None;
    client.set_flag(ClientFlags::EXPENSIVE, false);
    if result == Err(CommandError::Offload) {
        // The attempt was aborted. Run the command again from the start.
        executor.server.post(executor.worker_id, Message::Retry);
        return Err(Busy);
    }
    let reply_start = out.len();
    write_shared_reply(reply, out, &mut executor.shared_reply_parts);
    if executor.server.durable_offset.holds_replies() {
        hold_reply_until_durable(executor, command, args);
    }
    let start = executor.ticks().wrapping_sub(ticks);
    call::finish_call(executor, client, command, args, out, result, (start, reply_start));
    if executor.hot_keys.is_active() && executor.hot_keys.should_sample() {
        hot_keys::sample(executor, (command, args), None, out, reply_start);
    }
    Ok(())
}
