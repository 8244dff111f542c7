//! Range queries: filtering, aggregation into buckets, and the reduction of several series.

use std::borrow::Cow;
use std::ops::{ControlFlow, RangeInclusive};

use tsubame_types::node_tiering::{NodeError, NodeLoader};

use crate::Sample;
use crate::aggregate::{Aggregator, Buckets, Deviations, Summary};
use crate::bucketing::{Aggregating, Run};
use crate::samples::Samples;
use crate::tiering::Part;

/// The number of empty buckets that one command may report. Their number does not depend on the
/// amount of data, so a short command could otherwise exhaust the memory.
pub const EMPTY_BUCKETS_MAX: u64 = 1_000_000;

#[derive(Debug, Clone)]
pub struct Query {
    pub range: RangeInclusive<u64>,
    /// `FILTER_BY_TS`, in ascending order.
    pub timestamps: Option<Vec<u64>>,
    /// `FILTER_BY_VALUE`.
    pub values: Option<RangeInclusive<f64>>,
    pub aggregation: Option<Aggregation>,
    /// The maximum number of results.
    pub count: usize,
    pub is_reverse: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Aggregation {
    pub aggregator: Aggregator,
    pub buckets: Buckets,
    pub timestamp: BucketTimestamp,
    /// `EMPTY`: also report the buckets without samples that lie between samples.
    pub reports_empty: bool,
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
        let samples = chunks.map(|index| self.samples.info(index).count as usize);
        let is_filtered = query.timestamps.is_some() || query.values.is_some();
        let Some(Aggregation { buckets, reports_empty, .. }) = query.aggregation else {
            let mut total = 0;
            for count in samples {
                total += count;
                if total > query.count && !is_filtered {
                    return query.count;
                }
            }
            return total;
        };
        let end = self.samples.last().map_or(0, |last| last.timestamp).min(*query.range.end());
        let start = self.samples.info(0).first_timestamp.max(*query.range.start());
        let results = query.count.min((end.saturating_sub(start) / buckets.duration) as usize);
        let samples: usize = samples.sum();
        samples / 8 + if reports_empty { results } else { results.min(samples) }
    }

    /// Runs a query. Each empty bucket that it reports is subtracted from `empty_budget`.
    pub fn run(
        &self,
        query: &Query,
        empty_budget: &mut u64,
        loader: &mut NodeLoader,
    ) -> Result<Vec<Sample>, QueryError> {
        let Some(aggregation) = query.aggregation else { return Ok(self.select(query, loader)?) };
        let mut range = self.range(query);
        if query.is_reverse && query.count < usize::MAX {
            range = self.start_of_last_buckets(query, aggregation.buckets, loader)?..=*range.end();
        }
        let mut runs = self.aggregate(query, aggregation, &range, loader)?;
        if query.is_reverse {
            runs.reverse();
        }
        let mut results = Vec::new();
        for run in runs {
            run.expand(query, aggregation, &range, empty_budget, &mut results)?;
        }
        Ok(results)
    }

    fn range(&self, query: &Query) -> RangeInclusive<u64> {
        self.visible_from.max(*query.range.start())..=*query.range.end()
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
    fn start_of_last_buckets(
        &self,
        query: &Query,
        buckets: Buckets,
        loader: &mut NodeLoader,
    ) -> Result<u64, NodeError> {
        let (range, mut start, mut found) = (self.range(query), u64::MAX, 0);
        self.samples.read_samples(&range, true, loader, |samples| {
            for sample in samples.iter().rev().filter(|sample| query.matches(sample)) {
                if sample.timestamp < start {
                    (start, found) = (buckets.containing(sample.timestamp).start, found + 1);
                    // The result of a bucket can depend on the one before it.
                    stop_if(found > query.count)?;
                }
            }
            ControlFlow::Continue(())
        })?;
        Ok(if found > query.count { start.max(*range.start()) } else { *range.start() })
    }

    fn aggregate(
        &self,
        query: &Query,
        aggregation: Aggregation,
        range: &RangeInclusive<u64>,
        loader: &mut NodeLoader,
    ) -> Result<Vec<Run>, NodeError> {
        let (from, to, mut before, mut after) = (*range.start(), *range.end(), None, None);
        if aggregation.aggregator == Aggregator::Twa && from <= to {
            self.samples.load_across(from, loader)?;
            self.samples.load_across(to + 1, loader)?;
            before = self.samples.last_before(self.visible_from, from);
            after = self.samples.first_from(to + 1);
        }
        let mut state = Aggregating::new(aggregation, range, before);
        let is_filtered = query.timestamps.is_some() || query.values.is_some();
        let uses_summaries = !is_filtered && aggregation.aggregator.follows_from_summary();
        let is_summarized = |Summary { first, last, .. }: &Summary| {
            uses_summaries
                && first.timestamp >= from
                && last.timestamp <= to
                && last.timestamp < aggregation.buckets.containing(first.timestamp).end
        };
        let is_complete = |state: &Aggregating| !query.is_reverse && state.closed >= query.count;
        self.samples.read(range, false, loader, is_summarized, |part| {
            match part {
                Part::Summary(summary) => state.bucket_for(summary.first).summary.merge(summary),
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
    fn matches(&self, sample: &Sample) -> bool {
        self.values.as_ref().is_none_or(|values| values.contains(&sample.value))
            && self.timestamps.as_ref().is_none_or(|it| it.binary_search(&sample.timestamp).is_ok())
    }
}

/// Combines the results of `query` for several series into one value for each timestamp. NaN
/// values, which stand for empty buckets, are left out.
pub fn reduce(mut samples: Vec<Sample>, reducer: Aggregator, query: &Query) -> Vec<Sample> {
    samples.sort_by_key(|it| if query.is_reverse { !it.timestamp } else { it.timestamp });
    let reduce_one = |samples: &[Sample]| {
        let (mut summary, mut deviations) = (Summary::default(), Deviations::default());
        for sample in samples.iter().filter(|sample| !sample.value.is_nan()) {
            summary.extend(&[*sample]);
            deviations.extend(&[*sample]);
        }
        let is_defined = summary.count > 0;
        let value =
            if is_defined { reducer.result(&summary, deviations.total()) } else { f64::NAN };
        Sample { timestamp: samples[0].timestamp, value }
    };
    samples.chunk_by(|a, b| a.timestamp == b.timestamp).take(query.count).map(reduce_one).collect()
}

fn stop_if(is_done: bool) -> ControlFlow<()> {
    if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}
