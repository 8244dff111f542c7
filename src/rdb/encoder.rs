//! Writing.

use super::code::{Format, Kind, NODE_PACKED, NODE_PLAIN, op};
use super::lzf;
use crate::keyspace::{Entry, Obj, Usage, ValueRef};
use crate::types::hash::Hash;
use crate::types::list::{List, NodeRef};
use crate::types::listpack::{Value, canonical_int, with_wider_backlens};
use crate::types::set::Set;
use crate::types::zset::Zset;

/// Shorter strings are not worth compressing.
const PACK_FROM: usize = 21;
/// The form of a compressed string, and what comes before its bytes: that and two lengths.
const PACKED: u8 = 0xC3;
const PACKED_HEAD_MAX: usize = 1 + 2 * 9;
/// Longer ones have more than 32 bits.
const INTEGER_DIGITS_MAX: usize = 11;
/// The latest deadline of a field that Redis takes; it refuses a file with a later one.
pub(super) const REDIS_DEADLINE_MAX: u64 = (1 << 48) - 3;

/// The format has no type for this value: fields with deadlines in formats before [`Format::Redis12`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the format cannot hold fields of hashes that expire")]
pub struct Unsupported;

/// Writes what a file consists of, each time behind what is in `out`.
#[derive(Debug, Clone, Copy)]
pub struct Encoder {
    pub format: Format,
    /// Whether strings are compressed: `rdbcompression`.
    pub compress: bool,
}

