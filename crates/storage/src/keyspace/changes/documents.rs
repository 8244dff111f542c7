//! Records which keys a section has changed, for the search indexes. They are outside the shards,
//! and read the new values when the section commits. See `docs/internals/search.md`.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use tsubame_base::protocol::OwnedArgs;

use crate::key::Key;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;

/// The only database that search indexes cover.
pub const SEARCH_DB: u16 = 0;

/// The changes to [`SEARCH_DB`] that the indexes have not received. The keyspace records them only if
/// [`Store::has_search_indexes`](crate::keyspace::Store::has_search_indexes) is set.
#[derive(Debug, Default)]
pub struct ChangedDocuments {
    /// A name can repeat. A rollback leaves its names here, because a scan may have missed them.
    pub keys: OwnedArgs,
    pub reset: Option<DatabaseReset>,
    /// Whether either of the above has anything.
    has_any: bool,
    /// The positions in `keys` that must not add an existing key to an index that has excluded it. Each
    /// range is for the index with an ID, or for all.
    hidden: Vec<(Range<usize>, Option<usize>)>,
    /// The length of `keys` at the start of the running transaction.
    undo_start: Option<usize>,
    /// The hashes of the first `hashed_count` names. Filled only while there are readers.
    hashes: HashSet<u64>,
    hashed_count: usize,
}

/// A running query that needs documents as they were when it started.
pub trait DocumentReader: Send + Sync {
    /// Receives the committed entry of a key that is about to change. Its shard is latched.
    fn before_write(&self, entry: &Entry);
}

/// The registered readers. Commands, expiry and eviction report to them. A reader must learn of any
/// other change from its commit.
#[derive(Default)]
pub struct DocumentReaders {
    has_any: AtomicBool,
    all: RwLock<Vec<Arc<dyn DocumentReader>>>,
}

impl DocumentReaders {
    #[inline]
    pub fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    pub fn add(&self, reader: Arc<dyn DocumentReader>) {
        let mut all = self.all.write();
        all.push(reader);
        self.has_any.store(true, Ordering::Relaxed);
    }

    pub fn remove(&self, reader: &dyn DocumentReader) {
        let mut all = self.all.write();
        all.retain(|it| !std::ptr::addr_eq(Arc::as_ptr(it), reader));
        self.has_any.store(!all.is_empty(), Ordering::Relaxed);
    }
}

/// A change to the whole database. A flush outweighs a swap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DatabaseReset {
    /// The indexes must be built again.
    Swapped,
    /// The indexes must be dropped.
    Flushed,
}

/// More capacity than this is not kept between sections.
const KEPT_BYTES_MAX: usize = 16 << 10;

impl ChangedDocuments {
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.has_any
    }

    pub fn push(&mut self, name: &[u8]) {
        let keys = self.keys.view();
        let last = keys.len().checked_sub(1).filter(|_| self.hidden.is_empty());
        if last.is_none_or(|last| keys.at(last) != name) {
            self.keys.push(name);
            self.has_any = true;
        }
    }

    /// Records a flush or a swap of the database.
    pub fn push_reset(&mut self, reset: DatabaseReset) {
        (self.reset, self.has_any) = (self.reset.max(Some(reset)), true);
    }

    /// Hides the names so far from a new index, whose ID this is.
    pub fn hide_from(&mut self, index_id: usize) {
        if self.has_any {
            self.hidden.push((0..self.keys.view().len(), Some(index_id)));
        }
    }

    pub fn has_hidden_names(&self) -> bool {
        !self.hidden.is_empty()
    }

    /// Returns all names, or with an ID those that are not hidden from that index.
    pub fn names(&self, index_id: Option<usize>) -> impl Iterator<Item = &[u8]> {
        let is_hidden = move |at: &usize| {
            let mut ranges = self.hidden.iter().filter(|it| it.1.is_none() || it.1 == index_id);
            index_id.is_some() && ranges.any(|it| it.0.contains(at))
        };
        let keys = self.keys.view();
        (0..keys.len()).filter(move |at| !is_hidden(at)).map(move |at| keys.at(at))
    }

    #[inline]
    pub(crate) fn begin_undo(&mut self) {
        self.undo_start = Some(if self.has_any { self.keys.view().len() } else { 0 });
    }

    pub(crate) fn roll_back(&mut self) {
        self.reset = None;
        if let Some(start) = self.undo_start.take().filter(|_| self.has_any) {
            self.hidden.push((start..self.keys.view().len(), None));
        }
    }

    fn contains(&mut self, key: &Key<'_>) -> bool {
        let names = self.keys.view();
        let first = std::mem::replace(&mut self.hashed_count, names.len());
        self.hashes.extend((first..names.len()).map(|at| Key::new(names.at(at)).hash));
        self.hashes.contains(&key.hash)
    }

    pub fn clear(&mut self) {
        match self.keys.heap_bytes() {
            ..=KEPT_BYTES_MAX => self.keys.clear(),
            _ => self.keys = OwnedArgs::default(),
        }
        self.hidden.clear();
        if std::mem::take(&mut self.hashed_count) > 0 {
            self.hashes = HashSet::new();
        }
        (self.reset, self.has_any, self.undo_start) = (None, false, None);
    }
}

impl Keyspace<'_> {
    /// Shows the [`DocumentReaders`] a key that is about to change, or the entry that has just been
    /// `removed` for it. Must precede the write hook.
    #[inline]
    pub fn before_document_write(&mut self, db: u16, key: &Key<'_>, removed: Option<&Entry>) {
        if self.store.document_readers.has_any() && db == SEARCH_DB {
            self.show_to_readers(key, removed);
        }
    }

    #[cold]
    fn show_to_readers(&mut self, key: &Key<'_>, removed: Option<&Entry>) {
        if !self.is_latched(key)
            || self.is_in_other_transaction(key.id())
            || self.effects.documents.reset.is_some()
            || self.effects.documents.contains(key)
        {
            return;
        }
        let found = self.db_for_key(SEARCH_DB, key).find(key);
        if let Some(entry) = removed.or(found.as_deref()) {
            self.store.document_readers.all.read().iter().for_each(|it| it.before_write(entry));
        }
    }

    #[inline(never)]
    pub(crate) fn record_document(&mut self, key: &Key<'_>) {
        if self.db == SEARCH_DB {
            self.effects.documents.push(key.bytes);
        }
    }

    /// Records the keys of a slot that is about to be dropped.
    pub(crate) fn record_documents_of_slot(&mut self, slot: u16) {
        let db = self.shard(self.store.shards.of_slot(slot)).db(SEARCH_DB);
        let table = db.slot_table(slot).filter(|_| self.store.has_search_indexes());
        let entries = table.into_iter().flat_map(|table| table.iter());
        let names: Vec<Box<[u8]>> = entries.map(|entry| entry.key_bytes().into()).collect();
        names.iter().for_each(|name| self.effects.documents.push(name));
    }

    pub(crate) fn record_database_reset(&mut self, reset: DatabaseReset) {
        if self.store.has_search_indexes() {
            self.effects.documents.push_reset(reset);
        }
    }
}
