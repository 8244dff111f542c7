//! A vector set as the value of a key.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::keyspace::value::{
    CorruptValue, Defrag, DefragCursor, Digest, Extension, ItemReader, ModuleItem, TypeDescriptor,
    Value, allocation_bytes,
};
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};
use tsubame_vectorset::{Corrupt, Item, Projection, Relocator, SaveCursor, Source, VectorSet};

pub static TYPE: TypeDescriptor =
    TypeDescriptor::extension("vectorset", 0, NotifyClass::NONE, StoredSet::load);

/// A larger set is serialized in steps.
const LARGE_BYTES: usize = 64 * 1024;

/// The amount of memory that counts as one allocation when a set is copied or freed.
const BYTES_PER_EFFORT: usize = 256;

/// Copies of a set share its memory, so a rollback needs no undo log.
pub(super) struct StoredSet {
    pub(super) set: VectorSet,
    snapshot: Option<Box<Snapshot>>,
}

struct Snapshot {
    sink: Arc<dyn SnapshotSink>,
    /// The set as it was at the start of the snapshot.
    set: VectorSet,
    cursor: SaveCursor,
}

impl StoredSet {
    pub(super) fn new(set: VectorSet) -> Self {
        Self { set, snapshot: None }
    }

    fn load(input: &mut dyn ItemReader, _version: u16) -> Result<Box<dyn Extension>, CorruptValue> {
        let set = VectorSet::load(&mut Input(input)).map_err(|fault| CorruptValue(fault.0))?;
        Ok(Box::new(Self::new(set)))
    }
}

impl fmt::Debug for StoredSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.set.fmt(f)
    }
}

impl Value for StoredSet {
    fn descriptor(&self) -> &'static TypeDescriptor {
        &TYPE
    }

    fn element_count(&self) -> usize {
        self.set.len()
    }

    fn heap_bytes(&self, _samples: usize) -> usize {
        allocation_bytes(size_of::<Self>()) + self.set.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        1 + self.set.heap_bytes() / BYTES_PER_EFFORT
    }

    /// Leaves out the graph, which depends on the order of the writes and on the server.
    fn digest(&self, digest: &mut Digest, _expiry_cutoff_ms: u64) {
        let settings = self.set.settings();
        for number in [settings.dimensions, settings.quantization as usize, settings.m] {
            digest.mix(&(number as u64).to_le_bytes());
        }
        digest.mix(self.set.projection().map_or(&[], Projection::as_bytes));
        for element in (0..self.set.len()).map(|at| self.set.at(at)) {
            let (mut contents, vector) = (Digest::default(), element.vector());
            contents.mix(vector.code());
            contents.mix([vector.norm(), vector.range()].map(f32::to_le_bytes).as_flattened());
            contents.mix(element.attribute().unwrap_or_default());
            digest.xor_pair(element.name(), &contents.0);
        }
    }

    fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut DefragCursor) -> bool {
        cursor.resume(|position| self.set.defragment(&mut Defragmenter(defrag), position))
    }

    fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
        Some(self)
    }

    fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        Some(self)
    }
}

impl Extension for StoredSet {
    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(Self::new(self.set.clone()))
    }

    fn unshare(&mut self) {
        self.set.unshare();
    }

    fn save(&self, write: &mut dyn FnMut(ModuleItem<'_>)) {
        let cursor = &mut SaveCursor::default();
        self.set.save_step(cursor, usize::MAX, &mut |item| write(module_item(item)));
    }
}

impl IncrementalSnapshot for StoredSet {
    fn is_large(&self) -> bool {
        self.set.heap_bytes() > LARGE_BYTES
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        let (set, cursor) = (self.set.clone(), SaveCursor::default());
        self.snapshot = Some(Box::new(Snapshot { sink, set, cursor }));
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        self.snapshot.as_deref_mut().is_none_or(|Snapshot { sink, set, cursor }| {
            set.save_step(cursor, count, &mut |item| {
                sink.write_part(SnapshotPart::Module(module_item(item)));
            })
        })
    }

    fn end_snapshot(&mut self) {
        self.snapshot = None;
    }
}

fn module_item(item: Item<'_>) -> ModuleItem<'_> {
    match item {
        Item::Unsigned(number) => ModuleItem::Unsigned(number),
        Item::Bytes(bytes) => ModuleItem::Bytes(bytes),
        Item::BytesHeader(len) => ModuleItem::BytesHeader(len),
        Item::BytesChunk(bytes) => ModuleItem::BytesChunk(bytes),
    }
}

struct Input<'a>(&'a mut dyn ItemReader);

impl Source for Input<'_> {
    fn unsigned(&mut self) -> Result<u64, Corrupt> {
        self.0.unsigned().map_err(|fault| Corrupt(fault.0))
    }

    fn bytes(&mut self) -> Result<Cow<'_, [u8]>, Corrupt> {
        self.0.bytes().map_err(|fault| Corrupt(fault.0))
    }
}

struct Defragmenter<'a>(&'a mut Defrag);

impl Relocator for Defragmenter<'_> {
    fn has_budget(&self) -> bool {
        self.0.has_budget()
    }

    fn should_move<T>(&mut self, allocation: &Arc<[T]>) -> bool {
        self.0.should_copy(allocation)
    }
}
