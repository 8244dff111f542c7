//! The request parser for multibulk and inline requests.
//!
//! Requests are parsed in place. The state of an incomplete request is saved in a
//! [`PartialRequest`], so that a request with many arguments is not parsed from the start for every
//! packet.

use memchr::memchr;

use super::args::Span;
use super::parse_int::parse_i64;

/// The size limit of one request, whatever the settings allow. A [`Span`] has 32-bit offsets.
pub const REQUEST_BYTES_MAX: usize = 3 << 30;

/// Maximum length of an inline request or of a length line.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// Size limits for a request.
#[derive(Debug, Clone, Copy)]
pub struct RequestLimits {
    /// `proto-max-bulk-len`.
    pub bulk_bytes_max: i64,
    /// Whether the client has authenticated. If not, it may send at most 10 arguments of 16 KiB
    /// each.
    pub authenticated: bool,
}

/// The result of [`parse_request`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParseStatus {
    /// A complete request. Its spans have been appended; an empty request has none.
    Request,
    /// More input is needed.
    Incomplete,
}

/// A malformed request. The server sends the error and closes the connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error("Protocol error: too big inline request")]
    InlineTooBig,
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    #[error("Protocol error: too big mbulk count string")]
    CountTooBig,
    #[error("Protocol error: invalid multibulk length")]
    InvalidCount,
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedCount,
    #[error("Protocol error: too big bulk count string")]
    BulkCountTooBig,
    #[error("Protocol error: expected '$', got '{0}'")]
    ExpectedBulk(char),
    #[error("Protocol error: invalid bulk length")]
    InvalidBulk,
    #[error("Protocol error: request exceeds 4 GiB")]
    RequestTooBig,
    #[error("Protocol error: invalid CRLF in request")]
    InvalidLineEnd,
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulk,
}

/// The parser state of an incomplete multibulk request.
///
/// Offsets are relative to the start of the request, which must be at the start of the buffer on
/// the next call.
#[derive(Debug, Default)]
pub struct PartialRequest {
    spans: Vec<Span>,
    pos: usize,
    args_left: usize,
    /// Length of the current argument, once its `$` line has been parsed.
    bulk_len: Option<usize>,
}

impl PartialRequest {
    /// Returns the minimum buffer length at which parsing can make progress.
    pub fn bytes_needed(&self) -> usize {
        self.pos + self.bulk_len.map_or(1, |len| len + 2)
    }

    /// Returns the number of bytes parsed so far.
    pub fn parsed_bytes(&self) -> usize {
        self.pos
    }
}

/// Parses one request at `buf[*pos..]` and appends the spans of its arguments to `spans`.
///
/// On [`ParseStatus::Request`], `pos` is advanced past the request. On [`ParseStatus::Incomplete`],
/// `pos` stays at its start and `partial` may hold the parser state. The caller must then move
/// `buf[*pos..]` to the start of a buffer and append more input before calling again. `buf` is
/// mutable because inline requests are unquoted in place.
pub fn parse_request(
    buf: &mut [u8],
    pos: &mut usize,
    spans: &mut Vec<Span>,
    limits: RequestLimits,
    partial: &mut Option<Box<PartialRequest>>,
) -> Result<ParseStatus, ProtocolError> {
    if let Some(state) = partial.take() {
        debug_assert_eq!(*pos, 0, "a resumed request starts its buffer");
        return resume_request(buf, pos, spans, limits, partial, state);
    }
    let start = *pos;
    if let Some(end) = parse_short_request(buf, start, spans) {
        *pos = end;
        return Ok(ParseStatus::Request);
    }
    match buf.get(start) {
        None => Ok(ParseStatus::Incomplete),
        Some(b'*') => {
            let Some((count, mut at)) = parse_length_line(
                buf,
                start,
                ProtocolError::CountTooBig,
                ProtocolError::InvalidCount,
            )?
            else {
                return Ok(ParseStatus::Incomplete);
            };
            if count > i64::from(i32::MAX) {
                return Err(ProtocolError::InvalidCount);
            }
            if count > 10 && !limits.authenticated {
                return Err(ProtocolError::UnauthenticatedCount);
            }
            let first = spans.len();
            let mut args_left = usize::try_from(count).unwrap_or(0);
            while args_left > 0 {
                let mut bulk_len = None;
                match parse_bulk(buf, &mut at, &mut bulk_len, limits)? {
                    Some(span) => spans.push(span),
                    None => {
                        let mut state = PartialRequest {
                            pos: at - start,
                            args_left,
                            bulk_len,
                            ..PartialRequest::default()
                        };
                        state.spans.extend(spans.drain(first..).map(|span| {
                            Span::new(span.start as usize - start, span.end as usize - start)
                        }));
                        *partial = Some(Box::new(state));
                        return Ok(ParseStatus::Incomplete);
                    }
                }
                args_left -= 1;
            }
            *pos = at;
            Ok(ParseStatus::Request)
        }
        Some(_) => parse_inline(buf, pos, spans),
    }
}

