//! Periodic maintenance of a worker's home shards: active expiry, and deleting the keys of lost
//! slots.
//!
//! Any worker can access any shard, but its background maintenance is assigned to one: shard `s` is
//! a *home shard* of worker `s % worker_count`.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use tsubame_cluster::SlotSet;
use tsubame_config::Config;
use tsubame_storage::keyspace::{ColdExpiries, Key, VolatileCounts};
use tsubame_storage::stats::WorkerStats;

use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, Task, TaskProgress, on_worker};
use crate::dispatch::{BackgroundWriter, tiering};
use crate::server::command::Stop;
use crate::server::{PausePurpose, Server};
use crate::session::Message;

/// The share of time that active expiry may use, and the increase for each level of
/// `active-expire-effort` above 1.
const EXPIRE_PERCENT: u64 = 5;
const EXPIRE_PERCENT_PER_EFFORT: u64 = 2;

const CHURN_HZ_FACTOR: u64 = 3;

/// Time per cron tick for expiring keys that were written directly to a replica.
const REPLICA_EXPIRE_BUDGET_US: u64 = 1000;

/// The numbers of expired and examined keys and hashes in one expiry cycle.
#[derive(Default)]
struct ExpireCycleStats {
    expired: VolatileCounts,
    /// Volatile keys and hashes before the cycle. Shards with nothing due contribute their last
    /// known counts.
    examined: VolatileCounts,
}

impl ExpireCycleStats {
    /// Adds this cycle's ratios of expired keys and hashes to the moving averages.
    fn record(&self, stats: &WorkerStats) {
        let ppm = |part: usize, total: usize| match total {
            0 => 0,
            _ => part as u64 * 1_000_000 / total as u64,
        };
        stats.stale_keys_ppm.update_average(ppm(self.expired.keys, self.examined.keys));
        stats.stale_hashes_ppm.update_average(ppm(self.expired.hashes, self.examined.hashes));
    }
}

/// Returns the time budget of one expiry cycle.
fn expire_budget_us(config: &Config, ticks_per_second: u64) -> u64 {
    let extra_percent =
        config.active_expire_effort.get().saturating_sub(1) as u64 * EXPIRE_PERCENT_PER_EFFORT;
    1_000_000 / ticks_per_second * (EXPIRE_PERCENT + extra_percent) / 100
}

/// Returns the cron frequency. It exceeds `hz` while fragmentation can grow much within one tick.
pub fn ticks_per_second(server: &Server) -> u64 {
    let factor = if server.memory.defrag.is_churning() { CHURN_HZ_FACTOR } else { 1 };
    (server.config.hz.get() as u64 * factor).clamp(1, 500)
}

impl Executor {
    /// Deletes expired keys and hash fields from the home shards, within the time budget.
    pub(in crate::dispatch) fn active_expire_cycle(&mut self) {
        self.store().trim_recent_expiries();
        if self.may_expire_actively() && self.enter_batch() {
            let is_closed = self.worker.cron.has_cold_expiries;
            let mut cold = ColdExpiries { is_closed, ..ColdExpiries::default() };
            self.sweep_home_shards(&mut cold);
            tiering::expire_cold_keys(self, cold);
        }
    }

    pub(in crate::dispatch) fn may_expire_actively(&self) -> bool {
        self.server.debug.active_expire.load(Ordering::Relaxed)
            && self.may_write(BackgroundWriter::Expiry)
            && (!self.server.config.change_feed.is_set()
                || self.may_write(BackgroundWriter::FeedDelivery))
    }

    /// Gives each home shard that is due one step in turn. Leaves the batch.
    fn sweep_home_shards(&mut self, cold: &mut ColdExpiries) {
        let server = self.server.clone();
        let budget_us = expire_budget_us(&server.config, ticks_per_second(&server));
        let start = self.ticks();
        let mut unreported_since = start;
        let (shards, worker_count) = (server.engine.store.shards.count(), server.worker_count());
        let home_shard_count = (shards - self.worker_id).div_ceil(worker_count);
        let mut cycle = ExpireCycleStats::default();
        let (store, first) = (&server.engine.store, self.worker.cron.expire_cursor);
        let mut due = VecDeque::new();
        for home in (first..home_shard_count).chain(0..first) {
            if store.min_expiry(self.worker_id + home * worker_count) <= self.now_ms {
                due.push_back(home);
            } else {
                cycle.examined += self.worker.cron.volatile.get(home).copied().unwrap_or_default();
            }
        }
        // Like other writers, expiry waits for a change feed that is behind.
        while self.is_in_batch()
            && let Some(home) = due.pop_front()
            && !store.outboxes.has_backpressure()
        {
            // Skip a busy shard. The commands that use it expire keys lazily.
            let shard = self.worker_id + home * worker_count;
            if !store.shards.try_lock(&mut self.held, shard) {
                continue;
            }
            let swept = self.keyspace(0).active_expire_step(shard, cold);
            // Report before releasing the latch, so that a client that finds the keys gone also
            // finds the latency event.
            self.report_expire_latency(&mut unreported_since);
            self.commit();
            self.worker.cron.expire_cursor = (home + 1) % home_shard_count;
            cycle.expired += swept.expired;
            cycle.examined += swept.expired;
            if swept.finished {
                cycle.examined += swept.remaining;
                self.worker.cron.volatile.resize(home_shard_count, VolatileCounts::default());
                self.worker.cron.volatile[home] = swept.remaining;
            } else {
                due.push_back(home);
            }
            let is_time_up = self.micros(self.ticks().wrapping_sub(start)) > budget_us;
            if is_time_up || cold.is_full() {
                self.stats.expire_time_cap_reached.add(is_time_up.into());
                break;
            }
        }
        cycle.record(&self.stats);
        self.finish_expire_cycle(start, unreported_since);
    }

