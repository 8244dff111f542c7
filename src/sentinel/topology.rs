//! The group in the terms of Sentinel: one primary, its replicas, and a sentinel on every node.

use tsubame_base::protocol::Reply;
use tsubame_cluster::settings::EndpointType;
use tsubame_cluster::slot_map::{AddressKind, Endpoint};
use tsubame_consensus::GroupNode;

use super::service::Sentinel;
use crate::node::group::uses_tls;

pub(super) struct Topology {
    pub(super) primary: Instance,
    pub(super) replicas: Vec<Instance>,
    term: u64,
    timeout_ms: i64,
}

/// A node, with the addresses that clients use.
pub(super) struct Instance {
    pub(super) state: GroupNode,
    pub(super) is_myself: bool,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) sentinel_port: u16,
}

/// Field names and values. Predis reads the first five by their position.
type Entry = Vec<(&'static str, String)>;

impl Topology {
    /// Returns `None` until this node knows the primary and its address.
    pub(super) fn read(sentinel: &Sentinel) -> Option<Self> {
        let (view, config) = (sentinel.consensus.group_view()?, &sentinel.server.config);
        let kind = AddressKind { tls: uses_tls(config), ipv6: false };
        let mut replicas: Vec<Instance> = sentinel.server.cluster()?.read(|cluster| {
            let instance = |state: GroupNode| {
                let endpoint = Endpoint::from_node(cluster.node(cluster.find(&state.id)?));
                let host = match cluster.preferred_endpoint() {
                    EndpointType::Hostname if !endpoint.hostname().is_empty() => {
                        endpoint.hostname()
                    }
                    _ => endpoint.ip(kind),
                };
                (!host.is_empty()).then(|| Instance {
                    is_myself: state.id == cluster.myself().id,
                    host: host.to_owned(),
                    port: endpoint.port(kind),
                    sentinel_port: state.sentinel_port.unwrap_or(sentinel.port),
                    state,
                })
            };
            view.nodes.into_iter().filter_map(instance).collect()
        });
        let primary = replicas.remove(replicas.iter().position(|it| it.state.id == view.primary)?);
        let timeout_ms = config.cluster_node_timeout.get();
        Some(Self { primary, replicas, term: view.term, timeout_ms })
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Instance> + Clone {
        [&self.primary].into_iter().chain(&self.replicas)
    }

    /// Returns the number of reachable voters, and the number that a failover needs.
    pub(super) fn quorum(&self) -> (usize, usize) {
        let voters = self.nodes().filter(|it| it.state.is_voter);
        let reachable = voters.clone().filter(|it| it.state.is_reachable).count();
        (reachable, voters.count().max(3) / 2 + 1)
    }

    /// Returns `true` if the other nodes may have elected a primary that this one does not know.
    pub(super) fn is_isolated(&self) -> bool {
        let (reachable, needed) = self.quorum();
        !self.primary.state.is_usable && reachable < needed
    }

    pub(super) fn primary_entry(&self, name: &str) -> Entry {
        let primary = &self.primary;
        let mut entry = self.entry(name, primary, primary.port, "master", primary.state.is_usable);
        entry.extend([
            ("role-reported", "master".to_owned()),
            ("config-epoch", self.term.to_string()),
            ("num-slaves", self.replicas.len().to_string()),
            ("num-other-sentinels", self.replicas.len().to_string()),
            ("quorum", self.quorum().1.to_string()),
            ("failover-timeout", self.timeout_ms.to_string()),
            ("parallel-syncs", self.replicas.len().to_string()),
        ]);
        entry
    }

    /// A replica that is not in sync is reported as down, because most clients look only at that.
    pub(super) fn replica_entries(&self) -> Vec<Entry> {
        let entry = |replica: &Instance| {
            let is_usable = replica.state.is_usable;
            let mut entry = self.entry(&replica.name(), replica, replica.port, "slave", is_usable);
            entry.extend([
                ("role-reported", "slave".to_owned()),
                ("master-link-down-time", "0".to_owned()),
                ("master-link-status", if is_usable { "ok" } else { "err" }.to_owned()),
                ("master-host", self.primary.host.clone()),
                ("master-port", self.primary.port.to_string()),
                (
                    "slave-priority",
                    if replica.state.allows_failover { "100" } else { "0" }.to_owned(),
                ),
                ("slave-repl-offset", replica.state.offset.to_string()),
                ("replica-announced", "1".to_owned()),
            ]);
            entry
        };
        self.replicas.iter().map(entry).collect()
    }

    /// Omits this node, as Sentinel does. A node without a quorum flags no other, because Redisson
    /// would forget the nodes that it is about to need.
    pub(super) fn sentinel_entries(&self) -> Vec<Entry> {
        let (reachable, needed) = self.quorum();
        let entry = |it: &Instance| {
            let (name, is_up) = (it.state.id.as_str(), it.state.is_reachable || reachable < needed);
            self.entry(name, it, it.sentinel_port, "sentinel", is_up)
        };
        self.nodes().filter(|it| !it.is_myself).map(entry).collect()
    }

    fn entry(&self, name: &str, node: &Instance, port: u16, role: &str, is_up: bool) -> Entry {
        let down = if is_up { "" } else { "s_down," };
        let disconnected = if is_up || node.state.is_reachable { "" } else { ",disconnected" };
        let mut entry = vec![
            ("name", name.to_owned()),
            ("ip", node.host.clone()),
            ("port", port.to_string()),
            ("runid", node.state.id.to_string()),
            ("flags", format!("{down}{role}{disconnected}")),
            ("down-after-milliseconds", self.timeout_ms.to_string()),
        ];
        // rueidis skips a replica that has this field, and ignores the flags.
        entry.extend((!is_up).then(|| ("s-down-time", "0".to_owned())));
        entry
    }
}

impl Instance {
    /// Returns the name of a replica.
    pub(super) fn name(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }
}

pub(super) fn write_entry(reply: &mut Reply<'_>, entry: &Entry) {
    reply.map(entry.len());
    for (name, value) in entry {
        reply.bulk_str(name);
        reply.bulk_str(value);
    }
}

pub(super) fn write_entries(reply: &mut Reply<'_>, entries: &[Entry]) {
    reply.array(entries.len());
    entries.iter().for_each(|entry| write_entry(reply, entry));
}