impl Encoder {
    /// What a file begins with.
    pub fn header(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.format.magic());
    }

    /// A fact about the file.
    pub fn aux(&self, out: &mut Vec<u8>, name: &str, value: &str) {
        out.push(op::AUX);
        self.string(out, name.as_bytes());
        self.string(out, value.as_bytes());
    }

    /// The following keys are in this database.
    pub fn database(&self, out: &mut Vec<u8>, number: u32) {
        out.push(op::DATABASE);
        length(out, number.into());
    }

    /// How many keys the database has, and how many of them expire.
    pub fn sizes(&self, out: &mut Vec<u8>, keys: u64, expires: u64) {
        out.push(op::SIZES);
        length(out, keys);
        length(out, expires);
    }

    /// Slots that are on their way to the writer, and the name of that job. Formats before [`Format::Valkey80`] have no word
    /// for it.
    pub fn slot_import(&self, out: &mut Vec<u8>, job: &str, ranges: &[(u16, u16)]) {
        if self.format == Format::Valkey80 {
            out.push(op::SLOT_IMPORT);
            self.string(out, job.as_bytes());
            length(out, ranges.len() as u64);
            for slot in ranges.iter().flat_map(|(first, last)| [*first, *last]) {
                length(out, slot.into());
            }
        }
    }

    /// The code of a library.
    pub fn function(&self, out: &mut Vec<u8>, code: &[u8]) {
        out.push(op::FUNCTION);
        self.string(out, code);
    }

    /// A key with its deadline, use and value. Nothing is written where it fails.
    pub fn entry(
        &self,
        out: &mut Vec<u8>,
        entry: &Entry,
        usage: Option<Usage>,
    ) -> Result<(), Unsupported> {
        let start = out.len();
        self.key_head(out, entry, usage);
        self.value_behind(out, entry.value(), |encoder, out| encoder.string(out, entry.key_bytes()))
            .inspect_err(|_| out.truncate(start))
    }

    /// What comes before the type of a key: its deadline and use.
    pub(super) fn key_head(&self, out: &mut Vec<u8>, entry: &Entry, usage: Option<Usage>) {
        if let Some(at) = entry.deadline() {
            out.push(op::DEADLINE_MS);
            out.extend_from_slice(&at.to_le_bytes());
        }
        match usage {
            None => {}
            Some(Usage::Idle(seconds)) => {
                out.push(op::IDLE);
                length(out, seconds);
            }
            Some(Usage::Frequency(counter)) => out.extend_from_slice(&[op::FREQUENCY, counter]),
        }
    }

    /// What a file ends with, but for the checksum of everything up to here, in 8 little-endian bytes.
    pub fn end(&self, out: &mut Vec<u8>) {
        out.push(op::END);
    }

    /// The number of the value's type, what `between` writes, and the value.
    pub(super) fn value_behind(
        &self,
        out: &mut Vec<u8>,
        value: ValueRef<'_>,
        between: impl FnOnce(&Self, &mut Vec<u8>),
    ) -> Result<(), Unsupported> {
        let kind_at = out.len();
        out.push(0);
        between(self, out);
        let kind = self.value(out, value)?;
        out[kind_at] = kind.number();
        Ok(())
    }

    fn value(&self, out: &mut Vec<u8>, value: ValueRef<'_>) -> Result<Kind, Unsupported> {
        let obj = match value {
            ValueRef::Int(int) => {
                self.element(out, Value::Int(int));
                return Ok(Kind::String);
            }
            ValueRef::Bytes(bytes) => {
                self.string(out, bytes);
                return Ok(Kind::String);
            }
            ValueRef::Obj(obj) => obj,
        };
        Ok(match obj {
            Obj::Int(_) | Obj::Raw(_) | Obj::Long(_) => unreachable!("they are shown as strings"),
            Obj::List(list) => self.list(out, list),
            Obj::Set(set) => self.set(out, set),
            Obj::Zset(zset) => self.zset(out, zset),
            Obj::Hash(hash) => self.hash(out, hash)?,
            Obj::Stream(stream) => self.stream(out, stream),
        })
    }

    fn list(&self, out: &mut Vec<u8>, list: &List) -> Kind {
        length(out, list.node_count() as u64);
        list.nodes().for_each(|node| self.list_node(out, node));
        Kind::ListNodes
    }

    pub(super) fn list_node(&self, out: &mut Vec<u8>, node: NodeRef<'_>) {
        match node {
            NodeRef::Plain(element) => {
                out.push(NODE_PLAIN);
                self.blob(out, element);
            }
            NodeRef::Packed(pack) => {
                out.push(NODE_PACKED);
                self.listpack(out, pack.as_bytes());
            }
        }
    }

    fn set(&self, out: &mut Vec<u8>, set: &Set) -> Kind {
        match set {
            Set::Intset(ints) => {
                self.blob(out, ints.as_bytes());
                Kind::SetIntset
            }
            Set::Listpack(pack) if self.format != Format::Redis10 => {
                self.listpack(out, pack.as_bytes());
                Kind::SetListpack
            }
            Set::Listpack(_) | Set::Table(_) => {
                length(out, set.len() as u64);
                set.iter().for_each(|member| self.element(out, member));
                Kind::Set
            }
        }
    }

    fn zset(&self, out: &mut Vec<u8>, zset: &Zset) -> Kind {
        if let Some(pack) = zset.as_listpack() {
            self.listpack(out, pack.as_bytes());
            return Kind::ZsetListpack;
        }
        length(out, zset.len() as u64);
        // From the greatest on, as the peers do: their skiplists find the place of each at once.
        for (member, score) in zset.iter_rev(0..zset.len()) {
            self.element(out, member);
            out.extend_from_slice(&score.to_le_bytes());
        }
        Kind::Zset
    }

    fn hash(&self, out: &mut Vec<u8>, hash: &Hash) -> Result<Kind, Unsupported> {
        if let Hash::Listpack(pack) = hash {
            self.listpack(out, pack.as_bytes());
            return Ok(Kind::HashListpack);
        }
        let kind = self.kind_of_fields(hash)?;
        let deadlines = hash.iter_all().filter_map(|(_, _, deadline)| deadline);
        let first = if kind == Kind::HashTtls { deadlines.min().unwrap_or(0) } else { 0 };
        let first = first.min(REDIS_DEADLINE_MAX);
        self.fields_head(out, kind, hash, first);
        for (name, value, deadline) in hash.iter_all() {
            self.field(out, (kind, first), name, value, deadline);
        }
        Ok(kind)
    }

    pub(super) fn kind_of_fields(&self, hash: &Hash) -> Result<Kind, Unsupported> {
        Ok(match self.format {
            _ if hash.volatile_len() == 0 => Kind::Hash,
            Format::Valkey80 => Kind::HashDeadlines,
            Format::Redis12 => Kind::HashTtls,
            Format::Redis11 | Format::Redis10 => return Err(Unsupported),
        })
    }

    /// What comes before the fields: no deadline is before `first`.
    pub(super) fn fields_head(&self, out: &mut Vec<u8>, kind: Kind, hash: &Hash, first: u64) {
        if kind == Kind::HashTtls {
            out.extend_from_slice(&first.to_le_bytes());
        }
        length(out, hash.len() as u64);
    }

    /// A field of a hash of this kind, whose first deadline is known.
    pub(super) fn field(
        &self,
        out: &mut Vec<u8>,
        (kind, first): (Kind, u64),
        name: Value<'_>,
        value: Value<'_>,
        deadline: Option<u64>,
    ) {
        if kind == Kind::HashTtls {
            let ttl = |at: u64| at.min(REDIS_DEADLINE_MAX) - first + 1;
            length(out, deadline.map_or(0, ttl));
        }
        self.element(out, name);
        self.element(out, value);
        if kind == Kind::HashDeadlines {
            let at = deadline.map_or(-1, |at| i64::try_from(at).unwrap_or(i64::MAX));
            out.extend_from_slice(&at.to_le_bytes());
        }
    }

    fn element(&self, out: &mut Vec<u8>, element: Value<'_>) {
        match element {
            Value::Str(bytes) => self.string(out, bytes),
            Value::Int(int) => {
                if !integer(out, int) {
                    self.blob(out, itoa::Buffer::new().format(int).as_bytes());
                }
            }
        }
    }

    /// A string, as an integer if it is a short one.
    pub(super) fn string(&self, out: &mut Vec<u8>, bytes: &[u8]) {
        let int = if bytes.len() <= INTEGER_DIGITS_MAX { canonical_int(bytes) } else { None };
        if !int.is_some_and(|int| integer(out, int)) {
            self.blob(out, bytes);
        }
    }

    /// A listpack, as those frame its entries whose format this is.
    pub(super) fn listpack(&self, out: &mut Vec<u8>, bytes: &[u8]) {
        let wider = if self.format == Format::Valkey80 { None } else { with_wider_backlens(bytes) };
        self.blob(out, wider.as_deref().unwrap_or(bytes));
    }

    /// Bytes that are no integer.
    pub(super) fn blob(&self, out: &mut Vec<u8>, bytes: &[u8]) {
        if !(self.compress && bytes.len() >= PACK_FROM && packed(out, bytes)) {
            length(out, bytes.len() as u64);
            out.extend_from_slice(bytes);
        }
    }
}

