//! TLS handshakes. Each takes up to a millisecond, so a loop iteration runs only a few. Existing
//! clients then stay responsive when thousands of new ones connect at once.

use tsubame_acl::{Credential, DenialKind};
use tsubame_base::sys::os::Ready;
use tsubame_transport::socket::Socket;
use tsubame_transport::tls::{log_refusal, user_names};

use super::accept::protected_mode_reply;
use super::{ConnState, EventLoop};
use crate::server::describe_client;

/// Time for handshakes per loop iteration.
const HANDSHAKE_BUDGET_US: u64 = 500;

impl EventLoop {
    /// Handles a socket event for a connection that is still in its handshake.
    pub(super) fn handle_handshake_event(&mut self, token: usize, ready: Ready, is_queued: bool) {
        if ready.read_closed {
            // The peer has disconnected, so do not spend time on its handshake.
            self.close(token);
        } else if !is_queued {
            self.conns[token].state = ConnState::Handshaking { is_queued: true };
            self.handshakes.push_back(token);
        }
    }

    /// Advances queued handshakes within the time budget, and always at least one.
    pub(super) fn run_handshakes(&mut self) {
        let start = self.executor.ticks();
        while let Some(token) = self.handshakes.pop_front() {
            self.advance_handshake(token);
            if self.executor.micros(self.executor.ticks().wrapping_sub(start))
                >= HANDSHAKE_BUDGET_US
            {
                break;
            }
        }
    }

    fn advance_handshake(&mut self, token: usize) {
        let queued = ConnState::Handshaking { is_queued: true };
        // The token may belong to another connection by now.
        let Some(conn) = self.conns.get_mut(token).filter(|conn| conn.state == queued) else {
            return;
        };
        match conn.advance_handshake() {
            Ok(true) => {}
            Ok(false) => return conn.state = ConnState::Handshaking { is_queued: false },
            Err(error) => {
                log_refusal(&error, &conn.client.info.addr, Some(&conn.client.info.laddr));
                tracing::debug!(
                    "Error accepting a client connection: {error} (addr={})",
                    conn.client.info.addr
                );
                return self.close(token);
            }
        }
        if let Some(reply) = protected_mode_reply(&self.executor.server, &conn.socket) {
            self.executor.stats.connections_rejected.add(1);
            // The connection is closed whether or not this succeeds.
            let _ = conn.send(reply);
            return self.close(token);
        }
        conn.state = ConnState::Handshaking { is_queued: false };
        if !self.screen(token) {
            return;
        }
        let conn = &mut self.conns[token];
        conn.record_received(conn.query_buffer.len(), self.executor.now_ms);
        self.executor.stats.net_input_bytes.add(conn.query_buffer.len() as u64);
        self.authenticate_by_certificate(token);
        self.conns[token].readable = true;
        self.enqueue(token);
    }

    /// Implements `tls-auth-clients-user`: authenticates the client as the user that its
    /// certificate names. If there is no such user, the failure goes to `ACL LOG` and the client
    /// must authenticate as usual.
    fn authenticate_by_certificate(&mut self, token: usize) {
        let conn = &mut self.conns[token];
        let Socket::Tls(socket) = &conn.socket else { return };
        let server = &self.executor.server;
        let names = user_names(&socket.session, server.config.tls_auth_clients_user.get());
        if let Some(account) = names.iter().find_map(|name| server.users.authenticate_trusted(name))
        {
            server.log_in(&mut conn.client, account, Credential::Certificate);
        } else if let Some(name) = names.into_iter().next() {
            let client = describe_client(server, &conn.client.info, self.executor.now_ms);
            server.log_failed_login(DenialKind::Certificate, b"", &name, client);
        }
    }
}
