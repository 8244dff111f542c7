//! Applies one batch of the replication stream, up to the first command that cannot be applied.
//!
//! A *unit* is a transaction, or a command outside of one. Only units that were applied completely
//! enter this server's log, and with it the acknowledged offset, the AOF and the stream to its
//! replicas.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::dropped_slot;
use tsubame_storage::oplog::UNLOGGED_MESSAGE;

use super::apply::Batch;
use crate::dispatch::{
    Executor, ReplayBatch, ReplayCommand, ReplayFailure, ReplayTaskResult, WouldBlock,
    feed_monitors_from_primary,
};
use crate::persistence::Persistence;
use crate::server::Client;
use crate::server::command::CommandError;
use crate::server::replication::Halt;

/// A command name from the primary is truncated to this length for INFO and the server log.
const NAME_BYTES_MAX: usize = 64;

/// A position between two units of a batch.
#[derive(Debug, Clone, Copy)]
struct Boundary {
    /// The index of the next command to execute.
    command_index: usize,
    byte: usize,
    /// The database that is selected there.
    db: u16,
}

/// The commands of a batch after lookup.
pub(super) struct BatchPlan {
    commands: Arc<ReplayBatch>,
    /// The start of the batch and the end of every unit that is to be applied.
    boundaries: Vec<Boundary>,
    /// The start of the unit with a CLUSTER command, which ends its batch.
    cluster_unit: Option<Boundary>,
    /// The name of the unsupported command in the unit after the last boundary.
    unsupported: Option<String>,
    /// The bytes of unsupported commands that are skipped.
    skipped: Vec<Range<usize>>,
    /// The end of the last command to execute. The bytes after it change no data.
    last_write_end: usize,
    /// The slots that the primary is deleting, each with the index of the command that follows.
    dropped_slots: VecDeque<(usize, u16)>,
    /// The indexes of the remaining commands that are units and may be offloaded.
    offloadable: VecDeque<usize>,
    /// The next command to execute, and the bytes that are in the log.
    next_command: usize,
    logged_bytes: usize,
    /// The result of the task that runs the next command, and the worker's changes before it.
    task: Option<(oneshot::Receiver<ReplayTaskResult>, u64)>,
}

/// How far [`BatchPlan::run`] has come.
pub(super) enum PlanProgress {
    /// The next command is long. [`BatchPlan::start_task`] must follow, and then another run.
    AtLongCommand,
    /// Holds where the plan has stopped, unless it has run to its end.
    Ended(Option<Halt>),
}

