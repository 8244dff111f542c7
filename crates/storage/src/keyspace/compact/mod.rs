//! Decides when entries become compact, and when they are expanded again. `entry/compact.rs` has
//! their layout. See `docs/internals/compact-entries.md`.

mod audit_scan;
mod pending;
mod sweep;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_config::Config;
use tsubame_types::codec;
use tsubame_types::node_compression::NodeStats;

pub use self::audit_scan::AuditScan;
pub(super) use self::pending::PendingBytes;
pub use self::sweep::{Depth, Sweep, SweepPosition, SweepStep};
pub(super) use self::sweep::{Lap, STEP_BUCKETS};
use super::store::Store;
use super::view::Keyspace;
use crate::key::Key;
use crate::object::entry::{DECOMPRESSED_BYTES, Entry, KeyRef, Occasion};
use crate::object::obj::{Obj, ObjType};
use crate::object::{Attempt, Compressor, Dictionaries, Urgency};

/// The entries that reads have expanded may exceed the memory limit by one part in this many.
const UNCOUNTED_DIVISOR: u64 = 64;

/// In a cache that overflows, each expansion makes a sweep find and compress another value. That
/// costs about as much as this many reads of a compressed one.
const READS_PER_EXPANSION: u32 = 16;

/// The state of a worker in a cache that overflows, where a sweep would soon try each new string.
#[derive(Debug, Clone, Copy)]
pub struct Overflow {
    /// New strings are compressed as they are stored, until the results take this many more bytes.
    pub compression_budget: usize,
}

/// The state that the compact entries of a store share.
#[derive(Debug)]
pub struct Compaction {
    config: Arc<Config>,
    /// `compact-all`: every value becomes compact as soon as possible.
    pub is_forced: bool,
    pub dictionaries: Arc<Dictionaries>,
    /// The bytes that the data may take in the process's cgroup, or 0 if that has no limit.
    pub cgroup_bytes: AtomicU64,
    /// Memory is plentiful, so the background sweep leaves values that are about to expire.
    pub has_room: AtomicBool,
    /// In addition, clients are writing, so it also leaves those that they may soon replace.
    pub expects_turnover: AtomicBool,
    pub(super) pending_total: Arc<AtomicI64>,
    /// The number of entries that reads have expanded.
    pub hot_entries: AtomicU64,
    /// The growth of those entries, as far as it does not count towards `maxmemory` yet.
    uncounted_bytes: AtomicU64,
    uncounted: TemporaryMemory<kind::Compaction>,
}

impl Compaction {
    pub(super) fn new(config: Arc<Config>) -> Self {
        Self {
            is_forced: config.compact_all.get(),
            dictionaries: Dictionaries::new(config.compact_all.get()),
            config,
            cgroup_bytes: AtomicU64::new(0),
            has_room: AtomicBool::new(false),
            expects_turnover: AtomicBool::new(false),
            pending_total: Arc::default(),
            hot_entries: AtomicU64::new(0),
            uncounted_bytes: AtomicU64::new(0),
            uncounted: TemporaryMemory::default(),
        }
    }

    /// Returns the memory in bytes that compaction tries to stay within, or 0 if there is no limit.
    #[inline]
    pub fn memory_limit(&self) -> u64 {
        match (self.config.maxmemory.get(), self.cgroup_bytes.load(Ordering::Relaxed)) {
            (limit, 0) | (0, limit) => limit,
            (maxmemory, cgroup) => maxmemory.min(cgroup),
        }
    }

    /// Returns about the most memory that compaction could still free, in bytes.
    #[inline]
    pub fn pending_bytes(&self) -> u64 {
        self.pending_total.load(Ordering::Relaxed).max(0) as u64
    }

    /// Like [`Compaction::pending_bytes`], without what does not count towards `maxmemory`.
    #[inline]
    pub fn counted_pending_bytes(&self) -> u64 {
        self.pending_bytes().saturating_sub(self.uncounted_bytes.load(Ordering::Relaxed))
    }

    /// Returns the pending bytes of the values that commands have recently decompressed in place.
    #[inline]
    pub fn decompressed_bytes(&self) -> u64 {
        DECOMPRESSED_BYTES.load(Ordering::Relaxed)
    }

    /// Lowers that number, for example because values in use have been compressed again.
    pub fn forget_decompressed(&self, bytes: u64) {
        take_up_to(&DECOMPRESSED_BYTES, bytes);
    }

