//! The databases of one shard.
//!
//! A server can have thousands of databases and a thousand shards, so a shard stores only the
//! databases that it has keys of. Database 0 always exists and needs no lookup.
//!
//! # Invariant
//! Of the other databases, only the one that was last borrowed mutably can be unused. It is removed
//! when another one is borrowed. Code that deletes keys therefore needs no cleanup, and a database
//! that is repeatedly emptied and refilled is not reallocated. Eviction and flushes, which are
//! meant to free memory, call [`Databases::free_unused`].

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use super::counts::ShardCount;
use super::db::{Db, Layout};
use crate::keyspace::bulk::snapshot::RemovedTables;

/// A sparse map from database numbers to the parts of the databases in one shard.
pub struct Databases {
    zero: Db,
    others: BTreeMap<u16, Box<Db>>,
    /// The number of the database in `others` that was last borrowed mutably.
    last_borrowed: u16,
    empty: Arc<EmptyDb>,
    /// The total key counts of these databases.
    count: Arc<ShardCount>,
}

/// Returned in place of databases that do not exist. All shards share it.
pub(crate) struct EmptyDb(Db);

#[expect(unsafe_code, reason = "a copy for each shard would take a third of a megabyte")]
// SAFETY: only the entries, the snapshot and the listings of a `Db` are not `Sync`. This one is
// never borrowed mutably, so it has none.
unsafe impl Sync for EmptyDb {}

impl EmptyDb {
    pub(crate) fn new(layout: Layout) -> Arc<Self> {
        Arc::new(Self(Db::new(layout, Arc::default(), 0)))
    }
}

impl Databases {
    /// The databases get the layout of `empty`.
    pub(crate) fn new(empty: Arc<EmptyDb>, count: Arc<ShardCount>) -> Self {
        let zero = Db::new(empty.0.layout, count.clone(), 0);
        Self { zero, others: BTreeMap::new(), last_borrowed: 0, empty, count }
    }

    /// Creates an empty set with the same layout and a separate total.
    pub(crate) fn new_staging(&self) -> Self {
        Self::new(self.empty.clone(), self.count.new_staging())
    }

    #[inline]
    pub(crate) fn get(&self, number: u16) -> &Db {
        if number == 0 { &self.zero } else { self.other(number) }
    }

    /// Returns a database, creating it if necessary.
    #[inline]
    pub(crate) fn get_mut(&mut self, number: u16) -> &mut Db {
        if number == 0 { &mut self.zero } else { self.other_mut(number) }
    }

    #[inline(never)]
    fn other(&self, number: u16) -> &Db {
        self.others.get(&number).map_or(&self.empty.0, |db| db)
    }

    #[inline(never)]
    fn other_mut(&mut self, number: u16) -> &mut Db {
        let previous = mem::replace(&mut self.last_borrowed, number);
        if previous != number && self.others.get(&previous).is_some_and(|db| db.is_unused()) {
            self.others.remove(&previous);
        }
        let create = || Box::new(Db::new(self.empty.0.layout, self.count.clone(), number));
        self.others.entry(number).or_insert_with(create)
    }

    /// Frees the few hundred bytes that an unused database retains. Over all shards, they could
    /// otherwise keep a server without keys above `maxmemory`.
    pub(crate) fn free_unused(&mut self) {
        if self.zero.is_unused() && !self.zero.tables.is_empty() {
            drop(self.zero.take());
        }
        if self.others.get(&self.last_borrowed).is_some_and(|db| db.is_unused()) {
            self.others.remove(&self.last_borrowed);
            if self.others.is_empty() {
                self.others.clear(); // Frees the root node.
            }
        }
    }

    /// Returns the existing databases in ascending order. All others are empty.
    pub fn iter(&self) -> impl Iterator<Item = (u16, &Db)> {
        self.iter_from(0)
    }

    /// Like [`Databases::iter`], but skips the databases below `first`.
    pub fn iter_from(&self, first: u16) -> impl Iterator<Item = (u16, &Db)> {
        let others = self.others.range(first..).map(|(number, db)| (*number, &**db));
        (first == 0).then_some((0, &self.zero)).into_iter().chain(others)
    }

    /// Like [`Databases::iter`], without the numbers.
    pub fn values(&self) -> impl Iterator<Item = &Db> {
        self.iter().map(|(_, db)| db)
    }

    /// Returns the numbers of the databases that match `predicate`, in ascending order.
    pub fn numbers_where(&self, predicate: impl Fn(&Db) -> bool) -> Vec<u16> {
        self.iter().filter(|(_, db)| predicate(db)).map(|(number, _)| number).collect()
    }

