//! The hash type.
//!
//! A hash with a few short fields is a listpack of alternating names and values. A larger hash, or
//! one in which a field gets an expiry time, is a hash table of [`Field`] blobs. This matches
//! Valkey 9, whose listpacks also have no expiry times. A hash never converts back. This module
//! does not depend on keys, clients or RESP.
//!
//! An expired field is hidden from all methods that take `now_ms`. As in Valkey, it remains stored
//! and is counted by [`Hash::len`] until it is swept or overwritten.
//!
//! # Invariants
//! - Field names are unique.
//! - `volatile_count` of [`FieldTable`] is the number of fields with an expiry time.
//! - Its `field_bytes` is the sum of the sizes of the fields.

use std::collections::HashSet;
use std::sync::Arc;

use rand::seq::{IndexedRandom, index};
use rand::{Rng, RngCore};
use tsubame_base::sys::allocation_bytes;
use tsubame_base::sys::defrag::{Cursor, Defrag};

use super::blob::{Field, Member, estimate_allocations};
use super::listpack::{self, Listpack, Value};
use super::snapshot::{
    IncrementalSnapshot, SnapshotPart, SnapshotSink, TableSnapshot, is_large_collection,
};
use super::table::{self, DefragCursor, Ref, SweepProgress, Table, hash_bytes};
use super::undo_log::{ChangeObserver, UndoLog};

/// The limits up to which a hash stays a listpack (`hash-max-listpack-*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashLimits {
    pub listpack_entries: usize,
    /// Maximum length of a name or value in bytes.
    pub listpack_value: usize,
}

impl Default for HashLimits {
    fn default() -> Self {
        Self { listpack_entries: 512, listpack_value: 64 }
    }
}

/// What happens to the expiry time of a field or a key when its value is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    Clear,
    Keep,
    /// Expires at this time, in Unix milliseconds.
    At(u64),
}

/// The result of setting a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetOutcome {
    New,
    /// The field is new, and replaced an expired field of the same name.
    ReplacedExpired,
    Updated,
}

impl SetOutcome {
    pub fn is_new(self) -> bool {
        self != Self::Updated
    }
}

#[derive(Debug, Clone)]
pub enum Hash {
    Listpack(Listpack),
    Table(Box<FieldTable>),
}

const _: () = assert!(size_of::<Hash>() <= 16);

/// The fields of a large hash.
#[derive(Debug, Clone, Default)]
pub struct FieldTable {
    table: Table<Field>,
    volatile_count: usize,
    field_bytes: usize,
    undo_log: UndoLog<UndoRecord, TableSnapshot>,
}

/// The information needed to revert one change to a large hash.
#[derive(Debug)]
enum UndoRecord {
    /// A field with this name was added.
    Added(Member),
    /// The previous state of a field that was modified or removed.
    Previous(Field),
}

impl ChangeObserver<UndoRecord> for TableSnapshot {
    fn on_change(&mut self, record: &UndoRecord) {
        match record {
            UndoRecord::Added(name) => _ = self.before_change(hash_bytes(name.bytes())),
            UndoRecord::Previous(field) if self.before_change(hash_bytes(field.name())) => {
                self.sink.write_part(snapshot_part(field));
            }
            UndoRecord::Previous(_) => {}
        }
    }
}

fn snapshot_part(field: &Field) -> SnapshotPart<'_> {
    SnapshotPart::Field {
        name: field.name(),
        value: field.value(),
        expires_at_ms: field.expires_at_ms(),
    }
}

impl FieldTable {
    pub fn table(&self) -> &Table<Field> {
        &self.table
    }

    /// Returns the total size of the fields in bytes, without the table.
    #[inline]
    pub fn field_bytes(&self) -> usize {
        self.field_bytes
    }

    /// Adds a field whose name must be new, to a table without an undo log.
    pub fn push(&mut self, name: &[u8], value: &[u8], expires_at_ms: Option<u64>) {
        self.insert(hash_bytes(name), Field::new(name, value, expires_at_ms));
    }

    fn insert(&mut self, hash: u64, field: Field) {
        self.field_bytes += field.heap_bytes();
        self.volatile_count += usize::from(field.expires_at_ms().is_some());
        self.table.insert_unique(hash, field);
    }

