//! The state of one client.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tsubame_acl::{Account, Credential};
use tsubame_base::CompactSort;
use tsubame_base::protocol::{OwnedArgs, RespVersion};
use tsubame_base::shard::BlockHandle;
use tsubame_base::sys::Buffer;
use tsubame_cluster::slot_map::AddressKind;
use tsubame_config::ClientClass;
use tsubame_storage::keyspace::{LockSet, WatchFlag};
use tsubame_storage::rdb::PayloadWriter;
use tsubame_storage::tier::Fetches;

use crate::pubsub::{ChannelKind, Tracker};
use crate::server::ClientLimits;
use crate::server::command::{Command, CommandError, PendingReply, TimeoutReply, WaitTarget};
use crate::server::replication::{ReplicaHandshake, SyncRequest};
use crate::server::slot_migrations::SlotMigration;
use crate::session::{ClientFlags, ClientInfo, ConnId, PushMode, Trace};

/// A command queued by `MULTI`.
#[derive(Debug)]
pub struct QueuedCommand {
    pub command: &'static Command,
    pub args: OwnedArgs,
    /// The database that it is going to run in.
    pub db: u16,
}

/// The state of an open `MULTI`.
#[derive(Debug, Default)]
pub struct Multi {
    pub queue: Vec<QueuedCommand>,
    /// A command was rejected while queueing, so `EXEC` fails with `EXECABORT`.
    pub is_dirty: bool,
    /// The database of the last valid `SELECT` in the queue.
    pub selected_db: Option<u16>,
    pub bytes: usize,
    /// The size of the queue for `client-query-buffer-limit`, as Valkey counts it.
    pub argument_bytes: usize,
    /// The size of the `MULTI` request. `EXEC` adds it to the statistics of its slot.
    pub wire_bytes: u64,
}

/// A key that a client watches.
#[derive(Debug)]
pub struct WatchedKey {
    pub db: u16,
    pub key: Box<[u8]>,
    /// The time of `WATCH`, in Unix milliseconds.
    pub since_ms: u64,
}

/// A client's subscriptions of one kind.
#[derive(Debug, Default)]
pub struct SubscriptionSet {
    /// Maps each name to a number that increases in subscription order.
    sequence_numbers: HashMap<Box<[u8]>, u64>,
    next_number: u64,
}

impl SubscriptionSet {
    fn insert(&mut self, name: &[u8]) -> bool {
        if self.sequence_numbers.contains_key(name) {
            return false;
        }
        self.sequence_numbers.insert(name.into(), self.next_number);
        self.next_number += 1;
        true
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        let was_subscribed = self.sequence_numbers.remove(name).is_some();
        self.sequence_numbers.shrink_if_sparse();
        was_subscribed
    }

    pub fn len(&self) -> usize {
        self.sequence_numbers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sequence_numbers.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.sequence_numbers.keys().map(|name| &**name)
    }

    /// Returns the names in subscription order, as Valkey does for small sets.
    pub fn in_order(&self) -> Vec<Box<[u8]>> {
        let mut names: Vec<_> = self.sequence_numbers.iter().collect();
        names.compact_sort_by_key(|(_, number)| **number);
        names.into_iter().map(|(name, _)| name.clone()).collect()
    }
}

/// The channels, patterns and shard channels that a client is subscribed to.
#[derive(Debug, Default)]
pub struct Subscriptions {
    pub channels: SubscriptionSet,
    pub patterns: SubscriptionSet,
    pub shard_channels: SubscriptionSet,
    /// Memory usage of the names.
    bytes: usize,
}

impl Subscriptions {
    /// Returns the subscriptions of one kind.
    pub fn of_kind(&self, kind: ChannelKind) -> &SubscriptionSet {
        match kind {
            ChannelKind::Channel => &self.channels,
            ChannelKind::Pattern => &self.patterns,
            ChannelKind::Shard => &self.shard_channels,
        }
    }

