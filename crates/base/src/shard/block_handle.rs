//! Decides the race to unblock a client: between a worker that serves it and the client's own
//! worker.

use super::sync::{AtomicU32, Ordering};

const WAITING: u32 = 0;
/// A worker is running the client's command, which may block again.
const CLAIMED: u32 = 1;
/// Like `CLAIMED`, but the client's own worker wants the wait to end if the command blocks again.
const CANCEL_REQUESTED: u32 = 2;
const ENDED: u32 = 3;

/// The result of [`BlockHandle::cancel`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CancelOutcome {
    /// The wait has ended, and the caller must reply to the client.
    Cancelled,
    /// A worker is trying to serve the client, and will report the outcome to the client's worker.
    Deferred,
    /// The wait had already ended.
    AlreadyEnded,
}

/// The state of one wait of a blocked client. It guarantees exactly one reply, either from the
/// worker that serves the client or from the client's own worker, which handles timeouts,
/// disconnects and `CLIENT UNBLOCK`.
///
/// Only one worker at a time may call [`BlockHandle::try_claim`]. The latches of the awaited keys
/// ensure that.
#[derive(Debug)]
pub struct BlockHandle {
    state: AtomicU32,
    /// A sequence number, higher than those of all earlier waits.
    pub number: u64,
}

impl BlockHandle {
    pub fn new(number: u64) -> Self {
        Self { state: AtomicU32::new(WAITING), number }
    }

    /// Starts an attempt to serve the client. Returns `false` if the client is no longer waiting.
    pub fn try_claim(&self) -> bool {
        self.transition(WAITING, CLAIMED)
    }

    /// Ends an attempt that did not serve the client. Returns `false` if the wait was cancelled in
    /// the meantime; it has then ended, and the caller must notify the client's worker.
    pub fn unclaim(&self) -> bool {
        let is_waiting = self.transition(CLAIMED, WAITING);
        if !is_waiting {
            self.complete();
        }
        is_waiting
    }

    /// Ends an attempt that served the client.
    pub fn complete(&self) {
        self.state.swap(ENDED, Ordering::AcqRel);
    }

    /// Cancels the wait. Called by the client's own worker.
    pub fn cancel(&self) -> CancelOutcome {
        let next = |state| match state {
            WAITING => Some(ENDED),
            CLAIMED => Some(CANCEL_REQUESTED),
            _ => None,
        };
        match self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, next) {
            Ok(WAITING) => CancelOutcome::Cancelled,
            Ok(_) | Err(CANCEL_REQUESTED) => CancelOutcome::Deferred,
            Err(_) => CancelOutcome::AlreadyEnded,
        }
    }

    pub fn has_ended(&self) -> bool {
        self.state.load(Ordering::Acquire) == ENDED
    }

    fn transition(&self, from: u32, to: u32) -> bool {
        self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn first_to_end_the_wait_wins() {
        let handle = BlockHandle::new(1);
        assert!(handle.try_claim());
        handle.complete();
        assert_eq!(handle.cancel(), CancelOutcome::AlreadyEnded);
        assert!(!handle.try_claim());

        let handle = BlockHandle::new(2);
        assert_eq!(handle.cancel(), CancelOutcome::Cancelled);
        assert!(handle.has_ended() && !handle.try_claim());
        assert_eq!(handle.cancel(), CancelOutcome::AlreadyEnded);
    }

    #[test]
    fn failed_attempt_keeps_the_client_waiting() {
        let handle = BlockHandle::new(1);
        for _ in 0..2 {
            assert!(handle.try_claim());
            assert!(!handle.has_ended());
            assert!(handle.unclaim());
        }
        assert_eq!(handle.cancel(), CancelOutcome::Cancelled);
    }

    /// Regression test: a timeout during an attempt was lost, and the client blocked forever.
    #[test]
    fn cancellation_during_an_attempt_is_not_lost() {
        let handle = BlockHandle::new(1);
        assert!(handle.try_claim());
        assert_eq!([handle.cancel(), handle.cancel()], [CancelOutcome::Deferred; 2]);
        assert!(!handle.unclaim(), "the client's worker must be notified");
        assert!(handle.has_ended() && !handle.try_claim(), "no other worker can serve the client");

        let handle = BlockHandle::new(2);
        assert!(handle.try_claim());
        assert_eq!(handle.cancel(), CancelOutcome::Deferred);
        handle.complete();
        assert_eq!(handle.cancel(), CancelOutcome::AlreadyEnded);
    }
}

#[cfg(all(test, loom))]
mod model {
    use std::sync::Arc;

    use super::*;

    /// Checks all interleavings of two writers and the client's worker. `serving` says which
    /// writers succeed, and `ends` whether the wait is cancelled. The client gets exactly one
    /// reply, or keeps waiting if it was neither served nor cancelled.
    fn check(serving: [bool; 2], ends: bool) {
        loom::model(move || {
            let handle = Arc::new(BlockHandle::new(1));
            let writers = {
                let handle = handle.clone();
                // The latches serialize the writers.
                loom::thread::spawn(move || {
                    let answer = |&serves: &bool| match handle.try_claim() {
                        false => false,
                        true if serves => {
                            handle.complete();
                            true
                        }
                        // The client's worker is notified and replies.
                        true => !handle.unclaim(),
                    };
                    serving.iter().filter(|serves| answer(serves)).count()
                })
            };
            let end = if ends { handle.cancel() } else { CancelOutcome::AlreadyEnded };
            let answers =
                writers.join().expect("no panic") + usize::from(end == CancelOutcome::Cancelled);
            assert_eq!(answers, usize::from(ends || serving.contains(&true)));
            assert_eq!(handle.has_ended(), answers == 1);
        });
    }

    #[test]
    fn every_wait_gets_exactly_one_reply() {
        for serving in [[false, false], [false, true], [true, false], [true, true]] {
            check(serving, true);
            check(serving, false);
        }
    }
}
