//! From the bytes of a value to an entry.
//!
//! They come from outside, so everything is checked that the types rely on. Nothing is allocated by a number that
//! the bytes name, only for elements that are there.

use std::borrow::Cow;
use std::collections::HashSet;

use smallvec::SmallVec;

use super::code::{Kind, NODE_PACKED, NODE_PLAIN};
use super::error::RdbError;
use super::reader::{Reader, Text};
use super::{stream, ziplist, zipmap};
use crate::keyspace::{EMBEDDED_BYTES_MAX, Entry, Obj};
use crate::types::Limits;
use crate::types::hash::{Hash, HashLimits, Stored, Ttl};
use crate::types::intset::Intset;
use crate::types::list::{End, List, NodeLimit};
use crate::types::listpack::{Listpack, Value};
use crate::types::set::{Set, SetLimits};
use crate::types::table::hash_bytes;
use crate::types::zset::{self, Outcome, Zset};

/// What a record comes to.
#[derive(Debug)]
pub enum Decoded {
    Entry(Entry),
    /// A collection without elements: no peer has or writes such, and when they load they skip it.
    Empty,
    /// A hash whose fields have all expired.
    Expired,
}

impl Decoded {
    pub fn is_entry(&self) -> bool {
        matches!(self, Self::Entry(_))
    }
}

/// The entry of a key whose value is next in `reader`.
pub(super) fn entry(
    kind: Kind,
    key: &[u8],
    deadline: Option<u64>,
    reader: &mut Reader<'_>,
    limits: &Limits,
    horizon_ms: u64,
) -> Result<Decoded, RdbError> {
    let obj = match kind {
        Kind::String => return Ok(Decoded::Entry(string(key, reader.text()?, deadline)?)),
        Kind::List => Obj::List(list(reader, limits.list)?),
        Kind::ListZiplist => {
            let mut list = List::from_nodes(limits.list);
            list.listpack(ziplist::to_listpack(&reader.string()?)?);
            Obj::List(list.finish(limits.list))
        }
        Kind::ListZiplists | Kind::ListNodes => Obj::List(nodes(kind, reader, limits.list)?),
        Kind::Set => Obj::Set(set(reader, &limits.set)?),
        Kind::SetIntset => Obj::Set(intset(&reader.string()?, &limits.set)?),
        Kind::SetListpack => Obj::Set(packed_set(&reader.string()?, &limits.set)?),
        Kind::ZsetText | Kind::Zset => Obj::Zset(zset(kind, reader, limits.zset)?),
        Kind::ZsetZiplist => {
            Obj::Zset(packed_zset(ziplist::to_listpack(&reader.string()?)?, limits.zset)?)
        }
        Kind::ZsetListpack => Obj::Zset(packed_zset(listpack(&reader.string()?)?, limits.zset)?),
        Kind::HashZipmap => {
            let pack = zipmap::to_listpack(&reader.string()?)?;
            let longest = pack.iter().map(Value::len).max().unwrap_or(0);
            let mut hash = packed_hash(pack, &limits.hash)?;
            // Of this form alone the peers look at the lengths, too.
            hash.prepare(0, longest, &limits.hash);
            Obj::Hash(hash)
        }
        Kind::HashZiplist => {
            Obj::Hash(packed_hash(ziplist::to_listpack(&reader.string()?)?, &limits.hash)?)
        }
        Kind::HashListpack => Obj::Hash(packed_hash(listpack(&reader.string()?)?, &limits.hash)?),
        Kind::Hash
        | Kind::HashDeadlines
        | Kind::HashTtls
        | Kind::HashTtlsPreGa
        | Kind::HashListpackTtls
        | Kind::HashListpackTtlsPreGa => {
            let mut fields = Fields::new(&limits.hash, horizon_ms);
            fields.read(kind, reader)?;
            if fields.hash.is_empty() && fields.has_expired {
                return Ok(Decoded::Expired);
            }
            Obj::Hash(fields.hash)
        }
        Kind::Stream1 | Kind::Stream2 | Kind::Stream3 | Kind::Stream4 | Kind::Stream5 => {
            Obj::Stream(Box::new(stream::decode(kind, reader)?))
        }
        Kind::Module | Kind::ModulePreGa => {
            return Err(RdbError::Module(module_name(reader.length()?)));
        }
    };
    if is_empty(&obj) {
        return Ok(Decoded::Empty);
    }
    Ok(Decoded::Entry(Entry::object(key, obj, deadline)))
}

