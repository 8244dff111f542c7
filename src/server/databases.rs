//! The state that the workers share to enforce `database-limits`, and its statistics.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::LimitState;

/// An idle database saves up this much of its rate. A request that costs more is *large*.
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
    pub schedule: Mutex<RateSchedule>,
}

/// The turns of a database's rate. This is the generic cell rate algorithm with two clocks, whose
/// difference is the *debt* that large requests have left. All times are monotonic.
#[derive(Debug, Default)]
pub struct RateSchedule {
    /// The time up to which the rate is used up.
    reserved_until_ns: u64,
    /// The next turn in [`Lane::Small`].
    small_until_ns: u64,
    /// The script that has turned out to be large, or `None` if several have.
    large_script: Option<ScriptId>,
    /// That applies until this time.
    large_script_until_ms: u64,
}

/// A hash of the source, the SHA1 digest or the function name with which a script is called.
type ScriptId = u64;

/// The queue in which a request waits for its turn.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Lane {
    /// Gets half of the rate while there is a debt.
    Small,
    /// Waits until the debt is paid.
    #[default]
    Large,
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
    /// The lane of that turn, and the commands that its request has been charged for.
    pub lane: Lane,
    pub charged: u32,
    /// The first script of that request, unless the request was known to be large.
    pub script: Option<ScriptId>,
    /// After a large request, it uses [`Lane::Large`] until this monotonic time.
    pub debtor_until_ms: u64,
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
            *state.schedule.lock() = RateSchedule::default();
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

impl Lane {
    /// Returns the lane for a request of `count` commands, at `rate` commands per second.
    pub fn for_size(count: u32, rate: u32) -> Self {
        let is_small = u64::from(count) <= (u64::from(rate) * BURST_MS / 1000).max(1);
        if is_small { Self::Small } else { Self::Large }
    }
}

impl RateSchedule {
    /// Returns the time of the next free turn, in milliseconds.
    pub fn next_turn_ms(&self, lane: Lane) -> u64 {
        match lane {
            Lane::Small => self.small_until_ns / NANOS_PER_MS,
            Lane::Large => self.reserved_until_ns / NANOS_PER_MS,
        }
    }

    /// Returns the latest time at which the present debt is paid, if small requests take their half
    /// of the rate.
    pub fn debt_end_ms(&self, now_ms: u64) -> u64 {
        now_ms + 2 * self.next_turn_ms(Lane::Large).saturating_sub(now_ms)
    }

    /// Reserves the next turn for `count` commands at `rate` commands per second.
    pub fn reserve(&mut self, lane: Lane, count: u32, rate: u32, now_ms: u64) {
        let earliest = now_ms.saturating_sub(BURST_MS) * NANOS_PER_MS;
        let duration = u64::from(count) * 1000 * NANOS_PER_MS / u64::from(rate);
        let latest = (now_ms + DEBT_MS_MAX) * NANOS_PER_MS;
        self.reserved_until_ns = (self.reserved_until_ns.max(earliest) + duration).min(latest);
        if lane == Lane::Small {
            // The second half of the turn pays off debt, if there is any.
            let until = self.small_until_ns.max(earliest) + 2 * duration;
            self.small_until_ns = until.min(self.reserved_until_ns);
        }
    }

    /// Returns `true` if a script must wait like a large request, from whichever connection.
    pub fn is_large_script(&self, script: ScriptId, now_ms: u64) -> bool {
        now_ms < self.large_script_until_ms && self.large_script.is_none_or(|it| it == script)
    }

    /// Records that a script has caused the present debt. A second one delays all scripts, because
    /// a client could otherwise exceed the rate with ever new ones.
    pub fn record_large_script(&mut self, script: ScriptId, now_ms: u64) {
        let is_only = now_ms >= self.large_script_until_ms || self.large_script == Some(script);
        self.large_script = is_only.then_some(script);
        self.large_script_until_ms = self.debt_end_ms(now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_follow_the_rate_after_a_burst() {
        let mut schedule = RateSchedule::default();
        let mut reserve = |count, now_ms| {
            schedule.reserve(Lane::Small, count, 20, now_ms);
            schedule.next_turn_ms(Lane::Small)
        };
        assert_eq!([1, 1, 1, 10].map(|count| reserve(count, 5000)), [4950, 5000, 5050, 5550]);
        assert_eq!(reserve(1, 60_000), 59_950);
    }

    #[test]
    fn small_requests_get_half_of_the_rate_until_the_debt_is_paid() {
        let mut schedule = RateSchedule::default();
        schedule.reserve(Lane::Large, 1000, 100, 100);
        let count_turns = |to_ms| {
            let mut count = 0;
            while schedule.next_turn_ms(Lane::Small) < to_ms {
                let now_ms = schedule.next_turn_ms(Lane::Small).max(100);
                schedule.reserve(Lane::Small, 1, 100, now_ms);
                count += 1;
            }
            count
        };
        assert_eq!([10_000, 20_000, 30_000].map(count_turns), [500, 500, 1000]);
    }

    #[test]
    fn second_large_script_delays_all_scripts() {
        let mut schedule = RateSchedule::default();
        let mut run = |script, now_ms| {
            schedule.reserve(Lane::Large, 1000, 100, now_ms);
            schedule.record_large_script(script, now_ms);
            [1, 2, 3].map(|it| schedule.is_large_script(it, now_ms))
        };
        assert_eq!([run(1, 100), run(1, 200)], [[true, false, false]; 2]);
        assert_eq!(run(2, 300), [true; 3]);
        assert_eq!(run(2, 40_000), [true; 3], "small requests may have delayed the payment");
        assert_eq!(run(2, 70_000), [false, true, false]);
    }
}
