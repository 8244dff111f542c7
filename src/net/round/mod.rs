//! A round: one pass of reading requests from the ready connections, running them and sending the
//! replies.
//!
//! After parsing ([`requests`]), a request takes one of three paths:
//!
//! - Single-key commands run in prefetched groups ([`window`]). So do [`publishes`].
//! - Scripts, transactions and expensive commands are returned to the event loop ([`transaction`]).
//! - All other commands take the general dispatch path.
//!
//! The [`replies`] of a connection are sent with one system call.

mod publishes;
mod replies;
mod requests;
mod transaction;
mod window;

use tsubame_base::protocol::{Args, ProtocolError, Reply, SharedPart, Span};
use tsubame_base::shared_bytes::LONG_BYTES;
use tsubame_base::sys::{CapacityCheck, TemporaryMemory, kind, lazy_free, retained_bytes};

use self::transaction::ScriptBuffers;
pub(super) use self::transaction::TransactionRequest;
use crate::dispatch::{Executor, FastCommand, process};
use crate::net::conns::ConnTable;
use crate::server::command::{Command, Flags, Run, WaitReason};
use crate::session::ClientFlags;

/// Number of pointer levels prefetched from an entry towards the bytes of its value. Each level is
/// prefetched for the whole window before the next.
const VALUE_PREFETCH_DEPTH: u32 = 3;

/// Replies are sent once their copied bytes exceed this size, even in the middle of a round.
const OUT_BYTES_SOFT_MAX: usize = 64 * 1024;

/// Maximum time for which completed replies wait for scripts. Sending them before every script
/// would wake their clients one at a time, which costs more than a short script.
pub(super) const REPLY_DELAY_US_MAX: u64 = 200;

/// The number of requests of a pipeline whose cold values are read together.
const READ_AHEAD_REQUESTS: usize = 256;

/// Maximum size of the input buffer that the connections of a round share.
const INPUT_BYTES_MAX: usize = super::conn::LARGE_READ_BYTES;

/// The input buffer retains this many times the capacity of other buffers.
const INPUT_RETAINED_FACTOR: usize = 4;

/// A parsed request.
#[derive(Debug, Default, Clone, Copy)]
struct Request {
    pipeline: u32,
    first_span: u32,
    spans: u32,
    /// The offset of the request in its pipeline's buffer.
    start: u32,
    /// `None` if it names no command.
    command: Option<&'static Command>,
    /// The hash slot of its key if it is a single-key command.
    slot: Option<u16>,
    /// It is so large that its value should take over the buffer instead of copying it.
    is_large: bool,
    /// It must wait for a publish fence. It then has no command and no slot.
    is_fenced: bool,
    /// It is a `MULTI` whose transaction could not take the fast path.
    is_declined: bool,
}

impl Request {
    /// Returns `true` for a script or an `EXEC`, which may take a long time.
    fn is_transaction(self) -> bool {
        self.command.is_some_and(|command| command.spec.run.is_transaction())
    }

    /// Returns `true` for a well-formed `MULTI`.
    #[inline]
    fn is_multi(self) -> bool {
        self.spans == 1 && self.command.is_some_and(|it| it.spec.starts_transaction)
    }

    /// Returns `true` for a well-formed `EXEC`.
    fn is_exec(self) -> bool {
        self.spans == 1 && self.command.is_some_and(|it| matches!(it.spec.run, Run::Exec))
    }
}

/// The requests and replies of one connection in a round.
#[derive(Debug, Default)]
struct Pipeline {
    token: usize,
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
#[derive(Default)]
pub(super) struct Round {
    input: Vec<u8>,
    input_len: usize,
    query_buffers: Vec<Vec<u8>>,
    spans: Vec<Span>,
    requests: Vec<Request>,
    pipelines: Vec<Pipeline>,
    /// The union of the flags of the requests' commands.
    command_flags: Flags,
    window: Vec<FastCommand>,
    /// A client in the current window has tracking enabled.
    has_tracking_client: bool,
    out: Vec<u8>,
    /// The capacity of `out` when it was last reported to the worker's statistics.
    reported_out_capacity: usize,
    /// Accounts for the unused capacity of all buffers.
    spare_capacity: TemporaryMemory<kind::Buffers>,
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

/// The state in which a round leaves a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ConnOutcome {
    pub(super) token: usize,
    pub(super) stopped: Option<WaitReason>,
    /// The connection is lost or must be closed.
    pub(super) must_close: bool,
}

impl Round {
    pub(super) fn with_buffers() -> Self {
        let bytes = retained_bytes();
        let (input, out) = (vec![0; INPUT_RETAINED_FACTOR * bytes], Vec::with_capacity(bytes));
        Self { input, out, reported_out_capacity: bytes, ..Self::default() }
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
        let mut count = 0;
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
            if request.is_transaction() && self.is_runnable(conns, request) {
                executor.evict_if_needed();
                return Some(self.take_transaction(executor, conns, outcomes));
            }
            if request.is_multi()
                && let Some(transactions) = self.take_pipelined(executor, conns, outcomes)
            {
                return Some(transactions);
            }
            count = self.open_window(executor, conns, self.next_request, count > 0);
            if count > 0 {
                self.next_request += self.run_window(executor, conns, self.next_request, count);
            } else if self.needs_fiber(conns, request) {
                return Some(self.take_transaction(executor, conns, outcomes));
            } else if self.has_pubsub_commands()
                && let published @ 1.. = self.run_publishes(executor, conns, self.next_request)
            {
                self.next_request += published;
            } else {
                self.run_single(executor, conns, self.next_request);
                self.next_request += 1;
                if self.pipelines[request.pipeline as usize].stopped.is_some() {
                    let rest = &self.requests[self.next_request..];
                    self.next_request += rest.partition_point(|it| it.pipeline == request.pipeline);
                }
            }
            self.report_out_capacity(executor);
        }
        self.publish_memory(executor);
        let all = self.pipelines.len();
        self.send(executor, conns, all, outcomes);
        self.clear();
        None
    }

