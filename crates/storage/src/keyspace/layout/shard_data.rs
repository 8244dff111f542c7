//! The data that the latch of one shard protects.

use std::sync::Arc;

use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotSink};

use super::counts::ShardCount;
use super::databases::{Databases, EmptyDb};
use super::db::Db;
use crate::key::Key;
use crate::keyspace::bulk::snapshot::{Block, EntrySink};
use crate::keyspace::changes::blocked::Waiters;
use crate::keyspace::changes::tracking::TrackingTable;
use crate::keyspace::changes::watch::Watchers;
use crate::keyspace::expiry::expire::ExpireCursor;
use crate::keyspace::memory::admission::Ghosts;
use crate::keyspace::transaction::locks::LockedKeys;
use crate::object::entry::into_obj_mut;
use crate::object::obj::Obj;

/// The data of one shard: its part of each database, its locked keys, and the blocked, watching and
/// tracking clients of its keys.
pub struct ShardData {
    pub(crate) dbs: Databases,
    /// Databases that are being loaded and will replace `dbs`. Their keys cannot be evicted, so
    /// they are left out of the shard total.
    pub(crate) staged: Option<Box<Databases>>,
    pub locked: LockedKeys,
    pub waiters: Waiters,
    pub watchers: Watchers,
    pub(crate) tracked: TrackingTable,
    pub(crate) ghosts: Option<Box<Ghosts>>,
    pub(crate) expire_cursor: ExpireCursor,
    /// No database below this number has a snapshot in progress.
    snapshot_cursor: u16,
}

// With its latch, a larger shard would take another 128 bytes, or 128 KiB of each server.
const _: () = assert!(size_of::<ShardData>() <= 624);

impl ShardData {
    pub(crate) fn new(empty: Arc<EmptyDb>, count: Arc<ShardCount>) -> Self {
        Self {
            dbs: Databases::new(empty, count),
            staged: None,
            locked: LockedKeys::default(),
            waiters: Waiters::default(),
            watchers: Watchers::default(),
            tracked: TrackingTable::default(),
            expire_cursor: ExpireCursor::default(),
            ghosts: None,
            snapshot_cursor: 0,
        }
    }

    #[inline]
    pub fn db(&self, index: u16) -> &Db {
        self.dbs.get(index)
    }

    /// Returns a database, creating it if necessary.
    #[inline]
    pub fn db_mut(&mut self, index: u16) -> &mut Db {
        self.dbs.get_mut(index)
    }

    pub fn dbs(&self) -> &Databases {
        &self.dbs
    }

    /// Returns a staging database, creating it if necessary.
    pub fn staged_db_mut(&mut self, index: u16) -> &mut Db {
        self.staged.get_or_insert_with(|| Box::new(self.dbs.new_staging())).get_mut(index)
    }

    /// Removes and returns the staging databases.
    pub(crate) fn take_staged(&mut self) -> Databases {
        self.staged.take().map_or_else(|| self.dbs.new_staging(), |staged| *staged)
    }

    /// Replaces the live databases with the staging databases. Returns the old ones.
    pub(crate) fn swap_in_staged(&mut self) -> Databases {
        (self.expire_cursor, self.ghosts) = Default::default();
        let mut other = self.take_staged();
        self.dbs.swap_all(&mut other);
        other
    }

    /// Starts a snapshot of all databases.
    pub fn start_snapshot(&mut self, sink: &Arc<dyn EntrySink>) {
        self.snapshot_cursor = 0;
        self.dbs.for_each_mut(|number, db| db.start_snapshot(number, sink));
    }

    /// Starts a snapshot of one slot, in all databases.
    pub fn start_slot_snapshot(&mut self, slot: u16, sink: &Arc<dyn EntrySink>) {
        self.snapshot_cursor = 0;
        self.dbs.for_each_mut(|number, db| db.start_slot_snapshot(number, slot, sink));
    }

    /// Advances the snapshot by about `budget` buckets, or by that many small databases. Returns
    /// `true` when it is complete.
    pub fn advance_snapshot(&mut self, budget: usize, block: &mut Block) -> bool {
        let mut remaining = budget;
        loop {
            let next = self.dbs.iter_from(self.snapshot_cursor).find(|db| db.1.snapshot.is_some());
            let Some((number, _)) = next else { return true };
            self.snapshot_cursor = number;
            if remaining == 0 || !self.dbs.get_mut(number).advance_snapshot(remaining, block) {
                return false;
            }
            remaining -= 1;
        }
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
        into_obj_mut(self.dbs.find_mut(is_match)?.find_mut(key)?)
    }

    /// Borrows a database and the watchers at the same time.
    pub(crate) fn db_and_watchers(&mut self, index: u16) -> (&Db, &mut Watchers) {
        (self.dbs.get(index), &mut self.watchers)
    }

    /// Swaps two databases, for `SWAPDB`.
    pub fn swap(&mut self, a: u16, b: u16) {
        self.snapshot_cursor = self.snapshot_cursor.min(a).min(b);
        self.dbs.swap(a, b);
    }

    /// Borrows the first existing database from number `first` on, and the locked keys at the same
    /// time. Also returns its number.
    pub(crate) fn next_db_and_locks(&mut self, first: u16) -> Option<(u16, &mut Db, &LockedKeys)> {
        let (number, _) = self.dbs.iter_from(first).next()?;
        Some((number, self.dbs.get_mut(number), &self.locked))
    }

    /// Returns a lower bound for all expiry times in the shard, or `None` if nothing expires.
    pub(crate) fn min_expiry(&self) -> Option<u64> {
        self.dbs.values().filter_map(Db::min_expiry).min()
    }
}
