//! Decides when the resident code pages of the program are released.
//!
//! The kernel maps 64 KiB of a file for each page that a program touches, and keeps them mapped
//! until memory is short. Startup and bulk loads thus leave megabytes of code resident that may
//! never run again. The next requests fault in what they need, in a fraction of a millisecond.

/// The time without commands or a change of the memory in use after which a server is idle.
const IDLE_MS: u64 = 300;
/// A smaller change of the memory in use does not count.
const CHANGE_BYTES_MIN: u64 = 256 << 10;

/// Releases the pages after startup, and then whenever the server is idle after its memory has
/// doubled or halved. That is rare enough to have no effect on latency percentiles.
#[derive(Debug, Default)]
pub struct CodePagePolicy {
    /// The memory in use at the last release.
    released_at_bytes: Option<u64>,
    /// The last sample that showed activity.
    active: Sample,
}

/// The state of the server at one time.
#[derive(Debug, Default, Clone, Copy)]
pub struct Sample {
    pub now_ms: u64,
    pub used_bytes: u64,
    /// The number of commands so far.
    pub commands: u64,
}

impl CodePagePolicy {
    /// Returns `true` if the pages should be released now, which they should at the first call.
    pub fn is_due(&mut self, sample: Sample) -> bool {
        let Sample { now_ms, used_bytes: used, commands } = sample;
        if commands != self.active.commands
            || used.abs_diff(self.active.used_bytes) >= CHANGE_BYTES_MIN
        {
            self.active = sample;
        }
        let is_due = self.released_at_bytes.is_none_or(|old| {
            now_ms >= self.active.now_ms + IDLE_MS && old.max(used) >= 2 * old.min(used)
        });
        if is_due {
            self.released_at_bytes = Some(used);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_released_once_when_the_server_is_idle_after_growth() {
        let samples = [
            (2, 0, true, "startup"),
            (3, 5, false, "activity"),
            (3, 5, false, "little growth"),
            (9, 9, false, "a load"),
            (9, 10, false, "further commands"),
            (9, 10, true, "idle"),
            (9, 10, false, "still idle"),
            (4, 10, false, "compression"),
            (4, 10, true, "its end"),
        ];
        let mut policy = CodePagePolicy::default();
        for (time, (megabytes, commands, expected, case)) in (0..).zip(samples) {
            let sample = Sample { now_ms: time * IDLE_MS, used_bytes: megabytes << 20, commands };
            assert_eq!(policy.is_due(sample), expected, "{case}");
        }
    }
}
