//! Aggregators, and the division of time into buckets.

use std::ops::Deref;

use crate::{Sample, TIMESTAMP_MAX};

/// A function of the samples in a bucket. Most aggregators use only the *numbers*, which are the
/// samples that are not NaN. The discriminants are those of the RDB format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Aggregator {
    Min = 1,
    Max,
    Sum,
    Avg,
    Count,
    First,
    Last,
    Range,
    StdP,
    StdS,
    VarP,
    VarS,
    /// The time-weighted average.
    Twa,
    /// Redis Stack 7.4 has no code for this aggregator and the next.
    CountNan,
    CountAll,
}

impl Aggregator {
    pub const ALL: [Self; 15] = {
        use Aggregator::*;
        [
            Min, Max, Sum, Avg, Count, First, Last, Range, StdP, StdS, VarP, VarS, Twa, CountNan,
            CountAll,
        ]
    };

    /// Returns the lowercase name.
    pub fn name(self) -> &'static str {
        const NAMES: [&str; 15] = [
            "min", "max", "sum", "avg", "count", "first", "last", "range", "std.p", "std.s",
            "var.p", "var.s", "twa", "countnan", "countall",
        ];
        NAMES[self as usize - 1]
    }

    pub fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// Returns `true` for the variances and standard deviations.
    pub(crate) fn is_dispersion(self) -> bool {
        matches!(self, Self::StdP | Self::StdS | Self::VarP | Self::VarS)
    }

    /// Returns `true` if a NaN sample makes its bucket non-empty.
    pub(crate) fn counts_nan(self) -> bool {
        matches!(self, Self::CountNan | Self::CountAll)
    }

    /// Returns `true` if a [`Summary`] determines the result.
    pub(crate) fn follows_from_summary(self) -> bool {
        !self.is_dispersion() && self != Self::Twa
    }

    /// Returns the result for the numbers in `summary` and `nan_count` further samples.
    /// `squared_deviations` is the sum of the squared distances from the mean, which only a
    /// dispersion needs. `twa` has its own module.
    pub(crate) fn result(self, summary: &Summary, nan_count: u64, squared_deviations: f64) -> f64 {
        let count = summary.count as f64;
        match self {
            Self::Count => count,
            Self::CountNan => nan_count as f64,
            Self::CountAll => count + nan_count as f64,
            _ if summary.count == 0 => f64::NAN,
            Self::Min => summary.min,
            Self::Max => summary.max,
            Self::Sum => summary.sum,
            Self::Avg | Self::Twa => summary.sum / count,
            Self::First => summary.first.value,
            Self::Last => summary.last.value,
            Self::Range => summary.max - summary.min,
            Self::VarP => squared_deviations / count,
            Self::VarS => squared_deviations / (count - 1.0).max(1.0),
            Self::StdP => Self::VarP.result(summary, nan_count, squared_deviations).sqrt(),
            Self::StdS => Self::VarS.result(summary, nan_count, squared_deviations).sqrt(),
        }
    }
}

/// The aggregators of one query. There is at least one, and they may repeat.
#[derive(Debug, Clone, Copy)]
pub struct Aggregators {
    items: [Aggregator; Self::LEN_MAX],
    len: u8,
}

impl Aggregators {
    pub const LEN_MAX: usize = 16;

    /// Returns `None` if the list is empty or longer than [`Self::LEN_MAX`].
    pub fn new(list: &[Aggregator]) -> Option<Self> {
        let mut items = [*list.first()?; Self::LEN_MAX];
        items.get_mut(..list.len())?.copy_from_slice(list);
        Some(Self { items, len: list.len() as u8 })
    }

    pub(crate) fn reverse(&mut self) {
        self.items[..self.len.into()].reverse();
    }
}

impl From<Aggregator> for Aggregators {
    fn from(aggregator: Aggregator) -> Self {
        Self { items: [aggregator; Self::LEN_MAX], len: 1 }
    }
}

