//! What anybody may know of a client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::Relay;
use super::message::ConnId;
use crate::acl::DEFAULT_USER;

/// Replies up to this wait in a buffer that a client has anyway, as the peers count it.
pub const REPLY_ROOM_MAX: u32 = 16 * 1024;

/// States of a client that CLIENT LIST shows as letters and CLIENT KILL selects by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClientFlags(pub u32);

impl ClientFlags {
    pub const MULTI: Self = Self(1 << 0);
    pub const DIRTY_EXEC: Self = Self(1 << 1);
    pub const BLOCKED: Self = Self(1 << 2);
    pub const PUBSUB: Self = Self(1 << 3);
    pub const MONITOR: Self = Self(1 << 4);
    pub const UNIX_SOCKET: Self = Self(1 << 5);
    pub const READONLY: Self = Self(1 << 6);
    pub const ASKING: Self = Self(1 << 7);
    pub const CLOSE_AFTER_REPLY: Self = Self(1 << 8);
    pub const CLOSE_ASAP: Self = Self(1 << 9);
    pub const NO_EVICT: Self = Self(1 << 10);
    pub const NO_TOUCH: Self = Self(1 << 11);
    pub const REPLY_OFF: Self = Self(1 << 12);
    pub const REPLY_SKIP: Self = Self(1 << 13);
    pub const UNAUTHENTICATED: Self = Self(1 << 14);
    /// Serves a script, a waiter or EXEC rather than a socket.
    pub const PROXY: Self = Self(1 << 15);
    pub const TRACKING: Self = Self(1 << 16);
    /// Held back by CLIENT PAUSE; shown as blocked.
    pub const POSTPONED: Self = Self(1 << 19);
    /// Its wait ends by the clock.
    pub const HAS_DEADLINE: Self = Self(1 << 18);
    /// CLIENT REPLY SKIP is being run; the command after it is the one to skip.
    pub const REPLY_SKIP_NEXT: Self = Self(1 << 20);
    /// CLIENT CAPA REDIRECT: it understands -REDIRECT.
    pub const CAPA_REDIRECT: Self = Self(1 << 17);

    /// CLIENT IMPORT-SOURCE: in `import-mode`, it sees what has expired.
    pub const IMPORT_SOURCE: Self = Self(1 << 21);
    /// It stands for a log, whose commands run again: nothing is refused, and nothing has expired but what
    /// the log deletes.
    pub const LOG: Self = Self(1 << 22);

    /// It is fed with the log: its connection leaves the event loop.
    pub const REPLICA: Self = Self(1 << 23);

    /// CLIENT TRACKING with BCAST.
    pub const BROADCAST: Self = Self(1 << 24);
    /// Who was to be told of changed keys instead of it is gone. Kept beside the others, since any core may
    /// find out.
    pub const REDIRECT_BROKEN: Self = Self(1 << 25);
    /// CLIENT CACHING came: that is for the next command.
    pub const CACHING: Self = Self(1 << 26);
    /// Its connection is encrypted.
    pub const TLS: Self = Self(1 << 27);
    /// CLIENT TRACE came: that is for the next commands.
    pub const TRACED: Self = Self(1 << 31);
    /// Its heavy command runs elsewhere, or has run.
    pub const IS_HEAVY: Self = Self(1 << 28);

    /// CLUSTER MIGRATESLOTS: slots go to it, or come from it.
    pub const SLOT_EXPORT: Self = Self(1 << 29);
    pub const SLOT_IMPORT: Self = Self(1 << 30);

    /// Any of these takes a command off the fast path.
    pub const SLOW_PATH: Self = Self(
        Self::MULTI.0
            | Self::BLOCKED.0
            | Self::PUBSUB.0
            | Self::MONITOR.0
            | Self::ASKING.0
            | Self::READONLY.0
            | Self::CLOSE_AFTER_REPLY.0
            | Self::CLOSE_ASAP.0
            | Self::REPLY_OFF.0
            | Self::REPLY_SKIP.0
            | Self::NO_TOUCH.0
            | Self::UNAUTHENTICATED.0
            | Self::IS_HEAVY.0
            | Self::TRACED.0,
    );

    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub fn set(&mut self, other: Self, on: bool) {
        if on {
            self.0 |= other.0;
        } else {
            self.0 &= !other.0;
        }
    }
}

/// Names a client gave itself, and who it is.
#[derive(Debug, Clone, Default)]
pub struct ClientNames {
    pub name: Vec<u8>,
    pub lib_name: Vec<u8>,
    pub lib_version: Vec<u8>,
    pub user: Vec<u8>,
    pub trace: Option<Trace>,
}

/// The distributed trace that a client's next commands belong to.
#[derive(Debug, Clone)]
pub struct Trace {
    /// As W3C's Trace Context writes it.
    pub parent: Box<[u8]>,
    /// Commands that are still to come, the present one among them.
    pub left: u32,
}

