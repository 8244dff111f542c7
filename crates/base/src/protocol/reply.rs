//! The reply writer. It encodes RESP2 or RESP3, as negotiated with `HELLO`.

use std::io::Write as _;

use super::escape::unescape;
use crate::shared_bytes::{LONG_BYTES, SHARED_BYTES_MIN, SharedBytes};

/// The protocol version of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RespVersion {
    #[default]
    Resp2,
    Resp3,
}

/// The output position at which an aggregate's header is inserted once its length is known.
#[derive(Debug, Clone, Copy)]
pub struct DeferredLen(usize);

/// Appends replies to an output buffer.
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    version: RespVersion,
    /// Long strings that are sent by reference between the bytes of `out`. If `None`, they are
    /// copied into `out`.
    shared: Option<&'a mut Vec<SharedPart>>,
}

/// A part of a reply that is sent from a shared buffer without copying.
#[derive(Debug)]
pub struct SharedPart {
    /// The offset in the output buffer at which the bytes belong.
    pub at: usize,
    pub bytes: SharedBytes,
}

impl SharedPart {
    /// Appends a reply that consists of `chunks` to `out`. A large reply is added to `shared`
    /// instead of being copied.
    pub fn append(mut chunks: Vec<SharedBytes>, out: &mut Vec<u8>, shared: &mut Vec<SharedPart>) {
        if chunks.iter().map(|chunk| chunk.len()).sum::<usize>() < LONG_BYTES {
            return chunks.iter().for_each(|chunk| out.extend_from_slice(chunk));
        }
        // A shared part must be followed by a byte in `out`, so copy the last byte.
        let at = out.len();
        if let Some(last) = chunks.last_mut() {
            let end = last.len() - 1;
            out.push(last[end]);
            *last = last.slice(0..end);
        }
        shared.extend(chunks.into_iter().map(|bytes| SharedPart { at, bytes }));
    }
}

impl<'a> Reply<'a> {
    pub fn new(out: &'a mut Vec<u8>, version: RespVersion) -> Self {
        Self { out, version, shared: None }
    }

    /// Enables zero-copy replies: long strings are added to `shared` instead of being copied.
    #[inline]
    pub fn with_shared_parts(self, shared: &'a mut Vec<SharedPart>) -> Self {
        Self { shared: Some(shared), ..self }
    }

    pub fn version(&self) -> RespVersion {
        self.version
    }

    /// Switches the protocol version. `HELLO` replies in the new version.
    pub fn set_version(&mut self, version: RespVersion) {
        self.version = version;
    }

    pub fn is_resp3(&self) -> bool {
        self.version == RespVersion::Resp3
    }

