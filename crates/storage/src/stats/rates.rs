//! Instantaneous rates, averaged over recent samples.

use parking_lot::Mutex;

const SAMPLES: usize = 16;

/// Computes the rate of a monotonic counter from periodic samples.
#[derive(Debug, Default)]
struct Meter {
    last: Option<(u64, u64)>,
    /// The rate per second in each sampling interval.
    samples: [u64; SAMPLES],
    next: usize,
}

impl Meter {
    fn sample(&mut self, now_us: u64, value: u64) {
        if let Some((at, before)) = self.last {
            let elapsed = now_us.saturating_sub(at).max(1);
            let rate = value.saturating_sub(before).saturating_mul(1_000_000) / elapsed;
            self.samples[self.next] = rate;
            self.next = (self.next + 1) % SAMPLES;
        }
        self.last = Some((now_us, value));
    }

    fn rate(&self) -> u64 {
        self.samples.iter().sum::<u64>() / SAMPLES as u64
    }
}

/// A counter whose rate is tracked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RateMetric {
    Commands,
    InputBytes,
    OutputBytes,
    /// Event loop iterations.
    LoopIterations,
    /// Microseconds that the event loops spent working.
    BusyMicros,
    /// Bytes received from a primary, and bytes sent to replicas.
    ReplicationInputBytes,
    ReplicationOutputBytes,
}

/// The rates behind the `instantaneous_*` fields of `INFO`.
#[derive(Debug, Default)]
pub struct Rates(Mutex<[Meter; 7]>);

impl Rates {
    /// Samples all metrics. Called about ten times per second.
    pub fn sample(&self, now_us: u64, value_of: impl Fn(RateMetric) -> u64) {
        let mut meters = self.0.lock();
        for metric in [
            RateMetric::Commands,
            RateMetric::InputBytes,
            RateMetric::OutputBytes,
            RateMetric::LoopIterations,
            RateMetric::BusyMicros,
            RateMetric::ReplicationInputBytes,
            RateMetric::ReplicationOutputBytes,
        ] {
            meters[metric as usize].sample(now_us, value_of(metric));
        }
    }

    /// Clears all samples, for `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        *self.0.lock() = Default::default();
    }

    /// Returns the average rate per second over the recent samples.
    pub fn per_second(&self, metric: RateMetric) -> u64 {
        self.0.lock()[metric as usize].rate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_growth_yields_its_rate() {
        let rates = Rates::default();
        for n in 0..=SAMPLES as u64 {
            rates.sample(n * 100_000, |metric| n * (metric as u64 + 1));
        }
        assert_eq!(rates.per_second(RateMetric::Commands), 10);
        assert_eq!(rates.per_second(RateMetric::OutputBytes), 30);
    }
}
