//! Per-slot CPU and network usage, counted while `cluster-slot-stats-enabled` is set.

use std::sync::OnceLock;

use tsubame_base::shard::SLOTS;

use super::counter::Counter;

/// The usage of one slot.
#[derive(Debug, Default)]
pub struct SlotCounter {
    /// Execution time in ticks of the worker's clock.
    pub ticks: Counter,
    pub bytes_in: Counter,
    pub bytes_out: Counter,
}

impl SlotCounter {
    fn reset(&self) {
        self.ticks.reset();
        self.bytes_in.reset();
        self.bytes_out.reset();
    }
}

/// The counters of all slots. They take 384 KiB, so they are allocated on first use, and the
/// workers share them like the data of the slots.
#[derive(Debug, Default)]
pub struct SlotCounters(OnceLock<Box<[SlotCounter]>>);

impl SlotCounters {
    /// Adds the cost of a command.
    pub fn add(&self, slot: u16, ticks: u64, bytes_in: u64, bytes_out: u64) {
        let allocate = || (0..SLOTS).map(|_| SlotCounter::default()).collect();
        let counter = &self.0.get_or_init(allocate)[usize::from(slot)];
        counter.ticks.add_shared(ticks);
        counter.bytes_in.add_shared(bytes_in);
        counter.bytes_out.add_shared(bytes_out);
    }

    pub fn get(&self, slot: u16) -> Option<&SlotCounter> {
        self.0.get().map(|counters| &counters[usize::from(slot)])
    }

    /// Resets all slots, for `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        self.0.get().into_iter().flatten().for_each(SlotCounter::reset);
    }

    /// Resets one slot after this node has gained or lost it.
    pub fn reset_slot(&self, slot: u16) {
        if let Some(counter) = self.get(slot) {
            counter.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_reset_individually_or_together() {
        let counters = SlotCounters::default();
        counters.reset();
        counters.reset_slot(7);
        assert!(counters.get(7).is_none(), "nothing is allocated for a reset");
        counters.add(7, 1, 2, 3);
        counters.add(7, 10, 20, 30);
        counters.add(16383, 4, 5, 6);
        let read = |slot| {
            let counter = counters.get(slot).expect("the counters are allocated");
            (counter.ticks.get(), counter.bytes_in.get(), counter.bytes_out.get())
        };
        assert_eq!((read(7), read(8), read(16383)), ((11, 22, 33), (0, 0, 0), (4, 5, 6)));
        counters.reset_slot(7);
        assert_eq!((read(7), read(16383)), ((0, 0, 0), (4, 5, 6)));
        counters.reset();
        assert_eq!(read(16383), (0, 0, 0));
    }
}
