//! The locked sections of a call, and the commands that choose their own locks, such as `SCAN` and
//! `SORT`.

use tsubame_base::protocol::{Args, Reply};
use tsubame_base::shard::{KeyspaceAccess, ShardSet};
use tsubame_storage::keyspace::Keyspace;

use super::{key_locks, routing};
use crate::dispatch::admission::redirect;
use crate::dispatch::call::{Call, Cost, Origin, apply_client_settings, propagate};
use crate::dispatch::push_delivery;
use crate::dispatch::tiering;
use crate::dispatch::transaction::ClusterAccess;
use crate::dispatch::transaction::offload;
use crate::server::command::{
    CommandError, CommandResult, Flags, LockProvider, LockScope, ManualCx, Run, RunFn, Stop,
    WaitReason, reply_bytes_max,
};
use crate::session::ClientFlags;

/// Each attempt of a command that visits many shards waits this much longer for a busy one.
const PATIENCE_STEP_US: u64 = 100;
const PATIENCE_STEPS_MAX: u8 = 20;

impl Call<'_> {
    /// Prevents starvation of commands such as `SCAN` and `INFO`. They start again after a wait, and
    /// with many workers, one of their shards is nearly always busy. No latch is held meanwhile.
    #[cold]
    fn retry_section(&mut self, set: &ShardSet, mut stop: Stop) -> Result<(), Stop> {
        let (executor, patience_us) =
            (&mut *self.executor, PATIENCE_STEP_US * u64::from(self.latch_waits));
        let start = executor.ticks();
        while executor.is_in_batch() {
            if executor.micros(executor.ticks().wrapping_sub(start)) >= patience_us {
                self.latch_waits = PATIENCE_STEPS_MAX.min(self.latch_waits + 1);
                break;
            }
            std::thread::yield_now();
            match executor.begin_section(set) {
                Ok(()) => return Ok(()),
                Err(next) => stop = next,
            }
        }
        Err(stop)
    }

    /// Runs `f` with the shards of the current keys and of the lock set latched, and then commits.
    #[inline]
    pub(in crate::dispatch) fn with_keys<R>(
        &mut self,
        f: impl FnOnce(&mut Self) -> Result<R, Stop>,
    ) -> Result<R, Stop> {
        self.executor.begin_key_section()?;
        self.run_section(f)
    }

    /// Like [`Call::with_keys`], but under the global barrier.
    pub(in crate::dispatch) fn with_keyspace<R>(
        &mut self,
        access: KeyspaceAccess,
        f: impl FnOnce(&mut Self) -> Result<R, Stop>,
    ) -> Result<R, Stop> {
        self.executor.begin_exclusive_section(access)?;
        self.run_section(f)
    }

    /// Runs `f` in the section that has just begun, and ends that. Nested commands are covered by
    /// the checks of their transaction.
    #[inline]
    fn run_section<R>(&mut self, f: impl FnOnce(&mut Self) -> Result<R, Stop>) -> Result<R, Stop> {
        let checked = if self.origin.is_top_level() { self.check_under_locks() } else { Ok(()) };
        let result = checked.and_then(|()| f(self));
        self.executor.end_section();
        result
    }

    /// Repeats the checks whose result may have changed since admission: key locks and slot
    /// ownership. Then loads cold values.
    fn check_under_locks(&mut self) -> Result<(), Stop> {
        if matches!(self.command.spec.run, Run::OnShard(_)) {
            routing::prefetch_keys(self.executor, self.command, self.client.db);
        }
        // Check key locks first. The redirect check depends on whether keys exist, which is not
        // decided for locked keys.
        key_locks::check(self)?;
        // Read this first, so that an outage that starts after the check does not count.
        let was_writable = self.is_cluster_writable();
        // A replica, an importing node and a node that loads its AOF do not serve the slot.
        let slot = match self.client.flags.intersects(ClientFlags::REPLAY) {
            true => None,
            false => redirect::check(self, true).map_err(Stop::reject)?,
        };
        self.executor.transaction.attempt.cluster_access = match slot {
            _ if was_writable || self.is_cluster_writable() => ClusterAccess::Write,
            Some(_) => ClusterAccess::Read,
            None => ClusterAccess::None,
        };
        tiering::prepare_command(self)?;
        push_delivery::take_pushes_before_reply(self.executor, self.client);
        Ok(())
    }

    /// Returns `true` if a transaction is running on a cluster node that accepts writes.
    pub(in crate::dispatch) fn is_cluster_writable(&self) -> bool {
        let cluster = self.server().sharding().filter(|_| self.executor.transaction.is_on_fiber());
        cluster.is_some_and(|it| it.map().is_ok() && it.is_writable(self.executor.ticks()))
    }
}

