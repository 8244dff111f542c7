//! The cluster as this node sees it: a state machine without sockets, clocks or files.
//!
//! Somebody else keeps the connections and calls in with what happened and when: a link was
//! [accepted](Cluster::accepted), [connected](Cluster::connected) or [closed](Cluster::closed), a
//! [message](Cluster::received) came, a tenth of a second passed ([`Cluster::tick`]), an operator
//! gave a command (`admin`). After one or several of these, [`Cluster::flush`] brings the state up
//! to date and hands out what is to be done, in order: save the configuration before any message
//! that tells others of it. Time is told by a clock that nobody sets; what others read of times is the wall's. Randomness comes from the seed given at the start, so a run can be
//! repeated.
//!
//! # Invariants
//! - `owners[slot] == Some(key)` exactly where `nodes[key].slots` contains `slot`.
//! - `by_id` has one entry per node; the ids are those in `nodes`.
//! - A link with a node is that node's `link` (outbound) or `inbound`, and the reverse.
//! - `replica_of` of a node names a node of the table, whose `replicas` names it.
//! - A node that owns slots is a primary in our eyes.

mod admin;
mod cron;
mod election;
mod failure;
mod faults;
mod gossip;
mod health;
mod links;
mod manual;
mod nodes;
mod orphans;
mod persist;
mod publish;
mod receive;
mod restart;
mod slots;
mod stats;
#[cfg(test)]
mod tests;
mod vote;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rand::{SeedableRng, rngs::StdRng};

pub use admin::{AdminError, SetSlot};
pub use cron::TICK;
pub use election::{Engine, Role};
pub use health::DownReason;
pub use links::{CROWD_BYTES, Link};
pub use manual::FailoverOrder;
pub use stats::BusStats;

use super::message::NodeFlags;
use super::node::{LinkId, Node, NodeKey};
use super::settings::{ClusterSettings, Millis};
use super::{NodeId, SLOTS, SlotSet};

/// What the caller of the state machine has to do, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write [`Cluster::nodes_conf`] to disk before anything that follows.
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
    /// Bytes are shared: a broadcast encodes once. What clients publish is `bulk`, and never keeps anything else
    /// waiting.
    Send {
        link: LinkId,
        is_bulk: bool,
        bytes: Arc<[u8]>,
    },
    /// Deliver to the subscribers of this node.
    Publish {
        sharded: bool,
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    /// These slots of our shard went to another: keys still in them are to be deleted.
    SlotsLost(SlotSet),
    /// These slots have another owner, or none: who listens to their shard channels is to be told.
    SlotsMoved(SlotSet),
    /// The engine has to follow somebody else, or nobody: see [`Cluster::role`].
    Role,
    /// The engine is to hold writes back, for so long at the most, and to say when it does:
    /// [`Cluster::writes_are_held`].
    HoldWrites {
        most: Millis,
    },
    ReleaseWrites,
}

/// The wall clock and the other one may differ by so much more or less than before without anybody having set it.
const WALL_TOLERANCE: Millis = 20;

/// What has to be done before the caller goes back to sleep.
#[derive(Debug, Default)]
struct Todo {
    update_state: bool,
    save: bool,
    fsync: bool,
    broadcast_pong: bool,
}

/// A slot that its owner has agreed to give away.
#[derive(Debug, Clone, Copy)]
struct Promise {
    source: NodeKey,
    /// Until when he waits for somebody to serve it.
    until: Millis,
    /// Where the log says so that this node follows. It may come late, when the slot has gone on.
    offset: Option<u64>,
}

