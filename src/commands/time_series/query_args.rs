//! Parses the arguments of range queries.

use std::ops::RangeInclusive;

use tsubame_base::protocol::Args;
use tsubame_timeseries::{
    Aggregation, Aggregator, Aggregators, BucketTimestamp, Buckets, Query, TIMESTAMP_MAX,
};
use tsubame_types::double::parse_double;

use super::options::{after, integer, unsigned};
use super::{error, wrong_arity};
use crate::commands::{Arg, CommandError, CommandSpec};

pub(super) const FROM: Arg = Arg::string("from-timestamp");
pub(super) const TO: Arg = Arg::string("to-timestamp");
pub(super) const LATEST: Arg = Arg::pure_token("latest", "LATEST").optional();
pub(super) const FILTER_BY_TS: Arg =
    Arg::integer("timestamp").token("FILTER_BY_TS").optional().multiple();
pub(super) const FILTER_BY_VALUE: Arg =
    Arg::block("values", &[Arg::double("min"), Arg::double("max")])
        .token("FILTER_BY_VALUE")
        .optional();
pub(super) const COUNT: Arg = Arg::integer("count").token("COUNT").optional();
pub(super) const AGGREGATION: Arg = Arg::block(
    "aggregation",
    &[
        Arg::string("align").token("ALIGN").optional(),
        Arg::string("aggregators").token("AGGREGATION"),
        Arg::integer("bucket-duration"),
        Arg::string("bucket-timestamp").token("BUCKETTIMESTAMP").optional(),
        Arg::pure_token("empty", "EMPTY").optional(),
    ],
)
.optional();

/// Parses the two timestamps at the start of `args`.
pub(super) fn parse_range(args: &Args<'_>) -> Result<RangeInclusive<u64>, CommandError> {
    let from = if args.at(0) == b"-" { Some(0) } else { unsigned(args, 0) };
    let to = if args.at(1) == b"+" { Some(TIMESTAMP_MAX) } else { unsigned(args, 1) };
    Ok(from.ok_or_else(|| error("wrong fromTimestamp"))?
        ..=to.ok_or_else(|| error("wrong toTimestamp"))?)
}

/// Parses a range and the options that follow it.
pub(super) fn parse_query(
    spec: &CommandSpec,
    args: &Args<'_>,
    is_reverse: bool,
) -> Result<Query, CommandError> {
    let (range, options) = (parse_range(args)?, args.from(2));
    let count = parse_count(&options)?;
    let mut aggregation = parse_aggregation(spec, &options)?;
    if let Some(align) = after(&options, "align") {
        let alignment = parse_alignment(spec, &align, args, &range, aggregation.is_some())?;
        aggregation.iter_mut().for_each(|it| it.buckets.alignment = alignment);
    }
    let values = after(&options, "filter_by_value").map(|it| parse_values(&it)).transpose()?;
    let timestamps = after(&options, "filter_by_ts").map(|it| parse_timestamps(&it)).transpose()?;
    Ok(Query { range, timestamps, values, aggregation, count, is_reverse })
}

/// Parses the names of aggregators, which commas separate, and the bucket duration.
pub(super) fn parse_aggregators(args: &Args<'_>) -> Result<(Aggregators, u64), CommandError> {
    let duration = integer(args, 1).ok_or_else(|| error("Couldn't parse AGGREGATION"))?;
    let aggregators = parse_aggregator_list(args.at(0))?;
    if duration <= 0 {
        return Err(error("bucketDuration must be greater than zero"));
    }
    Ok((aggregators, duration as u64))
}

pub(super) fn parse_aggregator_list(text: &[u8]) -> Result<Aggregators, CommandError> {
    let names = text.split(|byte| *byte == b',').take(Aggregators::LEN_MAX + 1);
    let list: Option<Vec<_>> = names.map(Aggregator::from_name).collect();
    let aggregators = Aggregators::new(&list.ok_or_else(|| error("Unknown aggregation type"))?);
    aggregators.ok_or_else(|| {
        error(format_args!("a query can have at most {} aggregators", Aggregators::LEN_MAX))
    })
}

