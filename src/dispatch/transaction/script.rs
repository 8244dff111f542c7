//! Runs scripts and functions: acquires their locks and checks the commands that they call.
//!
//! A script is a restartable transaction (see [`super`]). It starts with the shards of its declared
//! keys latched. A command on another key adds that key to the lock set if it is free. Otherwise
//! the script is aborted, rolled back and run again. A rollback cannot restore the variables of a
//! library, so a function that changes them runs under the barrier.

use std::mem::take;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tsubame_acl::DenialContext;
use tsubame_base::protocol::{Args, RespVersion};
use tsubame_base::shard::WakeSet;
use tsubame_scripting::functions::StateChanged;
use tsubame_scripting::{
    CallOutcome, Callee, Interrupt, InvalidCommand, LogLevel, ScriptCall, ScriptFlags, ScriptHost,
    ScriptOutcome, ScriptResp, SlowFunction,
};
use tsubame_storage::keyspace::{Key, KeyHint, key_slot};

use super::ClusterAccess;
use super::fiber::BUSY_SLICE_US_MAX;
use super::offload;
use crate::dispatch::admission;
use crate::dispatch::admission::{access, redirect};
use crate::dispatch::call::{Call, Origin, write_error};
use crate::dispatch::executor::Executor;
use crate::dispatch::locking::routing;
use crate::dispatch::reporting::monitor;
use crate::dispatch::tiering;
use crate::server::Client;
use crate::server::command::{
    CommandError, CommandResult, CommandTable, FindScriptFn, Flags, Group, Run, Stop,
};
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

/// How long a script on a replica may delay commits that need this replica.
const COMMIT_DELAY_MS_MAX: u64 = 500;

const DELAYS_COMMITS: &str =
    "Script cancelled because it delays writes that need this replica. Run it on the primary.";

