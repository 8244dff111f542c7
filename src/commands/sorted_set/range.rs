//! Range queries: ZRANGE, its legacy variants and ZRANGESTORE.
//!
//! Every kind of range is converted to a range of ranks and a direction.

use std::ops::Range;

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::{Change, Key, KeyEvent, Obj};
use tsubame_types::zset::{LexBound, ScoreBound, Zset};

use super::{limits, parse_lex_range, parse_score_range, write_entry, write_members_header};
use crate::commands::cost::{STEPS_PER_UPDATE, offload_if_expensive};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static ZRANGE: CommandSpec = CommandSpec {
    name: "zrange",
    summary: "Returns sorted set members in a rank, score or lexicographical range.",
    since: "1.2.0",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements returned.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::string("start"),
        Arg::string("stop"),
        Arg::one_of(
            "sortby",
            &[Arg::pure_token("byscore", "BYSCORE"), Arg::pure_token("bylex", "BYLEX")],
        )
        .optional()
        .since("6.2.0"),
        Arg::pure_token("rev", "REV").optional().since("6.2.0"),
        Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")])
            .token("LIMIT")
            .optional()
            .since("6.2.0"),
        Arg::pure_token("withscores", "WITHSCORES").optional(),
    ],
    history: &[("6.2.0", "New options `REV`, `BYSCORE`, `BYLEX`, `LIMIT`.")],
    run: Run::OnShard(zrange),
    ..CommandSpec::DEFAULT
};

static ZRANGEBYLEX: CommandSpec = CommandSpec {
    name: "zrangebylex",
    summary: "Returns sorted set members in a lexicographical range.",
    since: "2.8.9",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::string("min"),
        Arg::string("max"),
        Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")])
            .token("LIMIT")
            .optional(),
    ],
    run: Run::OnShard(zrangebylex),
    ..CommandSpec::DEFAULT
};

static ZRANGEBYSCORE: CommandSpec = CommandSpec {
    name: "zrangebyscore",
    summary: "Returns sorted set members in a score range.",
    since: "1.0.5",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::double("min"),
        Arg::double("max"),
        Arg::pure_token("withscores", "WITHSCORES").optional().since("2.0.0"),
        Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")])
            .token("LIMIT")
            .optional(),
    ],
    history: &[("2.0.0", "New option `WITHSCORES`.")],
    run: Run::OnShard(zrangebyscore),
    ..CommandSpec::DEFAULT
};

static ZRANGESTORE: CommandSpec = CommandSpec {
    name: "zrangestore",
    summary: "Writes a rank, score or lexicographical range of a sorted set to a destination key.",
    since: "6.2.0",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements stored into the destination key.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE)), KeySpec::at(2).read_only()],
    args: &[
        Arg::key("dst"),
        Arg::key("src").key_spec(1),
        Arg::string("min"),
        Arg::string("max"),
        Arg::one_of(
            "sortby",
            &[Arg::pure_token("byscore", "BYSCORE"), Arg::pure_token("bylex", "BYLEX")],
        )
        .optional(),
        Arg::pure_token("rev", "REV").optional(),
        Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")])
            .token("LIMIT")
            .optional(),
    ],
    run: Run::OnShard(zrangestore),
    ..CommandSpec::DEFAULT
};

static ZREVRANGE: CommandSpec = CommandSpec {
    name: "zrevrange",
    summary: "Returns sorted set members in a rank range, highest score first.",
    since: "1.2.0",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements returned.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::integer("start"),
        Arg::integer("stop"),
        Arg::pure_token("withscores", "WITHSCORES").optional(),
    ],
    run: Run::OnShard(zrevrange),
    ..CommandSpec::DEFAULT
};

static ZREVRANGEBYLEX: CommandSpec = CommandSpec {
    name: "zrevrangebylex",
    summary: "Returns sorted set members in a lexicographical range, in descending order.",
    since: "2.8.9",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::string("max"),
        Arg::string("min"),
        Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")])
            .token("LIMIT")
            .optional(),
    ],
    run: Run::OnShard(zrevrangebylex),
    ..CommandSpec::DEFAULT
};

