//! Loads an RDB stream into the keyspace, using all workers.
//!
//! The thread that calls [`load`] only splits the stream into records. The workers decode and
//! insert them in time slices. The new data is staged separately from the current data set until it
//! is complete.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread::Scope;
use std::time::Duration;

use parking_lot::Mutex;
use tsubame_base::protocol::parse_u64;
use tsubame_base::sys::{error_text, unix_ms};
use tsubame_blocklog::RestoredBlocks;
use tsubame_cluster::nodes_conf::{OPEN_SLOTS_AUX_FIELD, OpenSlot, decode_open_slots};
use tsubame_cluster::{NodeId, SLOTS};
use tsubame_config::Config;
use tsubame_scripting::functions::{FunctionEngine, LibraryError, Registry};
use tsubame_storage::keyspace::{DuplicateKey, Entry, FromConfig, Key, Keyspace, Usage};
use tsubame_storage::rdb::{Decoded, Item, Parser, RdbError, Record};
use tsubame_types::Limits;

use super::Persistence;
use super::checkpoint::STUBS_AUX_FIELD;
use crate::dispatch::{Executor, TASK_SLICE_US, Task, TaskProgress};
use crate::persistence::save::accepts_newer_rdb;
use crate::server::replication::ReplId;
use crate::server::slot_migrations::{MigrationState, RedisImport, SlotRanges};
use crate::server::tiering::Tiering;
use crate::server::{RejectReason, Server};
use crate::session::Message;
use crate::tiering::LoadDemoter;

/// A batch is dispatched when it reaches either of these limits.
const BATCH_RECORDS: usize = 256;
const BATCH_BYTES: usize = 128 * 1024;

/// The maximum number of batches in flight, per worker.
const BATCHES_PER_WORKER: usize = 8;

/// Records of at least this size are decoded on separate threads, so that they do not stall a
/// worker's clients.
const LARGE_RECORD_BYTES: usize = 64 * 1024;

/// The minimum serialized size of a key: type, name and value.
const KEY_BYTES_MIN: u64 = 3;

/// The number of entries whose hash table buckets are prefetched together.
const PREFETCH_GROUP_LEN: usize = 16;

/// The maximum number of skipped empty keys that are logged per batch.
const EMPTY_KEYS_LOGGED_MAX: u64 = 10;

/// The time limit for a library's top-level code. It is generous because the source server has
/// already accepted the library.
const LIBRARY_LOAD_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// The length of the stream.
    pub bytes: u64,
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
    // External tools match on "CRC error".
    #[error("RDB CRC error: {0}")]
    Checksum(RdbError),
    #[error("{error}, at byte {at}")]
    Corrupt { error: RdbError, at: u64 },
    #[error("{encoding} integrity check failed, {error}{key}")]
    Record { encoding: &'static str, error: RdbError, key: String },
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
    #[error("Failed loading library, {0}")]
    Library(#[from] LibraryError),
    #[error("Failed to write the temporary RDB file: {}", error_text(.0))]
    TempFile(std::io::Error),
    #[error("Load cancelled")]
    Cancelled,
    #[error("The server is shutting down")]
    ShuttingDown,
}

/// The loading state that INFO reports.
#[derive(Debug, Default)]
pub struct LoadStatus {
    /// The start time of the running load in Unix milliseconds, and its total size in bytes.
    running: Mutex<Option<(u64, u64)>>,
    bytes: AtomicU64,
    last: Mutex<LoadStats>,
    generation: AtomicU64,
}

/// The progress of a running load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadProgress {
    /// The start time in Unix milliseconds.
    pub started_ms: u64,
    pub bytes: u64,
    pub bytes_total: u64,
}

impl LoadStatus {
    pub fn progress(&self) -> Option<LoadProgress> {
        let (started_ms, bytes_total) = (*self.running.lock())?;
        Some(LoadProgress { started_ms, bytes: self.bytes.load(Ordering::Relaxed), bytes_total })
    }

    /// Returns a number that increases before keys change without a record in the log.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    pub fn record_unlogged_change(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn add_loaded_bytes(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the statistics of the last successful load.
    pub fn last(&self) -> LoadStats {
        *self.last.lock()
    }
}