pub struct Cluster {
    settings: Arc<ClusterSettings>,
    rng: StdRng,
    now: Millis,
    /// How far the wall clock is ahead of `now`.
    wall_ahead: i64,
    nodes: BTreeMap<NodeKey, Node>,
    by_id: HashMap<NodeId, NodeKey>,
    next_key: u32,
    myself: NodeKey,
    /// Who serves each slot.
    owners: Vec<Option<NodeKey>>,
    /// Slots whose owner has stopped to claim them: a new owner is about to show up, and nobody
    /// may be told of the old one.
    unclaimed: SlotSet,
    /// Slots whose owner has changed since the last flush.
    moved: SlotSet,
    migrating: BTreeMap<u16, NodeKey>,
    importing: BTreeMap<u16, NodeKey>,
    /// Since when the source of a slot that is open here has stopped to claim it.
    given_up: BTreeMap<u16, Millis>,
    /// Slots that this node or its primary has taken while the cluster may not know it yet.
    promised: BTreeMap<u16, Promise>,
    /// Slots that another shard may take at any moment, and has not yet.
    granted: SlotSet,
    current_epoch: u64,
    votes: vote::Votes,
    health: health::Health,
    links: BTreeMap<LinkId, Link>,
    next_link: u64,
    /// Forgotten nodes, and the second until which gossip does not bring them back.
    blacklist: BTreeMap<NodeId, u64>,
    stats: BusStats,
    faults: faults::Faults,
    /// When a former primary of this shard was last heard, if the engine has had all of its data.
    former_heard: Option<Millis>,
    /// The log that our primary had when this node gave way to it, as long as nothing has come from it.
    handed_over: Option<u64>,
    engine: Engine,
    election: Option<election::Election>,
    /// Set while this primary has restarted and may have less data than a replica.
    recovery: Option<restart::Recovery>,
    /// The final replication offset, once the server is shutting down.
    shutdown_offset: Option<u64>,
    /// Our primary restarted with less data than this replica has.
    primary_lost_data: bool,
    /// Our primary reported the cluster state `ok` in its last message.
    is_primary_serving: bool,
    /// Our primary has restarted, and waits to learn whether a replica has more data.
    is_primary_recovering: bool,
    /// The engine holds keys of this shard, of whatever age.
    has_shard_data: bool,
    /// The epoch in which this node takes over, once its engine leads.
    promotion: Option<u64>,
    /// What was last logged to keep this node from taking over.
    waits_for: Option<election::Waiting>,
    manual_failover: Option<manual::ManualFailover>,
    ticks: u64,
    pings_sent: u64,
    todo: Todo,
    outputs: Vec<Output>,
    /// Grows whenever something changed that clients are told about.
    version: u64,
}

impl Cluster {
    /// A node that knows nobody yet. `seed` feeds all its random choices, its id included.
    pub fn new(settings: Arc<ClusterSettings>, seed: u64, now: Millis) -> Cluster {
        let mut cluster = Cluster::empty(settings, seed, now);
        let id = NodeId::random(&mut cluster.rng);
        let shard = NodeId::random(&mut cluster.rng);
        let myself = Node::new(id, shard, NodeFlags::MYSELF.or(NodeFlags::PRIMARY), now);
        cluster.myself = cluster.insert_node(myself);
        tracing::info!("No cluster configuration found, I'm {id}");
        cluster.announce_settings(None);
        cluster.save(true);
        cluster
    }

    /// No nodes at all, which no caller outside may see.
    fn empty(settings: Arc<ClusterSettings>, seed: u64, now: Millis) -> Cluster {
        Cluster {
            settings,
            rng: StdRng::seed_from_u64(seed),
            now,
            wall_ahead: 0,
            nodes: BTreeMap::new(),
            by_id: HashMap::new(),
            next_key: 0,
            myself: NodeKey(0),
            owners: vec![None; SLOTS as usize],
            unclaimed: SlotSet::new(),
            moved: SlotSet::new(),
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            given_up: BTreeMap::new(),
            promised: BTreeMap::new(),
            granted: SlotSet::new(),
            current_epoch: 0,
            votes: vote::Votes::default(),
            health: health::Health::default(),
            links: BTreeMap::new(),
            next_link: 0,
            blacklist: BTreeMap::new(),
            stats: BusStats::default(),
            faults: faults::Faults::default(),
            former_heard: None,
            handed_over: None,
            engine: Engine {
                branch_offset: None,
                offset: 0,
                last_change: 0,
                leads: true,
                data_age: None,
                is_fed: false,
                is_loading: false,
                is_promotable: true,
                has_aof: false,
            },
            election: None,
            recovery: None,
            shutdown_offset: None,
            primary_lost_data: false,
            is_primary_serving: false,
            is_primary_recovering: false,
            has_shard_data: false,
            promotion: None,
            waits_for: None,
            manual_failover: None,
            ticks: 0,
            pings_sent: 0,
            todo: Todo::default(),
            outputs: Vec::new(),
            version: 0,
        }
    }

    /// Takes what the wall clock shows at `now`.
    pub fn set_wall_clock(&mut self, now: Millis, wall: Millis) {
        let ahead = wall as i64 - now as i64;
        // That two clocks are not read at once is no difference.
        if ahead.abs_diff(self.wall_ahead) > WALL_TOLERANCE {
            self.wall_ahead = ahead;
        }
    }

    /// What the wall clock showed at a time; 0, which is no time, stays that.
    pub fn on_wall(&self, at: Millis) -> Millis {
        if at == 0 { 0 } else { at.saturating_add_signed(self.wall_ahead) }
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

    /// The nodes in the order in which they came to be known.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeKey, &Node)> {
        self.nodes.iter().map(|(key, node)| (*key, node))
    }

