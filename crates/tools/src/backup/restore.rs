//! `tsubame backup restore`.
//!
//! The target is changed last. Before that, every needed object is downloaded and verified
//! ([`super::stage`]), and every key is decoded ([`Restore::prepare`]).

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tsubame_backup::Store;
use tsubame_backup::catalog::{Catalog, Goal, Selection};
use tsubame_backup::format::{BackupManifest, TimelineManifest, format_time};
use tsubame_base::CompactSort;
use tsubame_base::sys::unix_ms;
use tsubame_cluster::SlotSet;

use super::args::RestoreArgs;
use super::list::describe_branch;
use super::stage::{WorkDir, stage_shard, stage_source};
use super::{load_catalog, open_existing};
use crate::common::{Error, Interrupt, Report, Result, Session, describe_slots};
use crate::import::{RdbFile, Restore};

/// The clocks of the servers may be this far ahead of the clock of the tool.
const CLOCK_TOLERANCE_MS: u64 = 10_000;

/// A time that has not been uploaded is waited for until it is this old.
const UPLOAD_WAIT_MS: u64 = 3000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(
    session: &Session,
    args: &RestoreArgs,
    interrupt: &Interrupt,
) -> Result<()> {
    let report = &session.report;
    let dir = WorkDir::create_in(args.work_dir.as_deref())?;
    let restore = interrupt.or(prepare(session, args, &dir)).await?;
    let (keys, expired) = (restore.key_count, restore.contents.expired);
    report.set("restore", json!({ "keys": keys, "expired_keys": expired }));
    if expired > 0 {
        report.say(&format!("Skipping {expired} key(s) whose expiry time has passed"));
    }
    if report.is_dry_run {
        report.say(&format!("{keys} key(s) can be restored."));
        report.say("This was a dry run. Nothing has changed.");
        return Ok(());
    }
    let different = interrupt.or(restore.run(report)).await.map_err(|error| {
        let advice = "The target is incomplete: empty it before you restore again";
        Error::Other(format!("{}. {advice}", error.to_string().trim_end_matches('.')))
    })?;
    if different > 0 {
        return Err(Error::Other(format!(
            "{different} of the {keys} restored key(s) differ or are unverified"
        )));
    }
    report.say(&format!("Restored {keys} key(s) to {}.", args.to));
    Ok(())
}

/// Does everything that leaves the target unchanged.
async fn prepare(session: &Session, args: &RestoreArgs, dir: &WorkDir) -> Result<Restore> {
    // This refuses a wrong target before the download.
    Restore::connect(session, &args.to).await?;
    let files = match &args.sources[..] {
        [url] if !Path::new(url).is_file() && !url.ends_with(".rdb") => {
            stage_backup(&session.report, &open_existing(url)?, args, dir).await?
        }
        paths => plain_files(paths, args)?,
    };
    let is_chosen = args.at.is_some() || !args.id.is_empty() || files[0].slots.is_none();
    if !args.force {
        Restore::check_feeds(session, &files, &args.to).await?;
    }
    let restore = Restore::prepare(session, files, &args.to, args.allow_gaps).await?;
    if restore.key_count == 0 && !is_chosen {
        // A server that replaces a lost one starts a backup of its own, empty data set.
        return Err(Error::Other(
            "the newest backup has no keys. Run `tsubame backup list`, and choose an earlier one \
             with --at or --id"
                .to_owned(),
        ));
    }
    Ok(restore)
}

