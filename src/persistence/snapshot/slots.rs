//! Incremental snapshots of single slots, encoded as commands, for slot migration.
//!
//! This module plugs into the iterator that also serves RDB snapshots. Slots are copied one after
//! the other, each as of its own snapshot point. The walker stops while the queue is full; writers
//! never wait. See `docs/internals/slot-migration.md`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tsubame_base::shared_bytes::{LONG_BYTES, SharedBytes};
use tsubame_base::sys::{TemporaryMemory, allocation_bytes, kind};
use tsubame_cluster::SLOTS;
use tsubame_storage::aof::commands::{PartWriter, frame_string, write_entry};
use tsubame_storage::keyspace::{Block, ColdBytes, Entry, EntrySink, Obj, Store};
use tsubame_storage::tier::ColdReadError;
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart};

use super::cold_nodes::ColdRun;
use super::large::{LargeCopies, Output};
use super::{POLL_INTERVAL, acquire_permit};
use crate::dispatch::{Executor, TASK_SLICE_US, Task, TaskProgress};
use crate::server::Server;
use crate::server::command::Stop;
use crate::session::Message;

/// The walker stops while this many bytes are queued.
pub const QUEUE_BYTES: u64 = 1 << 20;

/// A batch starts no further slot after this many bytes, so that other snapshots can run.
const BATCH_BYTES: u64 = 4 << 20;

/// The commands of a large collection are queued in chunks of about this size.
const CHUNK_BYTES: usize = 32 * 1024;

/// The log offset of each slot's snapshot point. Later changes are not part of the copy.
#[derive(Debug)]
pub struct SnapshotPoints(Box<[AtomicU64]>);

impl Default for SnapshotPoints {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(u64::MAX)).collect())
    }
}

impl SnapshotPoints {
    /// Called under the slot's latch, and therefore before any later change reaches the log.
    pub fn set(&self, slot: u16, offset: u64) {
        self.0[usize::from(slot)].store(offset, Ordering::Release);
    }

    /// Returns `true` if a change of `slot` that is logged at `offset` follows the slot's snapshot
    /// point.
    pub fn precedes(&self, slot: u16, offset: u64) -> bool {
        self.0[usize::from(slot)].load(Ordering::Acquire) <= offset
    }
}

/// Complete commands for one database.
#[derive(Debug, Default)]
pub struct Chunk {
    pub db: u16,
    /// The number of keys that these commands complete.
    pub keys: usize,
    bytes: Vec<u8>,
    /// A long string that is shared with the keyspace, and its position in `bytes`.
    shared: Option<(usize, SharedBytes)>,
    /// Keys whose values have to be read from tiered storage, and the size of their records.
    stubs: Vec<Entry>,
    cold_bytes: ColdBytes,
    /// Nodes that have to be read from tiered storage and follow `bytes`, and their key.
    cold_nodes: (ColdRun, Box<[u8]>),
    /// Excludes the chunk from `maxmemory`. Evicting a key copies it into a chunk, so eviction
    /// would otherwise free nothing.
    temporary: TemporaryMemory<kind::Migrations>,
    /// What it has added to the size of the queue.
    cost: u64,
}

impl Chunk {
    /// Returns the commands as consecutive slices.
    pub fn slices(&self) -> [&[u8]; 3] {
        match &self.shared {
            None => [&self.bytes, &[], &[]],
            Some((at, value)) => [&self.bytes[..*at], value, &self.bytes[*at..]],
        }
    }

    /// Returns the size that counts against the queue limit. One huge value fills the queue, but it
    /// must not exceed the hard limit by itself.
    fn measure_cost(&self) -> u64 {
        let bytes = self.slices().iter().map(|slice| slice.len()).sum::<usize>();
        ((bytes + self.cold_bytes.get() + self.cold_nodes.0.bytes) as u64).min(QUEUE_BYTES)
    }

    fn needs_reads(&self) -> bool {
        !self.stubs.is_empty() || !self.cold_nodes.0.is_empty()
    }

    /// Reads the cold nodes and the values of the stubs, and appends their commands. Returns `true`
    /// if one of the values is a stream that has used IDMP.
    fn encode_cold_data(&mut self, store: &Store) -> Result<bool, ColdReadError> {
        let (cold, key) = std::mem::take(&mut self.cold_nodes);
        let mut writer = PartWriter::for_key(&key);
        cold.visit(|part| writer.write(part))?;
        self.bytes.append(&mut writer.flush());
        let mut entries = std::mem::take(&mut self.stubs);
        store.load_stubs(&mut entries)?;
        entries.iter().for_each(|entry| write_entry(&mut self.bytes, entry));
        self.temporary.set(allocation_bytes(self.bytes.capacity()));
        Ok(entries.iter().any(has_used_idmp))
    }
}

