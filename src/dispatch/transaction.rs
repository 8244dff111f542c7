//! Transactions: scripts, `EXEC` and expensive commands, which may run for a long time.
//!
//! A transaction starts as *short* work, under the latches of its declared keys. When its time
//! slice is over, or when it offloads a command, it becomes *long*: it locks all keys that it has
//! used and releases its latches. From then on it latches shards only for one command at a time.
//! Its changes are made in place, but are logged and published only when it commits.
//!
//! A transaction never waits for a key. On a conflict it is rolled back, and restarts with all keys
//! that it has found so far. One that keeps conflicting finally runs under the global barrier.

use smallvec::SmallVec;
use tsubame_base::protocol::Args;
use tsubame_base::shard::{KeyspaceAccess, LockTarget, OwnerKind, ShardSet};
use tsubame_base::sys::unix_us;
use tsubame_scripting::Callee;
use tsubame_storage::keyspace::{Key, KeyHint, KeyId};
use tsubame_storage::stats::{CommandCounts, KeyspaceCounts};

use super::command_locks::StopReason;
use super::executor::Executor;
use super::fiber::{ResumePolicy, TimeSlice};
use super::wait::{RetryCause, WouldBlock};
use super::{blocking, cold_values, push_delivery};
use crate::server::Client;
use crate::server::command::{Command, CommandError, CommandResult, Flags};
use crate::session::ClientFlags;

/// Number of rollbacks after which a transaction takes the global barrier.
const RESTARTS_MAX: u8 = 4;

/// Number of failed attempts after which a long transaction takes the barrier instead of latches.
const RELATCH_ATTEMPTS_MAX: usize = 8;

/// Why a transaction must roll back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockConflict {
    /// A key of its lock set is unavailable. It restarts as soon as it can latch them all.
    Keys,
    /// It cannot become long, because an older request is waiting for one of its keys.
    OlderWaiter,
    /// Its duration is unknown, and an older long request is waiting for one of its keys.
    OlderLongWaiter,
    /// It cannot become long, because its worker cannot suspend another transaction.
    NoFiber,
    NeedsBarrier,
    /// It cannot load a value from tiered storage. It fails instead of restarting.
    FailedRead,
}

/// The state of the running transaction.
#[derive(Debug, Default)]
pub struct Transaction {
    /// The running request has been taken out of its round, so that it can be suspended.
    pub is_active: bool,
    /// Its worker has room for another suspended transaction.
    pub may_suspend: bool,
    /// `None` unless it runs on a fiber.
    pub(super) time_slice: Option<TimeSlice>,
    /// It has been suspended at least once, so the event loop now uses another executor.
    pub(super) has_suspended: bool,
    /// The time for which it has been suspended while no thread was working for it.
    pub(super) idle_ticks: u64,
    /// The command that is being replayed may report that it is expensive.
    pub(super) replay_can_offload: bool,
    pub(super) attempt: Attempt,
    rollback_stats: RollbackStats,
}

/// The part of a [`Transaction`] that a restart resets.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    /// Its commands have run, and it may be suspended for the reads of the clients that it serves.
    pub(super) waits_for_blocked_clients: bool,
    /// It owns its keys, and holds latches only while it runs a command.
    is_long: bool,
    /// It could not become long after its first time slice, and was given another one.
    has_second_slice: bool,
    pub has_written: bool,
    /// It is known to write later.
    pub will_write: bool,
    /// Whether the state of the server allows its scripts to write. This is decided only once,
    /// because other threads can change that state at any time.
    pub write_admission: Option<CommandResult>,
    /// Whether the cluster allowed it to read and to write when it started. A later outage must not
    /// cut it short.
    pub was_cluster_readable: bool,
    pub was_cluster_writable: bool,
    /// It is an `EXEC` that is never restarted. If it cannot become long, it stays short.
    pub is_non_restartable: bool,
    /// It changes state that key locks do not protect, and so must not become long.
    pub must_stay_short: bool,
    /// It is waiting for its latches in order to commit.
    pub is_committing: bool,
    /// The running command may report that it is expensive.
    pub can_offload: bool,
    /// About the size of the cold nodes that its commands have read.
    pub read_node_bytes: u64,
    /// The conflict that stopped a nested command.
    pub conflict: Option<LockConflict>,
    /// The script and key count of the running command of an `EXEC`.
    pub callee: Option<Result<(Callee, usize), CommandError>>,
}

