//! Transactions: scripts, `EXEC` and expensive commands, which may run for a long time.
//!
//! A transaction starts as *short* work, under the latches of its declared keys. When its time
//! slice is over, or when it offloads a command, it becomes *long*: it locks all keys that it has
//! used and releases its latches. From then on it latches shards only for one command at a time.
//! Its changes are made in place, but are logged and published only when it commits.
//!
//! A transaction never waits for a key. On a conflict it is rolled back, and restarts with all keys
//! that it has found so far. One that keeps conflicting finally runs under the global barrier.

pub(super) mod exec;
pub(super) mod fiber;
mod job_queue;
pub(super) mod long_task;
pub(super) mod offload;
pub(super) mod pipelined;
pub(super) mod script;
mod thread_pool;

use smallvec::SmallVec;
use tsubame_base::shard::{KeyspaceAccess, LockTarget, OwnerKind, ShardSet};
use tsubame_base::sys::unix_us;
use tsubame_scripting::Callee;
use tsubame_storage::keyspace::{KeyHint, KeyId};
use tsubame_storage::stats::{CommandCounts, KeyspaceCounts};

use self::fiber::{Context, ResumePolicy, TimeSlice};
use super::call::Call;
use super::executor::Executor;
use super::{blocking, push_delivery};
use crate::server::Client;
use crate::server::command::{CommandError, CommandResult, Flags, Stop};
use crate::session::ClientFlags;

/// Number of rollbacks after which a transaction takes the global barrier.
const RESTARTS_MAX: u8 = 4;

/// Number of failed attempts after which a long transaction takes the barrier instead of latches.
const RELATCH_ATTEMPTS_MAX: usize = 8;

/// The state of the running transaction.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub context: Context,
    /// Valid while it runs on a fiber.
    pub time_slice: TimeSlice,
    /// The time for which it has been suspended while no thread was working for it.
    pub idle_ticks: u64,
    pub attempt: Attempt,
    /// The keyspace counters that a rollback restores.
    pub keyspace_counts: KeyspaceCounts,
    /// What its nested commands have added to the command statistics, by command ID.
    command_counts: Vec<(usize, CommandCounts)>,
}

/// The part of a [`Transaction`] that a restart resets.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    isolation: Isolation,
    on_conflict: OnConflict,
    writes: Writes,
    /// Whether the state of the server allows its scripts to write. This is decided only once,
    /// because other threads can change that state at any time.
    pub write_admission: Option<CommandResult>,
    pub cluster_access: ClusterAccess,
    /// Its commands have run, and it may be suspended for the reads of the clients that it serves.
    pub waits_for_blocked_clients: bool,
    /// About the size of the cold nodes that its commands have read.
    pub read_node_bytes: u64,
    /// The script and key count of the running command of an `EXEC`.
    pub callee: Option<Result<(Callee, usize), CommandError>>,
}

/// What keeps other commands away from the keys of a transaction that is not under the barrier.
///
/// ```text
///   ┌──────────────────────────┐
///   │                          ▼
/// Short ──► SecondSlice ──► Long ──► Committing ──► Short (commits or rolls back)
///   └───────────┴──► Pinned
/// ```
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Isolation {
    /// It holds latches. It may already own its keys.
    #[default]
    Short,
    /// It could not become long after its first time slice, and was given another one.
    SecondSlice,
    /// It holds its latches until it ends.
    Pinned,
    /// It owns its keys, and holds latches only while it runs a command.
    Long,
    /// It owns its keys, and is waiting for all their latches.
    Committing,
}

/// What a transaction does if it cannot become long.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum OnConflict {
    /// It rolls back and waits for its turn.
    #[default]
    Restart,
    /// It has all its keys. It takes them ahead of any waiter, or keeps its latches.
    Finish,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writes {
    #[default]
    None,
    /// It is known to write later.
    Expected,
    Done,
}

/// What the cluster allowed a transaction when it started. A later outage must not cut it short.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClusterAccess {
    #[default]
    None,
    Read,
    Write,
}

impl Transaction {
    #[inline]
    pub(super) fn is_on_fiber(&self) -> bool {
        self.context != Context::EventLoop
    }