/// Fast path for a complete multibulk request with at most 9 arguments of at most 999 bytes.
/// Returns its end offset, or `None` without appending anything if the general parser is needed.
///
/// Such a request is below the smallest configurable limits, so they are not checked.
#[inline]
fn parse_short_request(buf: &[u8], start: usize, spans: &mut Vec<Span>) -> Option<usize> {
    const DIGITS_MAX: usize = 4;
    let &[b'*', count, b'\r', b'\n'] = buf.get(start..)?.first_chunk()? else { return None };
    let count = usize::from(digit(count)?);
    let mut found = [Span { start: 0, end: 0 }; 9];
    let mut at = start + 4;
    for span in &mut found[..count] {
        let line: &[u8; DIGITS_MAX + 3] = buf.get(at..)?.first_chunk()?;
        if line[0] != b'$' {
            return None;
        }
        let mut len = usize::from(digit(line[1])?);
        let mut end = 2;
        while let Some(digit) = digit(line[end]) {
            if len == 0 || end == DIGITS_MAX {
                return None;
            }
            len = len * 10 + usize::from(digit);
            end += 1;
        }
        let body = at + end + 2;
        if line[end..end + 2] != *b"\r\n" || buf.get(body + len..body + len + 2)? != b"\r\n" {
            return None;
        }
        *span = Span::new(body, body + len);
        at = body + len + 2;
    }
    spans.extend_from_slice(&found[..count]);
    Some(at)
}

#[inline]
fn digit(byte: u8) -> Option<u8> {
    let digit = byte.wrapping_sub(b'0');
    (digit <= 9).then_some(digit)
}

fn resume_request(
    buf: &[u8],
    pos: &mut usize,
    spans: &mut Vec<Span>,
    limits: RequestLimits,
    partial: &mut Option<Box<PartialRequest>>,
    mut state: Box<PartialRequest>,
) -> Result<ParseStatus, ProtocolError> {
    while state.args_left > 0 {
        match parse_bulk(buf, &mut state.pos, &mut state.bulk_len, limits)? {
            Some(span) => state.spans.push(span),
            None => {
                *partial = Some(state);
                return Ok(ParseStatus::Incomplete);
            }
        }
        state.bulk_len = None;
        state.args_left -= 1;
    }
    spans.extend_from_slice(&state.spans);
    *pos = state.pos;
    Ok(ParseStatus::Request)
}

