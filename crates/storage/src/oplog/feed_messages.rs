//! Buffers the messages for the outboxes of change feeds until their transaction commits.

use tsubame_base::sys::CapacityCheck;

use crate::feed::Message;

/// The encoded [messages](Message) of a section. Unlike commands, they are kept while the log is off.
#[derive(Debug, Default)]
pub struct FeedMessages {
    bytes: Vec<u8>,
    /// The end of each message in `bytes`.
    ends: Vec<usize>,
    /// The indexes of the messages that stand for dropped records.
    gaps: Vec<usize>,
    /// A reusable buffer for one message.
    buffer: Vec<u8>,
    /// The ID of the last record. It starts at a random number, and has 96 bits.
    last_id: u128,
}

impl FeedMessages {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.ends.len()).map(|index| self.get(index))
    }

    pub fn clear(&mut self) {
        self.truncate(0);
    }

    /// Returns the size of all messages.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns `true` if a record for this stream has been dropped.
    #[inline]
    pub(crate) fn has_gap(&self, db: u16, stream: &[u8]) -> bool {
        let mut gaps = self.gaps.iter().filter_map(|index| Message::parse(self.get(*index)));
        gaps.any(|gap| gap.db == db && gap.stream == stream)
    }

    /// Notes that the next message stands for dropped records.
    pub(crate) fn mark_gap(&mut self) {
        self.gaps.push(self.ends.len());
    }

    /// Returns a new record ID, and an empty buffer for its message.
    pub(crate) fn start_record(&mut self) -> (u128, Vec<u8>) {
        self.last_id =
            if self.last_id == 0 { rand::random::<u128>() >> 33 } else { self.last_id } + 1;
        (self.last_id, self.take_buffer())
    }

    pub(super) fn take_buffer(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffer)
    }

    pub(super) fn push(&mut self, mut message: Vec<u8>) {
        self.bytes.append(&mut message);
        self.ends.push(self.bytes.len());
        self.buffer = message;
    }

    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.ends.len()
    }

    /// Keeps the first `count` messages.
    pub(super) fn truncate(&mut self, count: usize) {
        self.ends.truncate(count);
        self.bytes.truncate(self.ends.last().map_or(0, |end| *end));
        self.gaps.retain(|index| *index < count);
    }

    pub(super) fn check_capacity(&mut self, check: &mut CapacityCheck) {
        check.visit(&mut self.bytes);
        check.visit(&mut self.ends);
        check.visit(&mut self.buffer);
    }

    fn get(&self, index: usize) -> &[u8] {
        &self.bytes[index.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[index]]
    }
}
