//! The sweeps that make the idle entries of a shard compact.
//!
//! A change of encoding is not a write, so this module accesses the tables directly and bypasses
//! the write hooks.

use std::ops::Range;

use tsubame_types::table::Pointer;

use super::Compressor;
use crate::keyspace::access::AccessClock;
use crate::keyspace::db::TableId;
use crate::keyspace::entry::{Entry, Occasion};
use crate::keyspace::locks::LockedKeys;
use crate::keyspace::view::Keyspace;

/// A step ends after about this many entries, or after the first bucket in which it finds work.
const STEP_ENTRIES: usize = 16;

/// The seconds without an access after which an entry is idle, for each kind of sweep.
const BACKGROUND_IDLE_S: u32 = 10;
const URGENT_IDLE_S: u32 = 2;

/// Each shard has one position for each kind of sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sweep {
    /// Takes the entries that have been idle for some time. If memory `is_short`, other strings
    /// also become samples for the first dictionary.
    Background { is_short: bool },
    /// Runs before an eviction. Also takes the entries that have not been accessed since it last
    /// passed them, as in the CLOCK algorithm.
    Urgent,
}

/// The position of a sweep within a shard.
#[derive(Debug, Default, Clone, Copy)]
pub(in crate::keyspace) struct SweepCursor {
    position: u64,
    table: u32,
    db: u16,
    /// The generation of dictionaries at the start of this lap.
    generation: u32,
    /// This is the first lap of that generation, so incompressible entries are tried again.
    retries: bool,
}

/// The entries that one step has seen.
#[derive(Debug, Default, Clone, Copy)]
pub struct SweepStep {
    pub visited: usize,
    /// Those that it has made compact, and the memory that this has freed in bytes.
    pub compacted: usize,
    pub freed_bytes: usize,
    /// Those that it has taken as samples, and those that it has tried without success.
    pub sampled: usize,
    rejected: usize,
    /// Those that a later lap should take, because they are not idle, or because they are locked.
    pub postponed: usize,
    pub locked: usize,
    /// The step has reached the end of the shard.
    pub has_ended_lap: bool,
}

impl Keyspace<'_> {
    /// Advances a sweep through a latched shard by a few entries.
    pub fn sweep_step(
        &mut self,
        shard: usize,
        sweep: Sweep,
        compressor: &mut Compressor<'_>,
    ) -> SweepStep {
        let (compaction, clock) = (&self.store.compaction, self.access_clock());
        let (lens, occasion) = (compaction.string_lens(), compaction.occasion(Occasion::Idle));
        let (shard, which) = (self.shard_mut(shard), usize::from(sweep == Sweep::Urgent));
        let (mut cursor, generation) = (shard.sweeps[which], compaction.dictionaries.generation());
        if cursor.generation != generation {
            cursor = SweepCursor { generation, retries: true, ..SweepCursor::default() };
        }
        let (step, retries) = (SweepStep::default(), cursor.retries);
        let mut visitor = Visitor { sweep, clock, lens, occasion, retries, compressor, step };
        for _ in 0..STEP_ENTRIES {
            let Some((number, db, locked)) = shard.next_db_and_locks(cursor.db) else {
                cursor = SweepCursor { generation, ..SweepCursor::default() };
                visitor.step.has_ended_lap = true;
                break;
            };
            if number != cursor.db {
                (cursor.db, cursor.table, cursor.position) = (number, 0, 0);
            }
            let Some(table) = db.tables.get_mut(cursor.table as TableId) else {
                (cursor.db, cursor.table, cursor.position) = (number + 1, 0, 0);
                continue;
            };
            cursor.position = table.scan_mut(cursor.position, |entry| visitor.visit(entry, locked));
            cursor.table += u32::from(cursor.position == 0);
            let SweepStep { visited, compacted, rejected, .. } = visitor.step;
            if visited >= STEP_ENTRIES || compacted + rejected > 0 {
                break;
            }
        }
        shard.sweeps[which] = cursor;
        visitor.step
    }
}

struct Visitor<'a, 'c> {
    sweep: Sweep,
    clock: AccessClock,
    /// The lengths of the strings to compress.
    lens: Range<usize>,
    occasion: Occasion,
    retries: bool,
    compressor: &'a mut Compressor<'c>,
    step: SweepStep,
}

impl Visitor<'_, '_> {
    fn visit(&mut self, entry: &mut Entry, locked: &LockedKeys) {
        self.step.visited += 1;
        if entry.is_incompressible() {
            if !self.retries {
                return;
            }
            entry.set_incompressible(false);
        }
        let is_string = entry.plain_text().is_some_and(|it| super::is_candidate(it, &self.lens));
        // Such a value can grow a little.
        let is_moved = self.sweep == (Sweep::Background { is_short: false })
            && !self.lens.is_empty()
            && entry.has_obsolete_dictionary();
        if !is_string && !is_moved && !entry.is_small_collection() {
            return;
        }
        if !locked.is_empty() && locked.contains(entry.hash()) {
            self.step.locked += 1;
            return;
        }
        if !(self.is_idle(entry, is_string) || self.occasion == Occasion::Forced)
            || is_string && self.compressor.is_waiting()
        {
            self.step.postponed += 1;
            return;
        }
        let before = entry.allocated_bytes();
        let is_compact = match is_string {
            true => entry.compress(self.compressor),
            false if is_moved => entry.recompress(self.compressor),
            false => entry.compact_collection(self.occasion),
        };
        *(if is_compact { &mut self.step.compacted } else { &mut self.step.rejected }) += 1;
        self.step.sampled += std::mem::take(&mut self.compressor.sampled);
        self.step.freed_bytes += before.saturating_sub(entry.allocated_bytes());
    }

    fn is_idle(&self, entry: &mut Entry, is_string: bool) -> bool {
        let is_idle_for = |seconds| self.clock.is_idle_for(entry.access(), seconds);
        match (self.sweep, self.clock.sees_reads()) {
            (Sweep::Background { is_short: true }, _)
                if is_string && self.compressor.needs_first_samples() =>
            {
                true
            }
            (Sweep::Background { .. }, true) => is_idle_for(BACKGROUND_IDLE_S),
            (Sweep::Background { .. }, false) => {
                is_idle_for(BACKGROUND_IDLE_S) && entry.mark_idle()
            }
            (Sweep::Urgent, sees_reads) => {
                sees_reads && is_idle_for(URGENT_IDLE_S) || entry.mark_idle()
            }
        }
    }
}
