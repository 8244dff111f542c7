//! The sweeps that make the pending entries of a shard compact.
//!
//! A sweep passes the databases of a shard, including those that are being loaded, and runs a *lap*
//! through each one that has pending bytes. A change of form is not a write, so this module accesses
//! the tables directly and bypasses the write hooks.

use std::sync::atomic::Ordering;

use tsubame_types::table::Pointer;

use super::{Attempt, Compressor};
use crate::keyspace::layout::db::Db;
use crate::keyspace::layout::shard_data::ShardData;
use crate::keyspace::memory::access::AccessClock;
use crate::keyspace::memory::db_memory::DbMemory;
use crate::keyspace::store::Store;
use crate::keyspace::transaction::locks::LockedKeys;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;

/// A step ends after this many buckets, or when it has tried this many bytes.
pub(crate) const STEP_BUCKETS: usize = 16;
const STEP_BYTES: usize = 2048;

/// A smaller value counts as this much work.
const TRIED_BYTES_MIN: usize = 256;

/// The nodes of a value after which a lap moves on to other keys. The background sweep stays for
/// about as long as the other keys take, within these limits. The urgent sweep only needs memory,
/// so it stays for the maximum.
const REPEATS_MIN: usize = 256;
const REPEATS_MAX: usize = 16_384;

/// Visiting this many keys takes about as long as compressing a node.
const VISITS_PER_NODE: usize = 32;

/// The seconds without an access after which an entry is idle.
pub(super) const IDLE_S: u32 = 10;

/// While memory is plentiful, a value is not worth compacting unless it lives for this many seconds.
const SHORT_LIFE_S: u32 = 65;

/// A list or stream that is in use is compressed if it has had this many pending bytes for that time.
const BACKLOG_BYTES_MIN: usize = 1 << 20;

/// The background sweep leaves a longer string that is changed in place, such as a bitmap.
const EDITED_STRING_BYTES_MAX: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sweep {
    /// Takes the entries that have been idle for some time.
    Background,
    /// Runs when memory is short.
    Urgent {
        /// It skips a database that has fewer pending bytes per 1,000 keys.
        density_min: u64,
        depth: Depth,
        /// It skips all databases but this one.
        only_db: Option<u16>,
    },
}

/// The entries that an urgent sweep takes besides the idle ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Those that have not been accessed since they were created.
    Unused,
    /// Also those that have not been accessed since it last passed them, as in the CLOCK algorithm.
    LeastRecent,
    All,
}

/// The position of a sweep within a shard.
#[derive(Debug, Default, Clone, Copy)]
pub struct SweepPosition {
    db: u16,
    is_in_staged: bool,
    is_in_lap: bool,
}

/// The position within a database, which all sweeps share.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Lap {
    cursor: u64,
    /// The pending bytes of the entries that it has passed.
    left_bytes: i64,
    table: u16,
    /// The generation of dictionaries, and whether compression was off, when it started.
    generation: u16,
    is_compression_off: bool,
    /// One of the two has changed, so rejected values are tried again.
    retries: bool,
    retries_nodes: bool,
    /// The generation has changed during this lap, so the next one retries too.
    retries_again: bool,
    /// The steps for which it has stayed at this bucket, to try the nodes of its values.
    repeats: u16,
}

/// What one step has done. The sizes are pending bytes.
#[derive(Debug, Default, Clone, Copy)]
pub struct SweepStep {
    pub visited: usize,
    /// What it has made compact, rejected or taken as a sample.
    pub tried_bytes: usize,
    /// What it has left because it is in use.
    pub spared_bytes: usize,
    /// Another lap may find work even if the keyspace does not change.
    pub needs_another_lap: bool,
    /// It has left a value whose nodes are due, so the next lap should start at once.
    pub has_left_nodes: bool,
    /// The step has reached the end of the shard, and has reset the position.
    pub has_ended_shard: bool,
}

