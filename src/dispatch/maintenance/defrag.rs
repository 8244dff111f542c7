//! The scan that defragments the shards. `server/defrag.rs` decides
//! when it runs. See `docs/internals/defragmentation.md`.

use std::sync::atomic::Ordering;

use tsubame_base::sys::allocator;
use tsubame_base::sys::defrag::Defrag;
use tsubame_types::codec;

use super::scans::PassStep;
use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, Task, TaskProgress};
use crate::server::NextPass;

/// The number of allocations that are examined under one acquisition of a latch.
const STEP_ALLOCATIONS: usize = 64;
/// The fewest allocations per step with which every type makes progress.
const STEP_ALLOCATIONS_MIN: usize = 8;

impl Executor {
    /// Returns the percentage of this cron tick that defragmentation needs.
    pub(super) fn start_defrag_tick(&mut self) -> u64 {
        self.server.memory.defrag.cpu_percent()
    }

    /// Frees the memory that this thread caches, once for each trim. Worker 0 also makes the parked
    /// workers do that.
    pub fn release_caches_if_trimming(&mut self) {
        let trims = self.server.memory.defrag.trims.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.worker.cron.trims, trims) == trims {
            return;
        }
        if self.worker_id == 0 {
            for worker in self.server.workers.active_count()..self.server.worker_count() {
                let task = Task::new(|parked| {
                    parked.release_caches_if_trimming();
                    Ok(())
                });
                self.server.post(worker, task.into());
            }
        }
        codec::release_thread_caches();
        allocator::flush_thread_cache();
    }

    pub(super) fn run_defrag_slice(&mut self, _left_us: u64) -> TaskProgress {
        let (server, start) = (self.server.clone(), self.ticks());
        let config = &server.config;
        let slice_us = TASK_SLICE_US.min(config.active_defrag_cycle_us.get() as u64);
        let allocations = (config.active_defrag_max_scan_fields.get() as usize)
            .clamp(STEP_ALLOCATIONS_MIN, STEP_ALLOCATIONS);
        let mut defrag = Defrag::new(server.debug.forces_defrag.load(Ordering::Relaxed));
        let (state, shards) = (&server.memory.defrag, &server.engine.store.shards);
        let passes = state.passes.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.worker.cron.defrag_passes, passes) != passes {
            allocator::flush_thread_cache();
        }
        let progress =
            self.run_passes(&server.maintenance.defrag, slice_us, |this, shard, position| {
                if !shards.try_lock(&mut this.held, shard) {
                    return PassStep::Busy;
                }
                let (hits, misses) = (defrag.hits(), defrag.misses());
                defrag.start_step(allocations);
                let data = shards.data_mut(&mut this.held, shard);
                let has_ended = position.step(data, &mut defrag, &this.stats);
                this.release();
                // The counts must be complete when the pass ends.
                this.stats.defrag_hits.add(defrag.hits() - hits);
                this.stats.defrag_misses.add(defrag.misses() - misses);
                if has_ended { PassStep::Ended(NextPass::OnRequest) } else { PassStep::More }
            });
        drop(defrag);

        let used_us = self.micros(self.ticks().wrapping_sub(start)).max(1);
        server.diagnostics.record_latency(
            config,
            "active-defrag-cycle",
            used_us / 1000,
            self.now_ms,
        );
        state.used_us.fetch_add(used_us, Ordering::Relaxed);
        progress
    }
}
