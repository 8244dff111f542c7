//! Per-interpreter state for native functions.

use std::cell::{Cell, RefCell};

use tsubame_base::Identity;
use tsubame_base::protocol::OwnedArgs;
use tsubame_base::sys::{CapacityCheck, TemporaryMemory, kind};

use super::functions::RegisteredFunction;
use super::libraries::cjson::{GlobalSettings, SharedSettings};
use super::random::ScriptRandom;

/// The RESP version in which a script receives replies and returns values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ScriptResp {
    #[default]
    Resp2,
    Resp3,
}

/// The settings of the server that an interpreter is created with.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Environment {
    pub identity: Identity,
    /// `REDIS_VERSION`, in the form `major.minor.patch`.
    pub redis_version: String,
    /// `VALKEY_VERSION`, in the same form.
    pub valkey_version: &'static str,
    /// `lua-enable-insecure-api`: exposes `getfenv`, `setfenv` and `newproxy`. With those, a script
    /// can affect the globals of other scripts.
    pub has_insecure_api: bool,
}

/// The Rust-side state of one interpreter.
#[derive(Debug)]
pub(crate) struct LuaContext {
    pub(crate) environment: Environment,
    pub(crate) cjson: GlobalSettings,
    /// The state of `math.random`.
    pub(crate) random: ScriptRandom,
    /// Set by `redis.setresp`; every script starts with RESP2.
    pub(crate) resp: Cell<ScriptResp>,
    /// Registry slot of the table that maps each read-only proxy to its backing table.
    pub(crate) proxy_targets: Cell<i32>,
    /// Registry slot of the table that maps each read-only proxy to the metatable that scripts see.
    pub(crate) visible_metatables: Cell<i32>,
    /// Registry slot of the backing table of the globals, in which KEYS and ARGV are set.
    pub(crate) globals: Cell<i32>,
    /// The reply buffer of `redis.call`, reused between calls.
    pub(crate) reply: RefCell<Vec<u8>>,
    /// The arguments of `redis.call`, also reused.
    pub(crate) args: RefCell<OwnedArgs>,
    /// Accounts for the unused capacity of the buffers.
    spare_capacity: TemporaryMemory<kind::Buffers>,
    /// The functions registered so far, while a library is loading.
    pub(crate) registered: RefCell<Option<Vec<RegisteredFunction>>>,
    /// A call that changes the state of its library is abandoned.
    pub(crate) stops_at_watched_write: Cell<bool>,
}

impl LuaContext {
    pub(crate) fn new(environment: Environment, cjson: SharedSettings) -> LuaContext {
        LuaContext {
            environment,
            cjson: GlobalSettings::new(cjson),
            random: ScriptRandom::default(),
            resp: Cell::default(),
            proxy_targets: Cell::default(),
            visible_metatables: Cell::default(),
            globals: Cell::default(),
            reply: RefCell::default(),
            args: RefCell::default(),
            spare_capacity: TemporaryMemory::default(),
            registered: RefCell::default(),
            stops_at_watched_write: Cell::default(),
        }
    }

    /// Accounts for the spare capacity of the buffers, and shrinks them if `check` asks for that.
    /// Called between scripts.
    pub(crate) fn check_buffers(&self, check: &mut CapacityCheck) {
        check.exclude(&self.spare_capacity, |check| {
            check.visit(&mut *self.reply.borrow_mut());
            let mut args = self.args.borrow_mut();
            let (bytes, spans) = args.cleared_buffers();
            check.visit(bytes);
            check.visit(spans);
        });
    }
}
