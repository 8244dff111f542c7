//! Range queries: filtering, aggregation into buckets, and the reduction of several series.

use std::borrow::Cow;
use std::ops::{ControlFlow, RangeInclusive};

use tsubame_types::node_tiering::{NodeError, NodeLoader, ReadMode};

use crate::Sample;
use crate::aggregate::{Aggregator, Aggregators, Buckets, Deviations, Summary};
use crate::bucketing::{Aggregating, Run};
use crate::samples::Samples;
use crate::tiering::Part;

/// The number of empty buckets that one command may report, each counted once for each aggregator.
/// Their number does not depend on the amount of data, so a short command could otherwise exhaust
/// the memory.
pub const EMPTY_BUCKETS_MAX: u64 = 1_000_000;

#[derive(Debug, Clone)]
pub struct Query {
    pub range: RangeInclusive<u64>,
    /// `FILTER_BY_TS`, in ascending order.
    pub timestamps: Option<Vec<u64>>,
    /// `FILTER_BY_VALUE`.
    pub values: Option<RangeInclusive<f64>>,
    pub aggregation: Option<Aggregation>,
    /// The maximum number of samples or buckets.
    pub count: usize,
    pub is_reverse: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Aggregation {
    pub aggregators: Aggregators,
    pub buckets: Buckets,
    pub timestamp: BucketTimestamp,
    /// `EMPTY`: also report the buckets without samples that lie between samples.
    pub reports_empty: bool,
}

impl Aggregation {
    /// Returns `true` if the result includes the buckets that have only NaN samples.
    pub(crate) fn reports_nan_buckets(&self) -> bool {
        self.reports_empty || self.aggregators.iter().any(|it| it.counts_nan())
    }
}

/// The point of a bucket that is reported as its timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketTimestamp {
    Start,
    Middle,
    End,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryError {
    /// The result would have more than [`EMPTY_BUCKETS_MAX`] empty buckets.
    TooManyBuckets,
    /// A chunk in tiered storage was not read.
    Chunk(NodeError),
}

impl From<NodeError> for QueryError {
    fn from(error: NodeError) -> Self {
        Self::Chunk(error)
    }
}

/// The samples that a query can see.
#[derive(Debug)]
pub struct View<'a> {
    samples: Cow<'a, Samples>,
    visible_from: u64,
}

impl<'a> View<'a> {
    pub(crate) fn new(samples: &'a Samples, visible_from: u64, latest: Option<Sample>) -> Self {
        let mut samples = Cow::Borrowed(samples);
        if let Some(latest) = latest
            && samples.last().is_none_or(|last| last.timestamp < latest.timestamp)
        {
            samples.to_mut().push(latest, usize::MAX);
        }
        Self { samples, visible_from }
    }