/// The statistics that a rollback must undo.
#[derive(Debug, Default)]
struct RollbackStats {
    /// The keyspace counters when the transaction started.
    keyspace: KeyspaceCounts,
    /// What its nested commands have added to the command statistics, by command ID.
    commands: SmallVec<[(usize, CommandCounts); 8]>,
}

impl Attempt {
    /// Returns `true` if it has written or is going to. An error caused by a change of the server's
    /// state would then commit only a part of its writes.
    pub(super) fn must_finish(&self) -> bool {
        self.has_written || self.will_write
    }
}

impl Transaction {
    #[inline]
    pub(super) fn is_long(&self) -> bool {
        self.attempt.is_long
    }

    /// Excludes from a rollback what other clients have counted between `before` and `after`.
    pub(super) fn skip_counts(&mut self, before: KeyspaceCounts, after: KeyspaceCounts) {
        self.rollback_stats.keyspace.advance(before, after);
    }
}

impl Executor {
    /// Runs `body` atomically, with the current keys latched, and restarts it after lock conflicts.
    /// `admit` repeats the admission checks of `command` under the latches.
    pub(super) fn run_restartable<R>(
        &mut self,
        client: &mut Client,
        command: &Command,
        admit: impl Fn(&mut Executor, &mut Client) -> Result<(), StopReason>,
        mut body: impl FnMut(&mut Executor, &mut Client) -> Result<R, LockConflict>,
    ) -> Result<Result<R, StopReason>, WouldBlock> {
        loop {
            let locks = &self.effects.locks;
            let needs_barrier = locks.needs_barrier || locks.restarts >= RESTARTS_MAX;
            // Admission has checked only the declared keys. Under the barrier, any key may follow.
            if self.server.has_snapshot_backpressure()
                && !command.flags.intersects(Flags::READONLY)
                && !client.flags.intersects(ClientFlags::REPLAY)
                && self.is_in_batch()
                && (needs_barrier || self.waits_for_copies(self.effects.locks.keys.clone()))
            {
                return Err(self.stop_for_memory());
            }
            if needs_barrier {
                self.check_turn_for_barrier(client)?;
            }
            let attempt = |executor: &mut Executor| {
                admit(executor, client).map(|()| executor.run_attempt(client, &mut body))
            };
            let outcome = if needs_barrier {
                self.with_keyspace(KeyspaceAccess::Exclusive, attempt)?
            } else {
                self.with_shards(&self.shards_of(self.all_keys()), attempt)?
            };
            let conflict = match outcome {
                Ok(Err(conflict)) => conflict,
                Ok(Ok(result)) => {
                    self.effects.locks.reset();
                    return Ok(Ok(result));
                }
                Err(error) => return Ok(Err(error)),
            };
            // A wait for cold values is not a conflict, and has its own limit.
            let is_conflict =
                !self.effects.cold_values.awaits_reads && conflict != LockConflict::FailedRead;
            self.stats.transaction_retries.add(is_conflict.into());
            self.transaction.attempt = Attempt::default();
            self.read_clock();
            let locks = &mut self.effects.locks;
            locks.keys.sort_unstable();
            locks.keys.dedup();
            match conflict {
                LockConflict::Keys if !locks.is_too_large() => {
                    locks.restarts += u8::from(is_conflict)
                }
                LockConflict::Keys | LockConflict::NeedsBarrier => {
                    (locks.needs_barrier, locks.keys) = (true, Vec::new())
                }
                LockConflict::FailedRead => return Ok(Err(self.take_read_failure(command))),
                LockConflict::OlderLongWaiter => return Err(self.stop_for_keys(false)),
                LockConflict::OlderWaiter | LockConflict::NoFiber => {
                    client.was_long = Some(true);
                    return Err(self.stop_for_conflict(conflict));
                }
            }
        }
    }

    /// Records what a transaction that could not become long has to wait for.
    pub(super) fn stop_for_conflict(&mut self, conflict: LockConflict) -> WouldBlock {
        match conflict {
            LockConflict::NoFiber => self.stop_for(RetryCause::Fiber),
            _ => self.stop_for_keys(true),
        }
    }

