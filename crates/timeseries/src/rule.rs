//! Compaction rules, which aggregate a series into another one.
//!
//! A rule accumulates the *open bucket*, which contains the last sample. A sample in a later bucket
//! closes it. Any other write recomputes the affected buckets from the stored samples.
//!
//! The results must not depend on chunk boundaries or on state that RDB files omit, because a
//! replica computes them too.

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::Sample;
use crate::aggregate::{Aggregator, Bucket, Buckets, Deviations, Summary};
use crate::samples::Samples;
use crate::twa::Area;

#[derive(Debug, Clone)]
pub struct Rule {
    pub destination: Arc<[u8]>,
    pub aggregator: Aggregator,
    pub buckets: Buckets,
    /// `None` until the rule has seen a sample.
    pub(crate) open: Option<OpenBucket>,
}

/// The state of a bucket. An RDB file has only the fields that the aggregator uses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenBucket {
    pub(crate) bucket: Bucket,
    pub(crate) summary: Summary,
    pub(crate) squares: f64,
    pub(crate) area: Area,
}

/// A write that a rule makes to its destination.
#[derive(Debug, Clone, PartialEq)]
pub struct Compaction {
    pub destination: Arc<[u8]>,
    pub write: DestinationWrite,
}

#[derive(Debug, Clone, PartialEq)]
pub enum DestinationWrite {
    Put(Sample),
    Delete(RangeInclusive<u64>),
}

/// The samples of the source. Those before `from` may or may not have been freed.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) samples: &'a Samples,
    pub(crate) from: u64,
}

impl Rule {
    pub fn new(destination: &[u8], aggregator: Aggregator, buckets: Buckets) -> Self {
        Self { destination: destination.into(), aggregator, buckets, open: None }
    }

    /// Returns `false` if writes at this timestamp cannot change the destination or open another
    /// bucket.
    pub fn may_write(&self, timestamp: u64) -> bool {
        self.aggregator == Aggregator::Twa
            || self.open.is_none_or(|open| !open.bucket.contains(timestamp))
    }

    /// Returns the result of the open bucket so far.
    pub(crate) fn latest(&self, source: Source<'_>) -> Option<Sample> {
        self.open.map(|open| self.result(&open, source, None))
    }

    /// Handles a sample that has been appended.
    pub(crate) fn on_append(
        &mut self,
        sample: Sample,
        source: Source<'_>,
        out: &mut Vec<Compaction>,
    ) {
        if let Some(open) = self.open.as_mut().filter(|it| it.bucket.contains(sample.timestamp)) {
            return open.extend(&[sample]);
        }
        if let Some(closed) = &self.open {
            self.emit(DestinationWrite::Put(self.result(closed, source, Some(sample))), out);
        }
        let bucket = self.buckets.containing(sample.timestamp);
        self.open = Some(OpenBucket::new(bucket, self.open.map(|it| it.area.last), sample));
    }

    /// Handles the deletion of the samples in `from..=to`. Those before `expired_before` had expired.
    pub(crate) fn on_delete(
        &mut self,
        (mut from, to): (u64, u64),
        expired_before: u64,
        source: Source<'_>,
        out: &mut Vec<Compaction>,
    ) {
        let [first, last] = [from, to].map(|timestamp| self.buckets.containing(timestamp).start);
        self.emit(DestinationWrite::Delete(first..=last), out);
        match source.samples.last() {
            None => self.open = None,
            // The end of the series is gone, so an earlier bucket may be open again.
            Some(sample) if sample.timestamp < from => {
                let start = self.buckets.containing(sample.timestamp).start;
                if start < expired_before.min(first) {
                    // Its result cannot be computed again, so it stays in the destination.
                    self.open = None;
                    return;
                }
                if start < first {
                    self.emit(DestinationWrite::Delete(start..=start), out);
                }
                from = sample.timestamp;
            }
            Some(_) => {}
        }
        self.recompute((from, to), source, out);
    }

