//! Uploads one timeline: the log of this primary without gaps, and snapshots at offsets in it.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tsubame_backup::format::{
    Ancestry, Ownership, SegmentHeader, SlotRanges, TIMELINES_DIR, TierLimits, TimelineManifest,
    VERSION, encode_manifest, encode_segment, keepalive_bytes, manifest_name, new_id, segment_name,
};
use tsubame_backup::{Store, StoreError, allocated_bytes_max};
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{TemporaryMemory, kind, unix_ms};
use tsubame_cluster::SLOTS;
use tsubame_storage::oplog::Reader;

use super::marks::{Generation, Mark, Marks};
use super::service::{TICK, is_wanted};
use super::status::Upload;
use super::{Backup, retention, snapshot};
use crate::dispatch::under_barrier;
use crate::persistence::{Persistence, snapshot_size_estimate};
use crate::replication::set_backed_up;
use crate::server::Server;
use crate::server::command::{Command, Flags};

/// The interval between uploads of the log, and between attempts after a failure.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of log bytes in a segment.
const SEGMENT_BYTES: u64 = 4 << 20;

/// The maximum number of segments that are uploaded concurrently.
const SEGMENTS_MAX: usize = 4;

/// A timeline ends when its manifest has this many periods of slot ownership.
const OWNERSHIP_PERIODS_MAX: usize = 10_000;

/// Why a timeline ended before its log was uploaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum TimelineError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the log that was not uploaded has exceeded backup-buffer-limit")]
    Overflow,
    #[error("the log that was not uploaded has been discarded")]
    Discarded,
    #[error("the end of the log could not be uploaded within shutdown-timeout")]
    Unfinished,
    #[error("the system clock has been changed")]
    ClockChanged,
}

/// The state that the tasks of a timeline share. They all run on the `backup` thread.
pub(super) struct Timeline {
    pub(super) server: Arc<Server>,
    pub(super) store: Store,
    pub(super) marks: Arc<Marks>,
    /// The next manifest. Only [`Timeline::upload_log`] writes it to the storage.
    pub(super) manifest: RefCell<TimelineManifest>,
    /// Starts an upload before the interval has passed.
    pub(super) upload_now: Notify,
    /// The log is in the storage up to this offset.
    uploaded_offset: Cell<u64>,
    /// The time of the last uploaded mark that has all slots of this server.
    pub(super) complete_ms: Cell<u64>,
    /// The last mark that was added to the manifest.
    last_mark: RefCell<Option<Mark>>,
}

/// Runs a timeline until `generation` ends, `backup-url` changes or the server stops.
pub(super) async fn run(
    server: &Arc<Server>,
    url: &str,
    generation: Generation,
) -> Result<(), TimelineError> {
    let timeline = Timeline {
        server: server.clone(),
        store: Store::open(url)?,
        marks: Arc::new(Marks::new(server.clone(), generation)),
        manifest: RefCell::new(new_manifest(server)),
        upload_now: Notify::new(),
        uploaded_offset: Cell::new(0),
        complete_ms: Cell::new(0),
        last_mark: RefCell::new(None),
    };
    let unwanted = async {
        while is_wanted(server, url) && Generation::current(server) == Some(generation) {
            sleep(TICK).await;
        }
    };
    let result = async {
        let reader = tokio::select! {
            Some(reader) = timeline.start() => reader,
            () = unwanted => return Ok(()),
        };
        tokio::select! {
            result = timeline.upload_log(reader) => result,
            error = timeline.record_marks(url) => Err(error),
            never = snapshot::run(&timeline) => match never {},
            never = retention::run(&timeline) => match never {},
        }
    };
    let result = result.await;
    timeline.marks.close();
    let manifest = timeline.manifest.take();
    if manifest.snapshots.is_empty() && manifest.next_segment > 0 {
        let id = &manifest.id;
        tracing::warn!("The backup timeline {id} ended without a snapshot and cannot be restored");
    }
    // The reader is gone, so the log may not be needed any more.
    let disable = under_barrier(server, |executor| {
        let server = executor.server.clone();
        set_backed_up(&server, &mut executor.effects.log, !server.config.backup_url.is_empty());
    });
    let stopped = async {
        while !server.is_stopping() {
            sleep(TICK).await;
        }
    };
    tokio::select! { biased; () = stopped => {}, _ = disable => {} }
    if timeline.marks.has_clock_changed() { Err(TimelineError::ClockChanged) } else { result }
}

