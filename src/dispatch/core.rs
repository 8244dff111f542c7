//! What a core needs to run commands, and how it gets the locks for them.
#![expect(unsafe_code, reason = "grants access to shards according to the state of the gate")]

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use super::aside::{Aside, Step};
use super::blocking;
use super::memory::Ceiling;
use super::turns::Turn;
use super::unit::{Lack, UnitCounts};
use crate::acl::Refusal;
use crate::keyspace::{Effects, Flushed, KeyHint, Keyspace, Obj, ShardData, Volatile, WatchFlag};
use crate::protocol::{OwnedArgs, SharedPart};
use crate::server::Server;
use crate::session::Watched;
use crate::shard::{Held, Release, SEATS_PER_CORE, ShardSet};
use crate::stats::{CoreStats, HotKeySampler};
use crate::sys::{RoomCheck, Temporary, fault_injection, unix_us};
use crate::types::SharedBytes;

/// Failed attempts at a lock set after which a command takes the gate, so that it is not starved.
const ATTEMPTS_MAX: u32 = 8;

/// Objects of more allocations than this are freed by the lazy-free thread.
const FREE_EFFORT_MAX: usize = 64;

/// What was needed is held by another core. The connection is put aside; the core is told when to
/// try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Busy;

/// How long the others' batches may take before whoever wants the gate gives up, at first and at the
/// most, in microseconds. Meanwhile nobody begins one.
const GATE_PATIENCE_US: u64 = 1_000;
const GATE_PATIENCE_US_MAX: u64 = 32_000;

/// A busy core passes on what it has changed no more often than that.
const PASS_ON_EVERY_US: u64 = 200;

/// What a core keeps for its event loop, and not for what it runs.
pub struct Chores {
    logged: u64,
    has_news: bool,
    is_unwritten: bool,
    expire_next: usize,
    volatile: Vec<Volatile>,
    ceiling: Ceiling,
}

/// The execution state of one event loop, or of a long step beside it.
pub struct Core {
    pub id: usize,
    /// Its place at the gate.
    seat: usize,
    /// Grows while the gate is not to be had, so that batches of ordinary length starve nobody.
    gate_patience_us: u64,
    /// Counted by this core alone: a count that cores share would travel between them with every
    /// command.
    pub server: Rc<Arc<Server>>,
    pub stats: Arc<CoreStats>,
    pub held: Held,
    pub effects: Effects,
    /// The offset in the log behind what this core has changed last, and whether readers are to hear of it.
    pub logged: u64,
    has_news: bool,
    /// The tick at which they heard last.
    passed_on_at: u64,
    /// Whether it has yet to be written before anybody is told.
    is_unwritten: bool,
    /// The time, in Unix milliseconds, at which the running command, transaction or script began, or
    /// the window of commands that it is in.
    pub now_ms: u64,
    /// The time as the system's clock had it last, in Unix microseconds, and the tick just before.
    clock_us: u64,
    clock_read_at: u64,
    /// The time that all commands of the running transaction or script are told, in Unix
    /// microseconds; 0 before one of them asks.
    pub unit_us: u64,
    /// What users were refused since the last command ended.
    pub(super) refusals: Vec<Refusal>,
    /// Why a script within the running transaction was stopped.
    pub(super) lack: Option<Lack>,
    pub(super) unit_counts: UnitCounts,
    /// The command that runs next was found to be heavy when it ran in a window.
    pub is_heavy: bool,
    /// The part of a transaction or script that runs now may say that it is heavy.
    pub(super) weighs_part: bool,
    /// Nesting of locked sections: the outermost takes and releases.
    depth: u32,
    /// The gate is closed by this core, and every shard held by that. With one thread there is no gate to
    /// close, but who wants all is as alone.
    is_alone: bool,
    /// Which of the home shards active expiry looks at next.
    pub(super) expire_next: usize,
    /// What has a deadline in each home shard, as expiry last saw it.
    pub(super) volatile: Vec<Volatile>,
    /// Memory, as far as it matters to commands.
    pub ceiling: Ceiling,
    /// What the running script or transaction has taken along.
    pub(super) aside: Option<Box<Aside>>,
    /// The running request was taken out of its round, as one that may take long.
    pub is_step: bool,
    pub(super) step: Step,
    /// For how long the running step has the thread, if it can pause.
    pub(super) turn: Option<Turn>,
    /// The loop has gone on with another core.
    pub(super) has_paused: bool,
    /// A step of this thread has paused inside its batch, and goes on only after us.
    pub is_beside_batch: bool,
    /// New scripts wait for the long steps of this thread.
    pub holds_scripts_back: bool,
    /// Ticks that the last command took; of nested ones, the outermost.
    pub last_ticks: u64,
    /// The tick at which it ended.
    pub(super) last_end: u64,
    /// When a waiter that was just tried in vain is to be tried again by the mere time.
    pub(super) retry_ms: Option<u64>,
    /// The slot of the script that ran last, if it kept to one.
    pub(super) script_slot: Option<u16>,
    /// Watches of clients that gave them up where the shards could not be locked.
    pub stale_watches: Vec<(Vec<Watched>, WatchFlag)>,
    /// The keys of the command that a client is about to run, noted by `routing::note_keys`.
    pub(super) keys: Vec<KeyHint>,
    /// Which commands HOTKEYS looks at.
    pub(super) hot_keys: HotKeySampler,
    /// What the running request lies in, if it is long.
    pub request: Option<SharedBytes>,
    /// The long strings among the replies to clients.
    pub shared: Vec<SharedPart>,
    /// How far the log has to come before the replies may leave that were written since
    /// [`Core::take_until`].
    until: u64,
    /// Buffers for what a script's commands are made of.
    pub(super) script_room: (OwnedArgs, Vec<KeyHint>),
    /// The spare capacity of this core's buffers.
    spare: Temporary,
}

