//! A safe wrapper around the Lua C API.
//!
//! [`LuaState`] owns one interpreter. [`Frame`] is the view of a native function: its arguments and
//! the stack above them. This module is the only user of the C API, and it maintains two
//! invariants:
//!
//! - No Lua error is raised while Rust values that need dropping are alive. Lua raises errors with
//!   `longjmp`, which runs no destructors. A native function therefore *returns* [`Raised`], and a
//!   trampoline that owns nothing raises the error. The operations of a [`Frame`] cannot raise
//!   errors themselves: they are raw (no metamethods), their keys are checked, and the allocator
//!   never reports failure.
//! - A slice of an argument is valid for the whole call, because arguments are never popped. Every
//!   pop checks this.
//!
//! This module does not know about commands, replies or scripts.

mod bytecode;
mod frame;
mod heap;
mod sort;
mod state;
mod watch;

pub(super) use frame::{
    Frame, LuaResult, LuaType, NESTING_MAX, NESTING_STACK_SLOTS, NativeAction, Raised, Scalar,
    truncate,
};
pub(super) use state::{FunctionRef, LuaState};
