//! The operation log: a single ordered byte stream of all committed writes.
//!
//! Replicas and the incremental AOF files read this stream. Its most recent part is the replication
//! backlog, and `WAIT` and `WAITAOF` wait for offsets in it. It consists of RESP commands, with
//! `MULTI` and `EXEC` around those that must apply atomically. A worker collects its writes in a
//! [`PendingWrites`] buffer and appends them before it releases its latches. For each key, log
//! order is therefore execution order.
//!
//! The log is disabled while nothing needs it, and a write then costs one flag check. It is enabled
//! while all shards are held, so that it starts at a consistent point.
//!
//! Data is stored in chunks that readers share, so it is copied into the log only once. Chunks that
//! a slow reader still needs can be moved to disk ([`spill`]). This module does not know about
//! replication links or commands.

mod annotation;
mod decoder;
mod durable;
mod feed_messages;
mod pending;
mod reader;
mod spill;
mod unit;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};

use crossbeam_utils::CachePadded;
use parking_lot::{Mutex, MutexGuard};

pub use annotation::Annotation;
pub use decoder::{DecodeError, LogDecoder, LogFormat, Record, RecordBatch, RecordKind};
pub use durable::DurableOffset;
pub use feed_messages::FeedMessages;
pub(crate) use pending::bless_command;
pub use pending::{ChangeScope, CommandBuilder, PendingWrites, Savepoint, write_command};
pub use reader::Reader;
pub use unit::{BatchLimits, Unit, UnitDecoder};

use reader::{CLOSE_CHUNK_BYTES_MIN, ReaderState};
use spill::Chunk;
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::SpillWriter;
use tsubame_base::sys::temporary;

/// Maximum size of the open chunk. It matches a size class of the allocator.
const CHUNK_BYTES: usize = 256 * 1024;

/// A buffer of at least this size becomes a chunk of its own, to avoid copying it under the lock.
const LARGE_RECORD_BYTES: usize = 32 * 1024;

/// Upper bound for the `MULTI` and `SELECT` that can precede the first command of an append.
const HEAD_BYTES_MAX: usize = 64;

/// The operation log. See the module documentation.
#[derive(Debug, Default)]
pub struct Oplog {
    is_enabled: AtomicBool,
    logs_messages: AtomicBool,
    /// The number of readers that must be told of new data. It grows only while the tail is locked.
    followers: AtomicUsize,
    /// Memory used by the tail, readable without its lock.
    heap_bytes: CachePadded<AtomicU64>,
    append_line: CachePadded<AppendLine>,
    readers: CachePadded<Mutex<Vec<Arc<ReaderState>>>>,
    spill_writer: Mutex<SpillWriter>,
}

/// All that an append writes besides the data. It fits into one cache line.
#[derive(Debug, Default)]
struct AppendLine {
    tail: Mutex<Tail>,
    /// [`Tail::end`], readable without the lock.
    end: AtomicU64,
}

const _: () = assert!(size_of::<AppendLine>() <= 64);

/// The retained part of the log.
#[derive(Debug, Default)]
struct Tail {
    /// The newest chunk, which is still being appended to. Closed chunks are immutable.
    open_chunk: Vec<u8>,
    /// The end offset of the last closed chunk.
    closed_end: u64,
    /// The database selected at the end of the log. `None` forces a `SELECT` before the next
    /// command.
    db: Option<u16>,
    closed: Box<ClosedChunks>,
}

/// The part of the [`Tail`] that most appends do not change.
#[derive(Debug, Default)]
#[repr(align(64))]
struct ClosedChunks {
    /// Closed chunks, each with its end offset.
    chunks: VecDeque<(u64, Chunk)>,
    /// Memory used by `chunks`, in bytes.
    chunk_bytes: usize,
    /// The offset of the first retained byte.
    start: u64,
    /// New readers cannot start before this offset, although the first chunk may begin earlier.
    trimmed: u64,
    /// Chunks that end at or before this offset are in spill files.
    spilled_end: u64,
    /// The length of the last open chunk, which predicts that of the next one.
    last_open_len: usize,
}

