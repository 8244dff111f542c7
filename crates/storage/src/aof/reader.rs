//! Parses the commands of an AOF in blocks.
//!
//! Annotation lines, which start with `#`, may appear between commands. `#TS:` gives the Unix time
//! at which the following commands were written, and `#LOG:` gives their replication ID and offset.
//! `#TIME:` gives the time that a replica has used for commands that its primary sent without one.
//! `#UNLOGGED` means that later commands can depend on writes that are not in the file.

use std::io::{self, Read};
use std::mem;

use tsubame_base::protocol::{
    Args, ParseStatus, PartialRequest, ProtocolError, RequestLimits, Span, parse_request, parse_u64,
};
use tsubame_base::shared_bytes::{LONG_BYTES, SharedBytes};

/// The read size, unless a command is longer.
const BLOCK_BYTES: usize = 1 << 20;

/// The bytes read beyond a large argument, for the short arguments that may follow it. The command
/// then has a block to itself, which the stored value can share without a copy.
const TAIL_BYTES: usize = 64;

/// The protocol limits for clients do not apply to a file.
const LIMITS: RequestLimits = RequestLimits { bulk_bytes_max: i64::MAX, authenticated: true };

/// A command, or an annotation, which has no spans.
#[derive(Debug, Clone, Copy)]
pub struct BlockItem {
    start: u32,
    first_span: u32,
    span_count: u32,
}

/// A contiguous range of complete commands from the file.
#[derive(Debug, Default)]
pub struct Block {
    /// The file offset of the block.
    pub offset: u64,
    pub items: Vec<BlockItem>,
    bytes: Vec<u8>,
    /// Used instead of `bytes` if the block consists of one large command.
    large_command: Option<SharedBytes>,
    spans: Vec<Span>,
}

impl Block {
    fn bytes(&self) -> &[u8] {
        self.large_command.as_deref().unwrap_or(&self.bytes)
    }

    /// Returns the buffer of a block that consists of one large command, so that its value can
    /// share it.
    pub fn large_command(&self) -> Option<&SharedBytes> {
        self.large_command.as_ref()
    }

    /// Returns the arguments of a command. They are empty for an annotation.
    pub fn args(&self, item: BlockItem) -> Args<'_> {
        let first = item.first_span as usize;
        Args::new(self.bytes(), &self.spans[first..first + item.span_count as usize])
    }

    /// Returns the file offset of `item`.
    pub fn start_of(&self, item: BlockItem) -> u64 {
        self.offset + u64::from(item.start)
    }

    /// Returns the file offset of the end of the block.
    pub fn end(&self) -> u64 {
        self.offset + self.bytes().len() as u64
    }

    /// Returns the Unix time in seconds if `item` is a `#TS:` annotation.
    pub fn timestamp(&self, item: BlockItem) -> Option<i64> {
        std::str::from_utf8(self.annotation(item, b"#TS:")?).ok()?.parse().ok()
    }

    /// Returns the replication ID and offset if `item` is a `#LOG:` annotation.
    pub fn log_position(&self, item: BlockItem) -> Option<(&[u8], u64)> {
        let (id, offset) = self.annotation(item, b"#LOG:")?.split_at_checked(40)?;
        Some((id, parse_u64(offset.trim_ascii())?))
    }

    /// Returns the Unix time in milliseconds if `item` is a `#TIME:` annotation.
    pub fn replay_time(&self, item: BlockItem) -> Option<u64> {
        parse_u64(self.annotation(item, b"#TIME:")?)
    }

    pub fn marks_unlogged_writes(&self, item: BlockItem) -> bool {
        self.annotation(item, b"#UNLOGGED").is_some()
    }

    /// Returns the rest of the line of `item` if it starts with `prefix`.
    fn annotation(&self, item: BlockItem, prefix: &[u8]) -> Option<&[u8]> {
        let line = self.bytes()[item.start as usize..].strip_prefix(prefix)?;
        Some(line[..memchr::memchr(b'\n', line)?].trim_ascii())
    }

    /// Returns the length in bytes of the item at `index`.
    pub fn len_of(&self, index: usize) -> u64 {
        let end = self.items.get(index + 1).map_or(self.bytes().len(), |next| next.start as usize);
        end as u64 - u64::from(self.items[index].start)
    }

    /// Counts the lines before `item`, or in the whole block for `None`.
    pub fn lines_before(&self, item: Option<BlockItem>) -> usize {
        let end = item.map_or(self.bytes().len(), |item| item.start as usize);
        memchr::memchr_iter(b'\n', &self.bytes()[..end]).count()
    }
}

