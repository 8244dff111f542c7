//! Reads the items of an RDB stream, and dispatches its records to the workers.

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tsubame_base::protocol::parse_i64;
use tsubame_base::sys::unix_ms;
use tsubame_blocklog::RestoredBlocks;
use tsubame_cluster::nodes_conf::{OPEN_SLOTS_AUX_FIELD, OpenSlot, decode_open_slots, parse_slots};
use tsubame_cluster::{NodeId, SLOTS};
use tsubame_config::Config;
use tsubame_scripting::functions::{FunctionEngine, Registry};
use tsubame_storage::extension::RdbExtension;
use tsubame_storage::feed::Message;
use tsubame_storage::keyspace::FromConfig;
use tsubame_storage::rdb::{Dialect, Item, KeyBlock, Parser, RdbError, Record, SharedData};
use tsubame_types::Limits;
use tsubame_types::node_tiering::TieredNodes;

use super::batch::{Batch, DecoderPool, LoadContext, LoadedCompression};
use super::{
    Definitions, LoadError, LoadMode, LoadOptions, LoadStats, LogPosition, RdbInfo, StagedLoad,
    receive, replace_all,
};
use crate::dispatch::under_barrier;
use crate::memory_policy::RECHECK_MS;
use crate::persistence::Persistence;
use crate::server::Server;
use crate::server::search::Catalog;
use crate::server::slot_migrations::{MigrationState, RedisImport, SlotRanges};
use crate::tiering::LoadDemoter;

/// A batch is dispatched when it reaches either of these limits.
const BATCH_RECORDS: usize = 256;
const BATCH_BYTES: usize = 128 * 1024;

/// The maximum number of batches in flight, per worker.
const BATCHES_PER_WORKER: usize = 8;

/// Records of at least this size are decoded on separate threads, so that they do not stall a
/// worker's clients.
const LARGE_RECORD_BYTES: usize = 64 * 1024;

/// Those threads work in parallel, but each needs a second buffer for a string.
const POOLED_STRING_BYTES_MAX: u64 = 8 << 20;

/// They also need any other value as a whole. One is buffered for them up to this size, or while
/// their buffers together stay within this fraction of the loaded data.
const POOLED_VALUE_BYTES: u64 = 4 << 20;
const POOLED_MEMORY_DIVISOR: u64 = 16;

/// With tiered storage, a value with this many nodes or bytes can move to the device node by node.
const TIERED_NODES_MIN: u64 = 16;
const TIERED_BYTES_MIN: usize = 256 * 1024;

/// The minimum serialized size of a key: type, name and value.
const KEY_BYTES_MIN: u64 = 3;

/// The time limit for a library's top-level code. It is generous because the source server has
/// already accepted the library.
const LIBRARY_LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Values with fewer nodes are decoded in parallel, and left to the urgent sweep.
const COMPRESSED_NODES_MIN: u64 = 1024;

/// Splits the stream into batches of records and dispatches them to the workers.
pub(super) struct Loader<'a> {
    pub(super) server: &'a Server,
    context: Arc<LoadContext>,
    batch: Batch,
    batch_bytes: usize,
    next_worker: usize,
    /// The number of dispatched batches that have not reported a result.
    in_flight: usize,
    results: Receiver<Result<LoadStats, LoadError>>,
    pub(super) stats: LoadStats,
    open_slots: Vec<OpenSlot>,
    importing: Vec<(NodeId, SlotRanges)>,
    /// The libraries loaded so far, and the Lua engine that ran them. The engine is created on
    /// first use.
    libraries: Registry,
    engine: Option<FunctionEngine>,
    /// A merge keeps the indexes that exist instead.
    indexes: Catalog,
    feed_messages: Vec<Vec<u8>>,
    has_format_0_feed: bool,
    /// These move to the context at the first key.
    shared_data: SharedData,
    /// Compression had saved much memory on the server that wrote the snapshot.
    was_compressed: bool,
    /// Whether to resume the operation log at the position that the stream records.
    pub(super) may_resume_log: bool,
    /// Set by [`verify`]: the size of the largest record to decode. Nothing is inserted.
    pub(super) dry_run: Option<usize>,
    /// Set by [`load_checkpoint`].
    pub(super) blocks: Option<Arc<RestoredBlocks>>,
}

