//! One connection: its socket, its client, and the bytes that are under way.

use std::io;
use std::sync::atomic::Ordering;

use rustix::buffer::spare_capacity;

use super::pending::{Pending, TURN_BYTES, write_some};
use super::socket::Socket;
use crate::config::ClientClass;
use crate::dispatch::Core;
use crate::protocol::{Limits, Resume};
use crate::server::Server;
use crate::session::{Client, ClientFlags, ClientInfo, REPLY_ROOM_MAX, Registry};
use crate::sys::lazy_free;
use crate::tls::{RECEIVED_BYTES_MAX, SESSION_BYTES};
use crate::types::{LONG_BYTES, SharedBytes};

/// Why a connection is not in the queue of ready ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// Waits for bytes.
    Idle,
    /// In the queue.
    Queued,
    /// The ends are yet to agree how to encrypt. It may have its turn in that already.
    Greeting { is_queued: bool },
    /// Its next command waits for a shard or the gate.
    Aside,
    /// CLIENT PAUSE.
    Paused,
    /// BLPOP and its kin.
    Blocked,
    /// Its replies have to leave before its next command runs.
    Held,
}

#[derive(Debug)]
pub(super) struct Conn {
    pub(super) socket: Socket,
    pub(super) client: Client,
    pub(super) standing: Standing,
    /// The socket may have more bytes: the last read filled its buffer, or an edge came since.
    pub(super) readable: bool,
    /// The peer sends no more: behind the bytes that are there comes the end, of which no other edge
    /// tells.
    pub(super) read_closed: bool,
    /// Bytes received but not yet run: an incomplete request, or what follows a wait.
    pub(super) stash: Vec<u8>,
    /// How far the request at the start of the stash is parsed.
    pub(super) resume: Option<Box<Resume>>,
    /// The stash holds a request that only an authenticated client may send, behind one that may
    /// authenticate it: parsing goes on after the round.
    pub(super) awaits_auth: bool,
    /// The most bytes of requests that were there at once lately.
    pub(super) query_peak: usize,
    /// Messages were put into its output, which are yet to be sent.
    pub(super) is_told: bool,
    /// What it takes without any buffer.
    own_bytes: usize,
    /// What was last noted of the memory it takes.
    noted_memory: u64,
    /// Replies the socket did not take yet.
    pending: Pending,
    /// It may take more: the turn was over before.
    pub(super) takes_more: bool,
    /// What is pending leaves once the log has come as far as this; 0: it need not wait for that.
    held_until: u64,
    /// When the soft limit of the output buffer was first exceeded.
    pub(super) soft_limit_since_ms: Option<u64>,
    /// Since when the peak of replies is taken.
    reply_peak_since_ms: u64,
    /// The progress that [`Conn::idle_ms`] saw last, and when it first saw it.
    progress: Progress,
    progress_ms: u64,
}

/// Changes whenever a connection receives bytes, completes a command or sends queued replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Progress {
    bytes_and_commands: u64,
    pending_bytes: usize,
}

/// What a plain connection takes without any buffer.
const CONN_BYTES: usize = size_of::<Conn>() + size_of::<ClientInfo>();

/// The least room that a stash is made with, and gets when it is full.
const STASH_BYTES_MIN: usize = 16 * 1024;

/// A stash up to this is not made smaller while its client is busy.
const STASH_BYTES_BIG: usize = 32 * 1024;

/// A client that says nothing for longer needs no room for requests.
const IDLE_MS: u64 = 2000;

/// Messages that are sent together.
const HELD_BYTES_MAX: usize = 64 * 1024;

/// The least room for replies that a client is said to have.
const REPLY_ROOM_MIN: u32 = 1024;

impl Conn {
    pub(super) fn new(socket: Socket, client: Client) -> Self {
        let session = if matches!(socket, Socket::Tls(_)) { SESSION_BYTES } else { 0 };
        Self {
            own_bytes: CONN_BYTES + session,
            socket,
            client,
            standing: Standing::Idle,
            readable: true,
            read_closed: false,
            stash: Vec::new(),
            resume: None,
            awaits_auth: false,
            query_peak: 0,
            is_told: false,
            noted_memory: 0,
            pending: Pending::default(),
            takes_more: false,
            held_until: 0,
            soft_limit_since_ms: None,
            reply_peak_since_ms: 0,
            // Differs from any real progress, so the first check starts the idle time.
            progress: Progress { bytes_and_commands: u64::MAX, pending_bytes: 0 },
            progress_ms: 0,
        }
    }

