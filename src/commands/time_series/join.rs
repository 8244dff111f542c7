//! TS.NRANGE and TS.NREVRANGE, from Redis 8.10: range queries on several series, joined by
//! timestamp.

use tsubame_base::protocol::{Args, OwnedArgs};
use tsubame_storage::keyspace::Key;
use tsubame_timeseries::{Aggregators, Query, Sample};

use super::budget::ResultBudget;
use super::options::{after, integer, unsigned};
use super::query_args::{
    AGGREGATION, COUNT, FILTER_BY_TS, FILTER_BY_VALUE, FROM, LATEST, TO, parse_aggregator_list,
    parse_query,
};
use super::reply::write_value;
use super::{READ_COMMAND, error, existing, links, wrong_arity};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, KeySpec, Run};

const JOIN_COMMAND: CommandSpec = CommandSpec {
    since: "8.10.0",
    complexity: "O(K*N) where K is the number of keys and N the number of timestamps in the range.",
    arity: Arity::AtLeast(5),
    keys: &[KeySpec::counted(1).read_only()],
    args: &[
        Arg::integer("numkeys"),
        Arg::key("key").multiple(),
        FROM,
        TO,
        LATEST,
        FILTER_BY_TS,
        FILTER_BY_VALUE,
        COUNT,
        AGGREGATION,
    ],
    ..READ_COMMAND
};

static TS_NRANGE: CommandSpec = CommandSpec {
    name: "ts.nrange",
    summary: "Runs a range query on several time series, and returns a row for each timestamp.",
    run: Run::Extending(|cx, args| join(cx, args, false)),
    ..JOIN_COMMAND
};

static TS_NREVRANGE: CommandSpec = CommandSpec {
    name: "ts.nrevrange",
    summary: "Like TS.NRANGE, with the newest row first.",
    run: Run::Extending(|cx, args| join(cx, args, true)),
    ..JOIN_COMMAND
};

/// The queries for all keys, which differ only in their aggregators.
struct Queries {
    query: Query,
    /// One list for each key, or none without `AGGREGATION`.
    aggregators: Vec<Aggregators>,
}

impl Queries {
    /// Parses a range and the options that follow it.
    fn parse(
        spec: &CommandSpec,
        args: &Args<'_>,
        key_count: usize,
        is_reverse: bool,
    ) -> Result<Self, CommandError> {
        let Some(lists) = after(&args.from(2), "aggregation") else {
            return Ok(Self {
                query: parse_query(spec, args, is_reverse)?,
                aggregators: Vec::new(),
            });
        };
        let duration_at = (0..lists.len()).find(|at| integer(&lists, *at).is_some());
        if duration_at.ok_or_else(|| error("Couldn't parse AGGREGATION"))? != key_count {
            return Err(error("the number of AGGREGATION arguments must be equal to numkeys"));
        }
        // With only the last list, the arguments are those of TS.RANGE.
        let before = args.iter().take(args.len() - lists.len());
        let single = OwnedArgs::from_slices(before.chain(lists.iter().skip(key_count - 1)));
        let query = parse_query(spec, &single.view(), is_reverse)?;
        let aggregators = lists.iter().take(key_count).map(parse_aggregator_list);
        Ok(Self { query, aggregators: aggregators.collect::<Result<_, _>>()? })
    }

    fn for_key(&mut self, index: usize) -> &Query {
        if let Some(aggregation) = &mut self.query.aggregation {
            aggregation.aggregators = self.aggregators[index];
        }
        &self.query
    }
}

fn join(cx: &mut Cx<'_>, args: &Args<'_>, is_reverse: bool) -> CommandResult {
    let count = unsigned(args, 1).ok_or_else(|| error("numkeys must be a positive integer"))?;
    let count = count as usize;
    if !(1..=args.len() - 4).contains(&count) {
        return Err(wrong_arity(cx.spec));
    }
    let mut queries = Queries::parse(cx.spec, &args.from(2 + count), count, is_reverse)?;
    let has_latest = after(&args.from(4 + count), "latest").is_some();
    let keys: Vec<Key<'_>> = (2..2 + count).map(|at| cx.ks.key(args.at(at))).collect();
    let (mut steps, mut sources) = (count, Vec::new());
    for (index, key) in keys.iter().enumerate() {
        let series = existing(cx.ks.read_entry(key))?;
        steps = steps.saturating_add(series.view(None).cost(queries.for_key(index)));
        sources.extend(series.links().known_source().filter(|_| has_latest).cloned());
    }
    links::lock(cx, &sources)?;
    // Each sample can have a row of its own.
    offload_if_expensive(steps.saturating_mul(count), cx.can_offload)
        .inspect_err(|_| cx.add_linked_keys(sources.iter().map(|name| &**name)))?;
    let (mut budget, mut results) = (ResultBudget::new(), Vec::new());
    let loader = &mut cx.node_loader();
    for (index, key) in keys.iter().enumerate() {
        let latest = if has_latest { links::latest(&cx.ks, key, loader)? } else { None };
        let (view, query) =
            (existing(cx.ks.peek_shared(key))?.view(latest), queries.for_key(index));
        let mut samples = budget.run(&view, query, loader)?;
        // The budget does not count the rest of the last chunk.
        samples.shrink_to_fit();
        results.push((samples, query.width()));
    }
    write_rows(cx, &results, &queries.query)
}

/// Merges the results, each of which is its samples and their number for one timestamp.
fn write_rows(cx: &mut Cx<'_>, results: &[(Vec<Sample>, usize)], query: &Query) -> CommandResult {
    let mut unread = Vec::from_iter(results.iter().map(|(all, width)| (&all[..], *width)));
    let row_width = results.iter().map(|(_, width)| width).sum();
    // The gaps can make the reply much larger than the results.
    let len_max = cx.random_reply_len_max(0)?;
    let (header, mut rows) = (cx.reply.defer_len(), 0);
    while rows < query.count {
        let next = unread.iter().filter_map(|(samples, _)| Some(samples.first()?.timestamp));
        let Some(timestamp) = (if query.is_reverse { next.max() } else { next.min() }) else {
            break;
        };
        cx.reply.array(2);
        cx.reply.int(timestamp as i64);
        cx.reply.array(row_width);
        for (samples, width) in &mut unread {
            for _ in 0..*width {
                let sample = samples.first().copied().filter(|it| it.timestamp == timestamp);
                write_value(&mut cx.reply, sample.map_or(f64::NAN, |it| it.value));
                *samples = &samples[usize::from(sample.is_some())..];
            }
        }
        if cx.reply.len() > len_max {
            return Err(error("the reply is too large, use COUNT"));
        }
        rows += 1;
    }
    cx.reply.end_array(header, rows);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&TS_NRANGE, &TS_NREVRANGE];