    /// Returns the field with this name, even if it has expired.
    fn find(&self, name: &[u8]) -> Option<Ref<'_, Field>> {
        self.table.find(hash_bytes(name), name)
    }

    /// Removes a field, even if it has expired.
    fn remove(&mut self, name: &[u8]) {
        if let Some(field) = self.table.remove(hash_bytes(name), name) {
            self.field_bytes -= field.heap_bytes();
            self.volatile_count -= usize::from(field.expires_at_ms().is_some());
            self.undo_log.record(|| UndoRecord::Previous(field));
        }
    }

    /// Sets the value and applies `ttl`. Creates the field if it does not exist.
    fn set(&mut self, name: &[u8], value: &[u8], ttl: Ttl, now_ms: u64) -> SetOutcome {
        let hash = hash_bytes(name);
        let Some(mut field) = self.table.find_mut(hash, name) else {
            let expiry = if let Ttl::At(at) = ttl { Some(at) } else { None };
            self.undo_log.record(|| UndoRecord::Added(Member::new(name)));
            self.insert(hash, Field::new(name, value, expiry));
            return SetOutcome::New;
        };
        let old = field.expires_at_ms();
        let expired = old.is_some_and(|at| at <= now_ms);
        let expiry = match ttl {
            Ttl::At(at) => Some(at),
            Ttl::Keep if !expired => old,
            Ttl::Keep | Ttl::Clear => None,
        };
        self.field_bytes -= field.heap_bytes();
        if self.undo_log.is_active() {
            let new = Field::new(name, value, expiry);
            self.undo_log.record(|| UndoRecord::Previous(field.replace(new)));
        } else {
            field.set(value, expiry);
        }
        self.field_bytes += field.heap_bytes();
        drop(field);
        self.record_expiry_change(hash, old, expiry);
        if expired { SetOutcome::ReplacedExpired } else { SetOutcome::Updated }
    }

    fn record_expiry_change(&mut self, hash: u64, old: Option<u64>, new: Option<u64>) {
        self.volatile_count += usize::from(new.is_some());
        self.volatile_count -= usize::from(old.is_some());
        if let Some(at) = new {
            self.table.record_expiry(hash, at);
        }
    }

    fn rollback(&mut self) {
        for record in self.undo_log.take_records() {
            match record {
                UndoRecord::Added(name) => self.remove(name.bytes()),
                UndoRecord::Previous(field) => {
                    self.volatile_count += usize::from(field.expires_at_ms().is_some());
                    self.field_bytes += field.heap_bytes();
                    if let Some(newer) = self.table.replace(hash_bytes(field.name()), field) {
                        self.field_bytes -= newer.heap_bytes();
                        self.volatile_count -= usize::from(newer.expires_at_ms().is_some());
                    }
                }
            }
        }
    }
}

pub(crate) fn is_live(expiry: Option<u64>, now_ms: u64) -> bool {
    expiry.is_none_or(|at| at > now_ms)
}

impl Default for Hash {
    fn default() -> Self {
        Self::Listpack(Listpack::new())
    }
}

impl Hash {
    /// Prefetches the data that is `depth` pointers away from the hash, on the path to `field`.
    /// Returns `true` if there is a further level.
    #[inline]
    pub fn prefetch(&self, depth: u32, field: Option<&[u8]>) -> bool {
        match self {
            Self::Listpack(pack) => pack.prefetch_search(depth, field),
            Self::Table(fields) if depth == 0 => {
                table::prefetch_all(&**fields);
                true
            }
            Self::Table(fields) => fields.table.prefetch_stage(depth - 1, field),
        }
    }

