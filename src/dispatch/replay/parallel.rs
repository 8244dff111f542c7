//! Spreads a run of single-key commands over the workers while one of them holds the barrier.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tsubame_acl::Account;
use tsubame_base::protocol::RespVersion;
use tsubame_base::shard::spin_wait;
use tsubame_storage::keyspace::ReadyKey;
use tsubame_types::snapshot::IncrementalSnapshot;

use super::batch::Entry;
use super::execute::{ReplayError, ReplayResult, WINDOW_MAX};
use super::{FailureCause, ReplayBatch};
use crate::dispatch::executor::Executor;
use crate::dispatch::tiering;
use crate::server::Client;
use crate::server::command::{Flags, Group};
use crate::session::{ClientFlags, ClientInfo, Message};

/// Number of commands that justify the cost of waking one more worker.
const COMMANDS_PER_HELPER_MIN: usize = 192;

/// The [parts](ReplayBatch::partition) of a run, which the workers claim one by one.
#[derive(Debug)]
pub struct ParallelReplay {
    batch: Arc<ReplayBatch>,
    parts: Vec<Vec<usize>>,
    /// The first part that no worker has claimed.
    next_part: AtomicUsize,
    /// Number of parts that have not finished.
    remaining_parts: AtomicUsize,
    /// The commands whose failure ends the replay.
    failures: Mutex<Vec<(usize, ReplayError)>>,
    /// The least index in `failures`, or `usize::MAX`.
    first_failure: AtomicUsize,
    /// Changed keys that have blocked clients.
    ready: Mutex<Vec<ReadyKey>>,
    /// The client on whose behalf the commands run.
    info: Arc<ClientInfo>,
    user: Option<Arc<Account>>,
}

impl Executor {
    /// Returns the leading commands of `range` that several workers may replay. Such a run cannot
    /// stop for a task, so it ends before a command that may be expensive or need a read.
    pub(super) fn parallel_run(
        &mut self,
        batch: &ReplayBatch,
        range: Range<usize>,
    ) -> Range<usize> {
        if self.server.worker_count() == 1 || range.len() < 2 * COMMANDS_PER_HELPER_MIN {
            return range.start..range.start;
        }
        let entries = batch.entries[range.clone()].iter();
        range.start..range.start + entries.take_while(|entry| self.is_cheap(batch, entry)).count()
    }

    /// Returns `true` for a single-key command that is not expensive and needs no read. Its shard
    /// must be held.
    pub(super) fn is_cheap(&mut self, batch: &ReplayBatch, entry: &Entry) -> bool {
        let Some(command) = entry.command().filter(|it| !it.spec.is_bulk) else { return false };
        let Some((shard, key)) = entry.key else { return false };
        let is_constant =
            command.flags.intersects(Flags::FAST) || command.spec.group == Group::String;
        if is_constant && !self.store().is_tiered() {
            return true;
        }
        let data = self.server.engine.store.shards.data(&self.held, shard);
        match data.db(entry.db).find_hash(key.slot, key.hash) {
            Some(found) if found.is_stub() => {
                !tiering::is_needed(&self.keyspace(entry.db), command, &batch.args(entry))
            }
            found => !found.is_some_and(|it| it.obj().is_some_and(IncrementalSnapshot::is_large)),
        }
    }

    /// Replays a [run](Self::parallel_run), unless it is too short for a second worker. If a
    /// command fails, all earlier ones have run.
    pub(super) fn replay_in_parallel(
        &mut self,
        client: &Client,
        batch: &Arc<ReplayBatch>,
        run: Range<usize>,
    ) -> Option<ReplayResult> {
        let worker_count = self.server.worker_count().min(run.len() / COMMANDS_PER_HELPER_MIN);
        if worker_count < 2 {
            return None;
        }
        // Use small parts, so that all workers finish at about the same time.
        let parts = batch.partition(run.clone(), run.len() / (2 * WINDOW_MAX));
        let replay = Arc::new(ParallelReplay {
            batch: batch.clone(),
            next_part: AtomicUsize::new(0),
            remaining_parts: AtomicUsize::new(parts.len()),
            parts,
            failures: Mutex::default(),
            first_failure: AtomicUsize::new(usize::MAX),
            ready: Mutex::default(),
            info: client.info.clone(),
            user: client.user.clone(),
        });
        let others = (0..self.server.worker_count()).filter(|worker| *worker != self.worker_id);
        for worker in others.take(worker_count - 1) {
            self.server.post(worker, Message::HelpReplay(replay.clone()));
        }
        self.share_barrier(|executor| {
            executor.help_replay(&replay);
            let mut spins = 0;
            while replay.remaining_parts.load(Ordering::Acquire) > 0 {
                spins += 1;
                spin_wait(spins);
            }
        });
        self.effects.ready.append(&mut replay.ready.lock());
        let mut failure = replay.failures.lock().drain(..).min_by_key(|(index, _)| *index);
        if let Some((_, ReplayError::Failed { has_changed_data, .. })) = &mut failure {
            *has_changed_data = true;
        }
        Some(failure.map_or(Ok(run.end), Err))
    }

    /// Claims and replays parts until none is left. The caller must be outside a batch or hold the
    /// barrier.
    #[expect(unsafe_code, reason = "latches shards under the barrier of another worker")]
    pub fn help_replay(&mut self, replay: &ParallelReplay) {
        let mut client = None;
        while let Some(part) = replay.parts.get(replay.next_part.fetch_add(1, Ordering::Relaxed)) {
            let client = client.get_or_insert_with(|| {
                // Logging may have been enabled or disabled since this worker's last batch.
                self.refresh_log_state();
                let (info, user) = (replay.info.clone(), replay.user.clone());
                let mut client = Client::proxy(info, user, 0, RespVersion::Resp2);
                client.flags.set(ClientFlags::REPLAY, true);
                client
            });
            // SAFETY: the holder of the barrier shares it until `remaining_parts` is zero, and this
            // part counts in `remaining_parts` until the call has returned.
            unsafe {
                self.in_shared_barrier(|executor| executor.replay_part(client, replay, part))
            };
            replay.remaining_parts.fetch_sub(1, Ordering::Release);
        }
    }

    /// Replays one part. No other worker uses the shards of this part.
    fn replay_part(&mut self, client: &mut Client, replay: &ParallelReplay, part: &[usize]) {
        let batch = &replay.batch;
        for window in part.chunks(WINDOW_MAX) {
            if window[0] > replay.first_failure.load(Ordering::Relaxed) {
                break;
            }
            for (shard, _) in window.iter().filter_map(|index| batch.entries[*index].key) {
                let is_latched = self.server.engine.store.shards.spin_lock(&mut self.held, shard);
                assert!(is_latched, "shard {shard} belongs to only one part");
            }
            self.prefetch_tables(batch, window.iter().copied());
            if let Err((index, error)) =
                self.replay_window(client, batch, window.iter().copied(), false)
            {
                replay.first_failure.fetch_min(index, Ordering::Relaxed);
                // A run cannot continue after a wait, because later commands may have been applied.
                let error = match error {
                    ReplayError::Stopped(_) => ReplayError::failed(FailureCause::Abandoned, true),
                    error => error,
                };
                replay.failures.lock().push((index, error));
            }
            if !self.effects.ready.is_empty() {
                replay.ready.lock().append(&mut self.effects.ready);
            }
            self.commit();
        }
    }
}
