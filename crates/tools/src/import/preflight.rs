//! Finds out whether the source can move, without changing either side.

use std::cell::Cell;

use serde_json::json;
use tsubame_base::sys::unix_ms;

use super::feed::Notifications;
use super::feed_streams::FeedStreams;
use super::losses::Losses;
use super::source::SourceSide;
use super::survey::Survey;
use super::{Args, compatibility, functions, indexes};
use crate::ServerCommands;
use crate::common::{Deployment, Error, Node, Report, Result, protection};

/// A larger difference between two clocks changes the TTLs too much.
const CLOCK_SKEW_MAX_MS: i64 = 2000;

/// Fails with all reasons why the import must not start.
pub(super) async fn run(
    report: &Report,
    args: &Args,
    commands: ServerCommands,
    side: &SourceSide,
    target: Option<&Deployment>,
    losses: &Losses<'_>,
) -> Result<()> {
    let source = &side.deployment;
    let mut problems = match target {
        Some(target) => check_target(report, args, source, target).await?,
        None => Vec::new(),
    };
    // An import need not read all keys to fail.
    if problems.is_empty() || args.check {
        compatibility::report_server(report, &source.primaries[0]).await?;
        let missing = compatibility::missing_commands(source, (commands.acl_catalog)()).await?;
        if !missing.is_empty() {
            let names = Vec::from_iter(missing.keys().map(String::as_str)).join(", ");
            let text = format!("the source has run commands that Tsubame lacks: {names}");
            if args.check { problems.push(text) } else { report.warn(text) }
        }
        report.set("missing_commands", json!(missing));
        let target_node = target.map(|target| &target.primaries[0]);
        compatibility::report_settings(report, &source.primaries[0], target_node).await?;
        compatibility::report_users(report, source, target).await?;
        let notifications = Notifications::read(&source.primaries).await?;
        report.say(notifications.describe());
        report.set("notifications", notifications.name().into());
        let codes = functions::read(source, losses).await?.unwrap_or_default();
        if let Some(target) = target.filter(|_| !args.replace)
            && let Some(name) = functions::find_conflict(target, &codes).await?
        {
            let remedy = "Use --replace to overwrite it";
            problems
                .push(format!("the target has another version of the library {name}. {remedy}"));
        }
        problems.extend(indexes::check(report, (source, target), args.replace, losses).await?);
        if let Some(target) = target {
            let nodes = source.primaries.iter().chain(&target.primaries);
            let skew = check_clocks(nodes, !side.has_expiry_times).await?;
            skew.map_or(Ok(()), |loss| losses.add(loss))?;
        }
        if !side.has_flags && source.sum("stats", |it| it.number("blessed_keys")).await? > 0 {
            losses
                .add("the source denies BLESS GET, so its keys lose their protection".to_owned())?;
        }
        let (total, listed) = (source.key_count().await?, Cell::new(0));
        let progress = report.progress("Checking keys", total);
        let advance = |count| {
            listed.set(listed.get() + count);
            progress.inc(count);
        };
        let survey = match Survey::read(side, losses, advance).await {
            Ok((survey, ())) => survey,
            Err(error) => return source.check_unchanged().await.and(Err(error)),
        };
        progress.finish();
        if side.may_hide_keys && listed.get() < total {
            let count = total - listed.get();
            losses.add(format!("the source hides {count} key(s) from a user without %R~*"))?;
        }
        survey.report(report);
        if let Some(target) = target.filter(|_| !args.skip_memory_check) {
            let shortages = survey.check_space(report, target).await?;
            problems.extend(shortages.into_iter().map(|it| it + ", or use --skip-memory-check"));
        }
        problems.extend(losses.end_preflight());
    }
    report.set("problems", json!(problems));
    fail_with(problems)
}

pub(super) fn fail_with(problems: impl IntoIterator<Item = String>) -> Result<()> {
    let problems = Vec::from_iter(problems);
    if problems.is_empty() { Ok(()) } else { Err(Error::Other(problems.join(".\nAlso, "))) }
}