/// An item that [`SlotBatch::next`] returns.
#[derive(Debug)]
pub enum BatchEvent {
    Chunk(Chunk),
    /// The following chunks contain a stream that has used IDMP.
    IdmpStream,
    /// The batch is complete. Holds the slots that it did not start.
    End(VecDeque<u16>),
    /// Concurrent writes pushed the queue past its hard limit, so the copy is incomplete.
    Overflow,
    /// A value cannot be read from tiered storage, so the copy is incomplete.
    ReadError(ColdReadError),
}

/// The copy of some slots, in progress. Dropping it cancels the copy.
pub struct SlotBatch {
    receiver: UnboundedReceiver<BatchEvent>,
    queued: Arc<AtomicU64>,
    server: Arc<Server>,
    /// The job that reads the cold values of the next chunk.
    reading: Option<JoinHandle<VecDeque<BatchEvent>>>,
    /// Events that have been received and not returned.
    ready: VecDeque<BatchEvent>,
}

impl SlotBatch {
    /// Starts to copy the first of `slots`, once no other snapshot is running. `queued` counts the
    /// bytes that wait for [`Self::next`], up to `bytes_max`. `is_foreign` says that a server
    /// other than Tsubame runs the commands. Requires a Tokio runtime.
    pub fn start(
        server: Arc<Server>,
        slots: VecDeque<u16>,
        points: Arc<SnapshotPoints>,
        queued: Arc<AtomicU64>,
        bytes_max: u64,
        is_foreign: bool,
    ) -> Self {
        let (sender, receiver) = unbounded_channel();
        let queue = Arc::new(Queue {
            sender,
            queued: queued.clone(),
            bytes_max,
            total: AtomicU64::new(0),
            has_overflowed: AtomicBool::new(false),
        });
        let batch = Self {
            receiver,
            queued,
            server: server.clone(),
            reading: None,
            ready: VecDeque::new(),
        };
        tokio::task::spawn_blocking(move || {
            let _permit = acquire_permit(&server);
            if server.is_stopping() {
                // The previous snapshot may have left its walk unfinished.
                return;
            }
            let (_running, ended) = mpsc::channel();
            let copier =
                Arc::new(Copier { queue, is_foreign, large_values: LargeCopies::default() });
            let block = Block::default();
            let mut walker = Walker { copier, points, slots, shard: None, block, _running };
            server.post(0, Message::from(Task::background(move |executor| walker.run(executor))));
            while !server.is_stopping()
                && ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout)
            {}
        });
        batch
    }

    /// Returns `None` if the server is shutting down. Cancel safe.
    pub async fn next(&mut self) -> Option<BatchEvent> {
        if self.ready.is_empty() && self.reading.is_none() {
            let first = self.receiver.recv().await?;
            let needs_reads = matches!(&first, BatchEvent::Chunk(chunk) if chunk.needs_reads());
            let more = if needs_reads { self.receiver.len() } else { 0 };
            let more = (0..more).map_while(|_| self.receiver.try_recv().ok());
            self.ready = [first].into_iter().chain(more).collect();
            self.reading = needs_reads.then(|| self.start_reading());
        } else if self.reading.is_none()
            && matches!(self.ready.front(), Some(BatchEvent::Chunk(chunk)) if chunk.needs_reads())
        {
            self.reading = Some(self.start_reading());
        }
        if let Some(reading) = &mut self.reading {
            let joined = reading.await;
            (self.reading, self.ready) = (None, joined.ok()?);
        }
        let event = self.ready.pop_front()?;
        if let BatchEvent::Chunk(chunk) = &event {
            self.queued.fetch_sub(chunk.cost, Ordering::Relaxed);
        }
        Some(event)
    }

    /// Starts a job that completes the first of the ready events, and returns them all. It also
    /// reads the cold nodes of the later ones.
    fn start_reading(&mut self) -> JoinHandle<VecDeque<BatchEvent>> {
        let (mut events, server) = (std::mem::take(&mut self.ready), self.server.clone());
        tokio::task::spawn_blocking(move || {
            let chunks = events.iter_mut().filter_map(|event| match event {
                BatchEvent::Chunk(chunk) => Some(chunk),
                _ => None,
            });
            let mut bytes = 0;
            let mut chunks = Vec::from_iter(chunks.take_while(|chunk| {
                bytes += chunk.cost;
                bytes - chunk.cost < QUEUE_BYTES
            }));
            let read = ColdRun::read_all(chunks.iter_mut().map(|chunk| &mut chunk.cold_nodes.0));
            let store = &server.engine.store;
            match read.map_err(Into::into).and_then(|()| chunks[0].encode_cold_data(store)) {
                Ok(false) => {}
                Ok(true) => events.push_front(BatchEvent::IdmpStream),
                Err(error) => events.push_front(BatchEvent::ReadError(error)),
            }
            events
        })
    }
}

