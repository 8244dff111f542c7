//! A call of a command: runs its handler and records its statistics.

use tsubame_base::protocol::{Args, Reply, SharedPart};
use tsubame_storage::keyspace::{ExpiryPolicy, KeyHint, KeyId, Keyspace};
use tsubame_storage::oplog::ChangeScope;
use tsubame_storage::stats::CommandStats;

use super::executor::{Buffers, Executor};
use super::locking::command_locks;
use super::reporting::command_log::{CommandCost, record_command};
use super::reporting::{hot_keys, reply_check};
use super::shared_edit::SharedCall;
use super::tiering;
use super::transaction::{exec, script};
use super::{blocking, tracking};
use crate::server::command::{
    BlockRequest, Command, CommandError, CommandResult, Cx, Flags, Outcome, PendingReply, Run,
    RunFn, Stop, WaitReason,
};
use crate::server::{BlockedState, Client, QueuedCommand, Server};
use crate::session::{ClientFlags, ClientInfo};

/// One call of a command, with everything that it needs to run. Its reply is appended to `out`.
pub(super) struct Call<'a> {
    pub executor: &'a mut Executor,
    pub client: &'a mut Client,
    pub command: &'static Command,
    pub args: &'a Args<'a>,
    pub out: &'a mut Vec<u8>,
    pub origin: Origin,
    pub cost: Cost,
    /// In an `EXEC`, the index of its first key among the current keys, if that is known.
    pub first_key: Option<u32>,
    /// See [`RetryState::latch_waits`](crate::server::RetryState::latch_waits).
    pub latch_waits: u8,
}

/// Where a call comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A top-level command of a client. It may block.
    Client,
    /// A fast-path command of a client, with its only key. It never blocks.
    Window(KeyHint),
    /// A command replayed from the AOF or a replication stream.
    Replay,
    /// A command of an `EXEC`, or of a replay that has become a transaction.
    Transaction,
    Script,
    /// The command of a blocked client, run by the writer that serves it. `spent_ticks` is its
    /// execution time before it blocked.
    BlockedClient {
        spent_ticks: u64,
    },
}

/// What is known about the cost of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cost {
    /// The handler estimates it, and may stop with [`Stop::Offload`] or [`Stop::LoadValues`].
    Unknown,
    /// An earlier attempt has stopped with [`Stop::Offload`].
    Expensive,
    /// The call runs on the worker at any cost, because its caller cannot wait.
    Ignored,
}

impl Origin {
    /// Returns `true` if the call runs under the locks and in the log record of a transaction.
    #[inline]
    pub(super) fn is_nested(self) -> bool {
        matches!(self, Self::Transaction | Self::Script)
    }

    #[inline]
    pub(super) fn is_top_level(self) -> bool {
        matches!(self, Self::Client | Self::Replay)
    }
}

impl<'a> Call<'a> {
    #[inline(always)]
    pub(super) fn new(
        executor: &'a mut Executor,
        client: &'a mut Client,
        command: &'static Command,
        args: &'a Args<'a>,
        out: &'a mut Vec<u8>,
        origin: Origin,
    ) -> Self {
        Self {
            executor,
            client,
            command,
            args,
            out,
            origin,
            cost: Cost::Unknown,
            first_key: None,
            latch_waits: 0,
        }
    }

    #[inline]
    pub(super) fn server(&self) -> &Server {
        &self.executor.server
    }

    /// Returns this worker's statistics of the command.
    pub(super) fn stats(&self) -> &CommandStats {
        &self.executor.stats.commands[self.command.id]
    }

    /// Sets whether the handler may stop in order to be offloaded.
    #[inline]
    pub(super) fn allow_offload(&mut self, is_allowed: bool) {
        self.cost = if is_allowed { Cost::Unknown } else { Cost::Ignored };
    }

