//! Whether the cluster is `ok` as this node sees it, and so whether it serves clients.

use super::Cluster;
use crate::cluster::message::NodeFlags;
use crate::cluster::settings::Millis;

/// A primary that just started waits for this long before it serves: the others may have replaced
/// it meanwhile.
pub(super) const WRITABLE_DELAY: Millis = 2000;
/// A primary that comes out of a minority waits one node timeout, within these bounds.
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
    /// When the state was first looked at, which is after the data was loaded.
    first_update: Option<Millis>,
    last_in_minority: Option<Millis>,
    /// When it last had slots and heard no majority. It may not have been told yet that it was replaced.
    pub(super) last_cut_off: Option<Millis>,
    /// Not just started: only then does this node vote.
    pub(super) safe_to_join: bool,
    /// Every other node of the shard has answered since the restart, so this primary would know if
    /// it had been replaced. It may then vote before `safe_to_join` is set.
    pub(super) is_role_confirmed: bool,
    /// It has served slots before it was started.
    pub(super) had_slots: bool,
    /// Primaries that serve slots.
    pub(super) size: usize,
}

impl Cluster {
    pub fn is_ok(&self) -> bool {
        self.health.ok
    }

    /// Primaries that serve slots.
    pub fn size(&self) -> usize {
        self.health.size
    }

    /// Until when this node may take writes if nobody is heard any more: a node timeout after it has heard from as many
    /// primaries as make a majority with it. Before that no majority holds it for failed. `None`: it is one alone.
    pub fn writable_until(&self) -> Option<Millis> {
        let is_other = |node: &&super::Node| node.is_voting() && !node.is(NodeFlags::MYSELF);
        let others = self.nodes.values().filter(is_other);
        let mut heard: Vec<Millis> = others.map(|node| node.data_received).collect();
        let needed = self.quorum().saturating_sub(1);
        if needed == 0 || !self.myself().is_voting() {
            return None;
        }
        let (_, heard, _) = heard.select_nth_unstable_by(needed - 1, |a, b| b.cmp(a));
        Some(*heard + self.settings.node_timeout)
    }

    /// Just started, or back from a minority, with slots that others may have taken since. With a newer epoch it would take
    /// them back, and other slots do not come to a node or leave it without one.
    pub fn may_be_replaced(&self) -> bool {
        let has_started = !self.health.safe_to_join && !self.health.ok && self.health.had_slots;
        has_started || self.is_recovering() || self.is_recent(self.health.last_cut_off)
    }

    /// Whether too little time has passed to hear from the others what has happened up to then.
    fn is_recent(&self, time: Option<Millis>) -> bool {
        let delay = self.settings.node_timeout.clamp(REJOIN_DELAY_MIN, REJOIN_DELAY_MAX);
        time.is_some_and(|time| self.now.saturating_sub(time) < delay)
    }

    /// No majority has been heard for a node timeout.
    pub(super) fn is_cut_off(&self) -> bool {
        let until = self.writable_until().filter(|until| *until > self.settings.node_timeout);
        until.is_some_and(|until| self.now >= until)
    }

    /// An operator has said that a node is gone for good. If this one was cut off just because of that, nobody is left who
    /// could have replaced it.
    pub(super) fn count_without(&mut self, was_cut_off: bool) {
        if was_cut_off && !self.is_cut_off() {
            self.health.last_cut_off = None;
        }
    }

    /// Looks whether a majority has been silent for so long that it may have replaced this node. Whoever speaks again is no
    /// proof of the contrary: he may not have heard of it himself.
    pub(super) fn notice_silence(&mut self) {
        if !self.is_cut_off() {
            return;
        }
        self.health.last_in_minority = Some(self.now);
        self.health.last_cut_off = Some(self.now);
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

    /// Whether this node would have heard if it had been replaced: it may have stood still.
    pub fn is_in_touch(&self, now: Millis) -> bool {
        !self.may_be_replaced() && self.writable_until().is_none_or(|until| now < until)
    }

    pub(super) fn update_health(&mut self) {
        let now = self.now;
        let first_update = *self.health.first_update.get_or_insert(now);
        let primary = self.myself().is_primary();
        let just_started = now.saturating_sub(first_update) < WRITABLE_DELAY;
        self.health.safe_to_join = !(primary && !self.health.ok && just_started);
        if !self.health.safe_to_join {
            return;
        }

        let voting = || self.nodes.values().filter(|node| node.is_voting());
        let unreachable = NodeFlags::FAIL.or(NodeFlags::PFAIL);
        let size = voting().count();
        let reachable = voting().filter(|node| !node.is(unreachable)).count();
        self.health.size = size;

        let mut reason = None;
        let unserved = |owner: &Option<_>| match owner {
            Some(key) => self.node(*key).is(NodeFlags::FAIL),
            None => true,
        };
        if self.settings.require_full_coverage && self.owners.iter().any(unserved) {
            reason = Some(DownReason::NotFullCoverage);
        }
        if reachable < size / 2 + 1 {
            reason = Some(DownReason::MinorityPartition);
            self.health.last_in_minority = Some(now);
        }

        let ok = reason.is_none();
        let must_wait = self.is_recovering() || self.is_recent(self.health.last_in_minority);
        if ok && !self.health.ok && primary && must_wait {
            return;
        }
        self.set_ok(ok);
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
