//! Time series for the dashboard's charts, recorded at three resolutions.
//!
//! Samples are taken from shared counters, so there are no gaps while the workers are busy.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;
use tsubame_base::CompactSort;
use tsubame_base::sys::{cpu_seconds, os, thread_cpu_seconds, unix_ms};
use tsubame_storage::stats::CoarseHistogram;

use crate::server::Server;
use crate::server::replication::ReplicaState;

/// The interval in seconds and the number of samples for each resolution: 15 minutes, 2 hours and 1
/// day. Together they take at most 0.5 MB.
const RESOLUTIONS: [(u64, usize); 3] = [(1, 900), (10, 720), (120, 720)];

/// A sample includes this many commands, those that took the most time.
const COMMANDS_MAX: usize = 10;

/// The names of [`Sample::values`]. The first `COUNTERS` fields are rates per second.
pub(super) const FIELDS: [&str; 20] = [
    "requests",
    "errors",
    "bytesIn",
    "bytesOut",
    "hits",
    "misses",
    "expired",
    "evicted",
    "connections",
    // CPU cores used by the process, and by its busiest worker.
    "cpu",
    "cpuMost",
    "memory",
    "rss",
    "clients",
    "blocked",
    // Milliseconds for which the slowest worker has been in its current iteration.
    "stall",
    // Bytes that the slowest replica has not acknowledged.
    "lag",
    // Latency percentiles over all commands, in microseconds.
    "p50",
    "p99",
    "p999",
];

const COUNTERS: usize = 9;

#[derive(Debug, Serialize)]
pub(super) struct Sample {
    /// Unix milliseconds.
    at: u64,
    values: [f32; FIELDS.len()],
    commands: Box<[CommandSample]>,
}

impl Sample {
    /// Returns the IDs of the commands in this sample.
    pub(super) fn commands(&self) -> impl Iterator<Item = usize> {
        self.commands.iter().map(|command| usize::from(command.0))
    }
}

/// A command's ID, calls per second, execution milliseconds per second, and p50 and p99 latency in
/// microseconds.
#[derive(Debug, Serialize)]
struct CommandSample(u16, f32, f32, f32, f32);

/// A reading of the cumulative counters.
#[derive(Debug, Default)]
struct Totals {
    at_ms: u64,
    counters: [u64; COUNTERS],
    cpu_seconds: f64,
    worker_cpu_seconds: Vec<f64>,
    commands: BTreeMap<usize, CommandCount>,
}

#[derive(Debug, Default, Clone)]
struct CommandCount {
    calls: u64,
    ticks: u64,
    latency: CoarseHistogram,
}

fn sum((user, system): (f64, f64)) -> f64 {
    user + system
}

impl Totals {
    fn read(server: &Server) -> Self {
        let mut commands = BTreeMap::new();
        for id in 0..server.commands.all().len() {
            let calls = server.command_stats(id).map(|command| command.calls.get()).sum();
            if calls > 0 {
                let ticks = server.command_stats(id).map(|command| command.ticks.get()).sum();
                let latency = CoarseHistogram::from(&server.command_durations(id));
                commands.insert(id, CommandCount { calls, ticks, latency });
            }
        }
        let total =
            |counter: fn(&tsubame_storage::stats::WorkerStats) -> u64| server.total(counter);
        Self {
            at_ms: unix_ms(),
            counters: [
                total(|worker| worker.commands_processed.get()),
                total(|worker| worker.errors.get()),
                total(|worker| worker.net_input_bytes.get()),
                total(|worker| worker.net_output_bytes.get()),
                total(|worker| worker.keyspace_hits.get()),
                total(|worker| worker.keyspace_misses.get()),
                total(|worker| worker.expired_keys.get()),
                total(|worker| worker.evicted_keys.get()),
                total(|worker| worker.connections_received.get()),
            ],
            cpu_seconds: sum(cpu_seconds()),
            worker_cpu_seconds: server
                .workers
                .stats
                .iter()
                .map(|worker| sum(thread_cpu_seconds(worker.thread.get() as u32)))
                .collect(),
            commands,
        }
    }
}

