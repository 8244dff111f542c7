//! Indexes the keys that exist already, and gives a transaction its own view.
//!
//! A scan queues each value under the latch of its shard, so it cannot overtake a write.

use std::time::{Duration, Instant};

use tsubame_base::shard::{LockTarget, ShardSet};
use tsubame_search::{Name, View};
use tsubame_storage::keyspace::{DatabaseReset, Key, Keyspace, SEARCH_DB};
use tsubame_storage::tier::ColdReadError;

use super::queue::{Change, apply, load};
use super::stored::{Copier, Stored};
use super::{Index, SearchIndexes};

/// The most keys that one step visits, and the bytes after which it ends sooner.
const STEP_KEYS: usize = 64;
const STEP_BYTES: usize = 256 << 10;

/// `FT.CREATE` scans a database of up to this many keys itself.
const IMMEDIATE_SCAN_KEYS_MAX: usize = 1000;

/// A transaction does not wait for a scan. It scans a database of up to this many keys itself.
const PRIVATE_SCAN_KEYS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Scan {
    shard: usize,
    table: usize,
    cursor: u64,
    /// The keys of the current shard that were in a transaction when the scan reached them.
    locked: Vec<Name>,
    visited: u64,
    /// The size of what the scan has queued since [`Index::start_scan_batch`]. The changes of clients
    /// do not count, so that they cannot starve it.
    batch_bytes: usize,
    started_at: Option<Instant>,
}

/// How far a scan has come.
#[derive(Debug, Clone, Copy)]
pub struct ScanProgress {
    pub visited_keys: u64,
    pub elapsed: Duration,
}

impl Index {
    /// Returns `None` if no scan is in progress or waiting to start.
    pub fn scan_progress(&self) -> Option<ScanProgress> {
        self.scan.lock().as_ref().map(|scan| ScanProgress {
            visited_keys: scan.visited,
            elapsed: scan.started_at.map_or(Duration::ZERO, |at| at.elapsed()),
        })
    }

    /// Lets the scan queue further keys. The caller has applied the previous ones.
    pub fn start_scan_batch(&self) {
        self.scan.lock().iter_mut().for_each(|scan| scan.batch_bytes = 0);
    }

    /// Returns the shard for the next [`SearchIndexes::scan_step`], or `None` if the scan or
    /// its batch is complete. The caller is inside a batch until that step ends.
    pub fn next_scan_shards(&self, indexes: &SearchIndexes) -> Option<ShardSet> {
        let mut scan = self.scan.lock();
        let scan = scan.as_mut().filter(|scan| scan.batch_bytes < indexes.queue_bytes_urgent())?;
        scan.started_at.get_or_insert_with(Instant::now);
        self.start_queueing();
        let mut set = ShardSet::EMPTY;
        set.insert(scan.shard);
        Some(set)
    }
}

impl SearchIndexes {
    /// Scans a small database at once, so that later writes keep their order among equal results.
    /// The caller holds the global barrier.
    pub fn scan_if_small(&self, index: &Index, ks: &Keyspace<'_>) {
        if ks.db_len(SEARCH_DB) <= IMMEDIATE_SCAN_KEYS_MAX && !ks.effects.undo.is_active() {
            while index.next_scan_shards(self).is_some() && self.scan_step(index, ks).is_ok() {}
        }
    }

    /// Queues some keys of a latched shard.
    ///
    /// # Errors
    ///
    /// Returns the locks to wait for, if transactions own all remaining keys of the shard.
    pub fn scan_step(&self, index: &Index, ks: &Keyspace<'_>) -> Result<(), LockTarget> {
        let (definition, mut state) = (index.definition(), index.scan.lock());
        let Some(scan) = &mut *state else { return Ok(()) };
        let (copier, db) =
            (Copier::new(self.json, &definition, ks.now_ms), ks.shard(scan.shard).db(SEARCH_DB));
        let (mut changes, mut bytes, end) = (Vec::new(), 0, scan.visited + STEP_KEYS as u64);
        while let Some(table) =
            db.table(scan.table).filter(|_| scan.visited < end && bytes < STEP_BYTES)
        {
            scan.cursor = table.scan(scan.cursor, |entry| {
                scan.visited += 1;
                let key = entry.key_bytes();
                if !definition.covers(key) {
                    return;
                } else if ks.is_in_other_transaction(Key::new(key).id()) {
                    return scan.locked.push(key.into());
                }
                let stored = copier.copy_entry(entry);
                bytes += stored.bytes();
                if !matches!(stored, Stored::Nothing) {
                    changes.push(Change { key: key.into(), stored });
                }
            });
            scan.table += usize::from(scan.cursor == 0);
        }
        let is_at_end = db.table(scan.table).is_none();
        if is_at_end {
            let is_free = |name: &mut Name| !ks.is_in_other_transaction(Key::new(name).id());
            let free = scan.locked.extract_if(.., is_free);
            changes
                .extend(free.map(|key| Change { stored: copier.copy(ks, &Key::new(&key)), key }));
        }
        if !changes.is_empty() {
            scan.batch_bytes += changes.iter().map(Change::bytes).sum::<usize>();
            index.push(&mut index.queue.lock(), changes, self);
        }
        if is_at_end && !scan.locked.is_empty() {
            let hashes = scan.locked.iter().map(|name| Key::new(name).hash).collect();
            return Err(LockTarget::Keys { hashes, is_long: false });
        } else if is_at_end {
            (scan.shard, scan.table, scan.cursor) = (scan.shard + 1, 0, 0);
            if scan.shard == ks.store.shards.count() {
                index.finish_scan(&mut state);
            }
        }
        Ok(())
    }

    /// Returns a view with the uncommitted changes of the caller, who holds the global barrier.
    /// Returns `None` if the first `field_count` fields are not indexed yet, and the database is too
    /// large to scan now. A replayed command must not fail, so it scans any database.
    ///
    /// # Errors
    ///
    /// Fails if a document cannot be read from tiered storage.
    pub fn private_view(
        &self,
        index: &Index,
        ks: &Keyspace<'_>,
        field_count: usize,
        is_replay: bool,
    ) -> Result<Option<View>, ColdReadError> {
        let (definition, documents) = (index.definition(), &ks.effects.documents);
        let is_swapped = documents.reset == Some(DatabaseReset::Swapped);
        let (view, keys): (View, Vec<Name>) = if !is_swapped
            && index.complete_fields() >= field_count.max(1)
        {
            let snapshot = index.refresh(self, ks.store);
            snapshot.read_error.clone().map_or(Ok(()), Err)?;
            let keys = snapshot.view.stale_keys(ks.now_ms).chain(index.changed_names(documents));
            (snapshot.view.clone(), keys.map(Name::from).collect())
        } else if is_replay || ks.db_len(SEARCH_DB) <= PRIVATE_SCAN_KEYS_MAX {
            let dbs = (0..ks.store.shards.count()).map(|shard| ks.shard(shard).db(SEARCH_DB));
            let entries = dbs.flat_map(|db| db.tables()).flat_map(|table| table.iter());
            (View::new(definition.clone()), entries.map(|entry| entry.key_bytes().into()).collect())
        } else {
            return Ok(None);
        };
        let keys: Vec<Key<'_>> = keys.iter().map(|name| Key::new(name)).collect();
        keys.chunks(1024)
            .try_fold(view, |view, keys| {
                let mut changes = index.capture(self.json, ks, keys);
                load(&mut changes, Copier::new(self.json, &definition, ks.now_ms), ks.store)?;
                Ok(apply(view, &changes, &mut drop))
            })
            .map(Some)
    }
}
