//! Offloads an expensive command inside an `EXEC` or a script.
//!
//! The earlier commands of the transaction have already run, so this one cannot be parked like a
//! top-level command ([`super::offload`]). Instead the whole transaction detaches its keys
//! ([`super::detach`]) and is suspended while a thread runs the command. The worker serves its
//! other clients in the meantime. A transaction that cannot detach keeps its latches.

use std::sync::Arc;
use std::sync::mpsc::{TryRecvError, channel};
use std::thread;

use tsubame_base::protocol::{Args, Reply};
use tsubame_base::sys::TemporaryMemory;
use tsubame_storage::keyspace::Keyspace;
use tsubame_storage::stats::WorkerStats;

use super::call::{self, Origin};
use super::command_locks::StopReason;
use super::detach::KeyNames;
use super::executor::Executor;
use super::fiber::ResumePolicy;
use super::{hot_keys, tracking};
use crate::commands::{Command, CommandResult, Cx, Flags, Run, RunFn};
use crate::session::{Client, ClientFlags, Message};

/// Like [`call::call`], for a command inside a transaction. `list_keys` returns the transaction's
/// declared keys, or `None` if there are too many to detach.
#[inline]
pub(super) fn call(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
    list_keys: impl FnOnce(&Client) -> Option<KeyNames>,
) -> Result<(), StopReason> {
    let estimates_cost = matches!(command.spec.run, Run::OnShard(_) | Run::Extending(_));
    executor.can_offload_nested =
        estimates_cost && executor.time_slice.is_some() && !executor.is_exclusive();
    let mut result = call::call(executor, client, command, args, out, origin);
    executor.can_offload_nested = false;
    if let (Err(StopReason::Expensive), Run::OnShard(handler) | Run::Extending(handler)) =
        (&result, command.spec.run)
    {
        executor.detach(|| list_keys(client));
        call_expensive(executor, client, (command, handler), args, out, origin);
        result = Ok(());
    }
    executor.transaction.has_written |= command.is_write();
    result
}

/// Runs a command that is known to be expensive and records its statistics. A detached script stays
/// detached afterwards; an `EXEC` reattaches.
#[cold]
pub(super) fn call_expensive(
    executor: &mut Executor,
    client: &mut Client,
    (command, handler): (&'static Command, RunFn),
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) {
    if executor.time_slice.is_none() || executor.detached.is_none() && executor.held.holds_all() {
        // No other client could be served in the meantime, so run it on the worker. The command
        // holds all its locks, so the call cannot be stopped.
        _ = call::call(executor, client, command, args, out, origin);
        return;
    }
    let (start, reply_start) = (executor.ticks(), out.len());
    let result = execute_on_thread(executor, client, (command, handler), args, out, origin);
    if executor.server.durable_offset.holds_replies() {
        call::hold_reply_until_durable(executor, command, args);
    }
    call::finish_call(executor, client, command, args, out, result, (start, reply_start));
    if origin == Origin::Script {
        return;
    }
    if executor.hot_keys.is_active() && executor.hot_keys.should_sample() {
        hot_keys::sample(executor, (command, args), None, out, reply_start);
    }
    executor.reattach(client.id);
}

/// Runs the handler on a new thread, which borrows the transaction's latches and effects.
fn execute_on_thread(
    executor: &mut Executor,
    client: &mut Client,
    (command, handler): (&'static Command, RunFn),
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> CommandResult {
    let (mut detached, mut held) = (executor.detached.take(), executor.held.take_latches());
    let mut effects = std::mem::take(&mut executor.effects);
    // Keyspace hits and misses were already counted during cost estimation.
    let stats = WorkerStats::default();
    let (server, worker_id, now_ms) =
        (Arc::clone(&executor.server), executor.worker_id, executor.now_ms);
    let result = run_on_thread(executor, || {
        let (store, held) = match &mut detached {
            Some(detached) => (&detached.store, &mut detached.held),
            None => (&server.store, &mut held),
        };
        let mut ks = Keyspace::new(store, held, &mut effects, &stats, client.db, now_ms);
        (ks.expiry_policy, ks.writer_id) = (server.expired_key_policy(client, now_ms), client.id);
        (ks.no_touch, ks.is_script) =
            (client.flags.intersects(ClientFlags::NO_TOUCH), origin == Origin::Script);
        let reply = Reply::new(out, client.resp);
        let mut cx = Cx::for_offload(ks, reply, client, &server, command.spec, worker_id);
        let result = handler(&mut cx, args);
        if command.flags.intersects(Flags::READONLY) {
            tracking::track_reads(&mut cx, command, args);
        }
        if cx.ks.effects.log.needs_end_command() {
            call::propagate(&mut cx.ks, args, true);
        }
        result
    });
    (executor.detached, executor.held, executor.effects) = (detached, held, effects);
    executor.stats.dirty.add(stats.dirty.get());
    result
}

/// Runs `work` on a new thread and suspends the transaction until it finishes. Runs it on the
/// worker if no thread can be created.
fn run_on_thread<R: Send>(executor: &mut Executor, mut work: impl FnMut() -> R + Send) -> R {
    let (server, worker_id) = (Arc::clone(&executor.server), executor.worker_id);
    let (sender, results) = channel();
    // Memory that the thread leaves allocated is charged to the transaction when this function
    // returns.
    let allocated = &TemporaryMemory::default();
    let result = thread::scope(|scope| {
        let work = &mut work;
        let run = move || {
            let scratch = server.accounting.scratch_thread(allocated);
            let result = work();
            drop(scratch);
            sender.send(result).expect("the transaction waits for the result");
            server.post(worker_id, Message::Retry);
        };
        thread::Builder::new().name("offload".into()).spawn_scoped(scope, run).ok()?;
        loop {
            match results.try_recv() {
                Err(TryRecvError::Empty) => executor.suspend(ResumePolicy::OnWake),
                received => return received.ok(),
            }
        }
    });
    result.unwrap_or_else(work)
}
