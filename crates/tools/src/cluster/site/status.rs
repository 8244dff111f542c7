//! What `tsubame cluster status` reports about the standby site.

use serde_json::json;

use super::{is_standby, standby_zones};
use crate::cluster::plan::has_slots;
use crate::common::topology::Member;
use crate::common::{Info, Report};

/// Shows the lag of the site, which is that of its slowest shard, and the shards that it lacks.
pub(in crate::cluster) async fn show(report: &Report, members: &[Member]) {
    warn_of_mixed_zones(report, members);
    let zones = Vec::from_iter(standby_zones(members));
    if zones.is_empty() {
        return;
    }
    let (mut shards, mut lags) = (Vec::new(), Vec::new());
    for primary in members.iter().filter(|it| has_slots(it)) {
        let mut measured = Vec::new();
        for replica in copies(members, primary) {
            measured.extend(lag_ms(primary, replica).await);
        }
        let lag = measured.into_iter().min().map(|ms| ms as f64 / 1000.0);
        shards.push(json!({ "primary": primary.address, "lag_seconds": lag }));
        lags.extend(copies(members, primary).next().map(|_| lag));
    }
    let lag = lags.into_iter().reduce(|a, b| Some(a?.max(b?))).flatten();
    let missing = Vec::from_iter(missing_shards(members).map(|it| it.address.as_str()));
    report.say(&format!(
        "Standby site in {}: {} of {} shard(s), lag {}",
        zones.join(", "),
        shards.len() - missing.len(),
        shards.len(),
        lag.map_or("unknown".to_owned(), |seconds| format!("{seconds:.1} s"))
    ));
    let site =
        json!({ "zones": zones, "lag_seconds": lag, "missing_shards": missing, "shards": shards });
    report.set("standby_site", site);
}

/// Returns the primaries of which a standby site, if there is one, has no running copy.
pub(in crate::cluster) fn missing_shards(members: &[Member]) -> impl Iterator<Item = &Member> {
    let has_site = !standby_zones(members).is_empty();
    members
        .iter()
        .filter(move |it| has_site && has_slots(it) && copies(members, it).next().is_none())
}

fn copies<'a>(members: &'a [Member], primary: &'a Member) -> impl Iterator<Item = &'a Member> {
    let has_copy = |it: &Member| match primary.is_up() {
        true => it.is_replicating() || is_same_history(&primary.info, &it.info),
        false => it.replication_offset() > 0,
    };
    members.iter().filter(move |it| {
        it.primary == Some(primary.id)
            && is_standby(members, it)
            && it.info.text("replica_promotion_blocker") != "incomplete_sync"
            && has_copy(it)
    })
}

fn is_same_history(primary: &Info, replica: &Info) -> bool {
    let id = replica.text("master_replid");
    ["master_replid", "master_replid2"].iter().any(|field| primary.text(field) == id)
}

/// Returns the age of the oldest write that the replica lacks.
async fn lag_ms(primary: &Member, replica: &Member) -> Option<u64> {
    // The offset in `replica.info` is as old as the slowest connection of this tool.
    let info = replica.node().ok()?.info("replication").await.ok()?;
    primary.node().ok()?.call("CLUSTER SITE", &["LAG", info.text("master_repl_offset")]).await.ok()
}

/// A zone without a primary in which only some nodes may fail over is most likely a mistake.
fn warn_of_mixed_zones(report: &Report, members: &[Member]) {
    for member in members.iter().filter(|it| it.allows_failover && !it.zone.is_empty()) {
        let mut zone = members.iter().filter(|it| it.zone == member.zone);
        if !zone.clone().any(has_slots) && zone.any(|it| !it.allows_failover) {
            report.warn(format!(
                "the zone {} is no standby site, because {} lacks cluster-replica-no-failover",
                member.zone, member.address
            ));
        }
    }
}
