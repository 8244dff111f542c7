//! Readers of the log, each with its own position.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use crossbeam_utils::CachePadded;
use tsubame_base::shared_bytes::SharedBytes;

use super::Oplog;
use super::spill::Chunk;

/// A reader copies from an open chunk smaller than this instead of closing it, which avoids many
/// tiny chunks.
pub(super) const CLOSE_CHUNK_BYTES_MIN: usize = 16 * 1024;

/// The state that a reader shares with the log.
pub(super) struct ReaderState {
    /// All data before this offset has been read.
    pub(super) position: CachePadded<AtomicU64>,
    /// The reader counts for [`Oplog::has_followers`].
    is_follower: AtomicBool,
    /// The reader is waiting to be woken when more data arrives.
    is_idle: AtomicBool,
    /// The log no longer contains the data that follows `position`.
    pub(super) is_cut_off: AtomicBool,
    pub(super) waker: Box<dyn Fn() + Send + Sync>,
}

impl ReaderState {
    pub(super) fn new(offset: u64, waker: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            position: AtomicU64::new(offset).into(),
            is_follower: AtomicBool::new(true),
            is_idle: AtomicBool::new(false),
            is_cut_off: AtomicBool::new(false),
            waker: Box::new(waker),
        }
    }

    /// Wakes the reader if it is idle.
    pub(super) fn wake(&self) {
        if self.is_idle.load(Ordering::SeqCst) && self.is_idle.swap(false, Ordering::SeqCst) {
            (self.waker)();
        }
    }
}

impl fmt::Debug for ReaderState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReaderState({})", self.position.load(Ordering::Relaxed))
    }
}

/// A cursor into the log. Unread data is retained while it exists.
#[derive(Debug)]
pub struct Reader {
    log: Arc<Oplog>,
    state: Arc<ReaderState>,
}

impl Reader {
    pub(super) fn new(log: Arc<Oplog>, state: Arc<ReaderState>) -> Self {
        Self { log, state }
    }

    /// Returns the offset of the next byte to read.
    pub fn position(&self) -> u64 {
        self.state.position.load(Ordering::Relaxed)
    }

    /// Returns the end offset of the log, or the reader's position if it has been cut off.
    pub fn end(&self) -> u64 {
        if self.is_cut_off() { self.position() } else { self.log.end() }
    }

    /// Returns `true` if the reader cannot continue, because the log was restarted or its unread
    /// data was lost.
    pub fn is_cut_off(&self) -> bool {
        self.state.is_cut_off.load(Ordering::Acquire)
    }

    /// Reads the available data, up to about `max` bytes. Returns an empty vector if there is no
    /// new data or the reader has been cut off.
    pub fn read(&mut self, max: usize) -> Vec<SharedBytes> {
        let mut tail = self.log.lock_tail();
        if self.is_cut_off() {
            return Vec::new();
        }
        let mut position = self.position();
        let first = tail.closed.chunks.partition_point(|(end, _)| *end <= position);
        let (mut parts, mut bytes) = (Vec::new(), 0);
        for (end, chunk) in tail.closed.chunks.range(first..) {
            if bytes >= max {
                break;
            }
            let skip = chunk.len() - (end - position) as usize;
            let part = chunk.slice(skip, max - bytes);
            bytes += part.len();
            position += part.len() as u64;
            parts.push(part);
            if position < *end {
                break;
            }
        }
        if bytes < max && position >= tail.closed_end && position < tail.end() {
            let skip = (position - tail.closed_end) as usize;
            if tail.open_chunk.len() < CLOSE_CHUNK_BYTES_MIN {
                parts.push(Chunk::Memory(tail.open_chunk[skip..].to_vec().into()));
            } else {
                tail.close_chunk();
                let (_, chunk) = tail.closed.chunks.back().expect("a chunk was just closed");
                parts.push(chunk.slice(skip, usize::MAX));
            }
            position = tail.end();
        }
        drop(tail);
        // Read spilled chunks after unlocking, so that writers never wait for the disk.
        let parts: Result<Vec<_>, _> = parts.into_iter().map(Chunk::load).collect();
        match parts {
            Ok(parts) => {
                self.state.position.store(position, Ordering::Release);
                parts
            }
            Err(error) => {
                tracing::warn!(
                    "Failed to read the replication buffer from its spill file: {error}"
                );
                self.state.is_cut_off.store(true, Ordering::Release);
                Vec::new()
            }
        }
    }

    /// Declares that the reader needs no wake-ups, until its next [`Reader::try_sleep`].
    pub fn stop_following(&self) {
        if self.state.is_follower.swap(false, Ordering::Relaxed) {
            self.log.followers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Marks the reader as idle, so that it is woken when data arrives. Returns `false` if data is
    /// already available.
    pub fn try_sleep(&self) -> bool {
        if !self.state.is_follower.swap(true, Ordering::Relaxed) {
            // Either a writer sees the count, or this thread sees its data below.
            let _tail = self.log.lock_tail();
            self.log.followers.fetch_add(1, Ordering::Relaxed);
        }
        self.state.is_idle.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if self.end() == self.position() {
            return true;
        }
        self.state.is_idle.store(false, Ordering::SeqCst);
        false
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.stop_following();
        self.log.readers.lock().retain(|other| !Arc::ptr_eq(other, &self.state));
    }
}
