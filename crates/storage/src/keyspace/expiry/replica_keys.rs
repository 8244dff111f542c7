//! Keys with an expiry time that clients wrote to a writable replica.
//!
//! A replica normally waits for its primary to delete expired keys. The primary does not know about
//! these keys, so the replica must expire them itself. This module stores only names; the caller
//! looks up the current state of each key.

use std::collections::{HashSet, hash_set};
use std::mem;

use parking_lot::Mutex;

/// A database number and a key name.
type DbKey = (u16, Box<[u8]>);

/// The keys that a writable replica must expire itself.
#[derive(Debug, Default)]
pub struct ReplicaKeys(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Keys to check in the next pass.
    next: HashSet<DbKey>,
    /// Keys that remain in the current pass.
    current: hash_set::IntoIter<DbKey>,
}

impl ReplicaKeys {
    pub fn insert(&self, db: u16, key: &[u8]) {
        self.0.lock().next.insert((db, key.into()));
    }

    /// Removes and returns the next key. Returns `None` at the end of each pass.
    pub fn pop(&self) -> Option<DbKey> {
        let mut state = self.0.lock();
        let name = state.current.next();
        if name.is_none() {
            state.current = mem::take(&mut state.next).into_iter();
        }
        name
    }

    pub fn len(&self) -> usize {
        let state = self.0.lock();
        state.next.len() + state.current.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pass_returns_every_key_once() {
        let keys = ReplicaKeys::default();
        for n in 0..100u8 {
            keys.insert(0, &[n]);
            keys.insert(0, &[n]);
        }
        assert_eq!((keys.len(), keys.pop()), (100, None));
        for _ in 0..3 {
            let mut round: Vec<DbKey> = std::iter::from_fn(|| keys.pop()).collect();
            assert_eq!(round.len(), 100);
            round.drain(..).for_each(|(db, key)| keys.insert(db, &key));
            assert_eq!(keys.pop(), None);
        }
    }
}
