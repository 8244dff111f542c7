//! The standby site: the replicas with `cluster-replica-no-failover yes` in another zone than their
//! primary. See `docs/internals/standby-site.md`.

use super::{Cluster, Output};
use crate::NodeId;
use crate::message::{Header, NodeFlags};
use crate::node::{Node, NodeKey};
use crate::settings::Millis;
use crate::zones;

/// A takeover in another zone skips this many epochs. The nodes that it leaves behind may hold
/// elections before they learn of it, and their winners must not take the slots back.
const TAKEOVER_EPOCH_GAP: u64 = 1 << 20;

/// The role that a switch of sites has given this node. It is saved in `nodes.conf`, and replaces
/// the configured `cluster-replica-no-failover` at a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SiteRole {
    Active,
    Standby,
}

impl SiteRole {
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Standby => "standby",
        }
    }

    pub fn parse(name: &[u8]) -> Option<Self> {
        [Self::Active, Self::Standby]
            .into_iter()
            .find(|role| name.eq_ignore_ascii_case(role.name().as_bytes()))
    }

    /// Returns `true` if this role has that value of `cluster-replica-no-failover`.
    pub fn agrees_with(self, no_failover: bool) -> bool {
        (self == Self::Standby) == no_failover
    }
}

impl Cluster {
    /// Returns `true` if the node is a replica of the standby site. A replication group has none.
    pub fn is_in_standby_site(&self, node: &Node) -> bool {
        node.has_flag(NodeFlags::NOFAILOVER)
            && !self.settings.is_group
            && node.replica_of.is_some_and(|primary| is_remote(node, self.node(primary)))
    }

    pub fn site_role(&self) -> Option<SiteRole> {
        self.site_role
    }

    /// Saves the role of this node. The caller changes the setting to match it.
    pub fn set_site_role(&mut self, role: SiteRole) {
        if self.site_role.replace(role) != Some(role) {
            tracing::info!("This node is now in the {} site", role.name());
            self.request_save(true);
        }
        self.node_mut(self.myself).flags.set(NodeFlags::NOFAILOVER, role == SiteRole::Standby);
        self.deferred.broadcast_pong = true;
    }

    /// Returns for how long this node has had a longer log than `offset`.
    pub fn lag_ms(&self, now: Millis, offset: u64) -> Millis {
        self.log_times.first_beyond(offset).map_or(0, |at| now.saturating_sub(at))
    }

    /// Called after `cluster-replica-no-failover` has changed. The operator's value wins.
    pub(super) fn drop_contradicted_site_role(&mut self) {
        let no_failover = self.settings.replica_no_failover;
        if self.site_role.take_if(|role| !role.agrees_with(no_failover)).is_some() {
            self.request_save(true);
        }
    }

    /// Records the flag `NOFAILOVER` of a heartbeat, and follows a switch of sites that this node
    /// has missed.
    pub(super) fn record_no_failover(&mut self, sender: NodeKey, header: &Header) {
        let id = self.node(sender).id;
        if self.failover.unheard_standbys.extract_if(.., |it| *it == id).count() > 0 {
            self.request_save(false);
        }
        let has_flag = header.flags.intersects(NodeFlags::NOFAILOVER);
        let is_passive = has_flag && header.replica_of.is_some();
        let has_left_site = !is_passive && self.leaves_passive_zone(sender);
        let (now, quiet_ms) = (self.now, self.settings.node_timeout / 2);
        // With consensus, the epochs of a site that was cut off are not comparable.
        let is_newer = self.is_managed() || header.config_epoch >= self.epoch_of(self.myself);
        let node = self.node_mut(sender);
        let until =
            std::mem::replace(&mut node.passive_until, is_passive.then_some(now + quiet_ms));
        let was_passive = until.is_some_and(|until| until <= now);
        if node.has_flag(NodeFlags::NOFAILOVER) != has_flag {
            node.flags.set(NodeFlags::NOFAILOVER, has_flag);
            self.request_save(false);
        }
        // A node that is present sees the flag and the role change one after the other.
        let is_active_primary =
            !has_flag && header.replica_of.is_none() && !header.slots.is_empty();
        let (node, me) = (self.node(sender), self.myself());
        if has_left_site
            && was_passive
            && is_newer
            && is_active_primary
            && node.shard == me.shard
            && is_remote(node, me)
            && !me.has_flag(NodeFlags::NOFAILOVER)
            && !self.settings.is_group
        {
            tracing::warn!(
                "The standby replica {node} has taken over this shard. Setting \
                 cluster-replica-no-failover, to make this site the standby"
            );
            self.set_site_role(SiteRole::Standby);
            self.outputs.push(Output::SiteRoleChanged(SiteRole::Standby));
        }
    }

    /// Returns `true` if `key`, which is not passive now, was last seen in a zone that had only
    /// passive replicas. In any other zone, its flag was the choice of an operator for that node.
    fn leaves_passive_zone(&mut self, key: NodeKey) -> bool {
        if self.node(key).passive_until.is_none() {
            return false;
        }
        let zone = self.node(key).announce.availability_zone.clone();
        let is_in_zone = |node: &Node| node.announce.availability_zone == zone;
        if self.nodes.values().filter(|it| is_in_zone(it)).all(|it| it.passive_until.is_some()) {
            let nodes = self.nodes.values_mut().filter(|it| is_in_zone(it));
            nodes.for_each(|it| it.was_in_passive_zone = true);
        }
        std::mem::take(&mut self.node_mut(key).was_in_passive_zone)
    }

    /// Returns the epoch in which this replica replaces `primary` without an election.
    pub(super) fn takeover_epoch(&self, primary: NodeKey) -> u64 {
        let step =
            if is_remote(self.myself(), self.node(primary)) { TAKEOVER_EPOCH_GAP } else { 1 };
        self.max_epoch().saturating_add(step)
    }

    /// Takes the current epoch of another node. After a takeover, an election could undo it in the
    /// new epochs, so this node first allows time to learn whether its own shard is affected. The
    /// link may reach only some nodes of the other site, so it also waits for its standby replicas.
    pub(super) fn adopt_epoch(&mut self, epoch: u64) {
        if epoch.saturating_sub(self.current_epoch) > TAKEOVER_EPOCH_GAP / 2 {
            self.failover.held_until = self.now + self.settings.node_timeout;
            let me = self.myself();
            let is_standby = |node: &&Node| {
                node.shard == me.shard && node.passive_until.is_some() && is_remote(node, me)
            };
            let standbys = Vec::from_iter(self.nodes.values().filter(is_standby).map(|it| it.id));
            let unheard = &mut self.failover.unheard_standbys;
            unheard.retain(|id| !standbys.contains(id));
            unheard.extend(standbys);
        }
        self.current_epoch = self.current_epoch.max(epoch);
    }

    /// Iterates over the standby replicas that may have taken over this shard without the knowledge
    /// of this node.
    pub(super) fn unheard_standbys(&self) -> impl Iterator<Item = NodeId> {
        let is_peer =
            |id: &NodeId| self.find(id).is_some_and(|it| self.same_shard(it, self.myself));
        self.failover.unheard_standbys.iter().copied().filter(is_peer)
    }
}

fn is_remote(node: &Node, other: &Node) -> bool {
    zones::is_other_zone(&node.announce.availability_zone, &other.announce.availability_zone)
}