const DOWN: &str = "The cluster is down";
const DOWN_FOR_WRITES: &str = "The cluster is down and only accepts read commands";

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
    if flags.no_cluster && server.is_cluster() {
        return Err(CommandError::err("Can not run script on cluster, 'no-cluster' flag is set."));
    }
    if !flags.allow_stale && server.is_stale() && !executor.transaction.must_finish() {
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
#[inline(never)]
pub(in crate::dispatch) fn eval(
    call: &mut Call<'_>,
    find: FindScriptFn,
    read_only: bool,
) -> CommandResult {
    let (server, request) = (call.executor.server.clone(), call.args);
    let found = call.executor.transaction.attempt.callee.take();
    let (callee, key_count) = found
        .unwrap_or_else(|| find(&server.scripting, request))
        .and_then(|found| check_flags(call.executor, found.0.flags(), read_only).map(|()| found))
        // Monitors see the call even though it fails.
        .inspect_err(|_| monitor::feed_always(call.executor, call.client, request))?;
    let mut rest = SmallVec::<[&[u8]; 16]>::new();
    request.from(3).iter().for_each(|arg| rest.push(arg));
    let (names, args) = rest.split_at(key_count);
    if let Callee::Script(script) = &callee {
        server.scripting.cache.touch(script);
    }
    let mut keys = SmallVec::<[Key<'_>; 8]>::new();
    (0..key_count).for_each(|n| keys.push(routing::cached_key(call.executor, n, names[n])));
    // Without a fiber the script cannot become long, and its lock set would grow without limit.
    let needs_barrier = !call.executor.transaction.is_on_fiber()
        || callee.keyspace_use().is_expected()
        || callee.is_stateful();
    if needs_barrier && !call.executor.is_nested() {
        call.executor.effects.locks.needs_barrier = true;
    }
    let resp = if call.client.is_resp3() { ScriptResp::Resp3 } else { ScriptResp::Resp2 };
    let script_call = ScriptCall { keys: names, args, resp };
    let outcome = call.run_restartable(|call| {
        let reply_start = call.out.len();
        let mut result = run_locked(call, &callee, &script_call, &keys, read_only);
        if call.origin.is_top_level() && result.is_ok() {
            result = tiering::prepare_commit(call.executor).and(result);
        }
        if result.is_err() {
            call.out.truncate(reply_start);
        }
        server.close_if_misdirected(call.client, &call.out[reply_start..]);
        result
    })?;
    server.scripting.record_memory_usage(call.executor.worker_id, &callee);
    let failures = match outcome {
        ScriptOutcome::Replied => return Ok(()),
        ScriptOutcome::Failed { counted: false } => return Err(CommandError::Replied),
        // The failed command inside the script has already counted the error.
        ScriptOutcome::Failed { counted: true } => 1,
        ScriptOutcome::RepliedWithErrors(errors) => {
            call.executor.stats.errors.add(errors.from_script.len() as u64);
            errors.from_script.iter().for_each(|text| server.diagnostics.errors.add_custom(text));
            u64::from(errors.has_counted) + u64::from(!errors.from_script.is_empty())
        }
    };
    call.count_errors(failures, 0);
    Ok(())
}

/// Runs one attempt of a script, with the shards of its declared `keys` latched.
fn run_locked(
    call: &mut Call<'_>,
    callee: &Callee,
    script_call: &ScriptCall<'_>,
    keys: &[Key<'_>],
    read_only: bool,
) -> Result<ScriptOutcome, Stop> {
    let Call { ref mut executor, ref mut client, args: request, origin, .. } = *call;
    let has_barrier = executor.effects.locks.covers_keyspace;
    if !has_barrier && callee.is_stateful() {
        return Err(Stop::NeedsBarrier);
    }
    // Another client may have had the barrier since the lookup. A removed library has no state.
    if has_barrier
        && origin.is_top_level()
        && callee.is_outdated(&executor.server.scripting.functions)
    {
        return Err(Stop::Retry);
    }
    monitor::feed_always(executor, client, request);
    if origin.is_top_level() {
        executor.transaction.attempt.write_admission = None;
    }
    // Prefetch the declared keys while the Lua call is being set up. In a long `EXEC`, no shard is
    // latched here.
    let lookups = || {
        let keys = keys.iter().take(if executor.is_in_batch() { PREFETCHED_KEYS_MAX } else { 0 });
        keys.map(|key| (executor.shard(key.slot).db(client.db), key))
    };
    lookups().for_each(|(db, key)| db.prefetch_bucket(key.slot, key.hash));
    let (server, flags) = (executor.server.clone(), callee.flags());
    lookups().for_each(|(db, key)| db.prefetch_entry(key.slot, key.hash));
    // The client acts as a proxy, and is restored afterwards: `SELECT` in a script must not last.
    let Client { flags: client_flags, db, resp, commands, .. } = **client;
    let (cold_reads, dump) = (client.cold_reads.take(), client.dump.take());
    client.flags = client_flags & INHERITED_FLAGS | ClientFlags::PROXY;
    let script = Script {
        callee,
        keys,
        is_in_transaction: origin.is_nested(),
        is_replay: client_flags.intersects(ClientFlags::REPLAY),
        read_only: read_only || flags.no_writes,
        was_oom_at_start: executor.worker.eviction.pressure.refuses_writes() && !flags.allow_oom,
        limited_db: server.config.database_limits.is_set().then_some(db),
        slot: keys.first().map(|key| key.slot),
        command_keys: take(&mut executor.buffers.script_keys),
        sorted_keys: Vec::new(),
        has_written: false,
        uses_keyspace: false,
    };
    let mut host = Host {
        started: executor.ticks(),
        idle_ticks: executor.transaction.idle_ticks,
        executor,
        client,
        request,
        script,
        busy_tick_count: 0,
        delays_stream_since_ms: None,
        is_in_function_stats: false,
        stop: None,
    };
    let outcome = server.scripting.run(callee, has_barrier, script_call, &mut host, call.out);
    let Host { executor, client, script, stop, is_in_function_stats, .. } = &mut host;
    server.scripting.running.finish(executor.executor_id());
    if *is_in_function_stats {
        *server.scripting.slow_functions[executor.executor_id()].lock() = None;
    }
    (client.flags, client.db, client.resp) = (client_flags, db, resp);
    (client.cold_reads, client.dump) = (cold_reads, dump);
    executor.buffers.script_keys = take(&mut script.command_keys);
    let outcome = stop.take().map_or(outcome.map_err(|StateChanged| Stop::NeedsBarrier), Err);
    let outcome = outcome.inspect_err(|_| client.commands = commands)?;
    callee.keyspace_use().record(script.uses_keyspace);
    executor.script_slot = script.slot;
    Ok(outcome)
}

/// The server interface that a running script calls, for example through `redis.call`.
struct Host<'a> {
    executor: &'a mut Executor,
    client: &'a mut Client,
    /// The complete `EVAL` or `FCALL` request.
    request: &'a Args<'a>,
    script: Script<'a>,
    /// The tick at which the script started, and the idle time of the transaction at that tick.
    started: u64,
    idle_ticks: u64,
    /// The number of calls of [`ScriptHost::tick`] since the script became busy.
    busy_tick_count: u32,
    /// The run time at which the stream of the primary began to wait for the script.
    delays_stream_since_ms: Option<u64>,
    /// The function is listed in `FUNCTION STATS`.
    is_in_function_stats: bool,
    /// Why this attempt is being abandoned. A Lua error carries no Rust value, so the reason waits
    /// here until the script has unwound.
    stop: Option<Stop>,
}

/// What decides whether a running script may call a command.
struct Script<'a> {
    callee: &'a Callee,
    /// The declared keys.
    keys: &'a [Key<'a>],
    /// The script was queued by `MULTI`.
    is_in_transaction: bool,
    /// The script is replayed from a log, so its writes must not be refused.
    is_replay: bool,
    read_only: bool,
    /// `maxmemory` was exceeded when the script started.
    was_oom_at_start: bool,
    /// The database in which it has started, if any database has limits.
    limited_db: Option<u16>,
    /// In cluster mode, the slot that a script with a shebang line must stay in.
    slot: Option<u16>,
    /// In cluster mode, the keys of the command that is being called.
    command_keys: Vec<KeyHint>,
    /// The declared keys in sorted order. Built on the first lookup, and only if there are many.
    sorted_keys: Vec<Key<'a>>,
    has_written: bool,
    /// It has called a keyspace-wide command.
    uses_keyspace: bool,
}

