//! Connects the cluster module to the server: its settings, its startup, and the operations that
//! the bus requests from the workers.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use tsubame_base::shard::WakeSet;
use tsubame_base::sys::{monotonic_ms, system_ms, unix_ms};
use tsubame_cluster::bus::{BusHost, PolicyWatch, RpcStream};
use tsubame_cluster::nodes_conf::{NodesConfError, NodesFile};
use tsubame_cluster::role::Role;
use tsubame_cluster::settings::{AnnounceSettings, ClientAnnounce, ClusterSettings, EndpointType};
use tsubame_cluster::state::{Applicant, Cluster, ReplState, ReplicaLink};
use tsubame_cluster::{Clocks, ClusterHandle, SLOTS, SlotSet, bus};
use tsubame_config as config;
use tsubame_config::{Config, ConfigSaveBehavior, NoFailover};
use tsubame_storage::keyspace::key_slot;
use tsubame_storage::oplog::PendingWrites;
use tsubame_transport::tls::TlsContext;

use super::bus_auth::Applicants;
use crate::dispatch::{Executor, drop_slots, on_worker, under_barrier};
use crate::persistence::Persistence;
use crate::replication::request_role;
use crate::server::command::Stop;
use crate::server::replication::LinkState;
use crate::server::{PauseKind, PausePurpose, Server, Watchdog};
use crate::session::ClientFlags;

/// An error that prevents a cluster node from starting.
#[derive(Debug, thiserror::Error)]
pub enum ClusterStartError {
    #[error(transparent)]
    NodesConf(#[from] NodesConfError),
    #[error(
        "Tsubame port number too high. Cluster communication port is 10,000 port numbers higher \
         than your Tsubame port. Your Tsubame port number must be 55535 or less."
    )]
    PortTooHigh,
    #[error(
        "This directory belongs to a cluster with several shards. To move its data to a replication \
         group, use `tsubame import`."
    )]
    Sharded,
    #[error(
        "This directory belongs to a replication group or a strongly consistent cluster. Start the \
         server with group-name or cluster-enabled. To use the data alone, first delete {0}*"
    )]
    Member(String),
    #[error("No bind address is configured, but it is required for the Cluster bus.")]
    NoAddress,
    // Test suites look for this text.
    #[error("Failed listening on port {0} (cluster), aborting.")]
    Listen(u16),
    #[error("Fatal: can't update cluster config file: {0}")]
    Save(io::Error),
}

/// A node whose state is loaded and whose bus port is bound.
pub struct PreparedNode {
    pub handle: Arc<ClusterHandle>,
    listeners: Vec<TcpListener>,
}

/// Loads or creates `nodes.conf` and binds the bus port. Returns `None` for a standalone server.
pub fn prepare(config: &Config) -> Result<Option<PreparedNode>, ClusterStartError> {
    let path = config.cluster_config_file.path();
    if !config.has_cluster_bus() {
        // Its writes would make this copy look the newest when the node returns.
        return match tsubame_consensus::is_member_directory(&path) {
            true => Err(ClusterStartError::Member(path.display().to_string())),
            false => Ok(None),
        };
    }
    let (file, mut conf) = NodesFile::open(&path)?;
    if let Some(conf) = conf.as_mut().filter(|_| !config.is_group()) {
        super::site::restore_role(config, conf);
    }
    let settings = Arc::new(settings(config));
    let port = bus_port(config)?;
    let (seed, now) = (rand::random(), monotonic_ms());
    let cluster = match &conf {
        Some(conf) => Cluster::load(conf, settings.clone(), seed, now),
        None => Cluster::new(settings.clone(), seed, now),
    };
    if config.is_group() && cluster.nodes().any(|(_, node)| (1..SLOTS).contains(&node.slots.len()))
    {
        return Err(ClusterStartError::Sharded);
    }
    let clocks = || Clocks { steady: monotonic_ms(), wall: system_ms() };
    let handle = ClusterHandle::new(cluster, file, clocks);
    conf.inspect(|conf| handle.add_pending_deletions(&conf.lost_slots));
    handle.save(true).map_err(ClusterStartError::Save)?;
    apply_save_behavior(&handle, config);
    let addresses = config.bind.get();
    let listeners = bus::bind(addresses.iter(), port).map_err(|error| {
        tracing::warn!("Could not create the cluster bus listening socket: {error}");
        ClusterStartError::Listen(port)
    })?;
    Ok(Some(PreparedNode { handle: Arc::new(handle), listeners }))
}

