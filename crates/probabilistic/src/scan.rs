//! The chunks of `SCANDUMP` and `LOADCHUNK`.
//!
//! A filter is transferred as a header, followed by the bytes of its sub-filters. The iterator of
//! the header is 1. The iterator of any other chunk is 1 plus the offset of its end.

use crate::Sketch;
use crate::paged::PagedBytes;

/// A structure that consists of sub-filters and can be transferred in chunks.
pub trait Filter: Sketch {
    fn header(&self) -> Vec<u8>;

    /// Returns the size in bytes of the filter that `header` describes, or `None` if it is invalid.
    fn bytes_for_header(header: &[u8]) -> Option<u64>;

    /// Creates a filter whose sub-filters are still zeroed.
    fn from_header(header: &[u8]) -> Option<Self>;

    /// Returns the chunk that follows `iterator`, with its own iterator. `iterator` is at least 1.
    fn chunk_after(&self, iterator: u64, len_max: usize) -> Option<(u64, Vec<u8>)>;

    fn load_chunk(&mut self, iterator: u64, chunk: &[u8]) -> Result<(), ChunkError>;
}

/// Why a chunk does not fit into a filter. The filter is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkError {
    StartsBeforeFilter,
    StartsAfterFilter,
    ExceedsSubFilter,
}

pub(crate) fn chunk_after<'a>(
    arrays: impl Iterator<Item = &'a PagedBytes>,
    iterator: u64,
    len_max: usize,
) -> Option<(u64, Vec<u8>)> {
    let (array, offset) = locate(arrays, iterator.checked_sub(1)?, |array| array.len())?;
    let chunk = array.read(offset, len_max);
    Some((iterator + chunk.len() as u64, chunk))
}

pub(crate) fn load_chunk<'a>(
    arrays: impl Iterator<Item = &'a mut PagedBytes>,
    iterator: u64,
    chunk: &[u8],
) -> Result<(), ChunkError> {
    let start = iterator.checked_sub(chunk.len() as u64 + 1);
    let start = start.ok_or(ChunkError::StartsBeforeFilter)?;
    let (array, offset) =
        locate(arrays, start, |array| array.len()).ok_or(ChunkError::StartsAfterFilter)?;
    if chunk.len() > array.len() - offset {
        return Err(ChunkError::ExceedsSubFilter);
    }
    array.write(offset, chunk);
    Ok(())
}

/// Converts an offset in the concatenation of `arrays` to an array and an offset in it.
fn locate<A>(
    arrays: impl Iterator<Item = A>,
    mut offset: u64,
    len: impl Fn(&A) -> usize,
) -> Option<(A, usize)> {
    for array in arrays {
        match offset.checked_sub(len(&array) as u64) {
            Some(rest) => offset = rest,
            None => return Some((array, offset as usize)),
        }
    }
    None
}

/// Reads the little-endian fields of a header.
pub(crate) struct HeaderReader<'a>(pub(crate) &'a [u8]);

impl HeaderReader<'_> {
    pub(crate) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*field)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.take().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    pub(crate) fn f64(&mut self) -> Option<f64> {
        self.take().map(f64::from_le_bytes)
    }
}
