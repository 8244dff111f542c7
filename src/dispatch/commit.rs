//! The commit of a locked section, and the path of its writes to the log, the AOF and replicas.

use std::mem::take;

use tsubame_storage::keyspace::{FlushedTables, Obj};

use super::executor::Executor;

/// Objects that consist of more allocations than this are freed by the lazy-free thread.
const FREE_EFFORT_MAX: usize = 64;

/// A publisher waits for the AOF or the journal while more than this is unwritten.
const PUBLISHER_LAG_BYTES_MAX: u64 = 16 << 20;

/// How far an executor's writes have been logged and made durable.
#[derive(Default)]
pub struct LogState {
    /// The log offset after this executor's last write.
    pub write_offset: u64,
    /// The log offset that must be durable before the replies written since
    /// [`Executor::take_reply_hold_offset`] may be sent.
    pub(super) reply_hold_offset: u64,
}

impl Executor {
    /// Publishes the changes of a locked section, releases its locks and frees deleted values.
    /// Every section that may have written must end here.
    #[inline]
    pub fn commit(&mut self) {
        let has_effects = !self.effects.is_empty();
        if has_effects {
            // Publish before releasing the latches, so that observers see the changes of a key in
            // execution order.
            self.publish_effects();
            debug_assert!(self.effects.documents.is_empty(), "a changed key is not latched");
            if self.effects.cold_values.has_values_to_unload() {
                self.keyspace(0).unload_marked_values();
            }
        }
        self.store().totals.publish();
        self.release();
        if has_effects {
            self.finish_commit();
        }
    }

    /// Passes the changes to the log and the search indexes, and then delivers the pending events.
    pub(super) fn publish_effects(&mut self) {
        self.log_changes();
        if !self.effects.documents.is_empty() {
            self.queue_documents();
        }
        self.server.publish_events(&mut self.effects.events);
    }

    /// Appends the pending changes to the log. The changed shards must still be latched.
    pub(super) fn log_changes(&mut self) {
        let has_only_messages = self.effects.log.has_only_messages();
        if let Some(end) = self.server.append_to_log(&mut self.effects.log, self.worker_id) {
            self.log.write_offset = end;
            // The journal alone needs no publishing, because the workers write it themselves.
            self.worker.has_unpublished_writes |= self.server.engine.oplog.has_followers()
                || self.server.engine.durable_offset.holds_replies();
            if has_only_messages && self.server.engine.durable_offset.waits_for_commit() {
                // As with a keepalive, no reply waits for the commit of a message.
                self.worker.needs_aof_write |= !self.server.engine.durable_offset.waits_for_fsync();
            } else if self.server.engine.durable_offset.holds_replies() {
                self.effects.log.take_keys(|changed| {
                    self.server.engine.durable_offset.record_change(changed, self.log.write_offset)
                });
                self.log.reply_hold_offset = self.log.reply_hold_offset.max(self.log.write_offset);
                self.server.engine.durable_offset.record_write(self.log.write_offset);
                self.worker.needs_aof_write |= !self.server.engine.durable_offset.waits_for_fsync();
            } else {
                self.worker.needs_aof_write = true;
            }
        }
        // A reader of the totals waits for the log, and a reader of an event may ask for them.
        self.store().totals.publish();
    }

    /// Refreshes whether writes are logged. That changes only under the barrier, so it is stable
    /// within a batch.
    pub(super) fn refresh_log_state(&mut self) {
        self.effects.log.refresh(&self.server.engine.oplog);
        self.effects.log.set_tracks_keys(self.server.engine.durable_offset.holds_replies());
    }

    /// Treats all writes in the log as this executor's, so that its replies and `WAIT` cover them.
    pub(super) fn claim_logged_writes(&mut self) {
        (self.log.write_offset, self.worker.needs_aof_write) =
            (self.server.engine.oplog.end(), true);
    }

    /// Returns `true` if log readers have not been notified of some writes. The worker must publish
    /// them before it sleeps.
    pub fn has_unpublished_writes(&self) -> bool {
        self.worker.has_unpublished_writes
    }

    /// Publishes this worker's writes to log readers.
    pub fn publish_writes(&mut self) {
        self.worker.has_unpublished_writes = false;
        self.worker.published_at = self.ticks();
        self.server.services.log_sink.publish(&self.server);
    }

    /// Writes this executor's changes to the AOF, or leaves that to another thread if the file is
    /// busy. Does nothing if replies are held for an fsync anyway.
    #[inline]
    pub fn write_aof(&mut self) {
        if self.worker.needs_aof_write {
            let log_sink = &self.server.services.log_sink;
            self.worker.needs_aof_write = !log_sink.write_aof(&self.server, self.log.write_offset);
        }
    }