impl<'a> Loader<'a> {
    pub(super) fn new(server: &'a Server, options: LoadOptions) -> Self {
        let (done, results) = channel();
        let expiry_cutoff_ms = options.expiry_cutoff_ms;
        let limits = Limits::from_config(&server.config);
        let logs_key_names = !server.config.hide_user_data_from_log.get();
        let propagates_expired = AtomicBool::new(false);
        let context = Arc::new(LoadContext {
            options,
            limits,
            expiry_cutoff_ms,
            propagates_expired,
            logs_key_names,
            compression: OnceLock::new(),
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
            indexes: Catalog::default(),
            feed_messages: Vec::new(),
            has_format_0_feed: false,
            shared_data: SharedData::default(),
            was_compressed: false,
            may_resume_log: false,
            dry_run: None,
            blocks: None,
        }
    }

    pub(super) fn read<R: Read>(
        &mut self,
        parser: &mut Parser<R>,
        decoders: &mut DecoderPool<'_, '_>,
    ) -> Result<(), LoadError> {
        let mut has_key_metadata = false;
        self.server.memory.loaded_bytes_max.store(0, Ordering::Relaxed);
        let (version, dialect) =
            parser.version().map_err(|error| LoadError::Corrupt { error, at: 0 })?;
        if dialect == Dialect::Native {
            tracing::info!("The snapshot has the native format");
        }
        if !dialect.knows(version) {
            tracing::warn!(
                "RDB version {version} is newer than this server. The load stops at any data that \
                 it does not know"
            );
        }
        parser.split_values_above(self.pooled_bytes_max());
        loop {
            let item = parser.next().map_err(|error| match error {
                RdbError::Checksum { .. } => LoadError::Checksum(error),
                RdbError::UnknownKeyType { code, key } => {
                    self.context.newer_key_error(&key, RdbError::UnknownType(code))
                }
                error => LoadError::Corrupt { error, at: parser.position() },
            })?;
            if self.may_resume_log && !matches!(item, Item::Aux { .. } | Item::Extension(..)) {
                // The aux fields come first, so the position is known by now.
                self.may_resume_log = false;
                self.resume_log()?;
            }
            if matches!(&item, Item::Key(record) if record.has_module_data)
                && !std::mem::replace(&mut has_key_metadata, true)
            {
                self.skip_module_aux("key metadata".to_owned(), false)?;
            }
            if matches!(item, Item::Key(_) | Item::Block(_)) {
                self.start_keys();
            }
            if matches!(&item, Item::Key(record) if record.len() >= LARGE_RECORD_BYTES) {
                parser.split_values_above(self.pooled_bytes_max());
            }
            match item {
                Item::Key(record) if self.decodes_in_chunks(&record, parser.is_split(&record)) => {
                    self.add_split(record, parser)?;
                }
                Item::Block(block) => self.add_block(block, decoders)?,
                Item::Key(record) => {
                    let record = parser.complete(record);
                    let at = parser.position();
                    self.add(record.map_err(|error| LoadError::Corrupt { error, at })?, decoders)?;
                }
                Item::SelectDb(number) => {
                    self.dispatch_batch()?;
                    let store = &self.server.engine.store;
                    let db = i64::try_from(number).ok().and_then(|number| store.select_db(number));
                    self.batch.db = db.ok_or(LoadError::Databases(store.databases()))?;
                    self.batch.keys_per_table = 0;
                }
                Item::Extension(extension, value) => {
                    self.add_extension(extension, value, parser)?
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
                    let droppable = if self.context.expiry_cutoff_ms > 0 { expires } else { 0 };
                    self.batch.keys_per_table =
                        self.expected_keys_per_table(keys.saturating_sub(droppable));
                }
                Item::SlotInfo { .. } => {}
                Item::End => return Ok(()),
            }
            Persistence::of(self.server).loading.bytes.store(parser.position(), Ordering::Relaxed);
        }
    }

    fn add_extension<R: Read>(
        &mut self,
        extension: RdbExtension,
        value: Vec<u8>,
        parser: &mut Parser<R>,
    ) -> Result<(), LoadError> {
        match extension {
            RdbExtension::Search => self.indexes.restore(value)?,
            RdbExtension::SearchGraph => self.indexes.restore_graph(&value),
            RdbExtension::Feed if Message::parse(&value).is_none() => {
                let error = RdbError::Malformed("invalid message of a change feed");
                return Err(LoadError::Corrupt { error, at: parser.position() });
            }
            RdbExtension::Feed => {
                self.feed_messages.push(value);
                self.has_format_0_feed = parser.has_format_0();
            }
            RdbExtension::LostSlots if self.dry_run.is_some() => {}
            RdbExtension::LostSlots => {
                let slots = parse_slots(&String::from_utf8_lossy(&value));
                slots.iter().for_each(|slot| self.server.engine.store.replayed_drops.insert(slot));
            }
            RdbExtension::CompressedMemory => {
                let used = parse_i64(&value).unwrap_or(0).max(0) as u64;
                self.server.memory.loaded_bytes_max.store(used + used / 4, Ordering::Relaxed);
                self.was_compressed = true;
            }
            RdbExtension::Dictionary | RdbExtension::Template => {
                // In a standard snapshot, no value depends on them.
                if let Err(error) = self.shared_data.add(extension, &value)
                    && parser.version().is_ok_and(|(_, dialect)| dialect == Dialect::Native)
                {
                    return Err(LoadError::Corrupt { error, at: parser.position() });
                }
            }
            RdbExtension::Stubs => {
                self.dispatch_batch()?;
                self.batch.blocks = self.blocks.take_if(|_| value == b"1");
            }
        }
        Ok(())
    }

    /// Passes the dictionaries and templates to the batches, unless that has been done.
    fn start_keys(&mut self) {
        self.context.compression.get_or_init(|| {
            let shared_data = std::mem::take(&mut self.shared_data);
            let limit = self.server.engine.store.compaction.memory_limit();
            let dictionaries = shared_data.restore_dictionaries(limit);
            LoadedCompression { shared_data, dictionaries, is_needed: self.was_compressed }
        });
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
        let replaced =
            under_barrier(self.server, |it| it.server.scripting.functions.replace(library));
        replaced.wait(self.server).map(drop).ok_or(LoadError::ShuttingDown)
    }

    /// Resumes the operation log at the snapshot's replication position, if it has one.
    fn resume_log(&self) -> Result<(), LoadError> {
        let LogPosition { id: Some(id), offset: Some(offset), db } = self.stats.log else {
            return Ok(());
        };
        self.context.propagates_expired.store(true, Ordering::Relaxed);
        let resumed = under_barrier(self.server, move |executor| {
            executor.server.clone().resume_log(&mut executor.effects.log, id, offset, db);
        });
        resumed.wait(self.server).ok_or(LoadError::ShuttingDown)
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
        if self.server.is_stopping() {
            return Err(LoadError::ShuttingDown);
        }
        apply_load_delay(&self.server.config);
        let (len, is_large) = (record.len(), record.len() >= LARGE_RECORD_BYTES);
        self.add_to_batch(len, is_large, decoders, |batch| batch.records.push(record))
    }

    fn add_block(
        &mut self,
        mut block: KeyBlock,
        decoders: &mut DecoderPool<'_, '_>,
    ) -> Result<(), LoadError> {
        let len = block.remaining_bytes();
        if let Some(decoded_bytes_max) = self.dry_run {
            while len <= decoded_bytes_max && self.context.decode_next(&mut block, 0)?.is_some() {}
            return Ok(());
        }
        if self.server.is_stopping() {
            return Err(LoadError::ShuttingDown);
        }
        (0..block.key_count().min(len as u64)).for_each(|_| apply_load_delay(&self.server.config));
        self.add_to_batch(len, len >= BATCH_BYTES, decoders, |batch| batch.key_blocks.push(block))
    }

    /// Calls `add`, which adds `len` bytes of input to a batch.
    fn add_to_batch(
        &mut self,
        len: usize,
        is_large: bool,
        decoders: &mut DecoderPool<'_, '_>,
        add: impl FnOnce(&mut Batch),
    ) -> Result<(), LoadError> {
        if is_large {
            let (mut batch, worker) = (self.batch.new_sibling(), self.choose_worker()?);
            add(&mut batch);
            decoders.decode(batch, worker);
            return Ok(());
        }
        self.batch_bytes += len;
        add(&mut self.batch);
        let is_full = self.batch.records.len() >= BATCH_RECORDS || self.batch_bytes >= BATCH_BYTES;
        if is_full { self.dispatch_batch() } else { Ok(()) }
    }

    /// Returns the size up to which a value that is not a string is buffered as a whole.
    fn pooled_bytes_max(&self) -> usize {
        // Each decoder has one value, and the parser reads the next.
        let divisor = POOLED_MEMORY_DIVISOR * (self.server.worker_count() as u64 + 1);
        let least = match self.server.engine.store.compaction.memory_limit() {
            0 => POOLED_VALUE_BYTES,
            limit => POOLED_VALUE_BYTES.min(limit / divisor),
        };
        let share = self.server.memory.accounting.used() / divisor;
        self.dry_run.unwrap_or(least.max(share) as usize)
    }

    fn decodes_in_chunks(&self, record: &Record, is_split: bool) -> bool {
        let store = &self.server.engine.store;
        if record.is_string() {
            is_split && !record.is_string_below(POOLED_STRING_BYTES_MAX)
        } else if is_split {
            true
        } else if store.is_tiered() {
            record.has_nodes_at_least(TIERED_NODES_MIN)
                || record.len() >= TIERED_BYTES_MIN && record.has_nodes()
        } else {
            record.has_nodes_at_least(COMPRESSED_NODES_MIN)
                && (self.was_compressed || store.compaction.memory_limit() > 0)
        }
    }

    /// Adds a large value. It is decoded on this thread as it arrives, so that it needs no second
    /// buffer, and its nodes can be compressed or move to tiered storage.
    fn add_split<R: Read>(
        &mut self,
        mut record: Record,
        parser: &mut Parser<R>,
    ) -> Result<(), LoadError> {
        let (server, context, dry_run) = (self.server, self.context.clone(), self.dry_run);
        let is_skipped = match dry_run {
            // Only a value with nodes can be checked in part. An unknown module's fails at once.
            Some(_) => !record.has_nodes() && record.type_name() != "module",
            None => self.batch.skip_if_expired(&record)?,
        };
        if is_skipped {
            return Ok(());
        }
        let mut demoter = LoadDemoter::new(server);
        let on_node = |nodes: &mut dyn TieredNodes, bytes| match dry_run {
            Some(decoded_bytes_max) => bytes <= decoded_bytes_max,
            None => {
                demoter.on_node(nodes, bytes);
                if let Some(nodes) = nodes.as_compressible()
                    && server.engine.store.compresses_nodes()
                {
                    // The memory of this thread counts only after a correction.
                    server.memory.accounting.correct_if_older(RECHECK_MS);
                    if context.must_compress(server) {
                        nodes.compress_all();
                    }
                }
                !server.is_stopping()
            }
        };
        let decoded =
            parser.decode_split(&mut record, &context.limits, context.field_cutoff_ms(), on_node);
        let decoded = decoded.map_err(|error| match error {
            RdbError::Truncated | RdbError::Io(_) => {
                LoadError::Corrupt { error, at: parser.position() }
            }
            error => context.record_error(&record, error),
        })?;
        if dry_run.is_some() {
            return Ok(());
        }
        apply_load_delay(&server.config);
        self.batch.add_decoded(&record, decoded.ok_or(LoadError::ShuttingDown)?)?;
        self.dispatch_batch()
    }

    /// Sends the current batch to a worker. Blocks while too many batches are in flight.
    pub(super) fn dispatch_batch(&mut self) -> Result<(), LoadError> {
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
        crate::persistence::sample_load_memory(self.server);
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
    pub(super) fn finish(
        mut self,
        mut result: Result<(), LoadError>,
    ) -> Result<StagedLoad, LoadError> {
        while self.in_flight > 0 {
            match self.wait_for_batch() {
                Err(LoadError::ShuttingDown) => return Err(LoadError::ShuttingDown),
                batch => result = result.and(batch),
            }
        }
        let options = self.context.options;
        if result.is_err() && options.mode == LoadMode::Replace {
            replace_all(
                self.server,
                false,
                options.link_generation,
                Definitions::default(),
                |_| {},
            )?;
        }
        if let (Ok(()), Some(compression)) = (&result, self.context.compression.get()) {
            self.server.engine.store.compaction.dictionaries.adopt(&compression.dictionaries);
        }
        let Self { stats, open_slots, importing, libraries, indexes, feed_messages, .. } = self;
        let info = RdbInfo { log: stats.log, open_slots, importing };
        let definitions = Definitions {
            libraries,
            indexes,
            feed_messages,
            has_format_0_feed: self.has_format_0_feed,
        };
        result.map(|()| StagedLoad { stats, options, info, definitions })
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
