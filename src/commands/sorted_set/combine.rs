//! Operations on several sorted sets: ZUNION, ZINTER, ZDIFF, their STORE variants and ZINTERCARD.
//!
//! A plain set is treated as a sorted set in which every score is 1.

use std::collections::HashMap;

use tsubame_base::CompactSort;
use tsubame_base::Identity;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::{Key, KeyEvent, Keyspace, ObjType};
use tsubame_types::double::{format_double, parse_double_as};
use tsubame_types::listpack::Value;
use tsubame_types::set::{LiveSet, Set};
use tsubame_types::zset::Zset;

use super::range::store_result;
use super::{limits, write_entry, write_members_header};
use crate::commands::cost::{
    STEPS_PER_UPDATE, count_up_to, expired_steps, net_steps, offload_if_expensive,
};
use crate::commands::operands::{Operand, Subtrahend, intersection_steps};
use crate::commands::set::expire_sources;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};

static ZDIFF: CommandSpec = CommandSpec {
    name: "zdiff",
    summary: "Returns the members of the first sorted set that are in none of the others.",
    since: "6.2.0",
    complexity: "O(L + (N-K)log(N)) worst case where L is the total number of elements in all the sets, N is the size of the first set, and K is the size of the result set.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::counted(1).read_only()],
    args: &[
        Arg::integer("numkeys"),
        Arg::key("key").multiple(),
        Arg::pure_token("withscores", "WITHSCORES").optional(),
    ],
    run: Run::OnShard(zdiff),
    ..CommandSpec::DEFAULT
};

static ZDIFFSTORE: CommandSpec = CommandSpec {
    name: "zdiffstore",
    summary: "Writes the difference of sorted sets to a destination key.",
    since: "6.2.0",
    complexity: "O(L + (N-K)log(N)) worst case where L is the total number of elements in all the sets, N is the size of the first set, and K is the size of the result set.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::SORTEDSET,
    keys: &[
        KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE)),
        KeySpec::counted(2).read_only(),
    ],
    args: &[
        Arg::key("destination"),
        Arg::integer("numkeys"),
        Arg::key("key").key_spec(1).multiple(),
    ],
    run: Run::OnShard(zdiffstore),
    ..CommandSpec::DEFAULT
};

static ZINTER: CommandSpec = CommandSpec {
    name: "zinter",
    summary: "Returns the members that are in all of the given sorted sets.",
    since: "6.2.0",
    complexity: "O(N*K)+O(M*log(M)) worst case with N being the smallest input sorted set, K being the number of input sorted sets and M being the number of elements in the resulting sorted set.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::counted(1).read_only()],
    args: &[
        Arg::integer("numkeys"),
        Arg::key("key").multiple(),
        Arg::integer("weight").token("WEIGHTS").optional().multiple(),
        Arg::one_of("aggregate", AGGREGATES).token("AGGREGATE").optional(),
        Arg::pure_token("withscores", "WITHSCORES").optional(),
    ],
    run: Run::OnShard(zinter),
    ..CommandSpec::DEFAULT
};

static ZINTERCARD: CommandSpec = CommandSpec {
    name: "zintercard",
    summary: "Counts the members of the intersection of sorted sets, up to an optional limit.",
    since: "7.0.0",
    complexity: "O(N*K) worst case with N being the smallest input sorted set, K being the number of input sorted sets.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::counted(1).read_only()],
    args: &[
        Arg::integer("numkeys"),
        Arg::key("key").multiple(),
        Arg::integer("limit").token("LIMIT").optional(),
    ],
    run: Run::OnShard(zintercard),
    ..CommandSpec::DEFAULT
};

static ZINTERSTORE: CommandSpec = CommandSpec {
    name: "zinterstore",
    summary: "Writes the intersection of sorted sets to a destination key.",
    since: "2.0.0",
    complexity: "O(N*K)+O(M*log(M)) worst case with N being the smallest input sorted set, K being the number of input sorted sets and M being the number of elements in the resulting sorted set.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::SORTEDSET,
    keys: &[
        KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE)),
        KeySpec::counted(2).read_only(),
    ],
    args: &[
        Arg::key("destination"),
        Arg::integer("numkeys"),
        Arg::key("key").key_spec(1).multiple(),
        Arg::integer("weight").token("WEIGHTS").optional().multiple(),
        Arg::one_of("aggregate", AGGREGATES).token("AGGREGATE").optional(),
    ],
    run: Run::OnShard(zinterstore),
    ..CommandSpec::DEFAULT
};

