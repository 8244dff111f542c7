//! Cluster redirection: checks that this node serves a command's slot, and builds the error if it
//! does not. In standalone mode, a replica can redirect clients to its primary.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_cluster::slot_map::{Access, DownError, Redirect, RedirectError, Route, SlotMap};
use tsubame_storage::keyspace::key_slot;

use crate::dispatch::call::Call;
use crate::dispatch::executor::Executor;
use crate::server::command::{Command, CommandError, Flags, Run};
use crate::server::replication::Primary;
use crate::server::{BlockedState, Client};
use crate::session::ClientFlags;

/// Checks that this node serves the command, whose keys are the current keys, and returns their
/// slot.
///
/// For a migrating or importing slot, the result depends on which keys exist locally. That requires
/// the shards of the keys to be latched, so such a slot passes if `is_latched` is `false`. Commands
/// queued by `MULTI` get this check at `EXEC`.
#[inline]
pub(in crate::dispatch) fn check(
    call: &Call<'_>,
    is_latched: bool,
) -> Result<Option<u16>, CommandError> {
    if call.server().is_cluster() {
        return check_slot(call, is_latched);
    }
    // A standalone replica redirects clients with `CLIENT CAPA REDIRECT` to its primary. Reads
    // after `READONLY` are served locally.
    let flags = call.client.flags;
    if flags.intersects(ClientFlags::CAPA_REDIRECT)
        && call.server().replication.is_replica()
        && (call.has_flag(Flags::WRITE)
            || call.has_flag(Flags::READONLY) && !flags.intersects(ClientFlags::READONLY))
        && let Some(Primary { host, port, .. }) = call.server().replication.primary()
    {
        return Err(CommandError::Redirect(format!("{host}:{port}")));
    }
    Ok(None)
}

fn check_slot(call: &Call<'_>, is_latched: bool) -> Result<Option<u16>, CommandError> {
    let (executor, client) = (&*call.executor, &*call.client);
    let (Some(cluster), Some(slot)) = (executor.server.sharding(), common_slot(call)?) else {
        return Ok(None);
    };
    let map = cluster.map();
    let is_writable = || cluster.is_writable(executor.ticks());
    let down = || redirect_error(&map, slot, Redirect::DownError(DownError::State), client);
    if call.command.spec.migrates_keys && map.is_open(slot) && map.is_primary() {
        // `MIGRATE` runs even if some of its keys have already moved. A primary that may have been
        // replaced must not send keys.
        return if is_writable() { Ok(Some(slot)) } else { Err(down()) };
    }
    let (mut flags, mut may_write) = (Flags::empty(), false);
    for command in call.queue().iter().map(|queued| queued.command).chain([call.command]) {
        flags |= command.flags;
        may_write |= matches!(command.spec.run, Run::Script { read_only: false, .. });
    }
    let mut access = access_of(client, flags);
    // A script is routed like a read, unless it declares writes.
    access.write |= may_write && !map.is_stable(slot) && call.has_flag(Flags::WRITE);
    // The bus can tell a replica that its primary owns a slot before it has applied all the import.
    access.readonly &= !executor.store().importing.contains(slot);
    let route = map.route(slot, access);
    if map.is_open(slot)
        && !call.is_queued()
        && (map.is_primary() || access.readonly)
        && call.commands().any(|(db, command, args)| uses_two_databases(command, &args, db))
    {
        return Err(CommandError::TryAgain);
    }
    let is_migrating = matches!(route, Route::Migrating(_) | Route::Importing);
    if is_migrating && !is_latched {
        return Ok(Some(slot));
    }
    let (present, missing, is_single_key) =
        if is_migrating && !access.shard_pubsub { count_keys(call) } else { (0, 0, false) };
    match route.with_keys(present, missing, is_single_key) {
        Ok(()) if (access.write || may_write) && !is_writable() => Err(down()),
        Ok(()) => Ok(Some(slot)),
        Err(redirect) => Err(redirect_error(&map, slot, redirect, client)),
    }
}

/// Returns the error with which a blocked client must be unblocked if this node no longer serves
/// its keys.
pub fn blocked_client_redirect(
    executor: &Executor,
    client: &Client,
    blocked: &BlockedState,
) -> Option<CommandError> {
    let (map, slot) = (executor.server.sharding()?.map(), key_slot(blocked.keys.first()?));
    let redirect = map.redirect_blocked(slot, access_of(client, blocked.command.flags))?;
    Some(redirect_error(&map, slot, redirect, client))
}

fn access_of(client: &Client, flags: Flags) -> Access {
    Access {
        write: flags.intersects(Flags::WRITE),
        shard_pubsub: flags.intersects(Flags::PUBSUB),
        asking: client.flags.intersects(ClientFlags::ASKING) || flags.intersects(Flags::ASKING),
        readonly: client.flags.intersects(ClientFlags::READONLY),
    }
}

/// Returns the slot of the current keys or, for `EXEC`, of the keys of the queued commands.
fn common_slot(call: &Call<'_>) -> Result<Option<u16>, CommandError> {
    let mut first = None;
    let mut is_same = |slot| *first.get_or_insert(slot) == slot;
    let is_common = match call.command.spec.run {
        Run::Exec => call.commands().all(|(_, command, args)| {
            let keys = command.routing_keys(&args).unwrap_or_default();
            keys.iter().all(|key| is_same(key_slot(args.at(key.index))))
        }),
        _ => call.executor.keys.iter().all(|key| is_same(key.slot)),
    };
    if is_common { Ok(first) } else { Err(CommandError::CrossSlot) }
}

fn redirect_error(
    map: &SlotMap,
    slot: u16,
    redirect: Redirect<'_>,
    client: &Client,
) -> CommandError {
    match map.error(slot, redirect, client.address_kind()) {
        RedirectError::Moved { slot, endpoint } => CommandError::Moved { slot, endpoint },
        RedirectError::Ask { slot, endpoint } => CommandError::Ask { slot, endpoint },
        RedirectError::TryAgain => CommandError::TryAgain,
        RedirectError::DownError(reason) => CommandError::ClusterDown(reason.text()),
    }
}

/// Returns `true` if the command also has a key in another database. The check for migrated keys
/// cannot handle that.
fn uses_two_databases(command: &Command, args: &Args<'_>, db: u16) -> bool {
    let find = command.spec.find_databases.filter(|_| !command.spec.keys.is_empty());
    let is_other = |at: usize| args.get(at).and_then(parse_i64) != Some(db.into());
    find.is_some_and(|find| find(args).into_iter().any(is_other))
}

/// Returns how many of the command's keys exist on this node, how many do not, and whether they are
/// all the same. Their shards must be latched.
fn count_keys(call: &Call<'_>) -> (usize, usize, bool) {
    let (mut present, mut missing, mut is_single_key, mut first) = (0, 0, true, None);
    let now_ms = call.executor.now_ms;
    for (db, command, args) in call.commands() {
        for key in command.key_names(args) {
            is_single_key &= *first.get_or_insert(key.bytes) == key.bytes;
            let entry = call.executor.shard(key.slot).db(db).find(&key);
            let exists = entry.is_some_and(|it| it.expires_at_ms().is_none_or(|at| at > now_ms));
            *if exists { &mut present } else { &mut missing } += 1;
        }
    }
    (present, missing, is_single_key)
}