impl Core {
    pub fn new(id: usize, server: Arc<Server>) -> Self {
        let stats = server.stats[id].clone();
        let (clock_read_at, clock_us) = (server.clock.raw(), unix_us());
        Self {
            id,
            seat: id * SEATS_PER_CORE,
            gate_patience_us: GATE_PATIENCE_US,
            server: Rc::new(server),
            stats,
            held: Held::default(),
            effects: Effects::default(),
            logged: 0,
            has_news: false,
            passed_on_at: clock_read_at,
            is_unwritten: false,
            now_ms: clock_us / 1000,
            clock_us,
            clock_read_at,
            unit_us: 0,
            refusals: Vec::new(),
            lack: None,
            unit_counts: UnitCounts::default(),
            is_heavy: false,
            weighs_part: false,
            depth: 0,
            is_alone: false,
            expire_next: 0,
            volatile: Vec::new(),
            ceiling: Ceiling::default(),
            aside: None,
            is_step: false,
            step: Step::default(),
            turn: None,
            has_paused: false,
            is_beside_batch: false,
            holds_scripts_back: false,
            last_ticks: 0,
            last_end: 0,
            retry_ms: None,
            script_slot: None,
            stale_watches: Vec::new(),
            keys: Vec::new(),
            hot_keys: HotKeySampler::default(),
            request: None,
            shared: Vec::new(),
            until: 0,
            script_room: Default::default(),
            spare: Temporary::default(),
        }
    }

    /// Its place at the gate, and among those that run scripts.
    pub fn seat(&self) -> usize {
        self.seat
    }

    /// Takes a seat of its loop that `is_free`, before its first batch.
    pub fn take_seat(&mut self, is_free: impl Fn(usize) -> bool) {
        let mut seats = (self.id * SEATS_PER_CORE..).take(SEATS_PER_CORE);
        self.seat = seats.find(|seat| is_free(*seat)).expect("no step begins in a crowd");
    }

    /// This core stays with a long step: what the loop's next one has to go on with.
    pub(super) fn give_chores(&mut self) -> Chores {
        let ceiling = std::mem::take(&mut self.ceiling);
        self.ceiling.is_out = ceiling.is_out;
        Chores {
            logged: self.logged,
            has_news: std::mem::take(&mut self.has_news),
            is_unwritten: std::mem::take(&mut self.is_unwritten),
            expire_next: self.expire_next,
            volatile: std::mem::take(&mut self.volatile),
            ceiling,
        }
    }

    /// This is the loop's core from now on.
    pub fn take_chores(&mut self, chores: Chores) {
        Chores {
            logged: self.logged,
            has_news: self.has_news,
            is_unwritten: self.is_unwritten,
            expire_next: self.expire_next,
            volatile: self.volatile,
            ceiling: self.ceiling,
        } = chores;
        self.read_clock();
    }