impl BatchPlan {
    /// Looks up the commands of a batch, and feeds them to MONITOR.
    pub(super) fn new(executor: &mut Executor, client: &mut Client, batch: Batch) -> Self {
        let server = executor.server.clone();
        let mut commands = ReplayBatch::new(batch.bytes, batch.spans);
        let mut unit = Boundary { command_index: 0, byte: 0, db: client.db };
        let mut boundaries = Vec::with_capacity(batch.lens.len() + 1);
        boundaries.push(unit);
        let (mut cluster_unit, mut unsupported, mut skipped) = (None, None, Vec::new());
        let (mut next_span, mut byte, mut last_write_end, mut in_transaction) = (0, 0, 0, false);
        let (mut dropped_slots, mut offloadable) = (VecDeque::new(), VecDeque::new());
        for len in batch.lens.into_iter().filter(|len| *len > 0) {
            let spans = next_span..next_span + len as usize;
            let bytes = byte..commands.end_of(spans.end - 1);
            (next_span, byte) = (spans.end, bytes.end);
            let args = commands.args(spans.clone());
            feed_monitors_from_primary(executor, client, &args);
            match ReplayCommand::parse(&server, client.db, &args) {
                Ok(logged) => match logged.command.full_name.as_str() {
                    // The barrier is held for the whole batch, so these only delimit units.
                    "multi" => in_transaction = true,
                    "exec" => in_transaction = false,
                    "replconf" => {}
                    "ping" => {
                        if let Some(slot) =
                            dropped_slot(&args).filter(|_| server.engine.store.is_per_slot())
                        {
                            dropped_slots.push_back((commands.len(), slot));
                        } else if args.get(1) == Some(UNLOGGED_MESSAGE) {
                            server.status.has_unlogged_writes.store(true, Ordering::Relaxed);
                        }
                    }
                    "select" => {
                        // The batch splitter has checked that the database exists.
                        let db =
                            parse_i64(args.at(1)).and_then(|db| server.engine.store.select_db(db));
                        client.db = db.unwrap_or(client.db);
                    }
                    name => {
                        if name.starts_with("cluster|") {
                            cluster_unit.get_or_insert(unit);
                        }
                        if logged.may_be_offloaded() && !in_transaction && cluster_unit.is_none() {
                            offloadable.push_back(commands.len());
                        }
                        last_write_end = byte;
                        commands.push(logged, spans);
                    }
                },
                Err(error) => {
                    let skips = server.skips_unsupported_commands();
                    let name = report_unsupported(executor, &args, &error, skips);
                    if !skips {
                        unsupported = Some(name);
                        break;
                    }
                    skipped.push(bytes);
                }
            }
            if !in_transaction {
                unit = Boundary { command_index: commands.len(), byte, db: client.db };
                boundaries.push(unit);
            }
        }
        if unsupported.is_none() && unit.byte < commands.bytes().len() {
            // Empty commands count for the offset too.
            let byte = commands.bytes().len();
            boundaries.push(Boundary { command_index: commands.len(), byte, db: client.db });
        }
        Self {
            commands: Arc::new(commands),
            boundaries,
            cluster_unit,
            unsupported,
            skipped,
            last_write_end,
            dropped_slots,
            offloadable,
            next_command: 0,
            logged_bytes: 0,
            task: None,
        }
    }

    /// Runs the plan under the global barrier, up to the next long command.
    pub(super) fn run(&mut self, executor: &mut Executor, client: &mut Client) -> PlanProgress {
        let mut failure = self.finish_task(executor);
        while failure.is_none()
            && let Some(index) = self.offloadable.pop_front()
        {
            let result = self.replay(executor, client, index).map_or_else(
                || executor.try_replay_from_primary(client, &self.commands, index),
                Err,
            );
            match result {
                Ok(true) => self.next_command = index + 1,
                Ok(false) => {
                    let unit = self.unit_of(index);
                    self.append_to_log(executor, unit.byte);
                    client.db = unit.db;
                    return PlanProgress::AtLongCommand;
                }
                Err(error) => failure = Some(error),
            }
        }
        PlanProgress::Ended(self.run_to_end(executor, client, failure))
    }

    /// Starts the long command. The barrier cannot be taken until that has ended.
    pub(super) fn start_task(
        &mut self,
        executor: &mut Executor,
        client: &Client,
    ) -> Result<(), WouldBlock> {
        let (index, bytes) = (self.next_command, self.logged_bytes..self.end_of_next_command());
        let result = executor.start_primary_task(client, &self.commands, index, bytes)?;
        self.task = Some((result, executor.stats.dirty.get()));
        Ok(())
    }

    /// A command that its task could not run is left to the ordinary replay.
    fn finish_task(&mut self, executor: &Executor) -> Option<ReplayFailure> {
        let (index, (mut result, changes)) = (self.next_command, self.task.take()?);
        let Ok(Some(count)) = result.try_recv() else {
            let has_changed_data = executor.stats.dirty.get() != changes;
            let (entry, _) = self.commands.iter_from(index).next()?;
            return Some(ReplayFailure { index, command: entry.command, has_changed_data });
        };
        if count > 0 {
            (self.next_command, self.logged_bytes) = (index + 1, self.end_of_next_command());
        }
        None
    }

    fn end_of_next_command(&self) -> usize {
        let is_before = |boundary: &Boundary| boundary.command_index <= self.next_command;
        self.boundaries[self.boundaries.partition_point(is_before)].byte
    }

