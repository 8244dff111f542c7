//! The archive: old chunks of time series in object storage, packed into *segments*. See
//! `docs/internals/time-series-tiering.md`.
//!
//! This module decides what the segments contain and when they are unused. It performs no network
//! I/O: the server implements [`SegmentStore`], and runs the uploads and deletions.

use std::any::Any;
use std::collections::{HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tsubame_base::sys::{TemporaryMemory, kind, unix_ms};
use tsubame_types::node_tiering::{NodeRecord, NodeStore, OnRead, ReadMode};

use super::{NodeHandle, SharedCounter, Tier};
use crate::checksum::Checksum;

/// A segment is closed when its records have this size on the device.
const SEGMENT_BYTES: usize = 4 << 20;

/// The scan queues no more records than this. Its next revolution finds the others.
const QUEUE_BYTES_MAX: usize = 4 * SEGMENT_BYTES;

/// The number of records that an upload reads from the device at once.
const READ_BATCH_RECORDS: usize = 64;

const CHECKSUM_BYTES: usize = size_of::<u64>();

/// The age limit for the archive advances in steps of this fraction of the age.
const AGE_STEP_DIVISOR: u64 = 4;

/// A random number that names a segment.
pub type SegmentId = u64;

/// The object storage that holds the segments. The methods block.
pub trait SegmentStore: Send + Sync {
    /// Reads byte ranges concurrently. Returns a result for each.
    fn read(&self, ranges: Vec<(SegmentId, Range<u64>)>, mode: ReadMode) -> Vec<SegmentRead>;

    /// Returns the existing segments, or `None` after a failure.
    fn list(&self) -> Option<HashSet<SegmentId>>;
}

pub type SegmentRead = Result<Bytes, SegmentError>;

/// A failed read of a segment.
#[derive(Debug, Clone)]
pub struct SegmentError {
    /// The description for the client. It does not name the storage.
    pub cause: &'static str,
    /// The storage works, but the segment is missing or corrupt.
    pub is_damage: bool,
}

/// The times, in Unix milliseconds, before which the newest sample of a chunk must be for the chunk
/// to move. 0 moves nothing.
#[derive(Debug, Clone, Copy)]
pub struct AgeLimits {
    pub device_before_ms: u64,
    pub archive_before_ms: u64,
}

/// The state of the archive. It stays empty unless [`Archive::install`] has been called.
#[derive(Default)]
pub struct Archive {
    pub stats: ArchiveStats,
    /// The last upload or test of the storage has failed.
    pub is_failing: AtomicBool,
    store: OnceLock<Box<dyn SegmentStore>>,
    queue: Mutex<Queue>,
    segments: Mutex<Segments>,
}

#[derive(Debug, Default)]
pub struct ArchiveStats {
    /// The current number of archived chunks, and the size of the segments that hold them.
    pub chunks: SharedCounter,
    pub segment_bytes: SharedCounter,
    /// The size of the records that wait for an upload or are being uploaded.
    pub pending_bytes: SharedCounter,
    /// Ranged requests, each for one or more adjacent chunks.
    pub reads: SharedCounter,
    pub read_errors: SharedCounter,
    /// The part of `read_errors` that was caused by a missing or corrupt segment.
    pub damage_errors: SharedCounter,
    pub write_errors: SharedCounter,
}

/// The records that wait for an upload, with their sizes.
type Queue = VecDeque<(Weak<NodeHandle>, usize)>;

#[derive(Default)]
struct Segments {
    used: HashSet<SegmentId>,
    /// The segments to delete.
    unused: Vec<SegmentId>,
    /// Exists while a checkpoint may adopt segments.
    restore: Option<Restore>,
    /// A checkpoint refers to the segments, so none may be deleted any more.
    is_sealed: bool,
    /// The server has found that no other one uses its directory in the archive.
    is_sole_owner: bool,
}

#[derive(Default)]
struct Restore {
    /// The result of [`SegmentStore::list`], once it was needed.
    listed: Option<Option<HashSet<SegmentId>>>,
    /// A later key may need a segment whose other keys have expired.
    adopted: HashMap<SegmentId, Arc<Segment>>,
}

/// A segment that is in use. Dropping it schedules its deletion.
#[derive(Debug)]
struct Segment {
    id: SegmentId,
    bytes: u32,
    /// It comes from a checkpoint. A server with a copy of that checkpoint also needs it, so it
    /// becomes an orphan unless this server is the sole owner.
    is_adopted: bool,
}

/// The position of a record, with its checksum, in a segment.
#[derive(Debug)]
pub(crate) struct Extent {
    segment: Arc<Segment>,
    offset: u32,
    len: u32,
}

/// A segment that is ready to be uploaded.
#[derive(Debug)]
pub struct Upload {
    pub bytes: Bytes,
    segment: Arc<Segment>,
    records: Vec<(Weak<NodeHandle>, Range<usize>)>,
    pending_bytes: u64,
    _temporary: TemporaryMemory<kind::Tiering>,
}

impl Tier {
    pub fn age_limits(&self) -> AgeLimits {
        let (config, now_ms) = (&self.config, unix_ms());
        let [device_age_ms, archive_age_ms] =
            [config.ts_tier_after.get(), config.ts_archive_after.get()]
                .map(|age| age as u64 * 1000);
        let limit = |age_ms| if age_ms == 0 { 0 } else { now_ms.saturating_sub(age_ms) };
        let archive_limit_ms = if self.archive.is_enabled() { limit(archive_age_ms) } else { 0 };
        let step_ms = (archive_age_ms / AGE_STEP_DIVISOR).max(1);
        AgeLimits {
            device_before_ms: limit(device_age_ms).max(archive_limit_ms),
            archive_before_ms: archive_limit_ms - archive_limit_ms % step_ms,
        }
    }

    /// Reads queued records from the device into a new segment. It blocks. An unreadable record
    /// stays on the device.
    pub fn prepare_upload(&self) -> Upload {
        let (mut queued, mut queued_bytes) = (Vec::new(), 0);
        while queued_bytes < SEGMENT_BYTES
            && let Some((handle, bytes)) = self.archive.queue.lock().pop_front()
        {
            queued.push(handle);
            queued_bytes += bytes;
        }
        let (id, temporary) = (rand::random(), TemporaryMemory::default());
        // The header of a record on the device is larger than the checksum.
        let (mut bytes, mut records) = (Vec::with_capacity(queued_bytes), Vec::new());
        temporary.set(queued_bytes + queued_bytes / 4);
        for batch in queued.chunks(READ_BATCH_RECORDS) {
            let handles: Vec<_> = batch.iter().filter_map(Weak::upgrade).collect();
            let to_read: Vec<_> = handles.iter().map(|it| &**it as &dyn NodeRecord).collect();
            let mut copies = vec![None; handles.len()];
            self.read(&to_read, ReadMode::OffWorker, &mut |index, record| {
                copies[index] = record.ok().map(<[u8]>::to_vec);
            });
            for (handle, copy) in handles.iter().zip(copies) {
                let (Some(copy), offset) = (copy, bytes.len()) else { continue };
                bytes.extend(checksum(id, offset as u32, &copy));
                bytes.extend(copy);
                records.push((Arc::downgrade(handle), offset..bytes.len()));
            }
        }
        let segment = Segment { id, bytes: bytes.len() as u32, is_adopted: false };
        let segment = self.archive.add_segment(&mut self.archive.segments.lock(), segment);
        let pending_bytes = queued_bytes as u64;
        Upload { bytes: bytes.into(), segment, records, pending_bytes, _temporary: temporary }
    }
}

impl Upload {
    pub fn segment_id(&self) -> SegmentId {
        self.segment.id
    }

    /// Releases the records on the device. The segment must have been stored. They count as
    /// pending until `on_released` has returned.
    pub fn finish(self, on_released: impl FnOnce()) {
        for (handle, range) in &self.records {
            if let Some(handle) = handle.upgrade() {
                let (offset, len) = (range.start as u32, range.len() as u32);
                handle.move_to_archive(Extent::new(self.segment.clone(), offset, len));
            }
        }
        on_released();
        Tier::installed().archive.stats.pending_bytes.sub(self.pending_bytes);
    }
}

impl Archive {
    /// Enables the archive. With `has_checkpoint`, no segment counts as orphaned before
    /// [`Archive::end_restore`].
    pub fn install(&self, store: Box<dyn SegmentStore>, has_checkpoint: bool) {
        self.segments.lock().restore = has_checkpoint.then(Restore::default);
        assert!(self.store.set(store).is_ok(), "a process has only one archive");
    }

    pub fn is_enabled(&self) -> bool {
        self.store.get().is_some()
    }

    /// Returns `true` if uploads are about to free space on the device.
    pub fn is_freeing_space(&self) -> bool {
        self.stats.pending_bytes.get() > 0 && !self.is_failing.load(Ordering::Relaxed)
    }

    /// Returns `true` if chunks wait for an archive that is failing.
    pub fn has_failed_uploads(&self) -> bool {
        self.stats.pending_bytes.get() > 0 && self.is_failing.load(Ordering::Relaxed)
    }

    /// Returns `true` if the queue fills a segment.
    pub fn has_full_segment(&self) -> bool {
        self.stats.pending_bytes.get() >= SEGMENT_BYTES as u64
    }

    /// Takes the segments that no chunk needs any more.
    pub fn take_unused(&self) -> Vec<SegmentId> {
        let segments = &mut *self.segments.lock();
        if segments.is_sealed { Vec::new() } else { std::mem::take(&mut segments.unused) }
    }

    pub fn is_sole_owner(&self) -> bool {
        self.segments.lock().is_sole_owner
    }

    /// Records that no other server uses the segments, and schedules the deletion of the `listed`
    /// ones that are not in use. Does nothing while a checkpoint may still adopt them.
    pub fn begin_sole_ownership(&self, listed: impl IntoIterator<Item = SegmentId>) {
        let segments = &mut *self.segments.lock();
        if segments.restore.is_none() {
            segments.unused.extend(listed.into_iter().filter(|id| !segments.used.contains(id)));
            segments.is_sole_owner = true;
        }
    }

    /// Records that another server may use the segments of earlier processes.
    pub fn end_sole_ownership(&self) {
        self.segments.lock().is_sole_owner = false;
    }

    /// Ends the loading of a checkpoint, whether it has succeeded or not.
    pub fn end_restore(&self) {
        let restore = self.segments.lock().restore.take();
        // Dropping a segment takes the lock.
        drop(restore);
    }

    /// Stops all deletions, before a checkpoint is written.
    pub fn seal(&self) {
        self.segments.lock().is_sealed = true;
    }

    /// Queues a record for an upload, unless it is not on the device or the queue is full.
    pub(crate) fn enqueue(&self, record: &Arc<dyn NodeRecord>) {
        if self.stats.pending_bytes.get() >= QUEUE_BYTES_MAX as u64 {
            return;
        }
        let record: Arc<dyn Any + Send + Sync> = record.clone();
        let handle: Arc<NodeHandle> = record.downcast().expect("the tier created it");
        if let Some(bytes) = handle.mark_queued() {
            self.stats.pending_bytes.add(bytes as u64);
            self.queue.lock().push_back((Arc::downgrade(&handle), bytes));
        }
    }

    /// Returns the extent for a result of [`Extent::to_words`] from before a restart, or `None` if
    /// its segment is known not to exist. An unreachable archive is assumed to be complete.
    pub(crate) fn adopt(&self, [id, segment_bytes, offset, len]: [u64; 4]) -> Option<Extent> {
        let store = self.store.get()?;
        // The listing needs the `archive` thread, which also takes this lock.
        let needs_listing = self.segments.lock().restore.as_ref()?.listed.is_none();
        let listed = needs_listing.then(|| store.list());
        if listed == Some(None) {
            tracing::warn!(
                "Cannot list the time series archive. Old samples are unavailable until it works"
            );
        }
        let segments = &mut *self.segments.lock();
        let restore = segments.restore.as_mut()?;
        restore.listed = restore.listed.take().or(listed);
        let segment = match restore.adopted.get(&id) {
            Some(segment) => segment.clone(),
            None if restore.listed.as_ref()?.as_ref().is_none_or(|ids| ids.contains(&id)) => {
                let segment = Segment { id, bytes: segment_bytes as u32, is_adopted: true };
                let segment = self.add_segment(segments, segment);
                segments.restore.as_mut()?.adopted.insert(id, segment.clone());
                segment
            }
            None => return None,
        };
        Some(Extent::new(segment, offset as u32, len as u32))
    }

    /// Reads and verifies records. Adjacent ones share a request.
    pub(super) fn read(
        &self,
        extents: &[(usize, Extent)],
        mode: ReadMode,
        on_read: &mut OnRead<'_>,
    ) {
        let Some(store) = self.store.get().filter(|_| !extents.is_empty()) else { return };
        let mut extents: Vec<_> = extents.iter().map(|(index, extent)| (*index, extent)).collect();
        extents.sort_unstable_by_key(|(_, extent)| (extent.segment.id, extent.offset));
        let is_adjacent = |(_, a): &(usize, &Extent), (_, b): &(usize, &Extent)| {
            a.segment.id == b.segment.id && a.range().end == b.range().start
        };
        let runs: Vec<_> = extents.chunk_by(is_adjacent).collect();
        let ranges = runs.iter().map(|run| {
            let (first, last) = (run[0].1, run[run.len() - 1].1);
            (first.segment.id, first.range().start..last.range().end)
        });
        self.stats.reads.add(runs.len() as u64);
        for (run, bytes) in runs.iter().zip(store.read(ranges.collect(), mode)) {
            for (index, extent) in *run {
                let start = (extent.offset - run[0].1.offset) as usize;
                let bytes = bytes.as_ref().map_err(Clone::clone);
                let record =
                    bytes.and_then(|it| extent.verify(it.get(start..).unwrap_or_default()));
                on_read(*index, record.map_err(|error| self.report(extent, &error)));
            }
        }
    }

    fn report(&self, extent: &Extent, error: &SegmentError) -> Box<str> {
        let (count, SegmentError { cause, is_damage }) =
            (self.stats.read_errors.increment(), error);
        self.stats.damage_errors.add(u64::from(*is_damage));
        if count.is_power_of_two() {
            let id = extent.segment.id;
            tracing::warn!("Failed to read a time series chunk from segment {id:016x}: {cause}");
        }
        (*cause).into()
    }

    fn add_segment(&self, segments: &mut Segments, segment: Segment) -> Arc<Segment> {
        segments.used.insert(segment.id);
        self.stats.segment_bytes.add(segment.bytes.into());
        Arc::new(segment)
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        let archive = &Tier::installed().archive;
        archive.stats.segment_bytes.sub(self.bytes.into());
        let mut segments = archive.segments.lock();
        segments.used.remove(&self.id);
        if !self.is_adopted || segments.is_sole_owner {
            segments.unused.push(self.id);
        }
    }
}

impl Extent {
    fn new(segment: Arc<Segment>, offset: u32, len: u32) -> Self {
        Tier::installed().archive.stats.chunks.increment();
        Self { segment, offset, len }
    }

    /// Returns the form in a checkpoint.
    pub(crate) fn to_words(&self) -> [u64; 4] {
        [self.segment.id, self.segment.bytes.into(), self.offset.into(), self.len.into()]
    }

    fn range(&self) -> Range<u64> {
        self.offset.into()..u64::from(self.offset) + u64::from(self.len)
    }

    /// Returns the record at the start of `bytes`.
    fn verify<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], SegmentError> {
        let parts = bytes.get(..self.len as usize).and_then(<[u8]>::split_first_chunk);
        let parts = parts.filter(|(sum, it)| **sum == checksum(self.segment.id, self.offset, it));
        let cause = "a chunk in the archive has a wrong checksum";
        parts.map(|(_, record)| record).ok_or(SegmentError { cause, is_damage: true })
    }
}

impl Clone for Extent {
    fn clone(&self) -> Self {
        Self::new(self.segment.clone(), self.offset, self.len)
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        Tier::installed().archive.stats.chunks.decrement();
    }
}

/// The position is included, so that a record from another place is not accepted.
fn checksum(segment: SegmentId, offset: u32, record: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut checksum = Checksum::new();
    checksum.update(&segment.to_le_bytes());
    checksum.update(&offset.to_le_bytes());
    checksum.update(record);
    checksum.value().to_le_bytes()
}
