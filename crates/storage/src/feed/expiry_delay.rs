//! Decides whether active expiry may add a record for a stream on this node.

use tsubame_base::sys::monotonic_ms;
use tsubame_types::stream::StreamId;

/// Expiry waits this long for a consumer group that acknowledges nothing.
const WAIT_MS_MAX: u64 = 60_000;

/// A number of entries or records, and their size.
#[derive(Debug, Default, Clone, Copy)]
pub struct Amount {
    pub len: u64,
    pub bytes: u64,
}

/// What expiry may add to a stream without trimming an entry that a group needs.
#[derive(Debug, Default, Clone, Copy)]
pub struct Room {
    pub free: Amount,
    /// The most for one step, whose records other workers do not see before its commit.
    pub step: Amount,
}

/// When an expired key can be deleted. A later variant overrides an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExpiryTurn {
    Now,
    AfterCommit,
    Delayed,
}

/// The state of one feed.
#[derive(Debug)]
pub struct ExpiryDelay {
    /// `None` while nothing is delayed.
    room: Option<Room>,
    is_full: bool,
    /// A key has had no room since the last measurement, and before it.
    has_delayed: [bool; 2],
    /// Needed entries have been trimmed since the stream last had room.
    has_loss: bool,
    /// The oldest ID that a group needs. A change of it by consumers is progress.
    pub oldest_needed: Option<StreamId>,
    /// The monotonic time at which the stream was first full after the last progress.
    full_since_ms: Option<u64>,
    /// The monotonic time after which a sweep finds everything that has been delayed so far.
    pub(super) retry_ms: Option<u64>,
}

impl Amount {
    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            len: self.len.saturating_sub(other.len),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    fn is_used_up(self) -> bool {
        self.len == 0 || self.bytes == 0
    }
}

impl Default for ExpiryDelay {
    /// Has no room, because the stream has not been measured.
    fn default() -> Self {
        let room = Some(Room::default());
        Self {
            room,
            is_full: false,
            has_delayed: [false; 2],
            has_loss: false,
            oldest_needed: None,
            full_since_ms: None,
            retry_ms: None,
        }
    }
}

impl ExpiryDelay {
    /// Takes a measurement of the stream, at a monotonic time.
    pub fn update(&mut self, room: Room, oldest_needed: StreamId, now_ms: u64) {
        self.is_full = room.free.is_used_up();
        self.has_delayed = [false, self.has_delayed[0]];
        self.has_loss &= self.is_full;
        // A group that is slower than the writers never makes room, whatever its progress.
        if self.oldest_needed.replace(oldest_needed) != Some(oldest_needed) && !self.has_loss {
            self.full_since_ms = None;
        }
        self.full_since_ms = self.full_since_ms.or(self.is_full.then_some(now_ms));
        let has_timed_out = self.full_since_ms.is_some_and(|since| now_ms >= since + WAIT_MS_MAX);
        self.room = (!has_timed_out).then_some(room);
    }

    /// Forgets the measurements. Expiry waits for the next one.
    pub fn reset(&mut self) {
        *self = Self { retry_ms: self.retry_ms, ..Self::default() };
    }

    /// Forgets the measurements of a stream that is elsewhere, or has no group.
    pub fn disable(&mut self) {
        self.reset();
        self.lift();
    }

    /// Lets keys expire until the next measurement.
    pub fn lift(&mut self) {
        self.room = None;
    }

    /// Notes that entries were trimmed although a group needed them.
    pub fn record_loss(&mut self) {
        self.has_loss = true;
    }

    /// Counts appended entries.
    pub fn spend(&mut self, amount: Amount) {
        self.room.iter_mut().for_each(|room| room.free = room.free.saturating_sub(amount));
    }

    /// Returns `true` if the last measurement has found no room, or if more keys expire between two
    /// measurements than the stream holds.
    pub fn is_full(&self) -> bool {
        self.is_full || self.has_delayed[1]
    }

    /// Returns `true` if no key can expire before the next measurement.
    pub fn needs_measurement(&self) -> bool {
        self.room.is_some_and(|room| room.free.is_used_up())
    }

    /// Decides about one key, after the `queued` records of the outbox and the caller's
    /// `uncommitted` ones. A delayed key is tried again in `retry_after_ms`.
    pub(super) fn turn(
        &mut self,
        queued: Amount,
        uncommitted: Amount,
        retry_after_ms: u64,
    ) -> ExpiryTurn {
        let Some(Room { free, step }) = self.room else { return ExpiryTurn::Now };
        let free = free.saturating_sub(queued);
        if free.is_used_up() {
            self.retry_ms = self.retry_ms.max(Some(monotonic_ms() + retry_after_ms));
            self.has_delayed[0] = self.oldest_needed.is_some();
            ExpiryTurn::Delayed
        } else if uncommitted.len > 0
            && [free, step].iter().any(|it| it.saturating_sub(uncommitted).is_used_up())
        {
            ExpiryTurn::AfterCommit
        } else {
            ExpiryTurn::Now
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_ends_after_a_minute_without_progress() {
        let mut delay = ExpiryDelay::default();
        let mut is_delayed = |free: u64, oldest: u64, now_s: u64| {
            let free = Amount { len: free, bytes: 1000 };
            delay.update(Room { free, step: free }, StreamId::new(oldest, 0), now_s * 1000);
            let queued = Amount { len: free.len, bytes: 0 };
            delay.turn(queued, Amount::default(), 0) == ExpiryTurn::Delayed
        };
        assert!(is_delayed(5, 1, 0) && is_delayed(0, 1, 100), "the minute starts when it is full");
        assert!(is_delayed(0, 2, 150) && is_delayed(0, 2, 209), "progress starts it again");
        assert!(!is_delayed(0, 2, 210));
        assert!(!is_delayed(5, 2, 211) && !is_delayed(0, 2, 212), "free memory is no progress");
        assert!(is_delayed(0, 3, 213));
    }

    #[test]
    fn stream_that_is_too_small_for_one_tick_is_reported_as_full() {
        let mut delay = ExpiryDelay::default();
        let free = Amount { len: 5, bytes: 1000 };
        let mut is_full_after = |expired: u64| {
            delay.turn(Amount { len: expired, bytes: 0 }, Amount::default(), 0);
            delay.update(Room { free, step: free }, StreamId::new(1, 0), 0);
            delay.is_full()
        };
        assert!(!is_full_after(9), "the stream had not been measured");
        assert_eq!([4, 9, 4].map(is_full_after), [false, true, false]);
    }

    #[test]
    fn progress_does_not_count_from_a_loss_until_there_is_room() {
        let mut delay = ExpiryDelay::default();
        delay.record_loss();
        let mut is_limited = |free: u64, now_s: u64| {
            let free = Amount { len: free, bytes: 1000 };
            delay.update(Room { free, step: free }, StreamId::new(now_s, 0), now_s * 1000);
            delay.room.is_some()
        };
        assert!(is_limited(0, 1) && is_limited(0, 60) && !is_limited(0, 61));
        assert!(is_limited(5, 62) && is_limited(0, 63) && is_limited(0, 200));
    }
}
