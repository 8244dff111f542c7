//! One index: the queue of its committed changes, and the latest view.
//!
//! Writers only append to the queue. A query or the indexer applies the queue under the `writer`
//! lock when it needs a newer view. That never takes a latch, so a holder of the barrier may wait
//! for it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tsubame_base::sys::unix_ms;
use tsubame_search::{Definition, Failure, FieldKind, LinkStep, Linked, Merge, Merged, Name, View};
use tsubame_storage::keyspace::{ChangedDocuments, Key, Keyspace, Store};
use tsubame_storage::tier::ColdReadError;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::SearchIndexes;
use super::cursor::Cursor;
use super::garbage::{Garbage, ReplacedSegments};
use super::queue::{Change, Queue, apply, load};
use super::reader::Reader;
use super::scan::Scan;
use super::stored::{Copier, JsonType};

/// A worker applies a queue of at most this size itself, in about 0.2 ms.
const QUEUE_BYTES_CHEAP: usize = 8 << 10;

/// A merge of at most this size is part of applying the queue.
const MERGE_BYTES_CHEAP: usize = 64 << 10;

/// The indexer does merges of at most this size itself.
const MERGE_BYTES_SHORT: usize = 2 << 20;

/// Each vector is an allocation. An index with fewer documents is freed at once.
const SLOW_FREE_DOCUMENTS: u64 = 10_000;

pub struct Index {
    pub name: Name,
    definition: ArcSwap<Definition>,
    /// The commands that define the index, in RESP.
    statements: Mutex<Vec<Vec<u8>>>,
    /// See [`Index::digest`].
    digest: AtomicU64,
    /// The graphs that were loaded with the definition, by field, until they have been used.
    saved_graphs: Mutex<BTreeMap<usize, Arc<Vec<u8>>>>,
    /// Changes are queued. During a load they are not, because a scan follows it.
    has_started: AtomicBool,
    is_retired: AtomicBool,
    /// The first scan follows a load, so the server is not ready without it.
    follows_load: AtomicBool,
    /// The indexer is going to visit the index.
    pub(super) is_scheduled: AtomicBool,
    pub(super) queue: Mutex<Queue>,
    /// A copy of [`Queue::bytes`].
    queued_bytes: AtomicUsize,
    /// The number of queries for which the writers must wait.
    pub(super) write_holds: AtomicUsize,
    /// Counts the changes of `queue`. It is written under that lock.
    sequence: AtomicU64,
    published: ArcSwap<Snapshot>,
    writer: Mutex<Writer>,
    /// `None` once all existing keys have been queued.
    pub(super) scan: Mutex<Option<Scan>>,
    /// A worker has a time slice of the scan to run.
    pub has_scan_task: AtomicBool,
    /// Set by [`Index::exclude_existing_keys`], until a scan adds those keys.
    excludes_keys: AtomicBool,
    pub failures: Mutex<Failures>,
    pub cursors: Mutex<HashMap<u64, Cursor>>,
    /// The number of queries, by dialect.
    pub uses: [AtomicU64; 4],
    /// The time spent on applying changes.
    pub indexing_us: AtomicU64,
    /// The time that [`Index::age`] has counted since the last query or write, plus 1. 0 until the
    /// first such call.
    idle_ms: AtomicU64,
    /// Covers the documents of a retired index, which a job may keep for a while. It is written under
    /// the lock of `queue`.
    retired_memory: Garbage,
}

/// A view, and how far it has come.
#[derive(Clone)]
pub struct Snapshot {
    pub view: View,
    pub(super) sequence: u64,
    /// All documents have their values for this many leading fields. 0 during the first scan.
    pub complete_fields: usize,
    /// Set while the view lacks a document that cannot be read from tiered storage.
    pub read_error: Option<ColdReadError>,
}

/// The documents that could not be indexed.
#[derive(Debug, Clone, Default)]
pub struct Failures {
    /// The number of failures and the last one, by the position of the field. `None` counts all.
    pub by_field: BTreeMap<Option<usize>, (u64, Failure)>,
    /// The queries that have failed because of a timeout, or because the index was being built.
    pub timeouts: u64,
    pub too_early: u64,
}

