//! `/health` and `/ready`, for whoever starts, watches and replaces servers. They need no login and ask no other node.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;

use super::Admin;
use crate::persistence::Obstacle;
use crate::replication::{LinkState, PromotionBlocker};

/// A loop that does nothing for so long in the middle of its work hangs.
const STUCK_MS: u64 = 10_000;

type Answer = (StatusCode, &'static str);

const fn no(why: &'static str) -> Answer {
    (StatusCode::SERVICE_UNAVAILABLE, why)
}

/// Whether the process does its work: a server that loads, or runs a long command, is healthy.
pub(super) async fn health(State(admin): State<Arc<Admin>>) -> Answer {
    match admin.pulse.has_stopped(&admin.server, STUCK_MS) {
        true => no("an event loop hangs\n"),
        false => (StatusCode::OK, "ok\n"),
    }
}

/// Whether clients can be sent here: the data are loaded and, on a replica, have all come from the primary. A replica that
/// has lost its primary stays ready, since it is the one that takes over; but not if it refuses its readers meanwhile.
pub(super) async fn ready(State(admin): State<Arc<Admin>>) -> Answer {
    let server = &admin.server;
    if server.is_stopping() || server.shutdown.deadline_ms().is_some() {
        return no("shutting down\n");
    }
    if server.persistence.refuses(Obstacle::Loading) {
        return no("loading\n");
    }
    match server.promotion_blocker() {
        Some(PromotionBlocker::IncompleteSync) => return no("synchronizing\n"),
        Some(PromotionBlocker::Halted) => return no("replication has stopped at a command\n"),
        Some(PromotionBlocker::AofError) => return no("the append-only file cannot be written\n"),
        None => {}
    }
    match server.replication.primary() {
        Some(primary) if matches!(primary.link, LinkState::Sync { .. }) => no("synchronizing\n"),
        Some(primary) if !primary.was_in_sync => no("not in sync with the primary yet\n"),
        _ if server.is_stale() => no("the primary is lost, and stale data are not served\n"),
        _ => (StatusCode::OK, "ready\n"),
    }
}
