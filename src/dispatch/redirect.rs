//! Cluster redirection: checks that this node serves a command's slot, and builds the error if it
//! does not. In standalone mode, a replica can redirect clients to its primary.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_cluster::slot_map::{Access, DownError, Redirect, RedirectError, Route, SlotMap};
use tsubame_storage::keyspace::Key;

use super::admission::any_command_flags;
use super::executor::Executor;
use crate::server::Client;
use crate::server::command::{Command, CommandError, Flags, Run};
use crate::server::replication::Primary;
use crate::session::ClientFlags;

/// The slot that a command accesses, and how.
struct SlotRequest {
    /// `None` if the command has no keys.
    slot: Option<u16>,
    access: Access,
    /// The command runs a script that may write. Unless it declares writes, it is routed like a
    /// read.
    may_write: bool,
}

fn is_writable_script(command: &Command) -> bool {
    matches!(command.spec.run, Run::Script { read_only: false, .. })
}

/// Checks that this node serves the command, and returns the slot of its keys.
///
/// For a migrating or importing slot, the result depends on which keys exist locally. That requires
/// the shards of the keys to be latched, so such a slot passes if `is_latched` is `false`. Commands
/// queued by `MULTI` get this check at `EXEC`.
pub(super) fn check(
    executor: &Executor,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
    is_latched: bool,
) -> Result<Option<u16>, CommandError> {
    let Some(cluster) = executor.server.sharding() else {
        if should_redirect_to_primary(executor, client, command, args)
            && let Some(Primary { host, port, .. }) = executor.server.replication.primary()
        {
            return Err(CommandError::Redirect(format!("{host}:{port}")));
        }
        return Ok(None);
    };
    let mut request = match &client.multi {
        Some(multi) if command.spec.name == "exec" && command.parent.is_none() => {
            let queue = multi.queue.iter().map(|queued| (queued.command, queued.args.view()));
            request_of_transaction(client, queue)?
        }
        _ => request_of_command(executor, client, command)?,
    };
    let Some(slot) = request.slot else {
        return Ok(None);
    };
    let map = cluster.map();
    if command.spec.migrates_keys && map.is_open(slot) && map.is_primary() {
        // `MIGRATE` runs even if some of its keys have already moved. A primary that may have been
        // replaced must not send keys.
        return match cluster.is_writable(executor.ticks()) {
            true => Ok(Some(slot)),
            false => Err(redirect_error(&map, slot, Redirect::DownError(DownError::State), client)),
        };
    }
    if request.may_write && !map.is_stable(slot) {
        // Use the flags that the script declares.
        let runs_write = any_command_flags(&executor.server, client, command, args, |it| {
            it.intersects(Flags::WRITE)
        });
        request.access.write |= runs_write;
    }
    // The bus can tell a replica that its primary owns a slot before it has applied all the import.
    request.access.readonly &= !executor.server.engine.store.importing.contains(slot);
    let route = map.route(slot, request.access);
    if map.is_open(slot) && (map.is_primary() || request.access.readonly) {
        let mut commands = commands_with_db(executor, client, command, args);
        if commands.any(|(db, command, args)| uses_two_databases(command, &args, db)) {
            return Err(CommandError::TryAgain);
        }
    }
    let is_migrating = matches!(route, Route::Migrating(_) | Route::Importing);
    if is_migrating && !is_latched {
        return Ok(Some(slot));
    }
    let keys = if is_migrating && !request.access.shard_pubsub {
        KeyPresence::new(executor, client, command, args)
    } else {
        KeyPresence::default()
    };
    let result = match route.with_keys(keys.present, keys.missing, keys.is_single_key) {
        Ok(())
            if (request.access.write || request.may_write)
                && !cluster.is_writable(executor.ticks()) =>
        {
            Err(Redirect::DownError(DownError::State))
        }
        result => result,
    };
    result.map(|()| Some(slot)).map_err(|redirect| redirect_error(&map, slot, redirect, client))
}

/// Returns `true` if this standalone replica must redirect the command to its primary. That
/// requires `CLIENT CAPA REDIRECT`. Reads after `READONLY` are served locally.
#[inline]
pub(super) fn should_redirect_to_primary(
    executor: &Executor,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
) -> bool {
    let has_flag = |flag| {
        any_command_flags(&executor.server, client, command, args, |flags| flags.intersects(flag))
    };
    client.flags.intersects(ClientFlags::CAPA_REDIRECT)
        && executor.server.replication.is_replica()
        && !executor.server.is_cluster
        && (has_flag(Flags::WRITE)
            || has_flag(Flags::READONLY) && !client.flags.intersects(ClientFlags::READONLY))
}

/// Returns the error with which a blocked client must be unblocked if this node no longer serves
/// its keys.
pub fn blocked_client_redirect(executor: &Executor, client: &Client) -> Option<CommandError> {
    let (cluster, blocked) = (executor.server.sharding()?, client.blocked.as_ref()?);
    let slot = Key::new(blocked.keys.first()?).slot;
    let access = access_of(client, blocked.command);
    let map = cluster.map();
    let redirect = map.redirect_blocked(slot, access)?;
    Some(redirect_error(&map, slot, redirect, client))
}

