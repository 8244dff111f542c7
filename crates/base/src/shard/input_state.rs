//! Shows other threads whether a worker has input that it has not examined.
//!
//! Input is first visible in the worker's poll, then in its buffer of events, and then through a
//! flag. A connection that moves to the worker is visible through a counter, and then through that
//! flag. Each stage is set before the previous one is cleared, and readers check them in that order.
//!
//! This module knows nothing of sockets. Its caller checks the poll and the buffer of events.

use super::sync::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};

/// The input state of one worker. Unless stated otherwise, only that worker may change it.
#[derive(Debug, Default)]
pub struct InputState {
    /// Number of connections that other workers are passing to this one.
    incoming: AtomicUsize,
    /// Connections have input that is not parsed, or that includes a subscription.
    has_input: AtomicBool,
    /// Number of *scans*: waits of the worker that have returned events.
    scans: AtomicU64,
}

/// Counts the connections that have moved between workers. A reader checks one worker at a time, so
/// it can miss a connection that moves meanwhile. It must check again if this count has changed.
#[derive(Debug, Default)]
pub struct Handovers(AtomicU64);

impl InputState {
    #[inline]
    pub fn set_has_input(&self, has_input: bool) {
        self.has_input.store(has_input, Ordering::Release);
    }

    /// Counts a scan. The worker calls this before it clears the events.
    #[inline]
    pub fn record_scan(&self) {
        self.set_has_input(true);
        self.scans.store(self.scans() + 1, Ordering::Release);
    }

    #[inline]
    pub fn scans(&self) -> u64 {
        self.scans.load(Ordering::Acquire)
    }

    /// Takes a connection from [`Handovers::record`].
    pub fn finish_handover(&self) {
        self.set_has_input(true);
        self.incoming.fetch_sub(1, Ordering::SeqCst);
    }

    #[inline]
    pub fn has_incoming(&self) -> bool {
        self.incoming.load(Ordering::SeqCst) > 0
    }

    /// Orders a check of the workers' polls before the calls of [`InputState::scans_needed`].
    #[inline]
    pub fn finish_poll_check() {
        fence(Ordering::SeqCst);
    }

    /// Returns `None` if the worker has no unexamined input. Otherwise returns a number of scans
    /// that covers it, which may be too high. The caller has first read `has_events` from the poll,
    /// and then `is_scanning` from the buffer of events.
    #[inline]
    pub fn scans_needed(&self, has_events: bool, is_scanning: bool) -> Option<u64> {
        let is_behind = has_events
            || is_scanning
            || self.has_incoming()
            || self.has_input.load(Ordering::SeqCst);
        is_behind.then(|| self.scans() + u64::from(is_scanning) + u64::from(has_events))
    }
}

impl Handovers {
    /// Calls `send`, which passes a connection to the worker of `target`. The sending worker must be
    /// marked as having input until this returns.
    pub fn record(&self, target: &InputState, send: impl FnOnce()) {
        target.incoming.fetch_add(1, Ordering::SeqCst);
        send();
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    #[inline]
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

#[cfg(all(test, loom))]
mod model {
    use std::sync::Arc;

    use loom::sync::mpsc::channel;
    use loom::thread::spawn;

    use super::*;

    #[derive(Default)]
    struct Worker {
        /// The kernel's part. It fills `buffer` before it releases an empty `poll`.
        poll: AtomicBool,
        buffer: AtomicBool,
        input: InputState,
        has_subscribed: AtomicBool,
    }

    impl Worker {
        fn scan(&self) {
            self.buffer.store(true, Ordering::Relaxed);
            self.poll.store(false, Ordering::Release);
            self.input.record_scan();
            self.buffer.store(false, Ordering::Release);
        }

        fn subscribe(&self) {
            self.has_subscribed.store(true, Ordering::Relaxed);
            self.input.set_has_input(false);
        }

        fn scans_needed(&self) -> Option<u64> {
            let has_events = self.poll.load(Ordering::Relaxed);
            InputState::finish_poll_check();
            self.input.scans_needed(has_events, self.buffer.load(Ordering::SeqCst))
        }
    }

    /// A publisher sees the subscription, or waits for a scan that includes it.
    #[test]
    fn subscription_is_visible_in_every_stage() {
        loom::model(|| {
            let worker = Arc::new(Worker { poll: AtomicBool::new(true), ..Worker::default() });
            let subscriber = worker.clone();
            let thread = spawn(move || {
                subscriber.scan();
                subscriber.subscribe();
            });
            match worker.scans_needed() {
                None => assert!(worker.has_subscribed.load(Ordering::Relaxed)),
                Some(scans) => assert!(scans >= 1),
            }
            thread.join().expect("no panic");
        });
    }

    /// A publisher sees the subscription, posts a fence, or notices that it must check again.
    #[test]
    fn subscription_is_visible_while_its_connection_moves() {
        for order in [[0, 1], [1, 0]] {
            loom::model(move || {
                let shared = Arc::<([Worker; 2], Handovers)>::default();
                let ((workers, handovers), (sender, receiver)) = (&*shared, channel());
                workers[0].input.set_has_input(true);
                let (source, target) = (shared.clone(), shared.clone());
                let source = spawn(move || {
                    source.1.record(&source.0[1].input, || sender.send(()).expect("a receiver"));
                    source.0[0].input.set_has_input(false);
                });
                let target = spawn(move || {
                    receiver.recv().expect("a sender");
                    target.0[1].input.finish_handover();
                    target.0[1].subscribe();
                });
                let count = handovers.count();
                if order.iter().all(|id| workers[*id].input.scans_needed(false, false).is_none())
                    && handovers.count() == count
                {
                    assert!(workers[1].has_subscribed.load(Ordering::Relaxed));
                }
                [source, target].into_iter().for_each(|it| it.join().expect("no panic"));
            });
        }
    }
}