    /// Runs `body` once, and rolls it back on a conflict or if the client has been killed.
    fn run_attempt<R>(
        &mut self,
        client: &mut Client,
        body: &mut impl FnMut(&mut Executor, &mut Client) -> Result<R, LockConflict>,
    ) -> Result<R, LockConflict> {
        if self.effects.locks.covers_keyspace {
            return self.run_non_restartable(client, self.server.engine.store.tier.is_some(), body);
        }
        if client.was_long == Some(true) && self.can_become_long() {
            // Find out now whether the transaction has to wait, instead of after a time slice.
            self.lock_keys()?;
        } else if client.was_long.is_none() && self.is_behind_long_waiter() {
            // Otherwise each new client of a contended key would waste its time slices.
            return Err(LockConflict::OlderLongWaiter);
        }
        self.with_undo_log(|executor| {
            let result = body(executor, client);
            executor.unlock_keys(client);
            let result = result?;
            if client.is_killed() {
                // Its next attempt is not admitted.
                return Err(LockConflict::Keys);
            }
            // Undeclared keys may have been written after the transaction started.
            if client.flags.intersects(ClientFlags::TRACKING) {
                push_delivery::take_pushes_before_reply(executor, client);
            }
            Ok(result)
        })
    }

    /// Runs a transaction that has all its keys and is never restarted. It has an undo log only if
    /// it `may_read` from tiered storage, and can fail only with [`LockConflict::FailedRead`].
    pub(super) fn run_non_restartable<R>(
        &mut self,
        client: &mut Client,
        may_read: bool,
        body: impl FnOnce(&mut Executor, &mut Client) -> Result<R, LockConflict>,
    ) -> Result<R, LockConflict> {
        if !may_read || client.flags.intersects(ClientFlags::REPLAY) {
            return body(self, client);
        }
        let functions =
            self.effects.locks.covers_keyspace.then(|| self.server.scripting.functions.get());
        self.with_undo_log(|executor| {
            body(executor, client).inspect_err(|_| {
                executor.unlock_keys(client);
                functions.iter().for_each(|it| executor.server.scripting.functions.rollback_to(it));
            })
        })
    }

    /// Returns the outcome of the top-level `command` after [`LockConflict::FailedRead`].
    pub(super) fn take_read_failure(&mut self, command: &Command) -> StopReason {
        let failure = self.effects.cold_values.failure.take();
        cold_values::rejection(command, failure.expect("the transaction has failed to read"))
    }

    /// Returns `true` if the running transaction can be rolled back and run again.
    #[inline]
    pub(super) fn can_restart(&self) -> bool {
        self.effects.undo.is_active()
            && !self.transaction.attempt.is_non_restartable
            && !self.effects.locks.covers_keyspace
    }

    /// Runs `body`, and rolls back all its effects if it fails. The shards of the keys that it has
    /// changed must be latched when it returns.
    #[inline]
    pub(super) fn with_undo_log<R, E>(
        &mut self,
        body: impl FnOnce(&mut Executor) -> Result<R, E>,
    ) -> Result<R, E> {
        let (event_count, savepoint) = (self.effects.events.len(), self.effects.log.savepoint());
        let denial_count = self.acl_denials.len();
        self.transaction.rollback_stats.keyspace = self.stats.keyspace_counts();
        self.transaction.rollback_stats.commands.clear();
        self.keyspace(0).begin_undo();
        let result = body(self);
        if result.is_ok() {
            self.keyspace(0).commit_changes();
            return result;
        }
        self.keyspace(0).rollback_changes();
        self.keyspace(0).rollback_events(event_count);
        self.effects.log.rollback_to(savepoint);
        self.acl_denials.truncate(denial_count);
        self.stats.rollback(self.transaction.rollback_stats.keyspace);
        for (id, counts) in self.transaction.rollback_stats.commands.drain(..) {
            self.stats.commands[id].rollback(counts);
            self.stats.commands_processed.rollback(counts.calls());
        }
        result
    }

    /// Fails if the running request would have to wait in order to become long.
    pub(super) fn check_turn_to_become_long(&mut self) -> Result<(), LockConflict> {
        if !self.transaction.is_active || !self.transaction.may_suspend {
            return Err(LockConflict::NoFiber);
        }
        if !self.server.engine.store.lock_table.has_waiters() {
            return Ok(());
        }
        let hashes = self.all_keys().map(|key| key.hash).collect();
        let is_next = self.lock_request().is_next_for(&LockTarget::Keys { hashes, is_long: true });
        if is_next { Ok(()) } else { Err(LockConflict::OlderWaiter) }
    }

