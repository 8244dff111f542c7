//! Parses what a replica sends to its primary: acknowledgements, and keepalives.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncRead, AsyncReadExt};
use tsubame_base::protocol::{Args, ParseStatus, RequestLimits, parse_request, parse_u64};
use tsubame_base::sys::{monotonic_ms, unix_ms};
use tsubame_consensus::Ack;
use tsubame_transport::log_protocol_error;

use crate::server::Server;
use crate::server::replication::Replica;
use crate::session::Message;

/// The maximum length of a message from a replica.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// The input of one replica.
#[derive(Debug)]
pub(super) struct AckParser {
    replica: Arc<Replica>,
    /// The bytes that have been received and not parsed.
    pub(super) input: Vec<u8>,
}

impl AckParser {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, input: Vec::new() }
    }

    /// Reads acknowledgements until the replica disconnects. Cancelling it loses no input.
    pub(super) async fn read_all(
        &mut self,
        server: &Server,
        mut socket: impl AsyncRead + Unpin,
    ) -> io::Error {
        loop {
            let result = match socket.read_buf(&mut self.input).await {
                Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                result => result.and_then(|_| self.parse(server)),
            };
            if let Err(error) = result {
                return error;
            }
        }
    }

    /// Handles the complete messages in the input, and wakes those who wait for them.
    pub(super) fn parse(&mut self, server: &Server) -> io::Result<()> {
        let limits =
            RequestLimits { bulk_bytes_max: MESSAGE_BYTES_MAX as i64, authenticated: true };
        // Any input counts, including the newlines that a replica sends while it loads a snapshot.
        self.replica.last_input_ms.store(monotonic_ms(), Ordering::Relaxed);
        let (mut at, mut spans) = (0, Vec::new());
        loop {
            spans.clear();
            match parse_request(&mut self.input, &mut at, &mut spans, limits, &mut None) {
                Ok(ParseStatus::Request) => self.handle(server, &Args::new(&self.input, &spans)),
                Ok(ParseStatus::Incomplete) => break,
                Err(error) => return Err(self.protocol_error(error)),
            }
        }
        self.input.drain(..at);
        server.replication.ack_notify.notify_waiters();
        server.post_to(server.engine.durable_offset.take_waiters(), || Message::LogAdvanced);
        match self.input.len() > MESSAGE_BYTES_MAX {
            true => Err(self.protocol_error("a message is too long")),
            false => Ok(()),
        }
    }

    fn protocol_error(&self, cause: impl std::fmt::Display) -> io::Error {
        let Replica { ip, port, .. } = &*self.replica;
        log_protocol_error(format_args!("replica {ip}:{port}"), cause);
        io::ErrorKind::InvalidData.into()
    }

    /// Handles REPLCONF ACK with the applied offset. Its options are `FACK` with the fsynced offset,
    /// `RECEIVED` with the received offset, and with strong consistency `COMMIT offset term
    /// incarnation`.
    fn handle(&self, server: &Server, args: &Args<'_>) {
        if args.len() < 3 || !args.is(0, "replconf") {
            return;
        }
        let number = |index| args.get(index).and_then(parse_u64);
        let Some(offset) = number(2).filter(|_| args.is(1, "ack")) else { return };
        let replica = &self.replica;
        let option = |name: &[u8]| (3..args.len()).step_by(2).find(|at| args.at(*at) == name);
        replica.is_indexing.store(option(b"INDEXING").is_some(), Ordering::Release);
        replica.has_non_member_replica.store(option(b"MESSAGES").is_some(), Ordering::Relaxed);
        replica.acked.fetch_max(offset, Ordering::AcqRel);
        if let Some(offset) = number(4).filter(|_| args.is(3, "fack")) {
            replica.acked_fsync.fetch_max(offset, Ordering::AcqRel);
        }
        replica.info.last_active_ms.store(unix_ms(), Ordering::Relaxed);
        replica.acks.fetch_add(1, Ordering::Release);
        let Some((cluster, node)) = server.cluster().zip(replica.node) else { return };
        let received = option(b"RECEIVED").and_then(|at| number(at + 1));
        if replica.set_received(received).is_some() != received.is_some() {
            cluster.report_replication_change();
        }
        if let Some(received) = received {
            server.record_receipt(node, received);
        }
        if let Some(consensus) = server.strong()
            && let Some(at) = option(b"COMMIT")
            && let [Some(offset), Some(term), Some(incarnation)] =
                [1, 2, 3].map(|it| number(at + it))
        {
            consensus.record_ack(node, Ack { offset, term, incarnation });
        }
    }
}