impl Deref for Aggregators {
    type Target = [Aggregator];

    fn deref(&self) -> &[Aggregator] {
        &self.items[..self.len.into()]
    }
}

/// Buckets of equal duration, one of which starts at `alignment`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Buckets {
    /// From 1 to [`TIMESTAMP_MAX`].
    pub duration: u64,
    pub alignment: u64,
}

/// The timestamps `start..end`. The first bucket is cut off at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) start: u64,
    pub(crate) end: u64,
}

impl Buckets {
    pub(crate) fn containing(self, timestamp: u64) -> Bucket {
        debug_assert!(timestamp <= TIMESTAMP_MAX);
        let offset = (timestamp + (self.duration - self.alignment % self.duration)) % self.duration;
        Bucket { start: timestamp.saturating_sub(offset), end: timestamp + self.duration - offset }
    }
}

impl Bucket {
    pub(crate) fn contains(self, timestamp: u64) -> bool {
        (self.start..self.end).contains(&timestamp)
    }
}

/// The statistics of consecutive samples. It does not leave out NaN values: its caller does.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Summary {
    pub(crate) count: u64,
    pub(crate) sum: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
    pub(crate) first: Sample,
    pub(crate) last: Sample,
}

impl Default for Summary {
    fn default() -> Self {
        let (first, last) = Default::default();
        Self { count: 0, sum: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY, first, last }
    }
}

impl Summary {
    pub(crate) fn of(samples: &[Sample]) -> Self {
        let mut summary = Self::default();
        summary.extend(samples);
        summary
    }

    /// Summarizes the samples that are not NaN.
    pub(crate) fn of_numbers(samples: &[Sample]) -> Self {
        let mut summary = Self::default();
        samples.split(|sample| !sample.is_number()).for_each(|numbers| summary.extend(numbers));
        summary
    }

    /// Adds later samples. The result does not depend on how they are divided among calls.
    #[inline]
    pub(crate) fn extend(&mut self, samples: &[Sample]) {
        let (Some(first), Some(last)) = (samples.first(), samples.last()) else { return };
        self.extend_range(*first, *last, samples.len() as u64);
        for &Sample { value, .. } in samples {
            self.add_values(value, value, value);
        }
    }

    /// Adds the summary of later samples. The sum may be rounded differently than by `extend`.
    pub(crate) fn merge(&mut self, later: &Self) {
        self.extend_range(later.first, later.last, later.count);
        self.add_values(later.sum, later.min, later.max);
    }

    #[inline]
    fn extend_range(&mut self, first: Sample, last: Sample, count: u64) {
        if self.count == 0 {
            self.first = first;
        }
        (self.last, self.count) = (last, self.count.saturating_add(count));
    }

    /// `f64::min` may return either of two zeros, which would let a replica diverge.
    #[inline]
    fn add_values(&mut self, sum: f64, min: f64, max: f64) {
        self.sum += sum;
        if min < self.min {
            self.min = min;
        }
        if max > self.max {
            self.max = max;
        }
    }
}

/// Computes the sum of squared deviations. Values are taken relative to the first one, so that a
/// large mean does not cancel out a small variance.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Deviations {
    origin: Option<f64>,
    pub(crate) count: u64,
    sum: f64,
    squares: f64,
}

impl Deviations {
    pub(crate) fn from_sums(count: u64, sum: f64, squares: f64) -> Self {
        Self { origin: Some(0.0), count, sum, squares }
    }

    pub(crate) fn extend(&mut self, samples: &[Sample]) {
        for sample in samples {
            let offset = sample.value - *self.origin.get_or_insert(sample.value);
            self.sum += offset;
            self.squares += offset * offset;
        }
        self.count += samples.len() as u64;
    }

    pub(crate) fn total(&self) -> f64 {
        let total = self.squares - self.sum * self.sum / self.count as f64;
        if total < 0.0 { 0.0 } else { total }
    }
}
