//! The fast path of a *pipelined transaction*, which has arrived completely, from `MULTI` to `EXEC`.
//!
//! Its commands are admitted together and never queued. [`exec`] runs them. Like a window, this path
//! rejects nothing: it leaves all errors and special states to `process`.

use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::{Key, KeyHint};
use tsubame_types::table::hash_bytes;

use super::{ClusterAccess, exec};
use crate::dispatch::admission::Restrictions;
use crate::dispatch::call::{Call, Origin, record_call};
use crate::dispatch::executor::Executor;
use crate::dispatch::reporting::monitor;
use crate::server::Client;
use crate::server::command::{Command, Flags, Run, Stop, WaitReason};
use crate::session::ClientFlags;

/// A command, its arguments, and the slot of its key if it is a single-key command.
type Request<'a> = (&'static Command, Args<'a>, Option<u16>);

/// Returns `true` if a command with this many arguments can be part of a pipelined transaction.
#[inline]
pub fn is_pipelinable(command: &Command, argument_count: usize) -> bool {
    let spec = command.spec;
    let has_route = match spec.run {
        Run::OnShard(_) | Run::Script { .. } => !command.flags.intersects(Flags::PUBSUB),
        Run::Local(_) => spec.publishes() && spec.keys.is_empty(),
        _ => false,
    };
    has_route
        && spec.arity.accepts(argument_count)
        && !command.flags.intersects(Flags::NO_MULTI | Flags::ADMIN)
}

/// Returns `false` if the state of the client or the server rules out a pipelined transaction.
#[inline]
pub fn can_run_pipelined(executor: &Executor, client: &Client) -> bool {
    is_supported(executor, client)
        && Restrictions::fast_pass(executor).is_some_and(|it| it.admits_all(client, Flags::empty()))
}

/// Runs `MULTI`, [pipelinable](is_pipelinable) commands and `EXEC` on a fiber, and appends their
/// replies to `out`. Has had no effect unless it returns `Ok(true)`. After `Ok(false)`, the requests
/// must go through `process`.
pub fn run_pipelined<'a>(
    executor: &mut Executor,
    client: &mut Client,
    mut requests: impl DoubleEndedIterator<Item = Request<'a>> + ExactSizeIterator + Clone,
    out: &mut Vec<u8>,
) -> Result<bool, WaitReason> {
    if executor.transaction.context.check_room().is_err()
        || !is_permitted(executor, client, requests.clone())
        || executor.server.config.database_limits.is_set()
            && executor.find_limited(requests.clone().map(|it| (client.db, it.0))).is_some()
    {
        return Ok(false);
    }
    let (Some(multi), Some(exec)) = (requests.next(), requests.next_back()) else {
        return Ok(false);
    };
    let (start, offset_before) = (executor.ticks(), executor.log.write_offset);
    executor.refresh_clock(start);
    let flags = load_keys(executor, client, requests.clone());
    let has_script = requests.clone().any(|it| matches!(it.0.spec.run, Run::Script { .. }));
    // A long transaction should not lose its work, or its position in the lock table. Only admission
    // prepares the limits of databases for a script.
    if has_script
        && (client.was_long == Some(true) || executor.server.config.database_limits.is_set())
    {
        return Ok(false);
    }
    executor.begin_key_section().map_err(|_| WaitReason::Latch)?;
    let checked_flags = if has_script { flags | Flags::WRITE | Flags::DENYOOM } else { flags };
    if !is_admitted(executor, client, checked_flags) {
        executor.end_section();
        return Ok(false);
    }
    let (multi_start, mut reply) = (out.len(), Reply::new(out, client.resp));
    reply.ok();
    (0..requests.len()).for_each(|_| reply.raw(b"+QUEUED\r\n"));
    client.set_last_command(Some(exec.0));

    let (reply_start, command_count, mut next_key) = (out.len(), client.commands, 0);
    let commands = requests.map(move |(command, args, slot)| {
        let first_key = next_key;
        next_key += slot.map_or_else(|| command.keys(&args).map_or(0, |it| it.len() as u32), |_| 1);
        (command, args, (!has_script).then_some(first_key))
    });
    let will_write = flags.intersects(Flags::WRITE);
    let run =
        &mut |call: &mut Call<'_>| exec::run_unless_modified(call, commands.clone(), will_write);
    let call = &mut Call::new(executor, client, exec.0, &exec.1, out, Origin::Client);
    let result = if !has_script {
        call.executor.transaction.forbid_restart();
        run(call).expect("a transaction that has all its keys and no cold values does not stop");
        Ok(())
    } else if call.server().sharding().is_none() {
        call.run_attempt(run)
    } else if call.is_cluster_writable() {
        call.executor.transaction.attempt.cluster_access = ClusterAccess::Write;
        call.run_attempt(run)
    } else {
        Err(Stop::Retry)
    };
    call.executor.end_section();
    if result.is_err() {
        // It has been rolled back. The general path restarts it as often as necessary.
        executor.drop_reply(out, multi_start);
        executor.stats.transaction_retries.add(1);
        client.commands = command_count;
        executor.transaction.reset();
        executor.effects.locks.reset();
        return Ok(false);
    }
    record_call(call.executor, &call.client.info, multi.0, &multi.1, (0, "+OK\r\n".len()));
    call.client.commands += 1;
    call.finish(Ok(()), start, reply_start).expect("the call has succeeded");
    monitor::feed(call);
    client.was_long = Some(executor.transaction.has_suspended());
    if executor.log.write_offset != offset_before {
        client.write_offset = executor.log.write_offset;
    }
    if executor.transaction.must_finish() {
        let offset = executor.offset_to_acknowledge(offset_before);
        executor.hold_replies_until(offset);
    }
    executor.transaction.reset();
    executor.effects.locks.reset();
    executor.flush_acl_log();
    Ok(true)
}