impl Keyspace<'_> {
    /// Advances a sweep through a latched shard by a few entries.
    pub fn sweep_step(
        &mut self,
        shard: usize,
        position: &mut SweepPosition,
        sweep: Sweep,
        compressor: &mut Compressor<'_>,
    ) -> SweepStep {
        let (store, clock, now_ms) = (self.store, self.access_clock(), self.now_ms);
        let ShardData { dbs, staged, locked, .. } = self.shard_mut(shard);
        let step = SweepStep::default();
        let only_db = if let Sweep::Urgent { only_db, .. } = sweep { only_db } else { None };
        let repeats_max = match sweep {
            Sweep::Background => dbs.values().map(Db::len).sum::<usize>() / VISITS_PER_NODE,
            Sweep::Urgent { .. } => REPEATS_MAX,
        };
        let repeats_max = repeats_max.clamp(REPEATS_MIN, REPEATS_MAX);
        let mut visitor =
            Visitor { store, sweep, clock, now_ms, repeats_max, locked, compressor, step };
        for _ in 0..STEP_BUCKETS {
            let dbs = if position.is_in_staged { staged.as_deref_mut() } else { Some(&mut *dbs) };
            let first = position.db.max(only_db.unwrap_or(0));
            let number = dbs.as_ref().and_then(|dbs| Some(dbs.iter_from(first).next()?.0));
            let number = number.filter(|number| only_db.is_none_or(|db| db == *number));
            let Some((dbs, number)) = dbs.zip(number) else {
                let is_in_staged = !position.is_in_staged;
                *position = SweepPosition { is_in_staged, ..SweepPosition::default() };
                if is_in_staged {
                    continue;
                }
                visitor.step.has_ended_shard = true;
                break;
            };
            let db = dbs.get_mut(number);
            db.close_entry(None);
            db.close_charge(0);
            position.is_in_lap =
                (position.is_in_lap || visitor.joins_lap(db)) && visitor.advance(db);
            db.publish_memory(true);
            position.db = number + u16::from(!position.is_in_lap);
            if position.is_in_lap {
                break;
            }
        }
        visitor.step
    }
}

struct Visitor<'a, 'c> {
    store: &'a Store,
    sweep: Sweep,
    clock: AccessClock<'a>,
    now_ms: u64,
    repeats_max: usize,
    locked: &'a LockedKeys,
    compressor: &'a mut Compressor<'c>,
    step: SweepStep,
}

impl Visitor<'_, '_> {
    /// Returns `true` if the database is worth a lap.
    fn joins_lap(&mut self, db: &mut Db) -> bool {
        db.pending.record_sweep(0);
        let generation = self.store.compaction.dictionaries.generation() as u16;
        let (old, is_compression_off) = (db.lap, !self.store.config.string_compression.get());
        let is_under_way = (old.table, old.cursor) != (0, 0) && !old.is_compression_off;
        if old.generation != generation && is_under_way && !is_compression_off {
            // If each generation restarted the lap, a long one might never end.
            db.lap = Lap { generation, retries: true, retries_again: true, ..old };
        } else if (old.generation, old.is_compression_off) != (generation, is_compression_off) {
            let retries = !is_compression_off;
            let retries_nodes = retries && (old.retries_nodes || old.is_compression_off);
            db.lap =
                Lap { generation, is_compression_off, retries, retries_nodes, ..Lap::default() };
        }
        let bytes = db.pending.get();
        let joins = match self.sweep {
            Sweep::Background => bytes != 0 || db.lap.retries || self.store.compaction.is_forced,
            Sweep::Urgent { density_min, .. } => {
                bytes > 0 && 1000 * bytes as u64 >= density_min.saturating_mul(db.len() as u64)
            }
        };
        self.step.needs_another_lap |= joins && (db.lap.table, db.lap.cursor) != (0, 0);
        joins
    }

