//! What is done at every tick: timers, idle and greedy clients, expiry, eviction.

use std::sync::atomic::Ordering;

use super::EventLoop;
use crate::dispatch::{Work, ticks_per_second};
use crate::session::{ClientFlags, ClientInfo, Message};
use crate::sys::RoomCheck;

/// Clients that are looked after at every tick, if there are as many.
const TENDED_MIN: usize = 5;

impl EventLoop {
    pub(super) fn tick(&mut self) {
        let now = self.core.now_ms;
        let hz = ticks_per_second(&self.core.server.config);
        self.next_tick_ms = now + 1000 / hz;
        if self.core.server.testing.cron_paused.load(Ordering::Relaxed) {
            return;
        }
        // Whoever was put aside is told when to try again; a script that waits for the gate's line is not.
        self.retry();
        let a_second_passed = now >= self.next_second_ms;
        if a_second_passed {
            self.next_second_ms = now + 1000;
            self.close_idle();
        }
        self.tend_clients(hz as usize);
        if self.core.id == 0 {
            if a_second_passed || self.core.server.config.maxmemory.get() != 0 {
                self.core.server.correct_accounting();
            }
            self.core.server.sample_rates();
            self.core.server.end_old_hot_keys();
            if a_second_passed {
                self.core.server.heed_tls_files();
                self.core.server.forget_start(now);
            }
            self.core.server.heed_save_points();
            self.core.server.heed_aof_growth();
            self.heed_shutdown();
            self.core.expire_replica_keys();
        }
        self.core.expire_some();
        self.core.tend_tracked_keys();
        self.check_room(a_second_passed);
        self.make_room();
        self.redirect_waiters();
    }

    /// A signal waits for long steps; a script that has not written sees that, and ends.
    fn heed_shutdown(&mut self) {
        if self.beside.is_empty() || !self.core.server.shutdown.is_asked() {
            self.core.server.heed_shutdown();
        } else if self.works.is_empty() {
            self.works.push(Work::new(|core| {
                core.with_gate(|_| ()).map(|()| core.server.heed_shutdown())
            }));
        }
    }

    /// Counts the room that buffers have beyond the usual, and has them give it back once a second: a
    /// loop that needs it all the time hardly notices.
    fn check_room(&mut self, shrinks: bool) {
        let mut check = RoomCheck::new(shrinks);
        check.exclude(&self.spare, |check| {
            check.look(&mut self.ready);
            check.look(&mut self.greeting);
            check.look(&mut self.aside);
            check.look(&mut self.paused);
            check.look(&mut self.held);
            check.look(&mut self.timers);
            check.look(&mut self.ended);
            check.look(&mut self.unwatched);
            check.look(&mut self.inbox);
            check.look(&mut self.closed);
            check.look(&mut self.received);
            check.look(&mut self.outcomes);
        });
        self.round.check_room(&mut check);
        self.beside.check_room(&mut check);
        self.core.check_room(&mut check);
        let server = &self.core.server;
        server.scripting.tend(self.core.id, ticks_per_second(&server.config), &mut check);
        self.core.stats.spare_room.set(check.excess() as u64);
    }

    /// Evicts keys if there is too little memory, also when no client says anything.
    pub(super) fn make_room(&mut self) {
        if self.core.server.config.maxmemory.get() == 0 {
            // Resets the state; no shard is accessed.
            self.core.make_room();
        } else if self.core.enter() {
            self.core.make_room();
            self.core.leave();
        }
    }

    /// Looks after a share of the clients, so that each has its turn at least once a second.
    pub(super) fn tend_clients(&mut self, ticks_per_second: usize) {
        let places = self.conns.iter().next_back().map_or(0, |(last, _)| last + 1);
        let mut left = (self.conns.len() / ticks_per_second).max(TENDED_MIN);
        for _ in 0..places {
            let slot = self.tend_next % places;
            self.tend_next = slot + 1;
            let Some(conn) = self.conns.get_mut(slot) else { continue };
            conn.tend(&self.core);
            conn.note_memory(&self.core.server.clients);
            if conn.pending_bytes() > 0 && conn.is_over_limits(&self.core) {
                self.close(slot);
            }
            left -= 1;
            if left == 0 {
                break;
            }
        }
        self.evict_clients();
    }

    /// Closes the clients that have been idle for longer than `timeout`.
    pub(super) fn close_idle(&mut self) {
        let timeout_ms = self.core.server.config.timeout.get() as u64 * 1000;
        if timeout_ms == 0 {
            return;
        }
        let now = self.core.now_ms;
        let exempt = ClientFlags::PUBSUB.or(ClientFlags::MONITOR);
        let mut idle: Vec<usize> = self.conns.iter().map(|(slot, _)| slot).collect();
        idle.retain(|slot| {
            let conn = &mut self.conns[*slot];
            conn.idle_ms(now) >= timeout_ms && !conn.client.flags.has(exempt)
        });
        for slot in idle {
            self.close(slot);
        }
    }

    /// Closes the clients that take most, until all together take no more than `maxmemory-clients`.
    pub(super) fn evict_clients(&mut self) {
        let server = self.core.server.clone();
        let limit = server.client_memory_max();
        if limit == 0 {
            return;
        }
        let may_go = |info: &ClientInfo| {
            !info.flags().has(ClientFlags::NO_EVICT) && !info.killed.load(Ordering::Relaxed)
        };
        while server.clients.memory() > limit {
            let Some(info) = server.clients.largest(may_go) else { return };
            tracing::info!(
                "Evicting client: id={} addr={} tot-mem={}",
                info.id,
                info.addr,
                info.memory.load(Ordering::Relaxed)
            );
            info.killed.store(true, Ordering::Relaxed);
            // Another core may have had the same idea.
            if !server.clients.dismiss(&info) {
                continue;
            }
            self.core.stats.evicted_clients.add(1);
            if usize::from(info.conn.core) == self.core.id {
                self.close(info.conn.slot as usize);
            } else {
                server.post(
                    usize::from(info.conn.core),
                    Message::Kill { conn: info.conn, gently: false },
                );
            }
        }
    }
}
