//! Tracks the memory that the process uses, and how much of it counts towards `maxmemory`.
//!
//! The allocator counts the bytes that each thread has allocated and freed. Workers publish the
//! difference, their *balance*, between commands, so memory that a command allocates and frees
//! again is never visible. A balance can be negative if the thread frees memory that another thread
//! allocated. A *scratch* thread runs one job whose allocations are all temporary. The usage of all
//! other, *untracked* threads is derived from the allocator's statistics. See
//! `docs/internals/memory-policy.md`.
//!
//! The exact total reads a cache line of each worker. Many workers therefore also keep a *bound*, to
//! which each reports its balance whenever that has changed by more than its *tolerance*.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use tsubame_base::sys::ThreadCounters;
use tsubame_base::sys::allocator::{self, thread_balance};
use tsubame_base::sys::lazy_free::PendingFrees;
use tsubame_base::sys::temporary::{self, Kind, ThreadRole, kind};
use tsubame_base::sys::{TemporaryMemory, large_allocs, monotonic_ms};

use super::FEW_WORKERS_MAX;
use super::memory::MemoryUsage;

/// The total is corrected if it differs from the allocator's statistics by more than this.
const DRIFT_BYTES_MAX: i64 = 1 << 20;
/// At a memory limit, the total may be too high by only this much, because an error costs keys.
const EXCESS_AT_LIMIT_BYTES_MAX: i64 = 128 << 10;

/// How long a reading of the allocator's statistics is cached. A reading takes 60 µs.
const READING_CACHE_MS: u64 = 100;

/// The tolerances of all threads add up to at most the memory limit divided by this.
const TOLERANCE_DIVISOR: u64 = 1024;
const TOLERANCE_BYTES_MAX: u64 = 64 << 10;

/// The published balance of one thread. Only that thread writes it.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct PublishedBalance {
    used: AtomicI64,
    /// `used` without temporary memory.
    counted: AtomicI64,
    counters: OnceLock<ThreadCounters>,
    /// `None` with few workers.
    bound: Option<Arc<CachePadded<Bound>>>,
    /// What `bound` knows of `counted`. They differ by at most `tolerance`.
    reported: AtomicI64,
    tolerance: AtomicI64,
    /// The complement of the limit that `tolerance` was derived from, so that 0 means none.
    limit_complement: AtomicU64,
}

/// The sums of [`PublishedBalance::reported`] and [`PublishedBalance::tolerance`].
#[derive(Debug, Default)]
struct Bound {
    reported: AtomicI64,
    tolerance: AtomicI64,
}

impl PublishedBalance {
    /// Publishes the current balance of the calling thread.
    #[inline]
    pub fn publish(&self) {
        if temporary::role() != ThreadRole::Publishing {
            self.attach();
        }
        self.store(thread_balance(), temporary::counted_balance());
    }

    /// Writes only what has changed, so that other threads keep their copies of the cache line.
    #[inline]
    fn store(&self, used: i64, counted: i64) {
        if used != self.used.load(Ordering::Relaxed) {
            self.used.store(used, Ordering::Relaxed);
        }
        if counted != self.counted.load(Ordering::Relaxed) {
            self.counted.store(counted, Ordering::Release);
            self.report();
        }
    }

    #[inline]
    fn report(&self) {
        let Some(bound) = &self.bound else { return };
        let counted = self.counted.load(Ordering::Relaxed);
        let change = counted - self.reported.load(Ordering::Relaxed);
        if change.abs() > self.tolerance.load(Ordering::Relaxed) {
            self.reported.store(counted, Ordering::Relaxed);
            bound.reported.fetch_add(change, Ordering::Release);
        }
    }

    #[cold]
    fn attach(&self) {
        temporary::set_role(ThreadRole::Publishing);
        self.counters.get_or_init(ThreadCounters::current);
    }

    /// Returns the net bytes that the thread has freed since it last published.
    pub fn freed_since_published(&self) -> u64 {
        let live = self.counters.get().map_or(0, |counters| balance(counters.read()));
        (self.used.load(Ordering::Relaxed) - live).max(0) as u64
    }
}

