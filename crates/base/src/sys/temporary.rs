//! Memory that is allocated but does not count towards `maxmemory`, because it is about to be
//! freed.
//!
//! Each thread records how much of its balance (bytes allocated minus bytes freed) is temporary,
//! and publishes the rest in one atomic store (`stats::MemoryAccounting`). Other threads therefore
//! never see an allocation without its exclusion. See `docs/internals/memory-policy.md`.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use super::allocator::thread_balance;

/// How the allocations of a thread enter the accounting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ThreadRole {
    /// The thread's usage is derived periodically from the allocator's statistics.
    Untracked,
    /// The thread publishes its balance: a worker, or the lazy-free thread.
    Publishing,
    /// Everything that the thread allocates is temporary until its job ends.
    Scratch,
}

thread_local! {
    static ROLE: Cell<ThreadRole> = const { Cell::new(ThreadRole::Untracked) };
    /// Negative if this thread has freed temporary memory that another thread allocated.
    static EXCLUDED: Cell<i64> = const { Cell::new(0) };
    /// The bytes that stay excluded until the job of this scratch thread ends.
    static DEFERRED: Cell<i64> = const { Cell::new(0) };
}

/// Bytes excluded by threads that do not publish their balance.
static EXCLUDED_BY_OTHER_THREADS: AtomicI64 = AtomicI64::new(0);

/// Number of times that an untracked thread has released temporary memory. The accounting sees the
/// freed buffer only at its next correction.
static UNTRACKED_RELEASES: AtomicU64 = AtomicU64::new(0);

/// The balance of all calls of [`free_and_report`].
static REPORTED_BALANCE: AtomicI64 = AtomicI64::new(0);

/// What temporary memory is used for. The types in [`kind`] implement this.
pub trait Kind {
    #[doc(hidden)]
    const INDEX: usize;

    /// Returns the bytes that all guards of this kind exclude.
    #[inline]
    fn bytes() -> u64 {
        TOTALS[Self::INDEX].0.load(Ordering::Relaxed).max(0) as u64
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        enum Index { $($kind),* }

        const NAMES: &[&str] = &[$($name),*];

        /// The kinds of temporary memory. `docs/internals/memory-policy.md` lists their bounds.
        pub mod kind {
            $(
                $(#[$doc])*
                #[derive(Debug)]
                pub enum $kind {}

                impl super::Kind for $kind {
                    const INDEX: usize = super::Index::$kind as usize;
                }
            )*
        }
    };
}

kinds! {
    /// What running commands, scripts and transactions have allocated.
    Commands = "commands",
    /// Requests that wait behind a command, or are too large to be stored.
    Requests = "requests",
    /// Unsent replies and messages, and the values that only they refer to.
    Replies = "replies",
    /// The reusable buffers and caches of threads.
    Buffers = "buffers",
    /// The samples for a dictionary, and the growth of values that reads have expanded.
    Compaction = "compaction",
    /// The copies and the output of a snapshot.
    Snapshots = "snapshots",
    /// Keys and slots on their way to or from another node.
    Migrations = "migrations",
    /// Messages that wait for a link of the cluster bus.
    ClusterBus = "cluster_bus",
    /// The outboxes of change feeds.
    Feeds = "feeds",
    /// Queues, query results and replaced segments of search indexes.
    Search = "search",
    /// Records on their way to or from tiered storage.
    Tiering = "tiering",
    /// Uploads of backups.
    Backups = "backups",
}

#[repr(align(64))]
struct Total(AtomicI64);

static TOTALS: [Total; NAMES.len()] = [const { Total(AtomicI64::new(0)) }; NAMES.len()];

/// Returns the name of each kind, and the bytes that its guards exclude.
pub fn totals() -> impl Iterator<Item = (&'static str, u64)> {
    let bytes = TOTALS.iter().map(|total| total.0.load(Ordering::Relaxed).max(0) as u64);
    NAMES.iter().copied().zip(bytes)
}

/// A guard that excludes a number of bytes from `maxmemory` until it is dropped, on any thread.
///
/// Declare it after the buffer that it covers, so that it is dropped last. The buffer needs its own
/// size limit.
#[derive(Debug)]
pub struct TemporaryMemory<K: Kind>(AtomicI64, PhantomData<K>);

impl<K: Kind> TemporaryMemory<K> {
    pub fn new(bytes: usize) -> Self {
        let this = Self::default();
        this.add(bytes as i64);
        this
    }

