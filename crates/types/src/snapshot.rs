//! Incremental snapshots: copying a large value in slices, as of one point in time, while it
//! continues to change.
//!
//! The value stores a cursor up to which it has been copied. Changes to elements that the cursor
//! has passed are ignored. Any other element is copied just before it first changes, and is
//! remembered so that the cursor skips it later. Each element is therefore copied exactly once, and
//! no client waits for more than a few elements.
//!
//! All operations need exclusive access to the value. Either the latch of its shard is held, or the
//! sink has taken ownership of it.

use std::collections::HashSet;
use std::sync::Arc;

use tsubame_base::sys::allocator::thread_balance;

use super::list::NodeRef;
use super::node_tiering::ColdNode;
use super::stream::{StreamId, StreamPart};
use super::table::{Pointer, Table, cursor_for_hash};

/// Copying a value with more elements or bytes than this in one step would cause noticeable
/// latency.
const LARGE_ELEMENTS: usize = 1000;
const LARGE_BYTES: usize = 64 * 1024;

/// A piece of a large value, as passed to a [`SnapshotSink`].
#[derive(Debug, Clone, Copy)]
pub enum SnapshotPart<'a> {
    Member(&'a [u8]),
    /// A member of a set and its expiry time, in Unix milliseconds.
    ExpiringMember(&'a [u8], u64),
    ScoredMember(&'a [u8], f64),
    Field {
        name: &'a [u8],
        value: &'a [u8],
        expires_at_ms: Option<u64>,
    },
    ListNode(NodeRef<'a>),
    StreamNode(StreamId, &'a [u8]),
    /// Only for a sink that [accepts](Encodings::compressed_nodes) it.
    CompressedNode(CompressedNode<'a>),
    /// Starts a string of `len` bytes. With `lzf_len`, its pieces are that many bytes of LZF.
    StringHeader {
        len: usize,
        lzf_len: Option<usize>,
    },
    StringPiece(&'a [u8]),
    /// A node that has left memory. The sink reads it later, without a latch.
    ColdNode(&'a ColdNode),
    /// The data that follows the nodes of a stream.
    Stream(StreamPart<'a>),
    /// The next item of a value of an extension type. The order of items is preserved.
    Module(ModuleItem<'a>),
}

impl<'a> SnapshotPart<'a> {
    /// Returns the part for a member of a set.
    pub fn member(bytes: &'a [u8], expires_at_ms: Option<u64>) -> Self {
        expires_at_ms.map_or(Self::Member(bytes), |at| Self::ExpiringMember(bytes, at))
    }
}

/// A node in the form that it has in memory. Its payload is that of [`crate::codec`].
#[derive(Debug, Clone, Copy)]
pub enum CompressedNode<'a> {
    /// A listpack, or one element if `is_plain`.
    List { is_plain: bool, payload: &'a [u8] },
    /// The prefixes of a stream are numbered from 1, and 0 stands for none. `new_prefix` is empty
    /// unless this node is the first with its prefix.
    Stream { first: StreamId, prefix: u32, new_prefix: &'a [u8], payload: &'a [u8] },
}

/// The optional forms in which a [`SnapshotSink`] takes parts.
#[derive(Debug, Clone, Copy, Default)]
pub struct Encodings {
    pub lzf_strings: bool,
    pub compressed_nodes: bool,
}

/// An item of a value in the RDB format of Redis modules.
#[derive(Debug, Clone, Copy)]
pub enum ModuleItem<'a> {
    /// An integer. A signed one is stored in two's complement.
    Unsigned(u64),
    Float(f32),
    Double(f64),
    Bytes(&'a [u8]),
    /// Starts a string of this length that is not contiguous in memory, or too long for one step of
    /// a snapshot. Chunks of exactly this total length must follow. It is read as one string.
    BytesHeader(u64),
    BytesChunk(&'a [u8]),
}

/// The destination of an incremental snapshot.
pub trait SnapshotSink: Send + Sync {
    /// Receives the next part of the value.
    fn write_part(&self, part: SnapshotPart<'_>);

    fn encodings(&self) -> Encodings {
        Encodings::default()
    }

    /// Called when the value has moved to `key`.
    fn on_rename(&self, key: &[u8]);

    /// Keeps `guard` until the copy has ended.
    fn hold(&self, _guard: Box<dyn Send>) {}

    /// Records that the value *retains* `bytes` more, or fewer: it keeps them only for this
    /// snapshot, so they must cause no eviction. The end of the copy releases all of them.
    fn record_retained(&self, _bytes: i64) {}

    /// Takes ownership of a value that the keyspace has dropped. `bytes` is its approximate memory
    /// usage.
    fn take_ownership(&self, value: Box<dyn IncrementalSnapshot + Send>, bytes: usize);
}

impl dyn SnapshotSink {
    /// Runs `work`, which allocates or frees only retained memory.
    pub(super) fn measure_retained<R>(&self, work: impl FnOnce() -> R) -> R {
        let before = thread_balance();
        let result = work();
        if thread_balance() != before {
            self.record_retained(thread_balance() - before);
        }
        result
    }
}

/// A value that can be copied in slices.
pub trait IncrementalSnapshot {
    /// Returns `true` if the value is large enough to be worth copying incrementally.
    fn is_large(&self) -> bool;

    /// Starts a snapshot of the current contents. The value must be [large](Self::is_large).
    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>);

    /// Returns the sink of the snapshot in progress, if any.
    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>>;

    /// Copies about `count` more elements or nodes. Returns `true` if the snapshot is complete.
    fn snapshot_step(&mut self, count: usize) -> bool;

    /// Ends the snapshot, whether or not it is complete.
    fn end_snapshot(&mut self);
}

/// Returns `true` if a collection of `len` elements with these byte lengths should be copied
/// incrementally.
pub(super) fn is_large_collection(len: usize, lengths: impl Iterator<Item = usize>) -> bool {
    let mut sum = 0;
    len > LARGE_ELEMENTS
        || lengths.into_iter().any(|len| {
            sum += len;
            sum > LARGE_BYTES
        })
}

/// The progress of an incremental snapshot of a table, which is copied in hash order.
pub(super) struct TableSnapshot {
    pub(super) sink: Arc<dyn SnapshotSink>,
    /// All entries before this cursor have been copied.
    cursor: u64,
    /// Hashes that the cursor must skip, because their entries were copied early or did not exist
    /// at the snapshot point.
    touched: HashSet<u64>,
}

impl TableSnapshot {
    pub(super) fn new(sink: Arc<dyn SnapshotSink>) -> Self {
        Self { sink, cursor: 0, touched: HashSet::new() }
    }

    /// Must be called before an entry is modified, added or removed. Returns `true` if the caller
    /// must first copy the entry, provided that it exists.
    pub(super) fn before_change(&mut self, hash: u64) -> bool {
        cursor_for_hash(hash) >= self.cursor
            && self.sink.measure_retained(|| self.touched.insert(hash))
    }

    /// Copies the entries of the next `buckets` buckets. Returns `true` if the snapshot is
    /// complete.
    pub(super) fn step<P: Pointer>(
        &mut self,
        table: &Table<P>,
        buckets: usize,
        to_part: impl Fn(&P) -> SnapshotPart<'_>,
    ) -> bool {
        let Self { sink, cursor, touched } = self;
        for _ in 0..buckets {
            let from = *cursor;
            *cursor = table.scan(from, |entry| {
                let hash = entry.hash();
                // After a resize, the bucket may also cover hashes that were already copied.
                if cursor_for_hash(hash) >= from && !touched.contains(&hash) {
                    sink.write_part(to_part(entry));
                }
            });
            if *cursor == 0 {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests;
