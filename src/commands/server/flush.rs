//! Commands on whole databases: DBSIZE, FLUSHDB, FLUSHALL and SWAPDB.

use std::ops::RangeInclusive;

use smallvec::smallvec;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_cluster::nodes_conf::push_slots;
use tsubame_config::ChangeFeed;
use tsubame_storage::keyspace::{Keyspace, SEARCH_DB};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, ManualCx, Run,
};
use crate::dispatch::propagate_index_flush;
use crate::persistence::save::save_after_flush;
use crate::server::feed_groups::keep_groups;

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
    let (is_async, server, db) = (is_async(cx, args)?, cx.server, cx.client.db);
    flush_with_feeds(cx, args, db..=db, |ks| {
        server.slot_migrations.record_flush();
        if db == SEARCH_DB {
            propagate_index_flush(server, ks);
        }
        ks.flush(db, is_async);
    })?;
    cx.reply.ok();
    Ok(())
}

fn flushall(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (is_async, server) = (is_async(cx, args)?, cx.server);
    flush_with_feeds(cx, args, 0..=u16::MAX, |ks| {
        server.slot_migrations.record_flush();
        propagate_index_flush(server, ks);
        ks.flush_all(is_async);
    })?;
    save_after_flush(server);
    cx.reply.ok();
    Ok(())
}

/// Runs a flush of these databases, keeps the groups of their change feeds, and reports it to them.
fn flush_with_feeds(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    dbs: RangeInclusive<u16>,
    flush: impl FnOnce(&mut Keyspace<'_>),
) -> CommandResult {
    let is_flushed = |feed: &ChangeFeed| dbs.contains(&feed.db);
    let lost = keep_groups(cx.server, &mut cx.ks, args, is_flushed, flush)?;
    if !cx.server.config.change_feed.is_set() {
        return Ok(());
    }
    let ranges = cx.server.sharding().map(|cluster| {
        let mut ranges = String::new();
        push_slots(&mut ranges, &cluster.map().owned_slots());
        ranges
    });
    cx.ks.capture_marker(is_flushed, "flush", ranges.as_ref().map(|it| ("slots", it.trim_start())));
    lost.iter().for_each(|stream| cx.ks.capture_gap(stream, "flush"));
    Ok(())
}

fn swapdb(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.server.is_cluster() {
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
    let is_swapped = |feed: &ChangeFeed| first != second && [first, second].contains(&feed.db);
    keep_groups(cx.server, &mut cx.ks, args, is_swapped, |ks| ks.swap_dbs(first, second))?;
    cx.ks.capture_marker(is_swapped, "gap", Some(("reason", "swapdb")));
    if cx.server.config.database_limits.is_set() {
        [first, second]
            .into_iter()
            .for_each(|db| cx.server.databases.get(db).limit_state.reset_backlog());
    }
    cx.reply.ok();
    Ok(())
}
