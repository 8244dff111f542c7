//! The condition that WAIT and WAITAOF block on.

use tsubame_base::protocol::Reply;

use super::CommandError;
use crate::server::Server;

/// The acknowledgements that a client requires for its last write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitTarget {
    /// The log offset just past that write.
    pub offset: u64,
    /// The number of replicas that must have the write: in memory for WAIT, in their AOF for
    /// WAITAOF.
    pub replicas: u64,
    /// For WAITAOF, whether the local AOF must have the write. `None` for WAIT.
    pub local: Option<bool>,
}

const AOF_DISABLED: CommandError =
    CommandError::err("WAITAOF cannot be used when numlocal is set but appendonly is disabled.");

impl WaitTarget {
    /// Returns `true` if the client can stop waiting. Fails if it waits for the local AOF and that
    /// is disabled.
    pub fn is_reached(&self, server: &Server) -> Result<bool, CommandError> {
        let (local, replicas) = self.ack_counts(server);
        let wants_local = self.local == Some(true);
        if wants_local && !server.config.appendonly.get() {
            return Err(AOF_DISABLED);
        }
        Ok(local >= u64::from(wants_local) && replicas >= self.replicas)
    }

    /// Writes the reply with the current acknowledgement counts.
    pub fn write_reply(&self, server: &Server, reply: &mut Reply<'_>) {
        let (local, replicas) = self.ack_counts(server);
        if self.local.is_some() {
            reply.array(2);
            reply.int(local as i64);
        }
        reply.int(replicas as i64);
    }

    /// Returns whether the local AOF has the write (0 or 1), and how many replicas have it.
    fn ack_counts(&self, server: &Server) -> (u64, u64) {
        let replicas = server.replication.count_acked(self.offset, self.local.is_some());
        (u64::from(server.services.log_sink.is_durable(server, self.offset)), replicas as u64)
    }
}