/// Parses one `$len\r\n…\r\n`. Returns `None` if it is incomplete; `known_len` and `at` then record
/// the progress.
#[inline(always)]
fn parse_bulk(
    buf: &[u8],
    at: &mut usize,
    known_len: &mut Option<usize>,
    limits: RequestLimits,
) -> Result<Option<Span>, ProtocolError> {
    let len = match *known_len {
        Some(len) => len,
        None => {
            match buf.get(*at) {
                None => return Ok(None),
                Some(b'$') => {}
                Some(&byte) => {
                    // Redis and Valkey check the first byte only once the line is complete.
                    if memchr(b'\r', &buf[*at..]).is_none() {
                        if buf.len() - *at > LINE_BYTES_MAX {
                            return Err(ProtocolError::BulkCountTooBig);
                        }
                        return Ok(None);
                    }
                    return Err(ProtocolError::ExpectedBulk(char::from(byte)));
                }
            }
            let Some((len, next)) = parse_length_line(
                buf,
                *at,
                ProtocolError::BulkCountTooBig,
                ProtocolError::InvalidBulk,
            )?
            else {
                return Ok(None);
            };
            if len < 0 || len > limits.bulk_bytes_max.min(REQUEST_BYTES_MAX as i64) {
                return Err(ProtocolError::InvalidBulk);
            }
            // A replication stream or an AOF has no query buffer limit that would prevent this.
            if next + len as usize > Span::OFFSET_MAX {
                return Err(ProtocolError::RequestTooBig);
            }
            if len > 16384 && !limits.authenticated {
                return Err(ProtocolError::UnauthenticatedBulk);
            }
            *at = next;
            let len = len as usize;
            *known_len = Some(len);
            len
        }
    };
    if buf.len() - *at < len + 2 {
        return Ok(None);
    }
    if buf[*at + len..*at + len + 2] != *b"\r\n" {
        return Err(ProtocolError::InvalidLineEnd);
    }
    let span = Span::new(*at, *at + len);
    *at += len + 2;
    Ok(Some(span))
}

/// Parses the `*` or `$` line at `start`. Returns its number and the offset of the next line, or
/// `None` if it is incomplete.
#[inline(always)]
fn parse_length_line(
    buf: &[u8],
    start: usize,
    too_big: ProtocolError,
    invalid: ProtocolError,
) -> Result<Option<(i64, usize)>, ProtocolError> {
    let line = &buf[start + 1..];
    match *line {
        [ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            return Ok(Some(((ones - b'0').into(), start + 4)));
        }
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            return Ok(Some(((10 * (tens - b'0') + (ones - b'0')).into(), start + 5)));
        }
        _ => {}
    }
    let Some(len) = memchr(b'\r', line) else {
        return if line.len() > LINE_BYTES_MAX { Err(too_big) } else { Ok(None) };
    };
    if line.len() < len + 2 {
        return Ok(None);
    }
    if line[len + 1] != b'\n' {
        return Err(ProtocolError::InvalidLineEnd);
    }
    let count = parse_i64(&line[..len]).ok_or(invalid)?;
    Ok(Some((count, start + 1 + len + 2)))
}

/// Parses an inline request: one line of whitespace-separated arguments, which may be quoted.
fn parse_inline(
    buf: &mut [u8],
    pos: &mut usize,
    spans: &mut Vec<Span>,
) -> Result<ParseStatus, ProtocolError> {
    let start = *pos;
    let Some(len) = memchr(b'\n', &buf[start..]) else {
        return if buf.len() - start > LINE_BYTES_MAX {
            Err(ProtocolError::InlineTooBig)
        } else {
            Ok(ParseStatus::Incomplete)
        };
    };
    let mut end = start + len;
    *pos = end + 1;
    if end > start && buf[end - 1] == b'\r' {
        end -= 1;
    }
    unquote(buf, start, end, spans).ok_or(ProtocolError::UnbalancedQuotes)?;
    Ok(ParseStatus::Request)
}

/// Splits `text` into arguments like an inline request or a configuration line. Supports `"…"` with
/// escapes and `'…'`. Returns `None` for unbalanced quotes.
pub fn split_quoted(text: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut buf = text.to_vec();
    let mut spans = Vec::new();
    let end = buf.len();
    unquote(&mut buf, 0, end, &mut spans)?;
    Some(spans.iter().map(|s| buf[s.start as usize..s.end as usize].to_vec()).collect())
}

