//! XINFO: what is known of a stream, its groups and their consumers.

use super::{all_if_zero, no_group, write_entries, write_entry, write_id};
use crate::commands::weight::weigh;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
    int_arg,
};
use crate::protocol::{Args, Reply};
use crate::types::stream::{self, Consumer, Entry, NOBODY, Stream, StreamId};

static XINFO: CommandSpec = CommandSpec {
    name: "xinfo",
    summary: "Tells about streams, their groups and consumers.",
    since: "5.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Stream,
    arity: Arity::AtLeast(2),
    subcommands: &[&XINFO_CONSUMERS, &XINFO_GROUPS, &XINFO_HELP, &XINFO_STREAM],
    run: Run::Container,
    ..CommandSpec::DEFAULT
};

static XINFO_CONSUMERS: CommandSpec = CommandSpec {
    name: "consumers",
    summary: "Tells about the consumers of a group.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).read_only()],
    args: &[Arg::key("key"), Arg::string("group")],
    tips: &["nondeterministic_output"],
    history: &[("7.2.0", "Added the `inactive` field, and changed the meaning of `idle`.")],
    run: Run::OnShard(consumers),
    ..CommandSpec::DEFAULT
};

static XINFO_GROUPS: CommandSpec = CommandSpec {
    name: "groups",
    summary: "Tells about the consumer groups of a stream.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).read_only()],
    args: &[Arg::key("key")],
    history: &[("7.0.0", "Added the `entries-read` and `lag` fields")],
    run: Run::OnShard(groups),
    ..CommandSpec::DEFAULT
};

static XINFO_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Describes the subcommands.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.or(Flags::STALE),
    acl: Acl::STREAM,
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static XINFO_STREAM: CommandSpec = CommandSpec {
    name: "stream",
    summary: "Tells about a stream; with FULL also its entries and all about its groups.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "full-block",
            &[Arg::word("full", "FULL"), Arg::integer("count").token("COUNT").optional()],
        )
        .optional(),
    ],
    history: &[
        ("6.0.0", "Added the `FULL` modifier."),
        (
            "7.0.0",
            "Added the `max-deleted-entry-id`, `entries-added`, `recorded-first-entry-id`, `entries-read` and `lag` fields",
        ),
        ("7.2.0", "Added the `active-time` field, and changed the meaning of `seen-time`."),
    ],
    run: Run::OnShard(stream),
    ..CommandSpec::DEFAULT
};

fn name_int(reply: &mut Reply<'_>, name: &str, value: i64) {
    reply.bulk_str(name);
    reply.int(value);
}

fn name_id(reply: &mut Reply<'_>, name: &str, id: StreamId) {
    reply.bulk_str(name);
    write_id(reply, id);
}

/// A number that may be unknown.
fn name_known(reply: &mut Reply<'_>, name: &str, value: Option<i64>) {
    reply.bulk_str(name);
    match value {
        Some(value) => reply.int(value),
        None => reply.null(),
    }
}

fn stream(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, now_ms) = (cx.ks.key(args.at(2)), cx.ks.now_ms);
    let stream = cx.ks.read::<Stream>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let full = match args.len() {
        3 => None,
        4 if args.is(3, "full") => Some(10),
        6 if args.is(3, "full") && args.is(4, "count") => Some(match int_arg(args, 5)? {
            ..0 => 10,
            count => all_if_zero(count),
        }),
        _ => return Err(CommandError::misused(args)),
    };
    let summary = stream.entries.summary();
    if let Some(count) = full {
        let pending = stream.groups.iter().map(|(_, group)| 2 * group.pending().len().min(count));
        weigh(count.min(summary.len as usize) + pending.sum::<usize>(), cx.can_go_apart)?;
    }
    let reply = &mut cx.reply;
    let producers = stream.producers();
    // Valkey has no producers, so who does not use them sees what Valkey says.
    reply.map(if full.is_some() { 9 } else { 10 } + if producers.is_some() { 6 } else { 0 });
    name_int(reply, "length", summary.len as i64);
    name_int(reply, "radix-tree-keys", stream.entries.node_count() as i64);
    name_int(reply, "radix-tree-nodes", stream.entries.radix_nodes() as i64);
    name_id(reply, "last-generated-id", summary.last_id);
    name_id(reply, "max-deleted-entry-id", summary.max_deleted_id);
    name_int(reply, "entries-added", summary.added as i64);
    name_id(reply, "recorded-first-entry-id", summary.first_id);
    if let Some(producers) = producers {
        let (pids, iids) = producers.count(now_ms);
        name_int(reply, "idmp-duration", producers.limits.duration_s as i64);
        name_int(reply, "idmp-maxsize", producers.limits.marks as i64);
        name_int(reply, "pids-tracked", pids as i64);
        name_int(reply, "iids-tracked", iids as i64);
        name_int(reply, "iids-added", producers.added as i64);
        name_int(reply, "iids-duplicates", producers.duplicates as i64);
    }
    match full {
        Some(count) => write_full(reply, stream, count),
        None => {
            name_int(reply, "groups", stream.groups.len() as i64);
            let mut edge = |name: &str, entry: Option<Entry<'_>>| {
                reply.bulk_str(name);
                match entry {
                    Some(entry) => write_entry(reply, &entry),
                    None => reply.null(),
                }
            };
            let all = (StreamId::ZERO, StreamId::MAX);
            edge("first-entry", stream.entries.range(all.0, all.1).next());
            edge("last-entry", stream.entries.range_back(all.0, all.1).next());
        }
    }
    Ok(())
}

