//! A reader-writer lock whose frequent readers write no shared cache line.

use std::sync::Arc;

use crossbeam_utils::CachePadded;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tsubame_storage::stats::stripe;

type Handle<T> = Mutex<Option<Arc<T>>>;

/// A value that each worker reads through a *handle* of its own. A writer takes the handles away, so
/// its cost follows the number of workers that have read since the last write.
#[derive(Debug)]
pub(super) struct ReadMostly<T> {
    value: RwLock<Arc<T>>,
    handles: Box<[CachePadded<Handle<T>>]>,
    /// The indexes of the handles that are set.
    lent: Mutex<Vec<usize>>,
}

impl<T: Default> ReadMostly<T> {
    pub(super) fn new(workers: usize) -> Self {
        Self {
            value: RwLock::default(),
            handles: (0..workers).map(|_| CachePadded::default()).collect(),
            lent: Mutex::default(),
        }
    }

    /// Reads through the handle of this thread. `read` must be short, and must not use this lock.
    pub(super) fn read_local<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        let index = stripe();
        if let Some(value) = &*self.handles[index].lock() {
            return read(value);
        }
        let value = self.value.read();
        self.handles[index].lock().get_or_insert_with(|| {
            self.lent.lock().push(index);
            Arc::clone(&value)
        });
        read(&value)
    }

    /// Takes the shared lock, for a rare or a long read.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Arc<T>> {
        self.value.read()
    }

    /// Changes the value, after all running reads have ended.
    pub(super) fn write(&self, write: impl FnOnce(&mut T)) {
        let mut value = self.value.write();
        for index in self.lent.lock().drain(..) {
            *self.handles[index].lock() = None;
        }
        write(Arc::get_mut(&mut value).expect("no handle is left"));
    }
}

#[cfg(test)]
mod tests {
    use tsubame_storage::stats::set_stripe;

    use super::*;

    #[test]
    fn every_worker_sees_a_write_and_then_reads_without_the_shared_lock() {
        let lock = ReadMostly::<u32>::new(3);
        let read_as = |worker| {
            set_stripe(worker);
            lock.read_local(|value| *value)
        };
        for value in 1..4 {
            lock.write(|it| *it = value);
            assert_eq!([0, 2].map(read_as), [value; 2]);
            let _exclusive = lock.value.write();
            assert_eq!([0, 2].map(read_as), [value; 2]);
            assert_eq!(*lock.lent.lock(), [0, 2]);
        }
    }
}
