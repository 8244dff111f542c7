//! Lua scripts: EVAL and its family, and functions.
//!
//! Each core has an [`Interpreter`] with Lua 5.1 in a sandbox; the [`ScriptCache`] that maps a SHA-1 to the
//! text of a script is shared. Functions have interpreters and a registry of their own ([`functions`]). A running script
//! reaches the server through a [`ScriptHost`] only, and its reply is RESP in a buffer.
//!
//! Knows nothing of connections, shards or the keyspace.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::shard::SEATS_PER_CORE;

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
mod number;
mod of_thread;
mod random;
mod running;
mod sandbox;
mod shebang;
#[cfg(test)]
mod tests;

pub use cache::{Origin, Script, ScriptCache, ScriptCacheStats, ScriptDigest};
pub use callee::Callee;
pub use context::{Identity, ScriptResp};
use functions::Functions;
pub use host::{CallEnd, Interrupt, LogLevel, ReplicationTargets, ScriptHost, UnknownCommand};
pub use interpreter::{Interpreter, ScriptCall, ScriptLoadError, ScriptOutcome};
pub use running::{KillOutcome, Running};
pub use shebang::{ScriptFlags, ShebangError};

/// What the cores share of scripting.
#[derive(Debug)]
pub struct Scripting {
    identity: Identity,
    pub cache: ScriptCache,
    pub functions: Functions,
    pub running: Running,
    /// The functions that have been running for a while, by seat.
    pub slow_functions: Box<[Mutex<Option<SlowFunction>>]>,
    /// Bytes that Lua holds, by interpreter: for scripts, and for functions.
    interpreter_bytes: Box<[AtomicUsize]>,
    engine_bytes: Box<[AtomicUsize]>,
}

/// What FUNCTION STATS tells of a function that is running.
#[derive(Debug, Clone)]
pub struct SlowFunction {
    pub name: Box<str>,
    /// The command that has called it.
    pub command: Vec<Box<[u8]>>,
    pub since: Instant,
}

impl Scripting {
    pub fn new(cores: usize, identity: Identity) -> Scripting {
        let seats = cores * SEATS_PER_CORE;
        let counters = || (0..seats).map(|_| AtomicUsize::new(0)).collect();
        Scripting {
            identity,
            cache: ScriptCache::default(),
            functions: Functions::default(),
            running: Running::new(seats),
            slow_functions: (0..seats).map(|_| Mutex::default()).collect(),
            interpreter_bytes: counters(),
            engine_bytes: counters(),
        }
    }

    /// Bytes that the cache, the libraries and all interpreters hold.
    pub fn bytes(&self) -> u64 {
        let texts = self.cache.stats().bytes + self.functions.get().bytes();
        (texts + self.vm_bytes() + self.function_vm_bytes()) as u64
    }

    /// Bytes that Lua holds in all interpreters of scripts, for INFO's `used_memory_vm_eval`.
    pub fn vm_bytes(&self) -> usize {
        self.interpreter_bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }

    /// The same of functions, for `used_memory_vm_functions`.
    pub fn function_vm_bytes(&self) -> usize {
        self.engine_bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }
}

/// Lower-case hexadecimal digits.
fn hex(bytes: &[u8]) -> String {
    let digit = |nibble: u8| char::from(b"0123456789abcdef"[usize::from(nibble)]);
    bytes.iter().flat_map(|&byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}
