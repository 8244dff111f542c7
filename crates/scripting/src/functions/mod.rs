//! Functions: named scripts that are organized in libraries and persist until they are deleted.
//!
//! The top-level code of a library runs when the library is loaded, and can only register
//! functions. All workers share the result through a [`Registry`], which is immutable and replaced
//! as a whole. The Lua closures live in each worker's [`FunctionEngine`], which runs the top-level
//! code again when it first needs a library.
//!
//! These copies stay equal, because a call may not change them. A library that changes its state
//! runs in one shared engine instead. See `docs/internals/scripting.md`.

mod engine;
mod environment;
mod error;
mod library;
mod register;
mod registry;
mod shared_engine;
#[cfg(test)]
mod tests;

pub use engine::{FunctionEngine, LoadedFunction, StateChanged};
pub use error::LibraryError;
pub use library::{Function, Library, LibrarySource};
pub(crate) use register::RegisteredFunction;
pub use registry::{Registry, SharedRegistry};
pub(crate) use shared_engine::SharedEngine;
