//! The state that this node keeps about each node of the cluster.

use std::fmt;

use super::message::{InSyncList, NodeFlags, Ports, Predecessor};
use super::settings::{ClientAnnounce, Millis};
use super::state::Proof;
use super::{NodeId, SlotSet};

/// A key into the node table. Unlike the node ID, it does not change at the end of a handshake.
/// Keys of deleted nodes are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeKey(pub u32);

/// Identifies a bus connection. IDs are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// The address of a node. A port of 0 is disabled, and an empty `ip` is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Address {
    pub ip: String,
    pub port: u16,
    pub tls_port: u16,
    pub bus_port: u16,
}

impl Address {
    pub fn from_wire(ip: String, ports: Ports, tls_cluster: bool) -> Address {
        let (port, tls_port) =
            if tls_cluster { (ports.secondary, ports.port) } else { (ports.port, ports.secondary) };
        Address { ip, port, tls_port, bus_port: ports.bus }
    }

    pub fn ports(&self, tls_cluster: bool) -> Ports {
        let (port, secondary) =
            if tls_cluster { (self.tls_port, self.port) } else { (self.port, self.tls_port) };
        Ports { port, secondary, bus: self.bus_port }
    }

    /// Returns the port used for replication and migration.
    pub fn data_port(&self, tls_replication: bool) -> u16 {
        if tls_replication { self.tls_port } else { self.port }
    }
}

/// A report from a voting primary that it cannot reach a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailureReport {
    pub from: NodeKey,
    /// The time of the report, rounded up to the next second as a grace period for slow reporters.
    pub at: Millis,
}

/// Whether a node, as a primary, waits for its replicas before it replies to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitMode {
    /// It has sent no message since the local node started.
    Unknown,
    /// It is a Redis or Valkey server, or an earlier version.
    Unsupported,
    Async,
    Waiting,
}

impl WaitMode {
    pub(crate) fn may_wait(self) -> bool {
        matches!(self, Self::Unknown | Self::Waiting)
    }
}

/// Whether a node knows that published messages for it were dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossNotice {
    /// It has missed nothing, or has answered the ping that told it.
    Settled,
    Due,
    Sent,
}

/// A node of the cluster, as seen by this node. Times are monotonic.
#[derive(Debug, Clone)]
pub struct Node {
    pub id: NodeId,
    pub shard: NodeId,
    pub flags: NodeFlags,
    pub config_epoch: u64,
    /// The highest current epoch in this node's messages. A message with a lower one is stale.
    pub max_seen_epoch: u64,
    pub slots: SlotSet,
    /// Sorted by node ID.
    pub replicas: Vec<NodeKey>,
    /// `None` for a primary, and for a replica whose primary is unknown.
    pub replica_of: Option<NodeKey>,
    pub repl_offset: u64,
    pub address: Address,
    /// The address at which another node has answered, before it was cleared.
    pub lost_address: Option<Box<Address>>,
    pub announce: ClientAnnounce,
    /// The node has sent `announce` since the local node started.
    pub has_announced: bool,
    /// The predecessor of the local node, according to the last report of this node, if any.
    pub predecessor: Option<Option<Predecessor>>,
    /// Its last heartbeat has reported data that it is not loading.
    pub has_data: bool,
    pub created: Millis,
    /// When the outstanding ping was sent, or 0 if there is none.
    pub ping_sent: Millis,
    pub pong_received: Millis,
    /// The last heartbeat of any kind from the node itself.
    pub heartbeat_received: Millis,
    pub data_received: Millis,
    pub meet_sent: Millis,
    pub fail_time: Millis,
    pub last_connect_at: Millis,
    /// Its IP address was unreachable or belongs to another node, so the next connection attempt
    /// uses its hostname.
    pub use_hostname: bool,
    /// This handshake only looks for a known node at a new address.
    pub is_lookup: bool,
    /// On the local node: its IP address is that of an earlier run, and may have changed since.
    pub has_saved_ip: bool,
    pub inbound_closed_at: Millis,
    /// When this primary was first seen without a working replica.
    pub orphan_since: Option<Millis>,
    /// The outbound link to the node.
    pub link: Option<LinkId>,
    /// The inbound link from the node.
    pub inbound: Option<LinkId>,
    /// The log has reported that published messages for the node are dropped.
    pub is_dropping_publishes: bool,
    pub loss_notice: LossNotice,
    /// The node has sent a message on an inbound link since the local node started.
    pub has_used_inbound: bool,
    /// The last message of the node showed that it is not a Tsubame server with RPC support.
    pub is_foreign: bool,
    /// What its last message has proved.
    pub proof: Proof,
    pub wait_mode: WaitMode,
    /// The newest known list of this primary.
    pub in_sync: Option<InSyncList>,
    /// The serial number of the last list that it has sent itself, with slots that this node accepts.
    pub accepted_list_serial: u64,
    /// Its last message has said that its data rules out its election.
    pub is_unfit: bool,
    /// Set if its last heartbeat was that of a replica with `cluster-replica-no-failover`: the time
    /// from which a claim of slots cannot be an older message that this heartbeat has overtaken.
    pub passive_until: Option<Millis>,
    /// Its zone had only such replicas when another of them was first seen to have changed.
    pub was_in_passive_zone: bool,
    /// When this primary was first seen recovering from its restart.
    pub recovering_since: Option<Millis>,
    pub reports: Vec<FailureReport>,
    /// The serial number of the last heartbeat that gossiped about the node. Prevents duplicates.
    pub last_gossip_serial: u64,
}

