//! The global barrier: exclusive access to all shards, at no cost per command.
//!
//! An executor sets its flag once per batch and reads one shared word. To acquire the barrier, an
//! executor writes that word and waits until all flags are clear. A worker that is asleep or doing
//! I/O is outside a batch and causes no delay. While the barrier is held, no other executor holds a
//! latch.
//!
//! No batch can start while the word is set, so the wait is bounded. If a batch does not end in
//! time, the word is cleared and the attempt fails. The executor that ends that batch wakes the
//! workers that gave up. Until then, further attempts fail immediately.

use super::sync::{AtomicU64, AtomicUsize, Ordering, fence, spin_loop};

const NO_OWNER: usize = 0;

const OUTSIDE: usize = 0;
const INSIDE: usize = 1;
/// Set together with [`INSIDE`] when an executor has timed out waiting for this batch to end.
const HAS_WAITERS: usize = 2;

#[repr(align(128))]
#[derive(Debug)]
struct Participant {
    state: AtomicUsize,
    /// Bitmask of the workers (modulo 64) to wake when the batch ends.
    waiters: AtomicU64,
}

impl Participant {
    /// Registers `worker` to be woken when the batch ends. Returns `false` if it has already ended.
    fn register_waiter(&self, worker: usize) -> bool {
        self.waiters.fetch_or(1 << (worker % 64), Ordering::SeqCst);
        let add_flag = |state| (state != OUTSIDE).then_some(INSIDE | HAS_WAITERS);
        self.state.fetch_update(Ordering::SeqCst, Ordering::Relaxed, add_flag).is_ok()
    }

    /// Ends the batch. Returns the workers to wake.
    #[inline]
    fn leave(&self) -> u64 {
        match self.state.swap(OUTSIDE, Ordering::SeqCst) & HAS_WAITERS {
            0 => 0,
            _ => self.waiters.swap(0, Ordering::SeqCst),
        }
    }
}

/// The global barrier. There is one per process.
///
/// Participants are identified by executor ID, and one worker can have several. Wake-ups go to
/// workers and are returned as bitmasks, in which bit `w` stands for all workers equal to `w`
/// modulo 64.
#[derive(Debug)]
pub struct Barrier {
    /// [`NO_OWNER`], or 1 plus the ID of the executor that holds or is acquiring the barrier.
    owner: AtomicUsize,
    /// Bitmask of the workers (modulo 64) to wake when the barrier is released.
    waiters: AtomicU64,
    participants: Box<[Participant]>,
}

impl Barrier {
    /// Creates a barrier for `executor_count` executors.
    pub fn new(executor_count: usize) -> Self {
        let participant =
            || Participant { state: AtomicUsize::new(OUTSIDE), waiters: AtomicU64::new(0) };
        Self {
            owner: AtomicUsize::new(NO_OWNER),
            waiters: AtomicU64::new(0),
            participants: (0..executor_count).map(|_| participant()).collect(),
        }
    }

    /// Starts a batch. Returns `false` if another executor holds or is acquiring the barrier; the
    /// caller must then call [`Barrier::abort_enter`].
    #[inline]
    pub fn enter(&self, executor_id: usize) -> bool {
        self.participants[executor_id].state.store(INSIDE, Ordering::Relaxed);
        // Either this executor sees the owner, or the owner sees this executor's flag.
        fence(Ordering::SeqCst);
        self.owner.load(Ordering::Acquire) == NO_OWNER
    }

    /// Undoes a failed [`Barrier::enter`] and registers `worker` to be woken when it can retry.
    /// Returns the workers to wake now.
    #[cold]
    pub fn abort_enter(&self, executor_id: usize, worker: usize) -> u64 {
        self.participants[executor_id].leave() | self.register_waiter(worker)
    }

    /// Ends the batch. The caller must not hold any latch. Returns the workers to wake.
    #[inline]
    pub fn leave(&self, executor_id: usize) -> u64 {
        self.participants[executor_id].leave()
    }

