//! Processes messages from other nodes.

use super::{Cluster, Output};
use crate::message::{
    Body, Extension, Gossip, Header, HeartbeatKind, Message, MessageFlags, MessageType, NodeFlags,
};
use crate::node::{Address, LinkId, LossNotice, NodeKey};
use crate::{NodeId, SlotSet};

/// The contents of a PING, PONG or MEET.
struct Heartbeat<'a> {
    link: LinkId,
    heartbeat_kind: HeartbeatKind,
    header: &'a Header,
    gossip: &'a [Gossip],
    invalid_gossip: u16,
    extensions: &'a [Extension],
}

impl Cluster {
    /// Handles a message that was `len` bytes long on the wire.
    pub fn on_message(&mut self, now: u64, link: LinkId, len: usize, message: &Message) {
        self.now = now;
        if let Some(observer) = self.observer_of(link) {
            return observer.on_message(now, link, len, message);
        }
        self.count_received(message.body.kind(), len);
        let Some(proof) = self.links.get(&link).map(|link| link.proof) else {
            return; // We closed the link while the message was in flight.
        };
        if self.should_drop(link, message) || !self.admit(link, message) {
            return;
        }
        match &message.header {
            Some(header) => {
                self.handle_full_message(link, header, &message.body);
                // Only now is the sender known if the message has completed its handshake.
                self.record_proof(&header.sender, proof);
            }
            None => self.handle_light_message(link, &message.body),
        }
        if let Some(key) = self.links.get(&link).filter(|it| it.inbound).and_then(|it| it.node) {
            self.node_mut(key).has_used_inbound = true;
        }
    }

    /// Counts a message that could not be decoded in the statistics.
    pub fn on_invalid_message(&mut self, kind: Option<MessageType>, len: usize) {
        self.count_received(kind, len);
    }

    fn count_received(&mut self, kind: Option<MessageType>, len: usize) {
        if let Some(kind) = kind {
            self.stats.received[kind as usize] += 1;
        }
        self.stats.bytes_received.add(kind, len);
    }

    /// Handles a light message. It has no sender field, so the link must identify the sender.
    fn handle_light_message(&mut self, link: LinkId, body: &Body) {
        let Some(id) = self.links.get(&link).and_then(|link| link.sender_id) else {
            tracing::info!(?link, "Closing link that sent a lightweight message as its first");
            self.close_link(link);
            return;
        };
        // A node that has joined may not know the sender yet. As for a full message, that is no
        // reason to close the link.
        if let Some(sender) = self.find(&id).filter(|key| !self.is_myself(*key)) {
            self.record_contact(sender);
            self.deliver(body);
        }
    }

    fn record_contact(&mut self, sender: NodeKey) {
        let now = self.now;
        if now.saturating_sub(self.node(sender).data_received) >= self.settings.node_timeout {
            self.check_isolation();
        }
        self.node_mut(sender).data_received = now;
    }

    /// Closes the link of a node that does not support consensus. Such a node keeps reconnecting.
    fn refuse_foreign_node(&mut self, link: LinkId, header: &Header) {
        const WARNING_INTERVAL_MS: u64 = 10_000;
        if self.now >= self.pacing.next_refusal_warning {
            self.pacing.next_refusal_warning = self.now + WARNING_INTERVAL_MS;
            tracing::warn!(
                "Refusing node {} at {}: with strong consistency, every node must be a Tsubame \
                 server that supports it. Stop that node, or send it CLUSTER RESET.",
                header.sender,
                self.links.get(&link).map_or("?", |link| link.peer_ip.as_str())
            );
        }
        self.close_link(link);
    }

