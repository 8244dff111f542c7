//! The SSD tier: the block log that holds cold values, and the reads from it. See
//! `docs/internals/tiered-storage.md`.
//!
//! `keyspace/` moves values between entries and the tier. This module does not know about shards,
//! and starts no threads.

mod archive;
mod fetches;
mod nodes;
mod stats;

use std::fmt::Display;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tsubame_blocklog::{Appender, BlockLog, PinnedRecord, ReadError, Reader, Record};
use tsubame_config::Config;
use tsubame_types::node_tiering::NodeError;

pub use self::archive::{
    AgeLimits, Archive, SegmentError, SegmentId, SegmentRead, SegmentStore, Upload,
};
pub use self::fetches::Fetches;
pub(crate) use self::nodes::Place;
pub use self::nodes::{NodeHandle, NodeIndex};
pub use self::stats::{SharedCounter, TierStats};

/// A larger value stays in memory, because a command has to read and decode it as a whole.
const VALUE_BYTES_MAX: usize = 1 << 20;

/// A value also takes at most one part in this many of a block.
const BLOCK_DIVISOR: usize = 4;

/// One command may load as much as `maxmemory`, but at least this much.
const LOAD_BYTES_MIN: u64 = 16 << 20;

/// The records that clients have requested and not used yet may take 1/N of `maxmemory`.
const FETCH_DIVISOR: u64 = 16;

/// The limit for the records that are read ahead or kept for a waiting command. The whole budget
/// is at least twice as large, so these records cannot block other reads.
const KEPT_FETCH_BYTES: u64 = 8 << 20;

/// The number of times that a failed read is repeated with a blocking call, unless a client waits.
const RETRIES: usize = 3;

/// A blocked thread polls its reads at least this often.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An entry releases its record when it is dropped, on any thread, and has no room for a handle.
static TIER: OnceLock<Tier> = OnceLock::new();

/// The reason that cold values cannot be loaded. Their keys are unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ColdReadError {
    #[error("failed to read a value from tiered storage: {0}")]
    Unreadable(Box<str>),
    #[error("the values that the command needs from tiered storage exceed 'maxmemory'")]
    TooLarge,
}

impl From<NodeError> for ColdReadError {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::TooLarge => Self::TooLarge,
            NodeError::Unreadable(cause) => Self::Unreadable(cause),
            NodeError::WouldBlock => unreachable!("the caller may block"),
        }
    }
}

/// The SSD tier of this process.
pub struct Tier {
    pub log: Arc<BlockLog>,
    pub stats: TierStats,
    pub nodes: NodeIndex,
    pub archive: Archive,
    pub(crate) config: Arc<Config>,
    /// The idle readers of [`Tier::load_all`].
    readers: Mutex<Vec<Reader<usize>>>,
    /// Writes values at the end of each command, if `tiered-storage-demote-all` is set.
    pub(crate) eager_appender: Option<Mutex<Appender>>,
}

impl Tier {
    /// Makes `log` the tier of this process.
    ///
    /// # Panics
    /// If it is called twice.
    pub fn install(log: Arc<BlockLog>, config: Arc<Config>) -> &'static Self {
        let demotes_all = config.tiered_storage_demote_all.get();
        let eager_appender = demotes_all.then(|| Mutex::new(Appender::new(log.clone())));
        let (stats, nodes, archive, readers) = Default::default();
        let is_first =
            TIER.set(Self { log, stats, nodes, archive, config, readers, eager_appender }).is_ok();
        assert!(is_first, "a process has only one tier");
        Self::installed()
    }

    #[inline]
    pub(crate) fn installed() -> &'static Self {
        TIER.get().expect("an entry refers to a record only if there is a tier")
    }

    /// Returns the size of the largest serialized value that is demoted.
    pub fn value_bytes_max(&self) -> usize {
        VALUE_BYTES_MAX.min(self.log.block_bytes() / BLOCK_DIVISOR)
    }

    /// Returns `true` in the test mode that demotes every value after every command.
    #[inline]
    pub fn demotes_all(&self) -> bool {
        self.eager_appender.is_some()
    }

    /// Fails if one command must not load records of this total size.
    pub fn check_load_size(&self, bytes: usize) -> Result<(), ColdReadError> {
        if bytes <= self.load_bytes_max() { Ok(()) } else { Err(ColdReadError::TooLarge) }
    }

    /// Returns `true` if the owner of `fetches` may request more records. All clients share one
    /// budget, which the last request may exceed.
    pub fn may_fetch(&self, fetches: &Fetches) -> bool {
        let budget = (self.config.maxmemory.get() / FETCH_DIVISOR).max(2 * KEPT_FETCH_BYTES);
        self.stats.fetched_bytes.get() < budget + fetches.bytes() as u64
    }

    /// Returns `true` if there is room for records that no command is about to use.
    pub fn may_keep_fetches(&self) -> bool {
        self.stats.fetched_bytes.get() < KEPT_FETCH_BYTES
    }

    fn load_bytes_max(&self) -> usize {
        match self.config.maxmemory.get() {
            0 => usize::MAX,
            max => max.max(LOAD_BYTES_MIN) as usize,
        }
    }

    /// Reads records concurrently, and blocks until `on_done` has received each with its index.
    pub(crate) fn read_all(
        &self,
        records: Vec<PinnedRecord>,
        mut on_done: impl FnMut(usize, PinnedRecord, Result<Record, ReadError>),
    ) {
        let mut on_done = |index, pinned, record| {
            let record = retry_if_failed(&pinned, record);
            on_done(index, pinned, record);
        };
        self.stats.reads.add(records.len() as u64);
        let Some(mut reader) = (records.len() > 1).then(|| self.take_reader().ok()).flatten()
        else {
            for (index, pinned) in records.into_iter().enumerate() {
                let record = pinned.read();
                on_done(index, pinned, record);
            }
            return;
        };
        records.into_iter().enumerate().for_each(|(index, pinned)| reader.push(index, pinned));
        loop {
            reader.poll(&mut on_done);
            if reader.is_idle() {
                return self.readers.lock().push(reader);
            }
            reader.wait(POLL_INTERVAL);
        }
    }

    /// Counts and logs a failed read. A failing device could flood the log, so the messages become
    /// rarer.
    #[cold]
    pub(crate) fn log_read_error(&self, describe: impl FnOnce() -> String, error: &dyn Display) {
        let count = self.stats.read_errors.increment();
        if count <= 100 || count.is_power_of_two() {
            tracing::warn!("Failed to read {} from tiered storage: {error}", describe());
        }
    }

    fn take_reader(&self) -> io::Result<Reader<usize>> {
        let idle = self.readers.lock().pop();
        idle.map_or_else(|| Reader::new(&self.log), Ok)
    }
}

pub(crate) fn retry_if_failed(
    pinned: &PinnedRecord,
    result: Result<Record, ReadError>,
) -> Result<Record, ReadError> {
    (0..RETRIES).fold(result, |result, _| result.or_else(|_| pinned.read()))
}
