//! The lock table: the owners of key locks, and the FIFO queues of the requests that wait for them.
//!
//! Long work owns its keys. Short work owns nothing, and appears here only while it waits. Requests
//! are numbered by age, and every queue is in that order. A waiting request is woken when nothing
//! blocks it:
//!
//! | Request | Is blocked by |
//! | --- | --- |
//! | Short, on keys | An owner or an older long waiter of one of its keys |
//! | Long, on keys | An owner or an older waiter of one of its keys; an older keyspace waiter |
//! | On the keyspace | An owner that conflicts with its access; an older woken request |
//!
//! A request waits only for owners and for older requests, and an owner never waits. There is
//! therefore no deadlock. Long work never overtakes, so no request starves.
//!
//! This module knows keys only by their hashes. See `docs/internals/concurrency.md`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use super::sync::{AtomicU64, AtomicUsize, Mutex, Ordering, with_lock};

/// The capacity that the map of keys may retain.
const RETAINED_KEYS: usize = 128;

/// A short request that has been woken this often without being able to run is treated as long.
/// This bounds the wake-ups of requests that turn out to be long only when they run.
const FUTILE_WAKEUPS_MAX: u8 = 2;

/// Identifies a request. A lower number is an older request. Never 0.
pub type RequestId = u64;

/// Called when a waiting request should be retried. It must not use the lock table.
pub type LockWaker = Arc<dyn Fn() + Send + Sync>;

/// What an owner does with its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnerKind {
    /// A transaction that has not written. Its values may be detached from their shards.
    Reader,
    /// A transaction with uncommitted writes.
    Writer,
    /// `MIGRATE`, which leaves the values in place and unchanged until it ends.
    Migration,
}

impl OwnerKind {
    const COUNT_BITS: u32 = 21;

    /// Returns what one owner adds to `LockTable::owner_counts`.
    #[inline]
    fn unit(self) -> u64 {
        1 << (self as u32 * Self::COUNT_BITS)
    }

    #[inline]
    fn mask(self) -> u64 {
        (self.unit() << Self::COUNT_BITS) - self.unit()
    }
}

/// What a keyspace-wide operation needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyspaceAccess {
    /// The committed key names and counts, as for `DBSIZE`.
    Names,
    /// The committed values, with no transaction in progress, as for a snapshot.
    Values,
    /// Permission to change any key, as for `FLUSHALL`.
    Exclusive,
    /// The keys that are not locked. This never waits for an owner.
    Unlocked,
}

impl KeyspaceAccess {
    /// The kinds that can wait.
    const ALL: [Self; 3] = [Self::Names, Self::Values, Self::Exclusive];

    fn conflicting_owners(self) -> &'static [OwnerKind] {
        match self {
            Self::Unlocked => &[],
            Self::Names => &[OwnerKind::Writer],
            Self::Values => &[OwnerKind::Writer, OwnerKind::Reader],
            Self::Exclusive => &[OwnerKind::Writer, OwnerKind::Reader, OwnerKind::Migration],
        }
    }
}

/// What a request waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockTarget {
    /// The keys with these hashes. A long request is going to own them.
    Keys {
        hashes: Vec<u64>,
        is_long: bool,
    },
    Keyspace(KeyspaceAccess),
}

/// The key locks of a server. Commands that do not wait and are not long never take its mutex.
#[derive(Default)]
pub struct LockTable {
    queues: Mutex<Queues>,
    last_id: AtomicU64,
    /// The number of owners of each kind. They share one word, so that a reader cannot miss an owner
    /// that changes its kind. Like `waiter_count`, it changes only under the mutex.
    owner_counts: AtomicU64,
    waiter_count: AtomicUsize,
}

/// A position in the lock table. Dropping it releases its locks and leaves its queues.
pub struct LockRequest {
    table: Arc<LockTable>,
    id: RequestId,
    /// Set while the request is an owner, possibly of no keys.
    kind: Option<OwnerKind>,
    owned: Vec<u64>,
    futile_wakeups: u8,
}

#[derive(Default)]
struct Queues {
    keys: HashMap<u64, KeyQueue>,
    waiters: BTreeMap<RequestId, (LockTarget, LockWaker)>,
    /// Indexed by [`KeyspaceAccess`].
    keyspace_waiters: [BTreeSet<RequestId>; 3],
    /// Waiters that have been woken. They keep their positions until they finish or wait again.
    woken: BTreeSet<RequestId>,
    /// Waiters that the current change may have unblocked.
    candidates: Vec<RequestId>,
}

