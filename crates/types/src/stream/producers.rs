//! Deduplication for idempotent producers (`XADD IDMP`), so that a retry after a lost reply does
//! not add an entry twice.
//!
//! A producer tags an entry with an *idempotent ID* (IID) of its choice. An IID is dropped when it
//! expires, or when the producer exceeds its limit with newer ones. A snapshot shares this state
//! with the stream. It is copy-on-write, and a write copies only the IIDs of the affected producer.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use tsubame_base::sys::defrag::{Defrag, KeyRange};

use super::defrag::MapPosition;
use super::id::StreamId;

/// Limits on how long a stream remembers IIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdmpLimits {
    pub duration_s: u64,
    /// Maximum number of IIDs per producer.
    pub max_size: u64,
}

/// The defaults of Redis.
impl Default for IdmpLimits {
    fn default() -> Self {
        Self { duration_s: 100, max_size: 100 }
    }
}

impl IdmpLimits {
    /// Returns the expiry cutoff: the IID of an entry that was added before this time has expired.
    pub fn cutoff_ms(self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.duration_s.saturating_mul(1000))
    }
}

/// A scan of this many IIDs is faster than a binary search, in which each step is a lookup.
const SCANNED_IIDS_MAX: usize = 32;

/// The recent IIDs of one producer.
#[derive(Debug, Clone, Eq, Default)]
pub struct ProducerIids {
    by_iid: BTreeMap<Arc<[u8]>, StreamId>,
    /// Oldest first.
    order: VecDeque<Arc<[u8]>>,
    /// A lower bound for the times of the IIDs, so that most counts read neither collection.
    oldest_ms: u64,
}

impl PartialEq for ProducerIids {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl ProducerIids {
    /// Returns the IIDs with their entry IDs, oldest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], StreamId)> {
        self.order.iter().map(|name| (&**name, self.by_iid[name]))
    }

    /// Appends an IID. Returns its previous position and entry ID, if it had any.
    fn set(&mut self, iid: &[u8], id: StreamId) -> Option<(usize, StreamId)> {
        let iid = Arc::<[u8]>::from(iid);
        self.oldest_ms = if self.order.is_empty() { id.ms } else { self.oldest_ms.min(id.ms) };
        let previous = self.by_iid.insert(Arc::clone(&iid), id).and_then(|id| {
            let position = self.order.iter().position(|other| *other == iid)?;
            self.order.remove(position).map(|_| (position, id))
        });
        self.order.push_back(iid);
        previous
    }

    fn insert(&mut self, position: usize, iid: Arc<[u8]>, id: StreamId) {
        self.by_iid.insert(Arc::clone(&iid), id);
        self.order.insert(position, iid);
        self.oldest_ms = self.oldest_ms.min(id.ms);
    }

    /// Removes the IIDs from before `cutoff_ms`, and the oldest ones in excess of `max_len`.
    fn evict(&mut self, cutoff_ms: u64, max_len: u64, mut visit: impl FnMut(Arc<[u8]>, StreamId)) {
        let len_before = self.order.len();
        while let Some(oldest) = self.order.front() {
            if self.by_iid[oldest].ms >= cutoff_ms && self.order.len() as u64 <= max_len {
                break;
            }
            self.by_iid.remove_entry(oldest).into_iter().for_each(|(iid, id)| visit(iid, id));
            self.order.pop_front();
        }
        // After `XIDMPRECORD`, the first IID need not be the oldest.
        if self.order.len() < len_before.min(SCANNED_IIDS_MAX) {
            self.oldest_ms = self.by_iid.values().map(|id| id.ms).min().unwrap_or(0);
        }
    }

    fn is_expired(&self, cutoff_ms: u64) -> bool {
        self.order.back().is_none_or(|name| self.by_iid[name].ms < cutoff_ms)
    }

    /// Returns the number of IIDs from `cutoff_ms` or later.
    fn count(&self, cutoff_ms: u64) -> usize {
        if self.oldest_ms >= cutoff_ms {
            return self.order.len();
        } else if self.by_iid.len() <= SCANNED_IIDS_MAX {
            return self.by_iid.values().filter(|id| id.ms >= cutoff_ms).count();
        }
        self.order.len() - self.order.partition_point(|name| self.by_iid[name].ms < cutoff_ms)
    }
}

