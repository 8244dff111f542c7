//! Values that are not embedded in their entry.

use std::any::Any;
use std::sync::Arc;

use super::value::{digest_list, digest_stream};
use tsubame_base::shared_bytes::{SHARED_BYTES_MIN, SharedBytes};
use tsubame_base::sys::allocation_bytes;
use tsubame_base::sys::defrag::{Cursor, Defrag};
use tsubame_types::hash::Hash;
use tsubame_types::list::List;
use tsubame_types::long_string::LongString;
use tsubame_types::node_tiering::{NodeError, NodeLoader, TieredNodes};
use tsubame_types::set::Set;
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotSink};
use tsubame_types::stream::Stream;
use tsubame_types::table::prefetch_line;
use tsubame_types::zset::Zset;

use super::value::{self, Digest, Extension, Placeholder, TypeDescriptor, Value};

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
    Extension(&'static TypeDescriptor),
}

impl ObjType {
    pub fn descriptor(self) -> &'static TypeDescriptor {
        match self {
            Self::String => &value::STRING,
            Self::List => &value::LIST,
            Self::Set => &value::SET,
            Self::Zset => &value::ZSET,
            Self::Hash => &value::HASH,
            Self::Stream => &value::STREAM,
            Self::Extension(descriptor) => descriptor,
        }
    }

    pub fn name(self) -> &'static str {
        self.descriptor().name
    }
}

/// A [`Value`], or a string that is too large to be embedded.
#[derive(Debug, Clone)]
pub enum Obj {
    /// An integer whose key is too long for the embedded form.
    Int(i64),
    /// A string.
    Raw(Vec<u8>),
    /// A long string in a reference-counted buffer, which can be shared with a request or with
    /// replies.
    Long(Box<LongString>),
    List(List),
    Set(Set),
    Zset(Zset),
    Hash(Hash),
    Stream(Box<Stream>),
    /// A value of any other type.
    Extension(Box<dyn Extension>),
}

/// Evaluates `$body` with `$value` bound to the [`Value`] in an object. Calls on built-in types are
/// static. The remaining arms handle strings, and the pattern `_` matches nothing else.
macro_rules! dispatch {
    (&mut $obj:expr, $($arms:tt)*) => { dispatch!(@[mut] $obj, $($arms)*) };
    (&$obj:expr, $($arms:tt)*) => { dispatch!(@[] $obj, $($arms)*) };
    (@[$($mut:tt)?] $obj:expr, $value:ident => $body:expr, $($string:pat => $other:expr),+) => {
        match &$($mut)? $obj {
            Obj::List($value) => $body,
            Obj::Set($value) => $body,
            Obj::Zset($value) => $body,
            Obj::Hash($value) => $body,
            Obj::Stream(boxed) => {
                let $value = &$($mut)? **boxed;
                $body
            }
            Obj::Extension(boxed) => {
                let $value = &$($mut)? **boxed;
                $body
            }
            $($string => $other),+
        }
    };
}

impl Obj {
    /// Creates a string value, choosing the representation by length.
    pub fn text(bytes: Vec<u8>) -> Self {
        if bytes.len() < SHARED_BYTES_MIN { Self::Raw(bytes) } else { Self::shared(bytes.into()) }
    }

    pub fn shared(bytes: SharedBytes) -> Self {
        Self::Long(Box::new(bytes.into()))
    }

    /// Creates a value without contents, which represents a detached value of the given type.
    pub(crate) fn placeholder(kind: ObjType) -> Self {
        match kind {
            ObjType::String => Self::Raw(Vec::new()),
            ObjType::List => Self::List(List::default()),
            ObjType::Set => Self::Set(Set::default()),
            ObjType::Zset => Self::Zset(Zset::default()),
            ObjType::Hash => Self::Hash(Hash::default()),
            ObjType::Stream => Self::Stream(Box::default()),
            ObjType::Extension(descriptor) => Self::Extension(Box::new(Placeholder(descriptor))),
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
            Self::Extension(value) => ObjType::Extension(value.descriptor()),
        }
    }

