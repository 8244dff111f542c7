//! Demotes the nodes of a long list or stream while it is being loaded from an RDB stream.
//!
//! The demotion scan cannot reach the value until it is complete, and it may not fit in memory.

use std::sync::mpsc::channel;
use std::time::Duration;

use tsubame_storage::keyspace::{WriteBatch, demote_nodes};
use tsubame_types::node_tiering::{NodePosition, TieredNodes};

use crate::dispatch::demotion_target_bytes;
use crate::server::Server;
use crate::server::tiering::{DeviceStatus, WriteJob, WriteOrigin};

/// The memory in use is checked whenever the value has grown by this much of the stream. The stream
/// may be compressed.
const CHECK_BYTES: usize = 32 << 10;

/// How often the memory accounting is corrected.
const CORRECTION_AGE_MS: u64 = 2;

/// How often a waiting thread checks for shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state for one value.
pub struct LoadDemoter<'a> {
    server: &'a Server,
    /// The nodes before this position have been offered.
    position: NodePosition,
    unchecked_bytes: usize,
}

impl<'a> LoadDemoter<'a> {
    pub fn new(server: &'a Server) -> Self {
        Self { server, position: 0, unchecked_bytes: 0 }
    }

    /// Call this after each node, which took `bytes` of the stream. If memory is short, it writes
    /// the nodes so far, and blocks until they are freed.
    pub fn on_node(&mut self, nodes: &mut dyn TieredNodes, bytes: usize) {
        self.unchecked_bytes += bytes;
        let (server, max) = (self.server, self.server.config.maxmemory.get());
        let Some(tiering) = server.tiering.as_ref().filter(|_| self.unchecked_bytes >= CHECK_BYTES)
        else {
            return;
        };
        self.unchecked_bytes = 0;
        server.memory.accounting.correct_if_older(CORRECTION_AGE_MS);
        let is_short = max > 0 && server.memory_above(0) > demotion_target_bytes(max);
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
