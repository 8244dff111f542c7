//! Accepts, assigns and closes connections.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::Token;
use rand::Rng;
use tsubame_acl::Credential;
use tsubame_base::sys::{lazy_free, unix_ms};
use tsubame_transport::socket::{Listener, Socket};

use super::{EventLoop, FIRST_LISTENER_TOKEN};
use crate::migration::slots::start_slot_import;
use crate::net::conn::{Conn, ConnState};
use crate::net::output_queue::DEFERRED_BYTES_MAX;
use crate::server::replication::NewReplica;
use crate::server::{Client, Server};
use crate::session::{ClientFlags, ClientInfo, ConnId, Message, Relay, RelayedClient};

/// A worker whose current loop iteration has taken longer than this gets no new connections.
pub(super) const STALLED_US: u64 = 5_000;

impl EventLoop {
    /// Replaces the registered listeners with the server's current ones.
    pub(super) fn listen(&mut self) -> io::Result<()> {
        self.register_listeners(false)?;
        self.listeners = self.executor.server.network.listeners.all();
        self.register_listeners(self.should_listen())
    }

    /// The first worker that is not active listens too, in case that the active ones are stalled.
    pub(super) fn should_listen(&self) -> bool {
        self.executor.worker_id <= self.executor.server.workers.active_count()
    }

    pub(super) fn set_listening(&mut self, is_listening: bool) {
        if let Err(error) = self.register_listeners(is_listening) {
            tracing::warn!("Failed to update the registration of a listener: {error}");
        }
    }

    fn register_listeners(&mut self, is_listening: bool) -> io::Result<()> {
        if std::mem::replace(&mut self.is_listening, is_listening) == is_listening {
            return Ok(());
        }
        for (index, listener) in self.listeners.iter().enumerate() {
            if is_listening {
                listener.register(self.poll.registry(), Token(FIRST_LISTENER_TOKEN + index))?;
            } else {
                listener.deregister(self.poll.registry())?;
                // The event of a new connection may have gone to this worker alone.
                self.pending_listeners.push(index);
            }
        }
        Ok(())
    }

    /// Accepts a limited number of connections from a listener, so that existing clients are not
    /// delayed for long. The rest are accepted in the next iteration.
    pub(super) fn accept(&mut self, index: usize) {
        let config = &self.executor.server.config;
        let max = match self.listeners.get(index).map(Arc::as_ref) {
            None => return,
            Some(Listener::Tls(_)) => config.max_new_tls_connections_per_cycle.get(),
            Some(_) => config.max_new_connections_per_cycle.get(),
        };
        for _ in 0..max {
            let Some(listener) = self.listeners.get(index) else { return };
            match listener.accept(&self.executor.server.network.tls) {
                Ok(socket) => self.assign_to_worker(socket),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // `CONFIG SET` has shut this listener down, and its replacement is on the way.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
                Err(error) => {
                    // The listener is edge-triggered, so the queued connections cause no further
                    // event. The cron retries, for example until file descriptors are available.
                    if !self.failed_listeners.contains(&index) {
                        self.failed_listeners.push(index);
                    }
                    if self.executor.now_ms >= self.next_accept_warning_ms {
                        self.next_accept_warning_ms = self.executor.now_ms + 1000;
                        tracing::warn!("Accepting client connection: {error}");
                    }
                    return;
                }
            }
        }
        self.pending_listeners.push(index);
    }

