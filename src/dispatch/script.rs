//! Runs scripts and functions: acquires their locks and checks the commands that they call.
//!
//! A script is a restartable transaction (see [`super::transaction`]). It starts with the shards of
//! its declared keys latched. A command on another key adds that key to the lock set if it is free.
//! Otherwise the script is aborted, rolled back and run again.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tsubame_acl::DenialContext;
use tsubame_base::protocol::{Args, OwnedArgs, RespVersion};
use tsubame_base::shard::WakeSet;
use tsubame_scripting::{
    CallOutcome, Callee, Interrupt, LogLevel, ReplicationTargets, ScriptCall, ScriptFlags,
    ScriptHost, ScriptOutcome, ScriptResp, SlowFunction, UnknownCommand,
};
use tsubame_storage::keyspace::{Key, KeyHint};

use super::call::Origin;
use super::command_locks::CommandLocks;
use super::executor::Executor;
use super::fiber::BUSY_SLICE_US_MAX;
use super::transaction::LockConflict;
use super::{access, admission, blocked_values, monitor, offload, redirect, routing};
use crate::server::command::{
    Command, CommandError, CommandResult, CommandTable, FindScriptFn, Flags, Group, Run,
};
use crate::server::{Client, Server};
use crate::session::ClientFlags;

/// Maximum number of declared keys that are prefetched before a script runs.
const PREFETCHED_KEYS_MAX: usize = 16;

/// The client flags that the commands of a script inherit.
const INHERITED_FLAGS: ClientFlags = ClientFlags::NO_TOUCH
    .union(ClientFlags::READONLY)
    .union(ClientFlags::ASKING)
    .union(ClientFlags::IMPORT_SOURCE)
    .union(ClientFlags::TRACKING)
    .union(ClientFlags::CACHING);

/// With more declared keys than this, key lookups use binary search.
const LINEAR_SEARCH_KEYS_MAX: usize = 16;

/// How long a function runs before it appears in `FUNCTION STATS`. With one worker, no other client
/// could run that command any sooner.
const SLOW_FUNCTION_THRESHOLD: Duration = Duration::from_millis(1);

/// `TIME` advances in a busy script once in this many ticks. Valkey does so every 100,000 Lua
/// instructions.
const TICKS_PER_CLOCK_UPDATE: u32 = 100;

/// Returns the flags of a command for this call. The flags that a script declares override those of
/// `EVAL` or `FCALL`.
pub(super) fn effective_flags(server: &Server, command: &Command, args: &Args<'_>) -> Flags {
    let Run::Script { declared, .. } = command.spec.run else { return command.flags };
    let Some(script) = declared(&server.scripting, args) else { return command.flags };
    let replaced =
        Flags::STALE.union(Flags::DENYOOM).union(Flags::WRITE).union(Flags::MAY_REPLICATE);
    let mut flags = command.flags.difference(replaced);
    if script.allow_stale {
        flags = flags.union(Flags::STALE);
    }
    if !script.no_writes {
        flags = flags.union(Flags::WRITE);
        if !script.allow_oom {
            flags = flags.union(Flags::DENYOOM);
        }
    }
    flags
}

/// A script or function with its keys and arguments.
#[derive(Debug, Clone, Copy)]
struct ScriptInvocation<'a> {
    callee: &'a Callee,
    keys: &'a [&'a [u8]],
    args: &'a [&'a [u8]],
    /// The complete `EVAL` or `FCALL` request.
    command: &'a Args<'a>,
    /// Set for `EVAL_RO`, `EVALSHA_RO` and `FCALL_RO`.
    read_only: bool,
    /// The script was queued by `MULTI`.
    is_in_transaction: bool,
}

/// Returns the name of the command that kills `callee`.
fn kill_command(callee: &Callee) -> &'static str {
    if callee.is_function() { "FUNCTION KILL" } else { "SCRIPT KILL" }
}

/// Returns the error message for a killed script or function.
fn killed_message(callee: &Callee) -> &'static str {
    match callee.is_function() {
        true => "Script killed by user with FUNCTION KILL.",
        false => "Script killed by user with SCRIPT KILL.",
    }
}

