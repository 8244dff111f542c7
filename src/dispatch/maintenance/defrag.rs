//! The scan that defragments the home shards of a worker. `server/defrag.rs` decides
//! when it runs. See `docs/internals/defragmentation.md`.

use std::sync::atomic::Ordering;

use tsubame_base::sys::allocator;
use tsubame_base::sys::defrag::Defrag;
use tsubame_types::codec;

use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, TaskProgress};
use crate::server::WorkerPass;
use crate::server::command::Stop;

/// The number of allocations that are examined under one acquisition of a latch.
const STEP_ALLOCATIONS: usize = 64;
/// The fewest allocations per step with which every type makes progress.
const STEP_ALLOCATIONS_MIN: usize = 8;

impl Executor {
    /// Returns the percentage of this cron tick that defragmentation needs.
    pub(super) fn start_defrag_tick(&mut self) -> u64 {
        let state = &self.server.memory.defrag;
        if self.worker_id == 0 {
            state.tick(&self.server);
        }
        let percent = state.cpu_percent();
        self.worker.cron.defrag =
            if percent > 0 { state.part(self.worker_id) } else { Default::default() };
        percent
    }

    /// Frees the memory that this thread caches, once for each trim.
    pub fn release_caches_if_trimming(&mut self) {
        let trims = self.server.memory.defrag.trims.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.worker.cron.trims, trims) != trims {
            codec::release_thread_caches();
            allocator::flush_thread_cache();
        }
    }

    pub(super) fn run_defrag_slice(&mut self) -> TaskProgress {
        let Some(part) = self.worker.cron.defrag.upgrade() else { return TaskProgress::Done };
        let part = &mut *part.lock();
        if part.shards.is_empty() {
            return TaskProgress::Done;
        }
        let (server, start) = (self.server.clone(), self.ticks());
        let config = &server.config;
        let slice_us = TASK_SLICE_US.min(config.active_defrag_cycle_us.get() as u64);
        let allocations = (config.active_defrag_max_scan_fields.get() as usize)
            .clamp(STEP_ALLOCATIONS_MIN, STEP_ALLOCATIONS);
        let mut defrag = Defrag::new(server.debug.forces_defrag.load(Ordering::Relaxed));
        if part.used_us == 0 {
            allocator::flush_thread_cache();
        }
        let is_blocked = loop {
            defrag.start_step(allocations);
            if !self.run_defrag_step(part, &mut defrag) {
                break true;
            }
            if self.micros(self.ticks().wrapping_sub(start)) >= slice_us {
                break false;
            }
        };
        self.stats.defrag_hits.add(defrag.hits());
        self.stats.defrag_misses.add(defrag.misses());
        (part.hits, part.misses) = (part.hits + defrag.hits(), part.misses + defrag.misses());
        drop(defrag);

        let used_us = self.micros(self.ticks().wrapping_sub(start)).max(1);
        server.diagnostics.record_latency(
            config,
            "active-defrag-cycle",
            used_us / 1000,
            self.now_ms,
        );
        part.used_us += used_us;
        match (part.shards.is_empty(), is_blocked) {
            (true, _) => TaskProgress::Done,
            (false, true) => TaskProgress::Stopped(Stop::Retry),
            (false, false) => TaskProgress::More,
        }
    }

    /// Runs one step in the next remaining shard that is not busy. Returns `false` if there is
    /// none. The shards take turns.
    fn run_defrag_step(&mut self, part: &mut WorkerPass, defrag: &mut Defrag) -> bool {
        let shards = &self.server.engine.store.shards;
        for _ in 0..part.shards.len() {
            let (shard, position) = &mut part.shards[0];
            if !shards.try_lock(&mut self.held, *shard) {
                part.shards.rotate_left(1);
                continue;
            }
            if position.step(shards.data_mut(&mut self.held, *shard), defrag, &self.stats) {
                part.shards.pop_front();
            } else {
                part.shards.rotate_left(1);
            }
            self.release();
            return true;
        }
        false
    }
}
