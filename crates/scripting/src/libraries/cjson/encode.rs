//! Encodes Lua values as JSON.

use super::{InvalidNumbers, Settings, settings};
use crate::lua::{Frame, LuaResult, LuaType, NESTING_MAX, NESTING_STACK_SLOTS, Raised};
use crate::number;

/// Encoding this many bytes counts as one step for [`Frame::charge_steps`].
const BYTES_PER_STEP: usize = 16;

/// The bytes that are escaped in a string.
static NEEDS_ESCAPE: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0);
    while byte < 0x80 {
        table[byte] = matches!(byte as u8, b'"' | b'\\' | b'/' | 0..0x20 | 0x7f);
        byte += 1;
    }
    table
};

pub(super) fn encode(frame: &mut Frame<'_>) -> LuaResult {
    if frame.arg_count() != 1 {
        return Err(frame.arg_error(1, "expected 1 argument"));
    }
    let mut encoder = Encoder { settings: settings(frame), out: Vec::with_capacity(256) };
    frame.push_copy(1);
    encoder.value(frame, 0)?;
    frame.pop(1);
    frame.push_bytes(&encoder.out);
    Ok(1)
}

struct Encoder {
    settings: Settings,
    out: Vec<u8>,
}

impl Encoder {
    /// Appends the value on top of the stack.
    fn value(&mut self, frame: &mut Frame<'_>, depth: i32) -> Result<(), Raised> {
        frame.charge_steps(1)?;
        match frame.kind(-1) {
            LuaType::String => {
                let text = frame.bytes(-1).unwrap_or_default();
                self.string(text);
                frame.charge_steps(text.len() / BYTES_PER_STEP)?;
            }
            LuaType::Number => self.number(frame)?,
            LuaType::Boolean => {
                self.out.extend_from_slice(if frame.boolean(-1) { b"true" } else { b"false" });
            }
            LuaType::Table => self.table(frame, depth + 1)?,
            LuaType::Nil => self.out.extend_from_slice(b"null"),
            LuaType::LightUserdata if frame.light_userdata(-1) == Some(0) => {
                self.out.extend_from_slice(b"null");
            }
            _ => return Err(encode_error(frame, "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, frame: &Frame<'_>) -> Result<(), Raised> {
        let number = frame.number(-1).unwrap_or_default();
        match self.settings.encode_invalid_numbers {
            InvalidNumbers::Error if !number.is_finite() => {
                return Err(encode_error(frame, "must not be NaN or Inf"));
            }
            InvalidNumbers::Allow if number.is_nan() => self.out.extend_from_slice(b"nan"),
            InvalidNumbers::Null if !number.is_finite() => self.out.extend_from_slice(b"null"),
            _ => {
                let precision = self.settings.encode_precision as usize;
                number::format_general(&mut self.out, number, precision);
            }
        }
        Ok(())
    }

    fn table(&mut self, frame: &mut Frame<'_>, depth: i32) -> Result<(), Raised> {
        let depth_max = self.settings.encode_max_depth.min(NESTING_MAX as i32);
        if depth > depth_max || !frame.check_stack(NESTING_STACK_SLOTS) {
            return Err(frame.raise(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if is_marked_array(frame) {
            return self.array(frame, frame.len(-1) as i32, depth);
        }
        match self.array_len(frame)? {
            Some(len) => self.array(frame, len, depth),
            None => self.object(frame, depth),
        }
    }

    /// Returns the length of the table on top if it should be encoded as an array: it is not empty,
    /// has only positive integer keys and is not too sparse.
    fn array_len(&self, frame: &mut Frame<'_>) -> Result<Option<i32>, Raised> {
        let (mut largest, mut count) = (0.0_f64, 0.0_f64);
        frame.push_nil();
        while frame.next(-2) {
            frame.charge_steps(1)?;
            frame.pop(1);
            let key = (frame.kind(-1) == LuaType::Number).then(|| frame.number(-1)).flatten();
            match key {
                Some(key) if key >= 1.0 && key.floor() == key => {
                    largest = largest.max(key);
                    count += 1.0;
                }
                _ => {
                    frame.pop(1);
                    return Ok(None);
                }
            }
        }
        let sparse = self.settings.sparse;
        if sparse.ratio > 0
            && largest > count * f64::from(sparse.ratio)
            && largest > f64::from(sparse.safe)
        {
            if !sparse.convert {
                return Err(encode_error(frame, "excessively sparse array"));
            }
            return Ok(None);
        }
        Ok((largest > 0.0).then_some(largest as i32))
    }

    fn array(&mut self, frame: &mut Frame<'_>, len: i32, depth: i32) -> Result<(), Raised> {
        self.out.push(b'[');
        for n in 1..=len {
            if n > 1 {
                self.out.push(b',');
            }
            frame.raw_get_item(-1, n);
            self.value(frame, depth)?;
            frame.pop(1);
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, frame: &mut Frame<'_>, depth: i32) -> Result<(), Raised> {
        self.out.push(b'{');
        let mut first = true;
        frame.push_nil();
        while frame.next(-2) {
            if !std::mem::take(&mut first) {
                self.out.push(b',');
            }
            match frame.kind(-2) {
                LuaType::String => self.string(frame.bytes(-2).unwrap_or_default()),
                LuaType::Number => {
                    self.out.push(b'"');
                    frame.push_copy(-2);
                    self.number(frame)?;
                    frame.pop(1);
                    self.out.push(b'"');
                }
                _ => {
                    frame.push_copy(-2);
                    return Err(encode_error(frame, "table key must be a number or string"));
                }
            }
            self.out.push(b':');
            self.value(frame, depth)?;
            frame.pop(1);
        }
        self.out.push(b'}');
        Ok(())
    }

    fn string(&mut self, text: &[u8]) {
        self.out.push(b'"');
        let mut rest = text;
        while let Some(index) = rest.iter().position(|byte| NEEDS_ESCAPE[usize::from(*byte)]) {
            let byte = rest[index];
            let escape: &[u8] = match byte {
                b'"' => b"\\\"",
                b'\\' => b"\\\\",
                b'/' => b"\\/",
                0x08 => b"\\b",
                b'\t' => b"\\t",
                b'\n' => b"\\n",
                0x0c => b"\\f",
                b'\r' => b"\\r",
                _ => b"",
            };
            self.out.extend_from_slice(&rest[..index]);
            rest = &rest[index + 1..];
            if escape.is_empty() {
                let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
                self.out.extend_from_slice(b"\\u00");
                self.out.extend_from_slice(&[digit(byte >> 4), digit(byte & 15)]);
            } else {
                self.out.extend_from_slice(escape);
            }
        }
        self.out.extend_from_slice(rest);
        self.out.push(b'"');
    }
}

/// Raises an error about the value on top of the stack.
fn is_marked_array(frame: &mut Frame<'_>) -> bool {
    if !frame.push_metatable(-1) {
        return false;
    }
    frame.raw_get_field(-1, super::ARRAY_MARK);
    let is_marked = frame.boolean(-1);
    frame.pop(2);
    is_marked
}

fn encode_error(frame: &Frame<'_>, reason: &str) -> Raised {
    let kind = frame.kind(-1).name();
    frame.raise(format!("Cannot serialise {kind}: {reason}"))
}
