//! `tsubame backup verify`: reads every object that a manifest refers to.

use std::pin::pin;

use futures_util::StreamExt;
use serde_json::json;
use tsubame_backup::catalog::Catalog;
use tsubame_backup::format::{FileInfo, Snapshot, TimelineManifest, shard_name, snapshot_name};
use tsubame_backup::{Store, StoreError};

use super::load_catalog;
use super::stage::{LogReader, segments};
use crate::common::{Error, Result, Session};

/// The report names at most this many objects.
const PROBLEMS_MAX: usize = 100;

#[derive(Default)]
struct Findings {
    objects: u64,
    damaged: u64,
    problems: Vec<String>,
}

impl Findings {
    /// Counts one object. Fails if the storage could not be asked.
    fn add(&mut self, result: Result<(), StoreError>) -> Result<()> {
        self.objects += 1;
        match result {
            Err(error) if error.is_damage() => {
                self.damaged += 1;
                if self.problems.len() < PROBLEMS_MAX {
                    self.problems.push(error.to_string());
                }
                Ok(())
            }
            result => Ok(result?),
        }
    }
}

pub(super) async fn run(session: &Session, store: &Store, ids: &[String]) -> Result<()> {
    let (report, catalog) = (&session.report, load_catalog(store, ids).await?);
    let mut findings = Findings::default();
    for (_, error) in catalog.damaged {
        findings.add(Err(error))?;
    }
    for backup in &catalog.backups {
        for (number, shard) in backup.shards.iter().enumerate() {
            findings.add(check_file(store, &shard_name(&backup.id, number), &shard.file).await)?;
        }
    }
    for timeline in &catalog.timelines {
        check_timeline(store, timeline, &mut findings).await?;
    }
    let Findings { objects, damaged, problems } = findings;
    report.set("verify", json!({ "objects": objects, "damaged": damaged, "problems": problems }));
    problems.iter().for_each(|problem| report.say(&format!("Error: {problem}.")));
    if let Some(first) = problems.first() {
        return Err(Error::Other(format!("{damaged} of {objects} object(s) are damaged: {first}")));
    }
    report.say(&format!("Verified {objects} object(s)."));
    Ok(())
}

async fn check_file(store: &Store, name: &str, file: &FileInfo) -> Result<(), StoreError> {
    store.download(name, file, |_| Ok(())).await
}

async fn check_timeline(
    store: &Store,
    timeline: &TimelineManifest,
    findings: &mut Findings,
) -> Result<()> {
    // The primary deletes expired objects meanwhile. Those are before its current first snapshot.
    let has_expired = async |result: &Result<(), StoreError>,
                             is_before: &dyn Fn(&Snapshot) -> bool| {
        if !matches!(result, Err(StoreError::Missing { .. })) {
            return Ok::<_, Error>(false);
        }
        let current = Catalog::reload(store, &timeline.id).await?.unwrap_or_default();
        Ok(current.snapshots.first().is_none_or(is_before))
    };
    for snapshot in &timeline.snapshots {
        let name = snapshot_name(&timeline.id, snapshot.number);
        let result = check_file(store, &name, &snapshot.file).await;
        if !has_expired(&result, &|first| snapshot.number < first.number).await? {
            findings.add(result)?;
        }
    }
    let Some(Snapshot { first_segment, .. }) = timeline.snapshots.first() else { return Ok(()) };
    let mut segments = pin!(segments(store, timeline, *first_segment));
    let mut log = LogReader::new(store, timeline);
    while let Some((number, object)) = segments.next().await {
        let result = log.decode(number, object).map(drop);
        if !has_expired(&result, &|first| number < first.first_segment).await? {
            findings.add(result)?;
        }
    }
    Ok(())
}
