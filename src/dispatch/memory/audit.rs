//! Runs an [`Audit`] of the text that compressed values share: for a snapshot, and periodically to
//! retire dictionaries. See `docs/internals/compact-entries.md`.

use std::sync::Arc;
use std::thread;

use tokio::sync::oneshot;
use tsubame_storage::keyspace::{Audit, AuditScan};

use crate::dispatch::{ShardWalk, TASK_SLICE_US, Task, TaskProgress, Ticket};
use crate::server::Server;
use crate::server::command::Stop;

/// Runs a scan on a worker, until it ends or `is_cut_short` returns `true`. Blocks the calling
/// thread. Returns the scan and the worker's milliseconds, or `None` during shutdown.
pub fn run_audit(
    server: &Server,
    scan: AuditScan,
    is_cut_short: impl Fn(&AuditScan) -> bool + Send + 'static,
) -> Option<(AuditScan, u64)> {
    let (sender, receiver) = oneshot::channel();
    let (mut state, mut work_us) = (Some((scan, sender)), 0);
    let task = Task::background(move |executor| {
        let (server, started) = (executor.server.clone(), executor.ticks());
        let (store, (scan, _)) = (&server.engine.store, state.as_mut().expect("it has not ended"));
        while let Some(shard) = scan.next_shard(store).filter(|_| !is_cut_short(scan)) {
            if !ShardWalk::new(vec![shard]).step(executor, |shard| scan.advance(store, shard)) {
                return TaskProgress::Stopped(Stop::Retry);
            }
            let slice_us = executor.micros(executor.ticks().wrapping_sub(started));
            if slice_us >= TASK_SLICE_US {
                work_us += slice_us;
                return TaskProgress::More;
            }
        }
        let (scan, sender) = state.take().expect("it has not ended");
        // The receiver is gone during shutdown.
        _ = sender.send((scan, work_us / 1000));
        TaskProgress::Done
    });
    server.post(0, task.into());
    Ticket::from(receiver).wait(server)
}

/// Starts a thread that retires the dictionaries with text of deleted values, if that is due.
pub(super) fn start_due_audit(server: &Arc<Server>) {
    let store = &server.engine.store;
    // Expiry and eviction do not count as changes.
    let version = || server.total(|worker| worker.dirty.get()) ^ (store.key_count() << 32);
    let Some(audit) = store.compaction.dictionaries.start_audit(version) else { return };
    let owned = server.clone();
    let thread = thread::Builder::new().name("dictionary".into());
    if thread.spawn(move || retire_dictionaries(&owned, audit)).is_err() {
        store.compaction.dictionaries.finish_audit(None, 0);
    }
}

fn retire_dictionaries(server: &Server, audit: Audit) {
    if let Some((scan, work_ms)) = run_audit(server, AuditScan::new(audit, None), |_| false) {
        let audit = (!scan.has_missed_load).then_some(scan.audit);
        server.engine.store.compaction.dictionaries.finish_audit(audit, work_ms);
    }
}
