//! Reads the cold values of expired keys for change feeds, and then deletes those keys.
//!
//! Each worker has at most one batch under way. No latch or lock is held during its reads, and other
//! keys continue to expire.

use tsubame_base::sys::monotonic_ms;
use tsubame_storage::keyspace::{ColdExpiries, Key};

use super::cold_values::read_requested;
use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, Task, TaskProgress};
use crate::dispatch::transaction::offload::{Pool, spawn_on_pool};
use crate::memory_policy::{demotion_limit_bytes, demotion_target_bytes};
use crate::server::command::Stop;
use crate::server::tiering::Tiering;

/// A batch waits this long for demotion at most, so that writers cannot stop expiry.
const WAIT_MS_MAX: u64 = 1000;

/// Starts to read the batch that active expiry has collected, if there is one.
pub(in crate::dispatch) fn expire_cold_keys(executor: &mut Executor, mut batch: ColdExpiries) {
    if batch.keys.is_empty() {
        return;
    }
    executor.worker.cron.expiry.is_reading = true;
    let (worker, has_more) = (executor.worker_id, batch.is_full());
    spawn_on_pool(&executor.server, Pool::Offload, move |server| {
        read_requested(server, &mut batch.fetches);
        let deadline_ms = monotonic_ms() + WAIT_MS_MAX;
        let task = Task::background(move |executor| {
            if monotonic_ms() < deadline_ms && must_wait_for_demotion(executor) {
                return TaskProgress::Stopped(Stop::Retry);
            }
            let progress = delete_some(executor, &mut batch);
            if progress == TaskProgress::Done {
                executor.worker.cron.expiry.is_reading = false;
                // One batch for each cron tick would not keep up with the writers.
                if has_more {
                    executor.restart_expiry();
                }
            }
            progress
        });
        server.post(worker, task.into());
    });
}

fn delete_some(executor: &mut Executor, batch: &mut ColdExpiries) -> TaskProgress {
    let start = executor.ticks();
    while executor.may_expire_actively()
        && let Some((db, name)) = batch.keys.last()
    {
        let key = Key::new(name);
        if executor.micros(executor.ticks().wrapping_sub(start)) >= TASK_SLICE_US {
            return TaskProgress::More;
        } else if executor.store().outboxes.has_backpressure() || !executor.spin_latch(key.slot) {
            return TaskProgress::Stopped(Stop::Retry);
        }
        executor.keyspace(*db).expire_cold_key(&key, &mut batch.fetches);
        executor.commit();
        batch.keys.pop();
    }
    TaskProgress::Done
}

/// Demotes values and returns `true` if demotion is behind. A batch moves values from the device to a
/// stream in memory, so it waits before the writes of clients would have to.
fn must_wait_for_demotion(executor: &mut Executor) -> bool {
    let (server, max) = (&executor.server, executor.server.config.maxmemory.get());
    let is_behind = |tiering: &Tiering| {
        let used_bytes = server.memory_above(0);
        used_bytes > demotion_target_bytes(max).midpoint(demotion_limit_bytes(max))
            && !tiering.is_exhausted(used_bytes)
    };
    let must_wait = max > 0 && server.tiering.as_ref().is_some_and(is_behind);
    if must_wait {
        executor.evict_if_needed();
    }
    must_wait
}