fn is_empty(obj: &Obj) -> bool {
    match obj {
        Obj::Int(_) | Obj::Raw(_) | Obj::Long(_) => false,
        Obj::List(list) => list.is_empty(),
        Obj::Set(set) => set.is_empty(),
        Obj::Zset(zset) => zset.is_empty(),
        Obj::Hash(hash) => hash.is_empty(),
        // Its last id and its groups are worth keeping.
        Obj::Stream(_) => false,
    }
}

/// The name of a module's type: nine characters of six bits each, and ten bits of version.
pub(super) fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|at| char::from(LETTERS[(id >> (58 - 6 * at) & 0x3F) as usize])).collect()
}

fn string(key: &[u8], text: Text<'_>, deadline: Option<u64>) -> Result<Entry, RdbError> {
    Ok(match text {
        Text::Int(int) => Entry::int(key, int.into(), deadline),
        _ => match text.bytes()? {
            // A copy less for what was unpacked, and is too long for a number.
            Cow::Owned(bytes) if bytes.len() > EMBEDDED_BYTES_MAX => {
                Entry::object(key, Obj::text(bytes), deadline)
            }
            bytes => Entry::string(key, &bytes, deadline),
        },
    })
}

fn listpack(bytes: &[u8]) -> Result<Listpack, RdbError> {
    Listpack::from_bytes(bytes).map_err(|_| RdbError::Malformed("a listpack is damaged"))
}

// --- lists ----------------------------------------------------------------------------------------

fn list(reader: &mut Reader<'_>, limit: NodeLimit) -> Result<List, RdbError> {
    let mut list = List::new();
    for _ in 0..reader.length()? {
        list.push(End::Tail, [&*reader.string()?], limit);
    }
    list.settle(limit);
    Ok(list)
}

fn nodes(kind: Kind, reader: &mut Reader<'_>, limit: NodeLimit) -> Result<List, RdbError> {
    let mut list = List::from_nodes(limit);
    for _ in 0..reader.length()? {
        if kind == Kind::ListZiplists {
            list.listpack(ziplist::to_listpack(&reader.string()?)?);
            continue;
        }
        let form = reader.length()?;
        let node = reader.string()?;
        match u8::try_from(form) {
            Ok(NODE_PACKED) => list.listpack(listpack(&node)?),
            Ok(NODE_PLAIN) if !node.is_empty() => list.plain(&node),
            _ => return Err(RdbError::Malformed("a node of a list is damaged")),
        }
    }
    Ok(list.finish(limit))
}

/// Has elements read and added some at a time: `read` asks for their places in a table, which arrive together.
fn in_groups<S, T>(
    count: u64,
    to: &mut S,
    mut read: impl FnMut(&S) -> Result<T, RdbError>,
    mut add: impl FnMut(&mut S, T) -> Result<(), RdbError>,
) -> Result<(), RdbError> {
    const GROUP: u64 = 16;
    let mut group = SmallVec::<[T; GROUP as usize]>::new();
    let mut left = count;
    while left > 0 {
        for _ in 0..left.min(GROUP) {
            group.push(read(to)?);
        }
        left -= group.len() as u64;
        group.drain(..).try_for_each(|element| add(to, element))?;
    }
    Ok(())
}

// --- sets -----------------------------------------------------------------------------------------

fn set(reader: &mut Reader<'_>, limits: &SetLimits) -> Result<Set, RdbError> {
    let count = reader.length()?;
    let mut set =
        if count > limits.intset_entries as u64 { Set::Table(Box::default()) } else { Set::new() };
    set.reserve(reader.room_for(count));
    let read = |set: &Set| {
        let member = reader.string()?;
        set.prefetch(1, Some(&member));
        Ok(member)
    };
    let add = |set: &mut Set, member: Cow<'_, [u8]>| {
        if set.add(&member, limits) { Ok(()) } else { Err(DUPLICATE) }
    };
    in_groups(count, &mut set, read, add)?;
    Ok(set)
}

