//! Units: what is one step for everybody else, though it finds out on its way which shards it needs.
//!
//! Scripts name keys as they go, and SORT those that its elements name. A unit begins with the shards of the keys it has declared and takes
//! others by trying. Nobody waits while holding: if one is busy, what the unit has changed is undone, all
//! shards are given back, and it runs again from its start with all of those that it had, and the one that
//! it lacked, taken together as for any command. So half of a unit is never seen, nothing that it read is
//! out of date when it writes, and two of them cannot wait for each other. One that lacks something again
//! and again, since its keys depend on the data, runs with the gate closed in the end.

use smallvec::SmallVec;

use super::core::{Busy, Core};
use crate::commands::Command;
use crate::shard::ShardSet;
use crate::stats::{CommandCounts, KeyspaceCounts};

/// Runs after which a unit takes every shard.
const RUNS_MAX: u32 = 4;

/// Why a unit has to run again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lack {
    /// One of these shards is busy.
    Shards(Box<ShardSet>),
    /// It needs every shard there is.
    Everything,
}

/// What the running unit has counted, which is taken back with what it has changed.
#[derive(Debug, Default)]
pub(super) struct UnitCounts {
    /// What was counted when it began.
    pub keyspace: KeyspaceCounts,
    /// Of the commands that are its parts, by their ids.
    commands: SmallVec<[(usize, CommandCounts); 8]>,
}

impl Core {
    /// Runs a command that is a part of the running unit, with what is counted of it kept in mind.
    pub(super) fn run_part<R>(
        &mut self,
        command: &Command,
        part: impl FnOnce(&mut Core) -> R,
    ) -> R {
        if !self.effects.undo.is_on() {
            return part(self);
        }
        let before = self.stats.commands[command.id].counts();
        let result = part(self);
        let after = self.stats.commands[command.id].counts();
        let commands = &mut self.unit_counts.commands;
        let known = commands.iter().position(|(id, _)| *id == command.id);
        let at = known.unwrap_or(commands.len());
        if known.is_none() {
            commands.push((command.id, CommandCounts::default()));
        }
        commands[at].1.add(before, after);
        result
    }

    /// Runs `unit` as one step, with the shards of `set` at first; `wider` are those that it was found to
    /// need when it last had to wait, and is left so if it has to wait again. `is_undoable`: also with one thread.
    pub fn run_unit<R>(
        &mut self,
        set: &ShardSet,
        wider: &mut Option<Box<ShardSet>>,
        is_undoable: bool,
        mut unit: impl FnMut(&mut Core) -> Result<R, Lack>,
    ) -> Result<R, Busy> {
        if self.is_nested() {
            // It is a part of a unit: that one begins anew.
            return unit(self).map_err(|lack| {
                self.lack = Some(lack);
                Busy
            });
        }
        let mut wanted = *set;
        let mut lacks_all = false;
        if let Some(wider) = wider {
            lacks_all = **wider == ShardSet::ALL;
            wanted.insert_all(wider);
        }
        if !lacks_all && self.server.line.goes_first(self.now_ms) {
            return Err(Busy);
        }
        let mut runs = 0;
        loop {
            let ended = if lacks_all || runs == RUNS_MAX {
                *wider = Some(Box::new(ShardSet::ALL));
                self.with_gate(|core| core.attempt(is_undoable, &mut unit))?
            } else {
                self.with_shards(&wanted, |core| core.attempt(is_undoable, &mut unit))?
            };
            match ended {
                Ok(result) => {
                    *wider = None;
                    return Ok(result);
                }
                Err(Lack::Everything) => lacks_all = true,
                Err(Lack::Shards(more)) => {
                    wanted.insert_all(&more);
                    *wider = Some(Box::new(wanted));
                }
            }
            runs += 1;
            self.stats.unit_reruns.add(1);
        }
    }

    /// What a part of the running unit lacked, which was stopped by that.
    pub fn take_lack(&mut self) -> Lack {
        self.lack.take().expect("a part of a unit is only stopped by a lack")
    }

    /// Runs a unit once; what it has changed is undone if it lacks something.
    fn attempt<R>(
        &mut self,
        is_undoable: bool,
        unit: &mut impl FnMut(&mut Core) -> Result<R, Lack>,
    ) -> Result<R, Lack> {
        // With one thread a unit may still come to a key that is leaving.
        let may_lack = (is_undoable || self.server.store.leaving.is_any()) && !self.is_alone();
        if self.held.holds_all() && !may_lack {
            return unit(self);
        }
        let (heard, logged) = (self.effects.events.len(), self.effects.log.mark());
        let refused = self.refusals.len();
        self.unit_counts.keyspace = self.stats.of_keyspace();
        self.unit_counts.commands.clear();
        self.keyspace(0).begin_undo();
        let result = unit(self);
        if result.is_ok() {
            self.keyspace(0).keep_changes();
        } else {
            self.keyspace(0).undo_changes();
            self.keyspace(0).take_back_events(heard);
            self.effects.log.rewind(logged);
            self.refusals.truncate(refused);
            self.stats.take_back(self.unit_counts.keyspace);
            for (id, counts) in self.unit_counts.commands.drain(..) {
                self.stats.commands[id].take_back(counts);
                self.stats.commands_processed.sub(counts.calls());
            }
        }
        result
    }
}
