//! The blocks of native snapshots, which have compact entries as they are in memory. See
//! `docs/internals/native-snapshots.md`.
//!
//! ```text
//! block   = 0x64 │ key count │ CRC64 LE │ string of keys
//! key     = [no-evict aux] [FC ms] [F8|F9] │ type, name and value as in RDB, or a compact entry
//! compact = 0x40 + encoding │ name │ options │ template? │ dictionary? │ field expiry LE? │ payload
//! ```
//!
//! A checksum does not prove that the writer was correct, so each payload is also validated.

use bytes::Bytes;
use tsubame_types::intset::Intset;
use tsubame_types::listpack::{Stripped, Value};
use tsubame_types::{Limits, codec};

use super::code::{Dialect, Format, RdbType, op};
use super::decode::{Decoded, check_unique, decode_entry, is_ordered};
use super::encoder::{Encoder, write_bytes, write_length};
use super::error::RdbError;
use super::reader::{EncodedString, Reader};
use super::shared_data::SharedData;
use crate::checksum::Checksum;
use crate::extension::NO_EVICT_TAG;
use crate::object::entry::compact::{
    ENCODINGS, Encoding, HAS_DICTIONARY, HAS_EXPIRY_OFFSETS, HAS_FIELD_EXPIRY, HAS_SUMMARY,
    HAS_TEMPLATE, IS_COMPRESSIBLE, IS_TABLE, Parts, STRING_LENS, Shared,
};
use crate::object::entry::compact_hash::{TABLE_FIELDS_MAX, summarize};
use crate::object::{Entry, Usage};

pub(super) const NAME: &str = "TSUBAME";
pub const NATIVE_MAGIC: &[u8; 9] = b"TSUBAME01";

/// The format of the values that have no native form.
pub const NATIVE_FORMAT: Format = Format::Redis17;

/// No compact collection is larger. Its entry then has room for any change in place.
const COLLECTION_BYTES_MAX: usize = 48 << 10;

const INVALID: RdbError = RdbError::Malformed("invalid compact entry");

/// The keys of a block that have not been decoded yet. Its checksum has been verified.
#[derive(Debug)]
pub struct KeyBlock {
    count: u64,
    bytes: Bytes,
    position: usize,
    /// A buffer for decompression.
    text: Vec<u8>,
}

impl Encoder {
    /// Writes what precedes the serialized `keys` of a block.
    pub fn block_header(&self, out: &mut Vec<u8>, count: usize, keys: &[u8]) {
        out.push(op::BLOCK);
        write_length(out, count as u64);
        out.extend_from_slice(&Checksum::compute(keys).to_le_bytes());
        write_length(out, keys.len() as u64);
    }

    /// Writes a compact entry to a block. Returns `false` and writes nothing if `shared` lacks its
    /// template or its dictionary.
    pub fn compact_entry(
        &self,
        out: &mut Vec<u8>,
        (entry, usage): (&Entry, Option<Usage>),
        shared: &SharedData,
    ) -> bool {
        let parts = entry.parts();
        let indexes = [
            parts.template.map(|it| shared.template_index(it.get())),
            parts.dictionary.map(|it| shared.dictionary_index(it.get(), parts.payload)),
        ];
        if indexes.contains(&Some(None)) {
            return false;
        }
        self.key_metadata(out, entry, usage);
        out.push(op::COMPACT + parts.encoding as u8);
        write_bytes(out, entry.key_bytes());
        out.push(parts.options & !HAS_SUMMARY);
        indexes.into_iter().flatten().flatten().for_each(|index| write_length(out, index as u64));
        parts.field_expiry_ms.inspect(|at| out.extend_from_slice(&at.to_le_bytes()));
        write_bytes(out, parts.payload);
        true
    }
}

impl KeyBlock {
    /// `reader` is in `item`, after the opcode.
    pub(super) fn parse(
        item: &Bytes,
        mut reader: Reader<'_>,
        verifies: bool,
    ) -> Result<Self, RdbError> {
        let (count, stored) = (reader.length()?, u64::from_le_bytes(reader.array()?));
        let EncodedString::Bytes(keys) = reader.encoded_string()? else {
            return Err(RdbError::Malformed("invalid block"));
        };
        match Checksum::compute(keys) {
            computed if verifies && computed != stored => {
                Err(RdbError::Checksum { stored, computed })
            }
            _ => Ok(Self { count, bytes: item.slice_ref(keys), position: 0, text: Vec::new() }),
        }
    }

