//! The [text](crate::shared_text) that consecutive compressed nodes of a stream share.
//!
//! A *prefix* is selected from the entries of a few nodes, its *source*. Deleting any of those
//! entries *retires* it, because it may then have text that no entry has.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use super::id::StreamId;
use super::slot::NodeSlot;
use crate::node_compression::END_DEPTH;
use crate::shared_text::{self, Samples};

const PREFIX_BYTES_MAX: usize = 16 << 10;

/// The size of a source. A larger one would delay the other clients of the worker.
const SOURCE_BYTES: usize = 128 << 10;
const SOURCE_NODES_MAX: usize = 48;

/// A stream with fewer nodes would save less than its prefix takes.
const STREAM_NODES_MIN: usize = 48;

/// A prefix is replaced after this many nodes, so that it follows the data.
const USES_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct Prefix {
    pub(super) bytes: Vec<u8>,
    is_retired: AtomicBool,
}

/// The prefixes of one stream that are not retired. Its compressed nodes own them.
#[derive(Debug, Clone, Default)]
pub(super) struct Prefixes {
    /// With the keys of the nodes of their sources, which ascend and do not overlap.
    sources: Vec<(RangeInclusive<StreamId>, Weak<Prefix>)>,
    current: Weak<Prefix>,
    /// The nodes that have been tried with the current one.
    uses: usize,
    /// One has been retired since the last pass over the nodes began.
    pub(super) needs_pass: bool,
}

impl Prefix {
    /// Returns a prefix from a file. Its source is unknown, so it is retired.
    pub(super) fn loaded(bytes: &[u8]) -> Arc<Self> {
        Arc::new(Self { bytes: bytes.to_vec(), is_retired: AtomicBool::new(true) })
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }
}

impl Prefixes {
    /// Returns the prefix for the node at `first`.
    pub(super) fn for_node(
        &mut self,
        nodes: &BTreeMap<StreamId, NodeSlot>,
        first: StreamId,
    ) -> Option<Arc<Prefix>> {
        let usable = |prefix: &Weak<Prefix>| prefix.upgrade().filter(|it| !it.is_retired());
        let current = usable(&self.current);
        self.uses += 1;
        // The last one was retired, or has compressed no node. The same may happen to the next.
        let uses_max = if current.is_some() { USES_MAX } else { SOURCE_NODES_MAX };
        let is_first = self.current.ptr_eq(&Weak::new());
        if !is_first && self.uses < uses_max || nodes.len() < STREAM_NODES_MIN {
            return current;
        }
        // A copy of the stream can retire one too.
        self.needs_pass |=
            self.sources.iter().filter_map(|it| it.1.upgrade()).any(|it| it.is_retired());
        self.sources.retain(|(_, prefix)| usable(prefix).is_some());
        let source = choose_source(nodes, first)?;
        let at = self.sources.partition_point(|(other, _)| other.end() < source.start());
        let prefix = match self.sources.get(at).filter(|it| it.0.start() <= source.end()) {
            Some((_, overlapping)) => usable(overlapping)?,
            None => {
                let prefix = select(nodes.range(source.clone()).map(|(_, slot)| slot));
                self.sources.insert(at, (source, Arc::downgrade(&prefix)));
                prefix
            }
        };
        (self.current, self.uses) = (Arc::downgrade(&prefix), 0);
        Some(prefix)
    }

    /// Must be called when the node at `first` loses an entry.
    #[inline]
    pub(super) fn record_deletion(&mut self, first: StreamId) {
        if self.sources.first().is_some_and(|(source, _)| *source.start() <= first) {
            self.retire(first);
        }
    }

    fn retire(&mut self, first: StreamId) {
        let at = self.sources.partition_point(|(source, _)| *source.end() < first);
        if self.sources.get(at).is_some_and(|(source, _)| *source.start() <= first)
            && let Some(prefix) = self.sources.remove(at).1.upgrade()
        {
            prefix.is_retired.store(true, Ordering::Relaxed);
            self.needs_pass = true;
        }
    }
}

/// Returns the last of the nodes that will use a prefix from `first` on. A trim deletes them last.
/// The end of the stream is left out, because consumers often delete recent entries.
fn choose_source(
    nodes: &BTreeMap<StreamId, NodeSlot>,
    first: StreamId,
) -> Option<RangeInclusive<StreamId>> {
    let end = *nodes.keys().nth_back(END_DEPTH)?;
    let last = end.min(*nodes.range(first..).take(USES_MAX).last()?.0);
    let mut bytes = 0;
    let source = nodes.range(..=last).rev().take(SOURCE_NODES_MAX).take_while(|(_, slot)| {
        let has_room = bytes < SOURCE_BYTES;
        bytes += slot.listpack_bytes();
        has_room && slot.stored().is_none()
    });
    Some(*source.last()?.0..=last)
}

fn select<'a>(source: impl Iterator<Item = &'a NodeSlot>) -> Arc<Prefix> {
    let mut samples = Samples::default();
    for slot in source {
        for items in slot.node().live_items() {
            if samples.text_bytes() < SOURCE_BYTES {
                samples.push(items);
            }
        }
    }
    let bytes = shared_text::select(samples.as_slice(), PREFIX_BYTES_MAX);
    Arc::new(Prefix { bytes, is_retired: AtomicBool::new(false) })
}
