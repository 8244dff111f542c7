//! The most frequent items of a stream, by the HeavyKeeper algorithm (Gong et al., 2018).
//!
//! An item has one bucket in each row of a table. A bucket holds a fingerprint and a count. Another
//! item decrements that count with probability `decay^count`, and takes the bucket at zero. A
//! min-heap holds the `k` items with the highest counts.
//!
//! The state of the random number generator is part of the value, so replicas make the same
//! decisions. It is serialized in the padding of the first heap entry, which Redis ignores.

use std::cmp::Reverse;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use murmur2::{murmur2, murmur64a};
use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::keyspace::value::{
    CorruptValue, Defrag, ItemReader, TypeDescriptor, allocation_bytes,
};

use crate::count_min::Dimensions;
use crate::paged::{Page, PagedBytes};
use crate::value::{narrow, require};
use crate::{Part, Sketch, Stored};

pub static TYPE: TypeDescriptor =
    TypeDescriptor::extension("TopK-TYPE", TopK::VERSION, NotifyClass::NONE, Stored::<TopK>::load);

/// The maximum `k` of a new sketch. Adding an item searches the heap linearly.
const K_MAX: u32 = 1_000_000;

const FINGERPRINT_SEED: u32 = 1919;
const BUCKET_BYTES: u64 = 8;

/// A serialized heap entry has six 32-bit fields: fingerprint, length of the item, two unused ones,
/// count and padding.
const ENTRY_BYTES: usize = 24;
const ENTRIES_PER_PART: usize = 1024;

const CHUNK_ENTRIES: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Params {
    pub k: u32,
    pub dimensions: Dimensions,
    /// Greater than 0 and at most 1.
    pub decay: f64,
}

impl Params {
    /// Returns the size of an empty sketch in bytes, or `None` if it cannot be built.
    pub fn bytes(&self) -> Option<u64> {
        let heap_bytes = u64::from(self.k) * size_of::<Entry>() as u64;
        self.table_bytes().filter(|_| self.k <= K_MAX).map(|bytes| bytes + heap_bytes)
    }

    fn table_bytes(&self) -> Option<u64> {
        let is_valid = self.k > 0 && self.decay > 0.0 && self.decay <= 1.0;
        self.dimensions.bytes(BUCKET_BYTES).filter(|_| is_valid)
    }
}

#[derive(Debug, Clone, Default)]
struct Entry {
    fingerprint: u32,
    count: u32,
    /// `None` in an unused entry, whose count is 0.
    item: Option<Arc<[u8]>>,
}

impl Entry {
    fn heap_bytes(&self) -> usize {
        self.item.as_ref().map_or(0, |item| allocation_bytes(2 * size_of::<usize>() + item.len()))
    }

    fn bytes(&self) -> &[u8] {
        self.item.as_deref().unwrap_or_default()
    }
}

/// The entries, in chunks that clones share until they are written to.
#[derive(Debug, Clone)]
struct Heap {
    chunks: Box<[triomphe::Arc<Box<[Entry]>>]>,
    len: usize,
}

impl Heap {
    fn new(entries: &[Entry]) -> Self {
        let chunks = entries.chunks(CHUNK_ENTRIES).map(|chunk| triomphe::Arc::new(chunk.into()));
        Self { chunks: chunks.collect(), len: entries.len() }
    }

    fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    fn swap(&mut self, first: usize, second: usize) {
        let entry = std::mem::take(&mut self[first]);
        self[first] = std::mem::replace(&mut self[second], entry);
    }
}

impl Index<usize> for Heap {
    type Output = Entry;

    fn index(&self, index: usize) -> &Entry {
        &self.chunks[index / CHUNK_ENTRIES][index % CHUNK_ENTRIES]
    }
}

impl IndexMut<usize> for Heap {
    fn index_mut(&mut self, index: usize) -> &mut Entry {
        &mut triomphe::Arc::make_mut(&mut self.chunks[index / CHUNK_ENTRIES])[index % CHUNK_ENTRIES]
    }
}

#[derive(Debug, Clone)]
pub struct TopK {
    params: Params,
    /// A fingerprint and a count per bucket.
    table: PagedBytes,
    /// Exactly `k` entries.
    heap: Heap,
    /// The total length of the items in the heap.
    item_bytes: usize,
    /// The number of random numbers drawn so far, modulo 2³².
    draws: u32,
}

impl TopK {
    /// Returns `None` if [`Params::bytes`] does.
    pub fn new(params: Params) -> Option<Self> {
        params.bytes()?;
        let table = PagedBytes::zeroed(params.table_bytes()? as usize);
        let heap = Heap::new(&vec![Entry::default(); params.k as usize]);
        Some(Self { params, table, heap, item_bytes: 0, draws: 0 })
    }

