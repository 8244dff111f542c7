//! Aggregates the samples of a query into buckets, and fills the gaps between them.

use std::ops::RangeInclusive;

use crate::aggregate::{Aggregator, Bucket, Deviations, Summary};
use crate::query::{Aggregation, BucketTimestamp, Query, QueryError};
use crate::twa::{self, Area};
use crate::{Sample, TIMESTAMP_MAX};

/// A part of the result of an aggregation. A gap takes constant space, however long it is.
pub(crate) enum Run {
    /// The start of a bucket and its value.
    Bucket(Sample),
    /// The empty buckets between two samples.
    Gap(Box<[Sample; 2]>),
}

impl Run {
    /// Appends the buckets to `results`, up to the count of the query.
    pub(crate) fn expand(
        self,
        query: &Query,
        Aggregation { aggregator, buckets, timestamp, .. }: Aggregation,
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
        let room = (query.count - results.len()) as u64;
        let [before, after] = match self {
            _ if room == 0 => return Ok(()),
            Self::Bucket(sample) => {
                results.push(result(sample.timestamp, sample.value));
                return Ok(());
            }
            Self::Gap(samples) => *samples,
        };
        // A sample outside the range leaves its bucket empty.
        let (from, to) = (*range.start(), *range.end());
        let [first, last] = [before.timestamp.max(from), after.timestamp.min(to)]
            .map(|timestamp| buckets.containing(timestamp));
        let start = if before.timestamp < from { first.start } else { first.end };
        let end = if after.timestamp > to { last.end } else { last.start };
        let len = end.saturating_sub(start).div_ceil(buckets.duration);
        *empty_budget =
            empty_budget.checked_sub(len.min(room)).ok_or(QueryError::TooManyBuckets)?;
        for index in 0..len.min(room) {
            let from_end = if query.is_reverse { index } else { len - 1 - index };
            let bucket_end = end - from_end * buckets.duration;
            let start = bucket_end.saturating_sub(buckets.duration);
            let value = match aggregator {
                Aggregator::Sum | Aggregator::Count => 0.0,
                Aggregator::Last => before.value,
                Aggregator::Twa => {
                    twa::average_between(before, after, start.max(from), bucket_end.min(to))
                }
                _ => f64::NAN,
            };
            results.push(result(start, value));
        }
        Ok(())
    }
}

/// Aggregates the samples of `from..=to`, which it receives in ascending order.
pub(crate) struct Aggregating {
    aggregation: Aggregation,
    from: u64,
    to: u64,
    /// The last sample before the open bucket.
    before: Option<Sample>,
    open: Option<Accumulator>,
    /// The number of complete buckets with samples.
    pub(crate) closed: usize,
    pub(crate) runs: Vec<Run>,
}

pub(crate) struct Accumulator {
    bucket: Bucket,
    pub(crate) summary: Summary,
    deviations: Deviations,
    area: Area,
}

impl Aggregating {
    pub(crate) fn new(
        aggregation: Aggregation,
        range: &RangeInclusive<u64>,
        before: Option<Sample>,
    ) -> Self {
        let (from, to) = (*range.start(), *range.end());
        Self { aggregation, from, to, before, open: None, closed: 0, runs: Vec::new() }
    }

    pub(crate) fn extend(&mut self, mut samples: &[Sample]) {
        let aggregator = self.aggregation.aggregator;
        while let Some(first) = samples.first() {
            let open = self.bucket_for(*first);
            let len = samples.iter().take_while(|it| it.timestamp < open.bucket.end).count();
            let inside = samples.split_off(..len).expect("the length is that of a prefix");
            open.summary.extend(inside);
            if aggregator == Aggregator::Twa {
                inside.iter().for_each(|sample| open.area.push(*sample));
            } else if aggregator.is_dispersion() {
                open.deviations.extend(inside);
            }
        }
    }

    /// Returns the bucket for the next sample, and closes the previous bucket if necessary.
    pub(crate) fn bucket_for(&mut self, next: Sample) -> &mut Accumulator {
        if self.open.as_ref().is_none_or(|open| next.timestamp >= open.bucket.end) {
            self.close(Some(next));
        }
        self.open.get_or_insert_with(|| {
            let bucket = self.aggregation.buckets.containing(next.timestamp);
            let area = Area::new(self.before, bucket.start.max(self.from), next);
            Accumulator {
                bucket,
                summary: Summary::default(),
                deviations: Default::default(),
                area,
            }
        })
    }

    /// Completes the open bucket, and the gap that precedes the sample `after`.
    pub(crate) fn close(&mut self, after: Option<Sample>) {
        if let Some(Accumulator { bucket, summary, deviations, area }) = self.open.take() {
            let value = match self.aggregation.aggregator {
                Aggregator::Twa => area.average(after, bucket.end.min(self.to)),
                aggregator => aggregator.result(&summary, deviations.total()),
            };
            self.runs.push(Run::Bucket(Sample { timestamp: bucket.start, value }));
            (self.before, self.closed) = (Some(summary.last), self.closed + 1);
        }
        if let (Some(before), Some(after), true) =
            (self.before, after, self.aggregation.reports_empty)
        {
            self.runs.push(Run::Gap(Box::new([before, after])));
        }
    }
}
