//! How much memory the process holds, and how much of it counts towards `maxmemory`.
//!
//! The allocator counts the bytes that each thread has allocated and freed. Event loops publish
//! the difference between commands, so the scratch memory of a command is never seen. One thread's
//! balance may be negative: it frees what another thread allocated. The share of all other threads
//! is derived from the allocator's statistics. See `docs/internals/eviction.md`.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::memory::MemoryUse;
use crate::sys::allocator::{self, ThreadCounters, thread_balance};
use crate::sys::lazy_free::PendingFrees;
use crate::sys::temporary::{self, ThreadRole};
use crate::sys::{Temporary, large_calls, steady_ms};

/// A sum that differs from the allocator's statistics by more than this is corrected.
const DRIFT_MAX: i64 = 1 << 20;

/// A reading of the allocator's statistics is reused for this long: it takes 60 µs.
const READING_MS: u64 = 100;

/// The published balance of one thread. Only that thread writes it.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Share {
    used: AtomicI64,
    /// Without temporary memory.
    counted: AtomicI64,
    counters: OnceLock<ThreadCounters>,
}

impl Share {
    /// Publishes what the calling thread holds now.
    #[inline]
    pub fn publish(&self) {
        if temporary::role() != ThreadRole::Publishing {
            self.attach();
        }
        self.used.store(thread_balance(), Ordering::Relaxed);
        self.counted.store(temporary::counted_balance(), Ordering::Release);
    }

    #[cold]
    fn attach(&self) {
        temporary::set_role(ThreadRole::Publishing);
        self.counters.get_or_init(ThreadCounters::current);
    }

    /// The bytes that the thread has freed since it last published.
    pub fn freed_since_published(&self) -> u64 {
        let live = self.counters.get().map_or(0, |counters| balance(counters.read()));
        (self.used.load(Ordering::Relaxed) - live).max(0) as u64
    }
}

/// See the module documentation.
#[derive(Debug)]
pub struct Accounting {
    shares: Box<[Share]>,
    /// What untracked threads hold.
    untracked: AtomicI64,
    scratch: Mutex<ScratchThreads>,
    /// When `untracked` was last corrected, and [`temporary::untracked_releases`] at that time.
    corrected_ms: AtomicU64,
    corrected_releases: AtomicU64,
    /// The last reading, and when it was taken.
    reading: Mutex<(u64, MemoryUse)>,
    /// Memory that is being freed and is still counted.
    pub frees: Arc<PendingFrees>,
}

#[derive(Debug, Default)]
struct ScratchThreads {
    running: Vec<Arc<ScratchCounters>>,
    /// The balances of those that have finished. They count once their [`Temporary`] is dropped.
    finished: i64,
}

#[derive(Debug)]
struct ScratchCounters {
    counters: ThreadCounters,
    /// The part of the thread's balance that is untracked.
    base: AtomicI64,
}

impl ScratchCounters {
    fn balance(&self) -> i64 {
        balance(self.counters.read()) - self.base.load(Ordering::Relaxed)
    }
}

/// While this exists, nothing that its thread allocates counts towards `maxmemory`.
#[derive(Debug)]
#[must_use = "the thread is a scratch thread until this is dropped"]
pub struct ScratchThread<'a> {
    accounting: &'a Accounting,
    counters: Arc<ScratchCounters>,
    left: &'a Temporary,
}

impl ScratchThread<'_> {
    /// Runs `work` as on an untracked thread: for code that passes buffers to such threads.
    pub fn untracked<R>(&self, work: impl FnOnce() -> R) -> R {
        let before = thread_balance();
        let result = work();
        self.counters.base.fetch_add(thread_balance() - before, Ordering::Relaxed);
        result
    }
}

impl Drop for ScratchThread<'_> {
    fn drop(&mut self) {
        temporary::set_role(ThreadRole::Untracked);
        let mut threads = self.accounting.scratch.lock();
        threads.running.retain(|other| !Arc::ptr_eq(other, &self.counters));
        let balance = self.counters.balance();
        threads.finished += balance;
        self.left.adopt(balance);
    }
}

impl Accounting {
    /// For so many publishing threads. The calling thread has the first share.
    pub fn new(threads: usize) -> Self {
        let this = Self {
            shares: (0..threads).map(|_| Share::default()).collect(),
            untracked: AtomicI64::new(0),
            scratch: Mutex::default(),
            corrected_ms: AtomicU64::new(0),
            corrected_releases: AtomicU64::new(0),
            reading: Mutex::default(),
            frees: Arc::default(),
        };
        this.share(0).publish();
        this.untracked.store(allocator::usage()[0] as i64 - thread_balance(), Ordering::Relaxed);
        this
    }

