//! Encodes an entry when a walker visits it or a command is about to change it. Long strings are
//! passed to the sequencer thread, and large values are copied incrementally.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tsubame_base::sys::allocator::thread_balance;
use tsubame_base::sys::temporary::{ThreadRole, role};
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_cluster::SlotSet;
use tsubame_config::Config;
use tsubame_storage::keyspace::{
    Admission, Block, Entry, EntrySink, Obj, Usage, ValueRef, key_slot,
};
use tsubame_storage::rdb::{Encoder, Format, PartEncoder, Unsupported};
use tsubame_types::snapshot::{Encodings, IncrementalSnapshot, SnapshotPart};

use super::cold_nodes::ColdRun;
use super::compression::SavedCompression;
use super::large::{LargeCopies, Output};
use super::limit::CopyLimit;
use super::{MEMORY_BYTES_MAX, SnapshotHandle};

/// The bounds of [`SharedState::queued_bytes_max`], and the divisor of the memory limit between them.
pub(super) const QUEUED_BYTES_MAX: usize = 16 << 20;
const QUEUED_BYTES_MIN: usize = 1 << 20;
const QUEUE_DIVISOR: usize = 16;

/// Walkers also pause while stubs for this many bytes are queued. Each stub keeps a block of tiered
/// storage from being reused, so it must not wait for long.
pub(super) const UNREAD_BYTES_MAX: usize = 2 << 20;

/// They also pause while more large values wait for their turn, because those cannot be demoted.
const QUEUED_VALUES_MAX: usize = 16;

/// A string of at least this length is only cloned under its latch. The sequencer thread encodes
/// it.
const LONG_STRING_BYTES: usize = 8 * 1024;

/// The output of a large value is sent to the sequencer thread when it reaches this size.
const PART_BYTES: usize = 32 * 1024;

/// The state that all threads of one snapshot share.
#[derive(Default)]
pub(super) struct SharedState {
    /// The memory limit of the server at the start, in bytes, or 0.
    pub(super) memory_limit: u64,
    pub(super) is_native: bool,
    pub(super) compression: SavedCompression,
    /// The bytes that are waiting to be sequenced, and the sequenced bytes that are waiting to be
    /// written.
    pub(super) unsequenced_bytes: AtomicUsize,
    pub(super) unwritten_bytes: AtomicUsize,
    /// The part of `unsequenced_bytes` that waits for the end of a large value.
    pub(super) deferred_bytes: AtomicUsize,
    /// The size of the records in tiered storage that the queued stubs refer to.
    pub(super) unread_bytes: AtomicUsize,
    /// The same for cold nodes. It is separate because stubs wait for the end of a large value.
    pub(super) unread_node_bytes: AtomicUsize,
    /// Set if the RDB format cannot represent a key.
    pub(super) error: OnceLock<Unsupported>,
    /// Set if it has left out a part of a value.
    pub(super) has_omitted_data: AtomicBool,
    /// The newest format that a value has needed, if that is after [`Format::Redis11`].
    pub(super) required_format: Mutex<Option<Format>>,
    /// Set if a value has a [short backlen](Format::with_short_backlens).
    pub(super) has_short_backlen: AtomicBool,
    pub(super) handle: Arc<SnapshotHandle>,
    /// Set when the snapshot has failed, which stops the copying.
    pub(super) has_failed: AtomicBool,
    pub(super) large_values: LargeCopies<RdbOutput>,
    pub(super) limit: CopyLimit,
    /// Accounts for the memory that only the snapshot uses.
    pub(super) temporary: TemporaryMemory<kind::Snapshots>,
}

impl SharedState {
    /// Walkers pause while more than this many bytes are queued. Twice as many are spilled.
    pub(super) fn queued_bytes_max(&self) -> usize {
        match self.memory_limit as usize {
            0 => QUEUED_BYTES_MAX,
            limit => (limit / QUEUE_DIVISOR).clamp(QUEUED_BYTES_MIN, QUEUED_BYTES_MAX),
        }
    }

