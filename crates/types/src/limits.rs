//! The encoding limits of all types, for code that creates values of any type.

use super::hash::HashLimits;
use super::list::NodeLimit;
use super::set::SetLimits;
use super::zset;

/// The sizes up to which values keep their compact encodings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub list: NodeLimit,
    pub set: SetLimits,
    pub zset: zset::Limits,
    pub hash: HashLimits,
    /// The length of the longest string to which a compressed bitmap is expanded.
    pub bitmap_bytes: usize,
}
