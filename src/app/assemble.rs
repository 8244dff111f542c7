//! Builds the shared state of the server.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use mio::{Poll, Registry, Waker};
use tsubame_acl::Users;
use tsubame_base::shard::{Barrier, EXECUTORS_PER_WORKER, Handovers};
use tsubame_base::sys::{LazyFree, share_retained_capacity};
use tsubame_cluster::ClusterHandle;
use tsubame_config::Config;
use tsubame_scripting::Scripting;
use tsubame_storage::keyspace::Store;
use tsubame_storage::oplog::DurableOffset;
use tsubame_storage::stats::{Diagnostics, MemoryAccounting, OverLimitTimer, WorkerStats};
use tsubame_transport::tls::Tls;

use super::log_sink::AofAndReplicas;
use crate::backup::Backup;
use crate::commands::SlotsReplyCache;
use crate::migration::Migration;
use crate::net::EventLoop;
use crate::node::shutdown::Shutdown;
use crate::persistence::Persistence;
use crate::pubsub::{Monitors, PubSub, Trackers};
use crate::replication::{DataGuard, DirectAcks, DirectFeeds, DirectLink};
use crate::server::command::CommandTable;
use crate::server::replication::Replication;
use crate::server::search::SearchIndexes;
use crate::server::slot_migrations::SlotMigrations;
use crate::server::tiering::Tiering;
use crate::server::{
    DatabaseStates, DebugSwitches, Deployment, Engine, HeldMessages, HotKeyTracker, Listeners,
    Memory, Messaging, Network, NodeStatus, PauseState, Placement, ReplyWaits, Server, Services,
    WorkerInput, Workers,
};
use crate::session::{ClientRegistry, WorkerMailbox};

/// The parts of a server that have been opened or loaded.
pub(super) struct Parts {
    pub(super) config: Arc<Config>,
    pub(super) commands: &'static CommandTable,
    pub(super) cluster: Option<Arc<ClusterHandle>>,
    pub(super) tiering: Option<Tiering>,
    pub(super) tls: Tls,
    pub(super) users: Users,
}

/// Returns a server without data or listeners, with a worker for each of `polls`. Starts only the
/// `lazy-free` thread.
pub(super) fn assemble(parts: Parts, polls: &[Poll]) -> io::Result<Server> {
    let Parts { config, commands, cluster, tiering, tls, users } = parts;
    let threads = polls.len();
    share_retained_capacity(threads, config.maxmemory.get());
    let registries = || polls.iter().map(Poll::registry);
    let mailbox = |registry| Waker::new(registry, EventLoop::wake_token()).map(WorkerMailbox::new);
    let input = |registry: &Registry| registry.try_clone().map(WorkerInput::new);
    let is_cluster = config.cluster_enabled.get();
    // One share per worker, plus one for the lazy-free thread.
    let accounting = Arc::new(MemoryAccounting::new(threads + 1));
    let freeing = accounting.clone();
    let publish = move || freeing.share(threads).publish();
    let lazy_free =
        LazyFree::start(config.bio_cpulist.string(), accounting.frees.clone(), publish)?;
    let mut store = Store::new(config.clone(), threads, threads, is_cluster);
    store.tier = tiering.as_ref().map(|tiering| tiering.tier);
    if let Some(cluster) = &cluster {
        store.pending_deletion = cluster.pending_deletion();
    }
    let cpu_count = std::thread::available_parallelism().map_or(threads, usize::from);
    let active_count = if config.connection_migration.get() { 1 } else { threads };
    Ok(Server {
        engine: Engine {
            store,
            barrier: Barrier::new(EXECUTORS_PER_WORKER * threads),
            oplog: Arc::default(),
            durable_offset: DurableOffset::default(),
            next_wait_number: AtomicU64::new(0),
        },
        workers: Workers {
            active: AtomicUsize::new(active_count),
            mailboxes: registries().map(mailbox).collect::<Result<_, _>>()?,
            inputs: registries().map(input).collect::<Result<_, _>>()?,
            handovers: Handovers::default(),
            serving: crate::server::ServingWorkers::new(threads),
            fence: Default::default(),
            stats: (0..threads).map(|_| Arc::new(WorkerStats::new(commands.all().len()))).collect(),
            latencies: commands.all().iter().map(|_| Default::default()).collect(),
            reply_waits: ReplyWaits::new(threads),
            slot_stats: Default::default(),
            conn_counts: (0..threads).map(|_| AtomicUsize::new(0)).collect(),
            placement: Placement::new(threads, cpu_count).into(),
        },
        clients: ClientRegistry::new(threads),
        commands,
        messaging: Messaging {
            pubsub: PubSub::new(threads),
            monitors: Monitors::default(),
            trackers: Trackers::default(),
            held: HeldMessages::default(),
        },
        pause: PauseState::default(),
        deployment: Deployment::new(cluster, config.is_group()),
        debug: DebugSwitches::default(),
        network: Network { listeners: Listeners::default(), tls },
        databases: DatabaseStates::new(config.database_count()),
        memory: Memory {
            accounting,
            over_limit_timer: OverLimitTimer::default(),
            snapshot_backpressure: Default::default(),
            open_dumps: Default::default(),
            lazy_free,
            defrag: Default::default(),
            monitor: Default::default(),
            loaded_bytes_max: Default::default(),
            limit_state: Default::default(),
            is_over_reply_budget: Default::default(),
            huge_pages: Default::default(),
        },
        maintenance: Default::default(),
        tiering,
        diagnostics: Diagnostics::default(),
        hot_keys: HotKeyTracker::new(threads),
        clock: quanta::Clock::new(),
        scripting: Scripting::new(threads),
        search: SearchIndexes::new(crate::commands::json::FOR_SEARCH),
        users,
        replication: Replication::default(),
        slot_migrations: SlotMigrations::default(),
        status: NodeStatus::default(),
        services: Services {
            log_sink: Box::new(AofAndReplicas),
            states: vec![
                Box::new(Persistence::default()),
                Box::new(Backup::default()),
                Box::new(DataGuard::default()),
                Box::new(DirectFeeds::default()),
                Box::new(DirectAcks::default()),
                Box::new(DirectLink::default()),
                Box::new(crate::node::shared_config::LocalConfig::default()),
                Box::new(crate::server::member_auth::MemberAuth::default()),
                Box::new(Migration::default()),
                Box::new(Shutdown::default()),
                Box::new(SlotsReplyCache::default()),
            ],
        },
        config,
    })
}
