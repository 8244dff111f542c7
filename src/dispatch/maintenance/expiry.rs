//! Active expiry: the scan that deletes expired keys and hash fields.

use std::sync::atomic::Ordering;

use tsubame_config::Config;
use tsubame_storage::keyspace::{ColdExpiries, Key};

use super::scans::{PassStep, ticks_per_second};
use crate::dispatch::executor::Executor;
use crate::dispatch::memory::cycle::STEADY_PERCENT;
use crate::dispatch::task::{TASK_SLICE_US, TaskProgress};
use crate::dispatch::{BackgroundWriter, tiering};
use crate::server::NextPass;

/// The share of time that active expiry may use, and the increase for each level of
/// `active-expire-effort` above 1.
const EXPIRE_PERCENT: u64 = 5;
const EXPIRE_PERCENT_PER_EFFORT: u64 = 2;

/// What expiry gets in addition after a tick that it has not finished. A backlog activates no other
/// worker.
const BEHIND_PERCENT: u64 = 15;

/// Expiry runs in every tick of a cache, so its slices decide the tail latency.
const EXPIRE_SLICE_US: u64 = TASK_SLICE_US / 2;

/// A worker's part in active expiry.
#[derive(Default)]
pub(in crate::dispatch) struct ExpiryState {
    /// The expired keys whose values must be read first.
    cold: ColdExpiries,
    /// An earlier batch of those is being read.
    pub(in crate::dispatch) is_reading: bool,
    /// The last slice has left work.
    has_more: bool,
    /// That was so when this cron tick started.
    is_behind: bool,
}

impl Executor {
    pub(in crate::dispatch) fn may_expire_actively(&self) -> bool {
        self.server.debug.active_expire.load(Ordering::Relaxed)
            && self.may_write(BackgroundWriter::Expiry)
            && (!self.server.config.change_feed.is_set()
                || self.may_write(BackgroundWriter::FeedDelivery))
    }

    /// Requests passes in the shards that are due, unless another worker has done that in this cron
    /// tick. Returns the percentage of the tick that expiry needs.
    pub(super) fn start_expiry_tick(&mut self) -> u64 {
        if self.worker_id == 0 {
            self.store().trim_recent_expiries();
            self.record_stale_shares();
        }
        let (tick_ms, now_ms) = (1000 / ticks_per_second(&self.server), self.now_ms);
        let claim = |at_ms: u64| (at_ms.abs_diff(now_ms) >= tick_ms).then_some(now_ms);
        let checked_ms = &self.server.maintenance.expiry_checked_ms;
        let is_first = checked_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_ok();
        self.worker.cron.expiry.is_behind = self.worker.cron.expiry.has_more;
        let percent = self.request_expiry(is_first);
        self.worker.cron.expiry.has_more &= percent > 0;
        percent
    }

    /// Returns the percentage of a cron tick that expiry needs.
    pub(super) fn request_expiry(&self, checks_shards: bool) -> u64 {
        if !self.may_expire_actively() {
            return 0;
        }
        let (store, passes) = (self.store(), &self.server.maintenance.expiry);
        if checks_shards {
            passes.request(store.due_shards(self.now_ms));
        }
        let is_behind = self.worker.cron.expiry.is_behind;
        if passes.is_complete() { 0 } else { expire_percent(&self.server.config, is_behind) }
    }

    pub(super) fn run_expiry_slice(&mut self, left_us: u64) -> TaskProgress {
        let (server, start) = (self.server.clone(), self.ticks());
        let state = &self.worker.cron.expiry;
        let waited_us = self.micros(start.saturating_sub(self.stats.busy_since.get()));
        let slice_us = slice_us(state.is_behind.then_some(waited_us), &server.config).min(left_us);
        let mut unreported_since = start;
        let progress = match self.may_expire_actively() {
            true => self.run_passes(&server.maintenance.expiry, slice_us, |this, shard, _| {
                this.expire_in_shard(shard, &mut unreported_since)
            }),
            false => TaskProgress::Done,
        };
        self.report_expire_latency(&mut unreported_since);
        let (end, has_more) = (self.ticks(), progress != TaskProgress::Done);
        let used = end.wrapping_sub(start);
        let is_time_up = has_more && self.micros(used) >= left_us;
        self.stats.expire_ticks.add(used);
        self.stats.expire_time_cap_reached.add(is_time_up.into());
        self.worker.cron.expiry.has_more = has_more;
        if !has_more || is_time_up {
            self.read_cold_expiries();
        }
        progress
    }

