//! The state of tiered storage that the workers share with the `tier` thread. See
//! `docs/internals/tiered-storage.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::Instant;

use parking_lot::Mutex;
use tsubame_blocklog::device::FaultyDevice;
use tsubame_storage::keyspace::{ClockHand, ImmovableValues, WriteBatch};
use tsubame_storage::tier::{SharedCounter, Tier};

use super::Server;

/// The encodings of [`Pressure`]. Any other number is the limit of `Exhausted`.
const PRESSURE_NONE: u64 = 0;
const PRESSURE_SCANNING: u64 = 1;

/// On a full device, eviction releases the space of this many blocks between two attempts to
/// defragment it.
const EVICTION_STEP_BLOCKS: u64 = 2;

/// Eviction keeps the device this full. Defragmentation then writes at most about 1.5 bytes for
/// each new byte.
const FILL_PERCENT: u64 = 72;

/// Displaced keys are forgotten after this time, so that a lasting change of the workload shifts
/// the memory gradually.
const DISPLACEMENT_PERIOD_MS: u64 = 60_000;

impl Server {
    /// Returns how much the device can take until it is `margin_percent` below its fill level, or `None`
    /// without tiered storage. The result is negative above that level.
    pub fn free_device_bytes(&self, margin_percent: u64) -> Option<i64> {
        self.tiering.as_ref().map(|tiering| tiering.bytes_below_fill_level(margin_percent))
    }

    /// Returns `true` with tiered storage if too little can be demoted at this usage in bytes.
    pub fn is_demotion_exhausted(&self, used_bytes: u64) -> bool {
        self.tiering.as_ref().is_some_and(|tiering| tiering.is_exhausted(used_bytes))
    }

    /// Discards what the demotion scan has found so far, because the data set has been replaced.
    pub fn restart_demotion_scan(&self) {
        self.tiering.iter().for_each(Tiering::restart_scan);
    }
}

/// Whether the device accepts writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceStatus {
    Ok,
    Full,
    /// Several consecutive writes have failed.
    Failing,
}

impl DeviceStatus {
    /// Returns the value of `tiered_status` in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Full => "full",
            Self::Failing => "failing",
        }
    }
}

/// Whether demotion is needed, and whether it can help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pressure {
    /// The memory in use was within the target when it was last checked.
    None,
    Scanning,
    /// A revolution of the scan has found little to demote. That result holds until the memory in
    /// use exceeds `until_bytes`.
    Exhausted {
        until_bytes: u64,
    },
}

/// A batch for the `tier` thread.
#[derive(Debug)]
pub struct WriteJob {
    pub origin: WriteOrigin,
    pub batch: WriteBatch,
}

/// The thread that gets a batch back after the write.
#[derive(Debug)]
pub enum WriteOrigin {
    Worker(usize),
    /// A thread that loads a long value. Its batches have only nodes.
    Loader(Sender<WriteBatch>),
}

/// The position and the results of the demotion scan. One worker at a time advances it.
#[derive(Debug, Default)]
pub struct Demoter {
    pub shard: usize,
    pub hand: ClockHand,
    pub batch: WriteBatch,
    pub last_ticket: u64,
    pub revolution: Revolution,
}

/// One pass of the scan over all shards.
#[derive(Debug, Default)]
pub struct Revolution {
    /// The memory in use at its start.
    pub start_bytes: u64,
    /// It demotes values even if they are not idle, because the previous one found too few.
    pub is_forced: bool,
    pub finished_shards: usize,
    pub eligible_bytes: u64,
    pub demoted_bytes: u64,
    /// A long value was in use and has not been visited.
    pub has_skipped: bool,
    pub immovable: ImmovableValues,
}

