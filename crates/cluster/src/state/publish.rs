//! Propagates pub/sub messages to other nodes.
//!
//! When the queue of a link is full, publishers wait for a node that is still reading. The messages
//! for any other node are dropped, so that it does not delay the healthy ones. The next ping
//! tells that node, which disconnects its subscribers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Cluster;
use super::links::{Link, QUEUED_BYTES_MAX};
use crate::message::{Body, Message, MessageType, NodeFlags};
use crate::node::{LinkId, LossNotice, NodeKey};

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
        if self.drop_threshold(link).is_some_and(|bytes_max| queued_bytes > bytes_max) {
            let node = self.node_mut(key);
            if !node.is_foreign {
                node.loss_notice = LossNotice::Due;
            }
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

    /// Returns the size of the queue above which messages are dropped, or `None` if the node is
    /// reading. The kernel of a frozen node accepts a new connection and some data. A link therefore
    /// counts only once the node has answered a ping on it.
    fn drop_threshold(&self, link: &Link) -> Option<usize> {
        match link.node.is_some_and(|it| self.node(it).pong_received >= link.created) {
            true => Some(link.queue.stalled_bytes_max.load(Ordering::Relaxed)).filter(|it| *it > 0),
            false => Some(QUEUED_BYTES_MAX),
        }
    }

    /// Returns `true` if publishers must wait.
    pub fn has_backpressure(&self) -> bool {
        let mut outbound = self.links.values().filter(|link| !link.inbound);
        outbound.any(|link| {
            link.queued_bytes() > QUEUED_BYTES_MAX && self.drop_threshold(link).is_none()
        })
    }

    /// Counts published messages that were still queued when their connection closed.
    pub fn record_dropped_publishes(&mut self, count: u64) {
        self.stats.publish_dropped += count;
    }
}
