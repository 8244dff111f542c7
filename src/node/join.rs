//! `cluster-join` and `group-members`: introduces a new node to the others at startup, and finds
//! the members of a group again when their addresses change.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tsubame_cluster::ClusterHandle;
use tsubame_cluster::message::NodeFlags;
use tsubame_cluster::node::Node;
use tsubame_cluster::settings::BUS_PORT_OFFSET;
use tsubame_cluster::state::Cluster;
use tsubame_config::{Config, JoinAddress};

const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);

/// Starts a thread for each configured node, which meets it until this node has joined. A node that
/// is reset later does not join again before its next start.
pub(super) fn start(config: &Config, handle: &Arc<ClusterHandle>) -> io::Result<()> {
    let members = group_members(config);
    let size = members.len().max(2);
    if config.is_group() {
        warn_about_tls_ports(config, &members);
    }
    for address in members.into_iter().chain(JoinAddress::parse(&config.cluster_join.string())) {
        let handle = Arc::downgrade(handle);
        // Resolving a name blocks, so this cannot run on the bus thread.
        let thread = std::thread::Builder::new().name("cluster-join".into());
        let is_group = config.is_group();
        thread.spawn(move || {
            join(&address, size, &handle);
            if is_group {
                follow(&address, &handle);
            }
        })?;
    }
    Ok(())
}

pub(super) fn group_members(config: &Config) -> Vec<JoinAddress> {
    JoinAddress::parse_list(&config.group_members.string()).unwrap_or_default()
}

/// `size` is the number of known nodes, including this one, at which it has joined.
fn join(address: &JoinAddress, size: usize, handle: &Weak<ClusterHandle>) {
    let JoinAddress { host, port, bus_port } = address;
    let Some(bus_port) = bus_port.or(port.checked_add(BUS_PORT_OFFSET)) else {
        return tracing::warn!(
            "Cannot join {host}:{port}: its port needs a bus port, as in HOST:PORT@BUSPORT"
        );
    };
    let mut delay = RETRY_DELAY_MIN;
    for attempt in 0usize.. {
        // The name may not resolve yet, and may stand for several nodes.
        let resolved = (host.as_str(), *port).to_socket_addrs().map(Vec::from_iter);
        let found = resolved.as_deref().unwrap_or_default();
        let is_due = |cluster: &Cluster| is_new(cluster, size) && !knows(cluster, found, bus_port);
        let Some(handle) = handle.upgrade().filter(|handle| handle.read(is_due)) else { return };
        if !found.is_empty() {
            let ip = found[attempt % found.len()].ip();
            handle.with(|cluster, now| cluster.meet(now, ip, *port, bus_port));
        }
        drop(handle);
        if delay < RETRY_DELAY_MAX && delay * 2 >= RETRY_DELAY_MAX {
            let cause =
                resolved.err().map_or("no reply on its bus port".into(), |it| it.to_string());
            tracing::warn!("Could not join the cluster at {host}:{port} yet, retrying: {cause}");
        }
        std::thread::sleep(delay);
        delay = RETRY_DELAY_MAX.min(delay * 2);
    }
}

/// Follows a name of `group-members`. Looks for known nodes at its present addresses, and gives up
/// the address of a node whose name another one has taken.
fn follow(JoinAddress { host, port, bus_port }: &JoinAddress, handle: &Weak<ClusterHandle>) {
    let Some(bus_port) = bus_port.or(port.checked_add(BUS_PORT_OFFSET)) else { return };
    // The last node that had the name, and the lost nodes that had it before.
    let (mut owner, mut former, mut found) = (None, Vec::new(), Vec::new());
    let mut node_count = 0;
    while let Some(handle) = handle.upgrade() {
        let (count, lacks_node) = handle.read(|cluster| {
            (members(cluster).count(), !members(cluster).all(|node| is_connected(cluster, node)))
        });
        if std::mem::replace(&mut node_count, count) != count || lacks_node {
            found =
                (host.as_str(), *port).to_socket_addrs().map(Vec::from_iter).unwrap_or_default();
        }
        handle.with_deferred_save(|cluster, now| {
            let is_at = |node: &Node, at: &SocketAddr| {
                has_address(node, at, bus_port) && !node.has_saved_ip
            };
            for address in found.iter().filter(|_| lacks_node) {
                if !members(cluster).any(|node| is_at(node, address)) {
                    cluster.look_up(now, address.ip(), *port, bus_port);
                }
            }
            let named = Vec::from_iter(
                members(cluster).filter(|node| found.iter().any(|it| is_at(node, it))),
            );
            match named[..] {
                [node] if owner.is_none() || is_connected(cluster, node) => {
                    former.extend(owner.replace(node.id))
                }
                [_, _, ..] if found.len() > 1 => owner = None,
                _ => {}
            }
            // This is repeated, because gossip can restore an address.
            former.retain(|id| {
                let lost =
                    cluster.find(id).filter(|key| !is_connected(cluster, cluster.node(*key)));
                lost.map(|key| cluster.mark_replaced(key)).is_some()
            });
        });
        drop(handle);
        std::thread::sleep(LOOKUP_INTERVAL);
    }
}

/// Iterates over the nodes whose IDs are known, including this one.
fn members(cluster: &Cluster) -> impl Iterator<Item = &Node> {
    cluster.nodes().map(|(_, node)| node).filter(|node| !node.has_flag(NodeFlags::HANDSHAKE))
}

fn is_connected(cluster: &Cluster, node: &Node) -> bool {
    node.has_flag(NodeFlags::MYSELF)
        || node.link.and_then(|id| cluster.link(id)).is_some_and(|it| it.connected)
}

fn has_address(node: &Node, address: &SocketAddr, bus_port: u16) -> bool {
    (node.address.ip.parse(), node.address.bus_port) == (Ok(address.ip()), bus_port)
}

/// The bus port follows `tls-port` with `tls-cluster`, and `port` without it.
fn warn_about_tls_ports(config: &Config, members: &[JoinAddress]) {
    let is_listed =
        |port| members.iter().any(|it| it.bus_port.is_none() && i64::from(it.port) == port);
    let (has_plain, has_tls) = (is_listed(config.port.get()), is_listed(config.tls_port.get()));
    if config.cluster_port.get() == 0 && has_plain != has_tls && has_tls != config.tls_cluster.get()
    {
        tracing::warn!(
            "The members will not find each other: group-members must list their TLS ports with \
             tls-cluster yes, and their plain ports with tls-cluster no"
        );
    }
}

/// A node with slots is a cluster of its own, and merging two clusters would delete the keys of the
/// slots that both serve.
fn is_new(cluster: &Cluster, size: usize) -> bool {
    members(cluster).count() < size
        && cluster.owner(0).is_none()
        && cluster.myself().slots.is_empty()
}

/// Returns `true` if `addresses` is the only address of a known node.
fn knows(cluster: &Cluster, addresses: &[SocketAddr], bus_port: u16) -> bool {
    let [address] = addresses else { return false };
    members(cluster).any(|node| has_address(node, address, bus_port))
}
