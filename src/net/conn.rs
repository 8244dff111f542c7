//! A client connection: its socket, its client state and its input and output buffers.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Read, Write};
use std::sync::atomic::Ordering;

use rustix::buffer::spare_capacity;
use tsubame_base::protocol::{PartialRequest, REQUEST_BYTES_MAX, RequestLimits};
use tsubame_base::shared_bytes::{LONG_BYTES, SharedBytes};
use tsubame_base::sys::{TemporaryMemory, kind, lazy_free, scratch, size_class};
use tsubame_transport::socket::Socket;
use tsubame_transport::tls::{RECEIVED_BYTES_MAX, SESSION_BYTES};

use super::invalidation_fence::InvalidationFence;
use super::output_queue::{BATCH_BYTES_MAX, OutputQueue, SEND_BYTES_MAX, write_some};
use crate::dispatch::Executor;
use crate::persistence::reply_release;
use crate::server::command::WaitReason;
use crate::server::{Affinity, Client, ReplyWait, Server};
use crate::session::{ClientFlags, ClientInfo, ClientRegistry, REPLY_BUFFER_BYTES_MAX};

/// What a connection is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnState {
    /// Waiting for input.
    Idle,
    /// In the queue of ready connections.
    Queued,
    /// In the TLS handshake, or above `maxclients` before its first request. `is_queued` is set
    /// while it is in the handshake queue.
    Handshaking {
        is_queued: bool,
    },
    Waiting(WaitReason),
}

/// A client connection. It belongs to one worker at a time.
#[derive(Debug)]
pub(super) struct Conn {
    pub(super) socket: Socket,
    pub(super) client: Client,
    pub(super) state: ConnState,
    /// The socket may have more data: the last read filled its buffer, or a readiness event has
    /// arrived since.
    pub(super) readable: bool,
    /// The peer has closed its sending side. No further event will report the EOF, so reading must
    /// continue until it is reached.
    pub(super) read_closed: bool,
    /// Input that has not been executed: an incomplete request, or the requests that follow a wait.
    pub(super) query_buffer: Vec<u8>,
    /// Input that was received while a command was waiting. Reads return it in place of the
    /// socket's, so that a round never has to parse all of it.
    read_ahead: VecDeque<u8>,
    /// Covers that input and a large query buffer, which must not cause eviction.
    exempt_input: TemporaryMemory<kind::Requests>,
    /// The maximum size of the next read into the input buffer of a round.
    pub(super) read_bytes: usize,
    /// The size of its largest recent read.
    recent_read_bytes: usize,
    /// The parser state for the incomplete request at the start of the query buffer.
    pub(super) resume: Option<Box<PartialRequest>>,
    /// The query buffer holds a request that exceeds the limits for unauthenticated clients, but an
    /// earlier request may be `AUTH`. Parsing continues after the round.
    pub(super) awaits_auth: bool,
    /// It has waited for a fiber and is next in line.
    pub(super) has_fiber_turn: bool,
    /// Its next round retries a command after backpressure or a fence, and reads no further input.
    pub(super) has_backpressure: bool,
    /// Its number of commands when it last began to wait for the reply budget, and the tick of that.
    pub(super) output_turn: (u64, u64),
    /// The number of received bytes whose requests need no further publish fence.
    pub(super) fenced_bytes: u64,
    /// Identifies the last publish fence that it had to wait for.
    pub(super) fence_started_at: u64,
    /// Its next round continues the pipeline that a fence has interrupted, even if replies are held.
    pub(super) has_passed_fence: bool,
    /// The command at which it last stopped is a blocking one.
    pub(super) is_in_blocking_command: bool,
    pub(super) usage: Usage,
    /// The recent peak size of buffered input.
    pub(super) query_peak: usize,
    /// Push messages or the reply to `WAIT` were queued, and the connection waits for its turn to send.
    pub(super) is_send_scheduled: bool,
    /// Memory usage without any buffers.
    base_bytes: usize,
    /// The memory usage last reported to the client registry.
    reported_memory: u64,
    /// Replies that the socket has not accepted yet.
    output: OutputQueue,
    /// The last send stopped at its size limit, so the socket may accept more.
    pub(super) can_send_more: bool,
    pub(super) hold: Hold,
    /// When the soft limit of the output buffer was first exceeded.
    pub(super) soft_limit_since_ms: Option<u64>,
    /// When the peak reply size was last reset.
    reply_peak_since_ms: u64,
    /// The activity last observed by [`Conn::idle_ms`], and the Unix time at which it changed.
    activity: Activity,
    activity_ms: u64,
}

