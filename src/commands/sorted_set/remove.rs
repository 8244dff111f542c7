//! Commands that remove members: ZREM, ZREMRANGEBYLEX, ZREMRANGEBYRANK, ZREMRANGEBYSCORE.

use std::ops::Range;

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::zset::Zset;

use super::range::rank_range;
use super::{parse_lex_range, parse_score_range};
use crate::commands::cost::{STEPS_PER_UPDATE, offload_if_expensive};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};

static ZREM: CommandSpec = CommandSpec {
    name: "zrem",
    summary: "Removes members from a sorted set. Deletes the key if no members remain.",
    since: "1.2.0",
    complexity: "O(M*log(N)) with N being the number of elements in the sorted set and M the number of elements to be removed.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("member").multiple()],
    history: &[("2.4.0", "Several members can be given at once.")],
    run: Run::OnShard(zrem),
    ..CommandSpec::DEFAULT
};

static ZREMRANGEBYLEX: CommandSpec = CommandSpec {
    name: "zremrangebylex",
    summary: "Removes the sorted set members in a lexicographical range.",
    since: "2.8.9",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements removed by the operation.",
    group: Group::SortedSet,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("min"), Arg::string("max")],
    run: Run::OnShard(zremrangebylex),
    ..CommandSpec::DEFAULT
};

static ZREMRANGEBYRANK: CommandSpec = CommandSpec {
    name: "zremrangebyrank",
    summary: "Removes the sorted set members in a rank range.",
    since: "2.0.0",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements removed by the operation.",
    group: Group::SortedSet,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("stop")],
    run: Run::OnShard(zremrangebyrank),
    ..CommandSpec::DEFAULT
};

static ZREMRANGEBYSCORE: CommandSpec = CommandSpec {
    name: "zremrangebyscore",
    summary: "Removes the sorted set members in a score range.",
    since: "1.2.0",
    complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements removed by the operation.",
    group: Group::SortedSet,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::double("min"), Arg::double("max")],
    run: Run::OnShard(zremrangebyscore),
    ..CommandSpec::DEFAULT
};

fn zrem(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    remove_with(cx, args, KeyEvent::Zrem, |set| {
        Ok(args.from(2).iter().filter(|member| set.remove(member).is_some()).count())
    })
}

fn zremrangebyrank(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (start, stop) = (int_arg(args, 2)?, int_arg(args, 3)?);
    remove_ranks(cx, args, KeyEvent::Zremrangebyrank, |set| rank_range(start, stop, set.len()))
}

fn zremrangebyscore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (min, max) = parse_score_range(cx.float_syntax(), args.at(2), args.at(3))?;
    remove_ranks(cx, args, KeyEvent::Zremrangebyscore, |set| set.score_range(min, max))
}

fn zremrangebylex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (min, max) = parse_lex_range(args.at(2), args.at(3))?;
    remove_ranks(cx, args, KeyEvent::Zremrangebylex, |set| set.lex_range(min, max))
}

fn remove_ranks(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    event: KeyEvent,
    ranks: impl FnOnce(&Zset) -> Range<usize>,
) -> CommandResult {
    let can_offload = cx.can_offload;
    remove_with(cx, args, event, |set| {
        let ranks = ranks(set);
        offload_if_expensive(ranks.len() * STEPS_PER_UPDATE, can_offload)?;
        Ok(set.remove_ranks(ranks))
    })
}

/// Applies `remove` to the sorted set and replies with the number of members that it removed.
fn remove_with(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    event: KeyEvent,
    remove: impl FnOnce(&mut Zset) -> Result<usize, CommandError>,
) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let Some(set) = cx.ks.write::<Zset>(&key)? else {
        cx.reply.int(0);
        return Ok(());
    };
    let removed = remove(set)?;
    let is_empty = set.is_empty();
    if removed > 0 {
        cx.ks.record(&key, Change::elements(event, removed, is_empty));
    }
    cx.reply.len_int(removed);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&ZREM, &ZREMRANGEBYLEX, &ZREMRANGEBYRANK, &ZREMRANGEBYSCORE];
