//! Commands that read elements by index: ARGET, ARMGET, ARGETRANGE, ARSCAN, ARLEN, ARCOUNT, ARINFO.

use std::ops::ControlFlow;

use tsubame_base::protocol::Args;

use super::value::Array;
use super::{
    Bounds, END, INDEX, KEY, LIMIT, READ, START, parse_index, parse_limit, read_steps, write_index,
    write_optional,
};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Run};

/// `ARGETRANGE` also reports unused indexes, so its reply does not depend on the amount of data.
const RANGE_LEN_MAX: u64 = 1_000_000;

const FAST_READ: CommandSpec = CommandSpec {
    complexity: "O(1)",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    args: &[KEY],
    ..READ
};

static ARGET: CommandSpec = CommandSpec {
    name: "arget",
    summary: "Returns the element at an index of an array.",
    complexity: "O(log(N)) where N is the number of elements.",
    arity: Arity::Exactly(3),
    args: &[KEY, INDEX],
    run: Run::OnShard(arget),
    ..FAST_READ
};

static ARMGET: CommandSpec = CommandSpec {
    name: "armget",
    summary: "Returns the elements at several indexes of an array.",
    complexity: "O(M*log(N)) where N is the number of elements and M the number of indexes.",
    arity: Arity::AtLeast(3),
    args: &[KEY, INDEX.multiple()],
    run: Run::OnShard(armget),
    ..FAST_READ
};

static ARGETRANGE: CommandSpec = CommandSpec {
    name: "argetrange",
    summary: "Returns the element or a null for each index in a range of an array.",
    complexity: "O(log(N)+M) where N is the number of elements and M the length of the range.",
    arity: Arity::Exactly(4),
    args: &[KEY, START, END],
    run: Run::OnShard(argetrange),
    ..READ
};

static ARSCAN: CommandSpec = CommandSpec {
    name: "arscan",
    summary: "Returns the used indexes in a range of an array, with their elements.",
    arity: Arity::AtLeast(4),
    args: &[KEY, START, END, LIMIT.optional()],
    run: Run::OnShard(arscan),
    ..READ
};

static ARLEN: CommandSpec = CommandSpec {
    name: "arlen",
    summary: "Returns the highest used index of an array plus one.",
    run: Run::OnShard(|cx, args| reply_with(cx, args, Array::len)),
    ..FAST_READ
};

static ARCOUNT: CommandSpec = CommandSpec {
    name: "arcount",
    summary: "Returns the number of elements of an array.",
    run: Run::OnShard(|cx, args| reply_with(cx, args, |it| it.elements.size().count as u64)),
    ..FAST_READ
};

static ARINFO: CommandSpec = CommandSpec {
    name: "arinfo",
    summary: "Returns the size and the cursor of an array.",
    complexity: "O(1)",
    arity: Arity::AtLeast(2),
    args: &[KEY, Arg::pure_token("full", "FULL").optional()],
    run: Run::OnShard(arinfo),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&ARCOUNT, &ARGET, &ARGETRANGE, &ARINFO, &ARLEN, &ARMGET, &ARSCAN];

fn arget(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let array = cx.ks.read::<Array>(&cx.ks.key(args.at(1)))?;
    let index = parse_index(args.at(2))?;
    write_optional(&mut cx.reply, array.and_then(|array| array.elements.get(index)));
    Ok(())
}

fn armget(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let len_max = cx.reply_len_max();
    let array = cx.ks.read::<Array>(&cx.ks.key(args.at(1)))?;
    let indexes = args.from(2).iter().map(parse_index).collect::<Result<Vec<_>, _>>()?;
    cx.reply.array(indexes.len());
    for index in indexes {
        if cx.reply.len() > len_max {
            break;
        }
        write_optional(&mut cx.reply, array.and_then(|array| array.elements.get(index)));
    }
    Ok(())
}

fn argetrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let Bounds { range, is_reverse } = Bounds::parse(args, 2)?;
    let elements = cx.ks.read::<Array>(&cx.ks.key(args.at(1)))?.map(|array| &array.elements);
    let len = range.end() - range.start() + 1;
    if len > RANGE_LEN_MAX {
        return Err(CommandError::text(format!("range exceeds maximum of {RANGE_LEN_MAX} items")));
    }
    let size = elements.map(|elements| elements.size_of(&range)).unwrap_or_default();
    offload_if_expensive(read_steps(size) + len as usize / 8, cx.can_offload)?;
    let (reply, mut written) = (&mut cx.reply, 0);
    let first = if is_reverse { *range.end() } else { *range.start() };
    reply.array(len as usize);
    if let Some(elements) = elements {
        elements.scan(&range, is_reverse, |index, value| {
            (written..index.abs_diff(first)).for_each(|_| reply.null());
            reply.bulk(value);
            written = index.abs_diff(first) + 1;
            ControlFlow::Continue(())
        });
    }
    (written..len).for_each(|_| reply.null());
    Ok(())
}

fn arscan(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let Bounds { range, is_reverse } = Bounds::parse(args, 2)?;
    let limit = match args.len() {
        4 => usize::MAX,
        6 if args.is(4, "limit") => parse_limit(args, 5)?,
        6 => return Err(CommandError::Syntax),
        _ => return Err(CommandError::WrongArity(ARSCAN.name.into())),
    };
    let Some(Array { elements, .. }) = cx.ks.read(&cx.ks.key(args.at(1)))? else {
        cx.reply.array(0);
        return Ok(());
    };
    let size = elements.size_of(&range);
    let (reply, mut remaining) = (&mut cx.reply, size.count.min(limit));
    offload_if_expensive(read_steps(size) / size.count.max(1) * remaining, cx.can_offload)?;
    reply.array(remaining);
    elements.scan(&range, is_reverse, |index, value| {
        reply.array(2);
        write_index(reply, index);
        reply.bulk(value);
        remaining -= 1;
        if remaining == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    Ok(())
}

/// Replies with a number of the array, or with 0 if the key does not exist.
fn reply_with(cx: &mut Cx<'_>, args: &Args<'_>, number: fn(&Array) -> u64) -> CommandResult {
    let number = cx.ks.read::<Array>(&cx.ks.key(args.at(1)))?.map_or(0, number);
    write_index(&mut cx.reply, number);
    Ok(())
}

/// The fields after `next-insert-index` describe the memory layout of Redis. They are 0 here.
fn arinfo(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let is_full = match args.len() {
        2 => false,
        3 if args.is(2, "full") => true,
        _ => return Err(CommandError::Syntax),
    };
    let array = cx.ks.read::<Array>(&cx.ks.key(args.at(1)))?;
    let (array, reply) = (array.ok_or(CommandError::err("no such key"))?, &mut cx.reply);
    let next = Some(array.next_index()).filter(|next| *next < u64::MAX).unwrap_or(0);
    let count = array.elements.size().count as u64;
    let mut integers = vec![("count", count), ("len", array.len()), ("next-insert-index", next)];
    integers
        .extend(["slices", "directory-size", "super-dir-entries", "slice-size"].map(|it| (it, 0)));
    let mut doubles = Vec::new();
    if is_full {
        integers.extend([("dense-slices", 0), ("sparse-slices", 0)]);
        doubles.extend(["avg-dense-size", "avg-dense-fill", "avg-sparse-size"]);
    }
    reply.map(integers.len() + doubles.len());
    for (name, number) in integers {
        reply.bulk_str(name);
        write_index(reply, number);
    }
    for name in doubles {
        reply.bulk_str(name);
        reply.double_text(b"0");
    }
    Ok(())
}
