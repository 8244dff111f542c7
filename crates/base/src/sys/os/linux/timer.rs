//! Timers that a selector can wait for.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

/// Returns a nonblocking descriptor that has eight bytes to read at once, and then after each `period`.
pub fn periodic_timer(period: Duration) -> io::Result<OwnedFd> {
    let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
    let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
    let it_interval = Timespec::try_from(period).map_err(io::Error::other)?;
    let times = Itimerspec { it_interval, it_value: Timespec { tv_sec: 0, tv_nsec: 1 } };
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &times)?;
    Ok(timer)
}