/// Returns the port on which the bus listens. Fails if the settings give it no port or no address.
pub fn bus_port(config: &Config) -> Result<u16, ClusterStartError> {
    let port = settings(config).bus_listen_port().ok_or(ClusterStartError::PortTooHigh)?;
    if config.bind.get().is_empty() { Err(ClusterStartError::NoAddress) } else { Ok(port) }
}

fn apply_save_behavior(handle: &ClusterHandle, config: &Config) {
    handle.set_exit_on_save_error(!is_save_best_effort(config));
}

/// A member of a group takes its role from the voters, so by default a full disk does not stop it.
fn is_save_best_effort(config: &Config) -> bool {
    config.cluster_config_save_behavior.get() == ConfigSaveBehavior::BestEffort
        || config.is_group() && !config.declared_names().contains(&"cluster-config-save-behavior")
}

/// Starts the consensus service and the cluster bus thread.
pub fn start(server: Arc<Server>, prepared: PreparedNode) -> io::Result<JoinHandle<()>> {
    let source = server.config.bind_source_addr.string().parse::<IpAddr>().ok();
    let PreparedNode { handle, listeners } = prepared;
    // The next start would fail with such a value.
    server.config.on_change(&["bind", "port", "tls-cluster", "tls-port"], |config| {
        bus_port(config).map(drop).map_err(|error| error.to_string())
    });
    let auth_policy = super::bus_auth::watch_policy(&server)?;
    super::join::start(&server.config, &handle)?;
    let (watchdog, applicants) = Default::default();
    let host = Arc::new(Host { server, watchdog, auth_policy, applicants });
    let consensus = super::consensus::start(&host, &handle, source)?;
    let bus = bus::start(handle, host.clone(), listeners, source)?;
    super::shared_config::start(&host.server, &consensus).map(|()| bus)
}

/// Applies changed settings to the cluster state immediately, instead of at the next tick of
/// the bus.
pub fn apply_cluster_settings(server: &Server) {
    if let Some(cluster) = server.cluster() {
        apply_save_behavior(cluster, &server.config);
        cluster.with(|cluster, _| cluster.set_settings(Arc::new(settings(&server.config))));
    }
}

/// Requests the role that the cluster state requires. A primary keeps its term. The calling executor
/// must hold all shards, and `log` is its pending log record.
pub fn apply_cluster_role(server: &Server, log: &mut PendingWrites) {
    request_cluster_role(server, log, server.replication.role().term());
}

/// Like [`apply_cluster_role`], but a primary gets `term`.
pub(super) fn request_cluster_role(server: &Server, log: &mut PendingWrites, term: Option<u64>) {
    let Some(cluster) = server.cluster() else { return };
    if server.promotion_blocker().is_some() {
        // The election may have been won just before this replica became ineligible for
        // promotion.
        cluster.with_deferred_save(|cluster, _| cluster.cancel_promotion());
    }
    let (role, is_elected) = cluster.with_deferred_save(|it, _| (it.role(term), it.is_elected()));
    let promised_offset = server.replication.set_elected(is_elected);
    match role {
        None => {}
        // The primary may have acknowledged the writes in the queue. The next tick tries again.
        Some(Role::Primary(_)) if is_elected && server.engine.oplog.end() < promised_offset => {}
        Some(role) => request_role(server, log, role),
    }
}

