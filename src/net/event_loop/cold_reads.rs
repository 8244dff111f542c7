//! Reads cold values for the connections that are parked for them. The reads of a round start with
//! one system call.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use mio::unix::SourceFd;
use mio::{Interest, Poll, Token};
use tsubame_blocklog::Reader;

use super::EventLoop;
use crate::server::Server;
use crate::server::command::WaitReason;

/// The token of the reader, whose events only wake the loop.
pub(super) const READS: Token = Token(usize::MAX - 1);

/// Identifies a read by the token and the client ID of its connection.
pub(super) type ColdReader = Reader<(usize, u64)>;

/// Creates the reader of a worker, if tiered storage is enabled.
pub(super) fn new_reader(server: &Server, poll: &Poll) -> io::Result<Option<ColdReader>> {
    let Some(tier) = server.engine.store.tier else { return Ok(None) };
    let reader = Reader::new(&tier.log)?;
    let source = &mut SourceFd(&reader.as_fd().as_raw_fd());
    poll.registry().register(source, READS, Interest::READABLE)?;
    Ok(Some(reader))
}

impl EventLoop {
    /// Queues the reads that a connection has just been parked for.
    pub(super) fn queue_reads(&mut self, token: usize) {
        let client = &mut self.conns[token].client;
        let reads = client.cold_reads.as_mut().expect("the client has requested reads");
        let reader = self.cold_reader.as_mut().expect("tiered storage is enabled");
        let records = reads.fetches.take_unsubmitted();
        let tier = self.executor.store().tier.expect("tiered storage is enabled");
        tier.stats.reads.add(records.len() as u64);
        records.into_iter().for_each(|record| reader.push((token, client.id), record));
        if reads.fetches.is_complete() {
            self.resume(token, WaitReason::Read);
        }
    }

    /// Starts the queued reads, and resumes the connections whose reads are all complete.
    #[inline]
    pub(super) fn poll_reads(&mut self) {
        let Some(mut reader) = self.cold_reader.take_if(|reader| !reader.is_idle()) else { return };
        reader.poll(|(token, client_id), pinned, record| {
            // The connection may have been closed.
            let conn = self.conns.get_mut(token).filter(|conn| conn.client.id == client_id);
            let Some(reads) = conn.and_then(|conn| conn.client.cold_reads.as_mut()) else { return };
            reads.fetches.complete(pinned, record);
            if reads.fetches.is_complete() {
                self.resume(token, WaitReason::Read);
            }
        });
        self.cold_reader = Some(reader);
    }
}
