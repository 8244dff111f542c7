//! Command latency histograms with a resolution of about one percent.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Buckets per power of two. Values below twice this number have one bucket each.
const SUB_BUCKETS: u64 = 128;
/// Durations are capped at one second (in nanoseconds).
const VALUE_MAX: u64 = 1_000_000_000;
const BUCKETS: usize = bucket_index(VALUE_MAX) + 1;

/// A latency histogram with the buckets of an HDR histogram of two significant digits, so that
/// percentiles match Redis and Valkey. One worker writes it and any thread can read it. The buckets
/// are allocated on first use.
#[derive(Debug, Default)]
pub struct Histogram(OnceLock<Box<[AtomicU64]>>);

/// Returns the bucket of a value.
const fn bucket_index(value: u64) -> usize {
    let shift = (64 - (value | (2 * SUB_BUCKETS - 1)).leading_zeros()) as u64 - 8;
    (shift * SUB_BUCKETS + (value >> shift)) as usize
}

/// Returns the largest value in a bucket.
fn bucket_max(index: usize) -> u64 {
    let index = index as u64;
    let shift = (index / SUB_BUCKETS).saturating_sub(1);
    let base = index - shift * SUB_BUCKETS;
    ((base + 1) << shift) - 1
}

impl Histogram {
    /// Records one duration.
    #[inline]
    pub fn record(&self, nanos: u64) {
        let buckets = self.0.get_or_init(|| (0..BUCKETS).map(|_| AtomicU64::new(0)).collect());
        let bucket = &buckets[bucket_index(nanos.clamp(1, VALUE_MAX))];
        bucket.store(bucket.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Clears all buckets.
    pub fn reset(&self) {
        for bucket in self.0.get().into_iter().flatten() {
            bucket.store(0, Ordering::Relaxed);
        }
    }
}

/// The sum of all workers' histograms for one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Distribution {
    /// Empty for a command that was never called, as most are.
    counts: Vec<u64>,
    total: u64,
}

impl Distribution {
    pub fn sum<'a>(histograms: impl Iterator<Item = &'a Histogram>) -> Self {
        let mut counts = Vec::new();
        for buckets in histograms.filter_map(|histogram| histogram.0.get()) {
            counts.resize(BUCKETS, 0);
            for (sum, bucket) in counts.iter_mut().zip(buckets) {
                *sum += bucket.load(Ordering::Relaxed);
            }
        }
        let total = counts.iter().sum();
        Self { counts, total }
    }

    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the duration in nanoseconds that `percent` percent of the values do not exceed.
    pub fn percentile(&self, percent: f64) -> u64 {
        let rank = (((percent / 100.0) * self.total as f64 + 0.5) as u64).max(1);
        let mut seen = 0;
        for (index, count) in self.counts.iter().enumerate() {
            seen += count;
            if seen >= rank {
                return bucket_max(index);
            }
        }
        0
    }

    /// Returns the cumulative distribution as pairs of an upper bound in microseconds and a count.
    /// The bounds are the bucket limits of 1,024 ns times each power of two, up to the first that
    /// covers all values. Steps that add no values are omitted. The bounds match Valkey 9.1, so
    /// that counts from a mixed fleet can be summed.
    pub fn cumulative(&self) -> Vec<(u64, u64)> {
        let mut steps = Vec::new();
        let (mut seen, mut index) = (0, 0);
        let mut limit = 1024;
        while seen < self.total {
            let before = seen;
            let end = bucket_max(bucket_index(limit));
            while index < BUCKETS && bucket_max(index) <= end {
                seen += self.counts[index];
                index += 1;
            }
            if seen > before {
                steps.push((end / 1000, seen));
            }
            limit *= 2;
        }
        steps
    }
}

/// Number of histogram buckets per bucket of a [`CoarseHistogram`].
const COARSE_STEP: usize = 8;

/// A latency histogram with a resolution of about six percent. It is small enough to keep the
/// previous second's copy for every command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoarseHistogram(Box<[u32]>);

impl Default for CoarseHistogram {
    fn default() -> Self {
        Self(vec![0; BUCKETS.div_ceil(COARSE_STEP)].into())
    }
}

impl CoarseHistogram {
    pub fn add(&mut self, histogram: &Histogram) {
        let buckets = histogram.0.get().into_iter().flat_map(|all| all.chunks(COARSE_STEP));
        for (sum, chunk) in self.0.iter_mut().zip(buckets) {
            for bucket in chunk {
                *sum = sum.wrapping_add(bucket.load(Ordering::Relaxed) as u32);
            }
        }
    }