    fn of_kind_mut(&mut self, kind: ChannelKind) -> &mut SubscriptionSet {
        match kind {
            ChannelKind::Channel => &mut self.channels,
            ChannelKind::Pattern => &mut self.patterns,
            ChannelKind::Shard => &mut self.shard_channels,
        }
    }

    /// Adds a subscription. Returns `false` if it already exists.
    pub fn insert(&mut self, kind: ChannelKind, name: &[u8]) -> bool {
        let is_new = self.of_kind_mut(kind).insert(name);
        if is_new {
            self.bytes += name.len() + ELEMENT_OVERHEAD_BYTES;
        }
        is_new
    }

    /// Removes a subscription. Returns `false` if it does not exist.
    pub fn remove(&mut self, kind: ChannelKind, name: &[u8]) -> bool {
        let was_present = self.of_kind_mut(kind).remove(name);
        if was_present {
            self.bytes -= name.len() + ELEMENT_OVERHEAD_BYTES;
        }
        was_present
    }

    /// Returns the count that `SUBSCRIBE` and `PSUBSCRIBE` report. It excludes shard channels.
    pub fn count(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    pub fn is_empty(&self) -> bool {
        self.count() == 0 && self.shard_channels.is_empty()
    }
}

/// The key prefixes of a client in broadcast tracking mode.
#[derive(Debug, Default)]
pub struct Prefixes {
    names: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl Prefixes {
    /// Adds a prefix. Returns `false` if it is already present.
    pub fn insert(&mut self, prefix: &[u8]) -> bool {
        let is_new = self.names.insert(prefix.into());
        if is_new {
            self.bytes += prefix.len() + ELEMENT_OVERHEAD_BYTES;
        }
        is_new
    }

    pub fn len(&self) -> usize {
        self.names.len()
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns the prefixes in lexicographic order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.names.iter().map(|prefix| &**prefix)
    }
}

/// Why a blocked client is unblocked without being served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnblockReason {
    TimedOut,
    /// `CLIENT UNBLOCK` with `ERROR`.
    Unblocked,
    /// The log offset that `WAIT` or `WAITAOF` was waiting for has been reached.
    OffsetReached,
    /// This server can no longer serve the client, for example because its keys have moved or the
    /// AOF was disabled.
    CannotServe(CommandError),
}

/// The state of a client in a blocking command.
#[derive(Debug)]
pub struct BlockedState {
    pub handle: Arc<BlockHandle>,
    /// Set if the wait was cancelled during an attempt to serve the client. Applies if that attempt
    /// fails.
    pub cancel_reason: Option<UnblockReason>,
    pub db: u16,
    pub keys: Vec<Box<[u8]>>,
    pub deadline_ms: Option<u64>,
    pub on_timeout: TimeoutReply,
    pub command: &'static Command,
    pub args: Arc<OwnedArgs>,
    /// Execution time before the command blocked.
    pub spent_ticks: u64,
    /// The size of the request.
    pub wire_bytes: u64,
    /// The Unix time at which the command is retried even if no key changes. Each failed attempt
    /// updates it.
    pub retry_at_ms: Option<Arc<AtomicU64>>,
}

impl BlockedState {
    /// Returns the earlier of the timeout and the next retry time, if there is either.
    pub fn next_timer_ms(&self) -> Option<u64> {
        let retry_ms = self.retry_at_ms.as_ref().map(|at| at.load(Ordering::Relaxed));
        self.deadline_ms.into_iter().chain(retry_ms).min()
    }

