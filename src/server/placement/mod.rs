//! Decides which worker serves a connection. See `docs/internals/connection-migration.md`.
//!
//! This module only computes moves from measurements. The event loop measures and moves.

mod active;

use std::collections::BTreeMap;

use tsubame_base::CompactSort;

pub use self::active::WorkerLoad;
use self::active::{ActiveWorkers, Totals};

/// A worker with a lower load does not migrate connections.
const LOAD_MIN: f64 = 0.01;
/// A worker with at least this load passes connections to a less loaded one, or to a new one.
const OVERLOAD: f64 = 0.9;
/// The difference between two loads from which rebalancing starts.
const IMBALANCE_MIN: f64 = 0.3;

/// A group gathers even on an overloaded worker if it spends at least this part of its time in
/// commands. The rest is network I/O, the only part that several workers can do in parallel.
const GATHER_COMMAND_SHARE: f64 = 0.5;
/// A group may be split again below this share. The gap prevents oscillation.
const SPLIT_COMMAND_SHARE: f64 = 0.35;

/// A worker that has not reported its load for this long is asleep, or not available.
const LOAD_VALID_MS: u64 = 100;
/// How long a claim on a shard stays valid. One loop iteration of its owner must fit into this.
const CLAIM_VALID_MS: u64 = 1000;

/// The confidence from which a connection has an affinity, and its upper bound.
const CONFIDENCE_MIN: u8 = 4;
const CONFIDENCE_MAX: u8 = 16;

/// Detects the shard that more than two thirds of a connection's recent commands start with.
#[derive(Debug, Default, Clone, Copy)]
pub struct Affinity {
    shard: u16,
    confidence: u8,
}

/// What one connection cost its worker in the last interval. Loads are fractions of the interval.
#[derive(Debug, Clone, Copy)]
pub struct ConnLoad {
    /// The index of the connection in its worker's table.
    pub token: usize,
    pub affinity: Option<u16>,
    pub command_load: f64,
    pub io_load: f64,
}

/// The loads of all workers, which of them are active, and the workers on which the connections of
/// hot shards gather.
#[derive(Debug)]
pub struct Placement {
    loads: Box<[LoadReport]>,
    active: ActiveWorkers,
    /// By shard: the worker that serves its group, and the time of its last claim.
    owners: BTreeMap<u16, (usize, u64)>,
}

#[derive(Debug, Default, Clone, Copy)]
struct LoadReport {
    load: f64,
    commands_per_ms: f64,
    at_ms: u64,
}

/// Connections that move together: one connection, or the group of one shard.
#[derive(Debug)]
struct Unit<'a> {
    shard: Option<u16>,
    conns: &'a [ConnLoad],
    load: f64,
}

impl Affinity {
    /// Records the shard of the first key of a command.
    #[inline]
    pub fn record(&mut self, shard: u16) {
        if shard == self.shard {
            self.confidence = CONFIDENCE_MAX.min(self.confidence + 1);
        } else if self.confidence > 2 {
            self.confidence -= 2;
        } else {
            *self = Self { shard, confidence: 1 };
        }
    }

    pub fn shard(self) -> Option<u16> {
        (self.confidence >= CONFIDENCE_MIN).then_some(self.shard)
    }
}

impl Placement {
    /// More active workers than CPUs would only take turns. Long work still needs a second one.
    pub fn new(worker_count: usize, cpu_count: usize) -> Self {
        Self {
            loads: vec![LoadReport::default(); worker_count].into(),
            active: ActiveWorkers::new(worker_count.min(cpu_count.max(2))),
            owners: BTreeMap::new(),
        }
    }

    /// Returns the number of active workers. They have the lowest IDs.
    pub fn active_count(&self) -> usize {
        self.active.count()
    }

