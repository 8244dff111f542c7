//! The search indexes of the server, and the way from a committed write to them. Knows nothing of
//! commands or queries. See `docs/internals/search.md`.

mod catalog;
mod conflicts;
mod cursor;
mod entries;
mod flushes;
mod garbage;
mod index;
mod prefixes;
mod queue;
mod reader;
mod scan;
mod stored;

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread::Thread;
use std::time::Instant;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use tsubame_cluster::SlotSet;
use tsubame_config::Config;
use tsubame_storage::keyspace::{DatabaseReset, Key, Keyspace, Store};

pub use self::catalog::{Catalog, CatalogError};
pub use self::cursor::{ClusterQuery, Cursor, QuerySettings};
pub use self::entries::{Entries, MERGE_COMMAND};
pub use self::flushes::cover_all_slots;
pub use self::index::{Failures, Index, Snapshot};
use self::prefixes::Prefixes;
pub use self::reader::{Loads, ReadGuard, Reader, Version, WriteHold};
pub use self::scan::ScanProgress;
pub use self::stored::{JsonType, LOAD_BATCH_KEYS, Stored, read_sources};

/// The rows of a query cause no eviction. They are limited to this part of `maxmemory` instead, but
/// not to less than [`QUERY_BYTES_MIN`].
const MAXMEMORY_SHARES: usize = 8;
const QUERY_BYTES_MIN: usize = 4 << 20;

/// The size of a queue at which writers wait. What it keeps and what it adds to the index at once can
/// cause eviction, so it is also limited to a part of `maxmemory`.
const QUEUE_BYTES: RangeInclusive<u64> = 64 << 10..=4 << 20;
const QUEUE_SHARES: u64 = 64;

/// The indexes, and the state that their background thread shares with the workers.
pub struct SearchIndexes {
    /// Replaced only under the global barrier.
    catalog: ArcSwap<Catalog>,
    prefixes: ArcSwap<Prefixes>,
    /// The indexes whose first scan follows a load. Some of them may have finished it.
    rebuilding: Mutex<Vec<Weak<Index>>>,
    json: JsonType,
    /// The number of indexes whose queue is full, plus that of the [`WriteHold`]s.
    backlogged: Arc<AtomicUsize>,
    /// A copy of the setting.
    maxmemory: AtomicU64,
    /// Set between [`SearchIndexes::begin_group`] and its end.
    group: Mutex<Option<Group>>,
    has_group: AtomicBool,
    pub indexer: Indexer,
    /// The version of the slot map with whose primaries the catalog was last the same, or 0.
    pub synced_map_version: AtomicU64,
    /// A background job compares the catalog with theirs, or deletes expired indexes.
    pub has_job: AtomicBool,
    /// The IDs that coming changes will have if they skip the scan, oldest first. Otherwise they will
    /// have the complement.
    pub announced: Mutex<Vec<u64>>,
    /// The slots and the Unix time in milliseconds of the last flush, for as long as other primaries
    /// may have older entries that this node lacks.
    pub unsynced_flush: Mutex<Option<(SlotSet, u64)>>,
    /// When some primary first refused this node as unknown, since the last exchange.
    pub unknown_since: Mutex<Option<Instant>>,
}

/// Commits that queries see only together.
#[derive(Default)]
struct Group {
    indexes: Vec<Arc<Index>>,
    /// It outlasts the barrier.
    is_held: bool,
}

/// The background thread, as the workers see it.
#[derive(Default)]
pub struct Indexer {
    /// `None` until it is first needed.
    pub thread: Mutex<Option<Thread>>,
    /// The thread has no work, and sleeps until it is woken.
    pub is_idle: AtomicBool,
    /// A parked client waits for a scan or for room in a queue.
    pub has_waiters: AtomicBool,
    /// The indexes that may have work. The thread visits no others.
    scheduled: Mutex<Vec<Weak<Index>>>,
    /// Dropped indexes that would take a worker too long to free.
    pub retired: Mutex<Vec<Arc<Index>>>,
}

impl SearchIndexes {
    pub fn new(json: JsonType) -> Self {
        let (catalog, backlogged, maxmemory, has_group) = Default::default();
        let (indexer, synced_map_version, has_job, announced) = Default::default();
        Self {
            catalog,
            json,
            backlogged,
            maxmemory,
            has_group,
            group: Mutex::default(),
            prefixes: ArcSwap::default(),
            rebuilding: Mutex::default(),
            indexer,
            synced_map_version,
            has_job,
            announced,
            unsynced_flush: Mutex::default(),
            unknown_since: Mutex::default(),
        }
    }

