//! The queue between the thread that orders a snapshot and the one that writes it to a slow target.
//!
//! Walkers pause before the queue is full, so only the values that clients overwrite can exceed its
//! memory limit. The excess goes to spill files. If the disk is full, it stays in memory until
//! [writers wait](super::limit). Each value is copied once, so the queue never holds more than one
//! snapshot.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::mem;
use std::sync::atomic::Ordering;

use parking_lot::{Condvar, Mutex};
use tsubame_base::sys::{Extent, SpillArea, SpillWriter};

use super::copier::SharedState;

/// The size of a queued chunk.
const CHUNK_BYTES: usize = 256 * 1024;

/// A single-producer, single-consumer byte queue that spills to disk.
pub(super) struct Spool<'a> {
    state: Mutex<SpoolState>,
    changed: Condvar,
    memory_bytes_max: usize,
    /// Receives the number of queued bytes.
    shared: &'a SharedState,
    area: SpillArea,
}

#[derive(Default)]
struct SpoolState {
    chunks: VecDeque<Chunk>,
    memory_bytes: usize,
    is_producer_closed: bool,
    /// The consumer stopped after an I/O error.
    has_consumer_failed: bool,
}

enum Chunk {
    InMemory(Vec<u8>),
    InFile(Extent),
}

impl<'a> Spool<'a> {
    pub(super) fn new(area: SpillArea, memory_bytes_max: usize, shared: &'a SharedState) -> Self {
        let (state, changed) = (Mutex::default(), Condvar::new());
        Self { state, changed, memory_bytes_max, shared, area }
    }

    /// Returns the writing end. Must be called only once.
    pub(super) fn producer(&self) -> Producer<'_, 'a> {
        Producer {
            spool: self,
            bytes: Vec::with_capacity(CHUNK_BYTES),
            spill: SpillWriter::default(),
        }
    }

    /// Writes all chunks to `out` until the producer is dropped.
    pub(super) fn drain(&self, out: &mut dyn Write) -> io::Result<()> {
        let result = self.try_drain(out);
        if result.is_err() {
            self.state.lock().has_consumer_failed = true;
        }
        result
    }

    fn try_drain(&self, out: &mut dyn Write) -> io::Result<()> {
        while let Some(bytes) = self.pop()? {
            out.write_all(&bytes)?;
            self.shared.unwritten_bytes.fetch_sub(bytes.len(), Ordering::Relaxed);
            self.shared.limit.record_progress();
        }
        Ok(())
    }

    fn pop(&self) -> io::Result<Option<Vec<u8>>> {
        let mut state = self.state.lock();
        loop {
            match state.chunks.pop_front() {
                Some(Chunk::InMemory(bytes)) => {
                    state.memory_bytes -= bytes.len();
                    return Ok(Some(bytes));
                }
                Some(Chunk::InFile(extent)) => {
                    drop(state);
                    self.shared.handle.spilled_bytes.fetch_sub(extent.size(), Ordering::Relaxed);
                    return extent.read().map(Some);
                }
                None if state.is_producer_closed => return Ok(None),
                None => self.changed.wait(&mut state),
            }
        }
    }

    fn push(&self, bytes: Vec<u8>, spill: &mut SpillWriter) -> io::Result<()> {
        let (len, state) = (bytes.len(), self.state.lock());
        if state.has_consumer_failed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.shared.unwritten_bytes.fetch_add(len, Ordering::Relaxed);
        let is_full = state.memory_bytes + len > self.memory_bytes_max;
        drop(state);
        let extent = if is_full { spill.append(&self.area, &bytes).ok() } else { None };
        let mut state = self.state.lock();
        if let Some(extent) = extent {
            self.shared.handle.spilled_bytes.fetch_add(len, Ordering::Relaxed);
            state.chunks.push_back(Chunk::InFile(extent));
        } else {
            state.memory_bytes += len;
            state.chunks.push_back(Chunk::InMemory(bytes));
        }
        self.changed.notify_one();
        Ok(())
    }
}

/// The writing end of a [`Spool`].
pub(super) struct Producer<'s, 'a> {
    spool: &'s Spool<'a>,
    bytes: Vec<u8>,
    spill: SpillWriter,
}

impl Write for Producer<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK_BYTES - self.bytes.len());
        self.bytes.extend_from_slice(&bytes[..taken]);
        if self.bytes.len() == CHUNK_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let bytes = mem::replace(&mut self.bytes, Vec::with_capacity(CHUNK_BYTES));
        if bytes.is_empty() { Ok(()) } else { self.spool.push(bytes, &mut self.spill) }
    }
}

impl Drop for Producer<'_, '_> {
    fn drop(&mut self) {
        self.spool.state.lock().is_producer_closed = true;
        self.spool.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    /// A disk that accepts one chunk per message received.
    struct SlowDisk(Receiver<()>, Vec<u8>);

    impl Write for SlowDisk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            self.1.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Chunks from memory and from spill files are written in order, and memory stays within its
    /// limit.
    #[test]
    fn output_stays_ordered_with_a_slow_disk() {
        for memory_chunks in [0, 3] {
            let shared = SharedState::default();
            let unwritten = &shared.unwritten_bytes;
            let spool = Spool::new(SpillArea::for_test(0), memory_chunks * CHUNK_BYTES, &shared);
            let (permits, permit_receiver) = channel();
            let mut disk = SlowDisk(permit_receiver, Vec::new());
            let mut all = Vec::new();
            std::thread::scope(|scope| {
                let drain = scope.spawn(|| spool.drain(&mut disk));
                let mut producer = spool.producer();
                for round in 0..40u32 {
                    let part = round.to_le_bytes().repeat(CHUNK_BYTES / 7);
                    all.extend_from_slice(&part);
                    producer.write_all(&part).expect("write to the spool");
                    assert!(spool.state.lock().memory_bytes <= memory_chunks * CHUNK_BYTES);
                    if round % 3 == 0 {
                        permits.send(()).expect("the disk is waiting");
                    }
                }
                producer.flush().expect("flush the spool");
                assert!(unwritten.load(Ordering::Relaxed) > 0);
                drop((producer, permits));
                drain.join().expect("the consumer panicked").expect("drain the spool");
            });
            assert!(disk.1 == all);
            assert_eq!(unwritten.load(Ordering::Relaxed), 0);
        }
    }
}
