//! RDB serialization.

use tsubame_types::hash::Hash;
use tsubame_types::list::{List, NodeRef};
use tsubame_types::listpack::{Value, canonical_int, with_wider_backlens};
use tsubame_types::lzf;
use tsubame_types::set::Set;
use tsubame_types::zset::Zset;

use super::code::{Format, NODE_PACKED, NODE_PLAIN, RdbType, op};
use super::module::extension_type;
use crate::extension::{NO_EVICT_TAG, SLOT_IMPORT_TAG};
use crate::object::{Entry, Obj, Usage, ValueRef};

/// Shorter strings are not worth compressing.
const COMPRESS_BYTES_MIN: usize = 21;
/// The encoding byte of an LZF string, and the maximum size of its header: that byte and two
/// lengths.
pub(super) const ENCODING_LZF: u8 = 0xC3;
const LZF_HEADER_BYTES_MAX: usize = 1 + 2 * 9;
/// A longer string cannot be a 32-bit integer.
const INTEGER_DIGITS_MAX: usize = 11;
/// The latest hash field expiry time that Redis accepts. It rejects a file with a later one.
pub(super) const REDIS_FIELD_EXPIRY_MAX: u64 = (1 << 48) - 3;

/// The format cannot represent a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("the RDB format does not support hash field expiration")]
    FieldTtls,
    #[error("the RDB format does not support set member expiration")]
    MemberTtls,
}

/// Serializes the elements of an RDB file. Each method appends to `out`.
#[derive(Debug, Clone, Copy)]
pub struct Encoder {
    pub format: Format,
    /// Whether to compress strings (`rdbcompression`).
    pub compress: bool,
}

impl Encoder {
    /// The [optional types](Self::optional_type) of streams.
    pub const IDMP_STREAM: &str = "stream with IDMP state";
    pub const XNACK_STREAM: &str = "stream with released entries";

