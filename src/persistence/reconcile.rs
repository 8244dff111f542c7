//! Reconciles the slots of a cluster node with the keys that it has loaded.

use std::sync::Arc;

use tsubame_cluster::SLOTS;

use crate::dispatch::{Executor, drop_slots, on_worker, repeat_slot_drops};
use crate::server::Server;

/// After loading, reconciles slot ownership with the loaded keys on a worker, and then calls
/// `on_done`.
pub fn reconcile_slots(server: &Server, on_done: impl FnOnce(&Arc<Server>) + Send + 'static) {
    let mut on_done = Some(on_done);
    on_worker(server, move |executor| {
        if executor.server.is_cluster() {
            executor.with_barrier(reconcile_slots_with_keys)?;
        }
        if let Some(on_done) = on_done.take() {
            on_done(&executor.server);
        }
        Ok(())
    });
}

/// Reconciles slot ownership with the existing keys, and drops the keys of foreign slots. All
/// shards must be held.
pub fn reconcile_slots_with_keys(executor: &mut Executor) {
    let server = executor.server.clone();
    let Some(cluster) = server.sharding() else { return };
    if !server.replication.is_replica() {
        // The keys of a failed import belong to foreign slots, and are dropped below.
        server.slot_migrations.finish_orphaned_imports(&mut executor.effects.log, cluster);
        server.hide_importing_slots();
    }
    let store = &server.engine.store;
    let is_populated = |slot: &u16| {
        let data = store.shards.data(&executor.held, store.shards.of_slot(*slot));
        data.dbs().values().any(|db| db.slot_len(*slot) > 0)
    };
    let populated: Vec<u16> = (0..SLOTS).filter(is_populated).collect();
    let term = server.replication.role().term();
    let foreign =
        cluster.with_deferred_save(|cluster, _| cluster.verify_slots_with_data(populated, term));
    cluster.add_pending_deletions(&foreign);
    drop_slots(&server, &foreign);
    repeat_slot_drops(&server);
}
