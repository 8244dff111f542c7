//! MEMORY: reports on memory usage.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::{KeyRef, Obj, ValueRef};
use tsubame_storage::stats::MemoryUsage;

use super::info::OplogMemory;
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    ManualCx, ReadsValues, Run,
};

static MEMORY: CommandSpec = CommandSpec {
    name: "memory",
    summary: "Groups the memory introspection subcommands.",
    since: "4.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &MEMORY_DOCTOR,
        &MEMORY_HELP,
        &MEMORY_MALLOC_STATS,
        &MEMORY_PURGE,
        &MEMORY_STATS,
        &MEMORY_USAGE,
    ],
    ..CommandSpec::DEFAULT
};

static MEMORY_DOCTOR: CommandSpec = CommandSpec {
    name: "doctor",
    summary: "Returns a human-readable report of memory problems.",
    since: "4.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    run: Run::Local(doctor),
    ..CommandSpec::DEFAULT
};

static MEMORY_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "4.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static MEMORY_MALLOC_STATS: CommandSpec = CommandSpec {
    name: "malloc-stats",
    summary: "Returns statistics from the memory allocator.",
    since: "4.0.0",
    complexity: "Depends on how much memory is allocated, could be slow",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING,
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    run: Run::Local(malloc_stats),
    ..CommandSpec::DEFAULT
};

static MEMORY_PURGE: CommandSpec = CommandSpec {
    name: "purge",
    summary: "Returns unused allocator memory to the operating system.",
    since: "4.0.0",
    complexity: "Depends on how much memory is allocated, could be slow",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING,
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    run: Run::Local(purge),
    ..CommandSpec::DEFAULT
};

static MEMORY_STATS: CommandSpec = CommandSpec {
    name: "stats",
    summary: "Returns a breakdown of the server's memory usage.",
    since: "4.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    run: Run::Manual(stats),
    ..CommandSpec::DEFAULT
};

static MEMORY_USAGE: CommandSpec = CommandSpec {
    name: "usage",
    summary: "Estimates the memory used by a key and its value.",
    since: "4.0.0",
    complexity: "O(N) where N is the number of samples.",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    keys: &[KeySpec::at(2).with(KeyFlags::RO)],
    args: &[Arg::key("key"), Arg::integer("count").token("SAMPLES").optional()],
    reads_values: ReadsValues::Size,
    run: Run::OnShard(usage),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&MEMORY];

/// The number of collection elements that MEMORY USAGE samples by default.
const DEFAULT_SAMPLES: usize = 5;

/// The hash table overhead attributed to each key, regardless of the size of the table.
const TABLE_SLOT_BYTES: usize = 10;

fn usage(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let samples = match args.len() {
        3 => DEFAULT_SAMPLES,
        5 if args.is(3, "samples") => {
            let samples = parse_i64(args.at(4)).ok_or(CommandError::NotInteger)?;
            match usize::try_from(samples).map_err(|_| CommandError::Syntax)? {
                0 => usize::MAX,
                samples => samples,
            }
        }
        _ => return Err(CommandError::Syntax),
    };
    let key = cx.ks.key(args.at(2));
    // The compact size would confirm guesses about the values of other keys.
    let shows_compaction = cx.server.key_filter(cx.client.user.as_deref(), args).shows_all();
    match cx.ks.peek_shared(&key) {
        Some(found) => {
            let cold_bytes = found.cold_size().map(|size| size.bytes as usize);
            let outside = || if found.is_compact() { 0 } else { obj_bytes(found, samples) };
            let bytes = cold_bytes.unwrap_or_else(|| match shows_compaction {
                true => found.size() + outside(),
                false => found.plain_bytes(samples),
            });
            cx.reply.len_int(TABLE_SLOT_BYTES + bytes);
        }
        None => cx.reply.null(),
    }
    Ok(())
}

/// Returns the bytes that a value allocates outside its entry, or 0 for an embedded value.
fn obj_bytes(found: KeyRef<'_>, samples: usize) -> usize {
    found.obj().map_or(0, |obj| obj.heap_bytes(samples))
}

/// Returns the size of a value in bytes, whether or not it is embedded.
pub(super) fn value_bytes(found: KeyRef<'_>, samples: usize) -> usize {
    match found.obj() {
        Some(Obj::Raw(bytes)) => bytes.len(),
        Some(Obj::Long(bytes)) => bytes.len(),
        Some(Obj::Int(_)) | None => string_len(found),
        Some(Obj::Hash(hash)) => hash.content_bytes(),
        Some(_) => obj_bytes(found, samples),
    }
}

/// Returns the length of a string, or 0 for other types.
pub(super) fn string_len(found: KeyRef<'_>) -> usize {
    match found.value() {
        ValueRef::Bytes(bytes) => bytes.len(),
        ValueRef::Int(int) => int.to_string().len(),
        ValueRef::Obj(Obj::Raw(bytes)) => bytes.len(),
        ValueRef::Obj(Obj::Int(int)) => int.to_string().len(),
        ValueRef::Obj(_) => 0,
    }
}

/// Returns the number of elements in a collection, or 1 for a string.
pub(super) fn element_count(found: KeyRef<'_>) -> usize {
    found.obj().map_or(1, Obj::element_count)
}