/// The public side of a client. The numbers are written by its core alone, without a lock.
#[derive(Debug)]
pub struct ClientInfo {
    pub id: u64,
    pub conn: ConnId,
    pub addr: String,
    pub laddr: String,
    pub fd: i64,
    /// Set if the connection carries a request of the admin port.
    pub relay: Option<Arc<Relay>>,
    /// Unix milliseconds.
    pub created_ms: u64,
    pub names: Mutex<ClientNames>,
    pub last_active_ms: AtomicU64,
    pub flags: AtomicU32,
    pub db: AtomicU32,
    pub resp: AtomicU32,
    /// Id of the command that ran last, one more than its index; 0 for none.
    pub last_command: AtomicU32,
    pub channels: AtomicU32,
    pub patterns: AtomicU32,
    pub shard_channels: AtomicU32,
    pub watched: AtomicU32,
    /// Commands queued by MULTI, -1 outside of it.
    pub multi: AtomicI64,
    pub multi_bytes: AtomicU64,
    /// Received and not parsed yet.
    pub query_bytes: AtomicU64,
    /// Room for more in its own buffer.
    pub query_free: AtomicU64,
    /// Parsed arguments of a request that is not complete yet.
    pub args_bytes: AtomicU64,
    /// Replies that the socket did not take yet.
    pub output_bytes: AtomicU64,
    /// Room for its replies, as the peers give each client, and the most that was used of it lately.
    pub reply_room: AtomicU32,
    pub reply_peak: AtomicU32,
    /// Everything that the client takes; changed by [`super::Registry`] alone.
    pub memory: AtomicU64,
    /// What it took when it was taken out of the registry, until its connection is closed.
    pub(super) leaving: AtomicU64,
    pub net_in: AtomicU64,
    pub net_out: AtomicU64,
    pub commands: AtomicU64,
    /// CLIENT KILL came; the core closes it when it next looks.
    pub killed: AtomicBool,
    /// CLIENT UNBLOCK came; the core ends the client's wait when it next looks.
    pub dismissed: AtomicBool,
    /// Messages in the mailbox of its core.
    mail_bytes: AtomicU64,
    /// These were too many: it gets no more, and its core closes it with the next that it finds.
    is_overrun: AtomicBool,
    /// See [`ClientFlags::REDIRECT_BROKEN`].
    pub is_redirect_broken: AtomicBool,
    /// It is out of the registry.
    pub(super) is_gone: AtomicBool,
}

impl ClientInfo {
    /// Notes that so many bytes of replies were written at once.
    #[inline]
    pub fn note_replies(&self, bytes: usize) {
        self.net_out.store(self.net_out.load(Ordering::Relaxed) + bytes as u64, Ordering::Relaxed);
        let used = (bytes as u64).min(u64::from(self.reply_room.load(Ordering::Relaxed))) as u32;
        if used > self.reply_peak.load(Ordering::Relaxed) {
            self.reply_peak.store(used, Ordering::Relaxed);
        }
    }

    pub fn new(conn: ConnId, addr: String, laddr: String, fd: i64, now_ms: u64) -> Self {
        Self {
            id: conn.client,
            conn,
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
            reply_room: AtomicU32::new(REPLY_ROOM_MAX),
            reply_peak: AtomicU32::new(0),
            memory: AtomicU64::new(0),
            net_in: AtomicU64::new(0),
            net_out: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            killed: AtomicBool::new(false),
            dismissed: AtomicBool::new(false),
            mail_bytes: AtomicU64::new(0),
            is_overrun: AtomicBool::new(false),
            is_redirect_broken: AtomicBool::new(false),
            is_gone: AtomicBool::new(false),
            leaving: AtomicU64::new(0),
        }
    }

    /// Counts a message that is about to be left for the client, who may have so many bytes (0: any
    /// number) in the mailbox and in its output. `false`: it had too many, and is not left this one.
    pub fn expect_mail(&self, bytes: usize, bytes_max: u64) -> bool {
        if self.is_overrun() {
            return false;
        }
        let bytes = bytes as u64;
        let mail_bytes = self.mail_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if bytes_max > 0 && mail_bytes + self.output_bytes.load(Ordering::Relaxed) > bytes_max {
            self.is_overrun.store(true, Ordering::Relaxed);
        }
        true
    }

    /// Notes that its core has taken messages out of the mailbox.
    pub fn note_mail_taken(&self, bytes: usize) {
        self.mail_bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
    }

    /// Whether messages wait for it, or are about to be left.
    #[inline]
    pub fn has_mail(&self) -> bool {
        self.mail_bytes.load(Ordering::Relaxed) > 0
    }

    /// Whether more was left for it than it may have.
    pub fn is_overrun(&self) -> bool {
        self.is_overrun.load(Ordering::Relaxed)
    }

    /// Whether somebody was told that the client waits no more, so that nobody may serve it.
    pub fn is_dismissed(&self) -> bool {
        self.killed.load(Ordering::Acquire) || self.dismissed.load(Ordering::Acquire)
    }

    /// Shows others that the client waits no more, though its own core has yet to learn of it.
    pub fn note_served(&self) {
        self.flags.fetch_and(!ClientFlags::BLOCKED.0, Ordering::Relaxed);
    }

    pub fn flags(&self) -> ClientFlags {
        let mut flags = ClientFlags(self.flags.load(Ordering::Relaxed));
        let is_broken = self.is_redirect_broken.load(Ordering::Relaxed);
        flags.set(ClientFlags::REDIRECT_BROKEN, is_broken);
        flags
    }

    /// Whether it is gone, or goes: what is left for it now may reach nobody.
    pub fn is_leaving(&self) -> bool {
        let closes = ClientFlags::CLOSE_AFTER_REPLY.or(ClientFlags::CLOSE_ASAP);
        self.flags().has(closes)
            || self.killed.load(Ordering::Acquire)
            || self.is_gone.load(Ordering::Acquire)
    }
}
