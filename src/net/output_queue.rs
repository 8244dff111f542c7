//! The queue of replies that a socket has not accepted yet.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::ops::Deref;

use smallvec::SmallVec;
use tsubame_base::shared_bytes::{ReplyBytes, SharedBytes};
use tsubame_base::sys::{TemporaryMemory, kind, size_class};

/// Minimum capacity of a chunk.
const CHUNK_BYTES_MIN: usize = 16 * 1024;

/// Maximum number of queued bytes sent to one connection at a time. Sending them takes about a
/// millisecond.
pub(super) const SEND_BYTES_MAX: usize = 1 << 20;

/// Push messages are collected until they have this size, or this number of chunks. One system
/// call sends that many chunks.
pub(super) const BATCH_BYTES_MAX: usize = 64 * 1024;
const BATCH_CHUNKS_MAX: usize = 64;

/// Longer replies are sent at once even if a `WAIT` follows them.
pub(super) const DEFERRED_BYTES_MAX: usize = 4096;

/// A client has stopped reading if its socket has accepted nothing for this long.
const STALL_MS: u64 = 5000;

/// A piece of queued output.
#[derive(Debug)]
enum Chunk {
    Owned(Vec<u8>, #[expect(dead_code, reason = "it is a guard")] TemporaryMemory<kind::Replies>),
    /// A large string that is shared with the keyspace, or messages that have other recipients.
    Shared(ReplyBytes),
}

impl Deref for Chunk {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Owned(bytes, _) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Chunk {
    fn capacity(&self) -> usize {
        match self {
            Self::Owned(bytes, _) => bytes.capacity(),
            Self::Shared(bytes) => bytes.len(),
        }
    }
}

/// A byte queue made of chunks, each freed once it is sent. Queued bytes are never moved, and at
/// most about one chunk of capacity is unused.
#[derive(Debug, Default)]
pub(super) struct OutputQueue {
    chunks: VecDeque<Chunk>,
    /// Number of bytes of the first chunk that have been sent.
    sent: usize,
    bytes: usize,
    capacity: usize,
    /// When [`OutputQueue::is_stalled`] was first called after the last progress, or 0.
    since_ms: u64,
}

impl OutputQueue {
    /// Returns the number of unsent bytes.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the memory that the chunks occupy, in bytes.
    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Appends a copy of `bytes`.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        let mut rest = bytes;
        if let Some(Chunk::Owned(last, _)) = self.chunks.back_mut() {
            let fitting = rest.len().min(last.capacity() - last.len());
            last.extend_from_slice(&rest[..fitting]);
            rest = &rest[fitting..];
        }
        // A long reply is freed as it is sent.
        for part in rest.chunks(SEND_BYTES_MAX) {
            // Request the allocator's whole size class. Unaccounted slack would be attributed to
            // the data set.
            let mut chunk = Vec::with_capacity(size_class(part.len().max(CHUNK_BYTES_MIN)));
            chunk.extend_from_slice(part);
            self.capacity += chunk.capacity();
            let temporary = TemporaryMemory::new(chunk.capacity());
            self.chunks.push_back(Chunk::Owned(chunk, temporary));
        }
    }

    /// Returns `true` if waiting for more output would save no system calls.
    pub(super) fn is_batch_full(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX || self.chunks.len() >= BATCH_CHUNKS_MAX
    }

    /// Appends push messages. They are copied only for a client that has fallen behind, where many
    /// small chunks would take more memory than their bytes.
    pub(super) fn push_messages(&mut self, bytes: &SharedBytes) {
        if self.is_batch_full() && bytes.len() < CHUNK_BYTES_MIN {
            self.push(bytes);
        } else {
            self.push_shared(bytes);
        }
    }

    /// Appends bytes without copying them.
    pub(super) fn push_shared(&mut self, bytes: &SharedBytes) {
        if !bytes.is_empty() {
            self.bytes += bytes.len();
            self.capacity += bytes.len();
            self.chunks.push_back(Chunk::Shared(bytes.to_reply()));
        }
    }

    /// Returns `true` if the client has stopped reading. Must be called periodically.
    pub(super) fn is_stalled(&mut self, now_ms: u64) -> bool {
        if self.since_ms == 0 && !self.is_empty() {
            self.since_ms = now_ms;
        }
        self.since_ms != 0 && now_ms.abs_diff(self.since_ms) >= STALL_MS
    }

