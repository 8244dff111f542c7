//! Starts a client: fetches its credentials and its first topology, and spawns its tasks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::builder::Config;
use crate::cache::Cache;
use crate::client::Client;
use crate::credentials::{self, Credentials, CurrentCredentials};
use crate::detector;
use crate::error::{Error, Result};
use crate::events::EventBus;
use crate::lifecycle::Lifecycle;
use crate::net::NodeError;
use crate::node::{Backoff, NodeShared, Registry};
use crate::sentinel::{Group, POLL_INTERVAL, listener};
use crate::stats::Counters;
use crate::topology::Kind;
use crate::topology::actor::TopologyActor;
use crate::topology::bootstrap::{Limits, bootstrap, bootstrap_sentinel};
use crate::topology::rate_limiter::REFILL_INTERVAL;
use crate::topology::source::ClusterSlotsSource;
use crate::view::Core;

/// The default time limit for fetching the initial topology.
const BOOT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default limit if all seeds refuse the connection or the credentials. It is short, so that a
/// wrong port or password is reported quickly.
const REFUSED_TIMEOUT: Duration = Duration::from_millis(500);
/// The default interval between periodic refreshes of a cluster's topology.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The pauses between the attempts of a lazy client while no server accepts its connection.
const LAZY_BACKOFF_MIN: Duration = Duration::from_millis(50);
const LAZY_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Returns a client that knows the topology.
pub(crate) async fn connect(config: Config) -> Result<Client> {
    let (client, startup) = Startup::new(config)?;
    startup.fetch_credentials().await?;
    let (now, timeout) = (Instant::now(), startup.core.config.boot_timeout);
    let deadline = now + timeout.unwrap_or(BOOT_TIMEOUT);
    let refused_until = now + timeout.unwrap_or(REFUSED_TIMEOUT);
    let result = startup.discover(Limits { deadline, retry_until: deadline, refused_until }).await;
    result.map(|()| client).map_err(|error| Error::Topology(error.cause))
}

/// Returns a client that keeps trying to fetch the topology in the background.
pub(crate) fn connect_lazy(config: Config) -> Result<Client> {
    let (client, startup) = Startup::new(config)?;
    client.core().lifecycle.spawn(startup.retry_until_connected());
    Ok(client)
}

struct Startup {
    core: Arc<Core>,
    credentials: watch::Sender<Option<Credentials>>,
}

impl Startup {
    fn new(mut config: Config) -> Result<(Client, Self)> {
        config.check_sentinel()?;
        if config.seeds.is_empty() && !config.uses_sentinel() {
            return Err(Error::Config(
                "no server address: set one with url() or seed()".to_owned(),
            ));
        }
        let runtime = Handle::try_current().map_err(|error| Error::Config(error.to_string()))?;
        let credentials = watch::Sender::new(None);
        config.current_credentials = credentials.subscribe();
        let counters = Arc::new(Counters::default());
        let shared = Arc::new(NodeShared {
            cache: config.cache_bytes_max.map(|max| Arc::new(Cache::new(max, counters.clone()))),
            config: Arc::new(config),
            counters,
            hints: Arc::default(),
            events: Arc::new(EventBus::new()),
            lifecycle: Arc::new(Lifecycle::new()),
            runtime,
        });
        let (registry, new_nodes) = Registry::new(shared.clone());
        let core = Arc::new(Core::new(&shared, registry));
        detector::start(&core, new_nodes);
        Ok((Client::new(core.clone()), Self { core, credentials }))
    }

    async fn fetch_credentials(&self) -> Result<()> {
        let Core { config, lifecycle, .. } = &*self.core;
        credentials::start(&config.credentials, &self.credentials, lifecycle).await
    }

    async fn retry_until_connected(self) {
        let mut refused = Backoff::new(LAZY_BACKOFF_MIN, LAZY_BACKOFF_MAX);
        // Other failures may cost a server a topology request, so their pauses grow longer.
        let mut failed = Backoff::new(LAZY_BACKOFF_MAX, 2 * REFILL_INTERVAL);
        while let Err(error) = self.fetch_credentials().await {
            *self.core.boot_error.lock() = Some(error);
            sleep(failed.next_delay()).await;
        }
        loop {
            let now = Instant::now();
            let deadline = now + BOOT_TIMEOUT.max(self.core.config.topology_timeout);
            let one_round = Limits { deadline, retry_until: now, refused_until: now };
            let Err(error) = self.discover(one_round).await else { return };
            *self.core.boot_error.lock() = Some(Error::Topology(error.cause));
            sleep(if error.is_refused { refused.next_delay() } else { failed.next_delay() }).await;
        }
    }

    /// Fetches and installs the first topology, and starts the tasks that keep it current.
    async fn discover(&self, limits: Limits) -> Result<(), NodeError> {
        let core = &self.core;
        let Core { config, counters, lifecycle, .. } = &**core;
        let source = Arc::new(ClusterSlotsSource { config: config.clone() });
        let group = Group::new(config);
        let snapshot = match &group {
            Some(group) => bootstrap_sentinel(group, counters, limits).await?,
            None => {
                bootstrap(&config.seeds, &*source, counters, config.topology_timeout, limits)
                    .await?
            }
        };
        let is_cluster = snapshot.kind() == Kind::Cluster;
        let credentials = self.credentials.subscribe();
        core.start(snapshot);
        let refresh_interval = config.topology_check_every.unwrap_or(Some(REFRESH_INTERVAL));
        let mut actor = TopologyActor {
            hints: core.hints.clone(),
            source,
            sink: core.clone(),
            counters: counters.clone(),
            seeds: config.seeds.clone(),
            request_timeout: config.topology_timeout,
            // A standalone server needs no periodic refresh.
            refresh_interval: refresh_interval.filter(|_| is_cluster),
            monitors_lag: config.replica_lag_max.is_some() && (is_cluster || group.is_some()),
        };
        if let Some(group) = group {
            actor.source = Arc::new(group.clone());
            actor.request_timeout = group.discovery_timeout();
            actor.refresh_interval = config.topology_check_every.unwrap_or(Some(POLL_INTERVAL));
            lifecycle.spawn(listener::run(group, core.clone()));
        }
        lifecycle.spawn(actor.run());
        lifecycle.spawn(reauthenticate(Arc::downgrade(core), credentials));
        Ok(())
    }
}

/// Reauthenticates the open shared connections whenever the credentials change.
async fn reauthenticate(core: Weak<Core>, mut current: CurrentCredentials) {
    while current.changed().await.is_ok() {
        let Some(core) = core.upgrade() else { return };
        for node in core.registry.all() {
            node.pool.close_idle();
            node.muxes().filter(|mux| mux.is_connected()).for_each(|mux| mux.reauthenticate());
        }
    }
}
