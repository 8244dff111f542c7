//! The encoding of one change: its slot, and the fields of its stream entry.
//!
//! ```text
//! record = slot (2 bytes) name value name value ...
//! string = length below 255 (1 byte) bytes | 255 length (4 bytes) bytes
//! ```
//!
//! Numbers are little-endian. The first three fields are `id`, `time` and `event`.

use std::iter::from_fn;

use tsubame_base::protocol::parse_i64;
use tsubame_types::listpack;

/// The slot of a *marker*, which concerns no single key.
const NO_SLOT: u16 = u16::MAX;

const LONG_STRING: u8 = u8::MAX;

const GROUP_NAMES_BYTES_MAX: usize = 4096;

/// A record that is known to be valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a>(pub(super) &'a [u8]);

/// Appends a record to a buffer.
pub(crate) struct RecordWriter<'a>(&'a mut Vec<u8>);

impl<'a> Record<'a> {
    /// Returns `None` if the bytes are not a record.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (mut rest, mut count) = (bytes.get(2..)?, 0);
        while !rest.is_empty() {
            take_string(&mut rest)?;
            count += 1;
        }
        (count >= 6 && count % 2 == 0 && bytes.len() < listpack::BYTES_MAX / 4)
            .then_some(Self(bytes))
    }

    /// Encodes a `gap` in an empty buffer. `time_ms` is a Unix time.
    pub fn gap(buffer: &'a mut Vec<u8>, time_ms: u64, reason: &str) -> Self {
        RecordWriter::start(buffer, None, rand::random(), (time_ms, "gap"))
            .field("reason", reason.as_bytes());
        Self(buffer)
    }

    /// Encodes a `gap` for entries that were trimmed before these consumer groups had them. One
    /// without names concerns all groups, so very long lists are omitted.
    pub fn trimmed(buffer: &'a mut Vec<u8>, time_ms: u64, groups: &[&[u8]]) -> Self {
        Record::gap(buffer, time_ms, "trimmed");
        if groups.iter().map(|name| name.len() + 1).sum::<usize>() <= GROUP_NAMES_BYTES_MAX {
            groups.iter().for_each(|name| RecordWriter(buffer).element("g:", name, b""));
        }
        Self(buffer)
    }

    /// Parses the result of [`Record::write_list`].
    pub fn parse_list(mut bytes: &'a [u8]) -> Option<Vec<Self>> {
        from_fn(|| (!bytes.is_empty()).then(|| Self::parse(take_string(&mut bytes)?))).collect()
    }

    /// Appends records for another node.
    pub fn write_list(records: impl Iterator<Item = Self>, out: &mut Vec<u8>) {
        records.for_each(|record| put_string(out, &[record.0]));
    }

    /// Returns the slot of the changed key, or `None` for a marker.
    pub fn slot(self) -> Option<u16> {
        Some(u16::from_le_bytes([self.0[0], self.0[1]])).filter(|slot| *slot != NO_SLOT)
    }

    /// Returns the names and values of the stream entry.
    pub fn fields(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let mut rest = &self.0[2..];
        from_fn(move || take_string(&mut rest).zip(take_string(&mut rest)))
    }

    pub fn id(self) -> &'a [u8] {
        self.value_at(0)
    }

    /// Returns the time of the change, in Unix milliseconds.
    pub fn time_ms(self) -> u64 {
        parse_i64(self.value_at(1)).unwrap_or(0) as u64
    }

    /// Returns the size of the encoding.
    pub fn size(self) -> usize {
        self.0.len()
    }

    pub fn is_gap(self) -> bool {
        self.slot().is_none() && self.value_at(2) == b"gap"
    }

    fn value_at(self, index: usize) -> &'a [u8] {
        self.fields().nth(index).map_or(&[], |(_, value)| value)
    }
}

impl<'a> RecordWriter<'a> {
    /// Writes the fields that every record has. A marker has no `slot`.
    pub(crate) fn start(
        out: &'a mut Vec<u8>,
        slot: Option<u16>,
        id: u128,
        (time_ms, event): (u64, &str),
    ) -> Self {
        out.extend(slot.unwrap_or(NO_SLOT).to_le_bytes());
        let digit = |at: usize| b"0123456789abcdef"[(id >> (4 * (23 - at))) as usize & 15];
        let mut this = Self(out);
        this.field("id", &std::array::from_fn::<u8, 24, _>(digit));
        this.number("time", time_ms);
        this.field("event", event.as_bytes());
        this
    }

    #[inline]
    pub(crate) fn field(&mut self, name: &str, value: &[u8]) {
        put_string(self.0, &[name.as_bytes()]);
        put_string(self.0, &[value]);
    }

    pub(crate) fn number(&mut self, name: &str, value: u64) {
        self.field(name, itoa::Buffer::new().format(value).as_bytes());
    }

    /// Writes a field of a hash or a member of a set. The `prefix` says which.
    pub(crate) fn element(&mut self, prefix: &str, name: &[u8], value: &[u8]) {
        put_string(self.0, &[prefix.as_bytes(), name]);
        put_string(self.0, &[value]);
    }
}

/// Appends one string that consists of these parts.
#[inline]
pub(super) fn put_string(out: &mut Vec<u8>, parts: &[&[u8]]) {
    match parts.iter().map(|part| part.len()).sum::<usize>() {
        len if len < usize::from(LONG_STRING) => out.push(len as u8),
        len => {
            out.push(LONG_STRING);
            out.extend((len as u32).to_le_bytes());
        }
    }
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

#[inline]
pub(super) fn take_string<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = match bytes.split_first()? {
        (&LONG_STRING, rest) => {
            rest.split_first_chunk().map(|(len, rest)| (u32::from_le_bytes(*len) as usize, rest))?
        }
        (len, rest) => (usize::from(*len), rest),
    };
    let string;
    (string, *bytes) = rest.split_at_checked(len)?;
    Some(string)
}
