//! What the connections of a node tell the failure detector, and how it withdraws them from use.
//!
//! Every connection to a data node holds a [`Grant`]. When the node is replaced, its grants are
//! revoked. This module does not know about the topology; see `crate::detector`.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::lifecycle::Latch;
use crate::net::ServerId;

/// The open connections of a node, and the observations that await the failure detector.
#[derive(Debug, Default)]
pub(crate) struct Health {
    grants: Mutex<Vec<Weak<Grant>>>,
    changed: Notify,
    needs_heartbeat: AtomicBool,
    /// Whether the address has led to a primary, or has received a write.
    expects_primary: AtomicBool,
    is_demoted: AtomicBool,
    standing: AtomicU8,
}

/// What a cluster node says about its own slots.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Standing {
    Serving,
    /// The cluster is down, or the node is cut off from it.
    Down,
    /// The node knows no owner, as after `CLUSTER RESET`.
    Removed,
}

/// The permission to use one connection.
#[derive(Debug)]
pub(crate) struct Grant {
    pub(crate) usage: Usage,
    pub(crate) server: ServerId,
    pub(crate) created_at: Instant,
    /// Whether a dedicated connection awaits the reply to a command that does not block.
    is_busy: AtomicBool,
    revoked: Latch,
    /// When the commands in flight are abandoned. Set before `revoked`.
    expires_at: OnceLock<Instant>,
}

/// What a connection is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    Shared,
    /// A shared connection that also receives the invalidations of the cache.
    Tracking,
    Dedicated,
    Subscription,
}

impl Usage {
    pub(crate) fn is_exclusive(self) -> bool {
        matches!(self, Self::Dedicated | Self::Subscription)
    }
}

impl Health {
    /// Registers a new connection.
    pub(super) fn grant(&self, usage: Usage, server: ServerId) -> Arc<Grant> {
        let (is_busy, revoked, expires_at) = Default::default();
        let created_at = Instant::now();
        let grant = Arc::new(Grant { usage, server, created_at, is_busy, revoked, expires_at });
        let mut grants = self.grants.lock();
        grants.retain(|grant| grant.strong_count() > 0);
        grants.push(Arc::downgrade(&grant));
        self.wake();
        grant
    }

    /// Revokes the selected grants. Their commands in flight get `grace` to finish.
    pub(super) fn revoke(&self, grace: Duration, is_selected: impl Fn(&Grant) -> bool) {
        let grants = self.grants.lock();
        for grant in grants.iter().filter_map(Weak::upgrade).filter(|grant| is_selected(grant)) {
            grant.expires_at.get_or_init(|| Instant::now() + grace);
            grant.revoked.set();
        }
    }

    /// Returns `true` if there is a connection on which silence is normal, so that only a heartbeat
    /// can reveal a failure.
    pub(crate) fn has_listeners(&self) -> bool {
        self.has_grant(|it| it.usage != Usage::Shared)
    }

    /// Returns `true` if there is a dedicated connection or a subscription.
    pub(crate) fn is_held(&self) -> bool {
        self.has_grant(|it| it.usage.is_exclusive())
    }

    pub(crate) fn has_grant(&self, is_selected: impl Fn(&Grant) -> bool) -> bool {
        self.grants.lock().iter().filter_map(Weak::upgrade).any(|it| is_selected(&it))
    }

    /// Makes the failure detector examine the node.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Requests one heartbeat, after an event that the shared connection would not reveal.
    pub(crate) fn request_heartbeat(&self) {
        if !self.needs_heartbeat() {
            self.needs_heartbeat.store(true, Ordering::Release);
            self.wake();
        }
    }

    pub(crate) fn needs_heartbeat(&self) -> bool {
        self.needs_heartbeat.load(Ordering::Acquire)
    }

    pub(crate) fn clear_heartbeat_request(&self) {
        self.needs_heartbeat.store(false, Ordering::Release);
    }

    pub(crate) fn expect_primary(&self) {
        self.expects_primary.store(true, Ordering::Release);
    }

    pub(crate) fn expects_primary(&self) -> bool {
        self.expects_primary.load(Ordering::Acquire)
    }

    /// Records the role that a standalone server reported.
    pub(crate) fn report_role(&self, is_replica: bool) {
        if !is_replica {
            self.expect_primary();
        } else if self.expects_primary() {
            self.report_demotion();
        }
    }

    /// Records that a connection leads to a replica, although the client needs a primary.
    pub(crate) fn report_demotion(&self) {
        self.expect_primary();
        self.is_demoted.store(true, Ordering::Release);
        self.wake();
    }

    pub(crate) fn take_demotion(&self) -> bool {
        self.is_demoted.swap(false, Ordering::AcqRel)
    }

    /// Returns `true` if the standing has changed.
    pub(crate) fn set_standing(&self, standing: Standing) -> bool {
        self.standing.swap(standing as u8, Ordering::AcqRel) != standing as u8
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.standing.load(Ordering::Acquire) == Standing::Serving as u8
    }
}

impl Grant {
    pub(super) fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Ordering::Release);
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Acquire)
    }

    /// Returns `true` if the connection must not be used for new work.
    pub(crate) fn is_revoked(&self) -> bool {
        self.expires_at.get().is_some()
    }

    pub(crate) async fn revoked(&self) {
        self.revoked.wait().await;
    }

    /// Returns `true` if the commands in flight must be abandoned.
    pub(super) fn is_expired(&self) -> bool {
        self.expires_at.get().is_some_and(|at| *at <= Instant::now())
    }

    pub(super) async fn expired(&self) {
        self.revoked().await;
        if let Some(at) = self.expires_at.get().filter(|_| !self.is_expired()) {
            sleep_until(*at).await;
        }
    }
}
