//! Applies a batch, up to the first command whose failure ends the replay.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use tokio::sync::oneshot::{self, error::TryRecvError};

use super::batch::{Boundary, Need};
use super::execute::{ReplayError, ReplayResult, WINDOW_MAX};
use super::task::TaskResult;
use super::{ReplayBatch, ReplaySource};
use crate::dispatch::call::{Call, Origin};
use crate::dispatch::executor::Executor;
use crate::dispatch::{TASK_SLICE_US, admission};
use crate::server::Client;
use crate::server::command::{CommandError, CommandResult, Stop};

/// The state of a batch between the calls of [`Applier::run`].
pub struct Applier {
    batch: Arc<ReplayBatch>,
    isolation: Isolation,
    /// The entries before this index are done.
    next: usize,
    /// The end of the units that the log has received.
    applied: Boundary,
    /// The task that applies the next entries, and the boundary at which it ends.
    task: Option<(oneshot::Receiver<TaskResult>, Boundary)>,
    /// The failure of the last task, at `next`.
    task_error: Option<ReplayError>,
}

enum Isolation {
    /// No client sees the keys, so each command takes only its own latches. Holds the indexes of
    /// the remaining entries in ascending order.
    Latches(std::vec::IntoIter<usize>),
    /// Clients see a prefix of the units, which is also what the log has received.
    Prefix(Arc<dyn ReplicatedLog>),
}

/// Receives the progress of an [`Applier`] before any client can see it.
pub trait ReplicatedLog: Send + Sync {
    /// The units in a range of the batch's bytes are applied. They leave `db` selected.
    fn applied(&self, executor: &mut Executor, batch: &ReplayBatch, bytes: Range<usize>, db: u16);

    /// A task has left a part of a unit in the data. [`Applier::run`] reports the failure later.
    fn diverged(&self, failure: &ApplyFailure);
}

/// How far [`Applier::run`] has come.
pub enum ApplyProgress {
    Done,
    /// Another run must follow, after the end of the task if one has started.
    Interrupted,
    /// Another run must follow, after this wait.
    Stopped(Stop),
    Failed(Box<ApplyFailure>),
}

/// A command that has ended the replay.
#[derive(Debug, Clone)]
pub struct ApplyFailure {
    /// Its name, in printable ASCII.
    pub command: String,
    pub cause: FailureCause,
    /// The data has effects of its unit, or of a later one.
    pub has_diverged: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureCause {
    /// The command is unknown, or has a wrong number of arguments.
    Unsupported(CommandError),
    /// The command has returned this error.
    Error(CommandError),
    /// `SELECT` names a database that does not exist.
    UnknownDatabase,
    /// The command could not read its value from tiered storage.
    Unreadable,
    /// The command could not finish, as in a shutdown.
    Abandoned,
}

impl Applier {
    /// Creates an applier for the entries at the ascending `indexes`, whose keys no client sees.
    pub fn with_latches(batch: Arc<ReplayBatch>, indexes: Vec<usize>) -> Self {
        Self::new(batch, Isolation::Latches(indexes.into_iter()))
    }

    /// Creates an applier that must run within [`Executor::with_batch_isolated`].
    pub fn isolated(batch: Arc<ReplayBatch>, log: Arc<dyn ReplicatedLog>) -> Self {
        Self::new(batch, Isolation::Prefix(log))
    }

    fn new(batch: Arc<ReplayBatch>, isolation: Isolation) -> Self {
        let applied = batch.boundaries[0];
        Self { batch, isolation, next: 0, applied, task: None, task_error: None }
    }

    pub fn batch(&self) -> &Arc<ReplayBatch> {
        &self.batch
    }

    /// Returns the index of the first entry that is not done.
    pub fn position(&self) -> usize {
        self.next
    }

    /// Returns the number of bytes at the end of the applied units that change no data.
    pub fn keepalive_bytes(&self) -> usize {
        self.applied.byte.saturating_sub(self.batch.last_write_end)
    }

    /// Checks that `client` has permission to run the remaining commands. A denial is recorded in
    /// `ACL LOG`.
    pub fn authorize(&self, executor: &mut Executor, client: &mut Client) -> CommandResult {
        let result = self.batch.entries[self.next..].iter().try_for_each(|entry| {
            let Some(command) = entry.command() else { return Ok(()) };
            client.db = entry.db;
            let (args, out) = (&self.batch.args(entry), &mut Vec::new());
            let call = &mut Call::new(executor, client, command, args, out, Origin::Replay);
            admission::check_request(call)
        });
        executor.flush_acl_log();
        result
    }

