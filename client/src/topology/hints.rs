//! Hints from the request path to the topology actor. Identical hints are merged, as are `MOVED`
//! redirections for the same slot.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::SlotOverlay;
use crate::addr::NodeAddr;
use crate::slot::Slot;

/// A reason why the topology may be stale. No other event on the request path triggers a refresh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Hint {
    /// A node replied with `MOVED`.
    Moved = 1,
    /// A presumed primary rejected a write with `READONLY`.
    ReadOnly = 2,
    /// A request used a slot whose owner is unknown to the client or to the node.
    Uncovered = 4,
    /// The failure detector suspects a node.
    Unreachable = 8,
    /// The application requested a refresh.
    User = 16,
    /// With Sentinel: a connection to a data node failed, or a sentinel announced a change.
    Sentinel = 32,
}

#[derive(Debug, Default)]
pub(crate) struct Hints {
    bits: AtomicU8,
    moved: Mutex<HashMap<Slot, NodeAddr>>,
    wake: Notify,
    closed: AtomicBool,
}

impl Hints {
    /// Raises `hint` and wakes the actor. Never blocks or performs I/O.
    pub(crate) fn raise(&self, hint: Hint) {
        if self.bits.fetch_or(hint as u8, Ordering::AcqRel) & hint as u8 == 0 {
            self.wake.notify_one();
        }
    }

    /// Records that `slot` has moved to `addr`, replacing any earlier redirection for that slot.
    pub(crate) fn record_moved(&self, slot: Slot, addr: NodeAddr) {
        {
            let mut moved = self.moved.lock();
            if moved.len() < SlotOverlay::<()>::LEN_MAX || moved.contains_key(&slot) {
                moved.insert(slot, addr);
            }
        }
        self.bits.fetch_or(Hint::Moved as u8, Ordering::AcqRel);
        self.wake.notify_one();
    }

    /// Returns and clears the pending hint bits and redirections.
    pub(crate) fn take(&self) -> (u8, HashMap<Slot, NodeAddr>) {
        let bits = self.bits.swap(0, Ordering::AcqRel);
        (bits, std::mem::take(&mut *self.moved.lock()))
    }

    pub(crate) async fn wait(&self) {
        self.wake.notified().await;
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }
}