/// Process-wide memory accounting. See the module documentation.
#[derive(Debug)]
pub struct MemoryAccounting {
    shares: Box<[PublishedBalance]>,
    /// Bytes held by untracked threads.
    untracked: AtomicI64,
    scratch: Mutex<ScratchThreads>,
    /// When `untracked` was last corrected, and [`temporary::untracked_releases`] at that time.
    corrected_ms: AtomicU64,
    corrected_releases: AtomicU64,
    /// Held by the thread that performs a correction which has become due.
    correcting: Mutex<()>,
    /// The time and value of the last reading.
    reading: Mutex<(u64, MemoryUsage)>,
    /// Frees that are in progress, whose memory is still counted.
    pub frees: Arc<PendingFrees>,
}

#[derive(Debug, Default)]
struct ScratchThreads {
    running: Vec<Arc<ScratchCounters>>,
    /// The balances of finished threads. They count towards `maxmemory` once their
    /// [`TemporaryMemory`] is dropped.
    finished: i64,
    /// The part of `finished` whose threads are in [`ScratchThread::untracked`]: for other jobs, and
    /// for snapshots.
    paused: [i64; 2],
}

#[derive(Debug)]
struct ScratchCounters {
    counters: ThreadCounters,
    /// The part of the thread's balance that is untracked.
    base: AtomicI64,
    is_snapshot: bool,
}

impl ScratchCounters {
    fn balance(&self) -> i64 {
        balance(self.counters.read()) - self.base.load(Ordering::Relaxed)
    }
}

/// While this exists, nothing that its thread allocates counts towards `maxmemory`.
#[derive(Debug)]
#[must_use = "the thread is a scratch thread until this is dropped"]
pub struct ScratchThread<'a, K: Kind> {
    accounting: &'a MemoryAccounting,
    counters: Arc<ScratchCounters>,
    remainder: &'a TemporaryMemory<K>,
}

impl<K: Kind> ScratchThread<'_, K> {
    /// Runs `work` as if on an untracked thread. For code that passes buffers to such threads.
    pub fn untracked<R>(&self, work: impl FnOnce() -> R) -> R {
        let (mut threads, kind) = (self.accounting.scratch.lock(), self.counters.is_snapshot);
        let balance = self.detach(&mut threads);
        threads.paused[usize::from(kind)] += balance;
        drop(threads);
        let result = work();
        let mut threads = self.accounting.scratch.lock();
        self.counters.base.store(thread_balance() - balance, Ordering::Relaxed);
        threads.finished -= balance;
        threads.paused[usize::from(kind)] -= balance;
        threads.running.push(self.counters.clone());
        temporary::set_role(ThreadRole::Scratch);
        result
    }

    /// Makes the thread untracked, and returns the balance that it leaves behind.
    fn detach(&self, threads: &mut ScratchThreads) -> i64 {
        temporary::set_role(ThreadRole::Untracked);
        threads.running.retain(|other| !Arc::ptr_eq(other, &self.counters));
        let balance = self.counters.balance();
        threads.finished += balance;
        balance
    }
}

impl<K: Kind> Drop for ScratchThread<'_, K> {
    fn drop(&mut self) {
        let balance = self.detach(&mut self.accounting.scratch.lock());
        self.remainder.adopt(balance);
    }
}

impl MemoryAccounting {
    /// Creates the accounting for `threads` publishing threads. The calling thread has index 0.
    pub fn new(threads: usize) -> Self {
        // One thread is not a worker.
        let bound = (threads > FEW_WORKERS_MAX + 1).then(Arc::default);
        let share = |_| PublishedBalance { bound: bound.clone(), ..PublishedBalance::default() };
        let this = Self {
            shares: (0..threads).map(share).collect(),
            untracked: AtomicI64::new(0),
            scratch: Mutex::default(),
            corrected_ms: AtomicU64::new(0),
            corrected_releases: AtomicU64::new(0),
            correcting: Mutex::default(),
            reading: Mutex::default(),
            frees: Arc::default(),
        };
        this.share(0).publish();
        this.untracked.store(allocator::usage()[0] as i64 - thread_balance(), Ordering::Relaxed);
        this
    }