    #[inline]
    pub(super) fn has_suspended(&self) -> bool {
        self.context == Context::Suspended
    }

    #[inline]
    pub(super) fn is_long(&self) -> bool {
        matches!(self.attempt.isolation, Isolation::Long | Isolation::Committing)
    }

    pub(super) fn is_committing(&self) -> bool {
        self.attempt.isolation == Isolation::Committing
    }

    /// Returns `true` if it has written or is going to. An error caused by a change of the server's
    /// state would then commit only a part of its writes.
    pub(super) fn must_finish(&self) -> bool {
        self.attempt.writes != Writes::None
    }

    /// Returns `true` if it continues as short work when it cannot become long.
    pub(super) fn must_not_restart(&self) -> bool {
        self.attempt.on_conflict == OnConflict::Finish
    }

    pub(super) fn forbid_restart(&mut self) {
        self.attempt.on_conflict = OnConflict::Finish;
    }

    /// Makes a short transaction keep its latches until it ends.
    pub(super) fn pin(&mut self) {
        debug_assert!(!self.is_long());
        self.attempt.isolation = Isolation::Pinned;
    }

    #[inline]
    pub(super) fn record_writes(&mut self, is_write: bool, writes: Writes) {
        if is_write {
            self.attempt.writes = self.attempt.writes.max(writes);
        }
    }

    /// Starts a long transaction that writes, on the keys that its executor has already locked.
    pub(super) fn continue_as_long(&mut self) {
        self.reset();
        (self.attempt.isolation, self.attempt.writes) = (Isolation::Long, Writes::Done);
    }

    #[inline]
    pub(super) fn reset(&mut self) {
        self.attempt = Attempt::default();
    }
}

