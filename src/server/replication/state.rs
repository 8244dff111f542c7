//! The fields of the replication state. The other files of this module have its methods.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;

use super::role::RoleState;
use super::{DisconnectedReader, Failover, Replica, ServiceRequest, receipts};

/// The replication state of the server: its role, its primary and its replicas.
#[derive(Debug, Default)]
pub struct Replication {
    pub(super) role: Mutex<RoleState>,
    /// Derived from `role`, for the fast path.
    pub(super) is_replica: AtomicBool,
    pub(super) is_link_up: AtomicBool,
    pub(crate) replicas: Mutex<Vec<Arc<Replica>>>,
    /// The replicas that the replies to writes wait for. Locked before the cluster state.
    pub(super) awaited: Mutex<Vec<receipts::AwaitedReplica>>,
    /// The address of the last replica that has delayed replies noticeably.
    pub last_slow_replica: Mutex<String>,
    /// The length of `replicas`, for readers that must not take its lock.
    pub(crate) replica_count: AtomicUsize,
    /// The number of online replicas within `min-replicas-max-lag`.
    pub(super) good_replicas: AtomicUsize,
    /// The offset up to which the primary's stream has been received, or 0 without a link.
    pub received: AtomicU64,
    /// The link waits for more of that stream, or has had no reply since it tried to connect.
    pub is_reading: AtomicBool,
    /// A snapshot with the current replication ID is being loaded while the old data is served
    /// (`repl-diskless-load swapdb`).
    pub is_async_loading: AtomicBool,
    /// The number of running snapshots for replicas.
    pub snapshots: AtomicUsize,
    /// A replica with the handshake of Redis 7 has connected since the start.
    pub(crate) has_seen_redis_7_replica: AtomicBool,
    /// One of `replicas` may be [foreign](super::ReplicaHandshake::is_foreign).
    pub(crate) may_have_foreign_replica: AtomicBool,
    /// The [`super::REPLAY_SETTINGS`] on which the stream of the last primary depends.
    pub(crate) stream_settings: Mutex<Vec<&'static str>>,
    pub(crate) requests: OnceLock<UnboundedSender<ServiceRequest>>,
    pub(crate) failover: Mutex<Option<Failover>>,
    /// Set once the initial data set is loaded. No link starts before then.
    pub(super) is_enabled: AtomicBool,
    /// No PINGs are sent, so that the replicas can reach the exact end of the log.
    pub(crate) suppresses_pings: AtomicBool,
    pub(crate) disconnected_readers: Mutex<Vec<DisconnectedReader>>,
    /// The database that is selected at the current position in the primary's stream.
    pub(super) selected_db: AtomicU16,
    pub(super) keeps_backlog: AtomicBool,
    /// The operator has chosen `repl-backlog-size`.
    pub is_backlog_size_set: AtomicBool,
    /// A continuous backup records the replication ID. The log then stays enabled between its
    /// timelines, so that an offset always identifies a state of the data.
    pub is_backed_up: AtomicBool,
    /// The most recent range of the log that holds no writes, only keepalives and other control
    /// commands.
    pub(super) keepalive_range: Mutex<Range<u64>>,
    /// Notified on every acknowledgement from a replica.
    pub(crate) ack_notify: Notify,
    /// Makes this replica send an acknowledgement.
    pub(crate) ack_request: Notify,
    /// A `WAITAOF` has begun to wait for replicas since the last REPLCONF GETACK.
    pub(super) wants_fsync: AtomicBool,
    pub stats: ReplicationStats,
}

/// The replication counters that INFO reports.
#[derive(Debug, Default)]
pub struct ReplicationStats {
    pub full_syncs: AtomicU64,
    pub partial_syncs: AtomicU64,
    pub partial_sync_errors: AtomicU64,
    /// The bytes received from primaries and sent to replicas, including snapshots.
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
}

impl ReplicationStats {
    /// Resets the counters for CONFIG RESETSTAT.
    pub fn reset(&self) {
        let Self { full_syncs, partial_syncs, partial_sync_errors, received_bytes, sent_bytes } =
            self;
        for count in [full_syncs, partial_syncs, partial_sync_errors, received_bytes, sent_bytes] {
            count.store(0, Ordering::Relaxed);
        }
    }
}