    fn handle_full_message(&mut self, link: LinkId, header: &Header, body: &Body) {
        if self.is_managed() && !header.message_flags.intersects(MessageFlags::RPC) {
            return self.refuse_foreign_node(link, header);
        }
        let Ok(sender) = self.identify_sender(link, header, body) else {
            return;
        };
        if let Some(sender) = sender {
            self.process_header(sender, link, header);
        }
        match body {
            Body::Heartbeat { heartbeat_kind: heartbeat, gossip, invalid_gossip, extensions } => {
                if let Some(sender) = sender {
                    self.node_mut(sender).heartbeat_received = self.now;
                }
                let invalid_gossip = *invalid_gossip;
                let heartbeat = Heartbeat {
                    link,
                    heartbeat_kind: *heartbeat,
                    header,
                    gossip,
                    invalid_gossip,
                    extensions,
                };
                self.handle_heartbeat(sender, &heartbeat);
            }
            Body::Fail { node } => self.handle_fail(sender, header, node),
            Body::Update { node, slots, .. } if *node == self.myself().id => {
                if let Some(sender) = sender {
                    self.handle_handoff(sender, header.current_epoch, slots);
                }
            }
            Body::Update { node, config_epoch, slots } => {
                self.handle_update(sender, node, *config_epoch, slots);
            }
            Body::FailoverAuthRequest => {
                if let Some(sender) = sender {
                    self.handle_vote_request(sender, header);
                }
            }
            Body::FailoverAuthAck => {
                if let Some(sender) = sender {
                    self.handle_vote(sender, header);
                }
            }
            Body::MfStart => {
                if let Some(sender) = sender {
                    self.handle_mf_start(sender);
                }
            }
            Body::Publish { .. } | Body::Module { .. } => {
                if sender.is_some() {
                    self.deliver(body);
                }
            }
            Body::Unknown(kind) => tracing::warn!("Received unknown packet type: {kind}"),
        }
    }

    fn deliver(&mut self, body: &Body) {
        if let Body::Publish { sharded, channel, message } = body {
            self.outputs.push(Output::Publish {
                sharded: *sharded,
                channel: channel.clone(),
                message: message.clone(),
            });
        }
    }

    /// Returns the known node that sent a message, and associates an inbound link with it unless
    /// that link only repeats a handshake. Returns `Err` if the link is closed.
    fn identify_sender(
        &mut self,
        link: LinkId,
        header: &Header,
        body: &Body,
    ) -> Result<Option<NodeKey>, ()> {
        let state = self.links.get_mut(&link).ok_or(())?;
        state.supports_extensions |= header.message_flags.intersects(MessageFlags::EXTENSIONS);
        let is_first = state.sender_id.replace(header.sender).is_none();
        let (bound, inbound) = (state.node, state.inbound);
        let known = bound.filter(|key| !self.node(*key).has_flag(NodeFlags::HANDSHAKE));
        if let Some(key) = known {
            if inbound && self.node(key).id != header.sender {
                tracing::info!(
                    "Closing inbound link of node {}: the sender ID has changed",
                    self.node(key)
                );
                self.close_link(link);
                return Err(());
            }
            // A reply from a different node at this address says nothing about the expected node.
            return Ok(Some(key).filter(|key| self.node(*key).id == header.sender));
        }
        let sender = self.find(&header.sender).filter(|key| !self.is_myself(*key));
        // The connection of a repeated `CLUSTER MEET` ends after one message. It must not replace
        // the sender's link, which may have published messages in its queue.
        let is_handshake = is_first && body.kind() == Some(MessageType::Meet);
        if let Some(sender) = sender
            && bound.is_none()
            && !(is_handshake && self.node(sender).inbound.is_some())
        {
            self.bind_inbound(sender, link);
        }
        Ok(sender)
    }

    /// Updates the sender's state from the header of any full message.
    fn process_header(&mut self, sender: NodeKey, link: LinkId, header: &Header) {
        self.record_contact(sender);
        // After a restart, the notice is about the subscribers of the previous process.
        if header.message_flags.intersects(MessageFlags::DROPPED_PUBLISHES)
            && self.node(sender).has_used_inbound
        {
            tracing::warn!(
                "Node {} has dropped published messages for this node",
                self.node(sender)
            );
            self.outputs.push(Output::PublishesMissed);
        }
        let supports_extensions =
            self.links.get(&link).is_some_and(|link| link.supports_extensions);
        let node = self.node_mut(sender);
        node.is_foreign = !header.message_flags.intersects(MessageFlags::RPC);
        if supports_extensions {
            node.flags.set(NodeFlags::EXTENSIONS, true);
        }
        for flag in [NodeFlags::LIGHT_PUBLISH, NodeFlags::LIGHT_MODULE, NodeFlags::MY_PRIMARY_FAIL]
        {
            node.flags.set(flag, header.flags.intersects(flag));
        }
        if node.has_flag(NodeFlags::HANDSHAKE) {
            return;
        }
        node.repl_offset = header.repl_offset;
        let newer = header.replica_of.is_none() && header.config_epoch > node.config_epoch;
        if newer {
            node.config_epoch = header.config_epoch;
            self.request_save(true);
        }
        self.adopt_epoch(header.current_epoch);
        self.record_in_sync_flags(sender, header);
        self.record_paused_offset(sender, header);
        self.check_primary_offset(sender, link, header);
    }

