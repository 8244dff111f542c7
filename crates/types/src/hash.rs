//! The hash type.
//!
//! A hash with a few short fields is a listpack of alternating names and values, or an
//! [`ExpiryPack`] once a field gets an expiry time. A larger hash is an [`ElementTable`]. A hash
//! never converts back. This module does not depend on keys, clients or RESP.
//!
//! An expired field is hidden from all methods that take `now_ms`. As in Valkey, it remains stored
//! and is counted by [`Hash::len`] until it is swept or overwritten.
//!
//! # Invariants
//! - Field names are unique.

use std::iter::from_fn;
use std::sync::Arc;

use rand::seq::index;
use rand::{Rng, RngCore};
use tsubame_base::sys::defrag::{Cursor, Defrag};
use tsubame_base::sys::size_class;

use super::blob::Field;
use super::elements::{ElementTable, ExpiryPack, Item, PackIter, is_live, repeat_draws};
pub use super::elements::{SetOutcome, Ttl};
use super::listpack::{self, Listpack, Value};
use super::snapshot::{IncrementalSnapshot, SnapshotSink};
use super::table::{self, Ref, hash_bytes};

/// A write to an [`ExpiryPack`] searches it twice, so it has a lower limit than other listpacks.
pub const EXPIRING_FIELDS_MAX: usize = 128;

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

#[derive(Debug, Clone)]
pub enum Hash {
    Listpack(Listpack),
    Expiring(ExpiryPack<true>),
    Table(Box<ElementTable<Field>>),
}

