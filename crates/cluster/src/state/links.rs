//! Tracks bus connections, associates them with nodes and sends messages on them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{Cluster, Handshake, Output, Proof};
use crate::NodeId;
use crate::message::{Message, MessageType};
use crate::node::{LinkId, NodeKey};
use crate::settings::Millis;

/// A bus connection. An outbound link belongs to a node from the start. An inbound link is
/// associated with one by the first message from a known sender.
#[derive(Debug, Clone)]
pub struct Link {
    pub inbound: bool,
    pub node: Option<NodeKey>,
    pub created: Millis,
    /// Messages can be sent. False while an outbound link is still connecting.
    pub connected: bool,
    /// The IP address of the peer, or its hostname if the connection was made by name.
    pub peer_ip: String,
    /// The local address that the peer connected to.
    pub local_ip: String,
    /// The peer supports ping extensions.
    pub supports_extensions: bool,
    /// The sender of the last full message, which may be an unknown node.
    pub sender_id: Option<NodeId>,
    /// What the handshake or the last message has proved.
    pub proof: Proof,
    pub queue: Arc<QueueState>,
}

/// The state of the send queue of a link, which the connection's task shares.
#[derive(Debug, Default)]
pub struct QueueState {
    /// Bytes queued for sending. The task subtracts them when they are written.
    pub bytes: AtomicUsize,
    /// While the peer reads nothing, the size above which published messages are dropped. Otherwise 0.
    pub stalled_bytes_max: AtomicUsize,
}

/// While more bytes are queued on a link, publishers wait or their messages are dropped.
pub const QUEUED_BYTES_MAX: usize = 32 << 20;

/// The memory that a queued published message needs besides its bytes.
pub const PUBLISH_OVERHEAD_BYTES: usize = 48;

/// The size reported for an empty send queue. It matches Valkey, appears in CLUSTER LINKS and
/// counts towards `cluster-link-sendbuf-limit`.
const QUEUE_OVERHEAD_BYTES: usize = 48;

impl Link {
    /// Returns the size of the send queue in bytes, including its overhead.
    pub fn buffered(&self) -> usize {
        QUEUE_OVERHEAD_BYTES + self.queued_bytes()
    }

    pub fn queued_bytes(&self) -> usize {
        self.queue.bytes.load(Ordering::Relaxed)
    }
}

impl Cluster {
    /// Registers an inbound connection.
    pub fn on_accepted(&mut self, now: Millis, peer_ip: String, local_ip: String) -> LinkId {
        self.now = now;
        self.insert_link(Link {
            inbound: true,
            node: None,
            created: now,
            connected: true,
            peer_ip,
            local_ip,
            supports_extensions: false,
            sender_id: None,
            proof: Proof::None,
            queue: Arc::default(),
        })
    }

    /// Handles the completion of an [`Output::Connect`].
    pub fn on_connected(&mut self, now: Millis, link: LinkId) {
        self.now = now;
        if let Some(observer) = self.observer_of(link) {
            return observer.on_connected(now, link);
        }
        let needs_proof = self.handshake_for(link) == Handshake::Required;
        let Some(state) = self.links.get_mut(&link) else {
            return; // We closed the link in the meantime.
        };
        if needs_proof && state.proof == Proof::None {
            self.outputs.push(Output::Close { link });
            return self.on_closed(now, link);
        }
        state.connected = true;
        if let Some(key) = state.node {
            self.send_first_ping(key, link);
            self.send_mf_start(Some(link));
        }
    }

    /// Handles a connection that failed or was closed. Links that we closed are not reported.
    pub fn on_closed(&mut self, now: Millis, link: LinkId) {
        self.now = now;
        if let Some(observer) = self.observer_of(link) {
            return observer.on_closed(now, link);
        }
        let Some(state) = self.detach_link(link) else {
            return;
        };
        let Some(node) = state.node.and_then(|key| self.nodes.get_mut(&key)) else {
            return;
        };
        if !state.inbound && !state.connected {
            node.use_hostname = state.peer_ip == node.address.ip;
            // Act as if a ping had been sent. Otherwise a node that refuses connections would never
            // time out.
            if node.ping_sent == 0 {
                node.ping_sent = now;
            }
        } else if !state.inbound && !node.is_failing() {
            // Reconnect at the next tick. Nodes that meet and learn of each other at the same time
            // close each other's duplicate links, and can be left with none.
            node.last_connect_at = 0;
        }
        if let Some(key) = state.node.filter(|_| state.connected && state.sender_id.is_none()) {
            self.warn_about_unanswered_meet(key);
        }
    }