#[derive(Default)]
struct KeyQueue {
    owner: Option<RequestId>,
    waiters: BTreeSet<RequestId>,
    /// The long requests among `waiters`.
    long_waiters: BTreeSet<RequestId>,
}

impl LockTable {
    /// Creates a request that is younger than all existing ones.
    pub fn request(self: &Arc<Self>) -> LockRequest {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        LockRequest { table: self.clone(), id, kind: None, owned: Vec::new(), futile_wakeups: 0 }
    }

    /// Returns `true` if an owner conflicts with `access`. Ownership is acquired under latches, so
    /// a `false` result is reliable for the shards that the caller holds.
    #[inline]
    pub fn conflicts_with(&self, access: KeyspaceAccess) -> bool {
        let counts = self.owner_counts.load(Ordering::Acquire);
        access.conflicting_owners().iter().any(|kind| counts & kind.mask() != 0)
    }

    #[inline]
    pub fn has_owners(&self) -> bool {
        self.conflicts_with(KeyspaceAccess::Exclusive)
    }

    #[inline]
    pub fn has_waiters(&self) -> bool {
        self.waiter_count.load(Ordering::Relaxed) > 0
    }

    /// Calls the waker of every waiter, so that it can give up. Positions are unchanged.
    pub fn interrupt_waiters(&self) {
        let wakers: Vec<LockWaker> = with_lock(&self.queues, |queues| {
            queues.waiters.values().map(|(_, waker)| waker.clone()).collect()
        });
        wakers.iter().for_each(|waker| waker());
    }

    /// Applies a change, and then wakes the waiters that it has unblocked.
    fn update<R>(&self, change: impl FnOnce(&mut Queues) -> R) -> R {
        let (result, wakers) = with_lock(&self.queues, |queues| {
            let result = change(queues);
            self.waiter_count.store(queues.waiters.len(), Ordering::Relaxed);
            let mut wakers = Vec::new();
            for id in std::mem::take(&mut queues.candidates) {
                wakers.extend(self.wake_if_unblocked(queues, id));
            }
            // A woken request blocks all younger keyspace waiters, so at most one is woken.
            let allowed = KeyspaceAccess::ALL.into_iter().filter(|it| !self.conflicts_with(*it));
            if let Some(&id) =
                allowed.filter_map(|it| queues.keyspace_waiters[it as usize].first()).min()
            {
                wakers.extend(self.wake_if_unblocked(queues, id));
            }
            if queues.keys.capacity() > RETAINED_KEYS.max(4 * queues.keys.len()) {
                queues.keys.shrink_to(2 * queues.keys.len());
            }
            (result, wakers)
        });
        wakers.iter().for_each(|waker| waker());
        result
    }

    fn wake_if_unblocked(&self, queues: &mut Queues, id: RequestId) -> Option<LockWaker> {
        let (target, waker) = queues.waiters.get(&id)?;
        if queues.woken.contains(&id) || self.is_blocked(queues, id, target) {
            return None;
        }
        let waker = waker.clone();
        queues.woken.insert(id);
        Some(waker)
    }

    fn is_blocked(&self, queues: &Queues, id: RequestId, target: &LockTarget) -> bool {
        match target {
            LockTarget::Keyspace(access) => {
                self.conflicts_with(*access) || has_older(&queues.woken, id)
            }
            LockTarget::Keys { hashes, is_long } => {
                *is_long && queues.oldest_keyspace_waiter() < id
                    || queues.is_any_key_blocked(id, hashes, *is_long)
            }
        }
    }

    fn count_owner(&self, before: Option<OwnerKind>, after: Option<OwnerKind>) {
        let [before, after] = [before, after].map(|kind| kind.map_or(0, OwnerKind::unit));
        self.owner_counts.fetch_add(after.wrapping_sub(before), Ordering::Release);
    }
}

impl LockRequest {
    pub fn id(&self) -> RequestId {
        self.id
    }

    /// Returns `None` unless the request is an owner.
    pub fn owner_kind(&self) -> Option<OwnerKind> {
        self.kind
    }

    /// Queues the request, at the position of its age. `waker` is called when nothing blocks it,
    /// which may be at once. The request must not be an owner.
    pub fn wait(&mut self, mut target: LockTarget, waker: LockWaker) {
        assert!(self.kind.is_none(), "an owner must not wait");
        let Self { table, id, futile_wakeups, .. } = self;
        table.update(|queues| {
            let was_woken = queues.woken.contains(id);
            *futile_wakeups = futile_wakeups.saturating_add(was_woken.into());
            if let LockTarget::Keys { is_long, .. } = &mut target {
                *is_long |= *futile_wakeups >= FUTILE_WAKEUPS_MAX;
            }
            if was_woken || queues.waiters.get(id).is_none_or(|(old, _)| *old != target) {
                queues.dequeue(*id);
                queues.enqueue(*id, target, waker);
            }
        });
    }

