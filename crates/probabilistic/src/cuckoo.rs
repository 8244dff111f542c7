//! A cuckoo filter (Fan et al., 2014) with 8-bit fingerprints that grows by adding sub-filters.
//!
//! An item has two buckets in each sub-filter. A fingerprint and one bucket determine the other
//! bucket, so a fingerprint can move without its item. The order in which slots are searched,
//! evicted and compacted matches Redis, so both servers build the same bytes from the same commands.
//!
//! # Invariants
//! - There is at least one sub-filter. Sub-filter `i` has `buckets * expansion^i` buckets, which is
//!   a power of two.

use std::mem;

use murmur2::murmur64a;
use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::keyspace::value::{
    CorruptValue, Defrag, ItemReader, TypeDescriptor, allocation_bytes,
};

use crate::paged::PagedBytes;
use crate::scan::{self, HeaderReader};
use crate::value::{narrow, require};
use crate::{AddError, BYTES_MAX, ChunkError, Filter, GrowthLimit, Part, Sketch, Stored};

pub static TYPE: TypeDescriptor = TypeDescriptor::extension(
    "MBbloomCF",
    Cuckoo::VERSION,
    NotifyClass::NONE,
    Stored::<Cuckoo>::load,
);

const EMPTY: u8 = 0;
const SUB_FILTERS_MAX: usize = 65_536;

/// A compaction stops after it has examined this many slots, because its full cost is quadratic in
/// the number of sub-filters. A filter with the default bucket size and up to 32 sub-filters never
/// reaches the limit.
const COMPACTION_PROBES_BASE: usize = 1 << 20;
const COMPACTION_PROBES_PER_SLOT: usize = 128;

/// The parameters of a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Params {
    /// The number of buckets in the first sub-filter.
    pub buckets: u64,
    pub bucket_size: u8,
    /// The number of evictions after which an insertion adds a sub-filter.
    pub iterations_max: u16,
    /// The ratio between the sizes of consecutive sub-filters. 0 forbids growth.
    pub expansion: u16,
}

impl Params {
    /// Rounds the number of buckets and the expansion up to powers of two.
    pub fn new(
        capacity: u64,
        bucket_size: u8,
        iterations_max: u16,
        expansion: u16,
    ) -> Option<Self> {
        let buckets = capacity.checked_div(bucket_size.into())?.checked_next_power_of_two()?;
        let expansion = if expansion == 0 { 0 } else { expansion.checked_next_power_of_two()? };
        Some(Self { buckets, bucket_size, iterations_max, expansion })
    }

    /// Returns the size of a new filter in bytes, or `None` if it cannot be built.
    pub fn bytes(&self) -> Option<u64> {
        self.total_bytes(1)
    }

    /// Returns the number of buckets of a sub-filter, or `None` if it cannot exist.
    fn buckets_at(&self, index: usize) -> Option<u64> {
        let factor = u64::from(self.expansion).checked_pow(index as u32)?;
        self.buckets.checked_mul(factor).filter(|it| it.is_power_of_two() && *it <= BYTES_MAX)
    }

    /// Returns the size of `count` sub-filters, or `None` if such a filter is invalid.
    fn total_bytes(&self, count: usize) -> Option<u64> {
        (1..=SUB_FILTERS_MAX).contains(&count).then_some(())?;
        let buckets: u64 = (0..count).map(|index| self.buckets_at(index)).sum::<Option<_>>()?;
        Some(buckets * u64::from(self.bucket_size)).filter(|bytes| (1..=BYTES_MAX).contains(bytes))
    }
}

/// A fingerprint, and a number whose low bits select one of its buckets.
#[derive(Clone, Copy)]
struct Entry {
    fingerprint: u8,
    bucket: u64,
}

impl Entry {
    fn of(item: &[u8]) -> Self {
        let hash = murmur64a(item, 0);
        Self { fingerprint: (hash % 255 + 1) as u8, bucket: hash }
    }

    fn other_bucket(self) -> u64 {
        self.bucket ^ (u64::from(self.fingerprint) * 0x5bd1_e995)
    }
}

#[derive(Debug, Clone)]
struct SubFilter {
    buckets: u64,
    bucket_size: usize,
    slots: PagedBytes,
}

impl SubFilter {
    fn new(buckets: u64, bucket_size: u8) -> Self {
        let bucket_size = usize::from(bucket_size);
        Self { buckets, bucket_size, slots: PagedBytes::zeroed(buckets as usize * bucket_size) }
    }

