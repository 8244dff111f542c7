//! Replies that a socket has not taken yet.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::ops::Deref;

use crate::sys::Temporary;
use crate::types::{SharedBytes, size_class};

/// The least room of a chunk.
const CHUNK_BYTES_MIN: usize = 16 * 1024;

/// What is sent to one connection in a turn, about: it takes a millisecond.
pub(super) const TURN_BYTES: usize = 1 << 20;

/// Replies count towards `maxmemory` once the client has been behind for this long.
const GRACE_MS: u64 = 1000;

/// A piece of what waits.
#[derive(Debug)]
enum Chunk {
    Own(Vec<u8>, Temporary),
    /// A long string that others have, too.
    Shared(SharedBytes),
}

impl Deref for Chunk {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(bytes, _) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Chunk {
    fn capacity(&self) -> usize {
        match self {
            Self::Own(bytes, _) => bytes.capacity(),
            Self::Shared(bytes) => bytes.len(),
        }
    }
}

/// A queue of bytes, in chunks that are freed as they are sent: no byte is moved, and no more room is
/// held than one chunk too much.
#[derive(Debug, Default)]
pub(super) struct Pending {
    chunks: VecDeque<Chunk>,
    /// How much of the first chunk is sent.
    sent: usize,
    bytes: usize,
    capacity: usize,
    /// When [`Pending::age`] first found the queue not empty; 0 before.
    since_ms: u64,
}

impl Pending {
    /// Bytes that wait.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Bytes that the queue takes.
    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Appends bytes.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        let mut rest = bytes;
        if let Some(Chunk::Own(last, _)) = self.chunks.back_mut() {
            let fitting = rest.len().min(last.capacity() - last.len());
            last.extend_from_slice(&rest[..fitting]);
            rest = &rest[fitting..];
        }
        if !rest.is_empty() {
            // All that the allocator gives: what is not counted would be taken for data.
            let mut chunk = Vec::with_capacity(size_class(rest.len().max(CHUNK_BYTES_MIN)));
            chunk.extend_from_slice(rest);
            self.capacity += chunk.capacity();
            let temporary = Temporary::new(chunk.capacity());
            self.chunks.push_back(Chunk::Own(chunk, temporary));
        }
    }

    /// Appends a long string.
    pub(super) fn push_shared(&mut self, bytes: SharedBytes) {
        if !bytes.is_empty() {
            self.bytes += bytes.len();
            self.capacity += bytes.len();
            self.chunks.push_back(Chunk::Shared(bytes));
        }
    }

    /// Makes the replies of a slow client count towards `maxmemory`. Called periodically.
    pub(super) fn age(&mut self, now_ms: u64) {
        if self.is_empty() {
            return;
        }
        if self.since_ms == 0 {
            self.since_ms = now_ms;
        } else if now_ms.abs_diff(self.since_ms) >= GRACE_MS {
            for chunk in &self.chunks {
                match chunk {
                    Chunk::Own(_, temporary) => temporary.set(0),
                    Chunk::Shared(bytes) => bytes.end_temporary(),
                }
            }
        }
    }

    /// Writes until nothing is left, the writer takes no more or `max` bytes are written. Answers whether
    /// the writer may take more.
    pub(super) fn send(&mut self, mut to: impl Write, max: usize) -> io::Result<bool> {
        let mut left = max;
        while let Some(first) = self.chunks.front() {
            let bytes = &first[self.sent..];
            let bytes = &bytes[..bytes.len().min(left)];
            let taken = write_some(&mut to, bytes)?;
            self.sent += taken;
            self.bytes -= taken;
            left -= taken;
            if self.sent < first.len() {
                return Ok(left == 0);
            }
            self.capacity -= first.capacity();
            self.chunks.pop_front();
            self.sent = 0;
        }
        self.chunks = VecDeque::new();
        self.since_ms = 0;
        Ok(true)
    }
}

/// Writes until the writer takes no more; answers how much it took.
pub(super) fn write_some(to: &mut impl Write, bytes: &[u8]) -> io::Result<usize> {
    let mut done = 0;
    while done < bytes.len() {
        match to.write(&bytes[done..]) {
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

    /// Takes so many bytes, and then no more.
    struct Narrow<'a> {
        got: &'a mut Vec<u8>,
        room: usize,
    }

    impl Write for Narrow<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let n = bytes.len().min(self.room).min(7000);
            if n == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.got.extend_from_slice(&bytes[..n]);
            self.room -= n;
            Ok(n)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    proptest! {
        /// Whatever is pushed and however little is taken, the bytes come out in order, and the
        /// accounts are right.
        #[test]
        fn bytes_leave_as_they_came(
            steps in proptest::collection::vec((0usize..40_000, 0usize..40_000, any::<bool>()), 1..40),
        ) {
            let (mut pending, mut pushed, mut got) = (Pending::default(), Vec::new(), Vec::new());
            for (push, take, is_shared) in steps {
                let bytes: Vec<u8> = (0..push).map(|n| (n * 31 + pushed.len()) as u8).collect();
                pushed.extend_from_slice(&bytes);
                if is_shared {
                    pending.push_shared(bytes.into());
                } else {
                    pending.push(&bytes);
                }
                // The writer has no more room, or we have no more time.
                let (room, max) = if push % 2 == 0 { (take, usize::MAX) } else { (usize::MAX, take) };
                let before = got.len();
                let may_go_on = pending.send(Narrow { got: &mut got, room }, max).expect("it blocks");
                prop_assert!(got.len() - before <= take);
                prop_assert!(may_go_on || room < usize::MAX);
                prop_assert_eq!(pending.len(), pushed.len() - got.len());
                prop_assert!(pending.capacity() >= pending.len());
                prop_assert!(!pending.is_empty() || pending.capacity() == 0);
            }
            pending.send(Narrow { got: &mut got, room: usize::MAX }, usize::MAX).expect("it takes all");
            prop_assert_eq!(got, pushed);
        }
    }
}
