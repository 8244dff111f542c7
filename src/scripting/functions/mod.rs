//! Functions: scripts that stay, in libraries, until somebody deletes them.
//!
//! The top level of a library's text is run once, when it is loaded, where it can do nothing but register functions.
//! What it has registered all cores know from a [`Registry`], which is never changed, only replaced as a whole. The
//! functions themselves live in the interpreter of each core, its [`Engine`]; one that comes upon a library for the first
//! time runs the text again, for itself alone.
//!
//! So variables that a library keeps for itself are each interpreter's own. Valkey, which has one, shares them
//! among all calls, and tells users not to rely on it. Nor are they given back if a call has to begin anew.

mod engine;
mod environment;
mod error;
mod library;
mod register;
mod registry;
#[cfg(test)]
mod tests;

pub use engine::{Engine, LoadedFunction};
pub use error::LibraryError;
pub use library::{Function, Library, LibraryText};
pub(in crate::scripting) use register::Registered;
pub use registry::{Functions, Registry};
