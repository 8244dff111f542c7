//! The store, which owns all data of the server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use parking_lot::Mutex;
use tsubame_base::shard::{
    AtomicSlotSet, KeyspaceAccess, LockTable, Shards, prefetch_for_write, shard_count,
};
use tsubame_base::sys::unix_ms;
use tsubame_config::Config;
use tsubame_types::table::prefetch_line;

use super::changes::documents::DocumentReaders;
use super::changes::tracking::TrackingState;
use super::compact::Compaction;
use super::expiry::recent_expiries::RecentExpiries;
use super::expiry::replica_keys::ReplicaKeys;
use super::layout::counts::ShardCount;
use super::layout::databases::EmptyDb;
use super::layout::db::{Layout, TableId};
use super::layout::shard_data::ShardData;
use super::layout::totals::KeyTotals;
use super::memory::admission::Admission;
use super::transaction::locks::LockedCounts;
use crate::feed::Outboxes;
use crate::tier::Tier;

/// All shards, and the keyspace state that is shared between them.
pub struct Store {
    pub shards: Shards<ShardData>,
    pub config: Arc<Config>,
    databases: u16,
    /// Which databases a command has ever selected, for `MEMORY STATS`.
    selected: Box<[AtomicBool]>,
    per_slot: bool,
    /// A lower bound of the expiry times in each shard, which lets active expiry skip the shard.
    /// Written only under the shard's latch.
    min_expiries: Box<[AtomicU64]>,
    /// The number of keys in each shard, readable without its latch.
    pub(super) counts: Box<[Arc<ShardCount>]>,
    /// Not maintained in a scratch store.
    pub totals: Arc<KeyTotals>,
    /// Slots that are being imported. Until this node owns them, only the source node counts,
    /// lists, evicts and expires their keys. A slot's flag changes only while all shards are held
    /// or the slot is empty.
    pub importing: AtomicSlotSet,
    /// Slots that this node no longer owns and whose keys have not been deleted yet. These keys are
    /// hidden from clients.
    pub pending_deletion: Arc<AtomicSlotSet>,
    /// Slots whose keys were dropped at a message in the log. Their deletions may be incomplete
    /// there.
    pub replayed_drops: Box<AtomicSlotSet>,
    /// The key locks of long transactions and of `MIGRATE`.
    pub lock_table: Arc<LockTable>,
    pub(super) locked_counts: LockedCounts,
    pub(super) recent_expiries: RecentExpiries,
    /// Keys that this server must expire itself while it is a replica.
    pub replica_keys: ReplicaKeys,
    pub tracking: TrackingState,
    pub compaction: Compaction,
    /// A scratch store shares it.
    pub admission: Arc<Admission>,
    /// Changes only under the global barrier.
    has_search_indexes: AtomicBool,
    pub document_readers: DocumentReaders,
    /// The undelivered records of change feeds. A scratch store shares them.
    pub outboxes: Arc<Outboxes>,
    /// The SSD tier, if tiered storage is enabled. Other code uses the methods in
    /// `keyspace/tiering/queries.rs`.
    pub tier: Option<&'static Tier>,
    /// In a scratch store, the hashes and databases of the modified keys. `None` in the main store.
    pub(super) changed_keys: Option<Mutex<BTreeSet<(u64, u16)>>>,
}

impl Store {
    /// Creates a store for `threads` workers. `latching_threads` also counts service threads that
    /// take latches; if it is 1, latching is disabled.
    pub fn new(
        config: Arc<Config>,
        threads: usize,
        latching_threads: usize,
        cluster: bool,
    ) -> Self {
        Self::build(config, (threads, latching_threads), cluster, true)
    }

