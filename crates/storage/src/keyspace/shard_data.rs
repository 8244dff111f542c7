//! The data that the latch of one shard protects.

use std::sync::Arc;

use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotSink};

use super::blocked::Waiters;
use super::counts::ShardCount;
use super::db::{Db, Layout};
use super::entry::into_obj_mut;
use super::key::Key;
use super::locks::LockedKeys;
use super::obj::Obj;
use super::snapshot::{Block, EntrySink};
use super::tracking::TrackingTable;
use super::watch::Watchers;

/// The data of one shard: its part of each database, its locked keys, and the blocked, watching and
/// tracking clients of its keys.
pub struct ShardData {
    /// The databases up to the highest one that was ever accessed. Most servers use only the first.
    dbs: Vec<Db>,
    /// Databases that are being loaded and will replace `dbs`.
    staged: Vec<Db>,
    /// Returned in place of databases that have not been created.
    empty_db: Db,
    layout: Layout,
    /// The key counts of `dbs`, readable without the latch.
    count: Arc<ShardCount>,
    pub locked: LockedKeys,
    pub waiters: Waiters,
    pub watchers: Watchers,
    pub(super) tracked: TrackingTable,
    /// The position of active expiry: database, table and cursor.
    pub(super) expire_cursor: (usize, usize, u64),
}

impl ShardData {
    pub(super) fn new(layout: Layout, count: Arc<ShardCount>) -> Self {
        Self {
            dbs: Vec::new(),
            staged: Vec::new(),
            empty_db: Db::new(layout, count.clone()),
            layout,
            count,
            locked: LockedKeys::default(),
            waiters: Waiters::default(),
            watchers: Watchers::default(),
            tracked: TrackingTable::default(),
            expire_cursor: (0, 0, 0),
        }
    }

    #[inline]
    pub fn db(&self, index: u16) -> &Db {
        self.dbs.get(usize::from(index)).unwrap_or(&self.empty_db)
    }

    #[inline]
    pub fn db_mut(&mut self, index: u16) -> &mut Db {
        let index = usize::from(index);
        if index >= self.dbs.len() {
            grow_databases(&mut self.dbs, index, self.layout, &self.count);
        }
        &mut self.dbs[index]
    }

    /// Returns a staging database, creating it if necessary.
    pub fn staged_db_mut(&mut self, index: u16) -> &mut Db {
        let index = usize::from(index);
        if index >= self.staged.len() {
            // Staged keys cannot be evicted, so they are left out of the shard total.
            grow_databases(&mut self.staged, index, self.layout, &Arc::default());
        }
        &mut self.staged[index]
    }

    /// Removes and returns the staging databases.
    pub(super) fn take_staged(&mut self) -> Vec<Db> {
        std::mem::take(&mut self.staged)
    }

    /// Replaces the live databases with the staging databases. Returns the old ones.
    pub(super) fn swap_in_staged(&mut self) -> Vec<Db> {
        self.expire_cursor = (0, 0, 0);
        let mut staged = self.take_staged();
        staged.iter_mut().for_each(|db| db.counts.move_to(self.count.clone()));
        self.dbs.iter_mut().for_each(|db| db.counts.move_to(Arc::default()));
        std::mem::replace(&mut self.dbs, staged)
    }

    /// Starts a snapshot of all databases.
    pub fn start_snapshot(&mut self, sink: &Arc<dyn EntrySink>) {
        for (number, db) in self.dbs.iter_mut().enumerate() {
            db.start_snapshot(number as u16, sink);
        }
    }

    /// Starts a snapshot of one slot, in all databases.
    pub fn start_slot_snapshot(&mut self, slot: u16, sink: &Arc<dyn EntrySink>) {
        for (number, db) in self.dbs.iter_mut().enumerate() {
            db.start_slot_snapshot(number as u16, slot, sink);
        }
    }

    /// Advances the snapshot by about `budget` buckets. Returns `true` when it is complete.
    pub fn advance_snapshot(&mut self, budget: usize, block: &mut Block) -> bool {
        self.dbs.iter_mut().all(|db| db.advance_snapshot(budget, block))
    }

    /// Returns the value of `key` that is being copied incrementally to `sink`, in whichever
    /// database holds it now.
    pub fn find_snapshot_value(
        &mut self,
        sink: &Arc<dyn SnapshotSink>,
        key: &Key<'_>,
    ) -> Option<&mut Obj> {
        let is_match = |db: &Db| {
            let entry = db.find(key);
            let current = entry.as_ref().and_then(|entry| entry.obj()?.snapshot_sink());
            current.is_some_and(|current| Arc::ptr_eq(current, sink))
        };
        let db = self.dbs.iter_mut().find(|db| is_match(db))?;
        into_obj_mut(db.find_mut(key)?)
    }

    /// Borrows a database and the watchers at the same time.
    pub(super) fn db_and_watchers(&mut self, index: u16) -> (&Db, &mut Watchers) {
        let db = self.dbs.get(usize::from(index)).unwrap_or(&self.empty_db);
        (db, &mut self.watchers)
    }

    /// Borrows two databases and the watchers at the same time.
    pub(super) fn dbs_and_watchers(&mut self, a: u16, b: u16) -> (&Db, &Db, &mut Watchers) {
        let db = |index| self.dbs.get(usize::from(index)).unwrap_or(&self.empty_db);
        (db(a), db(b), &mut self.watchers)
    }

    /// Returns the databases that have been created. All higher-numbered databases are empty.
    pub fn dbs(&self) -> &[Db] {
        &self.dbs
    }

    pub(super) fn dbs_mut(&mut self) -> &mut [Db] {
        &mut self.dbs
    }

    /// Swaps two databases, for `SWAPDB`.
    pub fn swap(&mut self, a: u16, b: u16) {
        let (a, b) = (usize::from(a), usize::from(b));
        if a.min(b) < self.dbs.len() {
            self.db_mut(a.max(b) as u16);
            self.dbs.swap(a, b);
        }
    }

    /// Borrows the `n`th of the databases that exist, and the locked keys at the same time.
    pub(super) fn nth_db_and_locks(&mut self, n: usize) -> Option<(&mut Db, &LockedKeys)> {
        Some((self.dbs.get_mut(n)?, &self.locked))
    }

    /// Returns a lower bound for all expiry times in the shard, or `None` if nothing expires.
    pub(super) fn min_expiry(&self) -> Option<u64> {
        self.dbs.iter().filter_map(Db::min_expiry).min()
    }
}

/// Creates all missing databases up to and including `index`.
#[cold]
fn grow_databases(dbs: &mut Vec<Db>, index: usize, layout: Layout, count: &Arc<ShardCount>) {
    dbs.reserve_exact(index + 1 - dbs.len());
    dbs.resize_with(index + 1, || Db::new(layout, count.clone()));
}
