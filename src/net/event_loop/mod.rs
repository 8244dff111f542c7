//! The event loop of a core: ready connections are read, their requests run in rounds, their replies
//! sent; between rounds come messages of other cores, blocked clients ([`waits`]), what every tick brings
//! ([`care`]), clients who wait for the log ([`reach`]) and new connections ([`admission`]), encrypted ones with a
//! handshake first ([`greeting`]). While a long script runs, all that goes on beside it
//! ([`beside`]).

mod admission;
mod beside;
mod care;
mod errands;
mod greeting;
mod reach;
mod waits;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::{Poll, Token};

use self::beside::Beside;
use self::errands::Errands;
use super::conn::Standing;
use super::conns::Conns;
use super::readiness::Readiness;
use super::round::{Outcome, Round};
use super::socket::Listener;
use crate::config::ClientClass;
use crate::dispatch::{Core, Next, Work};
use crate::keyspace::WatchFlag;
use crate::protocol::Reply;
use crate::server::Server;
use crate::session::{Blocked, ClientFlags, ConnId, Letter, Message, Watched};
use crate::sys::Temporary;

const WAKE: Token = Token(usize::MAX);
const LISTENERS: usize = usize::MAX / 2;

/// What one read takes at the most; a connection that has more waits for its next turn. Values of
/// 16 KiB, a size that people choose, come in one read, and are not copied before they are stored.
const READ_BYTES: usize = 32 * 1024;
/// Connections in a round.
const VISITS_MAX: usize = 128;
const EVENTS_MAX: usize = 512;
/// Connections whose messages are held back while the mail is gone through.
const TOLD_MAX: usize = 256;

/// How soon background work, or eviction, is retried after it could do nothing.
const ERRAND_RETRY_MS: u64 = 1;

/// A core's loop, before it runs.
pub struct EventLoop {
    core: Box<Core>,
    poll: Poll,
    conns: Conns,
    ready: VecDeque<usize>,
    /// Connections that may take more of their replies, of which a turn sends only so much.
    sending: Vec<usize>,
    /// Connections with something new in their handshakes of TLS.
    greeting: VecDeque<usize>,
    /// Connections that wait for a shard or the gate.
    aside: Vec<usize>,
    paused: Vec<usize>,
    /// Connections that wait until the log has come further.
    held: Vec<usize>,
    /// How many of them others know of.
    held_count: usize,
    /// Deadlines of blocked clients.
    timers: BinaryHeap<Reverse<(u64, usize, u64)>>,
    /// Waits that are over but could not be taken out of a busy shard yet.
    ended: Vec<Blocked>,
    /// What other threads want done.
    works: Vec<Work>,
    errands: Errands,
    /// Watches of clients that went, likewise.
    unwatched: Vec<(Vec<Watched>, WatchFlag)>,
    round: Round,
    inbox: Vec<Message>,
    /// Connections with messages that are yet to be sent.
    told: Vec<usize>,
    listeners: Vec<Arc<Listener>>,
    /// Listeners that may have more connections to accept.
    crowded: Vec<usize>,
    beside: Beside,
    next_tick_ms: u64,
    /// The connection that is looked after next.
    tend_next: usize,
    /// When the next second begins, at which idle clients are looked for.
    next_second_ms: u64,
    /// The slot map that waiting clients were last held against.
    map_version: u64,
    stopping: bool,
    closed: Vec<usize>,
    /// What was read in this round, to be parsed. Kept from round to round for its room, as are the
    /// outcomes.
    received: Vec<Received>,
    outcomes: Vec<Outcome>,
    /// The spare capacity of the loop's own buffers.
    spare: Temporary,
}

/// What one connection sent.
#[derive(Debug)]
struct Received {
    conn: usize,
    /// Where in the round's arena it is; nothing, if it went to the stash.
    bytes: Range<usize>,
    /// The peer sends no more.
    ended: bool,
}

impl EventLoop {
    /// `poll` is the one that the mailbox's waker was made from.
    pub fn new(id: usize, server: Arc<Server>, poll: Poll) -> io::Result<Self> {
        let beside = Beside::new(Core::new(id, server.clone()));
        let mut this = Self {
            core: Box::new(Core::new(id, server)),
            poll,
            conns: Conns::default(),
            ready: VecDeque::new(),
            sending: Vec::new(),
            greeting: VecDeque::new(),
            aside: Vec::new(),
            paused: Vec::new(),
            held: Vec::new(),
            held_count: 0,
            timers: BinaryHeap::new(),
            ended: Vec::new(),
            works: Vec::new(),
            errands: Errands::default(),
            unwatched: Vec::new(),
            round: Round::default(),
            inbox: Vec::new(),
            told: Vec::new(),
            listeners: Vec::new(),
            crowded: Vec::new(),
            beside,
            next_tick_ms: 0,
            tend_next: 0,
            next_second_ms: 0,
            map_version: 0,
            stopping: false,
            closed: Vec::new(),
            received: Vec::new(),
            outcomes: Vec::new(),
            spare: Temporary::default(),
        };
        this.listen()?;
        Ok(this)
    }

