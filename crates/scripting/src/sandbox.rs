//! The Lua sandbox: a restricted, read-only set of globals.
//!
//! Scripts of all clients share an interpreter, so one script must not be able to affect the next.
//! The globals, the libraries and their metatables are therefore *protected*. Lua 5.1 has no
//! read-only tables, so a protected table is an empty proxy whose metatable reads from a backing
//! table and rejects writes. Functions that would bypass the proxy are replaced: `pairs`, `next`,
//! `rawget`, `rawset`, `getmetatable`, `setmetatable`, `table.insert` and `table.foreach`.
//!
//! Functions that can break memory safety are replaced too: `unpack` has a 32-bit overflow, and
//! `load` and `loadstring` accept bytecode. Pattern matching, `string.rep`, `table.concat` and
//! `table.sort` are replaced because they could run for a long time without triggering the
//! instruction hook.

use std::ffi::CString;

use super::libraries::{patterns, tables};
use super::lua::{Frame, LuaResult, LuaType, Raised};
use super::{newproxy, random};

/// The functions of the base library that are exposed unchanged.
const BASE_FUNCTIONS: &[&str] = &[
    "assert",
    "collectgarbage",
    "error",
    "gcinfo",
    "ipairs",
    "rawequal",
    "select",
    "tonumber",
    "tostring",
    "type",
    "xpcall",
];

/// Additional functions that `lua-enable-insecure-api` exposes.
const INSECURE_FUNCTIONS: &[&str] = &["getfenv", "newproxy", "setfenv"];

const READ_ONLY: &str = "Attempt to modify a readonly table";

/// Replaces the globals of a new interpreter with the sandbox. `add_libraries` adds the
/// non-standard libraries, using [`add_library`], to the table on top of the stack.
pub(super) fn install(frame: &mut Frame<'_>, add_libraries: impl FnOnce(&mut Frame<'_>)) {
    frame.push_table(0, 32);
    frame.context().proxy_targets.set(frame.pop_to_registry());
    frame.push_table(0, 4);
    frame.context().visible_metatables.set(frame.pop_to_registry());

    frame.push_table(0, 64); // the backing table of the globals
    let has_insecure_api = frame.context().environment.has_insecure_api;
    let insecure = if has_insecure_api { INSECURE_FUNCTIONS } else { &[] };
    for name in BASE_FUNCTIONS.iter().chain(insecure) {
        copy_field(frame, name);
    }
    frame.push_bytes(b"Lua 5.1");
    frame.raw_set_field(-2, b"_VERSION");
    add_base_functions(frame);
    add_string_library(frame);
    add_table_library(frame);
    add_math_library(frame);
    add_coroutine_library(frame);
    add_os_library(frame);
    add_libraries(frame);

    forbid_undefined_reads(frame);
    frame.push_copy(-1);
    protect(frame, true);
    frame.push_copy(-1);
    frame.raw_set_field(-3, b"_G");
    frame.pop_globals();
    frame.context().globals.set(frame.pop_to_registry());
}

/// Pops a library table, protects it, and stores it under each of `names` in the table below.
pub(super) fn add_library(frame: &mut Frame<'_>, names: &[&str]) {
    protect(frame, false);
    for name in names {
        frame.push_copy(-1);
        frame.raw_set_field(-3, name.as_bytes());
    }
    frame.pop(1);
}

/// Makes reading an undefined field of the table on top an error.
pub(super) fn forbid_undefined_reads(frame: &mut Frame<'_>) {
    frame.push_table(0, 1);
    frame.push_function(undefined_global, 0);
    frame.raw_set_field(-2, b"__index");
    frame.pop_metatable(-2);
}

