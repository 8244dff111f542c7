//! Value types that have no variant of their own in [`Obj`](crate::object::Obj).

use std::borrow::Cow;

use tsubame_types::node_tiering::{NodeError, TieredNodes};

use super::{Defrag, Digest, ModuleItem, TypeDescriptor, Value};
use crate::object::Labels;

/// A value of an extension type. Its descriptor comes from [`TypeDescriptor::extension`].
pub trait Extension: Value + Sync + DefragmentBox {
    /// Returns an independent copy, which has no undo log and is not part of a snapshot.
    fn duplicate(&self) -> Box<dyn Extension>;

    /// Replaces the data that a duplicate shares with its original by copies. `COPY` calls this,
    /// because `maxmemory` must count the memory that the values take after a restart.
    fn unshare(&mut self) {}

    /// Serializes the value for RDB files, `DUMP`, `MIGRATE`, slot migration and AOF rewrites. An
    /// incremental snapshot must produce items that the same decoder accepts.
    fn save(&self, write: &mut dyn FnMut(ModuleItem<'_>));

    /// Returns the labels of the value. See [`TypeDescriptor::with_labels`].
    fn labels(&self) -> Option<&Labels> {
        None
    }

    /// Returns the value as text, unless that exceeds `bytes_max`. See [`TypeDescriptor::with_text`].
    fn to_text(&self, _bytes_max: usize) -> Option<Vec<u8>> {
        None
    }

    /// Tells the value the name of its key when it is stored, loaded, copied or renamed.
    fn set_key(&mut self, _key: &[u8]) {}

    /// Returns the nodes of a value that can move to tiered storage one by one. Such a type also
    /// overrides the next three methods, and is [large](super::IncrementalSnapshot::is_large)
    /// while it has stored nodes.
    fn tiered_nodes(&self) -> Option<&dyn TieredNodes> {
        None
    }

    fn tiered_nodes_mut(&mut self) -> Option<&mut dyn TieredNodes> {
        None
    }

    /// Returns a copy into which [`TieredNodes::import`] can restore the nodes.
    fn without_nodes(&self) -> Box<dyn Extension> {
        self.duplicate()
    }

    /// Like [`Value::digest`], but reads cold nodes with blocking calls.
    fn digest_with_cold_nodes(&self, _digest: &mut Digest) -> Result<(), NodeError> {
        unreachable!("the type has no tiered nodes")
    }
}

/// Moves the box that holds an extension value. Implemented for every extension type.
pub trait DefragmentBox {
    fn defragment_box(self: Box<Self>, defrag: &mut Defrag) -> Box<dyn Extension>;
}

impl<T: Extension> DefragmentBox for T {
    fn defragment_box(mut self: Box<Self>, defrag: &mut Defrag) -> Box<dyn Extension> {
        defrag.boxed(&mut self);
        self
    }
}

impl Clone for Box<dyn Extension> {
    fn clone(&self) -> Self {
        self.duplicate()
    }
}

/// A serialized value is truncated, or violates an invariant of its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CorruptValue(pub &'static str);

/// Reads the items that [`Extension::save`] wrote. A method fails if the next item is missing or
/// has another type.
pub trait ItemReader {
    fn unsigned(&mut self) -> Result<u64, CorruptValue>;

    fn float(&mut self) -> Result<f32, CorruptValue>;

    fn double(&mut self) -> Result<f64, CorruptValue>;

    fn bytes(&mut self) -> Result<Cow<'_, [u8]>, CorruptValue>;

    /// Reads a string that may be too long to copy as a whole. `visit` receives its length, and its
    /// parts in order. It is called at least once.
    fn bytes_in_parts(&mut self, visit: &mut dyn FnMut(usize, &[u8])) -> Result<(), CorruptValue> {
        self.bytes().map(|bytes| visit(bytes.len(), &bytes))
    }

    /// Offers the nodes that have been decoded so far, which the reader may move to tiered storage
    /// or [discard](TieredNodes::discard). A type [with nodes](TypeDescriptor::with_nodes) calls
    /// this after each. Fails if the reader does not want the rest.
    fn offer_nodes(&mut self, _nodes: &mut dyn TieredNodes) -> Result<(), CorruptValue> {
        Ok(())
    }

    /// Caps a declared number of items at what the rest of the input can hold. A decoder never
    /// allocates for a declared number without this check.
    fn capacity_for(&self, items: u64) -> usize;
}

/// Represents a detached value in its shard. It has the type of the value but no contents, so an
/// extension type needs no empty state.
#[derive(Debug)]
pub(crate) struct Placeholder(pub(crate) &'static TypeDescriptor);

impl Value for Placeholder {
    fn descriptor(&self) -> &'static TypeDescriptor {
        self.0
    }

    fn element_count(&self) -> usize {
        0
    }

    fn heap_bytes(&self, _: usize) -> usize {
        0
    }

    fn free_effort(&self) -> usize {
        1
    }

    fn digest(&self, _: &mut Digest, _: u64) {}
}

impl Extension for Placeholder {
    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(Self(self.0))
    }

    fn save(&self, _: &mut dyn FnMut(ModuleItem<'_>)) {
        // A snapshot that is already running copies the value before it is detached.
        unreachable!("a detached key is locked, so no command reads it and no snapshot starts");
    }
}
