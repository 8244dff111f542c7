//! Replication: this server follows another, or others follow it.
//!
//! Every link has a task on a thread of its own, beside the event loops. A *replica* of ours is a reader of the
//! log with a socket ([`feed`]), to which cores write as long as it keeps up ([`line`]); what it lacks from before is a snapshot. Our *primary* sends us its log, which
//! we apply and keep as our own ([`follow`]), so that offsets are the same along a chain and whoever was fed by
//! one server can go on with another. [`Replication`] is what commands know and decide of it.
//!
//! Knows nothing of files or event loops; a replica's connection is handed over by its event loop once it has
//! asked to be fed.

mod apply;
mod backoff;
mod eligibility;
mod failover;
mod feed;
mod filtered;
mod follow;
mod history;
mod line;
mod plan;
mod service;
mod snapshots;
mod transfer;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::AbortHandle;

pub use eligibility::{Halt, PromotionBlocker};
pub use failover::{Failover, FailoverError, FailoverState};
pub use filtered::Filter;
pub use follow::connect;
pub use history::{History, ReplId};
pub use service::start;

use crate::cluster::NodeId;
use crate::commands::{Ending, LogGoal};
use crate::config::Config;
use crate::net::Socket;
use crate::oplog::Reader;
use crate::rdb::Format;
use crate::session::ClientInfo;
use crate::sys::steady_ms;
use line::Line;

/// What a replica has said of itself before it asks to be fed.
#[derive(Debug, Clone, Default)]
pub struct ReplicaHello {
    pub port: u16,
    pub ip: Option<String>,
    /// It finds the end of a snapshot whose length it is not told.
    pub takes_eof: bool,
    /// It goes on with a primary of another name.
    pub takes_psync2: bool,
    /// Which node it is, in a cluster.
    pub node: Option<NodeId>,
    /// Valkey's version, as major and minor number.
    pub version: Option<(u32, u32)>,
    /// Redis 8 and later offer a second connection for the snapshot.
    pub offers_rdb_channel: bool,
    /// It wants a snapshot and nothing after it.
    pub rdb_only: bool,
    /// It wants a snapshot without keys.
    pub filter: Option<Filter>,
}

/// The RDB formats in which a replica is sent its snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Formats {
    usual: Format,
    /// The format if the data has hash field TTLs. `None` if the replica cannot read them.
    with_field_ttls: Option<Format>,
}

impl ReplicaHello {
    /// The newest format that it reads, so far as it can be told.
    pub fn format(&self) -> Format {
        match self.version {
            Some(version) if version >= (9, 0) => Format::Valkey80,
            Some(_) => Format::Redis11,
            None if self.offers_rdb_channel => Format::Redis12,
            // Valkey's and Redis' own tools, which say nothing of themselves, read this.
            None if self.rdb_only => Format::Redis11,
            None => Format::Redis10,
        }
    }

    /// `configured` is `rdb-format`. It decides where the handshake does not identify the peer.
    fn formats(&self, configured: Format) -> Formats {
        let usual = self.format();
        let with_field_ttls = match (usual, configured) {
            (Format::Valkey80 | Format::Redis12, _) => Some(usual),
            // Valkey before 9 has no field TTLs.
            _ if self.version.is_some() => None,
            (_, Format::Redis11 | Format::Redis10) => None,
            // `redis-cli --rdb` gets the format of the server's own RDB file.
            _ if self.rdb_only => Some(configured),
            // Redis 7.4 has the same handshake as older versions, which cannot load this data.
            _ => Some(Format::Redis12),
        };
        Formats { usual, with_field_ttls }
    }
}

/// A wish to be fed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedRequest {
    /// PSYNC: from an offset of a history on, if that can be had. The asker may have been our primary until now,
    /// who wants us to lead.
    From { id: Vec<u8>, offset: i64, is_to_lead: bool },
    /// SYNC: a snapshot, without a word before it.
    Everything,
}

