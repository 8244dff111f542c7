//! Control commands that a primary adds to its replication stream.

use std::sync::atomic::Ordering;

use tsubame_base::sys::unix_ms;
use tsubame_storage::oplog::write_command;

use crate::server::{PausePurpose, Server};

impl Server {
    /// Sends REPLCONF GETACK, unless the log must not grow: during the final save, or while a
    /// cluster replica waits for an exact offset to take over. Replicas acknowledge once per second
    /// anyway.
    pub fn send_getack(&self) {
        let is_failing_over =
            self.cluster().is_some() && self.pause.is_active_for(PausePurpose::Failover, unix_ms());
        if !is_failing_over && self.pause.purpose() != Some(PausePurpose::SaveOrLoad) {
            let wants_fsync = self.replication.wants_fsync.swap(false, Ordering::AcqRel)
                && self.replication.replicas.lock().iter().any(|it| it.port != 0 && !it.is_foreign);
            let argument = if wants_fsync { "FSYNC" } else { "*" };
            self.broadcast_to_replicas(&["REPLCONF", "GETACK", argument]);
        }
    }

    /// Makes the next REPLCONF GETACK also request an fsync. Redis and Valkey ignore the argument
    /// that does so.
    pub fn request_replica_fsync(&self) {
        self.replication.wants_fsync.store(true, Ordering::Release);
    }

    /// Appends a command to the stream, and publishes the log. Does nothing on a replica, which
    /// only forwards its primary's stream.
    pub fn broadcast_to_replicas(&self, args: &[&str]) {
        if !self.replication.is_replica() && !self.replication.replicas.lock().is_empty() {
            let mut bytes = Vec::new();
            write_command(&mut bytes, args.iter().map(|arg| arg.as_bytes()));
            let end = self.engine.oplog.append_raw(&bytes);
            self.replication.record_keepalive_range(end - bytes.len() as u64..end);
            if !self.engine.durable_offset.waits_for_fsync() {
                // After a crash, a replica that is ahead of the file would need a full sync.
                self.services.log_sink.write_aof(self, end);
            }
            self.services.log_sink.publish(self);
        }
    }
}
