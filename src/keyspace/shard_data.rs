//! What one shard's lock guards.

use std::sync::Arc;

use super::blocked::Waiters;
use super::counts::ShardCount;
use super::db::{Db, Layout};
use super::entry::obj_of;
use super::key::Key;
use super::obj::Obj;
use super::tracked::Tracked;
use super::walk::{Block, Sink};
use super::watch::Watchers;
use crate::types::showing::{Show, Viewer};

/// The data of one shard: its part of each database, and who waits for or watches its keys.
pub struct ShardData {
    /// Those up to the last that was ever written to; most servers use one of sixteen.
    dbs: Vec<Db>,
    /// Databases that are being loaded, and are to take the place of these.
    arriving: Vec<Db>,
    /// What the others are like.
    unused: Db,
    layout: Layout,
    /// The keys of `dbs`, for threads that do not hold the shard.
    count: Arc<ShardCount>,
    pub waiters: Waiters,
    pub watchers: Watchers,
    pub(super) tracked: Tracked,
    /// Where active expiry goes on: database, table, cursor.
    pub(super) sweep: (usize, usize, u64),
}

impl ShardData {
    pub(super) fn new(layout: Layout, count: Arc<ShardCount>) -> Self {
        Self {
            dbs: Vec::new(),
            arriving: Vec::new(),
            unused: Db::new(layout, count.clone()),
            layout,
            count,
            waiters: Waiters::default(),
            watchers: Watchers::default(),
            tracked: Tracked::default(),
            sweep: (0, 0, 0),
        }
    }

    #[inline]
    pub fn db(&self, index: u16) -> &Db {
        self.dbs.get(usize::from(index)).unwrap_or(&self.unused)
    }

    #[inline]
    pub fn db_mut(&mut self, index: u16) -> &mut Db {
        let index = usize::from(index);
        if index >= self.dbs.len() {
            make_database(&mut self.dbs, index, self.layout, &self.count);
        }
        &mut self.dbs[index]
    }

    /// A database of those that are being loaded.
    pub fn arriving_mut(&mut self, index: u16) -> &mut Db {
        let index = usize::from(index);
        if index >= self.arriving.len() {
            // Their keys cannot be evicted yet.
            make_database(&mut self.arriving, index, self.layout, &Arc::default());
        }
        &mut self.arriving[index]
    }

    /// Takes the databases out that are being loaded.
    pub(super) fn take_arriving(&mut self) -> Vec<Db> {
        std::mem::take(&mut self.arriving)
    }

    /// Has the databases that were loaded take the place of the others, which it answers.
    pub(super) fn replace(&mut self) -> Vec<Db> {
        self.sweep = (0, 0, 0);
        let mut arrived = self.take_arriving();
        arrived.iter_mut().for_each(|db| db.counts.move_to(self.count.clone()));
        self.dbs.iter_mut().for_each(|db| db.counts.move_to(Arc::default()));
        std::mem::replace(&mut self.dbs, arrived)
    }

    /// Begins a copy of everything that is here now.
    pub fn cut(&mut self, sink: &Arc<dyn Sink>) {
        for (number, db) in self.dbs.iter_mut().enumerate() {
            db.cut(number as u16, sink);
        }
    }

    /// Starts a snapshot of one slot, in all databases.
    pub fn cut_slot(&mut self, slot: u16, sink: &Arc<dyn Sink>) {
        for (number, db) in self.dbs.iter_mut().enumerate() {
            db.cut_slot(number as u16, slot, sink);
        }
    }

    /// Goes on with the copy, for about `budget` buckets. `true`: nothing is left to be shown.
    pub fn walk_on(&mut self, budget: usize, block: &mut Block) -> bool {
        self.dbs.iter_mut().all(|db| db.walk_on(budget, block))
    }

    /// The value under `key` that somebody is being shown, in whatever database it is by now.
    pub fn shown_to(&mut self, viewer: &Arc<dyn Viewer>, key: &Key<'_>) -> Option<&mut Obj> {
        let is_it = |db: &Db| {
            let entry = db.find(key);
            let shown = entry.as_ref().and_then(|entry| entry.obj()?.viewer());
            shown.is_some_and(|shown| Arc::ptr_eq(shown, viewer))
        };
        let db = self.dbs.iter_mut().find(|db| is_it(db))?;
        obj_of(db.find_mut(key)?)
    }

    /// A database beside those who watch its keys.
    pub(super) fn db_and_watchers(&mut self, index: u16) -> (&Db, &mut Watchers) {
        let db = self.dbs.get(usize::from(index)).unwrap_or(&self.unused);
        (db, &mut self.watchers)
    }

    /// Two databases beside those who watch keys.
    pub(super) fn dbs_and_watchers(&mut self, a: u16, b: u16) -> (&Db, &Db, &mut Watchers) {
        let db = |index| self.dbs.get(usize::from(index)).unwrap_or(&self.unused);
        (db(a), db(b), &mut self.watchers)
    }

    /// The databases that were ever written to; those after them are empty.
    pub fn dbs(&self) -> &[Db] {
        &self.dbs
    }

    pub(super) fn dbs_mut(&mut self) -> &mut [Db] {
        &mut self.dbs
    }

    /// Exchanges two databases, for SWAPDB.
    pub fn swap(&mut self, a: u16, b: u16) {
        let (a, b) = (usize::from(a), usize::from(b));
        if a.min(b) < self.dbs.len() {
            self.db_mut(a.max(b) as u16);
            self.dbs.swap(a, b);
        }
    }

    /// A time before which nothing expires here, `None` if nothing ever does.
    pub(super) fn min_deadline(&self) -> Option<u64> {
        self.dbs.iter().filter_map(Db::min_deadline).min()
    }
}

/// Makes a database and those before it.
#[cold]
fn make_database(dbs: &mut Vec<Db>, index: usize, layout: Layout, count: &Arc<ShardCount>) {
    dbs.reserve_exact(index + 1 - dbs.len());
    dbs.resize_with(index + 1, || Db::new(layout, count.clone()));
}
