//! Heartbeats, which spread the metadata, renew leases and report the status of nodes.
//!
//! Each node sends them to the other nodes of its shard, and probes their client ports. A voter
//! also sends them to the other voters, and the leader to all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tsubame_cluster::NodeId;

use super::Consensus;
use super::state::{Promise, State};
use crate::ConsensusError;
use crate::env::{monotonic_ms, system_ms};
use crate::health::Fault;
use crate::message::{Heartbeat, Request, Status};
use crate::metadata::{Metadata, Mode};

/// The longest interval between heartbeats. Within a shard it is at most a quarter of the lease.
const INTERVAL_MS_MAX: u64 = 250;

/// The last heartbeat to each node.
pub(super) type Contacts = BTreeMap<NodeId, Contact>;

pub(super) struct Contact {
    task: JoinHandle<()>,
    sent_ms: u64,
    /// The revision, the active term and the start of an election at that time.
    news: (u64, bool, Option<u64>),
    /// The last probe of the client port, and when it began.
    probe: Option<(JoinHandle<()>, u64)>,
}

impl Consensus {
    /// Sends the heartbeats that are due, at most one at a time to each node.
    pub(super) fn send_heartbeats(
        self: &Arc<Self>,
        state: &mut State,
        contacts: &mut Contacts,
        now_ms: u64,
    ) {
        let mut intervals = BTreeMap::new();
        if self.voter().is_ok_and(|voter| voter.is_leader()) {
            intervals.extend(state.view.nodes.keys().map(|node| (*node, INTERVAL_MS_MAX)));
        }
        if state.mode() == Mode::Strong {
            let voters = state.metadata.iter().flat_map(|it| &it.voters).map(|voter| voter.node);
            if state.is_joining() || voters.clone().any(|node| node == state.view.me) {
                intervals.extend(voters.map(|node| (node, INTERVAL_MS_MAX)));
            }
            let interval_ms = INTERVAL_MS_MAX.min(state.lease_ms().min(state.view.timeout_ms) / 4);
            intervals.extend(state.shard_peers().into_iter().map(|node| (node, interval_ms)));
        } else if !state.shared().is_empty() {
            intervals.extend(state.shard_peers().into_iter().map(|node| (node, INTERVAL_MS_MAX)));
        }
        let view = &state.view;
        intervals
            .retain(|id, _| *id != view.me && view.nodes.get(id).is_some_and(|it| !it.is_foreign));
        contacts
            .retain(|node, contact| intervals.contains_key(node) || !contact.task.is_finished());
        state.answers.retain(|node, _| intervals.contains_key(node));
        state.not_running.retain(|node| intervals.contains_key(node));
        state.health.retain(|node| intervals.contains_key(node));
        let news = (state.revision(), state.active_term().is_some(), state.election.started_ms());
        for (node, interval_ms) in intervals {
            let is_due = |last: &Contact| {
                last.task.is_finished()
                    && (last.news != news || now_ms >= last.sent_ms + interval_ms)
            };
            if contacts.get(&node).is_none_or(is_due) {
                let this = self.clone();
                let task = tokio::spawn(async move { _ = this.send_heartbeat(node).await });
                let mut probe = contacts.remove(&node).and_then(|it| it.probe);
                self.probe_if_due(state, node, &mut probe, now_ms);
                contacts.insert(node, Contact { task, sent_ms: now_ms, news, probe });
            }
        }
    }

    /// The kernel answers a probe, so neither a long script nor a pause makes it fail.
    fn probe_if_due(
        self: &Arc<Self>,
        state: &State,
        node: NodeId,
        last: &mut Option<(JoinHandle<()>, u64)>,
        now_ms: u64,
    ) {
        let interval_ms =
            if state.health.probes.contains(&node) { 0 } else { state.view.timeout_ms / 4 };
        if state.mode() == Mode::Strong
            && state.answers.get(&node).is_some_and(|it| it.0.shard == state.view.shard)
            && last.as_ref().is_none_or(|it| it.0.is_finished() && it.1 + interval_ms <= now_ms)
        {
            let this = self.clone();
            let task = tokio::spawn(async move {
                let is_open = this.transport.probe(node, this.request_timeout()).await;
                let state = &mut *this.state.lock();
                let stuck_ms = this.stream_stuck_since(state, &node, now_ms);
                let health = &mut state.health;
                // A node that was down must not return as sick.
                let has_failed =
                    (!is_open || stuck_ms.is_some()) && !health.heartbeats.contains(&node);
                health.probes.record(node, has_failed, stuck_ms.unwrap_or(now_ms));
            });
            *last = Some((task, now_ms));
        }
    }

