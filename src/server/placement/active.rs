//! Decides how many workers are active.

use super::OVERLOAD;

/// Workers are released until they have about this load.
const TARGET_LOAD: f64 = 0.8;
/// The time over which the load is averaged for that.
const RELEASE_MS: u64 = 100;
/// No worker is released for this long after long work.
const LONG_WORK_HOLD_MS: u64 = 500;

/// A single worker gets help after this many overloaded intervals in a row.
const OVERLOADS_MIN: u32 = 2;
/// The half-life of the measurements from which its capacity is estimated.
const CAPACITY_HALF_LIFE_MS: f64 = 50.0;
/// Two workers stay only while they exceed that capacity by this factor.
const GAIN_MIN: f64 = 1.1;

/// The time until that is first checked, and its start, during which the connections move.
const TRIAL_MS: u64 = 40;
const SETTLE_MS: u64 = 10;

/// The capacity may have been measured at a bad moment. One worker therefore runs alone again for
/// the length of a trial, after times that grow without a limit.
const RECHECK_MS_MIN: u64 = 100;
const RECHECK_FACTOR: u64 = 8;

/// The pause after a failed trial grows within these limits.
const PAUSE_MS_MIN: u64 = 200;
const PAUSE_MS_MAX: u64 = 1600;
const PAUSE_FACTOR: u64 = 4;
/// Signs of another load, which end the pause: an idle moment, and requests that wait longer.
const IDLE_LOAD: f64 = 0.1;
const WAIT_FACTOR: u64 = 3;

/// What a worker has measured in its last interval.
#[derive(Debug, Default, Clone, Copy)]
pub struct WorkerLoad {
    /// The part of the time that it was awake, without background tasks.
    pub busy: f64,
    pub commands_per_ms: f64,
    /// The mean duration of a loop iteration, which is how long a request waits.
    pub iteration_us: u64,
    pub has_long_work: bool,
}

/// The sums of [`WorkerLoad`] over all workers.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Totals {
    pub(super) busy: f64,
    pub(super) commands_per_ms: f64,
}

/// The workers with an ID below `count` are active.
#[derive(Debug)]
pub(super) struct ActiveWorkers {
    count: usize,
    max: usize,
    /// The totals since the last decision.
    recent: Average,
    long_work_ms: u64,
    /// The totals of the time in which one worker was active, the later ones with more weight.
    single: Average,
    overloads: u32,
    /// The second worker has been added, and has not yet been seen to help.
    is_trial: bool,
    /// When that trial began, and how long afterwards the capacity is measured again.
    trial_ms: u64,
    recheck_ms: u64,
    pause: Pause,
}

/// A time in which one worker gets no help.
#[derive(Debug, Default)]
struct Pause {
    since_ms: u64,
    duration_ms: u64,
    /// The wait of a request before that trial.
    iteration_us: u64,
}

#[derive(Debug, Default)]
struct Average {
    since_ms: u64,
    sum: Totals,
    weight: f64,
}

