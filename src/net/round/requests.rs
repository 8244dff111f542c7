//! Parses the input of a round into requests, and returns unexecuted requests to their connections.
//!
//! Requests are parsed in place, in the worker's input buffer or in a connection's query buffer.

use std::io;
use std::ops::Range;

use smallvec::SmallVec;
use tsubame_base::protocol::{Args, ParseStatus, ProtocolError, RequestLimits, parse_request};
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::scratch;
use tsubame_storage::keyspace::key_slot;
use tsubame_storage::oplog::write_command;

use super::{INPUT_BYTES_MAX, Pipeline, Request, Round};
use crate::net::conn::Conn;
use crate::net::conns::ConnTable;
use crate::server::command::{Command, CommandTable, Flags, WaitReason};

/// The value of a request of this size may take over the query buffer.
const LARGE_REQUEST_BYTES: usize = 64 * 1024;

impl Round {
    /// Returns how many more bytes of input the round can take.
    pub(in crate::net) fn input_room(&self) -> usize {
        INPUT_BYTES_MAX - self.input_len
    }

    /// Receives at the end of the input, for [`Self::commit_input`].
    #[inline]
    pub(in crate::net) fn receive(&mut self, conn: &mut Conn) -> io::Result<usize> {
        conn.read_into(&mut self.input, self.input_len, conn.read_bytes)
    }

    pub(in crate::net) fn pipeline_count(&self) -> usize {
        self.pipelines.len()
    }

    /// Marks `len` more bytes of the input buffer as used. Returns their range, for
    /// [`Self::add_read`].
    pub(in crate::net) fn commit_input(&mut self, len: usize) -> Range<usize> {
        let (start, end) = (self.input_len, self.input_len + len);
        // Align the next connection's input to a cache line.
        self.input_len = (end + 63) & !63;
        start..end
    }

    /// Sets `len` bytes of the input buffer aside for a batched read, and returns their range.
    #[inline]
    pub(in crate::net) fn reserve_input(&mut self, len: usize) -> Range<usize> {
        let range = self.commit_input(len);
        scratch::reserve(&mut self.input, range.end);
        range
    }

    pub(in crate::net) fn input_mut(&mut self) -> &mut [u8] {
        &mut self.input
    }

    /// Continues a batched read that has filled its `space`, at the end of the input. Returns the
    /// range of all the bytes. Without room, the connection continues in a later round.
    #[cold]
    pub(in crate::net) fn receive_more(
        &mut self,
        conn: &mut Conn,
        space: Range<usize>,
    ) -> Range<usize> {
        if conn.read_bytes > self.input_room() {
            return space;
        }
        let (start, len) = (self.input_len, space.len());
        scratch::reserve(&mut self.input, start + len);
        self.input.copy_within(space, start);
        // The connection stays readable after an error, which then recurs.
        let more = conn.read_into(&mut self.input, start + len, conn.read_bytes - len);
        self.commit_input(len + more.unwrap_or(0))
    }

    /// Adds the requests in a range of the input buffer. An incomplete tail is copied to the
    /// connection's query buffer.
    pub(in crate::net) fn add_read(
        &mut self,
        token: usize,
        conn: &mut Conn,
        Range { start, end }: Range<usize>,
        limits: RequestLimits,
    ) {
        let mut input = std::mem::take(&mut self.input);
        let stop = self.parse(token, 0, conn, &mut input[..end], start, limits);
        if stop < end {
            conn.buffer_query(&input[stop..end]);
        }
        self.input = input;
    }

