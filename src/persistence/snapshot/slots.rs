//! Incremental snapshots of single slots, encoded as commands, for slot migration.
//!
//! This is a [`Sink`] and a [`Viewer`] for the iterator that also serves RDB snapshots. Slots are
//! copied one after the other, each as of its own snapshot point. The walker stops while the queue
//! is full; writers never wait. See `docs/internals/slot-migration.md`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{LOOK_EVERY, await_turn};
use crate::cluster::SLOTS;
use crate::dispatch::{Busy, Core, Progress, TURN_US, Work};
use crate::keyspace::{Block, Entry, Key, Obj, Sink};
use crate::persistence::aof::commands::{PartWriter, frame_string, write_entry};
use crate::server::Server;
use crate::session::Message;
use crate::sys::Temporary;
use crate::types::SharedBytes;
use crate::types::showing::{Part, Show, Viewer};

/// The walker stops while this many bytes are queued.
pub const QUEUE_BYTES: u64 = 1 << 20;

/// A batch starts no further slot after this many bytes, so that other snapshots can run.
const BATCH_BYTES: u64 = 4 << 20;

/// The commands of a large collection are queued in chunks of about this size.
const CHUNK_BYTES: usize = 32 * 1024;

/// Elements of a large collection that are copied in one step.
const STEP_ELEMENTS: usize = 16;

/// The log offset of each slot's snapshot point. Later changes are not part of the copy.
#[derive(Debug)]
pub struct SnapshotPoints(Box<[AtomicU64]>);

impl Default for SnapshotPoints {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(u64::MAX)).collect())
    }
}

impl SnapshotPoints {
    /// Called under the slot's lock, and therefore before any later change reaches the log.
    pub fn set(&self, slot: u16, offset: u64) {
        self.0[usize::from(slot)].store(offset, Ordering::Release);
    }

    /// Whether a change of `slot` that is logged at `offset` follows the slot's snapshot point.
    pub fn precedes(&self, slot: u16, offset: u64) -> bool {
        self.0[usize::from(slot)].load(Ordering::Acquire) <= offset
    }
}

/// Whole commands for one database.
#[derive(Debug, Default)]
pub struct Chunk {
    pub db: u16,
    /// The number of keys that these commands complete.
    pub keys: usize,
    bytes: Vec<u8>,
    /// A long string that is shared with the keyspace, and its position in `bytes`.
    shared: Option<(usize, SharedBytes)>,
    /// Evicting a key moves it into a chunk. If chunks counted, eviction would free nothing.
    temporary: Temporary,
}

impl Chunk {
    /// The commands, as consecutive slices.
    pub fn slices(&self) -> [&[u8]; 3] {
        match &self.shared {
            None => [&self.bytes, &[], &[]],
            Some((at, value)) => [&self.bytes[..*at], value, &self.bytes[*at..]],
        }
    }

    /// One huge value fills the queue, but it must not exceed the hard limit by itself.
    fn cost(&self) -> u64 {
        self.slices().iter().map(|slice| slice.len() as u64).sum::<u64>().min(QUEUE_BYTES)
    }
}

/// What [`SlotBatch::next`] returns.
#[derive(Debug)]
pub enum Copied {
    Chunk(Chunk),
    /// The following chunks contain a stream that has used IDMP.
    IdmpStream,
    /// The batch is complete. Holds the slots that it did not start.
    End(VecDeque<u16>),
    /// Writers copied more than the limit allows, so the copy is incomplete.
    Overflow,
}

/// The copy of some slots, in progress. Dropping it cancels the copy.
pub struct SlotBatch {
    receiver: UnboundedReceiver<Copied>,
    queued: Arc<AtomicU64>,
}

impl SlotBatch {
    /// Starts to copy the first of `slots`, once no other snapshot is running. `queued` counts the
    /// bytes that wait for [`Self::next`], up to `bytes_max`. Requires a Tokio runtime.
    pub fn start(
        server: Arc<Server>,
        slots: VecDeque<u16>,
        points: Arc<SnapshotPoints>,
        queued: Arc<AtomicU64>,
        bytes_max: u64,
    ) -> Self {
        let (sender, receiver) = unbounded_channel();
        let queue = Arc::new(Queue {
            sender,
            queued: queued.clone(),
            bytes_max,
            total: AtomicU64::new(0),
            has_overflowed: AtomicBool::new(false),
        });
        tokio::task::spawn_blocking(move || {
            let _turn = await_turn(&server);
            if server.is_stopping() {
                // The previous snapshot may have left its walk unfinished.
                return;
            }
            let (_running, ended) = mpsc::channel();
            let copier = Arc::new(Copier { queue, larges: Mutex::default() });
            let block = Block::default();
            let mut walker = Walker { copier, points, slots, shard: None, block, _running };
            server.post(0, Message::Work(Work::in_turns(move |core| walker.run(core))));
            while !server.is_stopping()
                && ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout)
            {}
        });
        Self { receiver, queued }
    }

    /// Returns `None` if the server is shutting down. Cancel safe.
    pub async fn next(&mut self) -> Option<Copied> {
        let copied = self.receiver.recv().await?;
        if let Copied::Chunk(chunk) = &copied {
            self.queued.fetch_sub(chunk.cost(), Ordering::Relaxed);
        }
        Some(copied)
    }
}

