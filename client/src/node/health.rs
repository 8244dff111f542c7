//! What the connections of a node tell the failure detector, and how it withdraws them from use.
//!
//! Every connection to a data node holds a [`Lease`]. When the node is replaced, its leases are
//! revoked. This module does not know about the topology; see `crate::detector`.

use std::sync::atomic::{AtomicBool, Ordering};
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
    leases: Mutex<Vec<Weak<Lease>>>,
    changed: Notify,
    needs_heartbeat: AtomicBool,
    /// Whether the address has led to a primary, or has received a write.
    expects_primary: AtomicBool,
    is_demoted: AtomicBool,
    is_removed: AtomicBool,
}

/// The permission to use one connection.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) usage: Usage,
    pub(crate) server: ServerId,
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

impl Health {
    /// Registers a new connection.
    pub(super) fn lease(&self, usage: Usage, server: ServerId) -> Arc<Lease> {
        let (revoked, expires_at) = Default::default();
        let lease = Arc::new(Lease { usage, server, revoked, expires_at });
        let mut leases = self.leases.lock();
        leases.retain(|lease| lease.strong_count() > 0);
        leases.push(Arc::downgrade(&lease));
        self.wake();
        lease
    }

    /// Revokes the selected leases. Their commands in flight get `grace` to finish.
    pub(super) fn revoke(&self, grace: Duration, is_selected: impl Fn(&Lease) -> bool) {
        let leases = self.leases.lock();
        for lease in leases.iter().filter_map(Weak::upgrade).filter(|lease| is_selected(lease)) {
            lease.expires_at.get_or_init(|| Instant::now() + grace);
            lease.revoked.set();
        }
    }

    /// Returns `true` if there is a connection on which silence is normal, so that only a heartbeat
    /// can reveal a failure.
    pub(crate) fn has_listeners(&self) -> bool {
        self.leases.lock().iter().filter_map(Weak::upgrade).any(|it| it.usage != Usage::Shared)
    }

    /// Returns `true` if there is a dedicated connection or a subscription.
    pub(crate) fn is_held(&self) -> bool {
        let is_held = |it: Arc<Lease>| matches!(it.usage, Usage::Dedicated | Usage::Subscription);
        self.leases.lock().iter().filter_map(Weak::upgrade).any(is_held)
    }

    /// Makes the failure detector examine the node.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Requests a heartbeat, because a connection failed or the node refused its own slot.
    pub(crate) fn report_failure(&self) {
        self.needs_heartbeat.store(true, Ordering::Release);
        self.wake();
    }

    pub(crate) fn take_failure(&self) -> bool {
        self.needs_heartbeat.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn expect_primary(&self) {
        self.expects_primary.store(true, Ordering::Release);
    }

    /// Records the role that a standalone server reported.
    pub(crate) fn report_role(&self, is_replica: bool) {
        if !is_replica {
            self.expect_primary();
        } else if self.expects_primary.load(Ordering::Acquire) {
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

    /// Records whether the node has left its cluster. Returns the previous value.
    pub(crate) fn set_removed(&self, is_removed: bool) -> bool {
        self.is_removed.swap(is_removed, Ordering::AcqRel)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Acquire)
    }
}

impl Lease {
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
