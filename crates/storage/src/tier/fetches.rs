//! The records that one client has requested for its next commands.

use std::collections::hash_map::{self, HashMap};
use std::fmt;
use std::hash::BuildHasherDefault;

use ahash::AHasher;
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_blocklog::{Location, PinnedRecord, ReadError, Record};

use super::Tier;

/// A read buffer exceeds its record by about this much, because it covers whole sectors.
const BUFFER_OVERHEAD_BYTES: usize = 1024;

/// A completed read. The pin keeps another record from getting the same location.
struct Fetched {
    record: Result<Record, ReadError>,
    _pinned: PinnedRecord,
}

/// Reads that are requested, running or complete. A record is used only if a stub still refers to
/// its location, so it cannot be outdated.
#[derive(Default)]
pub struct Fetches {
    /// `None` until the read has completed.
    records: HashMap<Location, Option<Fetched>, BuildHasherDefault<AHasher>>,
    unsubmitted: Vec<PinnedRecord>,
    /// The number of reads that have not completed.
    incomplete: usize,
    /// The size of the records that have been requested and not taken, and of all of them.
    bytes: usize,
    total_bytes: usize,
    /// Keeps the buffers of completed reads from causing eviction.
    buffers: TemporaryMemory<kind::Tiering>,
}

impl Fetches {
    /// Requests a live record, unless it has been requested before.
    pub fn request(&mut self, tier: &Tier, location: Location) {
        if let hash_map::Entry::Vacant(vacant) = self.records.entry(location) {
            vacant.insert(None);
            self.unsubmitted.push(tier.log.pin(location));
            self.incomplete += 1;
            self.bytes += location.size();
            self.total_bytes += location.size();
            tier.stats.fetched_bytes.add(location.size() as u64);
        }
    }

    /// Returns the requests that the caller must read, and pass to [`Fetches::complete`].
    pub fn take_unsubmitted(&mut self) -> Vec<PinnedRecord> {
        std::mem::take(&mut self.unsubmitted)
    }

    /// Stores the result of a read.
    pub fn complete(&mut self, pinned: PinnedRecord, record: Result<Record, ReadError>) {
        let location = pinned.location();
        if let Some(slot @ None) = self.records.get_mut(&location) {
            *slot = Some(Fetched { record, _pinned: pinned });
            self.incomplete -= 1;
            self.buffers.add(buffer_bytes(location));
        }
    }

    /// Reads the requested records concurrently, and blocks until all are complete.
    pub fn read(&mut self, tier: &Tier) {
        tier.read_all(self.take_unsubmitted(), |_, pinned, record| self.complete(pinned, record));
    }

    /// Like [`Fetches::read`], for a worker that cannot serve other clients meanwhile.
    pub fn read_on_worker(&mut self, tier: &Tier) {
        tier.stats.blocking_reads.add(self.unsubmitted.len() as u64);
        self.read(tier);
    }

    /// Returns `true` if every requested read has completed.
    pub fn is_complete(&self) -> bool {
        self.incomplete == 0
    }

    /// Returns `true` if the read of this record has completed.
    pub fn has(&self, location: Location) -> bool {
        matches!(self.records.get(&location), Some(Some(_)))
    }

    /// Returns the size of the records that have been requested and not used yet.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of all records that have been requested.
    pub fn total_bytes(&self) -> usize {
        self.total_bytes
    }

    /// Takes the result of a completed read.
    pub(crate) fn take(&mut self, location: Location) -> Option<Result<Record, ReadError>> {
        let hash_map::Entry::Occupied(found) = self.records.entry(location) else { return None };
        found.get().as_ref()?;
        self.buffers.add(-buffer_bytes(location));
        self.bytes -= location.size();
        Tier::installed().stats.fetched_bytes.sub(location.size() as u64);
        found.remove().map(|fetched| fetched.record)
    }
}

impl Drop for Fetches {
    fn drop(&mut self) {
        if self.bytes > 0 {
            Tier::installed().stats.fetched_bytes.sub(self.bytes as u64);
        }
    }
}

impl fmt::Debug for Fetches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fetches({} records, {} incomplete)", self.records.len(), self.incomplete)
    }
}

fn buffer_bytes(location: Location) -> i64 {
    (location.size() + BUFFER_OVERHEAD_BYTES) as i64
}
