//! Write coalescing: decides whether a connection writes now or first yields to tasks that are
//! about to queue more requests.
//!
//! A write costs several microseconds regardless of its size, mostly in the kernel. A yield costs
//! less than one. However, when replies arrive one at a time, as they do over a network, a yield
//! often adds no requests. Such an empty yield therefore costs credit, and requests that arrive
//! after it earn credit back.

/// Maximum number of yields before a write.
const YIELDS_MAX: u32 = 8;
const CREDIT_MAX: u32 = 64;
/// The credit earned by a request that arrives after an empty yield. The request saves a write,
/// which costs more than the yield.
const CREDIT_PER_REQUEST: u32 = 2;
/// One credit is granted after this many writes, so that a change in the traffic pattern is
/// detected.
const WRITES_PER_CREDIT: u32 = 16;

/// The coalescing state of one connection.
#[derive(Debug)]
pub(super) struct WriteCoalescer {
    yields: u32,
    /// The queue length at the last yield.
    queued: usize,
    /// Whether a yield before the current write added no requests.
    had_empty_yield: bool,
    credit: u32,
    writes: u32,
}

impl Default for WriteCoalescer {
    fn default() -> Self {
        Self { yields: 0, queued: 0, had_empty_yield: false, credit: YIELDS_MAX, writes: 0 }
    }
}

impl WriteCoalescer {
    /// Returns `true` if the connection should yield before it writes the `queued` requests.
    ///
    /// It yields only while requests are in flight, because only then are other tasks likely to
    /// send more. A single request is never delayed. After the first yield, it yields again only if
    /// the last yield added requests or credit is available. It stops when as many requests are
    /// queued as are in flight, so that the server stays busy.
    pub(super) fn should_yield(&mut self, queued: usize, in_flight: usize) -> bool {
        let should_yield = match self.yields {
            0 => in_flight > 0,
            YIELDS_MAX.. => false,
            _ => queued < in_flight && (self.has_new_requests(queued) || self.spend_credit()),
        };
        if should_yield {
            self.yields += 1;
            self.queued = queued;
        }
        should_yield
    }

    fn has_new_requests(&mut self, queued: usize) -> bool {
        let added = queued.saturating_sub(self.queued) as u32;
        if self.had_empty_yield {
            self.credit = self
                .credit
                .saturating_add(added.saturating_mul(CREDIT_PER_REQUEST))
                .min(CREDIT_MAX);
        }
        added > 0
    }

    fn spend_credit(&mut self) -> bool {
        let Some(left) = self.credit.checked_sub(1) else { return false };
        (self.credit, self.had_empty_yield) = (left, true);
        true
    }

    /// Resets the per-write state. Called when the queue is written or found empty.
    pub(super) fn finish_write(&mut self) {
        (self.yields, self.had_empty_yield) = (0, false);
        self.writes += 1;
        if self.writes >= WRITES_PER_CREDIT {
            self.writes = 0;
            self.credit = self.credit.max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of yields before one write. `queued` gives the queue length at each poll.
    fn count_yields(
        coalescer: &mut WriteCoalescer,
        in_flight: usize,
        queued: impl Fn(usize) -> usize,
    ) -> usize {
        let yields =
            (0..).take_while(|poll| coalescer.should_yield(queued(*poll), in_flight)).count();
        coalescer.finish_write();
        yields
    }

    #[test]
    fn single_request_is_written_immediately() {
        let mut coalescer = WriteCoalescer::default();
        assert_eq!(count_yields(&mut coalescer, 0, |_| 1), 0);
    }

    #[test]
    fn yields_while_the_queue_grows_and_is_shorter_than_in_flight() {
        let mut coalescer = WriteCoalescer::default();
        assert_eq!(count_yields(&mut coalescer, 100, |poll| poll + 1), YIELDS_MAX as usize);
        assert_eq!(
            count_yields(&mut coalescer, 5, |poll| 2 * poll + 1),
            2,
            "five queued, five in flight"
        );
    }

    #[test]
    fn empty_yields_stop_and_are_retried_periodically() {
        let mut coalescer = WriteCoalescer::default();
        let first: usize = (0..8).map(|_| count_yields(&mut coalescer, 9, |_| 1)).sum();
        assert_eq!(first, 8 + YIELDS_MAX as usize);
        let later: usize = (0..1600).map(|_| count_yields(&mut coalescer, 9, |_| 1)).sum();
        assert_eq!(later, 1600 + 100);
    }

    #[test]
    fn empty_yields_continue_if_requests_follow_them() {
        let mut coalescer = WriteCoalescer::default();
        // No requests arrive at first, then five at once.
        let late = |poll: usize| if poll < 3 { 1 } else { 6 };
        for _ in 0..100 {
            assert!(count_yields(&mut coalescer, 20, late) >= 4);
        }
        assert!(coalescer.credit > 0);
    }

    #[test]
    fn yielding_resumes_when_it_becomes_useful_again() {
        let mut coalescer = WriteCoalescer::default();
        let spent: usize = (0..100).map(|_| count_yields(&mut coalescer, 9, |_| 1)).sum();
        assert!(spent < 120, "{spent}");
        let late = |poll: usize| if poll < 2 { 1 } else { 6 };
        let all: usize = (0..100).map(|_| count_yields(&mut coalescer, 20, late)).sum();
        assert!(all > 250, "{all}");
    }
}
