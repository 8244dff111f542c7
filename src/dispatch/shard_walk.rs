//! Visits shards in the background, for snapshots and `KEYS`.

use tsubame_storage::keyspace::ShardData;

use super::executor::Executor;

/// Maximum time for which background work keeps a shard latched, in microseconds.
pub const LATCH_HOLD_US: u64 = 25;

/// The shards that one worker has not finished. They are latched briefly, round-robin.
pub struct ShardWalk {
    shards: Vec<usize>,
    next: usize,
}

impl ShardWalk {
    pub fn new(shards: Vec<usize>) -> Self {
        Self { shards, next: 0 }
    }

    pub fn is_finished(&self) -> bool {
        self.shards.is_empty()
    }

    /// Latches the next free shard and repeats `advance` for up to [`LATCH_HOLD_US`]. `advance`
    /// returns `true` when the shard is finished. Returns `false` if no shard could be latched.
    pub fn step(
        &mut self,
        executor: &mut Executor,
        mut advance: impl FnMut(&mut ShardData) -> bool,
    ) -> bool {
        let server = executor.server.clone();
        let store = &server.engine.store.shards;
        for _ in 0..self.shards.len() {
            self.next %= self.shards.len();
            let shard = self.shards[self.next];
            if !store.try_lock(&mut executor.held, shard) {
                self.next += 1;
                continue;
            }
            let latched_at = executor.ticks();
            loop {
                if advance(store.data_mut(&mut executor.held, shard)) {
                    self.shards.swap_remove(self.next);
                    break;
                }
                if executor.micros(executor.ticks().wrapping_sub(latched_at)) >= LATCH_HOLD_US {
                    self.next += 1;
                    break;
                }
            }
            executor.release();
            return true;
        }
        false
    }
}
