//! The replica's side of a full synchronization: loads the primary's snapshot according to
//! `repl-diskless-load`, and keeps it as the RDB file or the AOF base.
//!
//! The files on disk always hold one complete data set: the old one until the new one has loaded.
//! This module does not depend on the connection. See `docs/internals/full-sync.md`.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;
use tsubame_base::shard::WakeSet;
use tsubame_base::sys::{allocator, error_text, unix_ms};
use tsubame_config::DisklessLoad;

use super::aof;
use super::journal::switch::Switch;
use super::load::{self, LoadError, LoadMode, LoadOptions, LoadStats, RdbInfo, StagedLoad};
use super::save::{IncrementalFsyncFile, SaveKind};
use tsubame_config::RdbVersionCheck;

use crate::dispatch::{Executor, under_barrier};
use crate::persistence::Persistence;
use crate::persistence::aof::rewrite::start_rewrite;
use crate::persistence::load::{end_loading, start_loading};
use crate::persistence::save::{cancel_save, start_save};
use crate::server::{PauseKind, PausePurpose, Server};

/// How often a waiting synchronization checks its condition and for shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Verification runs while the old data set is still in memory, so it decodes only values whose
/// serialized size is at most this or one percent of the memory in use, whichever is larger.
const DECODED_BYTES_MIN: u64 = 1 << 20;

/// Valkey serves no client while it loads a snapshot of up to this size, so applications never see
/// `-LOADING` for one. Here clients wait for such a load, but no longer than [`SHORT_LOAD_MS`].
const SHORT_LOAD_BYTES: u64 = 2 << 20;
const SHORT_LOAD_MS: u64 = 500;

/// One full synchronization. Its methods block, so it runs on a thread of its own.
#[derive(Clone, Copy)]
pub struct FullSync<'a> {
    pub server: &'a Arc<Server>,
    /// The generation of the replication link that delivers the snapshot.
    pub generation: u64,
    /// The length of the snapshot, or 0 if the primary does not announce it.
    pub bytes_total: u64,
    /// The snapshot has the replication ID of the current data set.
    pub is_same_history: bool,
}

impl<'a> FullSync<'a> {
    /// Replaces the data set with the snapshot in `source`, and persists it. `adopt` is called
    /// under the global barrier at the moment the new data set becomes visible.
    pub fn run(
        self,
        mut source: impl Read,
        adopt: impl FnOnce(&mut Executor, RdbInfo) + Send + 'static,
    ) -> Result<LoadStats, LoadError> {
        let Server { config, replication, .. } = &**self.server;
        let persistence = Persistence::of(self.server);
        let mode = config.repl_diskless_load.get();
        let is_empty = self.is_data_set_empty()?;
        if let Some(consensus) = self.server.consensus() {
            consensus.withdraw_candidacy();
        }
        let received = match mode {
            DisklessLoad::Swapdb | DisklessLoad::FlushBeforeLoad => None,
            DisklessLoad::OnEmptyDb if is_empty => None,
            DisklessLoad::OnEmptyDb | DisklessLoad::Disabled => {
                Some(self.receive_to_disk(&mut source, is_empty)?)
            }
        };
        let _loading = persistence.load_lock.lock();
        if !replication.is_current(self.generation) {
            return Err(LoadError::Cancelled);
        }
        if let Some(consensus) = self.server.consensus() {
            consensus.prepare_full_sync()?;
        }
        let bytes_total = received.as_ref().map_or(self.bytes_total, |file| file.len);
        let load = || {
            if mode == DisklessLoad::Swapdb {
                replication.is_async_loading.store(self.is_same_history, Ordering::Relaxed);
                start_loading(self.server, bytes_total, false);
            } else {
                self.discard_data_set(bytes_total)?;
            }
            tracing::info!("PRIMARY <-> REPLICA sync: Loading DB in memory");
            let (staged, file) = match received {
                Some(file) => {
                    let source = File::open(&file.path).map_err(LoadError::TempFile)?;
                    (load::stage(self.server, source, self.load_options(bytes_total))?, Some(file))
                }
                None => self.load_from_socket(source)?,
            };
            self.activate(staged, file, adopt)
        };
        let result = load();
        end_loading(self.server);
        self.server.end_pause(PausePurpose::ShortLoad);
        replication.is_async_loading.store(false, Ordering::Relaxed);
        result
    }

    fn load_options(self, bytes_total: u64) -> LoadOptions {
        LoadOptions {
            mode: LoadMode::Replace,
            bytes_total,
            // The primary decides when keys expire.
            expiry_cutoff_ms: 0,
            link_generation: Some(self.generation),
        }
    }

    fn is_data_set_empty(self) -> Result<bool, LoadError> {
        let keys = under_barrier(self.server, |executor| executor.keyspace(0).total_len());
        let keys = keys.wait(self.server).ok_or(LoadError::ShuttingDown)?;
        let has_functions = self.server.scripting.functions.get().function_count() > 0;
        Ok(keys == 0 && !has_functions)
    }

