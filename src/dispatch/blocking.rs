//! Waiting for keys, and serving those who wait.
//!
//! The writer that changes a key runs the waiter's command for it, under its own locks, and
//! posts the reply to the waiter's core. So a waiter sees the key before anybody else does, in the
//! order in which the waiters came.
//!
//! # Locks
//! A waiter's command may need other shards than the writer's. [`Core::with_shards`] takes these too if
//! somebody waits for one of the noted keys. What is changed beside those, by a script or a command that
//! serves a waiter, may be locked too narrowly to serve everybody: then the key stays among
//! [`Effects::ready`](crate::keyspace::Effects::ready), and [`serve_late`] comes back with the locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::call::{Origin, call, write_error};
use super::core::Core;
use super::routing::{shards_of, shards_of_keys};
use super::{access, departure, redirect};
use crate::acl::{Account, Context};
use crate::commands::{BlockRequest, Command};
use crate::keyspace::{Key, KeyHint, ReadyKey, Waiter};
use crate::protocol::{Args, OwnedArgs, RespVersion};
use crate::pubsub::Tracker;
use crate::session::{Blocked, Client, ClientFlags, ClientInfo, Message};
use crate::shard::{ShardSet, Ticket};

/// What serving a client takes over from it.
const TRACKED: ClientFlags = ClientFlags::TRACKING.or(ClientFlags::CACHING);

/// A waiting client's command, to be run by whoever makes one of its keys ready.
#[derive(Debug)]
pub(super) struct BlockedCall {
    pub command: &'static Command,
    args: Arc<OwnedArgs>,
    /// Ticks that it took until it began to wait.
    spent: u64,
    info: Arc<ClientInfo>,
    user: Option<Arc<Account>>,
    db: u16,
    resp: RespVersion,
    /// With tracking on, what it is served from is noted as read.
    tracking: Option<Arc<Tracker>>,
    flags: ClientFlags,
    ticket: Arc<Ticket>,
    shards: ShardSet,
    retry_ms: Option<Arc<AtomicU64>>,
}

/// Registers the client's wait in the shards of its keys, which are held. The command began at the
/// tick `start`.
pub(super) fn begin_wait(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    request: BlockRequest,
    (origin, start): (Origin, u64),
) {
    if matches!(origin, Origin::Waiter { .. }) {
        // Run on behalf of a waiter and not satisfied: it just goes on waiting.
        core.retry_ms = request.retry_ms;
        client.set_flag(ClientFlags::BLOCKED, true);
        return;
    }
    let server = core.server.clone();
    // Under the locks of its keys, so that the numbers ascend in every queue.
    let ticket = Arc::new(Ticket::new(server.waits.fetch_add(1, Ordering::Relaxed)));
    let shards = shards_of(&server.store.shards, command, args);
    let owned = Arc::new(request.args.unwrap_or_else(|| OwnedArgs::copy(args)));
    let spent = core.ticks().wrapping_sub(start);
    let retry_ms = request.retry_ms.map(|at| Arc::new(AtomicU64::new(at)));
    let call = Arc::new(BlockedCall {
        command,
        args: owned.clone(),
        spent,
        info: client.info.clone(),
        user: client.user.clone(),
        db: client.db,
        resp: client.resp,
        tracking: client.tracking.clone(),
        flags: ClientFlags(client.flags.0 & TRACKED.0),
        ticket: ticket.clone(),
        shards,
        retry_ms: retry_ms.clone(),
    });
    for key in &request.keys {
        let waiter = Waiter { ticket: ticket.clone(), kind: request.kind, call: call.clone() };
        let key = Key::new(key);
        let shard = server.store.shards.of_slot(key.slot);
        let data = server.store.shards.data_mut(&mut core.held, shard);
        data.waiters.add(client.db, &key, waiter, &shards);
    }
    let has_deadline = request.deadline_ms.is_some();
    client.blocked = Some(Box::new(Blocked {
        ticket,
        ending: None,
        db: client.db,
        keys: request.keys,
        deadline_ms: request.deadline_ms,
        on_timeout: request.on_timeout,
        command,
        args: owned,
        spent,
        wire_bytes: args.wire_bytes(),
        retry_ms,
    }));
    client.set_flag(ClientFlags::HAS_DEADLINE, has_deadline);
    client.set_flag(ClientFlags::BLOCKED, true);
}

/// Takes a client's wait, which is over, out of the shards; `false` if one was busy and the caller should
/// come again for the keys that are left.
pub fn end_wait(core: &mut Core, blocked: &mut Blocked) -> bool {
    while let Some(name) = blocked.keys.last() {
        let key = Key::new(name);
        let is_done = core.tidy_shard(key.slot, |data| {
            data.waiters.remove(blocked.db, &key, &blocked.ticket);
        });
        if !is_done {
            return false;
        }
        blocked.keys.pop();
    }
    true
}

/// Serves the waiters of all keys that were changed, until none can be served any more. What needs other
/// locks than are held stays ready.
///
/// A transaction or a script may have run for long at one and the same time; whoever is served after
/// it sees the keys as they are by then.
pub(super) fn serve_ready(core: &mut Core) {
    core.read_clock();
    let mut late = Vec::new();
    while !core.effects.ready.is_empty() {
        for ready in std::mem::take(&mut core.effects.ready) {
            if !serve_key(core, &ready) {
                late.push(ready);
            }
        }
    }
    core.effects.ready = late;
}

