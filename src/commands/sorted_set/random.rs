//! ZRANDMEMBER.

use rand::Rng;
use tsubame_base::protocol::Args;
use tsubame_types::elements::DIRECT_DRAWS_MAX;
use tsubame_types::zset::Zset;

use super::{write_entry, write_member, write_members_header};
use crate::commands::cost::{offload_if_expensive, sample_steps};
use crate::commands::random_args::{count_arg, pair_count_arg};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
};

static ZRANDMEMBER: CommandSpec = CommandSpec {
    name: "zrandmember",
    summary: "Returns random members of a sorted set, optionally with their scores.",
    since: "6.2.0",
    complexity: "O(N) where N is the number of members returned",
    group: Group::SortedSet,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "options",
            &[Arg::integer("count"), Arg::pure_token("withscores", "WITHSCORES").optional()],
        )
        .optional(),
    ],
    tips: &["nondeterministic_output"],
    run: Run::OnShard(zrandmember),
    ..CommandSpec::DEFAULT
};

fn zrandmember(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let mut rng = rand::rng();
    let Some(text) = args.get(2) else {
        match cx.ks.read::<Zset>(&key)?.and_then(|set| set.random(&mut rng)) {
            Some((member, _)) => write_member(&mut cx.reply, member),
            None => cx.reply.null(),
        }
        return Ok(());
    };
    let (count, with_scores) = parse_count_args(args, text)?;
    let start = cx.reply.len();
    let len_max = match count {
        0.. => Ok(cx.reply_len_max()),
        _ => cx.random_reply_len_max(count.unsigned_abs()),
    };
    let Some(set) = cx.ks.read::<Zset>(&key)? else {
        cx.reply.array(0);
        return Ok(());
    };
    let (len, sample_len) = (set.len(), count.unsigned_abs() as usize);
    offload_if_expensive(sample_steps(Some(count), len), cx.can_offload)?;
    if count >= 0 && sample_len >= len {
        write_members_header(&mut cx.reply, len, with_scores);
        for entry in set.iter(0..len) {
            write_entry(&mut cx.reply, entry, with_scores);
        }
        return Ok(());
    }
    let len_max = len_max?;
    write_members_header(&mut cx.reply, sample_len, with_scores);
    let is_listed = set.as_listpack().is_some() && sample_len > DIRECT_DRAWS_MAX;
    let listed = if is_listed { Vec::from_iter(set.iter(0..len)) } else { Vec::new() };
    // Returns `false` once the reply exceeds the size limit.
    let mut write = |rank: usize| {
        if let Some(entry) = listed.get(rank).copied().or_else(|| set.by_rank(rank)) {
            write_entry(&mut cx.reply, entry, with_scores);
        }
        cx.reply.len() <= len_max
    };
    if count >= 0 {
        rand::seq::index::sample(&mut rng, len, sample_len).iter().all(write);
        return Ok(());
    }
    // A negative count samples with repetition.
    let is_complete = (0..sample_len).all(|_| write(rng.random_range(0..len)));
    if is_complete { Ok(()) } else { cx.reject_oversized_reply(start) }
}

/// Parses `count [WITHSCORES]`.
fn parse_count_args(args: &Args<'_>, text: &[u8]) -> Result<(i64, bool), CommandError> {
    let count = count_arg(text)?;
    match args.len() {
        3 => Ok((count, false)),
        4 if args.is(3, "withscores") => Ok((pair_count_arg(text)?, true)),
        _ => Err(CommandError::Syntax),
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&ZRANDMEMBER];