    #[inline]
    pub fn add(&self, bytes: i64) {
        if bytes != 0 {
            self.count(bytes);
            exclude(bytes);
        }
    }

    #[inline]
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed).max(0) as usize
    }

    /// Replaces the number of bytes. Only the owner may call this.
    #[inline]
    pub fn set(&self, bytes: usize) {
        self.add(bytes as i64 - self.0.load(Ordering::Relaxed));
    }

    /// Like [`TemporaryMemory::set`], for memory that the calling thread frees. What a scratch thread
    /// frees is subtracted only at the end of its job, so it stays excluded until then.
    pub fn set_after_free(&self, bytes: usize) {
        let freed = self.0.load(Ordering::Relaxed) - bytes as i64;
        if freed > 0 && role() == ThreadRole::Scratch {
            self.count(-freed);
            DEFERRED.set(DEFERRED.get() + freed);
        } else {
            self.add(-freed);
        }
    }

    /// Takes over the final balance of the calling scratch thread, which has never been counted.
    pub fn adopt(&self, balance: i64) {
        self.count(balance + DEFERRED.take());
    }

    /// Adds what `work` allocates, minus what it frees. Does nothing on a scratch thread, whose
    /// allocations are temporary already.
    #[inline]
    pub fn measure<R>(&self, work: impl FnOnce() -> R) -> R {
        let before = counted_balance();
        let result = work();
        if role() == ThreadRole::Publishing {
            self.add(counted_balance() - before);
        }
        result
    }

    #[inline]
    fn count(&self, bytes: i64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        TOTALS[K::INDEX].0.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl<K: Kind> Default for TemporaryMemory<K> {
    #[inline]
    fn default() -> Self {
        Self(AtomicI64::new(0), PhantomData)
    }
}

impl<K: Kind> Drop for TemporaryMemory<K> {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Adds `bytes`, which may be negative, to the excluded memory. For Lua's allocator, which counts
/// its own total. Other code uses [`TemporaryMemory`].
#[inline]
pub fn exclude(bytes: i64) {
    if role() == ThreadRole::Publishing {
        EXCLUDED.set(EXCLUDED.get() + bytes);
    } else {
        if bytes < 0 && role() == ThreadRole::Untracked {
            UNTRACKED_RELEASES.fetch_add(1, Ordering::SeqCst);
        }
        EXCLUDED_BY_OTHER_THREADS.fetch_add(bytes, Ordering::SeqCst);
    }
}

/// Runs `work`, which frees memory that a worker has allocated. If this thread is untracked, the
/// accounting sees that at once, instead of at its next correction.
pub fn free_and_report(work: impl FnOnce()) {
    let before = thread_balance();
    work();
    if role() == ThreadRole::Untracked {
        REPORTED_BALANCE.fetch_add(thread_balance() - before, Ordering::Release);
    }
}

/// Returns the sum of what [`free_and_report`] has reported, in bytes. It is usually negative.
#[inline]
pub fn reported_balance() -> i64 {
    REPORTED_BALANCE.load(Ordering::Acquire)
}

/// Returns the balance of the calling thread without its temporary memory.
#[inline]
pub fn counted_balance() -> i64 {
    thread_balance() - EXCLUDED.get()
}

#[inline]
pub fn excluded_by_other_threads() -> i64 {
    EXCLUDED_BY_OTHER_THREADS.load(Ordering::SeqCst)
}

pub fn untracked_releases() -> u64 {
    UNTRACKED_RELEASES.load(Ordering::SeqCst)
}

#[inline]
pub fn role() -> ThreadRole {
    ROLE.get()
}

/// Sets the role of the calling thread and returns the previous one.
pub fn set_role(role: ThreadRole) -> ThreadRole {
    ROLE.replace(role)
}
