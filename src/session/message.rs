//! The messages that workers receive in their mailboxes.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;

use smallvec::SmallVec;
use tsubame_acl::{Account, Credential};
use tsubame_base::protocol::{Reply, RespVersion};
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
pub enum PushMode {
    Resp2,
    /// RESP2, and the client has Pub/Sub subscriptions.
    Resp2Subscribed,
    Resp3,
}

/// The IDs of the clients on one worker that get a push message, in ascending order.
pub type Recipients = SmallVec<[u64; 2]>;

/// An out-of-band message for clients. Its clones share the encoded bytes.
#[derive(Debug, Clone)]
pub struct PushMessage {
    bytes: Arc<[u8]>,
    form: PushForm,
}

/// How a push message differs between the protocol versions.
#[derive(Debug, Clone)]
enum PushForm {
    Verbatim,
    /// In RESP2, an array replaces the push type.
    Array,
    Resp3Only,
    /// In RESP2, only a subscribed client can tell these bytes from a reply.
    Subscribed(Arc<[u8]>),
}

impl PushMessage {
    /// Creates a message that every recipient gets as it is.
    pub fn verbatim(bytes: Arc<[u8]>) -> Self {
        Self { bytes, form: PushForm::Verbatim }
    }

    /// Creates a message that consists of bulk strings, and that every recipient gets.
    pub fn of_strings(strings: &[&[u8]]) -> Self {
        let bytes = encode(RespVersion::Resp3, |reply| {
            reply.push(strings.len());
            strings.iter().for_each(|string| reply.bulk(string));
        });
        Self { bytes, form: PushForm::Array }
    }

    /// Creates a message that RESP2 clients do not get.
    pub fn resp3_only(write: impl FnOnce(&mut Reply<'_>)) -> Self {
        Self { bytes: encode(RespVersion::Resp3, write), form: PushForm::Resp3Only }
    }

    /// Adds a form for the RESP2 clients that have subscriptions.
    pub fn with_resp2_message(self, write: impl FnOnce(&mut Reply<'_>)) -> Self {
        Self { form: PushForm::Subscribed(encode(RespVersion::Resp2, write)), ..self }
    }

    /// Appends the bytes that a client gets, which may be none.
    pub fn write_to(&self, mode: PushMode, out: &mut Vec<u8>) {
        match (&self.form, mode) {
            (PushForm::Verbatim, _) | (_, PushMode::Resp3) => out.extend_from_slice(&self.bytes),
            (PushForm::Array, _) => {
                out.push(b'*');
                out.extend_from_slice(&self.bytes[1..]);
            }
            (PushForm::Subscribed(bytes), PushMode::Resp2Subscribed) => {
                out.extend_from_slice(bytes);
            }
            (PushForm::Subscribed(_) | PushForm::Resp3Only, _) => {}
        }
    }

    /// Returns the size that counts towards a recipient's output limit while the message is
    /// pending. It is that of the longer form.
    pub fn accounted_bytes(&self) -> usize {
        match &self.form {
            PushForm::Subscribed(bytes) => bytes.len().max(self.bytes.len()),
            _ => self.bytes.len(),
        }
    }
}

fn encode(version: RespVersion, write: impl FnOnce(&mut Reply<'_>)) -> Arc<[u8]> {
    // Most messages fit, and so need no reallocation.
    let mut out = Vec::with_capacity(512);
    write(&mut Reply::new(&mut out, version));
    out.into()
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
    /// A push message for connections of this worker.
    Push { to: Recipients, push: PushMessage },
    /// Close the connection. With `after_reply`, send its queued output first.
    Kill { conn: ConnId, after_reply: bool },
    /// The durable or replicated log offset has advanced since the worker requested a notification,
    /// or one of its invalidation fences has passed. Check the held replies.
    LogAdvanced,
    /// A `dispatch::Task`, which needs access to the keyspace.
    Task(Box<dyn Any + Send>),
    /// A `dispatch::LongTask`, which needs a fiber.
    LongTask(Box<dyn Any + Send>),
    /// Drop `guard` after executing the subscriptions that have arrived by now. They are among the
    /// first `scans` batches of events. See `net::event_loop::publish_fence`.
    Fence { scans: u64, guard: Arc<dyn Any + Send + Sync> },
    /// All guards of one of this worker's fences have been dropped.
    FencePassed,
    /// Drop `guard` after an attempt to send the push messages that have arrived by now. They
    /// include the first `posted` invalidations. See `net::invalidation_fence`.
    InvalidationFence { posted: u64, guard: Arc<dyn Any + Send + Sync> },
    /// The slot of a shard channel has moved to another node. Unsubscribe the client and notify it.
    ShardChannelRemoved { conn: ConnId, channel: Arc<[u8]> },
    /// The server has become a replica. Unblock the clients whose commands it can no longer serve.
    Demoted,
    /// Change feeds have records to deliver. Start the task for them.
    DeliverChanges,
    /// The listeners have changed. Register the current ones.
    Rebind,
    /// The server is shutting down. Close all connections and stop.
    Stop,
}
