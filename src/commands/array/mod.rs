//! The array type and the AR* commands of Redis 8.8.
//!
//! An array maps indexes from 0 to [`INDEX_MAX`] to strings. It has a *cursor*, the index that
//! `ARINSERT` or `ARRING` has written last. An array without elements is deleted.

mod aggregate;
mod grep;
mod insert;
mod predicate;
mod read;
mod value;
mod write;

use std::ops::RangeInclusive;

use tsubame_base::protocol::{Args, Reply};
use tsubame_types::sparse_array::Size;
pub use value::TYPE;

use self::value::INDEX_MAX;
use super::cost::BYTES_PER_STEP;
use super::{Acl, Arg, CommandError, CommandSpec, Flags, Group, KeyFlags, KeySpec, int_arg};

pub const ACL: Acl = Acl::extension(8);

pub static COMMANDS: &[&[&CommandSpec]] =
    &[aggregate::COMMANDS, grep::COMMANDS, insert::COMMANDS, read::COMMANDS, write::COMMANDS];

const INVALID_INDEX: CommandError = CommandError::err("invalid array index");

const KEY: Arg = Arg::key("key");
const INDEX: Arg = Arg::integer("index");
const START: Arg = Arg::integer("start");
const END: Arg = Arg::integer("end");
const VALUES: Arg = Arg::string("value").multiple();
const LIMIT: Arg = Arg::integer("limit").token("LIMIT");

const READ: CommandSpec = CommandSpec {
    since: "8.8.0",
    complexity: "O(log(N)+M) where N is the number of elements and M the number in the range.",
    group: Group::Array,
    flags: Flags::READONLY,
    acl: ACL,
    keys: &[KeySpec::at(1).read_only()],
    ..CommandSpec::DEFAULT
};

const WRITE: CommandSpec = CommandSpec {
    complexity: "O(M*log(N)) where N is the number of elements and M the number of arguments.",
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    ..READ
};

/// Two inclusive bounds. If the first is the higher one, the elements are visited in reverse.
struct Bounds {
    range: RangeInclusive<u64>,
    is_reverse: bool,
}

impl Bounds {
    fn new(start: u64, end: u64) -> Self {
        Self { range: start.min(end)..=start.max(end), is_reverse: start > end }
    }

    /// Parses the arguments at `at` and after it.
    fn parse(args: &Args<'_>, at: usize) -> Result<Self, CommandError> {
        Ok(Self::new(parse_index(args.at(at))?, parse_index(args.at(at + 1))?))
    }
}

fn parse_index(text: &[u8]) -> Result<u64, CommandError> {
    parse_unsigned(text).filter(|index| *index <= INDEX_MAX).ok_or(INVALID_INDEX)
}

/// Like Redis, this accepts leading spaces, a plus sign and leading zeros.
fn parse_unsigned(text: &[u8]) -> Option<u64> {
    str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

fn parse_limit(args: &Args<'_>, at: usize) -> Result<usize, CommandError> {
    match int_arg(args, at)? {
        ..=0 => Err(CommandError::err("LIMIT must be positive")),
        limit => Ok(limit as usize),
    }
}

/// Returns the cost of reading elements of this size.
fn read_steps(size: Size) -> usize {
    size.count + size.bytes / BYTES_PER_STEP
}

/// Writes an index or a length. RESP integers are signed, so a higher one is a big number.
fn write_index(reply: &mut Reply<'_>, index: u64) {
    match i64::try_from(index) {
        Ok(index) => reply.int(index),
        Err(_) => reply.big_number(itoa::Buffer::new().format(index).as_bytes()),
    }
}

fn write_optional(reply: &mut Reply<'_>, value: Option<&[u8]>) {
    match value {
        Some(value) => reply.bulk(value),
        None => reply.null(),
    }
}
