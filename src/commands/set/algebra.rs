//! Set operations that return their result: SINTER, SUNION and SDIFF.

use std::collections::HashSet;

use tsubame_base::CompactSort;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Key, KeyRef, Keyspace, ObjType};
use tsubame_types::intset::Intset;
use tsubame_types::listpack::Value;
use tsubame_types::set::{LiveSet, Set, SetLimits};

use crate::commands::cost::{OFFLOAD_THRESHOLD, STEPS_PER_UPDATE, net_steps, offload_if_expensive};
use crate::commands::operands::{self, Operand, Subtrahend};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
};

static SINTER: CommandSpec = CommandSpec {
    name: "sinter",
    summary: "Returns the members that are in all of the given sets.",
    since: "1.0.0",
    complexity: "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::range(1, -1, 1).read_only()],
    args: &[Arg::key("key").multiple()],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(sinter),
    ..CommandSpec::DEFAULT
};

static SUNION: CommandSpec = CommandSpec {
    name: "sunion",
    summary: "Returns the members that are in any of the given sets.",
    since: "1.0.0",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::range(1, -1, 1).read_only()],
    args: &[Arg::key("key").multiple()],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(sunion),
    ..CommandSpec::DEFAULT
};

static SDIFF: CommandSpec = CommandSpec {
    name: "sdiff",
    summary: "Returns the members of the first set that are in none of the others.",
    since: "1.0.0",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::range(1, -1, 1).read_only()],
    args: &[Arg::key("key").multiple()],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(sdiff),
    ..CommandSpec::DEFAULT
};

fn sinter(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let keys = SourceKeys::new(cx, args.from(1).iter());
    let operands = keys.operands(&cx.ks)?;
    offload_if_expensive(intersection_steps(&operands), cx.can_offload)?;
    let (mark, mut len, mut digits) = (cx.reply.defer_len(), 0, itoa::Buffer::new());
    visit_intersection(&operands, |member| {
        cx.reply.bulk(member.bytes(&mut digits));
        len += 1;
        true
    });
    cx.reply.end_set(mark, len);
    Ok(())
}

fn sunion(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let keys = SourceKeys::new(cx, args.from(1).iter());
    let operands = keys.operands(&cx.ks)?;
    offload_if_expensive(union_steps(&operands), cx.can_offload)?;
    let mut digits = itoa::Buffer::new();
    if operands.iter().flatten().all(|set| as_intset(*set).is_some()) {
        // Intsets are small, so build the union as a set to return it in sorted order.
        let result = build_union(&operands, &SetLimits::default());
        cx.reply.set(result.len());
        result.iter().for_each(|member| cx.reply.bulk(member.bytes(&mut digits)));
        return Ok(());
    }
    let (mark, mut len) = (cx.reply.defer_len(), 0);
    visit_union(&operands, |member| {
        cx.reply.bulk(member.bytes(&mut digits));
        len += 1;
        true
    });
    cx.reply.end_set(mark, len);
    Ok(())
}

fn sdiff(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let keys = SourceKeys::new(cx, args.from(1).iter());
    let operands = keys.operands(&cx.ks)?;
    offload_if_expensive(difference_steps(&operands), cx.can_offload)?;
    let (mark, mut len, mut digits) = (cx.reply.defer_len(), 0, itoa::Buffer::new());
    visit_difference(&operands, |member| {
        cx.reply.bulk(member.bytes(&mut digits));
        len += 1;
        true
    });
    cx.reply.end_set(mark, len);
    Ok(())
}

/// The source keys of a set operation. Creating this removes those that have expired.
pub(super) struct SourceKeys<'k>(pub(super) Vec<Key<'k>>);

/// The operands of a set operation. `None` is a missing key, which counts as an empty set.
type Operands<'a> = Vec<Option<LiveSet<'a>>>;

