//! What all threads share, and how the process starts and ends.

mod announce;
mod banner;
mod bus_auth;
mod cluster;
mod hot_keys;
mod pause;
mod pulse;
mod rebind;
mod replication;
mod run;
mod shutdown;
mod testing;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use crate::acl::{Terms, Users};
use crate::commands::{CommandTable, SlotsReplies};
use crate::config::{AclPubsubDefault, ClientClass, Config};
use crate::dispatch::Claims;
use crate::keyspace::{Expired, Store};
use crate::migration::Migration;
use crate::net::Listening;
use crate::oplog::{Oplog, Reach};
use crate::persistence::{Obstacle, Persistence};
use crate::pubsub::{Mail, Monitors, PubSub, Trackers};
use crate::replication::Replication;
use crate::scripting::Scripting;
use crate::session::{
    ADMIN_REPLY_BYTES_MAX, Client, ClientFlags, ClientInfo, Message, REPLY_ROOM_MAX, Registry,
};
use crate::shard::{Gate, Line, Mailbox, Release};
use crate::stats::{Accounting, CommandStats, CoreStats, Counter, Journal, Measure, Overrun};
use crate::sys::{huge_pages, program_pages};
use crate::tls::Tls;

pub use cluster::ClusterStartError;
pub use hot_keys::{HotKeyHunt, HotKeyReport, Work};
pub use pause::{Pause, PauseFor, PauseKind};
pub use pulse::Pulse;
pub use run::{RunError, run};
pub use shutdown::{End, Shutdown};
pub use testing::{REPLY_PEAK_RESET_MS, Testing};

/// The mailbox of an event loop.
pub type CoreMailbox = Mailbox<Message, mio::Waker>;

/// `maxmemory-clients` is no less than this.
const CLIENT_MEMORY_MIN: u64 = 128 * 1024;

/// What the log takes, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogMemory {
    /// For replicas that may come back.
    pub backlog: u64,
    /// Since somebody is behind.
    pub beyond_backlog: u64,
}

/// What was counted of a command.
#[derive(Debug, Clone, Copy)]
pub struct CommandTotals {
    pub calls: u64,
    /// How long they took.
    pub micros: u64,
    /// Refused before it ran.
    pub rejected: u64,
    /// Ran and answered an error.
    pub failed: u64,
}

/// Everything that the threads of the process share.
pub struct Server {
    pub config: Arc<Config>,
    pub store: Store,
    pub gate: Gate,
    /// What every change has done, for who follows.
    pub oplog: Arc<Oplog>,
    /// Who waits for the gate.
    pub line: Line,
    /// Likewise who waits for keys that long steps have.
    pub claims: Claims,
    pub mailboxes: Box<[CoreMailbox]>,
    pub stats: Box<[Arc<CoreStats>]>,
    pub clients: Registry,
    /// Connections of each core, for placing new ones.
    pub loads: Box<[AtomicUsize]>,
    pub commands: &'static CommandTable,
    pub pubsub: PubSub,
    pub pause: Pause,
    /// Clients in MONITOR mode.
    pub monitors: Monitors,
    /// Clients with tracking on.
    pub trackers: Trackers,
    pub is_cluster: bool,
    /// This node of the cluster.
    pub cluster: Option<Arc<crate::cluster::ClusterHandle>>,
    /// What clients are told of its slots.
    pub slots_replies: SlotsReplies,
    pub testing: Testing,
    pub shutdown: Shutdown,
    pub listening: Listening,
    /// Unix milliseconds.
    pub started_ms: u64,
    pub run_id: String,
    stopping: AtomicBool,
    /// Waits of clients that have begun: each has its number.
    pub waits: AtomicU64,
    pub lazy_free: crate::sys::LazyFree,
    /// How much memory is in use.
    pub accounting: Arc<Accounting>,
    /// For how long that was too much.
    pub overrun: Overrun,
    pub journal: Journal,
    pub hot_keys: HotKeyHunt,
    pub clock: quanta::Clock,
    pub scripting: Scripting,
    pub users: Users,
    pub replication: Replication,
    pub migration: Migration,
    pub persistence: Persistence,
    /// How far the log has come beyond this process.
    pub reach: Reach,
    /// What connections are encrypted with.
    pub tls: Tls,
}

impl Server {
    /// Event loops.
    pub fn cores(&self) -> usize {
        self.mailboxes.len()
    }

    /// Tells the cores that asked for what was released. Bit `c` stands for all cores equal to `c`
    /// modulo 64.
    pub fn tell(&self, release: Release) {
        self.post_to(release, || Message::Retry);
    }

    /// Posts a message to each of these cores.
    pub fn post_to(&self, cores: Release, message: impl Fn() -> Message) {
        if cores.is_empty() {
            return;
        }
        for (core, mailbox) in self.mailboxes.iter().enumerate() {
            if cores.0 >> (core % 64) & 1 != 0 {
                mailbox.post(message());
            }
        }
    }

