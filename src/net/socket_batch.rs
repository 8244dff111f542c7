//! Receives from, or sends to, many connections with one system call.
//!
//! A batch is only a first attempt. What it does not transfer takes the ordinary calls, as
//! everything does where io_uring is unavailable.

use std::cell::RefCell;
use std::os::fd::AsFd;

use smallvec::SmallVec;
use tsubame_base::sys::os::{SocketRing, Transfer};

use super::conns::ConnTable;
use crate::dispatch::Executor;

/// A smaller batch costs as much as its ordinary calls.
const TRANSFERS_MIN: usize = 4;

/// The items of one batch.
pub(super) type Batch<T> = SmallVec<[T; 64]>;

thread_local! {
    static RING: RefCell<Option<SocketRing>> = const { RefCell::new(None) };
}

/// Creates the ring of this thread.
pub(super) fn start(worker_id: usize) {
    match SocketRing::new() {
        Ok(ring) => RING.set(Some(ring)),
        Err(error) if worker_id == 0 => tracing::debug!("Not batching the I/O of clients: {error}"),
        Err(_) => {}
    }
}

/// Returns `true` if the I/O of this many connections should be batched.
#[inline]
pub(super) fn is_worthwhile(conn_count: usize) -> bool {
    conn_count >= TRANSFERS_MIN && RING.with_borrow(Option::is_some)
}

/// Makes the transfers. The caller has checked [`is_worthwhile`].
pub(super) fn run(executor: &Executor, transfers: &mut [Transfer<'_>]) {
    executor.stats.batched_transfers.add(transfers.len() as u64);
    RING.with_borrow_mut(|ring| ring.as_mut().expect("the caller has checked").run(transfers));
}

/// Sends the queued output of those connections that have little of it. The caller then sends what
/// is left, and notices any error.
pub(super) fn send_queued(executor: &Executor, conns: &mut ConnTable, tokens: &[usize]) {
    if !is_worthwhile(tokens.len()) {
        return;
    }
    let has_output =
        |token: &usize| conns.get(*token).is_some_and(|it| it.batched_output().is_some());
    let mut tokens: Batch<usize> = tokens.iter().copied().filter(has_output).collect();
    // A list can name a closed connection, and again the one that has inherited its token.
    tokens.sort_unstable();
    tokens.dedup();
    let transfer = |token: &usize| {
        let conn = &conns[*token];
        Transfer::send(conn.socket.as_fd(), conn.batched_output().expect("it was filtered"))
    };
    let mut transfers: Batch<_> = tokens.iter().map(transfer).collect();
    run(executor, &mut transfers);
    let sent: Batch<usize> = transfers.into_iter().map(|it| it.result.unwrap_or(0)).collect();
    for (token, sent) in tokens.into_iter().zip(sent) {
        conns[token].record_sent(sent);
    }
}
