//! Detaches entries from their shards, so that another thread can use them without latches.
//!
//! An offloaded command runs on a private scratch store ([`crate::keyspace::Store::new_scratch`])
//! while its keys are locked. An empty placeholder replaces each entry, so that key names and
//! counts are unchanged for commands such as `SCAN`.
//!
//! A key lock applies to a name, so the key is detached from every database that contains it.
//!
//! Watching, blocked and tracking clients are registered only in the shard. The scratch store
//! therefore records changes and tracked reads, and they are applied when the entries are
//! reattached.

use tsubame_base::sys::fault_injection;
use tsubame_types::node_tiering::{NodeError, NodeLoader, ReadMode};

use crate::key::Key;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;
use crate::object::obj::Obj;

/// Entries in transit between their shards and a scratch store.
#[derive(Debug)]
pub struct DetachedEntries {
    /// The distinct key names, including those of keys that do not exist.
    names: Vec<Box<[u8]>>,
    entries: Vec<DetachedEntry>,
    /// The modified keys, as an index into `names` and a database.
    changed: Vec<(usize, u16)>,
    /// Tracked reads that are still valid, as an index into `names` and a client ID.
    readers: Vec<(usize, u64)>,
}

#[derive(Debug)]
struct DetachedEntry {
    db: u16,
    /// Index into `DetachedEntries::names`.
    name_index: usize,
    entry: Entry,
}

impl DetachedEntries {
    /// Loads all nodes of the values in database `db`, with blocking reads. The size limit for one
    /// command applies to each value.
    pub fn load_nodes(&self, db: u16) -> Result<(), NodeError> {
        let mut values = self.entries.iter().filter(|it| it.db == db).flat_map(|it| it.entry.obj());
        values.try_for_each(|obj| obj.load_nodes(&mut NodeLoader::new(ReadMode::OffWorker, true)))
    }
}

impl Keyspace<'_> {
    /// Replaces the entries of locked keys with placeholders. Their shards must be latched.
    pub fn detach_entries(&mut self, mut names: Vec<Box<[u8]>>) -> DetachedEntries {
        names.sort_unstable();
        names.dedup();
        self.take_entries(names, |entry| {
            let placeholder = Obj::placeholder(entry.kind());
            let mut placeholder =
                Entry::object(entry.key_bytes(), placeholder, entry.expires_at_ms());
            placeholder.set_blessed(entry.is_blessed());
            Some(placeholder)
        })
    }

    /// Inserts detached entries into this scratch store. Returns the key names.
    pub fn move_into_scratch(&mut self, detached: DetachedEntries) -> Vec<Box<[u8]>> {
        let DetachedEntries { names, entries, .. } = detached;
        self.insert_all(&names, entries);
        names
    }

    /// Removes the entries with these names from this scratch store, with their recorded changes
    /// and readers.
    pub fn take_from_scratch(&mut self, names: Vec<Box<[u8]>>) -> DetachedEntries {
        let mut detached = self.take_entries(names, |_| None);
        let changes = self.store.changed_keys.as_ref().expect("this is a scratch store").lock();
        for (name, bytes) in detached.names.iter().enumerate() {
            let key = Key::new(bytes);
            let locations = changes.range((key.hash, 0)..=(key.hash, u16::MAX));
            detached.changed.extend(locations.map(|(_, db)| (name, *db)));
            detached.readers.extend(self.take_readers(&key).iter().map(|reader| (name, *reader)));
        }
        detached
    }

    /// Moves the entries back into their shards, which must be latched.
    pub fn reattach_entries(&mut self, detached: DetachedEntries) {
        let DetachedEntries { names, entries, changed, readers } = detached;
        // Remove the placeholders.
        let names = self.take_entries(names, |_| None).names;
        fault_injection::maybe_delay();
        let locations: Vec<_> = entries.iter().map(|item| (item.name_index, item.db)).collect();
        self.insert_all(&names, entries);
        for (name, db) in changed {
            self.with_db(db).signal_modified(&Key::new(&names[name]));
        }
        // Destroying a consumer group unblocks its readers but does not count as a change to the
        // key.
        for (name, db) in locations {
            self.with_db(db).wake_blocked(&Key::new(&names[name]));
        }
        for (name, reader) in readers {
            self.track_read(&Key::new(&names[name]), reader, |_| true);
        }
    }

    /// Like [`Keyspace::reattach_entries`], for entries that no command has used. Signals no client.
    pub fn reattach_unused_entries(&mut self, detached: DetachedEntries) {
        let names = self.take_entries(detached.names, |_| None).names;
        self.insert_all(&names, detached.entries);
    }

    fn insert_all(&mut self, names: &[Box<[u8]>], entries: Vec<DetachedEntry>) {
        for DetachedEntry { db, name_index: name, entry } in entries {
            let key = Key::new(&names[name]);
            let expires = self.db_for_key_mut(db, &key).insert(&key, entry);
            if let Some(at) = expires {
                self.record_expiry(&key, at);
            }
        }
    }

    /// Removes the entries with these names from all databases, and inserts the placeholder for
    /// each, if any.
    fn take_entries(
        &mut self,
        names: Vec<Box<[u8]>>,
        make_placeholder: impl Fn(&Entry) -> Option<Entry>,
    ) -> DetachedEntries {
        let mut entries = Vec::new();
        for (name, bytes) in names.iter().enumerate() {
            let key = Key::new(bytes);
            let dbs = self.shard_for_key_mut(&key).dbs();
            for db in dbs.numbers_where(|db| db.find(&key).is_some()) {
                let shard_db = self.db_for_key_mut(db, &key);
                let Some(entry) = shard_db.remove(&key) else { continue };
                if let Some(placeholder) = make_placeholder(&entry) {
                    // The shard has already recorded this expiry time.
                    _ = shard_db.insert(&key, placeholder);
                    shard_db.charge_placeholder(&key, &entry);
                }
                entries.push(DetachedEntry { db, name_index: name, entry });
            }
        }
        DetachedEntries { names, entries, changed: Vec::new(), readers: Vec::new() }
    }
}