impl Timeline {
    pub(super) fn id(&self) -> String {
        self.manifest.borrow().id.clone()
    }

    /// Writes the first manifest, and then starts to read the log. Nothing is buffered and no
    /// snapshot is taken while the storage is unavailable.
    async fn start(&self) -> Option<Reader> {
        while let Err(error) = self.commit().await {
            Backup::of(&self.server).status().record_failure(Upload::Log, &error);
            sleep(UPLOAD_INTERVAL).await;
            self.manifest.borrow_mut().time_ms = unix_ms();
        }
        tracing::info!("Starting backup timeline {} at {}", self.id(), self.store.url());
        let reader = under_barrier(&self.server, |executor| {
            let server = executor.server.clone();
            let reader = server.engine.oplog.read_from(server.engine.oplog.end(), || {});
            set_backed_up(&server, &mut executor.effects.log, true);
            *server.slot_migrations.assigned_slots.lock() = Default::default();
            (reader.expect("the end of the log is readable"), server.replication.history())
        });
        let (reader, history) = reader.await?;
        let generation = Persistence::of(&self.server).loading.generation();
        let map = self.server.cluster().map(|cluster| cluster.map());
        let is_owned = |slot: &u16| map.as_ref().is_none_or(|map| map.is_owned_by_my_shard(*slot));
        self.uploaded_offset.set(reader.position());
        self.manifest.borrow_mut().ancestry = Some(Ancestry {
            data_set: format!("{}-{generation}", self.server.status.run_id),
            repl_id: history.id.to_string(),
            slots: SlotRanges::from(&(0..SLOTS).filter(is_owned).collect()),
            previous: history.previous.map(|(id, offset)| (id.to_string(), offset)),
            start_offset: reader.position(),
            write_offset: reader.position(),
        });
        Some(reader)
    }

    /// Records marks and enforces the buffer limit. Returns only if the timeline must be abandoned.
    async fn record_marks(&self, url: &str) -> TimelineError {
        loop {
            // Checked first, so that the last mark follows the last write before a shutdown.
            let is_last = !is_wanted(&self.server, url)
                || self.manifest.borrow().ownership.len() >= OWNERSHIP_PERIODS_MAX;
            let Some(mark) = self.marks.record().filter(|_| !is_last) else { break };
            let lag_bytes = mark.offset - self.uploaded_offset.get();
            Backup::of(&self.server).status().lag_bytes = lag_bytes;
            if self.exceeds_buffer_limit(lag_bytes) {
                return TimelineError::Overflow;
            }
            if lag_bytes >= SEGMENT_BYTES {
                self.upload_now.notify_one();
            }
            sleep(TICK).await;
        }
        self.marks.close();
        self.upload_now.notify_one();
        sleep(self.server.config.shutdown_timeout.get().max(Duration::from_secs(1))).await;
        TimelineError::Unfinished
    }

    /// The replication cron spills the oldest part of the log to disk. That part is limited by the
    /// size of the data set, beyond which a new snapshot is cheaper.
    fn exceeds_buffer_limit(&self, lag_bytes: u64) -> bool {
        let limit = self.server.config.backup_buffer_limit.get();
        let in_memory = lag_bytes.min(self.server.engine.oplog.sizes().0);
        in_memory + self.marks.heap_bytes() > limit
            || lag_bytes > limit && lag_bytes > snapshot_size_estimate(&self.server)
    }

    /// Uploads the log and the manifest until the timeline has ended.
    async fn upload_log(&self, reader: Reader) -> Result<(), TimelineError> {
        let mut log = SegmentReader { reader, unused: Vec::new(), temporary: Default::default() };
        loop {
            let next_upload = Instant::now() + UPLOAD_INTERVAL;
            self.marks.record();
            let is_closed = self.marks.is_closed();
            let batch = self.next_batch(&mut log)?;
            while let Err(error) = self.upload_batch(&batch).await {
                Backup::of(&self.server).status().record_failure(Upload::Log, &error);
                sleep(UPLOAD_INTERVAL).await;
            }
            if is_closed && self.marks.last_offset().is_none() {
                return Ok(());
            }
            let is_behind = is_closed || batch.segments.len() == SEGMENTS_MAX;
            drop(batch);
            if !is_behind {
                let _ = timeout_at(next_upload, self.upload_now.notified()).await;
            }
        }
    }

