//! Builds heartbeats, and processes the gossip and extensions in received ones.

use rand::Rng;

use super::{Authority, Cluster, Proof};
use crate::NodeId;
use crate::message::{
    Body, Extension, Gossip, Header, HeartbeatKind, Message, MessageFlags, NodeFlags,
};
use crate::node::{Address, LinkId, LossNotice, NodeKey};
use crate::settings::{ClientAnnounce, Millis};

/// Minimum number of gossip entries in a heartbeat, if the cluster has enough nodes.
const GOSSIP_MIN: usize = 3;
/// How far the wall clock of another node may be ahead of ours.
const CLOCK_TOLERANCE: Millis = 500;

impl Cluster {
    /// Builds a message with a full header that describes this node.
    pub(super) fn build_message(&self, body: Body) -> Message {
        let me = self.myself();
        // A replica advertises the slots and the config epoch of its primary.
        let source = me.replica_of.map_or(me, |primary| self.node(primary));
        let header = Header {
            sender: me.id,
            current_epoch: self.current_epoch,
            config_epoch: source.config_epoch,
            repl_offset: self.data_offset(),
            // A replica requests votes only for the slots that its primary still claims.
            slots: source.slots.difference(&self.slots.unclaimed),
            replica_of: me.replica_of.map(|primary| self.node(primary).id),
            ip: self.settings.announce.ip.clone(),
            ports: me.address.ports(self.settings.tls_cluster),
            flags: me.flags,
            cluster_ok: self.is_ok(),
            message_flags: self.message_flags()
                | self.in_sync_flags()
                | MessageFlags::RPC
                | MessageFlags::PASSWORD_KEYS,
        };
        Message { header: Some(Box::new(header)), body }
    }

    fn message_flags(&self) -> MessageFlags {
        match () {
            () if self.loading_offset().is_some() => {
                MessageFlags::LOADING | MessageFlags::RECOVERING
            }
            // A primary that has finished loading during the election must wait for its result.
            () if self.failover.promotion_epoch.is_some() && self.primary.is_recovering => {
                MessageFlags::LOADING
            }
            // No clients are served yet, so there is nothing to pause.
            () if self.repl.is_loading => MessageFlags::LOADING,
            () if self.has_paused() => {
                MessageFlags::PAUSED | self.recovery_flags().unwrap_or_default()
            }
            () => self.recovery_flags().unwrap_or_default(),
        }
    }

    pub(super) fn send_heartbeat(&mut self, link: LinkId, heartbeat_kind: HeartbeatKind) {
        let Some(state) = self.links.get(&link).filter(|link| link.connected) else {
            return;
        };
        let (receiver, inbound, now) = (state.node, state.inbound, self.now);
        let mut flags = MessageFlags::EXTENSIONS;
        let is_authenticated = state.proof != Proof::None;
        let mut supports_extensions = state.supports_extensions;
        if let Some(node) = receiver.and_then(|key| self.nodes.get_mut(&key)) {
            supports_extensions |= node.has_flag(NodeFlags::EXTENSIONS);
            match heartbeat_kind {
                HeartbeatKind::Ping if !inbound => {
                    node.ping_sent = now;
                    if node.loss_notice != LossNotice::Settled {
                        node.loss_notice = LossNotice::Sent;
                        flags |= MessageFlags::DROPPED_PUBLISHES;
                    }
                }
                HeartbeatKind::Meet if !inbound => node.meet_sent = now,
                _ => {}
            }
        }
        let mut gossip = self.pick_gossip(receiver);
        if !is_authenticated {
            // Redis and Valkey would adopt the unknown flag.
            gossip.iter_mut().for_each(|entry| entry.flags.remove(NodeFlags::PROVEN));
        }
        // Another node may have taken the address of an outbound link.
        let identified = receiver.filter(|_| inbound);
        let mut extensions = Vec::new();
        if supports_extensions {
            extensions = self.build_extensions(identified);
            let known = receiver.filter(|key| self.nodes.contains_key(key));
            extensions.extend(known.into_iter().flat_map(|key| self.in_sync_extensions(key)));
        }
        let mut message = self.build_message(Body::Heartbeat {
            heartbeat_kind,
            gossip,
            invalid_gossip: 0,
            extensions,
        });
        if let Some(header) = &mut message.header {
            // Advertise support for extensions even if this message has none.
            header.message_flags = header.message_flags.union(flags);
        }
        if heartbeat_kind == HeartbeatKind::Ping
            && let Some(node) = receiver.and_then(|key| self.nodes.get(&key))
        {
            let direction = if inbound { "inbound" } else { "outbound" };
            tracing::debug!("Sending ping packet to node {node} on {direction} link");
        }
        self.send(link, &message);
    }

    /// Sends an unsolicited PONG to all nodes, to announce a change immediately.
    pub(super) fn broadcast_pong(&mut self) {
        // Send it to our replicas on both links. Otherwise an older message on the other link could
        // arrive last and win, just before a replica has to take over.
        let replicas = self.myself().replicas.iter().filter_map(|key| self.node(*key).inbound);
        let links: Vec<LinkId> = replicas.chain(self.peer_links()).collect();
        for link in links {
            self.send_heartbeat(link, HeartbeatKind::Pong);
        }
    }

