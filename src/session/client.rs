//! The state of one client.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::info::{ClientFlags, ClientInfo, Trace};
use super::message::{ConnId, Ear};
use crate::acl::Account;
use crate::commands::{Awaited, Command, CommandError, LogGoal, TimeoutReply};
use crate::keyspace::WatchFlag;
use crate::migration::slots::SlotMove;
use crate::protocol::{OwnedArgs, RespVersion};
use crate::pubsub::{Space, Tracker};
use crate::replication::{FeedRequest, ReplicaHello};
use crate::shard::{ShardSet, Ticket};

/// A command that MULTI has queued.
#[derive(Debug)]
pub struct QueuedCommand {
    pub command: &'static Command,
    pub args: OwnedArgs,
}

/// An open transaction.
#[derive(Debug, Default)]
pub struct Multi {
    pub queue: Vec<QueuedCommand>,
    /// A command was refused while queueing; EXEC will refuse the rest.
    pub is_dirty: bool,
    pub bytes: usize,
    /// The size of the queue for `client-query-buffer-limit`, as Valkey counts it.
    pub argument_bytes: usize,
    /// Bytes that MULTI was received in; EXEC counts them for its slot.
    pub wire_bytes: u64,
}

/// A key under WATCH.
#[derive(Debug)]
pub struct Watched {
    pub db: u16,
    pub key: Box<[u8]>,
}

/// What a client listens to, of one kind.
#[derive(Debug, Default)]
pub struct Names {
    /// A number for each that is higher than those of all before it.
    places: HashMap<Box<[u8]>, u64>,
    next: u64,
}

impl Names {
    fn insert(&mut self, name: &[u8]) -> bool {
        if self.places.contains_key(name) {
            return false;
        }
        self.places.insert(name.into(), self.next);
        self.next += 1;
        true
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        self.places.remove(name).is_some()
    }

    pub fn len(&self) -> usize {
        self.places.len()
    }

    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.places.keys().map(|name| &**name)
    }

    /// In the order in which the client began to listen, as Valkey has them while they are few.
    pub fn in_order(&self) -> Vec<Box<[u8]>> {
        let mut names: Vec<_> = self.places.iter().collect();
        names.sort_unstable_by_key(|(_, place)| **place);
        names.into_iter().map(|(name, _)| name.clone()).collect()
    }
}

/// Channels and patterns a client listens to.
#[derive(Debug, Default)]
pub struct Subscriptions {
    pub channels: Names,
    pub patterns: Names,
    pub shard_channels: Names,
    /// What the names take.
    bytes: usize,
}

impl Subscriptions {
    /// The names of one kind.
    pub fn of(&self, space: Space) -> &Names {
        match space {
            Space::Channel => &self.channels,
            Space::Pattern => &self.patterns,
            Space::Shard => &self.shard_channels,
        }
    }

    fn of_mut(&mut self, space: Space) -> &mut Names {
        match space {
            Space::Channel => &mut self.channels,
            Space::Pattern => &mut self.patterns,
            Space::Shard => &mut self.shard_channels,
        }
    }

    /// Adds a name. `false`: it was there already.
    pub fn insert(&mut self, space: Space, name: &[u8]) -> bool {
        let is_new = self.of_mut(space).insert(name);
        if is_new {
            self.bytes += name.len() + ELEMENT_BYTES;
        }
        is_new
    }

    /// Takes a name out. `false`: it was not there.
    pub fn remove(&mut self, space: Space, name: &[u8]) -> bool {
        let was_there = self.of_mut(space).remove(name);
        if was_there {
            self.bytes -= name.len() + ELEMENT_BYTES;
        }
        was_there
    }

