//! Deletes the keys of slots that this node has lost.

use tsubame_cluster::SlotSet;

use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, Task, TaskProgress, on_worker};
use crate::server::command::Stop;
use crate::server::{PausePurpose, Server};
use crate::session::Message;

/// Returns a task that deletes the keys of lost slots. They are already hidden, so it runs in the
/// background and clients have priority.
fn drop_slots_task(mut slots: SlotSet) -> Task {
    let mut cursor = 0;
    Task::background(move |executor| {
        let (server, start) = (executor.server.clone(), executor.ticks());
        if !can_log_slot_drops(executor) {
            return TaskProgress::Stopped(Stop::Retry);
        }
        let is_slice_over = |executor: &Executor| {
            executor.micros(executor.ticks().wrapping_sub(start)) >= TASK_SLICE_US
        };
        let mut last_stop = Stop::Retry;
        for slot in slots.clone().iter() {
            let shard = server.engine.store.shards.of_slot(slot);
            while slots.contains(slot)
                && server.engine.store.shards.try_lock(&mut executor.held, shard)
            {
                let result = executor.drop_lost_slot_step(slot, &mut cursor);
                executor.commit();
                match result {
                    Ok(true) => _ = slots.remove(slot),
                    Ok(false) => {}
                    Err(stop) => {
                        last_stop = stop;
                        break;
                    }
                }
                if is_slice_over(executor) {
                    return TaskProgress::More;
                }
            }
        }
        if slots.is_empty() { TaskProgress::Done } else { TaskProgress::Stopped(last_stop) }
    })
}

impl Executor {
    /// Deletes some keys of a lost slot, whose shard must be latched. Returns `true` if nothing is
    /// left to do, and fails while a transaction owns some of them. A replica deletes
    /// nothing: only its primary's stream changes its data.
    fn drop_lost_slot_step(&mut self, slot: u16, cursor: &mut u64) -> Result<bool, Stop> {
        let server = self.server.clone();
        // The slot is no longer pending deletion if it was already emptied for a new import.
        if !server.engine.store.pending_deletion.contains(slot) || server.replication.is_replica() {
            return Ok(true);
        }
        self.check_slot_access(slot)?;
        if self.keyspace(0).shrink_slot(slot, cursor) {
            return Ok(false);
        }
        self.keyspace(0).drop_slot(slot);
        // The slot stays hidden until the key totals no longer include it.
        self.log_changes();
        std::sync::atomic::fence(std::sync::atomic::Ordering::Release);
        server.engine.store.pending_deletion.remove(slot);
        Ok(true)
    }
}

/// Starts deleting the keys of slots that this node has lost.
pub fn drop_slots(server: &Server, slots: &SlotSet) {
    if slots.is_empty() {
        return;
    }
    let (shards, worker_count) = (&server.engine.store.shards, server.workers.active_count());
    for worker in 0..worker_count {
        let part = slots.iter().filter(|slot| shards.of_slot(*slot) % worker_count == worker);
        server.post(worker, Message::from(drop_slots_task(part.collect())));
    }
}

/// Makes a new primary log again the drops of slots that it has replayed. Its predecessor may have
/// stopped before it had deleted all their keys.
pub fn repeat_slot_drops(server: &Server) {
    if !server.engine.store.replayed_drops.has_any() {
        return;
    }
    on_worker(server, |executor| {
        let server = executor.server.clone();
        if !can_log_slot_drops(executor) {
            return Err(Stop::Retry);
        }
        executor.with_barrier(|executor| {
            let slots = &server.engine.store.replayed_drops;
            for slot in slots.iter().filter(|_| !server.replication.is_replica()) {
                slots.remove(slot);
                executor.keyspace(0).propagate_empty_slot(slot);
                executor.effects.log.end_transaction();
            }
        })
    });
}

/// Returns `false` while loading, when the log is not enabled yet, and while replicas are catching
/// up for a failover or shutdown, when it must not grow.
fn can_log_slot_drops(executor: &Executor) -> bool {
    let (server, handovers) = (&executor.server, [PausePurpose::Failover, PausePurpose::Shutdown]);
    !server.status.is_replaying()
        && !handovers.iter().any(|reason| server.pause.is_active_for(*reason, executor.now_ms))
}
