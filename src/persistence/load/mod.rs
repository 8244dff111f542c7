//! Loads an RDB stream into the keyspace, using all workers.
//!
//! The thread that calls [`load`] only splits the stream into records. The workers decode and
//! insert them in time slices. The new data is staged separately from the current data set until it
//! is complete.

mod batch;
mod loader;
mod status;

use std::io::Read;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use tsubame_base::protocol::parse_u64;
use tsubame_base::sys::error_text;
use tsubame_blocklog::RestoredBlocks;
use tsubame_cluster::NodeId;
use tsubame_cluster::nodes_conf::OpenSlot;
use tsubame_scripting::functions::{LibraryError, Registry};
use tsubame_storage::keyspace::Keyspace;
use tsubame_storage::rdb::{Parser, RdbError};

use self::batch::DecoderPool;
use self::loader::Loader;
pub use self::status::{LoadProgress, LoadStatus};
pub(super) use self::status::{end_loading, start_loading};
use crate::dispatch::{Executor, replace_indexes, under_barrier};
use crate::persistence::Persistence;
use crate::persistence::save::accepts_newer_rdb;
use crate::server::Server;
use crate::server::replication::ReplId;
use crate::server::search::{Catalog, CatalogError};
use crate::server::slot_migrations::SlotRanges;

/// How often a waiting thread checks for shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How the loaded keys are combined with the current data set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadMode {
    /// Stages the keys, and replaces the data set once all of them have been loaded.
    Replace,
    /// Inserts the keys into the current data set. An existing key is an error unless `overwrite`
    /// is set.
    Merge { overwrite: bool },
}

/// The statistics of a load.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LoadStats {
    pub keys: u64,
    /// Keys that were skipped because they had expired.
    pub expired: u64,
    /// Hashes that were skipped because all of their fields had expired.
    pub expired_hashes: u64,
    /// Collections that were skipped because they were empty.
    pub empty: u64,
    /// The length of the stream, without compression.
    pub bytes: u64,
    /// The stream is compressed as a whole.
    pub is_compressed: bool,
    /// The replication position that the snapshot records.
    pub log: LogPosition,
}

/// A position in the replication stream, as recorded in an RDB file or an AOF.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogPosition {
    pub id: Option<ReplId>,
    pub offset: Option<u64>,
    /// The database that is selected at that position.
    pub db: u16,
}

impl LogPosition {
    fn apply_aux_field(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b"repl-id" => self.id = ReplId::parse(value),
            b"repl-offset" => self.offset = parse_u64(value),
            b"repl-stream-db" => {
                self.db = parse_u64(value).and_then(|db| db.try_into().ok()).unwrap_or(0);
            }
            _ => {}
        }
    }
}

/// The metadata of a snapshot.
#[derive(Debug, Default)]
pub struct RdbInfo {
    pub log: LogPosition,
    /// The slots that were in the migrating or importing state on the source node.
    pub open_slots: Vec<OpenSlot>,
    /// The atomic slot imports that were in progress on the source node: job name and slot ranges.
    pub importing: Vec<(NodeId, SlotRanges)>,
}

