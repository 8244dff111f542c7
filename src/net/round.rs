//! A round: requests of all ready connections, gathered, run in windows, answered.
//!
//! Requests lie where they were read: in the round's arena, or in a stash that a connection
//! brought along. A *window* is a run of commands on one key each, from clients in no special
//! state: their shards are locked together, their buckets and then their entries are fetched into
//! the cache together, and they are run in order. So the misses of different commands overlap,
//! also across connections.
//!
//! Scripts are run by the caller, who may serve others beside them: all that a script needs leaves
//! the round ([`ScriptTurn`]).

use crate::commands::{Flags, Group};
use crate::dispatch::{Core, Fast, FastCommand, Next, fast, process, run_fast};
use crate::keyspace::{Key, KeyHint};
use crate::net::conn::Conn;
use crate::net::conns::Conns;
use crate::protocol::{
    Args, Limits, Progress, ProtocolError, Reply, SharedPart, Span, parse_request,
};
use crate::session::{ClientFlags, REPLY_ROOM_MAX};
use crate::sys::{RoomCheck, Temporary};
use crate::types::{LONG_BYTES, SharedBytes};

use smallvec::SmallVec;

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

/// Commands whose misses are overlapped. More gain nothing.
const WINDOW_MAX: usize = u32::BITS as usize;

/// The same where cores share the shards: the locks of a window are held together, and two cores
/// meet with a chance that grows with the square of this.
const SHARED_WINDOW_MAX: usize = 8;

/// Scripts whose keys are fetched together.
const SCRIPTS_AHEAD: usize = 16;

/// Keys of a script that are fetched ahead.
const SCRIPT_KEYS_AHEAD: usize = 4;

/// Pointers that are followed from an entry to the bytes of its value, each once all values of a
/// window have had the one before.
const VALUE_DEPTH: u32 = 3;

/// Replies are sent once they amount to this, even in the middle of a round.
const OUT_BYTES_SOFT_MAX: usize = 64 * 1024;

/// How long complete replies wait for scripts, in microseconds. To send them before each script would
/// wake their clients one by one, which costs more than a short script takes.
pub(super) const PATIENCE_US: u64 = 200;

/// Room for what the connections of a round sent.
const ARENA_BYTES: usize = 256 * 1024;

/// A request of the round.
#[derive(Debug, Clone, Copy)]
struct Request {
    visit: u32,
    first_span: u32,
    spans: u32,
    /// Where its bytes start in its visit's buffer.
    start: u32,
    kind: RequestKind,
}

/// What is special about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Usual,
    /// It may run a script, and so take long.
    Script,
    /// So long that its buffer is best left to the value that it brings.
    Long,
    /// Its command was found to be heavy.
    Heavy,
}

/// One connection's share of a round.
#[derive(Debug)]
struct Visit {
    conn: usize,
    /// 0 for the arena, else one more than the index of a stash.
    buffer: usize,
    /// Where its parsed requests end in the buffer.
    end: usize,
    /// Where its replies start in the output.
    replies_from: usize,
    /// Bytes of its replies that were sent while it still had requests to run.
    delivered: usize,
    /// How far the log has to come before its replies may leave.
    until: u64,
    /// The rest of its requests is not run in this round.
    stopped: Option<Next>,
    error: Option<ProtocolError>,
}

/// The requests and replies of one round. Kept from round to round for its buffers.
pub(super) struct Round {
    arena: Vec<u8>,
    used: usize,
    stashes: Vec<Vec<u8>>,
    spans: Vec<Span>,
    requests: Vec<Request>,
    visits: Vec<Visit>,
    window: Vec<FastCommand>,
    /// Somebody in the window has tracking on.
    is_tracked: bool,
    out: Vec<u8>,
    /// The room of `out` when it was last told as the core's spare room.
    told_room: usize,
    /// The spare capacity of all buffers.
    spare: Temporary,
    /// Long strings between the bytes of `out`, in their order.
    shared: Vec<SharedPart>,
    /// Visits whose replies are complete and not sent yet start here.
    unsent: usize,
    /// Since when they wait for scripts, in ticks.
    unsent_since: Option<u64>,
    /// The request that is run next.
    next: usize,
    /// The keys of scripts before this request were fetched into the cache.
    fetched: usize,
    script_room: Option<Box<ScriptRoom>>,
}

/// What a script was sent, and answers.
#[derive(Default)]
struct ScriptRoom {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    replies: Vec<u8>,
}

/// A request that may run a script, with all that it needs, while it is out of its round.
pub(super) struct ScriptTurn {
    pub(super) slot: usize,
    pub(super) conn: Box<Conn>,
    /// Boxed, since all this goes into a coroutine and comes back.
    room: Box<ScriptRoom>,
    pub(super) began: u64,
    /// How far the log has to come before the reply may leave.
    until: u64,
}

