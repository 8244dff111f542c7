//! Decides how many workers are active.

/// Workers are released until they have about this load.
const TARGET_LOAD: f64 = 0.8;
/// The time over which the load is averaged for that.
const RELEASE_MS: u64 = 100;
/// No worker is released for this long after long work.
const LONG_WORK_HOLD_MS: u64 = 500;

/// The length of a trial, and of its start, during which the connections move.
const TRIAL_MS: u64 = 40;
const SETTLE_MS: u64 = 10;
/// The part of one worker's CPU time that a trial must add. Splitting the same requests between two
/// workers costs about as much.
const GAIN_MIN: f64 = 0.15;

/// The pause after a failed trial doubles within these limits.
const PAUSE_MS_MIN: u64 = 200;
const PAUSE_MS_MAX: u64 = 1600;
/// A total load below this ends the pause, because the next load may be another one.
const IDLE_LOAD: f64 = 0.1;

/// What a worker has measured in its last interval. Loads are fractions of the interval.
#[derive(Debug, Default, Clone, Copy)]
pub struct WorkerLoad {
    /// The time that it was awake, without background tasks.
    pub busy: f64,
    /// The same in CPU time, which is less if it competes for a CPU.
    pub cpu: f64,
    /// The mean duration of a loop iteration, which is how long a request waits.
    pub iteration_us: u64,
    pub has_long_work: bool,
}

/// The sums of [`WorkerLoad`] over all workers.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Totals {
    pub(super) busy: f64,
    pub(super) cpu: f64,
}

/// The workers with an ID below `count` are active.
#[derive(Debug)]
pub(super) struct ActiveWorkers {
    count: usize,
    max: usize,
    busy: Mean,
    long_work_ms: u64,
    trial: Option<Trial>,
    pause: Option<Pause>,
}

/// Workers were added, and stay only if the server gets more CPU time with them. It does not if the
/// clients or the CPUs are the limit.
#[derive(Debug)]
struct Trial {
    count_before: usize,
    cpu_before: f64,
    iteration_us: u64,
    cpu: Mean,
}

/// The time after a failed trial.
#[derive(Debug)]
struct Pause {
    since_ms: u64,
    duration_ms: u64,
    /// Requests that wait twice as long as this show another load.
    iteration_us: u64,
}

#[derive(Debug, Default)]
struct Mean {
    since_ms: u64,
    sum: f64,
    count: u32,
}

impl ActiveWorkers {
    pub(super) fn new(max: usize) -> Self {
        Self { count: 1, max, busy: Mean::default(), long_work_ms: 0, trial: None, pause: None }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Takes a worker's report into account, and releases the workers that are not needed.
    pub(super) fn update(&mut self, load: WorkerLoad, totals: Totals, now_ms: u64) {
        if load.has_long_work {
            self.long_work_ms = now_ms;
            self.trial = None;
        }
        if totals.busy < IDLE_LOAD {
            self.pause = None;
        }
        self.continue_trial(totals, now_ms);
        self.busy.add(totals.busy);
        if self.busy.age_ms(now_ms) >= RELEASE_MS {
            let needed = (self.busy.get() / TARGET_LOAD).ceil() as usize;
            if self.trial.is_none() && self.long_work_ms.abs_diff(now_ms) >= LONG_WORK_HOLD_MS {
                self.count = needed.clamp(1, self.count);
            }
            self.busy = Mean::since(now_ms);
        }
    }

    /// Adds workers for one that has `load` and finds no room. Returns the first new one, if any.
    pub(super) fn grow(&mut self, load: WorkerLoad, totals: Totals, now_ms: u64) -> Option<usize> {
        let count_before = self.count;
        let is_paused = self.pause.as_ref().is_some_and(|pause| {
            pause.since_ms.abs_diff(now_ms) < pause.duration_ms
                && load.iteration_us < 2 * pause.iteration_us
        });
        if count_before == self.max {
            return None;
        } else if load.has_long_work {
            self.count += 1;
        } else if self.trial.is_some() || is_paused {
            return None;
        } else {
            self.count = self.max.min(2 * count_before);
            self.trial = Some(Trial {
                count_before,
                cpu_before: totals.cpu,
                iteration_us: load.iteration_us,
                cpu: Mean::since(now_ms),
            });
        }
        self.busy = Mean::since(now_ms);
        Some(count_before)
    }

    fn continue_trial(&mut self, totals: Totals, now_ms: u64) {
        let Some(trial) = self.trial.as_mut().filter(|it| it.cpu.age_ms(now_ms) >= SETTLE_MS)
        else {
            return;
        };
        trial.cpu.add(totals.cpu);
        let Some(trial) = self.trial.take_if(|it| it.cpu.age_ms(now_ms) >= TRIAL_MS) else {
            return;
        };
        let last_pause = self.pause.take();
        let gain = trial.cpu.get() - trial.cpu_before;
        if gain < GAIN_MIN * trial.cpu_before / trial.count_before as f64 {
            self.count = trial.count_before;
            let doubled_ms = last_pause.map_or(0, |it| 2 * it.duration_ms);
            self.pause = Some(Pause {
                since_ms: now_ms,
                duration_ms: doubled_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX),
                iteration_us: trial.iteration_us,
            });
        }
    }
}