    /// Applies the next commands on behalf of `client`, and leaves it in the database that is
    /// selected after the applied units.
    pub fn run(&mut self, executor: &mut Executor, client: &mut Client) -> ApplyProgress {
        match self.task.as_mut().map(|(task, _)| task.try_recv()) {
            Some(Err(TryRecvError::Empty)) => return ApplyProgress::Stopped(Stop::Retry),
            Some(result) => self.end_task(result.ok()),
            None => {}
        }
        let result = self.task_error.take().map_or_else(|| self.run_steps(executor, client), Err);
        executor.effects.locks.found = None;
        let progress = match result {
            Ok(ControlFlow::Break(())) => ApplyProgress::Interrupted,
            Ok(ControlFlow::Continue(())) => {
                self.report(executor, self.batch.end());
                let rejection = self.batch.rejection();
                executor.stats.unexpected_error_replies.add(rejection.is_some().into());
                rejection.map_or(ApplyProgress::Done, ApplyProgress::Failed)
            }
            Err(ReplayError::Stopped(stop)) if matches!(self.isolation, Isolation::Latches(_)) => {
                ApplyProgress::Stopped(stop)
            }
            Err(error) => {
                self.report(executor, self.batch.boundaries_from(self.next)[0]);
                ApplyProgress::Failed(ApplyFailure::at(&self.batch, self.next, error, self.applied))
            }
        };
        client.db = self.applied.db;
        progress
    }

    /// Waits for the end of the task, if one has started.
    pub async fn wait_for_task(&mut self) {
        if let Some((task, _)) = &mut self.task {
            let result = task.await;
            self.end_task(result.ok());
        }
    }

