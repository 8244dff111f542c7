//! Client-side caching: records the keys that clients read, and limits the size of the tracking
//! table.

use tsubame_base::protocol::Args;
use tsubame_base::sys::lazy_free;
use tsubame_storage::keyspace::Keyspace;

use super::executor::Executor;
use crate::server::command::{Command, Flags};
use crate::server::{Client, Server};
use crate::session::ClientFlags;

/// Maximum number of tracked keys invalidated in one call, to bound the delay for the current
/// client.
const INVALIDATIONS_PER_CALL_MAX: usize = 100;

/// Time per cron tick for removing the tracked keys of clients that are gone.
const PRUNE_BUDGET_US: u64 = 500;

/// The progress of a worker's pass over the tracking tables of its home shards.
#[derive(Default)]
pub(super) struct PruneProgress {
    /// The number of departed tracking clients when the latest pass started.
    departures: u64,
    /// The shard and the cursor in its table. `None` between passes.
    position: Option<(usize, u64)>,
}

/// Records the keys that a tracking client has just read. Their shards must still be latched.
#[cold]
pub(super) fn track_reads(
    ks: &mut Keyspace<'_>,
    server: &Server,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
) {
    let has_caching_flag = client.flags.intersects(ClientFlags::CACHING);
    if command.flags.intersection(Flags::READONLY | Flags::PUBSUB) == Flags::READONLY
        && client.tracking.as_ref().is_some_and(|it| it.tracks_reads(has_caching_flag))
    {
        for key in command.key_names(*args) {
            ks.track_read(&key, client.id, |id| server.messaging.trackers.contains(id));
        }
    }
}

impl Executor {
    /// Like [`track_reads`], for a fast-path command. Tracking clients take the fast path only for
    /// reads.
    #[cold]
    pub fn track_fast_read(&mut self, client: &mut Client, command: &Command, args: &Args<'_>) {
        let server = self.server.clone();
        track_reads(&mut self.keyspace(client.db), &server, client, command, args);
        if client.flags.intersects(ClientFlags::CACHING) {
            client.set_flag(ClientFlags::CACHING, false);
        }
    }

    /// Invalidates tracked keys if there are more than `tracking-table-max-keys`. No latch may be
    /// held.
    pub fn limit_tracked_keys(&mut self) {
        let max = self.server.config.tracking_table_max_keys.get() as usize;
        let is_over = max > 0 && self.store().tracking.keys() > max;
        if is_over && !self.is_nested() && self.is_in_batch() {
            self.invalidate_excess_tracked_keys(max);
        }
    }

    #[cold]
    fn invalidate_excess_tracked_keys(&mut self, max: usize) {
        let server = self.server.clone();
        let shards = &server.engine.store.shards;
        let first = rand::random_range(0..shards.count());
        let (mut remaining, mut found) = (INVALIDATIONS_PER_CALL_MAX, true);
        while std::mem::take(&mut found) {
            for offset in 0..shards.count() {
                let shard = (first + offset) % shards.count();
                if shards.try_lock(&mut self.held, shard)
                    && self.keyspace(0).evict_tracked_key(shard, max)
                {
                    (remaining, found) = (remaining - 1, true);
                }
                self.commit();
                if remaining == 0 || self.store().tracking.keys() <= max {
                    return;
                }
            }
        }
    }

    /// Removes the records of clients that have stopped tracking, within the time budget.
    fn prune_tracked_keys(&mut self) {
        let server = self.server.clone();
        let store = &server.engine.store;
        let (progress, departures) = (&mut self.worker.cron.tracking, store.tracking.departures());
        if progress.position.is_none() && progress.departures != departures {
            *progress = PruneProgress { departures, position: Some((self.worker_id, 0)) };
        }
        let start = self.ticks();
        while let Some((shard, cursor)) = self.worker.cron.tracking.position
            && self.micros(self.ticks().wrapping_sub(start)) < PRUNE_BUDGET_US
            && self.is_in_batch()
        {
            if !store.shards.spin_lock(&mut self.held, shard) {
                return self.release();
            }
            let is_tracking = |id| server.messaging.trackers.contains(id);
            let cursor = self.keyspace(0).prune_readers(shard, cursor, is_tracking);
            self.release();
            let shard = if cursor == 0 { shard + server.worker_count() } else { shard };
            self.worker.cron.tracking.position =
                (shard < store.shards.count()).then_some((shard, cursor));
        }
    }

    /// Periodic maintenance of the tracked keys in the home shards.
    pub fn tracking_cron(&mut self) {
        let server = self.server.clone();
        let tracking = &server.engine.store.tracking;
        if !tracking.is_enabled() || !self.enter_batch() {
            return;
        }
        if tracking.has_clients() {
            self.prune_tracked_keys();
            self.limit_tracked_keys();
        } else {
            // No tracking client is left, so drop the entries without sending invalidations.
            let mut removed = Vec::new();
            for shard in
                (self.worker_id..server.engine.store.shards.count()).step_by(server.worker_count())
            {
                if server.engine.store.shards.try_lock(&mut self.held, shard) {
                    removed.extend(self.keyspace(0).take_unused_tracking_table(shard));
                }
                self.release();
            }
            if !removed.is_empty() {
                lazy_free::free_in_background(removed);
            }
            if tracking.keys() == 0 {
                server.messaging.trackers.publish_counts(tracking);
            }
        }
        self.leave_batch();
    }
}
