//! Zstandard, for values in memory. A *payload* is a frame without its magic number.

use std::cell::RefCell;

use tsubame_base::sys::{TemporaryMemory, kind, size_class};
use zstd::zstd_safe::{
    self, CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat, zstd_sys,
};

use crate::shared_text::SampleSlice;

/// The level without a trained dictionary. Level 3 saves less than 1% more on a node.
const LEVEL: i32 = 1;

const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
const FRAME_HEADER_BYTES_MAX: usize = 18;

/// A dictionary starts with a magic number, an ID and its entropy tables.
pub const DICTIONARY_HEADER_BYTES_MAX: usize = 512;
const DICTIONARY_MAGIC: [u8; 4] = zstd_sys::ZSTD_MAGIC_DICTIONARY.to_le_bytes();

/// The ID of every dictionary with a [shared text](crate::shared_text). Earlier versions wrote
/// dictionaries of whole values, whose ID is a hash.
const DICTIONARY_ID: [u8; 4] = *b"TSU1";

/// The entropy tables are computed from one in this many samples.
const ENTROPY_DIVISOR: usize = 4;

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

/// Returns a dictionary with a [shared text](crate::shared_text), and with entropy tables for
/// values like `samples`.
#[expect(unsafe_code, reason = "`zstd` wraps only the trainers that select the content too")]
pub fn build_dictionary(text: &[u8], samples: SampleSlice<'_>) -> Vec<u8> {
    let samples = samples.split_at(samples.lens().len().div_ceil(ENTROPY_DIVISOR)).0;
    let parameters = zstd_sys::ZDICT_params_t {
        compressionLevel: 0,
        notificationLevel: 0,
        dictID: u32::from_le_bytes(DICTIONARY_ID),
    };
    let mut content = vec![0; DICTIONARY_HEADER_BYTES_MAX + text.len()];
    // SAFETY: each buffer is passed with its length, and the lengths of the samples add up.
    let len = unsafe {
        zstd_sys::ZDICT_finalizeDictionary(
            content.as_mut_ptr().cast(),
            content.len(),
            text.as_ptr().cast(),
            text.len(),
            samples.bytes().as_ptr().cast(),
            samples.lens().as_ptr(),
            samples.lens().len() as u32,
            parameters,
        )
    };
    // An error code is close to `usize::MAX`. The text alone is a valid dictionary too.
    content.get(..len).unwrap_or(text).to_vec()
}

/// Returns the position of the shared text in a valid dictionary, or `None` if an earlier version
/// has trained it.
#[expect(unsafe_code, reason = "`zstd` does not wrap this function")]
pub fn shared_text_start(dictionary: &[u8]) -> Option<usize> {
    let Some(rest) = dictionary.strip_prefix(&DICTIONARY_MAGIC) else { return Some(0) };
    // SAFETY: the buffer is passed with its length.
    let len =
        unsafe { zstd_sys::ZDICT_getDictHeaderSize(dictionary.as_ptr().cast(), dictionary.len()) };
    (rest.starts_with(&DICTIONARY_ID) && len <= dictionary.len()).then_some(len)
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
    use crate::shared_text::{Samples, select};

    #[test]
    fn dictionary_ends_with_its_shared_text_for_any_number_of_samples() {
        let mut samples = Samples::default();
        for n in 0..40 {
            let text = select(samples.as_slice(), 1000);
            let dictionary = build_dictionary(&text, samples.as_slice());
            assert_eq!(dictionary[shared_text_start(&dictionary).unwrap()..], text);
            assert!(PreparedDictionary::new(dictionary).is_some());
            samples.push(format!("the record number {n};").repeat(n).as_bytes());
        }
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
