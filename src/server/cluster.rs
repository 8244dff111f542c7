//! The cluster's place in the process: its settings from the configuration, its start and its end,
//! and what the bus wants done by the cores.

use std::io;
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::cluster::bus::{self, BusHost, PolicyWatch};
use crate::cluster::nodes_conf::{NodesConfError, NodesFile};
use crate::cluster::settings::{AnnounceSettings, ClientAnnounce, ClusterSettings, EndpointType};
use crate::cluster::state::{Cluster, Engine, Role};
use crate::cluster::{Clocks, ClusterHandle, SLOTS, SlotSet};
use crate::config::{self, Config, ConfigSaveBehavior};
use crate::dispatch::{Busy, Core, Work, drop_slots};
use crate::keyspace::key_slot;
use crate::oplog::Record;
use crate::replication::LinkState;
use crate::session::Message;
use crate::shard::Release;

use crate::sys::{steady_ms, unix_ms};
use crate::tls::Context;

use super::pulse::Pulse;
use super::{PauseFor, PauseKind, Server};

/// Why a node of a cluster does not start.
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

/// A node that is ready to talk to others.
pub(super) struct Prepared {
    pub(super) handle: Arc<ClusterHandle>,
    listeners: Vec<TcpListener>,
}

/// Reads or makes `nodes.conf` and binds the bus port.
pub(super) fn prepare(config: &Config) -> Result<Prepared, ClusterStartError> {
    let settings = Arc::new(settings(config));
    let (file, conf) = NodesFile::open(&config.cluster_config_file.path())?;
    let port = settings.bus_listen_port().ok_or(ClusterStartError::PortTooHigh)?;
    let (seed, now) = (rand::random(), steady_ms());
    let cluster = match conf {
        Some(conf) => Cluster::load(&conf, settings.clone(), seed, now),
        None => Cluster::new(settings.clone(), seed, now),
    };
    let clocks = || Clocks { steady: steady_ms(), wall: unix_ms() };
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
    Ok(Prepared { handle: Arc::new(handle), listeners })
}

fn apply_save_behavior(handle: &ClusterHandle, config: &Config) {
    let behavior = config.cluster_config_save_behavior.get();
    handle.set_exit_on_save_error(behavior == ConfigSaveBehavior::Sync);
}

/// Starts the bus of a node.
pub(super) fn start(server: Arc<Server>, prepared: Prepared) -> io::Result<JoinHandle<()>> {
    let source = server.config.bind_source_addr.string().parse::<IpAddr>().ok();
    let Prepared { handle, listeners } = prepared;
    let auth_policy = super::bus_auth::follow(&server);
    let host = Host { server, pulse: Pulse::default(), auth_policy };
    bus::start(handle, Arc::new(host), listeners, source)
}

impl Server {
    /// The configuration has changed: what the node tells of itself follows at once, not at the
    /// next tick of the bus.
    pub fn apply_cluster_settings(&self) {
        if let Some(cluster) = &self.cluster {
            apply_save_behavior(cluster, &self.config);
            cluster.with(|cluster, _| cluster.set_settings(Arc::new(settings(&self.config))));
        }
    }

    /// Has the keys go that are left of slots which this node has lost.
    pub fn drop_slots(&self, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        for core in 0..self.cores() {
            self.post(core, Message::Work(drop_slots(slots.clone())));
        }
    }

    /// All data have come from a file: has keys and slots agree, and then calls `then`.
    pub fn settle_slots(&self, then: impl FnOnce(&Arc<Server>) + Send + 'static) {
        let mut then = Some(then);
        let work = Work::new(move |core| {
            core.with_gate(settle_slots)?;
            if let Some(then) = then.take() {
                then(&core.server);
            }
            Ok(())
        });
        self.post(0, Message::Work(work));
    }

    /// Whether this node is to lead instead of taking all data anew from its primary, which offers less than there is
    /// here: it was started again without its data.
    pub fn replaces_forgetful_primary(&self, offset: u64) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        let replication = &self.replication;
        let last_change = replication.data_age().map(|_| replication.last_change(self.oplog.end()));
        cluster.note(|cluster, now| cluster.has_more_than_primary(now, offset, last_change))
    }

    /// Follows whom the cluster says, or nobody. Every shard is held, by a core whose record of changes is
    /// `log`.
    pub fn take_cluster_role(&self, log: &mut Record) {
        let Some(cluster) = &self.cluster else { return };
        if self.promotion_blocker().is_some() {
            // The election may have been won just before the blocker appeared.
            cluster.note(|cluster, _| cluster.cancel_promotion());
        }
        match cluster.note(|cluster, _| cluster.role()) {
            None => {}
            Some(Role::Lead) => {
                self.lead(log);
                // Only now are the slots claimed that it takes over.
                cluster.note(|cluster, now| cluster.engine_leads(now));
                for unfinished in self.migration.slots.abandon(log, &cluster.map()) {
                    cluster.add_leftovers(&unfinished);
                }
                self.drop_slots(&cluster.inherited_leftovers());
                self.hide_arriving_slots();
            }
            Some(Role::Follow { ip, port }) => {
                let now = self.replication.primary();
                if now.is_none_or(|now| now.host != ip || now.port != port) {
                    self.follow(log, ip, port);
                }
            }
        }
    }
}

