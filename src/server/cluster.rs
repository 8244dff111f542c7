//! Connects the cluster module to the server: its settings, its startup, and the operations that
//! the bus requests from the workers.

use std::io;
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use tsubame_base::shard::WakeSet;
use tsubame_base::sys::{monotonic_ms, unix_ms};
use tsubame_cluster::bus::{BusHost, PolicyWatch};
use tsubame_cluster::nodes_conf::{NodesConfError, NodesFile};
use tsubame_cluster::settings::{AnnounceSettings, ClientAnnounce, ClusterSettings, EndpointType};
use tsubame_cluster::state::{Cluster, ReplState, Role};
use tsubame_cluster::{Clocks, ClusterHandle, SLOTS, SlotSet, bus};
use tsubame_config as config;
use tsubame_config::{Config, ConfigSaveBehavior};
use tsubame_storage::keyspace::key_slot;
use tsubame_storage::oplog::PendingWrites;
use tsubame_transport::tls::TlsContext;

use super::watchdog::Watchdog;
use super::{PauseKind, PausePurpose, Server};
use crate::dispatch::{Busy, Executor, Task, drop_slots};
use crate::replication::LinkState;
use crate::session::Message;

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
    #[error("No bind address is configured, but it is required for the Cluster bus.")]
    NoAddress,
    // Test suites look for this text.
    #[error("Failed listening on port {0} (cluster), aborting.")]
    Listen(u16),
    #[error("Fatal: can't update cluster config file: {0}")]
    Save(io::Error),
}

/// A node whose state is loaded and whose bus port is bound.
pub(super) struct PreparedNode {
    pub(super) handle: Arc<ClusterHandle>,
    listeners: Vec<TcpListener>,
}

/// Loads or creates `nodes.conf` and binds the bus port.
pub(super) fn prepare(config: &Config) -> Result<PreparedNode, ClusterStartError> {
    let settings = Arc::new(settings(config));
    let (file, conf) = NodesFile::open(&config.cluster_config_file.path())?;
    let port = settings.bus_listen_port().ok_or(ClusterStartError::PortTooHigh)?;
    let (seed, now) = (rand::random(), monotonic_ms());
    let cluster = match conf {
        Some(conf) => Cluster::load(&conf, settings.clone(), seed, now),
        None => Cluster::new(settings.clone(), seed, now),
    };
    let clocks = || Clocks { steady: monotonic_ms(), wall: unix_ms() };
    let handle = ClusterHandle::new(cluster, file, clocks);
    handle.save(true).map_err(ClusterStartError::Save)?;
    apply_save_behavior(&handle, config);
    let addresses = config.bind.get();
    if addresses.is_empty() {
        return Err(ClusterStartError::NoAddress);
    }
    let listeners = bus::bind(addresses.iter(), port).map_err(|error| {
        tracing::warn!("Could not create the cluster bus listening socket: {error}");
        ClusterStartError::Listen(port)
    })?;
    Ok(PreparedNode { handle: Arc::new(handle), listeners })
}

fn apply_save_behavior(handle: &ClusterHandle, config: &Config) {
    let behavior = config.cluster_config_save_behavior.get();
    handle.set_exit_on_save_error(behavior == ConfigSaveBehavior::Sync);
}

/// Starts the cluster bus thread.
pub(super) fn start(server: Arc<Server>, prepared: PreparedNode) -> io::Result<JoinHandle<()>> {
    let source = server.config.bind_source_addr.string().parse::<IpAddr>().ok();
    let PreparedNode { handle, listeners } = prepared;
    let auth_policy = super::bus_auth::watch_policy(&server);
    let host = Host { server, watchdog: Watchdog::default(), auth_policy };
    bus::start(handle, Arc::new(host), listeners, source)
}

impl Server {
    /// Applies changed settings to the cluster state immediately, instead of at the next tick of
    /// the bus.
    pub fn apply_cluster_settings(&self) {
        if let Some(cluster) = &self.cluster {
            apply_save_behavior(cluster, &self.config);
            cluster.with(|cluster, _| cluster.set_settings(Arc::new(settings(&self.config))));
        }
    }

    /// Starts deleting the keys of slots that this node has lost.
    pub fn drop_slots(&self, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        for worker in 0..self.worker_count() {
            self.post(worker, Message::Task(drop_slots(slots.clone())));
        }
    }