impl Call<'_> {
    /// Runs `body` atomically, with the current keys latched, and restarts it after conflicts.
    /// Inside another transaction, a conflict restarts that one.
    pub(super) fn run_restartable<R>(
        &mut self,
        mut body: impl FnMut(&mut Self) -> Result<R, Stop>,
    ) -> Result<R, Stop> {
        if self.executor.is_nested() {
            return body(self);
        }
        loop {
            let locks = &self.executor.effects.locks;
            let needs_barrier = locks.needs_barrier || locks.restarts >= RESTARTS_MAX;
            // Admission has checked only the declared keys. Under the barrier, any key may follow.
            if self.server().has_snapshot_backpressure()
                && !self.command.flags.intersects(Flags::READONLY)
                && !self.client.flags.intersects(ClientFlags::REPLAY)
                && self.executor.is_in_batch()
                && (needs_barrier || self.executor.waits_for_copies(locks.keys.clone()))
            {
                return Err(self.executor.stop_for_memory());
            }
            let attempt = |call: &mut Self| Ok(call.run_attempt(&mut body));
            let outcome = match needs_barrier {
                true => self.with_whole_keyspace(attempt)?,
                false => self.with_keys(attempt)?,
            };
            match outcome {
                Ok(_) => return outcome.inspect(|_| self.executor.effects.locks.reset()),
                Err(stop) => self.prepare_restart(stop)?,
            }
        }
    }

    /// Runs a transaction under the barrier. One that is expected to be long overtakes no waiter.
    pub(super) fn with_whole_keyspace<R>(
        &mut self,
        f: impl FnOnce(&mut Self) -> Result<R, Stop>,
    ) -> Result<R, Stop> {
        if self.client.was_long == Some(true) {
            self.executor.check_turn(|_| LockTarget::Keyspace(KeyspaceAccess::Exclusive))?;
        }
        self.with_keyspace(KeyspaceAccess::Exclusive, f)
    }

    /// Prepares the next attempt after a rollback. Fails if that cannot start at once.
    #[cold]
    fn prepare_restart(&mut self, stop: Stop) -> Result<(), Stop> {
        // A wait for cold values is not a conflict, and has its own limit.
        let is_conflict = !matches!(stop, Stop::LoadValues | Stop::Reject(_));
        self.executor.stats.transaction_retries.add(is_conflict.into());
        self.executor.transaction.reset();
        self.executor.read_clock();
        let locks = &mut self.executor.effects.locks;
        locks.keys.sort_unstable();
        locks.keys.dedup();
        match stop {
            Stop::Conflict | Stop::LoadValues if !locks.is_too_large() => {
                locks.restarts += u8::from(is_conflict);
            }
            Stop::Conflict | Stop::LoadValues | Stop::NeedsBarrier => {
                (locks.needs_barrier, locks.keys) = (true, Vec::new());
            }
            stop => {
                self.client.was_long = stop.is_long_wait().then_some(true).or(self.client.was_long);
                return Err(stop);
            }
        }
        Ok(())
    }

    /// Runs `body` once, and rolls it back if it stops or if the client has been killed.
    fn run_attempt<R>(
        &mut self,
        body: &mut impl FnMut(&mut Self) -> Result<R, Stop>,
    ) -> Result<R, Stop> {
        if self.executor.effects.locks.covers_keyspace {
            return self.run_once(self.executor.store().is_tiered(), body);
        }
        match self.client.was_long {
            _ if !self.executor.can_become_long() => {}
            // Find out now whether the transaction has to wait, instead of after a time slice.
            Some(true) => self.executor.lock_keys(false)?,
            // Otherwise each new client of a contended key would waste its time slices.
            None => self.executor.check_turn(|executor| executor.key_target(false))?,
            Some(false) => {}
        }
        self.with_undo_log(|call| {
            let result = body(call);
            call.executor.unlock_keys(call.client);
            if call.client.is_killed() {
                // Its next attempt is not admitted.
                return result.and(Err(Stop::Conflict));
            }
            // Undeclared keys may have been written after the transaction started.
            if result.is_ok() && call.client.flags.intersects(ClientFlags::TRACKING) {
                push_delivery::take_pushes_before_reply(call.executor, call.client);
            }
            result
        })
    }

    /// Runs a transaction that has all its keys and is never restarted. It has an undo log only if
    /// it `may_read` from tiered storage or uses a full database, and can fail only for these reasons.
    pub(super) fn run_once<R>(
        &mut self,
        may_read: bool,
        body: impl FnOnce(&mut Self) -> Result<R, Stop>,
    ) -> Result<R, Stop> {
        let may_fail = may_read || self.client.limits.full_db.is_some();
        if !may_fail || self.client.flags.intersects(ClientFlags::REPLAY) {
            return body(self);
        }
        let covers_keyspace = self.executor.effects.locks.covers_keyspace;
        let functions = covers_keyspace.then(|| self.server().scripting.functions.get());
        self.with_undo_log(|call| {
            body(call).inspect_err(|_| {
                call.executor.unlock_keys(call.client);
                functions.iter().for_each(|it| call.server().scripting.functions.rollback_to(it));
            })
        })
    }

    /// Runs `body`, and rolls back all its effects if it fails. The shards of the keys that it has
    /// changed must be latched when it returns.
    #[inline]
    pub(super) fn with_undo_log<R>(
        &mut self,
        body: impl FnOnce(&mut Self) -> Result<R, Stop>,
    ) -> Result<R, Stop> {
        let Executor { effects, acl_denials, transaction, stats, .. } = self.executor;
        let (event_count, savepoint) = (effects.events.len(), effects.log.savepoint());
        let denial_count = acl_denials.len();
        transaction.keyspace_counts = stats.keyspace_counts();
        transaction.command_counts.clear();
        self.executor.keyspace(0).begin_undo();
        let fieldsets = self.client.fieldsets.clone();
        let result = body(self);
        let mut ks = self.executor.keyspace(0);
        if result.is_ok() {
            ks.commit_changes();
            return result;
        }
        ks.rollback_changes();
        ks.rollback_events(event_count);
        self.client.fieldsets = fieldsets;
        let Executor { effects, acl_denials, transaction, stats, .. } = self.executor;
        effects.log.rollback_to(savepoint);
        acl_denials.truncate(denial_count);
        stats.rollback(transaction.keyspace_counts);
        for (id, counts) in transaction.command_counts.drain(..) {
            stats.commands[id].rollback(counts);
            stats.commands_processed.rollback(counts.calls);
        }
        result
    }

    /// Counts failures or rejections of this command, in a way that a rollback undoes.
    pub(super) fn count_errors(&mut self, failed: u64, rejected: u64) {
        self.stats().failed.add(failed);
        self.stats().rejected.add(rejected);
        if let Some(counts) = self.counts_to_undo() {
            (counts.failed, counts.rejected) = (counts.failed + failed, counts.rejected + rejected);
        }
    }

    /// Returns what a rollback subtracts from the statistics of this command, if one is possible.
    #[inline]
    pub(super) fn counts_to_undo(&mut self) -> Option<&mut CommandCounts> {
        let (id, counts) = (self.command.id, &mut self.executor.transaction.command_counts);
        self.executor.effects.undo.is_active().then(|| {
            let at = counts.iter().position(|(other, _)| *other == id).unwrap_or_else(|| {
                counts.push((id, CommandCounts::default()));
                counts.len() - 1
            });
            &mut counts[at].1
        })
    }

    /// Gives the transaction access to the keys of this command, and to the keys of the clients
    /// that the command may unblock. [`Executor::end_command`] must follow.
    pub(super) fn acquire_keys(&mut self) -> Result<(), Stop> {
        let (executor, is_write) = (&mut *self.executor, self.command.is_write());
        let mut names = self.command.key_names(*self.args).peekable();
        executor.nested_key_hint = names.peek().map(KeyHint::new);
        let keys: SmallVec<[KeyId; 8]> = names.map(|key| key.id()).collect();
        let (is_long, mut adds_waiters) = (executor.transaction.is_long(), is_write);
        if is_long {
            let shards = executor.shards_of(&keys);
            executor.relatch(&shards, false);
            // Only the first write to a key visits its blocked clients.
            adds_waiters &= keys.iter().any(|key| {
                let shard = executor.shard(key.slot);
                shard.waiters.has_waiters(key.hash) && !shard.locked.covers_waiters(key.hash)
            });
            if adds_waiters {
                executor.relatch(&shards, true);
            }
        }
        // The transaction would have waited for a snapshot if it had declared such a key.
        let mut is_added = !(executor.server.has_snapshot_backpressure()
            && is_write
            && executor.can_restart()
            && keys.iter().any(|key| {
                !executor.keys.iter().any(|declared| declared.id() == *key)
                    && executor.keyspace(0).add_to_lock_set(*key)
                    && executor.is_uncopied(*key)
            }));
        let mut ks = executor.keyspace(0);
        is_added &= keys.iter().fold(true, |all, key| ks.add_for_access(*key) & all);
        if is_added && adds_waiters && !is_long {
            if executor.held.holds_all() {
                // As for a declared key, only a key lock can keep the commit from serving them.
                adds_waiters = executor.store().lock_table.has_owners();
            } else if executor.can_restart() {
                // A restart costs less than visiting that many clients.
                is_added = !keys.iter().any(|key| executor.waiters_need_barrier(*key));
            }
        }
        if !is_added || adds_waiters && !blocking::add_blocked_client_keys(executor, &keys) {
            return Err(Stop::Conflict);
        }
        if is_long {
            executor.lock_keys(false)?;
            for key in keys.iter().filter(|_| adds_waiters) {
                executor.shard_mut(key.slot).locked.cover_waiters(key.hash);
            }
        }
        Ok(())
    }
}

