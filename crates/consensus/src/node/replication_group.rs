//! A replication group: a cluster with one shard that forms by itself, and whose clients find the
//! primary as they would with Sentinel. See `docs/internals/replication-groups.md`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tsubame_cluster::state::FailoverMode;
use tsubame_cluster::{NodeId, SLOTS};

use super::state::State;
use super::{Admission, Consensus};
use crate::ConsensusError::{self, Refused};
use crate::env::monotonic_ms;
use crate::message::{GroupStatus, Origin, Request, Status};
use crate::metadata::{Mode, Shard, VOTERS_MIN};

/// The interval between the attempts of an interim primary to hand over.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(500);

/// The group as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    /// Increases with every election.
    pub term: u64,
    pub primary: NodeId,
    /// All nodes with a known address, including this one.
    pub nodes: Vec<GroupNode>,
}

/// One member of a [`GroupView`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupNode {
    pub id: NodeId,
    /// It has answered within the node timeout.
    pub is_reachable: bool,
    /// It is reachable, and is the primary or an in-sync replica.
    pub is_usable: bool,
    pub is_voter: bool,
    /// It does not have `replica-priority 0`.
    pub allows_failover: bool,
    /// The end of its replication log in bytes.
    pub offset: u64,
    /// `None` if it has not answered since this process started.
    pub sentinel_port: Option<u16>,
}

impl Consensus {
    /// Returns `None` until this node knows of a primary.
    pub fn group_view(&self) -> Option<GroupView> {
        let (state, now_ms) = (self.state.lock(), monotonic_ms());
        let metadata = state.metadata.as_ref().filter(|it| it.mode == Mode::Strong)?;
        let record = metadata.shards.values().find(|record| !record.slots.is_empty())?;
        let own = (self.status(&state), now_ms);
        let describe = |&id: &NodeId| {
            let answer = if id == own.0.node { Some(&own) } else { state.answers.get(&id) };
            let is_reachable =
                answer.is_some_and(|(_, sent_ms)| now_ms - sent_ms <= state.view.timeout_ms);
            let status = answer.map(|(status, _)| status);
            let is_refusing = id == own.0.node
                && id == record.primary.member.node
                && self.admission() == Admission::Refuse;
            GroupNode {
                id,
                is_reachable,
                is_usable: is_reachable
                    && !is_refusing
                    && status.is_some_and(|it| is_usable(record, it)),
                is_voter: metadata.voters.iter().any(|voter| voter.node == id),
                allows_failover: status.is_none_or(|it| it.allows_failover),
                offset: status.map_or(0, |it| it.offset),
                sentinel_port: status.and_then(|it| Some(it.group.as_ref()?.sentinel_port)),
            }
        };
        let nodes = state.view.nodes.keys().map(describe).collect();
        Some(GroupView { term: record.term, primary: record.primary.member.node, nodes })
    }

    pub(super) fn group_status(&self, state: &State) -> Option<GroupStatus> {
        self.options.group.as_ref().map(|group| GroupStatus {
            name: group.name.clone(),
            sentinel_port: group.sentinel_port,
            known_nodes: state.view.nodes.len(),
            has_priority: state.view.allows_failover,
            is_founded: state.view.owner.is_some(),
            origin: state.origin.clone(),
        })
    }

    /// Fails unless both nodes are in groups of the same name, or neither is in one.
    pub(super) fn check_same_group(&self, peer: &Status) -> Result<(), ConsensusError> {
        match self.options.group.as_ref().map(|it| &it.name)
            == peer.group.as_ref().map(|it| &it.name)
        {
            true => Ok(()),
            false => Err(Refused(format!("Node {} has another group-name", peer.node))),
        }
    }

    /// Gives a member that has no role yet its role: the founder takes all slots, and every other
    /// node replicates their owner. Fails rather than replace data that the owner may lack.
    pub(super) async fn join_replication_group(self: &Arc<Self>) -> Result<(), ConsensusError> {
        let Some(group) = &self.options.group else { return Ok(()) };
        let is_idle = |it: &tsubame_cluster::state::Cluster| {
            it.myself().is_primary() && it.myself().slots.is_empty()
        };
        if !self.cluster.read(is_idle) {
            return Ok(());
        }
        self.refresh_view();
        let (own, owner) = {
            let state = self.state.lock();
            (self.status(&state), state.view.owner)
        };
        let Some(origin) = origin_of(&own) else { return Ok(()) };
        let Some(owner) = owner else {
            if self.choose_founder(group.size).await? == own.node {
                tracing::info!("Founding the group {} with the data of this node", group.name);
                self.state.lock().is_interim = !has_priority(&own);
                self.cluster
                    .with(|it, _| it.add_slots(0..SLOTS))
                    .map_err(ConsensusError::refused)?;
            }
            return Ok(());
        };
        if !origin_of(&self.send_heartbeat(owner).await?).is_some_and(|it| it.includes(origin)) {
            return Err(Refused(format!(
                "This node has data that the group {} may lack. To give that data up, start the \
                 node with an empty directory",
                group.name
            )));
        }
        let joined = self.cluster.with(|it, _| it.replicate(owner.as_bytes(), false));
        joined.map_err(ConsensusError::refused)
    }

