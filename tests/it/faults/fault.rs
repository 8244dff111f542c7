//! The faults that a schedule injects, each into one node.

use std::thread::sleep;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use rustix::process::Signal;

use super::network::LinkState;
use super::nodes::{Nodes, Pair};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The node is killed and restarted.
    Kill,
    Hang,
    /// The node falls silent without closing its connections, and returns without its data.
    LostHost,
    /// The node is cut off from all others. In each of these faults, it may keep its clients.
    Partition,
    /// The node is cut off from random others.
    PartialPartition,
    CannotSend,
    CannotReceive,
    /// The whole shard of the node is cut off from the rest.
    ShardPartition,
    /// The connections within the shard break repeatedly.
    Disconnect,
    /// The node restarts, and resynchronizes over a slow link.
    Resync,
}

impl Fault {
    pub(super) const ALL: [Self; 10] = [
        Self::Kill,
        Self::Hang,
        Self::LostHost,
        Self::Partition,
        Self::PartialPartition,
        Self::CannotSend,
        Self::CannotReceive,
        Self::ShardPartition,
        Self::Disconnect,
        Self::Resync,
    ];

    /// Injects the fault, waits for a random multiple of the node `timeout`, and ends it.
    pub(super) fn inject(
        self,
        nodes: &mut Nodes,
        (node, pairs): (usize, &[Pair]),
        timeout: Duration,
        rng: &mut StdRng,
    ) {
        let time = timeout.mul_f64(rng.random_range(0.2..4.0));
        let primary_of = |node| pairs.iter().find(|it| it.1 == node).map_or(node, |it| it.0);
        let is_in_shard = |other| primary_of(other) == primary_of(node);
        let touches_node = |from, to| from == node || to == node;
        let keeps_clients: bool = rng.random();
        let clients = nodes.network.clients();
        let hold = |is_selected: &dyn Fn(usize, usize) -> bool| {
            let is_spared = |from, to| keeps_clients && (from == clients || to == clients);
            nodes.network.set(LinkState::Held, |a, b| is_selected(a, b) && !is_spared(a, b));
            sleep(time);
        };
        match self {
            Self::Kill => {
                nodes.servers[node].kill();
                sleep(time);
                nodes.start_again(node);
            }
            Self::Hang => {
                nodes.signal(node, Signal::STOP);
                sleep(time);
                nodes.signal(node, Signal::CONT);
            }
            Self::LostHost => {
                nodes.network.set(LinkState::Held, touches_node);
                nodes.servers[node].kill();
                nodes.delete_data(node);
                sleep(time);
                nodes.network.set(LinkState::Cut, touches_node);
                nodes.start_again(node);
            }
            Self::Partition => hold(&touches_node),
            Self::PartialPartition => {
                let is_cut: Vec<bool> = (0..=clients).map(|_| rng.random()).collect();
                hold(&|from, to| from == node && is_cut[to] || to == node && is_cut[from]);
            }
            Self::CannotSend => hold(&|from, _| from == node),
            Self::CannotReceive => hold(&|_, to| to == node),
            Self::ShardPartition => hold(&|from, to| is_in_shard(from) != is_in_shard(to)),
            Self::Disconnect => {
                for _ in 0..4 {
                    nodes.network.set(LinkState::Cut, |from, to| {
                        touches_node(from, to) && is_in_shard(from) && is_in_shard(to)
                    });
                    sleep(time / 10);
                    nodes.network.heal();
                    sleep(time / 10);
                }
            }
            Self::Resync => {
                nodes.servers[node].kill();
                nodes.network.set(LinkState::Slow, |from, to| to == node && is_in_shard(from));
                nodes.start_again(node);
                sleep(time);
            }
        }
        nodes.network.heal();
    }
}
