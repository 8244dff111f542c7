//! What takes the changes of a script back, so that nobody sees half of one that has to begin anew.
//!
//! A script takes the shards of further keys as it comes to them. One that is busy is not waited for:
//! what the script has changed is undone, its shards are given back, and it runs again with more of
//! them. Until it has ended, each key is saved before its first change: the entry itself if it goes out
//! anyway, a copy of it if it is small; a large collection keeps the inverse of each change itself, and of a long
//! string the bytes are kept that are written over.
//!
//! It is off behind the gate, and with one thread for a script that begins by itself while no key is away.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use smallvec::SmallVec;

use super::entry::{Entry, ValueRef};
use super::key::Key;
use super::obj::Obj;
use super::view::Keyspace;
use crate::sys::RoomCheck;

/// A string up to this length is copied: that costs no more than to note what changes.
const COPIED_BYTES_MAX: usize = 4096;

/// One key as it was, or where it went.
#[derive(Debug)]
enum Step {
    /// There was no such key.
    Absent { db: u16, key: Box<[u8]> },
    /// The entry that it had, or a copy from before its first change.
    Was { db: u16, entry: Entry },
    /// A large collection, which knows itself how to go back. Its expiry as it was.
    Recorded { db: u16, key: Box<[u8]>, deadline: Option<u64> },
    /// A long string's length and expiry as they were, and its bytes from `at` on that were written over.
    Patched {
        db: u16,
        key: Box<[u8]>,
        deadline: Option<u64>,
        len: usize,
        at: usize,
        bytes: Box<[u8]>,
    },
    /// A recording collection went from the first place to the second.
    Moved { from: (u16, Box<[u8]>), to: (u16, Box<[u8]>) },
}

/// The changes of a script that may have to be undone.
#[derive(Debug, Default)]
pub struct Undo {
    is_on: bool,
    steps: Vec<Step>,
    /// Databases and hashes of the keys that are saved; 64 bits of a keyed hash do not meet by chance.
    saved: HashSet<(u16, u64)>,
    /// The same of strings of which parts are saved, with the bytes that this takes.
    patched: HashMap<(u16, u64), usize>,
    /// Keys that were ready for waiters before.
    ready_before: usize,
    /// Changes of keys that somebody watches, with whether the key was there after it: told at the end.
    touched: Vec<(u16, Box<[u8]>, bool)>,
}

impl Undo {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Notes that a key is saved. `false`: it was already, and as it was before that.
    fn save(&mut self, db: u16, key: &Key<'_>) -> bool {
        self.saved.insert((db, key.hash))
    }

    /// Puts off telling those who watch a key until the script has ended.
    pub(super) fn note_touched(&mut self, db: u16, key: &[u8], is_there: bool) {
        self.touched.push((db, key.into(), is_there));
    }

    /// Looks at the room that a large script has left.
    pub(super) fn check_room(&mut self, check: &mut RoomCheck) {
        check.look(&mut self.steps);
        check.look(&mut self.saved);
        check.look(&mut self.touched);
    }

    fn end(&mut self) {
        self.is_on = false;
        self.saved.clear();
        if !self.patched.is_empty() {
            self.patched = HashMap::new();
        }
        self.touched.clear();
    }
}