    /// What SUBSCRIBE and PSUBSCRIBE report as the count.
    pub fn count(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    pub fn is_empty(&self) -> bool {
        self.count() == 0 && self.shard_channels.is_empty()
    }
}

/// Beginnings of keys of whose changes a client hears.
#[derive(Debug, Default)]
pub struct Prefixes {
    names: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl Prefixes {
    /// Adds one. `false`: it was there already.
    pub fn insert(&mut self, prefix: &[u8]) -> bool {
        let is_new = self.names.insert(prefix.into());
        if is_new {
            self.bytes += prefix.len() + ELEMENT_BYTES;
        }
        is_new
    }

    pub fn len(&self) -> usize {
        self.names.len()
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// All of them in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.names.iter().map(|prefix| &**prefix)
    }
}

/// Why a client that nobody has served waits no longer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitEnd {
    TimedOut,
    /// CLIENT UNBLOCK with ERROR.
    Unblocked,
    /// What it waited for has come about.
    Reached,
    /// Nobody will serve it here any more: another node has its keys now, or the append-only file is off.
    Redirected(CommandError),
}

/// A wait in progress.
#[derive(Debug)]
pub struct Blocked {
    pub ticket: Arc<Ticket>,
    /// The wait is to end, unless whoever tries to serve the client does.
    pub ending: Option<WaitEnd>,
    pub db: u16,
    pub keys: Vec<Box<[u8]>>,
    pub deadline_ms: Option<u64>,
    pub on_timeout: TimeoutReply,
    pub command: &'static Command,
    pub args: Arc<OwnedArgs>,
    /// Ticks that the command took until it began to wait.
    pub spent: u64,
    /// Bytes of its request.
    pub wire_bytes: u64,
    /// When to try again though no key was changed, in Unix milliseconds; whoever tries says when next.
    pub retry_ms: Option<Arc<AtomicU64>>,
}

impl Blocked {
    /// When something is to be done about the wait, if nobody serves the client before.
    pub fn next_ms(&self) -> Option<u64> {
        let retry_ms = self.retry_ms.as_ref().map(|at| at.load(Ordering::Relaxed));
        self.deadline_ms.into_iter().chain(retry_ms).min()
    }

    /// What the client waits for, if that is the log.
    pub fn goal(&self) -> Option<LogGoal> {
        match self.on_timeout {
            TimeoutReply::Progress(goal) => Some(goal),
            _ => None,
        }
    }
}

/// CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMode {
    On,
    Off,
    Skip,
}

/// The state of one client, owned by the core of its connection.
#[derive(Debug)]
pub struct Client {
    pub id: u64,
    pub conn: ConnId,
    pub info: Arc<ClientInfo>,
    /// Whom it is logged in as, or would be if no login were needed. Without one it may do nothing.
    pub user: Option<Arc<Account>>,
    pub flags: ClientFlags,
    pub db: u16,
    pub resp: RespVersion,
    pub multi: Option<Box<Multi>>,
    /// Keys under WATCH, and the flag that is raised when one changes.
    pub watched: Vec<Watched>,
    pub watch_flag: Option<WatchFlag>,
    /// Watches that are still in the shards but mean nothing any more; the core takes them out.
    pub stale_watches: Vec<(Vec<Watched>, WatchFlag)>,
    watched_bytes: usize,
    pub subscriptions: Option<Box<Subscriptions>>,
    /// CLIENT TRACKING, and the prefixes of its BCAST.
    pub tracking: Option<Arc<Tracker>>,
    pub prefixes: Option<Box<Prefixes>>,
    pub blocked: Option<Box<Blocked>>,
    /// The shards that its script was found to need before it had to wait.
    pub wider: Option<Box<ShardSet>>,
    /// The mark of the last loan that its command has waited for, and how many there were.
    pub loans_awaited: (u32, u8),
    /// What other threads do for it.
    pub awaited: Option<Awaited>,
    /// Commands that it has run.
    pub commands: u64,
    /// What it has said of itself as a replica, and how it wants to be fed.
    pub hello: Option<Box<ReplicaHello>>,
    pub feed_request: Option<Box<FeedRequest>>,
    /// It brings slots from another node: its connection leaves the event loop.
    pub slots_to_take: Option<Arc<SlotMove>>,
    /// The offset in the log behind what it has changed last.
    pub logged: u64,
}

/// What a table or list takes for an element, beside the element's own bytes.
const ELEMENT_BYTES: usize = 48;

impl Client {
    pub fn new(info: Arc<ClientInfo>, user: Option<Arc<Account>>) -> Self {
        Self {
            id: info.id,
            conn: info.conn,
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
            wider: None,
            loans_awaited: (0, 0),
            awaited: None,
            commands: 0,
            hello: None,
            feed_request: None,
            slots_to_take: None,
            logged: 0,
        }
    }

