//! Opens the device that the configuration names.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use tsubame_blocklog::device::{Device, FaultyDevice, FileDevice, ReadMethod};
use tsubame_blocklog::{BlockLog, OpenError, Reader, RestoredBlocks};
use tsubame_config::{Config, ProtectedAction};
use tsubame_storage::tier::Tier;

use crate::server::tiering::{Tiering, WriteJob};

/// A device has at least this many blocks, unless they have the minimum size. Open and reserved
/// blocks are then a small part of it.
const BLOCKS_MIN: u64 = 256;
const BLOCK_BYTES: (u64, u64) = (64 << 10, 4 << 20);

/// How long to wait for a locked device. The unfinished io_uring reads of a server that has just
/// been killed keep it locked.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason that tiered storage cannot start.
#[derive(Debug, thiserror::Error)]
pub enum OpenTierError {
    #[error("tiered-storage-path and tiered-storage-size must be set together")]
    IncompleteSettings,
    #[error("Cannot use {path} for tiered storage: {error}")]
    Device { path: String, error: OpenError },
}

/// An open device.
pub struct OpenedTier {
    pub tiering: Tiering,
    /// The queue for [`super::start`].
    pub jobs: Receiver<WriteJob>,
    /// The records of the previous process, if they were kept.
    pub restored: Option<RestoredBlocks>,
}

/// Opens the device. Discards its records unless `log_state` describes them. Returns `None` if
/// tiered storage is disabled.
pub fn open(config: &Arc<Config>, log_state: &[u8]) -> Result<Option<OpenedTier>, OpenTierError> {
    let (path, size) = (&config.tiered_storage_path, config.tiered_storage_size.get());
    let opened = is_configured(config)?.then(|| open_device(config, size, log_state));
    opened.transpose().map_err(|error| OpenTierError::Device { path: path.string(), error })
}

/// Returns whether tiered storage is enabled. Fails if its settings are incomplete.
pub fn is_configured(config: &Config) -> Result<bool, OpenTierError> {
    match (config.tiered_storage_path.is_empty(), config.tiered_storage_size.get()) {
        (true, 0) => Ok(false),
        (true, _) | (false, 0) => Err(OpenTierError::IncompleteSettings),
        (false, _) => Ok(true),
    }
}

fn open_device(config: &Arc<Config>, size: u64, log_state: &[u8]) -> Result<OpenedTier, OpenError> {
    let file = open_file(&config.tiered_storage_path.path())?;
    let is_direct = file.is_direct();
    let file: Arc<dyn Device> = Arc::new(file);
    let allows_debug = config.enable_debug_command.get() != ProtectedAction::No;
    let faults = allows_debug.then(|| Arc::new(FaultyDevice::new(file.clone(), rand::random())));
    let device = faults.clone().map_or(file, |faulty| faulty);
    let block_bytes = 1 << (size / BLOCKS_MIN).clamp(BLOCK_BYTES.0, BLOCK_BYTES.1).ilog2();
    let (log, restored) = BlockLog::reopen(device, size, block_bytes, log_state)?;
    let read_method = Reader::<()>::new(&log)?.method();
    let tier = Tier::install(log, config.clone());
    tracing::info!(
        "Tiered storage uses {size} bytes of {}, with {} I/O and {read_method} for reads",
        config.tiered_storage_path.string(),
        if is_direct { "direct" } else { "buffered" },
    );
    if config.maxmemory.get() == 0 && !tier.demotes_all() {
        tracing::warn!("Tiered storage stays unused until maxmemory is set");
    }
    let (sender, jobs) = channel();
    let tiering = Tiering::new(tier, read_method, is_direct, faults, sender);
    Ok(OpenedTier { tiering, jobs, restored })
}

fn open_file(path: &Path) -> Result<FileDevice, OpenError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match FileDevice::open(path, ReadMethod::Automatic) {
            Err(OpenError::InUse) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_TIMEOUT / 50);
            }
            result => return result,
        }
    }
}
