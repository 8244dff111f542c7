//! `BITFIELD` and `BITFIELD_RO`, which access integers of arbitrary width within a string.

use smallvec::SmallVec;
use tsubame_base::protocol::{Args, Reply, parse_i64};
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::bitfield::{FieldType, Overflow};

use super::check_bit_offset;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};

static BITFIELD: CommandSpec = CommandSpec {
    name: "bitfield",
    summary: "Reads and modifies integer fields of arbitrary width in a string.",
    since: "3.2.0",
    complexity: "O(1) for each subcommand specified",
    group: Group::Bitmap,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1)
        .with(
            KeyFlags::RW
                .union(KeyFlags::ACCESS)
                .union(KeyFlags::UPDATE)
                .union(KeyFlags::VARIABLE_FLAGS),
        )
        .with_notes("The key is only read if all operations are `GET`.")],
    key_flags: Some(key_flags),
    args: &[
        Arg::key("key"),
        Arg::one_of(
            "operation",
            &[
                Arg::block("get-block", &[Arg::string("encoding"), Arg::integer("offset")])
                    .token("GET"),
                Arg::block(
                    "write",
                    &[
                        Arg::one_of(
                            "overflow-block",
                            &[
                                Arg::pure_token("wrap", "WRAP"),
                                Arg::pure_token("sat", "SAT"),
                                Arg::pure_token("fail", "FAIL"),
                            ],
                        )
                        .token("OVERFLOW")
                        .optional(),
                        Arg::one_of(
                            "write-operation",
                            &[
                                Arg::block(
                                    "set-block",
                                    &[
                                        Arg::string("encoding"),
                                        Arg::integer("offset"),
                                        Arg::integer("value"),
                                    ],
                                )
                                .token("SET"),
                                Arg::block(
                                    "incrby-block",
                                    &[
                                        Arg::string("encoding"),
                                        Arg::integer("offset"),
                                        Arg::integer("increment"),
                                    ],
                                )
                                .token("INCRBY"),
                            ],
                        ),
                    ],
                ),
            ],
        )
        .optional()
        .multiple(),
    ],
    run: Run::OnShard(bitfield),
    ..CommandSpec::DEFAULT
};

static BITFIELD_RO: CommandSpec = CommandSpec {
    name: "bitfield_ro",
    summary: "Reads integer fields of arbitrary width from a string.",
    since: "6.0.0",
    complexity: "O(1) for each subcommand specified",
    group: Group::Bitmap,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block("get-block", &[Arg::string("encoding"), Arg::integer("offset")])
            .token("GET")
            .optional()
            .multiple()
            .multiple_token(),
    ],
    run: Run::OnShard(bitfield_ro),
    ..CommandSpec::DEFAULT
};

/// Returns read-only flags if the arguments consist only of `GET` and `OVERFLOW`, and write flags
/// otherwise.
fn key_flags(args: &Args<'_>) -> KeyFlags {
    let mut index = 2;
    while index < args.len() {
        let remaining = args.len() - index - 1;
        index += if args.is(index, "get") && remaining >= 2 {
            3
        } else if args.is(index, "overflow") && remaining >= 1 {
            2
        } else {
            return KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE);
        };
    }
    KeyFlags::RO.union(KeyFlags::ACCESS)
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Get,
    Set(i64),
    Increment(i64),
}

/// One parsed `GET`, `SET` or `INCRBY` subcommand.
#[derive(Debug, Clone, Copy)]
struct FieldOp {
    action: Action,
    field: FieldType,
    offset: u64,
    overflow: Overflow,
}

type FieldOps = SmallVec<[FieldOp; 4]>;

fn parse_operations(cx: &Cx<'_>, args: &Args<'_>) -> Result<FieldOps, CommandError> {
    let (mut operations, mut overflow, mut index) = (FieldOps::new(), Overflow::Wrap, 2);
    while index < args.len() {
        let remaining = args.len() - index - 1;
        if args.is(index, "overflow") && remaining >= 1 {
            overflow = match args.at(index + 1).to_ascii_lowercase().as_slice() {
                b"wrap" => Overflow::Wrap,
                b"sat" => Overflow::Saturate,
                b"fail" => Overflow::Fail,
                _ => return Err(CommandError::err("Invalid OVERFLOW type specified")),
            };
            index += 2;
            continue;
        }
        let (is_get, is_set) = (args.is(index, "get"), args.is(index, "set"));
        let operands = if is_get { 2 } else { 3 };
        if !(is_get || is_set || args.is(index, "incrby")) || remaining < operands {
            return Err(CommandError::Syntax);
        }
        let field = parse_field_type(args.at(index + 1))?;
        let offset = parse_field_offset(cx, args.at(index + 2), field)?;
        let action = match (is_get, is_set) {
            (true, _) => Action::Get,
            (_, true) => Action::Set(int_arg(args, index + 3)?),
            _ => Action::Increment(int_arg(args, index + 3)?),
        };
        operations.push(FieldOp { action, field, offset, overflow });
        index += 1 + operands;
    }
    Ok(operations)
}