    /// Returns a writer for the same output with a shorter lifetime.
    pub fn reborrow(&mut self) -> Reply<'_> {
        Reply { out: self.out, version: self.version, shared: self.shared.as_deref_mut() }
    }

    /// Returns the length of the output buffer, which can be passed to [`Reply::truncate`] later.
    pub fn len(&self) -> usize {
        self.out.len()
    }

    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    pub fn truncate(&mut self, len: usize) {
        self.out.truncate(len);
        if let Some(shared) = &mut self.shared {
            shared.retain(|part| part.at < len);
        }
    }

    /// Returns the bytes written since the buffer had length `len`.
    pub fn written_since(&self, len: usize) -> &[u8] {
        &self.out[len..]
    }

    #[inline]
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// Writes an error. `text` starts with the error code, such as `ERR` or `WRONGTYPE`. Trailing
    /// newlines are removed.
    pub fn error(&mut self, text: &str) {
        self.error_bytes(&unescape(text.trim_end_matches(['\r', '\n'])));
    }

    /// Like [`Reply::error`], for raw bytes. CR and LF are replaced with spaces.
    pub fn error_bytes(&mut self, text: &[u8]) {
        self.out.push(b'-');
        self.out.extend(text.iter().map(|b| if matches!(b, b'\r' | b'\n') { b' ' } else { *b }));
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub fn int(&mut self, value: i64) {
        match value {
            0 => self.out.extend_from_slice(b":0\r\n"),
            1 => self.out.extend_from_slice(b":1\r\n"),
            _ => {
                self.out.push(b':');
                self.decimal(value);
            }
        }
    }

    /// Writes a length or count as an integer reply.
    pub fn len_int(&mut self, value: usize) {
        self.int(value as i64);
    }

    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.out.reserve(bytes.len() + 16);
        self.header(b'$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string, without copying it if it is long and the output supports sharing.
    pub fn shared_bulk(&mut self, bytes: &SharedBytes) {
        if self.shared.is_none() || bytes.len() < SHARED_BYTES_MIN {
            return self.bulk(bytes);
        }
        self.header(b'$', bytes.len());
        let part = SharedPart { at: self.out.len(), bytes: bytes.clone() };
        self.shared.as_mut().expect("checked above").push(part);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a complete, already encoded reply, without copying it if it is long and the output
    /// supports sharing.
    pub fn shared_raw(&mut self, bytes: &SharedBytes) {
        let Some(shared) = self.shared.as_mut().filter(|_| bytes.len() >= LONG_BYTES) else {
            return self.raw(bytes);
        };
        // Copy the last byte, because a shared part must be followed by bytes in `out`.
        let end = bytes.len() - 1;
        shared.push(SharedPart { at: self.out.len(), bytes: bytes.slice(0..end) });
        self.out.push(bytes[end]);
    }

    pub fn bulk_str(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }

    /// Writes an integer as a bulk string.
    pub fn bulk_int(&mut self, value: i64) {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(value).as_bytes();
        if digits.len() >= 10 {
            return self.bulk(digits);
        }
        // Replies often contain many of these, so build each on the stack and append it in one
        // copy.
        let mut encoded =
            [b'$', b'0' + digits.len() as u8, b'\r', b'\n', 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let end = 4 + digits.len();
        encoded[4..end].copy_from_slice(digits);
        encoded[end..end + 2].copy_from_slice(b"\r\n");
        self.out.extend_from_slice(&encoded[..end + 2]);
    }

    /// Writes a null, which is `$-1` in RESP2.
    #[inline]
    pub fn null(&mut self) {
        self.out.extend_from_slice(match self.version {
            RespVersion::Resp2 => b"$-1\r\n",
            RespVersion::Resp3 => b"_\r\n",
        });
    }

    /// Writes a null array, which is `*-1` in RESP2.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(match self.version {
            RespVersion::Resp2 => b"*-1\r\n",
            RespVersion::Resp3 => b"_\r\n",
        });
    }

    pub fn array(&mut self, len: usize) {
        self.header(b'*', len);
    }

    /// Writes the header of a map with `pairs` entries, which is a flat array in RESP2.
    pub fn map(&mut self, pairs: usize) {
        match self.version {
            RespVersion::Resp2 => self.header(b'*', pairs * 2),
            RespVersion::Resp3 => self.header(b'%', pairs),
        }
    }

    pub fn set(&mut self, len: usize) {
        match self.version {
            RespVersion::Resp2 => self.header(b'*', len),
            RespVersion::Resp3 => self.header(b'~', len),
        }
    }

    /// Writes the header of a push message, which is an array in RESP2.
    pub fn push(&mut self, len: usize) {
        match self.version {
            RespVersion::Resp2 => self.header(b'*', len),
            RespVersion::Resp3 => self.header(b'>', len),
        }
    }

    /// Writes an attribute header. The caller must check [`Reply::is_resp3`] first.
    pub fn attribute(&mut self, pairs: usize) {
        debug_assert!(self.is_resp3());
        self.header(b'|', pairs);
    }

    pub fn bool(&mut self, value: bool) {
        match self.version {
            RespVersion::Resp2 => self.int(i64::from(value)),
            RespVersion::Resp3 => {
                self.out.extend_from_slice(if value { b"#t\r\n" } else { b"#f\r\n" });
            }
        }
    }

    /// Writes an already formatted double, which is a bulk string in RESP2.
    pub fn double_text(&mut self, text: &[u8]) {
        match self.version {
            RespVersion::Resp2 => self.bulk(text),
            RespVersion::Resp3 => self.line(b',', text),
        }
    }

    pub fn big_number(&mut self, digits: &[u8]) {
        match self.version {
            RespVersion::Resp2 => self.bulk(digits),
            RespVersion::Resp3 => self.line(b'(', digits),
        }
    }

    /// Writes a verbatim string with a three-letter format (`txt` or `mkd`), which is a bulk string
    /// in RESP2.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        debug_assert_eq!(format.len(), 3);
        match self.version {
            RespVersion::Resp2 => self.bulk(text),
            RespVersion::Resp3 => {
                self.header(b'=', text.len() + 4);
                self.out.extend_from_slice(format.as_bytes());
                self.out.push(b':');
                self.out.extend_from_slice(text);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// Writes help text as an array of simple strings.
    pub fn help(&mut self, lines: &[&str]) {
        self.array(lines.len());
        for line in lines {
            self.simple(line);
        }
    }

    /// Appends bytes that are already RESP-encoded.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Starts an aggregate of unknown length. One of the `end_*` methods completes it.
    pub fn defer_len(&mut self) -> DeferredLen {
        DeferredLen(self.out.len())
    }

    pub fn end_array(&mut self, deferred: DeferredLen, len: usize) {
        self.insert_header(deferred, b'*', len);
    }

    pub fn end_map(&mut self, deferred: DeferredLen, pairs: usize) {
        match self.version {
            RespVersion::Resp2 => self.insert_header(deferred, b'*', pairs * 2),
            RespVersion::Resp3 => self.insert_header(deferred, b'%', pairs),
        }
    }

    pub fn end_set(&mut self, deferred: DeferredLen, len: usize) {
        match self.version {
            RespVersion::Resp2 => self.insert_header(deferred, b'*', len),
            RespVersion::Resp3 => self.insert_header(deferred, b'~', len),
        }
    }

    fn insert_header(&mut self, deferred: DeferredLen, kind: u8, len: usize) {
        let mut header = [0u8; 24];
        let mut cursor = &mut header[..];
        let _ = write!(cursor, "{}{len}\r\n", char::from(kind));
        let used = 24 - cursor.len();
        self.out.splice(deferred.0..deferred.0, header[..used].iter().copied());
        let shared = self.shared.iter_mut().flat_map(|shared| shared.iter_mut());
        shared.filter(|part| part.at > deferred.0).for_each(|part| part.at += used);
    }

    #[inline]
    fn header(&mut self, kind: u8, len: usize) {
        if len < 10 {
            self.out.extend_from_slice(&[kind, b'0' + len as u8, b'\r', b'\n']);
        } else if len < 100 {
            let (tens, ones) = (b'0' + (len / 10) as u8, b'0' + (len % 10) as u8);
            self.out.extend_from_slice(&[kind, tens, ones, b'\r', b'\n']);
        } else {
            self.out.push(kind);
            self.decimal(len as i64);
        }
    }

    fn decimal(&mut self, value: i64) {
        self.out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(version: RespVersion, write: impl Fn(&mut Reply<'_>), expected: &str) {
        let mut out = Vec::new();
        write(&mut Reply::new(&mut out, version));
        assert_eq!(String::from_utf8_lossy(&out), expected);
    }

    #[test]
    fn reply_types_encode_in_resp2_and_resp3() {
        use RespVersion::{Resp2, Resp3};
        check(Resp2, |r| r.null(), "$-1\r\n");
        check(Resp3, |r| r.null(), "_\r\n");
        check(Resp2, |r| r.map(2), "*4\r\n");
        check(Resp3, |r| r.map(2), "%2\r\n");
        check(Resp2, |r| r.bool(true), ":1\r\n");
        check(Resp3, |r| r.bool(true), "#t\r\n");
        check(Resp3, |r| r.verbatim("txt", b"ab"), "=6\r\ntxt:ab\r\n");
        check(Resp2, |r| r.bulk(&[b'x'; 12]), "$12\r\nxxxxxxxxxxxx\r\n");
        check(Resp2, |r| r.int(-123), ":-123\r\n");
        check(Resp2, |r| r.error("ERR a\r\nb"), "-ERR a  b\r\n");
    }

    #[test]
    fn deferred_length_is_inserted_before_the_elements() {
        check(
            RespVersion::Resp2,
            |r| {
                r.int(7);
                let deferred = r.defer_len();
                r.bulk(b"a");
                r.bulk(b"b");
                r.end_array(deferred, 2);
            },
            ":7\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n",
        );
    }
}