    /// Visits a few buckets. Returns `false` at the end of the lap.
    fn advance(&mut self, Db { tables, pending, lap, memory, .. }: &mut Db) -> bool {
        if (lap.table, lap.cursor) == (0, 0) {
            pending.start_lap();
        }
        let mut change = 0;
        for _ in 0..STEP_BUCKETS {
            let Some(table) = tables.get_mut(usize::from(lap.table)) else { break };
            let (mut left_bytes, mut has_more) = (0, false);
            let next = table.scan_mut(lap.cursor, |entry| {
                self.step.visited += 1;
                let before = entry.pending_bytes();
                if before > 0 || lap.retries || self.store.compaction.is_forced {
                    has_more |=
                        DbMemory::track(memory, lap.table.into(), entry, |it| self.visit(it, lap));
                    let after = entry.pending_bytes() as i64;
                    (left_bytes, change) = (left_bytes + after, change + after - before as i64);
                }
            });
            let stays = has_more && usize::from(lap.repeats) + 1 < self.repeats_max;
            lap.repeats = if stays { lap.repeats + 1 } else { 0 };
            self.step.needs_another_lap |= has_more;
            self.step.has_left_nodes |= has_more && !stays;
            if !stays {
                (lap.cursor, lap.table) = (next, lap.table + u16::from(next == 0));
                lap.left_bytes += left_bytes;
            }
            if self.step.tried_bytes >= STEP_BYTES {
                break;
            }
        }
        pending.record_sweep(change);
        let continues = usize::from(lap.table) < tables.len();
        if !continues {
            pending.end_lap(lap.left_bytes);
            let Lap { generation, is_compression_off, retries_again: retries, .. } = *lap;
            *lap = Lap { generation, is_compression_off, retries, ..Lap::default() };
            self.step.needs_another_lap |= retries;
        }
        continues
    }

    /// Returns `true` if the entry needs further steps.
    fn visit(&mut self, entry: &mut Entry, lap: &Lap) -> bool {
        let compaction = &self.store.compaction;
        if !self.locked.is_empty() && self.locked.contains(entry.hash()) {
            self.step.needs_another_lap = true;
            return false;
        } else if entry.compressible_nodes().is_some() {
            return self.visit_nodes(entry, lap);
        } else if lap.repeats > 0 {
            return false;
        }
        if lap.retries {
            entry.set_incompressible(false);
            if entry.has_obsolete_dictionary() && entry.recompress(self.compressor) {
                self.step.tried_bytes += entry.size();
            }
        }
        let bytes = entry.pending_bytes();
        if !compaction.is_forced {
            let is_edited = entry.is_raw_encoded() && bytes > EDITED_STRING_BYTES_MAX;
            if bytes == 0
                || self.sweep == Sweep::Background && (is_edited || self.expires_soon(entry))
            {
                return false;
            } else if !self.is_idle(entry) {
                return self.spare(bytes);
            }
        }
        if compaction.compact_flat_value(entry, self.compressor) != Attempt::Deferred {
            self.step.tried_bytes += bytes.max(TRIED_BYTES_MIN * usize::from(bytes > 0));
        }
        false
    }

    fn visit_nodes(&mut self, entry: &mut Entry, lap: &Lap) -> bool {
        // An access to a queue says nothing about its inner nodes.
        let is_due = self.store.compaction.is_forced
            || lap.repeats > 0
            || self.clock.is_idle_for(entry.access(), IDLE_S);
        let Some(nodes) = entry.compressible_nodes() else { return false };
        if lap.retries_nodes && lap.repeats == 0 {
            nodes.set_pending(true);
        }
        let (bytes, idle_ms) = (nodes.pending_bytes(), u64::from(IDLE_S) * 1000);
        // Retiring a prefix frees too little for an urgent sweep.
        if bytes <= usize::from(self.sweep != Sweep::Background && nodes.is_retiring_text()) {
            return false;
        } else if !self.store.compresses_nodes() {
            nodes.set_pending(false);
        } else if is_due
            || match self.sweep {
                Sweep::Background => {
                    (bytes >= BACKLOG_BYTES_MIN || nodes.is_retiring_text())
                        && nodes.pending_for_ms(self.now_ms) >= idle_ms
                }
                Sweep::Urgent { depth, .. } => {
                    depth != Depth::Unused || !nodes.is_interior_in_use(self.now_ms, idle_ms)
                }
            }
        {
            nodes.compress_step();
        } else {
            return self.spare(bytes);
        }
        self.step.tried_bytes += STEP_BYTES;
        nodes.pending_bytes() > 0
    }

    fn spare(&mut self, bytes: usize) -> bool {
        self.step.spared_bytes += bytes;
        self.step.needs_another_lap = true;
        false
    }

