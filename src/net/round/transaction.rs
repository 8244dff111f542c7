//! Takes scripts, `EXEC` and expensive commands out of a round.
//!
//! The event loop runs such a request on a fiber, so that it can suspend the request and serve
//! other clients. The request leaves the round with everything that it needs.

use smallvec::SmallVec;
use tsubame_base::protocol::{Args, SharedPart, Span, parse_i64};
use tsubame_base::shared_bytes::{LONG_BYTES, SharedBytes};
use tsubame_storage::keyspace::{Key, KeyId, prefetch_keys};
use tsubame_types::table::hash_bytes;

use super::{
    ConnOutcome, OUT_BYTES_SOFT_MAX, REPLY_DELAY_US_MAX, Request, Round, VALUE_PREFETCH_DEPTH,
};
use crate::dispatch::{Executor, can_run_pipelined, is_pipelinable, process, run_pipelined};
use crate::net::conn::Conn;
use crate::net::conns::ConnTable;
use crate::server::command::WaitReason;

/// Maximum number of scripts whose keys are prefetched together.
const PREFETCH_SCRIPTS_MAX: usize = 16;

/// Pipelined transactions are added to a fiber until it has this many requests.
const PIPELINED_REQUESTS_MAX: usize = 64;

/// Keys, each with its database.
type PrefetchKeys = SmallVec<[(u16, KeyId); 2 * PREFETCH_SCRIPTS_MAX]>;

/// Maximum number of keys prefetched per script.
const PREFETCH_SCRIPT_KEYS_MAX: i64 = 4;

/// Consecutive requests of one connection that may run for a long time. They are taken out of
/// their round together with that connection, and share a fiber.
pub(in crate::net) struct TransactionRequest {
    pub(in crate::net) token: usize,
    pub(in crate::net) conn: Box<Conn>,
    /// Boxed, because the request is moved into a fiber and back.
    buffers: Box<ScriptBuffers>,
    /// The index of the request that has run last.
    last: usize,
    /// That request has not run after all, because its transaction must be queued.
    is_declined: bool,
    /// The replies, if they are too large to be copied.
    large_reply: Option<SharedBytes>,
    pub(in crate::net) started_at: u64,
    /// The log offset that must be durable before the replies may be sent.
    hold_offset: u64,
}

/// The request and reply buffers of a [`TransactionRequest`].
#[derive(Default)]
pub(super) struct ScriptBuffers {
    pub(super) bytes: Vec<u8>,
    pub(super) spans: Vec<Span>,
    requests: Vec<Request>,
    pub(super) replies: Vec<u8>,
}

impl TransactionRequest {
    /// Runs the requests until one has to wait or has taken long.
    /// Returns the result of the last one.
    pub(in crate::net) fn run(&mut self, executor: &mut Executor) -> Result<(), WaitReason> {
        let ScriptBuffers { bytes, spans, requests, replies } = &mut *self.buffers;
        executor.take_reply_hold_offset();
        let args_of = |request: &Request| {
            let first = (request.first_span - requests[0].first_span) as usize;
            Args::new(bytes, &spans[first..][..request.spans as usize])
        };
        let result = loop {
            let (rest, client) = (&requests[self.last..], &mut self.conn.client);
            let result = if rest[0].is_multi()
                && let Some(end) = rest.iter().position(|it| it.is_exec())
            {
                let requests = (rest[..=end].iter())
                    .map(|it| (it.command.expect("it is pipelinable"), args_of(it), it.slot));
                run_pipelined(executor, client, requests, replies).map(|has_run| match has_run {
                    true => self.last += end,
                    false => self.is_declined = true,
                })
            } else {
                process(executor, client, rest[0].command, &args_of(&rest[0]), replies)
            };
            if result.is_err()
                || self.is_declined
                || self.last + 1 == requests.len()
                || replies.len() > OUT_BYTES_SOFT_MAX
                || self.conn.is_closing()
                || !executor.reuse_fiber(self.started_at, REPLY_DELAY_US_MAX)
            {
                break result;
            }
            self.last += 1;
        };
        self.conn.usage.record(0, executor.first_shard());
        self.hold_offset = executor.take_reply_hold_offset();
        if replies.len() >= LONG_BYTES {
            self.large_reply = Some(SharedBytes::temporary(std::mem::take(replies)));
        }
        result
    }
}

