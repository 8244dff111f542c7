//! A pool for queries. A thread starts when a job finds none idle, and sleeps as soon as it has no
//! work. The threads of a work-stealing pool spin first, which costs more than a short query.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};

use parking_lot::{Mutex, MutexGuard};

type Job = Box<dyn FnOnce() + Send>;

pub(super) struct JobQueue(Mutex<State>);

struct State {
    jobs: VecDeque<(Job, Arc<AtomicBool>)>,
    /// The last one has the warmest caches.
    idle: Vec<Thread>,
    thread_count: usize,
}

impl JobQueue {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(State { jobs: VecDeque::new(), idle: Vec::new(), thread_count: 0 }))
    }

    /// Queues a job. Runs it on the calling thread if the pool has no thread and cannot start one.
    /// The job may be dropped once it `is_obsolete`.
    pub(super) fn spawn(
        &'static self,
        name: &str,
        threads_max: usize,
        job: Job,
        is_obsolete: Arc<AtomicBool>,
    ) {
        let mut state = self.0.lock();
        let idle = state.idle.pop();
        if idle.is_none() && state.thread_count < threads_max {
            match thread::Builder::new().name(name.to_owned()).spawn(|| self.run()) {
                Ok(_) => state.thread_count += 1,
                Err(error) => tracing::warn!("Failed to start a {name} thread: {error}"),
            }
        }
        if state.thread_count == 0 {
            drop(state);
            return job();
        }
        if state.jobs.len() == state.jobs.capacity() {
            state.jobs.retain(|(_, is_obsolete)| !is_obsolete.load(Ordering::Relaxed));
        }
        state.jobs.push_back((job, is_obsolete));
        drop(state);
        idle.iter().for_each(Thread::unpark);
    }

    fn run(&self) {
        let (me, mut state) = (thread::current(), self.0.lock());
        loop {
            while let Some((job, _)) = state.jobs.pop_front() {
                MutexGuard::unlocked(&mut state, job);
            }
            state.idle.push(me.clone());
            while state.idle.iter().any(|it| it.id() == me.id()) {
                MutexGuard::unlocked(&mut state, thread::park);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};

    use super::*;

    #[test]
    fn obsolete_jobs_do_not_accumulate() {
        static QUEUE: JobQueue = JobQueue::new();
        let (_sender, receiver) = mpsc::channel::<()>();
        QUEUE.spawn("test", 1, Box::new(move || _ = receiver.recv()), Arc::default());
        (0..1000).for_each(|_| QUEUE.spawn("test", 1, Box::new(|| ()), Arc::new(true.into())));
        assert!(QUEUE.0.lock().jobs.len() < 10);
    }

    #[test]
    fn jobs_run_concurrently_up_to_the_limit() {
        static QUEUE: JobQueue = JobQueue::new();
        static MEETING: Barrier = Barrier::new(3);
        let (sender, receiver) = mpsc::channel();
        for sender in std::iter::repeat_n(sender, 300) {
            QUEUE.spawn(
                "test",
                3,
                Box::new(move || _ = sender.send(MEETING.wait())),
                Arc::default(),
            );
        }
        assert_eq!((receiver.iter().count(), QUEUE.0.lock().thread_count), (300, 3));
    }
}