/// Every shard is held.
fn settle_slots(core: &mut Core) {
    let server = core.server.clone();
    let Some(cluster) = &server.cluster else { return };
    if !server.replication.is_replica() {
        // The keys of a failed import belong to foreign slots, and are dropped below.
        server.migration.slots.abandon(&mut core.effects.log, &cluster.map());
        server.hide_arriving_slots();
    }
    let store = &server.store;
    let is_populated = |slot: &u16| {
        let data = store.shards.data(&core.held, store.shards.of_slot(*slot));
        let mut tables = (0..store.databases()).map(|db| data.db(db).slot_table(*slot));
        tables.any(|table| table.is_some_and(|table| !table.is_empty()))
    };
    let populated: Vec<u16> = (0..SLOTS).filter(is_populated).collect();
    let foreign = cluster.note(|cluster, _| cluster.settle_populated(populated));
    cluster.add_leftovers(&foreign);
    server.drop_slots(&foreign);
}

/// The configuration as the cluster sees it.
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

struct Host {
    server: Arc<Server>,
    pulse: Pulse,
    auth_policy: PolicyWatch,
}

impl Host {
    /// Has a core do something with every shard held.
    fn alone(&self, act: impl Fn(&mut Core) + Send + 'static) {
        self.server.post(0, Message::Work(Work::new(move |core| core.with_gate(&act))));
    }
}

impl BusHost for Host {
    fn settings(&self) -> ClusterSettings {
        settings(&self.server.config)
    }

    fn tls(&self) -> io::Result<Option<Arc<Context>>> {
        self.server.tls.wanted(self.server.config.tls_cluster.get())
    }

    fn auth_policy(&self) -> PolicyWatch {
        self.auth_policy.clone()
    }

    fn goes_on_without_saving(&self) -> bool {
        self.server.config.cluster_config_save_behavior.get() == ConfigSaveBehavior::BestEffort
    }

    fn engine(&self) -> Engine {
        let replication = &self.server.replication;
        // Asked first: once they are loaded, the offset is theirs.
        let is_syncing = replication
            .primary()
            .is_some_and(|primary| matches!(primary.link, LinkState::Sync { .. }));
        let is_loading = !replication.is_open() || is_syncing;
        let offset = self.server.oplog.end();
        Engine {
            offset,
            branch_offset: replication.history().former.map(|(_, offset)| offset),
            last_change: replication.last_change(offset),
            leads: !replication.is_replica(),
            data_age: replication.data_age(),
            is_fed: replication.is_link_up(),
            is_loading,
            is_promotable: self.server.promotion_blocker().is_none(),
            has_aof: self.server.config.appendonly.get(),
        }
    }

    fn stands_still(&self) -> bool {
        let most_ms = self.server.config.cluster_node_timeout.get().max(0) as u64;
        self.pulse.has_stopped(&self.server, most_ms)
    }

    fn published(&self, sharded: bool, channel: &[u8], message: &[u8]) {
        self.server.publish(sharded, channel, message);
    }

    fn publishers_go_on(&self) {
        self.server.tell(Release::ALL);
    }

    fn slots_lost(&self, slots: &SlotSet) {
        self.server.drop_slots(slots);
    }

    fn slots_moved(&self, slots: &SlotSet) {
        for slot in slots.iter() {
            self.server.stats.iter().for_each(|core| core.slots.reset_slot(slot));
        }
        self.server.end_shard_channels(|channel| slots.contains(key_slot(channel)));
    }

    fn role_changed(&self) {
        self.alone(|core| core.server.clone().take_cluster_role(&mut core.effects.log));
    }

    fn hold_writes(&self, most: u64) {
        let until = unix_ms() + most;
        let hold = move |core: &mut Core| {
            let server = core.server.clone();
            // Slots that another node is just about to serve are not to go to a replica as well.
            if server.migration.slots.has_granted() && unix_ms() < until {
                return Err(Busy);
            }
            server.pause.hold_until(PauseFor::Failover, PauseKind::Write, until);
            let offset = server.oplog.end();
            if let Some(cluster) = &server.cluster {
                cluster.note(|cluster, now| cluster.writes_are_held(now, offset));
            }
            Ok(())
        };
        let work = Work::new(move |core| core.with_gate(hold).flatten());
        self.server.post(0, Message::Work(work));
    }

    fn release_writes(&self) {
        // Behind the order to hold them, should that still be under way.
        self.alone(|core| {
            core.server.end_pause(PauseFor::Failover);
        });
    }
}
