//! The interface between dispatch and tiered storage. Each hook does nothing without a tier, so the
//! rest of dispatch does not know of devices or records.
//!
//! | When | Hooks |
//! | --- | --- |
//! | A client's command has its latches | [`prepare_command`] |
//! | A handler is about to run | [`load`] |
//! | A command runs in a transaction | [`NestedReads`] |
//! | Replay and blocked commands read in advance | [`is_needed`], [`request`], [`read_on_worker`], [`read_suspended`] |
//! | A search query loads values on a pool | [`read_requested`] |
//! | A write serves blocked clients | [`prepare_commit`], [`finish_command`], [`continue_serving`] |
//! | Active expiry has found values that a change feed needs | [`expire_cold_keys`] |
//! | `maxmemory` is enforced | [`is_overdrawn`], and the methods in [`eviction`] and [`demotion`] |
//!
//! See `docs/internals/tiered-storage.md`.

mod blocked_values;
mod cold_values;
mod demotion;
mod eviction;
mod expiry;

pub(super) use blocked_values::{
    continue_serving, finish_command, has_keyspace_waiter, prepare_commit,
};
pub use cold_values::read_requested;
pub(super) use cold_values::{
    NestedReads, is_needed, is_overdrawn, load, prepare_command, read_on_worker, read_suspended,
    request,
};
pub(super) use expiry::expire_cold_keys;
