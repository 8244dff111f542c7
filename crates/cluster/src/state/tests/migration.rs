//! The simulated servers' keys, and an atomic slot migration between two of them.
//!
//! This follows the steps of `docs/internals/slot-migration.md`, from the pause of the source on.

use std::collections::BTreeSet;

use rand::Rng;

use super::Simulation;
use crate::settings::Millis;
use crate::state::TICK;

/// The default of `cluster-manual-failover-timeout`.
const TIME_LIMIT: Millis = 5000;

/// A slot, and the number of a write to it.
type Write = (u16, u64);

/// What a replica copies from its primary.
#[derive(Default, Clone)]
struct Data {
    writes: Vec<Write>,
    /// The log has the start of the import, but not its end.
    is_importing: bool,
}

/// A server, as of the previous event.
#[derive(Default)]
struct Server {
    data: Data,
    /// The writes whose replies are held, with their offsets.
    held: Vec<(u64, Write)>,
    offset: u64,
    last_primary_contact: Option<Millis>,
    was_replica: bool,
    was_down: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// The target waits for its replicas.
    Replicating,
    Requested,
    Granted,
    /// The target has claimed the slot, or has given up.
    Ended,
}

pub(super) struct Migration {
    source: usize,
    target: usize,
    /// The slot that moves, and others that clients write to.
    slots: [u16; 3],
    servers: Vec<Server>,
    write_count: u64,
    acknowledged: Vec<Write>,
    pub(super) step: Step,
    /// When the message of the last step arrives, at the earliest.
    arrives_at: Millis,
    /// Set while the source has paused writes: when it next checks on the migration.
    source_check_at: Option<Millis>,
    /// When the source has closed the connection.
    closed_at: Option<Millis>,
}

impl Simulation {
    /// Starts to move the first of `slots`, which has one acknowledged write.
    pub(super) fn start_migration(&mut self, source: usize, target: usize, slots: [u16; 3]) {
        let first = (slots[0], 0);
        let shard_of = |node: usize| self.nodes[node].cluster.myself().shard;
        let servers = self.nodes.iter().enumerate().map(|(index, node)| {
            let has_key = shard_of(index) == shard_of(source) || index == target;
            let writes = Vec::from_iter(has_key.then_some(first));
            Server {
                data: Data { writes, is_importing: index == target },
                offset: node.offset,
                last_primary_contact: node.last_primary_contact,
                was_replica: node.primary_port().is_some(),
                ..Server::default()
            }
        });
        self.migration = Some(Migration {
            source,
            target,
            slots,
            servers: servers.collect(),
            write_count: 0,
            acknowledged: vec![first],
            step: Step::Replicating,
            arrives_at: self.now,
            source_check_at: Some(self.now + TIME_LIMIT),
            closed_at: None,
        });
    }

    /// Lets the servers react to the last event.
    pub(super) fn advance_migration(&mut self) {
        let Some(mut migration) = self.migration.take() else { return };
        (0..self.nodes.len()).for_each(|node| migration.update_data(self, node));
        migration.advance_target(self);
        migration.advance_source(self);
        self.migration = Some(migration);
    }

    pub(super) fn discard_held_writes(&mut self, node: usize) {
        self.migration.iter_mut().for_each(|it| it.servers[node].held.clear());
    }

    fn owns(&self, node: usize, slot: u16) -> bool {
        self.nodes[node].cluster.myself().slots.contains(slot)
    }

    fn is_running(&self, node: usize) -> bool {
        self.nodes[node].alive && self.now >= self.nodes[node].hung_until
    }

    fn can_deliver(&self, from: usize, to: usize) -> bool {
        self.is_running(to)
            && !self.is_partitioned(from, to)
            && !self.blocked_directions.contains(&(from, to))
    }
}

impl Migration {
    /// Returns the acknowledged writes that the owners of their slots lack.
    pub(super) fn lost_writes(&self, sim: &Simulation) -> Vec<Write> {
        let served = self.servers.iter().enumerate().flat_map(|(node, server)| {
            server.data.writes.iter().filter(move |(slot, _)| sim.owns(node, *slot))
        });
        let served = BTreeSet::from_iter(served);
        self.acknowledged.iter().copied().filter(|write| !served.contains(write)).collect()
    }

    /// Returns `true` if each slot has acknowledged one of the last few writes.
    pub(super) fn are_slots_served(&self) -> bool {
        let recent = || self.acknowledged.iter().filter(|(_, it)| it + 20 > self.write_count);
        self.slots.iter().all(|slot| recent().any(|write| write.0 == *slot))
    }