    fn expire_in_shard(&mut self, shard: usize, unreported_since: &mut u64) -> PassStep {
        // Like other writers, expiry waits for a change feed that is behind.
        if self.store().outboxes.has_backpressure() || self.worker.cron.expiry.cold.is_full() {
            return PassStep::Paused;
        } else if !self.server.engine.store.shards.try_lock(&mut self.held, shard) {
            return PassStep::Busy;
        }
        let mut cold = std::mem::take(&mut self.worker.cron.expiry.cold);
        cold.is_closed = self.worker.cron.expiry.is_reading;
        let swept = self.keyspace(0).active_expire_step(shard, &mut cold);
        self.worker.cron.expiry.cold = cold;
        // Report before releasing the latch, so that a client that finds the keys gone also finds
        // the latency event.
        self.report_expire_latency(unreported_since);
        self.commit();
        let counts = [swept.expired.keys, swept.expired.hashes];
        for (total, count) in self.server.maintenance.expired.iter().zip(counts) {
            if count > 0 {
                total.fetch_add(count, Ordering::Relaxed);
            }
        }
        if swept.finished { PassStep::Ended(NextPass::OnRequest) } else { PassStep::More }
    }

    /// Starts to read the values of the expired keys that the slices have collected.
    pub(super) fn read_cold_expiries(&mut self) {
        let batch = std::mem::take(&mut self.worker.cron.expiry.cold);
        tiering::expire_cold_keys(self, batch);
    }

    /// Adds the shares of the volatile keys and hashes that have expired in the last cron tick to
    /// the moving averages.
    fn record_stale_shares(&self) {
        let (store, [keys, hashes]) = (self.store(), &self.server.maintenance.expired);
        let ppm = |expired: usize, left: &dyn Fn(u16) -> usize| match expired {
            0 => 0,
            _ => {
                let total = expired + (0..store.databases()).map(left).sum::<usize>();
                expired as u64 * 1_000_000 / total as u64
            }
        };
        let keys = ppm(keys.swap(0, Ordering::Relaxed), &|db| store.totals.get(db, true));
        let hashes = ppm(hashes.swap(0, Ordering::Relaxed), &|db| store.totals.volatile_hashes(db));
        self.stats.stale_keys_ppm.update_average(keys);
        self.stats.stale_hashes_ppm.update_average(hashes);
    }

    /// Reports pending latency events, and the time since the tick `unreported_since` if it reaches
    /// the latency threshold.
    fn report_expire_latency(&mut self, unreported_since: &mut u64) {
        self.report_latency_events();
        let now = self.ticks();
        let millis = self.micros(now.wrapping_sub(*unreported_since)) / 1000;
        let server = &self.server;
        if server.diagnostics.record_latency(&server.config, "expire-cycle", millis, self.now_ms) {
            *unreported_since = now;
        }
    }

    /// Returns the percentage of this cron tick for [`Executor::expire_replica_keys`].
    pub(super) fn start_replica_expiry_tick(&mut self) -> u64 {
        let is_needed = self.worker_id == 0 && !self.store().replica_keys.is_empty();
        if is_needed { STEADY_PERCENT } else { 0 }
    }

    /// Deletes expired keys that clients wrote directly to this replica. The primary does not know
    /// them and never deletes them.
    pub(super) fn expire_replica_keys(&mut self, _left_us: u64) -> TaskProgress {
        let (server, start) = (self.server.clone(), self.ticks());
        let keys = &server.engine.store.replica_keys;
        while server.debug.active_expire.load(Ordering::Relaxed)
            && let Some((db, name)) = keys.pop()
        {
            let key = Key::new(&name);
            let shard = server.engine.store.shards.of_slot(key.slot);
            let is_held = server.engine.store.shards.try_lock(&mut self.held, shard);
            // After a promotion, the normal expiry cycle handles these keys.
            let keep_tracking = server.replication.is_replica()
                && (!is_held
                    || self.keyspace(db).is_locked(key.id())
                    || self.keyspace(db).peek(&key).is_some_and(|k| k.expires_at_ms().is_some()));
            self.commit();
            if keep_tracking {
                keys.insert(db, &name);
            }
            if self.micros(self.ticks().wrapping_sub(start)) >= TASK_SLICE_US {
                return TaskProgress::More;
            }
        }
        TaskProgress::Done
    }
}

fn expire_percent(config: &Config, is_behind: bool) -> u64 {
    let extra_effort = config.active_expire_effort.get().saturating_sub(1) as u64;
    EXPIRE_PERCENT
        + extra_effort * EXPIRE_PERCENT_PER_EFFORT
        + u64::from(is_behind) * BEHIND_PERCENT
}

/// Returns the length of a slice. A worker runs one slice between two rounds, however long those
/// are, so expiry that is behind takes its share of the loop iteration so far.
fn slice_us(waited_behind_us: Option<u64>, config: &Config) -> u64 {
    EXPIRE_SLICE_US.max(waited_behind_us.unwrap_or(0) * expire_percent(config, true) / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slice_grows_only_to_give_late_expiry_its_share_between_long_rounds() {
        let config = Config::default();
        let slices = || [None, Some(500), Some(10_000)].map(|waited| slice_us(waited, &config));
        assert_eq!(slices(), [50, 100, 2000]);
        config.active_expire_effort.store(10);
        assert_eq!(slices(), [50, 190, 3800]);
    }
}