    /// Returns `true` if the call only adds the command to an open transaction.
    pub(super) fn is_queued(&self) -> bool {
        self.client.multi.is_some() && !self.command.spec.runs_in_multi
    }

    /// Returns the queued commands if this is an `EXEC`.
    pub(super) fn queue(&self) -> &[QueuedCommand] {
        match (self.command.spec.run, &self.client.multi) {
            (Run::Exec, Some(multi)) => &multi.queue,
            _ => &[],
        }
    }

    /// Returns the database of the command. The conditions of `EXEC` precede a queued `SELECT`.
    pub(super) fn db(&self) -> u16 {
        if matches!(self.command.spec.run, Run::Exec) {
            self.client.db
        } else {
            self.client.next_db()
        }
    }

    /// Returns this command and those of [`Call::queue`], each with the database that it runs in.
    pub(super) fn commands(&self) -> impl Iterator<Item = (u16, &'static Command, Args<'_>)> {
        let queue = self.queue().iter().map(|it| (it.db, it.command, it.args.view()));
        std::iter::once((self.db(), self.command, *self.args)).chain(queue)
    }

    /// Returns the declared keys of [`Call::commands`].
    pub(super) fn key_ids(&self) -> Vec<KeyId> {
        self.commands().flat_map(|(_, it, args)| it.key_names(args)).map(|it| it.id()).collect()
    }

    /// Runs the command, writes its reply or error, and updates its statistics. The caller holds
    /// the locks that the command's `Run` declares.
    pub(super) fn run(&mut self) -> Result<(), Stop> {
        let (start, reply_start) = (self.executor.ticks(), self.out.len());
        if self.origin == Origin::Client {
            self.executor.refresh_clock(start);
        }
        let result = self.run_handler(start);
        self.finish(result, start, reply_start)
    }

    /// Runs the handler that the command declares. `start` is the current tick.
    #[inline]
    pub(super) fn run_handler(&mut self, start: u64) -> CommandResult {
        if let Some(shared_call) = SharedCall::find(self) {
            return shared_call.start(self);
        }
        if self.executor.store().document_readers.has_any() {
            self.show_keys_to_readers();
        }
        match self.command.spec.run {
            Run::OnShard(handler) | Run::Local(handler) | Run::Exclusive(handler) => {
                let (result, blocked) = self.execute(handler);
                blocked.into_iter().for_each(|it| blocking::block_client(self, it, start));
                result
            }
            Run::Extending(handler) => command_locks::run_extending(self, handler),
            Run::Manual(handler) => command_locks::run_manual(self, handler),
            Run::Exec => exec::exec(self),
            Run::Script { find, read_only, .. } => script::eval(self, find, read_only),
            Run::Container => unreachable!("the arity check rejects a container command"),
        }
    }

    /// Lets running search queries copy the documents that this command may change.
    #[cold]
    fn show_keys_to_readers(&mut self) {
        if self.command.is_write() {
            let (db, mut ks) = (self.client.db, self.executor.keyspace(0));
            self.command
                .key_names(*self.args)
                .for_each(|key| ks.before_document_write(db, &key, None));
        }
    }

    /// Completes a call outside the fast path: holds its reply if necessary, and records it.
    /// `start` is the tick at which it started, and `reply_start` the offset of its reply.
    #[inline]
    pub(super) fn finish(
        &mut self,
        result: CommandResult,
        mut start: u64,
        reply_start: usize,
    ) -> Result<(), Stop> {
        let result = match result {
            Err(CommandError::Stop(stop)) => {
                self.out.truncate(reply_start);
                return Err(stop);
            }
            // A failed read fails the whole transaction, if that can be rolled back.
            Err(error @ CommandError::ColdRead(_))
                if self.origin.is_nested()
                    && self.executor.effects.undo.is_active()
                    && !self.client.flags.intersects(ClientFlags::REPLAY) =>
            {
                return Err(Stop::reject(error));
            }
            result => result,
        };
        if self.server().engine.durable_offset.holds_replies() {
            self.hold_reply_until_durable();
        }
        if self.client.flags.intersects(ClientFlags::BLOCKED) {
            // A blocked command is counted once, when it is served or times out.
            return Ok(());
        }
        if let Origin::BlockedClient { spent_ticks } = self.origin {
            // Count the execution time before blocking, but not the wait itself.
            start = start.wrapping_sub(spent_ticks);
        }
        let failed = u64::from(result.is_err());
        let ticks = self.record(result, start, reply_start);
        if let Some(it) = self.counts_to_undo() {
            (it.calls, it.ticks, it.failed) = (it.calls + 1, it.ticks + ticks, it.failed + failed);
        }
        if self.origin != Origin::Script {
            hot_keys::sample_if_due(self, reply_start);
        }
        Ok(())
    }

