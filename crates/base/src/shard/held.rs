//! Shards, the set of latches that an executor holds, and data access guarded by that set.
#![expect(unsafe_code, reason = "shard data is stored in UnsafeCells that the latches protect")]

use std::cell::UnsafeCell;

use super::SHARDS_MAX;
use super::latch::Latch;

const WORDS: usize = SHARDS_MAX / 64;

/// A set of shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShardSet {
    words: [u64; WORDS],
    /// Bit `i` is set if word `i` is not zero, so that a small set is cheap to iterate.
    used_words: u64,
}

impl ShardSet {
    pub const EMPTY: Self = Self { words: [0; WORDS], used_words: 0 };

    /// Creates a set from a bitmap, with shard 0 in the lowest bit of the first word.
    pub fn from_words(words: [u64; WORDS]) -> Self {
        let used_words = words.iter().rfold(0, |used, word| used << 1 | u64::from(*word != 0));
        Self { words, used_words }
    }

    #[inline]
    pub fn insert(&mut self, shard: usize) {
        self.words[shard / 64] |= 1 << (shard % 64);
        self.used_words |= 1 << (shard / 64);
    }

    pub fn insert_all(&mut self, other: &ShardSet) {
        bits(other.used_words).for_each(|index| self.words[index] |= other.words[index]);
        self.used_words |= other.used_words;
    }

    pub fn remove(&mut self, shard: usize) {
        self.words[shard / 64] &= !(1 << (shard % 64));
        self.used_words &= !(u64::from(self.words[shard / 64] == 0) << (shard / 64));
    }

    #[inline]
    pub fn contains(&self, shard: usize) -> bool {
        // The remainder replaces a bounds check, which several lookups of each command would repeat.
        self.words[shard / 64 % WORDS] >> (shard % 64) & 1 != 0
    }

    pub fn is_empty(&self) -> bool {
        self.used_words == 0
    }

    pub fn is_subset_of(&self, other: &ShardSet) -> bool {
        bits(self.used_words).all(|index| self.words[index] & !other.words[index] == 0)
    }

    /// Returns the shards in ascending order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        let shards = |index: usize| bits(self.words[index]).map(move |bit| index * 64 + bit);
        bits(self.used_words).flat_map(shards)
    }

    /// Returns the number of shards in the set.
    pub fn count(&self) -> usize {
        bits(self.used_words).map(|index| self.words[index].count_ones() as usize).sum()
    }
}

/// Returns the positions of the set bits in ascending order.
#[inline]
fn bits(mut word: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = (word != 0).then(|| word.trailing_zeros() as usize)?;
        word &= word - 1;
        Some(bit)
    })
}

/// Proof that an executor holds certain shards.
///
/// A latch excludes other latch holders, but not the holder of the global barrier. Latches are
/// therefore granted only inside a batch, which the barrier waits for. The default value is outside
/// a batch: it holds nothing and cannot latch anything.
#[derive(Debug, Default)]
pub struct HeldLatches {
    set: ShardSet,
    /// All shards are held, because this executor holds the barrier or there is only one worker.
    holds_all: bool,
    /// Set between [`Shards::begin_batch`] and [`HeldLatches::end_batch`].
    is_in_batch: bool,
}

impl HeldLatches {
    #[inline]
    pub fn contains(&self, shard: usize) -> bool {
        self.holds_all || self.set.contains(shard)
    }

    pub fn holds_all(&self) -> bool {
        self.holds_all
    }

    #[inline]
    pub fn is_in_batch(&self) -> bool {
        self.is_in_batch
    }

    /// Revokes all access to shards. Must be called before the executor leaves its batch at the
    /// barrier.
    ///
    /// # Panics
    /// If a latch is still held.
    #[inline]
    pub fn end_batch(&mut self) {
        assert!(self.set.is_empty(), "a batch ended with latches held");
        (self.holds_all, self.is_in_batch) = (false, false);
    }
}

/// The workers to wake after a release. Bit `w` stands for all workers equal to `w` modulo 64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[must_use = "workers that wait for a latch must be woken"]
pub struct WakeSet(pub u64);

