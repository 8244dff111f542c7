//! Clients that wait for a key: BLPOP and its kin.
//!
//! A waiter is registered in the shard of each of its keys. Whoever changes a key serves those who wait
//! for what it holds then, in the order they came, still under the locks of the command that did it. A
//! waiter may meanwhile time out or go away on its own core; its [`Ticket`] decides.

use std::any::Any;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

use smallvec::SmallVec;

use super::key::Key;
use super::obj::ObjType;
use crate::shard::{ShardSet, Ticket};

/// What kind of value a waiter can be served from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockedKind {
    List,
    Zset,
    Stream,
    /// A stream and a group in it. Without these nobody ever will be served, so that any change ends the wait
    /// that leaves none.
    StreamGroup,
    /// Waits for no key: WAIT.
    None,
}

impl BlockedKind {
    /// Whether the wait may end now that the key holds a value of `kind`, or nothing.
    pub fn is_served_by(self, kind: Option<ObjType>) -> bool {
        match self {
            Self::List => kind == Some(ObjType::List),
            Self::Zset => kind == Some(ObjType::Zset),
            Self::Stream => kind == Some(ObjType::Stream),
            Self::StreamGroup => true,
            Self::None => false,
        }
    }
}

/// A client in a shard's queue.
#[derive(Debug, Clone)]
pub struct Waiter {
    pub ticket: Arc<Ticket>,
    pub kind: BlockedKind,
    /// What dispatch needs to run the client's command again; opaque here.
    pub call: Arc<dyn Any + Send + Sync>,
}

/// A key that somebody waits for.
#[derive(Debug)]
struct AwaitedKey {
    db: u16,
    name: Box<[u8]>,
    /// In the order in which they came, which is that of their tickets' numbers.
    queue: VecDeque<Waiter>,
    /// How many of them read as a group.
    in_groups: usize,
    /// It was changed, and who waits for it is about to be served.
    is_noted: bool,
}

impl AwaitedKey {
    /// Where those stand whose tickets have `number` or a higher one.
    fn place(&self, number: u64) -> usize {
        self.queue.partition_point(|waiter| waiter.ticket.number < number)
    }
}

/// Keys come with their hash.
#[derive(Debug, Default)]
struct Hashed(u64);

impl Hasher for Hashed {
    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("only hashes are looked up")
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The waiters of one shard.
#[derive(Debug, Default)]
pub struct Waiters {
    /// By the hash of their names: a key's in different databases come together.
    keys: HashMap<u64, SmallVec<[AwaitedKey; 1]>, BuildHasherDefault<Hashed>>,
    wide: WideWaits,
}

impl Waiters {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Keys that somebody waits for.
    pub fn len(&self) -> usize {
        self.keys.values().map(SmallVec::len).sum()
    }

    /// Of these, the keys whose removal ends a wait, too.
    pub fn len_of_groups(&self) -> usize {
        self.keys.values().flatten().filter(|key| key.in_groups > 0).count()
    }

    /// Whether somebody waits for a key with this hash, in whatever database.
    #[inline]
    pub fn is_awaited(&self, hash: u64) -> bool {
        !self.is_empty() && self.keys.contains_key(&hash)
    }

    /// All who wait for a key with this hash, in any database.
    pub fn of_hash(&self, hash: u64) -> impl Iterator<Item = &Waiter> {
        self.keys.get(&hash).into_iter().flatten().flat_map(|key| &key.queue)
    }

    /// Adds a waiter; `shards` are all that its command needs.
    pub fn add(&mut self, db: u16, key: &Key<'_>, waiter: Waiter, shards: &ShardSet) {
        self.wide.add(waiter.ticket.number, shards);
        let same_hash = self.keys.entry(key.hash).or_default();
        let found = same_hash.iter().position(|other| other.db == db && *other.name == *key.bytes);
        let index = found.unwrap_or_else(|| {
            let (name, queue) = (key.bytes.into(), VecDeque::new());
            same_hash.push(AwaitedKey { db, name, queue, in_groups: 0, is_noted: false });
            same_hash.len() - 1
        });
        same_hash[index].in_groups += usize::from(waiter.kind == BlockedKind::StreamGroup);
        same_hash[index].queue.push_back(waiter);
    }

    fn find(&mut self, db: u16, key: &Key<'_>) -> Option<&mut AwaitedKey> {
        let same_hash = self.keys.get_mut(&key.hash)?;
        same_hash.iter_mut().find(|other| other.db == db && *other.name == *key.bytes)
    }

