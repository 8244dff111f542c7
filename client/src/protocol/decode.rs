//! Decodes RESP replies into values. A scanner first finds the end of each reply, and the most
//! common replies take a fast path.
//!
//! The redis-protocol crate is not used because it stores sets and maps in hash tables. It loses
//! their order and rejects some valid replies, such as `COMMAND INFO` of Valkey 9.1, which has maps
//! inside sets.

use bytes::{Buf, Bytes, BytesMut};

use super::scan::{ProtocolError, Scanner};
use crate::error::ServerError;
use crate::value::Value;

/// A reply of at least this size shares the read buffer. Smaller replies are copied, so that a
/// small, long-lived value does not keep a large buffer alive.
const SHARE_BYTES_MIN: usize = 16 << 10;
const READ_BYTES: usize = 64 << 10;

/// Splits a byte stream into replies.
#[derive(Debug)]
pub(crate) struct ReplyReader {
    buf: BytesMut,
    scanner: Scanner,
}

impl ReplyReader {
    pub(crate) fn new() -> Self {
        Self { buf: BytesMut::new(), scanner: Scanner::default() }
    }

    /// Returns the buffer to read into, with spare capacity reserved.
    pub(crate) fn read_buffer(&mut self) -> &mut BytesMut {
        if self.buf.capacity() - self.buf.len() < READ_BYTES / 8 {
            self.buf.reserve(READ_BYTES);
        }
        &mut self.buf
    }

    /// Returns the next complete reply, or `None` if more bytes are needed.
    pub(crate) fn next(&mut self) -> Result<Option<Value>, ProtocolError> {
        if self.buf.is_empty() {
            return Ok(None);
        }
        let Some(len) = self.scanner.scan(&self.buf)? else { return Ok(None) };
        let value = match decode_simple(&self.buf[..len])? {
            Some(value) if len < SHARE_BYTES_MIN => value,
            _ if len >= SHARE_BYTES_MIN => {
                return decode_frame(&self.buf.split_to(len).freeze()).map(Some);
            }
            _ => decode_frame(&Bytes::copy_from_slice(&self.buf[..len]))?,
        };
        self.buf.advance(len);
        Ok(Some(value))
    }
}

/// The fast path for a short string, an integer, a null or an error. Returns `None` for other
/// replies.
fn decode_simple(reply: &[u8]) -> Result<Option<Value>, ProtocolError> {
    let line = &reply[1..reply.len() - 2];
    Ok(Some(match reply[0] {
        b'$' if line != b"-1" && reply.len() < SHARE_BYTES_MIN => {
            let start = memchr::memchr(b'\n', reply).map_or(0, |pos| pos + 1);
            Value::Bulk(Bytes::copy_from_slice(&reply[start..reply.len() - 2]))
        }
        b'$' | b'*' if line == b"-1" => Value::Null,
        b'_' => Value::Null,
        b'+' if line == b"OK" => Value::Simple(Bytes::from_static(b"OK")),
        b'+' if line == b"QUEUED" => Value::Simple(Bytes::from_static(b"QUEUED")),
        b'+' => Value::Simple(Bytes::copy_from_slice(line)),
        b':' => Value::Int(
            std::str::from_utf8(line)
                .ok()
                .and_then(|digits| digits.parse().ok())
                .ok_or(ProtocolError("invalid integer"))?,
        ),
        // Error text is not required to be valid UTF-8.
        b'-' => Value::Error(ServerError::new(line)),
        _ => return Ok(None),
    }))
}

/// Decodes one complete reply, as delimited by the scanner. Strings share the memory of `reply`.
fn decode_frame(reply: &Bytes) -> Result<Value, ProtocolError> {
    let mut pos = 0;
    let value = decode_value(reply, &mut pos)?;
    if pos == reply.len() { Ok(value) } else { Err(ProtocolError("trailing data after the reply")) }
}