    /// After loading, reconciles slot ownership with the loaded keys on a worker, and then calls
    /// `on_done`.
    pub fn reconcile_slots(&self, on_done: impl FnOnce(&Arc<Server>) + Send + 'static) {
        let mut on_done = Some(on_done);
        let task = Task::new(move |executor| {
            if executor.server.is_cluster {
                executor.with_barrier(reconcile_slots_with_keys)?;
            }
            if let Some(on_done) = on_done.take() {
                on_done(&executor.server);
            }
            Ok(())
        });
        self.post(0, Message::Task(task));
    }

    /// Returns `true` if this replica should take over instead of doing a full sync. That is the
    /// case if its primary, at `offset`, has restarted with less data than this node has.
    pub fn should_replace_restarted_primary(&self, offset: u64) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        let replication = &self.replication;
        let last_change =
            replication.data_age_ms().map(|_| replication.last_write_offset(self.oplog.end()));
        cluster.with_deferred_save(|cluster, now| {
            cluster.is_ahead_of_primary(now, offset, last_change)
        })
    }

    /// Applies the replication role that the cluster state requires. The calling executor must hold
    /// all shards, and `log` is its pending log record.
    pub fn apply_cluster_role(&self, log: &mut PendingWrites) {
        let Some(cluster) = &self.cluster else { return };
        if self.promotion_blocker().is_some() {
            // The election may have been won just before this replica became ineligible for
            // promotion.
            cluster.with_deferred_save(|cluster, _| cluster.cancel_promotion());
        }
        match cluster.with_deferred_save(|cluster, _| cluster.role()) {
            None => {}
            Some(Role::Primary) => {
                self.become_primary(log);
                // Claim the taken-over slots only after the server has become a primary.
                cluster.with_deferred_save(|cluster, now| cluster.on_promoted(now));
                for unfinished in self.migration.slots.finish_orphaned_imports(log, &cluster.map())
                {
                    cluster.add_pending_deletions(&unfinished);
                }
                self.drop_slots(&cluster.inherited_pending_deletions());
                self.hide_importing_slots();
            }
            Some(Role::Replica { ip, port }) => {
                let now = self.replication.primary();
                if now.is_none_or(|now| now.host != ip || now.port != port) {
                    self.become_replica(log, ip, port);
                }
            }
        }
    }
}

/// Reconciles slot ownership with the existing keys, and drops the keys of foreign slots. All
/// shards must be held.
fn reconcile_slots_with_keys(executor: &mut Executor) {
    let server = executor.server.clone();
    let Some(cluster) = &server.cluster else { return };
    if !server.replication.is_replica() {
        // The keys of a failed import belong to foreign slots, and are dropped below.
        server.migration.slots.finish_orphaned_imports(&mut executor.effects.log, &cluster.map());
        server.hide_importing_slots();
    }
    let store = &server.store;
    let is_populated = |slot: &u16| {
        let data = store.shards.data(&executor.held, store.shards.of_slot(*slot));
        let mut tables = (0..store.databases()).map(|db| data.db(db).slot_table(*slot));
        tables.any(|table| table.is_some_and(|table| !table.is_empty()))
    };
    let populated: Vec<u16> = (0..SLOTS).filter(is_populated).collect();
    let foreign =
        cluster.with_deferred_save(|cluster, _| cluster.verify_slots_with_data(populated));
    cluster.add_pending_deletions(&foreign);
    server.drop_slots(&foreign);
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
        node_timeout: config.cluster_node_timeout.get().max(0) as u64,
        ping_interval: config.cluster_ping_interval.get().max(0) as u64,
        gossip_percent: config.cluster_message_gossip_perc.get() as u32,
        require_full_coverage: config.cluster_require_full_coverage.get(),
        allow_reads_when_down: config.cluster_allow_reads_when_down.get(),
        allow_shard_publish_when_down: config.cluster_allow_pubsubshard_when_down.get(),
        replica_no_failover: config.cluster_replica_no_failover.get(),
        replica_validity_factor: config.cluster_replica_validity_factor.get().max(0) as u64,
        ping_replica_period: config.repl_ping_replica_period.get().max(0) as u64 * 1000,
        manual_failover_timeout: config.cluster_manual_failover_timeout.get().max(0) as u64,
        migration_barrier: config.cluster_migration_barrier.get().max(0) as usize,
        allow_replica_migration: config.cluster_allow_replica_migration.get(),
        blacklist_ttl: config.cluster_blacklist_ttl.get().max(0) as u64,
        link_buffer_max: config.cluster_link_sendbuf_limit.get() as usize,
    }
}

