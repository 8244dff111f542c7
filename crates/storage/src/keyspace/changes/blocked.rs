//! Clients that are blocked on keys by `BLPOP` and similar commands.
//!
//! A waiter is registered in the shard of each of its keys. The worker that changes a key serves
//! the matching waiters in FIFO order, before it releases the latches of the command. A waiter can
//! time out or disconnect concurrently on its own worker. Its [`BlockHandle`] resolves that race.

use std::any::Any;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

use smallvec::SmallVec;
use tsubame_base::shard::{BlockHandle, ShardSet};
use tsubame_base::sys::Buffer;

use crate::key::{Key, KeyId};
use crate::object::obj::ObjType;

/// The value type that a blocked client waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockedKind {
    List,
    Zset,
    Stream,
    /// Any change, including a deletion. It ends the wait of `XREADGROUP` and `TS.READ`.
    AnyChange,
    /// Not blocked on a key, as with `WAIT`.
    None,
}

impl BlockedKind {
    /// Returns `true` if the wait may end now that the key has type `kind` (`None` if the key does
    /// not exist).
    pub fn is_served_by(self, kind: Option<ObjType>) -> bool {
        match self {
            Self::List => kind == Some(ObjType::List),
            Self::Zset => kind == Some(ObjType::Zset),
            Self::Stream => kind == Some(ObjType::Stream),
            Self::AnyChange => true,
            Self::None => false,
        }
    }
}

/// The keys of a blocked command, including those that it is not blocked on.
#[derive(Debug, Clone)]
pub struct KeySet {
    pub keys: Arc<[KeyId]>,
    /// Independent of the order of the keys, because job queues shuffle them.
    pub hash: u64,
}

/// A blocked client. The queues of all its keys share it.
#[derive(Debug)]
pub struct Waiter {
    pub handle: Arc<BlockHandle>,
    pub kind: BlockedKind,
    /// All keys of its command, if there are several.
    key_set: Option<KeySet>,
    /// All shards that its command needs, if there are several.
    shards: Option<Box<ShardSet>>,
    /// The state that `dispatch` needs to run the command again. It is opaque to this module.
    pub call: Arc<dyn Any + Send + Sync>,
}

impl Waiter {
    /// `keys` and `shards` are all those that the command needs.
    pub fn new(
        handle: Arc<BlockHandle>,
        kind: BlockedKind,
        keys: &Arc<[KeyId]>,
        shards: &ShardSet,
        call: Arc<dyn Any + Send + Sync>,
    ) -> Arc<Self> {
        let shards = shards.iter().nth(1).map(|_| Box::new(*shards));
        let hash = keys.iter().fold(0, |sum, key| key.hash.wrapping_add(sum));
        let key_set = (keys.len() > 1).then(|| KeySet { keys: keys.clone(), hash });
        Arc::new(Self { handle, kind, key_set, shards, call })
    }
}

/// A key with at least one blocked client.
#[derive(Debug, Default)]
struct BlockingKey {
    db: u16,
    name: Box<[u8]>,
    /// Waiters in arrival order, which is also the order of their sequence numbers.
    queue: VecDeque<Arc<Waiter>>,
    /// The distinct key sets of the waiters, by hash, and the number of waiters with each.
    key_sets: HashMap<u64, (KeySet, usize), BuildHasherDefault<IdentityHasher>>,
    /// Number of waiters that a deletion of the key wakes.
    deletion_waiters: usize,
    /// The key has changed and is queued for serving its waiters.
    is_ready: bool,
}

impl BlockingKey {
    /// Returns the index of the first waiter whose sequence number is at least `number`.
    fn position(&self, number: u64) -> usize {
        self.queue.partition_point(|waiter| waiter.handle.number < number)
    }
}

/// A pass-through hasher for map keys that are already hashes.
#[derive(Debug, Default)]
pub(crate) struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("only u64 hashes are used as keys")
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The blocked clients of one shard.
#[derive(Debug, Default)]
pub struct Waiters {
    /// Indexed by key hash. Keys with the same name in different databases share an entry.
    keys: HashMap<u64, SmallVec<[BlockingKey; 1]>, BuildHasherDefault<IdentityHasher>>,
    cross_shard: CrossShardWaits,
}

impl Waiters {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the number of keys with blocked clients.
    pub fn len(&self) -> usize {
        self.keys.values().map(SmallVec::len).sum()
    }

