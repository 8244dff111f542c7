//! The compact form of a hash.
//!
//! The payload has these stripped listpack entries for each field, and may then be compressed:
//!
//! ```text
//! name, unless there is a template │ value │ expiry offset, if the fields differ in that
//! ```
//!
//! An offset is in milliseconds from the earliest expiry time, or -1 for a field without one. A
//! listpack keeps its order. In the other encodings, the order follows from the contents, so their
//! fields are sorted by name to find their template.
//!
//! A large compressed hash also has a *summary*: an uncompressed copy of the payload in which the long
//! values are empty. Its short fields can then be read without decompressing anything.

use std::borrow::Cow;
use std::cell::OnceCell;

use tsubame_types::hash::{Hash, HashLimits};
use tsubame_types::listpack::{Builder, Listpack, Needle, Positions, Stripped, Value};
use tsubame_types::snapshot::IncrementalSnapshot;
use tsubame_types::table::prefetch_line;

use super::compact::{
    COLLECTION_BYTES_MAX, Encoding, HAS_EXPIRY_OFFSETS, IS_COMPRESSIBLE, IS_TABLE, OBJECT_BYTES,
    Parts, Shared,
};
use super::{Entry, HAS_TRAILER, Occasion};
use crate::object::Template;
use crate::object::obj::{Obj, ObjType, Typed, WrongType};
use crate::object::template_cache::CachedTemplate;

/// A larger hash would take long to expand.
const LISTPACK_BYTES_MAX: usize = 4096;
const TABLE_BYTES_MAX: usize = 32 << 10;
pub(crate) const TABLE_FIELDS_MAX: usize = 128;

/// About the memory of a table besides its fields, in all and for each field.
const TABLE_OVERHEAD_BYTES: (usize, usize) = (160, 16);
/// The same for its index of expiry times.
const INDEX_OVERHEAD_BYTES: (usize, usize) = (80, 16);

/// A hash with a longer value, or with field TTLs, is compressed. In other hashes, reading one field
/// must stay cheap. This depends on the contents, because a restart can change the encoding.
const SHORT_VALUE_BYTES_MAX: usize = 64;

/// A payload has a summary from this size on, if that takes at most 1/N of it.
const SUMMARIZED_BYTES_MIN: usize = 2048;
const SUMMARY_DIVISOR: usize = 16;

/// A hash in either form, for commands that read single fields.
pub enum HashRef<'a> {
    Expanded(&'a Hash),
    Compact(CompactHash<'a>),
}

/// A compact hash, which is decompressed when that is first needed.
pub struct CompactHash<'a> {
    parts: Parts<'a>,
    text: OnceCell<Cow<'a, [u8]>>,
}

/// A hash that is about to become compact.
struct Encoded {
    options: u8,
    template: Option<CachedTemplate>,
    field_expiry_ms: Option<u64>,
    payload: Vec<u8>,
}

impl Entry {
    /// Returns a compact hash for reading single fields, without expanding it.
    pub fn as_compact_hash(&self) -> Option<HashRef<'_>> {
        (self.is_compact() && self.kind() == ObjType::Hash)
            .then(|| HashRef::Compact(CompactHash::new(self.parts())))
    }

    /// Returns the hash for writing, after expanding it if necessary.
    pub fn hash_mut(&mut self) -> Result<&mut Hash, WrongType> {
        if !self.is_object() {
            self.expand_if(|obj| Hash::of(obj).is_some())?;
        }
        self.obj_mut().and_then(Hash::of_mut).ok_or(WrongType)
    }

    /// Adds to a field of an idle hash with a template, which stays compact. Returns the sum, or
    /// `None` without a change if the hash must be expanded instead, which includes all errors.
    pub fn increment_compact_field(
        &mut self,
        (name, increment): (&[u8], i64),
        limits: &HashLimits,
        now_ms: u64,
    ) -> Option<i64> {
        if !self.is_compact() || self.flags() & HAS_TRAILER != 0 || self.record_compact_read(now_ms)
        {
            return None;
        }
        let parts = Some(self.parts()).filter(|it| it.encoding == Encoding::HashValues)?;
        let hash = CompactHash::new(parts);
        hash.prefetch();
        let (names, needle, mut skipped) = (hash.names()?, Needle::new(name), 0);
        let exists = names.clone().any(|it| {
            skipped += 1;
            needle.matches(it)
        });
        let (mut before, mut after, mut sum) = (parts.payload, Stripped(&[]), increment);
        let mut template = None;
        if exists {
            after = Stripped(parts.payload);
            after.by_ref().take(skipped - 1).for_each(drop);
            before = &before[..before.len() - after.0.len()];
            let Value::Int(old) = after.next()? else { return None };
            sum = old.checked_add(increment)?;
        } else if skipped < limits.listpack_entries
            && names.0.len() + name.len() + parts.payload.len() < LISTPACK_BYTES_MAX
        {
            template = Some(Template::find(&names.join(name, &after), self.key_bytes())?);
        } else {
            return None;
        }
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(sum).as_bytes();
        if name.len().max(digits.len()) > limits.listpack_value {
            return None;
        }
        let payload = &Stripped(before).join(digits, &after);
        let template = template.as_deref().map(Shared::new).or(parts.template);
        self.replace_encoding(self.compact_copy(Parts { template, payload, ..parts }));
        self.record_compact_read(now_ms);
        Some(sum)
    }
}

