//! Decodes a log into typed records. The replica, the AOF loader, `check-aof` and both ends of a
//! slot migration read their input with [`LogDecoder`].
//!
//! The decoder recognizes the commands that structure a log. Servers write these by their declared
//! names, regardless of `rename-command`. It does not look up any other command.

use std::mem;
use std::ops::Range;

use tsubame_base::protocol::{
    Args, ParseStatus, PartialRequest, ProtocolError, RequestLimits, Span, parse_i64, parse_request,
};
use tsubame_base::shard::SLOTS;

use super::Annotation;
use crate::extension::{
    LogExtension, MERGE_COMMAND, UnknownExtension, check_merge_version, split_tag,
};
use crate::feed::Message;
use crate::format0;

/// The protocol limits for clients do not apply to a log.
const LIMITS: RequestLimits = RequestLimits { bulk_bytes_max: i64::MAX, authenticated: true };

/// The capacity that the input buffer keeps after a large command.
const RETAINED_BYTES_MAX: usize = 512 * 1024;

/// What a log may contain besides RESP arrays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// An AOF. It has annotations, and no empty commands.
    File,
    /// The operation log or a replication stream.
    Stream,
    /// The connection of a slot migration. It has control messages, and may have inline commands.
    Migration,
}

/// The meaning of a [`Record`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    /// A command to look up and run. For a [`LogExtension::Command`], the arguments are those of
    /// the wrapped command, and the bytes include the wrapper.
    Command,
    /// `SELECT`. The number is -1 if the argument is invalid. The database may not exist.
    Select(i32),
    Multi,
    Exec,
    /// `PING`, an empty command, or an unknown optional extension.
    Keepalive,
    /// See [`LogExtension::DropSlot`].
    DropSlot(u16),
    /// Argument 1 is a valid [`Message`] for the outbox of a change feed.
    Feed,
    /// `REPLCONF`. `wants_ack` is set for `GETACK`.
    ReplConf {
        wants_ack: bool,
    },
    /// `CLUSTER SYNCSLOTS` with a subcommand. Only in [`LogFormat::Migration`].
    SyncSlots,
    /// A line that starts with `#`. Only in [`LogFormat::File`].
    Annotation,
}

/// One command or annotation. Its positions are relative to the start of its batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    pub kind: RecordKind,
    bytes: (u32, u32),
    spans: (u32, u32),
}

impl Record {
    /// Returns the position of the encoded record.
    pub fn bytes(self) -> Range<usize> {
        self.bytes.0 as usize..self.bytes.1 as usize
    }

    /// Returns the indexes of the spans of its arguments.
    pub fn spans(self) -> Range<usize> {
        self.spans.0 as usize..self.spans.1 as usize
    }
}

/// The most spans or records for which a decoder reserves room in advance.
const RESERVED_ITEMS_MAX: usize = 2048;

/// Consecutive records, with their bytes and the spans of their arguments.
#[derive(Debug, Default)]
pub struct RecordBatch {
    pub bytes: Vec<u8>,
    pub spans: Vec<Span>,
    pub records: Vec<Record>,
}

