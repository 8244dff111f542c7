//! Loads the cold values that a command needs before its handler runs.
//!
//! | Caller | If a value is cold |
//! | --- | --- |
//! | A client's command, `EXEC` or script | [`check`] parks the client while the event loop reads. |
//! | A command within a transaction | [`fetch_nested`] makes the transaction long, and suspends it. |
//! | The command of a blocked client | The writer that serves it loads it: [`blocked_values`]. |
//! | A command of a slot import or a primary | It runs in a task: [`super::replay_task`]. |
//! | A command from a file | [`load`] blocks the worker. |
//!
//! See `docs/internals/tiered-storage.md`.

use std::collections::HashSet;

use smallvec::SmallVec;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_blocklog::Location;
use tsubame_storage::keyspace::{Key, Keyspace, Promotion};
use tsubame_storage::tier::{ColdReadError, Fetches, Tier};
use tsubame_types::node_tiering::{NodeLoader, ReadMode};

use super::call::Origin;
use super::command_locks::StopReason;
use super::executor::Executor;
use super::transaction::LockConflict;
use super::wait::{RetryCause, WouldBlock};
use super::{admission, blocked_values, offload};
use crate::server::command::{
    Command, CommandError, CommandResult, CommandTable, Flags, ReadsValues, Run,
};
use crate::server::{Client, Server};
use crate::session::ClientFlags;

/// Reading ahead stops when this many bytes are requested for the client.
const READ_AHEAD_BYTES: usize = 512 << 10;

/// A write that needs a cold value is refused if it cannot wait for memory, and `maxmemory` is
/// exceeded by 1/N. Until then, consumers can drain cold values to make room.
const OVERDRAFT_DIVISOR: u64 = 8;

/// A transaction that has loaded this many bytes of undeclared keys unloads further values again.
/// The second limit applies while memory is short, which bounds concurrent transactions.
const TRANSACTION_BYTES: (usize, usize) = (8 << 20, 256 << 10);

/// A key whose value is needed and cold.
struct ColdKey<'a> {
    db: u16,
    key: Key<'a>,
    location: Location,
}

type ColdKeys<'a> = SmallVec<[ColdKey<'a>; 4]>;