/// Returns the slot of the command's first key.
pub(super) fn slot_of(command: &Command, args: &Args<'_>) -> Option<u16> {
    let keys = command.routing_keys(args)?;
    keys.first().map(|key| Key::new(args.at(key.index)).slot)
}

fn access_of(client: &Client, command: &Command) -> Access {
    Access {
        write: command.flags.intersects(Flags::WRITE),
        shard_pubsub: command.flags.intersects(Flags::PUBSUB),
        asking: client.flags.intersects(ClientFlags::ASKING)
            || command.flags.intersects(Flags::ASKING),
        readonly: client.flags.intersects(ClientFlags::READONLY),
    }
}

/// Returns the slot request of a single command, whose keys must be loaded.
fn request_of_command(
    executor: &Executor,
    client: &Client,
    command: &Command,
) -> Result<SlotRequest, CommandError> {
    let slot = executor.keys.first().map(|key| key.slot);
    if executor.keys.iter().any(|key| Some(key.slot) != slot) {
        return Err(CommandError::CrossSlot);
    }
    Ok(SlotRequest {
        slot,
        access: access_of(client, command),
        may_write: is_writable_script(command),
    })
}

/// Returns the combined slot request of the commands of a transaction.
fn request_of_transaction<'a>(
    client: &Client,
    commands: impl Iterator<Item = (&'a Command, Args<'a>)>,
) -> Result<SlotRequest, CommandError> {
    let mut request = SlotRequest { slot: None, access: Access::default(), may_write: false };
    for (command, args) in commands {
        request.may_write |= is_writable_script(command);
        let access = access_of(client, command);
        request.access.write |= access.write;
        request.access.shard_pubsub |= access.shard_pubsub;
        request.access.asking |= access.asking;
        request.access.readonly |= access.readonly;
        for key in command.routing_keys(&args).unwrap_or_default() {
            let slot = Key::new(args.at(key.index)).slot;
            if *request.slot.get_or_insert(slot) != slot {
                return Err(CommandError::CrossSlot);
            }
        }
    }
    Ok(request)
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

/// Returns the command itself or, inside `MULTI`, the queued commands, each with the database that
/// it will run in.
fn commands_with_db<'a>(
    executor: &'a Executor,
    client: &'a Client,
    command: &'a Command,
    args: &'a Args<'a>,
) -> impl Iterator<Item = (u16, &'a Command, Args<'a>)> {
    let single = client.multi.is_none().then_some((client.db, command, *args));
    let mut db = client.db;
    let queue = client.multi.iter().flat_map(|multi| &multi.queue).map(move |queued| {
        let args = queued.args.view();
        if queued.command.spec.name == "select" {
            // `SELECT` fails for an invalid index, and the previous database stays selected.
            let selected = args
                .get(1)
                .and_then(parse_i64)
                .and_then(|db| executor.server.engine.store.select_db(db));
            db = selected.unwrap_or(db);
        }
        (db, queued.command, args)
    });
    single.into_iter().chain(queue)
}

/// Returns `true` if the command also has a key in another database. The check for migrated keys
/// cannot handle that.
fn uses_two_databases(command: &Command, args: &Args<'_>, db: u16) -> bool {
    let named = || command.spec.find_databases.map(|find| find(args)).unwrap_or_default();
    let is_other = |at: usize| args.get(at).and_then(parse_i64) != Some(db.into());
    command.spec.name == "move" || command.spec.name == "copy" && named().into_iter().any(is_other)
}

/// How many of a command's keys exist on this node.
#[derive(Default)]
struct KeyPresence {
    present: usize,
    missing: usize,
    is_single_key: bool,
}

impl KeyPresence {
    /// Counts the keys. Their shards must be latched.
    fn new(
        executor: &Executor,
        client: &Client,
        command: &Command,
        args: &Args<'_>,
    ) -> KeyPresence {
        let mut keys = KeyPresence { present: 0, missing: 0, is_single_key: true };
        let mut first: Option<Vec<u8>> = None;
        for (db, command, args) in commands_with_db(executor, client, command, args) {
            keys.count(executor, db, command, &args, &mut first);
        }
        keys
    }

    fn count(
        &mut self,
        executor: &Executor,
        db: u16,
        command: &Command,
        args: &Args<'_>,
        first: &mut Option<Vec<u8>>,
    ) {
        let shards = &executor.server.engine.store.shards;
        for key in command.keys(args).unwrap_or_default() {
            let key = Key::new(args.at(key.index));
            if first.get_or_insert_with(|| key.bytes.to_vec()) != key.bytes {
                self.is_single_key = false;
            }
            let data = shards.data(&executor.held, shards.of_slot(key.slot));
            let found = data.db(db).find(&key);
            let exists = found
                .is_some_and(|entry| entry.expires_at_ms().is_none_or(|at| at > executor.now_ms));
            if exists {
                self.present += 1;
            } else {
                self.missing += 1;
            }
        }
    }
}
