//! The keys that clients `WATCH`.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tsubame_base::sys::Buffer;
use tsubame_types::table::hash_bytes;

use super::blocked::IdentityHasher;

/// Set when a watched key changes, which makes the client's `EXEC` return null.
pub type WatchFlag = Arc<AtomicBool>;

/// A client that watches a key.
#[derive(Debug)]
struct Watcher {
    db: u16,
    key: Box<[u8]>,
    flag: WatchFlag,
    /// The key had already expired when it was watched, so its deletion is not a change.
    was_expired: bool,
}

/// The state of a key after its database was flushed or swapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Absent,
    Expired,
    Live,
}

/// The watched keys of one shard.
#[derive(Debug, Default)]
pub struct Watchers {
    /// Indexed by key hash.
    keys: HashMap<u64, Vec<Watcher>, BuildHasherDefault<IdentityHasher>>,
}

impl Watcher {
    fn watches(&self, db: u16, key: &[u8]) -> bool {
        self.db == db && *self.key == *key
    }

    fn is(&self, db: u16, key: &[u8], flag: &WatchFlag) -> bool {
        Arc::ptr_eq(&self.flag, flag) && self.watches(db, key)
    }
}

impl Watchers {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Registers a watcher. `was_expired` means that the key has expired but has not been deleted
    /// yet. Returns `false` if the client already watches the key.
    pub fn add(&mut self, db: u16, key: &[u8], flag: WatchFlag, was_expired: bool) -> bool {
        let watchers = self.keys.entry(hash_bytes(key)).or_insert_with(|| Vec::with_capacity(1));
        let is_new = !watchers.iter().any(|other| other.is(db, key, &flag));
        if is_new {
            watchers.push(Watcher { db, key: key.into(), flag, was_expired });
        }
        is_new
    }

    /// Returns `true` if the key had already expired when this client watched it.
    pub fn was_expired(&self, db: u16, key: &[u8], flag: &WatchFlag) -> bool {
        let watchers = self.keys.get(&hash_bytes(key)).map_or(&[][..], Vec::as_slice);
        watchers.iter().any(|watcher| watcher.was_expired && watcher.is(db, key, flag))
    }

    pub fn remove(&mut self, db: u16, key: &[u8], flag: &WatchFlag) {
        self.retain(key, |other| !other.is(db, key, flag));
    }

    /// Reports a change to the watchers of a key. `exists` is the state of the key after the
    /// change. Removes those that it marks as dirty, so that later changes do not visit them.
    pub fn touch(&mut self, db: u16, key: &[u8], exists: bool) {
        self.retain(key, |watcher| {
            let is_changed =
                watcher.watches(db, key) && (!take(&mut watcher.was_expired) || exists);
            if is_changed {
                mark_dirty(watcher);
            }
            !is_changed
        });
    }

    /// Reports a flush or swap of `db` to its watchers. `lookup` returns whether a key existed
    /// before, and its state now.
    pub fn touch_all(&mut self, db: u16, mut lookup: impl FnMut(&[u8]) -> (bool, Presence)) {
        let unaffected = (false, Presence::Absent);
        self.touch_all_dbs(|key_db, key| if key_db == db { lookup(key) } else { unaffected });
    }

    /// Like [`Watchers::touch_all`], for all databases. `lookup` also receives the database.
    pub fn touch_all_dbs(&mut self, mut lookup: impl FnMut(u16, &[u8]) -> (bool, Presence)) {
        for watcher in self.keys.values_mut().flatten() {
            let (existed, now) = lookup(watcher.db, &watcher.key);
            match (watcher.was_expired, now) {
                (_, Presence::Absent) if !existed => {}
                (true, Presence::Absent) => watcher.was_expired = false,
                (true, Presence::Expired) => {}
                (false, Presence::Expired) if !existed => watcher.was_expired = true,
                _ => mark_dirty(watcher),
            }
        }
    }

    /// Filters the watchers of all keys with the hash of `key`.
    fn retain(&mut self, key: &[u8], keep: impl FnMut(&mut Watcher) -> bool) {
        let id = hash_bytes(key);
        if let Some(watchers) = self.keys.get_mut(&id) {
            watchers.retain_mut(keep);
            watchers.shrink_if_sparse();
            if watchers.is_empty() {
                self.keys.remove(&id);
                self.keys.shrink_if_sparse();
            }
        }
    }
}

fn mark_dirty(watcher: &Watcher) {
    watcher.flag.store(true, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watched(was_expired: bool) -> (Watchers, WatchFlag) {
        let (mut watchers, flag) = (Watchers::default(), WatchFlag::default());
        watchers.add(0, b"k", flag.clone(), was_expired);
        (watchers, flag)
    }

    #[test]
    fn deleting_an_already_expired_key_is_not_a_change() {
        let (mut watchers, flag) = watched(true);
        watchers.touch(0, b"k", false);
        assert!(!flag.load(Ordering::Relaxed));
        watchers.touch(0, b"k", false);
        assert!(flag.load(Ordering::Relaxed));
        let (mut watchers, flag) = watched(true);
        watchers.touch(0, b"k", true);
        assert!(flag.load(Ordering::Relaxed));
    }

    #[test]
    fn swapdb_dirties_only_visibly_changed_keys() {
        use Presence::{Absent, Expired, Live};
        let check = |was_expired, existed, now, is_dirty, expired_after| {
            let (mut watchers, flag) = watched(was_expired);
            watchers.touch_all(0, |_| (existed, now));
            let case = format!("was expired {was_expired}, existed {existed}, now {now:?}");
            assert_eq!(flag.load(Ordering::Relaxed), is_dirty, "{case}");
            assert_eq!(watchers.was_expired(0, b"k", &flag), expired_after, "{case}");
        };
        check(false, false, Absent, false, false);
        check(false, true, Absent, true, false);
        check(false, false, Live, true, false);
        check(false, true, Live, true, false);
        check(false, false, Expired, false, true);
        check(false, true, Expired, true, false);
        check(true, true, Absent, false, false);
        check(true, true, Expired, false, true);
        check(true, true, Live, true, true);
    }
}
