//! Commands that pop sorted set members: ZPOPMIN, ZPOPMAX, ZMPOP and their blocking variants.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::{BlockedKind, Change, KeyEvent};
use tsubame_types::zset::Zset;

use super::{write_entry, write_member, write_score};
use crate::commands::cost::{STEPS_PER_UPDATE, offload_if_expensive};
use crate::commands::list::{parse_count_option, parse_numkeys};
use crate::commands::timeout::parse_timeout_secs;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, TimeoutReply,
};

static BZMPOP: CommandSpec = CommandSpec {
    name: "bzmpop",
    summary: "Pops members from the first non-empty sorted set, blocking while all are empty.",
    since: "7.0.0",
    complexity: "O(K) + O(M*log(N)) where K is the number of provided keys, N being the number of elements in the sorted set, and M being the number of elements popped.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::BLOCKING),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::counted(2).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[
        Arg::double("timeout"),
        Arg::integer("numkeys"),
        Arg::key("key").multiple(),
        Arg::one_of("where", &[Arg::pure_token("min", "MIN"), Arg::pure_token("max", "MAX")]),
        Arg::integer("count").token("COUNT").optional(),
    ],
    run: Run::OnShard(bzmpop),
    ..CommandSpec::DEFAULT
};

static BZPOPMAX: CommandSpec = CommandSpec {
    name: "bzpopmax",
    summary: "Pops the highest-scoring member of the first non-empty sorted set, blocking while \
        all are empty.",
    since: "5.0.0",
    complexity: "O(log(N)) with N being the number of elements in the sorted set.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::BLOCKING).union(Flags::FAST),
    acl: Acl::SORTEDSET,
    keys: &[
        KeySpec::range(1, -2, 1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))
    ],
    args: &[Arg::key("key").multiple(), Arg::double("timeout")],
    history: &[("6.0.0", "`timeout` may be fractional.")],
    run: Run::OnShard(bzpopmax),
    ..CommandSpec::DEFAULT
};

static BZPOPMIN: CommandSpec = CommandSpec {
    name: "bzpopmin",
    summary: "Pops the lowest-scoring member of the first non-empty sorted set, blocking while \
        all are empty.",
    since: "5.0.0",
    complexity: "O(log(N)) with N being the number of elements in the sorted set.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::BLOCKING).union(Flags::FAST),
    acl: Acl::SORTEDSET,
    keys: &[
        KeySpec::range(1, -2, 1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))
    ],
    args: &[Arg::key("key").multiple(), Arg::double("timeout")],
    history: &[("6.0.0", "`timeout` may be fractional.")],
    run: Run::OnShard(bzpopmin),
    ..CommandSpec::DEFAULT
};

static ZMPOP: CommandSpec = CommandSpec {
    name: "zmpop",
    summary: "Pops the lowest- or highest-scoring members from the first non-empty sorted set.",
    since: "7.0.0",
    complexity: "O(K) + O(M*log(N)) where K is the number of provided keys, N being the number of elements in the sorted set, and M being the number of elements popped.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::counted(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[
        Arg::integer("numkeys"),
        Arg::key("key").multiple(),
        Arg::one_of("where", &[Arg::pure_token("min", "MIN"), Arg::pure_token("max", "MAX")]),
        Arg::integer("count").token("COUNT").optional(),
    ],
    run: Run::OnShard(zmpop),
    ..CommandSpec::DEFAULT
};

static ZPOPMAX: CommandSpec = CommandSpec {
    name: "zpopmax",
    summary: "Pops the highest-scoring members of a sorted set.",
    since: "5.0.0",
    complexity: "O(log(N)*M) with N being the number of elements in the sorted set, and M being the number of elements popped.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::integer("count").optional()],
    run: Run::OnShard(zpopmax),
    ..CommandSpec::DEFAULT
};

static ZPOPMIN: CommandSpec = CommandSpec {
    name: "zpopmin",
    summary: "Pops the lowest-scoring members of a sorted set.",
    since: "5.0.0",
    complexity: "O(log(N)*M) with N being the number of elements in the sorted set, and M being the number of elements popped.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::integer("count").optional()],
    run: Run::OnShard(zpopmin),
    ..CommandSpec::DEFAULT
};

/// The end of the sorted set to pop from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Min,
    Max,
}

/// The format of the reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplyShape {
    /// `ZPOPMIN key`: a flat array of member and score.
    Single,
    /// `ZPOPMIN key count`: the same format as a range with scores.
    Members,
    /// BZPOPMIN: key, member, score.
    KeyAndSingle,
    /// ZMPOP: the key and an array of member-score pairs.
    KeyAndPairs,
}

fn zpopmin(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    pop_command(cx, args, End::Min)
}

fn zpopmax(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    pop_command(cx, args, End::Max)
}

fn pop_command(cx: &mut Cx<'_>, args: &Args<'_>, end: End) -> CommandResult {
    let (count, shape) = match args.len() {
        2 => (1, ReplyShape::Single),
        3 => {
            let count = parse_i64(args.at(2)).and_then(|count| usize::try_from(count).ok());
            (count.ok_or(CommandError::NotPositive)?, ReplyShape::Members)
        }
        _ => return Err(CommandError::Syntax),
    };
    if !pop(cx, args.at(1), end, count, shape)? {
        cx.reply.array(0);
    }
    Ok(())
}

