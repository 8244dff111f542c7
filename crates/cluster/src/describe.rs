//! Builds the content of CLUSTER NODES, INFO, SLOTS, SHARDS and LINKS, matching Valkey. The
//! commands encode it as RESP.

use std::fmt::Write;
use std::net::IpAddr;

use tsubame_base::CompactSort;

use super::NodeId;
use super::message::{MessageType, NodeFlags};
use super::node::{Node, NodeKey};
use super::nodes_conf::{OpenSlot, flag_names, push_slots};
use super::settings::{EndpointType, Millis};
use super::slot_map::{AddressKind, Endpoint, is_visible};
use super::state::Cluster;

/// The client that a reply is for.
#[derive(Debug, Clone, Copy)]
pub struct Viewer {
    pub kind: AddressKind,
    /// The address that the client has connected to, unless it uses a Unix socket.
    pub local_ip: Option<IpAddr>,
}

impl Viewer {
    /// A node learns its own address from the first node that contacts it. Some clients cannot use
    /// the empty host that Valkey reports until then.
    fn endpoint(self, node: &Node) -> Endpoint {
        let mut endpoint = Endpoint::from_node(node);
        if let Some(ip) = self.local_ip
            && endpoint.ip.is_empty()
            && node.has_flag(NodeFlags::MYSELF)
        {
            endpoint.ip = ip.to_string();
        }
        endpoint
    }
}

/// Returns the text of CLUSTER NODES, one line per node.
pub fn nodes(cluster: &Cluster, viewer: Viewer) -> String {
    let mut out = String::new();
    for (key, _) in cluster.nodes() {
        out.push_str(&node_line(cluster, key, viewer));
        out.push('\n');
    }
    out
}

/// Returns one line of CLUSTER NODES or CLUSTER REPLICAS, without the trailing newline.
pub fn node_line(cluster: &Cluster, key: NodeKey, viewer: Viewer) -> String {
    let node = cluster.node(key);
    let endpoint = viewer.endpoint(node);
    let mut out = format!(
        "{} {}:{}@{}",
        node.id,
        endpoint.ip(viewer.kind),
        endpoint.port(viewer.kind),
        node.address.bus_port
    );
    if !endpoint.hostname().is_empty() {
        out.push(',');
        out.push_str(endpoint.hostname());
    }
    let primary = node.replica_of.map(|primary| cluster.node(primary).id);
    let connected = node.link.is_some() || key == cluster.my_key();
    let _ = write!(
        out,
        " {} {} {} {} {} {}",
        flag_names(node.flags),
        primary.as_ref().map_or("-", NodeId::as_str),
        cluster.to_wall_time(node.ping_sent),
        cluster.to_wall_time(node.pong_received),
        cluster.epoch_of(key),
        if connected { "connected" } else { "disconnected" }
    );
    push_slots(&mut out, &node.slots);
    if key == cluster.my_key() {
        for OpenSlot { slot, peer, importing } in cluster.open_slots() {
            let arrow = if importing { "-<-" } else { "->-" };
            let _ = write!(out, " [{slot}{arrow}{peer}]");
        }
    }
    out
}

