//! Measures the memory or the load of each slot.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use tsubame_client::Value;
use tsubame_cluster::SLOTS;

use super::migrate::fields;
use crate::common::topology::{Cluster, Member};
use crate::common::{Error, Node, Result};

const SLOTS_PER_REQUEST: u16 = 512;
/// The share of the total weight that is spread over all slots, so that unused slots are balanced
/// too.
const BASE_SHARE: f64 = 0.01;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Metric {
    /// The number of slots.
    Slots,
    /// The memory of the keys in all databases. Includes tiered storage.
    Memory,
    /// The CPU time of commands. Needs cluster-slot-stats-enabled.
    Load,
    /// The primaries in each zone. Only performs failovers, and moves no slots.
    Zone,
}

/// Returns a positive weight for every slot. The load is measured for `duration`. `timeout`
/// applies to each request that measures memory.
pub(super) async fn measure(
    cluster: &Cluster,
    metric: Metric,
    duration: Duration,
    timeout: Duration,
) -> Result<Vec<f64>> {
    let owners = cluster.members.iter().filter(|member| !member.slots.is_empty());
    let measure_owner = async |owner: &Member| match metric {
        Metric::Slots | Metric::Zone => Ok(HashMap::new()),
        Metric::Memory => slot_sizes(owner, &[], timeout).await,
        Metric::Load => slot_loads(owner.node()?, duration).await,
    };
    let mut weights = vec![0.0; SLOTS.into()];
    for (slot, weight) in try_join_all(owners.map(measure_owner)).await?.into_iter().flatten() {
        weights[usize::from(slot)] = weight;
    }
    let total: f64 = weights.iter().sum();
    let base = if total > 0.0 { total * BASE_SHARE / f64::from(SLOTS) } else { 1.0 };
    Ok(weights.into_iter().map(|weight| weight + base).collect())
}

/// Returns one metric of `CLUSTER SLOT-STATS` for each slot of the node.
pub(super) async fn slot_stats(node: &Node, metric: &str) -> Result<HashMap<u16, f64>> {
    let last = (SLOTS - 1).to_string();
    let slots: Vec<Value> = node.call("CLUSTER SLOT-STATS", &["SLOTSRANGE", "0", &last]).await?;
    let parse = |entry: &Value| {
        let [slot, stats] = entry.as_slice()? else { return None };
        let slot = u16::try_from(slot.as_int()?).ok().filter(|slot| *slot < SLOTS)?;
        Some((slot, fields(stats.clone()).get(metric)?.as_int()? as f64))
    };
    slots.iter().map(parse).collect::<Option<_>>().ok_or_else(|| {
        let address = &node.address;
        Error::Other(format!(
            "{address} does not report {metric}; set cluster-slot-stats-enabled yes"
        ))
    })
}

async fn slot_loads(node: &Node, duration: Duration) -> Result<HashMap<u16, f64>> {
    let before = slot_stats(node, "cpu-usec").await?;
    tokio::time::sleep(duration).await;
    let mut loads = slot_stats(node, "cpu-usec").await?;
    for (slot, load) in &mut loads {
        *load = (*load - before.get(slot).unwrap_or(&0.0)).max(0.0);
    }
    Ok(loads)
}

/// Returns the bytes in each slot of `owner` that has keys outside `skipped_dbs`. Fails if `owner`
/// is not a Tsubame server.
pub(super) async fn slot_sizes(
    owner: &Member,
    skipped_dbs: &[u32],
    timeout: Duration,
) -> Result<HashMap<u16, f64>> {
    const COMMAND: &str = "CLUSTER SLOT-MEMORY";
    let (node, mut sizes) = (owner.node()?, HashMap::new());
    if !owner.is_tsubame() {
        return Err(Error::Other(format!(
            "{} is not a Tsubame server, and cannot measure the memory of its slots; use --by \
             slots or --by load",
            owner.address
        )));
    }
    for first in (0..SLOTS).step_by(SLOTS_PER_REQUEST.into()) {
        let mut request = node.client.cmd(COMMAND).arg(first).arg(first + SLOTS_PER_REQUEST - 1);
        if !skipped_dbs.is_empty() {
            request = skipped_dbs.iter().fold(request.arg("SKIPDB"), |it, db| it.arg(db));
        }
        let reply = request.timeout(timeout).as_().await;
        let slots: Vec<(u16, u64)> = reply.map_err(|error| node.error(COMMAND, error))?;
        let slots = slots.into_iter().filter(|(slot, _)| *slot < SLOTS);
        sizes.extend(slots.map(|(slot, bytes)| (slot, bytes as f64)));
    }
    Ok(sizes)
}
