//! Decides when an idle server *trims* its resident memory.
//!
//! A bulk load, a deletion or compression leaves megabytes resident that hold no data: blocks in the
//! allocator's thread caches, sparse slabs, unused pages, and code that may never run again. A busy
//! server reuses them. After a trim, the next requests fault in what they need.

/// The time without commands or a change of the memory in use after which a server is idle.
const IDLE_MS: u64 = 200;
/// An idle server reads the allocator's statistics only at the start of each period.
const REST_PERIOD_MS: u64 = 20_000;
const AWAKE_MS: u64 = 2000;
/// A smaller change of the memory in use is not activity.
const ACTIVITY_BYTES_MIN: u64 = 64 << 10;
/// A trim requires that the memory in use has changed by this much, and by one part in this many.
const CHANGE_BYTES_MIN: u64 = 1 << 20;
const CHANGE_DIVISOR: u64 = 8;

/// Trims whenever the server is idle after its memory in use has changed substantially.
#[derive(Debug, Default)]
pub struct TrimPolicy {
    /// The memory in use at the last trim.
    trimmed_bytes: Option<u64>,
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

/// The reason for a trim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trim {
    Startup,
    Grown,
    Shrunk,
}

impl TrimPolicy {
    /// Returns a reason if the server should trim now, which it should at the first call.
    pub fn update(&mut self, sample: Sample) -> Option<Trim> {
        let Sample { now_ms, used_bytes: used, commands } = sample;
        if commands != self.active.commands
            || used.abs_diff(self.active.used_bytes) >= ACTIVITY_BYTES_MIN
        {
            self.active = sample;
        }
        let trim = match self.trimmed_bytes {
            None => Trim::Startup,
            Some(_) if now_ms < self.active.now_ms + IDLE_MS => return None,
            Some(old) if old.abs_diff(used) < CHANGE_BYTES_MIN.max(old / CHANGE_DIVISOR) => {
                return None;
            }
            Some(old) if old < used => Trim::Grown,
            Some(_) => Trim::Shrunk,
        };
        self.trimmed_bytes = Some(used);
        Some(trim)
    }

    /// Returns `true` if the server has been idle for so long that the allocator's statistics need
    /// no attention. They are still checked now and then, because any thread can allocate.
    pub fn may_rest(&self, now_ms: u64) -> bool {
        self.trimmed_bytes.is_some()
            && now_ms.saturating_sub(self.active.now_ms) % REST_PERIOD_MS >= AWAKE_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_server_rests_for_most_of_each_period() {
        let mut policy = TrimPolicy::default();
        policy.update(Sample { now_ms: 5000, used_bytes: 0, commands: 1 });
        let rests = [6000, 8000, 26_000, 28_000].map(|now_ms| policy.may_rest(now_ms));
        assert_eq!(rests, [false, true, false, true]);
    }

    #[test]
    fn server_trims_once_when_it_is_idle_after_a_change() {
        let samples = [
            (2, 0, Some(Trim::Startup), "startup"),
            (90, 9, None, "a load"),
            (90, 10, None, "further commands"),
            (90, 10, Some(Trim::Grown), "idle"),
            (90, 10, None, "still idle"),
            (95, 11, None, "a few writes"),
            (95, 11, None, "little growth"),
            (40, 11, None, "compression"),
            (40, 11, Some(Trim::Shrunk), "its end"),
        ];
        let mut policy = TrimPolicy::default();
        for (time, (megabytes, commands, expected, case)) in (0..).zip(samples) {
            let sample = Sample { now_ms: time * IDLE_MS, used_bytes: megabytes << 20, commands };
            assert_eq!(policy.update(sample), expected, "{case}");
        }
    }
}
