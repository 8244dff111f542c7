//! Fault injection for the bus, controlled by DEBUG and used by tests.

use super::Cluster;
use crate::NodeId;
use crate::message::Message;
use crate::node::LinkId;

/// The faults that are currently injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Faults {
    /// Received messages of this type are counted and then dropped. -2 matches all types.
    pub drop_filter: Option<i32>,
    /// Also close the link when a message is dropped.
    pub close_on_drop: bool,
    pub no_random_ping: bool,
    pub no_reconnection: bool,
}

/// The filter value that matches all message types.
const ANY_TYPE: i32 = -2;

impl Cluster {
    pub fn faults(&mut self) -> &mut Faults {
        &mut self.faults
    }

    /// Closes the outbound link of a node, its inbound link, or both. Returns `false` if the node
    /// is unknown.
    pub fn kill_links(&mut self, node: &[u8], outbound: bool, inbound: bool) -> bool {
        let Some(key) = NodeId::parse(node).and_then(|id| self.find(&id)) else { return false };
        let node = self.node(key);
        let links = [node.link.filter(|_| outbound), node.inbound.filter(|_| inbound)];
        for link in links.into_iter().flatten() {
            self.close_link(link);
        }
        true
    }

    /// Returns `true` if a received message matches the drop filter. May also close its link.
    pub(super) fn should_drop(&mut self, link: LinkId, message: &Message) -> bool {
        let Some(dropped) = self.faults.drop_filter else { return false };
        let kind = message.body.kind().map(|kind| kind as i32);
        if dropped != ANY_TYPE && kind != Some(dropped) {
            return false;
        }
        tracing::warn!("Dropping packet that matches debug drop filter");
        if self.faults.close_on_drop {
            tracing::warn!("Closing link for matching packet type {}", kind.unwrap_or(dropped));
            self.close_link(link);
        }
        true
    }
}