    /// Returns `true` if an older long request is waiting for one of the transaction's keys.
    fn is_behind_long_waiter(&mut self) -> bool {
        if !self.server.engine.store.lock_table.has_waiters() || !self.can_become_long() {
            return false;
        }
        let hashes = self.all_keys().map(|key| key.hash).collect();
        !self.lock_request().is_next_for(&LockTarget::Keys { hashes, is_long: false })
    }

    /// Runs `f`, which updates the statistics of a nested command, and records the update so that a
    /// rollback can undo it. `f` must not suspend, or it would include the commands of others.
    #[inline]
    pub(super) fn record_for_rollback<R>(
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
        let commands = &mut self.transaction.rollback_stats.commands;
        let position = commands.iter().position(|(id, _)| *id == command.id);
        let at = position.unwrap_or(commands.len());
        if position.is_none() {
            commands.push((command.id, CommandCounts::default()));
        }
        commands[at].1.add_delta(counts_before, counts_after);
        result
    }

    /// Returns `true` if the running request is allowed to trade its latches for key locks.
    #[inline]
    pub(super) fn can_become_long(&self) -> bool {
        self.transaction.time_slice.is_some()
            && !self.transaction.attempt.must_stay_short
            && !self.effects.locks.covers_keyspace
    }

    /// Gives the transaction access to the keys of its next command, and to the keys of the clients
    /// that the command may unblock. [`Executor::end_command`] must follow.
    pub(super) fn begin_command(
        &mut self,
        command: &Command,
        args: &Args<'_>,
    ) -> Result<(), LockConflict> {
        let keys = command.keys(args).unwrap_or_default();
        let mut hints =
            keys.iter().map(|key| KeyHint::new(&Key::new(args.at(key.index)))).peekable();
        self.nested_key_hint = hints.peek().copied();
        let keys: SmallVec<[KeyId; 8]> = hints.map(|key| key.id()).collect();
        if self.transaction.is_long() {
            self.relatch(&self.shards_of(&keys), command.is_write());
        }
        let mut is_added = true;
        if self.server.has_snapshot_backpressure() && command.is_write() && self.can_restart() {
            is_added = !keys.iter().any(|key| self.is_undeclared_and_uncopied(*key));
        }
        let mut ks = self.keyspace(0);
        is_added &= keys.iter().fold(true, |all, key| ks.add_for_access(*key) & all);
        if !is_added || command.is_write() && !blocking::add_blocked_client_keys(self, &keys) {
            return Err(LockConflict::Keys);
        }
        if self.transaction.is_long() { self.lock_keys() } else { Ok(()) }
    }

    /// Returns `true` if the transaction would have waited for a snapshot if it had declared the
    /// key.
    #[cold]
    fn is_undeclared_and_uncopied(&mut self, key: KeyId) -> bool {
        !self.keys.iter().any(|declared| declared.id() == key)
            && self.keyspace(0).add_to_lock_set(key)
            && self.is_uncopied(key)
    }

    /// Releases the latches of a command if the transaction is long.
    #[inline]
    pub(super) fn end_command(&mut self) -> Result<(), LockConflict> {
        if self.transaction.is_long() { self.release_latches() } else { Ok(()) }
    }

    /// Suspends the transaction if its time slice is over at the tick `now`. The first slice is
    /// longer by the cost of locking the declared keys.
    #[inline]
    pub(super) fn yield_if_due(&mut self, now: u64) -> Result<(), LockConflict> {
        let extra_us = if self.transaction.has_suspended { 0 } else { self.keys.len() as u64 };
        if !self.is_time_slice_over(now, extra_us) || self.transaction.attempt.must_stay_short {
            return Ok(());
        }
        // No other transaction is suspended while this one covers the keyspace, so there is room.
        if !self.effects.locks.covers_keyspace {
            match self.release_latches() {
                Err(LockConflict::OlderWaiter | LockConflict::NoFiber)
                    if !std::mem::replace(&mut self.transaction.attempt.has_second_slice, true) =>
                {
                    // A short transaction may have been preempted, or may have compiled its script.
                    // It must not wait for long work because of that.
                    self.transaction.time_slice.iter_mut().for_each(|slice| slice.started_at = now);
                    return Ok(());
                }
                Err(_) if self.transaction.attempt.is_non_restartable => {
                    self.transaction.attempt.must_stay_short = true;
                    return Ok(());
                }
                result => result?,
            }
        }
        self.suspend(ResumePolicy::Soon);
        Ok(())
    }

