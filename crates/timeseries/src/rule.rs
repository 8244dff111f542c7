//! Compaction rules, which aggregate a series into another one.
//!
//! A rule accumulates the *open bucket*, which contains the last sample. A sample in a later bucket
//! closes it. Any other write recomputes the affected buckets from the stored samples.
//!
//! A bucket that has only NaN samples is empty, unless the aggregator counts them.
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
    /// `None` until the rule has seen a sample, and while the bucket of the last sample is empty.
    pub(crate) open: Option<OpenBucket>,
}

/// The state of a bucket. An RDB file has only the fields that the aggregator uses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenBucket {
    pub(crate) bucket: Bucket,
    /// Covers the samples that are not NaN.
    pub(crate) summary: Summary,
    pub(crate) nan_count: u64,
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

    /// Returns `true` if appending to a series that ends with `last` may change a closed bucket.
    /// A NaN sample closes a bucket before the end of the line of `twa` is known.
    pub(crate) fn may_recompute_after(&self, last: Option<Sample>) -> bool {
        self.aggregator == Aggregator::Twa && last.is_some_and(|last| !last.is_number())
    }

    /// Handles a sample that has been appended after `previous`.
    pub(crate) fn on_append(
        &mut self,
        (previous, sample): (Option<Sample>, Sample),
        source: Source<'_>,
        out: &mut Vec<Compaction>,
    ) {
        if let Some(open) = self.open.as_mut().filter(|it| it.bucket.contains(sample.timestamp)) {
            return open.extend(&[sample]);
        }
        let number = Some(sample).filter(Sample::is_number);
        if let Some(closed) = &self.open {
            self.emit(DestinationWrite::Put(self.result(closed, source, number)), out);
        } else if number.is_some() && self.may_recompute_after(previous) {
            return self.recompute([(sample.timestamp, sample.timestamp)], source, out);
        }
        let (bucket, before) =
            (self.buckets.containing(sample.timestamp), self.open.map(|it| it.area.last));
        self.open = self.uses(&sample).then(|| OpenBucket::new(bucket, before, sample));
    }

    /// Handles a NaN sample that has replaced a number. If a closed bucket is now empty, its
    /// result becomes NaN. A deletion would need other chunks of the destination than the caller
    /// has loaded.
    pub(crate) fn on_erase(&self, timestamp: u64, source: Source<'_>, out: &mut Vec<Compaction>) {
        let bucket = self.buckets.containing(timestamp);
        if !self.aggregator.counts_nan()
            && source.samples.last().is_some_and(|last| bucket.end <= last.timestamp)
            && source.samples.count_numbers(source.range(bucket)) == 0
        {
            let result = Sample { timestamp: bucket.start, value: f64::NAN };
            self.emit(DestinationWrite::Put(result), out);
        }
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
        self.recompute([(from, to)], source, out);
    }

    /// Recomputes the buckets that changes affect. No samples lie between the two ends of each.
    pub(crate) fn recompute(
        &mut self,
        changes: impl IntoIterator<Item = (u64, u64)>,
        source: Source<'_>,
        out: &mut Vec<Compaction>,
    ) {
        let mut buckets = Vec::new();
        for (from, to) in changes {
            buckets.extend([from, to].map(|timestamp| self.buckets.containing(timestamp)));
            if self.aggregator != Aggregator::Twa {
                continue;
            }
            // The line to the adjacent numbers has changed.
            let before = source.samples.last_number_before(source.from, from);
            let after = source.samples.first_number_from(to + 1);
            let adjacent = before.into_iter().chain(after);
            let adjacent = adjacent.map(|sample| self.buckets.containing(sample.timestamp));
            buckets.extend(adjacent.filter(|bucket| bucket.start >= source.from));
        }
        buckets.sort_unstable_by_key(|bucket| bucket.start);
        buckets.dedup();
        for bucket in buckets {
            let state = self.accumulate(bucket, source);
            if source.samples.last().is_some_and(|last| bucket.contains(last.timestamp)) {
                self.open = state;
            } else if let Some(state) = state {
                let is_twa = self.aggregator == Aggregator::Twa;
                let after = is_twa.then(|| source.samples.first_number_from(bucket.end));
                self.emit(DestinationWrite::Put(self.result(&state, source, after.flatten())), out);
            }
        }
    }

    /// Returns the state for the stored samples of a bucket, or `None` if it is empty.
    fn accumulate(&self, bucket: Bucket, source: Source<'_>) -> Option<OpenBucket> {
        let is_twa = self.aggregator == Aggregator::Twa;
        let before = is_twa.then(|| source.samples.last_number_before(source.from, bucket.start));
        let mut state: Option<OpenBucket> = None;
        source.for_each(bucket, |samples| match &mut state {
            Some(state) => state.extend(samples),
            None => {
                let Some(at) = samples.iter().position(|sample| self.uses(sample)) else { return };
                let first = OpenBucket::new(bucket, before.flatten(), samples[at]);
                state.insert(first).extend(&samples[at + 1..]);
            }
        });
        state
    }

    fn result(&self, state: &OpenBucket, source: Source<'_>, after: Option<Sample>) -> Sample {
        let value = match self.aggregator {
            Aggregator::Twa => state.area.average(after, state.bucket.end),
            it if it.is_dispersion() => {
                it.result(&state.summary, 0, state.deviations(source).total())
            }
            it => it.result(&state.summary, state.nan_count, 0.0),
        };
        Sample { timestamp: state.bucket.start, value }
    }

    fn uses(&self, sample: &Sample) -> bool {
        sample.is_number() || self.aggregator.counts_nan()
    }

    fn emit(&self, write: DestinationWrite, out: &mut Vec<Compaction>) {
        out.push(Compaction { destination: self.destination.clone(), write });
    }
}

impl OpenBucket {
    fn new(bucket: Bucket, before: Option<Sample>, first: Sample) -> Self {
        let area = Area::new(before, bucket.start, first);
        let mut open =
            Self { bucket, summary: Summary::default(), nan_count: 0, squares: 0.0, area };
        open.extend(&[first]);
        open
    }

    fn extend(&mut self, samples: &[Sample]) {
        for sample in samples {
            if sample.is_number() {
                self.summary.extend(&[*sample]);
                self.squares += sample.value * sample.value;
                self.area.push(*sample);
            } else {
                self.nan_count = self.nan_count.saturating_add(1);
            }
        }
    }

    /// The sum of squares in the RDB format loses a small variance, so the samples are read again.
    /// A series from Redis may lack some of them.
    fn deviations(&self, source: Source<'_>) -> Deviations {
        let Summary { count, sum, .. } = self.summary;
        let stored = source.samples.count_numbers(source.range(self.bucket));
        // The bucket may start with samples that are older than the rule.
        let Some(mut skip) = stored.checked_sub(count) else {
            return Deviations::from_sums(count, sum, self.squares);
        };
        let mut deviations = Deviations::default();
        source.for_each(self.bucket, |samples| {
            for numbers in samples.split(|sample| !sample.is_number()) {
                let skipped = skip.min(numbers.len() as u64);
                deviations.extend(&numbers[skipped as usize..]);
                skip -= skipped;
            }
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