/// The reason that a load failed. The previous data set is unchanged, except with
/// [`LoadMode::Merge`].
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Consensus(#[from] tsubame_consensus::ConsensusError),
    // External tools match on "CRC error".
    #[error("RDB CRC error: {0}")]
    Checksum(RdbError),
    #[error("{error}, at byte {at}")]
    Corrupt { error: RdbError, at: u64 },
    #[error("{encoding} integrity check failed, {error}{key}")]
    Record { encoding: &'static str, error: RdbError, key: String },
    #[error("A block of the native snapshot cannot be loaded: {0}")]
    Block(RdbError),
    #[error("RDB has duplicated key in DB {db}{key}")]
    Duplicate { db: u16, key: String },
    #[error("The snapshot was created by a server with more than {0} databases")]
    Databases(u16),
    #[error(
        "The snapshot contains data of module type '{0}' outside its keys, such as a search index, \
         and modules are not supported. Delete that data on the source, or set \
         rdb-skip-module-aux yes to load the keys without it"
    )]
    ModuleAux(String),
    #[error(
        "The snapshot contains a key of module type '{module}', and modules are not supported. \
         Delete or convert such keys on the source{key}"
    )]
    ModuleKey { module: String, key: String },
    #[error(
        "{key} has a value that this server cannot read: {error}. It comes from a newer server, \
         or the file is corrupt. Delete or convert that key on the source and save again, or copy \
         the data with 'tsubame import'"
    )]
    NewerKey { key: String, error: RdbError },
    #[error("Failed loading library, {0}")]
    Library(#[from] LibraryError),
    #[error("Failed loading the definition of a search index: {0}")]
    Index(#[from] CatalogError),
    #[error("Failed to write the temporary RDB file: {}", error_text(.0))]
    TempFile(std::io::Error),
    #[error("Load cancelled")]
    Cancelled,
    #[error("The server is shutting down")]
    ShuttingDown,
}

/// The options of a load.
#[derive(Debug, Clone, Copy)]
pub struct LoadOptions {
    pub mode: LoadMode,
    /// The length of the stream, or 0 if it is unknown. INFO uses it to report progress.
    pub bytes_total: u64,
    /// Keys that have expired by this Unix time are skipped. 0 keeps all keys.
    pub expiry_cutoff_ms: u64,
    /// The generation of the replication link that delivers the stream. The load is cancelled when
    /// that link is no longer current.
    pub link_generation: Option<u64>,
}

/// A snapshot that has been read completely. With [`LoadMode::Replace`] it is not visible yet.
pub(super) struct StagedLoad {
    pub(super) stats: LoadStats,
    options: LoadOptions,
    info: RdbInfo,
    definitions: Definitions,
}

/// The data of a snapshot that is outside its keys.
#[derive(Default)]
pub(super) struct Definitions {
    libraries: Registry,
    indexes: Catalog,
    /// The messages that fill the outboxes of change feeds.
    feed_messages: Vec<Vec<u8>>,
    has_format_0_feed: bool,
}

impl StagedLoad {
    /// Replaces the data set, and calls `on_activate` under the same global barrier.
    pub(super) fn activate(
        self,
        server: &Server,
        on_activate: impl FnOnce(&mut Executor, RdbInfo) + Send + 'static,
    ) -> Result<LoadStats, LoadError> {
        let Self { stats, options, info, definitions } = self;
        if options.mode == LoadMode::Replace {
            replace_all(server, true, options.link_generation, definitions, move |executor| {
                on_activate(executor, info)
            })?;
        } else if !info.importing.is_empty() && server.tracks_imports() {
            server.restore_slot_imports(info.importing);
        }
        *Persistence::of(server).loading.last.lock() = stats;
        Ok(stats)
    }
}

/// Loads a stream and returns once the data is visible.
pub(super) fn load(
    server: &Server,
    source: impl Read,
    options: LoadOptions,
) -> Result<LoadStats, LoadError> {
    start_loading(server, options.bytes_total, false);
    let result = load_without_status(server, source, options);
    end_loading(server);
    result
}

/// Restores the slot imports that a snapshot records. A replica needs them to resume its primary's
/// stream at the end of the file.
fn apply_slot_imports(executor: &mut Executor, info: RdbInfo) {
    if executor.server.tracks_imports() {
        executor.server.restore_slot_imports(info.importing);
    }
}

/// Reads a stream into memory. The caller activates the result.
pub(super) fn stage(
    server: &Server,
    source: impl Read,
    options: LoadOptions,
) -> Result<StagedLoad, LoadError> {
    run(Loader::new(server, options), source)
}

/// Checks that a stream can be loaded, without keeping any of it, and returns its length.
///
/// Checks the version, structure, checksum, value types, database numbers and function libraries.
/// Only records of at most `decoded_bytes_max` are decoded, to bound the memory that this takes.
pub(super) fn verify(
    server: &Server,
    source: impl Read,
    options: LoadOptions,
    decoded_bytes_max: usize,
) -> Result<u64, LoadError> {
    let mut loader = Loader::new(server, options);
    loader.dry_run = Some(decoded_bytes_max);
    let mut parser = new_parser(server, source);
    std::thread::scope(|scope| {
        loader.read(&mut parser, &mut DecoderPool { scope, server, records: None })
    })?;
    Ok(parser.position())
}

/// Like [`load_without_status`], but also resumes the operation log at the position that the
/// snapshot records, if any. Used at startup.
pub(super) fn load_and_resume_log(
    server: &Server,
    source: impl Read,
    options: LoadOptions,
) -> Result<LoadStats, LoadError> {
    let mut loader = Loader::new(server, options);
    loader.may_resume_log = true;
    run(loader, source)?.activate(server, apply_slot_imports)
}

/// Like [`load_without_status`], for the stream of a checkpoint whose records are in `blocks`.
pub(super) fn load_checkpoint(
    server: &Server,
    source: impl Read,
    options: LoadOptions,
    blocks: Arc<RestoredBlocks>,
    may_resume_log: bool,
) -> Result<LoadStats, LoadError> {
    let mut loader = Loader::new(server, options);
    (loader.may_resume_log, loader.blocks) = (may_resume_log, Some(blocks));
    run(loader, source)?.activate(server, apply_slot_imports)
}

/// Like [`load`], but the caller marks the start and end of loading. Used when the stream is part
/// of a larger load.
pub(super) fn load_without_status(
    server: &Server,
    source: impl Read,
    options: LoadOptions,
) -> Result<LoadStats, LoadError> {
    stage(server, source, options)?.activate(server, apply_slot_imports)
}

fn run(mut loader: Loader<'_>, source: impl Read) -> Result<StagedLoad, LoadError> {
    let server = loader.server;
    let mut parser = new_parser(server, source);
    std::thread::scope(|scope| {
        let mut decoders = DecoderPool { scope, server, records: None };
        let result = loader.read(&mut parser, &mut decoders).and_then(|()| loader.dispatch_batch());
        (loader.stats.bytes, loader.stats.is_compressed) =
            (parser.position(), parser.is_compressed());
        loader.finish(result)
    })
}

fn new_parser<R: Read>(server: &Server, source: R) -> Parser<R> {
    let mut parser = Parser::new(source).accepting_native().splitting_strings();
    if !server.config.rdbchecksum.get() {
        parser = parser.without_checksum();
    }
    if accepts_newer_rdb(server) {
        parser = parser.accepting_newer();
    }
    parser
}

impl Persistence {
    /// Returns true while a full synchronization or a DEBUG command replaces the data set.
    pub fn is_replacing_data(&self) -> bool {
        self.load_lock.is_locked()
    }
}

/// Atomically replaces the data set with the staged data and calls `on_activate`. Drops the staged
/// data instead if it is incomplete or the load was cancelled.
pub(super) fn replace_all(
    server: &Server,
    is_complete: bool,
    link: Option<u64>,
    Definitions { libraries, indexes, feed_messages, has_format_0_feed }: Definitions,
    on_activate: impl FnOnce(&mut Executor) + Send + 'static,
) -> Result<(), LoadError> {
    let activated = under_barrier(server, move |executor| {
        let server = executor.server.clone();
        let is_wanted = link.is_none_or(|link| server.replication.is_current(link));
        let (held, effects) = (&mut executor.held, &mut executor.effects);
        let mut ks =
            Keyspace::new(&server.engine.store, held, effects, &executor.stats, 0, executor.now_ms);
        if is_complete && is_wanted {
            ks.commit_staged();
            server.scripting.functions.replace(libraries);
            replace_indexes(&server, indexes);
            server.engine.store.outboxes.replace(feed_messages.iter().map(Vec::as_slice));
            server.engine.store.outboxes.unmarked_log.set(has_format_0_feed);
            server.interrupt_undeclared_feeds();
            on_activate(executor);
        } else {
            ks.discard_staged();
        }
        if is_wanted { Ok(()) } else { Err(LoadError::Cancelled) }
    });
    activated.wait(server).ok_or(LoadError::ShuttingDown)?
}

/// Waits for a message from a worker. Fails if the server is shutting down.
pub(super) fn receive<T>(server: &Server, receiver: &Receiver<T>) -> Result<T, LoadError> {
    loop {
        match receiver.recv_timeout(POLL_INTERVAL) {
            Ok(value) => return Ok(value),
            Err(RecvTimeoutError::Timeout) if !server.is_stopping() => {}
            Err(_) => return Err(LoadError::ShuttingDown),
        }
    }
}