    /// # Panics
    /// If the node was deleted.
    pub fn node(&self, key: NodeKey) -> &Node {
        self.nodes.get(&key).expect("keys of deleted nodes are not kept")
    }

    pub fn find(&self, id: &NodeId) -> Option<NodeKey> {
        self.by_id.get(id).copied()
    }

    pub fn owner(&self, slot: u16) -> Option<NodeKey> {
        self.owners[slot as usize]
    }

    /// The slots being handed over, and to whom.
    pub fn migrating(&self) -> &BTreeMap<u16, NodeKey> {
        &self.migrating
    }

    /// The slots being taken over, and from whom.
    pub fn importing(&self) -> &BTreeMap<u16, NodeKey> {
        &self.importing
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

    /// See the field.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The config epoch of a node, or of its primary if it is a replica.
    pub fn epoch_of(&self, key: NodeKey) -> u64 {
        let node = self.node(key);
        node.replica_of.map_or(node.config_epoch, |primary| self.node(primary).config_epoch)
    }

    /// The node at the top of the chain of primaries that begins at `key`.
    pub fn primary_of(&self, key: NodeKey) -> NodeKey {
        let mut top = key;
        while let Some(primary) = self.node(top).replica_of {
            top = primary;
            if top == key {
                break; // Two nodes that each follow the other, for a moment of a failover.
            }
        }
        top
    }

    /// The offset of a node, this one included.
    pub fn repl_offset_of(&self, key: NodeKey) -> u64 {
        if key == self.myself { self.data_offset() } else { self.node(key).repl_offset }
    }

    fn node_mut(&mut self, key: NodeKey) -> &mut Node {
        self.nodes.get_mut(&key).expect("keys of deleted nodes are not kept")
    }

    fn is_me(&self, key: NodeKey) -> bool {
        key == self.myself
    }

    fn same_shard(&self, a: NodeKey, b: NodeKey) -> bool {
        self.node(a).shard == self.node(b).shard
    }

    fn save(&mut self, fsync: bool) {
        self.todo.save = true;
        self.todo.fsync |= fsync;
        self.version += 1;
    }

    fn update_state_soon(&mut self) {
        self.todo.update_state = true;
    }

    /// Brings the state up to date after the inputs since the last call and returns what is to be
    /// done.
    pub fn flush(&mut self, now: Millis) -> Vec<Output> {
        self.now = now;
        self.check_recovery();
        self.watch_manual_failover();
        self.run_election();
        if std::mem::take(&mut self.todo.update_state) {
            self.update_health();
        }
        if std::mem::take(&mut self.todo.broadcast_pong) {
            self.broadcast_pong();
        }
        let todo = std::mem::take(&mut self.todo);
        let mut outputs = Vec::with_capacity(self.outputs.len() + 1);
        if todo.save {
            outputs.push(Output::Save { fsync: todo.fsync });
        }
        outputs.append(&mut self.outputs);
        if !self.moved.is_empty() {
            outputs.push(Output::SlotsMoved(std::mem::take(&mut self.moved)));
        }
        outputs
    }

    /// Takes settings that may have changed.
    pub fn set_settings(&mut self, settings: Arc<ClusterSettings>) {
        if *settings == *self.settings {
            return;
        }
        let before = std::mem::replace(&mut self.settings, settings);
        self.announce_settings(Some(&before));
        self.update_state_soon();
    }

    /// Makes what this node says of itself follow the settings.
    fn announce_settings(&mut self, before: Option<&ClusterSettings>) {
        let settings = self.settings.clone();
        let announce = &settings.announce;
        let or = |announced: u16, real: u16| if announced != 0 { announced } else { real };
        let me = self.node_mut(self.myself);
        me.address.port = or(announce.port, settings.port);
        me.address.tls_port = or(announce.tls_port, settings.tls_port);
        me.address.bus_port = or(announce.bus_port, settings.bus_listen_port().unwrap_or(0));
        me.announce = announce.client.clone();
        if !announce.ip.is_empty() {
            me.address.ip.clone_from(&announce.ip);
        } else if before.is_some_and(|before| !before.announce.ip.is_empty()) {
            me.address.ip.clear(); // The next ping or MEET finds it out.
        }
        let understood = NodeFlags::EXTENSIONS.or(NodeFlags::LIGHT_PUBLISH);
        me.flags.set(understood.or(NodeFlags::LIGHT_MODULE), true);
        me.flags.set(NodeFlags::NOFAILOVER, settings.replica_no_failover);
        self.save(false);
    }
}