    /// Writes until the queue is empty, the writer would block or `max` bytes are written. Returns
    /// `true` if the writer may accept more.
    pub(super) fn send(&mut self, mut writer: impl Write, max: usize) -> io::Result<bool> {
        let mut budget = max;
        while !self.is_empty() {
            if budget == 0 {
                return Ok(true);
            }
            let result = writer.write_vectored(&self.front(budget));
            match result {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    budget -= written;
                    self.consume(written);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Returns the unsent bytes if there are any, and they are contiguous.
    pub(super) fn as_slice(&self) -> Option<&[u8]> {
        self.chunks.front().filter(|_| self.chunks.len() == 1).map(|chunk| &chunk[self.sent..])
    }

    /// Returns up to `max` of the first unsent bytes.
    fn front(&self, max: usize) -> SmallVec<[IoSlice<'_>; BATCH_CHUNKS_MAX]> {
        let (mut sent, mut left) = (self.sent, max);
        let slices = self.chunks.iter().take(BATCH_CHUNKS_MAX).map(|chunk| {
            let bytes = &chunk[std::mem::take(&mut sent)..];
            let bytes = &bytes[..bytes.len().min(left)];
            left -= bytes.len();
            IoSlice::new(bytes)
        });
        slices.take_while(|slice| !slice.is_empty()).collect()
    }

    /// Removes bytes that have been sent.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.sent += bytes;
        self.since_ms = 0;
        while let Some(first) = self.chunks.front().filter(|first| first.len() <= self.sent) {
            self.sent -= first.len();
            self.capacity -= first.capacity();
            self.chunks.pop_front();
        }
        if self.is_empty() {
            self.chunks = VecDeque::new();
        }
    }
}

/// Writes until all of `bytes` is written or the writer would block. Returns the number of bytes
/// written.
pub(super) fn write_some(writer: &mut impl Write, bytes: &[u8]) -> io::Result<usize> {
    let mut done = 0;
    while done < bytes.len() {
        match writer.write(&bytes[done..]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => done += n,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Accepts `capacity` bytes, and then would block.
    struct LimitedWriter<'a> {
        written: &'a mut Vec<u8>,
        capacity: usize,
    }

    impl Write for LimitedWriter<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let n = bytes.len().min(self.capacity).min(7000);
            if n == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.written.extend_from_slice(&bytes[..n]);
            self.capacity -= n;
            Ok(n)
        }

        fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
            self.write(&bufs.iter().map(|buf| &**buf).collect::<Vec<_>>().concat())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    proptest! {
        /// For any sequence of pushes and partial writes, the bytes come out in order and the sizes
        /// are correct.
        #[test]
        fn bytes_are_sent_in_order(
            steps in proptest::collection::vec((0usize..40_000, 0usize..40_000, any::<bool>()), 1..40),
        ) {
            let (mut pending, mut pushed, mut got) = (OutputQueue::default(), Vec::new(), Vec::new());
            for (push, take, is_shared) in steps {
                let bytes: Vec<u8> = (0..push).map(|n| (n * 31 + pushed.len()) as u8).collect();
                pushed.extend_from_slice(&bytes);
                if is_shared {
                    pending.push_shared(&bytes.into());
                } else {
                    pending.push(&bytes);
                }
                // Limit either the writer or the send budget.
                let (room, max) = if push % 2 == 0 { (take, usize::MAX) } else { (usize::MAX, take) };
                let before = got.len();
                let is_writable = pending.send(LimitedWriter { written: &mut got, capacity: room }, max).expect("blocking is not an error");
                prop_assert!(got.len() - before <= take);
                prop_assert!(is_writable || room < usize::MAX);
                prop_assert_eq!(pending.len(), pushed.len() - got.len());
                prop_assert!(pending.capacity() >= pending.len());
                prop_assert!(!pending.is_empty() || pending.capacity() == 0);
            }
            pending.send(LimitedWriter { written: &mut got, capacity: usize::MAX }, usize::MAX).expect("the writer accepts everything");
            prop_assert_eq!(got, pushed);
        }
    }
}