fn intset(bytes: &[u8], limits: &SetLimits) -> Result<Set, RdbError> {
    let ints =
        Intset::from_bytes(bytes).map_err(|_| RdbError::Malformed("an intset is damaged"))?;
    let mut set = Set::Intset(ints);
    set.prepare(b"0", set.len(), limits);
    Ok(set)
}

fn packed_set(bytes: &[u8], limits: &SetLimits) -> Result<Set, RdbError> {
    let pack = listpack(bytes)?;
    check_unique(pack.iter())?;
    let mut set = Set::Listpack(pack);
    set.prepare(b"", set.len(), limits);
    Ok(set)
}

// --- sorted sets ----------------------------------------------------------------------------------

fn zset(kind: Kind, reader: &mut Reader<'_>, limits: zset::Limits) -> Result<Zset, RdbError> {
    // Large at first: a small one does not tell -0 from 0, and Valkey forgets that only in the end, too.
    let mut zset = Zset::new();
    zset.expect_growth(usize::MAX, 0, limits);
    let count = reader.length()?;
    zset.reserve(reader.room_for(count));
    let read = |zset: &Zset| {
        let member = reader.string()?;
        zset.prefetch(1, Some(&member));
        let score = match kind {
            Kind::Zset => f64::from_le_bytes(reader.array()?),
            _ => reader.score_text()?,
        };
        Ok((member, score))
    };
    let add = |zset: &mut Zset, (member, score): (Cow<'_, [u8]>, f64)| {
        insert(zset, score, &member, limits)
    };
    in_groups(count, &mut zset, read, add)?;
    zset.pack_if_small(limits);
    Ok(zset)
}

fn insert(
    zset: &mut Zset,
    score: f64,
    member: &[u8],
    limits: zset::Limits,
) -> Result<(), RdbError> {
    if score.is_nan() {
        return Err(RdbError::Malformed("a score is no number"));
    }
    match zset.insert(score, member, limits) {
        Outcome::Added(_) => Ok(()),
        _ => Err(DUPLICATE),
    }
}

fn packed_zset(pack: Listpack, limits: zset::Limits) -> Result<Zset, RdbError> {
    check_pairs(&pack)?;
    let score_of = |value: Value<'_>| match value {
        Value::Int(int) => Some(int as f64),
        Value::Str(text) => {
            std::str::from_utf8(text).ok()?.parse().ok().filter(|score: &f64| !score.is_nan())
        }
    };
    let mut last: Option<(f64, Value<'_>)> = None;
    let mut is_ordered = true;
    for (member, score) in pack.pairs() {
        let score = score_of(score).ok_or(RdbError::Malformed("a score is no number"))?;
        is_ordered &= last.is_none_or(|(last_score, last_member)| {
            last_score < score || last_score == score && is_before(last_member, member)
        });
        last = Some((score, member));
    }
    if !is_ordered {
        // Nobody writes this, but ranges rely on the order.
        let mut zset = Zset::new();
        for (member, score) in pack.pairs() {
            let member = member.bytes(&mut itoa::Buffer::new()).to_vec();
            insert(&mut zset, score_of(score).unwrap_or_default(), &member, limits)?;
        }
        return Ok(zset);
    }
    let mut zset = Zset::from_listpack(pack);
    zset.expect_growth(zset.len(), 0, limits);
    Ok(zset)
}

fn is_before(a: Value<'_>, b: Value<'_>) -> bool {
    a.bytes(&mut itoa::Buffer::new()) < b.bytes(&mut itoa::Buffer::new())
}

// --- hashes ---------------------------------------------------------------------------------------

fn packed_hash(pack: Listpack, limits: &HashLimits) -> Result<Hash, RdbError> {
    check_pairs(&pack)?;
    let mut hash = Hash::Listpack(pack);
    hash.prepare(hash.len(), 0, limits);
    Ok(hash)
}

/// A hash that is being put together field by field.
struct Fields<'a> {
    hash: Hash,
    limits: &'a HashLimits,
    horizon_ms: u64,
    has_expired: bool,
}

