//! The cluster protocol as a state machine without sockets, clocks or files.
//!
//! The caller owns the connections and reports each event with the current time: a link was
//! [accepted](Cluster::on_accepted), [connected](Cluster::on_connected) or
//! [closed](Cluster::on_closed), a [message](Cluster::on_message) arrived, 100 ms passed
//! ([`Cluster::tick`]), or an operator ran a command (`admin`). After one or more events,
//! [`Cluster::flush`] updates the state and returns the outputs to perform, in order. The
//! configuration is saved before any message announces it.
//!
//! Time is monotonic, and is converted to wall-clock time only for output. All randomness comes
//! from the initial seed, so runs are reproducible.
//!
//! # Invariants
//! - `slots.owners[slot] == Some(key)` if and only if `nodes[key].slots` contains `slot`.
//! - `by_id` has one entry per node, with the ID stored in `nodes`.
//! - A link refers to a node if and only if it is that node's `link` (outbound) or `inbound`.
//! - A node's `replica_of` refers to a node in the table, whose `replicas` contains that node.
//! - A node that owns slots is flagged as a primary.

mod admin;
mod admission;
mod authority;
mod claims;
mod cron;
mod election;
mod eligibility;
mod failure;
mod faults;
mod gossip;
mod handoffs;
mod health;
mod in_sync;
mod links;
mod loading;
mod log_times;
mod manual;
mod nodes;
mod observer;
mod orphans;
mod persist;
mod publish;
mod receive;
mod replacement;
mod restart;
mod site;
mod slots;
mod stats;
#[cfg(test)]
mod tests;
mod vote;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rand::{SeedableRng, rngs::StdRng};

pub use admin::{AdminError, SetSlot};
pub use admission::{Admission, Applicant, Handshake, Proof};
pub use authority::{Assignment, Authority};
pub use cron::TICK;
pub use election::ReplState;
pub use eligibility::FailoverBlocker;
pub use health::DownReason;
pub use in_sync::ReplicaLink;
pub use links::{Link, PUBLISH_OVERHEAD_BYTES, QUEUED_BYTES_MAX, QueueState};
pub use manual::FailoverMode;
pub use site::SiteRole;
pub use stats::BusStats;

use self::handoffs::{Handoffs, SlotHandoff};
use super::message::NodeFlags;
use super::node::{LinkId, Node, NodeKey};
use super::settings::{ClusterSettings, Millis};
use super::{NodeId, SLOTS, SlotSet};

/// An action for the caller of the state machine. Outputs must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write [`Cluster::nodes_conf`] to disk before performing any later output.
    Save {
        fsync: bool,
    },
    Connect {
        link: LinkId,
        ip: String,
        port: u16,
    },
    Close {
        link: LinkId,
    },
    /// Call [`Cluster::meet`] for this node if its client port needs the password of this one.
    CheckApplicant(Applicant),
    /// Send an encoded message. The bytes are shared, so a broadcast is encoded once. `is_bulk`
    /// marks published messages, which have lower priority than all others.
    Send {
        link: LinkId,
        is_bulk: bool,
        bytes: Arc<[u8]>,
    },
    /// Deliver a published message to local subscribers.
    Publish {
        sharded: bool,
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    /// Published messages have not reached this node. Its subscribers must be disconnected.
    PublishesMissed,
    /// Another shard has taken these slots from ours. Their remaining keys must be deleted.
    SlotsLost(SlotSet),
    /// These slots have changed owner or become unassigned. Subscribers to their shard channels
    /// must be notified.
    SlotsMoved(SlotSet),
    /// The server must apply the replication role returned by [`Cluster::role`].
    RoleChanged,
    /// Replies must wait for the replicas that [`Cluster::awaited_replicas`] returns.
    AwaitedReplicasChanged,
    /// Pause writes for at most `timeout_ms`, then call [`Cluster::on_writes_paused`].
    PauseWrites {
        timeout_ms: Millis,
    },
    ResumeWrites,
    /// The server must set `cluster-replica-no-failover` to match this role.
    SiteRoleChanged(SiteRole),
}

/// Changes in the offset between the wall clock and the monotonic clock up to this are ignored.
const WALL_CLOCK_TOLERANCE: Millis = 20;

/// Work that is deferred to the next [`Cluster::flush`].
#[derive(Debug, Default)]
struct DeferredActions {
    update_state: bool,
    save: bool,
    fsync: bool,
    broadcast_pong: bool,
}

/// The owners of the slots.
struct SlotTable {
    /// The owner of each slot.
    owners: Vec<Option<NodeKey>>,
    /// Slots that their owner no longer claims. A new owner is about to announce itself, so the old
    /// one must not be advertised to other nodes.
    unclaimed: SlotSet,
    /// Slots whose owner has changed since the last flush.
    moved: SlotSet,
}

