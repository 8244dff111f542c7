//! The interpreter of one core for functions, with the libraries that it has needed until now.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::environment;
use super::error::LibraryError;
use super::library::{Library, LibraryText};
use super::register::Registered;
use super::registry::{Functions, Registry};
use crate::scripting::context::{Context, Identity, ScriptResp};
use crate::scripting::host::{
    CallEnd, Interrupt, LogLevel, ReplicationTargets, ScriptHost, UnknownCommand,
};
use crate::scripting::interpreter::{self, ScriptCall, ScriptOutcome};
use crate::scripting::lua::{Frame, FunctionRef, State};
use crate::scripting::shebang::ScriptFlags;
use crate::scripting::{api, errors, sandbox};
use crate::sys::RoomCheck;

/// Names up to this length are looked up without an allocation.
const NAME_BYTES: usize = 64;

/// A function that this core can call.
#[derive(Debug)]
pub struct LoadedFunction {
    pub name: Box<str>,
    pub flags: ScriptFlags,
    library: Arc<Library>,
    /// Which of the library's it is.
    index: usize,
    /// It holds for the engine with this token.
    callback: (Rc<()>, FunctionRef),
}

/// A library whose text was run here.
struct Loaded {
    library: Arc<Library>,
    /// In the order of the library's functions.
    callbacks: Vec<FunctionRef>,
}

/// See the module documentation. It never leaves its thread.
pub struct Engine {
    state: State,
    /// Tells it from other engines.
    token: Rc<()>,
    /// Where the registry of the interpreter has the globals that libraries see while they are loaded.
    load_globals: i32,
    epoch: u64,
    era: u64,
    registry: Arc<Registry>,
    loaded: Vec<Loaded>,
    /// So many of these were in the registry. What was created here since may not have come into it.
    settled: usize,
    /// The functions that were called here, by their names in lower case.
    known: HashMap<Box<[u8]>, Rc<LoadedFunction>, ahash::RandomState>,
}

impl Engine {
    pub fn new(identity: Identity, functions: &Functions) -> Self {
        // Read first: what changes afterwards is followed at the next call.
        let (epoch, era) = (functions.epoch(), functions.era());
        let mut state = State::new(Context::new(identity));
        let mut load_globals = 0;
        state.configure(|frame| {
            sandbox::install(frame, functions.has_insecure_api(), |frame| {
                api::add_to_functions(frame);
                interpreter::add_libraries(frame);
            });
            load_globals = environment::make(frame);
        });
        state.set_error_handler(errors::handle);
        Self {
            state,
            token: Rc::new(()),
            load_globals,
            epoch,
            era,
            registry: functions.get(),
            loaded: Vec::new(),
            settled: 0,
            known: HashMap::with_hasher(ahash::RandomState::new()),
        }
    }

    /// Runs the text of a library, which may take as long as `patience`. It is kept here; for others it is there once the
    /// registry has it.
    pub fn create(
        &mut self,
        text: &LibraryText<'_>,
        patience: Duration,
    ) -> Result<Arc<Library>, LibraryError> {
        let host = LoadHost { until: Instant::now() + patience, is_silent: false };
        let registered = self.run_text(text.body(), host)?;
        let callbacks = registered.iter().map(|function| function.callback).collect();
        match text.with(&registered) {
            Ok(library) => {
                let library = Arc::new(library);
                self.loaded.push(Loaded { library: library.clone(), callbacks });
                Ok(library)
            }
            Err(error) => {
                callbacks.into_iter().for_each(|callback| self.state.forget(callback));
                Err(error)
            }
        }
    }

    /// The function that FCALL names.
    pub fn find(&mut self, functions: &Functions, name: &[u8]) -> Option<Rc<LoadedFunction>> {
        self.follow(functions);
        let name: SmallVec<[u8; NAME_BYTES]> = name.iter().map(u8::to_ascii_lowercase).collect();
        if let Some(function) = self.known.get(&*name) {
            return Some(Rc::clone(function));
        }
        let (library, index) = self.registry.place(&name)?;
        let (library, function) = (library.clone(), &library.functions[index]);
        let (title, flags) = (function.name.clone(), function.flags);
        let callback = (self.token.clone(), self.callback(&library, index)?);
        let function = Rc::new(LoadedFunction { name: title, flags, library, index, callback });
        self.known.insert(name.into_vec().into(), function.clone());
        Some(function)
    }