/// Adds a function to the table on top.
pub(super) fn add_function<F>(frame: &mut Frame<'_>, name: &str, function: F)
where
    F: Fn(&mut Frame<'_>) -> LuaResult + Copy + 'static,
{
    frame.push_function(function, 0);
    frame.raw_set_field(-2, name.as_bytes());
}

/// Replaces the table on top with a read-only proxy. `getmetatable` returns nil for the proxy
/// unless `has_visible_metatable` is set.
fn protect(frame: &mut Frame<'_>, has_visible_metatable: bool) {
    frame.push_table(0, 0); // backing, proxy
    frame.push_table(0, 2); // backing, proxy, metatable
    frame.push_copy(-3);
    frame.raw_set_field(-2, b"__index");
    frame.push_function(reject_write, 0);
    frame.raw_set_field(-2, b"__newindex");
    frame.pop_metatable(-2); // backing, proxy
    frame.push_registry(frame.context().proxy_targets.get());
    frame.push_copy(-2);
    frame.push_copy(-4);
    frame.raw_set(-3); // proxy_targets[proxy] = backing
    frame.pop(1);
    if has_visible_metatable {
        frame.push_table(0, 1);
        if frame.push_metatable(-3) {
            frame.raw_get_field(-1, b"__index");
            frame.remove(-2);
            frame.raw_set_field(-2, b"__index");
        }
        protect(frame, false); // backing, proxy, visible metatable
        frame.push_registry(frame.context().visible_metatables.get());
        frame.push_copy(-3);
        frame.push_copy(-3);
        frame.raw_set(-3);
        frame.pop(2);
    }
    frame.remove(-2);
}

/// If the value at `index` is a protected table, pushes its backing table and returns `true`.
fn push_backing_table(frame: &mut Frame<'_>, index: i32) -> bool {
    // Fast path: most tables have no metatable.
    if frame.kind(index) != LuaType::Table || !frame.push_metatable(index) {
        return false;
    }
    frame.pop(1);
    frame.push_registry(frame.context().proxy_targets.get());
    frame.push_copy(index);
    frame.raw_get(-2);
    frame.remove(-2);
    let found = !frame.is_nil_or_none(-1);
    if !found {
        frame.pop(1);
    }
    found
}

pub(super) fn is_protected(frame: &mut Frame<'_>, index: i32) -> bool {
    let found = push_backing_table(frame, index);
    if found {
        frame.pop(1);
    }
    found
}

/// Copies a field of the original globals into the table on top.
fn copy_field(frame: &mut Frame<'_>, name: &str) {
    frame.push_globals();
    frame.raw_get_field(-1, name.as_bytes());
    frame.remove(-2);
    frame.raw_set_field(-2, name.as_bytes());
}

/// Pushes a table with the given functions of a standard library.
fn push_subset(frame: &mut Frame<'_>, library: &str, names: &[&str]) {
    frame.push_globals();
    frame.raw_get_field(-1, library.as_bytes());
    frame.remove(-2);
    frame.push_table(0, names.len());
    for name in names {
        frame.raw_get_field(-2, name.as_bytes());
        frame.raw_set_field(-2, name.as_bytes());
    }
    frame.remove(-2);
}

fn add_base_functions(frame: &mut Frame<'_>) {
    add_function(frame, "getmetatable", getmetatable);
    add_function(frame, "setmetatable", setmetatable);
    add_function(frame, "rawget", rawget);
    add_function(frame, "rawset", rawset);
    add_function(frame, "load", load);
    add_function(frame, "loadstring", loadstring);
    add_function(frame, "unpack", unpack);
    frame.push_protected_call(pcall_error);
    frame.raw_set_field(-2, b"pcall");
    // Our `next` wraps the original and supports protected tables. `pairs` returns the wrapper for
    // a protected table, and the original for any other.
    frame.push_globals();
    frame.raw_get_field(-1, b"next");
    frame.remove(-2);
    frame.push_copy(-1);
    frame.push_function(next, 1);
    frame.push_copy(-1);
    frame.raw_set_field(-4, b"next");
    frame.push_function(pairs, 2);
    frame.raw_set_field(-2, b"pairs");
}

fn add_string_library(frame: &mut Frame<'_>) {
    push_subset(
        frame,
        "string",
        &["byte", "char", "dump", "format", "len", "lower", "reverse", "sub", "upper"],
    );
    add_function(frame, "rep", string_rep);
    patterns::register(frame);
    frame.push_copy(-1);
    protect(frame, false); // globals, string, protected string
    // String methods use the backing table directly. Scripts see a protected copy of the metatable.
    frame.push_bytes(b"");
    assert!(frame.push_metatable(-1), "the string library sets a metatable");
    frame.push_copy(-4);
    frame.raw_set_field(-2, b"__index");
    frame.pop(2);
    frame.push_registry(frame.context().visible_metatables.get());
    frame.push_table(0, 1);
    frame.push_copy(-3);
    frame.raw_set_field(-2, b"__index");
    protect(frame, false);
    frame.raw_set_field(-2, b"string");
    frame.pop(1);
    frame.remove(-2);
    frame.raw_set_field(-2, b"string");
}

fn add_table_library(frame: &mut Frame<'_>) {
    push_subset(
        frame,
        "table",
        &["concat", "foreach", "foreachi", "getn", "maxn", "remove", "setn", "sort"],
    );
    tables::register(frame);
    add_function(frame, "insert", table_insert);
    frame.raw_get_field(-1, b"foreach");
    frame.push_function(table_foreach, 1);
    frame.raw_set_field(-2, b"foreach");
    add_library(frame, &["table"]);
}

fn add_math_library(frame: &mut Frame<'_>) {
    push_subset(
        frame,
        "math",
        &[
            "abs", "acos", "asin", "atan", "atan2", "ceil", "cos", "cosh", "deg", "exp", "floor",
            "fmod", "frexp", "huge", "ldexp", "log", "log10", "max", "min", "mod", "modf", "pi",
            "pow", "rad", "sin", "sinh", "sqrt", "tan", "tanh",
        ],
    );
    add_function(frame, "random", random::random);
    add_function(frame, "randomseed", random::randomseed);
    add_library(frame, &["math"]);
}

fn add_coroutine_library(frame: &mut Frame<'_>) {
    push_subset(frame, "coroutine", &["create", "resume", "running", "status", "wrap", "yield"]);
    add_library(frame, &["coroutine"]);
}

fn add_os_library(frame: &mut Frame<'_>) {
    push_subset(frame, "os", &["clock"]);
    add_library(frame, &["os"]);
}

// Metamethods of protected tables -----------------------------------------------------------------

fn reject_write(frame: &mut Frame<'_>) -> LuaResult {
    Err(frame.raise(READ_ONLY))
}

/// The `__index` handler of the globals. Scripts can obtain it from the metatable and call it with
/// arbitrary arguments.
fn undefined_global(frame: &mut Frame<'_>) -> LuaResult {
    if frame.arg_count() != 2 {
        return Err(frame.raise("Wrong number of arguments to luaProtectedTableError"));
    }
    let Some(name) = frame.arg_bytes(2) else {
        return Err(
            frame.raise("Second argument to luaProtectedTableError must be a string or number")
        );
    };
    let name = name.split(|&byte| byte == 0).next().unwrap_or_default();
    let mut message = b"Script attempted to access nonexistent global variable '".to_vec();
    message.extend_from_slice(name);
    message.push(b'\'');
    Err(frame.raise(message))
}

// Replacements ------------------------------------------------------------------------------------

fn check_any(frame: &Frame<'_>, n: usize) -> Result<(), Raised> {
    if n <= frame.arg_count() { Ok(()) } else { Err(frame.arg_error(n, "value expected")) }
}

fn getmetatable(frame: &mut Frame<'_>) -> LuaResult {
    check_any(frame, 1)?;
    if frame.kind(1) == LuaType::String {
        frame.push_registry(frame.context().visible_metatables.get());
        frame.raw_get_field(-1, b"string");
        return Ok(1);
    }
    if is_protected(frame, 1) {
        frame.push_registry(frame.context().visible_metatables.get());
        frame.push_copy(1);
        frame.raw_get(-2);
        return Ok(1);
    }
    if !frame.push_metatable(1) {
        frame.push_nil();
        return Ok(1);
    }
    frame.raw_get_field(-1, b"__metatable");
    if frame.is_nil_or_none(-1) {
        frame.pop(1);
        if frame.kind(1) == LuaType::Userdata {
            newproxy::replace_with_view(frame);
        }
    }
    Ok(1)
}

fn setmetatable(frame: &mut Frame<'_>) -> LuaResult {
    frame.check_table_arg(1)?;
    if frame.arg_count() < 2 || !matches!(frame.kind(2), LuaType::Nil | LuaType::Table) {
        return Err(frame.arg_error(2, "nil or table expected"));
    }
    if is_protected(frame, 1) {
        return Err(frame.raise_plain(READ_ONLY));
    }
    if frame.push_metatable(1) {
        frame.raw_get_field(-1, b"__metatable");
        if !frame.is_nil_or_none(-1) {
            return Err(frame.raise("cannot change a protected metatable"));
        }
        frame.pop(2);
    }
    frame.push_copy(2);
    frame.pop_metatable(1);
    frame.push_copy(1);
    Ok(1)
}

fn rawget(frame: &mut Frame<'_>) -> LuaResult {
    frame.check_table_arg(1)?;
    check_any(frame, 2)?;
    let protected = push_backing_table(frame, 1);
    frame.push_copy(2);
    frame.raw_get(if protected { -2 } else { 1 });
    Ok(1)
}

fn rawset(frame: &mut Frame<'_>) -> LuaResult {
    frame.check_table_arg(1)?;
    check_any(frame, 2)?;
    check_any(frame, 3)?;
    if is_protected(frame, 1) {
        return Err(frame.raise_plain(READ_ONLY));
    }
    check_key(frame, 2)?;
    frame.push_copy(2);
    frame.push_copy(3);
    frame.raw_set(1);
    frame.push_copy(1);
    Ok(1)
}

/// Fails if the value at `index` cannot be a table key.
pub(super) fn check_key(frame: &Frame<'_>, index: i32) -> Result<(), Raised> {
    match frame.kind(index) {
        LuaType::Nil => Err(frame.raise_plain("table index is nil")),
        LuaType::Number if frame.number(index).is_some_and(f64::is_nan) => {
            Err(frame.raise_plain("table index is NaN"))
        }
        _ => Ok(()),
    }
}

fn unpack(frame: &mut Frame<'_>) -> LuaResult {
    frame.check_table_arg(1)?;
    let from = if frame.is_nil_or_none(2) { 1 } else { frame.check_integer(2)? as i32 };
    let to =
        if frame.is_nil_or_none(3) { frame.len(1) as i32 } else { frame.check_integer(3)? as i32 };
    let count = usize::try_from(i64::from(to) - i64::from(from) + 1).unwrap_or(0);
    if !frame.check_stack(count) {
        return Err(frame.raise("too many results to unpack"));
    }
    (from..=to).for_each(|n| frame.raw_get_item(1, n));
    Ok(count)
}

fn pairs(frame: &mut Frame<'_>) -> LuaResult {
    frame.check_table_arg(1)?;
    let protected = is_protected(frame, 1);
    frame.push_upvalue(if protected { 2 } else { 1 });
    frame.push_copy(1);
    frame.push_nil();
    Ok(3)
}

/// `next` with support for protected tables. Upvalue 1 is the original.
fn next(frame: &mut Frame<'_>) -> LuaResult {
    frame.check_table_arg(1)?;
    let protected = push_backing_table(frame, 1);
    if frame.is_nil_or_none(2) {
        frame.push_nil();
        if frame.next(if protected { -2 } else { 1 }) {
            return Ok(2);
        }
        frame.push_nil();
        return Ok(1);
    }
    // The key may be invalid, which only the original `next` can detect and report.
    let top = frame.top() - i32::from(protected);
    frame.push_upvalue(1);
    frame.push_copy(if protected { -2 } else { 1 });
    frame.push_copy(2);
    frame.protected_call(2)?;
    Ok((frame.top() - top) as usize - usize::from(protected))
}

/// Builds the results of `pcall` for an error. An error table from `redis.call` is replaced with
/// its message.
fn pcall_error(frame: &mut Frame<'_>) -> LuaResult {
    frame.push_boolean(false);
    if frame.kind(1) == LuaType::Table {
        frame.raw_get_field(1, b"err");
        if matches!(frame.kind(-1), LuaType::String | LuaType::Number) {
            return Ok(2);
        }
        frame.pop(1);
    }
    frame.push_copy(1);
    Ok(2)
}

/// Compiles source code like `loadstring`. Returns the function, or nil and an error message.
fn compile(frame: &mut Frame<'_>, source: &[u8], name: &[u8]) -> LuaResult {
    let name = name.split(|&byte| byte == 0).next().unwrap_or_default();
    let name = CString::new(name).expect("name was truncated at the first NUL");
    // Bytecode could escape the sandbox, so it is rejected with the syntax error that Lua would
    // report for source code that starts with the same byte.
    let result = if source.first() == Some(&0x1b) {
        let _ = frame.load(b"\x01", &name);
        let message = frame.bytes(-1).unwrap_or_default().to_vec();
        let message = String::from_utf8_lossy(&message).replace("char(1)", "char(27)");
        frame.pop(1);
        frame.push_bytes(message.as_bytes());
        Err(Raised)
    } else {
        frame.load(source, &name)
    };
    match result {
        Ok(()) => Ok(1),
        Err(Raised) => {
            frame.push_nil();
            frame.insert(-2);
            Ok(2)
        }
    }
}

fn loadstring(frame: &mut Frame<'_>) -> LuaResult {
    let source = frame.check_bytes(1)?;
    let name = if frame.is_nil_or_none(2) { source } else { frame.check_bytes(2)? };
    compile(frame, source, name)
}

fn load(frame: &mut Frame<'_>) -> LuaResult {
    if frame.kind(1) != LuaType::Function {
        return Err(frame.type_error(1, "function"));
    }
    let name = if frame.is_nil_or_none(2) { &b"=(load)"[..] } else { frame.check_bytes(2)? };
    let mut source = Vec::new();
    let top = frame.top();
    loop {
        frame.push_copy(1);
        if frame.protected_call(0).is_err() {
            frame.push_nil();
            frame.insert(-2);
            return Ok(2);
        }
        if frame.top() == top {
            break;
        }
        frame.pop_to(top + 1);
        let piece = -1;
        match frame.kind(piece) {
            LuaType::Nil => break,
            LuaType::String => {
                let piece = frame.bytes(piece).unwrap_or_default();
                if piece.is_empty() {
                    break;
                }
                source.extend_from_slice(piece);
            }
            LuaType::Number => {
                let number = frame.number(piece).unwrap_or_default();
                super::number::format_general(&mut source, number, 14);
            }
            _ => {
                frame.push_nil();
                let Raised = frame.raise("reader function must return a string");
                return Ok(2);
            }
        }
        frame.pop_to(top);
    }
    compile(frame, &source, name)
}

fn string_rep(frame: &mut Frame<'_>) -> LuaResult {
    const BLOCK: usize = 1 << 16;
    let text = frame.check_bytes(1)?;
    let count = usize::try_from(frame.check_integer(2)? as i32).unwrap_or(0);
    let len = text.len().saturating_mul(count);
    if len <= BLOCK {
        frame.push_bytes(&text.repeat(count));
        return Ok(1);
    }
    // Reserve memory for Lua's copy too, because a failed Lua allocation aborts the process.
    let mut result = Vec::new();
    if result.try_reserve_exact(len.saturating_mul(2)).is_err() {
        return Err(frame.raise_plain("not enough memory"));
    }
    let block = text.repeat((BLOCK / text.len()).max(1));
    while result.len() < len {
        let chunk_len = block.len().min(len - result.len());
        result.extend_from_slice(&block[..chunk_len]);
        frame.charge_steps(chunk_len / 64)?;
    }
    frame.push_bytes(&result);
    Ok(1)
}

fn table_insert(frame: &mut Frame<'_>) -> LuaResult {
    frame.check_table_arg(1)?;
    let end = frame.len(1) as i32 + 1;
    let position = match frame.arg_count() {
        2 => end,
        3 => {
            let position = frame.check_integer(2)? as i32;
            for at in (position..end.max(position)).rev() {
                if is_protected(frame, 1) {
                    break;
                }
                frame.charge_steps(1)?;
                frame.raw_get_item(1, at);
                frame.raw_set_item(1, at + 1);
            }
            position
        }
        _ => return Err(frame.raise("wrong number of arguments to 'insert'")),
    };
    if is_protected(frame, 1) {
        return Err(frame.raise_plain(READ_ONLY));
    }
    frame.push_copy(frame.arg_count() as i32);
    frame.raw_set_item(1, position);
    Ok(0)
}

/// `table.foreach` with support for protected tables. Upvalue 1 is the original.
fn table_foreach(frame: &mut Frame<'_>) -> LuaResult {
    let top = frame.top();
    frame.push_upvalue(1);
    // Further arguments are ignored, and copying them could overflow the stack.
    let arg_count = frame.arg_count().min(2);
    for n in 1..=arg_count as i32 {
        if n > 1 || !push_backing_table(frame, 1) {
            frame.push_copy(n);
        }
    }
    frame.check_table_arg(1)?;
    if frame.kind(2) != LuaType::Function {
        return Err(frame.type_error(2, "function"));
    }
    frame.protected_call(arg_count)?;
    Ok((frame.top() - top) as usize)
}