/// The slots that are moving to or from this shard.
#[derive(Default)]
struct SlotTransfers {
    migrating: BTreeMap<u16, NodeKey>,
    importing: BTreeMap<u16, NodeKey>,
    /// On a replica, the slots that are open at its position in the replication stream, so that it
    /// may have only some of their keys. Unlike `migrating` and `importing`, this ignores the bus,
    /// which can be far ahead of the stream.
    incomplete: SlotSet,
    /// For each importing slot that its source no longer claims, when this was first seen.
    import_unclaimed_since: BTreeMap<u16, Millis>,
    /// Slots that this node or its primary has taken, but the cluster may not know that yet.
    handoffs: Handoffs,
    /// Slots that another shard has been allowed to take and has not taken yet.
    granted: SlotSet,
    undecided: Vec<claims::UndecidedImport>,
}

/// What this node knows about its own copy of the shard's data.
#[derive(Default)]
struct DataState {
    /// The server holds keys of this shard, even if they are stale.
    has_shard_data: bool,
    /// The last contact with a former primary of this shard, if this node had all of its data.
    former_primary_contact: Option<Millis>,
    /// The offset at which this node handed over to its current primary in a manual failover. Used
    /// until data arrives from that primary.
    handover_offset: Option<u64>,
    /// See [`Cluster::surviving_offset`].
    surviving_offset: u64,
    /// Set while this primary has restarted and may have less data than a replica.
    recovery: Option<restart::Recovery>,
    /// The recovery of a restarted primary that knows of no replica yet.
    deferred_recovery: Option<restart::Recovery>,
    /// The final replication offset, once the server is shutting down.
    shutdown_offset: Option<u64>,
}

/// What a replica knows about its primary.
#[derive(Default)]
struct PrimaryState {
    /// It restarted with less data than this replica has.
    has_lost_data: bool,
    /// It reported the cluster state `ok` in its last message.
    is_serving: bool,
    /// It has restarted and is waiting to learn whether a replica has more data.
    is_recovering: bool,
    load: loading::PrimaryLoad,
}

/// The failover in which this node takes part.
#[derive(Default)]
struct FailoverState {
    election: Option<election::Election>,
    manual: Option<manual::ManualFailover>,
    /// The config epoch with which this node claims its primary's slots once the server is
    /// promoted.
    promotion_epoch: Option<u64>,
    /// The last logged reason why this node cannot fail over.
    cant_failover_reason: Option<election::CantFailoverReason>,
    /// No automatic election starts before this time.
    held_until: Millis,
    /// No election starts until these nodes have been heard from. See [`Cluster::adopt_epoch`].
    unheard_standbys: Vec<NodeId>,
}

/// Counters and times that space out periodic work.
#[derive(Default)]
struct Pacing {
    ticks: u64,
    pings_sent: u64,
    /// The number of observers that have been started.
    observers: u64,
    /// [`Node::orphan_since`] may be set for some node.
    tracks_orphans: bool,
    /// The earliest time for the next warning about a refused node.
    next_refusal_warning: Millis,
    /// The same for a node that refuses this one.
    next_unanswered_meet_warning: Millis,
}

/// This node's view of the cluster. See the module documentation.
pub struct Cluster {
    settings: Arc<ClusterSettings>,
    rng: StdRng,
    now: Millis,
    /// Wall-clock time minus monotonic time.
    wall_clock_offset: i64,
    nodes: BTreeMap<NodeKey, Node>,
    by_id: HashMap<NodeId, NodeKey>,
    next_key: u32,
    myself: NodeKey,
    authority: Authority,
    admission: Admission,
    /// The last nodes that were refused because they cannot prove a password, oldest first.
    refused_nodes: Vec<admission::RefusedNode>,
    slots: SlotTable,
    transfers: SlotTransfers,
    current_epoch: u64,
    votes: vote::VoteState,
    health: health::Health,
    links: BTreeMap<LinkId, Link>,
    next_link: u64,
    /// Forgotten nodes, and the time in seconds until which gossip about them is ignored.
    blacklist: BTreeMap<NodeId, u64>,
    /// The nodes that were forgotten under strong consistency, oldest first.
    removed: Vec<NodeId>,
    /// The last of them whose attempt to return was logged.
    last_refused: Option<NodeId>,
    stats: BusStats,
    faults: faults::Faults,
    repl: ReplState,
    in_sync: in_sync::InSyncState,
    failover: FailoverState,
    primary: PrimaryState,
    data: DataState,
    placement: replacement::Placement,
    site_role: Option<SiteRole>,
    log_times: log_times::LogTimes,
    /// See [`Cluster::former_cluster`].
    observer: Option<Box<Cluster>>,
    pub(crate) is_observer: bool,
    pacing: Pacing,
    deferred: DeferredActions,
    outputs: Vec<Output>,
    /// Incremented on every change that is visible to clients.
    version: u64,
}