    /// Writes the whole snapshot to a temporary file, verifying it as it arrives.
    fn receive_to_disk(self, source: impl Read, is_empty: bool) -> Result<TempFile, LoadError> {
        tracing::info!("PRIMARY <-> REPLICA sync: Receiving the RDB from the primary to disk");
        let file = TempFile::create(self.server).map_err(LoadError::TempFile)?;
        let mut tee = Tee { source, file: Ok(file), is_file_required: true };
        // If there is no data to lose, the values are verified only by the load itself.
        let decoded_bytes_max = match is_empty {
            true => 0,
            false => DECODED_BYTES_MIN.max(self.server.memory.accounting.used() / 100) as usize,
        };
        let len = load::verify(self.server, &mut tee, self.load_options(0), decoded_bytes_max);
        // A write error is the cause of the read error that it produced.
        let file = tee.file.map_err(LoadError::TempFile)?;
        file.complete(len?).map_err(LoadError::TempFile)
    }

    /// Loads the snapshot as it arrives. If persistence is configured, also returns a copy on disk.
    fn load_from_socket(
        self,
        source: impl Read,
    ) -> Result<(StagedLoad, Option<TempFile>), LoadError> {
        let options = self.load_options(self.bytes_total);
        if !self.is_persistent() {
            return Ok((load::stage(self.server, source, options)?, None));
        }
        let mut tee = Tee { source, file: TempFile::create(self.server), is_file_required: false };
        let staged = load::stage(self.server, &mut tee, options)?;
        let file = tee.file.and_then(|file| file.complete(staged.stats.bytes));
        let file = file.inspect_err(|error| {
            tracing::warn!("Failed to copy the primary's RDB to disk: {}", error_text(error));
        });
        Ok((staged, file.ok()))
    }

    fn is_persistent(self) -> bool {
        self.server.config.appendonly.get() || !self.server.config.save.get().is_empty()
    }

    /// Drops all keys and functions and waits until their memory is free. Clients get `-LOADING`
    /// from then on. The files keep the old data set.
    fn discard_data_set(self, bytes_total: u64) -> Result<(), LoadError> {
        let server = self.server;
        let files = self.stop_snapshots()?;
        tracing::info!("PRIMARY <-> REPLICA sync: Flushing old data");
        load::replace_all(
            server,
            true,
            Some(self.generation),
            load::Definitions::default(),
            move |executor| {
                // This includes snapshots of unknown length.
                if bytes_total <= SHORT_LOAD_BYTES {
                    let until_ms = unix_ms() + SHORT_LOAD_MS;
                    executor.server.pause.set_until(
                        PausePurpose::ShortLoad,
                        PauseKind::All,
                        until_ms,
                    );
                }
                start_loading(&executor.server, bytes_total, true);
                executor.server.replication.mark_data_discarded();
                executor.stats.dirty.add(1);
                if let Some(cluster) = executor.server.cluster() {
                    cluster.with_deferred_save(|cluster, _| cluster.on_data_discarded());
                }
            },
        )?;
        // If the load fails and an operator promotes this server, its writes must not be appended
        // to the AOF of the old data set.
        aof::rewrite::stop_appending(server);
        drop(files);
        // The worker queues the old tables for freeing only after it has reported the flush.
        under_barrier(server, |_| {}).wait(server).ok_or(LoadError::ShuttingDown)?;
        self.poll(|| (server.memory.lazy_free.pending() == 0).then_some(()))?;
        // The allocator would keep the pages for seconds, in arenas that the load may not use.
        allocator::purge();
        Ok(())
    }

    /// Makes the loaded data set visible and replaces the files of the old one.
    fn activate(
        self,
        staged: StagedLoad,
        file: Option<TempFile>,
        adopt: impl FnOnce(&mut Executor, RdbInfo) + Send + 'static,
    ) -> Result<LoadStats, LoadError> {
        let server = self.server;
        let _files = self.stop_snapshots()?;
        // With `swapdb`, REPLICAOF NO ONE can arrive before the new AOF is open.
        server.pause.acquire(PausePurpose::AofSwitch, PauseKind::Write);
        let keys = staged.stats.keys;
        let result = staged.activate(server, move |executor, info| {
            executor.server.replication.mark_data_discarded();
            // Count the keys as unsaved changes, so that a save point writes them unless the
            // snapshot becomes the RDB file.
            executor.stats.dirty.add(keys.max(1));
            adopt(executor, info);
        });
        if result.is_ok() {
            aof::rewrite::stop_appending(server);
            server.engine.durable_offset.restart(server.engine.oplog.end());
            self.persist(file);
            server.replication.mark_sync_complete();
        }
        server.pause.release(PausePurpose::AofSwitch);
        server.wake(WakeSet::ALL);
        result
    }

