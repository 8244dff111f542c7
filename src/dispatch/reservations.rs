//! Key reservations, which prevent starvation of multi-key commands.
//!
//! If long-running work keeps locking some of a command's keys, they may never all be free at once.
//! A client that has waited for several key locks in a row therefore *reserves* its keys: no work
//! that could lock them starts before that client's command. A client that waits for a single lock
//! reserves nothing, so its other keys stay available. The older of two reservations wins, so
//! reservations cannot deadlock.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tsubame_base::shard::WakeSet;

use super::executor::Executor;
use crate::session::Client;

/// Number of successive key locks that a client waits for before it reserves its keys.
const LOCK_WAITS_MAX: u8 = 3;

/// A reservation expires if its client has not retried for this long.
const RESERVATION_TTL_MS: u64 = 300;

/// The key reservations of all clients, oldest first.
#[derive(Debug, Default)]
pub struct Reservations {
    has_any: AtomicBool,
    entries: Mutex<Vec<Reservation>>,
}

#[derive(Debug)]
struct Reservation {
    client_id: u64,
    /// Sorted in ascending order.
    key_hashes: Vec<u64>,
    last_attempt_ms: u64,
}

impl Reservations {
    fn update<R>(&self, now_ms: u64, update: impl FnOnce(&mut Vec<Reservation>) -> R) -> R {
        let mut entries = self.entries.lock();
        let result = update(&mut entries);
        entries.retain(|reservation| {
            now_ms.saturating_sub(reservation.last_attempt_ms) < RESERVATION_TTL_MS
        });
        self.has_any.store(!entries.is_empty(), Ordering::Relaxed);
        result
    }
}

/// Returns `true` if another client has an older reservation for one of the current keys.
#[inline]
pub(super) fn is_reserved_by_other(executor: &Executor, client: &Client) -> bool {
    let reservations = &executor.server.reservations;
    let overlaps = |reservation: &Reservation| {
        executor.keys.iter().any(|key| reservation.key_hashes.binary_search(&key.hash).is_ok())
    };
    reservations.has_any.load(Ordering::Relaxed)
        && reservations.update(executor.now_ms, |entries| {
            entries
                .iter()
                .take_while(|reservation| reservation.client_id != client.id)
                .any(overlaps)
        })
}

/// Records that a client is being parked, and reserves the current keys once it has waited for
/// enough key locks.
#[cold]
pub(super) fn record_lock_wait(executor: &Executor, client: &mut Client) {
    // A single-key command may complete on the fast path, which would not release its reservation.
    if executor.keys.len() == 1 && !executor.is_transaction {
        return;
    }
    let hashes = || executor.keys.iter().map(|key| key.hash);
    let (last_lock, count) = &mut client.lock_waits;
    if let Some(oldest) = executor.server.store.lock_table.oldest_lock(hashes())
        && std::mem::replace(last_lock, oldest) != oldest
    {
        *count = count.saturating_add(1);
    }
    if *count < LOCK_WAITS_MAX {
        return;
    }
    executor.server.reservations.update(executor.now_ms, |entries| {
        if let Some(reservation) =
            entries.iter_mut().find(|reservation| reservation.client_id == client.id)
        {
            reservation.last_attempt_ms = executor.now_ms;
            return;
        }
        let mut hashes: Vec<u64> = hashes().collect();
        hashes.sort_unstable();
        entries.push(Reservation {
            client_id: client.id,
            key_hashes: hashes,
            last_attempt_ms: executor.now_ms,
        });
    });
}

/// Releases the client's reservation, if any, when its command has completed.
#[inline]
pub(super) fn release(executor: &Executor, client: &mut Client) {
    if std::mem::take(&mut client.lock_waits).1 >= LOCK_WAITS_MAX {
        executor.server.reservations.update(executor.now_ms, |entries| {
            entries.retain(|reservation| reservation.client_id != client.id)
        });
        executor.server.wake(WakeSet::ALL);
    }
}
