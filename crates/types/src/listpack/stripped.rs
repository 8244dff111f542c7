//! *Stripped* entries: listpack entries without a header, backlens or a terminator. They can only
//! be read forwards, and are the form in which an idle collection is stored.

use super::encoding::{Encoded, backlen_size, decode, encode_backlen, entry_len};
use super::{Builder, END, HEADER, Listpack, Value};

/// Selects entries by their position, counted from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Positions {
    All,
    /// The names of a hash.
    Even,
    /// Its values.
    Odd,
}

/// An iterator over the result of [`Listpack::strip`]. Panics on other input.
#[derive(Debug, Clone)]
pub struct Stripped<'a>(pub &'a [u8]);

impl Stripped<'_> {
    /// Returns the number of entries, or `None` if the input is invalid. Never panics.
    pub fn validate(&self) -> Option<usize> {
        super::count_untrusted(self.0, false)
    }

    /// Returns these entries, followed by `value` and the entries of `rest`.
    pub fn join(&self, value: &[u8], rest: &Stripped<'_>) -> Vec<u8> {
        let (entry, at) = (Encoded::new(value), self.0.len());
        let mut out = Vec::with_capacity(at + entry.size() + rest.0.len());
        out.extend_from_slice(self.0);
        out.resize(at + entry.size(), 0);
        entry.write(&mut out[at..]);
        out.truncate(at + first_len(&out[at..]));
        out.extend_from_slice(rest.0);
        out
    }
}

impl<'a> Iterator for Stripped<'a> {
    type Item = Value<'a>;

    #[inline]
    fn next(&mut self) -> Option<Value<'a>> {
        self.nth(0)
    }

    #[inline]
    fn nth(&mut self, skipped: usize) -> Option<Value<'a>> {
        let mut entry = self.0;
        for _ in 0..=skipped {
            self.0.first()?;
            (entry, self.0) = self.0.split_at(first_len(self.0));
        }
        Some(decode(entry, 0).0)
    }
}

/// A shorter entry is copied as a block of this size, which needs no function call.
const BLOCK_BYTES: usize = 32;

impl Listpack {
    /// Returns the entries at these positions, stripped.
    pub fn strip(&self, positions: Positions) -> Vec<u8> {
        let (mut rest, mut is_odd) = (&self.as_bytes()[HEADER..], false);
        let mut out = Vec::with_capacity(rest.len());
        while rest[0] != END {
            let len = first_len(rest);
            if positions == Positions::All || is_odd == (positions == Positions::Odd) {
                out.extend_from_slice(&rest[..len]);
            }
            (rest, is_odd) = (&rest[len + backlen_size(len)..], !is_odd);
        }
        out
    }

    /// Reverses [`Listpack::strip`] for all positions. Panics on other input.
    pub fn from_stripped(mut entries: &[u8]) -> Self {
        let mut builder = Builder::with_capacity(capacity_for(entries.len()));
        while !entries.is_empty() {
            move_entry(&mut entries, &mut builder);
        }
        builder.finish()
    }

    /// Reverses [`Listpack::strip`] for the even and the odd positions. Panics on other input.
    pub fn from_stripped_pairs(mut names: &[u8], mut values: &[u8]) -> Self {
        let mut builder = Builder::with_capacity(capacity_for(names.len() + values.len()));
        while !names.is_empty() {
            move_entry(&mut names, &mut builder);
            move_entry(&mut values, &mut builder);
        }
        builder.finish()
    }
}

/// A backlen is never longer than its entry.
fn capacity_for(stripped_bytes: usize) -> usize {
    HEADER + 2 * stripped_bytes + BLOCK_BYTES
}

#[inline(always)]
fn first_len(entries: &[u8]) -> usize {
    match entries[0] {
        head @ 0x80..=0xBF => 1 + usize::from(head & 0x3F),
        _ => entry_len(entries, 0),
    }
}

/// Removes the first entry of `entries`, and appends it with its backlen.
#[inline(always)]
fn move_entry(entries: &mut &[u8], builder: &mut Builder) {
    let (entry, rest) = entries.split_at(first_len(entries));
    match entries.first_chunk::<BLOCK_BYTES>() {
        Some(block) if entry.len() <= BLOCK_BYTES => {
            builder.extend_encoded(block, 1);
            builder.bytes.truncate(builder.bytes.len() - BLOCK_BYTES + entry.len());
        }
        _ => builder.extend_encoded(entry, 1),
    }
    match entry.len() {
        len @ ..0x80 => builder.bytes.push(len as u8),
        len => builder.extend_encoded(&encode_backlen(len).0[..backlen_size(len)], 0),
    }
    *entries = rest;
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn element() -> impl Strategy<Value = Vec<u8>> {
        let integer =
            (any::<i64>(), 0..64u32).prop_map(|(n, shift)| (n >> shift).to_string().into_bytes());
        prop_oneof![integer, vec(any::<u8>(), 0..140), (4090..4100usize).prop_map(|n| vec![7; n])]
    }

    proptest! {
        #[test]
        fn stripping_is_reversible(pairs in vec([element(), element()], 0..8)) {
            let pack: Listpack = pairs.iter().flatten().collect();
            let [all, names, values] =
                [Positions::All, Positions::Even, Positions::Odd].map(|it| pack.strip(it));
            prop_assert!(Stripped(&all).eq(pack.iter()));
            prop_assert_eq!(Stripped(&all).nth(5), pack.get(5));
            prop_assert_eq!(&Listpack::from_stripped(&all), &pack);
            prop_assert_eq!(&Listpack::from_stripped_pairs(&names, &values), &pack);
        }
    }
}
