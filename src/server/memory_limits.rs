//! What counts towards the memory limits, and the state that the workers share to enforce them.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tsubame_base::sys::temporary::Kind;
use tsubame_base::sys::{kind, size_class, system_memory_bytes};
use tsubame_config::EvictionRule;

use super::Server;
use super::command::{CommandError, CommandResult};
use crate::memory_policy::{OVERFLOW_MS, REPLY_BYTES_MIN, reply_budget};
use crate::session::Message;

/// A shorter string may be compressed, so its length does not tell whether it fits.
pub const CHECKED_VALUE_BYTES_MIN: usize = 64 << 10;

/// The state of `maxmemory` or of one quota. All workers read it, so it is rarely written.
#[derive(Debug, Default)]
pub struct LimitState {
    /// The Unix time of the last eviction, within a second.
    evicted_at_ms: AtomicU64,
    /// See [`Usage::write_only_allowance`](crate::memory_policy::Usage::write_only_allowance). Only
    /// worker 0 writes it.
    write_only_allowance: AtomicU64,
    /// The limit for which there is a backlog, or 0, and the lowest value of that backlog.
    backlog_limit: AtomicU64,
    lowest_backlog: AtomicU64,
}

impl LimitState {
    #[inline]
    pub fn is_overflowing(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.evicted_at_ms.load(Relaxed)) < OVERFLOW_MS
    }

    #[inline]
    pub fn write_only_allowance(&self) -> u64 {
        self.write_only_allowance.load(Relaxed)
    }

    pub fn set_write_only_allowance(&self, bytes: u64) {
        if bytes != self.write_only_allowance() {
            self.write_only_allowance.store(bytes, Relaxed);
        }
    }

    /// Makes the next eviction a first one again.
    #[cold]
    pub fn end_overflow(&self) {
        self.evicted_at_ms.store(0, Relaxed);
        self.set_write_only_allowance(0);
    }

    pub fn record_eviction(&self, now_ms: u64) {
        if now_ms.abs_diff(self.evicted_at_ms.load(Relaxed)) > OVERFLOW_MS / 10 {
            self.evicted_at_ms.store(now_ms, Relaxed);
        }
    }

    /// Returns how many bytes a [backlog](crate::memory_policy::pressure) is above its lowest value.
    pub fn record_backlog(&self, limit: u64, bytes: u64) -> u64 {
        if self.backlog_limit.load(Relaxed) != limit || bytes < self.lowest_backlog.load(Relaxed) {
            self.lowest_backlog.store(bytes, Relaxed);
            self.backlog_limit.store(limit, Relaxed);
        }
        bytes.saturating_sub(self.lowest_backlog.load(Relaxed))
    }

    /// Accepts the next backlog, whatever its size.
    #[inline]
    pub fn reset_backlog(&self) {
        if self.backlog_limit.load(Relaxed) != 0 {
            self.backlog_limit.store(0, Relaxed);
        }
    }
}

impl Server {
    /// Returns the number of bytes by which the counted memory exceeds `max`.
    #[inline]
    pub fn memory_above(&self, max: u64) -> u64 {
        self.excess_of(|| self.memory.accounting.counted(), max)
    }

    /// Returns an upper bound for the counted memory that is at most `error_max` too high. Unlike
    /// [`Server::memory_above`], it does not get dearer with more workers.
    #[inline]
    pub fn memory_at_most(&self, error_max: u64) -> u64 {
        self.excess_of(|| self.memory.accounting.counted_at_most(error_max), 0)
    }

    #[inline]
    fn excess_of(&self, counted: impl FnOnce() -> u64, max: u64) -> u64 {
        let uncounted = || self.uncounted_client_bytes() + self.log_memory().beyond_backlog;
        // Read this before and after the total, because other threads change both concurrently.
        let before = uncounted();
        match counted().saturating_sub(max) {
            above if above <= before => 0,
            above => above.saturating_sub(before.max(uncounted())),
        }
    }

    /// Returns the memory of the admin and Sentinel ports, of clients that are being closed, and that
    /// above `maxmemory-clients`, for which clients are evicted instead of keys.
    #[inline]
    pub fn uncounted_client_bytes(&self) -> u64 {
        let excess = match self.client_memory_max() {
            0 => 0,
            max => self.clients.memory().saturating_sub(max),
        };
        excess
            + self.clients.closing_bytes()
            + self.clients.admin.exempt_bytes()
            + self.clients.sentinel.exempt_bytes()
    }

    /// Checks that a string of `len` bytes could stay in a database if all other keys were evicted.
    ///
    /// # Errors
    /// `OOM`, if it exceeds the quota, or what the empty server leaves of `maxmemory`. With
    /// `counts_neighbors`, the memory of the other protected databases is not available either.
    #[inline]
    pub fn check_value_fits(&self, db: u16, len: usize, counts_neighbors: bool) -> CommandResult {
        if len < CHECKED_VALUE_BYTES_MIN {
            Ok(())
        } else {
            self.check_large_value_fits(db, len, counts_neighbors)
        }
    }

    fn check_large_value_fits(&self, db: u16, len: usize, counts_neighbors: bool) -> CommandResult {
        let (config, store) = (&self.config, &self.engine.store);
        let (max, has_limits) = (config.maxmemory.get(), config.database_limits.is_set());
        if store.is_tiered() || max == 0 && !has_limits {
            return Ok(());
        }
        let bytes = size_class(len) as u64;
        if (1..bytes).contains(&config.database_limits.get(db).quota) {
            return Err(CommandError::OverQuota(db));
        }
        let protected = (0..if has_limits && counts_neighbors { store.databases() } else { 0 })
            .filter(|other| *other != db)
            .map(|it| (it, store.totals.memory(it).saturating_sub(store.totals.pending_bytes(it))))
            .filter(|(it, bytes)| *bytes > 0 && config.eviction_rule(*it) == EvictionRule::None);
        let needed =
            bytes + self.diagnostics.memory_at_start() + protected.map(|it| it.1).sum::<u64>();
        if (1..needed).contains(&max) { Err(CommandError::OutOfMemory) } else { Ok(()) }
    }

    /// Returns the bytes that the unsent replies of all clients may take.
    pub fn reply_budget(&self) -> u64 {
        reply_budget(self.available_memory())
    }

    /// Returns the memory limit in bytes, or the memory of the system if there is none.
    pub fn available_memory(&self) -> u64 {
        static SYSTEM_BYTES: LazyLock<u64> = LazyLock::new(system_memory_bytes);
        match self.engine.store.compaction.memory_limit() {
            0 => *SYSTEM_BYTES,
            limit => limit,
        }
    }

    /// Returns the result of the last [`Server::check_reply_budget`].
    #[inline]
    pub fn is_over_reply_budget(&self) -> bool {
        self.memory.is_over_reply_budget.load(Relaxed)
    }

    /// Compares the unsent replies with their budget, and wakes the clients that have waited for it.
    pub fn check_reply_budget(&self) {
        let bytes = kind::Replies::bytes();
        let is_over = bytes > REPLY_BYTES_MIN && bytes > self.reply_budget();
        if is_over != self.is_over_reply_budget() {
            self.memory.is_over_reply_budget.store(is_over, Relaxed);
            if !is_over {
                (0..self.worker_count()).for_each(|worker| self.post(worker, Message::Retry));
            }
        }
    }
}
