//! Divides a worker's time among the scans that run in the background.
//!
//! One background task runs slices of the scans in turn, each within its share of the cron tick,
//! until the total for the tick is used up. See `docs/internals/maintenance.md`.

use crate::dispatch::LATCH_HOLD_US;
use crate::dispatch::executor::Executor;
use crate::dispatch::task::{Task, TaskProgress};
use crate::server::command::Stop;
use crate::server::{NextPass, Server, ShardPasses};
use crate::session::Message;

const CHURN_HZ_FACTOR: u64 = 3;

/// The share of a worker's time for all scans together, unless a setting gives one of them more.
const TOTAL_PERCENT: u64 = 35;

/// A scan that runs in slices.
struct Scan {
    /// Called once in each tick. Returns the percentage of it that the scan wants.
    start_tick: fn(&mut Executor) -> u64,
    /// Gets the microseconds that are left of that. Returns `Done` if the scan needs no more time in
    /// this tick.
    run_slice: fn(&mut Executor, u64) -> TaskProgress,
}

const SCANS: [Scan; 8] = [
    Scan { start_tick: Executor::start_expiry_tick, run_slice: Executor::run_expiry_slice },
    Scan { start_tick: Executor::start_defrag_tick, run_slice: Executor::run_defrag_slice },
    Scan { start_tick: Executor::start_sweep_tick, run_slice: Executor::run_sweep_slice },
    Scan { start_tick: Executor::start_quota_tick, run_slice: Executor::run_quota_slice },
    Scan { start_tick: Executor::start_tracking_tick, run_slice: Executor::run_tracking_slice },
    Scan { start_tick: Executor::start_demotion_tick, run_slice: Executor::run_demotion_slice },
    Scan { start_tick: Executor::start_aging_tick, run_slice: Executor::run_aging_slice },
    Scan {
        start_tick: Executor::start_replica_expiry_tick,
        run_slice: Executor::expire_replica_keys,
    },
];

/// The index of active expiry in [`SCANS`].
const EXPIRY: usize = 0;

/// The result of one step of a pass through a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::dispatch) enum PassStep {
    More,
    Ended(NextPass),
    /// The shard could not be latched.
    Busy,
    /// This worker cannot continue the scan in this tick.
    Paused,
}

/// The time that is left in the current tick.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct ScanBudgets {
    each_us: [u64; SCANS.len()],
    total_us: u64,
    /// The scan that ran last.
    turn: usize,
    has_task: bool,
}

impl ScanBudgets {
    fn refill(&mut self, percents: [u64; SCANS.len()], tick_us: u64) {
        self.each_us = percents.map(|percent| tick_us * percent / 100);
        self.total_us = self.each_us.into_iter().fold(tick_us * TOTAL_PERCENT / 100, u64::max);
    }

    fn left_us(&self, turn: usize) -> u64 {
        self.each_us[turn].min(self.total_us)
    }

    fn next_turn(&self) -> Option<usize> {
        let mut turns = (1..=SCANS.len()).map(|step| (self.turn + step) % SCANS.len());
        turns.find(|turn| self.left_us(*turn) > 0)
    }

    fn charge(&mut self, turn: usize, used_us: u64, is_done: bool) {
        self.each_us[turn] = if is_done { 0 } else { self.each_us[turn].saturating_sub(used_us) };
        (self.turn, self.total_us) = (turn, self.total_us.saturating_sub(used_us));
    }
}

/// Returns the cron frequency. It exceeds `hz` while fragmentation can grow much within one tick.
pub fn ticks_per_second(server: &Server) -> u64 {
    let factor = if server.memory.defrag.is_churning() { CHURN_HZ_FACTOR } else { 1 };
    (server.config.hz.get() as u64 * factor).clamp(1, 500)
}

impl Executor {
    /// Schedules the scans for this cron tick.
    pub fn scans_cron(&mut self) {
        if self.worker_id == 0 {
            let is_lfu = self.server.config.maxmemory_policy.get().is_lfu();
            self.store().admission.tick(self.now_ms, is_lfu);
        } else if !self.is_active() {
            return;
        }
        let percents = SCANS.map(|scan| (scan.start_tick)(self));
        self.worker.cron.scans.refill(percents, 1_000_000 / ticks_per_second(&self.server));
        self.start_scans();
    }

