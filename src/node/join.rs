//! `cluster-join` and `group-members`: introduces a new node to the others at startup.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tsubame_cluster::ClusterHandle;
use tsubame_cluster::message::NodeFlags;
use tsubame_cluster::settings::BUS_PORT_OFFSET;
use tsubame_cluster::state::Cluster;
use tsubame_config::{Config, JoinAddress};

const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// Starts a thread for each configured node, which meets it until this node has joined. A node that
/// is reset later does not join again before its next start.
pub(super) fn start(config: &Config, handle: &Arc<ClusterHandle>) -> io::Result<()> {
    let members = group_members(config);
    let size = members.len().max(2);
    for address in members.into_iter().chain(JoinAddress::parse(&config.cluster_join.string())) {
        let handle = Arc::downgrade(handle);
        // Resolving a name blocks, so this cannot run on the bus thread.
        let thread = std::thread::Builder::new().name("cluster-join".into());
        thread.spawn(move || join(&address, size, &handle))?;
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

/// A node with slots is a cluster of its own, and merging two clusters would delete the keys of the
/// slots that both serve.
fn is_new(cluster: &Cluster, size: usize) -> bool {
    let known = cluster.nodes().filter(|(_, node)| !node.has_flag(NodeFlags::HANDSHAKE));
    known.count() < size && cluster.owner(0).is_none() && cluster.myself().slots.is_empty()
}

/// Returns `true` if `addresses` is the only address of a known node.
fn knows(cluster: &Cluster, addresses: &[SocketAddr], bus_port: u16) -> bool {
    let [address] = addresses else { return false };
    cluster.nodes().any(|(_, node)| {
        !node.has_flag(NodeFlags::HANDSHAKE)
            && (node.address.ip.parse(), node.address.bus_port) == (Ok(address.ip()), bus_port)
    })
}