/// Checks the conditions in a script's declared flags that the admission checks have not covered.
fn check_flags(executor: &Executor, flags: ScriptFlags, read_only: bool) -> CommandResult {
    let server = &executor.server;
    if flags.no_cluster && server.is_cluster {
        return Err(CommandError::err("Can not run script on cluster, 'no-cluster' flag is set."));
    }
    if !flags.allow_stale && server.is_stale() && !executor.transaction.attempt.must_finish() {
        return Err(CommandError::PrimaryDown);
    }
    if read_only && flags.declared && !flags.no_writes {
        return Err(CommandError::err(
            "Can not execute a script with write flag using *_ro command.",
        ));
    }
    Ok(())
}

/// Runs the script or function that the command names, and writes its reply.
pub(super) fn eval(
    locks: &mut CommandLocks<'_>,
    find: FindScriptFn,
    read_only: bool,
    out: &mut Vec<u8>,
) -> CommandResult {
    let server = locks.executor.server.clone();
    let argv = locks.args;
    let found = locks.executor.transaction.attempt.callee.take();
    let found =
        found.unwrap_or_else(|| find(&server.scripting, argv)).and_then(|(callee, key_count)| {
            check_flags(locks.executor, callee.flags(), read_only)?;
            Ok((callee, key_count))
        });
    let (callee, key_count) = match found {
        Ok(found) => found,
        Err(error) => {
            // Monitors see the call even though it fails.
            monitor::feed_always(locks.executor, locks.client, argv);
            return Err(error);
        }
    };
    let mut rest = SmallVec::<[&[u8]; 16]>::new();
    rest.extend(argv.from(3).iter());
    let (names, args) = rest.split_at(key_count);
    let is_top_level = locks.is_top_level;
    let invocation = &ScriptInvocation {
        callee: &callee,
        keys: names,
        args,
        command: argv,
        read_only,
        is_in_transaction: !is_top_level,
    };
    if let Callee::Script(script) = &callee {
        server.scripting.cache.touch(script);
    }
    let mut keys = SmallVec::<[Key<'_>; 8]>::new();
    keys.extend(
        names.iter().enumerate().map(|(n, key)| routing::cached_key(locks.executor, n, key)),
    );
    if locks.executor.transaction.time_slice.is_none() && !locks.executor.is_nested() {
        // Without a fiber the script cannot become long, and its lock set would grow without limit.
        locks.executor.effects.locks.needs_barrier = true;
    }
    let outcome = locks.run_restartable(|executor, client| {
        let reply_start = out.len();
        let mut result = run_locked(executor, client, out, invocation, &keys);
        if is_top_level && result.is_ok() {
            result = blocked_values::prepare_commit(executor).and(result);
        }
        if result.is_err() {
            out.truncate(reply_start);
        }
        server.close_if_misdirected(client, &out[reply_start..]);
        result
    })?;
    server.scripting.record_memory_usage(locks.executor.worker_id, &callee);
    match outcome {
        ScriptOutcome::Replied => Ok(()),
        ScriptOutcome::RepliedWithErrors(errors) => {
            let (stats, custom_errors) = (&locks.executor.stats, &errors.from_script);
            stats.errors.add(custom_errors.len() as u64);
            custom_errors.iter().for_each(|text| server.diagnostics.errors.add_custom(text));
            let failures = u64::from(errors.has_counted) + u64::from(!custom_errors.is_empty());
            record_failures(locks, failures);
            Ok(())
        }
        // The failed command inside the script has already counted the error.
        ScriptOutcome::Failed { counted: true } => {
            record_failures(locks, 1);
            Ok(())
        }
        ScriptOutcome::Failed { counted: false } => Err(CommandError::Replied),
    }
}

fn record_failures(locks: &mut CommandLocks<'_>, count: u64) {
    let command = locks.command;
    let add = |executor: &mut Executor| executor.stats.commands[command.id].failed.add(count);
    locks.executor.record_for_rollback(command, add);
}

/// Runs one attempt of a script, with the shards of its declared keys latched. Fails on a lock
/// conflict.
fn run_locked(
    executor: &mut Executor,
    client: &mut Client,
    out: &mut Vec<u8>,
    invocation: &ScriptInvocation<'_>,
    keys: &[Key<'_>],
) -> Result<ScriptOutcome, LockConflict> {
    monitor::feed_always(executor, client, invocation.command);
    if !invocation.is_in_transaction {
        executor.transaction.attempt.write_admission = None;
    }
    // Prefetch the declared keys while the Lua call is being set up.
    let lookups = || {
        let shards = &executor.server.engine.store.shards;
        // In a long `EXEC`, no shard is latched here.
        let keys = keys.iter().take(if executor.is_in_batch() { PREFETCHED_KEYS_MAX } else { 0 });
        keys.map(|key| (shards.data(&executor.held, shards.of_slot(key.slot)).db(client.db), key))
    };
    lookups().for_each(|(db, key)| db.prefetch_bucket(key.slot, key.hash));
    let server = executor.server.clone();
    // Move the user instead of cloning it: all workers would contend for its reference count.
    let user = client.user.take();
    let mut proxy = Client::proxy(client.info.clone(), user, client.db, RespVersion::Resp2);
    proxy.flags |= client.flags & INHERITED_FLAGS;
    proxy.tracking = client.tracking.clone();
    // `WAIT` in a script needs the client's last write offset.
    proxy.write_offset = client.write_offset;
    let resp = if client.is_resp3() { ScriptResp::Resp3 } else { ScriptResp::Resp2 };
    let call = ScriptCall { keys: invocation.keys, args: invocation.args, resp };
    let started = executor.ticks();
    lookups().for_each(|(db, key)| db.prefetch_entry(key.slot, key.hash));
    let slot = keys.first().map(|key| key.slot);
    let flags = invocation.callee.flags();
    let was_oom_at_start = executor.eviction.is_oom && !flags.allow_oom;
    let idle_ticks = executor.transaction.idle_ticks;
    let (args, inner_keys) = std::mem::take(&mut executor.buffers.script_buffers);
    let mut host = Host {
        executor,
        client: proxy,
        invocation,
        declared_keys: keys,
        flags,
        is_replay: client.flags.intersects(ClientFlags::REPLAY),
        read_only: invocation.read_only || flags.no_writes,
        slot,
        args,
        keys: inner_keys,
        started,
        was_oom_at_start,
        idle_ticks,
        busy_tick_count: 0,
        sorted_keys: Vec::new(),
        has_written: false,
        is_in_function_stats: false,
        conflict: None,
    };
    let outcome = server.scripting.run(invocation.callee, &call, &mut host, out);
    server.scripting.running.finish(host.executor.executor_id());
    let (conflict, slot, commands) = (host.conflict.take(), host.slot, host.client.commands);
    if host.is_in_function_stats {
        *server.scripting.slow_functions[host.executor.executor_id()].lock() = None;
    }
    client.user = host.client.user.take();
    host.executor.buffers.script_buffers = (host.args, host.keys);
    executor.effects.log.is_muted = false;
    if executor.effects.log.has_unlogged_message {
        server.status.has_unlogged_writes.store(true, std::sync::atomic::Ordering::Relaxed);
    }
    if let Some(conflict) = conflict {
        return Err(conflict);
    }
    client.commands += commands;
    executor.script_slot = slot;
    Ok(outcome)
}

/// The server interface that a running script calls, for example through `redis.call`.
struct Host<'a> {
    executor: &'a mut Executor,
    /// A proxy for the calling client, so that `SELECT` in a script does not affect that client.
    client: Client,
    invocation: &'a ScriptInvocation<'a>,
    declared_keys: &'a [Key<'a>],
    flags: ScriptFlags,
    /// The script is replayed from a log, so its writes must not be refused.
    is_replay: bool,
    read_only: bool,
    /// In cluster mode, the slot that a script with a shebang line must stay in.
    slot: Option<u16>,
    args: OwnedArgs,
    /// The keys of the command that is being called.
    keys: Vec<KeyHint>,
    /// The tick at which the script started.
    started: u64,
    /// `maxmemory` was exceeded when the script started.
    was_oom_at_start: bool,
    /// The idle time of the transaction when the script started.
    idle_ticks: u64,
    /// The number of calls of [`ScriptHost::tick`] since the script became busy.
    busy_tick_count: u32,
    /// The declared keys in sorted order. Built on the first lookup, and only if there are many.
    sorted_keys: Vec<Key<'a>>,
    has_written: bool,
    /// The function is listed in `FUNCTION STATS`.
    is_in_function_stats: bool,
    /// The lock conflict that aborted this attempt.
    conflict: Option<LockConflict>,
}

