//! Enables transparent huge pages while they do not waste memory.
//!
//! The allocator always requests 2 MB pages, because random key lookups in small pages cause a TLB
//! miss each. Huge pages would triple the memory of an empty server, so they are disabled for the
//! process until [`resume`] is called.
//!
//! They are also disabled while the heap has many *holes* and is not growing. A hole is an unused
//! page next to used ones. The kernel's `khugepaged` would fill the holes to form huge pages, and
//! the allocator would never release that memory again. Existing huge pages are kept.

use std::sync::atomic::{AtomicBool, Ordering};

use super::{allocator, os};

/// Memory usage at which huge pages are enabled. From here on, a few megabytes of sparsely used
/// huge pages are a small overhead.
const ENABLE_THRESHOLD_BYTES: u64 = 32 << 20;
/// The kernel may fill holes that add up to one part in this many of the heap.
const HOLES_DIVISOR: u64 = 16;
/// An upper estimate of the holes that every arena has, such as the rest of its last huge page.
const ARENA_HOLES_BYTES: u64 = 4 << 20;
/// The minimum time between two decisions.
const INTERVAL_MS: u64 = 90;
/// The heap counts as growing for [`GROWTH_MS`] after it has gained this much.
const GROWTH_BYTES: u64 = 1 << 20;
const GROWTH_MS: u64 = 1000;

/// Whether this process has disabled huge pages temporarily.
static IS_SUSPENDED: AtomicBool = AtomicBool::new(false);

/// Decides from samples of the heap whether huge pages are enabled.
#[derive(Debug, Default)]
pub struct HugePagePolicy {
    next_sample_ms: u64,
    limit: u64,
    is_enabled: bool,
    growing_until_ms: u64,
    /// The bytes in use and in resident pages when the usage last changed by [`GROWTH_BYTES`].
    used: u64,
    resident: u64,
    /// The most bytes in active pages that each arena has had. Arenas do not share pages.
    peaks: Vec<u64>,
}

impl HugePagePolicy {
    /// Suspends or resumes huge pages. `used` is the growth of the memory usage since startup, and
    /// `limit` is the memory limit, or 0.
    pub fn update(&mut self, used: u64, limit: u64, now_ms: u64) {
        self.limit = limit;
        if now_ms < self.next_sample_ms {
            return;
        }
        self.next_sample_ms = now_ms + INTERVAL_MS;
        // Otherwise the refresh by the memory accounting, once a second, is sufficient.
        if used.abs_diff(self.used) >= GROWTH_BYTES {
            allocator::refresh();
        }
        let is_enabled = self.decide(used, now_ms, allocator::arena_pages());
        match (std::mem::replace(&mut self.is_enabled, is_enabled), is_enabled) {
            (false, true) => resume(),
            (true, false) => suspend(),
            _ => {}
        }
    }

    /// `arenas` yields the bytes in the active and the dirty pages of each arena.
    fn decide(&mut self, used: u64, now_ms: u64, arenas: impl Iterator<Item = [u64; 2]>) -> bool {
        let (mut active, mut resident) = (0, 0);
        for (index, [arena_active, dirty]) in arenas.enumerate() {
            self.peaks.resize(self.peaks.len().max(index + 1), 0);
            self.peaks[index] = self.peaks[index].max(arena_active);
            (active, resident) = (active + arena_active, resident + arena_active + dirty);
        }
        // Dirty pages count as holes, because they can be released before the next sample.
        let used_arenas = self.peaks.iter().filter(|peak| **peak > 0);
        // On a host with many CPUs, each worker has an arena.
        let threshold = used_arenas.clone().count() as u64 * ARENA_HOLES_BYTES;
        let holes = used_arenas.map(|peak| peak + ARENA_HOLES_BYTES).sum::<u64>() - active;
        if used.abs_diff(self.used) >= GROWTH_BYTES {
            // A buffer that is allocated and freed repeatedly reuses dirty pages, and so does not
            // count as growth.
            let has_grown = used > self.used && resident > self.resident;
            self.growing_until_ms = if has_grown { now_ms + GROWTH_MS } else { 0 };
            (self.used, self.resident) = (used, resident);
        }
        // Growth fills the holes only if it can go on.
        let has_room =
            self.limit == 0 || resident + ENABLE_THRESHOLD_BYTES + threshold < self.limit;
        used > threshold.max(ENABLE_THRESHOLD_BYTES)
            && (now_ms < self.growing_until_ms && has_room || holes <= active / HOLES_DIVISOR)
    }
}

/// Disables huge pages temporarily. The first call must precede the first allocation. If the parent
/// process or [`disable`] has already disabled them, they stay disabled.
pub extern "C" fn suspend() {
    if os::are_huge_pages_allowed() {
        IS_SUSPENDED.store(os::allow_huge_pages(false).is_ok(), Ordering::Relaxed);
    }
}

/// Enables huge pages again if [`suspend`] disabled them. The kernel converts existing memory in
/// the background.
pub fn resume() {
    // With base pages of 16 or 64 KiB, a huge page has 32 or 512 MiB, which each arena could waste.
    if rustix::param::page_size() == 4096
        && IS_SUSPENDED.load(Ordering::Relaxed)
        && IS_SUSPENDED.swap(false, Ordering::Relaxed)
    {
        // The same call succeeded in `suspend`.
        let _ = os::allow_huge_pages(true);
    }
}

/// Disables huge pages permanently.
pub fn disable() {
    IS_SUSPENDED.store(false, Ordering::Relaxed);
    if let Err(error) = os::allow_huge_pages(false) {
        tracing::warn!("Failed to disable transparent huge pages: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_suspended_while_the_heap_has_holes() {
        // The active and the dirty megabytes of each arena, and the expected decision.
        let samples: [(&[[u64; 2]], bool, &str); 11] = [
            (&[[20, 0]], false, "a small heap"),
            (&[[40, 0]], true, "growth"),
            (&[[40, 0]], false, "the holes of the arena are a large share"),
            (&[[400, 0]], true, "growth"),
            (&[[390, 0]], true, "few holes"),
            (&[[40, 350]], false, "after deletions"),
            (&[[90, 300]], false, "reuse of dirty pages"),
            (&[[40, 0]], false, "after a purge"),
            (&[[40, 0], [400, 0]], true, "growth in another arena"),
            (&[[40, 0], [400, 0]], false, "the first arena still has holes"),
            (&[[395, 0], [398, 0]], true, "the holes are filled"),
        ];
        let mut policy = HugePagePolicy::default();
        for (time, (arenas, expected, case)) in (0..).zip(samples) {
            let used = arenas.iter().map(|[active, _]| active << 20).sum();
            let arenas = arenas.iter().map(|pages| pages.map(|megabytes| megabytes << 20));
            assert_eq!(policy.decide(used, time * GROWTH_MS, arenas), expected, "{case}");
        }
    }

    #[test]
    fn growth_does_not_count_near_the_memory_limit() {
        for (limit, expected) in [(64 << 20, false), (128 << 20, true)] {
            let mut policy = HugePagePolicy { limit, ..HugePagePolicy::default() };
            assert_eq!(policy.decide(40 << 20, 0, [[40 << 20, 0]].into_iter()), expected);
        }
    }

    #[test]
    fn many_arenas_need_a_larger_heap() {
        for (megabytes, expected) in [(1, false), (5, true)] {
            let arenas = std::iter::repeat_n([megabytes << 20, 0], 64);
            let used = 64 * (megabytes << 20);
            assert_eq!(HugePagePolicy::default().decide(used, 0, arenas), expected);
        }
    }
}