    /// Records the `load` of `worker`, and returns the connections that it should migrate, as pairs
    /// of token and target worker. `is_available` is `false` for a stalled worker.
    pub fn plan(
        &mut self,
        (worker, load): (usize, WorkerLoad),
        conns: &mut [ConnLoad],
        now_ms: u64,
        is_available: impl Fn(usize) -> bool,
    ) -> Vec<(usize, usize)> {
        self.loads[worker] =
            LoadReport { load: load.busy, commands_per_ms: load.commands_per_ms, at_ms: now_ms };
        if worker < self.active.count() {
            self.active.update(load, self.totals(now_ms), now_ms);
        }
        let active_count = self.active.count();
        let is_available = |id| id != worker && id < active_count && is_available(id);
        let mut moves = Vec::new();
        if worker >= active_count {
            for conn in conns.chunks(1) {
                let Some(target) = self.least_loaded(now_ms, is_available) else { break };
                self.assign(&Unit::new(None, conn), (worker, target), now_ms, &mut moves);
            }
            return moves;
        } else if load.busy < LOAD_MIN {
            return moves;
        }
        let is_overloaded = load.busy >= OVERLOAD || load.has_long_work;
        if active_count == 1 && !is_overloaded {
            return moves;
        }
        conns.compact_sort_by_key(|conn| conn.affinity);
        // Only an overloaded worker collects units, so that the others allocate nothing.
        let mut units = is_overloaded.then(Vec::new);
        for group in conns.chunk_by(|a, b| a.affinity == b.affinity) {
            let singles = group.chunks(1).map(|conn| Unit::new(None, conn));
            let Some(shard) = group[0].affinity else {
                if let Some(units) = &mut units {
                    units.extend(singles);
                }
                continue;
            };
            let unit = Unit::new(Some(shard), group);
            let share = group.iter().map(|conn| conn.command_load).sum::<f64>() / unit.load;
            let owner = self.owners.get(&shard).filter(|(owner, at_ms)| {
                *owner < active_count && at_ms.abs_diff(now_ms) <= CLAIM_VALID_MS
            });
            let owner = owner.map_or(worker, |(owner, _)| *owner);
            let fits = self.load(owner, now_ms) + unit.load < OVERLOAD;
            if is_available(owner) && (fits || share >= GATHER_COMMAND_SHARE) {
                self.assign(&unit, (worker, owner), now_ms, &mut moves);
                continue;
            }
            if owner == worker {
                self.owners.insert(shard, (worker, now_ms));
            }
            match &mut units {
                Some(units) if owner == worker && share >= SPLIT_COMMAND_SHARE => units.push(unit),
                Some(units) => units.extend(singles),
                None => {}
            }
        }
        let remaining = self.load(worker, now_ms);
        let is_still_overloaded = remaining >= OVERLOAD || load.has_long_work;
        let Some(units) = units.filter(|_| is_still_overloaded) else { return moves };
        let can_take_over = |target_load: f64| {
            let gap = remaining - target_load;
            gap >= IMBALANCE_MIN && units.iter().any(|unit| unit.narrows(gap))
        };
        let target = match self.least_loaded(now_ms, is_available) {
            Some(target) if can_take_over(self.load(target, now_ms)) => Some(target),
            _ if can_take_over(0.0) => self.active.grow(load, now_ms),
            _ => None,
        };
        if let Some(target) = target {
            self.rebalance(units, (worker, target), now_ms, &mut moves);
        }
        moves
    }

    fn least_loaded(&self, now_ms: u64, is_available: impl Fn(usize) -> bool) -> Option<usize> {
        let available = (0..self.active.count()).filter(|id| is_available(*id));
        available.min_by(|a, b| self.load(*a, now_ms).total_cmp(&self.load(*b, now_ms)))
    }

    fn totals(&self, now_ms: u64) -> Totals {
        let reports = || self.loads.iter().filter(|it| it.is_valid(now_ms));
        Totals {
            busy: reports().map(|it| it.load).sum(),
            commands_per_ms: reports().map(|it| it.commands_per_ms).sum(),
        }
    }

