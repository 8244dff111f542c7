//! Divides a worker's time among the scans that run in the background.
//!
//! Each cron tick starts with expiry and demotion, which are short and must not wait for clients.
//! One background task then runs slices of the other scans in turn, each within its share, until the
//! total for the tick is used up.

use super::cron::ticks_per_second;
use crate::dispatch::executor::Executor;
use crate::dispatch::task::{Task, TaskProgress};
use crate::server::command::Stop;
use crate::session::Message;

/// The share of a worker's time for all scans together, unless a setting gives one of them more.
const TOTAL_PERCENT: u64 = 35;

/// A scan that runs in slices.
struct Scan {
    /// Called once in each tick. Returns the percentage of it that the scan wants.
    start_tick: fn(&mut Executor) -> u64,
    /// Returns `Done` if the scan needs no more time in this tick.
    run_slice: fn(&mut Executor) -> TaskProgress,
}

const SCANS: [Scan; 3] = [
    Scan { start_tick: Executor::start_defrag_tick, run_slice: Executor::run_defrag_slice },
    Scan { start_tick: Executor::start_sweep_tick, run_slice: Executor::run_sweep_slice },
    Scan { start_tick: Executor::start_quota_tick, run_slice: Executor::run_quota_slice },
];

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
    fn refill(&mut self, percents: [u64; SCANS.len()], tick_us: u64, used_us: u64) {
        self.each_us = percents.map(|percent| tick_us * percent / 100);
        let left_us = (tick_us * TOTAL_PERCENT / 100).saturating_sub(used_us);
        self.total_us = self.each_us.into_iter().fold(left_us, u64::max);
    }

    fn next_turn(&self) -> Option<usize> {
        let mut turns = (1..=SCANS.len()).map(|step| (self.turn + step) % SCANS.len());
        turns.find(|turn| self.each_us[*turn].min(self.total_us) > 0)
    }

    fn charge(&mut self, turn: usize, used_us: u64, is_done: bool) {
        self.each_us[turn] = if is_done { 0 } else { self.each_us[turn].saturating_sub(used_us) };
        (self.turn, self.total_us) = (turn, self.total_us.saturating_sub(used_us));
    }
}

impl Executor {
    /// Runs or schedules the scans for this cron tick.
    pub fn scans_cron(&mut self) {
        let start = self.ticks();
        if self.worker_id == 0 {
            let is_lfu = self.server.config.maxmemory_policy.get().is_lfu();
            self.store().admission.tick(self.now_ms, is_lfu);
            self.expire_replica_keys();
            self.demotion_cron();
        }
        self.active_expire_cycle();
        let percents = SCANS.map(|scan| (scan.start_tick)(self));
        let used_us = self.micros(self.ticks().wrapping_sub(start));
        let budgets = &mut self.worker.cron.scans;
        budgets.refill(percents, 1_000_000 / ticks_per_second(&self.server), used_us);
        if budgets.next_turn().is_some() && !std::mem::replace(&mut budgets.has_task, true) {
            self.server.post(self.worker_id, Message::from(Task::background(Self::run_next_scan)));
        }
    }

    fn run_next_scan(&mut self) -> TaskProgress {
        let Some(turn) = self.worker.cron.scans.next_turn() else {
            self.worker.cron.scans.has_task = false;
            return TaskProgress::Done;
        };
        let start = self.ticks();
        let progress = (SCANS[turn].run_slice)(self);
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
    fn shares(wanted: [u64; 2], used_by_expiry: u64) -> [u64; 2] {
        let (mut budgets, mut shares) = (ScanBudgets::default(), [0; 2]);
        budgets.refill([wanted[0], wanted[1], 0], 100, used_by_expiry);
        while let Some(turn) = budgets.next_turn() {
            budgets.charge(turn, 1, false);
            shares[turn] += 1;
        }
        shares
    }

    #[test]
    fn scans_get_their_shares_within_one_total() {
        assert_eq!(shares([1, 20], 5), [1, 20]);
        assert_eq!(shares([25, 20], 5), [15, 15]);
        assert_eq!(shares([75, 0], 5), [75, 0]);
        assert_eq!(shares([75, 20], 5), [55, 20]);
    }
}
