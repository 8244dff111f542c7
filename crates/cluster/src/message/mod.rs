//! Cluster bus messages and their wire format (protocol version 1).
//!
//! ```text
//! 0     4       8    10    12    14    16        24       32      40      80
//! +-----+-------+----+-----+-----+-----+---------+--------+-------+-------+----------+
//! |RCmb |totlen |ver |port |type |count|currEpoch|cfgEpoch|offset |sender |slots 2048|
//! +-----+-------+----+-----+-----+-----+---------+--------+-------+-------+----------+
//! 2128       2168    2214   2216      2246   2248   2250   2252   2253    2256
//! +----------+-------+------+---------+------+------+------+------+-------+------
//! |replicaof |myip 46|exts  |unused 30|pport |cport |flags |state |mflags |body …
//! +----------+-------+------+---------+------+------+------+------+-------+------
//! ```
//!
//! All integers are big-endian. PUBLISH, PUBLISHSHARD and MODULE can also have a *light* header,
//! which consists of the first 16 bytes with the top bit of `type` set.
//!
//! Decoding never panics, and every length is validated before it is used. Messages are interpreted
//! in [`super::state`].

mod decode;
mod encode;
#[cfg(test)]
mod tests;

pub use decode::{DecodeError, FrameError, frame_len, peek_type};

use bitflags::bitflags;

use super::{NodeId, SlotSet};

/// Size of a full header in bytes.
pub const HEADER_LEN: usize = 2256;
/// Size of a light header in bytes. This prefix is enough to determine the length of any message.
pub const LIGHT_HEADER_LEN: usize = 16;
/// Size of a gossip entry in bytes.
pub const GOSSIP_LEN: usize = 104;

const SIGNATURE: &[u8; 4] = b"RCmb";
const VERSION: u16 = 1;
/// Set in `type` if the header is light.
const LIGHT: u16 = 0x8000;
/// The type of [`Extension::Predecessor`]. Redis and Valkey number theirs from 0.
const PREDECESSOR_EXTENSION: u16 = u16::MAX;
/// The type of [`Extension::InSync`].
const IN_SYNC_EXTENSION: u16 = u16::MAX - 1;
/// Size of an address field, including the terminating NUL.
const IP_LEN: usize = 46;

/// The type of a message. The discriminants are the wire values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u16)]
pub enum MessageType {
    Ping = 0,
    Pong = 1,
    Meet = 2,
    Fail = 3,
    Publish = 4,
    FailoverAuthRequest = 5,
    FailoverAuthAck = 6,
    Update = 7,
    MfStart = 8,
    Module = 9,
    PublishShard = 10,
}

impl MessageType {
    pub const COUNT: usize = 11;

    pub const ALL: [MessageType; MessageType::COUNT] = [
        MessageType::Ping,
        MessageType::Pong,
        MessageType::Meet,
        MessageType::Fail,
        MessageType::Publish,
        MessageType::FailoverAuthRequest,
        MessageType::FailoverAuthAck,
        MessageType::Update,
        MessageType::MfStart,
        MessageType::Module,
        MessageType::PublishShard,
    ];

    fn from_wire(kind: u16) -> Option<MessageType> {
        MessageType::ALL.get(kind as usize).copied()
    }

    /// Returns the name used in CLUSTER INFO and in the log.
    pub fn name(self) -> &'static str {
        match self {
            MessageType::Ping => "ping",
            MessageType::Pong => "pong",
            MessageType::Meet => "meet",
            MessageType::Fail => "fail",
            MessageType::Publish => "publish",
            MessageType::FailoverAuthRequest => "auth-req",
            MessageType::FailoverAuthAck => "auth-ack",
            MessageType::Update => "update",
            MessageType::MfStart => "mfstart",
            MessageType::Module => "module",
            MessageType::PublishShard => "publishshard",
        }
    }

    fn supports_light_header(self) -> bool {
        matches!(self, MessageType::Publish | MessageType::PublishShard | MessageType::Module)
    }
}

