//! Loads an AOF: first the base file, then the commands of the incremental files, using all
//! workers.
//!
//! The calling thread only parses the commands and extracts their keys. Single-key commands are
//! partitioned by shard, and each worker replays its partition in order, one batch at a time. A
//! batch that contains any other command runs on one worker, after all earlier batches and before
//! all later ones. Transactions need no isolation because no client is served, but an incomplete
//! one is discarded. A transaction that exceeds a batch is read twice: first to find its end.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

use smallvec::SmallVec;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tsubame_acl::Account;
use tsubame_base::protocol::{Args, RespVersion, Span};
use tsubame_base::sys::error_text;
use tsubame_config::Config;
use tsubame_storage::aof::check::has_rdb_magic;
use tsubame_storage::aof::manifest::{Manifest, ManifestEntry, ManifestError};
use tsubame_storage::aof::reader::{Block, CommandReader, ReadError};
use tsubame_storage::extension::{AofExtension, UnknownExtension};
use tsubame_storage::oplog::{Annotation, Record, RecordKind};

use super::files::{AofLocation, open_locked};
use super::tail::CorruptTail;
use crate::dispatch::{
    Executor, ReplayBatch, ReplayCommand, ReplayError, ReplayProgress, ReplaySource, TASK_SLICE_US,
    Task, TaskProgress,
};
use crate::memory_policy::replay_limit;
use crate::persistence::Persistence;
use crate::persistence::load::{
    Definitions, LoadError, LoadMode, LoadOptions, LogPosition, load_without_status, receive,
    replace_all,
};
use crate::server::command::{Command, CommandError, Flags, Stop};
use crate::server::replication::ReplId;
use crate::server::{Client, Server};
use crate::session::{ClientFlags, ClientInfo, ConnId, Message};

/// A batch is dispatched when it reaches either of these limits.
const BATCH_COMMANDS: usize = 16 * 1024;
const BATCH_BYTES: u64 = 2 << 20;

/// A batch also takes at most 1/N of `maxmemory`. Two batches are in memory.
const BATCH_MAXMEMORY_DIVISOR: u64 = 32;

/// A full batch has this many blocks. It can exceed its limit by one.
const BATCH_BLOCKS: u64 = 8;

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
    #[error("Error reading the append only file {file} at offset {at}: {error}")]
    Extension { file: String, at: u64, error: UnknownExtension },
    #[error("Unrecoverable error reading the append only file {file}: {}", error_text(.error))]
    Read { file: String, error: io::Error },
    #[error(
        "Bad file format reading the append only file {file}: make a backup of your AOF file, then use \
         tsubame check-aof --fix <filename.manifest>. The damage starts at offset {at}. For the end \
         of the last file, see also 'aof-load-corrupt-tail-max-size'"
    )]
    Malformed { file: String, at: u64 },
    #[error("Failed to move the corrupt tail of the AOF file {file} to a new file: {}", error_text(.error))]
    Tail { file: String, error: io::Error },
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
            let path = &self.location.dir.join(&part.name);
            let is_log = kind == "incr" || self.manifest.incr_files.is_empty();
            let file = FileLoader { server, path, name: &name, is_log };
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
        server.interrupt_undeclared_feeds();
        Persistence::of(server).may_have_incomplete_aof.fetch_or(has_gap, Ordering::Relaxed);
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
    replace_all(server, true, None, Definitions::default(), |_| {}).map_err(AofError::ShuttingDown)
}

/// Loads one base or incremental file.
struct FileLoader<'a> {
    server: &'a Server,
    path: &'a Path,
    name: &'a str,
    /// Writes were appended to this file. Otherwise it is a base that was synced as a whole.
    is_log: bool,
}

