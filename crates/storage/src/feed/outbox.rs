//! The queues of records that have been committed and not delivered.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use tsubame_base::sys::{Buffer, TemporaryMemory, allocation_bytes, kind, monotonic_ms};
use tsubame_types::stream::StreamId;

use super::expiry_delay::{Amount, ExpiryDelay, ExpiryTurn};
use super::gaps::Gaps;
use super::message::{Action, Message, StreamName};
use super::position::Position;
use super::record::Record;
use crate::format0::UnmarkedLog;

/// Changes are dropped while their outbox has this much memory. Writers wait from half of it on.
const BYTES_MAX: usize = 64 << 20;

/// Above this, a sender removes the records that it has sent without waiting for replicas.
const UNCONFIRMED_BYTES_MAX: usize = BYTES_MAX / 4;

/// Writers do not wait for an outbox that has delivered nothing for this long.
const STALL_MS: u64 = 1000;

/// The outbox for a stream on another node is delivered this often even if it is empty.
const PROBE_INTERVAL_MS: u64 = 1000;

/// A node that does not define a feed keeps the term of its stream for this long after a request.
const TERM_RETENTION_MS: u64 = 5 * PROBE_INTERVAL_MS;

/// A batch ends with the record that makes it reach this much memory.
pub const BATCH_BYTES: usize = 512 << 10;

/// The outboxes of a server.
#[derive(Debug, Default)]
pub struct Outboxes {
    state: Mutex<State>,
    /// The memory of the fullest outbox.
    largest_bytes: AtomicUsize,
    has_backpressure: AtomicBool,
    /// Whether [`Outboxes::is_missing`] accepts any stream.
    has_missing: AtomicBool,
    /// An outbox may be capturing. Until then, the AOF writer does not take the lock.
    was_used: AtomicBool,
    pub unmarked_log: UnmarkedLog,
}

#[derive(Debug, Default)]
struct State {
    outboxes: Vec<Outbox>,
    /// The delivery task has been started, and has not ended.
    has_task: bool,
}

/// The records for one stream, and the state of their delivery.
#[derive(Debug)]
pub struct Outbox {
    pub stream: StreamName,
    /// Each with the log offset that must be durable before another node may see it.
    records: VecDeque<(Arc<[u8]>, u64)>,
    bytes: usize,
    /// The number of records that have been removed from the front.
    removed_count: u64,
    /// Changes when records are removed in any other way, which makes a [`BatchEnd`] stale.
    generation: u64,
    /// The monotonic time of the last delivery, or since which the outbox has records.
    progress_ms: u64,
    /// The records are being sent to another node, so the delivery task leaves them alone.
    pub has_sender: bool,
    /// The delivery task leaves the records alone until the next cron tick.
    pub is_postponed: bool,
    /// The last [`Action::Declare`] has said that the primary defines the feed.
    pub is_declared: bool,
    /// This process has defined the feed at some time.
    pub was_defined: bool,
    /// This node lacks the feed of its primary, or did so when it was promoted.
    pub is_missing: bool,
    /// A primary without the feed may have changed keys since it was last declared.
    pub is_interrupted: bool,
    /// The position of the last [`Action::Receipt`].
    pub receipt: Option<Position>,
    /// The next batch may be empty.
    is_probe_due: bool,
    /// The monotonic time at which that is the case again.
    next_probe_ms: u64,
    /// Where a stream on this node was when the current term began.
    term_start: Option<Position>,
    /// The monotonic time until which other nodes rely on that term.
    keeps_term_until_ms: u64,
    /// Why the last delivery has failed.
    pub error: Option<String>,
    pub stats: FeedStats,
    /// Empty unless the stream is on this node.
    pub gaps: Gaps,
    pub expiry: ExpiryDelay,
    memory: TemporaryMemory<kind::Feeds>,
}

/// The statistics of one feed on one node. All but the first concern a stream on this node.
#[derive(Debug, Default, Clone, Copy)]
pub struct FeedStats {
    /// The changes that have not fit in the outbox.
    pub dropped: u64,
    pub appended: u64,
    /// The appended `gap` entries, of any reason.
    pub gaps: u64,
    pub trimmed: u64,
    /// The trimmed entries that some consumer group had not read.
    pub trimmed_unread: u64,
    /// Those that one had read and not acknowledged.
    pub trimmed_pending: u64,
    pub length: u64,
    /// The entries that the slowest consumer group has not read, and about their greatest age.
    pub lag: u64,
    pub lag_ms: u64,
    /// The bytes that may be appended before the stream is measured again.
    pub unmeasured_bytes: u64,
    pub measurement: Measurement,
}

