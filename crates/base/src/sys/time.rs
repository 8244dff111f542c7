//! Wall-clock, monotonic and CPU time.

use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;
use rustix::time::clock_gettime;

/// Returns the Unix time in microseconds.
pub fn unix_us() -> u64 {
    let since = since_epoch();
    since.as_secs() * 1_000_000 + u64::from(since.subsec_micros())
}

/// Returns the Unix time in milliseconds.
pub fn unix_ms() -> u64 {
    let since = since_epoch();
    since.as_secs() * 1000 + u64::from(since.subsec_millis())
}

/// Returns a monotonic time in milliseconds. It ignores changes to the wall clock and, on Linux,
/// advances during suspend. It starts at [`unix_ms`], so that a timestamp of 0 is far in the past.
pub fn monotonic_ms() -> u64 {
    static ORIGIN: OnceLock<(u64, u64)> = OnceLock::new();
    let time = clock_gettime(super::os::MONOTONIC_CLOCK);
    let now = time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000;
    let (wall, origin) = ORIGIN.get_or_init(|| (unix_ms(), now));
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
