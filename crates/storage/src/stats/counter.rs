//! Per-worker counters that any thread can read.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::histogram::LocalHistogram;

/// A counter with a single writer. It is updated with a plain load and store instead of an atomic
/// read-modify-write.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub fn add(&self, n: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
    }

    /// Like [`Counter::add`], for a counter that has several writers.
    pub(super) fn add_shared(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub fn sub(&self, n: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_sub(n), Ordering::Relaxed);
    }

    /// Undoes additions, which `CONFIG RESETSTAT` may already have discarded.
    pub fn rollback(&self, n: u64) {
        self.set(self.get().saturating_sub(n));
    }

    #[inline]
    pub fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Resets the counter from another thread, for `CONFIG RESETSTAT`. A concurrent update can
    /// overwrite the reset.
    pub fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// Adds a sample to an exponential moving average, with a weight of 1/20.
    pub fn update_average(&self, n: u64) {
        self.0.store((self.get() * 19 + n) / 20, Ordering::Relaxed);
    }

    /// Stores `n` if it is larger than the current value.
    pub fn update_max(&self, n: u64) {
        if n > self.get() {
            self.0.store(n, Ordering::Relaxed);
        }
    }
}

/// The `INFO commandstats` counters of one command on one worker.
#[derive(Debug, Default)]
pub struct CommandStats {
    pub calls: Counter,
    /// Execution time in ticks of the worker's clock.
    pub ticks: Counter,
    /// Calls rejected before execution, for example by arity, ACL or OOM checks.
    pub rejected: Counter,
    /// Calls that ran and replied with an error.
    pub failed: Counter,
    /// Distribution of execution times.
    pub latency: LocalHistogram,
}

/// The number of commands whose counters are allocated together.
const GROUP_LEN: usize = 4;

/// The counters of all commands on one worker, by command ID. Indexing allocates them, because an
/// application uses few commands. Other threads use [`CommandStatsTable::get`].
#[derive(Debug, Default)]
pub struct CommandStatsTable(Box<[OnceLock<Box<[CommandStats; GROUP_LEN]>>]>);

impl CommandStatsTable {
    /// Returns `None` only if the worker has never counted the command.
    pub fn get(&self, id: usize) -> Option<&CommandStats> {
        self.0[id / GROUP_LEN].get().map(|group| &group[id % GROUP_LEN])
    }

    fn used(&self) -> impl Iterator<Item = &CommandStats> {
        self.0.iter().filter_map(OnceLock::get).flat_map(|group| group.iter())
    }
}

impl std::ops::Index<usize> for CommandStatsTable {
    type Output = CommandStats;

    #[inline]
    fn index(&self, id: usize) -> &CommandStats {
        &self.0[id / GROUP_LEN].get_or_init(Box::default)[id % GROUP_LEN]
    }
}

/// What some calls have added to [`CommandStats`].
#[derive(Debug, Clone, Copy, Default)]
pub struct CommandCounts {
    pub calls: u64,
    pub ticks: u64,
    pub rejected: u64,
    pub failed: u64,
}

impl CommandStats {
    fn counters(&self) -> [&Counter; 4] {
        let Self { calls, ticks, rejected, failed, latency: _ } = self;
        [calls, ticks, rejected, failed]
    }

    /// Subtracts the counts of calls that were rolled back. Their durations stay in the histogram,
    /// because the time was really spent.
    pub fn rollback(&self, CommandCounts { calls, ticks, rejected, failed }: CommandCounts) {
        let counts = self.counters().into_iter().zip([calls, ticks, rejected, failed]);
        counts.for_each(|(counter, count)| counter.rollback(count));
    }
}