    /// Bytes of what the client has said that is kept: queued commands, watched keys,
    /// subscriptions.
    pub fn state_bytes(&self) -> usize {
        let multi = self.multi.as_ref().map_or(0, |multi| multi.bytes);
        let subscriptions = self.subscriptions.as_ref().map_or(0, |of| of.bytes);
        let prefixes = self.prefixes.as_ref().map_or(0, |of| of.bytes);
        multi + self.watched_bytes + subscriptions + prefixes
    }

    /// Keeps a key under watch.
    pub fn watch(&mut self, key: Watched) {
        self.watched_bytes += key.key.len() + size_of::<Watched>() + ELEMENT_BYTES;
        self.watched.push(key);
    }

    /// Forgets the watched keys.
    pub fn take_watched(&mut self) -> Vec<Watched> {
        self.watched_bytes = 0;
        std::mem::take(&mut self.watched)
    }

    /// A client that stands for another while its command is run elsewhere.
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

    /// Whether it may do everything.
    #[inline]
    pub fn is_free(&self) -> bool {
        self.user.as_ref().is_some_and(|account| account.is_free())
    }

    /// Makes it act for a user from now on.
    pub fn log_in(&mut self, account: Arc<Account>) {
        self.info.names.lock().user.clone_from(&account.user().name);
        self.user = Some(account);
    }

    /// Sets or clears a flag, also where others see it.
    pub fn set_flag(&mut self, flag: ClientFlags, on: bool) {
        self.flags.set(flag, on);
        if !self.flags.has(ClientFlags::PROXY) {
            self.info.flags.store(self.flags.0, Ordering::Relaxed);
        }
    }

    /// CLIENT TRACE: a trace has the next `commands`.
    pub fn begin_trace(&mut self, parent: &[u8], commands: u32) {
        // The one that says so counts as well.
        let trace = Trace { parent: parent.into(), left: commands.saturating_add(1) };
        self.info.names.lock().trace = Some(trace);
        self.set_flag(ClientFlags::TRACED, true);
    }

    /// A command of a trace is over.
    pub fn count_traced(&mut self) {
        let mut names = self.info.names.lock();
        let trace = names.trace.take().filter(|trace| trace.left > 1);
        names.trace = trace.map(|trace| Trace { left: trace.left - 1, ..trace });
        let goes_on = names.trace.is_some();
        drop(names);
        self.set_flag(ClientFlags::TRACED, goes_on);
    }

    pub fn select(&mut self, db: u16) {
        self.db = db;
        if !self.flags.has(ClientFlags::PROXY) {
            self.info.db.store(u32::from(db), Ordering::Relaxed);
        }
    }

    pub fn set_resp(&mut self, version: RespVersion) {
        self.resp = version;
        let number = if version == RespVersion::Resp3 { 3 } else { 2 };
        if !self.flags.has(ClientFlags::PROXY) {
            self.info.resp.store(number, Ordering::Relaxed);
        }
    }

    /// Whether it is on this machine.
    pub fn is_local(&self) -> bool {
        let addr = self.info.addr.as_str();
        self.flags.has(ClientFlags::UNIX_SOCKET)
            || ["127.", "[::1]:", "::1:"].iter().any(|prefix| addr.starts_with(prefix))
    }

    pub fn is_resp3(&self) -> bool {
        self.resp == RespVersion::Resp3
    }

    pub fn ear(&self) -> Ear {
        Ear { version: self.resp, listens: self.flags.has(ClientFlags::PUBSUB) }
    }

    /// CLIENT REPLY.
    pub fn set_reply_mode(&mut self, mode: ReplyMode) {
        self.set_flag(ClientFlags::REPLY_OFF, mode == ReplyMode::Off);
        self.set_flag(ClientFlags::REPLY_SKIP_NEXT, mode == ReplyMode::Skip);
        if mode == ReplyMode::On {
            self.set_flag(ClientFlags::REPLY_SKIP, false);
        }
    }

    /// The flag of this client's watched keys, made at the first WATCH.
    pub fn watch_flag(&mut self) -> WatchFlag {
        self.watch_flag.get_or_insert_with(|| Arc::new(AtomicBool::new(false))).clone()
    }

    pub fn subscriptions(&mut self) -> &mut Subscriptions {
        self.subscriptions.get_or_insert_default()
    }

    /// Publishes how many subscriptions there are, and whether there are any.
    pub fn note_subscriptions(&mut self) {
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