impl Executor {
    /// Returns `true` if the running transaction can be rolled back and run again.
    #[inline]
    pub(super) fn can_restart(&self) -> bool {
        self.effects.undo.is_active()
            && !self.transaction.must_not_restart()
            && !self.effects.locks.covers_keyspace
    }

    /// Returns `true` if the running request is allowed to trade its latches for key locks.
    #[inline]
    pub(super) fn can_become_long(&self) -> bool {
        self.transaction.is_on_fiber()
            && self.transaction.attempt.isolation != Isolation::Pinned
            && !self.effects.locks.covers_keyspace
    }

    /// Fails if the running request would have to wait in order to become long.
    pub(super) fn check_turn_to_become_long(&mut self) -> Result<(), Stop> {
        self.transaction.context.check_room()?;
        self.check_turn(|executor| executor.key_target(true))
    }

    /// Releases the latches of a command if the transaction is long.
    #[inline]
    pub(super) fn end_command(&mut self) -> Result<(), Stop> {
        if self.transaction.is_long() { self.release_latches() } else { Ok(()) }
    }

    /// Suspends the transaction if its time slice is over at the tick `now`. The first slice is
    /// longer by the cost of locking the declared keys.
    #[inline]
    pub(super) fn yield_if_due(&mut self, now: u64) -> Result<(), Stop> {
        let extra_us = if self.transaction.has_suspended() { 0 } else { self.keys.len() as u64 };
        let isolation = self.transaction.attempt.isolation;
        if !self.is_time_slice_over(now, extra_us) || isolation == Isolation::Pinned {
            return Ok(());
        }
        if self.effects.locks.covers_keyspace {
            self.server.status.record_long_barrier();
        }
        // No other transaction is suspended while this one covers the keyspace, so there is room.
        let released = if self.can_become_long() { self.release_latches() } else { Ok(()) };
        match released {
            Ok(()) => self.suspend(ResumePolicy::Soon),
            // A short transaction may have been preempted, or may have compiled its script. It must
            // not wait for long work because of that.
            Err(stop) if stop.is_long_wait() && isolation == Isolation::Short => {
                self.transaction.attempt.isolation = Isolation::SecondSlice;
                self.transaction.time_slice.started_at = now;
            }
            Err(_) if self.transaction.must_not_restart() => self.transaction.pin(),
            Err(stop) => return Err(stop),
        }
        Ok(())
    }

