//! Deletes what is not needed to restore any time within `backup-retention`.
//!
//! An object is deleted only after the stored manifest has stopped referring to it. One-time
//! backups are never deleted.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tsubame_backup::catalog::Catalog;
use tsubame_backup::expiry::{expire_snapshots, expired_timelines};
use tsubame_backup::format::{
    TIMELINES_DIR, TimelineManifest, encode_manifest, manifest_name, segment_name, snapshot_name,
};
use tsubame_backup::{DELETIONS_MAX, Store, StoreError};
use tsubame_base::sys::unix_ms;

use super::Backup;
use super::timeline::Timeline;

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
        let retention = timeline.server.config.backup_retention.get();
        if retention.is_zero() || last_pass.elapsed() < INTERVAL_MAX.min(retention / 10) {
            continue;
        }
        let cutoff_ms = unix_ms().saturating_sub(retention.as_millis() as u64);
        // While a slot is missing from the marks, only an earlier time can restore it.
        let own_cutoff_ms = cutoff_ms.min(timeline.complete_ms.get());
        if let Err(error) = delete_expired(timeline, cutoff_ms, own_cutoff_ms, &mut oldest).await {
            tracing::warn!("Failed to delete expired backup objects: {error}");
            Backup::of(&timeline.server).status().record_error(&error);
        }
        last_pass = Instant::now();
    }
}

async fn delete_expired(
    timeline: &Timeline,
    cutoff_ms: u64,
    own_cutoff_ms: u64,
    oldest: &mut Oldest,
) -> Result<(), StoreError> {
    let (store, id) = (&timeline.store, timeline.id());
    let mut catalog = Catalog::load(store).await?;
    // This comes first, because the overlap with a rival expires with the own snapshots.
    record_rivals(timeline, &mut catalog);
    expire_snapshots(&mut timeline.manifest.borrow_mut(), own_cutoff_ms);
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

/// Adds the rivals of the running timeline to its manifest and to `catalog`. Reports new ones.
fn record_rivals(timeline: &Timeline, catalog: &mut Catalog) {
    let mut manifest = timeline.manifest.borrow_mut();
    for rival in catalog.rivals(&manifest.id) {
        if manifest.rivals.insert(rival.clone()) {
            let error = format!(
                "Another primary has written the timeline {rival} for the same keys. Give each \
                 deployment its own backup-url. Neither timeline expires until you delete one"
            );
            tracing::warn!("{error}");
            Backup::of(&timeline.server).status().record_error(&error);
        }
    }
    if let Some(stored) = catalog.timelines.iter_mut().find(|it| it.id == manifest.id) {
        stored.rivals.clone_from(&manifest.rivals);
    }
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
