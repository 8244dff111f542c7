//! Single-bit commands: `GETBIT` and `SETBIT`.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent};

use super::parse_bit_offset;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static GETBIT: CommandSpec = CommandSpec {
    name: "getbit",
    summary: "Returns the bit at an offset in a string.",
    since: "2.2.0",
    complexity: "O(1)",
    group: Group::Bitmap,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::integer("offset")],
    run: Run::OnShard(getbit),
    ..CommandSpec::DEFAULT
};

static SETBIT: CommandSpec = CommandSpec {
    name: "setbit",
    summary: "Sets or clears the bit at an offset in a string, growing the string if necessary, \
        and returns the old bit.",
    since: "2.2.0",
    complexity: "O(1)",
    group: Group::Bitmap,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::integer("offset"), Arg::integer("value")],
    run: Run::OnShard(setbit),
    ..CommandSpec::DEFAULT
};

/// Returns the byte index and the mask of a bit offset.
fn byte_and_mask(offset: u64) -> (usize, u8) {
    ((offset / 8) as usize, 0x80 >> (offset % 8))
}

fn getbit(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (byte_index, mask) = byte_and_mask(parse_bit_offset(cx, args.at(2))?);
    let key = cx.ks.key(args.at(1));
    let is_set = cx.ks.read_string(&key)?.is_some_and(|value| {
        value.with(|bytes| bytes.get(byte_index).is_some_and(|byte| byte & mask != 0))
    });
    cx.reply.int(i64::from(is_set));
    Ok(())
}

fn setbit(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (byte_index, mask) = byte_and_mask(parse_bit_offset(cx, args.at(2))?);
    let new_bit = match args.at(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandError::err("bit is not an integer or out of range")),
    };
    cx.check_value_fits(byte_index + 1)?;
    let key = cx.ks.key(args.at(1));
    let (was_set, has_grown) =
        cx.ks.modify_string(&key, std::iter::once(byte_index..byte_index + 1), |bytes| {
            let old = bytes[byte_index];
            bytes[byte_index] = if new_bit { old | mask } else { old & !mask };
            old & mask != 0
        })?;
    if has_grown || was_set != new_bit {
        cx.ks.record(&key, Change::new(KeyEvent::Setbit, 1));
    }
    cx.reply.int(i64::from(was_set));
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&GETBIT, &SETBIT];
