//! The executor: the state needed to run commands.

use std::cell::OnceCell;
use std::mem::{replace, take};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use tsubame_acl::DenialEvent;
use tsubame_base::protocol::SharedPart;
use tsubame_base::shard::HeldLatches;
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{CapacityCheck, TemporaryMemory, kind, unix_us};
use tsubame_storage::keyspace::{Effects, KeyHint, Keyspace, ShardData, Store, WatchFlag};
use tsubame_storage::stats::{HotKeySampler, WorkerStats};
use tsubame_transport::tls;

use super::commit::LogState;
use super::locking::Locking;
use super::maintenance::expiry::ExpiryState;
use super::maintenance::scans::ScanBudgets;
use super::memory::compaction::{BackgroundSweep, UrgentSweep};
use super::memory::garbage::GarbageSearch;
use super::memory::quotas::QuotaState;
use super::memory::server::EvictionState;
use super::transaction::Transaction;
use crate::server::{NotifyOnDrop, Server, WatchedKey, WorkerHandle};
use crate::session::Message;

/// The execution state of a worker's event loop, or of a suspended transaction.
///
/// An executor accesses shards only inside a *batch* ([`Executor::enter_batch`]): a period during
/// which no other executor can acquire the global barrier. Commands run in locked *sections*
/// ([`Executor::with_shards`], [`Executor::with_barrier`]), each of which ends with
/// [`Executor::commit`].
pub struct Executor {
    pub worker_id: usize,
    pub(super) locking: Locking,
    /// The `Rc` keeps clones local to this thread. Cloning the `Arc` for every command would bounce
    /// its cache line between CPUs.
    pub server: Rc<Arc<Server>>,
    pub stats: Arc<WorkerStats>,
    pub held: HeldLatches,
    pub effects: Effects,
    pub log: LogState,
    /// The Unix time at which the running command, transaction or window started.
    pub now_ms: u64,
    pub time: Timing,
    /// ACL denials that have not been added to `ACL LOG` yet.
    pub(super) acl_denials: Vec<DenialEvent>,
    pub buffers: Buffers,
    pub worker: WorkerState,
    pub(super) transaction: Transaction,
    /// Set by a blocked command that was retried and blocked again: the Unix time of its next retry
    /// if no key changes.
    pub(super) retry_at_ms: Option<u64>,
    /// The hash slot of the last script, if it used a single one.
    pub(super) script_slot: Option<u16>,
    /// Watches that clients have dropped but that are still registered, because their shards were
    /// not latched at the time.
    pub stale_watches: Vec<(Vec<WatchedKey>, WatchFlag)>,
    /// The *current keys*: those of the command being dispatched, set by `routing::load_keys`.
    pub(super) keys: Vec<KeyHint>,
    /// The first key of the nested command that is about to run, if its hash is already known.
    pub(super) nested_key_hint: Option<KeyHint>,
    /// Selects the commands that `HOTKEYS` samples.
    pub(super) hot_keys: HotKeySampler,
}

/// What belongs to a worker rather than to the running command. When a transaction is suspended, it
/// moves as a whole to the worker's next executor.
#[derive(Default)]
pub struct WorkerState {
    pub(super) cron: CronState,
    /// This worker's view of `maxmemory`.
    pub eviction: EvictionState,
    pub(super) has_unpublished_writes: bool,
    /// The tick at which writes were last published to log readers.
    pub(super) published_at: u64,
    /// The log must be written to the AOF before any reply to a write is sent.
    pub(super) needs_aof_write: bool,
    handle: OnceCell<Arc<WorkerHandle>>,
}

impl WorkerState {
    /// Returns the state with which a suspended transaction continues.
    fn for_transaction(&self) -> Self {
        let mut state = Self { published_at: self.published_at, ..Self::default() };
        if self.eviction.pressure.refuses_writes() {
            state.eviction.pressure = self.eviction.pressure;
        }
        state
    }
}