    /// Runs a function; `host` does what it asks for, and its reply is appended to `out`.
    pub fn run(
        &mut self,
        function: &LoadedFunction,
        call: &ScriptCall<'_>,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> ScriptOutcome {
        // One that begins anew after a pause may do so in another engine.
        let (token, callback) = &function.callback;
        let known = Rc::ptr_eq(token, &self.token).then_some(*callback);
        let Some(callback) = known.or_else(|| self.callback(&function.library, function.index))
        else {
            interpreter::write_error(out, b"ERR Function not found");
            return ScriptOutcome::Failed { counted: false };
        };
        self.state.context().resp.set(ScriptResp::Resp2);
        let push_arguments = |frame: &mut Frame<'_>| {
            interpreter::push_list(frame, call.keys);
            interpreter::push_list(frame, call.args);
            2
        };
        self.state.call(callback, host, push_arguments, |frame, result| {
            interpreter::write_outcome(frame, result, call.resp, out)
        })
    }

    /// Brings it up to date: what is no longer in the registry is forgotten.
    pub fn follow(&mut self, functions: &Functions) {
        let epoch = functions.epoch();
        if self.epoch == epoch && self.settled == self.loaded.len() {
            return;
        }
        if self.is_flushed(functions) {
            *self = Self::new(self.state.context().identity.clone(), functions);
            return;
        }
        let before = std::mem::replace(&mut self.registry, functions.get());
        self.epoch = epoch;
        self.known.clear();
        let Self { state, registry, loaded, .. } = self;
        let has_grown = registry.lineage() == before.lineage();
        let in_doubt =
            if has_grown { loaded.split_off(self.settled) } else { std::mem::take(loaded) };
        for Loaded { library, callbacks } in in_doubt {
            if registry.has(&library) {
                loaded.push(Loaded { library, callbacks });
            } else {
                callbacks.into_iter().for_each(|callback| state.forget(callback));
            }
        }
        self.settled = self.loaded.len();
    }

    /// Whether FUNCTION FLUSH came after this interpreter was made.
    pub fn is_flushed(&self, functions: &Functions) -> bool {
        self.era != functions.era()
    }

    /// Looks after what functions left, for so long at the most.
    pub fn tend(&mut self, check: &mut RoomCheck, max: Duration) {
        self.state.collect_leftovers(max);
        self.state.context().check_room(check);
    }

    /// Bytes that Lua holds here.
    pub fn bytes(&self) -> usize {
        self.state.bytes()
    }

    /// The function at `index` of a library, whose text is run if that was not done here.
    fn callback(&mut self, library: &Arc<Library>, index: usize) -> Option<FunctionRef> {
        if let Some(loaded) =
            self.loaded.iter().find(|loaded| Arc::ptr_eq(&loaded.library, library))
        {
            return Some(loaded.callbacks[index]);
        }
        // Whoever created it was told in time if it takes for ever.
        let host = LoadHost { until: Instant::now() + PATIENCE_AGAIN, is_silent: true };
        let registered = self.run_text(library.body(), host).unwrap_or_else(|error| {
            tracing::error!("Library '{}' can't be loaded again: {error}", library.name);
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
                "Library '{}' does not register the same functions again",
                library.name
            );
            callbacks.into_iter().for_each(|callback| self.state.forget(callback));
            return None;
        }
        let callback = callbacks[index];
        self.loaded.push(Loaded { library: library.clone(), callbacks });
        Some(callback)
    }

    /// Runs the top level of a library's text. Answers what it has registered.
    fn run_text(
        &mut self,
        body: &[u8],
        mut host: LoadHost,
    ) -> Result<Vec<Registered>, LibraryError> {
        let lossy = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        let main = self.state.compile(body, c"@user_function");
        let main = main.map_err(|message| LibraryError::Compile(lossy(&message)))?;
        self.state.context().registered.replace(Some(Vec::new()));
        let load_globals = self.load_globals;
        self.state.configure(|frame| environment::choose(frame, load_globals));
        let result = self.state.call(
            main,
            &mut host,
            |_| 0,
            |frame, result| {
                result.map_err(|_| LibraryError::Register(lossy(&errors::message(frame))))
            },
        );
        let usual_globals = self.state.context().globals.get();
        self.state.configure(|frame| environment::choose(frame, usual_globals));
        self.state.forget(main);
        let registered = self.state.context().registered.take().unwrap_or_default();
        match result {
            Ok(()) => Ok(registered),
            Err(error) => {
                registered.iter().for_each(|function| self.state.forget(function.callback));
                Err(error)
            }
        }
    }
}

/// How long a library may take to be loaded on one more core.
const PATIENCE_AGAIN: Duration = Duration::from_secs(10);

/// The server as the top level of a library sees it.
struct LoadHost {
    until: Instant,
    /// It was run elsewhere, and has said there what it has to say.
    is_silent: bool,
}

impl ScriptHost for LoadHost {
    fn call(&mut self, _argv: &[&[u8]], _resp: ScriptResp, reply: &mut Vec<u8>) -> CallEnd {
        reply.extend_from_slice(b"-ERR server.call is not there while a library is loaded\r\n");
        CallEnd::Replied
    }

    fn may_run(&mut self, _argv: &[&[u8]]) -> Result<bool, UnknownCommand> {
        Err(UnknownCommand)
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        if !self.is_silent {
            level.write(message);
        }
    }

    fn set_replication(&mut self, _targets: ReplicationTargets) {}

    fn tick(&mut self) -> Interrupt {
        match Instant::now() < self.until {
            true => Interrupt::Continue,
            false => Interrupt::Stop("FUNCTION LOAD timeout"),
        }
    }
}
