//! Grows and shrinks a table, one segment at a time.
//!
//! Each step builds new segments, links them into the directory, and frees the old ones. It moves
//! at most about 550 entries, which takes tens of microseconds. The exception is entries whose
//! hashes agree in the top 31 bits. They cannot be separated, and share one segment regardless of
//! their number.
//!
//! A step splits as many times as needed to separate the entries. If that would make the directory
//! too large for the number of entries, a nested directory is used until the table has grown
//! enough.

#![expect(
    unsafe_code,
    reason = "frees segments whose entries were copied; see the table's invariants"
)]

use std::ptr::NonNull;

use super::bucket::{SLOTS, tag_of};
use super::directory::{Directory, SegmentInfo};
use super::segment::{DEPTH_MAX, SPARES_MAX, Segment, Shape, depth_of};
use super::{Pointer, SegmentRef, Table};

/// Maximum number of entries in a merged segment: 32 buckets at 75% load.
const MERGED_ENTRIES_MAX: usize = 216;
/// The top-level directory has at most one word per this many entries. With evenly spread hashes,
/// about 150 entries share a word.
const ENTRIES_PER_WORD: usize = 32;
/// Nested directories have 32 words, which is enough for an insertion order that ends up evenly
/// spread.
const NESTED_DEPTH: u32 = 5;
pub(super) const NESTED_BYTES: usize = Directory::bytes(NESTED_DEPTH);

#[derive(Clone, Copy)]
pub(super) struct HashedEntry {
    pub(super) hash: u64,
    pub(super) raw: NonNull<u8>,
}

/// Maximum number of entries per segment that `reserve` plans for. Such a segment can grow once
/// more before it splits.
const EXPECTED_ENTRIES_MAX: usize = 320;

impl<P: Pointer> Table<P> {
    /// Reserves capacity for `entries` entries. Does nothing if the table has already allocated
    /// segments. This avoids incremental growth, which is slowest when entries arrive in hash
    /// order.
    pub fn reserve(&mut self, entries: usize) {
        if entries == 0 || self.root != 0 {
            return;
        }
        let depth = entries.div_ceil(EXPECTED_ENTRIES_MAX).next_power_of_two().ilog2();
        let shape = Shape::for_entries(entries >> depth);
        let word = if depth == 0 {
            Segment::allocate(shape, 0).word()
        } else {
            let directory = Directory::allocate(0, depth);
            for index in 0..1 << depth {
                directory.set(index, Segment::allocate(shape, depth).word());
                directory.set_info(index, SegmentInfo::new(0, SegmentInfo::NO_EXPIRY));
            }
            self.deepest_count = 1 << depth;
            directory.word()
        };
        self.root = word;
    }

    /// Grows or splits a segment that cannot fit `entry`, and inserts the entry.
    #[cold]
    pub(super) fn grow(&mut self, location: SegmentRef, entry: HashedEntry) {
        let shape = location.segment.shape().grown();
        self.rebuild(entry.hash, &[location], location.segment.local_depth(), shape, Some(entry));
        while self.nested_count > 0 && self.can_double_directory() {
            self.double_directory();
        }
    }

    /// Rebuilds the segment of `depth` that covers `hash` from the entries of `locations` and the
    /// optional `entry`.
    fn rebuild(
        &mut self,
        hash: u64,
        locations: &[SegmentRef],
        depth: u32,
        shape: Option<Shape>,
        entry: Option<HashedEntry>,
    ) {
        let (mut entries, mut min_expiry_ms) = (Vec::from_iter(entry), SegmentInfo::NO_EXPIRY);
        for &location in locations {
            Self::collect_hashed_entries(location.segment, &mut entries);
            min_expiry_ms = min_expiry_ms.min(self.segment_info(location).min_expiry_ms());
        }
        self.distribute(&mut entries, first_hash_of(hash, depth), depth, shape, min_expiry_ms);
        for location in locations {
            // SAFETY: its entries were copied, and the directory no longer points to it.
            unsafe { location.segment.free() };
        }
    }

    /// Builds segments for the entries whose hashes share the top `depth` bits of `start`. Builds
    /// one segment of `shape` if they fit, otherwise two or more. The entries are copied, so the
    /// caller must free the old segments.
    fn distribute(
        &mut self,
        entries: &mut [HashedEntry],
        start: u64,
        depth: u32,
        shape: Option<Shape>,
        min_expiry_ms: u64,
    ) {
        let mut shape =
            shape.or_else(|| (!can_split(entries)).then(|| Shape::for_entries(entries.len())));
        while let Some(candidate) = shape {
            if let Some(segment) = Self::try_build_segment(entries, depth, candidate) {
                return self.link(
                    start,
                    segment.word(),
                    SegmentInfo::new(entries.len(), min_expiry_ms),
                );
            }
            shape = Some(candidate.with_more_spares())
                .filter(|shape| shape.spares() <= SPARES_MAX || !can_split(entries));
        }
        self.ensure_depth(start, depth + 1);
        let bit = 1 << (63 - depth);
        entries.sort_unstable_by_key(|entry| entry.hash & bit);
        let (low, high) = entries.split_at_mut(entries.partition_point(|e| e.hash & bit == 0));
        for (half, start) in [(low, start), (high, start | bit)] {
            self.distribute(
                half,
                start,
                depth + 1,
                Some(Shape::for_entries(half.len())),
                min_expiry_ms,
            );
        }
    }

