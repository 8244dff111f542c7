//! Creates Lua error values and converts them to error replies.
//!
//! A server error is a table `{err = "CODE message"}`. When an error escapes from a script, the
//! error handler adds its source position, which is included in the reply.

use super::lua::{Frame, LuaResult, LuaType, Raised};
use super::sandbox::is_protected;

/// Pushes an error table.
pub(super) fn push_error(frame: &mut Frame<'_>, message: &[u8]) {
    frame.push_table(0, 2);
    frame.push_bytes(message);
    frame.raw_set_field(-2, b"err");
}

/// Pushes an error table with the code `ERR`, for the caller to raise. `server.` in `message` stands
/// for the table of the API, which Redis calls `redis`.
pub(super) fn raise_error(frame: &mut Frame<'_>, message: &str) -> Raised {
    let table = frame.context().environment.identity.select("redis.", "server.");
    let message = message.replace("server.", table);
    push_error(frame, format!("ERR {message}").as_bytes());
    Raised
}

/// Normalizes an error line. A line without a space has no error code and is prefixed with `ERR`.
pub(super) fn with_code(line: &[u8]) -> Vec<u8> {
    let (code, message) = match memchr::memchr(b' ', line) {
        Some(index) => (&line[..index], &line[index + 1..]),
        None => (&b"ERR"[..], line),
    };
    let is_newline = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let start = message.iter().position(|byte| !is_newline(byte)).unwrap_or(message.len());
    let end = message.iter().rposition(|byte| !is_newline(byte)).map_or(start, |index| index + 1);
    [code, b" ", &message[start..end]].concat()
}

/// The error handler of all scripts. Converts the error to a table and adds its source position.
pub(super) fn error_handler(frame: &mut Frame<'_>) -> LuaResult {
    if is_protected(frame, 1) {
        // All scripts share this table, so it must not receive the position.
        frame.push_copy(1);
        return Ok(1);
    } else if frame.kind(1) == LuaType::Table {
        // The table may be a constant of a library, so a copy receives the position.
        frame.push_table(0, 4);
        frame.push_nil();
        while frame.next(1) {
            frame.push_copy(-2);
            frame.insert(-2);
            frame.raw_set(-4);
        }
    } else {
        let mut message = b"ERR ".to_vec();
        append_tostring(frame, &mut message);
        push_error(frame, &message);
    }
    add_position(frame)
}

/// Adds the source and line at which the error was raised to the table on top.
fn add_position(frame: &mut Frame<'_>) -> LuaResult {
    let mut raiser = frame.call_info(1);
    if raiser.as_ref().is_some_and(|caller| caller.is_native) {
        raiser = frame.call_info(2);
    }
    if let Some(raiser) = raiser {
        frame.push_bytes(&raiser.source);
        frame.raw_set_field(-2, b"source");
        frame.push_number(raiser.line.into());
        frame.raw_set_field(-2, b"line");
    }
    Ok(1)
}

/// Appends argument 1, formatted like Lua's `tostring`.
fn append_tostring(frame: &Frame<'_>, out: &mut Vec<u8>) {
    match frame.kind(1) {
        LuaType::None | LuaType::Nil => out.extend_from_slice(b"nil"),
        LuaType::Boolean => {
            out.extend_from_slice(if frame.boolean(1) { b"true" } else { b"false" })
        }
        LuaType::String | LuaType::Number => {
            out.extend_from_slice(frame.arg_bytes(1).unwrap_or_default())
        }
        kind => out.extend_from_slice(kind.name().as_bytes()),
    }
}

/// Returns the message of the error on top of the stack, without its position.
pub(super) fn error_message(frame: &mut Frame<'_>) -> Vec<u8> {
    let text = if frame.kind(-1) == LuaType::Table { field_text(frame, b"err") } else { None };
    text.unwrap_or_else(|| b"ERR unknown error".to_vec())
}

/// Returns the reply for the error on top of the stack, without the leading `-` and the CRLF.
/// `name` is the digest of the script or the name of the function.
pub(super) fn format_error_reply(frame: &mut Frame<'_>, name: &str) -> Vec<u8> {
    if frame.kind(-1) != LuaType::Table {
        // The error handler itself failed, so there is no table and no position.
        let message = frame.bytes(-1).unwrap_or(b"execution failure");
        let message = &message[..message.len().min(100)];
        let text = [b"ERR Error running script, ", message].concat();
        return to_single_line(&text);
    }
    let mut text = field_text(frame, b"err").unwrap_or_else(|| b"ERR unknown error".to_vec());
    let source = field_text(frame, b"source");
    let line = field_text(frame, b"line");
    if let (Some(source), Some(line)) = (source, line) {
        text.extend_from_slice(b" script: ");
        if frame.context().environment.identity.is_redis() {
            text.extend_from_slice(format!("{name}, ").as_bytes());
        }
        text.extend_from_slice(b"on ");
        text.extend_from_slice(&source);
        text.push(b':');
        text.extend_from_slice(&line);
        text.push(b'.');
    }
    to_single_line(&text)
}

/// Returns `true` if the error on top of the stack came from a command, which has already counted
/// it in the error statistics.
pub(super) fn was_counted(frame: &mut Frame<'_>) -> bool {
    if frame.kind(-1) != LuaType::Table {
        return false;
    }
    frame.raw_get_field(-1, b"ignore_error_stats_update");
    let counted = frame.boolean(-1);
    frame.pop(1);
    counted
}

/// Returns a field of the table on top as text, if it is a number or a string. A string is
/// truncated at the first NUL.
fn field_text(frame: &mut Frame<'_>, name: &[u8]) -> Option<Vec<u8>> {
    frame.raw_get_field(-1, name);
    let text = match frame.kind(-1) {
        LuaType::String => frame.bytes(-1).map(|text| until_nul(text).to_vec()),
        LuaType::Number => frame.number(-1).map(|number| {
            let mut text = Vec::new();
            super::number::format_general(&mut text, number, 14);
            text
        }),
        _ => None,
    };
    frame.pop(1);
    text
}

/// Returns the text before the first NUL byte.
pub(super) fn until_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// Replaces CR and LF with spaces, so that the text fits in one RESP line.
pub(super) fn to_single_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }).collect()
}
