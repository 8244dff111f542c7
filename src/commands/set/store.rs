//! Set operations that store their result: SINTERSTORE, SUNIONSTORE and SDIFFSTORE.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent, Obj};
use tsubame_types::listpack::{Listpack, Value};
use tsubame_types::set::{LiveSet, Set, SetLimits};

use super::algebra::{self, SourceKeys};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run,
};

static SINTERSTORE: CommandSpec = CommandSpec {
    name: "sinterstore",
    summary: "Writes the intersection of sets to a destination key.",
    since: "1.0.0",
    complexity: "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::SET,
    keys: &[
        KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE)),
        KeySpec::range(2, -1, 1).read_only(),
    ],
    args: &[Arg::key("destination"), Arg::key("key").key_spec(1).multiple()],
    run: Run::OnShard(sinterstore),
    ..CommandSpec::DEFAULT
};

static SUNIONSTORE: CommandSpec = CommandSpec {
    name: "sunionstore",
    summary: "Writes the union of sets to a destination key.",
    since: "1.0.0",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::SET,
    keys: &[
        KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE)),
        KeySpec::range(2, -1, 1).read_only(),
    ],
    args: &[Arg::key("destination"), Arg::key("key").key_spec(1).multiple()],
    run: Run::OnShard(sunionstore),
    ..CommandSpec::DEFAULT
};

static SDIFFSTORE: CommandSpec = CommandSpec {
    name: "sdiffstore",
    summary: "Writes the difference of sets to a destination key.",
    since: "1.0.0",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::SET,
    keys: &[
        KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE)),
        KeySpec::range(2, -1, 1).read_only(),
    ],
    args: &[Arg::key("destination"), Arg::key("key").key_spec(1).multiple()],
    run: Run::OnShard(sdiffstore),
    ..CommandSpec::DEFAULT
};

fn sinterstore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (keys, limits) = (SourceKeys::new(cx, args.from(2).iter()), super::limits(cx));
    let operands = keys.operands(&cx.ks)?;
    offload_if_expensive(algebra::intersection_steps(&operands), cx.can_offload)?;
    let smallest = operands.iter().flatten().map(|set| set.stored()).min_by_key(|set| set.len());
    let mut result = match smallest {
        Some(Set::Intset(_)) => Set::new(),
        _ => Set::Listpack(Listpack::new()),
    };
    let volatile = volatile_sets(&operands);
    algebra::visit_intersection(&operands, |member| {
        add_with_earliest_expiry(&mut result, member, &volatile, &limits);
        true
    });
    result.try_convert_to_intset(&limits);
    super::expire_sources(cx, &keys.0)?;
    store_result(cx, args.at(1), result, KeyEvent::Sinterstore)
}

fn sunionstore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (keys, limits) = (SourceKeys::new(cx, args.from(2).iter()), super::limits(cx));
    let operands = keys.operands(&cx.ks)?;
    offload_if_expensive(algebra::union_steps(&operands), cx.can_offload)?;
    let result = algebra::build_union(&operands, &limits);
    super::expire_sources(cx, &keys.0)?;
    store_result(cx, args.at(1), result, KeyEvent::Sunionstore)
}

fn sdiffstore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (keys, limits) = (SourceKeys::new(cx, args.from(2).iter()), super::limits(cx));
    let operands = keys.operands(&cx.ks)?;
    offload_if_expensive(algebra::difference_steps(&operands), cx.can_offload)?;
    let mut result = Set::new();
    let volatile = volatile_sets(&operands[..1]);
    algebra::visit_difference(&operands, |member| {
        add_with_earliest_expiry(&mut result, member, &volatile, &limits);
        true
    });
    super::expire_sources(cx, &keys.0)?;
    store_result(cx, args.at(1), result, KeyEvent::Sdiffstore)
}

fn volatile_sets<'a>(operands: &[Option<LiveSet<'a>>]) -> Vec<&'a Set> {
    operands.iter().flatten().map(|set| set.stored()).filter(|set| set.is_volatile()).collect()
}

/// Adds a new member, which expires as soon as it does in one of `sources`.
#[inline]
fn add_with_earliest_expiry(
    set: &mut Set,
    member: Value<'_>,
    sources: &[&Set],
    limits: &SetLimits,
) {
    let mut digits = itoa::Buffer::new();
    match sources.iter().filter_map(|it| it.expiry(member.bytes(&mut digits)).flatten()).min() {
        None => set.add_distinct(member, limits),
        expiry => set.put(member.bytes(&mut digits), expiry, limits),
    }
}

/// Stores the result, replacing any existing value. An empty result deletes the key.
fn store_result(cx: &mut Cx<'_>, name: &[u8], result: Set, event: KeyEvent) -> CommandResult {
    let (key, len) = (cx.ks.key(name), result.len());
    if len > 0 {
        cx.ks.set_obj(&key, Obj::Set(result));
        cx.ks.record(&key, Change::new(event, 1));
    } else {
        cx.ks.delete(&key);
    }
    cx.reply.len_int(len);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SDIFFSTORE, &SINTERSTORE, &SUNIONSTORE];