/// Loads the values of a client's top-level command, or of the commands that its `EXEC` runs. Their
/// shards must be latched. Stops the command if it has to wait for reads, or if one has failed.
pub(super) fn check(
    executor: &mut Executor,
    tier: &Tier,
    client: &mut Client,
    (command, args): (&Command, &Args<'_>),
) -> Result<(), StopReason> {
    let is_exec = matches!(command.spec.run, Run::Exec);
    if std::mem::take(&mut executor.effects.cold_values.awaits_reads) {
        wait_for_reads(executor, tier, client)?;
    }
    blocked_values::check(executor, client, (command, args))?;
    if command.spec.migrates_keys && tier.nodes.has_been_used() {
        load_all_nodes(executor, client, (command, args))?;
    }
    let may_be_cold = is_exec || tier.demotes_all() || has_cold_key(executor, client.db);
    if !may_be_cold || client.flags.intersects(ClientFlags::REPLAY) {
        return Ok(());
    }
    while !request_or_load_all(executor, tier, client, (command, args))? {
        wait_for_reads(executor, tier, client)?;
    }
    Ok(())
}

/// Returns the outcome of a top-level command or transaction that cannot load a value.
pub(super) fn rejection(command: &Command, error: impl Into<CommandError>) -> StopReason {
    let error = error.into();
    StopReason::Rejected(match command.spec.run {
        Run::Exec => CommandError::ExecRejected(error.to_string()),
        _ => error,
    })
}

/// Parks the client until its requested records have been read. If that has happened too often,
/// reads them with its keys locked instead.
fn wait_for_reads(
    executor: &mut Executor,
    tier: &Tier,
    client: &mut Client,
) -> Result<(), WouldBlock> {
    let reads = client.cold_reads.get_or_insert_default();
    if reads.try_park() {
        return Err(executor.stop_for(RetryCause::Read));
    }
    if !lock_for_reads(executor)? {
        reads.fetches.read_on_worker(tier);
        return Ok(());
    }
    offload::run_unlatched(executor, || reads.fetches.read(tier));
    unlock_after_reads(executor, client)
}

/// Loads all nodes of the values of a command that cannot be offloaded, which is `MIGRATE`.
fn load_all_nodes(
    executor: &mut Executor,
    client: &Client,
    (command, args): (&Command, &Args<'_>),
) -> Result<(), StopReason> {
    let (db, ks) = (client.db, executor.keyspace(client.db));
    let has_cold_nodes = |key: &Key<'_>| {
        let found = ks.is_latched(key).then(|| ks.peek_shared(key)).flatten();
        let loader = &mut NodeLoader::unlimited(ReadMode::NonBlocking);
        let obj = found.filter(|found| !found.is_stub()).and_then(|found| found.obj());
        obj.is_some_and(|obj| obj.load_nodes(loader).is_err())
    };
    let keys = command.value_keys(args).map(|index| Key::new(args.at(index)));
    let names: Vec<Box<[u8]>> = keys.filter(has_cold_nodes).map(|key| key.bytes.into()).collect();
    if names.is_empty() || !lock_for_reads(executor)? {
        return Ok(());
    }
    let entries = executor.keyspace(db).detach_entries(names);
    let (result, entries) = offload::run_unlatched(executor, || (entries.load_nodes(db), entries));
    executor.keyspace(db).reattach_unused_entries(entries);
    unlock_after_reads(executor, client)?;
    result.map_err(|error| StopReason::Rejected(error.into()))
}

/// Locks the keys of a top-level command that has not started. Returns `false` if it cannot be
/// suspended, because it holds the barrier or has no stack.
fn lock_for_reads(executor: &mut Executor) -> Result<bool, WouldBlock> {
    if !executor.transaction.is_active && !executor.effects.locks.covers_keyspace {
        return Err(executor.stop_for(RetryCause::Fiber));
    } else if !executor.can_become_long() {
        return Ok(false);
    }
    // Include the keys of blocked clients, so that their shards are latched again afterwards.
    executor.transaction.attempt.will_write = true;
    let locked = executor.lock_keys();
    executor.transaction.attempt.will_write = false;
    locked.map(|()| true).map_err(|conflict| executor.stop_for_conflict(conflict))
}

/// Reverses [`lock_for_reads`], so that the command starts as short work.
fn unlock_after_reads(executor: &mut Executor, client: &Client) -> Result<(), WouldBlock> {
    executor.unlock_keys(client);
    executor.time.transaction_time_us = 0;
    executor.read_clock();
    if client.is_killed() { Err(executor.stop_for(RetryCause::Latch)) } else { Ok(()) }
}

/// Calls [`request_or_load`] for the cold keys of a command, or of the commands of an `EXEC`.
fn request_or_load_all(
    executor: &mut Executor,
    tier: &Tier,
    client: &mut Client,
    (command, args): (&Command, &Args<'_>),
) -> Result<bool, StopReason> {
    let is_exec = matches!(command.spec.run, Run::Exec);
    let has_flags = |test: fn(Flags) -> bool| {
        admission::any_command_flags(&executor.server, client, command, args, test)
    };
    // A script has the flag `NOSCRIPT`. It is refused at its first write instead. `MIGRATE` frees
    // its values, and is a way out of this state.
    let is_refused = executor.eviction.is_oom
        && !command.spec.migrates_keys
        && has_flags(|it| it.intersects(Flags::WRITE) && !it.intersects(Flags::NOSCRIPT))
        && is_overdrawn(&executor.server);
    let (multi, mut db) = (client.multi.take(), client.db);
    let mut cold = ColdKeys::new();
    add_cold_keys(&mut executor.keyspace(db), tier, command, args, &mut cold);
    for queued in multi.iter().filter(|_| is_exec).flat_map(|multi| &multi.queue) {
        let args = queued.args.view();
        if queued.command.full_name == "select" {
            let store = &executor.server.engine.store;
            db = parse_i64(args.at(1)).and_then(|number| store.select_db(number)).unwrap_or(db);
        }
        add_cold_keys(&mut executor.keyspace(db), tier, queued.command, &args, &mut cold);
    }
    let result = match cold.is_empty() {
        true => Ok(true),
        false if is_refused => Err(rejection(command, CommandError::OutOfMemory)),
        false => admit_load(executor, tier, client, command, &cold).and_then(|()| {
            request_or_load(executor, tier, client, &cold).map_err(|it| rejection(command, it))
        }),
    };
    drop(cold);
    client.multi = multi;
    result
}

/// Returns `true` if writes may not load further values, unless memory can be freed.
pub(super) fn is_overdrawn(server: &Server) -> bool {
    let max = server.config.maxmemory.get();
    server.tiering.is_some() && server.memory_above(max + max / OVERDRAFT_DIVISOR) > 0
}

/// Delays a command if there is no memory for its cold values.
fn admit_load(
    executor: &mut Executor,
    tier: &Tier,
    client: &mut Client,
    command: &Command,
    cold: &[ColdKey<'_>],
) -> Result<(), StopReason> {
    let server = &executor.server;
    // Other commands free their values as soon as they have run.
    let keeps_values = command.is_write() || executor.transaction.is_active;
    let fetches = &mut client.cold_reads.get_or_insert_default().fetches;
    let is_fetched = cold.iter().all(|cold| fetches.has(cold.location));
    // Records that could not be kept during a wait would have to be read again.
    let can_wait = !is_fetched || tier.may_keep_fetches();
    if !is_fetched && !tier.may_fetch(fetches) {
        // Waiters hold no part of the budget, so they cannot deadlock.
        *fetches = Fetches::default();
    } else if !(keeps_values && can_wait && executor.eviction.is_stalled()) {
        return Ok(());
    } else if server.scripting.running.is_busy() {
        // The busy script may hold the values that have to be demoted.
        return Err(rejection(command, admission::busy_script_error(server)));
    }
    Err(executor.stop_for_memory().into())
}

/// Returns `true` if one of the current keys has a cold value. This needs no hashing.
fn has_cold_key(executor: &mut Executor, db: u16) -> bool {
    let keys = std::mem::take(&mut executor.keys);
    let ks = executor.keyspace(db);
    let is_cold = keys.iter().any(|key| ks.is_slot_latched(key.slot) && ks.is_cold(key.id()));
    executor.keys = keys;
    is_cold
}

/// Loads all values, or requests the missing records and returns `false`.
fn request_or_load(
    executor: &mut Executor,
    tier: &Tier,
    client: &mut Client,
    cold: &[ColdKey<'_>],
) -> Result<bool, ColdReadError> {
    let commands = client.commands;
    let reads = client.cold_reads.get_or_insert_default();
    if !cold.iter().all(|cold| reads.fetches.has(cold.location)) {
        reads.begin_command(commands);
        cold.iter().for_each(|cold| reads.fetches.request(tier, cold.location));
        if let Err(error) = tier.check_load_size(reads.fetches.bytes()) {
            client.cold_reads = None;
            return Err(error);
        }
        return Ok(false);
    }
    for ColdKey { db, key, .. } in cold {
        executor.keyspace(*db).load_value(key, Some(&mut reads.fetches))?;
    }
    Ok(true)
}

/// Loads the values of a command that is about to run. Fails with [`CommandError::Cold`] if a
/// record has not been read yet and the caller can wait for it.
#[inline]
pub(super) fn load(
    ks: &mut Keyspace<'_>,
    tier: &Tier,
    client: &mut Client,
    (command, args): (&Command, &Args<'_>),
    origin: Origin,
) -> CommandResult {
    let is_resident = |index| ks.cold_location(&ks.key(args.at(index))).is_none();
    let is_loaded = origin == Origin::Client
        || !tier.demotes_all() && command.single_key(args.len()).is_some_and(is_resident);
    if is_loaded { Ok(()) } else { load_cold(ks, tier, client, (command, args), origin) }
}

#[inline(never)]
fn load_cold(
    ks: &mut Keyspace<'_>,
    tier: &Tier,
    client: &mut Client,
    (command, args): (&Command, &Args<'_>),
    origin: Origin,
) -> CommandResult {
    let mut cold = ColdKeys::new();
    add_cold_keys(ks, tier, command, args, &mut cold);
    let mut fetches = client.cold_reads.as_mut().map(|reads| &mut reads.fetches);
    let is_fetched = |cold: &ColdKey<'_>| fetches.as_ref().is_some_and(|it| it.has(cold.location));
    if matches!(origin, Origin::Window(_) | Origin::Exec | Origin::Script)
        && !cold.iter().all(is_fetched)
    {
        // A replayed command must not be refused.
        let is_replay = client.flags.intersects(ClientFlags::REPLAY);
        if cold.len() > 1 && !is_replay && ks.may_refuse_load() {
            let locations: HashSet<Location> = cold.iter().map(|cold| cold.location).collect();
            tier.check_load_size(locations.into_iter().map(Location::size).sum())?;
        }
        return Err(CommandError::Cold);
    }
    if command.is_write() && !client.flags.intersects(ClientFlags::REPLAY) {
        ks.check_changed_values(cold.iter().map(|cold| cold.location.size()).sum())?;
    }
    cold.iter().try_for_each(|cold| Ok(ks.load_value(&cold.key, fetches.as_deref_mut())?))
}

/// Reads the records that a command within a transaction needs, including those that its handler
/// has requested. The shards of its keys are latched before and afterwards.
#[cold]
pub(super) fn fetch_nested(
    executor: &mut Executor,
    client: &mut Client,
    command: &Command,
    args: &Args<'_>,
) -> Result<(), LockConflict> {
    let tier = executor.server.engine.store.tier.expect("a value is cold");
    let mut cold = ColdKeys::new();
    add_cold_keys(&mut executor.keyspace(client.db), tier, command, args, &mut cold);
    let fetches = &mut client.cold_reads.get_or_insert_default().fetches;
    let is_long = executor.can_become_long() && {
        executor.transaction.attempt.will_write |= command.is_write();
        match executor.lock_keys() {
            Err(_) if executor.transaction.attempt.is_non_restartable => false,
            result => result.map(|()| true)?,
        }
    };
    cold.iter().for_each(|cold| fetches.request(tier, cold.location));
    if is_long {
        executor.release_latches().expect("all keys are locked");
        offload::run_on_pool(executor, || fetches.read(tier));
        executor.begin_command(command, args)?;
    } else {
        fetches.read_on_worker(tier);
    }
    Ok(())
}

/// Makes a transaction fail after one of its commands could not load a value or a node, if it can
/// be rolled back.
#[cold]
pub(super) fn fail_transaction(
    executor: &mut Executor,
    client: &Client,
    error: &ColdReadError,
    origin: Origin,
) {
    if matches!(origin, Origin::Exec | Origin::Script)
        && executor.effects.undo.is_active()
        && !client.flags.intersects(ClientFlags::REPLAY)
    {
        executor.effects.cold_values.failure = Some(error.clone());
    }
}

/// Unloads the values of a command within a transaction, if that has loaded many. A script can then
/// read more data than fits into memory.
#[cold]
pub(super) fn finish_nested(
    executor: &mut Executor,
    client: &mut Client,
    command: &Command,
    args: &Args<'_>,
) {
    let Some(reads) = &mut client.cold_reads else { return };
    let discovered = std::mem::take(&mut reads.loaded_keys);
    if reads.fetches.total_bytes() > transaction_bytes(executor) {
        let mut ks = executor.keyspace(client.db);
        for key in discovered.iter().map(|name| Key::new(name)) {
            if ks.is_latched(&key) {
                ks.unload_value(&key);
            }
        }
        for_each_latched_key(executor, client, (command, args), Keyspace::unload_value);
    }
}

/// Like [`finish_nested`], for the nodes of lists and streams. `read_bytes` is the size of the nodes
/// that the whole server has read during the command.
#[cold]
pub(super) fn finish_node_reads(
    executor: &mut Executor,
    client: &Client,
    (command, args): (&Command, &Args<'_>),
    read_bytes: u64,
) {
    executor.transaction.attempt.read_node_bytes += read_bytes;
    if executor.transaction.attempt.read_node_bytes > transaction_bytes(executor) as u64 {
        for_each_latched_key(executor, client, (command, args), Keyspace::unload_nodes);
    }
}

fn transaction_bytes(executor: &Executor) -> usize {
    match executor.effects.cold_values.promotion {
        Promotion::Always | Promotion::OnSecondRead => TRANSACTION_BYTES.0,
        Promotion::Never => TRANSACTION_BYTES.1,
    }
}

fn for_each_latched_key<'a>(
    executor: &'a mut Executor,
    client: &Client,
    (command, args): (&Command, &Args<'_>),
    visit: fn(&mut Keyspace<'a>, &Key<'_>),
) {
    let mut ks = executor.keyspace(client.db);
    for key in command.keys(args).unwrap_or_default() {
        let key = Key::new(args.at(key.index));
        if ks.is_latched(&key) {
            visit(&mut ks, &key);
        }
    }
}

impl Executor {
    /// Requests the cold values of a request that follows a parked one, so that they are read
    /// together. Returns `false` if no more should be requested. No latch may be held.
    pub fn read_ahead(&mut self, client: &mut Client, args: &Args<'_>) -> bool {
        let (Some(tier), Some(reads)) = (self.server.engine.store.tier, &mut client.cold_reads)
        else {
            return false;
        };
        let command = (!args.is_empty()).then(|| CommandTable::get().resolve(args)).flatten();
        let Some(command) = command.filter(|it| it.spec.arity.accepts(args.len())) else {
            return false;
        };
        for index in command.value_keys(args) {
            if reads.fetches.bytes() >= READ_AHEAD_BYTES || !tier.may_keep_fetches() {
                return false;
            }
            let (key, shards) = (Key::new(args.at(index)), &self.server.engine.store.shards);
            if shards.spin_lock(&mut self.held, shards.of_slot(key.slot)) {
                let location = needed_record(&self.keyspace(client.db), command, &key);
                location.into_iter().for_each(|location| reads.fetches.request(tier, location));
                self.release();
            }
        }
        command.full_name != "select"
    }
}

/// Requests the records of the cold values of a command whose shards are latched. Returns `true` if
/// one of them has not been read yet.
pub(super) fn request(
    ks: &mut Keyspace<'_>,
    tier: &Tier,
    client: &mut Client,
    (command, args): (&Command, &Args<'_>),
) -> bool {
    let mut cold = ColdKeys::new();
    add_cold_keys(ks, tier, command, args, &mut cold);
    cold.iter().fold(false, |is_missing, cold| {
        let fetches = &mut client.cold_reads.get_or_insert_default().fetches;
        fetches.request(tier, cold.location);
        is_missing || !fetches.has(cold.location)
    })
}

/// Returns `true` if a command whose shards are latched needs a value that is cold.
#[inline]
pub(super) fn is_needed(ks: &Keyspace<'_>, command: &Command, args: &Args<'_>) -> bool {
    ks.store.tier.is_some()
        && command
            .value_keys(args)
            .any(|index| needed_record(ks, command, &Key::new(args.at(index))).is_some())
}

/// Returns the record of a cold value, unless its stub is enough for the command.
fn needed_record(ks: &Keyspace<'_>, command: &Command, key: &Key<'_>) -> Option<Location> {
    let needs_only_size = matches!(command.spec.reads_values, ReadsValues::Size);
    ks.cold_location(key).filter(|_| !(needs_only_size && ks.has_cold_size(key)))
}

/// Appends the latched keys whose values the command needs and that are cold.
fn add_cold_keys<'a>(
    ks: &mut Keyspace<'_>,
    tier: &Tier,
    command: &Command,
    args: &Args<'a>,
    cold: &mut ColdKeys<'a>,
) {
    if tier.demotes_all() {
        for key in command.keys(args).unwrap_or_default() {
            ks.unload_at_commit(&Key::new(args.at(key.index)));
        }
    }
    for index in command.value_keys(args) {
        let key = ks.key(args.at(index));
        let location = ks.is_latched(&key).then(|| needed_record(ks, command, &key)).flatten();
        cold.extend(location.map(|location| ColdKey { db: ks.db, key, location }));
    }
}
