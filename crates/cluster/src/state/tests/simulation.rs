//! The simulated cluster. Its connections deliver messages in order, with delays, and can break.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rand::{Rng, SeedableRng, rngs::StdRng};

use super::migration::Migration;
use super::writes::Writes;
use crate::message::{Body, Message, NodeFlags};
use crate::node::LinkId;
use crate::nodes_conf::NodesConf;
use crate::role::{Effect, Role, transition};
use crate::settings::{ClusterSettings, Millis};
use crate::state::{Cluster, Output, ReplState, TICK};
use crate::{SLOTS, SlotSet};

pub(super) struct SimNode {
    pub(super) cluster: Cluster,
    pub(super) alive: bool,
    pub(super) saved: NodesConf,
    pub(super) lost_slots: Vec<SlotSet>,
    /// The role of the simulated server.
    pub(super) role: Role,
    /// The replication offset that the server has written or applied.
    pub(super) offset: u64,
    pub(super) writes: Writes,
    pub(super) writes_paused: bool,
    /// The process is suspended until this time.
    pub(super) hung_until: Millis,
    /// Wall-clock time minus monotonic time.
    pub(super) wall_clock_offset: i64,
    /// The server is loading its data until this time.
    pub(super) loading_until: Millis,
    pub(super) is_promotable: bool,
    pub(super) has_aof: bool,
    /// When the server last received data from its primary.
    pub(super) last_primary_contact: Option<Millis>,
    /// The node is reachable at this address and at its hostname.
    ip: String,
    settings: ClusterSettings,
}

impl SimNode {
    /// Returns the port of the primary that the simulated server replicates.
    pub(super) fn primary_port(&self) -> Option<u16> {
        self.role.upstream().map(|upstream| upstream.port)
    }
}

/// One end of a connection: the node and its link.
type LinkEnd = (usize, LinkId);

/// An encoded message and the link on which it arrived.
type ReceivedMessage = (LinkEnd, Vec<u8>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Tick(usize),
    Connected(LinkEnd),
    Closed(LinkEnd),
    Arrived(LinkEnd, Vec<u8>),
    /// The server applies its new role.
    RoleChanged(usize),
    /// The server has paused writes.
    WritesPaused(usize),
}

pub(super) struct Simulation {
    pub(super) now: Millis,
    pub(super) nodes: Vec<SimNode>,
    pub(super) rng: StdRng,
    /// The percentage of messages that break their connection.
    pub(super) disconnect_percent: u32,
    /// Nodes that can reach only each other.
    pub(super) partition: BTreeSet<usize>,
    /// Pairs of nodes that cannot reach each other, with the lower index first.
    pub(super) blocked_pairs: BTreeSet<(usize, usize)>,
    /// Pairs of a sender and a receiver between which messages are dropped.
    pub(super) blocked_directions: BTreeSet<(usize, usize)>,
    /// UPDATE messages do not arrive.
    pub(super) drops_updates: bool,
    /// A primary has served without a write that its shard had acknowledged.
    pub(super) has_lost_writes: bool,
    pub(super) migration: Option<Migration>,
    /// Nodes that receive messages but whose own messages are dropped.
    pub(super) muted: BTreeSet<usize>,
    /// Each new node announces a hostname of its own.
    pub(super) has_hostnames: bool,
    ends: BTreeMap<LinkEnd, LinkEnd>,
    /// The last message for each (receiver, sender) pair.
    last_messages: BTreeMap<(usize, usize), ReceivedMessage>,
    /// The latest scheduled arrival on each connection, which keeps its messages in order.
    last_arrival: BTreeMap<LinkEnd, Millis>,
    queue: BinaryHeap<std::cmp::Reverse<(Millis, u64, Event)>>,
    serial: u64,
}

const PORT: u16 = 7000;

impl Simulation {
    pub(super) fn new(seed: u64) -> Simulation {
        Simulation {
            now: 1_700_000_000_000,
            nodes: Vec::new(),
            rng: StdRng::seed_from_u64(seed),
            disconnect_percent: 0,
            partition: BTreeSet::new(),
            blocked_pairs: BTreeSet::new(),
            blocked_directions: BTreeSet::new(),
            drops_updates: false,
            has_lost_writes: false,
            migration: None,
            muted: BTreeSet::new(),
            has_hostnames: false,
            ends: BTreeMap::new(),
            last_messages: BTreeMap::new(),
            last_arrival: BTreeMap::new(),
            queue: BinaryHeap::new(),
            serial: 0,
        }
    }