impl Keyspace<'_> {
    /// From now on every change can be taken back, until [`Keyspace::keep_changes`].
    pub fn begin_undo(&mut self) {
        debug_assert!(!self.effects.undo.is_on && self.effects.undo.steps.is_empty());
        self.effects.undo.ready_before = self.effects.ready.len();
        self.effects.undo.is_on = true;
    }

    /// A key that is there is about to be changed in place.
    pub(super) fn save_value(&mut self, db: u16, key: &Key<'_>) {
        if !self.effects.undo.save(db, key) {
            return;
        }
        let Some(mut entry) = self.db_of_mut(db, key).find_mut(key) else {
            return self.note_absent(db, key);
        };
        let deadline = entry.deadline();
        let step = if entry.obj_mut().is_some_and(|obj| obj.record()) {
            Step::Recorded { db, key: key.bytes.into(), deadline }
        } else {
            let mut copy = match entry.obj() {
                // Both have one buffer until either is changed.
                Some(long @ Obj::Long(_)) => Entry::object(key.bytes, long.clone(), deadline),
                _ => entry.duplicate(key.bytes, deadline),
            };
            copy.set_access(entry.access());
            Step::Was { db, entry: copy }
        };
        drop(entry);
        self.effects.undo.steps.push(step);
    }

    /// As [`Keyspace::save_value`] where no more changes than the expiry, and of a string its length and a `part`.
    pub(super) fn save_part(&mut self, db: u16, key: &Key<'_>, part: Range<usize>) {
        if self.effects.undo.saved.contains(&(db, key.hash)) {
            return;
        }
        let before = self.effects.undo.patched.get(&(db, key.hash)).copied().unwrap_or(0);
        let spent = before + size_of::<Step>() + key.bytes.len() + part.len();
        let step = self.db_of_mut(db, key).find(key).and_then(|entry| match entry.value() {
            // Many parts would take more than the whole.
            ValueRef::Bytes(all) if all.len() > spent.max(COPIED_BYTES_MAX) => {
                let (len, at) = (all.len(), part.start.min(all.len()));
                let (key, bytes) = (key.bytes.into(), all[at..part.end.min(len)].into());
                Some(Step::Patched { db, key, deadline: entry.deadline(), len, at, bytes })
            }
            _ => None,
        });
        let Some(step) = step else { return self.save_value(db, key) };
        self.effects.undo.patched.insert((db, key.hash), spent);
        self.effects.undo.steps.push(step);
    }

    /// A key that is not there is about to be made.
    pub(super) fn save_absence(&mut self, db: u16, key: &Key<'_>) {
        if self.effects.undo.save(db, key) {
            self.note_absent(db, key);
        }
    }

    fn note_absent(&mut self, db: u16, key: &Key<'_>) {
        self.effects.undo.steps.push(Step::Absent { db, key: key.bytes.into() });
    }

    /// An entry was taken out: answers it if nobody needs it to go back.
    pub(super) fn save_removed(&mut self, db: u16, key: &Key<'_>, entry: Entry) -> Option<Entry> {
        let undo = &mut self.effects.undo;
        if undo.save(db, key) || is_recording(&entry) {
            undo.steps.push(Step::Was { db, entry });
            return None;
        }
        Some(entry)
    }

    /// An entry that was saved under one key is about to go to another, where there is none.
    pub(super) fn save_move(&mut self, from: (u16, &Key<'_>), to: (u16, &Key<'_>), entry: &Entry) {
        self.save_absence(to.0, to.1);
        if is_recording(entry) {
            let place = |(db, key): (u16, &Key<'_>)| (db, Box::from(key.bytes));
            self.effects.undo.steps.push(Step::Moved { from: place(from), to: place(to) });
        }
    }

    /// The script has ended: what it changed stays, and those who watch its keys are told.
    pub fn keep_changes(&mut self) {
        if !self.effects.undo.is_on {
            return;
        }
        let mut steps = std::mem::take(&mut self.effects.undo.steps);
        for step in steps.drain(..) {
            match step {
                Step::Absent { .. } | Step::Patched { .. } => {}
                Step::Was { entry, .. } => self.effects.garbage.push(entry),
                Step::Recorded { db, key, .. } | Step::Moved { to: (db, key), .. } => {
                    let key = Key::new(&key);
                    if let Some(mut entry) = self.db_of_mut(db, &key).find_mut(&key)
                        && let Some(obj) = entry.obj_mut()
                    {
                        obj.keep();
                    }
                }
            }
        }
        self.effects.undo.steps = steps;
        for (db, key, is_there) in std::mem::take(&mut self.effects.undo.touched) {
            self.shard_of_mut(&Key::new(&key)).watchers.touch(db, &key, is_there);
        }
        self.effects.undo.end();
    }

    /// Puts every key back as it was.
    pub fn undo_changes(&mut self) {
        while let Some(step) = self.effects.undo.steps.pop() {
            match step {
                Step::Absent { db, key } => self.clear_place(db, &Key::new(&key)),
                Step::Was { db, entry } => self.put_back(db, entry),
                Step::Recorded { db, key, deadline } => {
                    let key = Key::new(&key);
                    let entry = self.db_of_mut(db, &key).remove(&key);
                    let mut entry = entry.expect("a recording collection is in its place");
                    entry.obj_mut().expect("it is a collection").undo();
                    entry.set_deadline(deadline);
                    self.put_back(db, entry);
                }
                Step::Patched { db, key, deadline, len, at, bytes } => {
                    let key = Key::new(&key);
                    let entry = self.db_of_mut(db, &key).remove(&key);
                    let mut entry = entry.expect("what came after it was undone");
                    entry.truncate(len);
                    entry.write_at(at, &bytes);
                    entry.set_deadline(deadline);
                    self.put_back(db, entry);
                }
                Step::Moved { from, to } => {
                    let place = Key::new(&to.1);
                    let is_there = (self.db_of_mut(to.0, &place).find(&place))
                        .is_some_and(|entry| is_recording(&entry));
                    if is_there && let Some(entry) = self.db_of_mut(to.0, &place).remove(&place) {
                        self.put_back(from.0, entry.renamed(&from.1));
                    }
                }
            }
        }
        for ready in self.effects.ready.split_off(self.effects.undo.ready_before) {
            let key = Key::new(&ready.key);
            self.shard_of_mut(&key).waiters.forget_change(ready.db, &key);
        }
        self.effects.undo.end();
    }

    /// Puts an entry under its key, whatever is there.
    fn put_back(&mut self, db: u16, entry: Entry) {
        let bytes: SmallVec<[u8; 64]> = entry.key_bytes().into();
        let key = Key::new(&bytes);
        self.clear_place(db, &key);
        if let Some(at) = self.db_of_mut(db, &key).insert(&key, entry) {
            self.note_expiry(&key, at);
        }
    }

    fn clear_place(&mut self, db: u16, key: &Key<'_>) {
        let entry = self.db_of_mut(db, key).remove(key);
        self.effects.garbage.extend(entry);
    }
}

