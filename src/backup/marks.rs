//! Records the time and the slot ownership at offsets of the log, which contains neither.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tsubame_base::sys::unix_ms;
use tsubame_cluster::SLOTS;

use super::format::SlotRanges;
use crate::persistence::Persistence;
use crate::server::Server;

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
    last_time_ms: u64,
    /// The slots of the last mark, and the version of the slot map that they come from.
    slots: Option<(u64, Arc<SlotRanges>)>,
    is_closed: bool,
}

impl Marks {
    pub(super) fn new(server: Arc<Server>, generation: Generation) -> Self {
        Self { server, generation, state: Mutex::default() }
    }

    /// Adds a mark at the end of the log. Returns `None` if the timeline has ended.
    pub(super) fn record(&self) -> Option<Mark> {
        let state = &mut *self.state.lock();
        let (offset, slots) = self.read_position(state);
        // Checked afterwards: the offset is valid if the generation has not ended before this.
        state.is_closed |= Generation::current(&self.server) != Some(self.generation);
        if state.is_closed {
            return None;
        }
        state.last_time_ms = unix_ms().max(state.last_time_ms + 1);
        let mark = Mark { time_ms: state.last_time_ms, offset, slots };
        // Of a run of equal marks, only the first and the last are needed.
        let is_equal = |other: &&Mark| other.offset == offset && other.slots == mark.slots;
        if state.queue.iter().rev().take(2).filter(is_equal).count() == 2 {
            state.queue.pop_back();
        }
        state.queue.push_back(mark.clone());
        Some(mark)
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
    fn read_position(&self, state: &mut MarkState) -> (u64, Arc<SlotRanges>) {
        let oplog = &self.server.engine.oplog;
        let Some(cluster) = &self.server.cluster else {
            let (_, all) = state.slots.get_or_insert_with(|| (0, Arc::new(SlotRanges::all())));
            return (oplog.end(), all.clone());
        };
        loop {
            let (map, offset) = (cluster.map(), oplog.end());
            if cluster.map().version != map.version {
                continue;
            }
            state.slots.take_if(|(version, _)| *version != map.version);
            let (_, slots) = state.slots.get_or_insert_with(|| {
                let stable = (0..SLOTS).filter(|slot| map.is_stable(*slot)).collect();
                (map.version, Arc::new(SlotRanges::from(&stable)))
            });
            return (offset, slots.clone());
        }
    }
}
