//! Conversion between RESP and Lua values.
//!
//! Command replies are produced by this server, so they are well-formed. RESP3 types without a Lua
//! equivalent become a table with one field: `{double = 3.5}`, `{map = {…}}`, `{set = {…}}`,
//! `{big_number = "…"}` or `{verbatim_string = {format = "txt", string = "…"}}`. As in RESP2, a
//! status is `{ok = "…"}` and an error is `{err = "…"}`.

use tsubame_base::protocol::parse_i64;
use tsubame_types::double::format_double;

use super::context::ScriptResp;
use super::errors::{to_single_line, until_nul, with_code};
use super::lua::{Frame, LuaType, NESTING_MAX, NESTING_STACK_SLOTS, truncate};

/// A value is nested too deeply for the Lua stack.
#[derive(Debug)]
pub(super) struct TooDeep;

/// Counts converted values and yields to the host after every 256 of them.
#[derive(Default)]
struct YieldCounter(u8);

impl YieldCounter {
    #[inline]
    fn count(&mut self, frame: &Frame<'_>) {
        self.0 = self.0.wrapping_add(1);
        if self.0 == 0 {
            frame.with_host(|host| host.maybe_yield());
        }
    }
}

// RESP to Lua -------------------------------------------------------------------------------------

/// Converts one reply to a Lua value and pushes it.
pub(super) fn push_reply(frame: &mut Frame<'_>, reply: &[u8]) -> Result<(), TooDeep> {
    let mut reader = RespToLua { rest: reply, depth: 0, yield_counter: YieldCounter::default() };
    reader.push_value(frame)
}

struct RespToLua<'r> {
    rest: &'r [u8],
    depth: u32,
    yield_counter: YieldCounter,
}

impl<'r> RespToLua<'r> {
    /// Consumes the next line and returns it without the CRLF.
    fn line(&mut self) -> &'r [u8] {
        // Lines are too short for `memchr` to pay off.
        let end = self.rest.iter().position(|byte| *byte == b'\r').unwrap_or(self.rest.len());
        let line = &self.rest[..end];
        self.rest = self.rest.get(end + 2..).unwrap_or_default();
        line
    }

    fn bytes(&mut self, len: usize) -> &'r [u8] {
        let len = len.min(self.rest.len());
        let bytes = &self.rest[..len];
        self.rest = self.rest.get(len + 2..).unwrap_or_default();
        bytes
    }

    fn push_value(&mut self, frame: &mut Frame<'_>) -> Result<(), TooDeep> {
        if self.depth >= NESTING_MAX || !frame.check_stack(NESTING_STACK_SLOTS) {
            return Err(TooDeep);
        }
        self.depth += 1;
        self.yield_counter.count(frame);
        let pushed = self.push_nested(frame);
        self.depth -= 1;
        pushed
    }

    fn push_nested(&mut self, frame: &mut Frame<'_>) -> Result<(), TooDeep> {
        let line = self.line();
        let Some((&kind, text)) = line.split_first() else {
            frame.push_nil();
            return Ok(());
        };
        match kind {
            b'+' => push_field(frame, b"ok", text),
            b'-' => {
                push_field(frame, b"err", &with_code(text));
                frame.push_boolean(true);
                frame.raw_set_field(-2, b"ignore_error_stats_update");
            }
            b':' => frame.push_number(parse_integer(text) as f64),
            b'$' => match usize::try_from(parse_integer(text)) {
                Ok(len) => frame.push_bytes(self.bytes(len)),
                Err(_) => frame.push_boolean(false),
            },
            b'*' | b'>' => match usize::try_from(parse_integer(text)) {
                Ok(len) => self.push_array(frame, len)?,
                Err(_) => frame.push_boolean(false),
            },
            b'_' => frame.push_nil(),
            b'#' => frame.push_boolean(text == b"t"),
            b',' => {
                frame.push_table(0, 1);
                frame.push_number(parse_double(text));
                frame.raw_set_field(-2, b"double");
            }
            b'(' => push_field(frame, b"big_number", text),
            b'=' => self.push_verbatim(frame, parse_integer(text).max(0) as usize),
            b'%' => self.push_map(frame, parse_integer(text).max(0) as usize)?,
            b'~' => self.push_set(frame, parse_integer(text).max(0) as usize)?,
            b'|' => {
                // Skip the attributes: scripts see only the value that follows them.
                for _ in 0..2 * parse_integer(text).max(0) {
                    self.push_value(frame)?;
                    frame.pop(1);
                }
                self.push_value(frame)?;
            }
            _ => frame.push_nil(),
        }
        Ok(())
    }

    fn push_array(&mut self, frame: &mut Frame<'_>, len: usize) -> Result<(), TooDeep> {
        frame.push_table(len, 0);
        for n in 1..=len {
            self.push_value(frame)?;
            frame.raw_set_item(-2, n as i32);
        }
        Ok(())
    }

    fn push_map(&mut self, frame: &mut Frame<'_>, len: usize) -> Result<(), TooDeep> {
        frame.push_table(0, 1);
        frame.push_table(0, len);
        for _ in 0..len {
            self.push_value(frame)?;
            self.push_value(frame)?;
            set_unless_nil_key(frame);
        }
        frame.raw_set_field(-2, b"map");
        Ok(())
    }

    fn push_set(&mut self, frame: &mut Frame<'_>, len: usize) -> Result<(), TooDeep> {
        frame.push_table(0, 1);
        frame.push_table(0, len);
        for _ in 0..len {
            self.push_value(frame)?;
            frame.push_boolean(true);
            set_unless_nil_key(frame);
        }
        frame.raw_set_field(-2, b"set");
        Ok(())
    }

    fn push_verbatim(&mut self, frame: &mut Frame<'_>, len: usize) {
        let bytes = self.bytes(len);
        let (format, text) = bytes.split_at(bytes.len().min(3));
        frame.push_table(0, 1);
        frame.push_table(0, 2);
        frame.push_bytes(text.get(1..).unwrap_or_default());
        frame.raw_set_field(-2, b"string");
        frame.push_bytes(format);
        frame.raw_set_field(-2, b"format");
        frame.raw_set_field(-2, b"verbatim_string");
    }
}

