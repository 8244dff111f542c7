//! Blocks clients on keys and serves them when the keys change.
//!
//! The worker that changes a key runs the blocked command itself, under its own latches, and posts
//! the reply to the blocked client's worker. Blocked clients therefore see the key before any other
//! client does, in the order in which they blocked.
//!
//! # Latches
//! A blocked command may need other shards than the writer. [`Executor::with_shards`] also latches
//! these if one of the writer's keys has waiters. A script or a served command can change further
//! keys, whose waiters may need shards that are not latched. Such a key stays in
//! [`Effects::ready`](tsubame_storage::keyspace::Effects::ready) until [`serve_deferred_keys`] retries it
//! with the right latches.
//!
//! # Key locks
//! The lock set of a writer includes all keys of the clients that are blocked on its keys
//! ([`add_blocked_client_keys`]), so it can always serve them when it commits.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tsubame_acl::{Account, DenialContext};
use tsubame_base::protocol::{OwnedArgs, RespVersion};
use tsubame_base::shard::BlockHandle;
use tsubame_storage::keyspace::{Key, KeyHint, KeyId, ReadyKey, Waiter};

use super::admission::access;
use super::call::{Call, Origin, write_error};
use super::executor::Executor;
use super::tiering;
use super::transaction::offload;
use crate::pubsub::Tracker;
use crate::server::command::{BlockRequest, Command, CommandError, Stop};
use crate::server::{BlockedState, Client, RejectReason};
use crate::session::{ClientFlags, ClientInfo, Message};

/// The flags that the proxy client inherits from the blocked client.
const TRACKING_FLAGS: ClientFlags = ClientFlags::TRACKING.union(ClientFlags::CACHING);

/// The command of a blocked client. The worker that makes one of its keys ready runs it.
#[derive(Debug)]
pub(super) struct BlockedCall {
    pub command: &'static Command,
    pub args: Arc<OwnedArgs>,
    /// Execution time before the command blocked.
    spent_ticks: u64,
    info: Arc<ClientInfo>,
    user: Option<Arc<Account>>,
    pub db: u16,
    resp: RespVersion,
    /// Set if tracking is on. The keys that the command reads when it is served are then tracked.
    tracking: Option<Arc<Tracker>>,
    flags: ClientFlags,
    handle: Arc<BlockHandle>,
    /// All keys of the command, including those that it is not blocked on.
    pub keys: Arc<[KeyId]>,
    retry_at_ms: Option<Arc<AtomicU64>>,
}

impl BlockedCall {
    /// Starts an attempt to serve the client. Returns `false` if it is no longer waiting.
    fn try_claim(&self) -> bool {
        !self.info.is_killed_or_unblocked() && self.handle.try_claim()
    }
}

/// What happens if the command of a blocked client needs a read from tiered storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ColdPolicy {
    /// The worker reads with blocking calls.
    Block,
    /// [`tiering::continue_serving`] takes over.
    Stop,
    /// The running transaction, which is long, is suspended during the read.
    Suspend,
}

