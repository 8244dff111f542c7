//! Zstandard, for values in memory. A *payload* is a frame without its magic number.

use std::cell::RefCell;

use tsubame_base::sys::{TemporaryMemory, kind, size_class};
use zstd::zstd_safe::{
    self, CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat, zstd_sys,
};

/// The level without a trained dictionary. Level 3 saves less than 1% more on a node.
const LEVEL: i32 = 1;

const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
const FRAME_HEADER_BYTES_MAX: usize = 18;

/// A context of this thread, which is created when it is first needed. The level bounds its size.
/// It does not count towards `maxmemory`, because a read can allocate one.
type Context<T> = RefCell<Option<(T, TemporaryMemory<kind::Buffers>)>>;

thread_local! {
    static COMPRESSION: Context<CCtx<'static>> = const { RefCell::new(None) };
    static DECOMPRESSION: Context<DCtx<'static>> = const { RefCell::new(None) };
}

/// The content of a dictionary, prepared for decompression.
pub struct PreparedDictionary {
    /// Refers to `content`, and is dropped first.
    prepared: DDict<'static>,
    content: Vec<u8>,
}

impl PreparedDictionary {
    /// Returns `None` if the content is invalid.
    #[expect(unsafe_code, reason = "`zstd` cannot return the content that a dictionary has copied")]
    pub fn new(mut content: Vec<u8>) -> Option<Self> {
        content.shrink_to_fit();
        // SAFETY: the buffer is never changed or moved, and outlives `prepared`, which is private.
        let bytes = unsafe { std::slice::from_raw_parts(content.as_ptr(), content.len()) };
        Some(Self { prepared: DDict::try_create_by_reference(bytes)?, content })
    }

    pub fn content(&self) -> &[u8] {
        &self.content
    }

    pub fn heap_bytes(&self) -> usize {
        self.prepared.sizeof() + self.content.len()
    }

    /// Reverses [`compress_with`]. Returns `false` unless the payload fills `text` exactly.
    pub fn decompress(&self, payload: &[u8], text: &mut [u8]) -> bool {
        let len = with_decompression(|it| it.decompress_using_ddict(text, payload, &self.prepared));
        len == Ok(text.len())
    }
}

/// Trains a dictionary of at most `bytes_max` on the concatenated `samples` with these lengths. It
/// is empty if the samples are few or uniform.
///
/// # Panics
/// If the lengths do not add up to that of `samples`.
#[expect(unsafe_code, reason = "`zstd` wraps only the trainer that searches for its parameters")]
pub fn train_dictionary(samples: &[u8], lens: &[usize], bytes_max: usize) -> Vec<u8> {
    assert_eq!(
        lens.iter().try_fold(0, |sum: usize, len| sum.checked_add(*len)),
        Some(samples.len())
    );
    // The search takes ten times as long, and changes the compressed size by about 1%.
    let parameters = zstd_sys::ZDICT_fastCover_params_t {
        k: bytes_max.min(512) as u32,
        d: 8,
        f: 18,
        accel: 4,
        steps: 0,
        nbThreads: 0,
        splitPoint: 1.0,
        shrinkDict: 0,
        shrinkDictMaxRegression: 0,
        zParams: zstd_sys::ZDICT_params_t { compressionLevel: 0, notificationLevel: 0, dictID: 0 },
    };
    let mut content = vec![0; bytes_max];
    // SAFETY: the output has `bytes_max` bytes, and the assertion covers the input.
    let len = unsafe {
        zstd_sys::ZDICT_trainFromBuffer_fastCover(
            content.as_mut_ptr().cast(),
            bytes_max,
            samples.as_ptr().cast(),
            lens.as_ptr(),
            lens.len() as u32,
            parameters,
        )
    };
    // An error code is close to `usize::MAX`.
    content.truncate(if len > bytes_max { 0 } else { len });
    content
}

/// Returns the payload for `text`, or `None` if compression fails. It can refer to the bytes of
/// `prefix`, which may be empty and must not start like a trained dictionary.
pub fn compress(text: &[u8], prefix: &[u8]) -> Option<Vec<u8>> {
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(text.len()));
    with_compression(|it| it.compress_using_dict(&mut frame, text, prefix, LEVEL)).ok()?;
    // This call ignores the format of the context.
    frame.drain(..MAGIC.len());
    Some(frame)
}

/// Reverses [`compress`]. Panics on other input.
pub fn decompress(payload: &[u8], prefix: &[u8]) -> Vec<u8> {
    try_decompress(payload, prefix, usize::MAX).expect("this module has compressed the value")
}

