//! What the cores do with entries that they come upon: they encode them where they are, or see to it that somebody
//! else does.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};

use super::Course;
use super::large::{Large, Larges};
use crate::config::Config;
use crate::keyspace::{Block, Entry, Obj, Sink, Usage, ValueRef};
use crate::rdb::{Encoder, Unsupported};
use crate::sys::Temporary;
use crate::sys::allocator::thread_balance;
use crate::types::showing::Show;

/// Walkers rest while more than this is yet to be written.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// From this length on, a string is only copied under its lock, and encoded by the thread that puts all in line.
const LONG_BYTES: usize = 8 * 1024;

/// What the copying threads and the others know of each other.
#[derive(Default)]
pub(super) struct Feed {
    /// Bytes that are yet to be put in line, and those that are and have yet to be written.
    pub(super) waiting: AtomicUsize,
    pub(super) unwritten: AtomicUsize,
    /// A key that cannot be written.
    pub(super) flaw: OnceLock<Unsupported>,
    pub(super) course: Arc<Course>,
    /// Nothing more is wanted, since the snapshot has failed.
    pub(super) has_ended: AtomicBool,
    pub(super) larges: Larges,
    /// All memory that only the snapshot needs.
    pub(super) temporary: Temporary,
}

impl Feed {
    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    /// Drops the copy of a long string that has been encoded.
    pub(super) fn release(&self, copy: Entry) {
        if let Some(Obj::Long(shared)) = copy.obj() {
            // If this is the last reference, the buffer has counted as data and is freed here.
            let (bytes, before) = (shared.heap_bytes() as i64, thread_balance());
            drop(copy);
            self.temporary.add(before - thread_balance() - bytes);
        }
    }

    /// Whether nothing more is wanted.
    pub(super) fn is_over(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed) || self.course.is_cancelled()
    }

    /// Whether the disk is so far behind that large values wait, too.
    pub(super) fn is_crowded(&self) -> bool {
        self.unwritten.load(Ordering::Relaxed) > WAITING_BYTES_MAX
    }

    /// Whether there is enough to be written for now.
    pub(super) fn is_full(&self) -> bool {
        let waiting = self.waiting.load(Ordering::Relaxed);
        waiting + self.unwritten.load(Ordering::Relaxed) > WAITING_BYTES_MAX
    }
}

/// What is put in line.
pub(super) enum Piece {
    Block(Block),
    /// A long string, in the database of this number.
    Long(u16, Entry, Option<Usage>),
    /// Some of the large value with this number, whose parts stand together.
    Part {
        number: u64,
        db: u16,
        bytes: Vec<u8>,
        is_last: bool,
    },
}

impl Piece {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Block(block) => block.bytes.len(),
            Self::Long(_, entry, _) => match entry.value() {
                ValueRef::Bytes(bytes) => bytes.len(),
                _ => 0,
            },
            Self::Part { bytes, .. } => bytes.len(),
        }
    }
}

/// Encodes entries where they are met. When the last walk is over, so is the way to whoever puts all in line.
pub(super) struct Copier {
    pub(super) encoder: Encoder,
    pub(super) config: Arc<Config>,
    pub(super) now_ms: u64,
    pub(super) feed: Arc<Feed>,
    pub(super) sender: Sender<Piece>,
}

impl Copier {
    fn send(&self, piece: Piece) {
        self.feed.waiting.fetch_add(piece.len(), Ordering::Relaxed);
        // If nobody listens, the snapshot has failed.
        let _ = self.sender.send(piece);
    }

    fn encode(&self, entry: &mut Entry, block: &mut Block) {
        let usage = Usage::to_save(entry.access(), self.now_ms, &self.config);
        let long = match entry.obj() {
            Some(obj @ Obj::Raw(bytes)) if bytes.len() >= LONG_BYTES => Some(obj),
            obj => obj.filter(|obj| matches!(obj, Obj::Long(_))),
        };
        if let Some(obj) = long {
            let copy = Entry::object(entry.key_bytes(), obj.clone(), entry.deadline());
            return self.send(Piece::Long(block.db, copy, usage));
        }
        let result = if entry.obj().is_some_and(Show::is_large) {
            Large::begin(self, entry, usage, block.db)
        } else {
            let result = self.encoder.entry(&mut block.bytes, entry, usage);
            result.map(|()| block.keys += 1)
        };
        if let Err(flaw) = result {
            // One is enough.
            let _ = self.feed.flaw.set(flaw);
        }
    }
}

impl Sink for Copier {
    fn copy(&self, entry: &mut Entry, block: &mut Block) {
        if self.feed.is_over() {
            return;
        }
        if let Some(Obj::Long(shared)) = entry.obj() {
            // Deleting the key does not free the buffer while the snapshot shares it.
            self.feed.temporary.add(shared.heap_bytes() as i64);
        }
        self.feed.temporary.measure(|| self.encode(entry, block));
    }

    fn take(&self, block: Block) {
        self.feed.temporary.measure(|| self.send(Piece::Block(block)));
    }
}
