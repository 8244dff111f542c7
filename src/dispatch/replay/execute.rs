//! Runs the commands of a batch on one worker. Consecutive single-key commands form a *window*,
//! whose keys are prefetched together.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_base::shard::KeyspaceAccess;

use super::batch::{Action, Entry};
use super::{FailureCause, ReplayBatch, ReplaySource};
use crate::dispatch::call::{Call, Cost, Origin, record_call};
use crate::dispatch::executor::Executor;
use crate::dispatch::locking::routing;
use crate::dispatch::tiering;
use crate::server::Client;
use crate::server::command::{CommandError, CommandResult, ErrorKind, Run, Stop};

/// The maximum number of commands in a window.
pub(super) const WINDOW_MAX: usize = 32;

/// Why a replay has ended at a command.
#[derive(Debug, Clone)]
pub(super) enum ReplayError {
    /// The command has had no effect.
    Stopped(Stop),
    /// `has_changed_data` means that the command was partly applied, or that other workers were
    /// running later commands.
    Failed { cause: Box<FailureCause>, has_changed_data: bool },
}

/// The index after the last applied entry, or that of the entry at which the replay has ended.
pub(super) type ReplayResult = Result<usize, (usize, ReplayError)>;

impl ReplayError {
    pub(super) fn failed(cause: FailureCause, has_changed_data: bool) -> Self {
        Self::Failed { cause: Box::new(cause), has_changed_data }
    }
}

impl From<Stop> for ReplayError {
    fn from(stop: Stop) -> Self {
        Self::Stopped(stop)
    }
}

impl Executor {
    /// Runs commands that were loaded from a file, which must not be logged again.
    pub(super) fn without_logging<R>(&mut self, run: impl FnOnce(&mut Self) -> R) -> R {
        (self.effects.log.is_loading, self.effects.log.is_enabled) = (true, false);
        let result = run(self);
        self.effects.log.is_loading = false;
        self.effects.log.refresh(&self.server.engine.oplog);
        result
    }

    /// Replays the first window or entry of `indexes`, and commits.
    pub(super) fn replay_with_latches(
        &mut self,
        client: &mut Client,
        batch: &ReplayBatch,
        indexes: &[usize],
    ) -> ReplayResult {
        let is_import = batch.source == ReplaySource::Node;
        let avoids_reads = is_import && self.store().is_tiered();
        let (first, entry) = (indexes[0], &batch.entries[indexes[0]]);
        if entry.key.is_some() {
            let window = &indexes[..self.latch_window(batch, indexes, avoids_reads)];
            // A large value shares the buffer of its command.
            self.buffers.request_buffer = batch.block.large_command().cloned();
            let result = self.replay_window(client, batch, window.iter().copied(), true);
            self.buffers.request_buffer = None;
            self.commit();
            match (result, window.last()) {
                (Ok(()), Some(last)) => return Ok(last + 1),
                (Ok(()), None) => {}
                (Err((index, ReplayError::Stopped(stop))), _)
                    if !matches!(stop, Stop::Offload | Stop::LoadValues) =>
                {
                    if index > first {
                        return Ok(index);
                    }
                }
                (Err(error), _) => return Err(error),
            }
            if !is_import {
                return Err((first, Stop::Retry.into()));
            }
        }
        if avoids_reads && entry.locks_only_keys() {
            return Err((first, Stop::LoadValues.into()));
        }
        self.buffers.request_buffer = batch.block.large_command().cloned();
        let result = self.replay_general(client, batch, entry, true);
        self.buffers.request_buffer = None;
        result.map(|()| first + 1).map_err(|error| (first, error))
    }

    /// Replays a range of entries in order. All shards must be held. Long runs of cheap single-key
    /// commands are spread over several workers. Without `allows_task`, no command stops for a
    /// task.
    pub(super) fn replay_under_barrier(
        &mut self,
        client: &mut Client,
        batch: &Arc<ReplayBatch>,
        range: Range<usize>,
        allows_task: bool,
    ) -> ReplayResult {
        assert!(self.held.holds_all(), "the primary's stream requires all shards to be held");
        let mut next = range.start;
        // The commands before this index are known not to start a parallel run.
        let mut sequential_end = next;
        while next < range.end {
            if next >= sequential_end {
                let run = self.parallel_run(batch, next..range.end);
                sequential_end = run.end + 1;
                if let Some(result) = self.replay_in_parallel(client, batch, run) {
                    next = result?;
                    continue;
                }
            }
            let entries = batch.entries[next..range.end].iter().take(WINDOW_MAX);
            let window = next..next + entries.take_while(|it| it.key.is_some()).count();
            if window.is_empty() {
                self.replay_general(client, batch, &batch.entries[next], allows_task)
                    .map_err(|error| (next, error))?;
                next += 1;
            } else {
                next = window.end;
                self.prefetch_tables(batch, window.clone());
                self.replay_window(client, batch, window, allows_task)?;
            }
        }
        Ok(next)
    }