    /// Returns the number of keys whose deletion would unblock a client.
    pub fn deletion_key_count(&self) -> usize {
        self.keys.values().flatten().filter(|key| key.deletion_waiters > 0).count()
    }

    /// Returns `true` if a client is blocked on a key with this hash in any database.
    #[inline]
    pub fn has_waiters(&self, hash: u64) -> bool {
        !self.is_empty() && self.keys.contains_key(&hash)
    }

    /// Returns the clients that are blocked on a key with this hash in any database.
    pub fn for_hash(&self, hash: u64) -> impl Iterator<Item = &Waiter> {
        let waiters = self.keys.get(&hash).into_iter().flatten().flat_map(|key| &key.queue);
        waiters.map(Arc::as_ref).filter(|waiter| !waiter.handle.has_ended())
    }

    /// Returns the keys of those clients that have several. Each set occurs once per database.
    pub fn key_sets(&self, hash: u64) -> impl Iterator<Item = &KeySet> {
        let keys = self.keys.get(&hash).into_iter().flatten();
        keys.flat_map(|key| key.key_sets.values().map(|(set, _)| set))
    }

    /// Appends a waiter to the queue of a key.
    pub fn add(&mut self, db: u16, key: &Key<'_>, waiter: Arc<Waiter>) {
        self.cross_shard.add(&waiter);
        let same_hash = self.keys.entry(key.hash).or_default();
        let found = same_hash.iter().position(|other| other.db == db && *other.name == *key.bytes);
        let index = found.unwrap_or_else(|| {
            same_hash.push(BlockingKey { db, name: key.bytes.into(), ..BlockingKey::default() });
            same_hash.len() - 1
        });
        let key = &mut same_hash[index];
        if let Some(set) = &waiter.key_set {
            key.key_sets.entry(set.hash).or_insert_with(|| (set.clone(), 0)).1 += 1;
        }
        key.deletion_waiters += usize::from(waiter.kind == BlockedKind::AnyChange);
        key.queue.push_back(waiter);
    }

    fn find(&mut self, db: u16, key: &Key<'_>) -> Option<&mut BlockingKey> {
        let same_hash = self.keys.get_mut(&key.hash)?;
        same_hash.iter_mut().find(|other| other.db == db && *other.name == *key.bytes)
    }

    /// Returns the first active waiter after sequence number `after` that a value of type `kind`
    /// can serve. `kind` is `None` if the key does not exist.
    pub fn next(
        &mut self,
        db: u16,
        key: &Key<'_>,
        after: Option<u64>,
        kind: Option<ObjType>,
    ) -> Option<Arc<Waiter>> {
        let key = self.find(db, key).filter(|key| kind.is_some() || key.deletion_waiters > 0)?;
        let first = after.map_or(0, |number| key.position(number + 1));
        let mut rest = key.queue.range(first..);
        rest.find(|waiter| waiter.kind.is_served_by(kind) && !waiter.handle.has_ended()).cloned()
    }

    /// Marks a key as ready after a change that left it with type `kind` (`None` if deleted).
    /// Returns `true` if a waiter may be served and the key was not already marked.
    pub(crate) fn mark_ready(&mut self, db: u16, key: &Key<'_>, kind: Option<ObjType>) -> bool {
        let Some(key) = self.find(db, key) else { return false };
        let is_collection = kind.is_some_and(|kind| kind != ObjType::String);
        (is_collection || key.deletion_waiters > 0) && !std::mem::replace(&mut key.is_ready, true)
    }

    /// Clears the ready mark, so that the next change queues the key again.
    pub fn clear_ready(&mut self, db: u16, key: &Key<'_>) {
        if let Some(key) = self.find(db, key) {
            key.is_ready = false;
        }
    }

