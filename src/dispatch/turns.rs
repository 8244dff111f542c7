//! Long steps take turns with the event loop, and with each other.
//!
//! A script or transaction runs as a coroutine, with the loop's [`Core`]. Nearly all end in their first turn. One that
//! does not [pauses](Core::pause) and keeps that core, with its locks and its seat at the gate; the loop goes on with
//! another. Nothing leaves the thread. Whose turn it is, is not known here.
#![expect(unsafe_code, reason = "a coroutine pauses from deep within Lua")]

use std::cell::Cell;
use std::ptr::NonNull;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use super::core::{Chores, Core};
use crate::sys::{Temporary, fault_injection, temporary};

/// Stack of an event loop and of a step, as large as that of the first thread by default: Lua's patterns nest deeply.
pub const STACK_BYTES: usize = 8 << 20;

thread_local! {
    /// Of the coroutine that runs now.
    static YIELDER: Cell<Option<NonNull<Yielder<Turn, Pause>>>> = const { Cell::new(None) };
}

/// For how long a step has its thread.
#[derive(Debug, Clone, Copy)]
pub struct Turn {
    /// The tick at which it begins.
    pub since: u64,
    pub micros: u64,
    /// Ticks that went to other steps since this one began.
    pub ticks_of_others: u64,
    /// See [`Core::is_beside_batch`].
    pub is_beside_batch: bool,
}

/// When a step wants to go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resume {
    Soon,
    /// When its core is told to try again.
    WhenTold,
}

/// What a step says when it pauses.
pub struct Pause {
    pub resume: Resume,
    /// It is inside a batch, and may hold shards.
    pub is_entered: bool,
    /// It waits for its shards: new steps would take them first, again and again.
    pub is_returning: bool,
    /// The first time: what the loop goes on with.
    pub chores: Option<Box<Chores>>,
}

/// What a turn came to.
pub enum TurnEnd<T> {
    Paused(Stepper<T>, Pause),
    Done(Box<Core>, T),
}

/// A step that has begun. It is to be run to its end.
pub struct Stepper<T> {
    coroutine: Coroutine<Turn, Pause, (Box<Core>, T)>,
    /// What the step has allocated. It may free that again, so it counts only when the step ends.
    allocated: Temporary,
}

/// Stacks that no step runs on.
#[derive(Default)]
pub struct Stacks(Vec<DefaultStack>);

impl Stacks {
    /// Gives a step its first turn. Without a stack for it, that lasts until its end.
    #[inline]
    pub fn begin<T: 'static>(
        &mut self,
        mut core: Box<Core>,
        turn: Turn,
        step: impl FnOnce(&mut Core) -> T + 'static,
    ) -> TurnEnd<T> {
        let Some(stack) = self.0.pop().or_else(new_stack) else {
            let result = step(&mut core);
            return TurnEnd::Done(core, result);
        };
        core.turn = Some(turn);
        let coroutine = Coroutine::with_stack(stack, move |yielder, _| {
            YIELDER.set(Some(NonNull::from(yielder)));
            let result = step(&mut core);
            YIELDER.set(None);
            core.turn = None;
            (core, result)
        });
        self.resume(Stepper { coroutine, allocated: Temporary::default() }, turn)
    }

    /// Gives a step another turn.
    #[inline(always)]
    pub fn resume<T>(&mut self, mut stepper: Stepper<T>, turn: Turn) -> TurnEnd<T> {
        let before = temporary::counted_balance();
        match stepper.coroutine.resume(turn) {
            CoroutineResult::Yield(pause) => {
                stepper.allocated.add(temporary::counted_balance() - before);
                TurnEnd::Paused(stepper, pause)
            }
            CoroutineResult::Return((core, result)) => {
                self.0.push(stepper.coroutine.into_stack());
                TurnEnd::Done(core, result)
            }
        }
    }
}

impl Core {
    /// Whether the running step has had its turn by the tick `now`, and so many microseconds more.
    #[inline]
    pub(super) fn is_turn_over(&self, now: u64, more_us: u64) -> bool {
        let is_over =
            |turn: Turn| self.micros(now.saturating_sub(turn.since)) >= turn.micros + more_us;
        self.turn.is_some_and(|turn| is_over(turn) || fault_injection::fires())
    }

    /// Starts the time slice of the running step again.
    pub(super) fn restart_turn(&mut self) {
        let since = self.ticks();
        self.turn = self.turn.map(|turn| Turn { since, ..turn });
    }

    /// Leaves the thread to others for a while; for a step that has a [`Turn`].
    #[cold]
    pub(super) fn pause(&mut self, resume: Resume) {
        let is_first = !std::mem::replace(&mut self.has_paused, true);
        let chores = is_first.then(|| Box::new(self.give_chores()));
        let pause = Pause {
            resume,
            is_entered: self.is_entered(),
            is_returning: self.step.is_returning,
            chores,
        };
        let counts = self.stats.of_keyspace();
        let yielder = YIELDER.take().expect("who has a turn runs as a coroutine");
        // SAFETY: it lives as long as its coroutine, which is the running one: the pointer is taken away whenever one
        // pauses or ends, and a panic in one ends the process.
        let running = unsafe { yielder.as_ref() };
        let turn = running.suspend(pause);
        YIELDER.set(Some(yielder));
        (self.turn, self.is_beside_batch) = (Some(turn), turn.is_beside_batch);
        // What others have counted stays counted if this step is undone.
        self.unit_counts.keyspace.skip(counts, self.stats.of_keyspace());
    }
}

#[cold]
fn new_stack() -> Option<DefaultStack> {
    let stack = DefaultStack::new(STACK_BYTES).ok()?;
    #[cfg(target_os = "linux")]
    {
        use corosensei::stack::Stack;
        use rustix::mm::{Advice, madvise};
        let start = std::ptr::with_exposed_provenance_mut(stack.base().get() - STACK_BYTES);
        // Steps use some kilobytes of it. A kernel that refuses has no huge pages.
        // SAFETY: the pages are the stack's, and this advice changes no byte of them.
        _ = unsafe { madvise(start, STACK_BYTES, Advice::LinuxNoHugepage) };
    }
    Some(stack)
}
