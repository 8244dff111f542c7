//! Commands that move an element between lists: LMOVE, RPOPLPUSH.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, Key, KeyEvent, Obj};
use tsubame_types::list::{End, List};
use tsubame_types::node_tiering::NodeLoader;

use super::{node_limit, notify_popped, parse_end};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static LMOVE: CommandSpec = CommandSpec {
    name: "lmove",
    summary: "Moves an element from one list to another and returns it.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::List,
    arity: Arity::Exactly(5),
    flags: Flags::WRITE.union(Flags::DENYOOM),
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
    ],
    run: Run::OnShard(lmove),
    ..CommandSpec::DEFAULT
};

static RPOPLPUSH: CommandSpec = CommandSpec {
    name: "rpoplpush",
    summary: "Moves the tail of one list to the head of another and returns it.",
    since: "1.2.0",
    complexity: "O(1)",
    group: Group::List,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::LIST,
    keys: &[
        KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE)),
        KeySpec::at(2).with(KeyFlags::RW.union(KeyFlags::INSERT)),
    ],
    args: &[Arg::key("source"), Arg::key("destination").key_spec(1)],
    run: Run::OnShard(rpoplpush),
    ..CommandSpec::DEFAULT
};

fn lmove(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (from, to) = (parse_end(args, 3)?, parse_end(args, 4)?);
    move_or_null(cx, args, from, to)
}

fn rpoplpush(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    move_or_null(cx, args, End::Tail, End::Head)
}

fn move_or_null(cx: &mut Cx<'_>, args: &Args<'_>, from: End, to: End) -> CommandResult {
    if !move_element(cx, args.at(1), args.at(2), from, to)? {
        cx.reply.null();
    }
    Ok(())
}

/// Moves one element and replies with it. Returns `false` if the source does not exist. The source
/// and destination may be the same list.
pub(super) fn move_element(
    cx: &mut Cx<'_>,
    source_name: &[u8],
    destination_name: &[u8],
    from: End,
    to: End,
) -> Result<bool, CommandError> {
    let (limit, loader) = (node_limit(cx), &mut cx.node_loader());
    let source = cx.ks.key(source_name);
    let destination = cx.ks.key(destination_name);
    if cx.ks.write::<List>(&source)?.is_none() {
        return Ok(false);
    }
    check_destination(cx, &destination, to, loader)?;
    let Some(list) = cx.ks.write_no_touch::<List>(&source)? else { return Ok(false) };
    list.load_end(from, 1, loader)?;
    let is_rotation = source_name == destination_name;
    let value = if is_rotation { list.rotate(from, to, limit) } else { list.pop(from, limit) };
    let Some(value) = value else { return Ok(false) };
    let is_empty = list.is_empty();
    if !is_rotation {
        cx.ks.write_or_create_no_touch::<List>(&destination)?.push(to, [&value[..]], limit);
    }
    let event = match to {
        End::Head => KeyEvent::Lpush,
        End::Tail => KeyEvent::Rpush,
    };
    cx.ks.record(&destination, Change::new(event, 0));
    notify_popped(cx, &source, from, 1, is_empty);
    cx.reply.bulk(&value);
    Ok(true)
}

/// Checks the type of the destination of a move, and loads the end that receives the elements.
pub(super) fn check_destination(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    end: End,
    loader: &mut NodeLoader,
) -> CommandResult {
    match cx.ks.touch(key).map(|found| found.obj()) {
        None => Ok(()),
        Some(Some(Obj::List(list))) => Ok(list.load_end(end, 0, loader)?),
        Some(_) => Err(CommandError::WrongType),
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&LMOVE, &RPOPLPUSH];
