//! From a configuration to running event loops, and back.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mio::{Poll, Waker};
use rand::Rng;
use xxhash_rust::xxh3::xxh3_64;

use super::banner;
use super::cluster::{self, ClusterStartError};
use super::{CoreMailbox, HotKeyHunt, Pause, Server, Shutdown, Testing, shutdown};
use crate::acl::{self, ChangeError, Declared, FileError, Terms, Users};
use crate::admin;
use crate::commands::{self, CommandTable, SlotsReplies};
use crate::config::{AclPubsubDefault, Config, VALKEY_VERSION, quote};
use crate::dispatch::{Claims, STACK_BYTES};
use crate::keyspace::Store;
use crate::logging;
use crate::migration::Migration;
use crate::net::{EventLoop, ListenError, Listening, bind_all};
use crate::oplog::{Reach, Record};
use crate::persistence::{self, Persistence, StartError};
use crate::pubsub::{Monitors, PubSub, Trackers};
use crate::replication::{self, Replication};
use crate::scripting::{Identity, Scripting};
use crate::session::Registry;
use crate::shard::{Gate, Line, SEATS_PER_CORE};
use crate::stats::{Accounting, CoreStats, Journal, Overrun};
use crate::sys::{LazyFree, affinity, huge_pages, process, title, unix_ms};
use crate::tls::{Tls, TlsError};
use crate::types::table::set_hash_seed;