    fn build(
        config: Arc<Config>,
        (threads, latching_threads): (usize, usize),
        cluster: bool,
        has_totals: bool,
    ) -> Self {
        let count = shard_count(threads);
        let databases =
            if cluster { config.cluster_databases.get() } else { config.databases.get() };
        let databases = u16::try_from(databases).unwrap_or(u16::MAX);
        let layout = if cluster {
            Layout::PerSlot { shard_bits: count.trailing_zeros() }
        } else {
            Layout::Single
        };
        let compaction = Compaction::new(config.clone());
        let totals = Arc::new(match has_totals {
            true => KeyTotals::new(databases, threads),
            false => KeyTotals::new(0, 1),
        });
        let counts = Box::from_iter((0..count).map(|shard| {
            let totals = has_totals.then(|| (totals.clone(), shard));
            ShardCount::new(
                compaction.pending_total.clone(),
                has_totals.then(|| config.clone()),
                totals,
            )
        }));
        let empty = EmptyDb::new(layout);
        let shards = Shards::new(count, latching_threads == 1, |shard| {
            ShardData::new(empty.clone(), counts[shard].clone())
        });
        let min_expiries = (0..count).map(|_| AtomicU64::new(u64::MAX)).collect();
        let selected = (0..databases).map(|db| AtomicBool::new(db == 0)).collect();
        let replica_keys = ReplicaKeys::default();
        let tracking = TrackingState::default();
        Self {
            shards,
            compaction,
            admission: Arc::new(Admission::new(unix_ms())),
            config,
            databases,
            selected,
            per_slot: cluster,
            min_expiries,
            counts,
            totals,
            importing: AtomicSlotSet::default(),
            pending_deletion: Arc::default(),
            replayed_drops: Box::default(),
            lock_table: Arc::default(),
            locked_counts: LockedCounts::default(),
            recent_expiries: RecentExpiries::default(),
            replica_keys,
            tracking,
            has_search_indexes: false.into(),
            document_readers: DocumentReaders::default(),
            outboxes: Arc::default(),
            tier: None,
            changed_keys: None,
        }
    }

    /// Creates a single-threaded scratch store for entries detached from this store.
    pub fn new_scratch(&self) -> Self {
        let mut scratch = Self::build(self.config.clone(), (1, 1), false, false);
        (scratch.databases, scratch.outboxes) = (self.databases, self.outboxes.clone());
        scratch.admission = self.admission.clone();
        // Record changes through the client tracking hook, so that the normal write path needs no
        // additional check.
        scratch.changed_keys = Some(Mutex::default());
        scratch.tracking.set_client_counts(1, 0);
        scratch
    }

    #[inline]
    pub fn is_scratch(&self) -> bool {
        self.changed_keys.is_some()
    }

    /// Returns `true` if writes must be recorded for search indexes.
    #[inline]
    pub fn has_search_indexes(&self) -> bool {
        self.has_search_indexes.load(Ordering::Relaxed)
    }

    /// The caller holds the global barrier.
    pub fn set_has_search_indexes(&self, has_any: bool) {
        self.has_search_indexes.store(has_any, Ordering::Relaxed);
    }

    /// Prefetches what is needed to insert or remove a key, except for its table. Needs no latch.
    #[inline]
    pub fn prefetch_shard(&self, shard: usize) {
        self.shards.prefetch_latch(shard);
        self.shards.cache_lines(shard).for_each(prefetch_line);
        prefetch_for_write(Arc::as_ptr(&self.counts[shard]).cast());
    }

    /// Returns a lower bound for the expiry times in a shard, in Unix milliseconds.
    pub fn min_expiry(&self, shard: usize) -> u64 {
        self.min_expiries[shard].load(Ordering::Relaxed)
    }

    /// Returns the shards in which something may have expired by `now_ms`.
    pub fn due_shards(&self, now_ms: u64) -> impl Iterator<Item = usize> {
        (0..self.min_expiries.len()).filter(move |shard| self.min_expiry(*shard) <= now_ms)
    }

    /// Returns `true` if compaction may have values left to try in a shard. Needs no latch.
    pub fn has_pending_bytes(&self, shard: usize) -> bool {
        self.counts[shard].pending_bytes() != 0
    }