    /// Writes the reply that another thread has produced, and records the call.
    pub(super) fn finish_pending(&mut self) -> Result<(), Stop> {
        let outcome = self.client.pending_reply.as_ref().and_then(PendingReply::outcome).cloned();
        let Outcome { result, reply, ticks } = outcome.ok_or(Stop::Wait(WaitReason::Completion))?;
        self.client.end_pending_reply();
        if self.command.is_write() {
            self.executor.claim_logged_writes();
        }
        let (start, reply_start) = (self.executor.ticks().wrapping_sub(ticks), self.out.len());
        SharedPart::append(reply, self.out, &mut self.executor.buffers.shared_reply_parts);
        self.finish(result, start, reply_start)
    }

    /// Holds the reply until the data that it reveals is durable. A command with keys waits only
    /// for the last changes of those keys.
    #[cold]
    fn hold_reply_until_durable(&mut self) {
        let (server, command) = (self.executor.server.clone(), self.command);
        let (durable, log) = (&server.engine.durable_offset, &mut self.executor.effects.log);
        let hashes = || command.key_names(*self.args).map(|key| key.hash);
        if command.is_write() && !log.is_empty() {
            // Some writes, such as `XACK`, do not signal a modification of their key.
            hashes().for_each(|hash| log.record_key(ChangeScope::Key(hash)));
        }
        let reveals_any_key = match command.spec.run {
            Run::OnShard(_) | Run::Local(_) | Run::Container => false,
            // Each of their commands has made the reply wait for its own keys.
            Run::Exec | Run::Script { .. } => false,
            _ => command.flags.intersects(Flags::READONLY | Flags::WRITE),
        };
        let offset = match command.spec.run {
            Run::OnShard(_) | Run::Exec => {
                hashes().map(|it| durable.required_for_key(it)).max().unwrap_or(0)
            }
            _ if reveals_any_key || self.waits_for_earlier_writes() => {
                server.offset_of_all_writes()
            }
            _ => 0,
        };
        self.executor.hold_replies_until(offset);
    }

    /// Returns `true` if strong consistency holds the reply of a command that is neither a read nor
    /// a write. A publisher waits together with its message, which limits the held messages.
    ///
    /// Such a command must run inside a batch. Otherwise the holder of the barrier could be ending
    /// the term, or could have made a change that it has not logged yet.
    pub(super) fn waits_for_earlier_writes(&self) -> bool {
        let spec = self.command.spec;
        self.server().engine.durable_offset.waits_for_commit()
            && (spec.publishes() || spec.reveals_data.applies_to(self.args))
    }

