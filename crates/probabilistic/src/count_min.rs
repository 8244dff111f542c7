//! A count-min sketch (Cormode and Muthukrishnan, 2005) with saturating 32-bit counters.

use murmur2::murmur2;
use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::keyspace::value::{CorruptValue, Defrag, ItemReader, TypeDescriptor};

use crate::paged::{PAGE_BYTES, PagedBytes};
use crate::value::require;
use crate::{BYTES_MAX, Part, Sketch, Stored};

pub static TYPE: TypeDescriptor = TypeDescriptor::extension(
    "CMSk-TYPE",
    CountMin::VERSION,
    NotifyClass::NONE,
    Stored::<CountMin>::load,
);

/// The dimensions of a table in which each row has its own hash function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dimensions {
    pub width: u64,
    pub depth: u64,
}

impl Dimensions {
    /// Returns dimensions with which an estimate exceeds the true count by more than `error` times
    /// the total count with at most the given probability.
    pub fn for_error(error: f64, probability: f64) -> Self {
        Self { width: (2.0 / error).ceil() as u64, depth: (-libm::log2(probability)).ceil() as u64 }
    }

    /// Returns the size of the table, or `None` if it is empty or too large.
    pub(crate) fn bytes(self, cell_bytes: u64) -> Option<u64> {
        let bytes = self.width.checked_mul(self.depth)?.checked_mul(cell_bytes)?;
        (1..=BYTES_MAX).contains(&bytes).then_some(bytes)
    }

    /// Returns the index of the item's cell in each row.
    pub(crate) fn cells(self, item: &[u8]) -> impl Iterator<Item = usize> {
        (0..self.depth).map(move |row| {
            (row * self.width + u64::from(murmur2(item, row as u32)) % self.width) as usize
        })
    }
}

#[derive(Debug, Clone)]
pub struct CountMin {
    dimensions: Dimensions,
    /// The sum of all increments.
    total: u64,
    counters: PagedBytes,
}

impl CountMin {
    /// Returns the size of a sketch in bytes, or `None` if it cannot be built.
    pub fn bytes_for(dimensions: Dimensions) -> Option<u64> {
        dimensions.bytes(4)
    }

    pub fn new(dimensions: Dimensions) -> Option<Self> {
        let counters = PagedBytes::zeroed(Self::bytes_for(dimensions)? as usize);
        Some(Self { dimensions, total: 0, counters })
    }

    pub fn dimensions(&self) -> Dimensions {
        self.dimensions
    }

    pub fn total(&self) -> u64 {
        self.total
    }

    pub fn count(&self, item: &[u8]) -> u32 {
        self.dimensions.cells(item).map(|cell| self.counters.u32_at(cell)).min().unwrap_or(0)
    }

    /// Returns the new estimate, which is `u32::MAX` if the counters are saturated.
    pub fn increment(&mut self, item: &[u8], increment: u64) -> u32 {
        self.total = self.total.saturating_add(increment);
        let increment = u32::try_from(increment).unwrap_or(u32::MAX);
        let mut estimate = u32::MAX;
        for cell in self.dimensions.cells(item) {
            let count = self.counters.u32_at(cell).saturating_add(increment);
            self.counters.set_u32(cell, count);
            estimate = estimate.min(count);
        }
        estimate
    }

    /// Returns the weighted sum of sketches. Returns `None` if there are none, if their dimensions
    /// differ, or if a counter would be out of range.
    pub fn weighted_sum(sources: &[(Self, i64)]) -> Option<Self> {
        let dimensions = sources.first()?.0.dimensions;
        let mut total = 0_i128;
        for (source, weight) in sources {
            (source.dimensions == dimensions).then_some(())?;
            total = total.checked_add(i128::from(source.total) * i128::from(*weight))?;
        }
        let mut result = Self { total: total.try_into().ok()?, ..Self::new(dimensions)? };
        for offset in (0..result.counters.len()).step_by(PAGE_BYTES) {
            let (page, _) = result.counters.at_mut(offset).as_chunks_mut::<4>();
            // Each product has at most 96 bits, so the sums cannot overflow.
            let mut sums = vec![0_i128; page.len()];
            for (source, weight) in sources {
                let counts = source.counters.read(offset, PAGE_BYTES);
                for (sum, count) in sums.iter_mut().zip(counts.as_chunks().0) {
                    *sum += i128::from(u32::from_le_bytes(*count)) * i128::from(*weight);
                }
            }
            for (count, sum) in page.iter_mut().zip(sums) {
                *count = u32::try_from(sum).ok()?.to_le_bytes();
            }
        }
        Some(result)
    }
}

impl Sketch for CountMin {
    const VERSION: u16 = 0;

    fn descriptor() -> &'static TypeDescriptor {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        self.counters.heap_bytes()
    }

    fn into_parts(self) -> impl Iterator<Item = Part> + Send + Sync {
        let header = [self.dimensions.width, self.dimensions.depth, self.total];
        header.into_iter().map(Part::Unsigned).chain(self.counters.into_parts())
    }

    fn decode(input: &mut dyn ItemReader) -> Result<Self, CorruptValue> {
        let dimensions = Dimensions { width: input.unsigned()?, depth: input.unsigned()? };
        let (total, counters) = (input.unsigned()?, PagedBytes::decode(input)?);
        let has_size = Self::bytes_for(dimensions) == Some(counters.len() as u64);
        require(has_size, "a count-min sketch has invalid dimensions")?;
        Ok(Self { dimensions, total, counters })
    }

    fn defer_writes(&mut self, is_deferred: bool) {
        self.counters.defer_writes(is_deferred);
    }

    fn unshare(&mut self) {
        self.counters.unshare();
    }

    fn defragment(&mut self, defrag: &mut Defrag) {
        self.counters.defragment(defrag);
    }
}
