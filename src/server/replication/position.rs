//! The position of this server's data in a replication history: its ID, its selected database and
//! its last write.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::{ReplHistory, ReplId, Replication};

impl Replication {
    pub fn history(&self) -> ReplHistory {
        self.role.lock().history.clone()
    }

    /// Makes the replicas of the previous history need a full synchronization.
    pub fn forget_previous_history(&self) {
        self.role.lock().history.previous = None;
    }

    /// Switches to a new replication ID and forgets the previous one.
    pub fn reset_history(&self) {
        self.role.lock().history = ReplHistory::default();
    }

    /// Adopts the primary's replication ID after a full sync. `restart` resets the log to the
    /// primary's offset, atomically with respect to PSYNC. The caller holds the global barrier.
    pub(crate) fn adopt_history(&self, id: ReplId, db: u16, restart: impl FnOnce()) {
        let mut role = self.role.lock();
        role.history.adopt(id);
        restart();
        drop(role);
        self.set_selected_db(db);
        self.disconnect_replicas();
    }

    /// Restores the replication ID and offset from the data that was loaded at startup.
    pub fn resume_history(&self, id: ReplId, offset: u64, db: u16) {
        let mut role = self.role.lock();
        match role.current().is_replica() {
            true => role.history.adopt(id),
            false => role.history.resume(id, offset),
        }
        drop(role);
        self.set_selected_db(db);
        self.set_keeps_backlog(true);
    }

    /// Records that the primary continues under a new replication ID from `offset` on.
    pub(crate) fn switch_repl_id(&self, id: ReplId, offset: u64) {
        let mut role = self.role.lock();
        let is_new = role.history.id != id;
        role.history.switch_id(id, offset);
        drop(role);
        if is_new {
            self.disconnect_replicas();
        }
    }

    /// Calls `read` if the history `id` up to `position` is a prefix of this server's history.
    /// Returns its result with the current replication ID.
    pub(crate) fn try_partial_resync<T>(
        &self,
        id: &[u8],
        position: u64,
        read: impl FnOnce() -> Option<T>,
    ) -> Option<(ReplId, T)> {
        let role = self.role.lock();
        let is_same = role.history.covers(id, position);
        if is_same { Some((role.history.id, read()?)) } else { None }
    }

    /// Returns `true` if the log up to `position` belongs to the history `id`.
    pub(crate) fn history_matches(&self, id: &ReplId, position: u64) -> bool {
        self.role.lock().history.covers(id.as_str().as_bytes(), position)
    }

    /// Returns `true` if a replication backlog is kept for partial resynchronization.
    pub fn keeps_backlog(&self) -> bool {
        self.keeps_backlog.load(Ordering::Relaxed)
    }

    pub fn set_keeps_backlog(&self, keeps: bool) {
        self.keeps_backlog.store(keeps, Ordering::Relaxed);
    }

    /// Returns the database that is selected at the current position in the primary's stream.
    pub fn selected_db(&self) -> u16 {
        self.selected_db.load(Ordering::Relaxed)
    }

    /// Returns the selected database of the primary's stream, or `None` on a primary. A new log
    /// reader needs it, because the primary does not repeat SELECT.
    pub fn primary_selected_db(&self) -> Option<u16> {
        self.is_replica().then(|| self.selected_db())
    }

    pub(crate) fn set_selected_db(&self, db: u16) {
        self.selected_db.store(db, Ordering::Relaxed);
    }

    /// Records that a range of the log contains no writes.
    pub(crate) fn record_keepalive_range(&self, range: Range<u64>) {
        let mut keepalive_range = self.keepalive_range.lock();
        if range.is_empty() {
            return;
        }
        if keepalive_range.end == range.start {
            keepalive_range.end = range.end;
        } else {
            *keepalive_range = range;
        }
    }

    /// Returns the offset after the last write in a log that ends at `end`, ignoring trailing
    /// keepalives.
    pub fn last_write_offset(&self, end: u64) -> u64 {
        let keepalive_range = self.keepalive_range.lock();
        if keepalive_range.end == end { keepalive_range.start } else { end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A primary that restarts from a file lacks its own trailing PINGs, but has lost no data.
    #[test]
    fn pings_do_not_count_as_writes() {
        let replication = Replication::default();
        assert_eq!(replication.last_write_offset(100), 100);
        replication.record_keepalive_range(100..114);
        replication.record_keepalive_range(114..128);
        assert_eq!(replication.last_write_offset(128), 100);
        assert_eq!(replication.last_write_offset(200), 200, "a write followed the PINGs");
        replication.record_keepalive_range(200..214);
        assert_eq!(replication.last_write_offset(214), 200);
    }
}
