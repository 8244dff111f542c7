//! Long tasks: transactions without a connection, for work that has to wait for tiered storage.
//!
//! The creator locks the keys under the latches that it holds, so no command can come between it
//! and the task. The scheduler then runs the task on a fiber, with an executor of its own.

use tsubame_storage::keyspace::{Event, LockSet, Promotion};

use crate::dispatch::executor::Executor;
use crate::session::Message;

/// A transaction that owns its keys and has not started yet. It has no undo log.
pub struct LongTask {
    locks: LockSet,
    /// The Unix time at which the keys were locked. They do not expire until the task ends.
    now_ms: u64,
    promotion: Promotion,
    events: Vec<Event>,
    body: Box<dyn FnOnce(&mut Executor) + Send>,
}

impl Executor {
    /// Passes the keys that this executor has just locked to a new task on the same worker.
    ///
    /// `body` starts as a long transaction, with the shards of these keys latched. The task then
    /// unlocks the keys and commits, and publishes `events` before its own.
    pub(in crate::dispatch) fn spawn_long_task(
        &mut self,
        events: Vec<Event>,
        body: impl FnOnce(&mut Executor) + Send + 'static,
    ) {
        let task = LongTask {
            locks: std::mem::take(&mut self.effects.locks),
            now_ms: self.now_ms,
            promotion: self.effects.cold_values.promotion,
            events,
            body: Box::new(body),
        };
        self.server.post(self.worker_id, Message::LongTask(Box::new(task)));
    }
}

impl LongTask {
    /// Runs the task. `executor` must be new, and on a fiber that counts as suspended.
    pub fn run(self, executor: &mut Executor) {
        (executor.effects.locks, executor.now_ms) = (self.locks, self.now_ms);
        executor.effects.cold_values.promotion = self.promotion;
        executor.effects.events = self.events;
        executor.transaction.continue_as_long();
        executor.relatch_owned_keys();
        executor.refresh_log_state();
        // A reply of the task may reveal a write of its creator.
        executor.claim_logged_writes();
        executor.run_section(|executor| {
            (self.body)(executor);
            // Its creator may have published the counts of the first part of a transaction.
            executor.store().totals.publish();
            executor.unlock_owned_keys(false);
        });
        executor.flush_acl_log();
    }
}