/// An executor's clock readings and command durations.
#[derive(Default)]
pub struct Timing {
    /// The last reading of the system clock, as Unix time. `clock_read_at` is the tick just before
    /// that reading.
    clock_us: u64,
    clock_read_at: u64,
    /// The frozen Unix time that all commands of the running transaction see. 0 until a command
    /// first requests it.
    pub transaction_time_us: u64,
    /// Duration of the last command. For nested commands, that of the outermost one.
    pub last_ticks: u64,
    /// The tick at which the last command ended.
    pub(super) last_end: u64,
}

/// A worker's part in the scans. [`Server::maintenance`] has their progress.
#[derive(Default)]
pub(super) struct CronState {
    pub(super) expiry: ExpiryState,
    pub(super) garbage: GarbageSearch,
    /// The number of departed tracking clients when worker 0 last requested a pass for them.
    pub(super) tracking_departures: u64,
    pub(super) scans: ScanBudgets,
    /// The passes of defragmentation for which this worker has flushed its allocator's cache.
    pub(super) defrag_passes: u64,
    pub(super) sweep: BackgroundSweep,
    pub(super) urgent_sweep: UrgentSweep,
    pub(super) quotas: QuotaState,
    /// The trims for which this worker has released its caches.
    pub(super) trims: u64,
}

/// An executor's buffers for requests and replies.
#[derive(Default)]
pub struct Buffers {
    /// Push messages that must precede the reply of the running command.
    pub(super) pushes_before_reply: Vec<u8>,
    /// The buffer of the running request if that is large, so that a value can share it instead of
    /// copying it.
    pub request_buffer: Option<SharedBytes>,
    /// Large strings that replies refer to instead of copying them.
    pub shared_reply_parts: Vec<SharedPart>,
    /// A reusable buffer for the keys of commands that a script calls.
    pub(super) script_keys: Vec<KeyHint>,
    /// Accounts for the unused capacity of this executor's buffers.
    spare_capacity: TemporaryMemory<kind::Buffers>,
}

impl Executor {
    pub fn new(worker_id: usize, server: Arc<Server>) -> Self {
        let mut executor = Self {
            worker_id,
            locking: Locking::default(),
            stats: server.workers.stats[worker_id].clone(),
            server: Rc::new(server),
            held: HeldLatches::default(),
            effects: Effects::default(),
            log: LogState::default(),
            now_ms: 0,
            time: Timing::default(),
            acl_denials: Vec::new(),
            buffers: Buffers::default(),
            worker: WorkerState::default(),
            transaction: Transaction::default(),
            retry_at_ms: None,
            script_slot: None,
            stale_watches: Vec::new(),
            keys: Vec::new(),
            nested_key_hint: None,
            hot_keys: HotKeySampler::default(),
        };
        executor.assign_executor_id(|_| true);
        executor.read_clock();
        executor.worker.published_at = executor.time.clock_read_at;
        executor
    }

    /// Returns a new executor with the event loop's state, because this one stays with a suspended
    /// transaction.
    pub(super) fn split_off(&mut self) -> Box<Executor> {
        let mut next = Box::new(Self::new(self.worker_id, Arc::clone(&self.server)));
        let remaining = self.worker.for_transaction();
        next.worker = replace(&mut self.worker, remaining);
        // The worker finishes what the commands before the transaction have started.
        next.effects.needs_acks = take(&mut self.effects.needs_acks);
        next.log.write_offset = self.log.write_offset;
        next
    }

    #[inline]
    pub fn store(&self) -> &Store {
        &self.server.engine.store
    }

    /// Returns a guard that posts `message` to this worker when its last reference is dropped.
    pub fn notify_on_drop(&self, message: fn() -> Message) -> Arc<NotifyOnDrop> {
        let new = || WorkerHandle { server: Arc::clone(&self.server), worker: self.worker_id };
        let to = self.worker.handle.get_or_init(|| Arc::new(new())).clone();
        Arc::new(NotifyOnDrop { to, message })
    }

    /// Returns the shard of a hash slot. It must be latched.
    #[inline]
    pub fn shard(&self, slot: u16) -> &ShardData {
        self.store().shards.data(&self.held, self.store().shards.of_slot(slot))
    }

    /// Like [`Executor::shard`]. Keys must be changed only through a [`Keyspace`].
    #[inline]
    pub fn shard_mut(&mut self, slot: u16) -> &mut ShardData {
        let shards = &self.server.engine.store.shards;
        shards.data_mut(&mut self.held, shards.of_slot(slot))
    }

