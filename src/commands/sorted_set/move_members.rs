//! ZMOVE, BZMOVE and ZMOVEMEMBER, from Redis 8.12: move members between sorted sets.

use std::collections::HashSet;

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::{BlockedKind, Change, Key, KeyEvent, KeyRef, Keyspace};
use tsubame_types::double::format_double;
use tsubame_types::zset::{ScoreBound, Zset};

use super::{limits, parse_score_range, write_score};
use crate::commands::cost::{BYTES_PER_STEP, STEPS_PER_UPDATE, offload_if_expensive};
use crate::commands::list::parse_count_option;
use crate::commands::timeout::parse_timeout_secs;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, TimeoutReply,
};

/// A member is removed from one set and inserted into the other.
const STEPS_PER_MOVE: usize = 2 * STEPS_PER_UPDATE;

/// The limits of one logged command, which keep it within the request limits of a replica. A longer
/// member gets a command of its own.
const LOGGED_MEMBERS_MAX: usize = 1024;
const LOGGED_BYTES_MAX: usize = 512 << 10;

const SOURCE: Arg = Arg::key("source");
const DESTINATION: Arg = Arg::key("destination").key_spec(1);
const MIN: Arg = Arg::pure_token("min", "MIN");
const MAX: Arg = Arg::pure_token("max", "MAX");
const BYSCORE: Arg =
    Arg::block("byscore", &[Arg::double("min"), Arg::double("max")]).token("BYSCORE");
const COUNT: Arg = Arg::integer("count").token("COUNT").optional();

const MOVE_COMMAND: CommandSpec = CommandSpec {
    since: "8.12.0",
    complexity: "O(M*log(N)) for M members and sorted sets of size N.",
    group: Group::SortedSet,
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::SORTEDSET,
    keys: &[
        KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE)),
        KeySpec::at(2).with(KeyFlags::RW.union(KeyFlags::UPDATE)),
    ],
    ..CommandSpec::DEFAULT
};

static ZMOVE: CommandSpec = CommandSpec {
    name: "zmove",
    summary: "Moves the first members, the last members or a score range to another sorted set.",
    arity: Arity::AtLeast(4),
    args: &[SOURCE, DESTINATION, Arg::one_of("where", &[MIN, MAX, BYSCORE]), COUNT],
    run: Run::OnShard(zmove),
    ..MOVE_COMMAND
};

static BZMOVE: CommandSpec = CommandSpec {
    name: "bzmove",
    summary: "Moves the first or last members to another sorted set, blocking if there are none.",
    arity: Arity::AtLeast(5),
    flags: MOVE_COMMAND.flags.union(Flags::BLOCKING),
    args: &[SOURCE, DESTINATION, Arg::one_of("where", &[MIN, MAX]), Arg::double("timeout"), COUNT],
    run: Run::OnShard(bzmove),
    ..MOVE_COMMAND
};

static ZMOVEMEMBER: CommandSpec = CommandSpec {
    name: "zmovemember",
    summary: "Moves the given members to another sorted set.",
    arity: Arity::AtLeast(6),
    args: &[
        SOURCE,
        DESTINATION,
        Arg::one_of("condition", &[Arg::pure_token("nx", "NX"), Arg::pure_token("xx", "XX")])
            .optional(),
        Arg::block("members", &[Arg::integer("nummembers"), Arg::string("member").multiple()])
            .token("MEMBERS"),
    ],
    run: Run::OnShard(zmovemember),
    ..MOVE_COMMAND
};

/// A member and its score.
type Entry = (Box<[u8]>, f64);

/// The members that a command moves. A number is their maximum count.
enum Selection<'a> {
    Min(usize),
    Max(usize),
    Scores(ScoreBound, ScoreBound, usize),
    Members {
        names: Args<'a>,
        /// Whether a member must be in the destination (`XX`) or must not (`NX`).
        must_exist: Option<bool>,
    },
}

impl Selection<'_> {
    /// Parses `MIN` or `MAX` at index 3, and `[COUNT count]` at `count_at`.
    fn parse_end(args: &Args<'_>, count_at: usize) -> Result<Self, CommandError> {
        if args.is(3, "min") {
            parse_count_option(args, count_at).map(Self::Min)
        } else if args.is(3, "max") {
            parse_count_option(args, count_at).map(Self::Max)
        } else {
            Err(CommandError::Syntax)
        }
    }

    /// Copies the selected entries, in the order of the reply.
    fn entries(
        &self,
        source: &Zset,
        destination: Option<&Zset>,
        can_offload: bool,
    ) -> Result<Vec<Entry>, CommandError> {
        let len = source.len();
        let selected = match *self {
            Self::Min(count) => source.iter(0..count.min(len)),
            Self::Max(count) => source.iter_rev(len.saturating_sub(count)..len),
            Self::Scores(min, max, count) => {
                let ranks = source.score_range(min, max);
                source.iter(ranks.start..ranks.start + count.min(ranks.len()))
            }
            Self::Members { names, must_exist } => {
                offload_if_expensive(names.len() * STEPS_PER_MOVE, can_offload)?;
                let exists = |name: &[u8]| destination.is_some_and(|it| it.score(name).is_some());
                let mut seen = HashSet::new();
                return Ok(names
                    .iter()
                    .filter(|name| must_exist.is_none_or(|it| it == exists(name)))
                    .filter(|name| seen.insert(*name))
                    .filter_map(|name| source.score(name).map(|score| (name.into(), score)))
                    .collect());
            }
        };
        let (mut steps, mut entries) = (selected.len() * STEPS_PER_MOVE, Vec::new());
        for (member, score) in selected {
            steps += member.len() / BYTES_PER_STEP * STEPS_PER_MOVE;
            offload_if_expensive(steps, can_offload)?;
            entries.push((member.bytes(&mut itoa::Buffer::new()).into(), score));
        }
        Ok(entries)
    }

    /// Returns the event of the command that removes the same members.
    fn event(&self) -> KeyEvent {
        match self {
            Self::Min(_) => KeyEvent::Zpopmin,
            Self::Max(_) => KeyEvent::Zpopmax,
            Self::Scores(..) => KeyEvent::Zremrangebyscore,
            Self::Members { .. } => KeyEvent::Zrem,
        }
    }
}

