//! Expiry of hash fields and set members. The index treats a set like a hash, and its members like
//! fields.
//!
//! Each [`Db`] has an index of the hashes with expiring fields. It maps each key to a lower bound
//! of the expiry times of its fields. Setting a field TTL or inserting such a hash updates the
//! index. The index is only a hint: a stale entry is corrected when it becomes due. See
//! `docs/internals/element-ttls.md`.

use std::sync::atomic::{AtomicBool, Ordering};

use tsubame_base::sys::defrag::{Cursor, Defrag};
use tsubame_config::KeyEvent;
use tsubame_types::elements::{Element, ElementTable, Ttl};
use tsubame_types::hash::Hash;
use tsubame_types::set::Set;
use tsubame_types::table::hash_bytes;

use super::indexed_key::IndexedKey;
use crate::feed::ExpiryTurn;
use crate::key::{Key, KeyId};
use crate::keyspace::changes::hook::{Change, Removed};
use crate::keyspace::layout::db::Db;
use crate::keyspace::view::Keyspace;
use crate::object::entry::{Entry, into_obj_mut, into_typed_mut};
use crate::object::obj::{Obj, ObjType};

/// Limits for one step: the hashes examined, and the fields deleted.
const STEP_HASHES: usize = 20;
const STEP_FIELDS: usize = 400;

/// The fields of a hash that cannot expire yet are tried again after this time.
const RETRY_MS: u64 = 1000;

static HAS_BEEN_USED: AtomicBool = AtomicBool::new(false);
static HAS_BEEN_USED_FOR_SETS: AtomicBool = AtomicBool::new(false);

/// Returns `false` if no hash field or set member in this process has ever had a TTL.
pub fn may_have_field_ttls() -> bool {
    HAS_BEEN_USED.load(Ordering::Relaxed)
}

/// Returns `false` if no set member in this process has ever had a TTL.
#[inline]
pub fn may_have_member_ttls() -> bool {
    HAS_BEEN_USED_FOR_SETS.load(Ordering::SeqCst)
}

fn note_member_ttl() {
    if !may_have_member_ttls() {
        HAS_BEEN_USED_FOR_SETS.store(true, Ordering::SeqCst);
    }
}

/// The index. It is `None` while it is empty.
#[derive(Default)]
pub(crate) struct FieldExpiryIndex(Option<Box<ElementTable<IndexedKey>>>);

impl FieldExpiryIndex {
    /// Lowers the recorded bound for `key` to `at`, adding the key if necessary.
    fn record(&mut self, key: KeyId, at: u64) {
        if !may_have_field_ttls() {
            HAS_BEEN_USED.store(true, Ordering::Relaxed);
        }
        let (keys, name) = (self.0.get_or_insert_default(), IndexedKey::name_of(key));
        let before = keys.find(hash_bytes(&name), &name).and_then(|indexed| indexed.expiry());
        if before.is_none_or(|before| at < before) {
            keys.set(&name, &[], Ttl::At(at), 0);
        }
    }

    /// Indexes a new entry if it is a hash with expiring fields. Returns a lower bound of their
    /// expiry times.
    #[inline]
    pub(crate) fn on_insert(&mut self, key: &Key<'_>, entry: &Entry) -> Option<u64> {
        let at = entry.min_field_expiry_ms()?;
        if entry.kind() == ObjType::Set {
            note_member_ttl();
        }
        self.record(key.id(), at);
        Some(at)
    }

    /// Removes a hash that has no expiring fields left.
    fn remove(&mut self, key: KeyId) {
        let name = IndexedKey::name_of(key);
        self.0.take_if(|keys| keys.remove(hash_bytes(&name), &name) && keys.is_empty());
    }

    /// Updates the index for a removed entry.
    #[inline]
    pub(crate) fn on_remove(&mut self, entry: &Entry) {
        if entry.min_field_expiry_ms().is_some() {
            self.remove(Key::new(entry.key_bytes()).id());
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |keys| keys.len())
    }

    pub(crate) fn min_expiry(&self) -> Option<u64> {
        self.0.as_ref()?.min_expiry_ms()
    }

    /// See [`ElementTable::defragment`].
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut Cursor) -> bool {
        self.0.as_mut().is_none_or(|keys| keys.defragment(defrag, cursor))
    }

    /// Removes and returns the key that has been due for the longest time.
    fn pop_due(&mut self, now_ms: u64) -> Option<KeyId> {
        let key = self.0.as_mut()?.pop_expired(now_ms).map(|key| key.id());
        self.0.take_if(|keys| keys.is_empty());
        key
    }
}

