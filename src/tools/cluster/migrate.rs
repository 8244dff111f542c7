//! Moves slots with `CLUSTER MIGRATESLOTS`.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use indicatif::ProgressBar;
use tsubame_client::Value;
use tsubame_cluster::SlotSet;

use super::apply::{range_args, retry};
use super::plan::{Failover, Move, Plan};
use super::topology::{Cluster, Member};
use super::{Error, Node, Result, Session, wait_for, weights};

/// The number of slots in one migration. Each migration pauses writes once, and is the unit of
/// progress that a failure loses.
const SLOTS_PER_MIGRATION: usize = 1024;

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

/// Fails if the target of a move or a promoted replica would exceed its `maxmemory`. It would then
/// evict keys or refuse writes.
pub(super) async fn check_capacity(cluster: &Cluster, plan: &Plan) -> Result<()> {
    let members = &cluster.members;
    let limit = |at: usize| members[at].info.number("maxmemory") as f64;
    for Failover { primary, replica, .. } in plan.failovers.iter().filter(|_| !plan.allows_eviction)
    {
        // A replica ignores its limit until it is promoted.
        let (member, own, current) = (&members[*replica], limit(*replica), limit(*primary));
        let is_lower = own > 0.0 && (current == 0.0 || own < current);
        if is_lower && member.info.number("used_memory") as f64 > own {
            return Err(Error::Other(format!(
                "the replica {} exceeds its maxmemory. Raise that limit, or use --allow-eviction",
                member.address
            )));
        }
    }
    if plan.allows_eviction || plan.moves.iter().all(|it| limit(it.target) == 0.0) {
        return Ok(());
    }
    let mut growth = vec![0.0; members.len()];
    for moves in plan.moves.chunk_by(|a, b| a.source == b.source) {
        let sizes = weights::slot_sizes(&members[moves[0].source]).await?;
        for Move { source, target, slots } in moves {
            let bytes: f64 = slots.iter().filter_map(|slot| sizes.get(&slot)).sum();
            growth[*target] += bytes;
            growth[*source] -= bytes;
        }
    }
    for (at, member) in members.iter().enumerate() {
        let needed = member.info.number("used_memory") as f64 + growth[at];
        if growth[at] > 0.0 && limit(at) > 0.0 && needed > limit(at) {
            return Err(Error::Other(format!(
                "{} would need about {:.1} MB, but its maxmemory is {:.1} MB. Raise that limit, \
                 or use --allow-eviction",
                member.address,
                needed / 1e6,
                limit(at) / 1e6
            )));
        }
    }
    Ok(())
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

async fn run_source(
    session: &Session,
    members: &[Member],
    moves: &[Move],
    allows_eviction: bool,
    progress: &ProgressBar,
) -> Result<()> {
    for Move { source, target, slots } in moves {
        for chunk in slots.iter().collect::<Vec<u16>>().chunks(SLOTS_PER_MIGRATION) {
            let slots = chunk.iter().copied().collect();
            let target = &members[*target];
            let evictions =
                async || Ok::<_, Error>(target.node()?.info("stats").await?.number("evicted_keys"));
            let before = evictions().await?;
            migrate(session, members[*source].node()?, target, &slots).await?;
            progress.inc(chunk.len() as u64);
            // `check_capacity` has only an estimate, and clients keep writing.
            if !allows_eviction && evictions().await? > before {
                return Err(Error::Other(format!(
                    "{} has started to evict keys. Raise its maxmemory, or use --allow-eviction",
                    target.address
                )));
            }
        }
    }
    Ok(())
}

async fn migrate(session: &Session, source: &Node, target: &Member, slots: &SlotSet) -> Result<()> {
    let earlier = Job::list(source).await?;
    let ranges = range_args(slots);
    let ranges = ranges.iter().map(String::as_str);
    let args: Vec<&str> =
        ["SLOTSRANGE"].into_iter().chain(ranges).chain(["NODE", target.id.as_str()]).collect();
    // A primary refuses to move slots for a short time after its start.
    retry(session, source, "CLUSTER MIGRATESLOTS", &args).await?;
    let is_ours = |job: &Job| {
        job.is_export()
            && job.get("target_node") == target.id.as_str()
            && earlier.iter().all(|other| other.get("name") != job.get("name"))
    };
    // The nodes fail a migration that makes no progress, so this needs no time limit.
    wait_for("the migration", Duration::MAX, async || {
        let cause = match Job::list(source).await?.into_iter().find(is_ours) {
            Some(job) if !job.has_ended() => return Ok(false),
            Some(job) if job.get("state") == "success" => return Ok(true),
            Some(job) => job.get("message").to_owned(),
            None => "the source no longer lists it".to_owned(),
        };
        Err(Error::Other(format!(
            "the migration from {} to {} failed: {cause}. Run the command again to continue",
            source.address, target.address
        )))
    })
    .await
}