impl Tail {
    fn end(&self) -> u64 {
        self.closed_end + self.open_chunk.len() as u64
    }

    /// Returns the lowest offset at which a new reader can start.
    fn first_readable(&self) -> u64 {
        self.closed.start.max(self.closed.trimmed)
    }

    /// Reserves `len` bytes in the open chunk, starting a new chunk if necessary.
    fn reserve(&mut self, len: usize) {
        if self.open_chunk.len() + len > CHUNK_BYTES {
            self.close_chunk();
        }
        let needed = self.open_chunk.len() + len;
        if needed > self.open_chunk.capacity() {
            let wanted = self.closed.last_open_len.max(2 * self.open_chunk.capacity());
            let capacity = wanted.clamp(needed, CHUNK_BYTES.max(needed));
            self.open_chunk.reserve_exact(capacity - self.open_chunk.len());
        }
    }

    fn close_chunk(&mut self) {
        if !self.open_chunk.is_empty() {
            let open = std::mem::take(&mut self.open_chunk);
            self.closed.last_open_len = open.len();
            self.add_chunk(open, 0);
        }
    }

    /// Adds `buffer[start..]` as a closed chunk. Frees the spare capacity, because the chunk may be
    /// retained for a long time.
    fn add_chunk(&mut self, mut buffer: Vec<u8>, start: usize) {
        debug_assert!(self.open_chunk.is_empty());
        // A reader on a service thread closes chunks too.
        temporary::free_and_report(|| buffer.shrink_to_fit());
        let buffer = SharedBytes::from(buffer);
        let bytes = buffer.slice(start..buffer.len());
        self.closed_end += bytes.len() as u64;
        self.closed.chunk_bytes += bytes.heap_bytes();
        self.closed.chunks.push_back((self.closed_end, Chunk::Memory(bytes)));
    }

    /// Removes the chunks that end at or before `offset`. The caller frees them after unlocking.
    fn take_before(&mut self, offset: u64) -> Vec<(u64, Chunk)> {
        let mut chunks = Vec::new();
        while let Some((end, chunk)) = self.closed.chunks.front()
            && *end <= offset
        {
            self.closed.start = *end;
            self.closed.chunk_bytes -= chunk.heap_bytes();
            chunks.extend(self.closed.chunks.pop_front());
        }
        chunks
    }
}

/// The requested offset has been trimmed or is past the end of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutOfRange;

impl Oplog {
    /// Returns `true` if writes must be logged. This changes only while all shards are held.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Returns `true` if `PUBLISH` must be logged too, for subscribers on replicas.
    #[inline]
    pub fn logs_messages(&self) -> bool {
        self.logs_messages.load(Ordering::Relaxed)
    }

    /// Enables or disables logging of Pub/Sub messages, starting with each worker's next batch.
    pub fn set_logs_messages(&self, enabled: bool) {
        self.logs_messages.store(enabled, Ordering::Relaxed);
    }

    /// Enables or disables the log. The caller holds all shards.
    pub fn set_enabled(&self, enabled: bool) {
        self.is_enabled.store(enabled, Ordering::Relaxed);
        self.force_select();
    }

    /// Forces a `SELECT` before the next command, so that a reader can start at the current end.
    /// Returns that offset. The caller holds all shards.
    pub fn force_select(&self) -> u64 {
        let mut tail = self.lock_tail();
        tail.db = None;
        tail.end()
    }

    /// Returns the memory used by the log, in bytes.
    pub fn heap_bytes(&self) -> u64 {
        self.heap_bytes.load(Ordering::Relaxed)
    }

