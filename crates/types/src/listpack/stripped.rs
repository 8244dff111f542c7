//! *Stripped* entries: listpack entries without a header, backlens or a terminator. They can only
//! be read forwards, and are the form in which an idle collection is stored.

use smallvec::SmallVec;

use super::encoding::{backlen_size, encode_backlen, entry_len};
use super::{COUNT_UNKNOWN, END, HEADER, Listpack};
use crate::thin::Thin;

/// A buffer that holds most small collections without an allocation.
pub type StrippedBuffer = SmallVec<[u8; 512]>;

impl Listpack {
    /// Appends all entries to `out`.
    pub fn strip(&self, out: &mut StrippedBuffer) {
        self.stripped_entries().for_each(|entry| out.extend_from_slice(entry));
    }

    /// Appends the first entry of each pair to `names`, and the second to `values`.
    pub fn strip_pairs(&self, names: &mut StrippedBuffer, values: &mut StrippedBuffer) {
        let mut entries = self.stripped_entries();
        while let (Some(name), Some(value)) = (entries.next(), entries.next()) {
            names.extend_from_slice(name);
            values.extend_from_slice(value);
        }
    }

    /// Reverses [`Listpack::strip`]. Panics on other input.
    pub fn from_stripped(mut entries: &[u8]) -> Self {
        let mut writer = Writer::new();
        while !entries.is_empty() {
            writer.move_entry(&mut entries);
        }
        writer.finish()
    }

    /// Reverses [`Listpack::strip_pairs`]. Panics on other input.
    pub fn from_stripped_pairs(mut names: &[u8], mut values: &[u8]) -> Self {
        let mut writer = Writer::new();
        while !names.is_empty() {
            writer.move_entry(&mut names);
            writer.move_entry(&mut values);
        }
        writer.finish()
    }

    fn stripped_entries(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.as_bytes()[HEADER..self.end()];
        std::iter::from_fn(move || {
            let len = (!rest.is_empty()).then(|| entry_len(rest, 0))?;
            let entry = &rest[..len];
            rest = &rest[len + backlen_size(len)..];
            Some(entry)
        })
    }
}

struct Writer {
    bytes: StrippedBuffer,
    count: usize,
}

impl Writer {
    #[inline]
    fn new() -> Self {
        Self { bytes: SmallVec::from_slice(&[0; HEADER]), count: 0 }
    }

    /// Removes the first entry of `entries`, and appends it with its backlen.
    #[inline]
    fn move_entry(&mut self, entries: &mut &[u8]) {
        let (entry, rest) = entries.split_at(entry_len(entries, 0));
        self.bytes.extend_from_slice(entry);
        match entry.len() {
            len @ ..0x80 => self.bytes.push(len as u8),
            len => self.bytes.extend_from_slice(&encode_backlen(len).0[..backlen_size(len)]),
        }
        (*entries, self.count) = (rest, self.count + 1);
    }

    fn finish(&mut self) -> Listpack {
        self.bytes.push(END);
        let (total, count) = (self.bytes.len() as u32, u16::try_from(self.count));
        self.bytes[..4].copy_from_slice(&total.to_le_bytes());
        self.bytes[4..HEADER].copy_from_slice(&count.unwrap_or(COUNT_UNKNOWN).to_le_bytes());
        Listpack { bytes: Thin::new(&self.bytes) }
    }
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
            let [mut all, mut names, mut values] = <[StrippedBuffer; 3]>::default();
            pack.strip(&mut all);
            pack.strip_pairs(&mut names, &mut values);
            prop_assert_eq!(&Listpack::from_stripped(&all), &pack);
            prop_assert_eq!(&Listpack::from_stripped_pairs(&names, &values), &pack);
        }
    }
}