    /// Returns the log condition that the client waits for, if it is in `WAIT` or `WAITAOF`.
    pub fn wait_target(&self) -> Option<WaitTarget> {
        match self.on_timeout {
            TimeoutReply::Progress(target) => Some(target),
            _ => None,
        }
    }
}

/// What a parked command keeps for its next attempt.
#[derive(Debug)]
pub struct RetryState {
    /// Includes its position in the lock table.
    pub locks: LockSet,
    /// Its cost has already been estimated.
    pub is_expensive: bool,
    /// It must run as a transaction.
    pub needs_fiber: bool,
    /// The attempts that a busy latch has ended, if it latches shards one after the other.
    pub latch_waits: u8,
}

/// The records that a client's next commands need from tiered storage.
#[derive(Debug, Default)]
pub struct ColdReads {
    pub fetches: Fetches,
    /// The keys beyond its arguments that the running command can access if it is offloaded.
    pub linked_keys: Vec<Box<[u8]>>,
    /// The keys beyond its arguments that the running command of a transaction has loaded.
    pub loaded_keys: Vec<Box<[u8]>>,
    /// The client's command count when it was last parked for reads, and how often it has been
    /// parked at that count.
    commands: u64,
    parks: u8,
}

impl ColdReads {
    /// A command that has been parked this often locks its keys while it reads. Other clients may
    /// keep replacing its values.
    const PARKS_MAX: u8 = 4;

    /// [`ColdReads::begin_discovery`] keeps unused records up to this size.
    const KEPT_BYTES_MAX: usize = 2 << 20;

    /// Must be called before records are requested. `commands` is the client's command count.
    pub fn begin_command(&mut self, commands: u64) {
        if self.commands != commands {
            // What is left of the previous reads belongs to commands that have run.
            *self = Self { commands, ..Self::default() };
        }
    }

    /// Like [`ColdReads::begin_command`], for the keys that a command discovers. Reading ahead
    /// cannot predict these, so the unused records may belong to later commands of the pipeline.
    pub fn begin_discovery(&mut self, commands: u64) {
        if self.commands != commands {
            (self.commands, self.parks) = (commands, 0);
            if self.fetches.bytes() > Self::KEPT_BYTES_MAX {
                self.fetches = Fetches::default();
            }
        }
    }

    /// Returns `true` if the client may be parked for its reads once more.
    pub fn try_park(&mut self) -> bool {
        self.parks = self.parks.saturating_add(1);
        self.parks <= Self::PARKS_MAX
    }
}

/// The argument of `CLIENT REPLY`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMode {
    On,
    Off,
    Skip,
}

/// The state of one client, owned by the worker of its connection.
#[derive(Debug)]
pub struct Client {
    pub id: u64,
    pub conn: ConnId,
    pub info: Arc<ClientInfo>,
    /// The client's user, which is the default user before authentication. With `None`, all
    /// permissions are denied.
    pub user: Option<Arc<Account>>,
    pub flags: ClientFlags,
    pub db: u16,
    pub resp: RespVersion,
    pub multi: Option<Box<Multi>>,
    /// The watched keys. `watch_flag` is set when one of them changes.
    pub watched: Vec<WatchedKey>,
    pub watch_flag: Option<WatchFlag>,
    /// Dropped watches that are still registered in their shards. The worker removes them.
    pub stale_watches: Vec<(Vec<WatchedKey>, WatchFlag)>,
    watched_bytes: usize,
    pub subscriptions: Option<Box<Subscriptions>>,
    /// The settings of `CLIENT TRACKING`. `prefixes` holds those of `BCAST`.
    pub tracking: Option<Arc<Tracker>>,
    pub prefixes: Option<Box<Prefixes>>,
    pub blocked: Option<Box<BlockedState>>,
    /// What its parked command keeps for the next attempt.
    retry: Option<Box<RetryState>>,
    /// The reads from tiered storage for its next commands.
    pub cold_reads: Option<Box<ColdReads>>,
    /// Whether its last transaction was long, which predicts the next one. `None` before the first.
    pub was_long: Option<bool>,
    pub limits: ClientLimits,
    /// The reply to its next command was too large while the unsent replies exceeded their budget.
    pub awaits_reply_budget: bool,
    /// Set while another thread works on its command.
    pub pending_reply: Option<PendingReply>,
    /// The value that it is reading with `DUMP-PIECES`.
    pub dump: Option<Box<OpenDump>>,
    /// What it has declared with `HIMPORT PREPARE`. A rollback keeps a second reference.
    pub fieldsets: Option<Arc<super::Fieldsets>>,
    /// Number of commands that it has run.
    pub commands: u64,
    /// The `REPLCONF` options of a replica.
    pub replica_handshake: Option<Box<ReplicaHandshake>>,
    /// The `SYNC` or `PSYNC` request of a replica.
    pub sync_request: Option<Box<SyncRequest>>,
    /// Set if the connection imports slots from another node, and so must leave the event loop.
    pub slot_import: Option<Arc<SlotMigration>>,
    /// The log offset after its last write.
    pub write_offset: u64,
}

