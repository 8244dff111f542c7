//! A round: one pass of reading requests from the ready connections, running them and sending the
//! replies.
//!
//! Requests are parsed in place, in the worker's input buffer or in a connection's query buffer.
//!
//! A *window* is a sequence of single-key commands from clients in no special state. Their shards
//! are latched together, their buckets and then their entries are prefetched together, and then
//! they run in order. The cache misses of different commands therefore overlap, even across
//! connections.
//!
//! Scripts, `EXEC` and expensive commands are run by the caller, which can suspend them and serve
//! other clients. Such a request leaves the round with everything that it needs
//! ([`TransactionRequest`]).

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;
use tsubame_base::protocol::{
    Args, ParseStatus, ProtocolError, Reply, RequestLimits, SharedPart, Span, parse_request,
};
use tsubame_base::shared_bytes::{LONG_BYTES, SharedBytes};
use tsubame_base::sys::{CapacityCheck, TemporaryMemory};
use tsubame_storage::keyspace::{Key, KeyHint};

use crate::dispatch::{
    Executor, FastCommand, FastPath, WaitReason, check_fast_path, process, run_fast,
};
use crate::net::conn::Conn;
use crate::net::conns::ConnTable;
use crate::persistence::reply_release_offset;
use crate::server::command::{Flags, Group};
use crate::session::{ClientFlags, REPLY_BUFFER_BYTES_MAX};

/// Maximum number of commands in a window. Longer windows bring no further gain.
const WINDOW_MAX: usize = u32::BITS as usize;

/// The same limit with several workers. A window holds all its latches at once, and the probability
/// of a conflict between two workers grows with the square of its length.
const MULTI_WORKER_WINDOW_MAX: usize = 8;

/// Maximum number of scripts whose keys are prefetched together.
const PREFETCH_SCRIPTS_MAX: usize = 16;

/// Maximum number of keys prefetched per script.
const PREFETCH_SCRIPT_KEYS_MAX: usize = 4;

/// Number of pointer levels prefetched from an entry towards the bytes of its value. Each level is
/// prefetched for the whole window before the next.
const VALUE_PREFETCH_DEPTH: u32 = 3;

/// Replies are sent once they exceed this size, even in the middle of a round.
const OUT_BYTES_SOFT_MAX: usize = 64 * 1024;

/// Maximum time for which completed replies wait for scripts. Sending them before every script
/// would wake their clients one at a time, which costs more than a short script.
pub(super) const REPLY_DELAY_US_MAX: u64 = 200;

/// Size of the input buffer that the connections of a round share.
const INPUT_BUFFER_BYTES: usize = 256 * 1024;

/// A parsed request.
#[derive(Debug, Clone, Copy)]
struct Request {
    pipeline: u32,
    first_span: u32,
    spans: u32,
    /// The offset of the request in its pipeline's buffer.
    start: u32,
    kind: RequestKind,
}

/// How a request must be executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Normal,
    /// It may run a script or a transaction, and so take a long time.
    Script,
    /// It is so large that its value should take over the buffer instead of copying it.
    Large,
    /// The fast path has found that its command is expensive.
    Expensive,
}

/// The requests and replies of one connection in a round.
#[derive(Debug)]
struct Pipeline {
    slot: usize,
    /// 0 for the input buffer, otherwise 1 plus an index into `query_buffers`.
    buffer: usize,
    /// The offset in the buffer at which its parsed requests end.
    end: usize,
    /// The offset of its replies in the output, or `usize::MAX` before its first request runs.
    reply_start: usize,
    /// Number of reply bytes that were sent while it still had requests to run.
    sent_bytes: usize,
    /// The log offset that must be durable before its replies may be sent.
    hold_offset: u64,
    /// Why its remaining requests do not run in this round, if it was stopped.
    stopped: Option<WaitReason>,
    error: Option<ProtocolError>,
}

/// The requests and replies of one round. It is reused across rounds to keep its buffers.
pub(super) struct Round {
    input: Vec<u8>,
    input_len: usize,
    query_buffers: Vec<Vec<u8>>,
    spans: Vec<Span>,
    requests: Vec<Request>,
    pipelines: Vec<Pipeline>,
    window: Vec<FastCommand>,
    /// A client in the current window has tracking enabled.
    has_tracking_client: bool,
    out: Vec<u8>,
    /// The capacity of `out` when it was last reported to the worker's statistics.
    reported_out_capacity: usize,
    /// Accounts for the unused capacity of all buffers.
    spare_capacity: TemporaryMemory,
    /// Large strings to be sent between the bytes of `out`, in order.
    shared: Vec<SharedPart>,
    /// The first pipeline whose replies have not been sent.
    first_unsent: usize,
    /// The tick since which completed replies have been waiting for scripts.
    unsent_since: Option<u64>,
    /// The index of the request that runs next.
    next_request: usize,
    /// The keys of scripts before this request index have been prefetched.
    prefetched_until: usize,
    script_buffers: Option<Box<ScriptBuffers>>,
}

/// The request and reply buffers of a [`TransactionRequest`].
#[derive(Default)]
struct ScriptBuffers {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    replies: Vec<u8>,
}

/// A request that may run for a long time, taken out of its round together with its connection.
pub(super) struct TransactionRequest {
    pub(super) slot: usize,
    pub(super) conn: Box<Conn>,
    /// Boxed, because the request is moved into a fiber and back.
    buffers: Box<ScriptBuffers>,
    /// The reply, if it is too large to be copied.
    large_reply: Option<SharedBytes>,
    pub(super) started_at: u64,
    /// The log offset that must be durable before the reply may be sent.
    hold_offset: u64,
}

