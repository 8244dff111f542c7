//! The state that all threads share, the state of a client, and the interface of command handlers.
//!
//! This module does not know the commands, the dispatcher or the services. The command table is
//! installed at startup, and the services attach their state through [`Services`].

mod client;
pub mod command;
mod consistency;
mod databases;
mod debug_switches;
mod defrag;
mod deployment;
mod describe_client;
pub mod feed_groups;
mod feed_room;
pub mod feed_stream;
mod feeds;
mod fieldsets;
mod held_messages;
mod hot_keys;
mod listen;
mod maintenance;
pub mod member_auth;
mod memory_limits;
mod memory_monitor;
mod notify;
mod pause;
mod placement;
pub mod protection;
pub mod replication;
mod reply_waits;
pub mod search;
mod services;
mod serving_workers;
mod shared_fence;
pub mod slot_migrations;
mod status;
pub mod tiering;
mod users;
mod watchdog;
mod worker_input;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use crate::pubsub::{Monitors, PubSub, PushBatch, Trackers};
use crate::session::{
    ADMIN_REPLY_BYTES_MAX, ClientFlags, ClientInfo, ClientRegistry, ConnId, Message,
    REPLY_BUFFER_BYTES_MAX, WorkerMailbox,
};
use tsubame_acl::{RuleContext, Users};
use tsubame_base::shard::{Barrier, Handovers, WakeSet};
use tsubame_base::sys::huge_pages::HugePagePolicy;
use tsubame_base::sys::monotonic_ms;
use tsubame_config::{AclPubsubDefault, ClientClass, Config};
use tsubame_scripting::Scripting;
use tsubame_storage::keyspace::{ExpiryPolicy, Store};
use tsubame_storage::oplog::{DurableOffset, Oplog};
use tsubame_storage::rdb::PayloadWriter;
use tsubame_storage::stats::{
    CommandStats, Counter, Diagnostics, Distribution, Histogram, MemoryAccounting, OverLimitTimer,
    RateMetric, SlotCounters, WorkerStats,
};
use tsubame_transport::tls::Tls;

use self::command::CommandTable;
use self::replication::Replication;
pub use self::reply_waits::{ReplyWait, ReplyWaits};
use self::slot_migrations::SlotMigrations;
pub use client::{
    BlockedState, Client, ColdReads, Multi, Prefixes, QueuedCommand, ReplyMode, RetryState,
    Subscriptions, UnblockReason, WatchedKey,
};
pub use databases::{ClientLimits, DatabaseState, DatabaseStates, Lane};
pub use debug_switches::{DebugSwitches, REPLY_PEAK_RESET_MS};
pub use defrag::DefragState;
pub use deployment::{Deployment, Membership};
pub use describe_client::{
    FLAG_LETTERS, capabilities, describe_client, flag_letters, redirect_id, truncate_at_nul,
};
pub use fieldsets::{Fieldset, Fieldsets};
pub use held_messages::HeldMessages;
pub use hot_keys::{HotKeyReport, HotKeyTracker, ResourceUsage};
pub use listen::{ListenError, Listeners, bind_admin, bind_all, check_addresses};
pub use maintenance::{Maintenance, NextPass, ShardPasses};
pub use memory_limits::{CHECKED_VALUE_BYTES_MIN, LimitState};
pub use memory_monitor::MemoryMonitor;
pub use pause::{PauseKind, PausePurpose, PauseState};
pub use placement::{Affinity, ConnLoad, Placement, WorkerLoad};
pub use services::{LogSink, Services};
pub use serving_workers::ServingWorkers;
pub use shared_fence::{NotifyOnDrop, SharedFence, WorkerHandle};
pub use status::{NodeStatus, RejectReason};
pub use watchdog::Watchdog;
pub use worker_input::WorkerInput;

/// The lowest effective value of `maxmemory-clients`.
const CLIENT_MEMORY_MIN: u64 = 128 * 1024;

/// Unless `repl-backlog-size` is set, the backlog takes at most 1/N of `maxmemory`, but at least
/// one chunk of the log. Otherwise the first replica of a small server would evict its keys.
const BACKLOG_DIVISOR: u64 = 16;
const BACKLOG_BYTES_MIN: u64 = 256 << 10;

/// The memory used by the operation log, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogMemory {
    /// The replication backlog, kept for partial resynchronization.
    pub backlog: u64,
    /// Kept only because a reader is lagging.
    pub beyond_backlog: u64,
}

