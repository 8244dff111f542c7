//! The duties of the Raft leader: it maintains the voters, completes the switch to the strong mode,
//! keeps the lease period up to date, and removes the records of shards that no longer exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tsubame_cluster::state::Cluster;
use tsubame_cluster::{NodeId, SLOTS, SlotSet};
use xxhash_rust::xxh3::xxh3_64;

use super::Consensus;
use super::group::OPERATION_TIMEOUT;
use super::service::TICK;
use super::state::State;
use crate::ConsensusError;
use crate::metadata::{Change, Member, Metadata, Mode, Update, VOTERS_MIN};
use crate::raft::Voter;
use crate::rpc::encode;

/// A switch to the strong mode suspends failovers, so it is abandoned after this time.
pub(super) const ENABLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A shorter lease would expire between two ticks.
const LEASE_MS_MIN: u64 = 200;

/// The slots of each primary, according to gossip.
pub(super) struct Topology(BTreeMap<NodeId, SlotSet>);

impl Topology {
    /// Fails unless the cluster is complete and this node is not changing it.
    pub(super) fn new(cluster: &Cluster) -> Result<Self, ConsensusError> {
        let primaries = cluster.nodes().filter(|(_, node)| node.is_voting());
        let this = Self(primaries.map(|(_, node)| (node.id, node.slots.clone())).collect());
        Err(ConsensusError::refused(match () {
            () if cluster.nodes().count() < VOTERS_MIN => "The cluster needs at least three nodes",
            () if this.0.values().map(SlotSet::len).sum::<u16>() < SLOTS => {
                "Not all slots are assigned"
            }
            () if !cluster.is_settled() => "A slot migration or a failover is in progress",
            () => return Ok(this),
        }))
    }

    /// Returns the node that creates the consensus group.
    pub(super) fn founder(&self) -> NodeId {
        *self.0.iter().find(|(_, slots)| slots.contains(0)).expect("all slots are assigned").0
    }

    pub(super) fn hash(&self) -> u64 {
        xxh3_64(&encode(&self.0))
    }
}

impl Consensus {
    pub(super) async fn run_leader(self: Arc<Self>) {
        let (mut changes, mut mode_since) = (self.subscribe(), (0, Instant::now()));
        loop {
            self.next_tick(&mut changes, 2 * TICK).await;
            let leader = self.voter().ok().filter(Voter::is_leader);
            let Some((leader, metadata)) = leader.zip(self.metadata()) else { continue };
            if mode_since.0 != metadata.mode_version {
                mode_since = (metadata.mode_version, Instant::now());
            }
            let repaired = timeout(OPERATION_TIMEOUT, self.repair_voters(&leader)).await;
            if let Err(error) = repaired.unwrap_or(Err(ConsensusError::NoQuorum)) {
                tracing::warn!("Could not change the consensus voters, will retry: {error}");
                sleep(10 * TICK).await;
            }
            let change = match metadata.mode {
                Mode::Async => None,
                Mode::Strong => {
                    let state = self.state.lock();
                    let (old_ms, lease_ms) = (metadata.lease_ms, lease_period(&state));
                    let lease =
                        (old_ms != lease_ms).then_some(Change::SetLease { old_ms, lease_ms });
                    lease.or_else(|| abandoned_shard(&state, &metadata))
                }
                Mode::Enabling => match self.record_topology(&metadata).await {
                    Err(error) if mode_since.1.elapsed() > ENABLE_TIMEOUT => {
                        tracing::warn!("Could not enable strong consistency: {error}");
                        mode_since.1 = Instant::now();
                        (!metadata.is_initial).then(|| metadata.change_mode(Mode::Async))
                    }
                    result => result.ok(),
                },
            };
            if let Some(change) = change
                && self.propose(change).await != Ok(true)
            {
                sleep(TICK).await;
            }
        }
    }

    /// Transfers the leadership while this node is a stuck replica. The leader must save the
    /// removal of that replica from the in-sync set, which it cannot do if its disk hangs.
    pub(super) async fn run_leadership_transfer(self: Arc<Self>) {
        let if_needed = |state: &State| {
            let (successor, timeout_ms) = (successor_if_stuck(state)?, state.view.timeout_ms);
            // An election measures the disk of its winner. If all disks are so slow that replicas
            // appear stuck, the voters therefore do not take turns.
            let leader =
                self.voter().ok().filter(|it| it.is_leader() && it.save_ms() < timeout_ms / 4)?;
            Some((leader, successor, timeout_ms))
        };
        loop {
            let (leader, successor, timeout_ms) = self.wait_for(if_needed).await;
            // Nothing is logged, because the log file may be on the same disk.
            leader.transfer_leadership(successor).await;
            sleep(Duration::from_millis(timeout_ms)).await;
        }
    }

    /// Returns the change that enables the strong mode, once all nodes have frozen the same topology.
    async fn record_topology(
        self: &Arc<Self>,
        metadata: &Metadata,
    ) -> Result<Change, ConsensusError> {
        let (statuses, mode_version) = (self.survey().await?, metadata.mode_version);
        let (topology, epoch) = self.cluster.read(|it| (Topology::new(it), it.current_epoch()));
        let topology = topology?;
        let expected = Some((mode_version, topology.hash()));
        if let Some(status) = statuses.iter().find(|status| status.frozen_topology != expected) {
            let problem = "is moving slots, or disagrees about their owners";
            return Err(ConsensusError::Refused(format!("Node {} {problem}", status.node)));
        }
        let shards = statuses.iter().filter_map(|status| {
            Some((status.shard, status.candidate()?, topology.0.get(&status.node)?.clone()))
        });
        let shards: Vec<_> = shards.collect();
        if shards.iter().map(|(id, ..)| id).collect::<BTreeSet<_>>().len() < topology.0.len() {
            return Err(ConsensusError::refused(
                "A primary is loading, or two primaries have the same shard ID",
            ));
        }
        if metadata.voters.len() < self.voters_needed(metadata) {
            return Err(ConsensusError::refused("Too few nodes could become voters"));
        }
        let lease_ms = lease_period(&self.state.lock());
        Ok(Change::Enable { mode_version, lease_ms, epoch, shards })
    }
}

/// If this node's primary reports it as stuck, returns a healthy voter. That is never the primary,
/// whose own disk may be the cause.
fn successor_if_stuck(state: &State) -> Option<Member> {
    let status_of = |node| state.answers.get(node).filter(|_| state.is_working(node));
    let (primary, _) = status_of(&state.record()?.primary.member.node)
        .filter(|(it, _)| it.stuck_replicas.contains(&state.view.me))?;
    let mut voters = state.metadata.as_ref()?.voters.iter();
    let successor = voters.find(|voter| {
        voter.node != primary.node
            && !primary.stuck_replicas.contains(&voter.node)
            && status_of(&voter.node)
                .is_some_and(|(it, _)| it.fault.is_none() && it.voter == Some(voter.incarnation))
    });
    successor.copied()
}

/// A promise has normally ended before an election begins.
fn lease_period(state: &State) -> u64 {
    LEASE_MS_MIN.max(state.view.timeout_ms / 2)
}

/// Returns the removal of a shard that has neither slots nor nodes.
fn abandoned_shard(state: &State, metadata: &Metadata) -> Option<Change> {
    let is_used = |id: &NodeId| {
        state.view.nodes.values().any(|node| node.shard == *id)
            || state.answers.values().any(|(status, _)| status.shard == *id)
    };
    let (id, record) =
        metadata.shards.iter().find(|(id, it)| it.slots.is_empty() && !is_used(id))?;
    Some(record.change(*id, Update::Remove))
}
