//! The workers that have connections or may be getting one. A fence ignores all others.
//!
//! A worker is a member while it is awake, because it may pass a connection on. It leaves between two
//! iterations of its loop if it has none and does not listen. A worker that passes a connection on
//! adds the target first.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;

/// A set of workers.
#[derive(Debug)]
pub struct ServingWorkers {
    words: Box<[CachePadded<AtomicU64>]>,
    /// The number of times that a worker has become a member.
    arrivals: AtomicU64,
    /// Keeps a worker from leaving while another passes it a connection.
    changing: Mutex<()>,
}

impl ServingWorkers {
    /// Returns the set of all workers.
    pub fn new(workers: usize) -> Self {
        let word = |first: usize| AtomicU64::new(u64::MAX >> (64 - (workers - first).min(64)));
        Self {
            words: (0..workers).step_by(64).map(word).map(CachePadded::new).collect(),
            arrivals: AtomicU64::new(0),
            changing: Mutex::new(()),
        }
    }

    #[inline]
    pub fn contains(&self, worker: usize) -> bool {
        self.words[worker / 64].load(SeqCst) & (1 << (worker % 64)) != 0
    }

    pub fn insert(&self, worker: usize) {
        let _turn = self.changing.lock();
        if !self.contains(worker) {
            self.words[worker / 64].fetch_or(1 << (worker % 64), SeqCst);
            self.arrivals.fetch_add(1, SeqCst);
        }
    }

    /// Removes the calling worker if it `is_empty`. A connection must count for that before its
    /// sender calls [`ServingWorkers::insert`].
    pub fn remove_if(&self, worker: usize, is_empty: impl Fn() -> bool) {
        if self.contains(worker) && is_empty() {
            let _turn = self.changing.lock();
            if is_empty() {
                self.words[worker / 64].fetch_and(!(1 << (worker % 64)), SeqCst);
            }
        }
    }

    /// Returns a number that changes whenever a worker becomes a member.
    #[inline]
    pub fn arrivals(&self) -> u64 {
        self.arrivals.load(SeqCst)
    }

    /// Returns the members in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> {
        self.words.iter().enumerate().flat_map(|(index, word)| {
            let mut left = word.load(SeqCst);
            std::iter::from_fn(move || {
                let bit = (left != 0).then(|| left.trailing_zeros() as usize)?;
                left &= left - 1;
                Some(64 * index + bit)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_worker_without_connections_leaves() {
        let serving = ServingWorkers::new(130);
        assert!(serving.iter().eq(0..130));
        (0..130).for_each(|worker| serving.remove_if(worker, || true));
        [0, 63, 64, 129, 64].into_iter().for_each(|worker| serving.insert(worker));
        serving.remove_if(63, || true);
        serving.remove_if(64, || false);
        assert_eq!(Vec::from_iter(serving.iter()), [0, 64, 129]);
        assert_eq!(serving.arrivals(), 4);
    }
}
