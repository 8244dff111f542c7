//! What cores tell each other.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::acl::Account;
use crate::dispatch::{SharedReplay, Work};
use crate::protocol::RespVersion;
use crate::shard::Ticket;

/// A connection: its core, its place there, and the client's id, which is never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ConnId {
    pub core: u16,
    pub slot: u32,
    pub client: u64,
}

impl ConnId {
    /// Its core and its place there, by which messages list the connections they are for.
    pub fn place(&self) -> (u16, u32) {
        (self.core, self.slot)
    }
}

/// How a client can be told what is no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ear {
    pub version: RespVersion,
    /// It listens to channels.
    pub listens: bool,
}

/// Bytes outside of any reply, in the forms of both protocols.
#[derive(Debug, Clone)]
pub struct Letter {
    resp2: Arc<[u8]>,
    resp3: Arc<[u8]>,
    /// In RESP2 only who listens to channels can tell it from a reply; others do not get it.
    is_of_channel: bool,
}

impl Letter {
    /// What whoever gets it expects in either form.
    pub fn new(resp2: Arc<[u8]>, resp3: Arc<[u8]>) -> Self {
        Self { resp2, resp3, is_of_channel: false }
    }

    /// What looks like a message of a channel in RESP2.
    pub fn of_channel(resp2: Arc<[u8]>, resp3: Arc<[u8]>) -> Self {
        Self { resp2, resp3, is_of_channel: true }
    }

    /// What cannot be said in RESP2.
    pub fn in_resp3(resp3: Arc<[u8]>) -> Self {
        Self::new(Arc::default(), resp3)
    }

    /// What a client gets, which may be nothing.
    pub fn read(&self, ear: Ear) -> &[u8] {
        match ear.version {
            RespVersion::Resp3 => &self.resp3,
            RespVersion::Resp2 if self.is_of_channel && !ear.listens => &[],
            RespVersion::Resp2 => &self.resp2,
        }
    }

    /// What it counts while it is under way, to whomever.
    pub fn bytes(&self) -> usize {
        self.resp2.len().max(self.resp3.len())
    }
}

/// Somebody who has logged in at another door than the socket that his commands come by.
#[derive(Debug, Clone)]
pub struct Caller {
    pub addr: SocketAddr,
    /// Our end of his connection.
    pub laddr: SocketAddr,
    pub account: Arc<Account>,
}

/// A message for a core.
#[derive(Debug)]
pub enum Message {
    /// A new connection that was accepted elsewhere.
    Accepted(crate::net::Socket),
    /// A connection of the process to itself, which stands for somebody else's.
    Relayed(crate::net::Socket, Box<(Caller, Arc<super::Relay>)>),
    /// A shard or the gate that a connection of this core was put aside for may be free, or the
    /// pause over that held one back.
    Retry,
    /// A core has closed the gate, and could do with help there.
    Help(Arc<SharedReplay>),
    /// A blocked client was served: its reply, and the offset in the log behind what its command has done.
    /// Without one it was not, and its core wants the wait to end.
    Unblocked { conn: ConnId, ticket: Arc<Ticket>, served: Option<(Vec<u8>, u64)> },
    /// CLIENT UNBLOCK: as if the time was up, or with an error.
    Unblock { conn: ConnId, error: bool },
    /// For connections of the core, in the order of their places.
    Push { to: Vec<ConnId>, letter: Letter },
    /// Close the connection; `gently` lets it write what it has.
    Kill { conn: ConnId, gently: bool },
    /// The log has come further than when the core has asked.
    Reached,
    /// Something to be done under locks.
    Work(Work),
    /// The slot of a shard channel is served elsewhere now: who listens to it here is told so.
    ShardChannelGone { conn: ConnId, channel: Arc<[u8]> },
    /// The server follows another now: who waits for keys here would change data that are not its own.
    EndWaits,
    /// Listen on other addresses, or no more.
    Rebind,
    /// The process ends: close everything.
    Stop,
}
