//! Limits the results of one command. Samples are compressed, so a small series can yield a reply
//! that does not fit in memory.

use tsubame_timeseries::{EMPTY_BUCKETS_MAX, Query, QueryError, Sample, View};
use tsubame_types::node_tiering::NodeLoader;

use super::error;
use crate::commands::CommandError;

/// About 512 MiB of samples.
const SAMPLES_MAX: usize = 1 << 25;

/// What the queries of one command may still return.
pub(super) struct ResultBudget {
    empty_buckets: u64,
    samples: usize,
}

impl ResultBudget {
    pub(super) fn new() -> Self {
        Self { empty_buckets: EMPTY_BUCKETS_MAX, samples: SAMPLES_MAX }
    }

    /// Runs a query, and subtracts its results.
    pub(super) fn run(
        &mut self,
        view: &View<'_>,
        query: &Query,
        loader: &mut NodeLoader,
    ) -> Result<Vec<Sample>, CommandError> {
        let count = query.count.min(self.samples / query.width() + 1);
        let limited = (view.cost(query) >= self.samples).then(|| Query { count, ..query.clone() });
        let samples = view.run(limited.as_ref().unwrap_or(query), &mut self.empty_buckets, loader);
        let samples = samples.map_err(|cause| match cause {
            QueryError::TooManyBuckets => {
                error(format!("the reply would have more than {EMPTY_BUCKETS_MAX} empty buckets"))
            }
            QueryError::Chunk(cause) => cause.into(),
        })?;
        let too_many = || error(format!("the reply would have more than {SAMPLES_MAX} samples"));
        self.samples = self.samples.checked_sub(samples.len()).ok_or_else(too_many)?;
        Ok(samples)
    }
}