/// Returns the `field:value` lines of CLUSTER INFO.
pub fn info(cluster: &Cluster) -> String {
    #[derive(Default)]
    struct Counts {
        assigned: usize,
        ok: usize,
        pfail: usize,
        fail: usize,
        nodes_pfail: usize,
        nodes_fail: usize,
        voting_pfail: usize,
        voting_fail: usize,
    }
    let mut count = Counts::default();
    for (_, node) in cluster.nodes() {
        let slots = usize::from(node.slots.len());
        let (pfail, fail) = (node.has_flag(NodeFlags::PFAIL), node.has_flag(NodeFlags::FAIL));
        count.assigned += slots;
        match (fail, pfail) {
            (true, _) => count.fail += slots,
            (_, true) => count.pfail += slots,
            _ => count.ok += slots,
        }
        let voting = usize::from(node.is_voting());
        if pfail {
            count.nodes_pfail += 1;
            count.voting_pfail += voting;
        }
        if fail {
            count.nodes_fail += 1;
            count.voting_fail += voting;
        }
    }
    let mut out = String::new();
    let mut line = |field: &str, value: u64| {
        let _ = write!(out, "{field}:{value}\r\n");
    };
    line("cluster_slots_assigned", count.assigned as u64);
    line("cluster_slots_ok", count.ok as u64);
    line("cluster_slots_pfail", count.pfail as u64);
    line("cluster_slots_fail", count.fail as u64);
    line("cluster_nodes_pfail", count.nodes_pfail as u64);
    line("cluster_nodes_fail", count.nodes_fail as u64);
    line("cluster_voting_nodes_pfail", count.voting_pfail as u64);
    line("cluster_voting_nodes_fail", count.voting_fail as u64);
    line("cluster_known_nodes", cluster.nodes().count() as u64);
    line("cluster_size", cluster.size() as u64);
    line("cluster_current_epoch", cluster.current_epoch());
    line("cluster_my_epoch", cluster.epoch_of(cluster.my_key()));
    let stats = cluster.stats();
    for (counts, direction) in [(&stats.sent, "sent"), (&stats.received, "received")] {
        for kind in MessageType::ALL {
            let count = counts[kind as usize];
            if count > 0 {
                line(&format!("cluster_stats_messages_{}_{direction}", kind.name()), count);
            }
        }
        line(&format!("cluster_stats_messages_{direction}"), counts.iter().sum());
    }
    let (sent, received) = (stats.bytes_sent, stats.bytes_received);
    line("cluster_stats_bytes_sent", sent.total);
    line("cluster_stats_bytes_received", received.total);
    line("cluster_stats_pubsub_bytes_sent", sent.pubsub);
    line("cluster_stats_pubsub_bytes_received", received.pubsub);
    line("cluster_stats_module_bytes_sent", sent.module);
    line("cluster_stats_module_bytes_received", received.module);
    line("total_cluster_links_buffer_limit_exceeded", stats.links_over_limit);
    line("cluster_stats_messages_publish_dropped", stats.publish_dropped);
    let state = if cluster.is_ok() { "ok" } else { "fail" };
    format!("cluster_state:{state}\r\n{out}")
}

/// A node in the CLUSTER SLOTS reply, which always has four elements per node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotNode {
    /// `None` (a null in the reply) tells the client to keep using its current host.
    pub host: Option<String>,
    pub port: u16,
    pub id: NodeId,
    /// Addresses and attributes other than the preferred endpoint.
    pub metadata: Vec<(&'static str, String)>,
}

/// Returns the nodes of each shard that owns slots, primary first, for CLUSTER SLOTS.
pub fn slot_shards(cluster: &Cluster, viewer: Viewer) -> Vec<Vec<SlotNode>> {
    let nodes_of = |(key, node): (NodeKey, &Node)| {
        // Omit failed replicas and those that have not synchronized yet: they cannot serve reads.
        let available = |key: &&NodeKey| {
            !cluster.node(**key).has_flag(NodeFlags::FAIL) && cluster.repl_offset_of(**key) != 0
        };
        let nodes = std::iter::once(&key).chain(node.replicas.iter().filter(available));
        nodes
            .map(|key| slot_node(cluster.node(*key), cluster.preferred_endpoint(), viewer))
            .collect()
    };
    slot_owners(cluster).map(nodes_of).collect()
}

/// Returns the sorted slot ranges as (first slot, last slot, index into [`slot_shards`]).
pub fn slot_ranges(cluster: &Cluster) -> Vec<(u16, u16, usize)> {
    let ranges_of = |(shard, (_, node)): (usize, (NodeKey, &Node))| {
        node.slots.ranges().into_iter().map(move |(from, to)| (from, to, shard))
    };
    let mut ranges: Vec<_> = slot_owners(cluster).enumerate().flat_map(ranges_of).collect();
    ranges.compact_sort();
    ranges
}

fn slot_owners(cluster: &Cluster) -> impl Iterator<Item = (NodeKey, &Node)> {
    cluster.nodes().filter(|(_, node)| !node.slots.is_empty())
}

