//! Deletes what is not needed to restore any time within `backup-retention`.
//!
//! An object is deleted only after the stored manifest has stopped referring to it. One-time
//! backups are never deleted.

use std::collections::HashSet;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tsubame_base::sys::unix_ms;

use super::catalog::{Catalog, Goal};
use super::format::{
    TIMELINES_DIR, TimelineManifest, encode_manifest, manifest_name, segment_name, snapshot_name,
};
use super::store::DELETIONS_MAX;
use super::timeline::Timeline;
use super::{Backup, Store, StoreError};

/// The limits of the interval between passes, which is a tenth of the retention.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(600);

/// The first objects of the running timeline that have not been deleted.
#[derive(Default)]
struct Oldest {
    snapshot: u64,
    segment: u64,
}

pub(super) async fn run(timeline: &Timeline) -> Infallible {
    let (mut oldest, mut last_pass) = (Oldest::default(), Instant::now());
    loop {
        sleep(INTERVAL_MIN).await;
        let retention = Duration::from_secs(timeline.server.config.backup_retention.get() as u64);
        if retention.is_zero() || last_pass.elapsed() < INTERVAL_MAX.min(retention / 10) {
            continue;
        }
        let cutoff_ms = unix_ms().saturating_sub(retention.as_millis() as u64);
        // While a slot is missing from the marks, only an earlier time can restore it.
        let own_cutoff_ms = cutoff_ms.min(timeline.complete_ms.get());
        expire_snapshots(&mut timeline.manifest.borrow_mut(), own_cutoff_ms);
        if let Err(error) = delete_expired(timeline, cutoff_ms, &mut oldest).await {
            tracing::warn!("Failed to delete expired backup objects: {error}");
            Backup::of(&timeline.server).status().record_error(&error);
        }
        last_pass = Instant::now();
    }
}

/// Removes the snapshots and periods before the snapshot that restores `cutoff_ms`.
fn expire_snapshots(manifest: &mut TimelineManifest, cutoff_ms: u64) {
    let expired = manifest.snapshots.partition_point(|snapshot| snapshot.time_ms <= cutoff_ms);
    manifest.snapshots.drain(..expired.saturating_sub(1));
    if let Some(first) = manifest.snapshots.first() {
        manifest.ownership.retain(|period| period.until_ms >= first.time_ms);
    }
}

/// Returns the timelines that ended before `cutoff_ms` and have been superseded. The last backup of
/// a slot stays until a newer one is older than the cutoff, even if the newer one is empty.
fn expired_timelines(catalog: &Catalog, cutoff_ms: u64) -> Vec<&TimelineManifest> {
    let sources = catalog.select(Goal::At(cutoff_ms)).sources;
    let needed: HashSet<_> = sources.iter().map(|source| &source.timeline.id).collect();
    let is_expired = |it: &&TimelineManifest| it.time_ms < cutoff_ms && !needed.contains(&it.id);
    catalog.timelines.iter().filter(is_expired).collect()
}

async fn delete_expired(
    timeline: &Timeline,
    cutoff_ms: u64,
    oldest: &mut Oldest,
) -> Result<(), StoreError> {
    let (store, id) = (&timeline.store, timeline.id());
    let catalog = Catalog::load(store).await?;
    let stored = catalog.timelines.iter().find(|manifest| manifest.id == id);
    if let Some(first) = stored.and_then(|manifest| manifest.snapshots.first()) {
        delete_until(store, &mut oldest.snapshot, first.number, |n| snapshot_name(&id, n)).await?;
        delete_until(store, &mut oldest.segment, first.first_segment, |n| segment_name(&id, n))
            .await?;
    }
    for expired in expired_timelines(&catalog, cutoff_ms).into_iter().filter(|it| it.id != id) {
        delete_timeline(store, expired).await?;
    }
    Ok(())
}

/// Deletes the objects from `next` up to, but not including, `end`.
async fn delete_until(
    store: &Store,
    next: &mut u64,
    end: u64,
    name: impl Fn(u64) -> String,
) -> Result<(), StoreError> {
    while *next < end {
        let batch_end = end.min(*next + DELETIONS_MAX as u64);
        store.delete(&(*next..batch_end).map(&name).collect::<Vec<_>>()).await?;
        *next = batch_end;
    }
    Ok(())
}

/// Empties the manifest first and deletes it last, so that an interruption leaves no damaged
/// timeline.
async fn delete_timeline(store: &Store, expired: &TimelineManifest) -> Result<(), StoreError> {
    let dir = format!("{TIMELINES_DIR}/{}", expired.id);
    let name = manifest_name(TIMELINES_DIR, &expired.id);
    let empty =
        TimelineManifest { snapshots: Vec::new(), ownership: Vec::new(), ..expired.clone() };
    store.put(&name, encode_manifest(&empty)).await?;
    store.delete_directory(&dir, &name).await?;
    tracing::info!("Deleted the expired backup timeline {}", expired.id);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::catalog::tests::{ALL, timeline};
    use crate::backup::format::Snapshot;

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