    fn first_slot(&self, bucket: u64) -> usize {
        (bucket & (self.buckets - 1)) as usize * self.bucket_size
    }

    fn get(&self, slot: usize) -> u8 {
        self.slots.at(slot)[0]
    }

    fn replace(&mut self, slot: usize, fingerprint: u8) -> u8 {
        mem::replace(&mut self.slots.at_mut(slot)[0], fingerprint)
    }

    /// Returns the slots of a bucket that hold `wanted`.
    fn matches(&self, bucket: u64, wanted: u8) -> impl Iterator<Item = usize> {
        let first = self.first_slot(bucket);
        (first..first + self.bucket_size).filter(move |&slot| self.get(slot) == wanted)
    }

    /// Returns the first slot in the buckets of `entry` that holds `wanted`.
    fn find(&self, entry: Entry, wanted: u8) -> Option<usize> {
        let first_in = |bucket| self.matches(bucket, wanted).next();
        first_in(entry.bucket).or_else(|| first_in(entry.other_bucket()))
    }

    /// Stores `entry` if one of its buckets has a free slot.
    fn place(&mut self, entry: Entry) -> bool {
        self.find(entry, EMPTY).map(|slot| self.replace(slot, entry.fingerprint)).is_some()
    }

    /// Stores `entry` by moving other fingerprints. A failure moves all of them back.
    fn place_by_eviction(&mut self, mut entry: Entry, iterations_max: u16) -> bool {
        let mut path = Vec::new();
        for iteration in 0..usize::from(iterations_max) {
            let slot = self.first_slot(entry.bucket) + iteration % self.bucket_size;
            path.push(slot);
            entry.fingerprint = self.replace(slot, entry.fingerprint);
            entry.bucket = entry.other_bucket();
            let free_slot = self.matches(entry.bucket, EMPTY).next();
            if let Some(slot) = free_slot {
                self.replace(slot, entry.fingerprint);
                return true;
            }
        }
        for slot in path.into_iter().rev() {
            entry.fingerprint = self.replace(slot, entry.fingerprint);
        }
        false
    }

    /// Moves fingerprints to free slots of `older` sub-filters, as long as `probes` are left.
    /// Returns `true` if no fingerprint is left.
    fn drain_into(&mut self, older: &mut [Self], probes: &mut usize) -> bool {
        let mut is_empty = true;
        for slot in 0..self.slots.len() {
            let fingerprint = self.get(slot);
            if fingerprint == EMPTY {
                continue;
            }
            let entry = Entry { fingerprint, bucket: (slot / self.bucket_size) as u64 };
            if *probes == 0 {
                return false;
            }
            let place = |sub: &mut Self| {
                *probes = probes.saturating_sub(2 * sub.bucket_size);
                sub.place(entry)
            };
            if older.iter_mut().any(place) {
                self.replace(slot, EMPTY);
            } else {
                is_empty = false;
            }
        }
        is_empty
    }
}

#[derive(Debug, Clone)]
pub struct Cuckoo {
    params: Params,
    sub_filters: Vec<SubFilter>,
    items: u64,
    /// The number of deletions since the last compaction.
    deletions: u64,
}

impl Cuckoo {
    /// Returns `None` if [`Params::bytes`] does.
    pub fn new(params: Params) -> Option<Self> {
        Self::zeroed(params, 1)
    }

    fn zeroed(params: Params, count: usize) -> Option<Self> {
        params.total_bytes(count)?;
        let sub_filters = (0..count)
            .map(|index| Some(SubFilter::new(params.buckets_at(index)?, params.bucket_size)))
            .collect::<Option<_>>()?;
        Some(Self { params, sub_filters, items: 0, deletions: 0 })
    }

    pub fn params(&self) -> Params {
        self.params
    }

    pub fn items(&self) -> u64 {
        self.items
    }

    pub fn deletions(&self) -> u64 {
        self.deletions
    }

    pub fn sub_filter_count(&self) -> usize {
        self.sub_filters.len()
    }

    /// Returns the size of all buckets.
    pub fn bytes(&self) -> u64 {
        self.sub_filters.iter().map(|sub| sub.slots.len() as u64).sum()
    }

