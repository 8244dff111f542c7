//! What goes on beside a script.
//!
//! A script borrows the loop, all but the core that it runs on and its own connection. When it has taken
//! long enough for others to notice, its host comes here now and then ([`Neighbours`]): the round that it was
//! in ends for everybody else, and the loop takes turns as ever, on a second core with locks of its own.
//! So all are served whose shards the script does not hold; the others are put aside, as behind any lock.
//! Scripts wait for the end of this one, since a core has one interpreter.

use std::any::Any;
use std::time::Duration;

use super::{EVENTS_MAX, EventLoop, Standing};
use crate::dispatch::{Core, Neighbours};
use crate::net::readiness::{Readiness, Ready};
use crate::net::round::{PATIENCE_US, Round, ScriptTurn};
use crate::session::{ClientFlags, ConnId, Message};
use crate::sys::RoomCheck;

/// What a loop needs to go on beside a script.
pub(super) struct Beside {
    /// While a script runs, that of the loop and this have changed places.
    core: Option<Box<Core>>,
    /// Likewise once the others are served; made when that happens first.
    round: Option<Round>,
    readiness: Option<Readiness>,
    /// The connection of the running script.
    absent: Option<ConnId>,
    /// What happened to its socket meanwhile.
    missed: Option<Ready>,
    /// Messages for it.
    held_back: Vec<Message>,
    /// The tick up to which the script had the core to itself last, or began.
    since: u64,
    /// How long the script has the core now, in microseconds.
    rest_us: u64,
    /// The others have been served in the running script.
    is_open: bool,
}

impl Beside {
    pub(super) fn new(core: Core) -> Self {
        Self {
            core: Some(Box::new(core)),
            round: None,
            readiness: None,
            absent: None,
            missed: None,
            held_back: Vec::new(),
            since: 0,
            rest_us: 0,
            is_open: false,
        }
    }

    /// Looks at the room of the buffers that a script has left here.
    pub(super) fn check_room(&mut self, check: &mut RoomCheck) {
        if let Some(round) = &mut self.round {
            round.check_room(check);
        }
        check.look(&mut self.held_back);
    }

    /// Notes what happened to a socket whose connection is not there.
    pub(super) fn note_missed(&mut self, slot: usize, ready: Ready) {
        if self.absent.is_some_and(|conn| conn.slot as usize == slot) {
            let missed = self.missed.get_or_insert(ready);
            missed.readable |= ready.readable;
            missed.writable |= ready.writable;
            missed.read_closed |= ready.read_closed;
        }
    }

    /// Keeps a message, or its part, for the script's client until the script has ended.
    pub(super) fn hold_back(&mut self, mut message: Message) -> Option<Message> {
        let Some(absent) = self.absent else { return Some(message) };
        match &mut message {
            Message::Push { to, letter } => {
                let before = to.len();
                to.retain(|conn| *conn != absent);
                if to.len() < before {
                    let letter = letter.clone();
                    self.held_back.push(Message::Push { to: vec![absent], letter });
                }
            }
            Message::Unblocked { conn, .. }
            | Message::Unblock { conn, .. }
            | Message::Kill { conn, .. }
            | Message::ShardChannelGone { conn, .. }
                if *conn == absent =>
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
    /// Runs a script, and what has to go on beside it.
    pub(super) fn run_script(mut self: Box<Self>, mut script: ScriptTurn) -> Box<Self> {
        let spare = self.beside.core.take().expect("no script runs inside another");
        let mut core = std::mem::replace(&mut self.core, spare);
        self.beside.absent = Some(script.conn.client.conn);
        (self.beside.since, self.beside.rest_us) = (script.began, PATIENCE_US);
        core.neighbours = Some(self);
        let next = script.run(&mut core);
        let lent: Box<dyn Any> = core.neighbours.take().expect("what was lent comes back");
        let mut this = lent.downcast::<Self>().expect("it was lent above");
        this.beside.core = Some(std::mem::replace(&mut this.core, core));
        this.beside.absent = None;
        if this.beside.is_open {
            this.end_beside(&mut script);
        }
        this.round.end_script(&this.core, &mut this.conns, script, next);
        this
    }

    /// The script takes long: from now on it is in nobody's way but by its locks.
    fn begin_beside(&mut self) {
        self.beside.is_open = true;
        let Self { round, core, conns, outcomes, .. } = self;
        let mut returned = Vec::new();
        round.dissolve(core, conns, outcomes, |slot| returned.push(slot));
        self.settle_all();
        for slot in returned {
            if self.conns.get(slot).is_some_and(|conn| conn.standing != Standing::Queued) {
                self.enqueue(slot);
            }
        }
        std::mem::swap(&mut self.round, self.beside.round.get_or_insert_default());
    }

    /// The script is over: its connection and those that waited for it go on.
    fn end_beside(&mut self, script: &mut ScriptTurn) {
        self.beside.is_open = false;
        std::mem::swap(&mut self.round, self.beside.round.get_or_insert_default());
        if let Some(core) = &mut self.beside.core {
            self.core.take_over(core);
        }
        let conn = &mut script.conn;
        if let Some(missed) = self.beside.missed.take() {
            conn.readable |= missed.readable;
            conn.read_closed |= missed.read_closed;
            if missed.writable && conn.send_pending().is_err() {
                conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
            }
        }
        // If it was queued, its turn came while it was not there.
        if conn.readable || conn.standing == Standing::Queued {
            conn.standing = Standing::Queued;
            self.ready.push_back(script.slot);
        }
        // Its round is not over, so they come in the next.
        for message in self.beside.held_back.drain(..) {
            self.core.server.post(self.core.id, message);
        }
        self.retry();
    }
}

impl Neighbours for EventLoop {
    fn take_turn(&mut self, now: u64, is_in_lua: bool) {
        if self.core.micros(now.wrapping_sub(self.beside.since)) < self.beside.rest_us {
            return;
        }
        if is_in_lua {
            // Those who are served from now on may want to stop it.
            self.core.server.scripting.running.note_slow(self.core.id);
        }
        if !self.beside.is_open {
            self.begin_beside();
        }
        let fresh = || Readiness::with_capacity(EVENTS_MAX);
        let mut readiness = self.beside.readiness.take().unwrap_or_else(fresh);
        // The loop itself will fail alike, and end.
        if readiness.wait(&self.poll, Duration::ZERO).is_ok() {
            self.take_in(&readiness, now);
        }
        self.beside.readiness = Some(readiness);
        let is_idle = self.ready.is_empty();
        self.gather(self.ready.len());
        while let Some(mut script) = self.run_requests() {
            let next = script.run(&mut self.core);
            self.round.end_script(&self.core, &mut self.conns, script, next);
        }
        self.end_round();
        self.take_care();
        self.run_errand(is_idle);
        let end = self.core.ticks();
        // The script has at least half of the time.
        let took_us = self.core.micros(end.wrapping_sub(now));
        let is_done = self.ready.is_empty()
            && self.crowded.is_empty()
            && self.sending.is_empty()
            && self.greeting.is_empty();
        self.beside.rest_us = if is_done { took_us.max(PATIENCE_US) } else { took_us };
        self.beside.since = end;
    }
}