/// Splits and unquotes in place. No escape expands, so the write position never passes the read
/// position.
fn unquote(buf: &mut [u8], start: usize, end: usize, spans: &mut Vec<Span>) -> Option<()> {
    let (mut read, mut write) = (start, start);
    loop {
        while read < end && is_space(buf[read]) {
            read += 1;
        }
        if read >= end || buf[read] == 0 {
            return Some(());
        }
        let arg_start = write;
        let mut quote = 0u8;
        loop {
            if read >= end {
                if quote != 0 {
                    return None;
                }
                break;
            }
            let byte = buf[read];
            let mut out = byte;
            if quote == b'"' && byte == b'\\' && read + 1 < end {
                if buf[read + 1] == b'x'
                    && read + 3 < end
                    && let (Some(high), Some(low)) = (hex(buf[read + 2]), hex(buf[read + 3]))
                {
                    out = high << 4 | low;
                    read += 4;
                } else {
                    out = match buf[read + 1] {
                        b'n' => b'\n',
                        b'r' => b'\r',
                        b't' => b'\t',
                        b'b' => 8,
                        b'a' => 7,
                        other => other,
                    };
                    read += 2;
                }
            } else if quote == b'\'' && byte == b'\\' && read + 1 < end && buf[read + 1] == b'\'' {
                out = b'\'';
                read += 2;
            } else if quote != 0 && byte == quote {
                // As in a shell, text after the closing quote belongs to the same argument.
                quote = 0;
                read += 1;
                continue;
            } else if quote == 0 && (is_space(byte) || byte == 0) {
                break;
            } else if quote == 0 && (byte == b'"' || byte == b'\'') {
                quote = byte;
                read += 1;
                continue;
            } else {
                read += 1;
            }
            buf[write] = out;
            write += 1;
        }
        spans.push(Span::new(arg_start, write));
        // Leave a gap for the separator, so that arguments never share bytes.
        write = write.max(arg_start) + usize::from(write < read);
        write = write.min(read);
    }
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c)
}

