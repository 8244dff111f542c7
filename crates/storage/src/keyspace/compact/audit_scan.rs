//! Shows the entries of the keyspace to an [`Audit`], one bucket at a time. Nothing is changed.

use crate::key::key_slot;
use crate::keyspace::layout::shard_data::ShardData;
use crate::keyspace::store::Store;
use crate::object::{Audit, Entry};

/// Visiting an entry takes about as long as examining this many bytes.
const VISIT_BYTES: usize = 64;

/// The position of an audit.
pub struct AuditScan {
    pub audit: Audit,
    /// The bytes that it may examine in all, or `None` to see every value.
    budget_bytes: Option<usize>,
    /// It has passed a shard whose next contents were being loaded.
    pub has_missed_load: bool,
    pub examined_bytes: usize,
    shard: usize,
    db: u16,
    table: usize,
    cursor: u64,
    /// The bytes that it may still examine in this database of this shard, once it has started.
    share_bytes: Option<usize>,
}

impl AuditScan {
    pub fn new(audit: Audit, budget_bytes: Option<usize>) -> Self {
        Self {
            audit,
            budget_bytes,
            has_missed_load: false,
            examined_bytes: 0,
            shard: 0,
            db: 0,
            table: 0,
            cursor: 0,
            share_bytes: None,
        }
    }

    /// Returns the shard that [`AuditScan::advance`] needs, or `None` at the end.
    pub fn next_shard(&self, store: &Store) -> Option<usize> {
        Some(self.shard).filter(|it| *it < store.shards.count() && !self.audit.is_complete())
    }

    /// Examines the next bucket. Returns `true` if this shard is no longer needed.
    pub fn advance(&mut self, store: &Store, shard: &ShardData) -> bool {
        self.has_missed_load |= shard.staged.is_some();
        let Some((number, db)) = shard.dbs().iter_from(self.db).next() else {
            return self.finish_shard();
        };
        let budget_bytes = self.budget_bytes;
        let share_bytes = self.share_bytes.get_or_insert_with(|| {
            // Half of the budget is divided by the number of keys, and half equally, because a
            // database can have few keys and most of the text.
            budget_bytes.map_or(usize::MAX, |budget| {
                let by_keys = db.len() as f64 / store.key_count().max(1) as f64;
                let equal = 1.0 / (store.shards.count() * shard.dbs().values().count()) as f64;
                (budget as f64 * (by_keys + equal) / 2.0) as usize
            })
        });
        if let Some(table) = db.tables().get(self.table) {
            // A snapshot leaves out the keys of lost slots.
            let lost = &store.pending_deletion;
            self.cursor = table.scan(self.cursor, |entry: &Entry| {
                if !lost.has_any() || !lost.contains(key_slot(entry.key_bytes())) {
                    let bytes = VISIT_BYTES + self.audit.observe(entry);
                    *share_bytes = share_bytes.saturating_sub(bytes);
                    self.examined_bytes += bytes;
                }
            });
            self.table += usize::from(self.cursor == 0);
        }
        self.db = number;
        if self.table >= db.tables().len() || *share_bytes == 0 {
            let Some(next) = number.checked_add(1) else { return self.finish_shard() };
            (self.db, self.table, self.cursor, self.share_bytes) = (next, 0, 0, None);
        }
        self.audit.is_complete()
    }

    fn finish_shard(&mut self) -> bool {
        self.shard += 1;
        (self.db, self.table, self.cursor, self.share_bytes) = (0, 0, 0, None);
        true
    }
}
