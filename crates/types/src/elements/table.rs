//! The elements of a large hash or set: a hash table, an index by expiry time and an undo log.
//!
//! A lookup is O(1). A change of an element with an expiry time, the removal of an expired element
//! and a random draw are O(log n), however many elements have expired.
//!
//! # Invariants
//! - `index` exists if and only if an element has an expiry time.
//! - `element_bytes` is the sum of the sizes of the elements.

use std::collections::HashSet;
use std::sync::Arc;

use rand::seq::index;
use rand::{Rng, RngCore};
use smallvec::SmallVec;
use tsubame_base::sys::allocation_bytes;
use tsubame_base::sys::defrag::{Cursor, Defrag};

use super::index::ExpiryIndex;
use super::{Element, SetOutcome, Ttl, is_live};
use crate::blob::{Member, estimate_allocations};
use crate::listpack::BYTES_MAX;
use crate::snapshot::{IncrementalSnapshot, SnapshotSink, TableSnapshot, is_large_collection};
use crate::table::{self, DefragCursor, Ref, Table, hash_bytes};
use crate::undo_log::{ChangeObserver, UndoLog};

/// While 1/N of the elements are live, a random draw is repeated until it finds one of those.
const DENSE_DIVISOR: usize = 8;

/// All methods that take a `hash` need that of the name ([`hash_bytes`]).
#[derive(Debug, Clone)]
pub struct ElementTable<E: Element> {
    table: Table<E>,
    index: Option<Box<ExpiryIndex>>,
    element_bytes: usize,
    undo_log: UndoLog<UndoRecord<E>, TableSnapshot>,
}

const _: () = assert!(size_of::<ElementTable<Member>>() <= 56);

/// The information needed to revert one change.
#[derive(Debug)]
enum UndoRecord<E> {
    /// An element with this name was added.
    Added(Member),
    /// The previous state of an element that was modified or removed.
    Previous(E),
}

impl<E: Element> ChangeObserver<UndoRecord<E>> for TableSnapshot {
    fn on_change(&mut self, record: &UndoRecord<E>) {
        match record {
            UndoRecord::Added(name) => _ = self.before_change(hash_bytes(name.bytes())),
            UndoRecord::Previous(element) if self.before_change(element.hash()) => {
                self.sink.write_part(element.snapshot_part());
            }
            UndoRecord::Previous(_) => {}
        }
    }
}

impl<E: Element> Default for ElementTable<E> {
    fn default() -> Self {
        Self { table: Table::new(), index: None, element_bytes: 0, undo_log: UndoLog::default() }
    }
}

impl<E: Element> ElementTable<E> {
    /// Returns the number of elements, including expired ones.
    #[inline]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Returns the number of elements with an expiry time, including expired ones.
    #[inline]
    pub fn volatile_len(&self) -> usize {
        self.index.as_ref().map_or(0, |index| index.len())
    }

    /// Returns the number of elements that have expired at `now_ms`.
    #[inline]
    pub fn expired_len(&self, now_ms: u64) -> usize {
        self.index.as_ref().map_or(0, |index| index.expired_len(now_ms))
    }

    /// Returns the earliest expiry time, but at most 2^48 - 1.
    #[inline]
    pub fn min_expiry_ms(&self) -> Option<u64> {
        self.index.as_ref()?.min_expiry_ms()
    }

    /// Returns the total size of the elements in bytes, without the table and the index.
    #[inline]
    pub fn element_bytes(&self) -> usize {
        self.element_bytes
    }

    /// Returns the memory of the boxed table in bytes, estimated from `samples` elements (0 for
    /// all).
    pub fn heap_bytes(&self, samples: usize) -> usize {
        allocation_bytes(size_of::<Self>())
            + self.table.estimated_bytes()
            + self.index.as_ref().map_or(0, |index| index.heap_bytes())
            + estimate_allocations(self.element_bytes, self.iter().map(|it| it.size()), samples)
    }

    /// Returns `true` if an [`ExpiryPack`](super::ExpiryPack) of at most `len_max` elements is the
    /// better form, provided that the elements are short.
    pub(crate) fn should_pack(&self, len_max: usize) -> bool {
        // In a listpack, an element takes less than 32 bytes more.
        let fits = self.len() <= len_max && self.element_bytes + 32 * self.len() < BYTES_MAX;
        fits && self.index.is_some() && !self.is_observed()
    }

    /// Prefetches the data that is `depth` pointers away from the box, on the path to `name`.
    /// Returns `true` if there is a further level.
    #[inline]
    pub fn prefetch(&self, depth: u32, name: Option<&[u8]>) -> bool {
        if depth == 0 {
            table::prefetch_all(self);
            return true;
        }
        self.table.prefetch_stage(depth - 1, name)
    }

