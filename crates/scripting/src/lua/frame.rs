//! The arguments and the Lua stack of a native function.

#![expect(unsafe_code, reason = "calls the Lua C API; see the invariants in the parent module")]

use std::any::type_name;
use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::marker::PhantomData;
use std::mem::{align_of, needs_drop, size_of};
use std::ptr;

use mlua_sys as ffi;

use super::state::Shared;

/// A native function failed; the error value is on top of its stack.
#[derive(Debug)]
pub(crate) struct Raised;

/// Maximum nesting depth of a value in native code, which recurses on the thread's stack.
pub(crate) const NESTING_MAX: u32 = 1500;

/// Lua stack slots to reserve before descending one level into a value.
pub(crate) const NESTING_STACK_SLOTS: usize = 16;

/// Maximum source length that Lua's parser can handle without integer overflow.
const SOURCE_MAX: usize = i32::MAX as usize;

/// The number of values on top of the stack that a native function returns, or an error.
pub(crate) type LuaResult = Result<usize, Raised>;

/// The next action of a resumable native function. See [`Frame::push_resumable_function`].
pub(crate) enum NativeAction {
    /// Return this many values from the top of the stack.
    Return(usize),
    /// Call the function below this many arguments, and resume with one result on top.
    Call(usize),
    /// Index the table at this position with the key on top, honoring metamethods, and resume with
    /// the value in place of the key.
    Index(i32),
}

/// The type of a Lua value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LuaType {
    None,
    Nil,
    Boolean,
    LightUserdata,
    Number,
    String,
    Table,
    Function,
    Userdata,
    Thread,
}

/// A value that can be an argument of a command.
pub(crate) enum Scalar<'l> {
    String(&'l [u8]),
    Number(f64),
}

impl LuaType {
    fn from_raw(raw: c_int) -> LuaType {
        match raw {
            ffi::LUA_TNIL => LuaType::Nil,
            ffi::LUA_TBOOLEAN => LuaType::Boolean,
            ffi::LUA_TLIGHTUSERDATA => LuaType::LightUserdata,
            ffi::LUA_TNUMBER => LuaType::Number,
            ffi::LUA_TSTRING => LuaType::String,
            ffi::LUA_TTABLE => LuaType::Table,
            ffi::LUA_TFUNCTION => LuaType::Function,
            ffi::LUA_TUSERDATA => LuaType::Userdata,
            ffi::LUA_TTHREAD => LuaType::Thread,
            _ => LuaType::None,
        }
    }

    /// Returns the name used in error messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            LuaType::None => "no value",
            LuaType::Nil => "nil",
            LuaType::Boolean => "boolean",
            LuaType::LightUserdata | LuaType::Userdata => "userdata",
            LuaType::Number => "number",
            LuaType::String => "string",
            LuaType::Table => "table",
            LuaType::Function => "function",
            LuaType::Thread => "thread",
        }
    }
}

/// Debug information about one level of the call stack.
pub(crate) struct CallInfo {
    pub(crate) source: Vec<u8>,
    pub(crate) line: i32,
    pub(crate) is_native: bool,
}

/// The stack of one native function. Its arguments are at positions 1 to [`Frame::arg_count`] and
/// stay there, and pushed values go above them. Negative positions count from the top, as in the C
/// API.
pub(crate) struct Frame<'l> {
    raw: *mut ffi::lua_State,
    arg_count: c_int,
    call: PhantomData<&'l Cell<()>>,
}