/// The reason that the next record is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("Expected prefix '*', got: '{}'", .0.escape_ascii())]
    Prefix(u8),
    #[error("Expected a command, got nothing")]
    Empty,
    #[error("Invalid command name")]
    Name,
    #[error("Expected \\r\\n")]
    LineEnd,
    #[error("Unexpected argument of MULTI or EXEC")]
    TransactionArgument,
    #[error("A transaction exceeds 4 GiB")]
    TooLong,
    #[error(transparent)]
    Protocol(ProtocolError),
    #[error("Invalid payload of the format extension '{0}'")]
    Payload(&'static str),
    /// Unlike the other errors, this does not mean that the log is corrupt.
    #[error(transparent)]
    Extension(#[from] UnknownExtension),
}

/// An incremental decoder. It takes linear time however the input is divided.
///
/// Append to [`LogDecoder::input`] and call [`LogDecoder::decode`] for each record. Decoded records
/// accumulate until [`LogDecoder::take`] or [`LogDecoder::discard`] removes them.
#[derive(Debug)]
pub struct LogDecoder {
    format: LogFormat,
    buffer: Vec<u8>,
    /// The number of bytes at the start of `buffer` whose records have been removed. All other
    /// positions are relative to this one.
    removed: usize,
    records: Vec<Record>,
    spans: Vec<Span>,
    /// The parser state of the incomplete command after `records`.
    partial: Option<Box<PartialRequest>>,
}

impl LogDecoder {
    pub fn new(format: LogFormat) -> Self {
        let (buffer, records, spans) = (Vec::new(), Vec::new(), Vec::new());
        Self { format, buffer, removed: 0, records, spans, partial: None }
    }

    /// Returns the bytes that have not been removed. The caller may only append to them.
    pub fn input(&mut self) -> &mut Vec<u8> {
        if self.removed > 0 {
            self.buffer.drain(..mem::take(&mut self.removed));
            self.buffer.shrink_to(RETAINED_BYTES_MAX);
        }
        &mut self.buffer
    }

    /// Returns the bytes that have not been removed, whether they are decoded or not.
    pub fn bytes(&self) -> &[u8] {
        &self.buffer[self.removed..]
    }

    /// Returns the capacity of the input buffer in bytes.
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Returns the records that have been decoded and not removed.
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Returns the length of [`LogDecoder::records`] in bytes.
    pub fn decoded_len(&self) -> usize {
        self.records.last().map_or(0, |last| last.bytes().end)
    }

    /// Returns the least length that the incomplete command can have, if it is known.
    pub fn bytes_needed(&self) -> Option<usize> {
        self.partial.as_deref().map(PartialRequest::bytes_needed)
    }

    /// Returns the arguments of one of [`LogDecoder::records`].
    pub fn args(&self, record: Record) -> Args<'_> {
        Args::new(self.bytes(), &self.spans[record.spans()])
    }

    /// Decodes the next record. Returns `None` if it is incomplete. After an error the earlier
    /// records can still be taken, and each further call fails again.
    pub fn decode(&mut self) -> Result<Option<Record>, DecodeError> {
        let (start, first) = (self.decoded_len(), self.spans.len());
        let parsed = self.parse(start).inspect_err(|_| self.spans.truncate(first))?;
        let Some((kind, end)) = parsed else { return Ok(None) };
        let spans = (first as u32, self.spans.len() as u32);
        let record = Record { kind, bytes: (start as u32, end as u32), spans };
        self.records.push(record);
        Ok(Some(record))
    }

    /// Removes and returns the first `count` records.
    pub fn take(&mut self, count: usize) -> RecordBatch {
        let Some(last) = self.records[..count].last() else { return RecordBatch::default() };
        let (len, span_count) = (last.bytes.1, last.spans.1);
        // Queues limit the length of their batches, so a short one must not take a large buffer.
        let bytes = if (len as usize) < self.buffer.capacity() / 2 {
            let copy = self.bytes()[..len as usize].to_vec();
            self.removed += len as usize;
            copy
        } else {
            self.buffer.drain(..mem::take(&mut self.removed));
            split_front(&mut self.buffer, len as usize)
        };
        let spans = split_front(&mut self.spans, span_count as usize);
        let records = split_front(&mut self.records, count);
        // The next batch is probably as long, so its lists need not grow step by step.
        self.spans.reserve(spans.len().min(RESERVED_ITEMS_MAX));
        self.records.reserve(records.len().min(RESERVED_ITEMS_MAX));
        for span in &mut self.spans {
            *span = Span { start: span.start - len, end: span.end - len };
        }
        for Record { bytes, spans, .. } in &mut self.records {
            *bytes = (bytes.0 - len, bytes.1 - len);
            *spans = (spans.0 - span_count, spans.1 - span_count);
        }
        RecordBatch { bytes, spans, records }
    }

    /// Removes all decoded records.
    pub fn discard(&mut self) {
        self.removed += self.decoded_len();
        self.records.clear();
        self.spans.clear();
    }

    /// Parses the record at `start` and appends its spans. Returns its kind and its end.
    fn parse(&mut self, start: usize) -> Result<Option<(RecordKind, usize)>, DecodeError> {
        let (rest, first) = (&mut self.buffer[self.removed + start..], self.spans.len());
        let (kind, len) = match (rest.first(), self.format) {
            (None, _) => return Ok(None),
            (Some(b'#'), LogFormat::File) => match memchr::memchr(b'\n', rest) {
                Some(at) => {
                    Annotation::parse(&rest[1..at])?;
                    (RecordKind::Annotation, at + 1)
                }
                None => return Ok(None),
            },
            (Some(b'*'), _) | (_, LogFormat::Migration) => {
                let mut len = 0;
                match parse_request(rest, &mut len, &mut self.spans, LIMITS, &mut self.partial) {
                    Ok(ParseStatus::Request) => {}
                    Ok(ParseStatus::Incomplete) => return Ok(None),
                    Err(ProtocolError::InvalidLineEnd) => return Err(DecodeError::LineEnd),
                    Err(error) => return Err(DecodeError::Protocol(error)),
                }
                match classify(&Args::new(rest, &self.spans[first..]), self.format)? {
                    RecordKind::Keepalive if self.spans.len() > first + 1 => {
                        (parse_extension(rest, &mut self.spans, first)?, len)
                    }
                    kind => (kind, len),
                }
            }
            (Some(other), _) => return Err(DecodeError::Prefix(*other)),
        };
        if start + len > Span::OFFSET_MAX {
            return Err(DecodeError::TooLong);
        }
        for span in &mut self.spans[first..] {
            *span = Span::new(start + span.start as usize, start + span.end as usize);
        }
        Ok(Some((kind, start + len)))
    }
}

