//! Connects the consensus service to the server: its startup and shutdown, and the start of a term.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tsubame_base::shard::WakeSet;
use tsubame_base::sys::{monotonic_ms, unix_ms};
use tsubame_cluster::ClusterHandle;
use tsubame_cluster::role::Role;
use tsubame_config::{AppendFsync, ClusterConsistency, Config};
use tsubame_consensus::{
    Blob, Consensus, ConsensusError, Fault, Fsync, LoadedData, Observation, Options, Origin,
    RoleRequest, Section,
};

use super::cluster::{Host, request_cluster_role};
use crate::dispatch::{Executor, STACK_BYTES, under_barrier};
use crate::persistence::{Persistence, reconcile_slots_with_keys};
use crate::replication::{connect, request_role};
use crate::server::replication::ReplicaState;
use crate::server::{PauseKind, RejectReason, Server};
use crate::session::Message;

/// A transaction that is still running has had a time slice within this time.
const SLICE_INTERVAL_MS: u64 = 100;

pub(super) fn start(
    host: &Arc<Host>,
    cluster: &Arc<ClusterHandle>,
    source: Option<IpAddr>,
) -> io::Result<Arc<Consensus>> {
    let config = &host.server.config;
    let options = Options {
        path: std::path::absolute(config.cluster_config_file.path())?,
        starts_strong: config.cluster_consistency.get() == ClusterConsistency::Strong
            || config.is_group(),
        copies_min: config.cluster_copies_min.get(),
        group: super::group::options(config),
        starts_async_group: config.is_group()
            && config.group_consistency.get() == ClusterConsistency::Async,
        ignores_users: config.cluster_ignore_shared_users.get(),
        source,
        stack_bytes: STACK_BYTES,
        unknown_extension: config.send_unknown_extension.get(),
    };
    let consensus = Consensus::start(options, cluster.clone(), host.clone())?;
    host.server.deployment.set_consensus(consensus.clone());
    if config.is_group() {
        consensus.spawn(super::group::share_users(host.server.clone(), consensus.clone()));
    }
    Ok(consensus)
}

/// Reports the data that was loaded at startup, before any replication link starts.
pub fn record_loaded_data(server: &Server) {
    if let Some(consensus) = server.consensus() {
        let is_from_aof = server.config.appendonly.get();
        let has_libraries = server.scripting.functions.get().libraries().next().is_some();
        let has_data = server.engine.store.has_keys() || has_libraries;
        // A server that starts as a primary continues the loaded history under a new ID.
        let source = server.replication.history().previous.map(|(id, end)| (id.to_string(), end));
        let origin = Origin { has_data, source };
        consensus.data_loaded(&LoadedData { position: position(server), is_from_aof, origin });
    }
}

/// Reports a clean shutdown, after replication has stopped and the AOF is closed.
pub fn record_shutdown(server: &Server) {
    if let Some(consensus) = server.consensus() {
        consensus.record_shutdown(position(server), syncs_always(&server.config));
    }
}

fn syncs_always(config: &Config) -> bool {
    config.appendonly.get()
        && config.appendfsync.get() == AppendFsync::Always
        && !config.no_appendfsync_on_rewrite.get()
}

fn position(server: &Server) -> (String, u64) {
    (server.replication.history().id.to_string(), server.engine.oplog.end())
}

fn disk_fault(server: &Server) -> Option<Fault> {
    let is_hung = Persistence::of(server).aof.blocked_for_ms() > server.config.node_timeout_ms();
    match is_hung || server.status.is_rejecting(RejectReason::AofWriteFailed) {
        true => Some(Fault::Disk),
        false => server.status.is_rejecting(RejectReason::SaveFailed).then_some(Fault::Snapshot),
    }
}

impl tsubame_consensus::Host for Host {
    fn log_end(&self) -> u64 {
        self.server.engine.oplog.end()
    }

    fn replication_id(&self) -> String {
        self.server.replication.history().id.to_string()
    }

    fn fsync(&self) -> Fsync {
        let (server, config) = (&self.server, &self.server.config);
        // Read first, because it can advance without an fsync after the settings have changed.
        let synced = server.engine.durable_offset.synced();
        let aof = &Persistence::of(server).aof;
        // A node that is shutting down acknowledges only synced data, so that its incarnation
        // survives a kill at the end of a grace period.
        let is_stopping = aof.is_shutting_down() && config.appendonly.get();
        match (syncs_always(config), aof.has_base()) {
            (true, true) => Fsync::UpTo(synced),
            (true, false) => Fsync::Unavailable,
            (false, true) if is_stopping => Fsync::UpTo(synced),
            (false, _) => Fsync::Off,
        }
    }