    /// How large its requests may be now.
    pub(super) fn limits(&self, server: &Server) -> Limits {
        Limits {
            bulk_bytes_max: server.config.proto_max_bulk_len.get(),
            authenticated: !server.is_stranger(&self.client),
        }
    }

    /// Bytes that the socket has not taken yet.
    pub(super) fn pending_bytes(&self) -> usize {
        self.pending.len()
    }

    /// Whether it was to be closed once its replies are sent, and they are.
    pub(super) fn is_done(&self) -> bool {
        self.pending.is_empty() && self.client.flags.has(ClientFlags::CLOSE_AFTER_REPLY)
    }

    /// Sends bytes, or keeps what the socket does not take. `Err`: the peer is gone.
    #[inline]
    pub(super) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut rest = bytes;
        if self.pending.is_empty() && !self.is_held() {
            rest = &rest[write_some(&mut self.socket, rest)?..];
        }
        if !rest.is_empty() {
            self.pending.push(rest);
        }
        self.note_pending();
        Ok(())
    }

    /// Keeps bytes to be sent with what follows them soon, unless that is much already. `Err`: the
    /// peer is gone.
    pub(super) fn hold(&mut self, bytes: &[u8]) -> io::Result<()> {
        let before = self.pending_bytes();
        self.pending.push(bytes);
        self.note_pending();
        let is_much = before < HELD_BYTES_MAX && self.pending_bytes() >= HELD_BYTES_MAX;
        if is_much { self.send_pending() } else { Ok(()) }
    }

    /// As [`Conn::send`], for a long string that is not copied.
    pub(super) fn send_shared(&mut self, bytes: SharedBytes) -> io::Result<()> {
        self.pending.push_shared(bytes);
        self.send_pending()
    }

    /// Keeps all that is sent from now on, until the log has come as far as `offset`.
    pub(super) fn hold_until(&mut self, offset: u64) {
        self.held_until = self.held_until.max(offset);
    }

    #[inline]
    pub(super) fn is_held(&self) -> bool {
        self.held_until > 0
    }

    /// Whether its client has to be looked at when the log has come further.
    #[inline]
    pub(super) fn waits_for_log(&self) -> bool {
        self.is_held() || self.client.blocked.as_ref().is_some_and(|b| b.goal().is_some())
    }

    /// The log has come as far as `offset`. Whether what is pending need not wait any more.
    pub(super) fn release(&mut self, offset: u64) -> bool {
        let is_free = self.held_until <= offset;
        if is_free {
            self.held_until = 0;
        }
        is_free
    }

    /// Sends of what is pending as much as one turn allows. `Err`: the peer is gone.
    pub(super) fn send_pending(&mut self) -> io::Result<()> {
        if !self.pending.is_empty() && !self.is_held() {
            let may_go_on = self.pending.send(&mut self.socket, TURN_BYTES)?;
            self.takes_more = may_go_on && !self.pending.is_empty();
            self.note_pending();
        }
        Ok(())
    }

    /// Notes that so many bytes came.
    #[inline]
    pub(super) fn note_received(&mut self, len: usize, now_ms: u64) {
        let info = &self.client.info;
        info.net_in.store(info.net_in.load(Ordering::Relaxed) + len as u64, Ordering::Relaxed);
        info.last_active_ms.store(now_ms, Ordering::Relaxed);
        self.query_peak = self.query_peak.max(self.stash.len().max(len));
    }

    /// Returns for how long the connection has been idle, for `timeout`. Called once a second.
    ///
    /// A connection is not idle while it makes progress or while the server delays its command or
    /// its reply: CLIENT PAUSE, a blocking command, a lock, an offloaded command or an fsync.
    pub(super) fn idle_ms(&mut self, now_ms: u64) -> u64 {
        let received = self.client.info.net_in.load(Ordering::Relaxed);
        let progress = Progress {
            bytes_and_commands: received + self.client.commands,
            pending_bytes: self.pending_bytes(),
        };
        let waits_for_client = matches!(self.standing, Standing::Idle | Standing::Greeting { .. });
        if progress != self.progress || !waits_for_client || self.is_held() {
            (self.progress, self.progress_ms) = (progress, now_ms);
        }
        now_ms.saturating_sub(self.progress_ms)
    }

    // The stash -----------------------------------------------------------------------------------

    /// Keeps bytes that are to be parsed later.
    pub(super) fn stash_bytes(&mut self, bytes: &[u8]) {
        if self.stash.capacity() == 0 {
            self.stash.reserve_exact(bytes.len().max(STASH_BYTES_MIN));
        }
        self.stash.extend_from_slice(bytes);
    }

    /// Takes back the buffer of a stash whose requests have run. What was stashed meanwhile, which is
    /// little, moves over: the next bytes of the same request need not be copied again.
    pub(super) fn give_back(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() > self.stash.capacity() && buffer.capacity() < LONG_BYTES {
            buffer.clear();
            buffer.extend_from_slice(&self.stash);
            std::mem::swap(&mut self.stash, &mut buffer);
        }
        lazy_free::discard(buffer);
    }

    /// Receives into `room`.
    #[inline]
    pub(super) fn read_into(&mut self, room: &mut [u8]) -> io::Result<usize> {
        if let Socket::Tls(socket) = &mut self.socket {
            let mut end = 0;
            let got = socket.receive(room.len(), |part| {
                room[end..end + part.len()].copy_from_slice(part);
                end += part.len();
            })?;
            self.readable = socket.session.has_more() || self.read_closed;
            return Ok(got);
        }
        let got = self.socket.receive(&mut *room)?;
        self.readable = got == room.len() || self.read_closed;
        Ok(got)
    }

    /// Receives at the stash's end: at least what is known to be missing, if it is there.
    pub(super) fn read_into_stash(&mut self) -> io::Result<usize> {
        let len = self.stash.len();
        let missing = self.resume.as_ref().map_or(0, |r| r.bytes_wanted().saturating_sub(len));
        let room = self.stash.capacity() - len;
        if let Socket::Tls(socket) = &mut self.socket {
            if room < missing {
                self.stash.reserve_exact(missing);
            }
            let stash = &mut self.stash;
            let got = socket.receive(RECEIVED_BYTES_MAX, |part| stash.extend_from_slice(part))?;
            self.readable = socket.session.has_more() || self.read_closed;
            return Ok(got);
        }
        if room == 0 || room < missing {
            self.stash.reserve_exact(missing.max(STASH_BYTES_MIN));
        }
        let room = self.stash.capacity() - len;
        let got = self.socket.receive(spare_capacity(&mut self.stash))?;
        self.readable = got == room || self.read_closed;
        Ok(got)
    }

    /// Goes on with the handshake of TLS; what comes behind it is stashed. Answers whether it is over.
    pub(super) fn greet(&mut self) -> io::Result<bool> {
        match self.read_into_stash() {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(!matches!(&self.socket, Socket::Tls(socket) if socket.session.is_greeting()))
    }

    /// Gives memory back that the last two seconds did not need. Called about once a second.
    pub(super) fn tend(&mut self, core: &Core) {
        let now_ms = core.now_ms;
        let info = &self.client.info;
        let idle_ms = now_ms.saturating_sub(info.last_active_ms.load(Ordering::Relaxed));
        let (len, capacity) = (self.stash.len(), self.stash.capacity());
        let missing = self.resume.as_ref().map_or(0, |r| r.bytes_wanted());
        if idle_ms > IDLE_MS {
            self.stash.shrink_to_fit();
        } else if capacity > STASH_BYTES_BIG && self.query_peak < capacity / 2 {
            self.stash.shrink_to(self.query_peak.max(missing).max(len));
        }
        self.query_peak = len.max(missing);
        self.pending.age(now_ms);
        self.tend_reply_room(core);
        self.note_stash();
    }

    /// The room for replies halves while it is hardly used, and doubles when it is full.
    fn tend_reply_room(&mut self, core: &Core) {
        let (testing, now_ms) = (&core.server.testing, core.now_ms);
        let info = &self.client.info;
        let (room, peak) =
            (info.reply_room.load(Ordering::Relaxed), info.reply_peak.load(Ordering::Relaxed));
        if testing.reply_resizing.load(Ordering::Relaxed) {
            let fitting = match peak {
                peak if peak < room / 2 => room / 2,
                peak if peak == room => room * 2,
                _ => room,
            };
            let fitting = fitting.clamp(REPLY_ROOM_MIN, REPLY_ROOM_MAX);
            info.reply_room.store(fitting, Ordering::Relaxed);
            core.stats.reply_room_shrinks.add(u64::from(fitting < room));
            core.stats.reply_room_expands.add(u64::from(fitting > room));
        }
        let reset_ms = testing.reply_peak_reset_ms.load(Ordering::Relaxed);
        if reset_ms >= 0 && now_ms.saturating_sub(self.reply_peak_since_ms) > reset_ms as u64 {
            self.reply_peak_since_ms = now_ms;
            info.reply_peak.store(0, Ordering::Relaxed);
        }
    }

    /// How many bytes of replies the client may have at once; 0 for any number. Who is not
    /// authenticated may have what the room of a client holds, as in Valkey, and nothing behind it.
    fn hard_limit(&self, core: &Core) -> u64 {
        let limit = core.server.output_bytes_max(&self.client.info, self.class());
        if !core.server.is_stranger(&self.client) {
            return limit;
        }
        let room = u64::from(REPLY_ROOM_MAX);
        if limit == 0 { room } else { limit.min(room) }
    }

    /// Whether the client may have only so much at once.
    pub(super) fn has_hard_limit(&self, core: &Core) -> bool {
        self.hard_limit(core) > 0
    }

    /// Whether `more` bytes of replies are too many for the client. To be asked for what is
    /// more than the room that every client has: that much never counts.
    pub(super) fn is_over_hard_limit(&self, core: &Core, more: usize) -> bool {
        let counted = (self.pending_bytes() + more) as u64;
        let limit = self.hard_limit(core);
        let is_over = limit > 0 && counted > limit;
        if is_over {
            self.report_over_limit(core);
        }
        is_over
    }

    /// As [`Conn::is_over_hard_limit`] for what is pending, and for how long it has been too much.
    pub(super) fn is_over_limits(&mut self, core: &Core) -> bool {
        let pending = self.pending_bytes() as u64;
        if pending == 0 {
            self.soft_limit_since_ms = None;
            return false;
        }
        let limit = core.server.config.client_output_buffer_limit.get(self.class());
        let hard = self.hard_limit(core);
        let mut is_over = hard > 0 && pending > hard;
        if limit.soft > 0 && pending > limit.soft {
            let since = *self.soft_limit_since_ms.get_or_insert(core.now_ms);
            // In whole seconds of the clock, as the peers count: nobody goes before the time is up.
            is_over |= (core.now_ms / 1000).saturating_sub(since / 1000) > limit.soft_seconds;
        } else {
            self.soft_limit_since_ms = None;
        }
        if is_over {
            self.report_over_limit(core);
        }
        is_over
    }

    fn class(&self) -> ClientClass {
        if self.client.flags.has(ClientFlags::PUBSUB) {
            ClientClass::Pubsub
        } else {
            ClientClass::Normal
        }
    }

    pub(super) fn report_over_limit(&self, core: &Core) {
        if let Some(relay) = &self.client.info.relay {
            relay.is_over_limit.store(true, Ordering::Release);
        }
        core.stats.client_output_buffer_limit_disconnections.add(1);
        tracing::warn!(
            "Client id={} addr={} closed for overcoming of output buffer limits.",
            self.client.id,
            self.client.info.addr
        );
    }

    // Accounts ------------------------------------------------------------------------------------

    /// Shows others what is stashed.
    pub(super) fn note_stash(&self) {
        let info = &self.client.info;
        let parsed = self.resume.as_ref().map_or(0, |resume| resume.parsed_bytes());
        let unparsed = self.stash.len().saturating_sub(parsed);
        let free = self.stash.capacity() - self.stash.len();
        info.query_bytes.store(unparsed as u64, Ordering::Relaxed);
        info.args_bytes.store(parsed as u64, Ordering::Relaxed);
        info.query_free.store(free as u64, Ordering::Relaxed);
    }

    /// Puts what the connection takes on the account of all clients, if it has changed.
    #[inline]
    pub(super) fn note_memory(&mut self, registry: &Registry) {
        let buffers = self.stash.capacity() + self.pending.capacity();
        let bytes = (self.own_bytes + buffers + self.client.state_bytes()) as u64;
        if bytes != self.noted_memory && !self.client.info.killed.load(Ordering::Relaxed) {
            self.noted_memory = bytes;
            registry.note_memory(&self.client.info, bytes);
        }
    }

    fn note_pending(&self) {
        let bytes = self.pending_bytes() as u64;
        self.client.info.output_bytes.store(bytes, Ordering::Relaxed);
    }
}
