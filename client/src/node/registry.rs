//! The nodes of a client by address, from the topology and from redirections.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{NodeHandle, NodeShared};
use crate::addr::NodeAddr;

/// Maximum number of nodes that are not part of the topology.
const EXTRA_NODES_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct Registry {
    shared: Arc<NodeShared>,
    nodes: Mutex<HashMap<NodeAddr, Arc<NodeHandle>>>,
    /// Passes each new node to the failure detector.
    created: mpsc::UnboundedSender<Weak<NodeHandle>>,
}

impl Registry {
    pub(crate) fn new(
        shared: Arc<NodeShared>,
    ) -> (Self, mpsc::UnboundedReceiver<Weak<NodeHandle>>) {
        let (created, receiver) = mpsc::unbounded_channel();
        (Self { shared, nodes: Mutex::new(HashMap::new()), created }, receiver)
    }

    /// Returns the handle for `addr`, creating it if necessary. Does not connect.
    pub(crate) fn get(&self, addr: &NodeAddr) -> Arc<NodeHandle> {
        let make = || {
            let node = Arc::new(NodeHandle::new(addr.clone(), &self.shared));
            let _ = self.created.send(Arc::downgrade(&node));
            node
        };
        self.nodes.lock().entry(addr.clone()).or_insert_with(make).clone()
    }

    /// Like [`Registry::get`], for an address that may not be in the topology. Returns `None` if
    /// there are too many such nodes, so that a faulty server cannot make the client open unlimited
    /// connections.
    pub(crate) fn get_bounded(
        &self,
        addr: &NodeAddr,
        topology_len: usize,
    ) -> Option<Arc<NodeHandle>> {
        let is_full = {
            let nodes = self.nodes.lock();
            !nodes.contains_key(addr) && nodes.len() >= topology_len + EXTRA_NODES_MAX
        };
        (!is_full).then(|| self.get(addr))
    }

    /// Returns all known nodes.
    pub(crate) fn all(&self) -> Vec<Arc<NodeHandle>> {
        self.nodes.lock().values().cloned().collect()
    }

    /// Removes the node at `addr`, so that the next [`Registry::get`] creates a new handle.
    pub(crate) fn remove(&self, addr: &NodeAddr) {
        self.nodes.lock().remove(addr);
    }

    /// Removes `node` if only the caller has another handle to it.
    pub(crate) fn remove_if_unused(&self, node: &Arc<NodeHandle>) {
        self.nodes.lock().retain(|_, it| !Arc::ptr_eq(it, node) || Arc::strong_count(it) > 2);
    }

    /// Removes all nodes except those in `keep`. Requests in progress hold on to their node until
    /// they finish. A node with a blocked command or a subscription stays, so that it still has
    /// the same handle if a later topology includes it.
    pub(crate) fn retain(&self, keep: &HashSet<NodeAddr>) {
        self.nodes.lock().retain(|addr, node| keep.contains(addr) || node.info.health.is_held());
    }
}
