//! Starts and inspects the nodes of a schedule, and waits for them to converge.

use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::network::Network;
use super::writers::connect;
use crate::support::{Reply, Server};

const SHARDS: usize = 3;

/// The time within which an undisturbed cluster must stabilize, even on a loaded machine.
const HEAL_TIMEOUT: Duration = Duration::from_secs(90);

/// Sends commands to the nodes. Holds their ports and IDs.
#[derive(Debug, Clone)]
pub(super) struct ClusterClient {
    /// The nodes' own ports, which bypass the proxy and its faults.
    pub(super) node_ports: Vec<u16>,
    /// The proxy ports, which the nodes announce.
    pub(super) ports: Vec<u16>,
    pub(super) ids: Vec<String>,
}

/// One line of CLUSTER NODES.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeInfo {
    pub(super) node: usize,
    /// The node's primary, if it is a replica.
    pub(super) primary: Option<usize>,
    pub(super) slots: Vec<(u16, u16)>,
}

/// A slot that is being migrated key by key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OpenSlot {
    pub(super) slot: u16,
    pub(super) from: usize,
    pub(super) to: usize,
}

/// A primary and its replica.
pub(super) type Pair = (usize, usize);

impl ClusterClient {
    /// Sends a command to a node. Returns `None` if the node does not reply.
    pub(super) fn call(&self, node: usize, line: &str) -> Option<Reply> {
        let mut client = connect(self.node_ports[node])?;
        client.send(&line.split(' ').collect::<Vec<_>>()).ok()?;
        client.read().ok()
    }

    pub(super) fn call_text(&self, node: usize, line: &str) -> String {
        match self.call(node, line) {
            Some(Reply::Bulk(text) | Reply::Verbatim(text)) => {
                String::from_utf8_lossy(&text).into_owned()
            }
            Some(other) => other.to_string(),
            None => String::new(),
        }
    }

    /// Returns a node's view of the cluster, and the slots that it is migrating or importing.
    pub(super) fn view(&self, node: usize) -> (Vec<NodeInfo>, Vec<OpenSlot>) {
        let number = |id: &str| self.ids.iter().position(|known| known == id);
        let (mut view, mut open) = (Vec::new(), Vec::new());
        for line in self.call_text(node, "CLUSTER NODES").lines() {
            let fields: Vec<&str> = line.split(' ').collect();
            let Some(listed_node) =
                fields.first().and_then(|id| number(id)).filter(|_| fields.len() > 7)
            else {
                continue;
            };
            let mut slots = Vec::new();
            for field in &fields[8..] {
                let Some(field) = field.strip_prefix('[') else {
                    let (first, last) = field.split_once('-').unwrap_or((field, field));
                    slots.extend(first.parse().ok().zip(last.parse().ok()));
                    continue;
                };
                let field = field.trim_end_matches(']');
                let (migrating, importing) = (field.split_once("->-"), field.split_once("-<-"));
                let Some((slot, other)) = migrating.or(importing) else { continue };
                let (Ok(slot), Some(other)) = (slot.parse(), number(other)) else { continue };
                let (from, to) =
                    if migrating.is_some() { (listed_node, other) } else { (other, listed_node) };
                open.push(OpenSlot { slot, from, to });
            }
            view.push(NodeInfo { node: listed_node, primary: number(fields[3]), slots });
        }
        view.sort();
        (view, open)
    }

    /// Returns a primary that claims the slot.
    pub(super) fn owner(&self, slot: u16) -> Option<usize> {
        let serves = |info: &NodeInfo| info.slots.iter().any(|(a, b)| (*a..=*b).contains(&slot));
        (0..self.ids.len()).find(|node| {
            let (view, _) = self.view(*node);
            view.iter().any(|info| info.node == *node && info.primary.is_none() && serves(info))
        })
    }