    /// Takes over what the core of a long step has left to do.
    pub fn take_over(&mut self, mut other: Core) {
        other.leave();
        self.stale_watches.append(&mut other.stale_watches);
        self.effects.ready.append(&mut other.effects.ready);
        self.has_news |= other.has_news;
        if other.is_unwritten {
            // The log may have begun anew since this core wrote to it.
            (self.logged, self.is_unwritten) = (self.server.oplog.end(), true);
        }
    }

    /// Looks at the room that all buffers have, between two commands.
    pub fn check_room(&mut self, check: &mut RoomCheck) {
        check.exclude(&self.spare, |check| {
            self.keys.clear();
            check.look(&mut self.keys);
            check.look(&mut self.stale_watches);
            let (args, keys) = &mut self.script_room;
            let (bytes, spans) = args.room();
            check.look(bytes);
            check.look(spans);
            keys.clear();
            check.look(keys);
            self.effects.check_room(check);
        });
    }

    /// Ticks of the clock that durations are measured with.
    #[inline]
    pub fn ticks(&self) -> u64 {
        self.server.clock.raw()
    }

    /// Ticks as nanoseconds.
    #[inline]
    pub fn nanos(&self, ticks: u64) -> u64 {
        self.server.clock.delta_as_nanos(0, ticks)
    }

    /// Ticks as microseconds.
    pub fn micros(&self, ticks: u64) -> u64 {
        self.server.clock.delta_as_nanos(0, ticks) / 1000
    }

    /// Reads the time anew.
    pub fn read_clock(&mut self) {
        self.clock_read_at = self.ticks();
        self.clock_us = unix_us();
        self.now_ms = self.clock_us / 1000;
    }

    /// Brings the time up to the tick `now`: by the ticks that passed, and once a millisecond by the
    /// system's clock, whose reading takes as long as parsing a request.
    #[inline]
    pub fn refresh_clock(&mut self, now: u64) {
        let passed_us = self.micros(now.wrapping_sub(self.clock_read_at));
        if passed_us >= 1000 {
            self.read_clock();
        } else {
            self.now_ms = (self.clock_us + passed_us) / 1000;
        }
    }

    /// Begins a batch; `false` while somebody is alone behind the gate, who tells us when he left.
    pub fn enter(&mut self) -> bool {
        self.pass_gate();
        self.look_at_log();
        self.server.hot_keys.guide(&mut self.hot_keys);
        self.is_entered()
    }

    /// Likewise in the middle of a step.
    #[inline]
    pub(super) fn pass_gate(&mut self) -> bool {
        debug_assert!(!self.is_entered());
        if self.is_beside_batch && self.server.store.shards.is_single() {
            // Without locks nobody knows what that is at.
            return false;
        }
        if !self.server.gate.enter(self.seat) {
            self.server.tell(Release(self.server.gate.refuse(self.seat, self.id)));
            return false;
        }
        // SAFETY: this seat has entered the gate. `leave` and `close_gate`, the only ways out, end
        // the batch first.
        unsafe { self.server.store.shards.begin_batch(&mut self.held) };
        true
    }

    /// Whether there is a log changes only behind the gate, and so not within a batch.
    pub(super) fn look_at_log(&mut self) {
        self.effects.log.follow(&self.server.oplog);
        self.effects.log.notes_keys(self.server.reach.holds_replies());
    }

    pub fn leave(&mut self) {
        if self.is_entered() {
            self.held.end_batch();
            self.server.tell(Release(self.server.gate.leave(self.seat)));
        }
        if self.has_news
            && (self.server.reach.holds_replies()
                || self.micros(self.ticks().wrapping_sub(self.passed_on_at)) >= PASS_ON_EVERY_US)
        {
            self.pass_on();
        }
        self.write_log();
    }

    /// Whether readers of the log have yet to hear of a change. They are to before this core rests.
    pub fn has_news(&self) -> bool {
        self.has_news
    }

    /// Has readers of the log have what this core has changed.
    pub fn pass_on(&mut self) {
        self.has_news = false;
        self.passed_on_at = self.ticks();
        self.server.pass_on();
    }

