//! Values that a heavy command has to itself, while everybody else goes on with all other keys.
//!
//! The entries of its keys leave their shards, which are held only for that. They lie in a store of its own while the
//! command runs ([`super::Store::annex`]), and come back with what it has made of them. Meanwhile their keys are marked
//! ([`super::Leaving`]), and an empty value stands in for each: names and numbers of keys stay what they are, and who
//! goes through the keys finds it there. It never expires and is never evicted.
//!
//! A key may be in several databases. All of them are lent: the mark is one of its name.
//!
//! Who watches a key, waits for it or has it in a cache is known in its shard alone. So the annex notes what is changed and
//! read in it, and all are told when the loan ends.

use super::entry::Entry;
use super::key::Key;
use super::obj::Obj;
use super::view::Keyspace;
use crate::sys::fault_injection;

/// The entries of some keys, on their way.
#[derive(Debug)]
pub struct Loan {
    /// Each once, whether there is such a key or not.
    names: Vec<Box<[u8]>>,
    entries: Vec<Lent>,
    /// Which of the names were changed, and in which databases.
    changed: Vec<(usize, u16)>,
    /// Which of them a client may have in its cache, as they are by now.
    readers: Vec<(usize, u64)>,
}

#[derive(Debug)]
struct Lent {
    db: u16,
    /// Which of the names it has.
    name: usize,
    entry: Entry,
}

impl Loan {
    pub fn names(&self) -> &[Box<[u8]>] {
        &self.names
    }
}

impl Keyspace<'_> {
    /// Takes the values of the keys out, whose shards are held.
    pub fn lend(&mut self, mut names: Vec<Box<[u8]>>) -> Loan {
        names.sort_unstable();
        names.dedup();
        // Registered first, so that eviction always counts the keys as either lent or present.
        let keys = names.iter().map(|name| Key::new(name));
        let store = self.store;
        let is_volatile = |key: &Key<'_>| {
            let dbs = self.shard(store.shards.of_slot(key.slot)).dbs();
            dbs.iter().any(|db| db.find(key).is_some_and(|entry| entry.deadline().is_some()))
        };
        let volatile: Vec<u64> = keys.clone().filter(is_volatile).map(|key| key.hash).collect();
        store.leaving.lend(keys);
        store.leaving.note_volatile(volatile.into_iter());
        self.take_entries(names, |entry| {
            Some(Entry::object(entry.key_bytes(), Obj::empty(entry.kind()), None))
        })
    }

    /// Puts lent entries into the store of who has them.
    pub fn unpack(&mut self, loan: Loan) -> Vec<Box<[u8]>> {
        let Loan { names, entries, .. } = loan;
        self.insert_all(&names, entries);
        names
    }

    /// Takes all out again that is there under these names.
    pub fn pack(&mut self, names: Vec<Box<[u8]>>) -> Loan {
        let mut loan = self.take_entries(names, |_| None);
        let changes = self.store.changes.as_ref().expect("it is an annex").lock();
        for (name, bytes) in loan.names.iter().enumerate() {
            let key = Key::new(bytes);
            let places = changes.range((key.hash, 0)..=(key.hash, u16::MAX));
            loan.changed.extend(places.map(|(_, db)| (name, *db)));
            loan.readers.extend(self.take_readers(&key).iter().map(|reader| (name, *reader)));
        }
        loan
    }

    /// Puts the values back into their places, as they are by now. The keys' shards are held.
    pub fn end_loan(&mut self, loan: Loan) {
        let Loan { names, entries, changed, readers } = loan;
        // What stood in for them goes.
        let names = self.take_entries(names, |_| None).names;
        fault_injection::maybe_delay();
        let places: Vec<_> = entries.iter().map(|lent| (lent.name, lent.db)).collect();
        self.insert_all(&names, entries);
        // Only now, so that eviction always counts the keys as either lent or present.
        self.store.leaving.end_loan(names.iter().map(|name| Key::new(name)));
        for (name, db) in changed {
            self.nested(db).touched(&Key::new(&names[name]));
        }
        // A group may have gone that somebody waits in, which is no change of its key.
        for (name, db) in places {
            self.nested(db).wake(&Key::new(&names[name]));
        }
        for (name, reader) in readers {
            self.note_reader(&Key::new(&names[name]), reader, |_| true);
        }
    }

    fn insert_all(&mut self, names: &[Box<[u8]>], entries: Vec<Lent>) {
        for Lent { db, name, entry } in entries {
            let key = Key::new(&names[name]);
            let expires = self.db_of_mut(db, &key).insert(&key, entry);
            if let Some(at) = expires {
                self.note_expiry(&key, at);
            }
        }
    }

    /// Takes all entries out that have one of these names, and puts there what stands in for each.
    fn take_entries(
        &mut self,
        names: Vec<Box<[u8]>>,
        stand_in: impl Fn(&Entry) -> Option<Entry>,
    ) -> Loan {
        let mut entries = Vec::new();
        for (name, bytes) in names.iter().enumerate() {
            let key = Key::new(bytes);
            for db in 0..self.shard_of_mut(&key).dbs().len() as u16 {
                let part = self.db_of_mut(db, &key);
                let Some(entry) = part.remove(&key) else { continue };
                if let Some(other) = stand_in(&entry) {
                    let expires = part.insert(&key, other);
                    debug_assert_eq!(expires, None);
                }
                entries.push(Lent { db, name, entry });
            }
        }
        Loan { names, entries, changed: Vec::new(), readers: Vec::new() }
    }
}