    fn update_data(&mut self, sim: &mut Simulation, node: usize) {
        let (server, sim_node) = (&mut self.servers[node], &mut sim.nodes[node]);
        if !sim_node.alive || sim_node.primary_port().is_some() {
            server.held.clear();
            self.source_check_at.take_if(|_| node == self.source);
            self.step = if node == self.target { Step::Ended } else { self.step };
        }
        let was_down = std::mem::replace(&mut server.was_down, !sim_node.alive);
        if !sim_node.alive {
            return;
        }
        if was_down && sim_node.offset == 0 {
            server.data = Data::default();
        }
        for lost in sim_node.lost_slots.drain(..) {
            server.data.writes.retain(|(slot, _)| !lost.contains(*slot));
        }
        let has_written = std::mem::replace(&mut server.offset, sim_node.offset) < sim_node.offset;
        let contact = sim_node.last_primary_contact;
        let has_streamed = std::mem::replace(&mut server.last_primary_contact, contact) < contact;
        let was_replica =
            std::mem::replace(&mut server.was_replica, sim_node.primary_port().is_some());
        match sim.primary_of(node) {
            Some(primary) if has_streamed => {
                self.servers[node].data = self.servers[primary].data.clone();
            }
            Some(_) => {}
            None if was_replica => self.end_orphaned_import(sim, node, true),
            None if was_down && node == self.target => self.end_orphaned_import(sim, node, false),
            None if has_written => self.write(sim, node),
            None => {}
        }
        let released = sim.nodes[node].writes.acknowledged;
        let replies = self.servers[node].held.extract_if(.., |(offset, _)| *offset <= released);
        self.acknowledged.extend(replies.map(|(_, write)| write));
    }

    /// Writes to each slot that `node` serves.
    fn write(&mut self, sim: &Simulation, node: usize) {
        let is_paused = node == self.source && self.source_check_at.is_some();
        for slot in self.slots.into_iter().filter(|slot| !is_paused && sim.owns(node, *slot)) {
            self.write_count += 1;
            let server = &mut self.servers[node];
            server.data.is_importing &= slot != self.slots[0];
            server.data.writes.push((slot, self.write_count));
            server.held.push((server.offset, (slot, self.write_count)));
        }
    }

    fn end_orphaned_import(&mut self, sim: &mut Simulation, node: usize, is_elected: bool) {
        let (slot, data) = (self.slots[0], &mut self.servers[node].data);
        if !std::mem::take(&mut data.is_importing) {
            return;
        }
        if is_elected {
            sim.nodes[node].cluster.claim_imported_slots(&[slot].into_iter().collect());
        }
        data.writes.retain(|write| write.0 != slot || sim.owns(node, slot));
    }

    fn advance_target(&mut self, sim: &mut Simulation) {
        let Self { source, target, .. } = *self;
        let hears_source = sim.can_deliver(source, target);
        match self.step {
            Step::Ended => {}
            _ if self.closed_at.is_some() && hears_source => self.end_import(sim),
            Step::Replicating if sim.is_running(target) && self.have_replicas_the_keys(sim) => {
                self.send(sim, Step::Requested);
            }
            Step::Granted if sim.now >= self.arrives_at && hears_source => {
                let source_id = sim.nodes[source].cluster.myself().id;
                let cluster = &mut sim.nodes[target].cluster;
                // The claim is saved and sent at the next event, as after a slow fsync.
                if cluster.owner(self.slots[0]) == cluster.find(&source_id)
                    && cluster.myself().is_primary()
                    && cluster.is_view_current(sim.now)
                {
                    cluster.claim_slots([self.slots[0]]);
                    self.step = Step::Ended;
                } else {
                    self.end_import(sim);
                }
            }
            Step::Replicating | Step::Requested | Step::Granted => {}
        }
    }

    fn end_import(&mut self, sim: &mut Simulation) {
        self.step = Step::Ended;
        self.end_orphaned_import(sim, self.target, false);
    }

    fn have_replicas_the_keys(&self, sim: &Simulation) -> bool {
        let shard = sim.nodes[self.target].cluster.myself().shard;
        (0..sim.nodes.len())
            .filter(|node| sim.nodes[*node].cluster.myself().shard == shard)
            .all(|node| self.servers[node].data.is_importing && sim.can_deliver(node, self.target))
    }

    fn advance_source(&mut self, sim: &mut Simulation) {
        let Self { source, target, slots: [slot, ..], .. } = *self;
        let Some(check_at) = self.source_check_at else {
            self.closed_at.get_or_insert(sim.now);
            return;
        };
        if !sim.is_running(source) {
            return;
        }
        let (now, target_id) = (sim.now, sim.nodes[target].cluster.myself().id);
        let has_request = self.step == Step::Requested
            && self.closed_at.is_none()
            && now >= self.arrives_at
            && sim.can_deliver(target, source);
        let cluster = &mut sim.nodes[source].cluster;
        let is_granted = !cluster.grants_completed([slot].into_iter());
        if !cluster.myself().slots.contains(slot) {
            self.source_check_at = None;
        } else if now >= check_at
            || is_granted && self.closed_at.is_none() && cluster.is_target_replaced(&target_id)
        {
            let closed_at = *self.closed_at.get_or_insert(now);
            let resumes =
                !is_granted || cluster.revoke_grant(now, &target_id, [slot].into_iter(), closed_at);
            self.source_check_at = (!resumes).then_some(now + TICK);
            sim.flush(source);
        } else if has_request {
            cluster.grant_slots([slot]);
            self.source_check_at = Some(now + TIME_LIMIT);
            self.send(sim, Step::Granted);
        }
    }

    fn send(&mut self, sim: &mut Simulation, step: Step) {
        self.step = step;
        self.arrives_at = sim.now + sim.rng.random_range(1..20);
    }
}
