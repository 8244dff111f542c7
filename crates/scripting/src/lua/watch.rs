//! Detects writes to the objects that a piece of code has left behind. `watch.h` is the part inside
//! Lua.

#![expect(unsafe_code, reason = "calls the additions to the Lua C API in `watch.h`")]

use std::ffi::c_int;

use mlua_sys as ffi;

use super::frame::Frame;
use super::state::LuaState;

unsafe extern "C" {
    fn tsubame_watch_younger(raw: *mut ffi::lua_State);
    fn tsubame_has_watched_write(raw: *mut ffi::lua_State) -> c_int;
    fn tsubame_forget_watched_write(raw: *mut ffi::lua_State);
}

impl LuaState {
    /// Calls `create`, and from then on watches the tables, functions and upvalues that it has
    /// created.
    pub(crate) fn watch_objects_of<R>(&mut self, create: impl FnOnce(&mut Self) -> R) -> R {
        let mut frame = self.frame();
        frame.push_table(0, 0);
        let boundary = frame.pop_to_registry();
        let result = create(self);
        let mut frame = self.frame();
        frame.push_registry(boundary);
        // SAFETY: a live state, with the table on top that the registry has kept alive.
        unsafe { tsubame_watch_younger(frame.raw()) };
        frame.pop(1);
        frame.free_registry(boundary);
        result
    }

    /// Returns `true` if a watched object has been written since the last call of this function.
    pub(crate) fn take_watched_write(&mut self) -> bool {
        let frame = self.frame();
        let has_write = frame.has_watched_write();
        // SAFETY: a live state.
        unsafe { tsubame_forget_watched_write(frame.raw()) };
        has_write
    }
}

impl Frame<'_> {
    pub(super) fn has_watched_write(&self) -> bool {
        // SAFETY: a live state.
        unsafe { tsubame_has_watched_write(self.raw()) != 0 }
    }
}