    fn observe(&self) -> Observation {
        let server = &*self.server;
        let Server { config, replication, slot_migrations, status, .. } = server;
        let now_ms = monotonic_ms();
        let mut online = replication.replicas();
        online.retain(|it| it.state() == ReplicaState::Online);
        let since_ms = now_ms.saturating_sub(config.node_timeout_ms() / 2);
        let silent = online.iter().filter(|it| it.last_input_ms.load(Ordering::Relaxed) < since_ms);
        // With a failing AOF, this node withholds its acknowledgements.
        let is_reading = replication.is_reading.load(Ordering::Relaxed)
            && !status.is_rejecting(RejectReason::AofWriteFailed);
        Observation {
            disk_fault: disk_fault(server),
            is_persistent: config.appendonly.get()
                || !config.save.get().is_empty()
                || !config.backup_url.is_empty(),
            has_long_command: server.engine.store.lock_table.has_owners()
                || now_ms < status.long_barrier_ms.load(Ordering::Relaxed) + SLICE_INTERVAL_MS,
            is_paused: server.pause.kind(unix_ms()) == Some(PauseKind::All),
            is_migrating: slot_migrations.is_any_running(true)
                || slot_migrations.is_any_running(false),
            online_replicas: online.iter().filter_map(|it| it.node).collect(),
            silent_replicas: silent.filter_map(|it| it.node).collect(),
            awaited_offset: is_reading.then(|| replication.received.load(Ordering::Relaxed)),
        }
    }

    fn greet(&self, (host, port): (String, u16)) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let time_limit = Duration::from_millis(self.server.config.node_timeout_ms());
            match connect(&self.server, (&host, port), time_limit).await {
                Ok(mut connection) => connection.request(&["PING"]).await.is_ok(),
                Err(_) => false,
            }
        })
    }

    fn entry_names(&self, section: Section) -> Result<Vec<Blob>, ConsensusError> {
        let Server { users, scripting, status, .. } = &*self.server;
        Ok(match section {
            Section::Functions if status.is_replaying() => {
                return Err(ConsensusError::Refused("A node is loading its data".to_owned()));
            }
            Section::Users => users.all().iter().map(|user| Blob::new(&user.name)).collect(),
            Section::Functions => {
                scripting.functions.get().libraries().map(|it| Blob::new(&*it.name)).collect()
            }
            Section::Settings => Vec::new(),
        })
    }

    fn committed(&self, offset: u64) {
        let mut workers = self.server.engine.durable_offset.commit(offset);
        // Worker 0 sends the held messages, because their publishers may have disconnected.
        workers.0 |= u64::from(!self.server.messaging.held.is_empty());
        self.server.post_to(workers, || Message::LogAdvanced);
    }

    fn wake_clients(&self) {
        self.server.wake(WakeSet::ALL);
    }

    fn send_ack(&self) {
        self.server.replication.ack_request.notify_one();
    }

    fn apply_exclusively(&self) -> BoxFuture<'_, ()> {
        let apply = |executor: &mut Executor| {
            if let Some(consensus) = executor.server.consensus().cloned() {
                consensus.apply(&mut |request| take_role(executor, request));
            }
        };
        Box::pin(async move { _ = under_barrier(&self.server, apply).await })
    }
}

/// Serves a request of the consensus service under the global barrier. Returns the resulting role.
fn take_role(executor: &mut Executor, request: RoleRequest) -> Role {
    let server = executor.server.clone();
    match request {
        RoleRequest::Exactly(role) => request_role(&server, &mut executor.effects.log, role),
        RoleRequest::FromCluster { term } => {
            let starts_term = term.is_some() && term != server.replication.role().term();
            request_cluster_role(&server, &mut executor.effects.log, term);
            // The AOF gets its guard when the strong mode begins.
            Persistence::of(&server).aof.wake();
            if starts_term {
                // The shard may have lost slots while this node was down.
                reconcile_slots_with_keys(executor);
            }
        }
    }
    server.replication.role()
}