/// The statistics of one command, summed over all workers.
#[derive(Debug, Clone, Copy)]
pub struct CommandTotals {
    pub calls: u64,
    /// Total execution time.
    pub micros: u64,
    /// Calls that were rejected before execution.
    pub rejected: u64,
    /// Calls that ran and replied with an error.
    pub failed: u64,
}

/// The state that all threads of the process share.
// Every request reads these fields, so they share no cache line with the count of their `Arc`.
#[repr(align(128))]
pub struct Server {
    pub config: Arc<Config>,
    pub engine: Engine,
    pub workers: Workers,
    pub clients: ClientRegistry,
    pub commands: &'static CommandTable,
    pub messaging: Messaging,
    pub pause: PauseState,
    pub deployment: Deployment,
    pub debug: DebugSwitches,
    pub network: Network,
    pub memory: Memory,
    pub maintenance: Maintenance,
    pub databases: DatabaseStates,
    /// `None` unless tiered storage is enabled.
    pub tiering: Option<tiering::Tiering>,
    /// Command logs, error counts, latency events, rates and peak memory.
    pub diagnostics: Diagnostics,
    pub hot_keys: HotKeyTracker,
    pub clock: quanta::Clock,
    pub scripting: Scripting,
    pub search: search::SearchIndexes,
    pub users: Users,
    pub replication: Replication,
    pub slot_migrations: SlotMigrations,
    pub status: NodeStatus,
    pub services: Services,
}

/// The keyspace, and the log of its changes.
pub struct Engine {
    pub store: Store,
    pub barrier: Barrier,
    /// The ordered stream of committed writes, read by the AOF and the replicas.
    pub oplog: Arc<Oplog>,
    /// How far the log is durable, and the clients that wait for it.
    pub durable_offset: DurableOffset,
    /// The sequence number for the next client that blocks.
    pub next_wait_number: AtomicU64,
}

/// The shared state of the workers. Each slice is indexed by worker ID.
pub struct Workers {
    /// See [`Workers::active_count`].
    pub active: AtomicUsize,
    pub mailboxes: Box<[WorkerMailbox]>,
    pub inputs: Box<[WorkerInput]>,
    /// The number of connections that one worker has passed to another.
    pub handovers: Handovers,
    /// The workers that a fence has to check.
    pub serving: ServingWorkers,
    pub fence: SharedFence,
    pub stats: Box<[Arc<WorkerStats>]>,
    /// The shared part of the latency histograms, by command ID.
    pub latencies: Box<[Histogram]>,
    pub reply_waits: ReplyWaits,
    pub slot_stats: SlotCounters,
    /// The number of connections of each worker, for assigning new ones.
    pub conn_counts: Box<[AtomicUsize]>,
    pub placement: parking_lot::Mutex<Placement>,
}

impl Workers {
    /// Returns the number of *active* workers, which is at least 1. They have the lowest IDs, and
    /// maintain all shards. The others are *parked*.
    #[inline]
    pub fn active_count(&self) -> usize {
        self.active.load(Ordering::Relaxed)
    }
}

/// The clients that receive messages other than replies.
pub struct Messaging {
    pub pubsub: PubSub,
    /// Clients in `MONITOR` mode.
    pub monitors: Monitors,
    /// Clients with tracking enabled.
    pub trackers: Trackers,
    /// Published messages that other nodes get after a commit.
    pub held: HeldMessages,
}

/// Memory accounting and reclamation.
pub struct Memory {
    /// Tracks memory usage.
    pub accounting: Arc<MemoryAccounting>,
    /// Tracks for how long `maxmemory` has been exceeded.
    pub over_limit_timer: OverLimitTimer,
    pub snapshot_backpressure: Arc<SnapshotBackpressure>,
    /// The cold values that clients are reading with `DUMP-PIECES`.
    pub open_dumps: parking_lot::Mutex<Vec<Weak<parking_lot::Mutex<PayloadWriter>>>>,
    pub lazy_free: tsubame_base::sys::LazyFree,
    pub defrag: DefragState,
    pub monitor: MemoryMonitor,
    /// If the last snapshot that was loaded came from a server with many compressed values: about
    /// the memory that this server used. Otherwise 0.
    pub loaded_bytes_max: AtomicU64,
    pub limit_state: LimitState,
    /// The unsent replies exceed their budget. See [`Server::check_reply_budget`].
    pub is_over_reply_budget: AtomicBool,
    pub huge_pages: parking_lot::Mutex<HugePagePolicy>,
}

