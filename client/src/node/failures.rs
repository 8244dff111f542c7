//! Notifies the callers of failed requests, a few at a time.
//!
//! Thousands of requests may be waiting for a node when it fails. If all their tasks were woken at
//! once, they would occupy the thread for several milliseconds and delay the replies from other
//! nodes.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::mux::{FailureReason, PendingRequest, RequestFailure};

/// Minimum number of requests notified at a time.
const CHUNK_LEN_MIN: usize = 32;
/// Chunks grow as needed to notify all requests in this many steps.
const CHUNKS_MAX: usize = 64;
const CHUNK_INTERVAL: Duration = Duration::from_millis(1);

/// Failed requests, each with its failure.
pub(super) type FailedRequests = VecDeque<(PendingRequest, RequestFailure)>;

/// Notifies the callers in order. A request whose deadline passes before its turn fails with a
/// timeout instead.
pub(super) fn notify(mut failed: FailedRequests, runtime: &Handle) {
    let chunk_len = CHUNK_LEN_MIN.max(failed.len().div_ceil(CHUNKS_MAX));
    notify_chunk(&mut failed, chunk_len);
    if !failed.is_empty() {
        runtime.spawn(async move {
            while !failed.is_empty() {
                sleep(CHUNK_INTERVAL).await;
                let now = Instant::now();
                failed.retain_mut(|(request, failure)| {
                    let is_expired = request.deadline <= now;
                    if matches!(failure.reason, FailureReason::Overloaded) && is_expired {
                        request.fail(failure.clone());
                    } else if is_expired {
                        request.fail(RequestFailure {
                            sent: failure.sent,
                            reason: FailureReason::Timeout,
                        });
                    }
                    !is_expired
                });
                notify_chunk(&mut failed, chunk_len);
            }
        });
    }
}

fn notify_chunk(failed: &mut FailedRequests, chunk_len: usize) {
    for (mut request, failure) in failed.drain(..chunk_len.min(failed.len())) {
        request.fail(failure);
    }
}
