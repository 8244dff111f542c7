//! The arguments of a command, encoded as they are appended.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use smallvec::SmallVec;

use crate::slot::Slot;
use crate::table::CommandInfo;

/// The slots of a command's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum KeySlot {
    /// There are no keys.
    #[default]
    None,
    /// All keys are in this slot.
    One(Slot),
    /// The keys are in different slots.
    Multiple,
}

impl KeySlot {
    pub(crate) fn add(&mut self, slot: Slot) {
        *self = match *self {
            KeySlot::None => KeySlot::One(slot),
            KeySlot::One(other) if other == slot => KeySlot::One(slot),
            _ => KeySlot::Multiple,
        };
    }
}

/// The arguments of a command as RESP bulk strings. The array header is added when the command is
/// written, once the argument count is known. Short commands are stored inline and do not allocate.
#[derive(Debug, Clone, Default)]
pub(crate) struct Body {
    bytes: SmallVec<[u8; 128]>,
    /// Replaces `bytes` after [`Body::finish`] if they are large.
    shared: Option<Arc<Vec<u8>>>,
    argc: u32,
    pub(crate) slot: KeySlot,
}

impl Body {
    pub(crate) fn new(info: &CommandInfo) -> Self {
        let bytes = SmallVec::from_slice(info.encoded);
        Self { bytes, shared: None, argc: u32::from(info.words), slot: KeySlot::None }
    }

    /// Appends an argument.
    pub(crate) fn push(&mut self, arg: &[u8]) {
        debug_assert!(self.shared.is_none());
        self.bytes.reserve(HEADER_LEN_MAX + arg.len() + 2);
        with_header(b'$', arg.len(), |line| self.bytes.extend_from_slice(line));
        self.bytes.extend_from_slice(arg);
        self.bytes.extend_from_slice(b"\r\n");
        self.argc += 1;
    }

    /// Appends a key and records its slot.
    pub(crate) fn push_key(&mut self, key: &[u8]) {
        self.slot.add(Slot::of(key));
        self.push(key);
    }

    /// Moves the arguments from byte offset `from` onward to the earlier byte offset `to`. Both
    /// offsets must be argument boundaries.
    pub(crate) fn move_tail(&mut self, from: usize, to: usize) {
        self.bytes[to..].rotate_left(from - to);
    }

    /// Makes clones of a large body share its memory. No argument may be added afterwards.
    #[inline]
    pub(crate) fn finish(&mut self) {
        if self.bytes.len() >= SHARE_BYTES_MIN {
            self.shared = Some(Arc::new(std::mem::take(&mut self.bytes).into_vec()));
        }
    }

    pub(crate) fn argc(&self) -> usize {
        self.argc as usize
    }

    /// Returns the encoded arguments without the array header.
    pub(crate) fn bytes(&self) -> &[u8] {
        self.shared.as_deref().map_or(&self.bytes, Vec::as_slice)
    }

    pub(crate) fn publishes(&self) -> bool {
        let name = self.args().next().unwrap_or_default();
        name.eq_ignore_ascii_case(b"PUBLISH") || name.eq_ignore_ascii_case(b"SPUBLISH")
    }

    pub(crate) fn args(&self) -> Args<'_> {
        Args(self.bytes())
    }

    /// Appends the complete RESP frame to `out`.
    pub(crate) fn write_frame(&self, out: &mut BytesMut) {
        let bytes = self.bytes();
        out.reserve(HEADER_LEN_MAX + bytes.len());
        with_header(b'*', self.argc(), |line| out.put_slice(line));
        out.put_slice(bytes);
    }
}

const SHARE_BYTES_MIN: usize = 2048;
/// Maximum length of an array or bulk string header: type byte, digits and CRLF.
const HEADER_LEN_MAX: usize = 1 + 20 + 2;

/// Calls `write` with a RESP header: `prefix`, `count` and CRLF.
#[inline]
fn with_header(prefix: u8, count: usize, write: impl FnOnce(&[u8])) {
    if count < 10 {
        return write(&[prefix, b'0' + count as u8, b'\r', b'\n']);
    }
    let mut line = [prefix; HEADER_LEN_MAX];
    let mut digits = itoa::Buffer::new();
    let digits = digits.format(count).as_bytes();
    let end = 1 + digits.len();
    line[1..end].copy_from_slice(digits);
    line[end..end + 2].copy_from_slice(b"\r\n");
    write(&line[..end + 2]);
}

/// An iterator over the arguments of a [`Body`], starting with the command name.
#[derive(Debug, Clone)]
pub(crate) struct Args<'a>(&'a [u8]);

impl<'a> Iterator for Args<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let line = memchr::memchr(b'\n', self.0)?;
        let len: usize = std::str::from_utf8(&self.0[1..line - 1]).ok()?.parse().ok()?;
        let arg = &self.0[line + 1..line + 1 + len];
        self.0 = &self.0[line + 1 + len + 2..];
        Some(arg)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::known;

    #[test]
    fn frame_is_a_resp_array_of_bulk_strings() {
        let mut body = Body::new(&known::SCRIPT_LOAD);
        body.push(b"return 1\r\n");
        let mut out = BytesMut::new();
        body.write_frame(&mut out);
        assert_eq!(&out[..], b"*3\r\n$6\r\nSCRIPT\r\n$4\r\nLOAD\r\n$10\r\nreturn 1\r\n\r\n");
        let args: Vec<_> = body.args().collect();
        assert_eq!(args, [&b"SCRIPT"[..], b"LOAD", b"return 1\r\n"]);
        assert_eq!(body.argc(), 3);
    }

    #[test]
    fn key_slot_tracks_single_and_multiple_slots() {
        let mut slot = KeySlot::None;
        slot.add(Slot::of(b"{a}1"));
        slot.add(Slot::of(b"{a}2"));
        assert_eq!(slot, KeySlot::One(Slot::of(b"a")));
        slot.add(Slot::of(b"b"));
        slot.add(Slot::of(b"{a}1"));
        assert_eq!(slot, KeySlot::Multiple);
    }
}
