//! Copies large values incrementally ([`tsubame_types::snapshot`]), one at a time, for RDB
//! snapshots and for slot migration. This module does not know the format of the [`Output`].
//!
//! A value is looked up by its current key, which follows renames. If the key is deleted or
//! overwritten, the copy takes ownership of the value, and continues without a latch.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tsubame_storage::keyspace::{Entry, Key};
use tsubame_types::snapshot::{Encodings, IncrementalSnapshot, SnapshotPart, SnapshotSink};

use super::cold_nodes::ColdRun;
use super::retained::Retained;
use crate::dispatch::{Executor, LATCH_HOLD_US};
use crate::server::command::Stop;

/// A value that is no longer in the keyspace.
pub(super) type OwnedValue = Box<dyn IncrementalSnapshot + Send>;

/// Encodes and queues the parts of one large value.
pub(super) trait Output: Send + Sync + 'static {
    /// The output that has not been queued.
    type Buffer: Send;

    /// The number of elements that a walker copies between two checks of [`Self::is_full`].
    const STEP_ELEMENTS: usize;

    /// Returns `true` if the output is no longer needed. It must stay `true`.
    fn is_cancelled(&self) -> bool;

    fn encodings(&self) -> Encodings {
        Encodings::default()
    }

    /// Returns `true` if walkers must pause. Writers continue to add parts.
    fn is_full(&self) -> bool;

    /// Encodes a part other than a cold node, and queues the buffer if it is large enough.
    fn write(&self, buffer: &mut Self::Buffer, part: SnapshotPart<'_>);

    /// Queues the buffer, followed by nodes that another thread will read.
    fn write_cold(&self, buffer: &mut Self::Buffer, nodes: ColdRun);

    /// Queues the end of the value.
    fn finish(&self, buffer: &mut Self::Buffer);

    /// Calls `write`, and accounts for the memory that it allocates.
    fn measure(&self, write: impl FnOnce()) {
        write();
    }

    /// Accounts for a change of the memory that the value keeps only for this copy.
    fn add_retained(&self, bytes: i64);

    /// Accounts for the value itself, when the copy becomes its owner.
    fn add_owned(&self, bytes: usize);
}

/// The copy of one value.
pub(super) struct LargeCopy<O: Output> {
    output: O,
    state: Mutex<CopyState<O::Buffer>>,
    retained: Retained,
    /// Held by the worker that is advancing the copy.
    copy_lock: Mutex<()>,
    guard: Mutex<Option<Box<dyn Send>>>,
}

struct CopyState<B> {
    /// The current name of the key.
    key: Box<[u8]>,
    buffer: B,
    /// The cold nodes that follow `buffer`.
    cold: ColdRun,
    owned_value: Option<OwnedValue>,
}

/// The copies that have started but not finished, oldest first.
pub(super) struct LargeCopies<O: Output>(Mutex<CopyQueue<O>>);

struct CopyQueue<O: Output> {
    copies: VecDeque<Arc<LargeCopy<O>>>,
    started: u64,
}

impl<O: Output> Default for LargeCopies<O> {
    fn default() -> Self {
        Self(Mutex::new(CopyQueue { copies: VecDeque::new(), started: 0 }))
    }
}

impl<O: Output> LargeCopies<O> {
    /// Starts to copy the large value in `entry`. `output` receives the number of earlier copies.
    pub(super) fn start(
        &self,
        entry: &mut Entry,
        buffer: O::Buffer,
        output: impl FnOnce(u64) -> O,
    ) {
        let (key, cold) = (entry.key_bytes().into(), ColdRun::default());
        let state = Mutex::new(CopyState { key, buffer, cold, owned_value: None });
        let (retained, copy_lock, guard) = (Retained::new(entry), Mutex::new(()), Mutex::new(None));
        let mut queue = self.0.lock();
        let output = output(queue.started);
        let copy = Arc::new(LargeCopy { output, state, retained, copy_lock, guard });
        queue.started += 1;
        queue.copies.push_back(copy.clone());
        drop(queue);
        entry.obj_mut().expect("a large value is an object").start_snapshot(copy);
    }