    /// Creates an empty hash.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of fields, including expired ones that have not been removed yet.
    pub fn len(&self) -> usize {
        match self {
            Self::Listpack(pack) => pack.len() / 2,
            Self::Table(fields) => fields.table.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the name that `OBJECT ENCODING` reports.
    pub fn encoding(&self) -> &'static str {
        match self {
            Self::Listpack(_) => "listpack",
            Self::Table(_) => "hashtable",
        }
    }

    /// Returns the number of fields with an expiry time, including expired ones.
    pub fn volatile_len(&self) -> usize {
        if let Self::Table(fields) = self { fields.volatile_count } else { 0 }
    }

    /// Returns a lower bound for the expiry times of the fields, or `None` if no field expires.
    pub fn min_expiry_ms(&self) -> Option<u64> {
        match self {
            Self::Table(fields) if fields.volatile_count > 0 => fields.table.min_expiry_ms(),
            _ => None,
        }
    }

    /// Returns the heap usage in bytes. For a large hash, it is estimated from `samples` fields (0
    /// for all).
    pub fn heap_bytes(&self, samples: usize) -> usize {
        match self {
            Self::Listpack(pack) => pack.heap_bytes(),
            Self::Table(fields) => {
                let sizes = fields.table.iter().map(|field| field.heap_bytes());
                allocation_bytes(size_of::<FieldTable>())
                    + fields.table.estimated_bytes()
                    + estimate_allocations(fields.field_bytes, sizes, samples)
            }
        }
    }

    /// Returns the approximate number of allocations that dropping the hash frees.
    pub fn free_effort(&self) -> usize {
        if let Self::Table(fields) = self { fields.table.len() } else { 1 }
    }

    /// Converts to a table up front if `count` fields, whose longest name or value has `longest`
    /// bytes, exceed the limits. This is only a hint, but it is visible in the encoding: Valkey
    /// does the same for the arguments of one `HSET`.
    pub fn convert_for_size_hint(&mut self, count: usize, longest: usize, limits: &HashLimits) {
        if count > limits.listpack_entries || longest > limits.listpack_value {
            self.convert_to_table();
        }
    }

    /// Reserves capacity for `count` fields. Only affects a table that has not allocated yet.
    pub fn reserve(&mut self, count: usize) {
        if let Self::Table(fields) = self {
            fields.table.reserve(count);
        }
    }

    fn convert_to_table(&mut self) -> &mut FieldTable {
        if let Self::Listpack(pack) = self {
            let mut fields = Box::<FieldTable>::default();
            let (mut name_digits, mut value_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
            for (name, value) in pack.pairs() {
                fields.push(name.bytes(&mut name_digits), value.bytes(&mut value_digits), None);
            }
            *self = Self::Table(fields);
        }
        match self {
            Self::Table(fields) => fields,
            Self::Listpack(_) => unreachable!("converted above"),
        }
    }

    pub fn get(&self, name: &[u8], now_ms: u64) -> Option<Value<'_>> {
        self.get_with_expiry(name, now_ms).map(|(value, _)| value)
    }

    pub fn get_with_expiry(&self, name: &[u8], now_ms: u64) -> Option<(Value<'_>, Option<u64>)> {
        match self {
            Self::Listpack(pack) => {
                let at = pack.next(pack.find(name, 1)?)?;
                Some((pack.at(at), None))
            }
            Self::Table(fields) => {
                let field = fields.find(name)?;
                let expiry = field.expires_at_ms();
                is_live(expiry, now_ms).then(|| (Value::Str(field.pair().1), expiry))
            }
        }
    }

    pub fn contains(&self, name: &[u8], now_ms: u64) -> bool {
        match self {
            Self::Listpack(pack) => pack.find(name, 1).is_some(),
            Self::Table(fields) => {
                fields.find(name).is_some_and(|field| is_live(field.expires_at_ms(), now_ms))
            }
        }
    }

    /// Sets a field, creating it if it does not exist.
    pub fn set(
        &mut self,
        name: &[u8],
        value: &[u8],
        ttl: Ttl,
        limits: &HashLimits,
        now_ms: u64,
    ) -> SetOutcome {
        let Self::Listpack(pack) = self else {
            return self.convert_to_table().set(name, value, ttl, now_ms);
        };
        let new_bytes = pack.bytes().saturating_add(name.len()).saturating_add(value.len());
        if matches!(ttl, Ttl::At(_))
            || name.len().max(value.len()) > limits.listpack_value
            || new_bytes >= listpack::BYTES_MAX
        {
            return self.convert_to_table().set(name, value, ttl, now_ms);
        }
        match pack.find(name, 1) {
            Some(at) => {
                let at = pack.next(at).expect("a value follows each name");
                pack.replace(at, value);
                SetOutcome::Updated
            }
            None => {
                pack.insert_pair(pack.end(), name, Value::Str(value));
                if pack.len() / 2 > limits.listpack_entries {
                    self.convert_to_table();
                }
                SetOutcome::New
            }
        }
    }

    /// Removes a field. Returns `false` if it does not exist or has expired. An expired field is
    /// left for the sweep.
    pub fn remove(&mut self, name: &[u8], now_ms: u64) -> bool {
        match self {
            Self::Listpack(pack) => match pack.find(name, 1) {
                Some(at) => pack.remove_at(at, 2) == 2,
                None => false,
            },
            Self::Table(fields) => {
                let live = fields.find(name).is_some_and(|f| is_live(f.expires_at_ms(), now_ms));
                if live {
                    fields.remove(name);
                }
                live
            }
        }
    }

    /// Sets or clears the expiry time of a field. Returns the previous expiry time, or `None` if
    /// the field does not exist.
    pub fn set_expiry(
        &mut self,
        name: &[u8],
        expiry: Option<u64>,
        now_ms: u64,
    ) -> Option<Option<u64>> {
        if matches!(self, Self::Listpack(_)) {
            if !self.contains(name, now_ms) || expiry.is_none() {
                return self.contains(name, now_ms).then_some(None);
            }
            self.convert_to_table();
        }
        let Self::Table(fields) = self else { return None };
        let hash = hash_bytes(name);
        let mut field = fields.table.find_mut(hash, name)?;
        let old = field.expires_at_ms();
        if !is_live(old, now_ms) {
            return None;
        }
        fields.undo_log.record(|| UndoRecord::Previous(field.clone()));
        fields.field_bytes -= field.heap_bytes();
        field.set_expiry(expiry);
        fields.field_bytes += field.heap_bytes();
        drop(field);
        fields.record_expiry_change(hash, old, expiry);
        Some(old)
    }

    /// Returns the names and values of the unexpired fields.
    pub fn iter(&self, now_ms: u64) -> impl Iterator<Item = (Value<'_>, Value<'_>)> {
        self.iter_all()
            .filter(move |(_, _, expiry)| is_live(*expiry, now_ms))
            .map(|(name, value, _)| (name, value))
    }

    /// Returns the names, values and expiry times of all fields, including expired ones.
    pub fn iter_all(&self) -> Iter<'_> {
        match self {
            Self::Listpack(pack) => Iter::Listpack(pack.pairs()),
            Self::Table(fields) => Iter::Table(fields.table.iter()),
        }
    }

