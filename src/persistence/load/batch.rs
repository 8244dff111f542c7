//! Decodes records and inserts them, on the workers. Large records are decoded on a pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, SyncSender, sync_channel};
use std::thread::Scope;

use parking_lot::Mutex;
use tsubame_blocklog::RestoredBlocks;
use tsubame_storage::keyspace::{
    Compressor, DuplicateKey, Entry, Key, Keyspace, Occasion, Urgency, Usage,
};
use tsubame_storage::rdb::{Decoded, RdbError, Record};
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
#[derive(Debug)]
pub(super) struct LoadContext {
    pub(super) options: LoadOptions,
    pub(super) limits: Limits,
    /// Keys that expire at or before this Unix time are skipped.
    pub(super) expiry_cutoff_ms: u64,
    /// Whether a deletion is propagated for each skipped key, because replicas still have the key.
    pub(super) propagates_expired: AtomicBool,
    /// Whether the server log may contain key names.
    pub(super) logs_key_names: bool,
}

impl LoadContext {
    /// Formats `key` as the suffix of a log message. Returns an empty string if user data is
    /// hidden.
    fn key_suffix(&self, key: &[u8]) -> String {
        if self.logs_key_names { format!(": {}", key.escape_ascii()) } else { String::new() }
    }

    pub(super) fn record_error(&self, record: &Record, error: RdbError) -> LoadError {
        let key = record.key().map_or(String::new(), |key| self.key_suffix(&key));
        match error {
            RdbError::Module(module) => LoadError::ModuleKey { module, key },
            RdbError::ModuleVersion { .. } => {
                LoadError::for_newer_key(&record.key().unwrap_or_default(), error)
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
    pub(super) records: Option<SyncSender<(Batch, Record, usize)>>,
}

impl DecoderPool<'_, '_> {
    /// Decodes `record` on a pool thread, which then posts `batch` to `worker`.
    pub(super) fn decode(&mut self, batch: Batch, record: Record, worker: usize) {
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
pub(super) struct Batch {
    context: Arc<LoadContext>,
    pub(super) db: u16,
    /// The number of keys to preallocate in each table of the database.
    pub(super) keys_per_table: usize,
    pub(super) records: Vec<Record>,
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
                entry.compact_collection(Occasion::Idle);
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
        let (server, started) = (executor.server.clone(), executor.ticks());
        let compaction = &server.engine.store.compaction;
        let mut compressor = must_compress(&server).then(|| compaction.compressor(Urgency::High));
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
        while self.entries.len() < PREFETCH_GROUP_LEN
            && let Some(record) = self.records.pop()
        {
            self.decode(&record)?;
        }
        let (db, mode) = (self.db, self.context.options.mode);
        let server = executor.server.clone();
        if let Some(compressor) = compressor {
            for (entry, _) in &mut self.entries[old_len..] {
                server.engine.store.compaction.compact(entry, compressor);
            }
        }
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

/// Returns `true` if the data may not fit unless it is compressed as it is loaded.
pub(super) fn must_compress(server: &Server) -> bool {
    let max = server.engine.store.compaction.memory_limit();
    server.memory.loaded_bytes_max.load(Ordering::Relaxed) > 0
        || max > 0 && !server.engine.store.is_tiered() && server.memory_above(max / 2) > 0
}
