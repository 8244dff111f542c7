//! Whom this server follows, and what changes with that for all its parts.
//!
//! Everything here is done with every shard held, by a core whose record of changes is `log`.

use super::Server;
use crate::config::RdbFormat;
use crate::logging::{self, Role};
use crate::oplog::Record;
use crate::replication::ReplId;
use crate::session::Message;
use crate::shard::Release;

impl Server {
    /// Follows another server from now on.
    pub fn follow(&self, log: &mut Record, host: String, port: u16) {
        self.config.replicaof.store(Some((host.clone(), port)));
        self.take_role(Role::Replica);
        self.replication.follow(host, port);
        self.settle_log(log);
        // Whom it hands over to does not lead yet, and would send them back.
        if !self.replication.is_handing_over() {
            self.end_waits();
        }
    }

    /// Ends the waits of clients that only a primary can serve.
    pub(crate) fn end_waits(&self) {
        self.post_to(Release::ALL, || Message::EndWaits);
    }

    /// Follows nobody any more. `false`: it followed nobody.
    pub fn lead(&self, log: &mut Record) -> bool {
        let (blocker, halt) = (self.promotion_blocker(), self.replication.halt());
        let has_followed = self.replication.lead(self.oplog.end());
        if has_followed {
            if let Some(why) = blocker {
                tracing::warn!("Becoming a primary by request although {why}");
            }
            if halt.is_some_and(|halt| halt.has_diverged) && self.config.appendonly.get() {
                // The data set has changes that the AOF lacks.
                let _ = self.begin_rewrite();
            }
            self.name_log();
            self.config.replicaof.store(None);
            self.take_role(Role::Primary);
            self.settle_log(log);
        }
        has_followed
    }

    fn take_role(&self, role: Role) {
        logging::set_role(role);
        // Its values are one for each role.
        self.config.revisit("oom-score-adj");
    }

    /// Begins to log for replicas what changes from now on. Answers the history, the log's offset and the
    /// database that is chosen there.
    pub fn begin_feeding(&self, log: &mut Record) -> (ReplId, u64, u16) {
        let id = self.replication.history().id;
        let was_known = self.log_name().is_some();
        if self.replication.is_replica() {
            // What is passed on is the primary's log, which goes on in the database that it has chosen.
            return (id, self.oplog.end(), self.replication.chosen_db());
        }
        self.replication.keep_backlog(true);
        self.settle_log(log);
        if !was_known {
            let has_data =
                self.total(|core| core.dirty.get()) > 0 || self.persistence.loading.last().keys > 0;
            if self.is_cluster && has_data {
                // Writes before the first replica may not have advanced the offset. After a restart
                // of this node, the replica must still see that it has more data.
                log.push(0, [&b"PING"[..]].into_iter());
                self.settle_log(log);
            }
            self.name_log();
        }
        (id, self.oplog.choose_anew(), 0)
    }

    /// Forgets the backlog, for which no replica has come. Who comes later has missed something, so it is another
    /// history.
    pub fn end_feeding(&self, log: &mut Record) {
        self.replication.keep_backlog(false);
        self.replication.begin_history();
        self.name_log();
        self.settle_log(log);
    }

    /// Has the append-only file tell how the log is called from here on.
    pub fn name_log(&self) {
        self.persistence.aof.name_log(self.oplog.end(), self.replication.history().id);
    }

    /// Goes on with the log that the data belong to that this server starts with. Who has followed it before it ended
    /// goes on, too.
    pub fn resume_log(&self, log: &mut Record, id: ReplId, offset: u64, db: u16) {
        self.replication.resume_history(id, offset, db);
        self.oplog.restart(offset);
        self.settle_log(log);
    }

    /// How the log is called, if others may know it by that.
    pub fn log_name(&self) -> Option<ReplId> {
        let is_known = self.replication.is_replica() || self.replication.keeps_backlog();
        is_known.then(|| self.replication.history().id)
    }

    /// Where the data stand in the log, as snapshots tell of it; nothing, if nobody knows it.
    pub fn place_in_log(&self) -> Vec<(&'static str, String)> {
        let Some(name) = self.log_name() else { return Vec::new() };
        let is_replica = self.replication.is_replica();
        let (offset, db) = self.oplog.place();
        // If the next command says which database it is about, any will do until then.
        let db = if is_replica { self.replication.chosen_db() } else { db.unwrap_or(0) };
        vec![
            ("repl-stream-db", db.to_string()),
            ("repl-id", name.to_string()),
            ("repl-offset", offset.to_string()),
        ]
    }

    /// Whether Redis 7 may read the log, as a replica or from the AOF. Commands that it knows must
    /// then not be propagated as commands that it does not know.
    pub fn propagates_for_redis_7(&self) -> bool {
        self.replication.has_fed_redis_7() || self.config.rdb_format.get() != RdbFormat::Valkey80
    }

    /// Logs changes if anybody is to read them.
    pub fn settle_log(&self, log: &mut Record) {
        let is_read = self.oplog.is_read() || self.replication.keeps_backlog();
        // Replies that are held for the AOF's first base wait for log offsets.
        self.switch_log(log, is_read || self.reach.holds_replies());
    }

    /// Begins or ends the log.
    pub fn switch_log(&self, log: &mut Record, is_on: bool) {
        log.end_unit();
        if !log.is_empty() {
            self.oplog.append(log);
            self.oplog.call_readers();
        }
        // A replica has the log of its primary, and adds nothing to it.
        self.oplog.switch(is_on && !self.replication.is_replica());
        log.follow(&self.oplog);
    }
}
