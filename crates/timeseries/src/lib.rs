//! The time series value type. See `docs/internals/time-series.md`.
//!
//! A [`Series`] holds samples in timestamp order, its settings and its compaction rules. This crate
//! does not know about commands, RESP or other keys: a write returns the [`Compaction`]s that the
//! caller must apply to the destinations of the rules.

mod aggregate;
mod bucketing;
mod chunk;
mod decimal;
mod filter;
mod gorilla;
mod query;
mod rdb;
mod row;
mod rule;
mod samples;
mod series;
#[cfg(test)]
mod tests;
mod tiering;
mod twa;
mod value;

pub use aggregate::{Aggregator, Aggregators, Buckets};
pub use chunk::ChunkInfo;
pub use filter::{Filter, FilterError};
pub use query::{Aggregation, BucketTimestamp, EMPTY_BUCKETS_MAX, Query, QueryError, View, reduce};
pub use row::Row;
pub use rule::{Compaction, DestinationWrite, Rule};
pub use series::{AddError, Added, DuplicatePolicy, Links, Series, Settings};
pub use tiering::DestinationAccess;
pub use value::TYPE;

/// The largest timestamp, bucket duration and retention period. RESP integers are signed.
pub const TIMESTAMP_MAX: u64 = i64::MAX as u64;

/// A value at a point in time.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub struct Sample {
    /// Milliseconds, at most [`TIMESTAMP_MAX`].
    pub timestamp: u64,
    pub value: f64,
}

impl Sample {
    /// Returns `false` if the value is NaN, which stands for a missing measurement.
    #[inline]
    pub fn is_number(&self) -> bool {
        !self.value.is_nan()
    }
}
