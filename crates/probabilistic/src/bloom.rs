//! A scalable Bloom filter (Almeida et al., 2007).
//!
//! Items are added to the newest sub-filter. When it holds its capacity, a larger one with half the
//! error rate is appended, so that the sum of the error rates stays below the requested one.
//!
//! # Invariants
//! - There is at least one sub-filter, and each has at least one bit.

use std::f64::consts::LN_2;
use std::ops::Range;

use murmur2::murmur64a;
use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::keyspace::value::{
    CorruptValue, Defrag, ItemReader, TypeDescriptor, allocation_bytes,
};
use tsubame_types::table::prefetch_line;

use crate::paged::PagedBytes;
use crate::scan::{self, HeaderReader};
use crate::value::{narrow, require};
use crate::{AddError, BYTES_MAX, ChunkError, Filter, GrowthLimit, Part, Sketch, Stored};

pub static TYPE: TypeDescriptor = TypeDescriptor::extension(
    "MBbloom--",
    Bloom::VERSION,
    NotifyClass::NONE,
    Stored::<Bloom>::load,
);

const HASH_SEED: u64 = 0xc6a4_a793_5bd1_e995;

/// (ln 2)², with the precision that reproduces the sizes of Redis.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// The options of the serialized forms. Others select the hashing of early RedisBloom versions.
const OPTIONS_SCALING: u32 = 5;
const OPTIONS_NON_SCALING: u32 = 13;

/// The smallest positive error rate needs 1,074 hash functions, and halving reaches it after as
/// many sub-filters.
const HASHES_MAX: u32 = 1100;
const SUB_FILTERS_MAX: usize = 1100;

/// The number of items whose memory accesses overlap.
const BATCH_ITEMS: usize = 16;

/// A smaller bitmap is likely to be in the CPU cache.
const PREFETCH_BYTES_MIN: u64 = 256 * 1024;

/// The parameters of a new filter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Params {
    /// Between 0 and 1, exclusive.
    pub error_rate: f64,
    pub capacity: u64,
    /// The ratio between the capacities of consecutive sub-filters. 0 forbids growth.
    pub expansion: u32,
}

impl Params {
    /// Returns the size of the filter in bytes, or `None` if it cannot be built.
    pub fn bytes(&self) -> Option<u64> {
        self.first_shape().map(|shape| shape.bytes)
    }

    fn first_shape(&self) -> Option<Shape> {
        let share = if self.expansion == 0 { 1.0 } else { 0.5 };
        Shape::new(self.capacity, self.error_rate * share)
    }
}

/// The dimensions of a sub-filter.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub capacity: u64,
    pub error_rate: f64,
    pub hashes: u32,
    bits_per_item: f64,
    pub bits: u64,
    pub bytes: u64,
}

impl Shape {
    fn new(capacity: u64, error_rate: f64) -> Option<Self> {
        let bits_per_item = -libm::log(error_rate) / LN_2_SQUARED;
        let bits =
            ((capacity as f64 * bits_per_item) as u64).max(1).checked_next_multiple_of(64)?;
        let hashes = (bits_per_item * LN_2).ceil() as u32;
        Some(Self { capacity, error_rate, hashes, bits_per_item, bits, bytes: bits / 8 })
            .filter(Self::is_valid)
    }

    fn is_valid(&self) -> bool {
        (1..=i64::MAX as u64).contains(&self.capacity)
            && (self.error_rate > 0.0 && self.error_rate < 1.0)
            && (1..=HASHES_MAX).contains(&self.hashes)
            && self.bits_per_item.is_finite()
            && self.bytes <= BYTES_MAX
            && (1..=self.bytes * 8).contains(&self.bits)
    }

    /// Returns the byte offset and the mask of the bit that hash function `index` selects.
    #[inline]
    fn position(&self, hash: ItemHash, index: u32) -> (usize, u8) {
        let bit = hash.start.wrapping_add(u64::from(index).wrapping_mul(hash.step)) % self.bits;
        ((bit / 8) as usize, 1 << (bit % 8))
    }
}

#[derive(Clone, Copy, Default)]
struct ItemHash {
    start: u64,
    step: u64,
}

impl ItemHash {
    #[inline]
    fn of(item: &[u8]) -> Self {
        let start = murmur64a(item, HASH_SEED);
        Self { start, step: murmur64a(item, start) }
    }

