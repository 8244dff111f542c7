//! Key locks outside transactions: the check that every command passes, and the end of a `MIGRATE`.

use tsubame_base::shard::KeyspaceAccess;
use tsubame_storage::keyspace::{Key, KeyHint, KeyId, LockSet};

use crate::dispatch::blocking;
use crate::dispatch::call::{Call, Cost};
use crate::dispatch::executor::Executor;
use crate::dispatch::task::Task;
use crate::server::command::{CommandResult, Completion, Flags, Group, Stop, WaitReason};

/// Fails if the command needs a locked key. The shards of the current keys and of the lock set must
/// be latched.
#[inline]
pub(in crate::dispatch) fn check(call: &mut Call<'_>) -> Result<(), Stop> {
    if call.client.is_killed() {
        // Other clients may already have seen the reply to `CLIENT KILL`. The connection is closed.
        return Err(Stop::Wait(WaitReason::Latch));
    }
    let has_owners = call.executor.store().lock_table.has_owners();
    if has_owners && !call.passes_busy_script() { check_with_owners(call) } else { Ok(()) }
}

#[cold]
fn check_with_owners(call: &mut Call<'_>) -> Result<(), Stop> {
    let (may_write, executor) = (may_write(call), &mut *call.executor);
    let keys: Vec<KeyId> = executor.all_keys().filter(|it| executor.is_latched(it.slot)).collect();
    let ks = executor.keyspace(0);
    let is_free = !keys.iter().any(|key| ks.is_locked(*key))
        && (!may_write || blocking::add_blocked_client_keys(executor, &keys));
    let is_long = call.cost == Cost::Expensive
        || executor.transaction.is_on_fiber() && call.client.was_long != Some(false);
    if is_free { Ok(()) } else { Err(executor.key_target(is_long).into()) }
}

/// Fails if the command reveals key names shard by shard while a transaction is changing them.
/// `SCAN` is an example.
pub(in crate::dispatch) fn check_names(call: &Call<'_>) -> Result<(), Stop> {
    let reveals_names =
        call.command.flags.intersects(Flags::READONLY) || call.command.spec.group == Group::Cluster;
    match reveals_names && !call.passes_busy_script() {
        true => call.executor.check_keyspace_access(KeyspaceAccess::Names),
        false => Ok(()),
    }
}

/// Returns `true` if the command, or for `EXEC` a queued command, may change its declared keys. The
/// commands of a script are checked one by one instead.
pub(in crate::dispatch) fn may_write(call: &Call<'_>) -> bool {
    call.command.is_write() || call.queue().iter().any(|queued| queued.command.is_write())
}

impl Call<'_> {
    /// Returns `true` if a script is busy and the command does not wait for it.
    pub(in crate::dispatch) fn passes_busy_script(&self) -> bool {
        self.command.flags.intersects(Flags::ALLOW_BUSY)
            && self.server().scripting.running.is_busy()
    }
}

impl Executor {
    /// Runs `f` as a section of a [`Task`] that writes one key, unless that is locked. Clients that
    /// are blocked on the key are served at the commit.
    pub fn with_key<R>(
        &mut self,
        key: &Key<'_>,
        f: impl FnOnce(&mut Self) -> R,
    ) -> Result<R, Stop> {
        self.keys.clear();
        self.keys.push(KeyHint::new(key));
        let result = self.with_shards(&self.shards_of(self.all_keys()), |executor| {
            let is_free = !executor.store().lock_table.has_owners()
                || !executor.keyspace(0).is_locked(key.id())
                    && blocking::add_blocked_client_keys(executor, &[key.id()]);
            if is_free { Ok(f(executor)) } else { Err(executor.key_target(false).into()) }
        });
        self.keys.clear();
        result?
    }
}

/// The outcome of sending the keys of a `MIGRATE` to the target.
#[derive(Debug)]
pub struct MigrateResult {
    pub db: u16,
    pub locks: LockSet,
    /// The keys that the target has accepted and that must be deleted locally.
    pub migrated_keys: Vec<Box<[u8]>>,
    /// The result for the client.
    pub result: CommandResult,
}

/// Returns a task that deletes the migrated keys, releases the key locks and completes the
/// `MIGRATE`.
pub fn finish_migrate(mut migrate_result: MigrateResult, completion: Completion) -> Task {
    let mut completion = Some(completion);
    Task::new(move |executor| {
        let server = executor.server.clone();
        let MigrateResult { db, locks, migrated_keys, result } = &mut migrate_result;
        executor.keys.clear();
        executor.keys.extend(migrated_keys.iter().map(|key| KeyHint::new(&Key::new(key))));
        let set = executor.shards_of(locks.owned());
        let committed = executor.with_shards(&set, |executor| {
            let mut ks = executor.keyspace(*db);
            ks.unlock_keys(locks);
            // If this server has become a replica, only its primary may delete keys.
            if server.replication.is_replica() {
                return;
            }
            let deleted: Vec<&[u8]> = migrated_keys
                .iter()
                .map(|key| &**key)
                .filter(|key| ks.delete(&Key::new(key)))
                .collect();
            if !deleted.is_empty() {
                ks.propagate_as(|args| args.arg("DEL").args(deleted.iter().copied()));
            }
        });
        executor.keys.clear();
        committed?;
        if let Some(completion) = completion.take() {
            completion.complete(&server, result.clone());
        }
        Ok(())
    })
}