    /// Moves units from an overloaded worker to `to`, as long as that evens out their loads.
    fn rebalance(
        &mut self,
        mut units: Vec<Unit<'_>>,
        (from, to): (usize, usize),
        now_ms: u64,
        moves: &mut Vec<(usize, usize)>,
    ) {
        let gap = |this: &Self| this.load(from, now_ms) - this.load(to, now_ms);
        units.compact_sort_by(|a, b| b.load.total_cmp(&a.load));
        for unit in units {
            if unit.narrows(gap(self)) {
                self.owners.extend(unit.shard.map(|shard| (shard, (to, now_ms))));
                self.assign(&unit, (from, to), now_ms, moves);
            }
        }
    }

    /// Plans a move, and updates both loads at once so that other workers take it into account.
    fn assign(
        &mut self,
        unit: &Unit<'_>,
        (from, to): (usize, usize),
        now_ms: u64,
        moves: &mut Vec<(usize, usize)>,
    ) {
        self.loads[from].load -= unit.load;
        let target = &mut self.loads[to];
        if !target.is_valid(now_ms) {
            *target = LoadReport { at_ms: now_ms, ..LoadReport::default() };
        }
        target.load += unit.load;
        moves.extend(unit.conns.iter().map(|conn| (conn.token, to)));
    }

    fn load(&self, worker: usize, now_ms: u64) -> f64 {
        let report = self.loads[worker];
        if report.is_valid(now_ms) { report.load } else { 0.0 }
    }
}

impl LoadReport {
    fn is_valid(&self, now_ms: u64) -> bool {
        self.at_ms.abs_diff(now_ms) <= LOAD_VALID_MS
    }
}

impl<'a> Unit<'a> {
    fn new(shard: Option<u16>, conns: &'a [ConnLoad]) -> Self {
        let load = conns.iter().map(|conn| conn.command_load + conn.io_load).sum();
        Self { shard, conns, load }
    }

