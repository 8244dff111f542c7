//! Moves data between servers: keys for MIGRATE, and whole slots for CLUSTER MIGRATESLOTS.
//!
//! The connections run on the `migration` thread, which is started on first use. MIGRATE
//! connections are cached, because resharding sends many batches to the same target. A
//! [`MigrateBatch`] contains serialized commands. The server does not ask what the target is, because
//! its user may be allowed only RESTORE. It sends a refused payload again in other formats.

mod connection;
mod primaries;
pub mod slots;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_storage::keyspace::{FromConfig, LockSet};
use tsubame_storage::oplog::{LogDecoder, LogFormat, write_command};
use tsubame_storage::rdb::{self, Encoder, Format};
use tsubame_transport::peer::{Credentials, PeerConnection};
use tsubame_types::Limits;

use self::connection::{BatchReplies, MigrateConnection, TransferError};
pub use self::primaries::{ask_in_database, ask_node, ask_other_primaries, query_other_primaries};
use crate::dispatch::{MigrateResult, finish_migrate};
use crate::server::Server;
use crate::server::command::{CommandError, CommandResult, Completion};
use crate::session::Message;

/// A cached connection is closed after it has been idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of cached connections.
const CACHED_CONNECTIONS_MAX: usize = 64;

/// The address of the server that receives the keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MigrateTarget {
    pub host: String,
    pub port: u16,
}

/// The keys of one MIGRATE call, with the commands that recreate them on the target.
#[derive(Debug)]
pub struct MigrateBatch {
    pub target: MigrateTarget,
    pub credentials: Option<Credentials>,
    /// The destination database.
    pub target_db: i64,
    /// The timeout for connecting, and for each write and read.
    pub timeout: Duration,
    pub source_db: u16,
    pub keys: Vec<Box<[u8]>>,
    pub locks: LockSet,
    /// One serialized RESTORE per key, in the order of `keys`.
    pub requests: SharedBytes,
    /// Keeps the requests from causing eviction.
    pub _memory: TemporaryMemory<kind::Migrations>,
    /// The COPY option: the keys are not deleted locally.
    pub is_copy: bool,
}

/// Idle connections by target. The most recently used one is last in each list.
#[derive(Debug, Default)]
struct ConnectionCache {
    idle: Mutex<HashMap<MigrateTarget, Vec<MigrateConnection>>>,
    count: AtomicUsize,
}

impl ConnectionCache {
    fn take(&self, target: &MigrateTarget) -> Option<MigrateConnection> {
        let connection = self.idle.lock().get_mut(target).and_then(Vec::pop)?;
        self.count.fetch_sub(1, Ordering::Relaxed);
        Some(connection)
    }

    fn put(&self, target: &MigrateTarget, connection: MigrateConnection) {
        let mut idle = self.idle.lock();
        if self.count.load(Ordering::Relaxed) < CACHED_CONNECTIONS_MAX {
            idle.entry(target.clone()).or_default().push(connection);
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn evict(&self, should_evict: impl Fn(&MigrateTarget, &MigrateConnection) -> bool) {
        let mut idle = self.idle.lock();
        idle.retain(|target, connections| {
            connections.retain(|connection| !should_evict(target, connection));
            !connections.is_empty()
        });
        self.count.store(idle.values().map(Vec::len).sum(), Ordering::Relaxed);
    }
}

type BoxedFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The handle to the migration thread, and its cached connections.
#[derive(Default)]
pub struct Migration {
    /// `None` if the thread could not be started.
    tasks: OnceLock<Option<UnboundedSender<BoxedFuture>>>,
    connections: Arc<ConnectionCache>,
    /// These are logged in as this node, so MIGRATE must not use them.
    primary_connections: Arc<ConnectionCache>,
}

impl fmt::Debug for Migration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Migration")
    }
}

impl Migration {
    pub fn of(server: &Server) -> &Self {
        server.service()
    }

    /// Returns the number of cached MIGRATE connections.
    pub fn cached_connection_count(&self) -> usize {
        self.connections.count.load(Ordering::Relaxed)
    }

    /// Spawns a task on the migration thread. Returns `false` if the thread is not running.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> bool {
        let tasks = self.tasks.get_or_init(|| {
            let started =
                spawn_thread([&self.connections, &self.primary_connections].map(Arc::clone));
            started
                .inspect_err(|error| {
                    tracing::warn!("Failed to start the migration thread: {error}")
                })
                .ok()
        });
        tasks.as_ref().is_some_and(|tasks| tasks.send(Box::pin(task)).is_ok())
    }
}

fn spawn_thread(caches: [Arc<ConnectionCache>; 2]) -> io::Result<UnboundedSender<BoxedFuture>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, mut tasks) = unbounded_channel::<BoxedFuture>();
    std::thread::Builder::new().name("migration".into()).spawn(move || {
        runtime.block_on(async move {
            loop {
                match tokio::time::timeout(Duration::from_secs(1), tasks.recv()).await {
                    Ok(Some(task)) => drop(tokio::spawn(task)),
                    Ok(None) => break,
                    Err(_) => caches.iter().for_each(|cache| {
                        cache.evict(|_, connection| connection.last_used.elapsed() >= IDLE_TIMEOUT);
                    }),
                }
            }
        });
    })?;
    Ok(sender)
}

