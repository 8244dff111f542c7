//! Connects the real state machine of the cluster bus to the simulated network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_cluster::bus::BusHost;
use tsubame_cluster::message::Message;
use tsubame_cluster::node::LinkId;
use tsubame_cluster::state::{Cluster, Output, TICK};

use super::process::{Address, Packet, Socket};
use super::server::Server;
use crate::env::{self, DiskState, Port};

#[derive(Default)]
pub(super) struct Gossip {
    pub(super) input: Vec<(Socket, Packet)>,
    pub(super) links: BTreeMap<LinkId, Socket>,
    outputs: std::collections::VecDeque<Output>,
    next_tick_ms: u64,
}

impl Gossip {
    pub(super) fn step(&mut self, server: &Server, address: &Address) {
        let is_due = env::now_ms() >= self.next_tick_ms;
        if self.outputs.is_empty() && (is_due || !self.input.is_empty()) && !server.is_stalled() {
            let repl_state = server.repl_state();
            self.outputs = server.cluster.with_outputs(|cluster, now| {
                cluster.set_repl_state(repl_state);
                for (socket, packet) in std::mem::take(&mut self.input) {
                    self.receive(cluster, now, socket, packet);
                }
                if is_due {
                    self.next_tick_ms = env::now_ms() + TICK;
                    cluster.tick(now);
                }
            });
        }
        while let Some(output) = self.outputs.pop_front() {
            match output {
                Output::Save { .. } if env::disk(|it| it.state == DiskState::Hung) => {
                    return self.outputs.push_front(output);
                }
                Output::Save { fsync } => {
                    let has_failed = server.cluster.save_pending(fsync).is_err();
                    server.data.lock().has_exited |= has_failed && !server.is_save_best_effort();
                }
                Output::Connect { link, ip, .. } => {
                    self.links.insert(link, address.connect(&ip, Port::Bus, Packet::Connect));
                }
                Output::Close { link } => _ = self.links.remove(&link).map(Socket::close),
                Output::Send { link, bytes, .. } => self.send(server, link, bytes),
                Output::RoleChanged => server.role_changed(),
                Output::PauseWrites { timeout_ms } => server.pause_writes(timeout_ms),
                Output::ResumeWrites => server.resume_writes(),
                Output::SiteRoleChanged(role) => server.site_role_changed(role),
                Output::Publish { .. }
                | Output::PublishesMissed
                | Output::CheckApplicant(_)
                | Output::AwaitedReplicasChanged
                | Output::SlotsLost(_)
                | Output::SlotsMoved(_) => {}
            }
        }
    }

    fn send(&self, server: &Server, link: LinkId, bytes: Arc<[u8]>) {
        server
            .cluster
            .read(|it| it.link(link).map(|it| it.queue.bytes.store(0, Ordering::Relaxed)));
        self.links.get(&link).inspect(|socket| socket.send(Packet::Message(bytes)));
    }

    fn receive(&mut self, cluster: &mut Cluster, now: u64, socket: Socket, packet: Packet) {
        let link = self.links.iter().find(|(_, it)| it.id == socket.id).map(|(link, _)| *link);
        match (packet, link) {
            (Packet::Connect, None) => {
                let [peer, local] = [socket.route.from, socket.route.to].map(env::ip_of);
                socket.send(Packet::Connected);
                self.links
                    .insert(cluster.on_accepted(now, peer.to_string(), local.to_string()), socket);
            }
            (Packet::Connected, Some(link)) => cluster.on_connected(now, link),
            (Packet::Message(bytes), Some(link)) => {
                cluster.on_message(now, link, bytes.len(), &Message::decode(&bytes).unwrap());
            }
            (Packet::Closed, Some(link)) => {
                self.links.remove(&link);
                cluster.on_closed(now, link);
            }
            _ => {}
        }
    }
}
