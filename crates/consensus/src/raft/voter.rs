//! The Raft instance of a voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::StreamAppendError;
use openraft::rt::WatchReceiver;
use openraft::{
    ChangeMembers, Config, EmptyNode, Instant, Raft, ReadPolicy, ServerState, SnapshotPolicy,
};
use parking_lot::Mutex;

use super::network::{Network, REQUEST_TIMEOUT_MIN};
use super::timing::Observation;
use super::{RaftRequest, Store, Types};
use crate::ConsensusError::{self, NoQuorum};
use crate::env::monotonic_ms;
use crate::metadata::{Change, Member, Metadata};
use crate::rpc::{Transport, encode};

/// The log is compacted when it has this many entries.
const LOG_ENTRIES_MAX: u64 = 16;

/// The time limit for the election of the only voter, which needs a few fsyncs.
const INITIALIZE_TIMEOUT: Duration = Duration::from_secs(10);

/// A leader keeps its role without a majority. It is no longer reported as one after this time,
/// which is the longest election timeout with healthy disks.
const MAJORITY_AGE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct Voter {
    raft: Raft<Types, Store>,
    store: Store,
    election_ms: u64,
    /// The last Raft term that had a leader, or the one in which this instance started, and the
    /// last time at which there was no leader.
    settled: Arc<Mutex<(Option<u64>, u64)>>,
}

impl Voter {
    /// Starts an instance with the election timeout `election_ms`. `base_ms` is the timeout that
    /// other voters may use.
    pub(crate) async fn start(
        store: Store,
        transport: Arc<Transport>,
        (base_ms, election_ms): (u64, u64),
    ) -> Result<Self, ConsensusError> {
        let config = Config {
            heartbeat_interval: base_ms / 2,
            election_timeout_min: election_ms,
            election_timeout_max: 2 * election_ms,
            enable_pre_vote: Some(true),
            // A restarted leader needs a new election. It has not saved its commit index, so its
            // reads could be stale. With a full disk, it would also prevent the election of another
            // voter.
            enable_leader_restore: Some(false),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(LOG_ENTRIES_MAX),
            max_in_snapshot_log_to_keep: 2,
            max_payload_entries: 4,
            ..Config::default()
        };
        let timeout = REQUEST_TIMEOUT_MIN.max(Duration::from_millis(election_ms));
        let network = Network { transport, timeout };
        let raft = Raft::new(store.id(), config.into(), network, store.clone(), store.clone());
        let raft = raft.await.map_err(ConsensusError::refused)?;
        Ok(Self { raft, store, election_ms, settled: Arc::new((None, monotonic_ms()).into()) })
    }

    /// Starts a log in which this node is the only voter.
    pub(crate) async fn initialize(
        &self,
        mut metadata: Metadata,
    ) -> Result<Metadata, ConsensusError> {
        metadata.voters = [self.id()].into();
        let members = BTreeMap::from([(self.id(), EmptyNode {})]);
        self.raft.initialize(members).await.map_err(ConsensusError::refused)?;
        let wait = self.raft.wait(Some(INITIALIZE_TIMEOUT));
        wait.state(ServerState::Leader, "initialize").await.map_err(|_| NoQuorum)?;
        Ok(self.propose(Change::Create(Box::new(metadata))).await?.1)
    }

    pub(crate) async fn stop(self) {
        // An error means that the instance has already stopped.
        _ = self.raft.shutdown().await;
    }

    pub(crate) fn id(&self) -> Member {
        self.store.id()
    }

    /// See [`Store::save_ms`].
    pub(crate) fn save_ms(&self) -> u64 {
        self.store.save_ms()
    }

    /// Returns the inputs for the choice of the election timeout. Must be called periodically.
    pub(crate) fn observe(&self) -> Observation {
        let vote = self.raft.metrics().borrow_watched().vote;
        let (term, now_ms) = (vote.leader_id.term, monotonic_ms());
        let (settled_term, since_ms) = &mut *self.settled.lock();
        // The metrics have the term 0 until the instance has read its log.
        if term > 0 && (vote.committed || settled_term.is_none()) {
            *settled_term = Some(term);
        }
        if !vote.committed {
            *since_ms = now_ms;
        }
        Observation {
            election_ms: self.election_ms,
            settled_ms: now_ms - *since_ms,
            save_ms: self.save_ms(),
            elections: term.saturating_sub(settled_term.unwrap_or(term)),
        }
    }

