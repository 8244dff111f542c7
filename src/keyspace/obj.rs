//! Values that live outside their entry's allocation.

use std::sync::Arc;

use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::set::Set;
use crate::types::showing::{Show, Viewer};
use crate::types::stream::Stream;
use crate::types::table::prefetch_line;
use crate::types::zset::Zset;
use crate::types::{LONG_BYTES, SharedBytes};

/// Elements that are measured to estimate the size of a value that only a snapshot still needs.
const INHERITED_SAMPLES: usize = 256;

/// What TYPE answers.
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

/// A value too big, or too structured, to be embedded.
#[derive(Debug, Clone)]
pub enum Obj {
    /// An integer whose key is too long for the embedded form.
    Int(i64),
    /// A string.
    Raw(Vec<u8>),
    /// A long string, which requests and replies may share.
    Long(Box<SharedBytes>),
    List(List),
    Set(Set),
    Zset(Zset),
    Hash(Hash),
    Stream(Box<Stream>),
}

impl Obj {
    /// A string, as its length asks for.
    pub fn text(bytes: Vec<u8>) -> Self {
        if bytes.len() < LONG_BYTES { Self::Raw(bytes) } else { Self::Long(Box::new(bytes.into())) }
    }

    /// An empty value of a type.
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

    /// Fetches what lies `depth` pointers behind the object into the cache, on the way to an element; whether there is
    /// more.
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

    /// How many separate allocations freeing it takes, roughly.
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

    /// The bytes that it holds outside of its entry. Of a collection, `samples` elements are
    /// measured.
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

    /// Begins to keep what undoes each change, if the value is large (not one packed buffer); `false` for
    /// a small one and for a string, of which the caller keeps a copy. While it records, this changes
    /// nothing and answers true.
    pub fn record(&mut self) -> bool {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => false,
            Self::List(list) => list.record(),
            Self::Set(set) => set.record(),
            Self::Zset(zset) => zset.record(),
            Self::Hash(hash) => hash.record(),
            Self::Stream(stream) => stream.record(),
        }
    }

    /// Whether changes are being recorded.
    pub fn is_recording(&self) -> bool {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => false,
            Self::List(list) => list.is_recording(),
            Self::Set(set) => set.is_recording(),
            Self::Zset(zset) => zset.is_recording(),
            Self::Hash(hash) => hash.is_recording(),
            Self::Stream(stream) => stream.is_recording(),
        }
    }

    /// Keeps the changes: forgets how to undo them.
    pub fn keep(&mut self) {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => {}
            Self::List(list) => list.keep(),
            Self::Set(set) => set.keep(),
            Self::Zset(zset) => zset.keep(),
            Self::Hash(hash) => hash.keep(),
            Self::Stream(stream) => stream.keep(),
        }
    }

    /// Takes back every change since [`Obj::record`]: the value is as it was, in elements, order, scores,
    /// deadlines of fields and encoding.
    pub fn undo(&mut self) {
        match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => {}
            Self::List(list) => list.undo(),
            Self::Set(set) => set.undo(),
            Self::Zset(zset) => zset.undo(),
            Self::Hash(hash) => hash.undo(),
            Self::Stream(stream) => stream.undo(),
        }
    }
}

/// Collections are shown; a string never is large.
impl Show for Obj {
    fn is_large(&self) -> bool {
        self.collection().is_some_and(Show::is_large)
    }

    fn show_to(&mut self, viewer: Arc<dyn Viewer>) {
        if let Some(collection) = self.collection_mut() {
            collection.show_to(viewer);
        }
    }

    fn viewer(&self) -> Option<&Arc<dyn Viewer>> {
        self.collection()?.viewer()
    }

    fn show_on(&mut self, count: usize) -> bool {
        self.collection_mut().is_none_or(|collection| collection.show_on(count))
    }

    fn end_showing(&mut self) {
        if let Some(collection) = self.collection_mut() {
            collection.end_showing();
        }
    }
}

impl Obj {
    fn collection(&self) -> Option<&dyn Show> {
        Some(match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => return None,
            Self::List(list) => list,
            Self::Set(set) => set,
            Self::Zset(zset) => zset,
            Self::Hash(hash) => hash,
            Self::Stream(stream) => &**stream,
        })
    }

    fn collection_mut(&mut self) -> Option<&mut dyn Show> {
        Some(match self {
            Self::Int(_) | Self::Raw(_) | Self::Long(_) => return None,
            Self::List(list) => list,
            Self::Set(set) => set,
            Self::Zset(zset) => zset,
            Self::Hash(hash) => hash,
            Self::Stream(stream) => &mut **stream,
        })
    }

    /// Is done with the value, which goes to whoever is still being shown it.
    pub(super) fn leave(mut self) {
        if let Some(viewer) = self.viewer().cloned() {
            // It may have gone in a script, whose changes stay.
            self.keep();
            let bytes = self.heap_bytes(INHERITED_SAMPLES);
            viewer.inherit(Box::new(self), bytes);
        }
    }
}

/// The key holds a value of another type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrongType;

/// A type that a key can hold.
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
