//! The replicas that are connected to this server.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::task::AbortHandle;
use tsubame_base::sys::monotonic_ms;
use tsubame_cluster::NodeId;
use tsubame_config::Config;
use tsubame_storage::oplog::Reader;

use super::{ReplicaHandshake, Replication};
use crate::session::ClientInfo;

/// The synchronization state of a connected replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaState {
    /// The snapshot has not started.
    WaitSnapshotStart,
    /// The snapshot is being generated. A diskless one is also being sent.
    WaitSnapshotEnd,
    /// A complete snapshot is being sent.
    SendBulk,
    Online,
}

impl ReplicaState {
    /// Returns the name that INFO reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::WaitSnapshotStart | Self::WaitSnapshotEnd => "wait_bgsave",
            Self::SendBulk => "send_bulk",
            Self::Online => "online",
        }
    }

    /// Returns `true` if the replica has been sent a replication ID.
    fn has_repl_id(self) -> bool {
        self != Self::WaitSnapshotStart
    }

    fn from_u8(state: u8) -> Self {
        let all = [Self::WaitSnapshotStart, Self::WaitSnapshotEnd, Self::SendBulk, Self::Online];
        all[usize::from(state)]
    }
}

/// The shared state of a connected replica.
#[derive(Debug)]
pub struct Replica {
    pub info: Arc<ClientInfo>,
    pub ip: String,
    pub port: u16,
    /// The cluster node ID, if the replica announces it. Valkey does so from version 9.0.
    pub node: Option<NodeId>,
    state: AtomicU8,
    /// The offsets that the replica has acknowledged as applied, and as fsynced to its AOF.
    pub(crate) acked: AtomicU64,
    pub(crate) acked_fsync: AtomicU64,
    /// The offset that its last acknowledgement has given as received, or `u64::MAX`.
    received: AtomicU64,
    /// The number of acknowledgements.
    pub(crate) acks: AtomicU64,
    /// The time of the last input from the replica, by [`monotonic_ms`].
    pub(crate) last_input_ms: AtomicU64,
    /// When the pending write to its socket started, by the same clock; 0 if there is none.
    pub(crate) write_started_ms: AtomicU64,
    /// The replica has been sent its snapshot, and the primary waits for it to acknowledge or
    /// disconnect.
    pub(crate) is_loading: AtomicBool,
    /// Its last acknowledgement has said that it is building its search indexes.
    pub(crate) is_indexing: AtomicBool,
    /// This member of a group forwards the stream to a server that is not a member.
    pub(crate) has_non_member_replica: AtomicBool,
    /// The log from `sent` on is retained for this replica.
    pub(crate) retains_log: AtomicBool,
    /// The log offset up to which data has been sent.
    pub(crate) sent: AtomicU64,
    /// Whether the replica sends REPLCONF ACK. A client that used SYNC does not.
    pub(crate) sends_acks: bool,
    /// See [`ReplicaHandshake::is_foreign`].
    pub(super) is_foreign: bool,
    /// The replica was disconnected for being too far behind, so the log is not retained for a
    /// reconnect.
    pub(crate) exceeded_buffer_limit: AtomicBool,
    pub(crate) task: OnceLock<AbortHandle>,
}

/// Retains the log for a replica that may reconnect soon.
#[derive(Debug)]
pub(crate) struct DisconnectedReader {
    pub(crate) reader: Reader,
    /// The time of the disconnection, by [`monotonic_ms`].
    pub(crate) since_ms: u64,
    /// The replica's IP address and listening port.
    pub(crate) address: (String, u16),
}

impl Replica {
    /// Creates the record of a replica that has just requested a synchronization.
    pub fn new(
        info: Arc<ClientInfo>,
        ip: String,
        handshake: &ReplicaHandshake,
        sends_acks: bool,
    ) -> Self {
        Self {
            info,
            ip,
            port: handshake.port,
            node: handshake.node,
            is_foreign: handshake.is_foreign(),
            state: AtomicU8::new(ReplicaState::WaitSnapshotStart as u8),
            acked: AtomicU64::new(0),
            acked_fsync: AtomicU64::new(0),
            received: AtomicU64::new(u64::MAX),
            acks: AtomicU64::new(0),
            has_non_member_replica: AtomicBool::new(false),
            is_indexing: AtomicBool::new(false),
            last_input_ms: AtomicU64::new(tsubame_base::sys::monotonic_ms()),
            write_started_ms: AtomicU64::new(0),
            is_loading: AtomicBool::new(false),
            retains_log: AtomicBool::new(false),
            sent: AtomicU64::new(0),
            sends_acks,
            exceeded_buffer_limit: AtomicBool::new(false),
            task: OnceLock::new(),
        }
    }

    pub fn state(&self) -> ReplicaState {
        ReplicaState::from_u8(self.state.load(Ordering::Relaxed))
    }