    fn handle_heartbeat(&mut self, sender: Option<NodeKey>, message: &Heartbeat<'_>) {
        let &Heartbeat { link, heartbeat_kind, header, .. } = message;
        if heartbeat_kind != HeartbeatKind::Pong {
            self.learn_own_ip(sender, link, heartbeat_kind);
            if heartbeat_kind == HeartbeatKind::Meet {
                self.handle_meet(sender, message);
            }
            self.send_heartbeat(link, HeartbeatKind::Pong);
        }
        if let Some(sender) = sender
            && self.node(sender).has_flag(NodeFlags::MEET)
        {
            let node = self.node_mut(sender);
            node.flags.set(NodeFlags::MEET, false);
            tracing::info!("Successfully completed handshake with {node}");
        }
        let Some(state) = self.links.get(&link) else {
            return;
        };
        let outbound = (!state.inbound).then_some(state.node).flatten();
        // From here on, the link may be closed and a handshake node may be deleted.
        if let Some(peer) = outbound
            && !self.verify_peer(peer, sender, message)
        {
            return;
        }
        if let Some(sender) = sender {
            self.record_no_failover(sender, header);
            let node = self.node(sender);
            if heartbeat_kind == HeartbeatKind::Ping && !node.has_flag(NodeFlags::HANDSHAKE) {
                self.update_address(sender, link, header);
            }
        }
        if let Some(peer) = outbound
            && heartbeat_kind == HeartbeatKind::Pong
        {
            self.record_recovery_pong(peer, header);
            self.handle_pong(peer);
        }
        let Some(sender) = sender else {
            return;
        };
        if !self.update_role_and_slots(sender, header) {
            return;
        }
        if !self.transfers.handoffs.is_empty() && self.myself().replica_of == Some(sender) {
            self.prune_handoffs(header.repl_offset, &header.slots);
        }
        self.process_gossip(sender, message.gossip, message.invalid_gossip);
        self.process_extensions(sender, message.extensions);
        self.node_mut(sender).has_data =
            header.repl_offset > 0 && !header.message_flags.intersects(MessageFlags::LOADING);
        self.process_in_sync_lists(sender, link, header, message.extensions);
    }

    /// Learns this node's IP address from the local address of an inbound link. A MEET always
    /// updates it, and a PING only if it is unknown. Under consensus, so does the first PING of
    /// another known node after a restart.
    fn learn_own_ip(
        &mut self,
        sender: Option<NodeKey>,
        link: LinkId,
        heartbeat_kind: HeartbeatKind,
    ) {
        let may_have_moved = self.is_managed()
            && sender.is_some_and(|it| !self.is_myself(it))
            && std::mem::take(&mut self.node_mut(self.myself).has_saved_ip);
        let known = !self.myself().address.ip.is_empty() && !may_have_moved;
        if !self.settings.announce.ip.is_empty() || (known && heartbeat_kind != HeartbeatKind::Meet)
        {
            return;
        }
        let Some(ip) = self.links.get(&link).map(|link| link.local_ip.clone()) else {
            return;
        };
        let me = self.node_mut(self.myself);
        if !ip.is_empty() && me.address.ip != ip {
            tracing::info!("IP address for this node updated to {ip}");
            me.address.ip = ip;
            self.request_save(false);
        }
    }