/// The options of a load.
#[derive(Debug, Clone, Copy)]
pub struct LoadOptions {
    pub mode: LoadMode,
    /// The length of the stream, or 0 if it is unknown. INFO uses it to report progress.
    pub bytes_total: u64,
    /// Whether to skip expired keys. A replica keeps them until its primary deletes them.
    pub drop_expired: bool,
    /// The generation of the replication link that delivers the stream. The load is cancelled when
    /// that link is no longer current.
    pub link_generation: Option<u64>,
}

/// A snapshot that has been read completely. With [`LoadMode::Replace`] it is not visible yet.
pub(super) struct StagedLoad {
    pub(super) stats: LoadStats,
    options: LoadOptions,
    info: RdbInfo,
    libraries: Registry,
}

impl StagedLoad {
    /// Replaces the data set, and calls `on_activate` under the same global barrier.
    pub(super) fn activate(
        self,
        server: &Server,
        on_activate: impl FnOnce(&mut Executor, RdbInfo) + Send + 'static,
    ) -> Result<LoadStats, LoadError> {
        let Self { stats, options, info, libraries } = self;
        if options.mode == LoadMode::Replace {
            replace_all(server, true, options.link_generation, libraries, move |executor| {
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
    let mut loader = Loader { dry_run: Some(decoded_bytes_max), ..Loader::new(server, options) };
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
    let loader = Loader { may_resume_log: true, ..Loader::new(server, options) };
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
    let loader = Loader { may_resume_log, blocks: Some(blocks), ..Loader::new(server, options) };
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
        loader.stats.bytes = parser.position();
        loader.finish(result)
    })
}

fn new_parser<R: Read>(server: &Server, source: R) -> Parser<R> {
    let mut parser = Parser::new(source);
    if !server.config.rdbchecksum.get() {
        parser = parser.without_checksum();
    }
    if accepts_newer_rdb(server) {
        parser = parser.accepting_newer();
    }
    if server.tiering.is_some() {
        parser = parser.splitting_long_values();
    }
    parser
}

impl Persistence {
    /// Returns true while a full synchronization or a DEBUG command replaces the data set.
    pub fn is_replacing_data(&self) -> bool {
        self.load_lock.is_locked()
    }
}

/// Marks the start of a load for INFO. With `reject_clients`, commands fail with `-LOADING`.
pub(super) fn start_loading(server: &Server, bytes_total: u64, reject_clients: bool) {
    let loading = &Persistence::of(server).loading;
    loading.bytes.store(0, Ordering::Relaxed);
    *loading.running.lock() = Some((unix_ms(), bytes_total));
    // After `running`: a thread that sees the new generation also sees that the load is running.
    loading.record_unlogged_change();
    server.status.set_rejecting(RejectReason::Loading, reject_clients);
}

/// Marks the end of a load. Commands are accepted again before the status is cleared, so that
/// INFO reports loading for as long as they are rejected.
pub(super) fn end_loading(server: &Server) {
    // The scan cannot see a value while it is decoded, and may have counted as exhausted.
    server.tiering.iter().for_each(Tiering::restart_scan);
    server.status.set_rejecting(RejectReason::Loading, false);
    *Persistence::of(server).loading.running.lock() = None;
}

/// The state that all batches of one load share.
#[derive(Debug)]
struct LoadContext {
    options: LoadOptions,
    limits: Limits,
    /// Keys that expire at or before this Unix time are skipped.
    expiry_cutoff_ms: u64,
    /// Whether a deletion is propagated for each skipped key, because replicas still have the key.
    propagates_expired: AtomicBool,
    /// Whether the server log may contain key names.
    logs_key_names: bool,
}

impl LoadContext {
    /// Formats `key` as the suffix of a log message. Returns an empty string if user data is
    /// hidden.
    fn key_suffix(&self, key: &[u8]) -> String {
        if self.logs_key_names { format!(": {}", key.escape_ascii()) } else { String::new() }
    }

    fn record_error(&self, record: &Record, error: RdbError) -> LoadError {
        let key = record.key().map_or(String::new(), |key| self.key_suffix(&key));
        match error {
            RdbError::Module(module) => LoadError::ModuleKey { module, key },
            error => LoadError::Record { encoding: record.encoding_name(), error, key },
        }
    }
}

/// Splits the stream into batches of records and dispatches them to the workers.
struct Loader<'a> {
    server: &'a Server,
    context: Arc<LoadContext>,
    batch: Batch,
    batch_bytes: usize,
    next_worker: usize,
    /// The number of dispatched batches that have not reported a result.
    in_flight: usize,
    results: Receiver<Result<LoadStats, LoadError>>,
    stats: LoadStats,
    open_slots: Vec<OpenSlot>,
    importing: Vec<(NodeId, SlotRanges)>,
    /// The libraries loaded so far, and the Lua engine that ran them. The engine is created on
    /// first use.
    libraries: Registry,
    engine: Option<FunctionEngine>,
    /// Whether to resume the operation log at the position that the stream records.
    may_resume_log: bool,
    /// Set by [`verify`]: the size of the largest record to decode. Nothing is inserted.
    dry_run: Option<usize>,
    /// Set by [`load_checkpoint`].
    blocks: Option<Arc<RestoredBlocks>>,
}

impl<'a> Loader<'a> {
    fn new(server: &'a Server, options: LoadOptions) -> Self {
        let (done, results) = channel();
        let expiry_cutoff_ms = if options.drop_expired { unix_ms() } else { 0 };
        let limits = Limits::from_config(&server.config);
        let logs_key_names = !server.config.hide_user_data_from_log.get();
        let propagates_expired = AtomicBool::new(false);
        let context = Arc::new(LoadContext {
            options,
            limits,
            expiry_cutoff_ms,
            propagates_expired,
            logs_key_names,
        });
        let batch = Batch::new(context.clone(), done);

        Self {
            server,
            context,
            batch,
            batch_bytes: 0,
            next_worker: 0,
            in_flight: 0,
            results,
            stats: LoadStats::default(),
            open_slots: Vec::new(),
            importing: Vec::new(),
            libraries: Registry::default(),
            engine: None,
            may_resume_log: false,
            dry_run: None,
            blocks: None,
        }
    }

