//! Active expiry of hash fields.
//!
//! Each [`Db`] has an index of the hashes with expiring fields. It maps each key to a lower bound
//! of the expiry times of its fields. Setting a field TTL or inserting such a hash updates the
//! index. The index is only a hint: a stale entry is corrected when it becomes due.

use std::sync::atomic::{AtomicBool, Ordering};

use tsubame_base::sys::defrag::Defrag;
use tsubame_types::blob::Field;
use tsubame_types::hash::Hash;
use tsubame_types::table::{DefragCursor, Table, hash_bytes};

use super::db::Db;
use super::entry::{Entry, into_obj_mut};
use super::events::NotifyClass;
use super::key::Key;
use super::obj::Typed;
use super::view::Keyspace;

/// Limits for one step: the hashes examined, and the fields examined per hash.
const STEP_HASHES: usize = 20;
const STEP_FIELDS: usize = 400;

static HAS_BEEN_USED: AtomicBool = AtomicBool::new(false);

/// Returns `false` if no hash field in this process has ever had a TTL.
pub fn may_have_field_ttls() -> bool {
    HAS_BEEN_USED.load(Ordering::Relaxed)
}

/// The index. Each key is stored as a [`Field`] with an expiry time and an empty value.
#[derive(Default)]
pub(super) struct FieldExpiryIndex(Table<Field>);

impl FieldExpiryIndex {
    /// Lowers the recorded bound for `key` to `at`, adding the key if necessary.
    fn record(&mut self, key: &Key<'_>, at: u64) {
        if let Some(mut indexed) = self.0.find_mut(key.hash, key.bytes) {
            if indexed.expires_at_ms().is_none_or(|before| at < before) {
                indexed.set_expiry(Some(at));
                indexed.record_expiry(at);
            }
            return;
        }
        if !may_have_field_ttls() {
            HAS_BEEN_USED.store(true, Ordering::Relaxed);
        }
        self.0.insert_unique(key.hash, Field::new(key.bytes, b"", Some(at)));
    }

    /// Indexes a new entry if it is a hash with expiring fields. Returns a lower bound of their
    /// expiry times.
    #[inline]
    pub(super) fn on_insert(&mut self, key: &Key<'_>, entry: &Entry) -> Option<u64> {
        let at = entry.min_field_expiry_ms()?;
        self.record(key, at);
        Some(at)
    }

    /// Removes a hash that has no expiring fields left.
    fn remove(&mut self, key: &Key<'_>) {
        self.0.remove(key.hash, key.bytes);
    }

    /// Updates the index for a removed entry.
    #[inline]
    pub(super) fn on_remove(&mut self, entry: &Entry) {
        if entry.min_field_expiry_ms().is_some() {
            self.0.remove(hash_bytes(entry.key_bytes()), entry.key_bytes());
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn min_expiry(&self) -> Option<u64> {
        self.0.min_expiry_ms()
    }

    /// See [`Table::defragment`].
    pub(super) fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut DefragCursor) -> bool {
        self.0.defragment(defrag, cursor, Field::defragment)
    }

    /// Removes and returns some of the keys that are due.
    fn take_due(&mut self, now_ms: u64) -> Vec<Field> {
        let mut due = Vec::new();
        self.0.sweep_expired(now_ms, STEP_HASHES, 0, |key| due.push(key));
        due
    }
}

impl Db {
    /// Returns the number of hashes with expiring fields.
    pub fn volatile_hashes(&self) -> usize {
        self.indexes.field_expiries.len()
    }

    /// Returns `true` if any hash field has a TTL. Unlike the count, this ignores stale index
    /// entries.
    pub fn has_field_ttls(&self) -> bool {
        self.indexes.field_expiries.0.iter().any(|indexed| {
            let entry = self.find(&Key::new(indexed.name()));
            entry.is_some_and(|entry| entry.min_field_expiry_ms().is_some())
        })
    }
}

impl Keyspace<'_> {
    /// Records that a field of the hash at `key` expires at `at`.
    pub fn record_field_expiry(&mut self, key: &Key<'_>, at: u64) {
        let db = self.db;
        self.db_for_key_mut(db, key).indexes.field_expiries.record(key, at);
        self.record_expiry(key, at);
    }