/// Estimated overhead of one element in a table or list.
const ELEMENT_OVERHEAD_BYTES: usize = 48;

/// The database and the key that `DUMP-PIECES` is reading, and the rest of its payload.
type OpenDump = (u16, Box<[u8]>, Arc<Mutex<PayloadWriter>>);

impl Client {
    /// Returns the class whose `client-output-buffer-limit` applies to this client.
    pub fn output_class(&self) -> ClientClass {
        if self.flags.intersects(ClientFlags::PUBSUB) {
            ClientClass::Pubsub
        } else {
            ClientClass::Normal
        }
    }

    pub fn new(info: Arc<ClientInfo>, user: Option<Arc<Account>>) -> Self {
        Self {
            id: info.id,
            conn: info.conn(),
            info,
            user,
            flags: ClientFlags::default(),
            db: 0,
            resp: RespVersion::Resp2,
            multi: None,
            watched: Vec::new(),
            watch_flag: None,
            stale_watches: Vec::new(),
            watched_bytes: 0,
            subscriptions: None,
            tracking: None,
            prefixes: None,
            blocked: None,
            retry: None,
            cold_reads: None,
            was_long: None,
            awaits_reply_budget: false,
            limits: ClientLimits::default(),
            pending_reply: None,
            dump: None,
            fieldsets: None,
            commands: 0,
            replica_handshake: None,
            sync_request: None,
            slot_import: None,
            write_offset: 0,
        }
    }

    /// Returns the memory used by queued commands, watched keys, subscriptions and tracking
    /// prefixes.
    pub fn state_bytes(&self) -> usize {
        let multi = self.multi.as_ref().map_or(0, |multi| multi.bytes);
        let subscriptions = self.subscriptions.as_ref().map_or(0, |set| set.bytes);
        let prefixes = self.prefixes.as_ref().map_or(0, |set| set.bytes);
        let fieldsets = self.fieldsets.as_ref().map_or(0, |fieldsets| fieldsets.bytes());
        multi + self.watched_bytes + subscriptions + prefixes + fieldsets
    }

    /// Returns the database in which the next command runs, even if it is queued by `MULTI`.
    pub fn next_db(&self) -> u16 {
        self.multi.as_ref().and_then(|multi| multi.selected_db).unwrap_or(self.db)
    }

    /// Sets the last command that `CLIENT LIST` shows. `None` stands for an unknown command.
    #[inline]
    pub fn set_last_command(&self, command: Option<&Command>) {
        let id = command.map_or(0, |command| command.id as u32 + 1);
        self.info.last_command.store(id, Ordering::Relaxed);
    }

    /// Returns `true` if the client is in no state, such as `MULTI`, that rules out the fast path.
    #[inline]
    pub fn can_use_fast_path(&self) -> bool {
        !self.flags.intersects(ClientFlags::SLOW_PATH)
    }

    #[cold]
    pub fn set_retry_state(&mut self, state: RetryState) {
        self.retry = Some(Box::new(state));
        self.flags.insert(ClientFlags::RETRYING);
    }

    #[inline]
    pub fn take_retry_state(&mut self) -> Option<Box<RetryState>> {
        self.retry.take().inspect(|_| self.set_flag(ClientFlags::RETRYING, false))
    }

    /// Returns `true` if the parked command must be retried as a transaction.
    #[inline]
    pub fn needs_fiber(&self) -> bool {
        self.retry.as_ref().is_some_and(|retry| retry.needs_fiber)
    }

