//! The simulated network: connections that deliver in order, late, and sometimes break.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rand::{Rng, SeedableRng, rngs::StdRng};

use crate::cluster::message::{Message, NodeFlags};
use crate::cluster::node::LinkId;
use crate::cluster::nodes_conf::NodesConf;
use crate::cluster::settings::{ClusterSettings, Millis};
use crate::cluster::state::{Cluster, Engine, Output, Role, TICK};
use crate::cluster::{SLOTS, SlotSet};

pub(super) struct SimNode {
    pub(super) cluster: Cluster,
    pub(super) alive: bool,
    pub(super) saved: NodesConf,
    pub(super) lost: Vec<SlotSet>,
    /// The port of the node that the engine follows.
    pub(super) follows: Option<u16>,
    /// How much the engine has written, or applied of what its primary has.
    pub(super) offset: u64,
    pub(super) holds_writes: bool,
    /// How far its wall clock is ahead.
    pub(super) wall_ahead: i64,
    /// Until when it reads the data that it starts with.
    pub(super) loads_until: Millis,
    pub(super) is_promotable: bool,
    pub(super) has_aof: bool,
    /// When the engine last heard its primary.
    pub(super) heard: Option<Millis>,
    /// Where it can be reached, beside its host name.
    ip: String,
    settings: ClusterSettings,
}

/// One end of a connection: the node and its link.
type End = (usize, LinkId);

/// A message, and where it arrived.
type Heard = (End, Vec<u8>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Tick(usize),
    Connected(End),
    Closed(End),
    Arrived(End, Vec<u8>),
    /// The engine takes the role that it is told.
    Role(usize),
    /// The engine holds writes back.
    Held(usize),
}

pub(super) struct World {
    pub(super) now: Millis,
    pub(super) nodes: Vec<SimNode>,
    pub(super) rng: StdRng,
    /// Of a hundred messages so many break their connection.
    pub(super) breaking: u32,
    /// Nodes that reach only each other.
    pub(super) island: BTreeSet<usize>,
    /// Pairs, the smaller number first, that do not reach each other.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// Nodes that hear the others, and whose messages nobody gets.
    pub(super) mute: BTreeSet<usize>,
    ends: BTreeMap<End, End>,
    /// What a node last heard from another.
    heard: BTreeMap<(usize, usize), Heard>,
    /// When the last message arrives on a connection, so that the next comes later.
    last_arrival: BTreeMap<End, Millis>,
    queue: BinaryHeap<std::cmp::Reverse<(Millis, u64, Event)>>,
    serial: u64,
}

const PORT: u16 = 7000;

impl World {
    pub(super) fn new(seed: u64) -> World {
        World {
            now: 1_700_000_000_000,
            nodes: Vec::new(),
            rng: StdRng::seed_from_u64(seed),
            breaking: 0,
            island: BTreeSet::new(),
            cut: BTreeSet::new(),
            mute: BTreeSet::new(),
            ends: BTreeMap::new(),
            heard: BTreeMap::new(),
            last_arrival: BTreeMap::new(),
            queue: BinaryHeap::new(),
            serial: 0,
        }
    }

    pub(super) fn add(&mut self, change: impl Fn(&mut ClusterSettings)) -> usize {
        let index = self.nodes.len();
        let mut settings = ClusterSettings {
            port: PORT + index as u16,
            node_timeout: 2000,
            ..ClusterSettings::default()
        };
        change(&mut settings);
        let cluster = Cluster::new(Arc::new(settings.clone()), self.rng.random(), self.now);
        let saved = cluster.nodes_conf();
        self.nodes.push(SimNode {
            cluster,
            alive: true,
            saved,
            lost: Vec::new(),
            follows: None,
            offset: 0,
            holds_writes: false,
            wall_ahead: 0,
            loads_until: 0,
            is_promotable: true,
            has_aof: false,
            heard: None,
            ip: "127.0.0.1".to_owned(),
            settings,
        });
        let phase = self.rng.random_range(0..TICK);
        self.schedule(phase, Event::Tick(index));
        index
    }

    /// `count` nodes that know each other, the slots spread evenly.
    pub(super) fn formed(mut self, count: usize) -> World {
        for _ in 0..count {
            self.add(|_| {});
        }
        for node in 1..count {
            self.meet(0, node);
        }
        self.run(4000);
        for node in 0..count {
            let first = SLOTS as usize * node / count;
            let end = SLOTS as usize * (node + 1) / count;
            self.take_slots(node, first as u16, end as u16 - 1);
        }
        self.run(8000);
        self.expect_agreement();
        self.expect_ok(&(0..count).collect::<Vec<_>>());
        self
    }