    /// The first waiter behind the ticket of number `after` whose wait may end now that the key holds a value of
    /// `kind`, or nothing.
    pub fn next(
        &mut self,
        db: u16,
        key: &Key<'_>,
        after: Option<u64>,
        kind: Option<ObjType>,
    ) -> Option<Waiter> {
        let key = self.find(db, key)?;
        let first = after.map_or(0, |number| key.place(number + 1));
        let mut rest = key.queue.range(first..);
        rest.find(|waiter| waiter.kind.is_served_by(kind) && !waiter.ticket.is_over()).cloned()
    }

    /// Notes that a key was changed and now holds a value of `kind`, or nothing. `true`: somebody may be served,
    /// and it was not noted before.
    pub(super) fn note_change(&mut self, db: u16, key: &Key<'_>, kind: Option<ObjType>) -> bool {
        let Some(key) = self.find(db, key) else { return false };
        let holds_elements = kind.is_some_and(|kind| kind != ObjType::String);
        (holds_elements || key.in_groups > 0) && !std::mem::replace(&mut key.is_noted, true)
    }

    /// Who waits for the key is served now: the next change is to be noted again.
    pub fn forget_change(&mut self, db: u16, key: &Key<'_>) {
        if let Some(key) = self.find(db, key) {
            key.is_noted = false;
        }
    }

    /// Forgets one client's wait for a key.
    pub fn remove(&mut self, db: u16, key: &Key<'_>, ticket: &Ticket) {
        self.wide.remove(ticket.number);
        let Some(found) = self.find(db, key) else { return };
        let place = found.place(ticket.number)..found.place(ticket.number + 1);
        let gone = found.queue.drain(place);
        found.in_groups -= gone.filter(|waiter| waiter.kind == BlockedKind::StreamGroup).count();
        if !found.queue.is_empty() {
            return;
        }
        if let Some(same_hash) = self.keys.get_mut(&key.hash) {
            same_hash.retain(|other| !other.queue.is_empty());
            if same_hash.is_empty() {
                self.keys.remove(&key.hash);
            }
        }
    }

    /// Adds the shards that serving this shard's waiters may take.
    pub fn widen(&self, set: &mut ShardSet) {
        set.insert_all(&self.wide.shards);
    }

    /// All keys of `db` that somebody waits for.
    pub(super) fn keys_of(&self, db: u16) -> Vec<Box<[u8]>> {
        let keys = self.keys.values().flatten().filter(|key| key.db == db);
        keys.map(|key| key.name.clone()).collect()
    }
}

/// Waits whose commands need other shards too. Whoever is to serve somebody takes the shards of them
/// all, so these are kept together.
#[derive(Debug, Default)]
struct WideWaits {
    waits: HashMap<u64, ShardSet>,
    /// Those of all `waits`, and maybe of some that ended.
    shards: ShardSet,
    /// Waits that ended since `shards` was exact.
    ended: usize,
}

impl WideWaits {
    fn add(&mut self, number: u64, shards: &ShardSet) {
        if shards.iter().nth(1).is_some() {
            self.waits.insert(number, *shards);
            self.shards.insert_all(shards);
        }
    }

