//! Aggregates the samples of a query into buckets, and fills the gaps between them.
//!
//! A bucket that has only NaN samples gets the values of an empty one. Those can depend on the next
//! number, so such buckets wait until it arrives.

use std::ops::RangeInclusive;

use crate::aggregate::{Aggregator, Bucket, Deviations, Summary};
use crate::chunk::Chunk;
use crate::query::{Aggregation, BucketTimestamp, Query, QueryError};
use crate::twa::{self, Area};
use crate::{Sample, TIMESTAMP_MAX};

/// A part of the result of an aggregation. A gap takes constant space, however long it is.
pub(crate) enum Run {
    /// The start of a bucket and the value of one aggregator.
    Bucket(Sample),
    /// The empty buckets between the samples with these timestamps.
    Gap(Box<([u64; 2], Neighbors)>),
}

/// The numbers on both sides of buckets that have none.
#[derive(Clone, Copy)]
pub(crate) struct Neighbors {
    before: Option<Sample>,
    after: Option<Sample>,
    /// `before` precedes the range of the query, so only `twa` uses it.
    is_before_outside: bool,
}

impl Neighbors {
    /// Returns the value of a bucket that covers `start..end` of the range.
    fn value(self, aggregator: Aggregator, start: u64, end: u64, nan_count: u64) -> f64 {
        match (aggregator, self.before, self.after) {
            (Aggregator::Sum, ..) => 0.0,
            (Aggregator::Last, Some(before), _) if !self.is_before_outside => before.value,
            (Aggregator::Twa, Some(before), Some(after)) => {
                twa::average_between(before, after, start, end)
            }
            _ => aggregator.result(&Summary::default(), nan_count, 0.0),
        }
    }
}

impl Run {
    /// Appends the values to `results`, up to the count of the query.
    pub(crate) fn expand(
        self,
        query: &Query,
        Aggregation { aggregators, buckets, timestamp, .. }: &Aggregation,
        range: &RangeInclusive<u64>,
        empty_budget: &mut u64,
        results: &mut Vec<Sample>,
    ) -> Result<(), QueryError> {
        let offset = match timestamp {
            BucketTimestamp::Start => 0,
            BucketTimestamp::Middle => buckets.duration / 2,
            BucketTimestamp::End => buckets.duration,
        };
        let result =
            |start: u64, value| Sample { timestamp: TIMESTAMP_MAX.min(start + offset), value };
        let room = query.count.saturating_mul(aggregators.len()) - results.len();
        let ([before, after], neighbors) = match self {
            _ if room == 0 => return Ok(()),
            Self::Bucket(sample) => {
                results.push(result(sample.timestamp, sample.value));
                return Ok(());
            }
            Self::Gap(gap) => *gap,
        };
        // A sample outside the range leaves its bucket empty.
        let (from, to) = (*range.start(), *range.end());
        let [first, last] = [before.max(from), after.min(to)].map(|it| buckets.containing(it));
        let start = if before < from { first.start } else { first.end };
        let end = if after > to { last.end } else { last.start };
        let len = end.saturating_sub(start).div_ceil(buckets.duration);
        let reported = len.min((room / aggregators.len()) as u64);
        let values = reported * aggregators.len() as u64;
        *empty_budget = empty_budget.checked_sub(values).ok_or(QueryError::TooManyBuckets)?;
        for index in 0..reported {
            let from_end = if query.is_reverse { index } else { len - 1 - index };
            let bucket_end = end - from_end * buckets.duration;
            let start = bucket_end.saturating_sub(buckets.duration);
            let value =
                |it: &Aggregator| neighbors.value(*it, start.max(from), bucket_end.min(to), 0);
            results.extend(aggregators.iter().map(|it| result(start, value(it))));
        }
        Ok(())
    }
}

/// Aggregates the samples of `from..=to`, which it receives in ascending order.
pub(crate) struct Aggregating {
    aggregation: Aggregation,
    needs_area: bool,
    needs_deviations: bool,
    from: u64,
    to: u64,
    /// The start of the query's range. `from` is later if the query needs only the last buckets.
    query_from: u64,
    /// The last number before the open bucket.
    before: Option<Sample>,
    /// The bucket of the last number.
    open: Option<Accumulator>,
    /// The later buckets, which have only NaN samples.
    nan_buckets: Vec<NanBucket>,
    /// The number of those that the query can report.
    nan_buckets_max: usize,
    /// The number of complete buckets with samples.
    pub(crate) closed: usize,
    pub(crate) runs: Vec<Run>,
}

struct Accumulator {
    bucket: Bucket,
    summary: Summary,
    nan_count: u64,
    deviations: Deviations,
    area: Area,
}

struct NanBucket {
    bucket: Bucket,
    count: u64,
}