#[derive(Default)]
struct Writer {
    /// The merge that runs in the background.
    merging: Option<Merge>,
    /// Steps for the graphs run in the background.
    is_linking: bool,
    /// The changes whose records could not be read. They are tried again with each batch.
    unreadable: Vec<Change>,
    replaced: ReplacedSegments,
}

impl Index {
    pub(super) fn new(name: &[u8], definition: Arc<Definition>, statements: Vec<Vec<u8>>) -> Self {
        let view = View::new(definition.clone());
        let snapshot = Snapshot { view, sequence: 0, complete_fields: 0, read_error: None };
        Self {
            name: name.into(),
            definition: definition.into(),
            digest: statements.iter().fold(0, |it, next| xxh3_64_with_seed(next, it)).into(),
            statements: statements.into(),
            saved_graphs: Mutex::default(),
            has_started: false.into(),
            is_retired: false.into(),
            follows_load: true.into(),
            is_scheduled: false.into(),
            queue: Mutex::default(),
            queued_bytes: 0.into(),
            sequence: 0.into(),
            published: ArcSwap::from_pointee(snapshot),
            writer: Mutex::default(),
            scan: Some(Scan::default()).into(),
            has_scan_task: false.into(),
            write_holds: 0.into(),
            excludes_keys: false.into(),
            failures: Mutex::default(),
            cursors: Mutex::default(),
            uses: Default::default(),
            indexing_us: 0.into(),
            idle_ms: 0.into(),
            retired_memory: Garbage::default(),
        }
    }

    pub fn definition(&self) -> Arc<Definition> {
        self.definition.load_full()
    }

    /// Returns a number that is the same on all servers with this name and definition.
    pub fn digest(&self) -> u64 {
        self.digest.load(Ordering::Relaxed)
    }

    /// Restarts the timer of a `TEMPORARY` index.
    pub fn touch(&self) {
        self.idle_ms.store(0, Ordering::Relaxed);
    }