/// Parses a field type: `i1` to `i64`, or `u1` to `u63`.
fn parse_field_type(text: &[u8]) -> Result<FieldType, CommandError> {
    let parsed = match text {
        [b'i', bits @ ..] => Some((true, 64, bits)),
        [b'u', bits @ ..] => Some((false, 63, bits)),
        _ => None,
    };
    parsed
        .and_then(|(is_signed, max, bits)| {
            let bits = parse_i64(bits).filter(|bits| (1..=max).contains(bits))?;
            Some(FieldType { is_signed, bits: bits as u32 })
        })
        .ok_or(CommandError::err(
            "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        ))
}

/// Parses a bit offset. With a `#` prefix, the number is multiplied by the width of the field.
fn parse_field_offset(cx: &Cx<'_>, text: &[u8], field: FieldType) -> Result<u64, CommandError> {
    let offset = match text {
        [b'#', index @ ..] => {
            parse_i64(index).and_then(|index| index.checked_mul(i64::from(field.bits)))
        }
        _ => parse_i64(text),
    };
    check_bit_offset(cx, offset)
}

impl FieldOp {
    /// Replies with the value of the field.
    fn read(self, bytes: &[u8], reply: &mut Reply<'_>) {
        reply.int(self.field.read(bytes, self.offset));
    }

    /// Executes the operation and writes its reply. Returns whether the field was written, and
    /// whether its value changed.
    fn execute(self, bytes: &mut [u8], reply: &mut Reply<'_>) -> (bool, bool) {
        let old = self.field.read(bytes, self.offset);
        let requested = match self.action {
            Action::Get => {
                self.read(bytes, reply);
                return (false, false);
            }
            Action::Set(value) if self.field.is_signed => i128::from(value),
            // For an unsigned field, a negative value is reinterpreted as a large positive one.
            Action::Set(value) => i128::from(value as u64),
            Action::Increment(increment) => i128::from(old) + i128::from(increment),
        };
        let Some(new) = self.field.apply_overflow(requested, self.overflow) else {
            reply.null();
            return (false, false);
        };
        reply.int(if matches!(self.action, Action::Set(_)) { old } else { new });
        self.field.write(bytes, self.offset, new);
        (true, new != old)
    }
}

fn bitfield(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let operations = parse_operations(cx, args)?;
    let writes = operations.iter().filter(|operation| !matches!(operation.action, Action::Get));
    let ranges = writes.map(|write| {
        let end = write.offset + u64::from(write.field.bits);
        (write.offset / 8) as usize..end.div_ceil(8) as usize
    });
    let Some(len) = ranges.clone().map(|range| range.end).max() else {
        return read_fields(cx, args, &operations);
    };
    cx.check_value_fits(len)?;
    let key = cx.ks.key(args.at(1));
    let (mut written, mut changed) = (0, 0);
    let reply = &mut cx.reply;
    let ((), has_grown) = cx.ks.modify_string(&key, ranges, |bytes| {
        reply.array(operations.len());
        for operation in &operations {
            let (is_written, is_changed) = operation.execute(bytes, reply);
            written += usize::from(is_written);
            changed += usize::from(is_changed);
        }
    })?;
    let changes = if has_grown { written } else { changed };
    if changes > 0 {
        cx.ks.record(&key, Change::new(KeyEvent::Setbit, changes));
    } else if has_grown {
        // Every write has failed, but the string was created or extended for them. Redis and
        // Valkey do not propagate that, so their replicas diverge.
        cx.ks.propagate_as(|cmd| cmd.args(args.iter()));
        cx.ks.record(&key, Change::new(KeyEvent::BitfieldGrowth, 0));
    }
    Ok(())
}

fn bitfield_ro(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let operations = parse_operations(cx, args)?;
    if operations.iter().any(|operation| !matches!(operation.action, Action::Get)) {
        return Err(CommandError::err("BITFIELD_RO only supports the GET subcommand"));
    }
    read_fields(cx, args, &operations)
}

/// Replies to operations that are all `GET`. A missing key reads as zeros.
fn read_fields(cx: &mut Cx<'_>, args: &Args<'_>, operations: &[FieldOp]) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let value = cx.ks.read_string(&key)?;
    let reply = &mut cx.reply;
    reply.array(operations.len());
    let mut read = |bytes: &[u8]| {
        operations.iter().for_each(|operation| operation.read(bytes, reply));
    };
    match value {
        Some(value) => value.with(read),
        None => read(b""),
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BITFIELD, &BITFIELD_RO];
