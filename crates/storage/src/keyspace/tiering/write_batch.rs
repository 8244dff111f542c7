//! Serialized values and nodes that wait to be written to the SSD tier.

use std::ops::Range;
use std::sync::Arc;

use tsubame_base::sys::{TemporaryMemory, allocation_bytes, kind};
use tsubame_blocklog::Location;
use tsubame_types::node_tiering::NodePosition;

use crate::key::Key;
use crate::object::entry::Entry;
use crate::rdb::tier_value;
use crate::tier::NodeHandle;

/// The records of one write: first those of whole values, then those of nodes.
#[derive(Debug, Default)]
pub struct WriteBatch {
    bytes: Vec<u8>,
    values: Vec<PendingValue>,
    nodes: Vec<(Range<usize>, Arc<NodeHandle>)>,
    /// The places of the nodes, which are freed after the write.
    pub(crate) node_runs: Vec<NodeRun>,
    /// The memory that is freed if all values and nodes are demoted.
    pub saved_bytes: u64,
    temporary: TemporaryMemory<kind::Tiering>,
}

#[derive(Debug)]
struct PendingValue {
    key: Range<usize>,
    value_end: usize,
    ticket: u64,
}

/// The nodes of a key that one step of a scan has added.
#[derive(Debug)]
pub struct NodeRun {
    pub(crate) key: Box<[u8]>,
    pub(crate) first: NodePosition,
}

impl NodeRun {
    pub fn key(&self) -> Key<'_> {
        Key::new(&self.key)
    }
}

impl WriteBatch {
    /// The size at which a batch should be written.
    pub const BYTES: usize = 256 << 10;

    /// Adds a value with the ticket of its write. Returns `false` if it exceeds `bytes_max`.
    pub(crate) fn add_value(&mut self, entry: &Entry, ticket: u64, bytes_max: usize) -> bool {
        let key = self.bytes.len()..self.bytes.len() + entry.key_bytes().len();
        let added = self.add_bytes(key.len() + bytes_max, |out| {
            out.extend_from_slice(entry.key_bytes());
            tier_value::encode(out, entry.expanded().value());
        });
        let value = added.map(|record| PendingValue { key, value_end: record.end, ticket });
        value.map(|value| self.values.push(value)).is_some()
    }

    /// Adds a node and returns the handle of its record, unless it exceeds `bytes_max`.
    pub(crate) fn add_node(
        &mut self,
        encode: &dyn Fn(&mut Vec<u8>),
        bytes_max: usize,
    ) -> Option<Arc<NodeHandle>> {
        let (record, handle) = (self.add_bytes(bytes_max, encode)?, NodeHandle::new());
        self.nodes.push((record, handle.clone()));
        Some(handle)
    }

    /// Appends the output of `encode` if it has at most `bytes_max` bytes besides its tag.
    fn add_bytes(
        &mut self,
        bytes_max: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Option<Range<usize>> {
        if self.bytes.capacity() == 0 {
            self.bytes.reserve(Self::BYTES + Self::BYTES / 4);
        }
        let start = self.bytes.len();
        encode(&mut self.bytes);
        let fits = self.bytes.len() - start - 1 <= bytes_max;
        if !fits {
            self.bytes.truncate(start);
        }
        self.update_accounting();
        fits.then_some(start..self.bytes.len())
    }

    /// Takes the records for a write, and leaves an empty batch.
    pub fn take(&mut self) -> Self {
        // Many small batches can wait for a slow device.
        if self.bytes.len() < Self::BYTES / 2 {
            self.bytes.shrink_to_fit();
            self.update_accounting();
        }
        std::mem::take(self)
    }

    fn update_accounting(&self) {
        let values_bytes = self.values.capacity() * size_of::<PendingValue>();
        self.temporary.set(allocation_bytes(self.bytes.capacity()) + values_bytes);
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.values.len() + self.nodes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the size of the keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the keys and the serialized values. The key of a node is empty.
    pub fn records(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let bytes = &self.bytes;
        let values = self.values.iter();
        values
            .map(|it| (&bytes[it.key.clone()], &bytes[it.key.end..it.value_end]))
            .chain(self.nodes.iter().map(|(record, _)| (&[][..], &bytes[record.clone()])))
    }

    /// Gives the nodes their records, and returns the locations of the values. `locations` is
    /// shorter than the batch if a write has failed.
    pub fn finish_nodes(&self, mut locations: Vec<Location>) -> Vec<Location> {
        let mut written = locations.drain(self.values.len().min(locations.len())..);
        self.nodes.iter().for_each(|(_, handle)| handle.finish_write(written.next()));
        drop(written);
        locations
    }

    pub fn node_runs(&self) -> &[NodeRun] {
        &self.node_runs
    }

    /// Returns the key of a value.
    pub fn key(&self, index: usize) -> Key<'_> {
        Key::new(&self.bytes[self.values[index].key.clone()])
    }

    /// Returns the number that identifies the write of a value. Tickets ascend.
    pub fn ticket(&self, index: usize) -> u64 {
        self.values[index].ticket
    }

    /// Returns the highest ticket, or 0 if the batch has only nodes.
    pub fn last_ticket(&self) -> u64 {
        self.values.last().map_or(0, |value| value.ticket)
    }
}