    /// Returns the state that this instance has applied.
    pub(crate) fn metadata(&self) -> Result<Metadata, ConsensusError> {
        self.store.metadata_after(0).ok_or(NoQuorum)
    }

    /// Returns `true` if this node considers itself the leader. It may have been replaced.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    /// Returns `true` if this node is the leader, and a majority has recently confirmed that.
    pub(crate) fn leads_majority(&self) -> bool {
        let acked_at = self.raft.metrics().borrow_watched().last_quorum_acked;
        let is_recent = acked_at.is_some_and(|at| at.elapsed() < MAJORITY_AGE_MAX);
        // The only voter sends no heartbeats.
        self.is_leader() && (is_recent || self.voters() == ([self.id()].into(), true))
    }

    /// Asks another voter to start an election at once. That needs no write to this node's log.
    pub(crate) async fn transfer_leadership(&self, successor: Member) {
        // An error means that the instance has stopped, which also ends its leadership.
        _ = self.raft.trigger().transfer_leader(successor).await;
    }

    /// Returns the error that has stopped the instance, such as a full disk.
    pub(crate) fn failure(&self) -> Option<String> {
        self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }

    /// Returns metadata with every change that committed before the call. Fails on a follower.
    pub(crate) async fn read(&self) -> Result<Metadata, ConsensusError> {
        self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map_err(|_| NoQuorum)?;
        self.metadata()
    }

    /// Commits a change. Returns whether it had an effect, and the metadata after it.
    pub(crate) async fn propose(&self, change: Change) -> Result<(bool, Metadata), ConsensusError> {
        let response = self.raft.client_write(change).await.map_err(|_| NoQuorum)?;
        Ok((response.data, self.metadata()?))
    }

    /// Returns the newest set of voters, and whether the change to that set is complete.
    pub(crate) fn voters(&self) -> (BTreeSet<Member>, bool) {
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        let (membership, sets) = (stored.membership(), stored.membership().get_joint_config());
        let is_complete = sets.len() == 1 && membership.non_write_voter_ids().next().is_none();
        (sets.last().cloned().unwrap_or_default(), is_complete)
    }

    pub(crate) async fn set_voters(&self, voters: BTreeSet<Member>) -> Result<(), ConsensusError> {
        for added in voters.difference(&self.voters().0) {
            // A node that fails meanwhile must not delay the choice of another one.
            let time_limit = REQUEST_TIMEOUT_MIN.max(Duration::from_millis(2 * self.election_ms));
            let caught_up =
                tokio::time::timeout(time_limit, self.raft.add_learner(*added, EmptyNode {}, true));
            caught_up.await.ok().and_then(Result::ok).ok_or(NoQuorum)?;
        }
        self.raft.change_membership(voters, false).await.map_err(|_| NoQuorum)?;
        // An interrupted change leaves learners behind.
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        let learners: BTreeSet<Member> = stored.membership().non_write_voter_ids().collect();
        if !learners.is_empty() {
            _ = self.raft.change_membership(ChangeMembers::RemoveNodes(learners), false).await;
        }
        Ok(())
    }

    /// Handles a message from another voter, and returns the encoded response.
    pub(crate) async fn handle(&self, request: RaftRequest) -> Vec<u8> {
        let raft = &self.raft;
        match request {
            RaftRequest::Append(it) => {
                let result = raft.append_entries(it).await.map_err(|_| NoQuorum);
                encode(&result.map(|it| it.map_err(StreamAppendError::from)))
            }
            RaftRequest::PreVote(it) => encode(&raft.pre_vote(it).await.map_err(|_| NoQuorum)),
            RaftRequest::Vote(it) => encode(&raft.vote(it).await.map_err(|_| NoQuorum)),
            RaftRequest::TransferLeader(it) => {
                encode(&raft.handle_transfer_leader(it).await.map_err(|_| NoQuorum))
            }
            RaftRequest::Snapshot(vote, machine) => {
                let installed = raft.install_full_snapshot(vote, machine.into_snapshot()).await;
                encode(&installed.map_err(|_| NoQuorum))
            }
        }
    }
}
