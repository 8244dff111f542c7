//! Loads the cold values that blocked clients need, such as the destination of a `BLMOVE`.
//!
//! A blocked command runs under the latches of the write that serves it, and cannot wait there. The
//! writer therefore becomes long before it commits, and is suspended while the offload pool reads.
//!
//! This is only a prefetch. The blocked command itself reads what is still cold, and reports a
//! failed read to its own client.

use std::collections::HashSet;
use std::sync::Arc;

use tsubame_base::protocol::Args;
use tsubame_base::shard::LockTarget;
use tsubame_base::sys::unix_us;
use tsubame_storage::keyspace::{BlockedKind, Effects, Key, KeyId, Keyspace, Obj};
use tsubame_storage::stats::WorkerStats;
use tsubame_storage::tier::{Fetches, Tier};
use tsubame_types::list::End;
use tsubame_types::node_tiering::{NodeLoader, ReadMode};

use super::blocking::BlockedCall;
use super::executor::Executor;
use super::offload;
use super::transaction::LockConflict;
use super::wait::{RetryCause, WouldBlock};
use crate::server::Client;
use crate::server::command::{Command, Run};
use crate::session::ClientFlags;

/// The number of clients that a cold value is assumed to serve.
const COLD_VALUE_ELEMENTS: usize = 16;

/// The database and the name of a key.
type DbKey = (u16, Box<[u8]>);

