//! XINFO: inspects streams, consumer groups and consumers.

use tsubame_base::protocol::{Args, Reply};
use tsubame_types::stream;
use tsubame_types::stream::{Consumer, Entry, Producers, ReadOrder, Stream, StreamId, UNOWNED};

use super::producer::configured_limits;
use super::{no_such_group_error, unlimited_if_zero, write_entries, write_entry, write_id};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
    int_arg,
};

static XINFO: CommandSpec = CommandSpec {
    name: "xinfo",
    summary: "Groups the subcommands that inspect streams.",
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
    summary: "Returns the consumers of a consumer group and their state.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).read_only()],
    args: &[Arg::key("key"), Arg::string("group")],
    tips: &["nondeterministic_output"],
    history: &[("7.2.0", "New field `inactive`. `idle` now counts from the last attempt.")],
    run: Run::OnShard(consumers),
    ..CommandSpec::DEFAULT
};

static XINFO_GROUPS: CommandSpec = CommandSpec {
    name: "groups",
    summary: "Returns the consumer groups of a stream and their state.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).read_only()],
    args: &[Arg::key("key")],
    history: &[("7.0.0", "New fields `entries-read` and `lag`.")],
    run: Run::OnShard(groups),
    ..CommandSpec::DEFAULT
};

static XINFO_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::STREAM,
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static XINFO_STREAM: CommandSpec = CommandSpec {
    name: "stream",
    summary: "Returns the metadata of a stream. FULL adds its entries and consumer group details.",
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
            &[Arg::pure_token("full", "FULL"), Arg::integer("count").token("COUNT").optional()],
        )
        .optional(),
    ],
    history: &[
        ("6.0.0", "New option `FULL`."),
        (
            "7.0.0",
            "New fields `max-deleted-entry-id`, `entries-added`, `recorded-first-entry-id`, \
             `entries-read`, `lag`.",
        ),
        ("7.2.0", "New field `active-time`. `seen-time` is now the last attempt."),
    ],
    run: Run::OnShard(stream),
    ..CommandSpec::DEFAULT
};

fn write_int_field(reply: &mut Reply<'_>, name: &str, value: i64) {
    reply.bulk_str(name);
    reply.int(value);
}

fn write_id_field(reply: &mut Reply<'_>, name: &str, id: StreamId) {
    reply.bulk_str(name);
    write_id(reply, id);
}

/// Writes an integer field, or null if the value is unknown.
fn write_optional_field(reply: &mut Reply<'_>, name: &str, value: Option<i64>) {
    reply.bulk_str(name);
    match value {
        Some(value) => reply.int(value),
        None => reply.null(),
    }
}

/// Redis reports the length of the stream for a group that has read none of its entries, whatever
/// `ENTRIESREAD` was.
fn lag(group: &stream::Group, stream: &Stream, is_redis: bool) -> Option<i64> {
    let summary = stream.entries.metadata();
    let is_unread =
        summary.len == 0 || group.last_id.max(summary.max_deleted_id) < summary.first_id;
    if is_redis && is_unread { Some(summary.len as i64) } else { group.lag(&stream.entries) }
}

fn stream(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let loader = &mut cx.node_loader();
    let (key, now_ms) = (cx.ks.key(args.at(2)), cx.ks.now_ms);
    let is_redis = cx.identity().is_redis();
    let no_producers = is_redis.then(|| Producers::new(configured_limits(cx).unwrap_or_default()));
    let stream = cx.ks.read::<Stream>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let full = match args.len() {
        3 => None,
        4 if args.is(3, "full") => Some(10),
        6 if args.is(3, "full") && args.is(4, "count") => Some(match int_arg(args, 5)? {
            ..0 => 10,
            count => unlimited_if_zero(count),
        }),
        _ => return Err(CommandError::subcommand_syntax(args)),
    };
    let summary = stream.entries.metadata();
    if let Some(count) = full {
        let pending = stream.groups.iter().map(|(_, group)| 2 * group.pending().len().min(count));
        offload_if_expensive(
            count.min(summary.len as usize) + pending.sum::<usize>(),
            cx.can_offload,
        )?;
    }
    let all = (StreamId::ZERO, StreamId::MAX);
    stream.entries.load_range(all, full.unwrap_or(1), ReadOrder::Ascending, loader)?;
    stream.entries.load_range(all, usize::from(full.is_none()), ReadOrder::Descending, loader)?;
    let reply = &mut cx.reply;
    let producers = stream.producers().or(no_producers.as_ref());
    // Valkey has no idempotent producers. Add their fields only if the stream uses them, so that
    // the reply otherwise matches Valkey's. Redis always has them.
    reply.map(if full.is_some() { 9 } else { 10 } + if producers.is_some() { 6 } else { 0 });
    write_int_field(reply, "length", summary.len as i64);
    write_int_field(reply, "radix-tree-keys", stream.entries.node_count() as i64);
    write_int_field(reply, "radix-tree-nodes", stream.entries.radix_node_count() as i64);
    write_id_field(reply, "last-generated-id", summary.last_id);
    write_id_field(reply, "max-deleted-entry-id", summary.max_deleted_id);
    write_int_field(reply, "entries-added", summary.entries_added as i64);
    write_id_field(reply, "recorded-first-entry-id", summary.first_id);
    if let Some(producers) = producers {
        let (pids, iids) = producers.count(now_ms);
        write_int_field(reply, "idmp-duration", producers.limits.duration_s as i64);
        write_int_field(reply, "idmp-maxsize", producers.limits.max_size as i64);
        write_int_field(reply, "pids-tracked", pids as i64);
        write_int_field(reply, "iids-tracked", iids as i64);
        write_int_field(reply, "iids-added", producers.iids_added as i64);
        write_int_field(reply, "iids-duplicates", producers.duplicates as i64);
    }
    match full {
        Some(count) => write_full(reply, stream, count, is_redis),
        None => {
            write_int_field(reply, "groups", stream.groups.len() as i64);
            let mut write_edge = |name: &str, entry: Option<Entry<'_>>| {
                reply.bulk_str(name);
                match entry {
                    Some(entry) => write_entry(reply, &entry),
                    None => reply.null(),
                }
            };
            write_edge("first-entry", stream.entries.range(all.0, all.1).next());
            write_edge("last-entry", stream.entries.range_rev(all.0, all.1).next());
        }
    }
    Ok(())
}

