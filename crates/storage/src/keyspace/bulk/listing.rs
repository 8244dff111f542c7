//! Incremental, point-in-time listing of key names, so that `KEYS` does not block other clients.
//!
//! Like a snapshot ([`super::snapshot`]), a listing starts while all shards are held and then scans
//! the tables in hash order, a few buckets at a time. It needs only names and uses no bit in the
//! entries, so listings can run concurrently with each other and with a snapshot. A key that is
//! removed before the scan reaches it is listed on removal. A key that is inserted after the start
//! is skipped.
//!
//! A listing belongs to its [`Db`] and follows it through `SWAPDB`. Flushing the database discards
//! the listing, and the caller must start again.

use std::collections::HashSet;
use std::sync::Arc;

use tsubame_base::sys::{TemporaryMemory, kind, size_class};
use tsubame_types::table::{Pointer, Table, cursor_for_hash};

use crate::keyspace::layout::db::{Db, TableId};
use crate::keyspace::layout::shard_data::ShardData;
use crate::object::entry::Entry;

/// Filters and encodes the key names of a listing.
pub trait KeyCollector: Send + Sync {
    /// Appends `name` to `names` if it matches. Called with shards latched.
    fn collect(&self, name: &[u8], names: &mut KeyNames);
}

/// Key names, encoded by a [`KeyCollector`].
#[derive(Debug, Default)]
pub struct KeyNames {
    pub count: usize,
    pub bytes: Vec<u8>,
}

/// A listing in progress in one database of one shard.
pub(crate) struct Listing {
    collector: Arc<dyn KeyCollector>,
    /// Keys with an expiry time up to this value (Unix milliseconds) had expired when the listing
    /// started.
    expiry_cutoff_ms: u64,
    /// The scan position. All keys before it have been listed.
    table: TableId,
    cursor: u64,
    /// Tables and hashes of keys ahead of the scan that must be skipped, because they were listed
    /// on removal or did not exist at the start.
    handled: HashSet<(TableId, u64)>,
    /// Names of the keys that were removed before the scan reached them.
    removed: KeyNames,
    /// Covers this structure and its buffers.
    temporary: TemporaryMemory<kind::Commands>,
}

impl Listing {
    /// Makes the scan skip a key that is being inserted or removed. Returns `true` if the key is
    /// ahead of the scan and was not handled before.
    fn mark_handled(&mut self, table: TableId, hash: u64) -> bool {
        (table, cursor_for_hash(hash)) >= (self.table, self.cursor)
            && self.temporary.measure(|| self.handled.insert((table, hash)))
    }

    /// Lists a removed entry, unless it was listed already or inserted after the start.
    pub(crate) fn on_remove(&mut self, table: TableId, hash: u64, entry: &Entry) {
        if self.mark_handled(table, hash) {
            self.temporary.measure(|| {
                collect_if_live(&*self.collector, self.expiry_cutoff_ms, entry, &mut self.removed);
            });
        }
    }

    /// Scans up to `buckets` buckets. Returns `true` when the scan is complete.
    fn advance(&mut self, tables: &[Table<Entry>], buckets: usize, names: &mut KeyNames) -> bool {
        for _ in 0..buckets {
            let Some(table) = tables.get(self.table) else { return true };
            let from = self.cursor;
            self.cursor = table.scan(from, |entry| {
                // Most keys do not match, so their hashes are not needed.
                let (count, len) = (names.count, names.bytes.len());
                collect_if_live(&*self.collector, self.expiry_cutoff_ms, entry, names);
                let Some(hash) = (names.count > count).then(|| entry.hash()) else { return };
                // If the table has shrunk, part of this bucket may have been listed already.
                if cursor_for_hash(hash) < from || self.handled.contains(&(self.table, hash)) {
                    names.count = count;
                    names.bytes.truncate(len);
                }
            });
            self.table += usize::from(self.cursor == 0);
        }
        self.table >= tables.len()
    }
}

fn collect_if_live(
    collector: &dyn KeyCollector,
    expiry_cutoff_ms: u64,
    entry: &Entry,
    names: &mut KeyNames,
) {
    if entry.expires_at_ms().is_none_or(|at| at > expiry_cutoff_ms) {
        collector.collect(entry.key_bytes(), names);
    }
}

impl Db {
    /// Starts a listing of the keys that exist now.
    pub fn start_listing(&mut self, collector: &Arc<dyn KeyCollector>, expiry_cutoff_ms: u64) {
        // The room for a listing is part of its temporary memory, so there is none to spare.
        self.listings.reserve_exact(1);
        self.listings.push(Listing {
            collector: collector.clone(),
            expiry_cutoff_ms,
            table: 0,
            cursor: 0,
            handled: HashSet::new(),
            removed: KeyNames::default(),
            temporary: TemporaryMemory::new(size_class(size_of::<Listing>())),
        });
    }

    /// Reports an inserted key to all listings.
    #[cold]
    pub(crate) fn listings_on_insert(&mut self, table: TableId, hash: u64) {
        for listing in &mut self.listings {
            listing.mark_handled(table, hash);
        }
    }

    /// Reports a removed entry to all listings.
    #[cold]
    pub(crate) fn listings_on_remove(&mut self, table: TableId, hash: u64, entry: &Entry) {
        self.listings.iter_mut().for_each(|listing| listing.on_remove(table, hash, entry));
    }
}

impl ShardData {
    /// Advances a listing by about `buckets` buckets, in whichever database holds it now. Returns
    /// `Some(true)` when it is complete, and `None` if a flush has discarded it.
    pub fn advance_listing(
        &mut self,
        collector: &Arc<dyn KeyCollector>,
        buckets: usize,
        names: &mut KeyNames,
    ) -> Option<bool> {
        let position_in =
            |db: &Db| db.listings.iter().position(|l| Arc::ptr_eq(&l.collector, collector));
        let db = self.dbs.find_mut(|db| position_in(db).is_some())?;
        let at = position_in(db)?;
        let Db { listings, tables, .. } = db;
        let is_done = listings[at].advance(tables, buckets, names);
        if is_done {
            let removed = listings.swap_remove(at).removed;
            listings.shrink_to_fit();
            names.count += removed.count;
            names.bytes.extend_from_slice(&removed.bytes);
        }
        Some(is_done)
    }
}