    /// Deletes expired keys that clients wrote directly to this replica. The primary does not know
    /// them and never deletes them.
    pub(super) fn expire_replica_keys(&mut self) {
        let server = self.server.clone();
        let keys = &server.engine.store.replica_keys;
        let is_disabled = !server.debug.active_expire.load(Ordering::Relaxed);
        if keys.is_empty() || is_disabled || !self.enter_batch() {
            return;
        }
        let start = self.ticks();
        while let Some((db, name)) = keys.pop() {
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
            if self.micros(self.ticks().wrapping_sub(start)) > REPLICA_EXPIRE_BUDGET_US {
                break;
            }
        }
        self.leave_batch();
    }

    /// Records the duration of the expiry cycle that started at the tick `start`, and leaves the
    /// batch.
    fn finish_expire_cycle(&mut self, start: u64, mut unreported_since: u64) {
        self.report_expire_latency(&mut unreported_since);
        self.stats.expire_ticks.add(self.ticks().wrapping_sub(start));
        self.leave_batch();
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
}

/// Returns a task that deletes the keys of lost slots from the home shards of the worker that runs
/// it. The keys are already hidden, so it runs in the background and clients have priority.
fn drop_slots_task(mut slots: SlotSet) -> Task {
    let mut cursor = 0;
    Task::background(move |executor| {
        let (server, start) = (executor.server.clone(), executor.ticks());
        if !can_log_slot_drops(executor) {
            return TaskProgress::Stopped(Stop::Retry);
        }
        let is_slice_over = |executor: &Executor| {
            executor.micros(executor.ticks().wrapping_sub(start)) >= TASK_SLICE_US
        };
        let mut last_stop = Stop::Retry;
        for slot in slots.clone().iter() {
            let shard = server.engine.store.shards.of_slot(slot);
            if shard % server.worker_count() != executor.worker_id {
                slots.remove(slot);
                continue;
            }
            while slots.contains(slot)
                && server.engine.store.shards.try_lock(&mut executor.held, shard)
            {
                let result = executor.drop_lost_slot_step(slot, &mut cursor);
                executor.commit();
                match result {
                    Ok(true) => _ = slots.remove(slot),
                    Ok(false) => {}
                    Err(stop) => {
                        last_stop = stop;
                        break;
                    }
                }
                if is_slice_over(executor) {
                    return TaskProgress::More;
                }
            }
        }
        if slots.is_empty() { TaskProgress::Done } else { TaskProgress::Stopped(last_stop) }
    })
}

impl Executor {
    /// Deletes some keys of a lost slot, whose shard must be latched. Returns `true` if nothing is
    /// left to do, and fails while a transaction owns some of them. A replica deletes
    /// nothing: only its primary's stream changes its data.
    fn drop_lost_slot_step(&mut self, slot: u16, cursor: &mut u64) -> Result<bool, Stop> {
        let server = self.server.clone();
        // The slot is no longer pending deletion if it was already emptied for a new import.
        if !server.engine.store.pending_deletion.contains(slot) || server.replication.is_replica() {
            return Ok(true);
        }
        self.check_slot_access(slot)?;
        if self.keyspace(0).shrink_slot(slot, cursor) {
            return Ok(false);
        }
        self.keyspace(0).drop_slot(slot);
        // The slot stays hidden until the key totals no longer include it.
        self.log_changes();
        std::sync::atomic::fence(std::sync::atomic::Ordering::Release);
        server.engine.store.pending_deletion.remove(slot);
        Ok(true)
    }
}

/// Starts deleting the keys of slots that this node has lost.
pub fn drop_slots(server: &Server, slots: &SlotSet) {
    if slots.is_empty() {
        return;
    }
    for worker in 0..server.worker_count() {
        server.post(worker, Message::from(drop_slots_task(slots.clone())));
    }
}

/// Makes a new primary log again the drops of slots that it has replayed. Its predecessor may have
/// stopped before it had deleted all their keys.
pub fn repeat_slot_drops(server: &Server) {
    if !server.engine.store.replayed_drops.has_any() {
        return;
    }
    on_worker(server, |executor| {
        let server = executor.server.clone();
        if !can_log_slot_drops(executor) {
            return Err(Stop::Retry);
        }
        executor.with_barrier(|executor| {
            let slots = &server.engine.store.replayed_drops;
            for slot in slots.iter().filter(|_| !server.replication.is_replica()) {
                slots.remove(slot);
                executor.keyspace(0).propagate_empty_slot(slot);
                executor.effects.log.end_transaction();
            }
        })
    });
}

/// Returns `false` while loading, when the log is not enabled yet, and while replicas are catching
/// up for a failover or shutdown, when it must not grow.
fn can_log_slot_drops(executor: &Executor) -> bool {
    let (server, handovers) = (&executor.server, [PausePurpose::Failover, PausePurpose::Shutdown]);
    !server.status.is_replaying()
        && !handovers.iter().any(|reason| server.pause.is_active_for(*reason, executor.now_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expire_budget_is_the_same_share_of_time_at_any_hz() {
        let config = Config::default();
        let budget = |hz, effort| {
            config.active_expire_effort.store(effort);
            expire_budget_us(&config, hz)
        };
        assert_eq!([budget(10, 1), budget(100, 1), budget(500, 1)], [5_000, 500, 100]);
        assert_eq!([budget(10, 2), budget(10, 10)], [7_000, 23_000]);
    }
}
