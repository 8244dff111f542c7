//! The queue between the thread that orders a snapshot and the one that writes it to a slow target.
//!
//! Walkers pause before the queue is full, so only the values that clients overwrite can exceed its
//! memory limit. The excess goes to spill files, or stays in memory if the disk has no room. Each
//! value is copied once, so the queue never holds more than one snapshot.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::mem;
use std::sync::atomic::Ordering;

use parking_lot::{Condvar, Mutex};

use super::copier::Feed;
use crate::sys::{Extent, SpillArea, SpillWriter};

/// What is handed over at once.
const CHUNK_BYTES: usize = 256 * 1024;

/// See the module documentation.
pub(super) struct Spool<'a> {
    state: Mutex<State>,
    changed: Condvar,
    memory_bytes_max: usize,
    /// Publishes how much is queued.
    feed: &'a Feed,
    area: SpillArea,
}

#[derive(Default)]
struct State {
    chunks: VecDeque<Chunk>,
    memory_bytes: usize,
    is_over: bool,
    /// Whoever takes out has given up.
    is_blocked: bool,
}

enum Chunk {
    Here(Vec<u8>),
    InFile(Extent),
}

impl<'a> Spool<'a> {
    pub(super) fn new(area: SpillArea, memory_bytes_max: usize, feed: &'a Feed) -> Self {
        let (state, changed) = (Mutex::default(), Condvar::new());
        Self { state, changed, memory_bytes_max, feed, area }
    }

    /// The end where bytes are put in. There is one.
    pub(super) fn inlet(&self) -> Inlet<'_, 'a> {
        Inlet { spool: self, bytes: Vec::with_capacity(CHUNK_BYTES), spill: SpillWriter::default() }
    }

    /// Writes everything to `out`, until the other end is gone.
    pub(super) fn drain(&self, out: &mut dyn Write) -> io::Result<()> {
        let result = self.try_drain(out);
        if result.is_err() {
            self.state.lock().is_blocked = true;
        }
        result
    }

    fn try_drain(&self, out: &mut dyn Write) -> io::Result<()> {
        while let Some(bytes) = self.take()? {
            out.write_all(&bytes)?;
            self.feed.unwritten.fetch_sub(bytes.len(), Ordering::Relaxed);
        }
        Ok(())
    }

    fn take(&self) -> io::Result<Option<Vec<u8>>> {
        let mut state = self.state.lock();
        loop {
            match state.chunks.pop_front() {
                Some(Chunk::Here(bytes)) => {
                    state.memory_bytes -= bytes.len();
                    return Ok(Some(bytes));
                }
                Some(Chunk::InFile(extent)) => {
                    drop(state);
                    self.feed.course.spilled_bytes.fetch_sub(extent.size(), Ordering::Relaxed);
                    return extent.read().map(Some);
                }
                None if state.is_over => return Ok(None),
                None => self.changed.wait(&mut state),
            }
        }
    }

    fn put(&self, bytes: Vec<u8>, spill: &mut SpillWriter) -> io::Result<()> {
        let (len, state) = (bytes.len(), self.state.lock());
        if state.is_blocked {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.feed.unwritten.fetch_add(len, Ordering::Relaxed);
        let is_full = state.memory_bytes + len > self.memory_bytes_max;
        drop(state);
        let extent = if is_full { spill.append(&self.area, &bytes).ok() } else { None };
        let mut state = self.state.lock();
        if let Some(extent) = extent {
            self.feed.course.spilled_bytes.fetch_add(len, Ordering::Relaxed);
            state.chunks.push_back(Chunk::InFile(extent));
        } else {
            state.memory_bytes += len;
            state.chunks.push_back(Chunk::Here(bytes));
        }
        self.changed.notify_one();
        Ok(())
    }
}

/// See [`Spool::inlet`].
pub(super) struct Inlet<'s, 'a> {
    spool: &'s Spool<'a>,
    bytes: Vec<u8>,
    spill: SpillWriter,
}

impl Write for Inlet<'_, '_> {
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
        if bytes.is_empty() { Ok(()) } else { self.spool.put(bytes, &mut self.spill) }
    }
}

impl Drop for Inlet<'_, '_> {
    fn drop(&mut self) {
        self.spool.state.lock().is_over = true;
        self.spool.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    /// A disk that takes a chunk when it is told to.
    struct Slow(Receiver<()>, Vec<u8>);

    impl Write for Slow {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            self.1.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Whatever is in memory and whatever in the file, it comes out in its order, and memory stays within bounds.
    #[test]
    fn everything_comes_out_in_its_order_however_slow_the_disk() {
        for memory_chunks in [0, 3] {
            let feed = Feed::default();
            let waiting = &feed.unwritten;
            let spool = Spool::new(SpillArea::for_test(0), memory_chunks * CHUNK_BYTES, &feed);
            let (go_on, told) = channel();
            let mut disk = Slow(told, Vec::new());
            let mut all = Vec::new();
            std::thread::scope(|scope| {
                let drain = scope.spawn(|| spool.drain(&mut disk));
                let mut inlet = spool.inlet();
                for round in 0..40u32 {
                    let part = round.to_le_bytes().repeat(CHUNK_BYTES / 7);
                    all.extend_from_slice(&part);
                    inlet.write_all(&part).expect("it takes everything");
                    assert!(spool.state.lock().memory_bytes <= memory_chunks * CHUNK_BYTES);
                    if round % 3 == 0 {
                        go_on.send(()).expect("it listens");
                    }
                }
                inlet.flush().expect("it takes everything");
                assert!(waiting.load(Ordering::Relaxed) > 0);
                drop((inlet, go_on));
                drain.join().expect("no panic").expect("the disk takes it");
            });
            assert!(disk.1 == all);
            assert_eq!(waiting.load(Ordering::Relaxed), 0);
        }
    }
}