/// Blocks the client and registers it in the shards of its keys, which must be latched. `start` is
/// the tick at which the command started.
pub(super) fn block_client(call: &mut Call<'_>, mut request: BlockRequest, start: u64) {
    let Call { ref mut executor, ref mut client, command, args, origin, .. } = *call;
    if matches!(origin, Origin::BlockedClient { .. }) {
        // The command was retried for a blocked client and would block again. Keep the existing
        // registration.
        executor.retry_at_ms = request.retry_ms;
        client.set_flag(ClientFlags::BLOCKED, true);
        return;
    }
    // The wait is numbered under the latches of the keys, so numbers ascend in every wait queue.
    let number = executor.server.engine.next_wait_number.fetch_add(1, Ordering::Relaxed);
    let handle = Arc::new(BlockHandle::new(number));
    let keys: Arc<[KeyId]> = command.key_names(*args).map(|key| key.id()).collect();
    request.keys.shrink_to_fit();
    let shards = executor.shards_of(&*keys);
    let owned_args = Arc::new(request.args.unwrap_or_else(|| OwnedArgs::copy(args)));
    let spent_ticks = executor.ticks().wrapping_sub(start);
    let retry_ms = request.retry_ms.map(|at| Arc::new(AtomicU64::new(at)));
    let call = Arc::new(BlockedCall {
        command,
        args: owned_args.clone(),
        spent_ticks,
        info: client.info.clone(),
        user: client.user.clone(),
        db: client.db,
        resp: client.resp,
        tracking: client.tracking.clone(),
        flags: client.flags & TRACKING_FLAGS,
        handle: handle.clone(),
        keys: keys.clone(),
        retry_at_ms: retry_ms.clone(),
    });
    let waiter = Waiter::new(handle.clone(), request.kind, &keys, &shards, call);
    for key in &request.keys {
        let key = Key::new(key);
        executor.shard_mut(key.slot).waiters.add(client.db, &key, waiter.clone());
        executor.store().totals.blocking.insert(executor.store().shards.of_slot(key.slot));
    }
    let has_deadline = request.deadline_ms.is_some();
    client.blocked = Some(Box::new(BlockedState {
        handle,
        cancel_reason: None,
        db: client.db,
        keys: request.keys,
        deadline_ms: request.deadline_ms,
        on_timeout: request.on_timeout,
        command,
        args: owned_args,
        spent_ticks,
        wire_bytes: args.wire_bytes(),
        retry_at_ms: retry_ms,
    }));
    client.set_flag(ClientFlags::HAS_DEADLINE, has_deadline);
    client.set_flag(ClientFlags::BLOCKED, true);
}

/// Removes a finished wait from the wait queues of its keys. Returns `false` if a shard is busy;
/// the caller must call again for the remaining keys.
pub fn unregister_blocked(executor: &mut Executor, blocked: &mut BlockedState) -> bool {
    while let Some(name) = blocked.keys.last() {
        let key = Key::new(name);
        let is_done = executor.try_update_shard_metadata(key.slot, |data| {
            data.waiters.remove(blocked.db, &key, &blocked.handle);
        });
        if !is_done {
            return false;
        }
        blocked.keys.pop();
    }
    true
}

/// Serves the clients blocked on changed keys until no more can be served. A key whose waiter needs
/// further latches stays ready.
///
/// The clock is read first. Time is frozen during a transaction, but the served commands must see
/// expiry as of now.
pub(super) fn serve_ready_keys(executor: &mut Executor) {
    executor.read_clock();
    // Replayed commands ignore key locks while the server is loading.
    let can_lock_keys = executor.store().is_tiered()
        && !executor.effects.locks.covers_keyspace
        && !executor.server.status.is_rejecting(RejectReason::Loading);
    serve_all(executor, if can_lock_keys { ColdPolicy::Stop } else { ColdPolicy::Block });
}

/// Like [`serve_ready_keys`], at the current time of the executor.
pub(super) fn serve_all(executor: &mut Executor, policy: ColdPolicy) {
    let mut deferred = Vec::new();
    'serving: while !executor.effects.ready.is_empty() {
        let mut keys = std::mem::take(&mut executor.effects.ready).into_iter();
        while let Some(ready) = keys.next() {
            match serve_key(executor, &ready, policy) {
                Ok(()) => {}
                // The timer fires again.
                Err(Stop::LoadValues)
                    if ready.is_from_timer && tiering::has_keyspace_waiter(executor) => {}
                Err(Stop::LoadValues) => {
                    executor.effects.ready.splice(0..0, std::iter::once(ready).chain(keys));
                    tiering::continue_serving(executor);
                    deferred.append(&mut executor.effects.ready);
                    break 'serving;
                }
                Err(_) => deferred.push(ready),
            }
        }
    }
    executor.effects.ready = deferred;
}

/// Serves the ready keys that were deferred for lack of latches. If a shard is busy, the keys stay
/// ready and the worker is woken when it can retry.
pub fn serve_deferred_keys(executor: &mut Executor) {
    if executor.effects.ready.is_empty() {
        return;
    }
    executor.keys.clear();
    let keys = executor.effects.ready.iter().map(|ready| KeyHint::new(&Key::new(&ready.key)));
    executor.keys.extend(keys);
    let set = executor.shards_of(executor.all_keys());
    // The closure is empty because every section ends by serving the ready keys.
    let _ = executor.with_shards(&set, |_| ());
    executor.keys.clear();
    executor.flush_acl_log();
}

