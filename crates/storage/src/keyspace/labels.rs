//! Labels of values, and the index that finds keys by them.
//!
//! Each [`Db`](super::Db) has its own index, which it updates when it inserts or removes an entry.
//! The index therefore follows expiry, eviction, renaming, rollback, loading and `SWAPDB` without
//! code of its own. It keeps the labels of a value that moves to the SSD tier.
//!
//! A value that is already cold when its entry is inserted, by `MOVE` or from a checkpoint, has
//! unknown labels. They are indexed when the value is loaded, at the latest by the next search.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use tsubame_types::table::hash_bytes;

use super::blocked::IdentityHasher;
use super::entry::Entry;
use super::key::{Key, KeyId};
use super::obj::{Obj, ObjType};
use super::shard_data::ShardData;
use super::view::Keyspace;
use crate::tier::ColdReadError;

/// The number of cold values that a search reads at once to learn their labels.
const LOAD_BATCH_KEYS: usize = 32;

/// An immutable list of names and values, in which a name may repeat. A clone shares the bytes.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Labels(Option<Arc<[u8]>>);

impl Labels {
    /// Each string is stored after its length in LEB128.
    pub fn new<'a>(pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut bytes = Vec::new();
        for text in pairs.flat_map(<[_; 2]>::from) {
            let mut len = text.len();
            while len >= 0x80 {
                bytes.push(len as u8 | 0x80);
                len >>= 7;
            }
            bytes.push(len as u8);
            bytes.extend_from_slice(text);
        }
        Self((!bytes.is_empty()).then(|| bytes.into()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = self.0.as_deref().unwrap_or_default();
        let mut next = move || {
            let digits = rest.split_off(..=rest.iter().position(|byte| *byte < 0x80)?)?;
            rest.split_off(..digits.iter().rfold(0, |len, it| len << 7 | usize::from(it & 0x7f)))
        };
        std::iter::from_fn(move || Some((next()?, next()?)))
    }

    /// Returns the first value of a label.
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter().find(|label| label.0 == name).map(|label| label.1)
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |bytes| 2 * size_of::<usize>() + bytes.len())
    }
}

/// The name of a key, and the labels of its value.
type LabeledKey = (Box<[u8]>, Labels);

/// The labeled keys of one database in one shard. Keys are identified by hash; collisions of a
/// keyed 64-bit hash are negligible.
#[derive(Default)]
pub(super) struct LabelIndex(Option<Box<Postings>>);

#[derive(Default)]
struct Postings {
    /// The name and the labels of each key. The labels are empty if they are unknown.
    keys: HashMap<u64, LabeledKey, BuildHasherDefault<IdentityHasher>>,
    /// The hash of each label with the hash of each key that has it.
    by_label: BTreeSet<(u64, u64)>,
    /// The number of keys with each label. A search skips most shards after one lookup here.
    counts: HashMap<u64, usize, BuildHasherDefault<IdentityHasher>>,
}

/// Stands for the hash of a label in the postings of keys whose labels are unknown.
const UNKNOWN: u64 = 0;

thread_local! {
    static HAS_REMOVED: Cell<bool> = const { Cell::new(false) };
}

/// Returns `true` if this thread has removed a key from an index since the last call. A transaction
/// calls it when it starts.
#[inline]
pub fn take_label_removal() -> bool {
    HAS_REMOVED.replace(false)
}

impl ShardData {
    /// Returns `true` if an index has the key, or its value has a type with labels.
    pub(super) fn may_have_labels(&self, key: KeyId) -> bool {
        self.dbs().values().any(|db| {
            db.label_index.0.as_ref().is_some_and(|postings| postings.keys.contains_key(&key.hash))
                || db
                    .find_hash(key.slot, key.hash)
                    .is_some_and(|it| it.kind().descriptor().has_labels)
        })
    }
}

impl LabelIndex {
    #[inline]
    pub(super) fn on_insert(&mut self, key: &Key<'_>, entry: &Entry) {
        if matches!(entry.kind(), ObjType::Extension(descriptor) if descriptor.has_labels) {
            self.update(key, labels_of(entry));
        }
    }

