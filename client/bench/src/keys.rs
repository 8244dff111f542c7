//! Key selection.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::Rng;
use rand::rngs::SmallRng;
use rand_distr::{Distribution as _, Zipf};

use crate::options::Distribution;

/// Generates key numbers below `count`.
#[derive(Debug)]
pub(crate) struct KeyGenerator {
    prefix: String,
    count: u64,
    sampler: Sampler,
}

#[derive(Debug)]
enum Sampler {
    Uniform,
    /// Lower numbers are more frequent.
    Zipf(Zipf<f64>),
    /// All tasks share one counter, so that every key is used equally often.
    Sequential(AtomicU64),
}

impl KeyGenerator {
    pub(crate) fn new(prefix: &str, count: u64, distribution: Distribution, exponent: f64) -> Self {
        let sampler = match distribution {
            Distribution::Uniform => Sampler::Uniform,
            Distribution::Zipf => {
                let zipf = Zipf::new(count as f64, exponent);
                Sampler::Zipf(zipf.expect("the count is positive and the exponent is not negative"))
            }
            Distribution::Sequential => Sampler::Sequential(AtomicU64::new(0)),
        };
        Self { prefix: prefix.to_owned(), count, sampler }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn sample(&self, rng: &mut SmallRng) -> u64 {
        match &self.sampler {
            Sampler::Uniform => rng.random_range(0..self.count),
            // Ranks start at 1.
            Sampler::Zipf(zipf) => (zipf.sample(rng) as u64).clamp(1, self.count) - 1,
            Sampler::Sequential(next) => next.fetch_add(1, Ordering::Relaxed) % self.count,
        }
    }

    /// Appends the name of a key to `out`. The number has twelve digits, so the names match those
    /// of redis-benchmark.
    pub(crate) fn write_name(&self, number: u64, out: &mut Vec<u8>) {
        use std::io::Write;
        out.extend_from_slice(self.prefix.as_bytes());
        let _ = write!(out, "{number:012}"); // Writing to a Vec cannot fail.
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    const SEED: u64 = 20_260;

    fn sample_counts(
        distribution: Distribution,
        exponent: f64,
        count: u64,
        samples: usize,
    ) -> Vec<u64> {
        let keys = KeyGenerator::new("k:", count, distribution, exponent);
        let mut rng = SmallRng::seed_from_u64(SEED);
        let mut counts = vec![0; count as usize];
        (0..samples).for_each(|_| counts[keys.sample(&mut rng) as usize] += 1);
        counts
    }

    /// By Zipf's law the key of rank r is drawn with probability r^-s / (1^-s + … + n^-s).
    #[test]
    fn zipf_frequencies_follow_zipfs_law() {
        for exponent in [0.5, 0.99, 1.3] {
            let total = 1_000_000;
            let counts = sample_counts(Distribution::Zipf, exponent, 1_000, total);
            let harmonic: f64 = (1..=1_000).map(|rank| f64::from(rank).powf(-exponent)).sum();
            for rank in [1usize, 2, 3, 10, 100] {
                let expected = total as f64 * (rank as f64).powf(-exponent) / harmonic;
                let deviation = (counts[rank - 1] as f64 - expected).abs();
                // Five standard deviations of a binomial count.
                assert!(
                    deviation < 5.0 * expected.sqrt(),
                    "exponent {exponent}, rank {rank}: off by {deviation}, seed {SEED}"
                );
            }
            let tail: u64 = counts[500..].iter().sum();
            let expected: f64 =
                (501..=1_000).map(|rank| f64::from(rank).powf(-exponent)).sum::<f64>() / harmonic;
            let share = tail as f64 / total as f64;
            assert!(
                (share - expected).abs() < 0.005,
                "got {share}, expected {expected}, seed {SEED}"
            );
        }
    }

    #[test]
    fn uniform_favours_no_key() {
        let counts = sample_counts(Distribution::Uniform, 0.0, 100, 100_000);
        let deviation = counts.iter().map(|n| n.abs_diff(1_000)).max();
        assert!(deviation < Some(5 * 32), "{counts:?}, seed {SEED}"); // five standard deviations
    }

    #[test]
    fn sequential_uses_every_key_equally() {
        assert!(sample_counts(Distribution::Sequential, 0.0, 10, 30).iter().all(|n| *n == 3));
    }

    #[test]
    fn same_seed_gives_the_same_keys() {
        let once = sample_counts(Distribution::Zipf, 0.99, 50, 1_000);
        assert_eq!(once, sample_counts(Distribution::Zipf, 0.99, 50, 1_000));
    }

    #[test]
    fn key_names_match_redis_benchmark() {
        let mut name = Vec::new();
        KeyGenerator::new("key:", 10, Distribution::Uniform, 0.0).write_name(7, &mut name);
        assert_eq!(name, b"key:000000000007");
    }
}