/// Removes and returns the first `len` items, which keep the allocation.
fn split_front<T>(items: &mut Vec<T>, len: usize) -> Vec<T> {
    let rest = items.split_off(len);
    mem::replace(items, rest)
}

fn classify(args: &Args<'_>, format: LogFormat) -> Result<RecordKind, DecodeError> {
    let Some(name) = args.get(0) else {
        let is_valid = format != LogFormat::File;
        return is_valid.then_some(RecordKind::Keepalive).ok_or(DecodeError::Empty);
    };
    let is = |expected: &str| name.eq_ignore_ascii_case(expected.as_bytes());
    let is_migration = format == LogFormat::Migration;
    Ok(match () {
        () if (is("multi") || is("exec")) && args.len() > 1 => {
            return Err(DecodeError::TransactionArgument);
        }
        () if is("multi") => RecordKind::Multi,
        () if is("exec") => RecordKind::Exec,
        () if is("select") => {
            let number = args.get(1).filter(|_| args.len() == 2).and_then(parse_i64);
            RecordKind::Select(number.and_then(|it| it.try_into().ok()).unwrap_or(-1))
        }
        () if is("ping") => RecordKind::Keepalive,
        () if is("replconf") => RecordKind::ReplConf { wants_ack: args.is(1, "getack") },
        () if is_migration && is("cluster") && args.len() > 2 && args.is(1, "syncslots") => {
            RecordKind::SyncSlots
        }
        () if is(MERGE_COMMAND) => {
            check_merge_version(&format0::search_definitions(args.get(1).unwrap_or_default()))?;
            RecordKind::Command
        }
        // Unlike an unknown command, this is damage.
        () if format == LogFormat::File && !is_text(name) => return Err(DecodeError::Name),
        () => RecordKind::Command,
    })
}

fn is_text(bytes: &[u8]) -> bool {
    bytes.iter().all(u8::is_ascii_graphic)
        || str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control))
}