    /// Hashes as many items as fit into `buffer`. Returns `None` if no item is left.
    fn next_batch<'a, 'b>(
        items: &mut impl Iterator<Item = &'a [u8]>,
        buffer: &'b mut [Self],
    ) -> Option<&'b [Self]> {
        let mut len = 0;
        for (hash, item) in buffer.iter_mut().zip(items) {
            (*hash, len) = (Self::of(item), len + 1);
        }
        (len > 0).then(|| &buffer[..len])
    }
}

#[derive(Debug, Clone)]
pub struct SubFilter {
    pub shape: Shape,
    pub items: u64,
    bitmap: PagedBytes,
}

impl SubFilter {
    fn new(shape: Shape, items: u64) -> Self {
        Self { shape, items, bitmap: PagedBytes::zeroed(shape.bytes as usize) }
    }

    #[inline]
    fn has_bit(&self, hash: ItemHash, index: u32) -> bool {
        let (offset, mask) = self.shape.position(hash, index);
        self.bitmap.at(offset)[0] & mask != 0
    }

    #[inline]
    fn contains(&self, hash: ItemHash) -> bool {
        (0..self.shape.hashes).all(|index| self.has_bit(hash, index))
    }

    /// Prefetches the bits of the given hash functions, unless the bitmap is small.
    #[inline]
    fn prefetch(&self, batch: impl Iterator<Item = ItemHash>, indexes: Range<u32>) {
        if self.shape.bytes < PREFETCH_BYTES_MIN {
            return;
        }
        for hash in batch {
            for index in indexes.clone() {
                prefetch_line(self.bitmap.at(self.shape.position(hash, index).0).as_ptr());
            }
        }
    }

    /// Prefetches the bits that lookups will test. The first two rule out most absent items.
    #[inline]
    fn prefetch_lookups(&self, batch: &[ItemHash]) {
        let (batch, first) = (batch.iter().copied(), self.shape.hashes.min(2));
        self.prefetch(batch.clone(), 0..first);
        let likely = batch.filter(|hash| (0..first).all(|index| self.has_bit(*hash, index)));
        self.prefetch(likely, first..self.shape.hashes);
    }

    /// Returns `true` if a bit was not set before.
    #[inline]
    fn insert(&mut self, hash: ItemHash) -> bool {
        // Without a branch on the bytes, their cache misses overlap.
        let mut new_bits = 0;
        for index in 0..self.shape.hashes {
            let (offset, mask) = self.shape.position(hash, index);
            let byte = &mut self.bitmap.at_mut(offset)[0];
            new_bits |= mask & !*byte;
            *byte |= mask;
        }
        self.items += u64::from(new_bits != 0);
        new_bits != 0
    }
}

#[derive(Debug, Clone)]
pub struct Bloom {
    sub_filters: Vec<SubFilter>,
    items: u64,
    is_scaling: bool,
    expansion: u32,
}

impl Bloom {
    /// Returns `None` if [`Params::bytes`] does.
    pub fn new(params: Params) -> Option<Self> {
        let is_scaling = params.expansion != 0;
        Some(Self {
            sub_filters: vec![SubFilter::new(params.first_shape()?, 0)],
            items: 0,
            is_scaling,
            // Redis stores its default in a filter that does not scale.
            expansion: if is_scaling { params.expansion } else { 2 },
        })
    }

    pub fn items(&self) -> u64 {
        self.items
    }

    /// Returns `None` if the filter does not scale.
    pub fn expansion(&self) -> Option<u32> {
        self.is_scaling.then_some(self.expansion)
    }

    pub fn sub_filters(&self) -> &[SubFilter] {
        &self.sub_filters
    }

    pub fn capacity(&self) -> u64 {
        self.sub_filters.iter().fold(0, |sum, sub| sum.saturating_add(sub.shape.capacity))
    }

    /// Returns the size of all bitmaps.
    pub fn bytes(&self) -> u64 {
        self.sub_filters.iter().map(|sub| sub.shape.bytes).sum()
    }

    /// Returns the maximum number of bits that an operation on one item visits.
    pub fn probes(&self) -> usize {
        self.sub_filters.iter().map(|sub| sub.shape.hashes as usize).sum()
    }

    #[inline]
    pub fn contains(&self, item: &[u8]) -> bool {
        self.contains_hash(ItemHash::of(item))
    }

    #[inline]
    fn contains_hash(&self, hash: ItemHash) -> bool {
        self.sub_filters.iter().rev().any(|sub| sub.contains(hash))
    }

