//! Encodes keys as the commands that recreate them. Used for an AOF base with
//! `aof-use-rdb-preamble no`, for slot migration, and to restore large values.

use std::io::{self, Read, Write};

use tsubame_base::sys::TemporaryMemory;
use tsubame_base::sys::unix_ms;
use tsubame_types::double::format_double;
use tsubame_types::list::NodeRef;
use tsubame_types::listpack::Value;
use tsubame_types::node_tiering::NodeError;
use tsubame_types::snapshot::SnapshotPart;
use tsubame_types::stream::{
    IdmpLimits, Stream, StreamId, StreamMetadata, StreamPart, for_each_in_node,
};
use tsubame_types::{Limits, stream};

use crate::keyspace::{Entry, Obj, ValueRef};
use crate::rdb::{Decoded, Item, ModulePayload, Parser, RdbError};

/// The maximum number of elements per command, as in Redis and Valkey.
const ELEMENTS_MAX: usize = 64;

/// The size at which buffered output is flushed.
const BUFFER_BYTES: usize = 64 * 1024;

/// The reason that a snapshot could not be converted to commands.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    #[error(transparent)]
    Rdb(#[from] RdbError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Converts an RDB stream to commands. If `timestamp` is set, the output starts with a `#TS`
/// annotation.
pub fn rdb_to_commands(
    snapshot: impl Read,
    timestamp: Option<u64>,
    limits: &Limits,
    mut output: impl Write,
) -> Result<(), ConvertError> {
    let mut parser = Parser::new(snapshot);
    let mut out = Vec::new();
    if let Some(timestamp) = timestamp {
        out.extend_from_slice(format!("#TS:{timestamp}\r\n").as_bytes());
    }
    loop {
        match parser.next()? {
            Item::End => break,
            Item::SelectDb(number) => {
                write_command(
                    &mut out,
                    &[b"SELECT", itoa::Buffer::new().format(number).as_bytes()],
                );
            }
            Item::Function(code) => write_command(&mut out, &[b"FUNCTION", b"LOAD", &code]),
            Item::SlotImport { job, ranges } => write_import(&mut out, &job, &ranges),
            Item::Key(record) => {
                if let Decoded::Entry(entry) = record.decode(limits, 0)? {
                    write_entry(&mut out, &entry);
                }
            }
            _ => {}
        }
        if out.len() >= BUFFER_BYTES {
            output.write_all(&out)?;
            out.clear();
        }
    }
    output.write_all(&out)?;
    Ok(output.flush()?)
}

/// Appends the record that opens a slot import. A snapshot does not name the source node, so the
/// name of the job stands in for it.
fn write_import(out: &mut Vec<u8>, job: &[u8], ranges: &[(u64, u64)]) {
    write_array_header(out, 8 + 2 * ranges.len());
    for word in [b"CLUSTER", &b"SYNCSLOTS"[..], b"ESTABLISH", b"SOURCE", job, b"NAME", job] {
        write_bulk(out, word);
    }
    write_bulk(out, b"SLOTSRANGE");
    for slot in ranges.iter().flat_map(|(first, last)| [first, last]) {
        write_bulk(out, itoa::Buffer::new().format(*slot).as_bytes());
    }
}

/// Appends the commands that recreate a key with its value and expiry time.
pub fn write_entry(out: &mut Vec<u8>, entry: &Entry) {
    let key = entry.key_bytes();
    let mut digits = itoa::Buffer::new();
    match entry.value() {
        ValueRef::Int(int) => write_command(out, &[b"SET", key, digits.format(int).as_bytes()]),
        ValueRef::Bytes(bytes) => write_command(out, &[b"SET", key, bytes]),
        ValueRef::Obj(Obj::List(list)) => {
            let write = |out: &mut Vec<u8>, element: Vec<u8>| write_bulk(out, &element);
            write_batched(out, b"RPUSH", key, list.len(), 1, list.iter_copied(), write)
        }
        ValueRef::Obj(Obj::Set(set)) => {
            write_batched(out, b"SADD", key, set.len(), 1, set.iter(), write_element)
        }
        ValueRef::Obj(Obj::Zset(zset)) => {
            let members = zset.iter(0..zset.len());
            write_batched(out, b"ZADD", key, zset.len(), 2, members, |out, (member, score)| {
                write_bulk(out, format_double(score).as_bytes());
                write_element(out, member);
            });
        }
        ValueRef::Obj(Obj::Hash(hash)) => {
            for (name, value, expires_at_ms) in hash.iter_all() {
                if let Some(at) = expires_at_ms {
                    write_expiring_field(out, key, name, value, at);
                }
            }
            let persistent_fields =
                || hash.iter_all().filter(|(_, _, expires_at_ms)| expires_at_ms.is_none());
            write_batched(
                out,
                b"HMSET",
                key,
                persistent_fields().count(),
                2,
                persistent_fields(),
                |out, (name, value, _)| {
                    write_element(out, name);
                    write_element(out, value);
                },
            );
        }
        ValueRef::Obj(Obj::Stream(stream)) => write_stream(out, key, stream),
        ValueRef::Obj(Obj::Extension(value)) => {
            let mut payload = ModulePayload::start(&**value);
            value.save(&mut |item| payload.write(item));
            write_restore(out, key, payload);
        }
        ValueRef::Obj(Obj::Int(_) | Obj::Raw(_) | Obj::Long(_)) => {
            unreachable!("string objects are returned as bytes or integers")
        }
    }
    write_expiry(out, key, entry.expires_at_ms());
}

/// Like [`write_entry`] for a string of `len` bytes, but leaves the bytes out. Returns the position
/// in `out` at which they belong.
pub fn frame_string(out: &mut Vec<u8>, entry: &Entry, len: usize) -> usize {
    write_array_header(out, 3);
    write_bulk(out, b"SET");
    write_bulk(out, entry.key_bytes());
    write_length(out, b'$', len);
    let at = out.len();
    out.extend_from_slice(b"\r\n");
    write_expiry(out, entry.key_bytes(), entry.expires_at_ms());
    at
}

/// Like [`write_entry`] for a large collection whose elements arrive one [`SnapshotPart`] at a
/// time.
#[derive(Debug)]
pub struct PartWriter {
    key: Box<[u8]>,
    expires_at_ms: Option<u64>,
    /// Complete commands.
    out: Vec<u8>,
    /// The command being built: its name, the arguments after the key, and their count.
    name: &'static [u8],
    args: Vec<u8>,
    arg_count: usize,
    stream: StreamWriter,
    /// The items of an extension value, which is restored by a single command.
    payload: Option<ModulePayload>,
}

impl PartWriter {
    pub fn new(entry: &Entry) -> Self {
        let payload = match entry.obj() {
            Some(Obj::Extension(value)) => Some(ModulePayload::start(&**value)),
            _ => None,
        };
        Self { expires_at_ms: entry.expires_at_ms(), payload, ..Self::for_key(entry.key_bytes()) }
    }

    /// Sets the expiry time, in Unix milliseconds, that [`PartWriter::finish`] writes.
    pub fn expiring_at(self, expires_at_ms: Option<u64>) -> Self {
        Self { expires_at_ms, ..self }
    }

    /// Creates a writer for some nodes of a list or a stream.
    pub fn for_key(key: &[u8]) -> Self {
        Self {
            key: key.into(),
            expires_at_ms: None,
            out: Vec::new(),
            name: b"",
            args: Vec::new(),
            arg_count: 0,
            stream: StreamWriter::default(),
            payload: None,
        }
    }

    pub fn write(&mut self, part: SnapshotPart<'_>) {
        let Self { key, out, stream, .. } = self;
        match part {
            SnapshotPart::Member(member) => self.add(b"SADD", &[member]),
            SnapshotPart::ScoredMember(member, score) => {
                self.add(b"ZADD", &[format_double(score).as_bytes(), member]);
            }
            SnapshotPart::Field { name, value, expires_at_ms: None } => {
                self.add(b"HMSET", &[name, value])
            }
            SnapshotPart::Field { name, value, expires_at_ms: Some(at) } => {
                write_expiring_field(out, key, Value::Str(name), Value::Str(value), at);
            }
            SnapshotPart::ListNode(NodeRef::Plain(element)) => self.add(b"RPUSH", &[element]),
            SnapshotPart::ListNode(NodeRef::Packed(elements)) => {
                for element in elements.iter() {
                    self.add(b"RPUSH", &[element.bytes(&mut itoa::Buffer::new())]);
                }
            }
            SnapshotPart::StreamNode(first, node) => {
                for_each_in_node(first, node, |entry| write_stream_entry(out, key, &entry));
            }
            SnapshotPart::ColdNode(node) => {
                let payload = self.payload.as_mut();
                payload.expect("the sink reads the nodes of other types").write_cold_node(node);
            }
            SnapshotPart::Stream(part) => stream.write(out, key, part),
            SnapshotPart::Module(item) => {
                self.payload.as_mut().expect("only an extension value has items").write(item);
            }
        }
    }

    /// Returns `true` if the value is restored by a single command. The writer then accepts cold
    /// nodes, and [`PartWriter::read_cold_nodes`] must precede [`PartWriter::finish`].
    pub fn has_payload(&self) -> bool {
        self.payload.is_some()
    }

    pub fn has_cold_nodes(&self) -> bool {
        self.payload.as_ref().is_some_and(ModulePayload::has_cold_nodes)
    }

    /// Completes the payload. It blocks.
    pub fn read_cold_nodes(&mut self, temporary: &TemporaryMemory) -> Result<(), NodeError> {
        self.payload.as_mut().map_or(Ok(()), |payload| payload.read_cold_nodes(temporary))
    }

    /// Returns the memory that is held until [`PartWriter::finish`].
    pub fn payload_bytes(&self) -> usize {
        self.payload.as_ref().map_or(0, ModulePayload::heap_bytes)
    }

    /// Returns the complete commands if they amount to at least `bytes_min`.
    pub fn take(&mut self, bytes_min: usize) -> Option<Vec<u8>> {
        (self.out.len() >= bytes_min).then(|| std::mem::take(&mut self.out))
    }

    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Ends the current command, and returns all commands so far.
    pub fn flush(&mut self) -> Vec<u8> {
        self.end_command();
        std::mem::take(&mut self.out)
    }

    /// Returns the remaining commands, after the last part.
    pub fn finish(&mut self) -> Vec<u8> {
        self.end_command();
        if let Some(payload) = self.payload.take() {
            write_restore(&mut self.out, &self.key, payload);
        }
        write_expiry(&mut self.out, &self.key, self.expires_at_ms);
        std::mem::take(&mut self.out)
    }

    /// Adds the arguments of one element to the current command.
    fn add(&mut self, name: &'static [u8], args: &[&[u8]]) {
        self.name = name;
        args.iter().for_each(|arg| write_bulk(&mut self.args, arg));
        self.arg_count += args.len();
        if self.arg_count >= ELEMENTS_MAX * args.len() || self.args.len() >= BUFFER_BYTES {
            self.end_command();
        }
    }

    fn end_command(&mut self) {
        if self.arg_count > 0 {
            write_array_header(&mut self.out, 2 + std::mem::take(&mut self.arg_count));
            write_bulk(&mut self.out, self.name);
            write_bulk(&mut self.out, &self.key);
            self.out.append(&mut self.args);
        }
    }
}

fn write_restore(out: &mut Vec<u8>, key: &[u8], payload: ModulePayload) {
    write_command(out, &[b"RESTORE", key, b"0", &payload.finish()]);
}

fn write_expiry(out: &mut Vec<u8>, key: &[u8], expires_at_ms: Option<u64>) {
    if let Some(at) = expires_at_ms {
        write_command(out, &[b"PEXPIREAT", key, itoa::Buffer::new().format(at).as_bytes()]);
    }
}

fn write_expiring_field(out: &mut Vec<u8>, key: &[u8], name: Value<'_>, value: Value<'_>, at: u64) {
    write_array_header(out, 8);
    let mut digits = itoa::Buffer::new();
    for arg in [b"HSETEX", key, b"PXAT", digits.format(at).as_bytes(), b"FIELDS", b"1"] {
        write_bulk(out, arg);
    }
    write_element(out, name);
    write_element(out, value);
}

/// Appends the commands that recreate a stream, with its consumer groups and producers.
fn write_stream(out: &mut Vec<u8>, key: &[u8], stream: &Stream) {
    stream.entries.iter().for_each(|entry| write_stream_entry(out, key, &entry));
    let mut writer = StreamWriter::default();
    stream.for_each_part(|part| writer.write(out, key, part));
}

fn write_stream_entry(out: &mut Vec<u8>, key: &[u8], entry: &stream::Entry<'_>) {
    write_array_header(out, 3 + 2 * entry.len());
    for arg in [&b"XADD"[..], key, &entry.id.to_text()] {
        write_bulk(out, arg);
    }
    for (name, value) in entry.fields() {
        write_element(out, name);
        write_element(out, value);
    }
}

fn write_stream_metadata(out: &mut Vec<u8>, key: &[u8], metadata: StreamMetadata) {
    let last_id = metadata.last_id.to_text();
    if metadata.len == 0 {
        // Create an empty stream by adding an entry that is trimmed at once. XADD rejects the ID
        // 0-0, so XSETID corrects the last ID afterwards.
        let id = metadata.last_id.max(StreamId::new(0, 1)).to_text();
        write_command(out, &[b"XADD", key, b"MAXLEN", b"0", &id, b"x", b"y"]);
    }
    let added = signed(metadata.entries_added);
    let deleted = metadata.max_deleted_id.to_text();
    let options = [&b"ENTRIESADDED"[..], added.as_bytes(), b"MAXDELETEDID", &deleted];
    write_command(out, &[&[&b"XSETID"[..], key, &last_id], &options[..]].concat());
}

/// Encodes the parts that follow a stream's entries.
///
/// Only a stream with custom IDMP limits or unexpired idempotent IDs needs commands that Valkey
/// lacks. Valkey fails the import at such a command, so the slot stays with the source.
#[derive(Debug, Default)]
struct StreamWriter {
    /// The consumer group that the next parts belong to.
    group: Vec<u8>,
    /// Idempotent IDs of entries before this time have expired.
    cutoff_ms: u64,
}

impl StreamWriter {
    fn write(&mut self, out: &mut Vec<u8>, key: &[u8], part: StreamPart<'_>) {
        let group = &self.group;
        match part {
            StreamPart::Metadata(metadata, _) => write_stream_metadata(out, key, metadata),
            StreamPart::Group { name, last_id, entries_read: read, .. } => {
                let read = read.unwrap_or(-1).max(-1).to_string();
                let create = [&b"XGROUP"[..], b"CREATE", key, name, &last_id.to_text()];
                write_command(
                    out,
                    &[&create[..], &[&b"ENTRIESREAD"[..], read.as_bytes()]].concat(),
                );
                name.clone_into(&mut self.group);
            }
            // The placeholder that owns the entries released by XNACK is not a consumer.
            StreamPart::Consumer { name: [], seen_ms: 0, .. } => {}
            StreamPart::Consumer { name, .. } => {
                write_command(out, &[b"XGROUP", b"CREATECONSUMER", key, group, name]);
            }
            StreamPart::Pending(id, at_ms, count, owner) => {
                let (at, count) = (signed(at_ms), signed(count));
                let claim = [
                    &b"XCLAIM"[..],
                    key,
                    group,
                    owner,
                    b"0",
                    &id.to_text(),
                    b"TIME",
                    at.as_bytes(),
                ];
                let rest = [&b"RETRYCOUNT"[..], count.as_bytes(), b"JUSTID", b"FORCE"];
                write_command(out, &[&claim[..], &rest[..]].concat());
            }
            // XCFGSET must come first, because a change of the limits clears the idempotent IDs.
            StreamPart::Producers(producers) => {
                let limits = producers.limits;
                self.cutoff_ms = limits.cutoff_ms(unix_ms());
                if limits != IdmpLimits::default() {
                    let (duration, size) = (signed(limits.duration_s), signed(limits.max_size));
                    let head = [&b"XCFGSET"[..], key, b"IDMP-DURATION", duration.as_bytes()];
                    write_command(
                        out,
                        &[&head[..], &[&b"IDMP-MAXSIZE"[..], size.as_bytes()]].concat(),
                    );
                }
            }
            StreamPart::Producer(name, idmp_ids) => {
                for (idmp_id, id) in idmp_ids.iter().filter(|(_, id)| id.ms >= self.cutoff_ms) {
                    write_command(out, &[b"XIDMPRECORD", key, name, idmp_id, &id.to_text()]);
                }
            }
            StreamPart::Consumers(_)
            | StreamPart::ConsumerPending(_)
            | StreamPart::ProducersEnd(_) => {}
        }
    }
}

/// Formats a counter for a command that parses a signed integer and would reject a larger one.
fn signed(number: u64) -> String {
    number.min(i64::MAX as u64).to_string()
}

/// Appends commands that add `len` elements of `width` arguments each, at most [`ELEMENTS_MAX`] per
/// command.
fn write_batched<T>(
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
            write_array_header(out, 2 + width * (len - index).min(ELEMENTS_MAX));
            write_bulk(out, name);
            write_bulk(out, key);
        }
        write(out, element);
    }
}

fn write_command(out: &mut Vec<u8>, args: &[&[u8]]) {
    write_array_header(out, args.len());
    args.iter().for_each(|arg| write_bulk(out, arg));
}

fn write_array_header(out: &mut Vec<u8>, args: usize) {
    write_length(out, b'*', args);
}

fn write_element(out: &mut Vec<u8>, value: Value<'_>) {
    write_bulk(out, value.bytes(&mut itoa::Buffer::new()));
}

fn write_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    write_length(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn write_length(out: &mut Vec<u8>, prefix: u8, number: usize) {
    out.push(prefix);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}
