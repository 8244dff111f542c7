//! Caches CLUSTER SLOTS replies. Thousands of clients may send the command at once after a
//! failover.

use parking_lot::Mutex;
use tsubame_base::protocol::{Reply, RespVersion};
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_cluster::describe;
use tsubame_cluster::describe::SlotNode;
use tsubame_cluster::state::Cluster;

/// One entry for each of four address kinds and two protocol versions.
const CACHE_ENTRIES_MAX: usize = 8;

/// The encoded CLUSTER SLOTS replies for the current topology.
#[derive(Default)]
pub struct SlotsReplyCache(Mutex<Vec<CachedReply>>);

struct CachedReply {
    /// The version of the cluster state, which covers slot ownership.
    version: u64,
    protocol: RespVersion,
    /// The nodes in the reply. They are part of the cache key, because they can change within a
    /// version.
    shards: Vec<Vec<SlotNode>>,
    reply: SharedBytes,
}

impl SlotsReplyCache {
    /// Returns the reply for `shards`, encoding it on a cache miss.
    pub(super) fn get(
        &self,
        cluster: &Cluster,
        version: u64,
        protocol: RespVersion,
        shards: Vec<Vec<SlotNode>>,
    ) -> SharedBytes {
        let mut cached = self.0.lock();
        cached.retain(|cached| cached.version == version);
        let hit =
            cached.iter().find(|cached| cached.protocol == protocol && cached.shards == shards);
        if let Some(hit) = hit {
            return hit.reply.clone();
        }
        let reply = SharedBytes::from(encode(cluster, protocol, &shards));
        if cached.len() == CACHE_ENTRIES_MAX {
            cached.remove(0);
        }
        cached.push(CachedReply { version, protocol, shards, reply: reply.clone() });
        reply
    }
}

fn encode(cluster: &Cluster, protocol: RespVersion, shards: &[Vec<SlotNode>]) -> Vec<u8> {
    // Encode each cluster shard once: there may be thousands of ranges but only a few shards.
    let encode = |nodes: &Vec<SlotNode>| {
        let mut bytes = Vec::new();
        nodes.iter().for_each(|node| write_node(&mut Reply::new(&mut bytes, protocol), node));
        (nodes.len(), bytes)
    };
    let shards: Vec<(usize, Vec<u8>)> = shards.iter().map(encode).collect();
    let ranges = describe::slot_ranges(cluster);
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, protocol);
    reply.array(ranges.len());
    for (first, last, shard) in ranges {
        let (nodes, bytes) = &shards[shard];
        reply.array(2 + nodes);
        reply.int(first.into());
        reply.int(last.into());
        reply.raw(bytes);
    }
    out.shrink_to_fit();
    out
}

fn write_node(reply: &mut Reply<'_>, node: &SlotNode) {
    reply.array(4);
    match &node.host {
        Some(host) => reply.bulk_str(host),
        None => reply.null(),
    }
    reply.int(node.port.into());
    reply.bulk(node.id.as_bytes());
    reply.map(node.metadata.len());
    for (name, value) in &node.metadata {
        reply.bulk_str(name);
        reply.bulk_str(value);
    }
}