    /// Returns the primaries with their replicas if the cluster is stable, or the reason why it is
    /// not. Also repairs open slots and orphaned primaries.
    pub(super) fn check_stable(&self) -> Result<Vec<Pair>, String> {
        let (view, mut open) = self.view(0);
        for node in 0..self.ids.len() {
            let (other, more) = self.view(node);
            if other != view {
                return Err(format!("node {node} sees {other:?}, node 0 {view:?}"));
            }
            open.extend(more);
            if !self.call_text(node, "CLUSTER INFO").contains("cluster_state:ok") {
                return Err(format!("node {node} reports that the cluster is down"));
            }
        }
        if !open.is_empty() {
            open.iter().for_each(|open| self.finish_migration(*open));
            return Err(format!("slots are open: {open:?}"));
        }
        let mut pairs = Vec::new();
        for replica in view.iter() {
            let (Some(primary), replica) = (replica.primary, replica.node) else { continue };
            if !self.call_text(replica, "INFO replication").contains("master_link_status:up") {
                return Err(format!("node {replica} has no link to {primary}"));
            }
            let [primary_digest, replica_digest] =
                [primary, replica].map(|node| self.call_text(node, "DEBUG DIGEST"));
            if primary_digest != replica_digest || primary_digest.is_empty() {
                return Err(format!(
                    "the digest of {replica} differs from that of {primary}: {replica_digest}, {primary_digest}"
                ));
            }
            pairs.push((primary, replica));
        }
        let slots =
            |info: &NodeInfo| info.slots.iter().map(|(a, b)| usize::from(b - a) + 1).sum::<usize>();
        if pairs.len() != self.ids.len() - SHARDS || view.iter().map(slots).sum::<usize>() != 16384
        {
            self.merge_orphaned_primary(&view);
            return Err(format!("unexpected cluster topology: {view:?}"));
        }
        for (primary, _) in &pairs {
            let copies = 1 + pairs.iter().filter(|pair| pair.0 == *primary).count();
            let replication = self.call_text(*primary, "INFO replication");
            if !replication.contains(&format!("write_copies:{copies}")) {
                return Err(format!("a replica of {primary} is not in sync"));
            }
        }
        Ok(pairs)
    }

    /// Repairs a shard with two primaries. This happens when a primary takes over slots just as it
    /// is suspended, and its replica is promoted without them. As an operator would, this migrates
    /// the slots to the new primary, which turns the old one into its replica.
    fn merge_orphaned_primary(&self, view: &[NodeInfo]) {
        let has_replica = |node: usize| view.iter().any(|info| info.primary == Some(node));
        let is_alone = |info: &&NodeInfo| info.primary.is_none() && !has_replica(info.node);
        let mut alone: Vec<&NodeInfo> = view.iter().filter(is_alone).collect();
        alone.sort_by_key(|info| info.slots.iter().map(|(a, b)| b - a + 1).sum::<u16>());
        if let [smaller, larger] = alone[..] {
            let ranges: Vec<String> =
                smaller.slots.iter().map(|(a, b)| format!("{a} {b}")).collect();
            let (ranges, id) = (ranges.join(" "), &self.ids[larger.node]);
            self.call(smaller.node, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges} NODE {id}"));
        }
    }

    /// Waits until the cluster is stable: each slot has one owner, and each replica has the data of
    /// its primary.
    pub(super) fn settle(&self) -> Result<Vec<Pair>, String> {
        let deadline = Instant::now() + HEAL_TIMEOUT;
        loop {
            match self.check_stable() {
                Err(reason) if Instant::now() > deadline => return Err(reason),
                Err(_) => std::thread::sleep(Duration::from_millis(30)),
                stable => return stable,
            }
        }
    }

    /// Returns the primary of a node's shard.
    fn primary_of(&self, node: usize) -> usize {
        let (view, _) = self.view(node);
        let info = view.iter().find(|info| info.node == node);
        info.and_then(|info| info.primary).unwrap_or(node)
    }

    /// Completes the migration of an open slot, as an operator would.
    pub(super) fn finish_migration(&self, OpenSlot { slot, from, to }: OpenSlot) {
        let (from, to) = (self.primary_of(from), self.primary_of(to));
        let (from_id, to_id) = (&self.ids[from], &self.ids[to]);
        match self.owner(slot) {
            Some(owner) if owner == from => {}
            Some(_) => {
                for end in [from, to] {
                    self.call(end, &format!("CLUSTER SETSLOT {slot} STABLE"));
                }
                return;
            }
            None => return,
        }
        let succeeds = |node: usize, command: String| {
            self.call(node, &command).is_some_and(|reply| !matches!(reply, Reply::Error(_)))
        };
        if !succeeds(to, format!("CLUSTER SETSLOT {slot} IMPORTING {from_id}")) {
            return;
        }
        // Without the MIGRATING state, clients would recreate migrated keys on the source.
        if !succeeds(from, format!("CLUSTER SETSLOT {slot} MIGRATING {to_id}")) {
            self.call(to, &format!("CLUSTER SETSLOT {slot} STABLE"));
            return;
        }
        loop {
            let Some(Reply::Array(keys)) =
                self.call(from, &format!("CLUSTER GETKEYSINSLOT {slot} 5"))
            else {
                return;
            };
            if keys.is_empty() {
                break;
            }
            let keys: Vec<String> =
                keys.iter().map(|key| key.to_string().trim_matches('"').to_owned()).collect();
            // The two spaces produce the empty key argument that the KEYS option requires.
            let command = format!(
                "MIGRATE 127.0.0.1 {}  0 500 REPLACE KEYS {}",
                self.ports[to],
                keys.join(" ")
            );
            if self.call(from, &command).is_none_or(|reply| matches!(reply, Reply::Error(_))) {
                return;
            }
        }
        for end in [to, from] {
            self.call(end, &format!("CLUSTER SETSLOT {slot} NODE {to_id}"));
        }
    }
}

