//! All clients of the process, by id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::admin_memory::AdminMemory;
use super::info::{ClientFlags, ClientInfo};

/// Clients in the order of their ids, which is the order in which they came.
#[derive(Debug, Default)]
pub struct Registry {
    clients: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
    next_id: AtomicU64,
    count: AtomicUsize,
    /// What all clients take together.
    memory: AtomicI64,
    /// What those take who are out, though their connections are yet to be closed.
    leaving: AtomicU64,
    /// The memory of the admin port's clients.
    pub admin: AdminMemory,
}

impl Registry {
    /// An id that no client had before; the first is 1.
    pub fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn add(&self, info: Arc<ClientInfo>) {
        self.clients.lock().insert(info.id, info);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Takes out a client whose connection is over.
    pub fn remove(&self, info: &ClientInfo) {
        self.take_out(info);
        self.part_with(info);
    }

    /// Takes a client out, and what it takes off the account. `false`: it was out already.
    pub fn take_out(&self, info: &ClientInfo) -> bool {
        info.is_gone.store(true, Ordering::Release);
        self.note_memory(info, 0);
        let was_there = self.clients.lock().remove(&info.id).is_some();
        if was_there {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        was_there
    }

    /// Takes a client out whose connection is another core's, which has yet to close it. `false`: it was out already.
    pub fn dismiss(&self, info: &ClientInfo) -> bool {
        let bytes = info.memory.load(Ordering::Relaxed);
        // First, since its core may be about to close it, and parts with it then.
        self.leaving.fetch_add(bytes, Ordering::Relaxed);
        let before = info.leaving.swap(bytes, Ordering::AcqRel);
        self.leaving.fetch_sub(before, Ordering::Relaxed);
        let was_there = self.take_out(info);
        if !was_there {
            self.part_with(info);
        }
        was_there
    }

    /// A connection is closed, and its memory free.
    pub fn part_with(&self, info: &ClientInfo) {
        let bytes = info.leaving.swap(0, Ordering::Acquire);
        self.leaving.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Bytes that are free as soon as connections are closed that are to be.
    pub fn leaving(&self) -> u64 {
        self.leaving.load(Ordering::Relaxed)
    }

    /// Notes what a client takes now.
    pub fn note_memory(&self, info: &ClientInfo, bytes: u64) {
        let before = info.memory.swap(bytes, Ordering::Relaxed);
        self.memory.fetch_add(bytes as i64 - before as i64, Ordering::Relaxed);
        if info.relay.is_some() {
            self.admin.resize(before, bytes);
        }
    }

    /// Client memory as INFO reports it: connections of the event loops and of the admin port.
    pub fn memory_with_admin(&self) -> u64 {
        self.memory() + self.admin.http_bytes()
    }

    /// Bytes that all clients take together.
    pub fn memory(&self) -> u64 {
        self.memory.load(Ordering::Relaxed).max(0) as u64
    }

    /// Whether some client has a flag.
    pub fn has(&self, flag: ClientFlags) -> bool {
        self.clients.lock().values().any(|info| info.flags().has(flag))
    }

    /// The client that takes most, of those that satisfy `may`.
    pub fn largest(&self, may: impl Fn(&ClientInfo) -> bool) -> Option<Arc<ClientInfo>> {
        let clients = self.clients.lock();
        let largest = clients
            .values()
            .filter(|info| may(info))
            .max_by_key(|info| info.memory.load(Ordering::Relaxed));
        largest.cloned()
    }

    pub fn get(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.clients.lock().get(&id).cloned()
    }

    /// All clients as they are now.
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