    fn handle_meet(&mut self, sender: Option<NodeKey>, message: &Heartbeat<'_>) {
        let &Heartbeat { link, header, .. } = message;
        if sender.is_none() && self.is_removed(&header.sender) {
            if self.last_refused.replace(header.sender) != Some(header.sender) {
                tracing::warn!(
                    "Refusing the removed node {}. It can join again with an empty directory",
                    header.sender
                );
            }
            return;
        }
        let Some(state) = self.links.get(&link) else {
            return;
        };
        match sender {
            None if header.sender == self.myself().id => {}
            None => {
                let handshake = match state.node {
                    // A repeated MEET before the handshake has completed.
                    Some(handshake) => handshake,
                    None => {
                        let extensions = state.supports_extensions;
                        let address = self.sender_address(link, header);
                        let mut node = self.new_handshake_node(NodeFlags::empty());
                        node.address = address;
                        node.flags.set(NodeFlags::EXTENSIONS, extensions);
                        let key = self.insert_node(node);
                        self.bind_inbound(key, link);
                        self.request_save(false);
                        key
                    }
                };
                self.process_gossip(handshake, message.gossip, message.invalid_gossip);
            }
            Some(sender) => {
                // The sender believes that we do not know it, so our outbound link to it must be
                // dead. That does not follow from a repeated handshake beside its own link.
                let node = self.node(sender);
                let old = self.exceeds_handshake_timeout(node) && state.node.is_some();
                if let Some(outbound) = node.link.filter(|outbound| old && *outbound != link) {
                    tracing::info!("Freeing outbound link to node {node} after a MEET from it");
                    self.close_link(outbound);
                }
            }
        }
    }

    fn sender_address(&self, link: LinkId, header: &Header) -> Address {
        let ip = match header.ip.as_str() {
            "" => self.links.get(&link).map_or_else(String::new, |link| link.peer_ip.clone()),
            announced => announced.to_owned(),
        };
        Address::from_wire(ip, header.ports, self.settings.tls_cluster)
    }

    /// Checks that a reply on the outbound link to `peer` really comes from `peer`, and completes a
    /// pending handshake. Returns `false` if the message must not be processed further.
    fn verify_peer(
        &mut self,
        peer: NodeKey,
        sender: Option<NodeKey>,
        message: &Heartbeat<'_>,
    ) -> bool {
        let &Heartbeat { link, header, .. } = message;
        if self.node(peer).has_flag(NodeFlags::HANDSHAKE) {
            if header.sender == self.myself().id {
                self.delete_node(peer); // The handshake reached this node itself.
                return false;
            }
            if sender.is_none() && (self.node(peer).is_lookup || self.is_removed(&header.sender)) {
                self.delete_node(peer);
                return false;
            }
            if let Some(known) = sender.filter(|known| *known != peer) {
                self.update_address(known, link, header);
                self.delete_node(peer);
                return false;
            }
            self.rename_node(peer, header.sender);
            let node = self.node_mut(peer);
            node.flags.set(NodeFlags::HANDSHAKE, false);
            let roles = header.flags & (NodeFlags::PRIMARY | NodeFlags::REPLICA);
            node.flags.set(roles, true);
            tracing::debug!("Handshake with node {node} completed.");
            self.request_save(false);
        } else if self.node(peer).id != header.sender
            && !self.node(peer).announce.hostname.is_empty()
        {
            // Where nodes have hostnames, IP addresses are reused quickly and DNS may lag. Keep
            // looking for the node until it times out.
            let dialed_host = self.links.get(&link).map(|link| link.peer_ip.clone());
            let node = self.node_mut(peer);
            node.use_hostname = dialed_host.as_ref() == Some(&node.address.ip);
            self.close_link(link);
            return false;
        } else if self.node(peer).id != header.sender {
            // The node has a new ID (CLUSTER RESET HARD), so the old one will not come back.
            let node = self.node_mut(peer);
            tracing::info!("PONG contains mismatching sender ID. About node {node}");
            node.flags.set(NodeFlags::NOADDR, true);
            node.lost_address = Some(Box::new(std::mem::take(&mut node.address)));
            let last_seen = node.data_received.max(node.created);
            self.close_link(link);
            // If a node that ran beside it has this address now, the two have only moved and
            // neither has failed.
            let has_moved =
                self.find(&header.sender).is_some_and(|key| self.node(key).created <= last_seen);
            if !has_moved && !self.node(peer).has_flag(NodeFlags::FAIL) {
                self.mark_failed(peer);
                self.broadcast_fail(peer);
            }
            self.request_save(false);
            self.request_state_update();
            return false;
        }
        true
    }

