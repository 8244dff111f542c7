//! A Lua interpreter for functions, which loads libraries on demand.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tsubame_base::protocol::Args;
use tsubame_base::sys::CapacityCheck;

use super::environment;
use super::error::LibraryError;
use super::library::{Library, LibrarySource};
use super::register::RegisteredFunction;
use super::registry::{Registry, SharedRegistry};
use crate::callee::KeyspaceUse;
use crate::context::{LuaContext, ScriptResp};
use crate::host::{CallOutcome, Interrupt, InvalidCommand, LogLevel, ScriptHost};
use crate::interpreter::{ScriptCall, ScriptOutcome};
use crate::lua::{Frame, FunctionRef, LuaState, Raised};
use crate::shebang::ScriptFlags;
use crate::{api, errors, interpreter, sandbox};

/// Names up to this length are looked up without an allocation.
const INLINE_NAME_BYTES: usize = 64;

/// A function that this worker can call.
#[derive(Debug)]
pub struct LoadedFunction {
    pub name: Box<str>,
    pub flags: ScriptFlags,
    pub(crate) keyspace_use: KeyspaceUse,
    library: Arc<Library>,
    /// The index of the function in its library.
    index: usize,
    /// The Lua function, which is valid only in the engine that has this token.
    callback: (Rc<()>, FunctionRef),
}

impl LoadedFunction {
    /// Returns `true` if only the shared engine has the current state of its library.
    #[inline]
    pub(crate) fn is_stateful(&self) -> bool {
        self.library.is_stateful()
    }

    /// Returns `true` if its library has been replaced or deleted since it was looked up.
    pub(crate) fn is_outdated(&self, functions: &SharedRegistry) -> bool {
        !functions.get().contains(&self.library)
    }
}

/// A call has changed the state of its library in a worker's own engine. Its effects and its reply
/// must be discarded, and it must run again in the shared engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateChanged;

/// A library whose top-level code has run in this engine.
struct LoadedLibrary {
    library: Arc<Library>,
    /// In the order of the library's functions.
    callbacks: Vec<FunctionRef>,
}

/// A sandboxed Lua interpreter for functions.
pub struct FunctionEngine {
    state: LuaState,
    /// Identifies this engine by pointer equality.
    token: Rc<()>,
    /// Lua registry slot of the globals that a library sees while it is loading.
    load_globals: i32,
    epoch: u64,
    generation: u64,
    registry: Arc<Registry>,
    loaded: Vec<LoadedLibrary>,
    /// Number of entries of `loaded` that are known to be in the registry. Libraries that were
    /// created later may never have been added to it.
    verified_len: usize,
    /// The functions that were called in this engine, by lowercase name.
    by_name: HashMap<Box<[u8]>, Rc<LoadedFunction>, ahash::RandomState>,
}

impl FunctionEngine {
    pub fn new(functions: &SharedRegistry) -> Self {
        // Read the counters first, so that any later change is detected at the next call.
        let (epoch, generation) = (functions.epoch(), functions.generation());
        let mut state =
            LuaState::new(LuaContext::new(functions.environment(), functions.cjson.clone()));
        let mut load_globals = 0;
        state.configure(|frame| {
            sandbox::install(frame, |frame| {
                api::register_for_functions(frame);
                interpreter::add_libraries(frame);
            });
            load_globals = environment::create_load_globals(frame);
        });
        state.set_error_handler(errors::error_handler);
        Self {
            state,
            token: Rc::new(()),
            load_globals,
            epoch,
            generation,
            registry: functions.get(),
            loaded: Vec::new(),
            verified_len: 0,
            by_name: HashMap::with_hasher(ahash::RandomState::new()),
        }
    }

    /// Runs the top-level code of a library for at most `timeout`. The library is loaded in this
    /// engine, and becomes visible to others once it is added to the registry.
    pub fn create_library(
        &mut self,
        source: &LibrarySource<'_>,
        timeout: Duration,
    ) -> Result<Arc<Library>, LibraryError> {
        let host = LoadHost { deadline: Instant::now() + timeout, is_silent: false };
        let registered = self.run_top_level(source.body(), host)?;
        let callbacks = registered.iter().map(|function| function.callback).collect();
        match source.build_library(&registered) {
            Ok(library) => {
                let library = Arc::new(library);
                self.loaded.push(LoadedLibrary { library: library.clone(), callbacks });
                Ok(library)
            }
            Err(error) => {
                callbacks.into_iter().for_each(|callback| self.state.release_function(callback));
                Err(error)
            }
        }
    }

