//! Executes the [memory policy](crate::memory_policy).
//!
//! `cycle.rs` has the loop, and `server.rs` and `quotas.rs` give it their limits. The other modules
//! implement its steps. See `docs/internals/memory-policy.md`.

pub(super) mod audit;
pub(super) mod compaction;
pub(super) mod cycle;
pub(super) mod eviction;
pub(super) mod garbage;
pub(super) mod quotas;
pub(super) mod server;
