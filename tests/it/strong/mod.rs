//! Tests for strong consistency, one scenario each. Random faults are in `tests/linearizability`.

mod failover;
#[cfg(target_os = "linux")]
mod faults;
mod operations;
mod recovery;
mod shared_config;
mod tools;
mod visibility;

use crate::cluster::nodes::{call_node, node_text, wait_for_cluster};
use crate::faults::network::Network;
use crate::support::Server;

/// A cluster in which node `n` starts in shard `n % shards`. The first nodes are the primaries.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Server>,
    options: Vec<String>,
    env: Vec<(&'static str, String)>,
    /// The proxy between the nodes, if the test partitions them.
    network: Option<Network>,
}

impl Cluster {
    /// Starts a strongly consistent cluster, and waits until all nodes are in sync.
    pub(crate) fn start(shards: usize, nodes: usize, options: &str) -> Self {
        Self::empty(&format!("--cluster-consistency strong {options}")).fill(shards, nodes).synced()
    }

    /// Waits until all nodes are in sync, and connected by the cluster bus.
    fn synced(self) -> Self {
        self.wait_until_in_sync();
        // Consensus has its own connections, so it can be ready first. Pub/Sub needs these.
        wait_for_cluster("the bus is connected", &self.nodes.iter().collect::<Vec<_>>(), || {
            self.nodes.iter().all(|node| {
                let view = node_text(node, "CLUSTER NODES");
                view.matches(" connected").count() == self.nodes.len()
                    && !view.contains("handshake")
            })
        });
        self
    }

    /// Starts the nodes and connects them.
    pub(crate) fn form(shards: usize, nodes: usize, options: &str) -> Self {
        Self::empty(options).fill(shards, nodes)
    }

    fn empty(options: &str) -> Self {
        let common = "--cluster-enabled yes --cluster-node-timeout 3000 --threads 2 \
                      --repl-diskless-sync-delay 0 --enable-debug-command yes";
        let options = [common, options].into_iter().flat_map(str::split_whitespace);
        let options = options.map(Into::into).collect();
        Self { nodes: Vec::new(), options, env: Vec::new(), network: None }
    }

    fn fill(mut self, shards: usize, nodes: usize) -> Self {
        (0..nodes).for_each(|_| _ = self.add_node());
        for node in 0..shards {
            let (first, last) = (16384 * node / shards, 16384 * (node + 1) / shards - 1);
            assert_eq!(self.call(node, &format!("CLUSTER ADDSLOTSRANGE {first} {last}")), "+OK");
        }
        (shards..nodes).for_each(|node| self.replicate(node, node % shards));
        self
    }

    /// Starts an empty node and introduces it to the others. Returns its index.
    pub(crate) fn add_node(&mut self) -> usize {
        let index = self.nodes.len();
        let options = self.options_of(index);
        let new = Server::start_with_env(&options.split(' ').collect::<Vec<_>>(), &self.env);
        self.network.iter().for_each(|network| network.set_node_port(index, new.port));
        for (other, server) in self.nodes.iter().enumerate() {
            let port = self.network.as_ref().map_or(server.port, |network| network.ports[other]);
            assert_eq!(call_node(&new, &format!("CLUSTER MEET 127.0.0.1 {port}")), "+OK");
        }
        self.nodes.push(new);
        index
    }

    fn options_of(&self, node: usize) -> String {
        let proxied = self.network.iter().map(|network| {
            let (port, source) = (network.ports[node], Network::source_addr(node));
            format!(
                "--cluster-announce-ip 127.0.0.1 --cluster-announce-port {port} \
                 --cluster-announce-bus-port {} --bind-source-addr {source}",
                port + 10_000
            )
        });
        self.options.iter().cloned().chain(proxied).collect::<Vec<_>>().join(" ")
    }

    /// Makes three nodes the voters.
    fn set_voters(&self, voters: [usize; 3]) {
        let ids = voters.map(|node| self.id(node)).join(" ");
        self.wait_for_reply(voters[0], &format!("CLUSTER CONSISTENCY VOTERS {ids}"), "+OK");
        self.wait_until_in_sync();
    }

    pub(crate) fn replicate(&self, node: usize, primary: usize) {
        self.wait_for_reply(node, &format!("CLUSTER REPLICATE {}", self.id(primary)), "+OK");
    }

    pub(crate) fn start_again(&mut self, node: usize) {
        let options = self.options_of(node);
        self.nodes[node].start_again(&options.split(' ').collect::<Vec<_>>());
    }

    /// Shuts a node down, and starts it with additional options.
    pub(crate) fn restart_with(&mut self, node: usize, options: &str) {
        let options = format!("{} {options}", self.options_of(node));
        self.nodes[node].restart(&options.split_whitespace().collect::<Vec<_>>());
    }

    pub(crate) fn call(&self, node: usize, line: &str) -> String {
        call_node(&self.nodes[node], line)
    }

    pub(crate) fn id(&self, node: usize) -> String {
        node_text(&self.nodes[node], "CLUSTER MYID")
    }

    /// Returns the field `cluster_NAME` of CLUSTER INFO, or an empty string.
    pub(crate) fn info(&self, node: usize, name: &str) -> String {
        let (text, prefix) =
            (node_text(&self.nodes[node], "CLUSTER INFO"), format!("cluster_{name}:"));
        text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap_or_default().to_owned()
    }

    pub(crate) fn wait_for_info(&self, node: usize, name: &str, value: &str) {
        let description = format!("cluster_{name} of node {node} is {value}");
        wait_for_cluster(&description, &[&self.nodes[node]], || self.info(node, name) == value);
    }

    /// Repeats a command until its reply starts with `start`.
    pub(crate) fn wait_for_reply(&self, node: usize, line: &str, start: &str) {
        let description = format!("node {node} replies to {line} with {start}");
        wait_for_cluster(&description, &[&self.nodes[node]], || {
            self.call(node, line).starts_with(start)
        });
    }

    /// Waits until every node serves or is in sync, according to the same metadata.
    pub(crate) fn wait_until_in_sync(&self) {
        wait_for_cluster("all nodes are in sync", &self.nodes.iter().collect::<Vec<_>>(), || {
            let revision = self.info(0, "metadata_revision");
            (0..self.nodes.len()).all(|node| {
                ["serving", "in-sync"].contains(&&*self.info(node, "shard_state"))
                    && self.info(node, "state") == "ok"
                    && self.info(node, "metadata_revision") == revision
            })
        });
    }

    /// Waits until one of the nodes serves, and returns it.
    pub(crate) fn wait_for_primary(&self, among: &[usize]) -> usize {
        let found = std::cell::Cell::new(None);
        wait_for_cluster("a node serves", &[&self.nodes[among[0]]], || {
            found.set(among.iter().find(|node| self.info(**node, "shard_state") == "serving"));
            found.get().is_some()
        });
        *found.get().expect("a node serves")
    }

    #[track_caller]
    pub(crate) fn assert_refused(&self, node: usize, line: &str, reason: &str) {
        let reply = self.call(node, line);
        assert!(reply.starts_with('-') && reply.contains(reason), "{line}: {reply}");
    }
}
