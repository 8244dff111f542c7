//! Runs background tasks, such as snapshots and loading, in time slices.
//!
//! An idle worker runs them continuously. A busy worker gives them a share of its time, one slice
//! between two rounds, so that a client waits for at most one slice.

use super::EventLoop;
use crate::dispatch::{Task, TaskProgress};

/// After a time slice, a busy worker serves only clients for this multiple of the slice's duration.
const CLIENT_TIME_FACTOR: u64 = 4;

/// The background tasks of a worker, run in round-robin order.
#[derive(Default)]
pub(super) struct BackgroundTasks {
    tasks: Vec<Task>,
    /// The index of the task that runs next.
    next: usize,
    /// No task runs before this tick unless the worker is idle.
    next_run_at: u64,
    /// No task made progress on the last attempt.
    is_stuck: bool,
}

impl BackgroundTasks {
    pub(super) fn add(&mut self, task: Task) {
        self.tasks.push(task);
        self.is_stuck = false;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }
}

impl EventLoop {
    /// Returns `true` if there is memory to free, or a task that can make progress.
    #[inline]
    pub(super) fn has_background_work(&self) -> bool {
        self.executor.worker.eviction.pressure.is_behind()
            || !self.background_tasks.is_empty() && !self.background_tasks.is_stuck
    }

    /// Starts a batch for background work. Returns `false` if the barrier prevents it.
    pub(super) fn enter_background_batch(&mut self) -> bool {
        self.awaits_barrier = !self.executor.enter_batch();
        !self.awaits_barrier
    }

    /// Gives one background task a time slice. `is_idle` is `true` if no connection was ready in
    /// this iteration.
    pub(super) fn run_background_task(&mut self, is_idle: bool) {
        let start = self.executor.ticks();
        let is_throttled = !is_idle && start < self.background_tasks.next_run_at;
        if self.background_tasks.is_empty() || is_throttled || !self.enter_background_batch() {
            return;
        }
        let BackgroundTasks { tasks, next, next_run_at, is_stuck } = &mut self.background_tasks;
        *is_stuck = true;
        for _ in 0..tasks.len() {
            *next %= tasks.len();
            match tasks[*next].run(&mut self.executor) {
                TaskProgress::Stopped(_) => *next += 1,
                TaskProgress::More => {
                    (*next, *is_stuck) = (*next + 1, false);
                    break;
                }
                TaskProgress::Done => {
                    // Keep the order of the other tasks, so that data is loaded in the order in
                    // which it arrived.
                    tasks.remove(*next);
                    *is_stuck = false;
                    break;
                }
            }
        }
        self.executor.leave_batch();
        let elapsed = self.executor.ticks().wrapping_sub(start);
        self.executor.stats.task_ticks.add(elapsed);
        self.executor.stats.task_ticks_max.update_max(elapsed);
        *next_run_at = start.wrapping_add((CLIENT_TIME_FACTOR + 1) * elapsed);
    }
}