    /// Gives active expiry the time of another tick.
    pub(in crate::dispatch) fn restart_expiry(&mut self) {
        let budget_us = 10_000 * self.request_expiry(true) / ticks_per_second(&self.server);
        let budgets = &mut self.worker.cron.scans;
        (budgets.each_us[EXPIRY], budgets.total_us) = (budget_us, budgets.total_us.max(budget_us));
        self.start_scans();
    }

    /// Advances the passes of a scan for one time slice. `step` latches and releases its shard.
    pub(in crate::dispatch) fn run_passes<P: Default>(
        &mut self,
        passes: &ShardPasses<P>,
        slice_us: u64,
        mut step: impl FnMut(&mut Self, usize, &mut P) -> PassStep,
    ) -> TaskProgress {
        let (start, mut first_busy, mut elapsed_us) = (self.ticks(), None, 0);
        while let Some((shard, mut position)) = passes.take() {
            let turn_end_us = slice_us.min(elapsed_us + LATCH_HOLD_US);
            let result = loop {
                let result = step(self, shard, &mut position);
                elapsed_us = self.micros(self.ticks().wrapping_sub(start));
                if result != PassStep::More || elapsed_us >= turn_end_us {
                    break result;
                }
            };
            match result {
                PassStep::Ended(next) => passes.finish(shard, next),
                _ => passes.put_back(shard, position),
            }
            match result {
                PassStep::Paused => break,
                PassStep::Busy if first_busy == Some(shard) => {
                    return TaskProgress::Stopped(Stop::Retry);
                }
                PassStep::Busy => first_busy = first_busy.or(Some(shard)),
                PassStep::More | PassStep::Ended(_) => first_busy = None,
            }
            if elapsed_us >= slice_us {
                return if passes.is_complete() { TaskProgress::Done } else { TaskProgress::More };
            }
        }
        TaskProgress::Done
    }

    fn is_active(&self) -> bool {
        self.worker_id < self.server.workers.active_count()
    }

    fn start_scans(&mut self) {
        let budgets = &mut self.worker.cron.scans;
        if budgets.next_turn().is_some() && !std::mem::replace(&mut budgets.has_task, true) {
            self.server.post(self.worker_id, Message::from(Task::background(Self::run_next_scan)));
        }
    }

    fn run_next_scan(&mut self) -> TaskProgress {
        let Some(turn) = self.worker.cron.scans.next_turn().filter(|_| self.is_active()) else {
            self.read_cold_expiries();
            self.worker.cron.scans.has_task = false;
            return TaskProgress::Done;
        };
        let (start, left_us) = (self.ticks(), self.worker.cron.scans.left_us(turn));
        let progress = (SCANS[turn].run_slice)(self, left_us);
        let used_us = self.micros(self.ticks().wrapping_sub(start)).max(1);
        self.worker.cron.scans.charge(turn, used_us, progress == TaskProgress::Done);
        match progress {
            TaskProgress::Stopped(_) => TaskProgress::Stopped(Stop::Retry),
            TaskProgress::Done | TaskProgress::More => TaskProgress::More,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the percentages of a tick that scans with endless work get.
    fn shares(wanted: [u64; 3]) -> [u64; 3] {
        let (mut budgets, mut shares) = (ScanBudgets::default(), [0; 3]);
        budgets.refill(std::array::from_fn(|turn| wanted.get(turn).copied().unwrap_or(0)), 100);
        while let Some(turn) = budgets.next_turn() {
            budgets.charge(turn, 1, false);
            shares[turn] += 1;
        }
        shares
    }

    #[test]
    fn scans_get_their_shares_within_one_total() {
        assert_eq!(shares([5, 1, 20]), [5, 1, 20]);
        assert_eq!(shares([5, 25, 20]), [5, 15, 15]);
        assert_eq!(shares([0, 75, 0]), [0, 75, 0]);
        assert_eq!(shares([5, 75, 20]), [5, 50, 20]);
    }
}