    /// Returns `Continue` if no entry remains. An error belongs to the entry at `next`.
    fn run_steps(
        &mut self,
        executor: &mut Executor,
        client: &mut Client,
    ) -> Result<ControlFlow<()>, ReplayError> {
        let (first, started) = (self.next, executor.ticks());
        while self.next < self.batch.len() {
            let result = match &mut self.isolation {
                Isolation::Latches(indexes) => {
                    while indexes.as_slice().first().is_some_and(|index| *index < self.next) {
                        indexes.next();
                    }
                    if indexes.len() == 0 {
                        break;
                    }
                    if self.batch.source != ReplaySource::File {
                        executor.replay_with_latches(client, &self.batch, indexes.as_slice())
                    } else if self.next > first
                        && executor.micros(executor.ticks().wrapping_sub(started)) >= TASK_SLICE_US
                    {
                        return Ok(ControlFlow::Break(()));
                    } else if executor.must_wait_for_memory() {
                        return Err(Stop::Retry.into());
                    } else {
                        executor.without_logging(|executor| {
                            executor.replay_with_latches(client, &self.batch, indexes.as_slice())
                        })
                    }
                }
                Isolation::Prefix(_) if !executor.effects.locks.covers_keyspace => {
                    executor.replay_latched_batch(client, &self.batch, self.next)
                }
                Isolation::Prefix(_) => {
                    let Some(end) = self.prepare_units(executor, first) else {
                        return Ok(ControlFlow::Break(()));
                    };
                    executor.replay_under_barrier(client, &self.batch, self.next..end, true)
                }
            };
            match self.advance(result) {
                Ok(()) => {}
                Err(ReplayError::Stopped(stop @ (Stop::Offload | Stop::LoadValues))) => {
                    if self.leave_to_task(executor, client, stop, first)? {
                        return Ok(ControlFlow::Break(()));
                    }
                    let range = self.next..self.next + 1;
                    let result = executor.replay_under_barrier(client, &self.batch, range, false);
                    self.advance(result)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn advance(&mut self, result: ReplayResult) -> Result<(), ReplayError> {
        let (Ok(next) | Err((next, _))) = &result;
        self.next = *next;
        result.map(drop).map_err(|(_, error)| error)
    }

    /// Returns the end of the entries that can run next under the barrier, or `None` if a commit
    /// has to come first. `first` is the entry with which this run has started.
    fn prepare_units(&mut self, executor: &mut Executor, first: usize) -> Option<usize> {
        let units = &self.batch.special_units;
        let found = executor.effects.locks.found.take();
        let Some(&unit) = units.get(units.partition_point(|it| it.end.index <= self.next)) else {
            return Some(self.batch.len());
        };
        match unit.need {
            _ if self.next < unit.start.index => return Some(unit.start.index),
            Need::CollectKeys if self.next > unit.start.index => {
                executor.effects.locks.found = found
            }
            Need::CollectKeys => executor.effects.locks.found = Some(Vec::new()),
            Need::CommitFirst if self.next > first && self.next == unit.start.index => {
                self.report(executor, unit.start);
                return None;
            }
            Need::CommitFirst => {}
            Need::LogFirst => self.report(executor, unit.end),
        }
        Some(unit.end.index)
    }

    /// Passes the units up to `end` to the log.
    fn report(&mut self, executor: &mut Executor, end: Boundary) {
        if end.byte <= self.applied.byte {
            return;
        }
        if let Isolation::Prefix(log) = &self.isolation {
            log.applied(executor, &self.batch, self.applied.byte..end.byte, end.db);
        }
        self.applied = end;
    }

    /// Starts a task at the next command, or leaves that to the next run. Returns `false` if the
    /// command has to run under the barrier instead.
    fn leave_to_task(
        &mut self,
        executor: &mut Executor,
        client: &Client,
        stop: Stop,
        first: usize,
    ) -> Result<bool, Stop> {
        let (batch, next) = (Arc::clone(&self.batch), self.next);
        let Isolation::Prefix(log) = &self.isolation else {
            // The following entries of a file may belong to other workers.
            let count = if batch.source == ReplaySource::File { 1 } else { WINDOW_MAX };
            let task =
                executor.start_replay_task(client, &batch, next..batch.len().min(next + count));
            self.task = Some((task?, self.applied));
            return Ok(true);
        };
        let (log, units) = (Arc::clone(log), batch.boundaries_from(next));
        let start = units[0];
        self.report(executor, start);
        // Between two units, blocked clients are served before the task locks their keys.
        if next > first && next == start.index && !executor.effects.ready.is_empty() {
            return Ok(true);
        }
        // The cold values of the following units are read at the same time.
        let is_included = |end: &&Boundary| {
            stop == Stop::LoadValues && end.index <= next + WINDOW_MAX && end.allows_task
        };
        let end = *units[2..].iter().take_while(is_included).last().unwrap_or(&units[1]);
        let shared = Arc::clone(&batch);
        let finish = move |executor: &mut Executor, result: &TaskResult| {
            let applied = result.applied(&shared, end);
            log.applied(executor, &shared, start.byte..applied.byte, applied.db);
            let failure = result.error.clone();
            let failure = failure.map(|it| ApplyFailure::at(&shared, result.next, it, applied));
            if let Some(failure) = failure.filter(|it| it.has_diverged) {
                // The next run would be too late for the clients and snapshots that wait for the
                // keys.
                log.diverged(&failure);
            }
        };
        let task =
            executor.start_primary_task(client, &batch, (start.index, next..end.index), finish);
        self.task = task.map(|task| (task, end));
        Ok(self.task.is_some())
    }

    /// Takes the result of the task, which is `None` if a shutdown has abandoned it.
    fn end_task(&mut self, result: Option<TaskResult>) {
        let Some((_, end)) = self.task.take() else { return };
        let Some(result) = result else {
            self.task_error = Some(ReplayError::failed(FailureCause::Abandoned, true));
            return;
        };
        self.applied = result.applied(&self.batch, end);
        self.next = result.next;
        self.task_error = result.error;
    }
}

impl TaskResult {
    /// Returns the end of the complete units, for a task that was to end at `end`.
    fn applied(&self, batch: &ReplayBatch, end: Boundary) -> Boundary {
        std::cmp::min_by_key(batch.boundaries_from(self.next)[0], end, |it| it.byte)
    }
}

impl ApplyFailure {
    /// Creates a failure that was found before its unit has started.
    pub(super) fn before(command: String, cause: FailureCause) -> Box<Self> {
        Box::new(Self { command, cause, has_diverged: false })
    }

    /// Creates the failure of the entry at `index`. The log has the units up to `applied`.
    fn at(batch: &ReplayBatch, index: usize, error: ReplayError, applied: Boundary) -> Box<Self> {
        let (cause, has_changed_data) = match error {
            ReplayError::Stopped(_) => (FailureCause::Abandoned, true),
            ReplayError::Failed { cause, has_changed_data } => (*cause, has_changed_data),
        };
        let command = batch.entries[index].command().map(|it| it.full_name.clone());
        let has_diverged = has_changed_data || index != applied.index;
        Box::new(Self { command: command.unwrap_or_default(), cause, has_diverged })
    }
}