    /// Registers `worker` to be woken when the barrier is released. Returns the bit of `worker` if
    /// the barrier is already free, and 0 otherwise.
    fn register_waiter(&self, worker: usize) -> u64 {
        let bit = 1 << (worker % 64);
        self.waiters.fetch_or(bit, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if self.owner.load(Ordering::Acquire) == NO_OWNER { bit } else { 0 }
    }

    /// Acquires the barrier. The caller must be inside a batch and hold no latch.
    ///
    /// Waits for the other batches while `may_wait` returns `true`. Fails if another executor owns
    /// the barrier or a batch does not end in time. The caller is then outside its batch and must
    /// not access shards. `worker` is woken when it can retry, and the error holds the workers to
    /// wake now.
    pub fn try_acquire(
        &self,
        executor_id: usize,
        worker: usize,
        mut may_wait: impl FnMut() -> bool,
    ) -> Result<(), u64> {
        let mut to_wake = self.participants[executor_id].leave();
        // Fail immediately if an earlier attempt has timed out on a batch that is still running.
        let has_waiters = |participant: &Participant| {
            participant.state.load(Ordering::Relaxed) & HAS_WAITERS != 0
        };
        if self
            .participants
            .iter()
            .any(|participant| has_waiters(participant) && participant.register_waiter(worker))
        {
            return Err(to_wake);
        }
        if self
            .owner
            .compare_exchange(NO_OWNER, executor_id + 1, Ordering::SeqCst, Ordering::SeqCst)
            .is_err()
        {
            return Err(to_wake | self.register_waiter(worker));
        }
        fence(Ordering::SeqCst);
        for participant in &self.participants {
            let mut spins = 0u32;
            while participant.state.load(Ordering::Acquire) != OUTSIDE {
                spins += 1;
                if !may_wait() {
                    to_wake |= self.clear_owner();
                    if !participant.register_waiter(worker) {
                        to_wake |= 1 << (worker % 64);
                    }
                    return Err(to_wake);
                }
                spin_wait(spins);
            }
        }
        // Workers that were waiting for the caller's batch are woken when the barrier is released.
        self.waiters.fetch_or(to_wake, Ordering::SeqCst);
        Ok(())
    }

    /// Releases the barrier. The caller is inside a batch again. Returns the workers to wake.
    pub fn release(&self, executor_id: usize) -> u64 {
        self.participants[executor_id].state.store(INSIDE, Ordering::Relaxed);
        self.clear_owner()
    }

    fn clear_owner(&self) -> u64 {
        self.owner.store(NO_OWNER, Ordering::Release);
        fence(Ordering::SeqCst);
        self.waiters.swap(0, Ordering::SeqCst)
    }
}

/// Performs one iteration of a spin wait, and occasionally yields the CPU. `spins` is the number of
/// iterations so far.
pub fn spin_wait(spins: u32) {
    #[cfg(not(loom))]
    if spins.is_multiple_of(256) {
        // The awaited thread may need this CPU.
        std::thread::yield_now();
        return;
    }
    let _ = spins;
    spin_loop();
    #[cfg(loom)]
    loom::thread::yield_now();
}

#[cfg(all(test, loom))]
mod model {
    use std::sync::Arc;

    use loom::cell::UnsafeCell;

    use super::*;

    struct Shared(Barrier, UnsafeCell<u32>);
    // SAFETY: the model checks precisely that the barrier serializes accesses to the cell.
    #[expect(unsafe_code, reason = "the cell under test is shared on purpose")]
    unsafe impl Sync for Shared {}

    impl Shared {
        /// Runs a batch if the barrier is free. Returns the workers to wake.
        #[expect(unsafe_code, reason = "loom's cells are raw; it reports any overlap")]
        fn run_batch(&self, me: usize) -> u64 {
            if !self.0.enter(me) {
                return self.0.abort_enter(me, me);
            }
            // SAFETY: inside a batch; loom reports any overlap.
            self.1.with_mut(|v| unsafe { *v += 1 });
            self.0.leave(me)
        }

        /// Tries to acquire the barrier, polling at most `tries` times. Returns whether it
        /// succeeded, and the workers to wake.
        #[expect(unsafe_code, reason = "loom's cells are raw; it reports any overlap")]
        fn exclusive(&self, me: usize, mut tries: u32) -> (bool, u64) {
            let may_wait = || {
                tries = tries.saturating_sub(1);
                tries > 0
            };
            match self.0.try_acquire(me, me, may_wait) {
                Ok(()) => {
                    // SAFETY: the barrier is held; loom reports any overlap.
                    self.1.with_mut(|v| unsafe { *v += 1 });
                    let woken = self.0.release(me);
                    (true, woken | self.0.leave(me))
                }
                Err(woken) => (false, woken),
            }
        }
    }

    /// No batch runs while the barrier is held.
    #[test]
    fn barrier_excludes_batches() {
        loom::model(|| {
            let shared = Arc::new(Shared(Barrier::new(2), UnsafeCell::new(0)));
            let worker = {
                let shared = shared.clone();
                loom::thread::spawn(move || shared.run_batch(1))
            };
            shared.exclusive(0, u32::MAX);
            worker.join().expect("no panic");
        });
    }

    /// A worker that timed out on a batch, or could not start one, is woken when it can retry.
    #[test]
    fn timed_out_and_refused_workers_are_woken() {
        loom::model(|| {
            let shared = Arc::new(Shared(Barrier::new(2), UnsafeCell::new(0)));
            let worker = {
                let shared = shared.clone();
                loom::thread::spawn(move || {
                    let entered = shared.0.enter(1);
                    let woken =
                        if entered { shared.0.leave(1) } else { shared.0.abort_enter(1, 1) };
                    (entered, woken)
                })
            };
            let (was_exclusive, mut woken) = shared.exclusive(0, 1);
            let (entered, others) = worker.join().expect("no panic");
            woken |= others;
            assert!(was_exclusive || woken & 1 != 0, "the worker that timed out is woken");
            assert!(entered || woken & 2 != 0, "the worker that could not start a batch is woken");
        });
    }

    /// If two workers race for the barrier, one gets it and a worker that fails is woken.
    #[test]
    fn loser_of_a_race_for_the_barrier_is_woken() {
        loom::model(|| {
            let shared = Arc::new(Shared(Barrier::new(2), UnsafeCell::new(0)));
            let other = {
                let shared = shared.clone();
                loom::thread::spawn(move || shared.exclusive(1, u32::MAX))
            };
            let (was_exclusive, mut woken) = shared.exclusive(0, u32::MAX);
            let (other_was_exclusive, others) = other.join().expect("no panic");
            woken |= others;
            assert!(was_exclusive || woken & 1 != 0);
            assert!(other_was_exclusive || woken & 2 != 0);
            assert!(was_exclusive || other_was_exclusive);
        });
    }
}