/// A connection that is to be fed, on its way from its event loop.
#[derive(Debug)]
pub struct NewReplica {
    pub socket: Socket,
    pub info: Arc<ClientInfo>,
    pub hello: ReplicaHello,
    pub request: FeedRequest,
}

/// How far a replica is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaState {
    /// Its snapshot has not begun.
    WaitsForSnapshot,
    /// Its snapshot is being taken, and may be on its way already.
    TakesSnapshot,
    /// It takes a snapshot that was complete before.
    TakesFile,
    Online,
}

impl ReplicaState {
    /// As INFO calls it.
    pub fn name(self) -> &'static str {
        match self {
            Self::WaitsForSnapshot | Self::TakesSnapshot => "wait_bgsave",
            Self::TakesFile => "send_bulk",
            Self::Online => "online",
        }
    }

    /// Whether it has been told how the log is called that it is to follow.
    fn has_begun(self) -> bool {
        self != Self::WaitsForSnapshot
    }

    fn from_u8(state: u8) -> Self {
        let all = [Self::WaitsForSnapshot, Self::TakesSnapshot, Self::TakesFile, Self::Online];
        all[usize::from(state)]
    }
}

/// What others may know of a replica that is fed here.
#[derive(Debug)]
pub struct Replica {
    pub info: Arc<ClientInfo>,
    pub ip: String,
    pub port: u16,
    /// Known if the replica says it, which those of Valkey do since 9.0.
    pub node: Option<NodeId>,
    state: AtomicU8,
    /// The offsets that it has applied, and has safely in its file.
    acked: AtomicU64,
    acked_file: AtomicU64,
    /// By [`steady_ms`].
    acked_ms: AtomicU64,
    /// When the pending write to its socket started, by the same clock; 0 if there is none.
    write_started_ms: AtomicU64,
    /// It has been sent its snapshot, and the primary waits for it to acknowledge or disconnect.
    is_loading: AtomicBool,
    /// The log from `sent` on is retained for it.
    retains_log: AtomicBool,
    /// How far it was sent the log.
    sent: AtomicU64,
    /// It says how far it is. Who asks by SYNC does not.
    acknowledges: bool,
    /// It was disconnected for being too far behind, so the log is not retained for its return.
    is_hopeless: AtomicBool,
    task: OnceLock<AbortHandle>,
}

impl Replica {
    pub fn state(&self) -> ReplicaState {
        ReplicaState::from_u8(self.state.load(Ordering::Relaxed))
    }

    fn set_state(&self, state: ReplicaState) {
        self.state.store(state as u8, Ordering::Relaxed);
    }

    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::Acquire)
    }

    pub fn acked_file(&self) -> u64 {
        self.acked_file.load(Ordering::Acquire)
    }

    /// How far it was sent the log.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Counts the log from `offset` on towards this replica's output buffer limit.
    fn retain_log_from(&self, offset: u64) {
        self.sent.store(offset, Ordering::Relaxed);
        self.retains_log.store(true, Ordering::Release);
    }

    fn tell_end(&self, reason: &str) {
        tracing::warn!("Disconnecting replica {}:{}: {reason}", self.ip, self.port);
    }

    /// Seconds since it said how far it is.
    pub fn lag_s(&self) -> u64 {
        steady_ms().saturating_sub(self.acked_ms.load(Ordering::Relaxed)) / 1000
    }
}

/// How far we are with our primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// There is none yet, or no more.
    Connect,
    Connecting,
    Handshake,
    /// It sends a snapshot, so many bytes of so many (0: it does not say), since so long (Unix milliseconds).
    Sync {
        received: u64,
        total: u64,
    },
    Connected,
}

impl LinkState {
    /// As ROLE calls it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Connecting => "connecting",
            Self::Handshake => "handshake",
            Self::Sync { .. } => "sync",
            Self::Connected => "connected",
        }
    }
}

