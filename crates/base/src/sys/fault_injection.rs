//! Fault injection for tests: makes rare scheduling paths common.
//!
//! `DEBUG FAULT-INJECTION <percent>` sets the probability with which each injection point fires. A
//! point either delays the thread or selects a path that the server can also take under load, such
//! as offloading a command, suspending a script or abandoning an attempt to acquire the barrier. It
//! must never change a reply. While the probability is zero, a point costs one relaxed load.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

/// The longest delay of [`maybe_delay`].
const DELAY_US_MAX: u64 = 300;

static PERCENT: AtomicU8 = AtomicU8::new(0);

/// Sets the probability of all injection points; 0 disables them.
pub fn set_percent(percent: u8) {
    PERCENT.store(percent, Relaxed);
}

/// Returns whether the caller should take its rare path now.
#[inline]
pub fn fires() -> bool {
    let percent = PERCENT.load(Relaxed);
    percent != 0 && roll(percent)
}

/// May suspend the thread briefly, as preemption would. Widens the window of a race.
#[inline]
pub fn maybe_delay() {
    if fires() {
        delay();
    }
}

#[cold]
fn roll(percent: u8) -> bool {
    rand::random_range(0..100) < percent
}

#[cold]
fn delay() {
    std::thread::sleep(Duration::from_micros(rand::random_range(0..DELAY_US_MAX)));
}
