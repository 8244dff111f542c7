//! Decides which commands must wait for key locks, and completes `MIGRATE`.
//!
//! A worker never waits for the target of a `MIGRATE`. The command locks its keys in the lock
//! table, and a service thread sends them. That thread then posts a [`Task`] that deletes the
//! migrated keys and releases the locks.

use tsubame_base::protocol::Args;
use tsubame_base::shard::WakeSet;
use tsubame_storage::keyspace::{Key, KeyHint};

use super::blocking;
use super::executor::Executor;
use super::routing;
use super::task::Task;
use crate::commands::{Command, CommandResult, Completion, Flags, Group, Run};

/// Returns `true` if the command must be parked because of a key lock. The current keys must be
/// loaded and their shards latched.
///
/// A transaction can access any key. Under the barrier it cannot roll back, so it waits until no
/// key is locked. Otherwise it starts, and rolls back if it reaches a locked key.
#[inline]
pub(super) fn must_wait(executor: &Executor, command: &Command) -> bool {
    let lock_table = &executor.server.store.lock_table;
    if lock_table.has_locks() {
        return must_wait_while_keys_locked(executor, command);
    }
    if command.spec.migrates_keys {
        return lock_table.starvation_guard.has_starving_waiter(executor.now_ms);
    }
    if may_write_any_key(executor, command) && lock_table.starvation_guard.record_success() {
        executor.server.wake(WakeSet::ALL);
    }
    if reads_key_names(command) {
        lock_table.listing_starvation_guard.record_success();
    }
    false
}

#[cold]
fn must_wait_while_keys_locked(executor: &Executor, command: &Command) -> bool {
    let lock_table = &executor.server.store.lock_table;
    if may_write_any_key(executor, command) {
        lock_table.starvation_guard.record_failure(executor.now_ms);
        return true;
    }
    if reads_key_names(command) {
        let shards = &executor.server.store.shards;
        if lock_table.has_uncommitted_slot(|slot| executor.held.contains(shards.of_slot(slot))) {
            lock_table.listing_starvation_guard.record_failure(executor.now_ms);
            return true;
        }
        lock_table.listing_starvation_guard.record_success();
    }
    command.spec.migrates_keys && lock_table.starvation_guard.has_starving_waiter(executor.now_ms)
        || executor.keys.iter().any(|key| lock_table.is_locked(key.hash))
        || lock_table.has_detached()
            && !command.flags.intersects(Flags::READONLY)
            && blocking::has_waiter_with_locked_key(executor)
}

/// Returns `true` if the command reveals which keys exist, or how many.
#[inline]
fn reads_key_names(command: &Command) -> bool {
    match command.spec.run {
        Run::Exclusive(_) => command.flags.intersects(Flags::READONLY),
        Run::Manual(_) => {
            command.flags.intersects(Flags::READONLY) || command.spec.group == Group::Cluster
        }
        _ => false,
    }
}

/// Returns `true` if the command may write keys that are not known in advance and cannot roll back.
#[inline]
fn may_write_any_key(executor: &Executor, command: &Command) -> bool {
    match command.spec.run {
        Run::Script { .. } | Run::Exec => executor.is_exclusive(),
        Run::Exclusive(_) => command.is_write(),
        _ => false,
    }
}

/// Returns `true` if one of the command's own keys is locked. Used instead of [`must_wait`] for
/// commands of scripts and of blocked clients.
#[inline]
pub(super) fn has_locked_key(executor: &Executor, command: &Command, args: &Args<'_>) -> bool {
    let lock_table = &executor.server.store.lock_table;
    lock_table.has_locks() && {
        let keys = command.keys(args).unwrap_or_default();
        keys.iter().any(|key| lock_table.is_locked(Key::new(args.at(key.index)).hash))
    }
}

/// The outcome of sending the keys of a `MIGRATE` to the target.
#[derive(Debug)]
pub struct MigrateResult {
    pub db: u16,
    /// All keys that the command has locked.
    pub locked_keys: Vec<Box<[u8]>>,
    /// The keys that the target has accepted and that must be deleted locally.
    pub migrated_keys: Vec<Box<[u8]>>,
    /// The result for the client.
    pub result: CommandResult,
}

/// Returns a task that deletes the migrated keys, releases the key locks, wakes parked clients and
/// completes the `MIGRATE`.
pub fn finish_migrate(migrate_result: MigrateResult, completion: Completion) -> Task {
    let mut completion = Some(completion);
    Task::new(move |executor| {
        let server = executor.server.clone();
        let MigrateResult { db, locked_keys, migrated_keys, result } = &migrate_result;
        executor.keys.clear();
        executor.keys.extend(locked_keys.iter().map(|key| KeyHint::new(&Key::new(key))));
        let set = routing::shards_of_current_keys(executor);
        let committed = executor.with_shards(&set, |executor| {
            server.store.lock_table.unlock(executor.keys.iter().map(|key| key.hash));
            // If this server has become a replica, only its primary may delete keys.
            if server.replication.is_replica() {
                return;
            }
            let mut ks = executor.keyspace(*db);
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
        server.wake(WakeSet::ALL);
        if let Some(completion) = completion.take() {
            completion.complete(&server, result.clone());
        }
        Ok(())
    })
}
