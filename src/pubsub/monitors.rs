//! Clients in `MONITOR` mode.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use tsubame_base::CompactSort;
use tsubame_base::sys::Buffer;

use super::PushBatch;
use crate::session::{ClientInfo, ConnId, PushMessage};

/// The registry of monitors. As with channels, once a client is removed, all its remaining lines
/// are in its worker's mailbox.
#[derive(Debug, Default)]
pub struct Monitors {
    /// Sorted by worker and slot.
    clients: RwLock<Vec<Arc<ClientInfo>>>,
    count: AtomicUsize,
}

impl Monitors {
    /// Returns `true` if there are no monitors. Takes no lock.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    pub fn add(&self, client: &Arc<ClientInfo>) {
        client.pin();
        let mut clients = self.clients.write();
        clients.push(client.clone());
        clients.compact_sort_by_key(|client| client.conn());
        self.count.store(clients.len(), Ordering::Relaxed);
    }

    pub fn remove(&self, conn: ConnId) {
        let mut clients = self.clients.write();
        clients.retain(|client| client.conn() != conn);
        clients.shrink_if_sparse();
        self.count.store(clients.len(), Ordering::Relaxed);
    }

    /// Sends a line to all monitors.
    pub fn feed(&self, line: Arc<[u8]>, mut batch: PushBatch<'_>) {
        let clients = self.clients.read();
        batch.add(&clients, &PushMessage::verbatim(line));
        batch.post();
    }
}