impl Cluster {
    /// Creates a new node that knows no other nodes. `seed` determines all random choices,
    /// including the node ID.
    pub fn new(settings: Arc<ClusterSettings>, seed: u64, now: Millis) -> Cluster {
        let mut cluster = Cluster::empty(settings, seed, now);
        let id = NodeId::random(&mut cluster.rng);
        let shard = NodeId::random(&mut cluster.rng);
        let myself = Node::new(id, shard, NodeFlags::MYSELF.union(NodeFlags::PRIMARY), now);
        cluster.myself = cluster.insert_node(myself);
        tracing::info!("No cluster configuration found, I'm {id}");
        cluster.apply_announce_settings(None);
        cluster.request_save(true);
        cluster
    }

    /// Creates a state without any nodes. The caller must add this node before exposing it.
    fn empty(settings: Arc<ClusterSettings>, seed: u64, now: Millis) -> Cluster {
        Cluster {
            settings,
            rng: StdRng::seed_from_u64(seed),
            now,
            wall_clock_offset: 0,
            nodes: BTreeMap::new(),
            by_id: HashMap::new(),
            next_key: 0,
            myself: NodeKey(0),
            authority: Authority::Gossip,
            admission: Admission::default(),
            refused_nodes: Vec::new(),
            slots: SlotTable {
                owners: vec![None; SLOTS as usize],
                unclaimed: SlotSet::new(),
                moved: SlotSet::new(),
            },
            transfers: SlotTransfers::default(),
            current_epoch: 0,
            votes: vote::VoteState::default(),
            health: health::Health::default(),
            links: BTreeMap::new(),
            next_link: 0,
            blacklist: BTreeMap::new(),
            removed: Vec::new(),
            last_refused: None,
            stats: BusStats::default(),
            faults: faults::Faults::default(),
            repl: ReplState {
                branch_offset: None,
                offset: 0,
                last_change: 0,
                is_primary: true,
                term: None,
                data_age: None,
                is_streaming: false,
                is_loading: false,
                is_promotable: true,
                has_aof: false,
                is_indexing: false,
                is_importing: false,
                is_stopping: false,
                stored_offset: None,
            },
            in_sync: in_sync::InSyncState::default(),
            failover: FailoverState::default(),
            primary: PrimaryState::default(),
            data: DataState::default(),
            placement: replacement::Placement::default(),
            site_role: None,
            log_times: log_times::LogTimes::default(),
            observer: None,
            is_observer: false,
            pacing: Pacing::default(),
            deferred: DeferredActions::default(),
            outputs: Vec::new(),
            version: 0,
        }
    }

    /// Records the wall-clock time that corresponds to the monotonic time `now`.
    pub fn set_wall_clock(&mut self, now: Millis, wall: Millis) {
        let offset = wall as i64 - now as i64;
        // Ignore the jitter that comes from reading the two clocks one after the other.
        if offset.abs_diff(self.wall_clock_offset) > WALL_CLOCK_TOLERANCE {
            self.wall_clock_offset = offset;
        }
    }

    /// Converts a monotonic time to wall-clock time. 0 means "never" and is returned unchanged.
    pub fn to_wall_time(&self, at: Millis) -> Millis {
        if at == 0 { 0 } else { at.saturating_add_signed(self.wall_clock_offset) }
    }

    pub fn settings(&self) -> &Arc<ClusterSettings> {
        &self.settings
    }

    pub fn myself(&self) -> &Node {
        self.node(self.myself)
    }

    pub fn my_key(&self) -> NodeKey {
        self.myself
    }