    /// Writes the magic string and version.
    pub fn header(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.format.magic());
    }

    /// Writes an aux field.
    pub fn aux(&self, out: &mut Vec<u8>, name: &str, value: impl AsRef<[u8]>) {
        out.push(op::AUX);
        self.string(out, name.as_bytes());
        self.string(out, value.as_ref());
    }

    /// Selects the database for the following keys.
    pub fn select_db(&self, out: &mut Vec<u8>, number: u32) {
        out.push(op::SELECTDB);
        write_length(out, number.into());
    }

    /// Writes the number of keys in the database, and the number that have an expiry time.
    pub fn resize_db(&self, out: &mut Vec<u8>, keys: u64, expires: u64) {
        out.push(op::RESIZEDB);
        write_length(out, keys);
        write_length(out, expires);
    }

    /// Writes a slot import job that is in progress.
    pub fn slot_import(&self, out: &mut Vec<u8>, job: &str, ranges: &[(u16, u16)]) {
        let mut operands = Vec::new();
        self.string(&mut operands, job.as_bytes());
        write_length(&mut operands, ranges.len() as u64);
        for slot in ranges.iter().flat_map(|(first, last)| [*first, *last]) {
            write_length(&mut operands, slot.into());
        }
        if self.format.is_valkey() {
            out.push(op::SLOT_IMPORT);
            out.append(&mut operands);
        } else {
            self.aux(out, SLOT_IMPORT_TAG, operands);
        }
    }

    /// Writes the source code of a function library.
    pub fn function(&self, out: &mut Vec<u8>, code: &[u8]) {
        out.push(op::FUNCTION);
        self.string(out, code);
    }

    /// Writes a key with its expiry time, LRU or LFU data, and value. `out` is unchanged on error.
    /// Returns `true` if the output has a [short backlen](Format::with_short_backlens).
    pub fn entry(
        &self,
        out: &mut Vec<u8>,
        entry: &Entry,
        usage: Option<Usage>,
    ) -> Result<bool, Unsupported> {
        let (start, entry) = (out.len(), &*entry.expanded());
        self.key_metadata(out, entry, usage);
        self.typed_value(out, entry.value(), |encoder, out| encoder.string(out, entry.key_bytes()))
            .inspect_err(|_| out.truncate(start))
    }

    /// Writes the opcodes that precede a key's type: its expiry time and LRU or LFU data.
    pub(super) fn key_metadata(&self, out: &mut Vec<u8>, entry: &Entry, usage: Option<Usage>) {
        if usage == Some(Usage::Blessed) {
            self.aux(out, NO_EVICT_TAG, "");
        }
        if let Some(at) = entry.expires_at_ms() {
            out.push(op::EXPIRETIME_MS);
            out.extend_from_slice(&at.to_le_bytes());
        }
        match usage {
            None | Some(Usage::Blessed) => {}
            Some(Usage::Idle(seconds)) => {
                out.push(op::IDLE);
                write_length(out, seconds);
            }
            Some(Usage::Frequency(counter)) => out.extend_from_slice(&[op::FREQ, counter]),
        }
    }

    /// Returns the oldest format that has the type with which this encoder writes `value`.
    pub fn required_format(&self, value: ValueRef<'_>) -> Format {
        let kind = match value {
            ValueRef::Obj(Obj::Hash(hash)) => self.hash_type(hash).ok(),
            ValueRef::Obj(Obj::Set(set)) => self.set_type(set).ok(),
            ValueRef::Obj(Obj::Stream(stream)) => Some(self.stream_type(stream)),
            ValueRef::Obj(Obj::Extension(value)) => Some(extension_type(&**value)),
            _ => None,
        };
        match kind {
            Some(RdbType::HashExpiry) => Format::Valkey80,
            Some(RdbType::SetTtls) => Format::Redis17,
            Some(RdbType::Stream4 | RdbType::Stream5 | RdbType::Array) => Format::Redis14,
            Some(RdbType::HashTtls) => Format::Redis12,
            Some(RdbType::Module) => Format::Redis10,
            _ => Format::Redis11.min(self.format),
        }
    }

    /// Returns the name of the type with which this encoder writes `value`, if a reader of the
    /// declared version may lack it. That of an extension type is the one that `TYPE` reports.
    #[inline]
    pub fn optional_type(&self, value: ValueRef<'_>) -> Option<&'static str> {
        match value {
            ValueRef::Obj(Obj::Extension(value)) => Some(value.descriptor().name),
            ValueRef::Obj(Obj::Stream(stream)) => match self.stream_type(stream) {
                RdbType::Stream4 => Some(Self::IDMP_STREAM),
                RdbType::Stream5 => Some(Self::XNACK_STREAM),
                _ => None,
            },
            _ => None,
        }
    }

    /// Writes the EOF opcode. The caller appends the checksum of all preceding bytes, as 8
    /// little-endian bytes.
    pub fn eof(&self, out: &mut Vec<u8>) {
        out.push(op::EOF);
    }

    /// Writes the type code, the output of `between`, and the value. Like the methods for its
    /// parts, it returns `true` if it has written a short backlen.
    pub(super) fn typed_value(
        &self,
        out: &mut Vec<u8>,
        value: ValueRef<'_>,
        between: impl FnOnce(&Self, &mut Vec<u8>),
    ) -> Result<bool, Unsupported> {
        let kind_at = out.len();
        out.push(0);
        between(self, out);
        let (kind, has_short_backlen) = self.value(out, value)?;
        out[kind_at] = kind.code();
        Ok(has_short_backlen)
    }

    fn value(
        &self,
        out: &mut Vec<u8>,
        value: ValueRef<'_>,
    ) -> Result<(RdbType, bool), Unsupported> {
        let obj = match value {
            ValueRef::Int(int) => {
                self.element(out, Value::Int(int));
                return Ok((RdbType::String, false));
            }
            ValueRef::Bytes(bytes) => {
                self.string(out, bytes);
                return Ok((RdbType::String, false));
            }
            ValueRef::Obj(obj) => obj,
        };
        Ok(match obj {
            Obj::Int(_) | Obj::Raw(_) | Obj::Long(_) => {
                unreachable!("string objects are returned as bytes or integers")
            }
            Obj::List(list) => self.list(out, list),
            Obj::Set(set) if set.is_volatile() => (self.volatile_set(out, set)?, false),
            Obj::Set(set) => self.set(out, set),
            Obj::Zset(zset) => self.zset(out, zset),
            Obj::Hash(hash) => self.hash(out, hash)?,
            Obj::Stream(stream) => self.stream(out, stream),
            Obj::Extension(value) => (self.extension(out, &**value), false),
        })
    }

    fn list(&self, out: &mut Vec<u8>, list: &List) -> (RdbType, bool) {
        write_length(out, list.node_count() as u64);
        let mut has_short_backlen = false;
        list.for_each_node(|node| has_short_backlen |= self.list_node(out, node));
        (RdbType::ListQuicklist2, has_short_backlen)
    }

    pub(super) fn list_node(&self, out: &mut Vec<u8>, node: NodeRef<'_>) -> bool {
        match node {
            NodeRef::Plain(element) => {
                out.push(NODE_PLAIN);
                self.raw_string(out, element);
                false
            }
            NodeRef::Packed(pack) => {
                out.push(NODE_PACKED);
                self.listpack(out, pack.as_bytes())
            }
        }
    }

    fn set(&self, out: &mut Vec<u8>, set: &Set) -> (RdbType, bool) {
        match set {
            Set::Intset(ints) => {
                self.raw_string(out, ints.as_bytes());
                (RdbType::SetIntset, false)
            }
            Set::Listpack(pack) if self.format != Format::Redis10 => {
                (RdbType::SetListpack, self.listpack(out, pack.as_bytes()))
            }
            Set::Listpack(_) | Set::Expiring(_) | Set::Table(_) => {
                write_length(out, set.len() as u64);
                set.iter().for_each(|member| self.element(out, member));
                (RdbType::Set, false)
            }
        }
    }

    fn volatile_set(&self, out: &mut Vec<u8>, set: &Set) -> Result<RdbType, Unsupported> {
        let kind = self.set_type(set)?;
        let min_expiry_ms = set.min_expiry_ms().unwrap_or(0);
        out.extend_from_slice(&min_expiry_ms.to_le_bytes());
        write_length(out, set.len() as u64);
        for (member, expires_at_ms) in set.entries() {
            write_relative_expiry(out, expires_at_ms, min_expiry_ms);
            self.element(out, member);
        }
        Ok(kind)
    }

    /// Returns the type of a set that is written member by member.
    pub(super) fn set_type(&self, set: &Set) -> Result<RdbType, Unsupported> {
        match set.is_volatile() {
            false => Ok(RdbType::Set),
            true if self.format.has_member_ttls() => Ok(RdbType::SetTtls),
            true => Err(Unsupported::MemberTtls),
        }
    }

    fn zset(&self, out: &mut Vec<u8>, zset: &Zset) -> (RdbType, bool) {
        if let Some(pack) = zset.as_listpack() {
            return (RdbType::ZsetListpack, self.listpack(out, pack.as_bytes()));
        }
        write_length(out, zset.len() as u64);
        // Write in descending order, as Redis and Valkey do, so that their loaders insert at the
        // head of the skiplist.
        for (member, score) in zset.iter_rev(0..zset.len()) {
            self.element(out, member);
            out.extend_from_slice(&score.to_le_bytes());
        }
        (RdbType::Zset, false)
    }

    fn hash(&self, out: &mut Vec<u8>, hash: &Hash) -> Result<(RdbType, bool), Unsupported> {
        if let Hash::Listpack(pack) = hash {
            return Ok((RdbType::HashListpack, self.listpack(out, pack.as_bytes())));
        }
        let kind = self.hash_type(hash)?;
        let min_expiry_ms = hash.min_expiry_ms().unwrap_or(0).min(REDIS_FIELD_EXPIRY_MAX);
        self.hash_header(out, kind, hash, min_expiry_ms);
        for (name, value, expires_at_ms) in hash.iter_all() {
            self.field(out, (kind, min_expiry_ms), name, value, expires_at_ms);
        }
        Ok((kind, false))
    }

    pub(super) fn hash_type(&self, hash: &Hash) -> Result<RdbType, Unsupported> {
        Ok(match self.format {
            _ if !hash.is_volatile() => RdbType::Hash,
            Format::Valkey80 | Format::Valkey80Plain => RdbType::HashExpiry,
            Format::Redis12 | Format::Redis14 | Format::Redis17 => RdbType::HashTtls,
            Format::Redis11 | Format::Redis10 => return Err(Unsupported::FieldTtls),
        })
    }

    /// Writes the header of a hash. No field expires before `min_expiry_ms`.
    pub(super) fn hash_header(
        &self,
        out: &mut Vec<u8>,
        kind: RdbType,
        hash: &Hash,
        min_expiry_ms: u64,
    ) {
        if kind == RdbType::HashTtls {
            out.extend_from_slice(&min_expiry_ms.to_le_bytes());
        }
        write_length(out, hash.len() as u64);
    }

    /// Writes one hash field. The type and minimum expiry time must match the header.
    pub(super) fn field(
        &self,
        out: &mut Vec<u8>,
        (kind, min_expiry_ms): (RdbType, u64),
        name: Value<'_>,
        value: Value<'_>,
        expires_at_ms: Option<u64>,
    ) {
        if kind == RdbType::HashTtls {
            write_relative_expiry(out, expires_at_ms, min_expiry_ms);
        }
        self.element(out, name);
        self.element(out, value);
        if kind == RdbType::HashExpiry {
            let at = expires_at_ms.map_or(-1, |at| i64::try_from(at).unwrap_or(i64::MAX));
            out.extend_from_slice(&at.to_le_bytes());
        }
    }

    fn element(&self, out: &mut Vec<u8>, element: Value<'_>) {
        match element {
            Value::Str(bytes) => self.string(out, bytes),
            Value::Int(int) => {
                if !write_integer(out, int) {
                    self.raw_string(out, itoa::Buffer::new().format(int).as_bytes());
                }
            }
        }
    }

    /// Writes a string, using the integer encoding if possible.
    pub(super) fn string(&self, out: &mut Vec<u8>, bytes: &[u8]) {
        let int = if bytes.len() <= INTEGER_DIGITS_MAX { canonical_int(bytes) } else { None };
        if !int.is_some_and(|int| write_integer(out, int)) {
            self.raw_string(out, bytes);
        }
    }

    /// Writes a listpack, with the backlen encoding that the target format expects.
    pub(super) fn listpack(&self, out: &mut Vec<u8>, bytes: &[u8]) -> bool {
        let (wider, is_current) = (with_wider_backlens(bytes), self.format >= Format::Redis14);
        self.raw_string(out, wider.as_deref().filter(|_| !is_current).unwrap_or(bytes));
        is_current && wider.is_some()
    }

    /// Writes a string without trying the integer encoding. Compresses it if enabled.
    pub(super) fn raw_string(&self, out: &mut Vec<u8>, bytes: &[u8]) {
        if !(self.compress && bytes.len() >= COMPRESS_BYTES_MIN && write_compressed(out, bytes)) {
            write_bytes(out, bytes);
        }
    }
}