    /// Calls `report` with the result of [`Bloom::contains`] for each item, but is faster.
    pub fn contains_each<'a>(
        &self,
        mut items: impl Iterator<Item = &'a [u8]>,
        mut report: impl FnMut(bool),
    ) {
        let mut buffer = [ItemHash::default(); BATCH_ITEMS];
        while let Some(batch) = ItemHash::next_batch(&mut items, &mut buffer) {
            self.sub_filters.iter().for_each(|sub| sub.prefetch_lookups(batch));
            batch.iter().for_each(|hash| report(self.contains_hash(*hash)));
        }
    }

    /// Calls `report` with the result of [`Bloom::add`] for each item, up to the first error.
    pub fn add_each<'a>(
        &mut self,
        mut items: impl Iterator<Item = &'a [u8]>,
        limit: &dyn GrowthLimit,
        mut report: impl FnMut(bool),
    ) -> Result<(), AddError> {
        let mut buffer = [ItemHash::default(); BATCH_ITEMS];
        while let Some(batch) = ItemHash::next_batch(&mut items, &mut buffer) {
            if let Some((newest, older)) = self.sub_filters.split_last() {
                older.iter().for_each(|sub| sub.prefetch_lookups(batch));
                newest.prefetch(batch.iter().copied(), 0..newest.shape.hashes);
            }
            for hash in batch {
                report(self.add_hash(*hash, limit)?);
            }
        }
        Ok(())
    }

    /// Returns `false` if the filter already appears to contain the item.
    pub fn add(&mut self, item: &[u8], limit: &dyn GrowthLimit) -> Result<bool, AddError> {
        self.add_hash(ItemHash::of(item), limit)
    }

    fn add_hash(&mut self, hash: ItemHash, limit: &dyn GrowthLimit) -> Result<bool, AddError> {
        let (newest, older) = self.sub_filters.split_last_mut().expect("a filter is not empty");
        if older.iter().rev().any(|sub| sub.contains(hash)) {
            return Ok(false);
        }
        let is_new = if newest.items < newest.shape.capacity {
            newest.insert(hash)
        } else if newest.contains(hash) {
            false
        } else {
            let shape = newest.shape;
            let mut next = self.sub_filter_after(shape, limit)?;
            next.insert(hash);
            self.sub_filters.push(next);
            true
        };
        self.items = self.items.saturating_add(is_new.into());
        Ok(is_new)
    }

    #[cold]
    fn sub_filter_after(
        &self,
        last: Shape,
        limit: &dyn GrowthLimit,
    ) -> Result<SubFilter, AddError> {
        let expansion = self.expansion().ok_or(AddError::Full)?;
        let shape = last.capacity.checked_mul(expansion.into());
        let shape = shape.and_then(|capacity| Shape::new(capacity, last.error_rate * 0.5));
        let shape = shape.filter(|shape| {
            let total = self.bytes() + shape.bytes;
            self.sub_filters.len() < SUB_FILTERS_MAX
                && total <= BYTES_MAX
                && limit.allows(shape.bytes, total)
        });
        Ok(SubFilter::new(shape.ok_or(AddError::CannotGrow)?, 0))
    }

    fn options(&self) -> u32 {
        if self.is_scaling { OPTIONS_SCALING } else { OPTIONS_NON_SCALING }
    }

    /// Validates the common fields of both serialized forms. The result lacks its sub-filters.
    fn without_sub_filters(items: u64, count: usize, options: u32, expansion: u32) -> Option<Self> {
        let is_scaling = options == OPTIONS_SCALING;
        let is_valid = (is_scaling || options == OPTIONS_NON_SCALING)
            && (1..=SUB_FILTERS_MAX).contains(&count);
        is_valid.then_some(Self { sub_filters: Vec::new(), items, is_scaling, expansion })
    }

    /// Returns a filter without sub-filters, and the shape and item count of each one.
    fn parse_header(header: &[u8]) -> Option<(Self, Vec<(Shape, u64)>)> {
        let mut input = HeaderReader(header);
        let (items, count) = (input.u64()?, input.u32()? as usize);
        let filter = Self::without_sub_filters(items, count, input.u32()?, input.u32()?)?;
        let mut subs = Vec::new();
        for _ in 0..count {
            let (bytes, bits, items) = (input.u64()?, input.u64()?, input.u64()?);
            let (error_rate, bits_per_item) = (input.f64()?, input.f64()?);
            let (hashes, capacity) = (input.u32()?, input.u64()?);
            let shape = Shape { capacity, error_rate, hashes, bits_per_item, bits, bytes };
            (input.take()? == [0] && shape.is_valid()).then_some(())?;
            subs.push((shape, items));
        }
        let bytes: u64 = subs.iter().map(|(shape, _)| shape.bytes).sum();
        (input.0.is_empty() && bytes <= BYTES_MAX).then_some((filter, subs))
    }
}

