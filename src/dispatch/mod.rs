//! Command dispatch: takes a parsed request through its admission checks, acquires its locks and
//! runs its handler.
//!
//! There are two paths. The *fast path* ([`fast`]) serves single-key commands of clients in no
//! special state; `net` runs a window of them under one set of latches. Every other command goes
//! through [`process`]: admission, `MULTI` queueing, and then the locks that the command's
//! [`Run`](crate::server::command::Run) requires.
//!
//! In this module a *transaction* is a running script, `EXEC` or expensive command. To *park* a
//! client is to set its connection aside and retry its command from the start later.
//!
//! This module knows about clients and commands, but not about sockets or value types. See
//! `docs/internals/dispatch.md` for all routes.

mod admission;
mod blocking;
mod call;
mod commit;
mod executor;
mod fast;
mod indexer;
mod key_listing;
mod locking;
mod maintenance;
mod memory;
mod process;
mod push_delivery;
mod replay;
mod reporting;
mod shard_walk;
mod shared_edit;
mod task;
mod tiering;
mod tracking;
mod transaction;

pub use self::executor::Executor;
pub use admission::Restrictions;
pub use admission::background::BackgroundWriter;
pub use admission::fast_pass::FastPass;
pub use admission::redirect::blocked_client_redirect;
pub use blocking::{serve_deferred_keys, unregister_blocked};
pub use call::record_unserved_call;
pub use fast::{FastCommand, check_fast_path, run_fast, run_publish};
pub use indexer::{
    apply_index_reset, flushed_slots, forget_indexes, propagate_index_flush, replace_indexes,
    wake_indexer,
};
pub use locking::key_locks::{MigrateResult, finish_migrate};
pub use maintenance::lost_slots::{drop_slots, repeat_slot_drops};
pub use maintenance::scans::ticks_per_second;
pub use maintenance::watch::unregister_watches;
pub use memory::audit::run_audit;
pub use process::process;
pub use replay::{
    Applier, ApplyFailure, ApplyProgress, FailureCause, ParallelReplay, Provenance, ReplayBatch,
    ReplaySource, ReplicatedLog, SkippedCommand, Tolerance,
};
pub use reporting::monitor::feed_always as feed_monitors;
pub use shard_walk::{LATCH_HOLD_US, ShardWalk};
pub use task::{TASK_SLICE_US, Task, TaskProgress, Ticket, on_worker, under_barrier};
pub use tiering::read_requested;
pub use transaction::fiber::{
    BUSY_SLICE_US_MAX, Context, Fiber, ResumePolicy, STACK_BYTES, SliceOutcome, StackPool,
    Suspension, TimeSlice,
};
pub use transaction::long_task::LongTask;
pub use transaction::offload::{Pool, spawn_on_pool, spawn_unless_claimed};
pub use transaction::pipelined::{can_run_pipelined, is_pipelinable, run_pipelined};
