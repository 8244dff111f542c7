//! The part of a client's state that all threads can read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU32, AtomicU64, Ordering};

use bitflags::bitflags;
use parking_lot::{Mutex, MutexGuard};
use tsubame_acl::{Credential, DEFAULT_USER};

use super::Relay;
use super::message::ConnId;

/// The size of a client's static reply buffer in Valkey. Replies up to this size do not count
/// towards the output limits.
pub const REPLY_BUFFER_BYTES_MAX: u32 = 16 * 1024;

bitflags! {
    /// Client state flags. `CLIENT LIST` shows many of them as letters, and `CLIENT KILL` can
    /// filter by those.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct ClientFlags: u32 {
        const MULTI = 1 << 0;
        const DIRTY_EXEC = 1 << 1;
        const BLOCKED = 1 << 2;
        const PUBSUB = 1 << 3;
        const MONITOR = 1 << 4;
        const UNIX_SOCKET = 1 << 5;
        const READONLY = 1 << 6;
        const ASKING = 1 << 7;
        const CLOSE_AFTER_REPLY = 1 << 8;
        const CLOSE_ASAP = 1 << 9;
        const NO_EVICT = 1 << 10;
        const NO_TOUCH = 1 << 11;
        const REPLY_OFF = 1 << 12;
        const REPLY_SKIP = 1 << 13;
        const UNAUTHENTICATED = 1 << 14;
        /// The client has no connection of its own. It runs commands for a script, a blocked client
        /// or a log.
        const PROXY = 1 << 15;
        const TRACKING = 1 << 16;
        /// The command is delayed by a pause or runs on another thread. The client is reported as
        /// blocked.
        const POSTPONED = 1 << 19;
        /// The client is blocked with a timeout.
        const HAS_DEADLINE = 1 << 18;
        /// `CLIENT REPLY SKIP` is running. The reply of the next command is skipped.
        const REPLY_SKIP_NEXT = 1 << 20;
        /// `CLIENT CAPA REDIRECT`: the client understands `-REDIRECT`.
        const CAPA_REDIRECT = 1 << 17;

        /// `CLIENT IMPORT-SOURCE`: in `import-mode`, the client sees expired keys.
        const IMPORT_SOURCE = 1 << 21;
        /// The client replays a log. Its commands are never rejected, and keys expire only when the
        /// log deletes them.
        const REPLAY = 1 << 22;

        /// The client is a replica or a slot import, so its connection leaves the event loop.
        const REPLICA = 1 << 23;

        /// `CLIENT TRACKING` with `BCAST`.
        const BROADCAST = 1 << 24;
        /// The tracking redirect target is gone. Stored separately from the other flags, because
        /// any worker can detect this.
        const REDIRECT_BROKEN = 1 << 25;
        /// `CLIENT CACHING` applies to the next command.
        const CACHING = 1 << 26;
        /// The connection uses TLS.
        const TLS = 1 << 27;
        /// `CLIENT TRACE` applies to the next commands.
        const TRACED = 1 << 31;
        /// The parked command has a retry state.
        const RETRYING = 1 << 28;

        /// The connection of an outgoing slot migration (`CLUSTER MIGRATESLOTS`). `SLOT_IMPORT`
        /// marks an incoming one.
        const SLOT_EXPORT = 1 << 29;
        const SLOT_IMPORT = 1 << 30;

        /// Any of these flags rules out the fast path.
        const SLOW_PATH = Self::MULTI.bits()
            | Self::BLOCKED.bits()
            | Self::PUBSUB.bits()
            | Self::MONITOR.bits()
            | Self::ASKING.bits()
            | Self::READONLY.bits()
            | Self::CLOSE_AFTER_REPLY.bits()
            | Self::CLOSE_ASAP.bits()
            | Self::REPLY_OFF.bits()
            | Self::REPLY_SKIP.bits()
            | Self::NO_TOUCH.bits()
            | Self::UNAUTHENTICATED.bits()
            | Self::RETRYING.bits()
            | Self::TRACED.bits();
    }
}

/// The names that a client has set, its user and its trace.
#[derive(Debug, Clone, Default)]
pub struct ClientNames {
    pub name: Vec<u8>,
    pub lib_name: Vec<u8>,
    pub lib_version: Vec<u8>,
    pub user: Vec<u8>,
    /// `None` for an internal client.
    pub credential: Option<Credential>,
    /// Set during an edit of the shared configuration: whether to disconnect after its reply.
    pub closes_after_edit: Option<bool>,
    pub trace: Option<Trace>,
}

/// The distributed trace that a client's next commands belong to.
#[derive(Debug, Clone)]
pub struct Trace {
    /// The W3C Trace Context `traceparent` value.
    pub parent: Box<[u8]>,
    /// Number of commands left in the trace, including the current one.
    pub remaining: u32,
}

