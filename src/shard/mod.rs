//! Shards and how several cores share them.
//!
//! A shard is a piece of the keyspace behind one lock. A core that has read a command locks the
//! shards its keys live in, runs it to completion and unlocks. Four pieces make that up:
//!
//! - [`Shards`]: the shards with their locks. Locks are *tried*, with a short spin. A core that
//!   does not get one puts the connection aside and is told ([`Release`]) when to try again; it
//!   never sleeps in a lock. Since nobody waits while holding, there is no deadlock whatever the
//!   order in which a batch takes its locks.
//! - [`Gate`]: the exclusive mode, reached when every other core has passed the end of its batch.
//!   It holds all shards at once and costs the others one store and one load a batch.
//! - [`Mailbox`]: how a core is told something, woken only if it sleeps.
//! - [`Ticket`]: who answers a client that waits, when several cores want to.
//!
//! With one thread, locks and the gate cost a predicted branch.
//!
//! Shard locks are granted only inside a batch ([`Held`]). A script that cannot lock another shard
//! rolls back and retries (`dispatch::unit`).
//!
//! This module knows nothing of keys or clients: the data of a shard is a type parameter.

mod gate;
mod held;
mod line;
mod lock;
mod mailbox;
mod slot_marks;
mod sync;
mod ticket;

pub use gate::{Gate, relax};
pub use held::{Held, Release, ShardSet, Shards};
pub use line::Line;
pub use mailbox::{Mailbox, Wake};
pub use slot_marks::SlotMarks;
pub use ticket::{EndWait, Ticket};

/// Hash slots of a cluster. A key's slot is the CRC16 of its hash tag modulo this.
pub const SLOTS: usize = 16384;

/// The most shards a process has; a [`ShardSet`] is a bitmap of them.
pub const SHARDS_MAX: usize = 1024;

/// How many shards a process with `threads` event loops has.
///
/// A window of commands holds several shards at once, so there must be many more than all cores'
/// windows together hold. A core alone has nobody to meet.
pub fn shard_count(threads: usize) -> usize {
    if threads == 1 { 16 } else { (threads * 512).next_power_of_two().min(SHARDS_MAX) }
}

/// Seats at the gate that an event loop has: its own, and one for each long step that may be under way beside it.
pub const SEATS_PER_CORE: usize = 9;
