//! Finds the timeline that each timeline follows, and whether it has kept that one's writes.

use std::collections::HashSet;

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
    /// Returns the successions that a restart or a failover has caused, oldest first.
    pub fn successions(&self) -> Vec<Succession<'_>> {
        let mut successions = Vec::new();
        for child in &self.timelines {
            let Some(snapshot) = child.snapshots.first() else { continue };
            let Some(first) = child.ownership.iter().find(|it| it.until_ms >= snapshot.time_ms)
            else {
                continue;
            };
            let start_ms = first.from_ms.max(snapshot.time_ms);
            let inherited = child.ancestry.as_ref().map_or(&first.slots, |it| &it.slots);
            for source in self.select(Goal::At(start_ms.saturating_sub(1))).sources {
                let parent = source.timeline;
                // A primary that has continued without the slots has migrated them.
                let Some(last) = parent.ownership.last() else { continue };
                let slots = inherited.iter().filter(|slot| source.slots.contains(*slot));
                let kept: SlotSet = last.slots.iter().collect();
                let slots: SlotSet = slots.filter(|slot| kept.contains(*slot)).collect();
                if parent.id != child.id && !slots.is_empty() {
                    let (parent_time_ms, is_branch) =
                        (source.time_ms, self.is_branch(parent, child));
                    successions.push(Succession {
                        parent,
                        child,
                        slots,
                        parent_time_ms,
                        is_branch,
                    });
                }
            }
        }
        successions.sort_by_key(|it| it.parent_time_ms);
        successions
    }

    /// Returns the branches that lead to the newest state, oldest first.
    pub fn branches(&self) -> Vec<Succession<'_>> {
        let newest = self.select(Goal::Latest).sources;
        let mut ancestors: HashSet<&str> = newest.iter().map(|it| &*it.timeline.id).collect();
        let mut branches = Vec::new();
        for succession in self.successions().into_iter().rev() {
            if ancestors.contains(&*succession.child.id) {
                ancestors.insert(&succession.parent.id);
                branches.extend(succession.is_branch.then_some(succession));
            }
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

    fn has_all_writes(&self, old: &Ancestry, new: &Ancestry) -> bool {
        // A server may have restarted again before its timeline had a snapshot.
        let earlier = |ancestry: &&Ancestry| {
            let (id, _) = ancestry.previous.as_ref()?;
            self.timelines.iter().flat_map(|it| &it.ancestry).find(|it| it.repl_id == *id)
        };
        let line = std::iter::successors(Some(new), earlier).take(self.timelines.len());
        for ancestry in line {
            match &ancestry.previous {
                _ if ancestry.data_set == old.data_set || ancestry.repl_id == old.repl_id => {
                    return true;
                }
                Some((id, offset)) if *id == old.repl_id => return *offset >= old.write_offset,
                _ => {}
            }
        }
        false
    }
}
