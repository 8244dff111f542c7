//! The globals of a library while it is loading: only a minimal `server` (alias `redis`) table.
//!
//! A function resolves its globals at run time through a proxy that never changes. Loading and
//! calling use different backing tables, which are swapped behind that proxy.

use tsubame_base::Identity;

use super::register::register_function;
use crate::lua::Frame;
use crate::{api, sandbox};

/// Creates the load-time globals and returns their slot in the Lua registry.
pub(super) fn create_load_globals(frame: &mut Frame<'_>) -> i32 {
    frame.push_table(0, 2);
    // A library from a file or a primary must load with either identity, and here it is an error to
    // read a missing constant.
    api::add_tables(frame, Identity::Valkey, |frame| {
        sandbox::add_function(frame, "register_function", register_function);
        sandbox::forbid_undefined_reads(frame);
    });
    sandbox::forbid_undefined_reads(frame);
    frame.pop_to_registry()
}

/// Makes the table in the registry slot `globals` the backing table of the globals.
pub(super) fn switch_globals(frame: &mut Frame<'_>, globals: i32) {
    frame.push_globals();
    let is_protected = frame.push_metatable(-1);
    assert!(is_protected, "the sandbox protects the globals");
    frame.push_registry(globals);
    frame.raw_set_field(-2, b"__index");
    frame.pop(2);
}
