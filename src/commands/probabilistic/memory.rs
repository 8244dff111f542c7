//! Limits the size of structures, which a short command can make arbitrarily large.

use tsubame_base::sys::system_memory_bytes;
use tsubame_config::EvictionRule;
use tsubame_probabilistic::GrowthLimit;
use tsubame_storage::keyspace::{DbFilter, EvictionScope};

use crate::commands::cost::offload_if_expensive;
use crate::commands::{CommandError, CommandResult, Cx};
use crate::server::Server;

pub(super) const TOO_LARGE: CommandError =
    CommandError::err("the requested size exceeds the limit for this type");

/// Smaller allocations are treated like any other write, which may exceed `maxmemory` once.
const UNCHECKED_BYTES: u64 = 1 << 20;

/// The number of zeroed bytes that are allocated in one step.
const ALLOCATED_BYTES_PER_STEP: u64 = 2048;

/// Allows a structure to take the memory that the server can provide.
#[derive(Clone, Copy)]
pub(super) struct MemoryLimit<'a> {
    server: &'a Server,
    db: u16,
    /// A replica or an AOF replay must repeat whatever the primary did.
    pub(super) is_replay: bool,
}

impl<'a> MemoryLimit<'a> {
    pub(super) fn of(cx: &Cx<'a>) -> Self {
        Self { server: cx.server, db: cx.ks.db, is_replay: cx.is_replay() }
    }
}

impl GrowthLimit for MemoryLimit<'_> {
    fn allows(&self, extra_bytes: u64, total_bytes: u64) -> bool {
        if self.is_replay || total_bytes <= UNCHECKED_BYTES {
            return true;
        }
        let config = &self.server.config;
        let needed = match config.eviction_rule(self.db) {
            EvictionRule::None => {
                self.server.engine.store.totals.memory(self.db).saturating_add(extra_bytes)
            }
            _ => total_bytes,
        };
        if (1..needed).contains(&config.database_limits.get(self.db).quota) {
            return false;
        }
        let store = &self.server.engine.store;
        let can_make_room =
            config.allows_eviction() && !config.database_limits.is_set() || store.is_tiered();
        let evictable = EvictionScope::new(store, DbFilter::All)
            .eligible_dbs(store)
            .map(|db| store.totals.memory(db));
        let fits_beside_others = |max: u64| {
            max.checked_sub(extra_bytes).is_some_and(|rest| self.server.memory_above(rest) == 0)
        };
        match (config.maxmemory.get(), system_memory_bytes()) {
            (0, 0) => true,
            (0, physical) => fits_beside_others(physical),
            (max, _) => {
                total_bytes <= max
                    && (can_make_room
                        || fits_beside_others(evictable.fold(max, u64::saturating_add)))
            }
        }
    }
}

/// Checks that a new structure of `bytes` may be allocated, and requests offloading if that is
/// expensive. `None` stands for a size beyond the limits of the type.
pub(super) fn check_allocation(cx: &Cx<'_>, bytes: Option<u64>) -> CommandResult {
    let bytes = bytes.ok_or(TOO_LARGE)?;
    if !MemoryLimit::of(cx).allows(bytes, bytes) {
        return Err(CommandError::Raw(format!("OOM not enough memory to allocate {bytes} bytes")));
    }
    offload_if_expensive((bytes / ALLOCATED_BYTES_PER_STEP) as usize, cx.can_offload)
}