    /// Checks this node's own client address while that of its primary fails. Only a replication
    /// link reveals a broken proxy, so nodes that share the fault would otherwise take turns.
    pub(super) async fn run_own_port_check(self: Arc<Self>) {
        let if_needed = |state: &State| {
            let primary = state.record()?.primary.member.node;
            let fault = state.answers.get(&primary).and_then(|it| it.0.fault);
            (state.health.probes.contains(&primary) || fault == Some(Fault::ClientPort))
                .then_some((state.view.me, Duration::from_millis(state.view.timeout_ms / 2)))
        };
        loop {
            let (me, time_limit) = self.wait_for(if_needed).await;
            let is_silent = match self.transport.client_address(me) {
                // A NAT or proxy may refuse the connections of a healthy node to its own address.
                Some(address) if self.transport.probe(me, time_limit).await => {
                    timeout(time_limit, self.host.greet(address)).await != Ok(true)
                }
                _ => false,
            };
            let server = self.host.observe();
            self.state.lock().health.is_own_port_silent =
                is_silent && !server.is_paused && !server.has_long_command;
            sleep(time_limit / 2).await;
            if timeout(time_limit, self.wait_for(if_needed)).await.is_err() {
                self.state.lock().health.is_own_port_silent = false;
            }
        }
    }

    /// Returns the time of the last probe, if `node` is the primary, data in either direction has
    /// been overdue since then, and the link has received nothing. A proxy that has stopped
    /// forwarding still accepts connections.
    fn stream_stuck_since(&self, state: &mut State, node: &NodeId, now_ms: u64) -> Option<u64> {
        let term = state.record()?.term;
        let (primary, _) = state.answers.get(node).filter(|it| it.0.active_term() == Some(term))?;
        let is_unheard = primary.silent_replicas.contains(&state.view.me);
        let overdue = (self.host.observe().awaited_offset)
            .filter(|offset| *offset < primary.offset || is_unheard)
            .filter(|_| !primary.has_long_command && !primary.is_paused)
            .map(|offset| (term, offset));
        let last = std::mem::replace(&mut state.health.overdue, overdue.map(|it| (it, now_ms)));
        last.filter(|it| Some(it.0) == overdue).map(|it| it.1)
    }

    /// Returns the status of every node, including this one. Fails if a node does not answer.
    pub(super) async fn survey(self: &Arc<Self>) -> Result<Vec<Status>, ConsensusError> {
        self.survey_except(&BTreeSet::new()).await
    }

    pub(super) async fn survey_except(
        self: &Arc<Self>,
        skipped: &BTreeSet<NodeId>,
    ) -> Result<Vec<Status>, ConsensusError> {
        self.refresh_view();
        let nodes: Vec<NodeId> = {
            let nodes = &self.state.lock().view.nodes;
            if let Some((id, _)) = nodes.iter().find(|(_, node)| node.is_foreign) {
                return Err(ConsensusError::Foreign(*id));
            }
            nodes.keys().copied().filter(|node| !skipped.contains(node)).collect()
        };
        try_join_all(nodes.into_iter().map(|node| self.send_heartbeat(node))).await
    }

    /// Exchanges heartbeats with a node, and returns its status.
    pub(super) async fn send_heartbeat(
        self: &Arc<Self>,
        node: NodeId,
    ) -> Result<Status, ConsensusError> {
        let sent_ms = monotonic_ms();
        let (status, metadata) = {
            let state = self.state.lock();
            let known = state.answers.get(&node).map(|(status, _)| status.revision);
            (self.status(&state), known.and_then(|revision| metadata_after(&state, revision)))
        };
        if node == status.node {
            return Ok(status);
        }
        let sent_term = status.active_term();
        let heartbeat = Heartbeat { status, metadata, has_promised: false, promise_ms: None };
        let request = Request::Heartbeat(Box::new(heartbeat));
        let answer = self.transport.call(node, &request, self.request_timeout()).await;
        self.state.lock().health.heartbeats.record(node, answer.is_err(), sent_ms);
        _ = match answer {
            Err(ConsensusError::NotRunning(_)) => self.state.lock().not_running.insert(node),
            _ => self.state.lock().not_running.remove(&node),
        };
        let Heartbeat { status, metadata, has_promised, promise_ms } = answer?;
        self.check_same_group(&status)?;
        if let Some(metadata) = metadata {
            self.adopt(metadata).await?;
        }
        let mut state = self.state.lock();
        measure_clock(&mut state, &status, sent_ms);
        let lease_ms = promise_ms.unwrap_or(state.lease_ms());
        if let Some(member) = status.member().filter(|_| has_promised)
            && let Some(term) = state.term.as_mut().filter(|it| Some(it.record().term) == sent_term)
        {
            term.record_promise(member, sent_ms, lease_ms);
            self.publish(&mut state);
        }
        self.release_promise(&mut state, &status);
        if state.answers.get(&node).is_none_or(|(_, last_ms)| *last_ms <= sent_ms) {
            state.answers.insert(node, (status.clone(), sent_ms));
        }
        if state.election.started_ms().is_some() {
            self.notify();
        }
        Ok(status)
    }

