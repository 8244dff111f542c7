//! The operations of `CLUSTER CONSISTENCY`.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{sleep, timeout};
use tsubame_cluster::{NodeId, SlotSet};

use super::Consensus;
use super::group::OPERATION_TIMEOUT;
use super::leader::Topology;
use super::service::TICK;
use super::voters::needless_standby;
use crate::ConsensusError::{self, Conflict, NoQuorum, NotStrong, Refused};
use crate::clock::ShardClock;
use crate::env::monotonic_ms;
use crate::message::{Request, Status};
use crate::metadata::{Change, Metadata, Mode, Update};

/// A new Raft log skips this many revisions, so that it supersedes every state of the old one.
const GENERATION_GAP: u64 = 1 << 32;

/// A request of the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Enable,
    Disable,
    SetCopies(usize),
    SetVoters(BTreeSet<NodeId>),
    /// Makes this node the primary of a shard that has no complete copy left.
    AcceptLoss,
    /// Starts a new Raft log after the permanent loss of a majority of the voters. With
    /// `keeps_failed`, the nodes that are unreachable need not be forgotten, and may return.
    ResetVoters {
        keeps_failed: bool,
    },
    /// Gives this primary slots of shards whose nodes have all been forgotten, without their keys.
    AddSlots(Box<SlotSet>),
    /// Makes the system clock of this primary the clock of its shard.
    ResetClock,
    /// Starts a failover to the best in-sync replica of this node's shard.
    Failover,
}

impl Consensus {
    /// Runs an operation on the service thread, and passes its result to `done`.
    pub fn run(
        self: &Arc<Self>,
        operation: Operation,
        done: Box<dyn FnOnce(Result<(), ConsensusError>) + Send>,
    ) {
        let this = self.clone();
        self.runtime.spawn(async move {
            let result = timeout(2 * OPERATION_TIMEOUT, this.perform(operation)).await;
            done(result.unwrap_or(Err(NoQuorum)));
        });
    }

    /// Fails if the removal of `node` from the cluster would take away a working voter.
    pub fn check_removable(&self, node: &NodeId) -> Result<(), ConsensusError> {
        let metadata =
            self.metadata().filter(|it| it.mode == Mode::Strong || !it.shared.is_empty());
        let is_voter = metadata.is_some_and(|it| it.voters.iter().any(|voter| voter.node == *node));
        if is_voter
            && self.cluster.read(|it| it.find(node).is_some_and(|key| !it.node(key).is_failing()))
        {
            return Err(Refused(format!(
                "Node {node} is a voter. Replace it with CLUSTER CONSISTENCY VOTERS first."
            )));
        }
        Ok(())
    }

    /// Fails if this replica cannot be elected without a risk to acknowledged writes.
    pub fn check_electable(&self) -> Result<(), ConsensusError> {
        let state = self.state.lock();
        let reason = match state.record().zip(state.member()) {
            _ if state.view.is_primary => return Ok(()),
            None => "This node has not reached the voters or loaded its data since it started",
            Some((record, _)) if record.slots.is_empty() => return Ok(()),
            Some((record, me)) if !record.has_all_writes(&me) => "This node is not in sync",
            _ if state.unconfirmed.is_some() => "No other node has confirmed the data of this node",
            _ => return Ok(()),
        };
        Err(Refused(format!("{reason}. If its shard is down, run `tsubame cluster recover`.")))
    }

    async fn perform(self: &Arc<Self>, operation: Operation) -> Result<(), ConsensusError> {
        self.refresh_view();
        match operation {
            Operation::Enable | Operation::Disable if self.options.group.is_some() => {
                let Metadata { mode_version, mode, copies_min, .. } = *self.read_metadata().await?;
                let copies_min = match (operation, copies_min) {
                    (Operation::Disable, _) => 0,
                    (_, 0) => self.options.copies_min,
                    (_, copies_min) => copies_min,
                };
                self.commit_or_fail(Change::Configure { mode_version, mode, copies_min }).await?;
                // The guarantee holds once the primary knows of the switch.
                let revision = self.state.lock().revision();
                while !self
                    .primaries()
                    .await
                    .is_ok_and(|all| all.iter().all(|it| it.revision >= revision))
                {
                    sleep(TICK).await;
                }
                Ok(())
            }
            Operation::Failover => self.fail_over().await,
            Operation::Enable => self.enable().await,
            Operation::Disable => self.disable().await,
            Operation::SetCopies(copies_min) => {
                let Metadata { mode_version, mode, .. } = *self.read_metadata().await?;
                self.commit_or_fail(Change::Configure { mode_version, mode, copies_min }).await
            }
            Operation::SetVoters(nodes) => self.replace_voters(nodes).await,
            Operation::AcceptLoss => self.accept_loss().await,
            Operation::ResetVoters { keeps_failed } => self.reset_voters(keeps_failed).await,
            Operation::AddSlots(slots) => self.add_slots(*slots).await,
            Operation::ResetClock => {
                self.active_term().ok_or(ConsensusError::NotPrimary)?;
                self.state.lock().update_clock(ShardClock::reset);
                Ok(())
            }
        }
    }