/// The sending end of a [`SlotBatch`].
struct Queue {
    sender: UnboundedSender<BatchEvent>,
    queued: Arc<AtomicU64>,
    bytes_max: u64,
    /// Bytes that this batch has produced.
    total: AtomicU64,
    has_overflowed: AtomicBool,
}

impl Queue {
    fn is_cancelled(&self) -> bool {
        self.sender.is_closed() || self.has_overflowed.load(Ordering::Acquire)
    }

    fn is_full(&self) -> bool {
        self.queued.load(Ordering::Relaxed) >= QUEUE_BYTES && !self.is_cancelled()
    }

    fn push(&self, mut chunk: Chunk) {
        chunk.cost = chunk.measure_cost();
        let shared_bytes = chunk.shared.as_ref().map_or(0, |(_, value)| value.heap_bytes());
        chunk.temporary.set(allocation_bytes(chunk.bytes.capacity()) + shared_bytes);
        self.total.fetch_add(chunk.cost, Ordering::Relaxed);
        let queued = self.queued.fetch_add(chunk.cost, Ordering::Relaxed);
        // Without a receiver the copy is cancelled, and nothing needs to be sent.
        _ = self.sender.send(BatchEvent::Chunk(chunk));
        if queued > self.bytes_max {
            // Sent before the flag is set, and so before the walker can report an end.
            _ = self.sender.send(BatchEvent::Overflow);
            self.has_overflowed.store(true, Ordering::Release);
        }
    }
}

/// Encodes the entries that the walker or a writer reaches.
struct Copier {
    queue: Arc<Queue>,
    is_foreign: bool,
    large_values: LargeCopies<CommandOutput>,
}

impl Copier {
    /// Copies the next part of a large value. Returns `false` if there is none.
    fn step_large_value(&self, executor: &mut Executor) -> Result<bool, Stop> {
        if let Some((copy, mut value)) = self.large_values.take_owned() {
            match self.large_values.step(&copy, &mut *value, CommandOutput::STEP_ELEMENTS) {
                true => executor.server.memory.lazy_free.free(value, 1, false),
                false => copy.give_back(value),
            }
            return Ok(true);
        }
        self.large_values.advance(executor)
    }
}

impl EntrySink for Copier {
    fn copy(&self, entry: &mut Entry, block: &mut Block) {
        if self.queue.is_cancelled() || block.add_if_stub(entry) {
            return;
        }
        if has_used_idmp(entry) {
            _ = self.queue.sender.send(BatchEvent::IdmpStream);
        }
        match entry.obj() {
            Some(Obj::Long(value)) if value.len() >= LONG_BYTES => {
                let mut bytes = Vec::new();
                let at = frame_string(&mut bytes, entry, value.len());
                let shared = Some((at, SharedBytes::clone(value)));
                self.queue.push(Chunk { db: block.db, keys: 1, bytes, shared, ..Chunk::default() });
            }
            Some(obj) if obj.is_large() => {
                let (db, queue) = (block.db, self.queue.clone());
                let (temporary, payload_memory) = Default::default();
                let output = CommandOutput { db, queue, temporary, payload_memory };
                let writer = PartWriter::new(entry, self.is_foreign);
                self.large_values.start(entry, writer, |_| output);
            }
            _ => {
                write_entry(&mut block.bytes, entry);
                block.keys += 1;
            }
        }
    }

    fn write_block(&self, Block { db, keys, bytes, stubs, cold_bytes }: Block) {
        self.queue.push(Chunk { db, keys, bytes, stubs, cold_bytes, ..Chunk::default() });
    }
}

fn has_used_idmp(entry: &Entry) -> bool {
    matches!(entry.obj(), Some(Obj::Stream(stream)) if stream.producers().is_some())
}

/// Queues a large collection as commands.
struct CommandOutput {
    db: u16,
    queue: Arc<Queue>,
    /// Keeps retained memory and a deleted value from causing eviction.
    temporary: TemporaryMemory<kind::Migrations>,
    /// The same for the items that the writer buffers.
    payload_memory: TemporaryMemory<kind::Migrations>,
}