/// The server interface that the cluster bus calls.
struct Host {
    server: Arc<Server>,
    watchdog: Watchdog,
    auth_policy: PolicyWatch,
}

impl Host {
    /// Posts a task that runs `f` on a worker under the global barrier.
    fn run_under_barrier(&self, f: impl Fn(&mut Executor) + Send + 'static) {
        self.server.post(0, Message::Task(Task::new(move |executor| executor.with_barrier(&f))));
    }
}

impl BusHost for Host {
    fn settings(&self) -> ClusterSettings {
        settings(&self.server.config)
    }

    fn tls(&self) -> io::Result<Option<Arc<TlsContext>>> {
        self.server.tls.context_if(self.server.config.tls_cluster.get())
    }

    fn auth_policy(&self) -> PolicyWatch {
        self.auth_policy.clone()
    }

    fn is_save_best_effort(&self) -> bool {
        self.server.config.cluster_config_save_behavior.get() == ConfigSaveBehavior::BestEffort
    }

    fn repl_state(&self) -> ReplState {
        let replication = &self.server.replication;
        // Read this before the offset: once loading has finished, the offset belongs to the loaded
        // data.
        let is_syncing = replication
            .primary()
            .is_some_and(|primary| matches!(primary.link, LinkState::Sync { .. }));
        let is_loading = !replication.is_enabled() || is_syncing;
        let offset = self.server.oplog.end();
        ReplState {
            offset,
            branch_offset: replication.history().previous.map(|(_, offset)| offset),
            last_change: replication.last_write_offset(offset),
            is_primary: !replication.is_replica(),
            data_age: replication.data_age_ms(),
            is_streaming: replication.is_link_up(),
            is_loading,
            is_promotable: self.server.promotion_blocker().is_none(),
            has_aof: self.server.config.appendonly.get(),
        }
    }

    fn is_stalled(&self) -> bool {
        let timeout_ms = self.server.config.cluster_node_timeout.get().max(0) as u64;
        self.watchdog.is_stalled(&self.server, timeout_ms)
    }

    fn deliver_published(&self, sharded: bool, channel: &[u8], message: &[u8]) {
        self.server.publish(sharded, channel, message);
    }

    fn resume_publishers(&self) {
        self.server.wake(WakeSet::ALL);
    }

    fn slots_lost(&self, slots: &SlotSet) {
        self.server.drop_slots(slots);
    }

    fn slots_moved(&self, slots: &SlotSet) {
        for slot in slots.iter() {
            self.server.stats.iter().for_each(|stats| stats.slots.reset_slot(slot));
        }
        self.server.remove_shard_channels(|channel| slots.contains(key_slot(channel)));
    }

    fn role_changed(&self) {
        self.run_under_barrier(|executor| {
            executor.server.clone().apply_cluster_role(&mut executor.effects.log)
        });
    }

    fn pause_writes(&self, duration_ms: u64) {
        let until = unix_ms() + duration_ms;
        let hold = move |executor: &mut Executor| {
            let server = executor.server.clone();
            // Wait while slots are being handed to another node, so that a replica does not take
            // them over as well.
            if server.migration.slots.has_granted() && unix_ms() < until {
                return Err(Busy);
            }
            server.pause.set_until(PausePurpose::Failover, PauseKind::Write, until);
            let offset = server.oplog.end();
            if let Some(cluster) = &server.cluster {
                cluster.with_deferred_save(|cluster, now| cluster.on_writes_paused(now, offset));
            }
            Ok(())
        };
        let task = Task::new(move |executor| executor.with_barrier(hold).flatten());
        self.server.post(0, Message::Task(task));
    }

    fn resume_writes(&self) {
        // Use a task, so that this runs after a `pause_writes` task that may still be queued.
        self.run_under_barrier(|executor| {
            executor.server.end_pause(PausePurpose::Failover);
        });
    }
}