    /// Recomputes the buckets that a change at `from` and `to` affects. No samples lie between.
    pub(crate) fn recompute(
        &mut self,
        (from, to): (u64, u64),
        source: Source<'_>,
        out: &mut Vec<Compaction>,
    ) {
        let mut buckets = vec![self.buckets.containing(from), self.buckets.containing(to)];
        if self.aggregator == Aggregator::Twa {
            // The line to the adjacent samples has changed.
            let before = source.samples.last_before(source.from, from);
            let after = source.samples.first_from(to + 1);
            let adjacent = before.into_iter().chain(after);
            let adjacent = adjacent.map(|sample| self.buckets.containing(sample.timestamp));
            buckets.extend(adjacent.filter(|bucket| bucket.start >= source.from));
            buckets.sort_unstable_by_key(|bucket| bucket.start);
        }
        buckets.dedup();
        for bucket in buckets {
            let Some(state) = self.accumulate(bucket, source) else { continue };
            if source.samples.last().is_some_and(|last| last.timestamp < bucket.end) {
                self.open = Some(state);
            } else {
                let is_twa = self.aggregator == Aggregator::Twa;
                let after = is_twa.then(|| source.samples.first_from(bucket.end));
                self.emit(DestinationWrite::Put(self.result(&state, source, after.flatten())), out);
            }
        }
    }

    /// Returns the state for the stored samples of a bucket, or `None` if it has none.
    fn accumulate(&self, bucket: Bucket, source: Source<'_>) -> Option<OpenBucket> {
        let is_twa = self.aggregator == Aggregator::Twa;
        let before = is_twa.then(|| source.samples.last_before(source.from, bucket.start));
        let mut state: Option<OpenBucket> = None;
        source.for_each(bucket, |samples| match (&mut state, samples) {
            (Some(state), _) => state.extend(samples),
            (None, [first, rest @ ..]) => {
                state.insert(OpenBucket::new(bucket, before.flatten(), *first)).extend(rest);
            }
            (None, []) => {}
        });
        state
    }

    fn result(&self, state: &OpenBucket, source: Source<'_>, after: Option<Sample>) -> Sample {
        let value = match self.aggregator {
            Aggregator::Twa => state.area.average(after, state.bucket.end),
            it if it.is_dispersion() => it.result(&state.summary, state.deviations(source).total()),
            it => it.result(&state.summary, 0.0),
        };
        Sample { timestamp: state.bucket.start, value }
    }

    fn emit(&self, write: DestinationWrite, out: &mut Vec<Compaction>) {
        out.push(Compaction { destination: self.destination.clone(), write });
    }
}

impl OpenBucket {
    fn new(bucket: Bucket, before: Option<Sample>, first: Sample) -> Self {
        let (summary, area) = (Summary::of(&[first]), Area::new(before, bucket.start, first));
        Self { bucket, summary, squares: first.value * first.value, area }
    }

    fn extend(&mut self, samples: &[Sample]) {
        self.summary.extend(samples);
        for sample in samples {
            self.squares += sample.value * sample.value;
            self.area.push(*sample);
        }
    }

    /// The sum of squares in the RDB format loses a small variance, so the samples are read again.
    /// A series from Redis may lack some of them.
    fn deviations(&self, source: Source<'_>) -> Deviations {
        let Summary { count, sum, .. } = self.summary;
        let stored = source.samples.count(source.range(self.bucket));
        // The bucket may start with samples that are older than the rule.
        let Some(mut skip) = stored.checked_sub(count) else {
            return Deviations::from_sums(count, sum, self.squares);
        };
        let mut deviations = Deviations::default();
        source.for_each(self.bucket, |samples| {
            let skipped = skip.min(samples.len() as u64);
            deviations.extend(&samples[skipped as usize..]);
            skip -= skipped;
        });
        deviations
    }
}

impl Source<'_> {
    fn range(self, bucket: Bucket) -> RangeInclusive<u64> {
        bucket.start.max(self.from)..=bucket.end - 1
    }

    fn for_each(self, bucket: Bucket, visit: impl FnMut(&[Sample])) {
        self.samples.for_each(self.range(bucket), visit);
    }
}
