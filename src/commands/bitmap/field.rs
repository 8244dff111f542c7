//! Commands on integers of any width within a string: BITFIELD, BITFIELD_RO.

use smallvec::SmallVec;

use super::bit_offset;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};
use crate::keyspace::NotifyClass;
use crate::protocol::{Args, Reply, parse_i64};
use crate::types::bitfield::{FieldType, Overflow};

static BITFIELD: CommandSpec = CommandSpec {
    name: "bitfield",
    summary: "Reads and changes integers of any width within the string that a key holds.",
    since: "3.2.0",
    complexity: "O(1) for each subcommand specified",
    group: Group::Bitmap,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1)
        .with(KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE).or(KeyFlags::VARIABLE_FLAGS))
        .note("With `GET` alone the key is only read.")],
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
                                Arg::word("wrap", "WRAP"),
                                Arg::word("sat", "SAT"),
                                Arg::word("fail", "FAIL"),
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
    summary: "Reads integers of any width within the string that a key holds.",
    since: "6.0.0",
    complexity: "O(1) for each subcommand specified",
    group: Group::Bitmap,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.or(Flags::FAST),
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

/// What is done to the key: nothing but reading if all that can be told is GET.
fn key_flags(args: &Args<'_>) -> KeyFlags {
    let mut index = 2;
    while index < args.len() {
        let left = args.len() - index - 1;
        index += if args.is(index, "get") && left >= 2 {
            3
        } else if args.is(index, "overflow") && left >= 1 {
            2
        } else {
            return KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE);
        };
    }
    KeyFlags::RO.or(KeyFlags::ACCESS)
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Get,
    Set(i64),
    Increment(i64),
}

/// One thing that is asked for.
#[derive(Debug, Clone, Copy)]
struct Operation {
    action: Action,
    field: FieldType,
    offset: u64,
    overflow: Overflow,
}

type Operations = SmallVec<[Operation; 4]>;

fn parse(cx: &Cx<'_>, args: &Args<'_>) -> Result<Operations, CommandError> {
    let (mut operations, mut overflow, mut index) = (Operations::new(), Overflow::Wrap, 2);
    while index < args.len() {
        let left = args.len() - index - 1;
        if args.is(index, "overflow") && left >= 1 {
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
        if !(is_get || is_set || args.is(index, "incrby")) || left < operands {
            return Err(CommandError::Syntax);
        }
        let field = field_type(args.at(index + 1))?;
        let offset = field_offset(cx, args.at(index + 2), field)?;
        let action = match (is_get, is_set) {
            (true, _) => Action::Get,
            (_, true) => Action::Set(int_arg(args, index + 3)?),
            _ => Action::Increment(int_arg(args, index + 3)?),
        };
        operations.push(Operation { action, field, offset, overflow });
        index += 1 + operands;
    }
    Ok(operations)
}

/// `i1` to `i64`, `u1` to `u63`.
fn field_type(text: &[u8]) -> Result<FieldType, CommandError> {
    let parts = match text {
        [b'i', bits @ ..] => Some((true, 64, bits)),
        [b'u', bits @ ..] => Some((false, 63, bits)),
        _ => None,
    };
    parts
        .and_then(|(is_signed, max, bits)| {
            let bits = parse_i64(bits).filter(|bits| (1..=max).contains(bits))?;
            Some(FieldType { is_signed, bits: bits as u32 })
        })
        .ok_or(CommandError::err(
            "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        ))
}

/// The number of a bit, or with `#` that of a field among fields of the same width.
fn field_offset(cx: &Cx<'_>, text: &[u8], field: FieldType) -> Result<u64, CommandError> {
    let offset = match text {
        [b'#', index @ ..] => {
            parse_i64(index).and_then(|index| index.checked_mul(i64::from(field.bits)))
        }
        _ => parse_i64(text),
    };
    bit_offset(cx, offset)
}

impl Operation {
    /// Reads, and so does not change the string.
    fn read(self, bytes: &[u8], reply: &mut Reply<'_>) {
        reply.int(self.field.read(bytes, self.offset));
    }

    /// Answers whether the field was written, and whether that changed it.
    fn run(self, bytes: &mut [u8], reply: &mut Reply<'_>) -> (bool, bool) {
        let old = self.field.read(bytes, self.offset);
        let wanted = match self.action {
            Action::Get => {
                self.read(bytes, reply);
                return (false, false);
            }
            Action::Set(value) if self.field.is_signed => i128::from(value),
            // A negative one is a very large one here.
            Action::Set(value) => i128::from(value as u64),
            Action::Increment(by) => i128::from(old) + i128::from(by),
        };
        let Some(new) = self.field.fit(wanted, self.overflow) else {
            reply.null();
            return (false, false);
        };
        reply.int(if matches!(self.action, Action::Set(_)) { old } else { new });
        self.field.write(bytes, self.offset, new);
        (true, new != old)
    }
}

fn bitfield(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let operations = parse(cx, args)?;
    let writes = operations.iter().filter(|operation| !matches!(operation.action, Action::Get));
    let parts = writes.map(|write| {
        let end = write.offset + u64::from(write.field.bits);
        (write.offset / 8) as usize..end.div_ceil(8) as usize
    });
    if parts.clone().next().is_none() {
        return answer(cx, args, &operations);
    }
    let key = cx.ks.key(args.at(1));
    let (mut written, mut different) = (0, 0);
    let reply = &mut cx.reply;
    let ((), has_grown) = cx.ks.change_string(&key, parts, |bytes| {
        reply.array(operations.len());
        for operation in &operations {
            let (is_written, is_different) = operation.run(bytes, reply);
            written += usize::from(is_written);
            different += usize::from(is_different);
        }
    })?;
    let changes = if has_grown { written } else { different };
    if changes > 0 {
        cx.ks.changed(&key, NotifyClass::STRING, "setbit", changes);
    }
    Ok(())
}

fn bitfield_ro(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let operations = parse(cx, args)?;
    if operations.iter().any(|operation| !matches!(operation.action, Action::Get)) {
        return Err(CommandError::err("BITFIELD_RO only supports the GET subcommand"));
    }
    answer(cx, args, &operations)
}

/// Reads fields, of which a missing key has zeros.
fn answer(cx: &mut Cx<'_>, args: &Args<'_>, operations: &[Operation]) -> CommandResult {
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
