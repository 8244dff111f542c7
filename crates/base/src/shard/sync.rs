//! Synchronization primitives, which loom replaces when it model-checks this module.

#[cfg(loom)]
pub(super) use loom::{
    hint::spin_loop,
    sync::Mutex,
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence},
};

#[cfg(not(loom))]
pub(super) use std::{
    hint::spin_loop,
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence},
};

#[cfg(not(loom))]
pub(super) use parking_lot::Mutex;

/// Runs `f` with the mutex locked. Hides the difference between the loom and `parking_lot` mutexes.
pub(super) fn with_lock<T, R>(mutex: &Mutex<T>, f: impl FnOnce(&mut T) -> R) -> R {
    #[cfg(loom)]
    {
        f(&mut mutex.lock().expect("the mutex is not poisoned"))
    }
    #[cfg(not(loom))]
    {
        f(&mut mutex.lock())
    }
}