    pub fn key_count(&self) -> u64 {
        self.count
    }

    /// Returns the number of bytes that have not been decoded.
    pub fn remaining_bytes(&self) -> usize {
        self.bytes.len() - self.position
    }

    /// Decodes the next key like [`Record::decode`](super::Record::decode), or returns `None` at the
    /// end. The entry can be compact.
    pub fn decode_next(
        &mut self,
        shared: &SharedData,
        limits: &Limits,
        expiry_cutoff_ms: u64,
    ) -> Result<Option<(Decoded, Option<Usage>)>, RdbError> {
        let reader = &mut Reader::new(&self.bytes[self.position..]);
        if reader.is_at_end() != (self.count == 0) {
            return Err(RdbError::Malformed("wrong number of keys in a block"));
        } else if self.count == 0 {
            return Ok(None);
        }
        let (mut expiry, mut usage) = (None, None);
        let code = loop {
            match reader.byte()? {
                op::EXPIRETIME_MS => {
                    expiry = Some(i64::from_le_bytes(reader.array()?).max(0) as u64);
                }
                op::IDLE => usage = Some(Usage::Idle(reader.length()?)),
                op::FREQ => usage = Some(Usage::Frequency(reader.byte()?)),
                op::AUX if *reader.string()? == *NO_EVICT_TAG.as_bytes() => {
                    usage = reader.string().map(|_| Some(Usage::Blessed))?;
                }
                code => break code,
            }
        };
        let key = reader.string()?;
        let decoded = match ENCODINGS.get(usize::from(code.wrapping_sub(op::COMPACT))) {
            Some(encoding) => {
                let value = CompactValue::read(*encoding, reader, shared)?;
                value.decode((&key, expiry), &mut self.text, limits, expiry_cutoff_ms)?
            }
            None => {
                let kind = RdbType::from_code(code, Dialect::Native);
                let kind = kind.ok_or(RdbError::UnknownType(code))?;
                decode_entry(kind, &key, expiry, reader, limits, expiry_cutoff_ms)?
            }
        };
        (self.position, self.count) = (self.position + reader.position, self.count - 1);
        Ok(Some((decoded, usage)))
    }
}

/// A compact value whose payload has not been validated.
struct CompactValue<'a> {
    parts: Parts<'a>,
    /// The number of fields in its template.
    field_count: Option<usize>,
}

impl<'a> CompactValue<'a> {
    fn read(
        encoding: Encoding,
        reader: &mut Reader<'a>,
        shared: &'a SharedData,
    ) -> Result<Self, RdbError> {
        let options = reader.byte()?;
        let has = |option: u8| options & option != 0;
        let are_valid = match encoding {
            Encoding::Fields => !(has(HAS_SUMMARY) || has(HAS_DICTIONARY) && has(IS_COMPRESSIBLE)),
            _ => options == encoding.implied_options(),
        };
        let (mut parts, mut field_count) = (Parts { options, ..Parts::new(encoding, &[]) }, None);
        if has(HAS_TEMPLATE) {
            let (template, count) =
                shared.templates.get(reader.length()? as usize).ok_or(INVALID)?;
            (parts.template, field_count) = (Some(Shared::new(template)), Some(*count));
        }
        if has(HAS_DICTIONARY) {
            let dictionary = shared.dictionaries.get(reader.length()? as usize).ok_or(INVALID)?;
            parts.dictionary = Some(Shared::in_own_stripe(dictionary));
        }
        if has(HAS_FIELD_EXPIRY) {
            parts.field_expiry_ms = Some(u64::from_le_bytes(reader.array()?));
        }
        let len = reader.length()?;
        parts.payload = reader.take(len)?;
        are_valid.then_some(Self { parts, field_count }).ok_or(INVALID)
    }

