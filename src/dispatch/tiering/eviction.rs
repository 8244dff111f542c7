//! How tiered storage changes eviction: it comes after demotion, it must not trade many cold keys
//! for little memory, and it keeps the device at its fill level.

use tsubame_base::sys::lazy_free::FreeSequence;
use tsubame_storage::keyspace::{ColdBytes, DbFilter, Entry, EvictionScope, Obj};
use tsubame_types::node_tiering::TieredNodes;
use tsubame_types::snapshot::IncrementalSnapshot;

use crate::dispatch::executor::Executor;
use crate::dispatch::memory::cycle::{ATTEMPTS_MAX, Cycle};
use crate::dispatch::memory::eviction::Sampler;
use crate::memory_policy::{Evicts, Limit, Relief, Shortfall, reserve, slack};
use crate::server::tiering::{DeviceStatus, Tiering};

/// About how much memory the eviction of a cold key frees.
const COLD_KEY_BYTES: u64 = 48;

impl Executor {
    /// Returns whether an import has room, or `None` if demotion cannot make any.
    pub(in crate::dispatch) fn demote_for_import(&mut self) -> Option<bool> {
        let server = self.server.clone();
        let tiering = server.tiering.as_ref().filter(|it| it.status() == DeviceStatus::Ok)?;
        let maxmemory = server.config.maxmemory.get();
        let used_bytes = self.enforce(None, Limit::soft(maxmemory)).1.used;
        (!tiering.is_exhausted(used_bytes)).then_some(used_bytes <= maxmemory)
    }

    /// Returns `true` while values cannot move. Making room for one of them would take thousands of
    /// cold keys, so none may be evicted.
    pub(in crate::dispatch) fn has_tier_outage(&self) -> bool {
        self.server.tiering.as_ref().is_some_and(Tiering::has_outage)
    }

    /// Returns `true` if eviction must wait for the `tier` thread.
    pub(in crate::dispatch) fn waits_for_device(&self) -> bool {
        self.server.tiering.as_ref().is_some_and(Tiering::pauses_eviction)
    }

    /// Accounts for the records of an evicted entry, whose value had `bytes` in memory.
    pub(in crate::dispatch) fn record_evicted_records(&self, entry: &Entry, bytes: usize) {
        let Some(tiering) = &self.server.tiering else { return };
        let nodes = entry.obj().and_then(Obj::tiered_nodes);
        let node_bytes = nodes.map_or(0, TieredNodes::stored_bytes);
        if let Some(sink) = entry.obj().and_then(IncrementalSnapshot::snapshot_sink) {
            // The nodes keep their space until the snapshot has read them.
            sink.hold(Box::new(ColdBytes::new(node_bytes)));
        }
        let record_bytes = entry.record().map_or(node_bytes, |record| record.size());
        tiering.record_eviction((entry.size() + bytes) as u64, record_bytes as u64);
    }

    /// Tries to evict a key that takes space on the device. If that is not possible, the device fills up
    /// further.
    pub(in crate::dispatch) fn evict_for_fill_level(&mut self, cycle: &mut Cycle<'_>) -> Relief {
        let (server, free_sequence) = (self.server.clone(), cycle.free_sequence);
        let store = &server.engine.store;
        let is_forbidden = cycle.limit.evicts != Evicts::Any
            // The measurement may include records that are about to be released.
            || cycle.is_first_run && server.memory.accounting.frees.any_since(free_sequence)
            || store.pending_deletion.has_any()
            || store.importing.has_any();
        let mut relief = Err(Shortfall::Exhausted);
        if !is_forbidden {
            let sampler = self.take_sampler(cycle, EvictionScope::new(store, DbFilter::All));
            sampler.needs_records = true;
            // An attempt fails if it finds only resident values.
            if sampler.empty_attempts < ATTEMPTS_MAX {
                relief = self
                    .refresh_census(sampler)
                    .and_then(|()| self.evict_sampled(sampler, 0, free_sequence));
            }
        }
        if relief == Err(Shortfall::Exhausted) {
            server.tiering.iter().for_each(Tiering::discard_fill_level);
        }
        relief
    }

    /// Evicts a value that cannot move to tiered storage, if that loses less data than to free
    /// the memory by evicting cold keys. Returns `false` if there is none.
    pub(in crate::dispatch) fn evict_immovable(
        &mut self,
        sampler: &mut Sampler,
        max: u64,
        free_sequence: FreeSequence,
    ) -> Result<bool, Shortfall> {
        let server = self.server.clone();
        let Some(tiering) = server.tiering.as_ref().filter(|it| it.status() == DeviceStatus::Ok)
        else {
            return Ok(false);
        };
        let keys = sampler.census.total();
        let lost_keys =
            tiering.displaced_keys(keys, self.now_ms) + server.memory_above(max) / COLD_KEY_BYTES;
        // A value that is in use goes once the loss is not negligible, and an idle one much earlier.
        if lost_keys <= reserve(slack(keys)) {
            return Ok(false);
        }
        let take = || tiering.immovable.lock().take(lost_keys, lost_keys > slack(keys));
        while let Some(value) = take() {
            if self
                .evict(sampler, value.candidate, free_sequence)
                .inspect_err(|_| tiering.immovable.lock().put_back(value))?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
