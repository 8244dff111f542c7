//! Starts the server from a configuration, runs its workers, and shuts it down.

use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mio::{Poll, Waker};
use tsubame_acl as acl;
use tsubame_acl::{AclFileError, RuleContext, SetUserError, UserDeclaration, Users};
use tsubame_base::shard::{Barrier, EXECUTORS_PER_WORKER};
use tsubame_base::sys::{LazyFree, affinity, huge_pages};
use tsubame_config::{AclPubsubDefault, Config, VALKEY_VERSION, quote};
use tsubame_scripting::{Scripting, ServerIdentity};
use tsubame_storage::keyspace::Store;
use tsubame_storage::oplog::{DurableOffset, PendingWrites};
use tsubame_storage::stats::{Diagnostics, MemoryAccounting, OverLimitTimer, WorkerStats};
use tsubame_transport::tls::{Tls, TlsError};
use tsubame_types::table::set_hash_seed;
use xxhash_rust::xxh3::xxh3_64;

use super::banner;
use super::log_sink::AofAndReplicas;
use crate::admin;
use crate::archive;
use crate::backup::{self, Backup};
use crate::commands::{self, SlotsReplyCache};
use crate::dispatch::STACK_BYTES;
use crate::logging;
use crate::migration::Migration;
use crate::net::EventLoop;
use crate::node::cluster::{self, ClusterStartError, apply_cluster_role};
use crate::node::shutdown::{self, Shutdown};
use crate::node::{consensus, rebind};
use crate::persistence::checkpoint::{Checkpoint, close_files};
use crate::persistence::{self, Persistence, StartError, reconcile_slots};
use crate::process;
use crate::process::title;
use crate::pubsub::{Monitors, PubSub, Trackers};
use crate::replication::{self, DirectFeeds, become_replica};
use crate::sentinel;
use crate::server::replication::Replication;
use crate::server::slot_migrations::SlotMigrations;
use crate::server::{
    DebugSwitches, Engine, HeldMessages, HotKeyTracker, ListenError, Listeners, Memory, Messaging,
    Network, NodeStatus, PauseState, Placement, Server, Services, Workers, bind_all,
};
use crate::session::{ClientRegistry, WorkerMailbox};
use crate::tiering::{self, OpenTierError, OpenedTier};

