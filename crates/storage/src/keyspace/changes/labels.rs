//! The index that finds keys by the labels of their values.
//!
//! Each [`Db`](crate::keyspace::Db) has its own index, which `indexes.rs` keeps up to date. It
//! keeps the labels of a value that moves to the SSD tier.
//!
//! A value that is already cold when its entry is inserted, by `MOVE` or from a checkpoint, has
//! unknown labels. They are indexed when the value is loaded, at the latest by the next search.

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasherDefault;

use tsubame_types::table::{Pointer, hash_bytes};

use super::blocked::IdentityHasher;
use crate::key::{Key, KeyId};
use crate::keyspace::layout::shard_data::ShardData;
use crate::keyspace::view::Keyspace;
use crate::object::Labels;
use crate::object::entry::Entry;
use crate::object::obj::{Obj, ObjType};
use crate::tier::ColdReadError;

/// The number of cold values that a search reads at once to learn their labels.
const LOAD_BATCH_KEYS: usize = 32;

/// The name of a key, and the labels of its value.
type LabeledKey = (Box<[u8]>, Labels);

/// The labeled keys of one database in one shard. Keys are identified by hash; collisions of a
/// keyed 64-bit hash are negligible.
#[derive(Default)]
pub(crate) struct LabelIndex(Option<Box<Postings>>);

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

impl ShardData {
    /// Returns `true` if the key has a type with labels in any database.
    pub(crate) fn has_labeled_type(&self, key: KeyId) -> bool {
        let mut entries = self.dbs().values().filter_map(|db| db.find_hash(key.slot, key.hash));
        entries.any(|entry| has_labeled_type(&entry))
    }
}

impl LabelIndex {
    /// Returns about the memory that the postings of an entry take, with the free space of the maps.
    pub(crate) fn bytes_for(entry: &Entry) -> usize {
        const KEY_BYTES: usize = 92;
        const LABEL_BYTES: usize = 44;
        let labels = has_labeled_type(entry).then(|| labels_of(entry)).flatten();
        labels.filter(|it| !it.is_empty()).map_or(0, |labels| {
            KEY_BYTES + entry.key_bytes().len() + LABEL_BYTES * label_hashes(&labels).count()
        })
    }

    /// Indexes an entry, or updates its postings.
    #[inline]
    pub(crate) fn on_insert(&mut self, hash: u64, entry: &Entry) {
        if has_labeled_type(entry) {
            self.update(hash, entry);
        }
    }

    #[inline]
    pub(crate) fn on_remove(&mut self, entry: &Entry) {
        if self.0.is_some() && has_labeled_type(entry) {
            self.remove(entry.hash());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn update(&mut self, hash: u64, entry: &Entry) {
        let labels = labels_of(entry);
        let indexed = self.0.as_mut().and_then(|postings| postings.keys.get_mut(&hash));
        if let (Some((_, old)), Some(new)) = (indexed, &labels)
            && !new.is_empty()
            && old == new
        {
            // Share the bytes with the value again after it has been loaded.
            return old.clone_from(new);
        }
        self.remove(hash);
        if labels.as_ref().is_none_or(|labels| !labels.is_empty()) {
            let (postings, labels) = (self.0.get_or_insert_default(), labels.unwrap_or_default());
            for label in label_hashes(&labels) {
                let is_new = postings.by_label.insert((label, hash));
                *postings.counts.entry(label).or_default() += usize::from(is_new);
            }
            postings.keys.insert(hash, (entry.key_bytes().into(), labels));
        }
    }

    fn remove(&mut self, hash: u64) {
        let Some(postings) = &mut self.0 else { return };
        let Some((_, labels)) = postings.keys.remove(&hash) else { return };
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
    /// Returns the visible keys whose labels satisfy `matches`, ordered by name. The caller holds
    /// the global barrier, and [`Keyspace::has_locked_series`] is `false`.
    ///
    /// Each item of `required` is a name and its possible values, and must hold for every match.
    /// Keys without labels are never returned.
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
            let is_match =
                |(name, labels): &&LabeledKey| matches(labels) && self.is_visible(&Key::new(name));
            found.extend(candidates.filter(is_match).cloned());
        }
        found.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Ok(found)
    }

    /// Returns `false` for a key that has expired or belongs to a hidden slot.
    fn is_visible(&self, key: &Key<'_>) -> bool {
        debug_assert!(
            self.db_for_key(self.db, key).find(key).is_some_and(|it| has_labeled_type(&it)),
            "the label index has a stale entry"
        );
        self.peek_shared(key).is_some() && !self.store.is_slot_hidden(key.slot)
    }

    fn all_postings(&self) -> impl Iterator<Item = &Postings> {
        let shards = (0..self.store.shards.count()).map(|index| self.shard(index));
        shards.filter_map(|shard| shard.db(self.db).indexes.labels.0.as_deref())
    }

    fn load_unknown_labels(&mut self) -> Result<(), ColdReadError> {
        if self.store.tier.is_none() {
            return Ok(());
        }
        let mut names: Vec<Box<[u8]>> = Vec::new();
        for postings in self.all_postings().filter(|it| it.counts.contains_key(&UNKNOWN)) {
            names.extend(postings.keys_with(UNKNOWN).map(|hash| postings.keys[&hash].0.clone()));
        }
        names.retain(|name| self.is_visible(&Key::new(name)));
        for batch in names.chunks(LOAD_BATCH_KEYS) {
            self.load_values(false, |load| batch.iter().for_each(|name| load(name)))?;
            batch.iter().for_each(|name| self.unload_value(&Key::new(name)));
        }
        Ok(())
    }
}

#[inline]
pub(crate) fn has_labeled_type(entry: &Entry) -> bool {
    matches!(entry.kind(), ObjType::Extension(descriptor) if descriptor.has_labels)
}

/// Returns a number that changes with the labels of a resident value, or `None` if its type has
/// none. It is their address, which cannot be reused while the index shares them.
pub(crate) fn label_version(entry: &Entry) -> Option<usize> {
    let Some(Obj::Extension(value)) = entry.obj() else { return None };
    Some(value.labels()?.0.as_ref().map_or(0, |bytes| bytes.as_ptr().addr()))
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