    /// Returns a database that matches `predicate`. Repeating a search takes constant time.
    pub(crate) fn find_mut(&mut self, predicate: impl Fn(&Db) -> bool) -> Option<&mut Db> {
        let last = (self.last_borrowed, self.get(self.last_borrowed));
        let (number, _) = std::iter::once(last).chain(self.iter()).find(|(_, db)| predicate(db))?;
        Some(self.get_mut(number))
    }

    /// Calls `change` for each existing database, and removes those that are then unused.
    pub(crate) fn for_each_mut(&mut self, mut change: impl FnMut(u16, &mut Db)) {
        change(0, &mut self.zero);
        self.others.retain(|number, db| {
            change(*number, db);
            !db.is_unused()
        });
    }

    /// Replaces a database with an empty one, and returns it with its indexes and its snapshot.
    pub(crate) fn detach(&mut self, number: u16) -> Db {
        let empty = Db::new(self.empty.0.layout, self.count.clone(), number);
        let mut detached = mem::replace(self.get_mut(number), empty);
        detached.counts.move_to(Arc::default(), number);
        detached
    }

    /// Reverses [`Databases::detach`]. Returns the keys that were added in the meantime.
    pub(crate) fn reattach(&mut self, number: u16, mut detached: Db) -> RemovedTables {
        detached.counts.move_to(self.count.clone(), number);
        mem::replace(self.get_mut(number), detached).take()
    }

    pub(crate) fn swap(&mut self, a: u16, b: u16) {
        if a == b || self.get(a).is_unused() && self.get(b).is_unused() {
            return;
        }
        let (low, high) = (a.min(b), a.max(b));
        if low == 0 {
            self.other_mut(high);
            self.others.get_mut(&high).into_iter().for_each(|db| mem::swap(&mut self.zero, db));
            self.zero.counts.renumber(0);
            self.other_mut(high).counts.renumber(high);
            return;
        }
        for (db, number) in [(self.others.remove(&low), high), (self.others.remove(&high), low)] {
            if let Some(mut db) = db.filter(|db| !db.is_unused()) {
                db.counts.renumber(number);
                self.others.insert(number, db);
            }
        }
    }

    /// Exchanges all databases with those of `other`. Each set keeps its own total.
    pub(crate) fn swap_all(&mut self, other: &mut Self) {
        mem::swap(self, other);
        mem::swap(&mut self.count, &mut other.count);
        for dbs in [self, other] {
            let count = dbs.count.clone();
            dbs.for_each_mut(|number, db| {
                db.counts.move_to(count.clone(), number);
                db.pending.move_to(count.clone());
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::keyspace::{Entry, Key, KeyTotals, Obj};

    proptest! {
        /// The model is the set of databases that contain the only key.
        #[test]
        fn only_used_databases_are_stored(ops in vec((0..4, 0u16..6, 0u16..6), 0..60)) {
            let totals = Arc::new(KeyTotals::new(6, 1));
            let count = ShardCount::new(Arc::default(), None, Some((totals.clone(), 0)));
            let mut dbs = Databases::new(EmptyDb::new(Layout::Single), count.clone());
            let (mut model, key) = (BTreeSet::new(), Key::new(b"k"));
            for (op, a, b) in ops {
                match op {
                    0 if model.insert(a) => {
                        _ = dbs.get_mut(a).insert(&key, Entry::object(b"k", Obj::Int(1), None));
                    }
                    1 => prop_assert_eq!(dbs.get_mut(a).remove(&key).is_some(), model.remove(&a)),
                    2 => {
                        dbs.swap(a, b);
                        let swap = |n| if n == a { b } else if n == b { a } else { n };
                        model = model.into_iter().map(swap).collect();
                    }
                    _ => {
                        let mut staged = dbs.new_staging();
                        dbs.swap_all(&mut staged);
                        prop_assert_eq!(count.get(false), 0);
                        dbs.swap_all(&mut staged);
                    }
                }
                prop_assert!(dbs.numbers_where(|db| !db.is_empty()).iter().eq(&model));
                prop_assert!(dbs.others.values().filter(|db| db.is_empty()).count() <= 1);
                prop_assert_eq!(count.get(false), model.len() as u64);
                totals.publish();
                prop_assert!((0..6).all(|db| totals.get(db, false) == dbs.get(db).len()));
                prop_assert!(model.iter().all(|db| totals.occupied(*db).next(0) == Some(0)));
            }
        }
    }
}