/// Builds the cluster settings from the configuration.
fn settings(config: &Config) -> ClusterSettings {
    let port = |value: i64| u16::try_from(value).unwrap_or(0);
    let client = ClientAnnounce {
        hostname: config.cluster_announce_hostname.string(),
        human_nodename: config.cluster_announce_human_nodename.string(),
        ipv4: config.cluster_announce_client_ipv4.string(),
        ipv6: config.cluster_announce_client_ipv6.string(),
        port: port(config.cluster_announce_client_port.get()),
        tls_port: port(config.cluster_announce_client_tls_port.get()),
        availability_zone: config.availability_zone.string(),
    };
    ClusterSettings {
        port: port(config.port.get()),
        tls_port: port(config.tls_port.get()),
        tls_cluster: config.tls_cluster.get(),
        tls_replication: config.tls_replication.get(),
        bus_port: port(config.cluster_port.get()),
        announce: AnnounceSettings {
            ip: config.cluster_announce_ip.string(),
            port: port(config.cluster_announce_port.get()),
            tls_port: port(config.cluster_announce_tls_port.get()),
            bus_port: port(config.cluster_announce_bus_port.get()),
            client,
        },
        preferred_endpoint: match config.cluster_preferred_endpoint_type.get() {
            config::EndpointType::Ip => EndpointType::Ip,
            config::EndpointType::Hostname => EndpointType::Hostname,
            config::EndpointType::UnknownEndpoint => EndpointType::Unknown,
        },
        node_timeout: config.node_timeout_ms(),
        ping_interval: config.cluster_ping_interval.get_ms(),
        gossip_percent: config.cluster_message_gossip_perc.get(),
        require_full_coverage: config.cluster_require_full_coverage.get(),
        allow_reads_when_down: config.cluster_allow_reads_when_down.get(),
        allow_shard_publish_when_down: config.cluster_allow_pubsubshard_when_down.get(),
        waits_for_replicas: config.cluster_wait_for_replicas.get(),
        replica_no_failover: config.cluster_replica_no_failover.get() == NoFailover::Yes
            || config.is_group() && config.replica_priority.get() == 0,
        replica_needs_data: config.cluster_replica_no_failover.get() == NoFailover::IfEmpty,
        replica_validity_factor: config.cluster_replica_validity_factor.get(),
        ping_replica_period: config.repl_ping_replica_period.get_ms(),
        manual_failover_timeout: config.cluster_manual_failover_timeout.get_ms(),
        migration_barrier: config.cluster_migration_barrier.get(),
        allow_replica_migration: config.cluster_allow_replica_migration.get(),
        blacklist_ttl: config.cluster_blacklist_ttl.get().max(0) as u64,
        link_buffer_max: config.cluster_link_sendbuf_limit.get() as usize,
        is_group: config.is_group(),
    }
}

/// The server interface that the cluster bus and the consensus service call.
pub(super) struct Host {
    pub(super) server: Arc<Server>,
    watchdog: Watchdog,
    auth_policy: PolicyWatch,
    applicants: Applicants,
}

impl BusHost for Host {
    fn settings(&self) -> ClusterSettings {
        settings(&self.server.config)
    }

    fn tls(&self) -> io::Result<Option<Arc<TlsContext>>> {
        self.server.network.tls.context_if(self.server.config.tls_cluster.get())
    }

    fn auth_policy(&self) -> PolicyWatch {
        self.auth_policy.clone()
    }

    fn is_protected_from(&self, peer: SocketAddr) -> bool {
        self.server.protected_mode_reply(|| Some(peer)).is_some()
    }

    fn check_applicant(&self, applicant: Applicant) {
        self.applicants.check(&self.server, applicant);
    }

    fn is_save_best_effort(&self) -> bool {
        is_save_best_effort(&self.server.config)
    }

