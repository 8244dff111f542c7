//! What producers have added lately, so that one that asks once more, since it never heard the answer, adds nothing
//! twice.
//!
//! A producer *marks* an entry with a name of its choice. The mark goes when it is old, or when the producer has set so
//! many newer ones. A stream shares all of this with who keeps it as it was: a snapshot, or what undoes a script. What
//! changes meanwhile is copied, the marks of one producer at a time.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::id::StreamId;

/// How long a stream knows marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarkLimits {
    pub duration_s: u64,
    /// So many of each producer.
    pub marks: u64,
}

/// As in Redis.
impl Default for MarkLimits {
    fn default() -> Self {
        Self { duration_s: 100, marks: 100 }
    }
}

impl MarkLimits {
    /// Marks of entries that were added before this are old.
    pub fn horizon_ms(self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.duration_s.saturating_mul(1000))
    }
}

/// The marks of a producer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Marks {
    by_name: BTreeMap<Arc<[u8]>, StreamId>,
    /// The oldest first.
    order: VecDeque<Arc<[u8]>>,
}

impl Marks {
    /// The marks with the ids of their entries, the oldest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], StreamId)> {
        self.order.iter().map(|name| (&**name, self.by_name[name]))
    }

    fn set(&mut self, name: &[u8], id: StreamId) {
        let name = Arc::<[u8]>::from(name);
        if self.by_name.insert(Arc::clone(&name), id).is_some() {
            self.order.retain(|other| *other != name);
        }
        self.order.push_back(name);
    }

    /// Forgets those from before a time, and the oldest of more than `len`.
    fn shrink(&mut self, horizon_ms: u64, len: u64) {
        while let Some(oldest) = self.order.front() {
            if self.by_name[oldest].ms >= horizon_ms && self.order.len() as u64 <= len {
                break;
            }
            self.by_name.remove(oldest);
            self.order.pop_front();
        }
    }

    fn is_old(&self, horizon_ms: u64) -> bool {
        self.order.back().is_none_or(|name| self.by_name[name].ms < horizon_ms)
    }

    /// How many are from a time on.
    fn count(&self, horizon_ms: u64) -> usize {
        self.order.len() - self.order.partition_point(|name| self.by_name[name].ms < horizon_ms)
    }
}

/// See the module documentation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Producers {
    pub limits: MarkLimits,
    by_name: BTreeMap<Arc<[u8]>, Arc<Marks>>,
    /// Where old producers are looked for next.
    sweep_behind: Option<Arc<[u8]>>,
    /// Marks that were ever set.
    pub added: u64,
    /// How often a mark was there already.
    pub duplicates: u64,
}

/// How many producers a new mark looks at, whether they are old.
const SWEPT: usize = 2;

