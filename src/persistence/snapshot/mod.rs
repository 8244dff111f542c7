//! Point-in-time RDB snapshots that are taken without `fork` while clients keep running.
//!
//! [`take`] blocks, so it runs on a service thread. A worker creates the *snapshot point* under the
//! global barrier. Each worker then iterates over its share of the shards in time slices
//! ([`walker`]), and writers copy an entry before they change it (see
//! [`tsubame_storage::keyspace`]). Entries are encoded into blocks of a few kilobytes ([`copier`]),
//! and large values are copied incrementally ([`large`]). The *sequencer* thread orders the blocks
//! and computes the checksum ([`stream`]). The calling thread writes the result to its destination.
//!
//! Walkers pause while too much output is queued, so a slow destination accumulates only the
//! entries that clients change in the meantime ([`spool`]). Writers wait only if those copies reach
//! their [`limit`].

mod cold_nodes;
mod compression;
mod copier;
mod definitions;
mod large;
mod limit;
mod retained;
pub mod slots;
mod spool;
mod stream;
mod walker;

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use parking_lot::{MutexGuard, RwLock};
use tsubame_base::sys::unix_ms;
use tsubame_cluster::nodes_conf::push_slots;
use tsubame_storage::extension::RdbExtension;
use tsubame_storage::keyspace::{Block, EntrySink};
use tsubame_storage::rdb::{Checksum, Encoder, Format, NATIVE_FORMAT, Unsupported};
use tsubame_storage::stats::ScratchThread;
use tsubame_storage::tier::ColdReadError;

use self::compression::{SavedCompression, finish_audit};
use self::copier::{Copier, Fragment, SharedState};
pub(super) use self::definitions::SavedDefinitions;
use self::limit::{CopyLimit, STALL_TIMEOUT};
use self::spool::Spool;
use self::stream::{Sequencer, SnapshotWriter};
use self::walker::Walker;
use crate::dispatch::{Executor, ShardWalk, Task, apply_index_reset, under_barrier};
use crate::persistence::format::format_for_data;
use crate::persistence::{Persistence, spill_area};
use crate::server::Server;
use crate::server::slot_migrations::SlotMigration;
use crate::session::Message;

/// The most output that is queued in memory while it can be spilled to disk.
const MEMORY_BYTES_MAX: usize = 2 * copier::QUEUED_BYTES_MAX;

/// How often the snapshot threads check for cancellation and shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// See [`SnapshotOptions::at_snapshot_point`].
pub type SnapshotPointHook = Box<dyn FnOnce(&mut Executor) -> Vec<(&'static str, String)> + Send>;

/// The options of a snapshot.
pub struct SnapshotOptions {
    pub encoder: Encoder,
    pub header: Header,
    /// Whether to write a checksum at the end.
    pub has_checksum: bool,
    /// Called at the snapshot point, under the global barrier. Returns the names and values of aux
    /// fields for the RDB header.
    pub at_snapshot_point: SnapshotPointHook,
    /// The handle for progress and cancellation.
    pub handle: Arc<SnapshotHandle>,
}

/// Selects the RDB version that a snapshot declares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Header {
    Of(Format),
    /// With a [complete](Format::is_complete) format, the oldest version that has the types of all
    /// values. It is known only at the end, so the caller must then overwrite the start of the
    /// output with [`SnapshotPoint::magic`]. The checksum anticipates that.
    /// If the encoder's format cannot hold the data, the default format replaces it.
    Oldest,
    /// A native snapshot. It ignores the encoder's format, and always has checksums.
    Native,
}

/// Reports the progress of a snapshot and allows it to be cancelled.
#[derive(Debug, Default)]
pub struct SnapshotHandle {
    is_cancelled: AtomicBool,
    keys: AtomicUsize,
    keys_total: AtomicUsize,
    spilled_bytes: AtomicUsize,
    optional_types: RwLock<Vec<&'static str>>,
}

impl SnapshotHandle {
    /// Requests cancellation. The snapshot then fails with [`SnapshotError::Cancelled`].
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    /// Returns the number of queued bytes that are in spill files.
    pub fn spilled_bytes(&self) -> usize {
        self.spilled_bytes.load(Ordering::Relaxed)
    }

    /// Records an [optional type](Encoder::optional_type), before its value is written.
    pub fn note_optional_type(&self, name: &'static str) {
        if self.optional_types.read().contains(&name) {
            return;
        }
        let mut types = self.optional_types.write();
        if !types.contains(&name) {
            types.push(name);
        }
    }

    /// Returns the optional type that the snapshot has met after `index` others.
    pub fn optional_type(&self, index: usize) -> Option<&'static str> {
        self.optional_types.read().get(index).copied()
    }

    /// Returns the number of keys written and the total number of keys.
    pub fn progress(&self) -> (usize, usize) {
        (self.keys.load(Ordering::Relaxed), self.keys_total.load(Ordering::Relaxed))
    }
}

