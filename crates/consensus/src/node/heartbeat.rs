//! Heartbeats, which spread the metadata, renew leases and report the status of nodes.
//!
//! Each node sends them to the other nodes of its shard. The leader sends them to all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use tokio::task::JoinHandle;
use tsubame_base::sys::monotonic_ms;
use tsubame_cluster::NodeId;

use super::Consensus;
use super::state::{Promise, State};
use crate::ConsensusError;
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
        let news = (state.revision(), state.active_term().is_some(), state.election.started_ms());
        for (node, interval_ms) in intervals {
            let is_due = |last: &Contact| {
                last.task.is_finished()
                    && (last.news != news || now_ms >= last.sent_ms + interval_ms)
            };
            if contacts.get(&node).is_none_or(is_due) {
                let this = self.clone();
                let task = tokio::spawn(async move { _ = this.send_heartbeat(node).await });
                contacts.insert(node, Contact { task, sent_ms: now_ms, news });
            }
        }
    }

    /// Returns the status of every node, including this one. Fails if a node does not answer.
    pub(super) async fn survey(self: &Arc<Self>) -> Result<Vec<Status>, ConsensusError> {
        self.refresh_view();
        let nodes: Vec<NodeId> = {
            let nodes = &self.state.lock().view.nodes;
            if let Some((id, _)) = nodes.iter().find(|(_, node)| node.is_foreign) {
                return Err(ConsensusError::Foreign(*id));
            }
            nodes.keys().copied().collect()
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
        let sent_term = status.active_term;
        let request =
            Request::Heartbeat(Box::new(Heartbeat { status, metadata, has_promised: false }));
        let answer: Heartbeat = self.transport.call(node, &request, self.request_timeout()).await?;
        let Heartbeat { status, metadata, has_promised } = answer;
        if let Some(metadata) = metadata {
            self.adopt(metadata).await?;
        }
        let mut state = self.state.lock();
        let lease_ms = state.lease_ms();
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
        Ok(status)
    }

    pub(super) async fn answer_heartbeat(
        self: &Arc<Self>,
        heartbeat: Heartbeat,
    ) -> Result<Heartbeat, ConsensusError> {
        let Heartbeat { status: sender, metadata, .. } = heartbeat;
        if self.state.lock().metadata.is_none() {
            // An idle service has no ticks.
            self.refresh_view();
        }
        if let Some(metadata) = metadata {
            self.adopt(metadata).await?;
        }
        let mut state = self.state.lock();
        let has_promised = state.record().is_some_and(|record| {
            sender.active_term == Some(record.term) && sender.node == record.primary.member.node
        });
        if has_promised {
            // The sender has waited out the leases of its predecessors. A node that is not a member
            // may also have made a promise in another shard.
            let to = state.is_member().then_some(sender.node);
            state.promise = Some(Promise { at_ms: monotonic_ms(), to });
            self.host.send_ack();
        }
        self.release_promise(&mut state, &sender);
        let metadata = metadata_after(&state, sender.revision);
        Ok(Heartbeat { status: self.status(&state), metadata, has_promised })
    }

    /// Ends the promise early if the old primary knows that this node has replaced it.
    fn release_promise(&self, state: &mut State, sender: &Status) {
        let is_informed = state.won_term().is_some_and(|record| sender.revision >= record.term);
        if state.promise.take_if(|it| is_informed && it.to == Some(sender.node)).is_some() {
            self.notify();
        }
    }
}

fn metadata_after(state: &State, revision: u64) -> Option<Metadata> {
    state.metadata.as_deref().filter(|metadata| metadata.revision > revision).cloned()
}