/// Which writes wait, because a snapshot's copies have reached their limit. Only writes to values
/// that are not yet copied ever wait.
#[derive(Debug, Default)]
pub struct SnapshotBackpressure {
    pub large_values: AtomicBool,
    /// Has an effect only together with `large_values`.
    pub all_values: AtomicBool,
    /// The monotonic time from which the stream of a primary no longer waits for this snapshot.
    pub replay_deadline_ms: AtomicU64,
}

/// The listening sockets and their TLS configuration.
pub struct Network {
    pub listeners: Listeners,
    /// The TLS configuration.
    pub tls: Tls,
}

impl Server {
    /// Returns the number of workers.
    pub fn worker_count(&self) -> usize {
        self.workers.mailboxes.len()
    }

    /// Wakes `workers`, so that they retry their parked connections and waiting transactions.
    pub fn wake(&self, workers: WakeSet) {
        self.post_to(workers, || Message::Retry);
    }

    /// Posts a message to each of `workers`.
    pub fn post_to(&self, workers: WakeSet, message: impl Fn() -> Message) {
        if workers.is_empty() {
            return;
        }
        for (worker, mailbox) in self.workers.mailboxes.iter().enumerate() {
            if workers.0 >> (worker % 64) & 1 != 0 {
                mailbox.post(message());
            }
        }
    }

    pub fn post(&self, worker: usize, message: Message) {
        self.workers.mailboxes[worker].post(message);
    }

    /// Publishes a message to the subscribers on this node. Returns the number of receivers.
    pub fn publish(&self, is_sharded: bool, channel: &[u8], payload: &[u8]) -> usize {
        self.messaging.pubsub.publish(
            is_sharded,
            channel,
            payload,
            self.push_batch(ClientClass::Pubsub),
        )
    }

