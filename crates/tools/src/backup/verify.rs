//! `tsubame backup verify`: reads every object that a manifest refers to, decodes the
//! snapshots and replays the log as a restore does.

use std::path::{Path, PathBuf};
use std::pin::pin;

use futures_util::StreamExt;
use serde_json::json;
use tsubame_backup::catalog::{Catalog, Source};
use tsubame_backup::format::{FileInfo, Snapshot, TimelineManifest, shard_name, snapshot_name};
use tsubame_backup::{Store, StoreError};
use tsubame_cluster::SlotSet;

use super::load_catalog;
use super::stage::{DownloadError, LogReader, WorkDir, download, replay_log, segments};
use crate::common::{Error, Report, Result, Session};
use crate::import::{Contents, RdbFile};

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

pub(super) async fn run(
    session: &Session,
    store: &Store,
    ids: &[String],
    work_dir: Option<&Path>,
) -> Result<()> {
    let (report, catalog) = (&session.report, load_catalog(store, ids).await?);
    let (mut findings, dir) = (Findings::default(), WorkDir::create_in(work_dir)?);
    let files = Files { report, store, path: dir.join("snapshot.rdb") };
    for (_, error) in catalog.damaged {
        findings.add(Err(error))?;
    }
    for backup in &catalog.backups {
        for (number, shard) in backup.shards.iter().enumerate() {
            findings.add(files.check(shard_name(&backup.id, number), &shard.file).await?)?;
        }
    }
    for timeline in &catalog.timelines {
        check_timeline(&files, timeline, &mut findings).await?;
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

/// Checks RDB files, one at a time, in a local copy at `path`.
struct Files<'a> {
    report: &'a Report,
    store: &'a Store,
    path: PathBuf,
}

impl Files<'_> {
    /// The outer error is local, and the inner one concerns the object.
    async fn check(&self, name: String, info: &FileInfo) -> Result<Result<(), StoreError>> {
        match download(self.store, &name, info, &self.path).await {
            Err(DownloadError::Store(error)) => return Ok(Err(error)),
            result => result?,
        }
        let contents = self.read(&name).await;
        for loss in contents.iter().flat_map(Contents::unsupported_data) {
            self.report.warn(format!("{name}: {loss}. A restore needs --allow-gaps"));
        }
        Ok(contents.map(drop).map_err(|error| self.store.corrupt(&name, error.to_string())))
    }

    async fn read(&self, name: &str) -> Result<Contents> {
        Contents::read(&[RdbFile { path: self.path.clone(), name: name.into(), slots: None }]).await
    }

    /// Applies the log to the snapshot that was checked last, up to the last time for which a
    /// restore uses that snapshot.
    async fn replay(&self, timeline: &TimelineManifest, index: usize, name: &str) -> Result<()> {
        let next = timeline.snapshots.get(index + 1);
        let limit_ms = next.map_or(u64::MAX, |next| next.time_ms.saturating_sub(1));
        let periods = timeline.ownership.iter().filter(|it| it.from_ms <= limit_ms);
        let time_ms = periods.map(|it| it.until_ms.min(limit_ms)).max().unwrap_or(0);
        let source = Source { timeline, time_ms, slots: SlotSet::new(), is_stale: false };
        match replay_log(self.store, &source, &timeline.snapshots[index], &self.path).await? {
            Some(failures) => Err(Error::Other(failures)),
            None => self.read(name).await.map(drop),
        }
    }
}

async fn check_timeline(
    files: &Files<'_>,
    timeline: &TimelineManifest,
    findings: &mut Findings,
) -> Result<()> {
    let store = files.store;
    // The primary deletes expired objects meanwhile. Those are before its current first snapshot.
    let is_deleted = async |is_before: &dyn Fn(&Snapshot) -> bool| {
        let current = Catalog::reload(store, &timeline.id).await?.unwrap_or_default();
        Ok::<_, Error>(current.snapshots.first().is_none_or(is_before))
    };
    let has_expired = async |result: &Result<(), StoreError>,
                             is_before: &dyn Fn(&Snapshot) -> bool| {
        let is_missing = matches!(result, Err(StoreError::Missing { .. }));
        Ok::<_, Error>(is_missing && is_deleted(is_before).await?)
    };
    let Some(Snapshot { first_segment, .. }) = timeline.snapshots.first() else { return Ok(()) };
    let mut segments = pin!(segments(store, timeline, *first_segment));
    let (mut log, mut is_log_intact) = (LogReader::new(store, timeline), true);
    while let Some((number, object)) = segments.next().await {
        let result = log.decode(number, object).map(drop);
        if !has_expired(&result, &|first| number < first.first_segment).await? {
            is_log_intact &= result.is_ok();
            findings.add(result)?;
        }
    }
    for (index, snapshot) in timeline.snapshots.iter().enumerate() {
        let name = snapshot_name(&timeline.id, snapshot.number);
        let is_before = |first: &Snapshot| snapshot.number < first.number;
        let mut result = files.check(name.clone(), &snapshot.file).await?;
        if result.is_ok()
            && is_log_intact
            && let Err(error) = files.replay(timeline, index, &name).await
            && !is_deleted(&is_before).await?
        {
            result = Err(store.corrupt(&name, error.to_string()));
        }
        if !has_expired(&result, &is_before).await? {
            findings.add(result)?;
        }
    }
    Ok(())
}
