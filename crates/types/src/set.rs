//! The set type.
//!
//! A set of only integers is a sorted array ([`Intset`]). A set of a few short strings is a
//! listpack, or an [`ExpiryPack`] once a member gets an expiry time. Any other set is an
//! [`ElementTable`]. As in Valkey, a set converts to the next encoding when it outgrows one, and
//! does not convert back when it shrinks. This module does not depend on keys, clients or RESP.
//!
//! The methods of [`Set`] treat an expired member like any other until it is removed. A [`LiveSet`]
//! hides such members.
//!
//! # Invariants
//! - Members are unique. An intset only represents strings that are canonical integers.
//! - Limits are checked on insertion. Lowering a limit does not convert an existing set.

mod expiry;

use std::sync::Arc;

use rand::{Rng, RngCore};
use tsubame_base::sys::defrag::{Cursor, Defrag};

pub use self::expiry::{EXPIRY_MS_MAX, LiveSet};
use super::blob::Member;
use super::elements::{ElementTable, ExpiryPack, PackIter};
use super::intset::Intset;
use super::listpack::{self, Listpack, Value, canonical_int};
use super::snapshot::{IncrementalSnapshot, SnapshotSink};
use super::table::{self, hash_bytes};

/// The limits up to which a set keeps a compact encoding (`set-max-*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetLimits {
    pub intset_entries: usize,
    pub listpack_entries: usize,
    /// Maximum length of a listpack member in bytes.
    pub listpack_value: usize,
}

impl Default for SetLimits {
    fn default() -> Self {
        Self { intset_entries: 512, listpack_entries: 128, listpack_value: 64 }
    }
}

#[derive(Debug, Clone)]
pub enum Set {
    Intset(Intset),
    Listpack(Listpack),
    Expiring(ExpiryPack<false>),
    Table(Box<ElementTable<Member>>),
}

const _: () = assert!(size_of::<Set>() <= 16);

impl Default for Set {
    fn default() -> Self {
        Self::Intset(Intset::new())
    }
}

impl Set {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Intset(ints) => ints.len(),
            Self::Listpack(pack) => pack.len(),
            Self::Expiring(pack) => pack.len(),
            Self::Table(members) => members.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Prefetches the data that is `depth` pointers away from the set, on the path to `member`.
    /// Returns `true` if there is a further level.
    #[inline]
    pub fn prefetch(&self, depth: u32, member: Option<&[u8]>) -> bool {
        match self {
            Self::Intset(ints) => {
                ints.prefetch();
                false
            }
            Self::Listpack(pack) => pack.prefetch_search(depth, member),
            Self::Expiring(pack) => pack.as_listpack().prefetch_search(depth, member),
            Self::Table(members) => members.prefetch(depth, member),
        }
    }

