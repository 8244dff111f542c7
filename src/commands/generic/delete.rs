//! DEL, UNLINK, EXISTS, TOUCH, TYPE.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{ExpiryPolicy, KeyRef};

use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, ReadsValues,
    Run,
};

static DEL: CommandSpec = CommandSpec {
    name: "del",
    summary: "Deletes the given keys.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of keys that will be removed. When a key to remove holds a value other than a string, the individual complexity for this key is O(M) where M is the number of elements in the list, set, sorted set or hash. Removing a single key that holds a string value is O(1).",
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE,
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::range(1, -1, 1).with(KeyFlags::RM.union(KeyFlags::DELETE))],
    args: &[Arg::key("key").multiple()],
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(del),
    ..CommandSpec::DEFAULT
};

static UNLINK: CommandSpec = CommandSpec {
    name: "unlink",
    summary: "Deletes the given keys and frees large values in the background.",
    since: "4.0.0",
    complexity: "O(1) for each key removed regardless of its size. Then the command does O(N) work in a different thread in order to reclaim memory, where N is the number of allocations the deleted objects where composed of.",
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::range(1, -1, 1).with(KeyFlags::RM.union(KeyFlags::DELETE))],
    args: &[Arg::key("key").multiple()],
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(del),
    ..CommandSpec::DEFAULT
};

static EXISTS: CommandSpec = CommandSpec {
    name: "exists",
    summary: "Returns how many of the given keys exist.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of keys to check.",
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::range(1, -1, 1).with(KeyFlags::RO)],
    args: &[Arg::key("key").multiple()],
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    history: &[("3.0.3", "Accepts multiple keys.")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(exists),
    ..CommandSpec::DEFAULT
};

static TOUCH: CommandSpec = CommandSpec {
    name: "touch",
    summary: "Updates the access time of the given keys and returns how many exist.",
    since: "3.2.1",
    complexity: "O(N) where N is the number of keys that will be touched.",
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::range(1, -1, 1).with(KeyFlags::RO)],
    args: &[Arg::key("key").multiple()],
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(touch),
    ..CommandSpec::DEFAULT
};

static TYPE: CommandSpec = CommandSpec {
    name: "type",
    summary: "Returns the type of a key's value.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(type_of),
    ..CommandSpec::DEFAULT
};

fn del(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    // DEL must also delete expired keys that the expiry policy retains on access.
    let includes_expired = cx.ks.expiry_policy != ExpiryPolicy::Delete;
    let mut deleted = 0;
    for name in args.from(1).iter() {
        let key = cx.ks.key(name);
        deleted += usize::from((includes_expired || cx.ks.exists(&key)) && cx.ks.delete(&key));
    }
    cx.reply.len_int(deleted);
    Ok(())
}

fn exists(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let mut found = 0;
    for name in args.from(1).iter() {
        let key = cx.ks.key(name);
        found += usize::from(cx.ks.inspect(&key, true).is_some());
    }
    cx.reply.len_int(found);
    Ok(())
}

fn touch(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cx.ks.no_touch = false; // TOUCH ignores CLIENT NO-TOUCH.
    let mut found = 0;
    for name in args.from(1).iter() {
        let key = cx.ks.key(name);
        found += usize::from(cx.ks.read_entry(&key).is_some());
    }
    cx.reply.len_int(found);
    Ok(())
}

fn type_of(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let kind = cx.ks.inspect(&cx.ks.key(args.at(1)), true).map(KeyRef::kind);
    cx.reply.simple(kind.map_or("none", |kind| kind.name()));
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&DEL, &EXISTS, &TOUCH, &TYPE, &UNLINK];