    /// Returns `true` if an append must be followed by [`Oplog::wake_readers`]. Call it after the
    /// append: a reader that is not counted then finds the data by itself.
    #[inline]
    pub fn has_followers(&self) -> bool {
        self.followers.load(Ordering::Relaxed) > 0
    }

    #[inline]
    fn lock_tail(&self) -> MutexGuard<'_, Tail> {
        self.append_line.tail.lock()
    }

    /// Updates the atomic copies of the end offset and memory usage. Returns the end offset.
    fn publish(&self, tail: &Tail) -> u64 {
        let bytes = tail.closed.chunk_bytes + tail.open_chunk.capacity();
        // All workers read this value, and it rarely changes.
        if self.heap_bytes() != bytes as u64 {
            self.heap_bytes.store(bytes as u64, Ordering::Relaxed);
        }
        let end = tail.end();
        self.append_line.end.store(end, Ordering::Release);
        end
    }

    /// Returns the end offset and the database selected there (`None` if a `SELECT` will follow).
    pub fn end_and_db(&self) -> (u64, Option<u16>) {
        let tail = self.lock_tail();
        (tail.end(), tail.db)
    }

    /// Returns the offset after the last byte.
    pub fn end(&self) -> u64 {
        self.append_line.end.load(Ordering::Acquire)
    }

    /// Returns the lowest offset at which a new reader can start.
    pub fn start(&self) -> u64 {
        self.lock_tail().first_readable()
    }

    /// Discards the log and continues at `offset`, to adopt the offsets of another server. All
    /// readers are cut off.
    pub fn restart(&self, offset: u64) {
        let mut readers = self.readers.lock();
        let mut tail = self.lock_tail();
        readers.iter().for_each(|state| state.is_cut_off.store(true, Ordering::Release));
        *tail = Tail { closed_end: offset, ..Tail::default() };
        tail.closed.start = offset;
        self.publish(&tail);
        drop(tail);
        readers.drain(..).for_each(|state| (state.waker)());
    }

    /// Appends a worker's writes while it still holds their latches. Returns the new end offset.
    /// The caller later wakes the readers with [`Oplog::wake_readers`].
    pub fn append(&self, pending_writes: &mut PendingWrites) -> u64 {
        let mut tail = self.lock_tail();
        let tail = &mut *tail;
        let is_large = pending_writes.len() >= LARGE_RECORD_BYTES;
        tail.reserve(HEAD_BYTES_MAX + if is_large { 0 } else { pending_writes.len() });
        let (db, rest) = pending_writes.write_head(&mut tail.open_chunk, tail.db);
        tail.db = db;
        if is_large {
            tail.close_chunk();
            tail.add_chunk(pending_writes.take(), rest);
        } else {
            pending_writes.write_rest(&mut tail.open_chunk, rest);
        }
        self.publish(tail)
    }

    /// Appends bytes verbatim, such as the stream received from a primary or a `PING`. Returns the
    /// new end offset.
    pub fn append_raw(&self, bytes: &[u8]) -> u64 {
        let mut tail = self.lock_tail();
        for part in bytes.chunks(CHUNK_BYTES) {
            if part.len() < CLOSE_CHUNK_BYTES_MIN {
                tail.reserve(part.len());
                tail.open_chunk.extend_from_slice(part);
            } else {
                // The next reader would close the chunk, and shrink it to this size.
                tail.close_chunk();
                tail.add_chunk(part.to_vec(), 0);
            }
        }
        self.publish(&tail)
    }

    /// Wakes idle readers that have unread data. Called once after a batch of writes.
    pub fn wake_readers(&self) {
        // Pairs with the fence in `Reader::try_sleep`: either the reader sees the new end, or this
        // thread sees that it is idle.
        fence(Ordering::SeqCst);
        let end = self.end();
        let is_behind = |state: &&Arc<ReaderState>| state.position.load(Ordering::Acquire) < end;
        self.readers.lock().iter().filter(is_behind).for_each(|state| state.wake());
    }

    /// Wakes all idle readers.
    pub fn wake_all_readers(&self) {
        self.readers.lock().iter().for_each(|state| state.wake());
    }

    /// Drops the data that all readers have consumed, except for the last `backlog_bytes`. Called
    /// periodically.
    pub fn trim(&self, backlog_bytes: u64) {
        let readers = self.readers.lock();
        let min_position = readers.iter().map(|state| state.position.load(Ordering::Acquire)).min();
        let mut tail = self.lock_tail();
        let end = tail.end();
        let limit = end.saturating_sub(backlog_bytes).min(min_position.unwrap_or(end));
        let chunks = tail.take_before(limit);
        tail.closed.trimmed = tail.closed.trimmed.max(limit);
        self.publish(&tail);
        drop((tail, readers, chunks));
    }

    /// Frees the chunks before `offset`, and cuts off the readers that have not reached it.
    pub fn discard_before(&self, offset: u64) {
        let mut readers = self.readers.lock();
        let mut tail = self.lock_tail();
        let is_behind =
            |state: &mut Arc<ReaderState>| state.position.load(Ordering::Acquire) < offset;
        let behind: Vec<_> = readers.extract_if(.., is_behind).collect();
        behind.iter().for_each(|state| state.is_cut_off.store(true, Ordering::Release));
        let chunks = tail.take_before(offset);
        self.publish(&tail);
        drop((tail, chunks));
        behind.iter().for_each(|state| (state.waker)());
    }

    /// Returns the positions of the slowest and the fastest reader, or `None` if there are no
    /// readers.
    pub fn reader_positions(&self) -> Option<(u64, u64)> {
        let readers = self.readers.lock();
        let positions = readers.iter().map(|state| state.position.load(Ordering::Acquire));
        positions.map(|at| (at, at)).reduce(|(min, max), (at, _)| (min.min(at), max.max(at)))
    }

    pub fn reader_count(&self) -> usize {
        self.readers.lock().len()
    }

    /// Creates a reader at `offset`. Later data is retained until the reader has consumed it.
    /// `waker` is called to wake the reader.
    pub fn read_from(
        self: &Arc<Self>,
        offset: u64,
        waker: impl Fn() + Send + Sync + 'static,
    ) -> Result<Reader, OutOfRange> {
        // Holding the reader list prevents a concurrent trim.
        let mut readers = self.readers.lock();
        let tail = self.lock_tail();
        if !(tail.first_readable()..=tail.end()).contains(&offset) {
            return Err(OutOfRange);
        }
        let state = Arc::new(ReaderState::new(offset, waker));
        readers.push(state.clone());
        self.followers.fetch_add(1, Ordering::Relaxed);
        Ok(Reader::new(self.clone(), state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(oplog: &Oplog, db: u16, value: &[u8]) {
        let mut pending_writes = PendingWrites::default();
        pending_writes.push(db, [&b"SET"[..], b"k", value].into_iter());
        pending_writes.end_transaction();
        oplog.append(&mut pending_writes);
    }

    fn read_all(reader: &mut Reader) -> Vec<u8> {
        let mut all = Vec::new();
        loop {
            let parts = reader.read(100_000);
            if parts.is_empty() {
                return all;
            }
            parts.iter().for_each(|part| all.extend_from_slice(part));
        }
    }

    /// Readers see the same bytes, regardless of when and in what sizes they read.
    #[test]
    fn all_readers_see_the_same_stream() {
        let oplog = Arc::new(Oplog::default());
        oplog.set_enabled(true);
        let mut early = oplog.read_from(0, || {}).expect("offset 0 is retained");
        let mut pieces = Vec::new();
        for n in 0..3000usize {
            // Some records are large enough to become their own chunk, preceded by a `SELECT`.
            log(&oplog, (n / 700) as u16, &vec![b'v'; if n % 500 == 0 { 300_000 } else { n }]);
            if n % 37 == 0 {
                early.read(20_000).iter().for_each(|part| pieces.extend_from_slice(part));
            }
        }
        pieces.extend(read_all(&mut early));
        let complete = read_all(&mut oplog.read_from(0, || {}).expect("offset 0 is retained"));
        assert_eq!(pieces.len() as u64, oplog.end());
        assert!(pieces == complete);
    }

    #[test]
    fn trim_keeps_only_unread_data_and_the_backlog() {
        let oplog = Arc::new(Oplog::default());
        oplog.set_enabled(true);
        let mut slow = oplog.read_from(0, || {}).expect("offset 0 is retained");
        for _ in 0..100 {
            log(&oplog, 0, &[b'v'; 50_000]);
        }
        oplog.trim(0);
        assert_eq!(oplog.start(), 0, "a reader still needs the data");
        assert!((5_000_000..10_000_000).contains(&oplog.heap_bytes()), "{oplog:?}");
        read_all(&mut slow);
        oplog.trim(1_000_000);
        let kept = oplog.end() - oplog.start();
        assert_eq!(kept, 1_000_000, "only the backlog is retained");
        assert!((kept..2 * kept).contains(&oplog.heap_bytes()), "{kept} {oplog:?}");
        drop(slow);
        assert_eq!(oplog.read_from(0, || {}).err(), Some(OutOfRange));
        assert!(oplog.read_from(oplog.end(), || {}).is_ok());
        assert_eq!(oplog.read_from(oplog.end() + 1, || {}).err(), Some(OutOfRange));
    }

    /// Covers both a log that fills up unread and one that is read continuously.
    #[test]
    fn memory_overhead_is_small() {
        for len in [100, 1000, 20_000, 40_000] {
            for is_read in [false, true] {
                let oplog = Arc::new(Oplog::default());
                oplog.set_enabled(true);
                let mut reader = oplog.read_from(0, || {}).expect("offset 0 is retained");
                let mut pending_writes = PendingWrites::default();
                while oplog.end() < 10_000_000 {
                    // The writes of a pipeline are appended together.
                    for _ in 0..60_000 / len {
                        pending_writes.push(0, [&b"SET"[..], b"k", &vec![b'v'; len]].into_iter());
                        pending_writes.end_transaction();
                    }
                    oplog.append(&mut pending_writes);
                    if is_read {
                        reader.read(usize::MAX);
                    }
                }
                let (heap, end) = (oplog.heap_bytes(), oplog.end());
                assert!(heap < end + end / 8, "{heap} for {end}: {len}, {is_read}");
            }
        }
    }

    #[test]
    fn reader_needs_no_wakeups_from_when_it_polls_until_it_sleeps() {
        let oplog = Arc::new(Oplog::default());
        assert!(!oplog.has_followers());
        let reader = oplog.read_from(0, || {}).expect("offset 0 is retained");
        assert!(oplog.has_followers());
        reader.stop_following();
        assert!(!oplog.has_followers());
        assert!(reader.try_sleep() && reader.try_sleep());
        assert!(oplog.has_followers());
        drop(reader);
        assert!(!oplog.has_followers());
    }

    /// An idle reader is woken when data is appended, and never sleeps while data is unread.
    #[test]
    fn idle_reader_never_misses_a_wakeup() {
        let oplog = Arc::new(Oplog::default());
        oplog.set_enabled(true);
        let reading = oplog.clone();
        let reader = std::thread::spawn(move || {
            let me = std::thread::current();
            let mut reader =
                reading.read_from(0, move || me.unpark()).expect("offset 0 is retained");
            while reader.position() < 100_000 {
                if reader.read(usize::MAX).is_empty() && reader.try_sleep() {
                    std::thread::park();
                }
            }
        });
        while oplog.end() < 100_000 {
            log(&oplog, 0, b"v");
            oplog.wake_readers();
        }
        reader.join().expect("the reader reaches the end");
    }
}