    /// Latches the shards of as many leading single-key commands as it can. Returns their number.
    fn latch_window(
        &mut self,
        batch: &ReplayBatch,
        indexes: &[usize],
        avoids_reads: bool,
    ) -> usize {
        let server = self.server.clone();
        let shards = &server.engine.store.shards;
        let mut count = 0;
        for index in indexes.iter().take(WINDOW_MAX) {
            let entry = &batch.entries[*index];
            let Some((shard, key)) = entry.key else { break };
            if !shards.try_lock(&mut self.held, shard) {
                break;
            }
            let data = shards.data(&self.held, shard);
            if batch.source != ReplaySource::File && data.waiters.has_waiters(key.hash) {
                // Serving the blocked client may need other shards. A load serves no one.
                break;
            }
            data.db(entry.db).prefetch_table(key.slot);
            if avoids_reads && self.keyspace(0).may_need_reads(key.id()) {
                break;
            }
            count += 1;
        }
        count
    }

    /// Prefetches the hash tables for the keys of `window`.
    pub(super) fn prefetch_tables(&self, batch: &ReplayBatch, window: impl Iterator<Item = usize>) {
        let shards = &self.server.engine.store.shards;
        for index in window {
            if let Entry { db, key: Some((shard, key)), .. } = &batch.entries[index] {
                shards.data(&self.held, *shard).db(*db).prefetch_table(key.slot);
            }
        }
    }

    /// Replays single-key commands whose shards are latched and whose tables are being prefetched.
    pub(super) fn replay_window(
        &mut self,
        client: &mut Client,
        batch: &ReplayBatch,
        window: impl Iterator<Item = usize> + Clone,
        allows_task: bool,
    ) -> Result<(), (usize, ReplayError)> {
        let shards = &self.server.engine.store.shards;
        for index in window.clone() {
            if let Entry { db, key: Some((shard, key)), .. } = &batch.entries[index] {
                shards.data(&self.held, *shard).db(*db).prefetch_bucket(key.slot, key.hash);
            }
        }
        for index in window.clone() {
            if let Entry { db, key: Some((shard, key)), .. } = &batch.entries[index] {
                shards.data(&self.held, *shard).db(*db).prefetch_entry(key.slot, key.hash);
            }
        }
        if self.store().is_tiered() {
            for entry in window.clone().map(|index| &batch.entries[index]) {
                if let Some(command) =
                    entry.command().filter(|_| !(allows_task && entry.allows_task))
                {
                    let ks = &mut self.keyspace(entry.db);
                    tiering::request(ks, client, (command, &batch.args(entry)));
                }
            }
            tiering::read_on_worker(self, client);
        }
        let (mut out, mut result) = (Vec::new(), Ok(()));
        let mut clock = self.ticks();
        for index in window {
            let entry = &batch.entries[index];
            let command = entry.command().expect("only a command has a key");
            client.db = entry.db;
            self.keys.clear();
            self.keys.extend(entry.key.map(|(_, key)| key));
            let args = &batch.args(entry);
            let call = &mut Call::new(self, client, command, args, &mut out, Origin::Replay);
            call.allow_offload(allows_task && entry.allows_task);
            if let Err(error) = replay_locked(call, batch, entry, &mut clock) {
                result = Err((index, error));
                break;
            }
        }
        client.cold_reads = None;
        result
    }

