//! The snapshot iterator of one worker. It visits the worker's share of the shards and helps to
//! copy large values.

use std::sync::Arc;

use tsubame_storage::keyspace::Block;

use super::copier::Copier;
use crate::dispatch::{Executor, LATCH_HOLD_US, ShardWalk, TASK_SLICE_US, TaskProgress};
use crate::server::command::Stop;

/// The number of buckets that are copied between clock checks.
const STEP_BUCKETS: usize = 4;

pub(super) struct Walker {
    pub(super) copier: Arc<Copier>,
    pub(super) walk: ShardWalk,
    pub(super) block: Block,
}

/// The outcome of one step.
#[derive(Debug, PartialEq, Eq)]
enum StepResult {
    Progressed,
    /// No progress is possible right now.
    Blocked(Stop),
    /// No work is left.
    Finished,
}

impl Walker {
    pub(super) fn run_slice(&mut self, executor: &mut Executor) -> TaskProgress {
        let started = executor.ticks();
        self.copier.shared.check_limit();
        if self.copier.shared.compression.shared_data.get().is_none() {
            // The destination is not to blame for the time that the audit takes.
            self.copier.shared.limit.record_progress();
            return TaskProgress::Stopped(Stop::Retry);
        }
        loop {
            let step = match self.copy_large_value(executor) {
                StepResult::Progressed => StepResult::Progressed,
                large => match self.walk(executor) {
                    StepResult::Finished | StepResult::Blocked(_)
                        if large != StepResult::Finished =>
                    {
                        large
                    }
                    step => step,
                },
            };
            match step {
                StepResult::Progressed => {}
                StepResult::Blocked(stop) => return TaskProgress::Stopped(stop),
                StepResult::Finished => return TaskProgress::Done,
            }
            if executor.micros(executor.ticks().wrapping_sub(started))
                >= TASK_SLICE_US - LATCH_HOLD_US
            {
                return TaskProgress::More;
            }
        }
    }

    /// Copies a part of the current large value. Large values take priority, because other output
    /// waits for them in the stream.
    fn copy_large_value(&mut self, executor: &mut Executor) -> StepResult {
        let shared = &self.copier.shared;
        match shared.large_values.advance(executor) {
            Ok(true) => {
                // The first pass over a string has no output.
                shared.limit.record_progress();
                StepResult::Progressed
            }
            Ok(false) => StepResult::Finished,
            Err(Stop::Retry) => StepResult::Blocked(Stop::Retry),
            Err(key_is_locked) => {
                // The destination is not to blame for this delay.
                shared.limit.record_progress();
                StepResult::Blocked(key_is_locked)
            }
        }
    }

    /// Continues the iteration in the next shard that can be latched.
    fn walk(&mut self, executor: &mut Executor) -> StepResult {
        let shared = &self.copier.shared;
        if self.walk.is_finished() {
            self.block.flush(&*self.copier, 0);
            return StepResult::Finished;
        }
        if shared.is_full() && !shared.is_aborted() {
            self.block.flush_stubs(&*self.copier);
            return StepResult::Blocked(Stop::Retry);
        }
        match self
            .walk
            .step(executor, |shard| shard.advance_snapshot(STEP_BUCKETS, &mut self.block))
        {
            true => StepResult::Progressed,
            false => StepResult::Blocked(Stop::Retry),
        }
    }
}