impl ScriptHost for Host<'_> {
    fn call(&mut self, argv: &[&[u8]], resp: ScriptResp, reply: &mut Vec<u8>) -> CallOutcome {
        if self.conflict.is_some() {
            return CallOutcome::Abandoned;
        }
        let mut args = std::mem::take(&mut self.args);
        args.clear();
        argv.iter().for_each(|arg| args.push(arg));
        self.client.resp = match resp {
            ScriptResp::Resp2 => RespVersion::Resp2,
            ScriptResp::Resp3 => RespVersion::Resp3,
        };
        let end = self.run_command(&args.view(), reply);
        self.args = args;
        end
    }

    fn check_acl(&mut self, argv: &[&[u8]]) -> Result<bool, UnknownCommand> {
        let args = OwnedArgs::from_slices(argv.iter().copied());
        let command = lookup(&args.view()).map_err(|_| UnknownCommand)?;
        let Some(account) = &self.client.user else { return Ok(false) };
        let (server, db) = (&self.executor.server, self.client.db);
        Ok(account.is_unrestricted()
            || server.check_permission(&account.user(), db, command, &args.view(), []).is_ok())
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        level.write(message);
    }

    fn set_replication(&mut self, targets: ReplicationTargets) {
        // Replicas and the AOF read the same log, so selecting either one selects both.
        // Every write is replicated with strong consistency, and during a slot migration, which
        // would fail at a write that depends on an unlogged one.
        let server = &self.executor.server;
        self.executor.effects.log.is_muted = !targets.aof
            && !targets.replicas
            && server.strong().is_none()
            && !server.slot_migrations.is_any_running(false);
    }

    fn maybe_yield(&mut self) {
        if self.conflict.is_none() {
            self.yield_if_due();
        }
    }

    fn tick(&mut self) -> Interrupt {
        let elapsed_us = if self.conflict.is_none() { self.yield_if_due() } else { 0 };
        if self.client.is_killed() && self.executor.can_restart() {
            self.conflict = Some(LockConflict::Keys);
        }
        if self.conflict.is_some() {
            return Interrupt::Stop("abandoned");
        }
        let (server, elapsed_ms) = (&self.executor.server, elapsed_us / 1000);
        let running = &server.scripting.running;
        if running.is_killed(self.executor.executor_id()) {
            let message = killed_message(self.invocation.callee);
            tracing::info!("{message}");
            return Interrupt::Stop(message);
        }
        if running.is_busy()
            && let Some(slice) = &mut self.executor.transaction.time_slice
        {
            slice.duration_us = slice.duration_us.min(BUSY_SLICE_US_MAX);
        }
        if elapsed_ms < server.config.busy_reply_threshold.get().max(0) as u64 {
            return Interrupt::Continue;
        }
        let blocks_all = self.executor.effects.locks.owned().is_empty();
        if running.mark_busy(self.executor.executor_id(), blocks_all) {
            tracing::warn!(
                "Slow script detected: still in execution after {elapsed_ms} milliseconds. You can \
                 try killing the script using the {} command. Script name is: {}.",
                kill_command(self.invocation.callee),
                self.invocation.callee.name()
            );
            // Retry the waiting clients, so that they get `BUSY`.
            server.engine.store.lock_table.interrupt_waiters();
            server.wake(WakeSet::ALL);
        }
        self.busy_tick_count = self.busy_tick_count.wrapping_add(1);
        if self.busy_tick_count.is_multiple_of(TICKS_PER_CLOCK_UPDATE) {
            // A script that polls the clock must be able to terminate.
            self.executor.time.transaction_time_us = 0;
        }
        if self.is_stopped_by_shutdown() {
            return Interrupt::Stop("Script killed by the shutdown of the server.");
        }
        Interrupt::Continue
    }
}

