//! Demotes the nodes of a long value while it is being decoded from an RDB stream or from pieces.
//!
//! The demotion scan cannot reach the value until it is complete, and it may not fit in memory.

use std::sync::mpsc::channel;
use std::time::Duration;

use tsubame_base::sys::temporary::{self, ThreadRole};
use tsubame_storage::keyspace::{WriteBatch, demote_nodes};
use tsubame_types::node_tiering::{NodePosition, TieredNodes};

use crate::memory_policy::{RECHECK_MS, demotion_target_bytes};
use crate::server::Server;
use crate::server::tiering::{DeviceStatus, WriteJob, WriteOrigin};

/// The memory in use is checked whenever the value has grown by this much.
const CHECK_BYTES: usize = 128 << 10;

/// How often a waiting thread checks for shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state for one value.
pub struct LoadDemoter<'a> {
    server: &'a Server,
    /// The nodes before this position have been offered.
    position: NodePosition,
    /// The size of the value at the last check.
    checked_bytes: usize,
    /// The thread's memory balance at the start, if its allocations do not count until it is done.
    scratch_balance: Option<i64>,
}

impl<'a> LoadDemoter<'a> {
    pub fn new(server: &'a Server) -> Self {
        let is_scratch = temporary::role() == ThreadRole::Scratch;
        let scratch_balance = is_scratch.then(temporary::counted_balance);
        Self { server, position: 0, checked_bytes: 0, scratch_balance }
    }

    /// Call this after each node, with the size of all nodes so far. If memory is short, it writes
    /// them, and blocks until they are freed. A worker must not call it, because the `tier` thread
    /// may wait for the workers.
    pub fn on_node(&mut self, nodes: &mut dyn TieredNodes, bytes: usize) {
        let (server, max) = (self.server, self.server.config.maxmemory.get());
        let Some(tiering) = &server.tiering else { return };
        // A smaller value takes less memory if it moves as a whole.
        if bytes <= tiering.tier.value_bytes_max() || bytes - self.checked_bytes < CHECK_BYTES {
            return;
        }
        self.checked_bytes = bytes;
        server.memory.accounting.correct_if_older(RECHECK_MS);
        let growth = self.scratch_balance.map_or(0, |start| temporary::counted_balance() - start);
        let used = server.memory_above(0).saturating_add_signed(growth);
        let is_short = max > 0 && used > demotion_target_bytes(max);
        let is_usable = || tiering.status() == DeviceStatus::Ok && !server.is_stopping();
        if !(is_short || tiering.tier.demotes_all()) || !is_usable() {
            return;
        }
        let write = |batch: WriteBatch| {
            let (sender, written) = channel();
            tiering.submit(WriteJob { origin: WriteOrigin::Loader(sender), batch });
            // The `tier` thread may wait for the workers, which stop at shutdown.
            while written.recv_timeout(POLL_INTERVAL).is_err() && !server.is_stopping() {}
            is_usable()
        };
        self.position = demote_nodes(tiering.tier, nodes, self.position, write);
    }
}