impl HashRef<'_> {
    /// Returns the value of a field that has not expired at `now_ms`.
    #[inline]
    pub fn get(&self, name: &[u8], now_ms: u64) -> Option<Value<'_>> {
        match self {
            Self::Expanded(hash) => hash.get(name, now_ms),
            Self::Compact(hash) => hash.get(name, now_ms),
        }
    }
}

impl<'a> CompactHash<'a> {
    pub(super) fn new(parts: Parts<'a>) -> Self {
        Self { parts, text: OnceCell::new() }
    }

    pub(super) fn expand(&self) -> Hash {
        if self.parts.options & IS_TABLE != 0 {
            return Hash::table_from(self.fields(self.text()));
        } else if self.has_times() {
            return Hash::Expiring(self.fields(self.text()).collect());
        }
        self.prefetch();
        Hash::Listpack(match self.names() {
            Some(names) => Listpack::from_stripped_pairs(names.0, self.text()),
            None => Listpack::from_stripped(self.text()),
        })
    }

    #[inline]
    fn has_times(&self) -> bool {
        self.parts.field_expiry_ms.is_some() || self.parts.options & HAS_EXPIRY_OFFSETS != 0
    }

    fn get(&self, name: &[u8], now_ms: u64) -> Option<Value<'_>> {
        let (needle, summary) = (Needle::new(name), self.parts.summary);
        if !summary.is_empty()
            && let found @ (None | Some(Value::Int(_) | Value::Str([_, ..]))) =
                self.find(summary, &needle, now_ms)
        {
            return found;
        }
        self.prefetch();
        self.find(self.text(), &needle, now_ms)
    }

    /// Searches the payload or the summary.
    #[inline]
    fn find<'t>(&'t self, text: &'t [u8], needle: &Needle<'_>, now_ms: u64) -> Option<Value<'t>> {
        if let (Some(mut names), false) = (self.names(), self.has_times()) {
            return Stripped(text).nth(names.position(|it| needle.matches(it))?);
        }
        let (_, value, expiry) = self.fields(text).find(|field| needle.matches(field.0))?;
        expiry.is_none_or(|at| at > now_ms).then_some(value)
    }

    #[inline]
    fn text(&self) -> &[u8] {
        if self.parts.dictionary.is_none() {
            return self.parts.payload;
        }
        self.text.get_or_init(|| self.parts.text())
    }

    /// An idle value is not in the CPU's cache, and each entry leads to the next.
    fn prefetch(&self) {
        self.parts.payload.chunks(64).for_each(|line| prefetch_line(line.as_ptr()));
    }

    fn names(&self) -> Option<Stripped<'a>> {
        self.parts.template.map(|template| Stripped(template.get().names()))
    }

    fn fields<'t>(
        &'t self,
        text: &'t [u8],
    ) -> impl Iterator<Item = (Value<'t>, Value<'t>, Option<u64>)> {
        let (mut names, mut items): (Option<Stripped<'t>>, _) = (self.names(), Stripped(text));
        let Parts { options, field_expiry_ms, .. } = self.parts;
        std::iter::from_fn(move || {
            let (name, value) = (names.as_mut().unwrap_or(&mut items).next()?, items.next()?);
            let offset = match (options & HAS_EXPIRY_OFFSETS != 0).then(|| items.next()) {
                Some(Some(Value::Int(offset))) => u64::try_from(offset).ok(),
                _ => Some(0),
            };
            Some((name, value, field_expiry_ms.zip(offset).map(|(first, offset)| first + offset)))
        })
    }
}

impl Entry {
    /// Implements [`Entry::compact_collection`] for a hash.
    pub(super) fn compact_hash(&mut self, occasion: Occasion) -> bool {
        let (Some(Obj::Hash(hash)), key) = (self.obj(), self.key_bytes()) else { return false };
        let is_new = occasion == Occasion::Created;
        let encoded = match hash {
            Hash::Listpack(_) if is_new && !Template::is_likely(key) => None,
            Hash::Listpack(pack) => Encoded::from_listpack(pack, key, is_new),
            // The end of the transaction or the snapshot makes it pending again.
            _ if is_new || hash.is_recording() || hash.snapshot_sink().is_some() => None,
            Hash::Expiring(pack) => Encoded::from_fields(hash, pack.as_listpack().bytes(), key),
            Hash::Table(table) => Encoded::from_fields(hash, table.element_bytes(), key),
        };
        let Some(Encoded { options, template, field_expiry_ms, payload }) = encoded else {
            self.set_incompressible(!is_new);
            return false;
        };
        let (template, payload) = (template.as_deref().map(Shared::new), &payload[..]);
        let encoding = match (options, field_expiry_ms, template) {
            (0, None, None) => Encoding::Hash,
            (0, None, Some(_)) => Encoding::HashValues,
            _ => Encoding::Fields,
        };
        let parts = Parts { options, template, field_expiry_ms, ..Parts::new(encoding, payload) };
        self.set_if_smaller(parts, occasion)
    }
}

