//! Showing: how a large value is copied as it was at one moment, a bit at a time, while it goes on changing.
//!
//! The value keeps the place up to which all of it has been shown. What changes behind that place is no matter;
//! what is about to change before it is shown first, as it was, and remembered, lest it be shown again when its
//! turn comes. So each element is shown once, and nobody waits for more than a few at a time.
//!
//! All this happens while the value cannot change otherwise: under the lock that guards it, or once it belongs to
//! the viewer alone.

use std::collections::HashSet;
use std::sync::Arc;

use super::list::NodeRef;
use super::stream::{StreamId, StreamPart};
use super::table::{Pointer, Table, cursor_of};

/// A value of more elements, or of more bytes, takes so long to copy that others would notice.
const MANY: usize = 1000;
const MANY_BYTES: usize = 64 * 1024;

/// Something that a large value consists of.
#[derive(Debug, Clone, Copy)]
pub enum Part<'a> {
    Member(&'a [u8]),
    Scored(&'a [u8], f64),
    Field {
        name: &'a [u8],
        value: &'a [u8],
        deadline: Option<u64>,
    },
    ListNode(NodeRef<'a>),
    StreamNode(StreamId, &'a [u8]),
    /// What follows the nodes of a stream.
    Stream(StreamPart<'a>),
}

/// Who is shown a value.
pub trait Viewer: Send + Sync {
    fn see(&self, part: Part<'_>);

    /// The value lies under another key from now on.
    fn follow(&self, key: &[u8]);

    /// The keyspace has dropped the value, and the viewer takes ownership. It holds about
    /// `bytes` of memory.
    fn inherit(&self, value: Box<dyn Show + Send>, bytes: usize);
}

/// What can be shown bit by bit.
pub trait Show {
    /// Whether that is worth the effort.
    fn is_large(&self) -> bool;

    /// Begins to show the value as it is now; it [`Show::is_large`].
    fn show_to(&mut self, viewer: Arc<dyn Viewer>);

    /// Who is being shown the value.
    fn viewer(&self) -> Option<&Arc<dyn Viewer>>;

    /// Shows about `count` elements or nodes more. `true`: that was all.
    fn show_on(&mut self, count: usize) -> bool;

    /// Ends it, be it early.
    fn end_showing(&mut self);
}

/// Whether elements of these lengths are [`Show::is_large`].
pub(super) fn are_large(len: usize, lengths: impl Iterator<Item = usize>) -> bool {
    let mut sum = 0;
    len > MANY
        || lengths.into_iter().any(|len| {
            sum += len;
            sum > MANY_BYTES
        })
}

/// How far the entries of a table have been shown, which go by their hashes.
pub(super) struct ByHash {
    pub(super) viewer: Arc<dyn Viewer>,
    /// All up to this cursor have been shown.
    cursor: u64,
    /// Hashes behind the cursor whose entries have been shown, or were not there.
    met: HashSet<u64>,
}

impl ByHash {
    pub(super) fn new(viewer: Arc<dyn Viewer>) -> Self {
        Self { viewer, cursor: 0, met: HashSet::new() }
    }

    /// An entry is about to change, come or go: whether it has to be shown first, if it is there.
    pub(super) fn meets(&mut self, hash: u64) -> bool {
        cursor_of(hash) >= self.cursor && self.met.insert(hash)
    }

    /// Shows what is in the next `buckets`. `true`: that was all.
    pub(super) fn go_on<P: Pointer>(
        &mut self,
        table: &Table<P>,
        buckets: usize,
        part: impl Fn(&P) -> Part<'_>,
    ) -> bool {
        let Self { viewer, cursor, met } = self;
        for _ in 0..buckets {
            let from = *cursor;
            *cursor = table.scan(from, |entry| {
                let hash = entry.hash();
                // The bucket may have been a smaller one when its first part was shown.
                if cursor_of(hash) >= from && !met.contains(&hash) {
                    viewer.see(part(entry));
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
