//! Counts the *pending* bytes: those of values that compaction has not tried yet.
//!
//! Each [`Db`] has the sum of [`Entry::pending_bytes`]. A mutable lookup *opens* its entry, and the
//! write hook or the next change of the database closes it and adds the difference. Code that changes
//! a table directly, such as demotion, need not count: each lap of a sweep corrects the sum.
//!
//! The total of a store is an upper bound. A write only ever raises its database's share, and by an
//! eighth more than necessary, so writes rarely touch the shared counter. The sweeps lower it.

use std::sync::Arc;

use crate::key::{Key, KeyId};
use crate::keyspace::layout::counts::ShardCount;
use crate::keyspace::layout::db::Db;
use crate::object::entry::Entry;

/// An open compact entry counts as this multiple of its size, in case it is expanded and stays open.
const EXPANSION_FACTOR: usize = 3;

/// The pending bytes of one database in one shard.
#[derive(Debug)]
pub(crate) struct PendingBytes {
    /// The entry that may be changing, and what it has contributed to `bytes`.
    open: Option<(KeyId, usize)>,
    bytes: i64,
    /// The share of `total`. At least `bytes`.
    published: i64,
    /// The sum of the sizes of all changes since the lap started, other than those of the sweep.
    churn: i64,
    total: Arc<ShardCount>,
}

impl PendingBytes {
    pub(crate) fn new(total: Arc<ShardCount>) -> Self {
        Self { open: None, bytes: 0, published: 0, churn: 0, total }
    }

    pub(crate) fn get(&self) -> i64 {
        self.bytes
    }

    /// Records that an entry has changed from `old` to `new` pending bytes.
    #[inline]
    pub(crate) fn replace(&mut self, old: usize, new: usize) {
        if old != new {
            self.bytes += new as i64 - old as i64;
            self.churn = self.churn.saturating_add(old.abs_diff(new) as i64);
            if self.bytes > self.published {
                self.publish(self.bytes + self.bytes / 8);
            }
        }
    }

    #[inline]
    pub(crate) fn is_open(&self, key: &Key<'_>) -> bool {
        self.open.is_some_and(|(open, _)| open.hash == key.hash)
    }

    /// No other entry may be open.
    #[inline]
    pub(crate) fn open(&mut self, key: KeyId, entry: &Entry) {
        let mut bytes = entry.pending_bytes();
        if entry.is_compact() {
            let old = std::mem::replace(&mut bytes, EXPANSION_FACTOR * entry.size());
            self.replace(old, bytes);
        }
        self.open = Some((key, bytes));
    }

    /// Closes the open entry, which now has `bytes`.
    #[inline]
    pub(crate) fn close(&mut self, bytes: usize) {
        if let Some((_, old)) = self.open.take() {
            self.replace(old, bytes);
        }
    }

    /// Moves the share to the total of another set of databases.
    pub(crate) fn move_to(&mut self, total: Arc<ShardCount>) {
        total.add_pending_bytes(self.published);
        std::mem::replace(&mut self.total, total).add_pending_bytes(-self.published);
    }

    pub(crate) fn clear(&mut self) {
        (self.open, self.bytes) = (None, 0);
        self.publish(0);
    }

    pub(super) fn start_lap(&mut self) {
        self.churn = 0;
    }

    /// Adds what a sweep has changed, and makes the share of the total exact.
    pub(super) fn record_sweep(&mut self, change: i64) {
        self.bytes += change;
        self.publish(self.bytes.max(0));
    }

    /// Corrects the sum with the bytes that a whole lap has left.
    pub(super) fn end_lap(&mut self, left: i64) {
        self.bytes = self.bytes.clamp((left - self.churn).max(0), left.saturating_add(self.churn));
        self.publish(self.bytes);
    }

    #[cold]
    fn publish(&mut self, bytes: i64) {
        if bytes != self.published {
            self.total.add_pending_bytes(bytes - self.published);
            self.published = bytes;
        }
    }
}

impl Drop for PendingBytes {
    fn drop(&mut self) {
        self.publish(0);
    }
}

impl Db {
    /// Closes the open entry, if there is one. That is faster if it has this `key`.
    #[inline]
    pub(crate) fn close_entry(&mut self, key: Option<&Key<'_>>) {
        if let Some((open, _)) = self.pending.open {
            self.measure_open_entry(open, key);
        }
    }

    #[cfg(test)]
    pub(crate) fn assert_pending_bytes(&mut self) {
        self.close_entry(None);
        let entries = self.tables.iter().flat_map(|table| table.iter());
        assert_eq!(self.pending.bytes, entries.map(|it| it.pending_bytes() as i64).sum::<i64>());
        assert!(self.pending.bytes <= self.pending.total.pending_bytes());
    }

    #[inline(never)]
    fn measure_open_entry(&mut self, open: KeyId, key: Option<&Key<'_>>) {
        let entry = match key.filter(|key| key.hash == open.hash) {
            Some(key) => self.find(key),
            None => self.find_hash(open.slot, open.hash),
        };
        let bytes = entry.map_or(0, |entry| entry.pending_bytes());
        self.pending.close(bytes);
    }
}