    pub(crate) fn set_state(&self, state: ReplicaState) {
        self.state.store(state as u8, Ordering::Relaxed);
    }

    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::Acquire)
    }

    pub fn acked_fsync(&self) -> u64 {
        self.acked_fsync.load(Ordering::Acquire)
    }

    /// Returns the offset that the replica has received, if it acknowledges that.
    pub fn received(&self) -> Option<u64> {
        Some(self.received.load(Ordering::Acquire)).filter(|offset| *offset != u64::MAX)
    }

    /// Sets [`Replica::received`], and returns its previous value.
    pub(crate) fn set_received(&self, offset: Option<u64>) -> Option<u64> {
        let previous = self.received.swap(offset.unwrap_or(u64::MAX), Ordering::AcqRel);
        (previous != u64::MAX).then_some(previous)
    }

    /// Returns the log offset up to which data has been sent.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Counts the log from `offset` on towards this replica's output buffer limit.
    pub(crate) fn retain_log_from(&self, offset: u64) {
        self.sent.store(offset, Ordering::Relaxed);
        self.retains_log.store(true, Ordering::Release);
    }

    pub(crate) fn log_disconnect(&self, reason: &str) {
        tracing::warn!("Disconnecting replica {}:{}: {reason}", self.ip, self.port);
    }

    /// Returns the seconds since the last input from the replica.
    pub fn lag_s(&self) -> u64 {
        monotonic_ms().saturating_sub(self.last_input_ms.load(Ordering::Relaxed)) / 1000
    }
}

impl Replication {
    pub fn replicas(&self) -> Vec<Arc<Replica>> {
        self.replicas.lock().clone()
    }

    /// Returns `true` if a replica with the handshake of Redis 7 has connected since startup.
    pub fn has_seen_redis_7_replica(&self) -> bool {
        self.has_seen_redis_7_replica.load(Ordering::Relaxed)
    }

    /// Disconnects the replicas that were sent the previous replication ID. They reconnect at once
    /// and learn the new one, with a full sync if their history has diverged.
    pub fn disconnect_replicas(&self) {
        let replicas = self.replicas.lock();
        let has_repl_id = |replica: &&Arc<Replica>| replica.state().has_repl_id();
        for task in replicas.iter().filter(has_repl_id).filter_map(|replica| replica.task.get()) {
            task.abort();
        }
    }

    /// Aborts the links of Redis and Valkey replicas, which would skip a member TTL and acknowledge
    /// it. A command calls this after it has stored the TTL, which rules out their partial resync.
    pub fn disconnect_replicas_without_member_ttls(&self) {
        if !self.may_have_foreign_replica.load(Ordering::SeqCst) {
            return;
        }
        let replicas = self.replicas.lock();
        for replica in replicas.iter().filter(|replica| replica.is_foreign) {
            replica.log_disconnect("it does not support set member expiration");
            replica.task.get().inspect(|task| task.abort());
        }
        self.may_have_foreign_replica.store(false, Ordering::SeqCst);
    }

    /// Aborts the link of a killed client if it is a replica, before any further write is sent to
    /// it.
    pub fn disconnect_killed_replica(&self, killed: &ClientInfo) {
        let replicas = self.replicas.lock();
        let found = replicas.iter().find(|replica| replica.info.id == killed.id);
        if let Some((replica, task)) =
            found.and_then(|replica| Some((replica, replica.task.get()?)))
        {
            replica.log_disconnect("the client was killed");
            task.abort();
        }
    }

    /// Returns the number of online replicas that have acknowledged within `min-replicas-max-lag`.
    pub fn good_replicas(&self) -> usize {
        self.good_replicas.load(Ordering::Relaxed)
    }

    /// Recomputes the number of good replicas.
    pub(crate) fn refresh_good_replicas(&self, config: &Config) {
        let (now_ms, max_lag_ms) =
            (monotonic_ms(), config.min_replicas_max_lag.get() as u64 * 1000);
        let is_good = |replica: &&Arc<Replica>| {
            let lag_ms = now_ms.saturating_sub(replica.last_input_ms.load(Ordering::Relaxed));
            replica.state() == ReplicaState::Online && lag_ms <= max_lag_ms
        };
        let good = self.replicas.lock().iter().filter(is_good).count();
        self.good_replicas.store(good, Ordering::Relaxed);
    }

    /// Returns the number of online replicas that have acknowledged `offset` as applied or, with
    /// `is_fsynced`, as fsynced.
    pub fn count_acked(&self, offset: u64, is_fsynced: bool) -> usize {
        let replicas = self.replicas.lock();
        let reached = |r: &Replica| if is_fsynced { r.acked_fsync() } else { r.acked() };
        let has_acked =
            |r: &&Arc<Replica>| r.state() == ReplicaState::Online && reached(r) >= offset;
        replicas.iter().filter(has_acked).count()
    }

    /// Returns `true` if a Redis or Valkey server replicates this one.
    pub fn has_foreign_replica(&self) -> bool {
        self.replicas.lock().iter().any(|replica| replica.is_foreign)
    }

    /// In a group, returns `true` if this node's stream reaches a server that is not a member.
    pub fn has_non_member_replica(&self) -> bool {
        let replicas = self.replicas.lock();
        replicas
            .iter()
            .any(|it| it.node.is_none() || it.has_non_member_replica.load(Ordering::Relaxed))
    }

    /// Returns the lowest offset that an online replica has acknowledged. It ignores a replica that
    /// has sent nothing for `timeout_ms`.
    pub fn lowest_live_ack(&self, timeout_ms: u64) -> Option<u64> {
        let replicas = self.replicas.lock();
        let live = replicas.iter().filter(|replica| {
            replica.state() == ReplicaState::Online
                && replica.sends_acks
                && monotonic_ms() < replica.last_input_ms.load(Ordering::Relaxed) + timeout_ms
        });
        live.map(|replica| replica.acked()).min()
    }
}