impl<'k> SourceKeys<'k> {
    pub(super) fn new(cx: &mut Cx<'_>, names: impl Iterator<Item = &'k [u8]>) -> Self {
        let keys: Vec<_> = names.map(|name| cx.ks.key(name)).collect();
        cx.ks.prepare_reads(&keys, &[ObjType::Set]);
        Self(keys)
    }

    /// Returns the sets, or WRONGTYPE if any key holds another type.
    pub(super) fn operands<'a>(&self, ks: &'a Keyspace<'_>) -> Result<Operands<'a>, CommandError> {
        let operand = |key| {
            let set = ks.peek_shared(key).map(KeyRef::typed::<Set>).transpose()?;
            Ok(set.map(|set| set.live(ks.expiry_cutoff_ms())))
        };
        self.0.iter().map(operand).collect()
    }
}

impl<'a> Operand<'a> for LiveSet<'a> {
    fn len(self) -> usize {
        self.len_max()
    }

    fn has(self, member: Value<'_>) -> bool {
        self.contains_value(member)
    }

    fn members(self) -> impl Iterator<Item = Value<'a>> {
        self.iter()
    }
}

fn as_intset(set: LiveSet<'_>) -> Option<&Intset> {
    if let Set::Intset(ints) = set.stored() { Some(ints) } else { None }
}

fn is_same(a: LiveSet<'_>, b: LiveSet<'_>) -> bool {
    std::ptr::eq(a.stored(), b.stored())
}

/// Returns the cost of an intersection: each member of the smallest set is looked up in the others.
pub(super) fn intersection_steps(operands: &[Option<LiveSet<'_>>]) -> usize {
    match intersection_steps_max(operands) {
        steps @ ..OFFLOAD_THRESHOLD => steps,
        _ => operands::intersection_steps(by_length(operands).iter().copied()),
    }
}

/// Like [`intersection_steps`], but reads no member.
pub(super) fn intersection_steps_max(operands: &[Option<LiveSet<'_>>]) -> usize {
    operands.iter().map(|set| set.map_or(0, LiveSet::len_max)).min().unwrap_or(0) * operands.len()
}

/// Returns the sets in ascending order of length, or none if one is missing. Smaller sets are more
/// likely to reject a member.
fn by_length<'a>(operands: &[Option<LiveSet<'a>>]) -> Vec<LiveSet<'a>> {
    let mut sets = operands.iter().copied().collect::<Option<Vec<_>>>().unwrap_or_default();
    sets.compact_sort_by_key(|set| set.len_max());
    sets
}

/// Returns the cost of subtracting all other sets from the first.
pub(super) fn difference_steps(operands: &[Option<LiveSet<'_>>]) -> usize {
    minuend(operands).map_or(0, |first| {
        let others = operands[1..].iter().flatten().copied();
        net_steps(Subtrahend::steps(others, first.len_max()), operands.len())
    })
}

/// Returns the first set of a difference, unless it is missing or is also subtracted.
fn minuend<'a>(operands: &[Option<LiveSet<'a>>]) -> Option<LiveSet<'a>> {
    let (first, others) = operands.split_first()?;
    first.filter(|first| !others.iter().flatten().any(|other| is_same(*first, *other)))
}

