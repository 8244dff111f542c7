//! A consistent copy of the data while it goes on changing: snapshots without fork.
//!
//! The *cut* is made with every shard held: from then on each entry that is there belongs to the copy as it
//! is now. Walkers go through the tables in the order of hashes, a bounded step at a time, and show each entry
//! to the [`Sink`]. Whoever is about to change or remove an entry that was not shown yet shows it first, as it
//! was. (Of a large value it shows only what it changes: the [`Sink`] begins to be shown the value bit by bit, see
//! [`crate::types::showing`].) One bit of an entry says whether it was: the cut turns round what the bit means, so it need not be
//! cleared, and what is inserted later counts as shown. Hence no list of changes, and no memory but the sink's.
//!
//! What is copied gathers in a [`Block`], of the walker or, for the writers, of the walk, so that the sink is
//! handed some kilobytes at a time.
//!
//! The walk belongs to the [`Db`], and goes where it goes: SWAPDB changes a database's number, not what is
//! copied under the number that it had. What a database is emptied of shows the rest when it is freed
//! ([`Emptied`]).
//!
//! A snapshot of one slot works the same way, but inverts the bit's meaning in that table only.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use super::db::{Db, TableId};
use super::entry::Entry;
use crate::types::table::Table;

/// A block that has grown to this is handed over.
const BLOCK_BYTES: usize = 32 * 1024;

/// Where a copy goes. Shards are held while it is called, so it must not wait.
pub trait Sink: Send + Sync {
    /// Copies an entry as it was at the cut behind what is in the block, or takes it apart from that, or begins
    /// to be shown its value.
    fn copy(&self, entry: &mut Entry, block: &mut Block);

    /// Takes a block, in whatever order they come.
    fn take(&self, block: Block);
}

/// Copies of some keys of one database.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// The number that the database had at the cut.
    pub db: u16,
    pub keys: usize,
    pub bytes: Vec<u8>,
}

impl Block {
    fn of(db: u16) -> Self {
        Self { db, ..Self::default() }
    }

    /// Gives the block to the sink, if there is something in it; the next is of the database `db`.
    pub fn hand_over(&mut self, sink: &dyn Sink, db: u16) {
        let block = std::mem::replace(self, Self::of(db));
        if block.keys > 0 {
            sink.take(block);
        }
    }
}

/// For each table of a database, the value of the mark that means "already copied".
#[derive(Debug, Clone, Default)]
pub(super) struct Polarity {
    base: bool,
    /// Tables in which the opposite of `base` applies. Empty until the first snapshot of a slot.
    inverted: Box<[bool]>,
}

impl Polarity {
    #[inline]
    pub(super) fn of(&self, table: TableId) -> bool {
        self.base != self.inverted.get(table).is_some_and(|inverted| *inverted)
    }
}

/// The walk through one database of one shard.
pub(super) struct Walk {
    sink: Arc<dyn Sink>,
    shown: Polarity,
    /// The tables that are left, and the position in the first one.
    tables: Range<TableId>,
    cursor: u64,
    /// What writers have shown.
    block: Block,
}

impl Walk {
    fn new(sink: &Arc<dyn Sink>, shown: Polarity, tables: Range<TableId>, db: u16) -> Box<Self> {
        Box::new(Self { sink: sink.clone(), shown, tables, cursor: 0, block: Block::of(db) })
    }

    /// Shows an entry that is about to change, unless it was shown before. Entries in tables that
    /// the walk does not cover always count as shown.
    #[inline]
    pub(super) fn show(&mut self, table: TableId, entry: &mut Entry) {
        show(&*self.sink, self.shown.of(table), entry, &mut self.block);
    }

    /// Shows what is left in `tables`, looking into about `budget` buckets. `true`: that was all.
    fn go_on(&mut self, tables: &mut [Table<Entry>], budget: usize, block: &mut Block) -> bool {
        let Self { sink, shown, tables: left, cursor, block: of_writers } = self;
        if block.db != of_writers.db {
            block.hand_over(&**sink, of_writers.db);
        }
        for _ in 0..budget {
            let Some(table) = tables[left.clone()].first_mut() else { return true };
            let shown = shown.of(left.start);
            *cursor = table.scan_mut(*cursor, |entry| show(&**sink, shown, entry, block));
            left.start += usize::from(*cursor == 0);
        }
        left.start == left.end
    }

