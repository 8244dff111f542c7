//! Reads the cold values of expired keys for change feeds, and then deletes those keys.
//!
//! Each worker has at most one batch under way. No latch or lock is held during its reads, and other
//! keys continue to expire.

use tsubame_storage::keyspace::{ColdExpiries, Key};

use super::cold_values::read_requested;
use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, Task, TaskProgress};
use crate::dispatch::transaction::offload::{Pool, spawn_on_pool};
use crate::server::command::Stop;

/// Starts to read the batch that an expiry cycle has collected, if there is one.
pub(in crate::dispatch) fn expire_cold_keys(executor: &mut Executor, mut batch: ColdExpiries) {
    if batch.keys.is_empty() {
        return;
    }
    executor.cron.has_cold_expiries = true;
    let (worker, has_more) = (executor.worker_id, batch.is_full());
    spawn_on_pool(&executor.server, Pool::Offload, move |server| {
        read_requested(server, &mut batch.fetches);
        let task = Task::background(move |executor| {
            let progress = delete_some(executor, &mut batch);
            if progress == TaskProgress::Done {
                executor.cron.has_cold_expiries = false;
                // One batch for each cron tick would not keep up with the writers.
                if has_more {
                    executor.leave_batch();
                    executor.active_expire_cycle();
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