/// Returns the cost of building the union.
pub(super) fn union_steps(operands: &[Option<LiveSet<'_>>]) -> usize {
    let members: usize = operands.iter().flatten().map(|set| set.len_max()).sum();
    net_steps(members * STEPS_PER_UPDATE, operands.len())
}

/// Returns the members of the smallest set, each with whether all other sets contain it.
pub(super) fn intersection_candidates<'a>(
    operands: &[Option<LiveSet<'a>>],
) -> impl Iterator<Item = (Value<'a>, bool)> {
    let mut sets = by_length(operands);
    sets.dedup_by(|a, b| is_same(*a, *b));
    let members = sets.first().copied().into_iter().flat_map(LiveSet::iter);
    members.map(move |member| (member, sets[1..].iter().all(|set| set.contains_value(member))))
}

/// Calls `visit` for each member of the intersection, until it returns `false`.
pub(super) fn visit_intersection<'a>(
    operands: &[Option<LiveSet<'a>>],
    mut visit: impl FnMut(Value<'a>) -> bool,
) {
    intersection_candidates(operands).all(|(member, is_common)| !is_common || visit(member));
}

/// Returns the members of the first set, each with whether it is in no other set. The caller
/// expects to stop after `limit` of them.
pub(super) fn difference_candidates<'a>(
    operands: &[Option<LiveSet<'a>>],
    limit: usize,
) -> impl Iterator<Item = (Value<'a>, bool)> {
    let first = minuend(operands);
    let len = first.map_or(0, LiveSet::len_max);
    let prepare = |lookups| Subtrahend::new(operands.iter().skip(1).flatten().copied(), lookups);
    let mut lookups = len.min(limit);
    let mut others = prepare(lookups);
    first.into_iter().flat_map(LiveSet::iter).enumerate().map(move |(index, member)| {
        // Fewer members remain than expected, so it pays to merge larger inputs.
        if index == lookups {
            lookups = len.min((index + 1).saturating_mul(8));
            others = prepare(lookups);
        }
        (member, !others.contains(member))
    })
}

/// Calls `visit` for each member of the first set that is in no other, until it returns `false`.
pub(super) fn visit_difference<'a>(
    operands: &[Option<LiveSet<'a>>],
    mut visit: impl FnMut(Value<'a>) -> bool,
) {
    difference_candidates(operands, usize::MAX).all(|(member, is_kept)| !is_kept || visit(member));
}

/// Calls `visit` once for each member of the union, until it returns `false`.
pub(super) fn visit_union<'a>(
    operands: &[Option<LiveSet<'a>>],
    mut visit: impl FnMut(Value<'a>) -> bool,
) {
    let sets = || operands.iter().copied().flatten();
    let is_single = sets().count() == 1;
    let largest = if is_single { 0 } else { sets().map(LiveSet::len_max).max().unwrap_or(0) };
    let mut seen = HashSet::with_capacity_and_hasher(largest, ahash::RandomState::new());
    for member in sets().flat_map(LiveSet::iter) {
        if (is_single || seen.insert(member.canonical())) && !visit(member) {
            return;
        }
    }
}

/// Returns the union as a new set. A member expires when it has expired in all operands.
pub(super) fn build_union(operands: &[Option<LiveSet<'_>>], limits: &SetLimits) -> Set {
    let sets = || operands.iter().copied().flatten();
    let largest = sets().map(LiveSet::len_max).max().unwrap_or(0);
    let mut result = Set::new();
    if sets().any(|set| set.stored().is_volatile()) {
        let mut digits = itoa::Buffer::new();
        for (member, expiry) in sets().flat_map(LiveSet::entries) {
            let member = member.bytes(&mut digits);
            let or_never = |expiry: Option<u64>| expiry.unwrap_or(u64::MAX);
            if result.expiry(member).is_none_or(|old| or_never(old) < or_never(expiry)) {
                result.put(member, expiry, limits);
            }
        }
    } else if sets().all(|set| as_intset(set).is_some()) {
        // A binary search in the result is faster than hashing each member.
        sets().filter_map(as_intset).flat_map(Intset::iter).for_each(|int| {
            result.add_value(Value::Int(int), limits);
        });
    } else if largest > limits.intset_entries.max(limits.listpack_entries) {
        // The result is a hash table, which deduplicates as fast as `visit_union` does.
        result.convert_for_size_hint(b"", largest, limits);
        result.reserve(largest);
        sets().flat_map(LiveSet::iter).for_each(|member| {
            result.add_value(member, limits);
        });
    } else {
        visit_union(operands, |member| {
            result.add_distinct(member, limits);
            true
        });
    }
    result
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SDIFF, &SINTER, &SUNION];
