//! Creates the Raft group, runs this node's voter, and sends proposals to the leader.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{select, select_ok};
use tokio::time::{Instant, sleep, timeout};
use tsubame_cluster::NodeId;

use super::Consensus;
use super::leader::Topology;
use super::service::TICK;
use crate::ConsensusError::{self, NoQuorum};
use crate::env;
use crate::file;
use crate::message::{Payload, Request};
use crate::metadata::{Change, Member, Metadata};
use crate::raft::{Store, Voter, base_election_ms};
use crate::rpc::decode;

/// The time limit for a request that needs several commits.
pub(super) const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// A read that the leader has not answered within this time is also sent through other nodes.
const RELAY_DELAY: Duration = Duration::from_millis(300);

/// The interval at which an unanswered proposal checks whether there is a new leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The delay before a voter that has failed is started again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The interval at which a disk that was slow is measured again.
const MEASURE_INTERVAL: Duration = Duration::from_secs(3);

/// The shortest interval between reports of why the group cannot be created.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The Raft log of this node, and the instance that uses it. Most nodes have neither.
#[derive(Default)]
pub(super) struct RaftNode {
    store: Option<Store>,
    voter: Option<Voter>,
}

impl RaftNode {
    pub(super) fn open(nodes_path: &Path, me: NodeId) -> io::Result<Self> {
        let store = Store::open(file::with_suffix(nodes_path, ".raft"))?;
        Ok(Self { store: store.filter(|store| store.id().node == me), voter: None })
    }

    pub(super) fn incarnation(&self) -> Option<u64> {
        self.store.as_ref().map(|store| store.id().incarnation)
    }
}

impl Consensus {
    pub(super) fn voter(&self) -> Result<Voter, ConsensusError> {
        self.raft.lock().voter.clone().ok_or(NoQuorum)
    }

    pub(super) fn request_timeout(&self) -> Duration {
        Duration::from_millis((self.state.lock().view.timeout_ms / 2).clamp(500, 3000))
    }

    /// Commits a change and adopts the result. Returns whether this copy of the proposal had an
    /// effect. After an error, the change may still commit.
    pub(super) async fn propose(self: &Arc<Self>, change: Change) -> Result<bool, ConsensusError> {
        let (leader, time_limit) = (self.find_leader().await?, 2 * self.request_timeout());
        let answer = pin!(self.call(leader, Request::Propose(change), time_limit));
        // A leader whose disk hangs does not answer, even after it has been replaced.
        let replaced = pin!(async {
            loop {
                sleep(LEADER_CHECK_INTERVAL).await;
                if self.find_leader().await.is_ok_and(|it| it != leader) {
                    return Err(NoQuorum);
                }
            }
        });
        let (has_effect, metadata) = select(answer, replaced).await.factor_first().0?;
        self.adopt(metadata).await.map(|()| has_effect)
    }

    /// Asks other nodes to propose a change, without waiting. The leader may be a primary that only
    /// its replicas cannot reach.
    pub(super) fn relay(self: &Arc<Self>, change: &Change) {
        for node in self.relays() {
            self.runtime.spawn(self.clone().ask_through(node, Some(change.clone())));
        }
    }

    /// Adopts every change that committed before the call, if necessary through another node.
    pub(super) async fn read_latest(self: &Arc<Self>) -> Result<(), ConsensusError> {
        let relayed =
            |node| sleep(RELAY_DELAY).then(move |()| self.clone().ask_through(node, None)).boxed();
        let direct = self.find_leader().map(|leader| leader.map(drop)).boxed();
        let reads = select_ok([direct].into_iter().chain(self.relays().into_iter().map(relayed)));
        let result = timeout(self.request_timeout(), reads).await;
        result.ok().and_then(Result::ok).map(drop).ok_or(NoQuorum)
    }

    /// Handles [`Request::Relay`].
    pub(super) async fn ask_leader_for_other(
        self: &Arc<Self>,
        change: Option<Change>,
    ) -> Result<Metadata, ConsensusError> {
        match change {
            Some(change) => _ = self.propose(change).await?,
            None => _ = self.find_leader().await?,
        }
        self.metadata().map(Arc::unwrap_or_clone).ok_or(NoQuorum)
    }

    /// Returns the other voters and the other nodes of this shard.
    fn relays(&self) -> BTreeSet<NodeId> {
        let state = self.state.lock();
        let voters = state.metadata.iter().flat_map(|it| &it.voters).map(|voter| voter.node);
        voters.filter(|node| *node != state.view.me).chain(state.shard_peers()).collect()
    }

