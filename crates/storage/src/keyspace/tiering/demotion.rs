//! Chooses the values that move to the SSD tier, with the CLOCK algorithm.
//!
//! The [`ClockHand`] passes over all entries. It marks a resident value as idle, and demotes one
//! that has stayed idle for a whole revolution. A clean value is freed at once. Any other is
//! serialized into a [`WriteBatch`], and freed after the write if it is still unchanged and idle.
//! The hand passes over the nodes of a long list or stream in the same way.

use tsubame_blocklog::Location;
use tsubame_types::snapshot::IncrementalSnapshot;
use tsubame_types::table::Pointer;

use super::immovable::ImmovableValues;
use super::node_demotion::{LongValueQueue, may_be_offloaded, moves_by_age, moves_by_nodes};
use super::write_batch::WriteBatch;
use crate::key::Key;
use crate::keyspace::compact::STEP_BUCKETS;
use crate::keyspace::layout::db::{Db, TableId};
use crate::keyspace::layout::shard_data::ShardData;
use crate::keyspace::memory::db_memory::DbMemory;
use crate::keyspace::memory::evict::EvictionOrder;
use crate::object::entry::{Entry, Residency, SIZE_SAMPLES};
use crate::object::obj::Obj;
use crate::tier::Tier;

/// A value is demoted only if that frees this many bytes.
const SAVED_BYTES_MIN: usize = 48;

/// A value of this size that keeps changing is expensive to write again. It is demoted in one of N
/// revolutions in which it is idle, so that clean and small values go first.
const REWRITTEN_BYTES_MIN: usize = 32 << 10;
const REWRITE_DIVISOR: u32 = 4;

/// A collection is not serialized if its memory exceeds the limit for records by this factor.
const MEMORY_FACTOR_MAX: usize = 4;

/// The ticket of a value that has turned out to be too large. Its write never ends, so the scan
/// skips it until it changes.
pub(crate) const TOO_LARGE_TICKET: u64 = u32::MAX as u64 * 4096;

/// The position of the scan within a shard. It holds no pointers, so the shard may change in any
/// way between steps.
#[derive(Debug, Default)]
pub struct ClockHand {
    /// The hand has passed the live databases, and is in those that are being loaded.
    is_in_staged: bool,
    db: u16,
    table: TableId,
    cursor: u64,
    long_values: LongValueQueue,
}

/// The settings and the results of one step of the scan.
pub struct DemotionScan<'a> {
    pub tier: &'a Tier,
    /// Receives the values that need a write. `None` if the device accepts no writes.
    pub batch: Option<&'a mut WriteBatch>,
    /// Demote values even if they are not idle.
    pub is_forced: bool,
    /// Demote only the old chunks of time series, and mark no value as idle.
    pub is_by_age: bool,
    /// The writes with tickets up to this one have ended.
    pub ended_ticket: u64,
    pub last_ticket: &'a mut u64,
    /// The memory of the values that could be demoted, whether they were idle or not.
    pub eligible_bytes: u64,
    /// The memory of the values that were freed or added to the batch.
    pub demoted_bytes: u64,
    /// Receives the values that must stay in memory.
    pub immovable: &'a mut ImmovableValues,
    pub eviction_order: EvictionOrder<'a>,
    /// The hand waits for a long value that a command is using.
    pub is_waiting: bool,
    /// The hand has skipped such a value, so `eligible_bytes` is incomplete.
    pub has_skipped: bool,
}

impl ClockHand {
    /// Visits the entries of a few buckets, and demotes about one batch at most. Returns
    /// `true` at the end of the shard, and is then ready for the next one.
    pub fn advance(&mut self, shard: &mut ShardData, scan: &mut DemotionScan<'_>) -> bool {
        let ShardData { dbs, staged, locked, .. } = shard;
        let mut remaining = STEP_BUCKETS;
        while remaining > 0 {
            let dbs = if self.is_in_staged { staged.as_deref_mut() } else { Some(&mut *dbs) };
            if !self.long_values.is_empty() {
                self.long_values.step(dbs, |hash| locked.contains(hash), scan);
                break;
            }
            let next = dbs.as_ref().and_then(|dbs| dbs.iter_from(self.db).next()).map(|db| db.0);
            let (Some(dbs), Some(number)) = (dbs, next) else {
                *self = Self { is_in_staged: !self.is_in_staged, ..Self::default() };
                if self.is_in_staged {
                    continue;
                }
                return true;
            };
            if number != self.db {
                (self.db, self.table, self.cursor) = (number, 0, 0);
            }
            let db = dbs.get_mut(number);
            db.close_charge(0);
            let Db { tables, memory, .. } = db;
            while remaining > 0
                && let Some(table) = tables.get_mut(self.table)
            {
                remaining -= usize::from(!table.is_empty());
                self.cursor = table.scan_mut(self.cursor, |entry| {
                    if scan.is_by_age {
                        if moves_by_age(entry) {
                            self.long_values.push(number, entry.key_bytes().into(), true);
                        }
                        return;
                    }
                    if let Some(location) = entry.stub_location() {
                        scan.immovable.add_cold_key(location.size());
                        return entry.set_was_read(false);
                    }
                    let is_locked = !locked.is_empty() && locked.contains(entry.hash());
                    if moves_by_nodes(entry, scan.tier) || is_locked && may_be_offloaded(entry) {
                        self.long_values.push(number, entry.key_bytes().into(), entry.mark_idle());
                    } else if !is_locked {
                        let db = (!self.is_in_staged).then_some(number);
                        DbMemory::track(memory, self.table, entry, |it| scan.visit(db, it));
                    }
                });
                self.table += usize::from(self.cursor == 0);
                if scan.has_reached_limit() || !self.long_values.is_empty() {
                    remaining = 0;
                }
            }
            if self.table >= tables.len() {
                (self.db, self.table, self.cursor) = (self.db + 1, 0, 0);
            }
        }
        false
    }
}

