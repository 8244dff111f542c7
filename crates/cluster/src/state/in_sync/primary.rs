//! Decides which replicas the replies of this primary wait for.
//!
//! # Invariant
//! Replies wait for every replica in the last list that a majority has confirmed, and in every
//! later list.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::NodeId;
use crate::message::{HeartbeatKind, InSyncList, ListPurpose, NodeFlags};
use crate::node::NodeKey;
use crate::state::handoffs::{Handoffs, SlotHandoff};
use crate::state::{Cluster, Output};

// Times are counted in ticks, so that a pause of this process does not count against a replica.

/// A replica is given up after this long without progress, or without a link.
const STALL_TICKS_MAX: u32 = 10;
/// A replica acknowledges once a second even without writes.
const SILENT_TICKS_MAX: u32 = 30;
/// Replies begin to wait for a replica that lags by at most this. Under load, it would never catch
/// up otherwise.
const JOIN_LAG_TICKS: usize = 5;
const TICKS_PER_REQUEST: u64 = 2;

/// With fewer primaries, no majority can replace a primary that is cut off.
const VOTERS_MIN: usize = 3;

/// A replication link on which a replica acknowledges what it receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaLink {
    pub node: NodeId,
    /// The offset up to which the replica has received the log.
    pub received: u64,
    /// The number of acknowledgements on this link.
    pub acks: u64,
}

/// The time in which this node is a primary that waits for its replicas.
#[derive(Debug, Default)]
pub(super) struct Term {
    replicas: BTreeMap<NodeId, Replica>,
    /// The voters that have confirmed the list of this node. `None` before the first list.
    confirmed_by: Option<BTreeSet<NodeKey>>,
    /// The replicas in the last list that a majority has confirmed.
    confirmed: Vec<NodeId>,
    /// A majority has yet to confirm the list.
    is_pending: bool,
    /// The slots that this node has taken since a majority last confirmed a list.
    claims: Handoffs,
    /// The end of the log at the last ticks, oldest first.
    recent_offsets: VecDeque<u64>,
}

#[derive(Debug, Default)]
struct Replica {
    phase: Phase,
    /// The last state of its link. It is kept after the link has closed.
    link: Option<ReplicaLink>,
    is_linked: bool,
    stalled_ticks: u32,
    silent_ticks: u32,
}

/// Replies wait for a replica in every phase but `Stale`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Stale,
    /// It has every acknowledged write once it has reached `required`: the end of the log at some
    /// time after replies began to wait for it.
    Joining {
        required: Option<u64>,
    },
    InSync,
    /// It is not in the list, but a majority has yet to confirm that.
    Leaving,
}

impl Replica {
    fn received(&self) -> Option<u64> {
        self.link.map(|link| link.received)
    }

    fn record_link(&mut self, link: Option<ReplicaLink>) {
        self.is_linked = link.is_some();
        let Some(link) = link else { return };
        let old = self.link.replace(link);
        if old.is_none_or(|old| old.received != link.received) {
            self.stalled_ticks = 0;
        }
        if old.is_none_or(|old| old.acks != link.acks) {
            self.silent_ticks = 0;
        }
    }

    /// Returns why replies should stop waiting for this replica, given the end of the log.
    fn failure(&self, offset: u64) -> Option<&'static str> {
        if self.is_linked {
            let is_silent =
                self.stalled_ticks >= STALL_TICKS_MAX || self.silent_ticks >= SILENT_TICKS_MAX;
            return is_silent.then_some("it does not acknowledge the replication stream");
        }
        let delays_writes = self.received().is_some_and(|received| received < offset);
        (delays_writes || self.silent_ticks >= STALL_TICKS_MAX).then_some("it is not connected")
    }
}

impl Term {
    fn members(&self, is_wanted: impl Fn(Phase) -> bool) -> Vec<NodeId> {
        let replicas = self.replicas.iter().filter(|(_, replica)| is_wanted(replica.phase));
        replicas.map(|(id, _)| *id).collect()
    }
}

impl Cluster {
    /// Returns the replicas that must have a write before its reply is sent. `None` if this node is
    /// no primary: replies that are still held must then stay so until the server is demoted.
    pub fn awaited_replicas(&self) -> Option<Vec<NodeId>> {
        let awaited = self.in_sync.term.as_ref().map(|it| it.members(|it| it != Phase::Stale));
        self.myself().is_primary().then(|| awaited.unwrap_or_default())
    }

    /// Returns the replicas that a majority knows to have every acknowledged write. `None` unless
    /// this node is a primary that waits for its replicas.
    pub fn in_sync_replicas(&self) -> Option<Vec<NodeId>> {
        let term = self.in_sync.term.as_ref()?;
        let mut replicas = term.members(|phase| phase == Phase::InSync);
        replicas.retain(|id| term.confirmed.contains(id));
        Some(replicas)
    }