/// What a connection has cost its worker in the current measurement interval.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Usage {
    pub(super) rounds: u64,
    /// The duration of its commands, without suspended transactions, which hold no latch.
    pub(super) command_ticks: u64,
    pub(super) affinity: Affinity,
}

impl Usage {
    /// Records a command, or several consecutive ones. `shard` is that of the first key.
    #[inline]
    pub(super) fn record(&mut self, ticks: u64, shard: Option<usize>) {
        self.command_ticks += ticks;
        shard.into_iter().for_each(|shard| self.affinity.record(shard as u16));
    }

    /// Returns the usage and starts a new interval. The affinity carries over.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self { rounds: 0, command_ticks: 0, ..*self })
    }
}

/// Changes whenever a connection receives bytes, completes a command or sends queued replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Activity {
    bytes_and_commands: u64,
    pending_bytes: usize,
}

/// Memory usage of a connection without TLS and without buffers.
const CONN_BYTES: usize = size_of::<Conn>() + size_of::<ClientInfo>();

/// Maximum size of one read. A connection with more input continues in a later round. A request
/// with a 16 KiB value, a common size, fits in one read and is not copied before it is stored.
pub(super) const READ_BYTES: usize = 32 * 1024;

/// The same for a client that sends large values. Each would otherwise need its own round.
pub(super) const LARGE_READ_BYTES: usize = 256 * 1024;

/// Connections with larger reads are not batched. Each needs its space before the size is known.
const BATCHED_READ_BYTES_MAX: usize = 8 * 1024;

/// The space for a batched read exceeds the recent reads by a quarter, and by this.
const BATCHED_READ_MARGIN_BYTES: usize = 256;

/// The initial capacity of a query buffer, and its minimum growth.
const QUERY_BUFFER_BYTES_MIN: usize = 16 * 1024;

/// A query buffer up to this capacity is not shrunk while its client is active.
const QUERY_BUFFER_SHRINK_BYTES: usize = 32 * 1024;

/// The query buffer of a client that has been idle for longer than this is shrunk to fit.
const QUERY_BUFFER_IDLE_MS: u64 = 2000;

/// A client that has been idle for longer than this loses the copy that `DUMP-PIECES` has taken.
const OPEN_DUMP_IDLE_MS: u64 = 60_000;

/// A client that has closed its end may still read, so its query is cancelled only after this time.
const HALF_CLOSED_WAIT_MS: u64 = 1000;

/// Minimum reported size of a client's reply buffer.
const REPLY_BUFFER_BYTES_MIN: u32 = 1024;

/// The state of output that waits for the log to become durable, or for invalidations to be sent.
#[derive(Debug, Default)]
pub(super) struct Hold {
    /// The output is held until the log is durable up to this offset. 0 if it is not held for that.
    offset: u64,
    /// It is also held until this has passed.
    pub(super) fence: Option<InvalidationFence>,
    /// A lower offset that suffices for the first bytes of the held output, and their number.
    /// Without it, a steady flow of push messages would keep all output held.
    prefix: Option<(u64, usize)>,
    /// Held output has been sent since the connection was last read.
    pub(super) has_released_prefix: bool,
    /// For how many seconds the output has waited for a commit without progress.
    pub(super) seconds: u32,
    /// The tick at which the wait began, and what it was last seen to wait for.
    pub(super) since: u64,
    pub(super) kind: ReplyWait,
}

