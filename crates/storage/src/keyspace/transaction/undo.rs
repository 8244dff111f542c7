//! The undo log, which rolls back a transaction so that no partial result is visible.
//!
//! A script adds keys to its lock set as it accesses them. It never waits for a key: it is rolled
//! back, releases its locks and runs again with the larger set. Until it ends, each key is saved
//! before its first change:
//!
//! * A removed entry is kept as it is.
//! * A small value is copied.
//! * A large collection records the inverse of each change in its own undo log.
//! * For a long string, the overwritten bytes are saved.
//! * A flushed database is kept as it is.
//!
//! A transaction is also rolled back if it cannot read a value from tiered storage.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasherDefault;
use std::ops::Range;

use ahash::AHasher;
use smallvec::SmallVec;
use tsubame_base::sys::CapacityCheck;

use crate::key::Key;
use crate::keyspace::bulk::retained::measure_change;
use crate::keyspace::layout::db::Db;
use crate::keyspace::view::{FlushedTables, Keyspace};
use crate::object::entry::{Entry, ValueRef};
use crate::object::obj::Obj;

/// Strings up to this length are copied in full, which costs no more than saving the changed
/// ranges.
const COPIED_BYTES_MAX: usize = 4096;

/// See [`Keyspace::shares_most`].
const FREED_EFFORT_MAX: usize = 64;

/// The information needed to restore one key.
#[derive(Debug)]
enum UndoRecord {
    /// The key did not exist.
    Absent { db: u16, key: Box<[u8]> },
    /// The removed entry.
    Saved { db: u16, entry: Entry },
    /// A copy made before the first change.
    Copied { db: u16, entry: Entry },
    /// A large collection that keeps its own undo log, and its previous expiry time.
    Logged { db: u16, key: Box<[u8]>, expiry: Option<u64> },
    /// The previous length and expiry time of a long string, and the overwritten bytes at offset
    /// `at`.
    Overwritten {
        db: u16,
        key: Box<[u8]>,
        expiry: Option<u64>,
        len: usize,
        at: usize,
        bytes: Box<[u8]>,
    },
    /// The previous flag of `BLESS`. The key may have been deleted since, if an older record has it.
    Flag { db: u16, key: Box<[u8]>, was_blessed: bool },
    /// A collection with an active undo log was renamed or moved to another database.
    Moved { from: (u16, Box<[u8]>), to: (u16, Box<[u8]>) },
    /// The same for a long string. Its later changes have their own records.
    MovedString { from: (u16, Box<[u8]>), to: (u16, Box<[u8]>), access: u32 },
    /// One shard's part of a flushed database. `is_async` is the option of the command.
    Flushed { db: u16, shard: usize, contents: Box<Db>, is_async: bool },
}

impl UndoRecord {
    fn renumber(&mut self, new_number: impl Fn(u16) -> u16) {
        match self {
            Self::Absent { db, .. }
            | Self::Saved { db, .. }
            | Self::Copied { db, .. }
            | Self::Logged { db, .. }
            | Self::Overwritten { db, .. }
            | Self::Flag { db, .. }
            | Self::Flushed { db, .. } => *db = new_number(*db),
            Self::Moved { from, to } | Self::MovedString { from, to, .. } => {
                (from.0, to.0) = (new_number(from.0), new_number(to.0));
            }
        }
    }
}

/// The undo log of the running transaction.
#[derive(Debug, Default)]
pub struct UndoState {
    is_active: bool,
    records: Vec<UndoRecord>,
    /// Databases and hashes of the saved keys. Collisions of a keyed 64-bit hash are negligible.
    saved: HashSet<(u16, u64), BuildHasherDefault<AHasher>>,
    /// Strings of which only ranges are saved, with the undo log bytes used for each so far.
    patched: HashMap<(u16, u64), usize>,
    /// The swapped databases. The fields above use the database numbers after all these swaps.
    swaps: Vec<(u16, u16)>,
    /// Length of `Effects::ready` when the transaction began.
    ready_before: usize,
    /// Changes to keys that may be watched, and whether the key existed afterwards. Applied on
    /// commit.
    touched: Vec<(u16, Box<[u8]>, bool)>,
}

impl UndoState {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Returns `true` if the transaction has changed the key with this hash.
    pub fn has_saved(&self, db: u16, hash: u64) -> bool {
        self.saved.contains(&(db, hash)) || self.patched.contains_key(&(db, hash))
    }

