//! Propagates pub/sub messages to other nodes.
//!
//! When the queue of a link is full, publishers wait for a node that is still reading. The messages
//! for any other node are dropped, so that it does not delay the healthy ones.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Cluster;
use super::links::{Link, QUEUED_BYTES_MAX};
use crate::message::{Body, Message, MessageType, NodeFlags};
use crate::node::{LinkId, NodeKey};

impl Cluster {
    /// Sends a published message to all other nodes, or to those of this shard if `sharded`.
    pub fn publish(&mut self, sharded: bool, channel: &[u8], message: &[u8]) {
        let shard = self.myself().shard;
        let receivers: Vec<(NodeKey, LinkId, bool)> = (self.nodes())
            .filter(|(_, node)| !node.has_flag(NodeFlags::MYSELF.union(NodeFlags::HANDSHAKE)))
            .filter(|(_, node)| !sharded || node.shard == shard)
            .filter_map(|(key, node)| {
                Some((key, node.link?, node.has_flag(NodeFlags::LIGHT_PUBLISH)))
            })
            .collect();
        if receivers.is_empty() {
            return;
        }
        let kind = if sharded { MessageType::PublishShard } else { MessageType::Publish };
        let body = Body::Publish { sharded, channel: channel.to_vec(), message: message.to_vec() };
        let mut light: Option<Arc<[u8]>> = None;
        let mut full: Option<Arc<[u8]>> = None;
        for (key, link, supports_light) in receivers {
            if !self.admit_publish(key, link) {
                continue;
            }
            let bytes = if supports_light {
                let message = || Message { header: None, body: body.clone() };
                light.get_or_insert_with(|| message().encode().into())
            } else {
                full.get_or_insert_with(|| self.build_message(body.clone()).encode().into())
            };
            let bytes = bytes.clone();
            self.send_bytes(link, Some(kind), &bytes);
        }
    }

    /// Returns `true` if a published message may be queued for a node, or else counts it.
    fn admit_publish(&mut self, key: NodeKey, link: LinkId) -> bool {
        let Some(link) = self.links.get(&link) else { return false };
        let queued_bytes = link.queued_bytes();
        if queued_bytes > QUEUED_BYTES_MAX && !self.is_reading(link) {
            let node = self.node_mut(key);
            if !std::mem::replace(&mut node.is_dropping_publishes, true) {
                tracing::warn!("Dropping published messages for node {node}: it is not reading");
            }
            self.stats.publish_dropped += 1;
            return false;
        }
        let node = self.node_mut(key);
        if queued_bytes < QUEUED_BYTES_MAX / 2 && std::mem::take(&mut node.is_dropping_publishes) {
            tracing::info!("Resuming delivery of published messages to node {node}");
        }
        true
    }

    /// The kernel of a frozen node accepts a new connection and some data. A link therefore counts
    /// only once the node has answered a ping on it.
    fn is_reading(&self, link: &Link) -> bool {
        let has_answered = link.node.is_some_and(|it| self.node(it).pong_received >= link.created);
        has_answered && !link.queue.is_stalled.load(Ordering::Relaxed)
    }

    /// Returns `true` if publishers must wait.
    pub fn has_backpressure(&self) -> bool {
        let mut outbound = self.links.values().filter(|link| !link.inbound);
        outbound.any(|link| link.queued_bytes() > QUEUED_BYTES_MAX && self.is_reading(link))
    }

    /// Counts published messages that were still queued when their connection closed.
    pub fn record_dropped_publishes(&mut self, count: u64) {
        self.stats.publish_dropped += count;
    }
}
