//! Decides which messages a node with a password believes.
//!
//! The bus reports what each message has proved. This module does not know the keys. The rules are
//! in `docs/internals/bus-authentication.md`.

use std::net::IpAddr;

use super::{Cluster, Output};
use crate::NodeId;
use crate::message::{Header, HeartbeatKind, Message, MessageFlags, MessageType, NodeFlags};
use crate::node::{Address, LinkId, Node, NodeKey};
use crate::settings::Millis;

/// A refused node keeps reconnecting, so refusals are logged only this often.
const WARNING_INTERVAL: Millis = 10_000;

/// How many refused nodes are reported, and for how long after their last attempt.
const REFUSED_NODES_MAX: usize = 8;
const REFUSED_NODE_TTL: Millis = 600_000;

/// Nodes that meet each other at the same time close duplicate links for less than this.
const MEET_GRACE_PERIOD: Millis = 500;

/// What this node demands of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Admission {
    /// A password protects the bus. With `cluster-bus-secret`, the bus itself rejects strangers.
    pub needs_password: bool,
    /// Changes with the current keys, and with `needs_password`.
    pub generation: u64,
}

/// The key with which a message was authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    None,
    /// That of a password which one of the two nodes has removed.
    Retired,
    /// One that both nodes had in this [`Admission::generation`] of the local node.
    Current {
        generation: u64,
    },
}

/// Whether an outbound connection starts with the authentication handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handshake {
    /// The peer is Redis or Valkey, which would log it as garbage.
    Skipped,
    /// If it fails, the node connects again without it.
    Optional,
    Required,
}

/// An unknown node that has sent MEET, and cannot prove a password on the bus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applicant {
    pub id: NodeId,
    /// The source of its connection, with the ports that it has announced.
    pub address: Address,
}

#[derive(Debug, Clone)]
pub(super) struct RefusedNode {
    applicant: Applicant,
    refused_at: Millis,
}

impl Cluster {
    pub fn set_admission(&mut self, admission: Admission) {
        if let Some(observer) = &mut self.observer {
            observer.set_admission(admission);
        }
        if std::mem::replace(&mut self.admission, admission) == admission {
            return;
        }
        if admission.needs_password {
            // A handshake that has failed may succeed with the new keys.
            let keys = self.nodes().filter(|(_, node)| !node.is_foreign).map(|(key, _)| key);
            Vec::from_iter(keys).into_iter().for_each(|key| self.reopen_if_unauthenticated(key));
        }
    }

    /// Records what the handshake of a link, or the message that follows this call, has proved.
    pub fn set_proof(&mut self, link: LinkId, proof: Proof) {
        if let Some(observer) = self.observer_of(link) {
            observer.set_proof(link, proof);
        } else if let Some(link) = self.links.get_mut(&link) {
            link.proof = proof;
        }
    }

    /// Returns how the connection of an [`Output::Connect`] starts.
    pub fn handshake_for(&self, link: LinkId) -> Handshake {
        let Some(state) = self.links.get(&link) else {
            return self.observer.as_ref().map_or(Handshake::Optional, |it| it.handshake_for(link));
        };
        match state.node.map(|key| self.node(key)) {
            Some(node) if self.must_prove(node) => Handshake::Required,
            Some(node) if node.is_foreign && self.admission.needs_password => Handshake::Skipped,
            _ => Handshake::Optional,
        }
    }

    /// Returns `true` if an unauthenticated peer cannot be this node.
    pub fn must_prove(&self, node: &Node) -> bool {
        self.admission.needs_password && node.has_flag(NodeFlags::PROVEN)
    }

    /// Returns `true` if a consensus peer that claims this ID is believed to be a member.
    pub fn believes(&self, id: &NodeId, is_authenticated: bool) -> bool {
        match is_authenticated || !self.admission.needs_password {
            true => self.find(id).is_some(),
            false => self.find_peer(id).is_some_and(|key| !self.must_prove(self.node(key))),
        }
    }

    /// Returns `true` if this is the address of a member, or the source of an authenticated link.
    pub fn is_member_host(&self, ip: &str) -> bool {
        self.nodes.values().any(|it| it.address.ip == ip && !it.has_flag(NodeFlags::HANDSHAKE))
            || self.links.values().any(|it| it.peer_ip == ip && it.proof != Proof::None)
    }

    /// Returns `true` if some member has never proved a password.
    pub fn has_unproven_member(&self) -> bool {
        let excluded = NodeFlags::MYSELF | NodeFlags::HANDSHAKE | NodeFlags::PROVEN;
        self.nodes.values().any(|node| !node.has_flag(excluded))
    }

    /// Iterates over the nodes that have recently tried to join, and need a member to introduce them.
    pub fn refused_nodes(&self) -> impl Iterator<Item = &Address> {
        self.refused_nodes.iter().filter(|it| self.is_waiting(it)).map(|it| &it.applicant.address)
    }

    /// Keeps a node that has joined from being reported after its removal.
    pub(super) fn prune_refused_nodes(&mut self) {
        let mut nodes = std::mem::take(&mut self.refused_nodes);
        nodes.retain(|node| self.is_waiting(node));
        self.refused_nodes = nodes;
    }

    fn is_waiting(&self, node: &RefusedNode) -> bool {
        self.now.saturating_sub(node.refused_at) < REFUSED_NODE_TTL
            && self.find_peer(&node.applicant.id).is_none()
    }