    /// Adding up what is left costs no more than the removals since it was last done.
    fn remove(&mut self, number: u64) {
        if self.waits.remove(&number).is_none() {
            return;
        }
        self.ended += 1;
        if self.ended >= self.waits.len() {
            self.ended = 0;
            self.shards = ShardSet::EMPTY;
            self.waits.values().for_each(|shards| self.shards.insert_all(shards));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard_set(shards: impl IntoIterator<Item = usize>) -> ShardSet {
        let mut set = ShardSet::default();
        shards.into_iter().for_each(|shard| set.insert(shard));
        set
    }

    /// A wait for these keys in database 0, whose command needs these shards.
    fn wait(waiters: &mut Waiters, number: u64, keys: &[&str], shards: &ShardSet) -> Arc<Ticket> {
        let ticket = Arc::new(Ticket::new(number));
        for key in keys {
            let (ticket, call) = (ticket.clone(), Arc::new(()));
            let waiter = Waiter { ticket, kind: BlockedKind::List, call };
            waiters.add(0, &Key::new(key.as_bytes()), waiter, shards);
        }
        ticket
    }

    fn next(waiters: &mut Waiters, after: Option<u64>) -> Option<u64> {
        let found = waiters.next(0, &Key::new(b"k"), after, Some(ObjType::List));
        found.map(|waiter| waiter.ticket.number)
    }

    /// The place of the one who was tried last was once counted from the head, so that somebody was
    /// passed over when others left meanwhile.
    #[test]
    fn who_leaves_a_queue_takes_nobody_along() {
        let mut waiters = Waiters::default();
        let tickets: Vec<_> =
            (0..5).map(|n| wait(&mut waiters, n, &["k"], &ShardSet::EMPTY)).collect();
        assert_eq!(next(&mut waiters, None), Some(0));
        tickets[2].end();
        for ticket in &tickets[..2] {
            ticket.end();
            waiters.remove(0, &Key::new(b"k"), ticket);
        }
        assert_eq!(next(&mut waiters, Some(0)), Some(3));
        assert_eq!(next(&mut waiters, Some(3)), Some(4));
        assert_eq!(next(&mut waiters, Some(4)), None);
    }

    #[test]
    fn only_whoever_waits_for_what_a_key_holds_is_next() {
        let mut waiters = Waiters::default();
        wait(&mut waiters, 0, &["k"], &ShardSet::EMPTY);
        let key = Key::new(b"k");
        assert!(waiters.next(0, &key, None, Some(ObjType::Zset)).is_none());
        assert!(waiters.next(1, &key, None, Some(ObjType::List)).is_none());
        assert!(waiters.next(0, &key, None, Some(ObjType::List)).is_some());
    }

    #[test]
    fn only_who_reads_as_a_group_is_told_that_a_key_went() {
        let mut waiters = Waiters::default();
        let key = Key::new(b"k");
        wait(&mut waiters, 0, &["k"], &ShardSet::EMPTY);
        assert!(!waiters.note_change(0, &key, None));
        let ticket = Arc::new(Ticket::new(1));
        let (kind, call) = (BlockedKind::StreamGroup, Arc::new(()));
        let waiter = Waiter { ticket: ticket.clone(), kind, call };
        waiters.add(0, &key, waiter, &ShardSet::EMPTY);
        assert!(waiters.note_change(0, &key, None));
        assert_eq!(waiters.next(0, &key, None, None).map(|waiter| waiter.kind), Some(kind));
        waiters.forget_change(0, &key);
        waiters.remove(0, &key, &ticket);
        assert!(!waiters.note_change(0, &key, Some(ObjType::String)));
    }

    #[test]
    fn a_key_is_noted_once_until_its_waiters_are_served() {
        let mut waiters = Waiters::default();
        let key = Key::new(b"k");
        let list = Some(ObjType::List);
        assert!(!waiters.note_change(0, &key, list), "nobody waits");
        let ticket = wait(&mut waiters, 0, &["k", "k", "l"], &ShardSet::EMPTY);
        assert_eq!([(); 2].map(|()| waiters.note_change(0, &key, list)), [true, false]);
        assert!(!waiters.note_change(1, &key, list), "nobody waits in that database");
        waiters.forget_change(0, &key);
        assert!(waiters.note_change(0, &key, list));
        waiters.remove(0, &key, &ticket);
        assert!(!waiters.note_change(0, &key, list) && !waiters.is_awaited(key.hash));
        assert_eq!(waiters.len(), 1);
    }

    /// Whoever takes locks for others adds one set to his own, however many wait. What it still holds of
    /// waits that ended goes when these are as many as are left.
    #[test]
    fn the_shards_of_all_waits_are_one_set() {
        let mut waiters = Waiters::default();
        let keys: Vec<String> = (0..100).map(|n| n.to_string()).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let tickets: Vec<_> =
            (1..=4).map(|n| wait(&mut waiters, n, &keys, &shard_set([0, n as usize]))).collect();
        wait(&mut waiters, 5, &keys, &shard_set([9]));
        assert_eq!((waiters.len(), waiters.wide.waits.len()), (100, 4));
        let mut after_each = Vec::new();
        for ticket in &tickets {
            let mut set = ShardSet::default();
            waiters.widen(&mut set);
            after_each.push(set.iter().collect::<Vec<_>>());
            keys.iter().for_each(|key| waiters.remove(0, &Key::new(key.as_bytes()), ticket));
        }
        assert_eq!(after_each, [&[0, 1, 2, 3, 4][..], &[0, 1, 2, 3, 4], &[0, 3, 4], &[0, 4]]);
        assert!(waiters.wide.shards.is_empty());
    }
}
