//! Keeps scripts from attaching finalizers to the userdata that `newproxy` creates.
//!
//! Lua 5.1 runs a finalizer at any allocation, with hooks disabled. That can be outside a protected
//! call, where an error aborts the process, or inside the script of another user. `SCRIPT KILL`
//! could not interrupt it either.
//!
//! A script therefore never receives the metatable of a userdata. It receives a *view*, which
//! forwards all reads and writes to the metatable, except for the `__gc` field.

use super::lua::{Frame, LuaResult, LuaType};
use super::sandbox::check_key;

/// The light userdata under which a metatable stores its view. Scripts cannot create this key.
const VIEW_KEY: usize = 1;

/// Replaces the metatable on top of the stack with its view.
pub(super) fn replace_with_view(frame: &mut Frame<'_>) {
    frame.push_light_userdata(VIEW_KEY);
    frame.raw_get(-2);
    if frame.is_nil_or_none(-1) {
        frame.pop(1);
        frame.push_table(0, 0);
        frame.push_table(0, 3); // metatable, view, metatable of the view
        frame.push_copy(-3);
        frame.raw_set_field(-2, b"__index");
        frame.push_copy(-3);
        frame.push_function(write_field, 1);
        frame.raw_set_field(-2, b"__newindex");
        frame.push_boolean(false);
        frame.raw_set_field(-2, b"__metatable");
        frame.pop_metatable(-2); // metatable, view
        frame.push_light_userdata(VIEW_KEY);
        frame.push_copy(-2);
        frame.raw_set(-4);
    }
    frame.remove(-2);
}

/// The `__newindex` function of a view. Upvalue 1 is the metatable.
fn write_field(frame: &mut Frame<'_>) -> LuaResult {
    check_key(frame, 2)?;
    if frame.kind(2) == LuaType::String && frame.bytes(2) == Some(b"__gc") {
        // The script can read the field back from the view, but the collector does not see it.
        frame.push_copy(1);
    } else {
        frame.push_upvalue(1);
    }
    frame.push_copy(2);
    frame.push_copy(3);
    frame.raw_set(-3);
    Ok(0)
}