fn stats(cx: &mut ManualCx<'_>, _args: &Args<'_>) -> CommandResult {
    let databases = cx.server.engine.store.databases();
    let counts = super::counts::approximate_key_counts(cx)?;
    let server = cx.server;
    let used = server.memory.accounting.memory();
    let at_startup = server.diagnostics.memory_at_start();
    let peak = server.diagnostics.update_memory_peak(used.allocated);
    let keys: usize = counts.values().map(|count| count.keys).sum();
    let overhead = server.memory_overhead();
    let dataset = used.allocated.saturating_sub(overhead);
    let percent = |part: u64, total: u64| part as f64 * 100.0 / total.max(1) as f64;
    let ratio = |larger: u64, smaller: u64| larger as f64 / smaller.max(1) as f64;
    let used_dbs: Vec<u16> =
        (0..databases).filter(|db| server.engine.store.was_selected(*db)).collect();
    let mut reply = cx.reply.reborrow();
    reply.map(34 + used_dbs.len());
    let mut int = |name: &str, value: u64| {
        reply.bulk_str(name);
        reply.int(value as i64);
    };
    int("peak.allocated", peak);
    int("total.allocated", used.allocated);
    int("startup.allocated", at_startup);
    let log = OplogMemory::from_server(server);
    int("replication.backlog", log.backlog);
    int("replicas.repl.buffer", 0);
    int("clients.slaves", log.replicas);
    int("clients.normal", server.clients.memory_with_admin());
    for name in ["cluster.links", "cluster.slot_import", "cluster.slot_export"] {
        int(name, 0);
    }
    int("aof.buffer", log.aof);
    int("lua.caches", server.scripting.cache.stats().bytes as u64);
    int("functions.caches", server.scripting.functions.get().bytes() as u64);
    for db in &used_dbs {
        reply.bulk_str(&format!("db.{db}"));
        reply.map(2);
        reply.bulk_str("overhead.hashtable.main");
        reply.len_int(counts.get(db).map_or(0, |count| count.keys * 8));
        reply.bulk_str("overhead.hashtable.expires");
        reply.int(0);
    }
    let mut int = |name: &str, value: i64| {
        reply.bulk_str(name);
        reply.int(value);
    };
    int("overhead.db.hashtable.lut", keys as i64 * 8);
    int("overhead.db.hashtable.rehashing", 0);
    int("overhead.total", overhead as i64);
    int("db.dict.rehashing.count", 0);
    int("keys.count", keys as i64);
    int("keys.bytes-per-key", if keys == 0 { 0 } else { dataset as i64 / keys as i64 });
    int("dataset.bytes", dataset as i64);
    let above_startup = used.allocated.saturating_sub(at_startup);
    write_double_field(
        &mut reply,
        "dataset.percentage",
        percent(dataset.min(above_startup), above_startup),
    );
    write_double_field(&mut reply, "peak.percentage", percent(used.allocated, peak));
    let mut int = |name: &str, value: i64| {
        reply.bulk_str(name);
        reply.int(value);
    };
    int("allocator.allocated", used.allocated as i64);
    int("allocator.active", used.active as i64);
    int("allocator.resident", used.resident as i64);
    int("allocator.muzzy", 0);
    for (name, larger, smaller) in [
        ("allocator-fragmentation", used.active, used.allocated),
        ("allocator-rss", used.resident, used.active),
        ("rss-overhead", used.rss, used.resident),
    ] {
        write_double_field(&mut reply, &format!("{name}.ratio"), ratio(larger, smaller));
        reply.bulk_str(&format!("{name}.bytes"));
        reply.int(larger as i64 - smaller as i64);
    }
    write_double_field(&mut reply, "fragmentation", ratio(used.rss, used.allocated));
    reply.bulk_str("fragmentation.bytes");
    reply.int(used.rss as i64 - used.allocated as i64);
    Ok(())
}

fn write_double_field(reply: &mut tsubame_base::protocol::Reply<'_>, name: &str, value: f64) {
    reply.bulk_str(name);
    reply.double_text(format!("{value}").as_bytes());
}

fn doctor(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let used = MemoryUsage::read();
    let peak = cx.server.diagnostics.update_memory_peak(used.allocated);
    let mut findings = Vec::new();
    if used.allocated < 5 << 20 {
        findings
            .push("The instance holds too little data for a meaningful memory report.".to_owned());
    } else {
        if peak as f64 / used.allocated as f64 > 1.5 {
            findings.push(format!(
                "Peak memory usage was {peak} bytes and current usage is {}. Freed pages may stay \
                 mapped until MEMORY PURGE.",
                used.allocated
            ));
        }
        if used.rss as f64 / used.allocated as f64 > 1.4 {
            findings.push(format!(
                "Fragmentation is high: the process uses {} bytes of RSS for {} allocated bytes.",
                used.rss, used.allocated
            ));
        }
        if findings.is_empty() {
            findings.push("No memory problems were detected.".to_owned());
        }
    }
    cx.reply.verbatim("txt", format!("{}\n", findings.join("\n")).as_bytes());
    Ok(())
}

fn purge(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    tsubame_base::sys::allocator::purge();
    cx.reply.ok();
    Ok(())
}

fn malloc_stats(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let used = MemoryUsage::read();
    let text = format!(
        "jemalloc: allocated {} active {} resident {} retained {}\n",
        used.allocated, used.active, used.resident, used.retained
    );
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::write_help(
        &mut cx.reply,
        "MEMORY",
        &[
            "DOCTOR",
            "    Return a human-readable report of memory problems.",
            "MALLOC-STATS",
            "    Return statistics from the memory allocator.",
            "PURGE",
            "    Return unused allocator memory to the operating system.",
            "STATS",
            "    Return a breakdown of the server's memory usage.",
            "USAGE <key> [SAMPLES <count>]",
            "    Estimate the memory used by a key and its value. For a collection, <count>",
            "    elements are sampled (default: 5, 0 for all).",
        ],
    );
    Ok(())
}