fn push_field(frame: &mut Frame<'_>, name: &[u8], text: &[u8]) {
    frame.push_table(0, 2);
    frame.push_bytes(text);
    frame.raw_set_field(-2, name);
}

/// Pops a value and a key and stores them in the table below. A pair with a nil key is dropped.
fn set_unless_nil_key(frame: &mut Frame<'_>) {
    if frame.is_nil_or_none(-2) {
        frame.pop(2);
    } else {
        frame.raw_set(-3);
    }
}

fn parse_integer(text: &[u8]) -> i64 {
    parse_i64(text).unwrap_or(0)
}

fn parse_double(text: &[u8]) -> f64 {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or_default()
}

// Lua to RESP -------------------------------------------------------------------------------------

/// The errors nested inside a script's reply, for the error statistics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NestedErrors {
    /// Errors that the script created.
    pub from_script: Vec<String>,
    /// Whether any errors came from commands, which have already counted them.
    pub has_counted: bool,
}

/// Appends the value on top of the stack to `out`, in the RESP version `client`.
pub(super) fn write_result(
    frame: &mut Frame<'_>,
    client: ScriptResp,
    out: &mut Vec<u8>,
) -> NestedErrors {
    let script = frame.context().resp.get();
    let mut writer = LuaToResp {
        client,
        script,
        out,
        depth: 0,
        yield_counter: YieldCounter::default(),
        errors: NestedErrors::default(),
    };
    writer.value(frame);
    writer.errors
}

struct LuaToResp<'o> {
    /// The RESP version of the client.
    client: ScriptResp,
    /// The RESP version that the script selected, which determines how booleans are converted.
    script: ScriptResp,
    out: &'o mut Vec<u8>,
    depth: u32,
    yield_counter: YieldCounter,
    errors: NestedErrors,
}