impl<'a> Fields<'a> {
    fn new(limits: &'a HashLimits, horizon_ms: u64) -> Self {
        Self { hash: Hash::new(), limits, horizon_ms, has_expired: false }
    }

    fn read(&mut self, kind: Kind, reader: &mut Reader<'_>) -> Result<(), RdbError> {
        let first_deadline = match kind {
            Kind::HashTtls | Kind::HashListpackTtls => u64::from_le_bytes(reader.array()?),
            _ => 0,
        };
        if matches!(kind, Kind::HashListpackTtls | Kind::HashListpackTtlsPreGa) {
            return self.read_pack(&listpack(&reader.string()?)?);
        }
        let count = reader.length()?;
        // One that has deadlines is never small.
        let expected = match kind {
            Kind::Hash => usize::try_from(count).unwrap_or(usize::MAX),
            _ => usize::MAX,
        };
        self.hash.prepare(expected, 0, self.limits);
        self.hash.reserve(reader.room_for(count));
        let read = |fields: &Self| {
            let mut deadline = match kind {
                Kind::HashTtls => match reader.length()? {
                    0 => None,
                    ttl => Some(first_deadline.saturating_add(ttl - 1)),
                },
                Kind::HashTtlsPreGa => Some(reader.length()?).filter(|at| *at > 0),
                _ => None,
            };
            let (name, value) = (reader.string()?, reader.string()?);
            fields.hash.prefetch(1, Some(&name));
            if kind == Kind::HashDeadlines {
                deadline = match i64::from_le_bytes(reader.array()?) {
                    -1 => None,
                    at => Some(u64::try_from(at).map_err(|_| DEADLINE)?),
                }
            }
            Ok((name, value, deadline))
        };
        in_groups(count, self, read, |fields, (name, value, deadline)| {
            fields.add(&name, &value, deadline)
        })
    }

    /// Names, values and deadlines by turns, zero for none.
    fn read_pack(&mut self, pack: &Listpack) -> Result<(), RdbError> {
        let mut values = pack.iter();
        let (mut name_digits, mut value_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
        while let Some(name) = values.next() {
            let (Some(value), Some(Value::Int(at))) = (values.next(), values.next()) else {
                return Err(RdbError::Malformed("a listpack ends too early"));
            };
            let deadline = u64::try_from(at).map_err(|_| DEADLINE)?;
            let (name, value) = (name.bytes(&mut name_digits), value.bytes(&mut value_digits));
            self.add(name, value, Some(deadline).filter(|at| *at > 0))?;
        }
        Ok(())
    }

    fn add(&mut self, name: &[u8], value: &[u8], deadline: Option<u64>) -> Result<(), RdbError> {
        if deadline.is_some_and(|at| at < self.horizon_ms) {
            self.has_expired = true;
            return Ok(());
        }
        let ttl = deadline.map_or(Ttl::Clear, Ttl::At);
        // At the time 0 no field has expired yet, so what is there twice is seen.
        match self.hash.set(name, value, ttl, self.limits, 0) {
            Stored::New => Ok(()),
            Stored::Updated | Stored::OverExpired => Err(DUPLICATE),
        }
    }
}

// --- what must not be there twice -----------------------------------------------------------------

const DUPLICATE: RdbError = RdbError::Malformed("an element is there twice");
const DEADLINE: RdbError = RdbError::Malformed("a deadline is damaged");

/// Pairs whose first parts differ.
fn check_pairs(pack: &Listpack) -> Result<(), RdbError> {
    if !pack.len().is_multiple_of(2) {
        return Err(RdbError::Malformed("a listpack ends too early"));
    }
    check_unique(pack.pairs().map(|(name, _)| name))
}

fn check_unique<'v>(mut values: impl Iterator<Item = Value<'v>> + Clone) -> Result<(), RdbError> {
    let mut digits = itoa::Buffer::new();
    let mut hashes: SmallVec<[u64; 128]> =
        values.clone().map(|value| hash_bytes(value.bytes(&mut digits))).collect();
    hashes.sort_unstable();
    if hashes.is_sorted_by(|a, b| a < b) {
        return Ok(());
    }
    let mut seen = HashSet::new();
    if values.all(|value| seen.insert(value.to_vec())) { Ok(()) } else { Err(DUPLICATE) }
}