fn zmove(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let selection = if args.is(3, "byscore") && args.len() >= 6 {
        let (min, max) = parse_score_range(cx.float_syntax(), args.at(4), args.at(5))?;
        let count = if args.len() == 6 { usize::MAX } else { parse_count_option(args, 6)? };
        Selection::Scores(min, max, count)
    } else {
        Selection::parse_end(args, 4)?
    };
    if !move_members(cx, args, &selection)? {
        cx.reply.null_array();
    }
    Ok(())
}

fn bzmove(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let selection = Selection::parse_end(args, 5)?;
    let deadline_ms = parse_timeout_secs(cx, args.at(4))?;
    match move_members(cx, args, &selection)? {
        true => {}
        false if args.at(1) == args.at(2) => cx.reply.null_array(),
        false => cx.block([args.at(1)], BlockedKind::Zset, deadline_ms, TimeoutReply::NullArray),
    }
    Ok(())
}

fn zmovemember(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let must_exist = (args.is(3, "nx") || args.is(3, "xx")).then(|| args.is(3, "xx"));
    let list = args.from(3 + usize::from(must_exist.is_some()));
    if !list.is(0, "members") {
        return Err(CommandError::Syntax);
    }
    let count = parse_i64(list.at(1)).filter(|count| *count > 0);
    let count = count.ok_or(CommandError::err("Number of members must be a positive integer"))?;
    let names = list.from(2);
    if count != names.len() as i64 {
        return Err(CommandError::err(
            "The `nummembers` parameter must match the number of arguments",
        ));
    }
    if !move_members(cx, args, &Selection::Members { names, must_exist })? {
        cx.reply.null_array();
    }
    Ok(())
}

/// Moves the members and replies with them. Returns `false` if there are none.
fn move_members(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    selection: &Selection<'_>,
) -> Result<bool, CommandError> {
    let (source, destination) = (cx.ks.key(args.at(1)), cx.ks.key(args.at(2)));
    cx.ks.touch(&source);
    cx.ks.touch(&destination);
    let find = |key: &Key<'_>| cx.ks.peek_shared(key).map(KeyRef::typed::<Zset>).transpose();
    let Some(set) = find(&source)?.filter(|_| source.bytes != destination.bytes) else {
        return Ok(false);
    };
    let moved = selection.entries(set, find(&destination)?, cx.can_offload)?;
    if moved.is_empty() {
        return Ok(false);
    }
    let limits = limits(cx);
    let Some(set) = cx.ks.write_no_touch::<Zset>(&source)? else { return Ok(false) };
    moved.iter().for_each(|(member, _)| _ = set.remove(member));
    let is_empty = set.is_empty();
    let target = cx.ks.write_or_create_no_touch::<Zset>(&destination)?;
    moved.iter().for_each(|(member, score)| _ = target.insert(*score, member, limits));
    cx.ks.record(&destination, Change::new(KeyEvent::Zadd, moved.len()));
    cx.ks.record(&source, Change::elements(selection.event(), moved.len(), is_empty));
    propagate(&mut cx.ks, &source, &destination, &moved);
    cx.reply.array(moved.len());
    for (member, score) in &moved {
        cx.reply.array(2);
        cx.reply.bulk(member);
        write_score(&mut cx.reply, *score);
    }
    Ok(true)
}

/// Propagates the move as commands that every server supports.
fn propagate(ks: &mut Keyspace<'_>, source: &Key<'_>, destination: &Key<'_>, moved: &[Entry]) {
    let longest = moved.iter().map(|(member, _)| member.len()).fold(1, usize::max);
    for batch in moved.chunks((LOGGED_BYTES_MAX / longest).clamp(1, LOGGED_MEMBERS_MAX)) {
        ks.propagate_as(|cmd| {
            cmd.arg("ZREM").arg(source.bytes).args(batch.iter().map(|(member, _)| &**member))
        });
        ks.propagate_as(|cmd| {
            batch.iter().fold(cmd.arg("ZADD").arg(destination.bytes), |cmd, (member, score)| {
                cmd.arg(format_double(*score).as_bytes()).arg(member)
            })
        });
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BZMOVE, &ZMOVE, &ZMOVEMEMBER];
