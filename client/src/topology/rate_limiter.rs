//! A token bucket that limits the rate of topology requests.
//!
//! The limit depends only on time and on the number of requests, never on their outcome. A failed
//! request costs the same token as a successful one. This prevents refresh storms, regardless of
//! the servers' replies and the number of hints. The caller supplies the time, so tests can use a
//! virtual clock.

use std::time::Duration;

/// The capacity of the bucket, which is the maximum burst.
pub(crate) const TOKENS_MAX: u32 = 3;
/// The time to earn one token. This allows 12 requests per minute, or 15 in any 60 seconds when
/// starting with a full bucket.
pub(crate) const REFILL_INTERVAL: Duration = Duration::from_secs(5);
/// After this long without a request, the next one uses only the minimum jitter.
const QUIET_PERIOD: Duration = Duration::from_secs(60);
const JITTER_MIN: Duration = Duration::from_millis(50);
const JITTER_MAX: Duration = Duration::from_secs(10);

/// Whether a topology request should be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// No request is scheduled.
    Idle,
    /// A request is scheduled and must wait until this time.
    At(Duration),
    /// A request is due. The caller should take a token and send it.
    Now,
}

/// The token bucket. All times are durations since an origin that the caller chooses.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// The balance, measured in time to avoid rounding errors. One token is worth
    /// [`REFILL_INTERVAL`].
    credit: Duration,
    refilled_at: Duration,
    /// The earliest start of the scheduled request, if there is one.
    due: Option<Duration>,
    last_request: Option<Duration>,
}

impl RateLimiter {
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            credit: REFILL_INTERVAL * TOKENS_MAX,
            refilled_at: now,
            due: None,
            last_request: None,
        }
    }

    /// Schedules a request after a random delay, unless one is already scheduled. `random` is
    /// uniform in `0..1`, and `nodes` is the size of the cluster.
    pub(crate) fn schedule(&mut self, now: Duration, nodes: usize, random: f64) {
        if self.due.is_some() {
            return;
        }
        let is_quiet = self.last_request.is_none_or(|at| now.saturating_sub(at) >= QUIET_PERIOD);
        let window = if is_quiet { JITTER_MIN } else { jitter_window(nodes) };
        self.due = Some(now + window.mul_f64(random.clamp(0.0, 1.0)));
    }

    pub(crate) fn readiness(&mut self, now: Duration) -> Readiness {
        let Some(due) = self.due else { return Readiness::Idle };
        let at = due.max(self.next_token_at(now));
        if at <= now { Readiness::Now } else { Readiness::At(at) }
    }

    /// Returns the time at which a token is available, which may be `now`.
    pub(crate) fn next_token_at(&mut self, now: Duration) -> Duration {
        self.refill(now);
        now + REFILL_INTERVAL.saturating_sub(self.credit)
    }

    /// Returns the time at which a token is available in addition to the one reserved for a
    /// topology request.
    pub(crate) fn next_spare_at(&mut self, now: Duration) -> Duration {
        self.refill(now);
        now + (2 * REFILL_INTERVAL).saturating_sub(self.credit)
    }

    /// Takes a spare token for a lag check, without affecting the schedule of topology requests.
    /// Returns `false` if there is none.
    pub(crate) fn try_acquire_spare(&mut self, now: Duration) -> bool {
        let is_available = self.next_spare_at(now) <= now;
        if is_available {
            self.credit -= REFILL_INTERVAL;
        }
        is_available
    }

    /// Takes a token for a topology request and clears the schedule. Returns `false` if there is no
    /// token.
    pub(crate) fn try_acquire(&mut self, now: Duration) -> bool {
        self.refill(now);
        let Some(rest) = self.credit.checked_sub(REFILL_INTERVAL) else { return false };
        self.credit = rest;
        self.due = None;
        self.last_request = Some(now);
        true
    }

    fn refill(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.refilled_at);
        self.credit = (self.credit + elapsed).min(REFILL_INTERVAL * TOKENS_MAX);
        self.refilled_at = self.refilled_at.max(now);
    }
}

/// Returns the maximum jitter. It grows with the size of the cluster, because large clusters have
/// many clients that detect the same failure at the same time.
fn jitter_window(nodes: usize) -> Duration {
    JITTER_MIN.mul_f64((nodes as f64 / 10.0).max(1.0)).min(JITTER_MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum TestEvent {
        Advance(u64),
        Hint(f64),
        /// A confirmation request, which needs no hint.
        Confirm,
    }

    fn events() -> impl Strategy<Value = Vec<TestEvent>> {
        let event = prop_oneof![
            (0u64..20_000).prop_map(TestEvent::Advance),
            (0u64..300).prop_map(TestEvent::Advance),
            (0.0..=1.0).prop_map(TestEvent::Hint),
            Just(TestEvent::Confirm),
        ];
        prop::collection::vec(event, 0..600)
    }

    proptest! {
        /// Invariants I2 and I5: at most 15 requests in any 60 seconds, for any sequence of hints.
        /// Outcomes are not an input of the limiter, so they cannot affect this.
        #[test]
        fn at_most_15_requests_in_any_minute(sequence in events(), nodes in 1usize..2000) {
            let mut now = Duration::ZERO;
            let mut limiter = RateLimiter::new(now);
            let mut sent: Vec<Duration> = Vec::new();
            for event in sequence {
                match event {
                    TestEvent::Advance(ms) => now += Duration::from_millis(ms),
                    TestEvent::Hint(random) => limiter.schedule(now, nodes, random),
                    TestEvent::Confirm => if limiter.try_acquire(now) { sent.push(now) },
                }
                if limiter.readiness(now) == Readiness::Now {
                    prop_assert!(limiter.try_acquire(now));
                    sent.push(now);
                }
            }
            for (index, start) in sent.iter().enumerate() {
                let end = *start + Duration::from_secs(60);
                let within = sent[index..].iter().take_while(|at| **at < end).count();
                prop_assert!(within <= 15, "{within} requests in the minute from {start:?}");
            }
        }

        /// A hint is never lost: the limiter is ready at the time that it announced.
        #[test]
        fn is_ready_at_the_announced_time(random in 0.0..=1.0, nodes in 1usize..2000, spent in 0u32..=3) {
            let now = Duration::from_secs(100);
            let mut limiter = RateLimiter::new(Duration::ZERO);
            for _ in 0..spent { limiter.try_acquire(now); }
            limiter.schedule(now, nodes, random);
            match limiter.readiness(now) {
                Readiness::At(at) => {
                    prop_assert!(at <= now + JITTER_MAX + REFILL_INTERVAL);
                    prop_assert_eq!(limiter.readiness(at), Readiness::Now);
                }
                readiness => prop_assert_eq!(readiness, Readiness::Now),
            }
        }
    }

    #[test]
    fn first_hint_after_a_quiet_period_uses_minimum_jitter() {
        let mut limiter = RateLimiter::new(Duration::ZERO);
        limiter.schedule(Duration::from_secs(5), 1000, 1.0);
        let due = Duration::from_secs(5) + JITTER_MIN;
        assert_eq!(limiter.readiness(Duration::from_secs(5)), Readiness::At(due));
        assert!(limiter.try_acquire(due));
        limiter.schedule(due, 1000, 1.0);
        assert_eq!(limiter.readiness(due), Readiness::At(due + Duration::from_secs(5)));
    }
}
