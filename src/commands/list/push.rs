//! Commands that add or replace elements: LPUSH, RPUSH, LPUSHX, RPUSHX, LINSERT, LSET.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent, pending_list_bytes};
use tsubame_types::list::{End, List};

use super::node_limit;
use crate::commands::cost::{list_search_steps, offload_if_expensive};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};

static LINSERT: CommandSpec = CommandSpec {
    name: "linsert",
    summary: "Inserts an element before or after the first occurrence of a pivot.",
    since: "2.2.0",
    complexity: "O(N) where N is the number of elements to traverse before seeing the value pivot. This means that inserting somewhere on the left end on the list (head) can be considered O(1) and inserting somewhere on the right end (tail) is O(N).",
    group: Group::List,
    arity: Arity::Exactly(5),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::INSERT))],
    args: &[
        Arg::key("key"),
        Arg::one_of(
            "where",
            &[Arg::pure_token("before", "BEFORE"), Arg::pure_token("after", "AFTER")],
        ),
        Arg::string("pivot"),
        Arg::string("element"),
    ],
    run: Run::OnShard(linsert),
    ..CommandSpec::DEFAULT
};

static LPUSH: CommandSpec = CommandSpec {
    name: "lpush",
    summary: "Pushes elements onto the head of a list, creating the list if needed.",
    since: "1.0.0",
    complexity: "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.",
    group: Group::List,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("element").multiple()],
    history: &[("2.4.0", "Several elements can be pushed at once.")],
    run: Run::OnShard(lpush),
    ..CommandSpec::DEFAULT
};

static LPUSHX: CommandSpec = CommandSpec {
    name: "lpushx",
    summary: "Pushes elements onto the head of an existing list.",
    since: "2.2.0",
    complexity: "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.",
    group: Group::List,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("element").multiple()],
    history: &[("4.0.0", "Several elements can be pushed at once.")],
    run: Run::OnShard(lpushx),
    ..CommandSpec::DEFAULT
};

static LSET: CommandSpec = CommandSpec {
    name: "lset",
    summary: "Replaces the list element at an index.",
    since: "1.0.0",
    complexity: "O(N) where N is the length of the list. Setting either the first or the last element of the list is O(1).",
    group: Group::List,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::integer("index"), Arg::string("element")],
    run: Run::OnShard(lset),
    ..CommandSpec::DEFAULT
};

static RPUSH: CommandSpec = CommandSpec {
    name: "rpush",
    summary: "Pushes elements onto the tail of a list, creating the list if needed.",
    since: "1.0.0",
    complexity: "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.",
    group: Group::List,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("element").multiple()],
    history: &[("2.4.0", "Several elements can be pushed at once.")],
    run: Run::OnShard(rpush),
    ..CommandSpec::DEFAULT
};

static RPUSHX: CommandSpec = CommandSpec {
    name: "rpushx",
    summary: "Pushes elements onto the tail of an existing list.",
    since: "2.2.0",
    complexity: "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.",
    group: Group::List,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::LIST,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("element").multiple()],
    history: &[("4.0.0", "Several elements can be pushed at once.")],
    run: Run::OnShard(rpushx),
    ..CommandSpec::DEFAULT
};

fn lpush(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    push(cx, args, End::Head, false)
}

fn rpush(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    push(cx, args, End::Tail, false)
}

fn lpushx(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    push(cx, args, End::Head, true)
}

fn rpushx(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    push(cx, args, End::Tail, true)
}

fn push(cx: &mut Cx<'_>, args: &Args<'_>, end: End, must_exist: bool) -> CommandResult {
    let (limit, loader) = (node_limit(cx), &mut cx.node_loader());
    let key = cx.ks.key(args.at(1));
    let list = if must_exist {
        let Some(list) = cx.ks.write::<List>(&key)? else {
            cx.reply.int(0);
            return Ok(());
        };
        list
    } else {
        cx.ks.write_or_create::<List>(&key)?
    };
    list.load_end(end, 0, loader)?;
    list.push(end, (2..args.len()).map(|index| args.at(index)), limit);
    let len = list.len();
    let pending_bytes = pending_list_bytes(key.bytes.len(), list);
    cx.ks.report_pending_bytes(&key, pending_bytes);
    let event = match end {
        End::Head => KeyEvent::Lpush,
        End::Tail => KeyEvent::Rpush,
    };
    cx.ks.record(&key, Change::new(event, args.len() - 2));
    cx.reply.len_int(len);
    Ok(())
}

fn linsert(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let after = if args.is(2, "after") {
        true
    } else if args.is(2, "before") {
        false
    } else {
        return Err(CommandError::Syntax);
    };
    let (limit, loader) = (node_limit(cx), &mut cx.node_loader());
    let key = cx.ks.key(args.at(1));
    cx.ks.expand_hot_nodes(&key);
    let Some(list) = cx.ks.write::<List>(&key)? else {
        cx.reply.int(0);
        return Ok(());
    };
    offload_if_expensive(list_search_steps(list, args.at(3), 1), cx.can_offload)?;
    if !list.insert(args.at(3), args.at(4), after, limit, loader)? {
        cx.reply.int(-1);
        return Ok(());
    }
    let len = list.len();
    cx.ks.record(&key, Change::new(KeyEvent::Linsert, 1));
    cx.reply.len_int(len);
    Ok(())
}

fn lset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (limit, loader) = (node_limit(cx), &mut cx.node_loader());
    let key = cx.ks.key(args.at(1));
    // Look up the key before parsing the index, to match the error precedence of Valkey and Redis.
    let list = cx.ks.write::<List>(&key)?.ok_or(CommandError::NoSuchKey)?;
    // Valkey 9.1 truncates the index to 32 bits.
    let index = i64::from(int_arg(args, 2)? as i32);
    list.load_index(index, loader)?;
    if !list.set(index, args.at(3), limit) {
        return Err(CommandError::IndexOutOfRange);
    }
    cx.ks.record(&key, Change::new(KeyEvent::Lset, 1));
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&LINSERT, &LPUSH, &LPUSHX, &LSET, &RPUSH, &RPUSHX];