    /// Returns `true` if nothing blocks this request from `target`.
    pub fn is_next_for(&self, target: &LockTarget) -> bool {
        with_lock(&self.table.queues, |queues| !self.table.is_blocked(queues, self.id, target))
    }

    /// Makes the request the owner of more keys, and takes it out of its queues. Returns `false`,
    /// and changes nothing, if it would overtake an older request or a key has another owner.
    pub fn try_acquire(&mut self, hashes: &[u64], kind: OwnerKind) -> bool {
        let Self { table, id, .. } = self;
        let (table, id) = (table.clone(), *id);
        table.update(|queues| {
            // A keyspace waiter is waiting for an existing owner, so it cannot block that owner.
            let is_blocked = self.kind.is_none() && queues.oldest_keyspace_waiter() < id
                || queues.is_any_key_blocked(id, hashes, true);
            if !is_blocked {
                self.take_ownership(queues, hashes, kind);
            }
            !is_blocked
        })
    }

    /// Like [`LockRequest::try_acquire`], but ignores waiters. For work that started before they
    /// arrived and cannot roll back.
    ///
    /// # Panics
    /// If a key has another owner.
    pub fn acquire(&mut self, hashes: &[u64], kind: OwnerKind) {
        self.table.clone().update(|queues| self.take_ownership(queues, hashes, kind));
    }

    /// Releases all keys and leaves all queues. The request keeps its age.
    pub fn release(&mut self) {
        let Self { table, id, kind, owned, .. } = self;
        table.update(|queues| {
            queues.dequeue(*id);
            table.count_owner(kind.take(), None);
            for hash in owned.drain(..) {
                queues.change_key(hash, true, |queue| queue.owner = None);
            }
        });
    }

    fn take_ownership(&mut self, queues: &mut Queues, hashes: &[u64], kind: OwnerKind) {
        for &hash in hashes {
            match queues.keys.entry(hash).or_default().owner.replace(self.id) {
                None => self.owned.push(hash),
                Some(owner) => assert_eq!(owner, self.id, "a key has two owners"),
            }
        }
        queues.dequeue(self.id);
        self.table.count_owner(self.kind.replace(kind), Some(kind));
    }
}

impl Drop for LockRequest {
    fn drop(&mut self) {
        self.release();
    }
}

impl fmt::Debug for LockRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LockRequest({}, {:?})", self.id, self.kind)
    }
}

impl Queues {
    /// Returns `RequestId::MAX` if there is none.
    fn oldest_keyspace_waiter(&self) -> RequestId {
        *self.keyspace_waiters.iter().filter_map(BTreeSet::first).min().unwrap_or(&RequestId::MAX)
    }

    fn is_any_key_blocked(&self, id: RequestId, hashes: &[u64], is_long: bool) -> bool {
        hashes.iter().filter_map(|hash| self.keys.get(hash)).any(|queue| match queue.owner {
            Some(owner) => owner != id,
            None => has_older(if is_long { &queue.waiters } else { &queue.long_waiters }, id),
        })
    }

    fn enqueue(&mut self, id: RequestId, target: LockTarget, waker: LockWaker) {
        match &target {
            LockTarget::Keyspace(access) => _ = self.keyspace_waiters[*access as usize].insert(id),
            LockTarget::Keys { hashes, is_long } => {
                for hash in hashes {
                    let queue = self.keys.entry(*hash).or_default();
                    queue.waiters.insert(id);
                    queue.long_waiters.extend(is_long.then_some(id));
                }
                self.candidates.push(id);
            }
        }
        self.waiters.insert(id, (target, waker));
    }

    fn dequeue(&mut self, id: RequestId) {
        let Some((target, _)) = self.waiters.remove(&id) else { return };
        self.woken.remove(&id);
        let LockTarget::Keys { hashes, is_long } = target else {
            self.keyspace_waiters.iter_mut().for_each(|waiters| _ = waiters.remove(&id));
            let end = self.oldest_keyspace_waiter().max(id);
            return self.candidates.extend(self.waiters.range(id..end).map(|(id, _)| id));
        };
        for hash in hashes {
            self.change_key(hash, is_long, |queue| {
                queue.waiters.remove(&id);
                queue.long_waiters.remove(&id);
            });
        }
    }