/// Why a command called by a script was rejected.
enum CallError {
    Text(&'static str),
    Error(CommandError),
}

/// Converts a cluster redirect or `CLUSTERDOWN` to the error that a script receives. Scripts cannot
/// follow redirects.
fn redirect_to_script_error(error: CommandError, command: &Command) -> CommandError {
    match error {
        CommandError::ClusterDown("The cluster is down") => CommandError::text(format!(
            "Can not execute a command '{}' while the cluster is down",
            command.full_name
        )),
        CommandError::ClusterDown("The cluster is down and only accepts read commands") => {
            CommandError::text(format!(
                "Can not execute a write command '{}' while the cluster is down and readonly",
                command.full_name
            ))
        }
        _ => CommandError::err("Attempted to access a non local key in a cluster node"),
    }
}

fn lookup(args: &Args<'_>) -> Result<&'static Command, CallError> {
    let table = CommandTable::get();
    let command =
        table.find(args.at(0)).ok_or(CallError::Text("Unknown command called from script"))?;
    if !command.has_subcommands() || args.len() == 1 {
        return Ok(command);
    }
    super::admission::lookup(args).map_err(CallError::Error)
}

impl Host<'_> {
    /// Returns `true` if a shutdown ends this script with an error.
    ///
    /// A script that fails still commits its earlier writes, and an enclosing `EXEC` continues. A
    /// shutdown therefore fails only a script that has not written and is outside `EXEC`. Any other
    /// script delays a shutdown by signal, and the event loop abandons it on `SHUTDOWN NOSAVE`.
    fn is_stopped_by_shutdown(&self) -> bool {
        let server = &self.executor.server;
        if self.is_replay {
            // A log holds this script as one command, so no partial effects are propagated.
            return server.is_stopping();
        }
        let is_shutting_down = server.is_stopping() || server.status.has_shutdown_signal();
        is_shutting_down && !self.has_written && !self.invocation.is_in_transaction
    }

    /// Suspends the script if that is due. Returns its own run time in microseconds.
    fn yield_if_due(&mut self) -> u64 {
        let now = self.executor.ticks();
        if self.invocation.callee.is_function() && !self.is_in_function_stats {
            self.publish_running_function(now);
        }
        let idle_ticks = self.executor.transaction.idle_ticks.saturating_sub(self.idle_ticks);
        self.conflict = self.executor.yield_if_due(now).err();
        self.executor.micros(now.saturating_sub(self.started + idle_ticks))
    }

    /// Makes the function visible to `FUNCTION KILL` and, once it has run long enough, to
    /// `FUNCTION STATS`.
    fn publish_running_function(&mut self, now: u64) {
        let server = &self.executor.server;
        // Clients that are served while the function is suspended may query or kill it.
        server.scripting.running.mark_function(self.executor.executor_id());
        let age = Duration::from_nanos(self.executor.nanos(now.wrapping_sub(self.started)));
        if age < SLOW_FUNCTION_THRESHOLD {
            return;
        }
        self.is_in_function_stats = true;
        let since = Instant::now();
        *server.scripting.slow_functions[self.executor.executor_id()].lock() = Some(SlowFunction {
            name: self.invocation.callee.name().into(),
            command: self.invocation.command.iter().map(Box::from).collect(),
            started_at: since.checked_sub(age).unwrap_or(since),
        });
    }

    fn run_command(&mut self, args: &Args<'_>, reply: &mut Vec<u8>) -> CallOutcome {
        let command = match lookup(args) {
            Ok(command) => command,
            Err(call_error) => {
                self.reject(None, call_error, reply);
                return CallOutcome::Replied;
            }
        };
        if let Err(call_error) = self.check_command(command, args) {
            self.reject(Some(command), call_error, reply);
            return CallOutcome::Replied;
        }
        let result = self.begin_command(command, args).and_then(|()| {
            match self.check_slot_and_kill(command, args)? {
                Ok(()) => {
                    monitor::feed(self.executor, &self.client, command, args);
                    let Self { executor, client, .. } = self;
                    offload::call_nested(executor, client, command, args, reply, Origin::Script)
                }
                Err(call_error) => {
                    self.reject(Some(command), call_error, reply);
                    self.executor.end_command()
                }
            }
        });
        if result.is_err() {
            self.conflict = result.err();
            return CallOutcome::Abandoned;
        }
        // The instruction count hook sees a command as a few instructions however long it takes, so
        // check the time slice here.
        let is_due = self.executor.transaction.has_suspended
            || self.executor.is_time_slice_over(self.executor.time.last_end, 0);
        if is_due { CallOutcome::RepliedTickDue } else { CallOutcome::Replied }
    }

    /// Gives the script access to the keys of a command.
    #[inline]
    fn begin_command(&mut self, command: &Command, args: &Args<'_>) -> Result<(), LockConflict> {
        // The hint of the previous command points into the same buffer, so it must not stay.
        self.executor.nested_key_hint = None;
        match command.spec.run {
            _ if self.executor.effects.locks.covers_keyspace => return Ok(()),
            Run::Local(_) | Run::Container => return Ok(()),
            Run::OnShard(_) | Run::Extending(_) => {}
            _ => return Err(LockConflict::NeedsBarrier),
        }
        // A declared key is latched, with everything that its blocked clients need. Only a key lock
        // can keep a write from serving them.
        self.executor.nested_key_hint =
            command.single_key(args.len()).and_then(|at| self.find_declared(args.at(at)));
        let is_latched = self.executor.nested_key_hint.is_some()
            && !self.executor.transaction.is_long()
            && !(command.is_write() && self.executor.server.engine.store.lock_table.has_owners());
        if is_latched { Ok(()) } else { self.executor.begin_command(command, args) }
    }

    /// Performs the checks that need the keys of the command, or that must directly precede it.
    fn check_slot_and_kill(
        &mut self,
        command: &Command,
        args: &Args<'_>,
    ) -> Result<Result<(), CallError>, LockConflict> {
        if let Err(error) = self.check_slot_owner(command, args)
            && !self.may_continue_despite(&error, command)
        {
            if self.has_lost_slot(&error) && self.executor.can_restart() {
                // Roll back. The retry is then redirected as a whole.
                return Err(LockConflict::Keys);
            }
            return Ok(Err(CallError::Error(redirect_to_script_error(error, command))));
        }
        if command.is_write() {
            let running = &self.executor.server.scripting.running;
            if !running.try_start_write(self.executor.executor_id()) {
                return Ok(Err(CallError::Text(killed_message(self.invocation.callee))));
            }
            self.has_written = true;
        }
        Ok(Ok(()))
    }

    /// Returns a hint for `name` if it is a declared key.
    #[inline]
    fn find_declared(&mut self, name: &[u8]) -> Option<KeyHint> {
        let key = match self.declared_keys.len() {
            ..=LINEAR_SEARCH_KEYS_MAX => {
                *self.declared_keys.iter().find(|key| key.bytes == name)?
            }
            _ => self.binary_search_keys(name)?,
        };
        Some(KeyHint::new(&Key { bytes: name, ..key }))
    }

    #[cold]
    fn binary_search_keys(&mut self, name: &[u8]) -> Option<Key<'_>> {
        if self.sorted_keys.is_empty() {
            self.sorted_keys.extend(self.declared_keys);
            self.sorted_keys.sort_unstable_by_key(|key| key.bytes);
        }
        let at = self.sorted_keys.binary_search_by_key(&name, |key| key.bytes).ok()?;
        Some(self.sorted_keys[at])
    }