impl ScriptTurn {
    /// Runs it through every gate.
    pub(super) fn run(&mut self, core: &mut Core) -> Next {
        let args = Args::new(&self.room.bytes, &self.room.spans);
        core.take_until();
        core.is_step = true;
        let next = process(core, &mut self.conn.client, &args, &mut self.room.replies);
        core.is_step = false;
        self.until = core.take_until();
        next
    }
}

/// What became of a connection in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) conn: usize,
    pub(super) stopped: Option<Next>,
    /// The peer is gone, or the connection is to be closed.
    pub(super) lost: bool,
}

impl Default for Round {
    fn default() -> Self {
        Self {
            arena: vec![0; ARENA_BYTES],
            used: 0,
            stashes: Vec::new(),
            spans: Vec::new(),
            requests: Vec::new(),
            visits: Vec::new(),
            window: Vec::new(),
            is_tracked: false,
            out: Vec::with_capacity(OUT_BYTES_SOFT_MAX),
            told_room: OUT_BYTES_SOFT_MAX,
            spare: Temporary::default(),
            shared: Vec::new(),
            unsent: 0,
            unsent_since: None,
            next: 0,
            fetched: 0,
            script_room: None,
        }
    }
}

impl Round {
    /// The free part of the arena.
    pub(super) fn space(&mut self) -> &mut [u8] {
        &mut self.arena[self.used..]
    }

    pub(super) fn visits(&self) -> usize {
        self.visits.len()
    }

    /// Keeps the first `len` bytes of the free space; answers where they are for [`Self::add_read`].
    pub(super) fn keep(&mut self, len: usize) -> Range<usize> {
        let (start, end) = (self.used, self.used + len);
        // The next connection's bytes start on a cache line of their own.
        self.used = (end + 63) & !63;
        self.used = self.used.min(self.arena.len());
        start..end
    }

    /// Adds what `conn` sent, which lies in the arena.
    pub(super) fn add_read(
        &mut self,
        conn: usize,
        state: &mut Conn,
        Range { start, end }: Range<usize>,
        limits: Limits,
    ) {
        let mut arena = std::mem::take(&mut self.arena);
        let stop = self.parse(conn, 0, state, &mut arena[..end], start, limits);
        if stop < end {
            state.stash_bytes(&arena[stop..end]);
        }
        self.arena = arena;
    }

    /// Adds what `conn` had stashed, to which new bytes may have been appended.
    pub(super) fn add_stash(&mut self, conn: usize, state: &mut Conn, limits: Limits) {
        let mut stash = std::mem::take(&mut state.stash);
        let buffer = self.stashes.len() + 1;
        let end = stash.len();
        let stop = self.parse(conn, buffer, state, &mut stash, 0, limits);
        if stop == 0 {
            // Nothing complete: the stash stays as it is, with its resume point.
            state.stash = stash;
            if self.visits.last().is_some_and(|visit| visit.error.is_none()) {
                self.visits.pop();
            } else {
                self.stashes.push(Vec::new());
            }
            return;
        }
        if stop < end {
            state.stash_bytes(&stash[stop..]);
        }
        self.stashes.push(stash);
    }

    /// Parses requests from `start` on; answers where the first incomplete one starts.
    fn parse(
        &mut self,
        conn: usize,
        buffer: usize,
        state: &mut Conn,
        bytes: &mut [u8],
        start: usize,
        limits: Limits,
    ) -> usize {
        let visit = self.visits.len() as u32;
        let mut pos = start;
        let mut error = None;
        let mut failed_at = 0;
        let mut resume = state.resume.take();
        loop {
            let (at, first_span) = (pos, self.spans.len());
            match parse_request(bytes, &mut pos, &mut self.spans, limits, &mut resume) {
                Ok(Progress::Request) => {
                    let spans = (self.spans.len() - first_span) as u32;
                    if spans > 0 {
                        let kind = if is_script(bytes, self.spans[first_span]) {
                            RequestKind::Script
                        } else if pos - at >= LONG_BYTES {
                            RequestKind::Long
                        } else {
                            RequestKind::Usual
                        };
                        let (first_span, start) = (first_span as u32, at as u32);
                        self.requests.push(Request { visit, first_span, spans, start, kind });
                    }
                }
                Ok(Progress::Incomplete) => break,
                Err(ProtocolError::UnauthenticatedCount | ProtocolError::UnauthenticatedBulk)
                    if at > start =>
                {
                    // What came before may be AUTH, which has not run yet.
                    self.spans.truncate(first_span);
                    state.awaits_auth = true;
                    break;
                }
                Err(found) => {
                    self.spans.truncate(first_span);
                    (error, failed_at) = (Some(found), at);
                    pos = bytes.len();
                    break;
                }
            }
        }
        state.resume = resume;
        let replies_from = usize::MAX;
        let stopped = None;
        self.visits.push(Visit {
            conn,
            buffer,
            end: pos,
            replies_from,
            delivered: 0,
            until: 0,
            stopped,
            error,
        });
        if self.visits.last().is_some_and(|v| v.error.is_some()) {
            // A request without arguments stands for the error, in its place in the order.
            let first_span = self.spans.len() as u32;
            let start = failed_at as u32;
            self.requests.push(Request {
                visit,
                first_span,
                spans: 0,
                start,
                kind: RequestKind::Usual,
            });
        }
        pos
    }