    /// Locks all keys that the transaction has used. Those that are new must be latched.
    /// `may_write` means that it may write later, even if it has not done so yet.
    #[cold]
    pub(super) fn lock_keys(&mut self, may_write: bool) -> Result<(), Stop> {
        if self.effects.locks.is_too_large() && self.can_restart() {
            return Err(Stop::NeedsBarrier);
        }
        let (is_long, mut declared) = (self.transaction.is_long(), Vec::new());
        if !is_long {
            self.transaction.context.check_room()?;
            // The commit serves the clients that are blocked on the changed keys.
            let keys: Vec<KeyId> = self.all_keys().collect();
            let may_write = may_write || self.transaction.must_finish();
            if may_write && !blocking::add_blocked_client_keys(self, &keys) {
                return Err(Stop::Conflict);
            }
            declared.extend(self.keys.iter().map(|key| key.id()));
        }
        let has_written = self.transaction.attempt.writes == Writes::Done;
        let kind = if has_written { OwnerKind::Writer } else { OwnerKind::Reader };
        let ignores_waiters = self.transaction.must_not_restart();
        match self.keyspace(0).lock_keys(&declared, kind, ignores_waiters) {
            true => Ok(()),
            false if is_long => Err(Stop::Conflict),
            false => Err(self.key_target(true).into()),
        }
    }

    /// Makes the transaction long: locks its keys, releases its latches and leaves its batch.
    #[cold]
    pub(super) fn release_latches(&mut self) -> Result<(), Stop> {
        if self.is_in_batch() {
            self.lock_keys(false)?;
            self.transaction.attempt.isolation = Isolation::Long;
            if self.time.transaction_time_us == 0 {
                self.time.transaction_time_us = unix_us();
            }
            self.release();
            self.end_batch();
        }
        Ok(())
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
        let set = self.shards_of(self.effects.locks.owned());
        let has_pushes = has_pushes && self.transaction.is_long();
        if has_pushes || !self.is_in_batch() || set.iter().any(|shard| !self.held.contains(shard)) {
            if self.transaction.attempt.writes == Writes::Done {
                // After a conflict, the last command may not have recorded its write yet.
                self.lock_request().acquire(&[], OwnerKind::Writer);
            }
            self.release();
            self.transaction.attempt.isolation = Isolation::Committing;
            if has_pushes {
                // The scheduler returns the deferred messages when it resumes this transaction.
                self.end_batch();
                self.suspend(ResumePolicy::Soon);
            }
            self.relatch(&set, false);
        }
        self.transaction.attempt.isolation = Isolation::Short;
        let mut locks = std::mem::take(&mut self.effects.locks);
        self.keyspace(0).unlock_keys(&mut locks);
        self.effects.locks = locks;
    }
}