impl Mean {
    fn since(since_ms: u64) -> Self {
        Self { since_ms, ..Self::default() }
    }

    /// The system clock can be set back.
    fn age_ms(&self, now_ms: u64) -> u64 {
        self.since_ms.abs_diff(now_ms)
    }

    fn add(&mut self, value: f64) {
        self.sum += value;
        self.count += 1;
    }

    fn get(&self) -> f64 {
        self.sum / f64::from(self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP_MS: u64 = 5;

    /// A server whose clients can keep `demand` workers busy, on a machine with `cpus` for it.
    struct Model {
        active: ActiveWorkers,
        cpus: f64,
        now_ms: u64,
    }

    impl Model {
        fn new(cpus: f64) -> Self {
            Self { active: ActiveWorkers::new(64), cpus, now_ms: 1_000_000 }
        }

        /// Returns the number of active workers after each step.
        fn run(&mut self, duration_ms: u64, demand: f64, load: WorkerLoad) -> Vec<usize> {
            let step = |_| {
                self.now_ms += STEP_MS;
                let count = self.active.count() as f64;
                let totals =
                    Totals { busy: demand.min(count), cpu: demand.min(count).min(self.cpus) };
                self.active.update(load, totals, self.now_ms);
                if demand >= 0.9 * count && self.active.count() as f64 == count {
                    self.active.grow(load, totals, self.now_ms);
                }
                self.active.count()
            };
            (0..duration_ms / STEP_MS).map(step).collect()
        }

        fn count_after(&mut self, duration_ms: u64, demand: f64) -> usize {
            self.run(duration_ms, demand, waiting(100));
            self.active.count()
        }
    }

    fn waiting(iteration_us: u64) -> WorkerLoad {
        WorkerLoad { iteration_us, ..WorkerLoad::default() }
    }

    fn share_with(counts: &[usize], count: usize) -> f64 {
        counts.iter().filter(|it| **it == count).count() as f64 / counts.len() as f64
    }

    #[test]
    fn workers_follow_the_load() {
        let model = &mut Model::new(64.0);
        assert_eq!(model.count_after(1000, 0.7), 1);
        assert_eq!(model.count_after(STEP_MS, 100.0), 2);
        assert_eq!(model.count_after(250, 100.0), 64);
        assert_eq!(model.count_after(200, 7.9), 10);
        assert_eq!(model.count_after(200, 0.7), 1);
    }

    #[test]
    fn workers_that_gain_nothing_are_released() {
        for (demand, cpus, count) in [(1.1, 64.0, 1), (100.0, 1.0, 1), (100.0, 2.0, 2)] {
            let counts = Model::new(cpus).run(10_000, demand, waiting(100));
            assert!(share_with(&counts, count) > 0.95, "{demand} on {cpus} CPUs");
        }
    }

    #[test]
    fn longer_waits_or_an_idle_moment_end_the_pause() {
        let paused = || {
            let mut model = Model::new(64.0);
            assert_eq!(model.count_after(2000, 1.0), 1);
            model
        };
        assert_eq!(paused().run(STEP_MS, 4.0, waiting(150)), [1]);
        assert_eq!(paused().run(STEP_MS, 4.0, waiting(200)), [2]);
        let mut model = paused();
        model.count_after(STEP_MS, 0.0);
        assert_eq!(model.count_after(STEP_MS, 4.0), 2);
    }

    #[test]
    fn long_work_keeps_a_worker_without_a_trial() {
        let model = &mut Model::new(1.0);
        let counts = model.run(1000, 1.0, WorkerLoad { has_long_work: true, ..waiting(100) });
        assert_eq!(share_with(&counts, 2), 1.0);
        assert_eq!(model.count_after(400, 0.1), 2);
        assert_eq!(model.count_after(300, 0.1), 1);
    }
}