    /// Returns the log offset that the AOF must have before a write command is acknowledged, or 0.
    /// `offset_before` is the [`LogState::write_offset`] from before that command.
    #[inline]
    pub fn offset_to_acknowledge(&mut self, offset_before: u64) -> u64 {
        // If all replies are held, each already waits for the changes that it reveals.
        if !self.effects.log.is_enabled || self.server.engine.durable_offset.holds_replies() {
            return 0;
        }
        if self.log.write_offset == offset_before {
            // A command without effect may confirm the write of a client on any worker.
            self.claim_logged_writes();
        }
        self.log.write_offset
    }

    /// Returns `true` if the reply to a logged message must wait for the file, so that a slow disk
    /// does not let the log grow. While the disk fails, such messages are not logged for long.
    pub fn must_slow_publishers(&self) -> bool {
        !self.server.status.has_reject_reasons()
            && self.server.services.log_sink.aof_lag_bytes(&self.server) > PUBLISHER_LAG_BYTES_MAX
    }

    /// Holds the next replies until the log is durable up to `offset`.
    pub(super) fn hold_replies_until(&mut self, offset: u64) {
        self.log.reply_hold_offset = self.log.reply_hold_offset.max(offset);
    }

    /// Returns and resets the log offset that the latest replies must wait for. 0 means that they
    /// can be sent at once.
    pub fn take_reply_hold_offset(&mut self) -> u64 {
        take(&mut self.log.reply_hold_offset)
    }

    /// Appends bytes of the primary's replication stream to the log unchanged. The caller holds all
    /// shards, or has locked the keys that these bytes change.
    pub fn append_replicated_log(&mut self, bytes: &[u8]) {
        self.log.write_offset = self.server.engine.oplog.append_raw(bytes);
        self.worker.has_unpublished_writes = true;
        self.worker.needs_aof_write = !self.server.engine.durable_offset.waits_for_fsync();
    }

    /// Enables or disables the log. All shards must be held.
    pub fn set_log_enabled(&mut self, is_on: bool) {
        self.mark_snapshot_point();
        self.server.set_log_enabled(&mut self.effects.log, is_on);
    }

    /// Flushes the pending changes and returns the log offset that separates them from all later
    /// writes. The next record selects its database again, so a reader can start at that offset.
    /// All shards must be held.
    pub fn mark_snapshot_point(&mut self) -> u64 {
        assert!(self.held.holds_all(), "a snapshot point requires all shards to be held");
        self.effects.log.end_transaction();
        self.log_changes();
        self.server.engine.oplog.force_select()
    }

    /// Reports the slow operations recorded by keyspace views to the latency monitor.
    pub fn report_latency_events(&mut self) {
        let server = &self.server;
        for (event, millis) in self.effects.latency_samples.drain(..) {
            server.diagnostics.record_latency(&server.config, event, millis, self.now_ms);
        }
    }

    /// Reports latency events and frees deleted values. Runs after the locks have been released.
    fn finish_commit(&mut self) {
        self.report_latency_events();
        self.effects.expansions.clear();
        for entry in self.effects.garbage.drain(..) {
            if entry.obj().is_some_and(|obj| Obj::free_effort(obj) > FREE_EFFORT_MAX) {
                self.server.memory.lazy_free.free(entry, 1, true);
            }
        }
        if !self.effects.flushed.is_empty() {
            self.free_flushed();
        }
    }

    /// Passes the flushed tables to the lazy-free thread together, because a flush produces one per
    /// shard. A few small keys are freed here, which costs less than waking that thread.
    #[cold]
    fn free_flushed(&mut self) {
        let (reported, unreported): (Vec<FlushedTables>, Vec<FlushedTables>) =
            self.effects.flushed.drain(..).partition(|flushed| flushed.counts_in_stats);
        for (flushed, is_reported) in [(reported, true), (unreported, false)] {
            let keys = flushed.iter().map(|flushed| flushed.tables.len()).sum();
            let effort =
                || flushed.iter().try_fold(0, |sum, it| it.tables.free_effort()?.checked_add(sum));
            let is_small =
                keys <= FREE_EFFORT_MAX && effort().is_some_and(|it| it <= FREE_EFFORT_MAX);
            if !is_small {
                self.server.memory.lazy_free.free(flushed, keys, is_reported);
            } else if is_reported {
                drop(flushed);
                self.server.memory.lazy_free.record_freed(keys);
            }
        }
    }
}