/// Exists if `tiered-storage-path` is set.
pub struct Tiering {
    pub tier: &'static Tier,
    /// `io_uring` or `threads`.
    pub read_method: &'static str,
    /// Whether I/O bypasses the page cache.
    pub is_direct: bool,
    /// The target of `DEBUG TIERED-STORAGE-FAULTS`, if `DEBUG` is enabled.
    pub faults: Option<Arc<FaultyDevice>>,
    pub demoter: Mutex<Demoter>,
    /// The scan for the old chunks of time series, and when its last revolution has ended.
    pub age_demoter: Mutex<(Demoter, Option<Instant>)>,
    /// What the last revolution of the scan has found.
    pub immovable: Mutex<ImmovableValues>,
    /// The highest number of evictable keys in the current [`DISPLACEMENT_PERIOD_MS`], and the
    /// start of that period.
    keys_max: Mutex<(u64, u64)>,
    jobs: Sender<WriteJob>,
    /// The memory that the unfinished writes are expected to free.
    pub pending_bytes: SharedCounter,
    /// The highest ticket whose write has ended.
    pub ended_ticket: AtomicU64,
    /// The size of the records of the keys that were evicted since the last defragmentation.
    pub evicted_record_bytes: AtomicU64,
    /// The size of the records that eviction should release to keep the fill level.
    excess_bytes: AtomicU64,
    status: AtomicU8,
    pressure: AtomicU64,
}

impl Tiering {
    pub fn new(
        tier: &'static Tier,
        read_method: &'static str,
        is_direct: bool,
        faults: Option<Arc<FaultyDevice>>,
        jobs: Sender<WriteJob>,
    ) -> Self {
        Self {
            tier,
            read_method,
            is_direct,
            faults,
            age_demoter: Mutex::default(),
            demoter: Mutex::default(),
            immovable: Mutex::default(),
            keys_max: Mutex::default(),
            jobs,
            pending_bytes: SharedCounter::default(),
            ended_ticket: AtomicU64::new(0),
            evicted_record_bytes: AtomicU64::new(0),
            excess_bytes: AtomicU64::new(0),
            status: AtomicU8::new(DeviceStatus::Ok as u8),
            pressure: AtomicU64::new(PRESSURE_NONE),
        }
    }

    pub fn submit(&self, job: WriteJob) {
        self.jobs.send(job).expect("the tier thread runs until the process exits");
    }

    pub fn status(&self) -> DeviceStatus {
        let all = [DeviceStatus::Ok, DeviceStatus::Full, DeviceStatus::Failing];
        all[usize::from(self.status.load(Ordering::Relaxed))]
    }

    /// Sets the status and returns the previous one. Only the `tier` thread calls this.
    pub fn set_status(&self, status: DeviceStatus) -> DeviceStatus {
        let previous = self.status();
        if status != previous {
            // The lock keeps a scan from reporting a result that was based on the previous status.
            let _demoter = self.demoter.lock();
            self.status.store(status as u8, Ordering::Relaxed);
            if status == DeviceStatus::Ok {
                self.set_pressure(Pressure::None);
            }
        }
        previous
    }

    #[inline]
    pub fn pressure(&self) -> Pressure {
        match self.pressure.load(Ordering::Relaxed) {
            PRESSURE_NONE => Pressure::None,
            PRESSURE_SCANNING => Pressure::Scanning,
            until_bytes => Pressure::Exhausted { until_bytes },
        }
    }

    pub fn set_pressure(&self, pressure: Pressure) {
        let bits = match pressure {
            Pressure::None => PRESSURE_NONE,
            Pressure::Scanning => PRESSURE_SCANNING,
            Pressure::Exhausted { until_bytes } => until_bytes.max(PRESSURE_SCANNING + 1),
        };
        self.pressure.store(bits, Ordering::Relaxed);
    }

    /// Makes the next check of the memory start a new scan, because the results so far are
    /// outdated.
    pub fn restart_scan(&self) {
        // The lock keeps a running scan from reporting its result afterwards.
        let _demoter = self.demoter.lock();
        self.set_pressure(Pressure::None);
    }

    /// Returns `true` if demotion cannot reduce the memory in use, which is `used_bytes`.
    #[inline]
    pub fn is_exhausted(&self, used_bytes: u64) -> bool {
        matches!(self.pressure(), Pressure::Exhausted { until_bytes } if used_bytes <= until_bytes)
    }

    /// Returns `true` if values stay in memory because the device or the archive is failing. They
    /// will move when it works again, so no key may be evicted.
    pub fn has_outage(&self) -> bool {
        match self.status() {
            DeviceStatus::Ok => false,
            DeviceStatus::Full => self.tier.archive.has_failed_uploads(),
            DeviceStatus::Failing => true,
        }
    }