    /// Removes a client from the queue of a key.
    pub fn remove(&mut self, db: u16, key: &Key<'_>, handle: &BlockHandle) {
        let Some(same_hash) = self.keys.get_mut(&key.hash) else { return };
        let Some(found) = same_hash.iter_mut().find(|it| it.db == db && *it.name == *key.bytes)
        else {
            return;
        };
        let range = found.position(handle.number)..found.position(handle.number + 1);
        for waiter in found.queue.drain(range) {
            found.deletion_waiters -= usize::from(waiter.kind == BlockedKind::AnyChange);
            self.cross_shard.remove(&waiter);
            if let Some(set) = &waiter.key_set
                && let Entry::Occupied(mut entry) = found.key_sets.entry(set.hash)
            {
                entry.get_mut().1 -= 1;
                if entry.get().1 == 0 {
                    entry.remove();
                }
            }
        }
        if found.queue.is_empty() {
            same_hash.retain(|other| !other.queue.is_empty());
            if same_hash.is_empty() {
                self.keys.remove(&key.hash);
                self.keys.shrink_if_sparse();
            } else if same_hash.len() <= same_hash.capacity() / 4 {
                same_hash.shrink_to_fit();
            }
        } else {
            found.queue.shrink_if_sparse();
            found.key_sets.shrink_if_sparse();
        }
        self.cross_shard.refresh(self.keys.values().flatten().flat_map(|key| &key.queue));
    }

    /// Adds the shards that may be needed to serve the waiters of this shard.
    pub fn extend_lock_set(&self, set: &mut ShardSet) {
        self.cross_shard.shards.iter().for_each(|shards| set.insert_all(shards));
    }

    /// Returns the keys that have blocked clients, in the databases that `is_selected` accepts.
    pub(crate) fn keys_in_dbs(&self, is_selected: impl Fn(u16) -> bool) -> Vec<(u16, Box<[u8]>)> {
        let keys = self.keys.values().flatten().filter(|key| is_selected(key.db));
        keys.map(|key| (key.db, key.name.clone())).collect()
    }
}

/// Blocked commands that need more than one shard. A worker latches the union of their shards
/// before it serves a waiter, so that union is cached here.
#[derive(Debug, Default)]
struct CrossShardWaits {
    /// The union of their shards. It may still include shards of removed waits. Most shards never
    /// need one.
    shards: Option<Box<ShardSet>>,
    /// Number of entries in all queues of the shard.
    entries: usize,
    /// Number of those that need more than one shard.
    count: usize,
    /// Number of such entries removed since `shards` was last recomputed.
    removed: usize,
}

impl CrossShardWaits {
    fn add(&mut self, waiter: &Waiter) {
        self.entries += 1;
        if let Some(shards) = &waiter.shards {
            self.count += 1;
            self.shards.get_or_insert_default().insert_all(shards);
        }
    }

    fn remove(&mut self, waiter: &Waiter) {
        self.entries -= 1;
        if waiter.shards.is_some() {
            self.count -= 1;
            self.removed += 1;
        }
    }

