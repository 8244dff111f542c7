//! A proxy for all connections between nodes and clients. It can hold back, slow down or cut each
//! link.
//!
//! Each node announces a port of this proxy and connects from its own source address. The proxy
//! therefore knows both ends of every connection, whether it is for the cluster bus, replication or
//! slot migration.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch::{Receiver, Sender, channel};
use tokio::task::LocalSet;

use crate::support::free_port;

/// Offset from a client port to its cluster bus port.
const BUS_PORT_OFFSET: u16 = 10_000;

/// A slow link forwards this many bytes at a time, each chunk after this delay.
const SLOW_CHUNK_BYTES: usize = 4096;
const SLOW_CHUNK_DELAY: Duration = Duration::from_millis(20);

/// The least time that data takes on a distant link, in each direction.
pub(crate) const DISTANT_DELAY: Duration = Duration::from_millis(50);

/// The state of the link from one party to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkState {
    Open,
    /// Data is held until the link opens again, as with packet loss.
    Held,
    Slow,
    Distant,
    /// Connections are closed.
    Cut,
}

/// By sender and receiver. The last party stands for all clients.
type LinkStates = Vec<Vec<LinkState>>;

pub(crate) struct Network {
    links: Sender<LinkStates>,
    /// The proxy ports, which the nodes announce.
    pub(crate) ports: Vec<u16>,
    /// The ports on which the nodes really listen.
    node_ports: Arc<[AtomicU16]>,
}

impl Network {
    pub(crate) fn with_nodes(count: usize) -> Self {
        let (links, links_rx) = channel(vec![vec![LinkState::Open; count + 1]; count + 1]);
        let node_ports: Arc<[AtomicU16]> = (0..count).map(|_| AtomicU16::new(0)).collect();
        let mut listeners = Vec::new();
        let ports = (0..count).map(|node| {
            let port = free_port();
            for (port, offset) in [(port, 0), (port + BUS_PORT_OFFSET, BUS_PORT_OFFSET)] {
                let listener = std::net::TcpListener::bind(("127.0.0.1", port));
                let listener = listener.expect("the port is free");
                listener.set_nonblocking(true).expect("failed to make the socket non-blocking");
                listeners.push((node, offset, listener));
            }
            port
        });
        let ports = ports.collect();
        let backend_ports = node_ports.clone();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.expect("failed to create the runtime");
            LocalSet::new().block_on(&runtime, async {
                let mut shutdown_rx = links_rx.clone();
                for (node, offset, listener) in listeners {
                    let listener =
                        TcpListener::from_std(listener).expect("failed to register the listener");
                    let (node_ports, links_rx) = (backend_ports.clone(), links_rx.clone());
                    tokio::task::spawn_local(async move {
                        while let Ok((socket, from)) = listener.accept().await {
                            let node_port = node_ports[node].load(Ordering::Relaxed) + offset;
                            let ends = (node_index(from).unwrap_or(count), node);
                            tokio::task::spawn_local(proxy_connection(
                                socket,
                                node_port,
                                ends,
                                links_rx.clone(),
                            ));
                        }
                    });
                }
                while shutdown_rx.changed().await.is_ok() {}
            });
        });
        Self { links, ports, node_ports }
    }

    /// Returns the party that stands for all clients.
    pub(crate) fn clients(&self) -> usize {
        self.ports.len()
    }

    /// Returns the source address of a node's outgoing connections.
    pub(crate) fn source_addr(node: usize) -> String {
        format!("127.0.2.{}", node + 1)
    }

    pub(crate) fn set_node_port(&self, node: usize, port: u16) {
        self.node_ports[node].store(port, Ordering::Relaxed);
    }

    /// Sets the state of every link for which `is_selected(from, to)` returns `true`.
    pub(crate) fn set(&self, state: LinkState, is_selected: impl Fn(usize, usize) -> bool) {
        self.links.send_modify(|links| {
            for (from, links) in links.iter_mut().enumerate() {
                for (to, old) in links.iter_mut().enumerate() {
                    if from != to && is_selected(from, to) {
                        *old = state;
                    }
                }
            }
        });
    }

    pub(crate) fn heal(&self) {
        self.set(LinkState::Open, |_, _| true);
    }
}

fn node_index(from: SocketAddr) -> Option<usize> {
    match from.ip() {
        IpAddr::V4(ip) if ip.octets()[2] == 2 => Some(usize::from(ip.octets()[3]) - 1),
        _ => None,
    }
}

/// Proxies a connection to a node until either side closes it or the link is cut.
async fn proxy_connection(
    caller: TcpStream,
    node_port: u16,
    (from, to): (usize, usize),
    mut links: Receiver<LinkStates>,
) {
    let is_cut =
        |links: &LinkStates| links[from][to] == LinkState::Cut || links[to][from] == LinkState::Cut;
    if is_cut(&links.borrow()) {
        return;
    }
    let Ok(callee) = TcpStream::connect((Ipv4Addr::LOCALHOST, node_port)).await else { return };
    if caller.set_nodelay(true).and(callee.set_nodelay(true)).is_err() {
        return;
    }
    let ((caller_reader, caller_writer), (callee_reader, callee_writer)) =
        (caller.into_split(), callee.into_split());
    // Whichever future completes first, both sides are disconnected.
    tokio::select! {
        _ = forward(caller_reader, callee_writer, (from, to), links.clone()) => {}
        _ = forward(callee_reader, caller_writer, (to, from), links.clone()) => {}
        _ = links.wait_for(is_cut) => {}
    }
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    (sender, receiver): (usize, usize),
    mut links: Receiver<LinkStates>,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let len = from.read(&mut buffer).await?;
        // EOF is held back like data.
        let is_open = |links: &LinkStates| links[sender][receiver] != LinkState::Held;
        let state = links.wait_for(is_open).await.map_err(io::Error::other)?[sender][receiver];
        if state == LinkState::Cut {
            return Ok(());
        } else if state == LinkState::Distant {
            tokio::time::sleep(DISTANT_DELAY).await;
        }
        if len == 0 {
            return Ok(());
        }
        if state != LinkState::Slow {
            to.write_all(&buffer[..len]).await?;
            continue;
        }
        for part in buffer[..len].chunks(SLOW_CHUNK_BYTES) {
            tokio::time::sleep(SLOW_CHUNK_DELAY).await;
            to.write_all(part).await?;
        }
    }
}
