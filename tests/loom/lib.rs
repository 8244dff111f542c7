//! Compiles the synchronization code of `src/shard` and SCRIPT KILL against loom. The models are
//! next to that code.
//!
//! Run with `cargo test --release --manifest-path tests/loom/Cargo.toml`.

#![allow(dead_code, unreachable_pub, reason = "the models use only part of the included code")]

#[path = "../../src/shard/barrier.rs"]
mod barrier;
#[path = "../../src/shard/latch.rs"]
mod latch;
#[path = "../../src/shard/mailbox.rs"]
mod mailbox;
#[path = "../../src/scripting/running.rs"]
mod running;
#[path = "../../src/shard/sync.rs"]
mod sync;
#[path = "../../src/shard/ticket.rs"]
mod ticket;