impl Sketch for Bloom {
    const VERSION: u16 = 4;

    fn descriptor() -> &'static TypeDescriptor {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        self.sub_filters.iter().map(|it| it.bitmap.heap_bytes()).sum::<usize>()
            + allocation_bytes(self.sub_filters.capacity() * size_of::<SubFilter>())
    }

    fn into_parts(self) -> impl Iterator<Item = Part> + Send + Sync {
        let count = self.sub_filters.len() as u64;
        let header = [self.items, count, self.options().into(), self.expansion.into()];
        let subs = self.sub_filters.into_iter().flat_map(|SubFilter { shape, items, bitmap }| {
            let shape = [
                Part::Unsigned(shape.capacity),
                Part::Double(shape.error_rate),
                Part::Unsigned(shape.hashes.into()),
                Part::Double(shape.bits_per_item),
                Part::Unsigned(shape.bits),
                Part::Unsigned(0),
            ];
            shape.into_iter().chain(bitmap.into_parts()).chain([Part::Unsigned(items)])
        });
        header.into_iter().map(Part::Unsigned).chain(subs)
    }

    fn decode(input: &mut dyn ItemReader) -> Result<Self, CorruptValue> {
        const INVALID: &str = "a Bloom filter has invalid or unsupported parameters";
        let (items, count) = (input.unsigned()?, narrow(input)?);
        let filter = Self::without_sub_filters(items, count, narrow(input)?, narrow(input)?);
        let mut filter = filter.ok_or(CorruptValue(INVALID))?;
        filter.sub_filters.reserve_exact(count);
        for _ in 0..count {
            let (capacity, error_rate) = (input.unsigned()?, input.double()?);
            let (hashes, bits_per_item) = (narrow(input)?, input.double()?);
            let bits = input.unsigned()?;
            require(input.unsigned()? == 0, INVALID)?;
            let bitmap = PagedBytes::decode(input)?;
            let bytes = bitmap.len() as u64;
            let shape = Shape { capacity, error_rate, hashes, bits_per_item, bits, bytes };
            require(shape.is_valid(), INVALID)?;
            filter.sub_filters.push(SubFilter { shape, items: input.unsigned()?, bitmap });
        }
        Ok(filter)
    }

    fn defer_writes(&mut self, is_deferred: bool) {
        self.sub_filters.iter_mut().for_each(|sub| sub.bitmap.defer_writes(is_deferred));
    }

    fn unshare(&mut self) {
        self.sub_filters.iter_mut().for_each(|sub| sub.bitmap.unshare());
    }

    fn defragment(&mut self, defrag: &mut Defrag) {
        defrag.vec(&mut self.sub_filters);
        self.sub_filters.iter_mut().for_each(|sub| sub.bitmap.defragment(defrag));
    }
}

impl Filter for Bloom {
    fn header(&self) -> Vec<u8> {
        let mut header = self.items.to_le_bytes().to_vec();
        for field in [self.sub_filters.len() as u32, self.options(), self.expansion] {
            header.extend(field.to_le_bytes());
        }
        for SubFilter { shape, items, .. } in &self.sub_filters {
            header.extend([shape.bytes, shape.bits, *items].map(u64::to_le_bytes).as_flattened());
            header.extend(shape.error_rate.to_le_bytes());
            header.extend(shape.bits_per_item.to_le_bytes());
            header.extend(shape.hashes.to_le_bytes());
            header.extend(shape.capacity.to_le_bytes());
            header.push(0);
        }
        header
    }

    fn bytes_for_header(header: &[u8]) -> Option<u64> {
        Some(Self::parse_header(header)?.1.iter().map(|(shape, _)| shape.bytes).sum())
    }

    fn from_header(header: &[u8]) -> Option<Self> {
        let (filter, subs) = Self::parse_header(header)?;
        let subs = subs.into_iter().map(|(shape, items)| SubFilter::new(shape, items));
        Some(Self { sub_filters: subs.collect(), ..filter })
    }

    fn chunk_after(&self, iterator: u64, len_max: usize) -> Option<(u64, Vec<u8>)> {
        scan::chunk_after(self.sub_filters.iter().map(|sub| &sub.bitmap), iterator, len_max)
    }

    fn load_chunk(&mut self, iterator: u64, chunk: &[u8]) -> Result<(), ChunkError> {
        scan::load_chunk(self.sub_filters.iter_mut().map(|sub| &mut sub.bitmap), iterator, chunk)
    }
}
