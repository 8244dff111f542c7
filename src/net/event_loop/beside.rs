//! What goes on beside long scripts and transactions.
//!
//! A step that has not ended when others would notice pauses ([`Stepper`]). It keeps its connection, its core, and its
//! round, which ends for everybody else. The loop goes on with others, and after each of its turns gives one to a
//! step. So all are served whose keys no step has; the others are put aside, as behind any lock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{EventLoop, Standing};
use crate::dispatch::{Core, Next, Pause, Resume, Stacks, Stepper, Turn, TurnEnd};
use crate::net::readiness::Ready;
use crate::net::round::{PATIENCE_US, Round, ScriptTurn};
use crate::session::{ClientFlags, ConnId, Message};
use crate::shard::SEATS_PER_CORE;
use crate::sys::RoomCheck;

/// A step has the thread for as long as the others had it, up to so many microseconds.
const TURN_US_MAX: u64 = 2_000;

/// The long steps of a loop.
pub(super) struct Beside {
    /// In the order of their turns.
    steps: VecDeque<LongStep>,
    /// Stands in for the loop's core while a step has that, and takes its place if the step pauses.
    spare: Option<Box<Core>>,
    stacks: Stacks,
    /// Rounds that nobody has.
    rounds: Vec<Round>,
}

/// A step between two of its turns.
struct LongStep {
    stepper: Stepper<(ScriptTurn, Next)>,
    pause: Pause,
    seat: usize,
    ticks_of_others: u64,
    absent: Box<Absent>,
}

/// What is kept for the connection of a long step.
struct Absent {
    conn: ConnId,
    /// Has the rest of its requests.
    round: Round,
    /// What happened to its socket meanwhile.
    missed: Option<Ready>,
    held_back: Vec<Message>,
}

