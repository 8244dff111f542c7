//! Computes the cluster state (`ok` or `fail`), which determines whether this node serves clients.

use super::Cluster;
use crate::SLOTS;
use crate::message::NodeFlags;
use crate::settings::Millis;

/// How long a primary waits after startup before it serves clients. It may have been replaced while
/// it was down.
pub(super) const WRITABLE_DELAY: Millis = 2000;
/// Bounds of the rejoin delay: a primary that leaves a minority partition waits for one node
/// timeout before it serves clients.
const REJOIN_DELAY_MIN: Millis = 500;
const REJOIN_DELAY_MAX: Millis = 5000;

/// Why the cluster is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DownReason {
    NotFullCoverage,
    MinorityPartition,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Health {
    pub(super) ok: bool,
    reason: Option<DownReason>,
    /// The time of the first update, which happens after the data is loaded.
    first_update: Option<Millis>,
    /// The node waits for strong consistency to take effect.
    pub(super) is_unavailable: bool,
    pub(super) last_in_minority: Option<Millis>,
    /// When this node last owned slots without contact with a majority. It may have been replaced
    /// without knowing it.
    pub(super) last_isolated: Option<Millis>,
    /// False while a primary is in its startup delay, during which it does not vote.
    pub(super) safe_to_join: bool,
    /// Every other node of the shard has answered since the restart, so this primary would know if
    /// it had been replaced. It may then vote before `safe_to_join` is set.
    pub(super) is_role_confirmed: bool,
    /// This node owned slots before it restarted.
    pub(super) had_slots: bool,
    /// Number of primaries that own slots.
    pub(super) size: usize,
}

impl Cluster {
    pub fn is_ok(&self) -> bool {
        self.health.ok
    }

    /// Returns the number of primaries that own slots.
    pub fn size(&self) -> usize {
        self.health.size
    }

    /// Returns the time until which this node may accept writes without further contact.
    ///
    /// This is one node timeout after it last heard from enough primaries to form a majority with
    /// them. No majority can flag it as failed before then. Returns `None` if there is no limit,
    /// because this node owns no slots, is a majority by itself, or relies on leases instead.
    pub fn writable_until(&self) -> Option<Millis> {
        if !self.myself().is_voting() || self.is_managed() {
            return None;
        }
        let is_other = |node: &&super::Node| node.is_voting() && !node.has_flag(NodeFlags::MYSELF);
        let mut last_contact = Vec::with_capacity(self.nodes.len());
        last_contact.extend(self.nodes.values().filter(is_other).map(|node| node.data_received));
        let needed = last_contact.len().div_ceil(2);
        if needed == 0 {
            return None;
        }
        let (_, last_contact, _) = last_contact.select_nth_unstable_by(needed - 1, |a, b| b.cmp(a));
        Some(*last_contact + self.settings.node_timeout)
    }

    /// Returns `true` if this node has just started or rejoined the majority, so that a replica may
    /// have taken its slots without its knowledge.
    ///
    /// Such a node must not raise its epoch, which would take those slots back. Moving any slot to
    /// or from it involves a new epoch, so that is refused too.
    pub fn may_be_replaced(&self) -> bool {
        let just_started = !self.health.safe_to_join && !self.health.ok && self.health.had_slots;
        just_started
            || self.is_recovering()
            || self.is_within_rejoin_delay(self.health.last_isolated)
    }

    /// Returns `true` if `time` is too recent for this node to have learned what happened before
    /// it.
    fn is_within_rejoin_delay(&self, time: Option<Millis>) -> bool {
        let delay = self.settings.node_timeout.clamp(REJOIN_DELAY_MIN, REJOIN_DELAY_MAX);
        time.is_some_and(|time| self.now.saturating_sub(time) < delay)
    }

    /// Returns `true` if this node has had no contact with a majority for a node timeout.
    pub(super) fn is_isolated(&self) -> bool {
        let until = self.writable_until().filter(|until| *until > self.settings.node_timeout);
        until.is_some_and(|until| self.now >= until)
    }

    /// Called after a node is forgotten. If that ends the isolation, no remaining node can have
    /// replaced this one, so the rejoin delay is skipped.
    pub(super) fn recheck_isolation_after_forget(&mut self, was_isolated: bool) {
        if was_isolated && !self.is_isolated() {
            self.health.last_isolated = None;
        }
    }

    /// Marks the cluster as down if a majority has been silent for long enough to have replaced
    /// this node. Renewed contact does not rule that out, because the peer may not know of it
    /// either.
    pub(super) fn check_isolation(&mut self) {
        if !self.is_isolated() {
            return;
        }
        self.health.last_in_minority = Some(self.now);
        self.health.last_isolated = Some(self.now);
        self.set_ok(false);
    }

    fn set_ok(&mut self, ok: bool) {
        if ok == self.health.ok {
            return;
        }
        self.health.ok = ok;
        self.version += 1;
        if ok {
            tracing::info!("Cluster state changed: ok");
        } else {
            tracing::warn!("Cluster state changed: fail");
        }
    }

    /// Returns `true` if this node would know if it had been replaced. Checks against `now`,
    /// because the process may have been suspended.
    pub fn is_view_current(&self, now: Millis) -> bool {
        !self.may_be_replaced() && self.writable_until().is_none_or(|until| now < until)
    }

    pub(super) fn update_health(&mut self) {
        let now = self.now;
        let first_update = *self.health.first_update.get_or_insert(now);
        let primary = self.myself().is_primary();
        let just_started = now.saturating_sub(first_update) < WRITABLE_DELAY && !self.is_managed();
        self.health.safe_to_join = !(primary && !self.health.ok && just_started);
        if !self.health.safe_to_join {
            return;
        }

        let voting = || self.nodes.values().filter(|node| node.is_voting());
        let unreachable = NodeFlags::FAIL.union(NodeFlags::PFAIL);
        let size = voting().count();
        let reachable = voting().filter(|node| !node.has_flag(unreachable)).count();
        self.health.size = size;

        let mut reason = None;
        let working = voting().filter(|node| !node.has_flag(NodeFlags::FAIL));
        let is_covered = working.map(|node| node.slots.len()).sum::<u16>() == SLOTS;
        // With consensus, each shard decides by its leases whether it can serve.
        let needs_coverage = self.settings.require_full_coverage && !self.is_managed();
        if needs_coverage && !is_covered {
            reason = Some(DownReason::NotFullCoverage);
        }
        if reachable < size / 2 + 1 && !self.is_managed() {
            reason = Some(DownReason::MinorityPartition);
            // A new node that knows of no slots has not missed a failover, and needs no rejoin
            // delay.
            if size > 0 {
                self.health.last_in_minority = Some(now);
            }
        }

        let ok = reason.is_none() && !self.health.is_unavailable;
        let must_wait =
            self.is_recovering() || self.is_within_rejoin_delay(self.health.last_in_minority);
        if ok && !self.health.ok && primary && must_wait {
            return;
        }
        self.set_ok(ok);
        // A new node that knows of no slots is not in a partition.
        let reason = reason.filter(|_| size > 0);
        if reason != self.health.reason {
            match reason {
                Some(DownReason::NotFullCoverage) => tracing::warn!(
                    "Cluster is currently down: At least one hash slot is not served by any \
                     available node. Please check the 'cluster-require-full-coverage' \
                     configuration."
                ),
                Some(DownReason::MinorityPartition) => {
                    tracing::warn!("Cluster is currently down: I am part of a minority partition.")
                }
                None => {}
            }
            self.health.reason = reason;
        }
    }
}