    /// Returns the element with this name, even if it has expired.
    #[inline]
    pub fn find(&self, hash: u64, name: &[u8]) -> Option<Ref<'_, E>> {
        self.table.find(hash, name)
    }

    /// Returns all elements, including expired ones.
    #[inline]
    pub fn iter(&self) -> table::Iter<'_, E> {
        self.table.iter()
    }

    /// Examines about `count` elements, calls `visit` with the unexpired ones, and returns the next
    /// cursor. See [`Table::scan_page`].
    pub fn scan(
        &self,
        mut cursor: u64,
        count: usize,
        now_ms: u64,
        mut visit: impl FnMut(&E),
    ) -> u64 {
        let mut seen = 0;
        // Most buckets have elements. The bound limits the work in a nearly empty table.
        for _ in 0..count.saturating_mul(10) {
            cursor = self.table.scan_page(cursor, |element| {
                seen += 1;
                if self.is_live(element, now_ms) {
                    visit(element);
                }
            });
            if cursor == 0 || seen >= count {
                break;
            }
        }
        cursor
    }

    // --- random draws ---------------------------------------------------------------------------

    /// Returns a uniformly random unexpired element.
    pub fn random<R: RngCore + ?Sized>(&self, now_ms: u64, rng: &mut R) -> Option<Ref<'_, E>> {
        match self.sparse_index(now_ms) {
            None => self.draw_until_live(now_ms, rng),
            Some((_, expired)) if expired == self.len() => None,
            Some((index, expired)) => index.get(&self.table, rng.random_range(expired..self.len())),
        }
    }

    /// Returns a uniformly random sample of `count` distinct unexpired elements, or all of them if
    /// there are fewer.
    pub fn sample<R: RngCore + ?Sized>(
        &self,
        count: usize,
        now_ms: u64,
        rng: &mut R,
    ) -> impl Iterator<Item = Ref<'_, E>> + use<'_, E, R> {
        let live = self.len() - self.expired_len(now_ms);
        let count = count.min(live);
        let sample: Vec<_> = if let Some((index, expired)) = self.sparse_index(now_ms) {
            let ranks = index::sample(rng, live, count).into_iter();
            ranks.filter_map(|rank| index.get(&self.table, expired + rank)).collect()
        } else if count <= live / 3 {
            let mut chosen = HashSet::with_capacity(count);
            let draws = std::iter::from_fn(|| self.draw_until_live(now_ms, rng));
            draws.filter(|element| chosen.insert(element.raw())).take(count).collect()
        } else {
            let mut all = Vec::with_capacity(live);
            all.extend(self.iter().filter(|element| self.is_live(element, now_ms)));
            if count < all.len() {
                (0..count).for_each(|at| all.swap(at, rng.random_range(at..live)));
                all.truncate(count);
            }
            all
        };
        sample.into_iter()
    }

    /// Returns the number of elements that the next random draw may visit besides its result.
    #[inline]
    pub fn draw_cost(&self, now_ms: u64) -> usize {
        let must_list =
            |index: &ExpiryIndex| index.len() < self.len() && !index.has_listed_persistent();
        if self.sparse_index(now_ms).is_some_and(|it| must_list(it.0)) { self.len() } else { 0 }
    }

    /// Returns the index and the number of expired elements, if few others are left.
    #[inline]
    fn sparse_index(&self, now_ms: u64) -> Option<(&ExpiryIndex, usize)> {
        let index = self.index.as_deref()?;
        let expired = index.expired_len(now_ms);
        ((self.len() - expired) * DENSE_DIVISOR < self.len()).then_some((index, expired))
    }

    /// The table must be empty or have a live element.
    fn draw_until_live<R: RngCore + ?Sized>(&self, now_ms: u64, rng: &mut R) -> Option<Ref<'_, E>> {
        std::iter::from_fn(|| self.table.random(rng)).find(|element| self.is_live(element, now_ms))
    }

    /// Does not read the element if none has an expiry time.
    #[inline]
    fn is_live(&self, element: &E, now_ms: u64) -> bool {
        self.index.is_none() || is_live(element.expiry(), now_ms)
    }

    // --- changes --------------------------------------------------------------------------------

    /// Reserves capacity for `count` elements. Only affects a table that has not allocated yet.
    pub fn reserve(&mut self, count: usize) {
        self.table.reserve(count);
    }

    /// Adds an element whose name is new.
    #[inline]
    pub fn insert(&mut self, hash: u64, element: E) {
        self.undo_log.record(|| UndoRecord::Added(Member::new(element.key())));
        let expiry = element.expiry();
        self.element_bytes += element.size();
        self.table.insert_unique(hash, element);
        self.update_index(hash, None, Some(expiry));
    }

    /// Sets the value of an element and applies `ttl`. Creates the element if it does not exist.
    pub fn set(&mut self, name: &[u8], value: &[u8], ttl: Ttl, now_ms: u64) -> SetOutcome {
        let hash = hash_bytes(name);
        let Some(mut element) = self.table.find_mut(hash, name) else {
            self.insert(hash, E::build(name, value, ttl.apply(None, now_ms).0));
            return SetOutcome::New;
        };
        let old = element.expiry();
        let (expiry, outcome) = ttl.apply(Some(old), now_ms);
        self.element_bytes -= element.size();
        if self.undo_log.is_active() {
            let new = E::build(name, value, expiry);
            self.undo_log.record(|| UndoRecord::Previous(element.replace(new)));
        } else {
            element.update(Some(value), expiry);
        }
        self.element_bytes += element.size();
        drop(element);
        self.update_index(hash, Some(old), Some(expiry));
        outcome
    }

    /// Sets or clears the expiry time of an unexpired element. Returns the previous expiry time, or
    /// `None` if there is no such element.
    pub fn set_expiry(&mut self, name: &[u8], at: Option<u64>, now_ms: u64) -> Option<Option<u64>> {
        let hash = hash_bytes(name);
        let mut element = self.table.find_mut(hash, name)?;
        let old = Some(element.expiry()).filter(|old| is_live(*old, now_ms))?;
        self.undo_log.record(|| UndoRecord::Previous(element.clone()));
        self.element_bytes -= element.size();
        element.update(None, at);
        self.element_bytes += element.size();
        drop(element);
        self.update_index(hash, Some(old), Some(at));
        Some(old)
    }

    /// Removes an element, even if it has expired. Returns `false` if it does not exist.
    #[inline]
    pub fn remove(&mut self, hash: u64, name: &[u8]) -> bool {
        let Some(element) = self.take(hash, name) else { return false };
        self.undo_log.record(|| UndoRecord::Previous(element));
        true
    }

    /// Removes and returns the element that expires first, if it has expired at `now_ms`.
    pub fn pop_expired(&mut self, now_ms: u64) -> Option<E> {
        self.min_expiry_ms().filter(|at| *at <= now_ms)?;
        let first = self.index.as_ref()?.get(&self.table, 0).expect("the index lists elements");
        let name = SmallVec::<[u8; 64]>::from_slice(first.key());
        let element = self.take(hash_bytes(&name), &name)?;
        self.undo_log.record(|| UndoRecord::Previous(element.clone()));
        Some(element)
    }

    /// Removes an element without an undo record.
    #[inline]
    fn take(&mut self, hash: u64, name: &[u8]) -> Option<E> {
        let element = self.table.remove(hash, name)?;
        self.element_bytes -= element.size();
        self.update_index(hash, Some(element.expiry()), None);
        Some(element)
    }

    /// See [`ExpiryIndex::update`].
    #[inline]
    fn update_index(&mut self, hash: u64, old: Option<Option<u64>>, new: Option<Option<u64>>) {
        if (self.index.is_some() || new.flatten().is_some()) && old != new {
            self.index.get_or_insert_default().update(hash, (old, new), self.table.len());
            self.index.take_if(|index| index.len() == 0);
        }
    }

    // --- rollback -------------------------------------------------------------------------------

    /// Starts recording undo information. Does nothing if already recording.
    pub fn start_recording(&mut self) {
        self.undo_log.start_recording();
    }

    pub fn is_recording(&self) -> bool {
        self.undo_log.is_recording()
    }

    /// Returns `true` while recording or during a snapshot.
    pub fn is_observed(&self) -> bool {
        self.undo_log.is_active()
    }

    /// Keeps the changes and discards the undo log.
    pub fn commit(&mut self) {
        self.undo_log.commit();
    }

    /// Reverts all changes since [`ElementTable::start_recording`].
    pub fn rollback(&mut self) {
        for record in self.undo_log.take_records() {
            match record {
                UndoRecord::Added(name) => _ = self.remove(hash_bytes(name.bytes()), name.bytes()),
                UndoRecord::Previous(element) => {
                    let (hash, expiry) = (element.hash(), element.expiry());
                    self.element_bytes += element.size();
                    let newer = self.table.replace(hash, element);
                    self.element_bytes -= newer.as_ref().map_or(0, E::size);
                    self.update_index(hash, newer.as_ref().map(E::expiry), Some(expiry));
                }
            }
        }
    }

    // --- defragmentation ------------------------------------------------------------------------

    /// Runs one step of defragmentation. Returns `true` if the table is complete.
    pub fn defragment(self: &mut Box<Self>, defrag: &mut Defrag, cursor: &mut Cursor) -> bool {
        cursor.resume(|(rank, position): &mut (usize, DefragCursor)| {
            if *rank == 0 {
                defrag.boxed(self);
                self.index.iter_mut().for_each(|index| defrag.boxed(index));
            }
            if self.index.as_mut().is_some_and(|index| !index.defragment(defrag, rank)) {
                return false;
            }
            *rank = usize::MAX;
            self.table.defragment(defrag, position, E::relocate)
        })
    }
}

impl<E: Element> IncrementalSnapshot for ElementTable<E> {
    fn is_large(&self) -> bool {
        is_large_collection(self.len(), std::iter::once(self.element_bytes))
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        self.undo_log.start_snapshot(TableSnapshot::new(sink));
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.undo_log.snapshot().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let snapshot = self.undo_log.snapshot_mut();
        snapshot.is_none_or(|it| it.step(&self.table, count.div_ceil(8), E::snapshot_part))
    }

    fn end_snapshot(&mut self) {
        self.undo_log.end_snapshot();
    }
}