    /// Returns `true` if the client has been killed, and so must not start or commit anything. A
    /// log is always replayed completely.
    #[inline]
    pub fn is_killed(&self) -> bool {
        self.info.killed.load(Ordering::Acquire) && !self.flags.intersects(ClientFlags::REPLAY)
    }

    /// Takes the client out of the MULTI state and returns its queued commands.
    pub fn end_multi(&mut self) -> Option<Box<Multi>> {
        self.set_flag(ClientFlags::MULTI | ClientFlags::DIRTY_EXEC, false);
        self.info.multi.store(-1, Ordering::Relaxed);
        self.info.multi_bytes.store(0, Ordering::Relaxed);
        self.multi.take()
    }

    /// Discards the queued commands of the client and unwatches its keys.
    pub fn discard_transaction(&mut self) {
        self.end_multi();
        self.unwatch_all();
    }

    /// Clears the client's watched keys. The executor removes them from the shards later, because
    /// those may be busy and no latch may be taken here.
    pub fn unwatch_all(&mut self) {
        let watched = self.take_watched();
        self.info.watched.store(0, Ordering::Relaxed);
        if let Some(flag) = self.watch_flag.take() {
            self.stale_watches.push((watched, flag));
        }
    }

    /// Returns the kind of addresses that should be reported to the client.
    pub fn address_kind(&self) -> AddressKind {
        AddressKind {
            tls: self.info.flags().intersects(ClientFlags::TLS),
            ipv6: self.info.addr.starts_with('['),
        }
    }

    /// Adds a watched key.
    pub fn watch(&mut self, key: WatchedKey) {
        self.watched_bytes += key.key.len() + size_of::<WatchedKey>() + ELEMENT_OVERHEAD_BYTES;
        self.watched.push(key);
    }

    /// Removes and returns the watched keys.
    pub fn take_watched(&mut self) -> Vec<WatchedKey> {
        self.watched_bytes = 0;
        std::mem::take(&mut self.watched)
    }

    /// Creates a proxy client, which runs commands on behalf of the client described by `info`.
    /// Changes to its flags, database and protocol are not published.
    pub fn proxy(
        info: Arc<ClientInfo>,
        user: Option<Arc<Account>>,
        db: u16,
        resp: RespVersion,
    ) -> Self {
        let mut client = Self::new(info, user);
        client.flags.set(ClientFlags::PROXY, true);
        client.db = db;
        client.resp = resp;
        client
    }

