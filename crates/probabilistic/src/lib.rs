//! Probabilistic data structures, with the hash functions and RDB formats of RedisBloom.
//!
//! Every operation is a function of the serialized state and its arguments, so a replica reaches
//! the same state as its primary, also after a reload. Reads never change a structure. The crate
//! knows nothing of commands or memory limits. See `docs/internals/probabilistic.md`.

pub mod bloom;
pub mod count_min;
pub mod cuckoo;
mod paged;
mod scan;
pub mod t_digest;
#[cfg(test)]
mod tests;
pub mod top_k;
mod value;

pub use scan::{ChunkError, Filter};
pub use value::{Part, Sketch, Stored};

/// The maximum size of a structure in bytes, regardless of the available memory.
pub const BYTES_MAX: u64 = 64 << 30;

/// Decides whether a filter may add a sub-filter.
pub trait GrowthLimit {
    /// `extra_bytes` is the size of the new sub-filter. `total_bytes` includes it.
    fn allows(&self, extra_bytes: u64, total_bytes: u64) -> bool;
}

impl<F: Fn(u64, u64) -> bool> GrowthLimit for F {
    fn allows(&self, extra_bytes: u64, total_bytes: u64) -> bool {
        self(extra_bytes, total_bytes)
    }
}

/// Why an item was not added to a filter. The filter is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddError {
    /// The filter is full and was created without expansion.
    Full,
    /// The filter is full, and another sub-filter would exceed a limit.
    CannotGrow,
}