/// The state of a client that other threads can read. Most counters are written only by its own
/// worker, without a lock.
#[derive(Debug)]
pub struct ClientInfo {
    pub id: u64,
    /// The worker that serves the connection. It changes only while `pin` is locked.
    worker: AtomicU16,
    pin: Mutex<Pin>,
    pub addr: String,
    pub laddr: String,
    pub fd: i64,
    /// Set if the connection carries a request of the admin port.
    pub relay: Option<Arc<Relay>>,
    /// The Unix time at which the client connected.
    pub created_ms: u64,
    pub names: Mutex<ClientNames>,
    pub last_active_ms: AtomicU64,
    pub flags: AtomicU32,
    pub db: AtomicU32,
    pub resp: AtomicU32,
    /// 1 plus the ID of the last command, or 0 for none.
    pub last_command: AtomicU32,
    pub channels: AtomicU32,
    pub patterns: AtomicU32,
    pub shard_channels: AtomicU32,
    pub watched: AtomicU32,
    /// Number of commands queued by `MULTI`, or -1 outside a transaction.
    pub multi: AtomicI64,
    pub multi_bytes: AtomicU64,
    /// Bytes received but not yet parsed.
    pub query_bytes: AtomicU64,
    /// Unused capacity of the query buffer.
    pub query_free: AtomicU64,
    /// Bytes already parsed of an incomplete request.
    pub args_bytes: AtomicU64,
    /// Reply bytes that the socket has not accepted yet.
    pub output_bytes: AtomicU64,
    /// The reported size of the reply buffer, which emulates Valkey's. `reply_peak` is its recent
    /// peak usage.
    pub reply_buffer_bytes: AtomicU32,
    pub reply_peak: AtomicU32,
    /// Total memory usage of the client. Only [`super::ClientRegistry`] changes it.
    pub memory: AtomicU64,
    /// Its memory usage when it was killed, until its connection is closed.
    pub(super) closing_bytes: AtomicU64,
    pub net_in: AtomicU64,
    /// The number of reads that have returned data.
    pub reads: AtomicU64,
    pub net_out: AtomicU64,
    pub commands: AtomicU64,
    /// The client was killed. Its worker closes the connection at the next opportunity.
    pub killed: AtomicBool,
    /// The client replays a log that is known to come from Tsubame, not from Redis or Valkey.
    pub is_tsubame: AtomicBool,
    /// `CLIENT UNBLOCK` was called. The client's worker ends the wait at the next opportunity.
    pub unblock_requested: AtomicBool,
    /// The size of its push messages in its worker's mailbox.
    pending_push_bytes: AtomicU64,
    /// Push messages have exceeded its output limit. It gets no more, and its worker closes it on
    /// the next one that it finds.
    is_over_push_limit: AtomicBool,
    /// See [`ClientFlags::REDIRECT_BROKEN`].
    pub is_redirect_broken: AtomicBool,
    /// The client has been removed from the registry.
    pub(super) is_unregistered: AtomicBool,
}

/// How firmly a connection is tied to its worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pin {
    Free,
    /// It gets push messages, and moves only while their registries are locked.
    Recipient,
    Fixed,
}

/// Keeps other threads from pinning a connection while it migrates.
pub struct MigrationGuard<'a> {
    worker: &'a AtomicU16,
    _lock: MutexGuard<'a, Pin>,
}

impl MigrationGuard<'_> {
    /// Assigns the connection to `worker`. `post` must put it into the mailbox of that worker,
    /// where it then precedes every message for the connection.
    pub fn complete(self, worker: usize, post: impl FnOnce()) {
        self.worker.store(worker as u16, Ordering::Relaxed);
        post();
    }
}

impl ClientInfo {
    /// Returns the address for messages to the client. It is stable only while the client is pinned
    /// or blocked, or while one of its commands is in progress.
    #[inline]
    pub fn conn(&self) -> ConnId {
        ConnId { worker: self.worker.load(Ordering::Relaxed), client: self.id }
    }

    /// Keeps the connection on its current worker from now on, and returns its address.
    pub fn pin(&self) -> ConnId {
        *self.pin.lock() = Pin::Fixed;
        self.conn()
    }

    /// Makes the address stable while the registry of subscribers or of trackers is locked.
    pub fn pin_as_recipient(&self) -> ConnId {
        let mut pin = self.pin.lock();
        *pin = Pin::Recipient.max(*pin);
        self.conn()
    }

    pub fn pin_state(&self) -> Pin {
        *self.pin.lock()
    }