    pub(super) fn add_node(&mut self, change: impl Fn(&mut ClusterSettings)) -> usize {
        let index = self.nodes.len();
        let mut settings = ClusterSettings {
            port: PORT + index as u16,
            node_timeout: 2000,
            ..ClusterSettings::default()
        };
        if self.has_hostnames {
            settings.announce.client.hostname = format!("node-{index}");
        }
        change(&mut settings);
        let cluster = Cluster::new(Arc::new(settings.clone()), self.rng.random(), self.now);
        let saved = cluster.nodes_conf();
        self.nodes.push(SimNode {
            cluster,
            alive: true,
            saved,
            lost_slots: Vec::new(),
            role: Role::default(),
            offset: 0,
            writes: Writes::default(),
            writes_paused: false,
            hung_until: 0,
            wall_clock_offset: 0,
            loading_until: 0,
            is_promotable: true,
            has_aof: false,
            last_primary_contact: None,
            ip: "127.0.0.1".to_owned(),
            settings,
        });
        let phase = self.rng.random_range(0..TICK);
        self.schedule(phase, Event::Tick(index));
        index
    }

    pub(super) fn change_settings(&mut self, node: usize, change: impl Fn(&mut ClusterSettings)) {
        let sim_node = &mut self.nodes[node];
        change(&mut sim_node.settings);
        sim_node.cluster.set_settings(Arc::new(sim_node.settings.clone()));
        self.flush(node);
    }

    /// Forms a cluster of `count` primaries with evenly distributed slots.
    pub(super) fn form_cluster(mut self, count: usize) -> Simulation {
        for _ in 0..count {
            self.add_node(|_| {});
        }
        for node in 1..count {
            self.meet(0, node);
        }
        self.run(4000);
        for node in 0..count {
            let first = SLOTS as usize * node / count;
            let end = SLOTS as usize * (node + 1) / count;
            self.add_slots(node, first as u16, end as u16 - 1);
        }
        self.run(8000);
        self.assert_converged();
        self.assert_ok(&(0..count).collect::<Vec<_>>());
        self
    }

    pub(super) fn meet(&mut self, from: usize, to: usize) {
        let port = self.nodes[to].settings.port;
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let now = self.now;
        self.nodes[from].cluster.meet(now, ip, port, port + 10000);
        self.flush(from);
    }

    pub(super) fn add_slots(&mut self, node: usize, first: u16, last: u16) {
        self.nodes[node].cluster.add_slots(first..=last).expect("slots are unassigned");
        self.flush(node);
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.nodes[node].alive = false;
        self.close_data_links(node);
        let ends: Vec<LinkEnd> = self.ends.keys().filter(|end| end.0 == node).copied().collect();
        for end in ends {
            self.disconnect(end);
        }
    }

    /// Restarts a node from its saved configuration.
    pub(super) fn restart(&mut self, node: usize) {
        let seed = self.rng.random();
        let sim_node = &mut self.nodes[node];
        sim_node.alive = true;
        sim_node.role = Role::default();
        (sim_node.last_primary_contact, sim_node.writes_paused) = (None, false);
        sim_node.cluster =
            Cluster::load(&sim_node.saved, Arc::new(sim_node.settings.clone()), seed, self.now);
        self.flush(node);
    }

    /// Restarts a node without its configuration and its data.
    pub(super) fn restart_empty(&mut self, node: usize) {
        let settings = Arc::new(self.nodes[node].settings.clone());
        self.nodes[node].saved = Cluster::new(settings, self.rng.random(), self.now).nodes_conf();
        self.nodes[node].offset = 0;
        self.restart(node);
    }