    /// Updates the address of a node from a message on any link other than our outbound one to it.
    fn update_address(&mut self, key: NodeKey, link: LinkId, header: &Header) {
        let address = self.sender_address(link, header);
        let node = self.node_mut(key);
        if node.link == Some(link) || node.address == address || address.ip.is_empty() {
            return;
        }
        node.address = address;
        node.flags.set(NodeFlags::NOADDR, false);
        tracing::info!("Address updated for node {node}");
        if let Some(outbound) = node.link {
            self.close_link(outbound);
        }
        self.on_address_changed(key);
        self.request_save(false);
        self.request_state_update();
    }

    fn handle_pong(&mut self, peer: NodeKey) {
        let now = self.now;
        let node = self.node_mut(peer);
        node.pong_received = now;
        node.ping_sent = 0;
        if node.loss_notice == LossNotice::Sent {
            node.loss_notice = LossNotice::Settled;
        }
        if node.has_flag(NodeFlags::PFAIL) {
            node.flags.set(NodeFlags::PFAIL, false);
            self.request_save(false);
            self.request_state_update();
        } else if node.has_flag(NodeFlags::FAIL) {
            self.clear_failure_if_possible(peer);
        }
    }

    /// Applies the role, slots and config epoch that the sender announces. Returns `false` if the
    /// message is stale.
    fn update_role_and_slots(&mut self, sender: NodeKey, header: &Header) -> bool {
        if self.is_managed() {
            return self.update_managed_role(sender, header);
        }
        let was_replica = self.node(sender).is_replica();
        match &header.replica_of {
            None => self.set_primary_role(sender),
            Some(primary) => {
                if !self.process_replica_role(sender, primary, header) {
                    return false;
                }
            }
        }
        let max_seen_epoch = &mut self.node_mut(sender).max_seen_epoch;
        // A newer message may have arrived first on the sender's other link.
        let is_stale = header.current_epoch < *max_seen_epoch;
        *max_seen_epoch = header.current_epoch.max(*max_seen_epoch);
        let claims = header.replica_of.is_none() && !is_stale;
        if claims && (was_replica || self.node(sender).slots != header.slots) {
            let node = self.node(sender);
            tracing::debug!("Mismatch in topology information for sender node {node}");
            self.update_slots(sender, header.config_epoch, &header.slots);
            self.correct_stale_claim(sender, header);
        } else if claims {
            // An old message without these slots may have arrived after another node told us about
            // them.
            self.slots.unclaimed = self.slots.unclaimed.difference(&header.slots);
        }
        if self.myself().is_primary()
            && self.node(sender).is_primary()
            && header.config_epoch == self.myself().config_epoch
        {
            self.resolve_epoch_collision(sender);
        }
        true
    }

    /// Returns `true` if the sender is known to have won slots after it sent this message.
    fn has_newer_slots(&self, sender: NodeKey, header: &Header) -> bool {
        let node = self.node(sender);
        !node.slots.is_empty() && node.config_epoch > header.config_epoch
    }

    /// Handles a sender that announces itself as a replica of `primary`. Returns `false` if the
    /// message is stale.
    pub(super) fn process_replica_role(
        &mut self,
        sender: NodeKey,
        primary: &NodeId,
        header: &Header,
    ) -> bool {
        let primary = self.find(primary).filter(|primary| *primary != sender);
        if self.node(sender).is_primary() {
            match primary.filter(|primary| self.same_shard(*primary, sender)) {
                // A message from before the node's election can arrive on its other link after the
                // result.
                Some(primary)
                    if self.epoch_of(primary) > header.config_epoch
                        || self.has_newer_slots(sender, header) =>
                {
                    tracing::info!("Ignore stale message from {}", self.node(sender));
                    return false;
                }
                // A failover in the sender's shard, which we learn about from the old primary
                // first.
                Some(primary) if self.node(primary).is_replica() => {
                    let moved = self.move_slots(sender, primary);
                    self.set_primary_role(primary);
                    self.node_mut(primary).config_epoch = header.config_epoch;
                    let (old, new) = (self.node(sender), self.node(primary));
                    tracing::info!("{old} lost {moved} slot(s) and failed over to {new}");
                }
                // The slots that its successor did not claim had already moved to another shard.
                Some(primary) => {
                    let rest = self.node(sender).slots.clone();
                    self.move_slots(sender, primary);
                    self.slots.unclaimed.insert_all(&rest);
                }
                None => {
                    let slots = self.delete_all_slots_of(sender);
                    let node = self.node(sender);
                    tracing::info!(
                        "Node {node} is no longer primary; removed all {slots} slot(s) it used to \
                         own"
                    );
                }
            }
            let node = self.node_mut(sender);
            node.flags.set(NodeFlags::PRIMARY.union(NodeFlags::MIGRATE_TO), false);
            node.flags.set(NodeFlags::REPLICA, true);
            self.request_save(true);
            self.request_state_update();
        }
        let Some(primary) = primary else {
            return true;
        };
        if self.node(sender).replica_of == Some(primary) {
            return true;
        }
        if let Some(old) = self.node(sender).replica_of {
            self.remove_replica(old, sender);
        }
        let (replica, node) = (self.node(sender), self.node(primary));
        tracing::info!("Node {replica} is now a replica of node {node} in shard {}", node.shard);
        self.add_replica(primary, sender);
        self.node_mut(sender).flags.set(NodeFlags::REPLICA, true);
        self.fix_sub_replica();
        let shard = self.node(primary).shard;
        self.set_shard(sender, shard);
        self.request_save(false);
        true
    }