/// The size of a stream at some time.
#[derive(Debug, Default, Clone, Copy)]
pub struct Measurement {
    pub bytes: u64,
    pub len: u64,
    pub entries_added: u64,
    pub pending: u64,
}

/// Consecutive records of an outbox. An empty batch is a *probe*, which only asks for a receipt.
#[derive(Debug)]
pub struct Batch {
    records: Vec<Arc<[u8]>>,
    pub end: BatchEnd,
}

/// The place in an outbox after the last record of a batch.
#[derive(Debug, Clone, Copy)]
pub struct BatchEnd {
    /// Includes the removed records.
    count: u64,
    generation: u64,
}

/// A copy of some records of each outbox, and of the rest of its logged state.
#[derive(Debug, Default, Clone)]
pub struct SavedRecords {
    records: Vec<(StreamName, Vec<Arc<[u8]>>)>,
    state: Vec<(StreamName, Action<'static>)>,
}

impl Outboxes {
    /// Returns `true` if an outbox can take `bytes` more.
    #[inline]
    pub(crate) fn has_room(&self, db: u16, stream: &[u8], bytes: usize) -> bool {
        self.largest_bytes.load(Relaxed) + bytes <= BYTES_MAX
            || self.with(db, stream, |outbox| outbox.bytes) + bytes <= BYTES_MAX
    }

    /// Returns `true` if the writers of [some feed](Outbox::delays_writers) must wait.
    #[inline]
    pub fn has_backpressure(&self) -> bool {
        self.has_backpressure.load(Relaxed)
    }

    /// Returns the monotonic time after which a sweep finds all keys whose expiry has been delayed,
    /// if there have been any. `None` stands for all databases.
    pub fn expiry_retry_ms(&self, db: Option<u16>) -> Option<u64> {
        let outboxes = &self.state.lock().outboxes;
        let of_db = outboxes.iter().filter(|it| db.is_none_or(|db| db == it.stream.db));
        of_db.filter_map(|it| it.expiry.retry_ms).max()
    }

    /// Lets the keys of a database, or of all, expire until the streams are measured again.
    pub fn lift_expiry_delays(&self, db: Option<u16>) {
        let outboxes = &mut self.state.lock().outboxes;
        let of_db = outboxes.iter_mut().filter(|it| db.is_none_or(|db| db == it.stream.db));
        of_db.for_each(|it| it.expiry.lift());
    }

    /// Calls `f` with the outbox of a stream, which is created if necessary.
    pub fn with<R>(&self, db: u16, stream: &[u8], f: impl FnOnce(&mut Outbox) -> R) -> R {
        f(self.state.lock().outbox(db, stream))
    }

    /// Returns `true` if a key is the stream of a feed that the primary has and this replica lacks.
    #[inline]
    pub fn is_missing(&self, db: u16, key: &[u8]) -> bool {
        let is_it = |it: &Outbox| it.is_missing && it.stream.db == db && *it.stream.key == *key;
        self.has_missing.load(Relaxed) && self.state.lock().outboxes.iter().any(is_it)
    }

    /// Returns `true` if any outbox [is capturing](Outbox::is_capturing).
    #[inline]
    pub fn is_any_capturing(&self) -> bool {
        self.was_used.load(Relaxed) && self.with_all(|all| all.iter().any(Outbox::is_capturing))
    }

    /// Calls `f` with all outboxes.
    pub fn with_all<R>(&self, f: impl FnOnce(&[Outbox]) -> R) -> R {
        f(&self.state.lock().outboxes)
    }

    /// Applies the messages of a commit. `append` adds them to the log and returns its end, so that
    /// the queues have the order of the log. Returns `true` if the caller must start the delivery
    /// task.
    pub fn commit<'a>(
        &self,
        messages: impl Iterator<Item = &'a [u8]>,
        append: impl FnOnce() -> u64,
    ) -> bool {
        let mut state = self.state.lock();
        // The lock of the log makes this visible to the readers of the messages.
        self.was_used.store(true, Relaxed);
        self.apply(&mut state, messages, append());
        state.claim_task()
    }