    /// Returns the maximum number of slots that a lookup visits.
    pub fn probes(&self) -> usize {
        2 * usize::from(self.params.bucket_size) * self.sub_filters.len()
    }

    pub fn contains(&self, item: &[u8]) -> bool {
        let entry = Entry::of(item);
        self.sub_filters.iter().any(|sub| sub.find(entry, entry.fingerprint).is_some())
    }

    /// Returns an upper bound of the number of times that the item was added and not deleted.
    pub fn count(&self, item: &[u8]) -> usize {
        let entry = Entry::of(item);
        let count_in = |sub: &SubFilter| {
            let count = |bucket| sub.matches(bucket, entry.fingerprint).count();
            let other = entry.other_bucket();
            let is_distinct = sub.first_slot(other) != sub.first_slot(entry.bucket);
            count(entry.bucket) + if is_distinct { count(other) } else { 0 }
        };
        self.sub_filters.iter().map(count_in).sum()
    }

    /// Adds an item, even if it is already present. The filter grows only while it has fewer than
    /// `sub_filters_max` sub-filters.
    pub fn add(
        &mut self,
        item: &[u8],
        sub_filters_max: usize,
        limit: &dyn GrowthLimit,
    ) -> Result<(), AddError> {
        let (entry, iterations_max) = (Entry::of(item), self.params.iterations_max);
        let subs = &mut self.sub_filters;
        let is_placed = subs.iter_mut().rev().any(|sub| sub.place(entry))
            || subs.last_mut().is_some_and(|sub| sub.place_by_eviction(entry, iterations_max));
        if !is_placed {
            let mut next = self.next_sub_filter(sub_filters_max, limit)?;
            next.place(entry);
            self.sub_filters.push(next);
        }
        self.items = self.items.saturating_add(1);
        Ok(())
    }

    fn next_sub_filter(
        &self,
        sub_filters_max: usize,
        limit: &dyn GrowthLimit,
    ) -> Result<SubFilter, AddError> {
        if self.params.expansion == 0 {
            return Err(AddError::Full);
        }
        let count = self.sub_filters.len();
        let is_allowed = count < sub_filters_max
            && (self.params.total_bytes(count + 1))
                .is_some_and(|total| limit.allows(total - self.bytes(), total));
        let buckets = self.params.buckets_at(count).filter(|_| is_allowed);
        Ok(SubFilter::new(buckets.ok_or(AddError::CannotGrow)?, self.params.bucket_size))
    }

    /// Returns `true` if the next deletion compacts the filter, which visits every slot at worst.
    pub fn is_compaction_due(&self) -> bool {
        let (deletions, items) = (self.deletions.saturating_add(1), self.items.saturating_sub(1));
        self.sub_filters.len() > 1 && deletions as f64 > items as f64 * 0.1
    }

    /// Removes one occurrence of an item. Returns `false` if there is none.
    pub fn delete(&mut self, item: &[u8]) -> bool {
        let (entry, must_compact) = (Entry::of(item), self.is_compaction_due());
        let is_found = self.sub_filters.iter_mut().rev().any(|sub| {
            sub.find(entry, entry.fingerprint).map(|slot| sub.replace(slot, EMPTY)).is_some()
        });
        if is_found {
            self.items = self.items.saturating_sub(1);
            self.deletions = self.deletions.saturating_add(1);
            if must_compact {
                self.drain_sub_filters(false);
            }
        }
        is_found
    }

    /// Moves fingerprints to older sub-filters, and frees the newest ones if they become empty.
    pub fn compact(&mut self) {
        self.drain_sub_filters(true);
    }

    /// Unless `is_exhaustive`, stops at the first sub-filter that cannot be emptied.
    fn drain_sub_filters(&mut self, is_exhaustive: bool) {
        let mut probes =
            COMPACTION_PROBES_BASE + self.bytes() as usize * COMPACTION_PROBES_PER_SLOT;
        for index in (1..self.sub_filters.len()).rev() {
            let (older, newer) = self.sub_filters.split_at_mut(index);
            let is_empty = newer[0].drain_into(older, &mut probes);
            if is_empty && newer.len() == 1 {
                self.sub_filters.pop();
            } else if !is_empty && !is_exhaustive {
                break;
            }
        }
        self.deletions = 0;
    }

