//! Records the time and the slot ownership at offsets of the log, which contains neither.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tsubame_backup::format::SlotRanges;
use tsubame_base::sys::{monotonic_ms, unix_ms};
use tsubame_cluster::SLOTS;

use crate::persistence::Persistence;
use crate::server::Server;

/// A timeline ends if the system clock is changed by more than this.
const CLOCK_STEP_MS_MAX: u64 = 1000;

/// If no mark is recorded for this long, the server may have been suspended and replaced. The time
/// in between becomes a gap.
const STALL_MS_MAX: u64 = 5000;

/// Identifies a period in which the log describes every change to the data set. It ends when the
/// server becomes a replica or loads a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Generation {
    role: u64,
    data: u64,
}

impl Generation {
    /// Returns `None` unless the server is a primary that has loaded its data.
    pub(super) fn current(server: &Server) -> Option<Self> {
        let loading = &Persistence::of(server).loading;
        let (is_started, data) = (server.replication.is_enabled(), loading.generation());
        let (role, primary) = server.replication.primary_address();
        (is_started && primary.is_none() && loading.progress().is_none())
            .then_some(Self { role, data })
    }
}

/// The end of the log at one time.
#[derive(Debug, Clone)]
pub(super) struct Mark {
    /// No write before `offset` is later than this. It increases with every mark.
    pub(super) time_ms: u64,
    pub(super) offset: u64,
    /// The slots of which the server has all keys at `offset`.
    pub(super) slots: Arc<SlotRanges>,
    /// `slots` has every slot that the server is responsible for.
    pub(super) is_complete: bool,
}

impl Mark {
    fn without_slots(time_ms: u64, offset: u64) -> Self {
        Self { time_ms, offset, slots: Arc::default(), is_complete: false }
    }
}

/// The marks of one timeline that have not been uploaded.
pub(super) struct Marks {
    server: Arc<Server>,
    generation: Generation,
    state: Mutex<MarkState>,
}

#[derive(Default)]
struct MarkState {
    queue: VecDeque<Mark>,
    /// The time and the offset of the last mark, and its time by [`monotonic_ms`].
    last: Option<(u64, u64, u64)>,
    /// A version of the slot map, and a mark with its slots.
    ownership: Option<(u64, Mark)>,
    is_closed: bool,
    has_clock_changed: bool,
}

impl MarkState {
    /// Queues a mark that has no time yet. Returns `None` if the system clock has been changed.
    fn push(&mut self, mut mark: Mark, now_ms: u64, steady_ms: u64, stall_ms: u64) -> Option<Mark> {
        mark.time_ms = now_ms;
        if let Some((last_ms, last_offset, last_steady_ms)) = self.last {
            let elapsed_ms = steady_ms - last_steady_ms;
            self.has_clock_changed |= now_ms.abs_diff(last_ms + elapsed_ms) > CLOCK_STEP_MS_MAX;
            if self.has_clock_changed {
                self.is_closed = true;
                return None;
            }
            if elapsed_ms > stall_ms {
                self.queue.push_back(Mark::without_slots(last_ms + 1, last_offset));
            }
            mark.time_ms = now_ms.max(last_ms + 1 + u64::from(elapsed_ms > stall_ms));
        }
        self.last = Some((mark.time_ms, mark.offset, steady_ms));
        // Of a run of equal marks, only the first and the last are needed.
        let is_equal = |other: &&Mark| {
            (other.offset, &other.slots, other.is_complete)
                == (mark.offset, &mark.slots, mark.is_complete)
        };
        if self.queue.iter().rev().take(2).filter(is_equal).count() == 2 {
            self.queue.pop_back();
        }
        self.queue.push_back(mark.clone());
        Some(mark)
    }
}

impl Marks {
    pub(super) fn new(server: Arc<Server>, generation: Generation) -> Self {
        Self { server, generation, state: Mutex::default() }
    }