/// Pops up to `count` members and replies with them. Returns `false` if there is nothing to pop.
fn pop(
    cx: &mut Cx<'_>,
    key_name: &[u8],
    end: End,
    count: usize,
    shape: ReplyShape,
) -> Result<bool, CommandError> {
    let key = cx.ks.key(key_name);
    let Some(set) = cx.ks.write::<Zset>(&key)? else { return Ok(false) };
    let len = set.len();
    let count = count.min(len);
    if count == 0 {
        return Ok(false);
    }
    // Blocking commands are never offloaded, because they may be running on behalf of a blocked
    // client.
    offload_if_expensive(
        count * STEPS_PER_UPDATE,
        cx.can_offload && !cx.spec.flags.intersects(Flags::BLOCKING),
    )?;
    let (ranks, entries) = match end {
        End::Min => (0..count, set.iter(0..count)),
        End::Max => (len - count..len, set.iter_rev(len - count..len)),
    };
    let reply = &mut cx.reply;
    match shape {
        ReplyShape::Single => reply.array(2),
        ReplyShape::Members => super::write_members_header(reply, count, true),
        ReplyShape::KeyAndSingle => {
            reply.array(3);
            reply.bulk(key_name);
        }
        ReplyShape::KeyAndPairs => {
            reply.array(2);
            reply.bulk(key_name);
            reply.array(count);
        }
    }
    for (member, score) in entries {
        match shape {
            ReplyShape::Members => write_entry(reply, (member, score), true),
            ReplyShape::Single | ReplyShape::KeyAndSingle | ReplyShape::KeyAndPairs => {
                if shape == ReplyShape::KeyAndPairs {
                    reply.array(2);
                }
                write_member(reply, member);
                write_score(reply, score);
            }
        }
    }
    set.remove_ranks(ranks);
    let (event, name) = match end {
        End::Min => (KeyEvent::Zpopmin, "ZPOPMIN"),
        End::Max => (KeyEvent::Zpopmax, "ZPOPMAX"),
    };
    cx.ks.record(&key, Change::elements(event, count, count == len));
    if cx.spec.flags.intersects(Flags::BLOCKING) {
        // Valkey counts two accesses for a blocking pop.
        cx.ks.touch(&key);
    }
    match shape {
        ReplyShape::Single | ReplyShape::Members => {}
        ReplyShape::KeyAndSingle => cx.ks.propagate_as(|cmd| cmd.arg(name).arg(key_name)),
        ReplyShape::KeyAndPairs => {
            cx.ks.propagate_as(|cmd| cmd.arg(name).arg(key_name).number(count));
        }
    }
    Ok(true)
}

fn pop_first(
    cx: &mut Cx<'_>,
    keys: &Args<'_>,
    end: End,
    count: usize,
    shape: ReplyShape,
) -> Result<bool, CommandError> {
    for key_name in keys.iter() {
        if pop(cx, key_name, end, count, shape)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn zmpop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (keys, end, count) = parse_mpop_args(args, 1)?;
    if !pop_first(cx, &keys, end, count, ReplyShape::KeyAndPairs)? {
        cx.reply.null_array();
    }
    Ok(())
}

/// Parses `numkeys key [key ...] <MIN | MAX> [COUNT count]`.
fn parse_mpop_args<'a>(
    args: &Args<'a>,
    start: usize,
) -> Result<(Args<'a>, End, usize), CommandError> {
    let (keys, after) = parse_numkeys(args, start)?;
    let end = match args.get(after) {
        Some(arg) if arg.eq_ignore_ascii_case(b"min") => End::Min,
        Some(arg) if arg.eq_ignore_ascii_case(b"max") => End::Max,
        _ => return Err(CommandError::Syntax),
    };
    Ok((keys, end, parse_count_option(args, after + 1)?))
}

fn bzmpop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (keys, end, count) = parse_mpop_args(args, 2)?;
    let deadline_ms = parse_timeout_secs(cx, args.at(1))?;
    if !pop_first(cx, &keys, end, count, ReplyShape::KeyAndPairs)? {
        cx.block(keys.iter(), BlockedKind::Zset, deadline_ms, TimeoutReply::NullArray);
    }
    Ok(())
}

fn bzpopmin(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    blocking_pop(cx, args, End::Min)
}

fn bzpopmax(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    blocking_pop(cx, args, End::Max)
}

fn blocking_pop(cx: &mut Cx<'_>, args: &Args<'_>, end: End) -> CommandResult {
    let last = args.len() - 1;
    let deadline_ms = parse_timeout_secs(cx, args.at(last))?;
    let keys = args.first(last).from(1);
    if !pop_first(cx, &keys, end, 1, ReplyShape::KeyAndSingle)? {
        cx.block(keys.iter(), BlockedKind::Zset, deadline_ms, TimeoutReply::NullArray);
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&BZMPOP, &BZPOPMAX, &BZPOPMIN, &ZMPOP, &ZPOPMAX, &ZPOPMIN];
