//! The value interface: what the server needs from a value, whatever its type.
//!
//! Every type except strings implements [`Value`]. The built-in types have their own variants of
//! [`Obj`](crate::object::Obj) and their own RDB encodings. Any other type also implements
//! [`Extension`], and is serialized in the format of a Redis module. See
//! `docs/internals/adding-a-type.md`.

mod built_in;
mod descriptor;
mod digest;
mod extension;

use std::any::Any;
use std::fmt::Debug;

pub use built_in::{HASH, LIST, SET, STREAM, STRING, ZSET};
pub(crate) use built_in::{digest_list, digest_stream};
pub use descriptor::{LoadFn, TypeDescriptor, extension_types, register_extension_types};
pub(crate) use descriptor::{find_array_type, find_module_type, module_name, module_version};
pub use digest::Digest;
pub(crate) use extension::Placeholder;
pub use extension::{CorruptValue, DefragmentBox, Extension, ItemReader};
pub use tsubame_base::sys::allocation_bytes;
pub use tsubame_base::sys::defrag::{Cursor as DefragCursor, Defrag};
use tsubame_types::snapshot::IncrementalSnapshot;
pub use tsubame_types::snapshot::ModuleItem;

/// A value of any type other than string.
///
/// With the default methods, a transaction or a snapshot copies the whole value under the latch of
/// its shard. A type whose values can exceed 64 KiB should override them.
pub trait Value: Any + Debug + Send {
    fn descriptor(&self) -> &'static TypeDescriptor;

    /// Returns the name that `OBJECT ENCODING` reports. Redis reports `raw` for module types.
    fn encoding(&self) -> &'static str {
        "raw"
    }

    /// Returns the number of elements, or 1 if the value is not a collection.
    fn element_count(&self) -> usize;

    /// Returns the bytes allocated outside the entry, estimated from `samples` elements.
    fn heap_bytes(&self, samples: usize) -> usize;

    /// Returns the approximate number of allocations. It decides whether the value is freed on the
    /// lazy-free thread, and whether `COPY` and `DUMP` are offloaded.
    fn free_effort(&self) -> usize;

    /// Adds the contents to `digest`. The result must not depend on the layout in memory. Elements
    /// that expire by `expiry_cutoff_ms` are left out.
    fn digest(&self, digest: &mut Digest, expiry_cutoff_ms: u64);

    /// Prefetches the memory `depth` pointers away from the value, along the path to `element`.
    /// Returns `true` if there is a deeper level.
    fn prefetch(&self, _depth: u32, _element: Option<&[u8]>) -> bool {
        false
    }

    /// Starts recording the inverse of each change, unless the undo log is already active. Returns
    /// `false` if the caller must copy the value instead.
    fn start_undo_log(&mut self) -> bool {
        false
    }

    /// Returns `true` if the undo log is active.
    fn has_undo_log(&self) -> bool {
        false
    }

    /// Keeps the changes and discards the undo log. Does nothing if it is not active.
    fn commit(&mut self) {}

    /// Reverts every change since [`Value::start_undo_log`], and discards the undo log.
    fn rollback(&mut self) {}

    /// Passes the allocations of the value to `defrag`, which may move them. The contents must not
    /// change. Returns `true` if the value is complete.
    ///
    /// A large value saves its position in `cursor` and returns `false` when `defrag` has no budget
    /// left. It may be modified before the next call. The method is not called while the value has
    /// an undo log or is part of an incremental snapshot.
    fn defragment(&mut self, _defrag: &mut Defrag, _cursor: &mut DefragCursor) -> bool {
        true
    }

    /// Returns `Some` if the type supports incremental snapshots.
    fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
        None
    }

    /// Like [`Value::incremental`]. A type overrides both methods or neither.
    fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        None
    }
}