    /// Removes a request from a key with `change`, and records the waiters that it may have
    /// blocked.
    fn change_key(&mut self, hash: u64, was_long: bool, change: impl FnOnce(&mut KeyQueue)) {
        let Some(queue) = self.keys.get_mut(&hash) else { return };
        change(queue);
        if queue.owner.is_some() {
            return;
        }
        let Some(&first) = queue.waiters.first() else { return drop(self.keys.remove(&hash)) };
        // A short waiter blocks only long ones, which must be first in the queue to run.
        let last = if was_long { *queue.long_waiters.first().unwrap_or(&u64::MAX) } else { first };
        self.candidates.extend(queue.waiters.range(..=last));
    }
}

fn has_older(requests: &BTreeSet<RequestId>, id: RequestId) -> bool {
    requests.first().is_some_and(|oldest| *oldest < id)
}

#[cfg(all(test, not(loom)))]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A request that counts its wake-ups.
    struct Client {
        request: LockRequest,
        wakeups: Arc<AtomicUsize>,
    }

    impl Client {
        fn waiting(table: &Arc<LockTable>, target: LockTarget) -> Self {
            let mut this = Self { request: table.request(), wakeups: Arc::default() };
            this.wait(target);
            this
        }

        fn wait(&mut self, target: LockTarget) {
            let wakeups = self.wakeups.clone();
            self.request
                .wait(target, Arc::new(move || _ = wakeups.fetch_add(1, Ordering::Relaxed)));
        }

        fn take_wakeups(&self) -> usize {
            self.wakeups.swap(0, Ordering::Relaxed)
        }
    }

    fn keys(hashes: &[u64], is_long: bool) -> LockTarget {
        LockTarget::Keys { hashes: hashes.to_vec(), is_long }
    }

    fn owner(table: &Arc<LockTable>, hashes: &[u64], kind: OwnerKind) -> LockRequest {
        let mut request = table.request();
        assert!(request.try_acquire(hashes, kind));
        request
    }

    #[test]
    fn release_wakes_the_short_waiters_ahead_of_the_first_long_one() {
        let table = Arc::default();
        let holder = owner(&table, &[1], OwnerKind::Writer);
        let mut clients = Vec::from(
            [false, false, true, false].map(|it| Client::waiting(&table, keys(&[1], it))),
        );
        let wakeups = |all: &[Client]| all.iter().map(Client::take_wakeups).collect::<Vec<_>>();
        drop(owner(&table, &[2], OwnerKind::Writer));
        assert_eq!(wakeups(&clients), [0, 0, 0, 0]);
        drop(holder);
        assert_eq!(wakeups(&clients), [1, 1, 0, 0]);
        clients.drain(..2);
        assert_eq!(wakeups(&clients), [1, 0]);
    }

    #[test]
    fn long_work_does_not_overtake_a_waiter_on_a_free_key() {
        let table = Arc::default();
        let mut holder = owner(&table, &[1], OwnerKind::Reader);
        let _waiter = Client::waiting(&table, keys(&[1, 2], false));
        assert!(!table.request().try_acquire(&[2], OwnerKind::Reader));
        assert!(holder.try_acquire(&[2], OwnerKind::Reader), "the holder is older");
    }

    #[test]
    fn keyspace_waiter_waits_only_for_conflicting_owners_and_holds_back_long_work() {
        let table = Arc::default();
        let _migration = owner(&table, &[1], OwnerKind::Migration);
        let _stuck = Client::waiting(&table, keys(&[1], true));
        let reader = owner(&table, &[2], OwnerKind::Reader);
        assert!(!table.conflicts_with(KeyspaceAccess::Names));
        let snapshot = Client::waiting(&table, LockTarget::Keyspace(KeyspaceAccess::Values));
        let script = Client::waiting(&table, keys(&[3], true));
        drop(reader);
        assert_eq!((snapshot.take_wakeups(), script.take_wakeups()), (1, 0));
        drop(snapshot);
        assert_eq!(script.take_wakeups(), 1);
    }

    fn target() -> impl Strategy<Value = LockTarget> {
        let access = prop::sample::select(vec![
            KeyspaceAccess::Names,
            KeyspaceAccess::Values,
            KeyspaceAccess::Exclusive,
        ]);
        prop_oneof![
            4 => (vec(0..4u64, 0..3), any::<bool>()).prop_map(|(it, is_long)| keys(&it, is_long)),
            1 => access.prop_map(LockTarget::Keyspace),
        ]
    }

    proptest! {
        /// Clients arrive, run, restart with another target and disconnect in any order. Each one
        /// moves only when it is woken, so a lost wake-up or a deadlock would leave some waiting.
        #[test]
        fn every_request_is_eventually_woken(steps in vec((0..4u8, any::<usize>(), target()), 0..60)) {
            let table: Arc<LockTable> = Arc::default();
            let mut clients: Vec<(Client, LockTarget)> = Vec::new();
            let advance = |clients: &mut Vec<(Client, LockTarget)>, at: usize| {
                let (client, target) = &mut clients[at];
                let is_owner = client.request.owner_kind().is_some();
                if !is_owner && client.take_wakeups() == 0 {
                    return false;
                }
                match target.clone() {
                    LockTarget::Keys { hashes, is_long: true } if !is_owner => {
                        if !client.request.try_acquire(&hashes, OwnerKind::Writer) {
                            client.wait(target.clone());
                        }
                    }
                    _ => drop(clients.remove(at)),
                }
                true
            };
            for (action, at, target) in steps {
                let at = at % clients.len().max(1);
                match action {
                    _ if action == 0 || clients.is_empty() => {
                        clients.push((Client::waiting(&table, target.clone()), target));
                    }
                    1 => _ = advance(&mut clients, at),
                    2 => {
                        clients[at].0.request.release();
                        clients[at].0.take_wakeups();
                        clients[at].0.wait(target.clone());
                        clients[at].1 = target;
                    }
                    _ => drop(clients.remove(at)),
                }
            }
            while (0..clients.len()).any(|at| advance(&mut clients, at)) {}
            prop_assert!(clients.is_empty(), "{} requests were never woken", clients.len());
            prop_assert!(!table.has_owners() && !table.has_waiters());
            prop_assert!(with_lock(&table.queues, |queues| queues.keys.is_empty()));
        }
    }
}