impl Node {
    pub fn new(id: NodeId, shard: NodeId, flags: NodeFlags, now: Millis) -> Node {
        Node {
            id,
            shard,
            flags,
            config_epoch: 0,
            max_seen_epoch: 0,
            slots: SlotSet::new(),
            replicas: Vec::new(),
            replica_of: None,
            repl_offset: 0,
            address: Address::default(),
            lost_address: None,
            announce: ClientAnnounce::default(),
            has_announced: false,
            predecessor: None,
            created: now,
            ping_sent: 0,
            pong_received: 0,
            has_data: false,
            heartbeat_received: 0,
            data_received: 0,
            meet_sent: 0,
            fail_time: 0,
            last_connect_at: 0,
            use_hostname: false,
            is_lookup: false,
            has_saved_ip: false,
            inbound_closed_at: now,
            orphan_since: None,
            link: None,
            inbound: None,
            is_dropping_publishes: false,
            loss_notice: LossNotice::Settled,
            has_used_inbound: false,
            is_foreign: false,
            proof: Proof::None,
            wait_mode: WaitMode::Unknown,
            in_sync: None,
            accepted_list_serial: 0,
            is_unfit: false,
            passive_until: None,
            was_in_passive_zone: false,
            recovering_since: None,
            reports: Vec::new(),
            last_gossip_serial: 0,
        }
    }

    pub fn has_flag(&self, flags: NodeFlags) -> bool {
        self.flags.intersects(flags)
    }

    pub fn is_primary(&self) -> bool {
        self.has_flag(NodeFlags::PRIMARY)
    }

    pub fn is_replica(&self) -> bool {
        self.has_flag(NodeFlags::REPLICA)
    }

    /// Returns `true` if this node or a majority considers the node unreachable.
    pub fn is_failing(&self) -> bool {
        self.has_flag(NodeFlags::FAIL.union(NodeFlags::PFAIL))
    }

    /// Returns `true` for a primary that owns slots. Only these vote on failures and in elections.
    pub fn is_voting(&self) -> bool {
        self.is_primary() && !self.slots.is_empty()
    }

    /// Redis and Valkey cannot be told, and a node that has never answered is still joining.
    pub(crate) fn record_missed_publish(&mut self) {
        if !self.is_foreign && self.data_received != 0 {
            self.loss_notice = LossNotice::Due;
        }
    }

    /// Returns the last time at which this or another node has had a heartbeat from the node. A
    /// ping counts like a pong, so one exchange serves both ends.
    pub(crate) fn last_seen(&self) -> Millis {
        self.pong_received.max(self.heartbeat_received)
    }
}

/// Formats the node for the log: its ID, then its human-readable name or its address.
impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.address.data_port(self.address.port == 0);
        match self.announce.human_nodename.as_str() {
            "" if self.address.ip.contains(':') => {
                write!(f, "{} ([{}]:{port})", self.id, self.address.ip)
            }
            "" => write!(f, "{} ({}:{port})", self.id, self.address.ip),
            name => write!(f, "{} ({name})", self.id),
        }
    }
}