    /// Applies messages from a primary or from a file. Invalid ones are ignored.
    pub fn replay<'a>(&self, messages: impl Iterator<Item = &'a [u8]>) {
        self.apply(&mut self.state.lock(), messages, 0);
    }

    /// Replaces all records with those that the messages of a snapshot add.
    pub fn replace<'a>(&self, messages: impl Iterator<Item = &'a [u8]>) {
        let mut state = self.state.lock();
        for outbox in &mut state.outboxes {
            outbox.remove_first(outbox.records.len());
            (outbox.is_declared, outbox.receipt, outbox.term_start) = (false, None, None);
            outbox.is_interrupted = false;
            outbox.gaps.clear();
            outbox.expiry.reset();
        }
        self.apply(&mut state, messages, 0);
    }

    /// Notes that the next changes are not captured for the streams that `is_affected` accepts.
    /// Returns `true` if the feed of one is declared.
    pub fn interrupt(&self, is_affected: impl Fn(&StreamName) -> bool) -> bool {
        let outboxes = &mut self.state.lock().outboxes;
        let affected = outboxes.iter_mut().filter(|it| it.is_declared && is_affected(&it.stream));
        affected.map(|it| it.is_interrupted = true).count() > 0
    }

    /// Returns the markers, and the records of the slots that `is_wanted` accepts.
    pub fn save(&self, is_wanted: impl Fn(u16) -> bool) -> SavedRecords {
        let save = |outbox: &Outbox| {
            let records = outbox.records.iter().map(|(record, _)| record);
            let wanted = records.filter(|record| Record(record).slot().is_none_or(&is_wanted));
            Some((outbox.stream.clone(), Vec::from_iter(wanted.cloned())))
                .filter(|(_, records)| !records.is_empty())
        };
        let outboxes = &self.state.lock().outboxes;
        let state = outboxes.iter().flat_map(|it| {
            let declaration = it.is_capturing().then_some(Action::Declare(true));
            let actions = declaration.into_iter().chain(it.receipt.map(Action::Receipt));
            actions.map(|action| (it.stream.clone(), action))
        });
        SavedRecords { records: outboxes.iter().filter_map(save).collect(), state: state.collect() }
    }

    /// Returns the streams that the delivery task must serve. If there are none, the task has ended.
    pub fn due_streams(&self) -> Vec<StreamName> {
        let mut state = self.state.lock();
        let due = state.outboxes.iter().filter(|outbox| outbox.is_due());
        let due = Vec::from_iter(due.map(|outbox| outbox.stream.clone()));
        state.has_task = !due.is_empty();
        due
    }

    /// Lets postponed deliveries continue, and forgets the empty outboxes that `is_defined` rejects.
    /// `is_local` accepts the streams of this node's shard. Returns `true` if the caller must start the
    /// delivery task.
    pub fn tick(
        &self,
        is_replica: impl Fn() -> bool,
        is_defined: impl Fn(&StreamName) -> bool,
        is_local: impl Fn(&StreamName) -> bool,
    ) -> bool {
        let mut state = self.state.lock();
        // The role is read under the lock, so that no term ends that a promotion has just begun.
        let (is_replica, now_ms) = (is_replica(), monotonic_ms());
        for outbox in &mut state.outboxes {
            let is_local = is_local(&outbox.stream);
            outbox.term_start.take_if(|_| is_replica || !is_local);
            outbox.receipt.take_if(|_| is_local);
            let is_defined = is_defined(&outbox.stream);
            outbox.is_probe_due =
                is_defined && !is_local && !is_replica && now_ms >= outbox.next_probe_ms;
            outbox.was_defined |= is_defined;
            if is_replica || !is_local {
                outbox.gaps.clear();
            }
            if !is_defined || !is_local {
                outbox.expiry.disable();
            }
            let is_missing = !is_defined && outbox.is_declared && (outbox.is_missing || is_replica);
            // A replica can apply the removal of a shared feed before its primary does.
            if is_missing && !outbox.is_missing && !outbox.was_defined {
                tracing::warn!(
                    "The primary has the change feed {}, but this replica does not",
                    outbox.stream
                );
            }
            outbox.is_missing = is_missing;
        }
        self.has_missing.store(state.outboxes.iter().any(|it| it.is_missing), Relaxed);
        state.outboxes.retain(|it| {
            let is_in_use = !it.is_empty() || it.has_sender || now_ms < it.keeps_term_until_ms;
            is_in_use || it.is_declared || it.is_interrupted || is_defined(&it.stream)
        });
        state.outboxes.iter_mut().for_each(|outbox| outbox.is_postponed = false);
        self.publish(&mut state);
        state.claim_task()
    }

    pub fn reset_stats(&self) {
        self.state.lock().outboxes.iter_mut().for_each(|it| it.stats = FeedStats::default());
    }

    fn apply<'a>(&self, state: &mut State, messages: impl Iterator<Item = &'a [u8]>, offset: u64) {
        for Message { db, stream, action } in messages.filter_map(Message::parse) {
            state.outbox(db, stream).apply(action, offset);
        }
        self.publish(state);
    }

    /// Updates what can be read without the lock.
    fn publish(&self, state: &mut State) {
        if !state.outboxes.is_empty() {
            self.was_used.store(true, Relaxed);
        }
        for Outbox { records, bytes, memory, .. } in &state.outboxes {
            memory.set(bytes + records.capacity() * size_of::<(Arc<[u8]>, u64)>());
        }
        // Workers read these for each write, so they change as rarely as possible.
        let largest = state.outboxes.iter().map(|outbox| outbox.bytes).max().unwrap_or(0);
        let largest = largest.max(BYTES_MAX / 16);
        if self.largest_bytes.load(Relaxed) != largest {
            self.largest_bytes.store(largest, Relaxed);
        }
        let has_backpressure = state.outboxes.iter().any(Outbox::delays_writers);
        if self.has_backpressure() != has_backpressure {
            self.has_backpressure.store(has_backpressure, Relaxed);
        }
    }
}