#[cfg(all(test, loom))]
mod model {
    use loom::cell::UnsafeCell;
    use loom::sync::Notify;

    use super::*;

    /// Waits for `target` until `try_run` succeeds. A lost wake-up is a deadlock, which loom
    /// reports.
    fn run(table: &Arc<LockTable>, target: LockTarget, try_run: impl Fn(&mut LockRequest) -> bool) {
        let (mut request, woken) = (table.request(), Arc::new(Notify::new()));
        while !try_run(&mut request) {
            let waker = woken.clone();
            request.wait(target.clone(), Arc::new(move || waker.notify()));
            woken.wait();
        }
    }

    struct Value(UnsafeCell<u32>);

    // SAFETY: loom checks that the key lock orders all accesses.
    unsafe impl Sync for Value {}

    fn increment(table: &Arc<LockTable>, hashes: &[u64], value: &Value) {
        run(table, LockTarget::Keys { hashes: hashes.to_vec(), is_long: true }, |request| {
            let is_owner = request.try_acquire(hashes, OwnerKind::Writer);
            if is_owner {
                // SAFETY: see `Value`.
                value.0.with_mut(|value| unsafe { *value += 1 });
            }
            is_owner
        });
    }

    #[test]
    fn owners_exclude_each_other_and_no_wakeup_is_lost() {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(2);
        model.check(|| {
            let (table, value) = (Arc::<LockTable>::default(), Arc::new(Value(UnsafeCell::new(0))));
            let threads = [[1, 2], [2, 1]].map(|hashes| {
                let (table, value) = (table.clone(), value.clone());
                loom::thread::spawn(move || increment(&table, &hashes, &value))
            });
            let target = LockTarget::Keyspace(KeyspaceAccess::Exclusive);
            run(&table, target.clone(), |request| request.is_next_for(&target));
            threads.into_iter().for_each(|thread| thread.join().expect("no panic"));
            // SAFETY: the other threads have ended.
            assert_eq!(value.0.with(|value| unsafe { *value }), 2);
        });
    }

    /// Regression test: with one counter for each kind, a command could run on a locked key.
    #[test]
    fn owner_stays_visible_while_it_starts_to_write() {
        loom::model(|| {
            let table = Arc::new(LockTable::default());
            let mut owner = table.request();
            owner.acquire(&[1], OwnerKind::Reader);
            let command = loom::thread::spawn(move || assert!(table.has_owners()));
            owner.acquire(&[], OwnerKind::Writer);
            command.join().expect("the owner is visible");
        });
    }
}