/// Sends a batch of keys, which the caller has locked. `completion` replies to the client when
/// the transfer has succeeded or failed.
pub fn migrate_keys(
    server: &Arc<Server>,
    worker: usize,
    batch: MigrateBatch,
    completion: Completion,
) {
    let job = MigrateJob { server: server.clone(), worker, batch, completion: Some(completion) };
    // If the thread is not running, dropping the job reports the failure.
    let _ = Migration::of(server).spawn(job.run(Migration::of(server).connections.clone()));
}

/// The transfer of one batch. If it is dropped unfinished, it reports a connection error.
struct MigrateJob {
    server: Arc<Server>,
    worker: usize,
    batch: MigrateBatch,
    completion: Option<Completion>,
}

impl Drop for MigrateJob {
    fn drop(&mut self) {
        if self.completion.is_some() {
            self.finish(&BatchReplies::default(), Some(TransferError::Connecting));
        }
    }
}

impl MigrateJob {
    async fn run(mut self, connections: Arc<ConnectionCache>) {
        let (target, time_limit) = (self.batch.target.clone(), self.batch.timeout);
        let mut may_retry = true;
        loop {
            let mut connection = match connections.take(&target) {
                Some(connection) => connection,
                None => {
                    let is_tls = self.server.config.tls_cluster.get();
                    let Ok(tls) = self.server.network.tls.context_if(is_tls) else { return };
                    let address = (target.host.as_str(), target.port);
                    let peer = PeerConnection::connect(address, None, tls, time_limit).await;
                    let Ok(peer) = peer else { return };
                    MigrateConnection::new(peer)
                }
            };
            let mut replies = BatchReplies::default();
            let mut error = connection.send_batch(&self.batch, &mut replies).await.err();
            for format in rdb::FALLBACK_FORMATS {
                if error.is_none() && !replies.refused.is_empty() {
                    let requests = self.convert(&replies, format).await;
                    error = connection.resend(requests, &mut replies).await.err();
                }
            }
            let has_failed_early = replies.count == 0 && replies.first_error.is_none();
            match error {
                None => {
                    connection.last_used = Instant::now();
                    connections.put(&target, connection);
                }
                // The target has probably closed this cached connection, and the others too. Retry
                // once.
                Some(
                    TransferError::Writing { timed_out: false }
                    | TransferError::Reading { timed_out: false },
                ) if may_retry && has_failed_early => {
                    may_retry = false;
                    connections.evict(|other, _| *other == target);
                    continue;
                }
                Some(_) => {}
            }
            return self.finish(&replies, error);
        }
    }

    /// Returns the index and a request in `format` for each refused key that it may help.
    async fn convert(&self, replies: &BatchReplies, format: Format) -> Vec<(usize, Vec<u8>)> {
        let encoder = Encoder { format, compress: self.server.config.rdbcompression.get().is_on() };
        let limits = Limits::from_config(&self.server.config);
        let (requests, refused) = (self.batch.requests.clone(), replies.refused.clone());
        let convert = move || {
            let (mut decoder, mut converted) = (LogDecoder::new(LogFormat::Stream), Vec::new());
            decoder.input().extend_from_slice(&requests);
            for index in 0.. {
                let Ok(Some(record)) = decoder.decode() else { break };
                let (args, mut request) = (decoder.args(record), Vec::new());
                if refused.contains_key(&index)
                    && let Some(payload) = rdb::convert(args.at(3), &encoder, &limits)
                {
                    let mut parts: Vec<&[u8]> = args.iter().collect();
                    parts[3] = &payload;
                    write_command(&mut request, parts.into_iter());
                    converted.push((index, request));
                }
            }
            converted
        };
        tokio::task::spawn_blocking(convert).await.unwrap_or_default()
    }

    /// Asks the worker to delete the migrated keys and reply to the client.
    fn finish(&mut self, replies: &BatchReplies, error: Option<TransferError>) {
        let Some(completion) = self.completion.take() else { return };
        let MigrateBatch { source_db, keys, locks, is_copy, .. } = &mut self.batch;
        let message = replies.first_error.as_ref().or(replies.refused.values().next());
        let result: CommandResult = match (message, error) {
            (Some(message), _) => {
                Err(CommandError::text(format!("Target instance replied with error: {message}")))
            }
            (None, Some(error)) => Err(CommandError::Raw(error.to_string())),
            (None, None) => Ok(()),
        };
        let migrated = match is_copy {
            true => Vec::new(),
            false => replies.migrated.iter().map(|index| keys[*index].clone()).collect(),
        };
        let outcome = MigrateResult {
            db: *source_db,
            locks: std::mem::take(locks),
            migrated_keys: migrated,
            result,
        };
        self.server.post(self.worker, Message::from(finish_migrate(outcome, completion)));
    }
}