    /// Looks up a function by name, ignoring case, and loads its library if necessary.
    pub fn find(&mut self, functions: &SharedRegistry, name: &[u8]) -> Option<Rc<LoadedFunction>> {
        self.refresh(functions);
        let name: SmallVec<[u8; INLINE_NAME_BYTES]> =
            name.iter().map(u8::to_ascii_lowercase).collect();
        if let Some(function) = self.by_name.get(&*name) {
            return Some(Rc::clone(function));
        }
        let (library, index) = self.registry.locate(&name)?;
        let (library, function) = (library.clone(), &library.functions[index]);
        let (function_name, flags) = (function.name.clone(), function.flags);
        let callback = (self.token.clone(), self.resolve_callback(&library, index)?);
        let function = Rc::new(LoadedFunction {
            name: function_name,
            flags,
            keyspace_use: KeyspaceUse::default(),
            library,
            index,
            callback,
        });
        self.by_name.insert(name.into_vec().into(), function.clone());
        Some(function)
    }

    /// Runs a function against `host` and appends its reply to `out`. A call that changes the state
    /// of its library is stopped, and this engine starts afresh.
    pub(crate) fn run_unless_stateful(
        &mut self,
        functions: &SharedRegistry,
        function: &LoadedFunction,
        call: &ScriptCall<'_>,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> Result<ScriptOutcome, StateChanged> {
        self.state.context().stops_at_watched_write.set(true);
        let (outcome, has_changed) = self.run(function, call, host, out);
        if has_changed {
            *self = Self::new(functions);
            return Err(StateChanged);
        }
        Ok(outcome)
    }

