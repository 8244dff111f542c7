//! Refuses a plan that would make a node evict keys or refuse writes.
//!
//! The target of a migration enforces its own limit, through the option `NOEVICT`. This module
//! covers the nodes that cannot do so, and rejects an oversized plan before its first step.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;

use tsubame_cluster::import_limit::import_memory_max;

use super::plan::{Failover, Move, Plan, refuse};
use super::weights;
use crate::common::Result;
use crate::common::topology::Member;

const REMEDY: &str = "Raise that limit, or use --allow-eviction";
/// About this much of `used_memory_dataset` consists of buffers, such as those of TLS and backups,
/// which do not move with the keys.
const BUFFER_BYTES: u64 = 3 << 20;

pub(super) async fn check(members: &[Member], plan: &Plan, timeout: Duration) -> Result<()> {
    if plan.allows_eviction {
        return Ok(());
    }
    for Failover { primary, replica, .. } in &plan.failovers {
        check_promotion(&members[*primary], &members[*replica])?;
    }
    for Move { source, target, .. } in &plan.moves {
        check_target(members, &members[*source], &members[*target])?;
    }
    check_estimate(members, plan, timeout).await
}

/// Returns `false` if either node is a Valkey server.
pub(super) fn supports_noevict(source: &Member, target: &Member) -> bool {
    [source, target].iter().all(|member| !member.info.text("tsubame_version").is_empty())
}

fn limit(member: &Member) -> Option<u64> {
    Some(member.info.number("maxmemory")).filter(|limit| *limit > 0)
}

/// Returns the limit of `replica` if it is lower than that of `primary`. A replica ignores its
/// limit until it is promoted. Any limit is lower if only the primary has tiered storage.
fn lower_limit(primary: &Member, replica: &Member) -> Option<u64> {
    let lacks_tier = primary.is_tiered() && !replica.is_tiered();
    limit(replica).filter(|own| lacks_tier || limit(primary).is_none_or(|other| *own < other))
}

/// Returns the limit on all data of `member`. With tiered storage, the memory in use stays close to
/// `maxmemory` for any amount of data, so only `NOEVICT` can tell whether more fits.
fn data_limit(member: &Member) -> Option<u64> {
    limit(member).filter(|_| !member.is_tiered())
}

pub(super) fn check_promotion(primary: &Member, replica: &Member) -> Result<()> {
    let (own, other) = (replica.counted_bytes(), primary.counted_bytes());
    // The replica may not have synchronized yet.
    let cold_bytes = if replica.is_tiered() { 0 } else { primary.tiered_bytes() };
    let needed = own.max(other + cold_bytes);
    let is_too_small = lower_limit(primary, replica).is_some_and(|limit| needed > limit);
    // The replica of a full cache is slightly above its limit. A Valkey replica may need much more
    // memory than its primary.
    let is_overfull = limit(replica).is_some_and(|limit| own > limit.max(other + other / 16));
    if is_too_small || is_overfull {
        let address = &replica.address;
        return refuse(format!("the replica {address} would exceed its maxmemory. {REMEDY}"));
    }
    Ok(())
}

/// Checks that `NOEVICT` protects the shard of `target`.
fn check_target(members: &[Member], source: &Member, target: &Member) -> Result<()> {
    let evicts = limit(target).is_some() && target.may_evict();
    if evicts && !supports_noevict(source, target) {
        return refuse(format!(
            "{} may evict keys, which only a migration between Tsubame nodes can prevent. Set its \
             maxmemory-policy to noeviction, or use --allow-eviction",
            target.address
        ));
    }
    let mut replicas = members.iter().filter(|it| it.primary == Some(target.id) && !it.is_leaving);
    match replicas.find(|replica| lower_limit(target, replica).is_some()) {
        Some(replica) => refuse(format!(
            "the replica {} has a lower maxmemory than its primary {}{}. {REMEDY}",
            replica.address,
            target.address,
            if target.is_tiered() { ", or no tiered storage" } else { "" }
        )),
        None => Ok(()),
    }
}

