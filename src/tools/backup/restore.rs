//! `tsubame backup restore`.
//!
//! The target is changed last. Before that, every needed object is downloaded and verified
//! ([`super::stage`]), and every key is decoded ([`super::load`]).

use std::path::Path;

use serde_json::json;
use tsubame_cluster::SlotSet;

use super::args::RestoreArgs;
use super::load::{Contents, Target};
use super::rdb_file::RdbFile;
use super::stage::{WorkDir, stage_shard, stage_source};
use super::{load_catalog, open};
use crate::backup::Store;
use crate::backup::catalog::{Catalog, Goal, Selection};
use crate::backup::format::{BackupManifest, format_time};
use crate::tools::cluster::{Error, Report, Result, Session, describe_slots};

pub(super) async fn run(session: &Session, args: &RestoreArgs) -> Result<()> {
    let report = &session.report;
    // This refuses a wrong target before the download.
    Target::connect(session, &args.to).await?;
    let dir = WorkDir::create(&args.work_dir.clone().unwrap_or_else(std::env::temp_dir))?;
    let files = match &args.sources[..] {
        [url] if !Path::new(url).is_file() && !url.ends_with(".rdb") => {
            stage_backup(report, &open(url)?, args, &dir).await?
        }
        paths => plain_files(paths, args)?,
    };
    let contents = Contents::read(&files).await?;
    let Contents { keys, expired, .. } = contents;
    let is_chosen = args.at.is_some() || args.id.is_some() || files[0].slots.is_none();
    if keys == 0 && !is_chosen {
        // A server that replaces a lost one starts a backup of its own, empty data set.
        return Err(Error::Other(
            "the newest backup has no keys. Run `tsubame backup list`, and choose an earlier one \
             with --at or --id"
                .to_owned(),
        ));
    }
    let mut target = Target::connect(session, &args.to).await?;
    target.check(&contents).await?;
    report.set("restore", json!({ "keys": keys, "expired_keys": expired }));
    if expired > 0 {
        report.say(&format!("Skip {expired} key(s) whose expiry time has passed"));
    }
    if report.is_dry_run {
        report.say(&format!("{keys} key(s) can be restored."));
        report.say("This was a dry run. Nothing has changed.");
        return Ok(());
    }
    target.load(session, &files, &contents).await.map_err(|error| {
        let advice = "The target is incomplete: empty it before you restore again";
        Error::Other(format!("{}. {advice}", error.to_string().trim_end_matches('.')))
    })?;
    report.say(&format!("Restored {keys} key(s) to {}.", args.to));
    Ok(())
}

fn plain_files(paths: &[String], args: &RestoreArgs) -> Result<Vec<RdbFile>> {
    if args.at.is_some() || args.id.is_some() {
        return Err(Error::Other("--at and --id need a backup URL, not RDB files".to_owned()));
    }
    let file = |path: &String| RdbFile { path: path.into(), name: path.clone(), slots: None };
    Ok(paths.iter().map(file).collect())
}

/// Chooses the backup or the timelines, and writes their data to `dir`. Returns at least one file.
async fn stage_backup(
    report: &Report,
    store: &Store,
    args: &RestoreArgs,
    dir: &WorkDir,
) -> Result<Vec<RdbFile>> {
    let catalog = load_catalog(store, args.id.as_deref()).await?;
    for (_, error) in &catalog.damaged {
        allow_gap(report, args, error.to_string())?;
    }
    let is_newest = |backup: &&BackupManifest| Some(backup.time_ms()) > catalog.latest_ms();
    let mut files = Vec::new();
    let path = |number: usize| dir.join(&format!("{number}.rdb"));
    if let Some(backup) = catalog.backups.last().filter(is_newest).filter(|_| args.at.is_none()) {
        let (id, time) = (&backup.id, format_time(backup.time_ms()));
        report.say(&format!("Read the backup {id} of {time}"));
        report.step(json!({ "action": "read", "id": id, "time": time }));
        for number in 0..backup.shards.len() {
            files.push(stage_shard(store, backup, number, path(number)).await?);
        }
        return Ok(files);
    }
    let mut selection = catalog.select(args.at.map_or(Goal::Latest, Goal::At));
    check_selection(report, args, &catalog, &selection)?;
    // The newest version of a function library is loaded last.
    selection.sources.sort_by_key(|source| source.time_ms);
    for (number, source) in selection.sources.iter().enumerate() {
        let (id, time) = (&source.timeline.id, format_time(source.time_ms));
        let slots = describe_slots(&source.slots);
        report.say(&format!("Read {slots} from the timeline {id} as of {time}"));
        let slots = source.slots.ranges();
        report.step(json!({ "action": "read", "id": id, "time": time, "slots": slots }));
        let (file, failures) = stage_source(store, source, path(number)).await?;
        failures.map_or(Ok(()), |problem| allow_gap(report, args, problem))?;
        files.push(file);
    }
    Ok(files)
}

/// Fails unless the selection is the complete state at its time, or `--allow-gaps` accepts less.
fn check_selection(
    report: &Report,
    args: &RestoreArgs,
    catalog: &Catalog,
    selection: &Selection<'_>,
) -> Result<()> {
    let time = format_time(selection.time_ms);
    if selection.sources.is_empty() {
        let cause = match catalog.windows().first() {
            Some((from_ms, _)) => {
                format!("the continuous backup starts at {}", format_time(*from_ms))
            }
            None => "there is no continuous backup. Choose a one-time backup with --id".to_owned(),
        };
        return Err(Error::Other(format!("cannot restore {time}: {cause}")));
    }
    if !selection.conflicting.is_empty() {
        let ids: Vec<_> = selection.conflicting.iter().map(|it| it.id.as_str()).collect();
        return Err(Error::Other(format!(
            "several servers were primaries at {time}. Choose one timeline with --id: {}",
            ids.join(", ")
        )));
    }
    let stale = selection.sources.iter().filter(|source| source.is_stale);
    if let Some(oldest_ms) = stale.clone().map(|source| source.time_ms).min() {
        let slots: SlotSet = stale.flat_map(|source| source.slots.iter()).collect();
        let (slots, end) = (describe_slots(&slots), format_time(oldest_ms));
        allow_gap(
            report,
            args,
            format!("{time} is not in the backup of {slots}, which stops at {end}"),
        )?;
    }
    if !selection.missing.is_empty() {
        let slots = describe_slots(&selection.missing);
        allow_gap(report, args, format!("there is no backup of {slots} at or before {time}"))?;
    }
    Ok(())
}

fn allow_gap(report: &Report, args: &RestoreArgs, problem: String) -> Result<()> {
    if !args.allow_gaps {
        return Err(Error::Other(format!(
            "{problem}. Run `tsubame backup list` to see what can be restored, or add --allow-gaps \
             to restore what is available"
        )));
    }
    report.warn(problem);
    Ok(())
}
