//! A Lua interpreter: memory management, compilation and calls.

#![expect(unsafe_code, reason = "calls the Lua C API; see the invariants in the parent module")]

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::ptr::NonNull;
use std::time::{Duration, Instant};

use mlua_sys as ffi;
use tsubame_base::sys::CapacityCheck;

use super::bytecode;
use super::frame::{Frame, LuaResult, LuaType, Raised};
use super::heap::Heap;
use crate::context::LuaContext;
use crate::host::{Interrupt, ScriptHost};

/// Number of VM instructions between calls to the host's `tick`.
const INSTRUCTIONS_PER_TICK: c_int = 1000;

/// A collection starts once the garbage may exceed the live data by this many bytes. With a larger
/// value, the working set of scripts would not fit in the CPU core's private caches.
const GARBAGE_MIN: usize = 64 << 10;

/// The size of one incremental GC step, in kilobytes. The clock is checked between steps.
const GC_STEP_KB: c_int = 64;

/// The per-interpreter state that every frame can access.
pub(super) struct Shared {
    pub(super) context: LuaContext,
    heap: Heap,
    /// The host of the current call. It is taken out while in use, so it is never borrowed twice.
    host: Cell<Option<NonNull<dyn ScriptHost>>>,
    /// Work done by native functions since the last tick. See [`Frame::charge_steps`].
    steps: Cell<usize>,
}

/// A reference to a function in the Lua registry of one interpreter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FunctionRef(i32);

/// A Lua interpreter.
pub(crate) struct LuaState {
    raw: NonNull<ffi::lua_State>,
    shared: NonNull<Shared>,
    error_handler: Option<FunctionRef>,
    /// The heap size after the last collection.
    live_bytes: usize,
    /// Set while another GC cycle may free more memory. A cycle misses objects that become garbage
    /// while it runs, and shrinks the string table by at most half.
    is_collecting: bool,
}

impl LuaState {
    /// Creates an interpreter with only the base, table, string, math and os libraries.
    pub(crate) fn new(context: LuaContext) -> LuaState {
        let shared = Box::new(Shared {
            context,
            heap: Heap::default(),
            host: Cell::new(None),
            steps: Cell::new(0),
        });
        let shared = NonNull::from(Box::leak(shared));
        // SAFETY: `allocate` follows lua_Alloc's contract, and its data outlives the interpreter.
        let raw = unsafe { ffi::lua_newstate(allocate, shared.as_ptr().cast()) };
        let raw = NonNull::new(raw).expect("the allocator never returns null");
        // SAFETY: a fresh state. Each library is opened as documented, by a call with its name.
        // That can only fail for lack of memory, which the allocator never reports.
        unsafe {
            ffi::lua_atpanic(raw.as_ptr(), on_panic);
            for (name, open) in [
                (c"", ffi::luaopen_base as ffi::lua_CFunction),
                (c"table", ffi::luaopen_table),
                (c"string", ffi::luaopen_string),
                (c"math", ffi::luaopen_math),
                (c"os", ffi::luaopen_os),
            ] {
                ffi::lua_pushcclosure(raw.as_ptr(), open, 0);
                ffi::lua_pushstring_(raw.as_ptr(), name.as_ptr());
                ffi::lua_call(raw.as_ptr(), 1, 0);
            }
        }
        LuaState { raw, shared, error_handler: None, live_bytes: 0, is_collecting: false }
    }

