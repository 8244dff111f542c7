//! Commands that count what combined sets have: SINTERCARD, and SUNIONCARD and SDIFFCARD of Redis 8.10.

use super::algebra::{self, Keys};
use crate::commands::weight::{count_up_to, weigh};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
};
use crate::protocol::{Args, parse_i64};
use crate::types::hll;
use crate::types::set::Set;

const NUMKEYS: Arg = Arg::integer("numkeys");
const KEYS: Arg = Arg::key("key").multiple();
const LIMIT: Arg = Arg::integer("limit").token("LIMIT").optional();

static SDIFFCARD: CommandSpec = CommandSpec {
    name: "sdiffcard",
    summary: "Counts what is in the first set and in none of the others, up to a limit.",
    since: "8.10.0",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::counted(1).read_only()],
    args: &[NUMKEYS, KEYS, LIMIT],
    run: Run::OnShard(sdiffcard),
    ..CommandSpec::DEFAULT
};

static SINTERCARD: CommandSpec = CommandSpec {
    name: "sintercard",
    summary: "Counts what is in all of the sets, up to a limit.",
    since: "7.0.0",
    complexity: "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::counted(1).read_only()],
    args: &[NUMKEYS, KEYS, LIMIT],
    run: Run::OnShard(sintercard),
    ..CommandSpec::DEFAULT
};

static SUNIONCARD: CommandSpec = CommandSpec {
    name: "sunioncard",
    summary: "Counts what is in any of the sets, up to a limit; about, if asked so.",
    since: "8.10.0",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::counted(1).read_only()],
    args: &[NUMKEYS, KEYS, Arg::word("approx", "APPROX").optional(), LIMIT],
    run: Run::OnShard(sunioncard),
    ..CommandSpec::DEFAULT
};

/// `numkeys key [key ...] [LIMIT limit]`, and APPROX where that is understood.
struct Request<'a> {
    keys: Args<'a>,
    limit: usize,
    is_approximate: bool,
}

impl<'a> Request<'a> {
    fn parse(args: &Args<'a>, may_approximate: bool) -> Result<Self, CommandError> {
        let count = match parse_i64(args.at(1)) {
            Some(count @ 1..) => count as usize,
            _ => return Err(CommandError::err("numkeys should be greater than 0")),
        };
        if count > args.len() - 2 {
            return Err(CommandError::err("Number of keys can't be greater than number of args"));
        }
        let keys = args.from(2).first(count);
        let mut request = Self { keys, limit: usize::MAX, is_approximate: false };
        let mut index = 2 + count;
        while index < args.len() {
            if may_approximate && args.is(index, "approx") {
                request.is_approximate = true;
            } else if args.is(index, "limit") && index + 1 < args.len() {
                index += 1;
                request.limit = match parse_i64(args.at(index)) {
                    Some(0) => usize::MAX,
                    Some(limit @ 1..) => limit as usize,
                    _ => return Err(CommandError::err("LIMIT can't be negative")),
                };
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        Ok(request)
    }
}

fn sintercard(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let request = Request::parse(args, false)?;
    let keys = Keys::of(cx, request.keys.iter());
    let operands = keys.operands(&cx.ks)?;
    let found = algebra::candidates(&operands).map(|(_, is_common)| is_common);
    let common =
        count_up_to(found, request.limit, algebra::to_intersect(&operands), cx.can_go_apart)?;
    cx.reply.len_int(common);
    Ok(())
}

fn sdiffcard(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let request = Request::parse(args, false)?;
    let keys = Keys::of(cx, request.keys.iter());
    let operands = keys.operands(&cx.ks)?;
    weigh(algebra::to_subtract(&operands), cx.can_go_apart)?;
    let mut left = 0;
    algebra::subtract(&operands, |_| {
        left += 1;
        left < request.limit
    });
    cx.reply.len_int(left);
    Ok(())
}

fn sunioncard(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let request = Request::parse(args, true)?;
    let keys = Keys::of(cx, request.keys.iter());
    let operands = keys.operands(&cx.ks)?;
    weigh(algebra::to_unite(&operands), cx.can_go_apart)?;
    let sets = || operands.iter().flatten();
    let count = match sets().collect::<Vec<_>>()[..] {
        [] => 0,
        [only] => only.len(),
        _ if request.is_approximate => estimate(sets().copied())?,
        _ => {
            let mut count = 0;
            algebra::unite(&operands, |_| {
                count += 1;
                count < request.limit
            });
            count
        }
    };
    cx.reply.len_int(count.min(request.limit));
    Ok(())
}

/// About how many different members the sets have together, in 16 KB whatever that is.
fn estimate<'a>(sets: impl Iterator<Item = &'a Set>) -> Result<usize, CommandError> {
    let (mut sketch, mut digits) = (hll::empty(), itoa::Buffer::new());
    hll::make_dense(&mut sketch)?;
    for member in sets.flat_map(|set| set.iter()) {
        hll::add(&mut sketch, member.bytes(&mut digits), 0)?;
    }
    Ok(hll::count(&sketch)? as usize)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SDIFFCARD, &SINTERCARD, &SUNIONCARD];