    /// Builds the command context and calls the handler. For a fast-path command it skips the
    /// checks that apply only to clients in a special state.
    #[inline(always)]
    pub(super) fn execute(&mut self, handler: RunFn) -> (CommandResult, Option<BlockRequest>) {
        let Call { ref mut client, command, args, origin, cost, .. } = *self;
        let Executor { server, stats, held, effects, keys, nested_key_hint, buffers, time, .. } =
            self.executor;
        let (now_ms, worker) = (self.executor.now_ms, self.executor.worker_id);
        let Buffers { request_buffer, shared_reply_parts, .. } = buffers;
        let mut ks = Keyspace::new(&server.engine.store, held, effects, stats, client.db, now_ms);
        let (mut reply, mut window_key) = (Reply::new(self.out, client.resp), None);
        if let Origin::Window(key) = origin {
            ks.set_key_hints(std::slice::from_ref(window_key.insert(key)));
            if server.replication.is_replica() {
                ks.expiry_policy = ExpiryPolicy::Hide;
            }
            reply = reply.with_shared_parts(shared_reply_parts);
        } else {
            apply_client_settings(&mut ks, server, client, origin);
            ks.frozen_time_us = origin.is_nested().then_some(&mut time.transaction_time_us);
            if origin == Origin::Script {
                ks.set_key_hints(nested_key_hint.as_slice());
            } else if let Some(first) = self.first_key {
                ks.set_key_hints(keys.get(first as usize..).unwrap_or_default());
            } else if origin.is_top_level() {
                ks.set_key_hints(keys);
                ks.request = request_buffer.as_ref();
                // The reply of a transaction has a buffer of its own.
                if !self.executor.transaction.is_on_fiber() {
                    reply = reply.with_shared_parts(shared_reply_parts);
                }
            }
        }
        let can_block = !origin.is_nested() && origin != Origin::Replay;
        let (spec, can_offload) = (command.spec, cost != Cost::Ignored);
        let mut cx =
            Cx { ks, reply, client, server, spec, worker, can_block, can_offload, blocked: None };
        // Lending the view before it is in the context would make the compiler copy it.
        if let Err(error) = tiering::load(server, &mut cx.ks, cx.client, (command, args), origin) {
            return (Err(error), None);
        }
        (run_in_context(&mut cx, handler, command, args, origin), cx.blocked.take())
    }

    /// Writes the error reply, if any, and records the call. `start` is the tick at which the
    /// command started, and `reply_start` the offset of its reply. Returns its duration in ticks.
    #[inline(always)]
    pub(super) fn record(&mut self, result: CommandResult, start: u64, reply_start: usize) -> u64 {
        let Call { executor, client, command, args, out, .. } = self;
        client.commands += 1;
        executor.time.last_end = executor.ticks();
        let ticks = executor.time.last_end.wrapping_sub(start);
        executor.time.last_ticks = ticks;
        if let Err(error) = &result {
            executor.stats.commands[command.id].failed.add(1);
            write_error(executor, out, client, error);
            if let (CommandError::Replied, Some(b'-')) = (error, out.get(reply_start)) {
                let text = String::from_utf8_lossy(&out[reply_start + 1..]);
                executor.server.diagnostics.errors.add_custom(&text);
            }
        }
        if cfg!(debug_assertions) {
            reply_check::assert_one_reply(executor, client, command, out, reply_start);
        }
        let reply_bytes = executor.reply_bytes(out, reply_start);
        record_call(executor, &client.info, command, args, (ticks, reply_bytes));
        ticks
    }
}

/// Returns the flags of a command for these arguments. The flags that a script declares override
/// those of `EVAL` or `FCALL`. An `EXEC` with conditions reads data.
pub(super) fn effective_flags(server: &Server, command: &Command, args: &Args<'_>) -> Flags {
    let declared = match command.spec.run {
        Run::Script { declared, .. } => declared,
        Run::Exec if args.len() > 1 => {
            return command.flags.difference(Flags::LOADING | Flags::STALE) | Flags::READONLY;
        }
        _ => return command.flags,
    };
    let Some(script) = declared(&server.scripting, args) else { return command.flags };
    let mut flags = command.flags.difference(Flags::MAY_REPLICATE);
    flags.set(Flags::STALE, script.allow_stale);
    flags.set(Flags::WRITE, !script.no_writes);
    flags.set(Flags::DENYOOM, !script.no_writes && !script.allow_oom);
    flags
}

