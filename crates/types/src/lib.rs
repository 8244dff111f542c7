//! The data structures that implement values. This module does not depend on keys, clients or RESP.

pub mod bitfield;
pub mod bits;
pub mod blob;
pub mod codec;
#[cfg(test)]
mod defrag_tests;
mod deque_snapshot;
pub mod double;
pub mod elements;
pub mod geo;
pub mod hash;
pub mod hll;
pub mod intset;
mod limits;
pub mod list;
pub mod listpack;
pub mod long_double;
pub mod long_string;
pub mod lzf;
pub mod node_compression;
pub mod node_tiering;
mod quicklist;
pub mod set;
pub mod shared_text;
pub mod snapshot;
pub mod sparse_array;
pub mod stream;
pub mod table;
mod thin;
mod undo_log;
pub mod zset;

pub use limits::Limits;