    pub(super) fn abort(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    /// Records what a value that `encoder` writes means for the snapshot as a whole.
    #[inline]
    pub(super) fn note_value(&self, encoder: &Encoder, value: ValueRef<'_>) {
        let required = encoder.required_format(value);
        if required > Format::Redis11 {
            let mut newest = self.required_format.lock();
            *newest = newest.max(Some(required));
        }
        if let Some(name) = encoder.optional_type(value) {
            self.handle.note_optional_type(name);
        }
        if !encoder.format.represents(value) {
            self.has_omitted_data.store(true, Ordering::Relaxed);
        }
    }

    /// Records the result of an encoder.
    #[inline]
    pub(super) fn note_backlens(&self, has_short_backlen: bool) {
        if has_short_backlen {
            self.has_short_backlen.store(true, Ordering::Relaxed);
        }
    }

    /// Drops the copy of a long string that has been encoded.
    pub(super) fn release(&self, copy: Entry) {
        if let Some(Obj::Long(buffer)) = copy.obj() {
            // If this is the last reference, it frees a buffer that was accounted as data.
            let (bytes, before) = (buffer.heap_bytes() as i64, thread_balance());
            drop(copy);
            self.temporary.add(before - thread_balance() - bytes);
        }
    }

    /// Returns `true` if the snapshot has failed or was cancelled.
    pub(super) fn is_aborted(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed) || self.handle.is_cancelled()
    }

    /// Returns `true` if the destination is so far behind that large values must pause too.
    pub(super) fn has_backpressure(&self) -> bool {
        let unsequenced = self.unsequenced_bytes.load(Ordering::Relaxed);
        let ready = unsequenced.saturating_sub(self.deferred_bytes.load(Ordering::Relaxed));
        let is_behind = match self.is_urgent() {
            // The spool stays below this while it can spill.
            true => {
                self.spooled_memory_bytes() > MEMORY_BYTES_MAX + (1 << 20)
                    || ready > QUEUED_BYTES_MAX
            }
            // The allocator keeps the pages of a longer queue once for each worker that has filled it.
            false => {
                ready > 2 * QUEUED_BYTES_MIN
                    || ready + self.unwritten_bytes.load(Ordering::Relaxed)
                        > self.queued_bytes_max()
            }
        };
        is_behind || self.unread_node_bytes.load(Ordering::Relaxed) > UNREAD_BYTES_MAX
    }

    /// Returns the size of the sequenced output that waits in memory.
    pub(super) fn spooled_memory_bytes(&self) -> usize {
        self.unwritten_bytes.load(Ordering::Relaxed).saturating_sub(self.handle.spilled_bytes())
    }

    /// Returns `true` if walkers must pause.
    pub(super) fn is_full(&self) -> bool {
        let unsequenced = self.unsequenced_bytes.load(Ordering::Relaxed);
        let large_values = self.large_values.len();
        unsequenced + self.unwritten_bytes.load(Ordering::Relaxed) > self.queued_bytes_max()
            || self.unread_bytes.load(Ordering::Relaxed) > UNREAD_BYTES_MAX
            || large_values > QUEUED_VALUES_MAX
            // Small values must not take the room that a large one waits for.
            || (large_values > 0 && self.has_backpressure())
    }
}

/// A unit of output for the sequencer thread.
pub(super) enum Fragment {
    Block(Block),
    /// An unencoded long string, with its database number.
    LongString(u16, Entry, Option<Usage>),
    /// A part of the large value with sequence number `seq`. The parts of a value are contiguous in
    /// the output.
    Part {
        seq: u64,
        db: u16,
        bytes: Vec<u8>,
        /// The nodes that follow `bytes`, and their encoder.
        cold: (ColdRun, PartEncoder),
        is_last: bool,
    },
}

impl Fragment {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Block(block) => block.bytes.len(),
            Self::LongString(_, entry, _) => match entry.value() {
                ValueRef::Bytes(bytes) => bytes.len(),
                _ => 0,
            },
            Self::Part { bytes, .. } => bytes.len(),
        }
    }
}