    /// Reads the log up to the newest mark, or as much of it as fits into a batch.
    fn next_batch(&self, log: &mut SegmentReader) -> Result<Batch, TimelineError> {
        let (first_segment, end) =
            (self.manifest.borrow().next_segment, self.uploaded_offset.get());
        let mut batch = Batch { first_segment, end, ..Batch::default() };
        let goal = self.marks.last_offset().unwrap_or(batch.end);
        let mut last_offset = self.last_mark.borrow().as_ref().map(|mark| mark.offset);
        while batch.end < goal && batch.segments.len() < SEGMENTS_MAX {
            let (offset, len) = (batch.end, SEGMENT_BYTES.min(goal - batch.end));
            batch.end += len;
            let marks = self.marks.take_until(batch.end);
            let advancing =
                marks.iter().filter(|it| last_offset.replace(it.offset) != Some(it.offset));
            let times = advancing.map(|mark| (mark.time_ms, mark.offset)).collect();
            let number = batch.first_segment + batch.segments.len() as u64;
            let header = SegmentHeader { timeline: self.id(), number, offset, marks: times };
            batch.temporary.add(allocated_bytes_max(len as usize) as i64);
            let segment = log.read_segment(&header, len as usize)?;
            let write_bytes = len.saturating_sub(keepalive_bytes(&segment) as u64);
            batch.write_offset =
                (write_bytes > 0).then_some(offset + write_bytes).or(batch.write_offset);
            batch.segments.push(segment);
            batch.marks.extend(marks);
        }
        batch.marks.extend(self.marks.take_until(batch.end));
        Ok(batch)
    }

    /// Writes the segments, and then the manifest that refers to them. It can be repeated.
    async fn upload_batch(&self, batch: &Batch) -> Result<(), StoreError> {
        let next_segment = batch.first_segment + batch.segments.len() as u64;
        if !batch.is_stored.get() {
            let (id, numbers) = (self.id(), batch.first_segment..);
            let put = async |(segment, number): (&Bytes, u64)| {
                self.store.put(&segment_name(&id, number), segment.clone()).await
            };
            try_join_all(batch.segments.iter().zip(numbers).map(put)).await?;
            batch.is_stored.set(true);
            self.uploaded_offset.set(batch.end);
            self.manifest.borrow_mut().next_segment = next_segment;
            if let (Some(ancestry), Some(offset)) =
                (&mut self.manifest.borrow_mut().ancestry, batch.write_offset)
            {
                ancestry.write_offset = offset;
            }
            batch.marks.iter().for_each(|mark| self.add_to_manifest(mark));
            let bytes: usize = batch.segments.iter().map(Bytes::len).sum();
            Backup::of(&self.server).status().uploaded_bytes += bytes as u64;
        }
        self.commit().await
    }

    /// Extends the manifest up to a mark whose log has been uploaded.
    fn add_to_manifest(&self, mark: &Mark) {
        let manifest = &mut *self.manifest.borrow_mut();
        let previous = self.last_mark.replace(Some(mark.clone()));
        let is_unchanged = previous.is_some_and(|previous| previous.slots == mark.slots);
        manifest.time_ms = mark.time_ms;
        if let Some(ancestry) = manifest.ancestry.as_mut().filter(|_| !is_unchanged) {
            let assigned = self.server.slot_migrations.assigned_slots.lock();
            ancestry.slots =
                SlotRanges::from(&assigned.iter().chain(ancestry.slots.iter()).collect());
        }
        if mark.is_complete {
            self.complete_ms.set(mark.time_ms);
        }
        match manifest.ownership.last_mut() {
            _ if mark.slots.is_empty() => {}
            Some(period) if is_unchanged => period.until_ms = mark.time_ms,
            _ => manifest.ownership.push(Ownership {
                from_ms: mark.time_ms,
                until_ms: mark.time_ms,
                slots: (*mark.slots).clone(),
            }),
        }
    }