/// Returns the bytes that `member` has yet to free by compression, if that has worked on its other
/// values. `NOEVICT` catches an estimate that is too optimistic.
fn expected_saving(member: &Member) -> f64 {
    let saved = member.info.number("compression_saved_bytes")
        + member.info.number("hash_template_saved_bytes");
    // As in the server, the factor covers the allocator's rounding.
    (2 * member.info.number("compression_pending_bytes")).min(4 * saved) as f64
}

/// Returns the databases that are caches on `target`, which give way to an import.
fn caches(target: &Member) -> Vec<u32> {
    let databases = target.info.database_stats().into_iter();
    databases.filter_map(|(number, db)| db.is_cache.then_some(number)).collect()
}

fn cache_bytes(member: &Member, caches: &[u32]) -> f64 {
    let databases = member.info.database_stats();
    caches.iter().filter_map(|number| databases.get(number)).map(|db| db.bytes as f64).sum()
}

/// Returns `used_memory_dataset` without what stays on a node when its keys leave, such as the Lua
/// state of each worker.
fn data_bytes_in_memory(member: &Member) -> u64 {
    let bytes = |field| member.info.number(field);
    // The log is not a part of the data set in the first place.
    let log = bytes("mem_clients_slaves") + bytes("mem_aof_buffer");
    let uncounted = bytes("mem_not_counted_for_evict").saturating_sub(log);
    bytes("used_memory_dataset").saturating_sub(uncounted + bytes("mem_compression_dictionaries"))
}

/// Returns the bytes that each slot of `source` needs on a target with these `caches`.
async fn needed_bytes(
    source: &Member,
    caches: &[u32],
    timeout: Duration,
) -> Result<HashMap<u16, f64>> {
    let mut sizes = match source.is_tsubame() {
        true => weights::slot_sizes(source, caches, timeout).await?,
        false => weights::slot_stats(source.node()?, "key-count").await?,
    };
    // Memory that the sizes do not explain, such as that of search indexes, moves in proportion.
    let (data_bytes, total) = (data_bytes_in_memory(source), sizes.values().sum::<f64>().max(1.0));
    let expected = data_bytes.saturating_sub(BUFFER_BYTES) as f64 - cache_bytes(source, caches);
    let compression = (1.0 - expected_saving(source) / data_bytes.max(1) as f64).max(0.0);
    sizes.values_mut().for_each(|size| *size *= (expected / total).max(1.0) * compression);
    Ok(sizes)
}

/// Estimates the peak size of each target. A plan that fails halfway would leave it nearly full.
/// Moves run in parallel, so the slots that a target gives away make no room.
async fn check_estimate(members: &[Member], plan: &Plan, timeout: Duration) -> Result<()> {
    if plan.moves.iter().all(|it| data_limit(&members[it.target]).is_none()) {
        return Ok(());
    }
    let mut growth = vec![0.0; members.len()];
    let mut measured = HashMap::new();
    for Move { source, target, slots } in &plan.moves {
        let sizes = match measured.entry((*source, caches(&members[*target]))) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let sizes = needed_bytes(&members[*source], &entry.key().1, timeout).await?;
                entry.insert(sizes)
            }
        };
        let bytes: f64 = slots.iter().filter_map(|slot| sizes.get(&slot)).sum();
        growth[*target] += bytes;
    }
    for (at, member) in members.iter().enumerate().filter(|(at, _)| growth[*at] > 0.0) {
        let Some(limit) = data_limit(member) else { continue };
        // A detached replica deletes its keys before it receives slots.
        let needed = growth[at]
            + match plan.detached.contains(&at) {
                true => member.info.number("used_memory_startup") as f64,
                false => {
                    member.counted_bytes() as f64
                        - expected_saving(member)
                        - cache_bytes(member, &caches(member))
                }
            };
        if needed > import_memory_max(limit) as f64 {
            return refuse(format!(
                "{} would need about {:.1} MB, but slots may fill only {:.1} MB of its maxmemory. \
                 {REMEDY}",
                member.address,
                needed / 1e6,
                import_memory_max(limit) as f64 / 1e6
            ));
        }
    }
    Ok(())
}