    pub(super) async fn answer_heartbeat(
        self: &Arc<Self>,
        heartbeat: Heartbeat,
    ) -> Result<Heartbeat, ConsensusError> {
        let Heartbeat { status: sender, metadata, .. } = heartbeat;
        self.check_same_group(&sender)?;
        if self.state.lock().metadata.is_none() {
            // An idle service has no ticks.
            self.refresh_view();
        }
        if let Some(metadata) = metadata {
            self.adopt(metadata).await?;
        }
        let mut state = self.state.lock();
        let has_promised = state.record().is_some_and(|record| {
            sender.active_term() == Some(record.term) && sender.node == record.primary.member.node
        });
        let promise_ms = state.lease_ms().min(state.promise_ms_max);
        if has_promised {
            // The sender has waited out the leases of its predecessors. A node that is not a member
            // may also have made a promise in another shard.
            let to = state.is_member().then_some(sender.node);
            // The primary may still rely on an earlier promise of a longer lease period.
            let earlier_ms = state.promise.map_or(0, |promise| promise.until_ms);
            let until_ms = earlier_ms.max(monotonic_ms().saturating_add(promise_ms));
            state.promise = Some(Promise { until_ms, to });
            self.host.send_ack();
        }
        self.release_promise(&mut state, &sender);
        let metadata = metadata_after(&state, sender.revision);
        let (status, promise_ms) = (self.status(&state), Some(promise_ms));
        Ok(Heartbeat { status, metadata, has_promised, promise_ms })
    }

    /// Renews the lease that a primary has from the voters, if it needs one.
    pub(super) async fn run_voter_lease(self: Arc<Self>) {
        let needed_in = |state: &State| {
            state.active_term().filter(|term| term.needs_voter_lease()).map(|it| it.record().term)
        };
        loop {
            let (term, sent_ms) = (self.wait_for(needed_in).await, monotonic_ms());
            if self.read_latest().await.is_ok() {
                let mut state = self.state.lock();
                if needed_in(&state) == Some(term) {
                    let timeout_ms = state.view.timeout_ms;
                    state.term.iter_mut().for_each(|it| it.record_voter_lease(sent_ms, timeout_ms));
                    self.publish(&mut state);
                }
            }
            sleep(Duration::from_millis(INTERVAL_MS_MAX)).await;
        }
    }

    /// Ends the promise early if the old primary knows that this node has replaced it.
    fn release_promise(&self, state: &mut State, sender: &Status) {
        let is_informed = state.won_term().is_some_and(|record| sender.revision >= record.term);
        if state.promise.take_if(|it| is_informed && it.to == Some(sender.node)).is_some() {
            self.notify();
        }
    }
}

/// Follows the clock of the primary. After a restart, the clock of any peer that knows it will do.
fn measure_clock(state: &mut State, peer: &Status, sent_ms: u64) {
    let record = state.metadata.as_ref().and_then(|it| it.shard(&state.view.shard));
    let is_primary = record.is_some_and(|record| peer.active_term() == Some(record.term));
    if let Some(reading_ms) = peer.clock_ms
        && (is_primary || peer.shard == state.view.shard && !state.clock.is_measured())
    {
        let (now_ms, system_ms) = (monotonic_ms(), system_ms());
        state.update_clock(|clock| {
            clock.tick(system_ms, now_ms, false);
            match peer.is_clock_measured {
                true => clock.measure(reading_ms, system_ms, now_ms - sent_ms),
                false => clock.compare(peer.node, reading_ms, system_ms, now_ms - sent_ms),
            }
        });
    }
}

fn metadata_after(state: &State, revision: u64) -> Option<Metadata> {
    state.metadata.as_deref().filter(|metadata| metadata.revision > revision).cloned()
}
