//! Propagates pub/sub messages to other nodes, with backpressure.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Cluster;
use super::links::BACKPRESSURE_BYTES;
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
            if !self.admit_publish(key) {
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
    /// Returns `true` if a published message may be queued for a node. After a node timeout of
    /// backpressure, its messages are dropped until the queue drains and it replies to a ping.
    fn admit_publish(&mut self, key: NodeKey) -> bool {
        let (now, timeout) = (self.now, self.settings.node_timeout);
        let is_queue_full = self.is_queue_full(key);
        let node = self.node_mut(key);
        let Some(since) = node.backpressure_since.or(is_queue_full.then_some(now)) else {
            return true;
        };
        node.backpressure_since = Some(since);
        if !is_queue_full && node.pong_received > since {
            node.backpressure_since = None;
            if std::mem::take(&mut node.is_dropping_publishes) {
                tracing::info!("Resuming delivery of published messages to node {node}");
            }
            return true;
        }
        let is_admitted = now.saturating_sub(since) < timeout;
        if !is_admitted {
            if !std::mem::replace(&mut node.is_dropping_publishes, true) {
                tracing::warn!(
                    "Dropping published messages for node {node}: it is reading too slowly"
                );
            }
            self.stats.publish_dropped += 1;
        }
        is_admitted
    }

    fn is_queue_full(&self, key: NodeKey) -> bool {
        let link = self.node(key).link.and_then(|link| self.links.get(&link));
        link.is_some_and(|link| link.queued_bytes.load(Ordering::Relaxed) > BACKPRESSURE_BYTES)
    }

    /// Returns `true` if publishers must wait. One slow node delays them for at most a node
    /// timeout.
    pub fn has_backpressure(&self) -> bool {
        let (now, timeout) = (self.now, self.settings.node_timeout);
        self.nodes().any(|(key, node)| {
            let is_within_timeout = |since| now.saturating_sub(since) < timeout;
            node.backpressure_since.is_some_and(is_within_timeout) && self.is_queue_full(key)
        })
    }

    /// Counts published messages that were still queued when their connection closed.
    pub fn record_dropped_publishes(&mut self, count: u64) {
        self.stats.publish_dropped += count;
    }
}