fn hex(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16).map(|digit| digit as u8)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMITS: RequestLimits = RequestLimits { bulk_bytes_max: 512 << 20, authenticated: true };

    #[test]
    fn argument_beyond_the_range_of_a_span_is_rejected() {
        // The allocation is never touched outside the length line, so it uses no memory.
        let (mut buf, mut at) = (vec![0; 3 << 30], (3 << 30) - 13);
        buf[at..].copy_from_slice(b"$2000000000\r\n");
        let limits = RequestLimits { bulk_bytes_max: i64::MAX, ..LIMITS };
        assert_eq!(parse_bulk(&buf, &mut at, &mut None, limits), Err(ProtocolError::RequestTooBig));
    }

    fn feed(bytes: &[u8], chunk: usize) -> Result<Vec<Vec<Vec<u8>>>, ProtocolError> {
        let mut requests = Vec::new();
        let mut buf = Vec::new();
        let mut partial = None;
        for part in bytes.chunks(chunk.max(1)) {
            buf.extend_from_slice(part);
            let mut pos = 0;
            loop {
                let mut spans = Vec::new();
                match parse_request(&mut buf, &mut pos, &mut spans, LIMITS, &mut partial)? {
                    ParseStatus::Incomplete => break,
                    ParseStatus::Request => requests.push(
                        spans
                            .iter()
                            .map(|s| buf[s.start as usize..s.end as usize].to_vec())
                            .collect(),
                    ),
                }
            }
            buf.drain(..pos);
        }
        Ok(requests)
    }

    fn check(bytes: &[u8], expected: &[&[&str]]) {
        for chunk in [1, 2, 3, 7, 1000] {
            let got = feed(bytes, chunk).expect("well-formed");
            let want: Vec<Vec<Vec<u8>>> = expected
                .iter()
                .map(|r| r.iter().map(|a| a.as_bytes().to_vec()).collect())
                .collect();
            assert_eq!(got, want, "chunks of {chunk}");
        }
    }

    #[test]
    fn multibulk_inline_and_empty_requests() {
        check(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n", &[&["GET", "k"], &["PING"]]);
        check(b"*0\r\n*-1\r\n\r\nPING\n", &[&[], &[], &[], &["PING"]]);
        check(b"*1\r\n$0\r\n\r\n", &[&[""]]);
        check(b"x\"a b\"c'd' \"\"\n", &[&["xa bcd", ""]]);
        check(b"set \"a b\\x41\\n\" 'it\\'s'  x\r\n", &[&["set", "a bA\n", "it's", "x"]]);
    }

    #[test]
    fn lengths_and_counts_of_any_digit_count_are_parsed() {
        for len in [0, 1, 2, 9, 10, 99, 100, 999, 1000, 9999, 10_000, 123_456] {
            let value = "v".repeat(len);
            let request = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${len}\r\n{value}\r\n");
            check(request.as_bytes(), &[&["SET", "k", &value]]);
            let reversed = format!("*2\r\n${len}\r\n{value}\r\n$1\r\nk\r\n");
            check(reversed.as_bytes(), &[&[&value, "k"]]);
        }
        for count in [1, 9, 10, 11, 100] {
            let request = format!("*{count}\r\n") + &"$2\r\nab\r\n".repeat(count);
            check(request.as_bytes(), &[&vec!["ab"; count]]);
        }
    }

    #[test]
    fn malformed_requests_return_specific_errors() {
        let big = vec![b'a'; LINE_BYTES_MAX + 2];
        let cases: Vec<(Vec<u8>, ProtocolError)> = vec![
            (b"*x\r\n".to_vec(), ProtocolError::InvalidCount),
            (b"*2147483648\r\n".to_vec(), ProtocolError::InvalidCount),
            (b"*1\r\n+x\r\n".to_vec(), ProtocolError::ExpectedBulk('+')),
            (b"*1\r\n$-1\r\n".to_vec(), ProtocolError::InvalidBulk),
            (b"*1\r\n$536870913\r\n".to_vec(), ProtocolError::InvalidBulk),
            (b"*1\r\n$03\r\nGET\r\n".to_vec(), ProtocolError::InvalidBulk),
            (b"*01\r\n$3\r\nGET\r\n".to_vec(), ProtocolError::InvalidCount),
            (b"get \"x\n".to_vec(), ProtocolError::UnbalancedQuotes),
            (b"get 'x\\'\n".to_vec(), ProtocolError::UnbalancedQuotes),
            (big.clone(), ProtocolError::InlineTooBig),
            ([b"*", &big[..]].concat(), ProtocolError::CountTooBig),
            ([b"*1\r\n$", &big[..]].concat(), ProtocolError::BulkCountTooBig),
        ];
        for (bytes, error) in cases {
            assert_eq!(feed(&bytes, usize::MAX), Err(error));
        }
        let mut pos = 0;
        let strict = RequestLimits { authenticated: false, ..LIMITS };
        let got =
            parse_request(&mut b"*11\r\n".to_vec(), &mut pos, &mut Vec::new(), strict, &mut None);
        assert_eq!(got, Err(ProtocolError::UnauthenticatedCount));
    }

    proptest! {
        /// The parsed requests do not depend on how the input is split.
        #[test]
        fn result_is_independent_of_chunking(
            requests in proptest::collection::vec(
                proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 1..6), 0..6),
            chunk in 1usize..50,
        ) {
            let mut bytes = Vec::new();
            for request in &requests {
                bytes.extend_from_slice(format!("*{}\r\n", request.len()).as_bytes());
                for arg in request {
                    bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
                    bytes.extend_from_slice(arg);
                    bytes.extend_from_slice(b"\r\n");
                }
            }
            prop_assert_eq!(feed(&bytes, chunk).expect("well-formed"), requests);
        }

        /// Arbitrary input never causes a panic.
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200), chunk in 1usize..50) {
            let _ = feed(&bytes, chunk);
        }
    }
}