    /// Replays an entry that cannot run in a window, acquiring its locks first.
    fn replay_general(
        &mut self,
        client: &mut Client,
        batch: &ReplayBatch,
        entry: &Entry,
        allows_task: bool,
    ) -> Result<(), ReplayError> {
        let command = match entry.action {
            Action::Run(command) => command,
            Action::DropSlot(slot) => {
                return Ok(self.with_barrier(|it| it.keyspace(0).replay_slot_drop(slot))?);
            }
            Action::Skip => {
                self.stats.unexpected_error_replies.add(1);
                batch.record_skipped(entry);
                return Ok(());
            }
        };
        client.db = entry.db;
        self.refresh_clock(self.ticks());
        let (args, out) = (&batch.args(entry), &mut Vec::new());
        let call = &mut Call::new(self, client, command, args, out, Origin::Replay);
        call.allow_offload(allows_task && entry.allows_task);
        routing::load_keys(call);
        let executor = &mut *call.executor;
        let mut clock = executor.ticks();
        match command.spec.run {
            Run::OnShard(_) | Run::Local(_) => executor.begin_key_section()?,
            Run::Exclusive(_) => executor.begin_exclusive_section(KeyspaceAccess::Values)?,
            // The other commands take their own locks.
            _ => {
                let result = replay_locked(call, batch, entry, &mut clock);
                self.transaction.reset();
                return result;
            }
        }
        let result = replay_locked(call, batch, entry, &mut clock);
        self.end_section();
        result
    }
}

/// Replays a command whose declared locks are held, records the call and discards the reply.
/// `clock` holds the current tick, and advances to the end of the command.
fn replay_locked(
    call: &mut Call<'_>,
    batch: &ReplayBatch,
    entry: &Entry,
    clock: &mut u64,
) -> Result<(), ReplayError> {
    if call.cost != Cost::Ignored
        && tiering::is_needed(&call.executor.keyspace(call.client.db), call.command, call.args)
    {
        return Err(Stop::LoadValues.into());
    }
    if batch.source == ReplaySource::File {
        call.client.info.is_tsubame.store(entry.provenance.is_own, Ordering::Relaxed);
    }
    let (start, changes) = (*clock, call.executor.stats.dirty.get());
    let result = match call.run_handler(start) {
        // The barrier does not wait for `MIGRATE`.
        Err(CommandError::Stop(Stop::Lock(_))) if batch.source == ReplaySource::Primary => {
            Err(CommandError::conflict("ERR its keys are locked"))
        }
        result => result,
    };
    *clock = call.executor.ticks();
    finish(call, (batch, entry), (result, clock.wrapping_sub(start)), changes)
}

/// Records a call with its result and duration, and discards its reply. `changes` is this worker's
/// count of changes before the call.
pub(super) fn finish(
    call: &mut Call<'_>,
    (batch, entry): (&ReplayBatch, &Entry),
    (result, ticks): (CommandResult, u64),
    changes: u64,
) -> Result<(), ReplayError> {
    let error = match result {
        Err(CommandError::Stop(stop)) => return Err(stop.into()),
        Ok(()) | Err(CommandError::Replied) => CommandError::from_reply(call.out),
        Err(error) => Some(error),
    };
    call.executor.drop_reply(call.out, 0);
    if batch.source != ReplaySource::File {
        record_call(call.executor, &call.client.info, call.command, call.args, (ticks, 0));
        call.stats().failed.add(error.is_some().into());
        if call.executor.has_slot_stats()
            && let Some(key) = call.command.key_names(*call.args).next()
        {
            call.executor.server.workers.slot_stats.add(key.slot, ticks, call.args.wire_bytes(), 0);
        }
    }
    let Some(error) = error else { return Ok(()) };
    let (server, stats) = (call.server(), &call.executor.stats);
    stats.unexpected_error_replies.add(1);
    let (me, other) = match server.replication.is_replica() {
        true => ("replica", "primary"),
        false => ("server", "AOF-loading-client"),
    };
    tracing::warn!(
        "== CRITICAL == This {me} is sending an error to its {other}: '-{error}' after processing \
         the command '{}'",
        call.command.full_name
    );
    if error.kind() == ErrorKind::Unreadable && server.engine.store.is_tiered() {
        return Err(ReplayError::failed(FailureCause::Unreadable, true));
    }
    if !batch.source.continues_after(server, Some(call.command), &error, entry.provenance.tolerance)
    {
        return Err(ReplayError::failed(FailureCause::Error(error), stats.dirty.get() != changes));
    }
    batch.record_skipped(entry);
    Ok(())
}