    /// See [`Value::encoding`].
    pub fn encoding(&self) -> &'static str {
        dispatch!(&*self, value => Value::encoding(value), Self::Int(_) => "int", _ => "raw")
    }

    /// See [`Value::element_count`].
    pub fn element_count(&self) -> usize {
        dispatch!(&*self, value => Value::element_count(value), _ => 1)
    }

    /// See [`Value::heap_bytes`].
    pub fn heap_bytes(&self, samples: usize) -> usize {
        dispatch!(&*self,
            value => Value::heap_bytes(value, samples),
            Self::Int(_) => 0,
            Self::Raw(bytes) => allocation_bytes(bytes.capacity()),
            Self::Long(bytes) => bytes.heap_bytes()
        )
    }

    /// See [`Value::free_effort`].
    pub fn free_effort(&self) -> usize {
        dispatch!(&*self, value => Value::free_effort(value), _ => 1)
    }

    /// See [`Value::digest`].
    pub fn digest(&self, digest: &mut Digest, expiry_cutoff_ms: u64) {
        dispatch!(&*self,
            value => Value::digest(value, digest, expiry_cutoff_ms),
            Self::Int(int) => digest.mix(itoa::Buffer::new().format(*int).as_bytes()),
            Self::Raw(bytes) => digest.mix(bytes),
            Self::Long(bytes) => digest.mix(bytes)
        )
    }

    /// Like [`Obj::digest`], but also reads cold nodes. It blocks, and does not load them.
    pub fn digest_with_cold_nodes(
        &self,
        digest: &mut Digest,
        expiry_cutoff_ms: u64,
    ) -> Result<(), NodeError> {
        match self {
            Self::List(list) => digest_list(list, digest),
            Self::Stream(stream) => digest_stream(stream, digest),
            Self::Extension(value) if value.tiered_nodes().is_some() => {
                value.digest_with_cold_nodes(digest)
            }
            _ => {
                self.digest(digest, expiry_cutoff_ms);
                Ok(())
            }
        }
    }

    /// Returns the nodes of a value that can move to the SSD tier one by one.
    #[inline]
    pub fn tiered_nodes(&self) -> Option<&dyn TieredNodes> {
        match self {
            Self::List(list) => list.tiered_nodes(),
            Self::Stream(stream) => Some(&stream.entries),
            Self::Extension(value) => value.tiered_nodes(),
            _ => None,
        }
    }

    pub(crate) fn tiered_nodes_mut(&mut self) -> Option<&mut dyn TieredNodes> {
        match self {
            Self::List(list) => list.tiered_nodes_mut(),
            Self::Stream(stream) => Some(&mut stream.entries),
            Self::Extension(value) => value.tiered_nodes_mut(),
            _ => None,
        }
    }

    /// Returns `true` if some nodes of the value have records on the SSD tier.
    pub fn has_stored_nodes(&self) -> bool {
        self.tiered_nodes().is_some_and(TieredNodes::has_stored_nodes)
    }

    /// Loads all cold nodes, so that the value can be serialized.
    pub fn load_nodes(&self, loader: &mut NodeLoader) -> Result<(), NodeError> {
        self.tiered_nodes().map_or(Ok(()), |nodes| nodes.load_all(loader))
    }

    /// See [`Value::prefetch`].
    #[inline]
    pub fn prefetch(&self, depth: u32, element: Option<&[u8]>) -> bool {
        dispatch!(&*self,
            value => Value::prefetch(value, depth, element),
            Self::Int(_) | Self::Long(_) => false,
            Self::Raw(bytes) => {
                prefetch_line(bytes.as_ptr());
                false
            }
        )
    }

    /// Moves the allocation that the object points to directly, unless a [`Value`] manages it.
    pub(crate) fn defragment_outer(&mut self, defrag: &mut Defrag) {
        match self {
            Self::Raw(bytes) => defrag.vec(bytes),
            // Only the handle moves. The buffer is large, and replies may refer to it.
            Self::Long(handle) => defrag.boxed(handle),
            Self::Stream(stream) => defrag.boxed(stream),
            Self::Extension(_) => {
                if let Self::Extension(value) = std::mem::replace(self, Self::Int(0)) {
                    *self = Self::Extension(value.defragment_box(defrag));
                }
            }
            Self::Int(_) | Self::List(_) | Self::Set(_) | Self::Zset(_) | Self::Hash(_) => {}
        }
    }

    /// See [`Value::defragment`]. Skips a value that has an undo log or is part of a snapshot.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut Cursor) -> bool {
        self.has_undo_log()
            || self.snapshot_sink().is_some()
            || dispatch!(&mut *self, value => Value::defragment(value, defrag, cursor), _ => true)
    }

    /// See [`Value::start_undo_log`]. Strings and compact collections return `false`.
    pub fn start_undo_log(&mut self) -> bool {
        dispatch!(&mut *self, value => Value::start_undo_log(value), _ => false)
    }

    /// See [`Value::has_undo_log`].
    pub fn has_undo_log(&self) -> bool {
        dispatch!(&*self, value => Value::has_undo_log(value), _ => false)
    }

    /// See [`Value::commit`].
    pub fn commit(&mut self) {
        dispatch!(&mut *self, value => Value::commit(value), _ => ())
    }

    /// See [`Value::rollback`]. This restores elements, order, scores, field expiry times and the
    /// encoding.
    pub fn rollback(&mut self) {
        dispatch!(&mut *self, value => Value::rollback(value), _ => ())
    }
}

