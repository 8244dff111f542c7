//! Decides when active defragmentation runs and how much CPU time it gets, and trims an idle server.
//! `dispatch/maintenance/defrag.rs` does the work. See `docs/internals/defragmentation.md`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;
use tsubame_base::sys::trim::{Sample, Trim, TrimPolicy};
use tsubame_base::sys::{allocator, monotonic_ms, os, unix_ms};
use tsubame_config::Config;
use tsubame_storage::stats::OverLimitTimer;

use super::Server;
use crate::memory_policy::memory_budget;

/// A pass is ineffective if it moves less than 1/N of the allocations that it examines, and removes
/// less than twice that share of the fragmentation.
const EFFECTIVE_DIVISOR: u64 = 32;
/// After an ineffective pass, the next one waits for this multiple of its CPU time.
const BACKOFF_FACTOR: u64 = 100;
const BACKOFF_MS_MIN: u64 = 10_000;
/// A trim starts a pass at this fraction of the thresholds.
const TRIM_DIVISOR: u64 = 8;
/// Near `maxmemory`, dirty pages are purged if they exceed one part in this many of the limit.
const DIRTY_DIVISOR: u64 = 64;
const DIRTY_BYTES_MIN: u64 = 1 << 20;
/// See [`DefragState::is_churning`].
const CHURN_MS_MAX: u64 = 4000;
/// The shortest time over which the input of clients is measured.
const CHURN_SAMPLE_MS: u64 = 50;

/// The state of active defragmentation.
#[derive(Debug, Default)]
pub struct DefragState {
    controller: Mutex<Controller>,
    cpu_percent: AtomicU64,
    is_resting: AtomicBool,
    is_churning: AtomicBool,
    /// Compaction is shrinking the data, and memory is plentiful. A pass would move values that are
    /// about to be replaced, out of slabs that are about to become empty.
    pub awaits_compaction: AtomicBool,
    /// The number of trims so far. For each, every worker releases its caches.
    pub trims: AtomicU64,
    /// The number of passes so far.
    pub passes: AtomicU64,
    /// The time that the workers have spent on the current one.
    pub used_us: AtomicU64,
    /// Measures the time during which passes run.
    pub timer: OverLimitTimer,
}

#[derive(Debug, Default)]
struct Controller {
    /// During a pass, the allocations that had been moved and left before it.
    pass: Option<[u64; 2]>,
    bytes_before_pass: u64,
    /// After an ineffective pass: no pass starts before this time, unless there are at least this
    /// many fragmented bytes.
    backoff: Option<(u64, u64)>,
    purge: Option<JoinHandle<()>>,
    /// The bytes that clients had sent when this last refreshed the allocator's statistics.
    input_bytes: u64,
    /// A monotonic time in milliseconds, and the bytes that clients had sent by then.
    input_sample: (u64, u64),
    trim_policy: TrimPolicy,
    trim: Option<TrimStep>,
}

/// The next step of a trim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrimStep {
    Defragment,
    ReleaseCaches,
    /// Gives each worker a tick to do that.
    Wait,
    ReleasePages,
    /// Follows the end of the purge thread, which needs code that an idle server does not.
    ReleaseCode,
}

#[derive(Debug, Clone, Copy)]
struct Fragmentation {
    bytes: u64,
    /// `bytes` as a percentage of the allocated bytes.
    percent: u64,
}

impl Fragmentation {
    fn read() -> Self {
        let [bytes, allocated] = allocator::fragmentation();
        Self { bytes, percent: bytes * 100 / allocated.max(1) }
    }

    /// Returns `true` if both thresholds, divided by `divisor`, are reached.
    fn exceeds(self, config: &Config, divisor: u64) -> bool {
        self.bytes * divisor >= config.active_defrag_ignore_bytes.get()
            && self.percent * divisor >= config.active_defrag_threshold_lower.get()
    }

    /// Interpolates the CPU percentage between the lower and the upper threshold.
    fn cpu_percent(self, config: &Config) -> u64 {
        let lower = config.active_defrag_threshold_lower.get();
        let upper = config.active_defrag_threshold_upper.get();
        let max = config.active_defrag_cycle_max.get();
        let min = max.min(config.active_defrag_cycle_min.get());
        match self.percent {
            percent if percent >= upper => max,
            percent if percent <= lower => min,
            percent => min + (max - min) * (percent - lower) / (upper - lower),
        }
    }
}

fn is_near_limit(server: &Server) -> bool {
    let limit = server.engine.store.compaction.memory_limit();
    limit > 0 && allocator::arena_pages().map(|[active, _]| active).sum::<u64>() > limit / 4 * 3
}

