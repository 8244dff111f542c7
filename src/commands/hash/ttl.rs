//! Commands that read or remove the expiry of hash fields: HTTL, HPTTL, HEXPIRETIME, HPEXPIRETIME
//! and HPERSIST.

use tsubame_base::Identity;
use tsubame_base::protocol::Args;
use tsubame_types::hash::Hash;

use super::{FieldChanges, fields};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static HTTL: CommandSpec = CommandSpec {
    name: "httl",
    summary: "Returns the remaining time to live of hash fields in seconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(httl),
    ..CommandSpec::DEFAULT
};

static HPTTL: CommandSpec = CommandSpec {
    name: "hpttl",
    summary: "Returns the remaining time to live of hash fields in milliseconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hpttl),
    ..CommandSpec::DEFAULT
};

static HEXPIRETIME: CommandSpec = CommandSpec {
    name: "hexpiretime",
    summary: "Returns the expiry of hash fields as a Unix time in seconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hexpiretime),
    ..CommandSpec::DEFAULT
};

static HPEXPIRETIME: CommandSpec = CommandSpec {
    name: "hpexpiretime",
    summary: "Returns the expiry of hash fields as a Unix time in milliseconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hpexpiretime),
    ..CommandSpec::DEFAULT
};

static HPERSIST: CommandSpec = CommandSpec {
    name: "hpersist",
    summary: "Removes the expiry of hash fields.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hpersist),
    ..CommandSpec::DEFAULT
};

fn httl(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let identity = cx.identity();
    reply_expiries(cx, args, |at, now_ms| rounded_seconds(identity, at.saturating_sub(now_ms)))
}

fn hpttl(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_expiries(cx, args, u64::saturating_sub)
}

fn hexpiretime(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let identity = cx.identity();
    reply_expiries(cx, args, |at, _| rounded_seconds(identity, at))
}

fn hpexpiretime(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_expiries(cx, args, |at, _| at)
}

/// Redis rounds up, and Valkey to the nearest second.
fn rounded_seconds(identity: Identity, millis: u64) -> u64 {
    (millis + identity.select(999, 500)) / 1000
}

const MISSING: i64 = -2;
const NO_EXPIRY: i64 = -1;

/// Replies with `convert(expires_at_ms, now_ms)` for each field that has an expiry, and a negative
/// code for the others.
fn reply_expiries(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    convert: impl Fn(u64, u64) -> u64,
) -> CommandResult {
    let names = fields::parse_without_options(cx, args, || CommandError::Syntax)?;
    let (key, now_ms, expiry_cutoff_ms) =
        (cx.ks.key(args.at(1)), cx.ks.now_ms, cx.ks.expiry_cutoff_ms());
    let hash = cx.ks.read::<Hash>(&key)?;
    cx.reply.array(names.len());
    for name in names.iter() {
        let field = hash.and_then(|hash| hash.get_with_expiry(name, expiry_cutoff_ms));
        cx.reply.int(match field {
            None => MISSING,
            Some((_, None)) => NO_EXPIRY,
            Some((_, Some(at))) => convert(at, now_ms) as i64,
        });
    }
    Ok(())
}

fn hpersist(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let names = fields::parse_without_options(cx, args, fields::numfields_error)?;
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let mut subkeys = cx.ks.subkeys();
    let mut hash = cx.ks.write::<Hash>(&key)?;
    cx.reply.array(names.len());
    let mut changes = hash.as_deref().map(FieldChanges::start).unwrap_or_default();
    for name in names.iter() {
        let old =
            hash.as_deref_mut().and_then(|hash| hash.set_expiry(name, None, expiry_cutoff_ms));
        if matches!(old, Some(Some(_))) {
            changes.count += 1;
            subkeys.push(name);
        }
        cx.reply.int(match old {
            None => MISSING,
            Some(None) => NO_EXPIRY,
            Some(Some(_)) => 1,
        });
    }
    hash.as_deref().inspect(|hash| changes.finish(hash));
    if changes.count > 0 {
        super::notify_changes(cx, &key, ("hpersist", subkeys), changes);
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&HEXPIRETIME, &HPERSIST, &HPEXPIRETIME, &HPTTL, &HTTL];