    pub fn link(&self, link: LinkId) -> Option<&Link> {
        self.links.get(&link).or_else(|| self.observer.as_ref()?.link(link))
    }

    /// Returns the memory used by all links, including their queued output.
    pub fn links_memory_usage(&self) -> usize {
        self.links.values().map(|link| link.queued_bytes() + size_of::<Link>()).sum()
    }

    /// Returns the size of the longest send queue. Queues share their messages, so this is about
    /// the memory of all of them.
    pub fn longest_queue_bytes(&self) -> usize {
        self.links.values().map(Link::queued_bytes).max().unwrap_or(0)
    }

    pub(super) fn insert_link(&mut self, link: Link) -> LinkId {
        self.next_link += 1;
        let id = LinkId(self.next_link);
        self.links.insert(id, link);
        id
    }

    /// Starts to connect to a node.
    ///
    /// A node whose IP address has changed (a container, for example) is found by its hostname,
    /// even if all nodes moved at once. It learns our address from this connection, and we learn
    /// its new address when it connects back.
    pub(super) fn connect(&mut self, key: NodeKey) {
        let now = self.now;
        let node = self.node(key);
        let mut address = node.address.clone();
        if node.use_hostname && !node.announce.hostname.is_empty() {
            address.ip.clone_from(&node.announce.hostname);
        }
        let link = self.insert_link(Link {
            inbound: false,
            node: Some(key),
            created: now,
            connected: false,
            peer_ip: address.ip.clone(),
            local_ip: String::new(),
            supports_extensions: false,
            sender_id: None,
            proof: Proof::None,
            queue: Arc::default(),
        });
        let node = self.node_mut(key);
        node.link = Some(link);
        node.last_connect_at = now;
        self.outputs.push(Output::Connect { link, ip: address.ip, port: address.bus_port });
    }

    /// Associates an inbound link with `key`. An older one is probably dead and is closed.
    pub(super) fn bind_inbound(&mut self, key: NodeKey, link: LinkId) {
        if let Some(old) = self.node(key).inbound {
            self.close_link(old);
        }
        self.node_mut(key).inbound = Some(link);
        if let Some(link) = self.links.get_mut(&link) {
            link.node = Some(key);
        }
    }

    pub(super) fn close_link(&mut self, link: LinkId) {
        if self.detach_link(link).is_some() {
            self.outputs.push(Output::Close { link });
        }
    }

    fn detach_link(&mut self, link: LinkId) -> Option<Link> {
        let state = self.links.remove(&link)?;
        let now = self.now;
        if let Some(node) = state.node.and_then(|key| self.nodes.get_mut(&key)) {
            if state.inbound {
                node.inbound = None;
                node.inbound_closed_at = now;
            } else {
                node.link = None;
            }
        }
        Some(state)
    }

    /// Closes links whose send queue exceeds `cluster-link-sendbuf-limit`.
    pub(super) fn close_links_over_limit(&mut self) {
        let limit = self.settings.link_buffer_max;
        if limit == 0 {
            return;
        }
        let over_limit: Vec<LinkId> = (self.links.iter())
            .filter(|(_, link)| link.buffered() > limit)
            .map(|(id, _)| *id)
            .collect();
        for link in over_limit {
            tracing::warn!(?link, "Freeing cluster link due to exceeding send buffer memory limit");
            self.stats.links_over_limit += 1;
            self.close_link(link);
        }
    }

    pub(super) fn send(&mut self, link: LinkId, message: &Message) {
        self.send_bytes(link, message.body.kind(), &message.encode().into());
    }

    /// Queues an encoded message. Does nothing if the link is closed or not connected yet.
    pub(super) fn send_bytes(
        &mut self,
        link: LinkId,
        kind: Option<MessageType>,
        bytes: &Arc<[u8]>,
    ) {
        let Some(state) = self.links.get(&link).filter(|link| link.connected) else {
            return;
        };
        let is_bulk = matches!(kind, Some(MessageType::Publish | MessageType::PublishShard));
        let overhead = if is_bulk { PUBLISH_OVERHEAD_BYTES } else { 0 };
        state.queue.bytes.fetch_add(bytes.len() + overhead, Ordering::Relaxed);
        if let Some(kind) = kind {
            self.stats.sent[kind as usize] += 1;
        }
        self.stats.bytes_sent.add(kind, bytes.len());
        self.outputs.push(Output::Send { link, is_bulk, bytes: bytes.clone() });
    }

    /// Sends a message to all nodes that have completed the handshake.
    pub(super) fn broadcast(&mut self, message: &Message) {
        let bytes: Arc<[u8]> = message.encode().into();
        for link in self.peer_links() {
            self.send_bytes(link, message.body.kind(), &bytes);
        }
    }
}
