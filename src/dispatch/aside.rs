//! A long step steps aside: it takes the values of its keys along, gives their shards back and leaves its batch, so that
//! only who wants the same keys waits for its end.
//!
//! It goes on in a store of its own, as heavy commands do ([`crate::keyspace::Loan`]), and is still one step: nobody gets
//! at its keys, and what it has to tell is told when it has come back. A script comes back at its end, or when it calls
//! a command that needs more than the keys that it has declared. A transaction steps aside for each of its long parts.

use super::core::Core;
use super::turns::Resume;
use crate::keyspace::{Key, Keyspace, Store};
use crate::shard::{Held, Release, ShardSet};
use crate::sys::{fault_injection, unix_ms};

/// Who has more keys stays: to take them along would keep others waiting for milliseconds itself.
pub(super) const ASIDE_KEYS_MAX: usize = 4096;

/// Names of keys.
pub(super) type Names = Vec<Box<[u8]>>;

/// What a step has to itself.
pub(super) struct Aside {
    pub store: Store,
    pub held: Held,
    /// The keys that it has declared, whether they are there or not.
    names: Names,
    /// Their slots, if it may have made or deleted some of them before it went.
    unsettled: Vec<u16>,
}

/// What is known of the running script or transaction, for the case that it takes long.
#[derive(Debug, Default)]
pub(super) struct Step {
    /// All its keys, once somebody has listed them.
    pub names: Option<Names>,
    /// It has seen keys that it has not declared, or has too many.
    pub stays: bool,
    pub has_written: bool,
    /// It is aside, and wants to come back.
    pub is_returning: bool,
}

/// How long a step with so many keys runs before it steps aside, in microseconds: longer than that takes.
pub(super) fn aside_after_us(keys: usize) -> u64 {
    if fault_injection::fires() { 0 } else { 500 + keys as u64 }
}

impl Core {
    /// Whether the running step has not stepped aside, and still may.
    #[inline]
    pub(super) fn may_step_aside(&self) -> bool {
        self.turn.is_some() && !self.step.stays && !self.is_alone() && self.aside.is_none()
    }

    /// Takes the values of the running step's keys along, if it may. `list` names them; `None`: they are too many.
    #[cold]
    pub(super) fn step_aside(&mut self, list: impl FnOnce() -> Option<Names>) {
        let (server, now_ms) = (self.server.clone(), unix_ms());
        let leaving = &server.store.leaving;
        // Who waits for all values, or names, comes to them when this step has ended.
        if !self.may_step_aside()
            || leaving.line.goes_first(now_ms)
            || self.step.has_written && leaving.line_for_names.goes_first(now_ms)
        {
            return;
        }
        self.step.names = self.step.names.take().or_else(list);
        // Others know by the marks of its keys that they have to be ready to be undone, where this one is not.
        let is_safe = |names: &Names| !names.is_empty() || !self.held.holds_all();
        let Some(names) = self.step.names.clone().filter(is_safe) else {
            self.step.stays = true;
            return;
        };
        let store = server.store.annex();
        let mut held = store.shards.nothing_held();
        let loan = self.keyspace(0).lend(names);
        let (effects, stats) = (&mut self.effects, &self.stats);
        let names = Keyspace::new(&store, &mut held, effects, stats, 0, self.now_ms).unpack(loan);
        let written = names.iter().filter(|_| self.step.has_written);
        let unsettled: Vec<u16> = written.map(|name| Key::new(name).slot).collect();
        leaving.begin_step(&unsettled);
        self.aside = Some(Box::new(Aside { store, held, names, unsettled }));
        self.release();
        self.leave();
    }

    /// The running script is busy. If it has declared keys and is aside with them, only who wants these is told so.
    pub(super) fn narrow_busy(&self) {
        let running = &self.server.scripting.running;
        if let Some(aside) = self.aside.as_ref().filter(|aside| !aside.names.is_empty())
            && !running.is_aside(self.seat())
        {
            self.server.store.leaving.note_busy(aside.names.iter().map(|name| Key::new(name).hash));
            running.note_aside(self.seat(), true);
        }
    }

    /// The running step is about to go beyond its keys.
    pub(super) fn stray(&mut self, author: u64) {
        self.step.stays = true;
        let Some(own) = self.aside.as_ref().map(|aside| aside.names.len()) else { return };
        // With one thread a script that began while no key was away cannot be undone, so it must not meet one that is. Those
        // that began beside it can be, and wait for nobody.
        if !self.effects.undo.is_on() {
            let server = self.server.clone();
            let (leaving, mut has_waited) = (&server.store.leaving, false);
            self.step.is_returning = true;
            while self.is_beside_batch || leaving.marks() > own {
                leaving.line.note_refusal(unix_ms());
                has_waited = true;
                self.pause(Resume::WhenTold);
            }
            if has_waited {
                leaving.line.note_closed();
            }
        }
        self.come_back(author);
        self.server.scripting.running.note_aside(self.seat(), false);
    }

    /// Puts the values back, if the step has stepped aside, and holds the shards of its keys again. `author` is its client.
    #[inline]
    pub(super) fn come_back(&mut self, author: u64) {
        if let Some(aside) = self.aside.take() {
            self.bring_back(*aside, author);
        }
    }

    #[cold]
    fn bring_back(&mut self, Aside { store, mut held, names, unsettled }: Aside, author: u64) {
        let (effects, stats) = (&mut self.effects, &self.stats);
        let loan = Keyspace::new(&store, &mut held, effects, stats, 0, self.now_ms).pack(names);
        let mut set = ShardSet::EMPTY;
        let slots = loan.names().iter().map(|name| Key::new(name).slot);
        slots.for_each(|slot| set.insert(self.server.store.shards.of_slot(slot)));
        self.step.is_returning = true;
        while let Err(resume) = self.take_again(&set) {
            self.leave();
            self.pause(resume);
        }
        self.step.is_returning = false;
        let mut ks = self.keyspace(0);
        ks.author = author;
        ks.store.leaving.end_step(&unsettled);
        ks.end_loan(loan);
        self.server.tell(Release::ALL);
    }

    /// Takes the shards of the running step's keys without waiting, and those that serving its waiters may need.
    fn take_again(&mut self, set: &ShardSet) -> Result<(), Resume> {
        if !self.pass_gate() {
            return Err(Resume::WhenTold);
        }
        let mut wanted = *set;
        loop {
            let shards = &self.server.store.shards;
            if let Err((shard, release)) = shards.try_lock_all(&mut self.held, &wanted) {
                self.server.tell(release);
                let is_free = shards.lock_or_ask(&mut self.held, shard, self.id);
                self.release();
                return Err(if is_free { Resume::Soon } else { Resume::WhenTold });
            }
            let wider = self.with_waiters(&wanted);
            if wider.is_subset_of(&wanted) {
                return Ok(());
            }
            self.release();
            wanted = wider;
        }
    }
}
