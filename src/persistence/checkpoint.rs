//! The checkpoint of tiered storage, which lets a restart keep the values on the device.
//!
//! A clean shutdown writes it if the standard files, the AOF or the RDB file, contain the same data
//! as the keyspace. The next start loads it in their place if they and the device are unchanged.
//! See `docs/internals/tiered-storage.md`.
//!
//! ```text
//! ┌───────┬─────────────────┬────────────┬───────────────────┬────────────┬──────────┐
//! │ MAGIC │ fingerprint u64 │ length u64 │ state of the log  │ RDB stream │ XXH3 u64 │  LE
//! └───────┴─────────────────┴────────────┴───────────────────┴────────────┴──────────┘
//! ```
//!
//! The stream starts with the values that have records, as strings that refer to them.
//! [`RdbExtension::Stubs`] marks the start and the end of that part.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tsubame_base::CompactSort;
use tsubame_base::sys::{create_temp_file, error_text, unix_ms};
use tsubame_blocklog::RestoredBlocks;
use tsubame_config::Config;
use tsubame_storage::extension::RdbExtension;
use tsubame_storage::keyspace::Usage;
use tsubame_storage::rdb::{Encoder, Format};
use tsubame_storage::tier::Tier;
use xxhash_rust::xxh3::Xxh3Default;

use super::load::{LoadError, LoadOptions, LoadStats, load_checkpoint};
use super::save::{has_complete_data, rdb_path, remove_unfinished_save, unsaved_changes};
use super::snapshot::SavedDefinitions;
use super::{Persistence, aof, journal};
use crate::server::{RejectReason, Server};

/// Its version also covers the formats of records and of references to them.
const MAGIC: &[u8] = b"Tsubame checkpoint, version 5\n";

/// The fingerprint includes this many bytes from each end of a file.
const SAMPLE_BYTES: u64 = 64 << 10;

const BUFFER_BYTES: usize = 256 << 10;

/// A checkpoint that is intact and matches the standard files.
#[derive(Debug)]
pub struct Checkpoint {
    /// The RDB stream.
    stream: io::Take<File>,
    /// The argument for [`tsubame_blocklog::BlockLog::reopen`].
    pub log_state: Vec<u8>,
}

impl Checkpoint {
    /// Opens and deletes the checkpoint. Returns `None` if there is no usable one.
    pub fn take(config: &Config) -> Option<Self> {
        if config.tiered_storage_path.is_empty() {
            return None;
        }
        let file = File::open(path(config)).ok()?;
        // The device accepts a checkpoint only once, even if it cannot be deleted.
        _ = fs::remove_file(path(config));
        Self::verify(file, config).inspect_err(|error| ignore(&error_text(error))).ok()
    }

    fn verify(mut file: File, config: &Config) -> io::Result<Self> {
        let damaged = || io::Error::other("it is damaged or has another version");
        let len = file.metadata()?.len().checked_sub(8).ok_or_else(damaged)?;
        let mut hashed = HashingWriter { out: io::sink(), hasher: Xxh3Default::new() };
        io::copy(&mut io::BufReader::with_capacity(BUFFER_BYTES, (&file).take(len)), &mut hashed)?;
        let mut magic = [0; MAGIC.len()];
        file.read_exact_at(&mut magic, 0)?;
        if read_u64(&mut file)? != hashed.hasher.digest() || magic != MAGIC {
            return Err(damaged());
        }
        file.seek(SeekFrom::Start(MAGIC.len() as u64))?;
        if read_u64(&mut file)? != fingerprint(config)? {
            return Err(io::Error::other("the AOF or the RDB file has changed"));
        }
        let (state_len, mut log_state) = (read_u64(&mut file)?, Vec::new());
        (&file).take(state_len).read_to_end(&mut log_state)?;
        let stream_len = len.checked_sub(file.stream_position()?).ok_or_else(damaged)?;
        Ok(Self { stream: file.take(stream_len), log_state })
    }

    /// Combines the checkpoint with the blocks that the device has restored for it, if any.
    pub fn with_blocks(self, blocks: Option<RestoredBlocks>) -> Option<UsableCheckpoint> {
        if blocks.is_none() {
            ignore("the device or its size has changed");
        }
        Some(UsableCheckpoint { stream: self.stream, blocks: blocks? })
    }
}

/// A checkpoint whose records are on the device.
#[derive(Debug)]
pub struct UsableCheckpoint {
    stream: io::Take<File>,
    blocks: RestoredBlocks,
}

