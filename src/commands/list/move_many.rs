//! LMOVEM and BLMOVEM, from Redis 8.10: move several elements between lists.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::{BlockedKind, Change, KeyEvent};
use tsubame_types::list::{End, List};

use super::move_one::check_destination;
use super::node_limit;
use super::notify_popped;
use super::parse_end;
use crate::commands::timeout::parse_timeout_secs;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, TimeoutReply,
};

const KEYS: &[KeySpec] = &[
    KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE)),
    KeySpec::at(2).with(KeyFlags::RW.union(KeyFlags::INSERT)),
];

const SOURCE: Arg = Arg::key("source");
const DESTINATION: Arg = Arg::key("destination").key_spec(1);
const FROM: Arg =
    Arg::one_of("wherefrom", &[Arg::pure_token("left", "LEFT"), Arg::pure_token("right", "RIGHT")]);
const TO: Arg =
    Arg::one_of("whereto", &[Arg::pure_token("left", "LEFT"), Arg::pure_token("right", "RIGHT")]);
const HOW_MANY: Arg = Arg::block(
    "how-many",
    &[
        Arg::one_of(
            "selector",
            &[Arg::integer("count").token("COUNT"), Arg::integer("exactly").token("EXACTLY")],
        ),
        Arg::one_of("ordering", &[Arg::pure_token("obo", "OBO"), Arg::pure_token("bulk", "BULK")]),
    ],
)
.optional();

static LMOVEM: CommandSpec = CommandSpec {
    name: "lmovem",
    summary: "Moves multiple elements from one list to another and returns them.",
    since: "8.10.0",
    complexity: "O(N) for N moved elements.",
    group: Group::List,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::LIST,
    keys: KEYS,
    args: &[SOURCE, DESTINATION, FROM, TO, HOW_MANY],
    run: Run::OnShard(lmovem),
    ..CommandSpec::DEFAULT
};

static BLMOVEM: CommandSpec = CommandSpec {
    name: "blmovem",
    summary: "Moves multiple elements from one list to another, blocking until enough are available.",
    since: "8.10.0",
    complexity: "O(N) for N moved elements.",
    group: Group::List,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::BLOCKING),
    acl: Acl::LIST,
    keys: KEYS,
    args: &[SOURCE, DESTINATION, FROM, TO, Arg::double("timeout"), HOW_MANY],
    run: Run::OnShard(blmovem),
    ..CommandSpec::DEFAULT
};

/// The arguments of LMOVEM and BLMOVEM.
#[derive(Debug, Clone, Copy)]
struct MoveOptions {
    from: End,
    to: End,
    count: usize,
    /// EXACTLY: move nothing if fewer than `count` elements are available.
    is_exact: bool,
    /// BULK: the elements keep their order. With OBO they are moved one by one, as by LMOVE.
    keeps_order: bool,
}

impl MoveOptions {
    /// Parses the two ends at indexes 3 and 4, and `[<COUNT | EXACTLY> count <OBO | BULK>]` at
    /// `options_at`.
    fn parse(args: &Args<'_>, options_at: usize) -> Result<Self, CommandError> {
        let (from, to) = (parse_end(args, 3)?, parse_end(args, 4)?);
        let mut options = Self { from, to, count: 1, is_exact: false, keeps_order: false };
        match args.len() - options_at {
            0 => return Ok(options),
            3 => {}
            _ => return Err(CommandError::Syntax),
        }
        options.is_exact = args.is(options_at, "exactly");
        options.keeps_order = args.is(options_at + 2, "bulk");
        if !options.is_exact && !args.is(options_at, "count")
            || !options.keeps_order && !args.is(options_at + 2, "obo")
        {
            return Err(CommandError::Syntax);
        }
        let count =
            parse_i64(args.at(options_at + 1)).and_then(|count| usize::try_from(count).ok());
        options.count = count
            .filter(|count| *count > 0)
            .ok_or(CommandError::err("count should be greater than 0"))?;
        Ok(options)
    }
}

fn lmovem(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let options = MoveOptions::parse(args, 5)?;
    if !move_elements(cx, args.at(1), args.at(2), options)? {
        cx.reply.null_array();
    }
    Ok(())
}

