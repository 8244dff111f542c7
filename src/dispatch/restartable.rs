//! Restartable transactions: atomic operations that discover during execution which shards they
//! need.
//!
//! A script can access undeclared keys, and `SORT` derives keys from its elements. Such a
//! transaction starts with the shards of its declared keys and only *tries* to latch further ones.
//! If one is busy, it rolls back and releases all latches. It then restarts with the shards that it
//! held plus the missing one, acquired together as for any other command.
//!
//! Partial results are therefore never visible, reads are never stale at commit, and transactions
//! cannot deadlock. A transaction that keeps conflicting, because its keys depend on the data,
//! finally runs under the global barrier.

use smallvec::SmallVec;
use tsubame_base::shard::ShardSet;
use tsubame_storage::stats::{CommandCounts, KeyspaceCounts};

use super::executor::{Busy, Executor};
use crate::commands::Command;

/// Number of conflicting runs after which a transaction takes the global barrier.
const RUNS_MAX: u32 = 4;

/// Why a transaction must roll back and restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockConflict {
    /// The transaction needs these shards. One of them is busy or has a locked key that it needs.
    Shards(Box<ShardSet>),
    /// The transaction needs all shards.
    NeedsBarrier,
}

/// The statistics that a rollback of the running transaction must undo.
#[derive(Debug, Default)]
pub(super) struct RollbackStats {
    /// The keyspace counters when the transaction started.
    pub keyspace: KeyspaceCounts,
    /// What its nested commands have added to the command statistics, by command ID.
    commands: SmallVec<[(usize, CommandCounts); 8]>,
}

impl Executor {
    /// Runs a nested command of the transaction, and records its statistics so that a rollback can
    /// undo them.
    pub(super) fn run_nested<R>(
        &mut self,
        command: &Command,
        f: impl FnOnce(&mut Executor) -> R,
    ) -> R {
        if !self.effects.undo.is_active() {
            return f(self);
        }
        let counts_before = self.stats.commands[command.id].counts();
        let result = f(self);
        let counts_after = self.stats.commands[command.id].counts();
        let commands = &mut self.rollback_stats.commands;
        let position = commands.iter().position(|(id, _)| *id == command.id);
        let at = position.unwrap_or(commands.len());
        if position.is_none() {
            commands.push((command.id, CommandCounts::default()));
        }
        commands[at].1.add_delta(counts_before, counts_after);
        result
    }

    /// Runs `body` atomically, starting with the shards of `set` and restarting it on lock
    /// conflicts.
    ///
    /// `retry_shards` carries the shards that earlier runs needed across a [`Busy`] result, and is
    /// cleared on success. `always_undoable` enables the undo log even with one worker and no
    /// locked keys.
    pub fn run_restartable<R>(
        &mut self,
        set: &ShardSet,
        retry_shards: &mut Option<Box<ShardSet>>,
        always_undoable: bool,
        mut body: impl FnMut(&mut Executor) -> Result<R, LockConflict>,
    ) -> Result<R, Busy> {
        if self.is_nested() {
            // Nested in another transaction: pass the conflict up, so that the outer one restarts.
            return body(self).map_err(|conflict| {
                self.conflict = Some(conflict);
                Busy
            });
        }
        let mut wanted = *set;
        let mut needs_barrier = false;
        if let Some(retry_shards) = retry_shards {
            needs_barrier = **retry_shards == ShardSet::ALL;
            wanted.insert_all(retry_shards);
        }
        if !needs_barrier && self.server.barrier_starvation.has_starving_waiter(self.now_ms) {
            return Err(Busy);
        }
        let mut runs = 0;
        loop {
            let outcome = if needs_barrier || runs == RUNS_MAX {
                *retry_shards = Some(Box::new(ShardSet::ALL));
                self.with_barrier(|executor| executor.run_attempt(always_undoable, &mut body))?
            } else {
                self.with_shards(&wanted, |executor| {
                    executor.run_attempt(always_undoable, &mut body)
                })?
            };
            match outcome {
                Ok(result) => {
                    *retry_shards = None;
                    return Ok(result);
                }
                Err(LockConflict::NeedsBarrier) => needs_barrier = true,
                Err(LockConflict::Shards(needed)) => {
                    wanted.insert_all(&needed);
                    *retry_shards = Some(Box::new(wanted));
                }
            }
            runs += 1;
            self.stats.transaction_retries.add(1);
        }
    }

    /// Returns the lock conflict that stopped a nested command. Panics if there is none.
    pub fn take_conflict(&mut self) -> LockConflict {
        self.conflict.take().expect("only a lock conflict can stop a nested command")
    }

    /// Runs `body` once, and rolls it back on a lock conflict.
    fn run_attempt<R>(
        &mut self,
        always_undoable: bool,
        body: &mut impl FnMut(&mut Executor) -> Result<R, LockConflict>,
    ) -> Result<R, LockConflict> {
        // Even with one worker, a transaction can reach a locked key.
        let may_conflict =
            (always_undoable || self.server.store.lock_table.has_locks()) && !self.is_exclusive();
        if self.held.holds_all() && !may_conflict {
            return body(self);
        }
        let (event_count, savepoint) = (self.effects.events.len(), self.effects.log.savepoint());
        let denial_count = self.acl_denials.len();
        self.rollback_stats.keyspace = self.stats.keyspace_counts();
        self.rollback_stats.commands.clear();
        self.keyspace(0).begin_undo();
        let result = body(self);
        if result.is_ok() {
            self.keyspace(0).commit_changes();
        } else {
            self.keyspace(0).rollback_changes();
            self.keyspace(0).rollback_events(event_count);
            self.effects.log.rollback_to(savepoint);
            self.acl_denials.truncate(denial_count);
            self.stats.rollback(self.rollback_stats.keyspace);
            for (id, counts) in self.rollback_stats.commands.drain(..) {
                self.stats.commands[id].rollback(counts);
                self.stats.commands_processed.sub(counts.calls());
            }
        }
        result
    }
}
