//! The messages that workers receive in their mailboxes.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;

use tsubame_acl::{Account, Credential};
use tsubame_base::protocol::RespVersion;
use tsubame_base::shard::{BlockHandle, Mailbox};

/// The mailbox of a worker.
pub type WorkerMailbox = Mailbox<Message, mio::Waker>;

/// Identifies a connection by its worker and its client ID. Lists of recipients are in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId {
    pub worker: u16,
    pub client: u64,
}

/// The client state that determines how push messages are encoded for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PushMode {
    pub version: RespVersion,
    /// The client has Pub/Sub subscriptions.
    pub is_subscribed: bool,
}

/// An out-of-band message for clients, encoded in both protocol versions.
#[derive(Debug, Clone)]
pub struct PushMessage {
    resp2: Arc<[u8]>,
    resp3: Arc<[u8]>,
    /// In RESP2, only a subscribed client can tell this message from a reply, so other RESP2
    /// clients do not get it.
    is_channel_message: bool,
}

impl PushMessage {
    /// Creates a message that every recipient gets, in its protocol version.
    pub fn new(resp2: Arc<[u8]>, resp3: Arc<[u8]>) -> Self {
        Self { resp2, resp3, is_channel_message: false }
    }

    /// Creates a message whose RESP2 form is a channel message, and so is sent only to subscribed
    /// clients.
    pub fn channel_message(resp2: Arc<[u8]>, resp3: Arc<[u8]>) -> Self {
        Self { resp2, resp3, is_channel_message: true }
    }

    /// Creates a message that RESP2 clients do not get.
    pub fn resp3_only(resp3: Arc<[u8]>) -> Self {
        Self::new(Arc::default(), resp3)
    }

    /// Returns the bytes to send to a client, which may be empty.
    pub fn encoded_for(&self, mode: PushMode) -> &[u8] {
        match mode.version {
            RespVersion::Resp3 => &self.resp3,
            RespVersion::Resp2 if self.is_channel_message && !mode.is_subscribed => &[],
            RespVersion::Resp2 => &self.resp2,
        }
    }

    /// Returns the size that counts towards a recipient's output limit while the message is
    /// pending, regardless of its protocol.
    pub fn accounted_bytes(&self) -> usize {
        self.resp2.len().max(self.resp3.len())
    }
}

/// A client that has authenticated on the admin port, and whose commands are relayed through an
/// internal socket.
#[derive(Debug, Clone)]
pub struct RelayedClient {
    pub addr: SocketAddr,
    /// The local address of its original connection.
    pub laddr: SocketAddr,
    pub account: Arc<Account>,
    pub credential: Credential,
}

/// A message for a worker.
#[derive(Debug)]
pub enum Message {
    /// A new connection that another worker has accepted.
    Accepted(tsubame_transport::socket::Socket),
    /// An internal connection that carries the commands of an admin port client.
    Relayed(tsubame_transport::socket::Socket, Box<(RelayedClient, Arc<super::Relay>)>),
    /// A `net::Conn` that migrates from another worker.
    Migrated(Box<dyn Any + Send>),
    /// Retry the waiting connections, tasks and transactions, except connections in the lock table:
    /// a latch may have been released, a thread may have finished, or a pause may have ended.
    Retry,
    /// Retry a connection that is waiting in the lock table.
    Wake(ConnId),
    /// The worker that holds the barrier requests help with a `dispatch::ParallelReplay`.
    HelpReplay(Arc<dyn Any + Send + Sync>),
    /// The result of an attempt to serve a blocked client. `served` holds the reply and the log
    /// offset after its command. It is `None` if the attempt failed and the wait was cancelled in
    /// the meantime.
    ServeResult { conn: ConnId, handle: Arc<BlockHandle>, served: Option<(Vec<u8>, u64)> },
    /// `CLIENT UNBLOCK`: end the wait as if it had timed out, or with an error.
    Unblock { conn: ConnId, error: bool },
    /// A push message for connections of this worker, sorted by client ID.
    Push { to: Vec<ConnId>, push: PushMessage },
    /// Close the connection. With `after_reply`, send its queued output first.
    Kill { conn: ConnId, after_reply: bool },
    /// The durable or replicated log offset has advanced since the worker requested a notification.
    LogAdvanced,
    /// A `dispatch::Task`, which needs access to the keyspace.
    Task(Box<dyn Any + Send>),
    /// A `dispatch::LongTask`, which needs a fiber.
    LongTask(Box<dyn Any + Send>),
    /// Drop this after serving the connections that have input now. See `server::publish_fence`.
    Fence(Arc<dyn Any + Send + Sync>),
    /// The slot of a shard channel has moved to another node. Unsubscribe the client and notify it.
    ShardChannelRemoved { conn: ConnId, channel: Arc<[u8]> },
    /// The server has become a replica. Unblock the clients whose commands it can no longer serve.
    Demoted,
    /// The listeners have changed. Register the current ones.
    Rebind,
    /// The server is shutting down. Close all connections and stop.
    Stop,
}
