//! Validation of untrusted listpacks, and conversion of the backlens that Redis encodes
//! differently.

use super::encoding::{backlen_of_size, backlen_size, decode, entry_len, u32_at};
use super::{Builder, COUNT_UNKNOWN, END, HEADER, Listpack};

/// Error for untrusted bytes that are not a valid listpack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed listpack at byte {at}")]
pub struct ListpackError {
    /// Offset of the invalid entry, or 0 for the header.
    pub at: usize,
}

/// Checks the header, the terminator, and the encoding, bounds and backlen of every entry.
///
/// Redis 8.2 and Valkey 9.0 use an extra backlen byte for an entry whose length just fits (16383,
/// 2097151 and so on). Redis 8.8 and Valkey 9.1 do not. Such input is accepted, and `Some` is
/// returned with the listpack rewritten to minimal backlens.
pub(super) fn validate(bytes: &[u8]) -> Result<Option<Listpack>, ListpackError> {
    let fail = |at| Err(ListpackError { at });
    if bytes.len() < HEADER + 1 || u32_at(bytes, 0) as usize != bytes.len() {
        return fail(0);
    }
    let end = bytes.len() - 1;
    if bytes[end] != END {
        return fail(end);
    }
    let (mut pos, mut count) = (HEADER, 0usize);
    let mut rewritten: Option<Builder> = None;
    while pos < end {
        let Some(len) = checked_entry_len(&bytes[pos..end]) else { return fail(pos) };
        let has_backlen = |size| has_backlen_after(&bytes[pos..end], len, size);
        let size = backlen_size(len);
        if has_backlen(size) {
            if let Some(builder) = &mut rewritten {
                builder.push_value(decode(bytes, pos).0);
            }
            pos += len + size;
        } else if backlen_size(len + 1) > size && has_backlen(size + 1) {
            rewritten
                .get_or_insert_with(|| Builder { bytes: bytes[..pos].to_vec(), count })
                .push_value(decode(bytes, pos).0);
            pos += len + size + 1;
        } else {
            return fail(pos);
        }
        count += 1;
    }
    let stored = u16::from_le_bytes([bytes[4], bytes[5]]);
    if stored != COUNT_UNKNOWN && usize::from(stored) != count {
        return fail(0);
    }
    Ok(rewritten.map(Builder::finish))
}

/// Counts untrusted entries that have no header and no terminator. Returns `None` if one is invalid.
pub(crate) fn count_untrusted(mut entries: &[u8], has_backlens: bool) -> Option<usize> {
    let mut count = 0;
    while !entries.is_empty() {
        let len = checked_entry_len(entries)?;
        let size = if has_backlens { backlen_size(len) } else { 0 };
        (!has_backlens || has_backlen_after(entries, len, size)).then_some(())?;
        entries = entries.get(len + size..)?;
        count += 1;
    }
    Some(count)
}

/// Returns `true` if a backlen of `size` bytes follows an entry of `len` bytes at the start.
#[inline]
fn has_backlen_after(entries: &[u8], len: usize, size: usize) -> bool {
    match entries.get(len..len + size) {
        // A comparison of slices would call `memcmp` for each entry.
        Some([byte]) => usize::from(*byte) == len,
        backlen => backlen == Some(&backlen_of_size(len, size)[..size]),
    }
}

/// Returns the declared length of the first entry without its backlen, if its encoding is valid.
#[inline]
fn checked_entry_len(entries: &[u8]) -> Option<usize> {
    let head_len = match *entries.first()? {
        head @ 0x80..=0xBF => return Some(1 + usize::from(head & 0x3F)),
        0..=0xDF | 0xF1..=0xF4 => 1,
        0xE0..=0xEF => 2,
        0xF0 => 5,
        _ => return None,
    };
    (head_len <= entries.len()).then(|| entry_len(entries, 0))
}

/// Converts a listpack to the backlen encoding of older servers (see [`validate`]). Returns `None` if no
/// entry differs.
pub fn with_wider_backlens(bytes: &[u8]) -> Option<Vec<u8>> {
    // Almost all listpacks are too short to contain an affected entry.
    if backlen_size(bytes.len()) <= 2 {
        return None;
    }
    let (mut wider, mut copied, mut pos) = (Vec::new(), 0, HEADER);
    while pos < bytes.len() - 1 {
        let len = entry_len(bytes, pos);
        let size = backlen_size(len);
        pos += len + size;
        // One-byte backlens are the same in both encodings.
        if size > 1 && backlen_size(len + 1) > size {
            wider.extend_from_slice(&bytes[copied..pos - size]);
            wider.extend_from_slice(&backlen_of_size(len, size + 1)[..=size]);
            copied = pos;
        }
    }
    (copied > 0).then(|| {
        wider.extend_from_slice(&bytes[copied..]);
        let total = (wider.len() as u32).to_le_bytes();
        wider[..4].copy_from_slice(&total);
        wider
    })
}
