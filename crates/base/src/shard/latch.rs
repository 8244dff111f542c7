//! The latch of one shard. A worker can try it, spin briefly or request a wake-up, but never sleeps
//! on it.

use super::sync::{AtomicU32, AtomicU64, Ordering, spin_loop};

const FREE: u32 = 0;
const HELD: u32 = 1;
/// Set together with `HELD` when a worker wants to be woken on release.
const HAS_WAITERS: u32 = 2;

/// Spin iterations. They take about a microsecond, the duration of a few short commands.
#[cfg(not(loom))]
const SPINS: u32 = 60;
#[cfg(loom)]
const SPINS: u32 = 1;

#[derive(Debug)]
pub(super) struct Latch {
    state: AtomicU32,
    /// Bit `w % 64` is set for each worker `w` that must be woken on release.
    waiters: AtomicU64,
}

impl Latch {
    pub(super) fn new() -> Self {
        Self { state: AtomicU32::new(FREE), waiters: AtomicU64::new(0) }
    }

    #[inline]
    pub(super) fn try_lock(&self) -> bool {
        self.state.compare_exchange(FREE, HELD, Ordering::Acquire, Ordering::Relaxed).is_ok()
    }

    /// Like [`Latch::try_lock`], but spins for about the duration of a short command.
    pub(super) fn spin_lock(&self) -> bool {
        for _ in 0..SPINS {
            if self.state.load(Ordering::Relaxed) == FREE && self.try_lock() {
                return true;
            }
            spin_loop();
        }
        self.try_lock()
    }

    /// Registers `worker` to be woken on release. Returns `true` if the latch became free and was
    /// acquired instead.
    pub(super) fn lock_or_register(&self, worker: usize) -> bool {
        self.waiters.fetch_or(1 << (worker % 64), Ordering::SeqCst);
        loop {
            match self.state.load(Ordering::Relaxed) {
                FREE if self.try_lock() => return true,
                FREE => {}
                state => {
                    let registered = self.state.compare_exchange(
                        state,
                        state | HAS_WAITERS,
                        Ordering::SeqCst,
                        Ordering::Relaxed,
                    );
                    if registered.is_ok() {
                        return false;
                    }
                }
            }
            spin_loop();
        }
    }

    /// Releases the latch. Returns the bitmask of workers (modulo 64) to wake.
    #[inline]
    pub(super) fn unlock(&self) -> u64 {
        if self.state.swap(FREE, Ordering::SeqCst) & HAS_WAITERS == 0 {
            return 0;
        }
        self.waiters.swap(0, Ordering::SeqCst)
    }
}

#[cfg(all(test, loom))]
mod model {
    use std::sync::Arc;

    use super::*;

    /// A worker that registered for a wake-up is always returned by a later release.
    #[test]
    fn no_wake_up_is_lost() {
        loom::model(|| {
            let lock = Arc::new(Latch::new());
            assert!(lock.try_lock());
            let other = {
                let lock = lock.clone();
                loom::thread::spawn(move || {
                    if lock.lock_or_register(3) {
                        lock.unlock();
                        return false;
                    }
                    true
                })
            };
            let mut woken = lock.unlock();
            let refused = other.join().expect("no panic");
            // Simulate a later holder, whose release may deliver the wake-up.
            if lock.try_lock() {
                woken |= lock.unlock();
            }
            assert!(!refused || woken & (1 << 3) != 0);
        });
    }
}
