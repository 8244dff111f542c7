//! The `indexer` thread, which keeps the search indexes up to date between queries. It applies
//! their queues, merges their segments, and drives their scans and graphs.
//! See `docs/internals/search.md`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use tsubame_base::sys::{TemporaryMemory, kind, unix_ms};
use tsubame_cluster::SlotSet;
use tsubame_storage::keyspace::{DatabaseReset, Keyspace};

use super::executor::Executor;
use super::task::{TASK_SLICE_US, on_worker};
use super::transaction::offload::{Pool, spawn_on_pool};
use crate::server::command::Stop;
use crate::server::search::{Catalog, Index, MERGE_COMMAND, query_bytes_max};
use crate::server::{RejectReason, Server};
use crate::session::Message;

/// Changes are collected for this long, because a large batch costs less per document.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// How often an otherwise idle thread closes cursors and repeats failed reads.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The most time slices of a scan between two passes over all indexes.
const SCAN_SLICES_MAX: usize = 64;

/// How long the thread waits for a time slice of a scan, which a long script can delay.
const SCAN_SLICE_WAIT: Duration = Duration::from_millis(40);

/// How long the work on a graph runs until its result is published.
const LINK_STEP: Duration = Duration::from_millis(200);

/// When the next pass is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Now,
    Soon,
    Later,
    WhenWoken,
}

/// Installs a catalog of indexes. The caller holds the global barrier.
pub fn replace_indexes(server: &Arc<Server>, catalog: Catalog) {
    server.search.replace(&server.engine.store, catalog);
    wake_indexer(server);
}

/// Drops or rebuilds the indexes if the running section has flushed or swapped their database. That
/// can no longer be rolled back.
pub fn apply_index_reset(server: &Arc<Server>, ks: &mut Keyspace<'_>) {
    if let Some(reset) = ks.effects.documents.reset.take() {
        let slots = flushed_slots(server);
        let has_peers = server.sharding().is_some_and(|it| it.map().has_other_nodes());
        if reset == DatabaseReset::Flushed
            && let Some(slots) = slots.as_ref().filter(|it| has_peers && !it.is_empty())
        {
            *server.search.unsynced_flush.lock() = Some((slots.clone(), unix_ms()));
        }
        server.search.reset(ks.store, reset, slots);
        if !server.status.is_rejecting(RejectReason::Loading) {
            server.search.catalog().indexes().for_each(|index| index.start());
        }
        wake_indexer(server);
    }
}

/// Logs what a flush of database 0 means for the indexes of a cluster. Replicas and the AOF do not
/// know which slots it has flushed.
pub fn propagate_index_flush(server: &Server, ks: &mut Keyspace<'_>) {
    let Some(slots) = flushed_slots(server).filter(|it| !it.is_empty()) else { return };
    // The cluster may have indexes although this node has none.
    ks.effects.documents.push_reset(DatabaseReset::Flushed);
    let entries = server.search.catalog().flush_entries(&slots);
    if !entries.is_empty() {
        ks.effects.log.push_before_transaction(&[MERGE_COMMAND.as_bytes(), &entries.encode()]);
    }
}

/// Removes all definitions with their versions, which must not reach the next cluster of this node.
/// The caller holds the global barrier.
pub fn forget_indexes(server: &Arc<Server>, ks: &mut Keyspace<'_>) {
    server.search.unsynced_flush.lock().take();
    server.search.unknown_since.lock().take();
    if server.search.catalog().has_entries() {
        replace_indexes(server, Catalog::default());
        ks.stats.dirty.add(1);
        ks.effects.log.push_before_transaction(&[MERGE_COMMAND.as_bytes(), b"", b"RESET"]);
    }
}

/// Returns the slots that a flush counts for, which are none during a replay, or `None` outside a
/// cluster.
pub fn flushed_slots(server: &Server) -> Option<SlotSet> {
    let is_loading = server.status.is_rejecting(RejectReason::Loading);
    server.sharding().map(|it| if is_loading { SlotSet::new() } else { it.map().owned_slots() })
}

/// Wakes the thread. Starts it if there is an index, or tries again at the next call.
pub fn wake_indexer(server: &Arc<Server>) {
    let mut thread = server.search.indexer.thread.lock();
    if thread.is_none() && server.engine.store.has_search_indexes() {
        let server = server.clone();
        match thread::Builder::new().name("indexer".to_owned()).spawn(move || run(&server)) {
            Ok(handle) => *thread = Some(handle.thread().clone()),
            Err(error) => tracing::warn!("Failed to start the thread for search indexes: {error}"),
        }
    }
    drop(thread);
    server.search.indexer.wake();
}

impl Executor {
    /// Passes the changes of the running section to the search indexes.
    #[inline(never)]
    pub(super) fn queue_documents(&mut self) {
        let server = self.server.clone();
        apply_index_reset(&server, &mut self.keyspace(0));
        server.search.set_maxmemory(server.config.maxmemory.get());
        server.search.queue_changes(&mut self.keyspace(0));
    }
}