    pub fn params(&self) -> Params {
        self.params
    }

    /// Returns `true` if the item is among the top `k`.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.position(item, murmur2(item, FINGERPRINT_SEED)).is_some()
    }

    /// Returns the estimated count of any item.
    pub fn count(&self, item: &[u8]) -> u32 {
        let fingerprint = murmur2(item, FINGERPRINT_SEED);
        let buckets = self.params.dimensions.cells(item).map(|cell| self.bucket(cell));
        buckets.filter(|(owner, _)| *owner == fingerprint).map(|it| it.1).max().unwrap_or(0)
    }

    /// Returns the top items with their counts, the most frequent first.
    pub fn list(&self) -> Vec<(&[u8], u32)> {
        let used = self.heap.iter().filter(|entry| entry.count > 0);
        let mut list: Vec<_> = used.map(|entry| (entry.bytes(), entry.count)).collect();
        list.sort_by_key(|(_, count)| Reverse(*count));
        list
    }

    /// Counts `increment` occurrences of an item. Returns the item that it expels from the top `k`.
    pub fn add(&mut self, item: &[u8], increment: u32) -> Option<Arc<[u8]>> {
        let fingerprint = murmur2(item, FINGERPRINT_SEED);
        let mut count = 0;
        for cell in self.params.dimensions.cells(item) {
            count = count.max(self.add_to_bucket(cell, fingerprint, increment));
        }
        // A fingerprint and a count of 0 mark an unused entry in the RDB format.
        if count < self.heap[0].count || (fingerprint, count) == (0, 0) {
            return None;
        }
        let position = self.position(item, fingerprint);
        let heap = &mut self.heap;
        if let Some(position) = position {
            // The estimate decreases if the buckets of the item have decayed.
            heap[position].count = count;
            sift_down(heap, position);
            sift_up(heap, position);
            return None;
        }
        let entry = Entry { fingerprint, count, item: Some(item.into()) };
        let expelled = std::mem::replace(&mut heap[0], entry);
        self.item_bytes = self.item_bytes + heap[0].heap_bytes() - expelled.heap_bytes();
        sift_down(heap, 0);
        expelled.item
    }

    fn position(&self, item: &[u8], fingerprint: u32) -> Option<usize> {
        let is_item =
            |it: &Entry| it.fingerprint == fingerprint && it.item.as_deref() == Some(item);
        let mut chunks = self.heap.chunks.iter().enumerate().rev();
        chunks.find_map(|(at, chunk)| Some(at * CHUNK_ENTRIES + chunk.iter().rposition(is_item)?))
    }

    fn bucket(&self, cell: usize) -> (u32, u32) {
        (self.table.u32_at(cell * 2), self.table.u32_at(cell * 2 + 1))
    }

    /// Returns the count of the item in this bucket, which is 0 if another item keeps the bucket.
    fn add_to_bucket(&mut self, cell: usize, fingerprint: u32, increment: u32) -> u32 {
        let (owner, count) = self.bucket(cell);
        let (owner, count) = if count == 0 || owner == fingerprint {
            (fingerprint, count.saturating_add(increment))
        } else {
            match self.decay(count, increment) {
                (0, unused) => (fingerprint, unused + 1),
                (count, _) => (owner, count),
            }
        };
        self.table.set_u32(cell * 2, owner);
        self.table.set_u32(cell * 2 + 1, count);
        if owner == fingerprint { count } else { 0 }
    }

    /// Attempts to decrement `count` up to `attempts` times, until it is 0. Returns the count and
    /// the number of unused attempts.
    fn decay(&mut self, mut count: u32, mut attempts: u32) -> (u32, u32) {
        while count > 0 && attempts > 0 {
            let probability = libm::pow(self.params.decay, count.into());
            // If many decrements are expected, a batch takes its mean number of attempts. This
            // bounds the number of iterations for a large increment.
            let batch = (f64::from(count).min(f64::from(attempts) * probability) / 64.0) as u32;
            let needed = if batch > 1 {
                (f64::from(batch) / probability).round()
            } else if attempts == 1 {
                if self.random() < probability { 1.0 } else { f64::INFINITY }
            } else {
                // The number of attempts until the next success has a geometric distribution.
                (libm::log(self.random()) / libm::log1p(-probability)).ceil().max(1.0)
            };
            if needed > f64::from(attempts) {
                return (count, 0);
            }
            (count, attempts) = (count - batch.max(1), attempts - needed as u32);
        }
        (count, attempts)
    }

    /// Returns a number between 0 and 1, exclusive.
    fn random(&mut self) -> f64 {
        self.draws = self.draws.wrapping_add(1);
        let bits = murmur64a(&u64::from(self.draws).to_le_bytes(), 0) >> 12;
        (bits as f64 + 0.5) / (1_u64 << 52) as f64
    }
}

