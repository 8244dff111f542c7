//! Decodes records and inserts them, on the workers. Large records are decoded on a pool.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::Scope;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tsubame_blocklog::RestoredBlocks;
use tsubame_storage::keyspace::{
    Compressor, DuplicateKey, Entry, Key, KeyId, Keyspace, Occasion, RestoredDictionaries, Urgency,
    Usage,
};
use tsubame_storage::rdb::{Decoded, KeyBlock, RdbError, Record, SharedData};
use tsubame_types::Limits;

use super::{LoadError, LoadMode, LoadOptions, LoadStats};
use crate::dispatch::{Executor, TASK_SLICE_US, Task, TaskProgress};
use crate::server::Server;
use crate::server::command::Stop;
use crate::session::Message;

/// The number of entries whose hash table buckets are prefetched together.
const PREFETCH_GROUP_LEN: usize = 16;

/// The maximum number of skipped empty keys that are logged per batch.
const EMPTY_KEYS_LOGGED_MAX: u64 = 10;

/// The state that all batches of one load share.
pub(super) struct LoadContext {
    pub(super) options: LoadOptions,
    pub(super) limits: Limits,
    /// Keys that expire at or before this Unix time are skipped.
    pub(super) expiry_cutoff_ms: u64,
    /// Whether a deletion is propagated for each skipped key, because replicas still have the key.
    pub(super) propagates_expired: AtomicBool,
    /// Whether the server log may contain key names.
    pub(super) logs_key_names: bool,
    /// Set before the first key is decoded.
    pub(super) compression: OnceLock<LoadedCompression>,
}

/// What a snapshot says about the compression of its values in memory.
pub(super) struct LoadedCompression {
    pub(super) shared_data: SharedData,
    pub(super) dictionaries: RestoredDictionaries,
    /// Values may be stored without the compression that they had in memory, even in a native file.
    pub(super) is_needed: bool,
}

impl LoadContext {
    /// Returns `true` if the data may not fit unless it is compressed as it is loaded.
    pub(super) fn must_compress(&self, server: &Server) -> bool {
        let max = server.engine.store.compaction.memory_limit();
        self.compression.get().is_some_and(|it| it.is_needed)
            || max > 0 && !server.engine.store.is_tiered() && server.memory_above(max / 2) > 0
    }

    /// See [`KeyBlock::decode_next`].
    pub(super) fn decode_next(
        &self,
        block: &mut KeyBlock,
        expiry_cutoff_ms: u64,
    ) -> Result<Option<(Decoded, Option<Usage>)>, LoadError> {
        let shared_data = &self.compression.get().expect("a block has been read").shared_data;
        block.decode_next(shared_data, &self.limits, expiry_cutoff_ms).map_err(LoadError::Block)
    }

    /// Returns the Unix time before which hash fields and set members are dropped.
    pub(super) fn field_cutoff_ms(&self) -> u64 {
        // Keep expired fields, so that their deletion is propagated when they expire normally.
        if self.propagates_expired.load(Ordering::Relaxed) { 0 } else { self.expiry_cutoff_ms }
    }

    fn is_expired(&self, expires_at_ms: Option<u64>) -> bool {
        expires_at_ms.is_some_and(|at| at <= self.expiry_cutoff_ms)
    }

    /// Formats `key` as the suffix of a log message. Returns an empty string if user data is
    /// hidden.
    fn key_suffix(&self, key: &[u8]) -> String {
        if self.logs_key_names { format!(": {}", key.escape_ascii()) } else { String::new() }
    }

    pub(super) fn newer_key_error(&self, key: &[u8], error: RdbError) -> LoadError {
        let key = match self.logs_key_names {
            true => format!("The key '{}'", key.escape_ascii()),
            false => "A key, which is named with 'hide-user-data-from-log no',".to_owned(),
        };
        LoadError::NewerKey { key, error }
    }

