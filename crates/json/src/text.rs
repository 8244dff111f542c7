//! Strings and runs of entries in canonical text, which only `parse` makes from untrusted input.

use std::borrow::Cow;
use std::ops::Range;

use crate::scan::{string_len, value_len};
use crate::value::{Entry, Value};

/// The name of a member, escaped as in canonical text and without its quotes. Two names are equal
/// exactly if their bytes are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Name<'a>(pub(crate) &'a [u8]);

impl<'a> Name<'a> {
    /// Returns the name as UTF-8.
    pub fn unescaped(self) -> Cow<'a, [u8]> {
        unescape(self.0)
    }
}

/// Appends `string`, which must be UTF-8, as a JSON string.
pub fn write_string(out: &mut Vec<u8>, string: &[u8]) {
    out.push(b'"');
    escape(out, string);
    out.push(b'"');
}

pub(crate) fn needs_escape(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

pub(crate) fn escape(out: &mut Vec<u8>, mut string: &[u8]) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    while let Some(at) = string.iter().position(|byte| needs_escape(*byte)) {
        out.extend_from_slice(&string[..at]);
        out.push(b'\\');
        match string[at] {
            byte @ (b'"' | b'\\') => out.push(byte),
            0x08 => out.push(b'b'),
            0x0c => out.push(b'f'),
            b'\n' => out.push(b'n'),
            b'\r' => out.push(b'r'),
            b'\t' => out.push(b't'),
            byte => out.extend([b'u', b'0', b'0', b'0' + (byte >> 4), HEX[usize::from(byte & 15)]]),
        }
        string = &string[at + 1..];
    }
    out.extend_from_slice(string);
}

/// Reverses [`escape`].
pub(crate) fn unescape(mut escaped: &[u8]) -> Cow<'_, [u8]> {
    let mut out = Vec::new();
    while let Some(at) = memchr::memchr(b'\\', escaped) {
        out.extend_from_slice(&escaped[..at]);
        let digit = |at: usize| char::from(escaped[at]).to_digit(16).unwrap_or(0) as u8;
        let (byte, len) = match escaped[at + 1] {
            b'b' => (0x08, 2),
            b'f' => (0x0c, 2),
            b'n' => (b'\n', 2),
            b'r' => (b'\r', 2),
            b't' => (b'\t', 2),
            b'u' => (digit(at + 4) << 4 | digit(at + 5), 6),
            byte => (byte, 2),
        };
        out.push(byte);
        escaped = &escaped[at + len..];
    }
    if out.is_empty() {
        return Cow::Borrowed(escaped);
    }
    out.extend_from_slice(escaped);
    Cow::Owned(out)
}

/// A position in a *run*: the elements of an array or the members of an object, separated by
/// commas. The run ends at a closing bracket or at the end of the text.
#[derive(Debug, Clone)]
pub(crate) struct RunCursor<'a> {
    /// The text from the next entry on.
    pub(crate) rest: &'a [u8],
    pub(crate) is_object: bool,
}

impl<'a> RunCursor<'a> {
    /// Returns the entries of the container at the start of `text`. A scalar has none.
    #[inline]
    pub(crate) fn inside(text: &'a [u8]) -> Self {
        match text {
            [bracket @ (b'[' | b'{'), rest @ ..] => Self { rest, is_object: *bracket == b'{' },
            _ => Self { rest: &[], is_object: false },
        }
    }

    /// Returns the name of the next entry and the text from its value on, without finding the end
    /// of the value.
    #[inline]
    pub(crate) fn peek(&self) -> Option<(Option<Name<'a>>, &'a [u8])> {
        match self.rest {
            [] | [b']' | b'}', ..] => None,
            rest if self.is_object => {
                let end = string_len(rest)?;
                Some((Some(Name(&rest[1..end - 1])), &rest[end + 1..]))
            }
            rest => Some((None, rest)),
        }
    }

    /// Continues with `after`, the text that follows a value.
    #[inline]
    pub(crate) fn resume(&mut self, after: &'a [u8]) {
        self.rest = after.strip_prefix(b",").unwrap_or(after);
    }

    /// Returns the run without its first `count` entries.
    pub(crate) fn after(mut self, count: usize) -> Self {
        self.by_ref().take(count).for_each(drop);
        self
    }

    /// Returns the position of the member `name`, and the text from its value on.
    #[inline]
    pub(crate) fn find_member(mut self, name: Name<'_>) -> Option<(usize, &'a [u8])> {
        let mut position = 0;
        loop {
            let (found, value) = self.peek()?;
            if found? == name {
                return Some((position, value));
            }
            self.resume(&value[value_len(value)..]);
            position += 1;
        }
    }

    /// Appends the run to `out` with the entries in `range` replaced by `entries`.
    pub(crate) fn write_spliced(
        self,
        out: &mut Vec<u8>,
        range: Range<usize>,
        entries: &[Entry<'_>],
    ) {
        let (all, start) = (self.rest, out.len());
        let removed = self.after(range.start);
        let before = &all[..all.len() - removed.rest.len()];
        out.extend_from_slice(before.strip_suffix(b",").unwrap_or(before));
        let separate = |out: &mut Vec<u8>| out.extend((out.len() > start).then_some(b','));
        for entry in entries {
            separate(out);
            entry.write(out);
        }
        let after = removed.after(range.len());
        if after.peek().is_some() {
            separate(out);
        }
        out.extend_from_slice(after.rest);
    }
}

impl<'a> Iterator for RunCursor<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        let (name, text) = self.peek()?;
        let (value, after) = text.split_at(value_len(text));
        self.resume(after);
        Some(Entry { name, value: Value::starting(value) })
    }
}
