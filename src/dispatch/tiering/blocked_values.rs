//! Serves blocked clients whose commands need cold data, such as the destination of a `BLMOVE`.
//!
//! A blocked command runs under the latches of the write that serves it, and cannot wait there. If
//! it needs a read, [`continue_serving`] locks the keys of the remaining clients before these
//! latches are released, and a long transaction serves them.
//!
//! That transaction normally runs on the fiber of the writer, whose reply then follows the served
//! commands. A long task covers all other cases, such as a timer.

use std::collections::HashSet;
use std::sync::Arc;

use tsubame_base::shard::{LockTarget, OwnerKind};
use tsubame_storage::keyspace::{BlockedKind, Key, KeyId, Keyspace, Obj, ReadyKey};
use tsubame_types::list::End;
use tsubame_types::node_tiering::{NodeLoader, ReadMode};

use crate::dispatch::blocking::{self, BlockedCall, ColdPolicy};
use crate::dispatch::call::Call;
use crate::dispatch::executor::Executor;
use crate::server::command::Stop;

/// Stops a top-level write until it can become long, if it is likely to serve a client that needs a
/// read. The shards of its keys must be latched.
pub(super) fn check(
    Call { executor, client, command, args, .. }: &mut Call<'_>,
) -> Result<(), Stop> {
    if !command.is_write()
        || !command.spec.run.locks_keys()
        || executor.effects.locks.covers_keyspace
    {
        return Ok(());
    }
    let has_waiters = |key: &KeyId| executor.shard(key.slot).waiters.has_waiters(key.hash);
    let keys: Vec<KeyId> = executor.keys.iter().map(|key| key.id()).filter(has_waiters).collect();
    // `MOVE` serves clients without loading its key. A push has an argument for each element.
    let may_be_cold = !keys.is_empty()
        && (keys.iter().any(|key| executor.keyspace(client.db).is_cold(*key))
            || has_cold_keys(executor, keys, args.len()));
    if may_be_cold { executor.check_turn_to_become_long() } else { Ok(()) }
}

/// Calls [`prepare_commit`] for a top-level command that has run without an undo log, and unlocks
/// its keys.
#[inline]
pub(in crate::dispatch) fn finish_command(Call { executor, client, .. }: &mut Call<'_>) {
    if executor.transaction.is_on_fiber() {
        if client.blocked.is_none() {
            prepare_commit(executor).expect("only a restartable transaction fails");
        }
        executor.unlock_keys(client);
    }
}

/// Lets the running transaction wait for the reads of the clients that its commit serves. Fails if
/// it is likely to need that, cannot become long now, and can be restarted.
#[inline]
pub(in crate::dispatch) fn prepare_commit(executor: &mut Executor) -> Result<(), Stop> {
    let may_read = executor.store().tier.is_some()
        && !executor.effects.ready.is_empty()
        && executor.transaction.is_on_fiber()
        && !executor.effects.locks.covers_keyspace;
    if may_read { reserve_fiber(executor) } else { Ok(()) }
}

#[cold]
fn reserve_fiber(executor: &mut Executor) -> Result<(), Stop> {
    if !executor.effects.locks.is_owner()
        && let Err(stop) = executor.check_turn_to_become_long()
    {
        let keys = available_keys(executor, &executor.effects.ready);
        let must_wait = executor.can_restart() && has_cold_keys(executor, keys, usize::MAX);
        return if must_wait { Err(stop) } else { Ok(()) };
    }
    executor.transaction.attempt.waits_for_blocked_clients = true;
    Ok(())
}