/// Encodes entries on the thread that reaches them. Dropping the last reference, when iteration
/// ends, releases its end of the channel to the sequencer thread.
pub(super) struct Copier {
    pub(super) encoder: Encoder,
    pub(super) config: Arc<Config>,
    pub(super) admission: Arc<Admission>,
    pub(super) now_ms: u64,
    /// The slots whose keys this primary was deleting at the snapshot point. They are left out,
    /// because the log may end before it has deleted them all.
    pub(super) lost_slots: Option<SlotSet>,
    pub(super) shared: Arc<SharedState>,
    pub(super) sender: Sender<Fragment>,
}

impl Copier {
    fn send(&self, fragment: Fragment) {
        self.shared.unsequenced_bytes.fetch_add(fragment.len(), Ordering::Relaxed);
        // The receiver is gone if the snapshot has failed.
        let _ = self.sender.send(fragment);
        self.shared.check_limit();
    }

    fn encode(&self, entry: &mut Entry, block: &mut Block) {
        if block.add_if_stub(entry) {
            return;
        }
        let usage =
            Usage::from_access_bits(entry.access(), self.now_ms, &self.config, &self.admission);
        if entry.is_compact() {
            if self.shared.is_native
                && let Some(shared_data) = self.shared.compression.shared_data.get()
                && self.encoder.compact_entry(&mut block.bytes, (entry, usage), shared_data)
            {
                return block.keys += 1;
            }
            let mut copy = entry.expanded_copy();
            return match long_string(&copy) {
                // `SharedState::release` would take a second reference for that of the keyspace.
                Some(_) => self.send(Fragment::LongString(block.db, copy, usage)),
                None => self.encode(&mut copy, block),
            };
        }
        if let Some(obj) = long_string(entry) {
            let copy = Entry::object(entry.key_bytes(), obj.clone(), entry.expires_at_ms());
            return self.send(Fragment::LongString(block.db, copy, usage));
        }
        self.shared.note_value(&self.encoder, entry.value());
        let result = if entry.obj().is_some_and(IncrementalSnapshot::is_large) {
            self.start_large(entry, usage, block.db)
        } else {
            let result = self.encoder.entry(&mut block.bytes, entry, usage);
            result.map(|it| self.shared.note_backlens(it)).map(|()| block.keys += 1)
        };
        if let Err(error) = result {
            // Only the first error is kept.
            let _ = self.shared.error.set(error);
        }
    }

    fn start_large(
        &self,
        entry: &mut Entry,
        usage: Option<Usage>,
        db: u16,
    ) -> Result<(), Unsupported> {
        let mut bytes = Vec::new();
        let compressed_nodes = self.shared.compression.has_nodes;
        let encodings = Encodings { lzf_strings: self.encoder.compress, compressed_nodes };
        let encoder =
            PartEncoder::start(self.encoder, &mut bytes, (entry, usage), compressed_nodes)?;
        let (shared, sender) = (self.shared.clone(), self.sender.clone());
        let owned_bytes = matches!(entry.obj(), Some(Obj::Long(_))).then(AtomicUsize::default);
        let output = |seq| RdbOutput { seq, db, encoder, encodings, owned_bytes, shared, sender };
        self.shared.large_values.start(entry, bytes, output);
        Ok(())
    }
}

/// Returns the value of an entry if the sequencer thread should encode it.
fn long_string(entry: &Entry) -> Option<&Obj> {
    match entry.obj() {
        Some(obj @ Obj::Raw(bytes)) if bytes.len() >= LONG_STRING_BYTES => Some(obj),
        obj => obj.filter(|obj| matches!(obj, Obj::Long(text) if !text.is_large())),
    }
}

impl Drop for Copier {
    fn drop(&mut self) {
        self.shared.limit.release();
    }
}

