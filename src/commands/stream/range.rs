//! XLEN, XRANGE and XREVRANGE.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::ObjType;
use tsubame_types::stream::Stream;

use tsubame_types::stream::ReadOrder;

use super::ids::{parse_end, parse_start};
use super::write_entries;
use crate::commands::cost::{OFFLOAD_THRESHOLD, offload_if_expensive};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    ReadsValues, Run, int_arg,
};

static XLEN: CommandSpec = CommandSpec {
    name: "xlen",
    summary: "Returns the number of entries in a stream.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    reads_values: ReadsValues::Size,
    run: Run::OnShard(xlen),
    ..CommandSpec::DEFAULT
};

static XRANGE: CommandSpec = CommandSpec {
    name: "xrange",
    summary: "Returns the stream entries in an ID range.",
    since: "5.0.0",
    complexity: "O(N) with N being the number of elements being returned. If N is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1).",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::string("start"),
        Arg::string("end"),
        Arg::integer("count").token("COUNT").optional(),
    ],
    history: &[("6.2.0", "A `(` prefix excludes a bound.")],
    run: Run::OnShard(xrange),
    ..CommandSpec::DEFAULT
};

static XREVRANGE: CommandSpec = CommandSpec {
    name: "xrevrange",
    summary: "Returns the stream entries in an ID range, newest first.",
    since: "5.0.0",
    complexity: "O(N) with N being the number of elements returned. If N is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1).",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::string("end"),
        Arg::string("start"),
        Arg::integer("count").token("COUNT").optional(),
    ],
    history: &[("6.2.0", "A `(` prefix excludes a bound.")],
    run: Run::OnShard(xrevrange),
    ..CommandSpec::DEFAULT
};

fn xlen(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let len = cx.ks.read_len(&key, ObjType::Stream, |found| {
        Ok(found.typed::<Stream>()?.entries.metadata().len as usize)
    })?;
    cx.reply.len_int(len);
    Ok(())
}

fn xrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    range_generic(cx, args, false)
}

fn xrevrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    range_generic(cx, args, true)
}

fn range_generic(cx: &mut Cx<'_>, args: &Args<'_>, is_reverse: bool) -> CommandResult {
    let loader = &mut cx.node_loader();
    let (start, end) = if is_reverse { (3, 2) } else { (2, 3) };
    let (from, to) = (parse_start(args.at(start))?, parse_end(args.at(end))?);
    let mut count = usize::MAX;
    for index in (4..args.len()).step_by(2) {
        if !args.is(index, "count") || index + 1 == args.len() {
            return Err(CommandError::Syntax);
        }
        count = usize::try_from(int_arg(args, index + 1)?).unwrap_or(0);
    }
    let key = cx.ks.key(args.at(1));
    let Some(stream) = cx.ks.read::<Stream>(&key)? else {
        cx.reply.array(0);
        return Ok(());
    };
    if count >= OFFLOAD_THRESHOLD {
        offload_if_expensive(
            stream.entries.estimate_count(from, to, OFFLOAD_THRESHOLD),
            cx.can_offload,
        )?;
    }
    let order = if is_reverse { ReadOrder::Descending } else { ReadOrder::Ascending };
    stream.entries.load_range((from, to), count, order, loader)?;
    if count == 0 {
        // COUNT 0 on an existing stream yields a null array, not an empty one.
        cx.reply.null_array();
    } else if is_reverse {
        write_entries(&mut cx.reply, stream.entries.range_rev(from, to).take(count));
    } else {
        write_entries(&mut cx.reply, stream.entries.range(from, to).take(count));
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XLEN, &XRANGE, &XREVRANGE];
