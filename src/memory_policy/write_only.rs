//! Detects a cache whose values are evicted unread, so that compressing them gains nothing.

use super::{SAMPLE_BYTES, large_part, reserve, slack};

/// The totals of a server. A reset of the statistics can lower them.
#[derive(Debug, Clone, Copy, Default)]
pub struct CacheCounts {
    pub evicted_keys: u64,
    /// The lookups that more keys could serve: misses, and hits on keys that were not in use.
    pub cold_lookups: u64,
}

/// Decides in rounds whether a cache is *write-only*. A round ends when a quarter of the keys have
/// been evicted, or earlier if the cold lookups are not negligible beside that many evictions.
#[derive(Debug, Default)]
pub struct WriteOnlyDetector {
    round_start: CacheCounts,
    /// The evictions before the cache became write-only, if it is.
    since: Option<u64>,
}

impl WriteOnlyDetector {
    /// Returns whether the cache is write-only. `keys` is `None` unless it overflows.
    pub fn update(&mut self, counts: CacheCounts, keys: Option<u64>) -> bool {
        let evictions = counts.evicted_keys.wrapping_sub(self.round_start.evicted_keys);
        let lookups = counts.cold_lookups.wrapping_sub(self.round_start.cold_lookups);
        let goal = large_part(keys.unwrap_or(0)).max(1);
        // Writes alone may have moved to a set of keys that would fit if it were compact. To find
        // out, all keys are compressed once more as soon as that cost is negligible.
        let is_outdated = (self.since.zip(keys))
            .is_some_and(|(since, keys)| keys < slack(counts.evicted_keys.wrapping_sub(since)));
        if keys.is_none() || is_outdated || lookups > slack(goal.max(evictions)) {
            (self.round_start, self.since) = (counts, None);
        } else if evictions >= goal {
            self.round_start = counts;
            self.since.get_or_insert(counts.evicted_keys);
        }
        self.since.is_some()
    }
}

/// Returns the next [`Usage::write_only_allowance`](super::Usage::write_only_allowance) of a
/// write-only cache, once per cron tick.
///
/// Compressed values leave sparse slabs behind that uncompressed ones cannot use. The allowance
/// therefore rises in steps, and only while defragmentation keeps up.
pub fn write_only_allowance(limit: u64, old: u64, pending: u64, is_defragmented: bool) -> u64 {
    let step = slack(limit).max(SAMPLE_BYTES);
    if reserve(limit) <= step {
        // So small a cache can replace all its keys within a tick.
        limit
    } else if pending + step / 2 > old && is_defragmented {
        pending + step
    } else {
        old
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: u64 = 40_000;

    /// Returns the state after each of some ticks, which have these evictions and lookups.
    fn run(ticks: &[(u64, u64)]) -> Vec<bool> {
        let (mut detector, mut counts) = (WriteOnlyDetector::default(), CacheCounts::default());
        Vec::from_iter(ticks.iter().map(|(evictions, lookups)| {
            counts.evicted_keys += evictions;
            counts.cold_lookups += lookups;
            detector.update(counts, Some(KEYS))
        }))
    }

    #[test]
    fn allowance_follows_the_pending_bytes_unless_the_heap_is_fragmented() {
        let next = |old: u64, pending: u64, is_defragmented| {
            write_only_allowance(640 << 20, old << 20, pending << 20, is_defragmented) >> 20
        };
        assert_eq!([next(0, 80, true), next(90, 90, false), next(90, 90, true)], [90, 90, 100]);
        assert_eq!(write_only_allowance(640 << 20, 600 << 20, 0, true), 600 << 20);
    }

    #[test]
    fn a_burst_of_writes_between_reads_is_not_enough() {
        assert_eq!(run(&[(9000, 0), (0, 200), (9000, 0), (1000, 0)]), [false, false, false, true]);
    }

    #[test]
    fn rare_lookups_do_not_count_but_frequent_ones_end_the_state() {
        assert_eq!(run(&[(20_000, 200), (20_000, 200), (100, 200)]), [true, true, false]);
    }

    #[test]
    fn compact_data_must_overflow_again_from_time_to_time() {
        let states = run(&[(KEYS, 0), (60 * KEYS, 0), (5 * KEYS, 0), (0, 0), (KEYS, 0)]);
        assert_eq!(states, [true, true, false, false, true]);
    }
}