    /// Lets `INFO` on another worker see the memory of the writes that are about to be acknowledged.
    /// Large requests and replies must stay invisible, because they are about to be freed.
    fn publish_memory(&mut self, executor: &mut Executor) {
        for buffer in self.query_buffers.iter_mut().filter(|it| it.capacity() >= LONG_BYTES) {
            lazy_free::free_buffer(std::mem::take(buffer));
        }
        if self.can_buffer_more() {
            executor.publish_memory();
        }
    }

    /// Returns `true` if the request should still run in this round.
    fn is_runnable(&self, conns: &ConnTable, request: Request) -> bool {
        let pipeline = &self.pipelines[request.pipeline as usize];
        pipeline.stopped.is_none() && !conns[pipeline.token].is_closing()
    }

    /// Returns `true` if an earlier attempt has found that the request must run as a transaction.
    fn needs_fiber(&self, conns: &ConnTable, request: Request) -> bool {
        let client = &conns[self.pipelines[request.pipeline as usize].token].client;
        client.needs_fiber() && request.command.is_some() && self.is_runnable(conns, request)
    }

    fn clear(&mut self) {
        self.input_len = 0;
        self.command_flags = Flags::empty();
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
        check.exclude(&self.spare_capacity, |check| {
            if let Some(buffers) = &mut self.script_buffers {
                check.visit(&mut buffers.bytes);
                check.visit(&mut buffers.spans);
                check.visit(&mut buffers.replies);
            }
            check.visit_scratch(&mut self.input, INPUT_RETAINED_FACTOR);
            check.visit(&mut self.query_buffers);
            check.visit(&mut self.spans);
            check.visit(&mut self.requests);
            check.visit(&mut self.pipelines);
            check.visit(&mut self.window);
            check.visit(&mut self.out);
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

    /// Runs one request through the general dispatch path.
    fn run_single(&mut self, executor: &mut Executor, conns: &mut ConnTable, at: usize) {
        let request = self.requests[at];
        if !self.is_runnable(conns, request) {
            return;
        }
        if request.is_fenced {
            return self.stop_pipeline(conns, request.pipeline, at, WaitReason::Fence);
        }
        let pipeline = &mut self.pipelines[request.pipeline as usize];
        pipeline.reply_start = pipeline.reply_start.min(self.out.len());
        let conn = &mut conns[pipeline.token];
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
        let start = executor.ticks();
        let result = match self.take_large_request(at) {
            None => {
                process(executor, &mut conn.client, request.command, &self.args(request), &mut out)
            }
            Some(request_bytes) => {
                let (first, count) = (request.first_span as usize, request.spans as usize);
                let args = Args::new(&request_bytes, &self.spans[first..first + count]);
                executor.buffers.request_buffer = Some(request_bytes.clone());
                let result = process(executor, &mut conn.client, request.command, &args, &mut out);
                executor.buffers.request_buffer = None;
                // If a value now shares the buffer, nothing is lost: no request followed this one
                // in it.
                let buffer = self.pipelines[request.pipeline as usize].buffer;
                self.query_buffers[buffer - 1] = request_bytes.into_buffer().unwrap_or_default();
                conn.exempt_input(self.query_buffers[buffer - 1].capacity());
                result
            }
        };
        let ticks = executor.ticks().saturating_sub(start);
        executor.stats.busy_ticks.add(ticks);
        conn.usage.record(ticks, executor.first_shard());
        let pipeline = &mut self.pipelines[request.pipeline as usize];
        pipeline.hold_offset = pipeline.hold_offset.max(executor.take_reply_hold_offset());
        self.out = out;
        self.shared.append(&mut executor.buffers.shared_reply_parts);
        self.apply_result(executor, conns, at, result);
    }

    /// Requests the cold values of the requests that follow the one at index `at` in its pipeline.
    #[cold]
    fn read_ahead(&self, executor: &mut Executor, conns: &mut ConnTable, at: usize) {
        let pipeline = self.requests[at].pipeline;
        let client = &mut conns[self.pipelines[pipeline as usize].token].client;
        for &request in self.requests[at + 1..].iter().take(READ_AHEAD_REQUESTS) {
            let command = request.command.filter(|_| request.pipeline == pipeline);
            if !command.is_some_and(|it| executor.read_ahead(client, it, &self.args(request))) {
                break;
            }
        }
    }

    /// Applies the result of the request at index `at` to the rest of its pipeline.
    fn apply_result(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        at: usize,
        result: Result<(), WaitReason>,
    ) {
        if let Err(reason) = result {
            if reason == WaitReason::Read && executor.is_in_batch() {
                self.read_ahead(executor, conns, at);
            }
            let request = self.requests[at];
            conns[self.pipelines[request.pipeline as usize].token].is_in_blocking_command =
                request.command.is_some_and(|it| it.flags.intersects(Flags::BLOCKING));
            // A blocked request has been consumed. Only the later ones go back.
            let first = at + usize::from(reason == WaitReason::Blocked);
            self.stop_pipeline(conns, request.pipeline, first, reason);
        }
    }
}
