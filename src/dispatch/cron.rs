//! What a core does for its home shards now and then.

use std::sync::atomic::Ordering;

use super::core::{Busy, Core};
use super::work::{Progress, TURN_US, Work};
use crate::cluster::SlotSet;
use crate::config::Config;
use crate::keyspace::{Key, Volatile};
use crate::server::PauseFor;
use crate::stats::CoreStats;

/// What ticks may spend on expiry, in percent of the time, and how much more for each step of
/// `active-expire-effort` above the first.
const EXPIRE_PERCENT: u64 = 5;
const EXPIRE_PERCENT_MORE: u64 = 2;

/// What a tick may spend on the keys that a replica has to expire itself.
const REPLICA_KEYS_US: u64 = 1000;

/// How much of what a tick of expiry looked at was there after its time.
#[derive(Default)]
struct Staleness {
    expired: Volatile,
    /// As it was before, so far as it is known: shards in which nothing was due are not counted
    /// again.
    looked_at: Volatile,
}

impl Staleness {
    /// Lets the shares of this tick into the averages.
    fn note(&self, stats: &CoreStats) {
        let share = |part: usize, whole: usize| match whole {
            0 => 0,
            _ => part as u64 * 1_000_000 / whole as u64,
        };
        stats.stale_keys_ppm.approach(share(self.expired.keys, self.looked_at.keys));
        stats.stale_hashes_ppm.approach(share(self.expired.hashes, self.looked_at.hashes));
    }
}

/// What one tick may spend on expiry.
fn expire_budget_us(config: &Config) -> u64 {
    let more = config.active_expire_effort.get().saturating_sub(1) as u64 * EXPIRE_PERCENT_MORE;
    1_000_000 / ticks_per_second(config) * (EXPIRE_PERCENT + more) / 100
}

/// How often the loop does what is to be done now and then.
pub fn ticks_per_second(config: &Config) -> u64 {
    config.hz.get().clamp(1, 500) as u64
}

impl Core {
    /// Removes expired keys and hash fields from the home shards, for a bounded time.
    pub fn expire_some(&mut self) {
        let server = self.server.clone();
        let is_held_still = !server.testing.active_expire.load(Ordering::Relaxed)
            || server.keeps_expired(self.now_ms);
        if is_held_still || !self.enter() {
            return;
        }
        let budget_us = expire_budget_us(&server.config);
        let begin = self.ticks();
        let mut untold = begin;
        let (shards, cores) = (server.store.shards.count(), server.cores());
        let homes = (shards - self.id).div_ceil(cores);
        let mut stale = Staleness::default();
        for _ in 0..homes {
            // A tick that was cut short goes on where the one before ended, so that all have a turn.
            let home = self.expire_next % homes;
            let shard = self.id + home * cores;
            let mut finished = server.store.min_deadline(shard) > self.now_ms;
            if finished {
                stale.looked_at += self.volatile.get(home).copied().unwrap_or_default();
            }
            while !finished && self.is_entered() {
                // A busy shard is in use, and its keys are expired by that use.
                if !server.store.shards.try_lock(&mut self.held, shard) {
                    break;
                }
                let swept = self.keyspace(0).sweep(shard);
                // Whoever takes the shard next and misses the keys finds the event told.
                self.tell_of_expiry(&mut untold);
                self.commit();
                finished = swept.finished;
                stale.expired += swept.expired;
                stale.looked_at += swept.expired;
                if finished {
                    stale.looked_at += swept.left;
                    self.volatile.resize(homes, Volatile::default());
                    self.volatile[home] = swept.left;
                }
                if self.micros(self.ticks().wrapping_sub(begin)) > budget_us {
                    self.stats.expire_capped.add(1);
                    stale.note(&self.stats);
                    return self.end_expiry(begin, untold);
                }
            }
            self.expire_next = (self.expire_next + 1) % homes;
        }
        stale.note(&self.stats);
        self.end_expiry(begin, untold);
    }

