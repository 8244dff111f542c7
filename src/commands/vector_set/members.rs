//! Commands on the names of elements: VISMEMBER, VRANDMEMBER and VRANGE.

use std::ops::{Bound, RangeBounds};

use rand::Rng;
use tsubame_base::protocol::{Args, parse_i64};

use super::{KEY, READ, read_element, read_set};
use crate::commands::cost::{offload_if_expensive, sample_steps};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Run};

const COUNT: Arg = Arg::integer("count").optional();

static VISMEMBER: CommandSpec = CommandSpec {
    name: "vismember",
    summary: "Returns whether a vector set contains an element.",
    since: "8.2.0",
    run: Run::OnShard(vismember),
    ..READ
};

static VRANDMEMBER: CommandSpec = CommandSpec {
    name: "vrandmember",
    summary: "Returns random elements of a vector set.",
    complexity: "O(N) where N is the absolute value of the count.",
    arity: Arity::AtLeast(2),
    args: &[KEY, COUNT],
    run: Run::OnShard(vrandmember),
    ..READ
};

static VRANGE: CommandSpec = CommandSpec {
    name: "vrange",
    summary: "Returns the elements of a vector set in a lexicographic range.",
    since: "8.4.0",
    complexity: "O(log(N)+M) where N is the number of elements and M is the number returned.",
    arity: Arity::AtLeast(4),
    args: &[KEY, Arg::string("start"), Arg::string("end"), COUNT],
    run: Run::OnShard(vrange),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&VISMEMBER, &VRANDMEMBER, &VRANGE];

fn vismember(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cx.reply.bool(read_element(&mut cx.ks, args)?.is_some());
    Ok(())
}

fn vrandmember(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let count = parse_count(cx, args, 2, "COUNT value is not an integer")?;
    if count == Some(0) {
        cx.reply.array(0);
        return Ok(());
    }
    let (start, len_max) =
        (cx.reply.len(), cx.random_reply_len_max(count.unwrap_or(0).unsigned_abs()));
    let Some(set) = read_set(&mut cx.ks, args)? else {
        match count {
            None => cx.reply.null(),
            Some(_) => cx.reply.array(0),
        }
        return Ok(());
    };
    offload_if_expensive(sample_steps(count, set.len()), cx.can_offload)?;
    let mut rng = rand::rng();
    match count {
        None => cx.reply.bulk(set.at(rng.random_range(..set.len())).name()),
        Some(count @ 0..) => {
            let count = set.len().min(count as usize);
            let positions = rand::seq::index::sample(&mut rng, set.len(), count);
            cx.reply.array(count);
            positions.iter().for_each(|at| cx.reply.bulk(set.at(at).name()));
        }
        // A negative count samples with repetition.
        Some(count) => {
            let len_max = len_max?;
            cx.reply.array(count.unsigned_abs() as usize);
            for _ in 0..count.unsigned_abs() {
                if cx.reply.len() > len_max {
                    return cx.reject_oversized_reply(start);
                }
                cx.reply.bulk(set.at(rng.random_range(..set.len())).name());
            }
        }
    }
    Ok(())
}

fn vrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let count = parse_count(cx, args, 4, "invalid COUNT value")?;
    let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
    let start = parse_bound(args.at(2)).ok_or(CommandError::err("invalid start range format"))?;
    let end = parse_bound(args.at(3)).ok_or(CommandError::err("invalid end range format"))?;
    if args.at(2) == b"+" || args.at(3) == b"-" {
        return Err(CommandError::err(
            "'-' can only be used as first argument, '+' only as second",
        ));
    }
    let Some(set) = read_set(&mut cx.ks, args)? else {
        cx.reply.array(0);
        return Ok(());
    };
    let up_to_end = (Bound::Unbounded, end);
    let names =
        set.names_from(start).take_while(|name| RangeBounds::<[u8]>::contains(&up_to_end, *name));
    let mut found = Vec::new();
    for name in names.take(count) {
        found.push(name);
        offload_if_expensive(found.len(), cx.can_offload)?;
    }
    cx.reply.array(found.len());
    found.into_iter().for_each(|name| cx.reply.bulk(name));
    Ok(())
}

/// Parses the optional last argument.
fn parse_count(
    cx: &Cx<'_>,
    args: &Args<'_>,
    at: usize,
    error: &'static str,
) -> Result<Option<i64>, CommandError> {
    if args.len() > at + 1 {
        return Err(CommandError::WrongArity(cx.spec.name.into()));
    }
    args.get(at).map(|text| parse_i64(text).ok_or(CommandError::err(error))).transpose()
}

fn parse_bound(text: &[u8]) -> Option<Bound<&[u8]>> {
    match text {
        b"-" | b"+" => Some(Bound::Unbounded),
        [b'[', name @ ..] if !name.is_empty() => Some(Bound::Included(name)),
        [b'(', name @ ..] if !name.is_empty() => Some(Bound::Excluded(name)),
        _ => None,
    }
}
