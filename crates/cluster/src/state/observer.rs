//! Lets a removed node redirect its clients to its former cluster.
//!
//! A node answers a PING even if it does not know the sender. A second state machine, the
//! *observer*, uses that to keep its view of the former cluster current. It has an ID of its own,
//! never sends MEET and saves nothing, so it does not become a member.

use rand::Rng;

use super::{Cluster, Output};
use crate::NodeId;
use crate::message::NodeFlags;
use crate::node::LinkId;

/// Each observer numbers its links from a new multiple of this.
const LINK_ID_STEP: u64 = 1 << 40;

impl Cluster {
    /// Returns the view of the cluster from which this node was removed, until it joins a cluster
    /// or is reset again. The local node of that view stands for no server.
    pub fn former_cluster(&self) -> Option<&Cluster> {
        self.observer.as_deref()
    }

    /// Called before a reset. A node that still has slots is not being removed.
    pub(super) fn start_observer(&mut self) {
        self.stop_observer();
        if self.myself().is_voting() || !self.has_reachable_slots() {
            return;
        }
        let (mut conf, old_id) = (self.nodes_conf(), self.myself().id);
        conf.nodes.retain(|node| node.replica_of != Some(old_id));
        conf.nodes.iter_mut().for_each(|node| node.flags.remove(NodeFlags::MEET));
        for me in conf.nodes.iter_mut().filter(|node| node.id == old_id) {
            (me.id, me.shard, me.replica_of) = (NodeId::random(&mut self.rng), None, None);
            (me.flags, me.open_slots) = (NodeFlags::MYSELF | NodeFlags::PRIMARY, Vec::new());
        }
        let mut observer = Self::restore(&conf, self.settings.clone(), self.rng.random(), self.now);
        self.pacing.observers += 1;
        (observer.is_observer, observer.next_link) = (true, self.pacing.observers * LINK_ID_STEP);
        self.observer = Some(Box::new(observer));
        tracing::info!("This node has left its cluster, and sends its clients to the other nodes");
    }

    /// Returns the observer if `link` is one of its links.
    pub(super) fn observer_of(&mut self, link: LinkId) -> Option<&mut Cluster> {
        self.observer.as_deref_mut().filter(|it| it.links.contains_key(&link))
    }

    /// Takes over the network outputs of the observer, and stops it if it is no longer needed.
    pub(super) fn flush_observer(&mut self) {
        let Some(observer) = &mut self.observer else { return };
        observer.set_settings(self.settings.clone());
        observer.wall_clock_offset = self.wall_clock_offset;
        let outputs = observer.flush(self.now).into_iter();
        self.outputs.extend(outputs.filter(|output| {
            matches!(output, Output::Connect { .. } | Output::Close { .. } | Output::Send { .. })
        }));
        self.version += std::mem::take(&mut observer.version);
        if !observer.has_reachable_slots() || self.nodes.len() > 1 || self.myself().is_voting() {
            self.stop_observer();
        }
    }

    fn stop_observer(&mut self) {
        if let Some(observer) = self.observer.take() {
            self.outputs.extend(observer.links.keys().map(|link| Output::Close { link: *link }));
            self.version += 1;
        }
    }

    /// Returns `false` if no node with an address claims a slot, as after a reset of all nodes.
    fn has_reachable_slots(&self) -> bool {
        let nodes = self.nodes.values().filter(|node| !node.has_flag(NodeFlags::NOADDR));
        nodes.flat_map(|node| node.slots.iter()).any(|slot| !self.is_unclaimed(slot))
    }
}
