//! Compiles the synchronization code of `tsubame_base::shard` and SCRIPT KILL against loom. The
//! models are next to that code.
//!
//! Run with `cargo test --release --manifest-path tests/loom/Cargo.toml`.

#![allow(dead_code, unreachable_pub, reason = "the models use only part of the included code")]

#[path = "../../crates/base/src/shard/barrier.rs"]
mod barrier;
#[path = "../../crates/base/src/shard/block_handle.rs"]
mod block_handle;
#[path = "../../crates/base/src/shard/input_state.rs"]
mod input_state;
#[path = "../../crates/base/src/shard/latch.rs"]
mod latch;
#[path = "../../crates/base/src/shard/lock_table.rs"]
mod lock_table;
#[path = "../../crates/base/src/shard/mailbox.rs"]
mod mailbox;
#[path = "../../crates/scripting/src/running.rs"]
mod running;
#[path = "../../crates/base/src/shard/sync.rs"]
mod sync;