    pub(super) fn run(&mut self, duration: Millis) {
        let end = self.now + duration;
        while self.queue.peek().is_some_and(|std::cmp::Reverse((at, ..))| *at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Advances to the next event and handles it.
    pub(super) fn step(&mut self) {
        let std::cmp::Reverse((at, _, event)) = self.queue.pop().expect("queue is not empty");
        self.now = at;
        self.handle_event(event);
        self.advance_migration();
    }

    /// Runs until `done` returns `true`. Panics if that takes longer than `duration`.
    #[track_caller]
    pub(super) fn run_until(&mut self, duration: Millis, done: impl Fn(&Simulation) -> bool) {
        let end = self.now + duration;
        while !done(self) {
            if self.now >= end {
                self.dump();
                panic!("condition not reached in {duration} ms");
            }
            self.run(TICK);
        }
    }

    fn schedule(&mut self, delay: Millis, event: Event) {
        self.serial += 1;
        self.queue.push(std::cmp::Reverse((self.now + delay, self.serial, event)));
    }

    fn handle_event(&mut self, event: Event) {
        let now = self.now;
        let (Event::Tick(node)
        | Event::RoleChanged(node)
        | Event::WritesPaused(node)
        | Event::Connected((node, _))
        | Event::Closed((node, _))
        | Event::Arrived((node, _), _)) = event;
        if now < self.nodes[node].hung_until {
            return self.schedule(self.nodes[node].hung_until - now, event);
        }
        let index = match event {
            Event::Tick(node) => {
                self.schedule(TICK, Event::Tick(node));
                if self.nodes[node].alive {
                    self.replicate(node);
                    let links = Vec::from_iter(self.nodes[node].writes.links.values().copied());
                    self.nodes[node].cluster.set_replica_links(&links);
                    self.nodes[node].cluster.tick(now);
                }
                node
            }
            Event::RoleChanged(node) => {
                if self.nodes[node].alive {
                    self.apply_role(node);
                }
                node
            }
            Event::WritesPaused(node) => {
                let sim_node = &mut self.nodes[node];
                if sim_node.alive {
                    sim_node.writes_paused = true;
                    sim_node.cluster.on_writes_paused(now, sim_node.offset);
                }
                node
            }
            Event::Connected(end) => {
                if self.ends.contains_key(&end) {
                    self.nodes[end.0].cluster.on_connected(now, end.1);
                }
                end.0
            }
            Event::Closed(end) => {
                if self.nodes[end.0].alive {
                    self.nodes[end.0].cluster.on_closed(now, end.1);
                }
                end.0
            }
            Event::Arrived(end, bytes) => {
                if let Some(peer) = self.ends.get(&end).filter(|_| self.nodes[end.0].alive) {
                    let message = Message::decode(&bytes).expect("valid message");
                    if self.drops_updates && matches!(message.body, Body::Update { .. }) {
                        return;
                    }
                    let cluster = &mut self.nodes[end.0].cluster;
                    cluster.on_message(now, end.1, bytes.len(), &message);
                    self.last_messages.insert((end.0, peer.0), (end, bytes));
                }
                end.0
            }
        };
        if self.nodes[index].alive {
            let sim_node = &mut self.nodes[index];
            sim_node
                .cluster
                .set_wall_clock(now, now.saturating_add_signed(sim_node.wall_clock_offset));
            self.flush(index);
        }
    }

    /// Returns the last message that `node` received from `other`.
    pub(super) fn last_message(&self, node: usize, other: usize) -> ReceivedMessage {
        self.last_messages[&(node, other)].clone()
    }

    /// Delivers a message again.
    pub(super) fn redeliver(&mut self, (end, bytes): ReceivedMessage) {
        self.handle_event(Event::Arrived(end, bytes));
    }

    /// Simulates one tick of the server: a primary writes, and a replica catches up.
    fn replicate(&mut self, node: usize) {
        let now = self.now;
        let sim_node = &self.nodes[node];
        let primary = sim_node.primary_port().map(|port| usize::from(port - PORT));
        let are_linked = |primary_index: &usize| {
            !self.is_partitioned(node, *primary_index)
                && ![node, *primary_index].iter().any(|end| self.muted.contains(end))
                && !self.blocked_directions.contains(&(*primary_index, node))
                && now >= self.nodes[*primary_index].hung_until
        };
        let primary = primary
            .filter(|primary_index| self.nodes[*primary_index].alive && are_linked(primary_index));
        let primary =
            primary.filter(|primary_index| !self.nodes[*primary_index].cluster.is_recovering());
        let offset = primary.map(|primary_index| self.nodes[primary_index].offset);
        let sim_node = &mut self.nodes[node];
        let mut is_streaming = false;
        if let Some(offset) = offset {
            let last_change = sim_node.last_primary_contact.map(|_| sim_node.offset);
            if !sim_node.cluster.is_ahead_of_primary(now, offset, last_change) {
                (sim_node.offset, sim_node.last_primary_contact) = (offset, Some(now));
                is_streaming = true;
            }
        } else if sim_node.primary_port().is_none()
            && !sim_node.writes_paused
            && sim_node.cluster.is_ok()
            && sim_node.cluster.myself().is_primary()
        {
            // Writes stop as soon as the slots have another owner, because clients are redirected.
            self.write(node);
        }
        if let Some(primary) = primary
            && is_streaming
            && self.nodes[node].cluster.must_send_receipts()
            && !self.blocked_directions.contains(&(node, primary))
        {
            self.record_receipt(primary, node);
        }
        let sim_node = &mut self.nodes[node];
        let is_loading = now < sim_node.loading_until;
        let offset = if is_loading { 0 } else { sim_node.offset };
        let repl_state = ReplState {
            branch_offset: None,
            offset,
            last_change: offset,
            is_primary: sim_node.primary_port().is_none(),
            term: None,
            data_age: sim_node.last_primary_contact.map(|last_contact| now - last_contact),
            is_streaming,
            is_loading,
            is_promotable: sim_node.is_promotable,
            has_aof: sim_node.has_aof,
            is_indexing: false,
            is_importing: false,
            is_stopping: false,
            stored_offset: Some(sim_node.offset),
        };
        sim_node.cluster.set_repl_state(repl_state);
    }

    fn apply_role(&mut self, node: usize) {
        let now = self.now;
        if self.nodes[node].cluster.is_elected() {
            self.record_promotion(node);
        }
        let Some(new) = self.nodes[node].cluster.role(None) else { return };
        for effect in transition(&self.nodes[node].role, &new) {
            let sim_node = &mut self.nodes[node];
            match effect {
                Effect::Follow { is_same_node } => {
                    sim_node.role = new.clone();
                    sim_node.last_primary_contact.take_if(|_| !is_same_node);
                }
                Effect::ReleaseClients => self.close_data_links(node),
                Effect::Promote { .. } => sim_node.role = Role::Primary(None),
                Effect::ClaimSlots => sim_node.cluster.on_promoted(now),
                Effect::EndTerm { .. } | Effect::StartTerm(_) => {
                    unreachable!("gossip decides in the simulation")
                }
            }
        }
    }

    /// Makes a node a replica of another.
    pub(super) fn replicate_from(&mut self, node: usize, primary: usize) {
        let id = self.nodes[primary].cluster.myself().id.to_string();
        self.nodes[node]
            .cluster
            .replicate(id.as_bytes(), false)
            .expect("node can become a replica");
        self.flush(node);
    }

    /// Flushes a node's state machine and performs its outputs.
    pub(super) fn flush(&mut self, node: usize) {
        for output in self.nodes[node].cluster.flush(self.now) {
            match output {
                Output::Save { .. } => {
                    self.nodes[node].saved = self.nodes[node].cluster.nodes_conf();
                }
                Output::Connect { link, ip, port } => self.connect(node, link, &ip, port),
                Output::Close { link } => self.disconnect((node, link)),
                Output::Send { link, bytes, .. } => self.send((node, link), &bytes),
                Output::SlotsLost(slots) => self.nodes[node].lost_slots.push(slots),
                Output::SlotsMoved(_)
                | Output::Publish { .. }
                | Output::PublishesMissed
                | Output::CheckApplicant(_) => {}
                Output::RoleChanged => self.schedule(1, Event::RoleChanged(node)),
                Output::AwaitedReplicasChanged => self.update_awaited(node),
                Output::PauseWrites { .. } => self.schedule(1, Event::WritesPaused(node)),
                Output::ResumeWrites => self.nodes[node].writes_paused = false,
                Output::SiteRoleChanged(role) => {
                    self.change_settings(node, |it| it.replica_no_failover = role.agrees_with(true))
                }
            }
        }
        self.serial += 1;
        if self.serial.is_multiple_of(16) {
            check_invariants(&self.nodes[node].cluster);
        }
    }

    /// Returns the node that the server of `node` replicates.
    pub(super) fn primary_of(&self, node: usize) -> Option<usize> {
        self.nodes[node].primary_port().map(|port| usize::from(port - PORT))
    }

    pub(super) fn is_partitioned(&self, a: usize, b: usize) -> bool {
        self.partition.contains(&a) != self.partition.contains(&b)
            || self.blocked_pairs.contains(&(a.min(b), a.max(b)))
    }

    /// Delays all data on the existing connections between two nodes, as TCP does after losses.
    pub(super) fn stall_links(&mut self, a: usize, b: usize, duration: Millis) {
        for (from, to) in &self.ends {
            if [(a, b), (b, a)].contains(&(from.0, to.0)) {
                self.last_arrival.insert(*from, self.now + duration);
            }
        }
    }

    /// Changes the IP address of a node. Its connections are not closed, so restart it too.
    pub(super) fn set_ip(&mut self, node: usize, ip: &str) {
        ip.clone_into(&mut self.nodes[node].ip);
    }

    fn connect(&mut self, from: usize, link: LinkId, host: &str, bus_port: u16) {
        let to = usize::from(bus_port - PORT - 10000);
        let delay = self.rng.random_range(1..20);
        let has_address =
            |node: &SimNode| node.ip == host || node.settings.announce.client.hostname == host;
        let reachable = self.nodes.get(to).is_some_and(|node| node.alive && has_address(node));
        let is_blocked =
            [(from, to), (to, from)].iter().any(|it| self.blocked_directions.contains(it));
        if !reachable || is_blocked || self.is_partitioned(from, to) {
            self.schedule(delay, Event::Closed((from, link)));
            return;
        }
        let (peer, local) = (self.nodes[from].ip.clone(), self.nodes[to].ip.clone());
        let other = self.nodes[to].cluster.on_accepted(self.now, peer, local);
        self.ends.insert((from, link), (to, other));
        self.ends.insert((to, other), (from, link));
        self.schedule(delay, Event::Connected((from, link)));
    }

    fn disconnect(&mut self, end: LinkEnd) {
        if let Some(other) = self.ends.remove(&end) {
            self.ends.remove(&other);
            let delay = self.rng.random_range(1..20);
            self.schedule(delay, Event::Closed(other));
        }
    }

    fn send(&mut self, end: LinkEnd, bytes: &[u8]) {
        if let Some(link) = self.nodes[end.0].cluster.link(end.1) {
            link.queue.bytes.fetch_sub(bytes.len(), Ordering::Relaxed);
        }
        let Some(&other) = self.ends.get(&end) else {
            return;
        };
        if self.muted.contains(&end.0) || self.blocked_directions.contains(&(end.0, other.0)) {
            return;
        }
        if self.is_partitioned(end.0, other.0) {
            // The message is lost silently, and the connection hangs until one side closes it.
            self.ends.remove(&other);
            self.ends.remove(&end);
            return;
        }
        if self.rng.random_range(0..100) < self.disconnect_percent {
            self.disconnect(end);
            self.schedule(1, Event::Closed(end));
            return;
        }
        let last = self.last_arrival.get(&other).copied().unwrap_or(0);
        let arrival = (self.now + self.rng.random_range(1..20)).max(last);
        self.last_arrival.insert(other, arrival);
        self.schedule(arrival - self.now, Event::Arrived(other, bytes.to_vec()));
    }

    /// Returns `true` if all live nodes agree on slot ownership and epochs.
    pub(super) fn has_converged(&self) -> bool {
        let views: Vec<_> = self.live_nodes().map(|node| view(&self.nodes[node].cluster)).collect();
        views.windows(2).all(|pair| pair[0] == pair[1])
    }

    pub(super) fn live_nodes(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].alive)
    }