    fn args(&self, request: Request) -> Args<'_> {
        let first = request.first_span as usize;
        Args::new(self.buffer_of(request.visit), &self.spans[first..first + request.spans as usize])
    }

    /// Runs what was added and sends the replies; says in `outcomes` what became of each connection.
    /// Answers the next script: [`Round::end_script`] has to follow, and then this again.
    pub(super) fn run(
        &mut self,
        core: &mut Core,
        conns: &mut Conns,
        outcomes: &mut Vec<Outcome>,
    ) -> Option<ScriptTurn> {
        if core.server.config.maxmemory.get() != 0 {
            // Parsing, or the last script, may have grown them.
            self.look_at_buffers(&mut RoomCheck::new(false));
        }
        while let Some(&request) = self.requests.get(self.next) {
            if !core.is_entered() {
                // While somebody is alone behind the gate, what needs no lock is run all the same.
                core.enter();
            }
            if request.kind == RequestKind::Script && self.is_open(conns, request) {
                core.make_room();
                return Some(self.begin_script(core, conns, outcomes));
            }
            let count = self.open_window(core, conns, self.next);
            if count > 0 {
                self.next += self.run_window(core, conns, self.next, count);
            } else if self.is_heavy_and_cached(conns, request) {
                return Some(self.begin_script(core, conns, outcomes));
            } else {
                self.run_single(core, conns, self.next);
                self.next += 1;
            }
            self.tell_room(core);
            if !self.is_short() {
                let complete =
                    self.requests.get(self.next).map_or(self.visits.len(), |r| r.visit as usize);
                self.send(core, conns, complete, outcomes);
                self.send_open(core, conns, complete);
            }
        }
        let all = self.visits.len();
        self.send(core, conns, all, outcomes);
        self.clear();
        None
    }

    /// Whether a request is still to be run in this round.
    fn is_open(&self, conns: &Conns, request: Request) -> bool {
        let visit = &self.visits[request.visit as usize];
        let closing = ClientFlags::CLOSE_AFTER_REPLY.or(ClientFlags::CLOSE_ASAP);
        visit.stopped.is_none() && !conns[visit.conn].client.flags.has(closing)
    }

    /// Whether a request is heavy, and its client may cache the reply: then it is a step as a script is, whose client hears
    /// of no invalidation before its end.
    fn is_heavy_and_cached(&self, conns: &Conns, request: Request) -> bool {
        let client = &conns[self.visits[request.visit as usize].conn].client;
        client.flags.has(ClientFlags::IS_HEAVY)
            && client.flags.has(ClientFlags::TRACKING)
            && client.awaited.is_none()
            && request.spans > 0
            && self.is_open(conns, request)
    }

    /// Takes the next request out of the round, and its connection out of the others.
    fn begin_script(
        &mut self,
        core: &mut Core,
        conns: &mut Conns,
        outcomes: &mut Vec<Outcome>,
    ) -> ScriptTurn {
        let began = core.ticks();
        if self.next >= self.fetched {
            self.fetch_for_scripts(core, conns);
        }
        let request = self.requests[self.next];
        let index = request.visit as usize;
        if self.unsent < index {
            let since = *self.unsent_since.get_or_insert(began);
            if core.micros(began.wrapping_sub(since)) >= PATIENCE_US {
                self.send(core, conns, index, outcomes);
            }
        }
        let end = self.request_end(self.next);
        let visit = &mut self.visits[index];
        if visit.replies_from == usize::MAX {
            visit.replies_from = self.out.len();
        }
        let mut room = self.script_room.take().unwrap_or_default();
        let ScriptRoom { bytes, spans, .. } = &mut *room;
        let first = request.first_span as usize;
        let of_round = &self.spans[first..first + request.spans as usize];
        if visit.buffer == 0 {
            let start = request.start as usize;
            bytes.extend_from_slice(&self.arena[start..end]);
            let moved = |at: u32| at as usize - start;
            spans.extend(of_round.iter().map(|s| Span::new(moved(s.start), moved(s.end))));
        } else {
            // It may be large.
            *bytes = std::mem::take(&mut self.stashes[visit.buffer - 1]);
            spans.extend_from_slice(of_round);
        }
        let slot = visit.conn;
        let conn = conns.take(slot).expect("in its place");
        ScriptTurn { slot, conn, room, began, until: 0 }
    }

    /// Fetches into the cache what the next scripts have declared. Each runs by itself, so that each would
    /// wait for its own.
    #[inline(never)] // once for many scripts
    fn fetch_for_scripts(&mut self, core: &mut Core, conns: &Conns) {
        let scripts = self.requests[self.next..].iter().take(SCRIPTS_AHEAD);
        let count = scripts.take_while(|request| request.kind == RequestKind::Script).count();
        self.fetched = self.next + count;
        if count < 2 || !core.is_entered() {
            return;
        }
        let mut keys = SmallVec::<[(usize, u16, KeyHint); 2 * SCRIPTS_AHEAD]>::new();
        let shards = &core.server.store.shards;
        for &request in &self.requests[self.next..self.fetched] {
            let args = self.args(request);
            let db = conns[self.visits[request.visit as usize].conn].client.db;
            for key in declared_keys(&args) {
                let key = Key::new(key);
                let shard = shards.of_slot(key.slot);
                if shards.try_lock(&mut core.held, shard) {
                    shards.data(&core.held, shard).db(db).prefetch_table(key.slot);
                    keys.push((shard, db, KeyHint::of(&key)));
                }
            }
        }
        let parts =
            || keys.iter().map(|&(shard, db, key)| (shards.data(&core.held, shard).db(db), key));
        parts().for_each(|(db, key)| db.prefetch_bucket(key.slot, key.hash));
        parts().for_each(|(db, key)| db.prefetch_entry(key.slot, key.hash));
        (0..VALUE_DEPTH).for_each(|depth| {
            parts().for_each(|(db, key)| {
                db.prefetch_value(key.slot, key.hash, depth, None);
            });
        });
        core.release();
    }

    /// Takes the request back that [`Round::run`] answered.
    pub(super) fn end_script(
        &mut self,
        core: &Core,
        conns: &mut Conns,
        turn: ScriptTurn,
        next: Next,
    ) {
        let ScriptTurn { slot, conn, mut room, began, until } = turn;
        let ScriptRoom { bytes, spans, replies } = &mut *room;
        core.stats.busy_ticks.add(core.ticks().wrapping_sub(began));
        conns.put_back(slot, conn);
        if self.out.is_empty() {
            std::mem::swap(&mut self.out, replies);
        } else {
            self.out.extend_from_slice(replies);
        }
        let visit = &mut self.visits[self.requests[self.next].visit as usize];
        visit.until = visit.until.max(until);
        match visit.buffer {
            0 => bytes.clear(),
            stash => self.stashes[stash - 1] = std::mem::take(bytes),
        }
        spans.clear();
        replies.clear();
        self.script_room = Some(room);
        self.go_on(conns, self.next, next);
        self.next += 1;
    }

    /// While a script is out of the round: ends the round for all others. What is answered is sent, and
    /// the requests that have not begun go back to their connections, which `returned` is told.
    pub(super) fn dissolve(
        &mut self,
        core: &mut Core,
        conns: &mut Conns,
        outcomes: &mut Vec<Outcome>,
        mut returned: impl FnMut(usize),
    ) {
        let own = self.requests[self.next].visit;
        self.send(core, conns, own as usize, outcomes);
        let after = self.requests[self.next..].partition_point(|request| request.visit <= own);
        let mut next = self.next + after;
        while let Some(&request) = self.requests.get(next) {
            self.stop(conns, request.visit, next, Next::PutAside);
            returned(self.visits[request.visit as usize].conn);
            next += self.requests[next..].partition_point(|other| other.visit <= request.visit);
        }
        self.requests.truncate(self.next + after);
        self.visits.truncate(own as usize + 1);
    }

    fn clear(&mut self) {
        self.used = 0;
        self.next = 0;
        self.fetched = 0;
        self.unsent = 0;
        self.unsent_since = None;
        self.stashes.clear();
        self.spans.clear();
        self.requests.clear();
        self.visits.clear();
        self.out.clear();
    }

    /// Looks at the room that all buffers have which grow, between two rounds.
    pub(super) fn check_room(&mut self, check: &mut RoomCheck) {
        self.look_at_buffers(check);
        self.told_room = self.out.capacity();
    }

    fn look_at_buffers(&mut self, check: &mut RoomCheck) {
        let Self { stashes, spans, requests, visits, window, out, script_room, spare, .. } = self;
        check.exclude(spare, |check| {
            if let Some(room) = script_room {
                check.look(&mut room.bytes);
                check.look(&mut room.spans);
                check.look(&mut room.replies);
            }
            check.look(stashes);
            check.look(spans);
            check.look(requests);
            check.look(visits);
            check.look(window);
            check.look(out);
        });
    }

    /// Replies that are about to leave may have made the output large: no key is to go for that.
    #[inline]
    fn tell_room(&mut self, core: &Core) {
        let room = self.out.capacity();
        if room != self.told_room {
            let spare = &core.stats.spare_room;
            let before = std::mem::replace(&mut self.told_room, room) as u64;
            spare.set((spare.get() + room as u64).saturating_sub(before));
            self.look_at_buffers(&mut RoomCheck::new(false));
        }
    }

    /// Locks the shards of as many commands from `first` on as make a window, and fetches their
    /// tables and then their buckets. 0: the command is none for the fast path, or its shard is busy.
    fn open_window(&mut self, core: &mut Core, conns: &Conns, first: usize) -> usize {
        self.window.clear();
        if !core.is_entered() {
            return 0;
        }
        core.make_room();
        self.is_tracked = false;
        let may_track = core.server.store.tracking.is_on();
        if may_track {
            core.limit_tracked_keys();
        }
        let Core { server, held, stats, now_ms, ceiling, .. } = core;
        let now_ms = *now_ms;
        let limits_writes = ceiling.limits_writes();
        if !server.monitors.is_empty()
            || server.pause.until(now_ms).is_some()
            || server.scripting.running.is_busy()
            || server.lacks_replicas()
            || server.persistence.has_obstacles()
            || server.config.import_mode.get()
        {
            return 0;
        }
        let is_replica = server.replication.is_replica();
        if is_replica && !server.replication.is_link_up() {
            // Whether it answers at all is a setting.
            return 0;
        }
        let is_alone = server.store.shards.is_single();
        let max = if is_alone { WINDOW_MAX } else { SHARED_WINDOW_MAX };
        for &request in self.requests[first..].iter().take(max) {
            let visit = &self.visits[request.visit as usize];
            let client = &conns[visit.conn].client;
            if visit.stopped.is_some() || request.kind != RequestKind::Usual || !client.is_plain() {
                break;
            }
            let Fast::Yes(command) = fast(server, client, &self.args(request)) else { break };
            if limits_writes && command.command.flags.has(Flags::DENYOOM) {
                break;
            }
            if may_track {
                let is_tracked = client.flags.has(ClientFlags::TRACKING);
                // Who hears of changes, for itself or another, does before it is told what comes after them. And
                // it hears of its own right after the reply.
                if client.info.has_mail() || is_tracked && command.command.is_write() {
                    break;
                }
                self.is_tracked |= is_tracked;
            }
            if is_replica
                && (command.command.is_write() || client.flags.has(ClientFlags::CAPA_REDIRECT))
            {
                break;
            }
            if !server.store.shards.try_lock(held, command.shard) {
                let may_wait = self.window.is_empty();
                if !may_wait || !server.store.shards.spin_lock(held, command.shard) {
                    stats.lock_contended.add(1);
                    break;
                }
            }
            let data = server.store.shards.data(held, command.shard);
            if command.command.is_write() && data.waiters.is_awaited(command.key.hash) {
                // The other way knows how.
                break;
            }
            data.db(command.db).prefetch_table(command.key.slot);
            self.window.push(command);
        }
        if let Some(cluster) = &server.cluster {
            // Looked at with the shards held, so that no slot can be given away meanwhile.
            let map = cluster.map();
            let unsettled = self.window.iter().position(|c| !map.is_settled(c.key.slot));
            self.window.truncate(unsettled.unwrap_or(self.window.len()));
            if !cluster.is_writable(server.clock.raw()) {
                let write = self.window.iter().position(|c| c.command.is_write());
                self.window.truncate(write.unwrap_or(self.window.len()));
            }
        }
        let leaving = &server.store.leaving;
        if leaving.is_any() {
            // Likewise: it was marked by who held its shard.
            let held_up = self.window.iter().position(|c| leaving.has(c.key.hash));
            self.window.truncate(held_up.unwrap_or(self.window.len()));
        }
        for command in &self.window {
            let data = server.store.shards.data(held, command.shard);
            data.db(command.db).prefetch_bucket(command.key.slot, command.key.hash);
        }
        if self.window.is_empty() {
            core.release();
        }
        self.window.len()
    }

    /// Runs a window up to the first heavy command, and releases its locks. Answers how many ran.
    fn run_window(
        &mut self,
        core: &mut Core,
        conns: &mut Conns,
        first: usize,
        count: usize,
    ) -> usize {
        if count > 1 {
            self.prefetch(core, first);
        }
        core.stats.lock_windows.add(1);
        let begin = core.ticks();
        core.refresh_clock(begin);
        let mut start = begin;
        let mut out = std::mem::take(&mut self.out);
        for index in 0..count {
            let request = self.requests[first + index];
            let command = self.window[index];
            let visit = &mut self.visits[request.visit as usize];
            if visit.replies_from == usize::MAX {
                visit.replies_from = out.len();
            }
            let client = &mut conns[visit.conn].client;
            let ended = run_fast(core, client, command, &self.args(request), &mut out, start);
            let Some(end) = ended else {
                self.requests[first + index].kind = RequestKind::Heavy;
                self.window.truncate(index);
                break;
            };
            start = end;
            if self.is_tracked && client.flags.has(ClientFlags::TRACKING) {
                core.note_fast_read(client, command, &self.args(request));
            }
            let next = self.requests[first + index + 1..first + count].first();
            if next.is_none_or(|next| next.visit != request.visit) {
                // CLIENT LIST tells of it.
                client.info.last_command.store(command.command.id as u32 + 1, Ordering::Relaxed);
            }
        }
        self.out = out;
        if !core.shared.is_empty() {
            self.shared.append(&mut core.shared);
        }
        core.stats.busy_ticks.add(start.wrapping_sub(begin));
        let logged = core.logged;
        core.commit();
        if core.logged != logged {
            self.note_logged(core.logged, conns, first);
        }
        if core.server.reach.holds_replies() {
            self.note_reach(core, first);
        }
        self.window.len()
    }

    /// Notes where in the log stands what the clients of a window have changed, whose first request this is.
    fn note_logged(&self, logged: u64, conns: &mut Conns, first: usize) {
        for (request, command) in self.requests[first..].iter().zip(&self.window) {
            if command.command.is_write() {
                conns[self.visits[request.visit as usize].conn].client.logged = logged;
            }
        }
    }

    /// Notes how far the log has to come for the replies of a window.
    fn note_reach(&mut self, core: &Core, first: usize) {
        for (request, command) in self.requests[first..].iter().zip(&self.window) {
            let visit = &mut self.visits[request.visit as usize];
            visit.until = visit.until.max(core.server.reach.of_key(command.key.hash));
        }
    }

    /// Fetches into the cache what the commands of the window will read, whose buckets are there by
    /// now: their entries, then the first bytes of the values that lie outside of these.
    fn prefetch(&self, core: &Core, first: usize) {
        let shards = &core.server.store.shards;
        // A bit for each command that has more to fetch.
        let mut deeper = 0u32;
        for (index, command) in self.window.iter().enumerate() {
            let data = shards.data(&core.held, command.shard);
            data.db(command.db).prefetch_entry(command.key.slot, command.key.hash);
            deeper |= u32::from(command.command.spec.group != Group::String) << index;
        }
        for depth in 0..VALUE_DEPTH {
            let mut left = std::mem::take(&mut deeper);
            while left != 0 {
                let index = left.trailing_zeros() as usize;
                left &= left - 1;
                let command = &self.window[index];
                let args = self.args(self.requests[first + index]);
                let element = element_of(command.command.spec.group, &args);
                let db = shards.data(&core.held, command.shard).db(command.db);
                let FastCommand { key, .. } = command;
                let has_more = db.prefetch_value(key.slot, key.hash, depth, element);
                deeper |= u32::from(has_more) << index;
            }
        }
    }

    /// Runs one request on the way that knows every case.
    fn run_single(&mut self, core: &mut Core, conns: &mut Conns, at: usize) {
        let request = self.requests[at];
        if !self.is_open(conns, request) {
            return;
        }
        let visit = &mut self.visits[request.visit as usize];
        if visit.replies_from == usize::MAX {
            visit.replies_from = self.out.len();
        }
        let conn = &mut conns[visit.conn];
        if request.spans == 0 {
            if let Some(error) = &visit.error {
                tracing::debug!("Protocol error from client {}: {error}", conn.client.id);
                Reply::new(&mut self.out, conn.client.resp).error(&format!("ERR {error}"));
                conn.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
            }
            return;
        }
        let mut out = std::mem::take(&mut self.out);
        core.take_until();
        core.is_heavy = request.kind == RequestKind::Heavy;
        let begin = core.ticks();
        let next = match self.take_long(at) {
            None => process(core, &mut conn.client, &self.args(request), &mut out),
            Some(whole) => {
                let (first, count) = (request.first_span as usize, request.spans as usize);
                let args = Args::new(&whole, &self.spans[first..first + count]);
                core.request = Some(whole.clone());
                let next = process(core, &mut conn.client, &args, &mut out);
                core.request = None;
                // A value may have it now; then nothing else is in it.
                let buffer = self.visits[request.visit as usize].buffer;
                self.stashes[buffer - 1] = whole.into_buffer().unwrap_or_default();
                next
            }
        };
        core.stats.busy_ticks.add(core.ticks().wrapping_sub(begin));
        let visit = &mut self.visits[request.visit as usize];
        visit.until = visit.until.max(core.take_until());
        self.out = out;
        self.shared.append(&mut core.shared);
        self.go_on(conns, at, next);
    }

    /// Takes out the buffer of a long request that ends it, for its value to share.
    fn take_long(&mut self, at: usize) -> Option<SharedBytes> {
        let request = self.requests[at];
        let stash = self.visits[request.visit as usize].buffer.checked_sub(1)?;
        let is_last = self.request_end(at) == self.stashes[stash].len();
        (request.kind == RequestKind::Long && is_last)
            .then(|| std::mem::take(&mut self.stashes[stash]).into())
    }

    /// Does what the request at `at` came to with what follows it on its connection.
    fn go_on(&mut self, conns: &mut Conns, at: usize, next: Next) {
        let visit = self.requests[at].visit;
        match next {
            Next::Continue => {}
            // The request is over; what follows it waits.
            Next::Blocked => self.stop(conns, visit, at + 1, next),
            Next::PutAside | Next::Paused => self.stop(conns, visit, at, next),
        }
    }

    /// Where the bytes of the request at `at` end in its visit's buffer.
    fn request_end(&self, at: usize) -> usize {
        let visit = self.requests[at].visit;
        match self.requests.get(at + 1) {
            Some(next) if next.visit == visit => next.start as usize,
            _ => self.visits[visit as usize].end,
        }
    }

    /// Ends a visit before the request at `at`, which goes back to its connection with all that follow.
    fn stop(&mut self, conns: &mut Conns, visit: u32, at: usize, why: Next) {
        let index = visit as usize;
        if self.visits[index].stopped.is_some() {
            return;
        }
        self.visits[index].stopped = Some(why);
        let Some(&first) = self.requests.get(at).filter(|request| request.visit == visit) else {
            return;
        };
        let rest = &self.requests[at..];
        let rest = &rest[..rest.partition_point(|request| request.visit == visit)];
        let mut bytes = Vec::new();
        if rest.iter().any(|request| self.is_inline(*request)) {
            // What was unquoted where it lay would be split anew.
            for (offset, request) in rest.iter().enumerate() {
                if self.is_inline(*request) {
                    write_request(&mut bytes, &self.args(*request));
                } else {
                    let range = request.start as usize..self.request_end(at + offset);
                    bytes.extend_from_slice(&self.buffer_of(visit)[range]);
                }
            }
        } else {
            let range = first.start as usize..self.visits[index].end;
            match self.visits[index].buffer {
                0 => bytes.extend_from_slice(&self.arena[range]),
                stash => {
                    // It may be large.
                    bytes = std::mem::take(&mut self.stashes[stash - 1]);
                    bytes.truncate(range.end);
                    bytes.drain(..range.start);
                }
            }
        }
        let conn = &mut conns[self.visits[index].conn];
        bytes.append(&mut conn.stash);
        conn.stash = bytes;
        conn.resume = None;
    }

    /// An inline request is unquoted from its start on; others begin with counts.
    fn is_inline(&self, request: Request) -> bool {
        request.spans > 0 && self.spans[request.first_span as usize].start == request.start
    }

    fn buffer_of(&self, visit: u32) -> &[u8] {
        match self.visits[visit as usize].buffer {
            0 => &self.arena,
            stash => &self.stashes[stash - 1],
        }
    }

    /// Sends what there is of the replies of a visit that still has requests to run, if that is much:
    /// a short request may have a long reply, and a pipeline many of them.
    fn send_open(&mut self, core: &mut Core, conns: &mut Conns, open: usize) {
        let Some(visit) = self.visits.get(open) else { return };
        if self.is_short() || visit.replies_from == usize::MAX {
            return;
        }
        let until = visit.until.max(core.write_log());
        let (from, before) = (visit.replies_from, (visit.delivered, until));
        let conn = &mut conns[visit.conn];
        let replies = Replies { out: &self.out, shared: &self.shared, range: from..self.out.len() };
        let len = replies.len();
        if conn.has_hard_limit(core) {
            // Who may not have much is answered all that the round has for him, or nothing.
            if conn.is_over_hard_limit(core, len) {
                conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
                self.out.truncate(from);
                self.shared.retain(|part| part.at < from);
                self.out.shrink_to(OUT_BYTES_SOFT_MAX);
            }
            return;
        }
        if !replies.deliver(core, conn, before) {
            conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
        }
        self.visits[open].delivered += len;
        self.out.truncate(from);
        self.shared.clear();
    }

    /// Whether the replies so far may wait for more.
    fn is_short(&self) -> bool {
        self.out.len() <= OUT_BYTES_SOFT_MAX && self.shared.is_empty()
    }

    /// Where the replies of a visit lie in the output.
    fn replies_of(&self, visit: usize) -> Range<usize> {
        let to = self.replies_start(visit + 1);
        self.visits[visit].replies_from.min(to)..to
    }

    /// Where the replies of the visits from `visit` on start in the output.
    fn replies_start(&self, visit: usize) -> usize {
        let mut starts = self.visits[visit..].iter().map(|later| later.replies_from);
        starts.find(|from| *from != usize::MAX).unwrap_or(self.out.len())
    }

    /// Takes the replies of the visits before `until` out of the output: those of the open visit, if
    /// any, move to the front.
    fn drop_replies_before(&mut self, until: usize) {
        let from = self.replies_start(until);
        self.out.drain(..from);
        self.shared.retain_mut(|part| {
            let stays = part.at >= from;
            part.at = part.at.wrapping_sub(from);
            stays
        });
        for visit in &mut self.visits[until..] {
            if visit.replies_from != usize::MAX {
                visit.replies_from -= from;
            }
        }
    }

    /// Sends the replies of the visits before `until`.
    fn send(
        &mut self,
        core: &mut Core,
        conns: &mut Conns,
        until: usize,
        outcomes: &mut Vec<Outcome>,
    ) {
        let unwritten = core.write_log();
        self.unsent_since = None;
        let mut is_any_lost = false;
        for index in self.unsent..until {
            let range = self.replies_of(index);
            let visit = &self.visits[index];
            let conn = &mut conns[visit.conn];
            // Whoever has the reply may ask at once what was counted.
            conn.client.info.commands.store(conn.client.commands, Ordering::Relaxed);
            let replies = Replies { out: &self.out, shared: &self.shared, range };
            let lost = !replies.deliver(core, conn, (visit.delivered, visit.until.max(unwritten)));
            is_any_lost |= lost;
            if visit.buffer > 0 {
                conn.give_back(std::mem::take(&mut self.stashes[visit.buffer - 1]));
                conn.note_stash();
            }
            outcomes.push(Outcome { conn: visit.conn, stopped: visit.stopped, lost });
        }
        if until == self.visits.len() {
            self.out.clear();
            self.shared.clear();
            if is_any_lost {
                // Who was closed for a giant reply is not to leave it in the memory's account.
                self.out.shrink_to(OUT_BYTES_SOFT_MAX);
            }
        } else if until > self.unsent {
            self.drop_replies_before(until);
        }
        self.unsent = self.unsent.max(until);
    }
}