bitflags! {
    /// Node flags, as encoded in the header and in gossip entries. Unknown bits are retained.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct NodeFlags: u16 {
        const PRIMARY = 1;
        const REPLICA = 1 << 1;
        /// Possibly failing: this node cannot reach it.
        const PFAIL = 1 << 2;
        /// Failed: a majority of the primaries cannot reach it.
        const FAIL = 1 << 3;
        const MYSELF = 1 << 4;
        /// The handshake is not complete, so its real ID is unknown.
        const HANDSHAKE = 1 << 5;
        const NOADDR = 1 << 6;
        /// Send it MEET instead of PING until it replies.
        const MEET = 1 << 7;
        /// A primary that is a valid target for replica migration.
        const MIGRATE_TO = 1 << 8;
        const NOFAILOVER = 1 << 9;
        const EXTENSIONS = 1 << 10;
        const LIGHT_PUBLISH = 1 << 11;
        /// Supports light MODULE messages, and a repeated MEET from a known node.
        const LIGHT_MODULE = 1 << 12;
        /// A replica that considers its own primary failed.
        const MY_PRIMARY_FAIL = 1 << 13;
        /// It has proved a password, so only authenticated messages can be its own. A Tsubame
        /// extension, which is sent only on authenticated links.
        const PROVEN = 1 << 15;
    }
}

/// The header of a full message, which describes the sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    pub sender: NodeId,
    pub current_epoch: u64,
    /// The config epoch of the sender, or of its primary if it is a replica.
    pub config_epoch: u64,
    pub repl_offset: u64,
    /// The slots of the sender, or of its primary if it is a replica.
    pub slots: SlotSet,
    pub replica_of: Option<NodeId>,
    /// The announced IP address. If empty, the receiver uses the peer address of the connection.
    pub ip: String,
    pub ports: Ports,
    pub flags: NodeFlags,
    /// Whether the sender considers the cluster state `ok`.
    pub cluster_ok: bool,
    pub message_flags: MessageFlags,
}

/// The ports of a node in wire format. `port` is the TLS port if the bus uses TLS, and `secondary`
/// is the other client port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ports {
    pub port: u16,
    pub secondary: u16,
    pub bus: u16,
}

bitflags! {
    /// The three flag bytes at the end of the header. The low byte is the first, and the high byte
    /// is the third, which only Tsubame uses.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct MessageFlags: u16 {
        /// The primary has paused its clients for a manual failover.
        const PAUSED = 1;
        /// Requests a vote even though the primary has not failed.
        const FORCE_ACK = 1 << 1;
        /// The sender supports ping extensions, even if this message has none.
        const EXTENSIONS = 1 << 2;
        /// The sender is loading its data at startup, so its offset is meaningless. With
        /// `RECOVERING`, the offset is the end of its files. A Tsubame extension: Redis and Valkey
        /// ignore unknown flags.
        const LOADING = 1 << 7;
        /// The sender is a restarted primary that does not serve until it knows that no replica has
        /// more data. A Tsubame extension, like `LOADING`.
        const RECOVERING = 1 << 6;
        /// With `RECOVERING`: the sender restarted without any data.
        const EMPTY = 1 << 5;
        /// The sender accepts RPC connections on its bus port. A Tsubame extension.
        const RPC = 1 << 4;
        /// The sender supports [`Extension::InSync`] and the following flags.
        const IN_SYNC_LISTS = 1 << 8;
        /// As a primary, the sender does not wait for its replicas.
        const ASYNC = 1 << 9;
        /// The sender is a replica whose data rules out its election.
        const UNFIT = 1 << 10;
        /// With `FORCE_ACK`: an operator or the primary has named the sender as the successor.
        const MANUAL = 1 << 11;
        /// If the sender has a password, it can prove that on the bus.
        const PASSWORD_KEYS = 1 << 12;
        /// In a PING: the sender has dropped published messages for the receiver.
        const DROPPED_PUBLISHES = 1 << 13;
    }
}

/// A gossip entry: the sender's view of another node. Times are Unix times in seconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gossip {
    pub node: NodeId,
    pub ping_sent: u32,
    pub pong_received: u32,
    pub ip: String,
    pub ports: Ports,
    pub flags: NodeFlags,
}

