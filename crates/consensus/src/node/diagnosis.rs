//! Finds the fault of this node, whether its shard is down, and whether it is ready.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::state::State;
use super::{Admission, Consensus, ShardState};
use crate::health::Fault;
use crate::metadata::Member;

/// A shard that has lost its data is reported as down after this time, unless it has resumed.
const DATA_LOST_MS: u64 = 3000;

impl Consensus {
    /// Returns `true` if this node's shard has had no usable primary for longer than a failover takes.
    #[inline]
    pub fn is_down(&self) -> bool {
        self.gate.is_down.load(Ordering::Relaxed)
    }

    /// Returns `true` if the shard has too few copies to commit a write without this node.
    pub fn is_needed_for_commits(&self) -> bool {
        let state = self.state.lock();
        state.record().zip(state.metadata.as_ref()).is_some_and(|(record, metadata)| {
            let others = record.members.iter().filter(|it| it.node != state.view.me);
            others.count() < record.copies_needed(metadata.copies_min)
        })
    }

    /// Fails with the reason if stopping another node could now stop the shard because of this one.
    pub fn check_ready(&self) -> Result<(), &'static str> {
        use ShardState::{Eligible, InSync, Serving, Standby, TooFewCopies, Waiting};
        let state = self.state.lock();
        match (self.shard_state(&state), state.has_been_ready) {
            (Serving | TooFewCopies | Waiting | InSync | Eligible, true) | (Standby, _) => Ok(()),
            (Serving | TooFewCopies | Waiting | InSync, _) if !self.lacks_vote(&state) => Ok(()),
            (Serving | TooFewCopies | Waiting | InSync, _) => Err("has not taken over its vote\n"),
            _ => Err("not in the in-sync set\n"),
        }
    }

    /// Returns the fault that does not depend on other nodes.
    pub(super) fn local_fault(&self) -> Option<Fault> {
        if self.host.is_stalled() { Some(Fault::Stalled) } else { self.host.observe().disk_fault }
    }

    pub(super) fn review_health(&self, state: &mut State, local: Option<Fault>, now_ms: u64) {
        let (view, old) = (&state.view, state.health.fault);
        let is_unsaved = state.unsaved_ms.is_some_and(|it| it + view.timeout_ms < now_ms);
        let fault = is_unsaved.then_some(Fault::Disk).or(local).or_else(|| {
            let metadata = state.metadata.as_ref()?;
            let copies = metadata.shard(&view.shard)?.copies_needed(metadata.copies_min);
            state.health.network_fault(&view.me, &state.shard_peers(), copies, &state.answers)
        });
        state.health.update(fault, &state.answers, now_ms, view.timeout_ms);
        // Every node lacks peers when it starts.
        match [old, fault].map(|it| it.filter(|it| *it != Fault::Peers)) {
            [old, Some(new)] if old != Some(new) => tracing::warn!("This node is sick: {new}"),
            [Some(_), None] => tracing::info!("This node is no longer sick"),
            _ => {}
        }
        state.has_been_ready = state.has_been_ready
            || state.is_member() && state.unconfirmed.is_none() && !self.lacks_vote(state)
            || self.shard_state(state) == ShardState::Standby;
        self.review_outage(state, now_ms);
    }

    fn review_outage(&self, state: &mut State, now_ms: u64) {
        let timeout_ms = state.view.timeout_ms;
        let record = state.metadata.as_ref().and_then(|it| it.shard(&state.view.shard));
        let has_primary = match state.active_term() {
            Some(term) => state.admission != Admission::Refuse || term.needs_replica(now_ms),
            None => state.answers.values().any(|(it, sent_ms)| {
                it.shard == state.view.shard
                    && it.active_term().is_some()
                    && sent_ms + timeout_ms > now_ms
            }),
        };
        if has_primary || record.is_none_or(|it| it.slots.is_empty()) || state.incarnation.is_none()
        {
            state.served_ms = now_ms;
        }
        let limit_ms =
            if state.is_data_lost { DATA_LOST_MS } else { DATA_LOST_MS + 2 * timeout_ms };
        let is_down = state.served_ms + limit_ms < now_ms;
        if !self.gate.is_down.swap(is_down, Ordering::Relaxed) && is_down {
            let advice = match state.is_data_lost {
                true => {
                    "Every copy may have lost acknowledged writes. To continue with the best one"
                }
                false => "Start the other nodes, or restore the network. If they are lost",
            };
            tracing::warn!(
                "This node knows no primary that can serve. {advice}, run `tsubame cluster recover`."
            );
        }
    }
}

impl State {
    /// Returns `true` if this primary must not propose `members` yet. The replicas of a sick primary
    /// fall behind through no fault of their own, and could not take over after their removal.
    pub(super) fn keeps_replicas(
        &mut self,
        members: Option<&BTreeSet<Member>>,
        now_ms: u64,
    ) -> bool {
        let may_take_over = |member: &Member| {
            self.is_working(&member.node)
                && self.answers.get(&member.node).is_some_and(|(it, _)| {
                    it.fault.is_none() && it.allows_failover && it.member() == Some(*member)
                })
        };
        let successors =
            || self.record().into_iter().flat_map(|it| &it.members).filter(|it| may_take_over(it));
        let has_successor = successors().next().is_some();
        // Before it removes the last ones, the primary allows time for its own diagnosis.
        let is_last = has_successor
            && members.is_some_and(|members| !successors().any(|it| members.contains(it)));
        self.last_removal_ms = is_last.then(|| self.last_removal_ms.unwrap_or(now_ms));
        has_successor
            && (self.health.fault.is_some_and(|it| it != Fault::Snapshot)
                || self.last_removal_ms.is_some_and(|it| now_ms < it + self.view.timeout_ms))
    }
}