/// Replies of one connection.
struct Replies<'a> {
    out: &'a [u8],
    /// Strings that go out between the bytes of `out`.
    shared: &'a [SharedPart],
    range: Range<usize>,
}

impl Replies<'_> {
    fn parts(&self) -> impl Iterator<Item = &SharedPart> {
        self.shared.iter().filter(|part| self.range.contains(&part.at))
    }

    fn len(&self) -> usize {
        self.range.len() + self.parts().map(|part| part.bytes.len()).sum::<usize>()
    }

    /// Sends them, or keeps what the socket does not take. `false`: the connection is to be closed.
    /// `before` bytes went the same way in this round: the limit is one of all that a round answers. They
    /// leave once the log has come as far as `until`.
    fn deliver(&self, core: &Core, conn: &mut Conn, (before, until): (usize, u64)) -> bool {
        if conn.client.flags.has(ClientFlags::CLOSE_ASAP) {
            return false;
        }
        if self.range.is_empty() {
            return true;
        }
        let len = self.len();
        let all = before + len;
        if all > REPLY_ROOM_MAX as usize && conn.is_over_hard_limit(core, all) {
            return false;
        }
        if until > 0 && until > core.server.log_reach() {
            conn.hold_until(until);
        }
        core.stats.writes.add(1);
        core.stats.net_output_bytes.add(len as u64);
        conn.client.info.note_replies(len);
        let is_there = self.send(conn).is_ok();
        conn.note_memory(&core.server.clients);
        is_there
    }

    fn send(&self, conn: &mut Conn) -> io::Result<()> {
        let mut from = self.range.start;
        for part in self.parts() {
            conn.send(&self.out[from..part.at])?;
            conn.send_shared(part.bytes.clone())?;
            from = part.at;
        }
        conn.send(&self.out[from..self.range.end])
    }
}