    /// Runs a function. Also returns whether it has changed the state of its library.
    pub(super) fn run(
        &mut self,
        function: &LoadedFunction,
        call: &ScriptCall<'_>,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> (ScriptOutcome, bool) {
        // A call that restarts after a suspension may run in a different engine.
        let (token, callback) = &function.callback;
        let cached = Rc::ptr_eq(token, &self.token).then_some(*callback);
        let Some(callback) =
            cached.or_else(|| self.resolve_callback(&function.library, function.index))
        else {
            interpreter::write_error(out, b"ERR Function not found");
            return (ScriptOutcome::Failed { counted: false }, false);
        };
        self.state.context().resp.set(ScriptResp::Resp2);
        let push_arguments = |frame: &mut Frame<'_>| {
            interpreter::push_list(frame, call.keys);
            interpreter::push_list(frame, call.args);
            2
        };
        let outcome = self.state.call(callback, host, push_arguments, |frame, result| {
            interpreter::write_outcome(frame, result, || function.name.to_string(), call.resp, out)
        });
        let has_changed = self.state.take_watched_write();
        if has_changed {
            function.library.mark_stateful();
        }
        (outcome, has_changed)
    }

    /// Synchronizes with the shared registry and releases libraries that are no longer in it.
    pub fn refresh(&mut self, functions: &SharedRegistry) {
        let epoch = functions.epoch();
        if self.epoch == epoch && self.verified_len == self.loaded.len() {
            return;
        }
        if self.is_flushed(functions) {
            *self = Self::new(functions);
            return;
        }
        let previous = std::mem::replace(&mut self.registry, functions.get());
        self.epoch = epoch;
        self.by_name.clear();
        let Self { state, registry, loaded, .. } = self;
        let is_superset = registry.lineage() == previous.lineage();
        let unverified =
            if is_superset { loaded.split_off(self.verified_len) } else { std::mem::take(loaded) };
        for LoadedLibrary { library, callbacks } in unverified {
            if registry.contains(&library) {
                loaded.push(LoadedLibrary { library, callbacks });
            } else {
                callbacks.into_iter().for_each(|callback| state.release_function(callback));
                state.expect_garbage();
            }
        }
        self.verified_len = self.loaded.len();
    }

    /// Returns `true` if this engine must be recreated, for example after FUNCTION FLUSH.
    pub fn is_flushed(&self, functions: &SharedRegistry) -> bool {
        self.generation != functions.generation()
    }

    /// Collects garbage for at most `time_limit` and checks the capacity of the buffers.
    pub fn maintain(&mut self, check: &mut CapacityCheck, time_limit: Duration) {
        self.state.collect_garbage(time_limit);
        self.state.context().check_buffers(check);
    }

    /// Returns the size of the Lua heap in bytes.
    pub fn bytes(&self) -> usize {
        self.state.bytes()
    }

    /// Returns the Lua function at `index` of a library, loading the library into this engine if
    /// necessary. Returns `None` if it does not register the same functions as before.
    fn resolve_callback(&mut self, library: &Arc<Library>, index: usize) -> Option<FunctionRef> {
        if let Some(loaded) =
            self.loaded.iter().find(|loaded| Arc::ptr_eq(&loaded.library, library))
        {
            return Some(loaded.callbacks[index]);
        }
        // FUNCTION LOAD has already enforced the short timeout.
        let host = LoadHost { deadline: Instant::now() + RELOAD_TIMEOUT, is_silent: true };
        let registered = self.run_top_level(library.body(), host).unwrap_or_else(|error| {
            tracing::error!("Failed to reload library '{}': {error}", library.name);
            Vec::new()
        });
        let is_same = registered.len() == library.functions.len()
            && registered
                .iter()
                .zip(&library.functions)
                .all(|(a, b)| *a.name == *b.name.as_bytes());
        let callbacks: Vec<_> = registered.iter().map(|function| function.callback).collect();
        if !is_same {
            tracing::error!(
                "Library '{}' registered different functions when it was reloaded",
                library.name
            );
            callbacks.into_iter().for_each(|callback| self.state.release_function(callback));
            return None;
        }
        let callback = callbacks[index];
        self.loaded.push(LoadedLibrary { library: library.clone(), callbacks });
        Some(callback)
    }

    /// Runs the top-level code of a library and returns the functions that it registered.
    fn run_top_level(
        &mut self,
        body: &[u8],
        mut host: LoadHost,
    ) -> Result<Vec<RegisteredFunction>, LibraryError> {
        let lossy = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        let main = self.state.compile(body, c"@user_function");
        let main = main.map_err(|message| LibraryError::Compile(lossy(&message)))?;
        self.state.context().registered.replace(Some(Vec::new()));
        let load_globals = self.load_globals;
        self.state.configure(|frame| environment::switch_globals(frame, load_globals));
        let finish = |frame: &mut Frame<'_>, result: Result<(), Raised>| {
            result.map_err(|_| LibraryError::Register(lossy(&errors::error_message(frame))))
        };
        let result = self.state.watch_objects_of(|it| it.call(main, &mut host, |_| 0, finish));
        let runtime_globals = self.state.context().globals.get();
        self.state.configure(|frame| environment::switch_globals(frame, runtime_globals));
        self.state.release_function(main);
        let registered = self.state.context().registered.take().unwrap_or_default();
        match result {
            Ok(()) => Ok(registered),
            Err(error) => {
                registered
                    .iter()
                    .for_each(|function| self.state.release_function(function.callback));
                Err(error)
            }
        }
    }
}

/// Time limit for loading an existing library into another engine.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The restricted host for the top-level code of a library.
struct LoadHost {
    deadline: Instant,
    /// Suppresses log output, which the first run of the library has already produced.
    is_silent: bool,
}

impl ScriptHost for LoadHost {
    fn call(&mut self, _: &Args<'_>, _resp: ScriptResp, reply: &mut Vec<u8>) -> CallOutcome {
        reply
            .extend_from_slice(b"-ERR server.call is not available while a library is loading\r\n");
        CallOutcome::Replied
    }

    fn check_acl(&mut self, _: &Args<'_>) -> Result<bool, InvalidCommand> {
        Err(InvalidCommand::Unknown)
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        if !self.is_silent {
            level.write(message);
        }
    }

    fn tick(&mut self) -> Interrupt {
        match Instant::now() < self.deadline {
            true => Interrupt::Continue,
            false => Interrupt::Stop("FUNCTION LOAD timeout"),
        }
    }
}