/// The sending end of a [`SlotBatch`].
struct Queue {
    sender: UnboundedSender<Copied>,
    queued: Arc<AtomicU64>,
    bytes_max: u64,
    /// Bytes that this batch has produced.
    total: AtomicU64,
    has_overflowed: AtomicBool,
}

impl Queue {
    fn is_cancelled(&self) -> bool {
        self.sender.is_closed() || self.has_overflowed.load(Ordering::Relaxed)
    }

    fn is_full(&self) -> bool {
        self.queued.load(Ordering::Relaxed) >= QUEUE_BYTES && !self.is_cancelled()
    }

    fn push(&self, chunk: Chunk) {
        let shared_bytes = chunk.shared.as_ref().map_or(0, |(_, value)| value.heap_bytes());
        chunk.temporary.set(chunk.bytes.capacity() + shared_bytes);
        self.total.fetch_add(chunk.cost(), Ordering::Relaxed);
        let queued = self.queued.fetch_add(chunk.cost(), Ordering::Relaxed);
        // Without a receiver the copy is cancelled, and nothing needs to be sent.
        _ = self.sender.send(Copied::Chunk(chunk));
        if queued > self.bytes_max {
            // Sent before the flag is set, and so before the walker can report an end.
            _ = self.sender.send(Copied::Overflow);
            self.has_overflowed.store(true, Ordering::Release);
        }
    }
}

/// Encodes the entries that the walker or a writer reaches.
struct Copier {
    queue: Arc<Queue>,
    /// Large collections whose copy has started.
    larges: Mutex<VecDeque<Arc<Large>>>,
}

impl Sink for Copier {
    fn copy(&self, entry: &mut Entry, block: &mut Block) {
        if self.queue.is_cancelled() {
            return;
        }
        if matches!(entry.obj(), Some(Obj::Stream(stream)) if stream.producers().is_some()) {
            _ = self.queue.sender.send(Copied::IdmpStream);
        }
        match entry.obj() {
            Some(Obj::Long(value)) => {
                let mut bytes = Vec::new();
                let at = frame_string(&mut bytes, entry, value.len());
                let shared = Some((at, SharedBytes::clone(value)));
                self.queue.push(Chunk { db: block.db, keys: 1, bytes, shared, ..Chunk::default() });
            }
            Some(obj) if obj.is_large() => {
                let large = Arc::new(Large {
                    db: block.db,
                    queue: self.queue.clone(),
                    writer: Mutex::new(PartWriter::new(entry)),
                    key: Mutex::new(entry.key_bytes().into()),
                    detached: Mutex::new(None),
                    temporary: Temporary::default(),
                });
                self.larges.lock().push_back(large.clone());
                entry.obj_mut().expect("it is a collection").show_to(large);
            }
            _ => {
                write_entry(&mut block.bytes, entry);
                block.keys += 1;
            }
        }
    }

    fn take(&self, Block { db, keys, bytes }: Block) {
        self.queue.push(Chunk { db, keys, bytes, ..Chunk::default() });
    }
}

/// A large collection that is being copied in steps.
struct Large {
    db: u16,
    queue: Arc<Queue>,
    writer: Mutex<PartWriter>,
    /// The current name of the key.
    key: Mutex<Box<[u8]>>,
    /// The value, once it has been deleted from the keyspace.
    detached: Mutex<Option<Box<dyn Show + Send>>>,
    /// Keeps the deleted value from causing eviction.
    temporary: Temporary,
}

impl Large {
    /// Copies a few more elements. Returns whether the copy is complete or cancelled.
    fn step(&self, value: &mut dyn Show) -> bool {
        if !self.queue.is_cancelled() && !value.show_on(STEP_ELEMENTS) {
            return false;
        }
        value.end_showing();
        let bytes = self.writer.lock().finish();
        self.queue.push(Chunk { db: self.db, keys: 1, bytes, ..Chunk::default() });
        true
    }
}

