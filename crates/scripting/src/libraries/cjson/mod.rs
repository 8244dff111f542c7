//! `cjson`: JSON, compatible with Mark Pulford's lua-cjson 2.1.0.
//!
//! JSON's null is the light userdata `cjson.null`. Each module table, including those from
//! `cjson.new`, has its own settings. Those of the global table persist until the scripts or functions
//! are flushed, and apply to all interpreters.

mod decode;
mod encode;

use std::cell::Cell;
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::super::lua::{Frame, LuaResult, LuaType, Raised};
use super::super::sandbox::{add_function, add_library};

/// A table is encoded as an array, even if it is empty, if this field of its metatable is true.
const ARRAY_MARK: &[u8] = b"__is_cjson_array";

/// The settings of one module table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settings {
    encode_max_depth: i32,
    encode_invalid_numbers: InvalidNumbers,
    /// Significant digits.
    encode_precision: i32,
    encode_keep_buffer: bool,
    sparse: SparseArraySettings,
    decode_max_depth: i32,
    decode_invalid_numbers: bool,
    /// Whether decoded arrays get a metatable with [`ARRAY_MARK`].
    marks_arrays: bool,
}

/// Determines when a table with gaps is too sparse to be encoded as an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SparseArraySettings {
    /// Encode an excessively sparse array as an object instead of failing.
    convert: bool,
    /// An array is excessively sparse if its largest index exceeds `safe` and this multiple of its
    /// element count. 0 disables the check.
    ratio: i32,
    /// An array whose largest index is at most this is never excessively sparse.
    safe: i32,
}

/// How NaN and infinities are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InvalidNumbers {
    Error,
    Allow,
    Null,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            encode_max_depth: 1000,
            encode_invalid_numbers: InvalidNumbers::Error,
            encode_precision: 14,
            encode_keep_buffer: true,
            sparse: SparseArraySettings { convert: false, ratio: 2, safe: 10 },
            decode_max_depth: 1000,
            decode_invalid_numbers: true,
            marks_arrays: false,
        }
    }
}

/// The settings of the global table, shared by the interpreters of one kind.
pub(crate) type SharedSettings = Arc<ArcSwap<Settings>>;

/// One interpreter's view of the shared settings. A script works on a copy and publishes it when it
/// ends, so no other script sees a temporary change.
#[derive(Debug, Default)]
pub(crate) struct GlobalSettings {
    shared: SharedSettings,
    /// The settings that the running script has found, and its current ones.
    in_use: Cell<Option<(Settings, Settings)>>,
}

impl GlobalSettings {
    pub(crate) fn new(shared: SharedSettings) -> Self {
        Self { shared, in_use: Cell::default() }
    }

    #[inline]
    pub(crate) fn end_script(&self) {
        if let Some((found, current)) = self.in_use.take()
            && current != found
        {
            self.shared.store(Arc::new(current));
        }
    }

    /// Forgets the changes of a script that was stopped, and so could not undo them.
    pub(crate) fn discard(&self) {
        self.in_use.take();
    }

    fn edit(&self, edit: impl FnOnce(&mut Settings)) -> Settings {
        let (found, mut current) = self.in_use.get().unwrap_or_else(|| {
            let found = **self.shared.load();
            (found, found)
        });
        edit(&mut current);
        self.in_use.set(Some((found, current)));
        current
    }
}

/// Adds the library to the globals on top of the stack.
pub(crate) fn register(frame: &mut Frame<'_>) {
    push_module(frame, None);
    add_library(frame, &["cjson"]);
}

/// Pushes a module table. `None` stands for the global settings.
fn push_module(frame: &mut Frame<'_>, settings: Option<Settings>) {
    frame.push_table(0, 16);
    frame.push_userdata(settings);
    add_with_settings(frame, "encode", encode::encode);
    add_with_settings(frame, "decode", decode::decode);
    add_with_settings(frame, "encode_sparse_array", encode_sparse_array);
    add_with_settings(frame, "encode_max_depth", encode_max_depth);
    add_with_settings(frame, "decode_max_depth", decode_max_depth);
    add_with_settings(frame, "encode_number_precision", encode_number_precision);
    add_with_settings(frame, "encode_keep_buffer", encode_keep_buffer);
    add_with_settings(frame, "encode_invalid_numbers", encode_invalid_numbers);
    add_with_settings(frame, "decode_invalid_numbers", decode_invalid_numbers);
    add_with_settings(frame, "decode_array_with_array_mt", decode_array_with_array_mt);
    frame.pop(1);
    add_function(frame, "new", |frame| {
        push_module(frame, Some(Settings::default()));
        Ok(1)
    });
    frame.push_light_userdata(0);
    frame.raw_set_field(-2, b"null");
    frame.push_bytes(b"cjson");
    frame.raw_set_field(-2, b"_NAME");
    frame.push_bytes(b"2.1.0");
    frame.raw_set_field(-2, b"_VERSION");
}

