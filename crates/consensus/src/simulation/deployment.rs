//! The machines of a run, their clients and faults, and the properties that must hold.

use std::sync::Arc;

use tsubame_cluster::settings::BUS_PORT_OFFSET;
use tsubame_cluster::{NodeId, SLOTS};

use super::process::{Address, Inboxes, PORT, Process};
use super::server::Persistence;
use crate::env::{self, Disk, DiskState, Port, Route, below, now_ms};
use crate::message::Status;
use crate::{Member, Metadata, ShardState};

/// `cluster-node-timeout`.
pub(super) const TIMEOUT_MS: u64 = 2000;

/// The machines run in turn for this long. It is also the latency of the network.
pub(super) const STEP_MS: u64 = 10;

/// The interval at which conditions are checked, and the average one between two writes.
const CHECK_MS: u64 = 100;

/// After any faults, service resumes within this time if it can.
pub(super) const RECOVERY_MS: u64 = 10 * TIMEOUT_MS;

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    /// Otherwise it is a cluster, whose nodes alternate between two shards.
    pub(super) is_group: bool,
    pub(super) persistence: Persistence,
    pub(super) copies_min: usize,
    pub(super) priority_zero: Option<usize>,
}

/// A fault of one machine, which lasts until that machine is healed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    PowerLoss,
    /// A slow shutdown has started. `Shutdown` completes it, and healing cancels it.
    Stopping,
    Shutdown,
    /// Like `Kill`, and the disk is replaced.
    Wipe,
    Suspend,
    Disk(DiskState),
    Isolate,
    /// It cannot exchange anything with this other machine.
    Separate(usize),
    Inbound(Port),
    Outbound(Port),
    /// Its client address accepts connections, but forwards nothing.
    StalledProxy,
    /// Its client address accepts connections, and then closes them.
    ClosingProxy,
}

struct Node {
    address: Address,
    process: Option<Process>,
    faults: Vec<Fault>,
    /// What the trace has last shown.
    description: String,
}

/// What the clients of a shard have seen.
#[derive(Default)]
struct History {
    acknowledged: Vec<u64>,
    /// When the last acknowledged write was sent, and the machine that it was sent to.
    last_write: (u64, usize),
    is_write_due: bool,
}

pub(super) struct Deployment {
    pub(super) setup: Setup,
    nodes: Vec<Node>,
    shards: Vec<History>,
    /// The newest metadata that any node has had.
    metadata: Option<Arc<Metadata>>,
    is_traced: bool,
}

impl Deployment {
    /// Starts all nodes, and waits until they are in sync.
    pub(super) fn form(setup: Setup, is_traced: bool) -> Self {
        let inboxes: Inboxes = (0..setup.nodes).map(|_| Vec::new().into()).collect();
        let node = |machine| Node {
            address: Address { inboxes: inboxes.clone(), machine },
            process: None,
            faults: Vec::new(),
            description: String::new(),
        };
        let (nodes, count) =
            ((0..setup.nodes).map(node).collect(), if setup.is_group { 1 } else { 2 });
        let shards = (0..count).map(|_| History::default()).collect();
        let mut this = Self { setup, nodes, shards, metadata: None, is_traced };
        this.trace(format_args!("{setup:?}"));
        this.heal_all();
        if !setup.is_group {
            this.assign_roles();
        }
        this.await_all_in_sync();
        this
    }

    pub(super) fn process(&self, node: usize) -> Option<&Process> {
        self.nodes[node].process.as_ref()
    }

    /// Returns the node that has acknowledged the last write to the first shard.
    pub(super) fn primary(&self) -> usize {
        self.shards[0].last_write.1
    }

    /// Returns the node that leads Raft, unless none or several claim to.
    pub(super) fn leader(&self) -> Option<usize> {
        let mut leaders = (0..self.nodes.len()).filter(|node| {
            self.process(*node).is_some_and(|it| it.call(|it| it.inspect().0.is_leader))
        });
        leaders.next().filter(|_| leaders.next().is_none())
    }

    pub(super) fn state(&self, node: usize) -> ShardState {
        let report = self.process(node).and_then(|it| it.call(|it| it.report()));
        report.map_or(ShardState::None, |it| it.state)
    }