/// Writes a string as it is.
pub(super) fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_length(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Writes the expiry time of an element as 1 plus its distance from the earliest one, or 0 for
/// none.
pub(super) fn write_relative_expiry(out: &mut Vec<u8>, expiry: Option<u64>, min_expiry_ms: u64) {
    write_length(out, expiry.map_or(0, |at| at.min(REDIS_FIELD_EXPIRY_MAX) - min_expiry_ms + 1));
}

/// Writes a length in its shortest encoding.
pub(super) fn write_length(out: &mut Vec<u8>, len: u64) {
    match len {
        0..0x40 => out.push(len as u8),
        0x40..0x4000 => out.extend_from_slice(&(0x4000 | len as u16).to_be_bytes()),
        0x4000..=0xFFFF_FFFF => {
            out.push(0x80);
            out.extend_from_slice(&(len as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&len.to_be_bytes());
        }
    }
}

/// Writes an integer-encoded string. Returns `false` if `int` needs more than 32 bits.
fn write_integer(out: &mut Vec<u8>, int: i64) -> bool {
    let bytes = int.to_le_bytes();
    let (encoding, width) = match int {
        -0x80..=0x7F => (0xC0, 1),
        -0x8000..=0x7FFF => (0xC1, 2),
        -0x8000_0000..=0x7FFF_FFFF => (0xC2, 4),
        _ => return false,
    };
    out.push(encoding);
    out.extend_from_slice(&bytes[..width]);
    true
}

/// Writes an LZF-compressed string. Returns `false` if compression saves too little.
fn write_compressed(out: &mut Vec<u8>, bytes: &[u8]) -> bool {
    // The header has a variable size, so reserve the maximum and close the gap afterwards.
    let start = out.len();
    out.resize(start + LZF_HEADER_BYTES_MAX, 0);
    if !lzf::compress(bytes, out) {
        out.truncate(start);
        return false;
    }
    let body = start + LZF_HEADER_BYTES_MAX..out.len();
    let end = out.len();
    out.push(ENCODING_LZF);
    write_length(out, body.len() as u64);
    write_length(out, bytes.len() as u64);
    let header_len = out.len() - end;
    out.copy_within(end.., start);
    out.copy_within(body.clone(), start + header_len);
    out.truncate(start + header_len + body.len());
    true
}