/// The reason that the file could not be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file ends within the command that starts at `at`.
    #[error("unexpected end of file within a command")]
    Truncated { at: u64 },
    #[error("{reason}")]
    Malformed { at: u64, reason: String },
}

/// Reads an AOF as a sequence of [`Block`]s.
#[derive(Debug)]
pub struct CommandReader<R> {
    source: R,
    /// The file offset of `buffer`.
    offset: u64,
    /// Bytes that have been read but not returned in a block.
    buffer: Vec<u8>,
    /// The parser state of the incomplete command at the start of `buffer`.
    resume: Option<Box<PartialRequest>>,
    pending_error: Option<ReadError>,
    /// The length to which the next read fills `buffer`.
    target_len: usize,
}

impl<R: Read> CommandReader<R> {
    /// Creates a reader. `buffer` holds the bytes already read from `source`, starting at file
    /// offset `offset`.
    pub fn new(source: R, offset: u64, buffer: Vec<u8>) -> Self {
        Self { source, offset, buffer, resume: None, pending_error: None, target_len: BLOCK_BYTES }
    }

    /// Returns the next block, or `None` at the end of the file.
    pub fn next_block(&mut self) -> Result<Option<Block>, ReadError> {
        loop {
            if let Some(error) = self.pending_error.take() {
                return Err(error);
            }
            let missing = self.target_len.saturating_sub(self.buffer.len());
            if missing > self.buffer.len() {
                self.buffer.reserve_exact(missing);
            }
            let missing = missing as u64;
            let read_bytes = self.source.by_ref().take(missing).read_to_end(&mut self.buffer)?;
            if self.buffer.is_empty() {
                return Ok(None);
            }
            let is_eof = (read_bytes as u64) < missing;
            let (block, is_exhausted) = self.parse_block();
            let left = self.buffer.len();
            if is_eof && left > 0 && is_exhausted && self.pending_error.is_none() {
                self.pending_error = Some(ReadError::Truncated { at: self.offset });
            }
            self.target_len = match self.resume.as_ref().map(|resume| resume.bytes_needed()) {
                Some(wanted) if wanted >= left + LONG_BYTES => wanted + TAIL_BYTES,
                _ => left + BLOCK_BYTES,
            };
            if !block.items.is_empty() {
                return Ok(Some(block));
            }
        }
    }

    /// Removes the complete commands from the buffer. Stops early after a large command, and
    /// returns `false` with the block in that case.
    fn parse_block(&mut self) -> (Block, bool) {
        let mut bytes = mem::take(&mut self.buffer);
        let mut is_exhausted = true;
        let (mut items, mut spans, mut at) = (Vec::new(), Vec::new(), 0);
        while at < bytes.len() {
            let (start, first_span) = (at as u32, spans.len() as u32);
            match next_item(&mut bytes, &mut at, &mut spans, &mut self.resume) {
                Ok(true) => {
                    let spans = spans.len() as u32 - first_span;
                    items.push(BlockItem { start, first_span, span_count: spans });
                    if at >= LONG_BYTES && at + TAIL_BYTES >= bytes.len() {
                        is_exhausted = false;
                        break;
                    }
                }
                Ok(false) => break,
                Err(reason) => {
                    self.pending_error =
                        Some(ReadError::Malformed { at: self.offset + at as u64, reason });
                    break;
                }
            }
        }
        self.buffer = if at > 0 { bytes.split_off(at) } else { mem::take(&mut bytes) };
        let offset = self.offset;
        self.offset += at as u64;
        let is_large = items.len() == 1 && bytes.len() >= LONG_BYTES;
        let large_command = is_large.then(|| SharedBytes::from(mem::take(&mut bytes)));
        (Block { offset, items, bytes, large_command, spans }, is_exhausted)
    }
}

