//! Commands that look through a range of bits: BITCOUNT, BITPOS.

use std::ops::Range;

use crate::commands::weight::{BYTES, TRIED, weigh};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
    int_arg,
};
use crate::protocol::Args;
use crate::types::bits;

static BITCOUNT: CommandSpec = CommandSpec {
    name: "bitcount",
    summary: "Counts the bits that are one in the string that a key holds, or in a part of it.",
    since: "2.6.0",
    complexity: "O(N)",
    group: Group::Bitmap,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), RANGE],
    history: &[("7.0.0", "New option `BYTE|BIT`."), ("8.0.0", "`end` may be left out.")],
    run: Run::OnShard(bitcount),
    ..CommandSpec::DEFAULT
};

static BITPOS: CommandSpec = CommandSpec {
    name: "bitpos",
    summary: "Finds the first bit that is one, or zero, in the string that a key holds, or in a part of it.",
    since: "2.8.7",
    complexity: "O(N)",
    group: Group::Bitmap,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::integer("bit"), RANGE],
    history: &[("7.0.0", "New option `BYTE|BIT`.")],
    run: Run::OnShard(bitpos),
    ..CommandSpec::DEFAULT
};

const RANGE: Arg = Arg::block(
    "range",
    &[
        Arg::integer("start"),
        Arg::block(
            "end-unit-block",
            &[
                Arg::integer("end"),
                Arg::one_of("unit", &[Arg::word("byte", "BYTE"), Arg::word("bit", "BIT")])
                    .optional()
                    .since("7.0.0"),
            ],
        )
        .optional(),
    ],
)
.optional();

/// `[start [end [BYTE|BIT]]]`, both ends included and negative from the end.
#[derive(Debug, Clone, Copy)]
struct Part {
    start: i64,
    end: Option<i64>,
    /// What is counted so: 8 bits, or 1.
    unit_bits: i64,
}

impl Part {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        if args.len() > 3 {
            return Err(CommandError::Syntax);
        }
        let start = if args.is_empty() { 0 } else { int_arg(args, 0)? };
        let unit_bits = match args.len() {
            3 if args.is(2, "bit") => 1,
            3 if !args.is(2, "byte") => return Err(CommandError::Syntax),
            _ => 8,
        };
        let end = if args.len() < 2 { None } else { Some(int_arg(args, 1)?) };
        Ok(Self { start, end, unit_bits })
    }

    /// The bits of a string of so many bytes that are meant.
    fn of(self, len: usize) -> Range<u64> {
        let len = len as i64 * 8 / self.unit_bits;
        let from_start = |at: i64| if at < 0 { (at + len).max(0) } else { at };
        let (start, end) =
            (from_start(self.start), from_start(self.end.unwrap_or(-1)).min(len - 1));
        if start > end {
            return 0..0;
        }
        (start * self.unit_bits) as u64..((end + 1) * self.unit_bits) as u64
    }
}

/// Steps that it takes to go through these bits.
fn steps(bits: &Range<u64>) -> usize {
    ((bits.end - bits.start) / 8) as usize / BYTES
}

fn bitcount(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let part = Part::parse(&args.from(2))?;
    let key = cx.ks.key(args.at(1));
    let value = cx.ks.read_string(&key)?;
    weigh(value.map_or(0, |value| steps(&part.of(value.len()))), cx.can_go_apart)?;
    // Also where both ends lie before the string, and would both become its start.
    let is_backwards = part.start < 0 && part.end.is_some_and(|end| end < part.start);
    let count = value
        .filter(|_| !is_backwards)
        .map_or(0, |value| value.with(|bytes| bits::count(bytes, part.of(bytes.len()))));
    cx.reply.int(count as i64);
    Ok(())
}

fn bitpos(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let wanted = match int_arg(args, 2)? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::err("The bit argument must be 1 or 0.")),
    };
    let part = Part::parse(&args.from(3))?;
    let key = cx.ks.key(args.at(1));
    let Some(value) = cx.ks.read_string(&key)? else {
        // As if there were zeros without end.
        cx.reply.int(if wanted { -1 } else { 0 });
        return Ok(());
    };
    let range = part.of(value.len());
    let near = range.end.min(range.start + (TRIED * BYTES * 8) as u64);
    let find = |range| value.with(|bytes| bits::find(bytes, range, wanted));
    let mut found = find(range.start..near);
    if found.is_none() {
        weigh(steps(&range), cx.can_go_apart)?;
        let is_open = part.end.is_none() && !range.is_empty();
        // Without an end the string is continued by zeros.
        found = find(near..range.end).or((!wanted && is_open).then_some(range.end));
    }
    cx.reply.int(found.map_or(-1, |at| at as i64));
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BITCOUNT, &BITPOS];