    /// Builds a segment of this shape. Returns `None` if too many entries map to the same home
    /// buckets.
    fn try_build_segment(entries: &[HashedEntry], depth: u32, shape: Shape) -> Option<Segment> {
        let segment = Segment::allocate(shape, depth);
        let fits = entries.iter().all(|&HashedEntry { hash, raw }| {
            // SAFETY: the segment was just allocated and is not shared.
            unsafe { segment.try_insert(hash, tag_of(hash), raw) }
        });
        if !fits {
            // SAFETY: the segment is live and not linked. Its entries still belong to the old
            // segments.
            unsafe { segment.free() };
        }
        fits.then_some(segment)
    }

    /// Points the directory words for the hash range that begins at `start` to the segment `word`.
    fn link(&mut self, start: u64, word: u64, info: SegmentInfo) {
        let depth = depth_of(word);
        let Some(mut directory) = Directory::from_word(self.root) else {
            return self.root = word;
        };
        let mut first = directory.index_of(start);
        while let Some(nested) = Directory::from_word(directory.get(first))
            && nested.base() < depth
        {
            directory = nested;
            first = nested.index_of(start);
        }
        for index in first..first + directory.span(depth) {
            if let Some(nested) = Directory::from_word(directory.get(index))
                && (index + 1) % directory.span(nested.base()) == 0
            {
                self.free_nested(nested);
            }
            self.set_word(directory, index, word);
        }
        directory.set_info(first, info);
    }

    fn set_word(&mut self, directory: Directory, index: usize, word: u64) {
        if directory.base() == 0 {
            self.deepest_count -= u32::from(depth_of(directory.get(index)) == directory.depth());
            self.deepest_count += u32::from(depth_of(word) == directory.depth());
        }
        directory.set(index, word);
    }

    /// Frees a nested directory and the directories nested in it, but not their segments.
    fn free_nested(&mut self, nested: Directory) {
        nested.words().filter_map(Directory::from_word).for_each(|inner| self.free_nested(inner));
        self.nested_count -= 1;
        // SAFETY: callers overwrite the words that point to it.
        unsafe { nested.free() };
    }

    /// Deepens the directory if necessary, so that a segment of `depth` can replace the shallower
    /// one at `start`.
    fn ensure_depth(&mut self, start: u64, depth: u32) {
        let Some(SegmentRef { parent, .. }) = self.locate(start) else { return };
        match parent {
            None => {
                let directory = Directory::allocate(0, 1);
                let segment = self.root;
                (0..2).for_each(|index| directory.set(index, segment));
                self.root = directory.word();
            }
            Some((directory, _)) if depth <= directory.end_depth() => {}
            Some((directory, _)) if directory.base() == 0 && self.can_double_directory() => {
                self.double_directory();
            }
            Some((directory, _)) => {
                let index = directory.index_of(start);
                let nested = Directory::allocate(directory.end_depth(), NESTED_DEPTH);
                (0..1 << NESTED_DEPTH).for_each(|i| nested.set(i, directory.get(index)));
                self.set_word(directory, index, nested.word());
                self.nested_count += 1;
            }
        }
    }

    fn can_double_directory(&self) -> bool {
        let directory = Directory::from_word(self.root);
        directory.is_some_and(|directory| ENTRIES_PER_WORD << (directory.depth() + 1) <= self.len)
    }

    /// Increases the depth of the top-level directory by one bit. Nested directories that it now
    /// fully resolves are flattened into it.
    fn double_directory(&mut self) {
        let Some(old) = Directory::from_word(self.root) else { return };
        let depth = old.depth() + 1;
        let directory = Directory::allocate(0, depth);
        self.deepest_count = 0;
        let mut flattening = None;
        for index in 0..1 << depth {
            let (mut word, mut info) = (old.get(index / 2), old.info(index / 2));
            if let Some(nested) = Directory::from_word(word) {
                let span = directory.span(nested.base());
                if index % span == 0 {
                    flattening = Some(nested).filter(|nested| nested.max_depth() <= depth);
                }
                if flattening.is_some() {
                    let inner = nested.index_of((index as u64) << (64 - depth));
                    (word, info) = (nested.get(inner), nested.info(inner));
                    if (index + 1) % span == 0 {
                        self.nested_count -= 1;
                        // SAFETY: all of its words were copied, and no later index leads to it.
                        unsafe { nested.free() };
                    }
                }
            }
            self.deepest_count += u32::from(depth_of(word) == depth);
            directory.set(index, word);
            directory.set_info(index, info);
        }
        self.root = directory.word();
        // SAFETY: its words were copied, and the root no longer points to it.
        unsafe { old.free() };
    }