/// Parses the command or annotation at `at` and advances `at` past it. Returns `false` if it is
/// incomplete.
fn next_item(
    bytes: &mut [u8],
    at: &mut usize,
    spans: &mut Vec<Span>,
    resume: &mut Option<Box<PartialRequest>>,
) -> Result<bool, String> {
    match bytes[*at] {
        b'#' => {
            let end = memchr::memchr(b'\n', &bytes[*at..]);
            *at += end.map_or(0, |end| end + 1);
            return Ok(end.is_some());
        }
        b'*' => {}
        other => return Err(format!("Expected prefix '*', got: '{}'", other.escape_ascii())),
    }
    let (start, first_span) = (*at, spans.len());
    match parse_request(bytes, at, spans, LIMITS, resume) {
        Ok(ParseStatus::Request) if spans.len() > first_span => Ok(true),
        Ok(ParseStatus::Request) => {
            *at = start;
            Err("Expected a command, got nothing".to_owned())
        }
        Ok(ParseStatus::Incomplete) => Ok(false),
        Err(error) => {
            spans.truncate(first_span);
            *at = start;
            Err(match error {
                ProtocolError::InvalidLineEnd => "Expected \\r\\n".to_owned(),
                other => other.to_string(),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the parsed items as text, and a description of the error, if any.
    fn read(text: &[u8]) -> (String, String) {
        let mut commands = CommandReader::new(text, 0, Vec::new());
        let mut output = String::new();
        loop {
            let block = match commands.next_block() {
                Ok(Some(block)) => block,
                Ok(None) => return (output, String::new()),
                Err(ReadError::Truncated { at }) => return (output, format!("truncated at {at}")),
                Err(ReadError::Malformed { at, .. }) => {
                    return (output, format!("malformed at {at}"));
                }
                Err(ReadError::Io(error)) => panic!("{error}"),
            };
            for item in &block.items {
                let args = block.args(*item);
                match block.timestamp(*item) {
                    Some(timestamp) => output.push_str(&format!("@{timestamp}")),
                    None => args.iter().for_each(|arg| {
                        let arg = &arg[..arg.len().min(5)];
                        output.push_str(&String::from_utf8_lossy(arg));
                        output.push(' ');
                    }),
                }
                output.push('|');
            }
        }
    }

    #[test]
    fn parses_annotations_and_reports_error_offsets() {
        let valid = b"#TS:12\r\n*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n";
        let valid_len = valid.len();
        assert_eq!(read(valid), ("@12|PING |GET a |".into(), String::new()));
        for (tail, end) in [
            (&b"*2\r\n$3\r\nGET\r\n$1"[..], format!("truncated at {valid_len}")),
            (b"#TS:12", format!("truncated at {valid_len}")),
            (b"PING\r\n", format!("malformed at {valid_len}")),
            (b"\0\0\0\0", format!("malformed at {valid_len}")),
            (b"*0\r\n", format!("malformed at {valid_len}")),
            (b"*1\r\n$4\r\nPING__", format!("malformed at {valid_len}")),
        ] {
            let text = [valid, tail].concat();
            assert_eq!(read(&text), ("@12|PING |GET a |".into(), end), "{}", tail.escape_ascii());
        }
    }

    #[test]
    fn command_can_exceed_the_block_size() {
        let value = "v".repeat(3 * BLOCK_BYTES + 7);
        let text = format!(
            "*1\r\n$4\r\nPING\r\n*1\r\n${}\r\n{value}\r\n*1\r\n$4\r\nPING\r\n",
            value.len()
        );
        assert_eq!(read(text.as_bytes()), ("PING |vvvvv |PING |".into(), String::new()));
    }

    #[test]
    fn large_value_shares_its_block() {
        let value = "v".repeat(2 * BLOCK_BYTES);
        let set = format!("*5\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
        let set = format!("{set}$4\r\nPXAT\r\n$1\r\n9\r\n");
        let text = format!("*1\r\n$4\r\nPING\r\n{set}{set}*1\r\n$4\r\nPING\r\n");
        let mut commands = CommandReader::new(text.as_bytes(), 0, Vec::new());
        let mut shared_lens = Vec::new();
        while let Some(block) = commands.next_block().expect("the input is valid") {
            for item in &block.items {
                let value = block.args(*item).iter().nth(2);
                let part = value.and_then(|value| block.large_command()?.try_share(value));
                shared_lens.push(part.map_or(0, |part| part.len()));
            }
        }
        assert_eq!(shared_lens, [0, value.len(), value.len(), 0]);
    }
}