    /// Adds the requests in a connection's query buffer.
    pub(in crate::net) fn add_query_buffer(
        &mut self,
        token: usize,
        conn: &mut Conn,
        limits: RequestLimits,
    ) {
        let mut query_buffer = std::mem::take(&mut conn.query_buffer);
        let buffer = self.query_buffers.len() + 1;
        let end = query_buffer.len();
        let stop = self.parse(token, buffer, conn, &mut query_buffer, 0, limits);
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
        token: usize,
        buffer: usize,
        conn: &mut Conn,
        bytes: &mut [u8],
        start: usize,
        limits: RequestLimits,
    ) -> usize {
        let (pipeline, table) = (self.pipelines.len() as u32, CommandTable::get());
        let (mut pos, first_request) = (start, self.requests.len());
        let mut error = None;
        let mut failed_at = 0;
        let mut resume = conn.resume.take();
        loop {
            let (at, first_span) = (pos, self.spans.len());
            match parse_request(bytes, &mut pos, &mut self.spans, limits, &mut resume) {
                Ok(ParseStatus::Request) => {
                    let spans = (self.spans.len() - first_span) as u32;
                    if spans > 0 {
                        let args = Args::new(bytes, &self.spans[first_span..]);
                        let command = table.resolve(&args);
                        let key = command.and_then(|command| command.single_key(args.len()));
                        self.command_flags |= command.map_or(Flags::empty(), |it| it.flags);
                        self.requests.push(Request {
                            pipeline,
                            first_span: first_span as u32,
                            spans,
                            start: at as u32,
                            command,
                            slot: key.map(|at| key_slot(args.at(at))),
                            is_large: pos - at >= LARGE_REQUEST_BYTES,
                            is_fenced: false,
                            is_declined: false,
                        });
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
        conn.record_requests(self.requests.len() - first_request, pos - start);
        if error.is_some() {
            // A request without arguments stands for the error, so that the error is sent after the
            // earlier replies.
            let (first_span, start) = (self.spans.len() as u32, failed_at as u32);
            self.requests.push(Request { pipeline, first_span, start, ..Request::default() });
        }
        let reply_start = usize::MAX;
        self.pipelines.push(Pipeline {
            token,
            buffer,
            end: pos,
            reply_start,
            error,
            ..Pipeline::default()
        });
        pos
    }

    #[inline]
    pub(in crate::net) fn has_pubsub_commands(&self) -> bool {
        self.command_flags.intersects(Flags::PUBSUB)
    }

    /// Returns `true` if a request subscribes to a channel or a pattern.
    pub(in crate::net) fn has_subscriptions(&self) -> bool {
        let mut commands = self.requests.iter().filter_map(|request| request.command);
        self.has_pubsub_commands() && commands.any(|command| command.spec.subscribes())
    }

    /// Finds the first request of each connection that matches `predicate`. Returns the tokens of
    /// the connections and the indexes of the requests.
    pub(in crate::net) fn first_requests(
        &self,
        conns: &ConnTable,
        predicate: impl Fn(&Conn, &Command) -> bool,
    ) -> SmallVec<[(usize, usize); 16]> {
        let (mut found, mut start) = (SmallVec::new(), 0);
        for requests in self.requests.chunk_by(|a, b| a.pipeline == b.pipeline) {
            let token = self.pipelines[requests[0].pipeline as usize].token;
            let conn = &conns[token];
            let matches = |request: &Request| request.command.is_some_and(|it| predicate(conn, it));
            found.extend(requests.iter().position(matches).map(|at| (token, start + at)));
            start += requests.len();
        }
        found
    }

    /// Makes the pipeline of the request at index `at` stop there, with [`WaitReason::Fence`].
    pub(in crate::net) fn stop_at_fence(&mut self, at: usize) {
        let request = &mut self.requests[at];
        *request = Request { command: None, slot: None, is_fenced: true, ..*request };
    }

    pub(super) fn args(&self, request: Request) -> Args<'_> {
        let first = request.first_span as usize;
        Args::new(
            self.buffer_of(request.pipeline),
            &self.spans[first..first + request.spans as usize],
        )
    }

    /// Takes the query buffer of a large request, so that its value can share it. Returns `None`
    /// unless the request is the last data in that buffer.
    pub(super) fn take_large_request(&mut self, at: usize) -> Option<SharedBytes> {
        let request = self.requests[at];
        let query_buffer = self.pipelines[request.pipeline as usize].buffer.checked_sub(1)?;
        let is_last = self.request_end(at) == self.query_buffers[query_buffer].len();
        (request.is_large && is_last)
            .then(|| std::mem::take(&mut self.query_buffers[query_buffer]).into())
    }

    /// Returns the offset in its pipeline's buffer at which the request at index `at` ends.
    pub(super) fn request_end(&self, at: usize) -> usize {
        let pipeline = self.requests[at].pipeline;
        match self.requests.get(at + 1) {
            Some(next) if next.pipeline == pipeline => next.start as usize,
            _ => self.pipelines[pipeline as usize].end,
        }
    }

    /// Stops a pipeline before the request at index `at`. That request and the later ones go back
    /// to the connection's query buffer.
    pub(super) fn stop_pipeline(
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
                    write_command(&mut bytes, self.args(*request).iter());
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
        let conn = &mut conns[self.pipelines[index].token];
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
}