impl State {
    fn outbox(&mut self, db: u16, stream: &[u8]) -> &mut Outbox {
        let is_match = |it: &Outbox| it.stream.db == db && *it.stream.key == *stream;
        let at = self.outboxes.iter().position(is_match).unwrap_or_else(|| {
            self.outboxes.push(Outbox::new(StreamName { db, key: stream.into() }));
            self.outboxes.len() - 1
        });
        &mut self.outboxes[at]
    }

    fn claim_task(&mut self) -> bool {
        self.outboxes.iter().any(Outbox::is_due) && !std::mem::replace(&mut self.has_task, true)
    }
}

impl Outbox {
    fn new(stream: StreamName) -> Self {
        Self {
            stream,
            records: VecDeque::new(),
            bytes: 0,
            removed_count: 0,
            generation: 0,
            progress_ms: 0,
            has_sender: false,
            is_postponed: false,
            is_declared: false,
            was_defined: false,
            is_missing: false,
            is_interrupted: false,
            receipt: None,
            is_probe_due: false,
            next_probe_ms: 0,
            term_start: None,
            keeps_term_until_ms: 0,
            error: None,
            stats: FeedStats::default(),
            gaps: Gaps::default(),
            expiry: ExpiryDelay::default(),
            memory: TemporaryMemory::default(),
        }
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns the memory of the records.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn oldest(&self) -> Option<Record<'_>> {
        self.records.front().map(|(record, _)| Record(record))
    }

    /// Returns `true` if the log has a record for each change since the feed was declared.
    pub fn is_capturing(&self) -> bool {
        self.is_declared && !self.is_interrupted
    }

    /// Returns `true` if a quarter of the room is in use.
    pub fn is_filling_up(&self) -> bool {
        self.bytes > UNCONFIRMED_BYTES_MAX
    }

    /// Returns `true` if records are waiting, and none has been delivered for a second.
    pub fn is_stalled(&self) -> bool {
        !self.is_empty() && monotonic_ms() >= self.progress_ms + STALL_MS
    }

    /// Returns `true` if delivery is working, but slower than the writers.
    pub fn delays_writers(&self) -> bool {
        self.bytes > BYTES_MAX / 2 && !self.is_stalled()
    }

    /// Returns the start of the term of a stream on this node. If none has begun, it is at `last_id`.
    pub fn term_start(&mut self, last_id: StreamId) -> Position {
        *self.term_start.get_or_insert_with(|| Position { term: rand::random(), last_id })
    }

    /// Like [`Outbox::term_start`], for a request of another node.
    pub fn report_term_start(&mut self, last_id: StreamId) -> Position {
        self.keeps_term_until_ms = monotonic_ms() + TERM_RETENTION_MS;
        self.term_start(last_id)
    }

    /// Returns the records whose changes are in the log before `offset`, if there are any or if a
    /// probe is due. They start at `after`, or with the oldest record if that is missing or stale.
    pub fn next_batch(&mut self, after: Option<BatchEnd>, offset: u64) -> Option<Batch> {
        let start = after.map_or(0, |end| self.len_before(end));
        let is_probe_due = std::mem::take(&mut self.is_probe_due);
        if is_probe_due {
            self.next_probe_ms = monotonic_ms() + PROBE_INTERVAL_MS;
        }
        let (mut records, mut bytes) = (Vec::new(), 0);
        for (record, end) in self.records.range(start..) {
            if bytes >= BATCH_BYTES || *end > offset {
                break;
            }
            bytes += memory_of(record);
            records.push(record.clone());
        }
        let count = self.removed_count + (start + records.len()) as u64;
        let end = BatchEnd { count, generation: self.generation };
        (is_probe_due || !records.is_empty()).then_some(Batch { records, end })
    }

