//! The cluster cron, which runs ten times a second: reconnects, sends pings and detects timeouts.

use rand::Rng;

use super::{Cluster, Output};
use crate::message::{HeartbeatKind, NodeFlags};
use crate::node::{LinkId, LossNotice, Node, NodeKey};
use crate::settings::Millis;

/// The interval at which [`Cluster::tick`] must be called.
pub const TICK: Millis = 100;
/// Lower bound of the handshake timeout, which is otherwise the node timeout.
const HANDSHAKE_TIMEOUT_MIN: Millis = 1000;
/// Number of connection attempts per half node timeout.
const CONNECTS_PER_HALF_TIMEOUT: u64 = 10;
/// Interval between random pings, in ticks.
const TICKS_PER_RANDOM_PING: u64 = 10;

impl Cluster {
    pub fn tick(&mut self, now: Millis) {
        self.now = now;
        self.pacing.ticks += 1;
        if let Some(observer) = &mut self.observer {
            observer.tick(now);
        }
        self.check_isolation();
        self.close_links_over_limit();
        self.prune_refused_nodes();
        self.ask_for_predecessor();
        let is_voting = self.myself().is_voting();
        let needs_work = |node: &Node| {
            node.link.is_none()
                || node.inbound.is_none()
                || node.ping_sent != 0
                || node.has_flag(NodeFlags::HANDSHAKE)
                || self.is_ping_due(node, is_voting)
        };
        let keys = Vec::from_iter(self.nodes().filter(|it| needs_work(it.1)).map(|it| it.0));
        for &key in &keys {
            self.maintain_link(key);
        }
        if self.pacing.ticks.is_multiple_of(TICKS_PER_RANDOM_PING) && !self.faults.no_random_ping {
            self.ping_random_node();
        }
        for &key in &keys {
            if self.nodes.contains_key(&key) {
                self.check_node(key);
            }
        }
        if keys.iter().any(|key| self.nodes.get(key).is_some_and(Node::is_failing)) {
            self.myself().replicas.clone().into_iter().for_each(|it| self.forget_predecessors(it));
        }
        self.ping_shard_peers();
        self.tick_in_sync();
        self.log_times.record(now, self.repl.offset);
        self.check_vote_holdoff();
        self.resend_paused_offset();
        match self.is_managed() {
            true => self.apply_assignments(),
            false => {
                self.decide_imports();
                self.handle_replica_migration();
            }
        }
        self.check_repl_role();
        if !self.health.ok {
            self.request_state_update();
        }
    }

    /// Requests a role change if the server's role differs from the cluster's. The server always
    /// starts as a primary, and an earlier request may have failed.
    fn check_repl_role(&mut self) {
        let should_be_primary = self.myself().is_primary() && !self.is_standby(self.repl.term)
            || self.failover.promotion_epoch.is_some();
        if self.repl.is_primary != should_be_primary {
            self.outputs.push(Output::RoleChanged);
        }
    }

    /// Sends the first message on a new outbound link: MEET if one is pending, otherwise PING.
    pub(super) fn send_first_ping(&mut self, key: NodeKey, link: LinkId) {
        let node = self.node(key);
        // Keep the time of an outstanding ping. Otherwise a node that accepts connections but never
        // replies would not time out.
        let ping_sent = node.ping_sent;
        let heartbeat_kind =
            if node.has_flag(NodeFlags::MEET) { HeartbeatKind::Meet } else { HeartbeatKind::Ping };
        self.send_heartbeat(link, heartbeat_kind);
        if ping_sent != 0 {
            self.node_mut(key).ping_sent = ping_sent;
        }
    }

    fn handshake_timeout(&self) -> Millis {
        self.settings.node_timeout.max(HANDSHAKE_TIMEOUT_MIN)
    }

    pub(super) fn exceeds_handshake_timeout(&self, node: &Node) -> bool {
        self.now.saturating_sub(node.created) > self.handshake_timeout()
    }