impl DemotionScan<'_> {
    fn has_reached_limit(&self) -> bool {
        self.demoted_bytes >= WriteBatch::BYTES as u64
    }

    /// `db` is `None` for a database that is being loaded.
    fn visit(&mut self, db: Option<u16>, entry: &mut Entry) {
        let saved_bytes = demotable_bytes(entry, self.tier)
            .filter(|_| entry.residency() != Residency::Writing(TOO_LARGE_TICKET));
        let Some(saved_bytes) = saved_bytes else {
            if let Some(db) = db {
                self.visit_immovable(db, entry);
            }
            return;
        };
        let is_clean = match entry.residency() {
            Residency::Writing(ticket) if ticket > self.ended_ticket => return,
            Residency::Dirty | Residency::Writing(_) if self.batch.is_none() => return,
            residency => matches!(residency, Residency::Clean(_)),
        };
        let is_postponed = saved_bytes >= REWRITTEN_BYTES_MIN
            && entry.has_outdated_its_record()
            && !rand::random_ratio(1, REWRITE_DIVISOR);
        if (entry.mark_idle() && !is_postponed || self.is_forced) && !self.has_reached_limit() {
            // A compact value is written expanded, so that size limits the writes in flight.
            let bytes = saved_bytes.max(entry.expanded_len().filter(|_| !is_clean).unwrap_or(0));
            if is_clean {
                entry.unload();
            } else if !self.serialize(entry, bytes) {
                return;
            }
            self.demoted_bytes += bytes as u64;
        }
        self.eligible_bytes += saved_bytes as u64;
    }

    fn visit_immovable(&mut self, db: u16, entry: &mut Entry) {
        // Such a value can move again when the snapshot has copied it.
        if entry.obj().is_none_or(|obj| obj.snapshot_sink().is_none()) {
            let bytes = entry.size() + entry.obj().map_or(0, |obj| obj.heap_bytes(SIZE_SAMPLES));
            self.immovable.add(db, entry, bytes, self.eviction_order);
        }
    }

    /// Adds a value to the batch. Returns `false` if it is too large.
    fn serialize(&mut self, entry: &mut Entry, saved_bytes: usize) -> bool {
        let batch = self.batch.as_mut().expect("the device accepts writes");
        let fits = batch.add_value(entry, *self.last_ticket + 1, self.tier.value_bytes_max());
        if fits {
            *self.last_ticket += 1;
            entry.start_write(*self.last_ticket);
            batch.saved_bytes += saved_bytes as u64;
        } else {
            entry.start_write(TOO_LARGE_TICKET);
        }
        fits
    }
}

/// These methods search all databases, because `MOVE` and `SWAPDB` keep a key's record.
impl ShardData {
    /// Gives a written record to its entry, and frees the value if it is still idle. Returns
    /// `false` if the value has changed since it was serialized.
    pub fn finish_write(&mut self, key: &Key<'_>, ticket: u64, location: Location) -> bool {
        let is_locked = self.locked.contains(key.hash);
        let is_match = |entry: &Entry| entry.residency() == Residency::Writing(ticket);
        self.update_entry(key, is_match, |entry| {
            entry.set_location(location);
            if entry.is_idle() && !is_locked {
                entry.unload();
            }
        })
    }

    /// Returns `true` if an entry owns the record at `old`. If `new` is given, the entry then owns
    /// that record instead.
    pub fn move_record(&mut self, key: &Key<'_>, old: Location, new: Option<Location>) -> bool {
        let is_match = |entry: &Entry| entry.record() == Some(old);
        self.update_entry(key, is_match, |entry| entry.set_location(new.unwrap_or(old)))
    }

    pub(crate) fn update_entry(
        &mut self,
        key: &Key<'_>,
        is_match: impl Fn(&Entry) -> bool,
        update: impl FnOnce(&mut Entry),
    ) -> bool {
        let db = std::iter::once(&mut self.dbs)
            .chain(self.staged.as_deref_mut())
            .find_map(|dbs| dbs.find_mut(|db| db.find(key).is_some_and(|entry| is_match(&entry))));
        db.and_then(|db| db.find_to_move(key)).map(|mut entry| update(&mut entry)).is_some()
    }
}

/// Returns about how much memory the demotion of a resident value would free, or `None` if the
/// value must stay in memory.
pub(crate) fn demotable_bytes(entry: &Entry, tier: &Tier) -> Option<usize> {
    let heap_bytes = match entry.obj() {
        // Active expiry needs the fields.
        _ if entry.min_field_expiry_ms().is_some() => return None,
        None => 0,
        Some(obj) if obj.has_undo_log() || obj.snapshot_sink().is_some() => return None,
        Some(obj) if obj.has_stored_nodes() => return None,
        Some(Obj::Raw(text)) if text.len() > tier.value_bytes_max() => return None,
        Some(Obj::Long(text)) if text.len() > tier.value_bytes_max() => return None,
        Some(obj) => obj.heap_bytes(SIZE_SAMPLES),
    };
    let saved_bytes = (entry.size() + heap_bytes).saturating_sub(entry.stub_size());
    let is_demotable = entry.key_bytes().len() <= Entry::STUB_KEY_BYTES_MAX
        && heap_bytes <= MEMORY_FACTOR_MAX * tier.value_bytes_max()
        && (saved_bytes >= SAVED_BYTES_MIN || tier.demotes_all());
    is_demotable.then_some(saved_bytes)
}