    pub(super) fn is_ready(&self, node: usize) -> bool {
        self.process(node).is_some_and(|it| it.call(|it| it.check_ready().is_ok()))
    }

    /// Returns the sum of the terms, which every election increases.
    pub(super) fn terms(&self) -> u64 {
        self.metadata.iter().flat_map(|it| it.shards.values()).map(|it| it.term).sum()
    }

    pub(super) fn inject(&mut self, node: usize, fault: Fault) {
        self.trace(format_args!("node {node}: {fault:?}"));
        env::world(|it| it.current = node);
        if let Some(process) = self.process(node).filter(|_| fault == Fault::Shutdown)
            && self.nodes[node].faults.iter().all(|it| *it == Fault::Stopping)
        {
            process.call(|_| process.server.shut_down());
        }
        if let Some(process) = self.process(node).filter(|_| fault == Fault::Stopping) {
            process.server.set_stopping(true);
        }
        if matches!(fault, Fault::Kill | Fault::PowerLoss | Fault::Shutdown | Fault::Wipe) {
            self.nodes[node].process = None;
        }
        env::disk(|disk| match fault {
            Fault::PowerLoss => disk.lose_power(),
            Fault::Wipe => *disk = Disk::default(),
            Fault::Disk(state) => disk.state = state,
            _ => {}
        });
        self.nodes[node].faults.push(fault);
        self.update_cuts();
    }

    /// Ends the faults of a machine, and starts its server if necessary.
    pub(super) fn heal(&mut self, node: usize) {
        self.trace(format_args!("node {node}: healed"));
        env::world(|it| it.current = node);
        env::disk(|disk| disk.state = DiskState::Healthy);
        let Node { address, process, faults, .. } = &mut self.nodes[node];
        faults.clear();
        if let Some(process) = process {
            process.server.set_stopping(false);
        } else {
            env::world(|it| it.machines[node].skew_ms = below(2) * below(60_000));
            *process = Process::start(self.setup, address.clone());
        }
        self.update_cuts();
    }