    /// Removes what has expired of the keys that clients of this replica have set: nobody else tells it.
    pub fn expire_replica_keys(&mut self) {
        let server = self.server.clone();
        let keys = &server.store.replica_keys;
        let is_held_still = !server.testing.active_expire.load(Ordering::Relaxed);
        if keys.is_empty() || is_held_still || !self.enter() {
            return;
        }
        let begin = self.ticks();
        while let Some((db, name)) = keys.take() {
            let key = Key::new(&name);
            let shard = server.store.shards.of_slot(key.slot);
            let is_held = server.store.shards.try_lock(&mut self.held, shard);
            // A server that leads by now expires them as any other key.
            let stays = server.replication.is_replica()
                && (!is_held
                    || self.keyspace(db).peek(&key).is_some_and(|k| k.deadline().is_some()));
            self.commit();
            if stays {
                keys.remember(db, &name);
            }
            if self.micros(self.ticks().wrapping_sub(begin)) > REPLICA_KEYS_US {
                break;
            }
        }
        self.leave();
    }

    /// Leaves the batch that expiry began at a tick.
    fn end_expiry(&mut self, begin: u64, mut untold: u64) {
        self.tell_of_expiry(&mut untold);
        self.stats.expire_ticks.add(self.ticks().wrapping_sub(begin));
        self.leave();
    }

    /// Tells how long expiry has taken since the tick `untold`, and what in it did, if that is long
    /// enough to be told.
    fn tell_of_expiry(&mut self, untold: &mut u64) {
        self.tell_of_delays();
        let now = self.ticks();
        let millis = self.micros(now.wrapping_sub(*untold)) / 1000;
        let server = &self.server;
        if server.journal.note_delay(&server.config, "expire-cycle", millis, self.now_ms) {
            *untold = now;
        }
    }
}

/// Drops the keys of slots that this node lost, so far as they lie in the home shards of the core that does
/// it. Until then they are only in the way, since nobody is served them: clients go first.
pub fn drop_slots(mut slots: SlotSet) -> Work {
    let mut cursor = 0;
    Work::in_turns(move |core| {
        let (server, begin) = (core.server.clone(), core.ticks());
        // Replicas are catching up with the end of the log, which must not move meanwhile.
        let handovers = [PauseFor::Failover, PauseFor::Shutdown];
        if handovers.iter().any(|why| server.pause.is_for(*why, core.now_ms)) {
            return Progress::Busy;
        }
        let is_late = |core: &Core| core.micros(core.ticks().wrapping_sub(begin)) >= TURN_US;
        for slot in slots.clone().iter() {
            let shard = server.store.shards.of_slot(slot);
            if shard % server.cores() != core.id {
                slots.remove(slot);
                continue;
            }
            while slots.contains(slot) && server.store.shards.try_lock(&mut core.held, shard) {
                let step = core.drop_leftover_step(slot, &mut cursor);
                core.commit();
                match step {
                    Ok(true) => _ = slots.remove(slot),
                    Ok(false) => {}
                    Err(Busy) => break,
                }
                if is_late(core) {
                    return Progress::More;
                }
            }
        }
        if slots.is_empty() { Progress::Done } else { Progress::Busy }
    })
}

impl Core {
    /// Drops some keys of a lost slot, whose shard is locked. Returns whether nothing is left to
    /// do, or [`Busy`] while an offloaded command has some of the keys. A replica drops nothing:
    /// only its primary's stream changes its data.
    fn drop_leftover_step(&mut self, slot: u16, cursor: &mut u64) -> Result<bool, Busy> {
        let server = self.server.clone();
        // The mark is gone if the slot has been emptied because it comes back.
        if !server.store.leftovers.has(slot) || server.replication.is_replica() {
            return Ok(true);
        }
        if !server.store.leaving.is_slot_whole(slot, self.now_ms) {
            return Err(Busy);
        }
        if self.keyspace(0).shrink_slot(slot, cursor) {
            return Ok(false);
        }
        server.store.leftovers.remove(slot);
        self.keyspace(0).drop_slot(slot);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_takes_the_same_share_of_the_time_however_often_it_runs() {
        let config = Config::default();
        let budget = |hz, effort| {
            config.hz.store(hz);
            config.active_expire_effort.store(effort);
            expire_budget_us(&config)
        };
        assert_eq!([budget(10, 1), budget(100, 1), budget(500, 1)], [5_000, 500, 100]);
        assert_eq!([budget(10, 2), budget(10, 10)], [7_000, 23_000]);
    }
}
