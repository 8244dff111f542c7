//! Connections come and go.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::Token;
use rand::Rng;

use super::{EventLoop, LISTENERS};
use crate::net::conn::{Conn, Standing};
use crate::net::socket::{Listener, Socket};
use crate::replication::NewReplica;
use crate::server::Server;
use crate::session::{Caller, Client, ClientFlags, ClientInfo, ConnId, Message, Relay};
use crate::sys::{lazy_free, unix_ms};

/// A core whose round takes longer than this gets no new connections, in microseconds.
const TIED_UP_US: u64 = 5_000;

impl EventLoop {
    /// Accepts from what the server listens on now, and from nothing else.
    pub(super) fn listen(&mut self) -> io::Result<()> {
        for listener in self.listeners.drain(..) {
            listener.deregister(self.poll.registry())?;
        }
        self.listeners = self.core.server.listening.all();
        for (index, listener) in self.listeners.iter().enumerate() {
            listener.register(self.poll.registry(), Token(LISTENERS + index))?;
        }
        Ok(())
    }

    /// Accepts from a listener, so many that the clients who are here already need not wait for long;
    /// the rest comes after the next round.
    pub(super) fn accept(&mut self, index: usize) {
        let config = &self.core.server.config;
        let max = match self.listeners.get(index).map(Arc::as_ref) {
            None => return,
            Some(Listener::Tls(_)) => config.max_new_tls_connections_per_cycle.get(),
            Some(_) => config.max_new_connections_per_cycle.get(),
        };
        for _ in 0..max {
            let Some(listener) = self.listeners.get(index) else { return };
            match listener.accept(&self.core.server.tls) {
                Ok(socket) => self.place(socket),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // CONFIG SET has ended the listening; new listeners are under way.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
                Err(error) => {
                    tracing::warn!("Accepting client connection: {error}");
                    return;
                }
            }
        }
        self.crowded.push(index);
    }

    /// Gives a new connection to the less loaded of two cores that have time for it.
    fn place(&mut self, mut socket: Socket) {
        let server = self.core.server.clone();
        if let Some(refusal) = refusal(&server, &socket) {
            self.core.stats.connections_rejected.add(1);
            let _ = io::Write::write(&mut socket, refusal);
            return;
        }
        let now = self.core.ticks();
        let load = |core: usize| server.loads[core].load(Ordering::Relaxed);
        let is_tied_up = |core: usize| match server.stats[core].busy_since.get() {
            0 => false,
            since => self.core.micros(now.saturating_sub(since)) > TIED_UP_US,
        };
        let mut rng = rand::rng();
        let mut pick = || {
            let core = rng.random_range(0..server.cores());
            if is_tied_up(core) { self.core.id } else { core }
        };
        let (a, b) = (pick(), pick());
        let core = if load(b) < load(a) { b } else { a };
        server.loads[core].fetch_add(1, Ordering::Relaxed);
        if core == self.core.id {
            self.adopt(socket, None);
        } else {
            server.post(core, Message::Accepted(socket));
        }
    }

    /// Takes a connection over that was accepted: gives it its place and its client, who is `caller` if there is one.
    pub(super) fn adopt(&mut self, mut socket: Socket, relayed: Option<(Caller, Arc<Relay>)>) {
        let (caller, relay) = relayed.unzip();
        let Self { core, conns, .. } = self;
        let server = &core.server;
        let slot = conns.vacant_slot();
        if let Err(error) = socket.register(self.poll.registry(), Token(slot)) {
            tracing::warn!("Registering a client connection: {error}");
            server.loads[core.id].fetch_sub(1, Ordering::Relaxed);
            return;
        }
        set_keepalive(&socket, server.config.tcp_keepalive.get());
        let client = server.clients.next_id();
        let conn = ConnId { core: core.id as u16, slot: slot as u32, client };
        let (addr, laddr) = match &caller {
            Some(caller) => (caller.addr.to_string(), caller.laddr.to_string()),
            None => socket.addresses(&server.config.unixsocket.string()),
        };
        let fd = i64::from(socket.fd());
        let mut info = ClientInfo::new(conn, addr, laddr, fd, unix_ms());
        info.relay = relay;
        let info = Arc::new(info);
        server.clients.add(info.clone());
        core.stats.connections_received.add(1);
        let mut client = Client::new(info, Some(server.users.default_account()));
        let is_encrypted = matches!(socket, Socket::Tls(_));
        client.set_flag(ClientFlags::TLS, is_encrypted);
        if let Some(caller) = caller {
            client.log_in(caller.account);
        } else {
            client.set_flag(ClientFlags::UNIX_SOCKET, matches!(socket, Socket::Unix(_)));
            client.set_flag(ClientFlags::UNAUTHENTICATED, !server.users.is_open());
        }
        conns.insert(Conn::new(socket, client));
        if is_encrypted {
            // The peer speaks first, of which an event will tell.
            self.conns[slot].standing = Standing::Greeting { is_queued: false };
        } else {
            self.enqueue(slot);
        }
    }

