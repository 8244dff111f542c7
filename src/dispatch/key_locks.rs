//! Key locks outside transactions: the check that every command passes, and the end of a `MIGRATE`.

use crate::server::Client;
use crate::server::command::{Command, CommandResult, Completion, Flags, Group, Run};
use tsubame_base::shard::KeyspaceAccess;
use tsubame_storage::keyspace::{Key, KeyHint, KeyId, LockSet};

use super::blocking;
use super::executor::Executor;
use super::task::Task;
use super::wait::{RetryCause, WouldBlock};

/// Fails, and queues the command, if it needs a locked key. The shards of the current keys and of
/// the lock set must be latched.
#[inline]
pub(super) fn check(
    executor: &mut Executor,
    client: &Client,
    command: &Command,
) -> Result<(), WouldBlock> {
    if client.is_killed() {
        // Other clients may already have seen the reply to `CLIENT KILL`. The connection is closed.
        return Err(executor.stop_for(RetryCause::Latch));
    }
    match executor.server.engine.store.lock_table.has_owners() {
        true => check_with_owners(executor, client, command),
        false => Ok(()),
    }
}

#[cold]
fn check_with_owners(
    executor: &mut Executor,
    client: &Client,
    command: &Command,
) -> Result<(), WouldBlock> {
    if passes_busy_script(executor, command) {
        return Ok(());
    }
    let shards = &executor.server.engine.store.shards;
    let is_latched = |key: &KeyId| executor.held.contains(shards.of_slot(key.slot));
    let keys: Vec<KeyId> = executor.all_keys().filter(is_latched).collect();
    let ks = executor.keyspace(0);
    let is_free = !keys.iter().any(|key| ks.is_locked(*key))
        && (!may_write(client, command) || blocking::add_blocked_client_keys(executor, &keys));
    let is_long =
        executor.is_expensive || executor.transaction.is_active && client.was_long != Some(false);
    if is_free { Ok(()) } else { Err(executor.stop_for_keys(is_long)) }
}

/// Fails, and queues the command, if it reveals key names shard by shard while a transaction is
/// changing them. `SCAN` is an example.
#[inline]
pub(super) fn check_names(executor: &mut Executor, command: &Command) -> Result<(), WouldBlock> {
    let reveals_names = matches!(command.spec.run, Run::Manual(_))
        && (command.flags.intersects(Flags::READONLY) || command.spec.group == Group::Cluster);
    match reveals_names && !passes_busy_script(executor, command) {
        true => executor.check_keyspace_access(KeyspaceAccess::Names),
        false => Ok(()),
    }
}

fn passes_busy_script(executor: &Executor, command: &Command) -> bool {
    command.flags.intersects(Flags::ALLOW_BUSY) && executor.server.scripting.running.is_busy()
}

/// Returns `true` if the command, or for `EXEC` a queued command, may change its declared keys. The
/// commands of a top-level script are checked one by one instead.
pub(super) fn may_write(client: &Client, command: &Command) -> bool {
    let mut queue = client.multi.iter().flat_map(|multi| &multi.queue);
    command.is_write()
        || matches!(command.spec.run, Run::Exec) && queue.any(|queued| queued.command.is_write())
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