impl UsableCheckpoint {
    /// Replaces the data set. Returns `None` if the caller has to load the standard files instead.
    /// `resumes_log` resumes the operation log before the keys are loaded.
    pub(super) fn load(
        self,
        server: &Server,
        options: LoadOptions,
        resumes_log: bool,
    ) -> Result<Option<LoadStats>, LoadError> {
        let started = Instant::now();
        let options = LoadOptions { bytes_total: self.stream.limit(), ..options };
        let result =
            load_checkpoint(server, self.stream, options, Arc::new(self.blocks), resumes_log);
        server.engine.store.tier.iter().for_each(|tier| tier.archive.end_restore());
        match result {
            Ok(stats) => {
                let seconds = started.elapsed().as_secs_f64();
                tracing::info!(
                    "DB loaded from the tiered storage checkpoint: {seconds:.3} seconds"
                );
                Ok(Some(stats))
            }
            Err(LoadError::ShuttingDown) => Err(LoadError::ShuttingDown),
            Err(error) => {
                ignore(&error.to_string());
                Ok(None)
            }
        }
    }
}

/// Records whether `replica-read-only` is off, now and after each change.
pub(super) fn watch_config(server: &Arc<Server>) {
    let weak_server = Arc::downgrade(server);
    let record = move |config: &Config| {
        if let Some(server) = weak_server.upgrade().filter(|_| !config.replica_read_only.get()) {
            Persistence::of(&server).may_have_incomplete_aof.store(true, Ordering::Relaxed);
        }
        Ok(())
    };
    _ = record(&server.config);
    server.config.on_change(&["replica-read-only"], record);
}

/// Closes the AOF or the journal, and calls `on_durable`. Then writes the checkpoint if tiered storage is enabled,
/// which can take long. The workers must have stopped.
pub fn close_files(server: &Server, on_durable: impl FnOnce(&Server)) {
    let persistence = Persistence::of(server);
    let had_complete_aof = persistence.aof.has_base() && persistence.aof.is_at(&server.config);
    persistence.aof.shutdown();
    remove_unfinished_save(server);
    journal::close(server);
    if had_complete_aof && persistence.final_save.lock().is_some() {
        aof::freshness::record_clean_stop(&server.config);
    }
    on_durable(server);
    let Some(tier) = server.engine.store.tier else { return };
    let are_files_current = if server.config.appendonly.get() {
        had_complete_aof
            && !persistence.may_have_incomplete_aof.load(Ordering::Relaxed)
            && persistence.aof.written_offset() == server.engine.oplog.end()
            && !server.status.is_rejecting(RejectReason::AofWriteFailed)
    } else {
        *persistence.final_save.lock() == Some(rdb_path(&server.config))
            && unsaved_changes(server) == 0
    };
    if let Some(reason) = find_obstacle(server, tier, are_files_current) {
        return tracing::info!("Not writing a tiered storage checkpoint: {reason}");
    }
    match write_file(server, tier) {
        Ok(()) => tracing::info!("Tiered storage checkpoint saved on disk"),
        Err(error) => {
            tracing::warn!("Failed to write the tiered storage checkpoint: {}", error_text(&error));
            _ = fs::remove_file(path(&server.config));
        }
    }
}

/// Returns why loading a checkpoint could give another result than loading the standard files.
fn find_obstacle(server: &Server, tier: &Tier, are_files_current: bool) -> Option<&'static str> {
    let is_loading = !has_complete_data(server) || Persistence::of(server).is_replacing_data();
    let is_importing = server.engine.store.has_hidden_slots()
        || !server.slot_migrations.active_imports().is_empty();
    let obstacles = [
        (is_loading || server.status.is_starting(), "the data set is incomplete"),
        (!are_files_current, "the AOF or the RDB file may lack changes"),
        (server.status.has_abandoned_transactions(), "a transaction was interrupted"),
        (is_importing, "slots are being imported or deleted"),
        (server.replication.halt().is_some(), "replication has stopped at a command"),
        // Loading the standard files repairs the values.
        (
            tier.stats.read_errors.get() + tier.stats.defrag_errors.get() > 0,
            "the device has had errors",
        ),
        (tier.archive.stats.damage_errors.get() > 0, "the time series archive is damaged"),
    ];
    obstacles.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

