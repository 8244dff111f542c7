//! `tsubame backup list`: shows the manifests. It reads no other object.

use serde_json::json;
use tsubame_backup::Store;
use tsubame_backup::ancestry::Succession;
use tsubame_backup::catalog::{Catalog, Goal};
use tsubame_backup::format::format_time;
use tsubame_storage::stats::human_bytes;

use crate::common::{Report, Result, Session, describe_slots};

pub(super) async fn run(session: &Session, store: &Store) -> Result<()> {
    let (report, catalog) = (&session.report, Catalog::load(store).await?);
    catalog.damaged.iter().for_each(|(_, error)| report.warn(error.to_string()));
    if catalog.backups.is_empty() && catalog.latest_ms().is_none() {
        report.say(&format!("{} has no complete backup.", store.url()));
    }
    show_backups(report, &catalog);
    show_timelines(report, &catalog);
    show_branches(report, &catalog);
    show_windows(report, &catalog);
    Ok(())
}

fn show_backups(report: &Report, catalog: &Catalog) {
    if !catalog.backups.is_empty() {
        report.say(&format!("{:27}{:26}{:8}SIZE", "BACKUP", "TIME", "SHARDS"));
    }
    let rows = catalog.backups.iter().map(|backup| {
        let (id, time, shards) = (&backup.id, format_time(backup.time_ms()), backup.shards.len());
        let bytes = backup.shards.iter().map(|shard| shard.file.bytes).sum();
        report.say(&format!("{id:27}{time:26}{shards:<8}{}", human_bytes(bytes)));
        json!({ "id": id, "time": time, "shards": shards, "bytes": bytes })
    });
    report.set("backups", rows.collect());
}

fn show_timelines(report: &Report, catalog: &Catalog) {
    let successions = catalog.successions();
    if catalog.latest_ms().is_some() {
        report.say(&format!(
            "{:27}{:26}{:26}{:7}{:27}NODE",
            "TIMELINE", "FROM", "UNTIL", "SLOTS", "PARENT"
        ));
    }
    let rows = catalog.timelines.iter().filter_map(|timeline| {
        let from_ms = timeline.snapshots.first()?.time_ms;
        let last = timeline.ownership.last().filter(|it| it.until_ms >= from_ms)?;
        let (from, until) = (format_time(from_ms), format_time(last.until_ms));
        let (id, slots) = (&timeline.id, last.slots.iter().count());
        let node = timeline.node_id.as_deref().unwrap_or("standalone");
        let parent = successions.iter().rfind(|it| it.child.id == *id).map(|it| &*it.parent.id);
        report.say(&format!(
            "{id:27}{from:26}{until:26}{slots:<7}{:27}{node}",
            parent.unwrap_or("-")
        ));
        let node = &timeline.node_id;
        Some(json!({
            "id": id, "from": from, "until": until, "slots": last.slots, "node": node,
            "parent": parent,
        }))
    });
    report.set("timelines", rows.collect());
}

fn show_branches(report: &Report, catalog: &Catalog) {
    let branches = catalog.branches();
    let rows = branches.iter().map(|branch| {
        let (parent, until) = (&branch.parent.id, format_time(branch.parent_time_ms));
        report.say(&format!("Branch after {until}: {}.", describe_branch(branch)));
        let slots = branch.slots.ranges();
        json!({ "id": branch.child.id, "parent": parent, "until": until, "slots": slots })
    });
    report.set("branches", rows.collect());
}

pub(super) fn describe_branch(Succession { parent, child, slots, .. }: &Succession<'_>) -> String {
    let start = if child.has_started_empty { "no keys" } else { "older or unrelated data" };
    let slots = describe_slots(slots);
    format!("the timeline {} started with {start} after {}, for {slots}", child.id, parent.id)
}

fn show_windows(report: &Report, catalog: &Catalog) {
    let rows = catalog.windows().into_iter().map(|(from_ms, until_ms)| {
        let (from, until) = (format_time(from_ms), format_time(until_ms));
        report.say(&format!("Any time from {from} until {until} can be restored."));
        json!({ "from": from, "until": until })
    });
    report.set("windows", rows.collect());
    let missing = catalog.select(Goal::Latest).missing;
    if catalog.latest_ms().is_some() && !missing.is_empty() {
        report.warn(format!("no timeline has {}", describe_slots(&missing)));
    }
}