impl Round {
    /// Takes the next request and the transactions that follow it in its pipeline out of the round,
    /// and their connection out of the table.
    pub(super) fn take_transaction(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        outcomes: &mut Vec<ConnOutcome>,
    ) -> TransactionRequest {
        if self.next_request >= self.prefetched_until {
            self.prefetch_script_keys(executor, conns);
        }
        self.take_requests(executor, conns, self.prefetched_until, outcomes)
    }

    /// Like [`Round::take_transaction`], for the pipelined transactions that start at the next
    /// request. Returns `None` if that has to take the general path.
    #[inline(never)]
    pub(super) fn take_pipelined(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        outcomes: &mut Vec<ConnOutcome>,
    ) -> Option<TransactionRequest> {
        let (start, first) = (self.next_request, self.requests[self.next_request]);
        let client = &conns[self.pipelines[first.pipeline as usize].token].client;
        if first.is_declined
            || !self.is_runnable(conns, first)
            || !can_run_pipelined(executor, client)
        {
            return None;
        }
        let first_end = self.pipelined_end(first.pipeline, start)?;
        let mut end = first_end;
        while end - start < PIPELINED_REQUESTS_MAX
            && let Some(next) = self.pipelined_end(first.pipeline, end)
        {
            end = next;
        }
        executor.evict_if_needed();
        if end > first_end {
            let mut keys = PrefetchKeys::new();
            for &request in self.requests[start..end].iter().take(PIPELINED_REQUESTS_MAX) {
                let at = request.command.and_then(|it| it.single_key(request.spans as usize));
                if let Some((at, slot)) = at.zip(request.slot)
                    && keys.len() < keys.inline_size()
                    && keys.iter().rev().all(|(_, key)| key.slot != slot)
                {
                    keys.push((
                        client.db,
                        KeyId { hash: hash_bytes(self.args(request).at(at)), slot },
                    ));
                }
            }
            prefetch(executor, keys);
        }
        Some(self.take_requests(executor, conns, end, outcomes))
    }

    /// Returns the index after the pipelined transaction that starts at index `at`, if one does.
    fn pipelined_end(&self, pipeline: u32, at: usize) -> Option<usize> {
        let (_, rest) = self.requests[at..].split_first().filter(|it| it.0.is_multi())?;
        let count = rest.iter().position(|request| {
            request.pipeline != pipeline
                || request.is_large
                || !request.command.is_some_and(|it| is_pipelinable(it, request.spans as usize))
        })?;
        (rest[count].pipeline == pipeline && rest[count].is_exec()).then_some(at + count + 2)
    }

    /// Takes the next requests of one pipeline, up to the index `end`.
    #[inline(always)]
    fn take_requests(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        end: usize,
        outcomes: &mut Vec<ConnOutcome>,
    ) -> TransactionRequest {
        let started_at = executor.ticks();
        let first = self.requests[self.next_request];
        let index = first.pipeline as usize;
        if self.first_unsent < index {
            let since = *self.unsent_since.get_or_insert(started_at);
            if executor.micros(started_at.wrapping_sub(since)) >= REPLY_DELAY_US_MAX {
                self.send(executor, conns, index, outcomes);
            }
        }
        let mut buffers = self.script_buffers.take().unwrap_or_default();
        let ScriptBuffers { bytes, spans, requests, .. } = &mut *buffers;
        let group = self.requests.iter().take(end).skip(self.next_request);
        requests.extend(group.take_while(|request| request.pipeline == first.pipeline));
        let (last, end) = (
            requests[requests.len() - 1],
            self.request_end(self.next_request + requests.len() - 1),
        );
        let pipeline = &mut self.pipelines[index];
        pipeline.reply_start = pipeline.reply_start.min(self.out.len());
        let mut start = 0;
        if pipeline.buffer == 0 {
            start = first.start as usize;
            bytes.extend_from_slice(&self.input[start..end]);
        } else {
            // Move the buffer instead of copying it, because it may be large.
            *bytes = std::mem::take(&mut self.query_buffers[pipeline.buffer - 1]);
        }
        let old_spans =
            &self.spans[first.first_span as usize..(last.first_span + last.spans) as usize];
        spans.extend(
            old_spans
                .iter()
                .map(|it| Span::new(it.start as usize - start, it.end as usize - start)),
        );
        let token = pipeline.token;
        let conn = conns.take(token).expect("the connection is in the table");
        TransactionRequest {
            token,
            conn,
            buffers,
            last: 0,
            is_declined: false,
            large_reply: None,
            started_at,
            hold_offset: 0,
        }
    }