    /// Returns `true` if the client's user has all permissions.
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.user.as_ref().is_some_and(|account| account.is_unrestricted())
    }

    /// Drops the pending reply, and applies a revocation that has waited for it.
    #[inline]
    pub fn end_pending_reply(&mut self) {
        if self.pending_reply.take().is_some()
            && self.info.names.lock().closes_after_edit.take() == Some(true)
        {
            self.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
    }

    /// Sets the user of an internal client, which has no credential that could be revoked.
    pub fn set_user(&mut self, account: Arc<Account>) {
        let mut names = self.info.names.lock();
        (names.user, names.credential) = (account.user().name.clone(), None);
        drop(names);
        self.user = Some(account);
        self.set_flag(ClientFlags::UNAUTHENTICATED, false);
    }

    /// Switches the client to another user. An anonymous client may still have to authenticate.
    pub fn log_in(&mut self, account: Arc<Account>, credential: Credential) {
        // Checked under this lock, so that a concurrent revocation cannot miss the client.
        let info = self.info.clone();
        let (mut names, user) = (info.names.lock(), account.user());
        let is_accepted = user.accepts(credential);
        names.user.clone_from(&user.name);
        names.credential = Some(credential);
        self.user = Some(account);
        self.set_flag(ClientFlags::UNAUTHENTICATED, !is_accepted);
        if !is_accepted && credential != Credential::Anonymous {
            self.set_flag(ClientFlags::CLOSE_ASAP, true);
        }
    }

    /// Sets or clears a flag and, unless this is a proxy, publishes the flags to other threads.
    pub fn set_flag(&mut self, flag: ClientFlags, on: bool) {
        self.flags.set(flag, on);
        if !self.flags.intersects(ClientFlags::PROXY) {
            self.info.flags.store(self.flags.bits(), Ordering::Relaxed);
        }
    }

    /// Implements `CLIENT TRACE`: attaches the next `commands` commands to a trace.
    pub fn start_trace(&mut self, parent: &[u8], commands: u32) {
        // The `CLIENT TRACE` command itself is counted too.
        let trace = Trace { parent: parent.into(), remaining: commands.saturating_add(1) };
        self.info.names.lock().trace = Some(trace);
        self.set_flag(ClientFlags::TRACED, true);
    }

    /// Counts a finished command against the trace, and ends the trace after its last command.
    pub fn count_traced(&mut self) {
        let mut names = self.info.names.lock();
        let trace = names.trace.take().filter(|trace| trace.remaining > 1);
        names.trace = trace.map(|trace| Trace { remaining: trace.remaining - 1, ..trace });
        let is_traced = names.trace.is_some();
        drop(names);
        self.set_flag(ClientFlags::TRACED, is_traced);
    }

    pub fn select(&mut self, db: u16) {
        self.db = db;
        if !self.flags.intersects(ClientFlags::PROXY) {
            self.info.db.store(u32::from(db), Ordering::Relaxed);
        }
    }

    pub fn set_resp(&mut self, version: RespVersion) {
        self.resp = version;
        let number = if version == RespVersion::Resp3 { 3 } else { 2 };
        if !self.flags.intersects(ClientFlags::PROXY) {
            self.info.resp.store(number, Ordering::Relaxed);
        }
    }

    /// Returns `true` for a loopback or Unix socket connection.
    pub fn is_local(&self) -> bool {
        let addr = self.info.addr.as_str();
        self.flags.intersects(ClientFlags::UNIX_SOCKET)
            || ["127.", "[::1]:", "::1:"].iter().any(|prefix| addr.starts_with(prefix))
    }

    pub fn is_resp3(&self) -> bool {
        self.resp == RespVersion::Resp3
    }

    pub fn push_mode(&self) -> PushMode {
        match self.resp {
            RespVersion::Resp3 => PushMode::Resp3,
            _ if self.flags.intersects(ClientFlags::PUBSUB) => PushMode::Resp2Subscribed,
            _ => PushMode::Resp2,
        }
    }

    /// Implements `CLIENT REPLY`.
    pub fn set_reply_mode(&mut self, mode: ReplyMode) {
        self.set_flag(ClientFlags::REPLY_OFF, mode == ReplyMode::Off);
        self.set_flag(ClientFlags::REPLY_SKIP_NEXT, mode == ReplyMode::Skip);
        if mode == ReplyMode::On {
            self.set_flag(ClientFlags::REPLY_SKIP, false);
        }
    }

    /// Returns the flag that is set when a watched key changes, creating it on first use.
    pub fn watch_flag(&mut self) -> WatchFlag {
        self.watch_flag.get_or_insert_with(|| Arc::new(AtomicBool::new(false))).clone()
    }

    pub fn subscriptions(&mut self) -> &mut Subscriptions {
        self.subscriptions.get_or_insert_default()
    }

    /// Publishes the subscription counts and updates the `PUBSUB` flag.
    pub fn update_subscription_state(&mut self) {
        let counts = self
            .subscriptions
            .as_ref()
            .map_or((0, 0, 0), |s| (s.channels.len(), s.patterns.len(), s.shard_channels.len()));
        self.info.channels.store(counts.0 as u32, Ordering::Relaxed);
        self.info.patterns.store(counts.1 as u32, Ordering::Relaxed);
        self.info.shard_channels.store(counts.2 as u32, Ordering::Relaxed);
        let any = counts != (0, 0, 0);
        if !any {
            self.subscriptions = None;
        }
        self.set_flag(ClientFlags::PUBSUB, any);
    }
}