impl TransactionRequest {
    /// Runs the request through the general dispatch path.
    pub(super) fn run(&mut self, executor: &mut Executor) -> Result<(), WaitReason> {
        let ScriptBuffers { bytes, spans, replies } = &mut *self.buffers;
        executor.take_reply_hold_offset();
        executor.transaction.is_active = true;
        let result = process(executor, &mut self.conn.client, &Args::new(bytes, spans), replies);
        executor.transaction.is_active = false;
        self.hold_offset = executor.take_reply_hold_offset();
        if replies.len() >= LONG_BYTES {
            self.large_reply = Some(SharedBytes::temporary(std::mem::take(replies)));
        }
        result
    }
}

/// The state in which a round leaves a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ConnOutcome {
    pub(super) slot: usize,
    pub(super) stopped: Option<WaitReason>,
    /// The connection is lost or must be closed.
    pub(super) must_close: bool,
}

impl Default for Round {
    fn default() -> Self {
        Self {
            input: vec![0; INPUT_BUFFER_BYTES],
            input_len: 0,
            query_buffers: Vec::new(),
            spans: Vec::new(),
            requests: Vec::new(),
            pipelines: Vec::new(),
            window: Vec::new(),
            has_tracking_client: false,
            out: Vec::with_capacity(OUT_BYTES_SOFT_MAX),
            reported_out_capacity: OUT_BYTES_SOFT_MAX,
            spare_capacity: TemporaryMemory::default(),
            shared: Vec::new(),
            first_unsent: 0,
            unsent_since: None,
            next_request: 0,
            prefetched_until: 0,
            script_buffers: None,
        }
    }
}

impl Round {
    /// Returns the unused part of the input buffer.
    pub(super) fn spare_input(&mut self) -> &mut [u8] {
        &mut self.input[self.input_len..]
    }

    pub(super) fn pipeline_count(&self) -> usize {
        self.pipelines.len()
    }

    /// Marks `len` more bytes of the input buffer as used. Returns their range, for
    /// [`Self::add_read`].
    pub(super) fn commit_input(&mut self, len: usize) -> Range<usize> {
        let (start, end) = (self.input_len, self.input_len + len);
        // Align the next connection's input to a cache line.
        self.input_len = (end + 63) & !63;
        self.input_len = self.input_len.min(self.input.len());
        start..end
    }

    /// Adds the requests in a range of the input buffer. An incomplete tail is copied to the
    /// connection's query buffer.
    pub(super) fn add_read(
        &mut self,
        slot: usize,
        conn: &mut Conn,
        Range { start, end }: Range<usize>,
        limits: RequestLimits,
    ) {
        let mut input = std::mem::take(&mut self.input);
        let stop = self.parse(slot, 0, conn, &mut input[..end], start, limits);
        if stop < end {
            conn.buffer_query(&input[stop..end]);
        }
        self.input = input;
    }

    /// Adds the requests in a connection's query buffer.
    pub(super) fn add_query_buffer(&mut self, slot: usize, conn: &mut Conn, limits: RequestLimits) {
        let mut query_buffer = std::mem::take(&mut conn.query_buffer);
        let buffer = self.query_buffers.len() + 1;
        let end = query_buffer.len();
        let stop = self.parse(slot, buffer, conn, &mut query_buffer, 0, limits);
        if stop == 0 {
            // No complete request: give the buffer back and keep the parser state.
            conn.query_buffer = query_buffer;
            if self.pipelines.last().is_some_and(|pipeline| pipeline.error.is_none()) {
                self.pipelines.pop();
            } else {
                self.query_buffers.push(Vec::new());
            }
            return;
        }
        if stop < end {
            conn.buffer_query(&query_buffer[stop..]);
        }
        self.query_buffers.push(query_buffer);
    }

    /// Parses requests from `start` on and adds them as a new pipeline. Returns the offset of the
    /// first byte that was not consumed.
    fn parse(
        &mut self,
        slot: usize,
        buffer: usize,
        conn: &mut Conn,
        bytes: &mut [u8],
        start: usize,
        limits: RequestLimits,
    ) -> usize {
        let pipeline = self.pipelines.len() as u32;
        let mut pos = start;
        let mut error = None;
        let mut failed_at = 0;
        let mut resume = conn.resume.take();
        loop {
            let (at, first_span) = (pos, self.spans.len());
            match parse_request(bytes, &mut pos, &mut self.spans, limits, &mut resume) {
                Ok(ParseStatus::Request) => {
                    let spans = (self.spans.len() - first_span) as u32;
                    if spans > 0 {
                        let kind = if is_script(bytes, self.spans[first_span]) {
                            RequestKind::Script
                        } else if pos - at >= LONG_BYTES {
                            RequestKind::Large
                        } else {
                            RequestKind::Normal
                        };
                        let (first_span, start) = (first_span as u32, at as u32);
                        self.requests.push(Request { pipeline, first_span, spans, start, kind });
                    }
                }
                Ok(ParseStatus::Incomplete) => break,
                Err(ProtocolError::UnauthenticatedCount | ProtocolError::UnauthenticatedBulk)
                    if at > start =>
                {
                    // An earlier request may be `AUTH`, which has not run yet.
                    self.spans.truncate(first_span);
                    conn.awaits_auth = true;
                    break;
                }
                Err(found) => {
                    self.spans.truncate(first_span);
                    (error, failed_at) = (Some(found), at);
                    pos = bytes.len();
                    break;
                }
            }
        }
        conn.resume = resume;
        let reply_start = usize::MAX;
        let stopped = None;
        self.pipelines.push(Pipeline {
            slot,
            buffer,
            end: pos,
            reply_start,
            sent_bytes: 0,
            hold_offset: 0,
            stopped,
            error,
        });
        if self.pipelines.last().is_some_and(|v| v.error.is_some()) {
            // A request without arguments stands for the error, so that the error is sent after the
            // earlier replies.
            let first_span = self.spans.len() as u32;
            let start = failed_at as u32;
            self.requests.push(Request {
                pipeline,
                first_span,
                spans: 0,
                start,
                kind: RequestKind::Normal,
            });
        }
        pos
    }