pub(super) struct Nodes {
    pub(super) servers: Vec<Server>,
    pub(super) network: Network,
    pub(super) cluster: ClusterClient,
    options: Vec<Vec<String>>,
}

impl Nodes {
    /// Starts three primaries with this many replicas each.
    pub(super) fn start(replicas: usize, timeout: Duration, extra: &[&str]) -> Self {
        let count = SHARDS * (1 + replicas);
        let timeout_ms = timeout.as_millis();
        let network = Network::with_nodes(count);
        let (mut servers, mut options) = (Vec::new(), Vec::new());
        for node in 0..count {
            let (port, bus) = (network.ports[node], network.ports[node] + 10_000);
            let own = format!(
                "--cluster-enabled yes --cluster-node-timeout {timeout_ms} --enable-debug-command yes \
                 --cluster-announce-ip 127.0.0.1 --cluster-announce-port {port} \
                 --cluster-announce-bus-port {bus} --bind-source-addr {} \
                 --repl-diskless-sync-delay 0 --repl-ping-replica-period 1",
                Network::source_addr(node)
            );
            let all: Vec<String> =
                own.split(' ').chain(extra.iter().copied()).map(str::to_owned).collect();
            servers.push(Server::start(&all.iter().map(String::as_str).collect::<Vec<_>>()));
            network.set_node_port(node, servers[node].port);
            options.push(all);
        }
        let node_ports = servers.iter().map(|server| server.port).collect();
        let ports = network.ports.clone();
        let mut cluster = ClusterClient { node_ports, ports, ids: Vec::new() };
        cluster.ids = (0..count).map(|node| cluster.call_text(node, "CLUSTER MYID")).collect();
        let this = Self { servers, network, cluster, options };
        this.form_cluster();
        this
    }

    fn form_cluster(&self) {
        let cluster = &self.cluster;
        for node in 0..self.servers.len() {
            let (first, last) = (16384 * node / 3, 16384 * (node + 1) / 3 - 1);
            if node < 3 {
                cluster.call(node, &format!("CLUSTER ADDSLOTSRANGE {first} {last}"));
                cluster.call(node, &format!("CLUSTER SET-CONFIG-EPOCH {}", node + 1));
            }
            if node > 0 {
                cluster.call(0, &format!("CLUSTER MEET 127.0.0.1 {}", cluster.ports[node]));
            }
        }
        let deadline = Instant::now() + HEAL_TIMEOUT;
        while cluster.check_stable().is_err() {
            for node in SHARDS..self.servers.len() {
                // CLUSTER REPLICATE fails until the node knows its primary, so retry.
                if cluster
                    .view(node)
                    .0
                    .iter()
                    .any(|info| info.node == node && info.primary.is_none())
                {
                    cluster
                        .call(node, &format!("CLUSTER REPLICATE {}", cluster.ids[node % SHARDS]));
                }
            }
            assert!(
                Instant::now() < deadline,
                "the cluster did not form: {:?}",
                cluster.check_stable()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub(super) fn signal(&self, node: usize, signal: Signal) {
        self.servers[node].signal(signal);
    }

    pub(super) fn start_again(&mut self, node: usize) {
        let options: Vec<&str> = self.options[node].iter().map(String::as_str).collect();
        self.servers[node].start_again(&options);
    }

    /// Deletes the data of a node that is down. It keeps its identity.
    pub(super) fn delete_data(&self, node: usize) {
        let dir = self.servers[node].dir();
        // Which of these exist depends on the settings and on the saves so far.
        _ = std::fs::remove_dir_all(dir.join("appendonlydir"));
        for name in ["dump.rdb", "dump.rdb.journal", "dump.rdb.journal.next"] {
            _ = std::fs::remove_file(dir.join(name));
        }
    }

    /// Copies the log and `nodes.conf` of each node to `dir`.
    pub(super) fn save_logs(&self, dir: &Path) {
        std::fs::create_dir_all(dir).expect("failed to create the log directory");
        for (node, server) in self.servers.iter().enumerate() {
            for name in ["server.log", "nodes.conf"] {
                // The file may not exist yet.
                _ = std::fs::copy(server.dir().join(name), dir.join(format!("{node}-{name}")));
            }
        }
    }
}
