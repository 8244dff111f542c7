//! Measures the load of connections, and migrates them between workers.
//!
//! [`Placement`](crate::server::Placement) decides which connections move. See
//! `docs/internals/connection-migration.md`.

use std::sync::atomic::Ordering;

use mio::Token;
use tsubame_base::sys::{CapacityCheck, fault_injection};

use super::EventLoop;
use crate::dispatch::Executor;
use crate::net::conn::{Conn, ConnState, Usage};
use crate::server::ConnLoad;
use crate::server::command::WaitReason;
use crate::session::{ClientFlags, ConnId, Message};

/// The length of a measurement interval.
const INTERVAL_US: u64 = 20_000;

/// A worker whose current loop iteration has taken longer than this is no target for migration.
/// Saturated workers have iterations of many milliseconds.
const STALLED_US: u64 = 100_000;

/// The state of connection migration on one worker.
#[derive(Debug, Default)]
pub(super) struct Rebalancer {
    /// The tokens of the connections that have had a round in this interval.
    active: Vec<usize>,
    /// The time that the worker has spent on rounds in this interval.
    pub(super) round_ticks: u64,
    /// The tick at which this interval started.
    started_at: u64,
    /// The result of [`busy_ticks`] at that time.
    busy_ticks: u64,
    /// Connections that migrate as soon as they can, with their target workers.
    pending: Vec<(ConnId, usize)>,
    /// The result of the last interval. It is a field only to reuse its allocation.
    loads: Vec<ConnLoad>,
}

impl Rebalancer {
    /// Records that a connection is read, or is sent push messages.
    #[inline]
    pub(super) fn record_round(&mut self, token: usize, usage: &mut Usage) {
        if usage.rounds == 0 {
            self.active.push(token);
        }
        usage.rounds += 1;
    }

    /// Accounts for, and possibly shrinks, the unused capacity of the buffers.
    pub(super) fn check_capacity(&mut self, check: &mut CapacityCheck) {
        self.loads.clear();
        check.visit(&mut self.active);
        check.visit(&mut self.pending);
        check.visit(&mut self.loads);
    }
}

impl EventLoop {
    /// Plans migrations at the end of an interval, and carries out those that are possible. Must be
    /// called between rounds. `now` is the current tick.
    pub(super) fn rebalance(&mut self, now: u64) {
        if self.executor.micros(now.saturating_sub(self.rebalancer.started_at)) >= INTERVAL_US {
            self.plan_migrations(now);
        }
        if !self.rebalancer.pending.is_empty() {
            let mut pending = std::mem::take(&mut self.rebalancer.pending);
            pending.retain(|&(conn, to)| self.find(conn).is_some_and(|at| !self.migrate(at, to)));
            self.rebalancer.pending = pending;
        }
    }

    /// Takes over a connection from another worker.
    pub(super) fn adopt(&mut self, mut conn: Box<Conn>) {
        conn.client.conn = conn.client.info.conn();
        // Input that has arrived on the way is read in this iteration, which a publish fence relies on.
        conn.readable = true;
        let token = Token(self.conns.vacant_token());
        let registered = conn.socket.register(self.poll.registry(), token);
        let token = self.conns.insert(conn);
        match registered {
            Ok(()) => self.enqueue(token),
            Err(error) => {
                tracing::warn!("Failed to register a migrated client connection: {error}");
                self.close(token);
            }
        }
    }