/// Returns a problem if the target could lose the keys that it receives.
pub(super) async fn check_ready(target: &Deployment) -> Result<Option<String>> {
    for node in &target.primaries {
        if node.info("persistence").await?.number("loading") == 1 {
            return Ok(Some(format!("{} is still loading its data", node.address)));
        }
    }
    indexes::check_timers(&target.primaries[0]).await
}

/// Returns the reasons why this target cannot receive the keys.
async fn check_target(
    report: &Report,
    args: &Args,
    source: &Deployment,
    target: &Deployment,
) -> Result<Vec<String>> {
    let (from, to) = (&source.address, &target.address);
    if !source.replication_ids().await?.is_disjoint(&target.replication_ids().await?) {
        return Ok(vec!["the source is the target or one of its replicas".to_owned()]);
    }
    // The next two checks catch addresses that were given in the wrong order.
    if target.primaries[0].info("server").await?.text("tsubame_version").is_empty() {
        return Ok(vec![format!("the target {to} is not a Tsubame server")]);
    }
    let keys = source.key_count().await?;
    let existing = FeedStreams::of(target).await?.count_other_keys(target).await?;
    let mut problems = Vec::from_iter(check_ready(target).await?);
    if keys == 0 && existing > 0 {
        problems.push(format!("the source is empty, but the target has {existing} key(s)"));
    } else if existing > 0 && !args.replace {
        let remedy = "Use --replace to overwrite or delete them";
        problems.push(format!("the target has {existing} key(s). {remedy}"));
    }
    if !args.force {
        problems.extend(check_protection(source, target).await?);
    }
    if let Some(last) = source.databases().await?.pop_last()
        && let Err(error) = target.connector.connect_to_keys(to, last).await
    {
        problems.push(error.to_string());
    }
    if source.owners.is_empty() && !target.owners.is_empty() {
        report.say("The target is a cluster, so the keys of each command must be in one slot.");
    }
    report.step(json!({ "action": "import", "node": to, "from": from, "keys": keys }));
    if existing > 0 && problems.is_empty() {
        report.say(&format!("The import overwrites or deletes the {existing} key(s) of {to}."));
        report.step(json!({ "action": "replace", "node": to, "keys": existing }));
    }
    Ok(problems)
}

/// Returns a problem if a primary of the target lacks an eviction rule or a feed of the source.
async fn check_protection(source: &Deployment, target: &Deployment) -> Result<Option<String>> {
    if source.primaries[0].info("server").await?.text("tsubame_version").is_empty() {
        return Ok(None);
    }
    let mut infos = Vec::new();
    for node in &target.primaries {
        infos.push(protection::read_info(node).await?);
    }
    for node in &source.primaries {
        let info = protection::read_info(node).await?;
        for side in target.primaries.iter().zip(&infos) {
            if let Some(problem) =
                protection::find_missing((node, &info), side, &[], "use --force").await?
            {
                return Ok(Some(problem));
            }
        }
    }
    Ok(None)
}

/// Expiry times are absolute, so a target whose clock is ahead would delete keys early.
pub(super) async fn check_clocks(
    nodes: impl IntoIterator<Item = &Node>,
    uses_own_clock: bool,
) -> Result<Option<String>> {
    // The bounds of each clock's difference from the tool's.
    let mut offsets = Vec::from_iter(uses_own_clock.then_some((0, 0)));
    for node in nodes {
        let before_ms = unix_ms() as i64;
        let time_ms = (node.info("server").await?.number("server_time_usec") / 1000) as i64;
        offsets.extend((time_ms > 0).then(|| (time_ms - unix_ms() as i64, time_ms - before_ms)));
    }
    let (latest, earliest) =
        (offsets.iter().map(|it| it.0).max(), offsets.iter().map(|it| it.1).min());
    let skew_ms = latest.zip(earliest).map_or(0, |(latest, earliest)| latest - earliest);
    let text = format!("the clocks differ by {} s, which changes TTLs", skew_ms / 1000);
    Ok((skew_ms >= CLOCK_SKEW_MAX_MS).then_some(text))
}