    /// The token under which the core's waker is registered.
    pub fn wake_token() -> Token {
        WAKE
    }

    /// Runs until the server stops.
    pub fn run(mut self) -> io::Result<()> {
        let result = self.serve();
        self.beside.abandon_steps();
        self.close_all();
        result
    }

    fn serve(&mut self) -> io::Result<()> {
        let mut readiness = Readiness::with_capacity(EVENTS_MAX);
        let mut took = Duration::ZERO;
        self.core.stats.thread.set(rustix::thread::gettid().as_raw_pid() as u64);
        while !self.stopping {
            self.core.publish_memory();
            let idle = self.ready.is_empty()
                && self.crowded.is_empty()
                && self.sending.is_empty()
                && self.greeting.is_empty()
                && self.beside.rests()
                && !self.core.ceiling.is_behind
                && (self.errands.is_empty() || self.errands.is_stuck);
            let timeout = if !idle || !self.core.server.mailboxes[self.core.id].fall_asleep() {
                Duration::ZERO
            } else {
                self.until_next(took)
            };
            self.wait(&mut readiness, timeout)?;
            self.core.server.mailboxes[self.core.id].wake_up();
            self.core.stats.loops.add(1);
            let (begin, commands) = (self.core.ticks(), self.core.stats.commands_processed.get());
            self.core.stats.busy_since.set(begin);
            self.take_in(&readiness, begin);
            // Those who have sent more than one turn takes go on behind whoever comes meanwhile.
            let mut turns_left = self.ready.len();
            let is_idle = turns_left == 0;
            while turns_left > 0 && !self.ready.is_empty() {
                turns_left -= self.gather(turns_left);
                self.run_round();
            }
            self.take_care();
            self.run_errand(is_idle);
            if !self.beside.is_empty() {
                self.resume_step(begin);
            }
            self.core.stats.busy_since.set(0);
            took = self.note_round(begin, commands);
        }
        Ok(())
    }

    /// Waits until there is something to do. Before it rests, it passes on what it has changed.
    fn wait(&mut self, readiness: &mut Readiness, timeout: Duration) -> io::Result<()> {
        if self.core.has_news() && !timeout.is_zero() {
            readiness.wait(&self.poll, Duration::ZERO)?;
            if readiness.iter().next().is_some() {
                return Ok(());
            }
            self.core.pass_on();
        }
        readiness.wait(&self.poll, timeout)
    }

    /// Takes what came, by the tick `now`: new connections, bytes, messages.
    fn take_in(&mut self, readiness: &Readiness, now: u64) {
        self.core.refresh_clock(now);
        for listener in std::mem::take(&mut self.crowded) {
            self.accept(listener);
        }
        self.take_events(readiness);
        if !self.greeting.is_empty() {
            self.greet_some();
        }
        for slot in std::mem::take(&mut self.sending) {
            self.send_more(slot);
        }
        self.take_mail();
        if !self.core.effects.ready.is_empty() {
            // Who could not be served from a key goes before those who ask for it now.
            self.end_waits();
        }
    }

    /// Does what is to be done when its time has come.
    fn take_care(&mut self) {
        if self.held.len() != self.held_count {
            self.release_held();
        }
        self.run_timers();
        if self.core.now_ms >= self.next_tick_ms {
            let begin = self.core.ticks();
            self.tick();
            self.core.stats.cron_ticks.add(self.core.ticks().wrapping_sub(begin));
        }
        self.end_waits();
        if self.core.ceiling.is_behind || self.core.ceiling.is_blocked {
            self.make_room();
        }
        if self.core.ceiling.take_resumable() {
            self.retry_conns();
        }
    }

    /// Counts a round that began at a tick, when so many commands had run. Answers how long it took.
    fn note_round(&self, begin: u64, commands: u64) -> Duration {
        let stats = &self.core.stats;
        let ticks = self.core.ticks().wrapping_sub(begin);
        stats.loop_ticks.add(ticks);
        stats.loop_ticks_max.raise(ticks);
        stats.loop_commands_max.raise(stats.commands_processed.get().saturating_sub(commands));
        Duration::from_nanos(self.core.nanos(ticks))
    }