/// The element that a command on one key probably names, whatever its options: it is only fetched ahead.
#[inline]
fn element_of<'a>(group: Group, args: &Args<'a>) -> Option<&'a [u8]> {
    match group {
        Group::Hash => args.get(2),
        Group::Set | Group::SortedSet | Group::Geo if args.len() > 2 => {
            Some(args.at(args.len() - 1))
        }
        _ => None,
    }
}

/// Writes a request as clients do.
fn write_request(to: &mut Vec<u8>, args: &Args<'_>) {
    to.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args.iter() {
        to.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        to.extend_from_slice(arg);
        to.extend_from_slice(b"\r\n");
    }
}

/// Whether a request may run a script: EVAL, FCALL and their kin, or EXEC.
#[inline]
fn is_script(bytes: &[u8], name: Span) -> bool {
    let Some(start) = bytes[..name.end as usize].get(name.start as usize..) else { return false };
    let Some(start) = start.first_chunk() else { return false };
    let word = u32::from_le_bytes(*start) | u32::from_le_bytes([0x20; 4]);
    [b"eval", b"fcal", b"exec"].iter().any(|script| u32::from_le_bytes(**script) == word)
}

/// The first keys that EVAL, FCALL and their kin declare.
fn declared_keys<'a>(args: &Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let said = args.from(2).iter().next().and_then(|count| std::str::from_utf8(count).ok());
    let count = said.and_then(|count| count.parse::<usize>().ok()).unwrap_or(0);
    let end = args.len().min(3 + count.min(SCRIPT_KEYS_AHEAD));
    (3..end).map(|at| args.at(at))
}