impl<'l> Frame<'l> {
    /// Creates a frame whose arguments are the values currently on the stack.
    ///
    /// # Safety
    /// `raw` must be a live state, and no other code may pop those values while the frame is in
    /// use.
    pub(super) unsafe fn new(raw: *mut ffi::lua_State) -> Frame<'l> {
        // SAFETY: a live state, by contract.
        let arg_count = unsafe { ffi::lua_gettop(raw) };
        Frame { raw, arg_count, call: PhantomData }
    }

    pub(super) fn raw(&self) -> *mut ffi::lua_State {
        self.raw
    }

    pub(crate) fn arg_count(&self) -> usize {
        self.arg_count as usize
    }

    /// Returns the state that all frames of the interpreter share.
    pub(super) fn shared(&self) -> &'l Shared {
        let mut data: *mut c_void = ptr::null_mut();
        // SAFETY: `LuaState::new` passes the `Shared` as allocator data, and it outlives the
        // interpreter and therefore every call in it.
        unsafe {
            ffi::lua_getallocf(self.raw, &mut data);
            &*data.cast::<Shared>()
        }
    }

    /// Returns the context with which the interpreter was created.
    pub(crate) fn context(&self) -> &'l crate::context::LuaContext {
        &self.shared().context
    }

    // Reading ----------------------------------------------------------------------------------

    #[inline]
    fn check_index(&self, index: i32) {
        // The arguments are always on the stack, which often saves the call for its height.
        let exists = |depth| depth <= self.arg_count || depth <= self.top();
        assert!(
            index > 0 || index <= ffi::LUA_REGISTRYINDEX || index < 0 && exists(-index),
            "invalid stack position"
        );
    }

    /// Returns the type of the value at `index`. Positive positions refer to arguments only: a
    /// missing argument is `None`, even if values have been pushed since.
    #[inline]
    pub(crate) fn kind(&self, index: i32) -> LuaType {
        self.check_index(index);
        if index > self.arg_count {
            return LuaType::None;
        }
        // SAFETY: `lua_type` accepts any positive index, and negative ones were checked above.
        LuaType::from_raw(unsafe { ffi::lua_type(self.raw, index) })
    }

    pub(crate) fn is_nil_or_none(&self, index: i32) -> bool {
        matches!(self.kind(index), LuaType::Nil | LuaType::None)
    }

    pub(crate) fn boolean(&self, index: i32) -> bool {
        if self.kind(index) == LuaType::None {
            return false;
        }
        // SAFETY: as in `kind`.
        unsafe { ffi::lua_toboolean(self.raw, index) != 0 }
    }

    /// Returns the number at `index`, converting a numeric string.
    pub(crate) fn number(&self, index: i32) -> Option<f64> {
        let is_number = match self.kind(index) {
            // SAFETY: as in `kind`.
            LuaType::String => unsafe { ffi::lua_isnumber(self.raw, index) != 0 },
            kind => kind == LuaType::Number,
        };
        // SAFETY: as in `kind`.
        is_number.then(|| unsafe { ffi::lua_tonumber(self.raw, index) })
    }

    pub(crate) fn light_userdata(&self, index: i32) -> Option<usize> {
        (self.kind(index) == LuaType::LightUserdata)
            // SAFETY: the kind was checked.
            .then(|| unsafe { ffi::lua_touserdata(self.raw, index) } as usize)
    }

    /// Returns the string at `index`. Numbers are not converted.
    pub(crate) fn bytes(&self, index: i32) -> Option<&[u8]> {
        if self.kind(index) != LuaType::String {
            return None;
        }
        let mut len = 0;
        // SAFETY: the value is a string, which Lua does not move and the stack keeps alive. Popping
        // it requires `&mut self`, which the returned borrow prevents.
        unsafe {
            let data = ffi::lua_tolstring(self.raw, index, &mut len);
            Some(std::slice::from_raw_parts(data.cast(), len))
        }
    }

    /// Returns argument `n` as a string. A number is converted to a string in place.
    pub(crate) fn arg_bytes(&self, n: usize) -> Option<&'l [u8]> {
        if n == 0 || n > self.arg_count() {
            return None;
        }
        let mut len = 0;
        // SAFETY: the position is an argument. String arguments are never popped or replaced (see
        // `pop` and `truncate_numeric_args`), so the string lives until the native function
        // returns.
        unsafe {
            let data = ffi::lua_tolstring(self.raw, n as c_int, &mut len);
            (!data.is_null()).then(|| std::slice::from_raw_parts(data.cast(), len))
        }
    }

    /// Returns the length of the string or table at `index`, like Lua's `#` operator.
    pub(crate) fn len(&self, index: i32) -> usize {
        if self.kind(index) == LuaType::None {
            return 0;
        }
        // SAFETY: as in `kind`; metamethods are not consulted.
        unsafe { ffi::lua_objlen(self.raw, index) }
    }

    /// Returns the number of values on the stack.
    pub(crate) fn top(&self) -> i32 {
        // SAFETY: a live state.
        unsafe { ffi::lua_gettop(self.raw) }
    }

    // Pushing ----------------------------------------------------------------------------------

    /// Grows the stack for `count` more values and returns `false` if that is impossible. Call this
    /// before pushing more than a few values.
    pub(crate) fn check_stack(&self, count: usize) -> bool {
        // SAFETY: a live state. Growing the stack can only raise an error for lack of memory, which
        // the allocator never reports.
        c_int::try_from(count).is_ok_and(|n| unsafe { ffi::lua_checkstack(self.raw, n) != 0 })
    }

    #[inline]
    fn reserve(&self) {
        // SAFETY: a live state.
        let top = unsafe { ffi::lua_gettop(self.raw) };
        // Lua guarantees LUA_MINSTACK free slots above the arguments.
        if top - self.arg_count >= ffi::LUA_MINSTACK - 4 {
            let check_stack = self.check_stack(4) || self.check_stack(1);
            assert!(check_stack, "the Lua stack is full; call check_stack before nesting");
        }
    }

    pub(crate) fn push_nil(&self) {
        self.reserve();
        // SAFETY: a stack slot is reserved.
        unsafe { ffi::lua_pushnil(self.raw) }
    }

    pub(crate) fn push_boolean(&self, value: bool) {
        self.reserve();
        // SAFETY: a stack slot is reserved.
        unsafe { ffi::lua_pushboolean(self.raw, value.into()) }
    }

    pub(crate) fn push_number(&self, value: f64) {
        self.reserve();
        // SAFETY: a stack slot is reserved.
        unsafe { ffi::lua_pushnumber(self.raw, value) }
    }

    pub(crate) fn push_bytes(&self, value: &[u8]) {
        self.reserve();
        // SAFETY: a stack slot is reserved, and Lua copies the bytes. It fails only for a length
        // near `usize::MAX`, which no slice has.
        unsafe { ffi::lua_pushlstring_(self.raw, value.as_ptr().cast(), value.len()) }
    }

    pub(crate) fn push_light_userdata(&self, value: usize) {
        self.reserve();
        // SAFETY: a stack slot is reserved, and the pointer is never dereferenced.
        unsafe { ffi::lua_pushlightuserdata(self.raw, value as *mut c_void) }
    }

    /// Pushes a copy of the value at `index`.
    pub(crate) fn push_copy(&self, index: i32) {
        self.reserve();
        self.check_index(index);
        // SAFETY: a stack slot is reserved, and the position exists.
        unsafe {
            if index > self.arg_count {
                ffi::lua_pushnil(self.raw);
            } else {
                ffi::lua_pushvalue(self.raw, index);
            }
        }
    }

    pub(crate) fn push_table(&self, array_len: usize, field_count: usize) {
        self.reserve();
        let clamp = |n: usize| c_int::try_from(n.min(1 << 24)).unwrap_or(0);
        // SAFETY: a stack slot is reserved. The sizes are hints, clamped so that Lua cannot reject
        // them.
        unsafe { ffi::lua_createtable(self.raw, clamp(array_len), clamp(field_count)) }
    }

    /// Pops `upvalue_count` values and pushes a native function with them as upvalues.
    ///
    /// `function` must be a function item or a closure that captures nothing.
    pub(crate) fn push_function<F>(&mut self, _function: F, upvalue_count: usize)
    where
        F: Fn(&mut Frame<'_>) -> LuaResult + Copy + 'static,
    {
        const { assert!(size_of::<F>() == 0) };
        self.reserve();
        self.check_pop(upvalue_count);
        // SAFETY: the upvalues exist and a stack slot is reserved. The trampoline needs no data,
        // since F is zero-sized.
        unsafe { ffi::lua_pushcclosure(self.raw, trampoline::<F>, upvalue_count as c_int) }
    }

    /// Pushes a `pcall` implementation: it calls its first argument with the others and returns
    /// true and the results. On an error, it returns the results of the handler `F`, which receives
    /// the error as its only argument.
    ///
    /// The arguments are not copied, so it accepts as many as Lua's own `pcall`.
    pub(crate) fn push_protected_call<F>(&mut self, _on_error: F)
    where
        F: Fn(&mut Frame<'_>) -> LuaResult + Copy + 'static,
    {
        const { assert!(size_of::<F>() == 0) };
        self.reserve();
        // SAFETY: a stack slot is reserved. The trampoline needs no data, since F is zero-sized.
        unsafe { ffi::lua_pushcclosure(self.raw, pcall_trampoline::<F>, 0) }
    }

    /// Pushes a native function that calls back into Lua by returning a [`NativeAction`], and is
    /// called again afterwards.
    ///
    /// Unlike with [`Frame::protected_call`], errors propagate directly, so the error handler sees
    /// where they were raised. `function` keeps its state in an `S`, which is discarded without
    /// being dropped on an error.
    pub(crate) fn push_resumable_function<S, F>(&mut self, _function: F)
    where
        S: Copy + 'static,
        F: Fn(&mut Frame<'_>, &mut Option<S>) -> Result<NativeAction, Raised> + Copy + 'static,
    {
        const { assert!(size_of::<F>() == 0) };
        self.reserve();
        // SAFETY: a stack slot is reserved. The trampoline needs no data, since F is zero-sized.
        unsafe { ffi::lua_pushcclosure(self.raw, resumable_trampoline::<S, F>, 0) }
    }

    /// Pushes a userdata that contains `value`, for use with [`Frame::upvalue`].
    pub(crate) fn push_userdata<T: Copy + 'static>(&self, value: T) {
        const { assert!(!needs_drop::<T>() && align_of::<T>() <= 8) };
        self.reserve();
        // SAFETY: Lua returns a fresh block of that size, aligned for any basic type.
        unsafe {
            ffi::lua_newuserdata(self.raw, size_of::<T>()).cast::<T>().write(value);
        }
    }

    /// Returns the value in the userdata that is upvalue `n` of the running function.
    pub(crate) fn upvalue<T: Copy + 'static>(&self, n: usize) -> &'l Cell<T> {
        let index = ffi::lua_upvalueindex(n as c_int);
        // SAFETY: the type and size of any upvalue may be queried.
        let (kind, len) =
            unsafe { (ffi::lua_type(self.raw, index), ffi::lua_objlen(self.raw, index)) };
        assert!(kind == ffi::LUA_TUSERDATA && len == size_of::<T>(), "{}", type_name::<T>());
        // SAFETY: `push_userdata` wrote a T to this userdata. Scripts cannot create or modify one,
        // or access the upvalues of a native function. It lives while the function runs.
        unsafe { &*ffi::lua_touserdata(self.raw, index).cast::<Cell<T>>() }
    }

    /// Returns upvalue `n` of the running function as a string.
    pub(crate) fn upvalue_bytes(&self, n: usize) -> Option<&'l [u8]> {
        let index = ffi::lua_upvalueindex(n as c_int);
        let mut len = 0;
        // SAFETY: any upvalue may be read as a string. It lives while the function runs, since only
        // numeric upvalues are ever replaced.
        unsafe {
            let data = ffi::lua_tolstring(self.raw, index, &mut len);
            (!data.is_null()).then(|| std::slice::from_raw_parts(data.cast(), len))
        }
    }

    /// Returns upvalue `n` of the running function as a number, or 0 if it is not one.
    pub(crate) fn upvalue_number(&self, n: usize) -> f64 {
        // SAFETY: any upvalue may be read as a number.
        unsafe { ffi::lua_tonumber(self.raw, ffi::lua_upvalueindex(n as c_int)) }
    }

    /// Replaces the numeric upvalue `n` of the running function.
    pub(crate) fn set_upvalue_number(&self, n: usize, number: f64) {
        let index = ffi::lua_upvalueindex(n as c_int);
        // SAFETY: the type of any upvalue may be queried.
        assert!(unsafe { ffi::lua_type(self.raw, index) } == ffi::LUA_TNUMBER, "not a number");
        self.push_number(number);
        // SAFETY: the new number is on top, and the old one cannot be borrowed.
        unsafe { ffi::lua_replace(self.raw, index) }
    }

    /// Pushes upvalue `n` of the running function.
    pub(crate) fn push_upvalue(&self, n: usize) {
        self.reserve();
        // SAFETY: a stack slot is reserved, and a missing upvalue is read as nil.
        unsafe {
            let index = ffi::lua_upvalueindex(n as c_int);
            if ffi::lua_type(self.raw, index) == ffi::LUA_TNONE {
                ffi::lua_pushnil(self.raw);
            } else {
                ffi::lua_pushvalue(self.raw, index);
            }
        }
    }

    /// Pushes the table of globals.
    pub(crate) fn push_globals(&self) {
        self.reserve();
        // SAFETY: a stack slot is reserved.
        unsafe { ffi::lua_pushvalue(self.raw, ffi::LUA_GLOBALSINDEX) }
    }

    /// Pops a table and installs it as the globals of this Lua thread.
    pub(crate) fn pop_globals(&mut self) {
        assert!(self.kind(-1) == LuaType::Table);
        self.check_pop(1);
        // SAFETY: a table is on top.
        unsafe { ffi::lua_replace(self.raw, ffi::LUA_GLOBALSINDEX) }
    }

    /// Pushes the value in a slot of the Lua registry, which scripts cannot access.
    pub(crate) fn push_registry(&self, slot: i32) {
        self.reserve();
        // SAFETY: a stack slot is reserved, and the registry is a table.
        unsafe { ffi::lua_rawgeti_(self.raw, ffi::LUA_REGISTRYINDEX, slot) }
    }

    /// Pops a value into the registry and returns its slot.
    pub(crate) fn pop_to_registry(&mut self) -> i32 {
        self.check_pop(1);
        // SAFETY: the value exists.
        unsafe { ffi::luaL_ref(self.raw, ffi::LUA_REGISTRYINDEX) }
    }

    pub(crate) fn free_registry(&self, slot: i32) {
        // SAFETY: luaL_unref accepts any slot.
        unsafe { ffi::luaL_unref(self.raw, ffi::LUA_REGISTRYINDEX, slot) }
    }

    // Tables -----------------------------------------------------------------------------------

    fn check_table(&self, index: i32) {
        assert!(self.kind(index) == LuaType::Table, "not a table");
    }

    /// Pops a key and pushes its value in the table at `index`.
    pub(crate) fn raw_get(&mut self, index: i32) {
        self.check_table(index);
        self.check_pop(1);
        // SAFETY: a table, and a key on top.
        unsafe { ffi::lua_rawget_(self.raw, index) }
    }

    /// Pushes the field `name` of the table at `index`.
    pub(crate) fn raw_get_field(&mut self, index: i32, name: &[u8]) {
        self.push_bytes(name);
        let index = if index < 0 && index > ffi::LUA_REGISTRYINDEX { index - 1 } else { index };
        self.raw_get(index);
    }

    /// Pushes item `n` of the table at `index`.
    pub(crate) fn raw_get_item(&self, index: i32, n: i32) {
        self.check_table(index);
        self.reserve();
        // SAFETY: the value is a table, and a stack slot is reserved.
        unsafe { ffi::lua_rawgeti_(self.raw, index, n) }
    }

    /// Pops a value and a key and stores them in the table at `index`. Panics if the key is nil or
    /// NaN.
    pub(crate) fn raw_set(&mut self, index: i32) {
        self.check_table(index);
        self.check_pop(2);
        // Lua would raise an error for these keys.
        let key_is_valid = match self.kind(-2) {
            LuaType::Nil | LuaType::None => false,
            LuaType::Number => self.number(-2).is_some_and(|n| !n.is_nan()),
            _ => true,
        };
        assert!(key_is_valid, "table key is nil or NaN");
        // SAFETY: a table, a valid key and a value.
        unsafe { ffi::lua_rawset(self.raw, index) }
    }

    /// Pops a value into the field `name` of the table at `index`.
    pub(crate) fn raw_set_field(&mut self, index: i32, name: &[u8]) {
        self.check_table(index);
        self.check_pop(1);
        self.push_bytes(name);
        // SAFETY: two values on top.
        unsafe { ffi::lua_insert(self.raw, -2) };
        let index = if index < 0 && index > ffi::LUA_REGISTRYINDEX { index - 1 } else { index };
        // SAFETY: a table, a string key and a value.
        unsafe { ffi::lua_rawset(self.raw, index) }
    }

    /// Pops a value into item `n` of the table at `index`.
    pub(crate) fn raw_set_item(&mut self, index: i32, n: i32) {
        self.check_table(index);
        self.check_pop(1);
        // SAFETY: a table, and a value on top.
        unsafe { ffi::lua_rawseti_(self.raw, index, n) }
    }

    /// Stores `items` in the table at a slot of the registry, at the indexes from 1 on. Returns
    /// `true` if the table then has no other entry and no metatable, and is traversed in order.
    pub(crate) fn overwrite_list(&self, slot: i32, items: &[&[u8]]) -> bool {
        self.push_registry(slot);
        // SAFETY: `push_registry` has reserved room for three values. The first is checked to be a
        // table, which is not modified while it is traversed.
        unsafe {
            let (raw, table) = (self.raw, ffi::lua_gettop(self.raw));
            assert!(ffi::lua_type(raw, table) == ffi::LUA_TTABLE, "not a table");
            for (item, n) in items.iter().zip(1..) {
                ffi::lua_pushlstring_(raw, item.as_ptr().cast(), item.len());
                ffi::lua_rawseti_(raw, table, n);
            }
            // A string key that converts to the right number would be one entry too many.
            let is_next = |n: usize| {
                ffi::lua_next(raw, table) != 0 && {
                    ffi::lua_settop(raw, table + 1);
                    ffi::lua_tonumber(raw, table + 1) == n as f64
                }
            };
            ffi::lua_pushnil(raw);
            let is_plain = (1..=items.len()).all(is_next)
                && ffi::lua_next(raw, table) == 0
                && ffi::lua_getmetatable(raw, table) == 0;
            ffi::lua_settop(raw, table - 1);
            is_plain
        }
    }

    /// Returns the argument `n` if it is a string or a number.
    #[inline]
    pub(crate) fn scalar_arg(&self, n: usize) -> Option<Scalar<'l>> {
        match self.kind(n as c_int) {
            LuaType::String => self.arg_bytes(n).map(Scalar::String),
            LuaType::Number => {
                // SAFETY: `kind` has checked the position.
                Some(Scalar::Number(unsafe { ffi::lua_tonumber(self.raw, n as c_int) }))
            }
            _ => None,
        }
    }

    /// Pops a key and pushes the next key and its value. At the end, pushes nothing and returns
    /// `false`. The key must come from this table, or be nil to start.
    pub(crate) fn next(&mut self, index: i32) -> bool {
        self.check_table(index);
        self.check_pop(1);
        self.reserve();
        // SAFETY: a table and one of its keys. Native code does not modify a table while iterating
        // over it.
        unsafe { ffi::lua_next(self.raw, index) != 0 }
    }

    /// Pushes the metatable of the value at `index`. Pushes nothing and returns `false` if it has
    /// none.
    pub(crate) fn push_metatable(&self, index: i32) -> bool {
        self.reserve();
        self.check_index(index);
        // SAFETY: a stack slot is reserved.
        unsafe { ffi::lua_getmetatable(self.raw, index) != 0 }
    }

    /// Pops a table (or nil) and makes it the metatable of the value at `index`.
    pub(crate) fn pop_metatable(&mut self, index: i32) {
        assert!(matches!(self.kind(-1), LuaType::Table | LuaType::Nil), "not a metatable");
        self.check_index(index);
        self.check_pop(1);
        // SAFETY: a table or nil is on top.
        unsafe { ffi::lua_setmetatable(self.raw, index) };
    }

    // The stack --------------------------------------------------------------------------------

    #[inline]
    fn check_pop(&self, count: usize) {
        // SAFETY: a live state.
        let top = unsafe { ffi::lua_gettop(self.raw) };
        assert!((top - self.arg_count) as usize >= count, "cannot pop arguments");
    }

    pub(crate) fn pop(&mut self, count: usize) {
        self.check_pop(count);
        // SAFETY: at least `count` values are above the arguments.
        unsafe { ffi::lua_settop(self.raw, -(count as c_int) - 1) }
    }

    /// Pops values until the stack has the size `top`, as returned earlier by [`Frame::top`].
    pub(crate) fn pop_to(&mut self, top: i32) {
        assert!(top >= self.arg_count && top <= self.top());
        // SAFETY: `top` is between the argument count and the current top.
        unsafe { ffi::lua_settop(self.raw, top) }
    }

    /// Drops the arguments after the first `count` to free stack space for results, if they are all
    /// numbers or nil. A string may still be borrowed. Must be called before anything is pushed.
    pub(crate) fn truncate_numeric_args(&mut self, count: usize) {
        assert!(self.top() == self.arg_count, "values were pushed above the arguments");
        let kept = count as c_int;
        if ((kept + 1)..=self.arg_count)
            .all(|n| matches!(self.kind(n), LuaType::Number | LuaType::Nil))
        {
            self.arg_count = self.arg_count.min(kept);
            // SAFETY: the stack only shrinks, and the dropped values cannot be borrowed.
            unsafe { ffi::lua_settop(self.raw, self.arg_count) }
        }
    }

    /// Removes the value at `index`, a negative position above the arguments.
    pub(crate) fn remove(&mut self, index: i32) {
        assert!(index < 0);
        self.check_pop(index.unsigned_abs() as usize);
        // SAFETY: the position exists and is not an argument.
        unsafe { ffi::lua_remove(self.raw, index) }
    }

    /// Moves the top value down to `index`, a negative position above the arguments.
    pub(crate) fn insert(&mut self, index: i32) {
        assert!(index < 0);
        self.check_pop(index.unsigned_abs() as usize);
        // SAFETY: the position exists and is not an argument.
        unsafe { ffi::lua_insert(self.raw, index) }
    }

    // Calls and errors -------------------------------------------------------------------------

    /// Calls the function below the top `arg_count` values in protected mode. The function and its
    /// arguments are replaced with the results, or with the error value.
    pub(crate) fn protected_call(&mut self, arg_count: usize) -> Result<(), Raised> {
        self.check_pop(arg_count + 1);
        // SAFETY: the function and its arguments are on the stack, and this call catches all
        // errors.
        let status = unsafe { ffi::lua_pcall(self.raw, arg_count as c_int, ffi::LUA_MULTRET, 0) };
        if status == ffi::LUA_OK { Ok(()) } else { Err(Raised) }
    }

    /// Compiles source code and pushes the function, or the error message.
    ///
    /// The garbage collector is stopped meanwhile, because the Lua 5.1 parser does not anchor the
    /// chunk name at first (CVE-2025-49844). The source length is limited, because the parser's
    /// count of `=` in a long bracket can overflow (CVE-2025-46819).
    pub(crate) fn load(&mut self, source: &[u8], name: &CStr) -> Result<(), Raised> {
        self.reserve();
        if source.len() > SOURCE_MAX {
            self.push_bytes(b"chunk too long");
            return Err(Raised);
        }
        // SAFETY: a live state. Lua reads the buffer during the call only; errors are returned.
        let status = unsafe {
            ffi::lua_gc(self.raw, ffi::LUA_GCSTOP, 0);
            let (text, len) = (source.as_ptr().cast(), source.len());
            let status = ffi::luaL_loadbuffer(self.raw, text, len, name.as_ptr());
            ffi::lua_gc(self.raw, ffi::LUA_GCRESTART, 0);
            status
        };
        if status == ffi::LUA_OK { Ok(()) } else { Err(Raised) }
    }

    /// Returns the function at `level` of the call stack: 0 is this native function, and 1 its
    /// caller.
    pub(crate) fn call_info(&self, level: i32) -> Option<CallInfo> {
        self.reserve();
        // SAFETY: `lua_Debug` is plain data that `lua_getstack` and `lua_getinfo` fill in. Its
        // strings live while the function is active, and are copied here.
        unsafe {
            let mut debug = std::mem::zeroed::<ffi::lua_Debug>();
            if ffi::lua_getstack(self.raw, level, &mut debug) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.raw, c"nSl".as_ptr(), &mut debug);
            Some(CallInfo {
                source: c_bytes(debug.source).to_vec(),
                line: debug.currentline,
                is_native: c_bytes(debug.what) == b"C",
            })
        }
    }

    /// Pushes an error message that starts with the position of the caller, like `luaL_error`.
    pub(crate) fn raise(&self, message: impl AsRef<[u8]>) -> Raised {
        self.raise_at(1, message.as_ref())
    }

    /// Pushes an error message that starts with the position of the function at `level`.
    pub(crate) fn raise_at(&self, level: i32, message: &[u8]) -> Raised {
        self.reserve_for_error();
        // SAFETY: luaL_where pushes one string.
        unsafe { ffi::luaL_where(self.raw, level) };
        let mut text = self.bytes(-1).unwrap_or_default().to_vec();
        text.extend_from_slice(message);
        self.push_bytes(&text);
        Raised
    }

    /// Pushes an error message without a position.
    pub(crate) fn raise_plain(&self, message: impl AsRef<[u8]>) -> Raised {
        self.reserve_for_error();
        self.push_bytes(message.as_ref());
        Raised
    }

    /// If the stack is full, drops everything that the function has pushed. Only the error is
    /// needed.
    fn reserve_for_error(&self) {
        if !self.check_stack(4) {
            // SAFETY: the arguments stay, and the values above them are no longer referred to by
            // position.
            unsafe { ffi::lua_settop(self.raw, self.arg_count) };
        }
        self.reserve();
    }

    /// Pushes the error `bad argument #n to 'function' (message)`.
    pub(crate) fn arg_error(&self, n: usize, message: &str) -> Raised {
        let (mut n, mut is_self) = (n, false);
        let mut name = b"?".to_vec();
        // SAFETY: as in `call_info`.
        unsafe {
            let mut debug = std::mem::zeroed::<ffi::lua_Debug>();
            if ffi::lua_getstack(self.raw, 0, &mut debug) == 0 {
                return self.raise(format!("bad argument #{n} ({message})"));
            }
            ffi::lua_getinfo(self.raw, c"n".as_ptr(), &mut debug);
            if !debug.name.is_null() {
                name = c_bytes(debug.name).to_vec();
            }
            if c_bytes(debug.namewhat) == b"method" {
                n = n.wrapping_sub(1); // `self` is not counted
                is_self = n == 0;
            }
        }
        let name = String::from_utf8_lossy(&name).into_owned();
        if is_self {
            return self.raise(format!("calling '{name}' on bad self ({message})"));
        }
        self.raise(format!("bad argument #{n} to '{name}' ({message})"))
    }

    pub(crate) fn type_error(&self, n: usize, expected: &str) -> Raised {
        let got = self.kind(n as i32).name();
        self.arg_error(n, &format!("{expected} expected, got {got}"))
    }

    pub(crate) fn check_number(&self, n: usize) -> Result<f64, Raised> {
        self.number(n as i32).ok_or_else(|| self.type_error(n, "number"))
    }

    /// Returns argument `n` as an integer, truncated like a C cast.
    pub(crate) fn check_integer(&self, n: usize) -> Result<i64, Raised> {
        self.check_number(n).map(truncate)
    }

    pub(crate) fn check_bytes(&self, n: usize) -> Result<&'l [u8], Raised> {
        self.arg_bytes(n).ok_or_else(|| self.type_error(n, "string"))
    }

    pub(crate) fn check_table_arg(&self, n: usize) -> Result<(), Raised> {
        if self.kind(n as i32) == LuaType::Table {
            Ok(())
        } else {
            Err(self.type_error(n, "table"))
        }
    }
}

