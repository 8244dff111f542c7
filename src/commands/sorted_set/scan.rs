//! ZSCAN.

use tsubame_base::protocol::Args;
use tsubame_types::double::format_general;
use tsubame_types::zset::Zset;

use crate::commands::cost::offload_if_expensive;
use crate::commands::scan_args::{self, AllowedOptions, ScanArgs};
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
};

static ZSCAN: CommandSpec = CommandSpec {
    name: "zscan",
    summary: "Iterates over the members and scores of a sorted set with a cursor.",
    since: "2.8.0",
    complexity: "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::integer("cursor"),
        Arg::pattern("pattern").token("MATCH").optional(),
        Arg::integer("count").token("COUNT").optional(),
        Arg::pure_token("noscores", "NOSCORES").optional(),
    ],
    tips: &["nondeterministic_output"],
    history: &[("8.0.0", "New option `NOSCORES`.")],
    run: Run::OnShard(zscan),
    ..CommandSpec::DEFAULT
};

fn zscan(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let cursor = scan_args::parse_cursor(args.at(2))?;
    let key = cx.ks.key(args.at(1));
    let Some(set) = cx.ks.read::<Zset>(&key)? else {
        scan_args::write_empty_reply(&mut cx.reply);
        return Ok(());
    };
    let options = ScanArgs::parse(&args.from(3), AllowedOptions::NOSCORES)?;
    offload_if_expensive(options.count.min(set.len()), cx.can_offload)?;
    let mut items = scan_args::ScanItems::default();
    let mut add = |member: &[u8], score: &dyn Fn(&mut scan_args::ScanItems)| {
        if options.matches(member) {
            items.push(member);
            if !options.noscores {
                score(&mut items);
            }
        }
    };
    // Valkey and Redis return the stored text for a listpack, but format skiplist scores
    // differently.
    let next = if let Some(pack) = set.as_listpack() {
        for (member, score) in pack.pairs() {
            let digits = &mut itoa::Buffer::new();
            add(member.bytes(digits), &|it| it.push(score.bytes(&mut itoa::Buffer::new())));
        }
        0
    } else {
        set.scan(cursor, options.count, |member, score| {
            add(member, &|it| it.push(format_general(score).as_bytes()));
        })
    };
    items.write_reply(&mut cx.reply, next);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&ZSCAN];
