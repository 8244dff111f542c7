//! Values that are not embedded in their entry.

use std::sync::Arc;

use tsubame_base::shared_bytes::{LONG_BYTES, SharedBytes};
use tsubame_types::hash::Hash;
use tsubame_types::list::List;
use tsubame_types::set::Set;
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotSink};
use tsubame_types::stream::Stream;
use tsubame_types::table::prefetch_line;
use tsubame_types::zset::Zset;

/// Number of elements sampled to estimate the size of a deleted value that a snapshot still needs.
const SNAPSHOT_SIZE_SAMPLES: usize = 256;

/// The type of a value, as reported by `TYPE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjType {
    String,
    List,
    Set,
    Zset,
    Hash,
    Stream,
}

impl ObjType {
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::Zset => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }
}

/// A collection, or a string that is too large to be embedded.
#[derive(Debug, Clone)]
pub enum Obj {
    /// An integer whose key is too long for the embedded form.
    Int(i64),
    /// A string.
    Raw(Vec<u8>),
    /// A long string in a reference-counted buffer, which can be shared with a request or with
    /// replies.
    Long(Box<SharedBytes>),
    List(List),
    Set(Set),
    Zset(Zset),
    Hash(Hash),
    Stream(Box<Stream>),
}

impl Obj {
    /// Creates a string value, choosing the representation by length.
    pub fn text(bytes: Vec<u8>) -> Self {
        if bytes.len() < LONG_BYTES { Self::Raw(bytes) } else { Self::Long(Box::new(bytes.into())) }
    }

    /// Creates an empty value of the given type.
    pub(super) fn empty(kind: ObjType) -> Self {
        match kind {
            ObjType::String => Self::Raw(Vec::new()),
            ObjType::List => Self::List(List::default()),
            ObjType::Set => Self::Set(Set::default()),
            ObjType::Zset => Self::Zset(Zset::default()),
            ObjType::Hash => Self::Hash(Hash::default()),
            ObjType::Stream => Self::Stream(Box::default()),
        }
    }

    pub fn kind(&self) -> ObjType {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => ObjType::String,
            Self::List(_) => ObjType::List,
            Self::Set(_) => ObjType::Set,
            Self::Zset(_) => ObjType::Zset,
            Self::Hash(_) => ObjType::Hash,
            Self::Stream(_) => ObjType::Stream,
        }
    }

    /// Prefetches the memory `depth` pointers away from the object, along the path to `element`.
    /// Returns `true` if there is a deeper level.
    #[inline]
    pub fn prefetch(&self, depth: u32, element: Option<&[u8]>) -> bool {
        match self {
            Self::Int(_) | Self::Long(_) => false,
            Self::Raw(bytes) => {
                prefetch_line(bytes.as_ptr());
                false
            }
            Self::List(list) => list.prefetch(depth),
            Self::Set(set) => set.prefetch(depth, element),
            Self::Zset(zset) => zset.prefetch(depth, element),
            Self::Hash(hash) => hash.prefetch(depth, element),
            Self::Stream(stream) => stream.prefetch(depth),
        }
    }

    /// Returns the approximate number of allocations that dropping the value frees.
    pub fn free_effort(&self) -> usize {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => 1,
            Self::List(list) => list.node_count(),
            Self::Set(set) => set.free_effort(),
            Self::Zset(zset) if zset.as_listpack().is_some() => 1,
            Self::Zset(zset) => zset.len(),
            Self::Hash(hash) => hash.free_effort(),
            Self::Stream(stream) => stream.free_effort(),
        }
    }

    /// Returns the bytes allocated outside the entry. For a collection, this is estimated from
    /// `samples` elements.
    pub fn heap_bytes(&self, samples: usize) -> usize {
        match self {
            Self::Int(_) => 0,
            Self::Raw(bytes) => bytes.capacity(),
            Self::Long(bytes) => bytes.heap_bytes(),
            Self::List(list) => list.heap_bytes(samples),
            Self::Set(set) => set.heap_bytes(samples),
            Self::Zset(zset) => zset.heap_bytes(),
            Self::Hash(hash) => hash.heap_bytes(samples),
            Self::Stream(stream) => stream.heap_bytes(samples),
        }
    }

    /// Starts recording the inverse of each change. Returns `false` for strings and compact
    /// collections, which the caller must copy instead. Returns `true` and does nothing if the undo
    /// log is already active.
    pub fn start_undo_log(&mut self) -> bool {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => false,
            Self::List(list) => list.start_recording(),
            Self::Set(set) => set.start_recording(),
            Self::Zset(zset) => zset.start_recording(),
            Self::Hash(hash) => hash.start_recording(),
            Self::Stream(stream) => stream.start_recording(),
        }
    }

    /// Returns `true` if an undo log is active.
    pub fn has_undo_log(&self) -> bool {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => false,
            Self::List(list) => list.is_recording(),
            Self::Set(set) => set.is_recording(),
            Self::Zset(zset) => zset.is_recording(),
            Self::Hash(hash) => hash.is_recording(),
            Self::Stream(stream) => stream.is_recording(),
        }
    }

    /// Keeps the changes and discards the undo log.
    pub fn commit(&mut self) {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => {}
            Self::List(list) => list.commit(),
            Self::Set(set) => set.commit(),
            Self::Zset(zset) => zset.commit(),
            Self::Hash(hash) => hash.commit(),
            Self::Stream(stream) => stream.commit(),
        }
    }

    /// Reverts every change since [`Obj::start_undo_log`]. This restores elements, order, scores,
    /// field expiry times and the encoding.
    pub fn rollback(&mut self) {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => {}
            Self::List(list) => list.rollback(),
            Self::Set(set) => set.rollback(),
            Self::Zset(zset) => zset.rollback(),
            Self::Hash(hash) => hash.rollback(),
            Self::Stream(stream) => stream.rollback(),
        }
    }
}

