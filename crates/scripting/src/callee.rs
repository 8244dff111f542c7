//! The target of an EVAL, EVALSHA or FCALL.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::cache::LocalScript;
use super::functions::{LoadedFunction, SharedRegistry};
use super::shebang::ScriptFlags;

/// A script or a function. A function can only run on the worker that looked it up.
#[derive(Debug, Clone)]
pub enum Callee {
    Script(LocalScript),
    Function(Rc<LoadedFunction>),
}

/// Whether the runs of a script or function have called keyspace-wide commands, such as `DBSIZE`.
#[derive(Debug, Default)]
pub struct KeyspaceUse {
    has_run_with: AtomicBool,
    has_run_without: AtomicBool,
}

impl KeyspaceUse {
    /// Returns `true` if there have been runs, and each has called one.
    #[inline]
    pub fn is_expected(&self) -> bool {
        self.has_run_with.load(Relaxed) && !self.has_run_without.load(Relaxed)
    }

    /// Records a complete run.
    #[inline]
    pub fn record(&self, has_called: bool) {
        let flag = if has_called { &self.has_run_with } else { &self.has_run_without };
        // Most runs only read the shared cache line.
        if !flag.load(Relaxed) {
            flag.store(true, Relaxed);
        }
    }
}

impl Callee {
    #[inline]
    pub fn flags(&self) -> ScriptFlags {
        match self {
            Self::Script(script) => script.flags,
            Self::Function(function) => function.flags,
        }
    }

    #[inline]
    pub fn keyspace_use(&self) -> &KeyspaceUse {
        match self {
            Self::Script(script) => &script.keyspace_use,
            Self::Function(function) => &function.keyspace_use,
        }
    }

    /// Returns `true` for a function whose library has changed its state. It needs the barrier.
    #[inline]
    pub fn is_stateful(&self) -> bool {
        matches!(self, Self::Function(function) if function.is_stateful())
    }

    /// Returns `true` for a function whose library has been replaced or deleted since the lookup.
    pub fn is_outdated(&self, functions: &SharedRegistry) -> bool {
        matches!(self, Self::Function(function) if function.is_outdated(functions))
    }

    /// Returns the name of the function or the digest of the script.
    pub fn name(&self) -> Cow<'_, str> {
        match self {
            Self::Script(script) => script.digest.to_hex().into(),
            Self::Function(function) => (&*function.name).into(),
        }
    }

    pub fn is_function(&self) -> bool {
        matches!(self, Self::Function(_))
    }
}
