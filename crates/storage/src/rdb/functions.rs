//! FUNCTION DUMP payloads: the source code of each library, encoded as in an RDB file.
//!
//! ```text
//! (F5 code) … version:u16 CRC64:u64, of everything before it      both little-endian
//! ```

use super::code::op;
use super::encoder::Encoder;
use super::payload::{append_footer, verify_footer};
use super::reader::Reader;

/// The reason that a payload cannot be read. The messages match Valkey's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FunctionsError {
    #[error("DUMP payload version or checksum are wrong")]
    Footer,
    #[error("Pre-GA function format not supported")]
    PreGa,
    #[error("given type is not a function")]
    OtherType,
    #[error("Failed loading library payload")]
    Code,
}

/// Serializes libraries into a payload for [`restore_functions`].
pub fn dump_functions<'a>(encoder: &Encoder, codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    codes.for_each(|code| encoder.function(&mut out, code));
    append_footer(&mut out, encoder.format);
    out
}

/// Returns an iterator over the source code of the libraries in a payload. It ends after the first
/// error. `accept_newer` allows unknown, newer RDB versions.
pub fn restore_functions(
    payload: &[u8],
    accept_newer: bool,
) -> Result<impl Iterator<Item = Result<Vec<u8>, FunctionsError>>, FunctionsError> {
    let (content, _) = verify_footer(payload, accept_newer).ok_or(FunctionsError::Footer)?;
    let (mut reader, mut has_failed) = (Reader::new(content), false);
    Ok(std::iter::from_fn(move || {
        if has_failed || reader.position == content.len() {
            return None;
        }
        let code = match reader.byte() {
            Ok(op::FUNCTION) => reader.string().map_err(|_| FunctionsError::Code),
            Ok(op::FUNCTION_PRE_GA) => Err(FunctionsError::PreGa),
            _ => Err(FunctionsError::OtherType),
        };
        has_failed = code.is_err();
        Some(code.map(|code| code.into_owned()))
    }))
}

#[cfg(test)]
mod tests {
    use super::super::code::Format;
    use super::*;

    fn codes(payload: &[u8]) -> Result<Vec<Vec<u8>>, FunctionsError> {
        restore_functions(payload, false)?.collect()
    }

    /// The payloads are dumps of the same two libraries from Valkey 9.1, Redis 8.2 and Redis 7.0.
    #[test]
    fn reads_redis_and_valkey_payloads() {
        let content = b"\xf5\xc3@D@t\x1f#!lua name=b\nredis.register_func\x08tion('g',\xe0\x00\x0c\n) return 'x\
            \xe0(\x00\x05' end)\xf5@C#!lua name=a\nredis.register_function('f',function() return 'x' end)";
        let b = format!(
            "#!lua name=b\nredis.register_function('g',function() return '{}' end)",
            "x".repeat(50)
        );
        let a = "#!lua name=a\nredis.register_function('f',function() return 'x' end)";
        for footer in [
            &b"P\x00\\C\xaeV\xc9\\\x06u"[..],
            b"\x0c\x00X\x1fS\x07\xad$\xff\xc8",
            b"\n\x00\x93ig\xc7W\x0ea\x81",
        ] {
            let payload = [content, footer].concat();
            assert_eq!(codes(&payload), Ok(vec![b.clone().into_bytes(), a.into()]));
        }
        let encoder = Encoder { format: Format::Redis10, compress: true };
        let ours = dump_functions(&encoder, [b.as_bytes(), a.as_bytes()].into_iter());
        assert_eq!(ours, [content, &b"\n\x00\x93ig\xc7W\x0ea\x81"[..]].concat());
    }

    #[test]
    fn invalid_payloads_are_rejected() {
        let with_footer = |content: &[u8]| {
            let mut payload = content.to_vec();
            append_footer(&mut payload, Format::Valkey80);
            payload
        };
        assert_eq!(codes(&with_footer(b"")), Ok(Vec::new()));
        assert_eq!(codes(b""), Err(FunctionsError::Footer));
        assert_eq!(codes(&with_footer(b"")[..9]), Err(FunctionsError::Footer));
        assert_eq!(codes(&with_footer(b"\xf6\x01a")), Err(FunctionsError::PreGa));
        assert_eq!(codes(&with_footer(b"\x00\x01a\x01b")), Err(FunctionsError::OtherType));
        assert_eq!(codes(&with_footer(b"\xf5\x01a\xff")), Err(FunctionsError::OtherType));
        assert_eq!(codes(&with_footer(b"\xf5\x05a")), Err(FunctionsError::Code));
    }
}
