//! Zstandard, for values in memory. A *payload* is a frame without its magic number.

use std::cell::RefCell;

use tsubame_base::sys::{TemporaryMemory, size_class};
use zstd::zstd_safe::{self, CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat};

/// The level without a trained dictionary. Level 3 saves less than 1% more on a node.
const LEVEL: i32 = 1;

const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
const FRAME_HEADER_BYTES_MAX: usize = 18;

/// A context of this thread, which is created when it is first needed. The level bounds its size.
/// It does not count towards `maxmemory`, because a read can allocate one.
type Context<T> = RefCell<Option<(T, TemporaryMemory)>>;

thread_local! {
    static COMPRESSION: Context<CCtx<'static>> = const { RefCell::new(None) };
    static DECOMPRESSION: Context<DCtx<'static>> = const { RefCell::new(None) };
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
    let mut text = Vec::with_capacity(original_len(payload));
    with_decompression(|it| it.decompress_using_dict(&mut text, payload, prefix))
        .expect("this module has compressed the value");
    text
}

/// Replaces the contents of `payload`. Returns `false` if compression fails.
pub fn compress_with(dictionary: &CDict<'static>, text: &[u8], payload: &mut Vec<u8>) -> bool {
    payload.clear();
    payload.reserve(zstd_safe::compress_bound(text.len()));
    with_compression(|it| it.compress_with_cdict(payload, text, dictionary)).is_ok()
}

/// Reverses [`compress_with`]. `text` must have the original length. Panics on other input.
pub fn decompress_with(dictionary: &DDict<'static>, payload: &[u8], text: &mut [u8]) {
    let len = with_decompression(|it| it.decompress_using_ddict(text, payload, dictionary));
    assert_eq!(len, Ok(text.len()), "a compressed value is corrupt");
}

/// Returns the length in bytes of the text in a payload.
pub fn original_len(payload: &[u8]) -> usize {
    let mut header = [0; FRAME_HEADER_BYTES_MAX];
    let len = payload.len().min(FRAME_HEADER_BYTES_MAX - MAGIC.len());
    header[..MAGIC.len()].copy_from_slice(&MAGIC);
    header[MAGIC.len()..][..len].copy_from_slice(&payload[..len]);
    let size = zstd_safe::get_frame_content_size(&header).ok().flatten();
    size.expect("the frame has a content size") as usize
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
        memory.set(context.sizeof());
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
    fn prefixes_and_dictionaries_can_alternate_on_one_thread() {
        let text = b"a queue of jobs, a queue of events, and a queue of jobs and events";
        let (for_writing, for_reading) = (CDict::create(text, 3), DDict::create(text));
        for prefix in [&text[..], b"", &text[9..], b""] {
            assert_eq!(decompress(&compress(text, prefix).unwrap(), prefix), text);
            let (mut payload, mut copy) = (Vec::new(), vec![0; text.len()]);
            assert!(compress_with(&for_writing, text, &mut payload));
            decompress_with(&for_reading, &payload, &mut copy);
            assert_eq!(copy, text);
        }
    }
}
