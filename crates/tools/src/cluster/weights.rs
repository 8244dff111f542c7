//! Measures the memory or the load of each slot.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use tsubame_client::{Batch, Value};
use tsubame_cluster::SLOTS;

use super::migrate::fields;
use crate::common::topology::{Cluster, Member};
use crate::common::{Error, Node, Result};

/// The number of keys per slot whose size is measured.
const SAMPLES_PER_SLOT: usize = 8;
const SLOTS_PER_BATCH: usize = 128;
/// The share of the total weight that is spread over all slots, so that unused slots are balanced
/// too.
const BASE_SHARE: f64 = 0.01;
/// About this much of `used_memory_dataset` consists of buffers, such as those of TLS and backups,
/// which do not move with the keys.
pub(super) const BUFFER_BYTES: u64 = 3 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Metric {
    /// The number of slots.
    Slots,
    /// The memory of the keys, estimated from a sample of each slot. Includes tiered storage.
    Memory,
    /// The CPU time of commands. Needs cluster-slot-stats-enabled.
    Load,
}

/// Returns a positive weight for every slot. The load is measured for `duration`.
pub(super) async fn measure(
    cluster: &Cluster,
    metric: Metric,
    duration: Duration,
) -> Result<Vec<f64>> {
    let owners = cluster.members.iter().filter(|member| !member.slots.is_empty());
    let measure_owner = async |owner: &Member| match metric {
        Metric::Slots => Ok(HashMap::new()),
        Metric::Memory => slot_sizes(owner).await,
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
async fn slot_stats(node: &Node, metric: &str) -> Result<HashMap<u16, f64>> {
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

/// Returns `used_memory_dataset` without what stays on a node when its keys leave, such as the Lua
/// state of each worker.
pub(super) fn data_bytes_in_memory(member: &Member) -> u64 {
    let bytes = |field| member.info.number(field);
    // The log is not a part of the data set in the first place.
    let log = bytes("mem_clients_slaves") + bytes("mem_aof_buffer");
    let uncounted = bytes("mem_not_counted_for_evict").saturating_sub(log);
    bytes("used_memory_dataset").saturating_sub(uncounted + bytes("mem_compression_dictionaries"))
}

/// Estimates the bytes in each slot of a primary that has keys. Only database 0 is sampled.
/// Samples can miss large keys, so the sizes are scaled up to the size of the data set.
pub(super) async fn slot_sizes(owner: &Member) -> Result<HashMap<u16, f64>> {
    let node = owner.node()?;
    let mut counts: Vec<(u16, f64)> = slot_stats(node, "key-count").await?.into_iter().collect();
    counts.retain(|(_, count)| *count > 0.0);
    let data_bytes = data_bytes_in_memory(owner) + owner.tiered_bytes();
    let average = data_bytes / owner.info.key_count().max(1);
    let run = async |batch: Batch<'_>, command| {
        batch.run().await.all::<Value>().map_err(|error| node.error(command, error))
    };
    let mut sizes = HashMap::new();
    for counts in counts.chunks(SLOTS_PER_BATCH) {
        let (mut listing, mut sizing) = (node.client.batch(), node.client.batch());
        for (slot, _) in counts {
            _ = listing
                .push(node.client.cmd("CLUSTER GETKEYSINSLOT").arg(slot).arg(SAMPLES_PER_SLOT));
        }
        let samples = run(listing, "CLUSTER GETKEYSINSLOT").await?;
        let samples: Vec<&[Value]> =
            samples.iter().map(|it| it.as_slice().unwrap_or(&[])).collect();
        for key in samples.iter().copied().flatten().filter_map(Value::as_bytes) {
            _ = sizing.push(node.client.cmd("MEMORY USAGE").arg(&key[..]));
        }
        let mut usages = run(sizing, "MEMORY USAGE").await?.into_iter();
        for ((slot, count), keys) in counts.iter().zip(samples) {
            // A key that was deleted meanwhile has no size.
            let found: Vec<i64> =
                usages.by_ref().take(keys.len()).filter_map(|it| it.as_int()).collect();
            sizes.insert(*slot, extrapolate(&found, *count).unwrap_or(count * average as f64));
        }
    }
    let total = sizes.values().sum::<f64>().max(1.0);
    let scale = (data_bytes.saturating_sub(BUFFER_BYTES) as f64 / total).max(1.0);
    sizes.values_mut().for_each(|size| *size *= scale);
    Ok(sizes)
}

/// Estimates the bytes of `count` keys from the sizes of some. The largest sample counts only once,
/// because a slot often has one large key, such as a queue, beside many small ones.
fn extrapolate(samples: &[i64], count: f64) -> Option<f64> {
    let (sum, largest) = (samples.iter().sum::<i64>(), *samples.iter().max()?);
    let typical = (sum - largest).checked_div(samples.len() as i64 - 1).unwrap_or(largest);
    Some(largest as f64 + (count - 1.0) * typical as f64)
}
