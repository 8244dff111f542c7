//! Tasks, through which service threads read and change the keyspace on a worker.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::oneshot;
use tsubame_storage::keyspace::LockSet;

use super::executor::Executor;
use crate::server::Server;
use crate::server::command::{Stop, WaitReason};
use crate::session::Message;

/// A closure that a worker runs between two rounds of its event loop.
///
/// [`on_worker`] and [`under_barrier`] post one and return its result.
pub struct Task {
    step: Box<TaskFn>,
    turn: Option<Box<Turn>>,
    /// The task is long and runs at a lower priority than clients.
    pub is_background: bool,
}

/// The position of a task in the lock table. After its wait, the task keeps that position for as
/// long as it has waited. Otherwise it would get only one time slice per long transaction.
struct Turn {
    locks: LockSet,
    /// The tick at which the task started to wait.
    queued_at: u64,
    /// The tick at which the wait ended.
    granted_at: Option<u64>,
}

/// The bounds for the length of a [`Turn`].
const TURN_US_MIN: u64 = 10_000;
const TURN_US_MAX: u64 = 1_000_000;

type TaskFn = dyn FnMut(&mut Executor) -> TaskProgress + Send;

/// The result of running a [`Task`] once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskProgress {
    Done,
    /// The task cannot continue now, and is retried.
    Stopped(Stop),
    /// The time slice is over, but work remains.
    More,
}

impl Task {
    /// Creates a short task. If `f` stops it is called again later, so it must
    /// keep track of its remaining work.
    pub fn new(mut f: impl FnMut(&mut Executor) -> Result<(), Stop> + Send + 'static) -> Self {
        Self::sliced(move |it| f(it).map_or_else(TaskProgress::Stopped, |()| TaskProgress::Done))
    }

    /// Creates a background task. Each call of `step` should take at most [`TASK_SLICE_US`].
    pub fn background(step: impl FnMut(&mut Executor) -> TaskProgress + Send + 'static) -> Self {
        Self { is_background: true, ..Self::sliced(step) }
    }

    /// Creates a task that runs one slice in every iteration of the event loop.
    pub fn sliced(step: impl FnMut(&mut Executor) -> TaskProgress + Send + 'static) -> Self {
        Self { step: Box::new(step), turn: None, is_background: false }
    }

    /// Runs the task once, inside a batch. A previous task may have ended the batch by failing to
    /// acquire the barrier; in that case a new batch starts.
    pub fn run(&mut self, executor: &mut Executor) -> TaskProgress {
        if !executor.is_in_batch() && !executor.enter_batch() {
            return TaskProgress::Stopped(Stop::Wait(WaitReason::Latch));
        }
        let (mut queued_at, mut granted_at) = (None, None);
        if let Some(turn) = self.turn.take() {
            (executor.effects.locks, queued_at, granted_at) =
                (turn.locks, Some(turn.queued_at), turn.granted_at);
        }
        let progress = (self.step)(executor);
        let now = executor.ticks();
        let mut queued_at = queued_at.unwrap_or(now);
        let keeps_turn = match &progress {
            TaskProgress::Done => false,
            TaskProgress::Stopped(Stop::Lock(target)) => {
                executor.queue_request((**target).clone(), || Message::Retry);
                queued_at = granted_at.take().map_or(queued_at, |_| now);
                true
            }
            TaskProgress::Stopped(Stop::Wait(_)) => true,
            // Only background tasks are polled, so only their turns are certain to end.
            TaskProgress::Stopped(_) if !self.is_background => false,
            // Workers that copy the same value are often busy because of each other.
            TaskProgress::Stopped(_) | TaskProgress::More => {
                let granted_at = *granted_at.get_or_insert(now);
                let waited_us = executor.micros(granted_at.saturating_sub(queued_at));
                executor.micros(now.saturating_sub(granted_at))
                    < waited_us.clamp(TURN_US_MIN, TURN_US_MAX)
            }
        };
        if keeps_turn && let Some(locks) = executor.take_lock_set() {
            self.turn = Some(Box::new(Turn { locks, queued_at, granted_at }));
        }
        if progress == TaskProgress::More && !self.is_background {
            executor.server.post(executor.worker_id, Message::Retry);
        }
        executor.effects.locks.reset();
        progress
    }
}

/// Maximum duration of one time slice of a task. Clients wait during that time.
pub const TASK_SLICE_US: u64 = 100;

impl From<Task> for Message {
    fn from(task: Task) -> Self {
        Message::Task(Box::new(task))
    }
}

/// The result of work that has been posted to a worker: `None` if the server shuts down first. It
/// can be awaited or [waited for](Ticket::wait). The work runs even if the ticket is dropped.
pub struct Ticket<R>(oneshot::Receiver<R>);

/// Runs `f` on worker 0, again and again until it does not stop.
pub fn on_worker<R: Send + 'static>(
    server: &Server,
    mut f: impl FnMut(&mut Executor) -> Result<R, Stop> + Send + 'static,
) -> Ticket<R> {
    let (sender, receiver) = oneshot::channel();
    let mut sender = Some(sender);
    let task = Task::new(move |it| f(it).map(|result| _ = sender.take().map(|it| it.send(result))));
    server.post(0, task.into());
    Ticket(receiver)
}

/// Runs `f` on worker 0 under the global barrier, after all running transactions have ended. The
/// result arrives after the changes of `f` have been committed.
pub fn under_barrier<R: Send + 'static>(
    server: &Server,
    f: impl FnOnce(&mut Executor) -> R + Send + 'static,
) -> Ticket<R> {
    let mut f = Some(f);
    on_worker(server, move |it| it.with_barrier(|it| f.take().expect("it runs once")(it)))
}

impl<R> From<oneshot::Receiver<R>> for Ticket<R> {
    fn from(receiver: oneshot::Receiver<R>) -> Self {
        Self(receiver)
    }
}

impl<R> Ticket<R> {
    /// Blocks the calling thread, which must not be a worker.
    pub fn wait(self, server: &Server) -> Option<R> {
        // A worker that has stopped does not empty its mailbox.
        self.wait_while(|| !server.is_stopping())
    }

    /// Like [`Ticket::wait`], but gives up when `is_wanted` returns `false`. It is called every 50 ms.
    pub fn wait_while(mut self, mut is_wanted: impl FnMut() -> bool) -> Option<R> {
        struct Unpark(Thread);
        impl Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }
        let waker = Arc::new(Unpark(thread::current())).into();
        loop {
            match Pin::new(&mut self).poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(result) => return result,
                Poll::Pending if !is_wanted() => return None,
                Poll::Pending => thread::park_timeout(Duration::from_millis(50)),
            }
        }
    }
}

impl<R> Future for Ticket<R> {
    type Output = Option<R>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<R>> {
        Pin::new(&mut self.0).poll(cx).map(Result::ok)
    }
}
