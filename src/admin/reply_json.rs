//! Translates RESP3 replies to JSON.
//!
//! A string that is not UTF-8 becomes `{"base64": …}` and an error becomes `{"error": …}`. A map
//! becomes `{"map": [[key, value], …]}`, because its keys can have any type. Numbers that
//! JavaScript cannot represent exactly become strings.

use std::io::{self, Write};

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use serde_json::Number;
use tokio::io::{AsyncBufRead, AsyncBufReadExt};

/// JavaScript represents all integers up to this magnitude exactly.
const SAFE_INTEGER_MAX: u64 = 1 << 53;

/// Maximum nesting of aggregates. A reply may come from another node, so it is not trusted.
const DEPTH_MAX: usize = 10_000;

/// A buffer that the translation writes to. A write fails when the buffer reaches its limit.
pub(super) trait Output: Write + AsRef<[u8]> {
    fn truncate(&mut self, len: usize);
}

impl Output for super::buffer::Buffer {
    fn truncate(&mut self, len: usize) {
        self.truncate(len);
    }
}

/// An aggregate whose elements are being read.
struct OpenAggregate {
    kind: u8,
    len: usize,
    done: usize,
    /// The length of the output before the aggregate and its separator.
    start: usize,
}

impl OpenAggregate {
    /// Returns the JSON that precedes the next element.
    fn separator(&self) -> &'static [u8] {
        match (self.kind, self.done) {
            (b'%', 0) => b"[",
            (b'%', done) if done.is_multiple_of(2) => b"],[",
            (_, 0) => b"",
            _ => b",",
        }
    }

    fn end(&self) -> &'static [u8] {
        match (self.kind, self.len) {
            (b'%', 0) => b"]}",
            (b'%', _) => b"]]}",
            _ => b"]",
        }
    }
}