impl Output for CommandOutput {
    type Buffer = PartWriter;

    const STEP_ELEMENTS: usize = 16;

    fn is_cancelled(&self) -> bool {
        self.queue.is_cancelled()
    }

    fn is_full(&self) -> bool {
        self.queue.is_full()
    }

    fn write(&self, writer: &mut PartWriter, part: SnapshotPart<'_>) {
        writer.write(part);
        self.payload_memory.set(writer.payload_bytes());
        if let Some(bytes) = writer.take(CHUNK_BYTES) {
            self.queue.push(Chunk { db: self.db, bytes, ..Chunk::default() });
        }
    }

    fn write_cold(&self, writer: &mut PartWriter, nodes: ColdRun) {
        let (bytes, cold_nodes) = (writer.flush(), (nodes, writer.key().into()));
        self.payload_memory.set(0);
        self.queue.push(Chunk { db: self.db, bytes, cold_nodes, ..Chunk::default() });
    }

    fn finish(&self, writer: &mut PartWriter) {
        self.queue.push(Chunk { db: self.db, keys: 1, bytes: writer.finish(), ..Chunk::default() });
    }

    fn add_retained(&self, bytes: i64) {
        self.temporary.add(bytes);
    }

    fn add_owned(&self, bytes: usize) {
        self.temporary.add(bytes as i64);
    }
}

/// Iterates over the slots of a batch in time slices. After a cancellation it still finishes the
/// current slot, without copying, because the next snapshot relies on the entries' copied bits.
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
    fn run(&mut self, executor: &mut Executor) -> TaskProgress {
        let started = executor.ticks();
        while executor.micros(executor.ticks().wrapping_sub(started)) < TASK_SLICE_US {
            match self.step(executor) {
                Ok(false) => {}
                Ok(true) => return TaskProgress::Done,
                Err(stop) => return TaskProgress::Stopped(stop),
            }
        }
        TaskProgress::More
    }

    /// Returns whether the batch is complete.
    fn step(&mut self, executor: &mut Executor) -> Result<bool, Stop> {
        let queue = &self.copier.queue;
        if queue.is_full() {
            return Err(Stop::Retry);
        }
        // A table that was flushed finishes its walk on the lazy-free thread, where it may start
        // further large values. Hence this is read before the list of large values.
        let is_walking = Arc::strong_count(&self.copier) > 1;
        std::sync::atomic::fence(Ordering::Acquire);
        if self.copier.step_large_value(executor)? {
            return Ok(false);
        }
        if let Some(shard) = self.shard {
            let block = &mut self.block;
            if with_shard(executor, shard, |executor| {
                executor
                    .server
                    .clone()
                    .engine
                    .store
                    .shards
                    .data_mut(&mut executor.held, shard)
                    .advance_snapshot(1, block)
            })? {
                self.shard = None;
            }
        } else if is_walking {
            return Err(Stop::Retry);
        } else if let Some(&slot) = self.slots.front()
            && queue.total.load(Ordering::Relaxed) < BATCH_BYTES
            && !queue.is_cancelled()
        {
            self.start_slot(executor, slot)?;
        } else {
            self.block.flush(&*self.copier, 0);
            _ = queue.sender.send(BatchEvent::End(std::mem::take(&mut self.slots)));
            return Ok(true);
        }
        Ok(false)
    }

    fn start_slot(&mut self, executor: &mut Executor, slot: u16) -> Result<(), Stop> {
        let server = executor.server.clone();
        let shard = server.engine.store.shards.of_slot(slot);
        let sink: Arc<dyn EntrySink> = self.copier.clone();
        with_shard(executor, shard, |executor| {
            executor.check_slot_access(slot)?;
            server
                .engine
                .store
                .shards
                .data_mut(&mut executor.held, shard)
                .start_slot_snapshot(slot, &sink);
            self.points.set(slot, server.engine.oplog.end());
            Ok::<_, Stop>(())
        })??;
        self.slots.pop_front();
        self.shard = Some(shard);
        Ok(())
    }
}

fn with_shard<R>(
    executor: &mut Executor,
    shard: usize,
    f: impl FnOnce(&mut Executor) -> R,
) -> Result<R, Stop> {
    if !executor.server.engine.store.shards.spin_lock(&mut executor.held, shard) {
        return Err(Stop::Retry);
    }
    let result = f(executor);
    executor.release();
    Ok(result)
}