    /// Calls `visit` with about `count` unexpired fields and returns the next cursor. A scan starts
    /// with cursor 0 and is complete when 0 is returned. A field that is present throughout is
    /// visited at least once.
    pub fn scan(
        &self,
        mut cursor: u64,
        count: usize,
        now_ms: u64,
        mut visit: impl FnMut(Value<'_>, Value<'_>),
    ) -> u64 {
        let Self::Table(fields) = self else {
            // A listpack is visited in one call, so it cannot change during the scan.
            self.iter(now_ms).for_each(|(name, value)| visit(name, value));
            return 0;
        };
        let mut seen = 0;
        // Most buckets have fields. The bound limits the work in a nearly empty table.
        for _ in 0..count.saturating_mul(10) {
            cursor = fields.table.scan_page(cursor, |field| {
                if is_live(field.expires_at_ms(), now_ms) {
                    seen += 1;
                    visit(Value::Str(field.name()), Value::Str(field.value()));
                }
            });
            if cursor == 0 || seen >= count {
                break;
            }
        }
        cursor
    }

    /// Returns a uniformly random unexpired field.
    pub fn random<R: RngCore + ?Sized>(
        &self,
        now_ms: u64,
        rng: &mut R,
    ) -> Option<(Value<'_>, Value<'_>)> {
        match self {
            Self::Listpack(pack) if pack.is_empty() => None,
            Self::Listpack(pack) => {
                let at = pack.seek(2 * rng.random_range(0..pack.len() / 2) as isize)?;
                Some((pack.at(at), pack.at(pack.next(at)?)))
            }
            Self::Table(fields) => {
                // Retry if the field has expired. Repeated misses mean that most have expired, so
                // fall back to a full scan.
                for _ in 0..32 {
                    let field = fields.table.random(rng)?;
                    if is_live(field.expires_at_ms(), now_ms) {
                        return Some(name_and_value(&field));
                    }
                }
                let live: Vec<_> = self.iter(now_ms).collect();
                live.choose(rng).copied()
            }
        }
    }

