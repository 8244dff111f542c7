//! The search indexes of the server, and the way from a committed write to them. Knows nothing of
//! commands or queries. See `docs/internals/search.md`.

mod catalog;
mod conflicts;
mod cursor;
mod entries;
mod flushes;
mod garbage;
mod index;
mod queue;
mod scan;
mod stored;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::Thread;
use std::time::Instant;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use tsubame_cluster::SlotSet;
use tsubame_config::Config;
use tsubame_storage::keyspace::{DatabaseReset, Key, Keyspace, Store};

pub use self::catalog::{Catalog, CatalogError};
pub use self::cursor::Cursor;
pub use self::entries::{Entries, MERGE_COMMAND};
pub use self::flushes::cover_all_slots;
pub use self::index::{Failures, Index, Snapshot};
pub use self::scan::ScanProgress;
pub use self::stored::{JsonType, Stored, read_sources};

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
    json: JsonType,
    /// The number of indexes whose queue is full.
    backlogged: Arc<AtomicUsize>,
    /// A copy of the setting.
    maxmemory: AtomicU64,
    /// Set between [`SearchIndexes::begin_group`] and its end.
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

/// The background thread, as the workers see it.
#[derive(Default)]
pub struct Indexer {
    /// `None` until it is first needed.
    pub thread: Mutex<Option<Thread>>,
    /// The thread has no work, and sleeps until it is woken.
    pub is_idle: AtomicBool,
    /// A parked client waits for a scan or for room in a queue.
    pub has_waiters: AtomicBool,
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
        for index in self.catalog.swap(catalog.clone()).indexes() {
            if catalog.get(&index.name).is_none_or(|kept| !Arc::ptr_eq(kept, index)) {
                index.retire();
                if index.is_slow_to_free() {
                    self.indexer.retired.lock().push(index.clone());
                }
            }
        }
    }

    /// Returns `true` if the writers of some index must wait.
    #[inline]
    pub fn has_backpressure(&self) -> bool {
        self.backlogged.load(Ordering::Relaxed) > 0
    }

    /// Returns `true` if a write to this key must wait. `None` stands for any key.
    pub fn delays_write(&self, key: Option<&[u8]>) -> bool {
        let covers = |index: &Index| key.is_none_or(|key| index.definition().covers(key));
        // The indexer reads this after it has emptied a queue.
        self.indexer.has_waiters.store(true, Ordering::SeqCst);
        self.catalog()
            .indexes()
            .any(|index| index.queued_bytes() >= self.queue_bytes_max() && covers(index))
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
        let names = documents.keys.view();
        let (mut keys, mut later) = (Vec::with_capacity(names.len()), Vec::new());
        for key in names.iter().map(Key::new) {
            if ks.is_latched(&key) { keys.push(key) } else { later.push(key.bytes.to_vec()) }
        }
        for index in self.catalog().indexes().filter(|index| index.has_started()) {
            let changes = if documents.has_hidden_names() {
                let own = index.changed_names(&documents).map(Key::new);
                index.capture(self.json, ks, &Vec::from_iter(own.filter(|key| ks.is_latched(key))))
            } else {
                index.capture(self.json, ks, &keys)
            };
            if !changes.is_empty() && index.push(changes, self) {
                self.indexer.wake();
            }
        }
        if self.indexer.is_idle.load(Ordering::SeqCst) && self.has_queued_changes() {
            self.indexer.wake();
        }
        drop(keys);
        documents.clear();
        later.iter().for_each(|name| documents.push(name));
        ks.effects.documents = documents;
    }

    pub fn has_queued_changes(&self) -> bool {
        self.catalog().indexes().any(|index| index.queued_bytes() > 0)
    }

    /// Returns `true` if a queue is too long to wait for further changes.
    pub fn has_urgent_changes(&self) -> bool {
        self.catalog().indexes().any(|index| index.queued_bytes() >= self.queue_bytes_urgent())
    }

    /// Hides the changes that follow from queries, until [`SearchIndexes::end_group`]. Several
    /// workers can then commit parts of one step of the history. The caller holds the barrier.
    pub fn begin_group(&self) {
        if !self.has_group.swap(true, Ordering::Relaxed) {
            self.catalog().indexes().for_each(|index| index.set_grouping(true));
        }
    }

    /// Must precede the release of the barrier.
    #[inline]
    pub fn end_group(&self) {
        if self.has_group.load(Ordering::Relaxed) {
            self.has_group.store(false, Ordering::Relaxed);
            self.catalog().indexes().for_each(|index| index.set_grouping(false));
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
    pub fn wake(&self) {
        self.is_idle.store(false, Ordering::SeqCst);
        self.thread.lock().iter().for_each(Thread::unpark);
    }
}
