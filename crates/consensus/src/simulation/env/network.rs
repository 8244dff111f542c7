//! A network that delays packets, and holds them while their route is cut.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::rc::Rc;

use tokio::sync::{mpsc, oneshot};
use tsubame_cluster::bus::BusHost;

use super::{below, record, world};

/// In each step, one route in this many delivers nothing.
const JITTER_DIVISOR: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Port {
    Client,
    /// Only the handshakes with the client port, which a stalled proxy still completes.
    ClientHandshake,
    Bus,
}

/// The connections of one machine to a port of another, in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) port: Port,
}

type Packet = Box<dyn FnOnce()>;

#[derive(Default)]
pub(crate) struct Network {
    pub(crate) cuts: BTreeSet<Route>,
    /// The machines whose client address closes a connection as soon as it carries data.
    pub(crate) closing_proxies: BTreeSet<usize>,
    /// Accepts the RPC connections of each machine whose server is running.
    pub(crate) listeners: BTreeMap<usize, Rc<dyn Fn(RpcStream)>>,
    packets: BTreeMap<Route, Vec<Packet>>,
}

pub struct RpcStream {
    route: Route,
    output: mpsc::UnboundedSender<Vec<u8>>,
    input: mpsc::UnboundedReceiver<Vec<u8>>,
}

impl RpcStream {
    pub(crate) async fn connect(
        _: &dyn BusHost,
        _: Option<IpAddr>,
        (ip, _): (String, u16),
    ) -> io::Result<Self> {
        let route = connect(&ip, Port::Bus).await?;
        let [request, response] = [(); 2].map(|()| mpsc::unbounded_channel());
        if let Some(accept) = world(|it| it.network.listeners.get(&route.to).cloned()) {
            accept(Self { route, output: response.0, input: request.1 });
        }
        Ok(Self { route, output: request.0, input: response.1 })
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        true
    }

    pub(crate) async fn send(&mut self, payload: &[u8]) -> io::Result<()> {
        record(payload);
        let (output, payload) = (self.output.clone(), payload.to_vec());
        send(self.route, move || _ = output.send(payload));
        Ok(())
    }

    pub(crate) async fn receive(&mut self, _: usize) -> io::Result<Vec<u8>> {
        self.input.recv().await.ok_or(io::ErrorKind::UnexpectedEof.into())
    }
}

impl Drop for RpcStream {
    /// The end of the stream is a packet too.
    fn drop(&mut self) {
        let output = self.output.clone();
        send(self.route, move || drop(output));
    }
}

pub(crate) async fn probe_port(_: Option<IpAddr>, (ip, _): (String, u16)) -> io::Result<()> {
    connect(&ip, Port::ClientHandshake).await.map(drop)
}

/// Returns `true` if a client port replies to a request.
pub(crate) async fn greet(ip: &str) -> bool {
    connect(ip, Port::Client).await.is_ok_and(|route| !is_closed_by_proxy(route))
}

pub(crate) fn is_closed_by_proxy(route: Route) -> bool {
    route.port == Port::Client && world(|it| it.network.closing_proxies.contains(&route.to))
}

pub(crate) fn ip_of(machine: usize) -> IpAddr {
    [10, 0, 1, machine as u8].into()
}

pub(crate) fn machine_at(ip: &str) -> usize {
    ip.rsplit('.').next().and_then(|it| it.parse().ok()).expect("the address of a machine")
}

/// Calls `arrive` in a later step. The packets of a route keep their order.
pub(crate) fn send(route: Route, arrive: impl FnOnce() + 'static) {
    world(|it| it.network.packets.entry(route).or_default().push(Box::new(arrive)));
}

/// Delivers the packets of one step.
pub(crate) fn deliver() {
    let mut arrived = Vec::new();
    world(|it| {
        let Network { cuts, packets, .. } = &mut it.network;
        packets.retain(|route, packets| {
            if !cuts.contains(route) && below(JITTER_DIVISOR) > 0 {
                arrived.append(packets);
            }
            !packets.is_empty()
        });
    });
    arrived.into_iter().for_each(|arrive| arrive());
}

async fn connect(ip: &str, port: Port) -> io::Result<Route> {
    let route = Route { from: world(|it| it.current), to: machine_at(ip), port };
    let (sender, is_listening) = oneshot::channel();
    send(route, move || _ = sender.send(world(|it| it.network.listeners.contains_key(&route.to))));
    match is_listening.await {
        Ok(true) => Ok(route),
        _ => Err(io::ErrorKind::ConnectionRefused.into()),
    }
}