    /// How long the loop may sleep after a round that took so long.
    fn until_next(&self, took: Duration) -> Duration {
        let timer = self.timers.peek().map_or(u64::MAX, |Reverse((at, ..))| *at);
        let now = self.core.now_ms + took.as_millis() as u64;
        let polls = !self.errands.is_empty() || self.core.ceiling.is_blocked;
        let longest = if polls { ERRAND_RETRY_MS } else { 1000 };
        Duration::from_millis(self.next_tick_ms.min(timer).saturating_sub(now).min(longest))
    }

    fn take_events(&mut self, readiness: &Readiness) {
        for ready in readiness.iter() {
            let slot = ready.token.0;
            if ready.token == WAKE {
                continue;
            }
            if slot >= LISTENERS {
                self.accept(slot - LISTENERS);
                continue;
            }
            let Some(conn) = self.conns.get_mut(slot) else {
                self.beside.note_missed(slot, ready);
                continue;
            };
            if let Standing::Greeting { is_queued } = conn.standing {
                self.heed_greeting(slot, ready, is_queued);
                continue;
            }
            if ready.writable && conn.pending_bytes() > 0 && !self.send_more(slot) {
                continue;
            }
            if ready.readable {
                let conn = &mut self.conns[slot];
                conn.readable = true;
                conn.read_closed |= ready.read_closed;
                match conn.standing {
                    Standing::Idle => self.enqueue(slot),
                    // A waiting client that hung up is not waiting for anything any more.
                    // Who has gone does not want any more what has not begun.
                    Standing::Blocked | Standing::Paused if ready.read_closed => self.close(slot),
                    _ => {}
                }
            }
        }
    }