    fn args(&self, request: Request) -> Args<'_> {
        let first = request.first_span as usize;
        Args::new(
            self.buffer_of(request.pipeline),
            &self.spans[first..first + request.spans as usize],
        )
    }

    /// Runs the requests, sends the replies and appends the result for each connection to
    /// `outcomes`.
    ///
    /// Returns early with a request that the caller must run. The caller must then call
    /// [`Round::finish_transaction`], and this function again. Returns `None` when the round is
    /// complete.
    pub(super) fn run(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        outcomes: &mut Vec<ConnOutcome>,
    ) -> Option<TransactionRequest> {
        if executor.server.config.maxmemory.get() != 0 {
            // Parsing or the last script may have grown the buffers.
            self.check_buffers(&mut CapacityCheck::new(false));
        }
        while let Some(&request) = self.requests.get(self.next_request) {
            if !self.can_buffer_more() {
                self.send(executor, conns, request.pipeline as usize, outcomes);
                self.flush_running_pipeline(executor, conns, request.pipeline as usize);
            }
            if !executor.is_in_batch() {
                // If another executor holds the barrier, this fails, but commands that need no
                // locks still run.
                executor.enter_batch();
            }
            if request.kind == RequestKind::Script && self.is_runnable(conns, request) {
                executor.evict_if_needed();
                return Some(self.take_transaction(executor, conns, outcomes));
            }
            let count = self.open_window(executor, conns, self.next_request);
            if count > 0 {
                self.next_request += self.run_window(executor, conns, self.next_request, count);
            } else if self.needs_fiber(conns, request) {
                return Some(self.take_transaction(executor, conns, outcomes));
            } else {
                self.run_single(executor, conns, self.next_request);
                self.next_request += 1;
            }
            self.report_out_capacity(executor);
        }
        let all = self.pipelines.len();
        self.send(executor, conns, all, outcomes);
        self.clear();
        None
    }

    /// Returns `true` if the request should still run in this round.
    fn is_runnable(&self, conns: &ConnTable, request: Request) -> bool {
        let pipeline = &self.pipelines[request.pipeline as usize];
        let closing = ClientFlags::CLOSE_AFTER_REPLY.union(ClientFlags::CLOSE_ASAP);
        pipeline.stopped.is_none() && !conns[pipeline.slot].client.flags.intersects(closing)
    }

    /// Returns `true` if an earlier attempt has found that the request must run as a transaction.
    fn needs_fiber(&self, conns: &ConnTable, request: Request) -> bool {
        let client = &conns[self.pipelines[request.pipeline as usize].slot].client;
        client.needs_fiber() && request.spans > 0 && self.is_runnable(conns, request)
    }

    /// Takes the next request out of the round, and its connection out of the table.
    fn take_transaction(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        outcomes: &mut Vec<ConnOutcome>,
    ) -> TransactionRequest {
        let started_at = executor.ticks();
        if self.next_request >= self.prefetched_until {
            self.prefetch_script_keys(executor, conns);
        }
        let request = self.requests[self.next_request];
        let index = request.pipeline as usize;
        if self.first_unsent < index {
            let since = *self.unsent_since.get_or_insert(started_at);
            if executor.micros(started_at.wrapping_sub(since)) >= REPLY_DELAY_US_MAX {
                self.send(executor, conns, index, outcomes);
            }
        }
        let end = self.request_end(self.next_request);
        let pipeline = &mut self.pipelines[index];
        if pipeline.reply_start == usize::MAX {
            pipeline.reply_start = self.out.len();
        }
        let mut buffers = self.script_buffers.take().unwrap_or_default();
        let ScriptBuffers { bytes, spans, .. } = &mut *buffers;
        let first = request.first_span as usize;
        let request_spans = &self.spans[first..first + request.spans as usize];
        if pipeline.buffer == 0 {
            let start = request.start as usize;
            bytes.extend_from_slice(&self.input[start..end]);
            let rebase = |at: u32| at as usize - start;
            spans.extend(request_spans.iter().map(|s| Span::new(rebase(s.start), rebase(s.end))));
        } else {
            // Move the buffer instead of copying it, because it may be large.
            *bytes = std::mem::take(&mut self.query_buffers[pipeline.buffer - 1]);
            spans.extend_from_slice(request_spans);
        }
        let slot = pipeline.slot;
        let conn = conns.take(slot).expect("the connection is in the table");
        TransactionRequest { slot, conn, buffers, large_reply: None, started_at, hold_offset: 0 }
    }

    /// Prefetches the declared keys of the upcoming scripts together. Scripts run one at a time, so
    /// their cache misses would not overlap otherwise.
    #[inline(never)] // runs once for many scripts
    fn prefetch_script_keys(&mut self, executor: &mut Executor, conns: &ConnTable) {
        let scripts = self.requests[self.next_request..].iter().take(PREFETCH_SCRIPTS_MAX);
        let count = scripts.take_while(|request| request.kind == RequestKind::Script).count();
        self.prefetched_until = self.next_request + count;
        if count < 2 || !executor.is_in_batch() {
            return;
        }
        let mut keys = SmallVec::<[(usize, u16, KeyHint); 2 * PREFETCH_SCRIPTS_MAX]>::new();
        let shards = &executor.server.engine.store.shards;
        for &request in &self.requests[self.next_request..self.prefetched_until] {
            let args = self.args(request);
            let db = conns[self.pipelines[request.pipeline as usize].slot].client.db;
            for key in declared_keys(&args) {
                let key = Key::new(key);
                let shard = shards.of_slot(key.slot);
                if shards.try_lock(&mut executor.held, shard) {
                    shards.data(&executor.held, shard).db(db).prefetch_table(key.slot);
                    keys.push((shard, db, KeyHint::new(&key)));
                }
            }
        }
        let lookups = || {
            keys.iter().map(|&(shard, db, key)| (shards.data(&executor.held, shard).db(db), key))
        };
        lookups().for_each(|(db, key)| db.prefetch_bucket(key.slot, key.hash));
        lookups().for_each(|(db, key)| db.prefetch_entry(key.slot, key.hash));
        (0..VALUE_PREFETCH_DEPTH).for_each(|depth| {
            lookups().for_each(|(db, key)| {
                db.prefetch_value(key.slot, key.hash, depth, None);
            });
        });
        executor.release();
    }

    /// Takes back a request that [`Round::run`] returned, with its reply and its connection.
    pub(super) fn finish_transaction(
        &mut self,
        executor: &Executor,
        conns: &mut ConnTable,
        transaction: TransactionRequest,
        result: Result<(), WaitReason>,
    ) {
        let TransactionRequest { slot, conn, mut buffers, large_reply, started_at, hold_offset } =
            transaction;
        let ScriptBuffers { bytes, spans, replies } = &mut *buffers;
        executor.stats.busy_ticks.add(executor.ticks().wrapping_sub(started_at));
        conns.put_back(slot, conn);
        if let Some(reply) = large_reply {
            SharedPart::append(vec![reply], &mut self.out, &mut self.shared);
        } else if self.out.is_empty() {
            std::mem::swap(&mut self.out, replies);
        } else {
            self.out.extend_from_slice(replies);
        }
        let pipeline = &mut self.pipelines[self.requests[self.next_request].pipeline as usize];
        pipeline.hold_offset = pipeline.hold_offset.max(hold_offset);
        match pipeline.buffer {
            0 => bytes.clear(),
            query_buffer => self.query_buffers[query_buffer - 1] = std::mem::take(bytes),
        }
        spans.clear();
        replies.clear();
        self.script_buffers = Some(buffers);
        self.apply_result(conns, self.next_request, result);
        self.next_request += 1;
    }

    /// Ends the round for all other connections while a transaction is suspended. Completed replies
    /// are sent. Requests that have not started go back to their query buffers, and `on_requeue` is
    /// called with the slot of each such connection.
    pub(super) fn release_other_conns(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        outcomes: &mut Vec<ConnOutcome>,
        mut on_requeue: impl FnMut(usize),
    ) {
        let own = self.requests[self.next_request].pipeline;
        self.send(executor, conns, own as usize, outcomes);
        let after =
            self.requests[self.next_request..].partition_point(|request| request.pipeline <= own);
        let mut next = self.next_request + after;
        while let Some(&request) = self.requests.get(next) {
            self.stop_pipeline(conns, request.pipeline, next, WaitReason::Latch);
            on_requeue(self.pipelines[request.pipeline as usize].slot);
            next +=
                self.requests[next..].partition_point(|other| other.pipeline <= request.pipeline);
        }
        self.requests.truncate(self.next_request + after);
        self.pipelines.truncate(own as usize + 1);
    }

    fn clear(&mut self) {
        self.input_len = 0;
        self.next_request = 0;
        self.prefetched_until = 0;
        self.first_unsent = 0;
        self.unsent_since = None;
        self.query_buffers.clear();
        self.spans.clear();
        self.requests.clear();
        self.pipelines.clear();
        self.out.clear();
    }

    /// Accounts for, and possibly shrinks, the unused capacity of the growable buffers. Call only
    /// between rounds.
    pub(super) fn check_capacity(&mut self, check: &mut CapacityCheck) {
        self.check_buffers(check);
        self.reported_out_capacity = self.out.capacity();
    }

    fn check_buffers(&mut self, check: &mut CapacityCheck) {
        let Self {
            query_buffers,
            spans,
            requests,
            pipelines,
            window,
            out,
            script_buffers,
            spare_capacity: spare,
            ..
        } = self;
        check.exclude(spare, |check| {
            if let Some(buffers) = script_buffers {
                check.visit(&mut buffers.bytes);
                check.visit(&mut buffers.spans);
                check.visit(&mut buffers.replies);
            }
            check.visit(query_buffers);
            check.visit(spans);
            check.visit(requests);
            check.visit(pipelines);
            check.visit(window);
            check.visit(out);
        });
    }

    /// Reports a change in the capacity of the reply buffer, so that replies that are about to be
    /// sent do not cause evictions.
    #[inline]
    fn report_out_capacity(&mut self, executor: &Executor) {
        let capacity = self.out.capacity();
        if capacity != self.reported_out_capacity {
            let spare = &executor.stats.excess_capacity;
            let previous = std::mem::replace(&mut self.reported_out_capacity, capacity) as u64;
            spare.set((spare.get() + capacity as u64).saturating_sub(previous));
            self.check_buffers(&mut CapacityCheck::new(false));
        }
    }

    /// Builds a window from the requests starting at `first`: latches their shards and prefetches
    /// their tables and buckets. Returns its length, which is 0 if the first command cannot take
    /// the fast path or its shard is busy.
    fn open_window(&mut self, executor: &mut Executor, conns: &ConnTable, first: usize) -> usize {
        self.window.clear();
        if !executor.is_in_batch() {
            return 0;
        }
        executor.evict_if_needed();
        self.has_tracking_client = false;
        let may_track = executor.server.engine.store.tracking.is_enabled();
        if may_track {
            executor.limit_tracked_keys();
        }
        let Executor { server, held, stats, now_ms, eviction, .. } = executor;
        let now_ms = *now_ms;
        let limits_writes = eviction.limits_writes();
        if !server.messaging.monitors.is_empty()
            || server.pause.until(now_ms).is_some()
            || server.scripting.running.is_busy()
            || server.lacks_replicas()
            || server.status.has_reject_reasons()
            || server.config.import_mode.get()
        {
            return 0;
        }
        let is_replica = server.replication.is_replica();
        if is_replica && !server.replication.is_link_up() {
            // The general path applies `replica-serve-stale-data`.
            return 0;
        }
        let is_single_worker = server.engine.store.shards.is_single();
        let max = if is_single_worker { WINDOW_MAX } else { MULTI_WORKER_WINDOW_MAX };
        for &request in self.requests[first..].iter().take(max) {
            let pipeline = &self.pipelines[request.pipeline as usize];
            let client = &conns[pipeline.slot].client;
            if pipeline.stopped.is_some()
                || request.kind != RequestKind::Normal
                || !client.can_use_fast_path()
            {
                break;
            }
            let FastPath::Yes(command) = check_fast_path(server, client, &self.args(request))
            else {
                break;
            };
            if limits_writes && command.command.flags.intersects(Flags::DENYOOM) {
                break;
            }
            if is_replica
                && (command.command.is_write()
                    || client.flags.intersects(ClientFlags::CAPA_REDIRECT))
            {
                break;
            }
            if !server.engine.store.shards.try_lock(held, command.shard) {
                let may_spin = self.window.is_empty();
                if !may_spin || !server.engine.store.shards.spin_lock(held, command.shard) {
                    stats.lock_contended.add(1);
                    break;
                }
            }
            let data = server.engine.store.shards.data(held, command.shard);
            if command.command.is_write() && data.waiters.has_waiters(command.key.hash) {
                // Only the general path serves blocked clients.
                break;
            }
            if data.locked.contains(command.key.hash) || client.info.killed.load(Ordering::Acquire)
            {
                break;
            }
            if may_track {
                let is_tracked = client.flags.intersects(ClientFlags::TRACKING);
                // The invalidations of earlier writes, including redirected ones, must precede the
                // reply; under the latch, they are all pending. Invalidations caused by a client's
                // own write must directly follow its reply. Only the general path delivers them.
                if client.info.has_pending_pushes() || is_tracked && command.command.is_write() {
                    break;
                }
                self.has_tracking_client |= is_tracked;
            }
            data.db(command.db).prefetch_table(command.key.slot);
            self.window.push(command);
        }
        if let Some(cluster) = &server.cluster {
            // Check slot ownership under the latches, so that it cannot change before the commands
            // run.
            let map = cluster.map();
            let first_unstable = self.window.iter().position(|c| !map.is_stable(c.key.slot));
            self.window.truncate(first_unstable.unwrap_or(self.window.len()));
            if !cluster.is_writable(server.clock.raw()) {
                let write = self.window.iter().position(|c| c.command.is_write());
                self.window.truncate(write.unwrap_or(self.window.len()));
            }
        }
        for command in &self.window {
            let data = server.engine.store.shards.data(held, command.shard);
            data.db(command.db).prefetch_bucket(command.key.slot, command.key.hash);
        }
        if self.window.is_empty() {
            executor.release();
        }
        self.window.len()
    }

    /// Runs a window up to its first expensive command, and commits. Returns the number of commands
    /// that ran.
    fn run_window(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        first: usize,
        count: usize,
    ) -> usize {
        if count > 1 {
            self.prefetch(executor, first);
        }
        executor.stats.lock_windows.add(1);
        let window_start = executor.ticks();
        executor.refresh_clock(window_start);
        let mut start = window_start;
        let mut out = std::mem::take(&mut self.out);
        for index in 0..count {
            let request = self.requests[first + index];
            let command = self.window[index];
            let pipeline = &mut self.pipelines[request.pipeline as usize];
            if pipeline.reply_start == usize::MAX {
                pipeline.reply_start = out.len();
            }
            let client = &mut conns[pipeline.slot].client;
            let ended = run_fast(executor, client, command, &self.args(request), &mut out, start);
            let Some(end) = ended else {
                self.requests[first + index].kind = RequestKind::Expensive;
                self.window.truncate(index);
                break;
            };
            start = end;
            if self.has_tracking_client && client.flags.intersects(ClientFlags::TRACKING) {
                executor.track_fast_read(client, command, &self.args(request));
            }
            let next = self.requests[first + index + 1..first + count].first();
            if next.is_none_or(|next| next.pipeline != request.pipeline) {
                // For `CLIENT LIST`. Only a client's last command in the window is stored.
                client.info.last_command.store(command.command.id as u32 + 1, Ordering::Relaxed);
            }
        }
        self.out = out;
        if !executor.buffers.shared_reply_parts.is_empty() {
            self.shared.append(&mut executor.buffers.shared_reply_parts);
        }
        executor.stats.busy_ticks.add(start.wrapping_sub(window_start));
        let write_offset = executor.log.write_offset;
        executor.commit();
        if executor.log.write_offset != write_offset {
            self.record_write_offsets(executor.log.write_offset, conns, first);
        }
        if executor.server.engine.durable_offset.holds_replies() {
            self.record_hold_offsets(executor, first);
        }
        self.window.len()
    }

    /// Sets the last write offset of the clients that wrote in the window that starts at request
    /// `first`.
    fn record_write_offsets(&self, write_offset: u64, conns: &mut ConnTable, first: usize) {
        for (request, command) in self.requests[first..].iter().zip(&self.window) {
            if command.command.is_write() {
                conns[self.pipelines[request.pipeline as usize].slot].client.write_offset =
                    write_offset;
            }
        }
    }

    /// Records the log offset that each reply of the window must wait for.
    fn record_hold_offsets(&mut self, executor: &Executor, first: usize) {
        for (request, command) in self.requests[first..].iter().zip(&self.window) {
            let pipeline = &mut self.pipelines[request.pipeline as usize];
            pipeline.hold_offset = pipeline
                .hold_offset
                .max(executor.server.engine.durable_offset.required_for_key(command.key.hash));
        }
    }

    /// Prefetches the entries of the window's keys, and then the start of values that are stored
    /// outside their entries. The buckets have been prefetched already.
    fn prefetch(&self, executor: &Executor, first: usize) {
        let shards = &executor.server.engine.store.shards;
        // One bit for each command that has another level to prefetch.
        let mut deeper = 0u32;
        for (index, command) in self.window.iter().enumerate() {
            let data = shards.data(&executor.held, command.shard);
            data.db(command.db).prefetch_entry(command.key.slot, command.key.hash);
            deeper |= u32::from(command.command.spec.group != Group::String) << index;
        }
        for depth in 0..VALUE_PREFETCH_DEPTH {
            let mut left = std::mem::take(&mut deeper);
            while left != 0 {
                let index = left.trailing_zeros() as usize;
                left &= left - 1;
                let command = &self.window[index];
                let args = self.args(self.requests[first + index]);
                let element = element_of(command.command.spec.group, &args);
                let db = shards.data(&executor.held, command.shard).db(command.db);
                let FastCommand { key, .. } = command;
                let has_more = db.prefetch_value(key.slot, key.hash, depth, element);
                deeper |= u32::from(has_more) << index;
            }
        }
    }

    /// Runs one request through the general dispatch path.
    fn run_single(&mut self, executor: &mut Executor, conns: &mut ConnTable, at: usize) {
        let request = self.requests[at];
        if !self.is_runnable(conns, request) {
            return;
        }
        let pipeline = &mut self.pipelines[request.pipeline as usize];
        if pipeline.reply_start == usize::MAX {
            pipeline.reply_start = self.out.len();
        }
        let conn = &mut conns[pipeline.slot];
        if request.spans == 0 {
            if let Some(error) = &pipeline.error {
                tracing::debug!("Protocol error from client {}: {error}", conn.client.id);
                Reply::new(&mut self.out, conn.client.resp).error(&format!("ERR {error}"));
                conn.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
            }
            return;
        }
        let mut out = std::mem::take(&mut self.out);
        executor.take_reply_hold_offset();
        executor.is_expensive = request.kind == RequestKind::Expensive;
        let start = executor.ticks();
        let result = match self.take_large_request(at) {
            None => process(executor, &mut conn.client, &self.args(request), &mut out),
            Some(request_bytes) => {
                let (first, count) = (request.first_span as usize, request.spans as usize);
                let args = Args::new(&request_bytes, &self.spans[first..first + count]);
                executor.buffers.request_buffer = Some(request_bytes.clone());
                let result = process(executor, &mut conn.client, &args, &mut out);
                executor.buffers.request_buffer = None;
                // If a value now shares the buffer, nothing is lost: no request followed this one
                // in it.
                let buffer = self.pipelines[request.pipeline as usize].buffer;
                self.query_buffers[buffer - 1] = request_bytes.into_buffer().unwrap_or_default();
                result
            }
        };
        executor.stats.busy_ticks.add(executor.ticks().wrapping_sub(start));
        let pipeline = &mut self.pipelines[request.pipeline as usize];
        pipeline.hold_offset = pipeline.hold_offset.max(executor.take_reply_hold_offset());
        self.out = out;
        self.shared.append(&mut executor.buffers.shared_reply_parts);
        self.apply_result(conns, at, result);
    }

    /// Takes the query buffer of a large request, so that its value can share it. Returns `None`
    /// unless the request is the last data in that buffer.
    fn take_large_request(&mut self, at: usize) -> Option<SharedBytes> {
        let request = self.requests[at];
        let query_buffer = self.pipelines[request.pipeline as usize].buffer.checked_sub(1)?;
        let is_last = self.request_end(at) == self.query_buffers[query_buffer].len();
        (request.kind == RequestKind::Large && is_last)
            .then(|| std::mem::take(&mut self.query_buffers[query_buffer]).into())
    }

    /// Applies the result of the request at index `at` to the rest of its pipeline.
    fn apply_result(&mut self, conns: &mut ConnTable, at: usize, result: Result<(), WaitReason>) {
        if let Err(reason) = result {
            // A blocked request has been consumed. Only the later ones go back.
            let first = at + usize::from(reason == WaitReason::Blocked);
            self.stop_pipeline(conns, self.requests[at].pipeline, first, reason);
        }
    }

    /// Returns the offset in its pipeline's buffer at which the request at index `at` ends.
    fn request_end(&self, at: usize) -> usize {
        let pipeline = self.requests[at].pipeline;
        match self.requests.get(at + 1) {
            Some(next) if next.pipeline == pipeline => next.start as usize,
            _ => self.pipelines[pipeline as usize].end,
        }
    }

    /// Stops a pipeline before the request at index `at`. That request and the later ones go back
    /// to the connection's query buffer.
    fn stop_pipeline(
        &mut self,
        conns: &mut ConnTable,
        pipeline: u32,
        at: usize,
        reason: WaitReason,
    ) {
        let index = pipeline as usize;
        if self.pipelines[index].stopped.is_some() {
            return;
        }
        self.pipelines[index].stopped = Some(reason);
        let Some(&first) = self.requests.get(at).filter(|request| request.pipeline == pipeline)
        else {
            return;
        };
        let rest = &self.requests[at..];
        let rest = &rest[..rest.partition_point(|request| request.pipeline == pipeline)];
        let mut bytes = Vec::new();
        if rest.iter().any(|request| self.is_inline(*request)) {
            // Inline requests were unquoted in place and cannot be parsed again, so encode them as
            // RESP.
            for (offset, request) in rest.iter().enumerate() {
                if self.is_inline(*request) {
                    write_request(&mut bytes, &self.args(*request));
                } else {
                    let range = request.start as usize..self.request_end(at + offset);
                    bytes.extend_from_slice(&self.buffer_of(pipeline)[range]);
                }
            }
        } else {
            let range = first.start as usize..self.pipelines[index].end;
            match self.pipelines[index].buffer {
                0 => bytes.extend_from_slice(&self.input[range]),
                query_buffer => {
                    // Reuse the buffer instead of copying it, because it may be large.
                    bytes = std::mem::take(&mut self.query_buffers[query_buffer - 1]);
                    bytes.truncate(range.end);
                    bytes.drain(..range.start);
                }
            }
        }
        let conn = &mut conns[self.pipelines[index].slot];
        bytes.append(&mut conn.query_buffer);
        conn.query_buffer = bytes;
        conn.resume = None;
    }

    /// Returns `true` for an inline request. Its first argument is at its very start, where a RESP
    /// request has its header.
    fn is_inline(&self, request: Request) -> bool {
        request.spans > 0 && self.spans[request.first_span as usize].start == request.start
    }

    fn buffer_of(&self, pipeline: u32) -> &[u8] {
        match self.pipelines[pipeline as usize].buffer {
            0 => &self.input,
            query_buffer => &self.query_buffers[query_buffer - 1],
        }
    }

    /// Sends the replies of a pipeline that still has requests to run, if they are large. A short
    /// request can have a long reply, and a pipeline can have many of them.
    fn flush_running_pipeline(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        running: usize,
    ) {
        let Some(pipeline) = self.pipelines.get(running) else { return };
        if self.can_buffer_more() || pipeline.reply_start == usize::MAX {
            return;
        }
        let hold_offset = pipeline.hold_offset.max(executor.write_aof());
        let (from, sent_bytes) = (pipeline.reply_start, (pipeline.sent_bytes, hold_offset));
        let conn = &mut conns[pipeline.slot];
        let replies =
            ConnReplies { out: &self.out, shared: &self.shared, range: from..self.out.len() };
        let len = replies.len();
        if conn.has_hard_limit(executor) {
            // A client with a hard limit gets either all replies of the round or none.
            if conn.is_over_hard_limit(executor, len) {
                conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
                self.out.truncate(from);
                self.shared.retain(|part| part.at < from);
                self.out.shrink_to(OUT_BYTES_SOFT_MAX);
            }
            return;
        }
        if !replies.deliver(executor, conn, sent_bytes) {
            conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
        }
        self.pipelines[running].sent_bytes += len;
        self.out.truncate(from);
        self.shared.clear();
    }

    /// Returns `true` if the replies so far are small enough to wait for more.
    fn can_buffer_more(&self) -> bool {
        self.out.len() <= OUT_BYTES_SOFT_MAX && self.shared.is_empty()
    }

    /// Returns the range of a pipeline's replies in the output.
    fn replies_of(&self, pipeline: usize) -> Range<usize> {
        let to = self.replies_start(pipeline + 1);
        self.pipelines[pipeline].reply_start.min(to)..to
    }

    /// Returns the offset in the output at which the replies of `pipeline` and the later pipelines
    /// start.
    fn replies_start(&self, pipeline: usize) -> usize {
        let mut starts = self.pipelines[pipeline..].iter().map(|later| later.reply_start);
        starts.find(|from| *from != usize::MAX).unwrap_or(self.out.len())
    }

    /// Removes the replies of the pipelines before `end` from the output. Those of the running
    /// pipeline, if any, move to the front.
    fn drop_replies_before(&mut self, end: usize) {
        let from = self.replies_start(end);
        self.out.drain(..from);
        self.shared.retain_mut(|part| {
            let is_kept = part.at >= from;
            part.at = part.at.wrapping_sub(from);
            is_kept
        });
        for pipeline in &mut self.pipelines[end..] {
            if pipeline.reply_start != usize::MAX {
                pipeline.reply_start -= from;
            }
        }
    }

    /// Sends the replies of the pipelines before `end`, after writing their changes to the AOF.
    fn send(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        end: usize,
        outcomes: &mut Vec<ConnOutcome>,
    ) {
        let unwritten_offset = executor.write_aof();
        self.unsent_since = None;
        let mut is_any_closed = false;
        for index in self.first_unsent..end {
            let range = self.replies_of(index);
            let pipeline = &self.pipelines[index];
            let conn = &mut conns[pipeline.slot];
            // Publish the count first: a client may query it as soon as it has the reply.
            conn.client.info.commands.store(conn.client.commands, Ordering::Relaxed);
            let replies = ConnReplies { out: &self.out, shared: &self.shared, range };
            let must_close = !replies.deliver(
                executor,
                conn,
                (pipeline.sent_bytes, pipeline.hold_offset.max(unwritten_offset)),
            );
            is_any_closed |= must_close;
            if pipeline.buffer > 0 {
                conn.recycle_query_buffer(std::mem::take(
                    &mut self.query_buffers[pipeline.buffer - 1],
                ));
                conn.publish_query_buffer_stats();
            }
            outcomes.push(ConnOutcome {
                slot: pipeline.slot,
                stopped: pipeline.stopped,
                must_close,
            });
        }
        if end == self.pipelines.len() {
            self.out.clear();
            self.shared.clear();
            if is_any_closed {
                // A huge reply for a closed client must not keep counting as used memory.
                self.out.shrink_to(OUT_BYTES_SOFT_MAX);
            }
        } else if end > self.first_unsent {
            self.drop_replies_before(end);
        }
        self.first_unsent = self.first_unsent.max(end);
    }
}