    /// Returns the node whose data includes that of all others. Every node gets the same result.
    async fn choose_founder(self: &Arc<Self>, size: usize) -> Result<NodeId, ConsensusError> {
        let statuses = self.survey().await?;
        let is_ready = |status: &Status| {
            let group = status.group.as_ref().filter(|it| it.origin.is_some());
            status.revision == 0 && group.is_some_and(|it| it.known_nodes == size && !it.is_founded)
        };
        if size == 0 {
            return Err(ConsensusError::refused(
                "Set group-members, or add this node with `tsubame cluster add-node`",
            ));
        } else if !statuses.iter().all(is_ready) {
            let known = statuses.len();
            return Err(Refused(format!(
                "A new group needs exactly its {size} group-members, with their data loaded. This \
                 node knows {known}"
            )));
        }
        let includes_all = |status: &&Status| {
            let mut others = statuses.iter().filter(|it| it.node != status.node);
            others
                .all(|it| origin_of(status).zip(origin_of(it)).is_some_and(|(a, b)| a.includes(b)))
        };
        let address = |status: &&Status| {
            self.cluster.read(|cluster| {
                let address = &cluster.node(cluster.find(&status.node)?).address;
                Some((address.bus_port, status.node))
            })
        };
        let founder =
            statuses.iter().filter(includes_all).min_by_key(|it| (!has_priority(it), address(it)));
        founder.map(|it| it.node).ok_or(ConsensusError::refused(
            "Several members have data, and none is known to have all of it. Keep the files of the \
             former primary, and start the other members with empty directories",
        ))
    }

    /// On the primary, forgets a member whose address another node has taken, as after the loss of
    /// its disk. Waits until the group has all of its copies without it.
    pub(super) fn forget_replaced_member(&self) {
        let Some(group) = &self.options.group else { return };
        let state = self.state.lock();
        let is_complete = |record: &&Shard| record.members.len() >= group.size.max(VOTERS_MIN);
        let record = state.active_term().and(state.record()).filter(is_complete);
        let Some(holders) = record.map(|it| Vec::from_iter(it.holders().map(|it| it.node))) else {
            return;
        };
        drop(state);
        let replaced = self.cluster.read(|cluster| {
            let mut nodes = cluster.nodes().map(|(_, node)| node);
            nodes.find(|it| cluster.is_replaced(it) && !holders.contains(&it.id)).map(|it| it.id)
        });
        if let Some(id) = replaced
            && self.cluster.with(|cluster, now| cluster.forget(now, id.as_bytes())).is_ok()
        {
            tracing::info!("Removed the member {id}, because another node has its address");
        }
    }

    /// Asks the in-sync replica with the longest log to take over.
    pub(super) async fn fail_over(self: &Arc<Self>) -> Result<(), ConsensusError> {
        self.await_leader().await?;
        let record = self.state.lock().record().cloned().ok_or(ConsensusError::NoReplica)?;
        let answers = join_all(record.holders().map(|it| self.send_heartbeat(it.node))).await;
        let (primary, replicas): (Vec<_>, Vec<_>) =
            answers.into_iter().flatten().partition(|it| it.node == record.primary.member.node);
        if replicas.iter().any(|it| it.is_taking_over) {
            return Err(ConsensusError::FailoverInProgress);
        }
        let is_fit = |it: &&Status| it.is_electable && it.allows_failover && is_usable(&record, it);
        // A sick successor would be replaced at once.
        let is_well =
            |it: &&Status| it.fault.is_none() || primary.iter().all(|it| it.fault.is_some());
        let best = replicas
            .iter()
            .filter(is_fit)
            .filter(is_well)
            .max_by_key(|it| (it.fault.is_none(), !it.is_indexing, it.offset));
        let is_forced = !primary.iter().any(|it| it.active_term() == Some(record.term));
        let node = best.ok_or(ConsensusError::NoReplica)?.node;
        self.call(node, Request::Failover { is_forced }, self.request_timeout()).await
    }

    /// Makes an interim primary hand over as soon as a replica can take its place.
    pub(super) async fn run_interim_handover(self: Arc<Self>) {
        loop {
            let is_due = |state: &State| state.is_interim && state.active_term().is_some();
            self.wait_for(|state| is_due(state).then_some(())).await;
            if self.fail_over().await.is_ok() {
                tracing::info!("Handing over to a replica, because this node allows no failover");
            }
            tokio::time::sleep(HANDOVER_INTERVAL).await;
        }
    }

    pub(super) fn start_failover(&self, is_forced: bool) -> Result<(), ConsensusError> {
        let mode = if is_forced { FailoverMode::Force } else { FailoverMode::Coordinated };
        let started = self.cluster.with(|cluster, now| cluster.start_manual_failover(now, mode));
        self.refresh_view();
        self.notify();
        started.map_err(|error| Refused(error.to_string().replacen("ERR ", "", 1)))
    }
}

fn has_priority(status: &Status) -> bool {
    status.group.as_ref().is_some_and(|it| it.has_priority)
}

fn origin_of(status: &Status) -> Option<&Origin> {
    status.group.as_ref()?.origin.as_ref()
}

fn is_usable(record: &Shard, status: &Status) -> bool {
    match status.node == record.primary.member.node {
        true => status.run == record.primary.run,
        false => {
            !status.is_unconfirmed() && status.member().is_some_and(|it| record.has_all_writes(&it))
        }
    }
}
