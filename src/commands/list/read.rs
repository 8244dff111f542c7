//! Commands that read lists: LINDEX, LLEN, LPOS, LRANGE.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::ObjType;
use tsubame_types::list::List;

use super::bulk_value;
use crate::commands::cost::{
    OFFLOAD_THRESHOLD, decompression_steps, list_scan_steps, list_search_steps,
    offload_if_expensive,
};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    ReadsValues, Run, int_arg,
};

static LINDEX: CommandSpec = CommandSpec {
    name: "lindex",
    summary: "Returns the list element at an index.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of elements to traverse to get to the element at index. This makes asking for the first or the last element of the list O(1).",
    group: Group::List,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::integer("index")],
    run: Run::OnShard(lindex),
    ..CommandSpec::DEFAULT
};

static LLEN: CommandSpec = CommandSpec {
    name: "llen",
    summary: "Returns the number of elements in a list.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::List,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    reads_values: ReadsValues::Size,
    run: Run::OnShard(llen),
    ..CommandSpec::DEFAULT
};

static LPOS: CommandSpec = CommandSpec {
    name: "lpos",
    summary: "Returns the positions of an element in a list.",
    since: "6.0.6",
    complexity: "O(N) where N is the number of elements in the list, for the average case. When searching for elements near the head or the tail of the list, or when the MAXLEN option is provided, the command may run in constant time.",
    group: Group::List,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::string("element"),
        Arg::integer("rank").token("RANK").optional(),
        Arg::integer("num-matches").token("COUNT").optional(),
        Arg::integer("len").token("MAXLEN").optional(),
    ],
    run: Run::OnShard(lpos),
    ..CommandSpec::DEFAULT
};

static LRANGE: CommandSpec = CommandSpec {
    name: "lrange",
    summary: "Returns the list elements in an index range.",
    since: "1.0.0",
    complexity: "O(S+N) where S is the distance of start offset from HEAD for small lists, from nearest end (HEAD or TAIL) for large lists; and N is the number of elements in the specified range.",
    group: Group::List,
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("stop")],
    run: Run::OnShard(lrange),
    ..CommandSpec::DEFAULT
};

fn llen(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let len = cx.ks.read_len(&key, ObjType::List, |found| found.typed().map(List::len))?;
    cx.reply.len_int(len);
    Ok(())
}

fn lindex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, loader) = (cx.ks.key(args.at(1)), &mut cx.node_loader());
    // Like Valkey and Redis, reply for a missing key before validating the index.
    let Some(list) = cx.ks.read::<List>(&key)? else {
        cx.reply.null();
        return Ok(());
    };
    let index = int_arg(args, 2)?;
    list.load_index(index, loader)?;
    if list.read(index, |value| bulk_value(&mut cx.reply, value)).is_none() {
        cx.reply.null();
    }
    Ok(())
}

fn lrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (start, stop) = (int_arg(args, 2)?, int_arg(args, 3)?);
    let (key, loader) = (cx.ks.key(args.at(1)), &mut cx.node_loader());
    let Some(list) = cx.ks.read::<List>(&key)? else {
        cx.reply.array(0);
        return Ok(());
    };
    match index_range(start, stop, list.len()) {
        None => cx.reply.array(0),
        Some((start, count)) => {
            offload_if_expensive(count / 2 + decompression_steps(list, count), cx.can_offload)?;
            list.load_range(start, count, loader)?;
            cx.reply.array(count);
            list.for_each(start, count, |value| bulk_value(&mut cx.reply, value));
        }
    }
    Ok(())
}

/// Converts an inclusive index range to a start and a count. Negative indexes count from the end.
/// Returns `None` if the range is empty.
pub(in crate::commands) fn index_range(
    start: i64,
    stop: i64,
    len: usize,
) -> Option<(usize, usize)> {
    let len = len as i64;
    let from_end = |index: i64| if index < 0 { index.saturating_add(len) } else { index };
    let start = from_end(start).max(0);
    let stop = from_end(stop).min(len - 1);
    (start <= stop).then(|| (start as usize, (stop - start + 1) as usize))
}

fn lpos(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (mut rank, mut count, mut maxlen) = (1, None, 0);
    let mut index = 3;
    while index < args.len() {
        let Some(value) = args.get(index + 1) else { return Err(CommandError::Syntax) };
        if args.is(index, "rank") {
            rank = parse_negatable(value)?;
            if rank == 0 {
                return Err(CommandError::err(
                    "RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                     or use negative to start from the end of the list",
                ));
            }
        } else if args.is(index, "count") {
            count =
                Some(parse_unsigned(value).ok_or(CommandError::err("COUNT can't be negative"))?);
        } else if args.is(index, "maxlen") {
            maxlen = parse_unsigned(value).ok_or(CommandError::err("MAXLEN can't be negative"))?;
        } else {
            return Err(CommandError::Syntax);
        }
        index += 2;
    }
    let (key, loader) = (cx.ks.key(args.at(1)), &mut cx.node_loader());
    let positions = match cx.ks.read::<List>(&key)? {
        Some(list) => {
            let last_rank = match count.unwrap_or(1) as i64 {
                0 => 0,
                count => rank.saturating_add((count - 1) * rank.signum()),
            };
            let steps = match maxlen {
                1.. if list_scan_steps(list, maxlen) < OFFLOAD_THRESHOLD => {
                    list_scan_steps(list, maxlen)
                }
                _ => list_search_steps(list, args.at(2), last_rank),
            };
            offload_if_expensive(steps, cx.can_offload)?;
            list.positions(args.at(2), (rank, count.unwrap_or(1), maxlen), loader)?
        }
        None => Vec::new(),
    };
    if count.is_some() {
        cx.reply.array(positions.len());
        positions.into_iter().for_each(|position| cx.reply.len_int(position));
    } else {
        match positions.first() {
            Some(&position) => cx.reply.len_int(position),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

fn parse_unsigned(text: &[u8]) -> Option<usize> {
    parse_i64(text).and_then(|value| usize::try_from(value).ok())
}

/// Parses an integer that can be negated without overflow.
pub(super) fn parse_negatable(text: &[u8]) -> Result<i64, CommandError> {
    match parse_i64(text).ok_or(CommandError::NotInteger)? {
        i64::MIN => Err(CommandError::err(
            "value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        value => Ok(value),
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&LINDEX, &LLEN, &LPOS, &LRANGE];
