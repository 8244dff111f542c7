//! The time-weighted average: the mean height of the line that connects the samples.

use crate::Sample;

/// The area under the line within one bucket, from `start` to the sample `last`.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Area {
    pub(crate) area: f64,
    pub(crate) start: u64,
    pub(crate) last: Sample,
}

impl Area {
    /// Starts with the first sample of a bucket. If a sample precedes the bucket, the line starts
    /// at `start` instead.
    pub(crate) fn new(before: Option<Sample>, start: u64, first: Sample) -> Self {
        let edge = before.map_or(first, |before| interpolate(before, first, start));
        let mut area = Self { area: 0.0, start: edge.timestamp, last: edge };
        area.push(first);
        area
    }

    pub(crate) fn push(&mut self, sample: Sample) {
        let width = sample.timestamp.saturating_sub(self.last.timestamp);
        if width > 0 {
            self.area += (self.last.value + sample.value) * width as f64 / 2.0;
        }
        self.last = sample;
    }

    /// Returns the average. If a sample follows the bucket, the line continues to `end`.
    pub(crate) fn average(mut self, after: Option<Sample>, end: u64) -> f64 {
        if let Some(after) = after {
            self.push(interpolate(self.last, after, end));
        }
        match self.last.timestamp.saturating_sub(self.start) {
            0 => self.last.value,
            width => self.area / width as f64,
        }
    }
}

/// Returns the average from `start` to `end`, which lie between two adjacent samples.
pub(crate) fn average_between(before: Sample, after: Sample, start: u64, end: u64) -> f64 {
    (interpolate(before, after, start).value + interpolate(before, after, end).value) / 2.0
}

fn interpolate(before: Sample, after: Sample, timestamp: u64) -> Sample {
    let distance = |timestamp: u64| timestamp.saturating_sub(before.timestamp) as f64;
    let rise = (after.value - before.value) * distance(timestamp) / distance(after.timestamp);
    Sample { timestamp, value: before.value + rise }
}