    /// Iterates over the nodes in the order in which they were discovered.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeKey, &Node)> {
        self.nodes.iter().map(|(key, node)| (*key, node))
    }

    /// Returns the node for `key`.
    ///
    /// # Panics
    /// If the node was deleted.
    pub fn node(&self, key: NodeKey) -> &Node {
        self.nodes.get(&key).expect("node key refers to a deleted node")
    }

    pub fn find(&self, id: &NodeId) -> Option<NodeKey> {
        self.by_id.get(id).copied()
    }

    pub fn owner(&self, slot: u16) -> Option<NodeKey> {
        self.slots.owners[slot as usize]
    }

    /// Returns the migrating slots and their targets.
    pub fn migrating(&self) -> &BTreeMap<u16, NodeKey> {
        &self.transfers.migrating
    }

    /// Returns the importing slots and their sources.
    pub fn importing(&self) -> &BTreeMap<u16, NodeKey> {
        &self.transfers.importing
    }

    /// Returns the slots of which this replica may have only some keys.
    pub(crate) fn incomplete_slots(&self) -> &SlotSet {
        &self.transfers.incomplete
    }

    pub fn current_epoch(&self) -> u64 {
        self.current_epoch
    }

    pub fn stats(&self) -> &BusStats {
        &self.stats
    }

    pub fn reset_stats(&mut self) {
        self.stats = BusStats::default();
    }

    /// Returns a counter that is incremented on every change that is visible to clients.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the config epoch of a node, or of its primary if it is a replica.
    pub fn epoch_of(&self, key: NodeKey) -> u64 {
        let node = self.node(key);
        node.replica_of.map_or(node.config_epoch, |primary| self.node(primary).config_epoch)
    }

    /// Returns the node at the top of the replication chain that starts at `key`.
    pub fn primary_of(&self, key: NodeKey) -> NodeKey {
        let mut top = key;
        // Stale heartbeats can also create a cycle that does not contain `key`.
        for _ in 0..self.nodes.len() {
            let Some(primary) = self.node(top).replica_of else { break };
            top = primary;
            if top == key {
                break; // During a failover, two nodes can briefly replicate each other.
            }
        }
        top
    }

    /// Returns the replication offset of a node, which may be this one.
    pub fn repl_offset_of(&self, key: NodeKey) -> u64 {
        if key == self.myself { self.data_offset() } else { self.node(key).repl_offset }
    }

    fn node_mut(&mut self, key: NodeKey) -> &mut Node {
        self.nodes.get_mut(&key).expect("node key refers to a deleted node")
    }

    fn is_myself(&self, key: NodeKey) -> bool {
        key == self.myself
    }

    fn same_shard(&self, a: NodeKey, b: NodeKey) -> bool {
        self.node(a).shard == self.node(b).shard
    }

    fn request_save(&mut self, fsync: bool) {
        self.deferred.save = true;
        self.deferred.fsync |= fsync;
        self.version += 1;
    }

    fn request_state_update(&mut self) {
        self.deferred.update_state = true;
    }

    /// Runs the deferred work and returns the outputs produced since the last call.
    pub fn flush(&mut self, now: Millis) -> Vec<Output> {
        self.now = now;
        self.check_recovery();
        self.check_manual_failover();
        self.run_election();
        self.replace_predecessor();
        self.flush_observer();
        if std::mem::take(&mut self.deferred.update_state) && !self.is_observer {
            self.update_health();
        }
        if std::mem::take(&mut self.deferred.broadcast_pong) {
            self.broadcast_pong();
        }
        let deferred = std::mem::take(&mut self.deferred);
        let mut outputs = Vec::with_capacity(self.outputs.len() + 1);
        if deferred.save {
            outputs.push(Output::Save { fsync: deferred.fsync });
        }
        outputs.append(&mut self.outputs);
        if !self.slots.moved.is_empty() {
            outputs.push(Output::SlotsMoved(std::mem::take(&mut self.slots.moved)));
        }
        outputs
    }

    /// Applies the settings if they have changed.
    pub fn set_settings(&mut self, settings: Arc<ClusterSettings>) {
        if *settings == *self.settings {
            return;
        }
        let previous = std::mem::replace(&mut self.settings, settings);
        if previous.replica_no_failover != self.settings.replica_no_failover {
            self.drop_contradicted_site_role();
        }
        self.apply_announce_settings(Some(&previous));
        self.request_state_update();
    }

    /// Updates this node's own address and flags from the settings.
    fn apply_announce_settings(&mut self, previous: Option<&ClusterSettings>) {
        let settings = self.settings.clone();
        let announce = &settings.announce;
        let or = |announced: u16, actual: u16| if announced != 0 { announced } else { actual };
        let me = self.node_mut(self.myself);
        me.address.port = or(announce.port, settings.port);
        me.address.tls_port = or(announce.tls_port, settings.tls_port);
        me.address.bus_port = or(announce.bus_port, settings.bus_listen_port().unwrap_or(0));
        me.announce = announce.client.clone();
        if !announce.ip.is_empty() {
            me.address.ip.clone_from(&announce.ip);
        } else if previous.is_some_and(|previous| !previous.announce.ip.is_empty()) {
            me.address.ip.clear(); // Learned again from the next PING or MEET.
        }
        let supported = NodeFlags::EXTENSIONS.union(NodeFlags::LIGHT_PUBLISH);
        me.flags.set(supported.union(NodeFlags::LIGHT_MODULE), true);
        me.flags.set(NodeFlags::NOFAILOVER, settings.replica_no_failover);
        self.request_save(false);
    }
}