/// Adds to the lock set the keys of all clients that a write to `keys` may unblock, directly or
/// through other blocked clients. Returns `false` if one of them is unavailable. The write must
/// then wait, or a later client could take the data first.
pub(super) fn add_blocked_client_keys(executor: &mut Executor, keys: &[KeyId]) -> bool {
    let has_waiters = |key: &&KeyId| executor.shard(key.slot).waiters.has_waiters(key.hash);
    let mut pending: Vec<KeyId> = keys.iter().filter(has_waiters).copied().collect();
    if pending.is_empty() {
        return true;
    }
    let mut seen: HashSet<u64> = keys.iter().map(|key| key.hash).collect();
    let mut seen_sets = HashSet::new();
    while let Some(key) = pending.pop() {
        let (first_new, found) = (pending.len(), keys_of_waiters(executor, key, &mut seen_sets));
        pending.extend(found.filter(|other| seen.insert(other.hash)));
        let mut ks = executor.keyspace(0);
        if !pending[first_new..].iter().all(|other| ks.add_to_lock_set(*other)) {
            return false;
        }
    }
    true
}

/// Returns all keys of the clients that are blocked on a latched key. Skips the key sets whose
/// hashes are in `seen_sets`, and adds the others to it.
pub(super) fn keys_of_waiters(
    executor: &Executor,
    key: KeyId,
    seen_sets: &mut HashSet<u64>,
) -> impl Iterator<Item = KeyId> {
    let sets = executor.shard(key.slot).waiters.key_sets(key.hash);
    sets.filter(|set| seen_sets.insert(set.hash)).flat_map(|set| set.keys.iter().copied())
}

/// Returns `true` if the key can be accessed now: its shard is latched and it is not locked. A
/// long transaction can access only the keys that it owns.
pub(super) fn is_available(executor: &Executor, key: KeyId) -> bool {
    executor.is_latched(key.slot)
        && executor.shard(key.slot).locked.owner(key.hash) == executor.effects.locks.owner_id()
}

/// Serves the clients blocked on one key. Stops at one that needs an unavailable key, or a read
/// that `policy` does not allow.
fn serve_key(executor: &mut Executor, ready: &ReadyKey, policy: ColdPolicy) -> Result<(), Stop> {
    let key = Key::new(&ready.key);
    if !is_available(executor, key.id()) {
        return Err(Stop::Conflict);
    }
    executor.shard_mut(key.slot).waiters.clear_ready(ready.db, &key);
    // Waiters that block again keep their position in the queue, so continue after the last
    // sequence number tried.
    let mut last_number = None;
    loop {
        let data = executor.shard_mut(key.slot);
        let kind = data.db(ready.db).find(&key).map(|entry| entry.kind());
        let Some(waiter) = data.waiters.next(ready.db, &key, last_number, kind) else { break };
        last_number = Some(waiter.handle.number);
        let Ok(blocked) = Arc::clone(&waiter.call).downcast::<BlockedCall>() else { break };
        if !blocked.keys.iter().all(|key| is_available(executor, *key)) {
            // Stop here to keep FIFO order: later waiters must not overtake this one.
            return Err(Stop::Conflict);
        }
        if serve_blocked_client(executor, &blocked, policy)? {
            executor.shard_mut(key.slot).waiters.remove(ready.db, &key, &blocked.handle);
        }
    }
    Ok(())
}