    pub(super) fn meet(&mut self, from: usize, to: usize) {
        let port = self.nodes[to].settings.port;
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let now = self.now;
        self.nodes[from].cluster.meet(now, ip, port, port + 10000);
        self.settle(from);
    }

    pub(super) fn take_slots(&mut self, node: usize, first: u16, last: u16) {
        self.nodes[node].cluster.take_slots(first..=last).expect("free slots");
        self.settle(node);
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.nodes[node].alive = false;
        let ends: Vec<End> = self.ends.keys().filter(|end| end.0 == node).copied().collect();
        for end in ends {
            self.hang_up(end);
        }
    }

    /// Starts a node again from what it had saved.
    pub(super) fn revive(&mut self, node: usize) {
        let seed = self.rng.random();
        let sim = &mut self.nodes[node];
        sim.alive = true;
        (sim.follows, sim.heard, sim.holds_writes) = (None, None, false);
        sim.cluster = Cluster::load(&sim.saved, Arc::new(sim.settings.clone()), seed, self.now);
        self.settle(node);
    }

    pub(super) fn run(&mut self, time: Millis) {
        let end = self.now + time;
        while let Some(std::cmp::Reverse((at, ..))) = self.queue.peek() {
            if *at > end {
                break;
            }
            let std::cmp::Reverse((at, _, event)) = self.queue.pop().expect("it was there");
            self.now = at;
            self.step(event);
        }
        self.now = end;
    }

    /// Runs until `done`, which must come about in `time`.
    #[track_caller]
    pub(super) fn run_until(&mut self, time: Millis, done: impl Fn(&World) -> bool) {
        let end = self.now + time;
        while !done(self) {
            if self.now >= end {
                self.dump();
                panic!("not reached in {time} ms");
            }
            self.run(TICK);
        }
    }

    fn schedule(&mut self, delay: Millis, event: Event) {
        self.serial += 1;
        self.queue.push(std::cmp::Reverse((self.now + delay, self.serial, event)));
    }

    fn step(&mut self, event: Event) {
        let now = self.now;
        let index = match event {
            Event::Tick(node) => {
                self.schedule(TICK, Event::Tick(node));
                if self.nodes[node].alive {
                    self.replicate(node);
                    self.nodes[node].cluster.tick(now);
                }
                node
            }
            Event::Role(node) => {
                if self.nodes[node].alive {
                    self.take_role(node);
                }
                node
            }
            Event::Held(node) => {
                let sim = &mut self.nodes[node];
                if sim.alive {
                    sim.holds_writes = true;
                    sim.cluster.writes_are_held(now, sim.offset);
                }
                node
            }
            Event::Connected(end) => {
                if self.ends.contains_key(&end) {
                    self.nodes[end.0].cluster.connected(now, end.1);
                }
                end.0
            }
            Event::Closed(end) => {
                if self.nodes[end.0].alive {
                    self.nodes[end.0].cluster.closed(now, end.1);
                }
                end.0
            }
            Event::Arrived(end, bytes) => {
                if let Some(peer) = self.ends.get(&end) {
                    let message = Message::decode(&bytes).expect("one of ours");
                    let cluster = &mut self.nodes[end.0].cluster;
                    cluster.received(now, end.1, bytes.len(), &message);
                    self.heard.insert((end.0, peer.0), (end, bytes));
                }
                end.0
            }
        };
        if self.nodes[index].alive {
            let sim = &mut self.nodes[index];
            sim.cluster.set_wall_clock(now, now.saturating_add_signed(sim.wall_ahead));
            self.settle(index);
        }
    }

    /// What `node` heard last from `other`.
    pub(super) fn heard(&self, node: usize, other: usize) -> Heard {
        self.heard[&(node, other)].clone()
    }

    /// Has a message arrive once more.
    pub(super) fn hear_again(&mut self, (end, bytes): Heard) {
        self.step(Event::Arrived(end, bytes));
    }

