//! State that is divided among threads, so that no cache line is written by all of them.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of stripes, and their alignment. Further threads share them.
pub(crate) const STRIPES: usize = 64;

/// A `T` for each stripe.
#[derive(Debug)]
pub(crate) struct Stripes<T>([Stripe<T>; STRIPES]);

#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe<T>(T);

/// Returns the stripe of the calling thread.
#[inline]
pub(crate) fn own_stripe() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % STRIPES;
    }
    STRIPE.with(|stripe| *stripe)
}

impl<T> Stripes<T> {
    #[inline]
    pub(crate) fn get(&self, stripe: usize) -> &T {
        &self.0[stripe].0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|stripe| &stripe.0)
    }
}

impl<T: Default> Default for Stripes<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Stripe::default()))
    }
}