impl ScriptHost for Host<'_> {
    fn call(&mut self, args: &Args<'_>, resp: ScriptResp, reply: &mut Vec<u8>) -> CallOutcome {
        if self.stop.is_some() {
            return CallOutcome::Abandoned;
        }
        let Self { executor, client, script, .. } = self;
        client.resp = match resp {
            ScriptResp::Resp2 => RespVersion::Resp2,
            ScriptResp::Resp3 => RespVersion::Resp3,
        };
        let Some(command) = CommandTable::get().resolve(args) else {
            let identity = executor.server.config.identity();
            let error = match CommandTable::get().find(args.at(0)) {
                _ if identity.is_redis() => {
                    CommandError::err("Unknown Redis command called from script")
                }
                Some(_) => admission::lookup_error(identity, args),
                None => CommandError::err("Unknown command called from script"),
            };
            write_error(executor, reply, client, &error);
            return CallOutcome::Replied;
        };
        let call = &mut Call::new(executor, client, command, args, reply, Origin::Script);
        if let Err(stop) = script.run_command(call) {
            self.stop = Some(stop);
            return CallOutcome::Abandoned;
        }
        // The instruction count hook sees a command as a few instructions however long it takes, so
        // check the time slice here.
        let is_due = executor.transaction.has_suspended()
            || executor.is_time_slice_over(executor.time.last_end, 0);
        if is_due { CallOutcome::RepliedTickDue } else { CallOutcome::Replied }
    }

    fn check_acl(&mut self, args: &Args<'_>) -> Result<bool, InvalidCommand> {
        let command = CommandTable::get().resolve(args).ok_or(InvalidCommand::Unknown)?;
        if !command.accepts(args) && self.executor.server.config.identity().is_redis() {
            return Err(InvalidCommand::WrongArity);
        }
        let Some(account) = &self.client.user else { return Ok(false) };
        let (server, db) = (&self.executor.server, self.client.db);
        Ok(account.is_unrestricted()
            || server.check_permission(&account.user(), db, command, args, []).is_ok())
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        level.write(message);
    }

    fn maybe_yield(&mut self) {
        self.yield_if_due();
    }

    fn tick(&mut self) -> Interrupt {
        let elapsed_ms = self.yield_if_due() / 1000;
        if self.client.is_killed() && self.executor.can_restart() {
            self.stop = Some(Stop::Conflict);
        }
        if self.stop.is_some() {
            return Interrupt::Stop("abandoned");
        } else if elapsed_ms > 0 && self.delays_commits(elapsed_ms) {
            return Interrupt::Stop(DELAYS_COMMITS);
        }
        let (server, callee) = (&self.executor.server, self.script.callee);
        let running = &server.scripting.running;
        if running.is_killed(self.executor.executor_id()) {
            tracing::info!("{}", killed_message(callee));
            return Interrupt::Stop(killed_message(callee));
        }
        if running.is_busy() {
            let slice = &mut self.executor.transaction.time_slice;
            slice.duration_us = slice.duration_us.min(BUSY_SLICE_US_MAX);
        }
        if elapsed_ms < server.config.busy_reply_threshold.get().max(0) as u64 {
            return Interrupt::Continue;
        }
        let blocks_all = self.executor.effects.locks.owned().is_empty();
        if running.mark_busy(self.executor.executor_id(), blocks_all) {
            tracing::warn!(
                "Slow script detected: still in execution after {elapsed_ms} milliseconds. You can \
                 try killing the script using the {} KILL command. Script name is: {}.",
                if callee.is_function() { "FUNCTION" } else { "SCRIPT" },
                callee.name()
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

impl Host<'_> {
    /// Returns `true` if the script has kept a replica from confirming writes for too long. A replica
    /// that the shard can spare leaves the in-sync set instead.
    fn delays_commits(&mut self, elapsed_ms: u64) -> bool {
        let server = &self.executor.server;
        let Some(consensus) = server.strong().filter(|_| !self.script.is_replay) else {
            return false;
        };
        if server.replication.received.load(Ordering::Relaxed) <= server.engine.oplog.end() {
            self.delays_stream_since_ms = None;
            return false;
        }
        elapsed_ms >= *self.delays_stream_since_ms.get_or_insert(elapsed_ms) + COMMIT_DELAY_MS_MAX
            && !self.executor.transaction.must_finish()
            && consensus.is_needed_for_commits()
    }

    /// Returns `true` if a shutdown ends this script with an error.
    ///
    /// A script that fails still commits its earlier writes, and an enclosing `EXEC` continues. A
    /// shutdown therefore fails only a script that has not written and is outside `EXEC`. Any other
    /// script delays a shutdown by signal, and the event loop abandons it on `SHUTDOWN NOSAVE`.
    fn is_stopped_by_shutdown(&self) -> bool {
        let server = &self.executor.server;
        if self.script.is_replay {
            // A log holds this script as one command, so no partial effects are propagated.
            return server.is_stopping();
        }
        let is_shutting_down = server.is_stopping() || server.status.has_shutdown_signal();
        is_shutting_down && !self.script.has_written && !self.script.is_in_transaction
    }

    /// Suspends the script if that is due. Returns its own run time in microseconds.
    fn yield_if_due(&mut self) -> u64 {
        if self.stop.is_some() {
            return 0;
        }
        let now = self.executor.ticks();
        if self.script.callee.is_function() && !self.is_in_function_stats {
            self.publish_running_function(now);
        }
        let idle_ticks = self.executor.transaction.idle_ticks.saturating_sub(self.idle_ticks);
        self.stop = self.executor.yield_if_due(now).err();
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
            name: self.script.callee.name().into(),
            command: self.request.iter().map(Box::from).collect(),
            started_at: since.checked_sub(age).unwrap_or(since),
        });
    }
}

