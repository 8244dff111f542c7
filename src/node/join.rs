//! `cluster-join`: introduces a new node to a cluster at startup.

use std::io;
use std::net::ToSocketAddrs;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tsubame_cluster::ClusterHandle;
use tsubame_cluster::message::NodeFlags;
use tsubame_cluster::settings::BUS_PORT_OFFSET;
use tsubame_config::{Config, JoinAddress};

const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// Starts a thread that meets the configured node until this node is in a cluster. A node that is
/// reset later does not join again before its next start.
pub(super) fn start(config: &Config, handle: &Arc<ClusterHandle>) -> io::Result<()> {
    let Some(address) = JoinAddress::parse(&config.cluster_join.string()) else { return Ok(()) };
    let handle = Arc::downgrade(handle);
    // Resolving a name blocks, so this cannot run on the bus thread.
    let thread = std::thread::Builder::new().name("cluster-join".into());
    thread.spawn(move || join(&address, &handle)).map(drop)
}

fn join(address: &JoinAddress, handle: &Weak<ClusterHandle>) {
    let JoinAddress { host, port, bus_port } = address;
    let Some(bus_port) = bus_port.or(port.checked_add(BUS_PORT_OFFSET)) else {
        return tracing::warn!(
            "cluster-join: port {port} needs a bus port, as in HOST:PORT@BUSPORT"
        );
    };
    let mut delay = RETRY_DELAY_MIN;
    for attempt in 0usize.. {
        // The name may not resolve yet, and may stand for several nodes.
        let resolved = (host.as_str(), *port).to_socket_addrs().map(Vec::from_iter);
        let Some(handle) = handle.upgrade().filter(|handle| is_new(handle)) else { return };
        match &resolved {
            Ok(found) if !found.is_empty() => {
                let ip = found[attempt % found.len()].ip();
                handle.with(|cluster, now| cluster.meet(now, ip, *port, bus_port));
            }
            _ => {}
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

/// Returns `true` if the node knows no other node and has no slots. A node with slots is a cluster
/// of its own, and merging two clusters would delete the keys of the slots that both serve.
fn is_new(handle: &ClusterHandle) -> bool {
    handle.with_deferred_save(|cluster, _| {
        let known = cluster.nodes().filter(|(_, node)| !node.has_flag(NodeFlags::HANDSHAKE));
        known.count() == 1 && cluster.myself().slots.is_empty()
    })
}