    /// A write that extends the entry's life causes another lap.
    fn expires_soon(&self, entry: &Entry) -> bool {
        let soon_ms = self.now_ms + u64::from(SHORT_LIFE_S - IDLE_S) * 1000;
        entry.expires_at_ms().is_some_and(|at| at <= soon_ms)
            && self.store.compaction.has_room.load(Ordering::Relaxed)
    }

    fn is_idle(&self, entry: &mut Entry) -> bool {
        let waits = self.sweep == Sweep::Background
            && self.store.compaction.expects_turnover.load(Ordering::Relaxed);
        let idle_s = if waits { SHORT_LIFE_S } else { IDLE_S };
        let (is_old, sees_reads) =
            (self.clock.is_idle_for(entry.access(), idle_s), self.clock.sees_reads());
        match self.sweep {
            Sweep::Background => is_old && (sees_reads || entry.mark_idle()),
            Sweep::Urgent { depth: Depth::All, .. } => true,
            Sweep::Urgent { .. } if is_old && sees_reads => true,
            Sweep::Urgent { depth: Depth::Unused, .. } => entry.is_idle(),
            Sweep::Urgent { depth: Depth::LeastRecent, .. } => entry.mark_idle(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tsubame_types::hash::Ttl;

    use super::*;
    use crate::key::Key;
    use crate::keyspace::Urgency;
    use crate::keyspace::tests::{SMALL_KEYS, with_crowded_shard};

    /// Returns whether the background sweep tries a string that was written `age_s` seconds ago.
    fn is_tried(age_s: u64, ttl_s: Option<u64>, [has_room, expects_turnover]: [bool; 2]) -> bool {
        let mut is_tried = false;
        with_crowded_shard(|ks, _| {
            let (key, store) = (Key::new(b"a"), ks.store);
            store.compaction.has_room.store(has_room, Ordering::Relaxed);
            store.compaction.expects_turnover.store(expects_turnover, Ordering::Relaxed);
            let ttl = ttl_s.map_or(Ttl::Clear, |seconds| Ttl::At(ks.now_ms + 1000 * seconds));
            ks.set_string(&key, &[b'x'; 300], ttl);
            ks.now_ms += 1000 * age_s;
            let (shard, position) = (store.shards.of_slot(key.slot), &mut SweepPosition::default());
            assert!(store.has_pending_bytes(shard) && !store.has_pending_bytes(shard ^ 1));
            let compressor = &mut store.compaction.compressor(Urgency::Low);
            is_tried =
                ks.sweep_step(shard, position, Sweep::Background, compressor).tried_bytes > 0;
        });
        is_tried
    }

    #[test]
    fn short_lived_values_are_left_only_while_memory_is_plentiful() {
        let states = [[false, false], [true, false], [true, true]];
        let tried = |age_s, ttl_s| states.map(|state| is_tried(age_s, ttl_s, state));
        assert_eq!(tried(9, None), [false, false, false]);
        assert_eq!(tried(10, None), [true, true, false]);
        assert_eq!(tried(10, Some(60)), [true, false, false]);
        assert_eq!(tried(10, Some(3600)), [true, true, false]);
        assert_eq!(tried(70, None), [true, true, true]);
    }

    #[test]
    fn background_lap_leaves_long_lists_for_the_other_keys() {
        with_crowded_shard(|ks, shard| {
            ks.now_ms += 2000 * u64::from(IDLE_S);
            let compressor = &mut ks.store.compaction.compressor(Urgency::Low);
            let mut run_lap = || {
                let (mut position, mut total) = (SweepPosition::default(), SweepStep::default());
                while !total.has_ended_shard {
                    let step = ks.sweep_step(shard, &mut position, Sweep::Background, compressor);
                    total = SweepStep {
                        visited: total.visited + step.visited,
                        has_left_nodes: total.has_left_nodes || step.has_left_nodes,
                        ..step
                    };
                }
                total
            };
            let first = run_lap();
            assert!(first.has_left_nodes && first.visited as u64 > SMALL_KEYS);
            assert!((0..20).any(|_| !run_lap().has_left_nodes), "the lists are never finished");
        });
    }
}