fn plain_files(paths: &[String], args: &RestoreArgs) -> Result<Vec<RdbFile>> {
    if args.at.is_some() || !args.id.is_empty() {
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
    let catalog = load_current_catalog(store, args).await?;
    for (_, error) in &catalog.damaged {
        allow_gap(report, args, error.to_string())?;
    }
    if args.at.is_none() && args.id.is_empty() {
        check_branches(&catalog)?;
    }
    let is_newest = |backup: &&BackupManifest| Some(backup.time_ms()) > catalog.latest_ms();
    let (mut files, wants_newest) = (Vec::new(), args.at.is_none_or(|goal| goal == Goal::Latest));
    let path = |number: usize| dir.join(&format!("{number}.rdb"));
    if let Some(backup) = catalog.backups.last().filter(is_newest).filter(|_| wants_newest) {
        let (id, time) = (&backup.id, format_time(backup.time_ms()));
        report.say(&format!("Reading the backup {id} of {time}"));
        report.step(json!({ "action": "read", "id": id, "time": time }));
        for number in 0..backup.shards.len() {
            files.push(stage_shard(store, backup, number, path(number)).await?);
        }
        return Ok(files);
    }
    let mut selection = catalog.select(choose_goal(args, &catalog)?);
    check_selection(report, args, &catalog, &selection)?;
    if wants_newest {
        warn_about_unusable_timelines(report, &catalog, &selection);
    }
    // The newest version of a function library is loaded last.
    selection.sources.compact_sort_by_key(|source| source.time_ms);
    for (number, source) in selection.sources.iter().enumerate() {
        let (id, time) = (&source.timeline.id, format_time(source.time_ms));
        let slots = describe_slots(&source.slots);
        report.say(&format!("Reading {slots} from the timeline {id} as of {time}"));
        let slots = source.slots.ranges();
        report.step(json!({ "action": "read", "id": id, "time": time, "slots": slots }));
        let (file, failures) = stage_source(report, store, source, path(number)).await?;
        failures.map_or(Ok(()), |problem| allow_gap(report, args, problem))?;
        files.push(file);
    }
    Ok(files)
}

/// Reads the catalog. If `--at` is very recent, waits for the next upload.
async fn load_current_catalog(store: &Store, args: &RestoreArgs) -> Result<Catalog> {
    loop {
        let catalog = load_catalog(store, &args.id).await?;
        let is_pending = args.at.is_some_and(|goal| {
            let Goal::At(time_ms) = goal else { return false };
            time_ms.abs_diff(unix_ms()) < UPLOAD_WAIT_MS
                && catalog.select(Goal::At(time_ms)).sources.iter().any(|source| source.is_stale)
        });
        if !is_pending {
            return Ok(catalog);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn choose_goal(args: &RestoreArgs, catalog: &Catalog) -> Result<Goal> {
    let is_ahead = |it: &&TimelineManifest| {
        it.time_ms > unix_ms() + CLOCK_TOLERANCE_MS && !it.snapshots.is_empty()
    };
    match (args.at, catalog.timelines.iter().find(is_ahead)) {
        (Some(goal @ Goal::At(_)), _) => Ok(goal),
        // A clock is or was wrong, so the timeline that ends last may not be the newest one.
        (_, Some(timeline)) if args.id.is_empty() => Err(Error::Other(format!(
            "the timeline {} ends in the future, at {}, so the newest state is unknown. Check the \
             clocks, and choose the timelines with --id",
            timeline.id,
            format_time(timeline.time_ms)
        ))),
        _ => Ok(Goal::Latest),
    }
}

/// Fails if the newest state may lack writes that an earlier timeline has.
fn check_branches(catalog: &Catalog) -> Result<()> {
    let branches = catalog.branches();
    let Some(last_ms) = branches.last().map(|branch| branch.parent_time_ms) else { return Ok(()) };
    // Other shards may have stopped a little earlier.
    let window = catalog.windows().into_iter().rfind(|(from_ms, _)| *from_ms <= last_ms);
    let descriptions: Vec<_> = branches.iter().map(describe_branch).collect();
    Err(Error::Other(format!(
        "{}. Choose --at {} for the state before that, or --at newest",
        descriptions.join("; "),
        format_time(window.map_or(last_ms, |(_, until_ms)| until_ms.min(last_ms)))
    )))
}

/// Warns about writes that are newer than the selection, but cannot be restored.
fn warn_about_unusable_timelines(report: &Report, catalog: &Catalog, selection: &Selection<'_>) {
    let oldest_ms = selection.sources.iter().map(|source| source.time_ms).min().unwrap_or(0);
    let is_unusable = |it: &&TimelineManifest| it.snapshots.is_empty() && it.next_segment > 0;
    for timeline in catalog.timelines.iter().filter(is_unusable).filter(|it| it.time_ms > oldest_ms)
    {
        report.warn(format!("the timeline {} has newer writes, but no snapshot", timeline.id));
    }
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
    if let Some([first, second]) = selection.conflicting {
        return Err(Error::Other(format!(
            "the timelines {} and {} had the same slots at {time}. Choose the timelines with --id",
            first.id, second.id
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
