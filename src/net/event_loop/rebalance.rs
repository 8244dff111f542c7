//! Measures the load of a worker and its connections, and plans their migration.
//!
//! [`Placement`](crate::server::Placement) decides which connections move. See
//! `docs/internals/connection-migration.md`.

use std::sync::atomic::Ordering;

use tsubame_base::sys::{CapacityCheck, fault_injection};

use super::migrate::can_migrate;
use super::{EventLoop, accept};
use crate::dispatch::Executor;
use crate::net::conn::{Conn, Usage};
use crate::server::{ConnLoad, Server, WorkerLoad};
use crate::session::{ConnId, Message, Pin};

/// The length of a measurement interval.
const INTERVAL_US: u64 = 5000;

/// A worker has long work if suspended transactions take this part of an interval.
const LONG_WORK_LOAD: f64 = 0.2;

/// A loop iteration moves connections for as long as it has taken so far, and at least for this.
const MOVES_US_MIN: u64 = 200;

/// The number of idle connections that an inactive worker passes on in one cron tick.
const IDLE_MOVES_MAX: usize = 256;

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
    /// The time that it has spent on suspended transactions.
    pub(super) long_ticks: u64,
    start: Counters,
    /// Connections that migrate as soon as they can, with their target workers.
    pending: Vec<(ConnId, usize)>,
    /// The result of the last interval. It is a field only to reuse its allocation.
    loads: Vec<ConnLoad>,
}

/// The counters of a worker at the start or the end of an interval.
#[derive(Debug, Default, Clone, Copy)]
struct Counters {
    ticks: u64,
    awake_ticks: u64,
    task_ticks: u64,
    iterations: u64,
    commands: u64,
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
        if self.executor.micros(now.saturating_sub(self.rebalancer.start.ticks)) >= INTERVAL_US {
            self.plan_migrations(now);
        }
        if !self.rebalancer.pending.is_empty() {
            let mut pending = std::mem::take(&mut self.rebalancer.pending);
            let iteration = now.saturating_sub(self.executor.stats.busy_since.get());
            let budget_us = self.executor.micros(iteration).max(MOVES_US_MIN);
            pending.retain(|&(conn, to)| {
                let elapsed_us = self.executor.micros(self.executor.ticks().saturating_sub(now));
                elapsed_us > budget_us || !self.migrate(conn, to)
            });
            self.rebalancer.pending = pending;
        }
    }

    /// Lets the next plan of an inactive worker include some of its idle connections.
    pub(super) fn include_idle_conns(&mut self) {
        let is_idle = |conn: &Conn| conn.usage.rounds == 0 && can_migrate(conn);
        let idle = self.conns.iter().filter(|(_, it)| is_idle(it) && is_movable(it));
        for token in idle.map(|(token, _)| token).take(IDLE_MOVES_MAX).collect::<Vec<_>>() {
            self.rebalancer.record_round(token, &mut self.conns[token].usage);
        }
    }

    #[cold]
    fn plan_migrations(&mut self, now: u64) {
        let interval = (now - self.rebalancer.start.ticks) as f64;
        let load = self.measure_worker(now);
        self.measure_conns(interval);
        let (server, worker) = (&self.executor.server, self.executor.worker_id);
        self.rebalancer.pending.clear();
        if !server.config.connection_migration.get() || server.worker_count() == 1 {
            return set_active_count(server, server.worker_count());
        }
        // A worker never sleeps on a lock. It plans again after the next interval.
        let Some(mut placement) = server.workers.placement.try_lock() else { return };
        let mut conns = std::mem::take(&mut self.rebalancer.loads);
        // A worker that has accepted a client in place of a stalled one must not give it back.
        let limit_us = if self.is_active() { STALLED_US } else { accept::STALLED_US };
        let is_available = |other| !self.is_stalled(other, limit_us);
        let mut moves =
            placement.plan((worker, load), &mut conns, self.executor.now_ms, is_available);
        set_active_count(server, placement.active_count());
        drop(placement);
        let other = (worker + rand::random_range(1..server.worker_count())) % server.worker_count();
        moves.extend(conns.iter().filter(|_| fault_injection::fires()).map(|it| (it.token, other)));
        let with_id = |(token, to): (usize, usize)| (self.conns[token].client.conn, to);
        self.rebalancer.pending.extend(moves.into_iter().map(with_id));
        self.rebalancer.loads = conns;
    }

    /// Returns the load of this worker in the interval that ends at the tick `now`, and starts the
    /// next one. Background tasks do not count, because they yield to clients.
    pub(super) fn measure_worker(&mut self, now: u64) -> WorkerLoad {
        let Self { executor, rebalancer, .. } = self;
        let end = Counters::of(executor, now);
        let start = std::mem::replace(&mut rebalancer.start, end);
        let interval_ticks = now.saturating_sub(start.ticks).max(1);
        let load = |ticks: u64| (ticks as f64 / interval_ticks as f64).min(1.0);
        let awake_ticks = end.awake_ticks.saturating_sub(start.awake_ticks);
        let task_ticks = end.task_ticks.saturating_sub(start.task_ticks);
        let commands = end.commands.saturating_sub(start.commands);
        let iterations = end.iterations.saturating_sub(start.iterations).max(1);
        WorkerLoad {
            busy: load(awake_ticks.saturating_sub(task_ticks)),
            commands_per_ms: commands as f64 * 1e6 / executor.nanos(interval_ticks).max(1) as f64,
            iteration_us: executor.micros(awake_ticks / iterations),
            has_long_work: load(std::mem::take(&mut rebalancer.long_ticks)) >= LONG_WORK_LOAD,
        }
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
            if usage.rounds > 0 && is_movable(conn) {
                loads.push(ConnLoad {
                    token,
                    affinity: usage.affinity.shard(),
                    command_load: usage.command_ticks as f64 / interval,
                    io_load: usage.rounds as f64 * io_load_per_round,
                });
            }
        }
    }
}

impl Counters {
    fn of(Executor { stats, .. }: &Executor, now: u64) -> Self {
        Self {
            ticks: now,
            awake_ticks: stats.loop_ticks.get() + now.saturating_sub(stats.busy_since.get()),
            task_ticks: stats.task_ticks.get(),
            iterations: stats.loops.get(),
            commands: stats.commands_processed.get(),
        }
    }
}

fn is_movable(conn: &Conn) -> bool {
    conn.client.info.pin_state() != Pin::Fixed
}

fn set_active_count(server: &Server, count: usize) {
    let previous = server.workers.active_count();
    if count != previous {
        server.workers.active.store(count, Ordering::Relaxed);
        // The new workers start their cron, and the next one starts to listen.
        (previous..server.worker_count().min(count + 1))
            .for_each(|it| server.post(it, Message::Retry));
    }
}