impl Beside {
    pub(super) fn new(spare: Core) -> Self {
        let spare = Some(Box::new(spare));
        Self { steps: VecDeque::new(), spare, stacks: Stacks::default(), rounds: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Abandons the suspended scripts and transactions at shutdown.
    ///
    /// They are leaked on purpose. They never commit and never release their keys or locks, so no
    /// client, snapshot, replica or AOF sees their partial writes before the process exits.
    pub(super) fn abandon_steps(&mut self) {
        if !self.steps.is_empty() {
            let count = self.steps.len();
            tracing::warn!("Discarding {count} unfinished script(s) or transaction(s) at shutdown");
        }
        std::mem::forget(std::mem::take(&mut self.steps));
    }

    /// Whether no step wants a turn.
    pub(super) fn rests(&self) -> bool {
        self.steps.iter().all(|step| step.pause.resume == Resume::WhenTold)
    }

    /// Has those try again that wait for something.
    pub(super) fn wake(&mut self) {
        self.steps.iter_mut().for_each(|step| step.pause.resume = Resume::Soon);
    }

    /// Looks at the room of the buffers that steps have left here.
    pub(super) fn check_room(&mut self, check: &mut RoomCheck) {
        self.rounds.truncate(1);
        self.rounds.iter_mut().for_each(|round| round.check_room(check));
    }

    /// Notes what happened to a socket whose connection is not there.
    pub(super) fn note_missed(&mut self, slot: usize, ready: Ready) {
        let is_its = |step: &&mut LongStep| step.absent.conn.slot as usize == slot;
        if let Some(step) = self.steps.iter_mut().find(is_its) {
            let missed = step.absent.missed.get_or_insert(ready);
            missed.readable |= ready.readable;
            missed.writable |= ready.writable;
            missed.read_closed |= ready.read_closed;
        }
    }

    /// Keeps a message, or its parts, for the clients of steps until these have ended.
    pub(super) fn hold_back(&mut self, message: Message) -> Option<Message> {
        self.steps.iter_mut().try_fold(message, |message, step| step.absent.hold_back(message))
    }

    fn is_full(&self) -> bool {
        self.steps.len() == SEATS_PER_CORE - 1
    }

    fn is_any_returning(&self) -> bool {
        self.steps.iter().any(|step| step.pause.is_returning && step.pause.resume == Resume::Soon)
    }

    fn is_any_entered(&self) -> bool {
        self.steps.iter().any(|step| step.pause.is_entered)
    }
}

impl Absent {
    fn hold_back(&mut self, mut message: Message) -> Option<Message> {
        match &mut message {
            Message::Push { to, letter } => {
                let before = to.len();
                to.retain(|conn| *conn != self.conn);
                if to.len() < before {
                    let letter = letter.clone();
                    self.held_back.push(Message::Push { to: vec![self.conn], letter });
                }
            }
            Message::Unblocked { conn, .. }
            | Message::Unblock { conn, .. }
            | Message::Kill { conn, .. }
            | Message::ShardChannelGone { conn, .. }
                if *conn == self.conn =>
            {
                self.held_back.push(message);
                return None;
            }
            _ => {}
        }
        Some(message)
    }
}

impl EventLoop {
    /// Runs a request that may take long, to its end or its first pause.
    pub(super) fn begin_step(&mut self, mut script: ScriptTurn) {
        if self.stopping || self.beside.is_full() {
            self.core.holds_scripts_back = true;
            let next = script.run(&mut self.core);
            return self.round.end_script(&self.core, &mut self.conns, script, next);
        }
        let spare = self.beside.spare.take().expect("no step begins inside another");
        let core = std::mem::replace(&mut self.core, spare);
        let (conn, seat, since) = (script.conn.client.conn, core.seat(), script.began);
        let is_beside_batch = core.is_beside_batch;
        let turn = Turn { since, micros: PATIENCE_US, ticks_of_others: 0, is_beside_batch };
        let step = move |core: &mut Core| {
            let next = script.run(core);
            (script, next)
        };
        match self.beside.stacks.begin(core, turn, step) {
            TurnEnd::Done(core, (script, next)) => {
                self.beside.spare = Some(std::mem::replace(&mut self.core, core));
                self.round.end_script(&self.core, &mut self.conns, script, next);
            }
            TurnEnd::Paused(stepper, pause) => {
                self.core.stats.busy_ticks.add(self.core.ticks().wrapping_sub(since));
                let round = self.beside.rounds.pop().unwrap_or_default();
                let absent = Box::new(Absent { conn, round, missed: None, held_back: Vec::new() });
                self.go_on_beside(LongStep { stepper, pause, seat, ticks_of_others: 0, absent });
            }
        }
    }

    /// A step takes long: from now on it is in nobody's way but by its keys or locks.
    #[cold]
    fn go_on_beside(&mut self, mut step: LongStep) {
        let Self { round, core, conns, outcomes, beside, .. } = self;
        let seats = || beside.steps.iter().chain([&step]).map(|step| step.seat);
        core.take_seat(|seat| seats().all(|taken| taken != seat));
        core.take_chores(*step.pause.chores.take().expect("it pauses for the first time"));
        beside.spare = Some(Box::new(Core::new(core.id, Arc::clone(&core.server))));
        let mut returned = Vec::new();
        round.dissolve(core, conns, outcomes, |slot| returned.push(slot));
        std::mem::swap(round, &mut step.absent.round);
        beside.steps.push_back(step);
        self.note_steps();
        self.settle_all();
        // They keep their places: else who sends long steps all the time would go before them for ever.
        for slot in returned.into_iter().rev() {
            if let Some(conn) = self.conns.get_mut(slot)
                && conn.standing != Standing::Queued
            {
                conn.standing = Standing::Queued;
                self.ready.push_front(slot);
            }
        }
    }

    /// Gives a step its turn, between two rounds. The others have had the thread since the tick `begin`.
    pub(super) fn resume_step(&mut self, begin: u64) {
        let steps = &mut self.beside.steps;
        let next = steps.iter().position(|step| step.pause.resume == Resume::Soon);
        let Some(step) = next.and_then(|at| steps.remove(at)) else { return };
        let since = self.core.ticks();
        let turn = Turn {
            since,
            micros: self.core.micros(since.wrapping_sub(begin)).clamp(PATIENCE_US, TURN_US_MAX),
            ticks_of_others: step.ticks_of_others,
            is_beside_batch: self.beside.is_any_entered(),
        };
        let ended = self.beside.stacks.resume(step.stepper, turn);
        let now = self.core.ticks();
        let took = now.wrapping_sub(since);
        self.core.stats.busy_ticks.add(took);
        self.beside.steps.iter_mut().for_each(|other| other.ticks_of_others += took);
        match ended {
            TurnEnd::Paused(stepper, pause) => {
                if step.pause.is_entered && !pause.is_entered {
                    self.retry();
                }
                self.beside.steps.push_back(LongStep { stepper, pause, ..step });
                self.note_steps();
            }
            TurnEnd::Done(core, (mut script, next)) => {
                self.core.take_over(*core);
                self.core.refresh_clock(now);
                script.began = now;
                self.end_step(*step.absent, script, next);
            }
        }
    }

    /// A long step is over: its connection and those that waited for it go on.
    fn end_step(&mut self, absent: Absent, mut script: ScriptTurn, next: Next) {
        self.retry();
        self.note_steps();
        // Who has waited for its keys, and could not be served, is before anybody else.
        self.end_waits();
        self.beside.rounds.push(std::mem::replace(&mut self.round, absent.round));
        let conn = &mut script.conn;
        if let Some(missed) = absent.missed {
            conn.readable |= missed.readable;
            conn.read_closed |= missed.read_closed;
        }
        if conn.pending_bytes() > 0 && conn.send_pending().is_err() {
            conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
        }
        // If it was queued, its turn came while it was not there.
        if conn.readable || conn.standing == Standing::Queued {
            conn.standing = Standing::Queued;
            self.ready.push_back(script.slot);
        }
        if conn.client.info.killed.load(Ordering::Relaxed) {
            conn.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
        self.core.server.mailboxes[self.core.id].put_back(absent.held_back);
        self.round.end_script(&self.core, &mut self.conns, script, next);
        self.run_round();
    }

    /// Tells the loop's core what is beside it.
    fn note_steps(&mut self) {
        let Self { core, beside, .. } = self;
        core.is_beside_batch = beside.is_any_entered();
        // Scripts that keep shards run one after the other: else who wants several of these would never find them free.
        let holds_back = core.is_beside_batch || beside.is_full() || beside.is_any_returning();
        if std::mem::replace(&mut core.holds_scripts_back, holds_back) && !holds_back {
            self.retry_conns();
        }
    }
}