impl Conn {
    pub(super) fn new(socket: Socket, client: Client) -> Self {
        let session = if matches!(socket, Socket::Tls(_)) { SESSION_BYTES } else { 0 };
        Self {
            base_bytes: CONN_BYTES + session,
            socket,
            client,
            state: ConnState::Idle,
            readable: true,
            read_closed: false,
            query_buffer: Vec::new(),
            read_ahead: VecDeque::new(),
            exempt_input: TemporaryMemory::default(),
            read_bytes: READ_BYTES,
            recent_read_bytes: 0,
            resume: None,
            awaits_auth: false,
            has_fiber_turn: false,
            has_backpressure: false,
            output_turn: (0, 0),
            fenced_bytes: 0,
            fence_started_at: 0,
            has_passed_fence: false,
            is_in_blocking_command: false,
            usage: Usage::default(),
            query_peak: 0,
            is_send_scheduled: false,
            reported_memory: 0,
            output: OutputQueue::default(),
            can_send_more: false,
            hold: Hold::default(),
            soft_limit_since_ms: None,
            reply_peak_since_ms: 0,
            // Differs from any real activity, so the first check starts the idle time.
            activity: Activity { bytes_and_commands: u64::MAX, pending_bytes: 0 },
            activity_ms: 0,
        }
    }

    /// Returns the current request size limits for this client.
    pub(super) fn limits(&self, server: &Server) -> RequestLimits {
        RequestLimits {
            bulk_bytes_max: server.config.proto_max_bulk_len.get(),
            authenticated: !server.is_unauthenticated(&self.client),
        }
    }

    /// Returns the number of output bytes that the socket has not accepted yet.
    pub(super) fn pending_bytes(&self) -> usize {
        self.output.len()
    }

    /// Returns `true` if no further request of the connection may run.
    #[inline]
    pub(super) fn is_closing(&self) -> bool {
        self.client.flags.intersects(ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP)
    }

    /// Returns `true` if the connection must be closed after its replies and all of them have been
    /// sent.
    pub(super) fn is_ready_to_close(&self) -> bool {
        self.output.is_empty() && self.client.flags.intersects(ClientFlags::CLOSE_AFTER_REPLY)
    }

