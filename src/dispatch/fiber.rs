//! Fibers, which let long transactions share a worker with its event loop and with each other.
//!
//! A transaction runs on a coroutine, with the event loop's [`Executor`]. Almost all finish in
//! their first time slice. A longer one is [suspended](Executor::suspend) and keeps that executor,
//! including its key locks and its executor ID; the event loop continues with a new executor. A
//! fiber never leaves its thread. The scheduler is in `net`.
#![expect(unsafe_code, reason = "suspends a coroutine from inside nested Lua calls")]

use std::cell::Cell;
use std::ptr::NonNull;

use corosensei::stack::{DefaultStack, Stack};
use corosensei::{Coroutine, CoroutineResult, Yielder};
use tsubame_base::sys::{TemporaryMemory, fault_injection, os, temporary};

use super::executor::{EventLoopState, Executor};

/// Stack size of a worker and of a fiber. It equals the default of the main thread, because Lua
/// pattern matching recurses deeply.
pub const STACK_BYTES: usize = 8 << 20;

/// The longest time slice while any script is busy, so that the worker promptly replies `BUSY` and
/// runs `SCRIPT KILL`.
pub const BUSY_SLICE_US_MAX: u64 = 100_000;

thread_local! {
    /// The yielder of the running coroutine.
    static YIELDER: Cell<Option<NonNull<Yielder<TimeSlice, Suspension>>>> = const { Cell::new(None) };
}

/// The period for which a fiber may run before it must yield.
#[derive(Debug, Clone, Copy)]
pub struct TimeSlice {
    /// The tick at which the slice starts.
    pub started_at: u64,
    pub duration_us: u64,
}

/// When a suspended fiber should be resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResumePolicy {
    Soon,
    /// When the worker is woken to retry.
    OnWake,
}

/// The state that a fiber reports to the scheduler when it is suspended.
pub struct Suspension {
    pub resume: ResumePolicy,
    /// The transaction is about to commit, and needs the push messages of its client.
    pub is_committing: bool,
    /// The state that the event loop's new executor needs. Set only at the first suspension.
    pub loop_state: Option<Box<EventLoopState>>,
}

/// The result of running a fiber for one time slice.
pub enum SliceOutcome<T> {
    Suspended(Fiber<T>, Suspension),
    Done(Box<Executor>, T),
}

/// A started transaction on its own stack. It must be run to completion.
pub struct Fiber<T> {
    coroutine: Coroutine<TimeSlice, Suspension, (Box<Executor>, T)>,
    /// Memory that the transaction has allocated. It may be freed again, so it counts towards
    /// `maxmemory` only when the transaction ends.
    allocated: TemporaryMemory,
}

/// Unused fiber stacks.
#[derive(Default)]
pub struct StackPool(Vec<DefaultStack>);

impl StackPool {
    /// Makes sure that the next [`StackPool::spawn`] has a stack. Returns `false` if none can be
    /// allocated.
    pub fn reserve(&mut self) -> bool {
        if self.0.is_empty() {
            self.0.extend(new_stack());
        }
        !self.0.is_empty()
    }

    /// Starts `body` on a fiber and runs its first time slice. If no stack can be allocated, runs
    /// it to completion on the current stack.
    #[inline]
    pub fn spawn<T: 'static>(
        &mut self,
        mut executor: Box<Executor>,
        time_slice: TimeSlice,
        body: impl FnOnce(&mut Executor) -> T + 'static,
    ) -> SliceOutcome<T> {
        let Some(stack) = self.0.pop().or_else(new_stack) else {
            let result = body(&mut executor);
            return SliceOutcome::Done(executor, result);
        };
        executor.transaction.time_slice = Some(time_slice);
        let coroutine = Coroutine::with_stack(stack, move |yielder, _| {
            YIELDER.set(Some(NonNull::from(yielder)));
            let result = body(&mut executor);
            YIELDER.set(None);
            executor.transaction.time_slice = None;
            (executor, result)
        });
        self.resume(Fiber { coroutine, allocated: TemporaryMemory::default() }, time_slice)
    }

    /// Runs a suspended fiber for another time slice.
    #[inline(always)]
    pub fn resume<T>(&mut self, mut fiber: Fiber<T>, time_slice: TimeSlice) -> SliceOutcome<T> {
        let balance_before = temporary::counted_balance();
        match fiber.coroutine.resume(time_slice) {
            CoroutineResult::Yield(suspension) => {
                fiber.allocated.add(temporary::counted_balance() - balance_before);
                SliceOutcome::Suspended(fiber, suspension)
            }
            CoroutineResult::Return((executor, result)) => {
                self.0.push(fiber.coroutine.into_stack());
                SliceOutcome::Done(executor, result)
            }
        }
    }
}

impl Executor {
    /// Returns `true` if, at the tick `now`, the time slice has been over for at least `extra_us`.
    /// Always `false` outside a fiber.
    #[inline]
    pub(super) fn is_time_slice_over(&self, now: u64, extra_us: u64) -> bool {
        let is_over = |time_slice: TimeSlice| {
            self.micros(now.saturating_sub(time_slice.started_at))
                >= time_slice.duration_us + extra_us
        };
        self.transaction.time_slice.is_some_and(|slice| is_over(slice) || fault_injection::fires())
    }

    /// Suspends the running transaction and yields to the event loop. It must be on a fiber, and
    /// either hold no latch or hold the barrier.
    #[cold]
    pub(super) fn suspend(&mut self, resume: ResumePolicy) {
        debug_assert!(!self.is_in_batch() || self.effects.locks.covers_keyspace);
        let is_first = !std::mem::replace(&mut self.transaction.has_suspended, true);
        let loop_state = is_first.then(|| Box::new(self.take_loop_state()));
        let is_committing = self.transaction.attempt.is_committing;
        let suspension = Suspension { resume, is_committing, loop_state };
        let (counts, suspended_at) = (self.stats.keyspace_counts(), self.ticks());
        let yielder = YIELDER.take().expect("a transaction with a time slice runs on a fiber");
        // SAFETY: the yielder lives as long as its coroutine, which is the running one: the pointer
        // is cleared whenever a coroutine is suspended or ends, and a panic in a coroutine ends the
        // process.
        let running = unsafe { yielder.as_ref() };
        let time_slice = running.suspend(suspension);
        YIELDER.set(Some(yielder));
        self.transaction.time_slice = Some(time_slice);
        self.transaction.idle_ticks += time_slice.started_at.saturating_sub(suspended_at);
        self.transaction.skip_counts(counts, self.stats.keyspace_counts());
    }
}

#[cold]
fn new_stack() -> Option<DefaultStack> {
    let stack = DefaultStack::new(STACK_BYTES).ok()?;
    // A fiber usually touches only a few kilobytes of its stack.
    os::avoid_huge_pages(stack.base().get() - STACK_BYTES..stack.base().get());
    Some(stack)
}