    /// Removes a key, whose hash is computed only if the index has keys.
    #[inline]
    pub(super) fn on_remove(&mut self, hash: impl FnOnce() -> u64) {
        if self.0.is_some() {
            self.remove(hash());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Sets the labels of a key. `None` means that they are unknown.
    fn update(&mut self, key: &Key<'_>, labels: Option<Labels>) {
        let indexed = self.0.as_mut().and_then(|postings| postings.keys.get_mut(&key.hash));
        if let (Some((_, old)), Some(new)) = (indexed, &labels)
            && !new.is_empty()
            && old == new
        {
            // Share the bytes with the value again after it has been loaded.
            return old.clone_from(new);
        }
        self.remove(key.hash);
        if labels.as_ref().is_none_or(|labels| !labels.is_empty()) {
            let (postings, labels) = (self.0.get_or_insert_default(), labels.unwrap_or_default());
            for label in label_hashes(&labels) {
                let is_new = postings.by_label.insert((label, key.hash));
                *postings.counts.entry(label).or_default() += usize::from(is_new);
            }
            postings.keys.insert(key.hash, (key.bytes.into(), labels));
        }
    }

    fn remove(&mut self, hash: u64) {
        let Some(postings) = &mut self.0 else { return };
        let Some((_, labels)) = postings.keys.remove(&hash) else { return };
        HAS_REMOVED.set(true);
        for label in label_hashes(&labels) {
            if postings.by_label.remove(&(label, hash))
                && let Some(count @ 2..) = postings.counts.remove(&label)
            {
                postings.counts.insert(label, count - 1);
            }
        }
        if postings.keys.is_empty() {
            self.0 = None;
        } else if postings.keys.len() * 8 < postings.keys.capacity() {
            postings.keys.shrink_to_fit();
            postings.counts.shrink_to_fit();
        }
    }
}

impl Postings {
    fn keys_with(&self, label: u64) -> impl Iterator<Item = u64> {
        self.by_label.range((label, 0)..=(label, u64::MAX)).map(|(_, key)| *key)
    }

    /// Returns the keys that have one of the labels of the most selective clause. The cost is
    /// proportional to their number. Returns all keys if that is cheaper than the lookups.
    fn candidates(&self, clauses: &[Vec<u64>]) -> Vec<u64> {
        let (mut best, mut best_count) = (None, usize::MAX);
        for clause in clauses.iter().filter(|clause| clause.len() <= self.keys.len()) {
            match clause.iter().filter_map(|label| self.counts.get(label)).sum() {
                0 => return Vec::new(),
                count if count < best_count => (best, best_count) = (Some(clause), count),
                _ => {}
            }
        }
        let Some(best) = best else { return self.keys.keys().copied().collect() };
        let mut keys: Vec<u64> = best.iter().flat_map(|label| self.keys_with(*label)).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

impl Keyspace<'_> {
    /// Updates the index after the labels of a value have changed, or the value has been loaded.
    pub fn index_labels(&mut self, key: &Key<'_>) {
        let db = self.db_for_key_mut(self.db, key);
        let has_labels = |kind: ObjType| kind.descriptor().has_labels;
        let entry = db.find(key).filter(|entry| has_labels(entry.kind()));
        if let Some(labels) = entry.and_then(|entry| labels_of(&entry)) {
            db.label_index.update(key, Some(labels));
        }
    }

    /// Returns the visible keys whose labels satisfy `matches`, ordered by name. The caller holds
    /// the global barrier, and [`Keyspace::has_locked_series`] is `false`.
    ///
    /// Each item of `required` is a name and its possible values, and must hold for every match.
    /// There must be at least one item.
    pub fn find_by_labels<'a>(
        &mut self,
        required: impl Iterator<Item = (&'a [u8], &'a [&'a [u8]])>,
        matches: impl Fn(&Labels) -> bool,
    ) -> Result<Vec<LabeledKey>, ColdReadError> {
        self.load_unknown_labels()?;
        let hashes = |(name, values): (_, &[&[u8]])| {
            values.iter().map(|value| label_hash(name, value)).collect()
        };
        let (clauses, mut found): (Vec<Vec<u64>>, _) = (required.map(hashes).collect(), Vec::new());
        for postings in self.all_postings() {
            let candidates = postings.candidates(&clauses);
            let candidates = candidates.iter().map(|hash| &postings.keys[hash]);
            let is_match = |(name, labels): &&LabeledKey| {
                matches(labels) && self.is_labeled_and_visible(&Key::new(name))
            };
            found.extend(candidates.filter(is_match).cloned());
        }
        found.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Ok(found)
    }

    /// A command such as `SET` can replace a value within its entry, which the index does not see.
    fn is_labeled_and_visible(&self, key: &Key<'_>) -> bool {
        self.peek_shared(key).is_some_and(|found| found.kind().descriptor().has_labels)
            && !self.store.is_slot_hidden(key.slot)
    }

    fn all_postings(&self) -> impl Iterator<Item = &Postings> {
        let shards = (0..self.store.shards.count()).map(|index| self.shard(index));
        shards.filter_map(|shard| shard.db(self.db).label_index.0.as_deref())
    }

    fn load_unknown_labels(&mut self) -> Result<(), ColdReadError> {
        if self.store.tier.is_none() {
            return Ok(());
        }
        let mut names: Vec<Box<[u8]>> = Vec::new();
        for postings in self.all_postings().filter(|it| it.counts.contains_key(&UNKNOWN)) {
            names.extend(postings.keys_with(UNKNOWN).map(|hash| postings.keys[&hash].0.clone()));
        }
        names.retain(|name| self.is_labeled_and_visible(&Key::new(name)));
        for batch in names.chunks(LOAD_BATCH_KEYS) {
            self.load_values(false, |load| batch.iter().for_each(|name| load(name)))?;
            batch.iter().for_each(|name| self.unload_value(&Key::new(name)));
        }
        Ok(())
    }
}

/// Returns the labels of an entry, or `None` if its value is cold.
fn labels_of(entry: &Entry) -> Option<Labels> {
    match entry.obj() {
        _ if entry.is_stub() => None,
        Some(Obj::Extension(value)) => Some(value.labels().cloned().unwrap_or_default()),
        _ => Some(Labels::default()),
    }
}

/// Returns the hashes under which a key with these labels is posted.
fn label_hashes(labels: &Labels) -> impl Iterator<Item = u64> {
    let unknown = labels.is_empty().then_some(UNKNOWN);
    labels.iter().map(|(name, value)| label_hash(name, value)).chain(unknown)
}

fn label_hash(name: &[u8], value: &[u8]) -> u64 {
    (hash_bytes(name).rotate_left(1) ^ hash_bytes(value)).max(UNKNOWN + 1)
}
