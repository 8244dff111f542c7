//! CLUSTER subcommands that operate on the keys of a slot.

use tsubame_acl::Account;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_base::shard::ShardSet;
use tsubame_cluster::SLOTS;
use tsubame_cluster::slot_stats::{Metric, SlotUsage, sort_by_metric};
use tsubame_config::ChangeFeed;
use tsubame_storage::keyspace::{Key, Keyspace, key_slot};
use tsubame_types::table::Table;

use super::{cluster, keys_in_slot, slot_arg, slot_len};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, ManualCx, Run,
    When, int_arg, may_call,
};
use crate::server::Server;
use crate::server::feed_groups::keep_groups;

pub(super) static CLUSTER_KEYSLOT: CommandSpec = CommandSpec {
    name: "keyslot",
    summary: "Computes the hash slot of a key.",
    since: "3.0.0",
    complexity: "O(N) where N is the number of bytes in the key",
    group: Group::Cluster,
    arity: Arity::Exactly(3),
    flags: Flags::STALE,
    args: &[Arg::string("key")],
    run: Run::Local(keyslot),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_COUNTKEYSINSLOT: CommandSpec = CommandSpec {
    name: "countkeysinslot",
    summary: "Counts the keys in a hash slot.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(3),
    flags: Flags::STALE,
    args: &[Arg::integer("slot")],
    reveals_data: When::Always,
    run: Run::Manual(count_keys_in_slot),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_GETKEYSINSLOT: CommandSpec = CommandSpec {
    name: "getkeysinslot",
    summary: "Lists keys in a hash slot.",
    since: "3.0.0",
    complexity: "O(N) where N is the number of requested keys",
    group: Group::Cluster,
    arity: Arity::Exactly(4),
    flags: Flags::STALE,
    args: &[Arg::integer("slot"), Arg::integer("count")],
    tips: &["nondeterministic_output"],
    reveals_data: When::Always,
    run: Run::Manual(get_keys_in_slot),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_FLUSHSLOT: CommandSpec = CommandSpec {
    name: "flushslot",
    summary: "Deletes all keys in a hash slot.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of keys in the target slot",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::ADMIN).union(Flags::NO_ASYNC_LOADING).union(Flags::ALL_DBS),
    acl: Acl::KEYSPACE,
    args: &[
        Arg::integer("slot"),
        Arg::one_of(
            "flush-type",
            &[Arg::pure_token("async", "ASYNC"), Arg::pure_token("sync", "SYNC")],
        )
        .optional(),
    ],
    run: Run::Manual(flush_slot),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_SLOT_STATS: CommandSpec = CommandSpec {
    name: "slot-stats",
    summary: "Reports usage statistics for the slots of this shard.",
    since: "8.0.0",
    complexity: "O(N) where N is the total number of slots based on arguments. O(N*log(N)) with ORDERBY subcommand.",
    group: Group::Cluster,
    arity: Arity::AtLeast(4),
    flags: Flags::LOADING.union(Flags::STALE),
    args: &[Arg::one_of(
        "filter",
        &[
            Arg::block("slotsrange", &[Arg::integer("start-slot"), Arg::integer("end-slot")])
                .token("SLOTSRANGE"),
            Arg::block(
                "orderby",
                &[
                    Arg::string("metric"),
                    Arg::integer("limit").token("LIMIT").optional(),
                    Arg::one_of(
                        "order",
                        &[Arg::pure_token("asc", "ASC"), Arg::pure_token("desc", "DESC")],
                    )
                    .optional(),
                ],
            )
            .token("ORDERBY"),
        ],
    )],
    tips: &["nondeterministic_output", "request_policy:all_shards"],
    run: Run::Manual(slot_stats),
    ..CommandSpec::DEFAULT
};

fn keyslot(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    cx.reply.int(key_slot(args.at(2)).into());
    Ok(())
}

fn count_keys_in_slot(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    let slot = u16::try_from(int_arg(args, 2)?).ok().filter(|slot| *slot < SLOTS);
    let slot = slot.ok_or(CommandError::err("Invalid slot"))?;
    let shard = cx.server.engine.store.shards.of_slot(slot);
    let count = cx.with_shard(shard, |ks| match ks.store.pending_deletion.contains(slot) {
        true => 0,
        false => slot_len(ks, ks.db, slot),
    })?;
    cx.reply.len_int(count);
    Ok(())
}

fn get_keys_in_slot(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    let (slot, max_keys) = (int_arg(args, 2)?, int_arg(args, 3)?);
    let slot = u16::try_from(slot).ok().filter(|slot| *slot < SLOTS);
    let (Some(slot), Ok(max_keys)) = (slot, usize::try_from(max_keys)) else {
        return Err(CommandError::err("Invalid slot or number of keys"));
    };
    let shard = cx.server.engine.store.shards.of_slot(slot);
    let (filter, mut has_hidden) = (cx.server.key_filter(cx.user.as_deref(), args), false);
    let keys: Vec<Vec<u8>> = cx.with_shard(shard, |ks| {
        let table = ks.shard(shard).db(ks.db).slot_table(slot);
        let table = table.filter(|_| !ks.store.pending_deletion.contains(slot));
        let shown = table.into_iter().flat_map(Table::iter).filter(|entry| {
            let is_shown = filter.shows(ks.db, entry.key_bytes());
            has_hidden |= !is_shown;
            is_shown
        });
        shown.take(max_keys).map(|entry| entry.key().to_vec()).collect()
    })?;
    // A tool that takes the slot for empty assigns it to another node, which deletes its keys.
    let may_move_slot = |account: &Account| may_call(&account.user(), "cluster|setslot");
    if keys.is_empty() && has_hidden && cx.user.as_deref().is_some_and(may_move_slot) {
        return Err(CommandError::NoPerm("No permissions to read the keys of the slot".into()));
    }
    cx.reply.array(keys.len());
    keys.iter().for_each(|key| cx.reply.bulk(key));
    Ok(())
}

fn flush_slot(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.is_replay && !cx.server.is_cluster() {
        // A standalone server can replay the log of a cluster node. It has no table for each slot.
        let slot = slot_arg(args, 2)?;
        return cx.with_barrier(|ks| ks.delete_slots(|other| other == slot));
    }
    cluster(cx.server)?;
    let slot = slot_arg(args, 2)?;
    // Large values are always freed in the background, so ASYNC and SYNC are equivalent.
    match args.get(3) {
        None => {}
        Some(_) if args.len() > 4 => return Err(CommandError::subcommand_syntax(args)),
        Some(_) if args.is(3, "async") || args.is(3, "sync") => {}
        Some(_) => return Err(CommandError::Syntax),
    }
    let shard = cx.server.engine.store.shards.of_slot(slot);
    // Take the barrier: a transaction may be using keys of this slot.
    let server = cx.server;
    let flush = |ks: &mut Keyspace<'_>| {
        server.slot_migrations.record_slot_flush(|flushed| flushed == slot);
        for db in ks.shard(shard).dbs().numbers_where(|db| db.slot_len(slot) > 0) {
            let Some(table) = ks.shard(shard).db(db).slot_table(slot) else { continue };
            let keys: Vec<Vec<u8>> = table.iter().map(|entry| entry.key().to_vec()).collect();
            let mut ks = ks.with_db(db);
            for key in &keys {
                ks.delete(&Key::new(key));
            }
        }
    };
    let is_flushed = |feed: &ChangeFeed| key_slot(feed.stream.as_bytes()) == slot;
    cx.with_barrier(|ks| {
        let lost = keep_groups(server, ks, args, is_flushed, flush)?;
        lost.iter().for_each(|stream| ks.capture_gap(stream, "flush"));
        CommandResult::Ok(())
    })??;
    cx.reply.ok();
    Ok(())
}

/// The filter of CLUSTER SLOT-STATS: `SLOTSRANGE first last` or
/// `ORDERBY metric [LIMIT n] [ASC|DESC]`.
enum SlotStatsFilter {
    Range(u16, u16),
    OrderBy { metric: Metric, limit: usize, descending: bool },
}

fn slot_stats(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let server = cx.server;
    let cluster = cluster(server)?;
    let is_enabled = server.config.cluster_slot_stats_enabled.get();
    let filter = parse_slot_stats(args, is_enabled)?;
    let (first, last) = match filter {
        SlotStatsFilter::Range(first, last) => (first, last),
        SlotStatsFilter::OrderBy { .. } => (0, SLOTS - 1),
    };
    let slots: Vec<u16> = {
        let map = cluster.map();
        (first..=last).filter(|slot| map.is_owned_by_my_shard(*slot)).collect()
    };
    let mut shards = ShardSet::EMPTY;
    for slot in &slots {
        shards.insert(server.engine.store.shards.of_slot(*slot));
    }
    let mut results: Vec<(u16, SlotUsage)> = cx.with_shards(&shards, |ks| {
        slots.iter().map(|slot| (*slot, slot_usage(server, ks, *slot))).collect()
    })?;
    if let SlotStatsFilter::OrderBy { metric, limit, descending } = filter {
        sort_by_metric(&mut results, metric, descending);
        results.truncate(limit);
    }
    let reply = &mut cx.reply;
    reply.array(results.len());
    for (slot, usage) in results {
        reply.array(2);
        reply.int(slot.into());
        reply.map(if is_enabled { 4 } else { 1 });
        reply.bulk_str("key-count");
        reply.int(usage.key_count as i64);
        if is_enabled {
            reply.bulk_str("cpu-usec");
            reply.int(usage.cpu_usec as i64);
            reply.bulk_str("network-bytes-in");
            reply.int(usage.network_bytes_in as i64);
            reply.bulk_str("network-bytes-out");
            reply.int(usage.network_bytes_out as i64);
        }
    }
    Ok(())
}

/// Returns the key count of a slot and its counters.
fn slot_usage(server: &Server, ks: &Keyspace<'_>, slot: u16) -> SlotUsage {
    let mut usage = SlotUsage { key_count: keys_in_slot(ks, slot) as u64, ..SlotUsage::default() };
    if let Some(counter) = server.workers.slot_stats.get(slot) {
        usage.cpu_usec = server.clock.delta_as_nanos(0, counter.ticks.get()) / 1000;
        usage.network_bytes_in = counter.bytes_in.get();
        usage.network_bytes_out = counter.bytes_out.get();
    }
    usage
}

fn parse_slot_stats(args: &Args<'_>, is_enabled: bool) -> Result<SlotStatsFilter, CommandError> {
    if args.len() == 5 && args.is(2, "slotsrange") {
        let (first, last) = (slot_arg(args, 3)?, slot_arg(args, 4)?);
        if first > last {
            return Err(CommandError::text(format!(
                "Start slot number {first} is greater than end slot number {last}"
            )));
        }
        return Ok(SlotStatsFilter::Range(first, last));
    }
    if !args.is(2, "orderby") {
        return Err(CommandError::subcommand_syntax(args));
    }
    let metric = Metric::parse(args.at(3), is_enabled)
        .ok_or(CommandError::err("Unrecognized sort metric for ORDERBY."))?;
    let (mut limit, mut descending) = (None, None);
    let mut index = 4;
    while index < args.len() {
        let is_duplicate = if args.is(index, "limit") && index + 1 < args.len() {
            index += 1;
            let value = parse_i64(args.at(index)).filter(|limit| (1..=16384).contains(limit));
            let value = value.ok_or(CommandError::err(
                "Limit has to lie in between 1 and 16384 (maximum number of slots).",
            ))?;
            limit.replace(value as usize).is_some()
        } else if args.is(index, "asc") {
            descending.replace(false).is_some()
        } else if args.is(index, "desc") {
            descending.replace(true).is_some()
        } else {
            return Err(CommandError::Syntax);
        };
        if is_duplicate {
            return Err(CommandError::err("Multiple filters of the same type are disallowed."));
        }
        index += 1;
    }
    let (limit, descending) = (limit.unwrap_or(SLOTS.into()), descending.unwrap_or(true));
    Ok(SlotStatsFilter::OrderBy { metric, limit, descending })
}
