//! The records of single nodes of long lists and streams. See `docs/internals/tiered-nodes.md`.
//!
//! Such a record has no key. A value refers to it through a shared handle, and the defragmenter
//! finds that handle by the record's location. Renaming or copying a value therefore reads nothing.

use std::any::Any;
use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use ahash::AHasher;
use parking_lot::Mutex;
use tsubame_blocklog::{Location, PinnedRecord, RestoredBlocks};
use tsubame_types::node_tiering::{NodeRecord, NodeStore, OnRead, ReadMode, RecordState};

use super::Tier;

/// The handle of a record. It owns the record, and releases it on drop.
#[derive(Debug)]
pub struct NodeHandle(Mutex<HandleState>);

#[derive(Debug, Clone, Copy)]
enum HandleState {
    Writing,
    Written(Location),
    Failed,
}

/// The handles of all written records. Its lock is taken before that of a handle.
#[derive(Debug, Default)]
pub struct NodeIndex {
    handles: Mutex<HashMap<Location, Weak<NodeHandle>, BuildHasherDefault<AHasher>>>,
    has_been_used: AtomicBool,
}

impl NodeIndex {
    /// Returns the number of records.
    pub fn count(&self) -> usize {
        self.handles.lock().len()
    }

    /// Returns `true` if any node has been stored since startup.
    #[inline]
    pub fn has_been_used(&self) -> bool {
        self.has_been_used.load(Ordering::Relaxed)
    }

    /// Returns `true` if a handle owns the record at `old`. If `new` is given, the handle then owns
    /// that record instead.
    pub fn move_record(&self, old: Location, new: Option<Location>) -> bool {
        let mut handles = self.handles.lock();
        let handle = handles.get(&old).and_then(Weak::upgrade);
        if let (Some(handle), Some(new)) = (&handle, new) {
            handles.remove(&old);
            handles.insert(new, Arc::downgrade(handle));
            *handle.0.lock() = HandleState::Written(new);
        }
        // Dropping the last reference to a handle takes the lock.
        drop(handles);
        handle.is_some()
    }

    /// Returns the handle of a record from before a restart, or `None` if there is no such record.
    pub(crate) fn adopt(
        &self,
        location: Location,
        blocks: &RestoredBlocks,
    ) -> Option<Arc<NodeHandle>> {
        let mut handles = self.handles.lock();
        self.has_been_used.store(true, Ordering::Relaxed);
        // A copy of a value shares its records.
        handles.get(&location).and_then(Weak::upgrade).or_else(|| {
            let state = blocks.adopt(location).then_some(HandleState::Written(location))?;
            let handle = Arc::new(NodeHandle(Mutex::new(state)));
            handles.insert(location, Arc::downgrade(&handle));
            Some(handle)
        })
    }
}

impl NodeHandle {
    /// Creates the handle of a record that is about to be written.
    pub(crate) fn new() -> Arc<Self> {
        Tier::installed().nodes.has_been_used.store(true, Ordering::Relaxed);
        Arc::new(Self(Mutex::new(HandleState::Writing)))
    }

    /// Ends the write, and takes ownership of its record. `None` means that it has failed.
    pub(crate) fn finish_write(self: &Arc<Self>, location: Option<Location>) {
        let mut handles = Tier::installed().nodes.handles.lock();
        handles.extend(location.map(|location| (location, Arc::downgrade(self))));
        *self.0.lock() = location.map_or(HandleState::Failed, HandleState::Written);
    }

    /// Pins a written record at its current location.
    pub(crate) fn pin(record: &dyn NodeRecord) -> PinnedRecord {
        let handle: &Self = (record as &dyn Any).downcast_ref().expect("the tier created it");
        // The lock keeps the defragmenter from releasing the location before it is pinned.
        let state = handle.0.lock();
        let HandleState::Written(location) = *state else { unreachable!("the record is written") };
        Tier::installed().log.pin(location)
    }
}

impl Drop for NodeHandle {
    fn drop(&mut self) {
        if let HandleState::Written(location) = *self.0.get_mut() {
            let (tier, mut handles) = (Tier::installed(), Tier::installed().nodes.handles.lock());
            // `adopt` may have replaced the entry.
            if handles.get(&location).is_some_and(|handle| handle.strong_count() == 0) {
                handles.remove(&location);
            }
            drop(handles);
            tier.log.release(location);
        }
    }
}

impl NodeRecord for NodeHandle {
    fn state(&self) -> RecordState {
        match *self.0.lock() {
            HandleState::Writing => RecordState::Writing,
            HandleState::Written(_) => RecordState::Written,
            HandleState::Failed => RecordState::Failed,
        }
    }

    fn store(&self) -> &'static dyn NodeStore {
        Tier::installed()
    }
}

impl NodeStore for Tier {
    fn read(&self, records: &[&dyn NodeRecord], mode: ReadMode, on_read: &mut OnRead<'_>) {
        if mode == ReadMode::OnWorker {
            self.stats.blocking_reads.add(records.len() as u64);
        }
        let pinned = records.iter().map(|record| NodeHandle::pin(*record)).collect();
        self.read_all(pinned, |index, _, record| match record {
            Ok(record) => {
                self.stats.read_node_bytes.add(record.value().len() as u64);
                on_read(index, Ok(record.value()));
            }
            Err(error) => {
                self.log_read_error(|| "a node of a list or a stream".to_owned(), &error);
                on_read(index, Err(error.to_string().into()));
            }
        });
    }

    fn load_bytes_max(&self) -> usize {
        Self::load_bytes_max(self)
    }
}
