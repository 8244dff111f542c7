//! A long script steps aside: it takes the values of its keys along and gives their shards back, so that only who wants
//! the same keys waits for its end.
//!
//! It goes on in a store of its own, as heavy commands do ([`crate::keyspace::Loan`]), and is still one step: nobody gets
//! at its keys, and what it has to tell is told when it has come back. It comes back at its end, or when it calls
//! a command that needs more than the keys that it has declared. A transaction steps aside for each of its heavy commands
//! ([`super::heavy_part`]).

use super::core::Core;
use crate::keyspace::{Key, Keyspace, Store};
use crate::shard::{Held, Release, ShardSet};

/// Who has more keys stays: whatever others want meanwhile is compared with all of them.
pub(super) const ASIDE_KEYS_MAX: usize = 64;

/// What a script has to itself.
pub(super) struct Aside {
    pub store: Store,
    pub held: Held,
    /// The keys that it has declared, whether they are there or not.
    names: Vec<Box<[u8]>>,
}

impl Core {
    /// Takes the values of the running script's keys along, whose shards are held and now given back.
    pub(super) fn step_aside(&mut self, names: Vec<Box<[u8]>>) {
        if self.server.store.leaving.line.goes_first(self.now_ms) {
            // Somebody waits for all values of a slot: he comes to them when this script has ended.
            return;
        }
        let store = self.server.store.annex();
        let mut held = store.shards.nothing_held();
        let loan = self.keyspace(0).lend(names);
        let (effects, stats) = (&mut self.effects, &self.stats);
        let names = Keyspace::new(&store, &mut held, effects, stats, 0, self.now_ms).unpack(loan);
        self.server.scripting.running.note_aside(self.id, !names.is_empty());
        self.aside = Some(Box::new(Aside { store, held, names }));
        self.release();
    }

    /// Puts the values back, if the script has stepped aside, and holds the shards of its keys again. `author` is the
    /// client whose script it is.
    pub(super) fn come_back(&mut self, author: u64) {
        let Some(aside) = self.aside.take() else { return };
        let Aside { store, mut held, names } = *aside;
        self.server.scripting.running.note_aside(self.id, false);
        let (effects, stats) = (&mut self.effects, &self.stats);
        let loan = Keyspace::new(&store, &mut held, effects, stats, 0, self.now_ms).pack(names);
        let mut set = ShardSet::EMPTY;
        let slots = loan.names().iter().map(|name| Key::new(name).slot);
        slots.for_each(|slot| set.insert(self.server.store.shards.of_slot(slot)));
        while !self.take_again(&set) {
            // Who has one of them may need this thread to go on, or the processor.
            self.serve_neighbours(self.ticks(), false);
            std::thread::yield_now();
        }
        let saved = self.effects.undo.saved_keys(loan.names());
        let mut ks = self.keyspace(0);
        ks.author = author;
        ks.end_loan(loan);
        // Who follows the keys, or waits for them, is known in their shards alone.
        saved.iter().for_each(|(db, name)| ks.nested(*db).touched(&Key::new(name)));
        self.server.tell(Release::ALL);
    }

    /// Serves the other clients of this core, if it is time to. `is_in_lua`: they may stop what runs here.
    pub(super) fn serve_neighbours(&mut self, now: u64, is_in_lua: bool) {
        if let Some(neighbours) = &mut self.neighbours {
            let counts = self.stats.of_keyspace();
            neighbours.take_turn(now, is_in_lua);
            // What they count stays counted if the script is undone.
            self.unit_counts.keyspace.skip(counts, self.stats.of_keyspace());
        }
    }

    /// Takes the shards of the running script's keys without waiting, and those that serving its waiters may need.
    fn take_again(&mut self, set: &ShardSet) -> bool {
        let mut wanted = *set;
        loop {
            if let Err((_, release)) =
                self.server.store.shards.try_lock_all(&mut self.held, &wanted)
            {
                self.server.tell(release);
                return false;
            }
            let wider = self.with_waiters(&wanted);
            if wider.is_subset_of(&wanted) {
                return true;
            }
            self.release();
            wanted = wider;
        }
    }
}