impl Aggregating {
    /// The caller uses at most the first `count` buckets.
    pub(crate) fn new(
        aggregation: Aggregation,
        range: &RangeInclusive<u64>,
        query_from: u64,
        before: Option<Sample>,
        count: usize,
    ) -> Self {
        Self {
            aggregation,
            needs_area: aggregation.aggregators.contains(&Aggregator::Twa),
            needs_deviations: aggregation.aggregators.iter().any(|it| it.is_dispersion()),
            from: *range.start(),
            to: *range.end(),
            query_from,
            before,
            open: None,
            nan_buckets: Vec::new(),
            nan_buckets_max: if aggregation.reports_nan_buckets() { count } else { 0 },
            closed: 0,
            runs: Vec::new(),
        }
    }

    pub(crate) fn extend(&mut self, mut samples: &[Sample]) {
        while let Some(first) = samples.first() {
            if !first.is_number() {
                self.add_nans(first.timestamp, 1);
                samples = &samples[1..];
                continue;
            }
            let (needs_area, needs_deviations) = (self.needs_area, self.needs_deviations);
            let open = self.bucket_for(*first);
            let is_inside = |it: &&Sample| it.timestamp < open.bucket.end && it.is_number();
            let len = samples.iter().take_while(is_inside).count();
            let inside = samples.split_off(..len).expect("the length is that of a prefix");
            open.summary.extend(inside);
            if needs_area {
                inside.iter().for_each(|sample| open.area.push(*sample));
            }
            if needs_deviations {
                open.deviations.extend(inside);
            }
        }
    }

    /// Adds a chunk that lies within one bucket, without reading its samples.
    pub(crate) fn merge(&mut self, chunk: &Chunk) {
        let mut nan_count = chunk.summary.count;
        if let Some(numbers) = chunk.numbers() {
            self.bucket_for(numbers.first).summary.merge(numbers);
            nan_count -= numbers.count;
        }
        if nan_count > 0 {
            self.add_nans(chunk.first_timestamp(), nan_count);
        }
    }

    fn add_nans(&mut self, timestamp: u64, count: u64) {
        if let Some(open) = self.open.as_mut().filter(|it| timestamp < it.bucket.end) {
            open.nan_count += count;
        } else if let Some(last) =
            self.nan_buckets.last_mut().filter(|it| timestamp < it.bucket.end)
        {
            last.count += count;
        } else if self.nan_buckets.len() < self.nan_buckets_max {
            let bucket = self.aggregation.buckets.containing(timestamp);
            self.nan_buckets.push(NanBucket { bucket, count });
        }
    }

    /// Returns the bucket for the next number, and closes the previous buckets if necessary.
    fn bucket_for(&mut self, next: Sample) -> &mut Accumulator {
        let mut nan_count = 0;
        if self.open.as_ref().is_none_or(|open| next.timestamp >= open.bucket.end) {
            let nans = self.nan_buckets.pop_if(|it| next.timestamp < it.bucket.end);
            nan_count = nans.map_or(0, |it| it.count);
            self.close(Some(next));
        }
        self.open.get_or_insert_with(|| {
            let bucket = self.aggregation.buckets.containing(next.timestamp);
            let area = Area::new(self.before, bucket.start.max(self.from), next);
            let (summary, deviations) = Default::default();
            Accumulator { bucket, summary, nan_count, deviations, area }
        })
    }

    /// Completes the open bucket, and all others that precede the number `after`.
    pub(crate) fn close(&mut self, after: Option<Sample>) {
        let Aggregation { aggregators, reports_empty, .. } = &self.aggregation;
        if let Some(Accumulator { bucket, summary, nan_count, deviations, area }) = self.open.take()
        {
            for aggregator in aggregators.iter() {
                let value = match aggregator {
                    Aggregator::Twa => area.average(after, bucket.end.min(self.to)),
                    _ => aggregator.result(&summary, nan_count, deviations.total()),
                };
                self.runs.push(Run::Bucket(Sample { timestamp: bucket.start, value }));
            }
            (self.before, self.closed) = (Some(summary.last), self.closed + 1);
        }
        if !reports_empty && self.nan_buckets.is_empty() {
            return;
        }
        let is_before_outside = self.before.is_some_and(|it| it.timestamp < self.query_from);
        let neighbors = Neighbors { before: self.before, after, is_before_outside };
        let gap = |previous: Option<u64>, next: Option<u64>| {
            let ends = [previous.filter(|_| *reports_empty)?, next?];
            Some(Run::Gap(Box::new((ends, neighbors))))
        };
        let mut previous = self.before.map(|sample| sample.timestamp);
        self.closed += self.nan_buckets.len();
        for NanBucket { bucket, count } in self.nan_buckets.drain(..) {
            let (start, end) = (bucket.start.max(self.from), bucket.end.min(self.to));
            self.runs.extend(gap(previous.replace(start), Some(start)));
            self.runs.extend(aggregators.iter().map(|aggregator| {
                let value = neighbors.value(*aggregator, start, end, count);
                Run::Bucket(Sample { timestamp: bucket.start, value })
            }));
        }
        self.runs.extend(gap(previous, after.map(|sample| sample.timestamp)));
    }
}
