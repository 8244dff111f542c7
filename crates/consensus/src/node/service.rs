//! Starts the service, runs its periodic work, and dispatches the requests of other nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tsubame_cluster::ClusterHandle;

use super::commit::Gate;
use super::group::RaftNode;
use super::heartbeat::Contacts;
use super::incarnation::NodeFile;
use super::shared::EditQueue;
use super::state::{Candidacy, State, View};
use super::synced::SyncedFile;
use super::{Host, Options};
use crate::ConsensusError;
use crate::election::{Context, Election};
use crate::env::{self, RpcStream, monotonic_ms, system_ms, watch};
use crate::message::{Request, Status};
use crate::metadata::{Change, Member, Mode, Update};
use crate::rpc::{Transport, encode};
use crate::term::Link;

pub(super) const TICK: Duration = Duration::from_millis(50);

/// The number of inbound RPC connections above which new ones are closed.
const CONNECTIONS_MAX: usize = 4096;

/// The consensus service of a cluster node.
///
/// Lock order: `file`, `synced`, the cluster state, `state`, `raft`.
pub struct Consensus {
    pub(super) gate: Gate,
    pub(super) options: Options,
    pub(super) host: Arc<dyn Host>,
    pub(super) cluster: Arc<ClusterHandle>,
    pub(super) transport: Arc<Transport>,
    pub(super) runtime: Handle,
    pub(super) file: Mutex<NodeFile>,
    pub(super) synced: Mutex<SyncedFile>,
    pub(super) state: Mutex<State>,
    pub(super) raft: Mutex<RaftNode>,
    /// Held while the Raft instance is started or replaced.
    pub(super) raft_lifecycle: tokio::sync::Mutex<()>,
    /// Held while the leader changes the set of voters.
    pub(super) voter_change: tokio::sync::Mutex<()>,
    pub(super) shared_edits: [EditQueue; 3],
    /// Wakes the tasks that would otherwise see a change of `state` only at their next tick.
    changes: watch::Sender<()>,
    connections: Semaphore,
}

impl Consensus {
    /// Loads the state files and starts the thread. Must be called before the cluster bus starts
    /// and the server takes its role. Fails if a file is damaged.
    pub fn start(
        options: Options,
        cluster: Arc<ClusterHandle>,
        host: Arc<dyn Host>,
    ) -> io::Result<Arc<Self>> {
        let repl = host.repl_state();
        let view = cluster.read(|cluster| View::new(cluster, repl));
        let file = NodeFile::open(&options.path, view.me)?;
        let this = Arc::new(Self {
            gate: Gate::default(),
            transport: Arc::new(Transport::new(
                cluster.clone(),
                host.clone(),
                options.source,
                options.unknown_extension,
            )),
            runtime: env::start_runtime(options.stack_bytes)?,
            raft: Mutex::new(RaftNode::open(&options.path, view.me)?),
            raft_lifecycle: tokio::sync::Mutex::default(),
            voter_change: tokio::sync::Mutex::default(),
            shared_edits: Default::default(),
            state: Mutex::new(State::new(view, &file, monotonic_ms())),
            synced: Mutex::new(SyncedFile::new(&options.path)),
            file: Mutex::new(file),
            changes: watch::Sender::new(()),
            connections: Semaphore::new(CONNECTIONS_MAX),
            options,
            host,
            cluster,
        });
        if this.shared_config().has_been_used() {
            this.transport.check_authentication_is_required().map_err(io::Error::other)?;
        }
        this.apply_at_startup();
        this.spawn(this.clone().run_apply());
        this.spawn(this.clone().run_saves());
        this.spawn(this.clone().run_synced_file());
        this.spawn(this.clone().run_group());
        this.spawn(this.clone().run_leader());
        this.spawn(this.clone().run_leadership_transfer());
        this.spawn(this.clone().run_voter_lease());
        this.spawn(this.clone().run_own_port_check());
        this.spawn(this.clone().run_interim_handover());
        this.spawn(this.clone().run_shard());
        Ok(this)
    }

    /// Runs a task on the service thread. The async methods must be called from such a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Serves an inbound RPC connection.
    pub fn accept(self: &Arc<Self>, stream: RpcStream) {
        let this = self.clone();
        self.runtime.spawn(async move {
            let Ok(_permit) = this.connections.try_acquire() else { return };
            if let Err(error) = this.transport.serve(stream, |request| this.handle(request)).await {
                tracing::debug!("Consensus connection closed: {error}");
            }
        });
    }