/// Returns the current values of the fields from `memory` to `lag`.
fn gauges(server: &Server) -> [f32; 6] {
    let clients = server.clients.summary();
    let now = server.clock.raw();
    let stall = server.workers.stats.iter().filter_map(|worker| match worker.busy_since.get() {
        0 => None,
        start => Some(server.clock.delta_as_nanos(start, now)),
    });
    let (replicas, end) = (server.replication.replicas(), server.engine.oplog.end());
    let replicas = replicas.iter().filter(|replica| replica.state() == ReplicaState::Online);
    [
        server.memory.accounting.used() as f32,
        os::resident_bytes() as f32,
        clients.connected as f32,
        clients.blocked as f32,
        (stall.max().unwrap_or(0) / 1_000_000) as f32,
        replicas.map(|replica| end.saturating_sub(replica.acked())).max().unwrap_or(0) as f32,
    ]
}

/// Returns the increase of a counter, or its whole value if `CONFIG RESETSTAT` has reset it.
fn delta(now: u64, before: u64) -> u64 {
    now.checked_sub(before).unwrap_or(now)
}

/// Computes the sample for the interval between two readings.
fn sample(server: &Server, before: &Totals, now: &Totals) -> Sample {
    let seconds = (now.at_ms.saturating_sub(before.at_ms)).max(1) as f64 / 1000.0;
    let mut all = CoarseHistogram::default();
    let mut commands = Vec::new();
    for (id, count) in &now.commands {
        let (mut calls, mut ticks) = (count.calls, count.ticks);
        let mut latency = count.latency.clone();
        if let Some(before) = before.commands.get(id) {
            if before.calls == count.calls {
                continue;
            }
            calls = delta(calls, before.calls);
            ticks = delta(ticks, before.ticks);
            latency = latency.since(&before.latency);
        }
        all.merge(&latency);
        let millis = server.clock.delta_as_nanos(0, ticks) as f64 / 1e6;
        let percentile = |percent| latency.percentile(percent) as f32 / 1000.0;
        commands.push(CommandSample(
            *id as u16,
            (calls as f64 / seconds) as f32,
            (millis / seconds) as f32,
            percentile(50.0),
            percentile(99.0),
        ));
    }
    commands.compact_sort_by(|a, b| b.2.total_cmp(&a.2));
    commands.truncate(COMMANDS_MAX);

    let rates = now.counters.iter().zip(&before.counters);
    let rates = rates.map(|(now, before)| (delta(*now, *before) as f64 / seconds) as f32);
    let per_worker = now.worker_cpu_seconds.iter().zip(&before.worker_cpu_seconds);
    let busiest = per_worker.map(|(now, before)| now - before).fold(0.0, f64::max);
    let cpu = [now.cpu_seconds - before.cpu_seconds, busiest];
    let latencies = [50.0, 99.0, 99.9].map(|percent| all.percentile(percent) as f32 / 1000.0);
    let all = rates
        .chain(cpu.map(|spent| (spent / seconds).max(0.0) as f32))
        .chain(gauges(server))
        .chain(latencies);
    let mut values = [0.0; FIELDS.len()];
    values.iter_mut().zip(all).for_each(|(slot, value)| *slot = value);
    Sample { at: now.at_ms, values, commands: commands.into() }
}

#[derive(Debug)]
struct Ring {
    step_ms: u64,
    capacity: usize,
    previous: Totals,
    samples: VecDeque<Sample>,
}

/// One ring of samples per resolution.
#[derive(Debug)]
pub(super) struct History([Ring; RESOLUTIONS.len()]);

impl History {
    pub(super) fn new(server: &Server) -> Self {
        Self(RESOLUTIONS.map(|(step, capacity)| Ring {
            step_ms: step * 1000,
            capacity,
            previous: Totals::read(server),
            samples: VecDeque::new(),
        }))
    }

    /// Takes the samples that are due. Called periodically.
    pub(super) fn poll(&mut self, server: &Server) {
        let now_ms = unix_ms();
        for ring in &mut self.0 {
            // Align samples to wall-clock intervals, so that servers can be compared. A clock that
            // was set back also starts a new interval.
            if now_ms / ring.step_ms == ring.previous.at_ms / ring.step_ms {
                continue;
            }
            let now = Totals::read(server);
            if ring.samples.len() == ring.capacity {
                ring.samples.pop_front();
            }
            ring.samples.push_back(sample(server, &ring.previous, &now));
            ring.previous = now;
        }
    }

    /// Returns the samples after `since` (Unix milliseconds), at the coarsest resolution whose
    /// interval is at most `step` seconds.
    pub(super) fn samples(&self, step: u64, since: u64) -> impl Iterator<Item = &Sample> {
        let ring = self.0.iter().rfind(|ring| ring.step_ms <= step * 1000).unwrap_or(&self.0[0]);
        ring.samples.iter().filter(move |sample| sample.at > since)
    }
}
