//! Commands that count the result of a set operation: SINTERCARD, and SUNIONCARD and SDIFFCARD from
//! Redis 8.10.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_types::hll;
use tsubame_types::set::LiveSet;

use super::algebra::{self, SourceKeys};
use crate::commands::cost::{PROBE_STEPS, count_up_to, expired_steps, offload_if_expensive};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
};

const NUMKEYS: Arg = Arg::integer("numkeys");
const KEYS: Arg = Arg::key("key").multiple();
const LIMIT: Arg = Arg::integer("limit").token("LIMIT").optional();

static SDIFFCARD: CommandSpec = CommandSpec {
    name: "sdiffcard",
    summary: "Counts the members of the difference of sets, up to an optional limit.",
    since: "8.10.0",
    complexity: "O(N) for N members across the input sets.",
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
    summary: "Counts the members of the intersection of sets, up to an optional limit.",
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
    summary: "Counts or estimates the members of the union of sets, up to an optional limit.",
    since: "8.10.0",
    complexity: "O(N) for N members across the input sets.",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::counted(1).read_only()],
    args: &[NUMKEYS, KEYS, Arg::pure_token("approx", "APPROX").optional(), LIMIT],
    run: Run::OnShard(sunioncard),
    ..CommandSpec::DEFAULT
};

/// The arguments `numkeys key [key ...] [LIMIT limit]`, and APPROX for SUNIONCARD.
struct CardArgs<'a> {
    keys: Args<'a>,
    limit: usize,
    is_approximate: bool,
}

impl<'a> CardArgs<'a> {
    fn parse(args: &Args<'a>, allows_approx: bool) -> Result<Self, CommandError> {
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
            if allows_approx && args.is(index, "approx") {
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
    let request = CardArgs::parse(args, false)?;
    let keys = SourceKeys::new(cx, request.keys.iter());
    let operands = keys.operands(&cx.ks)?;
    offload_if_mostly_expired(&operands, cx.can_offload)?;
    let found = algebra::intersection_candidates(&operands).map(|(_, is_common)| is_common);
    let common = count_up_to(
        found,
        request.limit,
        algebra::intersection_steps_max(&operands),
        cx.can_offload,
    )?;
    cx.reply.len_int(common);
    Ok(())
}

fn sdiffcard(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let request = CardArgs::parse(args, false)?;
    let keys = SourceKeys::new(cx, request.keys.iter());
    let operands = keys.operands(&cx.ks)?;
    offload_if_mostly_expired(&operands[..1], cx.can_offload)?;
    let steps = algebra::difference_steps(&operands);
    // The preparation for a high limit can be expensive too.
    offload_if_expensive(steps, cx.can_offload && request.limit > PROBE_STEPS)?;
    let found =
        algebra::difference_candidates(&operands, request.limit).map(|(_, is_kept)| is_kept);
    let count = count_up_to(found, request.limit, steps, cx.can_offload)?;
    cx.reply.len_int(count);
    Ok(())
}

fn sunioncard(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let request = CardArgs::parse(args, true)?;
    let keys = SourceKeys::new(cx, request.keys.iter());
    let operands = keys.operands(&cx.ks)?;
    let sets = || operands.iter().flatten();
    if !request.is_approximate
        && sets().any(|set| set.len_max() >= request.limit && set.count() >= request.limit)
    {
        cx.reply.len_int(request.limit);
        return Ok(());
    }
    offload_if_expensive(algebra::union_steps(&operands), cx.can_offload)?;
    let count = match sets().collect::<Vec<_>>()[..] {
        [] => 0,
        [only] => only.count(),
        _ if request.is_approximate => estimate_union_len(sets().copied())?,
        _ => {
            let mut count = 0;
            algebra::visit_union(&operands, |_| {
                count += 1;
                count < request.limit
            });
            count
        }
    };
    cx.reply.len_int(count.min(request.limit));
    Ok(())
}

/// The probe of [`count_up_to`] does not see the expired members of the smallest of these sets.
fn offload_if_mostly_expired(sets: &[Option<LiveSet<'_>>], can_offload: bool) -> CommandResult {
    let smallest = sets.iter().min_by_key(|set| set.map(LiveSet::len_max)).copied().flatten();
    smallest.map_or(Ok(()), |set| offload_if_expensive(expired_steps(set), can_offload))
}

/// Estimates the size of the union with a HyperLogLog, which needs at most 16 KB for any input.
fn estimate_union_len<'a>(sets: impl Iterator<Item = LiveSet<'a>>) -> Result<usize, CommandError> {
    let (mut sketch, mut digits) = (hll::empty(), itoa::Buffer::new());
    hll::make_dense(&mut sketch)?;
    for member in sets.flat_map(|set| set.iter()) {
        hll::add(&mut sketch, member.bytes(&mut digits), 0)?;
    }
    Ok(hll::count(&sketch)? as usize)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SDIFFCARD, &SINTERCARD, &SUNIONCARD];