    /// Returns the current usage, with allocator and kernel statistics that are at most 100 ms old.
    pub fn memory(&self) -> MemoryUsage {
        let mut reading = self.reading.lock();
        let now_ms = monotonic_ms();
        if now_ms >= reading.0 + READING_CACHE_MS {
            self.correct_with(DRIFT_BYTES_MAX, || {
                let (usage, in_progress) = large_allocs::in_progress_during(MemoryUsage::read);
                *reading = (now_ms, usage);
                (reading.1.allocated, in_progress)
            });
        }
        MemoryUsage { allocated: self.used(), ..reading.1 }
    }

    /// Returns the published balance of a thread.
    #[inline]
    pub fn share(&self, thread: usize) -> &PublishedBalance {
        &self.shares[thread]
    }

    /// Returns the bytes in use.
    pub fn used(&self) -> u64 {
        let threads = self.scratch.lock();
        let scratch: i64 = threads.running.iter().map(|thread| thread.balance()).sum();
        let shares: i64 = self.shares.iter().map(|share| share.used.load(Ordering::Relaxed)).sum();
        (shares + scratch + threads.finished + self.untracked_bytes()).max(0) as u64
    }

    /// Returns the name of each kind of temporary memory and its bytes, and then `jobs`: what the
    /// other running jobs of scratch threads have allocated.
    pub fn temporary_bytes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let threads = self.scratch.lock();
        let mut balances = threads.paused;
        for thread in &threads.running {
            balances[usize::from(thread.is_snapshot)] += thread.balance();
        }
        // The threads of a snapshot free the copies that the workers have made for it.
        let [jobs, snapshots] = balances;
        let kinds = temporary::totals().enumerate().map(move |(index, (name, bytes))| {
            let balance = if index == kind::Snapshots::INDEX { snapshots } else { 0 };
            (name, bytes.saturating_add_signed(balance))
        });
        kinds.chain([("jobs", jobs.max(0) as u64)])
    }

    /// Returns the bytes that count towards `maxmemory`, which excludes temporary memory.
    #[inline]
    pub fn counted(&self) -> u64 {
        let shares: i64 = self.shares.iter().map(|it| it.counted.load(Ordering::Acquire)).sum();
        self.counted_with(shares)
    }

    /// Returns an upper bound for [`MemoryAccounting::counted`] that is at most `error_max` too high.
    /// It reads one shared cache line, unless the tolerances of the threads are too large.
    #[inline]
    pub fn counted_at_most(&self, error_max: u64) -> u64 {
        if let Some(bound) = &self.shares[0].bound {
            let tolerance = bound.tolerance.load(Ordering::Acquire);
            if 2 * tolerance as u64 <= error_max {
                return self.counted_with(bound.reported.load(Ordering::Acquire) + tolerance);
            }
        }
        self.counted()
    }

    /// Adapts the tolerance of the calling thread to a memory limit, or to 0 for none. Returns `true`
    /// if it has shrunk. The bound is then useless until the other threads have done the same.
    #[inline]
    pub fn set_limit(&self, thread: usize, limit: u64) -> bool {
        let share = &self.shares[thread];
        let Some(bound) = &share.bound else { return false };
        if share.limit_complement.load(Ordering::Relaxed) == !limit {
            return false;
        }
        share.limit_complement.store(!limit, Ordering::Relaxed);
        let tolerance = match limit {
            0 => TOLERANCE_BYTES_MAX,
            _ => TOLERANCE_BYTES_MAX.min(limit / TOLERANCE_DIVISOR / self.shares.len() as u64),
        } as i64;
        let change = tolerance - share.tolerance.swap(tolerance, Ordering::Relaxed);
        share.report();
        bound.tolerance.fetch_add(change, Ordering::Release);
        change < 0
    }

    #[inline]
    fn counted_with(&self, shares: i64) -> u64 {
        let others = self.untracked_bytes() - temporary::excluded_by_other_threads();
        (shares + others).max(0) as u64
    }

    #[inline]
    fn untracked_bytes(&self) -> i64 {
        self.untracked.load(Ordering::Acquire) + temporary::reported_balance()
    }

    /// Turns the calling thread, which must be untracked, into a scratch thread. Memory that it
    /// leaves allocated is added to `remainder`, and counts once that is dropped.
    pub fn scratch_thread<'a, K: Kind>(
        &'a self,
        remainder: &'a TemporaryMemory<K>,
    ) -> ScratchThread<'a, K> {
        let before = temporary::set_role(ThreadRole::Scratch);
        debug_assert_eq!(before, ThreadRole::Untracked);
        let counters = ThreadCounters::current();
        let (base, is_snapshot) = (thread_balance().into(), K::INDEX == kind::Snapshots::INDEX);
        let counters = Arc::new(ScratchCounters { counters, base, is_snapshot });
        self.scratch.lock().running.push(counters.clone());
        ScratchThread { accounting: self, counters, remainder }
    }

    /// Runs `work`, which frees memory, on any thread. Eviction waits until the free is accounted
    /// for.
    pub fn account_free<R>(&self, work: impl FnOnce() -> R) -> R {
        let _freeing = self.frees.start();
        let before = thread_balance();
        let result = work();
        match temporary::role() {
            ThreadRole::Untracked => {
                self.untracked.fetch_add(thread_balance() - before, Ordering::Release);
            }
            ThreadRole::Publishing => {
                let counters = ThreadCounters::current();
                let is_own = |share: &&PublishedBalance| share.counters.get() == Some(&counters);
                self.shares.iter().filter(is_own).for_each(PublishedBalance::publish);
            }
            ThreadRole::Scratch => {}
        }
        result
    }

    /// Updates the usage of the untracked threads from the allocator's statistics.
    pub fn correct(&self) {
        self.correct_with(DRIFT_BYTES_MAX, read_allocated);
    }

    /// Like [`MemoryAccounting::correct`], for a check of a limit. Skipped if the last correction
    /// is less than `age_ms` old and no untracked thread is known to have freed memory since.
    /// Returns `false` if it was skipped.
    pub fn correct_if_older(&self, age_ms: u64) -> bool {
        let is_due = || {
            monotonic_ms() >= self.corrected_ms.load(Ordering::Acquire) + age_ms
                || self.has_uncorrected_release()
        };
        self.run_once_if(is_due, || self.correct_with(EXCESS_AT_LIMIT_BYTES_MAX, read_allocated))
    }

    /// All evicting workers find a correction due at the same time, but one is enough for them all.
    fn run_once_if(&self, is_due: impl Fn() -> bool, correct: impl FnOnce()) -> bool {
        if !is_due() {
            return false;
        }
        let _turn = self.correcting.lock();
        if is_due() {
            correct();
        }
        true
    }

    /// Returns `true` if an untracked thread has freed temporary memory since the last correction.
    /// That memory counts towards `maxmemory` until the next one.
    pub fn has_uncorrected_release(&self) -> bool {
        temporary::untracked_releases() != self.corrected_releases.load(Ordering::Acquire)
    }

    /// Compares the allocator's total with the live counters of the tracked threads, not with what
    /// they have published: otherwise the transient allocations of running commands would be
    /// counted. `read` returns that total, and the bytes of the allocations that were in progress.
    /// The total may remain up to `excess_max` bytes too high.
    fn correct_with(&self, excess_max: i64, read: impl FnOnce() -> (u64, u64)) {
        let threads = self.scratch.lock();
        let releases = temporary::untracked_releases();
        let untracked_before = self.untracked_bytes();
        let tracked = || {
            let shares = self.shares.iter().filter_map(|share| share.counters.get());
            let shares = shares.map(|counters| (counters, 0));
            let scratch = threads.running.iter();
            let scratch = scratch.map(|it| (&it.counters, it.base.load(Ordering::Relaxed)));
            shares.chain(scratch).fold((0, 0), |(allocated, freed), (counters, base)| {
                let [thread_allocated, thread_freed] = counters.read();
                (allocated + thread_allocated as i64 - base, freed + thread_freed as i64)
            })
        };
        let before = tracked();
        let (allocated, in_progress) = read();
        let after = tracked();
        // The threads keep running, so only a lower and an upper bound are known for their balance
        // at the time of the reading. It may also include what `account_free` has subtracted since.
        let untracked = self.untracked_bytes();
        let unseen = in_progress as i64 + (untracked_before - untracked).max(0);
        let rest = allocated as i64 - threads.finished - untracked;
        let (min, max) = (before.0 - after.1, after.0 - before.1 + unseen);
        let drift = 0.max(rest - max).min(rest - min);
        if !(-excess_max..=DRIFT_BYTES_MAX).contains(&drift) {
            self.untracked.fetch_add(drift, Ordering::Relaxed);
        }
        if (-excess_max..-EXCESS_AT_LIMIT_BYTES_MAX).contains(&drift) {
            // This is not exact enough for the next check of a limit.
            return;
        }
        self.corrected_ms.store(monotonic_ms(), Ordering::Release);
        // Bounds that are far apart can hide a release.
        if max - min <= DRIFT_BYTES_MAX {
            self.corrected_releases.store(releases, Ordering::Release);
        }
    }
}