/// Decodes a `PING` with an argument, whose spans start at index `first`. Changes them to the
/// arguments that [`RecordKind`] describes.
fn parse_extension(
    bytes: &mut [u8],
    spans: &mut Vec<Span>,
    first: usize,
) -> Result<RecordKind, DecodeError> {
    let (start, end) = (spans[first + 1].start as usize, spans[first + 1].end as usize);
    let (tag, payload) = split_tag(&bytes[start..end]);
    let Some(extension) = LogExtension::find(format0::log_tag(tag))? else {
        return Ok(RecordKind::Keepalive);
    };
    let mut at = end - payload.len();
    let kind = match extension {
        LogExtension::DropSlot => parse_slot(payload).map(RecordKind::DropSlot),
        LogExtension::Feed => {
            spans[first + 1] = Span::new(at, end);
            Message::parse(payload).map(|_| RecordKind::Feed)
        }
        LogExtension::Command if !payload.starts_with(b"*") => None,
        LogExtension::Command => {
            spans.truncate(first);
            let status = parse_request(&mut bytes[..end], &mut at, spans, LIMITS, &mut None);
            let is_whole = matches!(status, Ok(ParseStatus::Request)) && at == end;
            let kind = || classify(&Args::new(bytes, &spans[first..]), LogFormat::Migration);
            (is_whole && kind() == Ok(RecordKind::Command)).then_some(RecordKind::Command)
        }
    };
    kind.ok_or(DecodeError::Payload(extension.tag()))
}

