//! Blocking list commands: BLPOP, BRPOP, BLMPOP, BLMOVE and BRPOPLPUSH.
//!
//! Each behaves like its non-blocking variant if there is an element to pop. Otherwise the client
//! blocks, and the whole command is executed again when one of the keys receives a list.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{BlockedKind, ObjType};
use tsubame_types::list::End;

use super::move_one::move_element;
use super::parse_end;
use super::pop::{MultiPopArgs, pop_many, pop_one};
use crate::commands::timeout::parse_timeout_secs;
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run,
    TimeoutReply,
};

static BLMOVE: CommandSpec = CommandSpec {
    name: "blmove",
    summary: "Moves an element from one list to another, blocking while the source is empty.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::List,
    arity: Arity::Exactly(6),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::BLOCKING),
    acl: Acl::LIST,
    keys: &[
        KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE)),
        KeySpec::at(2).with(KeyFlags::RW.union(KeyFlags::INSERT)),
    ],
    args: &[
        Arg::key("source"),
        Arg::key("destination").key_spec(1),
        Arg::one_of(
            "wherefrom",
            &[Arg::pure_token("left", "LEFT"), Arg::pure_token("right", "RIGHT")],
        ),
        Arg::one_of(
            "whereto",
            &[Arg::pure_token("left", "LEFT"), Arg::pure_token("right", "RIGHT")],
        ),
        Arg::double("timeout"),
    ],
    run: Run::OnShard(blmove),
    ..CommandSpec::DEFAULT
};

static BLMPOP: CommandSpec = CommandSpec {
    name: "blmpop",
    summary: "Pops elements from the first non-empty list, blocking while all are empty.",
    since: "7.0.0",
    complexity: "O(N+M) where N is the number of provided keys and M is the number of elements returned.",
    group: Group::List,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::BLOCKING),
    acl: Acl::LIST,
    keys: &[KeySpec::counted(2).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[
        Arg::double("timeout"),
        Arg::integer("numkeys"),
        Arg::key("key").multiple(),
        Arg::one_of("where", &[Arg::pure_token("left", "LEFT"), Arg::pure_token("right", "RIGHT")]),
        Arg::integer("count").token("COUNT").optional(),
    ],
    run: Run::OnShard(blmpop),
    ..CommandSpec::DEFAULT
};

static BLPOP: CommandSpec = CommandSpec {
    name: "blpop",
    summary: "Pops the head of the first non-empty list, blocking while all are empty.",
    since: "2.0.0",
    complexity: "O(N) where N is the number of provided keys.",
    group: Group::List,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::BLOCKING),
    acl: Acl::LIST,
    keys: &[
        KeySpec::range(1, -2, 1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))
    ],
    args: &[Arg::key("key").multiple(), Arg::double("timeout")],
    history: &[("6.0.0", "`timeout` may be fractional.")],
    run: Run::OnShard(blpop),
    ..CommandSpec::DEFAULT
};

static BRPOP: CommandSpec = CommandSpec {
    name: "brpop",
    summary: "Pops the tail of the first non-empty list, blocking while all are empty.",
    since: "2.0.0",
    complexity: "O(N) where N is the number of provided keys.",
    group: Group::List,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::BLOCKING),
    acl: Acl::LIST,
    keys: &[
        KeySpec::range(1, -2, 1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))
    ],
    args: &[Arg::key("key").multiple(), Arg::double("timeout")],
    history: &[("6.0.0", "`timeout` may be fractional.")],
    run: Run::OnShard(brpop),
    ..CommandSpec::DEFAULT
};

static BRPOPLPUSH: CommandSpec = CommandSpec {
    name: "brpoplpush",
    summary: "Moves the tail of one list to the head of another, blocking while the source is empty.",
    since: "2.2.0",
    complexity: "O(1)",
    group: Group::List,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::BLOCKING),
    acl: Acl::LIST,
    keys: &[
        KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE)),
        KeySpec::at(2).with(KeyFlags::RW.union(KeyFlags::INSERT)),
    ],
    args: &[Arg::key("source"), Arg::key("destination").key_spec(1), Arg::double("timeout")],
    history: &[("6.0.0", "`timeout` may be fractional.")],
    run: Run::OnShard(brpoplpush),
    ..CommandSpec::DEFAULT
};

fn blpop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    blocking_pop(cx, args, End::Head)
}

fn brpop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    blocking_pop(cx, args, End::Tail)
}

fn blocking_pop(cx: &mut Cx<'_>, args: &Args<'_>, end: End) -> CommandResult {
    let last = args.len() - 1;
    let deadline_ms = parse_timeout_secs(cx, args.at(last))?;
    let keys = args.first(last).from(1);
    for key_name in keys.iter() {
        if pop_one(cx, key_name, end, true)? {
            return Ok(());
        }
    }
    cx.block(keys.iter(), BlockedKind::List, deadline_ms, TimeoutReply::NullArray);
    Ok(())
}

fn blmpop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let pop = MultiPopArgs::parse(args, 2)?;
    let deadline_ms = parse_timeout_secs(cx, args.at(1))?;
    for key_name in pop.keys.iter() {
        if pop_many(cx, key_name, pop.end, pop.count, true)? {
            return Ok(());
        }
    }
    cx.block(pop.keys.iter(), BlockedKind::List, deadline_ms, TimeoutReply::NullArray);
    Ok(())
}

fn blmove(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (from, to) = (parse_end(args, 3)?, parse_end(args, 4)?);
    blocking_move(cx, args, from, to, 5)
}

fn brpoplpush(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    blocking_move(cx, args, End::Tail, End::Head, 3)
}

fn blocking_move(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    from: End,
    to: End,
    timeout_at: usize,
) -> CommandResult {
    let deadline_ms = parse_timeout_secs(cx, args.at(timeout_at))?;
    let source = cx.ks.key(args.at(1));
    if cx.ks.peek(&source).is_some_and(|found| found.kind() == ObjType::List) {
        // Valkey counts two accesses of the source for a blocking move.
        cx.ks.touch(&source);
    }
    if move_element(cx, args.at(1), args.at(2), from, to)? {
        let name = if timeout_at == 3 { "RPOPLPUSH" } else { "LMOVE" };
        let rest = args.first(timeout_at).from(1);
        cx.ks.propagate_as(|cmd| cmd.arg(name).args(rest.iter()));
    } else if cx.can_block {
        cx.block([args.at(1)], BlockedKind::List, deadline_ms, TimeoutReply::NullArray);
    } else {
        // Unlike the other blocking commands, a move that cannot block replies with null, not with
        // the null array of a timeout.
        cx.reply.null();
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BLMOVE, &BLMPOP, &BLPOP, &BRPOP, &BRPOPLPUSH];