    /// Returns the ID for an [`Action::Remove`] of the records before `end`, if any are left.
    pub fn last_id_before(&self, end: BatchEnd) -> Option<Vec<u8>> {
        let (record, _) = &self.records[self.len_before(end).checked_sub(1)?];
        Some(Record(record).id().to_vec())
    }

    /// Returns the number of records before `end`, or 0 if that is stale.
    pub fn len_before(&self, end: BatchEnd) -> usize {
        match end.generation == self.generation {
            true => end.count.saturating_sub(self.removed_count) as usize,
            false => 0,
        }
    }

    /// Notes that delivery is not stalled.
    pub fn record_progress(&mut self) {
        self.progress_ms = monotonic_ms();
    }

    /// See [`ExpiryDelay::turn`].
    pub(crate) fn expiry_turn(&mut self, uncommitted: Amount, retry_after_ms: u64) -> ExpiryTurn {
        let queued = Amount { len: self.len() as u64, bytes: self.bytes as u64 };
        self.expiry.turn(queued, uncommitted, retry_after_ms)
    }

    fn is_due(&self) -> bool {
        (self.is_probe_due || !self.is_empty()) && !self.has_sender && !self.is_postponed
    }

    fn apply(&mut self, action: Action<'_>, offset: u64) {
        match action {
            Action::Add(record) if record.is_gap() && self.ends_with_unsent_gap() => {}
            Action::Add(record) => {
                if self.is_empty() {
                    self.progress_ms = monotonic_ms();
                }
                self.bytes += memory_of(record.0);
                self.records.push_back((record.0.into(), offset));
            }
            Action::Remove(id) => {
                let last = self.records.iter().position(|(record, _)| Record(record).id() == id);
                last.into_iter().for_each(|last| self.remove_first(last + 1));
            }
            Action::Discard(slots) => {
                let has = |slot| slots.binary_search_by_key(&slot, |it| u16::from_le_bytes(*it));
                self.records.retain(|(it, _)| Record(it).slot().is_none_or(|it| has(it).is_err()));
                self.bytes = self.records.iter().map(|(record, _)| memory_of(record)).sum();
                self.generation += 1;
            }
            Action::Declare(is_defined) => {
                self.is_declared = is_defined;
                self.is_interrupted &= !is_defined;
            }
            Action::Receipt(position) => self.receipt = Some(position),
        }
    }

    /// Returns `true` if the last record is a gap that no batch can have included. It then stands for
    /// further drops too.
    fn ends_with_unsent_gap(&self) -> bool {
        self.records.back().is_some_and(|(last, _)| {
            Record(last).is_gap()
                && self.bytes - memory_of(last) >= UNCONFIRMED_BYTES_MAX + BATCH_BYTES
        })
    }

    fn remove_first(&mut self, count: usize) {
        self.bytes -= self.records.drain(..count).map(|(it, _)| memory_of(&it)).sum::<usize>();
        self.records.shrink_if_sparse();
        self.removed_count += count as u64;
        self.record_progress();
    }
}

impl Batch {
    pub fn is_probe(&self) -> bool {
        self.records.is_empty()
    }

    pub fn records(&self) -> impl ExactSizeIterator<Item = Record<'_>> + Clone {
        self.records.iter().map(|record| Record(record))
    }
}

impl SavedRecords {
    /// Returns the streams that have any.
    pub fn streams(&self) -> impl Iterator<Item = &StreamName> {
        self.records.iter().map(|(stream, _)| stream)
    }

    /// Returns `true` if one of the records is a `flush` marker.
    pub fn has_flush(&self) -> bool {
        let mut records = self.records.iter().flat_map(|(_, records)| records).map(|it| Record(it));
        records.any(|record| record.slot().is_none() && !record.is_gap())
    }

    /// Returns the encoded messages that restore the state and the records.
    pub fn messages(&self) -> impl Iterator<Item = Vec<u8>> {
        let state = self.state.iter().map(|(stream, action)| stream.message(*action));
        let additions = self.records.iter().flat_map(|(stream, records)| {
            records.iter().map(|record| stream.message(Action::Add(Record(record))))
        });
        state.chain(additions).map(|message| {
            let mut out = Vec::new();
            message.write(&mut out);
            out
        })
    }
}

/// Returns the size of the allocation of a record, which has two reference counts.
fn memory_of(record: &[u8]) -> usize {
    allocation_bytes(record.len() + 2 * size_of::<usize>())
}
