//! The registry of all clients, by ID.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tsubame_storage::stats::StripedCounter;

use super::info::{ClientFlags, ClientInfo};
use super::port_memory::PortMemory;

/// The numbers of clients by state, and their largest buffers.
#[derive(Debug, Default)]
pub struct ClientSummary {
    /// All clients except replicas.
    pub connected: usize,
    /// Includes those whose command is postponed.
    pub blocked: usize,
    pub with_deadline: usize,
    pub tracking: usize,
    pub subscribed: usize,
    pub watching: usize,
    pub watched_keys: u64,
    pub input_bytes_max: u64,
    pub output_bytes_max: u64,
}

/// All clients in ID order, which is the order in which they connected.
#[derive(Debug)]
pub struct ClientRegistry {
    clients: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
    next_id: AtomicU64,
    count: AtomicUsize,
    /// `count`, plus the connections that are on their way to a worker. `maxclients` limits this.
    places: AtomicUsize,
    /// Total memory usage of all clients.
    memory: StripedCounter<1>,
    /// Memory usage of killed clients whose connections have not been closed yet.
    closing_bytes: AtomicU64,
    /// The memory of the admin port's clients.
    pub admin: PortMemory,
    /// The memory of the Sentinel port's clients.
    pub sentinel: PortMemory,
}

impl ClientRegistry {
    pub fn new(workers: usize) -> Self {
        Self {
            clients: Mutex::default(),
            next_id: AtomicU64::new(0),
            count: AtomicUsize::new(0),
            places: AtomicUsize::new(0),
            memory: StripedCounter::new(workers),
            closing_bytes: AtomicU64::new(0),
            admin: PortMemory::default(),
            sentinel: PortMemory::default(),
        }
    }

    /// Returns a new, unique client ID. The first is 1.
    pub fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Reserves a place for a new client, unless `max` are taken. [`ClientRegistry::add_reserved`]
    /// or [`ClientRegistry::cancel_reservation`] must follow if this returns `true`.
    pub fn try_reserve(&self, max: usize) -> bool {
        let take = |taken| (taken < max).then_some(taken + 1);
        self.places.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    /// Reserves a place for a client that `maxclients` does not limit.
    pub fn reserve(&self) {
        self.places.fetch_add(1, Ordering::Relaxed);
    }

    pub fn cancel_reservation(&self) {
        self.places.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn add(&self, info: Arc<ClientInfo>) {
        self.reserve();
        self.add_reserved(info);
    }

    pub fn add_reserved(&self, info: Arc<ClientInfo>) {
        self.clients.lock().insert(info.id, info);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Removes a client whose connection has been closed.
    pub fn remove(&self, info: &ClientInfo) {
        self.unregister(info);
        self.release_closing_bytes(info);
    }

    /// Removes a client and subtracts its memory from the total. Returns `false` if it was already
    /// removed.
    pub fn unregister(&self, info: &ClientInfo) -> bool {
        info.is_unregistered.store(true, Ordering::Release);
        self.set_memory(info, 0);
        let was_registered = self.clients.lock().remove(&info.id).is_some();
        if was_registered {
            self.places.fetch_sub(1, Ordering::Relaxed);
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        was_registered
    }

    /// Removes a killed client whose worker has yet to close the connection. Its memory counts as
    /// closing until then. Returns `false` if it was already removed.
    pub fn unregister_killed(&self, info: &ClientInfo) -> bool {
        let bytes = info.memory.load(Ordering::Relaxed);
        // Record the bytes first, because the client's worker may close it and release them at any
        // moment.
        self.closing_bytes.fetch_add(bytes, Ordering::Relaxed);
        let before = info.closing_bytes.swap(bytes, Ordering::AcqRel);
        self.closing_bytes.fetch_sub(before, Ordering::Relaxed);
        let was_registered = self.unregister(info);
        if !was_registered {
            self.release_closing_bytes(info);
        }
        was_registered
    }

    /// Records that a connection has been closed and its memory freed.
    pub fn release_closing_bytes(&self, info: &ClientInfo) {
        let bytes = info.closing_bytes.swap(0, Ordering::Acquire);
        self.closing_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns the memory that will be freed once the connections of killed clients are closed.
    pub fn closing_bytes(&self) -> u64 {
        self.closing_bytes.load(Ordering::Relaxed)
    }

    /// Sets the memory usage of a client and updates the total.
    pub fn set_memory(&self, info: &ClientInfo, bytes: u64) {
        let before = info.memory.swap(bytes, Ordering::Relaxed);
        self.memory.add([bytes as i64 - before as i64]);
        if info.relay.is_some() {
            self.admin.resize(before, bytes);
        }
    }

    /// Returns client memory as `INFO` reports it: connections of the event loops and of the admin
    /// and Sentinel ports.
    pub fn memory_with_admin(&self) -> u64 {
        let bytes = self.memory.approximate(0).max(0) as u64;
        bytes + self.admin.buffer_bytes() + self.sentinel.buffer_bytes()
    }

    /// Returns the total memory usage of all clients in bytes, for a limit that each round checks.
    pub fn memory(&self) -> u64 {
        self.memory.centralize();
        self.memory.approximate(0).max(0) as u64
    }

    /// Returns the client that uses the most memory among those that match `predicate`.
    pub fn largest(&self, predicate: impl Fn(&ClientInfo) -> bool) -> Option<Arc<ClientInfo>> {
        let clients = self.clients.lock();
        let largest = clients
            .values()
            .filter(|info| predicate(info))
            .max_by_key(|info| info.memory.load(Ordering::Relaxed));
        largest.cloned()
    }

    pub fn get(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.clients.lock().get(&id).cloned()
    }

    /// Visits each client once. Shared counters would cost every request that changes a state.
    pub fn summary(&self) -> ClientSummary {
        let (mut sum, load) =
            (ClientSummary::default(), |it: &AtomicU64| it.load(Ordering::Relaxed));
        for info in self.clients.lock().values() {
            let (flags, watched) = (info.flags(), info.watched.load(Ordering::Relaxed));
            let count = |flag| usize::from(flags.intersects(flag));
            sum.connected += 1 - count(ClientFlags::REPLICA);
            sum.blocked += count(ClientFlags::BLOCKED | ClientFlags::POSTPONED);
            sum.with_deadline += count(ClientFlags::HAS_DEADLINE);
            sum.tracking += count(ClientFlags::TRACKING);
            sum.subscribed += count(ClientFlags::PUBSUB);
            sum.watching += usize::from(watched > 0);
            sum.watched_keys += u64::from(watched);
            let input_bytes = load(&info.query_bytes) + load(&info.query_free);
            sum.input_bytes_max = sum.input_bytes_max.max(input_bytes);
            sum.output_bytes_max = sum.output_bytes_max.max(load(&info.output_bytes));
        }
        sum
    }

    /// Returns a snapshot of all clients.
    pub fn list(&self) -> Vec<Arc<ClientInfo>> {
        self.clients.lock().values().cloned().collect()
    }

    pub fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