    /// Sends replies that wait. `false`: the connection is closed, or was.
    fn send_more(&mut self, slot: usize) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        if conn.send_pending().is_err() || conn.is_done() {
            self.close(slot);
            return false;
        }
        if conn.takes_more {
            self.sending.push(slot);
        }
        true
    }

    fn enqueue(&mut self, slot: usize) {
        self.conns[slot].standing = Standing::Queued;
        self.ready.push_back(slot);
    }

    fn take_mail(&mut self) {
        let mut inbox = std::mem::take(&mut self.inbox);
        self.core.server.mailboxes[self.core.id].take(&mut inbox);
        for message in inbox.drain(..) {
            self.receive(message);
        }
        self.inbox = inbox;
        self.send_told();
    }

    fn receive(&mut self, message: Message) {
        let Some(message) = self.beside.hold_back(message) else { return };
        match message {
            Message::Accepted(socket) => self.adopt(socket, None),
            Message::Relayed(socket, caller) => self.adopt(socket, Some(*caller)),
            Message::Retry => self.retry(),
            Message::Help(replay) => self.core.help(&replay),
            Message::Unblocked { conn, ticket, served } => {
                self.end_try(conn, &ticket, served);
            }
            Message::Unblock { conn, error } => self.dismiss(conn, error),
            Message::Push { to, letter } => {
                to.into_iter().for_each(|conn| self.push(conn, &letter));
            }
            Message::Kill { conn, gently } => {
                let Some(slot) = self.find(conn) else { return };
                if gently && self.conns[slot].pending_bytes() > 0 {
                    self.conns[slot].client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
                } else {
                    self.close(slot);
                }
            }
            Message::Reached => self.release_held(),
            Message::Work(work) if work.is_long => self.errands.add(work),
            Message::Work(work) => self.works.push(work),
            Message::ShardChannelGone { conn, channel } => self.end_shard_channel(conn, &channel),
            Message::EndWaits => self.end_all_waits(),
            Message::Rebind => {
                if let Err(error) = self.listen() {
                    tracing::warn!("Failed listening on the new addresses: {error}");
                }
            }
            Message::Stop => self.stopping = true,
        }
    }

    pub(super) fn find(&self, conn: ConnId) -> Option<usize> {
        let slot = conn.slot as usize;
        self.conns.get(slot).filter(|found| found.client.id == conn.client).map(|_| slot)
    }

    fn retry(&mut self) {
        self.beside.wake();
        self.retry_conns();
    }

    fn retry_conns(&mut self) {
        for slot in std::mem::take(&mut self.aside) {
            if self.conns.get(slot).is_some_and(|conn| conn.standing == Standing::Aside) {
                self.conns[slot].client.set_flag(ClientFlags::POSTPONED, false);
                self.enqueue(slot);
            }
        }
        if self.core.server.pause.until(self.core.now_ms).is_none() {
            self.resume_paused();
        }
    }

    fn resume_paused(&mut self) {
        for slot in std::mem::take(&mut self.paused) {
            if let Some(conn) = self.conns.get_mut(slot)
                && conn.standing == Standing::Paused
            {
                conn.client.set_flag(ClientFlags::POSTPONED, false);
                self.enqueue(slot);
            }
        }
    }

    /// Puts a letter into the output of a connection, to be sent when the mail has been gone through.
    fn push(&mut self, conn: ConnId, letter: &Letter) {
        let Some(slot) = self.find(conn) else { return };
        let conn = &mut self.conns[slot];
        if conn.client.info.is_overrun() {
            conn.report_over_limit(&self.core);
            return self.close(slot);
        }
        // It has its last reply already, or that is on its way.
        if conn.client.flags.has(ClientFlags::CLOSE_AFTER_REPLY) {
            return conn.client.info.note_mail_taken(letter.bytes());
        }
        let reach = &self.core.server.reach;
        if reach.holds_replies() {
            // It may tell of a change that is not on the disk yet.
            let logged = self.core.server.oplog.end();
            if logged > reach.synced() {
                if !conn.waits_for_log() {
                    self.held.push(slot);
                }
                conn.hold_until(logged);
            }
        }
        let bytes = letter.read(conn.client.ear());
        self.core.stats.net_output_bytes.add(bytes.len() as u64);
        // It counts as output before it counts as mail no more, so that whoever publishes meanwhile sees it.
        let held = if bytes.is_empty() { Ok(()) } else { conn.hold(bytes) };
        let info = &conn.client.info;
        info.note_mail_taken(letter.bytes());
        if held.is_err() {
            return self.close(slot);
        }
        if bytes.is_empty() {
            return;
        }
        info.note_replies(bytes.len());
        if !std::mem::replace(&mut conn.is_told, true) {
            self.told.push(slot);
        }
        if self.told.len() == TOLD_MAX {
            self.send_told();
        }
    }

    /// Sends the messages that connections were given.
    fn send_told(&mut self) {
        let mut told = std::mem::take(&mut self.told);
        for slot in told.drain(..) {
            let Some(conn) = self.conns.get_mut(slot) else { continue };
            conn.is_told = false;
            let was_sending = conn.takes_more;
            let is_lost = conn.send_pending().is_err();
            conn.note_memory(&self.core.server.clients);
            if is_lost || conn.is_done() || conn.is_over_limits(&self.core) {
                self.close(slot);
            } else if conn.takes_more && !was_sending {
                // The socket is still writable, so no further event would resume the output.
                self.sending.push(slot);
            }
        }
        self.told = told;
    }

    fn end_shard_channel(&mut self, conn: ConnId, channel: &[u8]) {
        let Some(slot) = self.find(conn) else { return };
        let client = &mut self.conns[slot].client;
        let info = client.info.clone();
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, client.resp);
        if crate::commands::pubsub::lose_shard_channel(
            &self.core.server,
            client,
            channel,
            &mut reply,
        ) {
            // Behind the messages of the channel that wait for it already.
            let out: Arc<[u8]> = out.into();
            let mut mail = self.core.server.mail(ClientClass::Pubsub);
            mail.add(&[info], &Letter::new(out.clone(), out));
            mail.post();
        }
    }

    /// Reads from some ready connections, up to `max`, and hands what they sent to the round. Answers
    /// how many had their turn.
    fn gather(&mut self, max: usize) -> usize {
        let mut turns = 0;
        while turns < max.min(VISITS_MAX) && self.round.space().len() >= READ_BYTES {
            let Some(slot) = self.ready.pop_front() else { break };
            turns += 1;
            match self.conns.get_mut(slot) {
                Some(conn) if conn.standing == Standing::Queued => {
                    if conn.is_held() {
                        conn.standing = Standing::Held;
                    } else {
                        self.read(slot);
                    }
                }
                // The entry is out of date: its connection is gone, or waits for something else.
                _ => {}
            }
        }
        let mut received = std::mem::take(&mut self.received);
        for one in received.drain(..) {
            self.hand_over(one);
        }
        self.received = received;
        turns
    }

    /// Runs the requests of the round, and ends it.
    fn run_round(&mut self) {
        while let Some(script) = self.round.run(&mut self.core, &mut self.conns, &mut self.outcomes)
        {
            self.begin_step(script);
        }
        self.core.leave();
        self.settle_all();
        for slot in std::mem::take(&mut self.closed) {
            self.close(slot);
        }
        self.evict_clients();
    }

    /// Puts the connections where the round left them.
    fn settle_all(&mut self) {
        let mut outcomes = std::mem::take(&mut self.outcomes);
        for outcome in outcomes.drain(..) {
            self.settle(outcome);
        }
        self.outcomes = outcomes;
    }

    /// Reads once from a connection. What came is parsed when all have been read: the kernel's work
    /// for a connection and ours push each other out of the caches.
    fn read(&mut self, slot: usize) {
        let conn = &mut self.conns[slot];
        conn.standing = Standing::Idle;
        let stashed = !conn.stash.is_empty();
        let mut received = Received { conn: slot, bytes: 0..0, ended: false };
        if conn.readable {
            let result = if stashed {
                conn.read_into_stash()
            } else {
                let space = self.round.space();
                let wanted = READ_BYTES.min(space.len());
                conn.read_into(&mut space[..wanted])
            };
            self.core.stats.reads.add(1);
            match result {
                Ok(0) if !stashed => return self.closed.push(slot),
                Ok(0) => (conn.readable, received.ended) = (true, true),
                Ok(len) => {
                    self.core.stats.net_input_bytes.add(len as u64);
                    conn.note_received(len, self.core.now_ms);
                    if !stashed {
                        received.bytes = self.round.keep(len);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => conn.readable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return self.closed.push(slot),
            }
        }
        self.received.push(received);
    }

    /// Hands what a connection has sent, and had kept from before, to the round.
    fn hand_over(&mut self, Received { conn: slot, bytes, ended }: Received) {
        let conn = &mut self.conns[slot];
        let limits = conn.limits(&self.core.server);
        let limit = self.core.server.config.client_query_buffer_limit.get() as usize;
        // As in Valkey, the commands that MULTI has queued count towards the limit.
        let queued = conn.client.multi.as_ref().map_or(0, |multi| multi.argument_bytes);
        if conn.stash.len() + queued > limit {
            self.core.stats.client_query_buffer_limit_disconnections.add(1);
            tracing::warn!(
                "Closing client that reached max query buffer length: id={} addr={}",
                conn.client.id,
                conn.client.info.addr
            );
            return self.closed.push(slot);
        }
        let visits = self.round.visits();
        let stashed = !conn.stash.is_empty();
        if stashed {
            self.round.add_stash(slot, conn, limits);
        } else if !bytes.is_empty() {
            self.round.add_read(slot, conn, bytes, limits);
        }
        if ended && self.round.visits() == visits {
            // Nor was there a request left that had waited.
            return self.closed.push(slot);
        }
        if stashed || !conn.stash.is_empty() {
            conn.note_stash();
            conn.note_memory(&self.core.server.clients);
        }
        if conn.readable {
            // Goes on after this round, behind the others.
            self.enqueue(slot);
        }
    }

    /// Puts a connection where its round left it.
    fn settle(&mut self, outcome: Outcome) {
        let slot = outcome.conn;
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let drained = conn.pending_bytes() == 0;
        if conn.client.flags.has(ClientFlags::REPLICA) {
            return self.give_away(slot);
        }
        let close =
            outcome.lost || conn.client.info.killed.load(Ordering::Relaxed) || conn.is_done();
        if close {
            return self.close(slot);
        }
        conn.note_memory(&self.core.server.clients);
        if !drained && conn.is_over_limits(&self.core) {
            return self.close(slot);
        }
        if conn.takes_more {
            self.sending.push(slot);
        }
        if conn.waits_for_log() {
            self.held.push(slot);
        }
        match outcome.stopped {
            None | Some(Next::Continue) => {
                if std::mem::take(&mut conn.awaits_auth) && conn.standing == Standing::Idle {
                    self.enqueue(slot);
                }
            }
            Some(Next::PutAside) => {
                self.core.stats.put_aside.add(1);
                conn.standing = Standing::Aside;
                if conn.client.awaited.is_some() {
                    // For others it is as if it was blocked.
                    conn.client.set_flag(ClientFlags::POSTPONED, true);
                }
                self.aside.push(slot);
            }
            Some(Next::Paused) => {
                conn.standing = Standing::Paused;
                conn.client.set_flag(ClientFlags::POSTPONED, true);
                self.paused.push(slot);
            }
            Some(Next::Blocked) if conn.read_closed => self.close(slot),
            Some(Next::Blocked) => {
                conn.standing = Standing::Blocked;
                let at = conn.client.blocked.as_ref().and_then(|blocked| blocked.next_ms());
                if let Some(at) = at {
                    self.timers.push(Reverse((at, slot, conn.client.id)));
                }
            }
        }
    }
}
