//! The records of single nodes of long values. See `docs/internals/tiered-nodes.md`.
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
use super::archive::Extent;

/// The handle of a record. It owns the record, and releases it on drop.
#[derive(Debug)]
pub struct NodeHandle(Mutex<HandleState>);

#[derive(Debug)]
enum HandleState {
    Writing,
    /// On the device. `is_queued` means that it waits for its upload to the archive.
    Written {
        location: Location,
        is_queued: bool,
    },
    Archived(Extent),
    Failed,
}

/// Where a written record is. It stays readable there while this value exists.
pub(crate) enum Place {
    Device(PinnedRecord),
    Archive(Extent),
}

/// The handles of all records on the device. Its lock is taken before that of a handle.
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
            if let HandleState::Written { location, .. } = &mut *handle.0.lock() {
                *location = new;
            }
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
            let state = blocks.adopt(location).then_some(HandleState::written(location))?;
            let handle = Arc::new(NodeHandle(Mutex::new(state)));
            handles.insert(location, Arc::downgrade(&handle));
            Some(handle)
        })
    }
}

impl HandleState {
    fn written(location: Location) -> Self {
        Self::Written { location, is_queued: false }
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
        *self.0.lock() = location.map_or(HandleState::Failed, HandleState::written);
    }

    /// Creates the handle of a record that was in the archive before a restart.
    pub(crate) fn archived(extent: Extent) -> Arc<Self> {
        Tier::installed().nodes.has_been_used.store(true, Ordering::Relaxed);
        Arc::new(Self(Mutex::new(HandleState::Archived(extent))))
    }

    /// Pins a written record at its current place.
    pub(crate) fn pin(record: &dyn NodeRecord) -> Place {
        let handle: &Self = (record as &dyn Any).downcast_ref().expect("the tier created it");
        // The lock keeps other threads from releasing the location before it is pinned.
        match &*handle.0.lock() {
            HandleState::Written { location, .. } => {
                Place::Device(Tier::installed().log.pin(*location))
            }
            HandleState::Archived(extent) => Place::Archive(extent.clone()),
            HandleState::Writing | HandleState::Failed => unreachable!("the record is written"),
        }
    }

    /// Marks a record on the device as queued for the archive, and returns its size. Returns `None`
    /// if it is elsewhere or is already queued.
    pub(super) fn mark_queued(&self) -> Option<usize> {
        let HandleState::Written { location, is_queued } = &mut *self.0.lock() else { return None };
        (!std::mem::replace(is_queued, true)).then(|| location.size())
    }

    /// Replaces the record on the device with its copy in the archive.
    pub(super) fn move_to_archive(&self, extent: Extent) {
        let tier = Tier::installed();
        let mut handles = tier.nodes.handles.lock();
        let old = std::mem::replace(&mut *self.0.lock(), HandleState::Archived(extent));
        let HandleState::Written { location, .. } = old else { unreachable!("it was queued once") };
        handles.remove(&location);
        drop(handles);
        tier.log.release(location);
    }
}

impl Drop for NodeHandle {
    fn drop(&mut self) {
        if let HandleState::Written { location, .. } = *self.0.get_mut() {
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
            HandleState::Written { .. } | HandleState::Archived(_) => RecordState::Written,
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
        let mut on_read = |index, bytes: Result<&[u8], Box<str>>| {
            self.stats.read_node_bytes.add(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64));
            on_read(index, bytes);
        };
        let (mut indexes, mut pinned, mut extents) = (Vec::new(), Vec::new(), Vec::new());
        for (index, record) in records.iter().enumerate() {
            match NodeHandle::pin(*record) {
                Place::Device(record) => {
                    indexes.push(index);
                    pinned.push(record);
                }
                Place::Archive(extent) => extents.push((index, extent)),
            }
        }
        self.read_all(pinned, |at, _, record| match record {
            Ok(record) => on_read(indexes[at], Ok(record.value())),
            Err(error) => {
                let describe = || "a node of a list, a stream or a time series".to_owned();
                self.log_read_error(describe, &error);
                on_read(indexes[at], Err(error.to_string().into()));
            }
        });
        self.archive.read(&extents, mode, &mut on_read);
    }

    fn load_bytes_max(&self) -> usize {
        Self::load_bytes_max(self)
    }
}