/// Makes a view of the keyspace behave as the client has requested.
#[inline]
pub(super) fn apply_client_settings(
    ks: &mut Keyspace<'_>,
    server: &Server,
    client: &Client,
    origin: Origin,
) {
    (ks.writer_id, ks.is_script) = (client.id, origin == Origin::Script);
    ks.is_replay = client.flags.intersects(ClientFlags::REPLAY);
    ks.no_touch = client.flags.intersects(ClientFlags::NO_TOUCH);
    ks.expiry_policy = server.expired_key_policy(client, ks.now_ms);
}

/// Calls a handler, tracks the keys that it has read, and logs what it has written.
#[inline(always)]
pub(super) fn run_in_context(
    cx: &mut Cx<'_>,
    handler: RunFn,
    command: &Command,
    args: &Args<'_>,
    origin: Origin,
) -> CommandResult {
    let result = cx.run(handler, args);
    // The fast path tracks its reads separately.
    if !matches!(origin, Origin::Window(_)) && cx.client.flags.intersects(ClientFlags::TRACKING) {
        tracking::track_reads(&mut cx.ks, cx.server, cx.client, command, args);
    }
    if cx.ks.effects.log.needs_end_command() {
        if let Origin::Window(key) = origin {
            // See `Call::hold_reply_until_durable`.
            cx.ks.effects.log.record_key(ChangeScope::Key(key.hash));
        }
        propagate(&mut cx.ks, args, origin.is_nested());
    }
    result
}

/// Adds the effects of a command to the pending log record. Unless `is_nested`, they are logged as
/// a transaction of their own.
#[inline(never)]
pub(super) fn propagate(ks: &mut Keyspace<'_>, args: &Args<'_>, is_nested: bool) {
    ks.effects.log.end_command(ks.db, args);
    if !is_nested {
        ks.effects.log.end_transaction();
    }
}

/// Records the statistics of a blocked command that ended without being served. As in Valkey 9.1,
/// an error reply counts the command as both called and rejected.
pub fn record_unserved_call(
    executor: &Executor,
    info: &ClientInfo,
    blocked: &BlockedState,
    reply_bytes: usize,
    error: Option<&str>,
) {
    let (command, args) = (blocked.command, blocked.args.view());
    record_call(executor, info, command, &args, (blocked.spent_ticks, reply_bytes));
    if let Some(text) = error {
        executor.stats.commands[command.id].rejected.add(1);
        executor.stats.errors.add(1);
        executor.server.diagnostics.errors.add(text);
    }
}

/// Records a call in the command statistics, the latency histogram and the command logs.
#[inline]
pub(super) fn record_call(
    executor: &Executor,
    info: &ClientInfo,
    command: &Command,
    args: &Args<'_>,
    (ticks, reply_bytes): (u64, usize),
) {
    let stats = &executor.stats.commands[command.id];
    stats.calls.add(1);
    stats.ticks.add(ticks);
    executor.stats.commands_processed.add(1);
    let nanos = executor.nanos(ticks);
    let config = &executor.server.config;
    if config.latency_tracking.get() {
        stats
            .latency
            .record(nanos, executor.now_ms, || &executor.server.workers.latencies[command.id]);
    }
    let cost = CommandCost { micros: nanos / 1000, reply_bytes: reply_bytes as u64 };
    record_command(&executor.server, command, args, info, cost, executor.now_ms);
}

/// Counts an error and writes its reply, unless the handler has already written one.
pub(super) fn write_error(
    executor: &Executor,
    out: &mut Vec<u8>,
    client: &Client,
    error: &CommandError,
) {
    executor.stats.errors.add(1);
    if *error != CommandError::Replied {
        let text = error.to_string();
        executor.server.diagnostics.errors.add(&text);
        Reply::new(out, client.resp).error(&text);
    }
}
