//! All the data of the process.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::counts::ShardCount;
use super::db::{Layout, TableId};
use super::leaving::Leaving;
use super::replica_keys::ReplicaKeys;
use super::shard_data::ShardData;
use super::tracked::Tracking;
use crate::config::Config;
use crate::shard::{Shards, SlotMarks, shard_count};

/// The shards and the settings that decide how they are used.
pub struct Store {
    pub shards: Shards<ShardData>,
    pub config: Arc<Config>,
    databases: u16,
    /// Which databases a command ever chose, for MEMORY STATS.
    chosen: Box<[AtomicBool]>,
    per_slot: bool,
    /// For each shard a time before which nothing in it expires, so that active expiry need not
    /// visit it. Whoever writes holds the shard.
    deadlines: Box<[AtomicU64]>,
    /// The number of keys in each shard, readable without its lock.
    pub(super) counts: Box<[Arc<ShardCount>]>,
    /// Slots that are on their way here. Until they are served here their keys are counted, listed, evicted and expired by
    /// the node that they come from, and so by nobody twice. They change with every shard held, or while they have no keys.
    pub arriving: SlotMarks,
    /// Slots that this node has lost, whose keys are yet to go. Nobody is shown them any more.
    pub leftovers: Arc<SlotMarks>,
    /// Keys that MIGRATE is sending away.
    pub leaving: Leaving,
    /// What this server has to expire itself while it is a replica.
    pub replica_keys: ReplicaKeys,
    pub tracking: Tracking,
    /// In an annex: the hashes and databases of the keys that were changed.
    pub(super) changes: Option<Mutex<BTreeSet<(u64, u16)>>>,
}

impl Store {
    /// `locking` threads will use the store: the event loops, and service threads that lock.
    pub fn new(config: Arc<Config>, threads: usize, locking: usize, cluster: bool) -> Self {
        let count = shard_count(threads);
        let databases = if cluster {
            config.cluster_databases.get() as u16
        } else {
            config.databases.get() as u16
        };
        let layout = if cluster {
            Layout::PerSlot { shard_bits: count.trailing_zeros() }
        } else {
            Layout::Whole
        };
        let counts: Box<[Arc<ShardCount>]> = (0..count).map(|_| Arc::default()).collect();
        let shards =
            Shards::new(count, locking == 1, |shard| ShardData::new(layout, counts[shard].clone()));
        let deadlines = (0..count).map(|_| AtomicU64::new(u64::MAX)).collect();
        let chosen = (0..databases).map(|db| AtomicBool::new(db == 0)).collect();
        let (leaving, replica_keys) = (Leaving::default(), ReplicaKeys::default());
        let tracking = Tracking::default();
        Self {
            shards,
            config,
            databases,
            chosen,
            per_slot: cluster,
            deadlines,
            counts,
            arriving: SlotMarks::default(),
            leftovers: Arc::default(),
            leaving,
            replica_keys,
            tracking,
            changes: None,
        }
    }

    /// A store for what one thread has to itself of this one's data.
    pub fn annex(&self) -> Self {
        let mut annex = Self::new(self.config.clone(), 1, 1, false);
        annex.databases = self.databases;
        // It hears of changes where caches do, so that they cost nobody else a look more.
        annex.changes = Some(Mutex::default());
        annex.tracking.note_clients(1, 0);
        annex
    }

    /// Nothing in the shard expires before this.
    pub fn min_deadline(&self, shard: usize) -> u64 {
        self.deadlines[shard].load(Ordering::Relaxed)
    }

    /// Something in the shard, which is held, expires at `at`.
    pub(super) fn note_deadline(&self, shard: usize, at: u64) {
        if at < self.min_deadline(shard) {
            self.set_min_deadline(shard, at);
        }
    }

    pub(super) fn set_min_deadline(&self, shard: usize, at: u64) {
        self.deadlines[shard].store(at, Ordering::Relaxed);
    }

    pub fn databases(&self) -> u16 {
        self.databases
    }

    /// The database that a command's argument names, if there is one.
    pub fn choose(&self, number: i64) -> Option<u16> {
        let db = u16::try_from(number).ok().filter(|db| *db < self.databases)?;
        self.chosen[usize::from(db)].store(true, Ordering::Relaxed);
        Some(db)
    }

    /// Whether a command ever chose this database; the first is always in use.
    pub fn was_chosen(&self, db: u16) -> bool {
        self.chosen[usize::from(db)].load(Ordering::Relaxed)
    }

    /// Whether a table of a shard has the keys of a slot that is on its way here.
    #[inline]
    pub fn is_arriving(&self, shard: usize, table: TableId) -> bool {
        self.arriving.is_any() && self.arriving.has(self.slot_of_table(shard, table))
    }

    /// Whether any slot's keys are shown to nobody.
    #[inline]
    pub fn hides_any(&self) -> bool {
        self.arriving.is_any() || self.leftovers.is_any()
    }

    /// Whether the keys of a slot are shown to nobody.
    pub fn hides(&self, slot: u16) -> bool {
        self.arriving.has(slot) || self.leftovers.has(slot)
    }

    /// The slots of a shard whose keys are shown to nobody.
    pub fn hidden_slots(&self, shard: usize) -> impl Iterator<Item = u16> + '_ {
        let count = self.shards.count();
        let leftovers = self.leftovers.of_shard(shard, count);
        let arriving = self.arriving.of_shard(shard, count);
        arriving.chain(leftovers.filter(|slot| !self.arriving.has(*slot)))
    }

    /// The slot whose keys a table of a shard has.
    fn slot_of_table(&self, shard: usize, table: TableId) -> u16 {
        (table * self.shards.count() + shard) as u16
    }

    /// Whether a table of a shard has keys that are shown to nobody.
    pub fn hides_table(&self, shard: usize, table: TableId) -> bool {
        self.hides_any() && self.hides(self.slot_of_table(shard, table))
    }

    /// How many tables have the keys of a database.
    pub fn table_count(&self) -> usize {
        if self.per_slot { crate::shard::SLOTS } else { self.shards.count() }
    }

    /// Whether each slot has a table of its own (cluster mode).
    pub fn is_per_slot(&self) -> bool {
        self.per_slot
    }
}