    /// Adapts the limit of the queues to the setting.
    #[inline]
    pub fn set_maxmemory(&self, bytes: u64) {
        if self.maxmemory.load(Ordering::Relaxed) != bytes {
            self.maxmemory.store(bytes, Ordering::Relaxed);
        }
    }

    fn queue_bytes_max(&self) -> usize {
        (match self.maxmemory.load(Ordering::Relaxed) {
            0 => *QUEUE_BYTES.end(),
            bytes => (bytes / QUEUE_SHARES).clamp(*QUEUE_BYTES.start(), *QUEUE_BYTES.end()),
        }) as usize
    }

    /// Returns the size of a queue at which the indexer starts at once.
    pub fn queue_bytes_urgent(&self) -> usize {
        self.queue_bytes_max() / 4
    }

    pub fn catalog(&self) -> Guard<Arc<Catalog>> {
        self.catalog.load()
    }

    /// Installs a catalog. The caller holds the global barrier, and then wakes the indexer.
    pub fn replace(&self, store: &Store, catalog: Catalog) {
        store.set_has_search_indexes(!catalog.is_empty());
        let catalog = Arc::new(catalog);
        self.prefixes.store(Prefixes::new(catalog.indexes()).into());
        *self.rebuilding.lock() =
            catalog.indexes().filter(|it| it.is_rebuilding()).map(Arc::downgrade).collect();
        for index in self.catalog.swap(catalog.clone()).indexes() {
            if catalog.get(&index.name).is_none_or(|kept| !Arc::ptr_eq(kept, index)) {
                index.retire();
                if index.is_slow_to_free() {
                    self.indexer.retired.lock().push(index.clone());
                }
            }
        }
        let has_work =
            |it: &&Arc<Index>| it.scan_progress().is_some() || !it.is_current(&it.snapshot());
        catalog.indexes().filter(has_work).for_each(|index| self.indexer.schedule(index));
    }

    /// Like [`SearchIndexes::replace`], for a catalog with the same indexes. The indexer can sleep.
    pub fn replace_dictionaries(&self, store: &Store, catalog: Catalog) {
        store.set_has_search_indexes(!catalog.is_empty());
        self.catalog.store(catalog.into());
    }

    /// Returns `true` until the indexes of a start or a full synchronization have been built.
    pub fn is_rebuilding(&self) -> bool {
        let mut rebuilding = self.rebuilding.lock();
        while rebuilding.pop_if(|it| it.upgrade().is_none_or(|it| !it.is_rebuilding())).is_some() {}
        !rebuilding.is_empty()
    }

    /// Returns `true` if the writers of some index must wait.
    #[inline]
    pub fn has_backpressure(&self) -> bool {
        self.backlogged.load(Ordering::Relaxed) > 0
    }

    /// Returns `true` if a write to this key must wait. `None` stands for any key.
    pub fn delays_write(&self, key: Option<&[u8]>) -> bool {
        let is_full = |index: &Arc<Index>| {
            index.queued_bytes() >= self.queue_bytes_max()
                || index.write_holds.load(Ordering::SeqCst) > 0
        };
        // The indexer reads this after it has emptied a queue, and when it is woken.
        self.indexer.has_waiters.store(true, Ordering::SeqCst);
        match key {
            Some(key) => self.prefixes.load().covering(key).any(is_full),
            None => self.catalog().indexes().any(is_full),
        }
    }

    /// Drops or rebuilds the indexes after a flush or a swap of their database. `slots` are those
    /// that a flush counts for in a cluster. See [`SearchIndexes::replace`] for the duties of the caller.
    pub fn reset(&self, store: &Store, reset: DatabaseReset, slots: Option<SlotSet>) {
        self.announced.lock().clear();
        self.synced_map_version.store(0, Ordering::Relaxed);
        let catalog = match reset {
            DatabaseReset::Flushed => self.flushed_catalog(slots),
            DatabaseReset::Swapped => self.catalog().swapped(),
        };
        self.replace(store, catalog);
    }

    /// Returns the catalog that a flush leaves. See [`SearchIndexes::reset`] for `slots`.
    pub fn flushed_catalog(&self, slots: Option<SlotSet>) -> Catalog {
        slots.map(|slots| self.catalog().flushed(&slots)).unwrap_or_default()
    }