    async fn commit(&self) -> Result<(), StoreError> {
        if let Some(TierLimits { used_bytes_max, .. }) = &mut self.manifest.borrow_mut().tier {
            *used_bytes_max = self.server.engine.store.device_bytes().max(*used_bytes_max);
        }
        let manifest = self.manifest.borrow().clone();
        let object = encode_manifest(&manifest);
        let bytes = object.len() as u64;
        self.store.put(&manifest_name(TIMELINES_DIR, &manifest.id), object).await?;
        let mut status = Backup::of(&self.server).status();
        status.record_success(Upload::Log, bytes);
        let mut snapshots = manifest.snapshots.iter().map(|snapshot| snapshot.time_ms);
        if let Some(snapshot_ms) = snapshots.rfind(|time_ms| *time_ms <= manifest.time_ms) {
            let complete_ms = Some(self.complete_ms.get());
            let is_restorable = complete_ms >= manifest.snapshots.first().map(|it| it.time_ms);
            status.restorable_ms = if is_restorable { complete_ms } else { status.restorable_ms };
            status.has_missing_slots = self.complete_ms.get() < manifest.time_ms;
            status.last_snapshot_ms = snapshot_ms;
        }
        Ok(())
    }
}

/// The segments of one upload, and the marks in them.
#[derive(Default)]
struct Batch {
    first_segment: u64,
    segments: Vec<Bytes>,
    marks: Vec<Mark>,
    /// The log offset after the last segment.
    end: u64,
    /// The log offset after the last write, if the segments have any.
    write_offset: Option<u64>,
    /// The segments are in the storage, and only the manifest remains to be written.
    is_stored: Cell<bool>,
    /// Keeps the segments from causing eviction.
    temporary: TemporaryMemory<kind::Backups>,
}

/// Reads the log in exact lengths.
struct SegmentReader {
    reader: Reader,
    /// Data that has been read but is not in a segment yet.
    unused: Vec<SharedBytes>,
    /// Keeps the chunks from causing eviction between their removal from the log and their release.
    temporary: TemporaryMemory<kind::Backups>,
}

impl SegmentReader {
    /// Encodes the next `len` bytes, which must be in the log already.
    fn read_segment(&mut self, header: &SegmentHeader, len: usize) -> Result<Bytes, TimelineError> {
        let heap_bytes = |parts: &[SharedBytes]| parts.iter().map(SharedBytes::heap_bytes).sum();
        // The log may drop a chunk as soon as it has been read.
        self.temporary.add(len as i64);
        let mut parts = std::mem::take(&mut self.unused);
        let mut available: usize = parts.iter().map(|part| part.len()).sum();
        while available < len {
            let more = self.reader.read(len - available);
            if more.is_empty() {
                return Err(TimelineError::Discarded);
            }
            available += more.iter().map(|part| part.len()).sum::<usize>();
            parts.extend(more);
        }
        self.temporary.set(heap_bytes(&parts));
        let (mut used, mut left) = (Vec::new(), len);
        for part in &parts {
            let count = left.min(part.len());
            left -= count;
            used.push(&part[..count]);
            if count < part.len() {
                self.unused.push(part.slice(count..part.len()));
            }
        }
        let segment = encode_segment(header, &used);
        drop(parts);
        self.temporary.set(heap_bytes(&self.unused));
        Ok(segment)
    }
}

fn new_manifest(server: &Server) -> TimelineManifest {
    // Other new names are not needed for a replay, and may be secret.
    let can_be_logged = |command: &Command| {
        command.flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE)
            || matches!(command.spec.name, "cluster" | "function")
    };
    let renamed_commands = (server.commands.renamed())
        .filter(|(command, _)| can_be_logged(command))
        .map(|(command, name)| (command.spec.name.to_owned(), name.to_owned()));
    TimelineManifest {
        version: VERSION,
        id: new_id(unix_ms()),
        node_id: server.cluster().map(|cluster| cluster.map().my_id().to_string()),
        databases: server.engine.store.databases(),
        renamed_commands: renamed_commands.collect(),
        tier: server.engine.store.is_tiered().then(|| TierLimits {
            memory_bytes: server.config.maxmemory.get(),
            device_bytes: server.config.tiered_storage_size.get(),
            used_bytes_max: 0,
        }),
        time_ms: unix_ms(),
        ..TimelineManifest::default()
    }
}
