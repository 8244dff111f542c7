//! Tests for replication groups and their Sentinel port. Real Sentinel clients are in
//! `redis-compat-tests`.

mod failover;
#[cfg(target_os = "linux")]
mod health;
mod membership;
mod messages;
mod security;
mod sentinel;
mod settings;
mod shutdown;

use std::cell::Cell;

use crate::cluster::nodes::{call_node, node_text, wait_for_cluster};
use crate::support::{Client, Server, free_port};

pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// The members of the group `mymaster`.
pub(crate) struct Group {
    pub(crate) nodes: Vec<Server>,
    /// The options of each node.
    options: Vec<String>,
    pub(crate) sentinel_ports: Vec<u16>,
}

impl Group {
    /// Starts three members, and waits until they are in sync. Node 0 is the primary.
    pub(crate) fn start(options: &str) -> Self {
        Self::start_with_env(options, &[])
    }

    pub(crate) fn start_with_env(options: &str, env: &[(&'static str, String)]) -> Self {
        let mut group =
            Self::convert([(); 3].map(|()| Server::start_with_env(&[], env)).into(), options);
        group.wait_until_in_sync();
        let primary = group.wait_for_primary(&[0, 1, 2]);
        group.nodes.swap(0, primary);
        group.options.swap(0, primary);
        group.sentinel_ports.swap(0, primary);
        group
    }

    /// Restarts running servers as the members of a group.
    fn convert(nodes: Vec<Server>, options: &str) -> Self {
        let members: Vec<_> = nodes.iter().map(|it| format!("127.0.0.1:{}", it.port)).collect();
        let options = format!("--group-members {} {options}", members.join(","));
        let mut group = Self { nodes, options: Vec::new(), sentinel_ports: Vec::new() };
        group.nodes.iter_mut().for_each(Server::kill);
        for node in 0..group.nodes.len() {
            group.add_options(&options);
            group.start_again(node);
        }
        group
    }

    /// Starts a node that has no `group-members`. Returns its index.
    fn add_node(&mut self) -> usize {
        self.add_options("");
        let node = self.nodes.len();
        self.nodes.push(Server::start(&self.options[node].split_whitespace().collect::<Vec<_>>()));
        node
    }

    fn add_options(&mut self, options: &str) {
        let port = free_port();
        self.sentinel_ports.push(port);
        self.options.push(format!(
            "--group-name mymaster --cluster-bus-secret {SECRET} --sentinel-port {port} \
             --cluster-node-timeout 3000 --threads 2 --repl-diskless-sync-delay 0 {options}"
        ));
    }

    pub(crate) fn start_again(&mut self, node: usize) {
        self.nodes[node].start_again(&self.options[node].split_whitespace().collect::<Vec<_>>());
    }

    /// Shuts a node down, and starts it with additional options.
    pub(crate) fn restart_with(&mut self, node: usize, options: &str) {
        let options = format!("{} {options}", self.options[node]);
        self.nodes[node].restart(&options.split_whitespace().collect::<Vec<_>>());
    }

    pub(crate) fn call(&self, node: usize, line: &str) -> String {
        call_node(&self.nodes[node], line)
    }

    fn sentinel(&self, node: usize) -> Client {
        Client::connect(self.sentinel_ports[node]).expect("the Sentinel port accepts connections")
    }

    /// Returns the reply of a node's Sentinel port.
    fn ask(&self, node: usize, line: &str) -> String {
        send(&mut self.sentinel(node), line)
    }

    /// Returns the field `cluster_NAME`, or an empty string if the node closes the connection.
    fn info(&self, node: usize, name: &str) -> String {
        let mut client = self.nodes[node].client();
        if let Some((_, rest)) = self.options[node].split_once("--requirepass ") {
            // Applying the shared users can close the connection.
            let password = rest.split(' ').next().unwrap_or_default();
            _ = client.send(&["AUTH", password]).and_then(|()| client.read());
        }
        let text = client.send(&["INFO", "cluster_info"]).and_then(|()| client.read());
        let (text, prefix) = (text.map(|it| it.to_string()), format!("cluster_{name}:"));
        let field =
            text.iter().flat_map(|it| it.split("\\r\\n")).find_map(|it| it.strip_prefix(&prefix));
        field.unwrap_or_default().to_owned()
    }

    fn wait_until(&self, description: &str, is_done: impl Fn() -> bool) {
        wait_for_cluster(description, &[], is_done);
    }

    pub(crate) fn wait_until_in_sync(&self) {
        self.wait_until("all members are in sync", || {
            (0..self.nodes.len()).all(|node| {
                ["serving", "in-sync"].contains(&&*self.info(node, "shard_state"))
                    && self.info(node, "shard_copies") == self.nodes.len().to_string()
                    && !["", "0"].contains(&&*self.info(node, "shared_applied_version"))
            })
        });
    }

    pub(crate) fn wait_for_primary(&self, among: &[usize]) -> usize {
        let found = Cell::new(None);
        self.wait_until("a member serves", || {
            found.set(among.iter().find(|node| self.info(**node, "shard_state") == "serving"));
            found.get().is_some()
        });
        *found.get().expect("a member serves")
    }

    fn id(&self, node: usize) -> String {
        node_text(&self.nodes[node], "CLUSTER MYID")
    }
}

fn send(client: &mut Client, line: &str) -> String {
    client.call(&line.split(' ').collect::<Vec<_>>()).to_string()
}
