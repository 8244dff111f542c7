//! The one engine in which libraries keep their state. Workers use it under the global barrier.

#![expect(unsafe_code, reason = "lets one Lua interpreter move between threads")]

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::engine::{FunctionEngine, LoadedFunction};
use super::registry::SharedRegistry;
use crate::host::ScriptHost;
use crate::interpreter::{ScriptCall, ScriptOutcome};

#[derive(Default)]
pub(crate) struct SharedEngine {
    /// Created by the first call. A call keeps the lock while it is suspended.
    engine: Mutex<Option<MovableEngine>>,
    /// The size of the Lua heap.
    bytes: AtomicUsize,
}

struct MovableEngine(FunctionEngine);

// SAFETY: Lua and its allocator keep nothing in a thread between calls, and a call ends on the
// thread on which it has started. The engine shares an `Rc` only through `FunctionEngine::find`,
// which is never called on this one.
unsafe impl Send for MovableEngine {}

impl SharedEngine {
    /// Runs a function and appends its reply to `out`. The caller must hold the global barrier.
    pub(crate) fn run(
        &self,
        functions: &SharedRegistry,
        function: &LoadedFunction,
        call: &ScriptCall<'_>,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> ScriptOutcome {
        let mut slot = self.engine.lock();
        let engine =
            &mut slot.get_or_insert_with(|| MovableEngine(FunctionEngine::new(functions))).0;
        engine.refresh(functions);
        let (outcome, _) = engine.run(function, call, host, out);
        self.bytes.store(engine.bytes(), Ordering::Relaxed);
        outcome
    }

    /// Releases the state of removed libraries and calls `maintain`, unless a function is running.
    pub(crate) fn maintain(
        &self,
        functions: &SharedRegistry,
        maintain: impl FnOnce(&mut FunctionEngine),
    ) {
        let Some(mut slot) = self.engine.try_lock() else { return };
        slot.take_if(|engine| engine.0.is_flushed(functions));
        if let Some(MovableEngine(engine)) = &mut *slot {
            engine.refresh(functions);
            maintain(engine);
        }
        self.bytes.store(slot.as_ref().map_or(0, |engine| engine.0.bytes()), Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for SharedEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedEngine").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}
