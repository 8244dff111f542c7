//! The argument vector of a command, borrowed from the request buffer.

use std::ops::Index;

/// The byte range of one argument in the request buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub start: u32,
    pub end: u32,
}

impl Span {
    /// The largest offset that a span can hold.
    pub const OFFSET_MAX: usize = u32::MAX as usize;

    pub fn new(start: usize, end: usize) -> Self {
        debug_assert!(start <= end && end <= u32::MAX as usize);
        Self { start: start as u32, end: end as u32 }
    }

    pub fn len(self) -> usize {
        (self.end - self.start) as usize
    }

    pub fn is_empty(self) -> bool {
        self.start == self.end
    }
}

/// The `argv` of a command. `args[0]` is the command name.
#[derive(Debug, Clone, Copy)]
pub struct Args<'a> {
    base: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    pub fn new(base: &'a [u8], spans: &'a [Span]) -> Self {
        Self { base, spans }
    }

    pub fn len(&self) -> usize {
        self.spans.len()
    }

    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns the argument at `index`, with the lifetime of the request rather than of this view.
    #[inline]
    pub fn at(&self, index: usize) -> &'a [u8] {
        let span = self.spans[index];
        &self.base[span.start as usize..span.end as usize]
    }

    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.spans.len()).then(|| self.at(index))
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + DoubleEndedIterator + '_ {
        self.spans.iter().map(|span| &self.base[span.start as usize..span.end as usize])
    }

    /// Returns the arguments starting at `index`.
    #[inline]
    pub fn from(&self, index: usize) -> Args<'a> {
        Args { base: self.base, spans: &self.spans[index.min(self.spans.len())..] }
    }

    /// Returns the first `len` arguments.
    pub fn first(&self, len: usize) -> Args<'a> {
        Args { base: self.base, spans: &self.spans[..len.min(self.spans.len())] }
    }

    /// Returns `true` if the argument at `index` exists and equals `expected`, ignoring ASCII case.
    pub fn is(&self, index: usize, expected: &str) -> bool {
        self.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(expected.as_bytes()))
    }

    /// Returns the original request bytes if they are identical to the output of
    /// [`tsubame_storage::oplog::write_command`], that is, a multibulk request without leading zeros in its
    /// lengths.
    #[inline]
    pub fn raw_request(&self) -> Option<&'a [u8]> {
        let (first, last) = (self.spans.first()?, self.spans.last()?);
        let header_len = header_line_len(self.spans.len()) + header_line_len(first.len());
        let start = (first.start as usize).checked_sub(header_len)?;
        // The arguments of an inline request are separated by spaces, never by a length header.
        let is_multibulk_gap = |pair: &[Span]| {
            let gap = self.base.get(pair[0].end as usize..pair[1].start as usize);
            gap.is_some_and(|gap| gap.len() == 2 + header_line_len(pair[1].len()) && gap[2] == b'$')
        };
        // With a single argument, the preceding bytes could belong to another request.
        let is_canonical = self.spans.len() > 1 && self.spans.windows(2).all(is_multibulk_gap);
        let request = self.base.get(start..last.end as usize + 2)?;
        (is_canonical && request[0] == b'*').then_some(request)
    }

    /// Returns the size of the request on the wire: the line length of an inline request, or else
    /// the size of the multibulk encoding.
    pub fn wire_bytes(&self) -> u64 {
        if let Some(bytes) = self.inline_bytes() {
            return bytes;
        }
        let encoded_len = |span: &Span| header_line_len(span.len()) + span.len() + 2;
        (header_line_len(self.spans.len()) + self.spans.iter().map(encoded_len).sum::<usize>())
            as u64
    }

    /// Returns the line length if the request is inline, which is the case if no length header
    /// precedes its first argument.
    fn inline_bytes(&self) -> Option<u64> {
        let (first, last) = (self.spans.first()?, self.spans.last()?);
        let before = &self.base[..first.start as usize];
        let rest = &self.base[last.end as usize..];
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(first.len()).as_bytes();
        let before_length = before.strip_suffix(b"\r\n").and_then(|line| line.strip_suffix(digits));
        if before_length.is_some_and(|line| line.ends_with(b"$")) {
            return None;
        }
        let end = last.end as usize + memchr::memchr(b'\n', rest)? + 1;
        Some((end - first.start as usize) as u64)
    }

    /// Returns the total length of all arguments.
    #[inline]
    pub fn total_bytes(&self) -> usize {
        self.spans.iter().map(|span| span.len()).sum()
    }
}

/// Returns the length of a header such as `$3\r\n` or `*3\r\n`.
#[inline]
fn header_line_len(number: usize) -> usize {
    let digits = if number < 10 { 1 } else { number.ilog10() as usize + 1 };
    1 + digits + 2
}

