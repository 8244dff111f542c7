//! Commands that pop list elements: LPOP, RPOP and LMPOP.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::pending_list_bytes;
use tsubame_types::list::{End, List};

use super::{bulk_value, node_limit, notify_popped, parse_end};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static LMPOP: CommandSpec = CommandSpec {
    name: "lmpop",
    summary: "Pops elements from the first non-empty list.",
    since: "7.0.0",
    complexity: "O(N+M) where N is the number of provided keys and M is the number of elements returned.",
    group: Group::List,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE,
    acl: Acl::LIST,
    keys: &[KeySpec::counted(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[
        Arg::integer("numkeys"),
        Arg::key("key").multiple(),
        Arg::one_of("where", &[Arg::pure_token("left", "LEFT"), Arg::pure_token("right", "RIGHT")]),
        Arg::integer("count").token("COUNT").optional(),
    ],
    run: Run::OnShard(lmpop),
    ..CommandSpec::DEFAULT
};

static LPOP: CommandSpec = CommandSpec {
    name: "lpop",
    summary: "Pops elements from the head of a list.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of elements returned",
    group: Group::List,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::integer("count").optional().since("6.2.0")],
    history: &[("6.2.0", "Accepts a `count` argument.")],
    run: Run::OnShard(lpop),
    ..CommandSpec::DEFAULT
};

static RPOP: CommandSpec = CommandSpec {
    name: "rpop",
    summary: "Pops elements from the tail of a list.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of elements returned",
    group: Group::List,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::integer("count").optional().since("6.2.0")],
    history: &[("6.2.0", "Accepts a `count` argument.")],
    run: Run::OnShard(rpop),
    ..CommandSpec::DEFAULT
};

fn lpop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    pop(cx, args, End::Head)
}

fn rpop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    pop(cx, args, End::Tail)
}

fn pop(cx: &mut Cx<'_>, args: &Args<'_>, end: End) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::WrongArity(cx.spec.name.to_owned()));
    }
    let count = match args.get(2) {
        None => None,
        Some(text) => {
            let count = parse_i64(text).and_then(|count| usize::try_from(count).ok());
            Some(count.ok_or(CommandError::NotPositive)?)
        }
    };
    let key_name = args.at(1);
    match count {
        None => {
            if !pop_one(cx, key_name, end, false)? {
                cx.reply.null();
            }
        }
        Some(count) => {
            let key = cx.ks.key(key_name);
            match cx.ks.write::<List>(&key)? {
                None => cx.reply.null_array(),
                Some(_) if count == 0 => cx.reply.array(0),
                Some(list) => {
                    offload_if_expensive(count.min(list.len()), cx.can_offload)?;
                    cx.without_touch(|cx| pop_many(cx, key_name, end, count, false))?;
                }
            }
        }
    }
    Ok(())
}

/// Pops one element and replies with it, or with `[key, element]` if `with_key`. Returns `false` if
/// the list does not exist.
pub(super) fn pop_one(
    cx: &mut Cx<'_>,
    key_name: &[u8],
    end: End,
    with_key: bool,
) -> Result<bool, CommandError> {
    let (limit, loader) = (node_limit(cx), &mut cx.node_loader());
    let key = cx.ks.key(key_name);
    let Some(list) = cx.ks.write::<List>(&key)? else { return Ok(false) };
    list.load_end(end, 1, loader)?;
    let Some(value) = list.peek(end) else { return Ok(false) };
    if with_key {
        cx.reply.array(2);
        cx.reply.bulk(key_name);
    }
    bulk_value(&mut cx.reply, value);
    list.remove_end(end, limit);
    let is_empty = list.is_empty();
    let pending_bytes = pending_list_bytes(key.bytes.len(), list);
    cx.ks.report_pending_bytes(&key, pending_bytes);
    notify_popped(cx, &key, end, 1, is_empty);
    if with_key {
        cx.ks.propagate_as(|cmd| cmd.arg(pop_command_name(end)).arg(key_name));
    }
    Ok(true)
}