    /// Returns the name that `OBJECT ENCODING` reports.
    pub fn encoding(&self) -> &'static str {
        match self {
            Self::Intset(_) => "intset",
            Self::Listpack(_) => "listpack",
            Self::Expiring(_) | Self::Table(_) => "hashtable",
        }
    }

    /// Returns the heap usage in bytes. For a large set, it is estimated from `samples` members (0
    /// for all).
    pub fn heap_bytes(&self, samples: usize) -> usize {
        match self {
            Self::Intset(ints) => ints.heap_bytes(),
            Self::Listpack(pack) => pack.heap_bytes(),
            Self::Expiring(pack) => pack.as_listpack().heap_bytes(),
            Self::Table(members) => members.heap_bytes(samples),
        }
    }

    /// Returns the approximate number of allocations that dropping the set frees.
    pub fn free_effort(&self) -> usize {
        if let Self::Table(members) = self { members.len() } else { 1 }
    }

    /// Chooses the encoding before adding `count` members, starting with `first`. This is only a
    /// hint, but it is visible in the encoding: Valkey does the same for the arguments of one
    /// `SADD`.
    pub fn convert_for_size_hint(&mut self, first: &[u8], count: usize, limits: &SetLimits) {
        if self.is_empty() && !self.is_undo_log_active() {
            *self = match canonical_int(first) {
                Some(_) if count <= limits.intset_entries => Self::default(),
                _ if count <= limits.listpack_entries => Self::Listpack(Listpack::new()),
                _ => Self::Table(Box::default()),
            };
        }
        let limit = match self {
            Self::Intset(_) => limits.intset_entries,
            Self::Listpack(_) | Self::Expiring(_) => limits.listpack_entries,
            Self::Table(_) => return,
        };
        if count > limit {
            self.convert_to_table();
        }
    }

    /// Reserves capacity for `count` members. Only affects a table that has not allocated yet.
    pub fn reserve(&mut self, count: usize) {
        if let Self::Table(members) = self {
            members.reserve(count);
        }
    }

    /// Adds a member. Returns `false` if it was already present.
    pub fn add(&mut self, member: &[u8], limits: &SetLimits) -> bool {
        match self {
            Self::Intset(_) => match canonical_int(member) {
                Some(int) => self.add_int(int, limits),
                None => {
                    self.convert_from_intset(member, limits);
                    self.add(member, limits)
                }
            },
            Self::Listpack(pack) => {
                let is_absent = pack.find(member, 0).is_none();
                if is_absent {
                    self.add_packed(member, limits);
                }
                is_absent
            }
            Self::Expiring(pack) => {
                let is_absent = pack.get(member).is_none();
                if is_absent {
                    self.put(member, None, limits);
                }
                is_absent
            }
            Self::Table(members) => {
                let hash = hash_bytes(member);
                let is_absent = members.find(hash, member).is_none();
                if is_absent {
                    members.insert(hash, Member::new(member));
                }
                is_absent
            }
        }
    }

    /// Adds a member that is known to be absent from a listpack set, converting to a table if
    /// necessary.
    fn add_packed(&mut self, member: &[u8], limits: &SetLimits) {
        match self {
            Self::Listpack(pack)
                if fits_listpack(pack.len(), pack.bytes(), member.len(), limits) =>
            {
                pack.push_back(member);
            }
            _ => self.convert_to_table().insert(hash_bytes(member), Member::new(member)),
        }
    }

    /// Adds a member of another set that is known to be absent from this one.
    pub fn add_distinct(&mut self, member: Value<'_>, limits: &SetLimits) {
        if matches!(self, Self::Listpack(_)) {
            self.add_packed(member.bytes(&mut itoa::Buffer::new()), limits);
        } else {
            self.add_value(member, limits);
        }
    }

    /// Adds a member of another set. Returns `false` if it was already present.
    pub fn add_value(&mut self, member: Value<'_>, limits: &SetLimits) -> bool {
        match member {
            Value::Int(int) if matches!(self, Self::Intset(_)) => self.add_int(int, limits),
            _ => self.add(member.bytes(&mut itoa::Buffer::new()), limits),
        }
    }

    fn add_int(&mut self, int: i64, limits: &SetLimits) -> bool {
        let Self::Intset(ints) = self else {
            return self.add(itoa::Buffer::new().format(int).as_bytes(), limits);
        };
        let added = ints.insert(int);
        if added && ints.len() > limits.intset_entries {
            self.convert_to_table();
        }
        added
    }

    /// Converts an intset to an encoding that can hold the non-integer `member`.
    fn convert_from_intset(&mut self, member: &[u8], limits: &SetLimits) {
        let Self::Intset(ints) = self else { return };
        let digits = |int: Option<i64>| int.map_or(0, |int| Value::Int(int).len());
        let longest = digits(ints.min()).max(digits(ints.max())).max(member.len());
        if fits_listpack(ints.len(), 0, longest, limits) {
            let mut pack = listpack::Builder::new();
            ints.iter().for_each(|int| pack.push_int(int));
            *self = Self::Listpack(pack.finish());
        } else {
            self.convert_to_table();
        }
    }

    /// Converts a newly built set to an intset if it fits. Does nothing while the undo log is
    /// active. Valkey does this only for the result of `SINTERSTORE`.
    pub fn try_convert_to_intset(&mut self, limits: &SetLimits) {
        let is_fixed = matches!(self, Self::Intset(_)) || self.is_undo_log_active();
        if is_fixed || self.is_volatile() || self.len() > limits.intset_entries {
            return;
        }
        let int = |member: Value<'_>| match member {
            Value::Int(int) => Some(int),
            Value::Str(bytes) => canonical_int(bytes),
        };
        if let Some(ints) = self.iter().map(int).collect::<Option<Intset>>() {
            *self = Self::Intset(ints);
        }
    }

    fn convert_to_table(&mut self) -> &mut ElementTable<Member> {
        if !matches!(self, Self::Table(_)) {
            let mut members = Box::<ElementTable<Member>>::default();
            let mut digits = itoa::Buffer::new();
            for (member, expiry) in self.entries() {
                let bytes = member.bytes(&mut digits);
                members.insert(hash_bytes(bytes), Member::with_expiry(bytes, expiry));
            }
            *self = Self::Table(members);
        }
        match self {
            Self::Table(members) => members,
            _ => unreachable!("converted above"),
        }
    }

    /// Removes a member. Returns `false` if it was not present.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Self::Intset(ints) => canonical_int(member).is_some_and(|int| ints.remove(int)),
            Self::Listpack(pack) => match pack.find(member, 0) {
                Some(at) => {
                    pack.remove(at);
                    true
                }
                None => false,
            },
            Self::Expiring(pack) => pack.remove(member, 0),
            Self::Table(members) => members.remove(hash_bytes(member), member),
        }
    }

    pub fn contains(&self, member: &[u8]) -> bool {
        match self {
            Self::Intset(ints) => canonical_int(member).is_some_and(|int| ints.contains(int)),
            Self::Listpack(pack) => pack.find(member, 0).is_some(),
            Self::Expiring(pack) => pack.get(member).is_some(),
            Self::Table(members) => members.find(hash_bytes(member), member).is_some(),
        }
    }

    /// Returns `true` if this set contains a member of another set.
    pub fn contains_value(&self, member: Value<'_>) -> bool {
        match (self, member) {
            (Self::Intset(ints), Value::Int(int)) => ints.contains(int),
            _ => self.contains(member.bytes(&mut itoa::Buffer::new())),
        }
    }

    pub fn iter(&self) -> Iter<'_> {
        match self {
            Self::Intset(ints) => Iter::Intset(ints, 0),
            Self::Listpack(pack) => Iter::Listpack(pack.iter()),
            Self::Expiring(pack) => Iter::Expiring(pack.iter()),
            Self::Table(members) => Iter::Table(members.iter()),
        }
    }

    /// Returns a uniformly random member that has not expired at `now_ms`.
    fn random<R: RngCore + ?Sized>(&self, now_ms: u64, rng: &mut R) -> Option<Value<'_>> {
        if self.is_empty() {
            return None;
        }
        match self {
            Self::Intset(ints) => ints.get(rng.random_range(0..ints.len())).map(Value::Int),
            Self::Listpack(pack) => pack.get(rng.random_range(0..pack.len()) as isize),
            Self::Expiring(pack) => pack.random(now_ms, rng).map(|(member, ..)| member),
            Self::Table(members) => members.random(now_ms, rng).map(|it| Value::Str(it.key())),
        }
    }

    /// Removes and returns a uniformly random member.
    pub fn pop<R: RngCore + ?Sized>(&mut self, rng: &mut R) -> Option<Vec<u8>> {
        let member = self.random(0, rng)?.to_vec();
        self.remove(&member);
        Some(member)
    }

    /// Removes a uniformly random sample of up to `count` members, and passes them to `visit`.
    pub fn pop_many(
        &mut self,
        mut count: usize,
        rng: &mut impl RngCore,
        mut visit: impl FnMut(&[u8]),
    ) {
        /// For more members, one pass over a listpack is faster than a search for each.
        const SEARCHES_MAX: usize = 8;
        let (Self::Listpack(pack), true) = (&*self, count > SEARCHES_MAX) else {
            return (0..count).map_while(|_| self.pop(rng)).for_each(|member| visit(&member));
        };
        let mut kept = listpack::Builder::with_capacity(pack.bytes());
        for (member, remaining) in pack.iter().zip((1..=pack.len()).rev()) {
            if rng.random_range(0..remaining) < count {
                count -= 1;
                visit(member.bytes(&mut itoa::Buffer::new()));
            } else {
                kept.push_value(member);
            }
        }
        *self = Self::Listpack(kept.finish());
    }

    // --- rollback -------------------------------------------------------------------------------

    /// Starts recording undo information. Returns `false` for a small set, which the caller must
    /// copy instead. If the set is already recording, does nothing and returns `true`.
    pub fn start_recording(&mut self) -> bool {
        let Self::Table(members) = self else { return false };
        members.start_recording();
        true
    }

    /// Returns `true` if changes are being recorded.
    pub fn is_recording(&self) -> bool {
        matches!(self, Self::Table(members) if members.is_recording())
    }

    /// Returns `true` while recording or during a snapshot, when the encoding must not change.
    fn is_undo_log_active(&self) -> bool {
        matches!(self, Self::Table(members) if members.is_observed())
    }

    /// Keeps the changes and discards the undo log.
    pub fn commit(&mut self) {
        if let Self::Table(members) = self {
            members.commit();
        }
    }

    /// Reverts all changes since [`Set::start_recording`].
    pub fn rollback(&mut self) {
        if let Self::Table(members) = self {
            members.rollback();
        }
    }

    // --- defragmentation ------------------------------------------------------------------------

    /// Runs one step of defragmentation. Returns `true` if the set is complete.
    pub fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut Cursor) -> bool {
        match self {
            Self::Intset(ints) => ints.defragment(defrag),
            Self::Listpack(pack) => pack.defragment(defrag),
            Self::Expiring(pack) => pack.defragment(defrag),
            Self::Table(members) => return members.defragment(defrag, cursor),
        }
        true
    }
}

