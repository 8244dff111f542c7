//! Expired keys whose values are cold, and are read for a change feed before the keys are deleted.

use crate::feed::ExpiryTurn;
use crate::key::Key;
use crate::keyspace::store::Store;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;
use crate::tier::Fetches;

/// A batch is full at this many keys, or at this size of their records.
const KEYS_MAX: usize = 512;
const BYTES_MAX: usize = 512 << 10;

/// A batch of such keys, which active expiry collects.
#[derive(Debug, Default)]
pub struct ColdExpiries {
    /// Each with its database.
    pub keys: Vec<(u16, Box<[u8]>)>,
    pub fetches: Fetches,
    /// The previous batch is still being read, so this one accepts no keys.
    pub is_closed: bool,
}

impl ColdExpiries {
    pub fn is_full(&self) -> bool {
        self.keys.len() >= KEYS_MAX || self.fetches.bytes() >= BYTES_MAX
    }

    /// Requests the record of a stub, unless the batch accepts no keys.
    pub(crate) fn add(&mut self, store: &Store, db: u16, stub: &Entry) {
        if let Some((tier, location)) = store.tier.zip(stub.stub_location())
            && !self.is_closed
            && !self.is_full()
        {
            self.fetches.request(tier, location);
            self.keys.push((db, stub.key_bytes().into()));
        }
    }
}

impl Keyspace<'_> {
    /// Returns `true` if deleting this expired key would block for a read.
    pub fn expiry_needs_read(&self, key: &Key<'_>) -> bool {
        let entry = self.store.is_tiered().then(|| self.db_for_key(self.db, key).find(key));
        entry.flatten().is_some_and(|entry| self.must_load_for_expiry(self.db, key, &entry))
    }

    /// Deletes a key of a batch that has been read. A key that has changed since then, is in use
    /// or must wait for its feed is left to the next sweep.
    pub fn expire_cold_key(&mut self, key: &Key<'_>, fetches: &mut Fetches) {
        let entry = self.db_for_key(self.db, key).find(key);
        let is_ready = entry.is_some_and(|entry| {
            entry.expires_at_ms().is_some_and(|at| at <= self.now_ms)
                && entry.stub_location().is_some_and(|location| fetches.has(location))
                && self.key_expiry_turn(self.db, key) == ExpiryTurn::Now
        });
        if is_ready && !self.is_locked(key.id()) && !self.store.importing.contains(key.slot) {
            // After a failed read, the feed omits the value.
            _ = self.load_value(key, Some(fetches));
            self.remove_expired(self.db, key, 0);
            self.effects.log.end_transaction();
        }
    }
}
