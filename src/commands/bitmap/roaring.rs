//! BITCONVERT and BITROAROP, with which Redis 8.12 propagates writes to compressed bitmaps. Such a
//! bitmap is an ordinary string here.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent};

use super::bitop::{BITOP, bitop};
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, KeyFlags, KeySpec, Run,
};

static BITCONVERT: CommandSpec = CommandSpec {
    name: "bitconvert",
    summary: "An internal command that replays the creation of a compressed bitmap.",
    since: "8.12.0",
    complexity: "O(1)",
    arity: Arity::Exactly(2),
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[Arg::key("key")],
    is_system: true,
    run: Run::OnShard(bitconvert),
    ..BITOP
};

static BITROAROP: CommandSpec = CommandSpec {
    name: "bitroarop",
    summary: "An internal command that replays BITOP on compressed bitmaps.",
    since: "8.12.0",
    is_system: true,
    run: Run::OnShard(bitroarop),
    ..BITOP
};

fn bitconvert(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    check_replay(cx)?;
    let key = cx.ks.key(args.at(1));
    if cx.ks.peek_string(&key)?.is_none() {
        cx.ks.set_raw(&key, Vec::new());
        cx.ks.record(&key, Change::new(KeyEvent::Bitconvert, 1));
    }
    cx.reply.ok();
    Ok(())
}

fn bitroarop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    check_replay(cx)?;
    bitop(cx, args)
}

fn check_replay(cx: &Cx<'_>) -> CommandResult {
    let text = "this command is accepted only from a primary or an append-only file";
    if cx.is_replay() { Ok(()) } else { Err(CommandError::err(text)) }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BITCONVERT, &BITROAROP];