impl IncrementalSnapshot for Set {
    fn is_large(&self) -> bool {
        matches!(self, Self::Table(members) if members.is_large())
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        if let Self::Table(members) = self {
            members.start_snapshot(sink);
        }
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        if let Self::Table(members) = self { members.snapshot_sink() } else { None }
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        if let Self::Table(members) = self { members.snapshot_step(count) } else { true }
    }

    fn end_snapshot(&mut self) {
        if let Self::Table(members) = self {
            members.end_snapshot();
        }
    }
}

/// Returns `true` if a listpack of `len` entries and `bytes` bytes can take another member.
fn fits_listpack(len: usize, bytes: usize, member_len: usize, limits: &SetLimits) -> bool {
    len < limits.listpack_entries
        && member_len <= limits.listpack_value
        && bytes.saturating_add(member_len) < listpack::BYTES_MAX
}

impl<V: AsRef<[u8]>> FromIterator<V> for Set {
    /// Uses the default limits.
    fn from_iter<I: IntoIterator<Item = V>>(members: I) -> Self {
        let mut set = Self::new();
        for member in members {
            set.add(member.as_ref(), &SetLimits::default());
        }
        set
    }
}

impl<'a> IntoIterator for &'a Set {
    type Item = Value<'a>;
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

/// An iterator over the members of a set. The compact encodings yield integers as `Value::Int`.
pub enum Iter<'a> {
    Intset(&'a Intset, usize),
    Listpack(listpack::Iter<'a>),
    Expiring(PackIter<'a, false>),
    Table(table::Iter<'a, Member>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = Value<'a>;

    #[inline]
    fn next(&mut self) -> Option<Value<'a>> {
        match self {
            Self::Intset(ints, at) => {
                *at += 1;
                ints.get(*at - 1).map(Value::Int)
            }
            Self::Listpack(entries) => entries.next(),
            Self::Expiring(items) => items.next().map(|(member, ..)| member),
            Self::Table(members) => members.next().map(|member| Value::Str(member.key())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn members(set: &Set) -> BTreeSet<Vec<u8>> {
        set.iter().map(Value::to_vec).collect()
    }

    fn numbers(range: std::ops::Range<i64>) -> Vec<String> {
        range.map(|n| n.to_string()).collect()
    }

    /// Adds `before` and then `added`, each as one `SADD`, and checks the resulting encoding.
    fn check_encoding(before: &[String], added: &[String], expected: &str) {
        let (mut set, limits) = (Set::new(), SetLimits::default());
        for group in [before, added] {
            if let Some(first) = group.first() {
                set.convert_for_size_hint(first.as_bytes(), group.len(), &limits);
            }
            group.iter().for_each(|m| assert!(set.add(m.as_bytes(), &limits)));
        }
        let lens = (before.len(), added.len());
        assert_eq!(set.encoding(), expected, "{lens:?} members, {:?} first", added.first());
        let all: BTreeSet<_> = before.iter().chain(added).map(|m| m.clone().into_bytes()).collect();
        assert_eq!(members(&set), all);
    }

    #[test]
    fn encoding_thresholds_match_valkey() {
        let text = |s: &str| vec![s.to_owned()];
        check_encoding(&[], &numbers(0..512), "intset");
        check_encoding(&[], &numbers(0..513), "hashtable");
        check_encoding(&numbers(0..512), &numbers(512..513), "hashtable");
        check_encoding(&numbers(0..127), &text("a"), "listpack");
        check_encoding(&numbers(0..128), &text("a"), "hashtable");
        check_encoding(&text("a"), &numbers(0..127), "listpack");
        check_encoding(&text("a"), &numbers(0..128), "hashtable");
        check_encoding(&numbers(0..2), &[format!("{:064}", 0)], "listpack");
        check_encoding(&numbers(0..2), &[format!("{:065}", 0)], "hashtable");
        check_encoding(&text("a"), &[format!("{:065}", 0)], "hashtable");
        check_encoding(&[], &text("01"), "listpack");
        check_encoding(&[], &text("-9223372036854775808"), "intset");
        check_encoding(&[], &text("9223372036854775808"), "listpack");
    }

    #[test]
    fn conversion_back_to_intset_is_explicit() {
        let limits = SetLimits::default();
        for (mut members, expected) in [(numbers(0..512), "intset"), (numbers(0..513), "hashtable")]
        {
            members.push("a".to_owned());
            let mut set: Set = members.iter().collect();
            assert!(set.remove(b"a"));
            assert_eq!(set.encoding(), "hashtable");
            set.try_convert_to_intset(&limits);
            assert_eq!((set.encoding(), set.len()), (expected, members.len() - 1));
        }
    }

    #[test]
    fn sampling_is_uniform_in_every_encoding() {
        let seed = rand::random();
        let mut rng = StdRng::seed_from_u64(seed);
        let words = |n| numbers(0..n).into_iter().map(|n| format!("w{n}")).collect::<Set>();
        for set in [numbers(0..50).into_iter().collect::<Set>(), words(50), words(400)] {
            let len = set.len();
            for count in [0, 1, 10, len - 1, len, len + 5] {
                let sample = set.live(0).sample(count, &mut rng);
                let distinct: BTreeSet<_> = sample.iter().map(|v| v.to_vec()).collect();
                assert_eq!((sample.len(), distinct.len()), (count.min(len), count.min(len)));
                assert!(distinct.iter().all(|member| set.contains(member)));
            }
            let mut drawn = std::collections::HashMap::new();
            for _ in 0..len * 50 {
                *drawn.entry(set.random(0, &mut rng).unwrap().to_vec()).or_insert(0) += 1;
                for member in set.live(0).sample(len / 10, &mut rng) {
                    *drawn.entry(member.to_vec()).or_insert(0) += 1;
                }
            }
            for _ in 0..len * 2 {
                let add = |member: &[u8]| *drawn.entry(member.to_vec()).or_insert(0) += 1;
                set.clone().pop_many(25, &mut rng, add);
            }
            let expected = 50.0 * (2.0 + (len / 10) as f64);
            let spread = 6.0 * expected.sqrt();
            for (member, times) in &drawn {
                let deviation = (f64::from(*times) - expected).abs();
                assert!(deviation < spread, "seed {seed}, {}: {member:?} {times}", set.encoding());
            }
            let (mut remaining, mut popped) = (set.clone(), BTreeSet::new());
            remaining.pop_many(20, &mut rng, |member| assert!(popped.insert(member.to_vec())));
            assert_eq!((popped.len(), remaining.len()), (20, len - 20));
            while let Some(member) = remaining.pop(&mut rng) {
                assert!(popped.insert(member));
            }
            assert_eq!(popped, members(&set));
        }
    }

    #[test]
    fn scan_of_a_large_set_is_incremental() {
        let big: Set = numbers(0..10_000).into_iter().collect();
        let (mut cursor, mut seen, mut calls) = (0, BTreeSet::new(), 0);
        loop {
            let mut visited = 0;
            cursor = big.live(0).scan(cursor, 10, |member| {
                seen.insert(member.to_vec());
                visited += 1;
            });
            assert!(visited < 100);
            calls += 1;
            if cursor == 0 {
                break;
            }
        }
        assert!(calls > 100);
        assert_eq!(seen.len(), 10_000);
    }

    #[test]
    fn large_set_has_low_memory_overhead() {
        let set: Set = (0..100_000).map(|n| format!("member:{n:09}")).collect();
        let bytes_per_member = set.heap_bytes(0) as f64 / 100_000.0;
        assert!(bytes_per_member < 44.0, "{bytes_per_member} bytes per 16-byte member");
        let estimate = set.heap_bytes(5) as f64 / 100_000.0;
        assert!((bytes_per_member - estimate).abs() < 1.0);
    }

    proptest! {
        /// A set holds the same members as a plain set, for any limits.
        #[test]
        fn set_matches_a_btree_set(
            ops in vec((any::<bool>(), prop_oneof!["[a-c]{0,3}", "-?[0-9]{1,3}", "x{60,70}"]), 0..200),
            intset_entries in 0usize..40,
            listpack_entries in 0usize..40,
        ) {
            let limits = SetLimits { intset_entries, listpack_entries, listpack_value: 64 };
            let (mut set, mut model) = (Set::new(), BTreeSet::new());
            for (add, member) in ops {
                let bytes = member.as_bytes();
                prop_assert_eq!(set.contains(bytes), model.contains(bytes));
                if add {
                    prop_assert_eq!(set.add(bytes, &limits), model.insert(bytes.to_vec()));
                } else {
                    prop_assert_eq!(set.remove(bytes), model.remove(bytes));
                }
                prop_assert_eq!(set.len(), model.len());
            }
            prop_assert_eq!(members(&set), model.clone());
            let mut copy = Set::new();
            set.iter().for_each(|member| assert!(copy.add_value(member, &limits)));
            prop_assert!(copy.iter().all(|member| set.contains_value(member)));
            prop_assert_eq!(members(&copy), model);
        }

        /// A set matches the model while recording and after a commit. A rollback restores its
        /// previous contents.
        #[test]
        fn commit_keeps_and_rollback_reverts_changes(
            start in vec("[a-c]{0,3}", 2..60),
            ops in vec((0..5, prop_oneof!["[a-c]{0,3}", "-?[0-9]{1,3}", "x{60,70}"]), 0..100),
            seed in any::<u64>(),
        ) {
            let mut rng = StdRng::seed_from_u64(seed);
            let limits = SetLimits { intset_entries: 9, listpack_entries: 1, listpack_value: 64 };
            let mut set = Set::new();
            start.iter().for_each(|member| _ = set.add(member.as_bytes(), &limits));
            prop_assume!(set.start_recording());
            let old = members(&set);
            for should_roll_back in [true, false] {
                prop_assert!(set.start_recording() && set.is_recording() && !set.clone().is_recording());
                let mut model = old.clone();
                for (kind, member) in &ops {
                    let member = member.as_bytes();
                    match kind {
                        0 => prop_assert_eq!(set.remove(member), model.remove(member)),
                        1 => {
                            let popped = set.pop(&mut rng);
                            prop_assert!(popped.is_none_or(|member| model.remove(&member)));
                        }
                        4 => {
                            set.put(member, Some(9), &limits);
                            model.insert(member.to_vec());
                        }
                        _ => {
                            set.convert_for_size_hint(member, 1, &limits);
                            prop_assert_eq!(set.add(member, &limits), model.insert(member.to_vec()));
                        }
                    }
                }
                set.try_convert_to_intset(&limits);
                prop_assert_eq!(members(&set), model);
                if should_roll_back {
                    set.rollback();
                    prop_assert!(!set.is_volatile());
                    prop_assert_eq!((members(&set), set.len()), (old.clone(), old.len()));
                } else {
                    set.commit();
                }
                prop_assert!(!set.is_recording());
                prop_assert_eq!(set.encoding(), "hashtable");
            }
        }
    }
}