fn slot_node(node: &Node, preferred: EndpointType, viewer: Viewer) -> SlotNode {
    let endpoint = viewer.endpoint(node);
    let mut metadata = Vec::new();
    if preferred != EndpointType::Ip {
        metadata.push(("ip", endpoint.ip(viewer.kind).to_owned()));
    }
    if preferred != EndpointType::Hostname && !endpoint.hostname().is_empty() {
        metadata.push(("hostname", endpoint.hostname().to_owned()));
    }
    if !endpoint.availability_zone().is_empty() {
        metadata.push(("availability-zone", endpoint.availability_zone().to_owned()));
    }
    let host = match preferred {
        EndpointType::Unknown => None,
        _ => Some(endpoint.host(viewer.kind, preferred).to_owned()),
    };
    SlotNode { host, port: endpoint.port(viewer.kind), id: node.id, metadata }
}

/// A shard in CLUSTER SHARDS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shard {
    pub id: NodeId,
    /// Inclusive slot ranges.
    pub slots: Vec<(u16, u16)>,
    pub nodes: Vec<ShardNode>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardNode {
    pub id: NodeId,
    pub port: Option<u16>,
    pub tls_port: Option<u16>,
    pub ip: String,
    pub endpoint: String,
    pub hostname: Option<String>,
    pub role: &'static str,
    pub replication_offset: u64,
    pub health: &'static str,
    pub availability_zone: Option<String>,
}

/// Returns the shards for CLUSTER SHARDS, in the order in which they were discovered.
pub fn shards(cluster: &Cluster, viewer: Viewer) -> Vec<Shard> {
    let mut shards: Vec<Shard> = Vec::new();
    let is_server = |key| !cluster.is_observer || key != cluster.my_key();
    for (key, node) in cluster.nodes().filter(|(key, node)| is_visible(node) && is_server(*key)) {
        let index = shards.iter().position(|shard| shard.id == node.shard).unwrap_or_else(|| {
            shards.push(Shard { id: node.shard, slots: Vec::new(), nodes: Vec::new() });
            shards.len() - 1
        });
        let shard = &mut shards[index];
        if shard.slots.is_empty() {
            shard.slots = node.slots.ranges();
        }
        shard.nodes.push(shard_node(cluster, key, viewer));
    }
    shards
}

fn shard_node(cluster: &Cluster, key: NodeKey, viewer: Viewer) -> ShardNode {
    let node = cluster.node(key);
    let endpoint = viewer.endpoint(node);
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let port = |real: u16, tls: bool| {
        (real != 0).then(|| endpoint.port(AddressKind { tls, ..viewer.kind }))
    };
    let offset = cluster.repl_offset_of(key);
    let health = if node.has_flag(NodeFlags::FAIL) {
        "fail"
    } else if node.is_replica() && offset == 0 {
        "loading"
    } else {
        "online"
    };
    ShardNode {
        id: node.id,
        port: port(node.address.port, false),
        tls_port: port(node.address.tls_port, true),
        ip: endpoint.ip(viewer.kind).to_owned(),
        endpoint: endpoint.host(viewer.kind, cluster.preferred_endpoint()).to_owned(),
        hostname: text(endpoint.hostname()),
        role: if node.is_replica() { "replica" } else { "master" },
        replication_offset: offset,
        health,
        availability_zone: text(endpoint.availability_zone()),
    }
}

/// A bus connection in CLUSTER LINKS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkInfo {
    pub direction: &'static str,
    pub node: NodeId,
    pub created: Millis,
    /// `r`, or `rw` while output is pending. Empty if the link is not connected yet.
    pub events: &'static str,
    pub buffered: usize,
}

/// Returns the entries of CLUSTER LINKS.
pub fn links(cluster: &Cluster) -> Vec<LinkInfo> {
    let mut links = Vec::new();
    for (_, node) in cluster.nodes() {
        for (link, direction) in [(node.link, "to"), (node.inbound, "from")] {
            let Some(link) = link.and_then(|link| cluster.link(link)) else {
                continue;
            };
            let events = match (link.connected, link.queued_bytes()) {
                (false, _) => "",
                (true, 0) => "r",
                (true, _) => "rw",
            };
            links.push(LinkInfo {
                direction,
                node: node.id,
                created: cluster.to_wall_time(link.created),
                events,
                buffered: link.buffered(),
            });
        }
    }
    links
}