impl WakeSet {
    /// All workers.
    pub const ALL: Self = Self(u64::MAX);

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// Starts to move a cache line to this CPU, ready for writing.
#[inline]
pub fn prefetch_for_write(address: *const u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch is a hint and does not access memory architecturally.
    unsafe {
        std::arch::asm!("prefetchw [{0}]", in(reg) address, options(nostack, preserves_flags));
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: as above.
    unsafe {
        std::arch::asm!("prfm pstl1keep, [{0}]", in(reg) address, options(nostack, preserves_flags));
    }
    let _ = address;
}

#[repr(align(128))]
struct Shard<T> {
    latch: Latch,
    data: UnsafeCell<T>,
}

/// All shards of a store, each with its latch.
pub struct Shards<T> {
    shards: Box<[Shard<T>]>,
    /// Only one thread uses the shards, so latches are skipped.
    is_single: bool,
}

// SAFETY: shard data is reachable only through a `HeldLatches`. Only the methods below fill one,
// after taking the shard's latch or, in the unsafe methods, the global barrier.
unsafe impl<T: Send> Sync for Shards<T> {}

impl<T> Shards<T> {
    /// Creates `count` shards. With `is_single`, the caller guarantees that only one thread will
    /// ever use them.
    pub fn new(count: usize, is_single: bool, mut make: impl FnMut(usize) -> T) -> Self {
        assert!(count.is_power_of_two() && count <= SHARDS_MAX);
        let shard = |index| Shard { latch: Latch::new(), data: UnsafeCell::new(make(index)) };
        Self { shards: (0..count).map(shard).collect(), is_single }
    }

    pub fn count(&self) -> usize {
        self.shards.len()
    }

    pub fn is_single(&self) -> bool {
        self.is_single
    }

    /// Returns the shard of a slot. Adjacent slots map to different shards, so a node's slot range
    /// uses all of them.
    #[inline]
    pub fn of_slot(&self, slot: u16) -> usize {
        usize::from(slot) & (self.shards.len() - 1)
    }

    /// Returns a `HeldLatches` that is always inside a batch, for shards that have no barrier, such
    /// as those of a scratch store.
    pub fn held_without_barrier(&self) -> HeldLatches {
        HeldLatches { set: ShardSet::EMPTY, holds_all: self.is_single, is_in_batch: true }
    }

    /// Allows `held` to latch shards until [`HeldLatches::end_batch`].
    ///
    /// # Safety
    /// No other thread may have exclusive access until then. Either the caller has entered a batch
    /// at the barrier, or the holder of the barrier has left exclusive mode and waits for the
    /// caller.
    #[inline]
    pub unsafe fn begin_batch(&self, held: &mut HeldLatches) {
        (held.holds_all, held.is_in_batch) = (self.is_single, true);
    }

    /// Starts to move the latch of a shard to this CPU's cache, ready for writing.
    #[inline]
    pub fn prefetch_latch(&self, shard: usize) {
        prefetch_for_write((&raw const self.shards[shard].latch).cast());
    }

    /// Returns the addresses of the cache lines of a shard, for prefetching.
    #[inline]
    pub fn cache_lines(&self, shard: usize) -> impl Iterator<Item = *const u8> {
        let start = (&raw const self.shards[shard]).cast::<u8>();
        (0..size_of::<Shard<T>>() / 64).map(move |line| start.wrapping_add(64 * line))
    }

    /// Tries to latch one more shard, without waiting.
    #[inline]
    pub fn try_lock(&self, held: &mut HeldLatches, shard: usize) -> bool {
        self.lock_with(held, shard, Latch::try_lock)
    }

    /// Tries to latch a shard, spinning for about a microsecond.
    pub fn spin_lock(&self, held: &mut HeldLatches, shard: usize) -> bool {
        self.lock_with(held, shard, Latch::spin_lock)
    }

    /// Latches a shard, or registers `worker` to be woken on its release and returns `false`.
    pub fn lock_or_register(&self, held: &mut HeldLatches, shard: usize, worker: usize) -> bool {
        self.lock_with(held, shard, |lock| lock.lock_or_register(worker))
    }

    /// The only function that grants a latch. Outside a batch, every shard counts as busy.
    #[inline(always)]
    fn lock_with(
        &self,
        held: &mut HeldLatches,
        shard: usize,
        lock: impl FnOnce(&Latch) -> bool,
    ) -> bool {
        if held.contains(shard) {
            return true;
        }
        let taken = held.is_in_batch && lock(&self.shards[shard].latch);
        if taken {
            held.set.insert(shard);
        }
        taken
    }

    /// Latches all shards of `set` in ascending order, or none. On failure, releases the latches
    /// taken by this call and returns the busy shard and the workers to wake.
    pub fn try_lock_all(
        &self,
        held: &mut HeldLatches,
        set: &ShardSet,
    ) -> Result<(), (usize, WakeSet)> {
        let mut taken = ShardSet::EMPTY;
        set.iter().for_each(|shard| self.prefetch_latch(shard));
        for shard in set.iter() {
            if held.contains(shard) {
                continue;
            }
            if !self.spin_lock(held, shard) {
                return Err((shard, self.unlock_set(held, &taken)));
            }
            taken.insert(shard);
        }
        Ok(())
    }

    /// Releases all latches. Returns the workers to wake.
    #[inline]
    pub fn unlock_all(&self, held: &mut HeldLatches) -> WakeSet {
        if self.is_single {
            return WakeSet(0);
        }
        held.holds_all = false;
        let mut to_wake = 0;
        for index in bits(std::mem::take(&mut held.set.used_words)) {
            for bit in bits(std::mem::take(&mut held.set.words[index])) {
                to_wake |= self.shards[index * 64 + bit].latch.unlock();
            }
        }
        WakeSet(to_wake)
    }

    fn unlock_set(&self, held: &mut HeldLatches, set: &ShardSet) -> WakeSet {
        let mut to_wake = 0;
        for shard in set.iter() {
            held.set.remove(shard);
            to_wake |= self.shards[shard].latch.unlock();
        }
        WakeSet(to_wake)
    }

    /// Marks all shards as held.
    ///
    /// # Safety
    /// The caller must hold the barrier, and must call [`Shards::leave_exclusive`] before releasing
    /// it.
    pub unsafe fn enter_exclusive(&self, held: &mut HeldLatches) {
        assert!(held.set.is_empty(), "the barrier was acquired with latches held");
        held.holds_all = true;
    }

    pub fn leave_exclusive(&self, held: &mut HeldLatches) {
        held.holds_all = self.is_single;
    }

    /// Returns the data of a shard. Panics if the shard is not held.
    #[inline]
    pub fn data<'h>(&'h self, held: &'h HeldLatches, shard: usize) -> &'h T {
        assert!(held.contains(shard), "the shard is not held");
        // SAFETY: `held` proves that no other thread can access this shard. It is borrowed
        // immutably, so no reference from `data_mut` is alive on this thread.
        unsafe { &*self.shards[shard].data.get() }
    }

    /// Returns the data of a shard for writing. Panics if the shard is not held.
    #[inline]
    pub fn data_mut<'h>(&'h self, held: &'h mut HeldLatches, shard: usize) -> &'h mut T {
        assert!(held.contains(shard), "the shard is not held");
        // SAFETY: `held` proves that no other thread can access this shard. It is borrowed mutably,
        // so no other reference is alive on this thread.
        unsafe { &mut *self.shards[shard].data.get() }
    }

    /// Returns the address of a shard's data, for prefetching without the latch.
    pub fn data_ptr(&self, shard: usize) -> *const T {
        self.shards[shard].data.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_iterates_in_ascending_order() {
        let mut set = ShardSet::default();
        for shard in [1000, 3, 64, 63] {
            set.insert(shard);
        }
        set.remove(64);
        assert_eq!(set.iter().collect::<Vec<_>>(), [3, 63, 1000]);
        assert!(set.contains(63) && !set.contains(64));
    }

    #[test]
    fn try_lock_all_takes_all_latches_or_none() {
        let shards = Shards::new(16, false, |_| 0u32);
        let (mut mine, mut theirs) = (shards.held_without_barrier(), shards.held_without_barrier());
        assert!(shards.try_lock(&mut theirs, 5));
        let mut set = ShardSet::default();
        for shard in [2, 5, 7] {
            set.insert(shard);
        }
        assert_eq!(shards.try_lock_all(&mut mine, &set), Err((5, WakeSet(0))));
        assert!(!mine.contains(2), "latches taken by the failed attempt are released");
        assert!(!shards.lock_or_register(&mut mine, 5, 1));
        assert_eq!(shards.unlock_all(&mut theirs), WakeSet(1 << 1));
        assert_eq!(shards.try_lock_all(&mut mine, &set), Ok(()));
        *shards.data_mut(&mut mine, 7) += 1;
        assert_eq!(*shards.data(&mine, 7), 1);
        assert_eq!(shards.unlock_all(&mut mine), WakeSet(0));
    }

    #[test]
    fn no_shard_can_be_locked_outside_a_batch() {
        for is_single in [false, true] {
            let shards = Shards::new(16, is_single, |_| 0u32);
            let mut held = shards.held_without_barrier();
            held.end_batch();
            assert!(!held.contains(3));
            assert!(!shards.try_lock(&mut held, 3));
            assert!(!shards.spin_lock(&mut held, 3));
            assert!(!shards.lock_or_register(&mut held, 3, 0));
        }
    }

    #[test]
    #[should_panic(expected = "not held")]
    fn accessing_an_unlatched_shard_panics() {
        let shards = Shards::new(16, false, |_| 0u32);
        let held = shards.held_without_barrier();
        shards.data(&held, 3);
    }
}