/// Reads one reply and appends its JSON to `out`. Push messages and attributes are skipped.
/// `scratch` holds one line or string at a time.
pub(super) async fn translate(
    from: &mut (impl AsyncBufRead + Unpin),
    scratch: &mut impl Output,
    out: &mut impl Output,
) -> io::Result<()> {
    let mut open: Vec<OpenAggregate> = Vec::new();
    loop {
        let start = out.as_ref().len();
        out.write_all(open.last().map_or(b"", OpenAggregate::separator))?;
        read_into(from, scratch, None).await?;
        let line = scratch.as_ref().strip_suffix(b"\r\n").ok_or(io::ErrorKind::InvalidData)?;
        let (&kind, text) = line.split_first().ok_or(io::ErrorKind::InvalidData)?;
        let text = valid_prefix(text);
        let length =
            || text.parse::<i64>().map(|len| len.max(0) as usize).map_err(io::Error::other);
        let mut is_complete = true;
        match kind {
            // The null replies of RESP2.
            b'$' | b'*' if text == "-1" => out.write_all(b"null")?,
            b'*' | b'~' | b'>' | b'%' | b'|' => {
                if open.len() == DEPTH_MAX {
                    return Err(io::Error::other("the reply is nested too deeply"));
                }
                let len = if matches!(kind, b'%' | b'|') { 2 * length()? } else { length()? };
                out.write_all(if kind == b'%' { br#"{"map":["# } else { b"[" })?;
                open.push(OpenAggregate { kind, len, done: 0, start });
                is_complete = false;
            }
            b'$' | b'=' | b'!' => {
                let len = length()?;
                read_into(from, scratch, Some(len + 2)).await?;
                let bytes = &scratch.as_ref()[..len];
                match kind {
                    b'!' => write_error(out, valid_prefix(bytes))?,
                    // A verbatim string starts with "txt:".
                    b'=' => write_string(out, &bytes[len.min(4)..])?,
                    _ => write_string(out, bytes)?,
                }
            }
            _ => write_scalar(out, kind, text)?,
        }
        // A complete element may complete the aggregates that contain it.
        loop {
            if is_complete {
                let Some(parent) = open.last_mut() else { return Ok(()) };
                parent.done += 1;
            }
            let Some(full) = open.pop_if(|it| it.done == it.len) else { break };
            is_complete = !matches!(full.kind, b'>' | b'|');
            if is_complete {
                out.write_all(full.end())?;
            } else {
                out.truncate(full.start);
            }
        }
    }
}

/// Replaces the content of `to` with the next `len` bytes, or with the next line.
async fn read_into(
    from: &mut (impl AsyncBufRead + Unpin),
    to: &mut impl Output,
    len: Option<usize>,
) -> io::Result<()> {
    to.truncate(0);
    loop {
        let available = from.fill_buf().await?;
        if available.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let end = match len {
            Some(len) => Some(len - to.as_ref().len()).filter(|end| *end <= available.len()),
            None => memchr::memchr(b'\n', available).map(|at| at + 1),
        };
        let taken = end.unwrap_or(available.len());
        to.write_all(&available[..taken])?;
        from.consume(taken);
        if end.is_some() {
            return Ok(());
        }
    }
}

fn write_scalar(out: &mut impl Write, kind: u8, text: &str) -> io::Result<()> {
    match kind {
        b':' if text.parse::<i64>().is_ok_and(|it| it.unsigned_abs() <= SAFE_INTEGER_MAX) => {
            out.write_all(text.as_bytes())
        }
        b',' => match text.parse().ok().and_then(Number::from_f64) {
            Some(number) => write!(out, "{number}"),
            None => write_string(out, text.as_bytes()),
        },
        b'#' => write!(out, "{}", text == "t"),
        b'_' => out.write_all(b"null"),
        b'-' => write_error(out, text),
        _ => write_string(out, text.as_bytes()),
    }
}

pub(super) fn write_string(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(serde_json::to_writer(out, text)?),
        Err(_) => write!(out, r#"{{"base64":"{}"}}"#, Base64Display::new(bytes, &BASE64_STANDARD)),
    }
}

fn write_error(out: &mut impl Write, text: &str) -> io::Result<()> {
    out.write_all(br#"{"error":"#)?;
    write_string(out, text.as_bytes())?;
    out.write_all(b"}")
}

fn valid_prefix(bytes: &[u8]) -> &str {
    bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    impl Output for Vec<u8> {
        fn truncate(&mut self, len: usize) {
            self.truncate(len);
        }
    }

    async fn read(from: &mut &[u8]) -> io::Result<Value> {
        // A small buffer splits lines and strings.
        let (mut from, mut out) = (tokio::io::BufReader::with_capacity(3, from), Vec::new());
        translate(&mut from, &mut Vec::new(), &mut out).await?;
        Ok(serde_json::from_slice(&out).expect("valid JSON"))
    }

    fn check(wire: &[u8], expected: &Value) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let value = runtime.block_on(read(&mut &*wire)).expect("a complete reply");
        assert_eq!(value, *expected, "{}", wire.escape_ascii());
    }

    #[test]
    fn every_reply_type_translates_to_json() {
        check(b"+OK\r\n", &json!("OK"));
        check(b"-ERR no\r\n", &json!({ "error": "ERR no" }));
        check(b"!5\r\nERR x\r\n", &json!({ "error": "ERR x" }));
        check(b":9007199254740993\r\n", &json!("9007199254740993"));
        check(b":-7\r\n", &json!(-7));
        check(b",1.5\r\n", &json!(1.5));
        check(b",inf\r\n", &json!("inf"));
        check(b"(123456789012345678901234567890\r\n", &json!("123456789012345678901234567890"));
        check(b"#t\r\n", &json!(true));
        check(b"_\r\n", &Value::Null);
        check(b"$4\r\na\r\nb\r\n", &json!("a\r\nb"));
        check(b"$2\r\n\xff\0\r\n", &json!({ "base64": "/wA=" }));
        check(b"=8\r\ntxt:some\r\n", &json!("some"));
        check(b"*0\r\n", &json!([]));
        check(b"*2\r\n*1\r\n:1\r\n~1\r\n*0\r\n", &json!([[1], [[]]]));
        check(b"%1\r\n+a\r\n*1\r\n+b\r\n", &json!({ "map": [["a", ["b"]]] }));
        check(
            b"%2\r\n+a\r\n%0\r\n:1\r\n_\r\n",
            &json!({ "map": [["a", { "map": [] }], [1, null]] }),
        );
    }

    #[test]
    fn pushes_and_attributes_are_skipped() {
        check(b">2\r\n+invalidate\r\n*0\r\n:1\r\n", &json!(1));
        check(b"*2\r\n|1\r\n+ttl\r\n:5\r\n+a\r\n+b\r\n", &json!(["a", "b"]));
    }

    #[test]
    fn resp2_nulls_have_no_content() {
        check(b"*3\r\n$-1\r\n*-1\r\n:1\r\n", &json!([null, null, 1]));
    }

    #[test]
    fn nesting_is_limited() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let wire = "*1\r\n".repeat(DEPTH_MAX + 1) + ":1\r\n";
        let error = runtime.block_on(read(&mut wire.as_bytes())).expect_err("too deep");
        assert!(error.to_string().contains("nested too deeply"), "{error}");
    }

    #[test]
    fn truncated_reply_is_an_error() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        for wire in [&b"*2\r\n+a\r\n"[..], b"$4\r\nab", b"", b"*x\r\n"] {
            assert!(runtime.block_on(read(&mut &*wire)).is_err(), "{}", wire.escape_ascii());
        }
    }
}
