//! The samples of a series: sealed chunks, followed by the open chunk and the newest sample.
//!
//! Appending is O(1), plus the compression of a full chunk. Any other write rewrites one or two
//! chunks. Knows nothing of retention or duplicate policies.
//!
//! # Invariants
//! - Timestamps strictly increase.
//! - `newest` is `None` only if `open` is empty.
//!
//! A method that takes no loader decodes only chunks that its caller has loaded from tiered
//! storage. For a range, those are the chunks that extend across its ends, unless it visits every
//! sample. See `tiering.rs`.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

use tsubame_storage::keyspace::value::Defrag;
use tsubame_storage::keyspace::value::allocation_bytes;

use crate::aggregate::Summary;
use crate::chunk::{Chunk, ChunkInfo};
use crate::{Sample, gorilla};

/// Updates in order enter a chunk within 1/N of its ends. Others do not compress its neighbors.
const EDGE_DIVISOR: usize = 16;

/// The size of a chunk that an update leaves uncompressed.
const PLAIN_SAMPLES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Samples {
    pub(crate) sealed: VecDeque<Chunk>,
    open: gorilla::Encoder,
    /// The last sample of the open chunk. It is not encoded, so replacing it is cheap.
    newest: Option<Sample>,
    undo: Option<Box<Undo>>,
}

/// What a rollback restores.
#[derive(Debug)]
struct Undo {
    newest: Option<Sample>,
    open_header: gorilla::Header,
    /// The open chunk, if it was replaced and not only appended to.
    open: Option<gorilla::Encoder>,
    /// For each change of `sealed`, the positions of the new chunks and the chunks they replaced.
    splices: Vec<(Range<usize>, Vec<Chunk>)>,
}

/// The copy has no undo log.
impl Clone for Samples {
    fn clone(&self) -> Self {
        self.excerpt(&(0..=u64::MAX))
    }
}

impl Samples {
    pub(crate) fn last(&self) -> Option<Sample> {
        self.newest.or_else(|| self.sealed.back().map(|chunk| chunk.summary.last))
    }

    /// Copies the sealed chunks, which a clone shares.
    pub(crate) fn unshare(&mut self) {
        self.sealed.iter_mut().for_each(Chunk::unshare);
    }

    /// Returns the number of chunks. The open chunk, which may be empty, is the last one.
    pub(crate) fn chunk_count(&self) -> usize {
        self.sealed.len() + 1
    }

    /// Returns a chunk, unless `index` is that of the open chunk.
    pub(crate) fn sealed(&self, index: usize) -> Option<&Chunk> {
        self.sealed.get(index)
    }

    pub(crate) fn info(&self, index: usize) -> ChunkInfo {
        self.sealed(index).map(Chunk::info).unwrap_or_else(|| {
            let last_timestamp = self.newest.map_or(0, |sample| sample.timestamp);
            let gorilla::Header { count, first, .. } = self.open.header;
            ChunkInfo {
                first_timestamp: if count == 0 { last_timestamp } else { first.timestamp },
                last_timestamp,
                count: count + u64::from(self.newest.is_some()),
                bytes: self.open.bytes.capacity(),
            }
        })
    }

    /// Returns the chunks whose time span overlaps `range`.
    pub(crate) fn chunks_in(&self, range: &RangeInclusive<u64>) -> Range<usize> {
        let start = self.sealed.partition_point(|chunk| chunk.last_timestamp() < *range.start());
        let end = self.sealed.partition_point(|chunk| chunk.first_timestamp() <= *range.end());
        let open = self.info(self.sealed.len());
        let has_open = open.count > 0
            && open.first_timestamp <= *range.end()
            && open.last_timestamp >= *range.start();
        if range.is_empty() { start..start } else { start..end + usize::from(has_open) }
    }

