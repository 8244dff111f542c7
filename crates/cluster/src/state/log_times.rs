//! Remembers when the replication log reached its offsets, to express a lag as a time.

use crate::settings::Millis;

/// A sample covers at most this fraction of its age. A year then needs fewer than 1,000 samples.
const RESOLUTION: Millis = 16;

#[derive(Debug, Default)]
pub(super) struct LogTimes {
    /// Oldest first. The log has grown beyond the previous sample at this time, up to this offset.
    samples: Vec<(Millis, u64)>,
}

impl LogTimes {
    /// Records the end of the log.
    pub(super) fn record(&mut self, now: Millis, offset: u64) {
        // A full synchronization can shorten the log.
        self.samples.retain(|sample| sample.1 <= offset);
        if self.samples.last().is_some_and(|last| last.1 == offset) {
            return;
        }
        self.samples.push((now, offset));
        // One merge for each new sample is enough to keep up.
        let is_dense = |it: &[(Millis, u64)]| (it[2].0 - it[0].0) * RESOLUTION <= now - it[2].0;
        if let Some(at) = self.samples.windows(3).position(is_dense) {
            self.samples[at].1 = self.samples.remove(at + 1).1;
        }
    }

    /// Returns when the log grew beyond `offset`. The result can be early, but is not before the
    /// first sample.
    pub(super) fn first_beyond(&self, offset: u64) -> Option<Millis> {
        self.samples.iter().find(|sample| sample.1 > offset).map(|sample| sample.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_of_an_offset_is_accurate_with_few_samples() {
        let (mut times, end) = (LogTimes::default(), 2_000_000);
        (100..=end).step_by(100).for_each(|now| times.record(now, now));
        assert!(times.samples.len() < 300, "{}", times.samples.len());
        assert_eq!(times.first_beyond(end), None);
        for age in [100, 1000, 60_000, 1_000_000] {
            let found = end - times.first_beyond(end - age - 100).unwrap();
            assert!((age..=age + age / RESOLUTION).contains(&found), "{age}: {found}");
        }
    }

    #[test]
    fn idle_time_is_no_lag() {
        let mut times = LogTimes::default();
        [(0, 5), (100, 5), (9000, 5), (9100, 7)].iter().for_each(|it| times.record(it.0, it.1));
        assert_eq!(times.first_beyond(5), Some(9100));
        times.record(9200, 6);
        assert_eq!((times.first_beyond(5), times.first_beyond(6)), (Some(9200), None));
    }
}