/// The replies of one connection in the round's output.
struct ConnReplies<'a> {
    out: &'a [u8],
    /// Large strings to be sent between the bytes of `out`.
    shared: &'a [SharedPart],
    range: Range<usize>,
}

impl ConnReplies<'_> {
    fn parts(&self) -> impl Iterator<Item = &SharedPart> {
        self.shared.iter().filter(|part| self.range.contains(&part.at))
    }

    fn len(&self) -> usize {
        self.range.len() + self.parts().map(|part| part.bytes.len()).sum::<usize>()
    }

    /// Sends the replies, and queues what the socket does not accept. Returns `false` if the
    /// connection must be closed.
    ///
    /// `sent_bytes` were already sent in this round, and count towards the output limit. The
    /// replies are held until the log is durable up to `hold_offset`.
    fn deliver(
        &self,
        executor: &Executor,
        conn: &mut Conn,
        (sent_bytes, hold_offset): (usize, u64),
    ) -> bool {
        if conn.client.flags.intersects(ClientFlags::CLOSE_ASAP) {
            return false;
        }
        if self.range.is_empty() {
            return true;
        }
        let len = self.len();
        let all = sent_bytes + len;
        if all > REPLY_BUFFER_BYTES_MAX as usize && conn.is_over_hard_limit(executor, all) {
            return false;
        }
        if hold_offset > 0 && hold_offset > reply_release_offset(&executor.server) {
            conn.hold_until(hold_offset);
        }
        executor.stats.writes.add(1);
        executor.stats.net_output_bytes.add(len as u64);
        conn.client.info.record_reply_bytes(len);
        let is_connected = self.send(conn).is_ok();
        conn.update_memory_usage(&executor.server.clients);
        is_connected
    }

    fn send(&self, conn: &mut Conn) -> io::Result<()> {
        let mut from = self.range.start;
        for part in self.parts() {
            conn.send(&self.out[from..part.at])?;
            conn.send_shared(part.bytes.clone())?;
            from = part.at;
        }
        conn.send(&self.out[from..self.range.end])
    }
}