    /// Sends `bytes` and queues what the socket does not accept. An error means that the connection
    /// is lost.
    #[inline]
    pub(super) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut rest = bytes;
        if self.output.is_empty() && !self.is_held() {
            rest = &rest[write_some(&mut self.socket, rest)?..];
        }
        if !rest.is_empty() {
            self.output.push(rest);
            if self.is_send_scheduled {
                return self.send_pending();
            }
        }
        self.publish_output_bytes();
        Ok(())
    }

    /// Returns `true` if the socket takes and gives the bytes of the protocol as they are.
    #[inline]
    fn is_plain(&self) -> bool {
        matches!(self.socket, Socket::Tcp(_) | Socket::Unix(_))
    }

    /// Returns `true` if new output may be written to the socket without this `Conn`.
    #[inline]
    pub(super) fn can_send_directly(&self) -> bool {
        self.is_plain() && self.output.is_empty() && !self.is_held()
    }

    /// Returns the queued output if a batch can send it. [`Conn::record_sent`] must follow that.
    pub(super) fn batched_output(&self) -> Option<&[u8]> {
        let is_due = self.is_plain() && !self.is_held() && self.output.len() <= BATCH_BYTES_MAX;
        self.output.as_slice().filter(|_| is_due)
    }

    /// Removes `bytes` from the queued output.
    pub(super) fn record_sent(&mut self, bytes: usize) {
        if bytes > 0 {
            self.output.consume(bytes);
            self.can_send_more = false;
            self.publish_output_bytes();
        }
    }

    /// Returns the space that the next read needs, if it can be part of a batch.
    #[inline]
    pub(super) fn batched_read_bytes(&self) -> Option<usize> {
        let recent = self.recent_read_bytes;
        (self.is_plain() && self.input_bytes() == 0 && recent <= BATCHED_READ_BYTES_MAX)
            .then_some(recent + recent / 4 + BATCHED_READ_MARGIN_BYTES)
    }

    /// Queues `bytes` to be sent with later output. The caller must arrange for that.
    pub(super) fn queue(&mut self, bytes: &[u8]) {
        self.output.push(bytes);
        self.publish_output_bytes();
    }

    /// Like [`Conn::send`] for consecutive parts, with one system call.
    pub(super) fn send_vectored(&mut self, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        if let [only] = parts {
            return self.send(only);
        } else if self.is_plain() {
            if self.can_send_directly() {
                // An error recurs below.
                let sent = self.socket.write_vectored(parts).unwrap_or(0);
                IoSlice::advance_slices(&mut parts, sent);
            }
            return parts.iter().try_for_each(|part| self.send(part));
        }
        self.send(&Vec::from_iter(parts.iter().map(|part| &**part)).concat())
    }

    /// Queues push messages to be sent together with later ones, and sends the batch when it
    /// becomes full. An error means that the connection is lost.
    pub(super) fn queue_pushes(&mut self, bytes: &SharedBytes) -> io::Result<()> {
        let was_full = self.output.is_batch_full();
        self.output.push_messages(bytes);
        self.publish_output_bytes();
        if !was_full && self.output.is_batch_full() {
            self.send_pending()?;
        }
        Ok(())
    }

    /// Like [`Conn::send`], for a large string that is shared instead of copied.
    pub(super) fn send_shared(&mut self, bytes: &SharedBytes) -> io::Result<()> {
        self.output.push_shared(bytes);
        self.send_pending()
    }

    /// Holds the following output until the log is durable up to `offset`, unless it is already.
    pub(super) fn hold_until(&mut self, offset: u64, server: &Server) {
        if offset <= self.hold.offset {
            return;
        }
        let (durable_offset, kind) = reply_release(server);
        if self.may_release(offset, durable_offset) {
            return;
        }
        if !self.is_held_for_log() {
            self.hold.since = server.clock.raw();
        }
        self.hold.kind = kind;
        if !self.output.is_empty() {
            self.hold.prefix.get_or_insert((self.hold.offset, self.output.len()));
        }
        self.hold.offset = offset;
    }

    /// Returns `true` if `durable_offset` allows output that depends on `offset`. For a killed
    /// client it does not, because the offset may be that of a later term (`Server::end_term`).
    fn may_release(&self, offset: u64, durable_offset: u64) -> bool {
        offset <= durable_offset && !self.client.info.killed.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn is_held(&self) -> bool {
        self.hold.offset > 0 || matches!(self.hold, Hold { fence: Some(_), .. })
    }

    /// Returns the log offset that all held output waits for, or 0.
    pub(super) fn held_offset(&self) -> u64 {
        self.hold.offset
    }

    pub(super) fn is_held_for_log(&self) -> bool {
        self.hold.offset > 0
    }

    /// Returns `true` if the connection must be checked when the durable or replicated log offset
    /// advances.
    #[inline]
    pub(super) fn waits_for_log(&self) -> bool {
        self.is_held() || self.is_in_wait()
    }

    /// Returns `true` if the client is blocked in `WAIT` or `WAITAOF`.
    #[inline]
    pub(super) fn is_in_wait(&self) -> bool {
        self.client.blocked.as_ref().is_some_and(|it| it.wait_target().is_some())
    }

    /// Stops holding the output if the durable offset `offset` is far enough, and any fence has
    /// passed. Returns `true` if the output is not held any more.
    pub(super) fn release_if_durable(&mut self, offset: u64) -> bool {
        if self.hold.fence.as_ref().is_some_and(|fence| !fence.has_passed()) {
            return false;
        }
        self.hold.fence = None;
        let is_durable = self.may_release(self.hold.offset, offset);
        if is_durable {
            self.hold = Hold::default();
        } else if let Some((_, bytes)) =
            self.hold.prefix.filter(|it| self.may_release(it.0, offset))
        {
            // The next prefix includes what the socket does not accept. An error recurs later.
            _ = self.output.send(&mut self.socket, bytes);
            (self.hold.prefix, self.hold.has_released_prefix, self.hold.seconds) = (None, true, 0);
            self.publish_output_bytes();
        }
        is_durable
    }

    /// Sends queued output, up to the limit for one call. An error means that the connection is
    /// lost.
    pub(super) fn send_pending(&mut self) -> io::Result<()> {
        if !self.output.is_empty() && !self.is_held() {
            let is_writable = self.output.send(&mut self.socket, SEND_BYTES_MAX)?;
            self.can_send_more = is_writable && !self.output.is_empty();
            self.publish_output_bytes();
        }
        Ok(())
    }

    /// Records that `len` bytes were received.
    #[inline]
    pub(super) fn record_received(&mut self, len: usize, now_ms: u64) {
        let info = &self.client.info;
        info.net_in.store(info.net_in.load(Ordering::Relaxed) + len as u64, Ordering::Relaxed);
        info.reads.store(info.reads.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        info.last_active_ms.store(now_ms, Ordering::Relaxed);
        self.query_peak = self.query_peak.max(self.query_buffer.len().max(len));
        self.recent_read_bytes = len.max(self.recent_read_bytes - self.recent_read_bytes / 16);
    }

    /// Returns how long the connection has been idle, for `timeout`. Called once a second.
    ///
    /// A connection is not idle while it makes progress, or while the server delays its command or
    /// its reply for a pause, a blocking command, a lock, an offloaded command or an fsync.
    pub(super) fn idle_ms(&mut self, now_ms: u64) -> u64 {
        let received = self.client.info.net_in.load(Ordering::Relaxed);
        let activity = Activity {
            bytes_and_commands: received + self.client.commands,
            pending_bytes: self.pending_bytes(),
        };
        let waits_for_client =
            matches!(self.state, ConnState::Idle | ConnState::Handshaking { .. });
        if activity != self.activity || !waits_for_client || self.is_held() {
            (self.activity, self.activity_ms) = (activity, now_ms);
        }
        now_ms.saturating_sub(self.activity_ms)
    }

    /// Chooses the size of the next read, after `count` requests with a total of `bytes`.
    #[inline]
    pub(super) fn record_requests(&mut self, count: usize, bytes: usize) {
        // A longer value takes over its query buffer, which saves a copy.
        let has_large_values =
            (count * READ_BYTES / 8..count * LARGE_READ_BYTES / 2).contains(&bytes);
        let wanted = if has_large_values { 2 * bytes } else { 0 };
        self.read_bytes = wanted.max(self.read_bytes / 8 * 7).clamp(READ_BYTES, LARGE_READ_BYTES);
    }

    // Query buffer

    /// Appends input to the query buffer, to be parsed later.
    pub(super) fn buffer_query(&mut self, bytes: &[u8]) {
        if self.query_buffer.capacity() == 0 {
            let needed = self.resume.as_ref().map_or(0, |it| it.bytes_needed());
            let needed = if needed < LONG_BYTES { needed.max(bytes.len()) } else { bytes.len() };
            self.query_buffer.reserve_exact(needed.max(QUERY_BUFFER_BYTES_MIN));
        }
        self.query_buffer.extend_from_slice(bytes);
    }

    /// Reuses a query buffer whose requests have run, if it is larger than the current one and not
    /// huge. The few bytes buffered since then move into it, so that the rest of their request can
    /// be received without another copy.
    pub(super) fn recycle_query_buffer(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() > self.query_buffer.capacity() && buffer.capacity() < LONG_BYTES {
            buffer.clear();
            buffer.extend_from_slice(&self.query_buffer);
            std::mem::swap(&mut self.query_buffer, &mut buffer);
        }
        lazy_free::free_buffer(buffer);
    }

    /// Receives at most `max` bytes into a scratch buffer at `start`. Returns the number of bytes,
    /// or 0 at EOF.
    #[inline]
    pub(super) fn read_into(
        &mut self,
        buffer: &mut Vec<u8>,
        start: usize,
        max: usize,
    ) -> io::Result<usize> {
        if !self.read_ahead.is_empty() {
            scratch::reserve(buffer, start + max);
            return self.take_read_ahead(&mut buffer[start..start + max]);
        } else if let Socket::Tls(socket) = &mut self.socket {
            let mut end = start;
            let received_bytes = socket.receive(max, |part| {
                scratch::reserve(buffer, end + part.len());
                buffer[end..end + part.len()].copy_from_slice(part);
                end += part.len();
            })?;
            self.readable = socket.session.has_more() || self.read_closed;
            return Ok(received_bytes);
        } else if let Socket::Synthetic(socket) = &mut self.socket {
            scratch::reserve(buffer, start + max);
            return Ok(socket.receive(&mut buffer[start..start + max]));
        }
        let received_bytes = scratch::read(buffer, start, max, |space| self.socket.receive(space))?;
        self.readable = received_bytes == max || self.read_closed;
        Ok(received_bytes)
    }

    /// Receives at the end of the query buffer, after reserving at least the space that the
    /// incomplete request is known to need.
    pub(super) fn read_into_query_buffer(&mut self) -> io::Result<usize> {
        let len = self.query_buffer.len();
        let missing = self.resume.as_ref().map_or(0, |r| r.bytes_needed().saturating_sub(len));
        let capacity = self.query_buffer.capacity() - len;
        if !self.read_ahead.is_empty() {
            // The buffer must not grow without need: it is parsed again after each wait.
            let count = if capacity == 0 { QUERY_BUFFER_BYTES_MIN } else { capacity };
            let count = count.max(missing).min(self.read_ahead.len());
            let mut buffer = std::mem::take(&mut self.query_buffer);
            buffer.reserve_exact(count.max(missing));
            buffer.resize(len + count, 0);
            let result = self.take_read_ahead(&mut buffer[len..]);
            self.query_buffer = buffer;
            return result;
        } else if let Socket::Tls(socket) = &mut self.socket {
            if capacity < missing {
                self.query_buffer.reserve_exact(missing);
            }
            let query_buffer = &mut self.query_buffer;
            let received_bytes =
                socket.receive(RECEIVED_BYTES_MAX, |part| query_buffer.extend_from_slice(part))?;
            self.readable = socket.session.has_more() || self.read_closed;
            return Ok(received_bytes);
        } else if let Socket::Synthetic(_) = self.socket {
            // Like a client that waits for its replies.
            return Err(io::ErrorKind::Interrupted.into());
        }
        if capacity == 0 || capacity < missing {
            self.query_buffer.reserve_exact(missing.max(QUERY_BUFFER_BYTES_MIN));
        }
        let capacity = self.query_buffer.capacity() - len;
        let received_bytes = self.socket.receive(spare_capacity(&mut self.query_buffer))?;
        self.readable = received_bytes == capacity || self.read_closed;
        Ok(received_bytes)
    }

    /// Receives at most `max` bytes for a client whose requests cannot run yet. Returns their number,
    /// or 0 at EOF.
    pub(super) fn read_ahead(&mut self, max: usize) -> io::Result<usize> {
        let (mut earlier, mut buffer) = (std::mem::take(&mut self.read_ahead), Vec::new());
        let result = self.read_into(&mut buffer, 0, max);
        earlier.extend(&buffer[..*result.as_ref().unwrap_or(&0)]);
        self.read_ahead = earlier;
        self.readable = true;
        result
    }

    #[cold]
    fn take_read_ahead(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = buffer.len().min(self.read_ahead.len());
        self.read_ahead.read_exact(&mut buffer[..len])?;
        if self.read_ahead.is_empty() {
            self.read_ahead = VecDeque::new();
        }
        Ok(len)
    }

    /// Returns the number of received bytes that have not been executed.
    #[inline]
    pub(super) fn input_bytes(&self) -> usize {
        self.query_buffer.len() + self.read_ahead.len()
    }

    /// Returns `true`, and reports it, if the input exceeds `client-query-buffer-limit`.
    #[inline]
    pub(super) fn is_over_input_limit(&self, executor: &Executor) -> bool {
        let limit = executor.server.config.client_query_buffer_limit.get() as usize;
        // As in Valkey, the commands that MULTI has queued count towards the limit.
        let queued = self.client.multi.as_ref().map_or(0, |multi| multi.argument_bytes);
        let is_over = self.input_bytes() + queued > limit.min(REQUEST_BYTES_MAX);
        if is_over {
            self.report_over_input_limit(executor);
        }
        is_over
    }

    #[cold]
    fn report_over_input_limit(&self, executor: &Executor) {
        executor.stats.client_query_buffer_limit_disconnections.add(1);
        tracing::warn!(
            "Closing client that reached max query buffer length: id={} addr={}",
            self.client.id,
            self.client.info.addr
        );
    }

    /// Continues the TLS handshake, and buffers any application data that follows it. Returns
    /// `true` once it is complete.
    pub(super) fn advance_handshake(&mut self) -> io::Result<bool> {
        match self.read_into_query_buffer() {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(!matches!(&self.socket, Socket::Tls(socket) if socket.session.is_handshake_pending()))
    }

    /// Frees buffer capacity that has not been needed recently. Called about once a second.
    pub(super) fn cron(&mut self, executor: &Executor) {
        let now_ms = executor.now_ms;
        let info = &self.client.info;
        let idle_ms = now_ms.saturating_sub(info.last_active_ms.load(Ordering::Relaxed));
        let (len, capacity) = (self.query_buffer.len(), self.query_buffer.capacity());
        let missing = self.resume.as_ref().map_or(0, |r| r.bytes_needed());
        if idle_ms > QUERY_BUFFER_IDLE_MS {
            self.query_buffer.shrink_to_fit();
        } else if capacity > QUERY_BUFFER_SHRINK_BYTES && self.query_peak < capacity / 2 {
            self.query_buffer.shrink_to(self.query_peak.max(missing).max(len));
        }
        self.query_peak = len.max(missing);
        if idle_ms > OPEN_DUMP_IDLE_MS && self.client.pending_reply.is_none() {
            self.client.dump = None;
        }
        if self.read_closed
            && idle_ms > HALF_CLOSED_WAIT_MS
            && let Some(pending) = &self.client.pending_reply
        {
            pending.abandon();
        }
        self.exempt_input(0);
        self.resize_reply_buffer(executor);
        self.publish_query_buffer_stats();
    }

    /// Only for compatibility: a connection has no reply buffer, but `CLIENT LIST` and `INFO`
    /// report the size that Valkey's would have. It halves if less than half was used, and doubles
    /// if it was filled.
    fn resize_reply_buffer(&mut self, executor: &Executor) {
        let (debug, now_ms) = (&executor.server.debug, executor.now_ms);
        let info = &self.client.info;
        let (capacity, peak) = (
            info.reply_buffer_bytes.load(Ordering::Relaxed),
            info.reply_peak.load(Ordering::Relaxed),
        );
        if debug.reply_resizing.load(Ordering::Relaxed) {
            let new_capacity = match peak {
                peak if peak < capacity / 2 => capacity / 2,
                peak if peak == capacity => capacity * 2,
                _ => capacity,
            };
            let new_capacity = new_capacity.clamp(REPLY_BUFFER_BYTES_MIN, REPLY_BUFFER_BYTES_MAX);
            info.reply_buffer_bytes.store(new_capacity, Ordering::Relaxed);
            executor.stats.reply_buffer_shrinks.add(u64::from(new_capacity < capacity));
            executor.stats.reply_buffer_expands.add(u64::from(new_capacity > capacity));
        }
        let reset_ms = debug.reply_peak_reset_ms.load(Ordering::Relaxed);
        if reset_ms >= 0 && now_ms.saturating_sub(self.reply_peak_since_ms) > reset_ms as u64 {
            self.reply_peak_since_ms = now_ms;
            info.reply_peak.store(0, Ordering::Relaxed);
        }
    }

    /// Returns the hard output buffer limit in bytes, or 0 if there is none. As in Valkey, an
    /// unauthenticated client is limited to the size of the reply buffer.
    fn hard_limit(&self, executor: &Executor) -> u64 {
        let limit = executor.server.output_bytes_max(&self.client.info, self.client.output_class());
        if !executor.server.is_unauthenticated(&self.client) {
            return limit;
        }
        let capacity = u64::from(REPLY_BUFFER_BYTES_MAX);
        if limit == 0 { capacity } else { limit.min(capacity) }
    }

    /// Returns `true` if the client has a hard output buffer limit.
    pub(super) fn has_hard_limit(&self, executor: &Executor) -> bool {
        self.hard_limit(executor) > 0
    }

    /// Returns `true`, and reports it, if `extra_bytes` more output would exceed the hard limit.
    /// Call it only for output larger than the reply buffer, which is always allowed.
    pub(super) fn is_over_hard_limit(&self, executor: &Executor, extra_bytes: usize) -> bool {
        let counted = (self.pending_bytes() + extra_bytes) as u64;
        let limit = self.hard_limit(executor);
        let is_over = limit > 0 && counted > limit;
        if is_over {
            self.report_over_limit(executor);
        }
        is_over
    }

    /// Returns `true`, and reports it, if the queued output exceeds the hard limit or has exceeded
    /// the soft limit for too long.
    pub(super) fn is_over_limits(&mut self, executor: &Executor) -> bool {
        let pending = self.pending_bytes() as u64;
        if pending == 0 {
            self.soft_limit_since_ms = None;
            return false;
        }
        let limit =
            executor.server.config.client_output_buffer_limit.get(self.client.output_class());
        let hard = self.hard_limit(executor);
        let mut is_over = hard > 0 && pending > hard;
        if limit.soft > 0 && pending > limit.soft {
            let since = *self.soft_limit_since_ms.get_or_insert(executor.now_ms);
            // Compare whole clock seconds, as Valkey does. A client is never disconnected early.
            is_over |= (executor.now_ms / 1000).saturating_sub(since / 1000) > limit.soft_seconds;
        } else {
            self.soft_limit_since_ms = None;
        }
        if is_over {
            self.report_over_limit(executor);
        }
        is_over
    }

    pub(super) fn report_over_limit(&self, executor: &Executor) {
        if let Some(relay) = &self.client.info.relay {
            relay.is_over_limit.store(true, Ordering::Release);
        }
        executor.stats.client_output_buffer_limit_disconnections.add(1);
        tracing::warn!(
            "Client id={} addr={} closed for overcoming of output buffer limits.",
            self.client.id,
            self.client.info.addr
        );
    }

    // Memory accounting

    /// Excludes large input buffers from `maxmemory`, including one of `taken_bytes` that the round has
    /// taken. Returns `true` if that amount has changed.
    #[inline]
    pub(super) fn exempt_input(&self, taken_bytes: usize) -> bool {
        let large = |bytes| if bytes >= LONG_BYTES { size_class(bytes) } else { 0 };
        let bytes =
            large(self.query_buffer.capacity()) + large(taken_bytes) + self.read_ahead.capacity();
        let has_changed = bytes != self.exempt_input.get();
        self.exempt_input.set(bytes);
        has_changed
    }

    /// Returns `true` if the client waits for the reply budget, and has probably gone.
    pub(super) fn has_abandoned_wait(&self, now_ms: u64) -> bool {
        let active_ms = self.client.info.last_active_ms.load(Ordering::Relaxed);
        self.read_closed
            && self.state == ConnState::Waiting(WaitReason::Output)
            && now_ms.saturating_sub(active_ms) > HALF_CLOSED_WAIT_MS
    }

    /// Returns `true` if the client has stopped reading its replies. Must be called periodically.
    pub(super) fn is_stalled(&mut self, now_ms: u64) -> bool {
        // The kernel reports free space only when there is much of it. An error recurs later.
        self.output.is_stalled(now_ms)
            && !self.is_held()
            && self.send_pending().is_ok()
            && self.output.is_stalled(now_ms)
    }

    /// Publishes the query buffer sizes for `CLIENT LIST`.
    pub(super) fn publish_query_buffer_stats(&self) {
        let info = &self.client.info;
        let parsed = self.resume.as_ref().map_or(0, |resume| resume.parsed_bytes());
        let unparsed = self.input_bytes().saturating_sub(parsed);
        let free = self.query_buffer.capacity() - self.query_buffer.len();
        info.query_bytes.store(unparsed as u64, Ordering::Relaxed);
        info.args_bytes.store(parsed as u64, Ordering::Relaxed);
        info.query_free.store(free as u64, Ordering::Relaxed);
    }

    /// Reports the connection's memory usage to the client registry, if it has changed.
    #[inline]
    pub(super) fn update_memory_usage(&mut self, registry: &ClientRegistry) {
        let buffers =
            self.query_buffer.capacity() + self.read_ahead.capacity() + self.output.capacity();
        let bytes = (self.base_bytes + buffers + self.client.state_bytes()) as u64;
        if bytes != self.reported_memory && !self.client.info.killed.load(Ordering::Relaxed) {
            self.reported_memory = bytes;
            registry.set_memory(&self.client.info, bytes);
        }
    }

    fn publish_output_bytes(&self) {
        let bytes = self.pending_bytes() as u64;
        self.client.info.output_bytes.store(bytes, Ordering::Relaxed);
    }
}
