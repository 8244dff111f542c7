//! Failure detection: collects failure reports, promotes PFAIL to FAIL by majority, and clears
//! FAIL.

use tsubame_base::CompactSort;

use super::Cluster;
use crate::NodeId;
use crate::message::{Body, HeartbeatKind, NodeFlags};
use crate::node::{FailureReport, LinkId, NodeKey};
use crate::settings::Millis;

/// A failure report is valid for this many node timeouts.
const REPORT_VALIDITY_FACTOR: u64 = 2;
/// Number of primaries that are notified immediately of an unreachable node. All reporters choose
/// the same ones, so the reports accumulate there.
const REPORT_RECIPIENTS: usize = 3;
/// A failed primary that is reachable again and still owns its slots has its FAIL flag cleared
/// after this many node timeouts.
const FAIL_UNDO_FACTOR: u64 = 2;

impl Cluster {
    /// Records that the voting primary `from` cannot reach `key`. Returns `true` if the report is
    /// new.
    pub(super) fn add_failure_report(&mut self, key: NodeKey, from: NodeKey) -> bool {
        let at = (self.now / 1000 + 1) * 1000;
        let node = self.node_mut(key);
        if node.has_flag(NodeFlags::FAIL) {
            return false; // No more reports are needed.
        }
        match node.reports.iter_mut().find(|report| report.from == from) {
            Some(report) => {
                report.at = at;
                false
            }
            None => {
                node.reports.push(FailureReport { from, at });
                true
            }
        }
    }

    pub(super) fn delete_failure_report(&mut self, key: NodeKey, from: NodeKey) -> bool {
        let reports = &mut self.node_mut(key).reports;
        let before = reports.len();
        reports.retain(|report| report.from != from);
        reports.len() != before
    }

    /// Returns the number of unexpired failure reports for a node.
    pub fn count_failure_reports(&self, now: Millis, key: NodeKey) -> usize {
        let validity = self.settings.node_timeout * REPORT_VALIDITY_FACTOR;
        let recent = |report: &&FailureReport| report.at.saturating_add(validity) > now;
        self.node(key).reports.iter().filter(recent).count()
    }

    fn drop_old_failure_reports(&mut self, key: NodeKey) {
        let (now, validity) = (self.now, self.settings.node_timeout * REPORT_VALIDITY_FACTOR);
        self.node_mut(key).reports.retain(|report| report.at.saturating_add(validity) > now);
    }

    /// Promotes PFAIL to FAIL and broadcasts it, if a majority of the voting primaries agrees.
    pub(super) fn mark_failed_if_quorum(&mut self, key: NodeKey) {
        self.drop_old_failure_reports(key);
        let node = self.node(key);
        if !node.has_flag(NodeFlags::PFAIL) || node.has_flag(NodeFlags::FAIL) {
            return;
        }
        let reports = node.reports.len() + usize::from(self.myself().is_voting());
        if reports < self.quorum() {
            return;
        }
        tracing::info!("Marking node {node} as failing (quorum reached).");
        self.mark_failed(key);
        self.broadcast_fail(key);
    }

    /// Notifies a few primaries immediately that a node is unreachable. Regular pings would spread
    /// the report too, but they are half a node timeout apart.
    pub(super) fn report_failure(&mut self, key: NodeKey) {
        if self.node(key).has_flag(NodeFlags::FAIL) {
            return;
        }
        let failing = NodeFlags::FAIL.union(NodeFlags::PFAIL);
        let mut recipients: Vec<(NodeId, Option<LinkId>)> = (self.nodes.values())
            .filter(|node| node.is_voting() && !node.has_flag(failing))
            .map(|node| (node.id, node.link))
            .collect();
        recipients.compact_sort_by_key(|(id, _)| *id);
        for link in recipients.into_iter().take(REPORT_RECIPIENTS).filter_map(|(_, link)| link) {
            self.send_heartbeat(link, HeartbeatKind::Pong);
        }
    }

    pub(super) fn mark_failed(&mut self, key: NodeKey) {
        let now = self.now;
        let node = self.node_mut(key);
        node.flags.set(NodeFlags::FAIL, true);
        node.flags.set(NodeFlags::PFAIL, false);
        node.fail_time = now;
        if self.myself().replica_of == Some(key) {
            self.node_mut(self.myself).flags.set(NodeFlags::MY_PRIMARY_FAIL, true);
        }
        self.request_save(false);
        self.request_state_update();
    }

    pub(super) fn broadcast_fail(&mut self, key: NodeKey) {
        let node = self.node(key).id;
        let message = self.build_message(Body::Fail { node });
        self.broadcast(&message);
    }

    /// Clears the FAIL flag of a node that has replied. This is immediate for a node without slots.
    /// For a primary with slots, it happens only once a failover can no longer be in progress.
    pub(super) fn clear_failure_if_possible(&mut self, key: NodeKey) {
        let node = self.node(key);
        let undo_time =
            if self.is_managed() { 0 } else { self.settings.node_timeout * FAIL_UNDO_FACTOR };
        if node.is_voting() && self.now.saturating_sub(node.fail_time) <= undo_time {
            return;
        }
        if node.is_voting() {
            tracing::info!(
                "Clear FAIL state for node {node}: is reachable again and nobody is serving its \
                 slots after some time."
            );
        } else {
            let role = if node.is_replica() { "replica" } else { "primary without slots" };
            tracing::info!("Clear FAIL state for node {node}: {role} is reachable again.");
        }
        self.node_mut(key).flags.set(NodeFlags::FAIL, false);
        if self.myself().replica_of == Some(key) {
            self.node_mut(self.myself).flags.set(NodeFlags::MY_PRIMARY_FAIL, false);
        }
        self.request_save(false);
        self.request_state_update();
    }
}