fn read_allocated() -> (u64, u64) {
    large_allocs::in_progress_during(|| allocator::usage()[0])
}

fn balance([allocated, freed]: [u64; 2]) -> i64 {
    allocated.wrapping_sub(freed) as i64
}

/// Measures the time during which a limit is exceeded, such as `maxmemory`.
#[derive(Debug, Default)]
pub struct OverLimitTimer {
    /// Start of the current period in Unix milliseconds, or 0 while usage is within the limit.
    since_ms: AtomicU64,
    total_ms: AtomicU64,
}

impl OverLimitTimer {
    /// Records whether usage currently exceeds the limit.
    pub fn update(&self, is_over: bool, now_ms: u64) {
        let since = self.since_ms.load(Ordering::Relaxed);
        if is_over && since == 0 {
            self.since_ms.store(now_ms, Ordering::Relaxed);
        } else if !is_over && since != 0 {
            // If several workers get here, only one adds the period.
            let since = self.since_ms.swap(0, Ordering::Relaxed);
            if since != 0 {
                self.total_ms.fetch_add(now_ms.saturating_sub(since), Ordering::Relaxed);
            }
        }
    }

    /// Resets the timer for `CONFIG RESETSTAT`. A current period restarts at the next update.
    pub fn reset(&self) {
        self.since_ms.store(0, Ordering::Relaxed);
        self.total_ms.store(0, Ordering::Relaxed);
    }