/// An error that prevents startup or stops the server.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Admin(#[from] admin::StartError),
    #[error(transparent)]
    Sentinel(#[from] sentinel::StartError),
    #[error(transparent)]
    Cluster(#[from] ClusterStartError),
    #[error(transparent)]
    Users(#[from] SetUserError),
    #[error("Aborting Tsubame startup because of ACL errors: {0}")]
    AclFile(#[from] AclFileError),
    #[error(
        "Users are declared in the configuration, but an ACL file is also configured. Declare all \
         users in only one of the two"
    )]
    UsersAndAclFile,
    // Test suites look for the start of this text.
    #[error("Fatal error loading the DB. Exiting. {0}")]
    Load(#[from] StartError),
    #[error(transparent)]
    Tier(#[from] OpenTierError),
    #[error(transparent)]
    Archive(#[from] archive::StartError),
    #[error("Failed to configure TLS: {0}")]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs the server until it is stopped. Returns the delay after which the process must restart, if
/// `DEBUG RESTART` requested that.
pub fn run(
    config: Arc<Config>,
    declared: &[UserDeclaration],
) -> Result<Option<Duration>, RunError> {
    let commands = commands::table();
    affinity::pin(&config.server_cpulist.string());
    if !config.hash_seed.is_empty() && !set_hash_seed(xxh3_64(&config.hash_seed.get())) {
        tracing::warn!("Ignoring hash-seed: the hash function is already initialized");
    }
    let threads = match config.threads.get() as usize {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        threads => threads,
    };
    if !config.huge_pages.get() {
        huge_pages::disable();
    }
    let is_cluster = config.cluster_enabled.get();
    persistence::temp_files::remove_stale(&config);
    let prepared = cluster::prepare(&config)?;
    banner::show(&config, is_cluster, threads);
    let tls = Tls::default();
    tls.configure(&config)?;
    let users = load_users(&config, declared)?;
    let listeners = bind_all(&config)?;
    let checkpoint = Checkpoint::take(&config);
    let log_state = checkpoint.as_ref().map_or(&[][..], |checkpoint| &checkpoint.log_state);
    let (tiering, tier_jobs, restored) = match tiering::open(&config, log_state)? {
        Some(OpenedTier { tiering, jobs, restored }) => (Some(tiering), Some(jobs), restored),
        None => (None, None, None),
    };
    let checkpoint = checkpoint.and_then(|checkpoint| checkpoint.with_blocks(restored));
    let mut polls = Vec::new();
    let mut mailboxes = Vec::new();
    for _ in 0..threads {
        let poll = Poll::new()?;
        mailboxes.push(WorkerMailbox::new(Waker::new(poll.registry(), EventLoop::wake_token())?));
        polls.push(poll);
    }
    // One share per worker, plus one for the lazy-free thread.
    let accounting = Arc::new(MemoryAccounting::new(threads + 1));
    let freeing = accounting.clone();
    let publish = move || freeing.share(threads).publish();
    let lazy_free =
        LazyFree::start(config.bio_cpulist.string(), accounting.frees.clone(), publish)?;
    let mut store = Store::new(config.clone(), threads, threads, is_cluster);
    store.tier = tiering.as_ref().map(|tiering| tiering.tier);
    if let Some(prepared) = &prepared {
        store.pending_deletion = prepared.handle.pending_deletion();
    }
    let server = Arc::new(Server {
        engine: Engine {
            store,
            barrier: Barrier::new(EXECUTORS_PER_WORKER * threads),
            oplog: Arc::default(),
            durable_offset: DurableOffset::default(),
            next_wait_number: AtomicU64::new(0),
        },
        workers: Workers {
            mailboxes: mailboxes.into(),
            selectors: polls
                .iter()
                .map(|it| it.registry().try_clone())
                .collect::<Result<_, _>>()?,
            stats: (0..threads).map(|_| Arc::new(WorkerStats::new(commands.all().len()))).collect(),
            conn_counts: (0..threads).map(|_| AtomicUsize::new(0)).collect(),
            placement: Placement::new(threads).into(),
        },
        clients: ClientRegistry::default(),
        commands,
        messaging: Messaging {
            pubsub: PubSub::default(),
            monitors: Monitors::default(),
            trackers: Trackers::default(),
            held: HeldMessages::default(),
        },
        pause: PauseState::default(),
        is_cluster,
        cluster: prepared.as_ref().map(|prepared| prepared.handle.clone()),
        consensus: OnceLock::new(),
        debug: DebugSwitches::default(),
        network: Network { listeners: Listeners::default(), tls },
        memory: Memory {
            accounting,
            over_limit_timer: OverLimitTimer::default(),
            snapshot_backpressure: Default::default(),
            lazy_free,
            defrag: Default::default(),
            huge_pages: Default::default(),
        },
        tiering,
        diagnostics: Diagnostics::default(),
        hot_keys: HotKeyTracker::new(threads),
        clock: quanta::Clock::new(),
        scripting: Scripting::new(threads, identity(&config)),
        users,
        replication: Replication::default(),
        slot_migrations: SlotMigrations::default(),
        status: NodeStatus::default(),
        services: Services {
            log_sink: Box::new(AofAndReplicas),
            states: vec![
                Box::new(Persistence::default()),
                Box::new(Backup::default()),
                Box::new(DirectFeeds::default()),
                Box::new(Migration::default()),
                Box::new(Shutdown::default()),
                Box::new(SlotsReplyCache::default()),
            ],
        },
        config,
    });
    server.network.listeners.add(listeners);
    rebind::register_config_hooks(&server);
    register_requirepass_hook(&server);
    register_insecure_api_hook(&server);
    register_users_rewrite_hook(&server);
    title::watch_config(&server.config);
    shutdown::spawn_signal_thread(server.clone())?;
    process::watch_oom_score_adj(&server.config, logging::is_replica);
    let mut polls = polls.into_iter().enumerate();
    let (_, first_poll) = polls.next().expect("there is at least one worker");
    let first = EventLoop::new(0, server.clone(), first_poll)?;
    let bus = match prepared {
        Some(prepared) => Some(cluster::start(server.clone(), prepared)?),
        None => None,
    };
    // No worker is running yet, so no locks are needed. The role must be set before loading,
    // because a replica interprets the files differently.
    match server.config.replicaof.get() {
        Some((host, port)) => become_replica(&server, &mut PendingWrites::default(), host, port),
        None => apply_cluster_role(&server, &mut PendingWrites::default()),
    }
    let replication_thread = replication::start(server.clone())?;
    backup::start(&server)?;
    tier_jobs.map(|jobs| tiering::start(server.clone(), jobs)).transpose()?;
    archive::start(&server, checkpoint.is_some())?;
    sentinel::start(&server)?;
    let admin = admin::start(server.clone())?;
    server.memory.accounting.share(0).publish();
    server.diagnostics.record_startup_memory(server.memory.accounting.used());
    tracing::info!("Server initialized");
    let failure = Arc::new(OnceLock::new());
    let failed = failure.clone();
    persistence::start(&server, checkpoint, move |server, loaded| match loaded {
        Ok(()) => {
            // The cluster must know which keys were loaded before it announces their offset.
            reconcile_slots(server, |server| {
                consensus::record_loaded_data(server);
                server.replication.enable();
            });
            announce_ready(&server.config);
        }
        Err(error) => {
            // The callback runs only once, so this cannot fail.
            let _ = failed.set(error);
            // Drop this reference before stopping, so that the main thread can unwrap the `Arc`.
            drop(failed);
            server.stop();
        }
    })?;
    let workers = polls
        .map(|(id, poll)| {
            let server = server.clone();
            let thread = std::thread::Builder::new().name(format!("worker-{id}"));
            thread.stack_size(STACK_BYTES).spawn(move || {
                let result = EventLoop::new(id, server.clone(), poll).and_then(EventLoop::run);
                if result.is_err() {
                    server.stop();
                }
                result
            })
        })
        .collect::<Result<Vec<_>, _>>()?;
    let result = first.run();
    server.stop();
    for worker in workers {
        if let Ok(Err(error)) = worker.join() {
            tracing::warn!("A worker stopped with an error: {error}");
        }
    }
    if let Some(admin) = admin {
        admin.stop();
    }
    server.replication.stop();
    if replication_thread.join().is_err() {
        tracing::error!("The replication thread panicked");
    }
    if let (Some(bus), Some(cluster)) = (bus, &server.cluster) {
        cluster.with(|cluster, _| cluster.record_shutdown(server.engine.oplog.end()));
        cluster.stop();
        if bus.join().is_err() {
            tracing::error!("The cluster bus thread panicked");
        }
    }
    close_files(&server);
    consensus::record_shutdown(&server);
    persistence::save::remove_unfinished_save(&server);
    backup::stop(&server);
    match Arc::into_inner(failure).and_then(OnceLock::into_inner) {
        Some(error) => Err(error.into()),
        None => {
            result?;
            Ok(server.debug.restart_delay_ms.lock().map(Duration::from_millis))
        }
    }
}

/// Returns the server name and versions that scripts see.
fn identity(config: &Config) -> ServerIdentity {
    // Leaked once per process; the directive is immutable.
    let redis_version = config.redis_version.string().leak();
    ServerIdentity { server_name: "valkey", version: VALKEY_VERSION, redis_version }
}

/// Logs that the server is ready, and notifies the supervisor. Called once the data is loaded.
fn announce_ready(config: &Config) {
    if config.port.get() != 0 {
        tracing::info!("Ready to accept connections tcp");
    }
    if config.tls_port.get() != 0 {
        tracing::info!("Ready to accept connections tls");
    }
    if !config.unixsocket.is_empty() {
        tracing::info!("Ready to accept connections unix");
    }
    process::notify_ready(config);
}

/// Loads the users from the configuration or from the ACL file.
fn load_users(config: &Config, declared: &[UserDeclaration]) -> Result<Users, RunError> {
    let all_channels = config.acl_pubsub_default.get() == AclPubsubDefault::AllChannels;
    let context = RuleContext { catalog: commands::catalog(), all_channels };
    let file = &config.aclfile;
    let users = match file.is_empty() {
        true => acl::declared_users(declared, context)?,
        false if !declared.is_empty() => return Err(RunError::UsersAndAclFile),
        false => acl::read_file(&file.path(), &file.string(), context)?,
    };
    Ok(Users::new(users, &config.requirepass.get()))
}

/// Makes `CONFIG SET requirepass` change the password of the default user.
fn register_requirepass_hook(server: &Arc<Server>) {
    // The server owns the configuration, so a strong reference would form a cycle.
    let weak_server = Arc::downgrade(server);
    server.config.on_change(&["requirepass"], move |config| {
        if let Some(server) = weak_server.upgrade() {
            server.users.set_default_password(&config.requirepass.get());
        }
        Ok(())
    });
}

/// Applies `lua-enable-insecure-api` now and whenever it changes.
fn register_insecure_api_hook(server: &Arc<Server>) {
    let weak_server = Arc::downgrade(server);
    let apply = move |config: &Config| {
        if let Some(server) = weak_server.upgrade() {
            let flushed =
                server.scripting.cache.set_insecure_api(config.lua_enable_insecure_api.get());
            server.scripting.functions.set_insecure_api(config.lua_enable_insecure_api.get());
            let count = flushed.len();
            server.memory.lazy_free.free(flushed, count, false);
        }
        Ok(())
    };
    let _ = apply(&server.config);
    server.config.on_change(&["lua-enable-insecure-api"], apply);
}

/// Makes `CONFIG REWRITE` write the users, unless they are stored in an ACL file.
fn register_users_rewrite_hook(server: &Arc<Server>) {
    let weak_server = Arc::downgrade(server);
    server.config.on_rewrite_users(move || {
        let server = weak_server.upgrade()?;
        let users =
            || server.users.all().iter().map(|user| quote_config_line(&user.serialize())).collect();
        server.config.aclfile.is_empty().then(users)
    });
}

/// Quotes the space-separated arguments of `line` where a configuration file requires it.
fn quote_config_line(line: &[u8]) -> Vec<u8> {
    let needs_quotes = |arg: &[u8]| arg.is_empty() || arg.iter().any(|b| b"\"'".contains(b));
    let quoted = |arg: &[u8]| if needs_quotes(arg) { quote(arg) } else { arg.to_vec() };
    line.split(|byte| *byte == b' ').map(quoted).collect::<Vec<_>>().join(&b' ')
}
