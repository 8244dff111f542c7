//! Copies large values incrementally ([`tsubame_types::snapshot`]), one at a time.
//!
//! A value is looked up by its current key, which follows renames. If the key is deleted or
//! overwritten, the snapshot takes ownership of the value and the sequencer thread finishes the
//! copy.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Sender;

use parking_lot::{Mutex, MutexGuard};
use tsubame_base::sys::temporary::{ThreadRole, role};
use tsubame_storage::keyspace::{Entry, Usage};
use tsubame_storage::rdb::{PartEncoder, Unsupported};
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};

use super::cold_nodes::ColdRun;
use super::copier::{Copier, Fragment, SharedState};
use super::retained::Retained;

/// Encoded output is sent to the sequencer thread when it reaches this size.
const PART_BYTES: usize = 32 * 1024;

/// A large value that is being copied into a snapshot.
pub(super) struct LargeValue {
    /// Large values are written in the order of their sequence numbers.
    seq: u64,
    /// The database that held the key at the snapshot point.
    db: u16,
    encoder: PartEncoder,
    shared: Arc<SharedState>,
    sender: Sender<Fragment>,
    state: Mutex<CopyState>,
    retained: Retained,
    /// Held by the worker that is advancing the copy.
    copy_lock: Mutex<()>,
    guard: Mutex<Option<Box<dyn Send>>>,
}

struct CopyState {
    /// The current name of the key.
    key: Box<[u8]>,
    /// Encoded output that has not been sent.
    bytes: Vec<u8>,
    /// The cold nodes that follow `bytes`.
    cold: ColdRun,
    /// The value, once the snapshot owns it.
    owned_value: Option<Box<dyn IncrementalSnapshot + Send>>,
}

/// The large values whose copy has started but not finished.
#[derive(Default)]
pub(super) struct LargeValueQueue {
    queue: Mutex<VecDeque<Arc<LargeValue>>>,
    next_seq: AtomicUsize,
}

impl LargeValueQueue {
    /// Returns the value to copy next.
    pub(super) fn first(&self) -> Option<Arc<LargeValue>> {
        self.queue.lock().front().cloned()
    }

    /// Takes the value to copy next, if the snapshot owns it.
    pub(super) fn take_first_owned(
        &self,
    ) -> Option<(Arc<LargeValue>, Box<dyn IncrementalSnapshot + Send>)> {
        let large = self.first()?;
        let value = large.state.lock().owned_value.take()?;
        Some((large, value))
    }
}

impl LargeValue {
    /// Starts the incremental copy of the large value in `entry`.
    pub(super) fn start(
        copier: &Copier,
        entry: &mut Entry,
        usage: Option<Usage>,
        db: u16,
    ) -> Result<(), Unsupported> {
        let mut bytes = Vec::new();
        let Some(parts) = PartEncoder::start(copier.encoder, &mut bytes, entry, usage)? else {
            unreachable!("strings are not copied incrementally");
        };
        let (shared, sender) = (copier.shared.clone(), copier.sender.clone());
        let (key, cold) = (entry.key_bytes().into(), ColdRun::default());
        let state = Mutex::new(CopyState { key, bytes, cold, owned_value: None });
        let mut queue = copier.shared.large_values.queue.lock();
        let seq = copier.shared.large_values.next_seq.fetch_add(1, Ordering::Relaxed) as u64;
        let large = Self {
            seq,
            db,
            encoder: parts,
            shared,
            sender,
            state,
            retained: Retained::new(entry),
            copy_lock: Mutex::new(()),
            guard: Mutex::new(None),
        };
        let large = Arc::new(large);
        queue.push_back(large.clone());
        drop(queue);
        if let Some(obj) = entry.obj_mut() {
            obj.start_snapshot(large);
        }
        Ok(())
    }

    /// Returns the current name of the key.
    pub(super) fn key(&self) -> Box<[u8]> {
        self.state.lock().key.clone()
    }

    /// Acquires the right to advance the copy. Returns `None` if another worker has it.
    pub(super) fn try_lock_copy(&self) -> Option<MutexGuard<'_, ()>> {
        self.copy_lock.try_lock()
    }

    fn send_part(&self, state: &mut CopyState, is_last: bool) {
        let (bytes, cold) = (std::mem::take(&mut state.bytes), std::mem::take(&mut state.cold));
        self.shared.unsequenced_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        self.shared.unread_node_bytes.fetch_add(cold.bytes, Ordering::Relaxed);
        let (seq, db, cold) = (self.seq, self.db, (cold, self.encoder));
        // The receiver is gone if the snapshot has failed.
        let _ = self.sender.send(Fragment::Part { seq, db, bytes, cold, is_last });
    }

    fn add_retained(&self, bytes: i64) {
        self.shared.limit.retained_bytes.fetch_add(bytes, Ordering::Relaxed);
        // What a scratch thread frees stays counted until its job ends.
        if bytes > 0 || role() != ThreadRole::Scratch {
            self.shared.temporary.add(bytes);
        }
    }

    /// Finishes a copy that is complete or cancelled.
    pub(super) fn finish(&self, value: &mut dyn IncrementalSnapshot) {
        value.end_snapshot();
        self.add_retained(self.retained.clear());
        let mut state = self.state.lock();
        if !state.cold.is_empty() {
            self.send_part(&mut state, false);
        }
        self.shared.temporary.measure(|| self.encoder.finish(&mut state.bytes));
        self.send_part(&mut state, true);
        drop(state);
        self.shared.large_values.queue.lock().retain(|large| large.seq != self.seq);
    }
}

impl SnapshotSink for LargeValue {
    fn write_part(&self, part: SnapshotPart<'_>) {
        let state = &mut *self.state.lock();
        self.shared.temporary.measure(|| {
            let is_full = if let SnapshotPart::ColdNode(node) = part {
                state.cold.push(node)
            } else {
                if !state.cold.is_empty() {
                    self.send_part(state, false);
                }
                self.encoder.write(&mut state.bytes, part);
                state.bytes.len() >= PART_BYTES
            };
            if is_full {
                self.send_part(state, false);
            }
        });
    }

    fn on_rename(&self, key: &[u8]) {
        self.state.lock().key = key.into();
    }

    fn hold(&self, guard: Box<dyn Send>) {
        *self.guard.lock() = Some(guard);
    }

    fn record_retained(&self, bytes: i64) {
        self.add_retained(self.retained.add(bytes));
        if bytes > 0 {
            self.shared.check_limit();
        }
    }

    fn take_ownership(&self, value: Box<dyn IncrementalSnapshot + Send>, bytes: usize) {
        self.shared.temporary.add(bytes as i64);
        self.state.lock().owned_value = Some(value);
    }
}
