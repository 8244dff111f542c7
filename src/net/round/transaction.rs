//! Takes scripts, `EXEC` and expensive commands out of a round.
//!
//! The event loop runs such a request on a fiber, so that it can suspend the request and serve
//! other clients. The request leaves the round with everything that it needs.

use smallvec::SmallVec;
use tsubame_base::protocol::{Args, SharedPart, Span};
use tsubame_base::shared_bytes::{LONG_BYTES, SharedBytes};
use tsubame_storage::keyspace::take_label_removal;
use tsubame_storage::keyspace::{Key, KeyHint};

use super::{ConnOutcome, REPLY_DELAY_US_MAX, Round, VALUE_PREFETCH_DEPTH};
use crate::dispatch::{Executor, process};
use crate::net::conn::Conn;
use crate::net::conns::ConnTable;
use crate::server::command::{Command, WaitReason};

/// Maximum number of scripts whose keys are prefetched together.
const PREFETCH_SCRIPTS_MAX: usize = 16;

/// Maximum number of keys prefetched per script.
const PREFETCH_SCRIPT_KEYS_MAX: usize = 4;

/// A request that may run for a long time, taken out of its round together with its connection.
pub(in crate::net) struct TransactionRequest {
    pub(in crate::net) slot: usize,
    pub(in crate::net) conn: Box<Conn>,
    command: Option<&'static Command>,
    /// Boxed, because the request is moved into a fiber and back.
    buffers: Box<ScriptBuffers>,
    /// The reply, if it is too large to be copied.
    large_reply: Option<SharedBytes>,
    pub(in crate::net) started_at: u64,
    /// The log offset that must be durable before the reply may be sent.
    hold_offset: u64,
}

/// The request and reply buffers of a [`TransactionRequest`].
#[derive(Default)]
pub(super) struct ScriptBuffers {
    pub(super) bytes: Vec<u8>,
    pub(super) spans: Vec<Span>,
    pub(super) replies: Vec<u8>,
}

impl TransactionRequest {
    /// Runs the request through the general dispatch path.
    pub(in crate::net) fn run(&mut self, executor: &mut Executor) -> Result<(), WaitReason> {
        let ScriptBuffers { bytes, spans, replies } = &mut *self.buffers;
        executor.take_reply_hold_offset();
        take_label_removal();
        let args = &Args::new(bytes, spans);
        let result = process(executor, &mut self.conn.client, self.command, args, replies);
        self.conn.usage.record(0, executor.first_shard());
        self.hold_offset = executor.take_reply_hold_offset();
        if replies.len() >= LONG_BYTES {
            self.large_reply = Some(SharedBytes::temporary(std::mem::take(replies)));
        }
        result
    }
}

impl Round {
    /// Takes the next request out of the round, and its connection out of the table.
    pub(super) fn take_transaction(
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
        TransactionRequest {
            slot,
            conn,
            command: request.command,
            buffers,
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
    pub(in crate::net) fn finish_transaction(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        transaction: TransactionRequest,
        result: Result<(), WaitReason>,
    ) {
        let TransactionRequest {
            slot,
            mut conn,
            mut buffers,
            large_reply,
            started_at,
            hold_offset,
            ..
        } = transaction;
        let ScriptBuffers { bytes, spans, replies } = &mut *buffers;
        let ticks = executor.ticks().saturating_sub(started_at);
        executor.stats.busy_ticks.add(ticks);
        conn.usage.record(ticks, None);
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
        self.apply_result(executor, conns, self.next_request, result);
        self.next_request += 1;
    }

    /// Ends the round for all other connections while a transaction is suspended. Completed replies
    /// are sent. Requests that have not started go back to their query buffers, and `on_requeue` is
    /// called with the slot of each such connection.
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
            on_requeue(self.pipelines[request.pipeline as usize].slot);
            next +=
                self.requests[next..].partition_point(|other| other.pipeline <= request.pipeline);
        }
        self.requests.truncate(self.next_request + after);
        self.pipelines.truncate(own as usize + 1);
    }
}

/// Returns the first few keys that an `EVAL` or `FCALL` request declares.
fn declared_keys<'a>(args: &Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let numkeys = args.from(2).iter().next().and_then(|count| std::str::from_utf8(count).ok());
    let count = numkeys.and_then(|count| count.parse::<usize>().ok()).unwrap_or(0);
    let end = args.len().min(3 + count.min(PREFETCH_SCRIPT_KEYS_MAX));
    (3..end).map(|at| args.at(at))
}