    /// Lets that number decay within about the time after which a value is idle. One thread calls
    /// this `hz` times a second.
    pub fn tick(&self, hz: u64) {
        let bytes = self.decompressed_bytes();
        let deleted = bytes.saturating_sub(self.pending_bytes());
        self.forget_decompressed(deleted.max(bytes.div_ceil(hz * u64::from(sweep::IDLE_S))));
        self.dictionaries.tick(self.memory_limit());
    }

    /// Returns the original size of all compressed values and nodes minus their compressed size.
    pub fn saved_bytes(&self) -> u64 {
        self.dictionaries.stats().saved_bytes + NodeStats::read().saved_bytes
    }

    pub fn compressor(&self, urgency: Urgency) -> Compressor<'_> {
        self.dictionaries.compressor(urgency)
    }

    /// Makes a string or a small collection as small as possible. If it is in the keyspace, the
    /// caller counts the change.
    pub fn compact(&self, entry: &mut Entry, compressor: &mut Compressor<'_>) {
        if entry.compressible_nodes().is_none() {
            self.compact_flat_value(entry, compressor);
        }
    }

    fn compact_flat_value(&self, entry: &mut Entry, compressor: &mut Compressor<'_>) -> Attempt {
        let is_compacted = entry.compact_collection(self.occasion(Occasion::Idle));
        let attempt =
            if entry.pending_bytes() == 0 && !(self.is_forced && entry.kind() == ObjType::String) {
                Attempt::Rejected
            } else if self.config.string_compression.get() {
                entry.compress(compressor)
            } else {
                entry.set_incompressible(true);
                Attempt::Rejected
            };
        if is_compacted { Attempt::Compacted } else { attempt }
    }

    fn add_read_growth(&self, bytes: usize) {
        self.hot_entries.fetch_add(1, Ordering::Relaxed);
        if self.memory_limit() > 0 {
            self.uncounted.add(bytes as i64);
            self.uncounted_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    /// Lets up to `bytes` of the growth that reads have caused count towards `maxmemory`.
    #[inline]
    pub fn count_read_growth(&self, bytes: u64) {
        if let taken @ 1.. = take_up_to(&self.uncounted_bytes, bytes) {
            self.uncounted.add(-(taken as i64));
        }
    }

    fn occasion(&self, unless_forced: Occasion) -> Occasion {
        if self.is_forced { Occasion::Forced } else { unless_forced }
    }
}

impl Store {
    /// Returns `true` if the inner nodes of lists and streams are compressed. With tiered storage,
    /// they move to the device instead.
    pub fn compresses_nodes(&self) -> bool {
        self.config.string_compression.get() && !self.is_tiered()
    }
}

impl Keyspace<'_> {
    /// Compresses an entry with this `text` before it is inserted. That saves a sweep the search
    /// for it, and leaves no hole in a slab.
    #[inline(never)]
    pub(super) fn compress_new_string(&mut self, entry: &mut Entry, text: &[u8]) {
        let compaction = &self.store.compaction;
        match entry.pending_bytes() {
            0 => {}
            _ if codec::looks_random(text) => entry.set_incompressible(true),
            _ => {
                if let Some(mut compressor) = compaction.dictionaries.try_compressor() {
                    compaction.compact(entry, &mut compressor);
                }
                if let Some(Overflow { compression_budget }) = &mut self.effects.overflow {
                    *compression_budget = compression_budget.saturating_sub(entry.size());
                }
            }
        }
    }

    /// Decides about a value that is being read repeatedly.
    pub(super) fn is_worth_expanding(&self) -> bool {
        self.effects.overflow.is_none() || rand::random_ratio(1, READS_PER_EXPANSION)
    }

    pub(super) fn may_expand_for_read(&self) -> bool {
        let compaction = &self.store.compaction;
        let (limit, uncounted) = (compaction.memory_limit(), &compaction.uncounted_bytes);
        !self.store.is_scratch()
            && (limit == 0 || uncounted.load(Ordering::Relaxed) < limit / UNCOUNTED_DIVISOR)
            && (!self.store.config.database_limits.is_set() || self.has_quota_to_expand())
    }

    /// A quota counts the growth at once, so reads must not bring a database near it.
    #[cold]
    fn has_quota_to_expand(&self) -> bool {
        let (quota, totals) =
            (self.store.config.database_limits.get(self.db).quota, &self.store.totals);
        let (used, pending) = (totals.memory(self.db), totals.pending_bytes(self.db));
        quota == 0 || used < quota / 8 * 7 || used < quota && pending < quota / UNCOUNTED_DIVISOR
    }

    /// Expands a compact entry in place, and returns it.
    pub(super) fn expand_for_read(&mut self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        let compaction = &self.store.compaction;
        let db = self.db_for_key_mut(self.db, key);
        let mut entry = db.find_to_move(key)?;
        let before = entry.allocated_bytes();
        entry.expand();
        compaction.add_read_growth(entry.allocated_bytes().saturating_sub(before));
        drop(entry);
        db.close_entry(Some(key));
        Some(self.key_ref(self.db_for_key(self.db, key).find(key)?))
    }

    /// Decompresses the nodes of a list or stream that reads keep decompressing, while there is room.
    /// [`Keyspace::read`] does this. A command that searches a value before it writes must call it.
    #[inline(never)]
    pub fn expand_hot_nodes(&mut self, key: &Key<'_>) {
        let is_hot = |entry: &Entry| match entry.obj() {
            Some(Obj::List(list)) => list.has_hot_nodes(),
            Some(Obj::Stream(stream)) => stream.entries.has_hot_nodes(),
            _ => false,
        };
        let compaction = &self.store.compaction;
        while self.db_for_key(self.db, key).find(key).is_some_and(|it| is_hot(&it))
            && self.may_expand_for_read()
            && !self.is_locked(key.id())
        {
            let db = self.db_for_key_mut(self.db, key);
            let growth = db
                .find_to_move(key)
                .and_then(|mut entry| entry.compressible_nodes()?.expand_hot_node());
            db.close_entry(Some(key));
            let Some(growth) = growth else { break };
            db.close_charge(growth as i64);
            compaction.add_read_growth(growth);
        }
    }

    /// Reports the pending bytes of the value that was last looked up for writing, after its change.
    /// This is optional, and saves the write hook a second lookup.
    #[inline]
    pub fn report_pending_bytes(&mut self, key: &Key<'_>, bytes: usize) {
        let db = self.db_for_key_mut(self.db, key);
        debug_assert!(db.find(key).is_some_and(|it| it.pending_bytes() == bytes));
        if db.pending.is_open(key) {
            db.pending.close(bytes);
        }
    }

    /// Counts the pending bytes of a key that has changed. Makes a collection compact if the running
    /// command has created it with several elements. Such a record is rarely changed again soon,
    /// except by a script.
    #[inline]
    pub(super) fn finish_write(&mut self, key: &Key<'_>, elements: usize) {
        if elements > 1 && self.created_hash == key.hash && !self.is_script
            || self.store.compaction.is_forced
        {
            self.compact(key);
        }
        let db = self.db_for_key_mut(self.db, key);
        if db.memory.is_some() {
            return self.finish_counted_write(key);
        }
        db.close_entry(Some(key));
    }

    #[cold]
    #[inline(never)]
    fn finish_counted_write(&mut self, key: &Key<'_>) {
        let growth = self.command_growth();
        let db = self.db_for_key_mut(self.db, key);
        db.close_entry(Some(key));
        db.close_charge(growth);
    }

    #[inline(never)]
    fn compact(&mut self, key: &Key<'_>) {
        let (store, compaction) = (self.store, &self.store.compaction);
        let Some(mut entry) = self.db_for_key_mut(self.db, key).find_to_move(key) else { return };
        if compaction.is_forced {
            if let Some(nodes) = entry.compressible_nodes().filter(|_| store.compresses_nodes()) {
                nodes.compress_all();
            }
            compaction.compact(&mut entry, &mut compaction.compressor(Urgency::Immediate));
        } else {
            entry.compact_collection(Occasion::Created);
        }
    }
}

/// Subtracts at most `bytes` from a counter, and returns that amount. Does not write to a counter
/// of 0.
#[inline]
fn take_up_to(counter: &AtomicU64, bytes: u64) -> u64 {
    let subtract = |old: u64| (old > 0).then(|| old.saturating_sub(bytes));
    counter
        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract)
        .map_or(0, |old| old.min(bytes))
}
