//! `string.find`, `match`, `gmatch` and `gsub`, as specified in the Lua 5.1 manual.
//!
//! Lua's own implementations cannot be interrupted, and a short pattern can keep them running
//! almost forever, which would block other clients and SCRIPT KILL. These versions call the host
//! about as often as the instruction hook does.

mod buffer;
mod bytes;
mod matcher;
#[cfg(test)]
mod tests;

use memchr::{memchr, memchr_iter, memmem};
use smallvec::SmallVec;

use self::buffer::ResultBuffer;
use self::matcher::{CaptureValue, Match, Pattern, is_special, search};
use crate::errors::until_nul;
use crate::lua::{Frame, LuaResult, LuaType, NativeAction, Raised};
use crate::number::format_general;
use crate::sandbox::add_function;

/// Adds the functions to the table on top of the stack.
pub(crate) fn register(frame: &mut Frame<'_>) {
    add_function(frame, "find", find);
    add_function(frame, "match", match_);
    frame.push_function(gmatch, 0);
    frame.push_copy(-1);
    frame.raw_set_field(-3, b"gmatch");
    frame.raw_set_field(-2, b"gfind"); // The Lua 5.0 name.
    frame.push_resumable_function(gsub);
    frame.raw_set_field(-2, b"gsub");
}

/// Returns the start offset given by argument 3. A negative value counts from the end.
fn start_offset(frame: &Frame<'_>, len: usize) -> Result<usize, Raised> {
    if frame.is_nil_or_none(3) {
        return Ok(0);
    }
    let init = frame.check_integer(3)?;
    let init = if init < 0 { init + len as i64 } else { init - 1 };
    Ok(usize::try_from(init).unwrap_or(0).min(len))
}

fn find(frame: &mut Frame<'_>) -> LuaResult {
    let (subject, pattern) = (frame.check_bytes(1)?, frame.check_bytes(2)?);
    let from = start_offset(frame, subject.len())?;
    if frame.boolean(4) || !until_nul(pattern).iter().copied().any(is_special) {
        return match find_plain(frame, subject, pattern, from)? {
            Some(at) => Ok(push_span(frame, at, at + pattern.len())),
            None => Ok(push_no_match(frame)),
        };
    }
    match search(frame, subject, Pattern::new(pattern), from)? {
        Some(found) => {
            let span = push_span(frame, found.start, found.end);
            Ok(span + push_captures(frame, &found, found.capture_count())?)
        }
        None => Ok(push_no_match(frame)),
    }
}

fn match_(frame: &mut Frame<'_>) -> LuaResult {
    let (subject, pattern) = (frame.check_bytes(1)?, frame.check_bytes(2)?);
    let from = start_offset(frame, subject.len())?;
    match search(frame, subject, Pattern::new(pattern), from)? {
        Some(found) => push_captures(frame, &found, found.capture_count().max(1)),
        None => Ok(push_no_match(frame)),
    }
}

fn push_no_match(frame: &Frame<'_>) -> usize {
    frame.push_nil();
    1
}

fn push_span(frame: &Frame<'_>, start: usize, end: usize) -> usize {
    frame.push_number((start + 1) as f64);
    frame.push_number(end as f64);
    2
}

/// Number of values that any native function can push without checking the stack.
const GUARANTEED_STACK_SLOTS: usize = 8;

/// Pushes the first `count` captures and returns `count`.
fn push_captures(frame: &Frame<'_>, found: &Match<'_>, count: usize) -> LuaResult {
    if count > GUARANTEED_STACK_SLOTS && !frame.check_stack(count) {
        return Err(frame.raise("stack overflow (too many captures)"));
    }
    for n in 0..count {
        match found.capture(frame, n)? {
            CaptureValue::Text(text) => frame.push_bytes(text),
            CaptureValue::Position(at) => frame.push_number(at as f64),
        }
    }
    Ok(count)
}

/// Returns the offset of the first occurrence of `needle` at or after `from`.
fn find_plain(
    frame: &Frame<'_>,
    subject: &[u8],
    needle: &[u8],
    from: usize,
) -> Result<Option<usize>, Raised> {
    /// Number of bytes that are searched between ticks.
    const CHUNK_BYTES: usize = 1 << 18;
    let chunk_len = CHUNK_BYTES.max(needle.len()); // Avoids rescanning a long needle for each small chunk.
    let mut from = from;
    loop {
        let end = subject.len().min(from + chunk_len + needle.len());
        if let Some(at) = find_substring(needle, &subject[from..end]) {
            return Ok(Some(from + at));
        }
        if end == subject.len() {
            return Ok(None);
        }
        from += chunk_len;
        frame.tick()?;
    }
}

fn find_substring(needle: &[u8], subject: &[u8]) -> Option<usize> {
    /// For a shorter subject, the setup of `memmem` costs more than the search.
    const MEMMEM_SUBJECT_MIN: usize = 256;
    match needle.split_first() {
        Some((&first, rest)) if subject.len() < MEMMEM_SUBJECT_MIN => {
            memchr_iter(first, subject).find(|&at| subject[at + 1..].starts_with(rest))
        }
        _ => memmem::find(subject, needle),
    }
}

fn gmatch(frame: &mut Frame<'_>) -> LuaResult {
    frame.check_bytes(1)?;
    frame.check_bytes(2)?;
    frame.push_copy(1);
    frame.push_copy(2);
    frame.push_number(0.0);
    frame.push_function(next_match, 3);
    Ok(1)
}

