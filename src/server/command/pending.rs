//! Pending replies for commands that complete on another thread while the client waits: SAVE,
//! SHUTDOWN, DEBUG RELOAD, MIGRATE and KEYS.
//!
//! Such a command starts the work and stops with [`WaitReason::Completion`].
//! When the work is done, the command is executed again and picks up the result.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tsubame_base::shared_bytes::SharedBytes;

use super::cx::CommandResult;
use super::stop::WaitReason;
use crate::server::Server;
use crate::session::Message;

/// The receiving end of a one-shot result that a client waits for.
#[derive(Debug)]
pub struct PendingReply {
    shared: Arc<Shared>,
    created_at: Instant,
    /// See [`PendingReply::expire_if_queued`].
    timeout: Option<Duration>,
}

#[derive(Debug, Default)]
struct Shared {
    outcome: OnceLock<Outcome>,
    is_abandoned: AtomicBool,
    /// The work has started, or has expired before that.
    is_claimed: Arc<AtomicBool>,
}

/// The outcome of work that ran on another thread.
#[derive(Debug, Clone)]
pub struct Outcome {
    pub result: CommandResult,
    /// The encoded reply in chunks, if the other thread wrote one.
    pub reply: Vec<SharedBytes>,
    /// The duration of the work, in clock ticks.
    pub ticks: u64,
}

/// The sending end of a [`PendingReply`], owned by the thread that does the work.
#[derive(Debug)]
pub struct Completion {
    shared: Arc<Shared>,
    worker: usize,
}

impl Completion {
    /// Returns the flag that a queue sets when it starts the work. If the flag is already set, the
    /// work has expired and must not run.
    pub fn claim_flag(&self) -> Arc<AtomicBool> {
        self.shared.is_claimed.clone()
    }

    /// Returns `true` if the client has gone, so that nothing would read the result.
    pub fn is_abandoned(&self) -> bool {
        Arc::strong_count(&self.shared) == 1 || self.shared.is_abandoned.load(Ordering::Relaxed)
    }

    /// Publishes the result and wakes the client's worker.
    pub fn complete(self, server: &Server, result: CommandResult) {
        self.complete_with(server, Outcome { result, reply: Vec::new(), ticks: 0 });
    }

    /// Like [`Completion::complete`], but also passes the reply and the duration.
    pub fn complete_with(self, server: &Server, outcome: Outcome) {
        // Cannot fail: this method consumes `self`, so the value is set only once.
        let _ = self.shared.outcome.set(outcome);
        server.post(self.worker, Message::Retry);
    }
}

impl PendingReply {
    /// Creates a pending reply for a client of `worker`, and the handle that completes it.
    pub fn new(worker: usize) -> (PendingReply, Completion) {
        let shared = Arc::<Shared>::default();
        let pending = Self { shared: shared.clone(), created_at: Instant::now(), timeout: None };
        (pending, Completion { shared, worker })
    }

    /// Allows the work to end early with an error, because the client has probably gone.
    pub fn abandon(&self) {
        self.shared.is_abandoned.store(true, Ordering::Relaxed);
    }

    /// Cancels work that has waited too long in a queue, and then returns `true`.
    /// Calls `timeout` at most once for each reply.
    pub fn expire_if_queued(&mut self, timeout: impl FnOnce() -> Duration) -> bool {
        !self.shared.is_claimed.load(Ordering::Relaxed)
            && self.created_at.elapsed() >= *self.timeout.get_or_insert_with(timeout)
            && !self.shared.is_claimed.swap(true, Ordering::Relaxed)
    }

    /// Returns the outcome, or `None` if the work is still running.
    pub fn outcome(&self) -> Option<&Outcome> {
        self.shared.outcome.get()
    }

    /// Starts the work with `start` on the first call, and returns its result on a later call.
    /// Stops with [`WaitReason::Completion`] until the work is done.
    pub fn start_or_poll(
        slot: &mut Option<PendingReply>,
        worker: usize,
        start: impl FnOnce(Completion) -> CommandResult,
    ) -> CommandResult {
        let Some(pending) = slot else {
            let (pending, completion) = Self::new(worker);
            start(completion)?;
            *slot = Some(pending);
            return Err(WaitReason::Completion.into());
        };
        let result = pending.outcome().ok_or(WaitReason::Completion)?.result.clone();
        *slot = None;
        result
    }
}
