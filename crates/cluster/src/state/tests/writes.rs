//! The simulated server's replies to writes, and the check that none of those writes is lost.

use std::collections::BTreeMap;

use super::Simulation;
use crate::NodeId;
use crate::state::ReplicaLink;

/// The writes of a primary. Each has one offset.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) acknowledged: u64,
    /// The last write whose client is still connected.
    last: u64,
    /// The open links, by the index of the replica.
    pub(super) links: BTreeMap<usize, ReplicaLink>,
    /// The replicas that replies wait for, and what they have received.
    awaited: BTreeMap<NodeId, u64>,
    /// The offset of the replica that has replaced this primary, at its promotion.
    successor_offset: Option<u64>,
}

impl Simulation {
    pub(super) fn write(&mut self, node: usize) {
        let sim_node = &mut self.nodes[node];
        self.has_lost_writes |= sim_node.offset < sim_node.writes.acknowledged;
        sim_node.offset += 1;
        sim_node.writes.last = sim_node.offset;
        self.send_replies(node);
    }

    pub(super) fn record_receipt(&mut self, primary: usize, replica: usize) {
        let (node, received) =
            (self.nodes[replica].cluster.myself().id, self.nodes[replica].offset);
        let writes = &mut self.nodes[primary].writes;
        let acks = writes.links.get(&replica).map_or(1, |link| link.acks + 1);
        writes.links.insert(replica, ReplicaLink { node, received, acks });
        writes.awaited.entry(node).and_modify(|offset| *offset = received);
        self.send_replies(primary);
    }

    pub(super) fn update_awaited(&mut self, node: usize) {
        let Some(ids) = self.nodes[node].cluster.awaited_replicas() else { return };
        let awaited = &mut self.nodes[node].writes.awaited;
        *awaited = ids.into_iter().map(|id| (id, awaited.get(&id).map_or(0, |it| *it))).collect();
        self.send_replies(node);
    }

    fn send_replies(&mut self, node: usize) {
        let writes = &mut self.nodes[node].writes;
        let released = writes.awaited.values().fold(writes.last, |lowest, it| lowest.min(*it));
        writes.acknowledged = writes.acknowledged.max(released);
        self.has_lost_writes |= writes.successor_offset.is_some_and(|it| writes.acknowledged > it);
    }

    /// Closes the connections of a node to its clients, its replicas and its primary.
    pub(super) fn close_data_links(&mut self, node: usize) {
        let writes = &mut self.nodes[node].writes;
        writes.last = 0;
        writes.links.clear();
        writes.awaited.clear();
        self.close_link_to_primary(node);
    }

    /// Closes the connections of a primary whose further writes concern no successor.
    pub(super) fn leave_shard(&mut self, node: usize) {
        let writes = &mut self.nodes[node].writes;
        (writes.last, writes.successor_offset) = (0, None);
        self.discard_held_writes(node);
    }

    pub(super) fn close_link_to_primary(&mut self, replica: usize) {
        self.nodes.iter_mut().for_each(|node| _ = node.writes.links.remove(&replica));
    }

    /// Checks that `node`, which is about to be promoted, has the writes of its primary.
    pub(super) fn record_promotion(&mut self, node: usize) {
        let cluster = &self.nodes[node].cluster;
        let id = cluster.myself().replica_of.map(|key| cluster.node(key).id);
        let Some(old) = self.nodes.iter().position(|it| Some(it.cluster.myself().id) == id) else {
            return;
        };
        let (offset, acknowledged) = (self.nodes[node].offset, self.nodes[old].writes.acknowledged);
        self.has_lost_writes |= offset < acknowledged;
        self.nodes[old].writes.successor_offset = Some(offset);
        self.nodes[node].writes = Writes { acknowledged, ..Writes::default() };
        self.close_link_to_primary(node);
    }
}
