//! What lists and streams share to compress their inner nodes in the background.
//!
//! Commands compress nothing. They only count the nodes that become *pending*, and the owner of the
//! value decides when those are tried. See `docs/internals/compact-entries.md`.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::codec;

/// The nodes at each end that stay uncompressed, so that they are used at full speed.
pub(crate) const END_DEPTH: usize = 8;

/// A larger node would delay the other clients of its worker.
pub(crate) const NODE_BYTES_MAX: usize = 128 << 10;

/// About the memory that a compressed node needs besides its payload.
const OVERHEAD_BYTES: usize = 64;

static NODES: AtomicI64 = AtomicI64::new(0);
static SAVED_BYTES: AtomicI64 = AtomicI64::new(0);

/// A value whose inner nodes can be compressed. That changes neither its contents nor the
/// boundaries of its nodes, so rollback and snapshots do not record it.
pub trait CompressibleNodes {
    /// Returns an upper bound for the size of the pending nodes. Takes constant time.
    fn pending_bytes(&self) -> usize;

    /// Tries at most one pending node. Repeated calls leave none.
    fn compress_step(&mut self);

    /// Makes all inner nodes pending, or none.
    fn set_pending(&mut self, is_pending: bool);

    /// Returns the time in milliseconds since the first call that found pending nodes, counted anew
    /// after they have all been tried, or after the interior of a list has been used.
    fn pending_for_ms(&mut self, now_ms: u64) -> u64;

    fn compress_all(&mut self) {
        while self.pending_bytes() > 0 {
            self.compress_step();
        }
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
