//! Records per-slot usage for `CLUSTER SLOT-STATS`.
//!
//! Only commands that have a slot are counted. `EXEC` and scripts count as a whole.

use std::sync::atomic::Ordering;

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::Key;

use crate::dispatch::executor::Executor;
use crate::server::BlockedState;

impl Executor {
    /// Returns `true` in cluster mode with `cluster-slot-stats-enabled`.
    #[inline]
    pub(in crate::dispatch) fn has_slot_stats(&self) -> bool {
        self.server.config.cluster_slot_stats_enabled.get() && self.server.is_cluster()
    }

    /// Returns the bytes that all replicas receive for the writes since the log's meter reading.
    pub(in crate::dispatch) fn claim_replicated_bytes(&mut self, log_meter: i64) -> u64 {
        let replicas = self.server.replication.replica_count.load(Ordering::Relaxed);
        self.effects.log.claim_bytes_since(log_meter) * replicas as u64
    }

    /// Records a blocking command on the client's worker when its wait ends; it was not recorded
    /// when it blocked. `reply_bytes` is `None` if the client was not served.
    pub fn record_unblock_in_slot_stats(&self, blocked: &BlockedState, reply_bytes: Option<usize>) {
        if self.has_slot_stats()
            && let Some(key) = blocked.keys.first()
        {
            let slot = Key::new(key).slot;
            // As in Valkey 9.1, the network bytes of an unserved command are not counted.
            let bytes = reply_bytes.map_or((0, 0), |out| (blocked.wire_bytes, out as u64));
            self.server.workers.slot_stats.add(slot, blocked.spent_ticks, bytes.0, bytes.1);
        }
    }
}

/// Records the client command that has just run.
#[inline]
pub(in crate::dispatch) fn record_command(
    executor: &mut Executor,
    slot: u16,
    args: &Args<'_>,
    multi_bytes: u64,
    reply_bytes: usize,
    log_meter: i64,
) {
    let sent = reply_bytes as u64 + executor.claim_replicated_bytes(log_meter);
    let received = args.wire_bytes() + multi_bytes;
    executor.server.workers.slot_stats.add(slot, executor.time.last_ticks, received, sent);
}
