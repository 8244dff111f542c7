//! The serialized form of a set, which is that of Redis 8.8. Items are integers and strings.
//!
//! ```text
//! set     = dimensions, count, quantization | M << 8, flags, [projection], element ...
//! flags   = 1 if there is a projection | 2 if there are attributes
//! projection = input dimensions, string of row-major f32
//! element = name, [attribute or ""], code, number of the integers that follow,
//!           ID, level | 1 << 24, layer 0, layer 1 ..., f32 range << 32 | f32 norm
//! layer   = number of links, capacity, ID ..., f32 largest distance << 32 | position of that link
//! ```

mod load;
mod save;

pub use save::SaveCursor;
use tsubame_hnsw::InvalidLinks;

const HAS_PROJECTION: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;

/// The bits that accompany the level of an element.
const LEVEL_TAG: u64 = 1 << 24;

/// The number of integers of an element outside its layers, and of a layer besides its links.
const ELEMENT_INTEGERS: usize = 3;
const LAYER_INTEGERS: usize = 3;

/// A part of a serialized set.
#[derive(Debug, Clone, Copy)]
pub enum Item<'a> {
    Unsigned(u64),
    Bytes(&'a [u8]),
    /// Starts a string of this length, which follows in chunks.
    BytesHeader(u64),
    BytesChunk(&'a [u8]),
}

/// Supplies the items of a serialized set.
pub trait Source {
    fn unsigned(&mut self) -> Result<u64, Corrupt>;

    fn bytes(&mut self) -> Result<std::borrow::Cow<'_, [u8]>, Corrupt>;
}

/// A serialized set is truncated or violates an invariant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Corrupt(pub &'static str);

impl From<InvalidLinks> for Corrupt {
    fn from(fault: InvalidLinks) -> Self {
        Self(match fault {
            InvalidLinks::DuplicateId => "a vector set has a duplicate ID",
            InvalidLinks::MissingElement => "a vector set has a link to a missing element",
        })
    }
}

fn ensure(condition: bool, fault: &'static str) -> Result<(), Corrupt> {
    if condition { Ok(()) } else { Err(Corrupt(fault)) }
}
