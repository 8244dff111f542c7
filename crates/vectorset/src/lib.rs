//! Vector sets: named vectors with attributes, and a search for the most similar ones.
//!
//! The crate knows nothing of keys, clients or RESP. See `docs/internals/vector-sets.md`.

mod filter;
mod projection;
mod rdb;
mod search;
mod set;
#[cfg(test)]
mod tests;
mod vectors;

pub use filter::{Budget, Filter, FilterError, TooExpensive};
pub use projection::Projection;
pub use rdb::{Corrupt, Item, SaveCursor, Source};
pub use search::{Match, Query};
pub use set::{DIMENSIONS_MAX, Element, M_RANGE, Settings, VectorSet};
use tsubame_hnsw::Id;
pub use tsubame_hnsw::pages::Relocator;
pub use vectors::{Quantization, Vector};
