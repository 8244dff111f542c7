//! Finds out whether the source can move, without changing either side.

use std::collections::BTreeMap;

use serde_json::{Map, json};
use tsubame_base::sys::unix_ms;
use tsubame_client::{SLOT_COUNT, Slot};

use super::dump::Form;
use super::feed::Notifications;
use super::losses::Losses;
use super::source::{SourceSide, State, scan};
use super::{Args, compatibility, functions, indexes};
use crate::ServerCommands;
use crate::common::{CompressionEstimate, Deployment, Error, Report, Result, compresses};

/// A larger difference between two clocks changes the TTLs too much.
const CLOCK_SKEW_MAX_MS: i64 = 2000;

/// The keys of the source.
#[derive(Default)]
struct Survey {
    /// The number of keys and their memory in bytes, by type.
    types: BTreeMap<&'static str, (u64, u64)>,
    /// The memory in bytes, by slot.
    slots: Vec<u64>,
    compression: CompressionEstimate,
    /// The number of keys that were read with ordinary commands.
    exported_count: u64,
}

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
        check_clocks(side, target, losses).await?;
        let survey = match survey(report, side, losses).await {
            Ok(survey) => survey,
            Err(error) => return source.check_unchanged().await.and(Err(error)),
        };
        survey.report(report);
        if let Some(target) = target.filter(|_| !args.skip_memory_check) {
            problems.extend(survey.check_memory(report, target).await?);
        }
        problems.extend(losses.end_preflight());
    }
    report.set("problems", json!(problems));
    if problems.is_empty() { Ok(()) } else { Err(Error::Other(problems.join(".\nAlso, "))) }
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
    let (keys, existing) = (source.key_count().await?, target.key_count().await?);
    let mut problems = Vec::new();
    if keys == 0 && existing > 0 {
        problems.push(format!("the source is empty, but the target has {existing} key(s)"));
    } else if existing > 0 && !args.replace {
        let remedy = "Use --replace to overwrite or delete them";
        problems.push(format!("the target has {existing} key(s). {remedy}"));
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

/// Expiry times are absolute, so a target whose clock is ahead would delete keys early.
async fn check_clocks(
    source: &SourceSide,
    target: Option<&Deployment>,
    losses: &Losses<'_>,
) -> Result<()> {
    let Some(target) = target else { return Ok(()) };
    // The bounds of each clock's difference from the tool's, which turns TTLs into expiry times.
    let mut offsets = Vec::from_iter((!source.has_expiry_times).then_some((0, 0)));
    for node in source.deployment.primaries.iter().chain(&target.primaries) {
        let before_ms = unix_ms() as i64;
        let time_ms = (node.info("server").await?.number("server_time_usec") / 1000) as i64;
        offsets.extend((time_ms > 0).then(|| (time_ms - unix_ms() as i64, time_ms - before_ms)));
    }
    let (latest, earliest) =
        (offsets.iter().map(|it| it.0).max(), offsets.iter().map(|it| it.1).min());
    match latest.zip(earliest).map(|(latest, earliest)| latest - earliest) {
        Some(skew_ms @ CLOCK_SKEW_MAX_MS..) => {
            losses.add(format!("the clocks differ by {} s, which changes TTLs", skew_ms / 1000))
        }
        _ => Ok(()),
    }
}

/// Reads all keys.
async fn survey(report: &Report, side: &SourceSide, losses: &Losses<'_>) -> Result<Survey> {
    let mut survey = Survey { slots: vec![0; SLOT_COUNT], ..Survey::default() };
    let progress = report.progress("Checking keys", side.deployment.key_count().await?);
    for number in side.deployment.databases().await? {
        let source = side.database(number).await?;
        scan(source.client(), None, async |batch| {
            let mut parts = source.divide(batch).await;
            while !parts.is_empty() {
                let keys = source.read(&mut parts).await?;
                losses.update(number, &keys)?;
                progress.inc(keys.len() as u64);
                for key in keys {
                    let State::Present(dump) = key.state else { continue };
                    let (count, bytes) = survey.types.entry(dump.type_name).or_default();
                    (*count, *bytes) = (*count + 1, *bytes + dump.memory_bytes);
                    survey.slots[usize::from(Slot::of(&key.name).get())] += dump.memory_bytes;
                    dump.add_to(&key.name, &mut survey.compression);
                    survey.exported_count += u64::from(matches!(dump.form, Form::Commands(_)));
                }
            }
            Ok(())
        })
        .await?;
    }
    progress.finish();
    Ok(survey)
}

impl Survey {
    fn report(&self, report: &Report) {
        let (mut types, total) = (Map::new(), self.slots.iter().sum::<u64>());
        for (name, (keys, bytes)) in &self.types {
            report.say(&format!("Type {name}: {keys} key(s), {:.1} MB", megabytes(*bytes)));
            types.insert((*name).to_owned(), json!({ "keys": keys, "memory_bytes": bytes }));
        }
        if let count @ 1.. = self.exported_count {
            report.say(&format!("{count} key(s) are read with ordinary commands instead of DUMP."));
        }
        report.say(&format!("The keys need about {:.1} MB of memory.", megabytes(total)));
        let count = self.exported_count;
        let data = json!({ "types": types, "memory_bytes": total, "keys_without_dump": count });
        report.set("data", data);
    }

    /// Returns a problem for each primary whose keys would exceed its `maxmemory` even compressed.
    async fn check_memory(&self, report: &Report, target: &Deployment) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        for (node, slots) in target.primaries.iter().zip(&target.slots) {
            let info = node.info("memory").await?;
            let bytes = slots.iter().map(|slot| self.slots[usize::from(slot)]).sum::<u64>();
            let (needed, limit) =
                (info.number("used_memory_startup") + bytes, info.number("maxmemory"));
            if (1..needed).contains(&limit)
                && node.info("tiered").await?.number("tiered_enabled") == 0
            {
                let text = format!(
                    "{} would need about {:.1} MB without compression, but its maxmemory is {:.1} MB",
                    node.address,
                    megabytes(needed),
                    megabytes(limit)
                );
                let saved = self.compression.saved_bytes_max(|slot| slots.contains(slot));
                if needed - saved <= limit && compresses(node).await {
                    report.warn(format!("{text}. The import fails if the keys shrink too little"));
                } else {
                    problems.push(format!("{text}. Raise it, or use --skip-memory-check"));
                }
            }
        }
        Ok(problems)
    }
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
