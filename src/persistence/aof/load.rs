//! Loads an AOF: first the base file, then the commands of the incremental files, using all
//! workers.
//!
//! The calling thread only parses the commands and extracts their keys. Single-key commands are
//! partitioned by shard, and each worker replays its partition in order, one batch at a time. A
//! batch that contains any other command runs on one worker, after all earlier batches and before
//! all later ones. Transactions need no isolation because no client is served, but an incomplete
//! one is discarded.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

use tsubame_acl::Account;
use tsubame_base::protocol::{Args, RespVersion};
use tsubame_base::sys::error_text;
use tsubame_config::Config;
use tsubame_scripting::functions::Registry;
use tsubame_storage::aof::check::has_rdb_magic;
use tsubame_storage::aof::manifest::{Manifest, ManifestEntry, ManifestError};
use tsubame_storage::aof::reader::{Block, BlockItem, CommandReader, ReadError};

use super::files::{AofLocation, open_locked};
use crate::dispatch::{Executor, ReplayCommand, TASK_SLICE_US, Task, TaskProgress};
use crate::persistence::Persistence;
use crate::persistence::load::{
    LoadError, LoadMode, LoadOptions, LogPosition, load_without_status, receive, replace_all,
};
use crate::server::command::{CommandError, Stop};
use crate::server::replication::ReplId;
use crate::server::{Client, Server};
use crate::session::{ClientFlags, ClientInfo, ConnId, Message};

/// A batch is dispatched when it reaches either of these limits.
const BATCH_COMMANDS: usize = 16 * 1024;
const BATCH_BYTES: u64 = 32 << 20;

/// With tiered storage, a batch also takes at most 1/N of `maxmemory`. Two batches are in memory.
const TIERED_BATCH_DIVISOR: u64 = 32;

/// The minimum run of single-key commands that is worth replaying in parallel.
const PARALLEL_COMMANDS_MIN: usize = 1024;

/// The reason that an AOF cannot be loaded. The messages match Valkey's log.
#[derive(Debug, thiserror::Error)]
pub enum AofError {
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error("Unable to obtain the AOF file {file} length. stat: {}", error_text(.error))]
    Missing { file: String, error: io::Error },
    #[error("Can't open the append-only file {file}: {}", error_text(.error))]
    Open { file: String, error: io::Error },
    #[error("Error trying to move the old AOF file {file} into dir {folder}: {}", error_text(.error))]
    Move { file: String, folder: String, error: io::Error },
    #[error("Error reading the RDB base file {file}, AOF loading aborted: {error}")]
    Base { file: String, error: LoadError },
    #[error("Error reading the append only file {file}, error: {error}")]
    Command { file: String, error: CommandError },
    #[error("Error reading the append only file {file}, error: unknown command '{name}'")]
    UnknownCommand { file: String, name: String },
    #[error("Unrecoverable error reading the append only file {file}: {}", error_text(.error))]
    Read { file: String, error: io::Error },
    #[error(
        "Bad file format reading the append only file {file}: make a backup of your AOF file, then use \
         tsubame check-aof --fix <filename.manifest>"
    )]
    Malformed { file: String },
    #[error(
        "Unexpected end of file reading the append only file {file}. You can: 1) Make a backup of your AOF \
         file, then use tsubame check-aof --fix <filename.manifest>. 2) Alternatively you can set the \
         'aof-load-truncated' configuration option to yes and restart the server."
    )]
    Truncated { file: String },
    #[error("Fatal error: the truncated file {file} is not the last file")]
    TruncatedNotLast { file: String },
    #[error("Error replaying the append only file {file}: tiered storage failed to read a value")]
    ColdRead { file: String },
    #[error(
        "Error replaying the append only file {file}: '{command}' failed with '{error}'. To load \
         the file without the data of such commands, set 'replica-on-unsupported-command' to skip, \
         and then run BGREWRITEAOF"
    )]
    LostWrite { file: String, command: String, error: String },
    #[error("Failed to start the AOF: {}", error_text(.error))]
    Start { error: io::Error },
    #[error(transparent)]
    ShuttingDown(LoadError),
}

/// The files of an existing AOF.
#[derive(Debug)]
pub(super) struct AofFiles {
    pub(super) location: AofLocation,
    pub(super) manifest: Manifest,
    /// The last incremental file, locked and open for appending.
    pub(super) last_incr: Option<File>,
    base_bytes: u64,
    bytes: u64,
}