/// The reason that a snapshot failed. Its output may be incomplete.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("the snapshot was cancelled")]
    Cancelled,
    #[error("writers have waited {STALL_TIMEOUT:?} for a destination that makes no progress")]
    Stalled,
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error("a listpack needs a newer RDB version, which the next attempt will declare")]
    ShortBacklen,
    #[error(transparent)]
    ColdRead(#[from] ColdReadError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The server state that was captured at the snapshot point.
#[derive(Debug, Clone)]
pub struct SnapshotPoint {
    /// The magic string that the finished snapshot declares.
    pub magic: &'static [u8; 9],
    format: Format,
    /// The number of changes since startup.
    pub changes: u64,
    definitions: SavedDefinitions,
    /// For each database, the number of keys and the number of keys with an expiry time.
    db_sizes: Vec<(usize, usize)>,
    aux_fields: Vec<(&'static str, String)>,
    /// The slot imports that were in progress.
    importing: Vec<Arc<SlotMigration>>,
}

/// The permission to take a snapshot. Only one exists at a time.
pub(crate) struct SnapshotPermit<'a>(#[expect(dead_code, reason = "held")] MutexGuard<'a, ()>);

/// Blocks until no other snapshot is running.
pub(crate) fn acquire_permit(server: &Server) -> SnapshotPermit<'_> {
    let persistence = Persistence::of(server);
    persistence.waiting_snapshots.fetch_add(1, Ordering::Relaxed);
    let permit = SnapshotPermit(persistence.snapshot_lock.lock());
    persistence.waiting_snapshots.fetch_sub(1, Ordering::Relaxed);
    permit
}

/// Returns `true` if the last snapshot has found a [short backlen](Format::with_short_backlens).
pub(crate) fn had_short_backlen(server: &Server) -> bool {
    Persistence::of(server).has_short_backlen.load(Ordering::Relaxed)
}

/// Takes a snapshot and writes it to `out`. Waits for a running snapshot to finish first.
pub fn take(
    server: &Server,
    options: SnapshotOptions,
    out: &mut dyn Write,
) -> Result<SnapshotPoint, SnapshotError> {
    take_with_permit(server, acquire_permit(server), options, out)
}

/// Like [`take`], for a caller that already holds the permit.
pub(crate) fn take_with_permit(
    server: &Server,
    _permit: SnapshotPermit<'_>,
    options: SnapshotOptions,
    out: &mut dyn Write,
) -> Result<SnapshotPoint, SnapshotError> {
    let SnapshotOptions { encoder, header, has_checksum, at_snapshot_point, handle } = options;
    let is_native = header == Header::Native;
    let encoder = if is_native { Encoder { format: NATIVE_FORMAT, ..encoder } } else { encoder };
    let (sender, fragments) = channel();
    let limit = CopyLimit::new(server.memory.snapshot_backpressure.clone());
    let memory_limit = server.engine.store.compaction.memory_limit();
    let (compression, audit) = SavedCompression::capture(server, is_native);
    let shared =
        SharedState { memory_limit, is_native, compression, handle, limit, ..Default::default() };
    let shared = Arc::new(shared);
    let config = server.config.clone();
    let mut copier = Copier {
        encoder,
        config,
        admission: server.engine.store.admission.clone(),
        now_ms: unix_ms(),
        lost_slots: None,
        shared: shared.clone(),
        sender,
    };
    let point = under_barrier(server, move |executor| {
        if header == Header::Oldest {
            let server = executor.server.clone();
            copier.encoder.format = format_for_data(&server, &executor.keyspace(0), encoder.format);
        }
        create_snapshot_point(executor, copier, at_snapshot_point)
    });
    let point = point.wait(server).ok_or(SnapshotError::Cancelled)??;
    if let Some(audit) = audit {
        finish_audit(server, &shared, audit);
    }
    let encoder = Encoder { format: point.format, ..encoder };
    let scratch = server.memory.accounting.scratch_thread(&shared.temporary);
    let out = &mut UntrackedWriter { out, scratch: &scratch };
    let spool = Spool::new(spill_area(server), 2 * shared.queued_bytes_max(), &shared);
    let (result, fragments) = std::thread::scope(|scope| {
        let (shared, point, producer) = (&*shared, &point, spool.producer());
        let checksum = (has_checksum || is_native).then(Checksum::new);
        let sequencer = scope.spawn(move || {
            let _scratch = server.memory.accounting.scratch_thread(&shared.temporary);
            // Declared after `_scratch`, so that it is dropped while this thread's allocations are
            // still accounted as temporary memory.
            let mut producer = producer;
            let (out, sequencer) = (&mut producer, Sequencer::default());
            let result =
                SnapshotWriter { out, server, shared, point, encoder, checksum, len: 0, sequencer }
                    .run(header, &fragments);
            (result, fragments)
        });
        let written = spool.drain(out).and_then(|()| out.flush()).inspect_err(|_| shared.abort());
        let (result, fragments) = sequencer.join().expect("the snapshot thread panicked");
        // Report the write error first, because it causes the sequencer thread's error.
        (written.map_err(SnapshotError::from).and(result), fragments)
    });
    if result.is_err() {
        shared.abort();
        wait_for_walkers(server, &shared, &fragments);
    }
    shared.handle.spilled_bytes.store(0, Ordering::Relaxed);
    shared.limit.release();
    let has_short_backlen = shared.has_short_backlen.load(Ordering::Relaxed);
    if has_short_backlen || result.is_ok() && encoder.format >= Format::Redis14 {
        Persistence::of(server).has_short_backlen.store(has_short_backlen, Ordering::Relaxed);
    }
    if result.is_err() && shared.limit.has_stalled.load(Ordering::Relaxed) {
        return Err(SnapshotError::Stalled);
    }
    if result.is_ok() && shared.has_omitted_data.load(Ordering::Relaxed) {
        tracing::warn!(
            "The snapshot omits the IDMP state of streams, because RDB version {} cannot hold it",
            encoder.format.version()
        );
    }
    result.map(|magic| SnapshotPoint { magic, ..point })
}