    /// Returns `true` if eviction must wait for the `tier` thread. A cold key frees almost no
    /// memory, but the space of its record lets other values leave memory.
    pub fn pauses_eviction(&self) -> bool {
        match self.status() {
            DeviceStatus::Full => {
                self.evicted_record_bytes.load(Ordering::Relaxed) >= self.eviction_step_bytes()
                    || self.tier.archive.is_freeing_space()
                    || self.tier.log.has_room()
            }
            // The device has recovered since the scan was exhausted.
            DeviceStatus::Ok | DeviceStatus::Failing => self.pressure() == Pressure::None,
        }
    }

    /// Returns `true` if eviction should free space on the device.
    #[inline]
    pub fn exceeds_fill_level(&self) -> bool {
        self.excess_bytes.load(Ordering::Relaxed) > 0
    }

    /// See [`Server::free_device_bytes`]. It takes time in proportion to the size of the device.
    fn bytes_below_fill_level(&self, margin_percent: u64) -> i64 {
        let usage = self.tier.log.usage();
        let capacity = u64::from(usage.blocks) * self.tier.log.block_bytes() as u64;
        (capacity / 100 * (FILL_PERCENT - margin_percent)) as i64 - usage.live_bytes as i64
    }

    /// Compares the space in use with the fill level. It takes time in proportion to the size of
    /// the device.
    pub fn measure_fill_level(&self) {
        let Tier { stats, archive, .. } = self.tier;
        // A full device moves time series to the archive, which loses nothing.
        if archive.is_enabled() {
            return;
        }
        // A snapshot keeps the records of evicted keys, and further eviction would not free them.
        let unpinned_bytes = stats.snapshot_unpinned_bytes.get();
        let pinned_bytes = stats.snapshot_pinned_bytes.get().saturating_sub(unpinned_bytes);
        let excess_bytes = (-self.bytes_below_fill_level(0)).max(0) as u64;
        let excess_bytes = excess_bytes.saturating_sub(pinned_bytes);
        self.excess_bytes.store(excess_bytes, Ordering::Relaxed);
    }

    /// Stops eviction for the fill level until the next measurement.
    pub fn discard_fill_level(&self) {
        self.excess_bytes.store(0, Ordering::Relaxed);
    }

    /// Returns how many keys have recently been removed without new keys taking their place. `keys`
    /// is the current number of evictable keys.
    pub fn displaced_keys(&self, keys: u64, now_ms: u64) -> u64 {
        let (keys_max, start_ms) = &mut *self.keys_max.lock();
        if now_ms.abs_diff(*start_ms) >= DISPLACEMENT_PERIOD_MS {
            (*keys_max, *start_ms) = (0, now_ms);
        }
        *keys_max = keys.max(*keys_max);
        *keys_max - keys
    }

    /// Records that the archive has taken records from the device. If that is full, eviction waits
    /// for its defragmentation and for another scan, which may find more chunks to upload.
    pub fn record_upload(&self) {
        if self.status() == DeviceStatus::Full {
            self.evicted_record_bytes.fetch_add(self.eviction_step_bytes(), Ordering::Relaxed);
            self.restart_scan();
        }
    }

    fn eviction_step_bytes(&self) -> u64 {
        EVICTION_STEP_BLOCKS * self.tier.log.block_bytes() as u64
    }

    /// Records that eviction has freed memory and a record. New values take the place of that
    /// memory, so it counts as growth.
    pub fn record_eviction(&self, bytes: u64, record_bytes: u64) {
        self.evicted_record_bytes.fetch_add(record_bytes, Ordering::Relaxed);
        let release = |excess: u64| Some(excess.saturating_sub(record_bytes));
        _ = self.excess_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, release);
        let lower = |bits: u64| {
            (bits > PRESSURE_SCANNING)
                .then(|| bits.saturating_sub(bytes).max(PRESSURE_SCANNING + 1))
        };
        _ = self.pressure.fetch_update(Ordering::Relaxed, Ordering::Relaxed, lower);
    }
}
