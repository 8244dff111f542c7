//! Reads the ready connections into a round.

use std::io;
use std::ops::Range;
use std::os::fd::AsFd;

use tsubame_base::sys::os::Transfer;

use super::EventLoop;
use crate::net::conn::ConnState;
use crate::net::socket_batch::{self, Batch};
use crate::server::command::WaitReason;
use crate::session::ClientFlags;

/// Maximum number of connections in a round.
const CONNS_PER_ROUND_MAX: usize = 128;

/// The result of one read from a connection.
#[derive(Debug)]
pub(super) struct Received {
    token: usize,
    /// The range in the round's input buffer. Empty if the data went to the connection's query
    /// buffer.
    bytes: Range<usize>,
    state: ReadState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadState {
    /// The read is part of the round's batch, and `bytes` is the space for it.
    Batched,
    Done,
    /// The read reached EOF, and buffered requests may still run.
    Eof,
    /// The connection is going to be closed.
    Lost,
}

impl EventLoop {
    /// Reads from up to `max` ready connections and adds their requests to the round. Returns the
    /// number of queue entries consumed.
    pub(super) fn read_ready_conns(&mut self, max: usize) -> usize {
        let mut count = 0;
        let may_batch = socket_batch::is_worthwhile(max);
        while count < max.min(CONNS_PER_ROUND_MAX) {
            let Some(token) = self.ready.pop_front() else { break };
            match self.conns.get_mut(token) {
                Some(conn) if conn.read_bytes > self.round.input_room() => {
                    self.ready.push_front(token);
                    break;
                }
                Some(conn) if conn.state == ConnState::Queued => {
                    if !std::mem::take(&mut conn.has_passed_fence)
                        && conn.is_held()
                        && !std::mem::take(&mut conn.hold.has_released_prefix)
                    {
                        // The wait can be long, so it must not hold up the queue of a key.
                        conn.client.take_retry_state();
                        conn.client.cold_reads = None;
                        conn.state = ConnState::Waiting(WaitReason::Durability);
                    } else {
                        self.read(token, may_batch);
                    }
                }
                // Stale queue entry: the connection is closed or in another state.
                _ => {}
            }
            count += 1;
        }
        let mut received = std::mem::take(&mut self.received);
        if may_batch {
            self.receive_batch(&mut received);
        }
        for input in received.drain(..).filter(|it| it.state != ReadState::Lost) {
            self.add_to_round(input);
        }
        self.received = received;
        count
    }

    /// Reads once from a connection, or leaves that to the batch. Parsing is deferred until all
    /// connections have been read, because the kernel's work and the parser would evict each other
    /// from the CPU caches.
    fn read(&mut self, token: usize, may_batch: bool) {
        let conn = &mut self.conns[token];
        conn.state = ConnState::Idle;
        self.rebalancer.record_round(token, &mut conn.usage);
        let has_buffered_input = !conn.query_buffer.is_empty();
        let mut received = Received { token, bytes: 0..0, state: ReadState::Done };
        // Each attempt of a waiting command parses the whole buffer again, so it must not grow.
        // The input of a writer that waits for memory would also fill that memory.
        let is_retrying = std::mem::take(&mut conn.has_backpressure)
            || conn.client.flags.intersects(ClientFlags::RETRYING)
            || has_buffered_input && conn.client.cold_reads.is_some();
        if !conn.readable || is_retrying {
            // Only the buffered input runs.
        } else if may_batch && let Some(len) = conn.batched_read_bytes() {
            received.bytes = self.round.reserve_input(len);
            received.state = ReadState::Batched;
        } else if has_buffered_input {
            let result = conn.read_into_query_buffer();
            conn.exempt_input(0);
            received.state = self.record_read(token, result);
        } else {
            let result = self.round.receive(conn);
            received.bytes = self.round.commit_input(*result.as_ref().unwrap_or(&0));
            received.state = self.record_read(token, result);
        }
        self.received.push(received);
    }

    /// Makes the batched reads.
    #[inline(never)]
    fn receive_batch(&mut self, received: &mut [Received]) {
        let mut transfers = Batch::new();
        let (mut rest, mut rest_start) = (self.round.input_mut(), 0);
        for Received { token, bytes, .. } in received.iter().filter(|it| it.is_batched()) {
            let (space, after) = rest[bytes.start - rest_start..].split_at_mut(bytes.len());
            transfers.push(Transfer::receive(self.conns[*token].socket.as_fd(), space));
            rest = after;
            rest_start = bytes.end;
        }
        socket_batch::run(&self.executor, &mut transfers);
        let results: Batch<_> = transfers.into_iter().map(|it| it.result).collect();
        for (input, result) in received.iter_mut().filter(|it| it.is_batched()).zip(results) {
            let (conn, len) = (&mut self.conns[input.token], result.unwrap_or(0));
            if len == input.bytes.len() {
                input.bytes = self.round.receive_more(conn, input.bytes.clone());
            } else {
                input.bytes.end = input.bytes.start + len;
                conn.readable = conn.read_closed || result.is_err();
            }
            let result = result.map(|_| input.bytes.len()).map_err(io::Error::from);
            input.state = self.record_read(input.token, result);
        }
    }

    #[inline]
    fn record_read(&mut self, token: usize, result: io::Result<usize>) -> ReadState {
        let conn = &mut self.conns[token];
        self.executor.stats.reads.add(1);
        match result {
            Ok(len @ 1..) => {
                self.executor.stats.net_input_bytes.add(len as u64);
                conn.record_received(len, self.executor.now_ms);
            }
            Ok(0) if !conn.query_buffer.is_empty() => {
                conn.readable = true;
                return ReadState::Eof;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => conn.readable = false,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => {
                self.to_close.push(token);
                return ReadState::Lost;
            }
        }
        ReadState::Done
    }

    /// Adds a connection's new and buffered input to the round, after checking the query buffer
    /// limit.
    fn add_to_round(&mut self, Received { token, bytes, state }: Received) {
        let conn = &mut self.conns[token];
        let limits = conn.limits(&self.executor.server);
        if conn.is_over_input_limit(&self.executor) {
            return self.to_close.push(token);
        }
        let pipeline_count = self.round.pipeline_count();
        let has_buffered_input = !conn.query_buffer.is_empty();
        if has_buffered_input {
            self.round.add_query_buffer(token, conn, limits);
        } else if !bytes.is_empty() {
            self.round.add_read(token, conn, bytes, limits);
        }
        if state == ReadState::Eof && self.round.pipeline_count() == pipeline_count {
            // EOF, and no complete request is left in the query buffer.
            return self.to_close.push(token);
        }
        if has_buffered_input || !conn.query_buffer.is_empty() {
            conn.publish_query_buffer_stats();
            conn.update_memory_usage(&self.executor.server.clients);
        }
        if conn.readable {
            // Read the rest after this round, behind the other ready connections.
            self.enqueue(token);
        }
    }
}

impl Received {
    fn is_batched(&self) -> bool {
        self.state == ReadState::Batched
    }
}
