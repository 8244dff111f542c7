//! Vector sets: named vectors with attributes, and a search for the most similar ones.
//!
//! The crate knows nothing of keys, clients or RESP. See `docs/internals/vector-sets.md`.

mod filter;
mod graph;
mod kernels;
mod pages;
mod projection;
mod rdb;
mod search;
mod set;
#[cfg(test)]
mod tests;
mod vectors;

pub use filter::{Budget, Filter, FilterError, TooExpensive};
pub use pages::Relocator;
pub use projection::Projection;
pub use rdb::{Corrupt, Item, SaveCursor, Source};
pub use search::{Match, Query};
pub use set::{DIMENSIONS_MAX, Element, M_RANGE, Settings, VectorSet};
pub use vectors::{Quantization, Vector};

/// The position of an element in the tables of its set.
type Id = u32;