    /// Records that the hash at `key` has no expiring fields left.
    pub fn clear_field_expiry(&mut self, key: &Key<'_>) {
        let db = self.db;
        self.db_for_key_mut(db, key).indexes.field_expiries.remove(key);
    }

    /// Deletes some expired fields in a latched shard. Returns the number of hashes processed, or 0
    /// if none is due.
    pub(super) fn sweep_fields_step(&mut self, shard: usize) -> usize {
        let now_ms = self.now_ms;
        let is_due =
            |db: &Db| db.indexes.field_expiries.min_expiry().is_some_and(|at| at <= now_ms);
        loop {
            let data = self.shard_mut(shard);
            let next = data.dbs().iter_from(data.expire_cursor.fields_db).find(|db| is_due(db.1));
            let Some((db, _)) = next else {
                data.expire_cursor.fields_db = 0;
                return 0;
            };
            let due = data.db_mut(db).indexes.field_expiries.take_due(now_ms);
            data.expire_cursor.fields_db = db + u16::from(due.is_empty());
            for key in &due {
                self.expire_fields(db, &Key::new(key.name()));
            }
            if !due.is_empty() {
                return due.len();
            }
        }
    }

    fn propagate_expired_fields(&mut self, key: &Key<'_>, expired: &[Field], is_empty: bool) {
        let names = expired.iter().map(Field::name);
        self.effects.log.push_with(self.db, |w| w.arg("HDEL").arg(key.bytes).args(names));
        if is_empty {
            self.propagate_deletion(self.db, key, self.store.config.lazyfree_lazy_expire.get());
        }
        self.effects.log.end_transaction();
    }

    fn expire_fields(&mut self, db: u16, key: &Key<'_>) {
        let (now_ms, is_logged) = (self.now_ms, self.effects.log.is_enabled);
        if self.store.importing.contains(key.slot) {
            // The source node of an importing slot expires its fields. Check again later.
            self.db_for_key_mut(db, key).indexes.field_expiries.record(key, now_ms + 1000);
            return;
        }
        if self.is_in_other_transaction(key.id()) {
            self.db_for_key_mut(db, key).indexes.field_expiries.record(key, now_ms + 1);
            return;
        }
        self.before_document_write(db, key, None);
        let mut subkeys = self.subkeys();
        let Some(mut entry) = self.db_for_key_mut(db, key).find_mut(key) else { return };
        if entry.min_field_expiry_ms().is_some() {
            entry.expand();
        }
        let Some(hash) = into_obj_mut(entry).and_then(Hash::of_mut) else { return };
        let mut expired = Vec::new();
        let sweep = hash.sweep_expired(now_ms, STEP_FIELDS, 0, |field| {
            subkeys.push(field.name());
            expired.extend(is_logged.then_some(field));
        });
        let (is_empty, earliest) = (hash.is_empty(), hash.min_expiry_ms());
        if sweep.removed > 0 {
            self.store.record_expired(key.hash, now_ms);
            self.stats.expired_fields.add(sweep.removed as u64);
            let mut ks = self.with_db(db);
            ks.elements_removed(key, NotifyClass::HASH, "hexpired", 0, is_empty);
            ks.attach_subkeys(key, "hexpired", subkeys);
            // Expiry invalidates the key, although it does not add to the dirty counter.
            ks.signal_modified(key);
            if is_logged {
                ks.propagate_expired_fields(key, &expired, is_empty);
            }
        }
        if let Some(at) = earliest {
            self.db_for_key_mut(db, key).indexes.field_expiries.record(key, at);
        }
    }
}