/// Locates the AOF, and upgrades a single-file AOF from before Redis 7. Returns `None` if there is
/// nothing to load.
///
/// `lock_last_incr` excludes other writers. It must be `false` while this server is writing the AOF
/// itself.
pub(super) fn find(config: &Config, lock_last_incr: bool) -> Result<Option<AofFiles>, AofError> {
    let location = AofLocation::from_config(config);
    let mut manifest = Manifest::read(&location.manifest_path())?;
    let legacy_path = location.legacy_file_path();
    if legacy_path.is_file() && is_legacy_file_current(&location, manifest.as_ref()) {
        manifest = Some(upgrade_legacy_file(&location, &legacy_path)?);
    }
    let Some(manifest) = manifest.filter(|manifest| manifest.files().next().is_some()) else {
        return Ok(None);
    };
    let display_name = |name: &OsStr| name.display().to_string();
    let (mut bytes, mut base_bytes) = (0, 0);
    for (index, part) in manifest.files().enumerate() {
        let metadata = fs::metadata(location.dir.join(&part.name));
        let metadata = metadata
            .map_err(|error| AofError::Missing { file: display_name(&part.name), error })?;
        bytes += metadata.len();
        if index == 0 && manifest.base.is_some() {
            base_bytes = metadata.len();
        }
    }
    let last = manifest.incr_files.last().filter(|_| lock_last_incr).map(|part| {
        open_locked(&location.dir.join(&part.name), false)
            .map_err(|error| AofError::Open { file: display_name(&part.name), error })
    });
    Ok(Some(AofFiles { last_incr: last.transpose()?, location, manifest, base_bytes, bytes }))
}

/// Returns the files of the AOF in their order. Fails if there is no manifest.
pub(in crate::persistence) fn paths(config: &Config) -> io::Result<Vec<PathBuf>> {
    let location = AofLocation::from_config(config);
    let manifest = Manifest::read(&location.manifest_path()).map_err(io::Error::other)?;
    let manifest = manifest.ok_or(io::ErrorKind::NotFound)?;
    Ok(manifest.files().map(|part| location.dir.join(&part.name)).collect())
}

/// Returns `true` if the legacy file holds the current data: there is no newer AOF, or its upgrade
/// was interrupted.
fn is_legacy_file_current(location: &AofLocation, manifest: Option<&Manifest>) -> bool {
    let Some(manifest) = manifest else { return true };
    let is_listed = manifest.base.as_ref().is_none_or(|base| base.name == location.prefix);
    is_listed && manifest.incr_files.is_empty() && !location.dir.join(&location.prefix).exists()
}

fn upgrade_legacy_file(location: &AofLocation, legacy_path: &Path) -> Result<Manifest, AofError> {
    let mut manifest = Manifest::for_legacy_file(location.prefix.clone());
    let result = fs::create_dir_all(&location.dir)
        .and_then(|()| manifest.write(&location.manifest_path()))
        .and_then(|()| fs::rename(legacy_path, location.dir.join(&location.prefix)));
    let (file, dir) = (location.prefix.display().to_string(), location.dir.display().to_string());
    match result {
        Ok(()) => {
            tracing::info!(
                "Successfully migrated an old-style AOF file ({file}) into the AOF directory ({dir})."
            );
            Ok(manifest)
        }
        Err(error) => Err(AofError::Move { file, folder: dir, error }),
    }
}