/// Like [`decompress`] for untrusted input. Returns `None` if it is invalid or exceeds `len_max`
/// bytes.
pub fn try_decompress(payload: &[u8], prefix: &[u8], len_max: usize) -> Option<Vec<u8>> {
    let len = try_original_len(payload).filter(|len| *len <= len_max)?;
    let mut text = Vec::with_capacity(len);
    let result = with_decompression(|it| it.decompress_using_dict(&mut text, payload, prefix));
    (result == Ok(len)).then_some(text)
}

/// Replaces the contents of `payload`. Returns `false` if compression fails.
pub fn compress_with(dictionary: &CDict<'static>, text: &[u8], payload: &mut Vec<u8>) -> bool {
    payload.clear();
    payload.reserve(zstd_safe::compress_bound(text.len()));
    with_compression(|it| it.compress_with_cdict(payload, text, dictionary)).is_ok()
}

/// Returns the length in bytes of the text in a payload.
pub fn original_len(payload: &[u8]) -> usize {
    try_original_len(payload).expect("the frame has a content size")
}

/// Like [`original_len`] for untrusted input.
pub fn try_original_len(payload: &[u8]) -> Option<usize> {
    let mut header = [0; FRAME_HEADER_BYTES_MAX];
    let len = payload.len().min(FRAME_HEADER_BYTES_MAX - MAGIC.len());
    header[..MAGIC.len()].copy_from_slice(&MAGIC);
    header[MAGIC.len()..][..len].copy_from_slice(&payload[..len]);
    zstd_safe::get_frame_content_size(&header).ok()??.try_into().ok()
}

/// Returns `true` if the middle of `text` has as many distinct bytes as compressed or encrypted
/// data. Of 128 random bytes, about 101 are distinct.
pub fn looks_random(text: &[u8]) -> bool {
    let len = text.len().min(128);
    let mut seen = [0u8; 256];
    for byte in &text[(text.len() - len) / 2..][..len] {
        seen[usize::from(*byte)] = 1;
    }
    3 * usize::from(seen.iter().sum::<u8>()) > 2 * len
}

/// Frees the contexts and the decompressed nodes that the calling thread keeps.
pub fn release_thread_caches() {
    COMPRESSION.set(None);
    DECOMPRESSION.set(None);
    crate::stream::release_node_cache();
}

fn with_compression<R>(work: impl FnOnce(&mut CCtx<'static>) -> R) -> R {
    COMPRESSION.with_borrow_mut(|context| {
        let (context, memory) = context.get_or_insert_with(|| {
            let mut context = CCtx::create();
            for it in [CParameter::Format(FrameFormat::Magicless), CParameter::DictIdFlag(false)] {
                context.set_parameter(it).expect("the parameter is valid");
            }
            (context, TemporaryMemory::default())
        });
        let result = work(context);
        memory.set(size_class(context.sizeof()));
        result
    })
}

fn with_decompression<R>(work: impl FnOnce(&mut DCtx<'static>) -> R) -> R {
    DECOMPRESSION.with_borrow_mut(|context| {
        let (context, _) = context.get_or_insert_with(|| {
            let mut context = DCtx::create();
            let parameter = DParameter::Format(FrameFormat::Magicless);
            context.set_parameter(parameter).expect("the parameter is valid");
            let memory = TemporaryMemory::new(size_class(context.sizeof()));
            (context, memory)
        });
        work(context)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn training_accepts_any_number_of_samples() {
        let train = |count: usize| {
            let texts = Vec::from_iter((0..count).map(|n| format!("record {n};").repeat(n % 40)));
            let (bytes, lens) = (texts.concat(), Vec::from_iter(texts.iter().map(String::len)));
            train_dictionary(bytes.as_bytes(), &lens, bytes.len() / 8).len()
        };
        let lens = Vec::from_iter((0..40).map(train));
        assert!(lens[0] == 0 && lens[39] > 0, "{lens:?}");
    }

    #[test]
    fn prefixes_and_dictionaries_can_alternate_on_one_thread() {
        let text = b"a queue of jobs, a queue of events, and a queue of jobs and events";
        let for_writing = CDict::create(text, 3);
        let for_reading = PreparedDictionary::new(text.to_vec()).unwrap();
        for prefix in [&text[..], b"", &text[9..], b""] {
            assert_eq!(decompress(&compress(text, prefix).unwrap(), prefix), text);
            let (mut payload, mut copy) = (Vec::new(), vec![0; text.len()]);
            assert!(compress_with(&for_writing, text, &mut payload));
            assert!(for_reading.decompress(&payload, &mut copy));
            assert_eq!(copy, text);
        }
    }
}