impl Script<'_> {
    /// Checks and runs a command, and writes its reply or error.
    fn run_command(&mut self, call: &mut Call<'_>) -> Result<(), Stop> {
        let checked = self.check_command(call).and_then(|()| {
            self.acquire_keys(call)?;
            self.check_slot_owner(call)?;
            self.start_write(call)
        });
        match checked {
            Ok(()) => {
                monitor::feed(call);
                offload::call_nested(call)
            }
            Err(CommandError::Stop(stop)) => Err(stop),
            Err(error) => {
                call.count_errors(0, 1);
                write_error(call.executor, call.out, call.client, &error);
                call.executor.end_command()
            }
        }
    }

    /// Performs the checks that need no lock.
    fn check_command(&mut self, call: &mut Call<'_>) -> CommandResult {
        let (command, args) = (call.command, call.args);
        if !command.accepts(args) {
            let name = call.server().config.identity().select("Redis ", "");
            return Err(CommandError::text(format!(
                "Wrong number of args calling {name}command from script"
            )));
        }
        // Scripting commands stay forbidden even with the debug switch, because the Lua state is in
        // use.
        if command.flags.intersects(Flags::NOSCRIPT)
            && (command.spec.group == Group::Scripting
                || !call.server().debug.scripts_allow_all_commands.load(Ordering::Relaxed))
        {
            let name = call.server().config.identity().name();
            return Err(CommandError::text(format!(
                "This {name} command is not allowed from script"
            )));
        }
        access::check(call, DenialContext::Script)
            .map_err(|it| CommandError::text(format!("ACL failure in script: {}", it.message())))?;
        // A script that has already written is allowed to finish.
        let is_first_write = !self.has_written && !self.is_replay;
        if let Some(db) = self.limited_db
            && !self.is_replay
        {
            let script = admission::database_limits::ScriptState {
                db,
                allows_oom: self.callee.flags().allow_oom,
                has_written: self.has_written,
            };
            admission::database_limits::check_in_script(call, script)?;
        }
        let server = &call.executor.server;
        let needs_memory = || {
            let changes_value = command.is_write() && command.value_keys(args).next().is_some();
            command.flags.intersects(Flags::DENYOOM)
                || changes_value && crate::dispatch::tiering::is_overdrawn(server)
        };
        if is_first_write && self.was_oom_at_start && needs_memory() {
            return Err(CommandError::OutOfMemory);
        }
        if self.read_only && command.flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE)) {
            return Err(CommandError::err(
                "Write commands are not allowed from read-only scripts.",
            ));
        }
        if is_first_write && command.is_write() {
            let admission = &mut call.executor.transaction.attempt.write_admission;
            admission.get_or_insert_with(|| admission::check_script_write(server)).clone()?;
        }
        if !command.flags.intersects(Flags::STALE) && server.is_stale() && !self.must_finish(call) {
            return Err(CommandError::err("Can not execute the command on a stale replica"));
        }
        // A script with a shebang line stays in one slot, unless it declares otherwise.
        let flags = self.callee.flags();
        if server.is_cluster()
            && flags.declared
            && !flags.allow_cross_slot_keys
            && let Some(key) = command.routing_keys(args).unwrap_or_default().first()
            && let slot = key_slot(args.at(key.index))
            && *self.slot.get_or_insert(slot) != slot
        {
            let text = "Script attempted to access keys that do not hash to the same slot";
            return Err(CommandError::err(text));
        }
        Ok(())
    }

    /// Gives the script access to the keys of a command.
    #[inline]
    fn acquire_keys(&mut self, call: &mut Call<'_>) -> Result<(), Stop> {
        let Call { executor, command, args, .. } = call;
        // The hint of the previous command points into the same buffer, so it must not stay.
        executor.nested_key_hint = None;
        let has_barrier = executor.effects.locks.covers_keyspace;
        match command.spec.run {
            Run::OnShard(_) | Run::Extending(_) if !has_barrier => {}
            Run::OnShard(_) | Run::Extending(_) | Run::Local(_) => return Ok(()),
            _ => {
                self.uses_keyspace = true;
                return if has_barrier { Ok(()) } else { Err(Stop::NeedsBarrier) };
            }
        }
        // A declared key is latched, with everything that its blocked clients need. Only a key lock
        // can keep a write from serving them.
        executor.nested_key_hint =
            command.single_key(args.len()).and_then(|at| self.find_declared(args.at(at)));
        let is_latched = executor.nested_key_hint.is_some()
            && !executor.transaction.is_long()
            && !(command.is_write() && executor.store().lock_table.has_owners());
        if is_latched { Ok(()) } else { call.acquire_keys() }
    }

    /// Returns a hint for `name` if it is a declared key.
    #[inline]
    fn find_declared(&mut self, name: &[u8]) -> Option<KeyHint> {
        let key = match self.keys.len() {
            ..=LINEAR_SEARCH_KEYS_MAX => *self.keys.iter().find(|key| key.bytes == name)?,
            _ => self.binary_search_keys(name)?,
        };
        Some(KeyHint::new(&Key { bytes: name, ..key }))
    }

    #[cold]
    fn binary_search_keys(&mut self, name: &[u8]) -> Option<Key<'_>> {
        if self.sorted_keys.is_empty() {
            self.sorted_keys.extend(self.keys);
            self.sorted_keys.sort_unstable_by_key(|key| key.bytes);
        }
        let at = self.sorted_keys.binary_search_by_key(&name, |key| key.bytes).ok()?;
        Some(self.sorted_keys[at])
    }

    /// Makes the script unkillable directly before a write, unless it has been killed already.
    fn start_write(&mut self, call: &Call<'_>) -> CommandResult {
        if call.command.is_write() {
            if !call.server().scripting.running.try_start_write(call.executor.executor_id()) {
                return Err(CommandError::err(killed_message(self.callee)));
            }
            self.has_written = true;
        }
        Ok(())
    }

    /// In cluster mode, checks that this node serves the command's keys. Scripts cannot follow
    /// redirects, and receive other errors instead.
    fn check_slot_owner(&mut self, call: &mut Call<'_>) -> CommandResult {
        if !call.server().is_cluster() {
            return Ok(());
        }
        // Preserve the current keys of the top-level command.
        std::mem::swap(&mut call.executor.keys, &mut self.command_keys);
        routing::load_keys(call);
        // A long script latches nothing for a command without keys, such as `SPUBLISH`.
        let checked = redirect::check(call, call.executor.is_in_batch());
        std::mem::swap(&mut call.executor.keys, &mut self.command_keys);
        let (name, identity) = (&call.command.full_name, call.server().config.identity());
        Err(match checked {
            Ok(_) => return Ok(()),
            Err(error) if self.may_continue_despite(&error, call) => return Ok(()),
            // Roll back. The retry is then redirected as a whole.
            Err(CommandError::Moved { slot, .. })
                if self.was_admitted_for(slot)
                    && !call.client.flags.intersects(ClientFlags::READONLY)
                    && call.executor.can_restart() =>
            {
                Stop::Conflict.into()
            }
            Err(CommandError::ClusterDown(DOWN)) => CommandError::text(format!(
                "Can not execute a command '{name}' while the cluster is down"
            )),
            Err(CommandError::ClusterDown(DOWN_FOR_WRITES)) => CommandError::text(format!(
                "Can not execute a write command '{name}' while the cluster is down and readonly"
            )),
            Err(CommandError::CrossSlot) if identity.is_redis() => CommandError::text(format!(
                "Command '{name}' in script attempted to access keys that don't hash to the same slot"
            )),
            Err(_) => CommandError::text(format!(
                "{} to access a non local key in a cluster node",
                identity.select("Script attempted", "Attempted")
            )),
        })
    }

    /// Returns `true` if the script continues despite a cluster error. While a script runs, the
    /// cluster can go down, the node can be isolated or the slot can move. Failing a script that
    /// was admitted earlier would commit only part of its writes.
    fn may_continue_despite(&self, error: &CommandError, call: &Call<'_>) -> bool {
        let (transaction, must_finish) = (&call.executor.transaction, self.must_finish(call));
        let slot = self.command_keys.first().map(|key| key.slot);
        let was_admitted = slot.is_some_and(|slot| self.was_admitted_for(slot));
        let is_local = || {
            let map = call.server().sharding().map(|cluster| cluster.map());
            was_admitted
                || slot.zip(map).is_some_and(|(it, map)| map.owner(it) == Some(map.my_id()))
        };
        match (transaction.attempt.cluster_access, error) {
            (ClusterAccess::None, _) => false,
            (ClusterAccess::Read, _) if call.command.is_write() => false,
            (_, CommandError::ClusterDown(DOWN)) => {
                (must_finish || !self.keys.is_empty()) && is_local()
            }
            (_, CommandError::ClusterDown(DOWN_FOR_WRITES)) => must_finish && is_local(),
            // No node serves the slot any more.
            (_, CommandError::ClusterDown(_)) => {
                must_finish && transaction.has_suspended() && was_admitted
            }
            (_, CommandError::Moved { .. }) => {
                must_finish && !call.executor.can_restart() && was_admitted
            }
            _ => false,
        }
    }

    /// Returns `true` if the script has written, or if its `EXEC` writes in any case. An error
    /// caused by a change of the server's state would then commit only a part of the writes.
    fn must_finish(&self, call: &Call<'_>) -> bool {
        self.has_written || self.is_in_transaction && call.executor.transaction.must_finish()
    }

    fn was_admitted_for(&self, slot: u16) -> bool {
        self.keys.first().is_some_and(|key| key.slot == slot)
    }
}