    /// Picks random nodes to gossip about, plus all PFAIL nodes so that failure reports spread
    /// quickly.
    fn pick_gossip(&mut self, receiver: Option<NodeKey>) -> Vec<Gossip> {
        self.pacing.pings_sent += 1;
        let serial = self.pacing.pings_sent;
        let hidden = NodeFlags::HANDSHAKE.union(NodeFlags::NOADDR);
        let keys: Vec<NodeKey> = self.nodes.keys().copied().collect();
        // All nodes except this one and the receiver are candidates.
        let mut candidates = keys.len().saturating_sub(2);
        let share = keys.len() * self.settings.gossip_percent as usize / 100;
        let wanted = share.max(GOSSIP_MIN).min(candidates);
        let mut picked = Vec::with_capacity(wanted);
        for _ in 0..wanted * 3 {
            if candidates == 0 || picked.len() == wanted {
                break;
            }
            let key = keys[self.rng.random_range(0..keys.len())];
            if self.is_myself(key) || Some(key) == receiver {
                continue;
            }
            let node = self.node_mut(key);
            if node.has_flag(NodeFlags::PFAIL) || node.last_gossip_serial == serial {
                continue;
            }
            candidates -= 1;
            if node.has_flag(hidden) || (node.link.is_none() && node.slots.is_empty()) {
                continue;
            }
            node.last_gossip_serial = serial;
            picked.push(key);
        }
        let failing = |key: &NodeKey| {
            let node = self.node(*key);
            node.has_flag(NodeFlags::PFAIL) && !node.has_flag(hidden)
        };
        picked.extend(keys.iter().copied().filter(failing));
        picked.truncate(u16::MAX.into());
        picked.into_iter().map(|key| self.gossip_entry(key)).collect()
    }

    fn gossip_entry(&self, key: NodeKey) -> Gossip {
        let node = self.node(key);
        Gossip {
            node: node.id,
            ping_sent: (self.to_wall_time(node.ping_sent) / 1000) as u32,
            pong_received: (self.to_wall_time(node.last_seen()) / 1000) as u32,
            ip: node.address.ip.clone(),
            ports: node.address.ports(self.settings.tls_cluster),
            flags: node.flags,
        }
    }

    fn build_extensions(&mut self, receiver: Option<NodeKey>) -> Vec<Extension> {
        self.drop_expired_blacklist();
        let (me, now) = (self.myself(), self.now_seconds());
        let ClientAnnounce {
            hostname,
            human_nodename,
            ipv4,
            ipv6,
            port,
            tls_port,
            availability_zone,
        } = me.announce.clone();
        let text = |text: String, extension: fn(String) -> Extension| {
            (!text.is_empty()).then(|| extension(text))
        };
        let port_of =
            |port: u16, extension: fn(u16) -> Extension| (port != 0).then(|| extension(port));
        let announced = [
            text(hostname, Extension::Hostname),
            text(human_nodename, Extension::HumanNodename),
            text(ipv4, Extension::ClientIpv4),
            text(ipv6, Extension::ClientIpv6),
            port_of(port, Extension::ClientPort),
            port_of(tls_port, Extension::ClientTlsPort),
            text(availability_zone, Extension::AvailabilityZone),
        ];
        let forgotten = self.blacklist.iter().map(|(node, expire)| Extension::ForgottenNode {
            node: *node,
            ttl: expire.saturating_sub(now),
        });
        let shard = Extension::ShardId(me.shard);
        let receiver = receiver.and_then(|key| self.nodes.get(&key));
        let predecessor = receiver
            .filter(|node| self.reports_predecessor_to(node))
            .map(|node| Extension::Predecessor(self.predecessor_of(node)));
        announced.into_iter().flatten().chain(forgotten).chain([shard]).chain(predecessor).collect()
    }

    /// Processes the gossip section of a heartbeat. Gossip from an unknown node is trusted only in
    /// a MEET, in which case `sender` is its handshake node.
    pub(super) fn process_gossip(&mut self, sender: NodeKey, gossip: &[Gossip], invalid: u16) {
        if invalid > 0 {
            tracing::warn!("Node {} gossiped {invalid} nodes with invalid IDs.", self.node(sender));
            return;
        }
        for entry in gossip {
            match self.find(&entry.node) {
                Some(key) if self.is_myself(key) => {}
                Some(key) => self.process_known_node_gossip(sender, key, entry),
                None => self.process_unknown_node_gossip(entry),
            }
        }
    }