    /// Queues the current values of the keys that the running section has changed, as one batch per
    /// index. A key whose shard is not latched stays for the next call.
    pub fn queue_changes(&self, ks: &mut Keyspace<'_>) {
        let mut documents = std::mem::take(&mut ks.effects.documents);
        let (prefixes, mut covered, mut later) = (self.prefixes.load(), Vec::new(), Vec::new());
        for name in documents.keys.view().iter() {
            let mut indexes =
                prefixes.covering(name).filter(|index| index.has_started()).peekable();
            match indexes.peek().map(|_| Key::new(name)) {
                Some(key) if ks.is_latched(&key) => {
                    covered.extend(indexes.map(|index| (index, key)))
                }
                Some(_) => later.push(name.to_vec()),
                None => {}
            }
        }
        // The sort is stable, so the keys of an index stay in the order of their writes.
        covered.sort_by_key(|it| Arc::as_ptr(it.0));
        for batch in covered.chunk_by(|a, b| Arc::ptr_eq(a.0, b.0)) {
            let index = batch[0].0;
            let keys = match documents.has_hidden_names() {
                true => index
                    .changed_names(&documents)
                    .map(Key::new)
                    .filter(|key| ks.is_latched(key))
                    .collect(),
                false => Vec::from_iter(batch.iter().map(|it| it.1)),
            };
            let changes = index.capture(self.json, ks, &keys);
            if !changes.is_empty() {
                index.commit(changes, self);
            }
        }
        documents.clear();
        later.iter().for_each(|name| documents.push(name));
        ks.effects.documents = documents;
    }

    /// Returns the size of the longest queue, between two passes of the indexer.
    pub fn longest_queue_bytes(&self) -> usize {
        let scheduled = self.indexer.scheduled.lock().clone();
        scheduled.iter().filter_map(Weak::upgrade).map(|it| it.queued_bytes()).max().unwrap_or(0)
    }

    /// Hides the changes that follow from queries, until [`SearchIndexes::end_group`]. Several
    /// workers can then commit parts of one step of the history. The caller holds the barrier.
    pub fn begin_group(&self) {
        self.group.lock().get_or_insert_default();
        self.has_group.store(true, Ordering::Relaxed);
    }

    /// Like [`SearchIndexes::begin_group`], but only [`SearchIndexes::release_group`] ends it.
    pub fn hold_group(&self) {
        self.begin_group();
        self.group.lock().iter_mut().for_each(|group| group.is_held = true);
    }

    /// The caller has latched the keys of the transaction that the group was held for.
    pub fn release_group(&self) {
        self.group.lock().iter_mut().for_each(|group| group.is_held = false);
        self.end_group();
    }

    /// Must precede the release of the barrier.
    #[inline]
    pub fn end_group(&self) {
        if self.has_group.load(Ordering::Relaxed)
            && let Some(group) = self.group.lock().take_if(|group| !group.is_held)
        {
            self.has_group.store(false, Ordering::Relaxed);
            group.indexes.iter().for_each(|index| index.queue.lock().end_group());
        }
    }

    /// Applies all queues. A change must not be indexed with fields that its copy lacks, unless a scan
    /// follows. The caller holds the global barrier.
    pub fn apply_queues(&self, store: &Store) {
        self.catalog().indexes().for_each(|index| drop(index.refresh(self, store)));
    }

    /// Returns the size of the cursors of all indexes.
    pub fn cursor_bytes(&self) -> usize {
        let bytes =
            |index: &Arc<Index>| index.cursors.lock().values().map(|it| it.bytes).sum::<usize>();
        self.catalog().indexes().map(bytes).sum()
    }

    /// Returns the size of the segments of all indexes.
    pub fn heap_bytes(&self) -> usize {
        self.catalog().indexes().map(|index| index.snapshot().view.heap_bytes()).sum()
    }
}

/// Returns the limit for the memory of one query, and for that of all cursors together.
pub fn query_bytes_max(config: &Config) -> usize {
    let bytes = usize::try_from(config.proto_max_bulk_len.get()).unwrap_or(usize::MAX);
    match config.maxmemory.get() {
        0 => bytes,
        maxmemory => bytes.min((maxmemory as usize / MAXMEMORY_SHARES).max(QUERY_BYTES_MIN)),
    }
}

impl Indexer {
    /// Makes the next pass visit an index.
    pub fn schedule(&self, index: &Arc<Index>) {
        if !index.is_scheduled.swap(true, Ordering::SeqCst) {
            self.scheduled.lock().push(Arc::downgrade(index));
        }
    }

    pub fn has_scheduled(&self) -> bool {
        !self.scheduled.lock().is_empty()
    }

    /// Returns the indexes for one pass.
    pub fn take_scheduled(&self) -> impl Iterator<Item = Arc<Index>> {
        let scheduled = std::mem::take(&mut *self.scheduled.lock()).into_iter();
        let live =
            scheduled.filter_map(|index| index.upgrade()).filter(|index| !index.is_retired());
        live.inspect(|index| index.is_scheduled.store(false, Ordering::SeqCst))
    }

    pub fn wake(&self) {
        self.is_idle.store(false, Ordering::SeqCst);
        self.thread.lock().iter().for_each(Thread::unpark);
    }
}
