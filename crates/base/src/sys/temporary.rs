//! Memory that is allocated but does not count towards `maxmemory`, because it is about to be
//! freed.
//!
//! Each thread records how much of its balance (bytes allocated minus bytes freed) is temporary,
//! and publishes the rest in one atomic store (`stats::MemoryAccounting`). Other threads therefore
//! never see an allocation without its exclusion. See `docs/internals/eviction.md`.

use std::cell::Cell;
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

/// A guard that excludes a number of bytes from `maxmemory` until it is dropped, on any thread.
///
/// Declare it after the buffer that it covers, so that it is dropped last. The buffer needs its own
/// size limit.
#[derive(Debug, Default)]
pub struct TemporaryMemory(AtomicI64);

impl TemporaryMemory {
    pub fn new(bytes: usize) -> Self {
        let this = Self::default();
        this.add(bytes as i64);
        this
    }

    #[inline]
    pub fn add(&self, bytes: i64) {
        if bytes != 0 {
            self.0.fetch_add(bytes, Ordering::Relaxed);
            exclude(bytes);
        }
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
            self.0.fetch_sub(freed, Ordering::Relaxed);
            DEFERRED.set(DEFERRED.get() + freed);
        } else {
            self.add(-freed);
        }
    }

    /// Takes over the final balance of the calling scratch thread, which has never been counted.
    pub fn adopt(&self, balance: i64) {
        self.0.fetch_add(balance + DEFERRED.take(), Ordering::Relaxed);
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
}

impl Drop for TemporaryMemory {
    #[inline]
    fn drop(&mut self) {
        let bytes = *self.0.get_mut();
        if bytes != 0 {
            exclude(-bytes);
        }
    }
}

/// Adds `bytes`, which may be negative, to the excluded memory. For allocators; other code uses
/// [`TemporaryMemory`].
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