    /// Prefetches the declared keys of the upcoming scripts together. Scripts run one at a time, so
    /// their cache misses would not overlap otherwise.
    #[inline(never)] // runs once for many scripts
    fn prefetch_script_keys(&mut self, executor: &mut Executor, conns: &ConnTable) {
        let scripts = self.requests[self.next_request..].iter().take(PREFETCH_SCRIPTS_MAX);
        let count = scripts.take_while(|request| request.is_transaction()).count();
        self.prefetched_until = self.next_request + count.max(1);
        if count < 2 || !executor.is_in_batch() {
            return;
        }
        let mut keys = PrefetchKeys::new();
        for &request in &self.requests[self.next_request..self.prefetched_until] {
            let (args, token) =
                (self.args(request), self.pipelines[request.pipeline as usize].token);
            let count =
                args.get(2).and_then(parse_i64).unwrap_or(0).clamp(0, PREFETCH_SCRIPT_KEYS_MAX);
            let names = (3..args.len().min(3 + count as usize)).map(|at| args.at(at));
            keys.extend(names.map(|name| (conns[token].client.db, Key::new(name).id())));
        }
        prefetch(executor, keys);
    }

    /// Takes back a request that [`Round::run`] returned, with its reply and its connection.
    pub(in crate::net) fn finish_transaction(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        transaction: TransactionRequest,
        result: Result<(), WaitReason>,
    ) {
        let TransactionRequest { token, mut conn, mut buffers, large_reply, .. } = transaction;
        let ScriptBuffers { bytes, spans, requests, replies } = &mut *buffers;
        let ticks = executor.ticks().saturating_sub(transaction.started_at);
        executor.stats.busy_ticks.add(ticks);
        conn.usage.record(ticks, None);
        conns.put_back(token, conn);
        if let Some(reply) = large_reply {
            SharedPart::append(vec![reply], &mut self.out, &mut self.shared);
        } else if self.out.is_empty() {
            std::mem::swap(&mut self.out, replies);
        } else {
            self.out.extend_from_slice(replies);
        }
        let pipeline = &mut self.pipelines[self.requests[self.next_request].pipeline as usize];
        pipeline.hold_offset = pipeline.hold_offset.max(transaction.hold_offset);
        match pipeline.buffer {
            0 => bytes.clear(),
            query_buffer => self.query_buffers[query_buffer - 1] = std::mem::take(bytes),
        }
        spans.clear();
        requests.clear();
        replies.clear();
        self.script_buffers = Some(buffers);
        self.next_request += transaction.last;
        if transaction.is_declined {
            self.requests[self.next_request].is_declined = true;
            return;
        }
        self.apply_result(executor, conns, self.next_request, result);
        self.next_request += 1;
    }

    /// Ends the round for all other connections while a transaction is suspended. Completed replies
    /// are sent. Requests that have not started go back to their query buffers, and `on_requeue` is
    /// called with the token of each such connection.
    pub(in crate::net) fn release_other_conns(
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
            on_requeue(self.pipelines[request.pipeline as usize].token);
            next +=
                self.requests[next..].partition_point(|other| other.pipeline <= request.pipeline);
        }
        self.requests.truncate(self.next_request + after);
        self.pipelines.truncate(own as usize + 1);
    }
}

/// Prefetches the keys whose shards are not busy.
fn prefetch(executor: &mut Executor, mut keys: PrefetchKeys) {
    let shards = &executor.server.engine.store.shards;
    keys.iter().for_each(|(_, key)| shards.prefetch_latch(shards.of_slot(key.slot)));
    keys.retain(|(_, key)| shards.try_lock(&mut executor.held, shards.of_slot(key.slot)));
    let lookups = keys.iter().map(|&(db, key)| (executor.shard(key.slot).db(db), key));
    prefetch_keys(lookups, VALUE_PREFETCH_DEPTH);
    executor.release();
}