    async fn ask_through(
        self: Arc<Self>,
        node: NodeId,
        change: Option<Change>,
    ) -> Result<(), ConsensusError> {
        let time_limit = 3 * self.request_timeout();
        self.adopt(self.transport.call(node, &Request::Relay(change), time_limit).await?).await
    }

    /// Returns the leader, and adopts every change that committed before the call.
    pub(super) async fn find_leader(self: &Arc<Self>) -> Result<NodeId, ConsensusError> {
        let metadata = self.metadata().filter(|it| !it.voters.is_empty()).ok_or(NoQuorum)?;
        let time_limit = self.request_timeout();
        // A request that is in progress is not cancelled, so that its connection can be reused.
        let (_searching, is_over) = tokio::sync::watch::channel(());
        let reads = metadata.voters.iter().map(|&Member { node, .. }| {
            let (this, is_over) = (self.clone(), is_over.clone());
            let read = self.runtime.spawn(async move {
                while is_over.has_changed().is_ok() {
                    match this.call::<Metadata>(node, Request::Read, time_limit).await {
                        Ok(metadata) => return Some((node, metadata)),
                        Err(_) => sleep(TICK).await,
                    }
                }
                None
            });
            read.map(|result| result.ok().flatten().ok_or(NoQuorum))
        });
        let ((leader, metadata), _) =
            timeout(time_limit, select_ok(reads)).await.map_err(|_| NoQuorum)??;
        self.adopt(metadata).await.map(|()| leader)
    }

    /// Sends a request to a node, which may be this one.
    pub(super) async fn call<T: Payload>(
        self: &Arc<Self>,
        node: NodeId,
        request: Request,
        time_limit: Duration,
    ) -> Result<T, ConsensusError> {
        if node != self.state.lock().view.me {
            return self.transport.call(node, &request, time_limit).await;
        }
        decode(&timeout(time_limit, self.handle(request)).await.map_err(|_| NoQuorum)?)
    }

    /// Handles a proposal on the leader.
    pub(super) async fn commit_change(
        self: &Arc<Self>,
        change: Change,
    ) -> Result<(bool, Metadata), ConsensusError> {
        let committed = self.voter()?.propose(change).await;
        self.notify();
        committed
    }

    /// Makes sure that this node has the metadata. If no node has any, the owner of slot 0 creates it.
    pub(super) async fn join_group(
        self: &Arc<Self>,
        is_initial: bool,
    ) -> Result<(), ConsensusError> {
        if self.metadata().is_some() {
            return Ok(());
        }
        self.refresh_view();
        let founder = self.cluster.read(Topology::new)?.founder();
        let copies_min = if self.options.starts_async_group { 0 } else { self.options.copies_min };
        let request = Request::CreateGroup { copies_min, is_initial };
        self.adopt(self.call(founder, request, OPERATION_TIMEOUT).await?).await
    }

    pub(super) async fn create_group(
        self: &Arc<Self>,
        copies_min: usize,
        is_initial: bool,
    ) -> Result<Metadata, ConsensusError> {
        let _lifecycle = self.raft_lifecycle.lock().await;
        if self.metadata().is_none() {
            // If any node has metadata, this node adopts it with the answer.
            self.survey().await?;
        }
        if let Some(metadata) = self.metadata() {
            return Ok(Metadata::clone(&metadata));
        }
        if self.cluster.read(Topology::new)?.founder() != *self.cluster.map().my_id() {
            return Err(ConsensusError::Conflict);
        }
        let copies_min = copies_min.max(self.options.group.is_none().into());
        self.start_log(Metadata::new(env::random(), copies_min, is_initial)).await
    }

    /// Starts a Raft log with this node as the only voter. The caller holds `raft_lifecycle`.
    pub(super) async fn start_log(
        self: &Arc<Self>,
        first: Metadata,
    ) -> Result<Metadata, ConsensusError> {
        let metadata = self.create_voter(&first).await?.initialize(first).await?;
        self.adopt(metadata.clone()).await.map(|()| metadata)
    }

    pub(super) async fn prepare_voter(
        self: &Arc<Self>,
        metadata: Metadata,
    ) -> Result<Member, ConsensusError> {
        let generation = metadata.generation;
        self.adopt(metadata).await?;
        let _lifecycle = self.raft_lifecycle.lock().await;
        let current = self.metadata().filter(|it| it.generation == generation);
        let metadata = current.ok_or(ConsensusError::Conflict)?;
        match self.store_for(&metadata) {
            Some(_) => Ok(self.voter()?.id()),
            None => Ok(self.create_voter(&metadata).await?.id()),
        }
    }

