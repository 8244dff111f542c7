//! Wall-clock, monotonic and CPU time.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;
use rustix::time::clock_gettime;

static CLOCK_OFFSET_US: AtomicI64 = AtomicI64::new(0);

/// Returns the server's Unix time in microseconds. See [`set_clock_offset`].
pub fn unix_us() -> u64 {
    let since = since_epoch();
    let system_us = since.as_secs() * 1_000_000 + u64::from(since.subsec_micros());
    system_us.saturating_add_signed(CLOCK_OFFSET_US.load(Ordering::Relaxed))
}

/// Returns the server's Unix time in milliseconds. See [`set_clock_offset`].
pub fn unix_ms() -> u64 {
    unix_us() / 1000
}

/// Sets how many milliseconds the server's time is ahead of the system clock. The offset is 0
/// unless the server follows the clock of a strongly consistent shard.
pub fn set_clock_offset(offset_ms: i64) {
    CLOCK_OFFSET_US.store(offset_ms.saturating_mul(1000), Ordering::Relaxed);
}

/// Returns the Unix time of the system clock in milliseconds.
pub fn system_ms() -> u64 {
    let since = since_epoch();
    since.as_secs() * 1000 + u64::from(since.subsec_millis())
}

/// Returns a monotonic time in milliseconds. It ignores changes to the wall clock and, on Linux,
/// advances during suspend. It starts at [`system_ms`], so a timestamp of 0 is far in the past.
pub fn monotonic_ms() -> u64 {
    static ORIGIN: OnceLock<(u64, u64)> = OnceLock::new();
    let time = clock_gettime(super::os::MONOTONIC_CLOCK);
    let now = time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000;
    let (wall, origin) = ORIGIN.get_or_init(|| (system_ms(), now));
    wall + now.saturating_sub(*origin)
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the user and system CPU time of the process, in seconds.
pub fn cpu_seconds() -> (f64, f64) {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return (0.0, 0.0) };
    let seconds = |time: TimeVal| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
    (seconds(usage.user_time()), seconds(usage.system_time()))
}