/// Why the server did not start, or ended.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Admin(#[from] admin::StartError),
    #[error(transparent)]
    Cluster(#[from] ClusterStartError),
    #[error(transparent)]
    Users(#[from] ChangeError),
    #[error("Aborting Tsubame startup because of ACL errors: {0}")]
    AclFile(#[from] FileError),
    #[error(
        "There are users in the configuration and an ACL file is named beside them. Only one of the \
         two can hold: declare all users in one place"
    )]
    UsersTwice,
    // Test suites look for the first words.
    #[error("Fatal error loading the DB. Exiting. {0}")]
    Load(#[from] StartError),
    #[error("Failed to configure TLS: {0}")]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs a server until it is told to stop. Answers after which time the process is to begin anew, if it is.
pub fn run(config: Arc<Config>, declared: &[Declared]) -> Result<Option<Duration>, RunError> {
    affinity::pin(&config.server_cpulist.string());
    if !config.hash_seed.is_empty() && !set_hash_seed(xxh3_64(&config.hash_seed.get())) {
        tracing::warn!("The hash-seed comes too late");
    }
    let threads = match config.threads.get() as usize {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        threads => threads,
    };
    huge_pages::follow(&config);
    let is_cluster = config.cluster_enabled.get();
    persistence::temp_files::remove_stale(&config);
    let prepared = if is_cluster { Some(cluster::prepare(&config)?) } else { None };
    banner::show(&config, is_cluster);
    let tls = Tls::default();
    tls.configure(&config)?;
    let users = users(&config, declared)?;
    let listeners = bind_all(&config)?;
    let mut polls = Vec::new();
    let mut mailboxes = Vec::new();
    for _ in 0..threads {
        let poll = Poll::new()?;
        mailboxes.push(CoreMailbox::new(Waker::new(poll.registry(), EventLoop::wake_token())?));
        polls.push(poll);
    }
    let commands = CommandTable::get();
    // One share more, for the thread that frees.
    let accounting = Arc::new(Accounting::new(threads + 1));
    let freeing = accounting.clone();
    let publish = move || freeing.share(threads).publish();
    let lazy_free =
        LazyFree::start(config.bio_cpulist.string(), accounting.frees.clone(), publish)?;
    let mut store = Store::new(config.clone(), threads, threads, is_cluster);
    if let Some(prepared) = &prepared {
        store.leftovers = prepared.handle.leftovers();
    }
    let server = Arc::new(Server {
        store,
        // A thread alone has nobody to meet; else each has a second seat, for what goes on beside a script.
        gate: Gate::new(if threads == 1 { 1 } else { SEATS_PER_CORE * threads }),
        oplog: Arc::default(),
        line: Line::default(),
        mailboxes: mailboxes.into(),
        stats: (0..threads).map(|_| Arc::new(CoreStats::new(commands.all().len()))).collect(),
        clients: Registry::default(),
        loads: (0..threads).map(|_| AtomicUsize::new(0)).collect(),
        commands,
        pubsub: PubSub::default(),
        pause: Pause::default(),
        monitors: Monitors::default(),
        trackers: Trackers::default(),
        slots_replies: SlotsReplies::default(),
        is_cluster,
        cluster: prepared.as_ref().map(|prepared| prepared.handle.clone()),
        testing: Testing::default(),
        shutdown: Shutdown::default(),
        listening: Listening::default(),
        started_ms: unix_ms(),
        run_id: run_id(),
        stopping: AtomicBool::new(false),
        waits: AtomicU64::new(0),
        lazy_free,
        accounting,
        overrun: Overrun::default(),
        journal: Journal::default(),
        hot_keys: HotKeyHunt::new(threads),
        clock: quanta::Clock::new(),
        claims: Claims::default(),
        scripting: Scripting::new(threads, identity(&config)),
        users,
        replication: Replication::default(),
        migration: Migration::default(),
        persistence: Persistence::default(),
        reach: Reach::default(),
        tls,
        config,
    });
    server.listening.begin(listeners);
    super::rebind::follow(&server);
    follow_requirepass(&server);
    follow_insecure_api(&server);
    write_users_back(&server);
    title::follow(&server.config);
    shutdown::follow_signals(server.clone())?;
    process::follow_oom_score_adj(&server.config, logging::is_replica);
    let mut polls = polls.into_iter().enumerate();
    let (_, first_poll) = polls.next().expect("there is at least one core");
    let first = EventLoop::new(0, server.clone(), first_poll)?;
    let bus = match prepared {
        Some(prepared) => Some(cluster::start(server.clone(), prepared)?),
        None => None,
    };
    // Nobody changes anything yet, and what a file holds means another thing to a replica.
    match server.config.replicaof.get() {
        Some((host, port)) => server.follow(&mut Record::default(), host, port),
        None => server.take_cluster_role(&mut Record::default()),
    }
    let links = replication::start(server.clone())?;
    let admin = admin::start(server.clone())?;
    server.accounting.share(0).publish();
    server.journal.note_start(server.accounting.used());
    tracing::info!("Server initialized");
    let failure = Arc::new(OnceLock::new());
    let failed = failure.clone();
    persistence::start(&server, move |server, loaded| match loaded {
        Ok(()) => {
            // The cluster must know which keys were loaded before it announces their offset.
            server.settle_slots(|server| server.replication.open());
            tell_ready(&server.config);
        }
        Err(error) => {
            // It is told once.
            let _ = failed.set(error);
            // Whoever is told to stop is alone with it then.
            drop(failed);
            server.stop();
        }
    })?;
    let others = polls
        .map(|(id, poll)| {
            let server = server.clone();
            let thread = std::thread::Builder::new().name(format!("core-{id}"));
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
    for other in others {
        if let Ok(Err(error)) = other.join() {
            tracing::warn!("An event loop ended: {error}");
        }
    }
    if let Some(admin) = admin {
        admin.stop();
    }
    server.replication.stop();
    if links.join().is_err() {
        tracing::error!("The thread of replication ended by a panic");
    }
    if let (Some(bus), Some(cluster)) = (bus, &server.cluster) {
        cluster.with(|cluster, _| cluster.record_shutdown(server.oplog.end()));
        cluster.stop();
        if bus.join().is_err() {
            tracing::error!("The cluster bus ended by a panic");
        }
    }
    server.persistence.aof.finish();
    persistence::save::clear_away(&server);
    match Arc::into_inner(failure).and_then(OnceLock::into_inner) {
        Some(error) => Err(error.into()),
        None => {
            result?;
            Ok(server.testing.restarts_after_ms.lock().map(Duration::from_millis))
        }
    }
}

/// The names and versions that scripts see.
fn identity(config: &Config) -> Identity {
    // Leaked once per process; the directive is immutable.
    let redis_version = config.redis_version.string().leak();
    Identity { server_name: "valkey", version: VALKEY_VERSION, redis_version }
}

/// The data are there: clients are served from now on.
fn tell_ready(config: &Config) {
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

/// The users of the configuration, or of the file that it names.
fn users(config: &Config, declared: &[Declared]) -> Result<Users, RunError> {
    let all_channels = config.acl_pubsub_default.get() == AclPubsubDefault::AllChannels;
    let terms = Terms { catalog: commands::catalog(), all_channels };
    let file = &config.aclfile;
    let users = match file.is_empty() {
        true => acl::declared_users(declared, terms)?,
        false if !declared.is_empty() => return Err(RunError::UsersTwice),
        false => acl::read_file(&file.path(), &file.string(), terms)?,
    };
    Ok(Users::new(users, &config.requirepass.get()))
}

/// CONFIG SET requirepass is about the default user.
fn follow_requirepass(server: &Arc<Server>) {
    // The configuration belongs to the server, and must not keep it alive.
    let server_ref = Arc::downgrade(server);
    server.config.on_change(&["requirepass"], move |config| {
        if let Some(server) = server_ref.upgrade() {
            server.users.set_default_password(&config.requirepass.get());
        }
        Ok(())
    });
}

/// `lua-enable-insecure-api`, now and whenever it changes.
fn follow_insecure_api(server: &Arc<Server>) {
    let server_ref = Arc::downgrade(server);
    let apply = move |config: &Config| {
        if let Some(server) = server_ref.upgrade() {
            let flushed =
                server.scripting.cache.set_insecure_api(config.lua_enable_insecure_api.get());
            server.scripting.functions.set_insecure_api(config.lua_enable_insecure_api.get());
            let count = flushed.len();
            server.lazy_free.free(flushed, count, false);
        }
        Ok(())
    };
    let _ = apply(&server.config);
    server.config.on_change(&["lua-enable-insecure-api"], apply);
}

/// CONFIG REWRITE writes the users, unless they have a file of their own.
fn write_users_back(server: &Arc<Server>) {
    let server_ref = Arc::downgrade(server);
    server.config.on_rewrite_users(move || {
        let server = server_ref.upgrade()?;
        let users = || server.users.all().iter().map(|user| line_of(&user.describe())).collect();
        server.config.aclfile.is_empty().then(users)
    });
}

/// Words for a configuration file, where some of them need quotes.
fn line_of(words: &[u8]) -> Vec<u8> {
    let needs_quotes = |word: &[u8]| word.is_empty() || word.iter().any(|b| b"\"'".contains(b));
    let written = |word: &[u8]| if needs_quotes(word) { quote(word) } else { word.to_vec() };
    words.split(|byte| *byte == b' ').map(written).collect::<Vec<_>>().join(&b' ')
}

/// 40 random hexadecimal digits, as `run_id` and node ids are.
fn run_id() -> String {
    let mut rng = rand::rng();
    (0..40).map(|_| char::from_digit(rng.random_range(0..16), 16).unwrap_or('0')).collect()
}