    fn decode(
        self,
        (key, expiry): (&[u8], Option<u64>),
        buffer: &mut Vec<u8>,
        limits: &Limits,
        expiry_cutoff_ms: u64,
    ) -> Result<Decoded, RdbError> {
        let mut text = self.parts.payload;
        if let Some(dictionary) = self.parts.dictionary {
            let len = codec::try_original_len(text).filter(|len| *len < STRING_LENS.end);
            buffer.resize(len.ok_or(INVALID)?, 0);
            dictionary.get().prepared.decompress(text, buffer).then_some(()).ok_or(INVALID)?;
            text = buffer;
        }
        let is_usable = self.validate(text, limits)?;
        let summary = match self.parts.dictionary {
            Some(_) => summarize(Parts { payload: text, ..self.parts }),
            None => Vec::new(),
        };
        let parts = Parts { summary: &summary, ..self.parts };
        if key.len() > u8::MAX.into() || parts.len() > u16::MAX.into() {
            return Err(INVALID);
        }
        let entry = Entry::from_parts(key, parts, expiry);
        if is_usable && parts.field_expiry_ms.is_none_or(|at| at >= expiry_cutoff_ms) {
            return Ok(Decoded::Entry(entry));
        }
        // The standard decoders change the encoding, and drop the expired fields.
        let (encoder, mut value) = (Encoder { format: NATIVE_FORMAT, compress: false }, Vec::new());
        encoder
            .typed_value(&mut value, entry.expanded().value(), |_, _| {})
            .map_err(|_| INVALID)?;
        let reader = &mut Reader::new(&value);
        let kind = RdbType::from_code(reader.byte()?, Dialect::Native).ok_or(INVALID)?;
        decode_entry(kind, key, expiry, reader, limits, expiry_cutoff_ms)
    }

    /// Checks that the uncompressed payload `text` can be expanded. Returns `false` if the result
    /// would need another encoding.
    fn validate(&self, text: &[u8], limits: &Limits) -> Result<bool, RdbError> {
        let (encoding, items) = (self.parts.encoding, Stripped(text));
        if text.is_empty() || encoding != Encoding::Compressed && text.len() > COLLECTION_BYTES_MAX
        {
            return Err(INVALID);
        }
        let count = || items.validate().ok_or(INVALID);
        match encoding {
            Encoding::Compressed => Ok(true),
            Encoding::Intset => {
                let len = Intset::from_bytes(text).map_err(|_| INVALID)?.len();
                Ok((1..=limits.set.intset_entries).contains(&len))
            }
            Encoding::List => {
                count().map(|count| limits.list.fits(text.len() + count, count, false))
            }
            Encoding::Set => {
                let count = count()?;
                check_unique(items).map(|()| count <= limits.set.listpack_entries)
            }
            Encoding::Zset => {
                let count = Some(count()?).filter(|it| it.is_multiple_of(2)).ok_or(INVALID)?;
                check_unique(items.clone().step_by(2))?;
                let pairs = items.clone().step_by(2).zip(items.skip(1).step_by(2));
                Ok(is_ordered(pairs)? && count / 2 <= limits.zset.entries)
            }
            Encoding::Hash | Encoding::HashValues | Encoding::Fields => {
                let len = self.validate_hash(count()?, items)?;
                Ok(self.parts.options & IS_TABLE != 0 || len <= limits.hash.listpack_entries)
            }
        }
    }

    /// Checks the `count` valid entries of a hash, and returns the number of its fields.
    fn validate_hash(&self, count: usize, items: Stripped<'_>) -> Result<usize, RdbError> {
        let Parts { options, field_expiry_ms, .. } = self.parts;
        let has_offsets = options & HAS_EXPIRY_OFFSETS != 0;
        let stride = usize::from(self.field_count.is_none()) + 1 + usize::from(has_offsets);
        let len = self.field_count.unwrap_or(count / stride);
        let is_listpack = options & (IS_TABLE | HAS_EXPIRY_OFFSETS | HAS_FIELD_EXPIRY) == 0;
        let first = i64::try_from(field_expiry_ms.unwrap_or(0)).map_err(|_| INVALID)?;
        let is_offset =
            |it| matches!(it, Value::Int(offset) if first.checked_add(offset).is_some());
        let is_valid = len * stride == count
            && (is_listpack || len <= TABLE_FIELDS_MAX)
            && (!has_offsets || items.clone().skip(stride - 1).step_by(stride).all(is_offset));
        if is_valid && self.field_count.is_none() {
            check_unique(items.step_by(stride))?;
        }
        is_valid.then_some(len).ok_or(INVALID)
    }
}
