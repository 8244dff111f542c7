//! Commands on whole databases: DBSIZE, FLUSHDB, FLUSHALL and SWAPDB.

use std::ops::RangeInclusive;

use smallvec::smallvec;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_cluster::nodes_conf::push_slots;
use tsubame_config::ChangeFeed;
use tsubame_storage::keyspace::{SEARCH_DB, key_slot};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, ManualCx, Run,
};
use crate::dispatch::propagate_index_flush;
use crate::persistence::save::save_after_flush;

static DBSIZE: CommandSpec = CommandSpec {
    name: "dbsize",
    summary: "Returns the key count of the selected database.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    tips: &["request_policy:all_shards", "response_policy:agg_sum"],
    run: Run::Manual(dbsize),
    ..CommandSpec::DEFAULT
};

static FLUSHALL: CommandSpec = CommandSpec {
    name: "flushall",
    summary: "Deletes every key in every database.",
    since: "1.0.0",
    complexity: "O(N) where N is the total number of keys in all databases",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    flags: Flags::WRITE.union(Flags::ALL_DBS),
    acl: Acl::KEYSPACE.union(Acl::DANGEROUS),
    args: &[Arg::one_of(
        "flush-type",
        &[
            Arg::pure_token("async", "ASYNC").since("4.0.0"),
            Arg::pure_token("sync", "SYNC").since("6.2.0"),
        ],
    )
    .optional()],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    history: &[("4.0.0", "New option `ASYNC`."), ("6.2.0", "New option `SYNC`.")],
    run: Run::Exclusive(flushall),
    ..CommandSpec::DEFAULT
};

static FLUSHDB: CommandSpec = CommandSpec {
    name: "flushdb",
    summary: "Deletes every key in the selected database.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of keys in the selected database",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    flags: Flags::WRITE,
    acl: Acl::KEYSPACE.union(Acl::DANGEROUS),
    args: &[Arg::one_of(
        "flush-type",
        &[
            Arg::pure_token("async", "ASYNC").since("4.0.0"),
            Arg::pure_token("sync", "SYNC").since("6.2.0"),
        ],
    )
    .optional()],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    history: &[("4.0.0", "New option `ASYNC`."), ("6.2.0", "New option `SYNC`.")],
    run: Run::Exclusive(flushdb),
    ..CommandSpec::DEFAULT
};

static SWAPDB: CommandSpec = CommandSpec {
    name: "swapdb",
    summary: "Exchanges the contents of two databases.",
    since: "4.0.0",
    complexity: "O(N) where N is the count of clients watching or blocking on keys from both databases.",
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::KEYSPACE.union(Acl::DANGEROUS),
    find_databases: Some(|_| smallvec![1, 2]),
    args: &[Arg::integer("index1"), Arg::integer("index2")],
    run: Run::Exclusive(swapdb),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&DBSIZE, &FLUSHALL, &FLUSHDB, &SWAPDB];

fn dbsize(cx: &mut ManualCx<'_>, _args: &Args<'_>) -> CommandResult {
    let db = cx.db;
    let keys = match cx.server.engine.store.committed_len(db) {
        Some(keys) if !cx.is_nested() => keys,
        _ => cx.with_key_names(|ks| ks.visible_len(db))?,
    };
    cx.reply.len_int(keys);
    Ok(())
}

/// Parses the ASYNC or SYNC option. It affects only the statistics: the lazy-free thread always
/// frees the memory, because doing it here would stall the worker's other clients.
fn is_async(cx: &Cx<'_>, args: &Args<'_>) -> Result<bool, CommandError> {
    match args.len() {
        1 => Ok(cx.server.config.lazyfree_lazy_user_flush.get()),
        2 if args.is(1, "async") => Ok(true),
        2 if args.is(1, "sync") => Ok(false),
        _ => Err(CommandError::Syntax),
    }
}

fn flushdb(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let is_async = is_async(cx, args)?;
    cx.server.slot_migrations.record_flush();
    if cx.client.db == SEARCH_DB {
        propagate_index_flush(cx.server, &mut cx.ks);
    }
    cx.ks.flush(cx.client.db, is_async);
    mark_flush(cx, cx.client.db..=cx.client.db);
    cx.reply.ok();
    Ok(())
}

fn flushall(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let is_async = is_async(cx, args)?;
    cx.server.slot_migrations.record_flush();
    propagate_index_flush(cx.server, &mut cx.ks);
    cx.ks.flush_all(is_async);
    mark_flush(cx, 0..=u16::MAX);
    save_after_flush(cx.server);
    cx.reply.ok();
    Ok(())
}

/// Reports a flush to the change feeds of these databases.
fn mark_flush(cx: &mut Cx<'_>, dbs: RangeInclusive<u16>) {
    if !cx.server.config.change_feed.is_set() {
        return;
    }
    let is_flushed = |feed: &ChangeFeed| dbs.contains(&feed.db);
    let Some(slots) = cx.server.sharding().map(|cluster| cluster.map().owned_slots()) else {
        return cx.ks.capture_marker(is_flushed, "flush", None);
    };
    let mut ranges = String::new();
    push_slots(&mut ranges, &slots);
    cx.ks.capture_marker(is_flushed, "flush", Some(("slots", ranges.trim_start())));
    // Such a stream may have had unread entries for the keys of other nodes.
    let has_lost_stream =
        |feed: &ChangeFeed| is_flushed(feed) && slots.contains(key_slot(feed.stream.as_bytes()));
    cx.ks.capture_marker(has_lost_stream, "gap", Some(("reason", "flush")));
}

fn swapdb(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.server.is_cluster {
        return Err(CommandError::err("SWAPDB is not allowed in cluster mode"));
    }
    let parse_index = |at: usize, message: &'static str| {
        parse_i64(args.at(at))
            .filter(|n| i32::try_from(*n).is_ok())
            .ok_or(CommandError::err(message))
    };
    let first = parse_index(1, "invalid first DB index")?;
    let second = parse_index(2, "invalid second DB index")?;
    let checked_db = |number| {
        cx.server
            .engine
            .store
            .select_db(number)
            .ok_or(CommandError::err("DB index is out of range"))
    };
    let (first, second) = (checked_db(first)?, checked_db(second)?);
    cx.ks.swap_dbs(first, second);
    let is_swapped = |feed: &ChangeFeed| first != second && [first, second].contains(&feed.db);
    cx.ks.capture_marker(is_swapped, "gap", Some(("reason", "swapdb")));
    if cx.server.config.database_limits.is_set() {
        [first, second]
            .into_iter()
            .for_each(|db| cx.server.databases.get(db).limit_state.reset_backlog());
    }
    cx.reply.ok();
    Ok(())
}
