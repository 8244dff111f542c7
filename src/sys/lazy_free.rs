//! The thread that frees what takes long to free.

use std::any::Any;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock};

/// From how many bytes on a buffer is freed by the thread: unmapping it takes longer than a command.
pub const LARGE_BYTES: usize = 1 << 20;

/// The way to the thread for those who only drop something.
static THREAD: OnceLock<LazyFree> = OnceLock::new();

/// Frees a buffer, wherever that keeps nobody waiting.
pub fn discard(bytes: Vec<u8>) {
    if bytes.capacity() >= LARGE_BYTES {
        discard_many(bytes);
    }
}

/// Frees what consists of many allocations.
pub fn discard_many(what: impl Any + Send) {
    if let Some(thread) = THREAD.get() {
        thread.free(what, 0, false);
    }
}

/// Tracks memory that is being freed but is still counted. Eviction waits while there is any.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct PendingFrees {
    begun: AtomicU64,
    ended: AtomicU64,
}

/// A point in the sequence of frees. Take it before reading the memory in use.
#[derive(Debug, Clone, Copy)]
pub struct FreeMark(u64);

/// One free in progress. Drop it after the freed memory has been published.
#[derive(Debug)]
pub struct Freeing<'a>(&'a PendingFrees);

impl PendingFrees {
    #[inline]
    pub fn mark(&self) -> FreeMark {
        FreeMark(self.ended.load(Ordering::SeqCst))
    }

    /// Whether a free was in progress at any time since `mark` was taken.
    pub fn is_any_since(&self, mark: FreeMark) -> bool {
        self.begun.load(Ordering::SeqCst) != mark.0
    }

    pub fn begin(&self) -> Freeing<'_> {
        self.begun.fetch_add(1, Ordering::SeqCst);
        Freeing(self)
    }

    /// Begins a free only if none was in progress since `mark` was taken.
    pub fn begin_first(&self, mark: FreeMark) -> Option<Freeing<'_>> {
        let order = Ordering::SeqCst;
        self.begun.compare_exchange(mark.0, mark.0 + 1, order, order).ok().map(|_| Freeing(self))
    }
}

impl Drop for Freeing<'_> {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::SeqCst);
    }
}

/// What is to be freed.
struct Garbage {
    what: Box<dyn Any + Send>,
    /// Keys that it consists of.
    objects: usize,
    /// Whether statistics tell of them.
    is_told: bool,
}

/// Keys that wait to be freed, and that were freed.
#[derive(Debug, Default)]
struct Counts {
    pending: AtomicUsize,
    freed: AtomicUsize,
}

/// A handle to the lazy-free thread. What it is sent is dropped there.
#[derive(Debug, Clone)]
pub struct LazyFree {
    sender: Sender<Garbage>,
    counts: Arc<Counts>,
    frees: Arc<PendingFrees>,
}

impl LazyFree {
    /// Starts the thread, on these CPUs; it ends with the process. It calls `publish` at the
    /// start and whenever it has freed something.
    pub fn start(
        cpus: String,
        frees: Arc<PendingFrees>,
        publish: impl Fn() + Send + 'static,
    ) -> std::io::Result<Self> {
        let (sender, receiver) = channel::<Garbage>();
        let counts = Arc::new(Counts::default());
        let (done, in_progress) = (counts.clone(), frees.clone());
        std::thread::Builder::new().name("lazy-free".into()).spawn(move || {
            super::affinity::pin(&cpus);
            publish();
            for Garbage { what, objects, is_told } in receiver {
                drop(what);
                publish();
                // `free` began it.
                drop(Freeing(&in_progress));
                if is_told {
                    done.freed.fetch_add(objects, Ordering::Relaxed);
                }
                done.pending.fetch_sub(objects, Ordering::Relaxed);
            }
        })?;
        let this = Self { sender, counts, frees };
        let _ = THREAD.set(this.clone());
        Ok(this)
    }

    /// Frees `what`, which consists of `objects` keys, on the thread. Statistics tell of them if whoever
    /// removed them has not asked for them to be freed at once.
    pub fn free(&self, what: impl Any + Send, objects: usize, is_told: bool) {
        self.counts.pending.fetch_add(objects, Ordering::Relaxed);
        let freeing = self.frees.begin();
        match self.sender.send(Garbage { what: Box::new(what), objects, is_told }) {
            Ok(()) => std::mem::forget(freeing),
            // The thread is gone only when the process ends; the garbage is freed here then.
            Err(_) => _ = self.counts.pending.fetch_sub(objects, Ordering::Relaxed),
        }
    }

    /// Keys that wait to be freed.
    pub fn pending(&self) -> usize {
        self.counts.pending.load(Ordering::Relaxed)
    }

    /// Keys that were freed since the statistics were reset.
    pub fn freed(&self) -> usize {
        self.counts.freed.load(Ordering::Relaxed)
    }

    pub fn reset_stats(&self) {
        self.counts.freed.store(0, Ordering::Relaxed);
    }
}