    /// Records that something in a latched shard expires at `at`.
    pub(super) fn record_expiry(&self, shard: usize, at: u64) {
        if at < self.min_expiry(shard) {
            self.set_min_expiry(shard, at);
        }
    }

    pub(super) fn set_min_expiry(&self, shard: usize, at: u64) {
        self.min_expiries[shard].store(at, Ordering::Relaxed);
    }

    /// Returns `true` if any database has a key. Needs no latch, and can lag behind a running write.
    pub fn has_keys(&self) -> bool {
        self.counts.iter().any(|count| count.get(false) > 0)
    }

    /// Returns the number of keys in all databases. Needs no latch, and can lag in the same way.
    pub fn key_count(&self) -> u64 {
        self.counts.iter().map(|count| count.get(false)).sum()
    }

    /// Returns the number of visible keys in a database without a latch, or `None` if only the
    /// shards can tell. The caller must be in a batch, and outside a transaction.
    pub fn committed_len(&self, db: u16) -> Option<usize> {
        let was_plain =
            !self.has_hidden_slots() && !self.lock_table.conflicts_with(KeyspaceAccess::Names);
        fence(Ordering::Acquire);
        self.totals.get_between_groups(db).filter(|_| was_plain && !self.has_hidden_slots())
    }

    /// Returns `true` if the totals agree with the shards, as they must when no write is running.
    pub fn are_totals_exact(&self) -> bool {
        let total: usize = (0..self.databases).map(|db| self.totals.get(db, false)).sum();
        total as u64 == self.key_count()
    }

    pub fn databases(&self) -> u16 {
        self.databases
    }

    /// Validates a database number from a command and marks it as selected. Returns `None` if it is
    /// out of range.
    pub fn select_db(&self, number: i64) -> Option<u16> {
        let db = u16::try_from(number).ok().filter(|db| *db < self.databases)?;
        self.selected[usize::from(db)].store(true, Ordering::Relaxed);
        Some(db)
    }

    /// Returns `true` if a command has ever selected this database. Always `true` for database 0.
    pub fn was_selected(&self, db: u16) -> bool {
        self.selected[usize::from(db)].load(Ordering::Relaxed)
    }

    /// Returns `true` if a table of a shard belongs to an importing slot.
    #[inline]
    pub fn is_table_importing(&self, shard: usize, table: TableId) -> bool {
        self.importing.has_any() && self.importing.contains(self.slot_of_table(shard, table))
    }

    /// Returns `true` if any slot is hidden, because it is importing or pending deletion.
    #[inline]
    pub fn has_hidden_slots(&self) -> bool {
        self.importing.has_any() || self.pending_deletion.has_any()
    }

    /// Returns `true` if the keys of a slot are hidden from clients.
    pub fn is_slot_hidden(&self, slot: u16) -> bool {
        self.importing.contains(slot) || self.pending_deletion.contains(slot)
    }

    /// Returns the hidden slots of a shard.
    pub fn hidden_slots(&self, shard: usize) -> impl Iterator<Item = u16> + '_ {
        let count = self.shards.count();
        let pending_deletion = self.pending_deletion.iter_shard(shard, count);
        let importing = self.importing.iter_shard(shard, count);
        importing.chain(pending_deletion.filter(|slot| !self.importing.contains(*slot)))
    }

    /// Returns the slot that a table of a shard belongs to.
    fn slot_of_table(&self, shard: usize, table: TableId) -> u16 {
        (table * self.shards.count() + shard) as u16
    }

    /// Returns `true` if a table of a shard belongs to a hidden slot.
    pub fn is_table_hidden(&self, shard: usize, table: TableId) -> bool {
        self.has_hidden_slots() && self.is_slot_hidden(self.slot_of_table(shard, table))
    }

    /// Returns the number of tables per database, over all shards.
    pub fn table_count(&self) -> usize {
        if self.per_slot { tsubame_base::shard::SLOTS } else { self.shards.count() }
    }

    /// Returns `true` if each slot has its own table (cluster mode).
    pub fn is_per_slot(&self) -> bool {
        self.per_slot
    }
}