    /// In cluster mode, checks that this node serves the command's keys.
    fn check_slot_owner(&mut self, command: &Command, args: &Args<'_>) -> CommandResult {
        if !self.executor.server.is_cluster {
            return Ok(());
        }
        // Preserve the current keys of the top-level command.
        std::mem::swap(&mut self.executor.keys, &mut self.keys);
        routing::load_keys(self.executor, command, args);
        // A long script latches nothing for a command without keys, such as `SPUBLISH`.
        let is_latched = self.executor.is_in_batch();
        let checked = redirect::check(self.executor, &self.client, command, args, is_latched);
        std::mem::swap(&mut self.executor.keys, &mut self.keys);
        checked.map(|_| ())
    }

    /// Returns `true` if the script continues despite a cluster error. While a script runs, the
    /// cluster can go down, the node can be isolated or the slot can move. Failing a script that
    /// was admitted earlier would commit only part of its writes.
    fn may_continue_despite(&self, error: &CommandError, command: &Command) -> bool {
        let attempt = &self.executor.transaction.attempt;
        let was_allowed =
            attempt.was_cluster_writable || attempt.was_cluster_readable && !command.is_write();
        match error {
            _ if !was_allowed => false,
            CommandError::ClusterDown("The cluster is down") => {
                (self.must_finish() || !self.invocation.keys.is_empty()) && self.is_slot_local()
            }
            CommandError::ClusterDown("The cluster is down and only accepts read commands") => {
                self.must_finish() && self.is_slot_local()
            }
            // No node serves the slot any more.
            CommandError::ClusterDown(_) => {
                self.must_finish()
                    && self.executor.transaction.has_suspended
                    && self.keys.first().is_some_and(|key| self.was_admitted_for(key.slot))
            }
            CommandError::Moved { slot, .. } => {
                self.must_finish() && !self.executor.can_restart() && self.was_admitted_for(*slot)
            }
            _ => false,
        }
    }

