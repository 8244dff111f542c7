//! Loads cold values into their entries for a command, and unloads them afterwards if memory is
//! short.
//!
//! Moving a value is not a write. It causes no log record, event or invalidation, and a snapshot or
//! an undo log need not see it.

use smallvec::SmallVec;
use tsubame_blocklog::Location;

use super::demotion::demotable_bytes;
use super::node_demotion::{demote_nodes, movable_nodes, moves_by_nodes, unload_all_nodes};
use super::write_batch::WriteBatch;
use crate::key::{Key, KeyId};
use crate::keyspace::view::Keyspace;
use crate::object::entry::{KeyRef, Residency};
use crate::object::obj::{Obj, ObjType, WrongType};
use crate::rdb::tier_value;
use crate::tier::{ColdReadError, Fetches};

/// Whether a value that a command has read stays in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Promotion {
    #[default]
    Always,
    /// Only if it was also read since the demotion scan last passed it. Values that are read once
    /// then displace no others.
    OnSecondRead,
    Never,
}

impl Promotion {
    fn admits(self, was_read: bool) -> bool {
        self == Self::Always || self == Self::OnSecondRead && was_read
    }
}

/// What an executor does with the values that its commands have loaded.
#[derive(Debug, Default)]
pub struct LoadedValues {
    pub promotion: Promotion,
    /// The databases and keys of the values to unload at the next commit.
    pub(crate) to_unload: Vec<(u16, KeyId, SmallVec<[u8; 32]>)>,
    /// The size of the records that the running transaction has loaded for its writes.
    pub(crate) changed_bytes: usize,
}

impl LoadedValues {
    /// Keeps the values that have been loaded in memory, because their command is restarted.
    pub fn keep_loaded(&mut self) {
        self.to_unload.clear();
    }

    #[inline]
    pub fn has_values_to_unload(&self) -> bool {
        !self.to_unload.is_empty()
    }
}