fn is_permitted<'a>(
    executor: &Executor,
    client: &Client,
    mut requests: impl Iterator<Item = Request<'a>>,
) -> bool {
    let Some(account) = client.user.as_ref().filter(|it| !it.is_deleted()) else { return false };
    client.is_unrestricted() || {
        let user = account.user().clone();
        requests.all(|(command, args, _)| {
            executor.server.check_permission(&user, client.db, command, &args, []).is_ok()
        })
    }
}

/// Makes the keys of the commands and then the watched keys the current keys. Returns the union of
/// the commands' flags.
fn load_keys<'a>(
    Executor { keys, .. }: &mut Executor,
    client: &Client,
    commands: impl Iterator<Item = Request<'a>>,
) -> Flags {
    let mut flags = Flags::empty();
    keys.clear();
    for (command, args, slot) in commands {
        flags |= command.flags;
        if let Some((bytes, slot)) = command.single_key(args.len()).map(|at| args.at(at)).zip(slot)
        {
            keys.push(KeyHint::new(&Key { bytes, hash: hash_bytes(bytes), slot }));
        } else {
            keys.extend(command.key_names(args).map(|key| KeyHint::new(&key)));
        }
    }
    keys.extend(client.watched.iter().map(|it| KeyHint::new(&Key::new(&it.key))));
    flags
}

/// Returns `false` in the states that only the general path implements for a transaction.
#[inline]
fn is_supported(executor: &Executor, client: &Client) -> bool {
    let store = executor.store();
    !client.flags.intersects(ClientFlags::CAPA_REDIRECT)
        && !store.is_tiered()
        && !store.lock_table.has_owners()
        && !store.lock_table.has_waiters()
        && !executor.has_slot_stats()
}

/// Returns `true` if commands with these flags may certainly run on the current keys, which are
/// latched.
fn is_admitted(executor: &Executor, client: &Client, flags: Flags) -> bool {
    let Executor { server, keys, .. } = executor;
    let Some(pass) = Restrictions::fast_pass(executor) else { return false };
    let slot = keys.first().map_or(0, |key| key.slot);
    let has_one_slot = || !keys.is_empty() && keys.iter().all(|key| key.slot == slot);
    is_supported(executor, client)
        && pass.admits_all(client, flags)
        && (!server.is_cluster() || has_one_slot())
        && pass.count_served(server, std::iter::once((flags, slot))) == 1
}