/// A length in as few bytes as hold it.
pub(super) fn length(out: &mut Vec<u8>, len: u64) {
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

/// A string that is an integer of up to 32 bits; false if it has more.
fn integer(out: &mut Vec<u8>, int: i64) -> bool {
    let bytes = int.to_le_bytes();
    let (form, width) = match int {
        -0x80..=0x7F => (0xC0, 1),
        -0x8000..=0x7FFF => (0xC1, 2),
        -0x8000_0000..=0x7FFF_FFFF => (0xC2, 4),
        _ => return false,
    };
    out.push(form);
    out.extend_from_slice(&bytes[..width]);
    true
}

/// A string in compressed form; false if it does not get shorter.
fn packed(out: &mut Vec<u8>, bytes: &[u8]) -> bool {
    // The lengths come first and have as many bytes as they need, so the rest moves up to them.
    let start = out.len();
    out.resize(start + PACKED_HEAD_MAX, 0);
    if !lzf::pack(bytes, out) {
        out.truncate(start);
        return false;
    }
    let body = start + PACKED_HEAD_MAX..out.len();
    let end = out.len();
    out.push(PACKED);
    length(out, body.len() as u64);
    length(out, bytes.len() as u64);
    let head_len = out.len() - end;
    out.copy_within(end.., start);
    out.copy_within(body.clone(), start + head_len);
    out.truncate(start + head_len + body.len());
    true
}