    fn read<R: Read>(
        &mut self,
        parser: &mut Parser<R>,
        decoders: &mut DecoderPool<'_, '_>,
    ) -> Result<(), LoadError> {
        loop {
            let item = parser.next().map_err(|error| match error {
                RdbError::Checksum { .. } => LoadError::Checksum(error),
                error => LoadError::Corrupt { error, at: parser.position() },
            })?;
            if self.may_resume_log && !matches!(item, Item::Aux { .. }) {
                // The aux fields come first, so the position is known by now.
                self.may_resume_log = false;
                self.resume_log()?;
            }
            match item {
                Item::Key(record) if parser.is_split(&record) => self.add_split(&record, parser)?,
                Item::Key(record) => self.add(record, decoders)?,
                Item::SelectDb(number) => {
                    self.dispatch_batch()?;
                    let store = &self.server.engine.store;
                    let db = i64::try_from(number).ok().and_then(|number| store.select_db(number));
                    self.batch.db = db.ok_or(LoadError::Databases(store.databases()))?;
                    self.batch.keys_per_table = 0;
                }
                Item::Aux { name, value } => {
                    log_aux_field(&name, &value);
                    self.stats.log.apply_aux_field(&name, &value);
                    if name == RedisImport::AUX_FIELD
                        && let Some(import) = RedisImport::parse(&value)
                        && import.state == MigrationState::OnPrimary
                    {
                        self.importing.push((import.name, import.ranges));
                    }
                    if name == STUBS_AUX_FIELD.as_bytes() {
                        self.dispatch_batch()?;
                        self.batch.blocks = self.blocks.take_if(|_| value == b"1");
                    }
                    if name == OPEN_SLOTS_AUX_FIELD.as_bytes() {
                        self.open_slots = decode_open_slots(&String::from_utf8_lossy(&value));
                    }
                }
                Item::Function(code) => self.add_library(&code)?,
                Item::ModuleAux { module, is_empty } => self.skip_module_aux(module, is_empty)?,
                Item::SlotImport { job, ranges } => {
                    let slot = |slot| u16::try_from(slot).ok().filter(|slot| *slot < SLOTS);
                    let range = |(first, last)| Some((slot(first)?, slot(last)?));
                    let ranges = ranges.into_iter().map(range).collect::<Option<_>>();
                    self.importing.extend(NodeId::parse(&job).zip(ranges));
                }
                Item::ResizeDb { keys, expires } => {
                    self.dispatch_batch()?;
                    self.batch.keys_per_table =
                        self.expected_keys_per_table(keys.saturating_sub(expires));
                }
                Item::SlotInfo { .. } => {}
                Item::End => return Ok(()),
            }
            Persistence::of(self.server).loading.bytes.store(parser.position(), Ordering::Relaxed);
        }
    }

