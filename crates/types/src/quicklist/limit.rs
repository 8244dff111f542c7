//! The size limits of a quicklist node.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The byte limits for `list-max-listpack-size` values -1 to -5.
const SIZE_LEVELS: [usize; 5] = [4096, 8192, 16384, 32768, 65536];

/// The byte limit for a node that is otherwise limited by its number of entries.
const SIZE_SAFETY_LIMIT: usize = 8192;

/// The entry size from which plain nodes are used, set by `DEBUG QUICKLIST-PACKED-THRESHOLD`. 0
/// means that the node limit decides.
static PACKED_THRESHOLD: AtomicUsize = AtomicUsize::new(0);

/// Sets the plain node threshold. External test suites use it to get plain nodes without large
/// entries.
pub fn set_packed_threshold(bytes: usize) {
    PACKED_THRESHOLD.store(bytes, Ordering::Relaxed);
}

/// The settings for the nodes of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLimit {
    /// The value of `list-max-listpack-size`: an entry count if positive, a size level if negative.
    size: i32,
    /// The value of `list-compress-depth`: the number of uncompressed nodes at each end, or 0 for
    /// no compression.
    compress_depth: u16,
}

impl NodeLimit {
    /// Creates a limit without compression.
    pub fn new(list_max_listpack_size: i64) -> Self {
        let size = list_max_listpack_size.clamp(i64::from(i32::MIN), i64::from(i32::MAX));
        Self { size: size as i32, compress_depth: 0 }
    }

    pub fn with_compress_depth(self, depth: usize) -> Self {
        Self { compress_depth: u16::try_from(depth).unwrap_or(u16::MAX), ..self }
    }

    pub fn size(self) -> i32 {
        self.size
    }

    pub fn compress_depth(self) -> usize {
        self.compress_depth.into()
    }

    /// Clamps the limit to the range that a Redis or Valkey quicklist can store. A quicklist keeps
    /// the limit and the compression depth that it was created with.
    pub(super) fn clamp_for_quicklist(self) -> Self {
        Self { size: self.size.clamp(-5, 0x7FFF), ..self }
    }

    /// Returns the maximum bytes and entries of a node. The limit that does not apply is
    /// `usize::MAX`.
    pub(super) fn bounds(self) -> (usize, usize) {
        match self.size {
            0 => (usize::MAX, 1),
            count @ 1.. => (usize::MAX, count as usize),
            level => (SIZE_LEVELS[(level.unsigned_abs() as usize - 1).min(4)], usize::MAX),
        }
    }

    /// Returns `true` if a node of this size exceeds the limit.
    pub(crate) fn is_exceeded(self, bytes: usize, count: usize) -> bool {
        let (bytes_max, count_max) = self.bounds();
        if bytes_max != usize::MAX {
            bytes > bytes_max
        } else {
            bytes > SIZE_SAFETY_LIMIT || count > count_max
        }
    }

    /// Returns `true` if a list of this size can be a single listpack. `half` halves the limit, as
    /// hysteresis for a shrinking list.
    pub fn fits(self, bytes: usize, count: usize, half: bool) -> bool {
        let (bytes_max, count_max) = self.bounds();
        let divisor = if half { 2 } else { 1 };
        bytes <= bytes_max / divisor && count <= count_max / divisor
    }

    pub(super) fn is_large(self, len: usize) -> bool {
        match PACKED_THRESHOLD.load(Ordering::Relaxed) {
            0 if self.size >= 0 => len > SIZE_SAFETY_LIMIT,
            0 => len > self.bounds().0,
            threshold => len >= threshold,
        }
    }
}