const _: () = assert!(size_of::<Hash>() <= 16);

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
            Self::Expiring(pack) => pack.as_listpack().prefetch_search(depth, field),
            Self::Table(fields) => fields.prefetch(depth, field),
        }
    }

    /// Creates an empty hash.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a table from fields with unique names.
    pub fn table_from<'a>(items: impl Iterator<Item = Item<'a>>) -> Self {
        let mut fields = Box::<ElementTable<Field>>::default();
        let (mut name_digits, mut value_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
        for (name, value, expiry) in items {
            let (name, value) = (name.bytes(&mut name_digits), value.bytes(&mut value_digits));
            fields.insert(hash_bytes(name), Field::new(name, value, expiry));
        }
        Self::Table(fields)
    }

    /// Returns the number of fields, including expired ones that have not been removed yet.
    pub fn len(&self) -> usize {
        match self {
            Self::Listpack(pack) => pack.len() / 2,
            Self::Expiring(pack) => pack.len(),
            Self::Table(fields) => fields.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the name that `OBJECT ENCODING` reports. In Valkey, a hash with expiry times is
    /// always a table.
    pub fn encoding(&self) -> &'static str {
        match self {
            Self::Listpack(_) => "listpack",
            Self::Expiring(_) | Self::Table(_) => "hashtable",
        }
    }

    /// Returns `true` if a field has an expiry time.
    #[inline]
    pub fn is_volatile(&self) -> bool {
        self.min_expiry_ms().is_some()
    }

    /// Returns the number of fields with an expiry time, including expired ones.
    pub fn volatile_len(&self) -> usize {
        self.expired_len(u64::MAX)
    }

    /// Returns the number of stored fields that have expired at `now_ms`.
    #[inline]
    pub fn expired_len(&self, now_ms: u64) -> usize {
        match self {
            Self::Listpack(_) => 0,
            Self::Expiring(pack) => pack.expired_len(now_ms),
            Self::Table(fields) => fields.expired_len(now_ms),
        }
    }

    /// Returns a lower bound for the expiry times of the fields, or `None` if no field expires. It
    /// is exact below 2^48.
    #[inline]
    pub fn min_expiry_ms(&self) -> Option<u64> {
        match self {
            Self::Listpack(_) => None,
            Self::Expiring(pack) => pack.min_expiry_ms(),
            Self::Table(fields) => fields.min_expiry_ms(),
        }
    }

    /// Returns the heap usage in bytes. For a large hash, it is estimated from `samples` fields (0
    /// for all).
    pub fn heap_bytes(&self, samples: usize) -> usize {
        match self {
            Self::Listpack(pack) => pack.heap_bytes(),
            Self::Expiring(pack) => pack.as_listpack().heap_bytes(),
            Self::Table(fields) => fields.heap_bytes(samples),
        }
    }

    /// Like [`Hash::heap_bytes`], but from the contents alone. It ignores spare capacity.
    pub fn content_bytes(&self) -> usize {
        /// About the memory of a table or an index besides the fields, in all and for each field.
        const OVERHEAD_BYTES: (usize, usize) = (120, 16);
        let overhead = |len| if len == 0 { 0 } else { OVERHEAD_BYTES.0 + len * OVERHEAD_BYTES.1 };
        match self {
            Self::Listpack(pack) => size_class(pack.bytes()),
            Self::Expiring(pack) => size_class(pack.as_listpack().bytes()),
            Self::Table(fields) => {
                fields.element_bytes() + overhead(fields.len()) + overhead(fields.volatile_len())
            }
        }
    }

    /// Returns the approximate number of allocations that dropping the hash frees.
    pub fn free_effort(&self) -> usize {
        if let Self::Table(fields) = self { fields.len() } else { 1 }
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
            fields.reserve(count);
        }
    }

    #[inline]
    fn convert_to_table(&mut self) -> &mut ElementTable<Field> {
        if !matches!(self, Self::Table(_)) {
            *self = Self::table_from(self.iter_all());
        }
        match self {
            Self::Table(fields) => fields,
            _ => unreachable!("converted above"),
        }
    }

    /// Returns the fields as an [`ExpiryPack`], if one has an expiry time and all fit. The caller
    /// must discard it unless their names are unique.
    pub fn packed_with_expiry(fields: &[Item<'_>], limits: &HashLimits) -> Option<Self> {
        let mut lens = fields.iter().map(|(name, value, _)| name.len().max(value.len()));
        let fits = fields.len() <= limits.listpack_entries.min(EXPIRING_FIELDS_MAX)
            && lens.all(|len| len <= limits.listpack_value.min(listpack::BYTES_MAX / 1024));
        (fits && fields.iter().any(|it| it.2.is_some()))
            .then(|| Self::Expiring(fields.iter().copied().collect()))
    }

    /// Converts a newly built table with expiry times to an [`ExpiryPack`] if it fits. That is
    /// faster than a search of the listpack for each field.
    pub fn try_pack(&mut self, limits: &HashLimits) {
        let is_short = |it: Item<'_>| it.0.len().max(it.1.len()) <= limits.listpack_value;
        let len_max = limits.listpack_entries.min(EXPIRING_FIELDS_MAX);
        if matches!(self, Self::Table(fields) if fields.should_pack(len_max))
            && self.iter_all().all(is_short)
        {
            self.convert_for_expiry();
        }
    }

    /// Converts to the form for expiry times that suits the number of fields.
    fn convert_for_expiry(&mut self) {
        match self.len() {
            ..=EXPIRING_FIELDS_MAX => *self = Self::Expiring(self.iter_all().collect()),
            _ => _ = self.convert_to_table(),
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
            Self::Expiring(pack) => {
                let (_, value, expiry) = pack.get(name)?;
                is_live(expiry, now_ms).then_some((value, expiry))
            }
            Self::Table(fields) => {
                let field = fields.find(hash_bytes(name), name)?;
                let expiry = field.expires_at_ms();
                is_live(expiry, now_ms).then(|| (Value::Str(field.pair().1), expiry))
            }
        }
    }

    pub fn contains(&self, name: &[u8], now_ms: u64) -> bool {
        match self {
            Self::Listpack(pack) => pack.find(name, 1).is_some(),
            _ => self.get_with_expiry(name, now_ms).is_some(),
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
        if matches!((&*self, ttl), (Self::Listpack(_), Ttl::At(_))) {
            self.convert_for_expiry();
        }
        let fits = |pack: &Listpack| {
            let new_bytes = pack.bytes().saturating_add(name.len()).saturating_add(value.len());
            name.len().max(value.len()) <= limits.listpack_value && new_bytes < listpack::BYTES_MAX
        };
        let pack = match self {
            Self::Listpack(pack) if fits(pack) => pack,
            Self::Expiring(pack) if fits(pack.as_listpack()) => {
                let outcome = pack.set(name, value, ttl, now_ms);
                let len_max = limits.listpack_entries.min(EXPIRING_FIELDS_MAX);
                if outcome == SetOutcome::New && pack.len() > len_max {
                    self.convert_to_table();
                }
                return outcome;
            }
            _ => return self.convert_to_table().set(name, value, ttl, now_ms),
        };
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
            Self::Expiring(pack) => pack.remove(name, now_ms),
            Self::Table(fields) => {
                let hash = hash_bytes(name);
                let is_expired = !is_live(fields.min_expiry_ms(), now_ms)
                    && fields
                        .find(hash, name)
                        .is_some_and(|it| !is_live(it.expires_at_ms(), now_ms));
                !is_expired && fields.remove(hash, name)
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
        match self {
            Self::Listpack(pack) if expiry.is_none() => pack.find(name, 1).map(|_| None),
            Self::Listpack(pack) => {
                pack.find(name, 1)?;
                self.convert_for_expiry();
                self.set_expiry(name, expiry, now_ms)
            }
            Self::Expiring(pack) => pack.set_expiry(name, expiry, now_ms),
            Self::Table(fields) => fields.set_expiry(name, expiry, now_ms),
        }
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
            Self::Expiring(pack) => Iter::Expiring(pack.iter()),
            Self::Table(fields) => Iter::Table(fields.iter()),
        }
    }

    /// Calls `visit` with the unexpired ones among about `count` fields, and returns the next
    /// cursor. A scan starts with cursor 0 and is complete when 0 is returned. A field that is
    /// present throughout is visited at least once.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now_ms: u64,
        mut visit: impl FnMut(Value<'_>, Value<'_>),
    ) -> u64 {
        let Self::Table(fields) = self else {
            // A listpack is visited in one call, so it cannot change during the scan.
            self.iter(now_ms).for_each(|(name, value)| visit(name, value));
            return 0;
        };
        fields
            .scan(cursor, count, now_ms, |it| visit(Value::Str(it.name()), Value::Str(it.value())))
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
            Self::Expiring(pack) => pack.random(now_ms, rng).map(|(name, value, _)| (name, value)),
            Self::Table(fields) => fields.random(now_ms, rng).as_ref().map(name_and_value),
        }
    }

    /// Returns `count` uniformly random unexpired fields with repetition, if there are any.
    pub fn random_fields(
        &self,
        count: usize,
        now_ms: u64,
        rng: &mut impl RngCore,
    ) -> impl Iterator<Item = (Value<'_>, Value<'_>)> {
        let list = move || (!matches!(self, Self::Table(_))).then(|| self.iter(now_ms).collect());
        repeat_draws(count, rng, move |rng| self.random(now_ms, rng), list)
    }

    /// See [`ElementTable::draw_cost`].
    #[inline]
    pub fn draw_cost(&self, now_ms: u64) -> usize {
        if let Self::Table(fields) = self { fields.draw_cost(now_ms) } else { 0 }
    }

    /// Returns a uniformly random sample of `count` distinct unexpired fields, or all of them if
    /// there are fewer.
    pub fn sample<R: RngCore + ?Sized>(
        &self,
        count: usize,
        now_ms: u64,
        rng: &mut R,
    ) -> Vec<(Value<'_>, Value<'_>)> {
        if let Self::Table(fields) = self {
            return fields.sample(count, now_ms, rng).map(|it| name_and_value(&it)).collect();
        }
        let all: Vec<_> = self.iter(now_ms).collect();
        if count >= all.len() {
            return all;
        }
        index::sample(rng, all.len(), count).iter().map(|at| all[at]).collect()
    }

    /// Removes and returns up to `limit` fields that have expired at `now_ms`, the earliest first.
    pub fn remove_expired(&mut self, now_ms: u64, limit: usize) -> Vec<Field> {
        let mut removed = Vec::new();
        match self {
            Self::Listpack(_) => {}
            Self::Expiring(pack) => pack.remove_expired(now_ms, limit, |(name, value, expiry)| {
                let [name_digits, value_digits] = &mut [itoa::Buffer::new(); 2];
                removed.push(Field::new(
                    name.bytes(name_digits),
                    value.bytes(value_digits),
                    expiry,
                ));
            }),
            Self::Table(fields) => {
                removed.extend(from_fn(|| fields.pop_expired(now_ms)).take(limit))
            }
        }
        removed
    }

    // --- rollback -------------------------------------------------------------------------------

    /// Starts recording undo information. Returns `false` for a small hash, which the caller must
    /// copy instead. If the hash is already recording, does nothing and returns `true`.
    pub fn start_recording(&mut self) -> bool {
        let Self::Table(fields) = self else { return false };
        fields.start_recording();
        true
    }

    /// Returns `true` if changes are being recorded.
    pub fn is_recording(&self) -> bool {
        matches!(self, Self::Table(fields) if fields.is_recording())
    }

    /// Keeps the changes and discards the undo log.
    pub fn commit(&mut self) {
        if let Self::Table(fields) = self {
            fields.commit();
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
            Self::Expiring(pack) => pack.defragment(defrag),
            Self::Table(fields) => return fields.defragment(defrag, cursor),
        }
        true
    }
}