    /// Shrinks the segment of `hash` if it is less than a quarter full.
    #[inline]
    pub(super) fn shrink(&mut self, hash: u64) {
        let Some(location) = self.locate(hash) else { return };
        if self.segment_info(location).count() * 4 < location.segment.shape().buckets() * SLOTS {
            self.shrink_sparse(hash, location);
        }
    }

    /// Merges buddy segments that have few entries in total, and resizes the result to fit them.
    #[cold]
    fn shrink_sparse(&mut self, hash: u64, location: SegmentRef) {
        if self.len == 0 {
            return self.free_segments();
        }
        let (mut locations, mut depth) = (vec![location], location.segment.local_depth());
        let mut count = self.segment_info(location).count();
        while depth > 0
            && let Some(buddy) = self.locate(hash ^ 1 << (64 - depth))
            && buddy.segment.local_depth() == depth
            && count + self.segment_info(buddy).count() <= MERGED_ENTRIES_MAX
        {
            count += self.segment_info(buddy).count();
            locations.push(buddy);
            depth -= 1;
        }
        let shape = Shape::for_entries(count);
        if locations.len() > 1 || shape.buckets() < location.segment.shape().buckets() {
            self.rebuild(hash, &locations, depth, Some(shape), None);
            self.halve_directory();
        }
    }

    fn halve_directory(&mut self) {
        while self.deepest_count == 0
            && let Some(old) = Directory::from_word(self.root)
        {
            let word = match old.depth() - 1 {
                0 => old.get(0),
                depth => {
                    let directory = Directory::allocate(0, depth);
                    for index in 0..1 << depth {
                        let word = old.get(2 * index);
                        self.deepest_count += u32::from(depth_of(word) == depth);
                        directory.set(index, word);
                        directory.set_info(index, old.info(2 * index));
                    }
                    directory.word()
                }
            };
            self.root = word;
            // SAFETY: its words were copied, and the root no longer points to it.
            unsafe { old.free() };
        }
    }

    /// Frees all segments and resets the table. The entries must already be removed.
    pub(super) fn free_segments(&mut self) {
        let root = std::mem::take(&mut self.root);
        if root != 0 {
            self.free_all(root);
        }
        self.len = 0;
        self.deepest_count = 0;
        self.nested_count = 0;
        self.min_expiry_ms = SegmentInfo::NO_EXPIRY;
    }

    fn free_all(&mut self, word: u64) {
        let Some(directory) = Directory::from_word(word) else {
            // SAFETY: the segment is live, and only `word`, which is no longer used, pointed to it.
            return unsafe { Segment::from_word(word).free() };
        };
        directory.words().for_each(|word| self.free_all(word));
        // SAFETY: as above.
        unsafe { directory.free() };
    }

    /// Appends the entries of a segment with their hashes. Prefetches the entries two buckets
    /// ahead, so that the cache misses of hashing their keys overlap.
    fn collect_hashed_entries(segment: Segment, entries: &mut Vec<HashedEntry>) {
        const PREFETCH_DISTANCE: usize = 2;
        let buckets = segment.shape().buckets();
        entries.reserve(buckets * SLOTS);
        for index in 0..buckets + PREFETCH_DISTANCE {
            if index < buckets {
                // SAFETY: the index is in bounds of a live segment, and callers borrow the table.
                let bucket = unsafe { segment.bucket(index) };
                bucket.occupied().for_each(|slot| P::prefetch(bucket.pointer(slot)));
            }
            if let Some(index) = index.checked_sub(PREFETCH_DISTANCE) {
                // SAFETY: as above.
                let bucket = unsafe { segment.bucket(index) };
                entries.extend(bucket.occupied().map(|slot| {
                    let raw = bucket.pointer(slot);
                    // SAFETY: the pointer comes from an occupied slot.
                    HashedEntry { hash: unsafe { Self::hash_of(raw) }, raw }
                }));
            }
        }
    }
}

/// Returns the smallest hash that shares its top `depth` bits with `hash`.
fn first_hash_of(hash: u64, depth: u32) -> u64 {
    hash & !(u64::MAX >> depth)
}

/// Returns `true` if splitting can separate the entries within the maximum depth.
fn can_split(entries: &[HashedEntry]) -> bool {
    let differing_bits = entries.iter().fold(0, |bits, entry| bits | entry.hash ^ entries[0].hash);
    differing_bits.leading_zeros() < DEPTH_MAX
}
