//! A worker's Lua interpreter for EVAL scripts, with its cache of compiled scripts.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use tsubame_base::sys::CapacityCheck;
use tsubame_types::table::hash_bytes;

use super::cache::{LocalScript, ScriptCache, ScriptDigest, ScriptOrigin};
use super::context::{LuaContext, ScriptResp};
use super::convert::NestedErrors;
use super::host::ScriptHost;
use super::libraries::{bit, cjson, cmsgpack, structs};
use super::lua::{Frame, FunctionRef, LuaState, LuaType, Raised};
use super::shebang;
use super::{api, convert, errors, sandbox};

/// Number of recent EVAL scripts that are recognized without computing their SHA-1.
const RECENT_SCRIPTS: usize = 64;

/// Once this many scripts are compiled, those that have left the script cache are pruned.
const PRUNE_THRESHOLD_MIN: usize = 1024;

/// An error in loading a script. The message is sent to the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScriptLoadError {
    #[error("ERR {0}")]
    Shebang(#[from] shebang::ShebangError),
    #[error("ERR Error compiling script (new function): {0}")]
    Compile(String),
}

/// The arguments of a script or function call.
#[derive(Debug, Clone, Copy)]
pub struct ScriptCall<'a> {
    pub keys: &'a [&'a [u8]],
    pub args: &'a [&'a [u8]],
    /// The RESP version of the client.
    pub resp: ScriptResp,
}

/// The outcome of a script or function. In every case, a reply was appended to the output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScriptOutcome {
    Replied,
    /// The reply is not an error itself, but contains nested errors.
    RepliedWithErrors(NestedErrors),
    /// The script raised or returned an error. `counted` is set if it came from a command, which
    /// has already counted it.
    Failed {
        counted: bool,
    },
}

/// A sandboxed Lua interpreter for EVAL scripts. It never leaves its thread.
pub struct Interpreter {
    state: LuaState,
    has_insecure_api: bool,
    /// The cache epoch in which this interpreter was created.
    epoch: u64,
    compiled: HashMap<ScriptDigest, CompiledScript, ahash::RandomState>,
    prune_threshold: usize,
    /// Recent EVAL scripts, indexed by a hash of their source.
    recent: Box<[Option<LocalScript>; RECENT_SCRIPTS]>,
    keys: GlobalList,
    args: GlobalList,
}

/// The global `KEYS` or `ARGV`. A script cannot keep a reference to its table, so the next script
/// can have the same one if it needs as many items.
struct GlobalList {
    name: &'static [u8],
    /// The registry slot and the length of the table.
    table: Option<(i32, usize)>,
}

impl GlobalList {
    /// Checking that a longer table has no other entries costs more than a new one.
    const REUSED_LEN_MAX: usize = 8;

    fn set(&mut self, frame: &mut Frame<'_>, items: &[&[u8]]) {
        match self.table {
            Some((slot, len)) if len == items.len() && frame.overwrite_list(slot, items) => return,
            _ => self.forget(frame),
        }
        frame.push_registry(frame.context().globals.get());
        push_list(frame, items);
        if items.len() <= Self::REUSED_LEN_MAX {
            frame.push_copy(-1);
            self.table = Some((frame.pop_to_registry(), items.len()));
        }
        frame.raw_set_field(-2, self.name);
        frame.pop(1);
    }

    fn forget(&mut self, frame: &Frame<'_>) {
        self.table.take().into_iter().for_each(|(slot, _)| frame.free_registry(slot));
    }
}

struct CompiledScript {
    script: LocalScript,
    function: FunctionRef,
}

impl Interpreter {
    pub fn new(cache: &ScriptCache) -> Interpreter {
        // Read the epoch first: a change of the environment increments it afterwards.
        let (epoch, environment) = (cache.epoch(), cache.environment());
        Interpreter {
            has_insecure_api: environment.has_insecure_api,
            state: new_state(LuaContext::new(environment, cache.cjson.clone())),
            epoch,
            compiled: HashMap::with_hasher(ahash::RandomState::new()),
            prune_threshold: PRUNE_THRESHOLD_MIN,
            recent: Box::new([const { None }; RECENT_SCRIPTS]),
            keys: GlobalList { name: b"KEYS", table: None },
            args: GlobalList { name: b"ARGV", table: None },
        }
    }

    /// Returns the script with this source, compiling and caching it if it is new. Used by EVAL and
    /// SCRIPT LOAD.
    pub fn load(
        &mut self,
        cache: &ScriptCache,
        source: &[u8],
        origin: ScriptOrigin,
    ) -> Result<LocalScript, ScriptLoadError> {
        self.reset_if_flushed(cache);
        let slot = hash_bytes(source) as usize % RECENT_SCRIPTS;
        if let Some(script) = &self.recent[slot]
            && *script.source == *source
            && !script.is_removed()
        {
            if origin == ScriptOrigin::Load {
                cache.pin(script);
            }
            return Ok(Rc::clone(script));
        }
        if self.state.context().environment.identity.is_redis() {
            shebang::check_engine(source)?;
        }
        let digest = ScriptDigest::from_source(source);
        let script = match cache.get(digest) {
            Some(script) => {
                if origin == ScriptOrigin::Load {
                    cache.pin(&script);
                }
                Rc::new(script)
            }
            None => {
                let script = cache.prepare(source, origin)?;
                self.compile(&Rc::new(script.clone()))?;
                Rc::new(cache.insert(script))
            }
        };
        self.recent[slot] = Some(Rc::clone(&script));
        Ok(script)
    }