impl IncrementalSnapshot for Hash {
    fn is_large(&self) -> bool {
        matches!(self, Self::Table(fields) if fields.is_large())
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        if let Self::Table(fields) = self {
            fields.start_snapshot(sink);
        }
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        if let Self::Table(fields) = self { fields.snapshot_sink() } else { None }
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        if let Self::Table(fields) = self { fields.snapshot_step(count) } else { true }
    }

    fn end_snapshot(&mut self) {
        if let Self::Table(fields) = self {
            fields.end_snapshot();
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
    Expiring(PackIter<'a, true>),
    Table(table::Iter<'a, Field>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Listpack(pairs) => pairs.next().map(|(name, value)| (name, value, None)),
            Self::Expiring(items) => items.next(),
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
        let mut table = hash_with(10);
        table.convert_to_table();
        [hash_with(10), table].into_iter().for_each(check_expired_fields);
    }

    fn check_expired_fields(mut hash: Hash) {
        let limits = HashLimits::default();
        for n in 0..8 {
            hash.set_expiry(format!("field:{n}").as_bytes(), Some(NOW + 10 + n), NOW);
        }
        assert_eq!((hash.volatile_len(), hash.min_expiry_ms()), (8, Some(NOW + 10)));
        let later = NOW + 13;
        assert!(!hash.contains(b"field:3", later));
        assert_eq!(hash.get(b"field:0", later), None);
        assert_eq!(hash.get(b"field:4", later).map(Value::to_vec), Some(b"4".to_vec()));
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
        let removed = hash.remove_expired(later, 100);
        let removed = Vec::from_iter(removed.iter().map(Field::name));
        assert_eq!(removed, [b"field:0", b"field:2", b"field:3"]);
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

    /// Removes the expired fields and returns their names.
    fn sweep(hash: &mut Hash, now_ms: u64) -> BTreeSet<Vec<u8>> {
        hash.remove_expired(now_ms, usize::MAX).iter().map(|it| it.name().to_vec()).collect()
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
                        Op::Sweep => _ = hash.remove_expired(now, usize::MAX),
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
                        hash.remove_expired(now, usize::MAX);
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