    /// Moving a unit as large as the gap between two loads would only swap them.
    fn narrows(&self, gap: f64) -> bool {
        self.load <= 0.75 * gap
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    /// Returns `count` connections that together have `load`, of which `share` is commands.
    fn conns(count: usize, affinity: Option<u16>, load: f64, share: f64) -> Vec<ConnLoad> {
        let each = load / count as f64;
        let (command_load, io_load) = (each * share, each * (1.0 - share));
        let first = usize::from(affinity.unwrap_or(0)) * 100;
        (first..first + count)
            .map(|token| ConnLoad { token, affinity, command_load, io_load })
            .collect()
    }

    fn busy(busy: f64) -> WorkerLoad {
        WorkerLoad { busy, ..WorkerLoad::default() }
    }

    /// Returns a placement whose workers are all active.
    fn all_active(worker_count: usize) -> Placement {
        let mut placement = Placement::new(worker_count, worker_count);
        let long_work = WorkerLoad { has_long_work: true, ..busy(1.0) };
        while placement.active.grow(long_work, NOW).is_some() {}
        placement
    }

    /// Returns the targets of the planned moves.
    fn plan(placement: &mut Placement, worker: usize, conns: &[ConnLoad]) -> Vec<usize> {
        let load = conns.iter().map(|conn| conn.command_load + conn.io_load).sum();
        placement
            .plan((worker, busy(load)), &mut conns.to_vec(), NOW, |_| true)
            .iter()
            .map(|it| it.1)
            .collect()
    }

    #[test]
    fn affinity_needs_more_than_two_thirds_of_the_commands() {
        let after = |pattern: &[u16]| {
            let mut affinity = Affinity::default();
            pattern.iter().cycle().take(100 * pattern.len()).for_each(|it| affinity.record(*it));
            affinity.shard()
        };
        assert_eq!(after(&[7]), Some(7));
        assert_eq!(after(&[7, 7, 7, 7, 9]), Some(7));
        assert_eq!(after(&[7, 9]), None);
        assert_eq!(after(&[7, 7, 9]), None);
    }

    #[test]
    fn connections_of_a_hot_shard_gather_and_stay_on_a_saturated_worker() {
        let placement = &mut all_active(3);
        assert_eq!(plan(placement, 1, &conns(2, Some(7), 0.9, 0.8)), [0; 0]);
        assert_eq!(plan(placement, 0, &conns(2, Some(7), 0.5, 0.8)), [1, 1]);
        assert_eq!(plan(placement, 2, &conns(1, Some(7), 0.5, 0.8)), [1]);
        assert_eq!(plan(placement, 1, &conns(5, Some(7), 1.0, 0.4)), [0; 0]);
    }

    #[test]
    fn group_that_mostly_does_io_gathers_only_if_it_fits() {
        let placement = &mut all_active(2);
        assert_eq!(plan(placement, 0, &conns(10, Some(7), 1.0, 0.1)), [1; 5]);
        assert_eq!(plan(placement, 1, &conns(5, Some(7), 0.5, 0.1)), [0; 0]);
        assert_eq!(plan(placement, 1, &conns(5, Some(7), 0.3, 0.1)), [0; 5]);
    }

    #[test]
    fn two_hot_shards_end_up_on_different_workers() {
        let placement = &mut all_active(2);
        let both = [conns(3, Some(1), 0.55, 0.9), conns(2, Some(2), 0.45, 0.9)].concat();
        assert_eq!(plan(placement, 0, &both), [1; 3]);
        let both = [conns(3, Some(1), 0.3, 0.9), conns(2, Some(2), 0.3, 0.9)].concat();
        assert_eq!(plan(placement, 1, &both), [0; 2]);
    }

    #[test]
    fn similar_or_low_loads_are_not_rebalanced() {
        let placement = &mut all_active(2);
        assert_eq!(plan(placement, 0, &conns(10, None, 0.75, 0.5)), [0; 0]);
        assert_eq!(plan(placement, 1, &conns(10, None, 1.0, 0.5)), [0; 0]);
    }

    #[test]
    fn claim_expires_and_an_unavailable_worker_gets_nothing() {
        let (placement, mut group) = (&mut all_active(2), conns(2, Some(7), 0.5, 0.8));
        plan(placement, 0, &group);
        assert_eq!(placement.plan((1, busy(0.5)), &mut group, NOW, |_| false), []);
        let later = NOW + 2 * CLAIM_VALID_MS;
        // Without long work, the second worker would be released by then.
        let long_work = WorkerLoad { has_long_work: true, ..busy(0.5) };
        assert_eq!(placement.plan((1, long_work), &mut group, later, |_| true), []);
        assert_eq!(
            placement.plan((1, busy(1.0)), &mut conns(4, None, 1.0, 0.5), later, |_| false),
            []
        );
    }

    #[test]
    fn overloaded_worker_gets_a_second_one_only_if_it_can_share_its_load() {
        for (conns, moved) in [
            (conns(10, None, 0.8, 0.5), 0),
            (conns(1, None, 1.0, 0.5), 0),
            (conns(10, Some(7), 1.0, 0.8), 0),
            (conns(10, None, 1.0, 0.5), 5),
        ] {
            let placement = &mut Placement::new(8, 8);
            assert_eq!(plan(placement, 0, &conns), [0; 0]);
            assert_eq!(plan(placement, 0, &conns), vec![1; moved]);
            assert_eq!(placement.active_count(), if moved > 0 { 2 } else { 1 });
        }
    }

    #[test]
    fn inactive_worker_passes_on_all_its_connections() {
        let placement = &mut Placement::new(8, 8);
        assert_eq!(plan(placement, 5, &conns(3, Some(7), 0.001, 0.5)), [0; 3]);
    }
}