fn write_file(server: &Server, tier: &Tier) -> io::Result<()> {
    tier.archive.seal();
    let (fingerprint, log_state) = (fingerprint(&server.config)?, tier.log.seal()?);
    let file = create_temp_file(&path(&server.config))?;
    let mut out = HashingWriter { out: &file, hasher: Xxh3Default::new() };
    let state_len = log_state.len() as u64;
    out.write_all(&[MAGIC, &fingerprint.to_le_bytes(), &state_len.to_le_bytes()].concat())?;
    out.write_all(&log_state)?;
    write_stream(server, &mut out)?;
    (&file).write_all(&out.hasher.digest().to_le_bytes())?;
    file.sync_all()
}

fn write_stream(server: &Server, out: &mut impl Write) -> io::Result<()> {
    let (encoder, mut bytes) = (Encoder { format: Format::Valkey80, compress: false }, Vec::new());
    encoder.header(&mut bytes);
    for (name, value) in server.replication_aux_fields() {
        encoder.aux(&mut bytes, name, &value);
    }
    out.write_all(&std::mem::take(&mut bytes))?;
    SavedDefinitions::capture(server).write(server, encoder, |piece| out.write_all(piece))?;
    let (shards, now_ms) = (&server.engine.store.shards, unix_ms());
    let mut held = shards.held_without_barrier();
    if !(0..shards.count()).all(|shard| shards.try_lock(&mut held, shard)) {
        return Err(io::Error::other("a shard is still latched"));
    }
    let mut dbs: Vec<_> =
        (0..shards.count()).flat_map(|shard| shards.data(&held, shard).dbs().iter()).collect();
    dbs.retain(|(_, db)| !db.is_empty());
    dbs.compact_sort_by_key(|(number, _)| *number);
    for are_stubs in [true, false] {
        encoder.aux(&mut bytes, RdbExtension::Stubs.tag(), if are_stubs { "1" } else { "0" });
        for parts in dbs.chunk_by(|a, b| a.0 == b.0) {
            encoder.select_db(&mut bytes, parts[0].0.into());
            encoder.resize_db(&mut bytes, parts.iter().map(|(_, db)| db.len() as u64).sum(), 0);
            for entry in parts.iter().flat_map(|(_, db)| db.tables()).flat_map(|it| it.iter()) {
                if entry.has_records() != are_stubs {
                    continue;
                }
                let usage = Usage::from_access_bits(
                    entry.access(),
                    now_ms,
                    &server.config,
                    &server.engine.store.admission,
                );
                let reference = entry.to_reference();
                let written =
                    encoder.entry(&mut bytes, reference.as_ref().unwrap_or(&entry), usage);
                written.expect("this format supports every value");
                if bytes.len() >= BUFFER_BYTES {
                    out.write_all(&bytes)?;
                    bytes.clear();
                }
            }
        }
    }
    encoder.eof(&mut bytes);
    // The checksum of the stream is left out, because the file has one.
    bytes.extend_from_slice(&[0; 8]);
    out.write_all(&bytes)
}

/// Identifies the files that a start with this configuration loads, without reading all of them.
fn fingerprint(config: &Config) -> io::Result<u64> {
    let paths = match config.appendonly.get() {
        true => aof::load::paths(config)?,
        false => vec![rdb_path(config)],
    };
    let mut hasher = Xxh3Default::new();
    hasher.update(&[config.appendonly.get().into(), config.cluster_enabled.get().into()]);
    for path in paths {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let (len, seconds, nanos) = (metadata.len(), metadata.mtime(), metadata.mtime_nsec());
        for word in [len, metadata.ino(), seconds as u64, nanos as u64] {
            hasher.update(&word.to_le_bytes());
        }
        hash_both_ends(&file, len, &mut hasher)?;
    }
    Ok(hasher.digest())
}

/// Hashes the start and the end of a file of `len` bytes. An RDB file ends with its checksum.
pub(super) fn hash_both_ends(file: &File, len: u64, hasher: &mut Xxh3Default) -> io::Result<()> {
    let mut sample = vec![0; len.min(SAMPLE_BYTES) as usize];
    for offset in [0, len - sample.len() as u64] {
        file.read_exact_at(&mut sample, offset)?;
        hasher.update(&sample);
    }
    Ok(())
}

fn path(config: &Config) -> PathBuf {
    let mut path = rdb_path(config).into_os_string();
    path.push(".tier-checkpoint");
    path.into()
}

fn ignore(reason: &str) {
    tracing::warn!("Ignoring the tiered storage checkpoint: {reason}");
}

fn read_u64(file: &mut File) -> io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
}

struct HashingWriter<W> {
    out: W,
    hasher: Xxh3Default,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