impl Producers {
    pub fn new(limits: MarkLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// The producers in the order of their names, from the first behind a name on.
    pub fn iter_behind(&self, name: Option<&[u8]>) -> impl Iterator<Item = (&Arc<[u8]>, &Marks)> {
        let from = name.map_or(Bound::Unbounded, Bound::Excluded);
        let behind = self.by_name.range::<[u8], _>((from, Bound::Unbounded));
        behind.map(|(name, marks)| (name, &**marks))
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// How many producers have marks that are not old, and how many these are.
    pub fn count(&self, now_ms: u64) -> (usize, usize) {
        let horizon_ms = self.limits.horizon_ms(now_ms);
        let counts = self.by_name.values().map(|marks| marks.count(horizon_ms));
        counts.filter(|count| *count > 0).fold((0, 0), |(all, sum), count| (all + 1, sum + count))
    }

    /// The entry with this mark.
    pub fn find(&self, producer: &[u8], mark: &[u8], now_ms: u64) -> Option<StreamId> {
        let id = *self.by_name.get(producer)?.by_name.get(mark)?;
        (id.ms >= self.limits.horizon_ms(now_ms)).then_some(id)
    }

    /// Marks an entry that is newer than what this producer has marked.
    pub fn mark(&mut self, producer: &[u8], mark: &[u8], id: StreamId, now_ms: u64) {
        let horizon_ms = self.limits.horizon_ms(now_ms);
        self.sweep(horizon_ms);
        self.added += 1;
        self.restore(producer, mark, id);
        if let Some(marks) = self.by_name.get_mut(producer) {
            Arc::make_mut(marks).shrink(horizon_ms, self.limits.marks);
        }
    }

    /// Sets a mark that was there before.
    pub fn restore(&mut self, producer: &[u8], mark: &[u8], id: StreamId) {
        if !self.by_name.contains_key(producer) {
            self.by_name.insert(producer.into(), Arc::default());
        }
        if let Some(marks) = self.by_name.get_mut(producer) {
            Arc::make_mut(marks).set(mark, id);
        }
    }

    /// Forgets some producers that have set no mark for long; all of them in time.
    fn sweep(&mut self, horizon_ms: u64) {
        let looked_at = self.iter_behind(self.sweep_behind.as_deref()).take(SWEPT);
        let looked_at: Vec<_> =
            looked_at.map(|(name, marks)| (Arc::clone(name), marks.is_old(horizon_ms))).collect();
        for (name, _) in looked_at.iter().filter(|(_, is_old)| *is_old) {
            self.by_name.remove(name);
        }
        self.sweep_behind = looked_at.into_iter().nth(SWEPT - 1).map(|(name, _)| name);
    }

    /// Changes how long marks are known. Those that there are go, unless nothing changes.
    pub fn set_limits(&mut self, limits: MarkLimits) {
        if limits != self.limits {
            self.limits = limits;
            self.by_name = BTreeMap::new();
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let name = |name: &[u8]| name.len() + 2 * size_of::<usize>();
        let marks = |marks: &Marks| -> usize {
            let names: usize = marks.order.iter().map(|mark| name(mark)).sum();
            names
                + super::tree_bytes::<(Arc<[u8]>, StreamId)>(marks.by_name.len())
                + marks.order.capacity() * size_of::<Arc<[u8]>>()
        };
        let all = self.iter_behind(None).map(|(producer, all)| name(producer) + marks(all));
        size_of::<Self>()
            + super::tree_bytes::<(Arc<[u8]>, Arc<Marks>)>(self.len())
            + all.sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(producers: &Producers) -> Vec<String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let all = producers.iter_behind(None);
        all.map(|(name, marks)| {
            marks.iter().fold(text(name), |all, (mark, id)| format!("{all} {}={id}", text(mark)))
        })
        .collect()
    }

    #[test]
    fn marks_go_when_they_are_old_or_too_many() {
        let mut producers = Producers::new(MarkLimits { duration_s: 10, marks: 2 });
        for (producer, mark, at_ms) in
            [("a", "1", 1000), ("b", "1", 1001), ("a", "2", 2000), ("a", "3", 3000)]
        {
            let id = StreamId::new(at_ms, 0);
            producers.mark(producer.as_bytes(), mark.as_bytes(), id, at_ms);
        }
        assert_eq!(names(&producers), ["a 2=2000-0 3=3000-0", "b 1=1001-0"]);
        assert_eq!(producers.find(b"b", b"1", 11_001), Some(StreamId::new(1001, 0)));
        assert_eq!(producers.find(b"b", b"1", 11_002), None);
        assert_eq!(producers.count(11_001), (2, 3));
        assert_eq!(producers.count(11_002), (1, 2));
        // Whoever marks something also clears up behind others.
        (4..8).for_each(|at_s| {
            producers.mark(b"c", b"x", StreamId::new(20_000, at_s), 20_000);
        });
        assert_eq!(names(&producers), ["c x=20000-7"]);
    }

    #[test]
    fn a_copy_stays_as_it_was() {
        let mut producers = Producers::new(MarkLimits { duration_s: 10, marks: 100 });
        producers.mark(b"a", b"1", StreamId::new(1, 0), 1);
        let copy = producers.clone();
        producers.mark(b"a", b"2", StreamId::new(2, 0), 2);
        assert_eq!(names(&copy), ["a 1=1-0"]);
        producers.set_limits(producers.limits);
        assert_eq!(names(&producers), ["a 1=1-0 2=2-0"]);
        producers.set_limits(MarkLimits { duration_s: 11, marks: 100 });
        assert!(producers.is_empty());
    }
}