    /// Records the state of the replication links, and updates the list. The caller has performed
    /// all earlier outputs, and has read the [`crate::state::ReplState`] since.
    pub fn set_replica_links(&mut self, links: &[ReplicaLink]) {
        self.announce_in_sync_flags();
        // Replies begin to wait for the replicas of a new term only after this call.
        if self.update_term() || self.is_recovering() {
            return;
        }
        let Some(mut term) = self.in_sync.term.take() else { return };
        let awaited = term.members(|phase| phase != Phase::Stale);
        for link in links {
            term.replicas.entry(link.node).or_default();
        }
        let recent_offset = term.recent_offsets.front().copied().unwrap_or(self.repl.offset);
        let mut has_changed = false;
        for (id, replica) in &mut term.replicas {
            // A replica that has reconnected can still have its former link.
            replica.record_link(links.iter().rfind(|link| link.node == *id).copied());
            let phase = self.next_phase(id, replica, recent_offset);
            has_changed |=
                phase != replica.phase && matches!(phase, Phase::InSync | Phase::Leaving);
            replica.phase = phase;
        }
        term.replicas.retain(|_, replica| replica.is_linked || replica.phase != Phase::Stale);
        if term.members(|phase| phase != Phase::Stale) != awaited {
            self.outputs.push(Output::AwaitedReplicasChanged);
        }
        // Without a list, the voters cannot tell that a replica is stale.
        let needs_first_list = term.confirmed_by.is_none()
            && !self.myself().replicas.is_empty()
            && term.replicas.values().all(|replica| replica.phase == Phase::Stale);
        self.in_sync.term = Some(term);
        if has_changed || needs_first_list {
            self.propose_list(0);
        }
    }

    /// Starts or ends the term if that is due, and returns `true` if so.
    pub(in crate::state) fn update_term(&mut self) -> bool {
        let is_due =
            self.myself().is_primary() && self.waits_for_replicas() && !self.repl.is_loading;
        if is_due == self.in_sync.term.is_some() {
            return false;
        }
        // Any other node of the shard can be elected until a majority has the first list.
        let peers = self.shard_peers().filter(|(_, node)| !node.has_flag(NodeFlags::NOFAILOVER));
        let joining = || Replica { phase: Phase::Joining { required: None }, ..Replica::default() };
        let replicas = peers.map(|(_, node)| (node.id, joining())).collect();
        self.in_sync.term = is_due.then(|| Term { replicas, ..Term::default() });
        if !is_due {
            self.node_mut(self.myself).in_sync = None;
        }
        self.outputs.push(Output::AwaitedReplicasChanged);
        true
    }

    fn next_phase(&self, id: &NodeId, replica: &Replica, recent_offset: u64) -> Phase {
        let Some(node) = self.find(id).map(|key| self.node(key)) else {
            return if replica.phase == Phase::Stale { Phase::Stale } else { Phase::Leaving };
        };
        let failure = match () {
            () if node.has_flag(NodeFlags::NOFAILOVER) => Some("it may not be promoted"),
            () if node.is_failing() && !replica.is_linked => Some("it is unreachable"),
            () => replica.failure(self.repl.offset),
        };
        let has_reached = |offset| replica.is_linked && replica.received() >= Some(offset);
        match (replica.phase, failure) {
            (Phase::Stale | Phase::Leaving, None) if has_reached(recent_offset) => {
                Phase::Joining { required: None }
            }
            (phase @ (Phase::Stale | Phase::Leaving), _) => phase,
            // The links of a server that is stopping close, although its replicas have everything.
            (phase, Some(_)) if self.repl.is_stopping => phase,
            (_, Some(reason)) if replica.is_linked => {
                tracing::warn!("Replica {node} is no longer in sync: {reason}");
                Phase::Leaving
            }
            (_, Some(reason)) => {
                tracing::info!("Replica {node} is not in sync: {reason}");
                Phase::Leaving
            }
            (Phase::Joining { required }, None) => match required.unwrap_or(self.repl.offset) {
                required if has_reached(required) => {
                    tracing::info!("Replica {node} is in sync");
                    Phase::InSync
                }
                required => Phase::Joining { required: Some(required) },
            },
            (Phase::InSync, None) => Phase::InSync,
        }
    }

