//! Shards, and the primitives with which workers share them.
//!
//! A shard is a part of the keyspace that is protected by one latch. A worker latches the shards of
//! a command's keys, runs the command and releases them. The main types are:
//!
//! - [`Shards`]: the shards and their latches. A worker only *tries* to take a latch, with a short
//!   spin. If that fails, it parks the connection and is woken ([`WakeSet`]) when it should retry.
//!   No worker waits while it holds a latch, so latches cannot deadlock, in whatever order they are
//!   taken.
//! - [`Barrier`]: exclusive access to all shards, granted once all other batches have ended. It
//!   costs the other workers one store and one load per batch.
//! - [`LockTable`]: the key locks of long work, with a FIFO queue of waiters for each key.
//! - [`Mailbox`]: a worker's message queue. A sender wakes the worker only if it is asleep.
//! - [`InputState`]: shows a publisher whether another worker has unexamined input.
//! - [`BlockHandle`]: decides which worker replies to a blocked client when several race to do so.
//!
//! With one worker, a latch costs one predictable branch.
//!
//! A *batch* is a period in which a worker may access shards; the barrier waits for it to end.
//! Latches are granted only inside a batch ([`HeldLatches`]). A script that cannot latch another
//! shard rolls back and retries (`dispatch::transaction`).
//!
//! This module knows nothing about keys or clients: the data of a shard is a type parameter.

mod atomic_slot_set;
mod barrier;
mod block_handle;
mod held;
mod input_state;
mod latch;
mod lock_table;
mod mailbox;
mod sync;

pub use atomic_slot_set::AtomicSlotSet;
pub use barrier::{Barrier, spin_wait};
pub use block_handle::{BlockHandle, CancelOutcome};
pub use held::{HeldLatches, ShardSet, Shards, WakeSet, prefetch_for_write};
pub use input_state::{Handovers, InputState};
pub use lock_table::{
    KeyspaceAccess, LockRequest, LockTable, LockTarget, LockWaker, OwnerKind, RequestId,
};
pub use mailbox::{Mailbox, Wake};

/// Number of cluster hash slots. A key's slot is the CRC16 of its hash tag modulo this number.
pub const SLOTS: usize = 16384;

/// Maximum number of shards, and so the size of the [`ShardSet`] bitmap.
pub const SHARDS_MAX: usize = 1024;

/// Returns the number of shards for `threads` workers.
///
/// A window latches several shards at once, so there must be far more shards than all workers'
/// windows hold together. A single worker has no contention and needs only a few.
pub fn shard_count(threads: usize) -> usize {
    if threads == 1 { 16 } else { (threads * 512).next_power_of_two().min(SHARDS_MAX) }
}

/// Number of executor IDs per worker: one for its event loop, and one for each transaction that can
/// be suspended.
pub const EXECUTORS_PER_WORKER: usize = 9;
