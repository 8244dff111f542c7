//! Limits the work of a command, which is the product of its items and the dimensions of its value.

use tsubame_base::protocol::Args;

use crate::commands::cost::offload_if_expensive;
use crate::commands::{CommandError, CommandResult, Cx};

/// About 20 seconds. The estimates assume the worst case, so the limit is generous.
const STEPS_MAX: usize = 400_000_000;

/// The number of accesses to bits, slots or counters that cost one step.
const PROBES_PER_STEP: usize = 4;

/// The number of bytes that are hashed in the time of one probe.
const HASHED_BYTES_PER_PROBE: usize = 32;

/// Refuses a command that would take too long, and offloads an expensive one.
#[derive(Clone, Copy)]
pub(super) struct WorkLimit {
    can_offload: bool,
    /// A replica or an AOF replay must repeat whatever the primary did.
    is_replay: bool,
}

impl WorkLimit {
    pub(super) fn of(cx: &Cx<'_>) -> Self {
        let is_replay = cx.is_replay();
        Self { can_offload: cx.can_offload, is_replay }
    }

    /// Checks `items` operations of `probes` accesses each.
    pub(super) fn check_probes(self, items: usize, probes: usize) -> CommandResult {
        self.check_steps(probe_steps(items, probes))
    }

    pub(super) fn check_steps(self, steps: usize) -> CommandResult {
        if steps > STEPS_MAX && !self.is_replay {
            return Err(CommandError::err("the command is too expensive for this value"));
        }
        offload_if_expensive(steps, self.can_offload)
    }
}

/// Returns the cost of `items` operations of `probes` accesses each.
pub(super) fn probe_steps(items: usize, probes: usize) -> usize {
    items.saturating_mul(1 + probes / PROBES_PER_STEP)
}

/// Returns the average cost of one of `items` in a table that hashes it again for each row.
pub(super) fn table_probes(depth: u64, items: usize, args: &Args<'_>) -> usize {
    let item_bytes = args.iter().skip(2).map(<[u8]>::len).sum::<usize>() / items.max(1);
    (depth as usize).saturating_mul(1 + item_bytes / HASHED_BYTES_PER_PROBE)
}
