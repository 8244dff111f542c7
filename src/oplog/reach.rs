//! How far the log has come beyond the memory of this process, and who waits for that.
//!
//! A reply may leave once the log has come as far as it has to. With `appendfsync always` that is the last change
//! of the client, and of whatever it has read: so of each key the offset behind its last change is kept, by its
//! hash. Two keys may share an entry; then a reply waits once too often, never once too little.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};

use super::Changed;
use crate::shard::Release;

/// Keys are told apart by so many bits of their hashes.
const KEY_BITS: u32 = 16;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Reach {
    holds_replies: AtomicBool,
    /// All before this offset is on the disk.
    synced: AtomicU64,
    /// Cores with clients who wait, as bits modulo 64.
    waiting: AtomicU64,
    /// Clients who wait, for whoever wants to sync for many at once.
    clients: AtomicUsize,
    /// Behind the last change of a key, by its hash. Made when replies wait for the first time.
    changes: OnceLock<Box<[AtomicU64]>>,
    /// Behind the last change of whole databases.
    flushed: AtomicU64,
}

impl Reach {
    /// Whether replies wait for the disk.
    #[inline]
    pub fn holds_replies(&self) -> bool {
        self.holds_replies.load(Ordering::Relaxed)
    }

    /// Has replies wait for the disk from now on, or no more.
    pub fn hold_replies(&self, holds: bool) {
        if holds && !self.holds_replies() {
            let fresh = || (0..1 << KEY_BITS).map(|_| AtomicU64::new(0)).collect();
            self.changes.get_or_init(fresh);
            self.forget_changes();
        }
        self.holds_replies.store(holds, Ordering::SeqCst);
    }

    /// Begins to follow a file that has all before `offset`.
    pub fn begin(&self, offset: u64) {
        self.synced.store(offset, Ordering::SeqCst);
    }

    /// Follows a log that has restarted at `offset`, where the old offsets mean nothing.
    pub fn restart(&self, offset: u64) {
        self.forget_changes();
        self.begin(offset);
    }

    fn forget_changes(&self) {
        let changes = self.changes.get().into_iter().flatten();
        changes.chain([&self.flushed]).for_each(|offset| offset.store(0, Ordering::Relaxed));
    }

    /// Notes what was changed by what ends at `end`, while the changed shards are held.
    pub fn note_change(&self, changed: Changed, end: u64) {
        let offset = match (changed, self.changes.get()) {
            (Changed::Key(hash), Some(changes)) => &changes[index(hash)],
            _ => &self.flushed,
        };
        offset.fetch_max(end, Ordering::Relaxed);
    }

    /// How far the log has to come before anybody may be told what a key holds.
    #[inline]
    pub fn of_key(&self, hash: u64) -> u64 {
        let changed = self.changes.get().map_or(0, |all| all[index(hash)].load(Ordering::Relaxed));
        changed.max(self.flushed.load(Ordering::Relaxed))
    }

    /// All before this offset is on the disk.
    pub fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Has `core` be told when the log has come further than whoever asks sees from now on.
    pub fn ask(&self, core: usize) {
        self.waiting.fetch_or(1 << (core % 64), Ordering::SeqCst);
        // Either we see that it has come further, or we are told.
        fence(Ordering::SeqCst);
    }

    /// Notes that all before `offset` is on the disk. Answers which cores want to know.
    pub fn advance(&self, offset: u64) -> Release {
        self.synced.store(offset, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        Release(self.waiting.swap(0, Ordering::SeqCst))
    }

    /// Replicas have come further. Answers which cores want to know.
    pub fn look_again(&self) -> Release {
        fence(Ordering::SeqCst);
        Release(self.waiting.swap(0, Ordering::SeqCst))
    }

    /// Notes how many clients of a core wait more than before, or fewer.
    pub fn count_clients(&self, before: usize, now: usize) {
        if now >= before {
            self.clients.fetch_add(now - before, Ordering::Relaxed);
        } else {
            self.clients.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// How many clients wait.
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }
}

fn index(hash: u64) -> usize {
    // The low bits choose a bucket within a shard, so neighbours do not meet here.
    (hash >> (64 - KEY_BITS)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_waits_for_the_last_change_of_its_key_and_of_everything() {
        let reach = Reach::default();
        reach.note_change(Changed::Key(7 << 48), 5);
        reach.hold_replies(true);
        assert_eq!(reach.of_key(7 << 48), 0, "what was written before is not waited for");
        reach.note_change(Changed::Key(7 << 48), 20);
        reach.note_change(Changed::Key(7 << 48), 10);
        assert_eq!([reach.of_key(7 << 48), reach.of_key(8 << 48)], [20, 0]);
        reach.note_change(Changed::Everything, 15);
        assert_eq!([reach.of_key(7 << 48), reach.of_key(8 << 48)], [20, 15]);
    }

    /// Whoever has asked is told once, or has seen it when he asked.
    #[test]
    fn nobody_who_asks_is_forgotten() {
        let (reach, told) = (&Reach::default(), &AtomicU64::new(0));
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for offset in 1..=20_000 {
                    let cores = reach.advance(offset);
                    told.fetch_add(cores.0 & 1, Ordering::SeqCst);
                }
            });
            let (mut seen, mut heard) = (0, 0);
            while seen < 20_000 {
                reach.ask(64);
                seen = reach.synced();
                while seen < 20_000 && told.load(Ordering::SeqCst) == heard {
                    std::hint::spin_loop();
                }
                heard = told.load(Ordering::SeqCst);
            }
        });
    }
}