fn parse_count(options: &Args<'_>) -> Result<usize, CommandError> {
    // `count` is also the name of an aggregator.
    let is_keyword =
        |at: &usize| options.is(*at, "count") && (*at == 0 || !options.is(at - 1, "aggregation"));
    let Some(at) = (0..options.len()).find(is_keyword) else { return Ok(usize::MAX) };
    match integer(options, at + 1) {
        Some(count @ 1..) => Ok(count as usize),
        Some(_) => Err(error("Invalid COUNT value")),
        None if at + 1 == options.len() => Err(error("COUNT argument is missing")),
        None => Err(error("Couldn't parse COUNT")),
    }
}

fn parse_aggregation(
    spec: &CommandSpec,
    options: &Args<'_>,
) -> Result<Option<Aggregation>, CommandError> {
    let Some(args) = after(options, "aggregation") else { return Ok(None) };
    let (aggregators, duration) = parse_aggregators(&args)?;
    let reports_empty = after(options, "empty").is_some();
    if reports_empty && !args.is(2, "empty") && !args.is(4, "empty") {
        return Err(error("EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag"));
    }
    let timestamp = match after(options, "buckettimestamp") {
        None => BucketTimestamp::Start,
        Some(args) if args.is_empty() => return Err(wrong_arity(spec)),
        Some(args) => match &args.at(0).to_ascii_lowercase()[..] {
            b"-" | b"start" | b"low" => BucketTimestamp::Start,
            b"~" | b"mid" => BucketTimestamp::Middle,
            b"+" | b"end" | b"high" => BucketTimestamp::End,
            _ => return Err(error("unknown BUCKETTIMESTAMP parameter")),
        },
    };
    let buckets = Buckets { duration, alignment: 0 };
    Ok(Some(Aggregation { aggregators, buckets, timestamp, reports_empty }))
}

/// `bounds` starts with the arguments from which `range` was parsed.
fn parse_alignment(
    spec: &CommandSpec,
    args: &Args<'_>,
    bounds: &Args<'_>,
    range: &RangeInclusive<u64>,
    has_aggregation: bool,
) -> Result<u64, CommandError> {
    let (is_start, is_end) =
        (args.is(0, "start") || args.is(0, "-"), args.is(0, "end") || args.is(0, "+"));
    let alignment = match unsigned(args, 0) {
        _ if args.is_empty() => return Err(wrong_arity(spec)),
        _ if is_start => *range.start(),
        _ if is_end => *range.end(),
        timestamp => timestamp.ok_or_else(|| error("unknown ALIGN parameter"))?,
    };
    if !has_aggregation {
        Err(error("ALIGN parameter can only be used with AGGREGATION"))
    } else if is_start && bounds.at(0) == b"-" {
        Err(error("start alignment can only be used with explicit start timestamp"))
    } else if is_end && bounds.at(1) == b"+" {
        Err(error("end alignment can only be used with explicit end timestamp"))
    } else {
        Ok(alignment)
    }
}

fn parse_values(args: &Args<'_>) -> Result<RangeInclusive<f64>, CommandError> {
    if args.len() < 2 {
        return Err(error("FILTER_BY_VALUE one or more arguments are missing"));
    }
    let min = parse_double(args.at(0)).ok_or_else(|| error("Couldn't parse MIN"))?;
    Ok(min..=parse_double(args.at(1)).ok_or_else(|| error("Couldn't parse MAX"))?)
}

fn parse_timestamps(args: &Args<'_>) -> Result<Vec<u64>, CommandError> {
    let mut timestamps: Vec<u64> = (0..).map_while(|at| unsigned(args, at)).collect();
    if timestamps.is_empty() {
        return Err(error("FILTER_BY_TS one or more arguments are missing"));
    }
    timestamps.sort_unstable();
    Ok(timestamps)
}