    /// Decodes a chunk into `buffer`, and returns its samples within `range`.
    pub(crate) fn decode<'b>(
        &self,
        index: usize,
        range: &RangeInclusive<u64>,
        buffer: &'b mut Vec<Sample>,
    ) -> &'b mut [Sample] {
        buffer.clear();
        if let Some(chunk) = self.sealed(index) {
            chunk.decode_into(buffer);
        } else {
            let gorilla::Header { first, count, .. } = self.open.header;
            gorilla::decode_into(first, count, &self.open.bytes, buffer);
            buffer.extend(self.newest);
        }
        within(buffer, range)
    }

    pub(crate) fn to_vec(&self, index: usize) -> Vec<Sample> {
        let mut samples = Vec::new();
        self.decode(index, &(0..=u64::MAX), &mut samples);
        samples
    }

    /// Passes the samples within `range` to `visit`, one chunk at a time.
    pub(crate) fn for_each(&self, range: RangeInclusive<u64>, mut visit: impl FnMut(&[Sample])) {
        let mut buffer = Vec::new();
        self.chunks_in(&range).for_each(|index| visit(self.decode(index, &range, &mut buffer)));
    }

    /// Returns the first sample at or after `from`.
    pub(crate) fn first_from(&self, from: u64) -> Option<Sample> {
        let range = from..=u64::MAX;
        let index = self.chunks_in(&range).next()?;
        match self.sealed(index) {
            Some(chunk) if chunk.first_timestamp() >= from => Some(chunk.summary.first),
            _ => self.decode(index, &range, &mut Vec::new()).first().copied(),
        }
    }

    /// Returns the last sample in `from..end`.
    pub(crate) fn last_before(&self, from: u64, end: u64) -> Option<Sample> {
        let range = from..=end.checked_sub(1)?;
        let index = self.chunks_in(&range).next_back()?;
        match self.sealed(index) {
            Some(chunk) if chunk.last_timestamp() < end => Some(chunk.summary.last),
            _ => self.decode(index, &range, &mut Vec::new()).last().copied(),
        }
    }

    /// Like [`Samples::first_from`], but skips NaN samples. Decodes no further sealed chunk.
    pub(crate) fn first_number_from(&self, from: u64) -> Option<Sample> {
        let range = from..=u64::MAX;
        self.chunks_in(&range).find_map(|index| match self.sealed(index) {
            Some(chunk) if chunk.first_timestamp() >= from => chunk.numbers().map(|it| it.first),
            _ => {
                self.decode(index, &range, &mut Vec::new()).iter().copied().find(Sample::is_number)
            }
        })
    }

    /// Like [`Samples::last_before`], but skips NaN samples. Decodes no further sealed chunk.
    pub(crate) fn last_number_before(&self, from: u64, end: u64) -> Option<Sample> {
        let range = from..=end.checked_sub(1)?;
        let last = self.chunks_in(&range).rev().find_map(|index| match self.sealed(index) {
            Some(chunk) if chunk.last_timestamp() < end => chunk.numbers().map(|it| it.last),
            _ => {
                self.decode(index, &range, &mut Vec::new()).iter().copied().rfind(Sample::is_number)
            }
        });
        last.filter(|sample| sample.timestamp >= from)
    }

    /// Returns `true` if all samples of a chunk are within `range`.
    fn is_within(&self, index: usize, range: &RangeInclusive<u64>) -> bool {
        let ChunkInfo { first_timestamp, last_timestamp, .. } = self.info(index);
        range.contains(&first_timestamp) && range.contains(&last_timestamp)
    }

    /// Counts the samples within `range`. Decodes at most two chunks.
    pub(crate) fn count(&self, range: RangeInclusive<u64>) -> u64 {
        let count = |index| match self.is_within(index, &range) {
            true => self.info(index).count,
            false => self.decode(index, &range, &mut Vec::new()).len() as u64,
        };
        self.chunks_in(&range).map(count).sum()
    }

    /// Like [`Samples::count`], but skips NaN samples.
    pub(crate) fn count_numbers(&self, range: RangeInclusive<u64>) -> u64 {
        let count = |index| match self.sealed(index) {
            Some(chunk) if self.is_within(index, &range) => {
                chunk.numbers().map_or(0, |it| it.count)
            }
            _ => Summary::of_numbers(self.decode(index, &range, &mut Vec::new())).count,
        };
        self.chunks_in(&range).map(count).sum()
    }

    /// Copies the chunks that overlap `range`, and on each side the nearest one with a number.
    pub(crate) fn excerpt(&self, range: &RangeInclusive<u64>) -> Self {
        let Range { start, end } = self.chunks_in(range);
        let (end, has_number) = (end.min(self.sealed.len()), |it: &&Chunk| it.numbers().is_some());
        let before = self.sealed.range(..start).rfind(has_number);
        let after = self.sealed.range(end..).find(has_number);
        let sealed = before.into_iter().chain(self.sealed.range(start..end)).chain(after);
        let mut excerpt = Self { sealed: sealed.cloned().collect(), ..Self::default() };
        if after.is_none() {
            (excerpt.open, excerpt.newest) = (self.open.clone(), self.newest);
        }
        excerpt
    }

    /// Appends a sample that is later than all others. A chunk holds `capacity` samples.
    pub(crate) fn push(&mut self, sample: Sample, capacity: usize) {
        debug_assert!(self.last().is_none_or(|last| last.timestamp < sample.timestamp));
        let index = self.sealed.len();
        if self.open.header.count as usize + 1 >= capacity {
            self.splice(index..index, vec![Chunk::compact(&self.to_vec(index))]);
            self.set_open(&[]);
            self.compact(index.wrapping_sub(1));
        }
        if let Some(previous) = self.newest.replace(sample) {
            self.open.push(previous);
        }
    }

    /// Inserts or replaces the sample at `timestamp`, which must not be later than the last one.
    /// `value` receives the existing value, if any. If it fails, nothing changes. With
    /// `is_uncompressed`, a sealed chunk stays uncompressed afterwards.
    pub(crate) fn upsert<E>(
        &mut self,
        timestamp: u64,
        (capacity, is_uncompressed): (usize, bool),
        value: impl FnOnce(Option<f64>) -> Result<f64, E>,
    ) -> Result<(), E> {
        if let Some(newest) = self.newest.as_mut().filter(|it| it.timestamp == timestamp) {
            newest.value = value(Some(newest.value))?;
            return Ok(());
        }
        let index = self.sealed.partition_point(|chunk| chunk.last_timestamp() < timestamp);
        let mut samples = self.to_vec(index);
        let found = samples.binary_search_by_key(&timestamp, |sample| sample.timestamp);
        match found {
            Ok(at) => samples[at].value = value(Some(samples[at].value))?,
            Err(at) => samples.insert(at, Sample { timestamp, value: value(None)? }),
        }
        if is_uncompressed && index < self.sealed.len() {
            // An update costs time in proportion to its chunk, so this one is divided.
            let len =
                samples.len().div_ceil(samples.len().div_ceil(capacity.min(PLAIN_SAMPLES_MAX)));
            self.splice(index..index + 1, samples.chunks(len).map(Chunk::plain).collect());
            return Ok(());
        }
        let split = if samples.len() > capacity { samples.len() / 2 } else { 0 };
        self.rewrite(index, &samples[split..]);
        let (Ok(at) | Err(at), edge) = (found, samples.len().div_ceil(EDGE_DIVISOR));
        if split > 0 {
            self.splice(index..index, vec![Chunk::compact(&samples[..split])]);
        } else if found.is_err() || at < edge || at + edge >= samples.len() {
            // Late samples tend to arrive in order, so these chunks have received theirs.
            self.compact(index.wrapping_sub(1));
            self.compact(index + 1);
        }
        Ok(())
    }

    /// Removes the samples within `range`.
    pub(crate) fn remove(&mut self, range: RangeInclusive<u64>) {
        let mut chunks = self.chunks_in(&range);
        let (first, last) = (chunks.next(), chunks.next_back());
        let remove_from = |this: &mut Self, index| {
            let is_whole = this.is_within(index, &range);
            let mut samples = if is_whole { Vec::new() } else { this.to_vec(index) };
            samples.retain(|sample| !range.contains(&sample.timestamp));
            this.rewrite(index, &samples);
        };
        if let Some(last) = last {
            remove_from(self, last);
            self.splice(chunks, Vec::new());
        }
        first.into_iter().for_each(|first| remove_from(self, first));
    }

    /// Frees the chunks that end before `timestamp`.
    pub(crate) fn drop_chunks_before(&mut self, timestamp: u64) {
        let count = self.sealed.iter().take_while(|it| it.last_timestamp() < timestamp).count();
        if count > 0 {
            self.splice(0..count, Vec::new());
        }
    }

    fn rewrite(&mut self, index: usize, samples: &[Sample]) {
        if index == self.sealed.len() {
            return self.set_open(samples);
        }
        let chunk = (!samples.is_empty()).then(|| Chunk::provisional(samples));
        self.splice(index..index + 1, chunk.into_iter().collect());
    }

    /// Recompresses the chunk at `index`, if there is one and it is provisional.
    fn compact(&mut self, index: usize) {
        if self.sealed(index).is_some_and(Chunk::is_provisional) {
            self.splice(index..index + 1, vec![Chunk::compact(&self.to_vec(index))]);
        }
    }

    pub(crate) fn set_open(&mut self, samples: &[Sample]) {
        self.newest = samples.last().copied();
        let open = gorilla::Encoder::of(&samples[..samples.len().saturating_sub(1)]);
        let old = std::mem::replace(&mut self.open, open);
        if let Some(undo) = &mut self.undo {
            undo.open.get_or_insert(old);
        }
    }

    /// Replaces sealed chunks. Every change of their samples passes through here.
    fn splice(&mut self, range: Range<usize>, mut chunks: Vec<Chunk>) {
        let inserted = range.start..range.start + chunks.len();
        let removed = if range == inserted {
            // This moves no other chunk.
            self.sealed.range_mut(range).zip(&mut chunks).for_each(|(a, b)| std::mem::swap(a, b));
            chunks
        } else {
            let removed = self.sealed.drain(range).collect();
            if self.sealed.len() + chunks.len() > self.sealed.capacity() {
                self.sealed.reserve_exact(chunks.len() + self.sealed.len() / 4);
            }
            inserted.clone().zip(chunks).for_each(|(at, chunk)| self.sealed.insert(at, chunk));
            if self.sealed.len() * 4 < self.sealed.capacity() {
                self.sealed.shrink_to_fit();
            }
            removed
        };
        let Some(undo) = &mut self.undo else { return };
        // Repeated writes to one chunk need only its first version.
        let is_repeat = |(last, _): &(Range<usize>, Vec<Chunk>)| *last == inserted;
        if removed.len() != inserted.len() || !undo.splices.last().is_some_and(is_repeat) {
            undo.splices.push((inserted, removed));
        }
    }

    pub(crate) fn start_undo_log(&mut self) {
        let (newest, open_header) = (self.newest, self.open.header);
        self.undo = Some(Box::new(Undo { newest, open_header, open: None, splices: Vec::new() }));
    }

    pub(crate) fn commit(&mut self) {
        self.undo = None;
    }

    pub(crate) fn rollback(&mut self) {
        let Some(undo) = self.undo.take() else { return };
        undo.splices.into_iter().rev().for_each(|(range, chunks)| self.splice(range, chunks));
        if let Some(open) = undo.open {
            self.open = open;
        }
        self.open.truncate(undo.open_header);
        self.newest = undo.newest;
    }

    /// Returns the allocated bytes, estimated from `samples` chunks. 0 stands for all chunks.
    pub(crate) fn heap_bytes(&self, samples: usize) -> usize {
        self.estimate_sum(samples, Chunk::heap_bytes)
            + self.sealed.capacity() * size_of::<Chunk>()
            + allocation_bytes(self.open.bytes.capacity())
    }

    /// Estimates the sum of `size` over all sealed chunks, from `samples` of them.
    pub(crate) fn estimate_sum(&self, samples: usize, size: impl Fn(&Chunk) -> usize) -> usize {
        let len = self.sealed.len();
        let measured = if samples == 0 { len } else { samples.min(len) };
        let bytes: usize = (0..measured).map(|n| size(&self.sealed[n * len / measured])).sum();
        bytes * len / measured.max(1)
    }

    /// Continues at the chunk `next`. Returns `true` if all allocations have been visited.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag, next: &mut usize) -> bool {
        while let Some(chunk) = self.sealed.get_mut(*next) {
            if !defrag.has_budget() {
                return false;
            }
            chunk.defragment(defrag);
            *next += 1;
        }
        defrag.deque(&mut self.sealed);
        defrag.vec(&mut self.open.bytes);
        true
    }
}

/// Returns the part of `samples` that is within `range`.
pub(crate) fn within<'a>(
    samples: &'a mut [Sample],
    range: &RangeInclusive<u64>,
) -> &'a mut [Sample] {
    let end = samples.partition_point(|sample| sample.timestamp <= *range.end());
    let start = samples[..end].partition_point(|sample| sample.timestamp < *range.start());
    &mut samples[start..end]
}