/// Returns the command that a multi-key pop is propagated as.
fn pop_command_name(end: End) -> &'static str {
    match end {
        End::Head => "LPOP",
        End::Tail => "RPOP",
    }
}

/// Pops up to `count` elements and replies with them, or with `[key, elements]` if `with_key`.
/// Returns `false` if the list does not exist.
pub(super) fn pop_many(
    cx: &mut Cx<'_>,
    key_name: &[u8],
    end: End,
    count: usize,
    with_key: bool,
) -> Result<bool, CommandError> {
    let (limit, loader) = (node_limit(cx), &mut cx.node_loader());
    let key = cx.ks.key(key_name);
    let Some(list) = cx.ks.write::<List>(&key)? else { return Ok(false) };
    let len = list.len();
    let count = count.min(len);
    if count == 0 {
        return Ok(false);
    }
    list.load_end(end, count, loader)?;
    if with_key {
        cx.reply.array(2);
        cx.reply.bulk(key_name);
    }
    cx.reply.array(count);
    let (towards, first, start) = match end {
        End::Head => (End::Tail, 0, 0),
        End::Tail => (End::Head, len - 1, len - count),
    };
    list.for_each_towards(towards, first, count, |value| bulk_value(&mut cx.reply, value));
    list.remove_range(start, count, limit);
    notify_popped(cx, &key, end, count, count == len);
    if with_key {
        cx.ks.propagate_as(|cmd| cmd.arg(pop_command_name(end)).arg(key_name).number(count));
    }
    Ok(true)
}

/// The arguments `numkeys key [key ...] <LEFT | RIGHT> [COUNT count]`.
pub(super) struct MultiPopArgs<'a> {
    pub(super) keys: Args<'a>,
    pub(super) end: End,
    pub(super) count: usize,
}

impl<'a> MultiPopArgs<'a> {
    pub(super) fn parse(args: &Args<'a>, start: usize) -> Result<Self, CommandError> {
        let (keys, after) = parse_numkeys(args, start)?;
        if after >= args.len() {
            return Err(CommandError::Syntax);
        }
        let end = parse_end(args, after)?;
        let count = parse_count_option(args, after + 1)?;
        Ok(Self { keys, end, count })
    }
}

/// Parses `numkeys key [key ...]`. Returns the keys and the index of the next argument.
pub(in crate::commands) fn parse_numkeys<'a>(
    args: &Args<'a>,
    start: usize,
) -> Result<(Args<'a>, usize), CommandError> {
    let count = parse_i64(args.at(start)).and_then(|count| usize::try_from(count).ok());
    let count = count
        .filter(|&count| count > 0)
        .ok_or(CommandError::err("numkeys should be greater than 0"))?;
    let first = start + 1;
    if count > args.len() - first {
        return Err(CommandError::Syntax);
    }
    Ok((args.from(first).first(count), first + count))
}

/// Parses a trailing `[COUNT count]`. The default is 1.
pub(in crate::commands) fn parse_count_option(
    args: &Args<'_>,
    index: usize,
) -> Result<usize, CommandError> {
    if index == args.len() {
        return Ok(1);
    }
    if !args.is(index, "count") || index + 2 != args.len() {
        // Extra arguments, or COUNT without a value.
        return Err(match args.get(index + 1) {
            Some(text) if args.is(index, "count") => match parse_positive(text) {
                Some(_) => CommandError::Syntax,
                None => CommandError::err("count should be greater than 0"),
            },
            _ => CommandError::Syntax,
        });
    }
    parse_positive(args.at(index + 1)).ok_or(CommandError::err("count should be greater than 0"))
}

fn parse_positive(text: &[u8]) -> Option<usize> {
    parse_i64(text).and_then(|count| usize::try_from(count).ok()).filter(|&count| count > 0)
}

fn lmpop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let pop = MultiPopArgs::parse(args, 1)?;
    for key_name in pop.keys.iter() {
        if pop_many(cx, key_name, pop.end, pop.count, true)? {
            return Ok(());
        }
    }
    cx.reply.null_array();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&LMPOP, &LPOP, &RPOP];