impl ActiveWorkers {
    pub(super) fn new(max: usize) -> Self {
        Self {
            count: 1,
            max,
            recent: Average::default(),
            long_work_ms: 0,
            single: Average::default(),
            overloads: 0,
            is_trial: false,
            trial_ms: 0,
            recheck_ms: RECHECK_MS_MIN,
            pause: Pause::default(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Takes a worker's report into account, and releases the workers that are not needed.
    pub(super) fn update(&mut self, load: WorkerLoad, totals: Totals, now_ms: u64) {
        if load.has_long_work {
            self.long_work_ms = now_ms;
        }
        if totals.busy < IDLE_LOAD {
            self.pause = Pause::default();
            self.recheck_ms = RECHECK_MS_MIN;
        }
        if self.count == 1 {
            self.overloads =
                if load.busy >= OVERLOAD { self.overloads.saturating_add(1) } else { 0 };
            self.single.decay(now_ms);
            return self.single.add(totals);
        }
        let age_ms = self.recent.since_ms.abs_diff(now_ms);
        if age_ms >= SETTLE_MS {
            self.recent.add(totals);
        }
        if age_ms >= if self.is_trial { TRIAL_MS } else { RELEASE_MS } {
            self.release(now_ms);
        }
    }

    /// Adds workers for one that has `load` and finds no room. Returns the first new one, if any.
    pub(super) fn grow(&mut self, load: WorkerLoad, now_ms: u64) -> Option<usize> {
        let first_new = self.count;
        let is_paused = self.pause.since_ms.abs_diff(now_ms) < self.pause.duration_ms
            && load.iteration_us < WAIT_FACTOR * self.pause.iteration_us;
        match self.count {
            _ if self.count == self.max => return None,
            _ if load.has_long_work => self.count += 1,
            1 if self.overloads < OVERLOADS_MIN || is_paused => return None,
            1 => {
                self.count = 2;
                self.is_trial = true;
                self.trial_ms = now_ms;
                self.pause.iteration_us = load.iteration_us;
            }
            _ if self.is_trial => return None,
            _ => self.count = self.max.min(2 * self.count),
        }
        self.overloads = 0;
        self.recent = Average::since(now_ms);
        Some(first_new)
    }

    fn release(&mut self, now_ms: u64) {
        let recent = std::mem::replace(&mut self.recent, Average::since(now_ms)).mean();
        let was_trial = std::mem::take(&mut self.is_trial);
        if self.long_work_ms.abs_diff(now_ms) < LONG_WORK_HOLD_MS {
            return;
        }
        let capacity = self.single.sum.commands_per_ms / self.single.sum.busy;
        let pause_ms = if self.count == 2 && recent.commands_per_ms < GAIN_MIN * capacity {
            let grown_ms = PAUSE_FACTOR * self.pause.duration_ms;
            if was_trial { grown_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX) } else { 0 }
        } else if self.count == 2 && self.trial_ms.abs_diff(now_ms) >= self.recheck_ms {
            self.recheck_ms = self.recheck_ms.saturating_mul(RECHECK_FACTOR);
            TRIAL_MS
        } else {
            self.count = ((recent.busy / TARGET_LOAD).ceil() as usize).clamp(1, self.count);
            return;
        };
        self.count = 1;
        self.pause = Pause { since_ms: now_ms, duration_ms: pause_ms, ..self.pause };
    }
}

impl Average {
    fn since(since_ms: u64) -> Self {
        Self { since_ms, ..Self::default() }
    }

    fn add(&mut self, totals: Totals) {
        self.sum.busy += totals.busy;
        self.sum.commands_per_ms += totals.commands_per_ms;
        self.weight += 1.0;
    }

    /// Lowers the weight of what was added before. The system clock can have been set back.
    fn decay(&mut self, now_ms: u64) {
        let age_ms = std::mem::replace(&mut self.since_ms, now_ms).abs_diff(now_ms);
        let factor = (-(age_ms as f64) / CAPACITY_HALF_LIFE_MS).exp2();
        self.sum = self.sum.scaled(factor);
        self.weight *= factor;
    }

    fn mean(&self) -> Totals {
        self.sum.scaled(1.0 / self.weight)
    }
}

impl Totals {
    fn scaled(self, factor: f64) -> Self {
        Self { busy: self.busy * factor, commands_per_ms: self.commands_per_ms * factor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP_MS: u64 = 5;

    /// Requests that keep `demand` workers busy. Several workers need `overhead` times as long.
    #[derive(Clone, Copy)]
    struct Traffic {
        demand: f64,
        overhead: f64,
        command_ms: f64,
        iteration_us: u64,
        has_long_work: bool,
    }

    fn traffic(demand: f64) -> Traffic {
        Traffic { demand, overhead: 1.0, command_ms: 0.01, iteration_us: 100, has_long_work: false }
    }

    struct Model {
        active: ActiveWorkers,
        now_ms: u64,
    }

    impl Model {
        fn new() -> Self {
            Self { active: ActiveWorkers::new(64), now_ms: 1_000_000 }
        }

        /// Returns the number of active workers after each step.
        fn run(&mut self, duration_ms: u64, traffic: Traffic) -> Vec<usize> {
            let Traffic { demand, command_ms, iteration_us, has_long_work, .. } = traffic;
            let step = |_| {
                self.now_ms += STEP_MS;
                let count = self.active.count();
                let overhead = if count > 1 { traffic.overhead } else { 1.0 };
                let busy = (demand * overhead).min(count as f64);
                let commands_per_ms = busy / overhead / command_ms;
                let each = busy / count as f64;
                let load = WorkerLoad { busy: each, commands_per_ms, iteration_us, has_long_work };
                self.active.update(load, Totals { busy, commands_per_ms }, self.now_ms);
                if each >= OVERLOAD && self.active.count() == count {
                    self.active.grow(load, self.now_ms);
                }
                self.active.count()
            };
            (0..duration_ms / STEP_MS).map(step).collect()
        }

        fn count_after(&mut self, duration_ms: u64, traffic: Traffic) -> usize {
            self.run(duration_ms, traffic);
            self.active.count()
        }
    }

    fn share_with(counts: &[usize], count: usize) -> f64 {
        counts.iter().filter(|it| **it == count).count() as f64 / counts.len() as f64
    }

    #[test]
    fn workers_follow_the_load() {
        let model = &mut Model::new();
        assert_eq!(model.count_after(1000, traffic(0.7)), 1);
        assert_eq!(model.count_after(10, traffic(100.0)), 2);
        assert_eq!(model.count_after(70, traffic(100.0)), 64);
        assert_eq!(model.count_after(200, traffic(7.9)), 10);
        assert_eq!(model.count_after(200, traffic(0.7)), 1);
    }

    #[test]
    fn second_worker_stays_only_if_it_raises_the_throughput() {
        for (demand, overhead, count) in [(1.0, 1.5, 1), (100.0, 2.0, 1), (1.3, 1.2, 2)] {
            let counts = Model::new().run(10_000, Traffic { overhead, ..traffic(demand) });
            assert!(share_with(&counts, count) > 0.95, "{demand} with {overhead}");
        }
    }

    #[test]
    fn second_worker_leaves_when_one_has_carried_as_much() {
        let model = &mut Model::new();
        assert_eq!(model.count_after(1000, traffic(1.5)), 2);
        assert_eq!(model.count_after(200, Traffic { overhead: 1.6, ..traffic(0.85) }), 1);
    }

    #[test]
    fn slow_start_does_not_keep_the_second_worker() {
        let model = &mut Model::new();
        assert_eq!(model.count_after(10, Traffic { command_ms: 0.02, ..traffic(1.0) }), 2);
        let counts = model.run(5000, Traffic { overhead: 1.5, ..traffic(1.0) });
        assert!(share_with(&counts, 1) > 0.9);
    }

    #[test]
    fn second_worker_returns_for_slower_commands() {
        let model = &mut Model::new();
        assert_eq!(model.count_after(1000, traffic(1.5)), 2);
        let counts = model.run(5000, Traffic { command_ms: 0.2, ..traffic(1.5) });
        assert!(share_with(&counts, 2) > 0.98);
    }

    #[test]
    fn longer_waits_or_an_idle_moment_end_the_pause() {
        let paused = || {
            let mut model = Model::new();
            assert_eq!(model.count_after(2000, traffic(1.0)), 1);
            model
        };
        assert_eq!(paused().count_after(10, Traffic { iteration_us: 200, ..traffic(4.0) }), 1);
        assert_eq!(paused().count_after(10, Traffic { iteration_us: 300, ..traffic(4.0) }), 2);
        let mut model = paused();
        model.run(STEP_MS, traffic(0.0));
        assert_eq!(model.count_after(10, traffic(4.0)), 2);
    }

    #[test]
    fn long_work_keeps_a_worker_without_a_trial() {
        let model = &mut Model::new();
        let counts = model.run(1000, Traffic { has_long_work: true, ..traffic(1.0) });
        assert_eq!(share_with(&counts, 2), 1.0);
        assert_eq!(model.count_after(400, traffic(0.1)), 2);
        assert_eq!(model.count_after(300, traffic(0.1)), 1);
    }
}