    /// If our primary has become a replica itself, replicates its primary instead.
    fn fix_sub_replica(&mut self) {
        let grandparent =
            (self.myself().replica_of).and_then(|primary| self.node(primary).replica_of);
        if let Some(grandparent) = grandparent.filter(|grandparent| !self.is_myself(*grandparent)) {
            let old =
                self.myself().replica_of.map_or(String::new(), |old| self.node(old).id.to_string());
            let new = self.node(grandparent).id;
            tracing::info!(
                "I'm a sub-replica! Reconfiguring myself as a replica of {new} from {old}"
            );
            self.become_replica_of(grandparent, true);
        }
    }

    /// If the sender claims a slot with a stale epoch, sends it an UPDATE about the current owner.
    fn correct_stale_claim(&mut self, sender: NodeKey, header: &Header) {
        let newer = header.slots.iter().find_map(|slot| {
            let owner = self.owner(slot).filter(|owner| *owner != sender)?;
            let newer = self.node(owner).config_epoch > header.config_epoch;
            (newer && !self.is_unclaimed(slot)).then_some(owner)
        });
        if let Some(owner) = newer {
            let (old, new) = (self.node(sender), self.node(owner));
            tracing::debug!("Node {old} has old slots configuration, sending an UPDATE of {new}");
            self.send_update(sender, owner);
        }
    }

    /// Sends an UPDATE with the slots of `about` to `to`.
    pub(super) fn send_update(&mut self, to: NodeKey, about: NodeKey) {
        let node = self.node(about);
        let body = Body::Update {
            node: node.id,
            config_epoch: node.config_epoch,
            slots: node.slots.clone(),
        };
        if let Some(link) = self.node(to).link {
            let message = self.build_message(body);
            self.send(link, &message);
        }
    }

    fn handle_fail(&mut self, sender: Option<NodeKey>, header: &Header, failing: &NodeId) {
        let Some(sender) = sender else {
            let sender = header.sender;
            tracing::info!("Ignoring FAIL message from unknown node {sender} about {failing}");
            return;
        };
        let excluded = NodeFlags::FAIL.union(NodeFlags::MYSELF);
        if let Some(key) = self.find(failing).filter(|key| !self.node(*key).has_flag(excluded)) {
            let (sender, node) = (self.node(sender), self.node(key));
            tracing::info!("FAIL message received from {sender} about {node}");
            self.mark_failed(key);
        }
    }

    pub(super) fn handle_update(
        &mut self,
        sender: Option<NodeKey>,
        about: &NodeId,
        epoch: u64,
        slots: &SlotSet,
    ) {
        let Some(key) = self.find(about).filter(|_| sender.is_some() && !self.is_managed()) else {
            return;
        };
        let node = self.node(key);
        // The target of a migration keeps its epoch if that is already the highest one.
        let takes_granted = || self.transfers.granted.iter().any(|slot| slots.contains(slot));
        if node.config_epoch > epoch || node.config_epoch == epoch && !takes_granted() {
            return;
        }
        tracing::info!("Processing UPDATE message about node {node}, new configEpoch {epoch}");
        self.set_primary_role(key);
        self.node_mut(key).config_epoch = epoch;
        self.request_save(true);
        self.update_slots(key, epoch, slots);
    }
}
