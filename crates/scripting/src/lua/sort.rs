//! An interruptible `table.sort`.

#![expect(unsafe_code, reason = "calls the Lua C API; see the invariants in the parent module")]

use std::ffi::c_int;

use mlua_sys as ffi;

use super::frame::{Frame, LuaType, Raised};

/// Tables with up to this many elements are sorted without interruption.
const UNINTERRUPTED_SORT_MAX: usize = 1 << 16;

/// Comparing this many bytes counts as one step for [`Frame::charge_steps`].
const BYTES_PER_STEP: usize = 64;

impl Frame<'_> {
    /// Replaces the original `table.sort` on top of the stack with a wrapper that calls the host
    /// while it sorts.
    pub(crate) fn wrap_sort(&mut self) {
        let is_pushed_function =
            self.kind(-1) == LuaType::Function && self.top() as usize > self.arg_count();
        assert!(is_pushed_function, "expected a pushed function on top of the stack");
        // SAFETY: the function on top is popped as the upvalue, which frees a slot for the closure.
        unsafe { ffi::lua_pushcclosure(self.raw(), sort, 1) }
    }
}

/// Sorts with the original function, which is upvalue 1. A Lua comparator already triggers the
/// instruction hook. Otherwise, a large table is sorted with a native comparator that calls the
/// host.
unsafe extern "C-unwind" fn sort(raw: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua passes a live state with LUA_MINSTACK free slots. The original function receives
    // the arguments as if it had been called directly, and nothing here needs dropping if it raises
    // an error.
    unsafe {
        let upvalue = ffi::lua_upvalueindex(1);
        let is_long = ffi::lua_type(raw, 1) == ffi::LUA_TTABLE
            && ffi::lua_objlen(raw, 1) > UNINTERRUPTED_SORT_MAX;
        let comparator_type = ffi::lua_type(raw, 2);
        if !is_long || comparator_type > ffi::LUA_TNIL && ffi::lua_iscfunction(raw, 2) == 0 {
            return ffi::lua_tocfunction(raw, upvalue)
                .expect("the upvalue is the original sort function")(raw);
        }
        ffi::lua_settop(raw, 2);
        ffi::lua_pushvalue(raw, upvalue);
        ffi::lua_insert(raw, 1);
        ffi::lua_pushcclosure(raw, compare, 1);
        // Re-raise errors from the comparison here, where scripts expect them.
        if ffi::lua_pcall(raw, 2, 0, 0) != ffi::LUA_OK {
            ffi::lua_error(raw);
        }
        0
    }
}

/// Compares two elements with the native function in upvalue 1, or with `<` if that is nil.
unsafe extern "C-unwind" fn compare(raw: *mut ffi::lua_State) -> c_int {
    // SAFETY: as in `sort`, which calls this with two elements.
    unsafe {
        let len = |n| {
            if ffi::lua_type(raw, n) == ffi::LUA_TSTRING { ffi::lua_objlen(raw, n) } else { 0 }
        };
        let steps = 1 + len(1).min(len(2)) / BYTES_PER_STEP;
        if let Err(Raised) = Frame::new(raw).charge_steps(steps) {
            ffi::lua_error(raw);
        }
        let upvalue = ffi::lua_upvalueindex(1);
        if ffi::lua_type(raw, upvalue) == ffi::LUA_TNIL {
            let is_less = ffi::lua_lessthan(raw, 1, 2);
            ffi::lua_pushboolean(raw, is_less);
        } else {
            ffi::lua_pushvalue(raw, upvalue);
            ffi::lua_insert(raw, 1);
            ffi::lua_call(raw, 2, 1);
        }
        1
    }
}