/// Only collections are copied incrementally. A string never counts as large.
impl IncrementalSnapshot for Obj {
    fn is_large(&self) -> bool {
        self.collection().is_some_and(IncrementalSnapshot::is_large)
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        if let Some(collection) = self.collection_mut() {
            collection.start_snapshot(sink);
        }
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.collection()?.snapshot_sink()
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        self.collection_mut().is_none_or(|collection| collection.snapshot_step(count))
    }

    fn end_snapshot(&mut self) {
        if let Some(collection) = self.collection_mut() {
            collection.end_snapshot();
        }
    }
}

impl Obj {
    fn collection(&self) -> Option<&dyn IncrementalSnapshot> {
        Some(match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => return None,
            Self::List(list) => list,
            Self::Set(set) => set,
            Self::Zset(zset) => zset,
            Self::Hash(hash) => hash,
            Self::Stream(stream) => &**stream,
        })
    }

    fn collection_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        Some(match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => return None,
            Self::List(list) => list,
            Self::Set(set) => set,
            Self::Zset(zset) => zset,
            Self::Hash(hash) => hash,
            Self::Stream(stream) => &mut **stream,
        })
    }

    /// Drops the value, or transfers it to the snapshot that is still copying it.
    pub(super) fn drop_or_hand_to_snapshot(mut self) {
        if let Some(sink) = self.snapshot_sink().cloned() {
            // A script may have deleted the value. Its changes are final, so discard the undo log.
            self.commit();
            let bytes = self.heap_bytes(SNAPSHOT_SIZE_SAMPLES);
            sink.take_ownership(Box::new(self), bytes);
        }
    }
}

/// The key holds a value of another type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrongType;

/// A collection type that can be stored in an [`Obj`].
pub trait Typed: Sized {
    const TYPE: ObjType;
    fn of(obj: &Obj) -> Option<&Self>;
    fn of_mut(obj: &mut Obj) -> Option<&mut Self>;
    fn into_obj(self) -> Obj;
}

macro_rules! typed {
    ($($variant:ident),*) => {$(
        impl Typed for $variant {
            const TYPE: ObjType = ObjType::$variant;

            fn of(obj: &Obj) -> Option<&Self> {
                match obj {
                    Obj::$variant(value) => Some(value),
                    _ => None,
                }
            }

            fn of_mut(obj: &mut Obj) -> Option<&mut Self> {
                match obj {
                    Obj::$variant(value) => Some(value),
                    _ => None,
                }
            }

            fn into_obj(self) -> Obj {
                Obj::$variant(self)
            }
        }
    )*};
}

typed!(List, Set, Zset, Hash);

impl Typed for Stream {
    const TYPE: ObjType = ObjType::Stream;

    fn of(obj: &Obj) -> Option<&Self> {
        match obj {
            Obj::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    fn of_mut(obj: &mut Obj) -> Option<&mut Self> {
        match obj {
            Obj::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    fn into_obj(self) -> Obj {
        Obj::Stream(Box::new(self))
    }
}
