//! The value interface, implemented once for all structures.
//!
//! A clone of a structure is cheap, so it serves as the undo record of a script and as the state of
//! an incremental snapshot.

use std::fmt::{self, Debug};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use tsubame_storage::keyspace::value::{
    CorruptValue, Defrag, DefragCursor, Digest, Extension, ItemReader, ModuleItem, TypeDescriptor,
    Value, allocation_bytes,
};
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};

use crate::paged::Page;

/// A larger structure is serialized in steps.
const LARGE_BYTES: usize = 64 * 1024;

/// The number of bytes that count as one element in a snapshot step and in the cost of a copy.
const ELEMENT_BYTES: usize = 1024;

/// A probabilistic data structure.
pub trait Sketch: Clone + Debug + Send + Sync + 'static {
    /// The only encoding version that is read and written.
    const VERSION: u16;

    fn descriptor() -> &'static TypeDescriptor;

    /// Returns the bytes allocated outside the structure itself.
    fn heap_bytes(&self) -> usize;

    /// Returns the items of the RDB format.
    fn into_parts(self) -> impl Iterator<Item = Part> + Send + Sync;

    fn decode(input: &mut dyn ItemReader) -> Result<Self, CorruptValue>;

    /// While `is_deferred`, a write copies only a few bytes of the memory that the structure shares
    /// with its clones.
    fn defer_writes(&mut self, _is_deferred: bool) {}

    /// Copies the memory that the structure shares with its clones.
    fn unshare(&mut self);

    fn defragment(&mut self, defrag: &mut Defrag);
}

/// A [`ModuleItem`] that owns its bytes.
#[derive(Debug, Clone, PartialEq)]
pub enum Part {
    Unsigned(u64),
    Double(f64),
    Bytes(Box<[u8]>),
    BytesHeader(u64),
    BytesChunk(Page),
}

impl Part {
    fn as_item(&self) -> ModuleItem<'_> {
        match self {
            Self::Unsigned(value) => ModuleItem::Unsigned(*value),
            Self::Double(value) => ModuleItem::Double(*value),
            Self::Bytes(bytes) => ModuleItem::Bytes(bytes),
            Self::BytesHeader(len) => ModuleItem::BytesHeader(*len),
            Self::BytesChunk(page) => ModuleItem::BytesChunk(page),
        }
    }

    /// Calls `visit` with the contents as bytes.
    fn with_bytes<R>(&self, visit: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Self::Unsigned(value) | Self::BytesHeader(value) => visit(&value.to_le_bytes()),
            Self::Double(value) => visit(&value.to_le_bytes()),
            Self::Bytes(bytes) => visit(bytes),
            Self::BytesChunk(page) => visit(page),
        }
    }
}

/// A structure as the value of a key.
pub struct Stored<T> {
    sketch: T,
    /// The structure at the start of the running transaction.
    undo: Option<Box<T>>,
    snapshot: Option<Box<Snapshot>>,
}

struct Snapshot {
    sink: Arc<dyn SnapshotSink>,
    /// The remaining parts of the structure as it was at the start of the snapshot.
    parts: Box<dyn Iterator<Item = Part> + Send + Sync>,
}

impl<T: Sketch> Stored<T> {
    pub fn new(sketch: T) -> Self {
        Self { sketch, undo: None, snapshot: None }
    }

    pub(crate) fn load(
        input: &mut dyn ItemReader,
        version: u16,
    ) -> Result<Box<dyn Extension>, CorruptValue> {
        require(version == T::VERSION, "unsupported encoding version of a probabilistic type")?;
        Ok(Box::new(Self::new(T::decode(input)?)))
    }
}

impl<T> Deref for Stored<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.sketch
    }
}

impl<T> DerefMut for Stored<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.sketch
    }
}

impl<T: Debug> Debug for Stored<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sketch.fmt(f)
    }
}

impl<T: Sketch> Value for Stored<T> {
    fn descriptor(&self) -> &'static TypeDescriptor {
        T::descriptor()
    }

    fn element_count(&self) -> usize {
        1
    }

    fn heap_bytes(&self, _samples: usize) -> usize {
        allocation_bytes(size_of::<Self>()) + self.sketch.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        1 + self.sketch.heap_bytes() / ELEMENT_BYTES
    }

    fn digest(&self, digest: &mut Digest, _expiry_cutoff_ms: u64) {
        // The division into parts depends only on the contents.
        for part in self.sketch.clone().into_parts() {
            part.with_bytes(|bytes| digest.mix(bytes));
        }
    }

    fn start_undo_log(&mut self) -> bool {
        if self.undo.is_none() {
            self.undo = Some(Box::new(self.sketch.clone()));
            self.sketch.defer_writes(true);
        }
        true
    }

    fn has_undo_log(&self) -> bool {
        self.undo.is_some()
    }

    fn commit(&mut self) {
        // Drop the clone first, so that the deferred writes copy no page.
        self.undo = None;
        self.sketch.defer_writes(false);
    }

    fn rollback(&mut self) {
        if let Some(sketch) = self.undo.take() {
            self.sketch = *sketch;
        }
    }

    fn defragment(&mut self, defrag: &mut Defrag, _cursor: &mut DefragCursor) -> bool {
        self.sketch.defragment(defrag);
        true
    }

    fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
        Some(self)
    }

    fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        Some(self)
    }
}

impl<T: Sketch> Extension for Stored<T> {
    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(Self::new(self.sketch.clone()))
    }

    fn unshare(&mut self) {
        self.sketch.unshare();
    }

    fn save(&self, write: &mut dyn FnMut(ModuleItem<'_>)) {
        self.sketch.clone().into_parts().for_each(|part| write(part.as_item()));
    }
}

impl<T: Sketch> IncrementalSnapshot for Stored<T> {
    fn is_large(&self) -> bool {
        self.sketch.heap_bytes() > LARGE_BYTES
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        let parts = Box::new(self.sketch.clone().into_parts());
        self.snapshot = Some(Box::new(Snapshot { sink, parts }));
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let Some(Snapshot { sink, parts }) = self.snapshot.as_deref_mut() else { return true };
        let mut budget = count.saturating_mul(ELEMENT_BYTES);
        for part in parts {
            sink.write_part(SnapshotPart::Module(part.as_item()));
            // A short part costs more than its bytes.
            budget = budget.saturating_sub(part.with_bytes(<[u8]>::len).max(64));
            if budget == 0 {
                return false;
            }
        }
        true
    }

    fn end_snapshot(&mut self) {
        self.snapshot = None;
    }
}

/// Fails with `problem` unless an invariant of a decoded value holds.
pub(crate) fn require(holds: bool, problem: &'static str) -> Result<(), CorruptValue> {
    if holds { Ok(()) } else { Err(CorruptValue(problem)) }
}

/// Reads an integer that must fit in `T`.
pub(crate) fn narrow<T: TryFrom<u64>>(input: &mut dyn ItemReader) -> Result<T, CorruptValue> {
    T::try_from(input.unsigned()?).map_err(|_| CorruptValue("an integer is out of range"))
}
