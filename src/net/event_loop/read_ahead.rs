//! Reads from clients in a blocking command, in order to notice when they disconnect.
//!
//! The end of a connection waits behind its unread input. Without reading, a `BLPOP` whose client
//! has gone would take the next element, which would be lost.

use std::io::ErrorKind;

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
        match conn.state {
            ConnState::Waiting(WaitReason::Blocked) => {}
            // A bulk load must wait for the end of a pause instead of filling the memory.
            ConnState::Waiting(WaitReason::Pause) if conn.is_in_blocking_command => {}
            _ => return false,
        }
        match conn.read_ahead(READ_BYTES) {
            Ok(1..) if !conn.is_over_input_limit(&self.executor) => {
                conn.publish_query_buffer_stats();
                conn.update_memory_usage(&self.executor.server.clients);
                true
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => false,
            Err(error) if error.kind() == ErrorKind::Interrupted => true,
            _ => {
                self.close(token);
                false
            }
        }
    }
}