fn run(server: &Arc<Server>) {
    let (search, indexer) = (&server.search, &server.search.indexer);
    while !server.is_stopping() {
        search.set_maxmemory(server.config.maxmemory.get());
        let visit = |index: Arc<Index>| {
            let due = maintain(server, &index);
            if due != Due::WhenWoken {
                indexer.schedule(&index);
            }
            due
        };
        let due = indexer.take_scheduled().map(visit).min();
        let retired = std::mem::take(&mut *indexer.retired.lock());
        drop(retired);
        if indexer.has_waiters.swap(false, Ordering::SeqCst) {
            (0..server.worker_count()).for_each(|worker| server.post(worker, Message::Retry));
        }
        match due.unwrap_or(Due::WhenWoken) {
            Due::Now => {}
            Due::Soon => thread::park_timeout(BATCH_INTERVAL),
            due => {
                // A writer reads this flag after it has queued its changes.
                indexer.is_idle.store(true, Ordering::SeqCst);
                match due {
                    _ if search.longest_queue_bytes() > 0 => {}
                    Due::Later => thread::park_timeout(POLL_INTERVAL),
                    // A query may have applied the changes, but does not merge.
                    _ if indexer.has_scheduled() => {}
                    _ => thread::park(),
                }
                indexer.is_idle.store(false, Ordering::SeqCst);
                // Queries usually apply single changes themselves, before this thread would.
                if (1..search.queue_bytes_urgent()).contains(&search.longest_queue_bytes()) {
                    thread::park_timeout(BATCH_INTERVAL);
                }
            }
        }
    }
}

/// Does the work that is due for one index.
fn maintain(server: &Arc<Server>, index: &Arc<Index>) -> Due {
    let before = Arc::downgrade(&index.snapshot());
    let scan = advance_scan(server, index);
    // Building a segment takes several times its size.
    let allocated = TemporaryMemory::<kind::Search>::default();
    let _scratch = server.memory.accounting.scratch_thread(&allocated);
    let after = index.refresh(&server.search, &server.engine.store);
    if let Some(merge) = index.merge() {
        let index = index.clone();
        spawn_on_pool(server, Pool::Offload, move |server| {
            index.finish_merge(merge.run());
            server.search.indexer.schedule(&index);
            server.search.indexer.wake();
        });
    }
    let steps = index.start_linking();
    if !steps.is_empty() {
        let index = index.clone();
        spawn_on_pool(server, Pool::Offload, move |server| {
            index.link(steps, LINK_STEP);
            server.search.indexer.schedule(&index);
            server.search.indexer.wake();
        });
    }
    let is_urgent =
        index.queued_bytes() >= server.search.queue_bytes_urgent() && !index.is_current(&after);
    let (has_changed, has_error) =
        (before.as_ptr() != Arc::as_ptr(&after), after.read_error.is_some());
    drop(after);
    let has_cursors = index.close_idle_cursors();
    let extra_bytes =
        query_bytes_max(&server.config) / server.search.catalog().indexes().len().max(1);
    let has_garbage = index.free_replaced_segments(extra_bytes);
    match () {
        () if is_urgent => Due::Now,
        () if index.queued_bytes() > 0 => scan.min(Due::Soon),
        () if has_cursors || has_error => scan.min(Due::Later),
        () if has_changed => scan.min(Due::Soon),
        () if has_garbage => scan.min(Due::Later),
        () => scan,
    }
}

/// Lets a worker scan one batch. Returns when the scan should continue.
fn advance_scan(server: &Arc<Server>, index: &Arc<Index>) -> Due {
    index.start_scan_batch();
    for _ in 0..SCAN_SLICES_MAX {
        if index.scan_progress().is_none() || index.is_retired() {
            return Due::WhenWoken;
        } else if server.status.is_rejecting(RejectReason::Loading)
            || index.has_scan_task.swap(true, Ordering::SeqCst)
        {
            return Due::Soon;
        }
        let (index, started, mut has_waited) = (index.clone(), Instant::now(), false);
        let slice = on_worker(server, move |executor| {
            let result = scan_slice(executor, &index, has_waited);
            has_waited = true;
            result.inspect(|_| index.has_scan_task.store(false, Ordering::SeqCst))
        });
        match slice.wait_while(|| started.elapsed() < SCAN_SLICE_WAIT) {
            Some(true) => {}
            Some(false) => break,
            None => return Due::Soon,
        }
    }
    Due::Now
}

/// Returns `false` if the batch is complete. After a wait it takes one step only, because it may hold
/// the locks of some keys.
fn scan_slice(executor: &mut Executor, index: &Index, has_waited: bool) -> Result<bool, Stop> {
    let (server, start) = (executor.server.clone(), executor.ticks());
    executor.read_clock();
    loop {
        let Some(shards) = index.next_scan_shards(&server.search).filter(|_| !index.is_retired())
        else {
            return Ok(false);
        };
        executor.with_shards(&shards, |it| server.search.scan_step(index, &it.keyspace(0)))??;
        if has_waited || executor.micros(executor.ticks().wrapping_sub(start)) >= 2 * TASK_SLICE_US
        {
            return Ok(true);
        }
    }
}