    /// Assigns a new connection to the less loaded of two random active workers. A stalled
    /// candidate is replaced by this worker.
    fn assign_to_worker(&mut self, mut socket: Socket) {
        let server = self.executor.server.clone();
        let is_over_limit = !server.clients.try_reserve(server.config.maxclients.get() as usize);
        if let Some(reply) = rejection_reply(&server, &socket, is_over_limit) {
            if !is_over_limit {
                server.clients.cancel_reservation();
            }
            self.executor.stats.connections_rejected.add(1);
            let _ = io::Write::write(&mut socket, reply);
            return;
        }
        if is_over_limit {
            server.clients.reserve();
            server.workers.conn_counts[self.executor.worker_id].fetch_add(1, Ordering::Relaxed);
            if let Some(token) = self.insert_conn(socket, None) {
                self.conns[token].state = ConnState::Handshaking { is_queued: false };
                self.add_candidate(token);
            }
            return;
        }
        let load = |worker: usize| server.workers.conn_counts[worker].load(Ordering::Relaxed);
        let mut rng = rand::rng();
        let mut pick = || {
            let worker = rng.random_range(0..server.workers.active_count());
            if self.is_stalled(worker, STALLED_US) { self.executor.worker_id } else { worker }
        };
        let (a, b) = (pick(), pick());
        let worker = if load(b) < load(a) { b } else { a };
        server.workers.conn_counts[worker].fetch_add(1, Ordering::Relaxed);
        if worker == self.executor.worker_id {
            self.register_conn(socket, None);
        } else {
            server.hand_over(worker, Message::Accepted(socket));
            // Until the next tick, a busy worker accepts for itself, which saves two wake-ups.
            self.set_listening(self.is_active());
        }
    }

    /// Returns `true` if a worker has been in its current loop iteration for more than `limit_us`.
    pub(super) fn is_stalled(&self, worker: usize, limit_us: u64) -> bool {
        match self.executor.server.workers.stats[worker].busy_since.get() {
            0 => false,
            since => self.executor.micros(self.executor.ticks().saturating_sub(since)) > limit_us,
        }
    }

    /// Registers an accepted connection with this worker and creates its client. `relayed` is set
    /// for a connection from the admin port, whose client is already authenticated.
    pub(super) fn register_conn(
        &mut self,
        socket: Socket,
        relayed: Option<(RelayedClient, Arc<Relay>)>,
    ) {
        let is_tls = matches!(socket, Socket::Tls(_));
        match self.insert_conn(socket, relayed) {
            // The peer sends the first handshake message, which triggers a readiness event.
            Some(token) if is_tls => {
                self.conns[token].state = ConnState::Handshaking { is_queued: false };
            }
            Some(token) => self.enqueue(token),
            None => {}
        }
    }