/// Decodes the value at `pos` and advances `pos`.
///
/// The scanner has already bounded the depth and all lengths. Preallocation is limited by the
/// remaining input, because an element takes at least three bytes.
fn decode_value(reply: &Bytes, pos: &mut usize) -> Result<Value, ProtocolError> {
    let rest = reply.get(*pos..).unwrap_or_default();
    let end = memchr::memchr(b'\n', rest).filter(|end| *end >= 2);
    let end = end.ok_or(ProtocolError("truncated reply"))?;
    let (kind, line) = (rest[0], &rest[1..end - 1]);
    let line_start = *pos + 1;
    *pos += end + 1;
    let shared = |pos: usize, len: usize| reply.slice(pos..pos + len);
    Ok(match kind {
        b'+' => Value::Simple(shared(line_start, line.len())),
        b'-' => Value::Error(ServerError::new(line)),
        b':' => Value::Int(parse_number(line, "invalid integer")?),
        b',' => Value::Double(parse_double(line)?),
        b'#' => Value::Bool(match line {
            b"t" => true,
            b"f" => false,
            _ => return Err(ProtocolError("invalid boolean")),
        }),
        b'(' => {
            let digits = line.strip_prefix(b"-").or(line.strip_prefix(b"+")).unwrap_or(line);
            if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
                return Err(ProtocolError("invalid big number"));
            }
            Value::BigNumber(shared(line_start, line.len()))
        }
        b'_' => Value::Null,
        _ if line == b"-1" => Value::Null,
        b'$' | b'!' | b'=' => {
            let (start, len) = (*pos, parse_number::<usize>(line, "invalid length")?);
            let next = start.checked_add(len).and_then(|end| end.checked_add(2));
            *pos = next.filter(|end| *end <= reply.len()).ok_or(ProtocolError("invalid length"))?;
            match kind {
                b'$' => Value::Bulk(shared(start, len)),
                b'!' => Value::Error(ServerError::new(&reply[start..start + len])),
                _ => match reply[start..start + len] {
                    [a, b, c, b':', ..] => Value::Verbatim([a, b, c], shared(start + 4, len - 4)),
                    _ => return Err(ProtocolError("verbatim string has no format prefix")),
                },
            }
        }
        b'*' => Value::Array(decode_elements(reply, pos, line)?),
        b'~' => Value::Set(decode_elements(reply, pos, line)?),
        b'>' => Value::Push(decode_elements(reply, pos, line)?),
        b'%' => Value::Map(decode_pairs(reply, pos, line)?),
        b'|' => {
            // Skip attributes: they are metadata about the next value, which the client does not
            // use.
            decode_pairs(reply, pos, line)?;
            decode_value(reply, pos)?
        }
        _ => return Err(ProtocolError("unknown reply type")),
    })
}

fn parse_number<T: std::str::FromStr>(
    line: &[u8],
    message: &'static str,
) -> Result<T, ProtocolError> {
    let digits = std::str::from_utf8(line).ok();
    digits.and_then(|digits| digits.parse().ok()).ok_or(ProtocolError(message))
}

fn parse_double(line: &[u8]) -> Result<f64, ProtocolError> {
    match line {
        b"inf" | b"+inf" => Ok(f64::INFINITY),
        b"-inf" => Ok(f64::NEG_INFINITY),
        b"nan" | b"-nan" => Ok(f64::NAN),
        _ => parse_number(line, "invalid double"),
    }
}

fn decode_elements(
    reply: &Bytes,
    pos: &mut usize,
    line: &[u8],
) -> Result<Vec<Value>, ProtocolError> {
    let count: usize = parse_number(line, "invalid length")?;
    let mut values = Vec::with_capacity(count.min((reply.len() - *pos) / 3));
    for _ in 0..count {
        values.push(decode_value(reply, pos)?);
    }
    Ok(values)
}