    /// Returns the cached script with this digest, for EVALSHA.
    pub fn find(&mut self, cache: &ScriptCache, digest: ScriptDigest) -> Option<LocalScript> {
        self.reset_if_flushed(cache);
        match self.compiled.get(&digest) {
            Some(compiled) if !compiled.script.is_removed() => Some(Rc::clone(&compiled.script)),
            _ => cache.get(digest).map(Rc::new),
        }
    }

    /// Runs a script against `host` and appends its reply to `out`.
    pub fn run(
        &mut self,
        script: &LocalScript,
        call: &ScriptCall<'_>,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> ScriptOutcome {
        let function = match self.compile(script) {
            Ok(function) => function,
            Err(error) => {
                write_error(out, error.to_string().as_bytes());
                return ScriptOutcome::Failed { counted: false };
            }
        };
        self.state.context().resp.set(ScriptResp::Resp2);
        let push_arguments = |frame: &mut Frame<'_>| {
            // EVAL passes its keys and arguments as globals, not as parameters.
            self.keys.set(frame, call.keys);
            self.args.set(frame, call.args);
            if self.has_insecure_api {
                // `setfenv` lets a script keep the tables.
                self.keys.forget(frame);
                self.args.forget(frame);
            }
            0
        };
        self.state.call(function, host, push_arguments, |frame, result| {
            write_outcome(frame, result, || script.digest.to_hex(), call.resp, out)
        })
    }

    /// Collects garbage for at most `time_limit` and checks the capacity of the buffers.
    pub fn maintain(&mut self, check: &mut CapacityCheck, time_limit: Duration) {
        // A script may have left a table with a large capacity.
        let lists = [&mut self.keys, &mut self.args];
        self.state.with_frame(|frame| lists.into_iter().for_each(|list| list.forget(frame)));
        self.state.collect_garbage(time_limit);
        self.state.context().check_buffers(check);
    }

    /// Returns the size of the Lua heap in bytes.
    pub fn bytes(&self) -> usize {
        self.state.bytes()
    }

    /// Returns `true` if the cache was flushed after this interpreter was created.
    pub fn is_flushed(&self, cache: &ScriptCache) -> bool {
        self.epoch != cache.epoch()
    }

    fn compile(&mut self, script: &LocalScript) -> Result<FunctionRef, ScriptLoadError> {
        if let Some(compiled) = self.compiled.get(&script.digest) {
            return Ok(compiled.function);
        }
        let function = self.state.compile(script.body(), c"@user_script").map_err(|message| {
            ScriptLoadError::Compile(String::from_utf8_lossy(&message).into_owned())
        })?;
        if !self.has_insecure_api {
            // Without `getfenv`, only an assignment could change the table behind the read-only
            // globals. A script that has none can do without the proxy.
            let globals = self.state.context().globals.get();
            self.state.set_readable_globals(function, globals);
        }
        if self.compiled.len() >= self.prune_threshold {
            self.prune_compiled();
        }
        let compiled = CompiledScript { script: Rc::clone(script), function };
        self.compiled.insert(script.digest, compiled);
        Ok(function)
    }

    fn prune_compiled(&mut self) {
        let state = &mut self.state;
        self.compiled.retain(|_, compiled| {
            let keep = !compiled.script.is_removed();
            if !keep {
                state.release_function(compiled.function);
            }
            keep
        });
        self.prune_threshold = PRUNE_THRESHOLD_MIN.max(2 * self.compiled.len());
    }

    /// Recreates the interpreter after a SCRIPT FLUSH.
    fn reset_if_flushed(&mut self, cache: &ScriptCache) {
        if self.is_flushed(cache) {
            *self = Interpreter::new(cache);
        }
    }
}

fn new_state(context: LuaContext) -> LuaState {
    let mut state = LuaState::new(context);
    state.configure(|frame| {
        sandbox::install(frame, |frame| {
            api::register_for_scripts(frame);
            add_libraries(frame);
            // The handler is a global in Valkey too.
            for name in ["__server__err__handler", "__redis__err__handler"] {
                sandbox::add_function(frame, name, errors::error_handler);
            }
        });
    });
    state.set_error_handler(errors::error_handler);
    state
}

/// Adds the bundled non-standard libraries to the globals on top of the stack.
pub(super) fn add_libraries(frame: &mut Frame<'_>) {
    bit::register(frame);
    structs::register(frame);
    cjson::register(frame);
    cmsgpack::register(frame);
}

/// Writes the reply for a finished call, whose result or error is on top of the stack.
pub(super) fn write_outcome(
    frame: &mut Frame<'_>,
    result: Result<(), Raised>,
    name: impl FnOnce() -> String,
    resp: ScriptResp,
    out: &mut Vec<u8>,
) -> ScriptOutcome {
    frame.context().cjson.end_script();
    if result.is_err() {
        let text = errors::format_error_reply(frame, &name());
        write_error(out, &text);
        return ScriptOutcome::Failed { counted: errors::was_counted(frame) };
    }
    let (counted, start) = (errors::was_counted(frame), out.len());
    let errors = convert::write_result(frame, resp, out);
    match out.get(start) {
        Some(b'-') => ScriptOutcome::Failed { counted },
        _ if errors == NestedErrors::default() => ScriptOutcome::Replied,
        _ => ScriptOutcome::RepliedWithErrors(errors),
    }
}

/// Pushes an array of strings.
pub(super) fn push_list(frame: &mut Frame<'_>, items: &[&[u8]]) {
    frame.push_table(items.len(), 0);
    for (n, item) in items.iter().enumerate() {
        frame.push_bytes(item);
        frame.raw_set_item(-2, n as i32 + 1);
    }
    debug_assert!(frame.kind(-1) == LuaType::Table);
}

pub(super) fn write_error(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'-');
    out.extend_from_slice(&errors::to_single_line(text));
    out.extend_from_slice(b"\r\n");
}