impl EntrySink for Copier {
    fn copy(&self, entry: &mut Entry, block: &mut Block) {
        let is_lost = |slots: &SlotSet| slots.contains(key_slot(entry.key_bytes()));
        if self.shared.is_aborted() || self.lost_slots.as_ref().is_some_and(is_lost) {
            return;
        }
        if let Some(Obj::Long(buffer)) = long_string(entry) {
            // Deleting the key does not free the buffer while the snapshot shares it.
            self.shared.temporary.add(buffer.heap_bytes() as i64);
        }
        self.shared.temporary.measure(|| self.encode(entry, block));
    }

    fn write_block(&self, block: Block) {
        self.shared.unread_bytes.fetch_add(block.cold_bytes.get(), Ordering::Relaxed);
        self.shared.temporary.measure(|| self.send(Fragment::Block(block)));
    }
}

/// Sends a large value to the sequencer thread, as parts of an RDB record.
pub(super) struct RdbOutput {
    /// Large values are written in the order of their sequence numbers.
    seq: u64,
    /// The database that held the key at the snapshot point.
    db: u16,
    encoder: PartEncoder,
    encodings: Encodings,
    /// What a deleted string adds to the queued bytes. A cache can replace all of its strings during
    /// a snapshot, so they must count toward its limits.
    owned_bytes: Option<AtomicUsize>,
    shared: Arc<SharedState>,
    sender: Sender<Fragment>,
}

impl RdbOutput {
    fn send(&self, buffer: &mut Vec<u8>, cold: ColdRun, is_last: bool) {
        let bytes = std::mem::take(buffer);
        self.shared.unsequenced_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        self.shared.unread_node_bytes.fetch_add(cold.bytes, Ordering::Relaxed);
        let (seq, db, cold) = (self.seq, self.db, (cold, self.encoder));
        // The receiver is gone if the snapshot has failed.
        let _ = self.sender.send(Fragment::Part { seq, db, bytes, cold, is_last });
    }
}

impl Output for RdbOutput {
    type Buffer = Vec<u8>;

    const STEP_ELEMENTS: usize = 64;

    fn is_cancelled(&self) -> bool {
        self.shared.is_aborted()
    }

    fn encodings(&self) -> Encodings {
        self.encodings
    }

    fn is_full(&self) -> bool {
        self.shared.has_backpressure()
    }

    fn write(&self, buffer: &mut Vec<u8>, part: SnapshotPart<'_>) {
        self.shared.note_backlens(self.encoder.write(buffer, part));
        if buffer.len() >= PART_BYTES {
            self.send(buffer, ColdRun::default(), false);
        }
    }

    fn write_cold(&self, buffer: &mut Vec<u8>, nodes: ColdRun) {
        self.send(buffer, nodes, false);
    }

    fn finish(&self, buffer: &mut Vec<u8>) {
        self.measure(|| self.encoder.finish(buffer));
        if let Some(bytes) = self.owned_bytes.as_ref().map(|it| it.swap(0, Ordering::Relaxed)) {
            self.shared.unsequenced_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.shared.deferred_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        self.send(buffer, ColdRun::default(), true);
    }

    fn measure(&self, write: impl FnOnce()) {
        self.shared.temporary.measure(write);
    }

    fn add_retained(&self, bytes: i64) {
        self.shared.limit.retained_bytes.fetch_add(bytes, Ordering::Relaxed);
        // What a scratch thread frees stays counted until its job ends.
        if bytes > 0 || role() != ThreadRole::Scratch {
            self.shared.temporary.add(bytes);
        }
        if bytes > 0 {
            self.shared.check_limit();
        }
    }

    fn add_owned(&self, bytes: usize) {
        self.shared.temporary.add(bytes as i64);
        if let Some(owned_bytes) = &self.owned_bytes {
            // One huge string must not make all writers wait.
            let bytes = bytes.min(QUEUED_BYTES_MAX);
            for counter in
                [owned_bytes, &self.shared.deferred_bytes, &self.shared.unsequenced_bytes]
            {
                counter.fetch_add(bytes, Ordering::Relaxed);
            }
            self.shared.check_limit();
        }
    }
}