    /// The part of the walk that is about one table, if that is not done.
    pub(super) fn of_table(&self, table: TableId) -> Option<Box<Walk>> {
        let shown = Polarity { base: self.shown.of(table), ..Polarity::default() };
        self.tables.contains(&table).then(|| Walk::new(&self.sink, shown, 0..1, self.block.db))
    }
}

impl Drop for Walk {
    fn drop(&mut self) {
        self.block.hand_over(&*self.sink, 0);
    }
}

#[inline]
fn show(sink: &dyn Sink, shown: bool, entry: &mut Entry, block: &mut Block) {
    if entry.mark() != shown {
        sink.copy(entry, block);
        entry.set_mark(shown);
        if block.bytes.len() >= BLOCK_BYTES {
            block.hand_over(sink, block.db);
        }
    }
}

/// Tables that were taken out of a database, to be freed, with what a snapshot has yet to see of them.
pub struct Emptied {
    pub(super) tables: Box<[Table<Entry>]>,
    pub(super) walk: Option<Box<Walk>>,
}

impl Emptied {
    /// Keys in the tables.
    pub fn len(&self) -> usize {
        self.tables.iter().map(Table::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl fmt::Debug for Emptied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Emptied({} keys)", self.len())
    }
}

impl Drop for Emptied {
    fn drop(&mut self) {
        if let Some(mut walk) = self.walk.take() {
            let mut block = Block::default();
            walk.go_on(&mut self.tables, usize::MAX, &mut block);
            block.hand_over(&*walk.sink, 0);
        }
    }
}

impl Db {
    /// Begins a copy of what is here now, to be shown as the database `number`.
    pub fn cut(&mut self, number: u16, sink: &Arc<dyn Sink>) {
        debug_assert!(self.walk.is_none(), "one walk at a time");
        self.shown.base = !self.shown.base;
        if !self.is_empty() {
            self.walk = Some(Walk::new(sink, self.shown.clone(), 0..self.tables.len(), number));
        }
    }

    /// Like [`Db::cut`], for the keys of one slot.
    pub fn cut_slot(&mut self, number: u16, slot: u16, sink: &Arc<dyn Sink>) {
        assert!(self.walk.is_none(), "one walk at a time");
        if self.slot_table(slot).is_none_or(Table::is_empty) {
            return;
        }
        if self.shown.inverted.is_empty() {
            self.shown.inverted = vec![false; self.table_count()].into();
        }
        let table = self.id_of(slot);
        self.shown.inverted[table] ^= true;
        self.walk = Some(Walk::new(sink, self.shown.clone(), table..table + 1, number));
    }

