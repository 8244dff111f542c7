//! The steps that delete expired keys and trim change feeds.

use tsubame_base::sys::monotonic_ms;
use tsubame_storage::keyspace::{ColdExpiries, EVICTION_BATCH_MAX, Key};

use super::cycle::{Cycle, REPEAT_MS};
use crate::dispatch::executor::Executor;
use crate::dispatch::{BackgroundWriter, ticks_per_second};
use crate::memory_policy::{Relief, Shortfall, reserve, shortage};
use crate::server::feed_stream;

/// A worker's search for expired keys, which passes all shards.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct GarbageSearch {
    /// The shards that all searches have passed, and the current one.
    position: usize,
    passed_shards: usize,
    /// The monotonic time of the first step of the current search.
    started_ms: Option<u64>,
    /// The Unix time at which the last search ended, and the pause that follows it.
    ended_ms: u64,
    pause_ms: u64,
    /// The databases in which that search has left keys for a change feed. They have no pause.
    delayed_dbs: Vec<u16>,
}

impl GarbageSearch {
    /// Returns `true` if a search may find keys in a database, or in any.
    #[inline]
    pub(super) fn is_due(&self, db: Option<u16>, now_ms: u64) -> bool {
        now_ms.abs_diff(self.ended_ms) >= self.pause_ms || self.has_delayed_keys(db)
    }

    #[inline]
    fn has_delayed_keys(&self, db: Option<u16>) -> bool {
        self.delayed_dbs.iter().any(|it| db.is_none_or(|db| db == *it))
    }
}

impl Executor {
    /// Deletes some expired keys, in any shard. Those that wait for a change feed are deleted only
    /// above the limit.
    pub(super) fn expire_step(&mut self, cycle: &mut Cycle<'_>) -> Relief {
        let server = self.server.clone();
        let (store, shard_count) = (&server.engine.store, server.engine.store.shards.count());
        let has_feeds = server.config.change_feed.is_set();
        let retry_ms = |db| has_feeds.then(|| store.outboxes.expiry_retry_ms(db)).flatten();
        let is_over = cycle.limit.hard.is_some_and(|hard| cycle.usage.used > hard);
        if is_over && has_feeds {
            store.outboxes.lift_expiry_delays(cycle.db);
        } else if retry_ms(None).is_some_and(|at| monotonic_ms() < at + REPEAT_MS) {
            // A feed has recently delayed a key. The cron deletes the other keys.
            // The search stays due, so that it precedes any loss.
            cycle.has_delayed_expiry = true;
            return Err(Shortfall::Exhausted);
        }
        let started_ms = *self.worker.cron.garbage.started_ms.get_or_insert_with(monotonic_ms);
        let first_shard = self.worker_id * shard_count / server.worker_count();
        let may_expire = self.may_expire_actively() && !store.outboxes.has_backpressure();
        while may_expire && self.worker.cron.garbage.passed_shards < shard_count {
            let shard = (first_shard + self.worker.cron.garbage.position) % shard_count;
            let is_due = store.min_expiry(shard) <= self.now_ms;
            let swept = (is_due && store.shards.spin_lock(&mut self.held, shard)).then(|| {
                // The cron takes the keys whose values must first be read from tiered storage.
                let mut cold = ColdExpiries { is_closed: true, ..ColdExpiries::default() };
                let swept = self.keyspace(0).active_expire_step(shard, &mut cold);
                self.commit();
                swept
            });
            if swept.as_ref().is_none_or(|it| it.finished) {
                self.worker.cron.garbage.position += 1;
                self.worker.cron.garbage.passed_shards += 1;
            }
            match swept {
                None => {}
                // The step that finishes a shard finds nothing.
                Some(it) if !cycle.usage.is_overflowing || it.finished => return Ok(()),
                // An overflowing cache goes on while that frees a substantial part of a batch of
                // evictions. The cron finds a few keys at less cost, several in one pass.
                Some(it)
                    if (it.expired.keys + it.expired.hashes) as u64
                        >= reserve(EVICTION_BATCH_MAX as u64) =>
                {
                    return Ok(());
                }
                Some(_) => break,
            }
        }
        let search = &mut self.worker.cron.garbage;
        (search.passed_shards, search.started_ms, search.ended_ms) = (0, None, self.now_ms);
        search.pause_ms = 1000 / ticks_per_second(&server);
        let feeds = server.config.change_feed.all();
        let dbs = feeds.iter().map(|feed| feed.db);
        search.delayed_dbs = dbs.filter(|db| retry_ms(Some(*db)) >= Some(started_ms)).collect();
        match is_over && search.has_delayed_keys(cycle.db) {
            true => Err(Shortfall::Waiting),
            false => Err(Shortfall::Exhausted),
        }
    }

    /// Trims one stream of a feed: its acknowledged entries, or the unread ones beyond its share.
    pub(super) fn trim_feeds(&mut self, cycle: &Cycle<'_>, takes_unread: bool) -> Relief {
        let (server, bytes) = (self.server.clone(), shortage(cycle.limit, &cycle.usage));
        let mut result = Err(Shortfall::Exhausted);
        if !self.may_write(BackgroundWriter::FeedDelivery) {
            return result;
        }
        for feed in server.config.change_feed.all().clone().iter() {
            let key = Key::new(feed.stream.as_bytes());
            if cycle.db.map_or(feed.db >= self.store().databases(), |db| db != feed.db)
                || takes_unread && !feed_stream::exceeds_share(&server, feed.db, &key)
            {
                continue;
            } else if !self.spin_latch(key.slot) || self.keyspace(feed.db).is_locked(key.id()) {
                self.release();
                // A cache does not stop for a stream that may have nothing to give.
                if takes_unread || !cycle.usage.is_overflowing {
                    result = Err(Shortfall::Waiting);
                }
                continue;
            }
            let has_trimmed = !self.store().is_slot_hidden(key.slot)
                && feed_stream::release(
                    &server,
                    &mut self.keyspace(feed.db),
                    &key,
                    bytes,
                    takes_unread,
                );
            self.effects.log.end_transaction();
            self.commit();
            if has_trimmed {
                return Ok(());
            }
        }
        result
    }
}