/// Runs the command of a blocked client. Returns `false` if it would block again or if the client's
/// worker has cancelled the wait.
fn serve_blocked_client(
    executor: &mut Executor,
    blocked: &BlockedCall,
    policy: ColdPolicy,
) -> Result<bool, Stop> {
    // A client blocked in a write on a read-only replica blocked before the role change. It is
    // about to be unblocked with an error.
    if executor.server.refuses_writes() && blocked.command.is_write() || blocked.handle.has_ended()
    {
        return Ok(false);
    }
    let (info, user) = (blocked.info.clone(), blocked.user.clone());
    let mut client = Client::proxy(info, user, blocked.db, blocked.resp);
    client.flags.set(blocked.flags, true);
    client.tracking = blocked.tracking.clone();
    let (mut reply, args) = (Vec::new(), blocked.args.view());
    let origin = Origin::BlockedClient { spent_ticks: blocked.spent_ticks };
    let call = &mut Call::new(executor, &mut client, blocked.command, &args, &mut reply, origin);
    call.allow_offload(policy != ColdPolicy::Block);
    // Read before the claim, so that a client that disconnects meanwhile consumes no element.
    read_values(call, policy)?;
    if !blocked.try_claim() {
        return Ok(false);
    }
    let (writer_ticks, log_meter) =
        (call.executor.time.last_ticks, call.executor.effects.log.meter());
    let mut has_run = run_inline(call);
    if !has_run && blocked.handle.unclaim() {
        prepare_to_suspend(call.executor, policy)?;
        has_run = run_offloaded(call, blocked);
        if !has_run {
            (executor.time.last_ticks, executor.retry_at_ms) = (writer_ticks, None);
            return Ok(false);
        }
    }
    let ticks = std::mem::replace(&mut executor.time.last_ticks, writer_ticks);
    let is_served = has_run && !client.flags.intersects(ClientFlags::BLOCKED);
    if let (Some(retry_ms), Some(next_ms)) = (&blocked.retry_at_ms, executor.retry_at_ms.take()) {
        retry_ms.store(next_ms, Ordering::Relaxed);
    }
    if has_run && !is_served && blocked.handle.unclaim() {
        return Ok(false);
    }
    if is_served {
        blocked.handle.complete();
        blocked.info.mark_served();
        if let Some(key) = blocked.keys.first().filter(|_| executor.has_slot_stats()) {
            let sent = executor.claim_replicated_bytes(log_meter);
            // The client's own worker counts the reply, and the time spent before blocking.
            executor.server.workers.slot_stats.add(
                key.slot,
                ticks.saturating_sub(blocked.spent_ticks),
                0,
                sent,
            );
        }
    }
    // Log the changes before the reply can reach the client.
    executor.log_changes();
    let (conn, handle) = (blocked.info.conn(), blocked.handle.clone());
    let served = is_served.then_some((reply, executor.log.write_offset));
    executor.server.post(usize::from(conn.worker), Message::ServeResult { conn, handle, served });
    Ok(is_served)
}

/// Reads the records of the cold values of a blocked command, unless the command itself may.
fn read_values(call: &mut Call<'_>, policy: ColdPolicy) -> Result<(), Stop> {
    let Call { executor, client, command, args, .. } = call;
    // Defragmentation can move a record during the read.
    while policy != ColdPolicy::Block
        && tiering::request(&mut executor.keyspace(client.db), client, (command, args))
    {
        prepare_to_suspend(executor, policy)?;
        tiering::read_suspended(executor, client);
    }
    Ok(())
}

/// Runs the command of a blocked client on its proxy. Returns `false` if it must be offloaded.
fn run_inline(call: &mut Call<'_>) -> bool {
    // The user may have lost permissions while the client was blocked.
    if let Err(denied) = access::check(call, DenialContext::Toplevel) {
        call.stats().rejected.add(1);
        write_error(call.executor, call.out, call.client, &CommandError::NoPerm(denied.message()));
        return true;
    }
    call.run() != Err(Stop::Offload)
}

/// Runs the command of a blocked client on the pool, which reads its cold nodes, and then claims
/// the wait. If the wait has ended in the meantime, rolls the command back and returns `false`.
fn run_offloaded(call: &mut Call<'_>, blocked: &BlockedCall) -> bool {
    let result = call.with_undo_log(|call| {
        offload::run(call).expect("all keys are locked");
        call.executor.relatch_owned_keys();
        if blocked.try_claim() { Ok(()) } else { Err(Stop::Conflict) }
    });
    result.is_ok()
}

/// Fails unless the policy allows a suspension. The commands that have been served must not wait
/// for it, and their replies may need the log to be published.
fn prepare_to_suspend(executor: &mut Executor, policy: ColdPolicy) -> Result<(), Stop> {
    if policy != ColdPolicy::Suspend {
        return Err(Stop::LoadValues);
    }
    executor.publish_effects();
    executor.publish_writes();
    Ok(())
}