static ZREVRANGEBYSCORE: CommandSpec = CommandSpec {
    name: "zrevrangebyscore",
    summary: "Returns sorted set members in a score range, highest score first.",
    since: "2.2.0",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::double("max"),
        Arg::double("min"),
        Arg::pure_token("withscores", "WITHSCORES").optional(),
        Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")])
            .token("LIMIT")
            .optional(),
    ],
    history: &[("2.1.6", "A `(` prefix excludes a bound.")],
    run: Run::OnShard(zrevrangebyscore),
    ..CommandSpec::DEFAULT
};

fn zrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_range(cx, args, None, None)
}

fn zrevrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_range(cx, args, Some(RangeKind::Rank), Some(true))
}

fn zrangebyscore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_range(cx, args, Some(RangeKind::Score), Some(false))
}

fn zrevrangebyscore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_range(cx, args, Some(RangeKind::Score), Some(true))
}

fn zrangebylex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_range(cx, args, Some(RangeKind::Lex), Some(false))
}

fn zrevrangebylex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_range(cx, args, Some(RangeKind::Lex), Some(true))
}

/// The kind of bounds in a range query.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeKind {
    Rank,
    Score,
    Lex,
}

enum Bounds<'a> {
    Ranks(i64, i64),
    Scores(ScoreBound, ScoreBound),
    Lex(LexBound<'a>, LexBound<'a>),
}

/// `min max [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES] [XX]`.
struct RangeQuery<'a> {
    bounds: Bounds<'a>,
    reverse: bool,
    offset: i64,
    /// The LIMIT count. Negative means unlimited.
    count: i64,
    with_scores: bool,
    /// XX, from Valkey 9.2: the reply for a missing key is null.
    requires_key: bool,
}

