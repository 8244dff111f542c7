//! Encoding and decoding of single listpack entries.

use super::value::{Value, canonical_int};
use super::{END, HEADER};

/// Returns the encoded size of `value` in bytes.
pub fn encoded_size(value: &[u8]) -> usize {
    Encoded::new(value).size()
}

/// Returns the encoded size of an integer in bytes.
#[inline]
pub fn encoded_int_size(value: i64) -> usize {
    if (0..=127).contains(&value) { 2 } else { Encoded::int(value).size() }
}

/// An entry that is ready to be written: the encoding bytes (which include an integer value), the
/// string payload and the backlen.
pub(crate) struct Encoded<'a> {
    payload: &'a [u8],
    head: [u8; 9],
    head_len: u8,
    tail: [u8; 5],
    tail_len: u8,
}

impl<'a> From<Value<'a>> for Encoded<'a> {
    fn from(value: Value<'a>) -> Self {
        match value {
            Value::Str(bytes) => Self::new(bytes),
            Value::Int(int) => Self::int(int),
        }
    }
}

impl<'a> Encoded<'a> {
    pub(crate) fn new(value: &'a [u8]) -> Self {
        if let Some(int) = canonical_int(value) {
            return Self::int(int);
        }
        let len = value.len();
        match len {
            0..64 => Self::from_parts(&[0x80 | len as u8], value),
            64..4096 => Self::from_parts(&[0xE0 | (len >> 8) as u8, len as u8], value),
            _ => {
                let len = u32::try_from(len)
                    .expect("a listpack must be smaller than 4 GiB")
                    .to_le_bytes();
                Self::from_parts(&[0xF0, len[0], len[1], len[2], len[3]], value)
            }
        }
    }

    pub(super) fn int(value: i64) -> Self {
        let b = value.to_le_bytes();
        match value {
            0..=127 => Self::from_parts(&[b[0]], &[]),
            -4096..=4095 => Self::from_parts(&[0xC0 | (b[1] & 0x1F), b[0]], &[]),
            -0x8000..=0x7FFF => Self::from_parts(&[0xF1, b[0], b[1]], &[]),
            -0x80_0000..=0x7F_FFFF => Self::from_parts(&[0xF2, b[0], b[1], b[2]], &[]),
            -0x8000_0000..=0x7FFF_FFFF => Self::from_parts(&[0xF3, b[0], b[1], b[2], b[3]], &[]),
            _ => Self::from_parts(&[0xF4, b[0], b[1], b[2], b[3], b[4], b[5], b[6], b[7]], &[]),
        }
    }

    fn from_parts(encoding: &[u8], payload: &'a [u8]) -> Self {
        let mut head = [0; 9];
        head[..encoding.len()].copy_from_slice(encoding);
        let (tail, tail_len) = encode_backlen(encoding.len() + payload.len());
        Self { payload, head, head_len: encoding.len() as u8, tail, tail_len: tail_len as u8 }
    }

    /// Writes the entry at the start of `to`, and returns the rest of the slice. The first bytes of
    /// the rest may be clobbered.
    #[inline]
    pub(crate) fn write<'t>(&self, to: &'t mut [u8]) -> &'t mut [u8] {
        let payload_at = usize::from(self.head_len);
        let tail_at = payload_at + self.payload.len();
        let end = tail_at + usize::from(self.tail_len);
        if let Some(buffer) = to.get_mut(..end + self.head.len()) {
            // Fixed-length copies are inlined instead of calling `memcpy`. The excess bytes are
            // overwritten later.
            buffer[..self.head.len()].copy_from_slice(&self.head);
            buffer[payload_at..tail_at].copy_from_slice(self.payload);
            buffer[tail_at..][..self.tail.len()].copy_from_slice(&self.tail);
        } else {
            let put = |to: &mut [u8], from: &[u8]| match (to, from) {
                ([to], [from]) => *to = *from,
                (to, from) => to.copy_from_slice(from),
            };
            put(&mut to[..payload_at], &self.head[..payload_at]);
            to[payload_at..tail_at].copy_from_slice(self.payload);
            put(&mut to[tail_at..end], &self.tail[..end - tail_at]);
        }
        &mut to[end..]
    }

    pub(crate) fn size(&self) -> usize {
        usize::from(self.head_len) + self.payload.len() + usize::from(self.tail_len)
    }
}

