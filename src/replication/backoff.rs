//! Exponential backoff after failed full syncs, on a replica and on a primary.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

const DELAY_MAX: Duration = Duration::from_secs(60);

/// A primary forgets the failures of a replica this long after the last one.
const FORGET_AFTER_MS: u64 = 10 * 60 * 1000;

/// The number of replica addresses whose failures a primary remembers.
const ADDRESSES_MAX: usize = 1024;

/// Returns the delay after `failures` consecutive failures: 0, 1, 2, 4, ... seconds, at most a
/// minute.
pub(super) fn delay_after(failures: u32) -> Duration {
    let Some(doublings) = failures.checked_sub(1) else { return Duration::ZERO };
    Duration::from_secs(2u64.saturating_pow(doublings)).min(DELAY_MAX)
}

/// The IP address and the announced port of a replica.
pub(super) type Address = (String, u16);

/// Consecutive failed full syncs by replica. Redis and Valkey replicas retry at a fixed rate, so
/// the primary has to delay their snapshots.
#[derive(Debug, Default)]
pub(super) struct SyncFailures(Mutex<HashMap<Address, Failures>>);

#[derive(Debug, Default)]
struct Failures {
    count: u32,
    last_ms: u64,
}

impl SyncFailures {
    /// Returns how long the next snapshot for this replica has to wait. The first retry does not
    /// wait.
    pub(super) fn remaining_delay(&self, address: &Address, now_ms: u64) -> Duration {
        self.0.lock().get(address).map_or(Duration::ZERO, |failures| {
            let elapsed = Duration::from_millis(now_ms.saturating_sub(failures.last_ms));
            delay_after(failures.count - 1).saturating_sub(elapsed)
        })
    }

    pub(super) fn record(&self, address: Address, now_ms: u64) {
        let mut all = self.0.lock();
        all.retain(|_, failures| now_ms.saturating_sub(failures.last_ms) < FORGET_AFTER_MS);
        if all.len() < ADDRESSES_MAX || all.contains_key(&address) {
            let failures = all.entry(address).or_default();
            *failures = Failures { count: failures.count.saturating_add(1), last_ms: now_ms };
        }
    }

    pub(super) fn reset(&self, address: &Address) {
        self.0.lock().remove(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_a_minute() {
        let delays = [0, 1, 2, 3, 6, 7, 64, u32::MAX].map(|count| delay_after(count).as_secs());
        assert_eq!(delays, [0, 1, 2, 4, 32, 60, 60, 60]);
    }

    #[test]
    fn failures_are_tracked_per_replica() {
        let failures = SyncFailures::default();
        let (bad, good) = (("a".to_owned(), 1), ("a".to_owned(), 2));
        let delays = [(); 4].map(|()| {
            failures.record(bad.clone(), 1000);
            failures.remaining_delay(&bad, 1000).as_secs()
        });
        assert_eq!(delays, [0, 1, 2, 4]);
        assert_eq!(failures.remaining_delay(&bad, 4000).as_secs(), 1);
        assert!(failures.remaining_delay(&good, 1000).is_zero());
        failures.reset(&bad);
        assert!(failures.remaining_delay(&bad, 1000).is_zero());
    }

    #[test]
    fn the_table_is_bounded() {
        let failures = SyncFailures::default();
        (0..2000).for_each(|port| failures.record((String::new(), port), 0));
        assert_eq!(failures.0.lock().len(), ADDRESSES_MAX);
        failures.record((String::new(), 0), FORGET_AFTER_MS);
        assert_eq!(failures.0.lock().len(), 1);
    }
}