impl Entry {
    /// Returns `false` if no field or member has expired after `since_ms` and by `now_ms`, not
    /// counting deleted ones. A compact value is judged by its earliest expiry time. If that
    /// precedes `since_ms`, active expiry is about to change the value.
    #[inline]
    pub fn may_have_lost_element(&self, since_ms: u64, now_ms: u64) -> bool {
        self.min_field_expiry_ms().filter(|at| *at <= now_ms).is_some_and(|at| match self.obj() {
            Some(Obj::Hash(hash)) => hash.expired_len(since_ms) < hash.expired_len(now_ms),
            Some(Obj::Set(set)) => set.expired_len(since_ms) < set.expired_len(now_ms),
            _ => since_ms < at,
        })
    }
}

impl Db {
    /// Returns the number of hashes and sets with expiring elements.
    pub fn volatile_hashes(&self) -> usize {
        self.indexes.field_expiries.len()
    }

    /// Must follow each change to the keys of the index.
    #[inline]
    pub(crate) fn publish_volatile_hashes(&mut self) {
        self.counts.set_volatile_hashes(self.volatile_hashes() as u32);
    }

    fn index_field_expiry(&mut self, key: KeyId, at: u64) {
        self.indexes.field_expiries.record(key, at);
        self.publish_volatile_hashes();
    }

    /// Returns a key of this type that has an element with a TTL. Unlike the count, this ignores
    /// stale index entries.
    fn find_element_ttl(&self, kind: ObjType) -> Option<Vec<u8>> {
        self.indexes.field_expiries.0.as_ref()?.iter().find_map(|indexed| {
            let KeyId { hash, slot } = indexed.id();
            let entry = self.find_hash(slot, hash)?;
            let has_ttl = entry.kind() == kind && entry.min_field_expiry_ms().is_some();
            has_ttl.then(|| entry.key_bytes().to_vec())
        })
    }
}