    /// Recomputes the union from all entries, if that has an amortized constant cost per removal.
    fn refresh<'a>(&mut self, entries: impl Iterator<Item = &'a Arc<Waiter>>) {
        if self.removed > 0 && (self.count == 0 || self.removed >= self.entries) {
            (self.removed, self.shards) = (0, None);
            let sets = entries.filter_map(|waiter| waiter.shards.as_deref()).take(self.count);
            sets.for_each(|shards| self.shards.get_or_insert_default().insert_all(shards));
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

    /// Registers a waiter on `keys` in database 0, for a command that needs `shards`.
    fn wait(
        waiters: &mut Waiters,
        number: u64,
        keys: &[&str],
        shards: &ShardSet,
    ) -> Arc<BlockHandle> {
        let handle = Arc::new(BlockHandle::new(number));
        let ids = keys.iter().map(|key| Key::new(key.as_bytes()).id()).collect();
        let waiter = Waiter::new(handle.clone(), BlockedKind::List, &ids, shards, Arc::new(()));
        for key in keys {
            waiters.add(0, &Key::new(key.as_bytes()), waiter.clone());
        }
        handle
    }

    fn next(waiters: &mut Waiters, after: Option<u64>) -> Option<u64> {
        let found = waiters.next(0, &Key::new(b"k"), after, Some(ObjType::List));
        found.map(|waiter| waiter.handle.number)
    }

    /// Regression test: the position of the last waiter tried was an index from the head of the
    /// queue, so removals made the iteration skip a waiter.
    #[test]
    fn removing_waiters_does_not_skip_others() {
        let mut waiters = Waiters::default();
        let handles: Vec<_> =
            (0..5).map(|n| wait(&mut waiters, n, &["k"], &ShardSet::EMPTY)).collect();
        assert_eq!(next(&mut waiters, None), Some(0));
        handles[2].cancel();
        for handle in &handles[..2] {
            handle.cancel();
            waiters.remove(0, &Key::new(b"k"), handle);
        }
        assert_eq!(next(&mut waiters, Some(0)), Some(3));
        assert_eq!(next(&mut waiters, Some(3)), Some(4));
        assert_eq!(next(&mut waiters, Some(4)), None);
    }

    #[test]
    fn next_matches_database_and_value_type() {
        let mut waiters = Waiters::default();
        wait(&mut waiters, 0, &["k"], &ShardSet::EMPTY);
        let key = Key::new(b"k");
        assert!(waiters.next(0, &key, None, Some(ObjType::Zset)).is_none());
        assert!(waiters.next(1, &key, None, Some(ObjType::List)).is_none());
        assert!(waiters.next(0, &key, None, Some(ObjType::List)).is_some());
    }

    #[test]
    fn deletion_wakes_only_consumer_group_readers() {
        let mut waiters = Waiters::default();
        let key = Key::new(b"k");
        wait(&mut waiters, 0, &["k"], &ShardSet::EMPTY);
        assert!(!waiters.mark_ready(0, &key, None));
        let handle = Arc::new(BlockHandle::new(1));
        let (kind, keys, call) = (BlockedKind::AnyChange, [key.id()].into(), Arc::new(()));
        waiters.add(0, &key, Waiter::new(handle.clone(), kind, &keys, &ShardSet::EMPTY, call));
        assert!(waiters.mark_ready(0, &key, None));
        assert_eq!(waiters.next(0, &key, None, None).map(|waiter| waiter.kind), Some(kind));
        waiters.clear_ready(0, &key);
        waiters.remove(0, &key, &handle);
        assert!(!waiters.mark_ready(0, &key, Some(ObjType::String)));
    }

    #[test]
    fn key_is_marked_ready_once_until_served() {
        let mut waiters = Waiters::default();
        let key = Key::new(b"k");
        let list = Some(ObjType::List);
        assert!(!waiters.mark_ready(0, &key, list), "no client is blocked");
        let handle = wait(&mut waiters, 0, &["k", "k", "l"], &ShardSet::EMPTY);
        assert_eq!([(); 2].map(|()| waiters.mark_ready(0, &key, list)), [true, false]);
        assert!(!waiters.mark_ready(1, &key, list), "no client is blocked in that database");
        waiters.clear_ready(0, &key);
        assert!(waiters.mark_ready(0, &key, list));
        waiters.remove(0, &key, &handle);
        assert!(!waiters.mark_ready(0, &key, list) && !waiters.has_waiters(key.hash));
        assert_eq!(waiters.len(), 1);
    }

    #[test]
    fn key_set_is_listed_once_until_its_last_waiter_leaves() {
        let (mut waiters, key) = (Waiters::default(), Key::new(b"k"));
        let commands = [&["k", "a"][..], &["k", "b", "k"], &["a", "k"], &["k"]];
        let handles =
            (0..).zip(commands).map(|(n, keys)| wait(&mut waiters, n, keys, &ShardSet::EMPTY));
        let mut counts = Vec::new();
        for handle in Vec::from_iter(handles) {
            counts.push(waiters.key_sets(key.hash).count());
            waiters.remove(0, &key, &handle);
        }
        assert_eq!(counts, [2, 2, 1, 0]);
    }

    /// A writer adds one precomputed set to its own, however many clients are blocked. Shards of
    /// removed waits are dropped once there are as many removed waits as remaining ones.
    #[test]
    fn cross_shard_waits_share_one_shard_set() {
        let mut waiters = Waiters::default();
        let keys: Vec<String> = (0..100).map(|n| n.to_string()).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let handles: Vec<_> =
            (1..=4).map(|n| wait(&mut waiters, n, &keys, &shard_set([0, n as usize]))).collect();
        wait(&mut waiters, 5, &keys, &shard_set([9]));
        assert_eq!((waiters.len(), waiters.cross_shard.count), (100, 400));
        let mut after_each = Vec::new();
        for handle in &handles {
            let mut set = ShardSet::default();
            waiters.extend_lock_set(&mut set);
            after_each.push(set.iter().collect::<Vec<_>>());
            keys.iter().for_each(|key| waiters.remove(0, &Key::new(key.as_bytes()), handle));
        }
        assert_eq!(
            after_each,
            [&[0, 1, 2, 3, 4][..], &[0, 1, 2, 3, 4], &[0, 1, 2, 3, 4], &[0, 3, 4]]
        );
        assert!(waiters.cross_shard.shards.is_none());
    }
}