    /// Copies what `query` needs, so that it can run without a lock. Sealed chunks are shared.
    pub fn detach(&self, query: &Query) -> View<'static> {
        let samples = Cow::Owned(self.samples.excerpt(&self.range(query)));
        View { samples, visible_from: self.visible_from }
    }

    /// Returns `true` if a chunk in the range of `query` is only in tiered storage.
    pub fn may_read_cold_chunks(&self, query: &Query) -> bool {
        let chunks = self.samples.chunks_in(&self.range(query));
        chunks.filter_map(|index| self.samples.sealed(index)?.stored()).any(|it| it.is_cold())
    }

    /// Estimates the work of a query, in samples written to a reply.
    pub fn cost(&self, query: &Query) -> usize {
        let chunks = self.samples.chunks_in(&self.range(query));
        let samples = chunks.clone().map(|index| self.samples.info(index).count as usize);
        let is_filtered = query.timestamps.is_some() || query.values.is_some();
        let Some(Aggregation { buckets, reports_empty, .. }) = query.aggregation else {
            let mut total = 0;
            for count in samples {
                total += count;
                if total > query.count && !is_filtered {
                    return query.count;
                }
            }
            return total.min(query.count).max(total / 8);
        };
        let end = self.samples.last().map_or(0, |last| last.timestamp).min(*query.range.end());
        let start = self.samples.info(0).first_timestamp.max(*query.range.start());
        let results = query.count.min((end.saturating_sub(start) / buckets.duration) as usize);
        // A chunk with samples of several buckets completes at least one of them.
        let (mut samples, mut completed) = (0, 0);
        for step in 0..chunks.len() {
            let index = if query.is_reverse { chunks.end - 1 - step } else { chunks.start + step };
            let chunk = self.samples.info(index);
            samples += chunk.count as usize;
            let span = chunk.last_timestamp.saturating_sub(chunk.first_timestamp);
            completed += usize::from(span >= buckets.duration && !is_filtered);
            // The first chunk can start outside the range.
            if completed > query.count {
                break;
            }
        }
        let results = if reports_empty { results } else { results.min(samples) };
        results.saturating_mul(query.width()).saturating_add(samples / 8)
    }

    /// Returns `true` if the range of `query` has at least `count` samples. Never reads from tiered
    /// storage: a cold chunk that is partly in the range counts with all its samples.
    pub fn has_at_least(&self, query: &Query, count: usize) -> bool {
        let (range, mut total) = (self.range(query), 0);
        let loader = &mut NodeLoader::unlimited(ReadMode::NonBlocking);
        self.samples.chunks_in(&range).any(|index| {
            let chunk = self.samples.info(index);
            let whole = chunk.first_timestamp..=chunk.last_timestamp;
            let part = *whole.start().max(range.start())..=*whole.end().min(range.end());
            let mut found = 0;
            let add = |samples: &[Sample]| {
                found += samples.len();
                ControlFlow::Continue(())
            };
            let is_counted = part.is_empty()
                || part != whole && self.samples.read_samples(&part, false, loader, add).is_ok();
            total += if is_counted { found } else { chunk.count as usize };
            total >= count
        })
    }

    /// Runs a query. A bucket yields one sample for each aggregator. Those of the empty buckets are
    /// subtracted from `empty_budget`.
    pub fn run(
        &self,
        query: &Query,
        empty_budget: &mut u64,
        loader: &mut NodeLoader,
    ) -> Result<Vec<Sample>, QueryError> {
        let Some(aggregation) = query.aggregation else { return Ok(self.select(query, loader)?) };
        let (mut range, mut before, mut ordered) = (self.range(query), None, aggregation);
        if query.is_reverse {
            // The runs are reversed below.
            ordered.aggregators.reverse();
            if query.count < usize::MAX {
                let (start, number) = self.start_of_last_buckets(query, &aggregation, loader)?;
                (range, before) = (start..=*range.end(), number);
            }
        }
        let mut runs = self.aggregate(query, ordered, &range, before, loader)?;
        if query.is_reverse {
            runs.reverse();
        }
        let mut results = Vec::new();
        for run in runs {
            run.expand(query, &aggregation, &range, empty_budget, &mut results)?;
        }
        Ok(results)
    }

    fn range(&self, query: &Query) -> RangeInclusive<u64> {
        let (mut start, mut end) = (*query.range.start(), *query.range.end());
        // Buckets depend on the limits of the range, even where no sample matches.
        if let (Some(timestamps), None) = (&query.timestamps, &query.aggregation) {
            start = timestamps.first().map_or(start, |first| start.max(*first));
            end = timestamps.last().map_or(end, |last| end.min(*last));
        }
        self.visible_from.max(start)..=end
    }

    /// Returns the matching samples, in the order of the query.
    fn select(&self, query: &Query, loader: &mut NodeLoader) -> Result<Vec<Sample>, NodeError> {
        let mut results = Vec::new();
        self.samples.read_samples(&self.range(query), query.is_reverse, loader, |samples| {
            let start = results.len();
            results.extend(samples.iter().filter(|sample| query.matches(sample)));
            if query.is_reverse {
                results[start..].reverse();
            }
            stop_if(results.len() >= query.count)
        })?;
        results.truncate(query.count);
        Ok(results)
    }

    /// Returns a timestamp from which aggregation yields at least the last `query.count` buckets.
    /// The result of a bucket can depend on the number before it, so this also returns that number
    /// if it precedes the timestamp.
    fn start_of_last_buckets(
        &self,
        query: &Query,
        aggregation: &Aggregation,
        loader: &mut NodeLoader,
    ) -> Result<(u64, Option<Sample>), NodeError> {
        let (range, mut start, mut found, mut before) = (self.range(query), u64::MAX, 0, None);
        let uses_nan = aggregation.reports_nan_buckets();
        let is_used = |it: &&Sample| query.matches(it) && (uses_nan || it.is_number());
        self.samples.read_samples(&range, true, loader, |samples| {
            for sample in samples.iter().rev().filter(is_used) {
                if sample.timestamp < start && found <= query.count {
                    (start, found) =
                        (aggregation.buckets.containing(sample.timestamp).start, found + 1);
                }
                if found > query.count && sample.is_number() {
                    before = Some(*sample).filter(|it| it.timestamp < start);
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        })?;
        Ok((if found > query.count { start.max(*range.start()) } else { *range.start() }, before))
    }

    fn aggregate(
        &self,
        query: &Query,
        aggregation: Aggregation,
        range: &RangeInclusive<u64>,
        mut before: Option<Sample>,
        loader: &mut NodeLoader,
    ) -> Result<Vec<Run>, NodeError> {
        let (from, to, mut after) = (*range.start(), *range.end(), None);
        let start = *self.range(query).start();
        if aggregation.aggregators.contains(&Aggregator::Twa) && from <= to {
            self.samples.load_across(start, loader)?;
            self.samples.load_across(to + 1, loader)?;
            before = before.or_else(|| self.samples.last_number_before(self.visible_from, start));
            after = self.samples.first_number_from(to + 1);
        }
        let count = if query.is_reverse { usize::MAX } else { query.count };
        let mut state = Aggregating::new(aggregation, range, start, before, count);
        let is_filtered = query.timestamps.is_some() || query.values.is_some();
        let uses_summaries =
            !is_filtered && aggregation.aggregators.iter().all(|it| it.follows_from_summary());
        let is_summarized = |Summary { first, last, .. }: &Summary| {
            uses_summaries
                && first.timestamp >= from
                && last.timestamp <= to
                && last.timestamp < aggregation.buckets.containing(first.timestamp).end
        };
        let is_complete = |state: &Aggregating| state.closed >= count;
        self.samples.read(range, false, loader, is_summarized, |part| {
            match part {
                Part::Summary(chunk) => state.merge(chunk),
                Part::Samples(samples) if is_filtered => {
                    let matches = samples.iter().filter(|sample| query.matches(sample));
                    state.extend(&matches.copied().collect::<Vec<_>>());
                }
                Part::Samples(samples) => state.extend(samples),
            }
            stop_if(is_complete(&state))
        })?;
        if !is_complete(&state) {
            state.close(after);
        }
        Ok(state.runs)
    }
}

impl Query {
    /// Returns the number of values for each timestamp of the result.
    pub fn width(&self) -> usize {
        self.aggregation.as_ref().map_or(1, |aggregation| aggregation.aggregators.len())
    }

    fn matches(&self, sample: &Sample) -> bool {
        self.values.as_ref().is_none_or(|values| values.contains(&sample.value))
            && self.timestamps.as_ref().is_none_or(|it| it.binary_search(&sample.timestamp).is_ok())
    }
}

/// Combines the results of `query` for several series into one value for each timestamp. The
/// query must have at most one aggregator.
pub fn reduce(mut samples: Vec<Sample>, reducer: Aggregator, query: &Query) -> Vec<Sample> {
    samples.sort_by_key(|it| if query.is_reverse { !it.timestamp } else { it.timestamp });
    let reduce_one = |samples: &[Sample]| {
        let (mut summary, mut deviations) = (Summary::default(), Deviations::default());
        for sample in samples.iter().filter(|sample| sample.is_number()) {
            summary.extend(&[*sample]);
            deviations.extend(&[*sample]);
        }
        let nan_count = samples.len() as u64 - summary.count;
        let value = reducer.result(&summary, nan_count, deviations.total());
        Sample { timestamp: samples[0].timestamp, value }
    };
    samples.chunk_by(|a, b| a.timestamp == b.timestamp).take(query.count).map(reduce_one).collect()
}

fn stop_if(is_done: bool) -> ControlFlow<()> {
    if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}
