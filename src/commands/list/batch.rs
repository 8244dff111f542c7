//! Commands that move several elements between lists: LMOVEM and BLMOVEM of Redis 8.10.

use super::end_arg;
use super::node_limit;
use super::popped;
use crate::commands::timeout::deadline_arg;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, TimeoutReply,
};
use crate::keyspace::{BlockedKind, NotifyClass, ObjType};
use crate::protocol::{Args, parse_i64};
use crate::types::list::{End, List};

const KEYS: &[KeySpec] = &[
    KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE)),
    KeySpec::at(2).with(KeyFlags::RW.or(KeyFlags::INSERT)),
];

const SOURCE: Arg = Arg::key("source");
const DESTINATION: Arg = Arg::key("destination").key_spec(1);
const FROM: Arg =
    Arg::one_of("wherefrom", &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]);
const TO: Arg = Arg::one_of("whereto", &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]);
const HOW_MANY: Arg = Arg::block(
    "how-many",
    &[
        Arg::one_of(
            "selector",
            &[Arg::integer("count").token("COUNT"), Arg::integer("exactly").token("EXACTLY")],
        ),
        Arg::one_of("ordering", &[Arg::word("obo", "OBO"), Arg::word("bulk", "BULK")]),
    ],
)
.optional();

static LMOVEM: CommandSpec = CommandSpec {
    name: "lmovem",
    summary: "Moves several elements from an end of one list to an end of another, and answers them.",
    since: "8.10.0",
    complexity: "O(N) where N is the number of elements moved.",
    group: Group::List,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::LIST,
    keys: KEYS,
    args: &[SOURCE, DESTINATION, FROM, TO, HOW_MANY],
    run: Run::OnShard(lmovem),
    ..CommandSpec::DEFAULT
};

static BLMOVEM: CommandSpec = CommandSpec {
    name: "blmovem",
    summary: "Moves several elements from an end of one list to an end of another; waits for them if there are too few.",
    since: "8.10.0",
    complexity: "O(N) where N is the number of elements moved.",
    group: Group::List,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::BLOCKING),
    acl: Acl::LIST,
    keys: KEYS,
    args: &[SOURCE, DESTINATION, FROM, TO, Arg::double("timeout"), HOW_MANY],
    run: Run::OnShard(blmovem),
    ..CommandSpec::DEFAULT
};

/// How many elements are moved, and how they lie afterwards.
#[derive(Debug, Clone, Copy)]
struct Batch {
    from: End,
    to: End,
    count: usize,
    /// Fewer are not moved.
    is_exact: bool,
    /// They keep their order. Else each goes after the one before, as if moved alone.
    keeps_order: bool,
}

impl Batch {
    /// The ends at 3 and 4, `[COUNT count | EXACTLY count OBO | BULK]` from `options` on.
    fn parse(args: &Args<'_>, options: usize) -> Result<Self, CommandError> {
        let (from, to) = (end_arg(args, 3)?, end_arg(args, 4)?);
        let mut batch = Self { from, to, count: 1, is_exact: false, keeps_order: false };
        match args.len() - options {
            0 => return Ok(batch),
            3 => {}
            _ => return Err(CommandError::Syntax),
        }
        batch.is_exact = args.is(options, "exactly");
        batch.keeps_order = args.is(options + 2, "bulk");
        if !batch.is_exact && !args.is(options, "count")
            || !batch.keeps_order && !args.is(options + 2, "obo")
        {
            return Err(CommandError::Syntax);
        }
        let count = parse_i64(args.at(options + 1)).and_then(|count| usize::try_from(count).ok());
        batch.count = count
            .filter(|count| *count > 0)
            .ok_or(CommandError::err("count should be greater than 0"))?;
        Ok(batch)
    }
}

fn lmovem(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let batch = Batch::parse(args, 5)?;
    if !transfer(cx, args.at(1), args.at(2), batch)? {
        cx.reply.null_array();
    }
    Ok(())
}

fn blmovem(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let batch = Batch::parse(args, 6)?;
    let deadline_ms = deadline_arg(cx, args.at(5))?;
    if !transfer(cx, args.at(1), args.at(2), batch)? {
        cx.block([args.at(1)], BlockedKind::List, deadline_ms, TimeoutReply::NullArray);
    }
    Ok(())
}

/// Moves elements and answers them as they lie now; false if there are too few.
fn transfer(
    cx: &mut Cx<'_>,
    source_name: &[u8],
    destination_name: &[u8],
    batch: Batch,
) -> Result<bool, CommandError> {
    let (limit, Batch { from, to, .. }) = (node_limit(cx), batch);
    let (source, destination) = (cx.ks.key(source_name), cx.ks.key(destination_name));
    let Some(len) = cx.ks.write::<List>(&source)?.map(|list| list.len()) else { return Ok(false) };
    if cx.ks.touch(&destination).is_some_and(|found| found.kind() != ObjType::List) {
        return Err(CommandError::WrongType);
    }
    if batch.is_exact && len < batch.count {
        return Ok(false);
    }
    let count = batch.count.min(len);
    let Some(list) = cx.ks.rewrite::<List>(&source)? else { return Ok(false) };
    let start = if from == End::Head { 0 } else { len - count };
    let mut moved: Vec<Vec<u8>> =
        list.iter_from(start).take(count).map(|value| value.to_vec()).collect();
    if !batch.keeps_order && from == to {
        moved.reverse();
    }
    let is_same = source_name == destination_name;
    list.remove_range(start, count, limit);
    let is_empty = list.is_empty() && !is_same;
    let target = match is_same {
        true => list,
        false => cx.ks.rewrite_or_create::<List>(&destination)?,
    };
    match to {
        End::Tail => target.push(to, moved.iter().map(Vec::as_slice), limit),
        End::Head => target.push(to, moved.iter().rev().map(Vec::as_slice), limit),
    }
    let event = match to {
        End::Head => "lpush",
        End::Tail => "rpush",
    };
    cx.ks.changed(&destination, NotifyClass::LIST, event, 0);
    popped(cx, &source, from, count, is_empty);
    tell(cx, (source_name, destination_name), batch, &moved, is_same && count == len);
    cx.reply.array(moved.len());
    moved.iter().for_each(|value| cx.reply.bulk(value));
    Ok(true)
}

/// Says it in commands that every server knows.
fn tell(
    cx: &mut Cx<'_>,
    (source, destination): (&[u8], &[u8]),
    batch: Batch,
    moved: &[Vec<u8>],
    is_whole: bool,
) {
    let Batch { from, to, .. } = batch;
    let side = |end| if end == End::Head { "LEFT" } else { "RIGHT" };
    if !batch.keeps_order {
        for _ in moved {
            cx.ks.travels_as(|words| {
                words.word("LMOVE").word(source).word(destination).word(side(from)).word(side(to))
            });
        }
    } else if is_whole {
        // All lies as before.
        cx.ks.travels_apart();
    } else {
        let (pop, push) = (
            if from == End::Head { "LPOP" } else { "RPOP" },
            if to == End::Head { "LPUSH" } else { "RPUSH" },
        );
        cx.ks.travels_as(|words| words.word(pop).word(source).number(moved.len()));
        cx.ks.travels_as(|words| {
            let words = words.word(push).word(destination);
            match to {
                End::Tail => words.words(moved.iter().map(Vec::as_slice)),
                End::Head => words.words(moved.iter().rev().map(Vec::as_slice)),
            }
        });
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BLMOVEM, &LMOVEM];