    #[cold]
    fn plan_migrations(&mut self, now: u64) {
        let busy = busy_ticks(&self.executor, now);
        let busy_before = std::mem::replace(&mut self.rebalancer.busy_ticks, busy);
        let interval = (now - std::mem::replace(&mut self.rebalancer.started_at, now)) as f64;
        self.measure_conns(interval);
        let (server, worker) = (&self.executor.server, self.executor.worker_id);
        self.rebalancer.pending.clear();
        if !server.config.connection_migration.get() || server.worker_count() == 1 {
            return;
        }
        let load = (busy.saturating_sub(busy_before) as f64 / interval).min(1.0);
        // A worker never sleeps on a lock. It plans again after the next interval.
        let Some(mut placement) = server.workers.placement.try_lock() else { return };
        let mut conns = std::mem::take(&mut self.rebalancer.loads);
        let is_available = |other| !self.is_stalled(other, STALLED_US);
        let mut moves =
            placement.plan((worker, load), &mut conns, self.executor.now_ms, is_available);
        drop(placement);
        let other = (worker + rand::random_range(1..server.worker_count())) % server.worker_count();
        moves.extend(conns.iter().filter(|_| fault_injection::fires()).map(|it| (it.token, other)));
        let with_id = |(token, to): (usize, usize)| (self.conns[token].client.conn, to);
        self.rebalancer.pending.extend(moves.into_iter().map(with_id));
        self.rebalancer.loads = conns;
    }

    /// Computes the loads of the active connections that may migrate, and resets the measurements.
    fn measure_conns(&mut self, interval: f64) {
        let Rebalancer { active, round_ticks, loads, .. } = &mut self.rebalancer;
        let usages = || active.iter().filter_map(|token| Some(self.conns.get(*token)?.usage));
        let rounds: u64 = usages().map(|usage| usage.rounds).sum();
        let command_ticks = usages().map(|usage| usage.command_ticks).sum();
        // The cost of I/O is mostly that of its system calls, so divide it by rounds.
        let io_ticks = std::mem::take(round_ticks).saturating_sub(command_ticks);
        let io_load_per_round = io_ticks as f64 / interval / rounds as f64;
        loads.clear();
        for token in active.drain(..) {
            let Some(conn) = self.conns.get_mut(token) else { continue };
            let usage = conn.usage.take();
            if usage.rounds > 0 && !conn.client.info.is_pinned() {
                loads.push(ConnLoad {
                    token,
                    affinity: usage.affinity.shard(),
                    command_load: usage.command_ticks as f64 / interval,
                    io_load: usage.rounds as f64 * io_load_per_round,
                });
            }
        }
    }

    /// Passes a connection to the worker `to`. Returns `false` if it cannot migrate now.
    fn migrate(&mut self, token: usize, to: usize) -> bool {
        if !can_migrate(&self.conns[token]) {
            return false;
        }
        let (info, server) = (self.conns[token].client.info.clone(), self.executor.server.clone());
        let Some(migration) = info.begin_migration() else { return true };
        // Deregistering removes its events from the poll.
        self.input().set_has_input(true);
        if let Err(error) = self.conns[token].socket.deregister(self.poll.registry()) {
            tracing::warn!("Failed to deregister a client connection for migration: {error}");
            return true;
        }
        let mut conn = self.conns.remove(token).expect("the connection is in the table");
        conn.usage.take();
        server.workers.conn_counts[self.executor.worker_id].fetch_sub(1, Ordering::Relaxed);
        server.workers.conn_counts[to].fetch_add(1, Ordering::Relaxed);
        self.executor.stats.migrated_connections.add(1);
        migration.complete(to, || server.hand_over(to, Message::Migrated(conn)));
        true
    }
}

/// Returns the time that the worker has been awake until the tick `now`, except for background
/// tasks, which yield to clients.
fn busy_ticks(Executor { stats, .. }: &Executor, now: u64) -> u64 {
    let awake = stats.loop_ticks.get() + now.saturating_sub(stats.busy_since.get());
    awake.saturating_sub(stats.task_ticks.get())
}

/// Returns `true` if no command or reply of the connection is in progress, so that nothing but its
/// socket ties it to its worker.
fn can_migrate(conn: &Conn) -> bool {
    let excluded = ClientFlags::RETRYING | ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP;
    matches!(
        conn.state,
        ConnState::Idle | ConnState::Queued | ConnState::Waiting(WaitReason::Latch)
    ) && !conn.client.flags.intersects(excluded)
        && conn.client.pending_reply.is_none()
        && conn.client.blocked.is_none()
        && conn.pending_bytes() == 0
        && !conn.is_held()
        && !conn.has_fiber_turn
        && !conn.is_send_scheduled
}
