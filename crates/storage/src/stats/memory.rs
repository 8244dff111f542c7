//! Memory usage as reported by the allocator and the kernel.

use tsubame_base::sys::{allocator, os};

/// A reading of the allocator's statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// Bytes allocated by the program.
    pub allocated: u64,
    /// Bytes in pages that contain allocations.
    pub active: u64,
    /// Unused bytes in the slabs of small allocations, which defragmentation can reclaim.
    pub fragmented: u64,
    /// Bytes in resident pages mapped by the allocator, including its metadata.
    pub resident: u64,
    /// Bytes of virtual memory that the allocator retains for reuse.
    pub retained: u64,
    /// Bytes in pages that the kernel may reclaim under memory pressure. Not measured; always 0.
    pub muzzy: u64,
    /// Resident set size of the process, in bytes.
    pub rss: u64,
}

impl MemoryUsage {
    /// Reads the current statistics. Unavailable values are zero.
    pub fn read() -> Self {
        let [allocated, active, resident, retained] = allocator::usage();
        let [fragmented, _] = allocator::fragmentation();
        Self {
            allocated,
            active,
            fragmented,
            resident,
            retained,
            muzzy: 0,
            rss: os::resident_bytes(),
        }
    }
}

/// Formats a size in a human-readable form, such as `1.45M`.
pub fn human_bytes(bytes: u64) -> String {
    let value = bytes as f64;
    let units = [(1u64 << 50, 'P'), (1 << 40, 'T'), (1 << 30, 'G'), (1 << 20, 'M'), (1 << 10, 'K')];
    match units.iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => format!("{:.2}{unit}", value / *size as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_shown_with_two_decimals() {
        assert_eq!(human_bytes(320), "320B");
        assert_eq!(human_bytes(1_518_744), "1.45M");
        assert_eq!(human_bytes(33 * 1024), "33.00K");
    }

    #[test]
    fn rss_is_nonzero() {
        assert!(MemoryUsage::read().rss > 0);
    }
}
