//! Converts between the cluster state and `nodes.conf`.

use std::sync::Arc;

use tsubame_base::CompactSort;

use super::Cluster;
use crate::message::NodeFlags;
use crate::node::{Node, NodeKey};
use crate::nodes_conf::{NodesConf, OpenSlot, SavedNode};
use crate::settings::{ClusterSettings, Millis};
use crate::{NodeId, SlotSet};

impl Cluster {
    /// Restores the state from `conf`, in which exactly one node must have the `myself` flag.
    pub fn load(
        conf: &NodesConf,
        settings: Arc<ClusterSettings>,
        seed: u64,
        now: Millis,
    ) -> Cluster {
        let cluster = Self::restore(conf, settings, seed, now);
        tracing::info!("Node configuration loaded, I'm {}", cluster.myself().id);
        cluster
    }

    pub(super) fn restore(
        conf: &NodesConf,
        settings: Arc<ClusterSettings>,
        seed: u64,
        now: Millis,
    ) -> Cluster {
        let mut cluster = Cluster::empty(settings, seed, now);
        cluster.current_epoch = conf.current_epoch;
        cluster.removed.clone_from(&conf.removed);
        cluster.site_role = conf.site_role;
        cluster.failover.unheard_standbys.clone_from(&conf.unheard_standbys);
        for saved in &conf.nodes {
            let key = cluster.load_node(saved);
            if saved.flags.intersects(NodeFlags::MYSELF) {
                cluster.myself = key;
                cluster.node_mut(key).has_saved_ip = true;
            }
        }
        for saved in &conf.nodes {
            cluster.load_relations(saved);
        }
        for (id, address) in &conf.lost_addresses {
            if let Some(key) = cluster.find(id) {
                cluster.node_mut(key).lost_address = Some(Box::new(address.clone()));
            }
        }
        // In a file that was edited by hand, the current epoch may be lower than a config epoch.
        cluster.current_epoch = cluster.max_epoch();
        cluster.votes = cluster.restore_votes(conf.last_vote_epoch);
        cluster.health.had_slots = !cluster.myself().slots.is_empty();
        cluster.repl.is_loading = true; // Until the server reports otherwise.
        cluster.start_recovery(conf);
        cluster.apply_announce_settings(None);
        cluster
    }

    fn load_node(&mut self, saved: &SavedNode) -> NodeKey {
        let now = self.now;
        let mut node = self.new_node(saved.id, saved.flags);
        node.shard = saved.shard.unwrap_or(node.shard);
        node.address = saved.address.clone();
        node.announce = saved.announce.clone();
        node.ping_sent = if saved.ping_sent == 0 { 0 } else { now };
        node.pong_received = if saved.pong_received == 0 { 0 } else { now };
        node.fail_time = if saved.flags.intersects(NodeFlags::FAIL) { now } else { 0 };
        let replica = saved.flags.intersects(NodeFlags::REPLICA) && saved.replica_of.is_some();
        node.config_epoch = if replica { 0 } else { saved.config_epoch };
        node.passive_until =
            (replica && saved.flags.intersects(NodeFlags::NOFAILOVER)).then_some(now);
        let key = self.insert_node(node);
        for slot in saved.slots.iter() {
            self.add_slot(key, slot);
        }
        key
    }

    /// Restores the primary and the open slots of a node. Called after all nodes are loaded.
    fn load_relations(&mut self, saved: &SavedNode) {
        let key = self.find(&saved.id).expect("node was just loaded");
        if let Some(primary) = saved.replica_of.filter(|primary| *primary != saved.id) {
            let primary = self.find_or_add(primary);
            self.add_replica(primary, key);
            let shard = self.node(primary).shard;
            self.node_mut(key).shard = shard;
        }
        self.load_open_slots(&saved.open_slots);
    }

    fn load_open_slots(&mut self, open: &[OpenSlot]) {
        for OpenSlot { slot, peer, importing } in open {
            let peer = self.find_or_add(*peer);
            let open = if *importing {
                &mut self.transfers.importing
            } else {
                &mut self.transfers.migrating
            };
            open.insert(*slot, peer);
            self.transfers.incomplete.insert(*slot);
        }
    }

    /// On a replica, replaces the open slots with those in the primary's snapshot.
    pub fn apply_primary_open_slots(&mut self, open: &[OpenSlot]) {
        if self.myself().is_primary() {
            return;
        }
        self.transfers.importing.clear();
        self.transfers.migrating.clear();
        self.transfers.incomplete = SlotSet::new();
        self.load_open_slots(open);
        self.slots_changed();
    }

    fn find_or_add(&mut self, id: NodeId) -> NodeKey {
        match self.find(&id) {
            Some(key) => key,
            None => {
                let node = self.new_node(id, NodeFlags::empty());
                self.insert_node(node)
            }
        }
    }

    /// Returns the state to save. Nodes in handshake are omitted.
    pub fn nodes_conf(&self) -> NodesConf {
        let nodes = (self.nodes())
            .filter(|(_, node)| !node.has_flag(NodeFlags::HANDSHAKE))
            .map(|(key, node)| self.to_saved_node(key, node))
            .collect();
        let (current_epoch, last_vote_epoch) = (self.current_epoch, self.votes.last_epoch());
        let shutdown_offset = self.data.shutdown_offset;
        let recovery_offset =
            self.data.recovery.as_ref().and_then(|recovery| recovery.recovery_offset);
        let lost_slots = Default::default();
        NodesConf {
            nodes,
            current_epoch,
            last_vote_epoch,
            shutdown_offset,
            recovery_offset,
            lost_slots,
            removed: self.removed.clone(),
            site_role: self.site_role,
            unheard_standbys: self.unheard_standbys().collect(),
            lost_addresses: (self.nodes.values().filter(|node| node.has_flag(NodeFlags::NOADDR)))
                .filter_map(|node| Some((node.id, *node.lost_address.clone()?)))
                .collect(),
        }
    }

    fn to_saved_node(&self, key: NodeKey, node: &Node) -> SavedNode {
        SavedNode {
            id: node.id,
            shard: Some(node.shard),
            address: node.address.clone(),
            announce: node.announce.clone(),
            flags: node.flags,
            replica_of: node.replica_of.map(|primary| self.node(primary).id),
            ping_sent: self.to_wall_time(node.ping_sent),
            pong_received: self.to_wall_time(node.pong_received),
            config_epoch: self.epoch_of(key),
            connected: node.link.is_some() || key == self.my_key(),
            slots: node.slots.clone(),
            open_slots: if key == self.my_key() { self.open_slots() } else { Vec::new() },
        }
    }

    /// Returns the importing and migrating slots, sorted by slot.
    pub fn open_slots(&self) -> Vec<OpenSlot> {
        let open = |importing: bool| {
            move |(slot, key): (&u16, &NodeKey)| OpenSlot {
                slot: *slot,
                peer: self.node(*key).id,
                importing,
            }
        };
        let mut slots: Vec<OpenSlot> = self.transfers.migrating.iter().map(open(false)).collect();
        slots.extend(self.transfers.importing.iter().map(open(true)));
        slots.compact_sort_by_key(|open| open.slot);
        slots.dedup_by_key(|open| open.slot);
        slots
    }
}