/// Converts a double to an integer like a C cast on x86-64: out-of-range values become `i64::MIN`.
pub(crate) fn truncate(number: f64) -> i64 {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if (-LIMIT..LIMIT).contains(&number) { number as i64 } else { i64::MIN }
}

/// Returns the bytes of a C string, or an empty slice for a null pointer.
///
/// # Safety
/// `data` must be null or a C string that lives for `'a`.
unsafe fn c_bytes<'a>(data: *const c_char) -> &'a [u8] {
    if data.is_null() {
        return b"";
    }
    // SAFETY: a C string, by contract.
    unsafe { CStr::from_ptr(data) }.to_bytes()
}

/// The C function for [`Frame::push_protected_call`].
unsafe extern "C-unwind" fn pcall_trampoline<F>(raw: *mut ffi::lua_State) -> c_int
where
    F: Fn(&mut Frame<'_>) -> LuaResult + Copy + 'static,
{
    // SAFETY: Lua passes a live state whose stack holds the arguments and has LUA_MINSTACK free
    // slots. No `Frame` exists yet, so no borrowed argument is popped.
    unsafe {
        let arg_count = ffi::lua_gettop(raw);
        ffi::lua_pushboolean(raw, 1);
        if arg_count == 0 {
            // Without arguments, Valkey calls its own first result and so reports an attempt to
            // call a boolean.
            ffi::lua_pushboolean(raw, 1);
        } else {
            ffi::lua_insert(raw, 1);
        }
        if ffi::lua_pcall(raw, (arg_count - 1).max(0), ffi::LUA_MULTRET, 0) == ffi::LUA_OK {
            return ffi::lua_gettop(raw);
        }
        ffi::lua_replace(raw, 1);
        trampoline::<F>(raw)
    }
}

/// The C function for a native function. It owns nothing when it raises an error.
unsafe extern "C-unwind" fn trampoline<F>(raw: *mut ffi::lua_State) -> c_int
where
    F: Fn(&mut Frame<'_>) -> LuaResult + Copy + 'static,
{
    // SAFETY: F is zero-sized (checked where it is pushed), so any aligned pointer is a reference
    // to it.
    let function = unsafe { ptr::NonNull::<F>::dangling().as_ref() };
    // SAFETY: Lua passes a live state whose stack holds the arguments.
    let mut frame = unsafe { Frame::new(raw) };
    match function(&mut frame) {
        Ok(count) => {
            assert!(count <= frame.top() as usize, "result count exceeds the stack size");
            count as c_int
        }
        // SAFETY: the error value is on top, and nothing here needs dropping.
        Err(Raised) => unsafe { ffi::lua_error(raw) },
    }
}

/// The C function for [`Frame::push_resumable_function`]. It owns only plain data, so errors may
/// unwind through it.
unsafe extern "C-unwind" fn resumable_trampoline<S, F>(raw: *mut ffi::lua_State) -> c_int
where
    S: Copy + 'static,
    F: Fn(&mut Frame<'_>, &mut Option<S>) -> Result<NativeAction, Raised> + Copy + 'static,
{
    // SAFETY: as in `trampoline`.
    let function = unsafe { ptr::NonNull::<F>::dangling().as_ref() };
    // SAFETY: as in `trampoline`.
    let mut frame = unsafe { Frame::new(raw) };
    let mut state = None;
    loop {
        match function(&mut frame, &mut state) {
            Ok(NativeAction::Return(count)) => {
                frame.check_pop(count);
                return count as c_int;
            }
            Ok(NativeAction::Call(arg_count)) => {
                frame.check_pop(arg_count + 1);
                // SAFETY: function and arguments are on the stack, and nothing here needs dropping.
                unsafe { ffi::lua_call(raw, arg_count as c_int, 1) }
            }
            Ok(NativeAction::Index(table)) => {
                frame.check_table(table);
                frame.check_pop(1);
                // SAFETY: a table, and a key on top; nothing here needs dropping.
                unsafe { ffi::lua_gettable_(raw, table) }
            }
            // SAFETY: the error value is on top, and nothing here needs dropping.
            Err(Raised) => unsafe { ffi::lua_error(raw) },
        }
    }
}
