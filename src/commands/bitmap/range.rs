//! Commands that scan a range of bits: `BITCOUNT`, `BITPOS` and `BITRANGEINTARRAY`.

use std::ops::Range;

use tsubame_base::protocol::Args;
use tsubame_types::bits;

use crate::commands::cost::{BYTES_PER_STEP, PROBE_STEPS, offload_if_expensive};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
    int_arg,
};

static BITCOUNT: CommandSpec = CommandSpec {
    name: "bitcount",
    summary: "Counts the set bits in a string or in a range of it.",
    since: "2.6.0",
    complexity: "O(N)",
    group: Group::Bitmap,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), RANGE],
    history: &[("7.0.0", "New option `BYTE|BIT`."), ("8.0.0", "`end` is optional.")],
    run: Run::OnShard(bitcount),
    ..CommandSpec::DEFAULT
};

static BITPOS: CommandSpec = CommandSpec {
    name: "bitpos",
    summary: "Returns the position of the first 1 or 0 bit in a string or in a range of it.",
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

static BITRANGEINTARRAY: CommandSpec = CommandSpec {
    name: "bitrangeintarray",
    summary: "Returns the offsets of the 1 or 0 bits in a range of a string.",
    since: "8.12.0",
    complexity: "O(N)",
    group: Group::Bitmap,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::BITMAP,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::integer("start"),
        Arg::integer("end"),
        UNIT,
        Arg::integer("limit").token("LIMIT").optional(),
        Arg::pure_token("zeros", "ZEROS").optional(),
    ],
    run: Run::OnShard(bitrangeintarray),
    ..CommandSpec::DEFAULT
};

/// The number of bits that a search scans before it considers its cost.
const PROBE_BITS: u64 = (PROBE_STEPS * BYTES_PER_STEP * 8) as u64;

const UNIT: Arg =
    Arg::one_of("unit", &[Arg::pure_token("byte", "BYTE"), Arg::pure_token("bit", "BIT")])
        .optional();

const RANGE: Arg = Arg::block(
    "range",
    &[
        Arg::integer("start"),
        Arg::block("end-unit-block", &[Arg::integer("end"), UNIT.since("7.0.0")]).optional(),
    ],
)
.optional();

/// The arguments `[start [end [BYTE|BIT]]]`. Both ends are inclusive, and negative indexes count
/// from the end.
#[derive(Debug, Clone, Copy)]
struct RangeArgs {
    start: i64,
    end: Option<i64>,
    /// Bits per index unit: 8 for `BYTE`, 1 for `BIT`.
    unit_bits: i64,
}

impl RangeArgs {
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

    /// A reversed range is empty even if both ends are before the string and would be clamped to
    /// its start. This does not apply to `BITPOS`.
    fn is_backwards(self) -> bool {
        self.start < 0 && self.end.is_some_and(|end| end < self.start)
    }

    /// Returns the selected bit range in a string of `len` bytes.
    fn to_bit_range(self, len: usize) -> Range<u64> {
        let len = len as i64 * 8 / self.unit_bits;
        let resolve_index = |at: i64| if at < 0 { (at + len).max(0) } else { at };
        let (start, end) =
            (resolve_index(self.start), resolve_index(self.end.unwrap_or(-1)).min(len - 1));
        if start > end {
            return 0..0;
        }
        (start * self.unit_bits) as u64..((end + 1) * self.unit_bits) as u64
    }
}

/// Returns the estimated cost of scanning these bits.
fn scan_cost(bits: &Range<u64>) -> usize {
    ((bits.end - bits.start) / 8) as usize / BYTES_PER_STEP
}

fn bitcount(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() == 5 && cx.identity().is_redis() {
        // Valkey checks the unit before the end.
        int_arg(args, 3)?;
    }
    let range_args = RangeArgs::parse(&args.from(2))?;
    let key = cx.ks.key(args.at(1));
    let value = cx.ks.read_string(&key)?;
    offload_if_expensive(
        value.map_or(0, |value| scan_cost(&range_args.to_bit_range(value.len()))),
        cx.can_offload,
    )?;
    let count = value.filter(|_| !range_args.is_backwards()).map_or(0, |value| {
        value.with(|bytes| bits::count(bytes, range_args.to_bit_range(bytes.len())))
    });
    cx.reply.int(count as i64);
    Ok(())
}

fn bitpos(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let target_bit = match int_arg(args, 2)? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::err("The bit argument must be 1 or 0.")),
    };
    let range_args = RangeArgs::parse(&args.from(3))?;
    let key = cx.ks.key(args.at(1));
    let Some(value) = cx.ks.read_string(&key)? else {
        // A missing key is treated as an infinite string of zeros.
        cx.reply.int(if target_bit { -1 } else { 0 });
        return Ok(());
    };
    let range = range_args.to_bit_range(value.len());
    let prefix_end = range.end.min(range.start + PROBE_BITS);
    let find = |range| value.with(|bytes| bits::find(bytes, range, target_bit));
    let mut found = find(range.start..prefix_end);
    if found.is_none() {
        offload_if_expensive(scan_cost(&range), cx.can_offload)?;
        let is_open_ended = range_args.end.is_none() && !range.is_empty();
        // Without an explicit end, the string is treated as padded with zeros.
        found = find(prefix_end..range.end).or((!target_bit && is_open_ended).then_some(range.end));
    }
    cx.reply.int(found.map_or(-1, |at| at as i64));
    Ok(())
}

fn bitrangeintarray(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let mut range_args = RangeArgs::parse(&args.first(4).from(2))?;
    let (mut limit, mut target_bit, mut index) = (usize::MAX, true, 4);
    while index < args.len() {
        match args.at(index).to_ascii_lowercase().as_slice() {
            b"byte" => range_args.unit_bits = 8,
            b"bit" => range_args.unit_bits = 1,
            b"zeros" => target_bit = false,
            b"limit" if index + 1 < args.len() => {
                index += 1;
                limit = int_arg(args, index)?.try_into().map_err(|_| CommandError::NotPositive)?;
            }
            _ => return Err(CommandError::Syntax),
        }
        index += 1;
    }
    // The reply can be a hundred times as large as the string.
    let len_max = cx.random_reply_len_max(0)?;
    let key = cx.ks.key(args.at(1));
    let value = cx.ks.read_string(&key)?.filter(|_| limit > 0 && !range_args.is_backwards());
    let Some(value) = value else {
        cx.reply.array(0);
        return Ok(());
    };
    let Range { start, mut end } = range_args.to_bit_range(value.len());
    let (header, mut at, mut count) = (cx.reply.defer_len(), start, 0);
    while at < end {
        // The cost depends on the density of the bits, so it is known only during the scan.
        offload_if_expensive(count + scan_cost(&(start..at)), cx.can_offload)?;
        let probe_end = end.min(at + PROBE_BITS);
        let Some(bit) = value.with(|bytes| bits::find(bytes, at..probe_end, target_bit)) else {
            at = probe_end;
            continue;
        };
        cx.reply.int(bit as i64);
        if cx.reply.len() > len_max {
            return Err(CommandError::err("the reply is too large, use LIMIT"));
        }
        (at, count) = (bit + 1, count + 1);
        if count == limit {
            // Complete the byte, so that the next page can start at the following one.
            end = at.next_multiple_of(range_args.unit_bits as u64);
        }
    }
    cx.reply.end_array(header, count);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BITCOUNT, &BITPOS, &BITRANGEINTARRAY];
