//! The lazy-free thread, which drops large values in the background.

use std::any::Any;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock};

use super::temporary::{ThreadRole, role};

/// Buffers of at least this size are freed in the background, because unmapping them takes longer
/// than a command.
pub const LARGE_BYTES: usize = 1 << 20;

/// The global handle, for code that has no access to the server.
static THREAD: OnceLock<LazyFree> = OnceLock::new();

/// Frees a buffer: in the background if it is large, otherwise immediately.
pub fn free_buffer(bytes: Vec<u8>) {
    if bytes.capacity() >= LARGE_BYTES {
        free_in_background(bytes);
    }
}

/// Drops a value on the lazy-free thread, or immediately if the thread has not been started.
///
/// A scratch thread drops it immediately too. Its memory does not count towards `maxmemory`, but a
/// free on another thread would be subtracted from the memory that does.
pub fn free_in_background(value: impl Any + Send) {
    if let Some(thread) = THREAD.get().filter(|_| role() != ThreadRole::Scratch) {
        thread.free(value, 0, false);
    }
}

/// Tracks memory that is being freed but is still counted. Eviction waits while there is any.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct PendingFrees {
    started: AtomicU64,
    ended: AtomicU64,
}

/// A point in the sequence of frees. Take it before reading the memory usage, to detect frees that
/// overlap the reading.
#[derive(Debug, Clone, Copy)]
pub struct FreeSequence(u64);

/// One free in progress. Drop it after the freed memory has been published.
#[derive(Debug)]
pub struct FreeGuard<'a>(&'a PendingFrees);

impl PendingFrees {
    #[inline]
    pub fn sequence(&self) -> FreeSequence {
        FreeSequence(self.ended.load(Ordering::SeqCst))
    }

    /// Returns `true` if a free was in progress at any time since `sequence` was taken.
    pub fn any_since(&self, sequence: FreeSequence) -> bool {
        self.started.load(Ordering::SeqCst) != sequence.0
    }

    pub fn start(&self) -> FreeGuard<'_> {
        self.started.fetch_add(1, Ordering::SeqCst);
        FreeGuard(self)
    }

    /// Starts a free only if none was in progress since `sequence` was taken.
    pub fn try_start_exclusive(&self, sequence: FreeSequence) -> Option<FreeGuard<'_>> {
        let order = Ordering::SeqCst;
        self.started
            .compare_exchange(sequence.0, sequence.0 + 1, order, order)
            .ok()
            .map(|_| FreeGuard(self))
    }
}

impl Drop for FreeGuard<'_> {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::SeqCst);
    }
}

/// A value to drop.
struct FreeJob {
    value: Box<dyn Any + Send>,
    /// Number of keys in the value.
    objects: usize,
    /// Whether the keys are added to the count of freed objects.
    counts_in_stats: bool,
}

/// Numbers of keys that are queued and that have been freed.
#[derive(Debug, Default)]
struct Counts {
    pending: AtomicUsize,
    freed: AtomicUsize,
}

/// A handle to the lazy-free thread, which drops the values sent to it.
#[derive(Debug, Clone)]
pub struct LazyFree {
    sender: Sender<FreeJob>,
    counts: Arc<Counts>,
    frees: Arc<PendingFrees>,
}

impl LazyFree {
    /// Starts the thread, pinned to `cpus`. It runs until the process exits, and calls `publish` at
    /// startup and after each free.
    pub fn start(
        cpus: String,
        frees: Arc<PendingFrees>,
        publish: impl Fn() + Send + 'static,
    ) -> std::io::Result<Self> {
        let (sender, receiver) = channel::<FreeJob>();
        let counts = Arc::new(Counts::default());
        let (done, in_progress) = (counts.clone(), frees.clone());
        std::thread::Builder::new().name("lazy-free".into()).spawn(move || {
            super::affinity::pin(&cpus);
            publish();
            for FreeJob { value, objects, counts_in_stats } in receiver {
                drop(value);
                // This thread hardly allocates, so cached blocks would keep their slabs in use.
                super::allocator::flush_thread_cache();
                publish();
                // Ends the free that `free` started.
                drop(FreeGuard(&in_progress));
                if counts_in_stats {
                    done.freed.fetch_add(objects, Ordering::Relaxed);
                }
                done.pending.fetch_sub(objects, Ordering::Relaxed);
            }
        })?;
        let this = Self { sender, counts, frees };
        let _ = THREAD.set(this.clone());
        Ok(this)
    }

    /// Drops `value`, which contains `objects` keys, on the thread. `counts_in_stats` is `false` if
    /// the client requested a synchronous free.
    pub fn free(&self, value: impl Any + Send, objects: usize, counts_in_stats: bool) {
        self.counts.pending.fetch_add(objects, Ordering::Relaxed);
        let guard = self.frees.start();
        match self.sender.send(FreeJob { value: Box::new(value), objects, counts_in_stats }) {
            Ok(()) => std::mem::forget(guard),
            // The thread is gone only during process exit. The value is then dropped here.
            Err(_) => _ = self.counts.pending.fetch_sub(objects, Ordering::Relaxed),
        }
    }

    /// Counts keys that a client has asked to free lazily, but that were too few for the thread.
    pub fn record_freed(&self, objects: usize) {
        self.counts.freed.fetch_add(objects, Ordering::Relaxed);
    }

    /// Returns the number of keys waiting to be freed.
    pub fn pending(&self) -> usize {
        self.counts.pending.load(Ordering::Relaxed)
    }

    /// Returns the number of keys freed since the statistics were reset.
    pub fn freed(&self) -> usize {
        self.counts.freed.load(Ordering::Relaxed)
    }

    pub fn reset_stats(&self) {
        self.counts.freed.store(0, Ordering::Relaxed);
    }
}
