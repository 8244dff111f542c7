//! Commands on one bit: GETBIT, SETBIT.

use super::bit_offset_arg;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::keyspace::NotifyClass;
use crate::protocol::Args;

static GETBIT: CommandSpec = CommandSpec {
    name: "getbit",
    summary: "Answers a bit of the string that a key holds.",
    since: "2.2.0",
    complexity: "O(1)",
    group: Group::Bitmap,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.or(Flags::FAST),
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::integer("offset")],
    run: Run::OnShard(getbit),
    ..CommandSpec::DEFAULT
};

static SETBIT: CommandSpec = CommandSpec {
    name: "setbit",
    summary: "Sets a bit of the string that a key holds, which grows as far as that, and answers what it was.",
    since: "2.2.0",
    complexity: "O(1)",
    group: Group::Bitmap,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::integer("offset"), Arg::integer("value")],
    run: Run::OnShard(setbit),
    ..CommandSpec::DEFAULT
};

/// Where a bit is: its byte, and its place in that.
fn place_of(offset: u64) -> (usize, u8) {
    ((offset / 8) as usize, 0x80 >> (offset % 8))
}

fn getbit(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (at, bit) = place_of(bit_offset_arg(cx, args.at(2))?);
    let key = cx.ks.key(args.at(1));
    let is_set = cx
        .ks
        .read_string(&key)?
        .is_some_and(|value| value.with(|bytes| bytes.get(at).is_some_and(|byte| byte & bit != 0)));
    cx.reply.int(i64::from(is_set));
    Ok(())
}

fn setbit(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (at, bit) = place_of(bit_offset_arg(cx, args.at(2))?);
    let wanted = match args.at(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandError::err("bit is not an integer or out of range")),
    };
    let key = cx.ks.key(args.at(1));
    let (was_set, has_grown) = cx.ks.change_string(&key, std::iter::once(at..at + 1), |bytes| {
        let old = bytes[at];
        bytes[at] = if wanted { old | bit } else { old & !bit };
        old & bit != 0
    })?;
    if has_grown || was_set != wanted {
        cx.ks.changed(&key, NotifyClass::STRING, "setbit", 1);
    }
    cx.reply.int(i64::from(was_set));
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&GETBIT, &SETBIT];