    /// Advances that timer by the time since the last call, unless it was restarted meanwhile.
    pub fn age(&self, elapsed_ms: u64) {
        let advance = |idle_ms| Some(if idle_ms == 0 { 1 } else { idle_ms + elapsed_ms });
        _ = self.idle_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance);
    }

    /// Returns `true` if the index is `TEMPORARY`, and this node has not used it for that long.
    pub fn has_expired(&self) -> bool {
        let idle = Duration::from_millis(self.idle_ms.load(Ordering::Relaxed));
        self.definition.load().idle_max.is_some_and(|max| idle > max)
    }

    /// Returns the latest view, which may lack queued changes.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.published.load_full()
    }

    /// Returns `true` if the index has been dropped, or replaced by another one of its name.
    pub fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    /// Returns `true` if nothing has been queued since the snapshot.
    pub fn is_current(&self, snapshot: &Snapshot) -> bool {
        self.sequence.load(Ordering::SeqCst) == snapshot.sequence && !self.is_retired()
    }

    /// Returns [`Snapshot::complete_fields`] of the next view.
    pub fn complete_fields(&self) -> usize {
        let (known, all) =
            (self.published.load().complete_fields, self.definition.load().fields.len());
        if known == all { all } else { self.queue.lock().complete_fields }
    }

    /// Declares that the existing keys need no scan. The caller holds the global barrier.
    pub fn skip_scan(&self) {
        self.finish_scan(&mut self.scan.lock());
    }

    /// Like [`Index::skip_scan`], at the creation of an index with `SKIPINITIALSCAN`.
    pub fn exclude_existing_keys(&self, ks: &mut Keyspace<'_>) {
        ks.effects.documents.hide_from(self.id());
        self.excludes_keys.store(true, Ordering::Relaxed);
        self.skip_scan();
    }

    /// Returns `true` if the index may have keys that `SKIPINITIALSCAN` has excluded. They enter it
    /// with a scan.
    pub fn may_have_older_keys(&self) -> bool {
        self.definition().skips_scan && !self.excludes_keys.load(Ordering::Relaxed)
    }

    /// Returns the names of the changes that this index receives.
    pub(super) fn changed_names<'a>(
        &self,
        documents: &'a ChangedDocuments,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let excludes = documents.has_hidden_names() && self.excludes_keys.load(Ordering::Relaxed);
        documents.names(excludes.then(|| self.id()))
    }

    /// Differs between all indexes that exist at one time.
    fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Returns a view with all changes that have been committed. May block.
    pub fn refresh(&self, indexes: &SearchIndexes, store: &Store) -> Arc<Snapshot> {
        self.refresh_for(None, (indexes, store), true).expect("it may block")
    }

    /// Like [`Index::refresh`], and makes the view that of `reader`. Unless it `may_block`, it returns
    /// `None` instead of blocking or working for long.
    pub fn refresh_for(
        &self,
        reader: Option<&Reader>,
        (indexes, store): (&SearchIndexes, &Store),
        may_block: bool,
    ) -> Option<Arc<Snapshot>> {
        let (snapshot, queue) = (self.snapshot(), self.queue.lock());
        if self.is_current(&snapshot) && snapshot.read_error.is_none() {
            reader.into_iter().for_each(Reader::pin);
            return Some(snapshot);
        }
        drop((queue, snapshot));
        let mut writer = if may_block { self.writer.lock() } else { self.writer.try_lock()? };
        let queue = self.queue.lock();
        let is_allowed = may_block
            || queue.bytes() <= QUEUE_BYTES_CHEAP
                && !self.definition().may_check_long(queue.bytes())
                && writer.unreadable.is_empty()
                && !queue.has_cold_values();
        is_allowed.then(|| {
            reader.into_iter().for_each(Reader::pin);
            self.apply_queue(&mut writer, queue, indexes.json, store)
        })
    }

    /// Does the short merges that are due. Returns a long one, which the caller must run and pass
    /// to [`Index::finish_merge`].
    pub fn merge(&self) -> Option<Merge> {
        loop {
            let mut writer = self.writer.lock();
            let snapshot = self.snapshot();
            let merge =
                snapshot.view.next_merge(writer.merging.as_ref()).filter(|_| !self.is_retired())?;
            if merge.bytes() > MERGE_BYTES_SHORT {
                return writer.merging.is_none().then(|| writer.merging.insert(merge).clone());
            }
            let view = snapshot.view.clone().with_merged(merge.run());
            self.publish(&mut writer, Snapshot { view, ..Snapshot::clone(&snapshot) });
        }
    }

    pub fn finish_merge(&self, merged: Merged) {
        let mut writer = self.writer.lock();
        let Snapshot { view, sequence, complete_fields, read_error } =
            Snapshot::clone(&self.snapshot());
        writer.merging = None;
        self.publish(
            &mut writer,
            Snapshot { view: view.with_merged(merged), sequence, complete_fields, read_error },
        );
    }

    /// Returns the steps that the graphs need. Unless there are none, the caller must pass them to
    /// [`Index::link`].
    pub fn start_linking(&self) -> Vec<LinkStep> {
        let (mut writer, snapshot) = (self.writer.lock(), self.snapshot());
        // A saved graph is compared with all documents.
        if writer.is_linking || snapshot.complete_fields < self.definition().fields.len() {
            return Vec::new();
        }
        let steps = Vec::from_iter(snapshot.view.link_steps());
        self.saved_graphs.lock().retain(|field, _| steps.iter().any(|it| it.field() == *field));
        writer.is_linking = !steps.is_empty();
        steps
    }

    /// Runs each step for about `duration`, and publishes its result.
    pub fn link(&self, steps: Vec<LinkStep>, duration: Duration) {
        for mut step in steps {
            let (started, field) = (Instant::now(), step.field());
            let saved = self.saved_graphs.lock().get(&field).cloned();
            saved.iter().for_each(|saved| step.restore(saved));
            self.finish_step(step.run(&|| started.elapsed() < duration));
            self.saved_graphs.lock().remove(&field);
            self.indexing_us.fetch_add(started.elapsed().as_micros() as u64, Ordering::Relaxed);
        }
        self.writer.lock().is_linking = false;
    }

    fn finish_step(&self, linked: Linked) {
        let (mut writer, old) = (self.writer.lock(), self.snapshot());
        self.publish(
            &mut writer,
            Snapshot { view: old.view.clone().with_linked(linked), ..Snapshot::clone(&old) },
        );
        // The replaced pages are freed without the lock.
        drop((writer, old));
    }

    /// Passes the position of each field with a graph, and pieces of that graph, to `write`.
    pub(super) fn save_graphs<E>(
        &self,
        mut write: impl FnMut(usize, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let unused = self.saved_graphs.lock().clone();
        for (field, saved) in &unused {
            saved.chunks(1 << 20).try_for_each(|piece| write(*field, piece))?;
        }
        let snapshot = self.snapshot();
        let mut pieces = snapshot.view.saved_graphs().filter(|it| !unused.contains_key(&it.0));
        pieces.try_for_each(|(field, piece)| write(field, &piece))
    }

    pub(super) fn restore_graph(&self, field: usize, piece: &[u8]) {
        Arc::make_mut(self.saved_graphs.lock().entry(field).or_default()).extend_from_slice(piece);
    }

    pub(super) fn is_slow_to_free(&self) -> bool {
        let is_vector = |it: &tsubame_search::Field| matches!(it.kind, FieldKind::Vector(_));
        self.snapshot().view.len() > SLOW_FREE_DOCUMENTS
            && self.definition().fields.iter().any(is_vector)
    }

    /// Frees the replaced segments that are no longer read, after it has
    /// [closed outdated cursors](Index::close_outdated_cursors). Returns `true` if others remain.
    pub fn free_replaced_segments(&self, extra_bytes: usize) -> bool {
        let (mut writer, current) = (self.writer.lock(), self.snapshot());
        if !writer.replaced.is_empty() {
            self.close_outdated_cursors(&current.view, extra_bytes);
            writer.replaced.free_unused(&current.view);
        }
        !writer.replaced.is_empty()
    }

    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::SeqCst)
    }

    pub fn statements(&self) -> Vec<Vec<u8>> {
        self.statements.lock().clone()
    }

    pub(super) fn has_started(&self) -> bool {
        self.has_started.load(Ordering::SeqCst)
    }

    /// Makes commits queue their changes, for an index that does not come from a load.
    pub fn start(&self) {
        self.follows_load.store(false, Ordering::Relaxed);
        self.start_queueing();
    }

    pub(super) fn start_queueing(&self) {
        self.has_started.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_rebuilding(&self) -> bool {
        self.follows_load.load(Ordering::Relaxed) && self.published.load().complete_fields == 0
    }

    /// Frees the queue and the cursors, which running queries and merges would otherwise keep.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
        let mut queue = self.queue.lock();
        queue.clear();
        self.queued_bytes.store(0, Ordering::SeqCst);
        self.retired_memory.0.set(self.published.load().view.live_bytes());
        self.cursors.lock().clear();
    }

    /// Installs a definition with further fields. The caller holds the global barrier.
    pub(super) fn alter(&self, definition: Arc<Definition>, statement: Vec<u8>, skips_scan: bool) {
        let mut scan = self.scan.lock();
        self.redefine(definition, statement);
        match *scan {
            None if skips_scan => self.finish_scan(&mut scan),
            _ => {
                *scan = Some(Scan::default());
                self.excludes_keys.store(false, Ordering::Relaxed);
            }
        }
    }

    /// Installs a definition without a new scan. The caller holds the global barrier.
    pub(super) fn redefine(&self, definition: Arc<Definition>, statement: Vec<u8>) {
        self.digest.store(xxh3_64_with_seed(&statement, self.digest()), Ordering::Relaxed);
        self.statements.lock().push(statement);
        let _queue = self.queue.lock();
        self.definition.store(definition);
        self.sequence.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn finish_scan(&self, scan: &mut Option<Scan>) {
        *scan = None;
        let mut queue = self.queue.lock();
        queue.complete_fields = self.definition.load().fields.len();
        self.sequence.fetch_add(1, Ordering::SeqCst);
    }

    /// Copies the values of those keys that the index covers. Their shards must be latched.
    pub(super) fn capture(
        &self,
        json: JsonType,
        ks: &Keyspace<'_>,
        keys: &[Key<'_>],
    ) -> Vec<Change> {
        let definition = self.definition.load();
        let mut covered: Vec<&Key<'_>> =
            keys.iter().filter(|it| definition.covers(it.bytes)).collect();
        if covered.len() > 1 {
            let mut seen = HashSet::with_capacity(covered.len());
            covered.reverse();
            covered.retain(|key| seen.insert(key.bytes));
            covered.reverse();
        }
        let copier = Copier::new(json, &definition, ks.now_ms);
        covered
            .iter()
            .map(|key| Change { key: key.bytes.into(), stored: copier.copy(ks, key) })
            .collect()
    }

    /// Appends the writes of one commit.
    pub(super) fn commit(self: &Arc<Self>, changes: Vec<Change>, indexes: &SearchIndexes) {
        let mut group = indexes.has_group.load(Ordering::Relaxed).then(|| indexes.group.lock());
        let mut queue = self.queue.lock();
        if let Some(Some(group)) = group.as_deref_mut()
            && queue.begin_group(self.sequence.load(Ordering::SeqCst))
        {
            group.indexes.push(self.clone());
        }
        queue.record_commit(&changes);
        let is_urgent = self.push(&mut queue, changes, indexes);
        drop((queue, group));
        indexes.indexer.schedule(self);
        if is_urgent || indexes.indexer.is_idle.load(Ordering::SeqCst) {
            indexes.indexer.wake();
        }
    }

    /// Appends a batch. Returns `true` if the indexer should start at once.
    pub(super) fn push(
        &self,
        queue: &mut Queue,
        changes: Vec<Change>,
        indexes: &SearchIndexes,
    ) -> bool {
        self.touch();
        let bytes_before = queue.bytes();
        queue.append(changes, &self.published.load().view);
        self.queued_bytes.store(queue.bytes(), Ordering::SeqCst);
        self.sequence.fetch_add(1, Ordering::SeqCst);
        if queue.bytes() >= indexes.queue_bytes_max() {
            queue.mark_full(&indexes.backlogged);
        }
        (bytes_before + 1..=queue.bytes()).contains(&indexes.queue_bytes_urgent())
    }

    fn apply_queue(
        &self,
        writer: &mut Writer,
        mut queue: MutexGuard<'_, Queue>,
        json: JsonType,
        store: &Store,
    ) -> Arc<Snapshot> {
        let (started, definition, complete_fields) =
            (Instant::now(), self.definition(), queue.complete_fields);
        let mut changes = take(&mut writer.unreadable);
        let (sequence, memory) = queue.drain(&mut changes, self.sequence.load(Ordering::SeqCst));
        self.queued_bytes.store(queue.bytes(), Ordering::SeqCst);
        drop(queue);
        let read_error = load(&mut changes, Copier::new(json, &definition, unix_ms()), store).err();
        let view = self.snapshot().view.clone().with_definition(definition);
        let mut view = apply(view, &changes, &mut |failure| self.record_failure(failure));
        writer.unreadable = changes.into_iter().filter(Change::is_cold).collect();
        while let Some(merge) = view.next_merge(writer.merging.as_ref())
            && merge.bytes() <= MERGE_BYTES_CHEAP
        {
            view = view.with_merged(merge.run());
        }
        self.indexing_us.fetch_add(started.elapsed().as_micros() as u64, Ordering::Relaxed);
        let snapshot =
            self.publish(writer, Snapshot { view, sequence, complete_fields, read_error });
        memory.set_after_free(0);
        snapshot
    }

    fn publish(&self, writer: &mut Writer, snapshot: Snapshot) -> Arc<Snapshot> {
        let snapshot = Arc::new(snapshot);
        let old = self.published.swap(snapshot.clone());
        writer.replaced.add(&old.view, &snapshot.view);
        drop(old);
        writer.replaced.free_unused(&snapshot.view);
        let _queue = self.queue.lock();
        if self.is_retired() {
            self.retired_memory.0.set_after_free(snapshot.view.live_bytes());
        }
        snapshot
    }

    fn record_failure(&self, failure: Failure) {
        let by_field = &mut self.failures.lock().by_field;
        for field in [None].into_iter().chain(failure.field.map(Some)) {
            let count = by_field.get(&field).map_or(0, |it| it.0);
            by_field.insert(field, (count + 1, failure.clone()));
        }
    }
}