/// The server that this one follows.
#[derive(Debug, Clone)]
pub struct Primary {
    pub host: String,
    pub port: u16,
    pub link: LinkState,
    /// When it was last heard of, and since when it is gone, by [`steady_ms`].
    pub heard_ms: u64,
    pub down_since_ms: u64,
    /// We have had all of its data.
    pub was_in_sync: bool,
}

/// What changes together when it changes.
#[derive(Debug, Default)]
struct Roles {
    history: History,
    primary: Option<Primary>,
    /// Changes with the primary: what an older link still brings is not wanted any more.
    generation: u64,
    /// See [`Replication::is_sync_incomplete`].
    is_sync_incomplete: bool,
    halt: Option<Halt>,
}

/// An order for the thread of the links.
#[derive(Debug)]
enum Order {
    Feed(Box<NewReplica>),
    AskHowFar,
    /// Somebody waits until replicas have applied the log, for so long at the most.
    AwaitReplicas(LogGoal, Duration, Ending),
    /// The node with this id is to take over; for a cluster.
    HandOver(NodeId),
    /// The primary has changed, or there is none any more.
    Follow,
    Stop,
}

/// What this server knows of its replicas and of its primary.
#[derive(Debug)]
pub struct Replication {
    roles: Mutex<Roles>,
    is_replica: AtomicBool,
    is_link_up: AtomicBool,
    replicas: Mutex<Vec<Arc<Replica>>>,
    /// Those that the log is sent to.
    lines: RwLock<Vec<Arc<Line>>>,
    /// Replicas that are online and have answered lately.
    good_replicas: AtomicUsize,
    /// Up to where in the log the primary has sent it; 0 without a link.
    pub received: AtomicU64,
    /// A snapshot of the log that we have is being loaded beside our data, as `repl-diskless-load swapdb` asks.
    pub loads_beside: AtomicBool,
    /// Snapshots for replicas that are being taken.
    pub snapshots: AtomicUsize,
    /// A replica with the handshake of Redis 7 has connected since the start.
    has_fed_redis_7: AtomicBool,
    orders: OnceLock<UnboundedSender<Order>>,
    failover: Mutex<Option<Failover>>,
    /// Links begin when the data are loaded that this server starts with.
    is_open: AtomicBool,
    /// Nothing is said to replicas but changes: they are to stop where the log does.
    is_silent: AtomicBool,
    /// What replicas lack that have been lost, and since when they are, by [`steady_ms`].
    lost: Mutex<Vec<(Reader, u64)>>,
    /// The database that the primary's log has chosen where we are in it.
    chosen_db: AtomicU16,
    keeps_backlog: AtomicBool,
    /// The last part of the log in which our primary has changed nothing: it only says that it is there.
    quiet: Mutex<Range<u64>>,
    /// Told whenever a replica says how far it is.
    heard: Notify,
    pub counts: Counts,
}

/// What INFO counts.
#[derive(Debug, Default)]
pub struct Counts {
    pub full_syncs: AtomicU64,
    pub partial_syncs: AtomicU64,
    pub partial_refusals: AtomicU64,
    /// What came from primaries and went to replicas: snapshots and the log.
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
}