impl Encoded {
    fn from_listpack(pack: &Listpack, key: &[u8], needs_template: bool) -> Option<Self> {
        let template = Template::find(&pack.strip(Positions::Even), key);
        if template.is_none() && needs_template {
            return None;
        }
        let payload = pack.strip(if template.is_some() { Positions::Odd } else { Positions::All });
        let options = if Stripped(&payload).any(is_long) { IS_COMPRESSIBLE } else { 0 };
        (template.is_some() || options != 0 || pack.bytes() <= COLLECTION_BYTES_MAX)
            .then_some(Self { options, template, field_expiry_ms: None, payload })
    }

    /// Encodes a hash that is not a listpack, and whose fields take about `bytes`.
    fn from_fields(hash: &Hash, bytes: usize, key: &[u8]) -> Option<Self> {
        let mut fields = Vec::from_iter(hash.iter_all());
        let [a_digits, b_digits] = &mut [itoa::Buffer::new(); 2];
        fields.sort_unstable_by(|a, b| a.0.bytes(a_digits).cmp(b.0.bytes(b_digits)));
        let mut names = Builder::new();
        fields.iter().for_each(|(name, ..)| names.push_value(*name));
        let template = Template::find(&names.finish().strip(Positions::All), key);
        let field_expiry_ms = fields.iter().filter_map(|(.., expiry)| *expiry).min();
        let is_table = matches!(hash, Hash::Table(_));
        let has_offsets = fields.iter().any(|(.., expiry)| *expiry != field_expiry_ms)
            || !is_table && field_expiry_ms.is_none();
        let mut options =
            if is_table { IS_TABLE } else { 0 } | if has_offsets { HAS_EXPIRY_OFFSETS } else { 0 };
        let mut items = Builder::with_capacity(2 * bytes);
        for (name, value, expiry) in fields {
            if template.is_none() {
                items.push_value(name);
            }
            items.push_value(value);
            if has_offsets {
                let offset =
                    expiry.zip(field_expiry_ms).map(|(at, first)| i64::try_from(at - first));
                items.push_int(offset.unwrap_or(Ok(-1)).ok()?);
            }
            let is_volatile = field_expiry_ms.is_some();
            if SHORT_VALUE_BYTES_MAX < if is_volatile { items.bytes() } else { value.len() } {
                options |= IS_COMPRESSIBLE;
            }
        }
        let payload = items.finish().strip(Positions::All);
        Some(Self { options, template, field_expiry_ms, payload })
    }
}

/// Returns the summary for an uncompressed value, or nothing if it needs none.
pub(crate) fn summarize(parts: Parts<'_>) -> Vec<u8> {
    if parts.encoding != Encoding::Fields || parts.payload.len() < SUMMARIZED_BYTES_MIN {
        return Vec::new();
    }
    let value_index = usize::from(parts.template.is_none());
    let stride = value_index + 1 + usize::from(parts.options & HAS_EXPIRY_OFFSETS != 0);
    let (mut items, mut has_short_value) = (Builder::with_capacity(SUMMARIZED_BYTES_MIN), false);
    for (index, item) in Stripped(parts.payload).enumerate() {
        let is_value = index % stride == value_index;
        has_short_value |= is_value && !is_long(item);
        items.push_value(if is_value && is_long(item) { Value::Str(&[]) } else { item });
    }
    let is_useful = has_short_value && items.bytes() <= parts.payload.len() / SUMMARY_DIVISOR;
    if is_useful { items.finish().strip(Positions::All) } else { Vec::new() }
}

fn is_long(value: Value<'_>) -> bool {
    matches!(value, Value::Str(text) if text.len() > SHORT_VALUE_BYTES_MAX)
}

/// See [`Entry::pending_bytes`].
#[inline]
pub(super) fn pending_bytes(hash: &Hash) -> usize {
    match hash {
        Hash::Listpack(pack) if pack.bytes() <= LISTPACK_BYTES_MAX => OBJECT_BYTES + pack.bytes(),
        Hash::Expiring(pack) => match (pack.len(), pack.as_listpack().bytes()) {
            (1..=TABLE_FIELDS_MAX, bytes @ ..=TABLE_BYTES_MAX) => OBJECT_BYTES + bytes,
            _ => 0,
        },
        Hash::Table(table) => match (table.len(), table.element_bytes()) {
            (len @ 1..=TABLE_FIELDS_MAX, bytes @ ..=TABLE_BYTES_MAX) => {
                let index_bytes = match table.volatile_len() {
                    0 => 0,
                    len => INDEX_OVERHEAD_BYTES.0 + len * INDEX_OVERHEAD_BYTES.1,
                };
                TABLE_OVERHEAD_BYTES.0 + len * TABLE_OVERHEAD_BYTES.1 + index_bytes + bytes
            }
            _ => 0,
        },
        Hash::Listpack(_) => 0,
    }
}