    #[track_caller]
    pub(super) fn assert_converged(&self) {
        if !self.has_converged() {
            self.dump();
            panic!("the nodes disagree");
        }
    }

    #[track_caller]
    pub(super) fn assert_ok(&self, nodes: &[usize]) {
        for &node in nodes {
            if !self.nodes[node].cluster.is_ok() {
                self.dump();
                panic!("the cluster is not ok for node {node}");
            }
        }
    }

    /// Returns `true` if `observer` has `flag` set for `node`.
    pub(super) fn has_flag(&self, observer: usize, node: usize, flag: NodeFlags) -> bool {
        let id = self.nodes[node].cluster.myself().id;
        let cluster = &self.nodes[observer].cluster;
        cluster.find(&id).is_some_and(|key| cluster.node(key).has_flag(flag))
    }

    pub(super) fn knows(&self, observer: usize, node: usize) -> bool {
        self.nodes[observer].cluster.find(&self.nodes[node].cluster.myself().id).is_some()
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

/// Returns the ID, epoch and slots of every node that is not in handshake. A replica has the epoch
/// of its primary.
fn view(cluster: &Cluster) -> Vec<NodeView> {
    let mut view: Vec<_> = (cluster.nodes())
        .filter(|(_, node)| !node.has_flag(NodeFlags::HANDSHAKE))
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
        assert!(
            node.slots.is_empty() || node.is_primary(),
            "{node} owns slots but is not a primary"
        );
        for (link, inbound) in [(node.link, false), (node.inbound, true)] {
            if let Some(link) = link {
                let state = cluster.link(link).expect("link of a node exists");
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
