//! The state changes behind the administrative CLUSTER subcommands and slot migration.

use std::net::IpAddr;

use super::replacement::Placement;
use super::{Authority, Cluster, SlotHandoff};
use crate::message::{Body, NodeFlags};
use crate::node::{Address, NodeKey};
use crate::settings::{EndpointType, Millis};
use crate::{NodeId, SLOTS, SlotSet};

/// The error reply to an administrative command. The messages match Valkey 9.1 unless noted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    #[error("ERR Slot {0} is already busy")]
    SlotBusy(u16),
    #[error("ERR Slot {0} is already unassigned")]
    SlotUnassigned(u16),
    #[error("ERR Slot {0} specified multiple times")]
    DuplicateSlot(u16),
    #[error("ERR Unknown node {0}")]
    UnknownNode(String),
    #[error("ERR I don't know about node {0}")]
    UnknownSlotPeer(String),
    #[error("ERR I tried hard but I can't forget myself...")]
    ForgetMyself,
    #[error("ERR Can't forget my master!")]
    ForgetMyPrimary,
    #[error("ERR Please use SETSLOT only with masters.")]
    SetSlotOnReplica,
    /// Not in Valkey, which lets a replica add slots that no other node ever learns about.
    #[error("ERR Please add slots only to masters.")]
    AddSlotsToReplica,
    #[error("ERR I'm not the owner of hash slot {0}")]
    NotOwner(u16),
    /// Not in Valkey, which gives away slots even if only the replicas have their keys.
    #[error("ERR This node has restarted and a replica may have more data. Try again soon.")]
    Recovering,
    /// Not in Valkey, where the node would take back the slots from its promoted replica, without
    /// their keys.
    #[error(
        "ERR This node has just started or rejoined the majority, and may have been replaced. Try \
         again soon."
    )]
    MayBeReplaced,
    #[error(
        "ERR An unreachable standby replica may have taken over this shard. Restore the link, or \
         remove that node."
    )]
    UnheardStandby,
    /// Like `MayBeReplaced`, but lasts until the majority returns or an operator forgets the dead
    /// nodes.
    #[error(
        "ERR This node cannot reach a majority of the primaries and may have been replaced. Use \
         CLUSTER FORGET to remove nodes that are permanently down."
    )]
    NoMajority,
    #[error("ERR I'm already the owner of hash slot {0}")]
    AlreadyOwner(u16),
    #[error("ERR Target node is not a master")]
    TargetNotPrimary,
    #[error("ERR Target node is myself")]
    TargetIsMyself,
    #[error(
        "ERR Can't assign hashslot {0} to a different node while I still hold keys for this hash \
         slot."
    )]
    SlotHasKeys(u16),
    #[error("ERR Invalid config epoch specified: {0}")]
    InvalidEpoch(i64),
    #[error(
        "ERR The user can assign a config epoch only when the node does not know any other node."
    )]
    EpochWithKnownNodes,
    #[error("ERR Node config epoch is already non-zero")]
    EpochAlreadySet,
    #[error("ERR The specified node is not a master")]
    NotPrimary,
    #[error("ERR DB must be empty to perform CLUSTER FLUSHSLOTS.")]
    FlushSlotsWithKeys,
    #[error("ERR CLUSTER RESET can't be called with master nodes containing keys")]
    ResetWithKeys,
    #[error("ERR Can't replicate myself")]
    ReplicateMyself,
    #[error("ERR I can only replicate a master, not a replica.")]
    ReplicateReplica,
    #[error("ERR To set a master the node must be empty and without assigned slots.")]
    ReplicateNotEmpty,
    #[error("ERR You should send CLUSTER FAILOVER to a replica")]
    FailoverOnPrimary,
    #[error("ERR I'm a replica but my master is unknown to me")]
    PrimaryUnknown,
    #[error("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE")]
    PrimaryDown,
    /// Not in Valkey, like the following errors.
    #[error(
        "ERR This command could lose acknowledged writes, so it is not allowed with strong \
         consistency. Move slots with CLUSTER MIGRATESLOTS."
    )]
    NeedsConsensus,
    #[error(
        "ERR TAKEOVER could lose acknowledged writes, so it is not allowed with strong \
         consistency. Use CLUSTER FAILOVER FORCE or `tsubame cluster recover`."
    )]
    TakeoverNeedsConsensus,
    #[error("ERR The cluster is switching to strong consistency. Try again soon.")]
    Frozen,
}

