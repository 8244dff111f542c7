//! Changes the role of the server, and starts and ends its replication history. See
//! `docs/internals/roles.md`.
//!
//! A function that takes `log` must be called with all shards held. `log` is the pending log record
//! of the calling executor.

use std::sync::atomic::Ordering;

use tsubame_base::shard::WakeSet;
use tsubame_cluster::role::{Effect, Role, transition};
use tsubame_storage::oplog::PendingWrites;

use crate::dispatch::{drop_slots, repeat_slot_drops};
use crate::persistence::Persistence;
use crate::persistence::aof::rewrite::{require_rewrite, rewrite_after_promotion};
use crate::server::Server;
use crate::server::replication::ReplId;
use crate::session::Message;

/// Gives the server the role `new`. Nothing else changes its role.
pub fn request_role(server: &Server, log: &mut PendingWrites, new: Role) {
    for effect in transition(&server.replication.role(), &new) {
        match effect {
            Effect::EndTerm { stays_primary } => server.end_term(stays_primary),
            Effect::Follow { is_same_node } => server.follow(new.clone(), is_same_node),
            Effect::ReleaseClients => release_clients(server, log),
            Effect::Promote { term } => promote(server, log, term),
            Effect::ClaimSlots => claim_slots(server, log, new.term()),
            Effect::StartTerm(term) => start_term(server, log, term),
        }
    }
}

/// Unblocks the clients that only a primary can serve.
pub(super) fn unblock_clients_after_demotion(server: &Server) {
    server.post_to(WakeSet::ALL, || Message::Demoted);
}

fn release_clients(server: &Server, log: &mut PendingWrites) {
    server.end_replica_wait();
    server.update_log_state(log);
    // During a failover the target is not a primary yet, and would redirect the clients back
    // here.
    if !server.replication.is_handing_over() {
        unblock_clients_after_demotion(server);
    }
}

fn promote(server: &Server, log: &mut PendingWrites, term: Option<u64>) {
    if let Some(reason) = server.promotion_blocker() {
        tracing::warn!("Becoming a primary by request although {reason}");
    }
    let has_diverged = server.replication.halt().is_some_and(|halt| halt.has_diverged);
    super::data_guard::record_promotion(server);
    server.promote(term);
    if server.status.has_used_replay_time.swap(false, Ordering::Relaxed) {
        // The other replicas have used their own clocks, so they need a full synchronization.
        server.replication.forget_previous_history();
    }
    server.interrupt_undeclared_feeds();
    rewrite_after_promotion(server, has_diverged);
    record_repl_id_in_aof(server);
    server.update_log_state(log);
}

fn claim_slots(server: &Server, log: &mut PendingWrites, term: Option<u64>) {
    let Some(cluster) = server.cluster() else { return };
    let claimed = cluster.with_deferred_save(|cluster, now| {
        // `PSYNC FAILOVER` promotes a server without the consent of the cluster.
        cluster.role(term).filter(|role| !role.is_replica())?;
        let is_elected = cluster.is_elected();
        cluster.on_promoted(now);
        Some(is_elected)
    });
    let Some(is_elected) = claimed else { return };
    server.update_awaited_replicas();
    for import in server.slot_migrations.active_imports().iter().filter(|_| is_elected) {
        let slots = import.slots().collect();
        cluster.with_deferred_save(|cluster, _| cluster.claim_imported_slots(&slots));
    }
    for unfinished in server.slot_migrations.finish_orphaned_imports(log, &cluster.map()) {
        cluster.add_pending_deletions(&unfinished);
    }
    drop_slots(server, &cluster.inherited_pending_deletions());
    repeat_slot_drops(server);
    server.hide_importing_slots();
}

fn start_term(server: &Server, log: &mut PendingWrites, term: u64) {
    start_backlog(server, log);
    if server.replication.branch_for_term(server.engine.oplog.end(), term) {
        record_repl_id_in_aof(server);
    }
    server.set_term(Some(term));
    log.set_tracks_keys(true);
    // After a restart, an offset of 0 then always means that the files are missing.
    log.push(0, [&b"PING"[..]].into_iter());
    server.update_log_state(log);
}

/// Notes that the primary is Redis or Valkey, which report no changes to the feeds.
pub(super) fn interrupt_feeds(server: &Server) {
    if !server.engine.store.outboxes.interrupt(|_| true) {
        return;
    }
    // The replicas of this server cannot tell from the log, but they can from a snapshot.
    server.replication.forget_previous_history();
    // Nor can a load, if the AOF marks all commands as written by Tsubame.
    if server.status.has_diverging_writes.load(Ordering::Relaxed) {
        require_rewrite(server);
    }
}

/// Starts logging writes for replicas. Returns the replication ID, the log offset and the
/// database that is selected at that offset.
pub fn start_backlog(server: &Server, log: &mut PendingWrites) -> (ReplId, u64, u16) {
    let id = server.replication.history().id;
    let was_known = server.replication.keeps_backlog();
    if server.replication.is_replica() {
        // A replica forwards its primary's stream, which continues in the database that the
        // primary has selected.
        return (id, server.engine.oplog.end(), server.replication.selected_db());
    }
    server.replication.set_keeps_backlog(true);
    server.update_log_state(log);
    if !was_known {
        let has_data = server.total(|stats| stats.dirty.get()) > 0
            || Persistence::of(server).loading.last().keys > 0;
        if server.cluster().is_some() && has_data {
            // Writes before the first replica may not have advanced the offset. After a restart
            // of this node, the replica must still see that it has more data.
            log.push(0, [&b"PING"[..]].into_iter());
            server.update_log_state(log);
        }
        record_repl_id_in_aof(server);
    }
    (id, server.engine.oplog.force_select(), 0)
}

/// Frees the backlog after a period without replicas. A later replica would have missed writes,
/// so this also starts a new replication history.
pub(super) fn free_backlog(server: &Server, log: &mut PendingWrites) {
    server.replication.set_keeps_backlog(false);
    forget_unused_history(server, log);
}

/// Starts or stops keeping the replication history for a continuous backup.
pub fn set_backed_up(server: &Server, log: &mut PendingWrites, is_backed_up: bool) {
    let was_known = server.known_repl_id().is_some();
    server.replication.is_backed_up.store(is_backed_up, Ordering::Relaxed);
    if was_known {
        return forget_unused_history(server, log);
    }
    server.update_log_state(log);
    if is_backed_up {
        record_repl_id_in_aof(server);
    }
}

/// Starts a new history if later writes may not advance the offset.
fn forget_unused_history(server: &Server, log: &mut PendingWrites) {
    if server.known_repl_id().is_none() {
        server.replication.reset_history();
        record_repl_id_in_aof(server);
    }
    server.update_log_state(log);
}

/// Records the current replication ID in the AOF, as of the end of the log.
pub fn record_repl_id_in_aof(server: &Server) {
    Persistence::of(server)
        .aof
        .record_repl_id(server.engine.oplog.end(), server.replication.history().id);
}

/// Returns `true` if this replica should take over instead of doing a full sync. That is the
/// case if its primary, at `offset`, has restarted with less data than this node has.
pub(super) fn should_replace_restarted_primary(server: &Server, offset: u64) -> bool {
    let Some(cluster) = server.cluster() else { return false };
    let replication = &server.replication;
    let last_change =
        replication.data_age_ms().map(|_| replication.last_write_offset(server.engine.oplog.end()));
    cluster.with_deferred_save(|cluster, now| cluster.is_ahead_of_primary(now, offset, last_change))
}
