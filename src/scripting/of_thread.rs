//! The interpreters of each core: Lua never leaves its thread. A core has one for scripts and one for functions, and makes
//! more when long ones have paused in these.

use std::cell::{RefCell, RefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::functions::Engine;
use super::{
    Callee, Interpreter, Origin, Script, ScriptCall, ScriptDigest, ScriptHost, ScriptLoadError,
    ScriptOutcome, Scripting,
};
use crate::shard::SEATS_PER_CORE;
use crate::sys::RoomCheck;

/// Of every second, what ticks may spend on Lua's garbage.
const COLLECTION_MAX: Duration = Duration::from_millis(50);

/// The interpreters of one kind; those that run something are borrowed.
struct Pool<T>([RefCell<Option<Box<T>>>; SEATS_PER_CORE]);

thread_local! {
    static INTERPRETERS: Pool<Interpreter> = const { Pool::new() };
    static ENGINES: Pool<Engine> = const { Pool::new() };
}

impl<T> Pool<T> {
    const fn new() -> Self {
        Self([const { RefCell::new(None) }; SEATS_PER_CORE])
    }

    /// The places in which nothing runs, with their numbers.
    fn free(&self) -> impl Iterator<Item = (usize, RefMut<'_, Option<Box<T>>>)> {
        self.0.iter().enumerate().filter_map(|(at, slot)| Some((at, slot.try_borrow_mut().ok()?)))
    }

    #[inline]
    fn lend<R>(&self, make: impl FnOnce() -> T, use_it: impl FnOnce(&mut T) -> R) -> R {
        let (_, mut slot) = self.free().next().expect("there is one for each seat");
        use_it(slot.get_or_insert_with(|| Box::new(make())))
    }

    /// Notes what the one holds that is lent next.
    fn note_bytes(&self, held: &[AtomicUsize], bytes: impl FnOnce(&T) -> usize) {
        if let Some((at, slot)) = self.free().next() {
            held[at].store(slot.as_deref().map_or(0, bytes), Ordering::Relaxed);
        }
    }

    /// Looks after those that run nothing: `tend` answers what one holds, or `None` if it is to go.
    fn tend(&self, held: &[AtomicUsize], mut tend: impl FnMut(&mut T) -> Option<usize>) {
        for (at, mut slot) in self.free() {
            let bytes = slot.as_deref_mut().and_then(&mut tend);
            if bytes.is_none() {
                *slot = None;
            }
            held[at].store(bytes.unwrap_or(0), Ordering::Relaxed);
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
    /// Lends an interpreter of this thread for scripts.
    pub fn with_interpreter<R>(&self, use_it: impl FnOnce(&mut Interpreter) -> R) -> R {
        let make = || Interpreter::new(self.identity.clone(), &self.cache);
        INTERPRETERS.with(|pool| pool.lend(make, use_it))
    }

    /// Lends an interpreter of this thread for functions.
    pub fn with_engine<R>(&self, use_it: impl FnOnce(&mut Engine) -> R) -> R {
        ENGINES.with(|pool| pool.lend(|| self.new_engine(), use_it))
    }

    /// An interpreter for functions that belongs to nobody, for threads that run none.
    pub fn new_engine(&self) -> Engine {
        Engine::new(self.identity.clone(), &self.functions)
    }

    /// The script of this text, which every core knows from now on.
    pub fn load(&self, text: &[u8], origin: Origin) -> Result<Arc<Script>, ScriptLoadError> {
        self.with_interpreter(|interpreter| interpreter.load(&self.cache, text, origin))
    }

    /// A script that is known.
    pub fn find(&self, digest: ScriptDigest) -> Option<Arc<Script>> {
        self.with_interpreter(|interpreter| interpreter.find(&self.cache, digest))
    }

    /// Runs what this thread has found; `host` does what it asks for, and its reply is appended to `out`.
    pub fn run(
        &self,
        callee: &Callee,
        call: &ScriptCall<'_>,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> ScriptOutcome {
        match callee {
            Callee::Script(script) => self.with_interpreter(|it| it.run(script, call, host, out)),
            Callee::Function(function) => self.with_engine(|it| it.run(function, call, host, out)),
        }
    }

    /// Notes after a call what Lua holds on this core.
    pub fn note_bytes(&self, core: usize, callee: &Callee) {
        let first = core * SEATS_PER_CORE;
        match callee {
            Callee::Script(_) => INTERPRETERS
                .with(|pool| pool.note_bytes(&self.interpreter_bytes[first..], Interpreter::bytes)),
            Callee::Function(_) => {
                ENGINES.with(|pool| pool.note_bytes(&self.engine_bytes[first..], Engine::bytes));
            }
        }
    }

    /// Looks after this thread's interpreters, between two calls. One that runs no more would neither
    /// follow SCRIPT FLUSH or FUNCTION FLUSH nor collect what was left there.
    pub fn tend(&self, core: usize, ticks_per_second: u64, check: &mut RoomCheck) {
        let until = Instant::now() + COLLECTION_MAX / ticks_per_second as u32;
        let left = || until.saturating_duration_since(Instant::now());
        INTERPRETERS.with(|pool| {
            pool.tend(&self.interpreter_bytes[core * SEATS_PER_CORE..], |interpreter| {
                (!interpreter.is_flushed(&self.cache)).then(|| {
                    interpreter.tend(check, left());
                    interpreter.bytes()
                })
            });
        });
        self.tend_engines(core, |engine| engine.tend(check, left()));
    }

    /// Notes after a change of the libraries what the functions' interpreter of this core holds. One that was flushed goes.
    pub fn note_libraries(&self, core: usize) {
        self.tend_engines(core, |_| {});
    }

    fn tend_engines(&self, core: usize, mut tend: impl FnMut(&mut Engine)) {
        ENGINES.with(|pool| {
            pool.tend(&self.engine_bytes[core * SEATS_PER_CORE..], |engine| {
                (!engine.is_flushed(&self.functions)).then(|| {
                    tend(engine);
                    engine.bytes()
                })
            });
        });
    }
}
