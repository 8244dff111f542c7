//! Fibers, which let long transactions share a worker with its event loop and with each other.
//!
//! A transaction runs on a coroutine, with the event loop's [`Executor`]. Almost all finish in
//! their first time slice. A longer one is [suspended](Executor::suspend) and keeps that executor,
//! including its key locks and its executor ID; the event loop continues with a new executor. A
//! fiber never leaves its thread. The scheduler is in `net`.
#![expect(unsafe_code, reason = "suspends a coroutine from inside nested Lua calls")]

use std::cell::Cell;
use std::io;
use std::ptr::NonNull;

use corosensei::stack::{DefaultStack, Stack};
use corosensei::{Coroutine, CoroutineResult, Yielder};
use tsubame_base::sys::{TemporaryMemory, fault_injection, kind, os, temporary};
use tsubame_storage::keyspace::CountChanges;

use crate::dispatch::executor::Executor;
use crate::server::command::{Stop, WaitReason};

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

/// Where an executor is running.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Context {
    #[default]
    EventLoop,
    Fiber,
    /// On a fiber whose worker cannot suspend another transaction.
    FiberWithoutRoom,
    /// On a fiber that has been suspended before. The event loop has another executor.
    Suspended,
}

impl Context {
    /// Fails unless the running request can be suspended.
    pub(in crate::dispatch) fn check_room(self) -> Result<(), Stop> {
        let has_room = matches!(self, Self::Fiber | Self::Suspended);
        if has_room { Ok(()) } else { Err(Stop::Wait(WaitReason::Fiber)) }
    }
}

/// The period for which a fiber may run before it must yield.
#[derive(Debug, Default, Clone, Copy)]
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
    /// The event loop's new executor. Set only at the first suspension.
    pub next_executor: Option<Box<Executor>>,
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
    allocated: TemporaryMemory<kind::Commands>,
}

/// Unused fiber stacks.
#[derive(Default)]
pub struct StackPool(Vec<DefaultStack>);

impl StackPool {
    /// Makes sure that a stack remains for short transactions if the next one is suspended.
    #[inline]
    pub fn reserve(&mut self) -> io::Result<()> {
        while self.0.len() < 2 {
            self.0.push(new_stack()?);
        }
        Ok(())
    }

    /// Starts `body` on a fiber and runs its first time slice.
    #[inline]
    pub fn spawn<T: 'static>(
        &mut self,
        mut executor: Box<Executor>,
        context: Context,
        time_slice: TimeSlice,
        body: impl FnOnce(&mut Executor) -> T + 'static,
    ) -> SliceOutcome<T> {
        let stack = self.0.pop().expect("one stack is never kept by a suspended transaction");
        (executor.transaction.context, executor.transaction.time_slice) = (context, time_slice);
        let coroutine = Coroutine::with_stack(stack, move |yielder, _| {
            YIELDER.set(Some(NonNull::from(yielder)));
            let result = body(&mut executor);
            YIELDER.set(None);
            executor.transaction.context = Context::EventLoop;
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
    /// Prepares this fiber for another request. Returns `false` if it has to end first, or has run
    /// for `duration_us` since the tick `started_at`.
    #[inline]
    pub fn reuse_fiber(&mut self, started_at: u64, duration_us: u64) -> bool {
        let now = self.time.last_end.max(started_at);
        let is_reusable = self.is_in_batch()
            && !self.transaction.has_suspended()
            && self.micros(now - started_at) < duration_us;
        if is_reusable {
            self.transaction.time_slice.started_at = now;
            self.evict_if_needed();
        }
        is_reusable
    }

    /// Returns `true` if, at the tick `now`, the time slice has been over for at least `extra_us`.
    /// Always `false` outside a fiber.
    #[inline]
    pub(in crate::dispatch) fn is_time_slice_over(&self, now: u64, extra_us: u64) -> bool {
        let TimeSlice { started_at, duration_us } = self.transaction.time_slice;
        self.transaction.is_on_fiber()
            && (self.micros(now.saturating_sub(started_at)) >= duration_us + extra_us
                || fault_injection::fires())
    }

    /// Suspends the running transaction and yields to the event loop. It must be on a fiber, and
    /// either hold no latch or hold the barrier.
    #[cold]
    pub(in crate::dispatch) fn suspend(&mut self, resume: ResumePolicy) {
        debug_assert!(!self.is_in_batch() || self.effects.locks.covers_keyspace);
        let next_executor = (!self.transaction.has_suspended()).then(|| self.split_off());
        self.transaction.context = Context::Suspended;
        let is_committing = self.transaction.is_committing();
        let suspension = Suspension { resume, is_committing, next_executor };
        let (counts, suspended_at) = (self.stats.keyspace_counts(), self.ticks());
        let yielder = YIELDER.take().expect("the transaction runs on a fiber");
        // SAFETY: the yielder lives as long as its coroutine, which is the running one: the pointer
        // is cleared whenever a coroutine is suspended or ends, and a panic in a coroutine ends the
        // process.
        let running = unsafe { yielder.as_ref() };
        let count_changes = CountChanges::suspend();
        let time_slice = running.suspend(suspension);
        count_changes.resume();
        YIELDER.set(Some(yielder));
        self.transaction.time_slice = time_slice;
        self.transaction.idle_ticks += time_slice.started_at.saturating_sub(suspended_at);
        // A rollback must not undo what other clients have counted in the meantime.
        self.transaction.keyspace_counts.advance(counts, self.stats.keyspace_counts());
    }
}

#[cold]
fn new_stack() -> io::Result<DefaultStack> {
    let stack = DefaultStack::new(STACK_BYTES)?;
    // A fiber usually touches only a few kilobytes of its stack.
    os::avoid_huge_pages(stack.base().get() - STACK_BYTES..stack.base().get());
    Ok(stack)
}