    /// Has what was changed be in the append-only file, before anybody is told of it. Answers how far the log has to
    /// come for that if the file is busy; 0: it is there. Where replies wait for the disk they do so themselves.
    #[inline]
    pub fn write_log(&mut self) -> u64 {
        if self.is_unwritten {
            let aof = &self.server.persistence.aof;
            self.is_unwritten = !aof.write_through(&self.server, self.logged);
        }
        if self.is_unwritten { self.logged } else { 0 }
    }

    /// Has the next replies wait until the log has come as far as `offset`.
    pub(super) fn await_log(&mut self, offset: u64) {
        self.until = self.until.max(offset);
    }

    /// How far the log has to come before the last replies may leave; 0: they need not wait.
    pub fn take_until(&mut self) -> u64 {
        std::mem::take(&mut self.until)
    }

    /// How long the replies from `start` on are, with what is not copied into `out`.
    #[inline]
    pub fn reply_bytes(&self, out: &[u8], start: usize) -> usize {
        let copied = out.len().saturating_sub(start);
        if self.shared.is_empty() { copied } else { copied + self.shared_bytes(start..out.len()) }
    }

    /// How much of the replies at `range` is not copied.
    pub fn shared_bytes(&self, range: Range<usize>) -> usize {
        let parts = self.shared.iter().filter(|part| range.contains(&part.at));
        parts.map(|part| part.bytes.len()).sum()
    }

    /// Whether the core is still inside its batch; a lost race for the gate throws it out.
    #[inline]
    pub fn is_entered(&self) -> bool {
        self.held.is_in_batch()
    }

    /// Whether a locked section is running, whose locks a nested command uses.
    pub fn is_nested(&self) -> bool {
        self.depth > 0
    }

    /// Runs `f` with the shards of `set` held, and with those that serving the shards' waiters
    /// may need. Effects are carried out before and after the release.
    pub fn with_shards<R>(
        &mut self,
        set: &ShardSet,
        f: impl FnOnce(&mut Core) -> R,
    ) -> Result<R, Busy> {
        if self.depth == 0 && !self.is_entered() {
            return Err(Busy);
        }
        if self.depth > 0 || self.server.store.shards.is_single() {
            debug_assert!(set.iter().all(|shard| self.held.contains(shard)));
            return Ok(self.section(f));
        }
        let mut wanted = *set;
        for _ in 0..ATTEMPTS_MAX {
            match self.server.store.shards.try_lock_all(&mut self.held, &wanted) {
                Ok(()) => {
                    let wider = self.with_waiters(&wanted);
                    if wider.is_subset_of(&wanted) {
                        return Ok(self.section(f));
                    }
                    wanted = wider;
                    self.release();
                }
                Err((shard, release)) => {
                    self.stats.lock_contended.add(1);
                    self.server.tell(release);
                    if !self.server.store.shards.lock_or_ask(&mut self.held, shard, self.id) {
                        return Err(Busy);
                    }
                    self.release();
                }
            }
        }
        self.with_gate(f)
    }

    /// Runs `f` with the gate closed: every shard is held, and all values are in their places.
    pub fn with_gate<R>(&mut self, f: impl FnOnce(&mut Core) -> R) -> Result<R, Busy> {
        self.close_gate(true, f)
    }

    /// As [`Core::with_gate`] for who looks at no more than names and numbers of keys: heavy commands may have some
    /// values.
    pub fn with_names<R>(&mut self, f: impl FnOnce(&mut Core) -> R) -> Result<R, Busy> {
        self.close_gate(false, f)
    }