    /// Locks all keys that the transaction has used. Those that are new must be latched.
    #[cold]
    pub(super) fn lock_keys(&mut self) -> Result<(), LockConflict> {
        let Attempt { is_long, has_written, will_write, is_non_restartable, .. } =
            self.transaction.attempt;
        if self.effects.locks.is_too_large() && self.can_restart() {
            return Err(LockConflict::NeedsBarrier);
        }
        let mut declared = Vec::new();
        if !is_long {
            if !self.transaction.may_suspend {
                return Err(LockConflict::NoFiber);
            }
            // The commit serves the clients that are blocked on the changed keys.
            let keys: Vec<KeyId> = self.all_keys().collect();
            if (has_written || will_write) && !blocking::add_blocked_client_keys(self, &keys) {
                return Err(LockConflict::Keys);
            }
            declared.extend(self.keys.iter().map(|key| key.id()));
        }
        let kind = if has_written { OwnerKind::Writer } else { OwnerKind::Reader };
        match self.keyspace(0).lock_keys(&declared, kind, is_non_restartable) {
            true => Ok(()),
            false if is_long => Err(LockConflict::Keys),
            false => Err(LockConflict::OlderWaiter),
        }
    }

    /// Makes the transaction long: locks its keys, releases its latches and leaves its batch.
    #[cold]
    pub(super) fn release_latches(&mut self) -> Result<(), LockConflict> {
        if self.is_in_batch() {
            self.lock_keys()?;
            self.transaction.attempt.is_long = true;
            if self.time.transaction_time_us == 0 {
                self.time.transaction_time_us = unix_us();
            }
            self.release();
            self.end_batch();
        }
        Ok(())
    }

    /// Starts a long transaction that writes, on the keys that this executor has already locked.
    pub(super) fn continue_as_long(&mut self) {
        self.transaction.attempt =
            Attempt { is_long: true, has_written: true, ..Attempt::default() };
    }

    /// Latches the shards of all keys of a long transaction.
    pub(super) fn relatch_owned_keys(&mut self) {
        self.relatch(&self.shards_of(self.effects.locks.owned()), false);
    }

    /// Latches `set` for a long transaction, which is suspended until that succeeds. With
    /// `serves_waiters`, also latches the shards that the blocked clients of these shards need.
    pub(super) fn relatch(&mut self, set: &ShardSet, serves_waiters: bool) {
        for attempt in 0.. {
            self.release();
            let is_latched = (self.is_in_batch() || self.begin_batch())
                && match attempt {
                    ..RELATCH_ATTEMPTS_MAX => self.latch(set, serves_waiters).is_ok(),
                    _ => self.acquire_barrier().is_ok(),
                };
            if is_latched {
                break;
            }
            self.end_batch();
            self.suspend(ResumePolicy::OnWake);
        }
        self.retry_cause = None;
    }

    /// Trades the key locks of the transaction, if any, for latches, so that it can commit or roll
    /// back as short work.
    #[inline]
    pub(super) fn unlock_keys(&mut self, client: &Client) {
        if self.effects.locks.is_owner() {
            self.unlock_owned_keys(client.info.has_pending_pushes());
        }
    }

    /// Like [`Executor::unlock_keys`]. `has_pushes` means that the client has push messages.
    #[cold]
    pub(super) fn unlock_owned_keys(&mut self, has_pushes: bool) {
        let Attempt { is_long, has_written, .. } = self.transaction.attempt;
        let set = self.shards_of(self.effects.locks.owned());
        let has_pushes = is_long && has_pushes;
        if has_pushes || !self.is_in_batch() || set.iter().any(|shard| !self.held.contains(shard)) {
            if has_written {
                // After a conflict, the last command may not have recorded its write yet.
                self.lock_request().acquire(&[], OwnerKind::Writer);
            }
            self.release();
            self.transaction.attempt.is_committing = true;
            if has_pushes {
                // The scheduler returns the deferred messages when it resumes this transaction.
                self.end_batch();
                self.suspend(ResumePolicy::Soon);
            }
            self.relatch(&set, false);
        }
        (self.transaction.attempt.is_long, self.transaction.attempt.is_committing) = (false, false);
        let mut locks = std::mem::take(&mut self.effects.locks);
        self.keyspace(0).unlock_keys(&mut locks);
        self.effects.locks = locks;
    }
}