/// A value whose type has no incremental snapshots, such as a short string, never counts as large.
impl IncrementalSnapshot for Obj {
    fn is_large(&self) -> bool {
        self.incremental().is_some_and(IncrementalSnapshot::is_large)
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        if let Some(value) = self.incremental_mut() {
            value.start_snapshot(sink);
        }
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.incremental()?.snapshot_sink()
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        self.incremental_mut().is_none_or(|value| value.snapshot_step(count))
    }

    fn end_snapshot(&mut self) {
        if let Some(value) = self.incremental_mut() {
            value.end_snapshot();
        }
    }
}

impl Obj {
    fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
        dispatch!(&*self, value => Value::incremental(value), Self::Long(it) => Some(&**it), _ => None)
    }

    fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        dispatch!(&mut *self, value => Value::incremental_mut(value), Self::Long(it) => Some(&mut **it), _ => None)
    }

    /// Drops the value, or transfers it to the snapshot that is still copying it.
    pub(crate) fn drop_or_hand_to_snapshot(mut self) {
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

/// Converts between a concrete [`Value`] type and an [`Obj`].
pub trait Typed: Sized {
    const IS_EXTENSION: bool = false;
    const IS_HASH: bool = false;

    fn of(obj: &Obj) -> Option<&Self>;
    fn of_mut(obj: &mut Obj) -> Option<&mut Self>;
    fn into_obj(self) -> Obj;

    /// Returns `true` if reads keep decompressing some nodes of the value.
    #[inline]
    fn has_hot_nodes(&self) -> bool {
        false
    }
}

macro_rules! typed {
    ($($variant:ident $({ $($items:tt)* })?),*) => {$(
        impl Typed for $variant {
            const IS_HASH: bool = matches!(ObjType::$variant, ObjType::Hash);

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

            $($($items)*)?
        }
    )*};
}

typed!(Set, Zset, Hash, List {
    #[inline]
    fn has_hot_nodes(&self) -> bool {
        List::has_hot_nodes(self)
    }
});

impl Typed for Stream {
    #[inline]
    fn has_hot_nodes(&self) -> bool {
        self.entries.has_hot_nodes()
    }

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

impl<T: Extension> Typed for T {
    const IS_EXTENSION: bool = true;

    fn of(obj: &Obj) -> Option<&Self> {
        match obj {
            Obj::Extension(value) => (&**value as &dyn Any).downcast_ref(),
            _ => None,
        }
    }

    fn of_mut(obj: &mut Obj) -> Option<&mut Self> {
        match obj {
            Obj::Extension(value) => (&mut **value as &mut dyn Any).downcast_mut(),
            _ => None,
        }
    }

    fn into_obj(self) -> Obj {
        Obj::Extension(Box::new(self))
    }
}