impl DefragState {
    /// Returns the share of each worker's time that the current pass may use, or 0 if there is no
    /// pass.
    pub fn cpu_percent(&self) -> u64 {
        self.cpu_percent.load(Ordering::Relaxed)
    }

    /// Returns `true` if the server is idle, and should not read the allocator's statistics.
    pub fn is_resting(&self) -> bool {
        self.is_resting.load(Ordering::Relaxed)
    }

    /// Returns `true` if the server is near its memory limit, and clients send that many bytes
    /// within [`CHURN_MS_MAX`].
    pub fn is_churning(&self) -> bool {
        self.is_churning.load(Ordering::Relaxed)
    }

    /// Starts, continues or ends a pass. Runs on the `memory` thread.
    pub fn tick(&self, server: &Server) {
        let mut controller = self.controller.lock();
        controller.advance_trim(server);
        if let Some(is_churning) = controller.sample_input(server) {
            self.is_churning.store(is_churning, Ordering::Relaxed);
        }
        let is_resting = controller.trim.is_none()
            && controller.pass.is_none()
            && !server.debug.forces_defrag.load(Ordering::Relaxed)
            && controller.trim_policy.may_rest(monotonic_ms());
        self.is_resting.store(is_resting, Ordering::Relaxed);
        if is_resting {
            return;
        }
        let percent = controller.tick(server, self.cpu_percent());
        let was_running = self.cpu_percent.swap(percent, Ordering::Relaxed) > 0;
        if was_running != (percent > 0) {
            // A pass empties many adjacent slabs, and a slice has no time to purge them.
            allocator::set_defers_purging(percent > 0);
        }
        self.timer.update(percent > 0, unix_ms());
    }
}

impl Controller {
    /// Returns the new CPU percentage.
    fn tick(&mut self, server: &Server, cpu_percent: u64) -> u64 {
        let config = &*server.config;
        let is_forced = server.debug.forces_defrag.load(Ordering::Relaxed);
        if !config.activedefrag.get() && !is_forced {
            (self.pass, self.backoff) = (None, None);
            server.maintenance.defrag.clear();
            return 0;
        }
        let maxmemory = config.maxmemory.get();
        // A full cache becomes fragmented without a change of the memory in use.
        let input_bytes = server.total(|worker| worker.net_input_bytes.get());
        if maxmemory > 0
            && input_bytes.abs_diff(self.input_bytes)
                >= DIRTY_BYTES_MIN.max(maxmemory / DIRTY_DIVISOR)
        {
            self.input_bytes = input_bytes;
            allocator::refresh();
        }
        let is_tiered = server.engine.store.is_tiered();
        self.purge_if_needed(if is_tiered {
            memory_budget(maxmemory)
        } else {
            server.engine.store.compaction.memory_limit()
        });
        let max = config.active_defrag_cycle_max.get();
        // A container that is sized for the limit has little room beyond it, and a pass frees
        // memory only near its end.
        let is_urgent = is_forced || is_near_limit(server);
        let effort = |it: Fragmentation| if is_urgent { max } else { it.cpu_percent(config) };
        if self.pass.is_some() && !server.maintenance.defrag.is_complete() {
            // Slabs become empty only late in a pass, so the effort is not lowered before its end.
            return effort(Fragmentation::read()).max(cpu_percent).min(max);
        }
        let was_running = self.pass.take().map(|before| self.end_pass(server, before)).is_some();
        let fragmentation = Fragmentation::read();
        self.backoff.take_if(|(until_ms, bytes)| {
            monotonic_ms() >= *until_ms || fragmentation.bytes >= *bytes
        });
        let divisor = match self.trim {
            Some(TrimStep::Defragment) => TRIM_DIVISOR,
            _ if was_running => 2,
            _ => 1,
        };
        let waits = !is_urgent
            && self.trim.is_none()
            && server.memory.defrag.awaits_compaction.load(Ordering::Relaxed)
            && !server.maintenance.sweep.is_complete();
        let is_needed = !waits && fragmentation.exceeds(config, divisor);
        if !is_forced && (!is_needed || self.backoff.is_some()) {
            return 0;
        }
        self.bytes_before_pass = fragmentation.bytes;
        self.start_pass(server);
        effort(fragmentation)
    }

    /// Returns the new value of [`DefragState::is_churning`], if a sample is due.
    fn sample_input(&mut self, server: &Server) -> Option<bool> {
        let limit = server.engine.store.compaction.memory_limit();
        if limit == 0 || !server.config.activedefrag.get() {
            return Some(false);
        }
        let now_ms = monotonic_ms();
        let elapsed_ms = Some(now_ms - self.input_sample.0).filter(|it| *it >= CHURN_SAMPLE_MS)?;
        let total = server.total(|worker| worker.net_input_bytes.get());
        let (_, before) = std::mem::replace(&mut self.input_sample, (now_ms, total));
        let bytes_per_ms = total.saturating_sub(before) / elapsed_ms;
        Some(bytes_per_ms > limit / CHURN_MS_MAX && is_near_limit(server))
    }

