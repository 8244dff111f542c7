//! Reads from clients in a blocking command, in order to notice when they disconnect.
//!
//! The end of a connection waits behind its unread input. Without reading, a `BLPOP` whose client
//! has gone would take the next element, which would be lost.
//!
//! A client that waits for the reply budget is read too, because many libraries send a whole pipeline
//! before they read any reply.

use std::io::ErrorKind;

use tsubame_base::sys::kind;
use tsubame_base::sys::temporary::Kind;

use super::EventLoop;
use crate::net::conn::ConnState;
use crate::net::conn::READ_BYTES;
use crate::server::command::WaitReason;

impl EventLoop {
    /// Cancels a blocked or paused command if its client has disconnected. Otherwise schedules a
    /// read if the socket may have input.
    pub(super) fn check_waiting_conn(&mut self, token: usize) {
        let conn = &self.conns[token];
        if conn.read_closed {
            self.close(token);
        } else if conn.readable {
            self.waiting_with_input.push(token);
        }
    }

    /// Reads once from each waiting connection that may have input.
    #[cold]
    pub(super) fn read_from_waiting_conns(&mut self) {
        let mut tokens = std::mem::take(&mut self.waiting_with_input);
        tokens.sort_unstable();
        tokens.dedup();
        tokens.retain(|token| self.read_ahead(*token));
        self.waiting_with_input = tokens;
        self.evict_clients();
    }

    /// Returns `true` if the connection must be read again.
    fn read_ahead(&mut self, token: usize) -> bool {
        let Some(conn) = self.conns.get_mut(token) else { return false };
        let waits_for_output = conn.state == ConnState::Waiting(WaitReason::Output);
        let server = &self.executor.server;
        let has_room = || {
            kind::Requests::bytes() < server.reply_budget()
                && (conn.input_bytes() as i64) < server.config.client_query_buffer_limit.get() / 2
        };
        match conn.state {
            _ if waits_for_output && conn.pending_bytes() > 0 && has_room() => {}
            ConnState::Waiting(WaitReason::Blocked) => {}
            // A bulk load must wait for the end of a pause instead of filling the memory.
            ConnState::Waiting(WaitReason::Pause) if conn.is_in_blocking_command => {}
            _ => return false,
        }
        match conn.read_ahead(READ_BYTES) {
            Ok(1..) if !conn.is_over_input_limit(&self.executor) => {
                conn.exempt_input(0);
                conn.publish_query_buffer_stats();
                conn.update_memory_usage(&self.executor.server.clients);
                true
            }
            // A client that has closed its end may still read.
            Ok(0) if waits_for_output => false,
            Err(error) if error.kind() == ErrorKind::WouldBlock => false,
            Err(error) if error.kind() == ErrorKind::Interrupted => true,
            _ => {
                self.close(token);
                false
            }
        }
    }
}
