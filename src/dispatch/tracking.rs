//! Client-side caching: records the keys that clients read, and limits the size of the tracking
//! table.

use tsubame_base::protocol::Args;
use tsubame_base::sys::lazy_free;
use tsubame_storage::keyspace::Keyspace;

use super::executor::Executor;
use super::maintenance::scans::PassStep;
use super::memory::cycle::STEADY_PERCENT;
use super::task::{TASK_SLICE_US, TaskProgress};
use crate::server::command::{Command, Flags};
use crate::server::{Client, NextPass, Server};
use crate::session::ClientFlags;

/// Maximum number of tracked keys invalidated in one call, to bound the delay for the current
/// client.
const INVALIDATIONS_PER_CALL_MAX: usize = 100;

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

    /// Requests passes over the tracking tables if clients have stopped tracking. Returns the
    /// percentage of this cron tick that the tables need.
    pub(super) fn start_tracking_tick(&mut self) -> u64 {
        let (server, departures) = (&self.server, &mut self.worker.cron.tracking_departures);
        let (store, passes) = (&server.engine.store, &server.maintenance.tracking);
        let tracking = &store.tracking;
        if !tracking.is_enabled() {
            return 0;
        }
        if self.worker_id == 0 && passes.is_complete() {
            let latest = tracking.departures();
            let has_departures = std::mem::replace(departures, latest) != latest;
            if !tracking.has_clients() && tracking.keys() == 0 {
                server.messaging.trackers.publish_counts(tracking);
            } else if has_departures || !tracking.has_clients() {
                passes.request(0..store.shards.count());
            }
        }
        let max = server.config.tracking_table_max_keys.get() as usize;
        if passes.is_complete() && !(1..tracking.keys()).contains(&max) {
            0
        } else {
            STEADY_PERCENT
        }
    }

    /// Removes the records of clients that have stopped tracking, and those above the limit.
    pub(super) fn run_tracking_slice(&mut self, _left_us: u64) -> TaskProgress {
        let (server, mut removed) = (self.server.clone(), Vec::new());
        let store = &server.engine.store;
        let progress =
            self.run_passes(&server.maintenance.tracking, TASK_SLICE_US, |this, shard, cursor| {
                if !store.shards.spin_lock(&mut this.held, shard) {
                    return PassStep::Busy;
                }
                // If no tracking client is left, the entries are dropped without invalidations.
                removed.extend(this.keyspace(0).take_unused_tracking_table(shard));
                let is_tracking = |id| server.messaging.trackers.contains(id);
                *cursor = this.keyspace(0).prune_readers(shard, *cursor, is_tracking);
                this.release();
                if *cursor == 0 { PassStep::Ended(NextPass::OnRequest) } else { PassStep::More }
            });
        if !removed.is_empty() {
            lazy_free::free_in_background(removed);
        }
        if progress == TaskProgress::Done && store.tracking.has_clients() {
            self.limit_tracked_keys();
        }
        progress
    }
}
