//! Applies a log: the AOF, the stream of a primary or a slot migration. Admission checks are
//! skipped, and keys expire only when the log deletes them. This module does no I/O. See
//! `docs/internals/applying-a-log.md`.
//!
//! The effects of these commands were decided when they first ran, so replay only has to preserve
//! their order. Commands on the same key stay in order, and a multi-key command keeps its position
//! relative to all others.

mod applier;
mod batch;
mod execute;
mod isolation;
mod parallel;
mod task;
mod verdict;

pub use applier::{Applier, ApplyFailure, ApplyProgress, FailureCause, ReplicatedLog};
pub use batch::{Provenance, ReplayBatch, SkippedCommand};
pub use parallel::ParallelReplay;
pub use verdict::{ReplaySource, Tolerance};