impl AofFiles {
    pub(super) fn base_bytes(&self) -> u64 {
        self.base_bytes
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Replaces the data set with the contents of the AOF. Returns the replication position at its
    /// end.
    pub(super) fn load(&self, server: &Server) -> Result<LogPosition, AofError> {
        let started = Instant::now();
        let len = |part: &ManifestEntry| {
            fs::metadata(self.location.dir.join(&part.name)).map_or(0, |f| f.len())
        };
        let parts: Vec<&ManifestEntry> = self.manifest.files().collect();
        // The last non-empty file may be followed by an incremental file that was never used.
        let last = parts.iter().rposition(|part| len(part) > 0);
        if self.manifest.base.is_none() {
            // There is no base to replace the current data.
            clear_data_set(server)?;
        }
        let is_empty_rdb = |base: &ManifestEntry| {
            Path::new(&base.name).extension().is_some_and(|it| it == "rdb") && len(base) == 0
        };
        let (mut log, mut last_end) = (LogPosition::default(), None);
        let mut has_gap = self.manifest.base.as_ref().is_none_or(is_empty_rdb);
        has_gap |= self.manifest.is_damaged;
        for (index, part) in parts.into_iter().enumerate() {
            let (name, file_started) = (part.name.display().to_string(), Instant::now());
            let kind = if index == 0 && self.manifest.base.is_some() { "base" } else { "incr" };
            let file =
                FileLoader { server, path: &self.location.dir.join(&part.name), name: &name };
            let loaded = file.load(kind == "base", Some(index) >= last)?;
            let start = loaded.as_ref().and_then(|it| it.start);
            has_gap |= match start {
                Some(start) => last_end.is_some_and(|end| end < start),
                None => kind == "incr" && Some(index) < last,
            };
            if let Some(LoadedPart { end, base_end, .. }) = loaded {
                (log, last_end) = (end, end.offset.or(base_end));
            }
            let seconds = file_started.elapsed().as_secs_f64();
            tracing::info!("DB loaded from {kind} file {name}: {seconds:.3} seconds");
        }
        let seconds = started.elapsed().as_secs_f64();
        tracing::info!("DB loaded from append only file: {seconds:.3} seconds");
        if has_gap && log.id.is_some() {
            // The position would let this copy pass for complete in a resynchronization or election.
            tracing::warn!("The append only file lacks its base or the end of an earlier part");
            return Ok(LogPosition::default());
        }
        Ok(log)
    }
}

/// Empties the data set, as if an empty snapshot had been loaded.
fn clear_data_set(server: &Server) -> Result<(), AofError> {
    replace_all(server, true, None, Registry::default(), |_| {}).map_err(AofError::ShuttingDown)
}

/// Loads one base or incremental file.
struct FileLoader<'a> {
    server: &'a Server,
    path: &'a Path,
    name: &'a str,
}

/// The part of the replication stream that one file holds, as far as the file records it.
struct LoadedPart {
    /// The offset in the first `#LOG` annotation.
    start: Option<u64>,
    /// The position after the last command.
    end: LogPosition,
    /// The offset at which an RDB base was written.
    base_end: Option<u64>,
}