/// Writes the FULL part of the reply. `count` limits the entries and each pending entries list.
fn write_full(reply: &mut Reply<'_>, stream: &Stream, count: usize, is_redis: bool) {
    reply.bulk_str("entries");
    write_entries(reply, stream.entries.iter().take(count));
    reply.bulk_str("groups");
    reply.array(stream.groups.len());
    for (name, group) in stream.groups.iter() {
        let nacked = group.consumer(UNOWNED).pending().len();
        let has_nacked_count = is_redis || nacked > 0;
        reply.map(7 + usize::from(has_nacked_count));
        reply.bulk_str("name");
        reply.bulk(name);
        write_id_field(reply, "last-delivered-id", group.last_id);
        write_optional_field(reply, "entries-read", group.entries_read);
        write_optional_field(reply, "lag", lag(group, stream, is_redis));
        write_int_field(reply, "pel-count", group.pending().len() as i64);
        if has_nacked_count {
            write_int_field(reply, "nacked-count", nacked as i64);
        }
        reply.bulk_str("pending");
        reply.array(group.pending().len().min(count));
        for (id, delivery) in group.pending().iter().take(count) {
            reply.array(4);
            write_id(reply, *id);
            reply.bulk(&group.consumer(delivery.consumer).name);
            reply.int(if delivery.consumer == UNOWNED {
                0
            } else {
                delivery.delivered_at_ms as i64
            });
            reply.int(delivery.delivery_count as i64);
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
    write_int_field(reply, "seen-time", consumer.seen_ms as i64);
    write_int_field(reply, "active-time", consumer.active_ms.map_or(-1, |at| at as i64));
    write_int_field(reply, "pel-count", consumer.pending().len() as i64);
    reply.bulk_str("pending");
    reply.array(consumer.pending().len().min(count));
    for id in consumer.pending().iter().take(count) {
        let delivery = &group.pending()[id];
        reply.array(3);
        write_id(reply, *id);
        reply.int(delivery.delivered_at_ms as i64);
        reply.int(delivery.delivery_count as i64);
    }
}

fn groups(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let is_redis = cx.identity().is_redis();
    let key = cx.ks.key(args.at(2));
    let stream = cx.ks.read::<Stream>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let reply = &mut cx.reply;
    reply.array(stream.groups.len());
    for (name, group) in stream.groups.iter() {
        reply.map(6);
        reply.bulk_str("name");
        reply.bulk(name);
        write_int_field(reply, "consumers", group.consumers().len() as i64);
        write_int_field(reply, "pending", group.pending().len() as i64);
        write_id_field(reply, "last-delivered-id", group.last_id);
        write_optional_field(reply, "entries-read", group.entries_read);
        write_optional_field(reply, "lag", lag(group, stream, is_redis));
    }
    Ok(())
}

fn consumers(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, now_ms) = (cx.ks.key(args.at(2)), cx.ks.now_ms);
    let stream = cx.ks.read::<Stream>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let group = stream.groups.get(args.at(3));
    let group = group.ok_or_else(|| no_such_group_error(args.at(2), args.at(3)))?;
    let reply = &mut cx.reply;
    reply.array(group.consumers().len());
    for consumer in group.consumers() {
        let since = |at: u64| now_ms.wrapping_sub(at) as i64;
        reply.map(4);
        reply.bulk_str("name");
        reply.bulk(&consumer.name);
        write_int_field(reply, "pending", consumer.pending().len() as i64);
        write_int_field(reply, "idle", since(consumer.seen_ms).max(0));
        write_int_field(reply, "inactive", consumer.active_ms.map_or(-1, since));
    }
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.help(&[
        "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CONSUMERS <key> <group>",
        "    Return the consumers of a group and their state.",
        "GROUPS <key>",
        "    Return the consumer groups of a stream and their state.",
        "STREAM <key> [FULL [COUNT <count>]]",
        "    Return the metadata of a stream. FULL adds its entries and consumer group details.",
        "HELP",
        "    Print this help.",
    ]);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XINFO];
