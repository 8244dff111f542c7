//! Lua scripting: EVAL scripts and functions.
//!
//! Each worker has an [`Interpreter`] that runs sandboxed Lua 5.1. The [`ScriptCache`], which maps
//! a SHA-1 digest to source code, is shared. Functions have their own interpreters and registry
//! ([`functions`]). A running script accesses the server only through a [`ScriptHost`], and its
//! result is written to a buffer as RESP.
//!
//! This module does not know about connections, shards or the keyspace.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tsubame_base::Identity;
use tsubame_base::shard::EXECUTORS_PER_WORKER;

mod api;
mod cache;
mod callee;
mod context;
mod convert;
mod errors;
pub mod functions;
mod host;
mod interpreter;
mod libraries;
mod lua;
mod newproxy;
mod number;
mod pool;
mod random;
mod running;
mod sandbox;
mod shebang;
#[cfg(test)]
mod tests;

pub use cache::{LocalScript, Script, ScriptCache, ScriptCacheStats, ScriptDigest, ScriptOrigin};
pub use callee::{Callee, KeyspaceUse};
pub use context::{Environment, ScriptResp};
use functions::{SharedEngine, SharedRegistry};
pub use host::{CallOutcome, Interrupt, InvalidCommand, LogLevel, ScriptHost};
pub use interpreter::{Interpreter, ScriptCall, ScriptLoadError, ScriptOutcome};
pub use running::{KillOutcome, RunningScripts};
pub use shebang::{ScriptFlags, ShebangError};

/// The scripting state that all workers share.
#[derive(Debug)]
pub struct Scripting {
    pub cache: ScriptCache,
    pub functions: SharedRegistry,
    pub running: RunningScripts,
    /// The long-running function of each executor, indexed by executor ID.
    pub slow_functions: Box<[Mutex<Option<SlowFunction>>]>,
    /// Lua heap size of each script interpreter.
    interpreter_bytes: Box<[AtomicUsize]>,
    /// Lua heap size of each function interpreter.
    engine_bytes: Box<[AtomicUsize]>,
    shared_engine: SharedEngine,
}

/// A running function, as reported by FUNCTION STATS.
#[derive(Debug, Clone)]
pub struct SlowFunction {
    pub name: Box<str>,
    /// The command that called it.
    pub command: Vec<Box<[u8]>>,
    pub started_at: Instant,
}

impl Scripting {
    pub fn new(worker_count: usize) -> Scripting {
        let executor_count = worker_count * EXECUTORS_PER_WORKER;
        let counters = || (0..executor_count).map(|_| AtomicUsize::new(0)).collect();
        Scripting {
            cache: ScriptCache::default(),
            functions: SharedRegistry::default(),
            running: RunningScripts::new(executor_count),
            slow_functions: (0..executor_count).map(|_| Mutex::default()).collect(),
            interpreter_bytes: counters(),
            engine_bytes: counters(),
            shared_engine: SharedEngine::default(),
        }
    }

    /// Makes the interpreters use `environment` from their next call on. Returns the scripts that
    /// were flushed, which happens if `has_insecure_api` has changed.
    pub fn set_environment(&self, environment: Environment) -> Vec<Arc<Script>> {
        self.functions.set_environment(environment.clone());
        self.cache.set_environment(environment)
    }

    /// Returns the server that this one presents itself as.
    pub fn identity(&self) -> Identity {
        self.cache.environment().identity
    }

    /// Returns the memory used by the script cache, the libraries and all interpreters, in bytes.
    pub fn bytes(&self) -> u64 {
        let sources = self.cache.stats().bytes + self.functions.get().bytes();
        (sources + self.vm_bytes() + self.function_vm_bytes()) as u64
    }

    /// Returns the Lua heap size of all script interpreters (`used_memory_vm_eval` in INFO).
    pub fn vm_bytes(&self) -> usize {
        self.interpreter_bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }

    /// Returns the Lua heap size of all function interpreters (`used_memory_vm_functions` in INFO).
    pub fn function_vm_bytes(&self) -> usize {
        let workers = self.engine_bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed));
        workers.sum::<usize>() + self.shared_engine.bytes()
    }
}
