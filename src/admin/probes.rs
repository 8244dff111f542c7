//! The liveness and readiness probes, `/health` and `/ready`. They need no authentication and
//! contact no other node.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use tsubame_consensus::Admission;

use super::AdminServer;
use crate::node::shutdown::Shutdown;
use crate::server::RejectReason;
use crate::server::replication::{LinkState, PromotionBlocker};

/// A busy worker that makes no progress for this long is considered stalled.
const STALL_TIMEOUT_MS: u64 = 10_000;

type ProbeResponse = (StatusCode, &'static str);

const fn unavailable(reason: &'static str) -> ProbeResponse {
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// Liveness: fails only if a worker is stalled. A server that is loading or running a long command
/// is healthy.
pub(super) async fn health(State(admin): State<Arc<AdminServer>>) -> ProbeResponse {
    match admin.watchdog.is_stalled(&admin.server, STALL_TIMEOUT_MS) {
        true => unavailable("a worker is stalled\n"),
        false => (StatusCode::OK, "ok\n"),
    }
}

/// Succeeds only on a primary that can serve now. With strong consistency, it never succeeds on two
/// nodes of a shard at once.
pub(super) async fn primary(State(admin): State<Arc<AdminServer>>) -> ProbeResponse {
    let server = &admin.server;
    match () {
        () if server.replication.is_replica() => unavailable("not the primary\n"),
        () if server.status.is_rejecting(RejectReason::Loading) => unavailable("loading\n"),
        () if server.data_admission() != Admission::Run => unavailable("has no lease\n"),
        () => (StatusCode::OK, "primary\n"),
    }
}

/// Readiness: succeeds if the dataset is loaded and, on a replica, the first sync is complete. A
/// replica that has lost its primary stays ready, because it may be promoted, unless it refuses to
/// serve stale data.
///
/// A cluster node must also have joined a cluster, which means that it knows the owner of a slot.
/// It can then serve or redirect clients, even without slots of its own. A node that has returned
/// empty under the name of another must first copy that node's shard. The state of other nodes is
/// ignored: one failed shard would otherwise make all nodes unready and block their restart.
pub(super) async fn ready(State(admin): State<Arc<AdminServer>>) -> ProbeResponse {
    let server = &admin.server;
    if server.is_stopping() || Shutdown::of(server).deadline_ms().is_some() {
        return unavailable("shutting down\n");
    }
    if server.status.is_rejecting(RejectReason::Loading) {
        return unavailable("loading\n");
    }
    if server.cluster().is_some_and(|cluster| !cluster.map().has_assigned_slots()) {
        return unavailable("has not joined a cluster\n");
    }
    if server.sharding().is_some_and(|it| it.read(|cluster| cluster.may_replace_node())) {
        return unavailable("may replace a failed node, and has not copied its shard\n");
    }
    match server.promotion_blocker() {
        Some(PromotionBlocker::IncompleteSync) => return unavailable("synchronizing\n"),
        Some(PromotionBlocker::Halted) => {
            return unavailable("replication has stopped at a command\n");
        }
        Some(PromotionBlocker::AofError) => {
            return unavailable("the append-only file cannot be written\n");
        }
        None => {}
    }
    if server.search.is_rebuilding() {
        return unavailable("building search indexes\n");
    }
    // A rolling restart must not stop the next node before this one counts as a copy again.
    let consensus = server.consensus().filter(|it| it.is_strong() || server.is_group());
    if let Some(Err(reason)) = consensus.map(|it| it.check_ready()) {
        return unavailable(reason);
    }
    match server.replication.primary() {
        Some(primary) if matches!(primary.link.state, LinkState::Sync { .. }) => {
            unavailable("synchronizing\n")
        }
        Some(primary) if !primary.link.was_in_sync && consensus.is_none() => {
            unavailable("not in sync with the primary yet\n")
        }
        _ if server.is_stale() => {
            unavailable("the link to the primary is down and stale data is not served\n")
        }
        _ => (StatusCode::OK, "ready\n"),
    }
}