    fn close_gate<R>(
        &mut self,
        wants_values: bool,
        f: impl FnOnce(&mut Core) -> R,
    ) -> Result<R, Busy> {
        if self.depth == 0 && !self.is_entered() {
            return Err(Busy);
        }
        let server = self.server.clone();
        if self.depth > 0 || server.store.shards.is_single() {
            assert!(self.held.holds_all(), "a nested command found the gate open");
            if self.depth == 0 && wants_values && !self.has_all_values() {
                return Err(Busy);
            }
            let was_alone = std::mem::replace(&mut self.is_alone, true);
            let result = self.section(f);
            self.is_alone = was_alone;
            return Ok(result);
        }
        self.held.end_batch();
        let begin = self.ticks();
        let gives_up = self.is_beside_batch || fault_injection::fires();
        let patience_us = if gives_up { 0 } else { self.gate_patience_us };
        let may_wait = || self.micros(self.ticks().wrapping_sub(begin)) < patience_us;
        if let Err(told) = server.gate.try_close(self.seat, self.id, may_wait) {
            self.gate_patience_us = (self.gate_patience_us * 2).min(GATE_PATIENCE_US_MAX);
            server.line.note_refusal(self.now_ms);
            server.tell(Release(told));
            return Err(Busy);
        }
        self.gate_patience_us = GATE_PATIENCE_US;
        self.stats.gate_closed.add(1);
        if server.line.note_closed() {
            server.tell(Release::ALL);
        }
        self.is_alone = true;
        // SAFETY: this thread has closed the gate, and is inside a batch again when it opens it.
        unsafe { server.store.shards.begin_batch(&mut self.held) };
        // SAFETY: the gate was just closed by this thread; `release` opens it, after
        // `leave_exclusive`.
        unsafe { server.store.shards.enter_exclusive(&mut self.held) };
        if wants_values && !self.has_all_values() {
            self.release();
            return Err(Busy);
        }
        Ok(self.section(f))
    }

    /// Lets other cores in behind the gate that this one has closed, while `f` runs: all of them lock what they
    /// touch. `f` waits for their end.
    pub(super) fn share_gate(&mut self, f: impl FnOnce(&mut Core)) {
        assert!(std::mem::take(&mut self.is_alone), "the gate is not closed by this core");
        self.server.store.shards.leave_exclusive(&mut self.held);
        f(self);
        // SAFETY: the gate is still closed by this thread, and who was let in has ended.
        unsafe { self.server.store.shards.enter_exclusive(&mut self.held) };
        self.is_alone = true;
    }

    /// Runs `f` on a worker that is outside a batch, while another worker shares its closed gate.
    ///
    /// # Safety
    /// That worker does not return from [`Core::share_gate`] before this call has returned.
    pub(super) unsafe fn in_shared_gate(&mut self, f: impl FnOnce(&mut Core)) {
        if self.is_entered() {
            // This is the worker that has closed the gate.
            return f(self);
        }
        // SAFETY: the owner of the gate has left exclusive mode and waits, as the caller promises.
        unsafe { self.server.store.shards.begin_batch(&mut self.held) };
        f(self);
        self.held.end_batch();
    }

    /// Whether this core is alone behind the gate.
    pub(super) fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Whether no heavy command has the values of its keys to itself, with every shard held. If one has, no
    /// other begins once this has been asked for a while.
    fn has_all_values(&self) -> bool {
        let leaving = &self.server.store.leaving;
        if leaving.is_lent() {
            leaving.line.note_refusal(self.now_ms);
            return false;
        }
        // Who also waits for MIGRATE would wake himself.
        if !leaving.is_any() && leaving.line.note_closed() {
            self.server.tell(Release::ALL);
        }
        true
    }

    /// A step of its own, or part of the one that it is in.
    pub(super) fn section<R>(&mut self, f: impl FnOnce(&mut Core) -> R) -> R {
        self.depth += 1;
        fault_injection::maybe_delay();
        let result = f(self);
        if self.depth == 1 {
            self.effects.log.end_unit();
            if !self.effects.ready.is_empty() {
                // Whoever is served has heard before of what came first.
                self.announce();
                blocking::serve_ready(self);
            }
        }
        self.depth -= 1;
        if self.depth == 0 {
            self.unit_us = 0;
            self.commit();
        }
        result
    }

    /// Ends a locked section after changes, and lets others see them. Every section that may have
    /// changed something ends here.
    #[inline]
    pub fn commit(&mut self) {
        let has_effects = !self.effects.is_empty();
        if has_effects {
            // Before anybody can change the same keys: so changes are heard of in their order.
            self.announce();
        }
        self.release();
        if has_effects {
            self.clear_away();
        }
    }

    /// Tells the log, and then everybody else, of what has happened.
    fn announce(&mut self) {
        self.log_changes();
        self.server.announce(&mut self.effects.events);
    }

    /// Adds what was changed to the log, while the changed shards are held.
    pub(super) fn log_changes(&mut self) {
        if !self.effects.log.is_empty() {
            self.logged = self.server.oplog.append(&mut self.effects.log);
            self.has_news = true;
            if self.server.reach.holds_replies() {
                self.effects
                    .log
                    .take_keys(|changed| self.server.reach.note_change(changed, self.logged));
                self.until = self.until.max(self.logged);
            } else {
                self.is_unwritten = true;
            }
        }
    }