/// Serves the waiters whose keys were changed under too few locks. If a shard is busy they stay ready, and
/// the core is told when to try again.
pub fn serve_late(core: &mut Core) {
    if core.effects.ready.is_empty() {
        return;
    }
    core.keys.clear();
    let keys = core.effects.ready.iter().map(|ready| KeyHint::of(&Key::new(&ready.key)));
    core.keys.extend(keys);
    let set = shards_of_keys(core);
    // The section has nothing to do but what every section ends with.
    let _ = core.with_shards(&set, |_| ());
    core.keys.clear();
    core.log_refusals();
}

/// Whether somebody waits for one of the noted keys who cannot be served now, since another of his keys is away. What
/// came for him meanwhile, the next to ask would get.
pub(super) fn is_anybody_held_up(core: &Core) -> bool {
    let shards = &core.server.store.shards;
    let held = core.keys.iter().filter(|key| core.held.contains(shards.of_slot(key.slot)));
    held.flat_map(|key| shards.data(&core.held, shards.of_slot(key.slot)).waiters.of_hash(key.hash))
        .filter_map(|waiter| waiter.call.downcast_ref::<BlockedCall>())
        .any(|waiting| departure::holds_up_part(core, waiting.command, &waiting.args.view()))
}

/// Serves who waits for a key. `false`: somebody can be served, but not under these locks.
fn serve_key(core: &mut Core, ready: &ReadyKey) -> bool {
    let server = core.server.clone();
    let key = Key::new(&ready.key);
    let shard = server.store.shards.of_slot(key.slot);
    if !core.held.contains(shard) {
        return false;
    }
    server.store.shards.data_mut(&mut core.held, shard).waiters.forget_change(ready.db, &key);
    // Those that were tried in vain keep their place in the queue.
    let mut last = None;
    loop {
        let data = server.store.shards.data_mut(&mut core.held, shard);
        let kind = data.db(ready.db).find(&key).map(|entry| entry.kind());
        let Some(waiter) = data.waiters.next(ready.db, &key, last, kind) else { break };
        last = Some(waiter.ticket.number);
        let Ok(waiting) = waiter.call.downcast::<BlockedCall>() else { break };
        let is_held = waiting.shards.iter().all(|shard| core.held.contains(shard));
        if !is_held || departure::holds_up_part(core, waiting.command, &waiting.args.view()) {
            // Nor are those served who came after it.
            return false;
        }
        if serve(core, &waiting) {
            let data = server.store.shards.data_mut(&mut core.held, shard);
            data.waiters.remove(ready.db, &key, &waiting.ticket);
        }
    }
    true
}

/// Runs a waiter's command. `false`: it could not be satisfied, or its own core has ended the wait.
fn serve(core: &mut Core, waiting: &Arc<BlockedCall>) -> bool {
    // Whoever waits to write on a replica does since before it was one, and is about to hear that it is in vain.
    let may_serve = !core.server.refuses_writes() || !waiting.command.is_write();
    if !may_serve || waiting.info.is_dismissed() || !waiting.ticket.hold() {
        return false;
    }
    let (info, user) = (waiting.info.clone(), waiting.user.clone());
    let mut client = Client::proxy(info, user, waiting.db, waiting.resp);
    client.flags.set(waiting.flags, true);
    client.tracking = waiting.tracking.clone();
    let mut reply = Vec::new();
    let args = waiting.args.view();
    let writer_ticks = core.last_ticks;
    // Its user may have fewer rights than when it began to wait.
    match access::check(core, &client, waiting.command, &args, Context::Toplevel) {
        Ok(()) => {
            let origin = Origin::Waiter { spent: waiting.spent };
            let _ = call(core, &mut client, waiting.command, &args, &mut reply, origin);
        }
        Err(denied) => {
            core.stats.commands[waiting.command.id].rejected.add(1);
            write_error(core, &mut reply, &client, &denied.error());
        }
    }
    let ticks = std::mem::replace(&mut core.last_ticks, writer_ticks);
    let is_served = !client.flags.has(ClientFlags::BLOCKED);
    if let (Some(retry_ms), Some(next_ms)) = (&waiting.retry_ms, core.retry_ms.take()) {
        retry_ms.store(next_ms, Ordering::Relaxed);
    }
    if !is_served && waiting.ticket.put_back() {
        return false;
    }
    if is_served {
        waiting.ticket.settle();
        waiting.info.note_served();
        if core.counts_slots()
            && let Some(slot) = redirect::slot_of(waiting.command, &args)
        {
            // What it took before is counted at the client's core.
            core.stats.slots.add(slot, ticks.saturating_sub(waiting.spent), 0, 0);
        }
    }
    // Before anybody hears of it.
    core.log_changes();
    let (conn, ticket) = (waiting.info.conn, waiting.ticket.clone());
    let served = is_served.then_some((reply, core.logged));
    let message = Message::Unblocked { conn, ticket, served };
    core.server.post(usize::from(conn.core), message);
    is_served
}