/// Runs a command whose handler requests its locks through [`LockProvider`].
#[inline(never)]
pub(in crate::dispatch) fn run_manual(
    call: &mut Call<'_>,
    handler: fn(&mut ManualCx<'_>, &Args<'_>) -> CommandResult,
) -> CommandResult {
    let Call { ref mut executor, ref mut client, command, args, origin, .. } = *call;
    let (server, mut pending_reply) = (executor.server.clone(), client.pending_reply.take());
    let credential = client.info.names.lock().credential;
    let result = handler(
        &mut ManualCx {
            server: &server,
            reply: Reply::new(call.out, client.resp),
            reply_bytes_max: reply_bytes_max(&server, client),
            user: client.user.clone(),
            credential,
            db: client.db,
            now_ms: executor.now_ms,
            worker: executor.worker_id,
            is_replay: client.flags.intersects(ClientFlags::REPLAY),
            pending_reply: origin.is_top_level().then_some(&mut pending_reply),
            locks: &mut Call::new(executor, client, command, args, &mut Vec::new(), origin),
        },
        args,
    );
    client.pending_reply = pending_reply;
    result
}

impl LockProvider for Call<'_> {
    fn with_locks(
        &mut self,
        scope: LockScope<'_>,
        f: &mut dyn FnMut(&mut Keyspace<'_>),
    ) -> CommandResult {
        let is_top_level = self.origin.is_top_level();
        let run = |call: &mut Call<'_>| {
            if is_top_level && matches!(scope, LockScope::Shards(_)) {
                key_locks::check_names(call)?;
            }
            let server = call.executor.server.clone();
            let mut ks = call.executor.keyspace(call.client.db);
            apply_client_settings(&mut ks, &server, call.client, call.origin);
            // `SCAN` and `RANDOMKEY` come across expired keys incidentally, so these deletions are
            // not wrapped in `MULTI` and `EXEC` in the log.
            ks.effects.log.skip_multi =
                is_top_level && call.command.flags.intersects(Flags::READONLY);
            f(&mut ks);
            ks.effects.log.skip_multi = false;
            if ks.effects.log.needs_end_command() {
                propagate(&mut ks, call.args, !is_top_level);
            }
            Ok(())
        };
        let access = match scope {
            LockScope::KeyNames => KeyspaceAccess::Names,
            LockScope::UnlockedKeys => KeyspaceAccess::Unlocked,
            LockScope::All => KeyspaceAccess::Values,
            LockScope::Shards(wanted) => {
                // An earlier attempt may have added keys to the lock set.
                let mut set: ShardSet = self.executor.shards_of(&self.executor.effects.locks.keys);
                set.insert_all(wanted);
                self.executor.begin_section(&set).or_else(|stop| self.retry_section(&set, stop))?;
                return Ok(self.run_section(run)?);
            }
        };
        Ok(self.with_keyspace(access, run)?)
    }
}

/// Runs a command that may extend its lock set beyond the shards of its declared keys.
#[inline(never)]
pub(in crate::dispatch) fn run_extending(call: &mut Call<'_>, handler: RunFn) -> CommandResult {
    let attempt = |call: &mut Call<'_>| {
        let result = attempt_extending(call, handler);
        call.client.cold_reads.iter_mut().for_each(|reads| reads.linked_keys.clear());
        if call.origin == Origin::Client && result.is_err() {
            call.executor.effects.cold_values.keep_loaded();
        }
        result
    };
    // The handler extends its lock set before its first write, and most calls have no conflict. The
    // first attempt of a top-level command therefore needs no undo log. A tracking client needs the
    // invalidations of the added keys, which only a transaction collects. A command on a fiber may
    // become long.
    if !call.executor.is_nested()
        && !call.executor.transaction.is_on_fiber()
        && !call.executor.effects.locks.is_used()
        && !call.client.flags.intersects(ClientFlags::TRACKING)
    {
        match call.with_keys(attempt) {
            Err(Stop::Conflict) => call.executor.stats.transaction_retries.add(1),
            Err(Stop::LoadValues) => {}
            result => return result.inspect(|_| call.executor.effects.locks.reset())?,
        }
        call.executor.read_clock();
    }
    call.run_restartable(attempt)?
}

/// Makes one attempt of a [`Run::Extending`] command. An expensive one is offloaded from here,
/// because only this attempt knows the keys that it has added.
#[inline]
fn attempt_extending(call: &mut Call<'_>, handler: RunFn) -> Result<CommandResult, Stop> {
    let reply_start = call.out.len();
    let result = loop {
        let lookups = call.executor.keyspace(0).lookup_mark();
        let hits = call.executor.stats.keyspace_hits.get();
        let stop = match call.execute(handler).0 {
            // A command that waits for another thread has had its effect.
            Err(CommandError::Stop(stop)) if stop != Stop::Wait(WaitReason::Completion) => stop,
            result => break result,
        };
        let executor = &mut *call.executor;
        if stop == Stop::Offload && executor.can_become_long() {
            // Other clients add to this counter during the offload.
            let hits = executor.stats.keyspace_hits.get().saturating_sub(hits);
            match offload::execute(call)?.0 {
                Err(CommandError::Stop(_)) => call.executor.stats.keyspace_hits.rollback(hits),
                result => break result,
            }
            continue;
        }
        executor.keyspace(0).discard_lookups(lookups);
        if stop != Stop::Offload || call.origin == Origin::Replay {
            return Err(stop);
        } else if !executor.effects.locks.covers_keyspace {
            return Err(Stop::Wait(WaitReason::Fiber));
        }
        call.cost = Cost::Ignored;
    };
    if call.origin == Origin::Client {
        tiering::prepare_commit(call.executor).inspect_err(|_| call.out.truncate(reply_start))?;
    }
    Ok(result)
}