/// The idempotent producers of a stream. See the module documentation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Producers {
    pub limits: IdmpLimits,
    by_name: BTreeMap<Arc<[u8]>, Arc<ProducerIids>>,
    /// The next sweep for expired producers starts after this name.
    sweep_cursor: Option<Arc<[u8]>>,
    /// Number of IIDs that were ever recorded.
    pub iids_added: u64,
    /// Number of duplicates that were detected.
    pub duplicates: u64,
}

/// Number of producers that are checked for expiry each time an IID is recorded.
const SWEEP_BATCH: usize = 2;

impl Producers {
    pub fn new(limits: IdmpLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Returns the producers in name order, starting after `name`, or from the first if it is
    /// `None`.
    pub fn iter_after(
        &self,
        name: Option<&[u8]>,
    ) -> impl Iterator<Item = (&Arc<[u8]>, &ProducerIids)> {
        let from = name.map_or(Bound::Unbounded, Bound::Excluded);
        let after = self.by_name.range::<[u8], _>((from, Bound::Unbounded));
        after.map(|(name, iids)| (name, &**iids))
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns the number of producers with unexpired IIDs, and the number of those IIDs.
    pub fn count(&self, now_ms: u64) -> (usize, usize) {
        let cutoff_ms = self.limits.cutoff_ms(now_ms);
        let counts = self.by_name.values().map(|iids| iids.count(cutoff_ms));
        counts.filter(|count| *count > 0).fold((0, 0), |(all, sum), count| (all + 1, sum + count))
    }

    /// Returns the ID of the entry that was added with this IID, unless the IID has expired.
    pub fn find(&self, producer: &[u8], iid: &[u8], now_ms: u64) -> Option<StreamId> {
        let id = *self.by_name.get(producer)?.by_iid.get(iid)?;
        (id.ms >= self.limits.cutoff_ms(now_ms)).then_some(id)
    }

    /// Records the IID of an entry. The entry must be newer than all others of this producer.
    pub fn record_iid(&mut self, producer: &[u8], iid: &[u8], id: StreamId, now_ms: u64) {
        self.record_with_undo(producer, iid, id, now_ms, None);
    }

    /// Like [`Producers::record_iid`], and appends the inverse of each change to `undo`.
    pub(super) fn record_with_undo(
        &mut self,
        producer: &[u8],
        iid: &[u8],
        id: StreamId,
        now_ms: u64,
        mut undo: Option<&mut Vec<UndoRecord>>,
    ) {
        let mut log = |record| undo.iter_mut().zip([record]).for_each(|(all, it)| all.push(it));
        let cutoff_ms = self.limits.cutoff_ms(now_ms);
        log(UndoRecord::Counted { sweep_cursor: self.sweep_cursor.clone() });
        self.iids_added += 1;
        self.sweep(cutoff_ms, |name, iids| log(UndoRecord::Swept(name, iids)));
        let known = self.by_name.get_key_value(producer).map(|(name, _)| Arc::clone(name));
        let (is_new, name) = (known.is_none(), known.unwrap_or_else(|| producer.into()));
        let iids = Arc::make_mut(self.by_name.entry(Arc::clone(&name)).or_default());
        let replaced = iids.set(iid, id);
        log(UndoRecord::Appended { producer: Arc::clone(&name), is_new, replaced });
        iids.evict(cutoff_ms, self.limits.max_size, |iid, id| {
            log(UndoRecord::Evicted { producer: Arc::clone(&name), iid, id });
        });
    }

    /// Inserts an IID without updating counters or applying limits, as when loading.
    pub fn restore(&mut self, producer: &[u8], iid: &[u8], id: StreamId) {
        if !self.by_name.contains_key(producer) {
            self.by_name.insert(producer.into(), Arc::default());
        }
        if let Some(iids) = self.by_name.get_mut(producer) {
            Arc::make_mut(iids).set(iid, id);
        }
    }

    /// Removes a few producers whose IIDs have all expired. Repeated calls visit all producers.
    fn sweep(&mut self, cutoff_ms: u64, mut visit: impl FnMut(Arc<[u8]>, Arc<ProducerIids>)) {
        let checked = self.iter_after(self.sweep_cursor.as_deref()).take(SWEEP_BATCH);
        let checked: Vec<_> =
            checked.map(|(name, iids)| (Arc::clone(name), iids.is_expired(cutoff_ms))).collect();
        for (name, _) in checked.iter().filter(|(_, is_expired)| *is_expired) {
            self.by_name.remove_entry(name).into_iter().for_each(|(name, iids)| visit(name, iids));
        }
        self.sweep_cursor = checked.into_iter().nth(SWEEP_BATCH - 1).map(|(name, _)| name);
    }

    /// Sets the limits. If they differ from the current ones, all IIDs are discarded.
    pub fn set_limits(&mut self, limits: IdmpLimits) {
        if limits != self.limits {
            self.limits = limits;
            self.by_name = BTreeMap::new();
        }
    }

    pub(super) fn heap_bytes(&self, samples: usize) -> usize {
        let name = |name: &[u8]| name.len() + 2 * size_of::<usize>();
        let iids = |iids: &ProducerIids| -> usize {
            let names: usize = iids.order.iter().map(|iid| name(iid)).sum();
            names
                + super::btree_bytes::<(Arc<[u8]>, StreamId)>(iids.by_iid.len())
                + iids.order.capacity() * size_of::<Arc<[u8]>>()
        };
        let all = self.iter_after(None).map(|(producer, all)| name(producer) + iids(all));
        size_of::<Self>()
            + super::btree_bytes::<(Arc<[u8]>, Arc<ProducerIids>)>(self.len())
            + super::extrapolate(all, self.len(), samples)
    }
}

/// The information needed to revert one change of the producers of a stream.
#[derive(Debug, Clone)]
pub(super) enum UndoRecord {
    /// The previous state as a whole.
    Replaced(Option<Arc<Producers>>),
    Duplicate,
    Counted {
        sweep_cursor: Option<Arc<[u8]>>,
    },
    Swept(Arc<[u8]>, Arc<ProducerIids>),
    /// `replaced` is the previous position and entry ID of the IID.
    Appended {
        producer: Arc<[u8]>,
        is_new: bool,
        replaced: Option<(usize, StreamId)>,
    },
    Evicted {
        producer: Arc<[u8]>,
        iid: Arc<[u8]>,
        id: StreamId,
    },
}

impl UndoRecord {
    /// All later changes must have been reverted.
    pub(super) fn revert(self, state: &mut Option<Arc<Producers>>) {
        if let Self::Replaced(previous) = self {
            *state = previous;
            return;
        }
        let all = Arc::make_mut(state.as_mut().expect("the change had producers"));
        match self {
            Self::Replaced(_) => {}
            Self::Duplicate => all.duplicates -= 1,
            Self::Counted { sweep_cursor } => {
                (all.sweep_cursor, all.iids_added) = (sweep_cursor, all.iids_added - 1);
            }
            Self::Swept(name, iids) => _ = all.by_name.insert(name, iids),
            Self::Appended { producer, is_new: true, .. } => _ = all.by_name.remove(&producer),
            Self::Appended { producer, replaced, .. } => {
                let iids = Arc::make_mut(all.by_name.entry(producer).or_default());
                let iid = iids.order.pop_back().expect("the IID was appended");
                match replaced {
                    Some((position, id)) => iids.insert(position, iid, id),
                    None => _ = iids.by_iid.remove(&iid),
                }
            }
            Self::Evicted { producer, iid, id } => {
                Arc::make_mut(all.by_name.entry(producer).or_default()).insert(0, iid, id);
            }
        }
    }
}

/// The position of a defragmentation within [`Producers`].
#[derive(Default)]
pub(super) struct ProducersPosition {
    names: KeyRange<Arc<[u8]>>,
    iids: MapPosition<Arc<[u8]>, IidsPosition>,
}

/// For one producer: the position in `by_iid`, and an index into `order`.
type IidsPosition = (KeyRange<Arc<[u8]>>, usize);

impl ProducersPosition {
    /// Runs one step of defragmentation. Returns `true` if the producers are complete. State that
    /// is shared with a snapshot or an undo log is skipped.
    pub(super) fn advance(&mut self, shared: &mut Arc<Producers>, defrag: &mut Defrag) -> bool {
        if matches!(self.names, KeyRange::All) {
            defrag.arc(shared);
        }
        let Some(Producers { by_name, .. }) = Arc::get_mut(shared) else { return true };
        while let Some(name) = self.names.first(by_name).cloned() {
            copy_key(by_name, &name, defrag);
            self.names.advance_past(&name, by_name);
            if !defrag.has_budget() {
                return false;
            }
        }
        self.iids.advance(by_name, defrag, |shared, (tree, next), defrag| {
            let Some(ProducerIids { by_iid, order, .. }) = Arc::get_mut(shared) else {
                return true;
            };
            if !defrag.btree(by_iid, tree) {
                return false;
            }
            while let Some(iid) = order.get_mut(*next) {
                if !defrag.has_budget() {
                    return false;
                }
                if let Some(copy) = copy_key(by_iid, iid, defrag) {
                    *iid = copy;
                }
                *next += 1;
            }
            defrag.deque(order);
            defrag.arc(shared);
            true
        })
    }
}

/// Replaces a key of `map` with a copy if that reduces fragmentation, and returns the copy.
fn copy_key<V>(
    map: &mut BTreeMap<Arc<[u8]>, V>,
    key: &Arc<[u8]>,
    defrag: &mut Defrag,
) -> Option<Arc<[u8]>> {
    let value = defrag.should_copy(key).then(|| map.remove(key))??;
    let copy = Arc::<[u8]>::from(&**key);
    map.insert(copy.clone(), value);
    Some(copy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(producers: &Producers) -> Vec<String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let all = producers.iter_after(None);
        all.map(|(name, iids)| {
            iids.iter().fold(text(name), |all, (iid, id)| format!("{all} {}={id}", text(iid)))
        })
        .collect()
    }

    #[test]
    fn iids_are_evicted_by_age_and_count() {
        let mut producers = Producers::new(IdmpLimits { duration_s: 10, max_size: 2 });
        for (producer, iid, at_ms) in
            [("a", "1", 1000), ("b", "1", 1001), ("a", "2", 2000), ("a", "3", 3000)]
        {
            let id = StreamId::new(at_ms, 0);
            producers.record_iid(producer.as_bytes(), iid.as_bytes(), id, at_ms);
        }
        assert_eq!(names(&producers), ["a 2=2000-0 3=3000-0", "b 1=1001-0"]);
        assert_eq!(producers.find(b"b", b"1", 11_001), Some(StreamId::new(1001, 0)));
        assert_eq!(producers.find(b"b", b"1", 11_002), None);
        assert_eq!(producers.count(11_001), (2, 3));
        assert_eq!(producers.count(11_002), (1, 2));
        // Recording an IID also sweeps other producers.
        (4..8).for_each(|at_s| {
            producers.record_iid(b"c", b"x", StreamId::new(20_000, at_s), 20_000);
        });
        assert_eq!(names(&producers), ["c x=20000-7"]);
    }

    #[test]
    fn clone_is_unaffected_by_later_changes() {
        let mut producers = Producers::new(IdmpLimits { duration_s: 10, max_size: 100 });
        producers.record_iid(b"a", b"1", StreamId::new(1, 0), 1);
        let copy = producers.clone();
        producers.record_iid(b"a", b"2", StreamId::new(2, 0), 2);
        assert_eq!(names(&copy), ["a 1=1-0"]);
        producers.set_limits(producers.limits);
        assert_eq!(names(&producers), ["a 1=1-0 2=2-0"]);
        producers.set_limits(IdmpLimits { duration_s: 11, max_size: 100 });
        assert!(producers.is_empty());
    }
}