    /// Returns the current metadata. Creates the group if the cluster has none.
    async fn read_metadata(self: &Arc<Self>) -> Result<Arc<Metadata>, ConsensusError> {
        self.join_or_restart_group().await?;
        self.await_leader().await?;
        self.metadata().ok_or(Conflict)
    }

    /// Like `join_group`. Any tool may remove voters while the cluster does not depend on them, so
    /// this replaces a majority that has been forgotten.
    pub(super) async fn join_or_restart_group(self: &Arc<Self>) -> Result<(), ConsensusError> {
        self.join_group(false).await?;
        let is_abandoned = || {
            let state = self.state.lock();
            state.metadata.as_ref().is_some_and(|it| {
                let known = it.voters.iter().filter(|it| state.view.nodes.contains_key(&it.node));
                it.mode == Mode::Async
                    && it.shared.is_empty()
                    && known.count() <= it.voters.len() / 2
            })
        };
        // The survey may find newer metadata.
        if is_abandoned() && self.survey().await.map(|_| is_abandoned())? {
            self.reset_voters(false).await?;
        }
        Ok(())
    }

    /// Like `find_leader`, but allows time for an election.
    pub(super) async fn await_leader(self: &Arc<Self>) -> Result<NodeId, ConsensusError> {
        let deadline_ms = monotonic_ms() + 5000;
        loop {
            match self.find_leader().await {
                Err(NoQuorum) if monotonic_ms() < deadline_ms => sleep(TICK).await,
                result => return result,
            }
        }
    }

    async fn commit_or_fail(self: &Arc<Self>, change: Change) -> Result<(), ConsensusError> {
        if self.propose(change).await? { Ok(()) } else { Err(Conflict) }
    }

    async fn enable(self: &Arc<Self>) -> Result<(), ConsensusError> {
        if self.state.lock().mode() == Mode::Async {
            self.cluster.read(Topology::new)?;
            self.survey().await?.iter().try_for_each(check_settled)?;
            self.check_replicas()?;
        }
        let metadata = self.read_metadata().await?;
        if metadata.mode == Mode::Async {
            self.commit_or_fail(metadata.change_mode(Mode::Enabling)).await?;
        }
        let mode = self.wait_for(|state| Some(state.mode()).filter(|it| *it != Mode::Enabling));
        if mode.await != Mode::Strong {
            return Err(ConsensusError::refused(
                "The nodes did not agree on the topology. The log of the leader has the reason.",
            ));
        }
        // The guarantee holds once every primary knows of the switch.
        loop {
            match self.primaries().await {
                Err(Refused(_)) => sleep(TICK).await,
                result => return result.map(drop),
            }
        }
    }

    /// Fails if a shard would refuse all writes in the strong mode.
    fn check_replicas(&self) -> Result<(), ConsensusError> {
        let copies_min = self.metadata().map_or(self.options.copies_min, |it| it.copies_min);
        self.cluster.read(|cluster| {
            let mut primaries = cluster.nodes().filter(|(_, node)| node.is_voting());
            match primaries.find(|(_, node)| node.replicas.len() + 1 < copies_min) {
                Some((_, node)) => Err(Refused(format!(
                    "The shard of node {node} needs {copies_min} nodes. Add replicas first."
                ))),
                None => Ok(()),
            }
        })
    }

    async fn disable(self: &Arc<Self>) -> Result<(), ConsensusError> {
        if self.metadata().is_none() && !self.options.starts_strong {
            return Ok(());
        }
        let metadata = self.read_metadata().await?;
        match metadata.mode {
            Mode::Async => return Ok(()),
            Mode::Enabling => {}
            // Gossip would let a primary serve that has lost its data.
            Mode::Strong => self.primaries().await?.iter().try_for_each(check_settled)?,
        }
        self.commit_or_fail(metadata.change_mode(Mode::Async)).await
    }

    /// Returns the status of each primary with slots. Fails unless all have started their terms.
    async fn primaries(self: &Arc<Self>) -> Result<Vec<Status>, ConsensusError> {
        let metadata = self.metadata().filter(|it| it.mode == Mode::Strong).ok_or(NotStrong)?;
        let records: Vec<_> = metadata.shards.values().filter(|it| !it.slots.is_empty()).collect();
        let statuses =
            try_join_all(records.iter().map(|it| self.send_heartbeat(it.primary.member.node)));
        let statuses = statuses.await?;
        match statuses
            .iter()
            .zip(records)
            .find(|(status, it)| status.active_term() != Some(it.term))
        {
            Some((status, _)) => Err(Refused(format!("The shard of node {} is down", status.node))),
            None => Ok(statuses),
        }
    }

