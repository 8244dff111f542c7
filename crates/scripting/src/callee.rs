//! The target of an EVAL, EVALSHA or FCALL.

use std::borrow::Cow;
use std::rc::Rc;

use super::cache::LocalScript;
use super::functions::LoadedFunction;
use super::shebang::ScriptFlags;

/// A script or a function. A function can only run on the worker that looked it up.
#[derive(Debug, Clone)]
pub enum Callee {
    Script(LocalScript),
    Function(Rc<LoadedFunction>),
}

impl Callee {
    #[inline]
    pub fn flags(&self) -> ScriptFlags {
        match self {
            Self::Script(script) => script.flags,
            Self::Function(function) => function.flags,
        }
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