/// The iterator that `gmatch` returns. Its upvalues are the subject, the pattern and the next
/// offset.
fn next_match(frame: &mut Frame<'_>) -> LuaResult {
    let from = frame.upvalue_number(3) as usize;
    let subject = frame.upvalue_bytes(1).unwrap_or_default();
    let pattern = frame.upvalue_bytes(2).unwrap_or_default();
    match search(frame, subject, Pattern::unanchored(pattern), from)? {
        Some(found) => {
            frame.set_upvalue_number(3, found.next_start() as f64);
            push_captures(frame, &found, found.capture_count().max(1))
        }
        None => Ok(0),
    }
}

/// The progress of a `gsub`. It must not need dropping; see [`Frame::push_resumable_function`].
#[derive(Clone, Copy)]
struct GsubState {
    /// The number of matches so far.
    count: i64,
    /// Maximum number of matches to replace.
    count_max: i64,
    /// The offset at which the next search starts.
    from: usize,
    /// The subject up to this offset has been copied or replaced.
    copied_to: usize,
    /// The match whose replacement is being computed by a Lua function or table lookup.
    pending_match: Option<(usize, usize)>,
    result: ResultBuffer,
}

fn gsub(frame: &mut Frame<'_>, state: &mut Option<GsubState>) -> Result<NativeAction, Raised> {
    let (subject, pattern) = (frame.check_bytes(1)?, Pattern::new(frame.check_bytes(2)?));
    let replacement_type = frame.kind(3);
    let state = match state {
        Some(state) => state,
        None => state.insert(start_gsub(frame, replacement_type)?),
    };
    if let Some((start, end)) = state.pending_match.take()
        && let Some(text) = pop_replacement(frame)?
    {
        state.result.push(frame, &subject[state.copied_to..start])?;
        state.result.push(frame, &text)?;
        state.copied_to = end;
    }
    while state.count < state.count_max {
        let Some(found) = search(frame, subject, pattern, state.from)? else { break };
        state.count += 1;
        state.from = found.next_start();
        if pattern.is_anchored {
            state.count_max = state.count;
        }
        match replacement_type {
            LuaType::Function => {
                state.pending_match = Some((found.start, found.end));
                frame.push_copy(3);
                let count = push_captures(frame, &found, found.capture_count().max(1))?;
                return Ok(NativeAction::Call(count));
            }
            LuaType::Table => {
                state.pending_match = Some((found.start, found.end));
                push_captures(frame, &found, 1)?;
                return Ok(NativeAction::Index(3));
            }
            _ => {
                state.result.push(frame, &subject[state.copied_to..found.start])?;
                let template = frame.check_bytes(3)?;
                expand_template(frame, &mut state.result, template, &found)?;
                state.copied_to = found.end;
            }
        }
    }
    if state.copied_to == 0 && state.result.is_empty() {
        frame.push_copy(1);
    } else {
        state.result.push(frame, &subject[state.copied_to..])?;
        state.result.finish(frame)?;
    }
    frame.push_number(state.count as f64);
    Ok(NativeAction::Return(2))
}

fn start_gsub(frame: &Frame<'_>, replacement_type: LuaType) -> Result<GsubState, Raised> {
    let count_max =
        if frame.is_nil_or_none(4) { i64::MAX } else { (frame.check_integer(4)? as i32).into() };
    if !matches!(
        replacement_type,
        LuaType::String | LuaType::Number | LuaType::Table | LuaType::Function
    ) {
        return Err(frame.arg_error(3, "string/function/table expected"));
    }
    Ok(GsubState {
        count: 0,
        count_max,
        from: 0,
        copied_to: 0,
        pending_match: None,
        result: ResultBuffer::new(),
    })
}

/// Pops the replacement value for a match. `None` (from nil or false) keeps the original text.
fn pop_replacement(frame: &mut Frame<'_>) -> Result<Option<SmallVec<[u8; 64]>>, Raised> {
    let text = match frame.kind(-1) {
        LuaType::String => frame.bytes(-1).map(SmallVec::from_slice),
        LuaType::Number => frame.number(-1).map(|number| {
            let mut text = Vec::new();
            format_general(&mut text, number, 14);
            SmallVec::from_vec(text)
        }),
        _ if !frame.boolean(-1) => None,
        kind => {
            let message = format!("invalid replacement value (a {})", kind.name());
            return Err(frame.raise(message));
        }
    };
    frame.pop(1);
    Ok(text)
}

/// Appends `template`, replacing `%0` to `%9` with captures.
fn expand_template(
    frame: &mut Frame<'_>,
    result: &mut ResultBuffer,
    template: &[u8],
    found: &Match<'_>,
) -> Result<(), Raised> {
    let mut rest = template;
    while let Some(at) = memchr(b'%', rest) {
        result.push(frame, &rest[..at])?;
        match rest.get(at + 1) {
            Some(b'0') => result.push(frame, found.text())?,
            Some(digit @ b'1'..=b'9') => match found.capture(frame, usize::from(digit - b'1'))? {
                CaptureValue::Text(text) => result.push(frame, text)?,
                CaptureValue::Position(at) => {
                    result.push(frame, itoa::Buffer::new().format(at).as_bytes())?;
                }
            },
            Some(&byte) => result.push(frame, &[byte])?,
            // For a trailing `%`, Lua 5.1 treats the terminating NUL as the escaped byte.
            None => result.push(frame, &[0])?,
        }
        rest = rest.get(at + 2..).unwrap_or_default();
    }
    result.push(frame, rest)
}