impl Keyspace<'_> {
    /// Returns the record of a key whose value is cold, even if the key has expired.
    #[inline]
    pub fn cold_location(&self, key: &Key<'_>) -> Option<Location> {
        self.db_for_key(self.db, key).find(key)?.stub_location()
    }

    /// Returns `true` if the key has a cold value whose size is known without a read.
    pub fn has_cold_size(&self, key: &Key<'_>) -> bool {
        self.db_for_key(self.db, key).find(key).is_some_and(|entry| entry.cold_size().is_some())
    }

    /// Returns the length of a value of the type `kind`, or 0 for a missing key. `resident_len`
    /// measures a value that is in memory.
    #[inline]
    pub fn read_len(
        &mut self,
        key: &Key<'_>,
        kind: ObjType,
        resident_len: impl FnOnce(KeyRef<'_>) -> Result<usize, WrongType>,
    ) -> Result<usize, WrongType> {
        let Some(found) = self.read_entry(key) else { return Ok(0) };
        match found.cold_size() {
            None => resident_len(found),
            Some(size) => (found.kind() == kind).then_some(size.len as usize).ok_or(WrongType),
        }
    }

    /// Returns `true` if the key with this hash has a cold value.
    #[inline]
    pub fn is_cold(&self, KeyId { hash, slot }: KeyId) -> bool {
        let db = self.shard(self.store.shards.of_slot(slot)).db(self.db);
        db.find_hash(slot, hash).is_some_and(|entry| entry.is_stub())
    }

    /// Returns `true` if the key with this hash has a cold value, or nodes that can be cold, in any
    /// database.
    pub fn may_need_reads(&self, KeyId { hash, slot }: KeyId) -> bool {
        let dbs = self.shard(self.store.shards.of_slot(slot)).dbs();
        let mut entries = dbs.values().filter_map(|db| db.find_hash(slot, hash));
        entries.any(|entry| entry.is_stub() || entry.obj().is_some_and(Obj::has_stored_nodes))
    }

    /// Returns `false` if the size limit for loaded values must not apply, because the running
    /// transaction holds the barrier and cannot be rolled back. That includes a replayed script.
    pub fn may_refuse_load(&self) -> bool {
        !self.effects.locks.covers_keyspace || self.effects.undo.is_active()
    }

    /// Counts records of this size that a write is about to load. A transaction keeps such values
    /// until it ends, so the size limit for one command applies to their sum.
    pub fn check_changed_values(&mut self, bytes: usize) -> Result<(), ColdReadError> {
        let is_limited = self.effects.undo.is_active() && bytes > 0;
        let Some(tier) = self.store.tier.filter(|_| is_limited) else { return Ok(()) };
        self.effects.cold_values.changed_bytes += bytes;
        tier.check_load_size(self.effects.cold_values.changed_bytes)
    }

    /// Makes the value of a key accessible. Uses a record from `fetches` if there is one, and a
    /// blocking read otherwise.
    pub fn load_value(
        &mut self,
        key: &Key<'_>,
        fetches: Option<&mut Fetches>,
    ) -> Result<(), ColdReadError> {
        let (Some(tier), db) = (self.store.tier, self.db) else { return Ok(()) };
        let Some(mut stub) = self.db_for_key_mut(db, key).find_to_move(key) else { return Ok(()) };
        let Some(location) = stub.stub_location() else { return Ok(()) };
        let was_read = stub.was_read();
        match fetches.and_then(|fetches| fetches.take(location)) {
            Some(record) => tier.load(&mut stub, record)?,
            None => tier.load_blocking(&mut stub)?,
        }
        drop(stub);
        self.db_for_key_mut(db, key).index_change(key.id());
        if !self.effects.cold_values.promotion.admits(was_read) || tier.demotes_all() {
            self.unload_at_commit(key);
        }
        Ok(())
    }

    /// With tiered storage, counts the reading of a copy of a value as an access. If the value should
    /// return to memory, requests its record for [`Keyspace::promote_value`].
    pub fn record_copy_read(&mut self, key: &Key<'_>, fetches: Option<&mut Fetches>) {
        let Some(tier) = self.store.tier.filter(|tier| !tier.demotes_all()) else { return };
        let (access, promotion) = (self.access_clock(), self.effects.cold_values.promotion);
        let Some(mut entry) = self.db_for_key_mut(self.db, key).find_to_move(key) else { return };
        match (entry.stub_location(), fetches) {
            (Some(location), Some(fetches)) if promotion.admits(entry.was_read()) => {
                fetches.request(tier, location)
            }
            (Some(_), Some(_)) => entry.set_was_read(true),
            (Some(_), None) => {}
            (None, _) => entry.record_access(|bits| access.after_access(bits)),
        }
        drop(entry);
        self.db_for_key_mut(self.db, key).close_entry(Some(key));
    }

    /// Loads a cold value if `fetches` has its record, and no transaction owns its key.
    pub fn promote_value(&mut self, key: &Key<'_>, fetches: &mut Fetches) {
        if !self.is_locked(key.id()) && self.cold_location(key).is_some_and(|it| fetches.has(it)) {
            // After a failed read, the value stays cold.
            _ = self.load_value(key, Some(fetches));
            self.record_copy_read(key, None);
        }
    }

    /// Like [`Keyspace::load_value`] for the keys that `visit_keys` passes to its argument. It
    /// blocks, but reads concurrently. `is_limited` applies the size limit for one command.
    pub fn load_values(
        &mut self,
        is_limited: bool,
        visit_keys: impl FnOnce(&mut dyn FnMut(&[u8])),
    ) -> Result<(), ColdReadError> {
        let mut fetches = Fetches::default();
        let names = self.request_values(&mut fetches, is_limited, visit_keys)?;
        self.load_requested_values(&mut fetches, &names)
    }

    /// The first half of [`Keyspace::load_values`]. Returns the keys whose values are cold.
    pub fn request_values(
        &mut self,
        fetches: &mut Fetches,
        is_limited: bool,
        visit_keys: impl FnOnce(&mut dyn FnMut(&[u8])),
    ) -> Result<Vec<Box<[u8]>>, ColdReadError> {
        let (Some(tier), mut names) = (self.store.tier, Vec::new()) else { return Ok(Vec::new()) };
        visit_keys(&mut |name| {
            if let Some(location) = self.cold_location(&Key::new(name)) {
                fetches.request(tier, location);
                names.push(name.into());
            }
        });
        if is_limited {
            tier.check_load_size(fetches.bytes())?;
        }
        Ok(names)
    }

    /// The second half of [`Keyspace::load_values`]. It blocks for the reads that have not started.
    pub fn load_requested_values(
        &mut self,
        fetches: &mut Fetches,
        names: &[Box<[u8]>],
    ) -> Result<(), ColdReadError> {
        self.store.tier.iter().for_each(|tier| fetches.read_on_worker(tier));
        names.iter().try_for_each(|name| self.load_value(&Key::new(name), Some(fetches)))
    }

    /// Makes the next commit call [`Keyspace::unload_value`] for a key.
    pub fn unload_at_commit(&mut self, key: &Key<'_>) {
        self.effects.cold_values.to_unload.push((self.db, key.id(), key.bytes.into()));
    }

    /// Unloads the values that were marked for it, if their shards are still latched.
    #[cold]
    pub fn unload_marked_values(&mut self) {
        let mut marked = std::mem::take(&mut self.effects.cold_values.to_unload);
        for (db, KeyId { hash, slot }, name) in marked.drain(..) {
            let key = Key { bytes: &name, hash, slot };
            if self.is_latched(&key) && !self.shard_for_key_mut(&key).locked.contains(key.hash) {
                self.with_db(db).unload_value(&key);
            }
        }
        self.effects.cold_values.to_unload = marked;
    }

    /// Frees the nodes of a value that the tier has copies of.
    pub fn unload_nodes(&mut self, key: &Key<'_>) {
        let (Some(tier), db) = (self.store.tier, self.db) else { return };
        if let Some(mut entry) = self.db_for_key_mut(db, key).find_to_move(key) {
            unload_all_nodes(tier, &mut entry);
        }
    }

    /// Frees the value of a key if the tier has a copy of it. With `tiered-storage-demote-all`, a
    /// blocking write creates that copy.
    pub fn unload_value(&mut self, key: &Key<'_>) {
        let (Some(tier), db) = (self.store.tier, self.db) else { return };
        if self.effects.undo.is_patched(db, key) {
            return;
        }
        let Some(mut entry) = self.db_for_key_mut(db, key).find_to_move(key) else { return };
        if let Some(appender) = &tier.eager_appender
            && moves_by_nodes(&entry, tier)
        {
            let write = |batch: WriteBatch| {
                let locations = appender.lock().append(&batch.records().collect::<Vec<_>>());
                tier.stats.writes.add(locations.as_ref().map_or(0, Vec::len) as u64);
                let is_written = locations.is_ok();
                batch.finish_nodes(locations.unwrap_or_default());
                is_written
            };
            movable_nodes(&mut entry).map(|nodes| demote_nodes(tier, nodes, 0, write));
        } else if let Some(appender) = &tier.eager_appender
            && matches!(entry.residency(), Residency::Dirty | Residency::Writing(_))
            && demotable_bytes(&entry, tier).is_some()
        {
            let mut value = Vec::new();
            tier_value::encode(&mut value, entry.expanded().value());
            if value.len() <= tier.value_bytes_max()
                && let Ok(locations) = appender.lock().append(&[(key.bytes, &value)])
            {
                tier.stats.writes.increment();
                entry.set_location(locations[0]);
            }
        }
        entry.unload();
        entry.set_was_read(true);
    }
}
