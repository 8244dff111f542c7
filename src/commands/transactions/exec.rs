//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.

use std::sync::atomic::Ordering;

use tsubame_base::protocol::Args;
use tsubame_base::shard::KeyspaceAccess;
use tsubame_storage::keyspace::Key;

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    ReadsValues, Run, When, exec_conditions,
};
use crate::server::{Multi, WatchedKey};
use crate::session::ClientFlags;

static DISCARD: CommandSpec = CommandSpec {
    name: "discard",
    summary: "Discards the commands queued since MULTI.",
    since: "2.0.0",
    complexity: "O(N), when N is the number of queued commands",
    group: Group::Transactions,
    arity: Arity::Exactly(1),
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::ALLOW_BUSY),
    acl: Acl::TRANSACTION,
    runs_in_multi: true,
    run: Run::Local(discard),
    ..CommandSpec::DEFAULT
};

static EXEC: CommandSpec = CommandSpec {
    name: "exec",
    summary: "Atomically runs the commands queued since MULTI.",
    since: "1.2.0",
    complexity: "Depends on commands in the transaction",
    group: Group::Transactions,
    arity: Arity::Exactly(1),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::SKIP_COMMANDLOG),
    acl: Acl::TRANSACTION,
    runs_in_multi: true,
    exceeds_arity: When::If(exec_conditions::are_present),
    find_keys: Some(exec_conditions::keys),
    reads_values: ReadsValues::If(exec_conditions::read_values),
    run: Run::Exec,
    ..CommandSpec::DEFAULT
};

static MULTI: CommandSpec = CommandSpec {
    name: "multi",
    summary: "Starts queuing commands for a transaction.",
    since: "1.2.0",
    complexity: "O(1)",
    group: Group::Transactions,
    arity: Arity::Exactly(1),
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::NO_MULTI)
        .union(Flags::ALLOW_BUSY),
    acl: Acl::TRANSACTION,
    runs_in_multi: true,
    starts_transaction: true,
    run: Run::Local(multi),
    ..CommandSpec::DEFAULT
};

static UNWATCH: CommandSpec = CommandSpec {
    name: "unwatch",
    summary: "Stops watching all keys.",
    since: "2.2.0",
    complexity: "O(1)",
    group: Group::Transactions,
    arity: Arity::Exactly(1),
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::ALLOW_BUSY),
    acl: Acl::TRANSACTION,
    run: Run::Local(unwatch),
    ..CommandSpec::DEFAULT
};

static WATCH: CommandSpec = CommandSpec {
    name: "watch",
    summary: "Makes the next EXEC fail if any of the keys is modified.",
    since: "2.2.0",
    complexity: "O(1) for every key.",
    group: Group::Transactions,
    arity: Arity::AtLeast(2),
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::NO_MULTI)
        .union(Flags::ALLOW_BUSY),
    acl: Acl::TRANSACTION,
    keys: &[KeySpec::range(1, -1, 1).with(KeyFlags::RO)],
    args: &[Arg::key("key").multiple()],
    runs_in_multi: true,
    reads_values: ReadsValues::Never,
    run: Run::OnShard(watch),
    ..CommandSpec::DEFAULT
};

fn multi(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.client.multi.is_some() {
        return Err(CommandError::err("MULTI calls can not be nested"));
    }
    cx.client.multi = Some(Box::new(Multi { wire_bytes: args.wire_bytes(), ..Multi::default() }));
    cx.client.set_flag(ClientFlags::MULTI, true);
    cx.client.info.multi.store(0, Ordering::Relaxed);
    cx.reply.ok();
    Ok(())
}

fn discard(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    if cx.client.multi.is_none() {
        return Err(CommandError::err("DISCARD without MULTI"));
    }
    cx.client.discard_transaction();
    cx.reply.ok();
    Ok(())
}

fn unwatch(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.client.unwatch_all();
    cx.reply.ok();
    Ok(())
}

fn watch(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.client.multi.is_some() {
        return Err(CommandError::err("WATCH inside MULTI is not allowed"));
    }
    let flag = cx.client.watch_flag();
    let (db, now_ms) = (cx.ks.db, cx.ks.now_ms);
    // `EXEC` fails anyway, and a shard no longer knows that the client watches a changed key.
    let is_dirty = flag.load(Ordering::Relaxed);
    for name in args.from(1).iter().filter(|_| !is_dirty) {
        let key = Key::new(name);
        // WATCH does not wait for a busy script. If that script may have written the key, EXEC
        // fails.
        let has_writers = cx.server.engine.store.lock_table.conflicts_with(KeyspaceAccess::Names);
        let is_latched = cx.ks.is_latched(&key);
        if !is_latched || has_writers && cx.ks.is_locked(key.id()) {
            flag.store(true, Ordering::Relaxed);
        }
        if !is_latched {
            cx.client.watch(WatchedKey { db, key: name.into(), since_ms: now_ms });
            continue;
        }
        let data = cx.ks.shard_for_key_mut(&key);
        let expiry = data.db(db).find(&key).and_then(|entry| entry.expires_at_ms());
        let is_expired = expiry.is_some_and(|expires_at_ms| expires_at_ms <= now_ms);
        // The shard detects a duplicate, which avoids scanning the client's watched keys.
        if data.watchers.add(db, name, flag.clone(), is_expired) {
            cx.client.watch(WatchedKey { db, key: name.into(), since_ms: now_ms });
        }
    }
    cx.client.info.watched.store(cx.client.watched.len() as u32, Ordering::Relaxed);
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&DISCARD, &EXEC, &MULTI, &UNWATCH, &WATCH];
