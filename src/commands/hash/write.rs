//! Commands that set and remove fields: HSET, HMSET, HSETNX, HDEL, HGETDEL.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{KeyEvent, NotifyClass};
use tsubame_types::hash::{Hash, SetOutcome, Ttl};

use super::FieldChanges;
use super::read::bulk_or_null;
use crate::commands::element_ttl::{syntax, without_expired};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static HSET: CommandSpec = CommandSpec {
    name: "hset",
    summary: "Sets hash fields, creating the hash if needed.",
    since: "2.0.0",
    complexity: "O(1) for each field/value pair added, so O(N) to add N field/value pairs when the command is called with multiple field/value pairs.",
    group: Group::Hash,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
    ],
    history: &[("4.0.0", "Accepts multiple field-value pairs.")],
    run: Run::OnShard(hset),
    ..CommandSpec::DEFAULT
};

static HMSET: CommandSpec = CommandSpec {
    name: "hmset",
    summary: "Sets hash fields. Like HSET, but replies with OK.",
    since: "2.0.0",
    complexity: "O(N) where N is the number of fields being set.",
    group: Group::Hash,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
    ],
    run: Run::OnShard(hmset),
    ..CommandSpec::DEFAULT
};

static HSETNX: CommandSpec = CommandSpec {
    name: "hsetnx",
    summary: "Sets a hash field unless it exists.",
    since: "2.0.0",
    complexity: "O(1)",
    group: Group::Hash,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("field"), Arg::string("value")],
    run: Run::OnShard(hsetnx),
    ..CommandSpec::DEFAULT
};

static HDEL: CommandSpec = CommandSpec {
    name: "hdel",
    summary: "Deletes hash fields. Deletes the key if no fields remain.",
    since: "2.0.0",
    complexity: "O(N) where N is the number of fields to be removed.",
    group: Group::Hash,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("field").multiple()],
    history: &[("2.4.0", "Accepts multiple fields.")],
    run: Run::OnShard(hdel),
    ..CommandSpec::DEFAULT
};

static HGETDEL: CommandSpec = CommandSpec {
    name: "hgetdel",
    summary: "Deletes hash fields and returns their values.",
    since: "9.1.0",
    complexity: "O(N) where N is the number of fields to be retrieved and deleted.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hgetdel),
    ..CommandSpec::DEFAULT
};

fn hset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let created = set_pairs(cx, args)?;
    cx.reply.len_int(created);
    Ok(())
}

fn hmset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    set_pairs(cx, args)?;
    cx.reply.ok();
    Ok(())
}

/// Sets the fields of HSET and returns how many are new.
fn set_pairs(cx: &mut Cx<'_>, args: &Args<'_>) -> Result<usize, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity(cx.spec.name.to_owned()));
    }
    let (key, pairs) = (cx.ks.key(args.at(1)), args.from(2));
    let (limits, expiry_cutoff_ms) = (super::limits(cx), cx.ks.expiry_cutoff_ms());
    let hash = cx.ks.write_or_create::<Hash>(&key)?;
    let longest = pairs.iter().map(<[u8]>::len).max().unwrap_or(0);
    hash.convert_for_size_hint(pairs.len() / 2, longest, &limits);
    let mut changes = FieldChanges { count: pairs.len() / 2, ..FieldChanges::start(hash) };
    let mut created = 0;
    for index in (0..pairs.len()).step_by(2) {
        let (name, value) = (pairs.at(index), pairs.at(index + 1));
        let stored = hash.set(name, value, Ttl::Clear, &limits, expiry_cutoff_ms);
        changes.has_expired |= stored == SetOutcome::ReplacedExpired;
        created += usize::from(stored.is_new());
    }
    changes.finish(hash);
    let subkeys = super::subkeys_of(cx, &key, pairs.iter().step_by(2));
    super::notify_changes(cx, &key, (KeyEvent::Hset, subkeys), changes);
    Ok(created)
}

fn hsetnx(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, name, value) = (cx.ks.key(args.at(1)), args.at(2), args.at(3));
    let (limits, expiry_cutoff_ms) = (super::limits(cx), cx.ks.expiry_cutoff_ms());
    let hash = cx.ks.write_or_create::<Hash>(&key)?;
    if hash.contains(name, expiry_cutoff_ms) {
        cx.reply.int(0);
        return Ok(());
    }
    let mut changes = FieldChanges { count: 1, ..FieldChanges::start(hash) };
    let stored = hash.set(name, value, Ttl::Clear, &limits, expiry_cutoff_ms);
    changes.has_expired = stored == SetOutcome::ReplacedExpired;
    changes.finish(hash);
    let subkeys = super::subkeys_of(cx, &key, [name]);
    super::notify_changes(cx, &key, (KeyEvent::Hset, subkeys), changes);
    if changes.was_volatile {
        // A replica may still have the expired field, which would make HSETNX fail there.
        cx.ks.propagate_as(|cmd| cmd.arg("HSET").args(args.from(1).iter()));
    }
    cx.reply.int(1);
    Ok(())
}

fn hdel(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let mut subkeys = cx.ks.subkeys(&key, NotifyClass::HASH);
    let Some(hash) = cx.ks.write::<Hash>(&key)? else {
        cx.reply.int(0);
        return Ok(());
    };
    let mut changes = FieldChanges::start(hash);
    changes.count = args
        .from(2)
        .iter()
        .filter(|name| hash.remove(name, expiry_cutoff_ms))
        .inspect(|name| subkeys.push(name))
        .count();
    changes.finish(hash);
    if changes.count > 0 {
        let live = without_expired(hash, &args.from(2), expiry_cutoff_ms);
        super::notify_changes(cx, &key, (KeyEvent::Hdel, subkeys), changes);
        if let Some(live) = live {
            cx.ks.propagate_as(|cmd| cmd.arg("HDEL").arg(key.bytes).args(live));
        }
    }
    cx.reply.len_int(changes.count);
    Ok(())
}

fn hgetdel(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let names = syntax::parse_without_options::<Hash>(cx, args, syntax::numfields_error)?;
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let mut subkeys = cx.ks.subkeys(&key, NotifyClass::HASH);
    let (is_logged, mut deleted) = (cx.ks.is_logged(), Vec::new());
    let mut hash = cx.ks.write::<Hash>(&key)?;
    cx.reply.array(names.len());
    let mut changes = hash.as_deref().map(FieldChanges::start).unwrap_or_default();
    for name in names.iter() {
        let value = hash.as_deref().and_then(|hash| hash.get(name, expiry_cutoff_ms));
        bulk_or_null(&mut cx.reply, value);
        if hash.as_deref_mut().is_some_and(|hash| hash.remove(name, expiry_cutoff_ms)) {
            changes.count += 1;
            subkeys.push(name);
            deleted.extend(is_logged.then_some(name));
        }
    }
    hash.as_deref().inspect(|hash| changes.finish(hash));
    if changes.count > 0 {
        super::notify_changes(cx, &key, (KeyEvent::Hdel, subkeys), changes);
        cx.ks.propagate_as(|cmd| cmd.arg("HDEL").arg(key.bytes).args(deleted));
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&HDEL, &HGETDEL, &HMSET, &HSET, &HSETNX];
