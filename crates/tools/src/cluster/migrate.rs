//! Moves slots with `CLUSTER MIGRATESLOTS`.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use indicatif::ProgressBar;
use tsubame_client::Value;
use tsubame_cluster::SlotSet;
use tsubame_cluster::import_limit::NO_ROOM_FOR_IMPORT;

use super::apply::{range_args, retry};
use super::capacity;
use super::plan::{Move, Plan};
use crate::common::topology::{Cluster, Member};
use crate::common::{Error, Node, Result, Session, wait_for};

/// The number of slots in one migration. Each migration pauses writes once, and is the unit of
/// progress that a failure loses.
const SLOTS_PER_MIGRATION: usize = 1024;

/// A target cannot evict keys while it imports them, so one migration moves at most 1/N of a cache.
const CACHE_DIVISOR: usize = 8;

/// An entry of `CLUSTER GETSLOTMIGRATIONS`.
struct Job(HashMap<String, Value>);

impl Job {
    async fn list(node: &Node) -> Result<Vec<Self>> {
        let jobs: Vec<Value> = node.call("CLUSTER GETSLOTMIGRATIONS", &[]).await?;
        Ok(jobs.into_iter().map(|job| Self(fields(job))).collect())
    }

    fn get(&self, field: &str) -> &str {
        self.0.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    fn is_export(&self) -> bool {
        self.get("operation") == "EXPORT"
    }

    fn has_ended(&self) -> bool {
        matches!(self.get("state"), "success" | "failed" | "cancelled")
    }
}

/// Converts a map reply. Any other reply has no fields.
pub(super) fn fields(reply: Value) -> HashMap<String, Value> {
    tsubame_client::FromReply::from_reply(reply).unwrap_or_default()
}

/// Returns `true` if `node` is exporting slots.
pub(super) async fn is_running(node: &Node) -> Result<bool> {
    match Job::list(node).await {
        Ok(jobs) => Ok(jobs.iter().any(|job| job.is_export() && !job.has_ended())),
        // Redis and older versions of Valkey lack the command.
        Err(error) if error.reply().is_some_and(|reply| reply.starts_with("ERR")) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Like [`Cluster::load`], but first waits for running slot migrations, which an interrupted
/// command may have left, and for the nodes to agree on the owners of the slots.
pub(super) async fn load_stable(session: &Session, address: &str) -> Result<Cluster> {
    let mut cluster = Cluster { members: Vec::new() };
    let goal = "slot migrations to end and the nodes to agree on the owners of the slots";
    wait_for(goal, session.timeout, async || {
        cluster = Cluster::load(&session.connector, address).await?;
        for (_, node) in cluster.reachable() {
            if is_running(node).await? {
                return Ok(false);
            }
        }
        Ok(cluster.find_disagreeing().await?.is_none())
    })
    .await?;
    Ok(cluster)
}

/// Performs the moves, which must be sorted by source. The sources work in parallel.
pub(super) async fn run(session: &Session, cluster: &Cluster, plan: &Plan) -> Result<()> {
    let (members, moves) = (&cluster.members, &plan.moves);
    if moves.is_empty() {
        return Ok(());
    }
    let total = moves.iter().map(|it| u64::from(it.slots.len())).sum();
    let progress = session.report.progress("Moving slots", total);
    let by_source = moves.chunk_by(|a, b| a.source == b.source);
    try_join_all(
        by_source.map(|moves| run_source(session, members, moves, plan.allows_eviction, &progress)),
    )
    .await?;
    progress.finish();
    Ok(())
}

/// Returns the slots of one migration. `source` has the slots that remain after its `moves`.
fn chunk_slots(source: &Member, moves: &[Move]) -> usize {
    let has_cache = source.info.database_stats().values().any(|it| it.is_cache && it.bytes > 0);
    let slots = source.slots.len() + moves.iter().map(|it| it.slots.len()).sum::<u16>();
    let share = (usize::from(slots) / CACHE_DIVISOR).clamp(1, SLOTS_PER_MIGRATION);
    if has_cache { share } else { SLOTS_PER_MIGRATION }
}

async fn run_source(
    session: &Session,
    members: &[Member],
    moves: &[Move],
    allows_eviction: bool,
    progress: &ProgressBar,
) -> Result<()> {
    for Move { source, target, slots } in moves {
        let chunk_slots = chunk_slots(&members[*source], moves);
        for chunk in slots.iter().collect::<Vec<u16>>().chunks(chunk_slots) {
            let slots = chunk.iter().copied().collect();
            migrate(session, &members[*source], &members[*target], &slots, allows_eviction).await?;
            progress.inc(chunk.len() as u64);
        }
    }
    Ok(())
}

async fn migrate(
    session: &Session,
    source: &Member,
    target: &Member,
    slots: &SlotSet,
    allows_eviction: bool,
) -> Result<()> {
    let node = source.node()?;
    let earlier = Job::list(node).await?;
    let ranges = range_args(slots);
    let mut args = vec!["SLOTSRANGE"];
    args.extend(ranges.iter().map(String::as_str));
    args.extend(["NODE", target.id.as_str()]);
    if !allows_eviction && capacity::supports_noevict(source, target) {
        args.push("NOEVICT");
    }
    // A primary refuses to move slots for a short time after its start.
    retry(session, node, "CLUSTER MIGRATESLOTS", &args).await?;
    let is_ours = |job: &Job| {
        job.is_export()
            && job.get("target_node") == target.id.as_str()
            && earlier.iter().all(|other| other.get("name") != job.get("name"))
    };
    // The nodes fail a migration that makes no progress, so this needs no time limit.
    wait_for("the migration", Duration::MAX, async || {
        let cause = match Job::list(node).await?.into_iter().find(is_ours) {
            Some(job) if !job.has_ended() => return Ok(false),
            Some(job) if job.get("state") == "success" => return Ok(true),
            Some(job) => find_cause(session, &job, target).await,
            None => "the source no longer lists it".to_owned(),
        };
        let advice = if cause == NO_ROOM_FOR_IMPORT {
            "Raise that limit or the one in its database-limits, or use --allow-eviction"
        } else {
            "Run the command again to continue"
        };
        Err(Error::Other(format!(
            "the migration from {} to {} failed: {cause}. {advice}",
            source.address, target.address
        )))
    })
    .await
}

/// Returns the reason why `export` has failed. If the target has closed the connection, only the
/// target knows the reason, and reports it after it has deleted the imported keys.
async fn find_cause(session: &Session, export: &Job, target: &Member) -> String {
    let mut cause = export.get("message").to_owned();
    if cause.starts_with("Connection lost") {
        _ = wait_for("the import to end", session.timeout, async || {
            let imports = Job::list(target.node()?).await?;
            let import = imports.iter().find(|job| job.get("name") == export.get("name"));
            let message = import.map_or("", |job| job.get("message"));
            if !message.is_empty() && !message.starts_with("Connection lost") {
                message.clone_into(&mut cause);
            }
            Ok(import.is_none_or(Job::has_ended))
        })
        .await;
    }
    cause
}