    /// Returns `true` if no member needs the retired keys of this node. Pings those that may.
    pub fn confirm_keys(&mut self, now: Millis, generation: u64) -> bool {
        self.now = now;
        let is_behind = |node: &&Node| {
            node.has_flag(NodeFlags::PROVEN)
                && !node.has_flag(NodeFlags::FAIL)
                && node.proof != Proof::Current { generation }
        };
        let behind = self.nodes.values().filter(is_behind);
        let links = Vec::from_iter(behind.map(|node| node.link.filter(|_| node.ping_sent == 0)));
        links.iter().flatten().for_each(|link| self.send_heartbeat(*link, HeartbeatKind::Ping));
        links.is_empty()
    }

    /// Returns `true` if the message may be processed. Otherwise closes its link.
    pub(super) fn admit(&mut self, link: LinkId, message: &Message) -> bool {
        let Some(state) = self.links.get(&link) else { return false };
        if !self.admission.needs_password || matches!(state.proof, Proof::Current { .. }) {
            return true;
        }
        let id = message.header.as_ref().map(|header| header.sender).or(state.sender_id);
        let peer_ip = state.peer_ip.clone();
        let is_local =
            peer_ip == state.local_ip || peer_ip.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let problem = match id.and_then(|id| self.find_peer(&id)).map(|key| self.node(key)) {
            Some(node) if state.proof == Proof::None && self.must_prove(node) => Some(format!(
                "it claims to be node {node}, but has not proved the password. If that node was \
                 downgraded, set cluster-bus-auth-required no"
            )),
            Some(_) => return true,
            None if !state.inbound => return true,
            // Any other message can come from a new member that gossip has yet to introduce.
            None if message.body.kind() != Some(MessageType::Meet) => None,
            None => message.header.as_ref().and_then(|it| self.refuse_meet(&peer_ip, is_local, it)),
        };
        if let Some(problem) = problem.filter(|_| self.now >= self.pacing.next_refusal_warning) {
            self.pacing.next_refusal_warning = self.now + WARNING_INTERVAL;
            tracing::warn!("Refusing a node at {peer_ip}: {problem}");
        }
        self.close_link(link);
        false
    }

    /// Records what an admitted message of the node `id` has proved.
    pub(super) fn record_proof(&mut self, id: &NodeId, proof: Proof) {
        let Some(key) = self.find_peer(id) else { return };
        let needs_password = self.admission.needs_password;
        let node = self.node_mut(key);
        node.proof = proof;
        // Each mode changes the flag in one direction, so two different links cannot toggle it.
        let is_proven = proof != Proof::None;
        if is_proven != needs_password || is_proven == node.has_flag(NodeFlags::PROVEN) {
            return;
        }
        node.flags.set(NodeFlags::PROVEN, is_proven);
        self.request_save(false);
        if is_proven {
            self.reopen_if_unauthenticated(key);
        }
    }

    /// Explains why the node `key` may have closed a link without an answer, if this one is meeting it.
    pub(super) fn warn_about_unanswered_meet(&mut self, key: NodeKey) {
        let node = self.node(key);
        if !node.has_flag(NodeFlags::HANDSHAKE)
            || !node.has_flag(NodeFlags::MEET)
            || self.now.saturating_sub(node.created) < MEET_GRACE_PERIOD
            || self.now < self.pacing.next_unanswered_meet_warning
        {
            return;
        }
        tracing::warn!(
            "No answer to CLUSTER MEET: {}:{} has closed the connection. Check that both nodes have \
             the same password, cluster-bus-secret and tls-cluster. Its log has the reason",
            node.address.ip,
            node.address.bus_port
        );
        self.pacing.next_unanswered_meet_warning = self.now + WARNING_INTERVAL;
    }

    fn reopen_if_unauthenticated(&mut self, key: NodeKey) {
        let Some(link) = self.node(key).link else { return };
        if self.links.get(&link).is_some_and(|it| it.connected && it.proof == Proof::None) {
            self.close_link(link);
            self.connect(key);
        }
    }

    /// Finds another member.
    fn find_peer(&self, id: &NodeId) -> Option<NodeKey> {
        let excluded = NodeFlags::MYSELF | NodeFlags::HANDSHAKE;
        self.find(id).filter(|key| !self.node(*key).has_flag(excluded))
    }

    /// Returns the reason and the remedy for the MEET of an unknown node without a current key, unless
    /// that node is going to be checked with `AUTH`.
    fn refuse_meet(&mut self, ip: &str, is_local: bool, header: &Header) -> Option<String> {
        if header.message_flags.intersects(MessageFlags::PASSWORD_KEYS) {
            return Some(
                "it has not proved the password. Give it the password of this node".into(),
            );
        }
        let is_tls = self.settings.tls_cluster;
        let address = Address::from_wire(ip.to_owned(), header.ports, is_tls);
        let (port, bus_port) = (address.data_port(is_tls), address.bus_port);
        self.refused_nodes.retain(|node| node.applicant.address != address);
        if self.refused_nodes.len() == REFUSED_NODES_MAX {
            self.refused_nodes.remove(0);
        }
        let applicant = Applicant { id: header.sender, address };
        self.refused_nodes.push(RefusedNode { applicant: applicant.clone(), refused_at: self.now });
        if is_local && !self.is_port_of_member(&applicant.address) {
            self.outputs.push(Output::CheckApplicant(applicant));
            return None;
        }
        Some(format!(
            "Redis, Valkey and earlier versions cannot prove the password. If it is your node, send \
             CLUSTER MEET {ip} {port} {bus_port} to this node"
        ))
    }

    /// The client port of a member on this host would pass the check for any local applicant.
    fn is_port_of_member(&self, address: &Address) -> bool {
        let is_tls = self.settings.tls_replication;
        self.nodes.values().any(|node| {
            (node.address.ip == address.ip || node.has_flag(NodeFlags::MYSELF))
                && node.address.data_port(is_tls) == address.data_port(is_tls)
                && !node.has_flag(NodeFlags::HANDSHAKE)
                && !node.is_failing()
        })
    }
}