impl Counts {
    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        let Self { full_syncs, partial_syncs, partial_refusals, received_bytes, sent_bytes } = self;
        for count in [full_syncs, partial_syncs, partial_refusals, received_bytes, sent_bytes] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

impl Default for Replication {
    fn default() -> Self {
        Self {
            roles: Mutex::default(),
            is_replica: AtomicBool::new(false),
            is_link_up: AtomicBool::new(false),
            replicas: Mutex::default(),
            lines: RwLock::default(),
            good_replicas: AtomicUsize::new(0),
            received: AtomicU64::new(0),
            loads_beside: AtomicBool::new(false),
            snapshots: AtomicUsize::new(0),
            has_fed_redis_7: AtomicBool::new(false),
            orders: OnceLock::new(),
            failover: Mutex::default(),
            is_open: AtomicBool::new(false),
            is_silent: AtomicBool::new(false),
            lost: Mutex::default(),
            chosen_db: AtomicU16::new(0),
            keeps_backlog: AtomicBool::new(false),
            quiet: Mutex::default(),
            heard: Notify::new(),
            counts: Counts::default(),
        }
    }
}

impl Replication {
    /// Whether this server follows another.
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Relaxed)
    }

    /// Whether a replica with the handshake of Redis 7 has connected since the start.
    pub fn has_fed_redis_7(&self) -> bool {
        self.has_fed_redis_7.load(Ordering::Relaxed)
    }

    /// Our primary has changed nothing in this part of the log.
    fn note_quiet(&self, part: Range<u64>) {
        let mut quiet = self.quiet.lock();
        if part.is_empty() {
            return;
        }
        if quiet.end == part.start {
            quiet.end = part.end;
        } else {
            *quiet = part;
        }
    }

    /// Up to where there are changes in a log that ends at `end`.
    pub fn last_change(&self, end: u64) -> u64 {
        let quiet = self.quiet.lock();
        if quiet.end == end { quiet.start } else { end }
    }

    /// Whether the primary's changes arrive.
    #[inline]
    pub fn is_link_up(&self) -> bool {
        self.is_link_up.load(Ordering::Relaxed)
    }

    pub fn primary(&self) -> Option<Primary> {
        self.roles.lock().primary.clone()
    }

    /// How many milliseconds our primary was not heard; `None` if there is none, or we never had its data.
    pub fn data_age(&self) -> Option<u64> {
        let roles = self.roles.lock();
        let primary = roles.primary.as_ref().filter(|primary| primary.was_in_sync)?;
        let is_up = primary.link == LinkState::Connected;
        let since = if is_up { primary.heard_ms } else { primary.down_since_ms };
        Some(steady_ms().saturating_sub(since))
    }

    pub fn history(&self) -> History {
        self.roles.lock().history.clone()
    }

    /// The database that the primary's log has chosen where we are in it.
    pub fn chosen_db(&self) -> u16 {
        self.chosen_db.load(Ordering::Relaxed)
    }

    /// Whether the end of the log is kept for replicas that may come back.
    pub fn keeps_backlog(&self) -> bool {
        self.keeps_backlog.load(Ordering::Relaxed)
    }

    pub fn keep_backlog(&self, keeps: bool) {
        self.keeps_backlog.store(keeps, Ordering::Relaxed);
    }

    /// What comes from now on belongs to nothing that others know.
    pub fn begin_history(&self) {
        self.roles.lock().history = History::default();
    }

    /// The same, if there is a primary: it does not say it again for those who begin to read there.
    pub fn db_of_primary(&self) -> Option<u16> {
        self.is_replica().then(|| self.chosen_db())
    }

    fn choose_db(&self, db: u16) {
        self.chosen_db.store(db, Ordering::Relaxed);
    }

    /// The data are a copy of a primary's, whose log goes on where `restart` has ours begin. Nobody comes between the
    /// two who asks for the log. Every shard is held.
    fn adopt_history(&self, id: ReplId, db: u16, restart: impl FnOnce()) {
        let mut roles = self.roles.lock();
        roles.history.adopt(id);
        restart();
        drop(roles);
        self.choose_db(db);
        self.drop_replicas();
    }

    /// The data are those that this server had before it was restarted, at an offset of a log.
    pub fn resume_history(&self, id: ReplId, offset: u64, db: u16) {
        let mut roles = self.roles.lock();
        match roles.primary {
            Some(_) => roles.history.adopt(id),
            None => roles.history.resume(id, offset),
        }
        drop(roles);
        self.choose_db(db);
        self.keep_backlog(true);
    }

    /// Has somebody begin to read who has read the history `id` up to `position`, if that is what we have. Answers its
    /// name, too.
    fn read_on<T>(
        &self,
        id: &[u8],
        position: u64,
        read: impl FnOnce() -> Option<T>,
    ) -> Option<(ReplId, T)> {
        let roles = self.roles.lock();
        let is_same = roles.history.covers(id, position);
        if is_same { Some((roles.history.id, read()?)) } else { None }
    }

    /// Whether the log up to `position` is the one that is known as `id`.
    fn is_known_as(&self, id: &ReplId, position: u64) -> bool {
        self.roles.lock().history.covers(id.as_str().as_bytes(), position)
    }

    /// Ends the links to replicas who were told another name of the log. They come back at once, and hear how it is
    /// called now; or they get everything, if what they have is not a part of it.
    pub fn drop_replicas(&self) {
        let replicas = self.replicas.lock();
        let was_told = |replica: &&Arc<Replica>| replica.state().has_begun();
        for task in replicas.iter().filter(was_told).filter_map(|replica| replica.task.get()) {
            task.abort();
        }
    }

    /// Ends the link to a replica if that is the client that was just killed, before it is sent what is written next.
    pub fn end_link(&self, killed: &ClientInfo) {
        let replicas = self.replicas.lock();
        let found = replicas.iter().find(|replica| replica.info.id == killed.id);
        if let Some((replica, task)) =
            found.and_then(|replica| Some((replica, replica.task.get()?)))
        {
            replica.tell_end("it was to be closed");
            task.abort();
        }
    }

    pub fn replicas(&self) -> Vec<Arc<Replica>> {
        self.replicas.lock().clone()
    }

    /// Replicas that are online and have answered within `min-replicas-max-lag`.
    pub fn good_replicas(&self) -> usize {
        self.good_replicas.load(Ordering::Relaxed)
    }

    /// Counts them anew.
    pub(crate) fn count_good_replicas(&self, config: &Config) {
        let (now_ms, max_lag_ms) = (steady_ms(), config.min_replicas_max_lag.get() as u64 * 1000);
        let is_good = |replica: &&Arc<Replica>| {
            let lag_ms = now_ms.saturating_sub(replica.acked_ms.load(Ordering::Relaxed));
            replica.state() == ReplicaState::Online && lag_ms <= max_lag_ms
        };
        let good = self.replicas.lock().iter().filter(is_good).count();
        self.good_replicas.store(good, Ordering::Relaxed);
    }

    /// Replicas that have applied the log up to an offset, or have it in their files.
    pub fn replicas_at(&self, offset: u64, in_files: bool) -> usize {
        let replicas = self.replicas.lock();
        let reached = |r: &Replica| if in_files { r.acked_file() } else { r.acked() };
        let has_it = |r: &&Arc<Replica>| r.state() == ReplicaState::Online && reached(r) >= offset;
        replicas.iter().filter(has_it).count()
    }

    /// Whether a replica that is in sync has yet to say that it has the log up to an offset.
    pub fn is_awaited_at(&self, offset: u64) -> bool {
        let replicas = self.replicas.lock();
        let says_so = |r: &&Arc<Replica>| r.state() == ReplicaState::Online && r.acknowledges;
        replicas.iter().filter(says_so).any(|replica| replica.acked() < offset)
    }

    /// Asks all replicas how far they are: otherwise they tell it once a second.
    pub fn ask_how_far(&self) {
        self.order(Order::AskHowFar);
    }

    /// Tells when replicas have applied the log as far as `goal`, or that the time is up.
    pub fn await_replicas(&self, goal: LogGoal, patience: Duration, ending: Ending) {
        self.order(Order::AwaitReplicas(goal, patience, ending));
    }

    /// Tells all replicas that the one with this node id is to take over.
    pub fn hand_over_to(&self, node: NodeId) {
        self.order(Order::HandOver(node));
    }

    /// Feeds a connection from now on.
    pub fn feed(&self, replica: NewReplica) {
        self.order(Order::Feed(Box::new(replica)));
    }

    /// Follows a primary from now on. Every shard is held, and nothing of the old one's comes any more.
    pub fn follow(&self, host: String, port: u16) {
        let mut roles = self.roles.lock();
        roles.generation += 1;
        let link = LinkState::Connect;
        roles.primary = Some(Primary {
            host,
            port,
            link,
            heard_ms: 0,
            down_since_ms: steady_ms(),
            was_in_sync: false,
        });
        self.is_replica.store(true, Ordering::Relaxed);
        self.keep_backlog(true);
        self.is_link_up.store(false, Ordering::Relaxed);
        drop(roles);
        self.order(Order::Follow);
    }

    /// Follows nobody any more; the log is at `offset`. Every shard is held. `false`: it followed nobody.
    pub fn lead(&self, offset: u64) -> bool {
        let mut roles = self.roles.lock();
        if roles.primary.take().is_none() {
            return false;
        }
        roles.generation += 1;
        roles.history.branch(offset);
        (roles.is_sync_incomplete, roles.halt) = (false, None);
        self.is_replica.store(false, Ordering::Relaxed);
        self.is_link_up.store(false, Ordering::Relaxed);
        drop(roles);
        self.drop_replicas();
        self.order(Order::Follow);
        true
    }

    /// The data that this server starts with are there: links begin.
    pub fn open(&self) {
        self.is_open.store(true, Ordering::Release);
        self.order(Order::Follow);
    }

    /// Whether they are there.
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Says nothing to replicas but changes from now on, or speaks again.
    pub fn be_silent(&self, is_silent: bool) {
        self.is_silent.store(is_silent, Ordering::Relaxed);
    }

    pub fn stop(&self) {
        self.order(Order::Stop);
    }

    fn order(&self, order: Order) {
        if let Some(orders) = self.orders.get() {
            // Without the thread the process ends.
            let _ = orders.send(order);
        }
    }

    /// Whom to follow, and the number of that decision.
    fn target(&self) -> (u64, Option<(String, u16)>) {
        let roles = self.roles.lock();
        let primary = roles.primary.as_ref().filter(|_| self.is_open());
        let target = primary.map(|primary| (primary.host.clone(), primary.port));
        (roles.generation, target)
    }

    /// Whether a link is still wanted.
    pub fn is_current(&self, generation: u64) -> bool {
        self.roles.lock().generation == generation
    }

    /// Our primary goes on under another name, from an offset on.
    fn rename_history(&self, id: ReplId, offset: u64) {
        let mut roles = self.roles.lock();
        let is_new = roles.history.id != id;
        roles.history.rename(id, offset);
        drop(roles);
        if is_new {
            self.drop_replicas();
        }
    }

    /// Notes how far the link of a generation is.
    fn note_link(&self, generation: u64, state: LinkState) {
        let mut roles = self.roles.lock();
        if roles.generation != generation {
            return;
        }
        let Some(primary) = &mut roles.primary else { return };
        if primary.link == LinkState::Connected && state != LinkState::Connected {
            primary.down_since_ms = steady_ms();
        }
        if state == LinkState::Connected {
            // It has just said how the log goes on, and may say nothing more before it fails.
            primary.heard_ms = steady_ms();
            primary.was_in_sync = true;
        }
        primary.link = state;
        self.is_link_up.store(state == LinkState::Connected, Ordering::Relaxed);
    }

    fn note_heard(&self, generation: u64) {
        let mut roles = self.roles.lock();
        if roles.generation == generation
            && let Some(primary) = &mut roles.primary
        {
            primary.heard_ms = steady_ms();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A primary that is started again from a file has not heard its own PINGs. It has lost nothing by that.
    #[test]
    fn signs_of_life_are_no_changes() {
        let replication = Replication::default();
        assert_eq!(replication.last_change(100), 100);
        replication.note_quiet(100..114);
        replication.note_quiet(114..128);
        assert_eq!(replication.last_change(128), 100);
        assert_eq!(replication.last_change(200), 200, "something was changed since");
        replication.note_quiet(200..214);
        assert_eq!(replication.last_change(214), 200);
    }
}