    /// Skips an aux record of a module. Dropping real data requires `rdb-skip-module-aux`.
    fn skip_module_aux(&self, module: String, is_empty: bool) -> Result<(), LoadError> {
        if is_empty {
            tracing::info!("Skipping an empty aux record of module type '{module}'");
        } else if self.server.config.rdb_skip_module_aux.get() {
            tracing::warn!("Discarding data of module type '{module}': rdb-skip-module-aux is set");
        } else {
            return Err(LoadError::ModuleAux(module));
        }
        Ok(())
    }

    /// Returns the number of keys to preallocate per table. The declared count is capped by the
    /// number of keys that fit in the stream.
    fn expected_keys_per_table(&self, keys: u64) -> usize {
        let store = &self.server.engine.store;
        let keys = keys.min(self.context.options.bytes_total / KEY_BYTES_MIN);
        keys as usize / store.table_count()
    }

    /// Loads a function library. In merge mode it becomes visible immediately.
    fn add_library(&mut self, code: &[u8]) -> Result<(), LoadError> {
        let scripting = &self.server.scripting;
        let engine = self.engine.get_or_insert_with(|| scripting.new_engine());
        let LoadMode::Merge { overwrite } = self.context.options.mode else {
            self.libraries =
                self.libraries.with_source(engine, code, LIBRARY_LOAD_TIMEOUT, false)?;
            return Ok(());
        };
        let current = scripting.functions.get();
        let library = current.with_source(engine, code, LIBRARY_LOAD_TIMEOUT, overwrite)?;
        run_exclusive(self.server, move |executor| {
            executor.server.scripting.functions.replace(library);
        })
    }

    /// Resumes the operation log at the snapshot's replication position, if it has one.
    fn resume_log(&self) -> Result<(), LoadError> {
        let LogPosition { id: Some(id), offset: Some(offset), db } = self.stats.log else {
            return Ok(());
        };
        self.context.propagates_expired.store(true, Ordering::Relaxed);
        run_exclusive(self.server, move |executor| {
            executor.server.clone().resume_log(&mut executor.effects.log, id, offset, db);
        })
    }

    fn add(&mut self, record: Record, decoders: &mut DecoderPool<'_, '_>) -> Result<(), LoadError> {
        if let Some(decoded_bytes_max) = self.dry_run {
            // A module's value is rejected at its first bytes, whatever its size.
            if record.len() <= decoded_bytes_max || record.type_name() == "module" {
                let decoded = record.decode(&self.context.limits, 0);
                decoded.map_err(|error| self.context.record_error(&record, error))?;
            }
            return Ok(());
        }
        apply_load_delay(&self.server.config);
        if record.len() >= LARGE_RECORD_BYTES {
            let worker = self.choose_worker()?;
            decoders.decode(self.batch.new_sibling(), record, worker);
            return Ok(());
        }
        self.batch_bytes += record.len();
        self.batch.records.push(record);
        let is_full = self.batch.records.len() >= BATCH_RECORDS || self.batch_bytes >= BATCH_BYTES;
        if is_full { self.dispatch_batch() } else { Ok(()) }
    }

    /// Adds a long list or stream. It is decoded on this thread as it arrives, so that its nodes can
    /// move to tiered storage.
    fn add_split<R: Read>(
        &mut self,
        record: &Record,
        parser: &mut Parser<R>,
    ) -> Result<(), LoadError> {
        let (server, context) = (self.server, self.context.clone());
        if self.dry_run.is_some() || self.batch.skip_if_expired(record)? {
            let skipped = parser.skip_split(record);
            return skipped.map_err(|error| LoadError::Corrupt { error, at: parser.position() });
        }
        apply_load_delay(&server.config);
        let mut demoter = LoadDemoter::new(server);
        let decoded = parser.decode_split(record, &context.limits, |nodes, bytes| {
            demoter.on_node(nodes, bytes);
            Persistence::of(server).loading.add_loaded_bytes(bytes as u64);
            !server.is_stopping()
        });
        let decoded = decoded.map_err(|error| match error {
            RdbError::Truncated | RdbError::Io(_) => {
                LoadError::Corrupt { error, at: parser.position() }
            }
            error => context.record_error(record, error),
        })?;
        self.batch.add_decoded(record, decoded.ok_or(LoadError::ShuttingDown)?)?;
        self.dispatch_batch()
    }