    /// Goes on with the copy, for about `budget` buckets. `true`: nothing is left to be shown.
    pub fn walk_on(&mut self, budget: usize, block: &mut Block) -> bool {
        let Some(walk) = &mut self.walk else { return true };
        let is_complete = walk.go_on(&mut self.tables, budget, block);
        if is_complete {
            self.walk = None;
        }
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::sync::atomic::{AtomicBool, Ordering};

    use parking_lot::Mutex;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::config::Config;
    use crate::keyspace::{Effects, Key, Keyspace, Store, ValueRef};
    use crate::shard::ShardSet;
    use crate::stats::CoreStats;

    /// Keys of all databases together hold this, whoever moves what.
    const TOTAL: i64 = 1_000_000;
    const KEYS: u64 = 3000;

    #[derive(Default)]
    struct Copied(Mutex<HashMap<(u16, Vec<u8>), i64>>);

    impl Sink for Copied {
        fn copy(&self, entry: &mut Entry, block: &mut Block) {
            let ValueRef::Int(value) = entry.value() else { panic!("only numbers are stored") };
            let key = entry.key_bytes();
            block.keys += 1;
            block.bytes.push(key.len() as u8);
            block.bytes.extend_from_slice(key);
            block.bytes.extend_from_slice(&value.to_le_bytes());
        }

        fn take(&self, block: Block) {
            let (mut rest, mut copied) = (&block.bytes[..], self.0.lock());
            while let [len, tail @ ..] = rest {
                let (key, tail) = tail.split_at(usize::from(*len));
                let (value, tail) = tail.split_first_chunk().expect("8 bytes");
                let before = copied.insert((block.db, key.to_vec()), i64::from_le_bytes(*value));
                assert_eq!(before, None, "each entry is shown once");
                rest = tail;
            }
        }
    }

    fn all_shards(store: &Store) -> ShardSet {
        let mut all = ShardSet::EMPTY;
        (0..store.shards.count()).for_each(|shard| all.insert(shard));
        all
    }

    /// Moves amounts between keys, makes and deletes keys, renames them and empties a database, each as one
    /// step under the locks of what it changes.
    fn write(store: &Store, mut rng: StdRng, is_over: &AtomicBool) {
        let stats = CoreStats::new(0);
        let (mut held, mut effects) = (store.shards.nothing_held(), Effects::default());
        while !is_over.load(Ordering::Relaxed) {
            let names = [(); 2].map(|()| rng.random_range(0..KEYS).to_string().into_bytes());
            let [from, to] = [Key::new(&names[0]), Key::new(&names[1])];
            let empties = rng.random_range(0..5000) == 0;
            let mut set = ShardSet::EMPTY;
            [&from, &to].into_iter().for_each(|key| set.insert(store.shards.of_slot(key.slot)));
            if empties {
                set = all_shards(store);
            }
            if from.bytes == to.bytes || store.shards.try_lock_all(&mut held, &set).is_err() {
                continue;
            }
            let mut ks = Keyspace::new(store, &mut held, &mut effects, &stats, 0, 1000);
            let amount =
                |ks: &mut Keyspace<'_>, key: &Key<'_>| match ks.peek(key).map(|k| k.value()) {
                    Some(ValueRef::Int(value)) => value,
                    _ => 0,
                };
            let (mine, theirs) = (amount(&mut ks, &from), amount(&mut ks, &to));
            match rng.random_range(0..4) {
                _ if empties => {
                    let all: i64 = (0..KEYS)
                        .map(|key| amount(&mut ks, &Key::new(key.to_string().as_bytes())))
                        .sum();
                    ks.flush(0, true);
                    ks.set_int(&to, all);
                }
                0 if mine != 0 => {
                    ks.delete(&from);
                    ks.set_int(&to, mine + theirs);
                }
                1 if mine != 0 && theirs == 0 => {
                    ks.clear(&to);
                    ks.relocate(&from, 0, &to);
                }
                _ => {
                    let part = rng.random_range(0..=mine.max(0));
                    ks.set_int(&from, mine - part);
                    ks.set_int(&to, theirs + part);
                }
            }
            let _ = store.shards.unlock_all(&mut held);
            effects.garbage.clear();
            effects.flushed.clear();
        }
    }

    /// A copy holds what there was at one moment, though everything changes while it is taken.
    #[test]
    fn a_copy_is_of_one_moment() {
        let store = Store::new(Arc::new(Config::default()), 2, 3, false);
        let seed = rand::random::<u64>();
        let is_over = AtomicBool::new(false);
        let stats = CoreStats::new(0);
        let (mut held, mut effects) = (store.shards.nothing_held(), Effects::default());
        let everything = all_shards(&store);
        assert!(store.shards.try_lock_all(&mut held, &everything).is_ok());
        Keyspace::new(&store, &mut held, &mut effects, &stats, 0, 1000)
            .set_int(&Key::new(b"0"), TOTAL);
        let _ = store.shards.unlock_all(&mut held);
        std::thread::scope(|scope| {
            for writer in 0..2 {
                let rng = StdRng::seed_from_u64(seed + writer);
                let (store, is_over) = (&store, &is_over);
                scope.spawn(move || write(store, rng, is_over));
            }
            for _ in 0..30 {
                let copied = Arc::new(Copied::default());
                let sink: Arc<dyn Sink> = copied.clone();
                while store.shards.try_lock_all(&mut held, &everything).is_err() {}
                for shard in everything.iter() {
                    let data = store.shards.data_mut(&mut held, shard);
                    data.cut(&sink);
                }
                let _ = store.shards.unlock_all(&mut held);
                drop(sink);
                let mut block = Block::default();
                for shard in everything.iter() {
                    let mut is_complete = false;
                    while !is_complete {
                        if store.shards.spin_lock(&mut held, shard) {
                            let data = store.shards.data_mut(&mut held, shard);
                            is_complete = data.walk_on(1, &mut block);
                            let _ = store.shards.unlock_all(&mut held);
                        }
                    }
                }
                block.hand_over(&*copied, 0);
                // What was taken out of the database meanwhile is shown when it is freed.
                while Arc::strong_count(&copied) > 1 {
                    std::thread::yield_now();
                }
                let sum: i64 = copied.0.lock().values().sum();
                if sum != TOTAL {
                    is_over.store(true, Ordering::Relaxed);
                }
                assert_eq!(sum, TOTAL, "seed {seed}");
            }
            is_over.store(true, Ordering::Relaxed);
        });
    }
}
