//! Records which keys a section has changed, for the search indexes. They are outside the shards,
//! and read the new values when the section commits. See `docs/internals/search.md`.

use tsubame_base::protocol::OwnedArgs;

use super::key::Key;
use super::view::Keyspace;

/// The only database that search indexes cover.
pub const SEARCH_DB: u16 = 0;

/// The changes to [`SEARCH_DB`] that the indexes have not received. Empty unless
/// [`Store::has_search_indexes`](super::Store::has_search_indexes) is set.
#[derive(Debug, Default)]
pub struct ChangedDocuments {
    /// A name can repeat. A rollback leaves its names here, because a scan may have missed them.
    pub keys: OwnedArgs,
    pub reset: Option<DatabaseReset>,
    /// Whether either of the above has anything.
    has_any: bool,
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
        if keys.len().checked_sub(1).is_none_or(|last| keys.at(last) != name) {
            self.keys.push(name);
            self.has_any = true;
        }
    }

    pub fn clear(&mut self) {
        match self.keys.heap_bytes() {
            ..=KEPT_BYTES_MAX => self.keys.clear(),
            _ => self.keys = OwnedArgs::default(),
        }
        (self.reset, self.has_any) = (None, false);
    }
}

impl Keyspace<'_> {
    #[inline(never)]
    pub(super) fn record_document(&mut self, key: &Key<'_>) {
        if self.db == SEARCH_DB {
            self.effects.documents.push(key.bytes);
        }
    }

    /// Records the keys of a slot that is about to be dropped.
    pub(super) fn record_documents_of_slot(&mut self, slot: u16) {
        let db = self.shard(self.store.shards.of_slot(slot)).db(SEARCH_DB);
        let table = db.slot_table(slot).filter(|_| self.store.has_search_indexes());
        let entries = table.into_iter().flat_map(|table| table.iter());
        let names: Vec<Box<[u8]>> = entries.map(|entry| entry.key_bytes().into()).collect();
        names.iter().for_each(|name| self.effects.documents.push(name));
    }

    pub(super) fn record_database_reset(&mut self, reset: DatabaseReset) {
        if self.store.has_search_indexes() {
            let documents = &mut self.effects.documents;
            (documents.reset, documents.has_any) = (documents.reset.max(Some(reset)), true);
        }
    }
}