/// The part of the replication stream that one file holds, as far as the file records it.
struct LoadedPart {
    /// The offset in the first `#tsubame-log` annotation.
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
                if loaded.is_compressed {
                    // No commands follow compressed data.
                    let end = source.seek(SeekFrom::End(0));
                    offset = end.map_err(|error| AofError::Read { file: file(), error })?;
                }
            } else {
                clear_data_set(self.server)?;
            }
        }
        let result = source.seek(SeekFrom::Start(offset));
        result.map_err(|error| AofError::Read { file: file(), error })?;
        let mut replayer = Replayer::new(self.server, self.path, self.name, is_base);
        let commands = CommandReader::new(source, offset, Vec::new());
        let block_bytes = (replayer.batch_bytes_max() / BATCH_BLOCKS) as usize;
        let result = replayer.replay(commands.with_block_bytes_max(block_bytes));
        *self.server.status.replay_time_ms.lock() = None;
        let lost = std::mem::take(&mut replayer.lost);
        if lost.has_unreadable_value {
            return Err(AofError::ColdRead { file: file() });
        }
        // The server must be able to load its own files. A replica logs commands that it has
        // skipped, or that depend on its local writes. Its files have a replication ID, unlike
        // those of Redis.
        let may_skip = replayer.log.id.is_some() || self.server.skips_unsupported_commands();
        match lost.first {
            Some(_) if may_skip => tracing::warn!(
                "Loaded the append only file {} without the data of {} failed write(s)",
                self.name,
                lost.count
            ),
            Some((command, error)) => {
                let (command, error) = (command.full_name.clone(), format!("-{error}"));
                return Err(AofError::LostWrite { file: file(), command, error });
            }
            None => {}
        }
        let part = LoadedPart { start: replayer.first_offset, end: replayer.log, base_end };
        let loaded = match result {
            Ok(()) => Ok(Some(part)),
            Err(FileError::Command(error)) => Err(AofError::Command { file: file(), error }),
            Err(FileError::UnknownCommand(name)) => {
                Err(AofError::UnknownCommand { file: file(), name })
            }
            Err(FileError::ShuttingDown(error)) => Err(AofError::ShuttingDown(error)),
            Err(FileError::Read(ReadError::Io(error))) => {
                Err(AofError::Read { file: file(), error })
            }
            Err(FileError::Read(ReadError::Extension { at, error })) => {
                Err(AofError::Extension { file: file(), at, error })
            }
            Err(FileError::Read(ReadError::Malformed { at, .. })) => {
                let start = replayer.discarded_multi_at.unwrap_or(at);
                self.remove_tail(CorruptTail { start, invalid_at: at }, is_last)
                    .map(|()| Some(part))
            }
            Err(FileError::Read(ReadError::Truncated { at })) => {
                self.truncate(at, is_last).map(|()| Some(part))
            }
        }?;
        if !is_base && let Err(error) = self.end_own_bytes(replayer.own_end) {
            tracing::warn!("Error appending to the AOF file {}: {}", self.name, error_text(&error));
        }
        Ok(loaded)
    }

    /// Cancels a header that reaches beyond the end of the file, up to the offset `own_end`. It
    /// would cover what another server appends.
    fn end_own_bytes(&self, own_end: u64) -> io::Result<()> {
        let len = fs::metadata(self.path)?.len();
        if own_end <= len {
            return Ok(());
        }
        let mut file = OpenOptions::new().append(true).open(self.path)?;
        file.write_all(&AofExtension::OwnBytes.line(0)).inspect_err(|_| _ = file.set_len(len))
    }

    fn remove_tail(&self, tail: CorruptTail, is_last: bool) -> Result<(), AofError> {
        let file = self.name.to_owned();
        let is_removable = is_last && self.is_log && self.server.status.is_starting();
        match is_removable.then(|| tail.remove(self.server, self.path)) {
            Some(Ok(true)) => Ok(()),
            Some(Ok(false)) | None => Err(AofError::Malformed { file, at: tail.invalid_at }),
            Some(Err(error)) => Err(AofError::Tail { file, error }),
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
enum FileError {
    Read(ReadError),
    Command(CommandError),
    /// No command has this name.
    UnknownCommand(String),
    ShuttingDown(LoadError),
}

/// A record that has not been replayed yet.
#[derive(Debug, Clone, Copy)]
struct PendingCommand {
    action: Action,
    /// The index of its block in the batch.
    block: u32,
    record: Record,
    /// A `#tsubame-own` header covers it.
    is_own: bool,
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Run(ReplayCommand),
    DropSlot(u16),
}

impl Action {
    fn command(self) -> Option<ReplayCommand> {
        match self {
            Self::Run(logged) => Some(logged),
            Self::DropSlot(_) => None,
        }
    }

    /// Returns the shard of a single-key command.
    fn shard(self) -> Option<usize> {
        Some(self.command()?.key?.0)
    }
}

/// Writes that failed during replay, although the server that logged them had applied them.
#[derive(Debug, Default)]
struct LostWrites {
    count: u64,
    first: Option<(&'static Command, CommandError)>,
    /// A command could not read its value from tiered storage.
    has_unreadable_value: bool,
}

impl LostWrites {
    /// Counts any write of a module, and a write whose number or payload this server cannot parse.
    fn record(&mut self, command: &'static Command, failure: ReplayError) {
        let ReplayError::Rejected(error) = failure else {
            self.has_unreadable_value = true;
            return;
        };
        let is_lost = command.flags.intersects(Flags::MODULE)
            || matches!(error, CommandError::NotFloat | CommandError::InvalidPayload(_));
        if command.is_write() && is_lost {
            self.count += 1;
            self.first.get_or_insert((command, error));
        }
    }

    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.first = self.first.take().or(other.first);
        self.has_unreadable_value |= other.has_unreadable_value;
    }
}

/// Reads the commands of one file and distributes them to the workers.
struct Replayer<'a> {
    server: &'a Server,
    path: &'a Path,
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
    /// The file is known to contain the end of that transaction.
    is_multi_complete: bool,
    /// The messages of that transaction for the outboxes of change feeds.
    feed_messages: Vec<Vec<u8>>,
    /// The file offset of the incomplete transaction in which the replay has ended.
    discarded_multi_at: Option<u64>,
    /// The current replication position, if the file has `#tsubame-log` annotations.
    log: LogPosition,
    /// The offset in the first of them.
    first_offset: Option<u64>,
    /// The file offset up to which the last `#tsubame-own` header applies.
    own_end: u64,
    /// A base has no such headers.
    is_base: bool,
    /// No header covers some command since the last message for an outbox.
    has_foreign_commands: bool,
    lost: LostWrites,
    done: Sender<LostWrites>,
    completions: Receiver<LostWrites>,
    /// The number of partitions that workers are replaying.
    running: usize,
}

impl<'a> Replayer<'a> {
    fn new(server: &'a Server, path: &'a Path, name: &'a str, is_base: bool) -> Self {
        let (done, completions) = channel();
        let (blocks, pending) = (Vec::new(), Vec::new());
        let (since_multi_key, multi) = (None, None);
        let log = LogPosition::default();
        let (db, bytes, running) = (0, 0, 0);
        Self {
            server,
            path,
            name,
            db,
            blocks,
            bytes,
            pending,
            since_multi_key,
            multi,
            is_multi_complete: false,
            feed_messages: Vec::new(),
            discarded_multi_at: None,
            log,
            first_offset: None,
            own_end: 0,
            is_base,
            has_foreign_commands: false,
            lost: LostWrites::default(),
            done,
            completions,
            running,
        }
    }

    /// Replays all commands up to the end of the file or the first error.
    fn replay(&mut self, mut commands: CommandReader<File>) -> Result<(), FileError> {
        let mut result = loop {
            match commands.next_block() {
                Ok(Some(block)) => {
                    Persistence::of(self.server)
                        .loading
                        .add_loaded_bytes(block.end() - block.offset);
                    crate::persistence::sample_load_memory(self.server);
                    if let Err(error) = self.add(Arc::new(block)) {
                        break Err(error);
                    }
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(FileError::Read(error)),
            }
        };
        if let Some((at, first, log)) = self.multi.take() {
            self.pending.truncate(first);
            self.log = log;
            self.discarded_multi_at = Some(at);
            if matches!(result, Ok(()) | Err(FileError::Read(ReadError::Truncated { .. }))) {
                let name = self.name;
                tracing::warn!("Revert incomplete MULTI/EXEC transaction in AOF file {name}");
                result = Err(FileError::Read(ReadError::Truncated { at }));
            }
        }
        self.update_outboxes(&[]);
        self.dispatch_batch()?;
        self.wait_for_partitions()?;
        result
    }

    /// Applies `messages`, after interrupting the feeds if Redis has written a command before them.
    fn update_outboxes(&mut self, messages: &[Vec<u8>]) {
        let outboxes = &self.server.engine.store.outboxes;
        if std::mem::take(&mut self.has_foreign_commands) {
            outboxes.interrupt(|_| true);
        }
        outboxes.replay(messages.iter().map(Vec::as_slice));
    }

    fn batch_bytes_max(&self) -> u64 {
        match self.server.config.maxmemory.get() {
            0 => BATCH_BYTES,
            max => (max / BATCH_MAXMEMORY_DIVISOR).clamp(1, BATCH_BYTES),
        }
    }

    /// Returns `false` inside a transaction, if the file may end before its EXEC.
    fn may_dispatch(&self) -> bool {
        self.multi.is_none() || self.is_multi_complete
    }

    fn dispatch_if_full(&mut self) -> Result<(), FileError> {
        let is_full = self.pending.len() >= BATCH_COMMANDS || self.bytes >= self.batch_bytes_max();
        if is_full && self.may_dispatch() { self.dispatch_batch() } else { Ok(()) }
    }

    /// Reads ahead from the file offset `from`. Fails unless the open transaction ends.
    fn find_end_of_multi(&self, from: u64) -> Result<(), ReadError> {
        let mut file = File::open(self.path)?;
        file.seek(SeekFrom::Start(from))?;
        let mut commands = CommandReader::new(file, from, Vec::new());
        let is_end = |record: &Record| matches!(record.kind, RecordKind::Exec | RecordKind::Multi);
        while let Some(block) = commands.next_block()? {
            if block.records.iter().any(is_end) {
                return Ok(());
            }
        }
        Err(ReadError::Truncated { at: from })
    }

    fn add(&mut self, block: Arc<Block>) -> Result<(), FileError> {
        if !self.may_dispatch()
            && self.multi.is_some_and(|(at, ..)| block.offset - at > self.batch_bytes_max())
        {
            self.find_end_of_multi(block.offset).map_err(FileError::Read)?;
            self.is_multi_complete = true;
        }
        self.dispatch_if_full()?;
        self.bytes += block.end() - block.offset;
        self.blocks.push(block.clone());
        for record in block.records.iter().copied() {
            let log = self.log;
            if let Some(offset) = &mut self.log.offset
                && record.kind != RecordKind::Annotation
            {
                *offset += record.bytes().len() as u64;
            }
            match record.kind {
                RecordKind::Command => {
                    self.push(Action::Run(self.look_up(&block.args(record))?), record)?;
                }
                RecordKind::Select(number) => {
                    let db = self.server.engine.store.select_db(number.into());
                    let unknown = CommandError::err("DB index is out of range");
                    self.db = db.ok_or(FileError::Command(unknown))?;
                    self.log.db = self.db;
                }
                RecordKind::Multi => {
                    self.dispatch_if_full()?;
                    self.is_multi_complete = false;
                    self.multi = Some((block.start_of(record), self.pending.len(), log));
                }
                RecordKind::Exec => self.multi = None,
                RecordKind::DropSlot(slot) if self.server.engine.store.is_per_slot() => {
                    self.push(Action::DropSlot(slot), record)?;
                }
                RecordKind::Feed => self.feed_messages.push(block.args(record).at(1).to_vec()),
                RecordKind::Annotation => self.annotate(&block, record)?,
                RecordKind::DropSlot(_)
                | RecordKind::Keepalive
                | RecordKind::ReplConf { .. }
                | RecordKind::SyncSlots => {}
            }
            if !self.feed_messages.is_empty() && self.multi.is_none() {
                let messages = std::mem::take(&mut self.feed_messages);
                self.update_outboxes(&messages);
            }
        }
        Ok(())
    }

    fn look_up(&self, args: &Args<'_>) -> Result<ReplayCommand, FileError> {
        ReplayCommand::parse(self.server, self.db, args).map_err(|error| {
            match self.server.commands.find(args.at(0)) {
                None => FileError::UnknownCommand(args.at(0).escape_ascii().to_string()),
                Some(_) => FileError::Command(error),
            }
        })
    }

    fn annotate(&mut self, block: &Block, record: Record) -> Result<(), FileError> {
        match block.annotation(record) {
            Some(Annotation::LogPosition(name, offset)) => {
                if let Some(id) = ReplId::parse(name) {
                    self.log = LogPosition { id: Some(id), offset: Some(offset), db: self.db };
                    self.first_offset.get_or_insert(offset);
                }
            }
            Some(Annotation::ReplayTime(time_ms)) if self.multi.is_none() => {
                // The earlier commands need the earlier time.
                self.dispatch_batch()?;
                self.wait_for_partitions()?;
                *self.server.status.replay_time_ms.lock() = Some(time_ms);
            }
            Some(Annotation::OwnBytes(len)) => {
                self.own_end = len.saturating_add(block.offset + record.bytes().end as u64);
            }
            Some(Annotation::ReplayTime(_) | Annotation::Timestamp(_)) | None => {}
        }
        Ok(())
    }

    /// Adds a record from the last block to the batch.
    fn push(&mut self, action: Action, record: Record) -> Result<(), FileError> {
        let may_dispatch = self.may_dispatch();
        if action.shard().is_none() {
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
        let is_own = self.blocks[block as usize].start_of(record) < self.own_end;
        self.has_foreign_commands |= !is_own && !self.is_base;
        self.pending.push(PendingCommand { action, block, record, is_own });
        if may_dispatch && self.pending.len() >= BATCH_COMMANDS {
            self.dispatch_batch()
        } else {
            Ok(())
        }
    }

    /// Waits for the previous batch, then sends the current one to the workers.
    fn dispatch_batch(&mut self) -> Result<(), FileError> {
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
                let worker = command.action.shard().map_or(0, |shard| shard % worker_count);
                partitions[worker].push(command);
            }
            partitions
        };
        for (worker, pending) in
            partitions.into_iter().enumerate().filter(|(_, pending)| !pending.is_empty())
        {
            let (blocks, done) = (blocks.clone(), self.done.clone());
            let (client, lost) = (aof_client(), LostWrites::default());
            let mut partition =
                Partition { blocks, pending, next: 0, task: None, client, lost, done };
            self.running += 1;
            self.server.post(
                worker,
                Message::from(Task::background(move |executor| partition.run_slice(executor))),
            );
        }
        Ok(())
    }

    fn wait_for_partitions(&mut self) -> Result<(), FileError> {
        while self.running > 0 {
            self.lost
                .add(receive(self.server, &self.completions).map_err(FileError::ShuttingDown)?);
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
    /// The task that is applying the command at `next`.
    task: Option<oneshot::Receiver<ReplayProgress>>,
    client: Client,
    lost: LostWrites,
    done: Sender<LostWrites>,
}

impl Partition {
    fn run_slice(&mut self, executor: &mut Executor) -> TaskProgress {
        let started = executor.ticks();
        match self.task.as_mut().map(oneshot::Receiver::try_recv) {
            None => {}
            Some(Err(TryRecvError::Empty)) => return TaskProgress::Stopped(Stop::Retry),
            // The server is shutting down.
            Some(Err(TryRecvError::Closed)) => return TaskProgress::Done,
            Some(Ok(progress)) => {
                self.task = None;
                self.advance(progress).expect("a task waits instead of stopping");
            }
        }
        // Without a limit, the memory in use becomes one, so that compaction keeps up with the log.
        let memory = &executor.server.memory;
        memory
            .loaded_bytes_max
            .fetch_max(replay_limit(memory.accounting.counted()), Ordering::Relaxed);
        while self.next < self.pending.len() {
            if executor.must_wait_for_memory() {
                return TaskProgress::Stopped(Stop::Retry);
            }
            if let Err(stop) = executor.without_logging(|executor| self.replay_window(executor)) {
                return TaskProgress::Stopped(stop);
            }
            if executor.micros(executor.ticks().wrapping_sub(started)) >= TASK_SLICE_US {
                return TaskProgress::More;
            }
        }
        // The receiver is gone during shutdown.
        let _ = self.done.send(std::mem::take(&mut self.lost));
        TaskProgress::Done
    }

    /// Replays at least one record, unless it has to wait.
    fn replay_window(&mut self, executor: &mut Executor) -> Result<(), Stop> {
        let pending = &self.pending[self.next..];
        if let Action::DropSlot(slot) = pending[0].action {
            executor.with_barrier(|executor| executor.keyspace(0).replay_slot_drop(slot))?;
            self.next += 1;
            return Ok(());
        }
        // A value may not fit in memory, and its nodes can be demoted only off the worker.
        let is_tiered = executor.server.engine.store.is_tiered();
        let needs_task = |it: &ReplayCommand| is_tiered && it.command.full_name == "restore-pieces";
        if let Some(logged) = pending[0].action.command().filter(needs_task) {
            let (batch, source) =
                (Arc::new(self.copy_to_batch(logged, pending[0])), ReplaySource::File);
            self.task = Some(executor.start_replay_task(&self.client, &batch, 0, source)?);
            return Err(Stop::Retry);
        }
        let command_of = |it: &PendingCommand| it.action.command().filter(|it| !needs_task(it));
        let block = |index: usize| &self.blocks[pending[index].block as usize];
        let large_command = block(0).large_command().cloned();
        let count = if large_command.is_some() { 1 } else { Executor::REPLAY_WINDOW_MAX };
        let window = pending.iter().take(count).take_while(|it| it.is_own == pending[0].is_own);
        let window: SmallVec<[_; Executor::REPLAY_WINDOW_MAX]> =
            window.map_while(command_of).collect();
        self.client.info.is_tsubame.store(pending[0].is_own, Ordering::Relaxed);
        let args = |index: usize| block(index).args(pending[index].record);
        executor.buffers.request_buffer = large_command;
        let progress = executor.replay(&mut self.client, &window, args, ReplaySource::File);
        executor.buffers.request_buffer = None;
        self.advance(progress)
    }

    /// Moves past the commands that have been applied, and past one that has failed.
    fn advance(&mut self, ReplayProgress { count, failure }: ReplayProgress) -> Result<(), Stop> {
        self.next += count;
        match failure {
            None => {}
            Some(ReplayError::Stopped(stop)) => return Err(stop),
            Some(failure) => {
                let failed = self.pending[self.next].action.command().expect("a command has run");
                self.lost.record(failed.command, failure);
                self.next += 1;
            }
        }
        Ok(())
    }

    fn copy_to_batch(&self, logged: ReplayCommand, pending: PendingCommand) -> ReplayBatch {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        for arg in self.blocks[pending.block as usize].args(pending.record).iter() {
            spans.push(Span::new(bytes.len(), bytes.len() + arg.len()));
            bytes.extend_from_slice(arg);
        }
        let (all, mut batch) = (0..spans.len(), ReplayBatch::new(bytes, spans));
        // The cached hash of the key belongs to its address in the block.
        batch.push(ReplayCommand { key: None, ..logged }, all);
        batch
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
