//! CPU affinity of threads, for `server-cpulist` and `bio-cpulist`.

use std::ops::RangeInclusive;

use super::os;

/// Limits the work for a range with a huge end.
const CPUS_MAX: usize = 1 << 16;

/// Pins the calling thread, and the threads that it spawns later, to a CPU list such as `0,2`,
/// `0-3` or `0-7:2`. As in Valkey, a list that is invalid or names no existing CPU is ignored.
pub fn pin(list: &str) {
    let Some(ranges) = parse(list) else { return };
    let cpus = ranges
        .into_iter()
        .flat_map(|(range, step)| range.step_by(step).take_while(|&cpu| cpu < CPUS_MAX));
    if let Err(error) = os::pin_thread(cpus) {
        tracing::debug!("CPUs {list}: {error}");
    }
}

/// Parses a CPU list into ranges and their steps.
fn parse(list: &str) -> Option<Vec<(RangeInclusive<usize>, usize)>> {
    if list.is_empty() {
        return None;
    }
    list.split(',').map(parse_range).collect()
}

fn parse_range(text: &str) -> Option<(RangeInclusive<usize>, usize)> {
    let (range, step) = match text.split_once(':') {
        Some((range, step)) => (range, step.parse().ok().filter(|&step| step > 0)?),
        None => (text, 1),
    };
    let (first, last) = match range.split_once('-') {
        Some((first, last)) => (first.parse().ok()?, last.parse().ok()?),
        None => (range.parse().ok()?, range.parse().ok()?),
    };
    (first <= last).then_some((first..=last, step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_cpus_ranges_and_steps() {
        assert_eq!(parse("3"), Some(vec![(3..=3, 1)]));
        assert_eq!(parse("0,2-5,8-15:2"), Some(vec![(0..=0, 1), (2..=5, 1), (8..=15, 2)]));
        for list in ["", "x", "1,x", "1,", "3-1", "0-", "-1", "0-7:0", "0-7:x"] {
            assert_eq!(parse(list), None, "{list}");
        }
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[test]
    fn pin_sets_the_thread_affinity() {
        use rustix::thread::CpuSet;

        let cpus = || rustix::thread::sched_getaffinity(None).expect("the affinity is readable");
        let all = cpus();
        let first =
            (0..CpuSet::MAX_CPU).find(|&cpu| all.is_set(cpu)).expect("at least one CPU is allowed");
        let pinned = std::thread::spawn(move || {
            pin("nonsense");
            let before = cpus().count();
            pin(&first.to_string());
            (before, cpus())
        });
        let (before, after) = pinned.join().expect("no panic");
        assert_eq!(before, all.count());
        assert!(after.count() == 1 && after.is_set(first));
    }
}
