//! Interruptible versions of `table.concat` and `table.sort`. Lua's own would block the worker.

use crate::lua::{Frame, LuaResult, LuaType};
use crate::number::format_general;
use crate::sandbox::add_function;

/// Copying this many bytes counts as one step for [`Frame::charge_steps`].
const BYTES_PER_STEP: usize = 64;

/// Replaces the original functions in the library table on top of the stack.
pub(crate) fn register(frame: &mut Frame<'_>) {
    add_function(frame, "concat", concat);
    frame.raw_get_field(-1, b"sort");
    frame.wrap_sort();
    frame.raw_set_field(-2, b"sort");
}

/// Above this length, check that memory is available before passing a string to Lua.
const LARGE_STRING_BYTES: usize = 1 << 16;

fn concat(frame: &mut Frame<'_>) -> LuaResult {
    let separator = if frame.is_nil_or_none(2) { b"" } else { frame.check_bytes(2)? };
    frame.check_table_arg(1)?;
    let bound = |n: usize, default: i64| {
        if frame.is_nil_or_none(n as i32) {
            return Ok(default);
        }
        frame.check_integer(n).map(|bound| i64::from(bound as i32))
    };
    let (first, last) = (bound(3, 1)?, bound(4, frame.len(1) as i64)?);
    let mut text = Vec::new();
    for index in first..=last {
        frame.raw_get_item(1, index as i32);
        let before = text.len();
        let kind = frame.kind(-1);
        match kind {
            LuaType::String => {
                let piece = frame.bytes(-1).unwrap_or_default();
                if text.try_reserve(piece.len() + separator.len()).is_err() {
                    return Err(frame.raise_plain("not enough memory"));
                }
                text.extend_from_slice(piece);
            }
            LuaType::Number => format_general(&mut text, frame.number(-1).unwrap_or_default(), 14),
            _ => {
                let kind = kind.name();
                return Err(frame.raise(format!(
                    "invalid value ({kind}) at index {index} in table for 'concat'"
                )));
            }
        }
        if index < last {
            text.extend_from_slice(separator);
        }
        frame.pop(1);
        frame.charge_steps(1 + (text.len() - before) / BYTES_PER_STEP)?;
    }
    // Reserve memory for Lua's copy too, because a failed Lua allocation aborts the process.
    if text.len() > LARGE_STRING_BYTES && text.try_reserve_exact(text.len()).is_err() {
        return Err(frame.raise_plain("not enough memory"));
    }
    frame.push_bytes(&text);
    Ok(1)
}