    fn maintain_link(&mut self, key: NodeKey) {
        let node = self.node(key);
        if node.has_flag(NodeFlags::MYSELF.union(NodeFlags::NOADDR)) {
            return;
        }
        // A lookup has one attempt, and its failure is no news.
        if node.is_lookup && (node.link.is_none() || self.exceeds_handshake_timeout(node)) {
            return self.delete_node(key);
        }
        if node.has_flag(NodeFlags::HANDSHAKE) && self.exceeds_handshake_timeout(node) {
            let address = &node.address;
            tracing::warn!("Clusterbus handshake timeout {}:{}", address.ip, address.bus_port);
            self.delete_node(key);
            return;
        }
        let (now, timeout) = (self.now, self.handshake_timeout());
        let elapsed = |time: Millis| now.saturating_sub(time);
        match node.link {
            Some(link) => {
                // A node that never connects to us probably does not know us.
                let excluded = NodeFlags::HANDSHAKE
                    .union(NodeFlags::MEET)
                    .union(NodeFlags::PFAIL)
                    .union(NodeFlags::FAIL);
                let lacks_inbound =
                    node.inbound.is_none() && elapsed(node.inbound_closed_at) > timeout;
                if lacks_inbound
                    && !self.is_observer
                    && !node.has_flag(excluded)
                    && elapsed(node.meet_sent) > timeout
                    && node.has_flag(NodeFlags::LIGHT_MODULE)
                {
                    tracing::info!(
                        "Sending MEET packet to node {node} because there is no inbound link for it"
                    );
                    self.node_mut(key).flags.set(NodeFlags::MEET, true);
                    self.send_heartbeat(link, HeartbeatKind::Meet);
                }
            }
            None if self.faults.no_reconnection => {}
            None => {
                let retry_interval = self.settings.node_timeout / 2 / CONNECTS_PER_HALF_TIMEOUT;
                if node.inbound.is_some() || elapsed(node.last_connect_at) >= retry_interval {
                    self.connect(key);
                }
            }
        }
    }

    /// Samples five nodes and pings the one with the oldest pong.
    fn ping_random_node(&mut self) {
        let keys: Vec<NodeKey> = self.nodes.keys().copied().collect();
        let mut oldest: Option<(Millis, LinkId)> = None;
        for _ in 0..5 {
            let key = keys[self.rng.random_range(0..keys.len())];
            let node = self.node(key);
            let Some(link) = node.link else { continue };
            let excluded = NodeFlags::MYSELF.union(NodeFlags::HANDSHAKE);
            if node.has_flag(excluded) || node.ping_sent != 0 {
                continue;
            }
            if oldest.is_none_or(|(pong, _)| pong > node.pong_received) {
                oldest = Some((node.pong_received, link));
            }
        }
        if let Some((_, link)) = oldest {
            self.send_heartbeat(link, HeartbeatKind::Ping);
        }
    }

    /// `is_voting` is the state of the local node.
    fn is_ping_due(&self, node: &Node, is_voting: bool) -> bool {
        let interval = match self.settings.ping_interval {
            0 => self.settings.node_timeout / 2,
            interval => interval,
        };
        // A pong time learned from gossip is not enough: `writable_until` needs direct contact.
        // So does an observer, because no node announces its changes to it.
        let last_contact = match self.is_observer || is_voting && node.is_voting() {
            // Only a pong clears the flag.
            _ if node.has_flag(NodeFlags::FAIL) => node.pong_received,
            true => node.heartbeat_received,
            false => node.last_seen(),
        };
        self.now.saturating_sub(last_contact) > interval || node.loss_notice == LossNotice::Due
    }

    /// Resets a link that seems broken, sends a ping when one is due, and flags the node PFAIL
    /// after a timeout.
    fn check_node(&mut self, key: NodeKey) {
        let node = self.node(key);
        let skipped = NodeFlags::MYSELF.union(NodeFlags::NOADDR).union(NodeFlags::HANDSHAKE);
        if node.has_flag(skipped) {
            return;
        }
        let (now, timeout) = (self.now, self.settings.node_timeout);
        let elapsed = |time: Millis| now.saturating_sub(time);
        let (ping_delay, data_delay) = (elapsed(node.ping_sent), elapsed(node.data_received));
        let half = timeout / 2;
        let link = node.link.and_then(|id| self.links.get(&id).map(|link| (id, link)));
        // Half the timeout has passed, so the link may be broken although the node is up. The
        // outbound link can be dead even while data arrives on the inbound one.
        if let Some((id, link)) = link
            && elapsed(link.created) > timeout
            && node.ping_sent != 0
            && ping_delay > half
            && (data_delay > half || ping_delay > timeout)
        {
            self.close_link(id);
        }
        let node = self.node(key);
        if let Some(link) = node.link
            && node.ping_sent == 0
            && self.is_ping_due(node, self.myself().is_voting())
        {
            self.send_heartbeat(link, HeartbeatKind::Ping);
            return;
        }
        if node.ping_sent == 0 || ping_delay.min(data_delay) <= timeout {
            return;
        }
        if !node.has_flag(NodeFlags::PFAIL.union(NodeFlags::FAIL)) {
            tracing::debug!("*** NODE {node} possibly failing");
            self.node_mut(key).flags.set(NodeFlags::PFAIL, true);
            self.request_state_update();
            if self.myself().is_voting() {
                self.mark_failed_if_quorum(key);
                self.report_failure(key);
            }
        }
    }
}