    /// Starts or continues a trim, one step for each tick. See [`tsubame_base::sys::trim`].
    fn advance_trim(&mut self, server: &Server) {
        let now_ms = unix_ms();
        if now_ms < server.status.started_ms + 1000 || server.status.is_starting() {
            return;
        }
        self.trim = match self.trim {
            None => {
                let (used_bytes, now_ms) = (server.memory.accounting.used(), monotonic_ms());
                let commands = server.total(|worker| worker.commands_processed.get());
                match self.trim_policy.update(Sample { now_ms, used_bytes, commands }) {
                    None => None,
                    Some(Trim::Startup) => return os::release_code_pages(),
                    Some(Trim::Grown) => Some(TrimStep::ReleaseCaches),
                    Some(Trim::Shrunk) => {
                        allocator::refresh();
                        Some(TrimStep::Defragment)
                    }
                }
            }
            Some(TrimStep::Defragment) => Some(TrimStep::ReleaseCaches),
            Some(_) if self.pass.is_some() || self.is_purging() => return,
            Some(TrimStep::ReleaseCaches) => {
                server.memory.defrag.trims.fetch_add(1, Ordering::Relaxed);
                allocator::flush_thread_cache();
                Some(TrimStep::Wait)
            }
            Some(TrimStep::Wait) => Some(TrimStep::ReleasePages),
            Some(TrimStep::ReleasePages) => {
                self.start_purge(os::release_huge_page_tails);
                Some(TrimStep::ReleaseCode)
            }
            Some(TrimStep::ReleaseCode) => {
                os::release_code_pages();
                None
            }
        };
    }

    /// The allocator keeps unused pages for ten seconds, and reuses them only in the same arena.
    /// This releases them early if they take the process close to `maxmemory`.
    fn purge_if_needed(&mut self, maxmemory: u64) {
        if maxmemory == 0 || self.is_purging() {
            return;
        }
        let [active, dirty] = allocator::arena_pages()
            .fold([0; 2], |[a, b], [active, dirty]| [a + active, b + dirty]);
        if self.purge.is_none() && active > maxmemory / 2 {
            // A server that fills up at once has not released the code of its startup yet.
            self.start_purge(os::release_code_pages);
        } else if active + dirty > maxmemory / 8 * 7
            && dirty > DIRTY_BYTES_MIN.max(maxmemory / DIRTY_DIVISOR)
        {
            self.start_purge(|| ());
        }
    }

    fn is_purging(&self) -> bool {
        self.purge.as_ref().is_some_and(|purge| !purge.is_finished())
    }

    /// A purge would delay the next ticks, and on the lazy-free thread it would delay eviction. If its
    /// thread cannot start, the pages are released at the usual time.
    fn start_purge(&mut self, then: fn()) {
        let purge = move || {
            allocator::purge();
            then();
        };
        self.purge = thread::Builder::new().name("purge".into()).spawn(purge).ok();
    }

    fn start_pass(&mut self, server: &Server) {
        let state = &server.memory.defrag;
        state.passes.fetch_add(1, Ordering::Relaxed);
        state.used_us.store(0, Ordering::Relaxed);
        self.pass = Some(hits_and_misses(server));
        server.maintenance.defrag.request(0..server.engine.store.shards.count());
    }

    fn end_pass(&mut self, server: &Server, before: [u64; 2]) {
        allocator::refresh();
        // `CONFIG RESETSTAT` restarts the counts.
        let after = hits_and_misses(server);
        let [hits, misses] =
            [0, 1].map(|it| after[it].checked_sub(before[it]).unwrap_or(after[it]));
        let used_us = server.memory.defrag.used_us.load(Ordering::Relaxed);
        let bytes = Fragmentation::read().bytes;
        let is_effective = hits * EFFECTIVE_DIVISOR > hits + misses
            || self.bytes_before_pass.saturating_sub(bytes) * EFFECTIVE_DIVISOR > 2 * bytes;
        self.backoff = (!is_effective).then(|| {
            let wait_ms = BACKOFF_MS_MIN.max(used_us * BACKOFF_FACTOR / 1000);
            (monotonic_ms() + wait_ms, bytes + bytes / 4)
        });
    }
}

fn hits_and_misses(server: &Server) -> [u64; 2] {
    [server.total(|it| it.defrag_hits.get()), server.total(|it| it.defrag_misses.get())]
}