    fn run_to_end(
        &mut self,
        executor: &mut Executor,
        client: &mut Client,
        failure: Option<ReplayFailure>,
    ) -> Option<Halt> {
        let start = executor.server.engine.oplog.end() - self.logged_bytes as u64;
        let last = *self.boundaries.last().expect("the start of the batch is a boundary");
        let split = self.cluster_unit.unwrap_or(last);
        let mut failure = failure.or_else(|| self.replay(executor, client, split.command_index));
        let mut end = failure.as_ref().map_or(split, |failure| self.unit_of(failure.index));
        self.append_to_log(executor, end.byte);
        if failure.is_none() && split.byte < last.byte {
            // A CLUSTER command reads its own position from the end of the log.
            self.append_to_log(executor, last.byte);
            failure = self.replay(executor, client, last.command_index);
            end = last;
        }
        client.db = end.db;
        let offset = start + end.byte as u64;
        executor
            .server
            .replication
            .record_keepalive_range(start + self.last_write_end.min(end.byte) as u64..offset);
        let is_skippable = !executor.server.skips_unsupported_commands();
        match failure {
            Some(failure) => Some(Halt {
                is_skippable,
                command: failure.command.full_name.clone(),
                offset,
                has_diverged: failure.has_changed_data || failure.index != end.command_index,
            }),
            None => self.unsupported.take().map(|command| Halt {
                command,
                offset,
                has_diverged: false,
                is_skippable,
            }),
        }
    }

    /// Runs the commands before index `end`, and drops slots at their positions between them.
    fn replay(
        &mut self,
        executor: &mut Executor,
        client: &mut Client,
        end: usize,
    ) -> Option<ReplayFailure> {
        let range = std::mem::replace(&mut self.next_command, end)..end;
        let mut start = range.start;
        while let Some(&(end, slot)) =
            self.dropped_slots.front().filter(|(end, _)| *end <= range.end)
        {
            let failure = executor.replay_from_primary(client, &self.commands, start..end);
            if failure.is_some() {
                return failure;
            }
            executor.keyspace(0).replay_slot_drop(slot);
            self.dropped_slots.pop_front();
            start = end;
        }
        executor.replay_from_primary(client, &self.commands, start..range.end)
    }

    /// Returns the start of the unit that contains a command.
    fn unit_of(&self, command_index: usize) -> Boundary {
        self.boundaries[self
            .boundaries
            .partition_point(|boundary| boundary.command_index <= command_index)
            - 1]
    }

    /// Appends the batch to the log, up to the byte `end`. Skipped commands stay in the log,
    /// because offsets must agree with the primary's, but are left out of the AOF.
    fn append_to_log(&mut self, executor: &mut Executor, end: usize) {
        let range = std::mem::replace(&mut self.logged_bytes, end)..end;
        let start = executor.server.engine.oplog.end();
        let offset = |byte: usize| start + (byte - range.start) as u64;
        let time_ms = executor.server.status.replay_time_ms.lock().take();
        if let Some(time_ms) = time_ms {
            Persistence::of(&executor.server).aof.record_replay_time(start, time_ms);
        }
        for skipped in self.skipped.iter().filter(|skipped| range.contains(&skipped.start)) {
            Persistence::of(&executor.server).aof.omit(offset(skipped.start)..offset(skipped.end));
        }
        executor.append_replicated_log(&self.commands.bytes()[range]);
    }
}

/// Counts and logs a command that failed lookup, and returns its name.
fn report_unsupported(
    executor: &Executor,
    args: &Args<'_>,
    error: &CommandError,
    skips: bool,
) -> String {
    let known = executor.server.commands.find(args.at(0));
    let name_parts = if known.is_some_and(|command| command.has_subcommands()) { 2 } else { 1 };
    let printable = |arg: &[u8]| arg[..arg.len().min(NAME_BYTES_MAX)].escape_ascii().to_string();
    let name =
        args.iter().take(name_parts).map(printable).collect::<Vec<_>>().join("|").to_lowercase();
    // The error text of an unknown command quotes its arguments, which are user data.
    let cause = match error {
        CommandError::WrongArity(_) => "wrong number of arguments",
        _ => "unknown command",
    };
    let action = if skips { "Skipping it: this replica now lacks its data" } else { "Stopping" };
    executor.stats.unexpected_error_replies.add(1);
    tracing::error!("== CRITICAL == Can't apply '{name}' from the primary: {cause}. {action}.");
    name
}