    /// Returns the entries that a rollback would put back.
    pub(crate) fn saved_entries(&self) -> impl Iterator<Item = &Entry> {
        self.records.iter().filter_map(|record| match record {
            UndoRecord::Saved { entry, .. } | UndoRecord::Copied { entry, .. } => Some(entry),
            _ => None,
        })
    }

    /// Marks a key as saved. Returns `false` if an earlier state of it is already saved.
    fn mark_saved(&mut self, db: u16, key: &Key<'_>) -> bool {
        self.saved.insert((db, key.hash))
    }

    /// Returns `true` if a rollback would modify the current value of a key, which must therefore
    /// stay in memory.
    pub(crate) fn is_patched(&self, db: u16, key: &Key<'_>) -> bool {
        self.patched.contains_key(&(db, key.hash))
    }

    /// Defers notifying the watchers of a key until the transaction commits.
    pub(crate) fn defer_touch(&mut self, db: u16, key: &[u8], exists: bool) {
        self.touched.push((db, key.into(), exists));
    }

    /// Keeps one shard's part of a database that is being flushed.
    pub(crate) fn save_flushed(&mut self, db: u16, shard: usize, contents: Db, is_async: bool) {
        self.records.push(UndoRecord::Flushed { db, shard, contents: contents.into(), is_async });
    }

