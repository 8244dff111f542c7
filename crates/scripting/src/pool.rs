//! Thread-local pools of Lua interpreters.
//!
//! These interpreters never leave their thread. Each worker has one for scripts and one for
//! functions, and creates more while those are in use by suspended scripts.

use std::cell::{RefCell, RefMut};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tsubame_base::shard::EXECUTORS_PER_WORKER;
use tsubame_base::sys::CapacityCheck;

use super::functions::{FunctionEngine, StateChanged};
use super::{
    Callee, Interpreter, LocalScript, ScriptCall, ScriptDigest, ScriptHost, ScriptLoadError,
    ScriptOrigin, ScriptOutcome, Scripting,
};

/// Maximum time per second that the cron spends on Lua garbage collection.
const GC_TIME_PER_SECOND_MAX: Duration = Duration::from_millis(50);

/// The interpreters of one kind. An interpreter is mutably borrowed while it runs a script.
struct Pool<T>([RefCell<Option<Box<T>>>; EXECUTORS_PER_WORKER]);

thread_local! {
    static INTERPRETERS: Pool<Interpreter> = const { Pool::new() };
    static ENGINES: Pool<FunctionEngine> = const { Pool::new() };
}

impl<T> Pool<T> {
    const fn new() -> Self {
        Self([const { RefCell::new(None) }; EXECUTORS_PER_WORKER])
    }

    /// Iterates over the slots that are not in use, with their indexes.
    fn idle(&self) -> impl Iterator<Item = (usize, RefMut<'_, Option<Box<T>>>)> {
        self.0
            .iter()
            .enumerate()
            .filter_map(|(index, slot)| Some((index, slot.try_borrow_mut().ok()?)))
    }

    #[inline]
    fn with_idle<R>(&self, create: impl FnOnce() -> T, f: impl FnOnce(&mut T) -> R) -> R {
        let (_, mut slot) = self.idle().next().expect("the pool has a slot for each executor");
        f(slot.get_or_insert_with(|| Box::new(create())))
    }

    /// Records the memory usage of the first idle interpreter, which is the next to be used.
    fn record_memory_usage(&self, usage: &[AtomicUsize], bytes: impl FnOnce(&T) -> usize) {
        if let Some((index, slot)) = self.idle().next() {
            usage[index].store(slot.as_deref().map_or(0, bytes), Ordering::Relaxed);
        }
    }

    /// Calls `maintain` for each idle interpreter. It returns the memory usage, or `None` to drop
    /// the interpreter.
    fn maintain(&self, usage: &[AtomicUsize], mut maintain: impl FnMut(&mut T) -> Option<usize>) {
        for (index, mut slot) in self.idle() {
            let bytes = slot.as_deref_mut().and_then(&mut maintain);
            if bytes.is_none() {
                *slot = None;
            }
            usage[index].store(bytes.unwrap_or(0), Ordering::Relaxed);
        }
    }
}

impl<T> Drop for Pool<T> {
    /// Leaks the interpreters of scripts that were abandoned at shutdown: they are still in use.
    fn drop(&mut self) {
        for slot in &mut self.0 {
            if slot.try_borrow_mut().is_err() {
                std::mem::forget(slot.get_mut().take());
            }
        }
    }
}

impl Scripting {
    /// Calls `f` with an idle script interpreter of this thread.
    pub fn with_interpreter<R>(&self, f: impl FnOnce(&mut Interpreter) -> R) -> R {
        let create = || Interpreter::new(&self.cache);
        INTERPRETERS.with(|pool| pool.with_idle(create, f))
    }

    /// Calls `f` with an idle function interpreter of this thread.
    pub fn with_engine<R>(&self, f: impl FnOnce(&mut FunctionEngine) -> R) -> R {
        ENGINES.with(|pool| pool.with_idle(|| self.new_engine(), f))
    }

    /// Creates a function interpreter outside the pool, for threads that do not run functions.
    pub fn new_engine(&self) -> FunctionEngine {
        FunctionEngine::new(&self.functions)
    }