    /// Installs the snapshot as the AOF base or the dump. If that is not possible, an AOF rewrite
    /// or the save points write the data set again.
    fn persist(self, file: Option<TempFile>) {
        let Self { server, .. } = self;
        let config = &server.config;
        let uses_aof = config.appendonly.get();
        let result = file.map(|file| match uses_aof {
            true => aof::start::start_with_base(server, &file.path),
            false => self.install_dump(&file),
        });
        if let Some(Err(error)) = &result {
            let role = if uses_aof { "AOF base" } else { "dump" };
            let error = error_text(error);
            tracing::warn!("Failed to install the primary's RDB as the {role}: {error}");
        }
        let is_installed = matches!(result, Some(Ok(())));
        // With these settings, the snapshot may contain data that a restart with the defaults would
        // reject, or that must not be kept. Replace it with a file that this server writes.
        let may_be_foreign = config.rdb_skip_module_aux.get()
            || !config.rdb_save_dictionaries.get()
            || config.rdb_version_check.get() == RdbVersionCheck::Relaxed;
        let is_foreign = may_be_foreign && (uses_aof || self.dump_path().exists());
        Persistence::of(server).needs_file_rewrite.store(is_foreign, Ordering::Relaxed);
        if uses_aof && !(is_installed && config.aof_use_rdb_preamble.get() && !may_be_foreign) {
            // If a cancelled rewrite is still queued, the cron starts this one.
            let _ = start_rewrite(server);
        } else if is_foreign {
            // A save that is already queued has the same effect.
            let _ = start_save(server, SaveKind::Background, |_| {}, |_, _| {});
        }
    }

    fn dump_path(self) -> PathBuf {
        self.server.config.dir.get().join(self.server.config.dbfilename.path())
    }

    fn install_dump(self, file: &TempFile) -> io::Result<()> {
        let Self { server, .. } = self;
        let path = self.dump_path();
        let switch = Switch::prepare(server, &path)?;
        let started = under_barrier(server, switch.at_snapshot_point()).wait(server);
        started.ok_or_else(|| io::Error::other(LoadError::ShuttingDown))?;
        switch.install(&file.path)?;
        // Without persistence the file is never refreshed. If a whole shard restarted, the cluster
        // would promote this node for it, and keys that were deleted long ago would return.
        if (server.config.rdb_del_sync_files.get() || server.cluster().is_some())
            && !self.is_persistent()
        {
            return fs::remove_file(&path);
        }
        Persistence::of(server).saves.mark_saved(server.total(|worker| worker.dirty.get()));
        Ok(())
    }

    /// Cancels the snapshots of the old data set, which would keep its memory allocated and could
    /// replace newer files. No save or rewrite runs while the returned guard lives.
    fn stop_snapshots(self) -> Result<MutexGuard<'a, ()>, LoadError> {
        let server = self.server;
        self.poll(|| {
            if server.replication.is_current(self.generation) {
                server.replication.disconnect_replicas();
                cancel_save(server);
                Persistence::of(server).aof.rewrites.cancel();
            }
            Persistence::of(server).files_lock.try_lock()
        })
    }

    /// Waits until `check` returns a value, or the server shuts down.
    fn poll<T>(self, mut check: impl FnMut() -> Option<T>) -> Result<T, LoadError> {
        loop {
            match check() {
                Some(value) => return Ok(value),
                None if self.server.is_stopping() => return Err(LoadError::ShuttingDown),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

/// A received snapshot in `dir`. Dropping it removes the file unless it has been renamed.
struct TempFile {
    path: PathBuf,
    out: IncrementalFsyncFile,
    /// Set by [`TempFile::complete`].
    len: u64,
}

impl TempFile {
    fn create(server: &Server) -> io::Result<Self> {
        let name = format!("temp-{}-{:08x}.rdb", std::process::id(), rand::random::<u32>());
        let path = server.config.dir.get().join(name);
        let incremental_fsync = server.config.rdb_save_incremental_fsync.get();
        Ok(Self {
            out: IncrementalFsyncFile::new(
                tsubame_base::sys::create_temp_file(&path)?,
                incremental_fsync,
            ),
            path,
            len: 0,
        })
    }

    /// Truncates the file to `len` bytes and fsyncs it. Bytes after the end of an AOF base would be
    /// read as commands.
    fn complete(mut self, len: u64) -> io::Result<Self> {
        self.out.truncate(len)?;
        self.out.sync()?;
        self.len = len;
        Ok(self)
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Copies everything that is read from `source` to a file.
struct Tee<R> {
    source: R,
    /// The file, or the first write error. Storing the error drops the file, which frees its disk
    /// space.
    file: io::Result<TempFile>,
    /// A write error fails the read too.
    is_file_required: bool,
}

impl<R: Read> Read for Tee<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.source.read(buffer)?;
        if let Ok(file) = &mut self.file
            && let Err(error) = file.out.write_all(&buffer[..len])
        {
            self.file = Err(error);
        }
        match &self.file {
            Err(error) if self.is_file_required => Err(error.kind().into()),
            _ => Ok(len),
        }
    }
}
