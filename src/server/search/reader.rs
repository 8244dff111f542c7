//! Gives a running query the documents of its view, although writers continue.
//!
//! Every commit tells the readers of an index which keys it has changed. A query that needs such a
//! key starts again, and then has writers copy each document before they change it. If the copies
//! outgrow their limit, the next attempt makes the writers wait.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_search::{Definition, Name, Selection};
use tsubame_storage::keyspace::{DocumentReader, Entry, Store};
use xxhash_rust::xxh3::xxh3_64;

use super::queue::Change;
use super::stored::{Copier, JsonType};
use super::{Index, SearchIndexes, Stored};

/// A query that loads more documents may see some of them in a later state.
const EXACT_DOCUMENTS_MAX: usize = 10_000;

/// What an attempt of a query has loaded.
#[derive(Default)]
pub struct Loads {
    /// `None` until something is loaded.
    selection: Option<Selection>,
    key_hashes: HashSet<u64>,
}

pub struct Reader {
    json: JsonType,
    definition: Arc<Definition>,
    now_ms: u64,
    /// Those of the previous attempt. Their keys have room even if other changes fill the limit.
    expected: Loads,
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The view has been chosen. It has every earlier commit, and no later one.
    is_pinned: bool,
    /// The keys that have changed since the view or are changing, each with its copy if there is one.
    changed: HashMap<Name, Option<Stored>>,
    bytes: usize,
    memory: TemporaryMemory<kind::Search>,
    /// Only the expected keys are still recorded.
    is_full: bool,
}

/// Where a document is as it was in the view.
pub enum Version {
    Current,
    Copied(Stored),
    Lost,
}

/// Keeps a reader registered.
pub struct ReadGuard<'a> {
    pub reader: Arc<Reader>,
    index: Arc<Index>,
    store: &'a Store,
}

/// Delays new writes to the documents of an index until it is dropped. Its owner must not wait for a
/// device, a lock or another node.
pub struct WriteHold<'a> {
    indexes: &'a SearchIndexes,
    index: Arc<Index>,
}

impl Loads {
    pub fn add(&mut self, keys: &[&[u8]], selection: &Selection) {
        if self.selection.as_ref() != Some(selection) {
            self.selection = Some(
                self.selection.as_ref().map_or_else(|| selection.clone(), |it| it.union(selection)),
            );
        }
        if !self.is_large() {
            self.key_hashes.extend(keys.iter().map(|key| xxh3_64(key)));
        }
    }

    /// Returns `true` if the query need not be repeated for a document that has changed.
    pub fn is_large(&self) -> bool {
        self.key_hashes.len() > EXACT_DOCUMENTS_MAX
    }

    fn has(&self, key: &[u8]) -> bool {
        self.key_hashes.contains(&xxh3_64(key))
    }
}

impl SearchIndexes {
    /// Registers a reader, which must then get its view from [`Index::refresh_for`]. It keeps about
    /// `bytes_max` at most. Fields that expire up to `now_ms` are not copied.
    pub fn start_reading<'a>(
        &self,
        (index, store): (&Arc<Index>, &'a Store),
        mut expected: Loads,
        now_ms: u64,
        bytes_max: usize,
    ) -> ReadGuard<'a> {
        let (json, definition, state) = (self.json, index.definition(), Mutex::default());
        expected.selection = expected.selection.map(|it| it.union(definition.selection()));
        let reader = Arc::new(Reader { json, definition, now_ms, expected, bytes_max, state });
        // In this order, no copy misses the commit that outdates it.
        index.queue.lock().add_reader(reader.clone());
        if reader.expected.selection.is_some() {
            store.document_readers.add(reader.clone());
        }
        ReadGuard { reader, index: index.clone(), store }
    }

    pub fn hold_writes(&self, index: &Arc<Index>) -> WriteHold<'_> {
        index.write_holds.fetch_add(1, Ordering::SeqCst);
        self.backlogged.fetch_add(1, Ordering::SeqCst);
        WriteHold { indexes: self, index: index.clone() }
    }
}

impl Drop for WriteHold<'_> {
    fn drop(&mut self) {
        self.index.write_holds.fetch_sub(1, Ordering::SeqCst);
        self.indexes.backlogged.fetch_sub(1, Ordering::SeqCst);
        self.indexes.indexer.wake();
    }
}

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        if self.reader.expected.selection.is_some() {
            self.store.document_readers.remove(&*self.reader);
        }
        self.index.queue.lock().readers.retain(|it| !Arc::ptr_eq(it, &self.reader));
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.memory.set_after_free(0);
    }
}

impl Reader {
    /// Looks up some fields of keys whose shards are latched.
    pub fn versions(&self, keys: &[Name], selection: &Selection) -> Vec<Version> {
        let has_fields =
            self.expected.selection.as_ref().is_some_and(|it| it.union(selection) == *it);
        let state = self.state.lock();
        let version = |key: &Name| match state.changed.get(key) {
            Some(Some(stored)) if has_fields => Version::Copied(stored.clone()),
            None if self.tracks(&state, key) => Version::Current,
            _ => Version::Lost,
        };
        keys.iter().map(version).collect()
    }

    /// Returns `true` if it has wanted copies, and has run short of room for them.
    pub fn has_overflowed(&self) -> bool {
        self.expected.selection.is_some() && self.state.lock().is_full
    }

    /// The caller has locked the queue, and takes the view before it unlocks that.
    pub(super) fn pin(&self) {
        self.state.lock().is_pinned = true;
    }

    /// Records committed changes. If they are `held_back`, a view that is taken now lacks them.
    pub(super) fn record_commit(&self, changes: &[Change], are_held_back: bool) {
        let state = &mut *self.state.lock();
        for Change { key, .. } in changes {
            if state.is_pinned || are_held_back {
                self.record(state, key, || None);
            } else if let Some(outdated) = state.changed.remove(key) {
                state.bytes -= entry_bytes(key, outdated.as_ref());
            }
        }
    }

    fn tracks(&self, state: &State, key: &[u8]) -> bool {
        !state.is_full || self.expected.has(key)
    }

    fn record(&self, state: &mut State, key: &[u8], copy: impl FnOnce() -> Option<Stored>) {
        if self.tracks(state, key) && !state.changed.contains_key(key) {
            let stored = (state.bytes < self.bytes_max).then(copy).flatten();
            state.bytes += entry_bytes(key, stored.as_ref());
            state.is_full |= state.bytes > self.bytes_max / 2;
            // The allocator rounds a size up by at most a quarter.
            state.memory.set(state.bytes + state.bytes / 4);
            state.changed.insert(key.into(), stored);
        }
    }
}

impl DocumentReader for Reader {
    fn before_write(&self, entry: &Entry) {
        let (&Self { json, now_ms, .. }, key) = (self, entry.key_bytes());
        if let Some(selection) =
            self.expected.selection.as_ref().filter(|_| self.definition.covers(key))
        {
            let copier = Copier { json, key_type: self.definition.key_type, selection, now_ms };
            self.record(&mut self.state.lock(), key, || Some(copier.copy_entry(entry)));
        }
    }
}

fn entry_bytes(key: &[u8], stored: Option<&Stored>) -> usize {
    2 * size_of::<(Name, Stored)>() + key.len() + stored.map_or(0, Stored::bytes)
}