    /// Adds a mark at the end of the log. Returns `None` if the timeline has ended.
    pub(super) fn record(&self) -> Option<Mark> {
        let state = &mut *self.state.lock();
        let mark = self.read_position(state);
        // Checked afterwards: the offset is valid if the generation has not ended before this.
        state.is_closed |= Generation::current(&self.server) != Some(self.generation);
        if state.is_closed {
            return None;
        }
        let node_timeout_ms = self.server.config.node_timeout_ms();
        let stall_ms = node_timeout_ms.clamp(1000, STALL_MS_MAX);
        state.push(mark, unix_ms(), monotonic_ms(), stall_ms)
    }

    pub(super) fn has_clock_changed(&self) -> bool {
        self.state.lock().has_clock_changed
    }

    /// Ends the timeline at the last mark.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Returns the offset of the newest queued mark.
    pub(super) fn last_offset(&self) -> Option<u64> {
        self.state.lock().queue.back().map(|mark| mark.offset)
    }

    /// Returns the memory that the queue uses, in bytes.
    pub(super) fn heap_bytes(&self) -> u64 {
        (self.state.lock().queue.capacity() * size_of::<Mark>()) as u64
    }

    /// Removes the marks at or before `offset`.
    pub(super) fn take_until(&self, offset: u64) -> Vec<Mark> {
        let queue = &mut self.state.lock().queue;
        let marks = queue.drain(..queue.partition_point(|mark| mark.offset <= offset)).collect();
        queue.shrink_to(2 * queue.len().max(32));
        marks
    }

    /// Returns the end of the log, and the slots that the server served both before and after it
    /// was read. An imported slot is then complete, and the deletion of a lost one has not begun.
    fn read_position(&self, state: &mut MarkState) -> Mark {
        let oplog = &self.server.engine.oplog;
        let Some(cluster) = self.server.cluster() else {
            let slots = Arc::new(SlotRanges::all());
            return Mark { time_ms: 0, offset: oplog.end(), slots, is_complete: true };
        };
        loop {
            let (map, offset) = (cluster.map(), oplog.end());
            if !cluster.is_writable(self.server.clock.raw()) {
                // The node may have been replaced, even if the map does not show that yet.
                return Mark::without_slots(0, offset);
            }
            if cluster.map().version != map.version {
                continue;
            }
            state.ownership.take_if(|(version, _)| *version != map.version);
            let (_, mark) = state.ownership.get_or_insert_with(|| {
                let stable = (0..SLOTS).filter(|slot| map.is_stable(*slot)).collect();
                let is_complete = map.is_ok() && !map.has_open_slots();
                let slots = Arc::new(SlotRanges::from(&stable));
                (map.version, Mark { time_ms: 0, offset, slots, is_complete })
            });
            return Mark { offset, ..mark.clone() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a mark for each pair of system and monotonic time. Returns the times in the queue,
    /// each with whether its mark has slots.
    fn record(clocks: &[(u64, u64)]) -> (Vec<(u64, bool)>, bool) {
        let mut state = MarkState::default();
        let slots = Arc::new(SlotRanges::all());
        let mark = Mark { time_ms: 0, offset: 0, slots, is_complete: true };
        clocks.iter().for_each(|(now, steady)| _ = state.push(mark.clone(), *now, *steady, 5000));
        (state.queue.iter().map(|it| (it.time_ms, !it.slots.is_empty())).collect(), state.is_closed)
    }

    #[test]
    fn change_of_the_clock_ends_the_timeline() {
        assert_eq!(record(&[(9000, 0), (9100, 100), (9700, 200)]).0, [(9000, true), (9700, true)]);
        assert_eq!(record(&[(9000, 0), (20_000, 100)]), (vec![(9000, true)], true));
        assert_eq!(record(&[(9000, 0), (7000, 100)]), (vec![(9000, true)], true));
    }

    #[test]
    fn suspension_is_a_period_without_slots() {
        let expected = vec![(9000, true), (9001, false), (19_000, true)];
        assert_eq!(record(&[(9000, 0), (19_000, 10_000)]), (expected, false));
    }
}