    /// Advances the timers of the replicas, and repeats the request for confirmations.
    pub(in crate::state) fn tick_in_sync(&mut self) {
        // A primary that is recovering accepts no replica.
        let is_recovering = self.is_recovering();
        let Some(term) = self.in_sync.term.as_mut().filter(|_| !is_recovering) else { return };
        let previous_offset = term.recent_offsets.back().copied();
        for replica in term.replicas.values_mut() {
            replica.silent_ticks = replica.silent_ticks.saturating_add(1);
            replica.stalled_ticks = match replica.received() < previous_offset {
                true => replica.stalled_ticks.saturating_add(1),
                false => 0,
            };
        }
        if term.recent_offsets.len() == JOIN_LAG_TICKS {
            term.recent_offsets.pop_front();
        }
        term.recent_offsets.push_back(self.repl.offset);
        // The number of voters may have changed.
        self.check_confirmations();
        if self.pacing.ticks.is_multiple_of(TICKS_PER_REQUEST) {
            let voters = self.nodes().filter(|(key, _)| self.needs_confirmation_of(*key));
            let links = voters.flat_map(|(_, node)| [node.link, node.inbound]).flatten();
            for link in links.collect::<Vec<_>>() {
                self.send_heartbeat(link, HeartbeatKind::Pong);
            }
        }
    }

    /// Announces the replicas that are in sync, with a serial number above `serial_min`.
    fn propose_list(&mut self, serial_min: u64) {
        let previous = self.myself().in_sync.as_ref().map_or(0, |list| list.serial);
        // The clock orders the lists of this run after those of earlier runs.
        let serial = previous.max(serial_min).saturating_add(1).max(self.to_wall_time(self.now));
        let primary = self.myself().id;
        let Some(term) = &mut self.in_sync.term else { return };
        term.confirmed_by = Some(BTreeSet::new());
        term.is_pending = true;
        let replicas = term.members(|phase| phase == Phase::InSync);
        self.node_mut(self.myself).in_sync = Some(InSyncList { primary, serial, replicas });
        self.deferred.broadcast_pong = true;
        self.check_confirmations();
    }

    /// Repeats the list under a new serial number. A voter that confirms it has seen the slots too.
    pub(in crate::state) fn request_claim_confirmation(&mut self) {
        if self.has_unconfirmed_claims() {
            self.propose_list(0);
        }
    }

    pub(in crate::state) fn has_unconfirmed_claims(&self) -> bool {
        self.in_sync.term.as_ref().is_some_and(|term| !term.claims.is_empty())
    }

    pub(in crate::state) fn unconfirmed_claim(&self, slot: u16) -> Option<SlotHandoff> {
        self.in_sync.term.as_ref()?.claims.get(slot).copied()
    }

    /// Returns `None` unless this node waits for its replicas.
    pub(in crate::state) fn unconfirmed_claims_mut(&mut self) -> Option<&mut Handoffs> {
        self.in_sync.term.as_mut().map(|term| &mut term.claims)
    }

    pub(super) fn has_proposed_list(&self) -> bool {
        self.in_sync.term.as_ref().is_some_and(|term| term.confirmed_by.is_some())
    }

    pub(super) fn needs_confirmation_of(&self, key: NodeKey) -> bool {
        let pending = self.in_sync.term.as_ref().filter(|term| term.is_pending);
        let confirmed_by = pending.and_then(|term| term.confirmed_by.as_ref());
        confirmed_by.is_some_and(|voters| !voters.contains(&key))
            && self.node(key).is_voting()
            && !self.is_myself(key)
    }

    /// Handles the list that `sender` has of this node.
    pub(super) fn handle_own_list(
        &mut self,
        sender: NodeKey,
        list: &InSyncList,
        purpose: ListPurpose,
    ) {
        let own = self.myself().in_sync.as_ref();
        if own != Some(list) {
            // The clock has gone back since an earlier run.
            if own.is_none_or(|own| own.serial <= list.serial) {
                self.propose_list(list.serial);
            }
        } else if purpose == ListPurpose::Confirmation
            && let Some(voters) = self.in_sync.term.as_mut().and_then(|it| it.confirmed_by.as_mut())
        {
            voters.insert(sender);
            self.check_confirmations();
        }
    }

    /// Returns `true` if a list needs the confirmation of a majority, which therefore knows it.
    pub(in crate::state) fn confirms_lists(&self) -> bool {
        self.nodes.values().filter(|node| node.is_voting()).count() >= VOTERS_MIN
    }

    /// Stops waiting for the replicas that have left the list, once a majority has confirmed it.
    fn check_confirmations(&mut self) {
        if self.in_sync.term.as_ref().is_none_or(|term| !term.is_pending) {
            return;
        }
        let voters = self.nodes().filter(|(_, node)| node.is_voting());
        let confirming = voters.filter(|(key, _)| !self.needs_confirmation_of(*key)).count();
        if self.confirms_lists() && confirming < self.quorum() {
            return;
        }
        let confirmed = self.myself().in_sync.as_ref().map(|list| list.replicas.clone());
        let Some(term) = &mut self.in_sync.term else { return };
        term.is_pending = false;
        term.claims.clear();
        term.confirmed = confirmed.unwrap_or_default();
        for replica in term.replicas.values_mut().filter(|it| it.phase == Phase::Leaving) {
            replica.phase = Phase::Stale;
        }
        self.outputs.push(Output::AwaitedReplicasChanged);
    }
}
