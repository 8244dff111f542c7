//! Large values, which are shown bit by bit ([`crate::types::showing`]), one after the other.
//!
//! A value is found by its key, wherever that is by now. Once nobody needs it any more but we, it is ours, and the
//! thread that puts everything in line goes on with it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Sender;

use parking_lot::{Mutex, MutexGuard};

use super::copier::{Copier, Feed, Piece};
use crate::keyspace::{Entry, Usage};
use crate::rdb::{Parts, Unsupported};
use crate::types::showing::{Part, Show, Viewer};

/// Parts are handed over when they amount to this.
const PART_BYTES: usize = 32 * 1024;

/// A value on its way into a snapshot.
pub(super) struct Large {
    /// Large values are written in the order of their numbers.
    number: u64,
    /// The database that it was in at the cut.
    db: u16,
    parts: Parts,
    feed: Arc<Feed>,
    sender: Sender<Piece>,
    state: Mutex<State>,
    /// Held by the core that shows it.
    turn: Mutex<()>,
}

struct State {
    /// Where it is now.
    key: Box<[u8]>,
    /// What is encoded and was not handed over.
    bytes: Vec<u8>,
    /// The value, if it is ours alone.
    value: Option<Box<dyn Show + Send>>,
}

/// Those that have begun and are not complete.
#[derive(Default)]
pub(super) struct Larges {
    queue: Mutex<VecDeque<Arc<Large>>>,
    begun: AtomicUsize,
}

impl Larges {
    /// The one whose turn it is.
    pub(super) fn first(&self) -> Option<Arc<Large>> {
        self.queue.lock().front().cloned()
    }

    /// The one whose turn it is, if it is ours alone.
    pub(super) fn first_inherited(&self) -> Option<(Arc<Large>, Box<dyn Show + Send>)> {
        let large = self.first()?;
        let value = large.state.lock().value.take()?;
        Some((large, value))
    }
}

impl Large {
    /// Begins to be shown the value of an entry, which is large.
    pub(super) fn begin(
        copier: &Copier,
        entry: &mut Entry,
        usage: Option<Usage>,
        db: u16,
    ) -> Result<(), Unsupported> {
        let mut bytes = Vec::new();
        let Some(parts) = Parts::begin(copier.encoder, &mut bytes, entry, usage)? else {
            unreachable!("no string is large");
        };
        let (feed, sender) = (copier.feed.clone(), copier.sender.clone());
        let state = Mutex::new(State { key: entry.key_bytes().into(), bytes, value: None });
        let mut queue = copier.feed.larges.queue.lock();
        let number = copier.feed.larges.begun.fetch_add(1, Ordering::Relaxed) as u64;
        let large = Self { number, db, parts, feed, sender, state, turn: Mutex::new(()) };
        let large = Arc::new(large);
        queue.push_back(large.clone());
        drop(queue);
        if let Some(obj) = entry.obj_mut() {
            obj.show_to(large);
        }
        Ok(())
    }

    /// The key under which it lies now.
    pub(super) fn key(&self) -> Box<[u8]> {
        self.state.lock().key.clone()
    }

    /// Whoever shows it holds this; `None`: another core does.
    pub(super) fn turn(&self) -> Option<MutexGuard<'_, ()>> {
        self.turn.try_lock()
    }

    fn hand_over(&self, bytes: Vec<u8>, is_last: bool) {
        self.feed.waiting.fetch_add(bytes.len(), Ordering::Relaxed);
        // If nobody listens, the snapshot has failed.
        let _ = self.sender.send(Piece::Part { number: self.number, db: self.db, bytes, is_last });
    }

    /// Ends a value that was shown to the end, or is not wanted any more.
    pub(super) fn end(&self, value: &mut dyn Show) {
        value.end_showing();
        let bytes = std::mem::take(&mut self.state.lock().bytes);
        self.hand_over(bytes, true);
        self.feed.larges.queue.lock().retain(|large| large.number != self.number);
    }
}

impl Viewer for Large {
    fn see(&self, part: Part<'_>) {
        let bytes = &mut self.state.lock().bytes;
        self.feed.temporary.measure(|| {
            self.parts.write(bytes, part);
            if bytes.len() >= PART_BYTES {
                self.hand_over(std::mem::take(bytes), false);
            }
        });
    }

    fn follow(&self, key: &[u8]) {
        self.state.lock().key = key.into();
    }

    fn inherit(&self, value: Box<dyn Show + Send>, bytes: usize) {
        self.feed.temporary.add(bytes as i64);
        self.state.lock().value = Some(value);
    }
}