    pub fn post(&self, core: usize, message: Message) {
        self.mailboxes[core].post(message);
    }

    /// Sends a message to everybody here who listens to a channel. Answers how many that are.
    pub fn publish(&self, is_sharded: bool, channel: &[u8], payload: &[u8]) -> usize {
        self.pubsub.publish(is_sharded, channel, payload, self.mail(ClientClass::Pubsub))
    }

    /// Mail to clients of a class.
    pub fn mail(&self, class: ClientClass) -> Mail<'_> {
        Mail::new(&self.mailboxes, self.config.client_output_buffer_limit.get(class).hard)
    }

    /// Tells those who listen to shard channels of which `gone` holds that they do no more.
    pub fn end_shard_channels(&self, gone: impl Fn(&[u8]) -> bool) {
        for (channel, listeners) in self.pubsub.shard_listeners(gone) {
            let channel: Arc<[u8]> = channel.into();
            for conn in listeners {
                let channel = channel.clone();
                self.post(usize::from(conn.core), Message::ShardChannelGone { conn, channel });
            }
        }
    }

    /// What all clients together may take, in bytes; 0 for no limit. A percentage is one of
    /// `maxmemory`, and never so little that nobody could talk to the server any more.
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

    /// How many more bytes the admin port may buffer.
    pub fn admin_memory_available(&self) -> u64 {
        self.clients.admin.available(self.client_memory_max())
    }

    /// The hard limit of a client's output buffer, or 0 if it has none. A connection that carries a
    /// request of the admin port always has one.
    pub fn output_bytes_max(&self, client: &ClientInfo, class: ClientClass) -> u64 {
        let configured = self.config.client_output_buffer_limit.get(class).hard;
        if client.relay.is_none() {
            return configured;
        }
        let buffered = client.output_bytes.load(Ordering::Relaxed);
        let limit = (buffered + self.admin_memory_available())
            .clamp(REPLY_ROOM_MAX.into(), ADMIN_REPLY_BYTES_MAX as u64);
        if configured == 0 { limit } else { limit.min(configured) }
    }

    /// By how many bytes the memory that counts exceeds `max`. What clients use above
    /// `maxmemory-clients` does not count: they are evicted, rather than keys.
    #[inline]
    pub fn memory_above(&self, max: u64) -> u64 {
        let uncounted = || {
            let of_clients = match self.client_memory_max() {
                0 => 0,
                clients_max => self.clients.memory().saturating_sub(clients_max),
            };
            of_clients
                + self.clients.leaving()
                + self.clients.admin.exempt_bytes()
                + self.log_memory().beyond_backlog
        };
        // Read on both sides, since other threads change it along with their balances.
        let before = uncounted();
        match self.accounting.counted().saturating_sub(max) {
            above if above <= before => 0,
            above => above.saturating_sub(before.max(uncounted())),
        }
    }

    /// What the log takes. What is kept only since somebody has yet to read it does not count towards
    /// `maxmemory`: each key that was evicted for it would make it longer.
    pub fn log_memory(&self) -> LogMemory {
        let (bytes, kept) = (self.oplog.heap_bytes(), self.backlog_bytes_max());
        let backlog = bytes.min(kept);
        let exports = self.migration.slots.buffered_bytes.load(Ordering::Relaxed);
        LogMemory { backlog, beyond_backlog: bytes - backlog + exports }
    }

    /// Forgets what nobody reads any more of the log, but for the backlog.
    pub fn trim_log(&self) {
        // The AOF writer shares the chunks that it has read but not written. They stay in the log,
        // so that `log_memory` excludes them from `maxmemory`.
        let kept_bytes = self.backlog_bytes_max().max(self.aof_lag_bytes());
        // Else keys would be evicted for what is neither in the log any more nor known to be free.
        self.accounting.count(|| self.oplog.trim(kept_bytes));
    }

    fn backlog_bytes_max(&self) -> u64 {
        let keeps = self.replication.keeps_backlog();
        if keeps { self.config.repl_backlog_size.get() as u64 } else { 0 }
    }

    /// A counter of all cores together.
    pub fn total(&self, of: impl Fn(&CoreStats) -> u64) -> u64 {
        self.stats.iter().map(|stats| of(stats)).sum()
    }

    /// What all cores have counted of a command.
    pub fn command_totals(&self, id: usize) -> CommandTotals {
        let total =
            |of: fn(&CommandStats) -> &Counter| self.total(|core| of(&core.commands[id]).get());
        CommandTotals {
            calls: total(|stats| &stats.calls),
            micros: self.clock.delta_as_nanos(0, total(|stats| &stats.ticks)) / 1000,
            rejected: total(|stats| &stats.rejected),
            failed: total(|stats| &stats.failed),
        }
    }

    /// Puts the account of the memory in use right, which drifts while threads that are no cores take
    /// or free some. Asking the allocator is dear, the more so for what it pushes out of the caches.
    pub fn correct_accounting(&self) {
        self.accounting.correct();
        self.clients.admin.end_period();
    }

    /// Lets go of what only the start needed, a second after it or after the data have come.
    pub fn forget_start(&self, now_ms: u64) {
        if now_ms >= self.started_ms + 1000 && !self.persistence.is_starting() {
            program_pages::forget_start();
        }
    }

    /// What is in use for other things than data: what the server started with, clients, scripts, and
    /// buffers that have grown for a giant command.
    pub fn memory_beside_data(&self) -> u64 {
        self.journal.memory_at_start()
            + self.clients.memory_with_admin()
            + self.scripting.bytes()
            + self.oplog.heap_bytes()
            + self.total(|core| core.spare_room.get())
    }

    /// Takes the samples from which `instantaneous_*` of INFO are averaged, and looks at how much data
    /// there is.
    pub fn sample_rates(&self) {
        let used = self.accounting.used();
        self.journal.note_memory(used);
        if used > self.journal.memory_at_start() + huge_pages::WORTH_BYTES {
            huge_pages::release();
        }
        self.journal.rates.sample(crate::sys::unix_us(), |measure| match measure {
            Measure::Commands => self.total(|core| core.commands_processed.get()),
            Measure::InputBytes => self.total(|core| core.net_input_bytes.get()),
            Measure::OutputBytes => self.total(|core| core.net_output_bytes.get()),
            Measure::Rounds => self.total(|core| core.loops.get()),
            Measure::Work => {
                self.clock.delta_as_nanos(0, self.total(|core| core.loop_ticks.get())) / 1000
            }
            Measure::ReplicationInputBytes => {
                self.replication.counts.received_bytes.load(Ordering::Relaxed)
            }
            Measure::ReplicationOutputBytes => {
                self.replication.counts.sent_bytes.load(Ordering::Relaxed)
            }
        });
    }

    /// Whether a client has to log in before it may do anything else.
    #[inline]
    pub fn is_stranger(&self, client: &Client) -> bool {
        client.flags.has(ClientFlags::UNAUTHENTICATED) && !self.users.is_open()
    }

    /// What rules of users mean now.
    pub fn acl_terms(&self) -> Terms<'static> {
        let all_channels = self.config.acl_pubsub_default.get() == AclPubsubDefault::AllChannels;
        Terms { catalog: crate::commands::catalog(), all_channels }
    }

    /// Closes another client's connection. Nobody finds it any more from now on.
    pub fn dismiss(&self, info: &ClientInfo) {
        info.killed.store(true, Ordering::Release);
        self.replication.end_link(info);
        if self.clients.dismiss(info) {
            let message = Message::Kill { conn: info.conn, gently: false };
            self.post(usize::from(info.conn.core), message);
        }
    }

    /// Whether keys that expired stay: they are merely not there, for now.
    pub fn keeps_expired(&self, now_ms: u64) -> bool {
        self.config.import_mode.get()
            || self.replication.is_replica()
            || self.pause.until(now_ms).is_some()
            // What follows in the file may give them more time.
            || self.persistence.refuses(Obstacle::Loading)
    }

    /// What becomes of expired keys and fields that a client meets.
    pub fn expired(&self, client: &Client, now_ms: u64) -> Expired {
        match self.keeps_expired(now_ms) {
            _ if client.flags.has(ClientFlags::LOG) => Expired::Shows,
            false => Expired::Goes,
            true if client.flags.has(ClientFlags::IMPORT_SOURCE)
                && self.config.import_mode.get() =>
            {
                Expired::Shows
            }
            true => Expired::Stays,
        }
    }

    /// Whether clients may change nothing, since the data are a primary's.
    pub fn refuses_writes(&self) -> bool {
        self.replication.is_replica() && self.config.replica_read_only.get()
    }

    /// Whether the data are a replica's that has lost its primary, and are not to be shown.
    pub fn is_stale(&self) -> bool {
        self.replication.is_replica()
            && (!self.replication.is_link_up() || self.persistence.refuses(Obstacle::Unwritten))
            && (!self.config.replica_serve_stale_data.get() || self.has_partial_transaction())
    }

    /// Whether `min-replicas-to-write` asks for more replicas than there are.
    #[inline]
    pub fn lacks_replicas(&self) -> bool {
        let wanted = self.config.min_replicas_to_write.get();
        wanted > 0
            && self.config.min_replicas_max_lag.get() > 0
            && !self.replication.is_replica()
            && (self.replication.good_replicas() as i64) < wanted
    }

    /// Whether the loops were told to stop.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Asks all loops to stop.
    pub fn stop(&self) {
        if !self.stopping.swap(true, Ordering::SeqCst) {
            // Whose connection closes knows that there is no use in connecting again.
            self.listening.end();
            for core in 0..self.cores() {
                self.post(core, Message::Stop);
            }
        }
    }
}
