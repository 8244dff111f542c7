//! A store in memory, and scans with arbitrary decisions, for the tests of value types.

use std::any::Any;
use std::sync::Arc;

use super::{
    NodeLoader, NodePosition, NodeRecord, NodeScan, NodeStore, OnRead, ReadMode, RecordState,
    TieredNodes,
};

const STATES: [RecordState; 3] = [RecordState::Writing, RecordState::Written, RecordState::Failed];

#[derive(Debug)]
struct MemoryRecord {
    bytes: Vec<u8>,
    state: RecordState,
}

struct MemoryStore;

impl NodeRecord for MemoryRecord {
    fn state(&self) -> RecordState {
        self.state
    }

    fn store(&self) -> &'static dyn NodeStore {
        &MemoryStore
    }
}

impl NodeStore for MemoryStore {
    fn read(&self, records: &[&dyn NodeRecord], _: ReadMode, on_read: &mut OnRead<'_>) {
        // Reads complete in any order.
        for (index, record) in records.iter().enumerate().rev() {
            assert_eq!(record.state(), RecordState::Written);
            let record: &MemoryRecord = (*record as &dyn Any).downcast_ref().expect("our record");
            on_read(index, Ok(&record.bytes));
        }
    }

    fn load_bytes_max(&self) -> usize {
        usize::MAX
    }
}

/// Takes its decisions from the bits of a number. All bits set make every node cold.
struct ArbitraryScan {
    choices: u64,
    may_write: bool,
}

impl ArbitraryScan {
    fn next(&mut self) -> bool {
        self.choices = self.choices.rotate_left(1);
        self.choices & 1 == 1
    }
}

impl NodeScan for ArbitraryScan {
    fn should_visit(&mut self) -> bool {
        true
    }

    fn write(
        &mut self,
        _: NodePosition,
        _: bool,
        _: usize,
        encode: &dyn Fn(&mut Vec<u8>),
    ) -> Option<Arc<dyn NodeRecord>> {
        let state = match (self.next(), self.next() || self.next()) {
            _ if !self.may_write => return None,
            (true, _) => 1,
            (false, true) => return None,
            (false, false) => 2 * u8::from(self.next()),
        };
        let mut bytes = Vec::new();
        encode(&mut bytes);
        Some(Arc::new(MemoryRecord { bytes, state: STATES[usize::from(state)] }))
    }

    fn unload(&mut self, _: usize, _: &mut bool) -> bool {
        self.next() || self.next()
    }
}

/// Stores and unloads the nodes that the bits of `choices` select.
pub fn demote(nodes: &mut dyn TieredNodes, choices: u64, may_write: bool) {
    let mut scan = ArbitraryScan { choices, may_write };
    nodes.scan(0, &mut scan);
    nodes.scan(0, &mut scan);
}

pub fn loader() -> NodeLoader {
    NodeLoader::unlimited(ReadMode::OffWorker)
}