impl Keyspace<'_> {
    /// Returns the database and the name of a key of this type that has an element with a TTL. The
    /// caller holds all shards.
    pub fn find_element_ttl(&self, kind: ObjType) -> Option<(u16, Vec<u8>)> {
        if kind == ObjType::Set && !may_have_member_ttls() {
            return None;
        }
        let mut dbs = (0..self.store.shards.count()).flat_map(|it| self.shard(it).dbs().iter());
        dbs.find_map(|(number, db)| Some((number, db.find_element_ttl(kind)?)))
    }

    /// Returns `true` if the totals agree with the indexes. The caller holds all shards.
    pub fn are_volatile_hashes_exact(&self) -> bool {
        let dbs = (0..self.store.shards.count()).flat_map(|it| self.shard(it).dbs().values());
        let totals = (0..self.store.databases()).map(|db| self.store.totals.volatile_hashes(db));
        !may_have_field_ttls()
            || dbs.map(Db::volatile_hashes).sum::<usize>() == totals.sum::<usize>()
    }

    /// Records that a field of the hash at `key` expires at `at`.
    pub fn record_field_expiry(&mut self, key: &Key<'_>, at: u64) {
        let db = self.db;
        self.db_for_key_mut(db, key).index_field_expiry(key.id(), at);
        self.record_expiry(key, at);
    }

    /// Records that a member of the set at `key` expires at `at`.
    pub fn record_member_expiry(&mut self, key: &Key<'_>, at: u64) {
        note_member_ttl();
        self.record_field_expiry(key, at);
    }

    /// Returns the number of expired members that the set at `key` still stores.
    #[inline]
    pub fn expired_members(&self, key: &Key<'_>) -> usize {
        self.inspect_volatile_set(key, Set::expired_len).unwrap_or(0)
    }

    /// Calls `inspect` with the set at `key` and the expiry cutoff, if any set may have TTLs.
    #[inline]
    fn inspect_volatile_set<T>(&self, key: &Key<'_>, inspect: fn(&Set, u64) -> T) -> Option<T> {
        if !may_have_member_ttls() {
            return None;
        }
        match self.db_for_key(self.db, key).find(key)?.obj()? {
            Obj::Set(set) => Some(inspect(set, self.expiry_cutoff_ms())),
            _ => None,
        }
    }

    /// Deletes those of the named members that have expired. A replica sees a member until its
    /// deletion is propagated, so this must precede a write that depends on these members.
    pub fn expire_members<'n>(&mut self, key: &Key<'_>, names: impl Iterator<Item = &'n [u8]>) {
        self.expire_members_with(key, |set, now_ms, expired| {
            for name in names {
                if set.expiry(name).flatten().is_some_and(|at| at <= now_ms) {
                    set.remove(name);
                    expired.push(name.into());
                }
            }
        });
    }

    /// Like [`Keyspace::expire_members`], for a write that depends on all members.
    pub fn expire_all_members(&mut self, key: &Key<'_>) {
        let mut has_more = self.is_logged();
        while std::mem::take(&mut has_more) {
            self.expire_members_with(key, |set, now_ms, expired| {
                set.remove_expired(now_ms, STEP_FIELDS, |it| expired.push(it.into()));
                has_more = set.has_expired(now_ms);
            });
        }
    }

    /// Calls `remove` if the key holds a set that is due, and reports the members that it lists.
    fn expire_members_with(
        &mut self,
        key: &Key<'_>,
        remove: impl FnOnce(&mut Set, u64, &mut Vec<Box<[u8]>>),
    ) {
        if self.inspect_volatile_set(key, Set::has_expired) != Some(true) {
            return;
        }
        let (now_ms, mut expired) = (self.now_ms, Vec::new());
        let Ok(Some(set)) = self.write_no_touch::<Set>(key) else { return };
        remove(set, now_ms, &mut expired);
        let is_empty = set.is_empty();
        if !set.is_volatile() {
            self.clear_field_expiry(key);
        }
        if !expired.is_empty() {
            let mut ks = self.with_db(self.db);
            ks.writer_id = 0;
            ks.report_expired(key, ObjType::Set, &expired, is_empty);
        }
    }

    /// Deletes the expired fields of a hash that a feed covers. A write could otherwise replace one
    /// before its value has been reported.
    #[inline(never)]
    pub(crate) fn expire_fields_for_feeds(&mut self, key: &Key<'_>) {
        let (db, now_ms) = (self.db, self.expiry_cutoff_ms());
        let is_due = |entry: &Entry| {
            entry.min_field_expiry_ms().is_some_and(|at| at <= now_ms)
                && entry.kind() == ObjType::Hash
        };
        if !may_have_field_ttls()
            || !self.db_for_key(db, key).find(key).is_some_and(|entry| is_due(&entry))
            || !self.is_covered_by_feed(key)
        {
            return;
        }
        let Some(Ok(hash)) = self.find_live_mut(key).map(into_typed_mut::<Hash>) else { return };
        let fields = hash.remove_expired(now_ms, usize::MAX);
        let (is_empty, is_volatile) = (hash.is_empty(), hash.is_volatile());
        if !is_volatile {
            self.clear_field_expiry(key);
        }
        if !fields.is_empty() {
            let names = Vec::from_iter(fields.iter().map(|field| field.name().into()));
            let mut ks = self.with_db(db);
            ks.writer_id = 0;
            ks.capture_expired_fields(key, &fields);
            ks.report_expired(key, ObjType::Hash, &names, is_empty);
        }
    }

    /// Records that the hash at `key` has no expiring fields left.
    pub fn clear_field_expiry(&mut self, key: &Key<'_>) {
        let db = self.db;
        let db = self.db_for_key_mut(db, key);
        db.indexes.field_expiries.remove(key.id());
        db.publish_volatile_hashes();
    }

    /// Deletes some expired fields in one database of a latched shard. Returns the number of hashes
    /// processed, or 0 if none is due.
    pub(crate) fn sweep_fields_step(&mut self, shard: usize) -> usize {
        let (now_ms, data) = (self.now_ms, self.shard_mut(shard));
        let next_due = |first: u16| {
            let mut dbs = data.dbs().iter_from(first);
            dbs.find(|(_, db)| {
                db.indexes.field_expiries.min_expiry().is_some_and(|at| at <= now_ms)
            })
        };
        let Some((db, _)) = next_due(data.expire_cursor.fields_db).or_else(|| next_due(0)) else {
            return 0;
        };
        data.expire_cursor.fields_db = db.wrapping_add(1);
        let (mut hashes, mut fields) = (0, 0);
        while hashes < STEP_HASHES
            && fields < STEP_FIELDS
            && let data = self.shard_mut(shard).db_mut(db)
            && let Some(id) = data.indexes.field_expiries.pop_due(now_ms)
        {
            hashes += 1;
            // A key that returns to its table is indexed again.
            if let Some(name) = data.find_hash(id.slot, id.hash).map(|it| it.key_bytes().to_vec()) {
                fields += self.expire_fields(db, &Key::new(&name));
            }
        }
        self.shard_mut(shard).db_mut(db).publish_volatile_hashes();
        hashes
    }

    /// Runs the write hook for expired elements that were removed, and propagates their deletion. The
    /// caller has captured the fields of a hash.
    fn report_expired(
        &mut self,
        key: &Key<'_>,
        kind: ObjType,
        names: &[Box<[u8]>],
        is_empty: bool,
    ) {
        let (event, command) = match kind {
            ObjType::Set => (KeyEvent::Sexpired, "SREM"),
            _ => (KeyEvent::Hexpired, "HDEL"),
        };
        let mut subkeys = self.subkeys(key, event.class());
        names.iter().for_each(|name| subkeys.push(name));
        self.store.record_expired(key.hash, self.now_ms);
        self.stats.expired_fields.add(names.len() as u64);
        if kind == ObjType::Set {
            self.capture_expired_members(key, names);
        }
        self.record(
            key,
            Change { removed: Removed::ExpiredElements { is_empty }, ..Change::new(event, 0) },
        );
        self.attach_subkeys(key, event, subkeys);
        if self.is_logged() {
            let names = names.iter().map(|name| &**name);
            self.effects.log.push_with(self.db, |w| w.arg(command).arg(key.bytes).args(names));
        }
        if is_empty {
            self.propagate_deletion(self.db, key, self.store.config.lazyfree_lazy_expire.get());
        }
    }

    /// Deletes some expired fields of a key that has been taken from the index, and indexes it
    /// again if necessary. Returns how much of [`STEP_FIELDS`] that has used.
    fn expire_fields(&mut self, db: u16, key: &Key<'_>) -> usize {
        let (now_ms, is_logged) = (self.now_ms, self.effects.log.is_enabled);
        let has_expired = |entry: &Entry| entry.expires_at_ms().is_some_and(|at| at <= now_ms);
        // The source node of an importing slot expires its fields. A feed reports those of an expired
        // key with that key.
        if self.store.importing.contains(key.slot)
            || self.store.config.change_feed.may_cover(key.bytes)
                && self.db_for_key(db, key).find(key).is_some_and(|entry| has_expired(&entry))
        {
            self.db_for_key_mut(db, key).index_field_expiry(key.id(), now_ms + RETRY_MS);
            return 0;
        }
        if self.is_in_other_transaction(key.id()) {
            self.db_for_key_mut(db, key).index_field_expiry(key.id(), now_ms + 1);
            return 0;
        }
        let turn = self.expiry_turn(db, key, &[KeyEvent::Hexpired, KeyEvent::Sexpired], RETRY_MS);
        if turn != ExpiryTurn::Now {
            let at = if turn == ExpiryTurn::Delayed { now_ms + RETRY_MS } else { now_ms };
            self.db_for_key_mut(db, key).index_field_expiry(key.id(), at);
            return if turn == ExpiryTurn::Delayed { 0 } else { STEP_FIELDS };
        }
        self.before_document_write(db, key, None);
        let Some(mut entry) = self.db_for_key_mut(db, key).find_mut(key) else { return 0 };
        if entry.min_field_expiry_ms().is_some() {
            entry.expand();
        }
        let (mut expired, mut fields) = (Vec::new(), Vec::new());
        let (kind, is_empty, earliest) = match into_obj_mut(entry) {
            Some(Obj::Hash(hash)) => {
                fields = hash.remove_expired(now_ms, STEP_FIELDS);
                expired.extend(fields.iter().map(|field| field.name().into()));
                (ObjType::Hash, hash.is_empty(), hash.min_expiry_ms())
            }
            Some(Obj::Set(set)) => {
                set.remove_expired(now_ms, STEP_FIELDS, |member| expired.push(member.into()));
                (ObjType::Set, set.is_empty(), set.min_expiry_ms())
            }
            _ => return 0,
        };
        if !expired.is_empty() {
            let mut ks = self.with_db(db);
            ks.capture_expired_fields(key, &fields);
            ks.report_expired(key, kind, &expired, is_empty);
            if is_logged {
                self.effects.log.end_transaction();
            }
        }
        if let Some(at) = earliest {
            // A key that is still due goes behind the other keys that are.
            self.db_for_key_mut(db, key).index_field_expiry(key.id(), at.max(now_ms));
        }
        expired.len()
    }
}
