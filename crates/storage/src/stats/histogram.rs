//! Command latency histograms with a resolution of about one percent.
//!
//! A histogram takes 24 KB, so all workers share one for each command. A worker that runs a command
//! often counts in a [`LocalHistogram`] with one byte per bucket, which overflows into the shared
//! one.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use parking_lot::RwLock;

use super::counter::Counter;

/// Buckets per power of two. Values below twice this number have one bucket each.
const SUB_BUCKETS: u64 = 128;
/// Durations are capped at one second (in nanoseconds).
const VALUE_MAX: u64 = 1_000_000_000;
const BUCKETS: usize = bucket_index(VALUE_MAX) + 1;

/// A worker gets its own buckets for a command that it runs this many times within `BUSY_MS`. At a
/// lower rate, the cache misses in the shared buckets take less than 0.2% of its time.
const BUSY_CALLS: u64 = 4096;
const BUSY_MS: u64 = 250;

/// A latency histogram with the buckets of an HDR histogram of two significant digits, so that
/// percentiles match Redis and Valkey. The buckets are allocated on first use.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: OnceLock<Box<[AtomicU64]>>,
    /// Shared by workers that move a count here, and exclusive while the counts are summed.
    transfers: RwLock<()>,
}

/// One worker's part of a [`Histogram`]. Only that worker writes it.
#[derive(Debug, Default)]
pub struct LocalHistogram {
    buckets: OnceLock<Box<[AtomicU8; BUCKETS]>>,
    /// While there are no buckets: the number of calls, and when it last was a multiple of
    /// [`BUSY_CALLS`].
    calls: Counter,
    period_start_ms: Counter,
}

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
    /// Clears the shared buckets.
    pub fn reset(&self) {
        self.buckets.get().into_iter().flatten().for_each(|it| it.store(0, Ordering::Relaxed));
    }

    /// Returns the sum of this histogram and the workers' parts of it.
    pub fn sum<'a>(&self, parts: impl Iterator<Item = &'a LocalHistogram>) -> Distribution {
        // A part gets its buckets only after calls that were counted here.
        let Some(buckets) = self.buckets.get() else { return Distribution::default() };
        let _no_transfers = self.transfers.write();
        let mut counts: Vec<u64> = buckets.iter().map(|it| it.load(Ordering::Relaxed)).collect();
        for part in parts.filter_map(|part| part.buckets.get()) {
            for (sum, bucket) in counts.iter_mut().zip(part.iter()) {
                *sum += u64::from(bucket.load(Ordering::Relaxed));
            }
        }
        Distribution { total: counts.iter().sum(), counts }
    }

    fn add(&self, index: usize, count: u64) {
        let buckets = self.buckets.get_or_init(|| (0..BUCKETS).map(|_| 0.into()).collect());
        buckets[index].fetch_add(count, Ordering::Relaxed);
    }
}

impl LocalHistogram {
    /// Records one duration, here or in the histogram that `shared` returns.
    #[inline]
    pub fn record<'a>(&self, nanos: u64, now_ms: u64, shared: impl FnOnce() -> &'a Histogram) {
        let index = bucket_index(nanos.clamp(1, VALUE_MAX));
        if let Some(buckets) = self.buckets.get()
            && let Some(count) = buckets[index].load(Ordering::Relaxed).checked_add(1)
        {
            buckets[index].store(count, Ordering::Relaxed);
        } else {
            self.record_shared(index, now_ms, shared());
        }
    }

    pub fn reset(&self) {
        let buckets = self.buckets.get().into_iter().flat_map(|buckets| buckets.iter());
        buckets.for_each(|bucket| bucket.store(0, Ordering::Relaxed));
    }

    #[inline(never)]
    fn record_shared(&self, index: usize, now_ms: u64, shared: &Histogram) {
        shared.add(index, 1);
        if let Some(buckets) = self.buckets.get() {
            // A worker does not wait for a reader. The bucket stays full until the next call.
            if let Some(_transfer) = shared.transfers.try_read() {
                shared.add(index, buckets[index].swap(0, Ordering::Relaxed).into());
            }
            return;
        }
        if self.calls.get().is_multiple_of(BUSY_CALLS) {
            if self.calls.get() > 0 && now_ms.abs_diff(self.period_start_ms.get()) <= BUSY_MS {
                self.buckets.get_or_init(|| Box::new([const { AtomicU8::new(0) }; BUCKETS]));
            }
            self.period_start_ms.set(now_ms);
        }
        self.calls.add(1);
    }
}

