//! One run of a server on a machine, and its connections other than RPCs.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, advance, sleep_until};
use tsubame_cluster::nodes_conf::NodesConf;
use tsubame_cluster::settings::ClusterSettings;
use tsubame_cluster::state::Cluster;
use tsubame_cluster::{Clocks, ClusterHandle, NodeId};

use super::deployment::{STEP_MS, Setup, TIMEOUT_MS};
use super::gossip::Gossip;
use super::server::Server;
use crate::env::{self, Port, Route};
use crate::{Ack, Consensus, GroupOptions, Options};

const NODES_FILE: &str = "nodes.conf";
pub(super) const PORT: u16 = 6379;

pub(super) enum Packet {
    Connect,
    Connected,
    Closed,
    Message(Arc<[u8]>),
    /// A replica's ID, the term that it requires, and its log.
    Psync(NodeId, Option<u64>, Vec<u64>),
    /// A replication ID and a whole log.
    Snapshot(String, Vec<u64>),
    /// A replication ID and the next part of the log.
    Writes(String, Vec<u64>),
    Ack(Ack),
}

/// What has arrived at each machine.
pub(super) type Inboxes = Arc<[Mutex<Vec<(Socket, Packet)>>]>;

#[derive(Clone)]
pub(super) struct Address {
    pub(super) inboxes: Inboxes,
    pub(super) machine: usize,
}

/// One end of a connection.
#[derive(Clone)]
pub(super) struct Socket {
    pub(super) id: u64,
    pub(super) route: Route,
    local: Address,
}

pub(super) struct Process {
    pub(super) server: Arc<Server>,
    pub(super) consensus: Arc<Consensus>,
    address: Address,
    gossip: Gossip,
    runtime: Runtime,
    /// The time of the runtime and of the simulation after the last step.
    time: (Instant, u64),
}

impl Address {
    pub(super) fn connect(&self, ip: &str, port: Port, first: Packet) -> Socket {
        let route = Route { from: self.machine, to: env::machine_at(ip), port };
        let socket = Socket { id: env::random(), route, local: self.clone() };
        socket.send(first);
        socket
    }

    /// Answers for a machine without a server.
    pub(super) fn refuse_all(&self) {
        let arrived = self.take_input().into_iter();
        arrived.filter(|it| !matches!(it.1, Packet::Closed)).for_each(|it| it.0.close());
    }

    fn take_input(&self) -> Vec<(Socket, Packet)> {
        std::mem::take(&mut self.inboxes[self.machine].lock())
    }
}

impl Socket {
    pub(super) fn send(&self, mut packet: Packet) {
        if env::is_closed_by_proxy(self.route) {
            self.local.inboxes[self.local.machine].lock().push((self.clone(), Packet::Closed));
            packet = Packet::Closed;
        }
        let mut peer = self.clone();
        peer.local.machine = self.route.from + self.route.to - self.local.machine;
        let Address { inboxes, machine } = peer.local.clone();
        env::send(self.route, move || inboxes[machine].lock().push((peer, packet)));
    }

    pub(super) fn close(self) {
        self.send(Packet::Closed);
    }
}

impl Process {
    /// Starts a server on the current machine. Returns `None` if it cannot save its files.
    pub(super) fn start(setup: Setup, address: Address) -> Option<Self> {
        let runtime =
            Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let _guard = runtime.enter();
        let cluster =
            Arc::new(open_cluster(setup.priority_zero == Some(address.machine), setup.is_group));
        cluster.save(true).ok()?;
        let server = Arc::new(Server::new(setup, cluster.clone(), address.clone()));
        let group = GroupOptions { name: "group".into(), size: setup.nodes, sentinel_port: 0 };
        let options = Options {
            path: NODES_FILE.into(),
            starts_strong: true,
            copies_min: setup.copies_min,
            group: setup.is_group.then_some(group),
            starts_async_group: false,
            ignores_users: false,
            source: None,
            stack_bytes: 0,
            unknown_extension: tsubame_config::SendUnknownExtension::No,
        };
        let consensus = Consensus::start(options, cluster, server.clone()).unwrap();
        server.load(&consensus);
        let listener = Arc::downgrade(&consensus);
        let accept = Rc::new(move |stream| listener.upgrade().unwrap().accept(stream));
        env::world(|it| it.network.listeners.insert(address.machine, accept));
        let (gossip, time) = (Gossip::default(), (Instant::now(), env::now_ms()));
        Some(Self { server, consensus, address, gossip, runtime, time })
    }

    /// Runs until the present. The machine must be the current one.
    pub(super) fn step(&mut self) {
        let elapsed_ms = env::now_ms() - self.time.1;
        self.time = (self.time.0 + Duration::from_millis(elapsed_ms), env::now_ms());
        self.runtime.block_on(async {
            if elapsed_ms > STEP_MS {
                // The process was suspended, so its timers are late.
                advance(Duration::from_millis(elapsed_ms - STEP_MS)).await;
            }
            for (socket, packet) in self.address.take_input() {
                match socket.route.port {
                    Port::Bus => self.gossip.input.push((socket, packet)),
                    Port::Client | Port::ClientHandshake => {
                        self.server.data.lock().input.push((socket, packet))
                    }
                }
            }
            self.gossip.step(&self.server, &self.address);
            self.server.step();
            sleep_until(self.time.0).await;
        });
    }

    /// Calls the service as another thread of the process would.
    pub(super) fn call<R>(&self, f: impl FnOnce(&Arc<Consensus>) -> R) -> R {
        env::world(|it| it.current = self.address.machine);
        let _guard = self.runtime.enter();
        f(&self.consensus)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        env::world(|it| it.network.listeners.remove(&self.address.machine));
        std::mem::take(&mut self.gossip.links).into_values().for_each(Socket::close);
        let mut data = self.server.data.lock();
        self.gossip.input.drain(..).chain(data.input.drain(..)).for_each(|it| it.0.close());
        data.close_links();
    }
}

fn open_cluster(replica_no_failover: bool, is_group: bool) -> ClusterHandle {
    let settings = Arc::new(ClusterSettings {
        port: PORT,
        node_timeout: TIMEOUT_MS,
        replica_no_failover,
        is_group,
        ..ClusterSettings::default()
    });
    let (path, seed, now) = (Path::new(NODES_FILE), env::random(), env::monotonic_ms());
    let cluster = match env::read_to_string(path) {
        Ok(text) => Cluster::load(&NodesConf::parse(&text).unwrap(), settings, seed, now),
        Err(_) => Cluster::new(settings, seed, now),
    };
    let save = Box::new(|text: &str, fsync| env::disk(|it| it.write(path, text, fsync)));
    let clocks = || Clocks { steady: env::monotonic_ms(), wall: env::system_ms() };
    ClusterHandle::with_storage(cluster, save, clocks)
}
