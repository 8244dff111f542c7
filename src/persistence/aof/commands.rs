//! Data as commands that make them: the base of an append-only file with `aof-use-rdb-preamble no`,
//! and the keys of a slot migration.

use std::io::{self, Read, Write};

use crate::keyspace::{Entry, Obj, ValueRef};
use crate::rdb::{Decoded, Item, Parser, RdbError};
use crate::sys::unix_ms;
use crate::types::Limits;
use crate::types::double::format_double;
use crate::types::list::NodeRef;
use crate::types::listpack::Value;
use crate::types::showing::Part;
use crate::types::stream::{
    self, MarkLimits, Stream, StreamId, StreamPart, Summary, for_each_in_node,
};

/// Elements of a collection in one command, as the peers have it.
const ELEMENTS_MAX: usize = 64;

/// What is written at once.
const BUFFER_BYTES: usize = 64 * 1024;

/// Why there are no such commands.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConvertError {
    #[error(transparent)]
    Rdb(#[from] RdbError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Writes a snapshot as commands. `second` is noted at the head, if that is wanted.
pub(super) fn convert(
    snapshot: impl Read,
    second: Option<u64>,
    limits: &Limits,
    mut to: impl Write,
) -> Result<(), ConvertError> {
    let mut parser = Parser::new(snapshot);
    let mut out = Vec::new();
    if let Some(second) = second {
        out.extend_from_slice(format!("#TS:{second}\r\n").as_bytes());
    }
    loop {
        match parser.next()? {
            Item::End => break,
            Item::Database(number) => {
                command(&mut out, &[b"SELECT", itoa::Buffer::new().format(number).as_bytes()]);
            }
            Item::Function(code) => command(&mut out, &[b"FUNCTION", b"LOAD", &code]),
            Item::SlotImport { job, ranges } => write_import(&mut out, &job, &ranges),
            Item::Key(record) => {
                if let Decoded::Entry(entry) = record.decode(limits, 0)? {
                    write_entry(&mut out, &entry);
                }
            }
            _ => {}
        }
        if out.len() >= BUFFER_BYTES {
            to.write_all(&out)?;
            out.clear();
        }
    }
    to.write_all(&out)?;
    Ok(to.flush()?)
}

/// Appends the record that opens a slot import. A snapshot does not name the source node, so the
/// name of the job stands in for it.
fn write_import(out: &mut Vec<u8>, job: &[u8], ranges: &[(u64, u64)]) {
    begin(out, 8 + 2 * ranges.len());
    for word in [b"CLUSTER", &b"SYNCSLOTS"[..], b"ESTABLISH", b"SOURCE", job, b"NAME", job] {
        bulk(out, word);
    }
    bulk(out, b"SLOTSRANGE");
    for slot in ranges.iter().flat_map(|(first, last)| [first, last]) {
        bulk(out, itoa::Buffer::new().format(*slot).as_bytes());
    }
}

/// Appends the commands that make a key, with its value and deadline.
pub(crate) fn write_entry(out: &mut Vec<u8>, entry: &Entry) {
    let key = entry.key_bytes();
    let mut digits = itoa::Buffer::new();
    match entry.value() {
        ValueRef::Int(int) => command(out, &[b"SET", key, digits.format(int).as_bytes()]),
        ValueRef::Bytes(bytes) => command(out, &[b"SET", key, bytes]),
        ValueRef::Obj(Obj::List(list)) => {
            pieces(out, b"RPUSH", key, list.len(), 1, list.iter(), element)
        }
        ValueRef::Obj(Obj::Set(set)) => {
            pieces(out, b"SADD", key, set.len(), 1, set.iter(), element)
        }
        ValueRef::Obj(Obj::Zset(zset)) => {
            let members = zset.iter(0..zset.len());
            pieces(out, b"ZADD", key, zset.len(), 2, members, |out, (member, score)| {
                bulk(out, format_double(score).as_bytes());
                element(out, member);
            });
        }
        ValueRef::Obj(Obj::Hash(hash)) => {
            for (name, value, deadline) in hash.iter_all() {
                if let Some(at) = deadline {
                    write_expiring_field(out, key, name, value, at);
                }
            }
            let stays = || hash.iter_all().filter(|(_, _, deadline)| deadline.is_none());
            pieces(out, b"HMSET", key, stays().count(), 2, stays(), |out, (name, value, _)| {
                element(out, name);
                element(out, value);
            });
        }
        ValueRef::Obj(Obj::Stream(stream)) => write_stream(out, key, stream),
        ValueRef::Obj(Obj::Int(_) | Obj::Raw(_) | Obj::Long(_)) => {
            unreachable!("they are shown as strings")
        }
    }
    write_deadline(out, key, entry.deadline());
}

/// Like [`write_entry`] for a string of `len` bytes, but leaves the bytes out. Returns the position
/// in `out` at which they belong.
pub(crate) fn frame_string(out: &mut Vec<u8>, entry: &Entry, len: usize) -> usize {
    begin(out, 3);
    bulk(out, b"SET");
    bulk(out, entry.key_bytes());
    number(out, b'$', len);
    let at = out.len();
    out.extend_from_slice(b"\r\n");
    write_deadline(out, entry.key_bytes(), entry.deadline());
    at
}

/// Like [`write_entry`] for a large collection whose elements arrive one [`Part`] at a time.
pub(crate) struct PartWriter {
    key: Box<[u8]>,
    deadline: Option<u64>,
    /// Complete commands.
    out: Vec<u8>,
    /// The command that is being filled: its name, arguments after the key, and their number.
    name: &'static [u8],
    args: Vec<u8>,
    arg_count: usize,
    stream: StreamWriter,
}

impl PartWriter {
    pub(crate) fn new(entry: &Entry) -> Self {
        Self {
            key: entry.key_bytes().into(),
            deadline: entry.deadline(),
            out: Vec::new(),
            name: b"",
            args: Vec::new(),
            arg_count: 0,
            stream: StreamWriter::default(),
        }
    }

    pub(crate) fn write(&mut self, part: Part<'_>) {
        let Self { key, out, stream, .. } = self;
        match part {
            Part::Member(member) => self.add(b"SADD", &[member]),
            Part::Scored(member, score) => {
                self.add(b"ZADD", &[format_double(score).as_bytes(), member]);
            }
            Part::Field { name, value, deadline: None } => self.add(b"HMSET", &[name, value]),
            Part::Field { name, value, deadline: Some(at) } => {
                write_expiring_field(out, key, Value::Str(name), Value::Str(value), at);
            }
            Part::ListNode(NodeRef::Plain(element)) => self.add(b"RPUSH", &[element]),
            Part::ListNode(NodeRef::Packed(elements)) => {
                for element in elements.iter() {
                    self.add(b"RPUSH", &[element.bytes(&mut itoa::Buffer::new())]);
                }
            }
            Part::StreamNode(first, node) => {
                for_each_in_node(first, node, |entry| write_stream_entry(out, key, &entry));
            }
            Part::Stream(part) => stream.write(out, key, part),
        }
    }

    /// Returns the complete commands if they amount to at least `bytes_min`.
    pub(crate) fn take(&mut self, bytes_min: usize) -> Option<Vec<u8>> {
        (self.out.len() >= bytes_min).then(|| std::mem::take(&mut self.out))
    }

    /// Returns the remaining commands, after the last part.
    pub(crate) fn finish(&mut self) -> Vec<u8> {
        self.end_command();
        write_deadline(&mut self.out, &self.key, self.deadline);
        std::mem::take(&mut self.out)
    }

    /// Adds the arguments of one element to the current command.
    fn add(&mut self, name: &'static [u8], args: &[&[u8]]) {
        self.name = name;
        args.iter().for_each(|arg| bulk(&mut self.args, arg));
        self.arg_count += args.len();
        if self.arg_count >= ELEMENTS_MAX * args.len() || self.args.len() >= BUFFER_BYTES {
            self.end_command();
        }
    }

    fn end_command(&mut self) {
        if self.arg_count > 0 {
            begin(&mut self.out, 2 + std::mem::take(&mut self.arg_count));
            bulk(&mut self.out, self.name);
            bulk(&mut self.out, &self.key);
            self.out.append(&mut self.args);
        }
    }
}

fn write_deadline(out: &mut Vec<u8>, key: &[u8], deadline: Option<u64>) {
    if let Some(at) = deadline {
        command(out, &[b"PEXPIREAT", key, itoa::Buffer::new().format(at).as_bytes()]);
    }
}

fn write_expiring_field(out: &mut Vec<u8>, key: &[u8], name: Value<'_>, value: Value<'_>, at: u64) {
    begin(out, 8);
    let mut digits = itoa::Buffer::new();
    for word in [b"HSETEX", key, b"PXAT", digits.format(at).as_bytes(), b"FIELDS", b"1"] {
        bulk(out, word);
    }
    element(out, name);
    element(out, value);
}

/// Appends the commands that recreate a stream, with its consumer groups and producers.
fn write_stream(out: &mut Vec<u8>, key: &[u8], stream: &Stream) {
    stream.entries.iter().for_each(|entry| write_stream_entry(out, key, &entry));
    let mut writer = StreamWriter::default();
    stream.for_each_part(|part| writer.write(out, key, part));
}

fn write_stream_entry(out: &mut Vec<u8>, key: &[u8], entry: &stream::Entry<'_>) {
    begin(out, 3 + 2 * entry.len());
    for word in [&b"XADD"[..], key, &entry.id.text()] {
        bulk(out, word);
    }
    for (name, value) in entry.fields() {
        element(out, name);
        element(out, value);
    }
}

fn write_stream_summary(out: &mut Vec<u8>, key: &[u8], summary: Summary) {
    let last_id = summary.last_id.text();
    if summary.len == 0 {
        // An entry that goes at once leaves a stream. None can have the id 0-0, which XSETID sets right.
        let id = summary.last_id.max(StreamId::new(0, 1)).text();
        command(out, &[b"XADD", key, b"MAXLEN", b"0", &id, b"x", b"y"]);
    }
    let added = signed(summary.added);
    let deleted = summary.max_deleted_id.text();
    let facts = [&b"ENTRIESADDED"[..], added.as_bytes(), b"MAXDELETEDID", &deleted];
    command(out, &[&[&b"XSETID"[..], key, &last_id], &facts[..]].concat());
}

/// Encodes the parts that follow a stream's entries.
///
/// Only a stream with custom IDMP limits or unexpired idempotent IDs needs commands that Valkey
/// lacks. Valkey fails the import at such a command, so the slot stays with the source.
#[derive(Default)]
struct StreamWriter {
    /// The consumer group that the next parts belong to.
    group: Vec<u8>,
    /// Idempotent IDs of entries before this time have expired.
    horizon_ms: u64,
}

impl StreamWriter {
    fn write(&mut self, out: &mut Vec<u8>, key: &[u8], part: StreamPart<'_>) {
        let group = &self.group;
        match part {
            StreamPart::Summary(summary, _) => write_stream_summary(out, key, summary),
            StreamPart::Group { name, last_id, read, .. } => {
                let read = read.unwrap_or(-1).max(-1).to_string();
                let create = [&b"XGROUP"[..], b"CREATE", key, name, &last_id.text()];
                command(out, &[&create[..], &[&b"ENTRIESREAD"[..], read.as_bytes()]].concat());
                name.clone_into(&mut self.group);
            }
            // The placeholder that owns the entries released by XNACK is not a consumer.
            StreamPart::Consumer { name: [], seen_ms: 0, .. } => {}
            StreamPart::Consumer { name, .. } => {
                command(out, &[b"XGROUP", b"CREATECONSUMER", key, group, name]);
            }
            StreamPart::Pending(id, at_ms, count, owner) => {
                let (at, count) = (signed(at_ms), signed(count));
                let claim =
                    [&b"XCLAIM"[..], key, group, owner, b"0", &id.text(), b"TIME", at.as_bytes()];
                let rest = [&b"RETRYCOUNT"[..], count.as_bytes(), b"JUSTID", b"FORCE"];
                command(out, &[&claim[..], &rest[..]].concat());
            }
            // XCFGSET must come first, because a change of the limits clears the idempotent IDs.
            StreamPart::Producers(producers) => {
                let limits = producers.limits;
                self.horizon_ms = limits.horizon_ms(unix_ms());
                if limits != MarkLimits::default() {
                    let (duration, size) = (signed(limits.duration_s), signed(limits.marks));
                    let head = [&b"XCFGSET"[..], key, b"IDMP-DURATION", duration.as_bytes()];
                    command(out, &[&head[..], &[&b"IDMP-MAXSIZE"[..], size.as_bytes()]].concat());
                }
            }
            StreamPart::Producer(name, marks) => {
                for (mark, id) in marks.iter().filter(|(_, id)| id.ms >= self.horizon_ms) {
                    command(out, &[b"XIDMPRECORD", key, name, mark, &id.text()]);
                }
            }
            StreamPart::Consumers(_) | StreamPart::PendingOf(_) | StreamPart::ProducersEnd(_) => {}
        }
    }
}

/// Formats a counter for a command that parses a signed integer and would reject a larger one.
fn signed(number: u64) -> String {
    number.min(i64::MAX as u64).to_string()
}

/// Commands that add `len` elements of `width` arguments each to a collection.
fn pieces<T>(
    out: &mut Vec<u8>,
    name: &[u8],
    key: &[u8],
    len: usize,
    width: usize,
    elements: impl Iterator<Item = T>,
    mut write: impl FnMut(&mut Vec<u8>, T),
) {
    for (index, element) in elements.enumerate() {
        if index % ELEMENTS_MAX == 0 {
            begin(out, 2 + width * (len - index).min(ELEMENTS_MAX));
            bulk(out, name);
            bulk(out, key);
        }
        write(out, element);
    }
}

fn command(out: &mut Vec<u8>, words: &[&[u8]]) {
    begin(out, words.len());
    words.iter().for_each(|word| bulk(out, word));
}

fn begin(out: &mut Vec<u8>, args: usize) {
    number(out, b'*', args);
}

fn element(out: &mut Vec<u8>, value: Value<'_>) {
    bulk(out, value.bytes(&mut itoa::Buffer::new()));
}

fn bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    number(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn number(out: &mut Vec<u8>, mark: u8, number: usize) {
    out.push(mark);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}