    /// Returns an empty batch of push messages, with the output buffer limit of `class`.
    pub fn push_batch(&self, class: ClientClass) -> PushBatch<'_> {
        PushBatch::new(
            &self.workers.mailboxes,
            self.config.client_output_buffer_limit.get(class).hard,
        )
    }

    /// Unsubscribes all clients from the shard channels that match `is_removed`, and notifies them.
    pub fn remove_shard_channels(&self, is_removed: impl Fn(&[u8]) -> bool) {
        for (channel, subscribers) in self.messaging.pubsub.shard_subscribers(is_removed) {
            let channel: Arc<[u8]> = channel.into();
            for info in subscribers {
                let channel = channel.clone();
                self.post_to_client(&info, |conn| Message::ShardChannelRemoved { conn, channel });
            }
        }
    }

    /// Returns `maxmemory-clients` in bytes, or 0 for no limit. A percentage refers to `maxmemory`.
    /// The result is never so low that no client could use the server.
    pub fn client_memory_max(&self) -> u64 {
        let max = match self.config.maxmemory_clients.get() {
            0 => return 0,
            bytes @ 1.. => bytes as u64,
            percent => {
                let part =
                    u128::from(self.config.maxmemory.get()) * u128::from(percent.unsigned_abs());
                (part / 100) as u64
            }
        };
        if max == 0 { 0 } else { max.max(CLIENT_MEMORY_MIN) }
    }

    /// Returns how many more bytes the admin port may buffer.
    pub fn admin_memory_available(&self) -> u64 {
        self.clients.admin.available(self.client_memory_max())
    }

    /// Returns the hard limit of a client's output buffer, or 0 if it has none. A connection that
    /// carries a request of the admin port always has one.
    pub fn output_bytes_max(&self, client: &ClientInfo, class: ClientClass) -> u64 {
        let configured = self.config.client_output_buffer_limit.get(class).hard;
        if client.relay.is_none() {
            return configured;
        }
        let buffered = client.output_bytes.load(Ordering::Relaxed);
        let limit = (buffered + self.admin_memory_available())
            .clamp(REPLY_BUFFER_BYTES_MAX.into(), ADMIN_REPLY_BYTES_MAX as u64);
        if configured == 0 { limit } else { limit.min(configured) }
    }

    /// Returns `true` if any writes wait for a snapshot.
    #[inline]
    pub fn has_snapshot_backpressure(&self) -> bool {
        self.memory.snapshot_backpressure.large_values.load(Ordering::Relaxed)
    }

    /// Returns the memory used by the log. The part kept only for lagging readers does not count
    /// towards `maxmemory`, because each eviction would make the log longer.
    pub fn log_memory(&self) -> LogMemory {
        let (bytes, backlog_max) = (self.engine.oplog.heap_bytes(), self.backlog_bytes_max());
        let backlog = bytes.min(backlog_max);
        LogMemory { backlog, beyond_backlog: bytes - backlog }
    }

    /// Frees the part of the log that all readers have consumed, except for the backlog.
    pub fn trim_log(&self) {
        // The AOF writer shares the chunks that it has read but not written. They stay in the log,
        // so that `log_memory` excludes them from `maxmemory`.
        let kept_bytes = self.backlog_bytes_max().max(self.services.log_sink.aof_lag_bytes(self));
        // Account for the freed memory at once. Otherwise keys could be evicted for memory that is
        // no longer in the log but still counts as used.
        self.memory.accounting.account_free(|| self.engine.oplog.trim(kept_bytes));
    }

    fn backlog_bytes_max(&self) -> u64 {
        if !self.replication.keeps_backlog() {
            return 0;
        }
        let (size, max) = (self.config.repl_backlog_size.get(), self.config.maxmemory.get());
        match max == 0 || self.replication.is_backlog_size_set.load(Ordering::Relaxed) {
            true => size,
            false => size.min((max / BACKLOG_DIVISOR).max(BACKLOG_BYTES_MIN)),
        }
    }

    /// Returns the sum of a counter over all workers.
    pub fn total(&self, counter: impl Fn(&WorkerStats) -> u64) -> u64 {
        self.workers.stats.iter().map(|stats| counter(stats)).sum()
    }

    /// Returns the counters of a command on the workers that have any.
    pub fn command_stats(&self, id: usize) -> impl Iterator<Item = &CommandStats> {
        self.workers.stats.iter().filter_map(move |worker| worker.commands.get(id))
    }

    /// Returns the execution times of a command on all workers.
    pub fn command_durations(&self, id: usize) -> Distribution {
        self.workers.latencies[id].sum(self.command_stats(id).map(|stats| &stats.latency))
    }

    /// Returns the statistics of the command with the given ID, summed over all workers.
    pub fn command_totals(&self, id: usize) -> CommandTotals {
        let total = |counter: fn(&CommandStats) -> &Counter| {
            self.command_stats(id).map(|stats| counter(stats).get()).sum::<u64>()
        };
        CommandTotals {
            calls: total(|stats| &stats.calls),
            micros: self.clock.delta_as_nanos(0, total(|stats| &stats.ticks)) / 1000,
            rejected: total(|stats| &stats.rejected),
            failed: total(|stats| &stats.failed),
        }
    }

    /// Corrects the memory accounting from the allocator's statistics. It drifts when threads other
    /// than workers allocate or free. The query is expensive, mainly because it pollutes the CPU
    /// caches.
    fn correct_accounting(&self) {
        if !self.memory.defrag.is_resting() {
            self.memory.accounting.correct();
        }
        self.clients.admin.end_period();
        self.clients.sentinel.end_period();
    }

    /// Returns the memory not used for data: the startup baseline, clients, scripts, the log and
    /// excess buffer capacity.
    pub fn memory_overhead(&self) -> u64 {
        self.diagnostics.memory_at_start()
            + self.clients.memory_with_admin()
            + self.scripting.bytes()
            + self.engine.oplog.heap_bytes()
            + self.total(|worker| worker.excess_capacity.get())
    }

    /// Takes the samples for the `instantaneous_*` fields of `INFO`, records the memory usage, and
    /// decides whether huge pages are enabled.
    pub fn sample_rates(&self) {
        let used = self.memory.accounting.used();
        self.diagnostics.update_memory_peak(used);
        let since_start = used.saturating_sub(self.diagnostics.memory_at_start());
        if !self.memory.defrag.is_resting() {
            let limit = self.engine.store.compaction.memory_limit();
            self.memory.huge_pages.lock().update(since_start, limit, monotonic_ms());
        }
        self.diagnostics.rates.sample(tsubame_base::sys::unix_us(), |measure| match measure {
            RateMetric::Commands => self.total(|worker| worker.commands_processed.get()),
            RateMetric::InputBytes => self.total(|worker| worker.net_input_bytes.get()),
            RateMetric::OutputBytes => self.total(|worker| worker.net_output_bytes.get()),
            RateMetric::LoopIterations => self.total(|worker| worker.loops.get()),
            RateMetric::BusyMicros => {
                self.clock.delta_as_nanos(0, self.total(|worker| worker.loop_ticks.get())) / 1000
            }
            RateMetric::ReplicationInputBytes => {
                self.replication.stats.received_bytes.load(Ordering::Relaxed)
            }
            RateMetric::ReplicationOutputBytes => {
                self.replication.stats.sent_bytes.load(Ordering::Relaxed)
            }
        });
    }

    /// Returns `true` if the client must authenticate before it can run other commands.
    #[inline]
    pub fn is_unauthenticated(&self, client: &Client) -> bool {
        client.flags.intersects(ClientFlags::UNAUTHENTICATED) && !self.users.allows_anonymous()
    }

    /// Returns the context in which ACL rules are currently interpreted.
    pub fn acl_context(&self) -> RuleContext<'static> {
        let all_channels = self.config.acl_pubsub_default.get() == AclPubsubDefault::AllChannels;
        RuleContext { catalog: command::catalog(), all_channels }
    }

    /// Posts a message to the worker of a client, which is pinned so that the message reaches it.
    pub fn post_to_client(&self, info: &ClientInfo, message: impl FnOnce(ConnId) -> Message) {
        let conn = info.pin();
        self.post(usize::from(conn.worker), message(conn));
    }

    /// Kills another client. It is removed from the registry immediately, and its worker closes the
    /// connection later.
    pub fn kill_client(&self, info: &ClientInfo) {
        info.killed.store(true, Ordering::Release);
        self.replication.disconnect_killed_replica(info);
        if self.clients.unregister_killed(info) {
            self.post_to_client(info, |conn| Message::Kill { conn, after_reply: false });
        }
    }

    /// Returns `true` if expired keys must not be deleted now. They are only hidden.
    pub fn keeps_expired(&self, now_ms: u64) -> bool {
        self.config.import_mode.get()
            || self.replication.is_replica()
            || self.pause.until(now_ms).is_some()
            // A later command in the file may extend their expiry time.
            || self.status.is_rejecting(RejectReason::Loading)
    }

    /// Returns how expired keys and fields are treated when `client` accesses them.
    pub fn expired_key_policy(&self, client: &Client, now_ms: u64) -> ExpiryPolicy {
        match self.keeps_expired(now_ms) {
            _ if client.flags.intersects(ClientFlags::REPLAY) => ExpiryPolicy::Ignore,
            false => ExpiryPolicy::Delete,
            true if client.flags.intersects(ClientFlags::IMPORT_SOURCE)
                && self.config.import_mode.get() =>
            {
                ExpiryPolicy::Ignore
            }
            true => ExpiryPolicy::Hide,
        }
    }

    /// Returns `true` if this server is a read-only replica.
    pub fn refuses_writes(&self) -> bool {
        self.replication.is_replica()
            && (self.config.replica_read_only.get() || self.strong().is_some())
    }

    /// Returns `true` if this replica must not serve data: its link is down or its AOF is failing,
    /// and either `replica-serve-stale-data` is off or it has applied only part of a transaction.
    pub fn is_stale(&self) -> bool {
        self.replication.is_replica()
            && (!self.replication.is_link_up()
                || self.status.is_rejecting(RejectReason::AofWriteFailed))
            && (!self.config.replica_serve_stale_data.get() || self.has_partial_transaction())
    }

    /// Returns `true` if there are fewer good replicas than `min-replicas-to-write`, or too few
    /// in-sync nodes for strong consistency.
    #[inline]
    pub fn lacks_replicas(&self) -> bool {
        let required = self.config.min_replicas_to_write.get();
        required > 0
            && self.config.min_replicas_max_lag.get() > 0
            && !self.replication.is_replica()
            && (self.replication.good_replicas() as i64) < required
            || self.consensus().is_some_and(|consensus| consensus.lacks_copies())
    }

    /// Returns `true` if the workers have been told to stop.
    pub fn is_stopping(&self) -> bool {
        self.status.is_stopping.load(Ordering::Relaxed)
    }

    /// Tells all workers to stop.
    pub fn stop(&self) {
        if !self.status.is_stopping.swap(true, Ordering::SeqCst) {
            // Close the listeners first, so that a disconnected client cannot reconnect.
            self.network.listeners.close();
            for worker in 0..self.worker_count() {
                self.post(worker, Message::Stop);
            }
        }
    }
}