/// The sum of all workers' histograms for one command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Distribution {
    /// Empty for a command that was never called, as most are.
    counts: Vec<u64>,
    total: u64,
}

impl Distribution {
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

impl From<&Distribution> for CoarseHistogram {
    fn from(distribution: &Distribution) -> Self {
        let mut coarse = Self::default();
        for (sum, chunk) in coarse.0.iter_mut().zip(distribution.counts.chunks(COARSE_STEP)) {
            *sum = chunk.iter().sum::<u64>() as u32;
        }
        coarse
    }
}

impl CoarseHistogram {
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

    /// The histogram of a server with one worker.
    #[derive(Default)]
    struct Recorder(Histogram, LocalHistogram);

    impl Recorder {
        fn record(&self, nanos: u64) {
            self.1.record(nanos, 0, || &self.0);
        }

        fn sum(&self) -> Distribution {
            self.0.sum([&self.1].into_iter())
        }

        fn reset(&self) {
            self.0.reset();
            self.1.reset();
        }
    }

    #[test]
    fn only_a_frequent_command_gets_local_buckets() {
        for (calls_per_ms, has_buckets) in [(10, false), (100, true)] {
            let Recorder(shared, local) = &Recorder::default();
            (0..20_000).for_each(|call| local.record(call % 7, call / calls_per_ms, || shared));
            assert_eq!(local.buckets.get().is_some(), has_buckets);
            assert_eq!(shared.sum([local].into_iter()).total(), 20_000);
        }
    }

    /// Prometheus would take a decrease for a restart.
    #[test]
    fn total_never_decreases_while_buckets_overflow() {
        const CALLS: u64 = 1_000_000;
        let histogram = Recorder::default();
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| (0..CALLS).for_each(|_| histogram.record(100)));
            let mut before = 0;
            while !worker.is_finished() {
                let total = histogram.sum().total();
                assert!(total >= std::mem::replace(&mut before, total));
            }
        });
        assert_eq!(histogram.sum().total(), CALLS);
    }

    fn check(value: u64, highest: u64) {
        let histogram = Recorder::default();
        histogram.record(value);
        let sum = histogram.sum();
        assert_eq!(sum.percentile(50.0), highest, "{value}");
    }

    #[test]
    fn unused_histograms_are_summed_without_an_allocation() {
        let sum = Recorder::default().sum();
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
        let histogram = Recorder::default();
        (0..20).for_each(|power| histogram.record(1000 << power));
        let steps = histogram.sum().cumulative();
        let ends: Vec<u64> = steps.iter().map(|(micros, _)| *micros).collect();
        let from_valkey =
            [1, 2, 4, 8, 16, 33, 66, 132, 264, 528, 1056, 2113, 4227, 8454, 16908, 33816, 67633];
        assert_eq!(ends[..from_valkey.len()], from_valkey);
    }

    #[test]
    fn percentiles_of_a_uniform_distribution() {
        let histogram = Recorder::default();
        (1..=100).for_each(|n| histogram.record(n));
        let sum = histogram.sum();
        assert_eq!((sum.percentile(50.0), sum.percentile(99.0), sum.total()), (50, 99, 100));
        histogram.reset();
        assert_eq!(histogram.sum().total(), 0);
    }

    #[test]
    fn coarse_difference_covers_only_the_interval() {
        let histogram = Recorder::default();
        let coarse = || CoarseHistogram::from(&histogram.sum());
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