    /// Records that a long string has moved. Its new key counts as unchanged again.
    pub(crate) fn save_moved_string(
        &mut self,
        from: (u16, &Key<'_>),
        to: (u16, &Key<'_>),
        access: u32,
    ) {
        self.saved.remove(&(to.0, to.1.hash));
        self.patched.entry((to.0, to.1.hash)).or_default();
        self.records.push(UndoRecord::MovedString {
            from: location(from),
            to: location(to),
            access,
        });
    }

    /// Records that two databases are being swapped.
    pub(crate) fn save_swap(&mut self, a: u16, b: u16) {
        let swapped = |db| match db {
            _ if db == a => b,
            _ if db == b => a,
            _ => db,
        };
        self.records.iter_mut().for_each(|record| record.renumber(swapped));
        self.saved = self.saved.drain().map(|(db, hash)| (swapped(db), hash)).collect();
        self.patched =
            self.patched.drain().map(|((db, hash), bytes)| ((swapped(db), hash), bytes)).collect();
        self.swaps.push((a, b));
    }

    /// Checks the buffers for excess capacity left by a large transaction.
    pub(crate) fn check_capacity(&mut self, check: &mut CapacityCheck) {
        check.visit(&mut self.records);
        check.visit(&mut self.saved);
        check.visit(&mut self.swaps);
        check.visit(&mut self.touched);
    }

    fn reset(&mut self) {
        self.is_active = false;
        self.saved.clear();
        if !self.patched.is_empty() {
            self.patched = HashMap::new();
        }
        self.swaps.clear();
        self.touched.clear();
    }
}

impl Keyspace<'_> {
    /// Starts the undo log. It stays active until [`Keyspace::commit_changes`] or
    /// [`Keyspace::rollback_changes`].
    pub fn begin_undo(&mut self) {
        debug_assert!(!self.effects.undo.is_active && self.effects.undo.records.is_empty());
        self.effects.undo.ready_before = self.effects.ready.len();
        self.effects.documents.begin_undo();
        self.effects.undo.is_active = true;
        self.effects.cold_values.changed_bytes = 0;
    }

    /// Saves a key that is about to be modified in place.
    pub(crate) fn save_value(&mut self, db: u16, key: &Key<'_>) {
        if !self.effects.undo.mark_saved(db, key) {
            return;
        }
        let Some(mut entry) = self.db_for_key_mut(db, key).find_mut(key) else {
            return self.push_absent(db, key);
        };
        let expiry = entry.expires_at_ms();
        let record = if entry.obj_mut().is_some_and(|obj| obj.start_undo_log()) {
            UndoRecord::Logged { db, key: key.bytes.into(), expiry }
        } else {
            let mut copy = match entry.obj() {
                // The buffer is shared and copied on write.
                Some(long @ Obj::Long(_)) => Entry::object(key.bytes, long.clone(), expiry),
                _ => entry.duplicate(key.bytes, expiry),
            };
            copy.set_access(entry.access());
            UndoRecord::Copied { db, entry: copy }
        };
        drop(entry);
        self.effects.undo.records.push(record);
    }

    /// Like [`Keyspace::save_value`], for a change that affects only the expiry time, or the length
    /// and one `range` of a string.
    pub(crate) fn save_range(&mut self, db: u16, key: &Key<'_>, range: Range<usize>) {
        if self.effects.undo.saved.contains(&(db, key.hash)) {
            return;
        }
        let before = self.effects.undo.patched.get(&(db, key.hash)).copied().unwrap_or(0);
        let saved_bytes = before + size_of::<UndoRecord>() + key.bytes.len() + range.len();
        let found = self.db_for_key_mut(db, key).find(key);
        let record =
            found.filter(|entry| !entry.is_stub() && !entry.is_compact()).and_then(|entry| {
                match entry.value() {
                    // Fall back to a full copy once the saved ranges would be larger than the string.
                    ValueRef::Bytes(all) if all.len() > saved_bytes.max(COPIED_BYTES_MAX) => {
                        let (len, at) = (all.len(), range.start.min(all.len()));
                        let (key, bytes) = (key.bytes.into(), all[at..range.end.min(len)].into());
                        Some(UndoRecord::Overwritten {
                            db,
                            key,
                            expiry: entry.expires_at_ms(),
                            len,
                            at,
                            bytes,
                        })
                    }
                    _ => None,
                }
            });
        let Some(record) = record else { return self.save_value(db, key) };
        self.effects.undo.patched.insert((db, key.hash), saved_bytes);
        self.effects.undo.records.push(record);
    }

    /// Records that a key that is about to be created did not exist.
    pub(crate) fn save_absence(&mut self, db: u16, key: &Key<'_>) {
        if self.effects.undo.mark_saved(db, key) {
            self.push_absent(db, key);
        }
    }

    pub(crate) fn save_flag(&mut self, key: &Key<'_>, was_blessed: bool) {
        self.effects.undo.records.push(UndoRecord::Flag {
            db: self.db,
            key: key.bytes.into(),
            was_blessed,
        });
    }

    fn push_absent(&mut self, db: u16, key: &Key<'_>) {
        self.effects.undo.records.push(UndoRecord::Absent { db, key: key.bytes.into() });
    }

    /// Saves a removed entry. Returns the entry if a rollback does not need it.
    pub(crate) fn save_removed(&mut self, db: u16, key: &Key<'_>, entry: Entry) -> Option<Entry> {
        let undo = &mut self.effects.undo;
        if undo.mark_saved(db, key) || has_undo_log(&entry) {
            undo.records.push(UndoRecord::Saved { db, entry });
            return None;
        }
        Some(entry)
    }

    /// Saves a key that is about to be renamed. Returns `true` instead for a long string, because a
    /// copy would make the next write to it copy the whole buffer.
    pub(crate) fn save_before_move(&mut self, db: u16, key: &Key<'_>) -> bool {
        let is_long = |entry: &Entry| matches!(entry.obj(), Some(Obj::Long(_)));
        let is_moved_back = !self.effects.undo.saved.contains(&(db, key.hash))
            && self.db_for_key(db, key).find(key).is_some_and(|it| is_long(&it));
        if !is_moved_back {
            self.save_value(db, key);
        }
        is_moved_back
    }

    /// Records that an already saved entry is about to move to a key that does not exist.
    pub(crate) fn save_move(&mut self, from: (u16, &Key<'_>), to: (u16, &Key<'_>), entry: &Entry) {
        self.save_absence(to.0, to.1);
        if has_undo_log(entry) {
            self.effects
                .undo
                .records
                .push(UndoRecord::Moved { from: location(from), to: location(to) });
        }
    }

    /// Commits the transaction's changes: discards the undo log and notifies the watchers.
    pub fn commit_changes(&mut self) {
        if !self.effects.undo.is_active {
            return;
        }
        let mut records = std::mem::take(&mut self.effects.undo.records);
        for record in records.drain(..) {
            match record {
                UndoRecord::Absent { .. }
                | UndoRecord::Flag { .. }
                | UndoRecord::MovedString { .. }
                | UndoRecord::Overwritten { .. } => {}
                UndoRecord::Copied { db, entry } if self.shares_most(db, &entry) => drop(entry),
                UndoRecord::Saved { entry, .. } | UndoRecord::Copied { entry, .. } => {
                    self.effects.garbage.push(entry);
                }
                UndoRecord::Flushed { mut contents, is_async, .. } => {
                    let tables = contents.take();
                    self.effects.flushed.push(FlushedTables { tables, counts_in_stats: is_async });
                }
                UndoRecord::Logged { db, key, .. } | UndoRecord::Moved { to: (db, key), .. } => {
                    let key = Key::new(&key);
                    if let Some(mut entry) = self.db_for_key_mut(db, &key).find_mut(&key) {
                        // A value may have deferred its writes until now.
                        measure_change(&mut entry, |it| it.obj_mut().map(Obj::commit));
                    }
                }
            }
        }
        self.effects.undo.records = records;
        for (db, key, exists) in std::mem::take(&mut self.effects.undo.touched) {
            self.shard_for_key_mut(&Key::new(&key)).watchers.touch(db, &key, exists);
        }
        self.effects.undo.reset();
    }

    /// Returns `true` if the copy of an extension value has about the size of the current value.
    /// Dropping it then frees only what the transaction has replaced, which needs no other thread.
    fn shares_most(&self, db: u16, copy: &Entry) -> bool {
        let Some(Obj::Extension(old)) = copy.obj() else { return false };
        let key = Key::new(copy.key_bytes());
        self.db_for_key(db, &key).find(&key).is_some_and(|entry| match entry.obj() {
            Some(Obj::Extension(new)) => old.free_effort() <= new.free_effort() + FREED_EFFORT_MAX,
            _ => false,
        })
    }

    /// Restores every key to its state at the start of the transaction.
    pub fn rollback_changes(&mut self) {
        while let Some(record) = self.effects.undo.records.pop() {
            match record {
                UndoRecord::Flag { db, key, was_blessed } => {
                    let key = Key::new(&key);
                    self.db_for_key_mut(db, &key).set_blessed(&key, was_blessed);
                }
                UndoRecord::Absent { db, key } => self.discard_key(db, &Key::new(&key)),
                UndoRecord::Saved { db, entry } | UndoRecord::Copied { db, entry } => {
                    self.restore_entry(db, entry)
                }
                UndoRecord::Flushed { db, shard, contents, .. } => {
                    let tables = self.shard_mut(shard).dbs.reattach(db, *contents);
                    self.effects.flushed.push(FlushedTables { tables, counts_in_stats: false });
                }
                UndoRecord::Logged { db, key, expiry } => {
                    let key = Key::new(&key);
                    let entry = self.db_for_key_mut(db, &key).remove(&key);
                    let mut entry =
                        entry.expect("a collection with an undo log is back under its key");
                    entry.obj_mut().expect("the value is a collection").rollback();
                    entry.set_expiry(expiry);
                    self.restore_entry(db, entry);
                }
                UndoRecord::Overwritten { db, key, expiry, len, at, bytes } => {
                    let key = Key::new(&key);
                    let entry = self.db_for_key_mut(db, &key).remove(&key);
                    let mut entry = entry.expect("later changes were already rolled back");
                    entry.truncate(len);
                    entry.write_at(at, &bytes);
                    entry.set_expiry(expiry);
                    self.restore_entry(db, entry);
                }
                UndoRecord::MovedString { from, to, access } => {
                    let key = Key::new(&to.1);
                    let entry = self.db_for_key_mut(to.0, &key).remove(&key);
                    let mut entry = entry.expect("later changes were already rolled back");
                    entry.set_access(access);
                    self.restore_entry(from.0, entry.renamed(&from.1));
                }
                UndoRecord::Moved { from, to } => {
                    let location = Key::new(&to.1);
                    let exists = (self.db_for_key_mut(to.0, &location).find(&location))
                        .is_some_and(|entry| has_undo_log(&entry));
                    if exists
                        && let Some(entry) = self.db_for_key_mut(to.0, &location).remove(&location)
                    {
                        self.restore_entry(from.0, entry.renamed(&from.1));
                    }
                }
            }
        }
        self.effects.documents.roll_back();
        while let Some((a, b)) = self.effects.undo.swaps.pop() {
            (0..self.store.shards.count()).for_each(|shard| self.shard_mut(shard).swap(a, b));
        }
        for ready in self.effects.ready.split_off(self.effects.undo.ready_before) {
            let key = Key::new(&ready.key);
            self.shard_for_key_mut(&key).waiters.clear_ready(ready.db, &key);
        }
        self.effects.undo.reset();
    }

    /// Inserts an entry under its key, replacing any existing entry.
    pub(crate) fn restore_entry(&mut self, db: u16, entry: Entry) {
        let bytes: SmallVec<[u8; 64]> = entry.key_bytes().into();
        let key = Key::new(&bytes);
        self.discard_key(db, &key);
        if let Some(at) = self.db_for_key_mut(db, &key).insert(&key, entry) {
            self.record_expiry(&key, at);
        }
    }

    fn discard_key(&mut self, db: u16, key: &Key<'_>) {
        let entry = self.db_for_key_mut(db, key).remove(key);
        self.effects.garbage.extend(entry);
    }
}

fn location((db, key): (u16, &Key<'_>)) -> (u16, Box<[u8]>) {
    (db, key.bytes.into())
}

fn has_undo_log(entry: &Entry) -> bool {
    entry.obj().is_some_and(|obj| obj.has_undo_log())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use tsubame_base::shared_bytes::SHARED_BYTES_MIN;
    use tsubame_config::Config;
    use tsubame_types::hash::{Hash, HashLimits, Ttl};
    use tsubame_types::list::{End, List, NodeLimit};
    use tsubame_types::table::hash_bytes;

    use super::*;
    use crate::keyspace::{Change, Effects, KeyEvent, ObjType, Store};
    use crate::stats::WorkerStats;

    /// An operation of a simulated script, applied to one of a few keys in one of two databases.
    #[derive(Debug, Clone)]
    enum Op {
        Set { value: Vec<u8>, ttl: Ttl },
        Increment,
        Write { at: usize, len: usize, byte: u8 },
        Push { count: usize },
        Pop { count: usize },
        SetFields { count: usize },
        Expire { expiry: Option<u64> },
        Delete,
        Rename { to: u8 },
        Move,
        Flush,
        Swap,
    }

    fn write() -> impl Strategy<Value = Op> {
        let at =
            prop_oneof![0..3 * COPIED_BYTES_MAX, SHARED_BYTES_MIN - 3000..SHARED_BYTES_MIN + 3000];
        (at, 1..3000usize, any::<u8>()).prop_map(|(at, len, byte)| Op::Write { at, len, byte })
    }

    fn op() -> impl Strategy<Value = (u16, u8, Op)> {
        let op = prop_oneof![
            (vec(any::<u8>(), 0..100), select(&[Ttl::Clear, Ttl::Keep, Ttl::At(1 << 50)]))
                .prop_map(|(value, ttl)| Op::Set { value, ttl }),
            Just(Op::Increment),
            write(),
            (1..400usize).prop_map(|count| Op::Push { count }),
            (1..400usize).prop_map(|count| Op::Pop { count }),
            (1..900usize).prop_map(|count| Op::SetFields { count }),
            proptest::option::of(900..5000u64).prop_map(|expiry| Op::Expire { expiry }),
            Just(Op::Delete),
            (0..5u8).prop_map(|to| Op::Rename { to }),
            Just(Op::Move),
        ];
        prop_oneof![
            8 => (0..2u16, 0..5u8, op),
            4 => (Just(0), 0..2u8, write()),
            1 => (0..2u16, Just(0), prop_oneof![Just(Op::Flush), Just(Op::Swap)]),
        ]
    }

    fn name(key: u8) -> Vec<u8> {
        format!("key:{key}").into_bytes()
    }

    /// Applies an operation. Like real commands, it leaves keys of the wrong type unchanged.
    fn apply(ks: &mut Keyspace<'_>, key: u8, op: Op) {
        let bytes = name(key);
        let key = Key::new(&bytes);
        let limit = NodeLimit::new(64);
        match op {
            Op::Set { value, ttl } => ks.set_string(&key, &value, ttl),
            Op::Increment => {
                if ks.peek(&key).is_none_or(|found| found.kind() == ObjType::String) {
                    ks.set_int(&key, 17);
                }
            }
            Op::Write { at, len, byte } => {
                let range = at..at + len;
                _ = ks.modify_string(&key, std::iter::once(range.clone()), |all| {
                    all[range].fill(byte)
                });
            }
            Op::Push { count } => {
                if let Ok(list) = ks.write_or_create::<List>(&key) {
                    (0..count)
                        .for_each(|n| list.push(End::Head, [n.to_string().as_bytes()], limit));
                }
            }
            Op::Pop { count } => {
                let Ok(Some(list)) = ks.write::<List>(&key) else { return };
                (0..count).for_each(|_| drop(list.pop(End::Tail, limit)));
                let is_empty = list.is_empty();
                ks.record(&key, Change::elements(KeyEvent::Rpop, count, is_empty));
            }
            Op::SetFields { count } => {
                let Ok(hash) = ks.write_or_create::<Hash>(&key) else { return };
                let limits = HashLimits::default();
                for n in 0..count {
                    let field = (n % 600).to_string();
                    let ttl = if n % 100 == 99 { Ttl::At(2000) } else { Ttl::Keep };
                    hash.set(field.as_bytes(), b"value", ttl, &limits, 1000);
                }
                if count >= 100 {
                    ks.record_field_expiry(&key, 2000);
                }
            }
            Op::Expire { expiry } => {
                if ks.exists(&key) {
                    ks.set_expiry(&key, expiry);
                }
            }
            Op::Delete => drop(ks.delete(&key)),
            Op::Rename { to } => {
                let to = name(to);
                let to = Key::new(&to);
                if to.bytes != key.bytes && ks.exists(&key) {
                    ks.remove_silently(&to);
                    ks.move_entry(&key, ks.db, &to);
                }
            }
            Op::Flush => ks.flush(ks.db, false),
            Op::Swap => ks.swap_dbs(0, 1),
            Op::Move => {
                let other = 1 - ks.db;
                if ks.exists(&key) && !ks.with_db(other).exists(&key) {
                    ks.move_entry(&key, other, &key);
                }
            }
        }
    }

    /// Formats a value independently of the order of its elements in a hash table.
    fn describe_value(value: ValueRef<'_>) -> String {
        if let ValueRef::Bytes(bytes) = value {
            return format!("{} bytes, {}", bytes.len(), hash_bytes(bytes));
        }
        let ValueRef::Obj(Obj::Hash(hash)) = value else { return format!("{value:?}") };
        let fields = hash.iter(0).map(|(name, value)| {
            let name = name.to_vec();
            let expiry = hash.get_with_expiry(&name, 0).and_then(|(_, expiry)| expiry);
            (name, value.to_vec(), expiry)
        });
        let fields: BTreeSet<_> = fields.collect();
        let metadata = (hash.encoding(), hash.volatile_len(), hash.is_recording());
        format!("{metadata:?} {fields:?}")
    }

    /// Returns the observable state of all keys.
    fn contents(ks: &Keyspace<'_>) -> BTreeMap<(u16, Vec<u8>), String> {
        let mut found = BTreeMap::new();
        for shard in 0..ks.store.shards.count() {
            for db in 0..2 {
                let range = ks.shard(shard).db(db);
                let mut keys = 0;
                for entry in range.tables().iter().flat_map(|table| table.iter()) {
                    let description =
                        format!("{:?} {}", entry.expires_at_ms(), describe_value(entry.value()));
                    found.insert((db, entry.key_bytes().to_vec()), description);
                    keys += 1;
                }
                assert_eq!(range.len(), keys);
            }
        }
        found
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// A rollback restores the previous state after any sequence of operations, also after an
        /// earlier commit.
        #[test]
        fn rollback_restores_the_previous_state(before in vec(op(), 0..12), script in vec(op(), 1..24)) {
            let store = Store::new(Arc::new(Config::default()), 1, 1, false);
            let stats = WorkerStats::new(0);
            let (mut held, mut effects) = (store.shards.held_without_barrier(), Effects::default());
            let mut run = |ops: &[(u16, u8, Op)], how: fn(&mut Keyspace<'_>, bool)| {
                let mut ks = Keyspace::new(&store, &mut held, &mut effects, &stats, 0, 1000);
                how(&mut ks, true);
                for (db, key, op) in ops {
                    apply(&mut ks.with_db(*db), *key, op.clone());
                }
                how(&mut ks, false);
                for shard in 0..store.shards.count() {
                    ks.shard_mut(shard).dbs.for_each_mut(|_, db| db.assert_pending_bytes());
                }
                contents(&ks)
            };
            let old = run(&before, |_, _| {});
            let undone = run(&script, |ks, begins| {
                if begins { ks.begin_undo() } else { ks.rollback_changes() }
            });
            prop_assert_eq!(old, undone);
            let kept = run(&script, |ks, begins| {
                if begins { ks.begin_undo() } else { ks.commit_changes() }
            });
            let undone = run(&before, |ks, begins| {
                if begins { ks.begin_undo() } else { ks.rollback_changes() }
            });
            prop_assert_eq!(kept, undone, "the commit ended all undo logs");
        }
    }
}
