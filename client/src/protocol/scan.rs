//! Finds the end of a reply incrementally.
//!
//! Completed elements of an aggregate are never scanned twice, regardless of how the reply is split
//! into packets. Malformed input is rejected before it is decoded.

use smallvec::SmallVec;

/// The server violated the protocol. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProtocolError(pub(crate) &'static str);

/// Maximum nesting depth of aggregates. Server replies nest up to 7 levels (`MODULE`,
/// `XINFO STREAM FULL`), and scripts can nest deeper.
const DEPTH_MAX: usize = 64;
/// Maximum length of a bulk string. The default `proto-max-bulk-len` is 512 MB.
const BULK_BYTES_MAX: usize = 1 << 30;
/// Maximum number of elements in an aggregate.
const ELEMENTS_MAX: usize = 1 << 28;
/// Maximum length of a line.
const LINE_BYTES_MAX: usize = 64 << 10;

/// An aggregate with `remaining` elements still to be scanned. An attribute belongs to the value
/// that follows it, so it does not count as an element of the enclosing aggregate.
#[derive(Debug)]
struct OpenAggregate {
    remaining: usize,
    is_attribute: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Scanner {
    pos: usize,
    open: SmallVec<[OpenAggregate; 8]>,
}

impl Scanner {
    /// Returns the length of the reply at the start of `buf`, or `None` if it is incomplete. After
    /// `None`, call again with the same bytes plus new ones.
    pub(crate) fn scan(&mut self, buf: &[u8]) -> Result<Option<usize>, ProtocolError> {
        loop {
            let Some((line_len, line)) = read_line(&buf[self.pos..])? else { return Ok(None) };
            let (&kind, number) = line.split_first().ok_or(ProtocolError("empty line"))?;
            let next = self.pos + line_len;
            let aggregate = match kind {
                b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => None,
                b'$' | b'!' | b'=' => match parse_length(number, BULK_BYTES_MAX)? {
                    None => None,
                    Some(len) => {
                        let end = next + len + 2;
                        if buf.len() < end {
                            return Ok(None);
                        }
                        if &buf[end - 2..end] != b"\r\n" {
                            return Err(ProtocolError("bulk string is not terminated by CRLF"));
                        }
                        self.pos = end;
                        if self.finish_element() {
                            return Ok(Some(std::mem::take(&mut self.pos)));
                        }
                        continue;
                    }
                },
                b'*' | b'~' | b'>' => parse_length(number, ELEMENTS_MAX)?.map(|n| (n, false)),
                b'%' => parse_length(number, ELEMENTS_MAX)?.map(|n| (2 * n, false)),
                b'|' => parse_length(number, ELEMENTS_MAX)?.map(|n| (2 * n, true)),
                _ => return Err(ProtocolError("unknown reply type")),
            };
            self.pos = next;
            match aggregate {
                Some((0, true)) => continue,
                Some((remaining, is_attribute)) if remaining > 0 => {
                    if self.open.len() == DEPTH_MAX {
                        return Err(ProtocolError("reply is nested too deeply"));
                    }
                    self.open.push(OpenAggregate { remaining, is_attribute });
                    continue;
                }
                _ => {}
            }
            if self.finish_element() {
                return Ok(Some(std::mem::take(&mut self.pos)));
            }
        }
    }

    /// Counts a completed element. Returns `true` if it completes the outermost value.
    fn finish_element(&mut self) -> bool {
        while let Some(open) = self.open.last_mut() {
            open.remaining -= 1;
            if open.remaining > 0 {
                return false;
            }
            let is_attribute = open.is_attribute;
            self.open.pop();
            if is_attribute {
                return false;
            }
        }
        true
    }
}

/// Returns the length of the first line including CRLF, and the line without CRLF. Returns `None`
/// if the line is incomplete.
fn read_line(buf: &[u8]) -> Result<Option<(usize, &[u8])>, ProtocolError> {
    match memchr::memchr(b'\n', buf) {
        Some(newline) if newline > 0 && buf[newline - 1] == b'\r' => {
            Ok(Some((newline + 1, &buf[..newline - 1])))
        }
        Some(_) => Err(ProtocolError("line without a carriage return")),
        None if buf.len() > LINE_BYTES_MAX => Err(ProtocolError("line too long")),
        None => Ok(None),
    }
}

/// Parses a length of at most `max`. Returns `None` for the RESP2 null, `-1`.
fn parse_length(digits: &[u8], max: usize) -> Result<Option<usize>, ProtocolError> {
    if digits == b"-1" {
        return Ok(None);
    }
    if digits.is_empty() || digits.len() > 10 {
        return Err(ProtocolError("invalid length"));
    }
    let mut n = 0usize;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return Err(ProtocolError("invalid length"));
        }
        n = n * 10 + usize::from(digit - b'0');
    }
    if n > max { Err(ProtocolError("length exceeds the limit")) } else { Ok(Some(n)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds `reply`, followed by another reply, in chunks of every size.
    fn check(reply: &str, expected: Result<(), ProtocolError>) {
        let stream = [reply.as_bytes(), b"+next\r\n"].concat();
        for chunk_len in 1..=stream.len() {
            let mut scanner = Scanner::default();
            let mut fed = 0;
            let outcome = loop {
                fed = (fed + chunk_len).min(stream.len());
                match scanner.scan(&stream[..fed]) {
                    Ok(None) if fed < stream.len() => {}
                    other => break other,
                }
            };
            assert_eq!(outcome, expected.map(|()| Some(reply.len())), "{reply:?} step {chunk_len}");
        }
    }

    #[test]
    fn finds_the_end_of_every_reply_type() {
        for reply in [
            "+OK\r\n",
            "-ERR no\r\n",
            ":1\r\n",
            "_\r\n",
            ",1.5\r\n",
            "#t\r\n",
            "(123\r\n",
            "$0\r\n\r\n",
            "$2\r\nab\r\n",
            "$-1\r\n",
            "*-1\r\n",
            "*0\r\n",
            "!5\r\nERR x\r\n",
            "=6\r\ntxt:ab\r\n",
            "*2\r\n:1\r\n*1\r\n$1\r\na\r\n",
            "%1\r\n+a\r\n:1\r\n",
            "~2\r\n:1\r\n:2\r\n",
            ">2\r\n+message\r\n$1\r\na\r\n",
            "|1\r\n+ttl\r\n:3\r\n$1\r\na\r\n",
            "*2\r\n|1\r\n+a\r\n:1\r\n:7\r\n:8\r\n",
            "*1\r\n*1\r\n*0\r\n",
            "|0\r\n:1\r\n",
            "$4\r\na\r\nb\r\n",
        ] {
            check(reply, Ok(()));
        }
    }

    #[test]
    fn malformed_replies_are_rejected() {
        for (reply, reason) in [
            ("hello\r\n", "unknown reply type"),
            ("$x\r\n", "invalid length"),
            ("$-2\r\n", "invalid length"),
            ("*99999999999\r\n", "invalid length"),
            ("*999999999\r\n", "length exceeds the limit"),
            ("$1\r\nabc\r\n", "bulk string is not terminated by CRLF"),
            ("\r\n", "empty line"),
        ] {
            check(reply, Err(ProtocolError(reason)));
        }
        check(&"*1\r\n".repeat(10_000), Err(ProtocolError("reply is nested too deeply")));
    }
}