    /// Returns the counts added since `earlier`. A bucket that was reset in between keeps its
    /// current count.
    pub fn since(&self, earlier: &CoarseHistogram) -> CoarseHistogram {
        let counts = self.0.iter().zip(&earlier.0);
        CoarseHistogram(
            counts.map(|(now, before)| now.checked_sub(*before).unwrap_or(*now)).collect(),
        )
    }

    pub fn merge(&mut self, other: &CoarseHistogram) {
        self.0.iter_mut().zip(&other.0).for_each(|(sum, count)| *sum = sum.wrapping_add(*count));
    }

    /// Returns the duration in nanoseconds that `percent` percent of the calls do not exceed, or 0
    /// if there were no calls.
    pub fn percentile(&self, percent: f64) -> u64 {
        let total: u64 = self.0.iter().map(|count| u64::from(*count)).sum();
        let rank = (((percent / 100.0) * total as f64 + 0.5) as u64).max(1);
        let mut seen = 0;
        let step = self.0.iter().position(|count| {
            seen += u64::from(*count);
            seen >= rank
        });
        step.map_or(0, |step| bucket_max(step * COARSE_STEP + COARSE_STEP - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(value: u64, highest: u64) {
        let histogram = Histogram::default();
        histogram.record(value);
        let sum = Distribution::sum([&histogram].into_iter());
        assert_eq!(sum.percentile(50.0), highest, "{value}");
    }

    #[test]
    fn unused_histograms_are_summed_without_an_allocation() {
        let sum = Distribution::sum([&Histogram::default()].into_iter());
        assert_eq!((sum.counts.capacity(), sum.percentile(50.0), sum.cumulative()), (0, 0, vec![]));
    }

    #[test]
    fn percentile_reports_the_upper_bound_of_the_bucket() {
        check(1, 1);
        check(255, 255);
        check(256, 257);
        check(44_000, 44_031);
        check(2_000, 2_007);
        check(u64::MAX, bucket_max(bucket_index(VALUE_MAX)));
    }

    #[test]
    fn buckets_do_not_overlap_and_leave_no_gap() {
        for index in 0..BUCKETS - 1 {
            assert_eq!(bucket_index(bucket_max(index)), index);
            assert_eq!(bucket_index(bucket_max(index) + 1), index + 1);
        }
    }

    #[test]
    fn cumulative_steps_match_valkey() {
        let histogram = Histogram::default();
        (0..20).for_each(|power| histogram.record(1000 << power));
        let steps = Distribution::sum([&histogram].into_iter()).cumulative();
        let ends: Vec<u64> = steps.iter().map(|(micros, _)| *micros).collect();
        let from_valkey =
            [1, 2, 4, 8, 16, 33, 66, 132, 264, 528, 1056, 2113, 4227, 8454, 16908, 33816, 67633];
        assert_eq!(ends[..from_valkey.len()], from_valkey);
    }

    #[test]
    fn percentiles_of_a_uniform_distribution() {
        let histogram = Histogram::default();
        (1..=100).for_each(|n| histogram.record(n));
        let sum = Distribution::sum([&histogram].into_iter());
        assert_eq!((sum.percentile(50.0), sum.percentile(99.0), sum.total()), (50, 99, 100));
        histogram.reset();
        assert_eq!(Distribution::sum([&histogram].into_iter()).total(), 0);
    }

    #[test]
    fn coarse_difference_covers_only_the_interval() {
        let histogram = Histogram::default();
        let coarse = || {
            let mut coarse = CoarseHistogram::default();
            coarse.add(&histogram);
            coarse
        };
        assert_eq!(coarse().percentile(99.0), 0);
        (0..1000).for_each(|_| histogram.record(1_000_000));
        let before = coarse();
        (0..99).for_each(|_| histogram.record(2_000));
        histogram.record(50_000);
        let recent = coarse().since(&before);
        let is_near =
            |found: u64, expected: u64| (expected..expected + expected / 16).contains(&found);
        assert!(is_near(recent.percentile(50.0), 2_000), "{}", recent.percentile(50.0));
        assert!(is_near(recent.percentile(100.0), 50_000), "{}", recent.percentile(100.0));
        assert!(is_near(coarse().percentile(50.0), 1_000_000));
        // CONFIG RESETSTAT
        histogram.reset();
        histogram.record(3_000);
        assert!(is_near(coarse().since(&before).percentile(50.0), 3_000));
    }
}