    /// Returns the token of the new connection, whose place in the registry must be reserved.
    fn insert_conn(
        &mut self,
        mut socket: Socket,
        relayed: Option<(RelayedClient, Arc<Relay>)>,
    ) -> Option<usize> {
        let (origin, relay) = relayed.unzip();
        let Self { executor, conns, .. } = self;
        let server = &executor.server;
        let token = conns.vacant_token();
        if let Err(error) = socket.register(self.poll.registry(), Token(token)) {
            tracing::warn!("Failed to register a client connection: {error}");
            server.clients.cancel_reservation();
            server.workers.conn_counts[executor.worker_id].fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        set_keepalive(&socket, server.config.tcp_keepalive.get());
        let client = server.clients.next_id();
        let conn = ConnId { worker: executor.worker_id as u16, client };
        let (addr, laddr) = match &origin {
            Some(origin) => (origin.addr.to_string(), origin.laddr.to_string()),
            None => socket.addresses(&server.config.unixsocket.string()),
        };
        let fd = i64::from(socket.fd());
        let mut info = ClientInfo::new(conn, addr, laddr, fd, unix_ms());
        info.relay = relay;
        let info = Arc::new(info);
        server.clients.add_reserved(info.clone());
        executor.stats.connections_received.add(1);
        let mut client = Client::new(info, None);
        client.set_flag(ClientFlags::TLS, matches!(socket, Socket::Tls(_)));
        if let Some(origin) = origin {
            server.log_in(&mut client, origin.account, origin.credential);
        } else {
            client.set_flag(ClientFlags::UNIX_SOCKET, matches!(socket, Socket::Unix(_)));
            server.log_in(&mut client, server.users.default_account(), Credential::Anonymous);
        }
        conns.insert(Box::new(Conn::new(socket, client)));
        Some(token)
    }

    /// Closes a connection and removes its client from all registries.
    pub(super) fn close(&mut self, token: usize) {
        let Some(mut conn) = self.conns.remove(token) else { return };
        let server = self.executor.server.clone();
        if conn.hold.fence.take().is_some()
            || conn.is_in_wait()
            || conn.is_send_scheduled && conn.pending_bytes() < 2 * DEFERRED_BYTES_MAX
        {
            // These replies may have been deferred.
            _ = conn.send_pending();
        }
        if let Some(blocked) = conn.client.blocked.take() {
            // A concurrent attempt to serve the client may still succeed. It is then ordered before
            // the disconnect.
            blocked.handle.cancel();
            self.ended_waits.push(*blocked);
        }
        crate::commands::pubsub::unsubscribe_all(&server, &mut conn.client);
        crate::commands::connection::end_tracking(&server, &mut conn.client);
        if let Some(flag) = conn.client.watch_flag.take() {
            self.stale_watches.push((conn.client.take_watched(), flag));
        }
        if conn.client.flags.intersects(ClientFlags::MONITOR) {
            server.messaging.monitors.remove(conn.client.conn);
        }
        conn.socket.send_close_notify();
        lazy_free::free_buffer(std::mem::take(&mut conn.query_buffer));
        let info = conn.client.info.clone();
        server.clients.unregister(&info);
        server.workers.conn_counts[self.executor.worker_id].fetch_sub(1, Ordering::Relaxed);
        drop(conn);
        if server.config.maxmemory.get() != 0 {
            server.memory.accounting.share(self.executor.worker_id).publish();
        }
        server.clients.release_closing_bytes(&info);
    }

    /// Hands the connection of a replica or of a slot import over to its service thread.
    pub(super) fn hand_off_link(&mut self, token: usize) {
        let conn = &mut self.conns[token];
        let (handshake, request) =
            (conn.client.replica_handshake.take(), conn.client.sync_request.take());
        let is_deregistered = conn.socket.deregister(self.poll.registry()).is_ok();
        if let Some(slots) = conn.client.slot_import.take().filter(|_| is_deregistered)
            && let Some(conn) = self.conns.remove(token)
        {
            let server = &self.executor.server;
            server.workers.conn_counts[self.executor.worker_id].fetch_sub(1, Ordering::Relaxed);
            return start_slot_import(
                server,
                slots,
                conn.socket,
                conn.client.info,
                conn.client.user,
            );
        }
        let Some(request) = request.filter(|_| is_deregistered) else { return self.close(token) };
        let Some(mut conn) = self.conns.remove(token) else { return };
        let server = &self.executor.server;
        crate::commands::connection::end_tracking(server, &mut conn.client);
        server.workers.conn_counts[self.executor.worker_id].fetch_sub(1, Ordering::Relaxed);
        server.replication.add_replica(NewReplica {
            socket: conn.socket,
            info: conn.client.info,
            handshake: handshake.map(|handshake| *handshake).unwrap_or_default(),
            request: *request,
        });
    }

    pub(super) fn close_all(&mut self) {
        self.listeners.clear();
        let all: Vec<usize> = self.conns.iter().map(|(token, _)| token).collect();
        for token in all {
            let _ = self.conns[token].send_pending();
            self.close(token);
        }
    }
}

/// Returns the error for a new connection that must be rejected.
fn rejection_reply(server: &Server, socket: &Socket, is_over_limit: bool) -> Option<&'static [u8]> {
    if is_over_limit && !super::over_limit::has_room_for_candidate(server) {
        return Some(MAX_CLIENTS_ERROR);
    }
    // A TLS client could not read the error yet, so protected mode is checked after the handshake.
    if matches!(socket, Socket::Tls(_)) { None } else { protected_mode_reply(server, socket) }
}

/// Returns the error for a new connection that `protected-mode` rejects.
pub(super) fn protected_mode_reply(server: &Server, socket: &Socket) -> Option<&'static [u8]> {
    server.protected_mode_reply(|| socket.tcp()?.peer_addr().ok())
}

pub(super) const MAX_CLIENTS_ERROR: &[u8] = b"-ERR max number of clients reached\r\n";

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