    /// Returns the encoded response to a request.
    ///
    /// An `async fn` is compiled in each crate that polls it, together with everything that it
    /// awaits. The box keeps Raft in this crate.
    pub(super) fn handle(self: &Arc<Self>, request: Request) -> BoxFuture<'_, Vec<u8>> {
        Box::pin(self.answer(request))
    }

    async fn answer(self: &Arc<Self>, request: Request) -> Vec<u8> {
        match request {
            Request::Heartbeat(heartbeat) => encode(&self.answer_heartbeat(*heartbeat).await),
            Request::Raft(incarnation, request) => match self.voter() {
                Ok(voter)
                    if voter.id().incarnation == incarnation
                        && !self.shuns(&request.sender().node) =>
                {
                    voter.handle(*request).await
                }
                _ => encode(&Err::<(), _>(ConsensusError::NoQuorum)),
            },
            Request::Read => encode(&async { self.voter()?.read().await }.await),
            Request::Propose(change) => encode(&self.commit_change(change).await),
            Request::Relay(change) => encode(&self.ask_leader_for_other(change).await),
            Request::SetVoters(nodes) => encode(&self.set_voters(nodes).await),
            Request::PrepareVoter(metadata) => encode(&self.prepare_voter(*metadata).await),
            Request::Failover { is_forced } => encode(&self.start_failover(is_forced)),
            Request::EntryNames(section) => encode(&self.host.entry_names(section)),
            Request::CreateGroup { copies_min, is_initial } => {
                encode(&self.create_group(copies_min, is_initial).await)
            }
        }
    }

    pub(super) fn notify(&self) {
        self.changes.send_replace(());
    }

    /// Returns a receiver that is notified when the state may have changed.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Waits for the next change or, unless the service is idle, for at most `interval`.
    pub(super) async fn next_tick(&self, changes: &mut watch::Receiver<()>, interval: Duration) {
        let is_idle = !self.options.starts_strong && self.state.lock().metadata.is_none();
        _ = timeout(if is_idle { Duration::MAX } else { interval }, changes.changed()).await;
    }

    /// Waits until `check` returns a value.
    pub(super) async fn wait_for<T>(&self, check: impl Fn(&State) -> Option<T>) -> T {
        let mut changes = self.subscribe();
        loop {
            if let Some(value) = check(&self.state.lock()) {
                return value;
            }
            self.next_tick(&mut changes, TICK).await;
        }
    }

    pub(super) fn refresh_view(&self) {
        let (repl, is_migrating) = (self.host.repl_state(), self.host.observe().is_migrating);
        // Stored under the cluster lock, so that an older view cannot replace a newer one.
        self.cluster.read(|cluster| {
            let mut view = View::new(cluster, repl);
            view.is_settled &= !is_migrating;
            self.state.lock().view = view;
        });
    }

    pub(super) fn status(&self, state: &State) -> Status {
        let status = state.status(self.host.log_end(), self.raft.lock().incarnation());
        let replication_id = self.host.replication_id();
        let is_leader = self.voter().is_ok_and(|voter| voter.leads_majority());
        let server = self.host.observe();
        Status {
            group: self.group_status(state),
            replication_id,
            has_long_command: server.has_long_command,
            is_paused: server.is_paused,
            silent_replicas: server.silent_replicas,
            is_empty_cache: status.offset == 0
                && state.origin.as_ref().is_some_and(|it| !it.has_data)
                && !server.is_persistent,
            is_leader,
            ..status
        }
    }

    /// Sends heartbeats, and proposes the changes that this node's shard needs.
    async fn run_shard(self: Arc<Self>) {
        let (mut changes, mut contacts) = (self.subscribe(), Contacts::new());
        let mut proposal: Option<JoinHandle<()>> = None;
        let mut last_ms = monotonic_ms();
        loop {
            // Writes are paused while this replica catches up in a manual failover.
            let interval = if self.state.lock().view.is_taking_over { TICK / 10 } else { TICK };
            self.next_tick(&mut changes, interval).await;
            let local_fault = self.local_fault();
            self.refresh_view();
            let (mut state, now_ms) = (self.state.lock(), monotonic_ms());
            // If this process was suspended, the silence of other nodes means nothing.
            if now_ms - std::mem::replace(&mut last_ms, now_ms) > state.view.timeout_ms.max(400) / 2
            {
                state.election = Election::default();
                state.health.retain(|_| false);
                state.served_ms = now_ms;
                state.term.iter_mut().for_each(|term| term.restart_timeouts(now_ms));
            }
            let is_primary = state.term.is_some();
            state.update_clock(|clock| clock.tick(system_ms(), now_ms, is_primary));
            self.review_health(&mut state, local_fault, now_ms);
            let change = self.next_change(&mut state, now_ms);
            self.publish(&mut state);
            self.send_heartbeats(&mut state, &mut contacts, now_ms);
            if let Some(change) =
                change.filter(|_| proposal.as_ref().is_none_or(|it| it.is_finished()))
            {
                let this = self.clone();
                proposal = Some(tokio::spawn(async move {
                    let result = this.propose(change.clone()).await;
                    if result.is_err() {
                        this.relay(&change);
                    }
                    if result != Ok(true) {
                        sleep(TICK).await;
                    }
                }));
            }
        }
    }

    fn next_change(&self, state: &mut State, now_ms: u64) -> Option<Change> {
        let metadata =
            state.metadata.clone().filter(|it| it.mode == Mode::Strong && state.is_current)?;
        let (shard, timeout_ms, own) =
            (state.view.shard, state.view.timeout_ms, self.status(state));
        let Some(record) = metadata.shard(&shard) else {
            let primary = state.candidate().filter(|_| state.view.is_primary)?;
            if self.options.group.is_some() {
                return None;
            }
            return Some(Change::AddShard { shard, primary });
        };
        let is_empty_cache =
            state.is_data_lost && own.is_empty_cache && state.are_peers_empty_caches();
        state.is_data_lost = false;
        let State {
            term, election, unconfirmed, answers, health, not_running, view, fences, ..
        } = state;
        let update = if own.claimed_term().is_some() {
            *election = Election::default();
            let (term, online) = (
                term.as_mut().filter(|_| own.active_term().is_some())?,
                self.host.observe().online_replicas,
            );
            let link_of = |member: &Member| match answers.get(&member.node) {
                Some((status, _)) if status.has_replaced(member) => Link::Gone,
                _ if !online.contains(&member.node) => Link::Offline,
                _ if health.is_sicker(&member.node) => Link::Sick,
                Some((status, _))
                    if view.is_in_standby_site(&member.node) && !status.is_taking_over =>
                {
                    Link::Standby
                }
                Some((status, _)) if status.has_long_command => Link::Busy,
                _ => Link::Online,
            };
            // A manual failover pauses all writes until its replica is in the in-sync set.
            let successors = answers.iter().filter(|(_, (status, _))| status.is_taking_over);
            successors.for_each(|(node, _)| term.end_probation(node));
            let members = term.review_members((now_ms, timeout_ms), own.offset, link_of);
            let abandoned = record.imports.iter().find(|name| fences.get(name) != Some(&true));
            let is_held = state.keeps_replicas(members.as_ref(), now_ms);
            members
                .filter(|_| !is_held)
                .map(Update::SetMembers)
                .or(abandoned.copied().map(Update::CancelImport))
        } else {
            let primary = view.nodes.get(&record.primary.member.node);
            let cx = Context {
                record,
                copies_min: metadata.copies_min,
                own: &own,
                answers,
                health,
                is_empty_cache,
                is_primary_flagged: primary.is_some_and(|primary| primary.has_failed),
                is_primary_refusing: not_running.contains(&record.primary.member.node),
                is_linked: view.repl.is_streaming || view.repl.is_loading,
                is_primary_leaving: view.is_primary_leaving,
                is_manual: view.is_failover_requested,
                now_ms,
                timeout_ms,
            };
            state.is_data_lost = cx.is_data_lost();
            if unconfirmed.take_if(|it| it.poll(&cx, |id| view.nodes.contains_key(id))).is_some() {
                self.notify();
            }
            let Some(update) = election.poll(&cx) else {
                // Any new version of the record cancels the proposal.
                let is_withdrawn = state.candidacy == Candidacy::Withdrawn(record.version);
                return is_withdrawn.then(|| record.change(shard, Update::CancelImport(own.node)));
            };
            state.candidacy = Candidacy::Proposed(record.version);
            state.is_interim = !view.allows_failover && !cx.is_manual;
            Some(update)
        };
        Some(record.change(shard, update?))
    }
}