    pub(super) fn record_error(&self, record: &Record, error: RdbError) -> LoadError {
        let key = record.key().map_or(String::new(), |key| self.key_suffix(&key));
        match error {
            RdbError::Module(module) => LoadError::ModuleKey { module, key },
            RdbError::ModuleVersion { .. } => {
                self.newer_key_error(&record.key().unwrap_or_default(), error)
            }
            error => LoadError::Record { encoding: record.encoding_name(), error, key },
        }
    }
}

/// Threads that decode large records, one per worker. They are spawned for the first such record.
pub(super) struct DecoderPool<'scope, 'env> {
    pub(super) scope: &'scope Scope<'scope, 'env>,
    pub(super) server: &'env Server,
    /// A rendezvous channel, because queued records would use unbounded amounts of memory.
    pub(super) records: Option<SyncSender<(Batch, usize)>>,
}

impl DecoderPool<'_, '_> {
    /// Decodes `batch` on a pool thread, which then posts it to `worker`.
    pub(super) fn decode(&mut self, batch: Batch, worker: usize) {
        let records = self.records.get_or_insert_with(|| {
            let (records, receiver) = sync_channel::<(Batch, usize)>(0);
            let receiver = Arc::new(Mutex::new(receiver));
            for _ in 0..self.server.worker_count() {
                let (receiver, server) = (receiver.clone(), self.server);
                self.scope.spawn(move || {
                    let next = || receiver.lock().recv();
                    while let Ok((mut batch, worker)) = next() {
                        match batch.decode(usize::MAX) {
                            Ok(()) => batch.post(server, worker),
                            // The receiver is gone during shutdown.
                            Err(error) => _ = batch.done.send(Err(error)),
                        }
                    }
                });
            }
            records
        });
        records.send((batch, worker)).expect("the decoder threads outlive the sender");
    }
}

/// Records of one database that a worker decodes and inserts.
pub(super) struct Batch {
    context: Arc<LoadContext>,
    pub(super) db: u16,
    /// The number of keys to preallocate in each table of the database.
    pub(super) keys_per_table: usize,
    pub(super) records: Vec<Record>,
    pub(super) key_blocks: Vec<KeyBlock>,
    /// Set if the records are references to values in these blocks of tiered storage.
    pub(super) blocks: Option<Arc<RestoredBlocks>>,
    /// Entries that have been decoded but not inserted.
    entries: Vec<(Entry, Option<Usage>)>,
    /// Skipped keys whose deletion must be propagated.
    expired: Vec<Vec<u8>>,
    stats: LoadStats,
    done: Sender<Result<LoadStats, LoadError>>,
}