    /// Calls `build` with direct access to the interpreter, outside any script.
    pub(crate) fn configure(&mut self, build: impl FnOnce(&mut Frame<'_>)) {
        let mut frame = self.frame();
        let top = frame.top();
        build(&mut frame);
        frame.pop_to(top);
        self.set_gc_pause(self.bytes());
    }

    /// Calls `f`, which must leave the stack as it is, outside any script.
    pub(crate) fn with_frame(&mut self, f: impl FnOnce(&Frame<'_>)) {
        f(&self.frame());
    }

    /// Sets the message handler for [`LuaState::call`], which sees every error first and may
    /// replace it.
    pub(crate) fn set_error_handler<F>(&mut self, handler: F)
    where
        F: Fn(&mut Frame<'_>) -> LuaResult + Copy + 'static,
    {
        let mut frame = self.frame();
        frame.push_function(handler, 0);
        let handler = FunctionRef(frame.pop_to_registry());
        self.error_handler = Some(handler);
    }

    /// Compiles source code. On failure, returns Lua's error message.
    pub(crate) fn compile(&mut self, source: &[u8], name: &CStr) -> Result<FunctionRef, Vec<u8>> {
        let mut frame = self.frame();
        match frame.load(source, name) {
            Ok(()) => Ok(FunctionRef(frame.pop_to_registry())),
            Err(Raised) => {
                let message = frame.bytes(-1).unwrap_or(b"unknown error").to_vec();
                frame.pop(1);
                Err(message)
            }
        }
    }

    /// Makes `function` read its global variables from the table at a slot of the registry, unless
    /// it or one of its inner functions assigns any. Returns `true` if it does so now.
    pub(crate) fn set_readable_globals(&mut self, function: FunctionRef, slot: i32) -> bool {
        let (raw, mut frame, mut chunk) = (self.raw.as_ptr(), self.frame(), Vec::<u8>::new());
        frame.push_registry(function.0);
        // SAFETY: a function is on top of the stack, and `append_chunk` receives a `Vec<u8>`.
        unsafe { ffi::lua_dump_(raw, append_chunk, (&raw mut chunk).cast()) };
        let only_reads = bytecode::only_reads_globals(&chunk);
        if only_reads {
            frame.push_registry(slot);
            assert!(frame.kind(-1) == LuaType::Table, "not a table");
            // SAFETY: a function and a table are on top of the stack.
            unsafe { ffi::lua_setfenv(raw, -2) };
        }
        frame.pop(1);
        only_reads
    }

    /// Releases a function, so that it can be garbage collected.
    pub(crate) fn release_function(&mut self, function: FunctionRef) {
        self.frame().free_registry(function.0);
    }

    /// Calls `function`. `push_arguments` pushes the arguments and returns their count. `finish` is
    /// called with the single result, or the error value, on top of the stack.
    pub(crate) fn call<'h, R>(
        &mut self,
        function: FunctionRef,
        host: &mut (dyn ScriptHost + 'h),
        push_arguments: impl FnOnce(&mut Frame<'_>) -> usize,
        finish: impl FnOnce(&mut Frame<'_>, Result<(), Raised>) -> R,
    ) -> R {
        let raw = self.raw.as_ptr();
        let host = NonNull::from(host);
        // SAFETY: only the lifetime changes. The pointer is removed again before this function
        // returns, while `host` is still borrowed.
        let host = unsafe {
            std::mem::transmute::<NonNull<dyn ScriptHost + 'h>, NonNull<dyn ScriptHost>>(host)
        };
        // SAFETY: `shared` lives as long as `self`.
        let shared = unsafe { self.shared.as_ref() };
        let outer = shared.host.replace(Some(host));
        let error_handler = self.error_handler;
        let mut frame = self.frame();
        let base = frame.top();
        match error_handler {
            Some(FunctionRef(slot)) => frame.push_registry(slot),
            None => frame.push_nil(),
        }
        frame.push_registry(function.0);
        let arg_count = push_arguments(&mut frame);
        assert!(frame.top() == base + 2 + arg_count as i32);
        let handler_index = if error_handler.is_some() { base + 1 } else { 0 };
        // SAFETY: the handler, the function and its arguments are on the stack, and this call
        // catches all errors.
        let status = unsafe {
            ffi::lua_sethook(raw, Some(count_hook), ffi::LUA_MASKCOUNT, INSTRUCTIONS_PER_TICK);
            let status = ffi::lua_pcall(raw, arg_count as c_int, 1, handler_index);
            ffi::lua_sethook(raw, None, 0, 0);
            status
        };
        let result = if status == ffi::LUA_OK { Ok(()) } else { Err(Raised) };
        let finished = finish(&mut frame, result);
        shared.host.set(outer);
        frame.context().random.end_script();
        frame.pop_to(base);
        shared.context.check_buffers(&mut CapacityCheck::new(false));
        finished
    }

    /// Sets the GC pause so that the next cycle starts at twice `live_bytes` plus [`GARBAGE_MIN`].
    fn set_gc_pause(&mut self, live_bytes: usize) {
        let percent = 200 + GARBAGE_MIN * 100 / live_bytes.max(GARBAGE_MIN / 100);
        // SAFETY: a live state.
        unsafe { ffi::lua_gc(self.raw.as_ptr(), ffi::LUA_GCSETPAUSE, percent as c_int) };
    }

    /// Makes [`LuaState::collect_garbage`] collect even if the heap has not grown.
    pub(crate) fn expect_garbage(&mut self) {
        (self.is_collecting, self.live_bytes) = (true, usize::MAX);
    }

    /// Collects garbage incrementally for at most `time_limit`, if the heap has grown enough. Must
    /// be called periodically.
    pub(crate) fn collect_garbage(&mut self, time_limit: Duration) {
        if !self.is_collecting && self.bytes() > 2 * self.live_bytes + GARBAGE_MIN {
            self.expect_garbage();
        }
        let start = Instant::now();
        while self.is_collecting && start.elapsed() < time_limit {
            // SAFETY: a live state. No script code runs, because scripts cannot create finalizers
            // (see `crate::newproxy`).
            let is_cycle_complete =
                unsafe { ffi::lua_gc(self.raw.as_ptr(), ffi::LUA_GCSTEP, GC_STEP_KB) } == 1;
            if is_cycle_complete {
                let before = self.live_bytes;
                self.live_bytes = self.bytes();
                // Continue until the size is stable. It may also have grown, if a script ran in the
                // meantime.
                self.is_collecting = self.live_bytes.abs_diff(before) > before / 8;
                self.set_gc_pause(self.live_bytes);
            }
        }
        self.shared().heap.trim();
    }

    /// Returns the size of the Lua heap in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.shared().heap.used_bytes()
    }

    pub(crate) fn context(&self) -> &LuaContext {
        &self.shared().context
    }

    fn shared(&self) -> &Shared {
        // SAFETY: `shared` lives as long as `self`.
        unsafe { self.shared.as_ref() }
    }

    pub(super) fn frame(&mut self) -> Frame<'_> {
        // SAFETY: a live state, borrowed mutably for as long as the frame is used.
        unsafe { Frame::new(self.raw.as_ptr()) }
    }
}

impl Drop for LuaState {
    fn drop(&mut self) {
        // SAFETY: both were created in `new` and are no longer used. The interpreter is closed
        // first, because its last deallocations update `shared`.
        unsafe {
            ffi::lua_close(self.raw.as_ptr());
            drop(Box::from_raw(self.shared.as_ptr()));
        }
    }
}

impl Frame<'_> {
    /// Pops a function and stores it in the Lua registry.
    pub(crate) fn pop_function(&mut self) -> FunctionRef {
        FunctionRef(self.pop_to_registry())
    }

    /// Releases a function, so that it can be garbage collected.
    pub(crate) fn release_function(&self, function: FunctionRef) {
        self.free_registry(function.0);
    }

    /// Calls `f` with the host of the current call. Returns `None` outside a call.
    pub(crate) fn with_host<R>(&self, f: impl FnOnce(&mut dyn ScriptHost) -> R) -> Option<R> {
        let shared = self.shared();
        let mut host = shared.host.take()?;
        // SAFETY: `LuaState::call` borrows the host mutably until it has removed this pointer. The
        // pointer was taken above, so no other code can use it during `f`.
        let result = f(unsafe { host.as_mut() });
        shared.host.set(Some(host));
        Some(result)
    }

    /// Calls the host's `tick`. If the host stops the script, returns an error that it cannot
    /// catch.
    pub(crate) fn tick(&self) -> Result<(), Raised> {
        if self.context().stops_at_watched_write.get() && self.has_watched_write() {
            return Err(self.abandon());
        }
        match self.with_host(|host| host.tick()) {
            Some(Interrupt::Stop(message)) => Err(self.stop(message)),
            Some(Interrupt::Continue) | None => Ok(()),
        }
    }

    /// Accounts for work in a native function, where the instruction hook does not run, and ticks
    /// when enough has accumulated. One step is roughly the cost of one Lua instruction.
    pub(crate) fn charge_steps(&self, steps: usize) -> Result<(), Raised> {
        let shared = self.shared();
        let steps = shared.steps.get().saturating_add(steps);
        if steps < INSTRUCTIONS_PER_TICK as usize {
            shared.steps.set(steps);
            return Ok(());
        }
        shared.steps.set(0);
        self.tick()
    }

    /// Stops the script with an error that it cannot catch: a line hook raises the error again.
    pub(crate) fn abandon(&self) -> Raised {
        self.stop("abandoned")
    }

    fn stop(&self, message: &str) -> Raised {
        self.context().cjson.discard();
        // SAFETY: a live state.
        unsafe { ffi::lua_sethook(self.raw(), Some(count_hook), ffi::LUA_MASKLINE, 0) };
        self.raise_plain(message)
    }
}

/// The Lua allocator. Running out of memory aborts the process, so Lua never sees a failure.
unsafe extern "C" fn allocate(
    data: *mut c_void,
    block: *mut c_void,
    old_len: usize,
    new_len: usize,
) -> *mut c_void {
    // SAFETY: `data` is the `Shared` given to lua_newstate.
    let heap = unsafe { &(*data.cast::<Shared>()).heap };
    let old_len = if block.is_null() { 0 } else { old_len };
    // SAFETY: Lua passes back each block with the length that it requested.
    unsafe { heap.reallocate(block.cast(), old_len, new_len).cast() }
}

/// The writer of `lua_dump`.
unsafe extern "C-unwind" fn append_chunk(
    _raw: *mut ffi::lua_State,
    bytes: *const c_void,
    len: usize,
    chunk: *mut c_void,
) -> c_int {
    if len > 0 {
        // SAFETY: Lua passes `len` bytes, and the `Vec<u8>` that was given to `lua_dump`.
        unsafe {
            (*chunk.cast::<Vec<u8>>())
                .extend_from_slice(std::slice::from_raw_parts(bytes.cast(), len));
        }
    }
    0
}

/// Handles an error outside any protected call, from which the interpreter cannot recover.
unsafe extern "C-unwind" fn on_panic(_raw: *mut ffi::lua_State) -> c_int {
    std::process::abort()
}

/// The instruction hook, which lets the host suspend or stop the script.
unsafe extern "C-unwind" fn count_hook(raw: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua calls hooks with a live state and LUA_MINSTACK free slots.
    let frame = unsafe { Frame::new(raw) };
    if let Err(Raised) = frame.tick() {
        // SAFETY: the error value is on top, and nothing here needs dropping.
        unsafe { ffi::lua_error(raw) };
    }
}