    /// Returns a uniformly random sample of `count` distinct unexpired fields, or all of them if
    /// there are fewer.
    pub fn sample<R: RngCore + ?Sized>(
        &self,
        count: usize,
        now_ms: u64,
        rng: &mut R,
    ) -> Vec<(Value<'_>, Value<'_>)> {
        // For a small sample, draw random fields until there are enough. Otherwise choose from a
        // list of all fields.
        if let Self::Table(fields) = self
            && count <= (fields.table.len() - fields.volatile_count) / 3
        {
            let mut chosen = HashSet::with_capacity(count);
            let mut pairs = Vec::with_capacity(count);
            while pairs.len() < count {
                let Some(field) = fields.table.random(rng) else { break };
                if is_live(field.expires_at_ms(), now_ms) && chosen.insert(field.raw()) {
                    pairs.push(name_and_value(&field));
                }
            }
            return pairs;
        }
        let all: Vec<_> = self.iter(now_ms).collect();
        if count >= all.len() {
            return all;
        }
        index::sample(rng, all.len(), count).iter().map(|at| all[at]).collect()
    }

    /// Removes the fields that have expired at `now_ms`. See [`Table::sweep_expired`].
    pub fn sweep_expired(
        &mut self,
        now_ms: u64,
        budget: usize,
        cursor: u64,
        mut expired: impl FnMut(Field),
    ) -> SweepProgress {
        let Self::Table(fields) = self else { return SweepProgress::default() };
        if fields.volatile_count == 0 {
            return SweepProgress::default();
        }
        let undo_log = &mut fields.undo_log;
        let sweep = fields.table.sweep_expired(now_ms, budget, cursor, |field| {
            undo_log.record(|| UndoRecord::Previous(field.clone()));
            fields.field_bytes -= field.heap_bytes();
            expired(field);
        });
        fields.volatile_count -= sweep.removed;
        sweep
    }

    // --- rollback -------------------------------------------------------------------------------

    /// Starts recording undo information. Returns `false` for a small hash, which the caller must
    /// copy instead. If the hash is already recording, does nothing and returns `true`.
    pub fn start_recording(&mut self) -> bool {
        let Self::Table(fields) = self else { return false };
        fields.undo_log.start_recording();
        true
    }

    /// Returns `true` if changes are being recorded.
    pub fn is_recording(&self) -> bool {
        matches!(self, Self::Table(fields) if fields.undo_log.is_recording())
    }

    /// Keeps the changes and discards the undo log.
    pub fn commit(&mut self) {
        if let Self::Table(fields) = self {
            fields.undo_log.commit();
        }
    }

    /// Reverts all changes since [`Hash::start_recording`].
    pub fn rollback(&mut self) {
        if let Self::Table(fields) = self {
            fields.rollback();
        }
    }

    // --- defragmentation ------------------------------------------------------------------------

    /// Runs one step of defragmentation. Returns `true` if the hash is complete.
    pub fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut Cursor) -> bool {
        match self {
            Self::Listpack(pack) => pack.defragment(defrag),
            Self::Table(fields) => {
                return cursor.resume(|position: &mut DefragCursor| {
                    if *position == DefragCursor::default() {
                        defrag.boxed(fields);
                    }
                    fields.table.defragment(defrag, position, Field::defragment)
                });
            }
        }
        true
    }
}

impl IncrementalSnapshot for Hash {
    fn is_large(&self) -> bool {
        let Self::Table(fields) = self else { return false };
        is_large_collection(self.len(), fields.table.iter().map(|field| field.heap_bytes()))
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        if let Self::Table(fields) = self {
            fields.undo_log.start_snapshot(TableSnapshot::new(sink));
        }
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        let Self::Table(fields) = self else { return None };
        fields.undo_log.snapshot().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let Self::Table(fields) = self else { return true };
        let FieldTable { table, undo_log, .. } = &mut **fields;
        undo_log
            .snapshot_mut()
            .is_none_or(|snapshot| snapshot.step(table, count.div_ceil(8), snapshot_part))
    }

    fn end_snapshot(&mut self) {
        if let Self::Table(fields) = self {
            fields.undo_log.end_snapshot();
        }
    }
}

fn name_and_value<'t>(field: &Ref<'t, Field>) -> (Value<'t>, Value<'t>) {
    let (name, value) = field.pair();
    (Value::Str(name), Value::Str(value))
}

