//! Per-slot usage statistics for CLUSTER SLOT-STATS.

use tsubame_base::CompactSort;

/// The counters of a slot, summed over all workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SlotUsage {
    pub key_count: u64,
    pub cpu_usec: u64,
    pub network_bytes_in: u64,
    pub network_bytes_out: u64,
}

/// A metric for ORDERBY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    KeyCount,
    CpuUsec,
    NetworkBytesIn,
    NetworkBytesOut,
}

impl Metric {
    /// Parses a metric name. Only `key-count` is valid unless `cluster-slot-stats-enabled` is set.
    pub fn parse(name: &[u8], enabled: bool) -> Option<Metric> {
        let is = |expected: &str| name.eq_ignore_ascii_case(expected.as_bytes());
        match () {
            () if is("key-count") => Some(Metric::KeyCount),
            () if is("cpu-usec") && enabled => Some(Metric::CpuUsec),
            () if is("network-bytes-in") && enabled => Some(Metric::NetworkBytesIn),
            () if is("network-bytes-out") && enabled => Some(Metric::NetworkBytesOut),
            () => None,
        }
    }

    fn value(self, usage: &SlotUsage) -> u64 {
        match self {
            Metric::KeyCount => usage.key_count,
            Metric::CpuUsec => usage.cpu_usec,
            Metric::NetworkBytesIn => usage.network_bytes_in,
            Metric::NetworkBytesOut => usage.network_bytes_out,
        }
    }
}

/// Sorts slots by a metric. Ties are ordered by ascending slot number.
pub fn sort_by_metric(slots: &mut [(u16, SlotUsage)], metric: Metric, descending: bool) {
    slots.compact_sort_by(|(slot, usage), (other_slot, other)| {
        let order = metric.value(usage).cmp(&metric.value(other));
        let order = if descending { order.reverse() } else { order };
        order.then(slot.cmp(other_slot))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ties_are_ordered_by_slot_in_both_directions() {
        let usage = |key_count| SlotUsage { key_count, ..SlotUsage::default() };
        let mut slots = vec![(5, usage(1)), (1, usage(2)), (3, usage(1)), (2, usage(2))];
        let order = |slots: &[(u16, SlotUsage)]| slots.iter().map(|s| s.0).collect::<Vec<_>>();
        sort_by_metric(&mut slots, Metric::KeyCount, true);
        assert_eq!(order(&slots), [1, 2, 3, 5]);
        sort_by_metric(&mut slots, Metric::KeyCount, false);
        assert_eq!(order(&slots), [3, 5, 1, 2]);
    }

    #[test]
    fn cpu_and_network_metrics_require_slot_stats_enabled() {
        assert_eq!(Metric::parse(b"CPU-usec", true), Some(Metric::CpuUsec));
        assert_eq!(Metric::parse(b"cpu-usec", false), None);
        assert_eq!(Metric::parse(b"key-count", false), Some(Metric::KeyCount));
    }
}