impl Batch {
    pub(super) fn new(
        context: Arc<LoadContext>,
        done: Sender<Result<LoadStats, LoadError>>,
    ) -> Self {
        let (records, entries, expired) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            context,
            db: 0,
            keys_per_table: 0,
            records,
            key_blocks: Vec::new(),
            blocks: None,
            entries,
            expired,
            stats: LoadStats::default(),
            done,
        }
    }

    /// Returns an empty batch for the same database.
    pub(super) fn new_sibling(&self) -> Self {
        let next = Self::new(self.context.clone(), self.done.clone());
        Self {
            db: self.db,
            keys_per_table: self.keys_per_table,
            blocks: self.blocks.clone(),
            ..next
        }
    }

    pub(super) fn post(mut self, server: &Server, worker: usize) {
        server.post(
            worker,
            Message::from(Task::background(move |executor| self.run_slice(executor))),
        );
    }

    /// Returns `true` if the key has expired, and is therefore not loaded.
    pub(super) fn skip_if_expired(&mut self, record: &Record) -> Result<bool, LoadError> {
        let is_expired = self.context.is_expired(record.expires_at_ms);
        self.stats.expired += u64::from(is_expired);
        if is_expired && self.context.propagates_expired.load(Ordering::Relaxed) {
            let key = record.key().map_err(|error| self.context.record_error(record, error))?;
            self.expired.push(key);
        }
        Ok(is_expired)
    }

    /// Decodes until `len` entries are waiting, or nothing is left.
    fn decode(&mut self, len: usize) -> Result<(), LoadError> {
        let context = self.context.clone();
        let propagates_expired = context.propagates_expired.load(Ordering::Relaxed);
        let field_cutoff_ms = context.field_cutoff_ms();
        while self.entries.len() < len {
            if let Some(record) = self.records.pop() {
                if !self.skip_if_expired(&record)? {
                    let decoded = record.decode(&context.limits, field_cutoff_ms);
                    self.add_decoded(
                        &record,
                        decoded.map_err(|it| context.record_error(&record, it))?,
                    )?;
                }
                continue;
            }
            let Some(block) = self.key_blocks.last_mut() else { break };
            match context.decode_next(block, field_cutoff_ms)? {
                Some((Decoded::Entry(entry), _)) if context.is_expired(entry.expires_at_ms()) => {
                    self.stats.expired += 1;
                    self.expired.extend(propagates_expired.then(|| entry.key_bytes().to_vec()));
                }
                Some((Decoded::Entry(entry), usage)) => self.add_entry(entry, usage),
                Some((Decoded::Expired, _)) => self.stats.expired_hashes += 1,
                Some((Decoded::Empty, _)) => self.stats.empty += 1,
                None => _ = self.key_blocks.pop(),
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, mut entry: Entry, usage: Option<Usage>) {
        entry.compact_collection(Occasion::Idle);
        self.entries.push((entry, usage));
    }

    pub(super) fn add_decoded(
        &mut self,
        record: &Record,
        decoded: Decoded,
    ) -> Result<(), LoadError> {
        match decoded {
            Decoded::Entry(mut entry) => {
                if let Some(blocks) = &self.blocks {
                    let invalid = RdbError::Malformed("invalid reference to tiered storage");
                    let stub = Entry::from_reference(&entry, blocks, self.context.limits.list);
                    entry = stub.ok_or_else(|| self.context.record_error(record, invalid))?;
                }
                self.add_entry(entry, record.usage);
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
        let (server, started) = (executor.server.clone(), executor.ticks());
        let compaction = &server.engine.store.compaction;
        let context = self.context.clone();
        let mut compressor = (context.compression.get().filter(|_| context.must_compress(&server)))
            .map(|it| compaction.compressor(Urgency::High).with_restored(&it.dictionaries));
        let has_cgroup_limit = compaction.cgroup_bytes.load(Ordering::Relaxed) > 0;
        loop {
            if has_cgroup_limit {
                // Compressed records can reach that limit before the reader takes its next sample.
                executor.publish_memory();
                crate::persistence::sample_load_memory(&server);
            }
            if executor.must_wait_for_memory()
                || compressor.as_ref().is_some_and(Compressor::is_waiting)
            {
                return TaskProgress::Stopped(Stop::Retry);
            }
            let result = match self.insert_group(executor, compressor.as_mut()) {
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
    fn insert_group(
        &mut self,
        executor: &mut Executor,
        compressor: Option<&mut Compressor<'_>>,
    ) -> Result<bool, LoadError> {
        let old_len = self.entries.len();
        self.decode(PREFETCH_GROUP_LEN)?;
        let (db, mode) = (self.db, self.context.options.mode);
        let server = executor.server.clone();
        if let Some(compressor) = compressor {
            for (entry, _) in &mut self.entries[old_len..] {
                server.engine.store.compaction.compact(entry, compressor);
            }
        }
        let shards = &server.engine.store.shards;
        let first = self.entries.len().saturating_sub(PREFETCH_GROUP_LEN);
        let mut ids = SmallVec::<[KeyId; PREFETCH_GROUP_LEN]>::new();
        for (entry, _) in &self.entries[first..] {
            let key = Key::new(entry.key_bytes()).id();
            ids.push(key);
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
        let mut name = SmallVec::<[u8; 128]>::new();
        for (index, KeyId { hash, slot }) in (first..self.entries.len()).zip(ids).rev() {
            name.clear();
            name.extend_from_slice(self.entries[index].0.key_bytes());
            let key = Key { bytes: &name, hash, slot };
            // If the shard is busy, the next call tries again.
            if result.is_err() || !ks.is_latched(&key) {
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
        result.map(|()| {
            self.entries.is_empty() && self.records.is_empty() && self.key_blocks.is_empty()
        })
    }
}
