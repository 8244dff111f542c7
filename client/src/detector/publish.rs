//! Keeps messages away from a node that has been removed or demoted.
//!
//! Such a node accepts `PUBLISH`, but reaches no subscriber. A message is therefore sent only if
//! the node has passed a heartbeat within the last heartbeat interval. Otherwise it waits for one
//! in the queue of its connection. A steady publisher renews the heartbeat early and never waits.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::{CHECK_INTERVAL, Detector, HEARTBEATS, probe_command, refusal_from_info, select_key};
use crate::node::{Mux, NodeHandle};
use crate::protocol::HelloReply;
use crate::request::{Body, KeySlot};
use crate::slot::Slot;
use crate::table::known;
use crate::topology::Kind;
use crate::value::Value;
use crate::view::Core;

/// The heartbeats that were sent for the publishers of one connection.
#[derive(Debug, Default)]
pub(crate) struct PublishCheck {
    /// When the last finished heartbeat was sent, and whether the node passed it.
    last: Option<(Instant, bool)>,
    is_running: bool,
}

impl Core {
    /// Call this before submitting a request that publishes to `node`. Never waits.
    pub(crate) fn before_publish(&self, node: &Arc<NodeHandle>, slot: KeySlot) {
        match slot {
            KeySlot::None => self.check_connection(node, node.mux(None)),
            // A cluster node redirects a request that has a slot.
            _ if self.view.load().snapshot.kind() == Kind::Cluster => {}
            KeySlot::One(slot) => {
                // A batch may use the first connection instead of that of the slot.
                self.check_connection(node, node.mux(None));
                self.check_connection(node, node.mux(Some(slot)));
            }
            KeySlot::Multiple => self.check_connection(node, node.mux(None)),
        }
    }

    fn check_connection(&self, node: &Arc<NodeHandle>, mux: &Arc<Mux>) {
        let interval = self.config.unresponsive_after / HEARTBEATS;
        let mut check = mux.publish_check.lock();
        let is_valid = match check.last.map(|(at, has_passed)| (at.elapsed(), has_passed)) {
            Some((age, true)) if age < interval - interval / 10 => return,
            Some((age, false)) if age < CHECK_INTERVAL => return,
            last => last.is_some_and(|(age, has_passed)| has_passed && age < interval),
        };
        if !check.is_running {
            let Some(detector) = self.detector.get().and_then(|it| it.upgrade()) else { return };
            detector.verify(node, mux, check.last.is_none());
            check.is_running = true;
        }
        if !is_valid {
            mux.hold();
        }
    }
}

impl Detector {
    /// Sends a heartbeat, and releases the held requests of `mux` when it ends.
    fn verify(self: &Arc<Self>, node: &Arc<NodeHandle>, mux: &Arc<Mux>, is_first: bool) {
        let snapshot = &self.core.view.load().snapshot;
        let entry = snapshot.nodes().iter().find(|entry| entry.addr == *node.addr());
        let key = select_key(snapshot, entry, None);
        let slot = key.as_ref().map(|key| Slot::of(key.as_bytes()));
        let key = key.filter(|_| !self.is_key_probe_denied.load(Ordering::Relaxed));
        let mut bodies = Vec::from_iter(key.as_deref().map(|key| probe_command(Some(key))));
        // The first heartbeat has both forms, because an ACL may deny the key.
        if key.is_none() || is_first {
            bodies.push(probe_command(None));
            bodies.extend(slot.map(|_| Body::new(&known::CLUSTER_INFO)));
        }
        let options = self.probe_options();
        let pending = mux.submit_many(bodies.iter(), options);
        let (detector, node, mux) = (self.clone(), node.clone(), mux.clone());
        self.core.lifecycle.spawn(async move {
            let (replies, failure) = pending.replies().await;
            let has_passed = failure.is_none() && detector.judge(&node, slot, &replies);
            let mut check = mux.publish_check.lock();
            *check =
                PublishCheck { last: Some((options.queued_at, has_passed)), is_running: false };
            // The refusal outlasts the pause before the next heartbeat.
            mux.release_held((!has_passed).then(|| Instant::now() + 10 * CHECK_INTERVAL));
        });
    }

    /// Handles the replies to a heartbeat. Returns `true` if messages may be sent to `node`.
    fn judge(&self, node: &NodeHandle, slot: Option<Slot>, replies: &[Value]) -> bool {
        let Some((first, rest)) = replies.split_first() else { return false };
        let refusal = rest.first().and_then(refusal_from_info);
        let reply = refusal.as_ref().unwrap_or(first);
        self.handle_reply(node, slot, reply);
        let Value::Error(error) = reply else {
            // A client may have been pointed at a standalone replica on purpose.
            let needs_primary = slot.is_some() || node.info.health.expects_primary();
            return !(needs_primary && HelloReply::parse(reply).is_replica);
        };
        match error.code() {
            "NOPERM" | "ERR" if slot.is_some() => self.judge(node, slot, rest),
            // A cluster that is down as a whole still delivers messages.
            "CLUSTERDOWN" => {
                let primaries = self.core.view.load().fan_out_nodes(false);
                !error.is_slot_not_served() && primaries.iter().all(|it| it.is_suspect())
            }
            // That includes `MOVED`: a member has given away one slot. A removed node either reports
            // that the slot is not served, or redirects the messages too.
            _ => true,
        }
    }
}