impl FileLoader<'_> {
    /// Returns `None` for an empty incremental file.
    fn load(&self, is_base: bool, is_last: bool) -> Result<Option<LoadedPart>, AofError> {
        let file = || self.name.to_owned();
        let open = || File::open(self.path).map_err(|error| AofError::Open { file: file(), error });
        let mut source = open()?;
        if !is_base && source.metadata().is_ok_and(|metadata| metadata.len() == 0) {
            return Ok(None);
        }
        let (mut offset, mut base_end) = (0, None);
        if is_base {
            if has_rdb_magic(&mut source).unwrap_or_default() {
                tracing::info!("Reading RDB base file on AOF loading...");
                let options = LoadOptions {
                    mode: LoadMode::Replace,
                    bytes_total: 0,
                    // The incremental files may still change or delete expired keys.
                    drop_expired: false,
                    link_generation: None,
                };
                let loaded = load_without_status(self.server, open()?, options);
                let loaded = loaded.map_err(|error| AofError::Base { file: file(), error })?;
                (offset, base_end) = (loaded.bytes, loaded.log.offset);
            } else {
                clear_data_set(self.server)?;
            }
        }
        let result = source.seek(SeekFrom::Start(offset));
        result.map_err(|error| AofError::Read { file: file(), error })?;
        let mut replayer = Replayer::new(self.server, self.name);
        let read_errors = self.server.cold_read_errors();
        let result = replayer.replay(CommandReader::new(source, offset, Vec::new()));
        *self.server.status.replay_time_ms.lock() = None;
        let lost = std::mem::take(&mut *self.server.status.lost_aof_writes.lock());
        // A command that could not read its value has been skipped.
        if self.server.cold_read_errors() != read_errors {
            return Err(AofError::ColdRead { file: file() });
        }
        if replayer.has_unlogged_writes && replayer.log.id.is_some() {
            // The stream may continue with writes that depend on them.
            self.server.status.has_unlogged_writes.store(true, Ordering::Relaxed);
        }
        // The server must be able to load its own files. A replica logs commands that it has
        // skipped, or that depend on its local writes. Its files have a replication ID, unlike
        // those of Redis.
        let may_skip = replayer.log.id.is_some()
            || replayer.has_unlogged_writes
            || self.server.skips_unsupported_commands();
        match lost.first {
            Some(_) if may_skip => tracing::warn!(
                "Loaded the append only file {} without the data of {} failed write(s)",
                self.name,
                lost.count
            ),
            Some((command, error)) => {
                return Err(AofError::LostWrite { file: file(), command, error });
            }
            None => {}
        }
        let part = LoadedPart { start: replayer.first_offset, end: replayer.log, base_end };
        match result {
            Ok(()) => Ok(Some(part)),
            Err(ReplayError::Command(error)) => Err(AofError::Command { file: file(), error }),
            Err(ReplayError::UnknownCommand(name)) => {
                Err(AofError::UnknownCommand { file: file(), name })
            }
            Err(ReplayError::ShuttingDown(error)) => Err(AofError::ShuttingDown(error)),
            Err(ReplayError::Read(ReadError::Io(error))) => {
                Err(AofError::Read { file: file(), error })
            }
            Err(ReplayError::Read(ReadError::Malformed { .. })) => {
                Err(AofError::Malformed { file: file() })
            }
            Err(ReplayError::Read(ReadError::Truncated { at })) => {
                self.truncate(at, is_last).map(|()| Some(part))
            }
        }
    }

    /// Truncates the file after the last complete command or transaction, if `aof-load-truncated`
    /// allows it.
    fn truncate(&self, at: u64, is_last: bool) -> Result<(), AofError> {
        let file = self.name;
        if !is_last {
            return Err(AofError::TruncatedNotLast { file: file.to_owned() });
        }
        if !self.server.config.aof_load_truncated.get() {
            return Err(AofError::Truncated { file: file.to_owned() });
        }
        tracing::warn!("!!! Warning: short read while loading the AOF file {file}!!!");
        tracing::warn!("!!! Truncating the AOF {file} at offset {at} !!!");
        let result =
            OpenOptions::new().write(true).open(self.path).and_then(|file| file.set_len(at));
        if let Err(error) = result {
            tracing::warn!("Error truncating the AOF file {file}: {}", error_text(&error));
            return Err(AofError::Truncated { file: file.to_owned() });
        }
        tracing::warn!("AOF {file} loaded anyway because aof-load-truncated is enabled");
        Ok(())
    }
}

#[derive(Debug)]
enum ReplayError {
    Read(ReadError),
    Command(CommandError),
    /// No command has this name.
    UnknownCommand(String),
    ShuttingDown(LoadError),
}

/// A parsed command that has not been replayed yet.
#[derive(Debug, Clone, Copy)]
struct PendingCommand {
    logged: ReplayCommand,
    /// The index of its block in the batch.
    block: u32,
    item: BlockItem,
}

/// Reads the commands of one file and distributes them to the workers.
struct Replayer<'a> {
    server: &'a Server,
    /// The file name.
    name: &'a str,
    db: u16,
    blocks: Vec<Arc<Block>>,
    /// The number of bytes read for the current batch.
    bytes: u64,
    pending: Vec<PendingCommand>,
    /// The number of commands since the last one that is not single-key. `None` if the batch has no
    /// such command.
    since_multi_key: Option<usize>,
    /// The start of the open transaction: file offset, index in `pending`, and replication
    /// position.
    multi: Option<(u64, usize, LogPosition)>,
    /// The current replication position, if the file has `#LOG` annotations.
    log: LogPosition,
    /// The offset in the first of them.
    first_offset: Option<u64>,
    /// The file has an `#UNLOGGED` annotation.
    has_unlogged_writes: bool,
    done: Sender<()>,
    completions: Receiver<()>,
    /// The number of partitions that workers are replaying.
    running: usize,
}

