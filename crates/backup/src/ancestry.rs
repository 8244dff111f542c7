//! Finds the timeline that each timeline follows, and whether it has kept that one's writes.

use std::collections::HashMap;

use tsubame_cluster::SlotSet;

use crate::catalog::{Catalog, Goal};
use crate::format::{Ancestry, TimelineManifest};

/// A timeline has taken over slots from another one.
#[derive(Debug, Clone)]
pub struct Succession<'a> {
    pub parent: &'a TimelineManifest,
    pub child: &'a TimelineManifest,
    pub slots: SlotSet,
    /// The last time, in Unix milliseconds, at which a restore uses the parent.
    pub parent_time_ms: u64,
    /// The child is not known to have all writes of the parent.
    pub is_branch: bool,
}

impl Catalog {
    /// Returns the successions that a restart, a failover or an assignment of slots has caused,
    /// oldest first.
    pub fn successions(&self) -> Vec<Succession<'_>> {
        let mut successions = Vec::new();
        for child in &self.timelines {
            let Some(snapshot) = child.snapshots.first() else { continue };
            let mut before: Option<SlotSet> = None;
            for period in child.ownership.iter().filter(|it| it.until_ms >= snapshot.time_ms) {
                let inherited: SlotSet = match (&child.ancestry, &before) {
                    (Some(ancestry), _) => ancestry.slots.iter().collect(),
                    (None, None) => period.slots.iter().collect(),
                    (None, Some(_)) => break,
                };
                let is_new = |slot: &u16| before.as_ref().is_none_or(|it| !it.contains(*slot));
                let gained = period.slots.iter().filter(|it| inherited.contains(*it) && is_new(it));
                let start_ms = period.from_ms.max(snapshot.time_ms);
                let found = self.parents(child, &gained.collect(), start_ms);
                // Slots can also return from a node that has continued without any.
                let has_stopped = |it: &Succession<'_>| it.parent_time_ms == it.parent.time_ms;
                successions
                    .extend(found.into_iter().filter(|it| before.is_none() || has_stopped(it)));
                before = Some(period.slots.iter().collect());
            }
        }
        successions.sort_by_key(|it| it.parent_time_ms);
        successions
    }

    /// Returns the successions for the slots that `child` has had since `start_ms`.
    fn parents<'a>(
        &'a self,
        child: &'a TimelineManifest,
        gained: &SlotSet,
        start_ms: u64,
    ) -> Vec<Succession<'a>> {
        if gained.is_empty() {
            return Vec::new();
        }
        let sources = self.select(Goal::At(start_ms.saturating_sub(1))).sources.into_iter();
        let successions = sources.filter_map(|source| {
            let (parent, parent_time_ms) = (source.timeline, source.time_ms);
            // A primary that has continued without the slots has migrated them.
            let kept = parent.ownership.last()?.slots.iter();
            let slots: SlotSet = kept
                .filter(|slot| gained.contains(*slot) && source.slots.contains(*slot))
                .collect();
            (parent.id != child.id && !slots.is_empty()).then(|| {
                let is_branch = self.is_branch(parent, child);
                Succession { parent, child, slots, parent_time_ms, is_branch }
            })
        });
        successions.collect()
    }

    /// Returns the branches that lead to the newest state, oldest first.
    pub fn branches(&self) -> Vec<Succession<'_>> {
        let newest = self.select(Goal::Latest).sources.into_iter().map(|it| it.timeline);
        // The data of a timeline also lives on in the slots that it has migrated.
        let has_migrated = |timeline: &&TimelineManifest| {
            let kept: SlotSet =
                timeline.ownership.last().iter().flat_map(|it| it.slots.iter()).collect();
            timeline.ownership.iter().flat_map(|it| it.slots.iter()).any(|it| !kept.contains(it))
        };
        // The timelines that lead to the newest state, each with its successors on that way.
        let mut lines: HashMap<&str, Vec<&TimelineManifest>> = newest
            .chain(self.timelines.iter().filter(has_migrated))
            .map(|it| (&*it.id, Vec::new()))
            .collect();
        let mut branches = Vec::new();
        for succession in self.successions().into_iter().rev() {
            let Some(mut later) = lines.get(&*succession.child.id).cloned() else { continue };
            // A later restart may have returned to the data of the parent.
            let (parent, child) = (succession.parent, succession.child);
            let is_recovered = later.iter().any(|it| {
                let pair = parent.ancestry.as_ref().zip(it.ancestry.as_ref());
                pair.is_some_and(|(old, new)| self.has_all_writes(old, new))
            });
            branches.extend((succession.is_branch && !is_recovered).then_some(succession));
            later.push(child);
            lines.entry(&parent.id).or_insert(later);
        }
        branches.reverse();
        branches
    }

    fn is_branch(&self, parent: &TimelineManifest, child: &TimelineManifest) -> bool {
        let (Some(old), Some(new)) = (&parent.ancestry, &child.ancestry) else {
            return child.has_started_empty && !parent.has_started_empty;
        };
        let has_had_data = !parent.has_started_empty || old.write_offset > old.start_offset;
        has_had_data && !self.has_all_writes(old, new)
    }

    pub(crate) fn has_all_writes(&self, old: &Ancestry, new: &Ancestry) -> bool {
        if new.data_set == old.data_set || new.repl_id == old.repl_id {
            return true;
        }
        // A server may have restarted again before its timeline had a snapshot.
        let earlier = |ancestry: &&Ancestry| {
            let (id, _) = ancestry.previous.as_ref()?;
            self.timelines.iter().flat_map(|it| &it.ancestry).find(|it| it.repl_id == *id)
        };
        let line = std::iter::successors(Some(new), earlier).take(self.timelines.len());
        // Without writes, the old timeline has only what it started from.
        let origin = old.previous.as_ref().filter(|(_, offset)| *offset >= old.write_offset);
        line.filter_map(|it| it.previous.as_ref()).any(|(id, offset)| {
            *id == old.repl_id && *offset >= old.write_offset
                || origin.is_some_and(|origin| *id == origin.0 && *offset >= origin.1)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{ALL, timeline};
    use crate::format::SlotRanges;

    #[test]
    fn branch_remains_after_its_slots_have_migrated() {
        let with_history = |mut timeline: TimelineManifest, slots: SlotRanges| {
            let (data_set, repl_id) = (timeline.id.clone(), timeline.id.clone());
            let (previous, start_offset, write_offset) = (None, 0, 100);
            timeline.ancestry =
                Some(Ancestry { data_set, repl_id, slots, previous, start_offset, write_offset });
            timeline
        };
        let old = timeline("old", &[(1, 10, ALL)]);
        let all = old.ownership[0].slots.clone();
        let mut restarted = timeline("restarted", &[(20, 30, ALL), (31, 40, ALL)]);
        restarted.ownership[1].slots = SlotRanges::default();
        let target = with_history(timeline("target", &[(31, 50, ALL)]), SlotRanges::default());
        let timelines = vec![with_history(old, all.clone()), with_history(restarted, all), target];
        let catalog = Catalog { timelines, ..Catalog::default() };
        let children = Vec::from_iter(catalog.branches().iter().map(|it| it.child.id.clone()));
        assert_eq!(children, ["restarted"]);
    }
}
