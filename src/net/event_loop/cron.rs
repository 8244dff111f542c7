//! The cron: periodic maintenance of a worker, such as client timeouts and limits, expiry and
//! eviction.

use std::sync::atomic::Ordering;

use tsubame_base::sys::CapacityCheck;

use super::EventLoop;
use crate::dispatch::{Task, ticks_per_second};
use crate::node::rebind::reload_tls_if_due;
use crate::node::shutdown::check_shutdown;
use crate::persistence::aof::rewrite::check_auto_rewrite;
use crate::persistence::sample_load_memory;
use crate::persistence::save::check_save_points;
use crate::session::{ClientFlags, ClientInfo, Message};

/// Minimum number of clients that one cron tick visits.
const CLIENTS_PER_TICK_MIN: usize = 5;

/// From this number of workers on, their large buffers would take a notable part of a small cache.
const MANY_WORKERS: usize = 8;

/// A cache is small if it has at most this much `maxmemory` for each worker.
const SMALL_CACHE_BYTES_PER_WORKER: u64 = 4 << 20;

/// Returns `true` if a deadline that was set at most one second ahead has passed. One that is
/// further ahead counts as passed, because the system clock has been set back.
pub(super) fn is_due(deadline_ms: u64, now_ms: u64) -> bool {
    !(1..=1000).contains(&deadline_ms.saturating_sub(now_ms))
}

impl EventLoop {
    pub(super) fn cron(&mut self) {
        let now = self.executor.now_ms;
        let hz = ticks_per_second(&self.executor.server);
        if self.next_tick_ms > now + 1000 {
            // The system clock has been set back.
            self.rebuild_timers();
        }
        self.next_tick_ms = now + 1000 / hz;
        self.pending_listeners.append(&mut self.failed_listeners);
        self.set_listening(self.should_listen());
        self.send_replies_before_waits();
        if self.executor.server.debug.cron_paused.load(Ordering::Relaxed) {
            return;
        }
        let is_new_second = is_due(self.next_second_ms, now);
        let second_ms = (now + 1000).saturating_sub(self.next_second_ms);
        if is_new_second {
            self.next_second_ms = now + 1000;
            self.close_idle();
            self.close_uncommitted();
            self.conns.shrink_if_sparse();
        }
        self.executor.server.check_reply_budget();
        self.clients_cron(hz as usize);
        // There is no wake-up when a pause times out.
        self.retry_all();
        if self.executor.worker_id == 0 {
            self.executor.server.sample_rates();
            sample_load_memory(&self.executor.server);
            self.executor.server.stop_hot_keys_if_expired();
            if is_new_second {
                reload_tls_if_due(&self.executor.server);
                crate::commands::search::cron(&self.executor, second_ms);
            }
            crate::feed::cron(&mut self.executor);
            check_save_points(&self.executor.server);
            check_auto_rewrite(&self.executor.server);
            self.check_shutdown();
        }
        self.executor.scans_cron();
        self.executor.release_caches_if_trimming();
        self.check_capacity(is_new_second);
        self.evict_if_needed();
        self.redirect_blocked_clients();
        self.release_blocked_without_lease();
        self.reject_silent_candidates();
        if self.executor.worker_id == 0 {
            // This comes last, because a reading of the memory in use waits for that thread.
            let server = &self.executor.server;
            server.memory.monitor.tick(server, is_new_second);
        }
        if !self.is_active() {
            self.include_idle_conns();
        }
        self.park_if_unused();
    }

    /// Advances a pending shutdown. A signal waits for suspended transactions; a script that has
    /// not written notices the signal and stops.
    fn check_shutdown(&mut self) {
        if self.scheduler.is_empty() || !self.executor.server.status.has_shutdown_signal() {
            check_shutdown(&self.executor.server);
        } else if self.tasks.is_empty() {
            self.tasks.push(Task::new(|executor| {
                executor.with_barrier(|_| ()).map(|()| check_shutdown(&executor.server))
            }));
        }
    }

    /// Accounts for excess buffer capacity, and frees it if `shrinks` is set. That happens once a
    /// second, which costs little even if the capacity is needed again.
    fn check_capacity(&mut self, shrinks: bool) {
        let mut check = CapacityCheck::new(shrinks);
        check.exclude(&self.spare_capacity, |check| {
            check.visit(&mut self.ready);
            check.visit(&mut self.sending);
            check.visit(&mut self.waiting_with_input);
            check.visit(&mut self.handshakes);
            check.visit(&mut self.parked);
            check.visit(&mut self.paused);
            check.visit(&mut self.log_waiters);
            check.visit(&mut self.timers);
            check.visit(&mut self.ended_waits);
            check.visit(&mut self.stale_watches);
            check.visit(&mut self.inbox);
            check.visit(&mut self.to_close);
            check.visit(&mut self.received);
            check.visit(&mut self.outcomes);
            self.pushes.check_capacity(check);
            self.rebalancer.check_capacity(check);
        });
        self.round.check_capacity(&mut check);
        self.scheduler.check_capacity(&mut check);
        self.executor.clear_current_keys();
        self.executor.check_capacity(&mut check);
        let server = &self.executor.server;
        server.scripting.maintain(self.executor.worker_id, ticks_per_second(server), &mut check);
        self.executor.stats.excess_capacity.set(check.excess() as u64);
    }