static ZUNION: CommandSpec = CommandSpec {
    name: "zunion",
    summary: "Returns the members that are in any of the given sorted sets.",
    since: "6.2.0",
    complexity: "O(N)+O(M*log(M)) with N being the sum of the sizes of the input sorted sets, and M being the number of elements in the resulting sorted set.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::counted(1).read_only()],
    args: &[
        Arg::integer("numkeys"),
        Arg::key("key").multiple(),
        Arg::integer("weight").token("WEIGHTS").optional().multiple(),
        Arg::one_of("aggregate", AGGREGATES).token("AGGREGATE").optional(),
        Arg::pure_token("withscores", "WITHSCORES").optional(),
    ],
    run: Run::OnShard(zunion),
    ..CommandSpec::DEFAULT
};

static ZUNIONSTORE: CommandSpec = CommandSpec {
    name: "zunionstore",
    summary: "Writes the union of sorted sets to a destination key.",
    since: "2.0.0",
    complexity: "O(N)+O(M log(M)) with N being the sum of the sizes of the input sorted sets, and M being the number of elements in the resulting sorted set.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::SORTEDSET,
    keys: &[
        KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE)),
        KeySpec::counted(2).read_only(),
    ],
    args: &[
        Arg::key("destination"),
        Arg::integer("numkeys"),
        Arg::key("key").key_spec(1).multiple(),
        Arg::integer("weight").token("WEIGHTS").optional().multiple(),
        Arg::one_of("aggregate", AGGREGATES).token("AGGREGATE").optional(),
    ],
    run: Run::OnShard(zunionstore),
    ..CommandSpec::DEFAULT
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

const AGGREGATES: &[Arg] = &[
    Arg::pure_token("sum", "SUM"),
    Arg::pure_token("min", "MIN"),
    Arg::pure_token("max", "MAX"),
    Arg::pure_token("count", "COUNT").since("8.8.0"),
];

/// How the scores of a member in several sets are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn apply(self, a: f64, b: f64) -> f64 {
        match self {
            // The sum of opposite infinities is 0.
            Self::Sum => nan_to_zero(a + b),
            Self::Min => a.min(b),
            Self::Max => a.max(b),
        }
    }
}

fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// An input of the operation.
#[derive(Clone, Copy)]
enum Source<'a> {
    Missing,
    Zset(&'a Zset),
    /// A sorted set under AGGREGATE COUNT, where every score counts as 1.
    Counted(&'a Zset),
    Set(LiveSet<'a>),
}

impl<'a> Source<'a> {
    fn lookup(ks: &'a Keyspace<'_>, key: &Key<'_>) -> Result<Self, CommandError> {
        let Some(found) = ks.peek_shared(key) else { return Ok(Self::Missing) };
        match found.typed() {
            Ok(set) => Ok(Self::Zset(set)),
            Err(_) => Ok(Self::Set(found.typed::<Set>()?.live(ks.expiry_cutoff_ms()))),
        }
    }

    fn is_same(self, other: Self) -> bool {
        match (self, other) {
            (Self::Zset(a), Self::Zset(b)) => std::ptr::eq(a, b),
            (Self::Set(a), Self::Set(b)) => std::ptr::eq(a.stored(), b.stored()),
            _ => false,
        }
    }

    fn score(self, member: Value<'_>) -> Option<f64> {
        match self {
            Self::Missing => None,
            Self::Zset(set) => set.score(member.bytes(&mut itoa::Buffer::new())),
            Self::Counted(set) => set.score(member.bytes(&mut itoa::Buffer::new())).map(|_| 1.0),
            Self::Set(set) => set.contains_value(member).then_some(1.0),
        }
    }

    fn entries(self) -> Box<dyn Iterator<Item = (Value<'a>, f64)> + 'a> {
        match self {
            Self::Missing => Box::new(std::iter::empty()),
            Self::Zset(set) => Box::new(set.iter(0..set.len())),
            Self::Counted(set) => Box::new(set.iter(0..set.len()).map(|(member, _)| (member, 1.0))),
            Self::Set(set) => Box::new(set.iter().map(|member| (member, 1.0))),
        }
    }
}

impl<'a> Operand<'a> for Source<'a> {
    fn len(self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Zset(set) | Self::Counted(set) => set.len(),
            Self::Set(set) => set.len_max(),
        }
    }

    fn has(self, member: Value<'_>) -> bool {
        self.score(member).is_some()
    }

    /// Starts at the highest score. ZINTERCARD then reaches its LIMIT as early as in Redis.
    fn members(self) -> impl Iterator<Item = Value<'a>> {
        let (sorted, plain) = match self {
            Self::Missing => (None, None),
            Self::Zset(set) | Self::Counted(set) => (Some(set.iter_rev(0..set.len())), None),
            Self::Set(set) => (None, Some(set.iter())),
        };
        sorted.into_iter().flatten().map(|(member, _)| member).chain(plain.into_iter().flatten())
    }
}

/// An input and its weight.
type Weighted<'a> = (Source<'a>, f64);