/// The action of a CLUSTER SETSLOT command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetSlot<'a> {
    Migrating(&'a [u8]),
    Importing(&'a [u8]),
    Stable,
    Node(&'a [u8]),
}

impl Cluster {
    /// Looks up a node by an ID that a client supplied.
    pub fn lookup_node(&self, id: &[u8]) -> Result<NodeKey, AdminError> {
        let key = NodeId::parse(id).and_then(|id| self.find(&id));
        key.ok_or_else(|| AdminError::UnknownNode(String::from_utf8_lossy(id).into_owned()))
    }

    /// CLUSTER MEET: starts a handshake with the given address, unless one is in progress.
    pub fn meet(&mut self, now: Millis, ip: IpAddr, port: u16, bus_port: u16) {
        self.start_handshake(now, (ip, port, bus_port), false);
    }

    /// Updates the address of the known node that answers at the given one. Ignores any other node.
    pub fn look_up(&mut self, now: Millis, ip: IpAddr, port: u16, bus_port: u16) {
        self.start_handshake(now, (ip, port, bus_port), true);
    }

    fn start_handshake(
        &mut self,
        now: Millis,
        (ip, port, bus_port): (IpAddr, u16, u16),
        is_lookup: bool,
    ) {
        self.now = now;
        let ip = ip.to_string();
        let tls = self.settings.tls_cluster;
        let in_progress = self.nodes.values().any(|node| {
            let known_port = if tls { node.address.tls_port } else { node.address.port };
            node.has_flag(NodeFlags::HANDSHAKE)
                && node.is_lookup == is_lookup
                && node.address.ip == ip
                && (known_port, node.address.bus_port) == (port, bus_port)
        });
        if in_progress {
            return;
        }
        let (plain, tls_port) = if tls { (0, port) } else { (port, 0) };
        let mut node = self.new_handshake_node(NodeFlags::empty());
        node.flags.set(NodeFlags::MEET, !is_lookup);
        node.is_lookup = is_lookup;
        node.address = Address { ip, port: plain, tls_port, bus_port };
        let key = self.insert_node(node);
        self.connect(key);
    }

    pub fn forget(&mut self, now: Millis, id: &[u8]) -> Result<(), AdminError> {
        self.now = now;
        let known = NodeId::parse(id);
        let Some(key) = known.and_then(|id| self.find(&id)) else {
            // The node may already have been forgotten through gossip.
            let forgotten =
                known.is_some_and(|id| self.is_blacklisted(&id) || self.is_removed(&id));
            let unknown = || AdminError::UnknownNode(String::from_utf8_lossy(id).into_owned());
            return if forgotten { Ok(()) } else { Err(unknown()) };
        };
        if self.is_myself(key) {
            return Err(AdminError::ForgetMyself);
        }
        // A replica that has lost its primary and the voters could not be elected otherwise.
        let is_lost = self.is_managed() && self.node(key).is_failing();
        if self.myself().replica_of == Some(key) && !is_lost {
            return Err(AdminError::ForgetMyPrimary);
        }
        let ttl = self.settings.blacklist_ttl;
        self.forget_node(key, ttl);
        Ok(())
    }

    /// Checks that this node is a primary and that all slots are unassigned and distinct.
    pub fn check_add_slots(
        &self,
        slots: impl IntoIterator<Item = u16>,
    ) -> Result<SlotSet, AdminError> {
        if self.myself().is_replica() {
            return Err(AdminError::AddSlotsToReplica);
        }
        self.check_gossip_decides()?;
        let mut taken = SlotSet::new();
        for slot in slots {
            if self.owner(slot).is_some() {
                return Err(AdminError::SlotBusy(slot));
            }
            if !taken.insert(slot) {
                return Err(AdminError::DuplicateSlot(slot));
            }
        }
        Ok(taken)
    }

    /// Checks that all slots are assigned and distinct.
    pub fn check_del_slots(
        &self,
        slots: impl IntoIterator<Item = u16>,
    ) -> Result<SlotSet, AdminError> {
        self.check_gossip_decides()?;
        let mut dropped = SlotSet::new();
        for slot in slots {
            if self.owner(slot).is_none() {
                return Err(AdminError::SlotUnassigned(slot));
            }
            if !dropped.insert(slot) {
                return Err(AdminError::DuplicateSlot(slot));
            }
        }
        Ok(dropped)
    }

    /// CLUSTER ADDSLOTS: assigns all slots to this node, or none if there is an error. The first
    /// error in argument order is returned.
    pub fn add_slots(&mut self, slots: impl IntoIterator<Item = u16>) -> Result<(), AdminError> {
        let taken = self.check_add_slots(slots)?;
        for slot in taken.iter() {
            self.transfers.importing.remove(&slot);
            self.add_slot(self.myself, slot);
        }
        self.slots_changed();
        Ok(())
    }

    /// CLUSTER DELSLOTS: unassigns slots in this node's view, regardless of their owner.
    pub fn del_slots(&mut self, slots: impl IntoIterator<Item = u16>) -> Result<(), AdminError> {
        let dropped = self.check_del_slots(slots)?;
        for slot in dropped.iter() {
            self.transfers.importing.remove(&slot);
            self.delete_slot(slot);
        }
        self.slots_changed();
        Ok(())
    }

    /// CLUSTER FLUSHSLOTS: unassigns all slots of this node.
    pub fn flush_slots(&mut self, has_keys: bool) -> Result<(), AdminError> {
        self.check_gossip_decides()?;
        if has_keys {
            return Err(AdminError::FlushSlotsWithKeys);
        }
        self.delete_all_slots_of(self.myself);
        self.slots_changed();
        Ok(())
    }

    /// Takes slots whose owner has agreed to hand them over, and broadcasts the claim.
    pub fn claim_slots(&mut self, slots: impl IntoIterator<Item = u16>) {
        // Other nodes accept the claim only if it has the highest epoch. Because it is a new one,
        // they also elect no replica of this node that does not know of the claim.
        self.current_epoch = self.max_epoch();
        self.take_next_epoch();
        tracing::info!("New configEpoch set to {}", self.current_epoch);
        // After either timeout, a higher epoch of the source means that it has revoked the grant.
        let timeout = self.settings.manual_failover_timeout.min(self.settings.node_timeout);
        let (me, deadline) = (self.myself, self.now + timeout);
        for slot in slots {
            let source = self.owner(slot);
            self.delete_slot(slot);
            self.add_slot(me, slot);
            if let Some(source) = source {
                self.record_claim(slot, SlotHandoff { source, deadline, offset: None });
            }
        }
        self.request_claim_confirmation();
        self.request_save(true);
        self.slots_changed();
        self.deferred.broadcast_pong = true;
    }

    /// Allows another node to take these slots. Its claim will no longer be treated as stale.
    pub fn grant_slots(&mut self, slots: impl IntoIterator<Item = u16>) {
        for slot in slots {
            self.transfers.handoffs.remove(slot);
            self.transfers.granted.insert(slot);
        }
    }

    /// Returns `true` if none of these slots is still granted and waiting to be taken. They may
    /// have come back since.
    pub fn grants_completed(&self, mut slots: impl Iterator<Item = u16>) -> bool {
        slots.all(|slot| !self.transfers.granted.contains(slot))
    }

    /// Reconciles slot ownership with the slots that contain keys.
    ///
    /// Takes those that are unassigned. Returns those whose keys must be deleted, because another
    /// shard owns them and they are not being imported. `term` is that of the server's role.
    pub fn verify_slots_with_data(
        &mut self,
        populated: impl IntoIterator<Item = u16>,
        term: Option<u64>,
    ) -> SlotSet {
        let (me, mut foreign) = (self.myself, SlotSet::new());
        let populated: Vec<u16> = populated.into_iter().collect();
        let primary = Some(self.primary_of(me));
        self.data.has_shard_data = populated.iter().any(|slot| self.owner(*slot) == primary);
        if self.node(me).is_replica() || self.is_standby(term) {
            return foreign;
        }
        for slot in populated {
            match self.owner(slot) {
                Some(owner) if owner == me || self.transfers.importing.contains_key(&slot) => {}
                // With consensus, every slot has an owner, even if this node does not know it.
                None if self.is_managed() => _ = foreign.insert(slot),
                Some(_) => {
                    tracing::info!(
                        "I have keys for slot {slot}, but the slot is assigned to another node. \
                         Deleting keys in the slot."
                    );
                    foreign.insert(slot);
                }
                None => {
                    tracing::info!(
                        "I have keys for unassigned slot {slot}. Taking responsibility for it."
                    );
                    self.add_slot(me, slot);
                    self.slots_changed();
                }
            }
        }
        foreign
    }

    /// Records that our primary has taken `slots` from `source`, as logged at `offset`. If the
    /// primary fails before it announces them, this replica claims them on promotion.
    pub fn record_primary_handoff(
        &mut self,
        source: &NodeId,
        slots: impl IntoIterator<Item = u16>,
        offset: u64,
    ) {
        if !self.myself().is_replica() {
            return;
        }
        let source = self.find(source);
        let deadline = self.now + self.settings.manual_failover_timeout;
        for slot in slots {
            self.transfers.incomplete.remove(slot);
            if let Some(source) = source.filter(|source| self.owner(slot) == Some(*source)) {
                self.record_handoff(slot, SlotHandoff { source, deadline, offset: Some(offset) });
            }
        }
        self.version += 1;
    }

    /// Records a handoff unless the primary has sent a heartbeat with a later offset, which
    /// supersedes it. Returns `true` if it was recorded.
    fn record_handoff(&mut self, slot: u16, handoff: SlotHandoff) -> bool {
        let announced_offset =
            self.myself().replica_of.map_or(0, |primary| self.node(primary).repl_offset);
        let is_current =
            handoff.offset.is_none_or(|handoff_offset| announced_offset < handoff_offset);
        if is_current {
            self.transfers.handoffs.insert(slot, handoff);
        }
        is_current
    }

    /// Drops the handoffs of slots that have since moved to another shard, given that our primary
    /// claims `slots` at replication offset `offset`.
    pub(super) fn prune_handoffs(&mut self, offset: u64, slots: &SlotSet) {
        self.transfers.handoffs.retain(|slot, handoff| {
            handoff.offset.is_none_or(|handoff_offset| offset < handoff_offset)
                || slots.contains(slot)
        });
    }

    /// On promotion, claims the slots that the former primary had taken but not yet announced.
    pub(super) fn claim_pending_handoffs(&mut self) {
        let me = self.myself;
        for (slot, handoff) in std::mem::take(&mut self.transfers.handoffs).iter() {
            // After the deadline, the source may have taken the slot back.
            if self.now > handoff.deadline && !self.is_unclaimed(slot) {
                continue;
            }
            self.transfers.importing.remove(&slot);
            self.delete_slot(slot);
            self.add_slot(me, slot);
            self.transfers.handoffs.insert(slot, SlotHandoff { offset: None, ..handoff });
        }
    }

    /// Applies a CLUSTER SETSLOT that a replica received in the replication stream at `offset`.
    ///
    /// This only opens or closes the slot and records a handoff. Ownership is learned from the bus,
    /// possibly much earlier.
    pub fn apply_replicated_set_slot(&mut self, slot: u16, action: SetSlot<'_>, offset: u64) {
        if self.myself().is_primary() {
            return;
        }
        match action {
            SetSlot::Migrating(_) | SetSlot::Importing(_) => {
                _ = self.transfers.incomplete.insert(slot)
            }
            SetSlot::Stable | SetSlot::Node(_) => _ = self.transfers.incomplete.remove(slot),
        }
        let find = |id: &[u8]| NodeId::parse(id).and_then(|id| self.find(&id));
        match action {
            SetSlot::Migrating(id) => {
                _ = find(id).map(|target| self.transfers.migrating.insert(slot, target));
            }
            SetSlot::Importing(id) => {
                _ = find(id).map(|source| self.transfers.importing.insert(slot, source));
            }
            SetSlot::Stable => self.close_slot(slot),
            SetSlot::Node(id) => {
                let primary = self.myself().replica_of;
                let source = self.owner(slot).filter(|source| Some(*source) != primary);
                // The source has no keys of the slot left, so the handoff never expires.
                let handoff =
                    |source| SlotHandoff { source, deadline: Millis::MAX, offset: Some(offset) };
                if find(id) != primary {
                    self.transfers.handoffs.remove(slot);
                    self.close_slot(slot);
                } else if !source.is_some_and(|source| self.record_handoff(slot, handoff(source))) {
                    self.close_slot(slot);
                }
            }
        }
        self.slots_changed();
    }

    fn close_slot(&mut self, slot: u16) {
        self.transfers.importing.remove(&slot);
        self.transfers.migrating.remove(&slot);
    }

    pub(super) fn slots_changed(&mut self) {
        self.request_save(false);
        self.request_state_update();
    }

    /// CLUSTER BUMPEPOCH: returns the config epoch and whether it was incremented.
    pub fn bump_epoch_command(&mut self) -> (u64, bool) {
        let bumped = !self.is_managed() && self.bump_epoch();
        (self.myself().config_epoch, bumped)
    }

    /// CLUSTER SET-CONFIG-EPOCH: sets the config epoch of a node that knows no others, so that a
    /// new cluster does not have to resolve epoch collisions.
    pub fn set_config_epoch(&mut self, epoch: i64) -> Result<(), AdminError> {
        let Ok(config_epoch) = u64::try_from(epoch) else {
            return Err(AdminError::InvalidEpoch(epoch));
        };
        if self.nodes.len() > 1 {
            return Err(AdminError::EpochWithKnownNodes);
        }
        if self.myself().config_epoch != 0 {
            return Err(AdminError::EpochAlreadySet);
        }
        self.node_mut(self.myself).config_epoch = config_epoch;
        tracing::info!("configEpoch set to {config_epoch} via CLUSTER SET-CONFIG-EPOCH");
        self.current_epoch = self.current_epoch.max(config_epoch);
        self.slots_changed();
        Ok(())
    }

    /// CLUSTER RESET: forgets all nodes and slots. `hard` also resets the epochs and the node ID.
    pub fn reset(&mut self, now: Millis, hard: bool, has_keys: bool) -> Result<(), AdminError> {
        self.now = now;
        let me = self.myself;
        let was_replica = self.node(me).is_replica();
        if self.node(me).is_primary() && has_keys {
            return Err(AdminError::ResetWithKeys);
        }
        if self.is_managed() && self.node(me).is_voting() {
            return Err(AdminError::NeedsConsensus);
        }
        // With strong consistency, the other nodes never accept a removed ID again.
        let hard = hard || self.is_managed();
        self.start_observer();
        (self.authority, self.placement) = (Authority::Gossip, Placement::Fixed);
        self.set_primary_role(me);
        self.transfers.migrating.clear();
        self.transfers.importing.clear();
        self.transfers.handoffs.clear();
        for slot in 0..SLOTS {
            self.delete_slot(slot);
        }
        let others: Vec<NodeKey> = self.nodes.keys().copied().filter(|key| *key != me).collect();
        for key in others {
            self.delete_node(key);
        }
        self.blacklist.clear();
        self.removed.clear();
        self.site_role = None;
        if hard {
            self.current_epoch = 0;
            self.votes = super::vote::VoteState::default();
            self.node_mut(me).config_epoch = 0;
            let id = NodeId::random(&mut self.rng);
            self.rename_node(me, id);
            tracing::info!("Node hard reset, now I'm {id}");
            // On an existing link, a peer would attribute our next ping to the old node ID.
            let links: Vec<_> = self.links.keys().copied().collect();
            for link in links {
                self.close_link(link);
            }
        }
        if hard || was_replica {
            let shard = NodeId::random(&mut self.rng);
            self.node_mut(me).shard = shard;
        }
        self.request_save(true);
        self.request_state_update();
        Ok(())
    }

    /// Checks that this node may give slots away: it still owns them and has their keys.
    pub fn check_can_export(&self) -> Result<(), AdminError> {
        match () {
            () if self.authority == Authority::Frozen => Err(AdminError::Frozen),
            () if self.is_recovering() => Err(AdminError::Recovering),
            () => self.check_not_replaced(),
        }
    }

    /// Checks that this node cannot have been replaced without knowing it.
    fn check_not_replaced(&self) -> Result<(), AdminError> {
        match () {
            () if self.may_take_epoch() => Ok(()),
            () if self.is_isolated() => Err(AdminError::NoMajority),
            () if self.may_be_replaced() => Err(AdminError::MayBeReplaced),
            () => Err(AdminError::UnheardStandby),
        }
    }

    /// Validates a call to [`Cluster::set_slot`]. Returns the node that the action names, if any.
    pub fn check_set_slot(
        &self,
        slot: u16,
        action: SetSlot<'_>,
        keys_in_slot: usize,
    ) -> Result<Option<NodeKey>, AdminError> {
        if self.myself().is_replica() {
            return Err(AdminError::SetSlotOnReplica);
        }
        self.check_gossip_decides()?;
        let is_mine = self.owner(slot) == Some(self.myself);
        if is_mine && matches!(action, SetSlot::Migrating(_) | SetSlot::Node(_)) {
            self.check_can_export()?;
        }
        let is_importing = self.transfers.importing.contains_key(&slot);
        let is_incoming = matches!(action, SetSlot::Importing(_))
            || is_importing && matches!(action, SetSlot::Node(_));
        if is_incoming {
            self.check_not_replaced()?;
        }
        match action {
            SetSlot::Migrating(_) if !is_mine => Err(AdminError::NotOwner(slot)),
            SetSlot::Importing(_) if is_mine => Err(AdminError::AlreadyOwner(slot)),
            SetSlot::Migrating(id) | SetSlot::Importing(id) => self.slot_peer(id).map(Some),
            SetSlot::Stable => Ok(None),
            SetSlot::Node(id) => {
                let target = self.lookup_node(id)?;
                if self.node(target).is_replica() {
                    return Err(AdminError::TargetNotPrimary);
                }
                if is_mine && !self.is_myself(target) && keys_in_slot > 0 {
                    return Err(AdminError::SlotHasKeys(slot));
                }
                Ok(Some(target))
            }
        }
    }

    /// CLUSTER SETSLOT: opens, closes or assigns a slot. `keys_in_slot` is the local key count.
    pub fn set_slot(
        &mut self,
        slot: u16,
        action: SetSlot<'_>,
        keys_in_slot: usize,
    ) -> Result<(), AdminError> {
        match (action, self.check_set_slot(slot, action, keys_in_slot)?) {
            (SetSlot::Migrating(_), Some(target)) => {
                tracing::info!("Migrating slot {slot} to node {}", self.node(target));
                self.transfers.handoffs.remove(slot);
                self.transfers.migrating.insert(slot, target);
            }
            (SetSlot::Importing(_), Some(source)) => {
                tracing::info!("Importing slot {slot} from node {}", self.node(source));
                self.transfers.importing.insert(slot, source);
            }
            (SetSlot::Node(_), Some(target)) => self.assign_slot(slot, target, keys_in_slot),
            (_, _) => {
                tracing::info!("Marking slot {slot} stable");
                self.close_slot(slot);
            }
        }
        self.slots_changed();
        Ok(())
    }

    /// Looks up and validates the source or target of a slot migration.
    fn slot_peer(&self, id: &[u8]) -> Result<NodeKey, AdminError> {
        let unknown = |_| AdminError::UnknownSlotPeer(String::from_utf8_lossy(id).into_owned());
        let key = self.lookup_node(id).map_err(unknown)?;
        if self.is_myself(key) {
            return Err(AdminError::TargetIsMyself);
        }
        // If two primaries are in the same shard, one has just been replaced and does not know it
        // yet.
        if self.node(key).is_replica() || self.same_shard(key, self.myself) {
            return Err(AdminError::TargetNotPrimary);
        }
        Ok(key)
    }

    /// Tells the target of a migration that `slot` is now its own. Until it knows that, the two
    /// nodes redirect clients to each other. A heartbeat shows only that the slot was given up.
    ///
    /// The message is an UPDATE about its receiver, which Redis and Valkey never send. They ignore
    /// it, because its epoch is not newer than theirs.
    fn send_handoff(&mut self, target: NodeKey, slot: u16) {
        let Some(link) = self.node(target).link else { return };
        let mut slots = SlotSet::new();
        slots.insert(slot);
        let body = Body::Update { node: self.node(target).id, config_epoch: 0, slots };
        let message = self.build_message(body);
        self.send(link, &message);
    }

    /// Finishes the imports of those `slots` that `source` has assigned to this node. `epoch` is
    /// the current epoch of `source` when it sent the message.
    pub(super) fn handle_handoff(&mut self, source: NodeKey, epoch: u64, slots: &SlotSet) {
        // A source that has since taken the slot back has announced a higher epoch.
        if epoch < self.node(source).max_seen_epoch {
            return;
        }
        let id = self.myself().id;
        for slot in slots.iter() {
            if self.importing().get(&slot) == Some(&source) && self.owner(slot) == Some(source) {
                // If this node may not take slots now, `handle_unclaimed_slot` does so later.
                _ = self.set_slot(slot, SetSlot::Node(id.as_str().as_bytes()), 0);
            }
        }
    }

    fn assign_slot(&mut self, slot: u16, target: NodeKey, keys_in_slot: usize) {
        let me = self.myself;
        let node = self.node(target);
        tracing::info!("Assigning slot {slot} to node {node} in shard {}", node.shard);
        let was_mine = self.owner(slot) == Some(me);
        if was_mine && self.transfers.migrating.get(&slot) == Some(&target) {
            self.send_handoff(target, slot);
        }
        if keys_in_slot == 0 {
            self.transfers.migrating.remove(&slot);
        }
        self.delete_slot(slot);
        self.add_slot(target, slot);
        // Tell our replicas at once, so that they do not claim the slot after a failover.
        self.deferred.broadcast_pong |= was_mine;
        if was_mine && self.node(me).slots.is_empty() {
            let node = self.node(target);
            if self.settings.allow_replica_migration {
                tracing::info!(
                    "Lost my last slot during slot migration. Reconfiguring myself as a replica \
                     of {node} in shard {}",
                    node.shard
                );
                self.become_replica_of(target, true);
            } else {
                tracing::info!(
                    "My last slot was migrated to node {node} in shard {}. I am now an empty \
                     primary.",
                    node.shard
                );
            }
        }
        if target == me
            && let Some(source) = self.transfers.importing.remove(&slot)
        {
            // The source has no keys of the slot left, so its stale claim must never win.
            self.record_claim(slot, SlotHandoff { source, deadline: Millis::MAX, offset: None });
            self.request_claim_confirmation();
            // Other nodes accept the claim only if it has the highest epoch.
            if self.bump_epoch() {
                tracing::info!("ConfigEpoch updated after importing slot {slot}");
            }
            self.deferred.broadcast_pong = true;
        }
    }

    /// CLUSTER REPLICATE: makes this node a replica of `id`.
    pub fn replicate(&mut self, id: &[u8], has_keys: bool) -> Result<(), AdminError> {
        let primary = self.lookup_node(id)?;
        if self.is_myself(primary) {
            return Err(AdminError::ReplicateMyself);
        }
        if self.node(primary).is_replica() {
            return Err(AdminError::ReplicateReplica);
        }
        let me = self.myself();
        if me.is_primary() && (!me.slots.is_empty() || has_keys) {
            return Err(AdminError::ReplicateNotEmpty);
        }
        if me.replica_of == Some(primary) {
            return Ok(());
        }
        self.become_replica_of(primary, true);
        Ok(())
    }

    /// CLUSTER REPLICATE NO ONE: turns a replica into an empty primary in a new shard. Returns
    /// `false` if this node is not a replica.
    pub fn replicate_no_one(&mut self) -> bool {
        if self.myself().is_primary() {
            return false;
        }
        self.end_manual_failover();
        self.release_shard_channels(self.myself().replica_of);
        self.set_primary_role(self.myself);
        self.transfers.migrating.clear();
        self.transfers.importing.clear();
        self.transfers.handoffs.clear();
        let shard = NodeId::random(&mut self.rng);
        self.set_shard(self.myself, shard);
        self.slots_changed();
        self.deferred.broadcast_pong = true;
        true
    }

    /// Returns the replicas of a primary, sorted by ID.
    pub fn replicas_of(&self, id: &[u8]) -> Result<&[NodeKey], AdminError> {
        let key = self.lookup_node(id)?;
        if self.node(key).is_replica() {
            return Err(AdminError::NotPrimary);
        }
        Ok(&self.node(key).replicas)
    }

    pub fn preferred_endpoint(&self) -> EndpointType {
        self.settings.preferred_endpoint
    }
}