    fn repl_state(&self) -> ReplState {
        let replication = &self.server.replication;
        // Read this before the offset: once loading has finished, the offset belongs to the loaded
        // data.
        let is_syncing = replication
            .primary()
            .is_some_and(|primary| matches!(primary.link.state, LinkState::Sync { .. }));
        let is_loading = !replication.is_enabled() || is_syncing;
        let offset = replication.promised_offset().max(self.server.engine.oplog.end());
        ReplState {
            offset,
            branch_offset: replication.history().previous.map(|(_, offset)| offset),
            last_change: replication.last_write_offset(offset),
            is_primary: !replication.is_replica(),
            term: replication.role().term(),
            data_age: replication.data_age_ms(),
            is_streaming: replication.is_link_up(),
            is_loading,
            is_promotable: self.server.promotion_blocker().is_none(),
            is_indexing: self.server.search.is_rebuilding(),
            is_importing: self.server.slot_migrations.is_any_running(true),
            is_stopping: self.server.is_stopping(),
            stored_offset: Persistence::of(&self.server).stored_offset.get().copied(),
            has_aof: self.server.config.appendonly.get()
                || Persistence::of(&self.server).journal.had_all_writes(),
        }
    }

    fn replica_links(&self) -> Vec<ReplicaLink> {
        self.server.replica_links()
    }

    fn awaited_replicas_changed(&self) {
        self.server.update_awaited_replicas();
    }

    fn is_stalled(&self) -> bool {
        let timeout_ms = self.server.config.node_timeout_ms();
        self.watchdog.is_stalled(&self.server, timeout_ms)
    }

    fn deliver_published(&self, sharded: bool, channel: &[u8], message: &[u8]) {
        self.server.publish(sharded, channel, message);
    }

    fn disconnect_subscribers(&self) {
        let clients = self.server.clients.list();
        let subscribers = clients.iter().filter(|it| it.flags().intersects(ClientFlags::PUBSUB));
        subscribers.for_each(|client| self.server.kill_client(client));
    }

    fn resume_publishers(&self) {
        self.server.wake(WakeSet::ALL);
    }

    fn slots_lost(&self, slots: &SlotSet) {
        drop_slots(&self.server, slots);
    }

    fn slots_moved(&self, slots: &SlotSet) {
        for slot in slots.iter() {
            self.server.workers.slot_stats.reset_slot(slot);
        }
        self.server.remove_shard_channels(|channel| slots.contains(key_slot(channel)));
    }

    fn role_changed(&self) {
        under_barrier(&self.server, |executor| {
            apply_cluster_role(&executor.server, &mut executor.effects.log)
        });
    }

    fn pause_writes(&self, duration_ms: u64) {
        let until = unix_ms() + duration_ms;
        let hold = move |executor: &mut Executor| {
            let server = executor.server.clone();
            // Wait while slots are being handed to another node, so that a replica does not take
            // them over as well.
            if server.slot_migrations.has_granted() && unix_ms() < until {
                return Err(Stop::Retry);
            }
            server.pause.set_until(PausePurpose::Failover, PauseKind::Write, until);
            let offset = server.engine.oplog.end();
            if let Some(cluster) = server.cluster() {
                cluster.with_deferred_save(|cluster, now| cluster.on_writes_paused(now, offset));
            }
            Ok(())
        };
        on_worker(&self.server, move |executor| executor.with_barrier(hold).flatten());
    }

    fn site_role_changed(&self, role: tsubame_cluster::state::SiteRole) {
        super::site::apply_role(&self.server.config, role);
    }

    fn accept_rpc(&self, stream: RpcStream) {
        if let Some(consensus) = self.server.consensus() {
            consensus.accept(stream);
        }
    }

    fn resume_writes(&self) {
        // Use a task, so that this runs after a `pause_writes` task that may still be queued.
        under_barrier(&self.server, |executor| {
            executor.server.end_pause(PausePurpose::Failover);
        });
    }
}
