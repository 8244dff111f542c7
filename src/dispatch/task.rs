//! Tasks, through which service threads read and change the keyspace on a worker.

use std::fmt;

use tsubame_storage::keyspace::LockSet;

use super::executor::Executor;
use super::wait::Busy;
use crate::session::Message;

/// A closure that a worker runs between two rounds of its event loop.
///
/// A sender that needs the result must have the closure report it, for example through a channel.
pub struct Task {
    step: Box<TaskFn>,
    /// Holds the position of the task in the lock table while it waits.
    locks: Option<Box<LockSet>>,
    /// The task is long and runs at a lower priority than clients.
    pub is_background: bool,
}

type TaskFn = dyn FnMut(&mut Executor) -> TaskProgress + Send;

/// The result of running a [`Task`] once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskProgress {
    Done,
    /// A lock is not available. The task is retried soon.
    Busy,
    /// The time slice is over, but work remains.
    More,
}

impl Task {
    /// Creates a short task. If `f` returns [`Busy`] it is called again later, so it must keep
    /// track of its remaining work.
    pub fn new(mut f: impl FnMut(&mut Executor) -> Result<(), Busy> + Send + 'static) -> Self {
        let step = move |executor: &mut Executor| {
            f(executor).map_or(TaskProgress::Busy, |()| TaskProgress::Done)
        };
        Self { step: Box::new(step), locks: None, is_background: false }
    }

    /// Creates a background task. Each call of `step` should take at most [`TASK_SLICE_US`].
    pub fn background(step: impl FnMut(&mut Executor) -> TaskProgress + Send + 'static) -> Self {
        Self { step: Box::new(step), locks: None, is_background: true }
    }

    /// Runs the task once, inside a batch. A previous task may have ended the batch by failing to
    /// acquire the barrier; in that case a new batch starts.
    pub fn run(&mut self, executor: &mut Executor) -> TaskProgress {
        if !executor.is_in_batch() && !executor.enter_batch() {
            return TaskProgress::Busy;
        }
        if let Some(locks) = self.locks.take() {
            executor.effects.locks = *locks;
        }
        executor.obstacle = None;
        let progress = (self.step)(executor);
        if progress != TaskProgress::Done && executor.queue_request(|| Message::Retry).is_some() {
            self.locks = executor.take_lock_set().map(Box::new);
        }
        executor.effects.locks.reset();
        progress
    }
}

/// Maximum duration of one time slice of a task. Clients wait during that time.
pub const TASK_SLICE_US: u64 = 100;

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Task")
    }
}