    /// Takes over the deferred work of the executor of a finished transaction.
    pub fn absorb(&mut self, mut other: Executor) {
        other.leave_batch();
        self.stale_watches.append(&mut other.stale_watches);
        self.effects.ready.append(&mut other.effects.ready);
        // Every field is listed, so that a new one cannot be dropped by mistake.
        let WorkerState {
            has_unpublished_writes,
            needs_aof_write,
            published_at: _,
            cron: _,
            eviction: _,
            handle: _,
        } = other.worker;
        self.worker.has_unpublished_writes |= has_unpublished_writes;
        if needs_aof_write {
            // The log may have been restarted since `other` wrote to it, so its offset cannot be
            // used.
            self.claim_logged_writes();
        }
    }

    /// Accounts for, and possibly shrinks, the unused capacity of all buffers.
    pub fn check_capacity(&mut self, check: &mut CapacityCheck) {
        check.exclude(&self.buffers.spare_capacity, |check| {
            // The current keys stay: admission may get here before its command has latched them.
            check.visit(&mut self.keys);
            check.visit(&mut self.stale_watches);
            self.buffers.script_keys.clear();
            check.visit(&mut self.buffers.script_keys);
            self.effects.check_capacity(check);
        });
        tls::check_thread_buffers(check);
    }

    /// Returns the current time in *ticks*, the raw unit of the monotonic clock that measures
    /// durations. These are unrelated to cron ticks.
    #[inline]
    pub fn ticks(&self) -> u64 {
        self.server.clock.raw()
    }

    /// Converts ticks to nanoseconds.
    #[inline]
    pub fn nanos(&self, ticks: u64) -> u64 {
        self.server.clock.delta_as_nanos(0, ticks)
    }

    /// Converts ticks to microseconds.
    pub fn micros(&self, ticks: u64) -> u64 {
        self.server.clock.delta_as_nanos(0, ticks) / 1000
    }

    /// Reads the system clock and updates `now_ms`.
    pub fn read_clock(&mut self) {
        self.time.clock_read_at = self.ticks();
        self.time.clock_us = unix_us();
        self.now_ms = self.time.clock_us / 1000;
    }

    /// Advances `now_ms` to the tick `now`. Reading the system clock costs as much as parsing a
    /// request, so this reads it at most once per millisecond and otherwise extrapolates from the
    /// ticks.
    #[inline]
    pub fn refresh_clock(&mut self, now: u64) {
        let elapsed_us = self.micros(now.wrapping_sub(self.time.clock_read_at));
        if elapsed_us >= 1000 {
            self.read_clock();
        } else {
            self.now_ms = (self.time.clock_us + elapsed_us) / 1000;
        }
    }

    /// Returns the size of the replies in `out` from `start` on, including shared strings.
    #[inline]
    pub fn reply_bytes(&self, out: &[u8], start: usize) -> usize {
        let copied = out.len().saturating_sub(start);
        if self.buffers.shared_reply_parts.is_empty() {
            copied
        } else {
            copied + self.shared_bytes(start..out.len())
        }
    }

    /// Discards everything written to `out` from `reply_start` on, including shared strings.
    pub(super) fn drop_reply(&mut self, out: &mut Vec<u8>, reply_start: usize) {
        out.truncate(reply_start);
        self.buffers.shared_reply_parts.retain(|part| part.at < reply_start);
    }

    /// Returns the size of the shared strings that belong to `range` of the reply buffer.
    pub fn shared_bytes(&self, range: Range<usize>) -> usize {
        let parts = self.buffers.shared_reply_parts.iter().filter(|part| range.contains(&part.at));
        parts.map(|part| part.bytes.len()).sum()
    }

    /// Returns a view of database `db` in the latched shards that is not tied to any client.
    pub fn keyspace(&mut self, db: u16) -> Keyspace<'_> {
        let Executor { server, held, effects, stats, now_ms, .. } = self;
        Keyspace::new(&server.engine.store, held, effects, stats, db, *now_ms)
    }
}
