//! A node that has a record, and perhaps a copy in memory.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::{NodeError, NodeLoader, NodePosition, NodeRecord, NodeScan, ReadMode, RecordState};
use crate::snapshot::SnapshotPart;

/// About the memory of a record's handle and of its entry in the index of the store.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// The serialization of a node.
pub trait NodeCodec: Clone {
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes the output of [`NodeCodec::encode`], which a checksum has protected.
    fn decode(bytes: &[u8]) -> Self;

    fn heap_bytes(&self) -> usize;

    /// Passes the node at `position` to `visit` as a part of a snapshot.
    fn visit_part(&self, position: NodePosition, visit: &mut dyn FnMut(SnapshotPart<'_>));
}

/// A node of type `N` with a record. `M` is what its value must know about it while it is cold.
///
/// # Invariants
/// - `loaded` is empty only if the record is written.
pub struct StoredNode<N, M> {
    pub(super) record: Arc<dyn NodeRecord>,
    pub(super) loaded: OnceLock<N>,
    /// The size of the node without compression.
    pub bytes: u32,
    is_idle: AtomicBool,
    pub metadata: M,
}

/// A node that a snapshot has yet to read. It keeps its record alive.
#[derive(Debug, Clone)]
pub struct ColdNode {
    record: Arc<dyn NodeRecord>,
    position: NodePosition,
    bytes: u32,
    visit_part: VisitPart,
}

type VisitPart = fn(&[u8], NodePosition, &mut dyn FnMut(SnapshotPart<'_>));

impl<N: NodeCodec, M> StoredNode<N, M> {
    /// Creates a cold node for a written record.
    pub fn cold(record: Arc<dyn NodeRecord>, bytes: u32, metadata: M) -> Box<Self> {
        let (loaded, is_idle) = (OnceLock::new(), AtomicBool::new(true));
        Box::new(Self { record, loaded, bytes, is_idle, metadata })
    }

    /// Creates an idle node for a record that is being written.
    pub fn new(record: Arc<dyn NodeRecord>, node: N, bytes: u32, metadata: M) -> Box<Self> {
        let stored = Self::cold(record, bytes, metadata);
        _ = stored.loaded.set(node);
        stored
    }

    pub fn is_cold(&self) -> bool {
        self.loaded.get().is_none()
    }

    /// Returns the size of the node without compression, or 0 if it is in memory.
    pub fn cold_bytes(&self) -> usize {
        if self.is_cold() { self.bytes as usize } else { 0 }
    }

    /// Returns the node, which the caller must have loaded.
    pub fn get(&self) -> &N {
        if self.is_idle.load(Ordering::Relaxed) {
            self.is_idle.store(false, Ordering::Relaxed);
        }
        self.loaded.get().unwrap_or_else(|| self.load_unexpectedly())
    }

    /// Returns the loaded node, without counting as an access.
    pub fn peek(&self) -> Option<&N> {
        self.loaded.get()
    }

    /// Takes the loaded node. The caller must then drop `self`.
    pub fn take(&mut self) -> Option<N> {
        self.loaded.take()
    }

    pub fn record(&self) -> &Arc<dyn NodeRecord> {
        &self.record
    }

    /// Returns the record if it is written.
    pub fn written_record(&self) -> Option<&dyn NodeRecord> {
        Some(&*self.record).filter(|record| record.state() == RecordState::Written)
    }

    pub fn heap_bytes(&self) -> usize {
        size_of::<Self>() + RECORD_OVERHEAD_BYTES + self.peek().map_or(0, N::heap_bytes)
    }

    /// Offers the loaded copy to `scan`. If the write has failed, returns the node, which must then
    /// replace `self`.
    pub fn offer(&mut self, scan: &mut dyn NodeScan) -> Option<N> {
        let heap_bytes = self.peek()?.heap_bytes();
        match self.record.state() {
            RecordState::Failed => return self.take(),
            RecordState::Written if scan.unload(heap_bytes, self.is_idle.get_mut()) => {
                drop(self.take());
            }
            RecordState::Written => {}
            RecordState::Writing => scan.skip_unwritten(heap_bytes),
        }
        None
    }

    /// Passes the node to `visit`, as a [`SnapshotPart::ColdNode`] if it is cold.
    pub fn visit_part(&self, position: NodePosition, visit: &mut dyn FnMut(SnapshotPart<'_>)) {
        if let Some(node) = self.peek() {
            return node.visit_part(position, visit);
        }
        let visit_part: VisitPart = |bytes, position, visit| {
            N::decode(bytes).visit_part(position, visit);
        };
        let (record, bytes) = (self.record.clone(), self.bytes);
        visit(SnapshotPart::ColdNode(&ColdNode { record, position, bytes, visit_part }));
    }

    /// Reads a node that the caller should have loaded. Panics in debug builds.
    #[cold]
    fn load_unexpectedly(&self) -> &N {
        debug_assert!(false, "the node was not loaded from the SSD tier");
        let loaded = NodeLoader::unlimited(ReadMode::OnWorker).load([self], []);
        loaded.expect("a node that was not loaded in advance is readable");
        self.loaded.get().expect("the node was just loaded")
    }
}

/// A clone shares the record, and is cold if that is written.
impl<N: NodeCodec, M: Clone> Clone for StoredNode<N, M> {
    fn clone(&self) -> Self {
        let is_written = self.written_record().is_some();
        Self {
            record: self.record.clone(),
            loaded: if is_written { OnceLock::new() } else { self.loaded.clone() },
            bytes: self.bytes,
            is_idle: AtomicBool::new(true),
            metadata: self.metadata.clone(),
        }
    }
}

impl<N, M> fmt::Debug for StoredNode<N, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredNode({:?})", self.record)
    }
}

impl ColdNode {
    /// Returns the size of the node without compression.
    pub fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// Reads the records of nodes concurrently. The nodes may belong to several values.
    pub fn read_records<'a>(
        nodes: impl Iterator<Item = &'a Self>,
    ) -> Result<Vec<Vec<u8>>, NodeError> {
        let records: Vec<_> = nodes.map(|node| &*node.record).collect();
        let Some(first) = records.first() else { return Ok(Vec::new()) };
        let mut results = vec![Ok(Vec::new()); records.len()];
        first.store().read(&records, ReadMode::OffWorker, &mut |index, bytes| {
            results[index] = bytes.map(<[u8]>::to_vec);
        });
        results.into_iter().map(|result| result.map_err(NodeError::Unreadable)).collect()
    }

    /// Visits the parts in a record that [`ColdNode::read_records`] has returned for this node.
    pub fn visit(&self, record: &[u8], visit: &mut dyn FnMut(SnapshotPart<'_>)) {
        (self.visit_part)(record, self.position, visit);
    }
}
