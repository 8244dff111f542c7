//! Embeds binary arguments in error messages.
//!
//! Error messages are Rust strings, but arguments need not be UTF-8. Each invalid byte is therefore
//! mapped to one of the last 256 Unicode code points, in a private use area, and the reply writer
//! maps it back. If an argument contains such a code point itself, its bytes are escaped
//! individually.

use std::borrow::Cow;

const ESCAPE_BASE: u32 = 0x0010_ff00;
/// The first UTF-8 byte of every escape character. Few other characters start with it.
const ESCAPE_LEAD_BYTE: u8 = 0xf4;

/// Escapes an argument for use in an error message. It is truncated at the first NUL byte, like the
/// C strings in Redis and Valkey.
pub fn escape_arg(bytes: &[u8]) -> String {
    let end = memchr::memchr(0, bytes).unwrap_or(bytes.len());
    let mut text = String::with_capacity(end);
    let escape = |byte: &u8| char::from_u32(ESCAPE_BASE + u32::from(*byte)).unwrap_or('?');
    for chunk in bytes[..end].utf8_chunks() {
        for character in chunk.valid().chars() {
            if u32::from(character) >= ESCAPE_BASE {
                text.extend(character.encode_utf8(&mut [0; 4]).as_bytes().iter().map(escape));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().iter().map(escape));
    }
    text
}

/// Reverses [`escape_arg`] in an error message.
pub(super) fn unescape(text: &str) -> Cow<'_, [u8]> {
    if memchr::memchr(ESCAPE_LEAD_BYTE, text.as_bytes()).is_none() {
        return text.as_bytes().into();
    }
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match u32::from(character).checked_sub(ESCAPE_BASE) {
            Some(byte) => bytes.push(byte as u8),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_round_trips_any_bytes() {
        let private = "\u{10ff41}\u{10ffff}\u{10feff}".as_bytes();
        for bytes in [&b"plain"[..], "\u{e9}\u{1f600}".as_bytes(), b"\xc1\xff a\x80", private, b""]
        {
            assert_eq!(*unescape(&escape_arg(bytes)), *bytes, "{bytes:?}");
        }
        let all: Vec<u8> = (1..=255).collect();
        assert_eq!(*unescape(&escape_arg(&all)), *all);
        assert_eq!(escape_arg(b"cut\0off"), "cut");
    }
}