/// An iterator over the fields of a hash and their expiry times, including expired fields.
pub enum Iter<'a> {
    Listpack(listpack::Pairs<'a>),
    Table(table::Iter<'a, Field>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = (Value<'a>, Value<'a>, Option<u64>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Listpack(pairs) => pairs.next().map(|(name, value)| (name, value, None)),
            Self::Table(fields) => fields.next().map(|field| {
                let (name, value) = name_and_value(&field);
                (name, value, field.expires_at_ms())
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::collection::vec;
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const NOW: u64 = 1000;

    fn hash_with(count: usize) -> Hash {
        let mut hash = Hash::new();
        for n in 0..count {
            let (name, value) = (format!("field:{n}"), n.to_string());
            hash.set(name.as_bytes(), value.as_bytes(), Ttl::Clear, &HashLimits::default(), NOW);
        }
        hash
    }

    #[test]
    fn encoding_thresholds_match_valkey() {
        assert_eq!(hash_with(512).encoding(), "listpack");
        assert_eq!(hash_with(513).encoding(), "hashtable");
        let limits = HashLimits::default();
        for (len, expected) in [(64, "listpack"), (65, "hashtable")] {
            let mut hash = hash_with(2);
            hash.set(b"a", &vec![b'x'; len], Ttl::Clear, &limits, NOW);
            assert_eq!(hash.encoding(), expected);
            let mut hash = hash_with(2);
            hash.set(&vec![b'x'; len], b"a", Ttl::Clear, &limits, NOW);
            assert_eq!(hash.encoding(), expected);
        }
        let mut hash = hash_with(2);
        assert_eq!(hash.set_expiry(b"field:1", None, NOW), Some(None));
        assert_eq!(hash.set_expiry(b"none", Some(2000), NOW), None);
        assert_eq!(hash.encoding(), "listpack");
        assert_eq!(hash.set_expiry(b"field:1", Some(2000), NOW), Some(None));
        assert_eq!(hash.encoding(), "hashtable");
        assert_eq!(hash.set_expiry(b"field:1", None, NOW), Some(Some(2000)));
        assert_eq!(hash.encoding(), "hashtable");
    }

    #[test]
    fn expired_field_is_hidden_until_swept() {
        let (mut hash, limits) = (hash_with(10), HashLimits::default());
        for n in 0..8 {
            hash.set_expiry(format!("field:{n}").as_bytes(), Some(NOW + 10 + n), NOW);
        }
        assert_eq!((hash.volatile_len(), hash.min_expiry_ms()), (8, Some(NOW + 10)));
        let later = NOW + 13;
        assert!(!hash.contains(b"field:3", later));
        assert_eq!(hash.get(b"field:0", later), None);
        assert_eq!(hash.get(b"field:4", later), Some(Value::Str(b"4")));
        assert_eq!((hash.len(), hash.iter(later).count()), (10, 6));
        assert!(!hash.remove(b"field:0", later));
        assert_eq!(hash.set_expiry(b"field:0", None, later), None);
        assert_eq!(
            hash.set(b"field:1", b"x", Ttl::Keep, &limits, later),
            SetOutcome::ReplacedExpired
        );
        assert_eq!(hash.get_with_expiry(b"field:1", later), Some((Value::Str(b"x"), None)));
        assert_eq!(hash.set(b"field:5", b"x", Ttl::Keep, &limits, later), SetOutcome::Updated);
        let kept = Some((Value::Str(b"x".as_slice()), Some(NOW + 15)));
        assert_eq!(hash.get_with_expiry(b"field:5", later), kept);
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..100 {
            let (name, _) = hash.random(later, &mut rng).unwrap();
            assert!(hash.contains(&name.to_vec(), later));
            assert_eq!(hash.sample(20, later, &mut rng).len(), 7);
        }
        let mut removed = Vec::new();
        let sweep = hash.sweep_expired(later, 100, 0, |field| removed.push(field.name().to_vec()));
        removed.sort();
        assert_eq!(removed, [b"field:0", b"field:2", b"field:3"]);
        assert_eq!((sweep.cursor, sweep.removed), (0, 3));
        assert_eq!((hash.len(), hash.volatile_len()), (7, 4));
        assert_eq!(hash.min_expiry_ms(), Some(NOW + 14));
        assert_eq!(hash.random(u64::MAX, &mut rng).map(|_| ()), Some(()));
    }

    #[test]
    fn samples_are_distinct_and_uniform() {
        let seed = rand::random();
        let mut rng = StdRng::seed_from_u64(seed);
        for len in [20, 1000] {
            let hash = hash_with(len);
            let mut drawn = BTreeMap::new();
            for _ in 0..len * 20 {
                let (name, value) = hash.random(NOW, &mut rng).unwrap();
                assert!(name.to_vec().ends_with(&value.to_vec()));
                *drawn.entry(name.to_vec()).or_insert(0) += 1;
            }
            assert!(drawn.len() == len && drawn.values().all(|n| (2..60).contains(n)), "{seed}");
            for count in [0, 1, len / 4, len - 1, len, len * 2] {
                let sample = hash.sample(count, NOW, &mut rng);
                let names: BTreeSet<_> = sample.iter().map(|(name, _)| name.to_vec()).collect();
                assert_eq!((sample.len(), names.len()), (count.min(len), count.min(len)));
            }
        }
        assert!(Hash::new().random(NOW, &mut rng).is_none());
        assert!(Hash::new().sample(5, NOW, &mut rng).is_empty());
    }

    #[test]
    fn large_hash_has_low_memory_overhead() {
        let (mut hash, limits) = (Hash::new(), HashLimits::default());
        for n in 0..100_000 {
            let (name, value) = (format!("field:{n:09}"), format!("{n:08}"));
            hash.set(name.as_bytes(), value.as_bytes(), Ttl::Clear, &limits, NOW);
        }
        let bytes_per_field = hash.heap_bytes(0) as f64 / 100_000.0;
        assert!(bytes_per_field < 44.0, "{bytes_per_field} bytes per field with 23 bytes of data");
    }

    #[derive(Debug, Clone)]
    enum Op {
        Set(String, String, Option<u64>),
        SetKeepTtl(String, String),
        Remove(String),
        SetExpiry(String, Option<u64>),
        Sweep,
    }

    fn op() -> impl Strategy<Value = Op> {
        let name = || prop_oneof!["[a-d]{1,2}", "[0-9]{1,2}"];
        let value = || prop_oneof!["[a-z]{0,5}", "-?[0-9]{1,5}", "x{60,70}"];
        let at = || proptest::option::of(1u64..100);
        prop_oneof![
            4 => (name(), value(), at()).prop_map(|(n, v, at)| Op::Set(n, v, at)),
            2 => (name(), value()).prop_map(|(n, v)| Op::SetKeepTtl(n, v)),
            2 => name().prop_map(Op::Remove),
            2 => (name(), at()).prop_map(|(n, at)| Op::SetExpiry(n, at)),
            1 => Just(Op::Sweep),
        ]
    }

    /// The name, value and expiry time of a field.
    type Content = (Vec<u8>, Vec<u8>, Option<u64>);

    fn contents(hash: &Hash) -> (BTreeSet<Content>, usize, usize) {
        let fields = hash.iter_all().map(|(name, value, at)| (name.to_vec(), value.to_vec(), at));
        (fields.collect(), hash.len(), hash.volatile_len())
    }

    /// Sweeps the hash itself and returns the removed names. Sweeping a clone would not test the
    /// stored expiry bounds, because cloning recomputes them.
    fn sweep(hash: &mut Hash, now_ms: u64) -> BTreeSet<Vec<u8>> {
        let mut removed = BTreeSet::new();
        hash.sweep_expired(now_ms, usize::MAX, 0, |field| {
            _ = removed.insert(field.name().to_vec())
        });
        removed
    }

    proptest! {
        /// Recording and committing do not change the behavior of a hash. A rollback restores its
        /// previous contents.
        #[test]
        fn commit_keeps_and_rollback_reverts_changes(before in vec(op(), 0..60), after in vec(op(), 0..60)) {
            let limits = HashLimits { listpack_entries: 0, listpack_value: 64 };
            let apply = |hash: &mut Hash, ops: &[Op], start: u64| {
                for (op, now) in ops.iter().zip(start..) {
                    match op {
                        Op::Set(name, value, after) => {
                            let ttl = after.map_or(Ttl::Clear, |after| Ttl::At(now + after));
                            hash.set(name.as_bytes(), value.as_bytes(), ttl, &limits, now);
                        }
                        Op::SetKeepTtl(name, value) => {
                            hash.set(name.as_bytes(), value.as_bytes(), Ttl::Keep, &limits, now);
                        }
                        Op::Remove(name) => _ = hash.remove(name.as_bytes(), now),
                        Op::SetExpiry(name, after) => {
                            hash.set_expiry(name.as_bytes(), after.map(|after| now + after), now);
                        }
                        Op::Sweep => _ = hash.sweep_expired(now, usize::MAX, 0, drop),
                    }
                }
            };
            let mut hash = Hash::new();
            hash.set(b"first", b"", Ttl::Clear, &limits, NOW);
            apply(&mut hash, &before, NOW);
            let (mut old, mut plain) = (hash.clone(), hash.clone());
            prop_assert!(hash.start_recording() && hash.is_recording() && !hash.clone().is_recording());
            apply(&mut hash, &after, NOW + 60);
            prop_assert!(hash.start_recording());
            hash.rollback();
            prop_assert!(!hash.is_recording());
            prop_assert_eq!(contents(&hash), contents(&old));
            for now in (NOW..NOW + 200).step_by(20) {
                prop_assert_eq!(sweep(&mut hash, now), sweep(&mut old, now));
                prop_assert_eq!(hash.min_expiry_ms().is_some(), hash.volatile_len() > 0);
            }
            let mut hash = plain.clone();
            hash.start_recording();
            apply(&mut hash, &after, NOW + 60);
            apply(&mut plain, &after, NOW + 60);
            hash.commit();
            prop_assert!(!hash.is_recording());
            prop_assert_eq!(contents(&hash), contents(&plain));
        }

        /// Time advances by 1 ms per operation. The model drops fields as they expire.
        #[test]
        fn hash_matches_a_map_model(ops in vec(op(), 0..120), listpack_entries in 0usize..20) {
            let limits = HashLimits { listpack_entries, listpack_value: 64 };
            let mut hash = Hash::new();
            let mut model: BTreeMap<String, (String, Option<u64>)> = BTreeMap::new();
            for (op, now) in ops.into_iter().zip(NOW..) {
                model.retain(|_, (_, at)| at.is_none_or(|at| at > now));
                match op {
                    Op::Set(name, value, after) => {
                        let at = after.map(|after| now + after);
                        let ttl = at.map_or(Ttl::Clear, Ttl::At);
                        let stored =
                            hash.set(name.as_bytes(), value.as_bytes(), ttl, &limits, now);
                        prop_assert_eq!(stored.is_new(), model.insert(name, (value, at)).is_none());
                    }
                    Op::SetKeepTtl(name, value) => {
                        let at = model.get(&name).and_then(|(_, at)| *at);
                        let stored =
                            hash.set(name.as_bytes(), value.as_bytes(), Ttl::Keep, &limits, now);
                        prop_assert_eq!(stored.is_new(), model.insert(name, (value, at)).is_none());
                    }
                    Op::Remove(name) => {
                        let removed = hash.remove(name.as_bytes(), now);
                        prop_assert_eq!(removed, model.remove(&name).is_some());
                    }
                    Op::SetExpiry(name, after) => {
                        let at = after.map(|after| now + after);
                        let old = model.get_mut(&name).map(|e| std::mem::replace(&mut e.1, at));
                        prop_assert_eq!(hash.set_expiry(name.as_bytes(), at, now), old);
                    }
                    Op::Sweep => {
                        hash.sweep_expired(now, usize::MAX, 0, drop);
                        prop_assert_eq!(hash.len(), model.len());
                    }
                }
                let volatile = hash.iter_all().filter(|(_, _, at)| at.is_some()).count();
                prop_assert_eq!(hash.volatile_len(), volatile);
                let live: BTreeMap<_, _> =
                    hash.iter(now).map(|(n, v)| (n.to_vec(), v.to_vec())).collect();
                prop_assert_eq!(live.len(), model.len());
                for (name, (value, at)) in &model {
                    let got = hash.get_with_expiry(name.as_bytes(), now);
                    let got = got.map(|(value, at)| (value.to_vec(), at));
                    prop_assert_eq!(got, Some((value.clone().into_bytes(), *at)));
                }
                let (mut scanned, mut cursor) = (BTreeMap::new(), 0);
                loop {
                    cursor = hash.scan(cursor, 3, now, |name, value| {
                        scanned.insert(name.to_vec(), value.to_vec());
                    });
                    if cursor == 0 {
                        break;
                    }
                }
                prop_assert_eq!(scanned, live);
            }
        }
    }
}