    fn process_known_node_gossip(&mut self, sender: NodeKey, key: NodeKey, entry: &Gossip) {
        let failing = NodeFlags::FAIL.union(NodeFlags::PFAIL);
        let reported = entry.flags.intersects(failing);
        if reported {
            if self.node(sender).is_voting() && self.add_failure_report(key, sender) {
                let (sender, node) = (self.node(sender), self.node(key));
                tracing::debug!("Node {sender} reported node {node} as not reachable.");
            }
            self.mark_failed_if_quorum(key);
        } else if self.delete_failure_report(key, sender) {
            let (sender, node) = (self.node(sender), self.node(key));
            tracing::debug!("Node {sender} reported node {node} is back online.");
        }

        let now = self.now;
        let reports = self.count_failure_reports(now, key);
        let tls_cluster = self.settings.tls_cluster;
        let pong = (Millis::from(entry.pong_received) * 1000)
            .saturating_add_signed(-self.wall_clock_offset);
        let node = self.node_mut(key);
        let excluded = failing.union(NodeFlags::HANDSHAKE).union(NodeFlags::MEET);
        if !reported && !node.has_flag(excluded) && node.ping_sent == 0 && reports == 0 {
            // Another node received a pong from it, so our next ping can wait.
            if pong <= now + CLOCK_TOLERANCE && pong > node.pong_received {
                node.pong_received = pong;
            }
        }

        // We cannot reach the node but the sender can, at a different address: the node has moved.
        let address = Address::from_wire(entry.ip.clone(), entry.ports, tls_cluster);
        let has_address = !entry.flags.intersects(NodeFlags::NOADDR);
        if node.has_flag(failing)
            && has_address
            && !reported
            && !same_address(&node.address, &address)
        {
            node.address = address;
            node.flags.set(NodeFlags::NOADDR, false);
            tracing::info!("Address updated for node {node}");
            if let Some(link) = node.link {
                self.close_link(link);
            }
            self.on_address_changed(key);
            self.request_save(false);
        }
    }

    fn process_unknown_node_gossip(&mut self, entry: &Gossip) {
        if self.is_blacklisted(&entry.node) {
            return;
        }
        if self.is_removed(&entry.node) {
            // The sender has missed the removal, which the blacklist announces again.
            if self.authority != Authority::Unknown {
                let expire = self.now_seconds().saturating_add(self.settings.blacklist_ttl);
                self.blacklist.insert(entry.node, expire);
            }
            return;
        }
        if entry.flags.intersects(NodeFlags::NOADDR) {
            return;
        }
        let local = NodeFlags::MYSELF.union(NodeFlags::HANDSHAKE).union(NodeFlags::MEET);
        let mut flags = entry.flags;
        flags.set(local, false);
        let mut node = self.new_node(entry.node, flags);
        node.address = Address::from_wire(entry.ip.clone(), entry.ports, self.settings.tls_cluster);
        self.insert_node(node);
        self.request_save(false);
    }

    /// Applies the ping extensions of a heartbeat. Announced values that are absent are cleared.
    pub(super) fn process_extensions(&mut self, sender: NodeKey, extensions: &[Extension]) {
        let mut announce = ClientAnnounce::default();
        let mut shard = None;
        for extension in extensions {
            match extension {
                Extension::Hostname(name) => announce.hostname.clone_from(name),
                Extension::HumanNodename(name) => announce.human_nodename.clone_from(name),
                Extension::ClientIpv4(ip) => announce.ipv4.clone_from(ip),
                Extension::ClientIpv6(ip) => announce.ipv6.clone_from(ip),
                Extension::ClientPort(port) => announce.port = *port,
                Extension::ClientTlsPort(port) => announce.tls_port = *port,
                Extension::AvailabilityZone(zone) => announce.availability_zone.clone_from(zone),
                Extension::ShardId(id) => shard = Some(*id),
                Extension::ForgottenNode { node, ttl } => {
                    self.process_forgotten_node(sender, node, *ttl);
                }
                Extension::Predecessor(_) | Extension::InSync(..) => {}
                Extension::Unknown { kind, .. } => {
                    // Every heartbeat of Redis 8 has one.
                    tracing::debug!("Received unknown extension type {kind}");
                }
            }
        }
        // Until it knows that we support extensions, a node that has them sends none.
        if extensions.is_empty() && !self.node(sender).is_foreign {
            return;
        }
        self.node_mut(sender).has_announced = true;
        self.record_predecessor(sender, extensions);
        if self.node(sender).announce != announce {
            self.node_mut(sender).announce = announce;
            self.request_save(false);
        }
        // A node that is too old to send a shard ID belongs to the shard of its primary.
        let shard = shard.unwrap_or_else(|| self.node(self.primary_of(sender)).shard);
        self.set_shard(sender, shard);
    }

    fn process_forgotten_node(&mut self, sender: NodeKey, id: &NodeId, ttl: u64) {
        let Some(key) = self.find(id) else { return };
        // A node never forgets itself, so such an extension is invalid.
        if key != sender && !self.is_myself(key) && self.myself().replica_of != Some(key) {
            let (sender, node) = (self.node(sender), self.node(key));
            tracing::info!("Forgetting node {node} because {sender} has forgotten it");
            self.forget_node(key, ttl);
        }
    }
}

fn same_address(a: &Address, b: &Address) -> bool {
    a.ip.eq_ignore_ascii_case(&b.ip)
        && (a.port, a.tls_port, a.bus_port) == (b.port, b.tls_port, b.bus_port)
}
