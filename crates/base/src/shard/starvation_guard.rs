//! Prevents starvation of operations that need the global barrier or all entries.
//!
//! An attempt to acquire the barrier times out if another batch runs for long, and is retried when
//! that batch ends. If some worker is always running a script, no attempt would ever succeed. Once
//! attempts have failed for a while, new scripts are therefore held back until one succeeds or the
//! retries stop. The lock table uses the same mechanism to hold back new detachments.

use super::sync::{AtomicU64, Ordering};

/// How long a waiter must have been failing before it gets priority.
const PRIORITY_DELAY_MS: u64 = 20;

/// The priority lapses if there is no further attempt for this long.
const PRIORITY_TTL_MS: u64 = 500;

/// Gives priority to waiters whose attempts keep failing. All times are Unix times.
#[derive(Debug, Default)]
pub struct StarvationGuard {
    /// The time of the first failure in the current series.
    first_failure_ms: AtomicU64,
    /// The time of the latest failure, or 0 after a success.
    last_failure_ms: AtomicU64,
}

impl StarvationGuard {
    /// Records a failed attempt.
    pub fn record_failure(&self, now_ms: u64) {
        let last_failure_ms = self.last_failure_ms.swap(now_ms, Ordering::Relaxed);
        if last_failure_ms == 0 || now_ms.saturating_sub(last_failure_ms) > 20 * PRIORITY_TTL_MS {
            self.first_failure_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    /// Records a successful attempt. Returns `true` if work may have been held back, in which case
    /// the caller must wake the workers.
    pub fn record_success(&self) -> bool {
        self.last_failure_ms.load(Ordering::Relaxed) != 0
            && self.last_failure_ms.swap(0, Ordering::Relaxed) != 0
    }

    /// Returns `true` if new long-running work must wait.
    #[inline]
    pub fn has_starving_waiter(&self, now_ms: u64) -> bool {
        let last_failure_ms = self.last_failure_ms.load(Ordering::Relaxed);
        last_failure_ms != 0
            && now_ms.saturating_sub(last_failure_ms) < PRIORITY_TTL_MS
            && now_ms.saturating_sub(self.first_failure_ms.load(Ordering::Relaxed))
                >= PRIORITY_DELAY_MS
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn waiter_gets_priority_after_the_delay_until_it_stops_retrying() {
        let guard = StarvationGuard::default();
        assert!(!guard.has_starving_waiter(1000) && !guard.record_success());
        guard.record_failure(1000);
        assert!(!guard.has_starving_waiter(1010));
        guard.record_failure(1015);
        assert!(guard.has_starving_waiter(1020) && !guard.has_starving_waiter(1600));
        // The waiter was delayed by a script that ran for a second. It keeps its priority.
        guard.record_failure(2000);
        assert!(guard.has_starving_waiter(2000));
        assert!(
            guard.record_success() && !guard.has_starving_waiter(2001) && !guard.record_success()
        );
    }
}