    /// Sends the current batch to a worker. Blocks while too many batches are in flight.
    fn dispatch_batch(&mut self) -> Result<(), LoadError> {
        if self.dry_run.is_some() {
            return Ok(());
        }
        let worker = self.choose_worker()?;
        let next = self.batch.new_sibling();
        std::mem::replace(&mut self.batch, next).post(self.server, worker);
        self.batch_bytes = 0;
        Ok(())
    }

    /// Returns the worker for the next batch, round-robin. Blocks while too many batches are in
    /// flight.
    fn choose_worker(&mut self) -> Result<usize, LoadError> {
        if self
            .context
            .options
            .link_generation
            .is_some_and(|link| !self.server.replication.is_current(link))
        {
            return Err(LoadError::Cancelled);
        }
        while self.in_flight >= BATCHES_PER_WORKER * self.server.worker_count() {
            self.wait_for_batch()?;
        }
        self.in_flight += 1;
        self.next_worker = (self.next_worker + 1) % self.server.worker_count();
        Ok(self.next_worker)
    }

    fn wait_for_batch(&mut self) -> Result<(), LoadError> {
        let batch = receive(self.server, &self.results)?;
        self.in_flight -= 1;
        let batch = batch?;
        self.stats.keys += batch.keys;
        self.stats.expired += batch.expired;
        self.stats.expired_hashes += batch.expired_hashes;
        self.stats.empty += batch.empty;
        Ok(())
    }

    /// Waits for all batches. After an error, drops the staged data.
    fn finish(mut self, mut result: Result<(), LoadError>) -> Result<StagedLoad, LoadError> {
        while self.in_flight > 0 {
            match self.wait_for_batch() {
                Err(LoadError::ShuttingDown) => return Err(LoadError::ShuttingDown),
                batch => result = result.and(batch),
            }
        }
        let options = self.context.options;
        if result.is_err() && options.mode == LoadMode::Replace {
            replace_all(self.server, false, options.link_generation, Registry::default(), |_| {})?;
        }
        let Self { stats, open_slots, importing, libraries, .. } = self;
        let info = RdbInfo { log: stats.log, open_slots, importing };
        result.map(|()| StagedLoad { stats, options, info, libraries })
    }
}

/// Atomically replaces the data set with the staged data and calls `on_activate`. Drops the staged
/// data instead if it is incomplete or the load was cancelled.
pub(super) fn replace_all(
    server: &Server,
    is_complete: bool,
    link: Option<u64>,
    libraries: Registry,
    on_activate: impl FnOnce(&mut Executor) + Send + 'static,
) -> Result<(), LoadError> {
    let (sender, is_wanted) = channel();
    run_exclusive(server, move |executor| {
        let server = executor.server.clone();
        let is_wanted = link.is_none_or(|link| server.replication.is_current(link));
        let (held, effects) = (&mut executor.held, &mut executor.effects);
        let mut ks =
            Keyspace::new(&server.engine.store, held, effects, &executor.stats, 0, executor.now_ms);
        if is_complete && is_wanted {
            ks.commit_staged();
            server.scripting.functions.replace(libraries);
            on_activate(executor);
        } else {
            ks.discard_staged();
        }
        let _ = sender.send(is_wanted);
    })?;
    if is_wanted.recv().unwrap_or(false) { Ok(()) } else { Err(LoadError::Cancelled) }
}

/// Runs `f` on worker 0 under the global barrier and waits for it to finish.
pub(crate) fn run_exclusive(
    server: &Server,
    f: impl FnOnce(&mut Executor) + Send + 'static,
) -> Result<(), LoadError> {
    let (done, result) = channel();
    let mut f = Some(f);
    let task = Task::new(move |executor| {
        executor.with_barrier(|executor| {
            let f = f.take().expect("the closure runs once");
            f(executor);
            // The caller stops waiting on shutdown.
            let _ = done.send(());
        })
    });
    server.post(0, Message::from(task));
    receive(server, &result)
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

/// Threads that decode large records, one per worker. They are spawned for the first such record.
struct DecoderPool<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    server: &'env Server,
    /// A rendezvous channel, because queued records would use unbounded amounts of memory.
    records: Option<SyncSender<(Batch, Record, usize)>>,
}

impl DecoderPool<'_, '_> {
    /// Decodes `record` on a pool thread, which then posts `batch` to `worker`.
    fn decode(&mut self, batch: Batch, record: Record, worker: usize) {
        let records = self.records.get_or_insert_with(|| {
            let (records, receiver) = sync_channel::<(Batch, Record, usize)>(0);
            let receiver = Arc::new(Mutex::new(receiver));
            for _ in 0..self.server.worker_count() {
                let (receiver, server) = (receiver.clone(), self.server);
                self.scope.spawn(move || {
                    let next = || receiver.lock().recv();
                    while let Ok((mut batch, record, worker)) = next() {
                        match batch.decode(&record) {
                            Ok(()) => batch.post(server, worker),
                            // The receiver is gone during shutdown.
                            Err(error) => _ = batch.done.send(Err(error)),
                        }
                    }
                });
            }
            records
        });
        records.send((batch, record, worker)).expect("the decoder threads outlive the sender");
    }
}

/// Records of one database that a worker decodes and inserts.
struct Batch {
    context: Arc<LoadContext>,
    db: u16,
    /// The number of keys to preallocate in each table of the database.
    keys_per_table: usize,
    records: Vec<Record>,
    /// Set if the records are references to values in these blocks of tiered storage.
    blocks: Option<Arc<RestoredBlocks>>,
    /// Entries that have been decoded but not inserted.
    entries: Vec<(Entry, Option<Usage>)>,
    /// Skipped keys whose deletion must be propagated.
    expired: Vec<Vec<u8>>,
    stats: LoadStats,
    done: Sender<Result<LoadStats, LoadError>>,
}

impl Batch {
    fn new(context: Arc<LoadContext>, done: Sender<Result<LoadStats, LoadError>>) -> Self {
        let (records, entries, expired) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            context,
            db: 0,
            keys_per_table: 0,
            records,
            blocks: None,
            entries,
            expired,
            stats: LoadStats::default(),
            done,
        }
    }

