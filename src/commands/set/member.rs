//! Basic set commands: SADD, SREM, SMOVE, SCARD, SISMEMBER, SMISMEMBER and SMEMBERS.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, Key, KeyEvent, Keyspace, ObjType, WrongType};
use tsubame_types::set::Set;

use crate::commands::cost::offload_if_expensive;
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, ReadsValues,
    Run, When,
};

static SADD: CommandSpec = CommandSpec {
    name: "sadd",
    summary: "Adds members to a set, creating the set if needed.",
    since: "1.0.0",
    complexity: "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::SET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("member").multiple()],
    history: &[("2.4.0", "Accepts multiple members.")],
    run: Run::OnShard(sadd),
    ..CommandSpec::DEFAULT
};

static SREM: CommandSpec = CommandSpec {
    name: "srem",
    summary: "Removes members from a set. Deletes the key if no members remain.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of members to be removed.",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::SET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("member").multiple()],
    history: &[("2.4.0", "Accepts multiple members.")],
    run: Run::OnShard(srem),
    ..CommandSpec::DEFAULT
};

static SCARD: CommandSpec = CommandSpec {
    name: "scard",
    summary: "Returns the member count of a set.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Set,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::SET,
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    reads_values: ReadsValues::Size,
    run: Run::OnShard(scard),
    ..CommandSpec::DEFAULT
};

static SISMEMBER: CommandSpec = CommandSpec {
    name: "sismember",
    summary: "Checks whether a set contains a member.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Set,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::SET,
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[Arg::key("key"), Arg::string("member")],
    exceeds_arity: When::If(|args| args.len() == 4 && args.is(3, "xx")),
    run: Run::OnShard(sismember),
    ..CommandSpec::DEFAULT
};

static SMISMEMBER: CommandSpec = CommandSpec {
    name: "smismember",
    summary: "Checks whether a set contains each of the given members.",
    since: "6.2.0",
    complexity: "O(N) where N is the number of elements being checked for membership",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::SET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::string("member").multiple()],
    run: Run::OnShard(smismember),
    ..CommandSpec::DEFAULT
};

static SMEMBERS: CommandSpec = CommandSpec {
    name: "smembers",
    summary: "Returns every member of a set.",
    since: "1.0.0",
    complexity: "O(N) where N is the set cardinality.",
    group: Group::Set,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(smembers),
    ..CommandSpec::DEFAULT
};

static SMOVE: CommandSpec = CommandSpec {
    name: "smove",
    summary: "Moves a member from one set to another.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Set,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::SET,
    keys: &[
        KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE)),
        KeySpec::at(2).with(KeyFlags::RW.union(KeyFlags::INSERT)),
    ],
    args: &[Arg::key("source"), Arg::key("destination").key_spec(1), Arg::string("member")],
    run: Run::OnShard(smove),
    ..CommandSpec::DEFAULT
};

fn sadd(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, limits) = (cx.ks.key(args.at(1)), super::limits(cx));
    let mut set = cx.ks.write_or_create::<Set>(&key)?;
    if set.is_volatile() {
        cx.ks.expire_members(&key, args.from(2).iter());
        set = cx.ks.write_or_create_no_touch::<Set>(&key)?;
    }
    set.convert_for_size_hint(args.at(2), args.len() - 2, &limits);
    let added = args.from(2).iter().filter(|member| set.add(member, &limits)).count();
    if added > 0 {
        cx.ks.record(&key, Change::new(KeyEvent::Sadd, added));
    }
    cx.reply.len_int(added);
    Ok(())
}

fn srem(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let removed = remove_members(&mut cx.ks, &key, &args.from(2))?;
    cx.reply.len_int(removed);
    Ok(())
}

/// Removes members, reports the change, and returns their number.
#[inline]
fn remove_members(
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    names: &Args<'_>,
) -> Result<usize, WrongType> {
    let mut set = ks.write::<Set>(key)?;
    let was_volatile = set.as_deref().is_some_and(Set::is_volatile);
    if was_volatile {
        ks.expire_members(key, names.iter());
        set = ks.write_no_touch::<Set>(key)?;
    }
    let Some(set) = set else { return Ok(0) };
    let removed = names.iter().filter(|member| set.remove(member)).count();
    let is_empty = set.is_empty();
    if was_volatile && !set.is_volatile() {
        ks.clear_field_expiry(key);
    }
    if removed > 0 {
        ks.record(key, Change::elements(KeyEvent::Srem, removed, is_empty));
    }
    Ok(removed)
}

fn scard(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let count = |set: &Set| set.live(expiry_cutoff_ms).count();
    let len = cx.ks.read_len(&key, ObjType::Set, |found| found.typed().map(count))?;
    cx.reply.len_int(len);
    Ok(())
}

fn sismember(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let found = super::read(&mut cx.ks, &key)?.map(|set| set.contains(args.at(2)));
    // `XX` distinguishes a missing key.
    cx.reply.int(found.map_or_else(|| -i64::from(args.len() == 4), i64::from));
    Ok(())
}

fn smismember(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let set = super::read(&mut cx.ks, &key)?;
    cx.reply.array(args.len() - 2);
    for member in args.from(2).iter() {
        cx.reply.int(i64::from(set.is_some_and(|set| set.contains(member))));
    }
    Ok(())
}

fn smembers(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let Some(set) = super::read(&mut cx.ks, &key)? else {
        cx.reply.set(0);
        return Ok(());
    };
    offload_if_expensive(set.len_max(), cx.can_offload)?;
    cx.reply.set(set.count());
    let mut digits = itoa::Buffer::new();
    set.iter().for_each(|member| cx.reply.bulk(member.bytes(&mut digits)));
    Ok(())
}

fn smove(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (source, target, member) = (cx.ks.key(args.at(1)), cx.ks.key(args.at(2)), args.at(3));
    let (limits, cutoff_ms) = (super::limits(cx), cx.ks.expiry_cutoff_ms());
    // A missing source yields 0, even if the destination has the wrong type.
    cx.ks.touch(&target);
    let Some(set) = cx.ks.write::<Set>(&source)? else {
        cx.reply.int(0);
        return Ok(());
    };
    let found = set.live(cutoff_ms).expiry(member);
    let is_target_volatile =
        cx.ks.write_no_touch::<Set>(&target)?.is_some_and(|it| it.is_volatile());
    let Some(expiry) = found.filter(|_| source.bytes != target.bytes) else {
        cx.reply.int(i64::from(found.is_some()));
        return Ok(());
    };
    if is_target_volatile {
        cx.ks.expire_members(&target, args.from(3).iter());
    }
    cx.ks.without_touch(|ks| remove_members(ks, &source, &args.from(3)))?;
    let set = cx.ks.write_or_create_no_touch::<Set>(&target)?;
    set.convert_for_size_hint(member, 1, &limits);
    // A member that the destination already has keeps its own TTL, as with SADD.
    if set.add(member, &limits) {
        if let Some(at) = expiry {
            set.put(member, expiry, &limits);
            cx.ks.record_member_expiry(&target, at);
        }
        cx.ks.record(&target, Change::new(KeyEvent::Sadd, 1));
    }
    cx.reply.int(1);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&SADD, &SCARD, &SISMEMBER, &SMEMBERS, &SMISMEMBER, &SMOVE, &SREM];
