//! Decides when entries become compact, and when they are expanded again. `entry/compact.rs` has
//! their layout. See `docs/internals/compact-entries.md`.

mod dictionary;
mod sweep;
mod template;
#[cfg(test)]
mod tests;
mod training;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tsubame_base::sys::TemporaryMemory;
use tsubame_config::Config;

pub(super) use self::dictionary::Dictionary;
pub(super) use self::sweep::SweepCursor;
pub use self::sweep::{Sweep, SweepStep};
pub(super) use self::template::Template;
pub use self::template::TemplateStats;
use self::training::Dictionaries;
pub use self::training::{CompressionStats, Compressor};
use super::entry::{Entry, KeyRef, Occasion};
use super::key::Key;
use super::view::Keyspace;

/// The lengths of the strings that are compressed. A longer one would delay each read of it.
const STRING_LENS: Range<usize> = 64..64 << 10;

/// The limit of an embedded value, with room for the fields of a compact entry.
const PAYLOAD_BYTES_MAX: usize = u16::MAX as usize - 8;

/// The entries that reads have expanded may exceed `maxmemory` by one part in this many.
const UNCOUNTED_DIVISOR: u64 = 64;

/// The state that the compact entries of a store share.
#[derive(Debug)]
pub struct Compaction {
    config: Arc<Config>,
    /// `compact-all`: every value becomes compact as soon as possible.
    pub is_forced: bool,
    pub dictionaries: Arc<Dictionaries>,
    /// The number of entries that reads have expanded.
    pub hot_entries: AtomicU64,
    /// The growth of those entries, as far as it does not count towards `maxmemory` yet.
    uncounted_bytes: AtomicU64,
    uncounted: TemporaryMemory,
}

impl Compaction {
    pub(super) fn new(config: Arc<Config>) -> Self {
        Self {
            is_forced: config.compact_all.get(),
            config,
            dictionaries: Arc::default(),
            hot_entries: AtomicU64::new(0),
            uncounted_bytes: AtomicU64::new(0),
            uncounted: TemporaryMemory::default(),
        }
    }

    /// Frees the buffers that the calling thread keeps for compression and decompression.
    pub fn release_thread_contexts() {
        dictionary::release_thread_contexts();
    }

    /// `is_urgent` says that memory is needed now, so that an outdated dictionary is good enough.
    pub fn compressor(&self, is_urgent: bool) -> Compressor<'_> {
        self.dictionaries.compressor(is_urgent, self.is_forced)
    }

    /// Compresses an entry that is not in the keyspace yet, if it holds a suitable string.
    pub fn compress(&self, entry: &mut Entry, compressor: &mut Compressor<'_>) {
        let is_candidate = |text| is_candidate(text, &self.string_lens());
        if entry.plain_text().is_some_and(is_candidate) && !compressor.is_waiting() {
            entry.compress(compressor);
            // A sweep must still try it, because it may only have been a sample.
            entry.set_incompressible(false);
        }
    }

    /// Lets up to `bytes` of the growth that reads have caused count towards `maxmemory`.
    #[inline]
    pub fn count_read_growth(&self, bytes: u64) {
        let subtract = |old: u64| (old > 0).then(|| old.saturating_sub(bytes));
        let relaxed = Ordering::Relaxed;
        if let Ok(old) = self.uncounted_bytes.fetch_update(relaxed, relaxed, subtract) {
            self.uncounted.add(-(old.min(bytes) as i64));
        }
    }

    fn occasion(&self, unless_forced: Occasion) -> Occasion {
        if self.is_forced { Occasion::Forced } else { unless_forced }
    }

    fn string_lens(&self) -> Range<usize> {
        match self.config.string_compression.get() {
            true if self.is_forced => 1..STRING_LENS.end,
            true => STRING_LENS,
            false => 0..0,
        }
    }

    fn may_expand_for_read(&self) -> bool {
        let max = self.config.maxmemory.get();
        max == 0 || self.uncounted_bytes.load(Ordering::Relaxed) < max / UNCOUNTED_DIVISOR
    }
}

impl Keyspace<'_> {
    /// Records a read of a compact entry, and returns the entry, which may have moved.
    #[inline(never)]
    pub(super) fn record_compact_read(&mut self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        self.expand_if_hot(key);
        Some(self.key_ref(self.db_for_key(self.db, key).find(key)?))
    }

    /// Expands a compact entry in place at its second read within a second.
    fn expand_if_hot(&mut self, key: &Key<'_>) {
        let (store, db, now_ms) = (self.store, self.db, self.now_ms);
        let Some(mut entry) = self.db_for_key_mut(db, key).find_to_move(key) else { return };
        let compaction = &store.compaction;
        if !entry.record_compact_read(now_ms)
            || store.is_scratch()
            || !compaction.may_expand_for_read()
        {
            return;
        }
        let before = entry.allocated_bytes();
        entry.expand();
        compaction.hot_entries.fetch_add(1, Ordering::Relaxed);
        if store.config.maxmemory.get() > 0 {
            let growth = entry.allocated_bytes().saturating_sub(before);
            compaction.uncounted.add(growth as i64);
            compaction.uncounted_bytes.fetch_add(growth as u64, Ordering::Relaxed);
        }
    }

    /// Makes a collection compact if the running command has created it with several elements. Such
    /// a record is rarely changed again soon, except by a script.
    #[inline]
    pub(super) fn compact_if_created(&mut self, key: &Key<'_>, elements: usize) {
        if elements > 1 && self.created_hash == key.hash && !self.is_script
            || self.store.compaction.is_forced
        {
            self.compact(key);
        }
    }

    #[inline(never)]
    fn compact(&mut self, key: &Key<'_>) {
        let (compaction, db) = (&self.store.compaction, self.db);
        if let Some(mut entry) = self.db_for_key_mut(db, key).find_to_move(key)
            && !entry.compact_collection(compaction.occasion(Occasion::Created))
            && compaction.is_forced
        {
            compaction.compress(&mut entry, &mut compaction.compressor(true));
        }
    }
}

/// `PFCOUNT` writes to a HyperLogLog, which would expand it whatever the memory in use.
fn is_candidate(text: &[u8], lens: &Range<usize>) -> bool {
    lens.contains(&text.len()) && !text.starts_with(b"HYLL")
}