impl LuaToResp<'_> {
    fn value(&mut self, frame: &mut Frame<'_>) {
        self.yield_counter.count(frame);
        match frame.kind(-1) {
            LuaType::String => {
                let text = frame.bytes(-1).unwrap_or_default();
                write_bulk(self.out, text);
            }
            LuaType::Number => {
                self.header(b':', truncate(frame.number(-1).unwrap_or_default()));
            }
            LuaType::Boolean => self.boolean(frame.boolean(-1)),
            LuaType::Table => self.table(frame),
            _ => self.null(),
        }
    }

    fn table(&mut self, frame: &mut Frame<'_>) {
        if self.depth >= NESTING_MAX || !frame.check_stack(NESTING_STACK_SLOTS) {
            self.out.extend_from_slice(b"-ERR reached lua stack limit\r\n");
            return;
        }
        self.depth += 1;
        let written = self.try_typed_table(frame, b"err", LuaType::String, Self::error)
            || self.try_typed_table(frame, b"ok", LuaType::String, Self::status)
            || self.try_typed_table(frame, b"double", LuaType::Number, Self::double)
            || self.try_typed_table(frame, b"map", LuaType::Table, Self::map)
            || self.try_typed_table(frame, b"set", LuaType::Table, Self::set)
            || self.try_typed_table(frame, b"big_number", LuaType::String, Self::big_number)
            || self.try_typed_table(frame, b"verbatim_string", LuaType::Table, Self::verbatim);
        if !written {
            self.array(frame);
        }
        self.depth -= 1;
    }

    /// If the table on top has a field `name` of type `kind`, calls `write` with that field on top
    /// of the stack. Returns `false` if there is no such field or `write` rejects it.
    fn try_typed_table(
        &mut self,
        frame: &mut Frame<'_>,
        name: &[u8],
        kind: LuaType,
        write: impl FnOnce(&mut Self, &mut Frame<'_>) -> bool,
    ) -> bool {
        frame.raw_get_field(-1, name);
        let written = frame.kind(-1) == kind && write(self, frame);
        frame.pop(1);
        written
    }

    #[inline(never)] // keeps the frames of nested calls small
    fn error(&mut self, frame: &mut Frame<'_>) -> bool {
        if self.depth > 1 {
            self.record_nested_error(frame);
        }
        self.text_line(b'-', until_nul(frame.bytes(-1).unwrap_or_default()))
    }

    /// Records a nested error. Its message is on top of the stack, above its table.
    #[cold]
    fn record_nested_error(&mut self, frame: &mut Frame<'_>) {
        frame.raw_get_field(-2, b"ignore_error_stats_update");
        let counted = frame.boolean(-1);
        frame.pop(1);
        if counted {
            self.errors.has_counted = true;
            return;
        }
        let text = until_nul(frame.bytes(-1).unwrap_or_default());
        self.errors.from_script.push(String::from_utf8_lossy(text).into_owned());
    }

    #[inline(never)] // keeps the frames of nested calls small
    fn status(&mut self, frame: &mut Frame<'_>) -> bool {
        self.text_line(b'+', until_nul(frame.bytes(-1).unwrap_or_default()))
    }

    fn text_line(&mut self, kind: u8, text: &[u8]) -> bool {
        self.out.push(kind);
        self.out.extend_from_slice(&to_single_line(text));
        self.out.extend_from_slice(b"\r\n");
        true
    }

    #[inline(never)] // keeps the frames of nested calls small
    fn double(&mut self, frame: &mut Frame<'_>) -> bool {
        let text = format_double(frame.number(-1).unwrap_or_default());
        match self.client {
            ScriptResp::Resp2 => write_bulk(self.out, text.as_bytes()),
            ScriptResp::Resp3 => {
                self.text_line(b',', text.as_bytes());
            }
        }
        true
    }

    #[inline(never)] // keeps the frames of nested calls small
    fn big_number(&mut self, frame: &mut Frame<'_>) -> bool {
        let text = to_single_line(frame.bytes(-1).unwrap_or_default());
        match self.client {
            ScriptResp::Resp2 => write_bulk(self.out, &text),
            ScriptResp::Resp3 => {
                self.text_line(b'(', &text);
            }
        }
        true
    }

    #[inline(never)] // keeps the frames of nested calls small
    fn verbatim(&mut self, frame: &mut Frame<'_>) -> bool {
        frame.raw_get_field(-1, b"format");
        frame.raw_get_field(-2, b"string");
        let is_valid = frame.kind(-1) == LuaType::String && frame.kind(-2) == LuaType::String;
        if is_valid {
            let text = frame.bytes(-1).unwrap_or_default();
            let format = until_nul(frame.bytes(-2).unwrap_or_default());
            match self.client {
                ScriptResp::Resp2 => write_bulk(self.out, text),
                ScriptResp::Resp3 => {
                    write_header(self.out, b'=', text.len() as i64 + 4);
                    // The format is padded or truncated to three characters.
                    for n in 0..3 {
                        self.out.push(format.get(n).copied().unwrap_or(b' '));
                    }
                    self.out.push(b':');
                    self.out.extend_from_slice(text);
                    self.out.extend_from_slice(b"\r\n");
                }
            }
        }
        frame.pop(2);
        is_valid
    }

    fn map(&mut self, frame: &mut Frame<'_>) -> bool {
        let start = self.out.len();
        let mut len = 0;
        frame.push_nil();
        while frame.next(-2) {
            frame.push_copy(-2);
            self.value(frame);
            frame.pop(1);
            self.value(frame);
            frame.pop(1);
            len += 1;
        }
        match self.client {
            ScriptResp::Resp2 => self.insert_header(start, b'*', 2 * len),
            ScriptResp::Resp3 => self.insert_header(start, b'%', len),
        }
        true
    }

    fn set(&mut self, frame: &mut Frame<'_>) -> bool {
        let start = self.out.len();
        let mut len = 0;
        frame.push_nil();
        while frame.next(-2) {
            frame.pop(1);
            frame.push_copy(-1);
            self.value(frame);
            frame.pop(1);
            len += 1;
        }
        let kind = if self.client == ScriptResp::Resp3 { b'~' } else { b'*' };
        self.insert_header(start, kind, len);
        true
    }

    /// Writes the elements from index 1 up to the first nil as an array.
    fn array(&mut self, frame: &mut Frame<'_>) {
        // Lua's length is almost always right, so the header rarely has to be replaced.
        let start = self.out.len();
        let expected_len = frame.len(-1) as i64;
        self.header(b'*', expected_len);
        let items_start = self.out.len();
        let mut len = 0;
        loop {
            frame.raw_get_item(-1, (len + 1) as i32);
            if frame.is_nil_or_none(-1) {
                frame.pop(1);
                break;
            }
            self.value(frame);
            frame.pop(1);
            len += 1;
        }
        if len != expected_len {
            let mut header = Vec::with_capacity(16);
            write_header(&mut header, b'*', len);
            self.out.splice(start..items_start, header);
        }
    }

    /// Inserts an aggregate header at offset `start` of the output.
    fn insert_header(&mut self, start: usize, kind: u8, len: i64) {
        let mut header = Vec::with_capacity(16);
        write_header(&mut header, kind, len);
        self.out.splice(start..start, header);
    }

    fn boolean(&mut self, value: bool) {
        let text: &[u8] = match (self.script, self.client, value) {
            (ScriptResp::Resp2, _, false) => return self.null(),
            (ScriptResp::Resp3, ScriptResp::Resp3, true) => b"#t\r\n",
            (ScriptResp::Resp3, ScriptResp::Resp3, false) => b"#f\r\n",
            (_, _, true) => b":1\r\n",
            (ScriptResp::Resp3, ScriptResp::Resp2, false) => b":0\r\n",
        };
        self.out.extend_from_slice(text);
    }

    fn null(&mut self) {
        self.out.extend_from_slice(match self.client {
            ScriptResp::Resp2 => b"$-1\r\n",
            ScriptResp::Resp3 => b"_\r\n",
        });
    }

    fn header(&mut self, kind: u8, value: i64) {
        write_header(self.out, kind, value);
    }
}

fn write_header(out: &mut Vec<u8>, kind: u8, value: i64) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn write_bulk(out: &mut Vec<u8>, text: &[u8]) {
    write_header(out, b'$', text.len() as i64);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}
