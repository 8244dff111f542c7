//! Accounting of the memory that the admin port or the Sentinel port uses for its clients.
//!
//! This memory is client memory. It has a limit of its own and does not count towards `maxmemory`,
//! so it never causes eviction.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Maximum size of the replies that one request may buffer.
pub const ADMIN_REPLY_BYTES_MAX: usize = 32 << 20;

/// Maximum size that all requests together may buffer. The largest reply briefly exists three
/// times: in the event loop, as read from there, and as JSON.
const TOTAL_BYTES_MAX: u64 = 128 << 20;

/// The state that an event loop shares with the admin port for one relayed connection.
#[derive(Debug, Default)]
pub struct Relay {
    /// Set before the event loop closes the connection for exceeding its output buffer limit.
    pub is_over_limit: AtomicBool,
}

/// The memory usage of one port's clients.
#[derive(Debug, Default)]
pub struct PortMemory {
    /// Buffers of the port's own threads.
    buffers: AtomicU64,
    /// `buffers`, plus the memory of relayed connections in the event loops.
    total: AtomicU64,
    /// The peak of `total` in the current period and in the previous one.
    peaks: [AtomicU64; 2],
}

impl PortMemory {
    /// Returns the size of the buffers of the port's own threads.
    pub fn buffer_bytes(&self) -> u64 {
        self.buffers.load(Relaxed)
    }

    /// Returns how many more bytes may be buffered. `clients_max` is `maxmemory-clients` in bytes,
    /// or 0.
    pub fn available(&self, clients_max: u64) -> u64 {
        let max = if clients_max == 0 { TOTAL_BYTES_MAX } else { clients_max.min(TOTAL_BYTES_MAX) };
        max.saturating_sub(self.total.load(Relaxed))
    }

    /// Records that a buffer of the port changes its size.
    pub fn resize_buffer(&self, before: u64, after: u64) {
        self.buffers.fetch_add(after.wrapping_sub(before), Relaxed);
        self.resize(before, after);
    }

    /// Records that a buffer or a relayed connection changes its size.
    pub(super) fn resize(&self, before: u64, after: u64) {
        let change = after.wrapping_sub(before);
        let total = self.total.fetch_add(change, Relaxed).wrapping_add(change);
        // Two threads may resize one connection, so the sum can be negative for a moment.
        self.peaks[0].fetch_max(total.cast_signed().max(0).cast_unsigned(), Relaxed);
    }

    /// Returns an upper bound for the part of `used_memory` that belongs to the port.
    ///
    /// The allocations of its threads enter `used_memory` only when it is corrected from the
    /// allocator's statistics. A freed buffer must therefore stay exempt until the next correction.
    pub fn exempt_bytes(&self) -> u64 {
        self.peaks[0].load(Relaxed).max(self.peaks[1].load(Relaxed))
    }

    /// Starts a new period. Call it after `used_memory` was corrected.
    pub fn end_period(&self) {
        let peak = self.peaks[0].load(Relaxed);
        self.peaks[1].store(peak, Relaxed);
        // If this fails, the peak has just risen and stays for another period.
        let _ = self.peaks[0].compare_exchange(peak, 0, Relaxed, Relaxed);
        self.resize(0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_memory_stays_exempt_for_one_whole_period() {
        let memory = PortMemory::default();
        memory.resize_buffer(0, 1000);
        memory.resize_buffer(1000, 10);
        assert_eq!((memory.buffer_bytes(), memory.exempt_bytes()), (10, 1000));
        memory.end_period();
        assert_eq!(memory.exempt_bytes(), 1000);
        memory.end_period();
        assert_eq!(memory.exempt_bytes(), 10);
    }

    #[test]
    fn maxmemory_clients_only_lowers_the_limit() {
        let memory = PortMemory::default();
        memory.resize(0, 100);
        assert_eq!(memory.available(1000), 900);
        assert_eq!(memory.available(50), 0);
        assert_eq!(memory.available(0), TOTAL_BYTES_MAX - 100);
        assert_eq!(memory.available(u64::MAX), TOTAL_BYTES_MAX - 100);
    }
}