    /// Frees what a large round has left in the buffers, if no further input is waiting. Their
    /// memory then depends on the number of workers that are busy at the same time.
    #[inline]
    pub(super) fn release_large_buffers(&mut self) {
        let server = &self.executor.server;
        let small_cache = 1..=server.worker_count() as u64 * SMALL_CACHE_BYTES_PER_WORKER;
        if server.worker_count() >= MANY_WORKERS
            && small_cache.contains(&server.config.maxmemory.get())
            && self.ready.is_empty()
        {
            let mut check = CapacityCheck::before_sleep();
            self.round.check_capacity(&mut check);
            self.executor.check_capacity(&mut check);
            self.executor.stats.excess_capacity.set(check.excess() as u64);
        }
    }

    /// Evicts keys if `maxmemory` is exceeded, even when no commands arrive.
    pub(super) fn evict_if_needed(&mut self) {
        if self.executor.store().compaction.memory_limit() == 0 {
            // Resets the state; no shard is accessed.
            self.executor.evict_if_needed();
        } else if self.enter_background_batch() {
            self.executor.evict_if_needed();
            self.executor.leave_batch();
        }
    }

    /// Runs the maintenance for some of the clients, so that each is visited about once a second.
    pub(super) fn clients_cron(&mut self, ticks_per_second: usize) {
        let token_count = self.conns.iter().next_back().map_or(0, |(last, _)| last + 1);
        let mut remaining = (self.conns.len() / ticks_per_second).max(CLIENTS_PER_TICK_MIN);
        for _ in 0..token_count {
            let token = self.client_cron_cursor % token_count;
            self.client_cron_cursor = token + 1;
            let Some(conn) = self.conns.get_mut(token) else { continue };
            conn.cron(&self.executor);
            conn.update_memory_usage(&self.executor.server.clients);
            if conn.pending_bytes() > 0 && conn.is_over_limits(&self.executor) {
                self.close(token);
            } else if conn.pending_bytes() > 0 {
                self.close_if_stalled(token);
            } else if conn.has_abandoned_wait(self.executor.now_ms) {
                self.close(token);
            }
            remaining -= 1;
            if remaining == 0 {
                break;
            }
        }
        self.evict_clients();
    }

    /// Closes a client that has stopped reading, if the unsent replies exceed their budget and it has one
    /// of the largest backlogs.
    fn close_if_stalled(&mut self, token: usize) {
        let (server, conn) = (self.executor.server.clone(), &mut self.conns[token]);
        let is_large = |bytes: usize| server.clients.summary().output_bytes_max / 2 <= bytes as u64;
        if conn.is_stalled(self.executor.now_ms)
            && server.is_over_reply_budget()
            && is_large(conn.pending_bytes())
        {
            self.executor.stats.client_output_buffer_limit_disconnections.add(1);
            tracing::warn!(
                "Closing client id={} addr={}, which has stopped reading {} bytes of replies: the \
                 unsent replies of all clients exceed {} bytes",
                conn.client.id,
                conn.client.info.addr,
                conn.pending_bytes(),
                server.reply_budget()
            );
            self.close(token);
            server.check_reply_budget();
        } else if conn.can_send_more || conn.is_ready_to_close() {
            self.sending.push(token);
        }
    }

    /// Closes the clients that have been idle for longer than `timeout`.
    pub(super) fn close_idle(&mut self) {
        let timeout_ms = self.executor.server.config.timeout.get() as u64 * 1000;
        if timeout_ms == 0 {
            return;
        }
        let now = self.executor.now_ms;
        let exempt = ClientFlags::PUBSUB.union(ClientFlags::MONITOR);
        let mut idle: Vec<usize> = self.conns.iter().map(|(token, _)| token).collect();
        idle.retain(|token| {
            let conn = &mut self.conns[*token];
            conn.idle_ms(now) >= timeout_ms && !conn.client.flags.intersects(exempt)
        });
        for token in idle {
            self.close(token);
        }
    }

    /// Closes the clients that use the most memory, until the total is within `maxmemory-clients`.
    pub(super) fn evict_clients(&mut self) {
        let server = self.executor.server.clone();
        let limit = server.client_memory_max();
        if limit == 0 {
            return;
        }
        let is_evictable = |info: &ClientInfo| {
            !info.flags().intersects(ClientFlags::NO_EVICT) && !info.killed.load(Ordering::Relaxed)
        };
        while server.clients.memory() > limit {
            let Some(info) = server.clients.largest(is_evictable) else { return };
            tracing::info!(
                "Evicting client: id={} addr={} tot-mem={}",
                info.id,
                info.addr,
                info.memory.load(Ordering::Relaxed)
            );
            info.killed.store(true, Ordering::Relaxed);
            // Another worker may have evicted the same client.
            if !server.clients.unregister_killed(&info) {
                continue;
            }
            self.executor.stats.evicted_clients.add(1);
            match self.find(info.conn()) {
                Some(token) => self.close(token),
                None => {
                    server.post_to_client(&info, |conn| Message::Kill { conn, after_reply: false })
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn cron_runs_after_the_clock_is_set_back() {
        let due = [6000, 5000, 4999, 4000, 3999].map(|now_ms| super::is_due(5000, now_ms));
        assert_eq!(due, [true, true, false, false, true]);
    }
}
