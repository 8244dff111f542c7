//! A per-node retry budget. Retries are limited to a fraction of the successful requests, so that
//! they cannot multiply the load on a struggling node.

use parking_lot::Mutex;
use tokio::time::Instant;

/// Each success earns a tenth of a retry. Amounts are in thousandths of a retry.
const PER_SUCCESS_MILLI: i64 = 100;
/// The budget also earns ten retries per second.
const PER_SECOND_MILLI: f64 = 10_000.0;
const MAX_MILLI: i64 = 100_000;

#[derive(Debug)]
pub(crate) struct RetryBudget {
    balance: Mutex<Balance>,
}

#[derive(Debug)]
struct Balance {
    available_milli: i64,
    updated_at: Instant,
    successes: u64,
}

impl Default for RetryBudget {
    fn default() -> Self {
        let balance = Balance { available_milli: 10_000, updated_at: Instant::now(), successes: 0 };
        Self { balance: Mutex::new(balance) }
    }
}

impl RetryBudget {
    /// Takes one retry from the budget, or returns `false` if it is exhausted. `successes` is the
    /// total number of replies received so far.
    pub(crate) fn try_acquire(&self, successes: u64) -> bool {
        let mut balance = self.balance.lock();
        let now = Instant::now();
        let seconds = (now - balance.updated_at).as_secs_f64();
        let replies = successes.saturating_sub(balance.successes);
        let earned = (seconds * PER_SECOND_MILLI) as i64 + replies as i64 * PER_SUCCESS_MILLI;
        balance.updated_at = now;
        balance.successes = balance.successes.max(successes);
        balance.available_milli = (balance.available_milli + earned).min(MAX_MILLI);
        let is_granted = balance.available_milli >= 1000;
        if is_granted {
            balance.available_milli -= 1000;
        }
        is_granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn budget_refills_with_successes_and_time() {
        let budget = RetryBudget::default();
        let take = |successes| (0..1000).filter(|_| budget.try_acquire(successes)).count();
        assert_eq!(take(0), 10, "initial budget");
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        assert_eq!(take(0), 10, "after one second");
        assert_eq!(take(500), 50, "after 500 successes");
    }
}