    /// Returns `true` if the script has written, or if its `EXEC` writes in any case. An error
    /// caused by a change of the server's state would then commit only a part of the writes.
    fn must_finish(&self) -> bool {
        self.has_written
            || self.invocation.is_in_transaction && self.executor.transaction.attempt.must_finish()
    }

    /// Returns `true` if the script was admitted for the slot of the current command, or this node
    /// owns that slot.
    fn is_slot_local(&self) -> bool {
        let (Some(key), Some(cluster)) = (self.keys.first(), self.executor.server.sharding())
        else {
            return false;
        };
        let map = cluster.map();
        self.was_admitted_for(key.slot) || map.owner(key.slot) == Some(map.my_id())
    }

    /// Returns `true` if the slot of the script's declared keys has moved to another node. This
    /// does not apply to a `READONLY` client.
    fn has_lost_slot(&self, error: &CommandError) -> bool {
        let is_reader = self.client.flags.intersects(ClientFlags::READONLY);
        matches!(error, CommandError::Moved { slot, .. } if !is_reader && self.was_admitted_for(*slot))
    }

    fn was_admitted_for(&self, slot: u16) -> bool {
        self.invocation.keys.first().is_some_and(|key| Key::new(key).slot == slot)
    }

    fn reject(&mut self, command: Option<&Command>, call_error: CallError, reply: &mut Vec<u8>) {
        let error = match call_error {
            CallError::Text(text) => CommandError::err(text),
            CallError::Error(error) => error,
        };
        if let Some(command) = command {
            self.executor.record_for_rollback(command, |executor| {
                executor.stats.commands[command.id].rejected.add(1)
            });
        }
        super::call::write_error(self.executor, reply, &self.client, &error);
    }