impl<'a> Replayer<'a> {
    fn new(server: &'a Server, name: &'a str) -> Self {
        let (done, completions) = channel();
        let (blocks, pending) = (Vec::new(), Vec::new());
        let (since_multi_key, multi) = (None, None);
        let log = LogPosition::default();
        let (db, bytes, running) = (0, 0, 0);
        Self {
            server,
            name,
            db,
            blocks,
            bytes,
            pending,
            since_multi_key,
            multi,
            log,
            first_offset: None,
            has_unlogged_writes: false,
            done,
            completions,
            running,
        }
    }

    /// Replays all commands up to the end of the file or the first error.
    fn replay(&mut self, mut commands: CommandReader<File>) -> Result<(), ReplayError> {
        let mut result = loop {
            match commands.next_block() {
                Ok(Some(block)) => {
                    Persistence::of(self.server)
                        .loading
                        .add_loaded_bytes(block.end() - block.offset);
                    if let Err(error) = self.add(Arc::new(block)) {
                        break Err(error);
                    }
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(ReplayError::Read(error)),
            }
        };
        if let Some((at, first, log)) = self.multi.take() {
            self.pending.truncate(first);
            self.log = log;
            if matches!(result, Ok(()) | Err(ReplayError::Read(ReadError::Truncated { .. }))) {
                let name = self.name;
                tracing::warn!("Revert incomplete MULTI/EXEC transaction in AOF file {name}");
                result = Err(ReplayError::Read(ReadError::Truncated { at }));
            }
        }
        self.dispatch_batch()?;
        self.wait_for_partitions()?;
        result
    }

    fn batch_bytes_max(&self) -> u64 {
        match self.server.config.maxmemory.get() {
            max @ 1.. if self.server.tiering.is_some() => {
                (max / TIERED_BATCH_DIVISOR).clamp(1, BATCH_BYTES)
            }
            _ => BATCH_BYTES,
        }
    }

    fn add(&mut self, block: Arc<Block>) -> Result<(), ReplayError> {
        if self.multi.is_none() && self.bytes >= self.batch_bytes_max() {
            self.dispatch_batch()?;
        }
        self.bytes += block.end() - block.offset;
        self.blocks.push(block.clone());
        for (index, item) in block.items.iter().enumerate() {
            let args = block.args(*item);
            if args.is_empty() {
                if let Some((name, offset)) = block.log_position(*item)
                    && let Some(id) = ReplId::parse(name)
                {
                    self.log = LogPosition { id: Some(id), offset: Some(offset), db: self.db };
                    self.first_offset.get_or_insert(offset);
                }
                self.has_unlogged_writes |= block.marks_unlogged_writes(*item);
                if let Some(time_ms) = block.replay_time(*item)
                    && self.multi.is_none()
                {
                    // The earlier commands need the earlier time.
                    self.dispatch_batch()?;
                    self.wait_for_partitions()?;
                    *self.server.status.replay_time_ms.lock() = Some(time_ms);
                }
                continue;
            }
            let log = self.log;
            if let Some(offset) = &mut self.log.offset {
                *offset += block.len_of(index);
            }
            let logged = match ReplayCommand::parse(self.server, self.db, &args) {
                Ok(logged) => logged,
                Err(_) if self.server.commands.find(args.at(0)).is_none() => {
                    return Err(ReplayError::UnknownCommand(args.at(0).escape_ascii().to_string()));
                }
                Err(error) => return Err(ReplayError::Command(error)),
            };
            match logged.command.full_name.as_str() {
                "select" => {
                    let number = tsubame_base::protocol::parse_i64(args.at(1)).unwrap_or(-1);
                    let db = self.server.engine.store.select_db(number);
                    self.db = db.ok_or(ReplayError::Command(CommandError::err(
                        "DB index is out of range",
                    )))?;
                    self.log.db = self.db;
                }
                "multi" => self.multi = Some((block.start_of(*item), self.pending.len(), log)),
                "exec" => self.multi = None,
                _ => self.push(logged, *item)?,
            }
        }
        Ok(())
    }

    /// Adds a command from the last block to the batch.
    fn push(&mut self, logged: ReplayCommand, item: BlockItem) -> Result<(), ReplayError> {
        // A transaction is dispatched only when it is complete, since the file may end before its
        // EXEC.
        let may_dispatch = self.multi.is_none();
        if logged.key.is_none() {
            if may_dispatch
                && self.since_multi_key.is_none()
                && self.pending.len() >= PARALLEL_COMMANDS_MIN
            {
                self.dispatch_batch()?;
            }
            self.since_multi_key = Some(0);
        } else if let Some(since) = &mut self.since_multi_key {
            *since += 1;
            if may_dispatch && *since >= PARALLEL_COMMANDS_MIN {
                self.dispatch_batch()?;
            }
        }
        let block = self.blocks.len() as u32 - 1;
        self.pending.push(PendingCommand { logged, block, item });
        if may_dispatch && self.pending.len() >= BATCH_COMMANDS {
            self.dispatch_batch()
        } else {
            Ok(())
        }
    }

    /// Waits for the previous batch, then sends the current one to the workers.
    fn dispatch_batch(&mut self) -> Result<(), ReplayError> {
        self.wait_for_partitions()?;
        let blocks = Arc::new(std::mem::take(&mut self.blocks));
        self.bytes = 0;
        // The remaining commands of the last block belong to the next batch.
        self.blocks.extend(blocks.last().cloned());
        let pending = std::mem::take(&mut self.pending);
        let worker_count = self.server.worker_count();
        let partitions = if self.since_multi_key.take().is_some() || worker_count == 1 {
            vec![pending]
        } else {
            let mut partitions =
                vec![
                    Vec::with_capacity(pending.len() / worker_count + pending.len() / 8);
                    worker_count
                ];
            for command in pending {
                let worker = command.logged.key.map_or(0, |(shard, _)| shard % worker_count);
                partitions[worker].push(command);
            }
            partitions
        };
        for (worker, pending) in
            partitions.into_iter().enumerate().filter(|(_, pending)| !pending.is_empty())
        {
            let (blocks, done) = (blocks.clone(), self.done.clone());
            let mut partition = Partition { blocks, pending, next: 0, client: aof_client(), done };
            self.running += 1;
            self.server.post(
                worker,
                Message::from(Task::background(move |executor| partition.run_slice(executor))),
            );
        }
        Ok(())
    }

    fn wait_for_partitions(&mut self) -> Result<(), ReplayError> {
        while self.running > 0 {
            receive(self.server, &self.completions).map_err(ReplayError::ShuttingDown)?;
            self.running -= 1;
        }
        Ok(())
    }
}

/// The commands of a batch that one worker replays.
struct Partition {
    blocks: Arc<Vec<Arc<Block>>>,
    pending: Vec<PendingCommand>,
    next: usize,
    client: Client,
    done: Sender<()>,
}

impl Partition {
    fn run_slice(&mut self, executor: &mut Executor) -> TaskProgress {
        let started = executor.ticks();
        let mut logged = Vec::new();
        loop {
            let pending = &self.pending[self.next..];
            if pending.is_empty() {
                // The receiver is gone during shutdown.
                let _ = self.done.send(());
                return TaskProgress::Done;
            }
            if executor.must_wait_for_demotion() {
                return TaskProgress::Stopped(Stop::Retry);
            }
            logged.clear();
            let large_command =
                |command: &PendingCommand| self.blocks[command.block as usize].large_command();
            executor.buffers.request_buffer = large_command(&pending[0]).cloned();
            let count = if executor.buffers.request_buffer.is_some() {
                1
            } else {
                Executor::REPLAY_WINDOW_MAX
            };
            logged.extend(pending.iter().take(count).map(|command| command.logged));
            let args = |index: usize| -> Args<'_> {
                let PendingCommand { block, item, .. } = pending[index];
                self.blocks[block as usize].args(item)
            };
            let replayed = executor.replay(&mut self.client, &logged, args);
            executor.buffers.request_buffer = None;
            match replayed {
                Ok(count) => self.next += count,
                Err(stop) => return TaskProgress::Stopped(stop),
            }
            if executor.micros(executor.ticks().wrapping_sub(started)) >= TASK_SLICE_US {
                return TaskProgress::More;
            }
        }
    }
}

/// Creates the fake client that executes the commands of the AOF.
fn aof_client() -> Client {
    let conn = ConnId { worker: 0, client: super::LOADER_CLIENT_ID };
    let info = Arc::new(ClientInfo::new(conn, String::new(), String::new(), -1, 0));
    let account = Arc::new(Account::superuser());
    let mut client = Client::proxy(info, Some(account), 0, RespVersion::Resp2);
    client.flags.set(ClientFlags::REPLAY, true);
    client
}