/// The options that follow the keys.
struct CombineOptions {
    weights: Vec<f64>,
    aggregate: Aggregate,
    /// AGGREGATE COUNT, from Redis 8.8: a member scores 1 for each input that contains it.
    is_count: bool,
    with_scores: bool,
    /// ZINTERCARD's LIMIT; 0 means none.
    limit: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Reply,
    Store,
    Count,
}

impl CombineOptions {
    fn parse(
        syntax: Identity,
        args: &Args<'_>,
        set_count: usize,
        operation: Operation,
        output: Output,
    ) -> Result<Self, CommandError> {
        let mut options = Self {
            weights: vec![1.0; set_count],
            aggregate: Aggregate::Sum,
            is_count: false,
            with_scores: false,
            limit: 0,
        };
        let allows_aggregate = operation != Operation::Difference && output != Output::Count;
        let mut index = 0;
        while index < args.len() {
            let remaining = args.len() - index;
            if allows_aggregate && remaining > set_count && args.is(index, "weights") {
                for (weight, text) in options.weights.iter_mut().zip(args.from(index + 1).iter()) {
                    *weight = parse_double_as(syntax, text)
                        .ok_or(CommandError::err("weight value is not a float"))?;
                }
                index += 1 + set_count;
            } else if allows_aggregate && remaining >= 2 && args.is(index, "aggregate") {
                options.is_count = args.is(index + 1, "count");
                options.aggregate = match args.at(index + 1).to_ascii_lowercase().as_slice() {
                    b"sum" | b"count" => Aggregate::Sum,
                    b"min" => Aggregate::Min,
                    b"max" => Aggregate::Max,
                    _ => return Err(CommandError::Syntax),
                };
                index += 2;
            } else if output == Output::Reply && args.is(index, "withscores") {
                options.with_scores = true;
                index += 1;
            } else if output == Output::Count && remaining >= 2 && args.is(index, "limit") {
                let limit = parse_i64(args.at(index + 1)).and_then(|n| usize::try_from(n).ok());
                options.limit = limit.ok_or(CommandError::err("LIMIT can't be negative"))?;
                index += 2;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

fn zunion(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    combine(cx, args, Operation::Union, Output::Reply)
}

fn zinter(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    combine(cx, args, Operation::Intersection, Output::Reply)
}

fn zdiff(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    combine(cx, args, Operation::Difference, Output::Reply)
}

fn zunionstore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    combine(cx, args, Operation::Union, Output::Store)
}

fn zinterstore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    combine(cx, args, Operation::Intersection, Output::Store)
}

fn zdiffstore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    combine(cx, args, Operation::Difference, Output::Store)
}

fn zintercard(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    combine(cx, args, Operation::Intersection, Output::Count)
}

fn combine(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    operation: Operation,
    output: Output,
) -> CommandResult {
    let count_at = if output == Output::Store { 2 } else { 1 };
    let count = int_arg(args, count_at)?;
    let Some(count) = usize::try_from(count).ok().filter(|&count| count > 0) else {
        let text = format!("at least 1 input key is needed for '{}' command", cx.spec.name);
        return Err(CommandError::text(text));
    };
    let first = count_at + 1;
    if count > args.len() - first {
        return Err(CommandError::Syntax);
    }
    let limits = limits(cx);
    let names = args.from(first).first(count);
    let keys: Vec<Key<'_>> = names.iter().map(|name| cx.ks.key(name)).collect();
    cx.ks.prepare_reads(&keys, &[ObjType::Zset, ObjType::Set]);
    if output == Output::Store {
        // This must come first, because the lengths of the inputs decide the order of additions.
        expire_sources(cx, &keys)?;
    }
    // As in Valkey and Redis, WRONGTYPE takes precedence over invalid options.
    let sources: Vec<Source<'_>> =
        keys.iter().map(|key| Source::lookup(&cx.ks, key)).collect::<Result<_, _>>()?;
    let options = CombineOptions::parse(
        cx.float_syntax(),
        &args.from(first + count),
        count,
        operation,
        output,
    )?;
    let counted = |source| match source {
        Source::Zset(set) if options.is_count => Source::Counted(set),
        other => other,
    };
    let mut weighted: Vec<Weighted<'_>> =
        sources.into_iter().map(counted).zip(options.weights).collect();
    if operation != Operation::Difference {
        // Start with the smallest input, so that only its members are looked up in the others.
        // Scores are summed in this order.
        weighted.compact_sort_by_key(|(source, _)| source.len());
    } else if weighted[1..].iter().any(|(other, _)| other.is_same(weighted[0].0)) {
        weighted[0].0 = Source::Missing;
    }
    let steps = match operation {
        Operation::Union => {
            let members: usize = weighted.iter().map(|(source, _)| source.len()).sum();
            net_steps(members * STEPS_PER_UPDATE, count)
        }
        Operation::Difference => {
            let others = weighted[1..].iter().map(|(source, _)| *source);
            net_steps(Subtrahend::steps(others, weighted[0].0.len()), count)
        }
        // Each member of the first input is looked up in the others.
        Operation::Intersection if output == Output::Count => weighted[0].0.len() * count,
        Operation::Intersection => intersection_steps(weighted.iter().map(|(source, _)| *source)),
    };
    if output == Output::Count {
        weighted.dedup_by(|(a, _), (b, _)| a.is_same(*b));
        if let Source::Set(set) = weighted[0].0 {
            offload_if_expensive(expired_steps(set), cx.can_offload)?;
        }
        let is_in_all = |member| weighted[1..].iter().all(|(set, _)| set.has(member));
        let limit = if options.limit == 0 { usize::MAX } else { options.limit };
        let count = match weighted[..] {
            [(Source::Zset(only), _)] => only.len().min(limit),
            _ => count_up_to(weighted[0].0.members().map(is_in_all), limit, steps, cx.can_offload)?,
        };
        cx.reply.len_int(count);
        return Ok(());
    }
    offload_if_expensive(steps, cx.can_offload)?;
    let entries = match operation {
        Operation::Union => union(&weighted, options.aggregate),
        Operation::Intersection => intersection(&weighted, options.aggregate),
        Operation::Difference => difference(&weighted),
    };
    if output == Output::Store {
        let event = match operation {
            Operation::Union => KeyEvent::Zunionstore,
            Operation::Intersection => KeyEvent::Zinterstore,
            Operation::Difference => KeyEvent::Zdiffstore,
        };
        let destination = cx.ks.key(args.at(1));
        store_result(cx, &destination, Zset::from_sorted(&entries, limits), event);
        if !options.is_count {
            return Ok(());
        }
        // Not every server supports AGGREGATE COUNT, so propagate the result.
        cx.ks.propagate_as(|cmd| cmd.arg("DEL").arg(destination.bytes));
        if !entries.is_empty() {
            cx.ks.propagate_as(|cmd| {
                let cmd = cmd.arg("ZADD").arg(destination.bytes);
                entries
                    .iter()
                    .fold(cmd, |cmd, (member, score)| cmd.arg(format_double(*score)).arg(member))
            });
            cx.ks.propagate_metadata(&destination);
        }
    } else {
        write_members_header(&mut cx.reply, entries.len(), options.with_scores);
        for (member, score) in &entries {
            write_entry(&mut cx.reply, (Value::Str(member), *score), options.with_scores);
        }
    }
    Ok(())
}

/// Members and their scores, in sorted set order.
type Entries = Vec<(Vec<u8>, f64)>;

pub(in crate::commands) fn sorted(mut entries: Entries) -> Entries {
    entries.sort_unstable_by(|(a, a_score), (b, b_score)| {
        // Scores are never NaN. `total_cmp` is unsuitable because -0 must equal 0.
        a_score.partial_cmp(b_score).unwrap_or(std::cmp::Ordering::Equal).then_with(|| a.cmp(b))
    });
    entries
}

fn union(sources: &[Weighted<'_>], aggregate: Aggregate) -> Entries {
    let largest = sources.iter().map(|(source, _)| source.len()).max().unwrap_or(0);
    let mut scores: HashMap<Vec<u8>, f64, ahash::RandomState> =
        HashMap::with_capacity_and_hasher(largest, ahash::RandomState::new());
    for (source, weight) in sources {
        for (member, score) in source.entries() {
            let score = nan_to_zero(weight * score);
            scores
                .entry(member.to_vec())
                .and_modify(|sum| *sum = aggregate.apply(*sum, score))
                .or_insert(score);
        }
    }
    sorted(scores.into_iter().collect())
}

fn intersection(sources: &[Weighted<'_>], aggregate: Aggregate) -> Entries {
    let Some(((smallest, weight), others)) = sources.split_first() else { return Vec::new() };
    let mut entries = Vec::new();
    for (member, score) in smallest.entries() {
        let start = nan_to_zero(weight * score);
        let total = others.iter().try_fold(start, |total, (other, weight)| {
            other.score(member).map(|score| aggregate.apply(total, score * weight))
        });
        if let Some(total) = total {
            entries.push((member.to_vec(), total));
        }
    }
    sorted(entries)
}

fn difference(sources: &[Weighted<'_>]) -> Entries {
    let Some(((first, _), others)) = sources.split_first() else { return Vec::new() };
    let others = Subtrahend::new(others.iter().map(|(other, _)| *other), first.len());
    let entries = first.entries().filter(|&(member, _)| !others.contains(member));
    sorted(entries.map(|(member, score)| (member.to_vec(), score)).collect())
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&ZDIFF, &ZDIFFSTORE, &ZINTER, &ZINTERCARD, &ZINTERSTORE, &ZUNION, &ZUNIONSTORE];
