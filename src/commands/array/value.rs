//! The value interface of an array, and its RDB format, which was derived from the output of
//! Redis 8.8.
//!
//! ```text
//! array   = count, has cursor, [cursor], element …            numbers are RDB lengths
//! element = index, 0 string | 1 i64 | 2 f64 | 3 string        i64 and f64 are little-endian
//! ```
//!
//! Redis chooses the tag by its own encoding of the element. This module writes only strings.
//!
//! The fuzz targets compile this file by its path, so it imports nothing from the server.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::keyspace::value::ModuleItem::{Bytes, Unsigned};
use tsubame_storage::keyspace::value::{
    CorruptValue, Defrag, DefragCursor, Digest, Extension, ItemReader, ModuleItem, TypeDescriptor,
    Value, allocation_bytes,
};
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};
use tsubame_types::sparse_array::{Builder, SparseArray};

/// The length of an array, its highest index plus one, must fit in 64 bits.
pub(super) const INDEX_MAX: u64 = u64::MAX - 1;

pub static TYPE: TypeDescriptor = TypeDescriptor::array(NotifyClass::ARRAY, Array::load);

const STRING: u64 = 0;
const INTEGER: u64 = 1;
const DOUBLE: u64 = 2;
const SHORT_STRING: u64 = 3;

/// A larger array is saved incrementally.
const LARGE_BYTES: usize = 16 << 10;

/// Saving or freeing this many bytes counts as one further element.
const BYTES_PER_ELEMENT: usize = 256;

/// Copies of an array share its memory, so a rollback needs no undo log.
#[derive(Default)]
pub(super) struct Array {
    pub(super) elements: SparseArray,
    /// `None` means that the next insertion writes index 0.
    pub(super) cursor: Option<u64>,
    snapshot: Option<Box<Snapshot>>,
}

struct Snapshot {
    sink: Arc<dyn SnapshotSink>,
    /// The elements at the start of the snapshot.
    elements: SparseArray,
    next_index: u64,
}

impl Array {
    /// Returns the highest index in use plus one.
    pub(super) fn len(&self) -> u64 {
        self.elements.last_index().map_or(0, |last| last + 1)
    }

    /// Returns the index that follows the cursor. It is `u64::MAX` if there is none.
    pub(super) fn next_index(&self) -> u64 {
        self.cursor.map_or(0, |cursor| cursor + 1)
    }

    fn save_header(&self, write: &mut dyn FnMut(ModuleItem<'_>)) {
        write(Unsigned(self.elements.size().count as u64));
        write(Unsigned(self.cursor.is_some().into()));
        self.cursor.into_iter().for_each(|cursor| write(Unsigned(cursor)));
    }

    fn load(input: &mut dyn ItemReader, _: u16) -> Result<Box<dyn Extension>, CorruptValue> {
        let read_index = |input: &mut dyn ItemReader| match input.unsigned()? {
            index @ ..=INDEX_MAX => Ok(index),
            _ => Err(CorruptValue("an index of an array is too high")),
        };
        let (count, mut elements) = (input.unsigned()?, Builder::default());
        let cursor = match input.unsigned()? {
            0 => None,
            1 => Some(read_index(input)?),
            _ => return Err(CorruptValue("invalid cursor of an array")),
        };
        for _ in 0..count {
            let index = read_index(input)?;
            let value = match input.unsigned()? {
                STRING | SHORT_STRING => input.bytes()?,
                INTEGER => (input.double()?.to_bits() as i64).to_string().into_bytes().into(),
                DOUBLE => format_double(input.double()?)?.into_bytes().into(),
                _ => return Err(CorruptValue("invalid element of an array")),
            };
            if !elements.add(index, &value) {
                return Err(CorruptValue("duplicate index in an array"));
            }
        }
        if count == 0 {
            return Err(CorruptValue("an array is empty"));
        }
        Ok(Box::new(Self { elements: elements.finish(), cursor, snapshot: None }))
    }
}

impl fmt::Debug for Array {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Array({:?}, {:?})", self.elements.size(), self.cursor)
    }
}

impl Value for Array {
    fn descriptor(&self) -> &'static TypeDescriptor {
        &TYPE
    }

    fn encoding(&self) -> &'static str {
        "sliced-array"
    }

    fn element_count(&self) -> usize {
        self.elements.size().count
    }

    fn heap_bytes(&self, _samples: usize) -> usize {
        allocation_bytes(size_of::<Self>()) + self.elements.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        let size = self.elements.size();
        1 + (size.count + size.bytes / BYTES_PER_ELEMENT) / 4
    }

    fn digest(&self, digest: &mut Digest, _expiry_cutoff_ms: u64) {
        // The digests of the parts of an array add up to that of the whole.
        self.cursor.into_iter().for_each(|cursor| digest.xor(&cursor.to_le_bytes()));
        self.elements.scan(&(0..=INDEX_MAX), false, |index, value| {
            digest.xor(&[&index.to_le_bytes()[..], b"=", value].concat());
            ControlFlow::Continue(())
        });
    }

    fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut DefragCursor) -> bool {
        cursor.resume(|next: &mut u64| self.elements.defragment(defrag, next))
    }

    fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
        Some(self)
    }

    fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        Some(self)
    }
}

impl Extension for Array {
    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(Self { elements: self.elements.clone(), cursor: self.cursor, snapshot: None })
    }

    fn unshare(&mut self) {
        self.elements.unshare();
    }

    fn save(&self, write: &mut dyn FnMut(ModuleItem<'_>)) {
        self.save_header(write);
        self.elements.scan(&(0..=INDEX_MAX), false, |index, value| {
            element_items(index, value).into_iter().for_each(&mut *write);
            ControlFlow::Continue(())
        });
    }
}

impl IncrementalSnapshot for Array {
    fn is_large(&self) -> bool {
        self.elements.size().bytes > LARGE_BYTES
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        self.save_header(&mut |item| sink.write_part(SnapshotPart::Module(item)));
        let elements = self.elements.clone();
        self.snapshot = Some(Box::new(Snapshot { sink, elements, next_index: 0 }));
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, mut count: usize) -> bool {
        let Some(Snapshot { sink, elements, next_index }) = self.snapshot.as_deref_mut() else {
            return true;
        };
        elements.scan(&(*next_index..=u64::MAX), false, |index, value| {
            for item in element_items(index, value) {
                sink.write_part(SnapshotPart::Module(item));
            }
            *next_index = index + 1;
            count = count.saturating_sub(1 + value.len() / BYTES_PER_ELEMENT);
            if count == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        elements.last_index() < Some(*next_index)
    }

    fn end_snapshot(&mut self) {
        self.snapshot = None;
    }
}

fn element_items(index: u64, value: &[u8]) -> [ModuleItem<'_>; 3] {
    [Unsigned(index), Unsigned(STRING), Bytes(value)]
}

/// Returns the text that Redis has stored as this double. Such a text is the one that Redis prints
/// for the number, with `.0` after an integer.
fn format_double(number: f64) -> Result<String, CorruptValue> {
    if !number.is_finite() {
        return Err(CorruptValue("invalid number in an array"));
    }
    let text = tsubame_types::double::format_double(number);
    let text = String::from_utf8_lossy(text.as_bytes());
    Ok(if text.contains(['.', 'e']) { text.into_owned() } else { format!("{text}.0") })
}
