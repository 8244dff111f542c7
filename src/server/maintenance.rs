//! The progress of the background scans, which all active workers share.
//!
//! No shard belongs to a worker. A worker takes a shard that waits for a pass, advances it for one
//! turn and puts it back, so any worker can stop between two time slices without leaving work
//! behind. `dispatch/maintenance/` does the work. See `docs/internals/maintenance.md`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use parking_lot::Mutex;
use tsubame_base::shard::ShardSet;
use tsubame_storage::keyspace::{ShardDefrag, SweepPosition};

/// The passes of each scan.
#[derive(Default)]
pub struct Maintenance {
    pub expiry: ShardPasses<()>,
    /// The Unix time at which a worker last looked for shards with expired keys.
    pub expiry_checked_ms: AtomicU64,
    /// The keys, and the hashes with fields, that have expired since the last tick of worker 0.
    pub expired: [AtomicUsize; 2],
    pub defrag: ShardPasses<ShardDefrag>,
    pub sweep: ShardPasses<(SweepPosition, NextPass)>,
    /// The position is the next database.
    pub quotas: ShardPasses<(u16, NextPass)>,
    /// The scan of the quotas has found keys that are not counted yet.
    pub has_uncounted_keys: AtomicBool,
    /// The position is a cursor in the tracking table.
    pub tracking: ShardPasses<u64>,
}

/// The shards that need a pass of one scan. `P` is the position within a shard.
///
/// The shards take turns in a circle, so a long pass does not hold up the others.
pub struct ShardPasses<P>(Mutex<State<P>>);

/// When a shard needs another pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum NextPass {
    /// Only if one is requested for it.
    #[default]
    OnRequest,
    /// With the next request for any shards.
    Later,
    Now,
}

struct State<P> {
    /// The shards that wait for a turn, and those whose turn is running.
    waiting: ShardSet,
    taken: ShardSet,
    /// The positions of the waiting shards whose pass has started.
    positions: BTreeMap<usize, P>,
    /// The shards for which a pass was requested after their current one had started.
    repeated: ShardSet,
    postponed: ShardSet,
    /// The search for the next turn starts at this shard.
    next: usize,
}

impl<P: Default> ShardPasses<P> {
    /// Requests a whole pass in each of `shards`, and in those that need one
    /// [later](NextPass::Later). Allocates nothing.
    pub fn request(&self, shards: impl IntoIterator<Item = usize>) {
        let mut requested = ShardSet::EMPTY;
        shards.into_iter().for_each(|shard| requested.insert(shard));
        let state = &mut *self.0.lock();
        requested.insert_all(&std::mem::replace(&mut state.postponed, ShardSet::EMPTY));
        for shard in requested.iter() {
            match state.taken.contains(shard) || state.positions.contains_key(&shard) {
                true => state.repeated.insert(shard),
                false => state.waiting.insert(shard),
            }
        }
    }

    /// Starts the turn of the next shard. It must end with [`ShardPasses::put_back`] or
    /// [`ShardPasses::finish`].
    pub fn take(&self) -> Option<(usize, P)> {
        let state = &mut *self.0.lock();
        let following = state.waiting.iter().find(|shard| *shard >= state.next);
        let shard = following.or_else(|| state.waiting.iter().next())?;
        state.waiting.remove(shard);
        state.taken.insert(shard);
        state.next = shard + 1;
        Some((shard, state.positions.remove(&shard).unwrap_or_default()))
    }

    pub fn put_back(&self, shard: usize, position: P) {
        let mut state = self.0.lock();
        state.taken.remove(shard);
        state.waiting.insert(shard);
        state.positions.insert(shard, position);
    }

    pub fn finish(&self, shard: usize, next: NextPass) {
        let mut state = self.0.lock();
        state.taken.remove(shard);
        if next == NextPass::Now || state.repeated.contains(shard) {
            state.repeated.remove(shard);
            state.waiting.insert(shard);
        } else if next == NextPass::Later {
            state.postponed.insert(shard);
        }
        if state.positions.is_empty() {
            // An empty map keeps its last node.
            state.positions = BTreeMap::new();
        }
    }

    /// Returns `true` if no pass is waiting or running.
    pub fn is_complete(&self) -> bool {
        let state = self.0.lock();
        state.waiting.is_empty() && state.taken.is_empty()
    }

    /// Abandons all passes, except those whose turn is running.
    pub fn clear(&self) {
        let mut state = self.0.lock();
        let taken = std::mem::replace(&mut state.taken, ShardSet::EMPTY);
        *state = State { taken, ..State::default() };
    }
}

impl<P> Default for ShardPasses<P> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<P> Default for State<P> {
    fn default() -> Self {
        Self {
            waiting: ShardSet::EMPTY,
            taken: ShardSet::EMPTY,
            positions: BTreeMap::new(),
            repeated: ShardSet::EMPTY,
            postponed: ShardSet::EMPTY,
            next: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs all turns, and returns them. The pass of shard `s` takes `s` turns.
    fn run(passes: &ShardPasses<usize>) -> Vec<(usize, usize)> {
        let turn = || {
            let (shard, position) = passes.take()?;
            match position + 1 < shard {
                true => passes.put_back(shard, position + 1),
                false => passes.finish(shard, NextPass::OnRequest),
            }
            Some((shard, position))
        };
        std::iter::from_fn(turn).collect()
    }

    #[test]
    fn shards_take_turns_and_keep_their_positions() {
        let passes = ShardPasses::default();
        passes.request([3, 1, 2]);
        assert_eq!(run(&passes), [(1, 0), (2, 0), (3, 0), (2, 1), (3, 1), (3, 2)]);
        assert!(passes.is_complete());
    }

    #[test]
    fn request_during_a_pass_repeats_it_and_does_not_wait_for_it() {
        let passes = ShardPasses::default();
        passes.request([2]);
        assert_eq!(passes.take(), Some((2, 0)));
        passes.request([1, 2]);
        assert_eq!(run(&passes), [(1, 0)]);
        assert!(!passes.is_complete());
        passes.put_back(2, 1);
        assert_eq!(run(&passes), [(2, 1), (2, 0), (2, 1)]);
    }

    #[test]
    fn postponed_pass_starts_with_the_next_request() {
        let passes = ShardPasses::default();
        passes.request([1]);
        assert_eq!(passes.take(), Some((1, 0)));
        passes.finish(1, NextPass::Later);
        assert!(passes.is_complete());
        passes.request([]);
        assert_eq!(run(&passes), [(1, 0)]);
    }
}