impl Viewer for Large {
    fn see(&self, part: Part<'_>) {
        if self.queue.is_cancelled() {
            return;
        }
        let mut writer = self.writer.lock();
        writer.write(part);
        if let Some(bytes) = writer.take(CHUNK_BYTES) {
            self.queue.push(Chunk { db: self.db, bytes, ..Chunk::default() });
        }
    }

    fn follow(&self, key: &[u8]) {
        *self.key.lock() = key.into();
    }

    fn inherit(&self, value: Box<dyn Show + Send>, bytes: usize) {
        self.temporary.add(bytes as i64);
        *self.detached.lock() = Some(value);
    }
}

/// Walks through the slots of a batch in time slices. After a cancellation it still finishes the
/// current slot, without copying, because the next snapshot relies on the entries' marks.
struct Walker {
    copier: Arc<Copier>,
    points: Arc<SnapshotPoints>,
    /// Slots that have not been started.
    slots: VecDeque<u16>,
    /// The shard of the slot that is being copied.
    shard: Option<usize>,
    block: Block,
    /// Dropped with the walker, which allows the next snapshot to start.
    _running: mpsc::Sender<()>,
}

impl Walker {
    fn run(&mut self, core: &mut Core) -> Progress {
        let begin = core.ticks();
        while core.micros(core.ticks().wrapping_sub(begin)) < TURN_US {
            match self.step(core) {
                Ok(false) => {}
                Ok(true) => return Progress::Done,
                Err(Busy) => return Progress::Busy,
            }
        }
        Progress::More
    }

    /// Returns whether the batch is complete.
    fn step(&mut self, core: &mut Core) -> Result<bool, Busy> {
        let queue = &self.copier.queue;
        if queue.is_full() {
            return Err(Busy);
        }
        // A table that was flushed finishes its walk on the lazy-free thread, where it may start
        // further large values. Hence this is read before the list of large values.
        let is_walking = Arc::strong_count(&self.copier) > 1;
        let large = self.copier.larges.lock().front().cloned();
        if let Some(large) = large {
            if step_large(core, &large)? {
                self.copier.larges.lock().pop_front();
            }
        } else if let Some(shard) = self.shard {
            let block = &mut self.block;
            if with_shard(core, shard, |core| {
                core.server.clone().store.shards.data_mut(&mut core.held, shard).walk_on(1, block)
            })? {
                self.shard = None;
            }
        } else if is_walking {
            return Err(Busy);
        } else if let Some(&slot) = self.slots.front()
            && queue.total.load(Ordering::Relaxed) < BATCH_BYTES
            && !queue.is_cancelled()
        {
            self.start_slot(core, slot)?;
        } else {
            self.block.hand_over(&*self.copier, 0);
            _ = queue.sender.send(Copied::End(std::mem::take(&mut self.slots)));
            return Ok(true);
        }
        Ok(false)
    }

    fn start_slot(&mut self, core: &mut Core, slot: u16) -> Result<(), Busy> {
        let server = core.server.clone();
        let shard = server.store.shards.of_slot(slot);
        let sink: Arc<dyn Sink> = self.copier.clone();
        with_shard(core, shard, |core| {
            if !server.store.leaving.is_slot_whole(slot, core.now_ms) {
                return Err(Busy);
            }
            server.store.shards.data_mut(&mut core.held, shard).cut_slot(slot, &sink);
            self.points.set(slot, server.oplog.end());
            Ok(())
        })??;
        self.slots.pop_front();
        self.shard = Some(shard);
        Ok(())
    }
}

/// Continues with a large value, wherever it is by now. Returns whether it is complete.
fn step_large(core: &mut Core, large: &Arc<Large>) -> Result<bool, Busy> {
    let server = core.server.clone();
    let detached = large.detached.lock().take();
    if let Some(mut value) = detached {
        let is_complete = large.step(&mut *value);
        match is_complete {
            true => server.lazy_free.free(value, 1, false),
            false => *large.detached.lock() = Some(value),
        }
        return Ok(is_complete);
    }
    let name = large.key.lock().clone();
    let (key, viewer): (_, Arc<dyn Viewer>) = (Key::new(&name), large.clone());
    let shard = server.store.shards.of_slot(key.slot);
    with_shard(core, shard, |core| {
        // The value is missing while an offloaded command or the lazy-free thread has it.
        let value = server.store.shards.data_mut(&mut core.held, shard).shown_to(&viewer, &key);
        value.map(|value| large.step(value)).ok_or(Busy)
    })?
}

fn with_shard<R>(core: &mut Core, shard: usize, f: impl FnOnce(&mut Core) -> R) -> Result<R, Busy> {
    if !core.server.store.shards.spin_lock(&mut core.held, shard) {
        return Err(Busy);
    }
    let result = f(core);
    core.release();
    Ok(result)
}
