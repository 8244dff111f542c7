//! The log: one stream of bytes that says what every change has done, in the order of the changes.
//!
//! Replicas are sent it, the AOF's increments hold it, the backlog is its end, and WAIT and WAITAOF count in
//! its offsets. It is made of commands, as a client would send them, and what belongs together is a
//! transaction. A core says in its [`Record`] what it has changed, and appends that while it still holds the
//! changed shards: so what touches the same key stands in the order in which it happened.
//!
//! While nobody reads it there is no log, and changes pay a look at a field. It is switched on with every shard
//! held, so that it begins at one moment of all data.
//!
//! Bytes lie in chunks that readers share: they are copied into the log once and never again in memory. What a slow
//! reader makes pile up can be put on the disk ([`spill`]), where he finds it.
//! Knows nothing of links or commands.

mod reach;
mod reader;
mod record;
mod spill;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use parking_lot::Mutex;

pub use reach::Reach;
pub use reader::Reader;
pub use record::{Changed, Mark, Record, Words, write_command};

use crate::sys::SpillWriter;
use crate::types::SharedBytes;
use reader::Seat;
use spill::Bytes;

/// A chunk is closed before it grows beyond this, which the allocator has a size for.
const CHUNK_BYTES: usize = 256 * 1024;

/// A record of this size becomes a chunk as it is: nobody waits while it is copied.
const LARGE_RECORD_BYTES: usize = 32 * 1024;

/// What comes before the first command of a record, with the choice of its database, is no longer.
const HEAD_BYTES: usize = 64;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Oplog {
    is_on: AtomicBool,
    has_messages: AtomicBool,
    end: AtomicU64,
    /// Bytes that the tail takes.
    heap_bytes: AtomicU64,
    tail: Mutex<Tail>,
    readers: Mutex<Vec<Arc<Seat>>>,
    spill_writer: Mutex<SpillWriter>,
}

/// The part of the log that is kept.
#[derive(Debug, Default)]
struct Tail {
    /// Closed chunks, with the offset behind each.
    chunks: VecDeque<(u64, Bytes)>,
    /// Bytes of memory that they take.
    chunk_bytes: usize,
    /// The offset of the first byte that is kept.
    start: u64,
    /// Before it nobody begins to read any more, though a chunk may reach further back.
    trimmed: u64,
    /// Chunks that end at or before this offset are in spill files.
    spilled_end: u64,
    open: Vec<u8>,
    /// Behind the last closed chunk.
    closed_end: u64,
    /// The database that the commands so far leave chosen; `None`: the next has to choose.
    db: Option<u16>,
}

impl Tail {
    fn end(&self) -> u64 {
        self.closed_end + self.open.len() as u64
    }

    /// The offset of the first byte that somebody may begin with.
    fn first(&self) -> u64 {
        self.start.max(self.trimmed)
    }

    /// Has the open chunk take `len` bytes more, which may have to be another one.
    fn make_room(&mut self, len: usize) {
        if self.open.len() + len > CHUNK_BYTES {
            self.close_chunk();
        }
        let needed = self.open.len() + len;
        if needed > self.open.capacity() {
            let roomy = (2 * self.open.capacity()).clamp(needed, CHUNK_BYTES.max(needed));
            self.open.reserve_exact(roomy - self.open.len());
        }
    }

    fn close_chunk(&mut self) {
        if !self.open.is_empty() {
            let open = std::mem::take(&mut self.open);
            self.add_chunk(open, 0);
        }
    }

    /// Adds what is in `buffer` from `start` on. It may stay for long, so it keeps no room that it does not need.
    fn add_chunk(&mut self, mut buffer: Vec<u8>, start: usize) {
        debug_assert!(self.open.is_empty());
        buffer.shrink_to_fit();
        let buffer = SharedBytes::from(buffer);
        let bytes = buffer.slice(start..buffer.len());
        self.closed_end += bytes.len() as u64;
        self.chunk_bytes += bytes.heap_bytes();
        self.chunks.push_back((self.closed_end, Bytes::Memory(bytes)));
    }

    /// Forgets whole chunks that end at `offset` or before.
    fn forget(&mut self, offset: u64) {
        while let Some((end, chunk)) = self.chunks.front()
            && *end <= offset
        {
            self.start = *end;
            self.chunk_bytes -= chunk.heap_bytes();
            self.chunks.pop_front();
        }
    }
}

/// What was asked for is no longer in the log, or not yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutOfRange;

impl Oplog {
    /// Whether changes are to be logged. This changes only while every shard is held.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Whether PUBLISH is to be logged, too: for replicas, whose clients listen as well.
    #[inline]
    pub fn has_messages(&self) -> bool {
        self.has_messages.load(Ordering::Relaxed)
    }

    /// Has messages logged or not, from each core's next batch on.
    pub fn carry_messages(&self, carries: bool) {
        self.has_messages.store(carries, Ordering::Relaxed);
    }