/// Ties are resolved as in Redis, because they decide which item is expelled next: the entry passes
/// a child with an equal count only in its first move.
fn sift_down(heap: &mut Heap, start: usize) {
    let mut parent = start;
    let children = |parent: usize, len: usize| (parent * 2 + 1..len).take(2);
    while let Some(child) = children(parent, heap.len).min_by_key(|&child| heap[child].count) {
        let (count, child_count) = (heap[parent].count, heap[child].count);
        if child_count > count || (child_count == count && parent != start) {
            break;
        }
        heap.swap(parent, child);
        parent = child;
    }
}

fn sift_up(heap: &mut Heap, mut child: usize) {
    while child > 0 && heap[child].count < heap[(child - 1) / 2].count {
        heap.swap(child, (child - 1) / 2);
        child = (child - 1) / 2;
    }
}

impl Sketch for TopK {
    const VERSION: u16 = 0;

    fn descriptor() -> &'static TypeDescriptor {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        let chunk_headers = self.heap.chunks.len() * 4 * size_of::<usize>();
        self.table.heap_bytes()
            + allocation_bytes(self.heap.len * size_of::<Entry>())
            + chunk_headers
            + self.item_bytes
    }

    fn into_parts(self) -> impl Iterator<Item = Part> + Send + Sync {
        let Self { params: Params { k, dimensions, decay }, table, heap, draws, .. } = self;
        let header = [k.into(), dimensions.width, dimensions.depth].map(Part::Unsigned);
        let (len, entries) = (heap.len, heap.clone());
        let entries = (0..len).step_by(ENTRIES_PER_PART).map(move |start| {
            let bytes = (start..len.min(start + ENTRIES_PER_PART)).flat_map(|index| {
                let (entry, padding) = (&entries[index], if index == 0 { draws } else { 0 });
                [entry.fingerprint, entry.bytes().len() as u32, 0, 0, entry.count, padding]
            });
            Part::BytesChunk(Page::new(bytes.flat_map(u32::to_le_bytes).collect()))
        });
        let items = (0..len).map(move |at| Part::Bytes([heap[at].bytes(), &[0]].concat().into()));
        (header.into_iter().chain([Part::Double(decay)]).chain(table.into_parts()))
            .chain([Part::BytesHeader((len * ENTRY_BYTES) as u64)])
            .chain(entries)
            .chain(items)
    }

    fn decode(input: &mut dyn ItemReader) -> Result<Self, CorruptValue> {
        const INVALID: &str = "a Top-K sketch has invalid dimensions";
        let k = narrow(input)?;
        let dimensions = Dimensions { width: input.unsigned()?, depth: input.unsigned()? };
        let params = Params { k, dimensions, decay: input.double()? };
        let table = PagedBytes::decode(input)?;
        require(params.table_bytes() == Some(table.len() as u64), INVALID)?;
        let entries = input.bytes()?.into_owned();
        require(entries.len() == k as usize * ENTRY_BYTES, INVALID)?;
        let (fields, _) = entries.as_chunks::<4>();
        let mut heap = Vec::with_capacity(input.capacity_for(k.into()));
        for entry in fields.as_chunks::<6>().0 {
            let [fingerprint, _, _, _, count, _] = entry.map(u32::from_le_bytes);
            let text = input.bytes()?;
            let item = text.strip_suffix(&[0]);
            let item = item.ok_or(CorruptValue("an item of a Top-K sketch is not terminated"))?;
            heap.push(match (fingerprint, count) {
                (0, 0) => Entry::default(),
                _ => Entry { fingerprint, count, item: Some(item.into()) },
            });
        }
        let item_bytes = heap.iter().map(Entry::heap_bytes).sum();
        let draws = u32::from_le_bytes(fields[5]);
        Ok(Self { params, table, heap: Heap::new(&heap), item_bytes, draws })
    }

    fn defer_writes(&mut self, is_deferred: bool) {
        self.table.defer_writes(is_deferred);
    }

    fn unshare(&mut self) {
        self.table.unshare();
        for index in 0..self.heap.len {
            let entry = &mut self.heap[index];
            entry.item = entry.item.as_deref().map(Arc::from);
        }
    }

    fn defragment(&mut self, defrag: &mut Defrag) {
        self.table.defragment(defrag);
        defrag.slice(&mut self.heap.chunks);
        for chunk in self.heap.chunks.iter_mut().filter_map(triomphe::Arc::get_mut) {
            defrag.slice(chunk);
        }
    }
}