    /// Continues the oldest copy under the latch of its key, for up to [`LATCH_HOLD_US`]. Returns
    /// `false` if there is no copy.
    ///
    /// Fails with [`Stop::Retry`] if the output is full, the shard is busy, or the value is not in
    /// the keyspace. Any other error means that long work owns the key.
    pub(super) fn advance(&self, executor: &mut Executor) -> Result<bool, Stop> {
        let Some(copy) = self.first() else { return Ok(false) };
        let _copy_guard = copy.copy_lock.try_lock().ok_or(Stop::Retry)?;
        if copy.must_pause() {
            // Its turn in the lock table must not delay others while it waits for the destination.
            executor.effects.locks.reset();
            return Err(Stop::Retry);
        }
        let (server, name) = (executor.server.clone(), copy.state.lock().key.clone());
        let (shards, key) = (&server.engine.store.shards, Key::new(&name));
        let shard = shards.of_slot(key.slot);
        if !shards.spin_lock(&mut executor.held, shard) {
            return Err(Stop::Retry);
        }
        if let Err(stop) = executor.check_key_access(key.id()) {
            executor.release();
            return Err(stop);
        }
        let (latched_at, sink): (_, Arc<dyn SnapshotSink>) = (server.clock.raw(), copy.clone());
        let has_time =
            || server.clock.delta_as_nanos(latched_at, server.clock.raw()) < LATCH_HOLD_US * 1000;
        let value = shards.data_mut(&mut executor.held, shard).find_snapshot_value(&sink, &key);
        // The value is missing while it is being moved to another key or handed to the copy.
        let outcome = value.ok_or(Stop::Retry).map(|value| {
            while !self.step(&copy, value, O::STEP_ELEMENTS) && has_time() && !copy.must_pause() {}
            true
        });
        executor.release();
        outcome
    }

    /// Takes the value of the oldest copy, if that copy owns it. The caller must [step](Self::step)
    /// until the copy is finished, or [give the value back](LargeCopy::give_back).
    pub(super) fn take_owned(&self) -> Option<(Arc<LargeCopy<O>>, OwnedValue)> {
        let copy = self.first()?;
        let value = copy.state.lock().owned_value.take()?;
        Some((copy, value))
    }

    /// Copies some elements of `value`. Finishes the copy and returns `true` if it is complete or
    /// cancelled.
    pub(super) fn step(
        &self,
        copy: &Arc<LargeCopy<O>>,
        value: &mut dyn IncrementalSnapshot,
        elements: usize,
    ) -> bool {
        let is_done = copy.output.is_cancelled() || value.snapshot_step(elements);
        if is_done {
            self.finish(copy, value);
        }
        is_done
    }

    /// Ends a copy. If it is not complete, the caller must discard the output.
    pub(super) fn finish(&self, copy: &Arc<LargeCopy<O>>, value: &mut dyn IncrementalSnapshot) {
        value.end_snapshot();
        copy.output.add_retained(copy.retained.clear());
        let mut state = copy.state.lock();
        copy.flush_cold_nodes(&mut state);
        copy.output.finish(&mut state.buffer);
        drop(state);
        let copies = &mut self.0.lock().copies;
        if let Some(index) = copies.iter().position(|other| Arc::ptr_eq(other, copy)) {
            copies.remove(index);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().copies.len()
    }

    fn first(&self) -> Option<Arc<LargeCopy<O>>> {
        self.0.lock().copies.front().cloned()
    }
}

impl<O: Output> LargeCopy<O> {
    /// Returns a value from [`LargeCopies::take_owned`] whose copy is unfinished.
    pub(super) fn give_back(&self, value: OwnedValue) {
        self.state.lock().owned_value = Some(value);
    }

    fn must_pause(&self) -> bool {
        self.output.is_full() && !self.output.is_cancelled()
    }

    fn flush_cold_nodes(&self, state: &mut CopyState<O::Buffer>) {
        if !state.cold.is_empty() {
            self.output.write_cold(&mut state.buffer, std::mem::take(&mut state.cold));
        }
    }
}

impl<O: Output> SnapshotSink for LargeCopy<O> {
    fn write_part(&self, part: SnapshotPart<'_>) {
        if self.output.is_cancelled() {
            return;
        }
        let state = &mut *self.state.lock();
        self.output.measure(|| {
            if let SnapshotPart::ColdNode(node) = part {
                if state.cold.push(node) {
                    self.flush_cold_nodes(state);
                }
            } else {
                self.flush_cold_nodes(state);
                self.output.write(&mut state.buffer, part);
            }
        });
    }

    fn encodings(&self) -> Encodings {
        self.output.encodings()
    }

    fn on_rename(&self, key: &[u8]) {
        self.state.lock().key = key.into();
    }

    fn hold(&self, guard: Box<dyn Send>) {
        *self.guard.lock() = Some(guard);
    }

    fn record_retained(&self, bytes: i64) {
        self.output.add_retained(self.retained.add(bytes));
    }

    fn take_ownership(&self, value: OwnedValue, bytes: usize) {
        self.output.add_owned(bytes);
        self.give_back(value);
    }
}