    /// What is in use now, with what the allocator and the kernel reported in the last 100 ms.
    pub fn memory(&self) -> MemoryUse {
        let mut reading = self.reading.lock();
        let now_ms = steady_ms();
        if now_ms >= reading.0 + READING_MS {
            self.correct_with(|| {
                *reading = (now_ms, MemoryUse::read());
                reading.1.allocated
            });
        }
        MemoryUse { allocated: self.used(), ..reading.1 }
    }

    /// The share of a thread.
    #[inline]
    pub fn share(&self, thread: usize) -> &Share {
        &self.shares[thread]
    }

    /// Bytes in use.
    pub fn used(&self) -> u64 {
        let threads = self.scratch.lock();
        let scratch: i64 = threads.running.iter().map(|thread| thread.balance()).sum();
        let shares: i64 = self.shares.iter().map(|share| share.used.load(Ordering::Relaxed)).sum();
        (shares + scratch + threads.finished + self.untracked.load(Ordering::Relaxed)).max(0) as u64
    }

    /// Bytes in use, without temporary memory.
    #[inline]
    pub fn counted(&self) -> u64 {
        let shares: i64 = self.shares.iter().map(|it| it.counted.load(Ordering::Acquire)).sum();
        let others = self.untracked.load(Ordering::Relaxed) - temporary::excluded_elsewhere();
        (shares + others).max(0) as u64
    }

    /// Makes the calling thread, which is untracked, a scratch thread. What it leaves allocated
    /// goes to `left`, and counts once that is dropped.
    pub fn scratch_thread<'a>(&'a self, left: &'a Temporary) -> ScratchThread<'a> {
        let before = temporary::set_role(ThreadRole::Scratch);
        debug_assert_eq!(before, ThreadRole::Untracked);
        let counters = ThreadCounters::current();
        let counters = Arc::new(ScratchCounters { counters, base: thread_balance().into() });
        self.scratch.lock().running.push(counters.clone());
        ScratchThread { accounting: self, counters, left }
    }

    /// Runs `work`, which frees memory, on any thread. No key is evicted until that is accounted.
    pub fn count<R>(&self, work: impl FnOnce() -> R) -> R {
        let _freeing = self.frees.begin();
        let before = thread_balance();
        let result = work();
        match temporary::role() {
            ThreadRole::Untracked => {
                self.untracked.fetch_add(thread_balance() - before, Ordering::Relaxed);
            }
            ThreadRole::Publishing => {
                let counters = ThreadCounters::current();
                let is_own = |share: &&Share| share.counters.get() == Some(&counters);
                self.shares.iter().filter(is_own).for_each(Share::publish);
            }
            ThreadRole::Scratch => {}
        }
        result
    }

    /// Updates the share of the untracked threads from the allocator's statistics.
    pub fn correct(&self) {
        self.correct_with(|| allocator::usage()[0]);
    }

    /// As [`Accounting::correct`], unless that was done within `age_ms` and no untracked thread is
    /// known to have freed memory since.
    pub fn correct_if_older(&self, age_ms: u64) {
        if steady_ms() >= self.corrected_ms.load(Ordering::Acquire) + age_ms
            || temporary::untracked_releases() != self.corrected_releases.load(Ordering::Acquire)
        {
            self.correct();
        }
    }

    /// Compares the allocator's total with the live counters of the tracked threads, not with what
    /// they have published: otherwise the scratch memory of running commands would be counted.
    fn correct_with(&self, read_allocated: impl FnOnce() -> u64) {
        let threads = self.scratch.lock();
        let releases = temporary::untracked_releases();
        let tracked = || {
            let shares = self.shares.iter().filter_map(|share| share.counters.get());
            let shares = shares.map(|counters| (counters, 0));
            let scratch = threads.running.iter();
            let scratch = scratch.map(|it| (&it.counters, it.base.load(Ordering::Relaxed)));
            shares.chain(scratch).fold((0, 0), |(allocated, freed), (counters, base)| {
                let [more, less] = counters.read();
                (allocated + more as i64 - base, freed + less as i64)
            })
        };
        let before = tracked();
        let (allocated, in_progress) = large_calls::during(read_allocated);
        let after = tracked();
        // The threads keep running, so their balance at the time of the reading is only bounded.
        let rest = allocated as i64 - threads.finished - self.untracked.load(Ordering::Relaxed);
        let (least, most) = (before.0 - after.1, after.0 - before.1 + in_progress as i64);
        let drift = 0.max(rest - most).min(rest - least);
        if drift.abs() > DRIFT_MAX {
            self.untracked.fetch_add(drift, Ordering::Relaxed);
        }
        self.corrected_ms.store(steady_ms(), Ordering::Release);
        self.corrected_releases.store(releases, Ordering::Release);
    }
}