    /// Keeps the voter running, and obtains the metadata after a start.
    pub(super) async fn run_group(self: Arc<Self>) {
        let (mut changes, mut logged_at) = (self.subscribe(), Instant::now());
        loop {
            self.next_tick(&mut changes, 2 * TICK).await;
            self.transport.close_idle_connections();
            self.forget_replaced_member();
            if let Err(error) = self.supervise_voter().await {
                tracing::warn!("The consensus voter has stopped, will retry: {error}");
                sleep(RESTART_DELAY).await;
            }
            if let Err(error) = self.obtain_metadata().await
                && logged_at.elapsed() > LOG_INTERVAL
            {
                tracing::warn!("Waiting for the metadata of strong consistency: {error}");
                logged_at = Instant::now();
            }
        }
    }

    async fn obtain_metadata(self: &Arc<Self>) -> Result<(), ConsensusError> {
        self.join_replication_group().await?;
        if self.options.starts_strong {
            self.join_group(true).await?;
        }
        if !self.state.lock().is_current {
            self.read_latest().await?;
            let mut state = self.state.lock();
            // In another mode, the node first leaves the strong mode without its last records.
            state.is_current |= state.mode() == crate::Mode::Strong;
            self.notify();
        }
        Ok(())
    }

    async fn supervise_voter(self: &Arc<Self>) -> Result<(), ConsensusError> {
        let _lifecycle = self.raft_lifecycle.lock().await;
        let known = self.metadata();
        let Some((store, known)) = known.and_then(|it| Some((self.store_for(&it)?, it))) else {
            self.stop_voter().await;
            return Ok(());
        };
        let voter = match self.voter() {
            Ok(voter) => voter,
            Err(_) => self.start_voter(store.clone(), 0).await?,
        };
        if let Some(failure) = voter.failure() {
            self.stop_voter().await;
            return Err(ConsensusError::Storage(failure));
        }
        if let Some(metadata) = store.metadata_after(known.revision) {
            self.adopt(metadata).await?;
        }
        self.review_election_timeout(&voter, store).await
    }

    async fn review_election_timeout(
        &self,
        voter: &Voter,
        store: Store,
    ) -> Result<(), ConsensusError> {
        let (base_ms, seen) =
            (base_election_ms(self.state.lock().view.timeout_ms), voter.observe());
        if seen.is_review_due(base_ms) || seen.save_ms > base_ms && seen.settled_ms > 0 {
            store.measure(MEASURE_INTERVAL).await?;
        }
        // A restart would end the term of a leader.
        let Some(election_ms) = seen.better_timeout(base_ms).filter(|_| !voter.is_leader()) else {
            return Ok(());
        };
        tracing::warn!(
            "Changing the election timeout of the consensus voter to {election_ms} ms: a recent \
             write to its log took {} ms, and {} election(s) have had no result",
            seen.save_ms,
            seen.elections
        );
        self.stop_voter().await;
        self.start_voter(store, election_ms).await.map(drop)
    }

    fn store_for(&self, metadata: &Metadata) -> Option<Store> {
        let me = self.state.lock().view.me;
        self.raft.lock().store.clone().filter(|it| it.belongs_to(metadata) && it.id().node == me)
    }

    async fn create_voter(&self, metadata: &Metadata) -> Result<Voter, ConsensusError> {
        self.stop_voter().await;
        let old = self.raft.lock().store.take();
        old.iter().for_each(Store::close);
        let id = Member { node: self.state.lock().view.me, incarnation: env::random() };
        let path = file::with_suffix(&self.options.path, ".raft");
        self.start_voter(Store::create(path, id, metadata).await?, 0).await
    }

    /// Starts the voter with an election timeout of at least `election_ms`.
    async fn start_voter(&self, store: Store, election_ms: u64) -> Result<Voter, ConsensusError> {
        let base_ms = base_election_ms(self.state.lock().view.timeout_ms);
        let timeouts = (base_ms, election_ms.max(base_ms));
        let voter = Voter::start(store.clone(), self.transport.clone(), timeouts).await?;
        *self.raft.lock() = RaftNode { store: Some(store), voter: Some(voter.clone()) };
        Ok(voter)
    }

    async fn stop_voter(&self) {
        let voter = self.raft.lock().voter.take();
        if let Some(voter) = voter {
            voter.stop().await;
        }
    }
}