fn parse_slot(text: &[u8]) -> Option<u16> {
    let slot = parse_i64(text)?;
    u16::try_from(slot).ok().filter(|slot| usize::from(*slot) < SLOTS)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::RecordKind::*;
    use super::*;
    use crate::oplog::write_command;

    const CASES: &[(&str, RecordKind)] = &[
        ("SET select multi", Command),
        ("select 3", Select(3)),
        ("SELECT", Select(-1)),
        ("SELECT 1 2", Select(-1)),
        ("SELECT 4294967296", Select(-1)),
        ("MULTI", Multi),
        ("Exec", Exec),
        ("PING", Keepalive),
        ("PING tsubame-drop-slot.1!:16383", DropSlot(16383)),
        ("PING tsubame-drop-slot.2?:1", Keepalive),
        ("PING tsubame-drop-slot:7", DropSlot(7)),
        ("PING tsubame-unlogged", Keepalive),
        ("PING other!", Keepalive),
        ("REPLCONF GETACK *", ReplConf { wants_ack: true }),
        ("REPLCONF", ReplConf { wants_ack: false }),
        ("CLUSTER SYNCSLOTS FINISH", Command),
    ];

    fn encode(line: &str) -> Vec<u8> {
        let (mut out, args) = (Vec::new(), line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        write_command(&mut out, args.into_iter());
        out
    }

    proptest! {
        #[test]
        fn records_do_not_depend_on_reads_and_batches(
            cases in proptest::collection::vec(proptest::sample::select(CASES), 0..20),
            read_bytes in 1usize..200,
            kept in 0usize..3,
        ) {
            let log: Vec<u8> = cases.iter().flat_map(|case| encode(case.0)).collect();
            let (mut decoder, mut batches) = (LogDecoder::new(LogFormat::Stream), Vec::new());
            for part in log.chunks(read_bytes) {
                decoder.input().extend_from_slice(part);
                while decoder.decode()?.is_some() {
                    batches.push(decoder.take(decoder.records().len().saturating_sub(kept)));
                }
            }
            batches.push(decoder.take(decoder.records().len()));
            let mut expected = cases.iter();
            for RecordBatch { bytes, spans, records } in &batches {
                for record in records {
                    let (line, kind) = expected.next().expect("no more records than commands");
                    let args = Args::new(bytes, &spans[record.spans()]);
                    prop_assert!(args.iter().eq(line.split(' ').map(str::as_bytes)));
                    prop_assert_eq!((&bytes[record.bytes()], record.kind), (&*encode(line), *kind));
                }
            }
            prop_assert!(expected.next().is_none() && decoder.bytes().is_empty());
        }
    }

    #[test]
    fn format_decides_what_is_accepted() {
        let prefix = |byte| Err(DecodeError::Prefix(byte));
        let argument = || Err(DecodeError::TransactionArgument);
        for (bytes, expected) in [
            (&b"#TS:1\r\n"[..], [Ok(Annotation), prefix(b'#'), Ok(Command)]),
            (b"PING\r\n", [prefix(b'P'), prefix(b'P'), Ok(Keepalive)]),
            (b"*0\r\n", [Err(DecodeError::Empty), Ok(Keepalive), Ok(Keepalive)]),
            (&encode("CLUSTER SYNCSLOTS ACK"), [Ok(Command), Ok(Command), Ok(SyncSlots)]),
            (&encode("EXEC now"), [argument(), argument(), argument()]),
        ] {
            let found = [LogFormat::File, LogFormat::Stream, LogFormat::Migration].map(|format| {
                let mut decoder = LogDecoder::new(format);
                decoder.input().extend_from_slice(bytes);
                decoder.decode().map(|record| record.expect("the record is complete").kind)
            });
            assert_eq!(found, expected, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn wrapped_command_has_its_own_arguments() {
        let wrapped = encode("PING tsubame-command.1!:*2\r\n$3\r\nNEW\r\n$3\r\nk:!\r\n");
        let mut decoder = LogDecoder::new(LogFormat::Stream);
        for byte in [encode("MULTI"), wrapped.clone()].concat() {
            decoder.input().push(byte);
            decoder.decode().expect("a valid log");
        }
        decoder.take(1);
        let record = decoder.records()[0];
        assert_eq!((record.kind, &decoder.bytes()[record.bytes()]), (Command, &*wrapped));
        assert!(decoder.args(record).iter().eq([b"NEW", b"k:!"]));
    }

    #[test]
    fn unreadable_extension_is_a_permanent_error() {
        let (unknown, invalid) = ("requires a newer version", "Invalid payload");
        for (bytes, expected) in [
            (encode("PING tsubame-new.1!:?"), unknown),
            (encode("PING tsubame-drop-slot.2!:1"), unknown),
            (encode("PING tsubame-new"), unknown),
            (b"#tsubame-log.2!:1\r\n".to_vec(), unknown),
            (b"#tsubame-log.1!:1\r\n".to_vec(), invalid),
            (encode("PING tsubame-drop-slot.1!:16384"), invalid),
            (encode("PING tsubame-feed.1!:\0\0\x01fZ"), invalid),
            (encode("PING tsubame-command.1!:A\r\n"), invalid),
            (encode("PING tsubame-command.1!:*0\r\n"), invalid),
            (encode("PING tsubame-command.1!:*2\r\n$1\r\nA\r\n"), invalid),
            (encode("PING tsubame-command.1!:*1\r\n$1\r\nA\r\nB"), invalid),
            (encode("PING tsubame-command.1!:*1\r\n$4\r\nEXEC\r\n"), invalid),
        ] {
            let mut decoder = LogDecoder::new(LogFormat::File);
            decoder.input().extend_from_slice(&bytes);
            let error = decoder.decode().expect_err("an unreadable record");
            assert!(error.to_string().contains(expected), "{}: {error}", bytes.escape_ascii());
            assert_eq!(decoder.decode(), Err(error));
        }
    }

    /// Regression test: a slot migration parsed a long command from its start after every read.
    #[test]
    fn parsed_arguments_are_not_parsed_again() {
        let (bytes, mut decoder) =
            (encode("SADD key a b c"), LogDecoder::new(LogFormat::Migration));
        let (head, tail) = bytes.split_at(bytes.len() - 3);
        decoder.input().extend_from_slice(head);
        assert_eq!(decoder.decode(), Ok(None));
        // A second pass would reject this length line.
        decoder.buffer[4] = b'?';
        decoder.input().extend_from_slice(tail);
        assert_eq!(decoder.decode().map(|it| it.map(Record::spans)), Ok(Some(0..5)));
    }
}