    /// Begins or ends the log; the caller holds every shard.
    pub fn switch(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
        self.choose_anew();
    }

    /// Has the next command say which database it is about: for who begins to read there without knowing
    /// what came before. Answers that offset; the caller holds every shard.
    pub fn choose_anew(&self) -> u64 {
        let mut tail = self.tail.lock();
        tail.db = None;
        tail.end()
    }

    /// Bytes of memory that the log takes.
    pub fn heap_bytes(&self) -> u64 {
        self.heap_bytes.load(Ordering::Relaxed)
    }

    /// Shows others what is in the log now. Answers its end.
    fn publish(&self, tail: &Tail) -> u64 {
        let bytes = tail.chunk_bytes + tail.open.capacity();
        self.heap_bytes.store(bytes as u64, Ordering::Relaxed);
        let end = tail.end();
        self.end.store(end, Ordering::Release);
        end
    }

    /// The offset behind the last byte, and the database that is chosen there if the next command does not say it.
    pub fn place(&self) -> (u64, Option<u16>) {
        let tail = self.tail.lock();
        (tail.end(), tail.db)
    }

    /// The offset behind the last byte.
    pub fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    /// The offset of the first byte that somebody may begin to read with.
    pub fn start(&self) -> u64 {
        self.tail.lock().first()
    }

    /// Sets the offset of what comes next, and forgets all before: for who goes on with another's log. Whoever reads
    /// is cut off.
    pub fn restart(&self, offset: u64) {
        let mut readers = self.readers.lock();
        let mut tail = self.tail.lock();
        readers.iter().for_each(|seat| seat.is_cut_off.store(true, Ordering::Release));
        *tail = Tail { start: offset, closed_end: offset, ..Tail::default() };
        self.publish(&tail);
        drop(tail);
        readers.drain(..).for_each(|seat| (seat.call)());
    }

    /// Adds what a core has changed, while it holds the changed shards. Answers the offset behind it.
    /// Readers hear of it by [`Oplog::call_readers`].
    pub fn append(&self, record: &mut Record) -> u64 {
        let mut tail = self.tail.lock();
        let tail = &mut *tail;
        let is_large = record.len() >= LARGE_RECORD_BYTES;
        tail.make_room(HEAD_BYTES + if is_large { 0 } else { record.len() });
        let (db, rest) = record.write_head(&mut tail.open, tail.db);
        tail.db = db;
        if is_large {
            tail.close_chunk();
            tail.add_chunk(record.take(), rest);
        } else {
            record.write_rest(&mut tail.open, rest);
        }
        self.publish(tail)
    }

    /// Adds bytes as they are: what a replica was sent by its primary, or a PING.
    pub fn append_raw(&self, bytes: &[u8]) -> u64 {
        let mut tail = self.tail.lock();
        for part in bytes.chunks(LARGE_RECORD_BYTES) {
            tail.make_room(part.len());
            tail.open.extend_from_slice(part);
        }
        self.publish(&tail)
    }

    /// Calls readers that rest beside something unread, once after a batch of changes.
    pub fn call_readers(&self) {
        // Either the reader sees the new end, or we see that it rests.
        fence(Ordering::SeqCst);
        let end = self.end();
        let is_behind = |seat: &&Arc<Seat>| seat.position.load(Ordering::Acquire) < end;
        self.readers.lock().iter().filter(is_behind).for_each(|seat| seat.wake());
    }

    /// Calls all readers that rest.
    pub fn call_all_readers(&self) {
        self.readers.lock().iter().for_each(|seat| seat.wake());
    }

    /// Forgets what everybody has read, but for the last `kept_bytes`. Called now and then.
    pub fn trim(&self, kept_bytes: u64) {
        let readers = self.readers.lock();
        let read = readers.iter().map(|seat| seat.position.load(Ordering::Acquire)).min();
        let mut tail = self.tail.lock();
        let end = tail.end();
        let limit = end.saturating_sub(kept_bytes).min(read.unwrap_or(end));
        tail.forget(limit);
        tail.trimmed = tail.trimmed.max(limit);
        self.publish(&tail);
    }

    /// Frees the chunks before `offset`, and cuts off the readers that have not reached it.
    pub fn discard_before(&self, offset: u64) {
        let mut readers = self.readers.lock();
        let mut tail = self.tail.lock();
        let is_behind = |seat: &mut Arc<Seat>| seat.position.load(Ordering::Acquire) < offset;
        let behind: Vec<_> = readers.extract_if(.., is_behind).collect();
        behind.iter().for_each(|seat| seat.is_cut_off.store(true, Ordering::Release));
        tail.forget(offset);
        self.publish(&tail);
        drop(tail);
        behind.iter().for_each(|seat| (seat.call)());
    }

    /// The positions of the slowest and the fastest reader, if there are readers.
    pub fn reader_positions(&self) -> Option<(u64, u64)> {
        let readers = self.readers.lock();
        let positions = readers.iter().map(|seat| seat.position.load(Ordering::Acquire));
        positions.map(|at| (at, at)).reduce(|(min, max), (at, _)| (min.min(at), max.max(at)))
    }