/// Adds a function to the module table, with the settings on top of the stack as its upvalue.
fn add_with_settings<F>(frame: &mut Frame<'_>, name: &str, function: F)
where
    F: Fn(&mut Frame<'_>) -> LuaResult + Copy + 'static,
{
    frame.push_copy(-1);
    frame.push_function(function, 1);
    frame.raw_set_field(-3, name.as_bytes());
}

fn settings(frame: &Frame<'_>) -> Settings {
    frame.upvalue::<Option<Settings>>(1).get().unwrap_or_else(|| frame.context().cjson.edit(|_| ()))
}

fn update_settings(frame: &Frame<'_>, edit: impl FnOnce(&mut Settings)) {
    let cell = frame.upvalue::<Option<Settings>>(1);
    match cell.get() {
        Some(mut settings) => {
            edit(&mut settings);
            cell.set(Some(settings));
        }
        None => _ = frame.context().cjson.edit(edit),
    }
}

// Settings ----------------------------------------------------------------------------------------

fn check_max_args(frame: &Frame<'_>, count: usize) -> Result<(), Raised> {
    if frame.arg_count() <= count {
        return Ok(());
    }
    Err(frame.arg_error(count + 1, "found too many arguments"))
}

/// Returns the optional argument `n` as an integer between `min` and `max`.
fn integer_option(frame: &Frame<'_>, n: usize, min: i32, max: i32) -> Result<Option<i32>, Raised> {
    if frame.is_nil_or_none(n as i32) {
        return Ok(None);
    }
    let value = frame.check_integer(n)? as i32;
    if (min..=max).contains(&value) {
        return Ok(Some(value));
    }
    Err(frame.arg_error(1, &format!("expected integer between {min} and {max}")))
}

/// Returns the index in `choices` of the optional argument `n`. `false` and `true` select the first
/// two.
fn enum_option(frame: &Frame<'_>, n: usize, choices: &[&str]) -> Result<Option<usize>, Raised> {
    match frame.kind(n as i32) {
        LuaType::None | LuaType::Nil => Ok(None),
        LuaType::Boolean => Ok(Some(frame.boolean(n as i32).into())),
        _ => {
            let name = frame.check_bytes(n)?;
            match choices.iter().position(|known| known.as_bytes() == name) {
                Some(position) => Ok(Some(position)),
                None => {
                    let name = String::from_utf8_lossy(name);
                    Err(frame.arg_error(n, &format!("invalid option '{name}'")))
                }
            }
        }
    }
}

const OFF_ON: &[&str] = &["off", "on"];

fn encode_sparse_array(frame: &mut Frame<'_>) -> LuaResult {
    check_max_args(frame, 3)?;
    if let Some(convert) = enum_option(frame, 1, OFF_ON)? {
        update_settings(frame, |settings| settings.sparse.convert = convert == 1);
    }
    frame.push_boolean(settings(frame).sparse.convert);
    if let Some(ratio) = integer_option(frame, 2, 0, i32::MAX)? {
        update_settings(frame, |settings| settings.sparse.ratio = ratio);
    }
    frame.push_number(settings(frame).sparse.ratio.into());
    if let Some(safe) = integer_option(frame, 3, 0, i32::MAX)? {
        update_settings(frame, |settings| settings.sparse.safe = safe);
    }
    frame.push_number(settings(frame).sparse.safe.into());
    Ok(3)
}

fn encode_max_depth(frame: &mut Frame<'_>) -> LuaResult {
    check_max_args(frame, 1)?;
    if let Some(depth) = integer_option(frame, 1, 1, i32::MAX)? {
        update_settings(frame, |settings| settings.encode_max_depth = depth);
    }
    frame.push_number(settings(frame).encode_max_depth.into());
    Ok(1)
}

fn decode_max_depth(frame: &mut Frame<'_>) -> LuaResult {
    check_max_args(frame, 1)?;
    if let Some(depth) = integer_option(frame, 1, 1, i32::MAX)? {
        update_settings(frame, |settings| settings.decode_max_depth = depth);
    }
    frame.push_number(settings(frame).decode_max_depth.into());
    Ok(1)
}

fn encode_number_precision(frame: &mut Frame<'_>) -> LuaResult {
    check_max_args(frame, 1)?;
    if let Some(digits) = integer_option(frame, 1, 1, 14)? {
        update_settings(frame, |settings| settings.encode_precision = digits);
    }
    frame.push_number(settings(frame).encode_precision.into());
    Ok(1)
}

/// The setting is stored for compatibility but has no effect.
fn encode_keep_buffer(frame: &mut Frame<'_>) -> LuaResult {
    check_max_args(frame, 1)?;
    if let Some(keep) = enum_option(frame, 1, OFF_ON)? {
        update_settings(frame, |settings| settings.encode_keep_buffer = keep == 1);
    }
    frame.push_boolean(settings(frame).encode_keep_buffer);
    Ok(1)
}

fn encode_invalid_numbers(frame: &mut Frame<'_>) -> LuaResult {
    check_max_args(frame, 1)?;
    if let Some(choice) = enum_option(frame, 1, &["off", "on", "null"])? {
        let choice = match choice {
            0 => InvalidNumbers::Error,
            1 => InvalidNumbers::Allow,
            _ => InvalidNumbers::Null,
        };
        update_settings(frame, |settings| settings.encode_invalid_numbers = choice);
    }
    match settings(frame).encode_invalid_numbers {
        InvalidNumbers::Error => frame.push_boolean(false),
        InvalidNumbers::Allow => frame.push_boolean(true),
        InvalidNumbers::Null => frame.push_bytes(b"null"),
    }
    Ok(1)
}

fn decode_invalid_numbers(frame: &mut Frame<'_>) -> LuaResult {
    check_max_args(frame, 1)?;
    if let Some(allow) = enum_option(frame, 1, OFF_ON)? {
        update_settings(frame, |settings| settings.decode_invalid_numbers = allow == 1);
    }
    frame.push_boolean(settings(frame).decode_invalid_numbers);
    Ok(1)
}

/// An addition of Redis 8. With this setting, an empty array is still an array after a round trip.
fn decode_array_with_array_mt(frame: &mut Frame<'_>) -> LuaResult {
    check_max_args(frame, 1)?;
    if let Some(marks) = enum_option(frame, 1, OFF_ON)? {
        update_settings(frame, |settings| settings.marks_arrays = marks == 1);
    }
    frame.push_boolean(settings(frame).marks_arrays);
    Ok(1)
}
