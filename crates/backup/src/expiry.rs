//! Decides which snapshots and timelines are no longer needed to restore any time after a cutoff.
//! Times are Unix times in milliseconds.

use std::collections::HashSet;

use crate::catalog::{Catalog, Goal};
use crate::format::TimelineManifest;

/// Removes the snapshots and periods before the snapshot that restores `cutoff_ms`.
pub fn expire_snapshots(manifest: &mut TimelineManifest, cutoff_ms: u64) {
    let expired = manifest.snapshots.partition_point(|snapshot| snapshot.time_ms <= cutoff_ms);
    manifest.snapshots.drain(..expired.saturating_sub(1));
    if let Some(first) = manifest.snapshots.first() {
        manifest.ownership.retain(|period| period.until_ms >= first.time_ms);
    }
}

/// Returns the timelines that ended before `cutoff_ms` and have been superseded. The last backup of
/// a slot stays until a newer one is older than the cutoff, even if the newer one is empty. A
/// timeline that has a rival stays, because it may be the last backup of another deployment.
pub fn expired_timelines(catalog: &Catalog, cutoff_ms: u64) -> Vec<&TimelineManifest> {
    let sources = catalog.select(Goal::At(cutoff_ms)).sources;
    let mut needed: HashSet<_> = sources.iter().map(|source| &source.timeline.id).collect();
    for timeline in &catalog.timelines {
        for rival in catalog.timelines.iter().filter(|it| timeline.rivals.contains(&it.id)) {
            needed.extend([&timeline.id, &rival.id]);
        }
    }
    let is_expired = |it: &&TimelineManifest| it.time_ms < cutoff_ms && !needed.contains(&it.id);
    catalog.timelines.iter().filter(is_expired).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{ALL, timeline};
    use crate::format::Snapshot;

    #[test]
    fn snapshot_that_restores_the_cutoff_stays() {
        let mut manifest = timeline("a", &[(10, 14, ALL), (15, 50, ALL)]);
        let first = manifest.snapshots[0].clone();
        manifest
            .snapshots
            .extend([20_000, 30_000].map(|time_ms| Snapshot { time_ms, ..first.clone() }));
        let mut check = |cutoff_ms, expected| {
            expire_snapshots(&mut manifest, cutoff_ms);
            assert_eq!((manifest.snapshots[0].time_ms, manifest.ownership.len()), expected);
        };
        check(19_999, (10_000, 2));
        check(20_000, (20_000, 1));
        check(99_000, (30_000, 1));
    }

    /// A server that was down for longer than the retention may restart empty.
    #[test]
    fn last_backup_stays_until_its_successor_is_older_than_the_cutoff() {
        let timelines = vec![timeline("A", &[(10, 20, ALL)]), timeline("B", &[(500, 900, ALL)])];
        let catalog = Catalog { timelines, ..Catalog::default() };
        assert!(expired_timelines(&catalog, 499_000).is_empty());
        assert_eq!(expired_timelines(&catalog, 500_000)[0].id, "A");
        assert_eq!(expired_timelines(&catalog, 9_000_000).len(), 1);
    }
}
