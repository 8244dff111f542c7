//! Chooses the locks under which a replica applies a batch of its primary.

use super::ReplayBatch;
use super::batch::Entry;
use super::execute::{ReplayResult, WINDOW_MAX};
use crate::dispatch::executor::Executor;
use crate::server::Client;
use crate::server::command::Stop;

/// A batch with more commands takes the barrier, which costs less than so many latches.
const LATCHED_COMMANDS_MAX: usize = 2 * WINDOW_MAX;

impl Executor {
    /// Runs `apply` so that no client sees a part of its changes to the keys of `batch`, and then
    /// commits. A short batch of cheap commands takes only their latches, so that readers of other
    /// keys continue. Any other takes the barrier.
    pub fn with_batch_isolated<R>(
        &mut self,
        batch: &ReplayBatch,
        mut apply: impl FnMut(&mut Executor) -> R,
    ) -> Result<R, Stop> {
        if self.may_latch(batch) {
            // This adds the shards of the clients that are blocked on these keys.
            self.keys.clear();
            self.keys.extend(batch.entries.iter().filter_map(|entry| Some(entry.key?.1)));
            let shards = self.shards_of(self.all_keys());
            let result = self.with_shards(&shards, |executor| {
                // Only the barrier waits for the owners of keys, and can start a task.
                let is_short_work = !executor.store().lock_table.has_owners()
                    && batch.entries.iter().all(|entry| executor.is_cheap(batch, entry));
                is_short_work.then(|| apply(executor))
            })?;
            if let Some(result) = result {
                return Ok(result);
            }
        }
        self.with_barrier(apply)
    }

    fn may_latch(&self, batch: &ReplayBatch) -> bool {
        let has_one_key = |entry: &Entry| entry.key.is_some();
        // The barrier of a single worker stops no one.
        self.server.worker_count() > 1
            && !self.store().is_tiered()
            && batch.len() <= LATCHED_COMMANDS_MAX
            && batch.special_units.is_empty()
            && batch.entries.iter().all(has_one_key)
    }

    /// Replays the entries from `start` on, under the latches of [`Self::with_batch_isolated`].
    pub(super) fn replay_latched_batch(
        &mut self,
        client: &mut Client,
        batch: &ReplayBatch,
        start: usize,
    ) -> ReplayResult {
        let result = (start..batch.len()).step_by(WINDOW_MAX).try_for_each(|first| {
            let window = first..batch.len().min(first + WINDOW_MAX);
            self.prefetch_tables(batch, window.clone());
            self.replay_window(client, batch, window, false)
        });
        // `DBSIZE` and queries take no latch, and must not lag behind the acknowledged offset.
        self.publish_effects();
        result.map(|()| batch.len())
    }
}