/// Serves the ready keys after one of their clients has turned out to need a read, or passes them
/// to a long task. Keys that cannot be served stay ready.
#[cold]
pub(in crate::dispatch) fn continue_serving(executor: &mut Executor) {
    let is_on_fiber = executor.transaction.attempt.waits_for_blocked_clients;
    if !is_on_fiber && has_keyspace_waiter(executor) {
        // A task does not wait for its turn, so overlapping tasks could starve that operation.
        return blocking::serve_all(executor, ColdPolicy::Block);
    }
    let keys = keys_to_lock(executor);
    let writer_locks = std::mem::take(&mut executor.effects.locks);
    executor.keyspace(0).lock_keys(&keys, OwnerKind::Writer, true);
    let ready = std::mem::take(&mut executor.effects.ready);
    let (ready, mut deferred): (Vec<_>, Vec<_>) =
        ready.into_iter().partition(|it| blocking::is_available(executor, Key::new(&it.key).id()));
    let serve = move |executor: &mut Executor| {
        executor.effects.ready = ready;
        blocking::serve_all(executor, ColdPolicy::Suspend);
    };
    if is_on_fiber {
        executor.transaction.continue_as_long();
        serve(executor);
        executor.unlock_owned_keys(false);
    } else {
        executor.spawn_long_task(Vec::new(), serve);
    }
    executor.effects.ready.append(&mut deferred);
    executor.effects.locks = writer_locks;
}

/// Returns `true` if a keyspace-wide operation is waiting for the owners of key locks.
pub(in crate::dispatch) fn has_keyspace_waiter(executor: &Executor) -> bool {
    let table = &executor.store().lock_table;
    let no_keys = LockTarget::Keys { hashes: Vec::new(), is_long: true };
    table.has_waiters() && !table.request().is_next_for(&no_keys)
}

fn available_keys(executor: &Executor, ready: &[ReadyKey]) -> Vec<KeyId> {
    let keys = ready.iter().map(|ready| Key::new(&ready.key).id());
    keys.filter(|key| blocking::is_available(executor, *key)).collect()
}

/// Returns the ready keys, and the keys of all clients that they may serve directly or through
/// other blocked clients. Omits keys that are unavailable.
fn keys_to_lock(executor: &Executor) -> Vec<KeyId> {
    let (mut pending, mut seen) =
        (available_keys(executor, &executor.effects.ready), HashSet::new());
    let (mut keys, mut seen_sets) = (Vec::new(), HashSet::new());
    while let Some(key) = pending.pop() {
        if seen.insert(key.hash) && blocking::is_available(executor, key) {
            let found = blocking::keys_of_waiters(executor, key, &mut seen_sets);
            pending.extend(found.filter(|it| !seen.contains(&it.hash)));
            keys.push(key);
        }
    }
    keys
}

/// Returns `true` if a write to the latched keys in `pending` may serve a client with a cold value,
/// or with a list whose ends are cold. A list or a sorted set serves at most `elements` clients.
fn has_cold_keys(executor: &mut Executor, mut pending: Vec<KeyId>, elements: usize) -> bool {
    let mut visited: HashSet<u64> = pending.iter().map(|key| key.hash).collect();
    let mut checked = HashSet::new();
    while let Some(KeyId { hash, slot }) = pending.pop() {
        let mut calls = Vec::new();
        let waiters = executor.shard(slot).waiters.for_hash(hash);
        for (position, waiter) in waiters.enumerate() {
            if position >= elements && matches!(waiter.kind, BlockedKind::List | BlockedKind::Zset)
            {
                break;
            }
            calls.extend(Arc::clone(&waiter.call).downcast::<BlockedCall>().ok());
        }
        for call in calls {
            if call.keys.iter().all(|key| checked.contains(&(call.db, key.hash))) {
                continue;
            }
            let (ks, args) = (executor.keyspace(call.db), call.args.view());
            for key in call.command.value_keys(&args).map(|index| Key::new(args.at(index))) {
                if !checked.insert((call.db, key.hash)) || !ks.is_latched(&key) {
                    continue;
                }
                if ks.is_cold(key.id()) || has_cold_end(&ks, &key) {
                    return true;
                }
                if call.command.is_write() && visited.insert(key.hash) {
                    pending.push(key.id());
                }
            }
        }
    }
    false
}

/// Returns `true` if the key is a list whose first or last node is cold.
fn has_cold_end(ks: &Keyspace<'_>, key: &Key<'_>) -> bool {
    let Some(Obj::List(list)) = ks.peek_shared(key).and_then(|found| found.obj()) else {
        return false;
    };
    let loader = &mut NodeLoader::unlimited(ReadMode::NonBlocking);
    [End::Head, End::Tail].into_iter().any(|end| list.load_end(end, 0, loader).is_err())
}