impl Index<usize> for Args<'_> {
    type Output = [u8];

    fn index(&self, index: usize) -> &[u8] {
        self.at(index)
    }
}

/// An owned argument vector, for example of a command queued by `MULTI` or of a blocked client.
#[derive(Debug, Clone, Default)]
pub struct OwnedArgs {
    base: Vec<u8>,
    spans: Vec<Span>,
}

impl OwnedArgs {
    pub fn copy(args: &Args<'_>) -> Self {
        let base = Vec::with_capacity(args.iter().map(<[u8]>::len).sum());
        let mut owned = Self { base, spans: Vec::with_capacity(args.len()) };
        args.iter().for_each(|arg| owned.push(arg));
        owned
    }

    pub fn from_slices<'a>(items: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut owned = Self::default();
        for item in items {
            owned.push(item);
        }
        owned
    }

    #[inline]
    pub fn push(&mut self, item: &[u8]) {
        self.push_with(|base| base.extend_from_slice(item));
    }

    /// Adds the argument that `write` appends to a buffer.
    #[inline]
    pub fn push_with(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.base.len();
        write(&mut self.base);
        assert!(self.base.len() <= u32::MAX as usize, "the arguments exceed 4 GiB");
        self.spans.push(Span::new(start, self.base.len()));
    }

    pub fn clear(&mut self) {
        self.base.clear();
        self.spans.clear();
    }

    pub fn view(&self) -> Args<'_> {
        Args::new(&self.base, &self.spans)
    }

    /// Clears the arguments and returns the underlying buffers.
    pub fn cleared_buffers(&mut self) -> (&mut Vec<u8>, &mut Vec<Span>) {
        self.clear();
        (&mut self.base, &mut self.spans)
    }

    pub fn heap_bytes(&self) -> usize {
        self.base.capacity() + self.spans.capacity() * size_of::<Span>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_request_requires_canonical_multibulk_encoding() {
        let spans = |args: &[(usize, usize)]| -> Vec<Span> {
            args.iter().map(|&(from, to)| Span::new(from, to)).collect()
        };
        let long = format!("*2\r\n$3\r\nGET\r\n$12\r\n{}\r\n", "k".repeat(12));
        for (request, args, is_canonical) in [
            ("PING\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n", [(14, 17), (23, 24)], true),
            (long.as_str(), [(8, 11), (18, 30)], true),
            ("*2\r\n$03\r\nGET\r\n$1\r\nk\r\n", [(9, 12), (18, 19)], false),
            ("*2\r\n$3\r\nGET\r\n$01\r\nk\r\n", [(8, 11), (18, 19)], false),
            ("*02\r\n$3\r\nGET\r\n$1\r\nk\r\n", [(9, 12), (18, 19)], false),
            // Inline requests. The first is preceded by bytes that look like a multibulk header.
            ("*2\r\n$3\r\nGET      k\r\n", [(8, 11), (17, 18)], false),
            ("GET k\r\n", [(0, 3), (4, 5)], false),
        ] {
            let spans = spans(&args);
            let raw = Args::new(request.as_bytes(), &spans).raw_request();
            assert_eq!(raw.is_some(), is_canonical, "{request}");
            assert!(
                raw.is_none_or(|w| w.starts_with(b"*2\r\n$3\r\nGET\r\n") && w.ends_with(b"k\r\n"))
            );
        }
        let line = b"*9\r\n$7\r\nFLUSHDB\r\n";
        assert_eq!(Args::new(line, &[Span::new(8, 15)]).raw_request(), None);
    }

    #[test]
    fn wire_bytes_of_inline_request_is_the_line_length() {
        for (line, args) in [
            ("SET key value\r\n", &[(0, 3), (4, 7), (8, 13)][..]),
            ("PING\n", &[(0, 4)]),
            ("GET k  \r\nPING\r\n", &[(0, 3), (4, 5)]),
        ] {
            let spans: Vec<Span> = args.iter().map(|&(from, to)| Span::new(from, to)).collect();
            let len = line.find('\n').expect("a line") as u64 + 1;
            assert_eq!(Args::new(line.as_bytes(), &spans).wire_bytes(), len, "{line}");
        }
    }

    #[test]
    fn wire_bytes_matches_the_multibulk_encoding() {
        let long = [b'x'; 100];
        let twelve = [&b"a"[..]; 12];
        for args in [&[&b"INFO"[..]][..], &[b"SET", b"key", b""], &[b"GET", &long], &twelve] {
            let mut wire = format!("*{}\r\n", args.len());
            for arg in args {
                wire += &format!("${}\r\n{}\r\n", arg.len(), String::from_utf8_lossy(arg));
            }
            assert_eq!(
                OwnedArgs::from_slices(args.iter().copied()).view().wire_bytes(),
                wire.len() as u64
            );
        }
    }
}
