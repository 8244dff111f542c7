//! Replication role changes and their effects on the rest of the server.
//!
//! A function that takes `log` must be called with all shards held. `log` is the pending log record
//! of the calling executor.

use tsubame_base::shard::WakeSet;
use tsubame_config::RdbFormat;
use tsubame_storage::oplog::PendingWrites;

use super::Server;
use crate::logging::{self, Role};
use crate::replication::ReplId;
use crate::session::Message;

impl Server {
    /// Makes this server a replica of `host:port`.
    pub fn become_replica(&self, log: &mut PendingWrites, host: String, port: u16) {
        self.config.replicaof.store(Some((host.clone(), port)));
        self.set_role(Role::Replica);
        self.replication.set_primary(host, port);
        self.update_log_state(log);
        // During a failover the target is not a primary yet, and would redirect the clients back
        // here.
        if !self.replication.is_handing_over() {
            self.unblock_clients_after_demotion();
        }
    }

    /// Unblocks the clients that only a primary can serve.
    pub(crate) fn unblock_clients_after_demotion(&self) {
        self.post_to(WakeSet::ALL, || Message::Demoted);
    }

    /// Makes this server a primary. Returns `false` if it already was one.
    pub fn become_primary(&self, log: &mut PendingWrites) -> bool {
        let (blocker, halt) = (self.promotion_blocker(), self.replication.halt());
        let was_replica = self.replication.promote(self.oplog.end());
        if was_replica {
            if let Some(reason) = blocker {
                tracing::warn!("Becoming a primary by request although {reason}");
            }
            if halt.is_some_and(|halt| halt.has_diverged) && self.config.appendonly.get() {
                // The data set has changes that the AOF lacks.
                let _ = self.start_rewrite();
            }
            self.record_repl_id_in_aof();
            self.config.replicaof.store(None);
            self.set_role(Role::Primary);
            self.update_log_state(log);
        }
        was_replica
    }

    fn set_role(&self, role: Role) {
        logging::set_role(role);
        // The setting has a separate value for each role.
        self.config.rerun_hooks("oom-score-adj");
    }

    /// Starts logging writes for replicas. Returns the replication ID, the log offset and the
    /// database that is selected at that offset.
    pub fn start_backlog(&self, log: &mut PendingWrites) -> (ReplId, u64, u16) {
        let id = self.replication.history().id;
        let was_known = self.known_repl_id().is_some();
        if self.replication.is_replica() {
            // A replica forwards its primary's stream, which continues in the database that the
            // primary has selected.
            return (id, self.oplog.end(), self.replication.selected_db());
        }
        self.replication.set_keeps_backlog(true);
        self.update_log_state(log);
        if !was_known {
            let has_data = self.total(|stats| stats.dirty.get()) > 0
                || self.persistence.loading.last().keys > 0;
            if self.is_cluster && has_data {
                // Writes before the first replica may not have advanced the offset. After a restart
                // of this node, the replica must still see that it has more data.
                log.push(0, [&b"PING"[..]].into_iter());
                self.update_log_state(log);
            }
            self.record_repl_id_in_aof();
        }
        (id, self.oplog.force_select(), 0)
    }

    /// Frees the backlog after a period without replicas. A later replica would have missed writes,
    /// so this also starts a new replication history.
    pub fn free_backlog(&self, log: &mut PendingWrites) {
        self.replication.set_keeps_backlog(false);
        self.replication.reset_history();
        self.record_repl_id_in_aof();
        self.update_log_state(log);
    }

    /// Records the current replication ID in the AOF, as of the end of the log.
    pub fn record_repl_id_in_aof(&self) {
        self.persistence.aof.record_repl_id(self.oplog.end(), self.replication.history().id);
    }

    /// Continues the replication history of the data loaded at startup, so that former replicas can
    /// resynchronize partially.
    pub fn resume_log(&self, log: &mut PendingWrites, id: ReplId, offset: u64, db: u16) {
        self.replication.resume_history(id, offset, db);
        self.oplog.restart(offset);
        self.update_log_state(log);
    }

    /// Returns the replication ID if other servers may know it.
    pub fn known_repl_id(&self) -> Option<ReplId> {
        let is_known = self.replication.is_replica() || self.replication.keeps_backlog();
        is_known.then(|| self.replication.history().id)
    }

    /// Returns the RDB auxiliary fields with the replication position of the data. Empty if no
    /// other server knows the replication ID.
    pub fn replication_aux_fields(&self) -> Vec<(&'static str, String)> {
        let Some(repl_id) = self.known_repl_id() else { return Vec::new() };
        let is_replica = self.replication.is_replica();
        let (offset, db) = self.oplog.end_and_db();
        // If the next record selects its own database, any value will do.
        let db = if is_replica { self.replication.selected_db() } else { db.unwrap_or(0) };
        vec![
            ("repl-stream-db", db.to_string()),
            ("repl-id", repl_id.to_string()),
            ("repl-offset", offset.to_string()),
        ]
    }

    /// Returns `true` if Redis 7 may read the log, as a replica or from the AOF. Commands that it
    /// knows must then not be propagated as commands that it does not know.
    pub fn propagates_for_redis_7(&self) -> bool {
        self.replication.has_seen_redis_7_replica()
            || self.config.rdb_format.get() != RdbFormat::Valkey80
    }

    /// Enables the log if anything needs it, and disables it otherwise.
    pub fn update_log_state(&self, log: &mut PendingWrites) {
        let is_read = self.oplog.has_readers() || self.replication.keeps_backlog();
        // Replies that are held for the AOF's first base wait for log offsets.
        self.set_log_enabled(log, is_read || self.durable_offset.holds_replies());
    }

    /// Appends the pending record, and then enables or disables the log.
    pub fn set_log_enabled(&self, log: &mut PendingWrites, is_on: bool) {
        log.end_transaction();
        if !log.is_empty() {
            self.oplog.append(log);
            self.oplog.wake_readers();
        }
        // A replica's log is a copy of its primary's stream, so local writes are not added.
        self.oplog.set_enabled(is_on && !self.replication.is_replica());
        log.refresh(&self.oplog);
    }
}
