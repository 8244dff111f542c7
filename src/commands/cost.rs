//! Cost estimates, which decide whether a command is expensive enough to be offloaded.
//!
//! Cost is measured in steps. Reading one element is one step.

use tsubame_base::sys::fault_injection;
use tsubame_storage::keyspace::KeyRef;
use tsubame_types::list::List;
use tsubame_types::node_tiering::{NodeLoader, ReadMode};
use tsubame_types::set::LiveSet;

use super::CommandError;
use super::CommandResult;
use crate::server::command::Stop;

/// The cost from which a command is offloaded. It corresponds to about one millisecond.
pub const OFFLOAD_THRESHOLD: usize = 20_000;

/// The number of steps that a search may run before its worst-case cost is considered. Most
/// searches end early, and this many steps take no longer than starting a thread.
pub const PROBE_STEPS: usize = 1_000;

/// The cost of inserting or removing one element of a collection.
pub const STEPS_PER_UPDATE: usize = 4;

/// The number of list elements that are scanned in one step.
pub const LIST_ITEMS_PER_STEP: usize = 16;

/// The cost of decompressing one list node of the default size.
const STEPS_PER_COMPRESSED_NODE: usize = 200;

/// The number of string bytes that are processed in one step.
pub const BYTES_PER_STEP: usize = 512;

/// The cost of handing one key to the offload pool and back.
const STEPS_PER_OFFLOADED_KEY: usize = 100;

/// The handover of this many keys is negligible.
const FEW_KEYS: usize = 8;

/// Elements that are measured to estimate the size of a value.
const SIZE_SAMPLES: usize = 8;

/// Requests offloading if the estimated cost of a command is too high.
///
/// A potentially slow handler calls this before it modifies anything. On `Err` it must return
/// immediately. It is then executed again on a separate thread, where it delays only clients that
/// need the same keys.
///
/// `can_offload` is [`super::Cx::can_offload`]. It is passed separately because the value being
/// measured usually borrows from the context.
#[inline]
pub fn offload_if_expensive(steps: usize, can_offload: bool) -> CommandResult {
    let is_expensive = can_offload && (steps >= OFFLOAD_THRESHOLD || fault_injection::fires());
    if is_expensive { Err(Stop::Offload.into()) } else { Ok(()) }
}

/// Returns the part of `steps` that offloading saves the worker, which has to hand over each key.
/// A very long command is offloaded even if that saves little, because it holds latches meanwhile.
pub fn net_steps(steps: usize, keys: usize) -> usize {
    let handover = keys.saturating_sub(FEW_KEYS) * STEPS_PER_OFFLOADED_KEY;
    steps.saturating_sub(handover.min(2 * OFFLOAD_THRESHOLD))
}

/// Returns the cost of skipping the expired members of a set, which an iteration does silently.
pub fn expired_steps(set: LiveSet<'_>) -> usize {
    set.len_max() - set.count()
}

/// Returns the cost of sampling `count` of `len` elements. A negative count allows repetitions.
pub fn sample_steps(count: Option<i64>, len: usize) -> usize {
    match count {
        None => 1,
        Some(count @ 0..) => len.min(count as usize),
        Some(count) => count.unsigned_abs() as usize,
    }
}

/// Returns the cost of copying a value.
pub fn copy_steps(found: KeyRef<'_>) -> usize {
    found.obj().map_or(0, |obj| match obj.free_effort() * STEPS_PER_UPDATE {
        steps @ OFFLOAD_THRESHOLD.. => steps,
        steps => steps + obj.heap_bytes(SIZE_SAMPLES) / BYTES_PER_STEP,
    })
}

/// Returns the cost of decompressing the nodes that hold `count` adjacent elements of a list.
#[inline]
pub fn decompression_steps(list: &List, count: usize) -> usize {
    match list.compressed_nodes_max() {
        0 => 0,
        nodes => (count / (list.len() / nodes)).min(nodes) * STEPS_PER_COMPRESSED_NODE,
    }
}

/// Returns the cost of comparing `count` adjacent elements of a list with a value.
pub fn list_scan_steps(list: &List, count: usize) -> usize {
    count / LIST_ITEMS_PER_STEP + decompression_steps(list, count)
}

/// Returns the cost of finding the `rank`-th occurrence of `value` in a list. A negative rank
/// searches from the tail, and 0 means all occurrences.
pub fn list_search_steps(list: &List, value: &[u8], rank: i64) -> usize {
    let full_scan_steps = list_scan_steps(list, list.len());
    let is_found_early = || {
        let probed = (list.len() * PROBE_STEPS).div_ceil(full_scan_steps);
        let loader = &mut NodeLoader::unlimited(ReadMode::NonBlocking);
        list.positions(value, (rank, 1, probed), loader).is_ok_and(|found| !found.is_empty())
    };
    if full_scan_steps >= OFFLOAD_THRESHOLD && rank != 0 && is_found_early() {
        PROBE_STEPS
    } else {
        full_scan_steps
    }
}

/// Counts the `true` items, up to `limit`. If the limit is not reached within [`PROBE_STEPS`]
/// items, `steps`, the cost of the full scan, decides whether to offload.
pub fn count_up_to(
    matches: impl Iterator<Item = bool>,
    limit: usize,
    steps: usize,
    can_offload: bool,
) -> Result<usize, CommandError> {
    let mut matches = matches.peekable();
    let early_count =
        matches.by_ref().take(PROBE_STEPS).filter(|is_match| *is_match).take(limit).count();
    if early_count == limit || matches.peek().is_none() {
        return Ok(early_count);
    }
    offload_if_expensive(steps, can_offload)?;
    Ok(early_count + matches.filter(|is_match| *is_match).take(limit - early_count).count())
}