/// Up to `count` entries, and of each list of pending ones as many.
fn write_full(reply: &mut Reply<'_>, stream: &Stream, count: usize) {
    reply.bulk_str("entries");
    write_entries(reply, stream.entries.iter().take(count));
    reply.bulk_str("groups");
    reply.array(stream.groups.len());
    for (name, group) in stream.groups.iter() {
        let given_back = group.consumer(NOBODY).pending().len();
        reply.map(7 + usize::from(given_back > 0));
        reply.bulk_str("name");
        reply.bulk(name);
        name_id(reply, "last-delivered-id", group.last_id);
        name_known(reply, "entries-read", group.read);
        name_known(reply, "lag", group.lag(&stream.entries));
        name_int(reply, "pel-count", group.pending().len() as i64);
        if given_back > 0 {
            name_int(reply, "nacked-count", given_back as i64);
        }
        reply.bulk_str("pending");
        reply.array(group.pending().len().min(count));
        for (id, delivery) in group.pending().iter().take(count) {
            reply.array(4);
            write_id(reply, *id);
            reply.bulk(&group.consumer(delivery.consumer).name);
            reply.int(if delivery.consumer == NOBODY { 0 } else { delivery.at_ms as i64 });
            reply.int(delivery.count as i64);
        }
        reply.bulk_str("consumers");
        reply.array(group.consumers().len());
        group.consumers().for_each(|consumer| write_consumer(reply, group, consumer, count));
    }
}

fn write_consumer(reply: &mut Reply<'_>, group: &stream::Group, consumer: &Consumer, count: usize) {
    reply.map(5);
    reply.bulk_str("name");
    reply.bulk(&consumer.name);
    name_int(reply, "seen-time", consumer.seen_ms as i64);
    name_int(reply, "active-time", consumer.active_ms.map_or(-1, |at| at as i64));
    name_int(reply, "pel-count", consumer.pending().len() as i64);
    reply.bulk_str("pending");
    reply.array(consumer.pending().len().min(count));
    for id in consumer.pending().iter().take(count) {
        let delivery = &group.pending()[id];
        reply.array(3);
        write_id(reply, *id);
        reply.int(delivery.at_ms as i64);
        reply.int(delivery.count as i64);
    }
}

fn groups(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(2));
    let stream = cx.ks.read::<Stream>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let reply = &mut cx.reply;
    reply.array(stream.groups.len());
    for (name, group) in stream.groups.iter() {
        reply.map(6);
        reply.bulk_str("name");
        reply.bulk(name);
        name_int(reply, "consumers", group.consumers().len() as i64);
        name_int(reply, "pending", group.pending().len() as i64);
        name_id(reply, "last-delivered-id", group.last_id);
        name_known(reply, "entries-read", group.read);
        name_known(reply, "lag", group.lag(&stream.entries));
    }
    Ok(())
}

fn consumers(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, now_ms) = (cx.ks.key(args.at(2)), cx.ks.now_ms);
    let stream = cx.ks.read::<Stream>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let group = stream.groups.get(args.at(3));
    let group = group.ok_or_else(|| no_group(args.at(2), args.at(3)))?;
    let reply = &mut cx.reply;
    reply.array(group.consumers().len());
    for consumer in group.consumers() {
        let since = |at: u64| now_ms.wrapping_sub(at) as i64;
        reply.map(4);
        reply.bulk_str("name");
        reply.bulk(&consumer.name);
        name_int(reply, "pending", consumer.pending().len() as i64);
        name_int(reply, "idle", since(consumer.seen_ms).max(0));
        name_int(reply, "inactive", consumer.active_ms.map_or(-1, since));
    }
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.help(&[
        "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CONSUMERS <key> <group>",
        "    Tell about the consumers of a group.",
        "GROUPS <key>",
        "    Tell about the groups of a stream.",
        "STREAM <key> [FULL [COUNT <count>]]",
        "    Tell about a stream; with FULL also its entries and all about its groups.",
        "HELP",
        "    Print this help.",
    ]);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XINFO];