    async fn replace_voters(
        self: &Arc<Self>,
        nodes: BTreeSet<NodeId>,
    ) -> Result<(), ConsensusError> {
        if ![3, 5].contains(&nodes.len()) {
            return Err(ConsensusError::refused(
                "The voters must be three or five different nodes",
            ));
        }
        if let Some(node) = needless_standby(&self.state.lock(), &nodes) {
            return Err(Refused(format!(
                "Node {node} is in the standby site, which does not vote"
            )));
        }
        self.join_or_restart_group().await?;
        let request = Request::SetVoters(nodes.clone());
        self.call::<()>(self.await_leader().await?, request, OPERATION_TIMEOUT).await?;
        let is_done = |it: &Arc<Metadata>| it.voters.iter().map(|voter| &voter.node).eq(&nodes);
        self.wait_for(|state| state.metadata.clone().filter(is_done)).await;
        self.await_leader().await.map(drop)
    }

    async fn accept_loss(self: &Arc<Self>) -> Result<(), ConsensusError> {
        self.metadata().ok_or(NotStrong)?;
        let metadata = self.read_metadata().await?;
        let own = self.status(&self.state.lock());
        let record = metadata.shard(&own.shard).ok_or(NotStrong)?;
        let candidate = own.candidate().filter(|_| own.is_electable);
        let candidate =
            candidate.ok_or(ConsensusError::refused("The data of this node is incomplete"))?;
        let mut holders = record.members.clone();
        if !record.eligible.contains(&candidate.member) {
            holders.extend(&record.eligible);
        }
        let answers = join_all(holders.iter().map(|holder| self.send_heartbeat(holder.node))).await;
        for (holder, answer) in holders.iter().zip(answers) {
            // A node that cannot confirm its log has no better claim than any other.
            let is_intact = |it: Status| !it.has_replaced(holder) && !it.is_unconfirmed();
            if answer.is_ok_and(|it| it.shard == own.shard && is_intact(it)) {
                let node = holder.node;
                return Err(Refused(format!(
                    "Node {node} is running and may have all acknowledged writes"
                )));
            }
        }
        tracing::warn!(
            "Taking over the shard by request, although acknowledged writes may be lost"
        );
        self.commit_or_fail(record.change(own.shard, Update::AcceptLoss(candidate))).await
    }

    async fn add_slots(self: &Arc<Self>, mut slots: SlotSet) -> Result<(), ConsensusError> {
        self.metadata().ok_or(NotStrong)?;
        loop {
            let metadata = self.read_metadata().await?;
            self.active_term().ok_or(ConsensusError::NotPrimary)?;
            let target = self.state.lock().view.shard;
            slots = slots.difference(&metadata.shard(&target).ok_or(NotStrong)?.slots);
            let Some(slot) = slots.iter().next() else { return Ok(()) };
            let owner = metadata.shards.iter().find(|(_, record)| record.slots.contains(slot));
            let (&source, record) = owner.ok_or(Conflict)?;
            let survivor = self.state.lock().view.nodes.iter().find_map(|(id, node)| {
                let is_holder = record.holders().any(|holder| holder.node == *id);
                (node.shard == source || is_holder).then_some(*id)
            });
            if let Some(node) = survivor {
                return Err(Refused(format!("Node {node} may have the keys of slot {slot}")));
            }
            // The keys of an unfinished import must not become visible.
            if self.host.observe().is_migrating {
                return Err(ConsensusError::refused("A slot migration is in progress"));
            }
            let slots = Box::new(slots.difference(&slots.difference(&record.slots)));
            tracing::warn!("Taking {} slot(s) of a lost shard by request", slots.len());
            let source_version = record.version;
            self.propose(Change::ReassignSlots { source, source_version, target, slots }).await?;
        }
    }

    async fn reset_voters(self: &Arc<Self>, keeps_failed: bool) -> Result<(), ConsensusError> {
        self.metadata().ok_or(NotStrong)?;
        let skipped = self.cluster.read(|cluster| {
            let failed = cluster.nodes().filter(|(_, node)| keeps_failed && node.is_failing());
            failed.map(|(_, node)| node.id).collect()
        });
        // This adopts the newest metadata that any node has.
        let statuses = self.survey_except(&skipped).await.map_err(|error| {
            Refused(format!("{error}. Remove the nodes that are lost with CLUSTER FORGET first."))
        })?;
        let mut first = Metadata::clone(&*self.metadata().ok_or(Conflict)?);
        let logs = statuses
            .iter()
            .filter_map(|it| Some(crate::Member { node: it.node, incarnation: it.voter? }));
        let has_majority =
            logs.filter(|log| first.voters.contains(log)).count() > first.voters.len() / 2;
        // During a change of the voters, a majority of them all may not be enough.
        if has_majority && self.await_leader().await.is_ok() {
            return Err(ConsensusError::refused("A majority of the voters is available"));
        }
        tracing::warn!("Starting a new consensus log from revision {} by request", first.revision);
        first.revision = first.revision.saturating_add(GENERATION_GAP);
        first.generation = first.revision;
        let _lifecycle = self.raft_lifecycle.lock().await;
        self.start_log(first).await.map(drop)
    }
}

fn check_settled(status: &Status) -> Result<(), ConsensusError> {
    match status.is_settled {
        true => Ok(()),
        false => Err(Refused(format!("Node {} is moving slots or failing over", status.node))),
    }
}