    /// The engine of a node writes something, or has what its primary has.
    fn replicate(&mut self, node: usize) {
        let now = self.now;
        let sim = &self.nodes[node];
        let primary = sim.follows.map(|port| usize::from(port - PORT));
        let are_linked = |of: &usize| {
            !self.apart(node, *of) && ![node, *of].iter().any(|end| self.mute.contains(end))
        };
        let primary = primary.filter(|of| self.nodes[*of].alive && are_linked(of));
        let primary = primary.filter(|of| !self.nodes[*of].cluster.is_recovering());
        let offset = primary.map(|of| self.nodes[of].offset);
        let sim = &mut self.nodes[node];
        let mut is_fed = false;
        if let Some(offset) = offset {
            let last_change = sim.heard.map(|_| sim.offset);
            if !sim.cluster.has_more_than_primary(now, offset, last_change) {
                (sim.offset, sim.heard) = (offset, Some(now));
                is_fed = true;
            }
        } else if sim.follows.is_none()
            && !sim.holds_writes
            && sim.cluster.is_ok()
            && sim.cluster.myself().is_primary()
        {
            // Clients are sent elsewhere as soon as the slots have another owner.
            sim.offset += 1;
        }
        let is_loading = now < sim.loads_until;
        let offset = if is_loading { 0 } else { sim.offset };
        let engine = Engine {
            branch_offset: None,
            offset,
            last_change: offset,
            leads: sim.follows.is_none(),
            data_age: sim.heard.map(|heard| now - heard),
            is_fed,
            is_loading,
            is_promotable: sim.is_promotable,
            has_aof: sim.has_aof,
        };
        sim.cluster.set_engine(engine);
    }

    fn take_role(&mut self, node: usize) {
        let now = self.now;
        let sim = &mut self.nodes[node];
        match sim.cluster.role() {
            None => {}
            Some(Role::Lead) => {
                sim.follows = None;
                sim.cluster.engine_leads(now);
            }
            Some(Role::Follow { port, .. }) if sim.follows == Some(port) => {}
            Some(Role::Follow { port, .. }) => (sim.follows, sim.heard) = (Some(port), None),
        }
    }

    /// Makes a node a replica of another.
    pub(super) fn replicate_from(&mut self, node: usize, primary: usize) {
        let id = self.nodes[primary].cluster.myself().id.to_string();
        self.nodes[node].cluster.replicate(id.as_bytes(), false).expect("it may");
        self.settle(node);
    }

    /// Does what a node wants done.
    pub(super) fn settle(&mut self, node: usize) {
        for output in self.nodes[node].cluster.flush(self.now) {
            match output {
                Output::Save { .. } => {
                    self.nodes[node].saved = self.nodes[node].cluster.nodes_conf();
                }
                Output::Connect { link, ip, port } => self.open(node, link, &ip, port),
                Output::Close { link } => self.hang_up((node, link)),
                Output::Send { link, bytes, .. } => self.send((node, link), &bytes),
                Output::SlotsLost(slots) => self.nodes[node].lost.push(slots),
                Output::SlotsMoved(_) | Output::Publish { .. } => {}
                Output::Role => self.schedule(1, Event::Role(node)),
                Output::HoldWrites { .. } => self.schedule(1, Event::Held(node)),
                Output::ReleaseWrites => self.nodes[node].holds_writes = false,
            }
        }
        self.serial += 1;
        if self.serial.is_multiple_of(16) {
            check_invariants(&self.nodes[node].cluster);
        }
    }

    fn apart(&self, a: usize, b: usize) -> bool {
        self.island.contains(&a) != self.island.contains(&b)
            || self.cut.contains(&(a.min(b), a.max(b)))
    }

    /// Gives a node another address. Its connections are gone when it is started again.
    pub(super) fn move_to(&mut self, node: usize, ip: &str) {
        ip.clone_into(&mut self.nodes[node].ip);
    }

    fn open(&mut self, from: usize, link: LinkId, host: &str, bus_port: u16) {
        let to = usize::from(bus_port - PORT - 10000);
        let delay = self.rng.random_range(1..20);
        let is_there =
            |node: &SimNode| node.ip == host || node.settings.announce.client.hostname == host;
        let reachable = self.nodes.get(to).is_some_and(|node| node.alive && is_there(node));
        if !reachable || self.apart(from, to) {
            self.schedule(delay, Event::Closed((from, link)));
            return;
        }
        let (peer, local) = (self.nodes[from].ip.clone(), self.nodes[to].ip.clone());
        let other = self.nodes[to].cluster.accepted(self.now, peer, local);
        self.ends.insert((from, link), (to, other));
        self.ends.insert((to, other), (from, link));
        self.schedule(delay, Event::Connected((from, link)));
    }

