//! Functions: named scripts that are organized in libraries and persist until they are deleted.
//!
//! The top-level code of a library runs when the library is loaded, and can only register
//! functions. All workers share the result through a [`Registry`], which is immutable and replaced
//! as a whole. The Lua closures live in each worker's [`FunctionEngine`], which runs the top-level
//! code again when it first needs a library.
//!
//! Variables that a library keeps between calls are therefore private to one interpreter. Valkey
//! has a single interpreter and shares them among all calls, but tells users not to rely on that.
//! They are also not rolled back when a call restarts.

mod engine;
mod environment;
mod error;
mod library;
mod register;
mod registry;
#[cfg(test)]
mod tests;

pub use engine::{FunctionEngine, LoadedFunction};
pub use error::LibraryError;
pub use library::{Function, Library, LibrarySource};
pub(crate) use register::RegisteredFunction;
pub use registry::{Registry, SharedRegistry};
