//! Reads records, one at a time or in batches. Each record takes one read of the device.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use slab::Slab;

use crate::blocks::PIN;
use crate::device::{READS_MAX, ReadQueue, ReadRequest};
use crate::record::{self, Parts};
use crate::{AlignedBuffer, BlockLog, Location};

/// A [`Reader`] starts no read while its buffers have this size.
const READING_BYTES_MAX: usize = 8 << 20;

/// The reason that a record cannot be read. The record stays live, and a retry may succeed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("the record at offset {offset} has a wrong checksum")]
    Corrupt { offset: u64 },
    #[error("read error at offset {offset}: {error}")]
    Io { offset: u64, error: io::Error },
}

/// A key and a value whose checksum has been verified.
#[derive(Debug)]
pub struct Record {
    buffer: AlignedBuffer,
    /// The position of the record in `buffer`.
    start: usize,
    parts: Parts,
}

impl Record {
    pub fn key(&self) -> &[u8] {
        &self.buffer[self.start..][self.parts.key.clone()]
    }

    pub fn value(&self) -> &[u8] {
        &self.buffer[self.start..][self.parts.value.clone()]
    }
}

/// A record whose block is not reused while this exists. See [`BlockLog::pin`].
pub struct PinnedRecord {
    pub(crate) log: Arc<BlockLog>,
    pub(crate) location: Location,
}

impl PinnedRecord {
    /// Returns the location. No other record can have it while this pin exists, so an index that
    /// has the same location after a read still refers to the same record.
    pub fn location(&self) -> Location {
        self.location
    }

    /// Reads the record on the calling thread.
    pub fn read(&self) -> Result<Record, ReadError> {
        let (mut buffer, offset) = self.new_buffer();
        let result = self.log.device.read_at(&mut buffer, offset);
        self.verify(buffer, result)
    }

    /// Returns a buffer for the sectors that contain the record, and their offset.
    fn new_buffer(&self) -> (AlignedBuffer, u64) {
        let (start, alignment) = (self.start_in_sector(), self.log.device.read_alignment());
        let len = (start + self.location.size()).next_multiple_of(alignment);
        (AlignedBuffer::new(len, alignment), self.location.offset() - start as u64)
    }

    fn start_in_sector(&self) -> usize {
        (self.location.offset() % self.log.device.read_alignment() as u64) as usize
    }

    fn verify(
        &self,
        mut buffer: AlignedBuffer,
        result: io::Result<()>,
    ) -> Result<Record, ReadError> {
        let (offset, start) = (self.location.offset(), self.start_in_sector());
        result.map_err(|error| ReadError::Io { offset, error })?;
        let cipher = self.log.cipher(self.log.block_of(self.location), offset);
        let parts = record::decode(&mut buffer[start..][..self.location.size()], cipher);
        Ok(Record { parts: parts.ok_or(ReadError::Corrupt { offset })?, buffer, start })
    }
}

impl Drop for PinnedRecord {
    fn drop(&mut self) {
        self.log.blocks.remove(self.log.block_of(self.location), PIN);
    }
}

/// Reads records without blocking, for one event loop. `T` identifies a request.
///
/// Call [`Reader::push`] for each record, and [`Reader::poll`] at the end of the round and whenever
/// the file descriptor becomes readable.
pub struct Reader<T> {
    queue: Box<dyn ReadQueue>,
    /// The requests that have not started. They have no buffer yet.
    waiting: VecDeque<(T, PinnedRecord)>,
    reading: Slab<(T, PinnedRecord)>,
    reading_bytes: usize,
    completed: Vec<(ReadRequest, io::Result<()>)>,
}

impl<T> Reader<T> {
    pub fn new(log: &BlockLog) -> io::Result<Self> {
        let (queue, waiting, reading) = (log.device.read_queue()?, VecDeque::new(), Slab::new());
        Ok(Self { queue, waiting, reading, reading_bytes: 0, completed: Vec::new() })
    }

    /// Returns `io_uring` or `threads`.
    pub fn method(&self) -> &'static str {
        self.queue.method()
    }

    /// Queues a read of a record in the same log. The caller limits the number of requests.
    pub fn push(&mut self, request: T, record: PinnedRecord) {
        self.waiting.push_back((request, record));
    }

    /// Returns `true` if every request has been completed.
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.reading.is_empty()
    }

    /// Passes the completed reads to `on_done`, in any order, and starts the queued ones.
    pub fn poll(&mut self, mut on_done: impl FnMut(T, PinnedRecord, Result<Record, ReadError>)) {
        loop {
            self.start_reads();
            self.queue.poll(&mut self.completed);
            if self.completed.is_empty() {
                return;
            }
            for (ReadRequest { id, buffer, .. }, result) in self.completed.drain(..) {
                let (request, pinned) = self.reading.remove(id);
                self.reading_bytes -= buffer.len();
                let record = pinned.verify(buffer, result);
                on_done(request, pinned, record);
            }
        }
    }

    /// Blocks until a read may have completed since the last [`Reader::poll`], or for `timeout`.
    pub fn wait(&self, timeout: Duration) {
        let timeout = Timespec::try_from(timeout).ok();
        // After an interruption or an error, the caller polls and waits again.
        _ = rustix::event::poll(&mut [PollFd::new(self, PollFlags::IN)], timeout.as_ref());
    }

    fn start_reads(&mut self) {
        while self.reading.len() < READS_MAX
            && self.reading_bytes < READING_BYTES_MAX
            && let Some((request, pinned)) = self.waiting.pop_front()
        {
            let (buffer, offset) = pinned.new_buffer();
            self.reading_bytes += buffer.len();
            let id = self.reading.insert((request, pinned));
            self.queue.push(ReadRequest { id, offset, buffer });
        }
    }
}

impl<T> AsFd for Reader<T> {
    /// Returns a descriptor that becomes readable when a read has completed.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.queue.as_fd()
    }
}