    fn hang_up(&mut self, end: End) {
        if let Some(other) = self.ends.remove(&end) {
            self.ends.remove(&other);
            let delay = self.rng.random_range(1..20);
            self.schedule(delay, Event::Closed(other));
        }
    }

    fn send(&mut self, end: End, bytes: &[u8]) {
        if let Some(queued) = self.nodes[end.0].cluster.queued(end.1) {
            queued.fetch_sub(bytes.len(), Ordering::Relaxed);
        }
        let Some(&other) = self.ends.get(&end) else {
            return;
        };
        if self.mute.contains(&end.0) {
            return;
        }
        if self.apart(end.0, other.0) {
            // Lost without a word; the connection hangs until somebody gives it up.
            self.ends.remove(&other);
            self.ends.remove(&end);
            return;
        }
        if self.rng.random_range(0..100) < self.breaking {
            self.hang_up(end);
            self.schedule(1, Event::Closed(end));
            return;
        }
        let last = self.last_arrival.get(&other).copied().unwrap_or(0);
        let arrival = (self.now + self.rng.random_range(1..20)).max(last);
        self.last_arrival.insert(other, arrival);
        self.schedule(arrival - self.now, Event::Arrived(other, bytes.to_vec()));
    }

    /// All living nodes have the same idea of who serves what.
    pub(super) fn agreed(&self) -> bool {
        let views: Vec<_> = self.living().map(|node| view(&self.nodes[node].cluster)).collect();
        views.windows(2).all(|pair| pair[0] == pair[1])
    }

    pub(super) fn living(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].alive)
    }

    #[track_caller]
    pub(super) fn expect_agreement(&self) {
        if !self.agreed() {
            self.dump();
            panic!("the nodes disagree");
        }
    }

    #[track_caller]
    pub(super) fn expect_ok(&self, nodes: &[usize]) {
        for &node in nodes {
            if !self.nodes[node].cluster.is_ok() {
                self.dump();
                panic!("the cluster is not ok for node {node}");
            }
        }
    }

    /// Whether `by` has `flag` set for `node`.
    pub(super) fn flagged(&self, by: usize, node: usize, flag: NodeFlags) -> bool {
        let id = self.nodes[node].cluster.myself().id;
        let cluster = &self.nodes[by].cluster;
        cluster.find(&id).is_some_and(|key| cluster.node(key).is(flag))
    }

    pub(super) fn knows(&self, by: usize, node: usize) -> bool {
        self.nodes[by].cluster.find(&self.nodes[node].cluster.myself().id).is_some()
    }

    #[expect(clippy::print_stdout, reason = "shown when the test fails")]
    pub(super) fn dump(&self) {
        for node in &self.nodes {
            let ok = node.cluster.is_ok();
            println!("alive {} ok {ok}\n{}", node.alive, node.cluster.nodes_conf().to_text());
        }
    }
}

type NodeView = (String, u64, Vec<(u16, u16)>);

/// Ids, epochs and slots of all nodes but handshakes. A replica has its primary's epoch.
fn view(cluster: &Cluster) -> Vec<NodeView> {
    let mut view: Vec<_> = (cluster.nodes())
        .filter(|(_, node)| !node.is(NodeFlags::HANDSHAKE))
        .map(|(_, node)| {
            let voting = node.replica_of.map_or(node, |primary| cluster.node(primary));
            (node.id.to_string(), voting.config_epoch, node.slots.ranges())
        })
        .collect();
    view.sort();
    view
}

fn check_invariants(cluster: &Cluster) {
    let mut owned = 0;
    for (key, node) in cluster.nodes() {
        owned += node.slots.len() as usize;
        for slot in node.slots.iter() {
            assert_eq!(cluster.owner(slot), Some(key), "slot {slot}");
        }
        assert_eq!(cluster.find(&node.id), Some(key));
        assert!(node.slots.is_empty() || node.is_primary(), "{node} is no primary");
        for (link, inbound) in [(node.link, false), (node.inbound, true)] {
            if let Some(link) = link {
                let state = cluster.link(link).expect("a link of a node exists");
                assert_eq!((state.node, state.inbound), (Some(key), inbound));
            }
        }
        for replica in &node.replicas {
            assert_eq!(cluster.node(*replica).replica_of, Some(key));
        }
        if let Some(primary) = node.replica_of {
            assert!(cluster.node(primary).replicas.contains(&key));
        }
    }
    let assigned = (0..SLOTS).filter(|slot| cluster.owner(*slot).is_some()).count();
    assert_eq!(owned, assigned);
}