/// Wraps the destination so that its allocations are not accounted to the snapshot. It may pass
/// buffers to other threads, which free them.
struct UntrackedWriter<'a> {
    out: &'a mut dyn Write,
    scratch: &'a ScratchThread<'a, tsubame_base::sys::kind::Snapshots>,
}

impl Write for UntrackedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.scratch.untracked(|| self.out.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.scratch.untracked(|| self.out.flush())
    }
}

/// Waits for the walkers of a failed snapshot. They must visit the remaining entries, without
/// copying them, before the next snapshot point.
fn wait_for_walkers(server: &Server, shared: &SharedState, fragments: &Receiver<Fragment>) {
    while !server.is_stopping()
        && !matches!(fragments.recv_timeout(POLL_INTERVAL), Err(RecvTimeoutError::Disconnected))
    {
        while let Some((copy, mut value)) = shared.large_values.take_owned() {
            shared.large_values.finish(&copy, &mut *value);
        }
    }
}

fn create_snapshot_point(
    executor: &mut Executor,
    mut copier: Copier,
    at_snapshot_point: SnapshotPointHook,
) -> Result<SnapshotPoint, SnapshotError> {
    if executor.server.needs_full_sync() {
        // An empty snapshot would replace good files, or the data of a chained replica.
        tracing::warn!("Snapshot refused: the data set is incomplete until a full synchronization");
        copier.shared.handle.cancel();
        return Err(SnapshotError::Cancelled);
    }
    let server = executor.server.clone();
    let lost_slots = &server.engine.store.pending_deletion;
    if lost_slots.has_any() && !server.replication.is_replica() {
        copier.lost_slots = Some(lost_slots.iter().collect());
    }
    let copier = Arc::new(copier);
    let (shards, worker_count) = (&server.engine.store.shards, server.worker_count());
    let sink: Arc<dyn EntrySink> = copier.clone();
    let mut sizes = vec![(0, 0); server.engine.store.databases().into()];
    for shard in 0..shards.count() {
        let data = shards.data_mut(&mut executor.held, shard);
        for (number, db) in data.dbs().iter() {
            let size = &mut sizes[usize::from(number)];
            size.0 += db.len();
            size.1 += db.expires();
        }
        data.start_snapshot(&sink);
    }
    let keys = sizes.iter().map(|(keys, _)| keys).sum();
    copier.shared.handle.keys_total.store(keys, Ordering::Relaxed);
    for worker in 0..worker_count {
        let shards = (worker..shards.count()).step_by(worker_count).collect();
        let block = Block::default();
        let mut walker = Walker { copier: copier.clone(), walk: ShardWalk::new(shards), block };
        server.post(
            worker,
            Message::from(Task::background(move |executor| walker.run_slice(executor))),
        );
    }
    let changes = server.total(|worker| worker.dirty.get());
    let importing = server.slot_migrations.active_imports();
    // The running transaction may have flushed the database.
    apply_index_reset(&server, &mut executor.keyspace(0));
    let mut aux_fields = at_snapshot_point(executor);
    if let Some(slots) = &copier.lost_slots {
        let mut ranges = String::new();
        push_slots(&mut ranges, slots);
        aux_fields.push((RdbExtension::LostSlots.tag(), ranges));
    }
    let format = copier.encoder.format;
    let definitions = SavedDefinitions::capture(&server);
    let magic = format.magic();
    Ok(SnapshotPoint {
        magic,
        format,
        changes,
        definitions,
        db_sizes: sizes,
        aux_fields,
        importing,
    })
}
