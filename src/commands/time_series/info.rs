//! TS.INFO.

use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::value::Value;
use tsubame_timeseries::{ChunkInfo, Links, Sample, TIMESTAMP_MAX};

use super::reply::{write_double, write_entries_header, write_entry_header, write_labels};
use super::{READ_COMMAND, existing, links, wrong_arity};
use crate::commands::{Arg, Arity, CommandResult, CommandSpec, Cx, Run};

static TS_INFO: CommandSpec = CommandSpec {
    name: "ts.info",
    summary: "Returns the settings, the rules and the size of a time series.",
    complexity: "O(N) where N is the number of chunks.",
    arity: Arity::AtLeast(2),
    args: &[Arg::key("key"), Arg::pure_token("debug", "DEBUG").optional()],
    tips: &["nondeterministic_output"],
    run: Run::Extending(info),
    ..READ_COMMAND
};

fn info(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(wrong_arity(cx.spec));
    }
    let (key, is_debug) = (cx.ks.key(args.at(1)), args.is(2, "debug"));
    existing(cx.ks.read_entry(&key))?;
    let mut links = links::lock_all(cx, &key)?;
    let filter = cx.server.key_filter(cx.client.user.as_deref(), args);
    links.source.take_if(|source| !filter.shows(cx.ks.db, source));
    links.rules.retain(|rule| filter.shows(cx.ks.db, &rule.destination));
    let series = existing(cx.ks.peek_shared(&key))?;
    series.load_for_retention(&mut cx.node_loader())?;
    let (settings, reply) = (series.settings(), &mut cx.reply);
    let timestamp = |sample: Option<Sample>| sample.map_or(0, |sample| sample.timestamp);
    reply.map(if is_debug { 16 } else { 14 });
    write_number(reply, "totalSamples", series.count(0..=TIMESTAMP_MAX));
    write_number(reply, "memoryUsage", series.heap_bytes(0) as u64);
    write_number(reply, "firstTimestamp", timestamp(series.first()));
    write_number(reply, "lastTimestamp", timestamp(series.last()));
    write_number(reply, "retentionTime", settings.retention_ms);
    write_number(reply, "chunkCount", series.chunks().len() as u64);
    write_number(reply, "chunkSize", settings.chunk_bytes.into());
    reply.simple("chunkType");
    reply.simple(if settings.is_uncompressed { "uncompressed" } else { "compressed" });
    reply.simple("duplicatePolicy");
    reply.simple(settings.policy().name());
    reply.simple("labels");
    write_labels(reply, settings.labels.iter().map(|(name, value)| (name, Some(value))));
    write_links(reply, &links);
    write_number(reply, "ignoreMaxTimeDiff", settings.ignore_ms);
    reply.simple("ignoreMaxValDiff");
    write_double(reply, settings.ignore_value);
    if is_debug {
        reply.simple("keySelfName");
        reply.bulk(key.bytes);
        reply.simple("Chunks");
        reply.array(series.chunks().len());
        series.chunks().for_each(|chunk| write_chunk(reply, chunk));
    }
    Ok(())
}

fn write_links(reply: &mut Reply<'_>, links: &Links) {
    reply.simple("sourceKey");
    match &links.source {
        Some(source) => reply.bulk(source),
        None => reply.null(),
    }
    reply.simple("rules");
    write_entries_header(reply, links.rules.len());
    for rule in &links.rules {
        write_entry_header(reply, &rule.destination, 3, true);
        reply.int(rule.buckets.duration as i64);
        reply.simple(&rule.aggregator.name().to_ascii_uppercase());
        reply.int(rule.buckets.alignment as i64);
    }
}

fn write_chunk(reply: &mut Reply<'_>, chunk: ChunkInfo) {
    let ChunkInfo { first_timestamp, last_timestamp, count, bytes } = chunk;
    reply.map(5);
    for (name, timestamp) in [("startTimestamp", first_timestamp), ("endTimestamp", last_timestamp)]
    {
        reply.simple(name);
        reply.int(if count == 0 { -1 } else { timestamp as i64 });
    }
    write_number(reply, "samples", count);
    write_number(reply, "size", bytes as u64);
    reply.simple("bytesPerSample");
    write_double(reply, bytes as f64 / count.max(1) as f64);
}

fn write_number(reply: &mut Reply<'_>, name: &str, number: u64) {
    reply.simple(name);
    reply.int(number as i64);
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&TS_INFO];