    /// Adds to our log what a server has logged that we follow, as it is. Every shard is held.
    pub fn adopt_log(&mut self, bytes: &[u8]) {
        self.logged = self.server.oplog.append_raw(bytes);
        self.has_news = true;
        self.is_unwritten = !self.server.reach.holds_replies();
    }

    /// Begins or ends the log, in a section with every shard held.
    pub fn switch_log(&mut self, is_on: bool) {
        self.cut_log();
        self.server.switch_log(&mut self.effects.log, is_on);
    }

    /// Where the log stands between what has been done and what comes, in a section with every shard held.
    /// Who begins to read there is told which database comes next.
    pub fn cut_log(&mut self) -> u64 {
        assert!(self.held.holds_all(), "others change something");
        self.effects.log.end_unit();
        self.log_changes();
        self.server.oplog.choose_anew()
    }

    /// Frees what was taken out, and tells LATENCY of what took long; the locks are released.
    fn clear_away(&mut self) {
        self.tell_of_delays();
        for entry in self.effects.garbage.drain(..) {
            if entry.obj().is_some_and(|obj| Obj::free_effort(obj) > FREE_EFFORT_MAX) {
                self.server.lazy_free.free(entry, 1, true);
            }
        }
        if !self.effects.flushed.is_empty() {
            self.free_flushed();
        }
    }

    /// Hands over all tables together: a flush leaves as many as there are shards.
    #[cold]
    fn free_flushed(&mut self) {
        let (told, untold): (Vec<Flushed>, Vec<Flushed>) =
            self.effects.flushed.drain(..).partition(|flushed| flushed.is_told);
        for (flushed, is_told) in [(told, true), (untold, false)] {
            let keys = flushed.iter().map(|flushed| flushed.tables.len()).sum();
            if !flushed.is_empty() {
                self.server.lazy_free.free(flushed, keys, is_told);
            }
        }
    }

    /// The shards that are held, as seen in a database by nobody in particular.
    pub fn keyspace(&mut self, db: u16) -> Keyspace<'_> {
        let Core { server, held, effects, stats, now_ms, .. } = self;
        Keyspace::new(&server.store, held, effects, stats, db, *now_ms)
    }

    /// Tells LATENCY of what took long in a view of the keyspace.
    pub fn tell_of_delays(&mut self) {
        let server = &self.server;
        for (event, millis) in self.effects.delays.drain(..) {
            server.journal.note_delay(&server.config, event, millis, self.now_ms);
        }
    }

    /// `set` and, if somebody waits for one of the noted keys, the shards of all commands that wait in
    /// it: who is served may serve others.
    pub(super) fn with_waiters(&self, set: &ShardSet) -> ShardSet {
        let shards = &self.server.store.shards;
        let is_awaited = |key: &KeyHint| {
            let shard = shards.of_slot(key.slot);
            set.contains(shard) && shards.data(&self.held, shard).waiters.is_awaited(key.hash)
        };
        let mut wider = *set;
        if self.keys.iter().any(is_awaited) {
            set.iter().for_each(|s| shards.data(&self.held, s).waiters.widen(&mut wider));
        }
        wider
    }

    /// Changes what one shard knows of clients, which is no change of data. `false`: it is busy.
    pub(super) fn tidy_shard(&mut self, slot: u16, tidy: impl FnOnce(&mut ShardData)) -> bool {
        let shards = &self.server.store.shards;
        let shard = shards.of_slot(slot);
        let is_free = shards.spin_lock(&mut self.held, shard);
        if is_free {
            tidy(shards.data_mut(&mut self.held, shard));
        }
        self.release();
        is_free
    }

    /// Releases all locks, or opens the gate, and tells those who asked. By itself for attempts that
    /// failed and for mere look-ups: changes end with [`Core::commit`].
    pub fn release(&mut self) {
        let server = &self.server;
        let mut release = server.store.shards.unlock_all(&mut self.held);
        if std::mem::take(&mut self.is_alone) {
            server.store.shards.leave_exclusive(&mut self.held);
            release = Release(server.gate.open(self.seat));
        }
        server.tell(release);
    }
}
