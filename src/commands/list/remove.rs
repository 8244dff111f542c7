//! Commands that remove elements by value or by index: LREM, LTRIM.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::list::{End, List};

use super::node_limit;
use super::read::{index_range, parse_negatable};
use crate::commands::cost::{LIST_ITEMS_PER_STEP, list_search_steps, offload_if_expensive};
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run, int_arg,
};

static LREM: CommandSpec = CommandSpec {
    name: "lrem",
    summary: "Removes occurrences of an element from a list.",
    since: "1.0.0",
    complexity: "O(N+M) where N is the length of the list and M is the number of elements removed.",
    group: Group::List,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::integer("count"), Arg::string("element")],
    run: Run::OnShard(lrem),
    ..CommandSpec::DEFAULT
};

static LTRIM: CommandSpec = CommandSpec {
    name: "ltrim",
    summary: "Trims a list to an index range.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of elements to be removed by the operation.",
    group: Group::List,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("stop")],
    run: Run::OnShard(ltrim),
    ..CommandSpec::DEFAULT
};

fn lrem(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let count = parse_negatable(args.at(2))?;
    let max = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let from = if count < 0 { End::Tail } else { End::Head };
    let (limit, loader) = (node_limit(cx), &mut cx.node_loader());
    let key = cx.ks.key(args.at(1));
    cx.ks.expand_hot_nodes(&key);
    let Some(list) = cx.ks.write::<List>(&key)? else {
        cx.reply.int(0);
        return Ok(());
    };
    offload_if_expensive(list_search_steps(list, args.at(3), count), cx.can_offload)?;
    let removed = list.remove(args.at(3), max, from, limit, loader)?;
    let is_empty = list.is_empty();
    if removed > 0 {
        cx.ks.record(&key, Change::elements(KeyEvent::Lrem, removed, is_empty));
    }
    cx.reply.len_int(removed);
    Ok(())
}

fn ltrim(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (start, stop) = (int_arg(args, 2)?, int_arg(args, 3)?);
    let (limit, loader) = (node_limit(cx), &mut cx.node_loader());
    let key = cx.ks.key(args.at(1));
    let Some(list) = cx.ks.write::<List>(&key)? else {
        cx.reply.ok();
        return Ok(());
    };
    let old_len = list.len();
    let (start, count) = index_range(start, stop, old_len).unwrap_or((0, 0));
    offload_if_expensive((old_len - count) / LIST_ITEMS_PER_STEP, cx.can_offload)?;
    list.load_for_trim(start, count, loader)?;
    list.trim(start, count, limit);
    cx.ks.record(&key, Change::elements(KeyEvent::Ltrim, old_len - count, count == 0));
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&LREM, &LTRIM];