    /// Whether anybody reads it.
    pub fn is_read(&self) -> bool {
        !self.readers.lock().is_empty()
    }

    /// Begins to read at an offset; what comes after it is kept until it is read. `call` is what wakes
    /// the reader up.
    pub fn read_from(
        self: &Arc<Self>,
        offset: u64,
        call: impl Fn() + Send + Sync + 'static,
    ) -> Result<Reader, OutOfRange> {
        // Nothing is forgotten while the list of readers is locked.
        let mut readers = self.readers.lock();
        let tail = self.tail.lock();
        if !(tail.first()..=tail.end()).contains(&offset) {
            return Err(OutOfRange);
        }
        let seat = Arc::new(Seat::new(offset, call));
        readers.push(seat.clone());
        Ok(Reader::new(self.clone(), seat))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(oplog: &Oplog, db: u16, value: &[u8]) {
        let mut record = Record::default();
        record.push(db, [&b"SET"[..], b"k", value].into_iter());
        record.end_unit();
        oplog.append(&mut record);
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

    /// Whoever reads, whenever and however much at a time, reads the same stream.
    #[test]
    fn all_readers_read_the_same() {
        let oplog = Arc::new(Oplog::default());
        oplog.switch(true);
        let mut early = oplog.read_from(0, || {}).expect("the beginning is there");
        let mut pieces = Vec::new();
        for n in 0..3000usize {
            // Some are chunks of their own, with the choice of another database before them.
            log(&oplog, (n / 700) as u16, &vec![b'v'; if n % 500 == 0 { 300_000 } else { n }]);
            if n % 37 == 0 {
                early.read(20_000).iter().for_each(|part| pieces.extend_from_slice(part));
            }
        }
        pieces.extend(read_all(&mut early));
        let whole = read_all(&mut oplog.read_from(0, || {}).expect("all is there"));
        assert_eq!(pieces.len() as u64, oplog.end());
        assert!(pieces == whole);
    }

    #[test]
    fn what_nobody_needs_any_more_is_forgotten() {
        let oplog = Arc::new(Oplog::default());
        oplog.switch(true);
        let mut slow = oplog.read_from(0, || {}).expect("the beginning is there");
        for _ in 0..100 {
            log(&oplog, 0, &[b'v'; 50_000]);
        }
        oplog.trim(0);
        assert_eq!(oplog.start(), 0, "somebody has yet to read it");
        assert!((5_000_000..10_000_000).contains(&oplog.heap_bytes()), "{oplog:?}");
        read_all(&mut slow);
        oplog.trim(1_000_000);
        let kept = oplog.end() - oplog.start();
        assert_eq!(kept, 1_000_000, "that is the backlog");
        assert!((kept..2 * kept).contains(&oplog.heap_bytes()), "{kept} {oplog:?}");
        drop(slow);
        assert_eq!(oplog.read_from(0, || {}).err(), Some(OutOfRange));
        assert!(oplog.read_from(oplog.end(), || {}).is_ok());
        assert_eq!(oplog.read_from(oplog.end() + 1, || {}).err(), Some(OutOfRange));
    }

    /// Whether it fills up before anybody reads it, or is read little by little.
    #[test]
    fn the_log_takes_little_more_memory_than_its_bytes() {
        for len in [100, 1000, 20_000, 40_000] {
            for is_followed in [false, true] {
                let oplog = Arc::new(Oplog::default());
                oplog.switch(true);
                let mut reader = oplog.read_from(0, || {}).expect("the beginning is there");
                let mut record = Record::default();
                while oplog.end() < 10_000_000 {
                    // A pipeline's changes come together.
                    for _ in 0..60_000 / len {
                        record.push(0, [&b"SET"[..], b"k", &vec![b'v'; len]].into_iter());
                        record.end_unit();
                    }
                    oplog.append(&mut record);
                    if is_followed {
                        reader.read(usize::MAX);
                    }
                }
                let (heap, end) = (oplog.heap_bytes(), oplog.end());
                assert!(heap < end + end / 8, "{heap} for {end}: {len}, {is_followed}");
            }
        }
    }

    /// A reader that rests is called exactly when there is more, and never rests beside something unread.
    #[test]
    fn nobody_rests_beside_something_unread() {
        let oplog = Arc::new(Oplog::default());
        oplog.switch(true);
        let reading = oplog.clone();
        let reader = std::thread::spawn(move || {
            let me = std::thread::current();
            let mut reader = reading.read_from(0, move || me.unpark()).expect("it has just begun");
            while reader.position() < 100_000 {
                if reader.read(usize::MAX).is_empty() && reader.rest() {
                    std::thread::park();
                }
            }
        });
        while oplog.end() < 100_000 {
            log(&oplog, 0, b"v");
            oplog.call_readers();
        }
        reader.join().expect("it reads to the end");
    }
}