    /// Returns an empty batch for the same database.
    fn new_sibling(&self) -> Self {
        let next = Self::new(self.context.clone(), self.done.clone());
        Self {
            db: self.db,
            keys_per_table: self.keys_per_table,
            blocks: self.blocks.clone(),
            ..next
        }
    }

    fn post(mut self, server: &Server, worker: usize) {
        server.post(
            worker,
            Message::from(Task::background(move |executor| self.run_slice(executor))),
        );
    }

    /// Returns `true` if the key has expired, and is therefore not loaded.
    fn skip_if_expired(&mut self, record: &Record) -> Result<bool, LoadError> {
        let is_expired = record.expires_at_ms.is_some_and(|at| at <= self.context.expiry_cutoff_ms);
        self.stats.expired += u64::from(is_expired);
        if is_expired && self.context.propagates_expired.load(Ordering::Relaxed) {
            let key = record.key().map_err(|error| self.context.record_error(record, error))?;
            self.expired.push(key);
        }
        Ok(is_expired)
    }

    fn decode(&mut self, record: &Record) -> Result<(), LoadError> {
        if self.skip_if_expired(record)? {
            return Ok(());
        }
        let LoadContext { limits, expiry_cutoff_ms, propagates_expired, .. } = &*self.context;
        // Keep expired fields, so that their deletion is propagated when they expire normally.
        let keeps_fields = propagates_expired.load(Ordering::Relaxed);
        let decoded = record.decode(limits, if keeps_fields { 0 } else { *expiry_cutoff_ms });
        let decoded = decoded.map_err(|error| self.context.record_error(record, error))?;
        self.add_decoded(record, decoded)
    }

    fn add_decoded(&mut self, record: &Record, decoded: Decoded) -> Result<(), LoadError> {
        match decoded {
            Decoded::Entry(mut entry) => {
                if let Some(blocks) = &self.blocks {
                    let invalid = RdbError::Malformed("invalid reference to tiered storage");
                    let stub = Entry::from_reference(&entry, blocks, self.context.limits.list);
                    entry = stub.ok_or_else(|| self.context.record_error(record, invalid))?;
                }
                self.entries.push((entry, record.usage));
            }
            Decoded::Expired => self.stats.expired_hashes += 1,
            Decoded::Empty => {
                // Valkey logs the first ten per file. The limit here is per batch.
                if self.stats.empty < EMPTY_KEYS_LOGGED_MAX {
                    let key =
                        record.key().map_or(String::new(), |key| self.context.key_suffix(&key));
                    tracing::info!("skipping empty key{key}");
                }
                self.stats.empty += 1;
            }
        }
        Ok(())
    }