fn balance([allocated, freed]: [u64; 2]) -> i64 {
    allocated.wrapping_sub(freed) as i64
}

/// For how long more memory was in use than `maxmemory` allows.
#[derive(Debug, Default)]
pub struct Overrun {
    /// Unix milliseconds; 0 while it is not.
    since_ms: AtomicU64,
    total_ms: AtomicU64,
}

impl Overrun {
    /// Notes whether too much is in use now.
    pub fn note(&self, is_over: bool, now_ms: u64) {
        let since = self.since_ms.load(Ordering::Relaxed);
        if is_over && since == 0 {
            self.since_ms.store(now_ms, Ordering::Relaxed);
        } else if !is_over && since != 0 {
            // Of the cores that notice, one counts.
            let since = self.since_ms.swap(0, Ordering::Relaxed);
            if since != 0 {
                self.total_ms.fetch_add(now_ms.saturating_sub(since), Ordering::Relaxed);
            }
        }
    }

    /// CONFIG RESETSTAT: what still is so counts from when it is noticed next.
    pub fn reset(&self) {
        self.since_ms.store(0, Ordering::Relaxed);
        self.total_ms.store(0, Ordering::Relaxed);
    }

    /// For how long it is so now.
    pub fn current_ms(&self, now_ms: u64) -> u64 {
        match self.since_ms.load(Ordering::Relaxed) {
            0 => 0,
            since => now_ms.saturating_sub(since),
        }
    }

    /// For how long it was so since the start, or the last reset.
    pub fn total_ms(&self, now_ms: u64) -> u64 {
        self.total_ms.load(Ordering::Relaxed) + self.current_ms(now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_above_the_ceiling_is_counted_once() {
        let overrun = Overrun::default();
        overrun.note(true, 1000);
        overrun.note(true, 1500);
        assert_eq!((overrun.current_ms(2000), overrun.total_ms(2000)), (1000, 1000));
        overrun.note(false, 2500);
        overrun.note(false, 3000);
        assert_eq!((overrun.current_ms(9000), overrun.total_ms(9000)), (0, 1500));
        overrun.note(true, 9000);
        overrun.reset();
        assert_eq!((overrun.current_ms(9500), overrun.total_ms(9500)), (0, 0));
        overrun.note(true, 9600);
        assert_eq!((overrun.current_ms(9700), overrun.total_ms(9700)), (100, 100));
    }

    /// Keys were evicted for the parts of the log that the thread of replication had freed.
    #[test]
    #[cfg(feature = "jemalloc")]
    #[expect(unsafe_code, reason = "unit tests have another allocator than the one that counts")]
    fn what_a_thread_frees_is_counted_once_and_at_once() {
        use std::alloc::{GlobalAlloc, Layout};
        use std::sync::atomic::AtomicPtr;

        use crate::sys::Allocator;
        let layout = Layout::new::<[u8; 8 << 20]>();
        for has_share in [false, true] {
            let accounting = Accounting::new(1);
            let before = accounting.used();
            // SAFETY: the size is not zero.
            let block = AtomicPtr::new(unsafe { Allocator.alloc(layout) });
            accounting.share(0).publish();
            assert!(accounting.used() >= before + (8 << 20));
            // SAFETY: allocated above with this layout.
            let dealloc = || unsafe { Allocator.dealloc(block.into_inner(), layout) };
            let free = || accounting.count(dealloc);
            match has_share {
                true => free(),
                false => std::thread::scope(|scope| drop(scope.spawn(free))),
            }
            accounting.share(0).publish();
            assert!(accounting.used().abs_diff(before) < 10_000);
        }
    }

    #[test]
    fn a_thread_that_never_published_is_made_up_for() {
        let accounting = Accounting::new(2);
        accounting.correct_with(|| 100 << 20);
        accounting.share(0).publish();
        let used = accounting.used();
        assert!(used.abs_diff(100 << 20) < 10_000, "{used}");
        // A small difference is within the error of the allocator's statistics.
        accounting.correct_with(|| (100 << 20) + 100_000);
        assert_eq!(accounting.used(), used);
    }
}
