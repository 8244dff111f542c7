//! The send times of an open loop. They do not depend on replies.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand_distr::{Distribution, Exp};

use crate::options::Arrivals;

/// Yields the send times of one lane, relative to the start. Several lanes share the total rate.
#[derive(Debug)]
pub(crate) struct Schedule {
    /// Mean interval between two sends of this lane, in seconds.
    interval: f64,
    /// Time of the first send, in seconds.
    offset: f64,
    count: u64,
    poisson: Option<(Exp<f64>, SmallRng, f64)>,
}

impl Schedule {
    /// Creates the schedule for lane `lane` of `lanes`, which together send `rate` times per
    /// second.
    pub(crate) fn new(rate: f64, arrivals: Arrivals, lane: usize, lanes: usize, seed: u64) -> Self {
        let interval = lanes as f64 / rate;
        let random = (arrivals == Arrivals::Poisson).then(|| {
            let exp = Exp::new(1.0 / interval).expect("the rate is positive");
            (exp, SmallRng::seed_from_u64(seed ^ (lane as u64) << 32), 0.0)
        });
        Self { interval, offset: lane as f64 / rate, count: 0, poisson: random }
    }
}

impl Iterator for Schedule {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let seconds = match &mut self.poisson {
            Some((exp, rng, at)) => {
                *at += exp.sample(rng);
                *at
            }
            // Multiply instead of accumulating, so that rounding errors do not add up.
            None => self.offset + self.count as f64 * self.interval,
        };
        self.count += 1;
        Duration::try_from_secs_f64(seconds).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(rate: f64, arrivals: Arrivals, lanes: usize, seconds: u64) -> Vec<Duration> {
        let mut times: Vec<_> = (0..lanes)
            .flat_map(|lane| {
                Schedule::new(rate, arrivals, lane, lanes, 9)
                    .take_while(|at| *at < Duration::from_secs(seconds))
            })
            .collect();
        times.sort();
        times
    }

    #[test]
    fn lanes_interleave_evenly() {
        let times = times(1_000.0, Arrivals::Even, 3, 2);
        assert_eq!(times.len(), 2_000);
        for (n, at) in times.iter().enumerate() {
            let deviation = (at.as_secs_f64() - n as f64 / 1_000.0).abs();
            assert!(deviation < 1e-8, "send {n} is off by {deviation} s");
        }
    }

    #[test]
    fn even_schedule_does_not_drift() {
        let at = Schedule::new(333.3, Arrivals::Even, 0, 1, 0).nth(3_333_000).unwrap();
        assert!((at.as_secs_f64() - 10_000.0).abs() < 1e-6, "{at:?}");
    }

    /// In a Poisson process, the variance of the count per second equals its mean.
    #[test]
    fn poisson_arrivals_have_the_expected_mean_and_variance() {
        let times = times(1_000.0, Arrivals::Poisson, 2, 400);
        let mut counts = vec![0f64; 400];
        times.iter().for_each(|at| counts[at.as_secs() as usize] += 1.0);
        let mean = counts.iter().sum::<f64>() / 400.0;
        let variance = counts.iter().map(|n| (n - mean).powi(2)).sum::<f64>() / 399.0;
        assert!((mean - 1_000.0).abs() < 10.0, "mean {mean}");
        assert!((600.0..1_500.0).contains(&variance), "variance {variance}");
    }
}