/// Overwrites the values of consecutive entries with constants of the same encoding and size.
pub(crate) fn erase(mut entries: &mut [u8]) {
    while !entries.is_empty() {
        let (len, size) = (entry_len(entries, 0), entry_size(entries, 0));
        let entry = &mut entries.split_off_mut(..size).expect("the entry is complete")[..len];
        match entry[0] {
            0..=0x7F => entry[0] = 0,
            0x80..=0xBF => entry[1..].fill(0),
            0xC0..=0xDF => entry.copy_from_slice(&[0xC0, 0x80]),
            0xE0..=0xEF => entry[2..].fill(0),
            0xF0 => entry[5..].fill(0),
            _ => {
                // A smaller integer would have a shorter encoding.
                entry[1..].fill(0);
                entry[len - 1] = 0x40;
            }
        }
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

/// Returns the minimal size of the backlen for an entry of `len` bytes.
pub(super) fn backlen_size(len: usize) -> usize {
    match len {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        0x20_0000..0x1000_0000 => 4,
        _ => 5,
    }
}

pub(super) fn encode_backlen(len: usize) -> ([u8; 5], usize) {
    let size = backlen_size(len);
    (backlen_of_size(len, size), size)
}

pub(super) fn backlen_of_size(len: usize, size: usize) -> [u8; 5] {
    let mut out = [0; 5];
    for (i, byte) in out[..size].iter_mut().enumerate() {
        let bits = (len >> (7 * (size - 1 - i))) as u8 & 0x7F;
        *byte = if i == 0 { bits } else { bits | 0x80 };
    }
    out
}

/// Returns the length of the entry at `pos`: its encoding bytes and payload, without the backlen.
pub(super) fn entry_len(bytes: &[u8], pos: usize) -> usize {
    match bytes[pos] {
        0..=0x7F => 1,
        head @ 0x80..=0xBF => 1 + usize::from(head & 0x3F),
        0xC0..=0xDF => 2,
        head @ 0xE0..=0xEF => 2 + (usize::from(head & 0x0F) << 8 | usize::from(bytes[pos + 1])),
        0xF0 => 5 + u32_at(bytes, pos + 1) as usize,
        0xF1 => 3,
        0xF2 => 4,
        0xF3 => 5,
        0xF4 => 9,
        _ => panic!("no listpack entry at byte {pos}"),
    }
}

#[inline]
pub(super) fn entry_size(bytes: &[u8], pos: usize) -> usize {
    if let head @ 0x80..=0xBF = bytes[pos] {
        return 2 + usize::from(head & 0x3F);
    }
    let len = entry_len(bytes, pos);
    len + backlen_size(len)
}

/// Returns the position of the entry that ends at `pos`.
pub(super) fn entry_before(bytes: &[u8], pos: usize) -> usize {
    let (mut len, mut shift, mut at) = (0, 0, pos - 1);
    loop {
        len |= usize::from(bytes[at] & 0x7F) << shift;
        if bytes[at] & 0x80 == 0 {
            return at - len;
        }
        shift += 7;
        at -= 1;
    }
}

/// Returns the entry at `pos` and the position after it.
#[inline]
pub(super) fn decode(bytes: &[u8], pos: usize) -> (Value<'_>, usize) {
    // Fast path for the most common encodings, whose backlen is one byte.
    match bytes[pos] {
        head @ 0..=0x7F => (Value::Int(i64::from(head)), pos + 2),
        head @ 0x80..=0xBF => {
            let end = pos + 1 + usize::from(head & 0x3F);
            (Value::Str(&bytes[pos + 1..end]), end + 1)
        }
        head @ 0xC0..=0xDF => {
            let bits = i16::from_be_bytes([head & 0x1F, bytes[pos + 1]]);
            (Value::Int(i64::from(bits << 3 >> 3)), pos + 3)
        }
        _ => decode_long(bytes, pos),
    }
}

fn decode_long(bytes: &[u8], pos: usize) -> (Value<'_>, usize) {
    let len = entry_len(bytes, pos);
    let entry = &bytes[pos..pos + len];
    let value = match entry[0] {
        0xE0..=0xEF => Value::Str(&entry[2..]),
        0xF0 => Value::Str(&entry[5..]),
        _ => {
            let payload = &entry[1..];
            let sign = if payload[payload.len() - 1] & 0x80 == 0 { 0 } else { 0xFF };
            let mut wide = [sign; 8];
            wide[..payload.len()].copy_from_slice(payload);
            Value::Int(i64::from_le_bytes(wide))
        }
    };
    (value, pos + len + backlen_size(len))
}

pub(super) fn count_entries(bytes: &[u8]) -> usize {
    let (mut pos, mut count) = (HEADER, 0);
    while bytes[pos] != END {
        pos += entry_size(bytes, pos);
        count += 1;
    }
    count
}