    /// Starts a migration to another worker. Returns `None` if the pin is firmer than `allowed`.
    pub fn begin_migration(&self, allowed: Pin) -> Option<MigrationGuard<'_>> {
        let lock = self.pin.lock();
        (*lock <= allowed).then(|| MigrationGuard { worker: &self.worker, _lock: lock })
    }

    /// Records that `bytes` of replies were written at once.
    #[inline]
    pub fn record_reply_bytes(&self, bytes: usize) {
        self.net_out.store(self.net_out.load(Ordering::Relaxed) + bytes as u64, Ordering::Relaxed);
        let used =
            (bytes as u64).min(u64::from(self.reply_buffer_bytes.load(Ordering::Relaxed))) as u32;
        if used > self.reply_peak.load(Ordering::Relaxed) {
            self.reply_peak.store(used, Ordering::Relaxed);
        }
    }

    pub fn new(conn: ConnId, addr: String, laddr: String, fd: i64, now_ms: u64) -> Self {
        Self {
            id: conn.client,
            worker: AtomicU16::new(conn.worker),
            pin: Mutex::new(Pin::Free),
            addr,
            laddr,
            fd,
            relay: None,
            created_ms: now_ms,
            names: Mutex::new(ClientNames { user: DEFAULT_USER.into(), ..ClientNames::default() }),
            last_active_ms: AtomicU64::new(now_ms),
            flags: AtomicU32::new(0),
            db: AtomicU32::new(0),
            resp: AtomicU32::new(2),
            last_command: AtomicU32::new(0),
            channels: AtomicU32::new(0),
            patterns: AtomicU32::new(0),
            shard_channels: AtomicU32::new(0),
            watched: AtomicU32::new(0),
            multi: AtomicI64::new(-1),
            multi_bytes: AtomicU64::new(0),
            query_bytes: AtomicU64::new(0),
            query_free: AtomicU64::new(0),
            args_bytes: AtomicU64::new(0),
            output_bytes: AtomicU64::new(0),
            reply_buffer_bytes: AtomicU32::new(REPLY_BUFFER_BYTES_MAX),
            reply_peak: AtomicU32::new(0),
            memory: AtomicU64::new(0),
            net_in: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            net_out: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            killed: AtomicBool::new(false),
            is_tsubame: AtomicBool::new(false),
            unblock_requested: AtomicBool::new(false),
            pending_push_bytes: AtomicU64::new(0),
            is_over_push_limit: AtomicBool::new(false),
            is_redirect_broken: AtomicBool::new(false),
            is_unregistered: AtomicBool::new(false),
            closing_bytes: AtomicU64::new(0),
        }
    }

    /// Accounts for a push message that is about to be posted. `bytes_max` limits the pending
    /// pushes plus the output buffer; 0 means no limit.
    ///
    /// Returns `false` if the limit was already exceeded, and the message must be dropped. The
    /// message that first exceeds it is still posted, so that the worker notices and closes the
    /// client.
    pub fn reserve_push(&self, bytes: usize, bytes_max: u64) -> bool {
        if self.is_over_push_limit() {
            return false;
        }
        let bytes = bytes as u64;
        let pending_bytes = self.pending_push_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if bytes_max > 0 && pending_bytes + self.output_bytes.load(Ordering::Relaxed) > bytes_max {
            self.is_over_push_limit.store(true, Ordering::Relaxed);
        }
        true
    }

    /// Records that the worker has taken `bytes` of push messages from its mailbox.
    pub fn release_push(&self, bytes: usize) {
        self.pending_push_bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
    }

    /// Returns `true` if push messages for the client are in the mailbox or about to be posted.
    #[inline]
    pub fn has_pending_pushes(&self) -> bool {
        self.pending_push_bytes.load(Ordering::Relaxed) > 0
    }

    /// Returns `true` if push messages have exceeded the client's output limit.
    pub fn is_over_push_limit(&self) -> bool {
        self.is_over_push_limit.load(Ordering::Relaxed)
    }

    /// Returns `true` if `CLIENT KILL` or `CLIENT UNBLOCK` has been acknowledged for this client,
    /// so that its blocked command must not be served.
    pub fn is_killed_or_unblocked(&self) -> bool {
        self.killed.load(Ordering::Acquire) || self.unblock_requested.load(Ordering::Acquire)
    }

    /// Shows the client as unblocked to other threads, before its own worker has received the
    /// reply.
    pub fn mark_served(&self) {
        self.flags.fetch_and(!ClientFlags::BLOCKED.bits(), Ordering::Relaxed);
    }

    pub fn flags(&self) -> ClientFlags {
        let mut flags = ClientFlags::from_bits_retain(self.flags.load(Ordering::Relaxed));
        let is_broken = self.is_redirect_broken.load(Ordering::Relaxed);
        flags.set(ClientFlags::REDIRECT_BROKEN, is_broken);
        flags
    }

    /// Returns `true` if the client is closed or closing, so that new messages may not reach it.
    pub fn is_closing(&self) -> bool {
        let closes = ClientFlags::CLOSE_AFTER_REPLY.union(ClientFlags::CLOSE_ASAP);
        self.flags().intersects(closes)
            || self.killed.load(Ordering::Acquire)
            || self.is_unregistered.load(Ordering::Acquire)
    }
}