    /// Returns the length of the current period over the limit, or 0.
    pub fn current_ms(&self, now_ms: u64) -> u64 {
        match self.since_ms.load(Ordering::Relaxed) {
            0 => 0,
            since => now_ms.saturating_sub(since),
        }
    }

    /// Returns the total time over the limit since startup or the last reset.
    pub fn total_ms(&self, now_ms: u64) -> u64 {
        self.total_ms.load(Ordering::Relaxed) + self.current_ms(now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_share_a_correction_that_is_due() {
        const WORKERS: u64 = 8;
        let (checks, corrections) = (AtomicU64::new(0), AtomicU64::new(0));
        let accounting = MemoryAccounting::new(1);
        let is_due = || {
            let is_due = corrections.load(Ordering::SeqCst) == 0;
            checks.fetch_add(1, Ordering::SeqCst);
            is_due
        };
        let correct = || {
            while checks.load(Ordering::SeqCst) < WORKERS {
                std::thread::yield_now();
            }
            corrections.fetch_add(1, Ordering::SeqCst);
        };
        std::thread::scope(|scope| {
            for _ in 0..WORKERS {
                scope.spawn(|| accounting.run_once_if(is_due, correct));
            }
        });
        assert_eq!(corrections.into_inner(), 1);
    }

    #[test]
    fn bound_is_close_above_the_sum_of_the_balances_and_rarely_written() {
        const LIMIT: u64 = 64 << 20;
        let accounting = MemoryAccounting::new(33);
        let bound = accounting.shares[0].bound.as_ref().expect("there are many workers");
        let set_limits = |limit| (0..32).filter(|it| accounting.set_limit(*it, limit)).count();
        assert_eq!([set_limits(0), set_limits(LIMIT), set_limits(LIMIT)], [0, 32, 0]);
        let (mut balances, mut writes) = ([0; 32], 0);
        for step in 0..20_000 {
            let (worker, before) = (step % 32, bound.reported.load(Ordering::Relaxed));
            balances[worker] += if worker < 20 { 100 } else { -100 };
            accounting.share(worker).store(balances[worker], balances[worker]);
            let reported = bound.reported.load(Ordering::Relaxed);
            writes += usize::from(reported != before);
            let shares = accounting.shares.iter().map(|it| it.counted.load(Ordering::Relaxed));
            let excess = reported + bound.tolerance.load(Ordering::Relaxed) - shares.sum::<i64>();
            assert!((0..=LIMIT as i64 / 512).contains(&excess), "{excess}");
        }
        assert!(writes < 20_000 / 16, "{writes}");
    }

    #[test]
    fn time_over_maxmemory_is_counted_once() {
        let timer = OverLimitTimer::default();
        timer.update(true, 1000);
        timer.update(true, 1500);
        assert_eq!((timer.current_ms(2000), timer.total_ms(2000)), (1000, 1000));
        timer.update(false, 2500);
        timer.update(false, 3000);
        assert_eq!((timer.current_ms(9000), timer.total_ms(9000)), (0, 1500));
        timer.update(true, 9000);
        timer.reset();
        assert_eq!((timer.current_ms(9500), timer.total_ms(9500)), (0, 0));
        timer.update(true, 9600);
        assert_eq!((timer.current_ms(9700), timer.total_ms(9700)), (100, 100));
    }

    /// Regression test: keys were evicted for log chunks that the replication thread had already
    /// freed.
    #[test]
    #[expect(unsafe_code, reason = "unit tests do not use the allocator of the server")]
    fn frees_are_accounted_immediately_and_only_once() {
        use std::alloc::{GlobalAlloc, Layout};
        use std::sync::atomic::AtomicPtr;

        use tsubame_base::sys::Allocator;
        let layout = Layout::new::<[u8; 8 << 20]>();
        for has_share in [false, true] {
            let accounting = MemoryAccounting::new(1);
            let before = accounting.used();
            // SAFETY: the size is not zero.
            let block = AtomicPtr::new(unsafe { Allocator.alloc(layout) });
            accounting.share(0).publish();
            assert!(accounting.used() >= before + (8 << 20));
            // SAFETY: allocated above with this layout.
            let dealloc = || unsafe { Allocator.dealloc(block.into_inner(), layout) };
            let free = || accounting.account_free(dealloc);
            match has_share {
                true => free(),
                false => std::thread::scope(|scope| drop(scope.spawn(free))),
            }
            accounting.share(0).publish();
            assert!(accounting.used().abs_diff(before) < 10_000);
        }
    }

    /// Regression test: the correction added the trimmed log again, and keys were evicted for it.
    #[test]
    fn correction_keeps_a_free_that_follows_its_reading() {
        let accounting = MemoryAccounting::new(1);
        accounting.correct_with(DRIFT_BYTES_MAX, || (100 << 20, 0));
        accounting.correct_with(DRIFT_BYTES_MAX, || {
            accounting.untracked.fetch_sub(8 << 20, Ordering::Relaxed);
            (100 << 20, 0)
        });
        let used = accounting.used();
        assert!(used.abs_diff(92 << 20) < 10_000, "{used}");
    }

    /// Regression test: the buffer of a cancelled full sync was counted after it had been freed.
    #[test]
    fn a_release_in_untracked_work_of_a_scratch_thread_requires_a_correction() {
        let (accounting, remainder) =
            (MemoryAccounting::new(1), TemporaryMemory::<temporary::kind::Commands>::default());
        let job = || {
            let scratch = accounting.scratch_thread(&remainder);
            let buffer = TemporaryMemory::<temporary::kind::Commands>::new(1);
            accounting.correct();
            scratch.untracked(|| drop(buffer));
            assert!(accounting.has_uncorrected_release());
            assert_eq!(temporary::role(), ThreadRole::Scratch);
        };
        std::thread::scope(|scope| drop(scope.spawn(job)));
    }

    #[test]
    fn correction_covers_untracked_threads() {
        let accounting = MemoryAccounting::new(2);
        accounting.correct_with(DRIFT_BYTES_MAX, || (100 << 20, 0));
        accounting.share(0).publish();
        let used = accounting.used();
        assert!(used.abs_diff(100 << 20) < 10_000, "{used}");
        // A small difference is within the error of the allocator's statistics.
        accounting.correct_with(DRIFT_BYTES_MAX, || ((100 << 20) + 100_000, 0));
        assert_eq!(accounting.used(), used);
    }
}