    fn run_slice(&mut self, executor: &mut Executor) -> TaskProgress {
        let started = executor.ticks();
        loop {
            if executor.must_wait_for_demotion() {
                return TaskProgress::WouldBlock;
            }
            let result = match self.insert_group(executor) {
                Ok(true) => Ok(self.stats),
                Ok(false)
                    if executor.micros(executor.ticks().wrapping_sub(started)) < TASK_SLICE_US =>
                {
                    continue;
                }
                Ok(false) => return TaskProgress::More,
                Err(error) => Err(error),
            };
            // The receiver is gone during shutdown.
            let _ = self.done.send(result);
            return TaskProgress::Done;
        }
    }

    /// Decodes and inserts one group of entries. Returns `true` if the batch is finished.
    fn insert_group(&mut self, executor: &mut Executor) -> Result<bool, LoadError> {
        while self.entries.len() < PREFETCH_GROUP_LEN
            && let Some(record) = self.records.pop()
        {
            self.decode(&record)?;
        }
        let (db, mode) = (self.db, self.context.options.mode);
        let server = executor.server.clone();
        let shards = &server.engine.store.shards;
        let first = self.entries.len().saturating_sub(PREFETCH_GROUP_LEN);
        for (entry, _) in &self.entries[first..] {
            let key = Key::new(entry.key_bytes());
            let shard = shards.of_slot(key.slot);
            if shards.try_lock(&mut executor.held, shard) {
                let data = shards.data_mut(&mut executor.held, shard);
                let db = if mode == LoadMode::Replace {
                    data.staged_db_mut(db)
                } else {
                    data.db_mut(db)
                };
                db.prefetch_bucket(key.slot, key.hash);
            }
        }
        let (held, effects) = (&mut executor.held, &mut executor.effects);
        let mut ks = Keyspace::new(
            &server.engine.store,
            held,
            effects,
            &executor.stats,
            db,
            executor.now_ms,
        );
        let mut result = Ok(());
        let mut index = first;
        while index < self.entries.len() && result.is_ok() {
            let name = self.entries[index].0.key_bytes().to_vec();
            let key = Key::new(&name);
            if !ks.is_latched(&key) {
                // The shard is busy. Retry the entry on the next call.
                index += 1;
                continue;
            }
            let (entry, usage) = self.entries.swap_remove(index);
            let inserted = match mode {
                LoadMode::Replace => ks.load_staged(&key, entry, usage, self.keys_per_table),
                LoadMode::Merge { overwrite } => ks.load_in_place(&key, entry, usage, overwrite),
            };
            self.stats.keys += 1;
            result = inserted.map_err(|DuplicateKey| LoadError::Duplicate {
                db,
                key: self.context.key_suffix(&name),
            });
        }
        let log = &mut executor.effects.log;
        let command = if server.config.lazyfree_lazy_expire.get() { "UNLINK" } else { "DEL" };
        for key in self.expired.drain(..) {
            log.push(db, [command.as_bytes(), &key].into_iter());
            log.end_transaction();
        }
        executor.commit();
        result.map(|()| self.entries.is_empty() && self.records.is_empty())
    }
}

/// Logs the aux fields that describe the origin of the file.
fn log_aux_field(name: &[u8], value: &[u8]) {
    let text = String::from_utf8_lossy(value);
    match name {
        b"redis-ver" => tracing::info!("Loading RDB produced by Redis version {text}"),
        b"valkey-ver" => tracing::info!("Loading RDB produced by Valkey version {text}"),
        b"ctime" => {
            let age_s = text.parse::<u64>().ok().map(|at| (unix_ms() / 1000).saturating_sub(at));
            tracing::info!("RDB age {} seconds", age_s.unwrap_or_default());
        }
        _ => {}
    }
}

/// Applies `key-load-delay`, which slows loading for tests. A negative value `-n` sleeps 1 µs for
/// one in `n` keys on average.
fn apply_load_delay(config: &Config) {
    let micros = match config.key_load_delay.get() {
        0 => return,
        keys @ ..0 if rand::random_range(0..keys.unsigned_abs()) != 0 => return,
        ..0 => 1,
        micros => micros.unsigned_abs(),
    };
    std::thread::sleep(Duration::from_micros(micros));
}
