//! The state that the workers share to enforce `database-limits`, and its statistics.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::LimitState;

/// An idle database saves up this much of its rate.
const BURST_MS: u64 = 100;

/// A script or a transaction uses up the rate for at most this long.
const DEBT_MS_MAX: u64 = 60_000;

const NANOS_PER_MS: u64 = 1_000_000;

/// The states of all databases. Each is allocated at its first use.
#[derive(Debug)]
pub struct DatabaseStates(Box<[OnceLock<Box<DatabaseState>>]>);

#[derive(Debug, Default)]
#[repr(align(64))]
pub struct DatabaseState {
    /// For its quota, for `maxmemory` or for tiered storage.
    pub evicted_keys: AtomicU64,
    /// The commands that its quota has refused.
    pub rejected_commands: AtomicU64,
    /// About the number of commands that have waited for its rate.
    pub delayed_commands: AtomicU64,
    pub limit_state: LimitState,
    /// The monotonic time up to which its rate is used up.
    reserved_until_ns: AtomicU64,
}

/// What the limits of databases remember about a client.
#[derive(Debug, Default)]
pub struct ClientLimits {
    /// The client has a turn in this database, while it has run fewer than `paid_until` commands.
    pub db: u16,
    pub paid_until: u64,
    /// The commands of its last turn.
    pub batch: u32,
    /// The monotonic time of that turn, or of its next attempt to get one.
    pub ready_ms: u64,
    /// The database that was refusing writes when the running command was admitted.
    pub full_db: Option<u16>,
    /// Another database that its last script has used. Its limits apply to the next command.
    pub script_db: Option<u16>,
}

impl DatabaseStates {
    pub fn new(count: u16) -> Self {
        Self((0..count).map(|_| OnceLock::new()).collect())
    }

    pub fn get(&self, db: u16) -> &DatabaseState {
        self.0[usize::from(db)].get_or_init(Box::default)
    }

    /// Returns `true` if a database has evicted keys since the statistics were reset.
    pub fn has_evicted(&self, db: u16) -> bool {
        self.0[usize::from(db)].get().is_some_and(|it| it.evicted_keys.load(Relaxed) > 0)
    }

    /// Forgets what depends on the previous limits.
    pub fn reset_limits(&self) {
        for state in self.0.iter().filter_map(OnceLock::get) {
            state.reserved_until_ns.store(0, Relaxed);
        }
    }

    pub fn reset_stats(&self) {
        for state in self.0.iter().filter_map(OnceLock::get) {
            for counter in [&state.evicted_keys, &state.rejected_commands, &state.delayed_commands]
            {
                counter.store(0, Relaxed);
            }
        }
    }
}

impl DatabaseState {
    /// Returns the monotonic time of the next free turn, in milliseconds.
    pub fn next_turn_ms(&self) -> u64 {
        self.reserved_until_ns.load(Relaxed) / NANOS_PER_MS
    }

    /// Reserves the next turn for `count` commands at `rate` commands per second. This is
    /// the generic cell rate algorithm.
    pub fn reserve(&self, count: u32, rate: u32, now_ms: u64) {
        let earliest = now_ms.saturating_sub(BURST_MS) * NANOS_PER_MS;
        let duration = u64::from(count) * 1000 * NANOS_PER_MS / u64::from(rate);
        let extend = |until: u64| {
            Some((until.max(earliest) + duration).min((now_ms + DEBT_MS_MAX) * NANOS_PER_MS))
        };
        _ = self.reserved_until_ns.fetch_update(Relaxed, Relaxed, extend);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_follow_the_rate_after_a_burst() {
        let state = DatabaseState::default();
        let reserve = |count, now_ms| {
            state.reserve(count, 20, now_ms);
            state.next_turn_ms()
        };
        assert_eq!([1, 1, 1, 10].map(|count| reserve(count, 5000)), [4950, 5000, 5050, 5550]);
        assert_eq!(reserve(1, 60_000), 59_950);
    }
}