/// Guesses the field or member that a single-key command accesses, ignoring its options. The result
/// is used only for prefetching.
#[inline]
fn element_of<'a>(group: Group, args: &Args<'a>) -> Option<&'a [u8]> {
    match group {
        Group::Hash => args.get(2),
        Group::Set | Group::SortedSet | Group::Geo if args.len() > 2 => {
            Some(args.at(args.len() - 1))
        }
        _ => None,
    }
}

/// Encodes a request as a RESP array.
fn write_request(to: &mut Vec<u8>, args: &Args<'_>) {
    to.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args.iter() {
        to.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        to.extend_from_slice(arg);
        to.extend_from_slice(b"\r\n");
    }
}

/// Returns `true` if the command name starts like `EVAL`, `FCALL` or `EXEC`, and so may run a
/// script.
#[inline]
fn is_script(bytes: &[u8], name: Span) -> bool {
    let Some(start) = bytes[..name.end as usize].get(name.start as usize..) else { return false };
    let Some(start) = start.first_chunk() else { return false };
    let word = u32::from_le_bytes(*start) | u32::from_le_bytes([0x20; 4]);
    [b"eval", b"fcal", b"exec"].iter().any(|script| u32::from_le_bytes(**script) == word)
}

/// Returns the first few keys that an `EVAL` or `FCALL` request declares.
fn declared_keys<'a>(args: &Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let numkeys = args.from(2).iter().next().and_then(|count| std::str::from_utf8(count).ok());
    let count = numkeys.and_then(|count| count.parse::<usize>().ok()).unwrap_or(0);
    let end = args.len().min(3 + count.min(PREFETCH_SCRIPT_KEYS_MAX));
    (3..end).map(|at| args.at(at))
}
