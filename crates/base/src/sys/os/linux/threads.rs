//! The identity, CPU time and affinity of threads.

use std::fmt::Write as _;
use std::io;

use rustix::thread::{CpuSet, sched_setaffinity};
use rustix::time::ClockId;

/// The clock of [`crate::sys::monotonic_ms`]. It advances during suspend.
pub const MONOTONIC_CLOCK: ClockId = ClockId::Boottime;

/// Whether [`thread_cpu_seconds`] measures anything.
pub const HAS_THREAD_CPU_TIME: bool = true;

/// Returns the ID of the calling thread, for [`thread_cpu_seconds`].
pub fn thread_id() -> u32 {
    rustix::thread::gettid().as_raw_pid() as u32
}

/// Returns the user and system CPU time of one thread, in seconds, with a resolution of 10 ms.
pub fn thread_cpu_seconds(thread: u32) -> (f64, f64) {
    let path = format!("/proc/self/task/{thread}/stat");
    let stat = std::fs::read_to_string(path).unwrap_or_default();
    // The second field is a name in parentheses, which may contain spaces.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let mut fields = fields.split_ascii_whitespace().skip(11);
    let per_second = rustix::param::clock_ticks_per_second() as f64;
    let mut next = || {
        let ticks: f64 = fields.next().and_then(|n| n.parse().ok()).unwrap_or(0.0);
        ticks / per_second
    };
    (next(), next())
}

/// Restricts the calling thread, and the threads that it spawns later, to these CPUs.
pub fn pin_thread(cpus: impl Iterator<Item = usize>) -> io::Result<()> {
    let mut set = CpuSet::new();
    cpus.filter(|&cpu| cpu < CpuSet::MAX_CPU).for_each(|cpu| set.set(cpu));
    Ok(sched_setaffinity(None, &set)?)
}

/// Returns one line per thread with its name, state and CPU time. An operator requests it with
/// `SIGALRM` to diagnose a stall.
pub fn thread_report() -> io::Result<String> {
    let mut lines = String::new();
    for thread in std::fs::read_dir("/proc/self/task")? {
        // The thread may have exited in the meantime.
        let Ok(stat) = std::fs::read_to_string(thread?.path().join("stat")) else { continue };
        let Some((name, status)) = parse_thread_stat(&stat) else { continue };
        let _ = writeln!(lines, "{name}: {status}");
    }
    Ok(lines)
}

/// Parses `/proc/PID/task/TID/stat` into the thread's name and a description of its state.
fn parse_thread_stat(stat: &str) -> Option<(&str, String)> {
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
    let fields: Vec<&str> = fields.split(' ').collect();
    let state = match *fields.first()? {
        "R" => "running",
        "S" => "sleeping",
        "D" => "waiting for disk I/O",
        other => other,
    };
    // These fields are in hundredths of a second, regardless of the kernel's tick rate.
    let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some((name, format!("{state}, {}.{:02} s of CPU time", ticks / 100, ticks % 100)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn thread_report_shows_state_and_cpu_time() {
        let stat = "7 (core (1)) R 1 7 7 0 -1 64 9 0 0 0 1234 66 0 0 20 0 4 0 1";
        let (name, status) = super::parse_thread_stat(stat).expect("the line is valid");
        assert_eq!((name, status.as_str()), ("core (1)", "running, 13.00 s of CPU time"));
        let threads = super::thread_report().expect("/proc is mounted");
        assert!(threads.contains("s of CPU time"), "{threads}");
    }
}