    /// Closes a connection and forgets the client.
    pub(super) fn close(&mut self, slot: usize) {
        let Some(mut conn) = self.conns.remove(slot) else { return };
        let server = self.core.server.clone();
        if let Some(blocked) = conn.client.blocked.take() {
            // Whoever tries to serve it at this moment may succeed, and came before the connection went.
            blocked.ticket.end();
            self.ended.push(*blocked);
        }
        crate::commands::pubsub::forget(&server, &mut conn.client);
        crate::commands::connection::end_tracking(&server, &mut conn.client);
        if let Some(flag) = conn.client.watch_flag.take() {
            self.unwatched.push((conn.client.take_watched(), flag));
        }
        if conn.client.flags.has(ClientFlags::MONITOR) {
            server.monitors.remove(conn.client.conn);
        }
        conn.socket.end();
        lazy_free::discard(std::mem::take(&mut conn.stash));
        let info = conn.client.info.clone();
        server.clients.take_out(&info);
        server.loads[self.core.id].fetch_sub(1, Ordering::Relaxed);
        drop(conn);
        if server.config.maxmemory.get() != 0 {
            server.accounting.share(self.core.id).publish();
        }
        server.clients.part_with(&info);
    }

    /// Hands a connection that wants to be fed with the log over to those who do that.
    pub(super) fn give_away(&mut self, slot: usize) {
        let conn = &mut self.conns[slot];
        let (hello, request) = (conn.client.hello.take(), conn.client.feed_request.take());
        let has_left = conn.socket.deregister(self.poll.registry()).is_ok();
        if let Some(slots) = conn.client.slots_to_take.take().filter(|_| has_left)
            && let Some(conn) = self.conns.remove(slot)
        {
            let server = &self.core.server;
            server.loads[self.core.id].fetch_sub(1, Ordering::Relaxed);
            return server.take_slots(slots, conn.socket, conn.client.info, conn.client.user);
        }
        let Some(request) = request.filter(|_| has_left) else { return self.close(slot) };
        let Some(mut conn) = self.conns.remove(slot) else { return };
        let server = &self.core.server;
        crate::commands::connection::end_tracking(server, &mut conn.client);
        server.loads[self.core.id].fetch_sub(1, Ordering::Relaxed);
        server.replication.feed(NewReplica {
            socket: conn.socket,
            info: conn.client.info,
            hello: hello.map(|hello| *hello).unwrap_or_default(),
            request: *request,
        });
    }

    pub(super) fn close_all(&mut self) {
        self.listeners.clear();
        let all: Vec<usize> = self.conns.iter().map(|(slot, _)| slot).collect();
        for slot in all {
            let _ = self.conns[slot].send_pending();
            self.close(slot);
        }
    }
}

/// What a new connection is told instead of being served.
fn refusal(server: &Server, socket: &Socket) -> Option<&'static [u8]> {
    if server.clients.len() >= server.config.maxclients.get() as usize {
        return Some(b"-ERR max number of clients reached\r\n");
    }
    // Who speaks TLS could not read it yet.
    if matches!(socket, Socket::Tls(_)) { None } else { protection(server, socket) }
}

/// What `protected-mode` has a new connection told.
pub(super) fn protection(server: &Server, socket: &Socket) -> Option<&'static [u8]> {
    let config = &server.config;
    let is_protected = config.protected_mode.get() && server.users.default_needs_no_password();
    let peer = socket.tcp().filter(|_| is_protected)?.peer_addr().ok()?;
    (!peer.ip().to_canonical().is_loopback()).then_some(PROTECTED)
}

const PROTECTED: &[u8] = b"-DENIED Tsubame is running in protected mode because protected mode is \
enabled and no password is set for the default user. In this mode connections are only accepted \
from the loopback interface. To connect from elsewhere, set a password with 'requirepass', or \
switch protected mode off with 'protected-mode no' if nobody untrusted can reach the port.\r\n";

fn set_keepalive(socket: &Socket, seconds: i64) {
    let Some(tcp) = socket.tcp() else { return };
    if seconds > 0 {
        let interval = Duration::from_secs((seconds as u64 / 3).max(1));
        let keepalive = socket2::TcpKeepalive::new()
            .with_time(Duration::from_secs(seconds as u64))
            .with_interval(interval)
            .with_retries(3);
        let _ = socket2::SockRef::from(tcp).set_tcp_keepalive(&keepalive);
    }
}
