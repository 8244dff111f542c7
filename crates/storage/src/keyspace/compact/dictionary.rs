//! Zstandard dictionaries, and the compression of one string.
//!
//! A payload is a Zstandard frame without its magic number.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use tsubame_base::sys::{TemporaryMemory, size_class};
use zstd::zstd_safe::{self, CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat};

const LEVEL: i32 = 3;
const DICTIONARY_BYTES_MAX: usize = 64 << 10;

/// A replaced dictionary with fewer values costs more memory than it is worth.
const OBSOLETE_VALUES_MAX: i64 = 4096;

/// Limits the attempts for values that only their own dictionary compresses well.
const MOVES_MAX: i64 = 4 * OBSOLETE_VALUES_MAX;

const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
const FRAME_HEADER_BYTES_MAX: usize = 18;

/// A context of this thread, which is created when it is first needed. Its size is bounded by that
/// of a value. It does not count towards `maxmemory`, because a read can allocate one.
type Context<T> = RefCell<Option<(T, TemporaryMemory)>>;

thread_local! {
    static COMPRESSION: Context<CCtx<'static>> = const { RefCell::new(None) };
    static DECOMPRESSION: Context<DCtx<'static>> = const { RefCell::new(None) };
}

/// What is needed to decompress values. Each of them holds a reference.
pub(in crate::keyspace) struct Dictionary {
    prepared: DDict<'static>,
    pub(super) values: AtomicI64,
    /// The original size of the values minus that of their payloads.
    pub(super) saved_bytes: AtomicI64,
    is_replaced: AtomicBool,
    /// The attempts to move a value to a newer dictionary.
    moves: AtomicI64,
}

/// The current dictionary, prepared for compression too.
pub(super) struct Codec {
    prepared: CDict<'static>,
    pub(super) dictionary: Arc<Dictionary>,
}

impl Dictionary {
    /// Returns the length of the string in a payload.
    pub(in crate::keyspace) fn original_len(payload: &[u8]) -> usize {
        let mut header = [0; FRAME_HEADER_BYTES_MAX];
        let len = payload.len().min(FRAME_HEADER_BYTES_MAX - MAGIC.len());
        header[..MAGIC.len()].copy_from_slice(&MAGIC);
        header[MAGIC.len()..][..len].copy_from_slice(&payload[..len]);
        let size = zstd_safe::get_frame_content_size(&header).ok().flatten();
        size.expect("the frame has a content size") as usize
    }

    /// Fills `text`, which must have the original length.
    pub(in crate::keyspace) fn decompress(&self, payload: &[u8], text: &mut [u8]) {
        let len = DECOMPRESSION.with_borrow_mut(|context| {
            let (context, _) = context.get_or_insert_with(decompression_context);
            context.decompress_using_ddict(text, payload, &self.prepared)
        });
        assert_eq!(len, Ok(text.len()), "a compressed value is corrupt");
    }

    pub(in crate::keyspace) fn add_value(&self, payload: &[u8]) {
        self.count(payload, 1);
    }

    pub(in crate::keyspace) fn remove_value(&self, payload: &[u8]) {
        self.count(payload, -1);
    }

    /// Returns `true` if the remaining values should move to the current dictionary.
    pub(in crate::keyspace) fn is_obsolete(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
            && self.values.load(Ordering::Relaxed) < OBSOLETE_VALUES_MAX
            && self.moves.load(Ordering::Relaxed) < MOVES_MAX
    }

    /// Counts an attempt to move a value. Returns the bytes by which the value may grow.
    pub(in crate::keyspace) fn start_move(&self) -> usize {
        self.moves.fetch_add(1, Ordering::Relaxed);
        self.heap_bytes() / (self.values.load(Ordering::Relaxed).max(0) as usize + 64)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.prepared.sizeof()
    }

    fn count(&self, payload: &[u8], values: i64) {
        let saved_bytes = Self::original_len(payload) as i64 - payload.len() as i64;
        self.values.fetch_add(values, Ordering::Relaxed);
        self.saved_bytes.fetch_add(values * saved_bytes, Ordering::Relaxed);
    }
}

impl Codec {
    /// Trains a dictionary on the concatenated `samples` with these lengths. That takes about a
    /// tenth of a second for each megabyte.
    pub(super) fn train(samples: &[u8], lens: &[usize]) -> Self {
        let mut content = Vec::with_capacity(DICTIONARY_BYTES_MAX.min(samples.len() / 8));
        // Training fails if the samples are few or uniform. They then need no dictionary.
        if zstd_safe::train_from_buffer(&mut content, samples, lens).is_err() {
            content.clear();
        }
        let dictionary = Arc::new(Dictionary {
            prepared: DDict::create(&content),
            values: AtomicI64::new(0),
            saved_bytes: AtomicI64::new(0),
            is_replaced: AtomicBool::new(false),
            moves: AtomicI64::new(0),
        });
        Self { prepared: CDict::create(&content, LEVEL), dictionary }
    }

    /// Replaces the contents of `payload`. Returns `false` if compression fails.
    pub(super) fn compress(&self, text: &[u8], payload: &mut Vec<u8>) -> bool {
        payload.clear();
        payload.reserve(zstd_safe::compress_bound(text.len()));
        COMPRESSION.with_borrow_mut(|context| {
            let (context, memory) = context.get_or_insert_with(compression_context);
            let result = context.compress_with_cdict(payload, text, &self.prepared);
            memory.set(context.sizeof());
            result.is_ok()
        })
    }

    /// Returns the memory that the codec needs besides its dictionary.
    pub(super) fn heap_bytes(&self) -> usize {
        self.prepared.sizeof()
    }
}

impl Drop for Codec {
    fn drop(&mut self) {
        self.dictionary.is_replaced.store(true, Ordering::Relaxed);
    }
}

impl fmt::Debug for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Codec({:?} values)", self.dictionary.values)
    }
}

pub(super) fn release_thread_contexts() {
    COMPRESSION.set(None);
    DECOMPRESSION.set(None);
}

fn compression_context() -> (CCtx<'static>, TemporaryMemory) {
    let mut context = CCtx::create();
    for parameter in [CParameter::Format(FrameFormat::Magicless), CParameter::DictIdFlag(false)] {
        context.set_parameter(parameter).expect("the parameter is valid");
    }
    (context, TemporaryMemory::default())
}

fn decompression_context() -> (DCtx<'static>, TemporaryMemory) {
    let mut context = DCtx::create();
    let parameter = DParameter::Format(FrameFormat::Magicless);
    context.set_parameter(parameter).expect("the parameter is valid");
    let memory = TemporaryMemory::new(size_class(context.sizeof()));
    (context, memory)
}
