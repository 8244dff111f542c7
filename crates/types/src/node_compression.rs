//! What lists and streams share to compress their inner nodes in the background.
//!
//! Commands compress nothing. They only count the nodes that become *pending*, and the owner of the
//! value decides when those are tried. See `docs/internals/compact-entries.md`.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};

use crate::codec;

/// The nodes at each end that stay uncompressed, so that they are used at full speed.
pub(crate) const END_DEPTH: usize = 8;

/// A larger node would delay the other clients of its worker.
pub(crate) const NODE_BYTES_MAX: usize = 128 << 10;

/// About the memory that a compressed node needs besides its payload.
const OVERHEAD_BYTES: usize = 64;

/// A compressed node is *hot* once commands have decompressed it this often.
const HOT_READS: u8 = 3;

/// A value remembers this many hot nodes, which limits the work of one lookup.
const HOT_NODES_MAX: usize = 256;

static NODES: AtomicI64 = AtomicI64::new(0);
static SAVED_BYTES: AtomicI64 = AtomicI64::new(0);

/// A value whose inner nodes can be compressed. That changes neither its contents nor the
/// boundaries of its nodes, so rollback and snapshots do not record it.
pub trait CompressibleNodes {
    /// Returns an upper bound for the size of the pending nodes. Takes constant time.
    fn pending_bytes(&self) -> usize;

    /// Tries at most one pending node. Repeated calls leave none.
    fn compress_step(&mut self);

    /// Returns `true` if nodes may still share text of deleted elements. They count as pending.
    fn is_retiring_text(&self) -> bool {
        false
    }

    /// Makes all inner nodes pending, or none.
    fn set_pending(&mut self, is_pending: bool);

    /// Returns the time in milliseconds since the first call that found pending nodes, counted anew
    /// after they have all been tried, or after the interior of a list has been used.
    fn pending_for_ms(&mut self, now_ms: u64) -> u64;

    /// Returns `true` if an inner node has been in use within the last `period_ms`. A use counts from
    /// the first call after it.
    fn is_interior_in_use(&mut self, now_ms: u64, period_ms: u64) -> bool;

    /// Decompresses a hot node in place, which makes it pending. Returns the growth in bytes, or `None`
    /// if no hot node is left.
    fn expand_hot_node(&mut self) -> Option<usize>;

    fn compress_all(&mut self) {
        while self.pending_bytes() > 0 {
            self.compress_step();
        }
    }
}

/// How often a compressed node has been decompressed for a read.
#[derive(Debug, Default)]
pub(crate) struct ReadCount(AtomicU8);

impl ReadCount {
    pub(crate) fn add(&self) {
        self.0.store(self.0.load(Ordering::Relaxed).saturating_add(1), Ordering::Relaxed);
    }

    pub(crate) fn is_hot(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= HOT_READS
    }
}

impl Clone for ReadCount {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// What commands have done with the inner nodes of a value. `K` is the position of a node. It may be
/// outdated, which at worst expands another node.
#[derive(Debug, Default)]
pub(crate) struct InteriorUse<K> {
    hot: Mutex<Vec<K>>,
    has_hot: AtomicBool,
    /// 0 before the first use, and `u64::MAX` until the time of the last one is known.
    used_ms: AtomicU64,
}

impl<K: PartialEq> InteriorUse<K> {
    #[inline]
    pub(crate) fn record(&self) {
        self.used_ms.store(u64::MAX, Ordering::Relaxed);
    }

    /// See [`CompressibleNodes::is_interior_in_use`].
    pub(crate) fn is_recent(&mut self, now_ms: u64, period_ms: u64) -> bool {
        let used_ms = self.used_ms.get_mut();
        *used_ms = now_ms.min(*used_ms);
        now_ms - *used_ms < period_ms
    }

    pub(crate) fn add_hot(&self, node: K) {
        if let Ok(mut hot) = self.hot.lock()
            && hot.len() < HOT_NODES_MAX
            && hot.last() != Some(&node)
        {
            hot.push(node);
            self.has_hot.store(true, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn has_hot(&self) -> bool {
        self.has_hot.load(Ordering::Relaxed)
    }

    pub(crate) fn take_hot(&mut self) -> Option<K> {
        let node = self.hot.get_mut().ok().and_then(Vec::pop);
        if node.is_none() {
            (self.hot, self.has_hot) = Default::default();
        }
        node
    }
}

impl<K: Default> Clone for InteriorUse<K> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// The compressed nodes of all lists and streams in this process.
#[derive(Debug, Clone, Copy)]
pub struct NodeStats {
    pub nodes: u64,
    /// Their original size minus their compressed size.
    pub saved_bytes: u64,
}

impl NodeStats {
    pub fn read() -> Self {
        let read = |counter: &AtomicI64| counter.load(Ordering::Relaxed).max(0) as u64;
        Self { nodes: read(&NODES), saved_bytes: read(&SAVED_BYTES) }
    }

    /// Counts a node that was created (1) or dropped (-1).
    pub(crate) fn count(sign: i64, original_len: usize, len: usize) {
        NODES.fetch_add(sign, Ordering::Relaxed);
        SAVED_BYTES.fetch_add(sign * (original_len as i64 - len as i64), Ordering::Relaxed);
    }
}

/// Returns the payload for a pending node, if that saves a fifth of it.
pub(crate) fn compress(node: &[u8], prefix: &[u8]) -> Option<Vec<u8>> {
    let is_suitable = (2 * OVERHEAD_BYTES..=NODE_BYTES_MAX).contains(&node.len());
    let payload = is_suitable.then(|| codec::compress(node, prefix))??;
    (5 * (payload.len() + OVERHEAD_BYTES) <= 4 * node.len()).then_some(payload)
}