fn decode_pairs(
    reply: &Bytes,
    pos: &mut usize,
    line: &[u8],
) -> Result<Vec<(Value, Value)>, ProtocolError> {
    let count: usize = parse_number(line, "invalid length")?;
    let mut pairs = Vec::with_capacity(count.min((reply.len() - *pos) / 6));
    for _ in 0..count {
        pairs.push((decode_value(reply, pos)?, decode_value(reply, pos)?));
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read_all(stream: &[u8], chunk_len: usize) -> Result<Vec<Value>, ProtocolError> {
        let mut reader = ReplyReader::new();
        let mut values = Vec::new();
        for chunk in stream.chunks(chunk_len.max(1)) {
            reader.read_buffer().extend_from_slice(chunk);
            while let Some(value) = reader.next()? {
                values.push(value);
            }
        }
        Ok(values)
    }

    fn check(reply: &str, value: Value) {
        for chunk_len in [1, 3, 7, reply.len()] {
            assert_eq!(read_all(reply.as_bytes(), chunk_len), Ok(vec![value.clone()]), "{reply:?}");
        }
    }

    fn bulk(text: &'static str) -> Value {
        Value::Bulk(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn decodes_every_reply_type() {
        check("+OK\r\n", Value::Simple(Bytes::from_static(b"OK")));
        check("$3\r\nabc\r\n", bulk("abc"));
        check("$-1\r\n", Value::Null);
        check("_\r\n", Value::Null);
        check(":-12\r\n", Value::Int(-12));
        check(",1.5\r\n", Value::Double(1.5));
        check("#f\r\n", Value::Bool(false));
        check("(1234567890123456789012\r\n", Value::BigNumber("1234567890123456789012".into()));
        check("=6\r\ntxt:ab\r\n", Value::Verbatim(*b"txt", "ab".into()));
        check("-MOVED 1 h:1\r\n", Value::Error(ServerError::new(b"MOVED 1 h:1")));
        check("!5\r\nERR x\r\n", Value::Error(ServerError::new(b"ERR x")));
        check("*2\r\n$1\r\na\r\n_\r\n", Value::Array(vec![bulk("a"), Value::Null]));
        check("*0\r\n", Value::Array(vec![]));
        check("%1\r\n+b\r\n:1\r\n", Value::Map(vec![(Value::Simple("b".into()), Value::Int(1))]));
        check("~1\r\n:1\r\n", Value::Set(vec![Value::Int(1)]));
        check(">1\r\n:1\r\n", Value::Push(vec![Value::Int(1)]));
        check("|1\r\n+ttl\r\n:3\r\n:1\r\n", Value::Int(1));
    }

    /// `COMMAND INFO` returns sets of maps, and RESP3 allows maps, doubles and nulls as map keys.
    #[test]
    fn aggregates_can_contain_any_type() {
        let map = Value::Map(vec![(Value::Array(vec![Value::Null]), Value::Double(-0.5))]);
        check(
            "~2\r\n%1\r\n*1\r\n_\r\n,-0.5\r\n+x\r\n",
            Value::Set(vec![map.clone(), Value::Simple("x".into())]),
        );
        check("%1\r\n%1\r\n*1\r\n_\r\n,-0.5\r\n#t\r\n", Value::Map(vec![(map, Value::Bool(true))]));
        check(",inf\r\n", Value::Double(f64::INFINITY));
        check(
            "*3\r\n:1\r\n$-1\r\n*-1\r\n",
            Value::Array(vec![Value::Int(1), Value::Null, Value::Null]),
        );
        for invalid in ["#x\r\n", "(1x\r\n", ",1,5\r\n", "=2\r\nab\r\n"] {
            assert!(read_all(invalid.as_bytes(), 100).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn map_preserves_order() {
        let pairs: Vec<_> = (0..50).map(|n| (Value::Int(n), Value::Int(-n))).collect();
        let text: String = (0..50).map(|n| format!(":{n}\r\n:{}\r\n", -n)).collect();
        check(&format!("%50\r\n{text}"), Value::Map(pairs));
    }

    #[test]
    fn large_string_is_reassembled() {
        let text = "x".repeat(3 * READ_BYTES);
        let reply = format!("${}\r\n{text}\r\n:7\r\n", text.len());
        let values = read_all(reply.as_bytes(), 1000).unwrap();
        assert_eq!(values, [Value::Bulk(text.into()), Value::Int(7)]);
    }

    proptest! {
        /// Any input yields values or an error, regardless of how it is split into chunks.
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(
            prop_oneof![Just(b'\r'), Just(b'\n'), Just(b'*'), Just(b'$'), Just(b'1'), Just(b'%'),
                Just(b':'), Just(b'|'), Just(b'>'), Just(b'2'), any::<u8>()], 0..200), chunk_len in 1usize..20)
        {
            prop_assert_eq!(read_all(&bytes, chunk_len).is_ok(), read_all(&bytes, 1).is_ok());
        }
    }
}