    fn check_command(
        &mut self,
        command: &'static Command,
        args: &Args<'_>,
    ) -> Result<(), CallError> {
        if !command.spec.arity.accepts(args.len()) || matches!(command.spec.run, Run::Container) {
            return Err(CallError::Text("Wrong number of args calling command from script"));
        }
        let server = &self.executor.server;
        // Scripting commands stay forbidden even with the debug switch, because the Lua state is in
        // use.
        let allows_all_commands = command.spec.group != Group::Scripting
            && server.debug.scripts_allow_all_commands.load(Ordering::Relaxed);
        if command.flags.intersects(Flags::NOSCRIPT) && !allows_all_commands {
            return Err(CallError::Text("This Valkey command is not allowed from script"));
        }
        access::check(self.executor, &self.client, command, args, DenialContext::Script).map_err(
            |denied| {
                let text = format!("ACL failure in script: {}", denied.message());
                CallError::Error(CommandError::text(text))
            },
        )?;
        let server = &self.executor.server;
        // A script that has already written is allowed to finish.
        let is_first_write = !self.has_written && !self.is_replay;
        let needs_memory = || {
            let changes_value = command.is_write() && command.value_keys(args).next().is_some();
            command.flags.intersects(Flags::DENYOOM)
                || changes_value && super::cold_values::is_overdrawn(server)
        };
        if is_first_write && self.was_oom_at_start && needs_memory() {
            return Err(CallError::Error(CommandError::OutOfMemory));
        }
        if self.read_only && command.flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE)) {
            return Err(CallError::Text("Write commands are not allowed from read-only scripts."));
        }
        if is_first_write && command.is_write() {
            let admission = &mut self.executor.transaction.attempt.write_admission;
            let result = admission.get_or_insert_with(|| admission::check_script_write(server));
            result.clone().map_err(CallError::Error)?;
        }
        if !command.flags.intersects(Flags::STALE) && server.is_stale() && !self.must_finish() {
            return Err(CallError::Text("Can not execute the command on a stale replica"));
        }
        if server.is_cluster {
            self.check_same_slot(command, args)?;
        }
        Ok(())
    }

    /// In cluster mode, checks that a script with a shebang line stays in one slot, unless it
    /// declares `allow-cross-slot-keys`.
    fn check_same_slot(&mut self, command: &Command, args: &Args<'_>) -> Result<(), CallError> {
        let flags = self.flags;
        if !flags.declared || flags.allow_cross_slot_keys {
            return Ok(());
        }
        let keys = command.routing_keys(args).unwrap_or_default();
        let Some(slot) = keys.first().map(|key| Key::new(args.at(key.index)).slot) else {
            return Ok(());
        };
        if *self.slot.get_or_insert(slot) != slot {
            return Err(CallError::Text(
                "Script attempted to access keys that do not hash to the same slot",
            ));
        }
        Ok(())
    }
}