impl<'a> RangeQuery<'a> {
    /// Parses the arguments after the source key at `source_at`. The legacy commands fix the kind
    /// and the direction, and do not accept BYSCORE, BYLEX or REV.
    fn parse(
        cx: &Cx<'_>,
        args: &Args<'a>,
        source_at: usize,
        fixed_kind: Option<RangeKind>,
        fixed_reverse: Option<bool>,
        is_store: bool,
    ) -> Result<Self, CommandError> {
        let (mut kind, mut reverse) = (fixed_kind, fixed_reverse);
        let (mut offset, mut count, mut with_scores, mut requires_key) = (0, -1, false, false);
        let mut index = source_at + 3;
        while index < args.len() {
            if !is_store && args.is(index, "withscores") {
                with_scores = true;
            } else if args.is(index, "limit") && index + 2 < args.len() {
                let number = |at| parse_i64(args.at(at)).ok_or(CommandError::NotInteger);
                (offset, count) = (number(index + 1)?, number(index + 2)?);
                index += 2;
            } else if reverse.is_none() && args.is(index, "rev") {
                reverse = Some(true);
            } else if kind.is_none() && args.is(index, "bylex") {
                kind = Some(RangeKind::Lex);
            } else if kind.is_none() && args.is(index, "byscore") {
                kind = Some(RangeKind::Score);
            } else if !is_store && args.is(index, "xx") {
                requires_key = true;
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        let (kind, reverse) = (kind.unwrap_or(RangeKind::Rank), reverse.unwrap_or(false));
        if count != -1 && kind == RangeKind::Rank {
            return Err(CommandError::err(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && kind == RangeKind::Lex {
            return Err(CommandError::err(
                "syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        if offset < 0 && cx.identity().is_redis() && !cx.is_replay() {
            // In Redis, a negative offset never selects anything.
            offset = i64::MAX;
        }
        let (first, second) = (args.at(source_at + 1), args.at(source_at + 2));
        // In a reverse query the upper bound comes first, except for ranks.
        let (min, max) = if reverse { (second, first) } else { (first, second) };
        let bounds = match kind {
            RangeKind::Rank => {
                let rank = |text| parse_i64(text).ok_or(CommandError::NotInteger);
                Bounds::Ranks(rank(first)?, rank(second)?)
            }
            RangeKind::Score => {
                let (min, max) = parse_score_range(cx.float_syntax(), min, max)?;
                Bounds::Scores(min, max)
            }
            RangeKind::Lex => {
                let (min, max) = parse_lex_range(min, max)?;
                Bounds::Lex(min, max)
            }
        };
        Ok(Self { bounds, reverse, offset, count, with_scores, requires_key })
    }

    /// Returns the ascending range of ranks that the query selects in `set`.
    fn ranks(&self, set: &Zset) -> Range<usize> {
        let range = match self.bounds {
            Bounds::Ranks(start, stop) => {
                let range = rank_range(start, stop, set.len());
                // Reverse ranks count from the highest score.
                let len = set.len();
                return if self.reverse { len - range.end..len - range.start } else { range };
            }
            Bounds::Scores(min, max) => set.score_range(min, max),
            Bounds::Lex(min, max) => set.lex_range(min, max),
        };
        let skip = match usize::try_from(self.offset) {
            Ok(offset) => offset,
            // As in Valkey, a negative offset selects nothing in a listpack, but counts from the
            // end in a skiplist.
            Err(_) if set.as_listpack().is_some() => range.len(),
            Err(_) => {
                let back = usize::try_from(self.offset.unsigned_abs()).unwrap_or(usize::MAX);
                range.len().checked_sub(back).unwrap_or(range.len())
            }
        };
        let skip = skip.min(range.len());
        let take = usize::try_from(self.count).unwrap_or(usize::MAX).min(range.len() - skip);
        if self.reverse {
            let end = range.end - skip;
            end - take..end
        } else {
            let start = range.start + skip;
            start..start + take
        }
    }
}

/// Converts inclusive ranks to a range. Negative ranks count from the end.
pub(super) fn rank_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    match crate::commands::list::index_range(start, stop, len) {
        Some((start, count)) => start..start + count,
        None => 0..0,
    }
}

fn reply_range(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    kind: Option<RangeKind>,
    reverse: Option<bool>,
) -> CommandResult {
    let query = RangeQuery::parse(cx, args, 1, kind, reverse, false)?;
    let key = cx.ks.key(args.at(1));
    let Some(set) = cx.ks.read::<Zset>(&key)? else {
        if query.requires_key {
            cx.reply.null_array();
        } else {
            cx.reply.array(0);
        }
        return Ok(());
    };
    let ranks = query.ranks(set);
    offload_if_expensive(ranks.len(), cx.can_offload)?;
    let entries = if query.reverse { set.iter_rev(ranks) } else { set.iter(ranks) };
    write_members_header(&mut cx.reply, entries.len(), query.with_scores);
    for entry in entries {
        write_entry(&mut cx.reply, entry, query.with_scores);
    }
    Ok(())
}

fn zrangestore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let query = RangeQuery::parse(cx, args, 2, None, None, true)?;
    let limits = limits(cx);
    let (destination, source) = (cx.ks.key(args.at(1)), cx.ks.key(args.at(2)));
    let mut result = Zset::new();
    if let Some(set) = cx.ks.read::<Zset>(&source)? {
        let entries = set.iter(query.ranks(set));
        offload_if_expensive(entries.len() * STEPS_PER_UPDATE, cx.can_offload)?;
        result = Zset::with_size_hint(entries.len(), 0, limits);
        for (member, score) in entries {
            result.insert(score, member.bytes(&mut itoa::Buffer::new()), limits);
        }
    }
    if query.offset == i64::MAX && result.is_empty() && cx.identity().is_redis() {
        // A negative offset has another meaning when it is replayed.
        cx.ks.propagate_as(|cmd| cmd.arg("DEL").arg(destination.bytes));
    }
    store_result(cx, &destination, result, KeyEvent::Zrangestore);
    Ok(())
}

/// Stores the result, replacing any existing value, and replies with its size. An empty result
/// deletes the key.
pub(super) fn store_result(cx: &mut Cx<'_>, destination: &Key<'_>, result: Zset, event: KeyEvent) {
    let len = result.len();
    if len > 0 {
        cx.ks.set_obj(destination, Obj::Zset(result));
        cx.ks.record(destination, Change::new(event, 1));
    } else {
        cx.ks.delete(destination);
    }
    cx.reply.len_int(len);
}

pub(super) static COMMANDS: &[&CommandSpec] = &[
    &ZRANGE,
    &ZRANGEBYLEX,
    &ZRANGEBYSCORE,
    &ZRANGESTORE,
    &ZREVRANGE,
    &ZREVRANGEBYLEX,
    &ZREVRANGEBYSCORE,
];
