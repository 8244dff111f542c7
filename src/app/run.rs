//! Starts the server from a configuration, runs its workers, and shuts it down.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_utils::sync::WaitGroup;
use mio::Poll;
use tsubame_acl as acl;
use tsubame_acl::{AclFileError, RuleContext, SetUserError, UserDeclaration, Users};
use tsubame_base::sys::{affinity, huge_pages};
use tsubame_cluster::role::{Role, Upstream};
use tsubame_config::{AclPubsubDefault, Config};
use tsubame_storage::oplog::PendingWrites;
use tsubame_transport::tls::{Tls, TlsError};
use tsubame_types::table::set_hash_seed;
use xxhash_rust::xxh3::xxh3_64;

use super::assemble::{Parts, assemble};
use super::{banner, hooks};
use crate::admin::{self, AdminThreads};
use crate::archive;
use crate::backup;
use crate::commands;
use crate::dispatch::STACK_BYTES;
use crate::logging;
use crate::net::EventLoop;
use crate::node::cluster::{self, ClusterStartError, PreparedNode, apply_cluster_role};
use crate::node::{consensus, shared_config, shutdown};
use crate::persistence::checkpoint::{Checkpoint, UsableCheckpoint, close_files};
use crate::persistence::{self, StartError, reconcile_slots};
use crate::process::{self, limits};
use crate::replication::{self, request_role};
use crate::sentinel;
use crate::server::tiering::WriteJob;
use crate::server::{ListenError, Server, bind_all};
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
    #[error(
        "Cannot save snapshots in {0:?}: {1}. Set dir to a writable directory, or disable snapshots \
         with save \"\""
    )]
    UnwritableDir(PathBuf, io::Error),
    #[error("{0}")]
    OpenFiles(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs the server until it is stopped. Returns the delay after which the process must restart, if
/// `DEBUG RESTART` requested that.
pub fn run(
    config: Arc<Config>,
    declared: &[UserDeclaration],
) -> Result<Option<Duration>, RunError> {
    run_with(config, declared, |_| ())
}

/// Like [`run`], but first passes the server to `on_start`, which must not block.
pub fn run_with(
    config: Arc<Config>,
    declared: &[UserDeclaration],
    on_start: impl FnOnce(&Arc<Server>),
) -> Result<Option<Duration>, RunError> {
    let signals = shutdown::catch_signals()?;
    let Opened { pid_file: _pid_file, server, mut polls, node, tier_jobs, checkpoint } =
        open(config, declared)?;
    hooks::register(&server);
    shutdown::spawn_signal_thread(server.clone(), signals)?;
    process::watch_oom_score_adj(&server.config, logging::is_replica);
    let open_before = limits::open_files();
    let first = EventLoop::new(0, server.clone(), polls.remove(0))?;
    // The other event loops will open as many descriptors as the first.
    let not_yet_open = limits::open_files().saturating_sub(open_before) * polls.len() as u64;
    let services = ServiceThreads::start(&server, node, tier_jobs, checkpoint.is_some())?;
    limits::reserve_open_files(&server.config, limits::open_files() + not_yet_open)
        .map_err(RunError::OpenFiles)?;
    server.memory.accounting.share(0).publish();
    server.diagnostics.record_startup_memory(server.memory.accounting.used());
    server.warn_if_protected();
    tracing::info!("Server initialized");
    let load_error = start_loading(&server, checkpoint)?;
    let starting = WaitGroup::new();
    let spawn = |(id, poll)| spawn_worker(server.clone(), id, poll, starting.clone());
    let workers = (1..).zip(polls).map(spawn).collect::<io::Result<Vec<_>>>()?;
    // The first client must find all workers, and their buffers in the used memory.
    starting.wait();

    on_start(&server);
    let result = first.run();

    server.stop();
    for worker in workers {
        if let Ok(Err(error)) = worker.join() {
            tracing::warn!("A worker stopped with an error: {error}");
        }
    }
    services.stop(&server);
    close_files(&server, consensus::record_shutdown);
    backup::stop(&server);
    if let Some(error) = Arc::into_inner(load_error).and_then(OnceLock::into_inner) {
        return Err(error.into());
    }
    result?;
    Ok(server.debug.restart_delay_ms.lock().map(Duration::from_millis))
}

/// A server that has not started, and what its threads need.
struct Opened {
    pid_file: Option<process::PidFile>,
    server: Arc<Server>,
    /// One for each worker.
    polls: Vec<Poll>,
    node: Option<PreparedNode>,
    tier_jobs: Option<Receiver<WriteJob>>,
    checkpoint: Option<UsableCheckpoint>,
}

/// Applies the settings of the process, binds the ports, and opens the files except those with the
/// data set.
fn open(config: Arc<Config>, declared: &[UserDeclaration]) -> Result<Opened, RunError> {
    // This installs the table, which the rules of the users refer to.
    let commands = commands::table();
    affinity::pin(&config.server_cpulist.string());
    if !config.hash_seed.is_empty() && !set_hash_seed(xxh3_64(&config.hash_seed.get())) {
        tracing::warn!("Ignoring hash-seed: the hash function is already initialized");
    }
    let threads = config.thread_count();
    limits::raise_open_files_limit(&config);
    if !config.huge_pages.get() {
        huge_pages::disable();
    }
    persistence::temp_files::remove_stale(&config);
    persistence::save::check_directory(&config)
        .map_err(|error| RunError::UnwritableDir(config.dir.get().to_path_buf(), error))?;
    let node = cluster::prepare(&config)?;
    banner::show(&config, config.cluster_enabled.get(), threads);
    let tls = Tls::default();
    tls.configure(&config)?;
    let users = load_users(&config, declared)?;
    let listeners = bind_all(&config)?;
    // A second server with the same configuration has failed by now, and leaves the file alone.
    let pid_file = process::PidFile::create(&config);
    let checkpoint = Checkpoint::take(&config);
    let log_state = checkpoint.as_ref().map_or(&[][..], |checkpoint| &checkpoint.log_state);
    let (tiering, tier_jobs, restored) = match tiering::open(&config, log_state)? {
        Some(OpenedTier { tiering, jobs, restored }) => (Some(tiering), Some(jobs), restored),
        None => (None, None, None),
    };
    let checkpoint = checkpoint.and_then(|checkpoint| checkpoint.with_blocks(restored));
    let polls = (0..threads).map(|_| Poll::new()).collect::<io::Result<Vec<_>>>()?;
    let cluster = node.as_ref().map(|node| node.handle.clone());
    let server =
        Arc::new(assemble(Parts { config, commands, cluster, tiering, tls, users }, &polls)?);
    let cgroup_bytes = limits::check_cgroup_memory(&server.config).unwrap_or(0);
    server.engine.store.compaction.cgroup_bytes.store(cgroup_bytes, Ordering::Relaxed);
    server.network.listeners.add(listeners);
    Ok(Opened { pid_file, server, polls, node, tier_jobs, checkpoint })
}

/// The service threads that must end before the files are closed.
struct ServiceThreads {
    bus: Option<JoinHandle<()>>,
    replication: JoinHandle<()>,
    admin: Option<AdminThreads>,
}

impl ServiceThreads {
    /// Sets the role of the server, and starts all service threads except those of persistence.
    fn start(
        server: &Arc<Server>,
        node: Option<PreparedNode>,
        tier_jobs: Option<Receiver<WriteJob>>,
        has_checkpoint: bool,
    ) -> Result<Self, RunError> {
        let bus = node.map(|node| cluster::start(server.clone(), node)).transpose()?;
        shared_config::last_users::restore(server)?;
        // No worker is running yet, so no locks are needed. The role must be set before loading,
        // because a replica interprets the files differently.
        match server.config.replicaof.get() {
            Some((host, port)) => {
                let role = Role::Replica(Upstream { id: None, host, port });
                request_role(server, &mut PendingWrites::default(), role);
            }
            None => apply_cluster_role(server, &mut PendingWrites::default()),
        }
        let replication = replication::start(server.clone())?;
        backup::start(server)?;
        tier_jobs.map(|jobs| tiering::start(server.clone(), jobs)).transpose()?;
        archive::start(server, has_checkpoint)?;
        sentinel::start(server)?;
        let admin = admin::start(server.clone())?;
        Ok(Self { bus, replication, admin })
    }

    fn stop(self, server: &Server) {
        let Self { bus, replication, admin } = self;
        if let Some(admin) = admin {
            admin.stop();
        }
        server.replication.stop();
        if replication.join().is_err() {
            tracing::error!("The replication thread panicked");
        }
        if let (Some(bus), Some(cluster)) = (bus, server.cluster()) {
            cluster.with(|cluster, _| cluster.record_shutdown(server.engine.oplog.end()));
            cluster.stop();
            if bus.join().is_err() {
                tracing::error!("The cluster bus thread panicked");
            }
        }
    }
}

/// Loads the data set on the `persistence` thread. If that fails, the server stops, and the result
/// holds the error.
fn start_loading(
    server: &Arc<Server>,
    checkpoint: Option<UsableCheckpoint>,
) -> Result<Arc<OnceLock<StartError>>, RunError> {
    let failure = Arc::new(OnceLock::new());
    let failed = failure.clone();
    persistence::start(server, checkpoint, move |server, loaded| match loaded {
        Ok(()) => {
            // The cluster must know which keys were loaded before it announces their offset.
            reconcile_slots(server, |server| {
                consensus::record_loaded_data(server);
                server.replication.enable();
            });
            announce_ready(&server.config);
        }
        // A requested shutdown is not a failure, even though it interrupts the load.
        Err(error) if server.is_stopping() => tracing::info!("Loading was interrupted: {error}"),
        Err(error) => {
            // The callback runs only once, so this cannot fail.
            let _ = failed.set(error);
            // Drop this reference before stopping, so that the main thread can unwrap the `Arc`.
            drop(failed);
            server.stop();
        }
    })?;
    Ok(failure)
}

fn spawn_worker(
    server: Arc<Server>,
    id: usize,
    poll: Poll,
    starting: WaitGroup,
) -> io::Result<JoinHandle<io::Result<()>>> {
    let thread = std::thread::Builder::new().name(format!("worker-{id}"));
    thread.stack_size(STACK_BYTES).spawn(move || {
        tsubame_storage::stats::set_stripe(id);
        let event_loop = EventLoop::new(id, server.clone(), poll);
        server.memory.accounting.share(id).publish();
        drop(starting);
        let result = event_loop.and_then(EventLoop::run);
        if result.is_err() {
            server.stop();
        }
        result
    })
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
pub(super) fn load_users(config: &Config, declared: &[UserDeclaration]) -> Result<Users, RunError> {
    let all_channels = config.acl_pubsub_default.get() == AclPubsubDefault::AllChannels;
    let context = RuleContext { catalog: commands::catalog(), all_channels };
    let file = &config.aclfile;
    let mut users = match file.is_empty() {
        true => acl::declared_users(declared, context)?,
        false if !declared.is_empty() => return Err(RunError::UsersAndAclFile),
        false => acl::read_file(&file.path(), &file.string(), context)?,
    };
    acl::role::resolve_all(&mut users)?;
    Ok(Users::new(users, &config.requirepass.get()))
}