macro_rules! worker_stats {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The counters of one worker.
        #[derive(Debug, Default)]
        #[repr(align(128))]
        pub struct WorkerStats {
            $($(#[$doc])* pub $name: Counter,)*
            pub commands: CommandStatsTable,
            /// Changes since the last save. Not reset by `CONFIG RESETSTAT`.
            pub dirty: Counter,
            /// The operating system's ID of the worker thread.
            pub thread: Counter,
            /// Excess buffer capacity in bytes, as of the last cron tick.
            pub excess_capacity: Counter,
        }

        impl WorkerStats {
            /// Resets the counters for `CONFIG RESETSTAT`.
            pub fn reset(&self) {
                $(self.$name.reset();)*
                for command in self.commands.used() {
                    command.calls.reset();
                    command.ticks.reset();
                    command.rejected.reset();
                    command.failed.reset();
                    command.latency.reset();
                }
            }
        }
    };
}

worker_stats! {
    connections_received,
    connections_rejected,
    commands_processed,
    net_input_bytes,
    net_output_bytes,
    keyspace_hits,
    keyspace_misses,
    /// Lookups of keys that had not been used since their creation, or since a sweep passed them.
    cold_hits,
    expired_keys,
    /// Errors from replayed commands, such as those received from a primary.
    unexpected_error_replies,
    expired_fields,
    evicted_keys,
    /// Allocations that defragmentation has moved, and that it has left in place.
    defrag_hits,
    defrag_misses,
    /// Keys of which defragmentation has moved some allocation, and of which it has moved none.
    defrag_key_hits,
    defrag_key_misses,
    evicted_clients,
    errors,
    /// Event loop iterations.
    loops,
    /// Clock ticks that the event loop spent working rather than waiting: the total, and the
    /// maximum of one iteration.
    loop_ticks,
    loop_ticks_max,
    /// Maximum number of commands in one iteration.
    loop_commands_max,
    /// The tick at which the current iteration started, or 0 between iterations.
    busy_since,
    /// Ticks spent in cron, and in active expiry as part of it.
    cron_ticks,
    expire_ticks,
    /// Ticks spent on background tasks such as snapshots: the total, and the longest time slice.
    task_ticks,
    task_ticks_max,
    /// Expiry cycles that stopped at their time limit.
    expire_time_cap_reached,
    /// Estimated share, in parts per million, of keys with an expiry time that have expired but are
    /// not deleted yet. A moving average over recent expiry cycles.
    stale_keys_ppm,
    /// The same estimate for hashes with expiring fields.
    stale_hashes_ppm,
    reply_buffer_shrinks,
    reply_buffer_expands,
    /// Ticks spent executing commands.
    busy_ticks,
    /// Socket reads.
    reads,
    /// Socket writes.
    writes,
    /// Lock conflicts: a command, script or window of fast-path commands found a latch or key
    /// unavailable.
    lock_contended,
    /// Windows executed. A window is a run of fast-path commands whose shards are latched together.
    lock_windows,
    /// Times that a connection was parked to wait for a latch or the barrier.
    parked,
    barrier_acquisitions,
    /// Restartable transactions that were rolled back and retried after a lock conflict.
    transaction_retries,
    /// Connections passed to another worker.
    migrated_connections,
    /// Receives and sends that were submitted to io_uring.
    batched_transfers,
    client_query_buffer_limit_disconnections,
    client_output_buffer_limit_disconnections,
}

/// A reading of the worker's counters that change when keys are read or written.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeyspaceCounts([u64; 6]);

impl KeyspaceCounts {
    /// Advances the reading by the difference between `earlier` and `now`, which exempts those
    /// counts from a rollback.
    pub fn advance(&mut self, earlier: KeyspaceCounts, now: KeyspaceCounts) {
        for (count, (before, after)) in self.0.iter_mut().zip(earlier.0.into_iter().zip(now.0)) {
            // `CONFIG RESETSTAT` may have discarded what the rollback would undo.
            *count = (*count + after).saturating_sub(before);
        }
    }
}

impl WorkerStats {
    /// Returns the counters that change when keys are read or written.
    fn keyspace_counters(&self) -> [&Counter; 6] {
        let Self {
            dirty,
            keyspace_hits,
            keyspace_misses,
            expired_keys,
            expired_fields,
            errors,
            ..
        } = self;
        [dirty, keyspace_hits, keyspace_misses, expired_keys, expired_fields, errors]
    }

    pub fn keyspace_counts(&self) -> KeyspaceCounts {
        KeyspaceCounts(self.keyspace_counters().map(Counter::get))
    }

    /// Restores the keyspace counters to the reading `since`, after a rollback.
    pub fn rollback(&self, since: KeyspaceCounts) {
        for (counter, before) in self.keyspace_counters().into_iter().zip(since.0) {
            counter.sub(counter.get().wrapping_sub(before));
        }
    }

    pub fn new(commands: usize) -> Self {
        let groups = (0..commands.div_ceil(GROUP_LEN)).map(|_| OnceLock::new()).collect();
        Self { commands: CommandStatsTable(groups), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_after_a_reset_during_a_suspension_leaves_zero() {
        let stats = WorkerStats::new(0);
        let mut start = stats.keyspace_counts();
        stats.keyspace_hits.add(2);
        let suspended = stats.keyspace_counts();
        stats.reset();
        start.advance(suspended, stats.keyspace_counts());
        stats.rollback(start);
        assert_eq!(stats.keyspace_hits.get(), 0);
    }

    #[test]
    fn rollback_after_a_reset_leaves_zero() {
        let stats = WorkerStats::new(1);
        stats.commands[0].calls.add(2);
        let counts = CommandCounts { calls: 2, ..CommandCounts::default() };
        stats.reset();
        stats.commands[0].rollback(counts);
        assert_eq!(stats.commands[0].calls.get(), 0);
    }
}
