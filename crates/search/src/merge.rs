//! Merges adjacent segments, to keep their number logarithmic and to free deleted documents.
//!
//! A merge runs on copies of its inputs, while the index continues to change. Its result takes over
//! the deletions and the changes of expiry times that have happened meanwhile.

use std::sync::Arc;

use crate::View;
use crate::segment::Segment;
use crate::view::{Part, Times};

/// The number of similar segments at which they are merged, and the most that one merge takes.
const INPUTS_MIN: usize = 8;
const INPUTS_MAX: usize = 32;

/// Segments do not grow beyond this size, which bounds the memory that a merge needs.
const MERGED_BYTES_MAX: usize = 128 << 20;

/// A segment is rewritten when 1/N of its documents are deleted.
const DELETED_DIVISOR: u32 = 4;

/// The inputs of a merge.
#[derive(Debug, Clone)]
pub struct Merge(Vec<Part>);

/// The result of [`Merge::run`].
#[derive(Debug)]
pub struct Merged {
    inputs: Vec<Part>,
    output: Part,
}

impl Merge {
    /// Returns the approximate size of the result.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(Part::live_bytes).sum()
    }

    #[cfg(test)]
    pub(crate) fn document_count(&self) -> u32 {
        self.0.iter().map(|part| part.live_count).sum()
    }

    pub fn run(self) -> Merged {
        let segment = Segment::combine(self.0.iter().map(|part| (&*part.segment, &*part.live)));
        let mut times = Times::default();
        let docs = self.0.iter().flat_map(|part| part.live.iter().map(|doc| (&part.times, doc)));
        (0..).zip(docs).for_each(|(doc, from)| times.copy(doc, from));
        Merged { inputs: self.0, output: Part::new(segment, times) }
    }

    fn contains(&self, part: &Part) -> bool {
        self.0.iter().any(|input| Arc::ptr_eq(&input.segment, &part.segment))
    }
}

impl View {
    /// Returns the smallest merge that is due, if any. It shares no input with `running`.
    pub fn next_merge(&self, running: Option<&Merge>) -> Option<Merge> {
        let is_free = |part: &Part| running.is_none_or(|merge| !merge.contains(part));
        let sizes: Vec<Option<usize>> =
            self.parts.iter().map(|part| is_free(part).then(|| part.live_bytes())).collect();
        let due = (0..sizes.len()).filter_map(|start| {
            let (count, bytes) = due_prefix(&sizes[start..]).or_else(|| {
                let (len, live) = (self.parts[start].segment.len(), self.parts[start].live_count);
                Some((1, sizes[start].filter(|_| (len - live) * DELETED_DIVISOR >= len)?))
            })?;
            Some((bytes, start..start + count))
        });
        due.min_by_key(|it| it.0).map(|(_, range)| Merge(self.parts[range].to_vec()))
    }

    /// Replaces the inputs of a merge by its result.
    pub fn with_merged(mut self, Merged { inputs, mut output }: Merged) -> Self {
        let (mut place, mut first) = (None, 0);
        for input in inputs {
            // A segment is dropped with its last document.
            let index = self.parts.iter().position(|it| Arc::ptr_eq(&it.segment, &input.segment));
            let renumber = |doc| first + input.live.rank(doc) as u32 - 1;
            let deleted = match index.map(|index| self.parts.remove(index)) {
                Some(current) => {
                    for doc in current.times.changed_since(&input.times) {
                        output.times.copy(renumber(doc), (&current.times, doc));
                    }
                    &*input.live - &*current.live
                }
                None => (*input.live).clone(),
            };
            deleted.iter().for_each(|doc| output.remove(renumber(doc)));
            (place, first) = (place.or(index), first + input.live_count);
        }
        if let Some(place) = place.filter(|_| output.live_count > 0) {
            self.parts.insert(place, output);
        }
        self
    }
}

/// Returns the number and the size of the leading segments that are due to be merged. A size is
/// `None` if its segment is not available.
///
/// Similar segments are merged when the result is three times as large as the largest, so a
/// document is copied a logarithmic number of times. Small segments are also merged if a larger one
/// follows them, because no more can join them.
fn due_prefix(sizes: &[Option<usize>]) -> Option<(usize, usize)> {
    let (mut total, mut largest, mut due) = (0, 0, None);
    for (size, count) in sizes.iter().map_while(|size| *size).zip(1..=INPUTS_MAX) {
        (total, largest) = (total + size, largest.max(size));
        if total > MERGED_BYTES_MAX {
            break;
        }
        let is_enclosed = sizes.get(count).copied().flatten().is_some_and(|next| next >= 4 * total);
        if count >= INPUTS_MIN && 3 * largest <= total || count >= 2 && is_enclosed {
            due = Some((count, total));
        }
    }
    due
}