    /// Returns a filter without sub-filters, and their number.
    fn parse_header(header: &[u8]) -> Option<(Self, usize)> {
        let mut input = HeaderReader(header);
        let (items, buckets, deletions) = (input.u64()?, input.u64()?, input.u64()?);
        let (count, bucket_size) = (input.u64()?.try_into().ok()?, input.u16()?.try_into().ok()?);
        let params =
            Params { buckets, bucket_size, iterations_max: input.u16()?, expansion: input.u16()? };
        let filter = Self { params, sub_filters: Vec::new(), items, deletions };
        input.0.is_empty().then_some((filter, count))
    }
}

impl Sketch for Cuckoo {
    const VERSION: u16 = 4;

    fn descriptor() -> &'static TypeDescriptor {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        self.sub_filters.iter().map(|it| it.slots.heap_bytes()).sum::<usize>()
            + allocation_bytes(self.sub_filters.capacity() * size_of::<SubFilter>())
    }

    fn into_parts(self) -> impl Iterator<Item = Part> + Send + Sync {
        let header = [
            self.sub_filters.len() as u64,
            self.params.buckets,
            self.items,
            self.deletions,
            self.params.bucket_size.into(),
            self.params.iterations_max.into(),
            self.params.expansion.into(),
        ];
        let subs = (self.sub_filters.into_iter()).flat_map(|sub| {
            [Part::Unsigned(sub.buckets)].into_iter().chain(sub.slots.into_parts())
        });
        header.into_iter().map(Part::Unsigned).chain(subs)
    }

    fn decode(input: &mut dyn ItemReader) -> Result<Self, CorruptValue> {
        const INVALID: &str = "a cuckoo filter has invalid dimensions";
        let (count, buckets) = (narrow(input)?, input.unsigned()?);
        let (items, deletions) = (input.unsigned()?, input.unsigned()?);
        let (bucket_size, iterations_max) = (narrow(input)?, narrow(input)?);
        let params = Params { buckets, bucket_size, iterations_max, expansion: narrow(input)? };
        require(params.total_bytes(count).is_some(), INVALID)?;
        let mut sub_filters = Vec::with_capacity(input.capacity_for(count as u64));
        for index in 0..count {
            let (buckets, bucket_size) = (input.unsigned()?, usize::from(bucket_size));
            require(params.buckets_at(index) == Some(buckets), INVALID)?;
            let slots = PagedBytes::decode(input)?;
            require(slots.len() == buckets as usize * bucket_size, INVALID)?;
            sub_filters.push(SubFilter { buckets, bucket_size, slots });
        }
        Ok(Self { params, sub_filters, items, deletions })
    }

    fn defer_writes(&mut self, is_deferred: bool) {
        self.sub_filters.iter_mut().for_each(|sub| sub.slots.defer_writes(is_deferred));
    }

    fn unshare(&mut self) {
        self.sub_filters.iter_mut().for_each(|sub| sub.slots.unshare());
    }

    fn defragment(&mut self, defrag: &mut Defrag) {
        defrag.vec(&mut self.sub_filters);
        self.sub_filters.iter_mut().for_each(|sub| sub.slots.defragment(defrag));
    }
}

impl Filter for Cuckoo {
    fn header(&self) -> Vec<u8> {
        let Params { buckets, bucket_size, iterations_max, expansion } = self.params;
        let long = [self.items, buckets, self.deletions, self.sub_filters.len() as u64];
        let short = [bucket_size.into(), iterations_max, expansion];
        [long.map(u64::to_le_bytes).as_flattened(), short.map(u16::to_le_bytes).as_flattened()]
            .concat()
    }

    fn bytes_for_header(header: &[u8]) -> Option<u64> {
        let (filter, count) = Self::parse_header(header)?;
        filter.params.total_bytes(count)
    }

    fn from_header(header: &[u8]) -> Option<Self> {
        let (filter, count) = Self::parse_header(header)?;
        Some(Self { sub_filters: Self::zeroed(filter.params, count)?.sub_filters, ..filter })
    }

    fn chunk_after(&self, iterator: u64, len_max: usize) -> Option<(u64, Vec<u8>)> {
        scan::chunk_after(self.sub_filters.iter().map(|sub| &sub.slots), iterator, len_max)
    }

    fn load_chunk(&mut self, iterator: u64, chunk: &[u8]) -> Result<(), ChunkError> {
        scan::load_chunk(self.sub_filters.iter_mut().map(|sub| &mut sub.slots), iterator, chunk)
    }
}
