//! How tiered storage changes eviction: it comes after demotion, it must not trade many cold keys
//! for little memory, and it keeps the device at its fill level.

use tsubame_base::sys::lazy_free::FreeSequence;
use tsubame_storage::keyspace::{ColdBytes, Entry, Obj};
use tsubame_types::node_tiering::TieredNodes;
use tsubame_types::snapshot::IncrementalSnapshot;

use super::demotion::DemotionOutlook;
use crate::dispatch::BackgroundWriter;
use crate::dispatch::executor::Executor;
use crate::dispatch::maintenance::memory::{SLACK_DIVISOR, Sampler, budget_us};
use crate::dispatch::maintenance::pressure::{MemoryPressure, Relief, Shortfall};
use crate::server::tiering::{DeviceStatus, Tiering};

/// Eviction for the fill level gives up after this many attempts that find only resident values.
const RESIDENT_ATTEMPTS_MAX: usize = 64;

/// About how much memory the eviction of a cold key frees.
const COLD_KEY_BYTES: u64 = 48;

/// The policy alone chooses the keys until 1/N of them have made room for something other than
/// keys.
const DISPLACED_DIVISOR: u64 = 256;

/// The same, before a value that cannot move is evicted although it is in use.
const IN_USE_DIVISOR: u64 = 32;

impl Executor {
    /// Returns `true` if demotion keeps the memory within `max`, and has set the pressure.
    #[inline]
    pub(in crate::dispatch) fn demote_instead_of_evicting(&mut self, max: u64) -> bool {
        // Demotion changes no data, so it also runs on a replica, during a pause and while loading.
        if let Some(server) = self.store().is_tiered().then(|| self.server.clone())
            && let Some(tiering) = &server.tiering
            && self.is_in_batch()
            && !self.is_nested()
            && let DemotionOutlook::Sufficient { used_bytes, limit_bytes, has_more } =
                self.demote_if_needed(tiering, max)
        {
            self.eviction.reset();
            let mut relief = match has_more {
                true => Err(Shortfall::OutOfTime),
                false if used_bytes > limit_bytes => Err(Shortfall::Waiting),
                false => Ok(()),
            };
            if tiering.exceeds_fill_level() {
                match self.evict_for_fill_level(tiering) {
                    Err(Shortfall::OutOfTime) => relief = Err(Shortfall::OutOfTime),
                    Err(Shortfall::Exhausted) => tiering.discard_fill_level(),
                    Ok(()) | Err(Shortfall::Waiting) => {}
                }
            }
            let has_slack = used_bytes <= limit_bytes + max / SLACK_DIVISOR;
            self.eviction.pressure = MemoryPressure::new(relief, has_slack);
            server.memory.over_limit_timer.update(used_bytes > max, self.now_ms);
            return true;
        }
        false
    }

    /// Returns whether an import has room, or `None` if demotion cannot make any.
    pub(in crate::dispatch) fn demote_for_import(&mut self) -> Option<bool> {
        let server = self.server.clone();
        let tiering = server.tiering.as_ref().filter(|it| it.status() == DeviceStatus::Ok)?;
        let maxmemory = server.config.maxmemory.get();
        self.demote_if_needed(tiering, maxmemory);
        let used_bytes = server.memory_above(0);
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

    /// Returns the memory for which no key is evicted: that of clients, of the replication backlog,
    /// and of records that have been read and not used. A cold key frees so little that a few large
    /// replies would evict all of them.
    pub(in crate::dispatch) fn tiered_buffer_bytes(&self) -> u64 {
        let Some(tiering) = &self.server.tiering else { return 0 };
        let backlog = self.server.log_memory().backlog;
        self.server.clients.memory() + backlog + tiering.tier.stats.fetched_bytes.get()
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

    /// Evicts keys that take space on the device, until it is at its fill level. If that is not
    /// possible, the device fills up further.
    #[cold]
    fn evict_for_fill_level(&mut self, tiering: &Tiering) -> Relief {
        let server = self.server.clone();
        let (store, frees) = (&server.engine.store, &server.memory.accounting.frees);
        let free_sequence = frees.sequence();
        let is_forbidden = self.ignores_maxmemory()
            || !self.may_write(BackgroundWriter::Eviction)
            // The measurement may include records that are about to be released.
            || frees.any_since(free_sequence)
            || store.pending_deletion.has_any()
            || store.importing.has_any();
        if is_forbidden || !self.may_evict() {
            return Err(Shortfall::Exhausted);
        }
        self.with_sampler(None, |executor, sampler, start| {
            let budget_us = budget_us(server.config.maxmemory_eviction_tenacity.get());
            let mut empty_attempts = 0;
            sampler.needs_records = true;
            while tiering.exceeds_fill_level() {
                executor.refresh_census(sampler)?;
                let has_evicted = executor.evict_sampled(sampler, free_sequence)?;
                empty_attempts = if has_evicted { 0 } else { empty_attempts + 1 };
                if empty_attempts == RESIDENT_ATTEMPTS_MAX {
                    return Err(Shortfall::Exhausted);
                } else if executor.micros(executor.ticks().wrapping_sub(start)) > budget_us {
                    return Err(Shortfall::OutOfTime);
                }
            }
            Ok(())
        })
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
        if lost_keys <= keys / DISPLACED_DIVISOR {
            return Ok(false);
        }
        let take = || tiering.immovable.lock().take(lost_keys, lost_keys > keys / IN_USE_DIVISOR);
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