/// A ping extension, with additional information about the sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extension {
    Hostname(String),
    HumanNodename(String),
    /// The sender has forgotten `node` and keeps it blacklisted for `ttl` more seconds.
    ForgottenNode {
        node: NodeId,
        ttl: u64,
    },
    ShardId(NodeId),
    ClientIpv4(String),
    ClientIpv6(String),
    ClientPort(u16),
    ClientTlsPort(u16),
    AvailabilityZone(String),
    /// The predecessor of the *receiver*, if it has one. A Tsubame extension, which is not sent to
    /// Redis or Valkey. Its data is empty, or two IDs and one byte for `has_failed`.
    Predecessor(Option<Predecessor>),
    /// The in-sync list of a primary. A Tsubame extension. Its data is the serial number, one byte
    /// for the purpose, seven unused bytes, and the IDs of the primary and of the replicas.
    InSync(InSyncList, ListPurpose),
    /// An extension of an unknown type or with invalid data.
    Unknown {
        kind: u16,
        data: Vec<u8>,
    },
}

/// The replicas that have every write that their primary has acknowledged. All others are *stale*.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InSyncList {
    pub primary: NodeId,
    /// A list with a higher number replaces this one.
    pub serial: u64,
    pub replicas: Vec<NodeId>,
}

/// Why a node sends an [`InSyncList`]. The discriminants are the wire values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListPurpose {
    Report = 0,
    /// The primary asks the receiver for a confirmation.
    Request = 1,
    /// The sender will not vote for a stale replica while a listed one can be elected.
    Confirmation = 2,
}

/// A node whose name a new, empty node has taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Predecessor {
    pub node: NodeId,
    pub shard: NodeId,
    /// It has been silent for the node timeout. Until then, it may only share the name.
    pub has_failed: bool,
}

/// The type of a heartbeat. PING, PONG and MEET have the same body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeartbeatKind {
    Ping,
    Pong,
    Meet,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    Heartbeat {
        heartbeat_kind: HeartbeatKind,
        gossip: Vec<Gossip>,
        /// Number of entries with an invalid ID. If nonzero, the sender's state is considered
        /// corrupted and `gossip` is empty.
        invalid_gossip: u16,
        extensions: Vec<Extension>,
    },
    Fail {
        node: NodeId,
    },
    Publish {
        sharded: bool,
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    FailoverAuthRequest,
    FailoverAuthAck,
    Update {
        node: NodeId,
        config_epoch: u64,
        slots: SlotSet,
    },
    MfStart,
    Module {
        id: u64,
        kind: u8,
        payload: Vec<u8>,
    },
    /// A message type from a newer version.
    Unknown(u16),
}

impl Body {
    /// Returns a heartbeat without gossip or extensions.
    pub fn heartbeat(heartbeat_kind: HeartbeatKind) -> Body {
        Body::Heartbeat {
            heartbeat_kind,
            gossip: Vec::new(),
            invalid_gossip: 0,
            extensions: Vec::new(),
        }
    }

    pub fn kind(&self) -> Option<MessageType> {
        Some(match self {
            Body::Heartbeat { heartbeat_kind: HeartbeatKind::Ping, .. } => MessageType::Ping,
            Body::Heartbeat { heartbeat_kind: HeartbeatKind::Pong, .. } => MessageType::Pong,
            Body::Heartbeat { heartbeat_kind: HeartbeatKind::Meet, .. } => MessageType::Meet,
            Body::Fail { .. } => MessageType::Fail,
            Body::Publish { sharded: false, .. } => MessageType::Publish,
            Body::Publish { sharded: true, .. } => MessageType::PublishShard,
            Body::FailoverAuthRequest => MessageType::FailoverAuthRequest,
            Body::FailoverAuthAck => MessageType::FailoverAuthAck,
            Body::Update { .. } => MessageType::Update,
            Body::MfStart => MessageType::MfStart,
            Body::Module { .. } => MessageType::Module,
            Body::Unknown(_) => return None,
        })
    }
}

/// A bus message. `header` is `None` for a light message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub header: Option<Box<Header>>,
    pub body: Body,
}
