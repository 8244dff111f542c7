//! Commands that read fields: HGET, HMGET, HGETALL, HKEYS, HVALS, HLEN, HEXISTS, HSTRLEN.

use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::ObjType;
use tsubame_types::hash::Hash;
use tsubame_types::listpack::Value;

use crate::commands::cost::offload_if_expensive;
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, ReadsValues,
    Run,
};

static HGET: CommandSpec = CommandSpec {
    name: "hget",
    summary: "Returns the value of a hash field.",
    since: "2.0.0",
    complexity: "O(1)",
    group: Group::Hash,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::string("field")],
    run: Run::OnShard(hget),
    ..CommandSpec::DEFAULT
};

static HMGET: CommandSpec = CommandSpec {
    name: "hmget",
    summary: "Returns the values of the given hash fields.",
    since: "2.0.0",
    complexity: "O(N) where N is the number of fields being requested.",
    group: Group::Hash,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::string("field").multiple()],
    run: Run::OnShard(hmget),
    ..CommandSpec::DEFAULT
};

static HGETALL: CommandSpec = CommandSpec {
    name: "hgetall",
    summary: "Returns every field and value of a hash.",
    since: "2.0.0",
    complexity: "O(N) where N is the size of the hash.",
    group: Group::Hash,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY,
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(hgetall),
    ..CommandSpec::DEFAULT
};

static HKEYS: CommandSpec = CommandSpec {
    name: "hkeys",
    summary: "Returns the field names of a hash.",
    since: "2.0.0",
    complexity: "O(N) where N is the size of the hash.",
    group: Group::Hash,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY,
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(hkeys),
    ..CommandSpec::DEFAULT
};

static HVALS: CommandSpec = CommandSpec {
    name: "hvals",
    summary: "Returns the values of a hash.",
    since: "2.0.0",
    complexity: "O(N) where N is the size of the hash.",
    group: Group::Hash,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY,
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(hvals),
    ..CommandSpec::DEFAULT
};

static HLEN: CommandSpec = CommandSpec {
    name: "hlen",
    summary: "Returns the field count of a hash.",
    since: "2.0.0",
    complexity: "O(1)",
    group: Group::Hash,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    reads_values: ReadsValues::Size,
    run: Run::OnShard(hlen),
    ..CommandSpec::DEFAULT
};

static HEXISTS: CommandSpec = CommandSpec {
    name: "hexists",
    summary: "Checks whether a hash contains a field.",
    since: "2.0.0",
    complexity: "O(1)",
    group: Group::Hash,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[Arg::key("key"), Arg::string("field")],
    run: Run::OnShard(hexists),
    ..CommandSpec::DEFAULT
};

static HSTRLEN: CommandSpec = CommandSpec {
    name: "hstrlen",
    summary: "Returns the length of a hash field's value.",
    since: "3.2.0",
    complexity: "O(1)",
    group: Group::Hash,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[Arg::key("key"), Arg::string("field")],
    run: Run::OnShard(hstrlen),
    ..CommandSpec::DEFAULT
};

fn hget(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let hash = cx.ks.read_hash(&key)?;
    let value = hash.as_ref().and_then(|hash| hash.get(args.at(2), expiry_cutoff_ms));
    bulk_or_null(&mut cx.reply, value);
    Ok(())
}

fn hmget(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let hash = cx.ks.read_hash(&key)?;
    let hash = hash.as_ref();
    cx.reply.array(args.len() - 2);
    for name in args.from(2).iter() {
        bulk_or_null(&mut cx.reply, hash.and_then(|hash| hash.get(name, expiry_cutoff_ms)));
    }
    Ok(())
}

/// Writes a value as a bulk string, or null if there is none.
pub(in crate::commands) fn bulk_or_null(reply: &mut Reply<'_>, value: Option<Value<'_>>) {
    match value {
        Some(Value::Str(bytes)) => reply.bulk(bytes),
        Some(Value::Int(int)) => reply.bulk_int(int),
        None => reply.null(),
    }
}

fn hgetall(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let Some(hash) = cx.ks.read::<Hash>(&key)? else {
        cx.reply.map(0);
        return Ok(());
    };
    let len = live_len(hash, expiry_cutoff_ms);
    offload_if_expensive(hash.len(), cx.can_offload && len > 0)?;
    cx.reply.map(len);
    for (name, value) in hash.iter(expiry_cutoff_ms).take(len) {
        bulk_or_null(&mut cx.reply, Some(name));
        bulk_or_null(&mut cx.reply, Some(value));
    }
    Ok(())
}

fn hkeys(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_all(cx, args, |(name, _)| name)
}

fn hvals(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_all(cx, args, |(_, value)| value)
}

fn reply_all(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    select: for<'v> fn((Value<'v>, Value<'v>)) -> Value<'v>,
) -> CommandResult {
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let Some(hash) = cx.ks.read::<Hash>(&key)? else {
        cx.reply.array(0);
        return Ok(());
    };
    let len = live_len(hash, expiry_cutoff_ms);
    offload_if_expensive(hash.len(), cx.can_offload && len > 0)?;
    cx.reply.array(len);
    hash.iter(expiry_cutoff_ms)
        .take(len)
        .for_each(|pair| bulk_or_null(&mut cx.reply, Some(select(pair))));
    Ok(())
}

/// Returns the number of unexpired fields.
fn live_len(hash: &Hash, expiry_cutoff_ms: u64) -> usize {
    hash.len() - hash.expired_len(expiry_cutoff_ms)
}

fn hlen(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let len = cx.ks.read_len(&key, ObjType::Hash, |found| found.typed().map(Hash::len))?;
    cx.reply.len_int(len);
    Ok(())
}

fn hexists(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let found =
        cx.ks.read_hash(&key)?.is_some_and(|hash| hash.get(args.at(2), expiry_cutoff_ms).is_some());
    cx.reply.int(i64::from(found));
    Ok(())
}

fn hstrlen(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let hash = cx.ks.read_hash(&key)?;
    let value = hash.as_ref().and_then(|hash| hash.get(args.at(2), expiry_cutoff_ms));
    cx.reply.len_int(value.map_or(0, Value::len));
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&HEXISTS, &HGET, &HGETALL, &HKEYS, &HLEN, &HMGET, &HSTRLEN, &HVALS];