    /// Returns the script with this source, adding it to the shared cache if it is new.
    pub fn load(
        &self,
        source: &[u8],
        origin: ScriptOrigin,
    ) -> Result<LocalScript, ScriptLoadError> {
        self.with_interpreter(|interpreter| interpreter.load(&self.cache, source, origin))
    }

    /// Returns the cached script with this digest.
    pub fn find(&self, digest: ScriptDigest) -> Option<LocalScript> {
        self.with_interpreter(|interpreter| interpreter.find(&self.cache, digest))
    }

    /// Runs a script or function that this thread has looked up, and appends its reply to `out`.
    /// A [stateful](Callee::is_stateful) function requires that the caller `has_barrier`, and then
    /// the call does not fail.
    pub fn run(
        &self,
        callee: &Callee,
        has_barrier: bool,
        call: &ScriptCall<'_>,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> Result<ScriptOutcome, StateChanged> {
        let functions = &self.functions;
        match callee {
            Callee::Script(script) => {
                Ok(self.with_interpreter(|it| it.run(script, call, host, out)))
            }
            // This call cannot be repeated, so it must run where a first change would count.
            Callee::Function(function) if has_barrier => {
                Ok(self.shared_engine.run(functions, function, call, host, out))
            }
            Callee::Function(function) => {
                self.with_engine(|it| it.run_unless_stateful(functions, function, call, host, out))
            }
        }
    }

    /// Updates this worker's Lua memory usage after a call.
    pub fn record_memory_usage(&self, worker: usize, callee: &Callee) {
        let first = worker * EXECUTORS_PER_WORKER;
        match callee {
            Callee::Script(_) => INTERPRETERS.with(|pool| {
                pool.record_memory_usage(&self.interpreter_bytes[first..], Interpreter::bytes)
            }),
            Callee::Function(_) => {
                ENGINES.with(|pool| {
                    pool.record_memory_usage(&self.engine_bytes[first..], FunctionEngine::bytes)
                });
            }
        }
    }

    /// Periodic maintenance of this thread's idle interpreters. Without it, an interpreter that is
    /// no longer used would never collect its garbage or react to SCRIPT FLUSH or FUNCTION FLUSH.
    pub fn maintain(&self, worker: usize, ticks_per_second: u64, check: &mut CapacityCheck) {
        let deadline = Instant::now() + GC_TIME_PER_SECOND_MAX / ticks_per_second as u32;
        let time_left = || deadline.saturating_duration_since(Instant::now());
        INTERPRETERS.with(|pool| {
            pool.maintain(
                &self.interpreter_bytes[worker * EXECUTORS_PER_WORKER..],
                |interpreter| {
                    (!interpreter.is_flushed(&self.cache)).then(|| {
                        interpreter.maintain(check, time_left());
                        interpreter.bytes()
                    })
                },
            );
        });
        self.maintain_engines(worker, |engine| engine.maintain(check, time_left()));
        if worker == 0 {
            self.shared_engine.maintain(&self.functions, |it| it.maintain(check, time_left()));
        }
    }

    /// Drops the interpreters of this worker, which is not going to run scripts for a while.
    pub fn release(&self, worker: usize) {
        let first = worker * EXECUTORS_PER_WORKER;
        INTERPRETERS.with(|pool| pool.maintain(&self.interpreter_bytes[first..], |_| None));
        ENGINES.with(|pool| pool.maintain(&self.engine_bytes[first..], |_| None));
    }

    /// Updates the memory usage of this worker's function interpreters after the libraries changed,
    /// and drops those that were flushed.
    pub fn on_libraries_changed(&self, worker: usize) {
        self.maintain_engines(worker, |_| {});
        self.shared_engine.maintain(&self.functions, |_| {});
    }

    fn maintain_engines(&self, worker: usize, mut maintain: impl FnMut(&mut FunctionEngine)) {
        ENGINES.with(|pool| {
            pool.maintain(&self.engine_bytes[worker * EXECUTORS_PER_WORKER..], |engine| {
                (!engine.is_flushed(&self.functions)).then(|| {
                    maintain(engine);
                    engine.bytes()
                })
            });
        });
    }
}