fn is_recording(entry: &Entry) -> bool {
    entry.obj().is_some_and(|obj| obj.is_recording())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::config::Config;
    use crate::keyspace::{Effects, NotifyClass, ObjType, Store};
    use crate::stats::CoreStats;
    use crate::types::LONG_BYTES;
    use crate::types::hash::{Hash, HashLimits, Ttl};
    use crate::types::list::{End, List, NodeLimit};
    use crate::types::table::hash_bytes;

    /// What a script may do to one of a few keys, in one of two databases.
    #[derive(Debug, Clone)]
    enum Op {
        Set { value: Vec<u8>, keep_ttl: bool },
        Increment,
        Write { at: usize, len: usize, byte: u8 },
        Push { count: usize },
        Pop { count: usize },
        SetFields { count: usize },
        Expire { deadline: Option<u64> },
        Delete,
        Rename { to: u8 },
        Move,
    }

    fn write() -> impl Strategy<Value = Op> {
        let at = prop_oneof![0..3 * COPIED_BYTES_MAX, LONG_BYTES - 3000..LONG_BYTES + 3000];
        (at, 1..3000usize, any::<u8>()).prop_map(|(at, len, byte)| Op::Write { at, len, byte })
    }

    fn op() -> impl Strategy<Value = (u16, u8, Op)> {
        let op = prop_oneof![
            (vec(any::<u8>(), 0..100), any::<bool>())
                .prop_map(|(value, keep_ttl)| Op::Set { value, keep_ttl }),
            Just(Op::Increment),
            write(),
            (1..400usize).prop_map(|count| Op::Push { count }),
            (1..400usize).prop_map(|count| Op::Pop { count }),
            (1..900usize).prop_map(|count| Op::SetFields { count }),
            proptest::option::of(900..5000u64).prop_map(|deadline| Op::Expire { deadline }),
            Just(Op::Delete),
            (0..5u8).prop_map(|to| Op::Rename { to }),
            Just(Op::Move),
        ];
        prop_oneof![2 => (0..2u16, 0..5u8, op), 1 => (Just(0), 0..2u8, write())]
    }

    fn name(key: u8) -> Vec<u8> {
        format!("key:{key}").into_bytes()
    }

    /// Keys that hold another type are left alone, as by the commands.
    fn apply(ks: &mut Keyspace<'_>, key: u8, op: Op) {
        let bytes = name(key);
        let key = Key::new(&bytes);
        let limit = NodeLimit::new(64);
        match op {
            Op::Set { value, keep_ttl } => ks.set_string(&key, &value, keep_ttl),
            Op::Increment => {
                if ks.peek(&key).is_none_or(|found| found.kind() == ObjType::String) {
                    ks.set_int(&key, 17);
                }
            }
            Op::Write { at, len, byte } => {
                let part = at..at + len;
                _ = ks
                    .change_string(&key, std::iter::once(part.clone()), |all| all[part].fill(byte));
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
                ks.reduced(&key, NotifyClass::LIST, "rpop", count, is_empty);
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
                    ks.note_field_deadline(&key, 2000);
                }
            }
            Op::Expire { deadline } => {
                if ks.exists(&key) {
                    ks.set_deadline(&key, deadline);
                }
            }
            Op::Delete => drop(ks.delete(&key)),
            Op::Rename { to } => {
                let to = name(to);
                let to = Key::new(&to);
                if to.bytes != key.bytes && ks.exists(&key) {
                    ks.clear(&to);
                    ks.relocate(&key, ks.db, &to);
                }
            }
            Op::Move => {
                let other = 1 - ks.db;
                if ks.exists(&key) && !ks.nested(other).exists(&key) {
                    ks.relocate(&key, other, &key);
                }
            }
        }
    }

    /// A value, whatever its elements' places in a table.
    fn value_of(value: ValueRef<'_>) -> String {
        if let ValueRef::Bytes(bytes) = value {
            return format!("{} bytes, {}", bytes.len(), hash_bytes(bytes));
        }
        let ValueRef::Obj(Obj::Hash(hash)) = value else { return format!("{value:?}") };
        let fields = hash.iter(0).map(|(name, value)| {
            let name = name.to_vec();
            let deadline = hash.get_with_deadline(&name, 0).and_then(|(_, deadline)| deadline);
            (name, value.to_vec(), deadline)
        });
        let fields: BTreeSet<_> = fields.collect();
        let facts = (hash.encoding(), hash.volatile_len(), hash.is_recording());
        format!("{facts:?} {fields:?}")
    }

    /// Everything that can be told of the keys that are there.
    fn contents(ks: &Keyspace<'_>) -> BTreeMap<(u16, Vec<u8>), String> {
        let mut found = BTreeMap::new();
        for shard in 0..ks.store.shards.count() {
            for db in 0..2 {
                let part = ks.shard(shard).db(db);
                let mut keys = 0;
                for entry in part.tables().iter().flat_map(|table| table.iter()) {
                    let shown = format!("{:?} {}", entry.deadline(), value_of(entry.value()));
                    found.insert((db, entry.key_bytes().to_vec()), shown);
                    keys += 1;
                }
                assert_eq!(part.len(), keys);
            }
        }
        found
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// What a script has done is undone as a whole, whatever it was, and what it leaves when it
        /// ends is what it would leave without.
        #[test]
        fn undone_changes_leave_nothing(before in vec(op(), 0..12), script in vec(op(), 1..24)) {
            let store = Store::new(Arc::new(Config::default()), 1, 1, false);
            let stats = CoreStats::new(0);
            let (mut held, mut effects) = (store.shards.nothing_held(), Effects::default());
            let mut run = |ops: &[(u16, u8, Op)], how: fn(&mut Keyspace<'_>, bool)| {
                let mut ks = Keyspace::new(&store, &mut held, &mut effects, &stats, 0, 1000);
                how(&mut ks, true);
                for (db, key, op) in ops {
                    apply(&mut ks.nested(*db), *key, op.clone());
                }
                how(&mut ks, false);
                contents(&ks)
            };
            let old = run(&before, |_, _| {});
            let undone = run(&script, |ks, begins| {
                if begins { ks.begin_undo() } else { ks.undo_changes() }
            });
            prop_assert_eq!(old, undone);
            let kept = run(&script, |ks, begins| {
                if begins { ks.begin_undo() } else { ks.keep_changes() }
            });
            let undone = run(&before, |ks, begins| {
                if begins { ks.begin_undo() } else { ks.undo_changes() }
            });
            prop_assert_eq!(kept, undone, "nothing records any more");
        }
    }
}