    pub(super) fn heal_all(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.heal(node));
    }

    pub(super) fn run(&mut self, duration_ms: u64) {
        (0..duration_ms / STEP_MS).for_each(|_| self.step());
    }

    #[track_caller]
    pub(super) fn run_until(&mut self, goal: &str, limit_ms: u64, is_done: impl Fn(&Self) -> bool) {
        let deadline_ms = now_ms() + limit_ms;
        while !is_done(self) {
            assert!(now_ms() < deadline_ms, "not within {limit_ms} ms: {goal}");
            self.run(CHECK_MS);
        }
    }

    /// Sends a write to each shard in the next step, instead of at a random time.
    pub(super) fn write_to_all_shards(&mut self) {
        self.shards.iter_mut().for_each(|shard| shard.is_write_due = true);
    }

    /// Requires that another node than `old` commits a write. Each step sends one, so that the
    /// random pause between two writes does not count.
    #[track_caller]
    pub(super) fn await_other_primary(&mut self, old: usize, limit_ms: u64) {
        let deadline_ms = now_ms() + limit_ms;
        while self.primary() == old {
            assert!(now_ms() < deadline_ms, "not within {limit_ms} ms: another node commits");
            self.write_to_all_shards();
            self.step();
        }
    }

    /// Requires that every shard acknowledges a write that is sent after `delay_ms`.
    #[track_caller]
    pub(super) fn await_writes(&mut self, delay_ms: u64, limit_ms: u64) {
        let since_ms = now_ms() + delay_ms;
        self.run_until("a write commits", limit_ms, |it| {
            it.shards.iter().all(|shard| shard.last_write.0 > since_ms)
        });
    }

    #[track_caller]
    pub(super) fn await_all_in_sync(&mut self) {
        self.run_until("all nodes are in sync", RECOVERY_MS, |it| {
            let mut states = (0..it.nodes.len()).map(|node| it.state(node));
            states.all(|it| matches!(it, ShardState::Serving | ShardState::InSync))
        });
        self.await_writes(0, RECOVERY_MS);
    }

    /// Requires that each shard that can serve does so. Returns the number of those that did.
    pub(super) fn check_progress(&mut self) -> usize {
        let since_ms = now_ms() + CHECK_MS;
        self.run_until("service resumes", RECOVERY_MS, |it| {
            it.shards.iter().enumerate().all(|(shard, history)| {
                history.last_write.0 > since_ms
                    || now_ms() > since_ms + TIMEOUT_MS && !it.can_serve(shard)
            })
        });
        self.shards.iter().filter(|it| it.last_write.0 > since_ms).count()
    }

    /// Returns `true` if a majority of the voters, an in-sync member with its data, and
    /// `cluster-copies-min` members are healthy and connected.
    fn can_serve(&self, shard: usize) -> bool {
        let metadata = self.metadata.as_ref().unwrap();
        let is_harmless =
            |fault: &Fault| matches!(fault, Fault::Stopping | Fault::Disk(DiskState::Slow(_)));
        let healthy = self.nodes.iter().filter(|it| it.faults.iter().all(is_harmless));
        let (healthy, changes): (Vec<Status>, Vec<bool>) =
            healthy.filter_map(|it| Some(it.process.as_ref()?.call(|it| it.inspect()))).unzip();
        let logs =
            healthy.iter().filter_map(|it| Some(Member { node: it.node, incarnation: it.voter? }));
        let lost = metadata.voters.len() - logs.filter(|it| metadata.voters.contains(it)).count();
        // A change needs a majority of the old voters and one of the new voters.
        let tolerated = if changes.contains(&true) { 0 } else { (metadata.voters.len() - 1) / 2 };
        let slot = shard as u16 * (SLOTS - 1);
        let (id, record) = metadata.shards.iter().find(|it| it.1.slots.contains(slot)).unwrap();
        let members: Vec<_> = healthy.iter().filter(|it| it.shard == *id).collect();
        let holders =
            members.iter().filter(|it| it.member().is_some_and(|it| record.has_all_writes(&it)));
        // The data of a node that has restarted counts once a second copy confirms it.
        let has_data = holders.map(|it| if it.is_unconfirmed() { 1 } else { 2 }).sum::<u8>() >= 2;
        lost <= tolerated
            && has_data
            && members.len() >= self.setup.copies_min
            && members.iter().any(|it| it.allows_failover)
    }

    fn step(&mut self) {
        env::world(|it| it.now_ms += STEP_MS);
        env::deliver();
        // A shard without persistence continues empty once none of its processes has any data.
        let shard_count = self.shards.len();
        for (first, shard) in self.shards.iter_mut().enumerate() {
            let mut processes =
                self.nodes[first..].iter().step_by(shard_count).flat_map(|it| &it.process);
            if self.setup.persistence == Persistence::None
                && processes.all(|it| it.server.data.lock().log.is_empty())
            {
                shard.acknowledged.clear();
            }
        }
        for node in 0..self.nodes.len() {
            env::world(|it| it.current = node);
            if self.nodes[node].process.is_none() {
                self.nodes[node].address.refuse_all();
            } else if !self.nodes[node].faults.contains(&Fault::Suspend) {
                // After a suspension, the clients come before any news from other nodes.
                self.serve_clients(node);
                self.nodes[node].process.take_if(|process| {
                    process.step();
                    process.server.data.lock().has_exited
                });
            }
        }
        if now_ms().is_multiple_of(CHECK_MS) {
            (0..self.nodes.len()).for_each(|node| self.observe(node));
        }
    }

    fn serve_clients(&mut self, node: usize) {
        let (Node { process, faults, .. }, count) = (&self.nodes[node], self.shards.len());
        let (server, history) = (&process.as_ref().unwrap().server, &mut self.shards[node % count]);
        if let Some((log, sent_ms)) = server.release_replies() {
            let is_consistent = log.iter().zip(&history.acknowledged).all(|(a, b)| a == b);
            assert!(is_consistent, "node {node} has acknowledged a write of another history");
            if log.len() > history.acknowledged.len() {
                (history.acknowledged, history.last_write) = (log, (sent_ms, node));
            }
        }
        if server.is_serving() {
            let is_complete = server.data.lock().log.starts_with(&history.acknowledged);
            assert!(is_complete, "node {node} serves reads without an acknowledged write");
            let cuts_clients = |it: &Fault| {
                matches!(
                    it,
                    Fault::Inbound(Port::Client) | Fault::StalledProxy | Fault::ClosingProxy
                )
            };
            let is_due =
                std::mem::take(&mut history.is_write_due) || below(CHECK_MS / STEP_MS) == 0;
            if is_due && !faults.iter().any(cuts_clients) {
                server.write();
            }
        }
    }

    fn observe(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let revision = |it: &Option<Arc<Metadata>>| it.as_ref().map(|it| it.revision);
        self.metadata =
            std::cmp::max_by_key(self.metadata.take(), process.consensus.metadata(), revision);
        // This is the work of `group-members`.
        if process
            .server
            .cluster
            .read(|it| it.nodes().count() < self.nodes.len() && it.owner(0).is_none())
        {
            for ip in (0..self.nodes.len()).filter(|it| *it != node).map(env::ip_of) {
                let cluster = &process.server.cluster;
                process.call(|_| {
                    cluster.with(|it, now| it.meet(now, ip, PORT, PORT + BUS_PORT_OFFSET))
                });
            }
        }
        if let Some(report) = self.is_traced.then(|| process.call(|it| it.report())).flatten() {
            let (members, voters) =
                (self.machines_of(&report.members), self.machines_of(&report.voters));
            let role = if report.is_leader { ", leader" } else { "" };
            let text = format!(
                "{:?} in term {} with {members}, voters {voters}{role}, fault {:?}",
                report.state, report.term, report.fault
            );
            if text != self.nodes[node].description {
                self.trace(format_args!("    node {node}: {text}"));
                self.nodes[node].description = text;
            }
        }
    }

    fn machines_of(&self, members: &std::collections::BTreeSet<Member>) -> String {
        let find = |it: &Member| (0..self.nodes.len()).find(|node| self.id(*node) == Some(it.node));
        members.iter().map(|it| find(it).map_or("?".into(), |it| it.to_string())).collect()
    }

    fn id(&self, node: usize) -> Option<NodeId> {
        Some(*self.process(node)?.server.cluster.map().my_id())
    }

    fn assign_roles(&mut self) {
        for node in 0..self.nodes.len() {
            self.run(5 * CHECK_MS * u64::from(node == 0));
            self.run_until("the node has its role", RECOVERY_MS, |it| {
                let (process, primary) = (it.process(node).unwrap(), it.id(node % 2).unwrap());
                let assign = |cluster: &mut tsubame_cluster::state::Cluster, _| match node {
                    0 => cluster.add_slots(0..SLOTS / 2),
                    1 => cluster.add_slots(SLOTS / 2..SLOTS),
                    _ => cluster.replicate(primary.as_bytes(), false),
                };
                process.call(|_| process.server.cluster.with(assign).is_ok())
            });
        }
    }

    fn update_cuts(&self) {
        let all = 0..self.nodes.len();
        let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
        let routes = pairs.flat_map(|(from, to)| {
            [Port::Client, Port::ClientHandshake, Port::Bus].map(|port| Route { from, to, port })
        });
        let cuts = |node: usize, other, one_way| {
            let causes = [Fault::Isolate, Fault::Separate(other), one_way];
            self.nodes[node].faults.iter().any(|it| causes.contains(it))
        };
        let is_cut = |&Route { from, to, port }: &Route| {
            let is_stalled =
                port == Port::Client && self.nodes[to].faults.contains(&Fault::StalledProxy);
            let port = if port == Port::ClientHandshake { Port::Client } else { port };
            is_stalled
                || cuts(from, to, Fault::Outbound(port))
                || cuts(to, from, Fault::Inbound(port))
        };
        env::world(|it| it.network.cuts = routes.filter(is_cut).collect());
        let closing = all.filter(|node| self.nodes[*node].faults.contains(&Fault::ClosingProxy));
        env::world(|it| it.network.closing_proxies = closing.collect());
    }

    fn trace(&self, text: std::fmt::Arguments<'_>) {
        if self.is_traced {
            eprintln!("{:>6} {text}", now_ms());
        }
    }
}