fn blmovem(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let options = MoveOptions::parse(args, 6)?;
    let deadline_ms = parse_timeout_secs(cx, args.at(5))?;
    if !move_elements(cx, args.at(1), args.at(2), options)? {
        cx.block([args.at(1)], BlockedKind::List, deadline_ms, TimeoutReply::NullArray);
    }
    Ok(())
}

/// Moves the elements and replies with them in their new order. Returns `false` if there are too
/// few.
fn move_elements(
    cx: &mut Cx<'_>,
    source_name: &[u8],
    destination_name: &[u8],
    options: MoveOptions,
) -> Result<bool, CommandError> {
    let (limit, MoveOptions { from, to, .. }) = (node_limit(cx), options);
    let (source, destination) = (cx.ks.key(source_name), cx.ks.key(destination_name));
    let Some(len) = cx.ks.write::<List>(&source)?.map(|list| list.len()) else { return Ok(false) };
    if options.is_exact && len < options.count {
        // A command that moves nothing must not wait for a node.
        cx.ks.touch(&destination).map(|found| found.typed::<List>()).transpose()?;
        return Ok(false);
    }
    let loader = &mut cx.node_loader();
    check_destination(cx, &destination, to, loader)?;
    let count = options.count.min(len);
    let Some(list) = cx.ks.write_no_touch::<List>(&source)? else { return Ok(false) };
    list.load_end(from, count, loader)?;
    let start = if from == End::Head { 0 } else { len - count };
    let mut moved = Vec::with_capacity(count);
    list.for_each(start, count, |value| moved.push(value.to_vec()));
    if !options.keeps_order && from == to {
        moved.reverse();
    }
    let is_same = source_name == destination_name;
    list.remove_range(start, count, limit);
    let is_empty = list.is_empty() && !is_same;
    let target = match is_same {
        true => list,
        false => cx.ks.write_or_create_no_touch::<List>(&destination)?,
    };
    match to {
        End::Tail => target.push(to, moved.iter().map(Vec::as_slice), limit),
        End::Head => target.push(to, moved.iter().rev().map(Vec::as_slice), limit),
    }
    let event = match to {
        End::Head => KeyEvent::Lpush,
        End::Tail => KeyEvent::Rpush,
    };
    cx.ks.record(&destination, Change::new(event, 0));
    notify_popped(cx, &source, from, count, is_empty);
    propagate(cx, (source_name, destination_name), options, &moved, is_same && count == len);
    cx.reply.array(moved.len());
    moved.iter().for_each(|value| cx.reply.bulk(value));
    Ok(true)
}

/// Propagates the move as commands that every server supports.
fn propagate(
    cx: &mut Cx<'_>,
    (source, destination): (&[u8], &[u8]),
    options: MoveOptions,
    moved: &[Vec<u8>],
    is_unchanged: bool,
) {
    let MoveOptions { from, to, .. } = options;
    let side = |end| if end == End::Head { "LEFT" } else { "RIGHT" };
    if !options.keeps_order && source == destination && from == to {
        // The elements were reversed in place, which LMOVE would not do.
        let start = if from == End::Head { 0 } else { -(moved.len() as i64) };
        for (index, value) in (start..).zip(moved) {
            cx.ks.propagate_as(|cmd| {
                cmd.arg("LSET").arg(source).number(index).arg(value.as_slice())
            });
        }
    } else if !options.keeps_order {
        for _ in moved {
            cx.ks.propagate_as(|cmd| {
                cmd.arg("LMOVE").arg(source).arg(destination).arg(side(from)).arg(side(to))
            });
        }
    } else if is_unchanged {
        // The whole list was moved onto itself in order, so there is nothing to propagate.
        cx.ks.prevent_propagation();
    } else {
        let (pop, push) = (
            if from == End::Head { "LPOP" } else { "RPOP" },
            if to == End::Head { "LPUSH" } else { "RPUSH" },
        );
        cx.ks.propagate_as(|cmd| cmd.arg(pop).arg(source).number(moved.len()));
        cx.ks.propagate_as(|cmd| {
            let cmd = cmd.arg(push).arg(destination);
            match to {
                End::Tail => cmd.args(moved.iter().map(Vec::as_slice)),
                End::Head => cmd.args(moved.iter().rev().map(Vec::as_slice)),
            }
        });
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BLMOVEM, &LMOVEM];