/// Stops a top-level write that may need [`load`] until it can become long. The shards of its keys
/// must be latched.
pub(super) fn check(
    executor: &mut Executor,
    client: &Client,
    (command, args): (&Command, &Args<'_>),
) -> Result<(), WouldBlock> {
    if !command.is_write()
        || !matches!(command.spec.run, Run::OnShard(_) | Run::Extending(_))
        || client.flags.intersects(ClientFlags::REPLAY)
        || executor.effects.locks.covers_keyspace
    {
        return Ok(());
    }
    let shards = &executor.server.engine.store.shards;
    let has_waiters = |key: &KeyId| {
        shards.data(&executor.held, shards.of_slot(key.slot)).waiters.has_waiters(key.hash)
    };
    let keys: Vec<KeyId> = executor.keys.iter().map(|key| key.id()).filter(has_waiters).collect();
    // `MOVE` serves clients without loading its key. A push has an argument for each element.
    let may_be_cold = !keys.is_empty()
        && (keys.iter().any(|key| executor.keyspace(client.db).is_cold(*key))
            || !find_cold_keys(executor, keys, args.len()).is_empty());
    if !may_be_cold {
        return Ok(());
    }
    if !executor.transaction.is_active || !executor.transaction.may_suspend {
        return Err(executor.stop_for(RetryCause::Fiber));
    }
    let hashes = executor.all_keys().map(|key| key.hash).collect();
    let is_next = !executor.server.engine.store.lock_table.has_waiters()
        || executor.lock_request().is_next_for(&LockTarget::Keys { hashes, is_long: true });
    if is_next { Ok(()) } else { Err(executor.stop_for_keys(true)) }
}

/// Calls [`load`] for a top-level command that has run without an undo log, and unlocks its keys.
#[inline]
pub(super) fn finish_command(executor: &mut Executor, client: &Client) {
    if executor.transaction.is_active && client.blocked.is_none() {
        load(executor).expect("only a transaction with an undo log fails");
        executor.unlock_keys(client);
    }
}

/// Loads the values of the clients that the commit of the running transaction is going to serve.
/// Fails if the transaction cannot become long now and can be rolled back.
#[inline]
pub(super) fn load(executor: &mut Executor) -> Result<(), LockConflict> {
    match executor.server.engine.store.tier {
        Some(tier) if !executor.effects.ready.is_empty() && executor.can_become_long() => {
            let result = load_for_ready_keys(executor, tier);
            if executor.effects.undo.is_active() { result } else { Ok(()) }
        }
        _ => Ok(()),
    }
}

#[cold]
fn load_for_ready_keys(executor: &mut Executor, tier: &Tier) -> Result<(), LockConflict> {
    if executor.transaction.is_long() {
        executor.release_latches()?;
        relatch(executor);
    }
    let (mut keys, mut elements) = (Vec::new(), 1);
    let ready_keys = std::mem::take(&mut executor.effects.ready);
    for ready in &ready_keys {
        let (ks, key) = (executor.keyspace(ready.db), Key::new(&ready.key));
        if let Some(found) = ks.is_latched(&key).then(|| ks.peek_shared(&key)) {
            let obj = found.filter(|found| !found.is_stub()).and_then(|found| found.obj());
            elements = elements.max(obj.map_or(COLD_VALUE_ELEMENTS, Obj::element_count));
            keys.push(key.id());
        }
    }
    executor.effects.ready = ready_keys;
    let mut cold = find_cold_keys(executor, keys, elements);
    if cold.is_empty() {
        return Ok(());
    }
    executor.transaction.attempt.has_written = true;
    executor.lock_keys()?;
    // A ready key can also be left over from an earlier command.
    let owned: HashSet<u64> = executor.effects.locks.owned().iter().map(|key| key.hash).collect();
    cold.retain(|(_, name)| owned.contains(&Key::new(name).hash));
    // `now_ms` is still the start time of the transaction.
    executor.transaction.attempt.prefetched_at_ms.get_or_insert(unix_us() / 1000);
    load_owned_keys(executor, tier, cold);
    Ok(())
}

/// Suspends the transaction while the pool reads whole values, and the ends of long lists.
fn load_owned_keys(executor: &mut Executor, tier: &Tier, keys: Vec<DbKey>) {
    let (mut fetches, mut stubs, mut lists) = (Fetches::default(), Vec::new(), Vec::new());
    for (db, name) in keys {
        match executor.keyspace(db).cold_location(&Key::new(&name)) {
            Some(_) if tier.check_load_size(fetches.bytes()).is_err() => {}
            Some(location) => {
                fetches.request(tier, location);
                stubs.push((db, name, location));
            }
            None => lists.push((db, name)),
        }
    }
    let names = lists.iter().map(|(_, name)| name.clone()).collect();
    let entries = executor.keyspace(0).detach_entries(names);
    executor.release_latches().expect("all keys are locked");
    let (server, now_ms) = (Arc::clone(&executor.server), executor.now_ms);
    let entries = offload::run_on_pool(executor, || {
        fetches.read(tier);
        if lists.is_empty() {
            return entries;
        }
        let (store, stats) = (server.engine.store.new_scratch(), WorkerStats::default());
        let (mut held, mut effects) = (store.shards.held_without_barrier(), Effects::default());
        let mut ks = Keyspace::new(&store, &mut held, &mut effects, &stats, 0, now_ms);
        let names = ks.move_into_scratch(entries);
        for (db, name) in &lists {
            load_list_ends(&ks.with_db(*db), &Key::new(name), ReadMode::OffWorker);
        }
        ks.take_from_scratch(names)
    });
    relatch(executor);
    executor.keyspace(0).reattach_unused_entries(entries);
    for (db, name, location) in stubs {
        if !fetches.has_failed(location) {
            _ = executor.keyspace(db).load_value(&Key::new(&name), Some(&mut fetches));
        }
    }
}

fn relatch(executor: &mut Executor) {
    executor.relatch(&executor.shards_of(executor.effects.locks.owned()), false);
}

/// Returns the cold keys of the clients that a write to the latched keys in `pending` may serve,
/// directly or through other blocked clients. A list or a sorted set serves at most `elements`.
fn find_cold_keys(executor: &mut Executor, mut pending: Vec<KeyId>, elements: usize) -> Vec<DbKey> {
    let server = Arc::clone(&executor.server);
    let shards = &server.engine.store.shards;
    let mut visited: HashSet<u64> = pending.iter().map(|key| key.hash).collect();
    let (mut checked, mut cold) = (HashSet::new(), Vec::new());
    while let Some(KeyId { hash, slot }) = pending.pop() {
        let mut calls = Vec::new();
        let waiters = shards.data(&executor.held, shards.of_slot(slot)).waiters.for_hash(hash);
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
                if ks.is_cold(key.id()) || !load_list_ends(&ks, &key, ReadMode::NonBlocking) {
                    cold.push((call.db, key.bytes.into()));
                }
                if call.command.is_write() && visited.insert(key.hash) {
                    pending.push(key.id());
                }
            }
        }
    }
    cold
}

/// Returns `false` if the key is a list whose first or last node is still cold.
fn load_list_ends(ks: &Keyspace<'_>, key: &Key<'_>, mode: ReadMode) -> bool {
    let Some(Obj::List(list)) = ks.peek_shared(key).and_then(|found| found.obj()) else {
        return true;
    };
    let loader = &mut NodeLoader::unlimited(mode);
    [End::Head, End::Tail].map(|end| list.load_end(end, 0, loader).is_ok()) == [true; 2]
}
