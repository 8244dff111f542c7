//! A thread pool that starts its threads in groups, as the number of concurrent jobs requires.
//!
//! The size of a pool follows the number of workers. Starting all of its threads for the first job
//! would take megabytes on a large host, and each idle thread would search the queues of all others.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use rayon_core::{ThreadPool, ThreadPoolBuildError, ThreadPoolBuilder};

const GROUP_THREADS_MAX: usize = 20;

pub(super) struct GrowingPool {
    name: &'static str,
    group_threads: usize,
    groups: Box<[Group]>,
}

#[derive(Default)]
struct Group {
    threads: OnceLock<ThreadPool>,
    /// The jobs that are queued or running.
    jobs: AtomicUsize,
}

/// The place of one job in a group. It must be dropped when the job ends.
pub(super) struct Reservation<'a> {
    pub(super) threads: &'a ThreadPool,
    jobs: &'a AtomicUsize,
}

impl GrowingPool {
    /// Creates a pool that can grow to at least `threads` threads.
    pub(super) fn new(name: &'static str, threads: usize) -> Self {
        let count = threads.div_ceil(GROUP_THREADS_MAX);
        let groups = (0..count).map(|_| Group::default()).collect();
        Self { name, group_threads: threads.div_ceil(count), groups }
    }

    /// Chooses the first group with an idle thread, or else the one with the fewest jobs. If its
    /// threads fail to start, the next call tries again.
    pub(super) fn reserve(&self) -> Result<Reservation<'_>, ThreadPoolBuildError> {
        let take_idle = |jobs| (jobs < self.group_threads).then_some(jobs + 1);
        let idle = self.groups.iter().find(|group| {
            group.jobs.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take_idle).is_ok()
        });
        let Group { threads, jobs } = idle.unwrap_or_else(|| {
            let group = self.groups.iter().min_by_key(|group| group.jobs.load(Ordering::Relaxed));
            let group = group.expect("a pool has a group");
            group.jobs.fetch_add(1, Ordering::Relaxed);
            group
        });
        if let Some(threads) = threads.get() {
            return Ok(Reservation { threads, jobs });
        }
        let name = self.name;
        let builder = ThreadPoolBuilder::new().num_threads(self.group_threads);
        let started = builder.thread_name(move |_| name.to_owned()).build();
        let started = started.inspect_err(|_| _ = jobs.fetch_sub(1, Ordering::Relaxed))?;
        Ok(Reservation { threads: threads.get_or_init(|| started), jobs })
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.jobs.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_start_only_for_concurrent_jobs() {
        let pool = GrowingPool::new("test", 3 * GROUP_THREADS_MAX);
        let started = || pool.groups.iter().filter(|group| group.threads.get().is_some()).count();
        let reserve = |_| pool.reserve().expect("the threads start");
        (0..100).map(reserve).for_each(drop);
        assert_eq!(started(), 1);
        let running: Vec<_> = (0..GROUP_THREADS_MAX + 1).map(reserve).collect();
        assert_eq!(started(), 2);
        let _queued: Vec<_> = (running.len()..6 * GROUP_THREADS_MAX).map(reserve).collect();
        for group in &pool.groups {
            assert_eq!(group.jobs.load(Ordering::Relaxed), 2 * GROUP_THREADS_MAX);
        }
    }
}
